//! The read before a write: which writes need one, and what the coordinator does with the replies.
//!
//! **Rules.**
//! - *A blind write or a command at a strict level* reads a majority, and applies to what that holds. So it sees all
//!   that was acknowledged at such a level. If it can be retried, it [announces](crate::quorum::announce) its dot.
//! - *A strict write with a context* only announces its dot. What the replicas hold matters to its retries alone.
//! - *Upon its start deadline*: fail. It has stored nothing, and its client may go elsewhere.
//! - *A retry that announces nothing* searches a majority for its operation. If some replica holds it, send that merged
//!   state again, and count acknowledgements by the level. Otherwise write it with what the first attempt had seen; a
//!   blind one with what its session had seen. So it can at worst bring a replaced write back; it replaces no later
//!   write. Such a blind delete fails if the key has a value.
//! - *Upon a retry whose level needs no majority, and no majority answers in time*: go on with the replies so far. At
//!   such a level a majority may lack the first attempt too. A blind delete waits: it must know whether a value stays.

use std::collections::BTreeMap;

use quorate_ring::NodeId;

use super::{Offering, Out, Phase, Write, WriteFailureCause, WritePlan, small};
use crate::api::failure::Reason;
use crate::machine::{Effect, Input, Timer};
use crate::notes::Mark;
use crate::quorum::announce::{OtherAttempts, StoredAttempts};
use crate::quorum::read_repair::Repair;
use crate::quorum::tally::{Needed, Nodes, Progress, Tally};
use crate::replica::{Mint, Refusal, ReplicaReply, ReplicaRequest, Seen};
use crate::version::hlc::AHEAD_MS_MAX;
use crate::{Body, Context, Defect, Dot, Siblings, Tick};

/// The replies so far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct FirstRound {
    pub(super) tally: Tally,
    replies: BTreeMap<NodeId, Siblings>,
    /// The write's other attempts. Set only for an announced retry.
    others: Option<Box<OtherAttempts>>,
    /// Whether the first round has stopped waiting for replies that it can do without.
    pub(super) has_waited: bool,
}

impl Write {
    /// Whether the write is reading the versions that it will replace or change, which must include every chosen state.
    /// A search for an earlier attempt does not ask for chosen states: the search counts only replicas that show the
    /// write at every level.
    #[must_use]
    pub fn needs_chosen(&self) -> bool {
        let is_local = || self.plan.quorum.needed().is_local(self.plan.quorum.homes());
        matches!(self.phase, Phase::Reading(_)) && self.plan.mint.seen == Seen::Blind && !self.searches() && !is_local()
    }

    /// Extracts from a reply what the replica remembers of other attempts. The driver calls this before any other step.
    #[inline]
    pub fn recall(&mut self, now: Tick, input: Input) -> Input {
        let Input::Reply { from, reply } = input else { return input };
        let (siblings, is_undecided, recalled, stored) = match reply {
            ReplicaReply::Recalled { siblings, is_undecided, recalled } => {
                (siblings, is_undecided, recalled, StoredAttempts::default())
            }
            ReplicaReply::RecalledStored { siblings, is_undecided, recalled, stored_micros } => {
                (siblings, is_undecided, recalled, StoredAttempts { micros: Some(stored_micros), has_any: false })
            }
            ReplicaReply::RecalledAll { siblings, is_undecided, recalled, stored } => {
                (siblings, is_undecided, recalled, stored)
            }
            reply => return Input::Reply { from, reply },
        };
        // The entries of a command leave no traces.
        let stored = if self.plan.mint.edit.is_some() { StoredAttempts::default() } else { stored };
        let age_micros = self.age_micros(now);
        if let Phase::Reading(FirstRound { others: Some(others), .. }) = &mut self.phase {
            others.hear(now, from, &recalled, age_micros);
            others.hear_of_stored(from, stored, age_micros);
        }
        Input::Reply { from, reply: ReplicaReply::found(siblings, is_undecided) }
    }

    /// Returns an upper bound on how long ago the client sent its first attempt. If the client has not sent an age, the
    /// operation id gives one, by a clock that may be a little ahead. An id from further in the future gives no bound.
    fn age_micros(&self, now: Tick) -> Option<u64> {
        let WritePlan { attempt, begin_by, mint, .. } = &self.plan;
        if let Some((age, begin_by)) = attempt.age_micros().zip(*begin_by) {
            // Monotonic clocks differ in speed by less than 1%.
            return Some((age + age / 50).saturating_sub(begin_by.since(now)));
        }
        let age_ms = (mint.hlc.ms() + AHEAD_MS_MAX).checked_sub(mint.op?.issued_ms)?;
        Some(age_ms.saturating_mul(1_000).saturating_add(self.reports.elapsed(now)))
    }

    pub(super) fn reads_first(&self) -> bool {
        let WritePlan { mint, level, announcement, .. } = &self.plan;
        self.searches() || announcement.is_some() || (level.is_strict() && mint.seen == Seen::Blind)
    }

    /// Whether the first round reads only to find an earlier attempt.
    fn searches(&self) -> bool {
        self.plan.attempt.is_retry() && self.plan.announcement.is_none() && self.plan.mint.edit.is_none()
    }

    /// Begins the first round.
    pub(super) fn read_first(&mut self, now: Tick, out: &mut Out) {
        let WritePlan { quorum, level, down, announcement, options, .. } = &self.plan;
        let (homes, needed) = (quorum.homes(), quorum.needed_to_read(*level));
        let mut tally = Tally::new(homes.clone(), needed, *options);
        let is_retry = announcement.as_ref().is_some_and(|it| it.is_retry);
        let others = is_retry.then(|| Box::new(OtherAttempts::new(tally.clone(), homes, *options)));
        homes
            .iter()
            .filter(|node| down.contains(node) || !needed.includes(homes, *node))
            .for_each(|node| tally.no(node));
        for node in Nodes::from_iter(tally.open()) {
            if self.offering != Offering::Planned || node == self.plan.me {
                self.ask(node, out);
            }
        }
        let begin_by = self.plan.begin_by.filter(|at| *at < self.plan.deadline && !self.searches());
        if let Some(at) = begin_by {
            out.push(Effect::SetTimer { timer: Timer::Retry, at: at.after(1) });
        }
        let half_of_time = || begin_by.unwrap_or(self.plan.deadline).since(now) / 2;
        if let Some(micros) = others.as_ref().map(|_| half_of_time()).or(self.search_micros()) {
            out.push(Effect::SetTimer { timer: Timer::Hedge, at: now.after(micros) });
        }
        self.phase = Phase::Reading(FirstRound { tally, replies: BTreeMap::new(), others, has_waited: false });
        self.after_read(now, out);
    }

    /// Asks the replicas that an offer has left out, unless the first round has its majority.
    pub(super) fn ask_unasked(&mut self, out: &mut Out) {
        let Phase::Reading(FirstRound { tally, .. }) = &self.phase else { return };
        let unasked = tally.open().filter(|node| tally.progress() != Progress::Met && !self.reports.is_waiting(*node));
        Nodes::from_iter(unasked).into_iter().for_each(|node| self.ask(node, out));
    }

    fn ask(&mut self, node: NodeId, out: &mut Out) {
        self.reports.asked(node);
        self.unanswered.push(node);
        let request = match &self.plan.announcement {
            Some(write) => ReplicaRequest::Announce { epoch: self.plan.epoch, write: write.clone() },
            None => ReplicaRequest::Read { strict: self.plan.quorum.strict_epoch() },
        };
        out.push(Effect::Send { to: node, request });
    }

    /// Counts a replica's reply.
    pub(super) fn found(&mut self, now: Tick, from: NodeId, siblings: Option<Siblings>, out: &mut Out) {
        let Phase::Reading(round) = &mut self.phase else { return };
        if let Some(siblings) = siblings.filter(|it| !it.is_empty()) {
            round.replies.insert(from, siblings);
        }
        round.tally.yes(from);
        // This answers the read. It does not acknowledge the write.
        self.reports.not_asked(from);
        self.after_read(now, out);
    }

    /// Goes on after the read, once a majority has answered or cannot any more.
    pub(super) fn after_read(&mut self, now: Tick, out: &mut Out) {
        if self.follow_offer(now, out) {
            return;
        }
        let Phase::Reading(FirstRound { tally, others, has_waited, .. }) = &self.phase else { return };
        let is_over = || *has_waited || tally.open().next().is_none();
        let is_late = || !self.searches() && self.plan.begin_by.is_some_and(|begin_by| begin_by < now);
        let knows_enough = |others: &OtherAttempts| {
            let is_found = |dot| self.has_found(dot);
            self.is_complete(others) && !tally.open().any(|node| others.depends_on(node, is_found))
        };
        let (needed, homes) = (self.plan.quorum.needed_to_read(self.plan.level), self.plan.quorum.homes());
        let included = || homes.iter().filter(|node| needed.includes(homes, *node)).count();
        let needs_all = |others: &OtherAttempts| {
            let waits_for_all = self.plan.version.announces_all() && !self.plan.options.has(Defect::UnsureRetryGoesOn);
            waits_for_all && !self.is_complete(others) && tally.count() < included()
        };
        match tally.progress() {
            Progress::Met if others.as_deref().is_some_and(needs_all) => {
                if is_late() || tally.open().next().is_none() {
                    self.reports.deadline(now);
                    self.refuse(Reason::Unavailable { needed: small(included()), answered: small(tally.count()) }, out);
                }
            }
            Progress::Met if others.as_deref().is_none_or(knows_enough) || is_over() => self.end_read(now, out),
            Progress::Pending | Progress::Lost if self.search_micros().is_some() => {
                if is_over() {
                    self.end_read(now, out);
                }
            }
            Progress::Lost => self.refuse(self.too_few_have_read(), out),
            Progress::Pending if is_late() => {
                out.sometimes(Mark::BeganTooLate);
                self.reports.deadline(now);
                self.refuse(Reason::Refused { refusal: Refusal::Expired }, out);
            }
            Progress::Pending | Progress::Met => {}
        }
    }

    /// Returns why a write fails whose first round cannot be finished.
    pub(super) fn too_few_have_read(&self) -> Reason {
        let answered = if let Phase::Reading(round) = &self.phase { round.tally.count() } else { 0 };
        let needed = self.plan.quorum.needed_to_read(self.plan.level).count();
        Reason::Unavailable { needed, answered: small(answered).min(needed.saturating_sub(1)) }
    }

    /// Whether a retry knows what became of its other attempts.
    fn is_complete(&self, others: &OtherAttempts) -> bool {
        others.is_complete(|dot| self.plan.mint.seen != Seen::Blind && self.has_found(dot))
    }

    /// Returns the versions that the replicas have sent, if the write depends on them.
    pub(super) fn found_so_far(&self) -> Option<Siblings> {
        let (Phase::Reading(round), WritePlan { mint, attempt, options, .. }) = (&self.phase, &self.plan) else {
            return None;
        };
        let unread = if mint.edit.is_some() { Defect::CommandWithoutLook } else { Defect::WriteWithoutRead };
        let is_needed = (mint.seen == Seen::Blind || attempt.is_retry()) && !options.has(unread);
        round.replies.values().filter(|_| is_needed).cloned().reduce(|all, next| all.merged(&next))
    }

    /// Whether the coordinator or a replica that has answered has seen a dot.
    fn has_found(&self, dot: Dot) -> bool {
        let is_told = |round: &FirstRound| round.replies.values().any(|it| it.known().anywhere().covers(dot));
        self.plan.announcement.as_ref().is_some_and(|it| it.context.covers(dot))
            || matches!(&self.phase, Phase::Reading(round) if is_told(round))
    }

    pub(super) fn refuse(&mut self, reason: Reason, out: &mut Out) {
        (self.phase, self.over) = (Phase::Refused, true);
        if !self.answered {
            self.fail(WriteFailureCause::Reason(reason), self.untouched(), out);
        }
    }

    /// Returns how long this write searches for its first attempt, if the write can do without a majority.
    fn search_micros(&self) -> Option<u64> {
        let WritePlan { mint, level, quorum, .. } = &self.plan;
        let is_weak = !level.is_strict() && self.needed() < Needed::majority(quorum.homes()).count();
        let is_blind_delete = mint.seen == Seen::Blind && mint.body == Body::Tombstone;
        self.plan.search_micros.filter(|_| is_weak && !is_blind_delete && mint.edit.is_none())
    }

    /// Goes on with what the read has found.
    fn end_read(&mut self, now: Tick, out: &mut Out) {
        let Phase::Reading(FirstRound { replies, others, .. }) = &self.phase else { return };
        if self.searches() {
            return self.end_search(now, Repair::decide(replies), out);
        }
        let found = self.found_so_far();
        let retry = others.as_ref().map(|it| it.to_retry(|dot| self.has_found(dot), self.is_complete(it)));
        let open_until = others.as_ref().and_then(|it| it.may_begin_until(|dot| self.has_found(dot)));
        if let Some(at) = open_until.filter(|until| *until > now) {
            if self.plan.begin_by.is_some_and(|begin_by| begin_by < at) {
                return self.refuse(Reason::Refused { refusal: Refusal::Expired }, out);
            }
            return out.push(Effect::SetTimer { timer: Timer::Retry, at });
        }
        let WritePlan { mint, announcement, .. } = &mut self.plan;
        mint.basis.found = found;
        mint.basis.dot = announcement.as_ref().map(|it| it.dot);
        mint.basis.retry = retry;
        self.mint(out);
    }

    /// Goes on with a retry that announces nothing.
    fn end_search(&mut self, now: Tick, repair: Repair, out: &mut Out) {
        match self.plan.mint.op.and_then(|op| repair.merged.dot_of(&op)) {
            Some(dot) => self.send_again(now, repair, dot, out),
            None if self.would_delete_nothing(&repair) => self.refuse(Reason::NotDeleted, out),
            None => self.apply_again(repair.merged, out),
        }
    }

    /// Replicates what the read found until the level is met, because the first attempt has reached some replica.
    fn send_again(&mut self, now: Tick, repair: Repair, dot: Dot, out: &mut Out) {
        out.sometimes(Mark::RetryFound);
        self.dot = Some(dot);
        let context = match &self.plan.mint.seen {
            Seen::Context(context) | Seen::Partial(context) => context.clone().with(dot),
            Seen::Nothing => Context::empty().with(dot),
            Seen::Blind => repair.merged.context_of(dot),
        };
        let resends = !self.plan.options.has(Defect::RetryAnsweredWithoutResend);
        for node in self.plan.quorum.homes().iter().filter(|node| repair.fresh.contains(node) || !resends) {
            self.acks.yes(node);
        }
        for node in &repair.fresh {
            self.reports.answered(*node, now);
        }
        self.replicate(now, repair.merged, context, out);
    }

    /// Whether a retry replaces nothing. A blind write that is applied again must spare what was written since its
    /// first attempt.
    fn retry_replaces_nothing(&self) -> bool {
        self.plan.mint.seen == Seen::Blind && !self.plan.options.has(Defect::RetryOverwrites)
    }

    /// Whether the write, applied again, would be a delete beside the values that it was to delete.
    fn would_delete_nothing(&self, repair: &Repair) -> bool {
        self.retry_replaces_nothing() && self.plan.mint.body == Body::Tombstone && !repair.merged.visible().is_empty()
    }

    /// The read did not find the first attempt. Writes again, without replacing anything that the client has not seen.
    fn apply_again(&mut self, found: Siblings, out: &mut Out) {
        out.sometimes(Mark::RetryReapplied);
        if self.retry_replaces_nothing() {
            let Mint { seen, basis, .. } = &mut self.plan.mint;
            let session = std::mem::take(&mut basis.session);
            *seen = if session.is_empty() { Seen::Nothing } else { Seen::Context(session) };
            (basis.found, basis.was_blind) = (Some(found).filter(Siblings::is_plain), true);
        }
        self.mint(out);
    }
}
