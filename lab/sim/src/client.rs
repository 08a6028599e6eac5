//! A simulated client: it draws operations from its workload, and sends them with the retry logic of the real client.
//!
//! A client does one operation at a time. Every value that a client writes is unique: the client's name and a count, or
//! a set or counter that differs from every other by what this client added last.

mod workload;

use std::collections::{BTreeMap, BTreeSet};

use quorate_checker::history::Outcome as Ending;
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::api::message::{
    ChangeReply, Changed, OutcomeReply, OutcomeRequest, ReadReply, WriteContext, WriteReply, WriteRequest,
};
use quorate_protocol::client::cluster_time::TimeEstimate;
use quorate_protocol::client::hedging::{Heard, HedgeBudget, Latency};
use quorate_protocol::client::op_ids::{CONFIRM_MICROS, RequestSlots};
use quorate_protocol::client::retry::{
    Alone, AttemptOptions, Attempts, ClientEffect, ClientInput, ClientTimer, GaveUp, Nature, Sending, Trouble,
};
use quorate_protocol::client::unsettled::UnknownWrites;
use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::paxos::{Change, Confirmation, Function, Token};
use quorate_protocol::{Actor, Attempt, Body, ClientId, Dot, Level, OpId, SealedContext, Tick};
use quorate_ring::NodeId;

pub(crate) use self::workload::{Doing, Ended, Intent, Unsettled};
use self::workload::{Known, LOCK};
use crate::call::{Call, Caller, Mutation, Reply, Request, opened, values};
use crate::clock::wall_ms;
use crate::driver::WALL_BEGIN_MS;
use crate::message::{Address, BUCKET, Key};
use crate::options::{Options, Traffic};
use crate::random::Random;
use crate::recorder::{Begun, Index, Put, Recorder};

/// Longest pause between two operations, in microseconds.
const THINK_MICROS_MAX: u64 = 1_000_000;

/// How much sooner a client in a hurry gives up.
const HURRY: u64 = 10;

/// Nodes beside the home replicas that an operation may go to.
const OTHERS_MAX: usize = 4;

/// An action that a client asks the simulated world to perform.
#[derive(Debug)]
pub(crate) enum ClientAction {
    Send(NodeId, Call, Box<Request>),
    /// Tell a node which operations it need not remember any more.
    Confirm(NodeId, ClientId, Vec<Confirmation>),
    Alarm(Tick, ClientAlarm),
    /// The operation ended.
    Done(Ended),
}

/// The reason for which a client wants to be woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientAlarm {
    /// Do the next operation.
    Next,
    /// A timer of this operation.
    Timer { operation: u64, timer: ClientTimer },
    /// Send this node the confirmations that no request has carried.
    Confirm(NodeId),
    /// Go on with the write that has failed in its batch.
    Alone,
}

/// The environment with which a client acts at one moment.
pub(crate) struct ClientEnv<'a> {
    pub(crate) now: Tick,
    pub(crate) options: &'a Options,
    pub(crate) homes: &'a [quorate_ring::PreferenceList],
    pub(crate) recorder: &'a mut Recorder,
    pub(crate) notes: &'a mut Notes,
    pub(crate) actions: &'a mut Vec<ClientAction>,
    /// Where to send, first to last; drawn if empty.
    pub(crate) via: Vec<NodeId>,
}

#[derive(Debug)]
struct Underway {
    number: u64,
    machine: Attempts,
    /// The attempts machine as it was before the operation began.
    fresh: Attempts,
    /// The node to which each attempt was sent, and the time.
    sent: Vec<(NodeId, Tick)>,
    /// The node that gave the last successful answer.
    answered_by: Option<NodeId>,
    intent: Intent,
    op: Option<OpId>,
    deadline: Tick,
    index: Index,
    batched: Batched,
}

/// The state of a write with regard to a batch.
#[derive(Debug)]
enum Batched {
    /// The write is in a batch, which was last sent as this attempt.
    In(Attempt),
    Failed(Attempt, Alone, Box<Failure>),
    /// The write is sent by itself. Its attempts count from 1 again, after those of its batch.
    Not {
        before: Attempt,
    },
}

/// A client.
#[derive(Debug)]
pub(crate) struct Client {
    id: u8,
    pub(crate) skew_ms: i64,
    /// The client's estimate of the cluster time. Only the workload `clock` feeds it; in other workloads nodes must
    /// cope with the wrong clocks of older clients.
    pub(crate) time: TimeEstimate,
    lanes: RequestSlots,
    random: Random,
    /// The context seen per key, if this client keeps a session.
    session: Option<BTreeMap<Key, SealedContext>>,
    /// The state of each key that the client last read or wrote.
    read: BTreeMap<Key, Known>,
    underway: Option<Underway>,
    count: u64,
    written: u64,
    /// The key that was read in order to be written.
    update: Option<Key>,
    /// The last change of unknown outcome.
    unknown: Option<Unsettled>,
    /// Whether the client resolves a change of unknown outcome before the next change of the same key. Clients of
    /// earlier releases reuse the change's request slot.
    settles_first: bool,
    unknown_writes: UnknownWrites<Key>,
    /// All operations that the client has noted in `unknown_writes`.
    noted: Vec<Unsettled>,
    /// Whether the last change of unknown outcome is to be resolved next.
    settles: bool,
    /// Whether the client's next operation gives up soon.
    hurries: bool,
    /// The observed latency of all nodes together.
    latency: Latency,
    hedge_budget: HedgeBudget,
}

impl Client {
    pub(crate) fn new(id: u8, options: &Options) -> Self {
        let mut random = options.random_of("client", u64::from(id));
        // The last client only does the run's own housekeeping, so it keeps no session: what a session has seen may be
        // lost with a disk.
        let keeps_session = random.chance(options.client.session_permille) && id <= options.clients;
        Self {
            id,
            skew_ms: 0,
            time: TimeEstimate::default(),
            lanes: RequestSlots::new(ClientId(u128::from(id)), options.core),
            random,
            session: keeps_session.then(BTreeMap::new),
            read: BTreeMap::new(),
            underway: None,
            count: 0,
            written: 0,
            update: None,
            unknown: None,
            settles_first: false,
            unknown_writes: UnknownWrites::new(options.core),
            noted: Vec::new(),
            settles: false,
            hurries: false,
            latency: Latency::default(),
            hedge_budget: HedgeBudget::default(),
        }
    }

    /// Makes the client keep a session from now on.
    pub(crate) fn keep_session(&mut self) {
        self.session.get_or_insert_default();
    }

    /// Forgets what the client's session has seen of a key.
    pub(crate) fn forget_seen(&mut self, key: Key) {
        self.session.iter_mut().for_each(|seen| _ = seen.remove(&key));
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.underway.is_none()
    }

    /// Whether this operation has not ended.
    pub(crate) fn is_waiting(&self, operation: u64) -> bool {
        self.underway.as_ref().is_some_and(|underway| underway.number == operation)
    }

    /// Draws whether the client's next operation goes to a node where a Paxos round is under way.
    pub(crate) fn is_to_join(&mut self, options: &Options) -> bool {
        self.random.chance(options.client.join_permille)
    }

    /// Decides at random whether the client's next operation gives up soon, so that the operations that join its Paxos
    /// round are left alone in that round.
    pub(crate) fn hurry(&mut self, options: &Options) {
        self.hurries = self.random.chance(options.client.join_permille / 3);
    }

    /// Waits a little, or not at all, before the next operation.
    pub(crate) fn think(&mut self, env: &mut ClientEnv<'_>) {
        let wait =
            if self.random.chance(env.options.client.burst_permille) { 0 } else { self.random.below(THINK_MICROS_MAX) };
        env.actions.push(ClientAction::Alarm(env.now.after(wait), ClientAlarm::Next));
    }

    /// Returns the time of day by this client's estimate.
    pub(crate) fn now_ms(&mut self, now: Tick) -> u64 {
        self.time.now_ms(now, wall_ms(now, self.skew_ms))
    }

    /// Begins an operation.
    pub(crate) fn begin(&mut self, env: &mut ClientEnv<'_>, mut intent: Intent) {
        assert!(self.underway.is_none(), "a client does one operation at a time");
        self.count += 1;
        let number = self.count;
        let wall = self.now_ms(env.now);
        // A housekeeping write of the run, which names a node or comes from the run's own client, must not expire.
        let is_of_workload = self.id <= env.options.clients && env.via.is_empty();
        // `let_expire` may turn the intent into a change, which must not overtake an unresolved change.
        if env.options.has_expiry() && is_of_workload && self.unknown_writes.to_settle(&intent.key).is_none() {
            self.let_expire(&mut intent, env.options, wall);
        }
        let op = match &intent.what {
            Doing::Read => None,
            Doing::Write { .. } => Some(self.lanes.issue_eventual(wall)),
            Doing::Change { .. } => {
                Some(self.lanes.issue(&[intent.key.0], wall).expect("few operations at a time take few lanes"))
            }
            Doing::Settle(unsettled) => Some(unsettled.op),
        };
        if let (Doing::Change { .. }, Some(op)) = (&intent.what, op) {
            let earlier = self.noted.iter().filter(|it| it.key == intent.key);
            env.recorder.in_order.extend(earlier.map(|it| (it.key, it.op, op)));
        }
        let hurry = if std::mem::take(&mut self.hurries) { HURRY } else { 1 };
        let deadline = env.now.after(env.options.deadline_micros_of(self.id) / hurry);
        let first = Attempt(matches!(intent.what, Doing::Settle(_)).into());
        let machine = self.attempts(env, &intent, first, deadline);
        let index = match &intent.what {
            Doing::Settle(unsettled) => unsettled.index,
            Doing::Read | Doing::Write { .. } | Doing::Change { .. } => self.record(env, &intent, op),
        };
        let batched = match (&intent.what, env.options.limits.traffic) {
            (Doing::Write { .. }, Some(Traffic::Batch)) => Batched::In(first),
            _ => Batched::Not { before: Attempt(0) },
        };
        let (fresh, sent) = (machine.clone(), Vec::new());
        self.underway =
            Some(Underway { number, machine, fresh, sent, answered_by: None, intent, op, deadline, index, batched });
        self.step(env, ClientInput::Start);
    }

    fn attempts(&mut self, env: &ClientEnv<'_>, intent: &Intent, first: Attempt, deadline: Tick) -> Attempts {
        // The run's own client waits longer: a round has the time it takes in a healthy cluster.
        let patience = if self.id > env.options.clients { env.options.deadline_micros_of(self.id) / 2 } else { 0 };
        let silence_micros = env.options.client.silence_micros.max(patience);
        let attempts = AttemptOptions {
            silence_micros,
            begin_micros: silence_micros * 2 / 3,
            options: env.options.core,
            ..AttemptOptions::default()
        };
        let nature = match &intent.what {
            Doing::Read => Nature::Read,
            Doing::Write { .. } => Nature::of_repeatable(intent.level.base()),
            Doing::Change { .. } | Doing::Settle(_) => Nature::Change,
        };
        let candidates = if env.via.is_empty() { self.candidates(env, intent) } else { env.via.clone() };
        let machine = Attempts::new(attempts, candidates, nature, first, deadline, self.random.next());
        self.hedge_budget.earn();
        if env.options.node.hedges && patience == 0 { machine.hedged(self.latency.interval_micros()) } else { machine }
    }

    fn record(&self, env: &mut ClientEnv<'_>, intent: &Intent, op: Option<OpId>) -> Index {
        // No history says what a version made by consensus replaced, so the version's context cannot be checked.
        let shows_all = !env.options.keys[usize::from(intent.key.0)].workload.is_linearizable();
        let put = match (&intent.what, op) {
            (Doing::Write { body, .. }, Some(op)) => Some((op, Put::Eventual(body))),
            (Doing::Change { change, expected }, Some(op)) => Some((op, Put::Chain(change, expected))),
            _ => None,
        };
        let shown = match &intent.what {
            Doing::Write { seen: WriteContext::Seen(_), .. } if shows_all => {
                self.read.get(&intent.key).map(|known| known.values.as_slice())
            }
            Doing::Write { seen: WriteContext::Concurrent, .. } => Some(&[][..]),
            Doing::Write { .. } | Doing::Read | Doing::Change { .. } | Doing::Settle(_) => None,
        };
        let begun = Begun {
            client: self.id,
            key: intent.key,
            level: intent.level,
            session: self.session.is_some(),
            put,
            shown,
            has_context: matches!(intent.what, Doing::Write { seen: WriteContext::Seen(_), .. }),
        };
        let index = env.recorder.begin(env.now, begun);
        if matches!(&intent.what, Doing::Write { seen, .. } if *seen != WriteContext::Blind) {
            env.recorder.not_blind.insert(index);
        }
        index
    }

    /// Home replicas first, in any order, then some others. At `linearizable` mostly the first home replica comes
    /// first, so that operations meet at one proposer.
    fn candidates(&mut self, env: &ClientEnv<'_>, intent: &Intent) -> Vec<NodeId> {
        let in_order = &env.homes[usize::from(intent.key.0)];
        if env.options.client.stay && self.id.is_multiple_of(2) {
            let own = NodeId(u64::from(self.id % env.options.nodes) + 1);
            return [own].into_iter().chain(in_order.iter().filter(|node| *node != own)).collect();
        }
        let homes: BTreeSet<NodeId> = in_order.iter().collect();
        let mut first: Vec<NodeId> = homes.iter().copied().collect();
        self.random.shuffle(&mut first);
        if intent.level == Level::Linearizable && !self.random.chance(env.options.client.wander_permille) {
            let preferred = in_order.iter().next();
            first.sort_by_key(|node| Some(*node) != preferred);
        }
        let mut others: Vec<NodeId> =
            (1..=u64::from(env.options.nodes)).map(NodeId).filter(|node| !homes.contains(node)).collect();
        self.random.shuffle(&mut others);
        others.truncate(OTHERS_MAX);
        // Any node takes any request; now and then a client does not know better.
        if self.random.chance(env.options.client.stranger_permille) {
            others.into_iter().chain(first).collect()
        } else {
            first.into_iter().chain(others).collect()
        }
    }

    /// Handles a coordinator's answer, or the failure of the connection to the coordinator.
    pub(crate) fn answered(&mut self, env: &mut ClientEnv<'_>, call: Call, brought: Result<Reply, Trouble>) {
        if !self.is_waiting(call.operation) {
            return;
        }
        if let (Ok(_), Some(underway)) = (&brought, &mut self.underway) {
            let sent = underway.sent.get(call.sending.0 as usize);
            underway.answered_by = sent.map(|(node, _)| *node);
            sent.iter().for_each(|(_, at)| self.latency.record(env.now.since(*at)));
        }
        let input = match brought {
            Ok(reply @ Reply::Change(ChangeReply { changed: Changed::Conflict { recorded: false, .. }, .. })) => {
                ClientInput::Provisional(call.sending, reply)
            }
            Ok(good) => ClientInput::Answered(call.sending, good),
            Err(Trouble::Failed(failure))
                if matches!(self.underway, Some(Underway { batched: Batched::In(_), .. })) =>
            {
                return self.fail_in_batch(env, call.sending, failure);
            }
            Err(trouble) => ClientInput::Troubled(call.sending, trouble),
        };
        self.step(env, input);
    }

    /// The batch is answered, whatever has become of this write.
    fn fail_in_batch(&mut self, env: &mut ClientEnv<'_>, sending: Sending, failure: Failure) {
        let Some(underway) = &mut self.underway else { return };
        let Batched::In(last) = underway.batched else { return };
        let mut effects = Vec::new();
        underway.machine.step(env.now, ClientInput::Answered(sending, ()), &mut effects, env.notes);
        if !effects.iter().any(|effect| matches!(effect, ClientEffect::Finish(_))) {
            // The write waits for the answer to a later attempt.
            for effect in effects {
                let ClientEffect::SetTimer(timer, at) = effect else { unreachable!("it only waits") };
                env.actions.push(ClientAction::Alarm(at, ClientAlarm::Timer { operation: underway.number, timer }));
            }
            return;
        }
        let alone = underway.machine.leftover().alone(failure.outcome);
        self.count += 1;
        (underway.number, underway.batched) = (self.count, Batched::Failed(last, alone, Box::new(failure)));
        let from = if let Alone::Again(from) = alone { from.max(env.now) } else { env.now };
        env.actions.push(ClientAction::Alarm(from, ClientAlarm::Alone));
    }

    /// Retries, on its own, a write that has failed in its batch, if a retry may help.
    pub(crate) fn go_on_alone(&mut self, env: &mut ClientEnv<'_>) {
        let Some(mut underway) = self.underway.take() else { return };
        let Batched::Failed(before, alone, failure) = underway.batched else { unreachable!("it has failed there") };
        underway.batched = Batched::Not { before };
        if !failure.reason.is_retryable() || env.now >= underway.deadline {
            self.underway = Some(underway);
            return self.fail(env, &GaveUp { outcome: alone.outcome(), last: None, sendings: 1, timed_out: false });
        }
        if alone == Alone::Anew {
            let op = self.lanes.issue_eventual(WALL_BEGIN_MS + env.now.0 / 1_000);
            env.recorder.renamed(underway.index, op);
            underway.op = Some(op);
        }
        let first = Attempt((alone != Alone::Anew).into());
        let sent_at = underway.machine.first_sent_at().expect("the batch was answered");
        underway.machine = self.attempts(env, &underway.intent, first, underway.deadline);
        underway.machine.follow(sent_at, 0);
        underway.sent.clear();
        self.underway = Some(underway);
        self.step(env, ClientInput::Start);
    }

    pub(crate) fn timer(&mut self, env: &mut ClientEnv<'_>, operation: u64, timer: ClientTimer) {
        if self.is_waiting(operation) {
            self.step(env, ClientInput::Timer(timer));
        }
    }

    fn step(&mut self, env: &mut ClientEnv<'_>, input: ClientInput<Reply>) {
        let Some(underway) = &mut self.underway else { return };
        let mut effects = Vec::new();
        if let ClientInput::Timer(ClientTimer::Check(sending)) = input {
            // Chance answers the probes: the promises must hold whatever the client believes of a node.
            let heard = Heard { probe: if self.random.chance(600) { env.now } else { Tick(0) }, ..Heard::default() };
            underway.machine.check(env.now, (sending, heard), &mut self.hedge_budget, &mut effects, env.notes);
        }
        underway.machine.step(env.now, input, &mut effects, env.notes);
        let operation = underway.number;
        for effect in effects {
            match effect {
                ClientEffect::Send { sending, to, attempt, begin_by } => self.send(env, sending, to, attempt, begin_by),
                ClientEffect::SetTimer(timer, at) => {
                    env.actions.push(ClientAction::Alarm(at, ClientAlarm::Timer { operation, timer }));
                }
                ClientEffect::Finish(Ok(good)) => self.succeed(env, good),
                ClientEffect::Finish(Err(gave_up)) => self.fail(env, &gave_up),
            }
        }
    }

    /// Sends `node` the confirmations that no request has carried.
    pub(crate) fn confirm(&mut self, env: &mut ClientEnv<'_>, node: NodeId) {
        let (client, confirmed) = self.lanes.unconfirmed(node);
        if !confirmed.is_empty() {
            env.actions.push(ClientAction::Confirm(node, client, confirmed));
        }
    }

    fn send(
        &mut self,
        env: &mut ClientEnv<'_>,
        sending: Sending,
        to: NodeId,
        attempt: Attempt,
        begin_by: Option<Tick>,
    ) {
        let Some(underway) = &mut self.underway else { return };
        underway.sent.push((to, env.now));
        let (Intent { key, level, what }, micros_left) = (&underway.intent, underway.deadline.since(env.now));
        let (key, session) = (*key, self.session.as_ref().and_then(|seen| seen.get(key)).cloned());
        let mut mutation = |session| {
            let op = underway.op.expect("it has a name");
            Mutation { key, op, attempt, session, micros_left, confirmed: self.lanes.next_confirmation(&op, to) }
        };
        let request = match what {
            Doing::Read => Request::read(key, *level, session, micros_left),
            Doing::Write { body, seen } => {
                let mut in_all = attempt.number();
                match &mut underway.batched {
                    Batched::In(last) | Batched::Failed(last, ..) => *last = attempt.number(),
                    Batched::Not { before } => in_all.0 += before.0,
                }
                env.recorder.retried(underway.index, in_all);
                let write = mutation(session).write(*level, body.clone(), seen.clone());
                Request::Write(WriteRequest { begin_by: begin_by.map(|at| at.0), ..write })
            }
            Doing::Change { change, .. } => {
                env.recorder.retried(underway.index, attempt);
                mutation(session).change(change)
            }
            &Doing::Settle(Unsettled { op, settle, .. }) => {
                Request::Outcome(OutcomeRequest { bucket: BUCKET, key: key.name(), op, settle, micros_left })
            }
        };
        let call = Call { issuer: Address::Client(self.id), by: Caller::Client, operation: underway.number, sending };
        env.actions.push(ClientAction::Send(to, call, Box::new(request)));
    }

    fn succeed(&mut self, env: &mut ClientEnv<'_>, reply: Reply) {
        let Some(underway) = self.underway.take() else { return };
        let (Intent { key, what, .. }, index) = (&underway.intent, underway.index);
        let seen = match &reply {
            Reply::Read(read, _) => Some(&read.context),
            Reply::Write(WriteReply { session, context, .. }) | Reply::Change(ChangeReply { session, context, .. }) => {
                session.as_ref().or(Some(context))
            }
            _ => None,
        };
        if let (Some(session), Some(seen)) = (&mut self.session, seen) {
            session.insert(*key, seen.clone());
        }
        if let (Reply::Outcome(outcome), Some(op)) = (&reply, &underway.op) {
            self.unknown_writes.learn(key, op, outcome);
        }
        let ended = match (reply, what) {
            (Reply::Read(ReadReply { siblings, context, token, .. }, held), _) => {
                // The history says what was kept. `judge::blind` checks which of these values the reply has.
                let all = held.with_overwritten();
                let kept = Vec::from_iter(all.visible().into_iter().filter_map(|(_, it)| it.value().cloned()));
                if kept.len() > 1 {
                    env.recorder.chose(index, &values(&siblings));
                }
                let values = kept;
                env.recorder.read(env.now, index, &values, token, opened(&context));
                self.read.insert(*key, Known { context: Some(context), values, token });
                Ended::Succeeded
            }
            (Reply::Write(WriteReply { token: Some(token), result, context, .. }), _) => {
                self.has_changed(env, &underway, Changed::Applied { result }, token, context)
            }
            (Reply::Write(written), Doing::Write { body, .. }) => {
                env.recorder.end(env.now, index, Ending::Ok);
                self.has_written(*key, body, written.context, None);
                Ended::Succeeded
            }
            (Reply::Change(it), _) => self.has_changed(env, &underway, it.changed, it.token, it.context),
            (Reply::Outcome(OutcomeReply::Applied { token: Some(token), result }), _) => {
                env.recorder.changed(env.now, index, &Changed::Applied { result }, token);
                // The answer has no context: no session sees the change.
                if self.session.is_some() {
                    env.recorder.without_session(index);
                }
                Ended::Succeeded
            }
            (Reply::Outcome(OutcomeReply::NotApplied(_)), _) => {
                env.recorder.end(env.now, index, Ending::Fail);
                Ended::Failed(Outcome::NotApplied)
            }
            (Reply::Outcome(_), _) => Ended::Failed(Outcome::Unknown),
            (reply, _) => unreachable!("{reply:?} does not answer {what:?}"),
        };
        self.release(env, &underway);
        env.actions.push(ClientAction::Done(ended));
    }

    /// The context of a write can be used for the next one, as that of a read can.
    fn has_written(&mut self, key: Key, body: &Body, context: SealedContext, token: Option<Token>) {
        if self.random.chance(800) {
            let values = body.value().cloned().into_iter().collect();
            self.read.insert(key, Known { context: Some(context), values, token });
        }
    }

    fn has_changed(
        &mut self,
        env: &mut ClientEnv<'_>,
        underway: &Underway,
        changed: Changed,
        token: Token,
        context: SealedContext,
    ) -> Ended {
        env.recorder.changed(env.now, underway.index, &changed, token);
        let (key, seen) = (underway.intent.key, opened(&context));
        let ended = if matches!(changed, Changed::Conflict { .. }) { Ended::Conflicted } else { Ended::Succeeded };
        let (session, dot) = (self.session.as_ref(), Dot { actor: Actor::Chain(token.inc), n: token.seq });
        if ended == Ended::Succeeded && dot.n > 0 && session.is_some_and(|seen| !opened(&seen[&key]).covers(dot)) {
            env.recorder.not_in_session.push((underway.index, dot));
        }
        // What was decided earlier may have been replaced.
        let (Doing::Change { change, .. }, false) = (&underway.intent.what, seen.is_empty()) else { return ended };
        env.recorder.answered.push((underway.index, seen));
        match (changed, change.without_fence()) {
            // A change of the expiry says whether the key had a value, but not which value.
            (_, Change::Modify(Function::Expire(_))) => {}
            (Changed::Applied { result: Some(result) }, _) => {
                self.has_written(key, &Body::Value(result), context, Some(token));
            }
            (Changed::Applied { .. }, Change::Write(body) | Change::Cas { body, .. }) => {
                self.has_written(key, body, context, Some(token))
            }
            (Changed::Conflict { current: Some(values), .. }, _) => {
                self.read.insert(key, Known { context: Some(context), values, token: Some(token) });
            }
            _ => {}
        }
        ended
    }

    fn fail(&mut self, env: &mut ClientEnv<'_>, gave_up: &GaveUp) {
        let Some(underway) = self.underway.take() else { return };
        if let Some(until_ms) = gave_up.forgotten_until_ms() {
            return self.rename(env, underway, until_ms);
        }
        let outcome = gave_up.outcome;
        self.update = None;
        let refused = match &gave_up.last {
            Some((_, Trouble::Failed(Failure { reason, .. }))) => Some(reason),
            _ => None,
        };
        if let (Some(Reason::Inapplicable { why: Inapplicable::LockLost }), Some(guarded)) =
            (refused, env.recorder.guarded.get_mut(&underway.index))
        {
            guarded.is_refused = true;
            // The client's next write comes with the newest fencing token that it can find.
            self.read.remove(&LOCK);
        }
        let ended = match &underway.intent.what {
            Doing::Read => {
                env.recorder.end(env.now, underway.index, Ending::Fail);
                Ended::Unanswered
            }
            // A coordinator that merely failed to resolve the change says nothing about the change's outcome.
            Doing::Settle(Unsettled { key, op, .. }) => {
                refused.inspect(|reason| self.unknown_writes.refused(key, op, reason));
                Ended::Failed(Outcome::Unknown)
            }
            Doing::Write { .. } | Doing::Change { .. } => {
                let ending = if outcome == Outcome::NotApplied { Ending::Fail } else { Ending::Unknown };
                env.recorder.end(env.now, underway.index, ending);
                Ended::Failed(outcome)
            }
        };
        self.settles = false;
        if let (Doing::Change { .. }, Outcome::Unknown, Some(op)) = (&underway.intent.what, outcome, underway.op) {
            self.unknown = Some(Unsettled { key: underway.intent.key, op, index: underway.index, settle: true });
            self.settles = self.random.chance(env.options.client.settle_permille);
            if self.settles_first {
                self.lanes.give_up(&op);
                self.unknown_writes.note(underway.intent.key, op);
                self.noted.extend(self.unknown);
            }
        }
        // A later operation in the same request slot would resolve this one, too.
        if !self.settles {
            self.release(env, &underway);
        }
        env.actions.push(ClientAction::Done(ended));
    }

    /// Restarts an operation under a new operation id, because its key has refused the id as too old.
    fn rename(&mut self, env: &mut ClientEnv<'_>, mut underway: Underway, until_ms: u64) {
        env.notes.sometimes(Mark::OperationRenamed);
        if let Some(op) = underway.op {
            self.lanes.release(&op);
        }
        let wall = WALL_BEGIN_MS + env.now.0 / 1_000;
        let op = self
            .lanes
            .issue(&[underway.intent.key.0], wall.max(until_ms + 1))
            .expect("few operations at a time take few lanes");
        env.recorder.renamed(underway.index, op);
        self.count += 1;
        (underway.op, underway.number, underway.machine) = (Some(op), self.count, underway.fresh.clone());
        underway.sent.clear();
        self.underway = Some(underway);
        self.step(env, ClientInput::Start);
    }

    /// Releases the request slot of an operation for which nobody waits any more.
    fn release(&mut self, env: &mut ClientEnv<'_>, underway: &Underway) {
        let Some(op) = underway.op.filter(|op| self.noted.iter().all(|it| it.op != *op)) else { return };
        match (&underway.intent.what, underway.answered_by) {
            (Doing::Read | Doing::Write { .. }, _) => {}
            // Other attempts of the operation were outstanding before it was resolved.
            (Doing::Settle(_), _) => self.lanes.abandon(&op),
            (Doing::Change { .. }, _) if underway.machine.has_outstanding() => self.lanes.abandon(&op),
            (Doing::Change { .. }, None) => self.lanes.release(&op),
            (Doing::Change { .. }, Some(node)) => {
                if self.lanes.confirm(&op, node) {
                    env.actions.push(ClientAction::Alarm(env.now.after(CONFIRM_MICROS), ClientAlarm::Confirm(node)));
                }
            }
        }
    }
}
