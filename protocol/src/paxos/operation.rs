//! Paxos operations: what a client asks of a register, and how the proposer evaluates it.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::confirmed::Confirmations;
use super::dedup::{DedupTable, Lookup, Recorded};
use super::state::{Authorship, Change, Effect, Inapplicable, PaxosState, Token};
use crate::api::failure::{Failure, Outcome, Reason, Receipt};
use crate::defect::Defect;
use crate::ids::{OpId, Tick};
use crate::options::Options;
use crate::pages::Pager;
use crate::transaction::votes;
use crate::transaction::votes::{RoundStatus, Transaction};
use crate::version::context::Context;

/// How far ahead of a node's clock an operation may have been issued, in milliseconds. A later operation would raise
/// the horizon of the tables that forget it, and honest operations would then be refused. An issue time right after the
/// horizon is allowed, because it hardly raises the horizon.
pub const ISSUED_AHEAD_MS_MAX: u64 = 60_000;

/// The number by which a proposer's driver identifies one of the proposer's operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// An operation that a client asks of a Paxos register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    /// The change to apply to the key.
    pub change: Change,
    /// The operation id; absent if the change is safe to repeat.
    pub op: Option<OpId>,
    /// An earlier attempt may have been sent.
    pub tainted: bool,
    /// The latest tick at which the operation must be answered.
    pub deadline: Tick,
}

/// The outcome of an operation on a Paxos register.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Decision {
    /// The operation changed the state, or had nothing to change.
    Applied {
        /// The state's version right after the operation.
        token: Token,
        /// The result of the operation's function.
        result: Option<Bytes>,
    },
    /// The key has voted yes, and is held until the outcome.
    Voted {
        /// The state's version after the commit.
        token: Token,
        /// The result of the function that the transaction applies to this key.
        result: Option<Bytes>,
        /// The transaction, as the key knows it.
        to: Arc<Transaction>,
    },
    /// The operation's expectation did not hold.
    Conflict {
        /// The version that was compared with.
        token: Token,
        /// The values at the version that was compared with. Absent when the failure was recorded earlier: the current
        /// values could equal what was expected.
        current: Option<Vec<Bytes>>,
        /// Whether every later attempt gets the same answer. An unrecorded failure says nothing about later attempts.
        recorded: bool,
    },
    /// The operation's function did not apply to the key's value.
    Inapplicable {
        /// Why the function does not apply.
        why: Inapplicable,
        /// Whether every later attempt gets the same answer, as for a conflict.
        recorded: bool,
    },
    /// The operation was resolved as aborted, and will never be applied.
    Settled,
    /// The state contains a later operation of the same request slot: this attempt did nothing.
    Superseded,
    /// The operation is older than the key remembers: this attempt did nothing.
    TooOld {
        /// The latest issue time that the key refuses, in milliseconds since 1970.
        horizon_ms: u64,
    },
    /// The operation's issue time is too far in the future: this attempt did nothing.
    TooNew,
    /// Too many clients change the key at once for the key to remember this operation: this attempt did nothing.
    Crowded,
}

/// A successful answer: a majority holds the state that it reports.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Done {
    /// The outcome of the operation.
    pub decision: Decision,
    /// The state right after the operation. For a duplicate, the state in which the proposer found it.
    pub state: PaxosState,
    /// The context for the operation's client. Empty when the state is later than the operation's own.
    pub context: Context,
    /// This attempt or an earlier one may have sent a replica a state that contains the operation. If this attempt did
    /// nothing, the outcome is then unknown.
    pub sent: bool,
    /// Which replicas took part, and how.
    pub receipt: Receipt,
}

/// The answer to one operation, with the operation's ticket.
pub type Answer = (Ticket, Result<Box<Done>, Failure>);

/// The result of applying one operation to a state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Step {
    pub(super) decision: Decision,
    pub(super) next: PaxosState,
    pub(super) context: Context,
    /// Whether the operation failed. A failure needs no record if it is a first attempt, alone in its round, on a
    /// chosen state.
    pub(super) is_failure: bool,
    /// Whether the state already contained the operation.
    pub(super) is_found: bool,
}

impl Done {
    /// Returns whether the operation may have had an effect, given the decision that this attempt did nothing.
    #[must_use]
    pub fn outcome_of_nothing(&self) -> Outcome {
        if self.sent { Outcome::Unknown } else { Outcome::NotApplied }
    }

    /// The failure for the client, unless the change was applied or met a conflict.
    #[must_use]
    pub fn failure(&self) -> Option<Failure> {
        let (reason, outcome) = match self.decision {
            Decision::Applied { .. } | Decision::Conflict { .. } => return None,
            // Only if the operation uses the id of a transaction.
            Decision::Voted { .. } => (Reason::Held, Outcome::Unknown),
            // A retry's failure is recorded, so the failure holds for every attempt.
            Decision::Inapplicable { why, .. } => (Reason::Inapplicable { why }, Outcome::NotApplied),
            Decision::Settled => (Reason::Settled, Outcome::NotApplied),
            _ => (self.decision.refusal()?, self.outcome_of_nothing()),
        };
        Some(Failure { reason, outcome, replicas: self.receipt.replicas.clone() })
    }
}

impl Operation {
    /// Evaluates the operation alone in a round. Returns `None` if the operation waits for a transaction. This is for
    /// models, in which a key is one state.
    #[must_use]
    pub fn alone(
        &self,
        state: &PaxosState,
        author: Authorship,
        confirmed: &dyn Confirmations,
        options: Options,
    ) -> Option<(PaxosState, Decision)> {
        let mut state = state.clone();
        state.votes.prune(confirmed);
        let step = (!self.waits(&state, RoundStatus::default(), options))
            .then(|| self.evaluate(state, author, confirmed, options, &Pager::none()))?;
        Some((step.next, step.decision))
    }

    /// Whether the operation has to wait for a transaction.
    pub(super) fn waits(&self, state: &PaxosState, round: RoundStatus, options: Options) -> bool {
        votes::waits(state, &self.change, self.op.as_ref(), round, options)
    }

    /// Evaluates the operation. The caller has absorbed the eventual versions into the state, and pruned its table.
    pub(super) fn evaluate(
        &self,
        mut state: PaxosState,
        author: Authorship,
        confirmed: &dyn Confirmations,
        options: Options,
        pager: &Pager<'_>,
    ) -> Step {
        let Some(op) = &self.op else { return self.anonymous(state, author, pager) };
        let nothing =
            |decision, next| Step { decision, next, context: Context::empty(), is_failure: false, is_found: false };
        if let Some(decision) = votes::step(&mut state, (&self.change, op), author, options, pager) {
            return nothing(decision, state);
        }
        let uses_table = self.change != Change::Settle || !options.has(Defect::SettledByLooking);
        let deduplicates = uses_table && !options.has(Defect::RetryAppliedTwice);
        let lookup = look_up(&state.once, op, confirmed);
        let is_found = matches!(lookup, Lookup::Known(_));
        if deduplicates && let Some(decision) = known(&state.once, lookup) {
            return Step { is_found, ..nothing(decision, state) };
        }
        if is_too_new(&state.once, op, author) {
            return nothing(Decision::TooNew, state);
        }
        let author = Authorship { op: Some(*op), ..author };
        // Only one state has the table, or it would be copied for each operation.
        let once = std::mem::take(&mut state.once);
        let fence_holds = !options.has(Defect::FenceDeleted) || state.fence.is_none() || state.siblings.has_value();
        let checks_fence = fence_holds && !options.has(Defect::FenceIgnored);
        let change = if checks_fence { &self.change } else { self.change.without_fence() };
        // A recorded operation begins the register if necessary, even if it changes nothing.
        let (mut next, effect) = state.begun(author.ballot).apply(change, author, pager);
        let (recorded, decision) = self.decide(&next, effect, pager);
        next.once = once;
        if uses_table && let Err(_full) = next.once.record(op, recorded, author.hlc.ms()) {
            return nothing(Decision::Crowded, PaxosState { once: next.once, ..state });
        }
        let is_failure = matches!(decision, Decision::Conflict { .. } | Decision::Inapplicable { .. });
        Step { decision, context: next.siblings.context().clone(), next, is_failure, is_found: false }
    }

    /// The table entry and the answer for an effect.
    fn decide(&self, next: &PaxosState, effect: Effect, pager: &Pager<'_>) -> (Recorded, Decision) {
        let token = next.token();
        match effect {
            _ if self.change == Change::Settle => (Recorded::Settled, Decision::Settled),
            Effect::Applied(result) => {
                (Recorded::Applied { token, result: result.clone() }, Decision::Applied { token, result })
            }
            Effect::CasFailed => {
                let current = Some(next.whole_values(pager));
                (Recorded::CasFailed { token }, Decision::Conflict { token, current, recorded: true })
            }
            Effect::Inapplicable(why) => (Recorded::Inapplicable(why), Decision::Inapplicable { why, recorded: true }),
        }
    }

    fn anonymous(&self, state: PaxosState, author: Authorship, pager: &Pager<'_>) -> Step {
        let (next, effect) = state.apply(&self.change, author, pager);
        let decision = self.decide(&next, effect, pager).1.unrecorded();
        Step { decision, context: next.siblings.context().clone(), next, is_failure: false, is_found: false }
    }

    /// Returns whether an operation that is given up may have had an effect. `sent` says that a state containing the
    /// operation was sent to a replica.
    pub(super) fn outcome(&self, sent: bool, options: Options) -> Outcome {
        let has_effect = self.op.is_some() || matches!(self.change, Change::Cas { .. });
        let may_have_effect = has_effect && (self.tainted || sent);
        if may_have_effect && !options.has(Defect::DefiniteFailureAfterAccept) {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        }
    }
}

fn look_up(once: &DedupTable, op: &OpId, confirmed: &dyn Confirmations) -> Lookup {
    match once.look(op) {
        // The client has confirmed the operation, so this copy must not be applied.
        Lookup::New if confirmed.covers(op) => Lookup::Superseded,
        verdict => verdict,
    }
}

/// The answer to an operation that is not new to the table.
pub(crate) fn known(once: &DedupTable, lookup: Lookup) -> Option<Decision> {
    match lookup {
        Lookup::Known(recorded) => Some(decision_of(recorded)),
        Lookup::Superseded => Some(Decision::Superseded),
        Lookup::TooOld => Some(Decision::TooOld { horizon_ms: once.horizon_ms() }),
        Lookup::New => None,
    }
}

pub(crate) fn is_too_new(once: &DedupTable, op: &OpId, author: Authorship) -> bool {
    op.issued_ms > author.hlc.ms().max(once.horizon_ms()).saturating_add(ISSUED_AHEAD_MS_MAX)
}

fn decision_of(recorded: Recorded) -> Decision {
    match recorded {
        Recorded::Applied { token, result } => Decision::Applied { token, result },
        Recorded::CasFailed { token } => Decision::Conflict { token, current: None, recorded: true },
        Recorded::Inapplicable(why) => Decision::Inapplicable { why, recorded: true },
        Recorded::Settled => Decision::Settled,
    }
}

impl Decision {
    /// Returns why this attempt did nothing, if the decision says no more than that.
    #[must_use]
    pub fn refusal(&self) -> Option<Reason> {
        match *self {
            Self::Superseded => Some(Reason::Superseded),
            Self::TooOld { horizon_ms } => Some(Reason::OpIdTooOld { horizon_ms }),
            Self::TooNew => Some(Reason::OpIdTooNew),
            Self::Crowded => Some(Reason::Overloaded),
            _ => None,
        }
    }

    /// Whether the new state contains the operation, so that other proposers may find the operation there.
    pub(super) fn is_contained(&self) -> bool {
        self.refusal().is_none()
    }

    /// Returns the decision without the claim that it was recorded.
    #[must_use]
    pub(super) fn unrecorded(self) -> Self {
        match self {
            Self::Conflict { token, current, .. } => Self::Conflict { token, current, recorded: false },
            Self::Inapplicable { why, .. } => Self::Inapplicable { why, recorded: false },
            other => other,
        }
    }

    /// Returns the decision with `token` as the version of a conflict. Other decisions are unchanged.
    #[must_use]
    pub(super) fn at(self, token: Token) -> Self {
        match self {
            Self::Conflict { current, recorded, .. } => Self::Conflict { token, current, recorded },
            other => other,
        }
    }
}
