//! Group commit: one thread persists all waiting writes with one log write and one sync. It takes them from [`queue`].
//! [`reserve`] keeps disk space for deletes, [`garbage`] frees it, and [`upkeep`] does background maintenance.
//!
//! **Promise.** The store acknowledges no write before the sync that covers it has returned, and no read shows it
//! before either: RocksDB enters a batch into its memtable only after the log write and the sync have succeeded
//! (pipelined and unordered writes are off, see [`super::engine`]).
//!
//! **Rules.**
//! - *Upon waking*: take everything queued, up to a batch's limits. What arrives during one sync makes the next batch.
//! - *Upon a batch with [`SHARED_MIN`] or more waiters*: gather for the next one as long as this one took,
//!   [`GATHER_MAX`] at most. Under load, each write waits a little longer for its batch and less for the processor. An
//!   idle node commits at once, and so does one with enough cores for a [`parallel`] commit.
//! - *Upon flushes or compactions that fall behind*: pause before each batch ([`throttle`]).
//! - *Upon a synced batch*: drop its overlay entries, notify the waiters, then record the latencies.
//! - *Upon a full disk*: reopen the database read-only, fail all waiters, and take no more writes. The batch and all
//!   later writes stay queued. Their outcome is unknown, and dropping them would reuse their dots and break their Paxos
//!   promises.
//! - *Upon free space*: reopen the database, write what was held back, and take writes again. The log may end in the
//!   batch that failed, whole or not; writing it again changes nothing about it.
//! - *Upon a database that takes no writes because the disk is too full for its table files*: the same
//!   ([`super::engine::stall`]).
//! - *Upon a damaged table file*: go on without compactions ([`super::engine::database`]), and write the batch again.
//! - *Upon any other failure*: the process aborts. After a failed sync the kernel may have dropped the dirty pages and
//!   report success on the next one, so going on would acknowledge what is not there. A file system that an error has
//!   made read-only stays so until the process has ended.
//!
//! Sources: Rebello et al., *Can Applications Recover from fsync Failures?* (ATC'20).

pub(crate) mod garbage;
pub(crate) mod parallel;
pub(crate) mod queue;
pub(crate) mod reserve;
pub(crate) mod throttle;
pub(crate) mod upkeep;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::replica::key::{after_prefix, prefix};
use rocksdb::WriteBatch;

use self::queue::{Batch, Change, Entry, Write};
use super::Shared;
use super::engine::database::NotOpened;
use super::engine::stall::NoSpace;
use super::engine::{self, Engine, stall};
use super::error::StoreError;
use super::records::{pages, values};
use super::repair::hints::Hints;
use super::repair::{hints, index};
use crate::metrics::histogram::Histogram;

/// The committing thread gathers the next batch only if the last batch had at least this many waiters. With fewer, the
/// delay costs more than it saves. A peer's message counts as one waiter.
const SHARED_MIN: usize = 4;

/// How long a batch is gathered at most: the time of a sync on a common disk.
const GATHER_MAX: Duration = Duration::from_millis(1);

/// The pause between two checks of a full disk. It doubles whenever the free space was too small for the queued batch.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

/// Counts of the committing thread's work since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Batches written, each with one sync of the log.
    pub fsyncs: u64,
    /// The number of writes in those batches.
    pub writes: u64,
    /// The bytes of keys and values in the committed writes, with a small allowance for each write.
    pub bytes: u64,
    /// The number of pages of large collections that the writes stored.
    pub pages_written: u64,
    /// The number of pages that the writes deleted.
    pub pages_deleted: u64,
}

#[derive(Default)]
pub(super) struct Tally {
    fsyncs: AtomicU64,
    writes: AtomicU64,
    bytes: AtomicU64,
    pages_written: AtomicU64,
    pages_deleted: AtomicU64,
}

impl Tally {
    fn note(&self, batch: &Batch) {
        if batch.writes.is_empty() {
            return;
        }
        self.fsyncs.fetch_add(1, Ordering::Relaxed);
        self.writes.fetch_add(batch.writes.len() as u64, Ordering::Relaxed);
        self.bytes.fetch_add(batch.size_bytes as u64, Ordering::Relaxed);
        for (_, pages) in batch.writes.iter().filter_map(|(_, write)| write.change.pages()) {
            self.pages_written.fetch_add(pages.put.len() as u64, Ordering::Relaxed);
            self.pages_deleted.fetch_add(pages.delete.len() as u64, Ordering::Relaxed);
        }
    }

    pub(super) fn read(&self) -> Counters {
        Counters {
            fsyncs: self.fsyncs.load(Ordering::Relaxed),
            writes: self.writes.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            pages_written: self.pages_written.load(Ordering::Relaxed),
            pages_deleted: self.pages_deleted.load(Ordering::Relaxed),
        }
    }
}

/// Starts the committing thread. It ends when the queue is closed and empty, or the disk full.
pub(super) fn start(shared: Arc<Shared>) -> std::io::Result<JoinHandle<()>> {
    shared.database.begin_compactions_if_due(Duration::ZERO, 0);
    thread::Builder::new().name("group-commit".to_owned()).spawn(move || {
        let _guard = AbortOnPanic;
        let (mut gather_until, mut retry_after) = (Instant::now(), RETRY_AFTER_MIN);
        let mut throttle = throttle::Throttle::default();
        while let Some(batch) = shared.queue.take_batch(gather_until) {
            throttle.before_write(&shared, batch.size_bytes);
            let (waiters, begun) = (if shared.commit_threads > 1 { 0 } else { batch.waiters }, Instant::now());
            if commit(&shared, batch) {
                let took = begun.elapsed();
                (gather_until, retry_after) = (begun + took + gathering(waiters, took), RETRY_AFTER_MIN);
            } else if wait_for_space(&shared, retry_after) {
                retry_after = (retry_after * 2).min(RETRY_AFTER_MAX);
            } else {
                return;
            }
        }
    })
}

/// Waits until the disk has space and the database is open again. False if the store is closed before.
fn wait_for_space(shared: &Shared, retry_after: Duration) -> bool {
    while shared.queue.rest(retry_after) {
        if !shared.database.has_space() {
            continue;
        }
        match shared.database.reopen() {
            Ok(()) => {
                tracing::info!("the disk has room again, the store takes writes");
                shared.reserve.measure(&shared.database);
                shared.queue.resume();
                return true;
            }
            Err(error) if error.is_disk_full() => {
                tracing::warn!(%error, "the disk has too little room to open the database");
                shared.database.reopen_read_only();
            }
            Err(error) => abort(&error),
        }
    }
    false
}

fn abort(error: &dyn std::error::Error) -> ! {
    let source = error.source().map(tracing::field::display);
    tracing::error!(%error, source, "aborting: the database refuses writes, and the last ones may not be durable");
    crate::log::flush();
    std::process::abort()
}

/// How long to gather writes after a batch with this many waiters and this duration.
fn gathering(waiters: usize, took: Duration) -> Duration {
    if waiters >= SHARED_MIN { took.min(GATHER_MAX) } else { Duration::ZERO }
}

/// Aborts the process if the committing thread panics. Without that thread, every writer would wait for ever.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            tracing::error!("the committing thread panicked, the process aborts");
            crate::log::flush();
            std::process::abort();
        }
    }
}

/// Persists one batch and notifies its waiters. If the disk is full, queues it again and returns false.
pub(super) fn commit(shared: &Shared, batch: Batch) -> bool {
    let _no_freeze = shared.commit_gate.lock();
    shared.reserve.before_write(&shared.database, batch.size_bytes as u64);
    let swept = pages::swept_bytes(shared, &batch);
    match write(shared, &batch) {
        Ok(()) => {
            for (part, bytes) in swept {
                shared.garbage.note(part, bytes);
                shared.reserve.note_garbage(bytes);
            }
            shared.tally.note(&batch);
            shared.database.note_metadata(batch.writes.iter().filter_map(|(_, write)| write.change.own()));
            note_position(shared, &batch);
            let waiters = shared.queue.synced(&batch);
            batch.writes.iter().for_each(|(seq, write)| after_sync(shared, *seq, write));
            queue::tell(waiters, Ok(()));
            note_waits(&shared.durations, &batch);
            true
        }
        Err(error) if error.is_disk_full() => {
            tracing::error!(%error, "the disk is full, the store takes no writes until there is room");
            shared.database.reopen_read_only();
            shared.reserve.make_free(u64::MAX);
            shared.queue.hold_back(batch);
            false
        }
        Err(error) => abort(&error),
    }
}

/// Publishes the database's new position, and advances the witness.
fn note_position(shared: &Shared, batch: &Batch) {
    let Ok(at) = shared.database.open().map(|engine| engine.position()) else { return };
    if batch.writes.iter().any(|(_, write)| write.change.subject().moves_position()) {
        shared.position.store(at.0, Ordering::Release);
    }
    shared.witness.lock().iter_mut().for_each(|witness| witness.follow(at));
}

/// A batch was not written.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error(transparent)]
    Engine(#[from] rocksdb::Error),
    #[error(transparent)]
    NotOpened(#[from] NotOpened),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl WriteError {
    fn is_disk_full(&self) -> bool {
        match self {
            Self::NoSpace(_) => true,
            Self::Engine(error) => engine::is_disk_full(error),
            Self::NotOpened(error) => error.is_disk_full(),
            Self::Store(_) => false,
        }
    }
}

/// Writes the batch and returns once it is synced.
pub(super) fn write(shared @ Shared { database, .. }: &Shared, batch: &Batch) -> Result<(), WriteError> {
    if batch.writes.is_empty() {
        return Ok(());
    }
    for (_, write) in &batch.writes {
        if let Change::FilesGone { files, .. } = &write.change {
            database.remove(files)?;
        }
    }
    let written = write_once(shared, batch);
    match written {
        Err(WriteError::Engine(error)) if database.reopen_without_compactions(&error)? => write_once(shared, batch)?,
        written => written?,
    }
    // After the write, which reports an error that must end the process.
    if batch.writes.iter().any(|(_, write)| matches!(write.change, Change::Reopen)) {
        database.remove(&[])?;
    }
    Ok(())
}

fn write_once(shared @ Shared { database, .. }: &Shared, batch: &Batch) -> Result<(), WriteError> {
    let engine = &*database.open()?;
    if batch.writes.iter().any(|(_, write)| matches!(write.change, Change::FillIndex(_))) {
        database.create_index(engine)?;
    }
    if batch.writes.iter().any(|(_, write)| write.change.has_rows()) {
        database.create_pages(engine)?;
    }
    if let Some(shares) = parallel::divide(batch, shared.commit_threads) {
        let empty = || WriteBatch::with_capacity_bytes(batch.size_bytes / shares.len());
        return parallel::write_all(&shares, &|share| {
            write_synced(engine, || with_writes(shared, engine, share, empty()))
        });
    }
    write_synced(engine, || {
        let mut changes = WriteBatch::with_capacity_bytes(batch.size_bytes);
        if batch.is_repeated {
            index::drop_journal_from(shared, engine, batch.writes[0].0, &mut changes);
        }
        let mut changes = with_writes(shared, engine, &Vec::from_iter(&batch.writes), changes);
        pages::add_batch(engine, batch, &mut changes);
        values::add_batch(engine, batch, &mut changes);
        changes
    })
}

fn write_synced(engine: &Engine, changes: impl Fn() -> WriteBatch) -> Result<(), WriteError> {
    while !engine.try_write(changes())? {
        if !engine.is_stopped() {
            // RocksDB only throttles writes. Let it choose the delay.
            return Ok(engine.write(changes())?);
        }
        stall::wait_out(engine)?;
    }
    Ok(())
}

/// Adds all that some writes change, except pages and value rows.
fn with_writes(shared: &Shared, engine: &Engine, writes: &[&Entry], mut changes: WriteBatch) -> WriteBatch {
    // Rewrites go first: they read the state from before this batch.
    for (_, write) in writes {
        if let Change::Rewrite(page) = &write.change {
            page.add_to(&mut changes, &shared.database);
        }
    }
    for (_, write) in writes {
        match &write.change {
            Change::Record { key, value: Some(value), .. } => changes.put(key.as_bytes(), value),
            Change::Record { key, value: None, .. } => changes.delete(key.as_bytes()),
            Change::Hint { target, seq, value } => {
                changes.put_cf(&engine.hints(), hints::entry_key(*target, *seq), value)
            }
            Change::HintGone { target, seq } => changes.delete_cf(&engine.hints(), hints::entry_key(*target, *seq)),
            Change::Wipe { parts, .. } => parts.iter().for_each(|(bucket, partition)| {
                let first = prefix(*partition, *bucket);
                let end = after_prefix(&first).expect("partitions have lower numbers than a prefix can hold");
                changes.delete_range(&first[..], &end);
            }),
            // These changes are carried out before or after this step.
            Change::FilesGone { .. } | Change::Reopen | Change::Rewrite(_) | Change::Pages { .. } => {}
            Change::Tree(_) | Change::Checkpoint(_) | Change::FillIndex(_) | Change::ClearIndex => {}
            Change::Log { .. } | Change::Logged(_) | Change::Traces(_) | Change::SweepNames(_) => {}
            Change::Node { .. }
            | Change::Peer { .. }
            | Change::Layout { .. }
            | Change::Purged { .. }
            | Change::Copy { .. }
            | Change::Note { .. } => {
                let (key, value) = write.change.own().expect("what the node knows of itself");
                changes.put_cf(&engine.meta(), key, value);
            }
        }
    }
    index::add_writes(shared, engine, writes, &mut changes);
    changes
}

/// Records how long each record of a batch took to become durable. Hints and node metadata are no replica writes, and
/// do not count.
fn note_waits(durations: &Histogram, batch: &Batch) {
    let now = Instant::now();
    let records = batch.writes.iter().filter(|(_, write)| matches!(write.change, Change::Record { .. }));
    for (_, write) in records {
        durations.observe(now.saturating_duration_since(write.entered).as_secs_f64());
    }
}

fn after_sync(shared: &Shared, seq: WriteSeq, write: &Write) {
    match &write.change {
        Change::Record { key, value, freed_bytes, .. } => {
            shared.storage.synced(key, seq);
            let bytes = freed_bytes + if value.is_none() { garbage::RECORD_BYTES } else { 0 };
            shared.reserve.note_garbage(bytes);
            shared.garbage.note(key.part(), bytes);
        }
        Change::HintGone { target, seq } => {
            let bytes = shared.hints.forget(*target, *seq);
            shared.reserve.note_garbage(bytes);
            shared.garbage.note_hint(bytes);
        }
        Change::Log { part, write } => {
            shared.reserve.note_garbage(write.freed_bytes);
            shared.garbage.note(*part, write.freed_bytes);
        }
        Change::Node { reserved, .. } => shared.storage.reserved(*reserved),
        Change::Wipe { parts, since } => {
            shared.database.damages.not_needed_for(parts, since);
            shared.storage.wiped(seq);
            shared.reserve.note_garbage(1);
        }
        Change::FilesGone { last_hint: Some(last), .. } => {
            let there = shared.database.open().ok().and_then(|engine| Hints::load(&engine).ok().flatten());
            there.into_iter().for_each(|there| shared.hints.recount(*last, &there));
        }
        Change::Hint { .. }
        | Change::Pages { .. }
        | Change::Logged(_)
        | Change::Traces(_)
        | Change::Tree(_)
        | Change::Checkpoint(_)
        | Change::FillIndex(_)
        | Change::SweepNames(_)
        | Change::ClearIndex
        | Change::Note { .. }
        | Change::Copy { .. }
        | Change::Peer { .. }
        | Change::Layout { .. }
        | Change::Purged { .. }
        | Change::Rewrite(_)
        | Change::Reopen
        | Change::FilesGone { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_alone_waits_for_nobody_and_a_crowd_no_longer_than_its_sync() {
        let micros = Duration::from_micros;
        assert_eq!(gathering(SHARED_MIN - 1, micros(900)), Duration::ZERO);
        assert_eq!(gathering(SHARED_MIN, micros(300)), micros(300));
        assert_eq!(gathering(SHARED_MIN, micros(30_000)), GATHER_MAX);
    }
}
