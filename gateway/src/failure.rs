//! Failure classes: programs tell them apart by the first word of a Redis error, or by an HTTP status.

use quorate_client::{Error, Outcome, Reason, Verb};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The operation may have been applied.
    Unknown,
    /// Not applied: too few replicas answered.
    Unavailable,
    /// Not applied: the node has too much to do.
    Overloaded,
    /// Not applied: the operation conflicts with the key's current value.
    Conflict,
    /// Not applied: the request is invalid, so no node would accept it.
    Invalid,
    /// Not applied: the caller is not logged in.
    NotLoggedIn,
    /// Not applied: the caller lacks the permission.
    Denied,
}

/// Whether a failed operation may have changed something. A snapshot never changes anything, even if it was sent
/// before.
pub(crate) fn may_be_applied(error: &Error) -> bool {
    error.outcome() == Outcome::Unknown && error.operation().verb != Verb::Snapshot
}

impl Kind {
    pub(crate) fn of(error: &Error) -> Self {
        match (error, error.reason()) {
            (Error::Invalid { .. }, _) => Self::Invalid,
            _ if may_be_applied(error) => Self::Unknown,
            (_, Some(Reason::NotLoggedIn)) => Self::NotLoggedIn,
            (_, Some(reason)) if reason.is_denial() => Self::Denied,
            (Error::TooManyWrites { .. } | Error::TooManyWatches { .. }, _)
            | (_, Some(Reason::Overloaded | Reason::OverQuota { .. })) => Self::Overloaded,
            (_, Some(Reason::TooManySiblings { .. } | Reason::StateTooLarge { .. } | Reason::Inapplicable { .. })) => {
                Self::Conflict
            }
            (Error::UnknownNode { .. }, _) => Self::Unavailable,
            _ if error.is_retryable() => Self::Unavailable,
            _ => Self::Invalid,
        }
    }
}
