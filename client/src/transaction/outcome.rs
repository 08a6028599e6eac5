//! The outcome of a transaction: what a commit returns, why one fails, and the id by which it is retried or settled.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::OpId;
use quorate_protocol::api::failure::Outcome;
use quorate_protocol::paxos::state::{Inapplicable, number};
use quorate_rpc::kv::{KeyReply, Sibling};
use serde::de::DeserializeOwned;

use super::commit::Name;
use crate::error::Error;
use crate::kv::get::Conflict;
use crate::kv::json;
use crate::kv::key_text::KeyText;
use crate::kv::resolver::Resolver;
use crate::kv::token::Token;
use crate::types::typed::TypedError;

/// The results of a committed transaction: the tokens and values of its keys.
///
/// A retry that comes long after the commit may find that a key no longer remembers the transaction. That key has no
/// result here.
#[derive(Clone, Debug)]
pub struct Committed {
    id: TransactionId,
    home: Arc<str>,
    keys: BTreeMap<Name, Option<KeyReply>>,
    /// The value that the resolver has made for each key with siblings.
    resolved: BTreeMap<Name, Bytes>,
    is_repeat: bool,
}

impl Committed {
    pub(super) fn new(
        id: TransactionId,
        home: Arc<str>,
        keys: BTreeMap<Name, Option<KeyReply>>,
        resolver: Option<&Resolver>,
    ) -> Self {
        let resolve = |(name, reply): (&Name, &Option<KeyReply>)| {
            let siblings = reply.as_ref()?.siblings.as_deref().filter(|siblings| siblings.len() > 1)?;
            Some((name.clone(), resolver?.resolve(siblings)?))
        };
        Self { id, home, resolved: keys.iter().filter_map(resolve).collect(), keys, is_repeat: false }
    }

    pub(super) fn repeated(id: TransactionId, home: Arc<str>) -> Self {
        Self { is_repeat: true, ..Self::new(id, home, BTreeMap::new(), None) }
    }

    /// Whether an earlier transaction had the same [idempotency key](crate::Commit::idempotency_key). If so, this
    /// transaction has changed nothing, and no key has a result.
    pub fn is_repeat(&self) -> bool {
        self.is_repeat
    }

    /// The transaction id.
    pub fn id(&self) -> TransactionId {
        self.id
    }

    /// Selects the bucket whose keys the other methods refer to. The default is the one the transaction began with.
    #[must_use]
    pub fn bucket(self, name: &str) -> Self {
        Self { home: Arc::from(name), ..self }
    }

    /// Returns the version of a key right after the transaction.
    pub fn token(&self, key: impl AsRef<[u8]>) -> Option<Token> {
        Some(self.reply(key)?.token.into())
    }

    /// The sum of an increment, the length after an append, or the position of the first entry of a push.
    pub fn number(&self, key: impl AsRef<[u8]>) -> Option<i64> {
        number(self.reply(key)?.result.as_ref()?).ok()
    }

    /// Returns the siblings of a key that the transaction read with `get`. A transaction that also writes has no such
    /// values if a retry found it already committed.
    pub fn siblings(&self, key: impl AsRef<[u8]>) -> Option<&[Sibling]> {
        self.reply(key)?.siblings.as_deref()
    }

    /// Returns the value of a key that the transaction read with `get`. If the key has siblings, this is the value that
    /// the [`Resolver`] makes of them, or else the newest sibling.
    pub fn value(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.resolved.get(&self.name(&key)).or_else(|| Some(&self.siblings(key)?.last()?.value))
    }

    /// Returns the value of a key like `value`, decoded from JSON.
    ///
    /// # Errors
    /// The value is not JSON of this type.
    pub fn json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, TypedError> {
        self.value(&key).map(|value| json::decode(key.as_ref(), value)).transpose()
    }

    pub(super) fn reply(&self, key: impl AsRef<[u8]>) -> Option<&KeyReply> {
        self.keys.get(&self.name(key))?.as_ref()
    }

    fn name(&self, key: impl AsRef<[u8]>) -> Name {
        (Arc::clone(&self.home), Bytes::copy_from_slice(key.as_ref()))
    }
}

/// Why a transaction is not known to be committed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// A check did not hold, or a key has changed since it was read.
    #[error("{} is not as the transaction expects it. not applied", KeyText(key))]
    Conflict {
        /// The key that was not as expected.
        key: Bytes,
    },
    /// A function does not apply to what a key holds.
    #[error("{}: {why}. not applied", KeyText(key))]
    Inapplicable {
        /// The key to which the function does not apply.
        key: Bytes,
        /// Why the function does not apply.
        why: Inapplicable,
    },
    /// A competing operation on the same keys aborted the transaction, or eventual writes kept changing what it gets.
    #[error("the transaction was aborted by others that wanted its keys, or kept writing them. not applied")]
    Aborted,
    /// A key that was read as one value has several.
    #[error(transparent)]
    Siblings(#[from] Conflict),
    /// The transaction was refused, or got no answer.
    #[error("{error}")]
    Failed {
        /// The error of the request.
        error: Error,
        /// The transaction's id, if the transaction may have been applied. Pass it to
        /// [`Commit::retry`](crate::Commit::retry) or [`Commit::outcome`](crate::Commit::outcome).
        id: Option<TransactionId>,
    },
    /// Every try has met a conflict. See [`Transaction::report_contention`](crate::Transaction::report_contention).
    #[error("the transaction ran out of time after try {tries}: others kept changing {}. not applied", KeyText(key))]
    Contended {
        /// The key of the last conflict.
        key: Bytes,
        /// How often the transaction was tried.
        tries: u32,
    },
}

impl TransactionError {
    /// Whether nothing was applied, and the transaction may succeed if it is run again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Failed { error, .. } => error.is_retryable() && error.outcome() == Outcome::NotApplied,
            _ => matches!(self, Self::Aborted | Self::Contended { .. }),
        }
    }

    /// Whether a later holder of the lock has written one of the keys, see [`Commit::fence`](crate::Commit::fence).
    pub fn is_fenced(&self) -> bool {
        matches!(self, Self::Inapplicable { why: Inapplicable::LockLost, .. })
    }

    /// Returns whether the transaction may have been applied.
    pub fn outcome(&self) -> Outcome {
        if let Self::Failed { error, .. } = self { error.outcome() } else { Outcome::NotApplied }
    }
}

impl From<Error> for TransactionError {
    fn from(error: Error) -> Self {
        Self::Failed { error, id: None }
    }
}

/// The id of a transaction. It ends with a digest of the keys, because any other key would report it as aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TransactionId {
    pub(super) op: OpId,
    pub(super) digest: u32,
}

/// The text is not a transaction id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is no transaction id; write the one that an error or --output json gave, in its five parts")]
pub struct TransactionIdTextError {
    /// The text that was given as a transaction id.
    pub text: String,
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:08x}", self.op, self.digest)
    }
}

impl FromStr for TransactionId {
    type Err = TransactionIdTextError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read = |(op, digest): (&str, &str)| {
            Some(Self { op: op.parse().ok()?, digest: u32::from_str_radix(digest, 16).ok()? })
        };
        text.rsplit_once('.').and_then(read).ok_or_else(|| TransactionIdTextError { text: text.to_owned() })
    }
}
