//! The workloads `feed` and `staleness`: writes of every kind on two keys of a bucket with a change feed.
//!
//! An operator clears the bucket, moves its keys, and turns the feed off and on. Clients call a node directly, as the
//! node's gateways do. The [`consumer`] and the [`bound`] have their own checkers.

mod bound;
mod consumer;
mod lag;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use quorate_checker::history::Outcome;
use quorate_node::reconfiguration::layout;
use quorate_node::service;
use quorate_protocol::api::message::{CommitReply, CommitRequest, KeyPart, WriteContext};
use quorate_protocol::membership::layout::{Clear, FeedChange, LayoutChange};
use quorate_protocol::transaction::votes::{KeyName, Part, Update};
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{Attempt, Body, BucketId, BucketName, ClientId, Context, Level, OpId, SealedContext, Tick};
use quorate_ring::NodeId;

use self::bound::{Ledger, Owed};
use self::consumer::Consumer;
use super::{Event, World};
use crate::call::Mutation;
use crate::driver::{SimNode, WALL_BEGIN_MS};
use crate::judge::Violation;
use crate::message::{BUCKET, Key};
use crate::options::Traffic;
use crate::random::Random;

const DEADLINE_MICROS: u64 = 3_000_000;

/// A retention time that is longer than any run, in milliseconds.
const KEEP_ALL_MS: u64 = 3_600_000;

/// The clients of a run.
#[derive(Debug)]
pub(super) struct FeedRun {
    random: Random,
    /// The number of writes left, and the tick at which writes end at the latest.
    left: (u32, Tick),
    /// How many of 1,000 steps write. Rare writes hide no skipped change, and leave time for purges.
    write_permille: u32,
    /// The second key takes linearizable writes. So does the first if this is set.
    is_all_mixed: bool,
    writes: u64,
    keep_ms: u64,
    /// The time from which the operator may ask again for the feed that it wants.
    operator_due: Tick,
    ledger: Rc<RefCell<Ledger>>,
    consumer: Consumer,
}

/// Opens a reply's sealed context, and returns the dots that the reply has seen of a key, and their keyspace.
fn open(key: Key, sealed: &SealedContext) -> (Context, BucketId) {
    ContextSeal::new("simulation", None).open_with_keyspace(BUCKET, &key.name(), sealed).expect("a node has sealed it")
}

impl World {
    /// Lets the clients write until `end`.
    pub(crate) fn begin_feed(&mut self, operations: u32, end: Tick) {
        let mut random = self.options.random_of("feed", 0);
        for _ in 0..random.pick(&[0, 2, 5, 15]) {
            self.schedule(self.now.after(random.below(end.since(self.now))), Event::Move);
        }
        self.feed = Some(Box::new(FeedRun {
            left: (operations, end),
            write_permille: random.pick(&[40, 120, 400]),
            is_all_mixed: random.chance(500),
            writes: 0,
            keep_ms: random.pick(&[1_000, 3_000, KEEP_ALL_MS, KEEP_ALL_MS]),
            operator_due: self.now,
            ledger: Rc::default(),
            consumer: Consumer::new(&self.options),
            random,
        }));
        self.step_feed();
    }

    fn with_feed<T>(&mut self, work: impl FnOnce(&mut FeedRun, &mut Self) -> T) -> T {
        let mut run = self.feed.take().expect("the run has a feed");
        let result = work(&mut run, self);
        self.feed = Some(run);
        result
    }

    pub(super) fn step_feed(&mut self) {
        let pause = self.with_feed(FeedRun::step);
        self.schedule(self.now.after(pause), Event::Feed);
    }

    /// Judges the run, once all faults are healed and all moves have ended.
    pub(crate) fn judge_feed(&mut self) -> Vec<Violation> {
        let mut violations = Vec::from_iter(self.judge_copy());
        if self.options.traffic == Traffic::Staleness {
            violations.extend(self.judge_local_reads().or_else(|| self.judge_busy_key()));
            self.read_at_a_lagging_replica();
        } else if violations.is_empty() {
            violations.extend(self.judge_learnt().or_else(|| self.judge_rollback()).or_else(|| self.judge_failover()));
        }
        self.with_feed(|run, world| {
            let ledger = run.ledger.borrow();
            violations.extend(ledger.judge(&world.recorder.purged, &world.chosen_states));
            world
                .tally
                .operations
                .extend([(Outcome::Ok, ledger.written), (Outcome::Unknown, run.writes - ledger.written)]);
        });
        self.tally.chosen = self.census.chosen_count();
        violations
    }

    pub(super) fn spawn(&mut self, node: NodeId, task: impl AsyncFnOnce(&SimNode) + 'static) {
        self.with_node(node, |node, _| node.spawn(task));
    }
}

impl FeedRun {
    /// Returns the pause until the next step.
    fn step(&mut self, world: &mut World) -> u64 {
        let (up, is_chaos) = (Vec::from_iter(world.up()), world.now < self.left.1);
        if up.is_empty() {
            return 50_000;
        }
        let [operator, writer, reader] = [(); 3].map(|()| self.random.pick(&up));
        self.operate(world, operator, is_chaos);
        let key = self.random.pick(&Vec::from_iter(Key::of_clients(&world.options)));
        if is_chaos && self.left.0 > 0 && self.random.chance(self.write_permille) {
            self.left.0 -= 1;
            let level = self.random.pick(&[Level::Any, Level::One, Level::One, Level::Quorum, Level::Quorum]);
            match self.random.below(if self.is_all_mixed || key == Key(1) { 6 } else { 1 }) {
                0 | 1 => self.write(world, writer, key, level),
                2 if self.is_all_mixed => self.commit(world, writer),
                _ => self.write(world, writer, key, Level::Linearizable),
            }
        }
        if is_chaos && world.options.traffic == Traffic::Staleness {
            let level = self.random.pick(&["within:400ms", "within:1s", "within:10s"]);
            up.iter()
                .filter(|_| self.random.chance(400))
                .for_each(|node| bound::read(world, &self.ledger, *node, key, level));
        }
        self.consumer.step(world, &self.ledger, reader, is_chaos.then_some(&mut self.random));
        if is_chaos { self.random.pick(&[500, 5_000, 40_000, 150_000]) } else { 200_000 }
    }

    fn operate(&mut self, world: &mut World, node: NodeId, is_chaos: bool) {
        let (now, bucket) = (world.layout(), BucketName::default_bucket());
        let (keyspace, epoch) = (now.keyspace(BUCKET).expect("the bucket stays"), now.epoch());
        let feed = |keep_ms| LayoutChange::Feed(FeedChange { bucket: bucket.clone(), keep_ms, nonce: 0 });
        let keep_ms = if is_chaos { self.keep_ms } else { KEEP_ALL_MS };
        let change = match self.random.below(1_000) {
            _ if world.now < self.operator_due => return,
            _ if now.feed(BUCKET).is_none_or(|feed| feed.keep_ms != keep_ms) => feed(keep_ms),
            0 if is_chaos => feed(0),
            1..6 if is_chaos && world.options.has_ring => {
                LayoutChange::Clear(Clear { bucket, keyspace, removes: false })
            }
            _ => return,
        };
        self.operator_due = world.now.after(1_000_000);
        let ledger = Rc::clone(&self.ledger);
        world.spawn(node, async move |node| {
            let done = layout::change(node, (&change, epoch), async |_, _| true, async |_| ()).await;
            if done.is_ok() && matches!(change, LayoutChange::Clear(_)) {
                for key in [Key(0), Key(1)] {
                    ledger.borrow_mut().owe(node, (key, BucketId(keyspace.0 + 1)), Owed::Seen(Context::empty()));
                }
            }
        });
    }

    /// The id of the next write, and a value that no other has, or a tombstone.
    fn next(&mut self, world: &World, lane: u16) -> (OpId, Body) {
        self.writes += 1;
        let issued_ms = (WALL_BEGIN_MS + world.now.0 / 1_000).max(world.layout().last_horizon_ms() + 1);
        let body = if self.random.chance(300) {
            Body::Tombstone
        } else {
            Body::Value(Bytes::from(format!("v{}", self.writes)))
        };
        (OpId { client: ClientId(self.writes.into()), lane, seq: 1, issued_ms }, body)
    }

    fn write(&mut self, world: &mut World, node: NodeId, key: Key, level: Level) {
        let (op, body) = self.next(world, if level == Level::Linearizable { 0 } else { OpId::EVENTUAL });
        world.trace.say(world.now, format_args!("{node} is asked to write {:?} to {key} at {level}", body.value()));
        let write =
            Mutation { key, op, attempt: Attempt(0), session: None, micros_left: DEADLINE_MICROS, confirmed: None };
        let (request, ledger) = (write.write(level, body, WriteContext::Blind), Rc::clone(&self.ledger));
        world.spawn(node, async move |node| {
            let Ok(reply) = service::write(node, request).await else { return };
            let ((seen, keyspace), mut ledger) = (open(key, &reply.context), ledger.borrow_mut());
            ledger.written += 1;
            if level.is_strict() {
                ledger.owe(node, (key, keyspace), Owed::Seen(seen));
            }
        });
    }

    /// Puts a value with a time to live, and returns the value.
    fn write_expiring(&mut self, world: &mut World, node: NodeId, key: Key, ttl_ms: u64) -> Bytes {
        let ((op, _), value) = (self.next(world, OpId::EVENTUAL), Bytes::from_static(b"expiring"));
        let write =
            Mutation { key, op, attempt: Attempt(0), session: None, micros_left: DEADLINE_MICROS, confirmed: None };
        let mut request = write.write(Level::Quorum, Body::Value(value.clone()), WriteContext::Blind);
        request.ttl_ms = Some(ttl_ms);
        world.spawn(node, async move |node| drop(service::write(node, request).await));
        value
    }

    fn commit(&mut self, world: &mut World, node: NodeId) {
        let (id, body) = self.next(world, 0);
        world.trace.say(world.now, format_args!("{node} is asked to commit {:?} to all keys", body.value()));
        let part = Part { expect: None, update: Some(Update::Write(body)) };
        let part =
            |key: Key| KeyPart { key: KeyName { bucket: BUCKET, key: key.name() }, part: part.clone(), ttl_ms: None };
        let request = CommitRequest {
            id,
            attempt: Attempt(0),
            since_ms: id.issued_ms,
            parts: Key::of_clients(&world.options).map(part).collect(),
            until_written: false,
            micros_left: DEADLINE_MICROS,
            bulk: None,
            shows_newest: false,
        };
        let ledger = Rc::clone(&self.ledger);
        world.spawn(node, async move |node| {
            let keyspace = node.layout().keyspace(BUCKET).expect("the bucket stays");
            let Ok(checked) = service::check_commit(node, request) else { return };
            let answered = |reply| {
                let (Ok(CommitReply::Committed(keys)), mut ledger) = (reply, ledger.borrow_mut()) else { return };
                ledger.written += 1;
                for (key, reply) in (0..).map(Key).zip(keys) {
                    reply.inspect(|it| ledger.owe(node, (key, keyspace), Owed::Version(it.token)));
                }
            };
            service::commit(node, checked, answered).await;
        });
    }
}
