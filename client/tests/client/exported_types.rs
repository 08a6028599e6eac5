//! The types that the client has released keep their fields, variants, traits and methods. The compiler checks it.
//!
//! Many of them belong to `ring`, `protocol`, `node` and `rpc`, where nothing shows that programs depend on them, and
//! where `scripts/check-api` does not look. If this file does not compile, programs of users do not either. Then leave
//! the type as it was: put what is new into a new type, and give the client a new method for it.

use std::fmt::{Debug, Display};
use std::io;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::*;
use quorate_protocol::admission::quota::Usage;
use quorate_protocol::api::bucket::Counts;
use quorate_protocol::api::failure::{Excess, Failure, Limit, Sized};
use quorate_protocol::client::op_ids::LanesExhausted;
use quorate_protocol::membership::layout::{Buckets, Group, Layout, Membership, Site};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::Typed;
use quorate_protocol::{Actor, BucketId, BucketName, InvalidLevel, Options, SealedContext};
use quorate_ring::{
    Headroom, Member, PartitionId, Partitions, PlacementError, Ring, RingEpoch, RingSpec, Weight, Zone,
};
use quorate_rpc::activity::{Activity, ShownKey, SlowRequest};
use quorate_rpc::hello::HelloError;
use quorate_rpc::kv::{Act, LayoutRequest, PeerStatus, PeerTrouble};
use quorate_rpc::tls::FileError;
use serde::Serialize;
use serde::de::DeserializeOwned;

macro_rules! exactly_fields {
    ($($name:ident $(<$of:ty>)? { $($field:ident: $type:ty),* })*) => {$(
        const _: fn($($type),*) -> $name $(<$of>)? = |$($field),*| $name { $($field),* };
    )*};
}

macro_rules! at_least_fields {
    ($($name:ident $(<$of:ty>)? { $($field:ident: $type:ty),* })*) => {$(
        const _: fn($name $(<$of>)?) -> ($($type,)*) = |value| ($(value.$field,)*);
    )*};
}

/// Builds one variant.
macro_rules! variant {
    ($name:ident::$variant:ident) => {
        const _: fn() -> $name = || $name::$variant;
    };
    ($name:ident::$variant:ident($($type:ty),*)) => {
        const _: fn($($type),*) -> $name = $name::$variant;
    };
    ($name:ident::$variant:ident { $($field:ident: $type:ty),* }) => {
        const _: fn($($type),*) -> $name = |$($field),*| $name::$variant { $($field),* };
    };
}

macro_rules! at_least_variants {
    ($($name:ident { $($variant:ident $(($($tuple:tt)*))? $({ $($fields:tt)* })?),* })*) => {$(
        $(variant!($name::$variant $(($($tuple)*))? $({ $($fields)* })?);)*
    )*};
}

macro_rules! exactly_variants {
    ($($name:ident { $($variant:ident $(($($tuple:tt)*))? $({ $($fields:tt)* })?),* })*) => {$(
        $(variant!($name::$variant $(($($tuple)*))? $({ $($fields)* })?);)*
        const _: fn($name) = |value| match value {
            $($name::$variant { .. } => {})*
        };
    )*};
}

/// Each type on the right has the traits on the left.
macro_rules! traits {
    ($([$($bounds:tt)*]: $($type:ty),*;)*) => {$(
        const _: () = {
            const fn has<T: $($bounds)*>() {}
            $(has::<$type>();)*
        };
    )*};
}

macro_rules! members {
    ($($name:ident: $($member:ident)*;)*) => {$(
        const _: fn() = || {
            $(let _ = $name::$member;)*
        };
    )*};
}

// Programs can build these, and take them apart without `..`.
exactly_fields! {
    AttemptOptions {
        silence_micros: u64, begin_micros: u64, backoff_micros_min: u64, backoff_micros_max: u64, sendings_max: u32,
        options: Options
    }
    BucketProperties {
        id: BucketId, name: BucketName, replicas: u8, write_mode: WriteMode, level: Level, siblings_max: usize,
        blind_writes: bool, fsync_before_ack: bool, show_newest: bool, counts: Counts
    }
    Collection { kind: Kind, words: Vec<Bytes> }
    Current { values: Option<Vec<Bytes>>, token: Token }
    Doors { redis: Vec<(Option<Level>, String)>, http: Option<String> }
    Dot { actor: Actor, n: u64 }
    Entry { position: u64, value: Bytes }
    Expiry { at_ms: u64, left_ms: u64 }
    FailedSeed { address: String, error: SeedError }
    Only { if_present: Option<bool>, toward: Option<End> }
    OpId { client: ClientId, lane: u16, seq: u64, issued_ms: u64 }
    OpIdTextError { text: String }
    Operation {
        verb: Verb, subject: Subject, bucket: Option<String>, level: Option<Level>, op: Option<OpId>,
        was_sent_before: bool
    }
    PartitionStatus {
        partition: PartitionId, compared_ms: Option<u64>, pulled: u64, pulled_bytes: u64, records_deleted: u64,
        records_expiring: u64, hints: u64, hint_ms: Option<u64>, waits_for: Vec<NodeId>
    }
    Receipt {
        level: Level, coordinator: NodeId, epoch: RingEpoch, needed: u8, replicas: Vec<ReplicaReport>, versions: u8,
        micros: u64, hint_only: bool, rounds: u16
    }
    ReplicaReport { node: NodeId, status: ReplicaStatus, micros: u64, stale: bool, repaired: bool, hinted: bool }
    Sibling {
        value: Bytes, dot: Dot, hlc: Hlc, op: Option<OpId>, expiry: Option<Expiry>, media_type: Option<MediaType>
    }
    Status {
        node: NodeId, version: String, boot: u32, uptime_seconds: u64, writable: bool, faults_enabled: bool,
        partitions: u64, records: u64, records_deleted: u64, disk_bytes: u64, requests_in_flight: u64,
        peers: Vec<PeerStatus>, refusal: Option<Refusal>, bug: Option<String>, wall_ms: u64, damaged_files: Vec<String>,
        scrubbed_ms: Option<u64>, moved: u64, moved_in_ms: u64, unreadable: Vec<Group>
    }
    TokenTextError { text: String }
    Topology { cluster: String, ring: RingSpec, addresses: Vec<(NodeId, String)>, buckets: Vec<BucketProperties> }
    TransactionIdTextError { text: String }
    TypedRead<Bytes> { value: Option<Bytes>, siblings: usize, context: Context, token: Option<Token> }
    Unreached { node: NodeId, error: Arc<LinkError> }
    Updated<Bytes> { value: Bytes, written: Written }
}

// Programs can match these without `_`.
exactly_variants! {
    Body { Value(Bytes), Tombstone, Expiring { value: Bytes, at_ms: u64 }, Typed(Box<Typed>) }
    Cas { Applied { token: Token }, Conflict { current: Current } }
    Command {
        Put { kind: Kind, words: Vec<Bytes>, only: Only, counts_changed: bool },
        Remove { kind: Kind, names: Vec<Bytes> }, Add(Counter, i64), AddScore { member: Bytes, by: Bytes, only: Only },
        Push(End, Vec<Bytes>), Pop { kind: Kind, end: End, count: u64, seed: u64 }, Trim(i64, i64), Set(i64, Bytes),
        Expire(Option<u64>), Delete, Take
    }
    Counter { Value, Field(Bytes), Score(Bytes) }
    End { Front, Back }
    Expect { Token(Token), Absent, Value(Bytes) }
    Fate { Applied { token: Option<Token>, result: Option<Bytes> }, NotApplied(NotAppliedWhy), Unknown(UnknownWhy) }
    Inapplicable {
        Siblings, NotANumber, TooLong, LockLost, NotALog, LogFull, WrongType, CollectionFull, Overflow, NoScore,
        NoSuchKey, NoSuchIndex, Counted, Expired
    }
    Kind { Hash, Set, SortedSet, List }
    Level { Any, One, Quorum, All, Counts { r: u8, w: u8 }, Linearizable }
    NotAppliedWhy { Settled, Conflict, Inapplicable(Inapplicable) }
    Outcome { NotApplied, Unknown }
    Reason {
        Unavailable { needed: u8, answered: u8 }, Unreachable { needed: u8, alive: u8 },
        TimedOut { needed: u8, answered: u8 }, Behind, Overloaded, ShuttingDown, Refused { refusal: Refusal },
        TooManySiblings { siblings_max: u32, context: SealedContext }, InvalidLevel(InvalidLevel),
        InvalidKey { bytes_max: u32 }, TooLarge { what: Sized, bytes: u64, bytes_max: u64 }, InvalidTtl { ms_max: u64 },
        InvalidContext, UnknownBucket { bucket: String }, BlindWriteRefused { bucket: String }, Superseded,
        OpIdTooOld { horizon_ms: u64 }, OpIdTooNew, Settled, Inapplicable { why: Inapplicable },
        LinOnlyBucket { bucket: String }, ContextAtLinearizable, FencedBelowLinearizable,
        ContextTooLong { len_max: u32 }, StateTooLarge { bytes: u64, bytes_max: u64 }, NotDeleted, LimitOfZero,
        NotLoggedIn, Denied { who: String, right: String }, ForeignOperation,
        OverQuota { of: String, limit: Limit, retry_after_ms: u64 }, Held, OtherKeys, Excess(Excess), NoCollection,
        NeedsConsensus
    }
    ReplicaStatus { NotAsked, Waiting, Answered, Down, TimedOut, Refused(Refusal) }
    Subject { Key(Bytes), Keys(Bytes), Several(Bytes, usize), Partition(PartitionId), Node(NodeId) }
    UnknownWhy { NotContained, Superseded, Forgotten, Eventual }
    Unreadable { Trimmed { first: u64 }, NotALog, Missing { start: u64 } }
    Update { Key(Read), UpToDate }
    Verb {
        Get, Put, Delete, Cas, Increment, Append, SetIfGreater, Expire, Persist, Edit, Commit, Snapshot, Push, Trim,
        Outcome, Settle, Scan, Watch, Status, Metrics
    }
}

// These are `#[non_exhaustive]`: they may get variants. A variant may not get fields.
at_least_variants! {
    Staleness {
        Local { behind_micros: u64 }, NoFeed, NoReplica, Moving, Behind { micros: Option<u64> }, Undecided, Session
    }
    ConnectError {
        NoSeeds, InvalidSeed { text: String }, NoSeedAnswered { seeds: Vec<FailedSeed> },
        NotLetIn { seed: Box<FailedSeed> }, Certificate(Box<FileError>), NoAuthority
    }
    ContextTextError { NotAContext, Damaged { source: base64::DecodeError }, Empty }
    Error {
        Invalid { operation: Box<Operation>, reason: Box<Reason> },
        Failed { operation: Box<Operation>, coordinator: NodeId, failure: Box<Failure>, outcome: Outcome },
        Unreachable { operation: Box<Operation>, nodes: Vec<Unreached> },
        TimedOut { operation: Box<Operation>, asked: Vec<NodeId>, micros: u64, outcome: Outcome },
        Lost { operation: Box<Operation>, asked: Vec<NodeId>, outcome: Outcome },
        SessionFull { operation: Box<Operation> }, TooManyWrites { operation: Box<Operation>, source: LanesExhausted },
        TooManyWatches { operation: Box<Operation> }, Unreadable { operation: Box<Operation>, coordinator: NodeId },
        UnknownNode { operation: Box<Operation> }
    }
    InvalidTopology {
        Placement { source: PlacementError }, NoAddress { node: NodeId },
        OtherCluster { expected: String, found: String }
    }
    LineProblem { Parts, Key, Context, Twice }
    LinkError {
        Unreachable { source: io::Error }, TimedOut { after: Duration }, Hello(HelloError),
        OtherCluster { expected: String, found: String }, OtherNode { found: NodeId }, Silent, Broken
    }
    LockError { Operation(Error), Taken { name: Bytes, holder: Bytes }, NoLock { name: Bytes } }
    LogError { Unreadable { log: Bytes, why: Unreadable }, Failed(Error), NotCommitted(TransactionError) }
    SeedError { Link(LinkError), Broken, Silent { after: Duration }, Topology(InvalidTopology) }
    SessionTextError {
        NotASession, OtherVersion { found: String }, Damaged { line: usize, problem: LineProblem }, TooManyKeys
    }
    TransactionError {
        Conflict { key: Bytes }, Inapplicable { key: Bytes, why: Inapplicable }, Aborted, Siblings(Conflict),
        Failed { error: Error, id: Option<TransactionId> }
    }
    TypedError {
        Operation(Error), Conflict(Box<Conflict>), Overtaken { key: Bytes, tries: u32 },
        Decode { key: Bytes, source: serde_json::Error }, Encode { key: Bytes, source: serde_json::Error }
    }
}

// The client hands these out, and does not export their names. Programs only read their fields, so there may be more.
at_least_fields! {
    Act { at: String, who: String, from: String, what: String, outcome: String }
    Activity {
        slow: Vec<SlowRequest>, slow_after: u64, hot: Vec<(ShownKey, f64)>, contended: Vec<(ShownKey, f64)>,
        large: Vec<(ShownKey, f64)>, siblings: Vec<(ShownKey, f64)>, sync_micros: Option<u64>, read_micros: u64
    }
    Failure { reason: Reason, outcome: Outcome, replicas: Vec<ReplicaReport> }
    Group { buckets: Buckets, partition: PartitionId }
    Member { id: NodeId, zone: Option<Zone>, weight: Weight }
    PeerStatus {
        node: NodeId, address: String, up: bool, trouble: Option<PeerTrouble>, rtt_micros: Option<u64>, hints: u64,
        hint_bytes: u64, hint_ms: Option<u64>, compared_ms: Option<u64>, pulled: u64, pulled_bytes: u64,
        hint_dropped_ms: Option<u64>
    }
    RingSpec { epoch: RingEpoch, partitions: Partitions, members: Vec<Member>, headroom: Headroom }
    ShownKey { bucket: BucketName, name: Option<Bytes> }
    Site { address: String, zone: Option<Zone>, weight: Weight, membership: Membership }
    SlowRequest {
        id: u64, at_ms: u64, micros: u64, request: String, key: ShownKey, user: Option<String>, from: Option<String>,
        level: String, outcome: String, phases: String, trace: Option<u128>
    }
    Usage { keys: u64, bytes: u64 }
}

const _: fn(u64) -> NodeId = NodeId;
const _: fn(u128) -> ClientId = ClientId;

// Of the types of other crates. `scripts/check-api` knows those of the client's own.
traits! {
    [Clone + Debug + Eq + Send + Sync + 'static]: Collection, OpIdTextError, Unreadable, AttemptOptions;
    [Clone + Debug + Eq + std::hash::Hash + Serialize + DeserializeOwned + Send + Sync + 'static]:
        Body, BucketProperties, ClientId, Command, Counter, Doors, Dot, End, Expiry, Inapplicable, Kind, Level,
        MediaType, NodeId, NotAppliedWhy, Only, OpId, Outcome, PartitionStatus, Reason, Receipt, ReplicaReport,
        ReplicaStatus, Sibling, Status, Topology, UnknownWhy;
    [Copy + Debug + Display + Eq + std::hash::Hash + Serialize + DeserializeOwned + Send + Sync + 'static]:
        PartitionId, Share, Staleness, StalenessBound;
    [std::hash::Hash]: AttemptOptions, Collection;
    [Copy]:
        AttemptOptions, ClientId, Dot, End, Expiry, Inapplicable, Kind, Level, NodeId, NotAppliedWhy, Only, OpId,
        Outcome, UnknownWhy, Unreadable;
    [Ord]: ClientId, Dot, Kind, Level, NodeId, OpId, PartitionId, StalenessBound;
    [Default]: AttemptOptions, ClientId, Doors, Only;
    [Display]: BucketName, ClientId, Dot, Failure, Level, NodeId, OpId, Outcome, PeerTrouble, Refusal, ReplicaReport;
    [FromStr]: BucketName, Level, NodeId, OpId, Share, TraceParent;
    [TryFrom<String>]: MediaType;
    [std::error::Error]: Inapplicable, NotAppliedWhy, OpIdTextError, Reason, UnknownWhy, Unreadable;
}

members! {
    Body: expires_ms expiring holding media_type typed until value;
    BucketName: as_str id;
    BucketProperties: check new options;
    Collection: body bytes entries find of read value;
    Command: add_score is_repeatable kind merges only_adds put values;
    Failure: answered;
    Hlc: ms;
    Kind: ALL name of width;
    Layout: access buckets epoch is_paused members partitions ring;
    LayoutRequest: new;
    Level: describe is_strict needed;
    MediaType: BYTES_MAX as_str;
    OpId: EVENTUAL is_eventual;
    Partitions: contains count iter of of_key of_prefix slots;
    Reason: is_denial is_retryable state_too_large;
    Receipt: answered;
    ReplicaReport: not_asked;
    Ring: contains epoch members nearest_table partitions preference_list spec table tables;
    Sibling: body collection;
}
