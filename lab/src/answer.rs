//! The answer that a client got, in one form for all operations. Benchmarks, comparisons and stories record answers in
//! this form.

use bytes::Bytes;
use quorate_client::{Cas, Changed, Error, Fate, Read, Token, Written};
use quorate_protocol::api::failure::{Receipt, ReplicaReport};
use quorate_protocol::{OpId, Outcome};
use quorate_ring::NodeId;

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ending {
    /// The operation was answered.
    Ok,
    /// A compare-and-set was answered that the key holds something other than expected. The operation has no effect.
    Conflict,
    /// The operation failed and has no effect.
    NotApplied,
    /// The operation failed, and may have had an effect or may have one later.
    Unknown,
}

impl From<Outcome> for Ending {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::NotApplied => Self::NotApplied,
            Outcome::Unknown => Self::Unknown,
        }
    }
}

/// The answer to one operation.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The outcome of the operation.
    pub ending: Ending,
    /// The values that a read or a function returned, or that a conflict found. Empty if the key is absent; several
    /// values are siblings.
    pub values: Vec<Bytes>,
    /// Whether a conflict did not report the values that it found.
    pub values_omitted: bool,
    /// The version that was read or made, if the level has versions.
    pub token: Option<Token>,
    /// The operation id, if the operation was a write.
    pub op: Option<OpId>,
    /// How often an acknowledged put was sent again.
    pub retries: u32,
    /// The node that answered, unless the operation failed.
    pub coordinator: Option<NodeId>,
    /// The number of replicas that the operation's level needed, unless the operation failed.
    pub needed: Option<u8>,
    /// The report on each replica's part in the operation, if known.
    pub replicas: Vec<ReplicaReport>,
}

impl Answer {
    /// An answer without any details.
    pub fn new(ending: Ending, values: Vec<Bytes>) -> Self {
        Self {
            ending,
            values,
            values_omitted: false,
            token: None,
            op: None,
            retries: 0,
            coordinator: None,
            needed: None,
            replicas: Vec::new(),
        }
    }

    /// Converts the result of a call of the Rust client into an answer.
    pub(crate) fn of<'a, T>(result: &'a Result<T, Error>) -> Self
    where
        Self: From<&'a T>,
    {
        match result {
            Ok(reply) => reply.into(),
            Err(error) => {
                let replicas = error.replicas().to_vec();
                Self { op: error.op(), replicas, ..Self::new(error.outcome().into(), Vec::new()) }
            }
        }
    }

    fn ok(op: Option<OpId>, token: Option<Token>, receipt: &Receipt) -> Self {
        let (coordinator, replicas) = (Some(receipt.coordinator), receipt.replicas.clone());
        Self { op, token, coordinator, needed: Some(receipt.needed), replicas, ..Self::new(Ending::Ok, Vec::new()) }
    }

    /// The values as text.
    pub fn texts(&self) -> Vec<String> {
        self.values.iter().map(text).collect()
    }
}

impl From<&Read> for Answer {
    fn from(read: &Read) -> Self {
        Self { values: read.values().cloned().collect(), ..Self::ok(None, read.token(), read.receipt()) }
    }
}

impl From<&Written> for Answer {
    fn from(written: &Written) -> Self {
        Self {
            retries: written.sendings().saturating_sub(1),
            ..Self::ok(Some(written.op()), written.token(), written.receipt())
        }
    }
}

impl From<&Changed<Cas>> for Answer {
    fn from(changed: &Changed<Cas>) -> Self {
        let answer = Self::ok(Some(changed.op()), Some(changed.token()), changed.receipt());
        let Cas::Conflict { current } = &changed.value else { return answer };
        let values = current.values.clone().unwrap_or_default();
        Self { ending: Ending::Conflict, values, values_omitted: current.values.is_none(), ..answer }
    }
}

impl From<&Changed<i64>> for Answer {
    fn from(changed: &Changed<i64>) -> Self {
        let values = vec![changed.value.to_string().into()];
        Self { values, ..Self::ok(Some(changed.op()), Some(changed.token()), changed.receipt()) }
    }
}

impl From<&Fate> for Answer {
    fn from(fate: &Fate) -> Self {
        match fate {
            Fate::Applied { result, .. } => Self::new(Ending::Ok, result.iter().cloned().collect()),
            Fate::NotApplied(_) => Self::new(Ending::NotApplied, Vec::new()),
            Fate::Unknown(_) => Self::new(Ending::Unknown, Vec::new()),
        }
    }
}

/// A value as text. Bytes that cannot be printed are escaped.
pub(crate) fn text(value: &Bytes) -> String {
    value.escape_ascii().to_string()
}
