//! Client messages: the requests that a node serves, and its replies. Requests come from the wire, the gateways and the
//! simulator. `quorate_node::service` serves them.

use std::sync::Arc;

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_ring::{NodeId, PartitionId, RingEpoch};
use serde::{Deserialize, Deserializer, Serialize};

use crate::api::collection::query::{Answer, Step};
use crate::api::collection::{Collection, Command, Kind, Outline};
use crate::api::failure::{Failure, Outcome, Reason, Receipt};
pub use crate::api::outcome::{NotAppliedWhy, OutcomeReply, UnknownWhy};
use crate::api::range::{Followed, Range};
use crate::api::staleness::Staleness;
use crate::bounded::{at_most, at_most_while};
use crate::client::op_ids::CONFIRMATIONS_MAX;
use crate::client::watch::polls::Since;
use crate::limits::{ANSWER_BYTES_MAX, CONTEXT_LEN_MAX, STEPS_MAX, TRANSACTION_KEYS_MAX, TRANSACTION_WORDS_MAX};
use crate::membership::layout::LayoutRefusal;
use crate::paxos::state::Inapplicable;
use crate::paxos::{Change, Confirmation, Token};
use crate::transaction::bulk::Bulk;
use crate::transaction::votes::{KeyName, Part};
use crate::version::context::DOT_BYTES;
use crate::version::hlc::Hlc;
use crate::{Attempt, Body, BucketId, ClientId, Dot, Level, MediaType, OpId, SealedContext};

/// A read of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The level; the bucket's own if absent.
    pub level: Option<Level>,
    /// The context that the session has seen of this key. The answer covers that context.
    pub seen: Option<SealedContext>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// Leave out [hidden](crate::Siblings::is_hidden) values. Only a gateway in the node's process can ask for it.
    #[serde(skip)]
    pub shows_newest: bool,
}

/// One of a key's current values.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sibling {
    /// The value.
    pub value: Bytes,
    /// The dot of the write that put this value.
    pub dot: Dot,
    /// When the value was written, by the hybrid clock of the write's coordinator.
    pub hlc: Hlc,
    /// The id of the operation that put this value.
    pub op: Option<OpId>,
    /// When the value expires. `None` if the value does not expire.
    pub expiry: Option<Expiry>,
    /// The value's media type, if the writer gave one.
    pub media_type: Option<MediaType>,
}

impl Sibling {
    /// Decodes the value as a collection, if the value is one.
    #[must_use]
    pub fn collection(&self) -> Option<Collection> {
        Collection::read(Kind::of(self.media_type.as_ref())?, &self.value)
    }

    /// Returns the kind and the size of the collection that this sibling stands for, if the collection is too large for
    /// a value.
    #[must_use]
    pub fn outline(&self) -> Option<Outline> {
        Outline::is(self.media_type.as_ref()).then(|| Outline::of(&self.body()))?
    }

    /// Returns the body that a write needs to give a key the same value, expiry and media type.
    #[must_use]
    pub fn body(&self) -> Body {
        Body::until(self.value.clone(), self.expiry.map(|expiry| expiry.at_ms)).typed(self.media_type.clone())
    }
}

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Expiry {
    /// The time of the expiry, in milliseconds since 1970.
    pub at_ms: u64,
    /// Milliseconds from the answer until then, by the node's clock.
    pub left_ms: u64,
}

/// A read's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadReply {
    /// The current values, oldest first; none if the key is absent or deleted, several if writes were concurrent.
    pub siblings: Vec<Sibling>,
    /// The context of this answer, for the session and for the writes that replace the values that were read.
    pub context: SealedContext,
    /// The version that a read at `linearizable` saw. A compare-and-set may expect this token, and it also serves as a
    /// fencing token.
    pub token: Option<Token>,
    /// About how many changes of the key this answer has seen and the request had not.
    pub unseen: u64,
    /// The key has values that the request does not want [shown](ReadRequest::shows_newest). Only within a node.
    #[serde(skip)]
    pub is_hidden: bool,
    /// How a read at `within:T` was answered. On the wire it travels beside the reply.
    #[serde(skip)]
    pub staleness: Option<Staleness>,
    /// The receipt: the level that was met, and what each replica did.
    pub receipt: Receipt,
}

/// A read of parts of one key's collection.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueryRequest {
    /// The key, and the settings for reading it.
    pub read: ReadRequest,
    /// The steps to run on the version that the read finds.
    #[serde(deserialize_with = "at_most::<_, _, STEPS_MAX>")]
    pub steps: Vec<Step>,
    /// Whether the client asks for the rest of an answer that is cut.
    pub paging: Paging,
}

/// Whether the pages of a long answer come from one version of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Paging {
    /// There is only this request.
    Once,
    /// The request is for the first page. If an answer is cut, the node pins the version that it has read.
    First,
    /// Continues a query on the version that the node has pinned. The node refuses with `Expired` if it has dropped the
    /// pin, which happens after a request without steps, or after half a minute without a request.
    Next(u64),
}

/// A query's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueryReply {
    /// The key before the steps. A collection is shown as its outline, unless it is inline and there is no step.
    pub read: ReadReply,
    /// The answer to each step. An answer is `TooLong` if the earlier answers have filled the reply.
    pub answers: Vec<Result<Answer, Inapplicable>>,
    /// The number for [`Paging::Next`].
    pub pin: Option<u64>,
}

/// The versions that a write has seen, and so replaces.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WriteContext {
    /// The context of an earlier answer about this key.
    Seen(SealedContext),
    /// Replace what a majority holds; at a weak level, what the coordinating replica or the session has seen.
    Blind,
    /// Replace nothing: keep every other version as a sibling.
    Concurrent,
}

/// A change of a collection or a counter.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Edit {
    /// The change.
    pub command: Command,
    /// How many milliseconds ago the edit was first sent. A retry replaces nothing that was written since.
    pub age_ms: u64,
}

/// A put or delete of one key, or a command on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The value, or that there shall be none.
    pub body: Body,
    /// The value's time to live, in milliseconds after the node receives the request. `None` if the value does not
    /// expire.
    pub ttl_ms: Option<u64>,
    /// The fencing token of the client's lock. The write is refused if the key was written with a greater one.
    pub fence: Option<Token>,
    /// The versions that the write replaces.
    pub context: WriteContext,
    /// The level; the bucket's own if absent.
    pub level: Option<Level>,
    /// The operation, the same in every attempt.
    pub op: OpId,
    /// Whether an earlier attempt may have been applied.
    pub attempt: Attempt,
    /// The context that the session has seen of this key. The reply returns it with this write added.
    pub session: Option<SealedContext>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// The start deadline of an eventual write: the last tick of the receiver's clock at which the receiver may load
    /// the versions that the write replaces. Later the receiver must refuse: the client may have retried, and other
    /// writes may have replaced the retry. A sender that omits the deadline must not retry. Senders translate the
    /// deadline with a [`RemoteClock`](crate::membership::remote_clock::RemoteClock).
    pub begin_by: Option<u64>,
    /// An edit to apply in place of a put or delete. With an edit, `body`, `ttl_ms` and `context` have no meaning.
    pub edit: Option<Box<Edit>>,
    /// An earlier operation of the same client that need not be remembered any more.
    pub confirmed: Option<Confirmation>,
}

/// Most writes in one call. Their answers fit into a frame, also with the longest contexts.
pub const WRITES_MAX: usize = 128;

const _: () = assert!(WRITES_MAX * CONTEXT_LEN_MAX * DOT_BYTES < ANSWER_BYTES_MAX);

/// Writes that share a call and nothing else: each has an outcome of its own. Commands are refused here.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Writes(#[serde(deserialize_with = "at_most::<_, _, WRITES_MAX>")] pub Vec<WriteRequest>);

/// A write's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteReply {
    /// The dot of the version that the write created. Absent at `linearizable`, which has a token instead.
    pub dot: Option<Dot>,
    /// A context that covers the write and the versions that the write had seen.
    pub context: SealedContext,
    /// The session's new context for this key. Absent if the request named no session; then `context` is enough.
    pub session: Option<SealedContext>,
    /// The result of the write's command, if the write had one.
    pub result: Option<Bytes>,
    /// The key's version right after a write at `linearizable`.
    pub token: Option<Token>,
    /// The receipt: the level that was met, and what each replica did.
    pub receipt: Receipt,
}

/// A linearizable compare-and-set or read-modify-write of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangeRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The change to apply. Clients may ask for [`Change::Write`], [`Change::Cas`] and [`Change::Modify`].
    pub change: Change,
    /// The time to live of the value that the change puts, in milliseconds after the node receives the request.
    pub ttl_ms: Option<u64>,
    /// The fencing token that guards the change, as in a write.
    pub fence: Option<Token>,
    /// The operation, the same in every attempt.
    pub op: OpId,
    /// Whether an earlier attempt may have been applied.
    pub attempt: Attempt,
    /// The context that the session has seen of this key. The reply returns it with this change added.
    pub session: Option<SealedContext>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// An earlier operation of the same client that need not be remembered any more.
    pub confirmed: Option<Confirmation>,
}

/// A change's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangeReply {
    /// The outcome of the change.
    pub changed: Changed,
    /// The key's version right after the change. For a conflict, the version that the change was compared with.
    pub token: Token,
    /// A context that covers the change and the versions that the change had seen. The context covers nothing if the
    /// change was found to have been applied earlier.
    pub context: SealedContext,
    /// The session's new context for this key. Absent if the request named no session; then `context` is enough.
    pub session: Option<SealedContext>,
    /// The receipt: the level that was met, and what each replica did.
    pub receipt: Receipt,
}

/// The outcome of a change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Changed {
    /// The change was applied, once.
    Applied {
        /// The result of the change's function.
        result: Option<Bytes>,
    },
    /// The change's expectation did not hold, and nothing was changed.
    Conflict {
        /// The values at the version that the change was compared with; absent if the answer was recorded for an
        /// earlier attempt.
        current: Option<Vec<Bytes>>,
        /// Whether every attempt gets this same answer. Otherwise the conflict is final only if it answers the
        /// operation's newest attempt.
        recorded: bool,
    },
}

/// A request for the outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OutcomeRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The operation.
    pub op: OpId,
    /// Whether to ensure that the operation is never applied, if it has not been applied so far.
    pub settle: bool,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
}

/// Confirmations that no other request has carried: keys may forget these operations.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConfirmRequest {
    /// The client whose operations are confirmed.
    pub client: ClientId,
    /// The last one of each request slot, at most [`CONFIRMATIONS_MAX`].
    #[serde(deserialize_with = "at_most::<_, _, CONFIRMATIONS_MAX>")]
    pub confirmed: Vec<Confirmation>,
}

/// The next page of a bucket's keys, in byte order over all partitions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The range of keys to scan.
    pub range: Range,
    /// The partition to which the scan is limited, if any.
    pub partition: Option<PartitionId>,
    /// How many partitions behind that one are scanned too. Only a gateway in the node's process can ask for any.
    #[serde(skip)]
    pub further_partitions: u16,
    /// Whether the reply should include the keys' values.
    pub with_values: bool,
    /// Most keys to return, at least one. A page may have fewer, or none, and not be the last.
    pub keys_max: u32,
    /// How each key is read; the bucket's own level if absent.
    pub level: Option<Level>,
    /// Whether keys with an undecided state are read at `linearizable`. Only with values.
    pub finishes: bool,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// Leave out [hidden](crate::Siblings::is_hidden) values. Only a gateway in the node's process can ask for it.
    #[serde(skip)]
    pub shows_newest: bool,
}

impl ScanRequest {
    /// The partitions to which the scan is limited, if any.
    #[must_use]
    pub fn partitions(&self) -> Option<RangeInclusive<PartitionId>> {
        self.partition.map(|first| first..=PartitionId(first.0.saturating_add(self.further_partitions)))
    }
}

/// The number of a bucket's keys, as far as one request has counted them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CountReply {
    /// The keys of all partitions that are not `left`.
    pub keys: u64,
    /// The partitions that only a scan can count.
    pub left: Vec<PartitionId>,
    /// How many keys the node has read. Quotas count them.
    pub keys_read: u64,
}

/// A page of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScanReply {
    /// The keys that have a value, in byte order, and those that could not be read.
    pub keys: Vec<ScannedKey>,
    /// Behind which key the next page begins; absent if this was the last.
    pub next: Option<Bytes>,
    /// The receipt: the level that was met, and what each replica did.
    pub receipt: Receipt,
}

/// A key of a page.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScannedKey {
    /// The key.
    pub key: Bytes,
    /// The key's values, or the failure to read them.
    pub found: Result<ScannedValue, Failure>,
}

impl ScannedKey {
    /// Returns the approximate size of the key and its values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let value = self.found.as_ref().map_or(0, |value| {
            let siblings = value.siblings.iter().map(|sibling| sibling.value.len());
            siblings.sum::<usize>() + value.context.as_ref().map_or(0, |context| context.as_bytes().len())
        });
        self.key.len() + value
    }
}

/// The values of one key on a page of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScannedValue {
    /// The current values, oldest first; none if only keys were wanted.
    pub siblings: Vec<Sibling>,
    /// The context of this answer, for the write that replaces these values; absent if only keys were wanted.
    pub context: Option<SealedContext>,
    /// The version that a scan at `linearizable` read.
    pub token: Option<Token>,
}

/// Asks a node which of the followed keys have changed at its own replica. The node also answers when the keys get
/// other replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FollowRequest {
    /// The keys that the client watches.
    pub followed: Followed,
    /// From where changes are wanted.
    pub since: Since,
    /// The ring epoch by which the client knows the replicas.
    pub epoch: RingEpoch,
    /// Microseconds until the client stops waiting; zero for an answer at once.
    pub micros_left: u64,
}

/// A transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommitRequest {
    /// The transaction's id, the same in every attempt. The client never confirms this id, nor any other in its request
    /// slot.
    pub id: OpId,
    /// Whether an earlier attempt may have been applied.
    pub attempt: Attempt,
    /// When the transaction was first tried, under any id, in milliseconds since 1970.
    pub since_ms: u64,
    /// The transaction's keys with their parts, the same in every attempt and in the same order.
    #[serde(deserialize_with = "bounded_parts")]
    pub parts: Vec<KeyPart>,
    /// Whether the answer waits until the keys have the outcome. Only eventual operations can tell.
    pub until_written: bool,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// Marks a bulk transaction, in every attempt. A request with this mark cannot be encoded.
    #[serde(skip_deserializing, serialize_with = "Bulk::never_sent")]
    pub bulk: Option<Arc<Bulk>>,
    /// Leave out [hidden](crate::Siblings::is_hidden) values. Only a gateway in the node's process can ask for it.
    #[serde(skip)]
    pub shows_newest: bool,
}

fn bounded_parts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<KeyPart>, D::Error> {
    let mut words = 0;
    at_most_while::<_, _, TRANSACTION_KEYS_MAX>(deserializer, |KeyPart { part, .. }: &KeyPart| {
        words += part.values().count();
        words <= TRANSACTION_WORDS_MAX
    })
}

/// The part of a transaction that concerns one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyPart {
    /// The key.
    pub key: KeyName,
    /// The check and the change for this key.
    pub part: Part,
    /// The time to live of the value that this part puts, in milliseconds after the node receives the request.
    pub ttl_ms: Option<u64>,
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CommitReply {
    /// The whole transaction was applied. A key has no answer if this was a late retry, and the key has forgotten the
    /// transaction.
    Committed(Vec<Option<KeyReply>>),
    /// No part of the transaction was applied, or ever will be.
    Aborted(Aborted),
}

/// The result of a committed transaction at one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyReply {
    /// The key's version right after the transaction.
    pub token: Token,
    /// The result of the function that the transaction applied to the key.
    pub result: Option<Bytes>,
    /// The key's values, if they were asked for. The values are not remembered for the retry of a transaction that
    /// writes.
    pub siblings: Option<Vec<Sibling>>,
}

/// A request to resolve a transaction whose outcome its client does not know.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SettleRequest {
    /// The transaction's id.
    pub id: OpId,
    /// The transaction's keys, in the same order as in the commit request.
    #[serde(deserialize_with = "at_most::<_, _, TRANSACTION_KEYS_MAX>")]
    pub keys: Vec<KeyName>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
}

impl CommitReply {
    /// Shrinks an answer for which the node cannot reserve memory.
    pub fn shed(answer: &mut Result<Self, Failure>) {
        if let Ok(Self::Committed(_)) = answer {
            *answer = Err(ask_again());
        }
    }

    /// Returns the approximate size of the reply, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let Self::Committed(keys) = self else { return 0 };
        let siblings = keys.iter().flatten().flat_map(|key| key.siblings.iter().flatten());
        size_of_val(&keys[..]) + siblings.map(|sibling| sibling.value.len()).sum::<usize>()
    }
}

/// The failure that replaces a write's reply if the node cannot reserve memory for it. The client retries, and learns
/// what was applied.
pub fn ask_again() -> Failure {
    Failure { outcome: Outcome::Unknown, ..Reason::Overloaded.into() }
}

impl WriteReply {
    /// Shrinks an answer for which the node cannot reserve memory. Only a linearizable write can repeat its result.
    pub fn shed(answer: &mut Result<Self, Failure>) {
        if let Ok(Self { result: Some(_), token: Some(_), .. }) = answer {
            *answer = Err(ask_again());
        }
    }
}

impl ChangeReply {
    /// Shrinks an answer for which the node cannot reserve memory. A conflict omits the current values.
    pub fn shed(answer: &mut Result<Self, Failure>) {
        match answer {
            Ok(Self { changed: Changed::Conflict { current, .. }, .. }) => *current = None,
            Ok(Self { changed: Changed::Applied { result: Some(_) }, .. }) => *answer = Err(ask_again()),
            _ => {}
        }
    }
}

/// Why the layout did not change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum NotChanged {
    /// The change is not allowed.
    #[error(transparent)]
    Refused(#[from] LayoutRefusal),
    /// The sender does not know the cluster's secret.
    #[error("this cluster has a secret, and the caller does not know it: name the configuration of a node")]
    NotProven,
    /// There is another layout by now.
    #[error("members, buckets or the replicas of keys have changed meanwhile: ask again")]
    Changed,
    /// A member that answers is not lost.
    #[error("{node} answers: it is not lost, and can leave in an orderly way")]
    Answers {
        /// The member.
        node: NodeId,
    },
    /// The layout's replicas did not agree. The change may still be applied.
    #[error("the nodes that keep the layout did not agree: {why}")]
    Disagreed {
        /// The reason, as text.
        why: String,
    },
    /// A member does not answer at the given address.
    #[error("{node} does not answer at {address}: start it there first")]
    NotThere {
        /// The member.
        node: NodeId,
        /// The address at which the member does not answer.
        address: String,
    },
    /// The caller has no right to ask for this change.
    #[error(transparent)]
    Denied(Reason),
}

/// Why a transaction was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Aborted {
    /// The transaction's expectation of the key at this index did not hold.
    Conflict(usize),
    /// The transaction's function did not apply to the key at this index.
    Inapplicable(usize, Inapplicable),
    /// The transaction was resolved as aborted before it could commit. Under a new id it may succeed.
    Settled,
}
