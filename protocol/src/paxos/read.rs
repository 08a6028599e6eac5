//! Linearizable read: reads a Paxos register, usually without a round.
//!
//! **Promise.** The state returned was chosen before the answer, and no state chosen before the read began is newer.
//! Reads raise no ballots: they disturb neither writers nor each other.
//!
//! **Rules.**
//! - *Upon start*: ask a majority, this node first, one replica for the state and the others for its ballot.
//! - *Upon a majority of answers*: `m` is the highest ballot accepted among them, `S` its state.
//!   - An eventual write that `S` has not seen: fall back to a round, which absorbs it ([`Found::Round`]).
//!   - A transaction holds the key to change it, and may be committed: fall back to a round, which waits for that.
//!   - `m` known somewhere to be chosen, or accepted by a majority: answer. One round trip.
//!   - `m` proposed before the key's replicas last changed: fall back to a round. That a majority of them holds such a
//!     state does not prove that it was ever chosen.
//!   - Otherwise *repair*: send the same `m` and `S` to the replicas that lack it, and answer when a majority has
//!     accepted it. Two round trips. This is safe because the reader only repeats the proposer's `Accept`.
//! - *Upon a slow replica*: ask a further one. Once all were asked, repeat what is unanswered, with backoff. Do not ask
//!   again for a state that has arrived.
//! - *Upon a rejected repair*: a proposer is active. Wait a little and begin again; after two such tries fall back to a
//!   round. Fall back too if only a slow replica could complete the repair, since a round does without that replica.
//! - *Upon an answer*: tell the replicas that do not know it yet that `m` is chosen.
//!
//! **Invariant.** The reader compares a replica's eventual versions with `S`, never with that replica's accepted state,
//! which may have lost.
//!
//! Sources: Attiya, Bar-Noy, Dolev, *Sharing Memory Robustly in Message-Passing Systems* (1995): a reader writes back;
//! Charapko, Ailijiang, Demirbas, *Linearizable Quorum Reads in Paxos* (HotStorage'19), whose second phase this
//! replaces.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::NodeId;

use super::acceptor::Accepted;
use super::backoff::{BACKOFF_MICROS_MAX, backoff_micros, resend_micros};
use super::ballot::{Ballot, highest, is_proof};
use super::message::{PaxosReply, PaxosRequest, View};
use super::state::PaxosState;
use crate::api::failure::{Failure, Outcome, Reason, Receipt, ReplicaStatus};
use crate::defect::Defect;
use crate::ids::Tick;
use crate::machine::{Effect, Input, Outbox, Timer};
use crate::notes::Mark;
use crate::quorum::read::ReadPlan;
use crate::quorum::read::is_behind_session;
use crate::quorum::report::Reports;
use crate::quorum::tally::{Progress, Tally, shown_count};
use crate::replica::{ReplicaReply, ReplicaRequest};

/// Rejected repairs after which a read falls back to a round.
const REJECTED_MAX: u32 = 2;

/// The result of a linearizable read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::large_enum_variant, reason = "nearly every read finds a state, and a box would cost an allocation")]
pub enum Found {
    /// The key's state: chosen, and the newest.
    State {
        /// The state.
        state: PaxosState,
        /// Which replicas took part, and how.
        receipt: Receipt,
    },
    /// Consensus is needed: propose [`Change::Identity`](super::Change::Identity) and answer what that returns.
    Round,
}

/// The machine of one linearizable read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LinearizableRead {
    plan: ReadPlan,
    views: BTreeMap<NodeId, View>,
    /// Replicas whose answer counts.
    tally: Tally,
    /// Replicas that were asked for the state.
    asked_full: BTreeSet<NodeId>,
    /// Replicas that will not answer.
    lost: BTreeSet<NodeId>,
    repair: Option<Repair>,
    rejected: u32,
    resends: u32,
    reports: Reports,
    over: bool,
}

/// The second round trip of a read: bringing a majority to one accepted state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Repair {
    chosen: Accepted,
    holders: Tally,
    beaten: bool,
    /// Given up; the read begins again in a moment.
    over: bool,
}

type Out = Outbox<Result<Found, Failure>>;

impl LinearizableRead {
    /// Prepares a read that starts at `now`.
    #[must_use]
    pub fn new(plan: ReadPlan, now: Tick) -> Self {
        let homes = plan.quorum.homes().clone();
        Self {
            views: BTreeMap::new(),
            tally: plan.quorum.tally(plan.options),
            asked_full: BTreeSet::new(),
            lost: BTreeSet::new(),
            repair: None,
            rejected: 0,
            resends: 0,
            reports: Reports::new(homes, now),
            over: false,
            plan,
        }
    }

    /// Whether the read is over, so that no further input has any effect.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.over
    }

    /// Advances the read by one input.
    pub fn step(&mut self, now: Tick, input: Input, out: &mut Out) {
        if self.over {
            return;
        }
        match input {
            Input::Start => self.start(now, out),
            Input::Reply { from, reply: ReplicaReply::Paxos(reply) } => self.replied(now, from, *reply, out),
            Input::Reply { from, reply: ReplicaReply::Refused(refusal) } => {
                self.reports.refused(from, refusal, now);
                self.lost(now, from, out);
            }
            Input::PeerDown(node) => {
                self.reports.down(node, now);
                self.lost(now, node, out);
            }
            Input::Timer(Timer::Hedge) => self.hedge(now, out),
            Input::Timer(Timer::Resend) => self.resend(now, out),
            Input::Timer(Timer::Retry) => self.begin_again(now, out),
            Input::Timer(Timer::Deadline) => self.deadline(now, out),
            _ => {}
        }
    }

    fn replied(&mut self, now: Tick, from: NodeId, reply: PaxosReply, out: &mut Out) {
        match reply {
            PaxosReply::View(view) => self.viewed(now, from, view, out),
            PaxosReply::Accepted { ballot } => self.accepted(now, from, ballot, out),
            PaxosReply::Rejected(rejected) => self.rejected(now, from, rejected.ballot, out),
            PaxosReply::Dirty { ballot } => self.rejected(now, from, ballot, out),
            PaxosReply::Promised { .. } | PaxosReply::PromisedOwn { .. } | PaxosReply::Learned => {}
        }
    }

    fn start(&mut self, now: Tick, out: &mut Out) {
        for node in self.plan.down.clone() {
            self.reports.down(node, now);
            self.tally.no(node);
            self.lost.insert(node);
        }
        if self.tally.progress() == Progress::Lost {
            out.sometimes(Mark::Unreachable);
            let alive = small(shown_count(self.plan.quorum.homes(), |node| !self.plan.down.contains(&node)));
            return self.fail(Reason::Unreachable { needed: self.needed(), alive }, out);
        }
        out.push(Effect::SetTimer { timer: Timer::Deadline, at: self.plan.deadline });
        let unasked: Vec<NodeId> = self.unasked().collect();
        let asks_all = self.plan.options.awkward.ask_all_at_once;
        self.ask(if asks_all { unasked.len() } else { self.plan.quorum.fewest(&unasked) }, out);
        self.set_timer(Timer::Hedge, now.after(self.plan.hedge_after_micros), out);
    }

    /// Replicas that were not asked, in order of preference.
    fn unasked(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_unasked = |node: &NodeId| self.reports.status(*node) == Some(&ReplicaStatus::NotAsked);
        self.plan.preferred.iter().copied().filter(is_unasked)
    }

    fn has_unasked(&self) -> bool {
        self.unasked().next().is_some()
    }

    fn needed(&self) -> u8 {
        self.plan.quorum.needed().count()
    }

    /// Asks up to `count` further replicas. The very first replica asked must send its state too.
    fn ask(&mut self, count: usize, out: &mut Out) {
        let next: Vec<NodeId> = self.unasked().take(count).collect();
        for node in next {
            let full = self.asked_full.is_empty();
            self.ask_one(node, full, out);
        }
    }

    fn ask_one(&mut self, node: NodeId, full: bool, out: &mut Out) {
        self.reports.asked(node);
        if full {
            self.asked_full.insert(node);
        }
        self.send(node, PaxosRequest::Read { full }, out);
    }

    fn send(&self, to: NodeId, request: PaxosRequest, out: &mut Out) {
        out.push(Effect::Send { to, request: ReplicaRequest::Paxos { epoch: self.plan.epoch, request } });
    }

    fn set_timer(&self, timer: Timer, at: Tick, out: &mut Out) {
        if at < self.plan.deadline && !self.over {
            out.push(Effect::SetTimer { timer, at });
        }
    }

    /// Asks one more replica, because a replica is slow. After a rejected repair, falls back to a round.
    fn hedge(&mut self, now: Tick, out: &mut Out) {
        if self.repair.as_ref().is_some_and(|repair| repair.beaten && !repair.over) {
            // A round needs no silent replica: the one that has rejected takes a higher ballot.
            return self.finish(Found::Round, out);
        }
        let next = self.unasked().next();
        if let Some(node) = next {
            out.sometimes(Mark::Hedged);
            self.ask_one(node, self.newest().is_none(), out);
        }
        self.wait(now, out);
    }

    /// Waits to ask a further replica or, once all were asked, to ask again.
    fn wait(&self, now: Tick, out: &mut Out) {
        if self.has_unasked() {
            self.set_timer(Timer::Hedge, now.after(self.plan.hedge_after_micros), out);
        } else {
            let bytes = self.views.values().filter_map(|view| view.state.as_ref()).map(PaxosState::bytes).max();
            let wait = resend_micros(self.resends, self.plan.resend_micros, bytes.unwrap_or(0));
            self.set_timer(Timer::Resend, now.after(wait), out);
        }
    }

    /// Resends the unanswered requests, because a message may be lost.
    fn resend(&mut self, now: Tick, out: &mut Out) {
        self.resends += 1;
        if let Some(repair) = self.repair.as_ref().filter(|repair| !repair.over) {
            let open: Vec<NodeId> = repair.holders.open().collect();
            let accept = self.accept_message(repair);
            open.into_iter().for_each(|node| self.send(node, accept.clone(), out));
        } else if self.repair.is_some() {
            // The retry timer restarts the read.
        } else if self.tally.progress() == Progress::Met {
            self.asked_full.clear();
            self.advance(now, out);
        } else {
            let silent: Vec<NodeId> =
                self.plan.quorum.homes().iter().filter(|node| self.reports.is_waiting(*node)).collect();
            for node in silent {
                self.ask_one(node, self.newest().is_none(), out);
            }
        }
        self.wait(now, out);
    }

    fn viewed(&mut self, now: Tick, from: NodeId, mut view: View, out: &mut Out) {
        self.reports.answered(from, now);
        self.tally.yes(from);
        self.lost.remove(&from);
        if let Some(known) = self.views.get(&from).filter(|known| known.accepted >= view.accepted) {
            // A duplicate or reordered answer. Keep the known view, which stays true, and add the state if it lacks it.
            view = View {
                state: known.state.clone().or_else(|| view.state.filter(|_| known.accepted == view.accepted)),
                ..known.clone()
            };
        }
        self.views.insert(from, view);
        if self.repair.is_none() {
            self.advance(now, out);
        }
    }

    fn advance(&mut self, now: Tick, out: &mut Out) {
        match self.tally.progress() {
            Progress::Pending => return,
            Progress::Lost => return self.unavailable(self.tally.count(), out),
            Progress::Met => {}
        }
        let highest = highest(self.views.values().map(|view| view.accepted), self.plan.options);
        let Some(state) = self.state_of(highest) else { return self.fetch(highest, out) };
        if state.siblings.has_expired(self.plan.now_ms) && !self.plan.options.has(Defect::ExpiryNotAgreed) {
            // By another node's clock the value may have some time left: a round must agree that the value has expired.
            out.sometimes(Mark::ChainReadExpired);
            return self.finish(Found::Round, out);
        }
        if state.votes.blocks_reads(self.plan.options) {
            return self.finish(Found::Round, out);
        }
        let context = state.siblings.context();
        if self.views.values().any(|view| !state.siblings.known().includes(&view.known)) {
            out.sometimes(Mark::ChainReadDirty);
            return self.finish(Found::Round, out);
        }
        if is_behind_session(context, self.plan.seen.as_ref(), self.plan.options) {
            return self.ask_for_more(out);
        }
        let mut holders = self.plan.quorum.tally(self.plan.options);
        self.views.iter().filter(|(_, view)| view.accepted == highest).for_each(|(node, _)| holders.yes(*node));
        self.lost.iter().for_each(|node| holders.no(*node));
        let decided = self.views.values().any(|view| view.decided == highest);
        if !decided && !is_proof(highest, self.plan.since, self.plan.options) {
            out.sometimes(Mark::ChainReadContended);
            return self.finish(Found::Round, out);
        }
        let chosen = Accepted { ballot: highest, state };
        if decided || holders.progress() == Progress::Met || !self.writes_back() {
            out.sometimes(Mark::ChainReadFast);
            return self.succeed(now, &chosen, out);
        }
        self.begin_repair(now, Repair { chosen, holders, beaten: false, over: false }, out);
    }

    /// Whether the read writes the state that it returns back to the replicas.
    fn writes_back(&self) -> bool {
        !self.plan.options.has(Defect::ChainReadUnrepaired)
    }

    /// The newest state that a replica has reported, if the reader has it.
    fn newest(&self) -> Option<PaxosState> {
        self.state_of(self.views.values().map(|view| view.accepted).max()?)
    }

    fn state_of(&self, ballot: Ballot) -> Option<PaxosState> {
        if ballot.is_zero() {
            return Some(PaxosState::default());
        }
        self.views
            .values()
            .find(|view| view.accepted == ballot && view.state.is_some())
            .and_then(|view| view.state.clone())
    }

    /// Fetches the state from a replica that holds it. Nothing else need be asked: that replica's answer, or its
    /// failure, resumes the read.
    fn fetch(&mut self, ballot: Ballot, out: &mut Out) {
        let holders: Vec<NodeId> =
            self.views.iter().filter(|(_, view)| view.accepted == ballot).map(|(node, _)| *node).collect();
        if holders.iter().all(|node| !self.asked_full.contains(node))
            && let Some(holder) = holders.first()
        {
            self.asked_full.insert(*holder);
            self.send(*holder, PaxosRequest::Read { full: true }, out);
        }
    }

    /// Asks a further replica, because the session has seen more than a majority shows: a write at a weaker level that
    /// has not reached that majority.
    fn ask_for_more(&mut self, out: &mut Out) {
        out.sometimes(Mark::SessionBehind);
        if self.has_unasked() {
            self.ask(1, out);
        } else if !self.reports.any_waiting() {
            self.fail(Reason::Behind, out);
        }
    }

    fn begin_repair(&mut self, now: Tick, repair: Repair, out: &mut Out) {
        let accept = self.accept_message(&repair);
        let lacking: Vec<NodeId> = repair.holders.open().collect();
        self.repair = Some(repair);
        for node in lacking {
            if self.views.contains_key(&node) {
                self.reports.stale(node);
            } else {
                self.reports.asked(node);
            }
            self.send(node, accept.clone(), out);
        }
        self.conclude(now, out);
    }

    fn accept_message(&self, repair: &Repair) -> PaxosRequest {
        PaxosRequest::Accept { proposal: repair.chosen.clone().into(), next: None, clean: false }
    }

    fn accepted(&mut self, now: Tick, from: NodeId, ballot: Ballot, out: &mut Out) {
        if let Some(repair) = self.repair.as_mut().filter(|repair| repair.chosen.ballot == ballot) {
            repair.holders.yes(from);
            self.reports.answered(from, now);
            self.reports.repaired(from);
            self.conclude(now, out);
        }
    }

    fn rejected(&mut self, now: Tick, from: NodeId, ballot: Ballot, out: &mut Out) {
        if let Some(repair) = self.repair.as_mut().filter(|repair| repair.chosen.ballot == ballot) {
            repair.holders.no(from);
            let is_first = !std::mem::replace(&mut repair.beaten, true);
            if is_first && repair.holders.progress() == Progress::Pending {
                self.set_timer(Timer::Hedge, now.after(self.plan.hedge_after_micros), out);
            }
            self.reports.answered(from, now);
            self.conclude(now, out);
        }
    }

    fn conclude(&mut self, now: Tick, out: &mut Out) {
        let Some(repair) = self.repair.as_mut().filter(|repair| !repair.over) else { return };
        match repair.holders.progress() {
            Progress::Pending => {}
            Progress::Met => {
                let chosen = repair.chosen.clone();
                out.sometimes(Mark::ChainReadRepaired);
                self.succeed(now, &chosen, out);
            }
            Progress::Lost if repair.beaten => {
                repair.over = true;
                self.beaten(now, out);
            }
            Progress::Lost => {
                let answered = repair.holders.count();
                self.unavailable(answered, out);
            }
        }
    }

    /// Handles a rejection: a proposer is at work, and may be done a moment later.
    fn beaten(&mut self, now: Tick, out: &mut Out) {
        self.rejected += 1;
        if self.rejected > REJECTED_MAX {
            out.sometimes(Mark::ChainReadContended);
            return self.finish(Found::Round, out);
        }
        let left = self.plan.deadline.since(now);
        let base = BACKOFF_MICROS_MAX.min(self.plan.hedge_after_micros / 4);
        let wait = backoff_micros(self.rejected, base, left, now.0 ^ self.plan.me.0);
        out.push(Effect::SetTimer { timer: Timer::Retry, at: now.after(wait) });
    }

    /// Asks all reachable replicas again. The earlier answers are still valid, but a newer state is on its way.
    fn begin_again(&mut self, now: Tick, out: &mut Out) {
        if self.repair.take().is_none() {
            return;
        }
        self.views.clear();
        self.asked_full.clear();
        self.recount();
        let homes: Vec<NodeId> = self.plan.preferred.iter().copied().filter(|node| !self.lost.contains(node)).collect();
        homes.into_iter().for_each(|node| self.ask_one(node, true, out));
        self.advance(now, out);
    }

    fn lost(&mut self, now: Tick, node: NodeId, out: &mut Out) {
        self.lost.insert(node);
        if let Some(repair) = &mut self.repair {
            repair.holders.no(node);
            return self.conclude(now, out);
        }
        // The lost replica's earlier answer is of no use if its state is still needed.
        self.views.remove(&node);
        self.asked_full.remove(&node);
        self.recount();
        if self.has_unasked() {
            self.ask(1, out);
        }
        self.advance(now, out);
    }

    fn recount(&mut self) {
        self.tally = self.plan.quorum.tally(self.plan.options);
        self.views.keys().for_each(|node| self.tally.yes(*node));
        self.lost.iter().for_each(|node| self.tally.no(*node));
    }

    fn succeed(&mut self, now: Tick, chosen: &Accepted, out: &mut Out) {
        let versions = self.views.values().map(|view| view.accepted).collect::<BTreeSet<_>>().len();
        self.send_learn(chosen, out);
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
        self.finish(Found::State { state: chosen.state.clone(), receipt }, out);
    }

    /// Sends `Learn` to the replicas that answered and do not know that the state is chosen.
    fn send_learn(&self, chosen: &Accepted, out: &mut Out) {
        if chosen.ballot.is_zero() || !self.writes_back() {
            return;
        }
        for node in self.plan.quorum.homes().iter() {
            let view = self.views.get(&node);
            let repaired = self.repair.as_ref().is_some_and(|repair| repair.holders.has(node));
            let holds = repaired || view.is_some_and(|view| view.accepted == chosen.ballot);
            let knows = view.is_some_and(|view| view.decided >= chosen.ballot);
            if !knows && (holds || view.is_some()) {
                let state = (!holds).then(|| chosen.state.clone());
                self.send(node, PaxosRequest::Learn { ballot: chosen.ballot, state: state.map(Box::new) }, out);
            }
        }
    }

    fn unavailable(&mut self, answered: usize, out: &mut Out) {
        self.fail(Reason::Unavailable { needed: self.needed(), answered: small(answered) }, out);
    }

    fn deadline(&mut self, now: Tick, out: &mut Out) {
        self.reports.deadline(now);
        let answered = self.repair.as_ref().map_or(self.tally.count(), |repair| repair.holders.count());
        self.fail(Reason::TimedOut { needed: self.needed(), answered: small(answered) }, out);
    }

    fn finish(&mut self, found: Found, out: &mut Out) {
        self.over = true;
        out.push(Effect::Finish(Ok(found)));
    }

    fn fail(&mut self, reason: Reason, out: &mut Out) {
        self.over = true;
        out.push(Effect::Finish(Err(Failure { reason, outcome: Outcome::NotApplied, replicas: self.reports.list() })));
    }
}

fn small(count: usize) -> u8 {
    u8::try_from(count).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests;
