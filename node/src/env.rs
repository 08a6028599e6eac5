//! Environment: the one interface between a [`Node`](crate::Node) and the world.
//!
//! `quorate-server` implements it with tokio, tarpc and RocksDB, and `quorate-sim` under virtual time. Every method
//! does I/O, tells the time, draws a number or reports an event. None decides anything about the protocol.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::change_log::LogWrite;
use quorate_anti_entropy::index::{Entry, Span};
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_anti_entropy::tombstones::{PartId, Purge, Purged};
use quorate_anti_entropy::{Difference, Found, Hint, HintLoad, Removed};
use quorate_protocol::api::failure::{Failure, Receipt};
use quorate_protocol::api::message::{WriteReply, WriteRequest};
use quorate_protocol::api::recording::Recorded;
use quorate_protocol::api::snapshot::SnapshotId;
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::machine::Input;
use quorate_protocol::membership::incarnation::{Position, Sighting};
use quorate_protocol::membership::layout::{DiskState, Group, Layout};
use quorate_protocol::notes::Mark;
use quorate_protocol::pages::{self, PageId};
use quorate_protocol::paxos::operation::{Done, Ticket};
use quorate_protocol::paxos::proposer::{PreparedBallot, Proposer};
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Mint, Minted, Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::transaction::votes::Transaction;
use quorate_protocol::{BucketId, KeyRecord, Level, ProtocolVersion, Siblings, Tick};
use quorate_ring::{NodeId, PartitionId, PreferenceList, RingEpoch};

use crate::coordinator::operation::{AfterSync, Outgoing, Task};
use crate::membership::peers::Peer;
use crate::message::{NoAnswer, RangeRequest, TaskRequest, TaskResponse};
use crate::replica::metadata::NodeRecord;
use crate::replica::write_queue::WriteSeq;
use crate::replica::{Terms, traces};
use crate::service::scan::held::HeldPage;
use crate::snapshot::message::{DiskAnswer, DiskCall};

/// Everything that a node needs from the process that runs it: a clock, a network, a disk and an observer.
pub trait Env: Clock + Network + Observer {
    /// The node's disk.
    type Disk: Disk;

    /// Waits for the write `seq` without a task: when it is durable or has failed, the environment passes
    /// [`AfterSync::input`] to [`deliver`](crate::coordinator::deliver). If the result is known already, it returns
    /// that input instead.
    fn resume_when_durable(&self, seq: WriteSeq, task: &Task<Self::Trace>, then: AfterSync) -> Option<Input>;
}

/// Time, scheduling and randomness.
pub trait Clock {
    /// The monotonic clock.
    fn now(&self) -> Tick;
    /// This machine's wall clock, in microseconds since 1970. It may be wrong, and jump.
    fn wall_micros(&self) -> u64;
    /// Waits until a tick.
    fn sleep_until(&self, at: Tick) -> impl Future<Output = ()>;
    /// Lets other tasks of the process run.
    fn yield_now(&self) -> impl Future<Output = ()>;
    /// Returns true at random, with this probability.
    fn chance(&self, probability: f64) -> bool;
}

/// Connections to the other members. Except in [`Network::forward`], each side [learns](crate::service::peer::hear)
/// the other's layout before it looks at a message.
pub trait Network {
    /// Keeps connections to these peers from now on, and to no others. Their heartbeats feed each [`Peer`].
    fn connect(&self, peers: &[Arc<Peer>]);
    /// Sends a replica request. The reply, or `PeerDown`, goes to [`deliver`](crate::coordinator::deliver), possibly
    /// before this returns.
    fn send(&self, request: Outgoing);
    /// Sends the request of a background task, and waits at most `micros` for the response.
    fn ask(
        &self,
        peer: NodeId,
        request: TaskRequest,
        micros: u64,
    ) -> impl Future<Output = Result<TaskResponse, NoAnswer>>;
    /// Sends a write to a replica's [`forwarded`](crate::service::forwarded), with `begin_by` on that node's clock.
    fn forward(
        &self,
        replica: NodeId,
        request: WriteRequest,
    ) -> impl Future<Output = Result<Result<WriteReply, Failure>, NoAnswer>>;
    /// Sorts nodes by their measured [distance](crate::membership::failure_detector::distance), this one first.
    fn sort_by_distance(&self, nodes: &mut [NodeId]);
    /// The measured round-trip time to the slowest of these replicas that is up.
    fn rtt_micros(&self, replicas: &PreferenceList) -> u64;
}

/// Metrics and the log, or the checker of a simulated run.
pub trait Observer {
    /// The data that the observer attaches to each operation of the coordinator.
    type Trace: Default;

    /// Reports an event. The node may hold locks, so this must not call the coordinator.
    fn observe(&self, event: Event<'_, Self::Trace>);
}

/// The stored state of a node. Writes become durable in their order. A call that returns an error has done nothing.
pub trait Disk {
    /// Why a record cannot be read or written.
    type Error: Into<Refusal> + From<Refusal>;
    /// The disk's synchronous calls, which never wait.
    type Tables<'a>: Tables<Error = Self::Error>;

    /// Runs `work`, which reads records and queues writes. The disk may commit the writes before it returns, so the
    /// caller holds no key lock.
    fn access<T>(&self, work: impl FnOnce(&mut Self::Tables<'_>) -> Result<T, Self::Error>) -> Result<T, Refusal>;
    /// Reads a key's durable record, and its size in bytes. A large record is only brought into the disk's cache. The
    /// read that follows reports any error.
    fn fetch(&self, key: &StorageKey) -> impl Future<Output = Result<Option<(KeyRecord, usize)>, NotCached>>;
    /// Reads the first `count_max` durable entries in some sorted spans of a part's index. None while the part has no
    /// index.
    fn read_index(
        &self,
        part: StoredPart,
        spans: Vec<Span>,
        count_max: usize,
    ) -> impl Future<Output = Option<Vec<Entry>>>;
    /// Reads one page of durable records. `pick` returns what to keep of each, and its size in bytes.
    fn walk<T: Send + 'static>(
        &self,
        walk: Walk,
        pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
    ) -> impl Future<Output = Result<Page<T>, Refusal>>;
    /// Reads the first durable records of a range, without the values that have expired by `now_ms`.
    fn read_range(&self, request: RangeRequest, now_ms: u64) -> impl Future<Output = Result<HeldPage, Refusal>>;
    /// Reads the requested durable pages of a key, until their total size reaches `bytes_max`. Skips pages that are
    /// missing or unreadable.
    fn read_pages(
        &self,
        key: &StorageKey,
        ids: Vec<PageId>,
        bytes_max: usize,
    ) -> impl Future<Output = Vec<(PageId, Bytes)>>;

    /// The next ids of a key's durable pages, in order. Empty only if none follows.
    fn list_pages(
        &self,
        key: &StorageKey,
        after: Option<PageId>,
        count_max: usize,
    ) -> impl Future<Output = Result<Vec<PageId>, Refusal>>;

    /// The next keys that have durable pages, or a durable [mark](PageWrite::mark), in an order of the disk's own.
    fn paged_keys(
        &self,
        only_marked: bool,
        after: Option<StorageKey>,
        count_max: usize,
    ) -> impl Future<Output = Vec<StorageKey>>;

    /// Frees the space of a wiped part in the background. `held` is how much the part held, if it was counted.
    fn reclaim_space(&self, part: StoredPart, held: Option<KeyCounts>);

    /// The free space, and how often the disk was damaged.
    fn state(&self) -> DiskState;
    /// Returns the last [`Write::Absences`] that is durable, or none if it cannot be read.
    fn absences(&self) -> Vec<(NodeId, u64)>;

    /// How much the data directory holds, as of the last sync.
    fn position(&self) -> Position;

    /// Waits until a write is durable.
    fn durable(&self, seq: WriteSeq) -> impl Future<Output = Result<(), Refusal>>;
    /// Waits until all writes so far are durable.
    fn sync(&self) -> impl Future<Output = Result<(), Refusal>>;

    /// Reads all records of a part into a [`Count`](crate::replica::storage::Count), which builds its Merkle tree.
    /// The disk rests `rest` times as long as it works.
    fn build_tree(&self, part: StoredPart, rest: u32) -> impl Future<Output = ()>;

    /// Takes, reads or drops a snapshot of the durable records. Snapshots die with the process.
    fn snapshot(&self, id: SnapshotId, call: DiskCall) -> impl Future<Output = Result<DiskAnswer, Refusal>>;

    /// Writes the layout for the next start.
    fn write_layout(&self, layout: &Arc<Layout>) -> Result<(), Refusal>;
    /// The oldest version whose binary opens the data directory.
    fn directory_version(&self) -> ProtocolVersion;
    /// Durably raises the oldest version whose binary opens the data directory.
    fn mark_directory(&self, version: ProtocolVersion) -> impl Future<Output = Result<(), Refusal>>;

    /// The nodes for which hints are stored.
    fn hint_targets(&self) -> Vec<NodeId>;
    /// Returns how much is stored in hints for the node `target`.
    fn hint_load(&self, target: NodeId) -> HintLoad;
    /// The oldest durable hints for a node with numbers above `after`. Empty if they cannot be read.
    fn load_hints(&self, target: NodeId, after: u64, count_max: usize) -> impl Future<Output = Vec<(u64, Found)>>;
    /// Writes a hint.
    fn write_hint(&self, target: NodeId, hint: &Hint) -> Result<WriteSeq, Refusal>;
    /// Removes a hint.
    fn remove_hint(&self, target: NodeId, seq: u64) -> Result<(), Refusal>;

    /// Empties the block cache, so that files are read again.
    fn clear_cache(&self) -> impl Future<Output = ()>;
    /// Checks that all files would open at the next start, and replaces damaged ones that hold no records. False if
    /// the check could not run.
    fn check_files(&self) -> impl Future<Output = bool>;
    /// Whether a file of records is known to be damaged.
    fn has_damage(&self) -> bool;
    /// Whether a damaged file may hold records of a part.
    fn is_part_damaged(&self, part: StoredPart) -> bool;
    /// Writes all records of a part again.
    fn rewrite_part(&self, part: StoredPart) -> impl Future<Output = Result<(), Refusal>>;
    /// Removes the damaged files that none of these parts needs any more.
    fn remove_damaged_files(&self, parts: &[StoredPart]) -> impl Future<Output = Result<(), Refusal>>;
}

/// The calls of a disk that wait for no sync, so that [`Storage`](crate::replica::storage::Storage) can make them under
/// its locks. The disk reports to `Storage` each record, wipe and node record that becomes durable.
pub trait Tables {
    /// Why nothing was read or written.
    type Error: Into<Refusal> + From<Refusal>;

    /// Checks that the disk takes writes.
    fn admit(&self) -> Result<(), Self::Error>;
    /// Checks that the disk has space for this change of a record.
    fn admit_change(&self, key: &StorageKey, before: &KeyRecord, after: &KeyRecord) -> Result<(), Self::Error>;
    /// Reads a key's record as of the last sync, and its size in bytes.
    fn read_record(&mut self, key: &StorageKey) -> Result<Option<(KeyRecord, usize)>, Self::Error>;
    /// Reads a key's durable record, if that is possible without waiting for the disk.
    fn read_cached(&mut self, key: &StorageKey) -> Result<Option<(KeyRecord, usize)>, NotCached>;
    /// Reads a durable page of a key, if the page exists and can be read without waiting for the disk.
    fn read_page(&mut self, key: &StorageKey, id: PageId) -> Option<Bytes>;

    /// Queues a record in place of the one before it, atomically with its pages, its changes to the index and the
    /// Merkle journal, and further `entries` of that journal. Returns its size in bytes.
    fn write_record(
        &mut self,
        key: &StorageKey,
        before_and_after: [&KeyRecord; 2],
        difference: Option<Difference>,
        entries: Vec<u8>,
        history: History,
        pages: PageWrite<'_>,
    ) -> Result<(WriteSeq, usize), Self::Error>;
    /// Queues any other write.
    fn write(&mut self, write: Write<'_>) -> Result<WriteSeq, Self::Error>;
}

/// The history that a write of a record adds in the same batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The change log gets an entry.
    pub is_logged: bool,
    /// The [`traces`] of the record's new versions.
    pub traces: traces::New,
}

/// A write that is no record and no hint.
#[derive(Clone, Copy, Debug)]
pub enum Write<'a> {
    /// The node metadata.
    Node(&'a NodeRecord),
    /// A peer's new incarnation. A full disk keeps this write in the queue.
    Peer(NodeId, Sighting),
    /// A later position of the same incarnation.
    Position(NodeId, Sighting),
    /// Writes these parts of the summary of purged tombstones, and the summary's Paxos history.
    Purged(&'a Purged, &'a BTreeSet<PartId>),
    /// Removes all records of these parts, atomically with their pages, marks, index and stored trees.
    Wipe(&'a [StoredPart]),
    /// Entries of the Merkle journal. A disk without an index keeps none.
    Tree(&'a [u8]),
    /// The Merkle journal begins with this write: earlier entries are removed.
    Checkpoint(WriteSeq),
    /// The change log of a part begins, ends or is trimmed.
    Log(StoredPart, &'a LogWrite),
    /// The change log gets an entry for a key whose record stays as it is.
    Logged(&'a StorageKey),
    /// The [`traces`] are marked or trimmed.
    Traces(&'a LogWrite),
    /// The progress of the scrub.
    Scrub(ScrubCursor),
    /// The peers that are missed, each with the microseconds of its absence.
    Absences(&'a [(NodeId, u64)]),
    /// The age of the list of users.
    UsersAge(UsersAge),
    /// How far a new replica has copied a part.
    Copy(StoredPart, &'a CopyCursor),
    /// Pages of a key, without its record. A nearly full disk accepts no new pages.
    Pages(&'a StorageKey, PageWrite<'a>),
}

/// One atomic change of the pages of a key. Each key has its own pages, even if another has equal ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct PageWrite<'a> {
    /// Pages to store. The disk may have some already.
    pub put: &'a [Arc<pages::Page>],
    /// Other pages, to delete.
    pub delete: &'a [PageId],
    /// Sets or clears the mark that the key may have pages that its record does not need.
    pub mark: Option<bool>,
}

/// The stored progress of a bulk copy. The order of the fields is part of the disk format.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CopyCursor {
    /// The ring epoch at which the part's replicas last changed. After their next change the cursor means nothing.
    pub since: RingEpoch,
    /// The last key that was copied, while more follow.
    pub after: Option<Bytes>,
    /// Whether the copy has ended.
    pub is_done: bool,
}

/// A record is not in the disk's cache, or cannot be read.
#[derive(Clone, Copy, Debug)]
pub struct NotCached;

/// The stored progress of the scrub. The order of the fields is part of the disk format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ScrubCursor {
    /// When the last scrub began, in milliseconds since 1970.
    pub began_ms: u64,
    /// The next part to scrub, or `None` if the scrub has ended.
    pub next: Option<StoredPart>,
}

/// The stored age of the list of users. The order of the fields is part of the disk format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct UsersAge {
    /// The time since a majority confirmed the node's layout.
    pub micros: u64,
    /// This machine's wall clock when the list had that age, in microseconds since 1970.
    pub wall_micros: u64,
}

/// A selection of records to read, in the byte order of their keys.
#[derive(Clone, Debug)]
pub struct Walk {
    /// The part that holds the records.
    pub part: StoredPart,
    /// Selects only keys with this prefix.
    pub prefix: Bytes,
    /// Selects only keys greater than this key.
    pub after: Option<Bytes>,
    /// Selects only keys in these leaves of the Merkle tree. The leaves are sorted.
    pub leaves: Option<Vec<u16>>,
    /// The maximum size of the page that is read.
    pub limit: PageLimit,
}

impl Walk {
    /// Selects all records of a part, from its first key on.
    #[must_use]
    pub fn over(part: StoredPart, limit: PageLimit) -> Self {
        Self { part, prefix: Bytes::new(), after: None, leaves: None, limit }
    }

    /// Whether a key has the prefix, and is in the leaves that are wanted.
    #[must_use]
    pub fn wants(&self, key: &[u8]) -> bool {
        let leaf = || quorate_anti_entropy::merkle::leaf(key);
        key.starts_with(&self.prefix) && self.leaves.as_ref().is_none_or(|leaves| leaves.binary_search(&leaf()).is_ok())
    }
}

/// The size limits of a page. A page ends when it reaches either limit.
#[derive(Clone, Copy, Debug)]
pub struct PageLimit {
    /// The maximum number of entries in the page.
    pub count: usize,
    /// The total size of the entries, in bytes.
    pub bytes: usize,
}

/// One page of entries, in the byte order of their keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Page<T> {
    /// The entries.
    pub entries: Vec<T>,
    /// Whether more entries may follow the last entry of this page.
    pub more: bool,
}

/// An event that a node reports to its [`Observer`]. `T` is the observer's trace of an operation.
#[derive(Debug)]
pub enum Event<'a, T> {
    /// The node took a branch that simulations must reach.
    Mark(Mark),

    /// A client's request that arrived at this tick has ended.
    Answered(Op, Level, Tick, Ending<'a>, &'a Detail<'a>),
    /// A write that arrived at this tick, and that this node forwarded to a replica, has ended. The replica has
    /// reported the write too.
    Forwarded(Op, Level, Tick, Ending<'a>, &'a Detail<'a>),
    /// Admission control has refused a request.
    Overloaded,
    /// A client got several siblings of a key.
    Siblings(Level),
    /// A read at `within:T` is answered alone, or is about to run at `quorum`.
    Bounded(Staleness),
    /// A page of a scan has this many keys.
    Scanned(Level, usize),
    /// A linearizable write has left a collection of this many bytes.
    Collection(usize),
    /// A weak read of this bucket was compared with all replicas.
    Compared(BucketId, Level, Freshness),
    /// A write or a scan has succeeded, at this keyspace and key, on a node that [records](crate::Settings::records).
    Recorded(BucketId, &'a [u8], Recorded),
    /// An operation of the coordinator takes a step.
    Operation(&'a mut Task<T>, Step<'a>),

    /// The replica is about to serve a request.
    Serving(&'a StorageKey, &'a ReplicaRequest),
    /// The replica has served a request. The reply may still wait for the disk.
    Served(&'a StorageKey, &'a ReplicaRequest, &'a Terms, &'a ReplicaReply),
    /// The replica has read this many records for a scan.
    RangeRead(usize),
    /// The replica is about to give a write its dot.
    Minting(&'a StorageKey, Role),
    /// The replica has given the write its dot.
    Minted(&'a StorageKey, &'a Mint, &'a Minted),

    /// New requests use the second layout in place of the first. The node is about to wipe these parts.
    LayoutSwitched(&'a Layout, &'a Arc<Layout>, &'a [StoredPart]),
    /// The replica now serves by this layout, and has wiped the parts that the layout required it to wipe.
    LayoutApplied(&'a Arc<Layout>),
    /// All operations in flight now use the applied layout, so peers may rely on that layout.
    LayoutAnnounced,
    /// A peer has said that it is about to stop.
    PeerStopping(NodeId),

    /// Anti-entropy has pulled a record of this many bytes from a peer.
    Pulled(NodeId, PartitionId, u64),
    /// Repair has pulled this number of bytes of pages from a peer.
    PagesPulled(NodeId, PartitionId, u64),
    /// This node has all the data that a peer held of these groups at the given tick.
    Synced(NodeId, &'a [Group], Tick),
    /// This node has all that a peer holds of the groups that move.
    Taken(NodeId),
    /// All replicas have seen a key's tombstone. The flag says whether the key's record is gone.
    Purged(&'a StorageKey, &'a Purge, bool),
    /// The node has removed this many hints for a peer.
    HintsRemoved(NodeId, Removed, u64),
    /// Paxos repair has decided a key.
    Finished,
    /// Recovery polls the keys of a transaction that its coordinator has not ended.
    Resolving,
}

/// Whether a read has missed a write that began before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// No replica had such a write.
    Fresh,
    /// The first write that the read missed had begun this many milliseconds earlier, if that is known.
    Stale(Option<u64>),
    /// A replica that did not answer may have such a write.
    Unverified,
}

/// A step of one operation. The [`Proposer`] is given if the operation is a proposer.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// The operation is about to handle an input.
    Input(Option<&'a Proposer>, &'a Input),
    /// The operation sends a request to a replica, which may be the local one.
    Request(Option<&'a Proposer>, NodeId, &'a ReplicaRequest),
    /// The operation has written a hint.
    HintWritten,
    /// There was no space for a hint for this node.
    HintDropped(NodeId),
    /// A proposer starts, with the ballot that the key's last one has prepared.
    ProposerStarted(&'a Proposer, Option<PreparedBallot>),
    /// A proposer gets a proposal.
    Submitted(&'a Proposer, Ticket),
    /// A proposer has decided a proposal.
    Decided(Ticket, &'a Done),
    /// A proposer has no further effects for now.
    Waiting(&'a Proposer),
    /// The operation is about to answer its caller.
    Answering,
    /// The operation has answered, and ends early because there is no memory for its background work.
    CutShort,
    /// The operation has nothing left to do.
    Ended,
}

/// The kind of a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "these are the verbs of the command line")]
pub enum Op {
    Get,
    Put,
    Delete,
    Scan,
    Cas,
    Modify,
    Commit,
}

/// Details of a request for the observer: its key, and what the request encountered.
#[derive(Clone, Copy, Debug)]
pub struct Detail<'a> {
    /// The keyspace of `key`.
    pub keyspace: BucketId,
    /// The request's key, or the prefix of a scan. For a transaction, this is the key that had a conflict, or else the
    /// first key.
    pub key: &'a [u8],
    /// The receipt that `--explain` shows.
    pub receipt: Option<&'a Receipt>,
    /// The versions that a read has found.
    pub found: Option<&'a Siblings>,
    /// The size of what a write has stored.
    pub bytes: usize,
    /// The transaction, if the request is one, and the time when it left the admission queue.
    pub transaction: Option<(&'a Transaction, Tick)>,
    /// The replica to which the request was forwarded.
    pub forwarded_to: Option<NodeId>,
}

impl<'a> Detail<'a> {
    pub(crate) fn new(keyspace: BucketId, key: &'a [u8], receipt: Option<&'a Receipt>) -> Self {
        Self { keyspace, key, receipt, found: None, bytes: 0, transaction: None, forwarded_to: None }
    }
}

/// How a request has ended.
#[derive(Clone, Copy, Debug)]
pub enum Ending<'a> {
    /// The request succeeded.
    Ok,
    /// The expectation of a compare-and-set did not hold, or a transaction was aborted.
    Conflict,
    /// The request failed.
    Failed(&'a Failure),
}

impl<'a> Ending<'a> {
    pub(crate) fn of<T>(answer: &'a Result<T, Failure>) -> Self {
        answer.as_ref().map_or_else(Self::Failed, |_| Self::Ok)
    }
}
