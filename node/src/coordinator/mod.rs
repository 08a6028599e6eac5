//! The coordinator: from a checked request to its answer.
//!
//! **Promise.** Every request is answered once, whether or not its caller still waits. What is left to do then, hints
//! and repairs, is done after the answer.
//!
//! Each operation is a state machine of `quorate_protocol`. `plan.rs` chooses it, the coordinator feeds it, and
//! `effects.rs` carries out its effects. The entry points are in `shards.rs`.
//!
//! ```text
//!   read ──────────────────> Read ──────────────────────────> answer
//!   write ──> route ───────> Write ─────────────────────────> answer
//!                  └───────> another node
//!   linearizable read ─────> LinearizableRead ── found ─────> answer
//!                                └─ a round is needed ─┐
//!   change, linearizable write ────────────────────────┴────> the key's Proposer ──> answers
//! ```
//!
//! **Rules.**
//! - *Upon a change of a key*: the key's proposer takes it. A key has one proposer at most, so that operations queue up
//!   for each other rather than compete.
//! - *Upon an idle proposer*: drop it, and keep its prepared ballot. Its successor then needs one round trip.
//! - *Upon new replicas for a key*: go on with them. Do not send them a write that was replaced meanwhile.
//! - *Upon a read that needs a round*: propose a change that does nothing. If the session has seen more than the state
//!   that comes of it, try again a few times: a write at a weaker level may be on its way.
//! - *Upon the hedge timer of a read, and a spent budget*: put the hedge off, unless a replica has stalled.
//! - *Upon a strict read that the local replica has answered*: send peers its digest. `Same` counts as that answer.
//! - *Upon an undecided reply to a strict read or write*: read the key at `linearizable` for it (`resolve`).

pub(crate) mod commit_tracker;
mod comparison;
pub(crate) mod confirmed;
pub(crate) mod deferred;
mod effects;
pub mod forwarding;
pub mod operation;
mod plan;
pub mod relay;
pub mod request;
mod resolve;
pub(crate) mod shards;

use std::collections::BTreeMap;

use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt};
use quorate_protocol::client::hedging::HedgeBudget;
use quorate_protocol::machine::{Effect, Input, MintRefusal, Moved, Outbox, Timer};
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::operation::{Answer, Decision, Done, Operation as Proposal, Ticket};
use quorate_protocol::paxos::proposer::{PreparedBallot, Proposer, ProposerPlan};
use quorate_protocol::paxos::read::{Found, LinearizableRead};
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::quorum::read::{Read, ReadAnswer, is_behind_session};
use quorate_protocol::quorum::undecided::UndecidedReplies;
use quorate_protocol::quorum::write::{Write, WriteFailure, WriteFailureCause, Written};
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Context, Dot, Level, OpId, Siblings, Tick, paxos};

use self::comparison::Comparison;
use self::deferred::Faulted;
pub use self::deferred::run_deferred;
use self::effects::{Caller, Effects, Ready};
pub use self::plan::OFFER_FROM_MICROS;
use self::plan::{Plan, plan};
use self::resolve::{Reader, Resolved};
pub(crate) use self::shards::{Forward, Origin, begin, run_own};
pub use self::shards::{Shards, deliver, deliver_replies, move_operations, run, run_timers, stopped};
use crate::admission::memory::Held;
use crate::coordinator::commit_tracker::CommitTracker;
use crate::coordinator::operation::{Kind, Task};
use crate::coordinator::request::{Operation, Request, Response};
use crate::env::Step;
use crate::membership::failure_detector::RTT_MICROS_MAX;
use crate::membership::placement::Location;
use crate::membership::stalls;
use crate::replica::Served;
use crate::replica::loading::is_in_memory;
use crate::replica::pages::fetch::Fetcher;
use crate::{Env, Node, replica};

/// The number of rounds after which a read stops waiting for a write that its session has seen: a write at a weaker
/// level, which a majority lacks.
const ROUNDS_MAX: u8 = 3;

/// The maximum number of operations that wait for one key's proposer: half of its deduplication table. So the
/// operations of the next round fit while clients confirm those of the last round.
pub const WAITING_MAX: usize = 512;

/// Most keys for which a shard keeps the last proposer's prepared ballot.
const PREPARED_MAX: usize = 2_048;

/// The operations of one shard.
struct Coordinator<E: Env> {
    operations: BTreeMap<u64, Box<Running<E>>>,
    /// The operation number of each key's proposer.
    proposers: BTreeMap<Key, u64>,
    prepared: BTreeMap<Key, PreparedBallot>,
    last: u64,
    out: Outboxes,
    resolved: Resolved,
    hedges: HedgeBudget,
}

/// One outbox for each kind of state machine. The outboxes are empty between two steps, so all operations share them.
#[derive(Debug, Default)]
struct Outboxes {
    read: Outbox<Result<ReadAnswer, Failure>>,
    write: Outbox<Result<Written, WriteFailure>>,
    linearizable: Outbox<Result<Found, Failure>>,
    propose: Outbox<Answer>,
}

impl Outboxes {
    /// Drops the effects that a panic has left behind. Another operation would apply them to its own key.
    fn clear(&mut self) {
        self.read.clear();
        self.write.clear();
        self.linearizable.clear();
        self.propose.clear();
    }
}

impl<E: Env> Default for Coordinator<E> {
    fn default() -> Self {
        let (operations, proposers, prepared, out, resolved, hedges) = Default::default();
        Self { operations, proposers, prepared, last: 0, out, resolved, hedges }
    }
}

/// One operation in flight.
struct Running<E: Env> {
    task: Task<E::Trace>,
    machine: Machine,
    undecided: UndecidedReplies,
    /// Whether the operation continues after it has answered its caller.
    is_background: bool,
    /// Whether the operation's hedge has already been postponed once.
    is_hedge_overdue: bool,
}

#[derive(Debug)]
enum Machine {
    Read(Box<Read>, Option<Caller>),
    Write(Box<Write>, Option<Caller>),
    Linearizable(Box<LinearizableRead>, Option<PendingRead>),
    Propose(Box<Proposer>, BTreeMap<Ticket, Waiter>, CommitTracker),
}

impl Machine {
    /// Returns the context that the session of a read has seen.
    fn seen(&self) -> Option<Context> {
        match self {
            Self::Read(read, ..) => read.seen().cloned(),
            Self::Linearizable(_, Some(read)) => read.seen.clone(),
            Self::Linearizable(..) | Self::Write(..) | Self::Propose(..) => None,
        }
    }

    fn kind(&self) -> Kind {
        match self {
            Self::Read(..) => Kind::Read,
            Self::Write(..) => Kind::Write,
            Self::Linearizable(..) => Kind::LinearizableRead,
            Self::Propose(..) => Kind::Propose,
        }
    }
}

/// A change or a read that waits for a proposer.
#[derive(Debug)]
enum Waiter {
    Change(Caller),
    Read(Box<PendingRead>),
}

/// A linearizable read that has no answer yet.
#[derive(Debug)]
struct PendingRead {
    reader: Reader,
    /// The context that the reader's session has seen.
    seen: Option<Context>,
    began: Tick,
    rounds: u8,
}

impl<E: Env> Coordinator<E> {
    /// Serves a request, which another node may have forwarded.
    fn begin(&mut self, effects: &mut Effects<'_, E>, request: Request<Key>, caller: Caller, origin: Origin<'_>) {
        self.out.clear();
        self.hedges.earn();
        self.dispatch(effects, request, caller, origin);
        self.resume(effects);
    }

    /// Passes a request to the state machine that serves it.
    fn dispatch(
        &mut self,
        effects: &mut Effects<'_, E>,
        mut request: Request<Key>,
        caller: Caller,
        origin: Origin<'_>,
    ) {
        if let Operation::Read { seen: Some(seen) } = &mut request.operation
            && !seen.is_empty()
        {
            // No replica can show a purged version, so the read must not wait for one.
            *seen = effects.node.storage.purged().left_in(seen);
        }
        if let Operation::Change { op, attempt, change } = request.operation {
            let proposal = Proposal { change, op: Some(op), tainted: attempt.is_retry(), deadline: request.deadline };
            return self.propose(effects, &request.key, Waiter::Change(caller), proposal);
        }
        if let Operation::Own(change) = request.operation {
            return self.propose(effects, &request.key, Waiter::Change(caller), own_proposal(change, request.deadline));
        }
        let location = effects.node.placement.location(&request.key);
        let plan = match plan(effects.node, &request, &location, origin, effects.now) {
            Ok(Plan::Forward(replica, needed)) => return effects.forward(caller, replica, needed),
            Ok(plan) => plan,
            Err(failure) => return effects.answer(caller, Err(failure.of(request.operation.attempt()))),
        };
        let (now, Request { key, level, deadline, operation }) = (effects.now, request);
        let machine = match (plan, operation) {
            (Plan::Linearizable(machine), Operation::Read { seen }) => {
                let read = PendingRead { reader: Reader::Caller(caller), seen, began: now, rounds: 0 };
                Machine::Linearizable(machine, Some(read))
            }
            (Plan::Read(machine), _) => Machine::Read(machine, Some(caller)),
            (Plan::Write(machine), _) => Machine::Write(machine, Some(caller)),
            _ => unreachable!("only reads look"),
        };
        self.start(effects, key, (location, level, deadline), machine);
    }

    /// Delivers an input to an operation, unless the operation has ended.
    fn deliver(&mut self, effects: &mut Effects<'_, E>, number: u64, input: Input) {
        self.out.clear();
        if let Some(mut operation) = self.operations.remove(&number) {
            if matches!(input, Input::Timer(Timer::Hedge)) && !operation.may_hedge(effects.node, &mut self.hedges) {
                let (node, task) = (effects.node, &mut operation.task);
                let wait = node.settings.timing.resend_after.min(task.deadline.since(node.now()) / 2);
                effects.set_timer(task, Timer::Hedge, node.now().after(wait));
            } else {
                operation.step(effects, input, &mut self.out);
            }
            self.run(effects, operation);
            self.resume(effects);
        }
    }

    /// Repeats a step that has missed pages.
    fn repeat_step(
        &mut self,
        effects: &mut Effects<'_, E>,
        number: u64,
        Faulted { fetcher, mint }: Faulted,
        fetched: Result<(), Refusal>,
    ) {
        self.out.clear();
        let Some(mut operation) = self.operations.remove(&number) else { return };
        let (Running { task, machine, .. }, node, mut ready) = (&mut *operation, effects.node, Ready::new());
        if let Machine::Propose(proposer, ..) = machine {
            let out = &mut self.out.propose;
            effects.with_pages(task, fetcher, |pager| {
                proposer.resume(effects.now, fetched.is_ok(), &node.confirmed, out, pager)
            });
        } else if let Some(mint) = mint.filter(|_| fetched.is_ok() && task.location.partition.role == Role::Home) {
            effects.mint(task, &mut ready, (mint, Role::Home), fetcher);
        } else if fetched == Err(Refusal::TooLarge) {
            ready.push(Input::MintRefused(MintRefusal::Inapplicable(Inapplicable::CollectionFull)));
        } else {
            ready.push(Input::MintRefused(MintRefusal::Store(Refusal::Overloaded)));
        }
        self.run_with(effects, operation, &mut ready);
        self.resume(effects);
    }

    /// Follows a new layout. Operations on moved keys go on with the new replicas: reads restart, writes go to the
    /// replicas that lack them, and proposers propose again. Other operations only switch to ballots of the newest ring
    /// epoch: other nodes use those, and they outrank all earlier ones.
    fn moved(&mut self, effects: &mut Effects<'_, E>) {
        self.out.clear();
        let mut moved = Vec::new();
        for (number, operation) in &mut self.operations {
            let (is_read, task) = (operation.is_read_under_way(), &mut operation.task);
            let before = std::mem::replace(&mut task.location, effects.node.placement.location(&task.key));
            // Replies from before the upgrade was finalised do not say what is undecided. Reads now rely on that
            // information.
            let is_outdated = is_read && task.location.partition.version > before.partition.version;
            if task.location.partition.since > before.partition.epoch || is_outdated {
                moved.push(*number);
            }
        }
        for number in moved {
            let Some(mut operation) = self.operations.remove(&number) else { continue };
            if operation.is_read_under_way() {
                self.restart_read(effects, *operation);
            } else {
                operation.moved(effects, &mut self.out);
                self.run(effects, operation);
            }
        }
        self.resume(effects);
    }

    /// Restarts a read under a new number, so that replies still in flight do not count.
    fn restart_read(&mut self, effects: &mut Effects<'_, E>, operation: Running<E>) {
        let Running { mut task, machine, .. } = operation;
        let (seen, now) = (machine.seen(), effects.now);
        let request = Request {
            key: task.key.clone(),
            level: task.level,
            deadline: task.deadline,
            operation: Operation::Read { seen },
        };
        let plan = plan(effects.node, &request, &task.location, Origin::Direct, now);
        let aim = (task.location.clone(), task.level, task.deadline);
        let key = task.key.clone();
        effects.end(&mut task);
        let machine = match (machine, plan) {
            (Machine::Read(_, caller), Ok(Plan::Read(machine))) => Machine::Read(machine, caller),
            (Machine::Linearizable(_, read), Ok(Plan::Linearizable(machine))) => Machine::Linearizable(machine, read),
            (Machine::Read(_, caller), Err(failure)) => return reply(effects, caller, Err(failure)),
            (Machine::Linearizable(_, Some(read)), Err(failure)) => {
                return read.reader.answer(effects, &mut self.resolved, Err(failure));
            }
            _ => unreachable!("a read is planned as what it was"),
        };
        self.start(effects, key, aim, machine);
    }

    /// Draws a number that is unique in this shard.
    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    fn start(
        &mut self,
        effects: &mut Effects<'_, E>,
        key: Key,
        (location, level, deadline): (Location, Level, Tick),
        machine: Machine,
    ) {
        let mut task = Task::new(effects.id(self.number()), machine.kind(), key, location, level, deadline);
        if let Machine::Write(write, _) = &machine {
            task.begin_by = write.plan().begin_by;
            task.reserved = write.plan().announcement.as_ref().map(|it| (it.op, it.dot));
        }
        if matches!(&machine, Machine::Read(read, _) if read.is_sampled()) {
            task.comparison = Some(Comparison::new(effects.node.now_ms(), &task.location.homes));
        }
        let mut operation = Running::new(task, machine);
        operation.step(effects, Input::Start, &mut self.out);
        self.run(effects, operation);
    }

    /// Runs an operation until it can make no further progress.
    fn run(&mut self, effects: &mut Effects<'_, E>, operation: Box<Running<E>>) {
        self.run_with(effects, operation, &mut Ready::new());
    }

    /// Runs an operation, and feeds it the inputs that wait in `ready`.
    fn run_with(&mut self, effects: &mut Effects<'_, E>, mut operation: Box<Running<E>>, ready: &mut Ready) {
        loop {
            self.carry_out(effects, &mut operation, ready);
            if !ready.is_empty() {
                operation.step(effects, ready.remove(0), &mut self.out);
            } else if operation.is_done() {
                return self.end(effects, &mut operation);
            } else if operation.undecided.begins_read() {
                self.resolve(effects, &operation.task);
            } else if operation.has_answered()
                && !std::mem::replace(&mut operation.is_background, true)
                && !operation.task.held.goes_on(&effects.node.memory)
            {
                effects.observe(&mut operation.task, Step::CutShort);
                operation.step(effects, Input::Timer(Timer::Deadline), &mut self.out);
            } else {
                break;
            }
        }
        self.operations.insert(operation.task.id.number, operation);
    }

    /// Carries out the effects that the operation's state machine has asked for.
    fn carry_out(&mut self, effects: &mut Effects<'_, E>, operation: &mut Running<E>, ready: &mut Ready) {
        let Running { task, machine, undecided, .. } = operation;
        match machine {
            Machine::Read(_, caller) => {
                while let Some(effect) = effects.next(&mut self.out.read) {
                    if let Some(answer) = effects.apply(task, ready, None, effect) {
                        effects.prepare_answer(task, Step::Answering);
                        let answer = answer.inspect(|read| task.compare_answer(&read.siblings));
                        let answer = answer.map_err(|failure| undecided.explain(failure));
                        reply(effects, caller.take(), answer.map(Response::Read));
                    }
                }
            }
            Machine::Write(_, caller) => {
                while let Some(effect) = effects.next(&mut self.out.write) {
                    if let Some(answer) = effects.apply(task, ready, None, effect) {
                        effects.prepare_answer(task, Step::Answering);
                        let answer = answer.map_err(|it| undecided.explain(write_failed(effects, &task.key, it)));
                        reply(effects, caller.take(), answer.map(Response::Written));
                    }
                }
            }
            Machine::Linearizable(_, read) => {
                while let Some(effect) = effects.next(&mut self.out.linearizable) {
                    match (effects.apply(task, ready, None, effect), read.take()) {
                        (None, still) => *read = still,
                        (Some(_), None) => {}
                        (Some(Ok(Found::Round)), Some(read)) => {
                            effects.prepare_answer(task, Step::Answering);
                            self.propose(effects, &task.key, Waiter::Read(Box::new(read)), identity(task.deadline));
                        }
                        (Some(Ok(Found::State { state, receipt })), Some(read)) => {
                            effects.prepare_answer(task, Step::Answering);
                            read.reader.answer(effects, &mut self.resolved, Ok(Response::State { state, receipt }));
                        }
                        (Some(Err(why)), Some(it)) => it.reader.answer(effects, &mut self.resolved, Err(why)),
                    }
                }
            }
            Machine::Propose(proposer, waiters, tracker) => {
                while let Some(effect) = effects.next(&mut self.out.propose) {
                    if let Effect::Send { to, request } = &effect {
                        tracker.on_request(*to, request);
                    }
                    let Some((ticket, answer)) = effects.apply(task, ready, Some(proposer), effect) else { continue };
                    // A vote changes no value, and its outcome follows at once.
                    if let Ok(done) = &answer
                        && !matches!(done.decision, Decision::Voted { .. })
                    {
                        tracker.on_answer(&done.state.siblings);
                    }
                    if let Ok(done) = &answer {
                        effects.prepare_answer(task, Step::Decided(ticket, done));
                    }
                    let Some(waiter) = waiters.remove(&ticket) else { continue };
                    let answer = answer.map(|done| waiter.shown(done, proposer));
                    if let Some(read) = self.decided(effects, waiter, answer) {
                        let (ticket, waiter) = (Ticket(self.number()), Waiter::Read(Box::new(read)));
                        let parts = (&mut **proposer, &mut self.out.propose, &mut *waiters);
                        submit(effects, task, parts, ticket, waiter, identity(task.deadline));
                    }
                }
                while let Some((target, delta)) = tracker.take_hint() {
                    // No caller waits for this hint.
                    effects.keep_hint(task, target, delta, false);
                }
                proposer
                    .take_recovery_jobs()
                    .into_iter()
                    .for_each(|job| effects.node.transactions.add(task.key.stored(), job, effects.node.options()));
                effects.observe(task, Step::Waiting(proposer));
            }
        }
    }

    /// Changes a key by consensus.
    fn propose(&mut self, effects: &mut Effects<'_, E>, key: &Key, waiter: Waiter, proposal: Proposal) {
        let Some(mut operation) = self.proposer_of(effects, key) else {
            return self.overloaded(effects, waiter, &proposal);
        };
        let ticket = Ticket(self.number());
        if let Machine::Propose(proposer, waiters, _) = &mut operation.machine {
            // The queued proposals may be waiting for this transaction to end.
            if waiters.len() >= WAITING_MAX * (1 + usize::from(proposal.change.ends_transaction())) {
                self.overloaded(effects, waiter, &proposal);
            } else {
                submit(
                    effects,
                    &mut operation.task,
                    (proposer, &mut self.out.propose, waiters),
                    ticket,
                    waiter,
                    proposal,
                );
            }
        }
        self.run(effects, operation);
    }

    /// Takes the key's proposer, or makes one. `None` if there is no memory for the key's state.
    fn proposer_of(&mut self, effects: &mut Effects<'_, E>, key: &Key) -> Option<Box<Running<E>>> {
        let known = self.proposers.get(key).copied();
        if let Some(mut operation) = known.and_then(|number| self.operations.remove(&number)) {
            if let Machine::Propose(proposer, ..) = &mut operation.machine
                && proposer.round_micros() > RTT_MICROS_MAX
            {
                proposer.set_round_micros(plan::round_micros(effects.node, &operation.task.location.homes));
            }
            return Some(operation);
        }
        let (location, stored) = (effects.node.placement.location(key), key.stored());
        let accepted =
            || effects.node.with_record(stored, |records, store| records.accepted(store, stored)).ok().flatten();
        let local = is_in_memory(effects.node, stored).then(accepted).flatten();
        let bytes = local.as_ref().map_or(0, |local| local.state.bytes());
        let held = Held::of_proposer(&effects.node.memory, bytes)?;
        // Only one proposer may use a prepared ballot.
        let prepared = self.prepared.remove(key);
        let plan = ProposerPlan {
            me: effects.node.me(),
            epoch: location.partition.epoch,
            since: location.partition.since,
            local,
            rtt_micros: plan::round_micros(effects.node, &location.homes),
            homes: plan::acceptors(effects.node, &location.homes),
            write_mode: location.partition.write_mode,
            prepared,
            resend_micros: effects.node.settings.timing.resend_after + 2 * effects.node.farthest(&location.homes),
            options: effects.node.options(),
        };
        let now = effects.now;
        let proposer = Proposer::new(plan, now);
        let id = effects.id(self.number());
        let mut task = Task { held, ..Task::new(id, Kind::Propose, key.clone(), location, Level::Linearizable, now) };
        let me = effects.node.me();
        let tracker = CommitTracker::new(task.location.homes.iter().filter(|replica| *replica != me));
        effects.observe(&mut task, Step::ProposerStarted(&proposer, prepared));
        self.proposers.insert(key.clone(), task.id.number);
        let machine = Machine::Propose(Box::new(proposer), BTreeMap::new(), tracker);
        Some(Running::new(task, machine))
    }

    /// Refuses a proposal for lack of memory or queue space.
    fn overloaded(&mut self, effects: &mut Effects<'_, E>, waiter: Waiter, proposal: &Proposal) {
        let outcome = if proposal.tainted && proposal.op.is_some() { Outcome::Unknown } else { Outcome::NotApplied };
        self.decided(effects, waiter, Err(Failure { reason: Reason::Overloaded, outcome, replicas: Vec::new() }));
    }

    /// Answers a proposer's waiter. Returns a read whose session is ahead of the state, for another round.
    fn decided(
        &mut self,
        effects: &mut Effects<'_, E>,
        waiter: Waiter,
        answer: Result<Box<Done>, Failure>,
    ) -> Option<PendingRead> {
        match waiter {
            Waiter::Change(caller) => effects.answer(caller, answer.map(Response::Decided)),
            Waiter::Read(read) => match answer.map(|done| *done) {
                Ok(Done { state, receipt, .. }) => {
                    let is_behind =
                        is_behind_session(state.siblings.context(), read.seen.as_ref(), effects.node.options());
                    if is_behind && read.rounds + 1 < ROUNDS_MAX {
                        return Some(PendingRead { rounds: read.rounds + 1, ..*read });
                    }
                    let micros = effects.now.since(read.began);
                    read.reader.answer(
                        effects,
                        &mut self.resolved,
                        if is_behind {
                            Err(Failure {
                                reason: Reason::Behind,
                                outcome: Outcome::NotApplied,
                                replicas: receipt.replicas,
                            })
                        } else {
                            Ok(Response::State { state, receipt: Receipt { micros, ..receipt } })
                        },
                    );
                }
                Err(failure) => read.reader.answer(
                    effects,
                    &mut self.resolved,
                    Err(Failure { outcome: Outcome::NotApplied, ..failure }),
                ),
            },
        }
        None
    }

    fn end(&mut self, effects: &mut Effects<'_, E>, operation: &mut Running<E>) {
        let Running { task, machine, .. } = operation;
        if let (Machine::Write(write, _), Some(reserved)) = (&*machine, task.reserved) {
            replica::dots::release(effects.node, task.key.stored(), reserved, write.may_be_at_peer());
        }
        let Machine::Propose(proposer, ..) = machine else { return effects.end(task) };
        self.proposers.remove(&task.key);
        if let Some(prepared) = proposer.prepared() {
            if self.prepared.len() >= PREPARED_MAX {
                // Evict any entry: that costs only one more round trip.
                self.prepared.pop_first();
            }
            self.prepared.insert(task.key.clone(), prepared);
        }
        // A restarted replica rejects ballots below its promise floor. The next proposer of any key draws a ballot
        // above that floor.
        effects.node.with_ballots(|ballots| ballots.follow(proposer.seen()));
        effects.end(task);
    }
}

impl<E: Env> Running<E> {
    fn new(task: Task<E::Trace>, machine: Machine) -> Box<Self> {
        Box::new(Self {
            task,
            machine,
            undecided: UndecidedReplies::default(),
            is_background: false,
            is_hedge_overdue: false,
        })
    }

    fn is_read_under_way(&self) -> bool {
        matches!(self.machine, Machine::Read(_, Some(_)) | Machine::Linearizable(_, Some(_)))
    }

    /// Whether the operation's hedge timer may fire now. If all replicas are slow, more reads would make them slower.
    fn may_hedge(&mut self, node: &Node<E>, budget: &mut HedgeBudget) -> bool {
        let is_limited = node.settings.timing.stall_after.is_some() && self.is_read_under_way();
        !is_limited
            || has_late_replica(node, &self.task, node.now())
            || budget.spend()
            || std::mem::replace(&mut self.is_hedge_overdue, true)
    }

    /// Goes on with the key's new replicas.
    fn moved(&mut self, effects: &mut Effects<'_, E>, out: &mut Outboxes) {
        let Self { task, machine, .. } = self;
        let Location { homes, partition, .. } = task.location.clone();
        let down = effects.node.down(&homes);
        let moved = Moved { homes, down, epoch: partition.epoch, since: partition.since };
        match machine {
            // A new replica may not know yet that the write was replaced, or its key purged.
            Machine::Write(write, ..) if write.delta().is_some_and(|delta| is_replaced(effects, task, delta)) => {}
            // If the new replicas cannot meet the level, the write goes on with the old ones.
            Machine::Write(write, _) => _ = write.moved(effects.now, moved, &mut out.write),
            Machine::Propose(proposer, _, tracker) => {
                tracker.on_move(moved.homes.iter().filter(|replica| *replica != effects.node.me()));
                proposer.moved(effects.now, moved, &mut out.propose);
            }
            Machine::Read(..) | Machine::Linearizable(..) => {}
        }
    }

    fn step(&mut self, effects: &mut Effects<'_, E>, mut input: Input, out: &mut Outboxes) {
        let Self { task, machine, .. } = self;
        if let Input::Reply { from, reply } = &mut input {
            let (memory, bytes) = (&effects.node.memory, reply.bytes());
            if memory.large_requests.is_large(bytes) {
                memory.large_requests.note((task.key.stored().bucket(), task.key.name()), bytes, effects.now);
            }
            task.held.take(memory, reply, bytes, (task.kind == Kind::Propose).then(|| task.location.homes.len()));
            task.expand(*from == effects.node.me(), reply);
            if effects.node.settings.worst_case_lag.is_some() {
                replica::worst_case::note_reply(effects.node, task.key.stored(), *from, reply);
            }
            if let (Some(comparison), ReplicaReply::State { siblings }) = (&mut task.comparison, &*reply) {
                comparison.replied(*from, siblings);
            }
        }
        let proposer = if let Machine::Propose(proposer, ..) = machine { Some(&**proposer) } else { None };
        effects.observe(task, Step::Input(proposer, &input));
        self.feed(effects, input, out);
    }

    /// Gives the operation's state machine an input whose memory is already reserved.
    fn feed(&mut self, effects: &mut Effects<'_, E>, input: Input, out: &mut Outboxes) {
        let now = effects.now;
        let input = if let Machine::Write(write, _) = &mut self.machine { write.recall(now, input) } else { input };
        let needs_chosen = match &self.machine {
            Machine::Read(read, _) => read.needs_chosen(),
            Machine::Write(write, _) => write.needs_chosen(),
            Machine::Linearizable(..) | Machine::Propose(..) => false,
        };
        let Some(input) = self.undecided.filter(input, needs_chosen) else { return };
        match &mut self.machine {
            Machine::Read(read, _) => read.step(now, input, &mut out.read),
            Machine::Write(write, _) => write.step(now, input, &mut out.write),
            Machine::Linearizable(read, _) => read.step(now, input, &mut out.linearizable),
            Machine::Propose(proposer, _, tracker) => {
                tracker.on_input(&input);
                let step =
                    |pager: &Pager<'_>| proposer.step(now, input, &effects.node.confirmed, &mut out.propose, pager);
                effects.with_pages(&self.task, Fetcher::unlimited(effects.node), step);
            }
        }
    }

    /// Returns whether the operation has answered its caller. Always false for a proposer, which has many callers.
    fn has_answered(&self) -> bool {
        match &self.machine {
            Machine::Read(_, caller) | Machine::Write(_, caller) => caller.is_none(),
            Machine::Linearizable(_, read) => read.is_none(),
            Machine::Propose(..) => false,
        }
    }

    /// Returns whether the operation has no work left.
    fn is_done(&self) -> bool {
        match &self.machine {
            Machine::Read(read, ..) => read.is_done(),
            Machine::Write(write, ..) => write.is_done(),
            Machine::Linearizable(read, ..) => read.is_done(),
            Machine::Propose(proposer, _, tracker) => proposer.is_idle() && tracker.is_done(),
        }
    }
}

fn has_late_replica<E: Env>(node: &Node<E>, task: &Task<E::Trace>, now: Tick) -> bool {
    task.location.homes.iter().any(|replica| stalls::is_late(node, replica, now))
}

/// Whether this node knows that the versions of a write were replaced.
fn is_replaced<E: Env>(effects: &mut Effects<'_, E>, task: &mut Task<E::Trace>, delta: &Siblings) -> bool {
    if effects.node.storage.purged().left_of(delta).is_some() {
        return true;
    }
    let held = replica::serve(effects.node, task.key.stored(), &ReplicaRequest::Read { strict: None }, false);
    let Served { reply: ReplicaReply::State { siblings: held }, after: None, .. } = held else { return false };
    let is_live = |dot: Dot| held.live().any(|(live, _)| live == dot);
    // For a command the node cannot know: a removal leaves no version to check.
    delta.is_plain()
        && delta.live_count() > 0
        && delta.live().all(|(dot, _)| held.context().covers(dot) && !is_live(dot))
}

/// A proposal that takes in the key's eventual versions, and changes nothing else.
fn identity(deadline: Tick) -> Proposal {
    own_proposal(paxos::Change::Identity, deadline)
}

/// A proposal of the node itself, without an operation id.
fn own_proposal(change: paxos::Change, deadline: Tick) -> Proposal {
    Proposal { change, op: None::<OpId>, tainted: false, deadline }
}

/// A proposer, its effects, and its waiters.
type ProposerParts<'a> = (&'a mut Proposer, &'a mut Outbox<Answer>, &'a mut BTreeMap<Ticket, Waiter>);

fn submit<E: Env>(
    effects: &mut Effects<'_, E>,
    task: &mut Task<E::Trace>,
    (proposer, out, waiters): ProposerParts<'_>,
    ticket: Ticket,
    waiter: Waiter,
    proposal: Proposal,
) {
    waiters.insert(ticket, waiter);
    effects.observe(task, Step::Submitted(proposer, ticket));
    task.deadline = task.deadline.max(proposal.deadline);
    let (node, now) = (effects.node, effects.now);
    let patience = |micros| if has_late_replica(node, task, now) { micros / 8 } else { 2 * micros };
    proposer.set_patience(node.settings.timing.stall_after.map(patience));
    proposer.allow_offers(plan::gains_from_offer(node, &task.key, &task.location, now));
    proposer.submit(now, ticket, proposal, node.down(&task.location.homes), out);
}

fn reply<E: Env>(effects: &mut Effects<'_, E>, caller: Option<Caller>, answer: Result<Response, Failure>) {
    if let Some(caller) = caller {
        effects.answer(caller, answer);
    }
}

fn write_failed<E: Env>(
    effects: &Effects<'_, E>,
    key: &Key,
    WriteFailure { cause, outcome, replicas }: WriteFailure,
) -> Failure {
    let reason = match cause {
        WriteFailureCause::Reason(reason) => reason,
        WriteFailureCause::TooManySiblings(refused) => Reason::TooManySiblings {
            siblings_max: u32::try_from(refused.siblings_max).unwrap_or(u32::MAX),
            context: key.seal(&effects.node.settings.seal, &refused.context, refused.is_partial),
        },
    };
    Failure { reason, outcome, replicas }
}
