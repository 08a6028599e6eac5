//! The index of a backup: the fingerprint of each key, by the leaves of the nodes' Merkle trees.
//!
//! The next backup compares the index with the cluster to find what has changed. In the tree below, a *part* is one
//! bucket's keys in one partition. A restore does not need the index.
//!
//! ```text
//!   root: parts --> 64 branches --> 64 leaves --> keys with their fingerprints
//! ```
//!
//! The index is a copy-on-write tree. Its blocks lie in files called *packs*, and a link names a range of bytes in one
//! pack. So a backup reads and writes only the blocks above the keys that have changed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_protocol::replica::key::StoredPart;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::layers::{PAGE_BYTES, Sum};
use crate::manifest::Pack;
use crate::{Archive, ArchiveError};

/// Leaves of a branch.
const BRANCH_LEAVES: u16 = 64;

/// Blocks of one part that are read at a time.
const READS_AT_ONCE: usize = 8;

/// A manifest's description of the backup's index.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Index {
    /// The data directories that the backup was read from.
    pub directories: BTreeSet<u64>,
    pub(crate) packs: Vec<Pack>,
    root: Option<Link>,
}

/// The location of a block of the index.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Link {
    /// The sum of the fingerprints below this link, if all are known.
    sum: Option<u64>,
    pack: usize,
    offset: u64,
    bytes: u64,
    checksum: u64,
}

/// The index entry of a key, which summarises what the layers hold of the key.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Indexed {
    pub(crate) print: Option<u64>,
    /// The sum of the key's values.
    pub(crate) sum: Sum,
}

pub(crate) type Root = BTreeMap<StoredPart, Link>;
type Links = BTreeMap<u16, Link>;

/// The blocks of one part that differ from the cluster.
#[derive(Default)]
pub(crate) struct Subtree {
    top: Links,
    branches: BTreeMap<u16, Links>,
    pub(crate) leaves: BTreeMap<u16, BTreeMap<Bytes, Indexed>>,
}

/// The sum of the fingerprints below a link that may be absent.
pub(crate) fn sum_of(link: Option<&Link>) -> Option<u64> {
    link.map_or(Some(0), |link| link.sum)
}

fn total(mut sums: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    sums.try_fold(0, |total: u64, sum| Some(total.wrapping_add(sum?)))
}

impl Index {
    pub(crate) async fn root(&self, archive: &Archive) -> Result<Root, ArchiveError> {
        self.block(archive, self.root).await
    }

    /// Reads the leaves of a part whose sums differ from `now`.
    pub(crate) async fn differing(
        &self,
        archive: &Archive,
        part: Option<Link>,
        now: &BTreeMap<u16, Option<u64>>,
    ) -> Result<Subtree, ArchiveError> {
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

    /// Copies the live blocks that backups from `first` on have written into new packs. A block links only to its own
    /// pack or to earlier ones, so no other block is read.
    pub(crate) async fn compact(&self, archive: &Archive, first: u32, backup: u32) -> Result<Self, ArchiveError> {
        let kept = self.packs.partition_point(|pack| pack.backup < first);
        let moved = |links: &Links| links.iter().filter(|(_, link)| link.pack >= kept).map(|(at, _)| *at).collect();
        let mut writer = Writer::new(archive, backup, self.clone()).await?;
        writer.index.packs.truncate(kept);
        writer.is_changed = kept < self.packs.len();
        for (part, link) in writer.root.clone().into_iter().filter(|(_, link)| link.pack >= kept) {
            let top: Links = self.block(archive, Some(link)).await?;
            let branches: BTreeMap<u16, Links> = self.blocks(archive, &top, moved(&top)).await?;
            let links: Links = branches.values().flatten().map(|(leaf, link)| (*leaf, *link)).collect();
            let leaves = self.blocks(archive, &links, moved(&links)).await?;
            writer.write(part, Subtree { top, branches, leaves }).await?;
        }
        writer.flush().await
    }

    async fn blocks<T: DeserializeOwned + Default>(
        &self,
        archive: &Archive,
        links: &Links,
        wanted: BTreeSet<u16>,
    ) -> Result<BTreeMap<u16, T>, ArchiveError> {
        let read = |at| async move { Ok((at, self.block(archive, links.get(&at).copied()).await?)) };
        stream::iter(wanted).map(read).buffer_unordered(READS_AT_ONCE).try_collect().await
    }

    async fn block<T: DeserializeOwned + Default>(
        &self,
        archive: &Archive,
        link: Option<Link>,
    ) -> Result<T, ArchiveError> {
        let Some(Link { pack, offset, bytes, checksum, .. }) = link else { return Ok(T::default()) };
        let unlisted = || ArchiveError::DamagedIndex { file: format!("pack {pack}"), what: "missing" };
        let pack = self.packs.get(pack).ok_or_else(unlisted)?;
        let block = archive.pack_range(pack, offset..offset.saturating_add(bytes)).await?;
        let decoded = (xxh3_64(&block) == checksum).then(|| postcard::from_bytes(&block).ok());
        decoded.flatten().ok_or_else(|| pack.damaged("damaged"))
    }
}

/// Adds blocks to an index.
pub(crate) struct Writer {
    archive: Archive,
    backup: u32,
    pub(crate) index: Index,
    pub(crate) root: Root,
    is_changed: bool,
    /// The pack that is being filled.
    pack: Vec<u8>,
}

impl Writer {
    pub(crate) async fn new(archive: &Archive, backup: u32, index: Index) -> Result<Self, ArchiveError> {
        let root = index.root(archive).await?;
        Ok(Self { archive: archive.clone(), backup, index, root, is_changed: false, pack: Vec::new() })
    }

    /// Replaces some blocks of a part. They can be read after [`Writer::flush`].
    pub(crate) async fn write(&mut self, part: StoredPart, subtree: Subtree) -> Result<(), ArchiveError> {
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
    pub(crate) async fn flush(&mut self) -> Result<Index, ArchiveError> {
        if std::mem::take(&mut self.is_changed) {
            self.index.root = self.add(&self.root.clone(), |link| link.sum);
            self.end_pack().await?;
        }
        Ok(self.index.clone())
    }

    /// Appends a block to the pack and returns the link to it, unless the block is empty.
    fn add<K: Ord + Serialize, V: Serialize>(
        &mut self,
        block: &BTreeMap<K, V>,
        sum: fn(&V) -> Option<u64>,
    ) -> Option<Link> {
        block.first_key_value()?;
        let (encoded, offset) = (postcard::to_vec(block).expect("a map has a length"), self.pack.len() as u64);
        self.pack.extend_from_slice(&encoded);
        let (sum, pack) = (total(block.values().map(sum)), self.index.packs.len());
        Some(Link { sum, pack, offset, bytes: encoded.len() as u64, checksum: xxh3_64(&encoded) })
    }

    async fn end_pack(&mut self) -> Result<(), ArchiveError> {
        if !self.pack.is_empty() {
            self.index.packs.push(self.archive.add_pack(self.backup, std::mem::take(&mut self.pack)).await?);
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
