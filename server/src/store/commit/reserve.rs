//! Disk reserve: space that values may not take, so that deletes, purging and compactions always have some.
//!
//! A delete is a write, and its space comes back only when a compaction has written new table files.
//!
//! **Rules.**
//! - *Upon no space beside the reserve*: a change that adds to a key's values is refused, without effect, and so is a
//!   hint with a value. All else is written. [`quorate_node::replica::reserve`] decides.
//! - *Upon free space*, with a margin so that the state does not flap: accept all writes again.
//! - *Upon a disk that may soon be full*: a third of the reserve is held in a *ballast* file, where no other program
//!   can take it. It is released when the store needs the space, also to start.
//! - *Upon writes that eat into the reserve*: they are slowed down, so that compactions keep up. A linearizable delete
//!   writes the old value once more.
//!
//! Files that compactions are writing count as free space: the reserve is there for them. [`super::upkeep`] measures,
//! and compacts. What happens if the disk is full all the same is in [`crate::store::commit`].

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use quorate_node::replica::reserve::{refuses_change, refuses_hint};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{KeyRecord, Siblings};

use crate::store::engine::database::Database;
use crate::store::{Store, StoreError, StoreOptions};

/// The ballast's name in the data directory.
pub(crate) const BALLAST: &str = "db.reserve";

/// A reserve in which compactions of RocksDB's usual sizes fit.
const AMPLE_BYTES: u64 = 6 << 30;
/// Memtables, or table files, that fit into a reserve at least.
const FILES_MIN: u64 = 24;
/// The store holds the ballast while the space left for values is below this plus the size of the reserve.
const NEAR_BYTES: u64 = 1 << 30;
/// Bytes a second that may eat into the reserve, and the longest pause for one batch.
const PACE_BYTES_MAX: u64 = 16 << 20;
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The space on a store's disk, as it was last measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// The size of the file system.
    pub(crate) size_bytes: u64,
    /// The space that values may not use.
    pub(crate) reserve_bytes: u64,
    /// The space left for values.
    pub(crate) room_bytes: u64,
    /// The number of bytes by which the free space falls short of the reserve.
    lacking_bytes: u64,
}

impl StoreOptions {
    /// Returns these options with a reserve that suits the disk of `directory`, and with buffers that fit into that
    /// reserve.
    pub(crate) fn with_reserve(&self, directory: &Path) -> Self {
        let disk = absolute(directory).ok().and_then(|path| path.ancestors().find_map(|path| disk(path).ok()));
        let Some((size, _)) = disk.filter(|(size, _)| *size > 0) else { return self.clone() };
        let reserve = (size / 16).min(AMPLE_BYTES).max(FILES_MIN * self.memtable_bytes as u64).min(size / 10 * 3);
        let share = |parts: u64| usize::try_from(reserve / parts).unwrap_or(usize::MAX);
        Self {
            reserve_bytes_max: Some(reserve),
            memtable_bytes: self.memtable_bytes.min(share(FILES_MIN)),
            table_bytes: self.table_bytes.min(reserve / FILES_MIN),
            compactions_max: self.compactions_max.min(1 + reserve / (AMPLE_BYTES / 3)),
            pending_bytes_max: self.pending_bytes_max.min(share(6)),
            ..self.clone()
        }
    }
}

#[derive(Default)]
pub(crate) struct Reserve {
    /// The database and the largest reserve. None if the store keeps no reserve.
    kept: Option<(PathBuf, u64)>,
    /// The reserve of an empty store. The reserve grows with the data, because no compaction writes more bytes than the
    /// store holds.
    bytes_min: u64,
    space: Mutex<Space>,
    is_reached: AtomicBool,
    /// Whether a disk in memory is full, which cannot be measured.
    pub(crate) simulated: OnceLock<Arc<AtomicBool>>,
    /// About how many bytes a compaction would give back.
    garbage_bytes: AtomicU64,
    unmeasured_bytes: AtomicU64,
}

impl Reserve {
    pub(crate) fn new(database: Option<PathBuf>, options: &StoreOptions) -> Self {
        let bytes_min = 9 * options.memtable_bytes as u64;
        Self { kept: database.zip(options.reserve_bytes_max), bytes_min, ..Self::default() }
    }

    pub(crate) fn is_reached(&self) -> bool {
        self.simulated.get().map_or(&self.is_reached, Arc::as_ref).load(Ordering::Relaxed)
    }

    /// Checks that the reserve allows this change of a record. Once the reserve is reached, any change leaves garbage.
    pub(crate) fn admit(&self, key: &StorageKey, before: &KeyRecord, after: &KeyRecord) -> Result<(), StoreError> {
        if self.is_reached() {
            if refuses_change(key, before, after) {
                return Err(StoreError::DiskFull);
            }
            self.note_garbage(1);
        }
        Ok(())
    }

    /// Returns whether the reserve is reached, or the space left for values is smaller than the reserve.
    pub(crate) fn is_near(&self) -> bool {
        let Space { reserve_bytes, room_bytes, .. } = *self.space.lock();
        self.is_reached() || room_bytes < reserve_bytes
    }

    /// Whether a hint with this write may be kept.
    pub(crate) fn admit_hint(&self, delta: &Siblings) -> Result<(), StoreError> {
        if self.is_reached() && refuses_hint(delta) { Err(StoreError::DiskFull) } else { Ok(()) }
    }

    pub(crate) fn note_garbage(&self, bytes: u64) {
        self.garbage_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Whether a compaction of everything is worth its cost. If so, the caller must run it.
    pub(crate) fn take_garbage(&self) -> bool {
        let Space { reserve_bytes, room_bytes, .. } = *self.space.lock();
        let least = if self.is_reached() { 1 } else { reserve_bytes / 8 };
        let is_due = room_bytes < 2 * reserve_bytes && self.garbage_bytes.load(Ordering::Relaxed) >= least;
        if is_due {
            self.garbage_bytes.store(0, Ordering::Relaxed);
            self.make_free(reserve_bytes / 3);
        }
        is_due
    }

    /// Prepares for a write of `bytes` by the committing thread. May sleep, to throttle writes.
    pub(crate) fn before_write(&self, database: &Database, bytes: u64) {
        if self.unmeasured_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= self.bytes_min / 16 {
            self.measure(database);
        }
        if self.is_reached() {
            let Space { reserve_bytes, lacking_bytes, .. } = *self.space.lock();
            self.make_free(reserve_bytes / 8);
            if lacking_bytes > reserve_bytes / 8 {
                let pace = (reserve_bytes / 8).clamp(1, PACE_BYTES_MAX);
                thread::sleep(Duration::from_micros(bytes * 1_000_000 / pace).min(PAUSE_MAX));
            }
        }
    }

    /// Releases the ballast if less than `bytes` is free.
    pub(crate) fn make_free(&self, bytes: u64) {
        if let Some((database, _)) = &self.kept {
            release(database, bytes);
        }
    }

    /// Measures the disk, and decides whether the store accepts values.
    pub(crate) fn measure(&self, database: &Database) {
        self.unmeasured_bytes.store(0, Ordering::Relaxed);
        if let Err(error) = self.try_measure(database) {
            tracing::debug!(%error, "free disk space could not be measured or held");
        }
    }

    fn try_measure(&self, database: &Database) -> io::Result<()> {
        let Some((path, bytes_max)) = &self.kept else { return Ok(()) };
        let mut space = self.space.lock();
        let Ok(data) = database.open().map(|engine| engine.data_bytes()) else { return Ok(()) };
        let (reserve, was_reached) = ((self.bytes_min + data / 2 * 3).min(*bytes_max), self.is_reached());
        let needed = if was_reached { reserve + reserve / 10 } else { reserve };
        let ((size_bytes, mut free), ballast, mut passing) = (disk(path)?, ballast_bytes(path), 0);
        if free + ballast < needed {
            passing = allocated_bytes(path)?.saturating_sub(data).min(reserve / 3 * 2);
            // Files came and went meanwhile. In doubt the state stays.
            let (_, later) = disk(path)?;
            free = if was_reached { free.min(later) } else { free.max(later) };
        }
        let usable = free + ballast + passing;
        let (room_bytes, lacking_bytes) = (usable.saturating_sub(needed), reserve.saturating_sub(usable));
        *space = Space { size_bytes, reserve_bytes: reserve, room_bytes, lacking_bytes };
        self.is_reached.store(room_bytes == 0, Ordering::Relaxed);
        if room_bytes == 0 && !was_reached {
            tracing::warn!(reserve, "the disk is full but for the reserve: delete keys, or add space or nodes");
            // There may be old values. The ballast is not spent on this guess: another program may be filling the disk.
            self.note_garbage(u64::from(ballast == 0 || free > reserve / 3));
        } else if room_bytes > 0 && was_reached {
            tracing::info!("the disk has room beside the reserve again, the store takes values");
        }
        let near = reserve + NEAR_BYTES;
        if room_bytes > 2 * near && ballast > 0 {
            fs::remove_file(ballast_path(path))?;
        } else if (1..near).contains(&room_bytes) && ballast < reserve / 3 && free + ballast >= reserve {
            let file = File::options().create(true).write(true).truncate(false).open(ballast_path(path))?;
            posix_fallocate(file, 0, (reserve / 3).next_multiple_of(1 << 18).cast_signed())?;
        }
        Ok(())
    }
}

impl Store {
    /// Whether the store accepts all writes, and not only writes that add no value.
    pub(crate) fn takes_values(&self) -> bool {
        self.is_writable() && !self.shared.reserve.is_reached()
    }

    /// Returns the disk space as last measured. All figures are 0 if the store has no reserve.
    pub(crate) fn space(&self) -> Space {
        *self.shared.reserve.space.lock()
    }
}

/// Releases the ballast if a start may need its space.
pub(crate) fn before_start(database: &Path) {
    release(database, ballast_bytes(database));
}

fn release(database: &Path, needed_bytes: u64) {
    if disk(database).is_ok_and(|(_, free)| free < needed_bytes) && fs::remove_file(ballast_path(database)).is_ok() {
        tracing::warn!(file = BALLAST, "the disk is full: the store releases its reserved space");
    }
}

/// Returns the total and the free bytes of a file system.
fn disk(path: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(path)?;
    Ok([disk.blocks(), disk.blocks_available()].map(|blocks| blocks.saturating_mul(disk.fragment_size())).into())
}

fn ballast_path(database: &Path) -> PathBuf {
    database.with_file_name(BALLAST)
}

fn ballast_bytes(database: &Path) -> u64 {
    taken_bytes(&ballast_path(database))
}

/// Returns the disk space that a file takes, or 0 if the file is gone.
fn taken_bytes(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |file| file.blocks() * 512)
}

/// Returns the disk space that table files and logs take, whether they are in use or not.
fn allocated_bytes(database: &Path) -> io::Result<u64> {
    let paths = fs::read_dir(database)?.flatten().map(|entry| entry.path());
    let files = paths.filter(|path| path.extension().is_some_and(|kind| kind == "sst" || kind == "log"));
    Ok(files.map(|file| taken_bytes(&file)).sum())
}
