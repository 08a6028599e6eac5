//! What a node's [`tasks`](crate::task) ask of whoever runs them: the server, or the simulator.
//!
//! A [`Runtime`] gives time, messages and threads, a [`Storage`] gives a disk. Neither decides anything.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::tombstones::{PartId, Purge, Purged};
use quorate_anti_entropy::{Found, Hint, MerkleTrees, Removed};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::membership::layout::{Group, Layout};
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::replica::{Refusal, ReplicaRequest};
use quorate_protocol::{BucketId, KeyRecord, Options, ProtocolVersion, Tick};
use quorate_ring::{NodeId, PartitionId, PlacementError, PreferenceList, Ring, RingEpoch};

use crate::coordinator::NoAnswer;
use crate::coordinator::request::{Good, Request};
use crate::message::{Answer, Question, RangeRequest};
use crate::reconfiguration::layout::LearnError;
use crate::replica::Served;
use crate::replica::host::{Host, WriteSeq};
use crate::replica::records::Records;
use crate::service::scan::page::HeldPage;
use crate::task::Tasks;

/// One process of a node.
pub trait Runtime {
    /// Its disk.
    type Storage: Storage;

    /// This node.
    fn me(&self) -> NodeId;
    /// How to behave.
    fn options(&self) -> Options;
    /// What its tasks share.
    fn tasks(&self) -> &Tasks;
    /// Its disk.
    fn storage(&self) -> &Self::Storage;
    /// Tells whoever watches: metrics and the log, or the judge of a simulated run.
    fn report(&self, event: Event<'_>);

    /// The current tick.
    fn now(&self) -> Tick;
    /// The time of day, in milliseconds since 1970.
    fn now_ms(&self) -> u64;
    /// The earliest that the time of day can be.
    fn earliest_ms(&self) -> u64;
    /// The latest that it can be.
    fn latest_ms(&self) -> u64;
    /// Waits until it is so late.
    fn sleep_until(&self, at: Tick) -> impl Future<Output = ()>;
    /// Lets other work of the process run.
    fn give_way(&self) -> impl Future<Output = ()>;

    /// Whether the node serves: its peers must accept its data directory.
    ///
    /// # Errors
    /// Why it does not.
    fn serves(&self) -> Result<(), Refusal>;
    /// Whether all others of these nodes have accepted this process.
    fn is_accepted_by(&self, nodes: &PreferenceList) -> bool;
    /// The other members.
    fn peers(&self) -> Vec<NodeId>;
    /// Whether a node answers. This one always does.
    fn is_up(&self, node: NodeId) -> bool;
    /// Some nodes in the order in which to ask them.
    fn preferred(&self, nodes: BTreeSet<NodeId>) -> Vec<NodeId>;
    /// See [`Contact::is_made_up`](crate::membership::failure_detector::Contact::is_made_up).
    fn is_made_up(&self, peer: NodeId) -> bool;
    /// See [`Contact::compared`](crate::membership::failure_detector::Contact::compared).
    fn compared(&self, peer: NodeId, began: Tick);
    /// See [`Contact::stopping`](crate::membership::failure_detector::Contact::stopping).
    fn stopping(&self, peer: NodeId, run: IncarnationId);
    /// The newest protocol version that both this node and another one speak, if that one is up.
    fn version_with(&self, node: NodeId) -> Option<ProtocolVersion>;
    /// The versions of this node's binary and data directory.
    fn versions(&self) -> Versions;
    /// Writes into the data directory, synced, that no binary below this version may open it.
    fn mark_directory(&self, version: ProtocolVersion) -> impl Future<Output = Result<(), Refusal>>;
    /// Waits until a peer may have come up or gone down, or a hint may have been kept for it.
    fn news_of(&self, peer: NodeId) -> impl Future<Output = ()>;
    /// Asks a peer, and waits for so many microseconds. The peer learns this node's layout before it answers, and this
    /// node learns the peer's.
    fn ask(&self, peer: NodeId, question: Question, micros: u64) -> impl Future<Output = Result<Answer, NoAnswer>>;

    /// The layout in force.
    fn layout(&self) -> Arc<Layout>;
    /// The ring epoch that everything here goes by. It follows that of the layout with [`Runtime::announce_layout`].
    fn epoch(&self) -> RingEpoch;
    /// Where everything belongs by the layout in force, if that is still this one. Without a ring no move begins by
    /// itself.
    fn ring(&self, layout: &Layout) -> Option<Arc<Ring>>;
    /// Where the record of a key lies.
    fn locate(&self, bucket: BucketId, key: &[u8]) -> StorageKey;
    /// What this node is to a part, if there is such a part.
    fn partition(&self, part: StoredPart) -> Option<PartitionRecord>;
    /// While this is held, [`Runtime::switch`] does not return.
    fn pin_layout(&self) -> impl Sized;
    /// Whether keys can be placed by a layout.
    ///
    /// # Errors
    /// Why not.
    fn check_layout(&self, layout: &Layout) -> Result<(), PlacementError>;
    /// Runs [`put_in_force`](crate::reconfiguration::layout::put_in_force) to its end, also if the caller stops waiting.
    fn learn(&self, layout: Arc<Layout>) -> impl Future<Output = Result<(), LearnError>>;
    /// Places keys by a checked layout, and waits until nothing is done any more by the one before. The node is a
    /// stranger to the parts that it is `dropping`.
    fn switch(&self, layout: &Arc<Layout>, dropping: &[StoredPart]) -> impl Future<Output = ()>;
    /// Keeps connections to the members of the layout in force, and asks only them to accept this process.
    fn meet_members(&self);
    /// Has the operations under way go on by the layout in force.
    fn move_operations(&self);
    /// Tells peers from now on that everything here goes by the layout in force.
    fn announce_layout(&self);
    /// Has those who follow keys, or wait for a layout, look again.
    fn wake_followers(&self);

    /// Asks this node's replica. A hint is acknowledged only when it is durable, in any bucket.
    fn serve(&self, bucket: BucketId, key: &[u8], request: &ReplicaRequest, is_hint: bool) -> Served;
    /// Has this node's coordinator serve a read, or a change by consensus.
    fn coordinate(&self, request: Request<StorageKey>) -> impl Future<Output = Result<Good, Failure>>;

    /// Reads one page of durable records. `pick` says what is kept of each, if anything, and how many bytes that takes.
    fn walk<T: Send + 'static>(
        &self,
        walk: Walk,
        pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
    ) -> impl Future<Output = Result<Page<T>, Refusal>>;
    /// Reads the first durable records of a range.
    fn range(&self, request: RangeRequest) -> impl Future<Output = Result<HeldPage, Refusal>>;
    /// Counts the records of a part into its hash tree, unless they cannot be read.
    fn count(&self, part: StoredPart) -> impl Future<Output = ()>;
    /// Drops all records of some parts, durably.
    fn drop_parts(&self, parts: &[StoredPart]) -> impl Future<Output = Result<(), Refusal>>;
    /// Has the disk give back the space of records that were removed.
    fn reclaim(&self) -> impl Future<Output = ()>;
}

/// A node's disk. Writes become durable in their order. An error says why nothing was done.
pub trait Storage {
    /// Why records cannot be read or written.
    type Error;
    /// What records are read from and written to.
    type Host<'a>: Host<Error = Self::Error>;

    /// Works on the record of a key. Nobody else does meanwhile.
    fn with_record<T>(
        &self,
        key: &StorageKey,
        work: impl FnOnce(&mut Records, &mut Self::Host<'_>) -> Result<T, Self::Error>,
    ) -> Result<T, Refusal>;
    /// Looks at the hash trees. Writes wait meanwhile.
    fn with_trees<T>(&self, look: impl FnOnce(&MerkleTrees) -> T) -> T;
    /// Looks at what is remembered of purged keys.
    fn with_purged<T>(&self, look: impl FnOnce(&Purged) -> T) -> T;
    /// Changes it, and writes the parts that `change` returns.
    fn change_purged(&self, change: impl FnOnce(&mut Purged) -> BTreeSet<PartId>) -> Result<(), Refusal>;
    /// Writes the layout that the next start is to find.
    fn write_layout(&self, layout: &Arc<Layout>) -> Result<(), Refusal>;
    /// See [`Ledger::expect_promises`](crate::replica::metadata::Ledger::expect_promises).
    fn expect_promises(&self, epoch: RingEpoch);

    /// The nodes for which hints are kept.
    fn hint_targets(&self) -> Vec<NodeId>;
    /// The oldest durable hints for a node whose numbers are above `after`. None if they cannot be read.
    fn load_hints(&self, target: NodeId, after: u64, count_max: usize) -> Vec<(u64, Found)>;
    /// Writes a hint.
    fn write_hint(&self, target: NodeId, hint: &Hint) -> Result<WriteSeq, Refusal>;
    /// Removes a hint.
    fn remove_hint(&self, target: NodeId, seq: u64) -> Result<(), Refusal>;

    /// Whether a damaged file may hold records of a part.
    fn is_part_damaged(&self, part: StoredPart) -> bool;
    /// The last write that was made.
    fn last_write(&self) -> WriteSeq;
    /// Waits until a write is durable.
    fn durable(&self, seq: WriteSeq) -> impl Future<Output = Result<(), Refusal>>;
    /// Waits until all writes so far are.
    fn sync(&self) -> impl Future<Output = Result<(), Refusal>> {
        self.durable(self.last_write())
    }
}

/// Which records to read, in the byte order of their keys.
#[derive(Clone, Debug)]
pub struct Walk {
    /// Where they lie.
    pub part: StoredPart,
    /// Only keys that begin so.
    pub prefix: Bytes,
    /// Only keys above this one.
    pub after: Option<Bytes>,
    /// Only keys in these leaves of the hash tree, which are in order.
    pub leaves: Option<Vec<u16>>,
    /// How many.
    pub limit: PageLimit,
}

impl Walk {
    /// All of a part, from its first key on.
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

/// A page ends when it has reached one of these.
#[derive(Clone, Copy, Debug)]
pub struct PageLimit {
    /// Entries.
    pub count: usize,
    /// Their bytes.
    pub bytes: usize,
}

/// Some entries, in the byte order of their keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Page<T> {
    /// The entries.
    pub entries: Vec<T>,
    /// True when there may be more above the last one.
    pub more: bool,
}

/// What a task has done.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A branch was taken.
    Mark(Mark),
    /// Keys are placed by this layout from now on.
    Switched(&'a Arc<Layout>),
    /// A record of so many bytes was taken from a peer.
    Pulled(NodeId, PartitionId, u64),
    /// This node has all that a peer held of these groups at that time.
    Compared(NodeId, &'a [Group], Tick),
    /// All that a peer holds of what moves is here, and everybody is told.
    Taken(NodeId),
    /// All homes have seen a key deleted, and that is noted. True if its record is gone.
    Purged(&'a StorageKey, &'a Purge, bool),
    /// So many hints for a node are not kept any more.
    HintsRemoved(NodeId, Removed, u64),
    /// A key that was left undecided is decided.
    Finished,
    /// The keys of a transaction are polled, because its coordinator has not ended it.
    Settling,
}
