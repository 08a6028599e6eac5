//! Client retries: which coordinator gets an operation, when the client sends it again, and what a failure means.
//!
//! **Promise.** The operation ends once, by its deadline at the latest. It ends `NotApplied` only if no attempt can
//! have had an effect. If one may have had or may still have an effect, it ends `Unknown`. A success of any attempt
//! ends it, except as said below.
//!
//! **Rules.**
//! - *Upon start*: send to the first candidate.
//! - *Upon a failure that another coordinator or a little time may fix*: send to the next candidate; after the last
//!   one wait a while (doubling, jittered) and begin again. Permanent failures end the operation.
//! - *Upon a whole round* in which coordinators only said that too few replicas can be reached or that the operation
//!   was issued in the future, or were unreachable themselves: end at once. Nothing was sent; the caller decides when
//!   to try again.
//! - *Upon a quota that is reached*: end, and tell the caller when to try again. Ask no other node.
//! - *Upon silence* for the attempt time-out: send to the next candidate as well; the earlier attempt stays valid. Skip
//!   a node that has an unanswered attempt: the operation would only compete with itself.
//! - *Upon a coordinator that has stalled*: the same, but sooner ([`super::hedging`]).
//! - *The [`Attempt`] number* grows exactly when an earlier attempt of a mutation may have been applied. The
//!   coordinator of such a retry searches for the operation before it writes. An attempt that follows only definite
//!   failures counts as a first one.
//! - *An eventual write begins in time or not at all*. An attempt that began after another was answered would bring
//!   back what was replaced or deleted since; a blind one would even replace newer writes. So each attempt says by when
//!   its coordinator must begin, always before the deadline. The client sends none while an earlier one may still
//!   begin. A coordinator reads its clock after it has loaded what the write will replace: a pause before that makes it
//!   refuse the attempt, and a later pause changes nothing.
//! - *Upon the answer to an earlier attempt of an [announced](crate::quorum::announce) write*: wait for the last one,
//!   for at least twice as long as that answer took. The caller's next write would not replace what the last one
//!   stores.
//! - *A count, a push or a removal below `linearizable`* is not sent again once it may have been applied.
//! - *The client reports a failure* only when no attempt can begin any more. So a caller can retry under the same id at
//!   once, in this process or another.
//! - *A coordinator that reports an unknown outcome* may have forwarded the operation. That copy may still begin.
//! - *Upon a definite failure of an older attempt while a newer one is in flight*: wait for the newer one.
//! - *Upon a denial*: that attempt has done nothing, even as a retry. Wait for the older ones, so that a hedge does not
//!   turn a lack of rights into an unknown outcome.
//! - *Upon an answer that no replica has recorded*, as a failed compare-and-set may be: it ends the operation only if
//!   no other attempt can have had an effect or may have one yet. Otherwise that other one may still succeed, and the
//!   answer counts for nothing. The same goes for the failure that a function does not apply.
//! - *Upon a failure that is recorded under the operation id*: end. All other attempts get the same answer.
//! - *Upon a write that has failed in a batch that was answered*: it goes on [`Alone`].
//! - *Upon the deadline*: end with the last failure heard of, if any.
//! - *Upon a refusal for age of an operation that was not applied*: end. The client starts again with a newer id.
//!
//! The rule on eventual writes rests on clocks that run about equally fast, not on clocks that agree: nodes and clients
//! compare their monotonic clocks when they connect. See [`crate::membership::remote_clock`].
//!
//! Sources: Jepsen's Aerospike 3.99 analysis; JAVA-819 and CASSANDRA-9086 on retries that apply twice.

use quorate_ring::NodeId;

use super::hedging::{Checks, Heard, HedgeBudget, Verdict};
use crate::Level;
use crate::api::failure::{Failure, Outcome, Reason};
use crate::api::message::WriteRequest;
use crate::defect::Defect;
use crate::ids::{Attempt, Tick};
use crate::notes::{Mark, Notes};
use crate::options::Options;
use crate::replica::Refusal;

/// How a client retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AttemptOptions {
    /// How long the client waits without an answer before it asks a further coordinator, in microseconds. Choose a time
    /// above the slowest healthy answer: a retried write costs its coordinator a read.
    pub silence_micros: u64,
    /// Time from the send of an eventual write until its coordinator must begin, in microseconds; the deadline ends it
    /// sooner. Choose above the usual network delay, or every write is refused once first; and low, because a retry
    /// waits this long when a coordinator dies.
    pub begin_micros: u64,
    /// First wait after all candidates failed, in microseconds.
    pub backoff_micros_min: u64,
    /// Longest wait between rounds, in microseconds.
    pub backoff_micros_max: u64,
    /// Most attempts of one operation.
    pub sendings_max: u32,
    /// The protocol options. Only the simulator changes them.
    #[doc(hidden)]
    pub options: Options,
}

impl Default for AttemptOptions {
    fn default() -> Self {
        Self {
            silence_micros: 700_000,
            begin_micros: 150_000,
            backoff_micros_min: 10_000,
            backoff_micros_max: 300_000,
            sendings_max: 32,
            options: Options::default(),
        }
    }
}

/// The kind of an operation, for the rules of retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Nature {
    /// The operation is a read, and has no effect.
    Read,
    /// A write below linearizable. An attempt must not begin once another attempt of the write may have been answered
    /// and replaced.
    Write,
    /// A write below `linearizable` whose retry supersedes the earlier attempts. Only the answer to the last attempt
    /// ends the write.
    Announced,
    /// A write below linearizable that must not be applied twice. It is not sent again once it may have been.
    Once,
    /// A Paxos write. It is applied once, in the key's order, whenever it begins.
    Change,
}

impl Nature {
    /// Returns the nature of a write whose level is named.
    #[must_use]
    pub fn of_write(write: &WriteRequest) -> Self {
        let level = write.level.map(Level::base);
        match &write.edit {
            _ if level == Some(Level::Linearizable) => Self::Change,
            Some(edit) if !edit.command.is_repeatable() => Self::Once,
            _ => Self::of_repeatable(level.unwrap_or(Level::Quorum)),
        }
    }

    /// Returns the nature of a write below `linearizable` that may be sent again.
    #[must_use]
    pub fn of_repeatable(level: Level) -> Self {
        if level.is_strict() { Self::Announced } else { Self::Write }
    }

    /// Whether each attempt must begin in time.
    #[must_use]
    pub fn has_start_deadline(self) -> bool {
        matches!(self, Self::Write | Self::Announced)
    }

    fn is_mutation(self) -> bool {
        self != Self::Read
    }
}

/// The index of an attempt, from 0. Unlike the [`Attempt`] number, it differs for any two attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sending(pub u32);

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Trouble {
    /// No connection: the request did not leave the client.
    NotSent,
    /// The connection broke, or the request was lost, after it had been sent.
    Lost,
    /// The coordinator answered with this failure.
    Failed(Failure),
}

/// An event that the driver reports to an operation's retry machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientInput<A> {
    /// Starts the operation. This input is given once, before any other.
    Start,
    /// A coordinator gave a good answer.
    Answered(Sending, A),
    /// A coordinator answered that this attempt did nothing, without having recorded that: another attempt may be
    /// answered otherwise.
    Provisional(Sending, A),
    /// An attempt failed.
    Troubled(Sending, Trouble),
    /// A timer went off.
    Timer(ClientTimer),
}

/// The timers of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ClientTimer {
    /// This attempt has been silent for long.
    Silence(Sending),
    /// Call [`Attempts::check`] for this attempt.
    Check(Sending),
    /// The back-off is over: begin another round of attempts.
    Backoff,
    /// The total deadline.
    Deadline,
}

/// An action that the retry machine asks of its driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientEffect<A> {
    /// Send the operation to a coordinator.
    Send {
        /// The number of this attempt.
        sending: Sending,
        /// The coordinator.
        to: NodeId,
        /// The attempt field to write into the request.
        attempt: Attempt,
        /// The start deadline of an eventual write: the time by which the coordinator must have begun it, in this
        /// client's ticks.
        begin_by: Option<Tick>,
    },
    /// Give this timer at this tick.
    SetTimer(ClientTimer, Tick),
    /// The operation ended.
    Finish(Result<A, GaveUp>),
}

/// How an operation ended without a good answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GaveUp {
    /// Whether the operation may have had an effect.
    pub outcome: Outcome,
    /// The last thing that went wrong, if anything did before the deadline.
    pub last: Option<(NodeId, Trouble)>,
    /// How many times the operation was sent.
    pub sendings: u32,
    /// Whether the deadline ended the operation.
    pub timed_out: bool,
}

impl GaveUp {
    /// Returns the latest issue time that the key refuses, in milliseconds since 1970, if the key refused the operation
    /// as too old and the operation was not applied. The client starts again with a newer id.
    #[must_use]
    pub fn forgotten_until_ms(&self) -> Option<u64> {
        match &self.last {
            Some((_, Trouble::Failed(Failure { reason: Reason::OpIdTooOld { horizon_ms }, .. }))) => {
                (self.outcome == Outcome::NotApplied).then_some(*horizon_ms)
            }
            _ => None,
        }
    }
}

/// One attempt's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Status {
    InFlight,
    /// The attempt got a successful answer.
    Answered,
    NotApplied,
    /// No answer came, or none from the node that may have begun the operation.
    Unknown,
}

/// The record of one attempt that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sent {
    to: NodeId,
    at: Tick,
    attempt: Attempt,
    status: Status,
    begin_by: Option<Tick>,
}

/// The results of the attempts of one round through the candidates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Round {
    /// Whether some coordinator said that too few replicas can be reached for the level, or that its clock and the
    /// client's disagree.
    has_lasting_failure: bool,
    /// Something went wrong that a little time may fix.
    has_transient_failure: bool,
}

impl Round {
    fn note(&mut self, trouble: &Trouble) {
        match trouble {
            Trouble::NotSent => {}
            Trouble::Failed(Failure { reason: Reason::Unreachable { .. } | Reason::OpIdTooNew, .. }) => {
                self.has_lasting_failure = true
            }
            Trouble::Lost | Trouble::Failed(_) => self.has_transient_failure = true,
        }
    }

    fn is_final(self) -> bool {
        self.has_lasting_failure && !self.has_transient_failure
    }
}

/// The machine of one client operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attempts {
    options: AttemptOptions,
    candidates: Vec<NodeId>,
    nature: Nature,
    first: Attempt,
    /// For an operation that was sent before, a time and how many microseconds earlier it was first sent at most.
    first_sent: Option<(Tick, u64)>,
    deadline: Tick,
    seed: u64,
    sent: Vec<Sent>,
    attempt: Attempt,
    /// The time within which a coordinator must begin an eventual write. The time grows after an attempt was refused as
    /// too late.
    begin_micros: u64,
    /// The stall checks of the latest attempt, if the operation is hedged.
    checks: Option<Checks>,
    next_candidate: usize,
    rounds: u32,
    /// The results of the current round.
    round: Round,
    waiting: bool,
    /// The tick before which silence of the last attempt is no reason for another attempt.
    patient_until: Tick,
    /// The index of the candidate to continue with after the wait. `None` if the operation has failed, and waits only
    /// until no attempt can begin.
    resume_at: Option<usize>,
    last: Option<(NodeId, Trouble)>,
    over: bool,
}

impl Attempts {
    /// Prepares an operation. `candidates` are the coordinators in order of preference; `first` is its first attempt
    /// number, above 0 if a caller has sent it before; `seed` spreads the back-off.
    ///
    /// # Panics
    /// If there is no candidate.
    #[must_use]
    pub fn new(
        options: AttemptOptions,
        candidates: Vec<NodeId>,
        nature: Nature,
        first: Attempt,
        deadline: Tick,
        seed: u64,
    ) -> Self {
        assert!(!candidates.is_empty(), "an operation has somebody to go to");
        Self {
            options,
            candidates,
            nature,
            first,
            first_sent: None,
            deadline,
            seed,
            sent: Vec::new(),
            attempt: first,
            begin_micros: options.begin_micros,
            checks: None,
            next_candidate: 0,
            rounds: 0,
            round: Round::default(),
            waiting: false,
            patient_until: Tick(0),
            resume_at: None,
            last: None,
            over: false,
        }
    }

    /// Records that the operation was first sent at most `earlier_micros` before `at`, in a batch or by another
    /// process. The operation's retries can then state their age.
    pub fn follow(&mut self, at: Tick, earlier_micros: u64) {
        self.first_sent = Some((at, earlier_micros));
    }

    /// Hedges the operation, with checks at this interval, if it can be sent twice.
    #[must_use]
    pub fn hedged(mut self, interval_micros: u64) -> Self {
        if self.candidates.len() > 1 && self.nature != Nature::Once {
            let checks = Checks::new(interval_micros, Tick(0));
            (self.checks, self.begin_micros) = (Some(checks), self.begin_micros.min(checks.begin_micros()));
        }
        self
    }

    /// Handles [`ClientTimer::Check`]: checks the node of that attempt, and hedges if the node has stalled.
    pub fn check<A>(
        &mut self,
        now: Tick,
        (sending, heard): (Sending, Heard),
        budget: &mut HedgeBudget,
        out: &mut Vec<ClientEffect<A>>,
        notes: &mut Notes,
    ) -> Verdict {
        let is_awaited = self.is_awaited(sending);
        let Some(checks) = self.checks.as_mut().filter(|_| is_awaited) else { return Verdict::Working };
        let verdict = checks.judge(now, heard);
        let wants_hedge =
            verdict == Verdict::Silent || (verdict == Verdict::Stuck && !self.nature.has_start_deadline());
        if !wants_hedge {
            out.push(ClientEffect::SetTimer(ClientTimer::Check(sending), checks.next()));
        } else if budget.spend() {
            notes.sometimes(Mark::CoordinatorChanged);
            self.send_next(now, out);
        }
        verdict
    }

    /// Whether the next step depends on the answer to this attempt.
    fn is_awaited(&self, sending: Sending) -> bool {
        let is_latest = sending.0 + 1 == self.sendings();
        is_latest && self.status(sending) == Some(Status::InFlight) && !self.waiting && !self.over
    }

    /// Advances the operation by one input; effects are appended to `out`.
    pub fn step<A>(&mut self, now: Tick, input: ClientInput<A>, out: &mut Vec<ClientEffect<A>>, notes: &mut Notes) {
        if self.over {
            return;
        }
        match input {
            ClientInput::Start => {
                out.push(ClientEffect::SetTimer(ClientTimer::Deadline, self.deadline));
                self.send_from(0, now, out);
            }
            ClientInput::Answered(sending, _) if self.is_superseded(sending) => self.await_last(now, sending, out),
            ClientInput::Answered(sending, answer) => {
                self.over = true;
                self.sent[sending.0 as usize].status = Status::Answered;
                out.push(ClientEffect::Finish(Ok(answer)));
            }
            ClientInput::Provisional(sending, answer) => self.provisional(now, sending, answer, out, notes),
            ClientInput::Troubled(sending, trouble) => self.troubled(now, sending, trouble, out, notes),
            ClientInput::Timer(ClientTimer::Silence(sending)) => {
                if self.is_awaited(sending) && self.candidates.len() > 1 && now >= self.patient_until {
                    notes.sometimes(Mark::CoordinatorChanged);
                    self.send_next(now, out);
                }
            }
            ClientInput::Timer(ClientTimer::Backoff) if self.waiting => {
                self.waiting = false;
                match self.resume_at {
                    Some(first) => self.send_from(first, now, out),
                    None => self.fail(now, out),
                }
            }
            ClientInput::Timer(ClientTimer::Backoff | ClientTimer::Check(_)) => {}
            ClientInput::Timer(ClientTimer::Deadline) => self.end(true, out),
        }
    }

    /// Whether a later attempt may store the write under another dot.
    fn is_superseded(&self, sending: Sending) -> bool {
        let needs_last = self.nature == Nature::Announced && !self.options.options.has(Defect::EarlierAnswerEndsWrite);
        needs_last && self.sent[sending.0 as usize + 1..].iter().any(|sent| sent.status != Status::NotApplied)
    }

    /// Waits longer for the last attempt after an earlier attempt has succeeded. If nodes are only slow, further
    /// attempts would supersede each other for ever.
    fn await_last<A>(&mut self, now: Tick, sending: Sending, out: &mut Vec<ClientEffect<A>>) {
        let answered = &mut self.sent[sending.0 as usize];
        answered.status = Status::Answered;
        let patience = now.since(answered.at).saturating_mul(2);
        if patience <= self.options.silence_micros {
            return;
        }
        self.options.silence_micros = patience;
        let last = Sending(self.sendings() - 1);
        if let Sent { status: Status::InFlight, at, .. } = self.sent[last.0 as usize] {
            (self.patient_until, self.waiting) = (at.after(patience), false);
            out.push(ClientEffect::SetTimer(ClientTimer::Silence(last), self.patient_until));
        }
    }

    fn provisional<A>(
        &mut self,
        now: Tick,
        sending: Sending,
        answer: A,
        out: &mut Vec<ClientEffect<A>>,
        notes: &mut Notes,
    ) {
        if self.status(sending) != Some(Status::InFlight) {
            return;
        }
        self.sent[sending.0 as usize].status = Status::NotApplied;
        let is_final = !self.may_be_applied() || self.options.options.has(Defect::UnrecordedFailureTrusted);
        if is_final {
            self.over = true;
            out.push(ClientEffect::Finish(Ok(answer)));
        } else if !self.any_in_flight() && !self.waiting {
            notes.sometimes(Mark::CoordinatorChanged);
            self.send_next(now, out);
        }
    }

    fn troubled<A>(
        &mut self,
        now: Tick,
        sending: Sending,
        trouble: Trouble,
        out: &mut Vec<ClientEffect<A>>,
        notes: &mut Notes,
    ) {
        if self.status(sending) != Some(Status::InFlight) {
            return;
        }
        let index = sending.0 as usize;
        let node = self.sent[index].to;
        let is_denied = matches!(&trouble, Trouble::Failed(failure) if failure.reason.is_denial());
        let (status, is_retryable) = match &trouble {
            Trouble::NotSent => (Status::NotApplied, true),
            Trouble::Lost => (Status::Unknown, true),
            Trouble::Failed(failure) => {
                if failure.reason == (Reason::Refused { refusal: Refusal::Expired }) {
                    // The first round of an announced write may need far longer than the way to the coordinator.
                    let factor = if self.nature == Nature::Announced { 4 } else { 2 };
                    self.begin_micros = self.begin_micros.saturating_mul(factor).max(self.options.begin_micros);
                }
                let status = if failure.outcome == Outcome::Unknown && !is_denied {
                    Status::Unknown
                } else {
                    Status::NotApplied
                };
                (status, failure.reason.is_retryable() && !matches!(failure.reason, Reason::OverQuota { .. }))
            }
        };
        self.sent[index].status = if self.nature.is_mutation() { status } else { Status::NotApplied };
        if let Trouble::Failed(failure) = &trouble
            && is_recorded(failure, self.sent[index].attempt)
        {
            self.over = true;
            let gave_up = GaveUp {
                outcome: Outcome::NotApplied,
                last: Some((node, trouble)),
                sendings: self.sendings(),
                timed_out: false,
            };
            return out.push(ClientEffect::Finish(Err(gave_up)));
        }
        let newer_is_in_flight = self.sent[index + 1..].iter().any(|sent| sent.status == Status::InFlight);
        if newer_is_in_flight {
            return;
        }
        self.round.note(&trouble);
        self.last = Some((node, trouble));
        if is_denied && self.nature.is_mutation() && self.any_in_flight() {
            return;
        }
        if !is_retryable && !self.wants_record() {
            return self.fail(now, out);
        }
        if !self.waiting {
            notes.sometimes(Mark::CoordinatorChanged);
            self.send_next(now, out);
        }
    }

    /// Whether the last failure is an unrecorded "did nothing". Another attempt may get a different answer; a further
    /// one gets a recorded answer.
    fn wants_record(&self) -> bool {
        let unrecorded =
            matches!(&self.last, Some((_, Trouble::Failed(Failure { reason: Reason::Inapplicable { .. }, .. }))));
        unrecorded && self.may_be_applied()
    }

    /// Goes to the next candidate, or waits when all have been asked in this round.
    fn send_next<A>(&mut self, now: Tick, out: &mut Vec<ClientEffect<A>>) {
        if self.sendings() >= self.options.sendings_max || (self.nature == Nature::Once && self.may_be_applied()) {
            if !self.any_in_flight() {
                self.fail(now, out);
            }
            return;
        }
        self.send_from(self.next_candidate + 1, now, out);
    }

    /// Sends to the first candidate from `first` on that has no attempt in flight, or waits for another round.
    fn send_from<A>(&mut self, first: usize, now: Tick, out: &mut Vec<ClientEffect<A>>) {
        let is_in_flight =
            |node: &NodeId| self.sent.iter().any(|sent| sent.to == *node && sent.status == Status::InFlight);
        let free = self.candidates.iter().skip(first).position(|node| !is_in_flight(node));
        if let Some(position) = free {
            if let Some(begin_by) = self.may_begin_until().filter(|begin_by| now <= *begin_by) {
                return self.wait_until(begin_by.after(1), Some(first), out);
            }
            self.next_candidate = first + position;
            return self.send(now, out);
        }
        if self.round.is_final() && !self.any_in_flight() {
            return self.fail(now, out);
        }
        self.round = Round::default();
        let wait = self.backoff();
        self.rounds += 1;
        self.wait_until(now.after(wait), Some(0), out);
    }

    fn wait_until<A>(&mut self, at: Tick, resume_at: Option<usize>, out: &mut Vec<ClientEffect<A>>) {
        self.waiting = true;
        self.resume_at = resume_at;
        out.push(ClientEffect::SetTimer(ClientTimer::Backoff, at));
    }

    /// The last tick at which some earlier attempt may still begin.
    fn may_begin_until(&self) -> Option<Tick> {
        let options = self.options.options;
        let may_begin = |sent: &&Sent| sent.status != Status::NotApplied && !options.has(Defect::RetryOvertakesWrite);
        self.sent.iter().filter(may_begin).filter_map(|sent| sent.begin_by).max()
    }

    fn send<A>(&mut self, now: Tick, out: &mut Vec<ClientEffect<A>>) {
        let may_have_been_applied = self.sent.iter().any(|sent| sent.status != Status::NotApplied);
        if self.nature.is_mutation() && may_have_been_applied {
            self.attempt = self.attempt.next();
        }
        let sending = Sending(self.sendings());
        let to = self.candidates[self.next_candidate];
        let before_deadline = Tick(self.deadline.0.saturating_sub(1));
        let begin_by = self.nature.has_start_deadline().then(|| now.after(self.begin_micros).min(before_deadline));
        self.sent.push(Sent { to, at: now, attempt: self.attempt, status: Status::InFlight, begin_by });
        let since = if self.first.is_retry() { self.first_sent } else { Some((self.sent[0].at, 0)) };
        let age = begin_by.zip(since).filter(|_| self.nature == Nature::Announced);
        let age = age.map(|(begin_by, (at, earlier_micros))| begin_by.since(at).saturating_add(earlier_micros));
        let attempt = age.map_or(self.attempt, |micros| self.attempt.aged(micros));
        out.push(ClientEffect::Send { sending, to, attempt, begin_by });
        // An attempt that may take this long for its first round needs as long for its second.
        let rounds = if self.nature == Nature::Announced { self.begin_micros.saturating_mul(2) } else { 0 };
        let silence = now.after(self.options.silence_micros.max(rounds));
        if silence < self.deadline {
            out.push(ClientEffect::SetTimer(ClientTimer::Silence(sending), silence));
        }
        if let Some(checks) = &mut self.checks {
            *checks = Checks::new(checks.interval_micros, now);
            out.push(ClientEffect::SetTimer(ClientTimer::Check(sending), checks.next()));
        }
    }

    /// Ends without a good answer, as soon as no attempt can begin any more.
    fn fail<A>(&mut self, now: Tick, out: &mut Vec<ClientEffect<A>>) {
        match self.may_begin_until().filter(|begin_by| now <= *begin_by) {
            Some(begin_by) => self.wait_until(begin_by.after(1), None, out),
            None => self.end(false, out),
        }
    }

    fn end<A>(&mut self, timed_out: bool, out: &mut Vec<ClientEffect<A>>) {
        self.over = true;
        let outcome =
            if self.nature.is_mutation() && self.may_be_applied() { Outcome::Unknown } else { Outcome::NotApplied };
        out.push(ClientEffect::Finish(Err(GaveUp {
            outcome,
            last: self.last.take(),
            sendings: self.sendings(),
            timed_out,
        })));
    }

    /// Returns the back-off in microseconds. Its upper bound doubles with every round, and the seed picks a value
    /// between half of that bound and the bound.
    fn backoff(&self) -> u64 {
        let doubled = self.options.backoff_micros_min.saturating_mul(1 << self.rounds.min(16));
        let whole = doubled.min(self.options.backoff_micros_max).max(1);
        let mixed = self.seed.wrapping_add(u64::from(self.rounds)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        whole / 2 + (mixed >> 32) % (whole / 2 + 1)
    }

    /// Whether a copy of the operation may still be under way: some attempt has no answer, or its coordinator may have
    /// forwarded it with an unknown result. Asked when the operation is over.
    #[must_use]
    pub fn has_outstanding(&self) -> bool {
        let is_outstanding = |sent: &Sent| matches!(sent.status, Status::InFlight | Status::Unknown);
        !self.options.options.has(Defect::ConfirmedWhileOutstanding) && self.sent.iter().any(is_outstanding)
    }

    /// Returns when the operation's first attempt was sent.
    #[must_use]
    pub fn first_sent_at(&self) -> Option<Tick> {
        self.sent.first().map(|sent| sent.at)
    }

    /// Returns what the operation's attempts may still do. Called when the operation is over.
    #[must_use]
    pub fn leftover(&self) -> Leftover {
        let over_at = self.may_begin_until().unwrap_or(Tick(0)).after(1);
        Leftover { has_outstanding: self.has_outstanding(), over_at, options: self.options.options }
    }

    fn sendings(&self) -> u32 {
        u32::try_from(self.sent.len()).expect("sendings are bounded by sendings_max")
    }

    fn status(&self, sending: Sending) -> Option<Status> {
        self.sent.get(sending.0 as usize).map(|sent| sent.status)
    }

    /// Whether an attempt, also one of an earlier caller, may have had an effect or may still have one.
    fn may_be_applied(&self) -> bool {
        self.first.is_retry() || self.sent.iter().any(|sent| sent.status != Status::NotApplied)
    }

    fn any_in_flight(&self) -> bool {
        self.sent.iter().any(|sent| sent.status == Status::InFlight)
    }
}

/// The effects that the attempts of a finished operation may still have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leftover {
    /// See [`Attempts::has_outstanding`].
    pub has_outstanding: bool,
    /// The tick from which no attempt of the operation can begin.
    over_at: Tick,
    options: Options,
}

/// How a write goes on that has failed in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alone {
    /// The write was not applied, and may be sent as a new write at once.
    Anew,
    /// The write may have been applied. From this tick on, the client may report an unknown outcome, or retry under the
    /// same id.
    Again(Tick),
}

impl Leftover {
    /// How a write goes on, given its outcome in the batch's answer.
    #[must_use]
    pub fn alone(self, outcome: Outcome) -> Alone {
        let has_outstanding = self.has_outstanding && !self.options.has(Defect::BatchForgetsSending);
        let may_be_applied = outcome == Outcome::Unknown || has_outstanding;
        let keeps_id = may_be_applied && !self.options.has(Defect::BatchRenamesWrite);
        if keeps_id { Alone::Again(self.over_at) } else { Alone::Anew }
    }
}

impl Alone {
    /// Returns whether the write may have been applied so far.
    #[must_use]
    pub fn outcome(self) -> Outcome {
        if self == Self::Anew { Outcome::NotApplied } else { Outcome::Unknown }
    }
}

/// Whether every attempt of the operation gets this failure. A function that does not apply is recorded only if the
/// coordinator had to expect other attempts.
fn is_recorded(failure: &Failure, attempt: Attempt) -> bool {
    match failure.reason {
        Reason::Settled => true,
        Reason::Inapplicable { .. } => attempt.is_retry() && failure.outcome == Outcome::NotApplied,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
