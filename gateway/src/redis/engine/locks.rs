//! Advisory locks: transactions that conflict take turns, across the gateways of all nodes.
//!
//! A commit checks its keys in any case, so a lost or late message costs a transaction at most a retry. Only a large
//! flush relies on the locks, to look atomic.
//!
//! **Rules**, after Lamport's bakery algorithm.
//! - *Upon a conflict, or a lock on one of its keys*: a transaction draws a ticket above all that its gateway knows,
//!   and tells all gateways its keys. It runs when no lower ticket has any of them.
//! - *Upon any other write of a locked key*: wait for the tickets that are known then.
//! - A transaction that lists keys locks their prefix. Nobody locks a key that it may not read.
//! - A lock ends unless its gateway renews it. Nobody waits longer than [`WAIT_MAX`], or [`LONG_WAIT_MAX`] for a lock
//!   on many keys.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::NodeId;
use quorate_protocol::admission::users::Right;
use quorate_rpc::kv::Local;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::Gateway;
use super::caller::Caller;
use super::peers::Message;
use super::workspace::Name;

const LEASE: Duration = Duration::from_millis(900);
const WAIT_MAX: Duration = Duration::from_secs(2);
const LONG_WAIT_MAX: Duration = Duration::from_secs(30);

/// A lock on more than `FEW_KEYS` keys may take long. A lock on more than `KEYS_MAX` keys locks their buckets.
const FEW_KEYS: usize = 256;
const KEYS_MAX: usize = 16_384;
const PREFIXES_MAX: usize = 64;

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
    prefixes: Vec<Target>,
    /// The buckets of the locked keys and prefixes.
    buckets: HashSet<u64>,
    until: Instant,
    /// How long others wait for the lock at most.
    wait_max: Duration,
    /// Dropping this sender tells the waiters that the lock has ended.
    ended: watch::Sender<()>,
}

/// A lock of this gateway. Dropping it unlocks.
pub(crate) struct Lock {
    gateway: Arc<Gateway>,
    ticket: Ticket,
    /// The message about this lock that all gateways are sent.
    message: watch::Sender<Bytes>,
}

/// The target of a lock. The key bits of its hash are 0 for a prefix, and 1 for the reads of a bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Target {
    hash: u64,
    name: Bytes,
}

impl Target {
    pub(crate) fn key(bucket: &str, key: &Bytes) -> Self {
        Self::new(bucket, (digest(key) & KEY_BITS).max(2), key)
    }

    pub(crate) fn prefix(bucket: &str, prefix: &Bytes) -> Self {
        Self::new(bucket, 0, prefix)
    }

    pub(crate) fn reads(bucket: &str) -> Self {
        Self::new(bucket, 1, &Bytes::new())
    }

    fn new(bucket: &str, key_bits: u64, name: &Bytes) -> Self {
        Self { hash: digest(bucket.as_bytes()) & !KEY_BITS | key_bits, name: name.clone() }
    }
}

impl Caller {
    /// Returns the lock targets for these keys and prefixes. If there are too many, returns their whole buckets
    /// instead, where the caller may read those.
    pub(crate) fn lock_targets<'a>(
        &self,
        keys: impl Iterator<Item = (usize, &'a Bytes)>,
        prefixes: &BTreeSet<Name>,
    ) -> Vec<Target> {
        let (may_read, bucket) = (|db, key| self.may(Right::Read, db, key).is_ok(), |db| self.gateway.bucket_name(db));
        let keys = Vec::from_iter(keys.filter(|(db, key)| may_read(*db, key)));
        let mut whole = BTreeSet::from_iter(keys.iter().map(|(db, _)| *db).chain(prefixes.iter().map(|(db, _)| *db)));
        whole.retain(|db| (keys.len() > KEYS_MAX || prefixes.len() > PREFIXES_MAX) && may_read(*db, b""));
        let keys = keys.into_iter().filter(|(db, _)| !whole.contains(db)).map(|(db, key)| Target::key(bucket(db), key));
        let prefixes = prefixes.iter().take(PREFIXES_MAX).cloned().chain(whole.iter().map(|db| (*db, Bytes::new())));
        keys.chain(prefixes.map(|(db, prefix)| Target::prefix(bucket(db), &prefix))).collect()
    }
}

impl Gateway {
    /// Waits for the locks before a ticket, or else for all that there are now.
    pub(crate) async fn wait_for_locks(&self, ticket: Option<Ticket>, targets: &[Target]) {
        let waited = self.locks.wait(ticket.unwrap_or_else(|| self.locks.next()), targets).await;
        waited.inspect(|took| self.node.redis_metrics().lock_wait(*took));
    }
}

fn digest(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*blake3::hash(bytes).as_bytes().first_chunk().expect("a digest has 32 bytes"))
}

impl Known {
    /// Returns whether this lock covers a target. The lock knows only the hashes of its keys. So a prefix does not wait
    /// for locked keys, which costs its transaction at most a retry.
    fn covers(&self, Target { hash, name }: &Target) -> bool {
        let bucket = hash & !KEY_BITS;
        let mut prefixes = self.prefixes.iter().filter(|it| it.hash == bucket).map(|it| &it.name);
        match hash & KEY_BITS {
            0 if name.is_empty() => self.buckets.contains(&bucket),
            0 => self.keys.contains(&bucket) || prefixes.any(|it| name.starts_with(it) || it.starts_with(name)),
            1 => self.keys.contains(hash),
            _ => self.keys.contains(hash) || self.keys.contains(&bucket) || prefixes.any(|it| name.starts_with(it)),
        }
    }
}

impl Locks {
    /// Notes a lock, or renews it. `stretched` lengthens a wait if the nodes are far apart.
    pub(crate) fn note(
        &self,
        ticket: Ticket,
        keys: Vec<u64>,
        prefixes: Vec<Target>,
        stretched: impl Fn(Duration) -> Duration,
    ) {
        let (mut known, until) = (self.known.lock(), Instant::now() + stretched(LEASE));
        let (mut all, ended) = known.remove(&ticket).map(|lock| (lock.keys, lock.ended)).unwrap_or_default();
        all.extend(keys);
        let buckets: HashSet<u64> =
            all.iter().map(|key| key & !KEY_BITS).chain(prefixes.iter().map(|it| it.hash)).collect();
        let has_range = !prefixes.is_empty() || !buckets.is_disjoint(&all);
        let wait_max = if has_range || all.len() > FEW_KEYS { LONG_WAIT_MAX } else { stretched(WAIT_MAX) };
        known.insert(ticket, Known { keys: all, prefixes, buckets, until, wait_max, ended });
        self.has_any.store(true, Ordering::Relaxed);
    }

    pub(crate) fn forget(&self, ticket: Ticket) {
        self.known.lock().remove(&ticket);
    }

    /// Returns whether any lock may exist. The check is cheap, and `false` is certain.
    pub(crate) fn may_have_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    pub(crate) fn has(&self, keys: &[Target]) -> bool {
        self.last_before(self.next(), keys, Instant::now()).is_some()
    }

    fn next(&self) -> Ticket {
        (self.known.lock().last_key_value().map_or(0, |((last, _), _)| last.saturating_add(1)), 0)
    }

    /// The newest lock before `ticket` that blocks `keys`, and when the wait for it times out.
    fn last_before(&self, ticket: Ticket, keys: &[Target], begun: Instant) -> Option<(Instant, watch::Receiver<()>)> {
        let (mut known, now) = (self.known.lock(), Instant::now());
        known.retain(|_, lock| now < lock.until);
        self.has_any.store(!known.is_empty(), Ordering::Relaxed);
        let (_, lock) = known
            .range(..ticket)
            .rfind(|(_, lock)| now < begun + lock.wait_max && keys.iter().any(|key| lock.covers(key)))?;
        Some((lock.until.min(begun + lock.wait_max), lock.ended.subscribe()))
    }

    /// Waits for the earlier locks on `keys`. Returns the duration of the wait, or `None` if there was no wait.
    async fn wait(&self, ticket: Ticket, keys: &[Target]) -> Option<Duration> {
        let (begun, mut waited) = (Instant::now(), None);
        while let Some((until, mut ended)) = self.last_before(ticket, keys, begun) {
            let _looks_again = timeout_at(until, ended.changed()).await;
            waited = Some(begun.elapsed());
        }
        waited
    }
}

impl Lock {
    /// Creates a lock with a new ticket, which is its place in the queue.
    pub(crate) fn new(gateway: &Arc<Gateway>) -> Self {
        let (ticket, message) = ((gateway.locks.next().0, rand::random()), watch::Sender::default());
        for node in gateway.node.gateway_peers().into_iter().chain([gateway.node.id()]) {
            tokio::spawn(renew(Arc::clone(gateway), node, ticket, message.subscribe()));
        }
        Self { gateway: Arc::clone(gateway), ticket, message }
    }

    /// Waits until this lock has its turn at these targets.
    pub(crate) async fn take(&self, targets: &[Target]) {
        let Self { ref gateway, ticket, .. } = *self;
        let needs_name = |it: &&Target| it.hash & KEY_BITS == 0 && !it.name.is_empty();
        let keys = targets.iter().filter(|it| !needs_name(it)).map(|it| it.hash).collect();
        let message = match Vec::from_iter(targets.iter().filter(needs_name).cloned()) {
            prefixes if prefixes.is_empty() => Message::Lock(ticket, keys).encoded(),
            prefixes => Message::LockPrefixes(ticket, keys, prefixes).encoded(),
        };
        gateway.tell(gateway.node.id(), message.clone()).await;
        self.message.send_replace(message.clone());
        if targets.iter().any(|it| it.hash & KEY_BITS == 0) {
            // Any write would conflict, so it pays to wait until all gateways know.
            join_all(gateway.node.gateway_peers().into_iter().map(|peer| gateway.tell(peer, message.clone()))).await;
        }
        gateway.wait_for_locks(Some(ticket), targets).await;
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.gateway.locks.forget(self.ticket);
    }
}

/// Keeps one gateway informed of a lock. Sends one message at a time, so that the last message unlocks.
async fn renew(gateway: Arc<Gateway>, node: NodeId, ticket: Ticket, mut message: watch::Receiver<Bytes>) {
    while !matches!(timeout(LEASE / 3, message.changed()).await, Ok(Err(_))) {
        let message = message.borrow_and_update().clone();
        gateway.tell(node, message).await;
    }
    gateway.tell(node, Message::Unlock(ticket).encoded()).await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lock_on_a_prefix_meets_only_its_keys_and_no_reads() {
        let [key, prefix] = [Target::key, Target::prefix].map(|of| move |db, name: &'static str| of(db, &name.into()));
        let locks = Locks::default();
        locks.note((1, 1), vec![prefix("a", "").hash, key("b", "k").hash], vec![prefix("c", "p:")], |wait| wait);
        let met = [key("a", "k"), prefix("b", ""), key("c", "p:1"), prefix("c", "p"), prefix("c", "p:1")];
        assert!(met.into_iter().all(|it| locks.has(&[it])));
        assert!(!locks.has(&[key("b", "p:1"), key("c", "p"), prefix("c", "q"), prefix("d", ""), Target::reads("a")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_waits_for_earlier_tickets_only_and_no_longer_than_their_lease() {
        let (locks, key) = (Locks::default(), [Target::key("a", &"k".into())]);
        locks.note((4, 9), vec![key[0].hash], Vec::new(), |wait| wait);
        let mut write = pin!(locks.wait(locks.next(), &key));
        assert!(poll!(&mut write).is_pending());
        locks.note((5, 7), vec![key[0].hash], Vec::new(), |wait| wait);
        locks.forget((4, 9));
        assert!(poll!(&mut write).is_ready());
        assert!(locks.wait(locks.next(), &key).await.is_some_and(|it| (LEASE..WAIT_MAX).contains(&it)));
        assert!(!locks.may_have_any());
    }
}
