//! What a node's coordinator sees here: virtual time and network, the simulated disk, and whoever watches the run.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;
use quorate_anti_entropy::tombstones::Purged;
use quorate_anti_entropy::{Hint, HintLimits, HintLoad};
use quorate_node::admission::memory::Budget;
use quorate_node::coordinator::Coordinator;
use quorate_node::coordinator::operation::{AfterSync, Driver, Location, Outgoing, Patience, Task};
use quorate_node::coordinator::request::{Good, Request};
use quorate_node::membership::failure_detector;
use quorate_node::replica::Served;
use quorate_node::replica::host::WriteSeq;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::machine::{Input, MintRefusal, Timer};
use quorate_protocol::notes::Mark;
use quorate_protocol::paxos::operation::{Done, Ticket as Turn};
use quorate_protocol::paxos::proposer::{PreparedBallot, Proposer, RecoveryJob};
use quorate_protocol::paxos::{Accepted, Ballots, Confirmed};
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Mint, Minted, ReplicaRequest};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{BucketId, Context, Options, SealedContext, Tick};
use quorate_ring::{NodeId, PreferenceList};
use smallvec::SmallVec;

use super::chain::Basis;
use super::{Action, Alarm, Env, Node, Waiter, say};
use crate::census::Sight;
use crate::disk::Change;
use crate::message::{Address, BUCKET, Key, Payload, Ticket};
use crate::options::Traffic;

/// Who wants an answer.
type Caller = oneshot::Sender<Result<Good, Failure>>;

/// What is kept with an operation.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// To whom each request went that is not answered.
    out: SmallVec<[NodeId; 6]>,
    /// Of a proposer.
    pub(super) basis: Basis,
}

pub(super) type Operations = Coordinator<Key, Caller, Watch>;

/// A node at a moment, without its coordinator.
pub(super) struct SimDriver<'a, 'b> {
    pub(super) node: &'a mut Node,
    pub(super) env: &'a mut Env<'b>,
}

impl Node {
    /// Hands a request to the coordinator.
    pub(super) fn begin(
        &mut self,
        env: &mut Env<'_>,
        request: Request<Key>,
        was_forwarded: bool,
    ) -> oneshot::Receiver<Result<Good, Failure>> {
        let (caller, answer) = oneshot::channel();
        self.coordinate(env, |coordinator, driver| coordinator.begin(driver, request, caller, was_forwarded));
        answer
    }

    /// Has the coordinator do something, and tells it what came of it at once.
    pub(super) fn coordinate(&mut self, env: &mut Env<'_>, work: impl FnOnce(&mut Operations, &mut SimDriver<'_, '_>)) {
        let Some(mut coordinator) = self.process.coordinator.take() else {
            unreachable!("what happens meanwhile is told afterwards")
        };
        work(&mut coordinator, &mut SimDriver { node: self, env });
        while let Some((number, input)) = self.process.inbox.pop_front() {
            note_heard(&mut coordinator, number, &input);
            coordinator.hear(&mut SimDriver { node: self, env }, number, input);
        }
        self.process.coordinator = Some(coordinator);
    }

    /// Tells an operation something, now or as soon as the coordinator has done with what it is at.
    pub(super) fn feed(&mut self, env: &mut Env<'_>, number: u64, input: Input) {
        if self.process.coordinator.is_none() {
            return self.process.inbox.push_back((number, input));
        }
        self.coordinate(env, |coordinator, driver| {
            note_heard(coordinator, number, &input);
            coordinator.hear(driver, number, input);
        });
    }

    /// Operations that wait for a node.
    pub(super) fn waiting_for(&self, node: NodeId) -> Vec<u64> {
        let tasks = self.process.coordinator.iter().flat_map(|coordinator| coordinator.tasks());
        tasks.filter(|task| task.watch.out.contains(&node)).map(|task| task.number).collect()
    }
}

/// Notes which replicas an operation still waits for.
fn note_heard(coordinator: &mut Operations, number: u64, input: &Input) {
    let Some(task) = coordinator.task(number) else { return };
    let out = &mut task.watch.out;
    match input {
        Input::Reply { from, .. } => _ = out.iter().position(|to| to == from).map(|at| out.swap_remove(at)),
        Input::PeerDown(node) => out.retain(|to| to != node),
        _ => {}
    }
}

impl Driver<Key, Caller> for SimDriver<'_, '_> {
    type Watch = Watch;

    fn now(&self) -> Tick {
        self.env.now
    }

    fn now_ms(&self) -> u64 {
        self.node.now_ms(self.env)
    }

    fn earliest_ms(&self) -> u64 {
        self.node.earliest_ms(self.env)
    }

    fn me(&self) -> NodeId {
        self.node.id
    }

    fn options(&self) -> Options {
        self.env.options.core
    }

    fn patience(&self) -> Patience {
        let node = &self.env.options.node;
        Patience {
            hedge_after: node.hedge_after_micros,
            hint_after: node.hint_after_micros,
            resend_after: node.resend_micros,
        }
    }

    /// Only their number is bounded here: all hints of a run are small.
    fn hint_load(&self, target: NodeId) -> (HintLoad, HintLimits) {
        let limits = HintLimits { count_max: self.env.options.node.hints_max, bytes_max: u64::MAX };
        (self.node.disk.current().hint_load(target), limits)
    }

    fn name(&self, key: &Key) -> (BucketId, Bytes) {
        let stored = key.stored();
        (stored.bucket(), Bytes::copy_from_slice(stored.key()))
    }

    fn place(&self, key: &Key) -> Location {
        Location {
            homes: self.node.placed(*key).homes.clone(),
            partition: self.node.partition(self.env, *key),
            siblings_max: self.env.options.node.siblings_max,
            may_count: self.env.options.traffic == Traffic::Types,
        }
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.node.is_up(node)
    }

    fn add_chore(&mut self, key: &Key, chore: RecoveryJob) {
        self.node.handle().tasks.transactions.add(&key.stored(), chore);
    }

    fn is_going(&self) -> bool {
        self.node.layout().is_going(self.node.id)
    }

    /// While nodes do not compare, each coordinates what comes to it.
    fn is_made_up(&self, with: NodeId) -> bool {
        !self.node.compares || self.node.process.peers.get(&with).is_some_and(|peer| peer.contact.is_made_up())
    }

    fn preferred(&mut self, homes: &PreferenceList) -> Vec<NodeId> {
        self.node.preferred(self.env, homes.iter().collect())
    }

    fn repairs_behind(&mut self) -> bool {
        self.env.random.chance(self.env.options.node.background_repair_permille)
    }

    fn rtt_micros(&self, _: &PreferenceList) -> u64 {
        let micros = self.env.options.network.delay_micros_max * 2 + self.env.options.node.sync_micros_max / 2;
        failure_detector::round_trip([micros].into_iter())
    }

    fn stamp(&mut self) -> Hlc {
        let now = self.node.moment(self.env);
        self.node.process.clock.stamp(now)
    }

    fn seal(&self, key: &Key, context: &Context) -> SealedContext {
        self.node.handle().seal.seal(BUCKET, &key.name(), context)
    }

    fn memory(&self) -> &Budget {
        if self.node.is_overloaded { &self.node.handle().no_memory } else { &self.node.handle().memory }
    }

    fn purged(&self) -> impl Deref<Target = Purged> {
        &self.node.disk.current().purged
    }

    fn confirmed(&self) -> impl Deref<Target = Confirmed> {
        self.node.handle().tasks.confirmed()
    }

    fn accepted(&mut self, key: &Key) -> Option<Arc<Accepted>> {
        let accepted = self.node.with_records(self.env, |records, host| records.accepted(host, &key.stored()));
        accepted.expect("a simulated disk can be read")
    }

    fn ballots(&mut self) -> impl DerefMut<Target = Ballots> {
        self.node.process.ballots.as_mut().expect("a process runs")
    }

    fn serve(&mut self, task: &mut Task<Key, Watch>, request: &ReplicaRequest) -> Served {
        let served = self.node.serve(self.env, task.key, request, false);
        if served.after.is_none() {
            say(self.env, task.key, &served.reply);
        }
        served
    }

    fn mint(
        &mut self,
        task: &mut Task<Key, Watch>,
        mint: &Mint,
        role: Role,
    ) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
        self.node.mint(self.env, task, mint, role)
    }

    fn after_sync(&mut self, task: &mut Task<Key, Watch>, seq: WriteSeq, then: AfterSync) -> Option<Input> {
        self.node.when_durable(self.env, seq, Waiter::Operation { number: task.number, key: task.key, then });
        None
    }

    fn send(&mut self, task: &mut Task<Key, Watch>, Outgoing { to, request, deadline, is_awaited }: Outgoing) {
        if is_awaited {
            task.watch.out.push(to);
        }
        let ticket = Ticket { boot: self.node.identity().boot, number: task.number, is_awaited };
        // A deadline travels as the time that is left, so a message that was held up is served however late.
        let is_chain = matches!(request, ReplicaRequest::Paxos { .. });
        let deadline = if is_chain { deadline.after(self.env.options.node.late_micros) } else { deadline };
        self.node.send(self.env, Address::Node(to), Payload::Replica { ticket, key: task.key, deadline, request });
    }

    fn write_hint(&mut self, target: NodeId, hint: Hint) -> Option<WriteSeq> {
        let Self { node, env } = self;
        let change = node.disk.takes_hint(&hint).then(|| Change::Hint(target, node.disk.number_hint(), hint))?;
        node.write(env, change);
        Some(node.disk.queue().last())
    }

    fn wake(&mut self, task: &mut Task<Key, Watch>, timer: Timer, at: Tick) {
        self.env.actions.push(Action::Alarm(at, Alarm::Operation { number: task.number, timer }));
    }

    fn forward(&mut self, _: Caller, home: NodeId, needed: u8) {
        self.node.process.forward = Some((home, needed));
    }

    fn answer(&mut self, caller: Caller, answer: Result<Good, Failure>) {
        // A scan may have ended without it.
        let _ = caller.send(answer);
    }

    fn mark(&mut self, mark: Mark) {
        self.env.actions.push(Action::Mark(mark));
    }

    fn hears(&mut self, task: &mut Task<Key, Watch>, proposer: Option<&Proposer>, input: &Input) {
        if let Some(proposer) = proposer {
            task.watch.basis.hear(proposer, input);
        }
    }

    fn asks(&mut self, task: &mut Task<Key, Watch>, proposer: Option<&Proposer>, _: NodeId, request: &ReplicaRequest) {
        if let ReplicaRequest::Paxos { request, .. } = request {
            let sight = task.watch.basis.proposed(proposer, request);
            self.env.actions.extend(sight.map(|sight| Action::Chain(task.key, sight)));
        }
    }

    /// Noted here: the operation may be over before it hears.
    fn hinted(&mut self, _: &Task<Key, Watch>, _: NodeId, is_written: bool) {
        self.env.actions.extend((!is_written).then_some(Action::Mark(Mark::HintRefused)));
    }

    fn begins(&mut self, task: &mut Task<Key, Watch>, proposer: &Proposer, prepared: Option<PreparedBallot>) {
        task.watch.basis = Basis::of(proposer, prepared);
    }

    fn takes(&mut self, task: &mut Task<Key, Watch>, proposer: &Proposer, turn: Turn) {
        task.watch.basis.take(proposer, turn);
    }

    fn decides(&mut self, task: &mut Task<Key, Watch>, turn: Turn, answer: &Result<Done, Failure>) {
        if answer.is_ok() && task.watch.basis.has_joined(turn) {
            self.env.actions.push(Action::Chain(task.key, Sight::AnsweredEarly));
        }
    }

    fn rests(&mut self, task: &mut Task<Key, Watch>, proposer: &Proposer) {
        task.watch.basis.rest(proposer);
    }
}
