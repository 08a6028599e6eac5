//! One pass of a backup: compares a snapshot of the cluster with the backup's layers so far, and adds a layer with the
//! keys that differ.
//!
//! **Invariant.** In each manifest that a pass leaves, the index says for each key what the layers hold. So a pass may
//! end anywhere, and the next one goes on with another snapshot. After a complete pass the layers equal its snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use quorate_protocol::Body;
use quorate_protocol::api::snapshot::{KeyPage, QUERY_LEN_MAX, Selection, SnapshotKey, Sums};
use quorate_protocol::replica::key::StoredPart;
use tokio::time::Instant;

use crate::index::{self, Indexed, Subtree, sum_of};
use crate::layers::{self, Entry, Sum};
use crate::{Archive, ArchiveError, Manifest, Progress, collections};

/// Parts whose sums are asked for at a time. Sums are small, and most parts have not changed.
const SUMS_AT_ONCE: usize = 64;

/// Changed parts that are compared at a time. Each holds a page of values in memory.
const PARTS_AT_ONCE: usize = 4;

/// Keys that one query names.
const KEYS_AT_ONCE: usize = QUERY_LEN_MAX / 4;

/// The time until the first draft is saved. The interval then doubles, up to `DRAFT_AFTER_MAX`.
const DRAFT_AFTER_MIN: Duration = Duration::from_secs(2);
const DRAFT_AFTER_MAX: Duration = Duration::from_secs(30);

/// A snapshot of all keys of a cluster, as of one instant.
pub trait Source {
    /// The reason why the snapshot can no longer be read.
    type Error;

    /// Returns the data directories that the snapshot is read from.
    fn directories(&self) -> &[u64];

    /// Returns all parts: each bucket in each partition.
    fn parts(&self) -> impl Iterator<Item = StoredPart>;

    /// The sums of a part's leaves, unless their total is the `known` one.
    fn sums(&self, part: StoredPart, known: Option<u64>) -> impl Future<Output = Result<Sums, Self::Error>>;

    /// Returns a page of the selected keys of a part.
    fn page(
        &self,
        part: StoredPart,
        selection: Selection,
    ) -> impl Future<Output = Result<KeyPage<Vec<Body>>, Self::Error>>;
}

/// Why a pass has ended early.
#[derive(Debug)]
pub enum Interrupted<E> {
    /// The snapshot is lost.
    Cluster(E),
    /// The files cannot be read or written.
    Archive(ArchiveError),
}

impl<E> From<ArchiveError> for Interrupted<E> {
    fn from(error: ArchiveError) -> Self {
        Self::Archive(error)
    }
}

/// The keys that may have changed in one part.
struct Changes {
    part: StoredPart,
    subtree: Subtree,
    /// The keys to fetch, with their leaves. Those that the snapshot lacks are deleted.
    keys: BTreeMap<Bytes, u16>,
    /// Whether all other keys that the snapshot has in the part are fetched too.
    is_whole: bool,
}

struct Fetched {
    page: KeyPage<Vec<Body>>,
    /// The last key that the page covers, or `None` if the page covers all keys.
    until: Option<Bytes>,
}

struct Pass<'a, S> {
    archive: &'a Archive,
    snapshot: &'a S,
    /// The manifest so far, without the layer of this pass.
    manifest: Manifest,
    layer: layers::Writer,
    index: index::Writer,
    progress: Progress<'a>,
}

/// Brings a manifest up to a snapshot. Raises `furthest` to the last part that is done.
///
/// # Errors
/// After a failure of the cluster the manifest has the work so far, and is saved as a draft.
pub async fn run<S: Source>(
    archive: &Archive,
    snapshot: &S,
    manifest: &mut Manifest,
    furthest: &mut Option<StoredPart>,
    progress: Progress<'_>,
) -> Result<(), Interrupted<S::Error>> {
    let index = index::Writer::new(archive, manifest.number, manifest.index.clone().unwrap_or_default()).await?;
    let layer = layers::Writer::new(archive, manifest.number);
    let mut pass = Pass { archive, snapshot, manifest: manifest.clone(), layer, index, progress };
    pass.index.index.directories.extend(snapshot.directories());
    let ended = pass.all_parts(furthest).await;
    if !matches!(ended, Err(Interrupted::Archive(_))) {
        *manifest = pass.flush().await?;
        if ended.is_err() {
            archive.save_draft(manifest).await?;
        }
    }
    ended
}

impl<S: Source> Pass<'_, S> {
    async fn all_parts(&mut self, furthest: &mut Option<StoredPart>) -> Result<(), Interrupted<S::Error>> {
        let present = self.snapshot.parts();
        let parts = Vec::from_iter(BTreeSet::from_iter(present.chain(self.index.root.keys().copied())));
        let (mut saved, mut save_after) = (Instant::now(), DRAFT_AFTER_MIN);
        for parts in parts.chunks(SUMS_AT_ONCE) {
            let sums = parts.iter().map(|part| self.snapshot.sums(*part, sum_of(self.index.root.get(part))));
            let sums = try_join_all(sums).await.map_err(Interrupted::Cluster)?;
            let changed = Vec::from_iter(parts.iter().zip(sums).filter(|(_, sums)| *sums != Sums::Unchanged));
            for changed in changed.chunks(PARTS_AT_ONCE) {
                let compared = try_join_all(changed.iter().map(|(part, sums)| self.compare(**part, sums))).await?;
                for (mut changes, first) in compared {
                    let fetched = self.fetch(&mut changes, first).await;
                    if !changes.subtree.leaves.is_empty() {
                        self.index.write(changes.part, changes.subtree).await?;
                    }
                    fetched?;
                    *furthest = Some(changes.part).max(*furthest);
                    if saved.elapsed() >= save_after {
                        self.archive.save_draft(&self.flush().await?).await?;
                        (saved, save_after) = (Instant::now(), DRAFT_AFTER_MAX.min(2 * save_after));
                    }
                }
            }
            *furthest = parts.last().copied().max(*furthest);
        }
        Ok(())
    }

    /// Compares the fingerprints in the leaves of a part whose sums differ. Fetches the first page. A part that is new
    /// to the index is read whole.
    async fn compare(
        &self,
        part: StoredPart,
        sums: &Sums,
    ) -> Result<(Changes, Option<Fetched>), Interrupted<S::Error>> {
        let link = self.index.root.get(&part);
        let sums = match (link, sums) {
            (Some(_), Sums::Leaves(leaves)) => Some(BTreeMap::from_iter(leaves.iter().copied())),
            _ => None,
        };
        let is_whole = sums.is_none();
        let subtree = self.index.index.differing(self.archive, link.copied(), &sums.unwrap_or_default()).await?;
        let keys = subtree.leaves.iter().flat_map(|(leaf, keys)| keys.keys().map(|key| (key.clone(), *leaf)));
        let mut keys: BTreeMap<Bytes, u16> = keys.collect();
        let mut next = (!is_whole).then_some((0, None));
        while let Some((first, after)) = next {
            let leaves = subtree.leaves.range(first..).map(|(leaf, _)| *leaf).collect();
            let page =
                self.snapshot.page(part, Selection::Leaves { leaves, after }).await.map_err(Interrupted::Cluster)?;
            next = page.keys.last().filter(|_| page.more).map(|last| (last.leaf, Some(last.key.clone())));
            for SnapshotKey { key, leaf, print, .. } in page.keys {
                let stored = subtree.leaves.get(&leaf).and_then(|keys| keys.get(&key)?.print);
                if print.is_some() && print == stored {
                    keys.remove(&key)
                } else {
                    keys.insert(key, leaf)
                };
            }
        }
        let changes = Changes { part, subtree, keys, is_whole };
        let first = self.next_page(&changes, None).await?;
        Ok((changes, first))
    }

    async fn next_page(
        &self,
        changes: &Changes,
        after: Option<Bytes>,
    ) -> Result<Option<Fetched>, Interrupted<S::Error>> {
        let (last_asked, selection) = if changes.is_whole {
            (None, Selection::After(after))
        } else if changes.keys.is_empty() {
            return Ok(None);
        } else {
            let asked = Vec::from_iter(changes.keys.keys().take(KEYS_AT_ONCE).cloned());
            (asked.last().cloned(), Selection::Keys(asked))
        };
        let page = self.snapshot.page(changes.part, selection).await.map_err(Interrupted::Cluster)?;
        let until = page.keys.last().filter(|_| page.more).map(|last| last.key.clone()).or(last_asked);
        Ok(Some(Fetched { page, until }))
    }

    async fn fetch(&mut self, changes: &mut Changes, mut next: Option<Fetched>) -> Result<(), Interrupted<S::Error>> {
        while let Some(Fetched { page, until }) = next {
            changes.is_whole &= page.more;
            self.manifest.fetched_keys += page.keys.len() as u64;
            for found in page.keys {
                changes.keys.remove(&found.key);
                self.delete_up_to(changes, Some(&found.key)).await?;
                self.store(changes, found).await?;
            }
            self.delete_up_to(changes, until.as_ref()).await?;
            (self.progress)(self.manifest.fetched_keys);
            next = self.next_page(changes, until).await?;
        }
        Ok(())
    }

    async fn delete_up_to(&mut self, changes: &mut Changes, end: Option<&Bytes>) -> Result<(), Interrupted<S::Error>> {
        while let Some(first) = changes.keys.first_entry().filter(|first| end.is_none_or(|end| first.key() <= end)) {
            let (key, leaf) = first.remove_entry();
            // An absent key has the fingerprint 0.
            self.store(changes, SnapshotKey { key, leaf, print: Some(0), content: Vec::new() }).await?;
        }
        Ok(())
    }

    async fn store(
        &mut self,
        changes: &mut Changes,
        found: SnapshotKey<Vec<Body>>,
    ) -> Result<(), Interrupted<S::Error>> {
        let SnapshotKey { key, leaf, print, content: values } = found;
        let mut entry = Entry { name: (changes.part.0, changes.part.1, key.clone()), values };
        let pages = collections::save((self.archive, self.manifest.number), self.snapshot, &mut entry).await?;
        let mut sum = Sum::default();
        sum.add(&entry);
        let keys = changes.subtree.leaves.entry(leaf).or_default();
        let before = if print == Some(0) { keys.remove(&key) } else { keys.insert(key, Indexed { print, sum }) };
        let before = before.unwrap_or_default().sum;
        // A sum does not show the order of siblings.
        if before != sum || entry.values.len() > 1 {
            self.manifest.sum.replace(before, sum);
            self.layer.refer_to(pages);
            self.layer.push(entry).await?;
        }
        Ok(())
    }

    /// Stores what is still in memory. Returns the manifest of the work so far.
    async fn flush(&mut self) -> Result<Manifest, ArchiveError> {
        let mut manifest = self.manifest.clone();
        manifest.layers.retain(|layer| layer.backup != manifest.number || !layer.pages.is_empty());
        manifest.layers.push(self.layer.flush().await?);
        manifest.index = Some(self.index.flush().await?);
        Ok(manifest)
    }
}
