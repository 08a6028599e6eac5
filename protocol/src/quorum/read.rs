//! Quorum read: the coordinator's state machine.
//!
//! **Promise.** The answer is the merge of what at least as many distinct replicas hold as the level needs, with the
//! context of exactly that merge. At strict levels it is given only once a majority (at `all`: every replica) holds the
//! merge durably, at the current ring epoch: a later strict read finds at least as much, so such reads never go
//! backwards. What Paxos has chosen counts as held ([`super::undecided`]). A local quorum promises less: see
//! [`super::level`].
//!
//! **Rules.**
//! - *Upon start*: if fewer replicas can be reached than the level needs, refuse at once. Otherwise ask as many as the
//!   level needs, the preferred ones first. A read at `one` or `rXwY` that was drawn for background repair asks the
//!   others too, without waiting for them.
//! - *Upon a refusal or an unreachable replica, and upon the hedge timer*: ask further ones.
//! - *Upon a reply with a value, and another that lacks one of its actors*: ask the first replica again. The other may
//!   have purged the key since the first has answered, and so forgotten what had replaced the value. A purge needs
//!   every replica's word that the key is deleted, so the second reply does not have such a value.
//! - *Upon enough replies* that cover what the session has seen: at levels that are not strict, answer, and send the
//!   merge to stale replicas. At strict levels, send the merge to stale replicas first, and answer when enough replicas
//!   hold it.
//! - *Upon replies that do not cover what the session has seen*: ask further replicas; when none is left, `Behind`.
//! - *Upon a late reply after the answer*: repair that replica, or the earlier repliers, if they differ.
//!
//! **Deviation from Dynamo.** Strict levels repair before they answer (as Cassandra does), which Dynamo does not.
//!
//! Sources: Dynamo (SOSP'07) §4.5 and §5; DDIA chapter 9, figure 9-6; Cassandra's blocking read repair.

use std::collections::BTreeSet;

use quorate_ring::{NodeId, RingEpoch};
use smallvec::SmallVec;

use super::read_repair::Repair;
use super::report::Reports;
use crate::api::failure::{Failure, Outcome, Reason, Receipt, ReplicaStatus};
use crate::defect::Defect;
use crate::ids::Tick;
use crate::machine::{Effect, Input, Outbox, Timer};
use crate::membership::protocol_version::ProtocolVersion;
use crate::notes::Mark;
use crate::options::Options;
use crate::quorum::level::Level;
use crate::quorum::size::ReadQuorum;
use crate::quorum::tally::{Nodes, Progress, Tally};
use crate::replica::{ReplicaReply, ReplicaRequest};
use crate::version::context::{Actor, Context};
use crate::version::siblings::Siblings;

/// Everything a coordinator needs to know before it starts a read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadPlan {
    /// This node.
    pub me: NodeId,
    /// The level, for the receipt.
    pub level: Level,
    /// The ring epoch this node acts under.
    pub epoch: RingEpoch,
    /// The ring epoch at which the key's replicas last changed.
    pub since: RingEpoch,
    /// The cluster version.
    pub version: ProtocolVersion,
    /// The replicas that must answer.
    pub quorum: ReadQuorum,
    /// The replicas in the order in which to ask them.
    pub preferred: Vec<NodeId>,
    /// Replicas known to be unreachable.
    pub down: BTreeSet<NodeId>,
    /// The context that the session has seen of the key. The answer covers that context. `None` without a session, or
    /// if the key is new to the session.
    pub seen: Option<Context>,
    /// Ask the replicas that the level does not need, too, after the answer.
    pub repair_behind: bool,
    /// How long to wait for a replica before asking a further one, in microseconds.
    pub hedge_after_micros: u64,
    /// The shortest wait before a linearizable read asks a replica again, in microseconds.
    pub resend_micros: u64,
    /// The time of day, in milliseconds since 1970: what has expired by then is not shown.
    pub now_ms: u64,
    /// The latest tick at which the read must be answered.
    pub deadline: Tick,
    /// The protocol options.
    pub options: Options,
}

/// The answer of a successful read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadAnswer {
    /// Everything that the repliers held, except expired values. This set must not be sent to replicas: it would remove
    /// values that have not expired by their clocks.
    pub siblings: Siblings,
    /// Which replicas took part, and how.
    pub receipt: Receipt,
}

/// The machine of one coordinated read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Read {
    plan: ReadPlan,
    /// The replies so far, sorted by node.
    replies: SmallVec<(NodeId, Siblings), 2>,
    tally: Tally,
    /// Set once enough replies are in at a strict level: who holds the merge.
    holders: Option<Box<Holders>>,
    /// Each replica that was asked again, with the other replica and the actor that this one had lacked.
    doubts: BTreeSet<(NodeId, NodeId, Actor)>,
    /// Replicas with an unanswered repair.
    repairing: BTreeSet<NodeId>,
    reports: Reports,
    answered: bool,
    over: bool,
}

/// A strict read between its replies and its answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Holders {
    merged: Siblings,
    tally: Tally,
    versions: usize,
}

type Out = Outbox<Result<ReadAnswer, Failure>>;

impl Read {
    /// Prepares a read that starts at `now`.
    #[must_use]
    pub fn new(plan: ReadPlan, now: Tick) -> Self {
        let homes = plan.quorum.homes().clone();
        Self {
            replies: SmallVec::new(),
            tally: plan.quorum.tally(plan.options),
            holders: None,
            doubts: BTreeSet::new(),
            repairing: BTreeSet::new(),
            reports: Reports::new(homes, now),
            answered: false,
            over: false,
            plan,
        }
    }

    /// Returns the context that the read's session has seen.
    #[must_use]
    pub fn seen(&self) -> Option<&Context> {
        self.plan.seen.as_ref()
    }

    /// Whether the read asks all replicas, although its level needs fewer.
    #[must_use]
    pub fn is_sampled(&self) -> bool {
        self.plan.repair_behind
    }

    /// Whether a further reply would enter the read's answer, and so must not lack a chosen state. A local read may
    /// lack a chosen state: only other regions could tell the read what is chosen.
    #[must_use]
    pub fn needs_chosen(&self) -> bool {
        !self.answered && self.holders.is_none() && !self.is_local()
    }

    fn is_local(&self) -> bool {
        self.plan.quorum.needed().is_local(self.plan.quorum.homes())
    }

    /// Whether the read is over, so that no further input has any effect.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.over || (self.answered && !self.reports.any_waiting() && self.repairing.is_empty())
    }

    /// Advances the read by one input.
    pub fn step(&mut self, now: Tick, input: Input, out: &mut Out) {
        if self.over {
            return;
        }
        match input {
            Input::Start => self.start(now, out),
            Input::Reply { from, reply: ReplicaReply::State { siblings } } => self.state(now, from, siblings, out),
            Input::Reply { from, reply: ReplicaReply::Stored } => self.stored(now, from, out),
            Input::Reply { from, reply: ReplicaReply::Refused(refusal) } => {
                self.reports.refused(from, refusal, now);
                self.lost(now, from, out);
            }
            Input::PeerDown(node) => {
                self.reports.down(node, now);
                self.lost(now, node, out);
            }
            Input::Timer(Timer::Hedge) => self.hedge(now, out),
            Input::Timer(Timer::Deadline) => self.deadline(now, out),
            _ => {}
        }
    }

    fn start(&mut self, now: Tick, out: &mut Out) {
        for &node in &self.plan.down {
            self.reports.down(node, now);
            self.tally.no(node);
        }
        if self.tally.progress() == Progress::Lost {
            out.sometimes(Mark::Unreachable);
            let ReadPlan { quorum, down, .. } = &self.plan;
            let alive = quorum.needed().shown_count(quorum.homes(), |node| !down.contains(&node));
            let reason = Reason::Unreachable { needed: self.needed(), alive: small(alive) };
            return self.fail(reason, out);
        }
        out.push(Effect::SetTimer { timer: Timer::Deadline, at: self.plan.deadline });
        let unasked: Nodes = self.unasked().collect();
        self.ask(self.plan.quorum.fewest(&unasked), out);
        if self.plan.repair_behind || self.asks_all_at_once() {
            self.ask(self.plan.preferred.len(), out);
        }
        self.arm_hedge(now, out);
    }

    fn is_strict(&self) -> bool {
        self.plan.quorum.strict_epoch().is_some()
    }

    fn asks_all_at_once(&self) -> bool {
        self.is_strict() && (self.plan.options.awkward.ask_all_at_once || self.plan.options.awkward.repair_all_first)
    }

    fn repairs_all_first(&self) -> bool {
        self.is_strict() && self.plan.options.awkward.repair_all_first
    }

    fn arm_hedge(&mut self, now: Tick, out: &mut Out) {
        let at = now.after(self.plan.hedge_after_micros);
        if at < self.plan.deadline && self.has_unasked() {
            out.push(Effect::SetTimer { timer: Timer::Hedge, at });
        }
    }

    fn has_unasked(&self) -> bool {
        self.unasked().next().is_some()
    }

    /// Replicas that were not asked, in order of preference.
    fn unasked(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_unasked = |node: &NodeId| self.reports.status(*node) == Some(&ReplicaStatus::NotAsked);
        self.plan.preferred.iter().copied().filter(is_unasked)
    }

    fn needed(&self) -> u8 {
        self.plan.quorum.needed().count()
    }

    /// Asks up to `count` further replicas, in order of preference.
    fn ask(&mut self, count: usize, out: &mut Out) {
        for _ in 0..count {
            let Some(node) = self.unasked().next() else { return };
            self.reports.asked(node);
            out.push(Effect::Send { to: node, request: self.request() });
        }
    }

    fn request(&self) -> ReplicaRequest {
        match (self.plan.quorum.strict_epoch(), self.seen()) {
            (Some(epoch), _) => ReplicaRequest::QuorumRead { epoch, resolves: !self.is_local(), digest: None },
            (None, Some(seen)) => ReplicaRequest::SessionRead { seen: seen.clone() },
            (None, None) => ReplicaRequest::Read { strict: None },
        }
    }

    fn repair(&self) -> Repair {
        Repair::decide(self.replies.iter().map(|(node, siblings)| (node, siblings)))
    }

    /// Returns the sibling set that all replicas have answered, or `None` if their answers differ.
    fn agreed(&self) -> Option<&Siblings> {
        let ((_, first), others) = self.replies.split_first()?;
        others.iter().all(|(_, other)| other == first).then_some(first)
    }

    fn state(&mut self, now: Tick, from: NodeId, siblings: Siblings, out: &mut Out) {
        self.reports.answered(from, now);
        self.tally.yes(from);
        let at = self.replies.partition_point(|(node, _)| *node < from);
        match self.replies.get_mut(at).filter(|(node, _)| *node == from) {
            Some((_, earlier)) => *earlier = siblings,
            None => self.replies.insert(at, (from, siblings)),
        }
        if self.answered {
            return self.repair_behind(out);
        }
        if self.holders.is_some() { self.offer(now, self.replies[at].clone(), out) } else { self.advance(now, out) }
    }

    /// Handles a further reply while a strict read is repairing: the replica either holds the merge already, or is sent
    /// the merge.
    ///
    /// The merge itself does not change. Enlarging the merge would make acknowledgements of the smaller merge count for
    /// the larger one.
    fn offer(&mut self, now: Tick, (from, mut held): (NodeId, Siblings), out: &mut Out) {
        let Some(holders) = &mut self.holders else { return };
        let checks_late_reply = !self.plan.options.has(Defect::RepairEnlargedMidway);
        if checks_late_reply && held.merge(&holders.merged) {
            let merged = holders.merged.clone();
            out.sometimes(Mark::BlockingRepair);
            self.reports.stale(from);
            self.send_repair(from, &merged, out);
        } else {
            holders.tally.yes(from);
            self.conclude(now, out);
        }
    }

    /// Answers or repairs, if the replies suffice.
    fn advance(&mut self, now: Tick, out: &mut Out) {
        match self.tally.progress() {
            Progress::Pending => return,
            Progress::Lost => {
                let reason = Reason::Unavailable { needed: self.needed(), answered: small(self.tally.count()) };
                return self.fail(reason, out);
            }
            Progress::Met => {}
        }
        let is_behind = |found: &Siblings| is_behind_session(found.context(), self.seen(), self.plan.options);
        if let Some(agreed) = self.agreed().filter(|it| !is_behind(it)) {
            return self.succeed(now, agreed.clone(), 1, out);
        }
        let repair = self.repair();
        if is_behind(&repair.merged) {
            return self.ask_for_more(out);
        }
        if self.asks_again(now, out) {
            return self.advance(now, out);
        }
        if self.is_strict() && !self.plan.options.has(Defect::NoSynchronousRepair) {
            self.repair_first(now, repair, out);
        } else {
            self.succeed(now, repair.merged, repair.versions, out);
            self.repair_behind(out);
        }
    }

    /// Takes back the replies whose values another replica may have purged, and asks for new ones. Returns whether
    /// there are any.
    fn asks_again(&mut self, now: Tick, out: &mut Out) -> bool {
        let mut doubted = BTreeSet::new();
        // A reply that was there at once is older than all others. That is the reply of this node's replica.
        let later = self.replies.iter().filter(|(node, _)| !self.reports.has_answered_at_once(*node));
        for (other, known) in later.filter(|_| !self.plan.options.has(Defect::PurgedDuringRead)) {
            for (holder, held) in self.replies.iter().filter(|(_, held)| held.has_value()) {
                for actor in held.context().each_actor().filter(|actor| known.context().highest(*actor) == 0) {
                    doubted.extend(self.doubts.insert((*holder, *other, actor)).then_some(*holder));
                }
            }
        }
        self.replies.retain(|(node, _)| !doubted.contains(node));
        for &node in &doubted {
            self.tally.retract(node);
            self.reports.not_asked(node);
            self.reports.asked(node);
            out.push(Effect::Send { to: node, request: self.request() });
        }
        if doubted.iter().any(|node| *node != self.plan.me) {
            self.arm_hedge(now, out);
        }
        !doubted.is_empty()
    }

    /// The session has seen more than the replies show.
    fn ask_for_more(&mut self, out: &mut Out) {
        out.sometimes(Mark::SessionBehind);
        if self.has_unasked() {
            self.ask(1, out);
        } else if !self.reports.any_waiting() {
            self.fail(Reason::Behind, out);
        }
    }

    /// A strict read: bring as many replicas as the level needs to the merge, then answer.
    fn repair_first(&mut self, now: Tick, repair: Repair, out: &mut Out) {
        let mut tally = self.plan.quorum.tally(self.plan.options);
        for node in &repair.fresh {
            tally.yes(*node);
        }
        self.holders = Some(Box::new(Holders { merged: repair.merged.clone(), tally, versions: repair.versions }));
        for node in repair.stale {
            out.sometimes(Mark::BlockingRepair);
            self.reports.stale(node);
            self.send_repair(node, &repair.merged, out);
        }
        self.conclude(now, out);
    }

    fn send_repair(&mut self, node: NodeId, merged: &Siblings, out: &mut Out) {
        self.repairing.insert(node);
        // From now on the replica counts as holding the merge, so that no further repair sends the merge again.
        self.replies.iter_mut().filter(|(other, _)| *other == node).for_each(|(_, held)| _ = held.merge(merged));
        let strict = self.plan.quorum.strict_epoch();
        let delta = merged.clone();
        out.push(Effect::Send { to: node, request: ReplicaRequest::Replicate { strict, delta } });
    }

    fn conclude(&mut self, now: Tick, out: &mut Out) {
        let Some(holders) = &self.holders else { return };
        match holders.tally.progress() {
            Progress::Pending => {}
            Progress::Met if self.repairs_all_first() && !self.repairing.is_empty() => {}
            Progress::Met => self.succeed_with_merge(now, out),
            Progress::Lost => {
                let reason = Reason::Unavailable { needed: self.needed(), answered: small(holders.tally.count()) };
                self.fail(reason, out);
            }
        }
    }

    /// Answers a strict read with what enough replicas hold.
    fn succeed_with_merge(&mut self, now: Tick, out: &mut Out) {
        let Some(Holders { merged, versions, .. }) = self.holders.as_deref() else { return };
        let (merged, versions) = (merged.clone(), *versions);
        self.succeed(now, merged, versions, out);
        self.repair_behind(out);
    }

    fn stored(&mut self, now: Tick, from: NodeId, out: &mut Out) {
        if !self.repairing.remove(&from) {
            return;
        }
        self.reports.repaired(from);
        if let Some(holders) = &mut self.holders {
            holders.tally.yes(from);
        }
        if !self.answered {
            self.conclude(now, out);
        }
    }

    fn lost(&mut self, now: Tick, node: NodeId, out: &mut Out) {
        self.repairing.remove(&node);
        self.tally.no(node);
        if let Some(holders) = &mut self.holders {
            holders.tally.no(node);
        }
        if self.answered {
            return;
        }
        self.ask(1, out);
        if self.holders.is_some() { self.conclude(now, out) } else { self.advance(now, out) }
    }

    fn hedge(&mut self, now: Tick, out: &mut Out) {
        if self.answered {
            return;
        }
        // A replica outside a local quorum can only bring what the session has seen.
        let awaits_session = self.holders.is_none() && self.tally.progress() == Progress::Met;
        let quorum = &self.plan.quorum;
        if self.unasked().any(|node| awaits_session || quorum.needed().includes(quorum.homes(), node)) {
            out.sometimes(Mark::Hedged);
            self.ask(1, out);
        }
        self.arm_hedge(now, out);
    }

    /// Sends the merge of all replies to each replica that answered with less.
    fn repair_behind(&mut self, out: &mut Out) {
        if self.agreed().is_some() {
            return;
        }
        let repair = self.repair();
        for node in repair.stale {
            out.sometimes(Mark::BackgroundRepair);
            self.reports.stale(node);
            self.send_repair(node, &repair.merged, out);
        }
    }

    fn succeed(&mut self, now: Tick, mut siblings: Siblings, versions: usize, out: &mut Out) {
        self.answered = true;
        let hides_expired = !self.plan.options.has(Defect::ExpiredRevived);
        if hides_expired {
            siblings.expire(self.plan.now_ms);
        }
        if versions > 1 {
            for node in self.repair().stale {
                self.reports.stale(node);
            }
        }
        let receipt = Receipt {
            level: self.plan.level,
            coordinator: self.plan.me,
            epoch: self.plan.epoch,
            needed: self.needed(),
            replicas: self.reports.list(),
            versions: small(versions),
            micros: self.reports.elapsed(now),
            hint_only: false,
            rounds: 0,
        };
        out.push(Effect::Finish(Ok(ReadAnswer { siblings, receipt })));
    }

    fn deadline(&mut self, now: Tick, out: &mut Out) {
        self.reports.deadline(now);
        let is_held = self.holders.as_ref().is_some_and(|holders| holders.tally.progress() == Progress::Met);
        if is_held && !self.answered {
            self.succeed_with_merge(now, out);
        }
        if !self.answered {
            let behind = self.holders.is_none() && self.tally.progress() == Progress::Met;
            let answered = self.holders.as_ref().map_or(self.tally.count(), |holders| holders.tally.count());
            let timed_out = Reason::TimedOut { needed: self.needed(), answered: small(answered) };
            self.fail(if behind { Reason::Behind } else { timed_out }, out);
        }
        self.over = true;
    }

    fn fail(&mut self, reason: Reason, out: &mut Out) {
        self.answered = true;
        self.over = true;
        out.push(Effect::Finish(Err(Failure { reason, outcome: Outcome::NotApplied, replicas: self.reports.list() })));
    }
}

fn small(count: usize) -> u8 {
    u8::try_from(count).unwrap_or(u8::MAX)
}

/// Whether a read has `found` less than its session has `seen`, and so must not answer yet.
#[must_use]
pub fn is_behind_session(found: &Context, seen: Option<&Context>, options: Options) -> bool {
    seen.is_some_and(|seen| !found.includes(seen)) && !options.has(Defect::SessionNotAwaited)
}

#[cfg(test)]
mod tests;
