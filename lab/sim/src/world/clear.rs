//! Tests of clearing and removing a bucket, under random faults and moves.
//!
//! Clients write and read one key of the bucket `gone`, which the operator clears, or removes and creates again.
//! Transactions append their number to the other key of `gone`, and to both keys of the bucket `kept`. Many
//! transactions lose their coordinator right after it has answered. The history checkers know no clear, so the checks
//! are here. In some runs one of the two buckets keeps a single copy.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::{Either, select};
use quorate_node::reconfiguration::layout;
use quorate_node::{Env, Node, service};
use quorate_protocol::api::failure::Outcome;
use quorate_protocol::api::message::{CommitReply, CommitRequest, KeyPart, ReadRequest, WriteContext, WriteRequest};
use quorate_protocol::membership::layout::{BucketSpec, Clear, Group, LayoutChange};
use quorate_protocol::paxos::{Expect, Function};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::transaction::votes::{KeyName, Part, Update};
use quorate_protocol::{Attempt, Body, BucketId, BucketProperties, ClientId, Level, OpId};
use quorate_ring::Copies;

use super::World;
use crate::driver::{SimNode, State, WALL_BEGIN_MS};
use crate::fault::{self, FaultKind};
use crate::message::{COUNTED_KEYS, COUNTED_KEYSPACES, Key};
use crate::options::{Limits, Options, Traffic};
use crate::random::Random;

const STEPS: u64 = 300;
const STEP_MICROS: u64 = 40_000;
const DEADLINE_MICROS: u64 = 2_000_000;

/// The record of the answers that clients got. Each value and each transaction is the number of the step in which it
/// began.
#[derive(Default)]
struct Told {
    /// The step in which the last successful clear began.
    cleared: u64,
    /// The step in which the last removal began that may have spared replicas. The removal counts once the bucket is
    /// created again.
    removed: u64,
    clears: usize,
    /// Whether each transaction is committed.
    outcomes: BTreeMap<u64, bool>,
    /// The commits that the client may send again, because any answer may get lost.
    retries: Vec<CommitRequest>,
    last_read: Option<Vec<u64>>,
}

struct Run {
    world: World,
    random: Random,
    told: Rc<RefCell<Told>>,
}

fn bucket(name: &str) -> BucketProperties {
    BucketProperties::new(name.parse().expect("a name"), 3, WriteMode::Mixed)
}

async fn read(node: &Node<impl Env>, name: &str, key: u8, level: Level) -> Option<Vec<u64>> {
    let (bucket, key, level) = (bucket(name).id, Key(key).name(), Some(level));
    let found = service::read(
        node,
        ReadRequest { bucket, key, level, seen: None, micros_left: DEADLINE_MICROS, shows_newest: false },
    )
    .await;
    let bytes: Vec<u8> = found.ok()?.siblings.into_iter().flat_map(|sibling| sibling.value).collect();
    Some(String::from_utf8_lossy(&bytes).split_whitespace().map(|step| step.parse().expect("a number")).collect())
}

impl Run {
    fn new(seed: u64, traffic: Traffic) -> Self {
        let without = [FaultKind::FlippedBits, FaultKind::DiskLoss, FaultKind::OldCopy].into();
        let limits = Limits { without, traffic: Some(traffic), ..Limits::default() };
        let mut options = Options { has_ring: true, ..Options::draw(seed, limits) };
        // The buckets of these runs have three copies, unless the run itself chooses one.
        options.replicas = options.replicas.max(3);
        // Every directory stores its Merkle trees.
        (options.node.has_index, options.node.has_journal) = (true, true);
        options.keys = vec![options.keys[0].clone(); COUNTED_KEYS.into()];
        let mut run =
            Self { world: World::new(options, false), random: Random::of(seed, "clear"), told: Rc::default() };
        // After one clear, new buckets have counted keyspaces: simulated disks know no others.
        run.until(|run| run.world.layout().is_retired(BucketId(0)), |run| run.operate("default", 0));
        for name in ["gone", "kept"] {
            run.until(|run| run.world.layout().keyspace(bucket(name).id).is_some(), |run| run.operate(name, 0));
        }
        run
    }

    fn until(&mut self, holds: impl Fn(&Self) -> bool, act: impl Fn(&mut Self)) {
        for _ in 0..100 {
            if holds(self) {
                return;
            }
            act(self);
            self.world.run_until(self.world.now.after(DEADLINE_MICROS + STEP_MICROS));
        }
        panic!("the cluster makes no progress");
    }

    /// Runs a task on some node that serves.
    fn spawn(&mut self, task: impl AsyncFnOnce(&SimNode, &RefCell<Told>) + 'static) {
        let (up, told) = (Vec::from_iter(self.world.up()), Rc::clone(&self.told));
        if !up.is_empty() {
            self.world.with_node(self.random.pick(&up), |it, _| it.spawn(async move |node| task(node, &told).await));
        }
    }

    /// Clears or removes a bucket, or creates it if there is none.
    fn operate(&mut self, name: &str, step: u64) {
        let (bucket, removes) = (bucket(name), step > 0 && self.random.chance(200));
        let is_single = [(1, "gone"), (2, "kept")].contains(&(self.world.options.seed % 4, name));
        let change = match self.world.layout().keyspace(bucket.id) {
            Some(keyspace) if keyspace.0 == COUNTED_KEYSPACES => return,
            Some(keyspace) => LayoutChange::Clear(Clear { bucket: bucket.name, keyspace, removes }),
            None => {
                let copies = self.world.layout().regions().copies.get(&BucketId(0)).cloned();
                let replicas = copies.as_ref().map_or(if is_single { 1 } else { 3 }, Copies::total);
                let properties = BucketProperties { replicas, ..bucket };
                BucketSpec { properties, copies, scope: Default::default() }.change(self.world.layout(), true)
            }
        };
        let epoch = self.world.layout().epoch();
        self.spawn(async move |node, told| {
            let removed = told.borrow().removed;
            let done = layout::change(node, (&change, epoch), async |_, _| true, async |_| ()).await;
            let told = &mut *told.borrow_mut();
            match change {
                _ if done.is_err() => {}
                LayoutChange::Clear(_) if removes && is_single => told.removed = told.removed.max(step),
                LayoutChange::Clear(_) => (told.cleared, told.clears) = (told.cleared.max(step), told.clears + 1),
                _ => told.cleared = told.cleared.max(removed),
            }
        });
    }

    fn op(&self, step: u64, lane: u16) -> OpId {
        let horizon_ms = self.world.layout().last_horizon_ms();
        let issued_ms = (WALL_BEGIN_MS + self.world.now.0 / 1_000).max(horizon_ms + 1);
        OpId { client: ClientId(step.into()), lane, seq: step, issued_ms }
    }

    fn put(&mut self, step: u64) {
        let request = WriteRequest {
            bucket: bucket("gone").id,
            key: Key(0).name(),
            body: Body::Value(format!("{step} ").into()),
            ttl_ms: None,
            fence: None,
            context: WriteContext::Concurrent,
            level: Some(self.random.pick(&[Level::Any, Level::One, Level::Quorum])),
            op: self.op(step, OpId::EVENTUAL),
            attempt: Attempt(0),
            session: None,
            micros_left: DEADLINE_MICROS,
            begin_by: None,
            edit: None,
            confirmed: None,
        };
        // The put begins now or never. A put that is still on its way to a coordinator may follow the clear.
        self.spawn(async move |node, _| drop(service::forwarded(node, request).await));
    }

    fn get(&mut self) {
        let (key, level) = (self.random.pick(&[0, 1]), self.random.pick(&[Level::Quorum, Level::Linearizable]));
        self.spawn(async move |node, told| {
            let region = node.layout().regions().of(node.me()).filter(|_| level == Level::Quorum);
            let level = region.map_or(level, Level::LocalQuorumIn);
            let cleared = told.borrow().cleared;
            let found = read(node, "gone", key, level).await.unwrap_or_default();
            assert!(found.iter().all(|step| *step > cleared), "{found:?} are back after the clear of step {cleared}");
        });
    }

    fn transaction(&mut self, step: u64) -> CommitRequest {
        let part = |name, key, expect| {
            let update = Some(Update::Modify(Function::Append(format!("{step} ").into())));
            let key = KeyName { bucket: bucket(name).id, key: Key(key).name() };
            KeyPart { key, part: Part { expect, update }, ttl_ms: None }
        };
        let expect = self.random.chance(200).then_some(Expect::Absent);
        let mut parts = vec![part("gone", 1, expect), part("kept", 0, None), part("kept", 1, None)];
        self.random.shuffle(&mut parts);
        let (id, micros_left) = (self.op(step, 0), DEADLINE_MICROS);
        let bulk = self.world.options.seed.is_multiple_of(3).then(Default::default);
        CommitRequest {
            id,
            attempt: Attempt(0),
            since_ms: id.issued_ms,
            parts,
            until_written: false,
            micros_left,
            bulk,
            shows_newest: false,
        }
    }

    fn commit(&mut self, step: u64) {
        let retry = self.random.chance(300).then(|| self.told.borrow_mut().retries.pop()).flatten();
        let (request, dies) = (retry.unwrap_or_else(|| self.transaction(step)), self.random.chance(500));
        self.spawn(async move |node, told| {
            let Ok(checked) = service::check_commit(node, request.clone()) else { return };
            let (sender, mut answered) = oneshot::channel();
            let mut commit = pin!(service::commit(node, checked, |answer| drop(sender.send(answer))));
            let (answer, is_over) = match select(&mut answered, &mut commit).await {
                Either::Left((answer, _)) => (answer, dies),
                Either::Right(((), answered)) => (answered.await, true),
            };
            let answer = answer.expect("it answers");
            if let Ok(reply) = &answer {
                let is_committed = matches!(reply, CommitReply::Committed(_));
                let before = told.borrow_mut().outcomes.insert(request.id.seq, is_committed);
                assert_ne!(before, Some(!is_committed), "a retry has another outcome");
            }
            if answer.is_err_and(|failure| failure.outcome == Outcome::NotApplied) {
                told.borrow_mut().outcomes.insert(request.id.seq, false);
            } else {
                told.borrow_mut().retries.push(CommitRequest { attempt: Attempt(1), ..request });
            }
            if !is_over {
                commit.await;
            }
        });
    }

    fn chaos(&mut self) {
        let (world, micros) = (&mut self.world, STEPS * STEP_MICROS);
        let nodes = Vec::from_iter(world.nodes.keys().copied());
        for (at, kind, fault) in fault::schedule(world.options.seed, &nodes, &world.options.faults, micros) {
            world.plan(world.now.after(at), kind, fault);
        }
        if world.options.has_regions() {
            world.plan_regions(world.now, micros);
        } else if self.random.chance(300) {
            world.plan_moves(world.now, micros);
        }
        for step in 1..=STEPS {
            match self.random.below(12) {
                0 => self.operate("gone", step),
                1..4 => self.put(step),
                4..8 => self.get(),
                _ => self.commit(step),
            }
            let pause = self.random.pick(&[500, 5_000, 3 * STEP_MICROS]);
            self.world.run_until(self.world.now.after(pause));
        }
        self.world.heal();
        self.world.run_until(self.world.now.after(2 * DEADLINE_MICROS));
    }

    /// The transactions that a key of `kept` has applied, in their order.
    fn applied(&mut self, key: u8) -> Vec<u64> {
        let ask = |run: &mut Self| {
            run.spawn(async move |node, told| {
                let found = read(node, "kept", key, Level::Linearizable).await;
                told.borrow_mut().last_read = found;
            });
        };
        self.until(|run| run.told.borrow().last_read.is_some(), ask);
        self.told.borrow_mut().last_read.take().expect("it was read")
    }

    /// Checks the transactions, and returns how many were applied.
    fn check(&mut self) -> u64 {
        let applied = self.applied(0);
        assert_eq!(applied, self.applied(1), "a transaction is half applied");
        assert_eq!(BTreeSet::from_iter(&applied).len(), applied.len(), "one is applied twice");
        for (step, is_committed) in &self.told.borrow().outcomes {
            assert_eq!(applied.contains(step), *is_committed, "the client of step {step} was told otherwise");
        }
        applied.len() as u64
    }

    /// Whether no disk has a record or a hint of a retired keyspace.
    fn is_clean(&self) -> bool {
        let layout = self.world.layout();
        let members = self.world.nodes.values().filter(|it| it.state == State::Running && !layout.is_given_up(it.id));
        members.map(|node| node.disk.durable()).all(|disk| {
            let records = disk.records.keys().map(|key| key.stored().bucket());
            !records.chain(disk.hints.values().map(|hint| hint.bucket)).any(|keyspace| layout.is_retired(keyspace))
        })
    }
}

#[test]
fn no_value_returns_after_a_clear_and_transactions_stay_atomic() {
    check_seeds(60);
}

#[test]
#[ignore = "takes minutes: `make test-long`"]
fn many_clears() {
    check_seeds(3_000);
}

/// Chance seldom stops the only copies of `kept` just between the answer of a transaction and its outcome.
#[test]
fn a_clear_keeps_the_votes_that_a_silent_bucket_needs() {
    let (mut clears, mut commits) = (0, 0);
    for seed in (2..200).step_by(4) {
        let mut run = Run::new(seed, Traffic::Membership);
        run.world.heal();
        if run.random.chance(700) {
            run.commit(1);
        }
        let end = run.world.now.after(DEADLINE_MICROS);
        while run.told.borrow().outcomes.is_empty() && run.world.now < end {
            run.world.run_until(run.world.now.after(100));
        }
        let layout = Arc::clone(run.world.layout());
        let groups = layout.partitions().iter().map(|partition| Group::keeping(1, partition));
        groups.flat_map(|group| &layout.of(group).homes).for_each(|holder| _ = run.world.crash(holder));
        run.world.run_until(run.world.now.after(2 * DEADLINE_MICROS));
        run.operate("gone", 2);
        run.world.run_until(run.world.now.after(5 * DEADLINE_MICROS));
        clears += u64::from(run.told.borrow().cleared == 2);
        run.world.heal();
        commits += run.check();
    }
    assert!(clears > 3 && commits > 10, "{clears} clears, {commits} commits");
}

fn check_seeds(seeds: u64) {
    let (mut clears, mut commits) = (0, 0);
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut run = Run::new(seed, if seed % 4 == 3 { Traffic::Regions } else { Traffic::Membership });
        run.chaos();
        commits += run.check();
        clears += run.told.borrow().clears as u64;
        run.until(Run::is_clean, |_| ());
    }
    println!("{clears} clears, {commits} commits");
    assert!(clears > 3 * seeds && commits > 3 * seeds);
}
