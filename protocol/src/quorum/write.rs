//! Quorum write: the coordinator's state machine for a put, a delete or a command on a collection.
//!
//! **Promise.** The answer is given once. `Ok` means that as many distinct replicas as the level needs hold the write
//! durably (at `any`: that one durable copy exists). A failure is `NotApplied` only if no replica can have the write,
//! and no earlier attempt may have been applied; everything else is `Unknown`.
//!
//! **Rules.**
//! - *Upon start*: if fewer replicas can be reached than the level needs, refuse at once; nothing is sent.
//! - *Upon start*: [read first](first_round) if the write needs that. Then mint the dot here. An
//!   [offered](offer) write does both in one round trip.
//! - *Upon the dot*: send the delta to every replica that can be reached, at once and in parallel with making it
//!   durable here; if the dot is lost here, its key epoch is not used again.
//! - *Upon `Stored`*: count the replica once. *Upon refusal or unreachability*: count it as failed and keep a hint for
//!   it.
//! - *Upon a refusal of the dot* (too many siblings, too long a context, no space, too late to begin): fail; nothing is
//!   sent.
//! - *Upon the hint timer*: keep a hint for every replica that has not answered; it may still answer.
//! - *Upon the deadline*: answer what is known, keep the remaining hints, stop.
//!
//! **Invariants.** Hints count at `any` only, and only once a majority of the home replicas has one, or the write
//! itself, and all that were asked for are kept or refused. The context handed out covers what the write had seen and
//! its own dot, never a concurrent version that its client has not been shown.
//!
//! Sources: Dynamo (SOSP'07) §4.5, §4.6.

mod first_round;
mod offer;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_ring::{NodeId, RingEpoch};

use self::first_round::FirstRound;
use self::offer::Offering;
use super::report::Reports;
use crate::ProtocolVersion;
use crate::api::failure::{Outcome, Reason, Receipt, ReplicaReport, ReplicaStatus};
use crate::defect::Defect;
use crate::ids::{Attempt, Tick};
use crate::limits::CONTEXT_LEN_MAX;
use crate::machine::{Effect, Input, MintRefusal, Moved, Outbox, Timer};
use crate::notes::Mark;
use crate::options::Options;
use crate::quorum::announce::Announcement;
use crate::quorum::level::{InvalidLevel, Level};
use crate::quorum::size::WriteQuorum;
use crate::quorum::tally::{Needed, Nodes, Progress, Tally};
use crate::replica::record::Role;
use crate::replica::{Mint, Minted, Refusal, ReplicaReply, ReplicaRequest, Seen, TooManySiblings};
use crate::version::context::{Context, Dot};
use crate::version::siblings::Siblings;

/// Everything a coordinator needs to know before it starts a write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WritePlan {
    /// This node.
    pub me: NodeId,
    /// This node's role for the key.
    pub role: Role,
    /// The level, for the receipt.
    pub level: Level,
    /// The ring epoch this node acts under.
    pub epoch: RingEpoch,
    /// The ring epoch at which the key's replicas last changed.
    pub since: RingEpoch,
    /// The cluster version.
    pub version: ProtocolVersion,
    /// The replicas that must store the write.
    pub quorum: WriteQuorum,
    /// Replicas known to be unreachable.
    pub down: BTreeSet<NodeId>,
    /// The content of the write, and the versions that it replaces.
    pub mint: Mint,
    /// Whether an earlier attempt of the same operation may have been applied.
    pub attempt: Attempt,
    /// The announcement with the write's reserved dot, if the write announces one.
    pub announcement: Option<Box<Announcement>>,
    /// The peers to which an announced write is offered, each of which is a majority together with this node. Empty for
    /// a write in two rounds.
    pub offer_to: Nodes,
    /// The last tick at which the write may get its dot.
    pub begin_by: Option<Tick>,
    /// The latest tick at which the write must be answered.
    pub deadline: Tick,
    /// How long to wait for an acknowledgement before a hint is kept, in microseconds.
    pub hint_after_micros: u64,
    /// How long a retry at a weak level waits for a majority, in microseconds. With `None`, the retry needs a majority.
    /// An offered write waits as long for its coordinator's copy.
    pub search_micros: Option<u64>,
    /// The protocol options.
    pub options: Options,
}

/// The answer of a successful write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Written {
    /// The write's dot. A retry that found an earlier attempt has that attempt's dot.
    pub dot: Dot,
    /// A context that covers the write's own dot and the versions that the write had seen.
    pub context: Context,
    /// Whether the context is partial: see [`Seen::Partial`].
    pub is_partial: bool,
    /// The result of the write's command, if the write had one.
    pub result: Option<Bytes>,
    /// Which replicas took part, and how.
    pub receipt: Receipt,
}

/// The answer of a failed write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WriteFailure {
    /// Why the write failed.
    pub cause: WriteFailureCause,
    /// Whether the write may have had an effect.
    pub outcome: Outcome,
    /// Every replica, in ring order.
    pub replicas: Vec<ReplicaReport>,
}

/// Why a write failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WriteFailureCause {
    /// A reason that means the same to the client.
    Reason(Reason),
    /// The sibling limit, with the context that the driver seals for the client.
    TooManySiblings(TooManySiblings),
}

/// Where the write stands.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The write has not started.
    Planned,
    /// The coordinator is reading from a majority before it writes.
    Reading(FirstRound),
    /// The write waits for its dot.
    Minting,
    /// Replicas are being sent the delta.
    Replicating { delta: Siblings, context: Context },
    /// Refused before the delta was sent.
    Refused,
}

/// The machine of one coordinated write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    plan: WritePlan,
    phase: Phase,
    offering: Offering,
    acks: Tally,
    hints_kept: BTreeSet<NodeId>,
    hints_refused: BTreeSet<NodeId>,
    hints_asked: BTreeSet<NodeId>,
    /// Replicas that can be reached and are not sent the write unless another one fails.
    held_back: BTreeSet<NodeId>,
    /// The replicas that have not answered the first round. Their next refusal belongs to the first round, and not to
    /// the write.
    unanswered: Nodes,
    reports: Reports,
    dot: Option<Dot>,
    result: Option<Bytes>,
    answered: bool,
    over: bool,
}

type Out = Outbox<Result<Written, WriteFailure>>;

impl Write {
    /// Prepares a write that starts at `now`.
    #[must_use]
    pub fn new(plan: WritePlan, now: Tick) -> Self {
        let homes = plan.quorum.homes().clone();
        Self {
            acks: plan.quorum.tally(plan.options),
            reports: Reports::new(homes, now),
            phase: Phase::Planned,
            offering: if plan.offer_to.is_empty() { Offering::None } else { Offering::Planned },
            hints_kept: BTreeSet::new(),
            hints_refused: BTreeSet::new(),
            hints_asked: BTreeSet::new(),
            held_back: BTreeSet::new(),
            unanswered: Nodes::new(),
            dot: None,
            result: None,
            answered: false,
            over: false,
            plan,
        }
    }

    /// The node that coordinates.
    #[must_use]
    pub fn coordinator(&self) -> NodeId {
        self.plan.me
    }

    /// Returns the plan with which the write was started.
    #[must_use]
    pub fn plan(&self) -> &WritePlan {
        &self.plan
    }

    /// Returns the write's dot, once the write has one.
    #[must_use]
    pub fn dot(&self) -> Option<Dot> {
        self.dot
    }

    /// Whether the write is over, so that no further input has any effect.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.over
            || (self.answered
                && !self.reports.any_waiting()
                && self.hints_asked.is_empty()
                && self.held_back.is_empty())
    }

    /// Advances the write by one input.
    pub fn step(&mut self, now: Tick, input: Input, out: &mut Out) {
        if self.over {
            return;
        }
        match input {
            Input::Start => self.start(now, out),
            Input::Minted(draft) if self.offering == Offering::Drafting => self.drafted(now, *draft, out),
            Input::Minted(minted) => self.minted(now, *minted, out),
            Input::MintRefused(refusal) => self.mint_refused(now, refusal, out),
            Input::Reply { from, reply } => {
                if !self.offer_answered(now, from, Some(&reply), out) {
                    self.reply(now, from, reply, out);
                }
            }
            Input::PeerDown(node) => {
                self.offer_answered(now, node, None, out);
                self.reports.down(node, now);
                self.lost(now, node, out);
            }
            Input::HintKept(node) => self.hint_kept(now, node, out),
            Input::HintRefused(node) => self.hint_refused(now, node, out),
            Input::Timer(Timer::Hint) => self.hint_unanswered(out),
            Input::Timer(Timer::Deadline) => self.deadline(now, out),
            Input::Timer(Timer::Hedge) => self.stop_waiting(now, out),
            Input::Timer(Timer::Retry) => self.after_read(now, out),
            Input::Timer(Timer::Resend) | Input::Drawn(_) | Input::BallotRefused => {}
        }
    }

    /// Returns the delta that the write sends to replicas, once the write has its dot.
    #[must_use]
    pub fn delta(&self) -> Option<&Siblings> {
        if let Phase::Replicating { delta, .. } = &self.phase { Some(delta) } else { None }
    }

    /// Handles a layout in which the key has new replicas, or a replica has lost its data. Goes on with the new
    /// preference list, and sends the write again even to replicas that have stored it.
    ///
    /// # Errors
    /// [`InvalidLevel`] if the level does not exist for the new replicas. The write then goes on as before.
    pub fn moved(&mut self, now: Tick, moved: Moved, out: &mut Out) -> Result<(), InvalidLevel> {
        let Moved { homes, down, epoch, since } = moved;
        let level = self.plan.quorum.regional().unwrap_or(self.plan.level);
        let quorum = WriteQuorum::of(level, homes.clone(), epoch, self.plan.options)?;
        if self.answered || !self.follows_layout() {
            return Ok(());
        }
        self.acks = quorum.tally(self.plan.options);
        self.reports.moved(homes);
        self.held_back.clear();
        self.plan = WritePlan { quorum, down, epoch, since, offer_to: Nodes::new(), ..self.plan.clone() };
        match &mut self.offering {
            // The fate of the draft comes first.
            Offering::Drafting | Offering::Sent { .. } => return Ok(()),
            Offering::Accepted { awaited, .. } => awaited.clear(),
            Offering::None | Offering::Planned => self.offering = Offering::None,
        }
        match self.phase.clone() {
            Phase::Reading(_) => self.read_first(now, out),
            Phase::Replicating { delta, context } => self.replicate(now, delta, context, out),
            Phase::Planned | Phase::Minting | Phase::Refused => {}
        }
        Ok(())
    }

    /// A write counts only by the layout that its replicas have, at a local level too.
    fn follows_layout(&self) -> bool {
        !self.plan.options.has(Defect::LocalWithoutEpoch)
            || self.plan.quorum.regional().and_then(Level::region).is_none()
    }

    fn start(&mut self, now: Tick, out: &mut Out) {
        let homes = self.plan.quorum.homes().clone();
        for node in homes.iter().filter(|node| self.plan.down.contains(node)) {
            self.reports.down(node, now);
        }
        let is_up = |node: NodeId| !self.plan.down.contains(&node);
        if !self.counts_hints() && !self.plan.quorum.needed().is_met(&homes, is_up) {
            let alive = small(self.plan.quorum.needed().shown_count(&homes, is_up));
            out.sometimes(Mark::Unreachable);
            self.phase = Phase::Refused;
            let reason = Reason::Unreachable { needed: self.needed(), alive };
            let outcome = self.untouched();
            return self.fail(WriteFailureCause::Reason(reason), outcome, out);
        }
        out.push(Effect::SetTimer { timer: Timer::Deadline, at: self.plan.deadline });
        let hint_at = now.after(self.hint_after(now));
        out.push(Effect::SetTimer { timer: Timer::Hint, at: hint_at });
        if self.reads_first() { self.read_first(now, out) } else { self.mint(out) }
    }

    fn counts_hints(&self) -> bool {
        self.plan.quorum.counts_hints() || self.plan.options.has(Defect::HintCountsTowardQuorum)
    }

    /// Whether the hints kept so far meet the level together with the replicas that stored the write. One hint is a
    /// durable copy, but its replica may never return. With hints for a majority, one will be delivered.
    fn is_met_with_hints(&self) -> bool {
        let homes = self.plan.quorum.homes();
        let needed = self.plan.quorum.needed().max(Needed::majority(homes));
        needed.is_met(homes, |node| self.acks.has(node) || self.hints_kept.contains(&node))
    }

    fn needed(&self) -> u8 {
        self.plan.quorum.needed().count()
    }

    /// How long to wait for acknowledgements before hints are kept. At `any`, the hint must be in time to count.
    fn hint_after(&self, now: Tick) -> u64 {
        let left = self.plan.deadline.since(now);
        let latest = if self.counts_hints() { left / 4 } else { left };
        self.plan.hint_after_micros.min(latest)
    }

    fn mint(&mut self, out: &mut Out) {
        self.phase = Phase::Minting;
        out.push(Effect::Mint { mint: Box::new(self.plan.mint.clone()), role: self.plan.role });
    }

    fn mint_refused(&mut self, now: Tick, refusal: MintRefusal, out: &mut Out) {
        if let Offering::Accepted { .. } = self.offering {
            let refusal = if let MintRefusal::Store(refusal) = refusal { refusal } else { Refusal::StoreFailed };
            self.reports.refused(self.plan.me, refusal, now);
            return self.lost(now, self.plan.me, out);
        }
        if self.phase != Phase::Minting && self.offering != Offering::Drafting {
            return;
        }
        self.phase = Phase::Refused;
        let cause = match refusal {
            MintRefusal::TooManySiblings(too_many) => WriteFailureCause::TooManySiblings(*too_many),
            MintRefusal::ContextTooLong => {
                let len_max = u32::try_from(CONTEXT_LEN_MAX).expect("a few thousand");
                WriteFailureCause::Reason(Reason::ContextTooLong { len_max })
            }
            MintRefusal::TooLarge { bytes } => {
                WriteFailureCause::Reason(Reason::state_too_large(bytes, self.plan.options.state_bytes_max))
            }
            MintRefusal::Inapplicable(why) => WriteFailureCause::Reason(Reason::Inapplicable { why }),
            MintRefusal::Behind => WriteFailureCause::Reason(Reason::Behind),
            MintRefusal::NotDeleted => WriteFailureCause::Reason(Reason::NotDeleted),
            MintRefusal::MayBeDeleted { deleted_ms } => {
                WriteFailureCause::Reason(Reason::OpIdTooOld { horizon_ms: deleted_ms })
            }
            MintRefusal::Store(Refusal::Overloaded) => WriteFailureCause::Reason(Reason::Overloaded),
            MintRefusal::Store(refusal) => WriteFailureCause::Reason(Reason::Refused { refusal }),
        };
        let outcome = self.untouched();
        self.fail(cause, outcome, out);
    }

    fn minted(&mut self, now: Tick, minted: Minted, out: &mut Out) {
        if self.phase != Phase::Minting {
            return;
        }
        (self.dot, self.result) = (Some(minted.dot), minted.result);
        if self.plan.role == Role::Home {
            // Durable here a little later; the driver then reports `Stored` from this node.
            self.reports.asked(self.plan.me);
        }
        self.replicate(now, minted.delta, minted.context, out);
    }

    fn replicate(&mut self, now: Tick, delta: Siblings, context: Context, out: &mut Out) {
        let minted_here = self.phase == Phase::Minting;
        self.phase = Phase::Replicating { delta, context };
        let homes = self.plan.quorum.homes().clone();
        let mut sent: Nodes = minted_here.then_some(self.plan.me).into_iter().collect();
        for node in homes.iter() {
            if self.acks.has(node) || (minted_here && node == self.plan.me) || self.is_offered_to(node) {
                continue;
            }
            if self.plan.down.contains(&node) || matches!(self.reports.status(node), Some(ReplicaStatus::Down)) {
                self.acks.no(node);
                self.keep_hint(node, out);
                continue;
            }
            let suffices = || self.plan.quorum.needed().is_met(&homes, |to| self.acks.has(to) || sent.contains(&to));
            if self.plan.options.awkward.spread_minimal && suffices() {
                self.held_back.insert(node);
                continue;
            }
            sent.push(node);
            self.send_delta(node, out);
        }
        self.advance(now, out);
    }

    fn send_delta(&mut self, node: NodeId, out: &mut Out) {
        let Phase::Replicating { delta, .. } = &self.phase else { return };
        let strict = self.plan.quorum.strict_epoch().filter(|_| self.follows_layout());
        let request = ReplicaRequest::Replicate { strict, delta: delta.clone() };
        self.reports.asked(node);
        out.push(Effect::Send { to: node, request });
    }

    fn reply(&mut self, now: Tick, from: NodeId, reply: ReplicaReply, out: &mut Out) {
        let index = self.unanswered.iter().position(|node| *node == from).filter(|_| reply != ReplicaReply::Stored);
        let is_of_read = index.map(|index| self.unanswered.swap_remove(index)).is_some();
        match (reply, &self.phase) {
            (ReplicaReply::State { siblings }, Phase::Reading(_)) => self.found(now, from, Some(siblings), out),
            (ReplicaReply::NothingNew, Phase::Reading(_)) => self.found(now, from, None, out),
            (_, Phase::Replicating { .. }) if is_of_read => {}
            (ReplicaReply::Stored, Phase::Replicating { .. }) => {
                self.acks.yes(from);
                self.reports.answered(from, now);
                self.advance(now, out);
            }
            (ReplicaReply::Refused(refusal), _) if Moved::is_past(self.plan.since, self.plan.epoch, &refusal) => {
                self.follow_offer(now, out);
            }
            (ReplicaReply::Refused(refusal), Phase::Reading(_) | Phase::Replicating { .. }) => {
                self.reports.refused(from, refusal, now);
                self.lost(now, from, out);
            }
            // A late answer to the first round.
            (
                ReplicaReply::State { .. }
                | ReplicaReply::Undecided { .. }
                | ReplicaReply::Recalled { .. }
                | ReplicaReply::RecalledStored { .. }
                | ReplicaReply::RecalledAll { .. }
                | ReplicaReply::Same
                | ReplicaReply::NothingNew
                | ReplicaReply::Stored
                | ReplicaReply::Refused(_)
                | ReplicaReply::Paxos(_),
                _,
            ) => {}
        }
    }

    /// Handles a replica that will not answer its request.
    fn lost(&mut self, now: Tick, node: NodeId, out: &mut Out) {
        match &mut self.phase {
            Phase::Reading(FirstRound { tally, .. }) => {
                tally.no(node);
                self.after_read(now, out);
            }
            Phase::Replicating { .. } => {
                self.acks.no(node);
                if !self.acks.has(node) {
                    self.keep_hint(node, out);
                }
                if let Some(next) = self.held_back.pop_first() {
                    self.send_delta(next, out);
                }
                self.advance(now, out);
            }
            Phase::Planned | Phase::Minting | Phase::Refused => {}
        }
    }

    fn keep_hint(&mut self, node: NodeId, out: &mut Out) {
        let Phase::Replicating { delta, .. } = &self.phase else { return };
        let already =
            self.hints_asked.contains(&node) || self.hints_kept.contains(&node) || self.hints_refused.contains(&node);
        if already || node == self.plan.me {
            return;
        }
        self.hints_asked.insert(node);
        let only_copy = self.counts_hints() && (self.plan.role == Role::Stranger || self.acks.is_empty());
        out.push(Effect::KeepHint { target: node, delta: delta.clone(), only_copy });
    }

    fn hint_unanswered(&mut self, out: &mut Out) {
        self.held_back.clear();
        let silent: Vec<NodeId> = self.acks.open().collect();
        for node in silent {
            self.keep_hint(node, out);
        }
    }

    fn hint_kept(&mut self, now: Tick, node: NodeId, out: &mut Out) {
        self.hints_asked.remove(&node);
        self.hints_kept.insert(node);
        self.reports.hinted(node);
        out.sometimes(Mark::HintKept);
        self.advance(now, out);
    }

    fn hint_refused(&mut self, now: Tick, node: NodeId, out: &mut Out) {
        self.hints_asked.remove(&node);
        self.hints_refused.insert(node);
        out.sometimes(Mark::HintRefused);
        self.advance(now, out);
    }

    /// Answers as soon as the level is met or out of reach.
    fn advance(&mut self, now: Tick, out: &mut Out) {
        let Phase::Replicating { context, .. } = &self.phase else { return };
        if self.answered {
            return;
        }
        match self.acks.progress() {
            Progress::Met if self.awaits_own_copy() => {}
            Progress::Met => {
                let context = context.clone();
                self.succeed(now, context, false, out);
            }
            Progress::Pending | Progress::Lost
                if self.counts_hints() && self.hints_asked.is_empty() && self.is_met_with_hints() =>
            {
                out.sometimes(Mark::HintCounted);
                let context = context.clone();
                self.succeed(now, context, true, out);
            }
            // At `any` a hint may still be kept.
            Progress::Lost if !self.counts_hints() || self.hints_asked.is_empty() => {
                let reason = Reason::Unavailable { needed: self.needed(), answered: small(self.acks.count()) };
                self.fail(WriteFailureCause::Reason(reason), self.begun(), out);
            }
            Progress::Pending | Progress::Lost => {}
        }
    }

    /// Handles the hedge timer: the write stops waiting for replicas that it can do without.
    fn stop_waiting(&mut self, now: Tick, out: &mut Out) {
        if let Phase::Reading(round) = &mut self.phase {
            round.has_waited = true;
            self.after_read(now, out);
        } else if let Offering::Accepted { awaits_own, .. } = &mut self.offering {
            *awaits_own = false;
            self.advance(now, out);
        }
    }

    fn deadline(&mut self, now: Tick, out: &mut Out) {
        if self.awaits_own_copy() {
            self.stop_waiting(now, out);
        }
        self.hint_unanswered(out);
        self.reports.deadline(now);
        if !self.answered {
            let outcome = match self.phase {
                Phase::Replicating { .. } | Phase::Minting => self.begun(),
                Phase::Planned | Phase::Reading(_) | Phase::Refused => self.untouched(),
            };
            let answered = if let Phase::Reading(round) = &self.phase { &round.tally } else { &self.acks }.count();
            let reason = Reason::TimedOut { needed: self.needed(), answered: small(answered) };
            self.fail(WriteFailureCause::Reason(reason), outcome, out);
        }
        self.over = true;
    }

    /// Returns the outcome of a write that some replica may hold, or may come to hold.
    fn begun(&self) -> Outcome {
        if self.plan.options.has(Defect::DefiniteFailureAfterSpread) { Outcome::NotApplied } else { Outcome::Unknown }
    }

    /// Returns the outcome of a write that this coordinator has not begun to apply.
    fn untouched(&self) -> Outcome {
        if self.plan.attempt.is_retry() || self.may_be_at_peer() { Outcome::Unknown } else { Outcome::NotApplied }
    }

    fn succeed(&mut self, now: Tick, context: Context, hint_only: bool, out: &mut Out) {
        self.answered = true;
        let receipt = Receipt {
            level: self.plan.level,
            coordinator: self.plan.me,
            epoch: self.plan.epoch,
            needed: self.needed(),
            replicas: self.reports.list(),
            versions: 1,
            micros: self.reports.elapsed(now),
            hint_only,
            rounds: 0,
        };
        let dot = self.dot.expect("only what has a dot is spread");
        // The client of a blind retry also gets what the earlier attempts have replaced. Otherwise its session would
        // stay partial.
        let Mint { seen, edit, basis, .. } = &self.plan.mint;
        let is_retried_put = basis.retry.is_some() && edit.is_none() && *seen == Seen::Blind;
        let sent = self.delta().filter(|_| is_retried_put);
        let context = sent.iter().fold(context, |context, delta| context.merged(&delta.context_of(dot)));
        let is_partial = self.delta().is_some_and(|delta| self.plan.mint.seen.leaves_partial(delta, &context))
            && !self.plan.options.has(Defect::CommandContextNotPartial);
        out.push(Effect::Finish(Ok(Written { dot, context, is_partial, result: self.result.take(), receipt })));
    }

    fn fail(&mut self, cause: WriteFailureCause, outcome: Outcome, out: &mut Out) {
        self.answered = true;
        self.over = self.phase == Phase::Refused;
        if outcome == Outcome::Unknown {
            out.sometimes(Mark::OutcomeUnknown);
        }
        out.push(Effect::Finish(Err(WriteFailure { cause, outcome, replicas: self.reports.list() })));
    }
}

fn small(count: usize) -> u8 {
    u8::try_from(count).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests;
