//! Errors of operations. An error says which operation failed, why, and above all whether it may have been applied.
//!
//! Every error answers three questions by method: [`Error::outcome`], did it happen; [`Error::is_retryable`], is it
//! worth another try; [`Error::replicas`], who answered and who did not. The text says the same.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Micros, Outcome, Reason, ReplicaReport, SeenBy};
use quorate_protocol::api::since::TOO_OLD;
use quorate_protocol::client::op_ids::LanesExhausted;
use quorate_protocol::{Level, OpId};
use quorate_ring::{NodeId, PartitionId};

use crate::kv::context::Context;
use crate::kv::key_text::KeyText;
use crate::kv::watch::WATCHES_MAX;
use crate::net::link::LinkError;
use crate::operation::clock::micros;
use crate::session::SESSION_KEYS_MAX;

/// The kind of an operation, such as a read or a compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// Reads a key.
    Get,
    /// Writes a key.
    Put,
    /// Deletes a key.
    Delete,
    /// Sets or deletes a key if the key is in the expected state.
    Cas,
    /// Adds to the number that a key holds.
    Increment,
    /// Appends to the value of a key.
    Append,
    /// Puts a number unless the key holds one that is as great.
    SetIfGreater,
    /// Changes when the value of a key expires.
    Expire,
    /// Has the value of a key stay.
    Persist,
    /// A command on a collection or a counter.
    Edit,
    /// A transaction.
    Commit,
    /// A transaction that only reads.
    Snapshot,
    /// A push to a log.
    Push,
    /// The trimming of a log.
    Trim,
    /// Asks what became of an operation.
    Outcome,
    /// Asks for the outcome of an operation, and makes sure that the operation is not applied later.
    Settle,
    /// Reads keys in their order.
    Scan,
    /// Follows keys.
    Watch,
    /// Asks a node for its status.
    Status,
    /// Asks a node for its metrics.
    Metrics,
}

impl Verb {
    /// Whether operations of this kind change data.
    pub fn is_mutation(self) -> bool {
        match self {
            Self::Put
            | Self::Delete
            | Self::Cas
            | Self::Increment
            | Self::Append
            | Self::SetIfGreater
            | Self::Expire
            | Self::Persist
            | Self::Edit
            | Self::Commit
            | Self::Push
            | Self::Trim
            | Self::Settle => true,
            Self::Get | Self::Snapshot | Self::Outcome | Self::Scan | Self::Watch | Self::Status | Self::Metrics => {
                false
            }
        }
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Cas => "cas",
            Self::Increment => "incr",
            Self::Append => "append",
            Self::SetIfGreater => "set-if-greater",
            Self::Expire => "expire",
            Self::Persist => "persist",
            Self::Edit => "change",
            Self::Commit => "commit",
            Self::Snapshot => "snapshot",
            Self::Push => "push",
            Self::Trim => "trim",
            Self::Outcome => "outcome",
            Self::Settle => "settle",
            Self::Scan => "scan",
            Self::Watch => "watch",
            Self::Status => "status",
            Self::Metrics => "metrics",
        })
    }
}

/// The keys or other target that an operation works on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    /// A key.
    Key(Bytes),
    /// All keys that begin with this prefix.
    Keys(Bytes),
    /// Several keys: one of the keys, and the number of the others.
    Several(Bytes, usize),
    /// All keys of a partition.
    Partition(PartitionId),
    /// A node.
    Node(NodeId),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => KeyText(key).fmt(f),
            Self::Several(key, 1) => write!(f, "{} and another key", KeyText(key)),
            Self::Several(key, others) => write!(f, "{} and {others} other keys", KeyText(key)),
            Self::Keys(prefix) if prefix.is_empty() => f.write_str("all keys"),
            Self::Keys(prefix) => write!(f, "keys that begin with {}", KeyText(prefix)),
            Self::Partition(partition) => partition.fmt(f),
            Self::Node(node) => node.fmt(f),
        }
    }
}

/// A description of an operation as the caller requested it. Displayed as `put "cart:7" in bucket carts at quorum`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    /// The kind of the operation.
    pub verb: Verb,
    /// The keys or other target of the operation.
    pub subject: Subject,
    /// The operation's bucket. `None` for the bucket `default`, and for an operation without a bucket.
    pub bucket: Option<String>,
    /// The operation's consistency level, if known: the level that the caller named, or else the bucket's.
    pub level: Option<Level>,
    /// The operation id, once the operation has one.
    pub op: Option<OpId>,
    /// Whether an earlier call has sent the operation under the same id. If so, the operation may have been applied,
    /// whatever fails now.
    pub was_sent_before: bool,
}

impl Operation {
    /// Returns the outcome of the operation for the case that this call has sent nothing.
    pub(crate) fn outcome_unsent(&self) -> Outcome {
        if self.was_sent_before { Outcome::Unknown } else { Outcome::NotApplied }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.verb, self.subject)?;
        if let Some(bucket) = &self.bucket {
            write!(f, " in bucket {bucket}")?;
        }
        if let Some(level) = self.level {
            write!(f, " at {level}")?;
        }
        Ok(())
    }
}

/// A failed operation.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request is impossible: an empty or too long key, a level the bucket cannot give, an unknown bucket. The
    /// client itself refused; nothing was sent.
    #[error("{operation}: {reason}{}", Conclusion::unsent(operation))]
    Invalid {
        /// The operation that failed.
        operation: Box<Operation>,
        /// Why the request is invalid.
        reason: Box<Reason>,
    },
    /// A coordinator reported a failure, and no other coordinator succeeded before the deadline.
    #[error("{operation}: {}{}", SeenBy(*coordinator, failure), Conclusion::of_failure(operation, *outcome, failure))]
    Failed {
        /// The operation that failed.
        operation: Box<Operation>,
        /// The node that reported the failure.
        coordinator: NodeId,
        /// The coordinator's report, which covers only the attempt that this coordinator ran.
        failure: Box<Failure>,
        /// The outcome of the whole operation, earlier attempts included.
        outcome: Outcome,
    },
    /// No node could be reached; nothing was sent.
    #[error("{operation}: no node could be reached; {}{}", List(nodes), Conclusion::unsent(operation))]
    Unreachable {
        /// The operation that failed.
        operation: Box<Operation>,
        /// The nodes tried, with the reason.
        nodes: Vec<Unreached>,
    },
    /// The deadline passed without an answer.
    #[error(
        "{operation}: no answer within {}{}{}",
        Micros(*micros),
        Asked(asked),
        Conclusion { asked, ..Conclusion::plain(operation, *outcome) }
    )]
    TimedOut {
        /// The operation that failed.
        operation: Box<Operation>,
        /// The nodes to which the operation was sent. Empty if the operation waited for its turn or for a connection
        /// until the deadline.
        asked: Vec<NodeId>,
        /// How long the operation took, in microseconds.
        micros: u64,
        /// Whether the operation may have been applied.
        outcome: Outcome,
    },
    /// The operation used all its attempts, and each time the connection broke before the answer.
    #[error(
        "{operation}: the connection broke before the answer{}{}",
        Asked(asked),
        Conclusion { asked, ..Conclusion::plain(operation, *outcome) }
    )]
    Lost {
        /// The operation that failed.
        operation: Box<Operation>,
        /// The nodes to which the operation was sent.
        asked: Vec<NodeId>,
        /// Whether the operation may have been applied.
        outcome: Outcome,
    },
    /// The session has reached its limit of remembered keys; nothing was sent.
    #[error(
        "{operation}: the session remembers {SESSION_KEYS_MAX} keys, the most it may; begin another one{}",
        Conclusion::unsent(operation)
    )]
    SessionFull {
        /// The operation that failed.
        operation: Box<Operation>,
    },
    /// The client has reached its limit of writes in flight; nothing was sent.
    #[error("{operation}: {source}{}", Conclusion::unsent(operation))]
    TooManyWrites {
        /// The operation that failed.
        operation: Box<Operation>,
        /// The limit.
        source: LanesExhausted,
    },
    /// The client has reached its limit of watched keys and prefixes; nothing was sent.
    #[error("{operation}: this client follows {WATCHES_MAX} keys or prefixes already, the most it may")]
    TooManyWatches {
        /// The operation that failed.
        operation: Box<Operation>,
    },
    /// A node answered a change with a result that this kind of change cannot return. The change was applied, but its
    /// result is not known.
    #[error(
        "{operation}: {coordinator} sent an answer that does not fit the request{}",
        Conclusion::plain(operation, Outcome::Unknown)
    )]
    Unreadable {
        /// The operation that failed.
        operation: Box<Operation>,
        /// The node that sent the answer.
        coordinator: NodeId,
    },
    /// The cluster has no such node; nothing was sent.
    #[error("{operation}: the cluster has no such node")]
    UnknownNode {
        /// The operation that failed.
        operation: Box<Operation>,
    },
    /// A paged read of a collection cannot continue: its node has restarted, or got no request for a page for half a
    /// minute.
    #[error("{operation}: the node no longer keeps the version of the collection that was being read; read it again")]
    VersionGone {
        /// The operation that failed.
        operation: Box<Operation>,
    },
    /// The bucket has no change feed, or the cursor belongs to another feed.
    #[error("{problem}")]
    Feed {
        /// The operation.
        operation: Box<Operation>,
        /// The problem with the feed or the cursor.
        problem: crate::FeedProblem,
    },
    /// The cluster's version is too low for what was asked.
    #[error(
        "{operation}: {} needs an upgraded cluster: see `quorate upgrade`{}",
        newer_feature(operation.verb),
        Conclusion::unsent(operation)
    )]
    NeedsUpgrade {
        /// The operation that failed.
        operation: Box<Operation>,
    },
    /// A transaction's collection was used after that attempt of the transaction had ended.
    #[error("{operation}: the transaction has ended: use its collections only within its function. not applied")]
    TransactionEnded {
        /// The operation that failed.
        operation: Box<Operation>,
    },
    /// The operation was given an option that does not apply to it, such as an expiry for a delete; nothing was sent.
    #[error("{operation}: this operation takes no {option}{}", Conclusion::unsent(operation))]
    Unsupported {
        /// The operation that failed.
        operation: Box<Operation>,
        /// The option, in words.
        option: &'static str,
    },
    /// An earlier write with the same idempotency key had other content. This write was not applied.
    #[error("{operation}: its idempotency key was used for a write with other content. not applied")]
    IdempotencyKeyReused {
        /// The operation that failed.
        operation: Box<Operation>,
    },
    /// A value cannot be encoded as JSON, or what a transaction has read is not JSON of the expected type.
    #[error("{operation}: the value and its type do not fit as JSON: {problem}{}", Conclusion::unsent(operation))]
    Json {
        /// The operation that failed.
        operation: Box<Operation>,
        /// Where and why the JSON conversion failed.
        problem: Arc<serde_json::Error>,
    },
}

/// The part of an operation that a cluster of an earlier version lacks.
fn newer_feature(verb: Verb) -> &'static str {
    match verb {
        Verb::Scan => "a scan with an end, or backwards,",
        Verb::Commit => "a transaction with a fence, or with an expiry for another change than a put,",
        _ => "an expiry for this operation",
    }
}

/// A node that could not be reached, and why.
#[derive(Clone, Debug)]
pub struct Unreached {
    /// The node that could not be reached.
    pub node: NodeId,
    /// Why the node could not be reached.
    pub error: Arc<LinkError>,
}

impl fmt::Display for Unreached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.node, self.error)
    }
}

impl Error {
    /// Returns the operation that failed.
    pub fn operation(&self) -> &Operation {
        match self {
            Self::Invalid { operation, .. }
            | Self::Failed { operation, .. }
            | Self::Unreachable { operation, .. }
            | Self::TimedOut { operation, .. }
            | Self::Lost { operation, .. }
            | Self::SessionFull { operation }
            | Self::TooManyWrites { operation, .. }
            | Self::TooManyWatches { operation }
            | Self::Feed { operation, .. }
            | Self::NeedsUpgrade { operation }
            | Self::TransactionEnded { operation }
            | Self::Unsupported { operation, .. }
            | Self::IdempotencyKeyReused { operation }
            | Self::Json { operation, .. }
            | Self::Unreadable { operation, .. }
            | Self::VersionGone { operation }
            | Self::UnknownNode { operation } => operation,
        }
    }

    /// Returns whether the operation may have been applied. A read has no effect, so its outcome is always
    /// `NotApplied`. For a failed outcome query, this is the outcome of the operation that the query asked about.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Failed { outcome, .. } | Self::TimedOut { outcome, .. } | Self::Lost { outcome, .. } => *outcome,
            Self::Unreadable { .. } => Outcome::Unknown,
            Self::IdempotencyKeyReused { .. } => Outcome::NotApplied,
            Self::Invalid { .. }
            | Self::Unreachable { .. }
            | Self::SessionFull { .. }
            | Self::TooManyWrites { .. }
            | Self::TooManyWatches { .. }
            | Self::Feed { .. }
            | Self::NeedsUpgrade { .. }
            | Self::TransactionEnded { .. }
            | Self::Unsupported { .. }
            | Self::Json { .. }
            | Self::VersionGone { .. }
            | Self::UnknownNode { .. } => self.operation().outcome_unsent(),
        }
    }

    /// Whether sending the request again is safe and may succeed. If the outcome is unknown, send the request under the
    /// same operation id: pass the result of [`Error::op`] to [`crate::Write::op_id`].
    pub fn is_retryable(&self) -> bool {
        self.is_transient() && !self.may_apply_twice()
    }

    /// No key remembers the id of an eventual command.
    fn may_apply_twice(&self) -> bool {
        self.outcome() == Outcome::Unknown
            && self.operation().verb == Verb::Edit
            && self.op().is_some_and(|op| op.is_eventual())
    }

    /// Whether the cause of the error may go away. This does not say that sending the request again is safe.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Failed { failure, .. } => failure.reason.is_retryable(),
            Self::Unreachable { .. }
            | Self::TimedOut { .. }
            | Self::Lost { .. }
            | Self::VersionGone { .. }
            | Self::TooManyWrites { .. } => true,
            Self::Invalid { .. }
            | Self::SessionFull { .. }
            | Self::TooManyWatches { .. }
            | Self::Feed { .. }
            | Self::NeedsUpgrade { .. }
            | Self::TransactionEnded { .. }
            | Self::Unsupported { .. }
            | Self::Json { .. }
            | Self::IdempotencyKeyReused { .. }
            | Self::Unreadable { .. }
            | Self::UnknownNode { .. } => false,
        }
    }

    /// Returns a report on each home replica, in ring order. The list is empty when no coordinator sent one.
    pub fn replicas(&self) -> &[ReplicaReport] {
        match self {
            Self::Failed { failure, .. } => &failure.replicas,
            _ => &[],
        }
    }

    /// Why, in the words that coordinators use, whether a coordinator or the client itself refused.
    pub fn reason(&self) -> Option<&Reason> {
        match self {
            Self::Invalid { reason, .. } => Some(reason),
            Self::Failed { failure, .. } => Some(&failure.reason),
            _ => None,
        }
    }

    /// Returns the operation id, if the operation is a write that was given an id.
    pub fn op(&self) -> Option<OpId> {
        self.operation().op
    }

    /// Returns a context that covers all siblings, after the error `TooManySiblings`. A write with this context
    /// replaces the siblings, so read and merge them first.
    pub fn context(&self) -> Option<Context> {
        match self.reason() {
            Some(Reason::TooManySiblings { context, .. }) => Some(Context::from(context.clone())),
            _ => None,
        }
    }

    /// Returns advice on how to deal with the error, where the error implies any.
    pub fn advice(&self) -> Option<&'static str> {
        match (self.reason(), self.outcome()) {
            (Some(Reason::Settled), _)
            | (Some(Reason::Superseded | Reason::OpIdTooOld { .. }), Outcome::NotApplied) => {
                Some("if it is still wanted, ask for it again as a new operation")
            }
            (Some(Reason::Superseded | Reason::OpIdTooOld { .. }), Outcome::Unknown) => Some(
                "read the key: what became of this operation is not remembered, and it will not be applied from now on",
            ),
            (Some(Reason::OpIdTooNew), _) => {
                Some("no node that answered agrees with the clock of the machine that this client runs on: set it")
            }
            (Some(Reason::Denied { .. }), Outcome::NotApplied) => {
                Some("`quorate user set NAME --allow RIGHT` gives a right")
            }
            (Some(Reason::LinOnlyBucket { .. }), _) => Some("write at linearizable"),
            (Some(Reason::NotDeleted), _) => {
                Some("read the key; if it is still to be deleted, ask for that as a new operation")
            }
            _ if matches!(self, Self::IdempotencyKeyReused { .. }) => Some("give each write its own idempotency key"),
            _ if self.may_apply_twice() => {
                Some("read the key to see what became of it: sent again, it may be applied twice")
            }
            (_, Outcome::Unknown) if self.op().is_some_and(|op| op.is_eventual()) => {
                Some("retry it under its operation id; below quorum, a value that was replaced meanwhile may return")
            }
            (_, Outcome::Unknown) if self.op().is_some() => Some(
                "retry it under its operation id, which applies it once at most, or settle it, after which it is known",
            ),
            _ => None,
        }
    }

    /// Turns the failure of a step that follows a write into the unknown outcome of that write.
    pub(crate) fn into_unknown_outcome_of(self, operation: Box<Operation>) -> Self {
        let outcome = Outcome::Unknown;
        match self {
            Self::Failed { coordinator, mut failure, .. } => {
                failure.outcome = outcome;
                Self::Failed { operation, coordinator, failure, outcome }
            }
            Self::TimedOut { asked, micros, .. } => Self::TimedOut { operation, asked, micros, outcome },
            Self::Unreachable { nodes, .. } => Self::Unreachable { operation, nodes },
            Self::Lost { asked, .. } => Self::Lost { operation, asked, outcome },
            _ => Self::Lost { operation, asked: Vec::new(), outcome },
        }
    }

    /// Turns the failure of one step of an operation into the failure of that operation.
    pub(crate) fn into_failure_of(self, operation: Box<Operation>) -> Self {
        let outcome = Outcome::NotApplied;
        match self {
            Self::Invalid { reason, .. } => Self::Invalid { operation, reason },
            Self::Unsupported { option, .. } => Self::Unsupported { operation, option },
            Self::NeedsUpgrade { .. } => Self::NeedsUpgrade { operation },
            Self::SessionFull { .. } => Self::SessionFull { operation },
            Self::TooManyWrites { source, .. } => Self::TooManyWrites { operation, source },
            _ if operation.was_sent_before || self.outcome() == Outcome::Unknown => {
                self.into_unknown_outcome_of(operation)
            }
            Self::Failed { coordinator, failure, .. } => Self::Failed { operation, coordinator, failure, outcome },
            Self::TimedOut { asked, micros, .. } => Self::TimedOut { operation, asked, micros, outcome },
            Self::Unreachable { nodes, .. } => Self::Unreachable { operation, nodes },
            Self::Lost { asked, .. } => Self::Lost { operation, asked, outcome },
            other => other,
        }
    }

    /// Names the cause if a node has refused a request for being of a later version.
    pub(crate) fn or_needs_upgrade(self) -> Self {
        match self {
            Self::Failed { operation, failure, outcome, .. }
                if failure.reason == TOO_OLD && outcome == operation.outcome_unsent() =>
            {
                Self::NeedsUpgrade { operation }
            }
            error => error,
        }
    }

    /// Returns how long to wait before a retry, if a quota was reached.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        let Some(Reason::OverQuota { retry_after_ms, .. }) = self.reason() else { return None };
        Some(Duration::from_millis(*retry_after_ms))
    }
}

/// Why a client could not connect. The client has asked the cluster for nothing but the topology.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// No seed was given.
    #[error("no address to connect to; give one or more, as in 127.0.0.1:7400,127.0.0.1:7401")]
    NoSeeds,
    /// A seed is not a valid address.
    #[error("{text:?} is no address; write host:port, as in 127.0.0.1:7400")]
    InvalidSeed {
        /// The text that was given as a seed.
        text: String,
    },
    /// None of the seeds could be reached.
    #[error("no node could be reached; {}", List(seeds))]
    NoSeedAnswered {
        /// The seeds, each with the reason.
        seeds: Vec<FailedSeed>,
    },
    /// A node is there, and the two sides do not accept each other.
    #[error("{seed}")]
    NotLetIn {
        /// The first node where the client and the node did not accept each other, with the reason.
        seed: Box<FailedSeed>,
    },
    /// A file of certificates cannot be used.
    #[cfg(feature = "tls")]
    #[error(transparent)]
    Certificate(#[from] Box<quorate_rpc::tls::FileError>),
    /// A password or a token was given, but the client has no TLS settings to encrypt it.
    #[error("a password or token is sent over TLS only: name the cluster's authority.pem")]
    NoAuthority,
}

/// A seed that was of no use, and why.
#[derive(Debug)]
pub struct FailedSeed {
    /// The address of the seed.
    pub address: String,
    /// Why the seed could not be used.
    pub error: SeedError,
}

impl fmt::Display for FailedSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.address, self.error)
    }
}

/// Why a seed was of no use.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SeedError {
    /// The client could not connect to the seed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The connection broke before the node had sent the topology.
    #[error("its connection broke")]
    Broken,
    /// The seed did not send the topology in time.
    #[error("it was silent for {}", Micros(micros(*after)))]
    Silent {
        /// How long the client waited.
        after: Duration,
    },
    /// The seed sent an invalid topology.
    #[error(transparent)]
    Topology(#[from] crate::net::topology::InvalidTopology),
}

/// The end of an error's text: what became of a write. Reads have no effect and need none.
struct Conclusion<'a> {
    operation: &'a Operation,
    outcome: Outcome,
    holders: Vec<NodeId>,
    asked: &'a [NodeId],
    /// The failure told is a definite one; an earlier sending, which nobody answered, makes the outcome unknown.
    was_sent_before: bool,
}

impl<'a> Conclusion<'a> {
    fn plain(operation: &'a Operation, outcome: Outcome) -> Self {
        Self { operation, outcome, holders: Vec::new(), asked: &[], was_sent_before: false }
    }

    /// Builds the conclusion for an operation that this call has not sent.
    fn unsent(operation: &'a Operation) -> Self {
        Self { was_sent_before: operation.was_sent_before, ..Self::plain(operation, operation.outcome_unsent()) }
    }

    fn of_failure(operation: &'a Operation, outcome: Outcome, failure: &Failure) -> Self {
        let was_sent_before = failure.outcome == Outcome::NotApplied;
        Self { holders: failure.answered().collect(), was_sent_before, ..Self::plain(operation, outcome) }
    }
}

impl fmt::Display for Conclusion<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if matches!(self.operation.verb, Verb::Outcome | Verb::Settle) {
            return f.write_str(". what became of the operation is still unknown");
        }
        if !self.operation.verb.is_mutation() {
            return Ok(());
        }
        write!(f, ". {}", self.outcome)?;
        if self.outcome == Outcome::NotApplied {
            return Ok(());
        }
        let written = match self.operation.verb {
            Verb::Delete => "delete",
            Verb::Cas | Verb::Increment | Verb::Append | Verb::SetIfGreater => "change",
            Verb::Commit | Verb::Push | Verb::Trim => "change",
            _ => "value",
        };
        match (&self.holders[..], self.asked) {
            ([], _) if self.was_sent_before => {
                f.write_str(": it was sent before that too, without an answer, and may have been applied")
            }
            ([], [] | [_]) => f.write_str(": it was sent and may have been applied"),
            ([], [_, _, ..]) => f.write_str(": any of them may have applied it"),
            ([one], _) => write!(f, ": {one} has the {written} and it may spread"),
            (many, _) => write!(f, ": {} have the {written} and it may spread", And(many)),
        }
    }
}

/// Displays the nodes that were asked, after the words "no answer".
struct Asked<'a>(&'a [NodeId]);

impl fmt::Display for Asked<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => f.write_str("; nothing was sent"),
            nodes => write!(f, " from {}", And(nodes)),
        }
    }
}

struct List<'a, T>(&'a [T]);

impl<T: fmt::Display> fmt::Display for List<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for item in self.0 {
            write!(f, "{separator}{item}")?;
            separator = ", ";
        }
        Ok(())
    }
}

struct And<'a, T>(&'a [T]);

impl<T: fmt::Display> fmt::Display for And<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => Ok(()),
            [one] => one.fmt(f),
            [start @ .., last] => write!(f, "{} and {last}", List(start)),
        }
    }
}

#[cfg(test)]
mod tests;
