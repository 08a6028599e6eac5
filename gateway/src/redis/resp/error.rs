//! Errors. The engine decides by their type; they become text when a client or a script reads them.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use quorate_client::{Error as ClientError, Inapplicable, Reason, TransactionError, TransactionId, Verb};
use quorate_protocol::api::failure::ReplicaStatus;
use quorate_protocol::replica::Refusal::DiskFull;

use crate::failure::Kind;

pub(crate) const SYNTAX: Error = Error::invalid("syntax error");
pub(crate) const NO_INTEGER: Error = Error::invalid("value is not an integer or out of range");
pub(crate) const TOO_LONG: Error = Error::invalid("the answer would be larger than 32 MiB: ask for less at a time");
pub(crate) const SHUTTING_DOWN: Error = Error::new(Kind::Unknown, "the node is shutting down");

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Error {
    /// The gateway's own, with a sentence for people.
    Gateway(Kind, Cow<'static, str>),
    /// An error with a first word of its own, such as one that a script has raised.
    Verbatim(Cow<'static, str>),
    /// This command has too few or too many arguments.
    Arity(&'static str),
    Inapplicable(Inapplicable),
    /// A key has changed since it was read.
    Contended,
    /// A script has ended at a limit.
    Stopped(Box<Self>),
    Killed,
    /// One key of several has failed, and others may have been written.
    Partial(Box<Self>),
    /// A request has failed.
    Request(Arc<Failed>),
}

#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) error: ClientError,
    transaction: Option<TransactionId>,
}

impl PartialEq for Failed {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Error {
    pub(crate) const fn new(kind: Kind, text: &'static str) -> Self {
        Self::Gateway(kind, Cow::Borrowed(text))
    }

    pub(crate) const fn invalid(text: &'static str) -> Self {
        Self::new(Kind::Invalid, text)
    }

    pub(crate) const fn verbatim(text: &'static str) -> Self {
        Self::Verbatim(Cow::Borrowed(text))
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Gateway(kind, _) => *kind,
            Self::Verbatim(_) | Self::Arity(_) | Self::Inapplicable(_) | Self::Killed => Kind::Invalid,
            Self::Contended => Kind::Conflict,
            Self::Stopped(cause) => cause.kind(),
            Self::Partial(_) => Kind::Unknown,
            Self::Request(failed) => Kind::of(&failed.error),
        }
    }

    /// Whether the command may have been applied. It must not run again then.
    pub(crate) fn is_unknown(&self) -> bool {
        self.kind() == Kind::Unknown
    }

    /// Returns whether the command was not applied and may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.kind(), Kind::Unavailable | Kind::Overloaded | Kind::Conflict)
    }

    /// Returns whether the command was not applied because of the command or its size, and not because of the cluster.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.kind(), Kind::Invalid | Kind::Denied | Kind::Conflict)
            || matches!(self, Self::Gateway(Kind::Overloaded, _))
    }

    /// Returns whether the command was not applied because a disk is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.not_applied().is_some_and(|error| {
            error.reason() == Some(&Reason::Refused { refusal: DiskFull })
                || error.replicas().iter().any(|it| it.status == ReplicaStatus::Refused(DiskFull))
        })
    }

    /// Returns whether the command was not applied because a transaction holds a key. In that case a scan only times
    /// out.
    pub(crate) fn is_held(&self) -> bool {
        let is_scan = |error: &ClientError| error.operation().verb == Verb::Scan;
        self.not_applied().is_some_and(|it| it.reason() == Some(&Reason::Held) || (is_scan(it) && self.is_timeout()))
    }

    /// Returns whether the command was not applied because the node or the gateway's client ran out of time.
    pub(crate) fn is_timeout(&self) -> bool {
        let cause = self.not_applied().map(|error| (error, error.reason()));
        matches!(cause, Some((ClientError::TimedOut { .. }, _) | (_, Some(Reason::TimedOut { .. }))))
    }

    /// Makes the error of a transaction name the operation id, which `QUORATE SETTLE` takes beside a written key.
    pub(crate) fn naming_operation(self) -> Self {
        match self {
            Self::Request(failed) => failed.error.clone().into(),
            other => other,
        }
    }

    fn not_applied(&self) -> Option<&ClientError> {
        if let Self::Request(failed) = self { (!self.is_unknown()).then_some(&failed.error) } else { None }
    }

    /// Returns the first word of most errors of this error's kind.
    pub(crate) fn class(&self) -> &'static str {
        match self.kind() {
            Kind::Unknown => "UNKNOWN",
            Kind::Unavailable => "UNAVAILABLE",
            Kind::Overloaded => "OVERLOADED",
            Kind::Conflict => "CONFLICT",
            Kind::Invalid => "ERR",
            Kind::NotLoggedIn => "NOAUTH",
            Kind::Denied => "NOPERM",
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sentence = match self {
            Self::Gateway(_, text) => text.as_ref(),
            Self::Verbatim(text) => return f.write_str(&text.replace(['\r', '\n'], " ")),
            Self::Arity(command) => &format!("wrong number of arguments for '{command}' command"),
            Self::Inapplicable(why) => match why {
                Inapplicable::WrongType => {
                    return f.write_str("WRONGTYPE Operation against a key holding the wrong kind of value");
                }
                Inapplicable::NotANumber => "hash value is not an integer",
                Inapplicable::Overflow => "increment or decrement would overflow",
                Inapplicable::NoScore => "resulting score is not a number (NaN)",
                Inapplicable::NoSuchKey => "no such key",
                Inapplicable::NoSuchIndex => "index out of range",
                Inapplicable::TooLong => "a command pops at most 1 MiB; not applied: pop fewer entries at a time",
                why => &why.to_string(),
            },
            Self::Contended => "others kept changing the key; not applied",
            Self::Stopped(cause) => return cause.fmt(f),
            Self::Killed => "Script killed by user with SCRIPT KILL; not applied",
            Self::Partial(cause) => &format!("some keys may have been written; one failed: {cause}"),
            Self::Request(failed) => {
                let id = failed.transaction.map(|id| format!("{id} ")).or(failed.error.op().map(|op| format!("{op} ")));
                &(id.filter(|_| self.is_unknown()).unwrap_or_default() + &failed.error.to_string())
            }
        };
        write!(f, "{} {}", self.class(), sentence.replace(['\r', '\n'], " "))
    }
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self::Gateway(Kind::Invalid, text.into())
    }
}

pub(crate) const SIBLINGS: Error = Error::new(
    Kind::Conflict,
    "the key has several values: QUORATE SIBLINGS shows them, QUORATE PUT or DEL with that context replaces them",
);

impl From<Inapplicable> for Error {
    fn from(why: Inapplicable) -> Self {
        if why == Inapplicable::Siblings { SIBLINGS } else { Self::Inapplicable(why) }
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        TransactionError::from(error).into()
    }
}

impl From<TransactionError> for Error {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Failed { error, id } => Self::Request(Arc::new(Failed { error, transaction: id })),
            TransactionError::Inapplicable { why, .. } => why.into(),
            _ => Self::Contended,
        }
    }
}

pub(crate) fn is_inapplicable(error: &ClientError) -> bool {
    matches!(error.reason(), Some(Reason::Inapplicable { .. })) && Kind::of(error) != Kind::Unknown
}
