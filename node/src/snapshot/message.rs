//! Snapshot messages: what the coordinator asks of a replica, and what a replica asks of its disk.

use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::merkle::{leaf, print};
use quorate_protocol::api::snapshot::{KeyPage, QUERY_LEN_MAX, Query, Selection, SnapshotKey, Sums};
use quorate_protocol::pages::{Page, PageId};
use quorate_protocol::paxos::Accepted;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::{KeyRecord, Siblings};
use quorate_ring::RingEpoch;
use serde::{Deserialize, Serialize};

use crate::replica::pages::paged_bytes;

/// Most bytes of a page that has several keys.
const PAGE_BYTES: usize = 1 << 20;

/// Bytes after which a disk adds no further page of a collection to its answer.
pub const PAGES_BYTES: usize = 2 << 20;

/// A node's tick at a freeze. The tick tells this snapshot from one that a repeated request takes later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrozenAt(pub u64);

/// The coordinator's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Hold your commits, and take a snapshot.
    Freeze {
        /// The ring epoch by which the coordinator counts replicas.
        epoch: RingEpoch,
        /// Release the snapshot after this time, unless it was thawed.
        hold_micros: u64,
    },
    /// Resume commits. The replica refuses if it has already resumed them too early.
    Thaw(FrozenAt),
    /// Read from the snapshot.
    Read(FrozenAt, StoredPart, Query),
    /// Keep the snapshot for another lease.
    Renew,
    /// Drop the snapshot, and commit again.
    Release,
}

/// A replica's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The response to a request that asks for no data.
    Done,
    /// The node holds its commits.
    Frozen(Frozen),
    /// The leaves of the replica's Merkle tree.
    Sums(Sums),
    /// A page of the replica's records.
    Page(KeyPage<Stored>),
    /// Some of the requested pages of a collection.
    Pages(Vec<Arc<Page>>),
}

/// A node's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frozen {
    /// The time when the snapshot was requested.
    pub at: FrozenAt,
    /// The random id of the node's data directory.
    pub directory: u64,
    /// The parts for which the node counts as a replica.
    pub parts: Vec<StoredPart>,
}

/// The fields of a record that recovery needs. They are empty in a page of fingerprints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// The eventual view, unless it equals the versions of the accepted state.
    pub eventual: Option<Siblings>,
    /// The last accepted Paxos state.
    pub accepted: Option<Arc<Accepted>>,
}

/// A call of [`Disk::snapshot`](crate::env::Disk::snapshot).
#[derive(Clone, Debug)]
pub enum DiskCall {
    /// Stops making writes durable, and takes a snapshot of the writes that are durable.
    Freeze,
    /// Resumes making writes durable. Fails if the disk has already resumed since the freeze.
    Thaw,
    /// Reads a page from the snapshot.
    Read(StoredPart, Selection),
    /// Reads those of a key's pages that the snapshot has, up to [`PAGES_BYTES`].
    Pages(StorageKey, Vec<PageId>),
    /// Drops the snapshot, and thaws.
    Release,
}

/// The result of a [`DiskCall`].
#[derive(Clone, Debug)]
pub enum DiskAnswer {
    /// The answer to a call that asks for no data.
    Done,
    /// The random id of the data directory.
    Frozen(u64),
    /// A page of keys with their records.
    Page(KeyPage<Stored>),
    /// The pages of a collection.
    Pages(Vec<Arc<Page>>),
}

/// A page that a disk fills.
#[derive(Debug, Default)]
pub struct PageBuilder {
    page: KeyPage<Stored>,
    bytes: usize,
}

impl Response {
    /// Returns the approximate size of the response in bytes, for the kinds that can be large.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Page(page) => page.bytes(Stored::bytes),
            Self::Pages(pages) => pages.iter().map(|page| page.bytes().len()).sum(),
            Self::Done | Self::Frozen(_) | Self::Sums(_) => 0,
        }
    }
}

impl Stored {
    fn bytes(&self) -> usize {
        self.eventual.as_ref().map_or(0, Siblings::bytes) + self.accepted.as_ref().map_or(0, |it| it.state.bytes())
    }
}

impl PageBuilder {
    /// Adds the next record. Returns false if the page ends before this record.
    pub fn record(&mut self, key: &[u8], record: KeyRecord) -> bool {
        // The coordinator adds the entries.
        self.bytes += record.roots().next().map_or(0, |_| paged_bytes(&record).min(PAGE_BYTES));
        let (print, accepted) = (print(key, &record), record.paxos.accepted);
        let eventual =
            Some(record.eventual).filter(|it| accepted.as_ref().is_none_or(|last| last.state.siblings != *it));
        self.push(key, print, Stored { eventual, accepted })
    }

    /// Adds the next fingerprint. Returns false if the page ends before this fingerprint.
    pub fn print(&mut self, key: &[u8], print: u64) -> bool {
        self.push(key, print, Stored::default())
    }

    fn push(&mut self, key: &[u8], print: u64, content: Stored) -> bool {
        let KeyPage { keys, more } = &mut self.page;
        self.bytes += key.len() + content.bytes();
        *more = keys.len() >= QUERY_LEN_MAX || (self.bytes > PAGE_BYTES && !keys.is_empty());
        // A record without a fingerprint has only a promise.
        if !*more && print != 0 {
            keys.push(SnapshotKey { key: Bytes::copy_from_slice(key), leaf: leaf(key), print: Some(print), content });
        }
        !*more
    }

    /// The answer with this page.
    #[must_use]
    pub fn finish(self) -> DiskAnswer {
        DiskAnswer::Page(self.page)
    }
}
