//! The RPC service for clients, `KeyValue`, and the types of its calls: operations on keys, topology, status and layout
//! changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_protocol::admission::quota::{Payer, Usage};
use quorate_protocol::admission::users::Principal;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::feed::{FeedReply, FeedRequest, Freshness};
pub use quorate_protocol::api::message::*;
use quorate_protocol::api::range::RangeEnd;
use quorate_protocol::api::snapshot::{SnapshotId, SnapshotReply, SnapshotRequest};
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::bounded::at_most;
use quorate_protocol::client::watch::News;
use quorate_protocol::client::watch::polls::Replicas;
use quorate_protocol::limits::COMMAND_WORDS_MAX;
use quorate_protocol::membership::layout::{Group, Layout, LayoutChange, Regions, View};
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, BucketName, BucketProperties, Level, ProtocolVersion};
use quorate_ring::{NodeId, PartitionId, Region, RingEpoch, RingSpec};
use serde::{Deserialize, Serialize};

use crate::activity::Activity;
use crate::hello::HelloRefusal;
use crate::proof::{PeerKey, Proof, Side};
use crate::tls_trouble::TlsTrouble;
use crate::trace::TraceParent;

/// The most requests of a client under way on one connection, counted until their answers are written. The client makes
/// further requests wait, and the node refuses them: more would only wait for each other.
pub const IN_FLIGHT_MAX: usize = 1_024;

/// The cluster's topology: all that a client needs to route requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Topology {
    /// The cluster's name.
    pub cluster: String,
    /// The ring's members, partitions and epoch, from which the placement follows.
    pub ring: RingSpec,
    /// Where each member listens.
    pub addresses: Vec<(NodeId, String)>,
    /// The buckets.
    pub buckets: Vec<BucketProperties>,
}

/// Somebody wants members to come or go, or a bucket to be made or changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LayoutRequest {
    /// The requested change of the layout.
    pub change: LayoutChange,
    /// The ring epoch of the layout that the change is to follow. This prevents a replay.
    pub epoch: RingEpoch,
    /// Proves that the sender knows the cluster's secret, if there is one, and asks for this.
    pub proof: Option<Proof>,
}

impl LayoutRequest {
    /// A request with its proof.
    #[must_use]
    pub fn new(change: LayoutChange, epoch: RingEpoch, key: Option<&PeerKey>) -> Self {
        let proof = key.map(|key| key.prove(Side::Caller, &(&change, epoch)));
        Self { change, epoch, proof }
    }

    /// Whether the request's proof is valid. Without a key, every request counts as proven.
    #[must_use]
    pub fn is_proven(&self, key: Option<&PeerKey>) -> bool {
        let said = (&self.change, self.epoch);
        key.is_none_or(|key| self.proof.is_some_and(|proof| key.accepts(proof, Side::Caller, &said)))
    }
}

/// The layout after a change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LayoutReply {
    /// The layout.
    pub layout: Arc<Layout>,
    /// Proves that a member says so, if the cluster has a secret. A replay does no harm: that layout was chosen too.
    pub proof: Option<Proof>,
}

impl LayoutReply {
    /// A reply with its proof.
    #[must_use]
    pub fn new(layout: Arc<Layout>, key: Option<&PeerKey>) -> Self {
        Self { proof: key.map(|key| key.prove(Side::Listener, &(Self::DOMAIN, &layout))), layout }
    }

    /// The layout, if the proof is valid.
    #[must_use]
    pub fn proven(self, key: Option<&PeerKey>) -> Option<Arc<Layout>> {
        let accepts = |key: &PeerKey, proof| key.accepts(proof, Side::Listener, &(Self::DOMAIN, &self.layout));
        key.is_none_or(|key| self.proof.is_some_and(|proof| accepts(key, proof))).then_some(self.layout)
    }

    /// The domain that distinguishes proofs of a layout from the proofs of a hello.
    const DOMAIN: &str = "layout";
}

/// One line of a node's audit log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Act {
    /// When the action was requested, in RFC 3339.
    pub at: String,
    /// The caller who requested the action.
    pub who: String,
    /// The caller's address.
    pub from: String,
    /// A description of the requested action.
    pub what: String,
    /// `begun`, and in a second line `done` or `unknown`.
    pub outcome: String,
}

/// Why another node counts as down.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum PeerTrouble {
    /// No connection has been tried yet.
    #[error("not connected yet")]
    NotYetConnected,
    /// Nothing accepts connections at the peer's address.
    #[error("unreachable")]
    Unreachable,
    /// The peer refused this node's connection.
    #[error("refused: {0}")]
    Refused(HelloRefusal),
    /// The peer is connected, but answers no heartbeat.
    #[error("connected but silent")]
    Silent,
    /// The connection to the peer broke, and is being made again.
    #[error("connection broke")]
    Broken,
    /// The peer is no longer a member. The hints kept for the peer wait until it is a member again, or until they
    /// expire.
    #[error("no member of this cluster")]
    NoMember,
    /// The host name in the peer's address cannot be resolved.
    #[error("its host name cannot be resolved")]
    UnknownHost,
    /// The connection cannot be encrypted.
    #[error(transparent)]
    Tls(TlsTrouble),
}

/// How a node sees another one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The other node.
    pub node: NodeId,
    /// The address at which the peer listens.
    pub address: String,
    /// Whether the peer answers.
    pub up: bool,
    /// Why the peer does not answer, if it does not.
    pub trouble: Option<PeerTrouble>,
    /// Round-trip time of the last heartbeat, in microseconds.
    pub rtt_micros: Option<u64>,
    /// The number of hints that this node keeps for the peer.
    pub hints: u64,
    /// The bytes of the hints that this node keeps for the peer.
    pub hint_bytes: u64,
    /// How many milliseconds the oldest hint for the peer has been kept.
    pub hint_ms: Option<u64>,
    /// This node has all that the peer held this many milliseconds ago. Set if the two have run an anti-entropy sync
    /// since either was last unreachable.
    pub compared_ms: Option<u64>,
    /// The number of records that this node lacked and has pulled from the peer since this node was started.
    pub pulled: u64,
    /// The bytes of the records that `pulled` counts.
    pub pulled_bytes: u64,
    /// How many milliseconds ago a hint for the peer was last refused or dropped.
    pub hint_dropped_ms: Option<u64>,
}

/// The status of a node's copy of one partition, over all buckets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionStatus {
    /// The partition.
    pub partition: PartitionId,
    /// This replica has all that the others held this many milliseconds ago. `None` until the replica has run an
    /// anti-entropy sync with each of them since it was started.
    pub compared_ms: Option<u64>,
    /// Records that differed and were taken from other replicas since the node was started.
    pub pulled: u64,
    /// The bytes of the records that `pulled` counts.
    pub pulled_bytes: u64,
    /// Deleted keys that still have a record.
    pub records_deleted: u64,
    /// Keys with a value that will expire, or has expired and still has a record.
    pub records_expiring: u64,
    /// Hints kept here for the other replicas.
    pub hints: u64,
    /// How many milliseconds the oldest hint for the partition has been kept.
    pub hint_ms: Option<u64>,
    /// The replicas for which the records of deleted keys wait: those that are down, are being filled, or are leaving.
    pub waits_for: Vec<NodeId>,
}

/// A node's view of itself and the others.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Status {
    /// The node.
    pub node: NodeId,
    /// The node's software version.
    pub version: String,
    /// How often the node has been started.
    pub boot: u32,
    /// The seconds since the node was started.
    pub uptime_seconds: u64,
    /// Whether the node takes writes: false while its disk is full.
    pub writable: bool,
    /// Whether the node was started with `--enable-faults`.
    pub faults_enabled: bool,
    /// The number of partitions of which the node is a home replica, over all replica counts.
    pub partitions: u64,
    /// The estimated number of records that the node holds.
    pub records: u64,
    /// The number of those records that belong to deleted keys. Each such record is removed once all its home replicas
    /// have seen the delete.
    pub records_deleted: u64,
    /// The bytes that the node occupies on disk.
    pub disk_bytes: u64,
    /// The number of client requests that the node is working on.
    pub requests_in_flight: u64,
    /// The other members, and non-members for which hints are kept.
    pub peers: Vec<PeerStatus>,
    /// Why the node currently serves no client and does not act as a replica, if that is so.
    pub refusal: Option<Refusal>,
    /// The name of the planted bug with which the node was started. A node with a planted bug breaks its promises.
    pub bug: Option<String>,
    /// The wall clock of the node's machine, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The table files that the node has found damaged, and not replaced yet. The node leaves the keys in those files
    /// to the other replicas.
    pub damaged_files: Vec<String>,
    /// How many milliseconds ago the node's last complete scrub began.
    pub scrubbed_ms: Option<u64>,
    /// How many partitions the node has seen arrive since all partitions were last where they belong, or since the node
    /// started.
    pub moved: u64,
    /// How many milliseconds that took, without pauses.
    pub moved_in_ms: u64,
    /// The groups of which the node cannot read some data.
    pub unreadable: Vec<Group>,
}

/// One node's share in the progress of rebalancing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MoveProgress {
    /// The bytes of keys and values in each group of which the node is a replica.
    pub held: BTreeMap<Group, u64>,
    /// How many bytes of keys and values the node has lately copied per second; 0 if the node has not measured that.
    pub bytes_per_second: u64,
}

/// The addresses of a node's gateways, where it listens for protocols other than this one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Doors {
    /// The addresses for Redis clients, each with its level if it has one.
    pub redis: Vec<(Option<Level>, String)>,
    /// The address for HTTP and the console.
    pub http: Option<String>,
}

/// The bounds on the time of day, by the members' clocks. The bounds differ if a node knows only two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimeBounds {
    /// The earliest, in milliseconds since 1970.
    pub earliest_ms: u64,
    /// The latest possible time, in milliseconds since 1970.
    pub latest_ms: u64,
}

/// A node's report on the links between the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LinkReport {
    /// The longest round trip to a healthy peer, in microseconds; 0 if all peers are near.
    pub round_trip_micros: u64,
    /// The peers that take many times as long as the others, each with its round trip in microseconds.
    pub slow: Vec<(NodeId, u64)>,
    /// The members that miss a peer that other members reach well.
    pub half_connected: Vec<NodeId>,
}

/// The part of a support bundle that no other call gives. It holds no secret, key or value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Diagnostics {
    /// The settings with which the node was started, as TOML.
    pub settings: String,
    /// The settings that the node read at its last reload. Only some of them apply without a restart.
    pub reloaded: Option<String>,
    /// The recent lines of the log, the oldest first, each with its line feed.
    pub log: Vec<String>,
}

/// A Redis command on one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommandRequest {
    /// The key's bucket.
    pub bucket: BucketName,
    /// The level that the caller has named, if any.
    pub level: Option<Level>,
    /// The command's name, its key and its arguments. Without words, the node only says that it would run a command.
    #[serde(deserialize_with = "at_most::<_, _, COMMAND_WORDS_MAX>")]
    pub words: Vec<Bytes>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
}

/// A node in the caller's own process. It takes the calls of [`KeyValue`] without a connection.
pub trait Local: std::fmt::Debug + Send + Sync {
    /// Returns the node's id.
    fn id(&self) -> NodeId;
    /// Returns the reading of the node's monotonic clock, in microseconds.
    fn tick(&self) -> u64;
    /// Returns the node's bounds on the time of day, like [`KeyValue::time`].
    fn time(&self) -> Option<TimeBounds> {
        None
    }
    /// Returns [`LinkReport::round_trip_micros`].
    fn round_trip_micros(&self) -> u64 {
        0
    }
    /// Returns the topology, which a client needs to route requests.
    fn topology(&self) -> Topology;
    /// Returns the regions of members and buckets, like [`KeyValue::regions`].
    fn regions(&self) -> Regions {
        Regions::default()
    }
    /// Returns the node's own region.
    fn region(&self) -> Option<Region> {
        None
    }
    /// Returns the principal on whose behalf the node serves the calls.
    fn principal(&self) -> Principal;
    /// Whether a bucket still has these properties, and the default level that `regions` give it.
    fn is_current(&self, bucket: &BucketProperties, regions: &Regions) -> bool;
    /// Answers a call.
    fn call(&self, request: KeyValueRequest) -> BoxFuture<'_, Result<KeyValueResponse, tarpc::ServerError>>;
}

/// Calls of clients.
#[tarpc::service]
pub trait KeyValue {
    /// Reads one key.
    async fn read(request: ReadRequest) -> Result<ReadReply, Failure>;
    /// Puts or deletes one key.
    async fn write(request: WriteRequest) -> Result<WriteReply, Failure>;
    /// Changes one key by consensus.
    async fn change(request: ChangeRequest) -> Result<ChangeReply, Failure>;
    /// Says what became of an operation.
    async fn outcome(request: OutcomeRequest) -> Result<OutcomeReply, Failure>;
    /// Reads a page of keys in their order.
    async fn scan(request: ScanRequest) -> Result<ScanReply, Failure>;
    /// Holds the number of a call of protocol 20.
    async fn retired_news();
    /// Returns the topology, which a client needs to route requests.
    async fn topology() -> Topology;
    /// The node's status.
    async fn status() -> Status;
    /// The node's metrics, in Prometheus' text format.
    async fn metrics() -> String;
    /// Returns the reading of the node's monotonic clock, in microseconds.
    async fn tick() -> u64;
    /// Confirms operations, so that the node may forget them.
    async fn confirm(request: ConfirmRequest);
    /// The current layout. Only operators may ask.
    async fn layout() -> Option<Arc<Layout>>;
    /// Changes members or buckets; returns the resulting layout. Only operators may ask.
    async fn change_layout(request: LayoutRequest) -> Result<LayoutReply, NotChanged>;
    /// Makes the node run an anti-entropy sync with its peers at once. Only operators may ask.
    async fn compare();
    /// Has the node read everything that it holds, to find damage. Only operators may ask.
    async fn scrub();
    /// The status of each partition that the node is a home replica of.
    async fn partitions() -> Vec<PartitionStatus>;
    /// Puts or deletes many keys; answers in their order.
    async fn write_many(writes: Writes) -> Result<Vec<Result<WriteReply, Failure>>, Failure>;
    /// Returns the addresses of the node's gateways.
    async fn doors() -> Doors;
    /// Returns the siblings that the node's own replica holds of a key. No other replica is asked, and nothing is
    /// repaired.
    async fn copy(bucket: BucketId, key: Bytes) -> Result<Vec<Sibling>, Failure>;
    /// Returns the storage used by each bucket, and by each user with a size quota, as far as nodes answer. Only
    /// operators may ask.
    async fn usage() -> Result<BTreeMap<Payer, Usage>, Failure>;
    /// The newest lines of the node's audit log. Only operators may ask.
    async fn audit() -> Result<Vec<Act>, Failure>;
    /// Applies all parts of a transaction, or none.
    async fn commit(request: CommitRequest) -> Result<CommitReply, Failure>;
    /// Returns the outcome of a transaction, and ends the transaction if it was still open.
    async fn settle(request: SettleRequest) -> Result<OutcomeReply, Failure>;
    /// The versions of the node's binary and data directory.
    async fn versions() -> Versions;
    /// The time of day, unless the node has peers and has heard the clock of none.
    async fn time() -> Option<TimeBounds>;
    /// Returns how much data the node holds, and how fast it copies. Empty unless an operator asks.
    async fn move_progress() -> MoveProgress;
    /// Takes, reads or releases a snapshot of the cluster.
    async fn snapshot(id: SnapshotId, request: SnapshotRequest) -> Result<SnapshotReply, Failure>;
    /// The regions of members and buckets.
    async fn regions() -> Regions;
    /// How many milliseconds the node is behind each other region.
    async fn lag() -> BTreeMap<Region, u64>;
    /// Reads parts of a collection.
    async fn query(request: QueryRequest) -> Result<QueryReply, Failure>;
    /// Holds the number of a call of protocol 20.
    async fn retired_feed();
    /// Reads one key like `read`, and also says how a read at `within:T` was answered.
    async fn read_bounded(request: ReadRequest) -> Result<(ReadReply, Option<Staleness>), Failure>;
    /// Scans keys like `scan`, with the end of the range.
    async fn scan_to(request: ScanRequest, end: RangeEnd) -> Result<ScanReply, Failure>;
    /// Returns the node's slow log and top keys.
    async fn activity() -> Result<Activity, Failure>;
    /// Runs another call, given in encoded form, as part of a trace. The response is that of the inner call.
    async fn traced(parent: TraceParent, call: Bytes);
    /// Returns the next page of a change feed, and how far behind the consumer is. `None` if the bucket has no feed.
    async fn feed_dated(request: FeedRequest, freshness: Freshness) -> Result<Option<(FeedReply, Freshness)>, Failure>;
    /// Writes to the audit log that the caller restores `what`, or has done so.
    async fn audit_restore(what: String, is_done: bool);

    /// Returns the node's report on its peers and its disk, from which healing decides. Only operators may ask.
    async fn view() -> Option<View>;

    /// Returns the state of the links between the nodes, as this node sees them.
    async fn links() -> LinkReport;

    /// Returns the node's settings and recent log lines. Only administrators may ask.
    async fn diagnostics() -> Result<Diagnostics, Failure>;

    /// Says which keys have changed, once some have, and where they live.
    async fn follow(request: FollowRequest) -> Result<(News<Bytes>, Replicas), Failure>;

    /// Returns the cluster version, as far as the node knows it. Since version 22.
    async fn cluster_version() -> ProtocolVersion;

    /// Has the node's gateway run a Redis command on one key. The gateway encodes the answer. Since version 22.
    async fn command(request: CommandRequest) -> Result<Bytes, Failure>;

    /// Counts the keys that a scan of a whole bucket would find. Since version 22.
    async fn count(request: ScanRequest) -> Result<CountReply, Failure>;
}

impl KeyValueRequest {
    /// Whether the call reads or writes keys, and does not wait for changes.
    #[must_use]
    pub fn is_traceable(&self) -> bool {
        let reads = matches!(self, Self::Read { .. } | Self::ReadBounded { .. } | Self::Query { .. });
        let writes = matches!(self, Self::Write { .. } | Self::WriteMany { .. } | Self::Change { .. });
        reads
            || writes
            || matches!(self, Self::Scan { .. } | Self::ScanTo { .. } | Self::Count { .. } | Self::Commit { .. })
    }

    /// Wraps the call as part of a trace, unless the call is too large for that: only a commit may have a longer frame.
    #[must_use]
    pub fn traced(self, parent: TraceParent) -> Self {
        let call = self.is_traceable().then(|| postcard::to_vec(&self).ok()).flatten();
        call.filter(|it| it.len() < crate::transport::CLIENT_FRAME_BYTES_MAX / 2)
            .map_or(self, |call| Self::Traced { parent, call: call.into() })
    }
}

/// Refuses a call whose answer has no place for a [`Failure`]. The reason goes into the text: tarpc writes the kind of
/// an error as a signed number and reads it as an unsigned one, so it arrives as another kind.
#[must_use]
pub fn refusal(reason: &Reason) -> tarpc::ServerError {
    tarpc::ServerError::new(std::io::ErrorKind::Other, serde_json::to_string(reason).unwrap_or_default())
}

/// The reason that was given to [`refusal`].
#[must_use]
pub fn reason_of(refusal: &tarpc::ServerError) -> Reason {
    serde_json::from_str(&refusal.detail).unwrap_or(Reason::Overloaded)
}
