//! The index of a backup: the fingerprint of each key, by the leaves of the nodes' Merkle trees.
//!
//! The next backup compares it with the cluster to find what has changed. A restore does not need it.
//!
//! ```text
//!   root: parts --> 64 branches --> 64 leaves --> keys with their fingerprints
//! ```
//!
//! It is a copy-on-write tree. Its blocks lie in *packs*, and a link names a range of bytes in one. So a backup reads
//! and writes only the blocks above the keys that have changed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_protocol::replica::key::StoredPart;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::BackupError;
use super::archive::{Archive, Pack};
use super::layers::{PAGE_BYTES, Sum};

/// Leaves of a branch.
const BRANCH_LEAVES: u16 = 64;

/// Blocks of one part that are read at a time.
const READS_AT_ONCE: usize = 8;

/// What a manifest says of its index.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Index {
    /// The data directories that it was read from.
    pub(super) directories: BTreeSet<u64>,
    pub(super) packs: Vec<Pack>,
    root: Option<Link>,
}

/// Where a block lies.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Link {
    /// Of the fingerprints below it, if all are known.
    sum: Option<u64>,
    pack: usize,
    offset: u64,
    bytes: u64,
    checksum: u64,
}

/// What the layers hold of a key.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Indexed {
    pub(super) print: Option<u64>,
    /// Of its values.
    pub(super) sum: Sum,
}

pub(super) type Root = BTreeMap<StoredPart, Link>;
type Links = BTreeMap<u16, Link>;

/// The blocks of one part that differ from the cluster.
#[derive(Default)]
pub(super) struct Subtree {
    top: Links,
    branches: BTreeMap<u16, Links>,
    pub(super) leaves: BTreeMap<u16, BTreeMap<Bytes, Indexed>>,
}

/// The sum of the fingerprints below a link that may be absent.
pub(super) fn sum_of(link: Option<&Link>) -> Option<u64> {
    link.map_or(Some(0), |link| link.sum)
}

fn total(mut sums: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    sums.try_fold(0, |total: u64, sum| Some(total.wrapping_add(sum?)))
}

impl Index {
    pub(super) async fn root(&self, archive: &Archive) -> Result<Root, BackupError> {
        self.block(archive, self.root).await
    }

    /// Reads the leaves of a part whose sums differ from `now`.
    pub(super) async fn differing(
        &self,
        archive: &Archive,
        part: Option<Link>,
        now: &BTreeMap<u16, Option<u64>>,
    ) -> Result<Subtree, BackupError> {
        let differs = |link: Option<&Link>, sum: Option<u64>| sum.is_none() || sum != sum_of(link);
        let below = |branch: u16| now.range(branch * BRANCH_LEAVES..=branch * BRANCH_LEAVES + (BRANCH_LEAVES - 1));
        let top: Links = self.block(archive, part).await?;
        let mut wanted: BTreeSet<u16> = top.keys().copied().chain(now.keys().map(|it| it / BRANCH_LEAVES)).collect();
        wanted.retain(|branch| differs(top.get(branch), total(below(*branch).map(|(_, sum)| *sum))));
        let branches: BTreeMap<u16, Links> = self.blocks(archive, &top, wanted).await?;
        let links: Links = branches.values().flatten().map(|(leaf, link)| (*leaf, *link)).collect();
        let theirs = branches.keys().flat_map(|branch| below(*branch)).map(|(leaf, _)| leaf);
        let mut wanted: BTreeSet<u16> = links.keys().chain(theirs).copied().collect();
        wanted.retain(|leaf| differs(links.get(leaf), now.get(leaf).copied().unwrap_or(Some(0))));
        Ok(Subtree { leaves: self.blocks(archive, &links, wanted).await?, top, branches })
    }

    async fn blocks<T: DeserializeOwned + Default>(
        &self,
        archive: &Archive,
        links: &Links,
        wanted: BTreeSet<u16>,
    ) -> Result<BTreeMap<u16, T>, BackupError> {
        let read = |at| async move { Ok((at, self.block(archive, links.get(&at).copied()).await?)) };
        stream::iter(wanted).map(read).buffer_unordered(READS_AT_ONCE).try_collect().await
    }

    async fn block<T: DeserializeOwned + Default>(
        &self,
        archive: &Archive,
        link: Option<Link>,
    ) -> Result<T, BackupError> {
        let Some(Link { pack, offset, bytes, checksum, .. }) = link else { return Ok(T::default()) };
        let unlisted = || BackupError::DamagedIndex { file: format!("pack {pack}"), what: "missing" };
        let pack = self.packs.get(pack).ok_or_else(unlisted)?;
        let block = archive.pack_range(pack, offset..offset.saturating_add(bytes)).await?;
        let decoded = (xxh3_64(&block) == checksum).then(|| postcard::from_bytes(&block).ok());
        decoded.flatten().ok_or_else(|| pack.damaged("damaged"))
    }
}

/// Adds blocks to an index.
pub(super) struct Writer {
    archive: Archive,
    backup: u32,
    pub(super) index: Index,
    pub(super) root: Root,
    is_changed: bool,
    /// The pack that is being filled.
    pack: Vec<u8>,
}

impl Writer {
    pub(super) async fn new(archive: &Archive, backup: u32, index: Index) -> Result<Self, BackupError> {
        let root = index.root(archive).await?;
        Ok(Self { archive: archive.clone(), backup, index, root, is_changed: false, pack: Vec::new() })
    }

    /// Replaces some blocks of a part. They can be read after [`Writer::flush`].
    pub(super) async fn write(&mut self, part: StoredPart, subtree: Subtree) -> Result<(), BackupError> {
        let Subtree { mut top, mut branches, leaves } = subtree;
        for (leaf, keys) in leaves {
            set(branches.entry(leaf / BRANCH_LEAVES).or_default(), leaf, self.add(&keys, |key| key.print));
            if self.pack.len() >= PAGE_BYTES {
                self.end_pack().await?;
            }
        }
        for (branch, links) in branches {
            set(&mut top, branch, self.add(&links, |link| link.sum));
        }
        let link = self.add(&top, |link| link.sum);
        set(&mut self.root, part, link);
        self.is_changed = true;
        Ok(())
    }

    /// Stores all blocks so far.
    pub(super) async fn flush(&mut self) -> Result<Index, BackupError> {
        if std::mem::take(&mut self.is_changed) {
            self.index.root = self.add(&self.root.clone(), |link| link.sum);
            self.end_pack().await?;
        }
        Ok(self.index.clone())
    }

    /// Appends a block, unless it is empty.
    fn add<K: Ord + Serialize, V: Serialize>(
        &mut self,
        block: &BTreeMap<K, V>,
        sum: fn(&V) -> Option<u64>,
    ) -> Option<Link> {
        block.first_key_value()?;
        let (encoded, offset) = (postcard::to_stdvec(block).expect("a map has a length"), self.pack.len() as u64);
        self.pack.extend_from_slice(&encoded);
        let (sum, pack) = (total(block.values().map(sum)), self.index.packs.len());
        Some(Link { sum, pack, offset, bytes: encoded.len() as u64, checksum: xxh3_64(&encoded) })
    }

    async fn end_pack(&mut self) -> Result<(), BackupError> {
        if !self.pack.is_empty() {
            self.index.packs.push(self.archive.add_pack(self.backup, std::mem::take(&mut self.pack).into()).await?);
        }
        Ok(())
    }
}

fn set<K: Ord>(links: &mut BTreeMap<K, Link>, at: K, link: Option<Link>) {
    match link {
        Some(link) => links.insert(at, link),
        None => links.remove(&at),
    };
}
