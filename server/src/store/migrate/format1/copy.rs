//! The copy of a database of format 1 in format 16, entry by entry.
//!
//! **Promise.** The copy is whole and synced, or it fails: no entry is skipped. Memory does not grow with the data. It
//! holds the old database's logs, one memtable, one batch and the block cache.
//!
//! | table | what becomes of it |
//! |---|---|
//! | records, hints | the same keys, with the values of [`legacy`] |
//! | `meta`: the node record | the same under the new nonce, so no dot repeats and no promise is forgotten |
//! | `meta`: peers | dropped: format 16 knows peers by their runs, and learns those when it meets them |
//! | `meta`: the layout | new, see [`super::founding`] |

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_protocol::BucketId;
use quorate_protocol::replica::key::StoredPart;
use quorate_ring::PartitionId;
use rocksdb::WriteBatch;

use super::{Conversion, ConversionError, DATABASE_NEXT, legacy};
use crate::store::directory::{database_path, engine_failed, not_opened};
use crate::store::engine::database::NotOpened;
use crate::store::engine::{Engine, LAYOUT_KEY, NODE_KEY, wal};
use crate::store::membership::metadata::NodeRecord;
use crate::store::records::encoding;
use crate::store::{OpenError, StoreOptions};

/// How often the log says how far the copy is.
const TELL_EVERY: Duration = Duration::from_secs(5);

/// Bytes of a key that an error shows: partition, bucket, and the beginning of the client's key.
const SHOWN_BYTES: usize = 22;

/// Writes `db.next`, which must not be there.
pub(super) fn write_next(conversion: &Conversion<'_>) -> Result<(), OpenError> {
    let Conversion { directory, options, .. } = *conversion;
    // Two databases are open in place of one.
    let (block_cache_bytes, open_files_max) = (options.block_cache_bytes / 2, options.open_files_max / 2);
    let options = StoreOptions { block_cache_bytes, open_files_max, ..options.clone() };
    let old = open_old(&database_path(directory), &options).map_err(|error| not_opened(directory, error))?;
    let node = node_record(conversion, &old)?;
    let failed = |error| engine_failed(directory, error);
    let new = Engine::create(&directory.join(DATABASE_NEXT), &options).map_err(failed)?;
    // The keys come in order, so compactions only move files down. Each file of level 0 would take memory.
    new.begin_compactions().map_err(failed)?;
    let mut writer = Writer { engine: &new, options: &options, batch: WriteBatch::default(), unflushed_bytes: 0 };
    let records = copy_records(conversion, &old, &mut writer)?;
    let hints = copy_hints(directory, &old, &mut writer)?;
    let layout = postcard::to_vec(&conversion.layout).expect("a layout can be written");
    writer.batch.put_cf(&new.meta(), LAYOUT_KEY, layout);
    writer.write().and_then(|()| node.store(&new)).and_then(|()| new.flush()).map_err(failed)?;
    new.quiesce();
    tracing::info!(records, hints, "all records and hints are converted");
    Ok(())
}

/// Opens the old database for reading, including the contents of its logs. Only a write that a crash left unfinished is
/// cut off.
fn open_old(database: &Path, options: &StoreOptions) -> Result<Engine, NotOpened> {
    match wal::cut_unfinished(database)? {
        Some(damage) => Err(NotOpened::Damaged(damage)),
        None => Ok(Engine::open_to_read(database, options)?),
    }
}

/// The node record for the new database, if the old one belongs to its identity and has served.
fn node_record(conversion: &Conversion<'_>, old: &Engine) -> Result<NodeRecord, OpenError> {
    let directory = conversion.directory;
    let failed = |error| engine_failed(directory, error);
    // The node record has the same bytes in both formats.
    let last = NodeRecord::load(old).map_err(failed)?.ok_or_else(|| unreadable(directory, "meta", NODE_KEY))?;
    if last.nonce != conversion.old_nonce {
        return Err(OpenError::ForeignDatabase { directory: directory.to_owned() });
    }
    let is_unknown = |key: &Vec<u8>| key != NODE_KEY && !key.starts_with(legacy::PEER_PREFIX);
    if let Some(key) = old.own().map_err(failed)?.into_keys().find(is_unknown) {
        return Err(unreadable(directory, "meta", &key));
    }
    if !last.own.vouched {
        return Err(ConversionError::NeverServed { directory: directory.to_owned() }.into());
    }
    Ok(NodeRecord { nonce: conversion.identity.nonce, ..last })
}

/// Copies the records to the new database. Returns the number of records.
fn copy_records(conversion: &Conversion<'_>, old: &Engine, writer: &mut Writer<'_>) -> Result<u64, OpenError> {
    let Conversion { directory, layout, identity, .. } = conversion;
    let failed = |error| engine_failed(directory, error);
    let (mut records, mut misplaced, mut progress) = (0_u64, 0_u64, Progress::new());
    let mut walk = old.records_between(&[], None);
    while let Some((key, value)) = walk.item() {
        let (Some(part), Some(converted)) = (part_of(key), legacy::record(value)) else {
            return Err(unreadable(directory, "record", key));
        };
        writer.batch.put(key, encoding::encode(&converted));
        records += 1;
        misplaced += u64::from(!layout.of_part(part).is_some_and(|placed| placed.homes.contains(identity.node)));
        if writer.write_if_full().map_err(failed)? && progress.is_due() {
            let percent = 100 * u32::from(part.1.0) / u32::from(layout.partitions().count());
            tracing::info!(records, percent, "converting records");
        }
        walk.next();
    }
    walk.status().map_err(failed)?;
    if misplaced > 0 {
        tracing::warn!(
            records = misplaced,
            "the configuration has no bucket for some records, or places them on other nodes, so they are not served; \
             if the last release served them, go back to it and convert with its members, zones and buckets"
        );
    }
    Ok(records)
}

/// Copies the hints to the new database. Returns the number of hints.
fn copy_hints(directory: &Path, old: &Engine, writer: &mut Writer<'_>) -> Result<u64, OpenError> {
    let failed = |error| engine_failed(directory, error);
    let (mut hints, mut progress) = (0_u64, Progress::new());
    let mut walk = old.entries_between(&old.hints(), &[], None);
    while let Some((key, value)) = walk.item() {
        let hint = legacy::hint(value).ok_or_else(|| unreadable(directory, "hint", key))?;
        writer.batch.put_cf(&writer.engine.hints(), key, postcard::to_vec(&hint).expect("a hint can be written"));
        hints += 1;
        if writer.write_if_full().map_err(failed)? && progress.is_due() {
            tracing::info!(hints, "converting hints");
        }
        walk.next();
    }
    walk.status().map_err(failed)?;
    Ok(hints)
}

/// Returns the bucket and partition that the key of a record begins with.
fn part_of(key: &[u8]) -> Option<StoredPart> {
    let (partition, rest) = key.split_first_chunk()?;
    Some((BucketId(u32::from_be_bytes(*rest.first_chunk()?)), PartitionId(u16::from_be_bytes(*partition))))
}

fn unreadable(directory: &Path, table: &'static str, key: &[u8]) -> OpenError {
    let key = key.iter().take(SHOWN_BYTES).map(|byte| format!("{byte:02x}")).collect();
    ConversionError::Unreadable { directory: directory.to_owned(), table, key }.into()
}

/// Takes entries to the new database in batches.
///
/// The writer flushes the memtable before the memtable is full. A flush in the background that found the disk full
/// would make the next write wait until there is room, see [`crate::store::engine::stall`].
struct Writer<'a> {
    engine: &'a Engine,
    options: &'a StoreOptions,
    batch: WriteBatch,
    unflushed_bytes: usize,
}

impl Writer<'_> {
    /// Writes the batch if it is full. Returns whether the batch was written.
    fn write_if_full(&mut self) -> Result<bool, rocksdb::Error> {
        let is_full = self.batch.size_in_bytes() >= self.options.batch_bytes_max.min(self.options.memtable_bytes / 8);
        if is_full { self.write().map(|()| true) } else { Ok(false) }
    }

    fn write(&mut self) -> Result<(), rocksdb::Error> {
        self.unflushed_bytes += self.batch.size_in_bytes();
        self.engine.write(std::mem::take(&mut self.batch))?;
        if self.unflushed_bytes >= self.options.memtable_bytes / 2 {
            self.unflushed_bytes = 0;
            self.engine.flush()?;
        }
        Ok(())
    }
}

/// The time when the copy's progress was last logged.
struct Progress(Instant);

impl Progress {
    fn new() -> Self {
        Self(Instant::now())
    }

    /// Returns true once in every [`TELL_EVERY`].
    fn is_due(&mut self) -> bool {
        let is_due = self.0.elapsed() >= TELL_EVERY;
        if is_due {
            *self = Self::new();
        }
        is_due
    }
}
