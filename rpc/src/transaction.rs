//! What clients ask of a node about transactions.

use bytes::Bytes;
use quorate_protocol::bounded::at_most;
use quorate_protocol::chain::Token;
use quorate_protocol::chain::votes::{KeyName, Part};
use quorate_protocol::limits::TRANSACTION_KEYS_MAX;
use quorate_protocol::{Attempt, OpId};
use serde::{Deserialize, Serialize};

use crate::kv::Sibling;

pub use quorate_node::tasks::commit::Aborted;

/// A transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommitRequest {
    /// Its name, the same in every attempt. Its client never confirms it, nor anything else on its lane.
    pub id: OpId,
    /// Whether an earlier sending may have been applied.
    pub attempt: Attempt,
    /// When it was first tried, under whatever name, in milliseconds since 1970.
    pub since_ms: u64,
    /// Its keys, the same in every attempt and in the same order.
    #[serde(deserialize_with = "at_most::<_, _, TRANSACTION_KEYS_MAX>")]
    pub parts: Vec<KeyPart>,
    /// Whether the answer waits until the keys have the outcome. Only eventual operations can tell.
    pub until_written: bool,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
}

/// What a transaction does to one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyPart {
    /// The key.
    pub key: KeyName,
    /// What it checks and changes.
    pub part: Part,
    /// The value that it puts expires so many milliseconds after the node has taken the request.
    pub ttl_ms: Option<u64>,
}

/// What became of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CommitReply {
    /// All of it was applied. A key has no answer if this was a late retry, and it has forgotten.
    Committed(Vec<Option<KeyReply>>),
    /// Nothing of it was, or ever will be.
    Aborted(Aborted),
}

/// What a committed transaction has done at one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyReply {
    /// The key's version right after it.
    pub token: Token,
    /// What its function returned.
    pub result: Option<Bytes>,
    /// Its values, if they were asked for. They are not remembered for the retry of a transaction that writes.
    pub siblings: Option<Vec<Sibling>>,
}

/// A question about a transaction whose outcome its client does not know.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SettleRequest {
    /// Its name.
    pub id: OpId,
    /// Its keys, in the same order.
    #[serde(deserialize_with = "at_most::<_, _, TRANSACTION_KEYS_MAX>")]
    pub keys: Vec<KeyName>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
}

impl CommitReply {
    /// Roughly how many bytes it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let Self::Committed(keys) = self else { return 0 };
        let siblings = keys.iter().flatten().flat_map(|key| key.siblings.iter().flatten());
        size_of_val(&keys[..]) + siblings.map(|sibling| sibling.value.len()).sum::<usize>()
    }
}
