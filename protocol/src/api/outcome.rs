//! Outcome queries: a client finds out whether its operation was applied.
//!
//! **Promise.** A query does not affect the operation. A client can also *resolve* the operation: if it was not applied
//! so far, it then never will be. The outcome of an eventual write stays unknown if no live version has its id: the
//! write may have been replaced, or may still arrive.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::OpId;
use crate::api::failure::Reason;
use crate::paxos::dedup::{Lookup, Recorded};
use crate::paxos::operation::{Decision, Done};
use crate::paxos::state::Inapplicable;
use crate::paxos::{Confirmations, PaxosState, Token};

const APPLIED_EVENTUALLY: OutcomeReply = OutcomeReply::Applied { token: None, result: None };

/// The outcome of an operation, as an outcome query finds it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OutcomeReply {
    /// The operation was applied.
    Applied {
        /// The key's version right after the operation, if the operation was linearizable.
        token: Option<Token>,
        /// The result of the operation's function.
        result: Option<Bytes>,
    },
    /// The operation had no effect and never will.
    NotApplied(NotAppliedWhy),
    /// The node cannot tell yet, or any more.
    Unknown(UnknownWhy),
}

/// Why an operation had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum NotAppliedWhy {
    /// The operation was resolved as never to be applied.
    #[error("it was settled as never to be applied")]
    Settled,
    /// The operation's expectation did not hold.
    #[error("its expectation did not hold")]
    Conflict,
    /// The operation's function did not apply to the key's value.
    #[error("{0}")]
    Inapplicable(Inapplicable),
}

/// Why an operation's outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum UnknownWhy {
    /// The key does not contain the operation. An attempt may still be under way.
    #[error(
        "the key does not contain it, and an attempt may still be under way; settle it, or retry it under the \
         same name"
    )]
    NotContained,
    /// A later operation of the same request slot has been applied. The queried operation was applied before that one,
    /// or never will be.
    #[error("a later operation of the same client has been applied: it happened before that one, or never will")]
    Superseded,
    /// The operation is older than the operations that the key remembers.
    #[error("it is older than what the key remembers of its clients")]
    Forgotten,
    /// The operation is an eventual write, and no live version has its id.
    #[error("the key has no value of this eventual write: it was replaced, or may still arrive. Retry it under its id")]
    Eventual,
}

impl OutcomeReply {
    /// Looks up an operation's outcome in the key's newest chosen state. An eventual write is found only while a live
    /// version has its id.
    #[must_use]
    pub fn found(state: &PaxosState, op: &OpId, confirmed: &dyn Confirmations) -> Self {
        match state.once.look(op) {
            Lookup::Known(Recorded::Applied { token, result }) => Self::Applied { token: Some(token), result },
            Lookup::Known(Recorded::CasFailed { .. }) => Self::NotApplied(NotAppliedWhy::Conflict),
            Lookup::Known(Recorded::Inapplicable(why)) => Self::NotApplied(NotAppliedWhy::Inapplicable(why)),
            Lookup::Known(Recorded::Settled) => Self::NotApplied(NotAppliedWhy::Settled),
            _ if state.siblings.dot_of(op).is_some() => APPLIED_EVENTUALLY,
            _ if op.is_eventual() => Self::Unknown(UnknownWhy::Eventual),
            // A caller that believed the operation was not applied might repeat the operation.
            Lookup::New if confirmed.covers(op) => Self::Unknown(UnknownWhy::Superseded),
            Lookup::New => Self::Unknown(UnknownWhy::NotContained),
            Lookup::Superseded => Self::Unknown(UnknownWhy::Superseded),
            Lookup::TooOld => Self::Unknown(UnknownWhy::Forgotten),
        }
    }

    /// Whether a round of consensus may tell more.
    #[must_use]
    pub fn can_be_settled(&self) -> bool {
        matches!(self, Self::Unknown(why) if *why != UnknownWhy::Eventual)
    }

    /// The outcome after the Paxos round that was to resolve an operation.
    ///
    /// # Errors
    /// The round did not resolve the operation. The caller can safely ask again.
    pub fn settled(done: &Done, op: &OpId) -> Result<Self, Reason> {
        Ok(match &done.decision {
            Decision::Applied { token, result } => Self::Applied { token: Some(*token), result: result.clone() },
            Decision::Conflict { .. } => Self::NotApplied(NotAppliedWhy::Conflict),
            Decision::Voted { .. } => return Err(Reason::OtherKeys),
            Decision::Inapplicable { why, .. } => Self::NotApplied(NotAppliedWhy::Inapplicable(*why)),
            // An eventual write that arrived in the same round that was to abort it.
            _ if done.state.siblings.dot_of(op).is_some() => APPLIED_EVENTUALLY,
            Decision::Settled => Self::NotApplied(NotAppliedWhy::Settled),
            Decision::Superseded => Self::Unknown(UnknownWhy::Superseded),
            Decision::TooOld { .. } => Self::Unknown(UnknownWhy::Forgotten),
            Decision::TooNew => return Err(Reason::OpIdTooNew),
            Decision::Crowded => return Err(Reason::Overloaded),
        })
    }
}
