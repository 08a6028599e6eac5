//! Reads of records that are in no cache of this process. They may wait for the disk, so other threads make them.
//!
//! While the page cache answers them, waking a thread costs more than a read. So the reads of one turn of the runtime
//! share a thread. While the disk is slower, each has its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorate_node::env::NotCached;
use quorate_protocol::KeyRecord;
use quorate_protocol::replica::key::StorageKey;
use tokio::sync::{Semaphore, oneshot};

use super::encoding;
use crate::clock::micros;
use crate::store::Store;

/// Threads that read records or pages at a time. Further reads wait.
const THREADS_MAX: usize = 64;

/// Most reads that share a thread.
const BATCH_MAX: usize = 16;

/// They share one while the average read is faster than this.
const FAST_MICROS: u64 = 100;

/// A larger record stays in the block cache: nothing has reserved memory for a copy.
const RECORD_BYTES_MAX: usize = 32 << 10;

type Fetched = Result<Option<(KeyRecord, usize)>, NotCached>;

pub(crate) struct Fetches {
    pub(crate) threads: Arc<Semaphore>,
    /// Each batch of them has a task, which is about to take it.
    waiting: Mutex<Vec<(StorageKey, oneshot::Sender<Fetched>)>>,
    average_micros: AtomicU64,
}

impl Default for Fetches {
    fn default() -> Self {
        Self { threads: Arc::new(Semaphore::new(THREADS_MAX)), waiting: Mutex::default(), average_micros: 0.into() }
    }
}

impl Fetches {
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
            store.fetches.measure(begun, 1);
            Ok(fetched)
        };
        Box::pin(self.point_read(read)).await.unwrap_or(Err(NotCached))
    }

    /// None if the disk is slow, or no thread is free.
    fn join_batch(self: &Arc<Self>, key: &StorageKey) -> Option<oneshot::Receiver<Fetched>> {
        if self.commits_in_place || self.fetches.average_micros.load(Ordering::Relaxed) >= FAST_MICROS {
            return None;
        }
        let mut waiting = self.fetches.waiting.lock();
        if waiting.len().is_multiple_of(BATCH_MAX) {
            let (permit, store) = (Arc::clone(&self.fetches.threads).try_acquire_owned().ok()?, Arc::clone(self));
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
        let mut waiting = self.fetches.waiting.lock();
        let count = waiting.len().min(BATCH_MAX);
        let batch = Vec::from_iter(waiting.drain(..count));
        drop(waiting);
        let begun = Instant::now();
        let fetched = Vec::from_iter(batch.iter().map(|(key, _)| self.read_small(key)));
        self.fetches.measure(begun, count);
        // All at once, so that the runtime wakes once.
        batch.into_iter().zip(fetched).for_each(|((_, sender), fetched)| drop(sender.send(fetched)));
    }

    fn read_small(&self, key: &StorageKey) -> Fetched {
        let database = self.shared.database.open_part(key.part()).or(Err(NotCached))?;
        let Some(bytes) = database.record(key.as_bytes()).or(Err(NotCached))? else { return Ok(None) };
        let record = (bytes.len() <= RECORD_BYTES_MAX).then(|| encoding::decode(&bytes).ok()).flatten();
        Ok(Some((record.ok_or(NotCached)?, bytes.len())))
    }
}
