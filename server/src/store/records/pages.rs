//! Pages on disk: the table `pages`, with the [pages](quorate_protocol::pages) of large collections.
//!
//! ```text
//! | partition | bucket | 0 | key |                                 ->  nothing: the key is marked
//! | partition | bucket | 1 | key length, u32 BE | key | page id |  ->  the page
//! ```
//!
//! A key is *marked* if it may have unused pages, which the next start then collects. The table also has the rows of
//! [large values](super::values).
//!
//! A *part* (one bucket in one partition) has the same key range here as among the records. So wipes, compactions and
//! damage repair treat both alike.
//!
//! **Rules.**
//! - *Upon the first page*: create the table.
//! - *Upon several changes of a page in one batch*: write the last, or none if it came and went with a record. Most
//!   pages of a hot key never reach the log. Should the disk have such a page as garbage, the scrub finds it.
//! - *Upon a read under a lock*: read in place while reads are fast, else only from the block cache ([`ReadDelay`]).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_node::env::PageWrite;
use quorate_protocol::BucketId;
use quorate_protocol::pages::PageId;
use quorate_protocol::replica::key::{PREFIX_BYTES, StorageKey, StoredPart, after_prefix, prefix};
use quorate_ring::PartitionId;
use rocksdb::WriteBatch;

use crate::store::commit::queue::{Batch, Change};
use crate::store::engine::Engine;
use crate::store::engine::database::Database;
use crate::store::{Shared, StoreError};

const MARK: u8 = 0;
const PAGE: u8 = 1;

/// The bytes that a row takes in addition to its storage key and its page, in the queue or in a batch.
const ROW_BYTES: usize = 48;

/// The pages from which the size of many deleted ones is estimated.
const SAMPLE: usize = 8;

/// A queued [`PageWrite`].
#[derive(Clone, Debug, Default)]
pub(crate) struct PageChange {
    pub(crate) put: Box<[(PageId, Bytes)]>,
    pub(crate) delete: Box<[PageId]>,
    mark: Option<bool>,
}

impl From<PageWrite<'_>> for PageChange {
    fn from(PageWrite { put, delete, mark }: PageWrite<'_>) -> Self {
        Self { put: put.iter().map(|page| (page.id(), page.bytes().clone())).collect(), delete: delete.into(), mark }
    }
}

impl PageChange {
    pub(crate) fn is_empty(&self) -> bool {
        self.put.is_empty() && self.delete.is_empty() && self.mark.is_none()
    }

    pub(crate) fn size_bytes(&self, key: &StorageKey) -> usize {
        self.rows().map(|(_, page)| key.as_bytes().len() + ROW_BYTES + page.map_or(0, Bytes::len)).sum()
    }

    fn rows(&self) -> impl Iterator<Item = (PageId, Option<&Bytes>)> {
        self.delete.iter().map(|id| (*id, None)).chain(self.put.iter().map(|(id, page)| (*id, Some(page))))
    }
}

pub(crate) fn mark_row(key: &StorageKey) -> Vec<u8> {
    [&key.as_bytes()[..PREFIX_BYTES], &[MARK], key.key()].concat()
}

/// Builds the keys of the rows of one key's pages.
pub(crate) struct Rows(Vec<u8>);

impl Rows {
    pub(crate) fn of(key: &StorageKey) -> Self {
        let length = (key.key().len() as u32).to_be_bytes();
        Self([&key.as_bytes()[..PREFIX_BYTES], &[PAGE], &length, key.key(), &[0; PageId::BYTES]].concat())
    }

    pub(crate) fn row(&mut self, id: PageId) -> &[u8] {
        *self.0.last_chunk_mut().expect("it ends in an id") = id.into();
        &self.0
    }

    /// Returns the least byte string that is greater than all rows of the key.
    fn end(&mut self) -> Vec<u8> {
        above(self.row(PageId(u128::MAX)))
    }
}

fn above(row: &[u8]) -> Vec<u8> {
    [row, &[0]].concat()
}

/// The key that a row belongs to, and the row's kind.
fn owner(row: &[u8]) -> Option<(StorageKey, u8)> {
    let (&[p0, p1, b0, b1, b2, b3, kind], rest) = row.split_first_chunk()?;
    let key = if kind == MARK { rest } else { rest.get(size_of::<u32>()..rest.len().checked_sub(PageId::BYTES)?)? };
    let (partition, bucket) = (u16::from_be_bytes([p0, p1]), u32::from_be_bytes([b0, b1, b2, b3]));
    Some((StorageKey::new(PartitionId(partition), BucketId(bucket), key), kind))
}

fn part_end((bucket, partition): StoredPart) -> Vec<u8> {
    after_prefix(&prefix(partition, bucket)).expect("a prefix has room for more partitions")
}

/// Adds a batch's changes of pages to `changes`, if the table `pages` exists.
pub(crate) fn add_batch(engine: &Engine, batch: &Batch, changes: &mut WriteBatch) {
    let Some(table) = engine.pages() else { return };
    let mut last = BTreeMap::<&StorageKey, BTreeMap<_, _>>::new();
    for (_, write) in &batch.writes {
        if let Change::Wipe { parts, .. } = &write.change {
            parts.iter().for_each(|it| changes.delete_range_cf(&table, &prefix(it.1, it.0)[..], &part_end(*it)));
            last.retain(|key, _| !parts.contains(&key.part()));
        }
        let Some((key, pages)) = write.change.pages() else { continue };
        let of_key = last.entry(key).or_default();
        for (id, page) in pages.rows() {
            let is_new = page.is_some() && !matches!(write.change, Change::Pages { .. });
            of_key.entry(id).or_insert((is_new, None)).1 = page;
        }
        match pages.mark {
            Some(true) => changes.put_cf(&table, mark_row(key), []),
            Some(false) => changes.delete_cf(&table, mark_row(key)),
            None => {}
        }
    }
    // Write the pages in order, because an insert into the memtable searches from the previous insert.
    for (key, pages) in last {
        let mut rows = Rows::of(key);
        for (id, (is_new, page)) in pages {
            match page {
                Some(page) => changes.put_cf(&table, rows.row(id), page),
                None if is_new => {}
                None => changes.delete_cf(&table, rows.row(id)),
            }
        }
    }
}

/// About how many bytes the sweeps in a batch will free. Ids are hashes, so the first pages are a random sample.
pub(crate) fn swept_bytes(shared: &Shared, batch: &Batch) -> Vec<(StoredPart, u64)> {
    let swept = batch.writes.iter().filter_map(|(_, write)| {
        let Change::Pages { key, pages: PageChange { delete, .. } } = &write.change else { return None };
        let sample = read_many(shared, key, &delete[..delete.len().min(SAMPLE)], usize::MAX);
        let mean = sample.iter().map(|(_, page)| page.len() + ROW_BYTES).sum::<usize>().checked_div(sample.len())?;
        Some((key.part(), (mean * delete.len()) as u64))
    });
    swept.collect()
}

/// A leaky bucket of the time that recent reads of pages took. The bucket stays empty while the system's page cache has
/// the pages.
#[derive(Default)]
pub(crate) struct ReadDelay {
    micros: AtomicU64,
}

impl ReadDelay {
    /// The microseconds that a fast read may take, plus one more for each KiB.
    const FAST_MICROS: u64 = 50;
    /// The most time that one read adds, because its thread may just have lost the processor.
    const READ_MICROS_MAX: u64 = 1_000;
    const SLOW_MICROS: u64 = 4_000;

    fn note(&self, took: Duration, bytes: usize) {
        let took = (took.as_micros() as u64).saturating_sub(bytes as u64 >> 10).min(Self::READ_MICROS_MAX);
        let before = self.micros.load(Ordering::Relaxed);
        let after = (before + took).saturating_sub(Self::FAST_MICROS).min(2 * Self::SLOW_MICROS);
        if after != before {
            self.micros.store(after, Ordering::Relaxed);
        }
    }

    fn is_slow(&self) -> bool {
        self.micros.load(Ordering::Relaxed) > Self::SLOW_MICROS
    }
}

/// A page, if reading it is likely to need no wait.
pub(crate) fn read_in_place(shared: &Shared, key: &StorageKey, id: PageId) -> Option<Bytes> {
    let mut rows = Rows::of(key);
    if shared.page_delay.as_ref().is_some_and(ReadDelay::is_slow) {
        return shared.database.open().ok()?.cached_page(rows.row(id));
    }
    read(shared, rows.row(id))
}

/// Reads the requested pages, skipping unreadable ones, until their total size reaches `bytes_max`.
pub(crate) fn read_many(shared: &Shared, key: &StorageKey, ids: &[PageId], bytes_max: usize) -> Vec<(PageId, Bytes)> {
    let (mut rows, mut pages, mut bytes) = (Rows::of(key), Vec::new(), 0);
    for id in ids {
        pages.extend(read(shared, rows.row(*id)).inspect(|page| bytes += page.len()).map(|page| (*id, page)));
        if bytes >= bytes_max {
            break;
        }
    }
    pages
}

fn read(Shared { database, page_delay, .. }: &Shared, row: &[u8]) -> Option<Bytes> {
    let (engine, began) = (database.open().ok()?, Instant::now());
    let page = engine.page(row).map_err(|error| database.failed(&engine, error)).ok()?;
    page_delay.iter().for_each(|delay| delay.note(began.elapsed(), page.as_ref().map_or(0, Bytes::len)));
    page
}

/// The next ids of a key's pages.
pub(crate) fn list(
    database: &Database,
    key: &StorageKey,
    after: Option<PageId>,
    count_max: usize,
) -> Result<Vec<PageId>, StoreError> {
    let (engine, mut rows, mut ids) = (database.open_part(key.part())?, Rows::of(key), Vec::new());
    let Some(table) = engine.pages() else { return Ok(ids) };
    let from = if let Some(after) = after { above(rows.row(after)) } else { rows.row(PageId(0)).to_vec() };
    let mut walk = engine.entries_between(&table, &from, Some(rows.end()));
    while let Some(id) = walk.key().and_then(<[u8]>::last_chunk).filter(|_| ids.len() < count_max) {
        ids.push(PageId::from(*id));
        walk.next();
    }
    walk.status().map_err(|error| database.failed(&engine, error))?;
    Ok(ids)
}

/// The next keys that have a mark, or else those that have pages.
pub(crate) fn keys(
    database: &Database,
    marked: bool,
    after: Option<&StorageKey>,
    count_max: usize,
) -> Result<Vec<StorageKey>, StoreError> {
    let (engine, wanted, mut keys) = (database.open()?, if marked { MARK } else { PAGE }, Vec::new());
    let Some(table) = engine.pages() else { return Ok(keys) };
    let behind = |key: &StorageKey, is_mark| if is_mark { above(&mark_row(key)) } else { Rows::of(key).end() };
    let mut walk = engine.entries_between(&table, &after.map_or(Vec::new(), |key| behind(key, marked)), None);
    while let Some((key, kind)) = walk.key().and_then(owner).filter(|_| keys.len() < count_max) {
        walk.seek(if kind > wanted { part_end(key.part()) } else { behind(&key, kind == MARK) });
        keys.extend((kind == wanted).then_some(key));
    }
    walk.status().map_err(|error| database.failed(&engine, error))?;
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_leave_their_thread_while_the_disk_is_slow_but_not_for_one_pause() {
        let delay = ReadDelay::default();
        let is_slow_after = |count, micros, bytes| {
            (0..count).for_each(|_| delay.note(Duration::from_micros(micros), bytes));
            delay.is_slow()
        };
        assert!(!is_slow_after(1, 500_000, 500));
        assert!(!is_slow_after(1_000, 800, 1 << 20));
        assert!(is_slow_after(5, 8_000, 500));
        assert!(is_slow_after(10_000, 120, 500));
        assert!(!is_slow_after(100, 10, 500));
    }
}
