//! Paxos proposer: runs the rounds that change one key, on one node.
//!
//! **Promise.** An operation is answered once. It is answered with a decision only when a majority holds the state that
//! contains the decision, or when the decision changed nothing and the state it was read from is chosen. It fails as
//! `NotApplied` only if no state with it has left this node and there was no earlier attempt; otherwise as `Unknown`.
//!
//! **Rules.**
//! - Operations wait in one queue, so that they cannot compete with each other. A round takes those that wait when it
//!   begins. An operation may arrive later, but before the second phase. The round's promises may then lack a write
//!   that was acknowledged before the operation was called. In buckets of linearizable writes only, it *joins* the
//!   round anyway, and its second phase decides: it fails if anything was chosen meanwhile. Elsewhere it waits
//!   for the next one, because no second phase notices an eventual write.
//! - *First phase*: draw a ballot above all that was seen and ask every replica to promise it. *Upon a majority of
//!   promises*: `S` is the highest state accepted among them, chosen or not. Absorb the eventual versions that `S` has
//!   not seen, then apply the operations one after the other, each unless the state contains it already.
//! - *If nothing changed, `S` is known to be chosen, and no operation has joined*: answer. A single failed
//!   compare-and-set needs no record on its first attempt.
//! - *Second phase*: ask every replica to accept the new state. *Upon a majority*: it is chosen; answer, and tell the
//!   replicas. A replica whose promise was not used refuses a state that lacks one of its eventual writes, because a
//!   [read](super::claim) may have shown that write.
//! - *Upon promises of replicas that have forgotten operations with a record*: raise the horizon of the state that is
//!   extended, in the first phase.
//! - *If no answer could carry the new state*: refuse the operations. A put or delete leaves one version and is never
//!   refused for this.
//! - *Upon a rejection, and replicas that stay silent for a while*: treat them as if they had rejected too.
//! - *Upon rejections that leave no majority*: wait, longer each time, and begin again at a new ballot. Another
//!   proposer may still complete the operations; the state of the next round shows whether it did. After some
//!   defeats, a ballot that has become too low during the wait is replaced at once.
//! - *Upon an operation's deadline*: fail it. One that was in no second phase leaves the queue, and so is never
//!   applied.
//!
//! **One round trip.** In buckets of linearizable writes only, a second phase also asks for the promise of the
//! proposer's next ballot; the next operation then needs no first phase. Its replicas check that no eventual version
//! came in between. In buckets with eventual writes, an acknowledged write could then survive a later delete.
//! There only the outcome of a transaction does so: it reads no value. Any bucket can use an [`offer`] instead.
//!
//! **Transactions.** An operation that must [wait for one](crate::transaction::votes) stays in the queue.
//!
//! **Invariants.** A ballot is used for one state in one round, even if no answer comes. A proposer that extends the
//! state of a dead one finishes its operations without knowing it.
//!
//! Sources: *CASPaxos* §2.2 and §3.1 (one-round-trip optimization); DDIA chapter 9; Jepsen's Aerospike 3.99 analysis.

mod offer;
mod pages;
mod promises;
mod queue;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_ring::{NodeId, PreferenceList, RingEpoch};

use self::offer::Offers;
use self::queue::Holders;
pub use self::queue::RecoveryJob;
use super::acceptor::{Accepted, Rejected};
use super::backoff::{LEAD, backoff_micros, resend_micros, skips_wait};
use super::ballot::Ballot;
use super::confirmed::Confirmations;
use super::message::{OfferBasis, PaxosReply, PaxosRequest, Promise};
use super::operation::{Answer, Decision, Done, Operation, Step, Ticket};
use super::state::{Authorship, PaxosState};
use super::timers::Timers;
use crate::api::failure::{Failure, Outcome, Reason, Receipt, ReplicaStatus};
use crate::defect::Defect;
use crate::ids::{OpId, Tick};
use crate::machine::{Drawn, Effect, Input, Moved, Outbox, Timer};
use crate::notes::Mark;
use crate::options::Options;
use crate::pages::Pager;
use crate::quorum::level::Level;
use crate::quorum::report::Reports;
use crate::quorum::tally::{Needed, Nodes, Progress, Tally, shown_count};
use crate::replica::record::WriteMode;
use crate::replica::{ReplicaReply, ReplicaRequest};
use crate::version::siblings::Siblings;

/// Everything that a proposer needs to know of its key and its node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ProposerPlan {
    /// This node.
    pub me: NodeId,
    /// The ring epoch this node acts under.
    pub epoch: RingEpoch,
    /// The ring epoch at which the key's replicas last changed.
    pub since: RingEpoch,
    /// The key's replicas.
    pub homes: PreferenceList,
    /// Which writes the key's bucket takes.
    pub write_mode: WriteMode,
    /// The proposal that this node has accepted, if the node is a replica. Acceptors need not send this state.
    pub local: Option<Arc<Accepted>>,
    /// The ballot that the key's previous proposer prepared, in the same incarnation of the node.
    pub prepared: Option<PreparedBallot>,
    /// The estimated round-trip time to a replica, in microseconds.
    pub rtt_micros: u64,
    /// The shortest wait for an answer before a message is sent again, in microseconds.
    pub resend_micros: u64,
    /// The protocol options.
    pub options: Options,
}

/// A promised ballot with which the node's next proposer skips the first phase. Only one proposer may use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PreparedBallot {
    /// The ballot of the state that was chosen last.
    pub chosen: Ballot,
    /// The ballot that the acceptors promised when they accepted the chosen state.
    pub next: Ballot,
}

/// An operation that waits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Waiting {
    ticket: Ticket,
    operation: Operation,
    /// Whether a state containing the operation was sent to some replica.
    sent: bool,
    since: Tick,
    rounds: u16,
    /// Whether the last round left the operation waiting for a transaction.
    is_blocked: bool,
}

/// Where the round stands.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The queue is empty.
    Idle,
    /// The proposer waits for a fresh ballot.
    Drawing,
    /// The first phase: the proposer waits for promises. For an offer it has asked only its own acceptor.
    Preparing { drawn: Drawn, promises: Promises, tally: Tally, is_for_offer: bool },
    /// A state is to be accepted.
    Accepting(Box<Accepting>),
    /// Rejected; waits for the next try.
    BackingOff,
    /// All operations wait for a transaction.
    Blocked,
    /// Batching: waits briefly until the queue has this many operations.
    Gathering(usize),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Accepting {
    proposal: Arc<Accepted>,
    next: Option<Ballot>,
    /// Whether this is a one-round-trip write, for which nothing was prepared.
    sticky: bool,
    /// Whether the proposal has the versions of a state that is known to be chosen.
    keeps_chosen_versions: bool,
    /// The basis of an offer that no peer has accepted yet.
    offer: Option<Arc<OfferBasis>>,
    tally: Tally,
    rejected: BTreeSet<NodeId>,
    steps: Vec<(Ticket, Step)>,
}

/// The machine of one key's linearizable changes on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer {
    plan: ProposerPlan,
    queue: VecDeque<Waiting>,
    phase: Phase,
    /// Highest ballot heard of.
    seen: Ballot,
    /// The latest state this node holds whole.
    known: Option<Arc<Accepted>>,
    /// The ballot of the latest state that this proposer itself knows to be chosen.
    decided: Ballot,
    /// A ballot that a majority promised together with `known`, which they accepted.
    promised_next: Option<Ballot>,
    reports: Reports,
    down: BTreeSet<NodeId>,
    /// Whether some replica of this round has promised or accepted a higher ballot.
    beaten: bool,
    defeats: u32,
    resends: u32,
    timers: Timers,
    /// Distinct states among the promises of the round.
    versions: usize,
    holders: Holders,
    /// Large rounds in a row during which many more operations arrived.
    crowded: u8,
    patience_micros: Option<u64>,
    offers: Offers,
}

type Out = Outbox<Answer>;

/// Boxed, because a B-tree allocates eleven entries at once.
type Promises = BTreeMap<NodeId, Box<Promise>>;

impl Proposer {
    /// A proposer with an empty queue.
    #[must_use]
    pub fn new(plan: ProposerPlan, now: Tick) -> Self {
        let local = plan.local.as_ref().map_or(Ballot::ZERO, |local| local.ballot);
        // Since then another proposer may have written, or the replicas may have changed.
        let prepared = plan.prepared.filter(|prepared| prepared.chosen == local && prepared.next.epoch >= plan.since);
        Self {
            queue: VecDeque::with_capacity(1),
            phase: Phase::Idle,
            seen: prepared.map_or(local, |prepared| prepared.next),
            known: plan.local.clone(),
            decided: prepared.map_or(Ballot::ZERO, |prepared| prepared.chosen),
            promised_next: prepared.map(|prepared| prepared.next),
            reports: Reports::new(plan.homes.clone(), now),
            down: BTreeSet::new(),
            beaten: false,
            defeats: 0,
            resends: 0,
            timers: Timers::default(),
            versions: 0,
            holders: Holders::default(),
            crowded: 0,
            patience_micros: None,
            offers: Offers::default(),
            plan,
        }
    }

    /// Whether the queue is empty and the proposer is not gathering a batch.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && !matches!(self.phase, Phase::Gathering(_))
    }

    /// Whether the next operation needs only one round trip.
    #[must_use]
    pub fn is_sticky(&self) -> bool {
        self.promised_next.is_some()
    }

    /// Returns the ballot of a running first phase. A new operation arrives later than some of that phase's promises.
    #[must_use]
    pub fn preparing(&self) -> Option<Ballot> {
        if let Phase::Preparing { drawn, .. } = &self.phase { Some(drawn.ballot) } else { None }
    }

    /// The highest ballot heard of: the next ballot must be higher.
    #[must_use]
    pub fn seen(&self) -> Ballot {
        self.seen
    }

    /// Returns the state that was chosen last, as far as the proposer knows.
    pub fn chosen(&self) -> Option<&PaxosState> {
        self.known.as_ref().filter(|known| known.ballot == self.decided).map(|known| &known.state)
    }

    /// Returns the prepared ballot to remember when this proposer has nothing left to do and is dropped.
    #[must_use]
    pub fn prepared(&self) -> Option<PreparedBallot> {
        let next = self.promised_next.filter(|_| self.is_idle())?;
        self.known.as_ref().map(|known| PreparedBallot { chosen: known.ballot, next })
    }

    /// The operation ids and decisions of the running second phase, for observers of the register.
    pub fn underway(&self) -> impl Iterator<Item = (OpId, &Decision)> {
        let steps = if let Phase::Accepting(accepting) = &self.phase { accepting.steps.as_slice() } else { &[] };
        steps.iter().filter_map(|(ticket, step)| {
            let waiting = self.queue.iter().find(|waiting| waiting.ticket == *ticket)?;
            Some((waiting.operation.op?, &step.decision))
        })
    }

    /// Adds an operation to the queue. `down` are the replicas known to be unreachable. Its answer comes as an
    /// [`Effect::Finish`] with its ticket, which must not be in use.
    pub fn submit(&mut self, now: Tick, ticket: Ticket, operation: Operation, down: BTreeSet<NodeId>, out: &mut Out) {
        self.down = down;
        self.timers.deadline_at(operation.deadline, out);
        self.enqueue(Waiting { ticket, operation, sent: false, since: now, rounds: 0, is_blocked: false });
        if matches!(self.phase, Phase::Idle | Phase::Blocked) || self.has_gathered() {
            self.begin(now, out);
        }
    }

    /// Sets how long a round waits for silent replicas after a rejection. With `None`, the round waits until after a
    /// resend.
    pub fn set_patience(&mut self, micros: Option<u64>) {
        self.patience_micros = micros.map(|micros| micros + self.plan.rtt_micros);
    }

    /// Returns the length of a round that the proposer reckons with, in microseconds.
    #[must_use]
    pub fn round_micros(&self) -> u64 {
        self.plan.rtt_micros
    }

    /// Corrects [`Proposer::round_micros`]. The proposer of a busy key may outlive a slow link.
    pub fn set_round_micros(&mut self, micros: u64) {
        self.plan.rtt_micros = micros;
    }

    /// Advances the round by one input. `confirmed` is what clients have confirmed to this node.
    pub fn step(&mut self, now: Tick, input: Input, confirmed: &dyn Confirmations, out: &mut Out, pager: &Pager<'_>) {
        match input {
            Input::Drawn(drawn) => self.drawn(now, drawn, confirmed, out, pager),
            Input::BallotRefused if self.phase == Phase::Drawing => self.give_up_all(&Reason::Overloaded, out),
            Input::Reply { from, reply: ReplicaReply::Paxos(reply) } => match *reply {
                PaxosReply::Promised { ballot, promise } => {
                    self.promised(now, (from, ballot, promise), confirmed, out, pager)
                }
                PaxosReply::PromisedOwn { ballot, promise } => {
                    self.promised_own(now, ballot, promise, confirmed, out, pager)
                }
                reply => self.replied(now, from, reply, out),
            },
            Input::Reply { reply: ReplicaReply::Refused(refusal), .. }
                if Moved::is_past(self.plan.since, self.plan.epoch, &refusal) => {}
            Input::Reply { from, reply: ReplicaReply::Refused(refusal) } => {
                self.reports.refused(from, refusal, now);
                self.no(now, from, out);
            }
            Input::PeerDown(node) => {
                self.reports.down(node, now);
                self.no(now, node, out);
            }
            Input::Timer(Timer::Deadline) => self.deadline(now, out),
            Input::Timer(Timer::Resend) => self.resend(now, out),
            Input::Timer(Timer::Retry) if self.phase == Phase::BackingOff => self.begin(now, out),
            Input::Timer(Timer::Hedge) if self.timers.wake_fired(now, out) => {
                let is_rejected = self.beaten && matches!(self.phase, Phase::Preparing { .. } | Phase::Accepting(_));
                let gives_up = is_rejected && self.patience_micros.is_some();
                if gives_up { self.back_off(now, out) } else { self.stop_waiting(now, out) }
            }
            _ => {}
        }
    }

    /// Begins again with the key's new replicas. The state that the next round finds shows the result of the
    /// interrupted one.
    pub fn moved(&mut self, now: Tick, moved: Moved, out: &mut Out) {
        let Moved { homes, down, epoch, since } = moved;
        self.plan = ProposerPlan { homes, epoch, since, ..self.plan.clone() };
        self.down = down;
        self.promised_next = None;
        if !matches!(self.phase, Phase::Idle | Phase::BackingOff) {
            self.begin(now, out);
        }
    }

    /// Begins a round for the queued operations.
    fn begin(&mut self, now: Tick, out: &mut Out) {
        if self.queue.is_empty() {
            self.phase = Phase::Idle;
            return;
        }
        self.reports = Reports::new(self.plan.homes.clone(), now);
        self.beaten = false;
        self.resends = 0;
        if self.tally(now).progress() == Progress::Lost {
            out.sometimes(Mark::Unreachable);
            let alive = shown_count(&self.plan.homes, |node| !self.down.contains(&node));
            return self.give_up_all(&Reason::Unreachable { needed: self.needed(), alive: small(alive) }, out);
        }
        self.phase = Phase::Drawing;
        out.push(Effect::DrawBallot { seen: self.seen });
    }

    fn needed(&self) -> u8 {
        Needed::majority(&self.plan.homes).count()
    }

    fn tally(&mut self, now: Tick) -> Tally {
        let mut tally = Tally::new(self.plan.homes.clone(), Needed::majority(&self.plan.homes), self.plan.options);
        for node in &self.down {
            tally.no(*node);
            self.reports.down(*node, now);
        }
        tally
    }

    fn drawn(&mut self, now: Tick, drawn: Drawn, confirmed: &dyn Confirmations, out: &mut Out, pager: &Pager<'_>) {
        if self.phase != Phase::Drawing {
            return;
        }
        self.queue.iter_mut().for_each(|waiting| waiting.rounds = waiting.rounds.saturating_add(1));
        let tally = self.tally(now);
        self.seen = self.seen.max(drawn.next);
        self.arm_resend(now, out);
        // The promise is used up before the state leaves, whatever becomes of it.
        let promised = self.promised_next.filter(|_| self.is_lin_only() || self.only_ends_transactions());
        let uses_up_promise = !self.plan.options.has(Defect::BallotUsedTwice);
        if uses_up_promise {
            self.promised_next = None;
        }
        if let Some((ballot, known)) = promised.zip(self.known.clone()) {
            let author = Authorship { ballot, hlc: drawn.hlc, op: None };
            let fresh =
                known.state.expire(self.expiry_ms(&known.state, drawn.now_ms), ballot, self.plan.options, pager);
            let (state, steps) =
                self.evaluate(self.newest(&known.state, &fresh), (author, drawn.now_ms), confirmed, out, pager);
            if pager.has_failed() {
                // The node fetches the pages during a first phase.
            } else if steps.is_empty() && state == known.state {
                self.promised_next = Some(ballot);
                return self.conclude(now, steps, out);
            } else {
                out.sometimes(Mark::StickyRound);
                let next = self.prepares_next(&state).then_some(drawn.ballot);
                let accepting = Accepting {
                    keeps_chosen_versions: state.seq == known.state.seq,
                    proposal: Arc::new(Accepted { ballot, state }),
                    next,
                    sticky: true,
                    offer: None,
                    tally,
                    rejected: BTreeSet::new(),
                    steps,
                };
                return self.accept(now, accepting, &Promises::new(), out);
            }
        }
        let is_for_offer = self.may_offer();
        self.phase = Phase::Preparing { drawn, promises: Promises::new(), tally, is_for_offer };
        if is_for_offer {
            self.reports.asked(self.plan.me);
            self.send(self.plan.me, PaxosRequest::PrepareOwn { ballot: drawn.ballot, known: self.known_ballot() }, out);
        } else {
            self.prepare_all(out);
        }
    }

    fn is_lin_only(&self) -> bool {
        self.plan.write_mode == WriteMode::LinOnly || self.plan.options.has(Defect::StickyInMixedBucket)
    }

    /// Whether the round after the one that makes this state may do without a first phase.
    fn prepares_next(&self, state: &PaxosState) -> bool {
        self.is_lin_only() || (state.votes.is_held() && self.outcome_goes_first())
    }

    fn prepare(&self, ballot: Ballot) -> PaxosRequest {
        PaxosRequest::Prepare { ballot, known: self.known_ballot() }
    }

    fn known_ballot(&self) -> Ballot {
        self.known.as_ref().map_or(Ballot::ZERO, |known| known.ballot)
    }

    fn reachable(&self) -> Nodes {
        self.plan.homes.iter().filter(|node| !self.down.contains(node)).collect()
    }

    /// Sends the request of the second phase to these replicas. `is_used` says whose promise the state was built from.
    fn ask_to_accept(
        &self,
        replicas: impl IntoIterator<Item = NodeId>,
        is_used: impl Fn(NodeId) -> bool,
        out: &mut Out,
    ) {
        let Phase::Accepting(accepting) = &self.phase else { return };
        for node in replicas {
            if let Some(request) = self.second_phase_request(accepting, node, is_used(node)) {
                self.send(node, request, out);
            }
        }
    }

    fn send_to_all(&mut self, request: &PaxosRequest, out: &mut Out) {
        for node in self.reachable() {
            self.reports.asked(node);
            self.send(node, request.clone(), out);
        }
    }

    fn send(&self, to: NodeId, request: PaxosRequest, out: &mut Out) {
        out.push(Effect::Send { to, request: ReplicaRequest::Paxos { epoch: self.plan.epoch, request } });
    }

    fn replied(&mut self, now: Tick, from: NodeId, reply: PaxosReply, out: &mut Out) {
        match reply {
            PaxosReply::Accepted { ballot } => self.accepted(now, from, ballot, out),
            PaxosReply::Dirty { ballot } if self.is_accepting(ballot) => {
                self.beaten = true;
                self.refused(from);
                self.no(now, from, out);
            }
            PaxosReply::Dirty { ballot } => self.send_chosen(from, ballot, out),
            PaxosReply::Rejected(Rejected { ballot, limit }) => {
                self.seen = self.seen.max(limit);
                // A replica that has accepted at this ballot rejects the late copy of its `Prepare`: there is no rival.
                let is_late = limit <= ballot;
                if (self.is_accepting(ballot) || self.prepares(ballot)) && !is_late {
                    self.beaten = true;
                    self.reports.answered(from, now);
                    self.refused(from);
                    self.no(now, from, out);
                } else {
                    self.send_chosen(from, ballot, out);
                }
            }
            PaxosReply::Promised { .. }
            | PaxosReply::PromisedOwn { .. }
            | PaxosReply::View(_)
            | PaxosReply::Learned => {}
        }
    }

    /// A replica does not hold the state that is to be accepted.
    fn refused(&mut self, node: NodeId) {
        if let Phase::Accepting(accepting) = &mut self.phase {
            accepting.rejected.insert(node);
        }
    }

    /// Sends the chosen state to a replica that rejected it. A `Learn` without the state did not help that replica.
    fn send_chosen(&self, node: NodeId, ballot: Ballot, out: &mut Out) {
        // What this node had accepted before the proposer was made need not be chosen.
        if let Some(known) = self.known.as_ref().filter(|known| known.ballot == ballot && ballot == self.decided) {
            self.send(node, PaxosRequest::Learn { ballot, state: Some(Box::new(known.state.clone())) }, out);
        }
    }

    fn prepares(&self, at: Ballot) -> bool {
        matches!(&self.phase, Phase::Preparing { drawn, .. } if drawn.ballot == at)
    }

    fn is_accepting(&self, at: Ballot) -> bool {
        matches!(&self.phase, Phase::Accepting(accepting) if accepting.proposal.ballot == at)
    }

    fn accept(&mut self, now: Tick, accepting: Accepting, used: &Promises, out: &mut Out) {
        let carried: usize = accepting.proposal.state.versions().map(Siblings::carried_bytes).sum();
        let bytes = accepting.proposal.state.bytes() - carried;
        // The end of a transaction adds little but a copy of its result, which still fits into a message.
        let is_exempt = self.plan.options.has(Defect::StateSizeIgnored) || self.only_ends_transactions();
        if bytes > self.plan.options.state_bytes_max && !is_exempt {
            return self.refuse_too_large(now, bytes, &accepting.steps, out);
        }
        // Steps are in the order of the queue.
        let mut queue = self.queue.iter_mut();
        for (ticket, step) in &accepting.steps {
            let waiting = queue.find(|waiting| waiting.ticket == *ticket).expect("it has just been evaluated");
            waiting.sent |= step.decision.is_contained();
        }
        self.phase = Phase::Accepting(Box::new(accepting));
        self.arm_resend(now, out);
        let replicas = self.reachable();
        replicas.iter().for_each(|node| self.reports.asked(*node));
        self.ask_to_accept(replicas, |node| used.contains_key(&node), out);
    }

    /// The new state would not fit into a reply. The round's operations fail, and the other queued ones begin again.
    /// None of the failed ones is a write: that would have replaced the absorbed siblings by one version.
    fn refuse_too_large(&mut self, now: Tick, bytes: usize, steps: &[(Ticket, Step)], out: &mut Out) {
        out.sometimes(Mark::StateTooLarge);
        let takes_part = |waiting: &Waiting| {
            !waiting.ends_transaction()
                && (waiting.is_blocked || steps.iter().any(|(ticket, _)| *ticket == waiting.ticket))
        };
        let (refused, others): (VecDeque<_>, VecDeque<_>) =
            std::mem::take(&mut self.queue).into_iter().partition(takes_part);
        self.queue = others;
        let (reason, reports) =
            (Reason::state_too_large(bytes, self.plan.options.state_bytes_max), self.reports.clone());
        refused.into_iter().for_each(|waiting| self.give_up(waiting, &reason, &reports, out));
        self.begin(now, out);
    }

    fn accepted(&mut self, now: Tick, from: NodeId, ballot: Ballot, out: &mut Out) {
        let Phase::Accepting(accepting) = &mut self.phase else { return };
        let is_late = accepting.proposal.ballot != ballot;
        if is_late && !self.plan.options.has(Defect::LateAcceptCounts) {
            return;
        }
        self.reports.accepted(from, now);
        accepting.tally.yes(from);
        let is_early = self.plan.options.has(Defect::VoteToldEarly) && accepting.proposal.state.votes.is_held();
        let is_chosen = accepting.tally.progress() == Progress::Met || is_early;
        if from != self.plan.me {
            self.release_offer(out);
        }
        if !is_chosen {
            return;
        }
        let Phase::Accepting(accepting) = std::mem::replace(&mut self.phase, Phase::Idle) else { return };
        let Accepting { proposal, next, rejected, steps, keeps_chosen_versions, .. } = *accepting;
        // A yes vote changes no value, and the transaction's outcome follows at once. Replicas learn only the outcome.
        let is_yes = matches!(&steps[..], [(_, Step { decision: Decision::Voted { .. }, .. })]);
        let is_news = !(is_yes && keeps_chosen_versions);
        for node in self.plan.homes.iter().filter(|_| is_news) {
            if matches!(self.reports.status(node), Some(ReplicaStatus::Down)) {
                continue;
            }
            // A replica that has not answered gets the state before this message.
            let state = rejected.contains(&node).then(|| Box::new(proposal.state.clone()));
            self.send(node, PaxosRequest::Learn { ballot: proposal.ballot, state }, out);
        }
        if steps.iter().any(|(_, step)| step.is_failure) {
            out.sometimes(Mark::CasFailureRecorded);
        }
        self.promised_next = next;
        self.remember(proposal);
        self.conclude(now, steps, out);
    }

    /// Keeps a state that is chosen.
    fn remember(&mut self, state: Arc<Accepted>) {
        if !state.ballot.is_zero() {
            self.decided = self.decided.max(state.ballot);
            self.known = Some(state);
        }
    }

    /// Answers the operations of a round that is over, and goes on with those that came meanwhile.
    fn conclude(&mut self, now: Tick, steps: Vec<(Ticket, Step)>, out: &mut Out) {
        self.defeats = 0;
        self.offers.note_success();
        let answered = steps.len();
        self.request_log_compaction(&steps);
        for (ticket, step) in steps {
            let Some(at) = self.queue.iter().position(|waiting| waiting.ticket == ticket) else { continue };
            let waiting = self.queue.remove(at).expect("it was just found");
            match step.decision {
                Decision::Superseded => out.sometimes(Mark::OnceSuperseded),
                _ if step.is_found => out.sometimes(Mark::OnceFound),
                _ => {}
            }
            let (receipt, sent) = (self.receipt(now, &waiting), waiting.sent || waiting.operation.tainted);
            let Step { decision, next: state, context, .. } = step;
            out.push(Effect::Finish((ticket, Ok(Box::new(Done { decision, state, context, sent, receipt })))));
        }
        self.schedule_next_round(now, (answered, self.reports.elapsed(now)), out);
    }

    fn receipt(&self, now: Tick, waiting: &Waiting) -> Receipt {
        Receipt {
            level: Level::Linearizable,
            coordinator: self.plan.me,
            epoch: self.plan.epoch,
            needed: self.needed(),
            replicas: self.reports.list(),
            versions: small(self.versions),
            micros: now.since(waiting.since),
            hint_only: false,
            // An operation that joined a round under way has taken part in that round.
            rounds: waiting.rounds.max(1),
        }
    }

    /// A replica will not take part in the present phase.
    fn no(&mut self, now: Tick, node: NodeId, out: &mut Out) {
        if self.prepares_offer() && node == self.plan.me {
            return self.prepare_all(out);
        }
        let tally = match &mut self.phase {
            Phase::Preparing { tally, .. } => tally,
            Phase::Accepting(accepting) => &mut accepting.tally,
            Phase::Idle | Phase::Drawing | Phase::BackingOff | Phase::Blocked | Phase::Gathering(_) => return,
        };
        tally.no(node);
        let (verdict, answered) = (tally.progress(), small(tally.count()));
        if verdict != Progress::Lost {
            if let Some(micros) = self.patience_micros.filter(|_| self.beaten) {
                self.timers.wake_at(now.after(resend_micros(self.defeats, micros, self.state_bytes())), out);
            }
            return;
        }
        if self.beaten {
            self.back_off(now, out);
        } else {
            self.give_up_all(&Reason::Unavailable { needed: self.needed(), answered }, out);
        }
    }

    fn back_off(&mut self, now: Tick, out: &mut Out) {
        out.sometimes(Mark::RoundContended);
        self.defeats += 1;
        self.offers.note_defeat();
        if matches!(self.phase, Phase::Preparing { .. }) && skips_wait(self.defeats) {
            self.seen.counter = self.seen.counter.saturating_add(LEAD);
            return self.begin(now, out);
        }
        let left = self.queue.iter().map(|waiting| waiting.operation.deadline.since(now)).max().unwrap_or(0);
        let seed = self.seen.counter ^ (self.plan.me.0 << 32) ^ now.0;
        let wait = backoff_micros(self.defeats - 1, self.plan.rtt_micros, left, seed);
        self.phase = Phase::BackingOff;
        out.push(Effect::SetTimer { timer: Timer::Retry, at: now.after(wait) });
    }

    /// Sends the present phase's message again to each replica that has not answered it.
    fn resend(&mut self, now: Tick, out: &mut Out) {
        if !self.timers.resend_fired(now, out) {
            return;
        }
        let open: Vec<NodeId> = match &self.phase {
            Phase::Preparing { tally, .. } => tally.open().collect(),
            Phase::Accepting(accepting) => accepting.tally.open().collect(),
            Phase::Idle | Phase::Drawing | Phase::BackingOff | Phase::Blocked | Phase::Gathering(_) => return,
        };
        // The silent replica may be up with a stalled disk, while the one that has rejected would take a higher ballot.
        if self.beaten && self.resends > self.defeats {
            return self.back_off(now, out);
        }
        if !open.is_empty() {
            out.sometimes(Mark::RoundResent);
        }
        match self.preparing() {
            Some(_) if self.prepares_offer() => self.prepare_all(out),
            Some(ballot) => open.into_iter().for_each(|node| self.send(node, self.prepare(ballot), out)),
            None => self.ask_to_accept(open, |_| false, out),
        }
        self.resends += 1;
        self.arm_resend(now, out);
    }

    fn state_bytes(&self) -> usize {
        let latest = if let Phase::Accepting(it) = &self.phase { Some(&it.proposal) } else { self.known.as_ref() };
        latest.map_or(0, |latest| latest.state.bytes())
    }

    fn arm_resend(&mut self, now: Tick, out: &mut Out) {
        self.timers.resend_at(now.after(resend_micros(self.resends, self.plan.resend_micros, self.state_bytes())), out);
    }

    /// Fails the operations whose time is over.
    fn deadline(&mut self, now: Tick, out: &mut Out) {
        let (over, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.queue).into_iter().partition(|waiting| waiting.operation.deadline <= now);
        self.queue = waiting.into();
        self.timers.deadline_fired(now);
        if let Some(next) = self.queue.iter().map(|waiting| waiting.operation.deadline).min() {
            self.timers.deadline_at(next, out);
        }
        if over.is_empty() {
            return;
        }
        let answered = match &self.phase {
            Phase::Preparing { tally, .. } => tally.count(),
            Phase::Accepting(accepting) => accepting.tally.count(),
            Phase::Idle | Phase::Drawing | Phase::BackingOff | Phase::Blocked | Phase::Gathering(_) => 0,
        };
        let mut reports = self.reports.clone();
        reports.deadline(now);
        let reason = Reason::TimedOut { needed: self.needed(), answered: small(answered) };
        for waiting in over {
            let reason = if self.holders.have_delayed(&waiting) { &Reason::Held } else { &reason };
            self.give_up(waiting, reason, &reports, out);
        }
        if self.queue.is_empty() {
            self.phase = Phase::Idle;
        }
    }

    fn give_up_all(&mut self, reason: &Reason, out: &mut Out) {
        self.phase = Phase::Idle;
        let reports = self.reports.clone();
        for waiting in std::mem::take(&mut self.queue) {
            self.give_up(waiting, reason, &reports, out);
        }
    }

    fn give_up(&self, waiting: Waiting, reason: &Reason, reports: &Reports, out: &mut Out) {
        let outcome = waiting.operation.outcome(waiting.sent, self.plan.options);
        // A read has no outcome, but its round may have left a state behind.
        if outcome == Outcome::Unknown || waiting.sent {
            out.sometimes(Mark::OutcomeUnknown);
        }
        let failure = Failure { reason: reason.clone(), outcome, replicas: reports.list() };
        out.push(Effect::Finish((waiting.ticket, Err(failure))));
    }
}

fn small(count: usize) -> u8 {
    u8::try_from(count).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests;
