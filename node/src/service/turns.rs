//! Large requests take turns when a node is busy.
//!
//! More of them fit into memory than a node can finish in time. If it began them all, each would get half done and
//! then time out, and so would the small requests between them (decision 48).
//!
//! **Promise.** Large requests begin in the order of their arrival, a *window* of bytes at a time. Small ones never
//! wait for a turn.
//!
//! **Rules.**
//! - *Upon a request, while requests hold less memory than the window and nobody has a turn*: it begins.
//! - *Otherwise* it is weighed: its values, and what its keys hold. A small one begins, a large one joins the queue.
//! - *Upon an answer, or a caller that leaves the queue*: those begin that fit now. The first one always fits. Changes
//!   of one key share their rounds, so that key counts once.
//! - *Upon a full queue, or a wait that has used three quarters of the request's time*: it is refused as overloaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt;
use futures::channel::oneshot;
use quorate_protocol::chain::votes::Transaction;
use quorate_protocol::notes::Mark;
use quorate_protocol::outcome::{Failure, Reason};
use quorate_protocol::{BucketId, Level, Tick};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Measure, Service};
use crate::key::{Key, StorageKey};
use crate::runtime::{Event, Storage};
use crate::tasks::wait;
use crate::{Request, What};

/// A request is large if no more than so many of its size fit into the window.
const LARGE_IN_WINDOW: usize = 256;

/// Most requests that have a turn or wait for one: half of what a node lets in by default.
const QUEUE_MAX: usize = 512;

/// Of so many large keys the size is remembered, for so many microseconds. Loading one again for each retry would
/// take all the time that refusing it has saved.
const SIZES_MAX: usize = 4_096;
const SIZE_MICROS: u64 = 10_000_000;

/// The large requests of a node.
#[derive(Debug)]
pub struct Turns {
    window_bytes: usize,
    /// Each [`Turn`] has a clone.
    queue: Arc<Mutex<Queue>>,
    /// By the hash of the key, with the time when it was so. Keys with the same hash only wait needlessly.
    sizes: Mutex<BTreeMap<u64, (usize, Tick)>>,
}

#[derive(Debug, Default)]
struct Queue {
    window_bytes: usize,
    last: u64,
    /// The sender is dropped when its request may begin.
    requests: BTreeMap<u64, (Weight, Option<oneshot::Sender<()>>)>,
}

/// How much work a request is.
#[derive(Clone, Copy, Debug)]
struct Weight {
    /// Bytes that it brings.
    own: usize,
    /// Bytes that its keys hold.
    stored: usize,
    /// The hash of the one key that it changes.
    changes: Option<u64>,
}

/// A place in the queue, until it is dropped.
#[derive(Debug)]
pub(super) struct Turn(Arc<Mutex<Queue>>, u64);

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queue = lock(&self.0);
        queue.requests.remove(&self.1);
        queue.advance();
    }
}

impl Queue {
    fn advance(&mut self) {
        let (mut bytes, mut keys) = (0, BTreeSet::new());
        for (place, (weight, waits)) in self.requests.values_mut().enumerate() {
            bytes += weight.own + if weight.changes.is_none_or(|key| keys.insert(key)) { weight.stored } else { 0 };
            if place > 0 && bytes > self.window_bytes {
                return;
            }
            *waits = None;
        }
    }
}

impl Turns {
    /// With a window of so many bytes.
    #[must_use]
    pub fn new(window_bytes: usize) -> Self {
        let queue = Arc::new(Mutex::new(Queue { window_bytes, ..Queue::default() }));
        Self { window_bytes, queue, sizes: Mutex::default() }
    }

    pub(crate) fn is_large(&self, bytes: usize) -> bool {
        bytes > self.window_bytes / LARGE_IN_WINDOW
    }

    /// Remembers that a key is large. A node that is no home of the key learns it only from replies.
    pub(crate) fn note(&self, (bucket, key): (BucketId, &[u8]), bytes: usize, now: Tick) {
        let mut sizes = lock(&self.sizes);
        if sizes.len() >= SIZES_MAX {
            sizes.clear();
        }
        sizes.insert(hash(bucket, key), (bytes, now));
    }

    /// Joins the queue, unless it is full. The receiver ends when the turn has come.
    fn join(&self, weight: Weight) -> Option<(Turn, oneshot::Receiver<()>)> {
        let (mut queue, (waits, has_come)) = (lock(&self.queue), oneshot::channel());
        let number = (queue.requests.len() < QUEUE_MAX).then_some(queue.last + 1)?;
        queue.last = number;
        queue.requests.insert(number, (weight, Some(waits)));
        queue.advance();
        Some((Turn(Arc::clone(&self.queue), number), has_come))
    }
}

/// Waits for the turn of a request on one key, if it needs one. A read at `one` needs no other node as a rule, and an
/// eventual write must begin at once (decision 7).
pub(super) async fn of_request(node: &impl Service, request: &Request<Key>) -> Result<Option<Turn>, Failure> {
    let Request { key, level, deadline, what } = request;
    if !is_busy(node) || *level == Level::One || matches!(what, What::Write { .. } | What::Edit { .. }) {
        return Ok(None);
    }
    let (own, stored) = (what.values().map(|value| value.len()).sum(), size(node, key.stored()));
    let changes = what.op().map(|_| hash(key.bucket().id, key.name()));
    // Boxed: it is rare, and would enlarge every request.
    Box::pin(take(node, Weight { own, stored, changes }, *deadline)).await.map_err(|failure| failure.of(what.attempt()))
}

/// The same for a transaction that brings `own` bytes.
pub(super) async fn of_transaction(
    node: &impl Service,
    own: usize,
    transaction: &Transaction,
    deadline: Tick,
) -> Result<Option<Turn>, Failure> {
    if !is_busy(node) {
        return Ok(None);
    }
    let window_bytes = node.memory().turns.window_bytes;
    let keys = transaction.keys.iter().map(|name| node.locate(name.bucket, &name.key));
    let stored = keys.fold(0, |sum, key| if sum > window_bytes { sum } else { sum + size(node, &key) });
    take(node, Weight { own, stored, changes: None }, deadline).await
}

fn is_busy(node: &impl Service) -> bool {
    let memory = node.memory();
    memory.requests.held() > memory.turns.window_bytes || Arc::strong_count(&memory.turns.queue) > 1
}

/// About how many bytes a key holds, as far as this node knows.
fn size(node: &impl Service, key: &StorageKey) -> usize {
    let (turns, now) = (&node.memory().turns, node.now());
    let noted = lock(&turns.sizes).get(&hash(key.bucket(), key.key())).copied();
    if let Some((bytes, _)) = noted.filter(|(_, at)| now.since(*at) < SIZE_MICROS) {
        return bytes;
    }
    let record = node.storage().with_record(key, |records, host| records.latest(host, key)).unwrap_or_default();
    let bytes = record.eventual.bytes().max(record.chain.accepted.map_or(0, |last| last.state.siblings.bytes()));
    if turns.is_large(bytes) {
        turns.note((key.bucket(), key.key()), bytes, now);
    }
    bytes
}

async fn take(node: &impl Service, weight: Weight, deadline: Tick) -> Result<Option<Turn>, Failure> {
    let (turns, now) = (&node.memory().turns, node.now());
    if !turns.is_large(weight.own + weight.stored) {
        return Ok(None);
    }
    if let Some((turn, has_come)) = turns.join(weight)
        && wait(node, has_come.map(drop), now.after(deadline.since(now) / 4 * 3)).await
    {
        node.report(Event::Mark(Mark::TookTurn));
        // The node may have been quarantined meanwhile.
        node.serves()?;
        return Ok(Some(turn));
    }
    node.report(Event::Mark(Mark::GotNoTurn));
    node.measure(Measure::NoRoom);
    Err(Reason::Overloaded.into())
}

fn hash(bucket: BucketId, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, bucket.0.into())
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Joined = Vec<(Turn, oneshot::Receiver<()>)>;

    fn join(turns: &Turns, weights: &[(usize, Option<u64>)]) -> Joined {
        weights.iter().map_while(|&(stored, changes)| turns.join(Weight { own: 1, stored, changes })).collect()
    }

    fn begun(joined: &mut Joined) -> Vec<bool> {
        joined.iter_mut().map(|(_, has_come)| has_come.try_recv().is_err()).collect()
    }

    #[test]
    fn requests_begin_in_their_order_and_one_that_is_larger_than_the_window_goes_alone() {
        let mut joined = join(&Turns::new(100), &[40, 40, 500, 10].map(|bytes| (bytes, None)));
        assert_eq!(begun(&mut joined), [true, true, false, false]);
        joined.drain(..2);
        assert_eq!(begun(&mut joined), [true, false]);
    }

    #[test]
    fn whoever_leaves_the_queue_holds_up_nobody() {
        let mut joined = join(&Turns::new(100), &[40, 500, 10].map(|bytes| (bytes, None)));
        drop(joined.remove(1));
        assert_eq!(begun(&mut joined), [true, true]);
    }

    #[test]
    fn changes_of_one_key_count_it_once() {
        let mut joined = join(&Turns::new(100), &[1, 2, 1, 2, 3].map(|key| (40, Some(key))));
        assert_eq!(begun(&mut joined), [true, true, true, true, false]);
    }

    #[test]
    fn the_queue_has_an_end() {
        assert_eq!(join(&Turns::new(100), &[(40, None); QUEUE_MAX + 1]).len(), QUEUE_MAX);
    }
}
