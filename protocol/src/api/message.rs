//! Client messages: the requests that a node serves, and its replies. Requests come from the wire, the gateways and the
//! simulator. `quorate_node::service` serves them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ring::{NodeId, PartitionId};
use serde::{Deserialize, Deserializer, Serialize};

use crate::api::collection::query::{Answer, Step};
use crate::api::collection::{Collection, Command, Kind, Outline};
use crate::api::failure::{Failure, Outcome, Reason, Receipt};
pub use crate::api::outcome::{NotAppliedWhy, OutcomeReply, UnknownWhy};
use crate::api::range::{Followed, Range};
use crate::api::staleness::Staleness;
use crate::bounded::{at_most, at_most_while};
use crate::client::op_ids::CONFIRMATIONS_MAX;
use crate::client::watch::Position;
use crate::limits::{ANSWER_BYTES_MAX, CONTEXT_LEN_MAX, STEPS_MAX, TRANSACTION_KEYS_MAX, TRANSACTION_WORDS_MAX};
use crate::membership::layout::LayoutRefusal;
use crate::paxos::state::Inapplicable;
use crate::paxos::{Change, Confirmation, Token};
use crate::transaction::bulk::Bulk;
use crate::transaction::votes::{KeyName, Part};
use crate::version::context::DOT_BYTES;
use crate::version::hlc::Hlc;
use crate::{Attempt, Body, BucketId, ClientId, Dot, MediaType, OpId, ScopedLevel, SealedContext};

/// A read of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The level; the bucket's own if absent.
    pub level: Option<ScopedLevel>,
    /// What the session has seen of this key; the answer covers it.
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
    /// The write that put it.
    pub dot: Dot,
    /// When, by its coordinator's hybrid clock.
    pub hlc: Hlc,
    /// The operation that put it.
    pub op: Option<OpId>,
    /// When it expires; nothing if it stays.
    pub expiry: Option<Expiry>,
    /// What kind it is, if its writer said so.
    pub media_type: Option<MediaType>,
}

impl Sibling {
    /// The collection that it is, if it is one.
    #[must_use]
    pub fn collection(&self) -> Option<Collection> {
        Collection::read(Kind::of(self.media_type.as_ref())?, &self.value)
    }

    /// The kind and the size of the collection that it stands for, if that is too large for a value.
    #[must_use]
    pub fn outline(&self) -> Option<Outline> {
        Outline::is(self.media_type.as_ref()).then(|| Outline::of(&self.body()))?
    }

    /// What has to be written for a key to hold the same.
    #[must_use]
    pub fn body(&self) -> Body {
        Body::until(self.value.clone(), self.expiry.map(|expiry| expiry.at_ms)).typed(self.media_type.clone())
    }
}

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Expiry {
    /// In milliseconds since 1970.
    pub at_ms: u64,
    /// Milliseconds from the answer until then, by the node's clock.
    pub left_ms: u64,
}

/// A read's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadReply {
    /// The current values, oldest first; none if the key is absent or deleted, several if writes were concurrent.
    pub siblings: Vec<Sibling>,
    /// What this answer has seen, for the writes that replace it and for the session.
    pub context: SealedContext,
    /// At `linearizable`, the version of what was read: what a compare-and-set may expect, and a fencing token.
    pub token: Option<Token>,
    /// About how many changes of the key this answer has seen and the request had not.
    pub unseen: u64,
    /// The key has values that the request does not want [shown](ReadRequest::shows_newest). Only within a node.
    #[serde(skip)]
    pub is_hidden: bool,
    /// How a read at `within:T` was answered. On the wire it travels beside the reply.
    #[serde(skip)]
    pub staleness: Option<Staleness>,
    /// What was reached.
    pub receipt: Receipt,
}

/// A read of parts of one key's collection.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueryRequest {
    /// The key, and how it is read.
    pub read: ReadRequest,
    /// What to do with the version that the read finds.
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
    /// If an answer is cut, the node pins the version that it has read.
    First,
    /// Asks that node about the pinned version. It refuses as `Expired` if it has dropped the pin: after a request
    /// without steps, or half a minute without a request.
    Next(u64),
}

/// A query's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueryReply {
    /// The key before the steps. A collection is shown as its outline, unless it is inline and there is no step.
    pub read: ReadReply,
    /// The answer to each step. It is `TooLong` if the earlier ones have filled the reply.
    pub answers: Vec<Result<Answer, Inapplicable>>,
    /// The number for [`Paging::Next`].
    pub pin: Option<u64>,
}

/// What a write has seen.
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
    /// How many milliseconds ago it was first sent. A retry replaces nothing that was written since.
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
    /// The value expires so many milliseconds after the node receives the request; nothing if it stays.
    pub ttl_ms: Option<u64>,
    /// The fencing token of the client's lock. The write is refused if the key was written with a greater one.
    pub fence: Option<Token>,
    /// What it replaces.
    pub context: WriteContext,
    /// The level; the bucket's own if absent.
    pub level: Option<ScopedLevel>,
    /// The operation, the same in every attempt.
    pub op: OpId,
    /// Whether an earlier attempt may have been applied.
    pub attempt: Attempt,
    /// What the session has seen of this key, to be returned with this write added.
    pub session: Option<SealedContext>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// For an eventual write: the last tick of the receiver's clock at which it may load what the write replaces. Later
    /// it must refuse: the client may have retried, and other writes may have replaced the retry. A sender that omits
    /// it must not retry. Senders translate it with a [`RemoteClock`](crate::membership::remote_clock::RemoteClock).
    pub begin_by: Option<u64>,
    /// What is to happen instead of a put or delete: `body`, `ttl_ms` and `context` say nothing then.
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
    /// The version that it became: its dot. Absent at `linearizable`, which has a token instead.
    pub dot: Option<Dot>,
    /// What the write had seen, and itself.
    pub context: SealedContext,
    /// What the session has seen now. Absent if the request named none, and `context` says it all.
    pub session: Option<SealedContext>,
    /// The result of its command.
    pub result: Option<Bytes>,
    /// At `linearizable`, the key's version right after the write.
    pub token: Option<Token>,
    /// What was reached.
    pub receipt: Receipt,
}

/// A linearizable compare-and-set or read-modify-write of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangeRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// What is to happen. Clients may ask for [`Change::Write`], [`Change::Cas`] and [`Change::Modify`].
    pub change: Change,
    /// The value that it puts expires so many milliseconds after the node receives the request.
    pub ttl_ms: Option<u64>,
    /// As for a write.
    pub fence: Option<Token>,
    /// The operation, the same in every attempt.
    pub op: OpId,
    /// Whether an earlier attempt may have been applied.
    pub attempt: Attempt,
    /// What the session has seen of this key, to be returned with this change added.
    pub session: Option<SealedContext>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// An earlier operation of the same client that need not be remembered any more.
    pub confirmed: Option<Confirmation>,
}

/// A change's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangeReply {
    /// What became of it.
    pub changed: Changed,
    /// The key's version right after it; of a conflict, the version that was compared with.
    pub token: Token,
    /// What the change had seen, and itself. It covers nothing if the change was found to have been applied earlier.
    pub context: SealedContext,
    /// What the session has seen now. Absent if the request named none, and `context` says it all.
    pub session: Option<SealedContext>,
    /// What was reached.
    pub receipt: Receipt,
}

/// What became of a change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Changed {
    /// It was applied, once.
    Applied {
        /// What its function returned.
        result: Option<Bytes>,
    },
    /// Its expectation did not hold, and nothing was changed.
    Conflict {
        /// The values at the version it was compared with; absent if the answer was recorded for an earlier attempt.
        current: Option<Vec<Bytes>>,
        /// True if every attempt is answered so. Otherwise it is final only if it answers the operation's newest
        /// attempt.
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
    /// If it was not applied so far, ensure that it never is.
    pub settle: bool,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
}

/// Confirmations that no other request has carried: keys may forget these operations.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConfirmRequest {
    /// Whose operations.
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
    /// Which keys.
    pub range: Range,
    /// Only those of this partition.
    pub partition: Option<PartitionId>,
    /// Whether their values are wanted.
    pub with_values: bool,
    /// Most keys to return, at least one. A page may have fewer, or none, and not be the last.
    pub keys_max: u32,
    /// How each key is read; the bucket's own level if absent.
    pub level: Option<ScopedLevel>,
    /// Whether keys with an undecided state are read at `linearizable`. Only with values.
    pub finishes: bool,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// Leave out [hidden](crate::Siblings::is_hidden) values. Only a gateway in the node's process can ask for it.
    #[serde(skip)]
    pub shows_newest: bool,
}

/// A page of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScanReply {
    /// The keys that have a value, in byte order, and those that could not be read.
    pub keys: Vec<ScannedKey>,
    /// Behind which key the next page begins; absent if this was the last.
    pub next: Option<Bytes>,
    /// What was reached.
    pub receipt: Receipt,
}

/// A key of a page.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScannedKey {
    /// The key.
    pub key: Bytes,
    /// What it holds.
    pub found: Result<ScannedValue, Failure>,
}

impl ScannedKey {
    /// Roughly how many bytes it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let value = self.found.as_ref().map_or(0, |value| {
            let siblings = value.siblings.iter().map(|sibling| sibling.value.len());
            siblings.sum::<usize>() + value.context.as_ref().map_or(0, |context| context.as_bytes().len())
        });
        self.key.len() + value
    }
}

/// What a key of a page holds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScannedValue {
    /// The current values, oldest first; none if only keys were wanted.
    pub siblings: Vec<Sibling>,
    /// What this answer has seen, for the write that replaces them; absent if only keys were wanted.
    pub context: Option<SealedContext>,
    /// At `linearizable`, the version of what was read.
    pub token: Option<Token>,
}

/// Which of some keys have changed at this node's own replica?
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NewsRequest {
    /// The keys.
    pub followed: Followed,
    /// Since when; absent to get the current position.
    pub since: Option<Position>,
    /// Microseconds until the client stops waiting. If nothing changes, the node answers a little earlier.
    pub micros_left: u64,
}

/// A transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommitRequest {
    /// Its id, the same in every attempt. Its client never confirms it, nor anything else in its request slot.
    pub id: OpId,
    /// Whether an earlier attempt may have been applied.
    pub attempt: Attempt,
    /// When it was first tried, under any id, in milliseconds since 1970.
    pub since_ms: u64,
    /// Its keys, the same in every attempt and in the same order.
    #[serde(deserialize_with = "bounded_parts")]
    pub parts: Vec<KeyPart>,
    /// Whether the answer waits until the keys have the outcome. Only eventual operations can tell.
    pub until_written: bool,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// Makes it a bulk transaction, in every attempt. Such a request cannot be encoded.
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

/// What a transaction does to one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyPart {
    /// The key.
    pub key: KeyName,
    /// What it checks and changes.
    pub part: Part,
    /// The value that it puts expires so many milliseconds after the node receives the request.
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

/// A request to resolve a transaction whose outcome its client does not know.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SettleRequest {
    /// Its id.
    pub id: OpId,
    /// Its keys, in the same order.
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

    /// Roughly how many bytes it takes.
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
        /// In words.
        why: String,
    },
    /// A member does not answer at the given address.
    #[error("{node} does not answer at {address}: start it there first")]
    NotThere {
        /// The member.
        node: NodeId,
        /// That address.
        address: String,
    },
    /// The caller may not ask for it.
    #[error(transparent)]
    Denied(Reason),
}

/// Why a transaction was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Aborted {
    /// What it expected of the key at this index did not hold.
    Conflict(usize),
    /// Its function did not apply to the key at this index.
    Inapplicable(usize, Inapplicable),
    /// It was resolved as aborted before it could commit. Under a new id it may succeed.
    Settled,
}
