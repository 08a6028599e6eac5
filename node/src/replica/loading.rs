//! Record loading: a request whose record is not in memory waits for the disk alone, without a lock or a thread.
//!
//! **Rules.**
//! - *Upon a request for such a record*: change nothing, and take a [`Load`]. Read the record, and cache it unless
//!   its table was written meanwhile. Then serve the request as if it had just arrived.
//! - *Upon a request for a key that others wait for*: queue behind them. So a key's requests keep their order, and
//!   share one read.
//! - *Upon a record that has left the cache again*: read it under the lock, so that every request makes progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures::channel::oneshot;
use futures::{StreamExt, stream};
use quorate_protocol::replica::key::StorageKey;
use xxhash_rust::xxh3::xxh3_64;

use super::disk_latency;
use crate::env::Disk;
use crate::task::lock;
use crate::{Env, Node};

/// Records that a background task reads at a time.
const AT_ONCE_MAX: usize = 16;

/// Most keys that are remembered as cold.
const COLD_MAX: usize = 4_096;

/// The requests that wait for a record.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    /// For each key, a signal that fires when the key's last request ends.
    last: Mutex<BTreeMap<StorageKey, oneshot::Receiver<()>>>,
    count: AtomicUsize,
    /// The hashes of the keys that requests have lately waited for.
    cold: Mutex<BTreeSet<u64>>,
    /// Whether any key is cold. If none is, requests need no lock.
    has_cold: AtomicBool,
}

impl Loads {
    /// Notes that a request has not found a key in memory.
    pub(crate) fn note_cold(&self, key: &StorageKey) {
        let mut cold = lock(&self.cold);
        if cold.len() >= COLD_MAX {
            cold.clear();
        }
        cold.insert(xxh3_64(key.as_bytes()));
        self.has_cold.store(true, Ordering::Relaxed);
    }

    /// Notes that an operation has had the replicas load a key.
    pub(crate) fn note_warm(&self, key: &StorageKey) {
        if self.has_cold.load(Ordering::Relaxed) {
            let mut cold = lock(&self.cold);
            cold.remove(&xxh3_64(key.as_bytes()));
            self.has_cold.store(!cold.is_empty(), Ordering::Relaxed);
        }
    }

    /// Forgets all cold keys: by now they are in the caches, or not in use.
    pub(super) fn forget_cold(&self) {
        self.has_cold.store(false, Ordering::Relaxed);
        lock(&self.cold).clear();
    }

    /// Whether a key was cold a short while ago. The other replicas then probably have to read their disks too.
    pub(crate) fn was_cold(&self, key: &StorageKey) -> bool {
        self.has_cold.load(Ordering::Relaxed) && lock(&self.cold).contains(&xxh3_64(key.as_bytes()))
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

/// A request's position in the queue of its key. The next request continues when this value is dropped.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) key: StorageKey,
    before: Option<oneshot::Receiver<()>>,
    end: Option<oneshot::Sender<()>>,
    loads: Arc<Loads>,
}

impl Load {
    /// Queues a request behind the load of the key's record. Returns `None` if a request for this key can be served at
    /// once.
    pub(crate) fn of(node: &Node<impl Env>, key: &StorageKey) -> Option<Self> {
        let loads = &node.loads;
        if (loads.count() == 0 || !lock(&loads.last).contains_key(key)) && is_in_memory(node, key) {
            return None;
        }
        loads.note_cold(key);
        let (end, ended) = oneshot::channel();
        loads.count.fetch_add(1, Ordering::Relaxed);
        let before = lock(&loads.last).insert(key.clone(), ended);
        Some(Self { key: key.clone(), before, end: Some(end), loads: Arc::clone(loads) })
    }

    /// Waits until the request can be served.
    pub(crate) async fn wait(&mut self, node: &Node<impl Env>) {
        if let Some(before) = &mut self.before {
            let _dropped = before.await;
        }
        if self.before.take().is_none() || !is_in_memory(node, &self.key) {
            disk_latency::timed(node, node.storage.fetch(&node.disk, &self.key)).await;
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let mut last = lock(&self.loads.last);
        if self.end.take().zip(last.get(&self.key)).is_some_and(|(end, last)| end.is_connected_to(last)) {
            // If the last request gives up, the request before it becomes the last.
            match self.before.take_if(|before| before.try_recv().is_ok()) {
                Some(before) => last.insert(self.key.clone(), before),
                None => last.remove(&self.key),
            };
        }
        self.loads.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether reading a key's record would not wait for the disk.
pub(crate) fn is_in_memory(node: &Node<impl Env>, key: &StorageKey) -> bool {
    node.disk.access(|disk| Ok(node.storage.is_in_memory(disk, key))) == Ok(true)
}

/// Loads a record for a background task. No request waits for that task.
pub(crate) async fn load(node: &Node<impl Env>, key: &StorageKey) {
    if !is_in_memory(node, key) {
        node.storage.fetch(&node.disk, key).await;
    }
}

/// Loads the records of several keys concurrently.
pub(crate) async fn load_all(node: &Node<impl Env>, keys: Vec<StorageKey>) {
    stream::iter(keys).for_each_concurrent(AT_ONCE_MAX, |key| async move { load(node, &key).await }).await;
}
