//! Paxos proposer's queue: the order of operations, batching, and waiting for transactions.
//!
//! The rules of this module only ensure progress. Safety never depends on a clock here.
//!
//! **Rules.**
//! - *Upon a round that has answered many callers*: wait a moment for them to ask again. A round costs as much as
//!   dozens of the operations in it, so one full round is faster than two half ones. But if many operations arrive
//!   during each round, waiting gains little, so only a few rounds wait.
//! - Polls and outcomes go first. A request to vote goes before those of younger transactions.
//! - *Upon a round after which all operations still wait for the key*: run no further one until something else comes,
//!   or a while has passed: the outcome may have gone to another node.
//! - *Upon a transaction that has blocked operations for long*: ask for its recovery. The time-out is short if an older
//!   transaction waits for it, so a deadlock ends soon.
//! - *Upon an old vote of a committed transaction*: ask for recovery too. No node has reported it as finished.

use std::sync::Arc;

use super::{Out, Phase, Proposer, Waiting};
use crate::defect::Defect;
use crate::ids::{OpId, Tick};
use crate::notes::Mark;
use crate::pages::Pager;
use crate::paxos::Expect;
use crate::paxos::confirmed::Confirmations;
use crate::paxos::dedup::YOUNG_MS;
use crate::paxos::operation::{Decision, Operation, Step, Ticket};
use crate::paxos::state::{Authorship, Change, Function, PaxosState};
use crate::replica::record::WriteMode;
use crate::transaction::log::Tail;
use crate::transaction::votes::{RoundStatus, Transaction, Votes};
use crate::version::siblings::Siblings;

/// The bytes of new pages after which a round takes no further operation.
const ROUND_PAGES_BYTES_MAX: usize = 2 << 20;

/// The number of callers that a round must answer so that the next round waits for their next operations.
const GATHER_FROM: usize = 16;

/// The longest wait for a batch: in round durations, and in microseconds.
const GATHER_ROUNDS_MAX: u64 = 2;
const GATHER_MICROS_MAX: u64 = 10_000;

/// While many operations arrive during each round, only the first `CROWDED_TRIES` of every `CROWDED_ROUNDS` rounds wait
/// for a batch.
const CROWDED_TRIES: u8 = 3;
const CROWDED_ROUNDS: u8 = 128;

/// How many round durations a transaction may block an older transaction (this constant), and any other operation
/// (`TIMEOUT_ROUNDS`).
const TIMEOUT_ROUNDS_OF_OLDER: u64 = 3;
const TIMEOUT_ROUNDS: u64 = 30;

/// The bounds of the time-out of a wait for a transaction, in microseconds. The lower bound does not apply if an older
/// transaction waits. That bound gives the key's holder time to get through the queue of a busy key.
const TIMEOUT_MICROS_MIN: u64 = 250_000;
const TIMEOUT_MICROS_MAX: u64 = 500_000;

/// The number of round durations after which the proposer reads a held key again.
const REREAD_AFTER_ROUNDS: u64 = 8;

/// Work that a proposer has found but cannot do, because it involves other keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RecoveryJob {
    /// Poll the keys of a transaction, and tell them the outcome.
    Settle(Arc<Transaction>),
    /// Poll the keys of a transaction and tell them the outcome, even if the transaction's coordinator is at work. An
    /// older transaction waits for this one, perhaps in a deadlock.
    Wound(Arc<Transaction>),
    /// Copy or delete chunks of the log whose tail this key is.
    CompactLog,
}

/// A proposer's record of the transactions that hold its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Holders {
    /// The votes after the last round.
    votes: Votes,
    /// The tick since which each transaction has blocked an operation.
    blocking_since: Vec<(OpId, Tick)>,
    recovery_jobs: Vec<RecoveryJob>,
}

impl Holders {
    /// Whether an operation waits for a transaction. A read still does during the round that releases the key.
    pub(super) fn have_delayed(&self, waiting: &Waiting) -> bool {
        waiting.is_blocked || (waiting.operation.change == Change::Identity && !self.blocking_since.is_empty())
    }
}

impl Waiting {
    fn transaction(&self) -> Option<&Transaction> {
        if let Change::Vote(transaction, _) = &self.operation.change { Some(transaction) } else { None }
    }

    pub(super) fn ends_transaction(&self) -> bool {
        self.operation.change.ends_transaction()
    }
}

impl Proposer {
    /// Takes the recovery jobs found since the last call.
    pub fn take_recovery_jobs(&mut self) -> Vec<RecoveryJob> {
        std::mem::take(&mut self.holders.recovery_jobs)
    }

    pub(super) fn enqueue(&mut self, new: Waiting) {
        let index = match new.transaction() {
            _ if new.ends_transaction() => Some(0),
            Some(new) => self.queue.iter().position(|other| other.transaction().is_some_and(|it| new.is_older(it))),
            None => None,
        };
        self.queue.insert(index.unwrap_or(self.queue.len()), new);
    }

    /// Whether the batch is complete. The end of a transaction does not wait for a batch.
    pub(super) fn has_gathered(&self) -> bool {
        let is_urgent = || self.queue.front().is_some_and(Waiting::ends_transaction);
        matches!(self.phase, Phase::Gathering(callers) if self.queue.len() >= callers || is_urgent())
    }

    /// The wait for a batch or a held key is over.
    pub(super) fn stop_waiting(&mut self, now: Tick, out: &mut Out) {
        match self.phase {
            // Only a first phase shows what other proposers have done.
            Phase::Blocked => self.promised_next = None,
            Phase::Gathering(_) => {}
            _ => return,
        }
        self.begin(now, out);
    }

    /// Whether an operation takes part in the present round: earlier promises may lack writes that it must see.
    pub(super) fn takes(&self, waiting: &Waiting) -> bool {
        let joins = self.plan.write_mode == WriteMode::LinOnly || self.plan.options.has(Defect::OldRoundJoined);
        waiting.rounds > 0 || joins || waiting.ends_transaction()
    }

    /// Whether no operation of the present round reads the key's values.
    pub(super) fn only_ends_transactions(&self) -> bool {
        self.queue.iter().filter(|waiting| self.takes(waiting)).all(Waiting::ends_transaction)
    }

    /// Whether the outcome of a transaction is applied before the eventual versions that came after its vote.
    pub(super) fn outcome_goes_first(&self) -> bool {
        !self.plan.options.has(Defect::OutcomeReplacesLater)
    }

    /// Whether the round absorbs a replica's eventual view. It must, for every kind of operation and view.
    pub(super) fn absorbs(&self, base: &PaxosState, view: &Siblings) -> bool {
        let before_changes = !self.plan.options.has(Defect::AbsorbedAfterChange);
        let before_votes = !self.plan.options.has(Defect::VoteTakesNothingIn);
        let for_removals = !self.plan.options.has(Defect::AbsorbedWithoutContext);
        (before_changes || self.queue.iter().all(|waiting| waiting.operation.change == Change::Identity))
            && (before_votes || self.queue.iter().all(|waiting| waiting.transaction().is_none()))
            && (for_removals || view.value_dots().any(|dot| !base.siblings.context().covers(dot)))
    }

    /// Returns the time by which the round expires values. No value expires for a bulk transaction that has read this
    /// very version: no operation has seen the value expire, so it is as if the vote had held the key since that read.
    /// Otherwise a transaction over thousands of expiring keys would never commit.
    pub(super) fn expiry_ms(&self, state: &PaxosState, now_ms: u64) -> u64 {
        let has_read_it = |waiting: &Waiting| match &waiting.operation.change {
            Change::Vote(transaction, part) => {
                transaction.is_bulk() && part.expect == Some(Expect::Token(state.token()))
            }
            _ => false,
        };
        if self.queue.iter().all(has_read_it) { 0 } else { now_ms }
    }

    /// Returns the state to apply operations to, and whether that state is behind `fresh`. `fresh` is `found` after
    /// absorption and expiry.
    pub(super) fn newest<'a>(&self, found: &'a PaxosState, fresh: &'a PaxosState) -> (&'a PaxosState, bool) {
        let is_held = found.votes.is_held() && !self.plan.options.has(Defect::AbsorbedWhileHeld);
        let is_frozen = if self.only_ends_transactions() { self.outcome_goes_first() } else { is_held };
        if is_frozen { (found, found.seq != fresh.seq) } else { (fresh, false) }
    }

    /// Prunes the deduplication table, and applies in order the round's operations that need not wait. `is_behind`: the
    /// state lacks an eventual version, or has a value that has expired at `now_ms`.
    pub(super) fn evaluate(
        &mut self,
        (base, is_behind): (&PaxosState, bool),
        (author, now_ms): (Authorship, u64),
        confirmed: &dyn Confirmations,
        out: &mut Out,
        pager: &Pager<'_>,
    ) -> (PaxosState, Vec<(Ticket, Step)>) {
        let (mut state, options) = (base.clone(), self.plan.options);
        let pruned = state.once.make_room(author.hlc.ms(), confirmed, options);
        state.votes.prune(confirmed);
        let (pruned_table, made_before) = (state.once.clone(), pager.made_bytes());
        let mut steps = Vec::with_capacity(self.queue.len());
        let is_shared = self.queue.iter().filter(|waiting| self.takes(waiting)).count() > 1;
        let mut round = RoundStatus { is_behind, is_queued: false };
        for index in 0..self.queue.len() {
            // Later operations wait for the next round, so that its new pages fit into a message.
            let has_room = pager.made_bytes() - made_before <= ROUND_PAGES_BYTES_MAX;
            let takes_part = has_room && self.takes(&self.queue[index]);
            let waiting = &mut self.queue[index];
            let is_waiting_read = waiting.is_blocked && waiting.operation.change == Change::Identity;
            let checks_holders = !is_waiting_read || !options.has(Defect::ReadNotRepeated);
            waiting.is_blocked = takes_part && checks_holders && waiting.operation.waits(&state, round, options);
            round.is_queued |= waiting.is_blocked;
            if !takes_part || waiting.is_blocked {
                continue;
            }
            let ends = matches!(waiting.operation.change, Change::End { .. });
            // A register that is in use does not end. Its end would share a dot with a register that began in the same
            // round.
            let idle = (is_shared && ends).then(|| Operation { change: Change::Identity, ..waiting.operation.clone() });
            let seq = state.seq;
            let mut step =
                idle.as_ref().unwrap_or(&waiting.operation).evaluate(state, author, confirmed, options, pager);
            state = step.next.clone();
            if state.seq != seq {
                // Settle the collection's form at once, so that a vote finds the same form as its outcome will.
                state.siblings.settle(pager);
            }
            if matches!(waiting.operation.change, Change::Identity | Change::Vote(..)) {
                // The operation's caller reads this state, which perhaps no replica will ever store.
                step.next.siblings.carry_new(pager);
            }
            round.is_behind |= waiting.ends_transaction() && state.siblings.has_expired(now_ms);
            // All operations share the round's table, to avoid copies.
            step.next.once = base.once.clone();
            steps.push((waiting.ticket, step));
        }
        let has_ended = state.is_initial() && !base.is_initial();
        if state.once == pruned_table && !has_ended && !self.refuses_for_ever(&steps) {
            // Run no round only to shrink the table.
            state.once = base.once.clone();
        } else {
            for (slots, mark) in [(pruned.confirmed, Mark::OnceConfirmed), (pruned.forgotten, Mark::OnceForgotten)] {
                if slots > 0 {
                    out.sometimes(mark);
                }
            }
        }
        for (_, step) in &mut steps {
            step.next.once = state.once.clone();
        }
        state.versions_mut().for_each(|version| version.carry_new(pager));
        if pager.has_failed() {
            return (state, steps);
        }
        let is_old = |since_ms: u64| author.hlc.ms().abs_diff(since_ms) > YOUNG_MS;
        let old = state.votes.iter().filter(|vote| !vote.holds() && is_old(vote.hlc.ms()));
        self.holders.recovery_jobs.extend(old.map(|vote| RecoveryJob::Settle(Arc::clone(&vote.transaction))));
        self.holders.votes = state.votes.clone();
        (state, steps)
    }

    /// Whether a transaction gets `TooOld`. That counts as a no, so the horizon must be chosen first. Another proposer
    /// may forget other request slots, and would let the transaction vote.
    pub(super) fn refuses_for_ever(&self, steps: &[(Ticket, Step)]) -> bool {
        let asks =
            |waiting: &Waiting| matches!(waiting.operation.change, Change::Vote(..) | Change::Poll | Change::Settle);
        let mut forgotten = steps.iter().filter(|(_, step)| matches!(step.decision, Decision::TooOld { .. }));
        forgotten.any(|(ticket, _)| self.queue.iter().any(|waiting| waiting.ticket == *ticket && asks(waiting)))
    }

    /// Asks for log compaction if these client operations have left a log with chunks to copy or delete.
    pub(super) fn request_log_compaction(&mut self, steps: &[(Ticket, Step)]) {
        let may_push = |waiting: &Waiting| {
            let Operation { change, op, .. } = &waiting.operation;
            let changes =
                matches!(change, Change::Modify(Function::Log(_)) | Change::Vote(..) | Change::Outcome { .. });
            op.is_some() && changes
        };
        let tail = || Tail::of(&steps.last()?.1.next.values().next()?);
        if self.queue.iter().any(may_push) && tail().is_some_and(|tail| tail.needs_compaction(self.plan.options)) {
            self.holders.recovery_jobs.push(RecoveryJob::CompactLog);
        }
    }

    /// Begins the next round after a round has ended, or waits for a batch or for a transaction.
    pub(super) fn schedule_next_round(&mut self, now: Tick, (answered, round_micros): (usize, u64), out: &mut Out) {
        let is_blocked = |waiting: &Waiting| waiting.is_blocked;
        let Holders { votes, blocking_since, recovery_jobs } = &mut self.holders;
        blocking_since.retain(|(id, _)| votes.blocking().any(|vote| vote.transaction.id == *id));
        if answered >= GATHER_FROM {
            self.crowded = if self.queue.len() >= answered / 4 { (self.crowded + 1) % CROWDED_ROUNDS } else { 0 };
        }
        if answered >= GATHER_FROM
            && self.crowded <= CROWDED_TRIES
            && votes.blocking().next().is_none()
            && !self.queue.iter().any(Waiting::ends_transaction)
        {
            self.phase = Phase::Gathering(answered + self.queue.len());
            return self.timers.wake_at(now.after(GATHER_MICROS_MAX.min(GATHER_ROUNDS_MAX * round_micros)), out);
        }
        if !self.queue.iter().any(is_blocked) || votes.blocking().next().is_none() {
            return self.begin(now, out);
        }
        let round = round_micros.max(self.plan.rtt_micros);
        // Between regions, a few rounds may take longer than the upper bound.
        let timeout_max = TIMEOUT_MICROS_MAX.max(TIMEOUT_ROUNDS_OF_OLDER * self.plan.rtt_micros);
        let mut wake = now.after(timeout_max.min(REREAD_AFTER_ROUNDS * round));
        for holder in votes.blocking().map(|vote| &vote.transaction) {
            let since = blocking_since.iter().find(|(id, _)| *id == holder.id).map(|(_, since)| *since);
            blocking_since.extend(since.is_none().then_some((holder.id, now)));
            let is_older = |waiting: &Waiting| waiting.transaction().is_some_and(|it| it.is_older(holder));
            let wounds = self.queue.iter().any(is_older);
            let timeout = match wounds {
                true => TIMEOUT_ROUNDS_OF_OLDER * round,
                false => TIMEOUT_MICROS_MIN.max(TIMEOUT_ROUNDS * round),
            };
            let due = since.unwrap_or(now).after(timeout_max.min(timeout));
            if due <= now {
                let job = if wounds { RecoveryJob::Wound } else { RecoveryJob::Settle };
                recovery_jobs.push(job(Arc::clone(holder)));
            } else {
                wake = wake.min(due);
            }
        }
        if self.queue.iter().all(is_blocked) {
            self.phase = Phase::Blocked;
            self.timers.wake_at(wake, out);
        } else {
            self.begin(now, out);
        }
    }
}
