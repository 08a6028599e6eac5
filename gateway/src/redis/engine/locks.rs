//! Advisory locks: transactions that conflict take turns, across the gateways of all nodes.
//!
//! A commit checks its keys in any case, so a lost or late message costs a transaction at most a retry. Only a large
//! flush relies on the locks, to look atomic.
//!
//! **Rules**, after Lamport's bakery algorithm.
//! - *Upon a conflict, or a lock on one of its keys*: a transaction draws a ticket above all that its gateway knows,
//!   and tells all gateways its keys. It runs when no lower ticket has any of them.
//! - *Upon any other write of a locked key*: wait for the tickets that are known then.
//! - A transaction that lists keys, or has thousands, locks their [`whole`] bucket.
//! - A lock ends unless its gateway renews it. Nobody waits longer than [`WAIT_MAX`], or [`LONG_WAIT_MAX`] for a lock
//!   on many keys.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::NodeId;
use quorate_rpc::kv::Local;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::Gateway;
use super::peers::Message;

const LEASE: Duration = Duration::from_millis(900);
const WAIT_MAX: Duration = Duration::from_secs(2);
const LONG_WAIT_MAX: Duration = Duration::from_secs(30);

/// A lock on more keys than the first number may take long. One on more than the second locks their buckets.
const FEW_KEYS: usize = 256;
const KEYS_MAX: usize = 16_384;

/// The bits of a hash that stand for the key. The others stand for its bucket.
const KEY_BITS: u64 = u64::MAX >> 24;

/// A number in the queue, and a random one that breaks ties.
pub(crate) type Ticket = (u64, u64);

/// The locks that a gateway knows of.
#[derive(Default)]
pub(crate) struct Locks {
    known: Mutex<BTreeMap<Ticket, Known>>,
    has_any: AtomicBool,
}

struct Known {
    keys: HashSet<u64>,
    /// The [`whole`] bucket of each.
    buckets: HashSet<u64>,
    until: Instant,
    /// Waiters see it dropped.
    ended: watch::Sender<()>,
}

/// A lock of this gateway. Dropping it unlocks.
pub(crate) struct Lock {
    gateway: Arc<Gateway>,
    ticket: Ticket,
    keys: watch::Sender<Vec<u64>>,
}

/// The same on every node.
pub(crate) fn hash(bucket: &str, key: &[u8]) -> u64 {
    whole(bucket) | (digest(key) & KEY_BITS).max(2)
}

/// Stands for all keys of a bucket.
pub(crate) fn whole(bucket: &str) -> u64 {
    digest(bucket.as_bytes()) & !KEY_BITS
}

/// Holds back the reads of a bucket, beside a lock on the [`whole`].
pub(crate) fn reads(bucket: &str) -> u64 {
    whole(bucket) | 1
}

fn digest(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*blake3::hash(bytes).as_bytes().first_chunk().expect("a digest has 32 bytes"))
}

impl Known {
    fn covers(&self, key: u64) -> bool {
        match key & KEY_BITS {
            0 => self.buckets.contains(&key),
            1 => self.keys.contains(&key),
            _ => self.keys.contains(&key) || self.keys.contains(&(key & !KEY_BITS)),
        }
    }

    fn wait_max(&self) -> Duration {
        if self.keys.len() > FEW_KEYS || !self.buckets.is_disjoint(&self.keys) { LONG_WAIT_MAX } else { WAIT_MAX }
    }
}

impl Locks {
    pub(crate) fn note(&self, ticket: Ticket, keys: Vec<u64>) {
        let (mut known, until) = (self.known.lock(), Instant::now() + LEASE);
        let lock = known.entry(ticket).or_insert_with(|| Known {
            keys: HashSet::new(),
            buckets: HashSet::new(),
            until,
            ended: watch::Sender::new(()),
        });
        lock.buckets.extend(keys.iter().map(|key| key & !KEY_BITS));
        lock.keys.extend(keys);
        lock.until = until;
        self.has_any.store(true, Ordering::Relaxed);
    }

    pub(crate) fn forget(&self, ticket: Ticket) {
        self.known.lock().remove(&ticket);
    }

    /// False is certain, and cheap.
    pub(crate) fn may_have_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    pub(crate) fn has(&self, keys: &[u64]) -> bool {
        self.last_before(self.next(), keys, Instant::now()).is_some()
    }

    /// Waits for the locks that there are on a key now.
    pub(crate) async fn pass(&self, key: u64) {
        self.wait(self.next(), &[key]).await;
    }

    fn next(&self) -> Ticket {
        (self.known.lock().last_key_value().map_or(0, |((last, _), _)| last.saturating_add(1)), 0)
    }

    /// The last lock for which one still waits who has `begun` then, and when to look again.
    fn last_before(&self, ticket: Ticket, keys: &[u64], begun: Instant) -> Option<(Instant, watch::Receiver<()>)> {
        let (mut known, now) = (self.known.lock(), Instant::now());
        known.retain(|_, lock| now < lock.until);
        self.has_any.store(!known.is_empty(), Ordering::Relaxed);
        let (_, lock) = known
            .range(..ticket)
            .rfind(|(_, lock)| now < begun + lock.wait_max() && keys.iter().any(|key| lock.covers(*key)))?;
        Some((lock.until.min(begun + lock.wait_max()), lock.ended.subscribe()))
    }

    async fn wait(&self, ticket: Ticket, keys: &[u64]) {
        let begun = Instant::now();
        while let Some((until, mut ended)) = self.last_before(ticket, keys, begun) {
            let _looks_again = timeout_at(until, ended.changed()).await;
        }
    }
}

impl Lock {
    /// Draws a ticket.
    pub(crate) fn new(gateway: &Arc<Gateway>) -> Self {
        let (ticket, keys) = ((gateway.locks.next().0, rand::random()), watch::Sender::new(Vec::new()));
        for node in gateway.node.gateway_peers().into_iter().chain([gateway.node.id()]) {
            tokio::spawn(renew(Arc::clone(gateway), node, ticket, keys.subscribe()));
        }
        Self { gateway: Arc::clone(gateway), ticket, keys }
    }

    /// Waits for its turn at these keys.
    pub(crate) async fn take(&self, keys: &[u64]) {
        let (Self { gateway, ticket, .. }, mut keys) = (self, keys.to_vec());
        if keys.len() > KEYS_MAX {
            keys = Vec::from_iter(keys.iter().map(|key| key & !KEY_BITS).collect::<HashSet<_>>());
        }
        gateway.locks.note(*ticket, keys.clone());
        self.keys.send_replace(keys.clone());
        if keys.iter().any(|key| key & KEY_BITS == 0) {
            // Any write would conflict, so it pays to wait until all gateways know.
            let message = Message::Lock(*ticket, keys.clone());
            join_all(gateway.node.gateway_peers().into_iter().map(|peer| gateway.ask(peer, &message))).await;
        }
        gateway.locks.wait(*ticket, &keys).await;
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.gateway.locks.forget(self.ticket);
    }
}

/// Keeps one gateway informed. One message at a time, so that the last one unlocks.
async fn renew(gateway: Arc<Gateway>, node: NodeId, ticket: Ticket, mut keys: watch::Receiver<Vec<u64>>) {
    let is_here = node == gateway.node.id();
    while !matches!(timeout(LEASE / 3, keys.changed()).await, Ok(Err(_))) {
        let keys = keys.borrow_and_update().clone();
        if is_here {
            gateway.locks.note(ticket, keys);
        } else {
            gateway.ask(node, &Message::Lock(ticket, keys)).await;
        }
    }
    if is_here {
        gateway.locks.forget(ticket);
    } else {
        gateway.ask(node, &Message::Unlock(ticket)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lock_on_a_bucket_meets_those_on_its_keys_and_no_reads() {
        let locks = Locks::default();
        locks.note((1, 1), vec![whole("a"), hash("b", b"k")]);
        assert!(locks.has(&[hash("a", b"other")]) && locks.has(&[whole("b")]));
        assert!(!locks.has(&[hash("b", b"other"), whole("c"), reads("a")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_waits_for_earlier_tickets_only_and_no_longer_than_their_lease() {
        let locks = Locks::default();
        locks.note((4, 9), vec![1, 2]);
        assert!(locks.has(&[2, 3]) && !locks.has(&[3]));
        let mut write = pin!(locks.pass(1));
        assert!(poll!(&mut write).is_pending());
        locks.note((5, 7), vec![1]);
        locks.forget((4, 9));
        assert!(poll!(&mut write).is_ready());

        let began = Instant::now();
        locks.pass(1).await;
        assert!((LEASE..WAIT_MAX).contains(&began.elapsed()) && !locks.may_have_any());
    }
}
