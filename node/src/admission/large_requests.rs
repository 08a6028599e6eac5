//! Admission queue: large requests wait when a node is busy.
//!
//! More large requests fit into memory than a node can finish in time. If the node began them all, each would get half
//! done and then time out, and so would the small requests between them (`docs/internals/design/overload.md`).
//!
//! **Promise.** The large requests of a class begin in the order of their arrival. Those that run at one time must
//! together fit into a number of bytes, the *window*. Small ones never queue. There are four classes: requests on one
//! key and transactions, each large or very large.
//!
//! **Rules.**
//! - *Upon a request, while requests hold little memory, few read, and the queue is empty*: it begins.
//! - *Otherwise* the node determines its size: the values that it brings, and those that its keys hold. A small one
//!   begins, a large one joins the queue.
//! - *Upon an answer, or a caller that leaves the queue*: the queued requests that now fit into the window begin. The
//!   first one always fits. Changes of one key share their Paxos rounds, so that key counts once.
//! - *Upon a full queue, or a wait that has used three quarters of the request's time*: it is refused as overloaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::join_all;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::key::{Key, StorageKey};
use quorate_protocol::transaction::votes::Transaction;
use quorate_protocol::{BucketId, Siblings, Tick};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::env::{Disk, Event};
use crate::replica::disk_latency;
use crate::task::{lock, wait};
use crate::{Env, Node};

/// A request is large, or very large, if fewer than this number of requests of its size fit into the window.
const LARGE_IN_WINDOW: usize = 256;
const VERY_LARGE_IN_WINDOW: usize = 32;

/// The number of concurrent reads that makes a node busy. Reads are counted because they reserve no memory until their
/// replies arrive.
const READS_MIN: usize = 16;

/// The longest queue: half of the requests that a node admits by default.
const QUEUE_MAX: usize = 512;

/// How many sizes of large keys the node caches, and for how many microseconds. Loading a key again for each retry
/// would take all the time that refusing it has saved.
const SIZES_MAX: usize = 4_096;
const SIZE_MICROS: u64 = 10_000_000;

/// The large requests of a node.
#[derive(Debug)]
pub struct AdmissionQueue {
    window_bytes: usize,
    /// The queue itself. Each [`QueueEntry`] holds a clone of the `Arc`.
    queue: Arc<Mutex<Queue>>,
    /// Counts the reads in flight: each read holds a clone of the `Arc`.
    reads: Arc<()>,
    sizes: Mutex<Sizes>,
    /// The tick from which all cached sizes are too old.
    sizes_until: AtomicU64,
}

/// Size and time of measurement, by key hash. A collision only makes a request wait needlessly.
type Sizes = BTreeMap<u64, (usize, Tick)>;

#[derive(Debug, Default)]
struct Queue {
    window_bytes: usize,
    last: u64,
    /// The requests by their number of arrival. A request's sender is dropped when the request may begin.
    requests: BTreeMap<u64, (Weight, Option<oneshot::Sender<()>>)>,
}

/// How much work a request is.
#[derive(Clone, Copy, Debug)]
struct Weight {
    /// The bytes that the request itself carries.
    own: usize,
    /// The number of bytes that the request's keys hold.
    stored: usize,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Read,
    /// A change of the key with this hash.
    Change(u64),
    /// A transaction, which may stay in the window for a long time while it waits for another transaction.
    Transaction,
}

/// A request's entry in the admission queue. Dropping the entry removes it from the queue.
#[derive(Debug)]
pub(crate) struct QueueEntry(Arc<Mutex<Queue>>, u64);

impl Drop for QueueEntry {
    fn drop(&mut self) {
        let mut queue = lock(&self.0);
        queue.requests.remove(&self.1);
        queue.advance();
    }
}

impl Queue {
    fn advance(&mut self) {
        let (mut sums, mut keys) = ([[0; 2]; 2], BTreeSet::new());
        for (Weight { own, stored, kind }, waits) in self.requests.values_mut() {
            let is_very_large = *own + *stored > self.window_bytes / VERY_LARGE_IN_WINDOW;
            let sum = &mut sums[usize::from(*kind == Kind::Transaction)][usize::from(is_very_large)];
            let (is_first, is_counted) = (*sum == 0, matches!(*kind, Kind::Change(key) if !keys.insert(key)));
            *sum += *own + if is_counted { 0 } else { *stored };
            if is_first || *sum <= self.window_bytes {
                *waits = None;
            }
        }
    }
}

impl AdmissionQueue {
    /// Creates an empty queue with a window of `window_bytes` bytes.
    #[must_use]
    pub fn new(window_bytes: usize) -> Self {
        let queue = Arc::new(Mutex::new(Queue { window_bytes, ..Queue::default() }));
        Self { window_bytes, queue, reads: Arc::default(), sizes: Mutex::default(), sizes_until: 0.into() }
    }

    pub(crate) fn is_large(&self, bytes: usize) -> bool {
        bytes > self.window_bytes / LARGE_IN_WINDOW
    }

    /// Caches the size of a key. A node that is no replica of the key learns it only from replies.
    pub(crate) fn note(&self, (bucket, key): (BucketId, &[u8]), bytes: usize, now: Tick) {
        let mut sizes = lock(&self.sizes);
        if sizes.len() >= SIZES_MAX {
            sizes.clear();
        }
        sizes.insert(hash(bucket, key), (bytes, now));
        self.sizes_until.store(now.after(SIZE_MICROS).0, Ordering::Relaxed);
    }

    /// The sizes, unless all are too old. So a node without large keys takes no lock.
    fn sizes(&self, now: Tick) -> Option<MutexGuard<'_, Sizes>> {
        (now.0 < self.sizes_until.load(Ordering::Relaxed)).then(|| lock(&self.sizes))
    }

    /// Forgets the size of a key if an answer shows that it has become small.
    pub(crate) fn answered(&self, key: &Key, holds: &Siblings, now: Tick) {
        if let Some(mut sizes) = self.sizes(now)
            && !self.is_large(holds.bytes())
        {
            sizes.remove(&hash(key.stored().bucket(), key.name()));
        }
    }

    /// Counts a read, until this is dropped.
    pub(crate) fn reading(&self) -> Arc<()> {
        Arc::clone(&self.reads)
    }

    /// Adds a request to the queue, unless the queue is full and the request would wait. The receiver ends when the
    /// request may begin.
    fn join(&self, weight: Weight) -> Option<(QueueEntry, oneshot::Receiver<()>)> {
        let (mut queue, (waits, admitted)) = (lock(&self.queue), oneshot::channel());
        queue.last += 1;
        let number = queue.last;
        queue.requests.insert(number, (weight, Some(waits)));
        queue.advance();
        if queue.requests.len() > QUEUE_MAX && queue.requests[&number].1.is_some() {
            queue.requests.remove(&number);
            return None;
        }
        Some((QueueEntry(Arc::clone(&self.queue), number), admitted))
    }
}

/// Queues a request on one key, if the node is busy and the request is large. The request carries `own` bytes.
pub(crate) async fn of_key(
    node: &Node<impl Env>,
    key: &Key,
    own: usize,
    is_change: bool,
    (now, deadline): (Tick, Tick),
) -> Result<Option<QueueEntry>, Failure> {
    let stored = match size(node, key.stored(), now) {
        Some(bytes) => bytes,
        None => Box::pin(size_on_disk(node, key.stored())).await,
    };
    if !node.memory.large_requests.is_large(own + stored) {
        return Ok(None);
    }
    let kind = if is_change { Kind::Change(hash(key.stored().bucket(), key.name())) } else { Kind::Read };
    // The future is boxed: waiting is rare, and the future would enlarge every request.
    Box::pin(wait_in_queue(node, Weight { own, stored, kind }, deadline)).await.map(Some)
}

/// Queues a transaction, if the node is busy and the transaction is large. The transaction carries `own` bytes.
pub(crate) async fn of_transaction(
    node: &Node<impl Env>,
    own: usize,
    transaction: &Transaction,
    deadline: Tick,
) -> Result<Option<QueueEntry>, Failure> {
    if !is_busy(node) {
        return Ok(None);
    }
    let queue = &node.memory.large_requests;
    let keys = transaction.keys.iter().map(|name| node.locate(name.bucket, &name.key));
    let (mut stored, mut on_disk) = (0, Vec::new());
    for key in keys {
        match if stored > queue.window_bytes { Some(0) } else { size(node, &key, node.now()) } {
            Some(bytes) => stored += bytes,
            None => on_disk.push(async move { size_on_disk(node, &key).await }),
        }
    }
    stored += join_all(on_disk).await.into_iter().sum::<usize>();
    if !queue.is_large(own + stored) {
        return Ok(None);
    }
    let entry = wait_in_queue(node, Weight { own, stored, kind: Kind::Transaction }, deadline).await?;
    // The transaction's response will not show the new sizes of the keys.
    if let Some(mut sizes) = queue.sizes(node.now()) {
        transaction.keys.iter().for_each(|name| _ = sizes.remove(&hash(name.bucket, &name.key)));
    }
    Ok(Some(entry))
}

/// Whether large requests must queue.
pub(crate) fn is_busy(node: &Node<impl Env>) -> bool {
    let AdmissionQueue { window_bytes, queue, reads, .. } = &node.memory.large_requests;
    node.memory.requests.held() >= *window_bytes || Arc::strong_count(queue) > 1 || Arc::strong_count(reads) > READS_MIN
}

/// About how many bytes a key holds, if this node knows that without a disk read.
fn size(node: &Node<impl Env>, key: &StorageKey, now: Tick) -> Option<usize> {
    let queue = &node.memory.large_requests;
    let noted = queue.sizes(now).and_then(|sizes| sizes.get(&hash(key.bucket(), key.key())).copied());
    noted.filter(|(_, at)| now.since(*at) < SIZE_MICROS).map(|(bytes, _)| bytes).or_else(|| read_size(node, key, false))
}

/// Returns the size of a key whose record must be loaded from disk. Does not wait for a slow disk: the key then counts
/// as small.
async fn size_on_disk(node: &Node<impl Env>, key: &StorageKey) -> usize {
    node.loads.note_cold(key);
    let slow = node.layout().of_part(key.part()).and_then(|placed| disk_latency::slow(node, placed.homes.as_slice()));
    let until = node.now().after(node.settings.timing.hedge_after);
    let is_loaded = slow != Some(node.me())
        && wait(node, disk_latency::timed(node, node.storage.fetch(&node.disk, key)), until).await;
    is_loaded.then(|| read_size(node, key, true)).flatten().unwrap_or(0)
}

pub(crate) fn read_size(node: &Node<impl Env>, key: &StorageKey, may_wait: bool) -> Option<usize> {
    let queue = &node.memory.large_requests;
    let bytes = node.disk.access(|disk| Ok(node.storage.value_bytes(disk, key, may_wait))).ok()??;
    if queue.is_large(bytes) {
        queue.note((key.bucket(), key.key()), bytes, node.now());
    }
    Some(bytes)
}

async fn wait_in_queue(node: &Node<impl Env>, weight: Weight, deadline: Tick) -> Result<QueueEntry, Failure> {
    let (queue, now) = (&node.memory.large_requests, node.now());
    if let Some((entry, admitted)) = queue.join(weight)
        && wait(node, admitted.map(drop), now.after(deadline.since(now) / 4 * 3)).await
    {
        node.env.observe(Event::Mark(Mark::TookTurn));
        // The node may have been quarantined meanwhile.
        node.identity.verdict()?;
        return Ok(entry);
    }
    node.env.observe(Event::Mark(Mark::GotNoTurn));
    Err(super::in_flight::overloaded(node))
}

fn hash(bucket: BucketId, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, bucket.0.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    type Joined = Vec<(QueueEntry, oneshot::Receiver<()>)>;

    fn join(queue: &AdmissionQueue, weights: &[(usize, Kind)]) -> Joined {
        weights.iter().map_while(|&(stored, kind)| queue.join(Weight { own: 1, stored, kind })).collect()
    }

    fn begun(joined: &mut Joined) -> Vec<bool> {
        joined.iter_mut().map(|(_, admitted)| admitted.try_recv().is_err()).collect()
    }

    #[test]
    fn requests_begin_in_their_order_and_one_that_is_larger_than_the_window_goes_alone() {
        let mut joined = join(&AdmissionQueue::new(100), &[40, 40, 500, 10].map(|bytes| (bytes, Kind::Read)));
        assert_eq!(begun(&mut joined), [true, true, false, false]);
        joined.drain(..2);
        assert_eq!(begun(&mut joined), [true, false]);
    }

    #[test]
    fn whoever_leaves_the_queue_holds_up_nobody() {
        let mut joined = join(&AdmissionQueue::new(100), &[40, 500, 10].map(|bytes| (bytes, Kind::Read)));
        drop(joined.remove(1));
        assert_eq!(begun(&mut joined), [true, true]);
    }

    #[test]
    fn changes_of_one_key_count_it_once() {
        let mut joined = join(&AdmissionQueue::new(100), &[1, 2, 1, 2, 3].map(|key| (40, Kind::Change(key))));
        assert_eq!(begun(&mut joined), [true, true, true, true, false]);
    }

    #[test]
    fn a_full_queue_holds_up_no_other_class() {
        let queue = AdmissionQueue::new(100);
        let full = join(&queue, &[(40, Kind::Transaction); QUEUE_MAX + 1]);
        assert_eq!(full.len(), QUEUE_MAX);
        assert_eq!(begun(&mut join(&queue, &[(99, Kind::Read), (1, Kind::Read), (1, Kind::Transaction)])), [true; 3]);
    }
}
