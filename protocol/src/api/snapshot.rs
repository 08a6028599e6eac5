//! Cluster snapshots: the calls with which a backup reads all keys as of one instant. Since version 19.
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
        /// With `all`, every replica takes part. Otherwise a majority of each partition does.
        level: Level,
        /// How long a node may hold its commits while it waits for the others.
        hold_micros: u64,
    },
    /// Reads from one of [`Layout::parts`].
    Read(StoredPart, Query),
    /// Releases the snapshot.
    End,
    /// From cluster version 20 on: takes a snapshot that lacks some buckets, and needs none of their replicas.
    BeginWithout {
        /// As in `Begin`.
        level: Level,
        /// As in `Begin`.
        hold_micros: u64,
        /// The buckets.
        buckets: Vec<BucketId>,
    },
}

/// What to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The leaves of the Merkle tree, unless this is their sum.
    Sums(Option<u64>),
    /// A page of keys.
    Page(Selection),
    /// Some [pages](crate::pages) of a key's collection. Only the coordinator asks for these.
    Pages(Bytes, #[serde(deserialize_with = "at_most::<_, _, QUERY_LEN_MAX>")] Vec<PageId>),
}

/// Which keys a page has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// Those above this key, in byte order.
    After(Option<Bytes>),
    /// These, which are in byte order.
    Keys(#[serde(deserialize_with = "at_most::<_, _, QUERY_LEN_MAX>")] Vec<Bytes>),
    /// Those of some leaves, without their values, by leaf and then by key.
    Leaves {
        /// In rising order.
        #[serde(deserialize_with = "at_most::<_, _, QUERY_LEN_MAX>")]
        leaves: Vec<u16>,
        /// Of the first leaf, only the keys above this one.
        after: Option<Bytes>,
    },
    /// In place of keys, the positions in one collection at which its next pieces end. Each has its piece as a value.
    Pieces {
        /// The key that was shown with an outline.
        key: Bytes,
        /// The kind of that outline.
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
        /// The layout by which it was taken.
        layout: Arc<Layout>,
        /// Random ids of the data directories that take part. Fingerprints of two snapshots can be compared if they
        /// share one: a new cluster of the same name uses the same dots for other values.
        directories: Vec<u64>,
    },
    /// The leaves.
    Sums(Sums),
    /// Keys with their values, oldest first. A deleted key has none. A large collection is an outline.
    Page(KeyPage<Vec<Body>>),
    /// The snapshot is released.
    Ended,
}

/// The leaves of a Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sums {
    /// They have the sum that the query names.
    Unchanged,
    /// A replica has not built its tree, or its repair index.
    Unknown,
    /// Those that are not 0. A leaf has no sum if replicas differ in it, or a write to it was under way.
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
    /// Its leaf in the Merkle tree.
    pub leaf: u16,
    /// Its fingerprint; none if replicas differ. If it comes with values, every snapshot with this fingerprint has the
    /// same values, until they expire.
    pub print: Option<u64>,
    /// What it holds.
    pub content: T,
}

impl SnapshotReply {
    /// Roughly how many bytes it takes.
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
    /// The bytes of its keys and their contents.
    pub fn bytes(&self, of_content: impl Fn(&T) -> usize) -> usize {
        self.keys.iter().map(|it| it.key.len() + of_content(&it.content)).sum()
    }
}
