//! Cluster snapshots: the calls with which a backup reads all keys as of one instant.
//!
//! The client sends all calls for one snapshot to the same node. After a failure it begins another snapshot.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::api::collection::Kind;
use crate::bounded::at_most;
use crate::membership::layout::Layout;
use crate::pages::PageId;
use crate::replica::key::StoredPart;
use crate::{Body, BucketId, Level};

/// Most keys or leaves that one query names, and most keys in a replica's page.
pub const QUERY_LEN_MAX: usize = 4_096;

/// The longest time for which a node holds its commits, in microseconds.
pub const HOLD_MICROS_MAX: u64 = 2_000_000;

/// A snapshot's name, which its client draws at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotId(pub u64);

/// A client's call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotRequest {
    /// Takes the snapshot.
    Begin {
        /// The level of the snapshot. With `all`, every replica takes part. Otherwise a majority of each partition
        /// does.
        level: Level,
        /// How long a node may hold back its commits while it waits for the other nodes.
        hold_micros: u64,
    },
    /// Reads from one of [`Layout::parts`].
    Read(StoredPart, Query),
    /// Releases the snapshot.
    End,
    /// Takes a snapshot that leaves out some buckets, and needs none of their replicas.
    BeginWithout {
        /// The level of the snapshot, as in `Begin`.
        level: Level,
        /// How long a node may hold back its commits, as in `Begin`.
        hold_micros: u64,
        /// The buckets.
        buckets: Vec<BucketId>,
    },
}

/// The data to read from a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Asks for the leaves of the Merkle tree, unless their sum equals the given one.
    Sums(Option<u64>),
    /// A page of keys.
    Page(Selection),
    /// Some [pages](crate::pages) of a key's collection. Only the coordinator asks for these.
    Pages(Bytes, #[serde(deserialize_with = "at_most::<_, _, QUERY_LEN_MAX>")] Vec<PageId>),
}

/// Selects the keys of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// The keys above this key, in byte order.
    After(Option<Bytes>),
    /// The listed keys, which are in byte order.
    Keys(#[serde(deserialize_with = "at_most::<_, _, QUERY_LEN_MAX>")] Vec<Bytes>),
    /// The keys of some Merkle tree leaves, without their values, ordered by leaf and then by key.
    Leaves {
        /// The leaves, in rising order.
        #[serde(deserialize_with = "at_most::<_, _, QUERY_LEN_MAX>")]
        leaves: Vec<u16>,
        /// The key after which the page begins in the first leaf.
        after: Option<Bytes>,
    },
    /// In place of keys, the positions in one collection at which its next pieces end. Each has its piece as a value.
    Pieces {
        /// The key that was shown with an outline.
        key: Bytes,
        /// The kind of the collection, as its outline shows.
        kind: Kind,
        /// The last position so far.
        after: Option<Bytes>,
    },
}

/// The answer to a [`SnapshotRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotReply {
    /// The snapshot is taken.
    Begun {
        /// The layout under which the snapshot was taken.
        layout: Arc<Layout>,
        /// Random ids of the data directories that take part. Fingerprints of two snapshots can be compared if they
        /// share one: a new cluster of the same name uses the same dots for other values.
        directories: Vec<u64>,
    },
    /// The leaves of the Merkle tree.
    Sums(Sums),
    /// Keys with their values, oldest first. A deleted key has none. A large collection is an outline.
    Page(KeyPage<Vec<Body>>),
    /// The snapshot is released.
    Ended,
}

/// The leaves of a Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sums {
    /// The leaves have the sum that the query names.
    Unchanged,
    /// A replica has not built its tree, or its repair index.
    Unknown,
    /// The leaves whose sum is not 0. A leaf has no sum if replicas differ in that leaf, or a write to the leaf was
    /// under way.
    Leaves(Vec<(u16, Option<u64>)>),
}

/// The first keys of a [`Selection`] that have a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage<T> {
    /// The keys.
    pub keys: Vec<SnapshotKey<T>>,
    /// Whether more may follow the last one. If so, the page is not empty.
    pub more: bool,
}

/// One key of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotKey<T> {
    /// The key.
    pub key: Bytes,
    /// The key's leaf in the Merkle tree.
    pub leaf: u16,
    /// The key's fingerprint; none if replicas differ. If the fingerprint comes with values, every snapshot with this
    /// fingerprint has the same values, until they expire.
    pub print: Option<u64>,
    /// The key's content.
    pub content: T,
}

impl SnapshotReply {
    /// Returns the approximate size of the reply, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Page(page) => page.bytes(|values| values.iter().filter_map(Body::value).map(Bytes::len).sum()),
            Self::Sums(Sums::Leaves(leaves)) => size_of_val(&leaves[..]),
            Self::Begun { .. } | Self::Sums(_) | Self::Ended => 0,
        }
    }
}

impl<T> KeyPage<T> {
    /// Returns the total size of the page's keys and their contents, in bytes.
    pub fn bytes(&self, of_content: impl Fn(&T) -> usize) -> usize {
        self.keys.iter().map(|it| it.key.len() + of_content(&it.content)).sum()
    }
}
