//! Paxos repair schedule: which keys are undecided at this replica, and when the replica finishes them.
//!
//! **Promise.** An accepted state does not stay undecided for long, even if its proposer dies: the state is chosen, or
//! replaced by the chosen one. Safety does not depend on this repair. Without the repair, the next linearizable
//! operation on the key would decide the state, perhaps months later, and until then reads below `quorum` would not see
//! the write.
//!
//! **Rules.**
//! - *Upon accepting a state*: note the key. *Upon learning that it is chosen, or dropping its record*: forget it.
//! - *Upon a key that has been noted for `AFTER`*: read it linearizably, which finishes it. Repeat at that interval
//!   while it stays noted. Replicas later on the preference list wait longer, so that they do not all read at once.
//! - A key that a transaction holds stays noted although its state is chosen. Paxos repair resolves the transaction.
//! - *Upon start*, and after the table has overflowed: search the index for undecided keys.
//!
//! Source: Cassandra's automatic repair of uncommitted Paxos state (CEP-14).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quorate_protocol::paxos::PaxosRequest;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{BucketId, Tick};
use quorate_ring::{NodeId, PartitionId, PreferenceList};
use xxhash_rust::xxh3::xxh3_64;

use crate::task::lock;

/// Locks over which the keys are spread.
const TABLES: usize = 32;

/// How long a coordinator has time to say that a state is chosen, in microseconds.
const AFTER: u64 = 2_000_000;

/// How much longer each replica waits than the one before it on the preference list, in microseconds.
const AFTER_RANK: u64 = 1_000_000;

/// How long finishing one key may take, in microseconds.
pub const FINISH_MICROS: u64 = 2_000_000;

/// Most keys in the table: a few megabytes. Paxos repair finds further ones in the index.
const KEYS_MAX: usize = 65_536;

/// Returns a node's index among the nodes that finish a key. A former replica comes after all current replicas.
#[must_use]
pub fn rank(replicas: &PreferenceList, me: NodeId) -> usize {
    replicas.iter().position(|replica| replica == me).unwrap_or(replicas.len())
}

/// The work that is left to finish a key, see [`KeyRecord::is_unfinished`](quorate_protocol::KeyRecord::is_unfinished).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// The key is finished.
    Nothing,
    /// The key is unfinished, and a proposer has just worked on it.
    AtWork,
    /// The key is unfinished, with no sign of a proposer.
    Waiting,
}

impl Left {
    /// Returns what a Paxos request leaves to repair. A `Learn` is no sign of an active proposer, because anti-entropy
    /// repeats it.
    pub(crate) fn after(request: &PaxosRequest, is_unfinished: bool) -> Self {
        match request {
            _ if !is_unfinished => Self::Nothing,
            PaxosRequest::Learn { .. } => Self::Waiting,
            _ => Self::AtWork,
        }
    }
}

/// Keys with an accepted state that is not known to be chosen, or with open votes.
#[derive(Debug, Default)]
pub struct Undecided {
    /// The time when each key was noted, or was last due. The key's hash chooses the table.
    tables: [Mutex<BTreeMap<StorageKey, Tick>>; TABLES],
    count: AtomicUsize,
    has_overflowed: AtomicBool,
    /// Since when the keys have waited that are being finished now.
    due_since: Mutex<Option<Tick>>,
}

impl Undecided {
    /// Notes the state of a key at `now`.
    pub fn note(&self, key: &StorageKey, left: Left, now: Tick) {
        let mut table = lock(&self.tables[xxh3_64(key.as_bytes()) as usize % TABLES]);
        if left == Left::Nothing {
            table.remove(key).inspect(|_| _ = self.count.fetch_sub(1, Ordering::Relaxed));
        } else if let Some(since) = table.get_mut(key) {
            *since = if left == Left::AtWork { now } else { *since };
        } else if self.len() < KEYS_MAX {
            table.insert(key.clone(), now);
            self.count.fetch_add(1, Ordering::Relaxed);
        } else {
            self.has_overflowed.store(true, Ordering::Relaxed);
        }
    }

    /// Forgets the keys of dropped parts. This node would never learn that they are decided.
    pub fn dropped(&self, parts: &[(BucketId, PartitionId)]) {
        for key in self.keys(|key, _| parts.contains(&key.part())) {
            self.note(&key, Left::Nothing, Tick(0));
        }
    }

    /// The keys that are to be finished now, by this node's [`rank`] for each. A key without one waits.
    pub fn due(&self, now: Tick, rank: impl Fn(&StorageKey) -> Option<usize>) -> Vec<StorageKey> {
        let mut due_since = lock(&self.due_since);
        self.keys(|key, since| {
            let waited = now.since(*since);
            let is_due = waited >= AFTER && rank(key).is_some_and(|rank| waited >= AFTER + AFTER_RANK * rank as u64);
            if is_due {
                let before = std::mem::replace(since, now);
                *due_since = Some(due_since.map_or(before, |earliest| earliest.min(before)));
            }
            is_due
        })
    }

    /// Notes that the node has tried to finish the keys that were [due](Self::due).
    pub(crate) fn tried(&self) {
        *lock(&self.due_since) = None;
    }

    /// Returns the earliest time since which some key has waited, with no proposer and no repair working on it.
    pub fn untried_since(&self) -> Option<Tick> {
        let due_since = lock(&self.due_since);
        self.tables.iter().filter_map(|table| lock(table).values().copied().min()).chain(*due_since).min()
    }

    /// Returns all undecided keys, or `None` if the table is full and so may lack some.
    pub(crate) fn all(&self) -> Option<Vec<StorageKey>> {
        (self.len() < KEYS_MAX).then(|| self.keys(|_, _| true))
    }

    /// Returns the keys that `is_wanted` accepts, sorted.
    fn keys(&self, mut is_wanted: impl FnMut(&StorageKey, &mut Tick) -> bool) -> Vec<StorageKey> {
        let mut keys = Vec::new();
        for table in self.tables.iter().take_while(|_| !self.is_empty()) {
            keys.extend(lock(table).iter_mut().filter_map(|(key, since)| is_wanted(key, since).then(|| key.clone())));
        }
        keys.sort();
        keys
    }

    /// Number of keys remembered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether no key is remembered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the table has overflowed since the last call.
    pub fn take_overflow(&self) -> bool {
        self.has_overflowed.swap(false, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that had dropped a partition went on reading its undecided keys every few seconds, until it restarted.
    #[test]
    fn a_key_whose_record_was_dropped_is_not_due() {
        let keys = [0, 1].map(|partition| StorageKey::new(PartitionId(partition), BucketId(0), b"k"));
        let undecided = Undecided::default();
        keys.iter().for_each(|key| undecided.note(key, Left::AtWork, Tick(0)));
        undecided.dropped(&[(BucketId(0), PartitionId(0))]);
        assert_eq!(undecided.due(Tick(AFTER), |_| Some(0)), keys[1..]);
    }

    #[test]
    fn a_key_is_untried_until_its_repair_has_ended() {
        let undecided = Undecided::default();
        undecided.note(&StorageKey::new(PartitionId(0), BucketId(0), b"k"), Left::Waiting, Tick(1));
        assert_eq!((undecided.due(Tick(2 * AFTER), |_| Some(0)).len(), undecided.untried_since()), (1, Some(Tick(1))));
        undecided.tried();
        assert_eq!(undecided.untried_since(), Some(Tick(2 * AFTER)));
    }

    #[test]
    fn a_key_is_due_later_on_each_further_replica_and_again_if_it_stays_undecided() {
        let key = StorageKey::new(PartitionId(0), BucketId(0), b"k");
        let undecided = Undecided::default();
        undecided.note(&key, Left::AtWork, Tick(0));
        let is_due = |at, rank| !undecided.due(Tick(at), |_| rank).is_empty();
        assert!(!is_due(AFTER - 1, Some(0)) && !is_due(AFTER, Some(1)) && !is_due(10 * AFTER, None));
        assert!(is_due(AFTER + AFTER_RANK, Some(1)));
        assert!(!is_due(2 * AFTER, Some(0)) && is_due(2 * AFTER + AFTER_RANK, Some(0)));
        undecided.note(&key, Left::Nothing, Tick(0));
        assert!(undecided.is_empty());
    }
}
