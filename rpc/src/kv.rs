//! What clients ask of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_node::access::Principal;
use quorate_node::access::quota::{Payer, Usage};
use quorate_node::layout::{Group, Layout, LayoutChange, LayoutRefusal};
use quorate_node::range::Range;
use quorate_node::watch::Followed;
use quorate_protocol::bounded::at_most;
use quorate_protocol::chain::{Change, Confirmation, Token};
use quorate_protocol::collection::{Collection, Command, Kind};
use quorate_protocol::context::DOT_BYTES;
use quorate_protocol::hlc::Hlc;
use quorate_protocol::limits::{ANSWER_BYTES_MAX, CONTEXT_LEN_MAX};
use quorate_protocol::outcome::{Failure, Reason, Receipt};
use quorate_protocol::replica::Refusal;
use quorate_protocol::session::lanes::CONFIRMATIONS_MAX;
use quorate_protocol::session::watch::{News, Position};
use quorate_protocol::{
    Attempt, Body, BucketId, BucketProperties, ClientId, Dot, Level, MediaType, OpId, SealedContext,
};
use quorate_ring::{NodeId, PartitionId, RingEpoch, RingSpec};
use serde::{Deserialize, Serialize};

use crate::hello::HelloRefusal;
use crate::proof::{PeerKey, Proof, Side};
use crate::tls::TlsTrouble;
use crate::transaction::{CommitReply, CommitRequest, SettleRequest};

pub use quorate_node::outcome::{NotAppliedWhy, OutcomeReply, UnknownWhy};

/// A client's requests under way on one connection, counted until their answers are written. The client lets further
/// ones wait, the node refuses them: more would only wait for each other.
pub const IN_FLIGHT_MAX: usize = 1_024;

/// A read of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The level; the bucket's own if absent.
    pub level: Option<Level>,
    /// What the session has seen of this key; the answer covers it.
    pub seen: Option<SealedContext>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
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
    /// What was reached.
    pub receipt: Receipt,
}

/// What a write has seen.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WriteContext {
    /// The context of an earlier answer about this key.
    Seen(SealedContext),
    /// Replace whatever the coordinating replica has seen.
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
    /// The value expires so many milliseconds after the node has taken the request; nothing if it stays.
    pub ttl_ms: Option<u64>,
    /// The version of a lock at which the client took it. The write is refused if the key was written with a greater
    /// one.
    pub fence: Option<Token>,
    /// What it replaces.
    pub context: WriteContext,
    /// The level; the bucket's own if absent.
    pub level: Option<Level>,
    /// The operation, the same in every attempt.
    pub op: OpId,
    /// Whether an earlier sending may have been applied.
    pub attempt: Attempt,
    /// What the session has seen of this key, to be returned with this write added.
    pub session: Option<SealedContext>,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
    /// Of a first attempt to write blindly: the last tick of the receiving node's clock at which it may look at what
    /// the write replaces. Later it must refuse, because its client may have sent the write again and others may have
    /// replaced it since. Without it, whoever sends must not send again. Senders translate it by a
    /// [`FarClock`](quorate_protocol::far_clock::FarClock).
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
    /// What the session has seen now, if the request named it.
    pub session: Option<SealedContext>,
    /// What its command tells.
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
    /// The value that it puts expires so many milliseconds after the node has taken the request.
    pub ttl_ms: Option<u64>,
    /// As for a write.
    pub fence: Option<Token>,
    /// The operation, the same in every attempt.
    pub op: OpId,
    /// Whether an earlier sending may have been applied.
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
    /// What the session has seen now, if the request named it.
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
        /// sending.
        recorded: bool,
    },
}

/// A question about an operation whose outcome its client does not know.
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

/// Operations that need not be remembered any more, told without a request that could take them along.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConfirmRequest {
    /// Whose operations.
    pub client: ClientId,
    /// The last one of each lane, at most [`CONFIRMATIONS_MAX`].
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
    pub level: Option<Level>,
    /// Whether keys with an undecided state are read at `linearizable`. Only with values.
    pub finishes: bool,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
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
    /// Microseconds until the client stops waiting. If nothing changes, it is told so a little earlier.
    pub micros_left: u64,
}

/// Where things are: all that a client needs to route.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Topology {
    /// The cluster's name.
    pub cluster: String,
    /// Members, partitions, epoch; placement follows from it.
    pub ring: RingSpec,
    /// Where each member listens.
    pub addresses: Vec<(NodeId, String)>,
    /// The buckets.
    pub buckets: Vec<BucketProperties>,
}

/// Somebody wants members to come or go, or a bucket to be made or changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LayoutRequest {
    /// What is to change.
    pub change: LayoutChange,
    /// The ring epoch of the layout that it is to follow: this prevents a replay.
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

    /// Whether its proof is valid.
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

    /// Tells these proofs from those of a hello.
    const DOMAIN: &str = "layout";
}

/// Why the layout did not change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum NotChanged {
    /// The change is not allowed.
    #[error(transparent)]
    Refused(#[from] LayoutRefusal),
    /// The sender does not know the cluster's secret.
    #[error("this cluster has a secret, and who asks does not know it: name the configuration of a node")]
    NotProven,
    /// There is another layout by now.
    #[error("members, buckets or the homes of keys have changed meanwhile: ask again")]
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
    /// A member is not where it is said to be.
    #[error("{node} does not answer at {address}: start it there first")]
    NotThere {
        /// The member.
        node: NodeId,
        /// Where it was looked for.
        address: String,
    },
    /// The caller may not ask for it.
    #[error(transparent)]
    Denied(Reason),
}

/// One line of a node's audit log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Act {
    /// When it was asked for, in RFC 3339.
    pub at: String,
    /// Who asked.
    pub who: String,
    /// From which address.
    pub from: String,
    /// For what.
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
    /// Nothing accepts connections at its address.
    #[error("unreachable")]
    Unreachable,
    /// It refused this node's connection.
    #[error("refused: {0}")]
    Refused(HelloRefusal),
    /// It is connected and answers no heartbeat.
    #[error("connected but silent")]
    Silent,
    /// Its connection broke and is being made again.
    #[error("connection broke")]
    Broken,
    /// It is no member any more; what is kept for it waits until it is one again, or expires.
    #[error("no member of this cluster")]
    NoMember,
    /// The name in its address is not known.
    #[error("the name in its address is not known")]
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
    /// Where it listens.
    pub address: String,
    /// Whether it answers.
    pub up: bool,
    /// Why it does not, if it does not.
    pub trouble: Option<PeerTrouble>,
    /// Round-trip time of the last heartbeat, in microseconds.
    pub rtt_micros: Option<u64>,
    /// Hints kept for it here.
    pub hints: u64,
    /// Their bytes.
    pub hint_bytes: u64,
    /// How many milliseconds the oldest of them has been kept.
    pub hint_ms: Option<u64>,
    /// This node has all that the other one held this many milliseconds ago, if they have compared
    /// since either was last away.
    pub compared_ms: Option<u64>,
    /// Records that this node lacked and has taken from the other one since it was started.
    pub pulled: u64,
    /// Their bytes.
    pub pulled_bytes: u64,
    /// How many milliseconds ago a hint for it was last not kept, or given up.
    pub hint_dropped_ms: Option<u64>,
}

/// The status of a node's copy of one partition, over all buckets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionStatus {
    /// The partition.
    pub partition: PartitionId,
    /// This replica has all that the others held this many milliseconds ago. None until it has compared
    /// with each of them since it was started.
    pub compared_ms: Option<u64>,
    /// Records that differed and were taken from other replicas since the node was started.
    pub pulled: u64,
    /// Their bytes.
    pub pulled_bytes: u64,
    /// Deleted keys that still have a record.
    pub records_deleted: u64,
    /// Keys with a value that will expire, or has expired and still has a record.
    pub records_expiring: u64,
    /// Hints kept here for the other replicas.
    pub hints: u64,
    /// How many milliseconds the oldest of them has been kept.
    pub hint_ms: Option<u64>,
    /// Whom the records of deleted keys wait for: replicas that are down, are being filled, or are leaving.
    pub waits_for: Vec<NodeId>,
}

/// A node's view of itself and the others.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Status {
    /// The node.
    pub node: NodeId,
    /// Its software version.
    pub version: String,
    /// How often it has been started.
    pub boot: u32,
    /// Seconds since it was started.
    pub uptime_seconds: u64,
    /// Whether it takes writes: false while its disk is full.
    pub writable: bool,
    /// Whether it was started with `--enable-faults`.
    pub faults_enabled: bool,
    /// Partitions it is a home replica of, over all replica counts.
    pub partitions: u64,
    /// Records it holds, estimated.
    pub records: u64,
    /// Deleted keys among them: the record of each goes once all its home replicas have seen the delete.
    pub records_deleted: u64,
    /// Bytes it occupies on disk.
    pub disk_bytes: u64,
    /// Client requests it is working on.
    pub requests_in_flight: u64,
    /// The other members, and non-members for which hints are kept.
    pub peers: Vec<PeerStatus>,
    /// Why it serves no client and is no replica at present, if so.
    pub refusal: Option<Refusal>,
    /// The name of the planted bug that it was started with: it breaks its promises.
    pub bug: Option<String>,
    /// Milliseconds since 1970 by its machine's clock.
    pub wall_ms: u64,
    /// Table files that it has found damaged, and not replaced yet. It leaves keys in them to the other replicas.
    pub damaged_files: Vec<String>,
    /// How many milliseconds ago its last complete scrub began.
    pub scrubbed_ms: Option<u64>,
    /// How many partitions it has seen arrive since all were last where they belong, or since it started.
    pub moved: u64,
    /// How many milliseconds that took, without pauses.
    pub moved_in_ms: u64,
    /// The groups of which it cannot read something.
    pub unreadable: Vec<Group>,
}

/// Where a node listens for other protocols than this one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Doors {
    /// The addresses for Redis clients, each with its level if it has one.
    pub redis: Vec<(Option<Level>, String)>,
    /// The address for HTTP and the console.
    pub http: Option<String>,
}

/// A node in the caller's own process. It takes the calls of [`KeyValue`] without a connection.
pub trait Local: std::fmt::Debug + Send + Sync {
    /// Which node it is.
    fn id(&self) -> NodeId;
    /// What its monotonic clock shows, in microseconds.
    fn tick(&self) -> u64;
    /// Where things are.
    fn topology(&self) -> Topology;
    /// For whom it serves the calls.
    fn principal(&self) -> Principal;
    /// Whether a bucket still has these properties.
    fn is_current(&self, bucket: &BucketProperties) -> bool;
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
    /// Says which keys have changed, once some have.
    async fn news(request: NewsRequest) -> Result<News<Bytes>, Failure>;
    /// Where things are.
    async fn topology() -> Topology;
    /// The node's status.
    async fn status() -> Status;
    /// The node's metrics, in Prometheus' text format.
    async fn metrics() -> String;
    /// What the node's monotonic clock shows, in microseconds.
    async fn tick() -> u64;
    /// Lets the node forget operations.
    async fn confirm(request: ConfirmRequest);
    /// The current layout. Only operators may ask.
    async fn layout() -> Option<Arc<Layout>>;
    /// Changes members or buckets; returns the resulting layout. Only operators may ask.
    async fn change_layout(request: LayoutRequest) -> Result<LayoutReply, NotChanged>;
    /// Has the node compare what it holds with its peers at once. Only operators may ask.
    async fn compare();
    /// Has the node read everything that it holds, to find damage. Only operators may ask.
    async fn scrub();
    /// The status of each partition that the node is a home replica of.
    async fn partitions() -> Vec<PartitionStatus>;
    /// Puts or deletes many keys; answers in their order.
    async fn write_many(writes: Writes) -> Result<Vec<Result<WriteReply, Failure>>, Failure>;
    /// Where else the node listens.
    async fn doors() -> Doors;
    /// What the node's own replica holds of a key. No other one is asked, and nothing is repaired.
    async fn copy(bucket: BucketId, key: Bytes) -> Result<Vec<Sibling>, Failure>;
    /// What each bucket holds, and each user with a size, as far as nodes answer. Only operators may ask.
    async fn usage() -> Result<BTreeMap<Payer, Usage>, Failure>;
    /// The newest lines of the node's audit log. Only operators may ask.
    async fn audit() -> Result<Vec<Act>, Failure>;
    /// Applies all parts of a transaction, or none.
    async fn commit(request: CommitRequest) -> Result<CommitReply, Failure>;
    /// Says what became of a transaction, and ends it if that was open.
    async fn settle(request: SettleRequest) -> Result<OutcomeReply, Failure>;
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
