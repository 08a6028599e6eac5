//! Write stalls: telling a slow disk from a full one.
//!
//! RocksDB stops writes while its memtables are full and not yet flushed. That ends soon, unless the disk is full: then
//! a write blocks until space is freed. So the committing thread waits here, never inside RocksDB.
//!
//! - *Upon a table file that could not be written while we wait*: the disk is full.
//! - *Upon one that could not be written earlier*: it may have been written since, so the disk counts as full only if
//!   the wait gets long.
//! - *Upon neither*: the disk is slow, and we wait.

use std::thread;
use std::time::{Duration, Instant};

use super::Engine;

/// How often to check whether the stall is over.
const POLL_EVERY: Duration = Duration::from_millis(2);
/// The longest time that one memtable takes to become a table file on a disk that is slow but not full.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Memtables are full, and the disk too full for them to become table files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the memtables are full and there is no disk space for another table file")]
pub(crate) struct NoSpace;

/// Waits until the database takes writes again.
///
/// # Errors
/// [`NoSpace`] when that will not be soon. The database may take writes again at any time later.
pub(crate) fn wait_out(engine: &Engine) -> Result<(), NoSpace> {
    let (began, failures_before) = (Instant::now(), engine.background_errors());
    while engine.is_stopped() {
        let failures = engine.background_errors();
        if failures > failures_before || (failures > 0 && began.elapsed() >= STALL_MAX) {
            return Err(NoSpace);
        }
        thread::sleep(POLL_EVERY);
    }
    Ok(())
}
