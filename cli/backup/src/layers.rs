//! Layers of sorted records, as in an LSM tree: a backup is a stack of layers. For each key, the last layer that has
//! the key decides.
//!
//! Everything is read and written page by page, so memory does not grow with the backup.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use quorate_protocol::{Body, BucketId};
use quorate_ring::PartitionId;
use serde::{Deserialize, Serialize};

use crate::archive::manifest_file;
use crate::{Archive, ArchiveError, Layer, Manifest, Page, Progress, collections};

/// The size in bytes at which a page ends. The record that reaches this size still belongs to the page.
pub(crate) const PAGE_BYTES: usize = 4 << 20;

/// The record of one key in a layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The record's bucket, partition and key. Records are sorted by this name.
    pub name: (BucketId, PartitionId, Bytes),
    /// The key's siblings, oldest first. Empty if the key was deleted since the previous layer.
    pub values: Vec<Body>,
}

/// A summary of a set of records in a few bytes, which does not depend on the order of the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum {
    /// The number of keys that have values.
    pub keys: u64,
    /// The sum of the hashes of all values, each with its key.
    hashes: u64,
}

impl Sum {
    /// Takes out some records, and adds others.
    pub(crate) fn replace(&mut self, old: Self, new: Self) {
        self.keys = self.keys.wrapping_sub(old.keys).wrapping_add(new.keys);
        self.hashes = self.hashes.wrapping_sub(old.hashes).wrapping_add(new.hashes);
    }

    /// Adds a record.
    pub fn add(&mut self, Entry { name: (bucket, _, key), values }: &Entry) {
        self.keys += u64::from(!values.is_empty());
        for value in values {
            let hash = blake3::hash(&postcard::to_vec(&(bucket, key, value)).expect("records can be written"));
            self.hashes =
                self.hashes.wrapping_add(u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("32 bytes")));
        }
    }
}

/// Reads the keys that some layers hold together.
pub struct Reader {
    /// The archive that holds the layers.
    pub archive: Archive,
    layers: Vec<Unread>,
}

struct Unread {
    backup: u32,
    pages: VecDeque<Page>,
    entries: VecDeque<Entry>,
}

impl Reader {
    /// Creates a reader that begins at the first key.
    pub fn new(archive: &Archive, layers: &[Layer]) -> Self {
        let unread = |Layer { backup, pages, .. }: &Layer| Unread {
            backup: *backup,
            pages: pages.clone().into(),
            entries: VecDeque::new(),
        };
        Self { archive: archive.clone(), layers: layers.iter().map(unread).collect() }
    }

    /// The next record that `pick` returns.
    pub async fn find_map(&mut self, pick: impl Fn(Entry) -> Option<Entry>) -> Result<Option<Entry>, ArchiveError> {
        while let Some(entry) = self.next_change().await? {
            if !entry.values.is_empty()
                && let Some(picked) = pick(entry)
            {
                return Ok(Some(picked));
            }
        }
        Ok(None)
    }

    /// The next record with values.
    pub async fn next(&mut self) -> Result<Option<Entry>, ArchiveError> {
        self.find_map(Some).await
    }

    /// The next record, which may be that of a deleted key.
    pub(crate) async fn next_change(&mut self) -> Result<Option<Entry>, ArchiveError> {
        for Unread { backup, pages, entries } in &mut self.layers {
            while entries.is_empty()
                && let Some(page) = pages.pop_front()
            {
                *entries = self.archive.page(*backup, &page).await?.into();
            }
        }
        let first = self.layers.iter().filter_map(|layer| Some(&layer.entries.front()?.name)).min().cloned();
        let Some(first) = first else { return Ok(None) };
        let mut last = None;
        for layer in self.layers.iter_mut().filter(|layer| layer.entries.front().is_some_and(|it| it.name == first)) {
            last = layer.entries.pop_front();
        }
        Ok(last)
    }
}

/// Writes the pages of one layer.
pub(crate) struct Writer {
    archive: Archive,
    layer: Layer,
    page: Vec<Entry>,
    bytes: usize,
}

impl Writer {
    pub(crate) fn new(archive: &Archive, backup: u32) -> Self {
        Self {
            archive: archive.clone(),
            layer: Layer { backup, pages: Vec::new(), collections: Vec::new() },
            page: Vec::new(),
            bytes: 0,
        }
    }

    /// Adds a record. Records must be added in the order of their names.
    pub(crate) async fn push(&mut self, entry: Entry) -> Result<(), ArchiveError> {
        let values: usize = entry.values.iter().filter_map(Body::value).map(Bytes::len).sum();
        self.bytes += size_of::<Entry>() + entry.name.2.len() + values;
        self.page.push(entry);
        if self.bytes >= PAGE_BYTES { self.end_page().await } else { Ok(()) }
    }

    /// Lists pages to which the next record refers.
    pub(crate) fn refer_to(&mut self, pages: Vec<Page>) {
        self.layer.collections.extend(pages);
    }

    /// Stores all records so far.
    pub(crate) async fn flush(&mut self) -> Result<Layer, ArchiveError> {
        self.end_page().await?;
        Ok(self.layer.clone())
    }

    async fn end_page(&mut self) -> Result<(), ArchiveError> {
        if std::mem::take(&mut self.bytes) > 0 {
            self.layer.pages.push(self.archive.add_page(self.layer.backup, &std::mem::take(&mut self.page)).await?);
        }
        Ok(())
    }
}

/// Stores a layer with the differences between `before` and `now`. Returns the layer, and the sum of `now`.
pub async fn write<E: From<ArchiveError>>(
    archive: &Archive,
    backup: u32,
    mut before: Reader,
    mut now: impl Stream<Item = Result<Entry, E>> + Unpin,
    progress: Progress<'_>,
) -> Result<(Layer, Sum), E> {
    let (mut layer, mut sum) = (Writer::new(archive, backup), Sum::default());
    let (mut old, mut new) = (before.next().await?, now.try_next().await?);
    loop {
        let order = match (&old, &new) {
            (Some(old), Some(new)) => old.name.cmp(&new.name),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => break,
        };
        let was = if order.is_le() { std::mem::replace(&mut old, before.next().await?) } else { None };
        let is = if order.is_ge() { std::mem::replace(&mut new, now.try_next().await?) } else { None };
        is.iter().for_each(|entry| sum.add(entry));
        if is != was {
            let entry = is.or(was.map(|gone| Entry { values: Vec::new(), ..gone })).expect("one of them is there");
            layer.push(entry).await?;
        }
        progress(sum.keys);
    }
    Ok((layer.flush().await?, sum))
}

/// Reads a whole backup, and compares its sum with the sum of what the cluster had shown.
pub async fn verify(archive: &Archive, manifest: &Manifest, progress: Progress<'_>) -> Result<(), ArchiveError> {
    let (mut reader, mut sum) = (Reader::new(archive, &manifest.layers), Sum::default());
    while let Some(entry) = reader.next().await? {
        collections::verify(archive, &entry).await?;
        sum.add(&entry);
        progress(sum.keys);
    }
    let differs = || ArchiveError::Damaged { file: manifest_file(manifest.number), what: "not the sum of its pages" };
    (sum == manifest.sum).then_some(()).ok_or_else(differs)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures::stream::iter;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Against a map, with values so large that layers have several pages.
    #[tokio::test]
    async fn layers_hold_what_was_there_last_and_store_only_what_has_changed() {
        let (archive, mut random) = (crate::tests::in_memory(""), SmallRng::seed_from_u64(7));
        let (mut held, mut layers) = (BTreeMap::new(), Vec::new());
        for (backup, changes) in (1..).zip([200, 60, 0, 1, 60, 200]) {
            for _ in 0..changes {
                let name = (
                    BucketId(random.random_range(0..2)),
                    PartitionId(0),
                    Bytes::from(vec![random.random_range(0..50)]),
                );
                let value = Body::Value(vec![random.random(); 100_000].into());
                if random.random_bool(0.3) {
                    held.remove(&name)
                } else {
                    held.insert(name, vec![value])
                };
            }
            let now: Vec<Entry> = held.clone().into_iter().map(|(name, values)| Entry { name, values }).collect();
            let scanned = iter(now.clone().into_iter().map(Ok::<_, ArchiveError>));
            let (layer, sum) =
                write(&archive, backup, Reader::new(&archive, &layers), scanned, &mut drop).await.expect("stored");
            assert!(changes > 1 || layer.pages.len() <= changes, "it stores what has not changed");
            layers.push(layer);
            let (mut reader, mut read) = (Reader::new(&archive, &layers), Vec::new());
            while let Some(entry) = reader.next().await.expect("whole") {
                read.push(entry);
            }
            assert!(read == now && sum.keys == now.len() as u64, "backup {backup}");
        }
        assert!(layers[0].pages.len() > 1);
    }
}
