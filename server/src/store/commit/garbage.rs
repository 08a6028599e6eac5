//! Space reclamation: compacts the key ranges from which much was removed. RocksDB would wait for more writes.
//!
//! **Promise.** The cost follows the amount of removed data: a range is compacted only if that frees about an eighth of
//! the files that the compaction rewrites. Only compactions remove files. So after a crash no record is missing that
//! its Merkle tree counts, and snapshots stay whole. Neither would hold if the files of a wiped part were deleted
//! directly.
//!
//! **Rules.**
//! - *Upon a write that frees bytes, a sweep of pages, or a wipe*: add them to the part's garbage.
//! - *Upon [`QUIET`] without new garbage, or [`WAIT_MAX`] with it*: take the parts of which a quarter is garbage. Join
//!   those that share table files, and compact each range that is worth it. Hints count as one range.
//! - The counts are estimates. A file keeps large ones over a restart; without it, space only comes back later.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_anti_entropy::index;
use quorate_protocol::replica::key::{StoredPart, after_prefix, prefix};
use quorate_protocol::{KeyRecord, Siblings};

use crate::store::engine::{Engine, Table};
use crate::store::{Shared, StoreError, StoreOptions};

const QUIET: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_mins(1);

/// Less garbage is not worth a flush.
const BYTES_MIN: u64 = 128 << 10;
/// Less garbage is not worth the file.
const SAVED_BYTES_MIN: u64 = 16 << 20;
/// The approximate bytes that a record and its index entries take beside the key and values.
pub(crate) const RECORD_BYTES: u64 = 128;
/// Bytes that a compaction may rewrite for each byte that it frees.
const COST_MAX: u64 = 8;
/// Table files after which no further part joins a range. Other maintenance waits while one is compacted.
const FILES_MAX: u64 = 16;

/// The file of the counts, in the database's directory.
const FILE: &str = "GARBAGE";

/// Bytes that were removed since their range was last compacted here, before compression.
pub(crate) struct Garbage {
    parts: Mutex<BTreeMap<StoredPart, u64>>,
    hints: AtomicU64,
    /// The bytes of garbage that were added since the last plan.
    fresh: AtomicU64,
    file: Option<PathBuf>,
    table_bytes: u64,
}

impl Garbage {
    pub(crate) fn load(database: Option<&Path>, options: &StoreOptions) -> Self {
        let file = database.map(|path| path.join(FILE));
        let saved = file.as_ref().and_then(|file| postcard::from_bytes(&fs::read(file).ok()?).ok());
        let fresh = AtomicU64::new(if saved.is_some() { BYTES_MIN } else { 0 });
        let parts = Mutex::new(saved.unwrap_or_default());
        Self { parts, hints: AtomicU64::new(0), fresh, file, table_bytes: options.table_bytes }
    }

    pub(crate) fn note(&self, part: StoredPart, bytes: u64) {
        if bytes > 0 {
            self.parts.lock().entry(part).and_modify(|sum| *sum = sum.saturating_add(bytes)).or_insert(bytes);
            self.fresh.fetch_add(bytes.min(BYTES_MIN), Ordering::Relaxed);
        }
    }

    pub(crate) fn note_hint(&self, bytes: u64) {
        self.hints.fetch_add(bytes, Ordering::Relaxed);
        self.fresh.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn save(&self) {
        let Some(file) = &self.file else { return };
        let parts = self.parts.lock().clone();
        let _they_are_estimates = match parts.values().copied().fold(0, u64::saturating_add) {
            ..SAVED_BYTES_MIN => fs::remove_file(file),
            _ => fs::write(file, postcard::to_vec(&parts).expect("numbers can be encoded")),
        };
    }
}

/// By how many bytes a write shrinks a record's values, and the results that it keeps for retries.
///
/// The Merkle tree's count would not do, since it leaves out values that the record still holds. After a linearizable
/// delete, the eventual versions keep the value until the write-back. After an eventual delete, the accepted state
/// keeps it until the next round.
pub(crate) fn freed_bytes(records: [&KeyRecord; 2]) -> u64 {
    let value_bytes = |siblings: &Siblings| {
        let values = siblings.live().filter_map(|(_, version)| version.value());
        values.map(Bytes::len).fold(siblings.collection_bytes(), usize::saturating_add)
    };
    let [before, after] = records.map(|KeyRecord { eventual, paxos, .. }| {
        let state = paxos.accepted.as_ref().map(|accepted| &accepted.state);
        let values = value_bytes(eventual).max(state.map_or(0, |state| value_bytes(&state.siblings)));
        state.iter().flat_map(|state| state.once.results()).map(Bytes::len).fold(values, usize::saturating_add)
    });
    before.saturating_sub(after) as u64
}

/// A part with much garbage.
#[derive(Clone, Copy, Debug)]
struct Due {
    part: StoredPart,
    garbage_bytes: u64,
    live_bytes: u64,
}

/// The work that is left, and when to plan more.
#[derive(Default)]
pub(super) struct Reclaimer {
    ranges: Vec<Vec<Due>>,
    /// The fresh garbage at the last step, and when it was first seen and last grew.
    seen: Option<(u64, Instant, Instant)>,
}

impl Reclaimer {
    /// Compacts one range, or plans the next ones.
    pub(super) fn step(&mut self, shared: &Shared) -> Result<(), StoreError> {
        let (garbage, now) = (&shared.garbage, Instant::now());
        if let Some(range) = self.ranges.last() {
            compact(shared, range)?;
            self.ranges.pop();
            return Ok(());
        }
        let fresh @ BYTES_MIN.. = garbage.fresh.load(Ordering::Relaxed) else { return Ok(()) };
        let (before, first, last) = self.seen.get_or_insert((fresh, now, now));
        if std::mem::replace(before, fresh) != fresh {
            *last = now;
        }
        if now - *last >= QUIET || now - *first >= WAIT_MAX {
            garbage.save();
            compact_hints(shared)?;
            (self.ranges, self.seen) = (plan(shared)?, None);
            garbage.fresh.fetch_sub(fresh, Ordering::Relaxed);
        }
        Ok(())
    }
}

fn plan(Shared { garbage, storage, database, .. }: &Shared) -> Result<Vec<Vec<Due>>, StoreError> {
    let due = |(part, garbage_bytes): (StoredPart, u64)| {
        let counts = storage.with_trees(|trees| trees.counts(part.0, part.1));
        let live_bytes = counts.live_bytes + (counts.live + counts.deleted) * RECORD_BYTES;
        (garbage_bytes >= live_bytes / 3).then_some(Due { part, garbage_bytes, live_bytes })
    };
    let parts = garbage.parts.lock().clone();
    let mut due: Vec<Due> = parts.into_iter().filter_map(due).collect();
    if due.iter().map(|it| it.garbage_bytes).fold(0, u64::saturating_add) < BYTES_MIN {
        return Ok(Vec::new());
    }
    due.sort_by_key(|it| (it.part.1, it.part.0));
    let engine = database.open()?;
    // This frees the logs too.
    engine.flush()?;
    let size = |range: &[Due]| tables(&engine).map(|table| stored_bytes(&engine, &table, range)).sum::<u64>();
    let (due, empty): (Vec<_>, Vec<_>) = due.into_iter().partition(|it| size(&[*it]) > 0);
    forget(garbage, &empty);
    let all_bytes = tables(&engine).map(|table| engine.table_bytes(&table)).sum();
    Ok(ranges(&due, (garbage.table_bytes, all_bytes), size))
}

/// The tables in which a part is one range.
fn tables(engine: &Engine) -> impl Iterator<Item = Table<'_>> {
    [engine.records()].into_iter().chain(engine.pages())
}

/// The bytes of a table's files from the first to the last of some parts.
///
/// RocksDB counts a block at its key in the file's index. For the last block of a part, that key is mostly a shorter
/// one behind the part: a prefix of the part's keys, with one added to its last byte. With large values that block may
/// be all of the part. It may also be of a later bucket, so it counts for no more than the part's garbage.
fn stored_bytes(engine: &Engine, table: &Table<'_>, range: &[Due]) -> u64 {
    let Due { part: (bucket, partition), garbage_bytes, .. } = range[range.len() - 1];
    let last = prefix(partition, bucket);
    let index_keys = (1..=last.len()).filter_map(|length| after_prefix(&last[..length]));
    let behind = index_keys.map(|key| engine.bytes_between(table, &(key.clone()..[&key[..], &[0]].concat())));
    engine.bytes_between(table, &keys(range)) + behind.sum::<u64>().min(garbage_bytes)
}

/// The ranges that are worth a compaction. `size` gives the bytes on disk from the first to the last of some parts.
fn ranges(mut due: &[Due], (file_bytes, all_bytes): (u64, u64), size: impl Fn(&[Due]) -> u64) -> Vec<Vec<Due>> {
    let freed = |it: &Due| size(&[*it]) as f64 / (1.0 + it.live_bytes as f64 / it.garbage_bytes as f64);
    // The files at both ends are rewritten whole.
    let cost = |range: &[Due]| all_bytes.min(size(range) + 2 * file_bytes);
    let pays = |range: &&[Due]| range.iter().map(freed).sum::<f64>() as u64 >= cost(range) / COST_MAX;
    let mut ranges = Vec::new();
    while !due.is_empty() {
        let is_apart = |next: &usize| {
            let before = size(&due[..*next]);
            before >= FILES_MAX * file_bytes || size(&due[..=*next]) >= before + file_bytes + size(&[due[*next]])
        };
        let (range, rest) = due.split_at((1..due.len()).find(is_apart).unwrap_or(due.len()));
        ranges.extend(range.chunks(if pays(&range) { range.len() } else { 1 }).filter(pays).map(<[Due]>::to_vec));
        due = rest;
    }
    ranges
}

/// The storage keys from the first to the last of some parts.
fn keys(range: &[Due]) -> Range<Vec<u8>> {
    let [first, last] = ends(range).map(|(bucket, partition)| prefix(partition, bucket));
    first.to_vec()..after_prefix(&last).unwrap_or_else(|| last.to_vec())
}

fn ends(range: &[Due]) -> [StoredPart; 2] {
    [range[0].part, range[range.len() - 1].part]
}

fn compact(Shared { garbage, database, .. }: &Shared, range: &[Due]) -> Result<(), StoreError> {
    let engine = database.open()?;
    tables(&engine).try_for_each(|table| engine.compact_between(&table, &keys(range)))?;
    if let Some(table) = engine.index() {
        let [first, last] = ends(range).map(index::of_part);
        for span in first.into_iter().zip(last).map(|(first, last)| first.start..last.end) {
            // Smaller spans are left to RocksDB, which compacts files with many deletions.
            let cost = engine.table_bytes(&table).min(2 * garbage.table_bytes);
            if engine.bytes_between(&table, &span) >= cost / COST_MAX {
                engine.compact_between(&table, &span)?;
            }
        }
    }
    forget(garbage, range);
    Ok(())
}

/// Subtracts the garbage of the compacted parts from the counts.
fn forget(garbage: &Garbage, done: &[Due]) {
    for Due { part, garbage_bytes, .. } in done {
        let mut parts = garbage.parts.lock();
        let left = parts.remove(part).unwrap_or(0).saturating_sub(*garbage_bytes);
        parts.extend((left > 0).then_some((*part, left)));
    }
    garbage.save();
}

fn compact_hints(Shared { garbage, database, .. }: &Shared) -> Result<(), StoreError> {
    let (engine, removed) = (database.open()?, garbage.hints.load(Ordering::Relaxed));
    let stored = engine.table_bytes(&engine.hints());
    if stored >= BYTES_MIN && removed >= stored / 4 {
        engine.compact_between(&engine.hints(), &(Vec::new()..vec![u8::MAX; 32]))?;
        garbage.hints.fetch_sub(removed, Ordering::Relaxed);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_protocol::BucketId;
    use quorate_ring::PartitionId;

    use super::*;

    /// The first and last partition of each range, if these of 1,000 equal parts are wiped. A file has 100 bytes.
    fn planned(part_bytes: u64, wiped: impl IntoIterator<Item = u16>) -> Vec<[u16; 2]> {
        let due = |number| Due { part: (BucketId(0), PartitionId(number)), garbage_bytes: 1, live_bytes: 0 };
        let numbers = |range: &[Due]| ends(range).map(|part| part.1.0);
        let size = |range: &[Due]| u64::from(numbers(range)[1] - numbers(range)[0] + 1) * part_bytes;
        let due: Vec<_> = wiped.into_iter().map(due).collect();
        ranges(&due, (100, 1_000 * part_bytes), size).iter().map(|range| numbers(range)).collect()
    }

    #[test]
    fn the_cost_follows_what_was_removed() {
        assert_eq!(planned(500, [3, 4, 9]), [[3, 4], [9, 9]], "large parts spare their neighbours");
        assert_eq!(planned(1, (0..1_000).step_by(4)), [[0, 996]], "small ones share one compaction");
        assert!(planned(1, (0..1_000).step_by(50)).is_empty(), "a little garbage is not worth rewriting all");
        assert_eq!(planned(800, 0..4), [[0, 1], [2, 3]], "no step is long");
    }
}
