//! Peer messages: the requests that one node sends to another, and their responses.
//!
//! Every request may be lost or repeated. A list that is too long does not decode.

use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::tombstones::PartId;
use quorate_anti_entropy::{Leaves, Listed, Part};
use quorate_protocol::admission::quota::Usage;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::range::{Range, RangeEnd};
use quorate_protocol::api::snapshot::SnapshotId;
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::bounded::at_most;
use quorate_protocol::membership::incarnation::{IncarnationId, Sighting};
use quorate_protocol::membership::layout::{BUCKETS_MAX, Group, Layout, View};
use quorate_protocol::pages::{self, PageId};
use quorate_protocol::paxos::{Accepted, Change, Past};
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest, Retired};
use quorate_protocol::transaction::votes::KeyName;
use quorate_protocol::{BootId, BucketId, Context, Dot, OpId, ProtocolVersion, Siblings, Version};
use quorate_ring::{NODES_MAX, NodeId, PartitionId, REPLICAS_MAX, RingEpoch, SLOTS};
use serde::{Deserialize, Serialize};

use crate::admission::quota::Held;
use crate::env::Page;
use crate::repair::sync::poll::{PollRequest, Polled};
use crate::replica::storage::Census;
use crate::service::bounded::BoundedRead;
use crate::service::feed::replica::{ChangedKeys, ChangesRequest};
use crate::service::read_many::replica::{Question, Terms};
use crate::service::scan::equal::{Differences, RangeUnless};
use crate::service::scan::held::{DigestPage, HeldKey, HeldPage, Limit, PAGE_BYTES, Wanted};
use crate::snapshot;
use crate::transaction::commit::KeyResponse;

/// The maximum number of requests in one message: as many as `peer.batch_max` and `hints.replay_batch` may be set to.
/// The smallest requests take a few bytes each, so without a limit a frame could hold millions, and hold up a thread
/// until all are handled.
pub const CALLS_MAX: usize = 10_000;

/// Most hashes that one message asks for: those of all leaves of a partition, or of all partitions of a bucket.
const PARTS_MAX: usize = 1 << 16;
/// Most deleted keys that one message asks about.
pub const RETIRED_MAX: usize = 512;
/// Most finished transactions that one message names.
pub const FINISHED_MAX: usize = 8_192;

/// The request of a [task](crate::task) to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskRequest {
    /// Asks for nothing: the message only exchanges layouts.
    Ping,
    /// Asks the peer to serve these requests, and to sync what they write. The requests deliver hints or fetch records.
    Replica(Calls),
    /// Asks for the first keys of a range that the peer holds.
    Range(RangeRequest),
    /// Asks for the hashes of these parts of the peer's Merkle trees.
    Sums(#[serde(deserialize_with = "at_most::<_, _, PARTS_MAX>")] Vec<Part>),
    /// Asks for the keys that the peer holds in some leaves of a Merkle tree.
    Keys(KeysRequest),
    /// Asks for the peer's summary of purged tombstones.
    Purged,
    /// Asks whether the peer has seen the deletion of these keys. Each key comes with a context of all that was ever
    /// written to it.
    Retire(BucketId, #[serde(deserialize_with = "at_most::<_, _, RETIRED_MAX>")] Vec<(Bytes, Context)>),
    /// Reports that the sender has pulled these groups, and that they are durable.
    Taken(Taken),
    /// Asks the peer to store a layout that is agreed, but that no node uses yet.
    Store(Arc<Layout>),
    /// Asks for the peer's versions of a key, skipping the given number of versions. Used when all versions together
    /// are too large for one message.
    Versions(BucketId, Bytes, u32),
    /// Asks how much the peer holds of these buckets, and under the prefixes of users with a size quota.
    Usage(#[serde(deserialize_with = "at_most::<_, _, BUCKETS_MAX>")] Vec<BucketId>),
    /// Have your proposer take this step of a transaction.
    Propose(Box<Proposal>),
    /// Reports that all keys of these transactions know the outcome.
    Finished(#[serde(deserialize_with = "at_most::<_, _, FINISHED_MAX>")] Vec<OpId>),
    /// Mark your data directory, so that no binary below this version opens it.
    MarkDirectory(ProtocolVersion),
    /// Announces that this incarnation of the sender is about to stop, and must get no new requests.
    Stopping(IncarnationId),
    /// Asks which members the peer reaches at their addresses.
    Reached,
    /// Asks for the keys that the peer's index has in some leaves, after the given key in the order of the index.
    Prints(Leaves, Option<Bytes>),
    /// Reports the latency of the sender's disk, in microseconds.
    DiskLatency(u64),
    /// Resolve the transactions that depend on the votes of this keyspace: it is closing.
    Release(BucketId),
    /// Asks for the parts of the peer's purge summary that have changed since the given mark, starting after the given
    /// part.
    PurgedPage(Option<PurgedMark>, Option<PartId>),
    /// Asks for the peer's records of a part, starting after the given key.
    Copy(StoredPart, Option<Bytes>),
    /// Take this step of a cluster snapshot.
    Snapshot(SnapshotId, snapshot::message::Request),
    /// Asks the peer to serve these requests of a coordinator in another region, and to pass them on to other replicas.
    Relay(Relay),
    /// Asks about the peer's writes that may not have reached the sender.
    Backlog,
    /// About the pages of this key's collection.
    Pages(BucketId, Bytes, Box<PagesRequest>),
    /// A message for the peer's gateway. The store does not read it.
    Gateway(Bytes),
    /// Do you commit or recover this transaction now?
    Runs(OpId),
    /// Resolve the transactions that have a vote in this part, and a key in one of these keyspaces.
    Resolve(StoredPart, Vec<BucketId>),
    /// Asks for the entries that the peer has logged since the sender's checkpoints.
    Poll(PollRequest),
    /// Asks for the keys that a consumer of a feed needs next.
    Changes(Box<ChangesRequest>),
    /// Like `Range`, but the range has an end.
    RangeTo(RangeEnd, Box<RangeRequest>),
    /// Like `Changes`, but sent by the replica that a consumer follows to a [witness](crate::service::feed::witness).
    Witness(Box<ChangesRequest>),
    /// Asks whether the peer's data directory still holds all that it held at this sighting.
    Holds(Sighting),
    /// Asks for the peer's report on its own peers and its disk.
    View,
    /// Asks which of these peers, which the sender misses, the receiver reaches well; the response is `Reached`. The
    /// number says how many live peers the sender misses.
    Misses(#[serde(deserialize_with = "at_most::<_, _, NODES_MAX>")] Vec<NodeId>, u8),
    /// Like `RangeTo`, but the response ends at this many bytes.
    RangeShare(u32, RangeEnd, Box<RangeRequest>),
    /// Asks a replica to answer a read at `within:T` alone.
    ReadWithin(Box<BoundedRead>),
    /// Asks in which of these partitions the peer has nothing for a consumer of a feed.
    Quiet(Box<ChangesRequest>),
    /// A step of a linearizable read of many keys.
    ReadMany(Terms, Question),
    /// Like `RangeShare`, but without the partitions in which the peer equals the sender.
    RangeUnless(Box<RangeUnless>),
    /// Asks for the peer's census of these partitions.
    Census(RangeRequest),
}

/// A request about the pages of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PagesRequest {
    /// Send some of these pages.
    Fetch {
        /// The ids of the pages to fetch.
        #[serde(deserialize_with = "at_most::<_, _, { pages::MISSING_MAX }>")]
        ids: Vec<PageId>,
        /// Also send the pages below the requested ones that have writes beyond this context.
        seen: Option<Context>,
        /// Keep the pages of this version for a while, under this number.
        pin: Option<(u64, Siblings)>,
    },
    /// Releases a pin, so that the peer no longer keeps the pinned pages.
    Unpin(u64),
    /// The versions of the replicas differ too much: pull the versions of the other replicas.
    CatchUp,
}

/// A gateway in the node's process.
pub trait GatewayInbox: Send + Sync {
    /// Answers a [`TaskRequest::Gateway`], without waiting.
    fn receive(&self, from: NodeId, message: &[u8]) -> Bytes;
}

impl TaskRequest {
    /// Returns the first protocol version that has this request. A connection of an earlier version must not carry the
    /// request.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        match self {
            Self::Store(layout) => layout.version(),
            Self::ReadMany(..) | Self::RangeUnless(_) | Self::Census(_) => ProtocolVersion::V22,
            _ => ProtocolVersion::OLDEST,
        }
    }
}

/// A step at one key, see [`Registers::change`](crate::transaction::commit::Registers::change).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The key to change.
    pub key: KeyName,
    /// The transaction that the step belongs to, if any.
    pub id: Option<OpId>,
    /// The change to propose.
    pub change: Change,
    /// Microseconds until the answer is of no use.
    pub micros_left: u64,
}

/// The response to the [`TaskRequest`] of the same name. Lists are in the order of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskResponse {
    /// The response to a request that asks for no data.
    Done,
    /// The peer has refused the request. Any request can get this response.
    Refused(Refusal),
    /// The replica's replies.
    Replica(Vec<ReplicaReply>),
    /// The keys of the requested range.
    Range(HeldPage),
    /// The hashes; none where the node has not built its tree yet.
    Sums(Vec<Option<u64>>),
    /// The keys that have a record, including deleted keys. Some come with their versions, if the request asked for
    /// versions.
    Keys(Page<(Listed, Option<Siblings>)>),
    /// The node's summary of purged tombstones.
    Purged(PurgedKeys),
    /// The peer's durable knowledge of each key in the request.
    Retire(Vec<Retired>),
    /// Three things: the key's state without its versions, the number of live versions, and the next batch of versions.
    Versions(Siblings, u64, Vec<(Dot, Version)>),
    /// The peer's usage, for size quotas.
    Usage(Held),
    /// The result of the proposal at the key.
    Proposed(Box<Result<KeyResponse, Failure>>),
    /// The members that are up for the node.
    Reached(#[serde(deserialize_with = "at_most::<_, _, NODES_MAX>")] Vec<NodeId>),
    /// The keys, in the order of the index. None while the part has no index.
    Prints(Option<Page<Listed>>),
    /// The parts, in their order.
    PurgedPage(PurgedPage),
    /// A page of copied records.
    Copy(Page<Copied>),
    /// The result of the snapshot step.
    Snapshot(snapshot::message::Response),
    /// The replies of the replicas that have answered in time.
    Relayed(#[serde(deserialize_with = "at_most::<_, _, NODES_MAX>")] Vec<Relayed>),
    /// The age of the peer's writes that may not have reached the sender.
    Backlog(Backlog),
    /// The pages that the node has, as far as they fit.
    Pages(Vec<Arc<pages::Page>>),
    /// The answer of the peer's gateway. Empty if it has none.
    Gateway(Bytes),
    /// Whether the node commits or recovers the transaction now.
    Runs(bool),
    /// The answer for each partition.
    Poll(Vec<Polled>),
    /// The answer for the first partitions, as far as they fit.
    Changes(Vec<Result<ChangedKeys, Refusal>>),
    /// The response to a `Holds` request.
    Holds(bool),
    /// The peer's report on its own peers and its disk.
    View(Box<View>),
    /// How stale the replica may be, and its versions if that is within the bound.
    ReadWithin(Staleness, Option<Siblings>),
    /// The partitions in which the peer has nothing for the consumer.
    Quiet(#[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")] Vec<PartitionId>),
    /// The keys of the requested range, if only digests are wanted.
    Digests(DigestPage),
    /// Whether the replica confirms each claim.
    Confirmed(#[serde(deserialize_with = "at_most::<_, _, CALLS_MAX>")] Vec<bool>),
    /// The response to `RangeUnless`.
    Differences(Differences),
    /// The peer's census of each partition.
    Census(#[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")] Vec<Census>),
}

impl TaskResponse {
    /// Replaces the response by a small failure, when there is no memory to send the response. A vote that was cast
    /// must not be mistaken for a refused one.
    pub fn shed(&mut self) {
        match self {
            Self::Proposed(response) => **response = Err(quorate_protocol::api::message::ask_again()),
            _ => *self = Self::Refused(Refusal::Overloaded),
        }
    }

    /// Returns the approximate size of the response in bytes, for the kinds that can be large.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Replica(replies) => replies.iter().map(ReplicaReply::bytes).sum(),
            Self::Pages(pages) => pages.iter().map(|page| page.bytes().len()).sum(),
            Self::Snapshot(response) => response.bytes(),
            Self::Gateway(answer) => answer.len(),
            Self::Relayed(relayed) => relayed.iter().map(Relayed::bytes).sum(),
            Self::Range(page) => page.keys.iter().map(HeldKey::bytes).sum(),
            Self::Digests(page) => page.bytes(),
            Self::Differences(page) => page.bytes(),
            Self::Keys(page) => {
                let versions = page.entries.iter().filter_map(|(_, versions)| versions.as_ref().map(Siblings::bytes));
                page.entries.iter().map(|entry| size_of_val(entry) + entry.0.key.len()).chain(versions).sum()
            }
            Self::Prints(page) => {
                page.iter().flat_map(|page| &page.entries).map(|it| size_of_val(it) + it.key.len()).sum()
            }
            Self::Copy(page) => page.entries.iter().map(Copied::bytes).sum(),
            Self::Poll(polled) => polled.iter().map(Polled::bytes).sum(),
            Self::Changes(changes) => changes.iter().flatten().map(ChangedKeys::bytes).sum(),
            Self::Sums(sums) => size_of_val(sums.as_slice()),
            Self::Purged(purged) | Self::PurgedPage(PurgedPage { keys: purged, .. }) => {
                purged.parts.iter().map(|(.., epochs)| epochs.len()).sum()
            }
            Self::Versions(rest, _, page) => {
                rest.bytes() + page.iter().filter_map(|(_, version)| version.value().map(Bytes::len)).sum::<usize>()
            }
            Self::Usage(held) => held.values().map(|parts| parts.len() * size_of::<(StoredPart, Usage)>()).sum(),
            Self::Proposed(response) => response.iter().map(KeyResponse::bytes).sum(),
            Self::Done | Self::Refused(_) | Self::Retire(_) | Self::Reached(_) | Self::Backlog(_) => 0,
            Self::View(view) => view.held.len() * size_of::<(Group, u64)>(),
            Self::ReadWithin(_, siblings) => siblings.as_ref().map_or(0, Siblings::bytes),
            Self::Runs(_) | Self::Holds(_) | Self::Quiet(_) | Self::Confirmed(_) | Self::Census(_) => 0,
        }
    }
}

/// One replica request on the wire. Several travel in one message; each has its own deadline.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaCall {
    /// The bucket.
    pub bucket: BucketId,
    /// The key, which determines the partition.
    pub key: Bytes,
    /// Microseconds that were left of the operation's deadline when this was sent.
    pub micros_left: u64,
    /// The request to the replica.
    pub request: ReplicaRequest,
}

impl ReplicaCall {
    /// Returns the approximate size of the call on the wire, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        64 + self.key.len() + self.request.bytes()
    }
}

/// The requests of one message, at most [`CALLS_MAX`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Calls(#[serde(deserialize_with = "at_most::<_, _, CALLS_MAX>")] pub Vec<ReplicaCall>);

/// Requests for several replicas of one region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relay {
    /// The process that coordinates the relayed requests.
    pub origin: (NodeId, IncarnationId),
    /// The replica requests to relay.
    pub calls: Calls,
    /// The replicas beside the receiver. A partition that moves has two preference lists.
    #[serde(deserialize_with = "at_most::<_, _, { 2 * REPLICAS_MAX as usize }>")]
    pub others: Vec<NodeId>,
}

/// One replica's replies to a [`Relay`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayed {
    /// The replica whose replies are relayed.
    pub replica: NodeId,
    /// The incarnation of the replica's process.
    pub incarnation: IncarnationId,
    /// The replica's replies.
    pub replies: Vec<ReplicaReply>,
}

impl Relayed {
    pub(crate) fn bytes(&self) -> usize {
        self.replies.iter().map(ReplicaReply::bytes).sum()
    }
}

/// The writes of one node that another may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The age of the oldest hint, or zero.
    pub oldest_micros: u64,
    /// The time for which the node has neither dropped a hint nor restarted, in microseconds.
    pub complete_micros: u64,
}

/// The first keys of a range in some partitions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeRequest {
    /// Answer for a partition only if it had the same replicas at this ring epoch.
    pub epoch: RingEpoch,
    /// The bucket.
    pub bucket: BucketId,
    /// The partitions.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub partitions: Vec<PartitionId>,
    /// The range of keys to read.
    pub range: Range,
    /// How much is wanted of each key.
    pub wanted: Wanted,
    /// Most keys to return.
    pub keys_max: u32,
    /// The bytes at which the response ends, if they are fewer than a page has. Only [`TaskRequest::RangeShare`]
    /// carries them, beside the request.
    #[serde(skip)]
    pub bytes_max: Option<u32>,
}

impl RangeRequest {
    /// Adds what travels beside the request.
    pub(crate) fn with(self, end: RangeEnd, bytes_max: Option<u32>) -> Self {
        Self { range: Range { end, ..self.range }, bytes_max, ..self }
    }

    /// The size at which the response ends.
    #[must_use]
    pub fn limit(&self) -> Limit {
        Limit { keys: self.keys_max, bytes: self.bytes_max.map_or(PAGE_BYTES, |bytes| PAGE_BYTES.min(bytes as usize)) }
    }
}

/// A page of the keys in some leaves of a Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysRequest {
    /// The Merkle tree leaves whose keys are requested.
    pub leaves: Leaves,
    /// Selects only keys greater than this key.
    pub after: Option<Bytes>,
    /// The sender lacks most of the keys. Include small records, which saves both nodes a lookup of each.
    pub with_versions: bool,
}

/// The contents of a record that a new replica may copy. Both `chosen` and `versions` are missing if the record is too
/// large for a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The key.
    pub key: Bytes,
    /// The key's Paxos state, if that state is known to be chosen.
    pub chosen: Option<Arc<Accepted>>,
    /// The key's eventual versions, unless the chosen state has the same versions.
    pub versions: Option<Siblings>,
}

impl Copied {
    /// Returns the approximate size of the record on the wire, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let chosen = self.chosen.as_ref().map_or(0, |chosen| chosen.state.bytes());
        self.key.len() + chosen + self.versions.as_ref().map_or(0, Siblings::bytes)
    }
}

/// A report of the groups that a node has pulled from a peer during rebalancing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Taken {
    /// The peer. The node has all that this peer holds of the groups.
    pub from: NodeId,
    /// The groups that the node has pulled from the peer.
    pub groups: Vec<Group>,
    /// The layout that both knew when the pull began.
    pub epoch: RingEpoch,
}

/// The summary of purged tombstones, as a node stores it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PurgedKeys {
    /// The history of the Paxos registers of the purged keys.
    pub past: Past,
    /// The key epochs of the purged keys, in parts: the node, its boot, the part's number, and the encoded epochs.
    pub parts: Vec<(NodeId, BootId, u64, Bytes)>,
}

/// A moment in the history of a node's purge summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgedMark {
    /// The node's incarnation.
    pub incarnation: IncarnationId,
    /// How often that has changed the summary.
    pub changes: u64,
}

/// One page of a purge summary, with some of the summary's parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgedPage {
    /// The parts.
    pub keys: PurgedKeys,
    /// Whether more pages follow.
    pub more: bool,
    /// Marks the moment when the parts were read.
    pub mark: PurgedMark,
}

/// Why a peer gave no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// The peer is unreachable: nothing was sent.
    Unreachable,
    /// This node or the peer is overloaded: nothing was done.
    Overloaded,
    /// The connection broke, or its other end is silent.
    Broken,
    /// The request has timed out.
    TimedOut,
}

#[cfg(test)]
mod tests {
    use postcard::from_bytes as decode;
    use quorate_protocol::api::failure::Outcome;
    use quorate_protocol::paxos::PaxosState;

    use super::*;

    fn message(count: usize) -> Vec<u8> {
        let call = ReplicaCall {
            bucket: BucketId(0),
            key: Bytes::new(),
            micros_left: 0,
            request: ReplicaRequest::Read { strict: None },
        };
        postcard::to_vec(&Calls(vec![call; count])).expect("encodes")
    }

    #[test]
    fn a_message_of_too_many_requests_does_not_decode() {
        assert_eq!(decode::<Calls>(&message(CALLS_MAX)).expect("as many as allowed").0.len(), CALLS_MAX);
        assert!(decode::<Calls>(&message(CALLS_MAX + 1)).is_err());
    }

    #[test]
    fn a_vote_that_finds_no_memory_does_not_pass_for_refused() {
        let mut answer = TaskResponse::Proposed(Box::new(Ok(KeyResponse::found(PaxosState::default()))));
        answer.shed();
        let TaskResponse::Proposed(response) = answer else { panic!("{answer:?} says that nothing was done") };
        assert_eq!(response.expect_err("it is small now").outcome, Outcome::Unknown);
    }
}
