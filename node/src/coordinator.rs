//! Coordinating operations: from a checked request to its answer.
//!
//! **Promise.** Every request is answered once, whether or not its caller still waits. What is left to do then, hints
//! and repairs, is done after the answer.
//!
//! Each operation is a machine of `quorate_protocol`. The coordinator chooses and feeds it, and has a [`Driver`] carry
//! out what it asks.
//!
//! ```text
//!   read ──────────────────> Read ──────────────────────────> answer
//!   write ──> route ───────> Write ─────────────────────────> answer
//!                  └───────> another node
//!   linearizable read ─────> ChainRead ── found ────────────> answer
//!                                └─ a round is needed ─┐
//!   change, linearizable write ────────────────────────┴────> the key's Proposer ──> answers
//! ```
//!
//! **Rules.**
//! - *Upon a change of a key*: the key's proposer takes it. A key has one proposer at most, so that operations queue up
//!   for each other rather than compete.
//! - *Upon a proposer with nothing left to do*: drop it, and remember where it left off. Its successor then begins in
//!   one round trip.
//! - *Upon other homes for a key*: go on with them. A write that was replaced meanwhile is not sent to them.
//! - *Upon a read that needs a round*: propose a change that does nothing. If the session has seen more than the state
//!   that comes of it, try again a few times: a write at a weaker level may be on its way.
//! - *Upon an undecided reply to a strict read or command*: read the key at `linearizable` for it (`resolve`).

pub(crate) mod commit_tracker;
mod effects;
pub mod operation;
mod plan;
pub mod request;
mod resolve;

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt, ReplicaReport, ReplicaStatus};
use quorate_protocol::machine::{Effect, Input, Moved, Outbox, Timer};
use quorate_protocol::paxos::operation::{Answer, Decision, Done, Operation as Wish, Ticket};
use quorate_protocol::paxos::proposer::{PreparedBallot, Proposer, ProposerPlan};
use quorate_protocol::paxos::read::{Found, LinearizableRead};
use quorate_protocol::quorum::read::{Read, ReadAnswer};
use quorate_protocol::quorum::size::WriteQuorum;
use quorate_protocol::quorum::undecided::UndecidedReplies;
use quorate_protocol::quorum::write::{Write, WriteFailure, WriteFailureCause, Written};
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Context, Defect, Dot, Level, OpId, Options, Siblings, Tick, paxos};
use quorate_ring::{NodeId, PreferenceList};

use self::effects::{Ready, ask, down};
use self::plan::{Plan, plan};
use self::resolve::{Reader, Resolved};
use crate::admission::memory::Held;
use crate::coordinator::commit_tracker::Spread;
use crate::coordinator::operation::{Driver, Kind, Location, Task};
use crate::coordinator::request::{Good, Request, What};
use crate::replica::Served;

/// Rounds after which a read gives up on what its session has seen: it is a write at a weaker level, which a majority
/// lacks.
const ROUNDS_MAX: u8 = 3;

/// Most operations that wait for the proposer of one key: half of what its table can remember for retries, so that the
/// next round has room for them while clients confirm those of the last.
pub const WAITING_MAX: usize = 512;

/// Keys of which it is remembered where their last proposer left off.
const PREPARED_MAX: usize = 2_048;

/// The operations on keys `K` that a node coordinates, for callers `C`.
#[derive(Debug)]
pub struct Coordinator<K, C, W> {
    operations: BTreeMap<u64, Box<Operation<K, C, W>>>,
    /// The proposer of each key that somebody changes, among the operations.
    proposers: BTreeMap<K, u64>,
    prepared: BTreeMap<K, PreparedBallot>,
    last: u64,
    out: Outboxes,
    resolved: Resolved,
}

/// One for each kind of machine. They are empty between two steps, so all operations share them.
#[derive(Debug, Default)]
struct Outboxes {
    read: Outbox<Result<ReadAnswer, Failure>>,
    write: Outbox<Result<Written, WriteFailure>>,
    look: Outbox<Result<Found, Failure>>,
    propose: Outbox<Answer>,
}

impl Outboxes {
    /// Drops what a step has left behind that panicked. Another operation would apply it to its own key.
    fn clear(&mut self) {
        self.read.clear();
        self.write.clear();
        self.look.clear();
        self.propose.clear();
    }
}

impl<K, C, W> Default for Coordinator<K, C, W> {
    fn default() -> Self {
        let (operations, proposers, prepared, out, resolved) = Default::default();
        Self { operations, proposers, prepared, last: 0, out, resolved }
    }
}

/// One operation under way.
#[derive(Debug)]
struct Operation<K, C, W> {
    task: Task<K, W>,
    machine: Machine<C>,
    undecided: UndecidedReplies,
    /// It continues after its answer.
    is_behind: bool,
}

#[derive(Debug)]
enum Machine<C> {
    Read(Box<Read>, Option<C>),
    Write(Box<Write>, Option<C>),
    Look(Box<LinearizableRead>, Option<Look<C>>),
    Propose(Box<Proposer>, BTreeMap<Ticket, Asker<C>>, Spread),
}

impl<C> Machine<C> {
    /// What the session of a read has seen.
    fn seen(&self) -> Context {
        match self {
            Self::Read(read, ..) => read.seen().clone(),
            Self::Look(_, Some(look)) => look.seen.clone(),
            Self::Look(..) | Self::Write(..) | Self::Propose(..) => Context::empty(),
        }
    }

    fn kind(&self) -> Kind {
        match self {
            Self::Read(..) => Kind::Read,
            Self::Write(..) => Kind::Write,
            Self::Look(..) => Kind::Look,
            Self::Propose(..) => Kind::Propose,
        }
    }
}

/// Who waits for a proposer.
#[derive(Debug)]
enum Asker<C> {
    Change(C),
    Look(Box<Look<C>>),
}

/// A linearizable read.
#[derive(Debug)]
struct Look<C> {
    reader: Reader<C>,
    /// What the session has seen.
    seen: Context,
    began: Tick,
    rounds: u8,
}

impl<K: Clone + Ord, C, W: Default> Coordinator<K, C, W> {
    /// Serves a request, which another node may have handed on.
    pub fn begin<D: Driver<K, C, Watch = W>>(
        &mut self,
        driver: &mut D,
        request: Request<K>,
        caller: C,
        was_forwarded: bool,
    ) {
        self.out.clear();
        self.dispatch(driver, request, caller, was_forwarded);
        self.resume(driver);
    }

    /// Gives a request to the machine that serves it.
    fn dispatch<D: Driver<K, C, Watch = W>>(
        &mut self,
        driver: &mut D,
        mut request: Request<K>,
        caller: C,
        was_forwarded: bool,
    ) {
        if let What::Read { seen } = &mut request.what
            && !seen.is_empty()
        {
            // Nobody can show what was deleted and purged.
            *seen = driver.purged().left_in(seen);
        }
        if let What::Change { op, attempt, change } = request.what {
            let wish = Wish { change, op: Some(op), tainted: attempt.is_retry(), deadline: request.deadline };
            return self.propose(driver, &request.key, Asker::Change(caller), wish);
        }
        if let What::Own(change) = request.what {
            return self.propose(driver, &request.key, Asker::Change(caller), nameless(change, request.deadline));
        }
        let place = driver.place(&request.key);
        let plan = match plan(driver, &request, &place, was_forwarded) {
            Ok(Plan::Forward(home, needed)) => return driver.forward(caller, home, needed),
            Ok(plan) => plan,
            Err(failure) => return driver.answer(caller, Err(failure.of(request.what.attempt()))),
        };
        let (now, Request { key, level, deadline, what }) = (driver.now(), request);
        let begin_by =
            if let What::Write { begin_by, .. } | What::Edit { begin_by, .. } = &what { *begin_by } else { None };
        let machine = match (plan, what) {
            (Plan::Look(plan), What::Read { seen }) => {
                let look = Look { reader: Reader::Caller(caller), seen, began: now, rounds: 0 };
                Machine::Look(Box::new(LinearizableRead::new(plan, now)), Some(look))
            }
            (Plan::Read(plan), _) => Machine::Read(Box::new(Read::new(plan, now)), Some(caller)),
            (Plan::Write(plan), _) => Machine::Write(Box::new(Write::new(plan, now)), Some(caller)),
            _ => unreachable!("only reads look"),
        };
        self.start(driver, key, (place, level, deadline, begin_by), machine);
    }

    /// Tells an operation something that it waits for, or that comes late.
    pub fn hear<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, number: u64, input: Input) {
        self.out.clear();
        if let Some(mut operation) = self.operations.remove(&number) {
            operation.step(driver, input, &mut self.out);
            self.run(driver, operation);
            self.resume(driver);
        }
    }

    /// The driver places some keys otherwise from now on. What is under way there goes on where they live now: reads
    /// begin again, writes are sent to whoever lacks them, and proposers propose anew. Those of other keys go on as
    /// they are, but with ballots of the newest ring epoch: other nodes draw theirs of it, which are above all earlier
    /// ones.
    pub fn moved<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D) {
        self.out.clear();
        let mut moved = Vec::new();
        for (number, operation) in &mut self.operations {
            let (is_read, task) = (operation.is_read_under_way(), &mut operation.task);
            let before = std::mem::replace(&mut task.place, driver.place(&task.key));
            // Replies from before the upgrade was finalised do not say what is undecided. Reads count on that now.
            let is_outdated = is_read && task.place.partition.version > before.partition.version;
            if task.place.partition.since > before.partition.epoch || is_outdated {
                moved.push(*number);
            }
        }
        for number in moved {
            let Some(mut operation) = self.operations.remove(&number) else { continue };
            if operation.is_read_under_way() {
                self.begin_again(driver, *operation);
            } else {
                operation.moved(driver, &mut self.out);
                self.run(driver, operation);
            }
        }
        self.resume(driver);
    }

    /// Lets a read begin again, under another number: nothing that is still on its way counts for it.
    fn begin_again<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, operation: Operation<K, C, W>) {
        let Operation { task, machine, .. } = operation;
        let (seen, now) = (machine.seen(), driver.now());
        let request =
            Request { key: task.key.clone(), level: task.level, deadline: task.deadline, what: What::Read { seen } };
        let plan = plan(driver, &request, &task.place, false);
        let aim = (task.place.clone(), task.level, task.deadline, task.begin_by);
        let key = task.key.clone();
        driver.ends(task);
        let machine = match (machine, plan) {
            (Machine::Read(_, caller), Ok(Plan::Read(plan))) => Machine::Read(Box::new(Read::new(plan, now)), caller),
            (Machine::Look(_, look), Ok(Plan::Look(plan))) => {
                Machine::Look(Box::new(LinearizableRead::new(plan, now)), look)
            }
            (Machine::Read(_, caller), Err(failure)) => return reply(driver, caller, Err(failure)),
            (Machine::Look(_, Some(look)), Err(failure)) => {
                return look.reader.tell(driver, &mut self.resolved, Err(failure));
            }
            _ => unreachable!("a read is planned as what it was"),
        };
        self.start(driver, key, aim, machine);
    }

    /// A number that nothing else here has.
    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// An operation under way.
    pub fn task(&mut self, number: u64) -> Option<&mut Task<K, W>> {
        self.operations.get_mut(&number).map(|operation| &mut operation.task)
    }

    /// All operations under way.
    pub fn tasks(&self) -> impl Iterator<Item = &Task<K, W>> {
        self.operations.values().map(|operation| &operation.task)
    }

    /// The key's proposer, if somebody changes the key here.
    pub fn proposer(&self, key: &K) -> Option<&Proposer> {
        match self.proposers.get(key).and_then(|number| self.operations.get(number)).map(|operation| &operation.machine)
        {
            Some(Machine::Propose(proposer, ..)) => Some(proposer),
            _ => None,
        }
    }

    fn start<D: Driver<K, C, Watch = W>>(
        &mut self,
        driver: &mut D,
        key: K,
        (place, level, deadline, begin_by): (Location, Level, Tick, Option<Tick>),
        machine: Machine<C>,
    ) {
        let task = Task {
            number: self.number(),
            kind: machine.kind(),
            key,
            place,
            level,
            deadline,
            begin_by,
            held: Held::default(),
            watch: W::default(),
        };
        let mut operation = Operation::new(task, machine);
        operation.step(driver, Input::Start, &mut self.out);
        self.run(driver, operation);
    }

    /// Lets an operation do all that it can do now.
    fn run<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, mut operation: Box<Operation<K, C, W>>) {
        let mut ready = Ready::new();
        loop {
            self.carry_out(driver, &mut operation, &mut ready);
            if !ready.is_empty() {
                operation.step(driver, ready.remove(0), &mut self.out);
            } else if operation.is_done() {
                return self.end(driver, *operation);
            } else if operation.undecided.begins_read() {
                self.resolve(driver, &operation.task);
            } else if operation.has_answered()
                && !std::mem::replace(&mut operation.is_behind, true)
                && !operation.task.held.goes_on(driver.memory())
            {
                driver.is_cut_short();
                operation.step(driver, Input::Timer(Timer::Deadline), &mut self.out);
            } else {
                break;
            }
        }
        self.operations.insert(operation.task.number, operation);
    }

    /// Carries out what the machine has asked for.
    fn carry_out<D: Driver<K, C, Watch = W>>(
        &mut self,
        driver: &mut D,
        operation: &mut Operation<K, C, W>,
        ready: &mut Ready,
    ) {
        let Operation { task, machine, undecided, .. } = operation;
        match machine {
            Machine::Read(_, caller) => {
                while let Some(effect) = next(driver, &mut self.out.read) {
                    if let Some(answer) = ask(driver, task, ready, None, effect) {
                        driver.answers(task);
                        let answer = answer.map_err(|failure| undecided.explain(failure));
                        reply(driver, caller.take(), answer.map(Good::Read));
                    }
                }
            }
            Machine::Write(_, caller) => {
                while let Some(effect) = next(driver, &mut self.out.write) {
                    if let Some(answer) = ask(driver, task, ready, None, effect) {
                        driver.answers(task);
                        let answer = answer.map_err(|it| undecided.explain(write_failed(driver, &task.key, it)));
                        reply(driver, caller.take(), answer.map(Good::Written));
                    }
                }
            }
            Machine::Look(_, look) => {
                while let Some(effect) = next(driver, &mut self.out.look) {
                    match (ask(driver, task, ready, None, effect), look.take()) {
                        (None, still) => *look = still,
                        (Some(_), None) => {}
                        (Some(Ok(Found::Round)), Some(looking)) => {
                            driver.answers(task);
                            self.propose(driver, &task.key, Asker::Look(Box::new(looking)), identity(task.deadline));
                        }
                        (Some(Ok(Found::State { state, receipt })), Some(looking)) => {
                            driver.answers(task);
                            looking.reader.tell(driver, &mut self.resolved, Ok(Good::State { state, receipt }));
                        }
                        (Some(Err(why)), Some(it)) => it.reader.tell(driver, &mut self.resolved, Err(why)),
                    }
                }
            }
            Machine::Propose(proposer, askers, spread) => {
                while let Some(effect) = next(driver, &mut self.out.propose) {
                    if let Effect::Send { to, request } = &effect {
                        spread.asks(*to, request);
                    }
                    let Some((ticket, answer)) = ask(driver, task, ready, Some(proposer), effect) else { continue };
                    // A vote changes no value, and its outcome follows at once.
                    if let Ok(done) = &answer
                        && !matches!(done.decision, Decision::Voted { .. })
                    {
                        spread.answers(&done.state.siblings);
                    }
                    driver.decides(task, ticket, &answer);
                    let Some(asker) = askers.remove(&ticket) else { continue };
                    let answer = answer.map(|done| asker.shown(done, proposer));
                    if let Some(look) = self.decided(driver, asker, answer) {
                        let (ticket, asker) = (Ticket(self.number()), Asker::Look(Box::new(look)));
                        let at_work = (&mut **proposer, &mut self.out.propose, &mut *askers);
                        submit(driver, task, at_work, ticket, asker, identity(task.deadline));
                    }
                }
                while let Some((target, delta)) = spread.take_hint() {
                    // Nobody waits to hear what becomes of it.
                    effects::keep_hint(driver, task, target, delta, false);
                }
                proposer.take_recovery_jobs().into_iter().for_each(|chore| driver.add_chore(&task.key, chore));
                driver.rests(task, proposer);
            }
        }
    }

    /// Changes a key by consensus.
    fn propose<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, key: &K, asker: Asker<C>, wish: Wish) {
        let Some(mut operation) = self.proposer_of(driver, key) else { return self.overloaded(driver, asker, &wish) };
        let ticket = Ticket(self.number());
        if let Machine::Propose(proposer, askers, _) = &mut operation.machine {
            // Those that fill the queue may wait for the very end of a transaction.
            if askers.len() >= WAITING_MAX * (1 + usize::from(wish.change.ends_transaction())) {
                self.overloaded(driver, asker, &wish);
            } else {
                submit(driver, &mut operation.task, (proposer, &mut self.out.propose, askers), ticket, asker, wish);
            }
        }
        self.run(driver, operation);
    }

    /// The key's proposer, made if there is none and memory has room for the key's state.
    fn proposer_of<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, key: &K) -> Option<Box<Operation<K, C, W>>> {
        let known = self.proposers.get(key).copied();
        if let Some(operation) = known.and_then(|number| self.operations.remove(&number)) {
            return Some(operation);
        }
        let (place, local, watch) = (driver.place(key), driver.accepted(key), W::default());
        let bytes = local.as_ref().map_or(0, |local| local.state.bytes());
        let held = Held::of_proposer(driver.memory(), bytes)?;
        // Taking the entry removes it.
        let prepared = self.prepared.remove(key);
        let plan = ProposerPlan {
            me: driver.me(),
            epoch: place.partition.epoch,
            since: place.partition.since,
            local,
            rtt_micros: driver.rtt_micros(&place.homes),
            homes: place.homes.clone(),
            write_mode: place.partition.write_mode,
            prepared,
            resend_micros: driver.patience().resend_after,
            options: driver.options(),
        };
        let now = driver.now();
        let proposer = Proposer::new(plan, now);
        let (number, kind, level) = (self.number(), Kind::Propose, Level::Linearizable);
        let mut task =
            Task { number, kind, key: key.clone(), place, level, deadline: now, begin_by: None, held, watch };
        let me = driver.me();
        let spread = Spread::new(task.place.homes.iter().filter(|home| *home != me));
        driver.begins(&mut task, &proposer, prepared);
        self.proposers.insert(key.clone(), task.number);
        let machine = Machine::Propose(Box::new(proposer), BTreeMap::new(), spread);
        Some(Operation::new(task, machine))
    }

    /// Refuses a wish that no proposer has room for.
    fn overloaded(&mut self, driver: &mut impl Driver<K, C>, asker: Asker<C>, wish: &Wish) {
        let outcome = if wish.tainted && wish.op.is_some() { Outcome::Unknown } else { Outcome::NotApplied };
        self.decided(driver, asker, Err(Failure { reason: Reason::Overloaded, outcome, replicas: Vec::new() }));
    }

    /// Tells whoever waited for a proposer. A read that the state does not satisfy is returned, for another round.
    fn decided(
        &mut self,
        driver: &mut impl Driver<K, C>,
        asker: Asker<C>,
        answer: Result<Done, Failure>,
    ) -> Option<Look<C>> {
        match asker {
            Asker::Change(caller) => driver.answer(caller, answer.map(|done| Good::Decided(Box::new(done)))),
            Asker::Look(look) => match answer {
                Ok(Done { state, receipt, .. }) => {
                    let is_behind = !state.siblings.context().includes(&look.seen)
                        && !driver.options().has(Defect::SessionNotAwaited);
                    if is_behind && look.rounds + 1 < ROUNDS_MAX {
                        return Some(Look { rounds: look.rounds + 1, ..*look });
                    }
                    let micros = driver.now().since(look.began);
                    look.reader.tell(
                        driver,
                        &mut self.resolved,
                        if is_behind {
                            Err(Failure {
                                reason: Reason::Behind,
                                outcome: Outcome::NotApplied,
                                replicas: receipt.replicas,
                            })
                        } else {
                            Ok(Good::State { state, receipt: Receipt { micros, ..receipt } })
                        },
                    );
                }
                Err(failure) => look.reader.tell(
                    driver,
                    &mut self.resolved,
                    Err(Failure { outcome: Outcome::NotApplied, ..failure }),
                ),
            },
        }
        None
    }

    fn end<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, operation: Operation<K, C, W>) {
        let Operation { task, machine, .. } = operation;
        let Machine::Propose(proposer, ..) = machine else { return driver.ends(task) };
        self.proposers.remove(&task.key);
        if let Some(prepared) = proposer.prepared() {
            if self.prepared.len() >= PREPARED_MAX {
                // Whichever comes first: another round trip is all that it costs.
                self.prepared.pop_first();
            }
            self.prepared.insert(task.key.clone(), prepared);
        }
        // A replica that was started anew takes part in nothing below its floor: the next proposer, of whatever key,
        // draws above it.
        driver.ballots().follow(proposer.seen());
        driver.ends(task);
    }
}

impl<K, C, W> Operation<K, C, W> {
    fn new(task: Task<K, W>, machine: Machine<C>) -> Box<Self> {
        Box::new(Self { task, machine, undecided: UndecidedReplies::default(), is_behind: false })
    }

    fn is_read_under_way(&self) -> bool {
        matches!(self.machine, Machine::Read(_, Some(_)) | Machine::Look(_, Some(_)))
    }

    /// Its key has other homes.
    fn moved<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, out: &mut Outboxes) {
        let Self { task, machine, .. } = self;
        let Location { homes, partition, .. } = task.place.clone();
        let down = down(driver, &homes);
        let moved = Moved { homes, down, epoch: partition.epoch, since: partition.since };
        match machine {
            // A new home may not know yet that the write was replaced, or its key purged.
            Machine::Write(write, ..) if write.delta().is_some_and(|delta| is_replaced(driver, task, delta)) => {}
            // The level was possible with as many replicas; with others it is tried on as it was.
            Machine::Write(write, _) => _ = write.moved(driver.now(), moved, &mut out.write),
            Machine::Propose(proposer, ..) => proposer.moved(driver.now(), moved, &mut out.propose),
            Machine::Read(..) | Machine::Look(..) => {}
        }
    }

    fn step<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, mut input: Input, out: &mut Outboxes) {
        let Self { task, machine, .. } = self;
        if let Input::Reply { reply, .. } = &mut input {
            let (memory, bytes) = (driver.memory(), reply.bytes());
            if memory.turns.is_large(bytes) {
                let (bucket, name) = driver.name(&task.key);
                memory.turns.note((bucket, &name), bytes, driver.now());
            }
            task.held.take(memory, reply, bytes, (task.kind == Kind::Propose).then(|| task.place.homes.len()));
        }
        driver.hears(task, if let Machine::Propose(proposer, ..) = machine { Some(proposer) } else { None }, &input);
        self.feed(driver, input, out);
    }

    /// Gives its machine an input that is accounted for.
    fn feed<D: Driver<K, C, Watch = W>>(&mut self, driver: &mut D, input: Input, out: &mut Outboxes) {
        let needs_chosen = match &self.machine {
            Machine::Read(read, _) => read.needs_chosen(),
            Machine::Write(write, _) => write.needs_chosen(),
            Machine::Look(..) | Machine::Propose(..) => false,
        };
        let Some(input) = self.undecided.filter(input, needs_chosen) else { return };
        let now = driver.now();
        match &mut self.machine {
            Machine::Read(read, _) => read.step(now, input, &mut out.read),
            Machine::Write(write, _) => write.step(now, input, &mut out.write),
            Machine::Look(look, _) => look.step(now, input, &mut out.look),
            Machine::Propose(proposer, _, spread) => {
                spread.hears(&input);
                proposer.step(now, input, &driver.confirmed(), &mut out.propose);
            }
        }
    }

    /// Whether it has answered its caller. A proposer has many.
    fn has_answered(&self) -> bool {
        match &self.machine {
            Machine::Read(_, caller) | Machine::Write(_, caller) => caller.is_none(),
            Machine::Look(_, look) => look.is_none(),
            Machine::Propose(..) => false,
        }
    }

    /// Whether nothing can come of it any more.
    fn is_done(&self) -> bool {
        match &self.machine {
            Machine::Read(read, ..) => read.is_done(),
            Machine::Write(write, ..) => write.is_done(),
            Machine::Look(look, ..) => look.is_done(),
            Machine::Propose(proposer, _, spread) => proposer.is_idle() && spread.is_done(),
        }
    }
}

/// Whether this node knows that what a write brings was replaced.
fn is_replaced<K, C, W, D: Driver<K, C, Watch = W>>(driver: &mut D, task: &mut Task<K, W>, delta: &Siblings) -> bool {
    if driver.purged().left_of(delta).is_some() {
        return true;
    }
    let held = driver.serve(task, &ReplicaRequest::Read { strict: None });
    let Served { reply: ReplicaReply::State { siblings: held }, after: None, .. } = held else { return false };
    let is_live = |dot: Dot| held.live().any(|(live, _)| live == dot);
    // Of a command it is not known: a removal leaves nothing to look for.
    delta.is_plain()
        && delta.live_count() > 0
        && delta.live().all(|(dot, _)| held.context().covers(dot) && !is_live(dot))
}

/// A write that no home replica can be reached for; nothing was sent. Names those that are away.
#[must_use]
pub fn nobody_there(quorum: &WriteQuorum, away: &BTreeSet<NodeId>) -> Failure {
    let status = |home| if away.contains(&home) { ReplicaStatus::Down } else { ReplicaStatus::NotAsked };
    let replicas =
        quorum.homes().iter().map(|home| ReplicaReport { status: status(home), ..ReplicaReport::not_asked(home) });
    Failure {
        reason: Reason::Unreachable { needed: quorum.needed().count(), alive: 0 },
        outcome: Outcome::NotApplied,
        replicas: replicas.collect(),
    }
}

/// Why a home replica that was to coordinate a write gave no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// Nobody listens there: nothing was sent.
    NobodyThere,
    /// There is too much to do, here or there: nothing was done.
    Overloaded,
    /// The connection broke, or its other end is silent.
    Broken,
    /// Its time is up.
    TimedOut,
}

/// What is known of a write that was forwarded to a home replica, of which the level needs so many, and got no answer
/// after so many microseconds. Once it has left, only that replica knows what became of it.
#[must_use]
pub fn unanswered(
    no_answer: NoAnswer,
    is_retry: bool,
    (home, needed): (NodeId, u8),
    homes: &PreferenceList,
    micros: u64,
    options: Options,
) -> Failure {
    let answered = 0;
    let (status, reason, outcome) = match no_answer {
        NoAnswer::NobodyThere => (ReplicaStatus::Down, Reason::Unreachable { needed, alive: 0 }, Outcome::NotApplied),
        NoAnswer::Overloaded => (ReplicaStatus::Refused(Refusal::Overloaded), Reason::Overloaded, Outcome::NotApplied),
        NoAnswer::Broken => (ReplicaStatus::Down, Reason::Unavailable { needed, answered }, Outcome::Unknown),
        NoAnswer::TimedOut => (ReplicaStatus::TimedOut, Reason::TimedOut { needed, answered }, Outcome::Unknown),
    };
    // A retry that was not sent on says nothing about the attempts before it.
    let outcome = if is_retry { Outcome::Unknown } else { outcome };
    let outcome = if options.has(Defect::DefiniteFailureAfterForward) { Outcome::NotApplied } else { outcome };
    let replicas = homes.iter().map(|node| match node == home {
        true => ReplicaReport { micros, status: status.clone(), ..ReplicaReport::not_asked(node) },
        false => ReplicaReport::not_asked(node),
    });
    Failure { reason, outcome, replicas: replicas.collect() }
}

/// Takes in what is there, and changes nothing else.
fn identity(deadline: Tick) -> Wish {
    nameless(paxos::Change::Identity, deadline)
}

/// What no client asked for.
fn nameless(change: paxos::Change, deadline: Tick) -> Wish {
    Wish { change, op: None::<OpId>, tainted: false, deadline }
}

/// A proposer, its effects, and who waits for it.
type AtWork<'a, C> = (&'a mut Proposer, &'a mut Outbox<Answer>, &'a mut BTreeMap<Ticket, Asker<C>>);

fn submit<K, C, D: Driver<K, C>>(
    driver: &mut D,
    task: &mut Task<K, D::Watch>,
    (proposer, out, askers): AtWork<'_, C>,
    ticket: Ticket,
    asker: Asker<C>,
    wish: Wish,
) {
    askers.insert(ticket, asker);
    driver.takes(task, proposer, ticket);
    task.deadline = task.deadline.max(wish.deadline);
    let down = down(driver, &task.place.homes);
    proposer.submit(driver.now(), ticket, wish, down, out);
}

/// Takes a machine's next effect, and tells its marks.
fn next<K, C, D: Driver<K, C>, A>(driver: &mut D, out: &mut Outbox<A>) -> Option<Effect<A>> {
    out.marks().into_iter().for_each(|mark| driver.mark(mark));
    out.pop()
}

fn reply<K, C, D: Driver<K, C>>(driver: &mut D, caller: Option<C>, answer: Result<Good, Failure>) {
    if let Some(caller) = caller {
        driver.answer(caller, answer);
    }
}

fn write_failed<K, C, D: Driver<K, C>>(
    driver: &D,
    key: &K,
    WriteFailure { cause, outcome, replicas }: WriteFailure,
) -> Failure {
    let reason = match cause {
        WriteFailureCause::Reason(reason) => reason,
        WriteFailureCause::TooManySiblings(refused) => Reason::TooManySiblings {
            siblings_max: u32::try_from(refused.siblings_max).unwrap_or(u32::MAX),
            context: driver.seal(key, &refused.context),
        },
    };
    Failure { reason, outcome, replicas }
}

#[cfg(test)]
mod tests;
