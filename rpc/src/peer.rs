//! What nodes ask of each other.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::{Leaves, Listed, Part};
use quorate_node::layout::{Group, Layout};
use quorate_node::range::{HeldPage, Range};
use quorate_protocol::chain::Past;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest, Retired};
use quorate_protocol::runs::Position;
use quorate_protocol::{BootId, BucketId, Context};
use quorate_ring::{NodeId, PartitionId, RingEpoch, SLOTS};
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::kv::{WriteReply, WriteRequest};
use quorate_protocol::outcome::Failure;

/// Most requests in one message: as many as `peer.batch_max` and `hints.replay_batch` may be set to. The smallest ones
/// take a few bytes each, so a frame could hold millions, and hold up a thread for as long as they take.
pub const CALLS_MAX: usize = 10_000;

/// Calls under way on one connection between nodes, counted until their answers are written. The caller lets further
/// ones wait, the listener refuses them.
pub const IN_FLIGHT_MAX: usize = 4_096;

/// One replica request on the wire. Several travel in one message; each has its own deadline.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaCall {
    /// The bucket.
    pub bucket: BucketId,
    /// The key; it decides the partition.
    pub key: Bytes,
    /// Microseconds that were left of the operation's deadline when this was sent.
    pub micros_left: u64,
    /// What is asked.
    pub request: ReplicaRequest,
}

impl ReplicaCall {
    /// Roughly how many bytes it takes on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        64 + self.key.len() + self.request.bytes()
    }
}

/// The requests of one message, at most [`CALLS_MAX`]: a message with more does not decode, and ends its connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(transparent)]
pub struct Calls(pub Vec<ReplicaCall>);

impl<'de> Deserialize<'de> for Calls {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        at_most::<_, _, CALLS_MAX>(deserializer).map(Self)
    }
}

/// Decodes a list that is refused if it has more than `MAX` items.
pub fn at_most<'de, D: Deserializer<'de>, T: Deserialize<'de>, const MAX: usize>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(AtMost::<T, MAX>(PhantomData))
}

struct AtMost<T, const MAX: usize>(PhantomData<fn() -> T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for AtMost<T, MAX> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of at most {MAX}")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let announced = items.size_hint().unwrap_or(0);
        if announced > MAX {
            return Err(A::Error::invalid_length(announced, &self));
        }
        let mut list = Vec::with_capacity(announced);
        while let Some(item) = items.next_element()? {
            if list.len() == MAX {
                return Err(A::Error::invalid_length(MAX + 1, &self));
            }
            list.push(item);
        }
        Ok(list)
    }
}

/// What a [`PeerClient`] calls through. A call takes half the memory of the client's, two kilobytes less, which is
/// copied several times.
pub type PeerChannel = tarpc::client::Channel<PeerRequest, PeerResponse>;

/// The first keys of a range in some partitions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeRequest {
    /// Answer for a partition only if its keys had the same home replicas at this ring epoch.
    pub epoch: RingEpoch,
    /// The bucket.
    pub bucket: BucketId,
    /// The partitions.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub partitions: Vec<PartitionId>,
    /// Which keys.
    pub range: Range,
    /// Whether their values are wanted.
    pub with_values: bool,
    /// Most keys to return.
    pub keys_max: u32,
}

/// Most sums that one message asks for: those of all leaves of a partition, or of all partitions of a bucket.
pub const PARTS_MAX: usize = 1 << 16;

/// Parts of what two nodes have in common, at most [`PARTS_MAX`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(transparent)]
pub struct Parts(pub Vec<Part>);

impl<'de> Deserialize<'de> for Parts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        at_most::<_, _, PARTS_MAX>(deserializer).map(Self)
    }
}

/// A page of the keys in some leaves of a hash tree.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeavesRequest {
    /// The leaves.
    pub leaves: Leaves,
    /// Only keys above this one, in byte order.
    pub after: Option<Bytes>,
}

/// Keys in byte order, with digests to compare their records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeavesPage {
    /// The keys that have a record, deleted ones included.
    pub keys: Vec<Listed>,
    /// True when there may be more above the last one.
    pub more: bool,
}

/// Most keys that one message asks about.
pub const RETIRED_MAX: usize = 1_024;

/// Keys that were deleted, each with all that was ever written to it, at most [`RETIRED_MAX`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(transparent)]
pub struct DeletedKeys(pub Vec<(Bytes, Context)>);

impl<'de> Deserialize<'de> for DeletedKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        at_most::<_, _, RETIRED_MAX>(deserializer).map(Self)
    }
}

/// What a node says of itself with messages to another one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Word {
    /// What its data directory holds, as of its last sync.
    pub position: Position,
    /// The ring epoch that it acts under.
    pub epoch: RingEpoch,
    /// The layout of that epoch, if the other one may have an older one. It learns that first.
    pub layout: Option<Arc<Layout>>,
}

/// What a node has taken from another one, of groups that are moving.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Taken {
    /// All that this node holds of them.
    pub from: NodeId,
    /// The groups.
    pub groups: Vec<Group>,
    /// The layout that both knew when it began.
    pub epoch: RingEpoch,
}

/// Deleted keys whose records are gone, as a node stores what it remembers of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PurgedKeys {
    /// What was done in their chains.
    pub past: Past,
    /// Their runs of dots, in parts: of which node, which start of it, and which number, and the runs.
    pub parts: Vec<(NodeId, BootId, u64, Bytes)>,
}

/// A node's answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pong {
    /// Milliseconds since 1970 by its machine's clock.
    pub wall_ms: u64,
    /// Its monotonic clock, in microseconds.
    pub tick: u64,
    /// What it says of itself.
    pub word: Word,
}

/// What a replica answers to the requests of one message, in their order.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replies {
    /// The answers.
    pub replies: Vec<ReplicaReply>,
    /// What the replica says of itself. Its position covers all that the answers promise to be durable.
    pub word: Word,
}

/// Calls between nodes. Those that the protocol relies on carry the sender's `Word`.
#[tarpc::service]
pub trait Peer {
    /// Applies requests to this node's records.
    async fn replica(calls: Calls, word: Word) -> Replies;
    /// Coordinates a client's write that reached a node which is no home replica.
    async fn forward(request: WriteRequest) -> Result<WriteReply, Failure>;
    /// Shows the first keys of a range that this node has records of.
    async fn range(request: RangeRequest) -> Result<HeldPage, Refusal>;
    /// Shows that both nodes live.
    async fn ping(word: Word) -> Pong;
    /// The sums of parts of the node's hash trees; none where it has not counted yet.
    async fn sums(parts: Parts) -> Vec<Option<u64>>;
    /// Lists keys of leaves whose sums differ.
    async fn leaves(request: LeavesRequest) -> Result<LeavesPage, Refusal>;
    /// The deleted keys that it remembers without a record.
    async fn purged() -> Result<PurgedKeys, Refusal>;
    /// Whoever calls has taken all that a node holds of some groups, and it is durable.
    async fn taken(taken: Taken);
    /// What the node knows of each of these keys of a bucket.
    async fn retire(bucket: BucketId, keys: DeletedKeys) -> Result<Vec<Retired>, Refusal>;
    /// All have agreed on this layout, and nobody acts by it yet. The node stores it, so that it can do so at once.
    async fn ready(layout: Arc<Layout>);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::decode;

    fn message(count: usize) -> Vec<u8> {
        let call = ReplicaCall {
            bucket: BucketId(0),
            key: Bytes::new(),
            micros_left: 0,
            request: ReplicaRequest::Read { strict: None },
        };
        postcard::to_stdvec(&Calls(vec![call; count])).expect("encodes")
    }

    #[test]
    fn a_message_of_too_many_requests_does_not_decode() {
        assert_eq!(decode::<Calls>(&message(CALLS_MAX)).expect("as many as allowed").0.len(), CALLS_MAX);
        assert!(decode::<Calls>(&message(CALLS_MAX + 1)).is_err());
    }
}
