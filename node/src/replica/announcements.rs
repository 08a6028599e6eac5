//! Announcements: a replica remembers, in memory, which dots were announced for which operations.
//!
//! Before a write at a strict level is stored, its coordinator *announces* the write's dot (its unique name) to a
//! majority. A retry of the write thereby finds the earlier attempts. [`quorate_protocol::quorum::announce`] has the
//! rules.
//!
//! Every strict write adds a note, and only retries search the notes. So the notes lie in queues, which drop their
//! oldest entries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use quorate_protocol::membership::layout::Layout;
use quorate_protocol::quorum::announce::{Announcement, Recalled, StoredAttempts};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::{Defect, Dot, OpId, Siblings, Tick};
use quorate_ring::RingEpoch;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::traces::WINDOW;
use crate::task::lock;
use crate::{Env, Node};

/// Locks over which the notes are spread.
const QUEUES: usize = 32;

/// The maximum number of notes in one queue. The notes of all queues take 18 MiB.
const NOTES_MAX: usize = 8_192;

/// The number of a queue's newest notes that a write searches for its announcement.
const RECENT_MAX: usize = 256;

/// Most ring epochs whose start is remembered.
const EPOCHS_MAX: usize = 256;

/// The announcements that one process has noted.
#[derive(Debug)]
pub struct Announcements {
    queues: [Mutex<Queue>; QUEUES],
    notes_max: usize,
    /// The time when this process began, unless it is the node's first process.
    restarted_at: Option<Tick>,
    /// The ring epoch at the start of the process, and when the process switched to each later epoch.
    epochs: (RingEpoch, Mutex<BTreeMap<RingEpoch, Tick>>),
}

#[derive(Debug, Default)]
struct Queue {
    notes: VecDeque<Note>,
    /// The queue may lack announcements that were made up to this tick.
    forgot_at: Option<Tick>,
}

#[derive(Debug)]
struct Note {
    /// A hash of the key and the operation id.
    write: u64,
    dot: Dot,
    heard_at: Tick,
    begins_by: Tick,
    /// Whether this replica has stored the attempt.
    is_stored: bool,
}

impl Queue {
    fn push(&mut self, note: Note, notes_max: usize) {
        if self.notes.len() == notes_max {
            self.forgot_at = self.forgot_at.max(self.notes.pop_front().map(|dropped| dropped.heard_at));
        }
        self.notes.push_back(note);
    }
}

impl Announcements {
    /// Creates an empty table at a ring epoch. The notes may take about `bytes_max` bytes.
    #[must_use]
    pub fn new(epoch: RingEpoch, restarted_at: Option<Tick>, bytes_max: usize) -> Self {
        let notes_max = 1 << (bytes_max / QUEUES / size_of::<Note>()).clamp(1, NOTES_MAX).ilog2();
        Self { queues: Default::default(), notes_max, restarted_at, epochs: (epoch, Mutex::default()) }
    }

    /// Notes an announcement. For a retry, returns the other attempts of the write. `since` is the ring epoch since
    /// which the key has had its replicas.
    pub fn note(&self, key: &StorageKey, heard: &Announcement, since: RingEpoch, now: Tick) -> Option<Recalled> {
        let (write, dot, within) = (hash(key, &heard.op), heard.dot, heard.begins_within_micros);
        let mut queue = lock(&self.queues[write as usize % QUEUES]);
        let recalled = heard.is_retry.then(|| {
            let others = queue.notes.iter().filter(|note| note.write == write && note.dot != dot);
            Recalled {
                attempts: others.map(|note| (note.dot, note.begins_by.since(now))).collect(),
                forgot_micros_ago: queue
                    .forgot_at
                    .max(self.restarted_at)
                    .max(self.moved_at(since, now))
                    .map(|at| now.since(at)),
            }
        });
        // Monotonic clocks differ in speed by less than 1%.
        let begins_by = now.after(within).after(within / 50 + 1);
        queue.push(Note { write, dot, heard_at: now, begins_by, is_stored: false }, self.notes_max);
        recalled
    }

    /// Notes the attempts that this replica has stored, even without having heard their announcements. Repair adds no
    /// notes, since its many old versions would push out the recent ones.
    pub(super) fn note_stored(&self, key: &StorageKey, delta: &Siblings, is_repair: bool, now: Tick) {
        for (dot, version) in delta.live().filter(|(dot, _)| dot.is_announced()) {
            let Some(write) = version.op.as_ref().map(|op| hash(key, op)) else { continue };
            let mut queue = lock(&self.queues[write as usize % QUEUES]);
            match queue.notes.iter_mut().rev().take(RECENT_MAX).find(|note| note.write == write && note.dot == dot) {
                Some(note) => note.is_stored = true,
                None if is_repair => {}
                None => queue.push(Note { write, dot, heard_at: now, begins_by: now, is_stored: true }, self.notes_max),
            }
        }
    }

    /// Drops the note of an attempt that this node has coordinated, and has not applied.
    pub fn withdraw(&self, key: &StorageKey, op: &OpId, dot: Dot) {
        let write = hash(key, op);
        let notes = &mut lock(&self.queues[write as usize % QUEUES]).notes;
        if let Some(index) = notes.iter().rposition(|note| note.write == write && note.dot == dot) {
            notes.remove(index);
        }
    }

    /// Notes that attempts up to `now` may be missing, because they were not announced.
    pub fn forgot(&self, now: Tick) {
        self.queues.iter().for_each(|queue| lock(queue).forgot_at = Some(now));
    }

    /// Notes when the node has begun to act by a ring epoch.
    pub(crate) fn switched(&self, epoch: RingEpoch, now: Tick) {
        let mut epochs = lock(&self.epochs.1);
        epochs.entry(epoch).or_insert(now);
        if epochs.len() > EPOCHS_MAX {
            epochs.pop_first();
        }
    }

    /// A tick from which this process has acted by a ring epoch. Earlier attempts were announced to other replicas.
    fn moved_at(&self, since: RingEpoch, now: Tick) -> Option<Tick> {
        (since > self.epochs.0).then(|| lock(&self.epochs.1).range(since..).next().map_or(now, |(_, at)| *at))
    }
}

/// Returns what this replica knows of the attempts of an operation that it has stored. The [traces](super::traces)
/// extend that knowledge beyond a restart. Call this before the key's record is read, so that the record is not older.
pub(super) fn stored_attempts(
    node: &Node<impl Env>,
    (key, op): (&StorageKey, &OpId),
    (layout, partition): (&Layout, PartitionRecord),
    now: Tick,
) -> StoredAttempts {
    let (notes, write) = (&node.announcements, hash(key, op));
    let moved_at = notes.moved_at(partition.since, now);
    let (forgot_at, is_noted) = {
        let queue = lock(&notes.queues[write as usize % QUEUES]);
        // A move may have taken the record away.
        let is_held = |note: &Note| note.write == write && note.is_stored && Some(note.heard_at) > moved_at;
        (queue.forgot_at.max(moved_at), queue.notes.iter().any(is_held))
    };
    if node.options().has(Defect::TracesUnused) {
        return StoredAttempts { micros: None, has_any: is_noted };
    }
    let is_traced = lock(&node.storage.traces.earlier).has(write, partition.since);
    // Until its peers have accepted this process, one of them may yet store what the last process has sent.
    let is_accepted = || layout.of_part(key.part()).is_some_and(|it| node.identity.is_accepted_by(&it.homes));
    // Monotonic clocks differ in speed by less than 1%.
    let traced = if is_traced == Some(false) && is_accepted() { WINDOW - WINDOW / 50 } else { 0 };
    let since_restart = notes.restarted_at.map(|at| now.since(at).max(traced));
    let micros = since_restart.into_iter().chain(forgot_at.map(|at| now.since(at))).min().unwrap_or(u64::MAX);
    StoredAttempts { micros: Some(micros), has_any: is_noted || is_traced == Some(true) }
}

pub(super) fn hash(key: &StorageKey, op: &OpId) -> u64 {
    let rest = u128::from(op.seq) << 64 | u128::from(op.issued_ms);
    let id = [op.client.0.to_le_bytes(), rest.to_le_bytes()];
    xxh3_64_with_seed(id.as_flattened(), xxh3_64_with_seed(key.as_bytes(), op.lane.into()))
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{Actor, BucketId, ClientId, Context, KeyEpoch};
    use quorate_ring::{NodeId, PartitionId};

    use super::*;

    fn dot(n: u64) -> Dot {
        Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n }
    }

    /// Announces attempt `n` of an operation, at tick `n` thousand.
    fn retry(notes: &Announcements, seq: u64, n: u64, since: u64) -> Recalled {
        let (op, context) = (OpId { client: ClientId(1), lane: OpId::EVENTUAL, seq, issued_ms: 1 }, Context::empty());
        let heard =
            Announcement { op, dot: dot(n), context, begins_within_micros: 1_500, is_retry: true, needs_values: true };
        let key = StorageKey::new(PartitionId(0), BucketId(1), b"k");
        notes.note(&key, &heard, RingEpoch(since), Tick(n * 1_000)).expect("it is a retry")
    }

    #[test]
    fn a_retry_learns_the_other_attempts_of_its_operation_and_how_long_they_may_begin() {
        let notes = Announcements::new(RingEpoch(1), None, usize::MAX);
        assert_eq!(retry(&notes, 1, 1, 1), Recalled::default());
        assert_eq!(retry(&notes, 2, 2, 1), Recalled::default());
        assert_eq!(retry(&notes, 1, 3, 1).attempts, [(dot(1), 0)]);
        assert_eq!(retry(&notes, 1, 4, 1).attempts, [(dot(1), 0), (dot(3), 531)]);
    }

    #[test]
    fn a_replica_admits_what_it_has_lost_by_its_limit_a_move_or_a_restart() {
        let notes = Announcements::new(RingEpoch(1), None, 0);
        (1..=2).for_each(|n| _ = retry(&notes, 1, n, 1));
        assert_eq!(retry(&notes, 1, 3, 1).forgot_micros_ago, Some(2_000));
        notes.switched(RingEpoch(2), Tick(3_500));
        assert_eq!(retry(&notes, 1, 4, 2).forgot_micros_ago, Some(500));
        notes.forgot(Tick(4_900));
        assert_eq!(retry(&notes, 1, 5, 2).forgot_micros_ago, Some(100));
    }
}
