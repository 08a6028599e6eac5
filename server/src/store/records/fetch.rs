//! Record fetching: reads from RocksDB the records that are in no cache of this process. Such a read may wait for the
//! disk, so it runs on a separate thread.
//!
//! While the operating system's page cache answers the reads, waking a thread costs more than a read. So the reads that
//! arrive together share a thread. While the disk is slower, each read has its own thread.
//!
//! A request first probes RocksDB's block cache in its own thread. While most probes miss, most requests skip the
//! probe.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorate_node::env::NotCached;
use quorate_protocol::KeyRecord;
use quorate_protocol::replica::key::StorageKey;
use tokio::sync::{Semaphore, oneshot};

use super::values;
use crate::clock::micros;
use crate::store::Store;

/// Threads that read records or pages at a time. Further reads wait.
const THREADS_MAX: usize = 64;

/// Most reads that share a thread.
const BATCH_MAX: usize = 16;

/// Reads share a thread while the average read is faster than this.
const FAST_MICROS: u64 = 100;

/// A larger record stays in the block cache: nothing has reserved memory for a copy.
const RECORD_BYTES_MAX: usize = 32 << 10;

/// A miss adds one point, and a hit takes three. So points gather while more than three probes in four miss.
const HIT_POINTS: u64 = 3;
const POINTS_MAX: u64 = 64;

/// From half of `POINTS_MAX` on, only one request in this many probes the cache.
const PROBE_EVERY: u64 = 16;

/// While this many threads are reading, every request probes the cache: the disk may have stalled, and cached records
/// must not wait for the disk.
const BUSY_THREADS: usize = 8;

type Fetched = Result<Option<(KeyRecord, usize)>, NotCached>;

pub(crate) struct Fetches {
    pub(crate) threads: Arc<Semaphore>,
    /// The reads that wait for a thread. Each batch of these reads has a task, which is about to take the batch.
    waiting: Mutex<Vec<(StorageKey, oneshot::Sender<Fetched>)>>,
    average_micros: AtomicU64,
    miss_points: AtomicU64,
    skipped: AtomicU64,
}

impl Default for Fetches {
    fn default() -> Self {
        Self {
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            waiting: Mutex::default(),
            average_micros: 0.into(),
            miss_points: 0.into(),
            skipped: 0.into(),
        }
    }
}

impl Fetches {
    /// Looks a record up in the block cache, unless that would probably miss.
    pub(crate) fn probe(&self, lookup: impl FnOnce() -> Fetched) -> Fetched {
        let points = self.miss_points.load(Ordering::Relaxed);
        if 2 * points >= POINTS_MAX
            && self.average_micros.load(Ordering::Relaxed) < FAST_MICROS
            && self.threads.available_permits() > THREADS_MAX - BUSY_THREADS
            && !self.skipped.fetch_add(1, Ordering::Relaxed).is_multiple_of(PROBE_EVERY)
        {
            return Err(NotCached);
        }
        let found = lookup();
        let next = if found.is_ok() { points.saturating_sub(HIT_POINTS) } else { POINTS_MAX.min(points + 1) };
        if next != points {
            self.miss_points.store(next, Ordering::Relaxed);
        }
        found
    }

    fn measure(&self, begun: Instant, reads: usize) {
        // Capped, because a thread may have lost its processor.
        let each = (micros(begun.elapsed()) / reads as u64).min(4 * FAST_MICROS);
        self.average_micros.store((7 * self.average_micros.load(Ordering::Relaxed) + each) / 8, Ordering::Relaxed);
    }
}

impl Store {
    pub(crate) async fn fetch_record(self: &Arc<Self>, key: &StorageKey) -> Fetched {
        if let Some(fetched) = self.join_batch(key) {
            return fetched.await.unwrap_or(Err(NotCached));
        }
        let key = key.clone();
        let read = move |store: &Self| {
            let (begun, fetched) = (Instant::now(), store.read_small(&key));
            store.shared.fetches.measure(begun, 1);
            Ok(fetched)
        };
        Box::pin(self.point_read(read)).await.unwrap_or(Err(NotCached))
    }

    /// Adds a read to a batch that shares a thread. Returns `None` if the disk is slow, or no thread is free.
    fn join_batch(self: &Arc<Self>, key: &StorageKey) -> Option<oneshot::Receiver<Fetched>> {
        if self.commits_in_place || self.shared.fetches.average_micros.load(Ordering::Relaxed) >= FAST_MICROS {
            return None;
        }
        let mut waiting = self.shared.fetches.waiting.lock();
        if waiting.len().is_multiple_of(BATCH_MAX) {
            let (permit, store) =
                (Arc::clone(&self.shared.fetches.threads).try_acquire_owned().ok()?, Arc::clone(self));
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                tokio::task::spawn_blocking(move || {
                    store.read_batch();
                    drop(permit);
                });
            });
        }
        let (sender, receiver) = oneshot::channel();
        waiting.push((key.clone(), sender));
        Some(receiver)
    }

    fn read_batch(&self) {
        let mut waiting = self.shared.fetches.waiting.lock();
        let count = waiting.len().min(BATCH_MAX);
        let batch = Vec::from_iter(waiting.drain(..count));
        drop(waiting);
        let begun = Instant::now();
        let fetched = Vec::from_iter(batch.iter().map(|(key, _)| self.read_small(key)));
        self.shared.fetches.measure(begun, count);
        // All at once, so that the runtime wakes once.
        batch.into_iter().zip(fetched).for_each(|((_, sender), fetched)| drop(sender.send(fetched)));
    }

    fn read_small(&self, key: &StorageKey) -> Fetched {
        let database = self.shared.database.open_part(key.part()).or(Err(NotCached))?;
        let Some(bytes) = database.record(key.as_bytes()).or(Err(NotCached))? else { return Ok(None) };
        values::decode_small(&database, key.as_bytes(), &bytes, RECORD_BYTES_MAX).ok_or(NotCached).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 320 requests look into the cache.
    fn lookups(fetches: &Fetches, found: &Fetched) -> usize {
        let mut count = 0;
        for _ in 0..320 {
            let _ = fetches.probe(|| {
                count += 1;
                found.clone()
            });
        }
        count
    }

    #[test]
    fn probes_stop_while_they_miss_and_return_with_hits_or_a_stalled_disk() {
        let (fetches, hit, miss) = (Fetches::default(), Ok(None), Err(NotCached));
        lookups(&fetches, &miss);
        assert_eq!(lookups(&fetches, &miss), 20);
        let stalled = fetches.threads.try_acquire_many(8).expect("all are free");
        assert_eq!(lookups(&fetches, &miss), 320);
        drop(stalled);
        lookups(&fetches, &hit);
        assert_eq!(lookups(&fetches, &hit), 320);
    }
}
