//! Finishing what dead coordinators left undecided.
//!
//! **Promise.** A state that was accepted somewhere and is not known to be chosen does not stay so for long, whoever
//! proposed it: it becomes chosen, or is replaced by what was. Nothing depends on this for its correctness; without it,
//! the first linearizable operation on the key would have to do it, perhaps months later, and until then reads below
//! `quorum` would not see the write.
//!
//! **Rules.**
//! - *Upon accepting a state*: note the key. *Upon learning that it is chosen, or dropping its record*: forget it.
//! - *Upon a key that has been noted for [`AFTER`]*, and a while longer for each place on the preference list, so that
//!   not all its replicas do it at once: read it linearizably, which finishes it. *If it is noted after as long again*:
//!   once more.
//! - A key that a transaction holds stays noted although its state is chosen. Whoever finishes it settles that.
//! - *Upon start*, and after more keys were noted than fit: look through all records for those that nobody remembers.
//!
//! Source: Cassandra's automatic repair of uncommitted Paxos state (CEP-14).

use std::collections::BTreeMap;

use quorate_protocol::paxos::PaxosRequest;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{BucketId, Tick};
use quorate_ring::{NodeId, PartitionId, PreferenceList};

/// How long a coordinator has time to say that a state is chosen, in microseconds.
const AFTER: u64 = 2_000_000;

/// How much longer each replica waits than the one before it on the preference list, in microseconds.
const AFTER_RANK: u64 = 1_000_000;

/// How long finishing one key may take, in microseconds.
pub const FINISH_MICROS: u64 = 2_000_000;

/// Most keys that are remembered: a few megabytes. Beyond it they are found by looking through all records.
const KEYS_MAX: usize = 65_536;

/// A node's place among those that finish a key. A former home comes after all present ones.
#[must_use]
pub fn rank(homes: &PreferenceList, me: NodeId) -> usize {
    homes.iter().position(|home| home == me).unwrap_or(homes.len())
}

/// What is left to finish of a key, see [`KeyRecord::is_unfinished`](quorate_protocol::KeyRecord::is_unfinished).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// Nothing.
    Nothing,
    /// Something, and a proposer has just been at work on it.
    AtWork,
    /// Something.
    Waiting,
}

impl Left {
    /// News of a state that was chosen does not mean that somebody is at work: comparing brings it again and again.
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
    /// Since when, or since they were due last.
    since: BTreeMap<StorageKey, Tick>,
    has_overflowed: bool,
}

impl Undecided {
    /// Notes what a key is, as of `now`.
    pub fn note(&mut self, key: &StorageKey, left: Left, now: Tick) {
        if left == Left::Nothing {
            self.since.remove(key);
        } else if let Some(since) = self.since.get_mut(key) {
            *since = if left == Left::AtWork { now } else { *since };
        } else if self.since.len() < KEYS_MAX {
            self.since.insert(key.clone(), now);
        } else {
            self.has_overflowed = true;
        }
    }

    /// Forgets the keys of parts whose records were dropped. Nobody would tell this node that they are decided.
    pub fn dropped(&mut self, parts: &[(BucketId, PartitionId)]) {
        self.since.retain(|key, _| !parts.contains(&key.part()));
    }

    /// The keys that are to be finished now, by this node's [`rank`] for each. A key without one waits.
    pub fn due(&mut self, now: Tick, rank: impl Fn(&StorageKey) -> Option<usize>) -> Vec<StorageKey> {
        let is_due = |key: &StorageKey, since: Tick| {
            let waited = now.since(since);
            waited >= AFTER && rank(key).is_some_and(|rank| waited >= AFTER + AFTER_RANK * rank as u64)
        };
        let due = self.since.iter_mut().filter(|(key, since)| is_due(key, **since));
        due.map(|(key, since)| {
            *since = now;
            key.clone()
        })
        .collect()
    }

    /// Number of keys remembered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.since.len()
    }

    /// Whether none is.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.since.is_empty()
    }

    /// Whether some key did not fit since this was asked last.
    pub fn take_overflow(&mut self) -> bool {
        std::mem::take(&mut self.has_overflowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that had dropped a partition went on reading its undecided keys every few seconds, until it restarted.
    #[test]
    fn a_key_whose_record_was_dropped_is_not_due() {
        let keys = [0, 1].map(|partition| StorageKey::new(PartitionId(partition), BucketId(0), b"k"));
        let mut undecided = Undecided::default();
        keys.iter().for_each(|key| undecided.note(key, Left::AtWork, Tick(0)));
        undecided.dropped(&[(BucketId(0), PartitionId(0))]);
        assert_eq!(undecided.due(Tick(AFTER), |_| Some(0)), keys[1..]);
    }

    #[test]
    fn a_key_is_due_later_on_each_further_replica_and_again_if_it_stays_undecided() {
        let key = StorageKey::new(PartitionId(0), BucketId(0), b"k");
        let mut undecided = Undecided::default();
        undecided.note(&key, Left::AtWork, Tick(0));
        let mut is_due = |at, rank| !undecided.due(Tick(at), |_| rank).is_empty();
        assert!(!is_due(AFTER - 1, Some(0)) && !is_due(AFTER, Some(1)) && !is_due(10 * AFTER, None));
        assert!(is_due(AFTER + AFTER_RANK, Some(1)));
        assert!(!is_due(2 * AFTER, Some(0)) && is_due(2 * AFTER + AFTER_RANK, Some(0)));
        undecided.note(&key, Left::Nothing, Tick(0));
        assert!(undecided.is_empty());
    }
}
