//! Failures and receipts: whether an operation was applied, and what each replica did.
//!
//! **Promise.** An operation that fails says which of two things is true: [`Outcome::NotApplied`], nothing happened and
//! nothing will; or [`Outcome::Unknown`], it may have happened or may happen yet. A failure names every replica with
//! what became of it.
//!
//! Sources: DDIA chapter 8, "the outcome is unknown"; Jepsen's Aerospike 3.99 analysis, where writes reported as failed
//! had succeeded.

use std::fmt;
use std::num::NonZeroU64;

use quorate_ring::{NodeId, RingEpoch};
use serde::{Deserialize, Serialize};

use crate::ids::Attempt;
use crate::limits::{
    COMMAND_ENTRIES_MAX, COMMANDS_MAX, OPERATION_ENTRIES_MAX, TRANSACTION_KEYS_MAX, TRANSACTION_NAMES_BYTES_MAX,
    TRANSACTION_READ_BYTES_MAX, TRANSACTION_VALUES_BYTES_MAX, TRANSACTION_WORDS_MAX, VALUE_BYTES_MAX,
};
use crate::paxos::state::Inapplicable;
use crate::quorum::level::{InvalidLevel, Level};
use crate::replica::Refusal;
use crate::transaction::log;
use crate::version::sealed::SealedContext;

/// Whether a failed operation may have had an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// The operation had no effect and will have none.
    NotApplied,
    /// The operation may have had an effect, or may still have one.
    Unknown,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotApplied => "not applied",
            Self::Unknown => "outcome unknown",
        })
    }
}

/// The result of one replica's part in an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaStatus {
    /// The replica was not needed and not asked.
    NotAsked,
    /// The replica was asked, and had not answered when the client got its answer.
    Waiting,
    /// The replica answered a read, or holds the write durably.
    Answered,
    /// The replica was known to be unreachable, or its connection broke.
    Down,
    /// The replica did not answer within the deadline.
    TimedOut,
    /// The replica answered that it did nothing.
    Refused(Refusal),
}

/// A report on one replica's part in an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The replica.
    pub node: NodeId,
    /// The result of the request to this replica.
    pub status: ReplicaStatus,
    /// Microseconds from the start of the operation to this replica's answer or failure.
    pub micros: u64,
    /// Whether the replica answered a read with less than other replicas did.
    pub stale: bool,
    /// Whether the replica was sent the versions that it lacked.
    pub repaired: bool,
    /// Whether a hint was kept for the replica.
    pub hinted: bool,
}

impl ReplicaReport {
    /// A replica that has not been asked.
    #[must_use]
    pub fn not_asked(node: NodeId) -> Self {
        Self { node, status: ReplicaStatus::NotAsked, micros: 0, stale: false, repaired: false, hinted: false }
    }
}

impl fmt::Display for ReplicaReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, None)
    }
}

impl ReplicaReport {
    /// Writes the report. A coordinator cannot know that a replica is down, only that the replica is out of reach.
    fn write(&self, f: &mut fmt::Formatter<'_>, coordinator: Option<NodeId>) -> fmt::Result {
        let node = self.node;
        match &self.status {
            ReplicaStatus::NotAsked => write!(f, "{node} was not asked")?,
            ReplicaStatus::Waiting => write!(f, "{node} had not answered yet")?,
            ReplicaStatus::Answered => write!(f, "{node} answered {}", After(self.micros))?,
            ReplicaStatus::Down => match coordinator {
                Some(coordinator) => write!(f, "{coordinator} cannot reach {node}")?,
                None => write!(f, "{node} cannot be reached")?,
            },
            ReplicaStatus::TimedOut => write!(f, "{node} timed out {}", After(self.micros))?,
            ReplicaStatus::Refused(refusal) => write!(f, "{node} {refusal}")?,
        }
        for (is_set, word) in [(self.stale, "stale"), (self.repaired, "repaired"), (self.hinted, "hint kept")] {
            if is_set {
                write!(f, " ({word})")?;
            }
        }
        Ok(())
    }
}

/// Microseconds, shown in the unit that reads best.
#[derive(Clone, Copy, Debug)]
pub struct Micros(pub u64);

impl fmt::Display for Micros {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            us @ 0..1_000 => write!(f, "{us}us"),
            us @ 1_000..10_000 => write!(f, "{}.{}ms", us / 1_000, us % 1_000 / 100),
            us @ 10_000..10_000_000 => write!(f, "{}ms", us / 1_000),
            us => write!(f, "{}s", us / 1_000_000),
        }
    }
}

/// The time of an event, in microseconds since its operation began: `after 1.2ms`, or `at once` for 0.
#[derive(Clone, Copy, Debug)]
pub struct After(pub u64);

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str("at once"),
            micros => write!(f, "after {}", Micros(micros)),
        }
    }
}

/// The receipt of an operation: the level that was met, and what each replica did.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Receipt {
    /// The level that was asked for and met.
    pub level: Level,
    /// The node that coordinated.
    pub coordinator: NodeId,
    /// The ring epoch under which the coordinator acted.
    pub epoch: RingEpoch,
    /// Replicas the level needs.
    pub needed: u8,
    /// Every replica, in ring order.
    pub replicas: Vec<ReplicaReport>,
    /// Different states seen among the replies of a read; 1 when all agreed.
    pub versions: u8,
    /// Microseconds from start to answer, at the coordinator.
    pub micros: u64,
    /// A write at `any` that only a hint holds so far.
    pub hint_only: bool,
    /// Consensus rounds that were tried, the last of which succeeded; 0 if none was needed.
    pub rounds: u16,
}

impl Receipt {
    /// Number of replicas that had answered.
    #[must_use]
    pub fn answered(&self) -> usize {
        self.replicas.iter().filter(|report| report.status == ReplicaStatus::Answered).count()
    }
}

/// Why a coordinator did not carry out a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum Reason {
    /// Too few replicas could be reached for the level. See also [`Reason::USERS_EXPIRED`].
    #[error("{}", Shortfall::of(*needed, *answered))]
    Unavailable {
        /// Replicas the level needs.
        needed: u8,
        /// Replicas that answered.
        answered: u8,
    },
    /// Fewer replicas were reachable than the level needs; nothing was sent.
    #[error("{alive} of {needed} needed replicas are reachable")]
    Unreachable {
        /// Replicas the level needs.
        needed: u8,
        /// Replicas that were reachable.
        alive: u8,
    },
    /// The deadline passed before enough replicas had answered.
    #[error("{answered} of {needed} needed replicas answered before the deadline")]
    TimedOut {
        /// Replicas the level needs.
        needed: u8,
        /// Replicas that answered.
        answered: u8,
    },
    /// No replica that could be reached has seen all that the session has.
    #[error("no reachable replica has caught up with what this session has seen")]
    Behind,
    /// A queue is full; try again a little later.
    #[error("the node is overloaded")]
    Overloaded,
    /// The node is stopping.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The coordinator's disk is full or its store failed; nothing was sent.
    #[error("the coordinating replica {refusal}")]
    Refused {
        /// The reason for the refusal.
        refusal: Refusal,
    },
    /// The key would have more live versions than its bucket allows.
    #[error(
        "the key has {siblings_max} siblings already, the limit of its bucket; read it, merge them and write with the \
         context of that read"
    )]
    TooManySiblings {
        /// The bucket's limit.
        siblings_max: u32,
        /// A context that covers all the siblings.
        context: SealedContext,
    },
    /// The level does not exist for this operation or bucket.
    #[error(transparent)]
    InvalidLevel(InvalidLevel),
    /// The key is empty.
    #[error("the key is empty; a key has 1 to {bytes_max} bytes")]
    InvalidKey {
        /// The longest key, in bytes.
        bytes_max: u32,
    },
    /// The key or the value is too long.
    #[error("the {what} has {bytes} bytes; at most {bytes_max} are allowed")]
    TooLarge {
        /// The part of the request that is too long.
        what: Sized,
        /// The length of that part, in bytes.
        bytes: u64,
        /// The longest allowed, in bytes.
        bytes_max: u64,
    },
    /// The time to live is zero or too long.
    #[error("a value lives for 1 ms to {} days; without a time to live it stays", ms_max / 86_400_000)]
    InvalidTtl {
        /// The longest time, in milliseconds.
        ms_max: u64,
    },
    /// The context is damaged, or of another key, bucket or cluster.
    #[error(
        "the context is not one that this cluster gave out for this key; use the context of a read of the same key"
    )]
    InvalidContext,
    /// There is no such bucket.
    #[error("no bucket is called {bucket:?}; `quorate bucket create` makes one")]
    UnknownBucket {
        /// The name asked for.
        bucket: String,
    },
    /// The bucket refuses writes that have seen nothing.
    #[error("bucket {bucket:?} refuses blind writes: read first and give the context of that read, or use `cas`")]
    BlindWriteRefused {
        /// The bucket.
        bucket: String,
    },
    /// The client has sent a later operation on the request slot, or has confirmed that it knows what became of the
    /// operation: this attempt did nothing.
    #[error("the client has confirmed this operation or gone on to a later one; this attempt did nothing")]
    Superseded,
    /// The operation is older than what the key remembers of its clients: this attempt did nothing.
    #[error("the operation is older than what the key remembers; this attempt did nothing")]
    OpIdTooOld {
        /// The key has forgotten operations that were issued up to then, in milliseconds since 1970.
        horizon_ms: u64,
    },
    /// The operation id has an issue time in the future. Another node's clock may agree with the client's.
    #[error(
        "the operation was issued more than {} s ahead of this node's clock; one of the two clocks is wrong",
        crate::paxos::operation::ISSUED_AHEAD_MS_MAX / 1000
    )]
    OpIdTooNew,
    /// A caller has resolved the operation as never to be applied.
    #[error("the operation was settled as never to be applied")]
    Settled,
    /// The function does not apply to what the key holds.
    #[error("{why}")]
    Inapplicable {
        /// Why the function does not apply.
        why: Inapplicable,
    },
    /// The bucket takes linearizable writes only.
    #[error("bucket {bucket:?} takes linearizable writes only (write_mode = \"lin_only\")")]
    LinOnlyBucket {
        /// The bucket.
        bucket: String,
    },
    /// A linearizable write came with a context. It always replaces everything that was ordered before it.
    #[error(
        "a linearizable write takes no context: it replaces all that comes before it; use compare-and-set with the \
         token of a read"
    )]
    ContextAtLinearizable,
    /// A write below linearizable came with a fencing token.
    #[error("a fencing token is checked by consensus: write at linearizable")]
    FencedBelowLinearizable,
    /// The write's context has too many entries: its client wrote many times beside versions that it never read.
    #[error("the context has more than {len_max} entries; read the key again and write with that context")]
    ContextTooLong {
        /// The most entries allowed.
        len_max: u32,
    },
    /// The key's whole state would no longer fit into one message.
    #[error(
        "the key with all its siblings comes to {bytes} bytes, and at most {bytes_max} are allowed; read and merge \
         them, or discard them all with a put or delete without a context"
    )]
    StateTooLarge {
        /// The size that the key's state would have, in bytes.
        bytes: u64,
        /// The most allowed.
        bytes_max: u64,
    },
    /// A delete was retried, and no replica that answered has the delete's first attempt. The key's value may be newer
    /// than that attempt.
    #[error("this delete has left no trace, and the key has a value that may be newer than it")]
    NotDeleted,
    /// A scan has a limit of 0 keys.
    #[error("a limit of 0 asks for nothing; give at least 1, or no limit to get all keys")]
    LimitOfZero,
    /// The caller has not logged in, or its password, token or certificate is no longer valid.
    #[error("the caller is not logged in, or its password, token or certificate is no longer valid")]
    NotLoggedIn,
    /// The caller may not do this.
    #[error("{who} lacks the right {right}")]
    Denied {
        /// The caller.
        who: String,
        /// The least right that allows the request.
        right: String,
    },
    /// The operation's id is not one of the caller's.
    #[error("the operation id belongs to another user")]
    ForeignOperation,
    /// Overloaded, by the measure of a quota.
    #[error(
        "overloaded: {of} has reached its quota of {limit}; try again in {}",
        Micros(retry_after_ms.saturating_mul(1_000))
    )]
    OverQuota {
        /// The user or the bucket.
        of: String,
        /// The limit that is reached.
        limit: Limit,
        /// How long to wait before a retry, in milliseconds from the answer.
        retry_after_ms: u64,
    },
    /// A transaction has held the key until the deadline.
    #[error("a transaction holds the key; it ends as soon as most replicas of each of its keys answer")]
    Held,
    /// The id belongs to a transaction over other keys.
    #[error("a transaction of this name has other keys; name the same ones, in the same order")]
    OtherKeys,
    /// A transaction, a push to a log or a command is beyond a limit.
    #[error(transparent)]
    Excess(Excess),
    /// A value that is meant to be a collection, or entries of a collection, is malformed.
    #[error("these are not the entries of such a collection: a word is missing or malformed, or a score is no number")]
    NoCollection,
    /// A command below `linearizable` has to see all that came before, or is sent again and would be applied twice.
    #[error("below linearizable this command cannot be run, or not be sent again")]
    NeedsConsensus,
    /// A trim of a log would remove entries that a consumer still needs. Only clients make this reason.
    #[error(
        "the consumer {consumer} has processed nothing from position {position} on; trim up to there, delete that key, \
         or force the trim (--force, `force`, `force_trim`)"
    )]
    Unprocessed {
        /// The key with the consumer's position.
        consumer: String,
        /// The first entry that the consumer needs.
        position: u64,
    },
    /// A fault of a test cluster has taken the place of the answer. Since cluster version 22.
    #[error("the answer was lost, as the test asked")]
    AnswerLost,
}

/// The meanings of [`Reason::Unavailable`].
#[derive(Debug, thiserror::Error)]
enum Shortfall {
    #[error("{answered} of {needed} needed replicas answered")]
    Replicas { needed: u8, answered: u8 },
    #[error(
        "the node's list of users has expired: no majority has confirmed it within tls.trust_users_for; reconnect the \
         node, or raise that setting and reload"
    )]
    UsersExpired,
}

impl Shortfall {
    fn of(needed: u8, answered: u8) -> Self {
        let is_expiry = Reason::Unavailable { needed, answered } == Reason::USERS_EXPIRED;
        if is_expiry { Self::UsersExpired } else { Self::Replicas { needed, answered } }
    }
}

/// The limit that a transaction, a push to a log or a command breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum Excess {
    /// The transaction has no key, or too many keys.
    #[error(
        "a transaction has 1 to {TRANSACTION_KEYS_MAX} keys, of at most {} KiB together",
        TRANSACTION_NAMES_BYTES_MAX >> 10
    )]
    Keys,
    /// The transaction names a key twice.
    #[error("a transaction checks a key once and changes it once, and either gets it or does that")]
    KeyTwice,
    /// The transaction carries too many bytes.
    #[error(
        "a transaction brings at most {} MiB in {TRANSACTION_WORDS_MAX} values, and {} MiB for one key",
        TRANSACTION_VALUES_BYTES_MAX >> 20,
        VALUE_BYTES_MAX >> 20
    )]
    Values,
    /// The transaction reads too many bytes.
    #[error("a transaction reads at most {} MiB of values", TRANSACTION_READ_BYTES_MAX >> 20)]
    Read,
    /// The push has no entry, too many entries, or an entry that is too long.
    #[error("a push has 1 to {} entries of at most {} bytes each", log::PUSH_MAX, log::ENTRY_BYTES_MAX)]
    Entries,
    /// The name is too long to form the keys of the log's chunks.
    #[error("the name of a log has at most {} bytes", log::NAME_BYTES_MAX)]
    LogName,
    /// The operation names too many entries of a collection.
    #[error(
        "a command names at most {COMMAND_ENTRIES_MAX} entries, and one operation has at most {COMMANDS_MAX} commands \
         and {OPERATION_ENTRIES_MAX} entries"
    )]
    CommandEntries,
}

/// One limit of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Limit {
    /// The most operations per second at each node.
    OperationsPerSecond(NonZeroU64),
    /// The most bytes per second at each node.
    BytesPerSecond(NonZeroU64),
    /// The most keys that may be stored.
    Keys(NonZeroU64),
    /// The most bytes of keys and values that may be stored.
    Bytes(NonZeroU64),
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OperationsPerSecond(most) => write!(f, "{most} operations a second"),
            Self::BytesPerSecond(most) => write!(f, "{most} bytes a second"),
            Self::Keys(most) => write!(f, "{most} keys"),
            Self::Bytes(most) => write!(f, "{most} bytes"),
        }
    }
}

/// A part of a request whose length is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Sized {
    /// The key.
    Key,
    /// The value.
    Value,
    /// The prefix of the keys that are wanted.
    Prefix,
}

impl fmt::Display for Sized {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::Value => "value",
            Self::Prefix => "prefix",
        })
    }
}

impl Reason {
    /// The node has been cut off for so long that the caller may have lost its rights. No level needs zero replicas, so
    /// these numbers mean nothing else, and clients of every release know to try another node.
    pub const USERS_EXPIRED: Self = Self::Unavailable { needed: 0, answered: 0 };

    /// The key comes to more bytes than are allowed.
    #[must_use]
    pub fn state_too_large(bytes: usize, bytes_max: usize) -> Self {
        Self::StateTooLarge { bytes: bytes as u64, bytes_max: bytes_max as u64 }
    }

    /// Whether the same request may succeed at another coordinator or a little later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Unavailable { .. }
            | Self::Unreachable { .. }
            | Self::TimedOut { .. }
            | Self::Behind
            | Self::Overloaded
            | Self::ShuttingDown
            | Self::OpIdTooNew
            | Self::OverQuota { .. }
            | Self::Held
            | Self::Refused { .. } => true,
            Self::TooManySiblings { .. }
            | Self::InvalidLevel(_)
            | Self::InvalidKey { .. }
            | Self::TooLarge { .. }
            | Self::InvalidTtl { .. }
            | Self::InvalidContext
            | Self::UnknownBucket { .. }
            | Self::BlindWriteRefused { .. }
            | Self::Superseded
            | Self::OpIdTooOld { .. }
            | Self::Settled
            | Self::Inapplicable { .. }
            | Self::LinOnlyBucket { .. }
            | Self::ContextAtLinearizable
            | Self::FencedBelowLinearizable
            | Self::ContextTooLong { .. }
            | Self::StateTooLarge { .. }
            | Self::NotDeleted
            | Self::NotLoggedIn
            | Self::Denied { .. }
            | Self::ForeignOperation
            | Self::OtherKeys
            | Self::Excess(_)
            | Self::NoCollection
            | Self::NeedsConsensus
            | Self::Unprocessed { .. }
            | Self::AnswerLost
            | Self::LimitOfZero => false,
        }
    }

    /// Whether the caller's identity or rights are the cause of the failure.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        matches!(self, Self::NotLoggedIn | Self::Denied { .. } | Self::ForeignOperation)
    }

    /// Whether replicas that did not answer may be the cause of the failure.
    fn is_for_want_of_answers(&self) -> bool {
        matches!(
            self,
            Self::Unavailable { .. }
                | Self::Unreachable { .. }
                | Self::TimedOut { .. }
                | Self::Behind
                | Self::Overloaded
        )
    }
}

/// A coordinator's failed answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Failure {
    /// Why the operation failed.
    pub reason: Reason,
    /// Whether the operation may have had an effect. A read has none, so its outcome is always `NotApplied`.
    pub outcome: Outcome,
    /// Every replica, in ring order; empty when the request was refused before replicas were chosen.
    pub replicas: Vec<ReplicaReport>,
}

impl From<Reason> for Failure {
    fn from(reason: Reason) -> Self {
        Self::refused(reason)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::refused(Reason::Refused { refusal })
    }
}

impl Failure {
    /// A refusal before any replica was asked.
    #[must_use]
    pub fn refused(reason: Reason) -> Self {
        Self { reason, outcome: Outcome::NotApplied, replicas: Vec::new() }
    }

    /// Adjusts the failure to `attempt`. The outcome of a retry becomes unknown, because its refusal says nothing about
    /// the earlier attempts.
    #[must_use]
    pub fn of(self, attempt: Attempt) -> Self {
        if attempt.is_retry() { Self { outcome: Outcome::Unknown, ..self } } else { self }
    }

    /// Returns the replicas that answered or stored the write, if the operation failed because other replicas did not.
    pub fn answered(&self) -> impl Iterator<Item = NodeId> + '_ {
        let too_few_answered = self.reason.is_for_want_of_answers();
        let answered = move |report: &&ReplicaReport| too_few_answered && report.status == ReplicaStatus::Answered;
        self.replicas.iter().filter(answered).map(|report| report.node)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, None)
    }
}

/// A failure in the view of the coordinator that reported it, as in "n1 cannot reach n2".
#[derive(Clone, Copy, Debug)]
pub struct SeenBy<'a>(pub NodeId, pub &'a Failure);

impl fmt::Display for SeenBy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.1.write(f, Some(self.0))
    }
}

impl Failure {
    fn write(&self, f: &mut fmt::Formatter<'_>, coordinator: Option<NodeId>) -> fmt::Result {
        // A late read keeps the reason `Expired`, because clients of all releases allow more time after that reason.
        let is_late_read = self.reason == (Reason::Refused { refusal: Refusal::Expired })
            && self.replicas.iter().any(|report| report.status == ReplicaStatus::TimedOut && report.micros > 0);
        if is_late_read {
            f.write_str("too few replicas answered the read before the write")?;
        } else {
            write!(f, "{}", self.reason)?;
        }
        if !is_late_read && !self.reason.is_for_want_of_answers() {
            return Ok(());
        }
        let mut separator = "; ";
        for report in self
            .replicas
            .iter()
            .filter(|report| !matches!(report.status, ReplicaStatus::Answered | ReplicaStatus::NotAsked))
        {
            f.write_str(separator)?;
            report.write(f, coordinator)?;
            separator = ", ";
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_each_replica_that_did_not_answer() {
        let report = |node, status, micros| ReplicaReport { status, micros, ..ReplicaReport::not_asked(NodeId(node)) };
        let failure = Failure {
            reason: Reason::TimedOut { needed: 2, answered: 1 },
            outcome: Outcome::Unknown,
            replicas: vec![
                report(1, ReplicaStatus::Answered, 300),
                report(2, ReplicaStatus::TimedOut, 500_000),
                report(3, ReplicaStatus::Down, 0),
            ],
        };
        let text = "1 of 2 needed replicas answered before the deadline; n2 timed out after 500ms";
        assert_eq!(failure.to_string(), format!("{text}, n3 cannot be reached"));
        assert_eq!(SeenBy(NodeId(1), &failure).to_string(), format!("{text}, n1 cannot reach n3"));
        assert_eq!(report(1, ReplicaStatus::Answered, 0).to_string(), "n1 answered at once");
        let late = Failure { reason: Reason::Refused { refusal: Refusal::Expired }, ..failure };
        let text =
            "too few replicas answered the read before the write; n2 timed out after 500ms, n3 cannot be reached";
        assert_eq!(late.to_string(), text);
    }

    /// Adding to a text failed with "the value is no number; n3 had not answered yet", as if n3 were to blame.
    #[test]
    fn a_failure_that_no_replica_caused_names_none() {
        let waiting = ReplicaReport { status: ReplicaStatus::Waiting, ..ReplicaReport::not_asked(NodeId(3)) };
        let failure = Failure { replicas: vec![waiting], ..Failure::refused(Reason::Settled) };
        assert_eq!(failure.to_string(), "the operation was settled as never to be applied");
    }
}
