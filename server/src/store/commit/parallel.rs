//! Parallel commit: on a large machine, several threads write one large batch, because most of a batch's time goes into
//! memtable inserts. Each thread writes one *share* of the batch.
//!
//! **Promise.** The next batch begins only when all shares of this one are synced. A crash may keep some shares and
//! lose others. So only a batch of plain records is divided, and a partition stays in one share: nothing else depends
//! on the order of writes that are not acknowledged. The simulator's disk crashes in the same way.
//!
//! RocksDB lets the first thread write alone. The others share a second sync, and then insert side by side.

use std::thread;

use super::WriteError;
use super::queue::{Batch, Change, Entry};

/// The fewest shares into which a batch is divided. With fewer shares, the second sync costs more than the threads
/// save.
const SHARES_MIN: usize = 4;

/// The fewest writes in a share. This many records take some twenty times as long as the start of a thread.
const SHARE_WRITES_MIN: usize = 64;

/// Returns the maximum number of threads that write one batch on a machine with `cores` cores.
pub(crate) fn threads(cores: usize) -> usize {
    if cores / 2 >= SHARES_MIN { cores / 2 } else { 1 }
}

/// Divides a batch into shares for several threads. Returns `None` if the batch is to be written whole.
pub(super) fn divide(batch: &Batch, threads: usize) -> Option<Vec<Vec<&Entry>>> {
    let count = threads.min(batch.writes.len() / SHARE_WRITES_MIN);
    let mut shares = (count >= SHARES_MIN && !batch.is_repeated).then(|| vec![Vec::new(); count])?;
    for entry in &batch.writes {
        match &entry.1.change {
            change @ Change::Record { key, .. } if !change.has_rows() => {
                shares[key.partition().0 as usize % count].push(entry)
            }
            _ => return None,
        }
    }
    shares.retain(|share| !share.is_empty());
    (shares.len() >= SHARES_MIN).then_some(shares)
}

/// Writes each share of a batch on a thread of its own, or on the calling thread if no thread can be started.
pub(super) fn write_all(
    shares: &[Vec<&Entry>],
    write: &(impl Fn(&[&Entry]) -> Result<(), WriteError> + Sync),
) -> Result<(), WriteError> {
    thread::scope(|scope| {
        let started = Vec::from_iter(shares.iter().map(|it| thread::Builder::new().spawn_scoped(scope, || write(it))));
        let results = started.into_iter().zip(shares).map(|(thread, share)| match thread {
            Ok(thread) => thread.join().expect("a panic aborts the process"),
            Err(_) => write(share),
        });
        // After a full disk, RocksDB may tell the other threads only that an earlier write has failed.
        results.filter_map(Result::err).max_by_key(WriteError::is_disk_full).map_or(Ok(()), Err)
    })
}
