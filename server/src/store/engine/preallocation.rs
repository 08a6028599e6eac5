//! Log preallocation: zeros ahead of RocksDB's write-ahead log, so that a commit overwrites blocks in place.
//!
//! The sync of a file that has grown also commits the file system's journal. The sync of an overwrite does not, and
//! takes about half the time. `fallocate` is not enough: the first write to such a block changes metadata too.
//!
//! **Promise.** No record is overwritten. The zeros are appended with `O_APPEND`, while RocksDB writes at its own
//! offset. So the two need no lock, and if the zeros come late or fail, RocksDB appends as usual.
//!
//! **Rules.**
//! - Only for many small batches: each byte is written twice.
//! - Only on ext4 and XFS. Copy-on-write file systems gain nothing, and NFS has no atomic append.
//! - [`super::wal`] cuts the zeros behind a closed log, which RocksDB would take for damage.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::wal;
use crate::store::Counters;

/// Preallocation pays only with at least this many syncs between two calls, and with a mean batch size of at most
/// `BATCH_BYTES_MAX`.
const SYNCS_MIN: u64 = 25;
const BATCH_BYTES_MAX: u64 = 32 << 10;

/// The bytes of zeros that are written per sync. A commit may have to wait for one such step.
const STEP_BYTES: u64 = 256 << 10;
const AHEAD_BYTES_MAX: u64 = 8 << 20;

/// Larger writes would make the kernel cache the file in larger units, which each commit then handles whole.
const PAGE: [u8; 4096] = [0; 4096];

/// How many zeros the next period needs, given the commits at the start and the end of the last one.
pub(crate) fn wanted_bytes(before: Counters, now: Counters) -> Option<u64> {
    let (syncs, bytes) = (now.fsyncs - before.fsyncs, now.bytes - before.bytes);
    (syncs >= SYNCS_MIN && bytes / syncs <= BATCH_BYTES_MAX).then_some((2 * bytes).min(AHEAD_BYTES_MAX))
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(crate) fn overwrites_in_place(database: &Path) -> bool {
    use nix::sys::statfs::{EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, statfs};
    statfs(database).is_ok_and(|disk| [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC].contains(&disk.filesystem_type()))
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(crate) fn overwrites_in_place(_: &Path) -> bool {
    false
}

/// Appends to the newest log until it ends in about `bytes` zeros.
pub(crate) fn extend(database: &Path, bytes: u64) -> io::Result<()> {
    let Some(newest) = wal::logs(database)?.pop() else { return Ok(()) };
    let (mut log, mut page) = (File::options().read(true).append(true).open(newest)?, PAGE);
    let bytes = bytes.max(PAGE.len() as u64);
    for _ in 0..bytes.div_ceil(STEP_BYTES) {
        if let Some(at) = log.metadata()?.len().checked_sub(bytes) {
            log.read_exact_at(&mut page, at)?;
            if page == PAGE {
                break;
            }
        }
        (0..STEP_BYTES).step_by(PAGE.len()).try_for_each(|_| log.write_all(&PAGE))?;
        log.sync_data()?;
    }
    Ok(())
}
