//! Record cache: a small table in which a lookup touches little memory.
//!
//! **Promise.** Pending writes and volatile state are never evicted. Other records are, by the *clock* algorithm: the
//! hand evicts a record that was not used since it last passed.
//!
//! A table has some hundreds of keys at most. A lookup scans an array of their short hashes.

use quorate_protocol::paxos::volatile::Volatile;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{BucketId, KeyRecord};
use quorate_ring::PartitionId;
use xxhash_rust::xxh3::xxh3_64;

use crate::replica::records::RecordStore;
use crate::replica::write_queue::WriteSeq;

/// The range of a table's capacity: its decoded records, apart from pending writes. A write that has become durable
/// counts from the next load on. A larger table would take too long to scan.
const CAPACITY_MIN: usize = 64;
const CAPACITY_MAX: usize = 512;

/// Tags that a lookup compares at once.
const LANES: usize = 32;

/// Largest record, in bytes as it is stored, that is kept decoded.
const CACHED_BYTES_MAX: usize = 4 << 10;

/// A key's volatile state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    pub(super) volatile: Volatile,
    /// The last sweep before it changed.
    pub(super) since: u32,
}

/// What is known of one key. An unknown key has no slot.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) key: StorageKey,
    /// The last written record. Always present while its write is pending.
    pub(super) written: Option<KeyRecord>,
    pub(super) pending: Option<WriteSeq>,
    pub(super) held: Option<Held>,
    evict_when_durable: bool,
    was_used: bool,
    is_preloaded: bool,
}

impl Slot {
    /// The record as it was written last, durable or not.
    pub(super) fn load<S: RecordStore>(&mut self, store: &mut S) -> Result<&KeyRecord, S::Error> {
        self.was_used = self.written.is_some() && !std::mem::take(&mut self.is_preloaded);
        self.read(|key| store.record(key))
    }

    /// The same ahead of a request. It does not count as a use.
    pub(super) fn preload<E>(&mut self, read: impl FnOnce(&StorageKey) -> Result<(KeyRecord, usize), E>) -> bool {
        self.is_preloaded |= self.written.is_none();
        self.read(read).is_ok()
    }

    fn read<E>(&mut self, read: impl FnOnce(&StorageKey) -> Result<(KeyRecord, usize), E>) -> Result<&KeyRecord, E> {
        match &mut self.written {
            Some(written) => Ok(written),
            absent @ None => {
                let (record, bytes) = read(&self.key)?;
                self.evict_when_durable = bytes > CACHED_BYTES_MAX;
                Ok(absent.insert(record))
            }
        }
    }

    /// Notes a pending write, which includes the volatile state. The first eventual write of a key is not cached: a
    /// bulk load or a rebalancing would evict the keys that are in use.
    pub(super) fn queued(&mut self, seq: WriteSeq, record: KeyRecord, bytes: usize) {
        let is_new = self.written.as_ref().is_some_and(KeyRecord::is_empty) && record.paxos.accepted.is_none();
        (self.written, self.evict_when_durable) = (Some(record), is_new || bytes > CACHED_BYTES_MAX);
        (self.pending, self.held) = (Some(seq), None);
    }

    /// What memory holds beyond the last write.
    pub(super) fn volatile(&self) -> Volatile {
        self.held.map_or_else(Volatile::default, |held| held.volatile)
    }

    /// Whether its record is only cached.
    fn is_cached(&self) -> bool {
        self.written.is_some() && self.pending.is_none()
    }
}

/// The slots of some keys, in no order.
#[derive(Debug, Default)]
pub(super) struct Slots {
    /// One for each slot.
    tags: Vec<Tag>,
    slots: Vec<Slot>,
    /// How many slots have volatile state.
    held: usize,
    /// How many have a record that can be evicted.
    cached: usize,
    /// Where the last eviction search stopped.
    hand: usize,
    /// Its capacity beyond the least.
    extra: usize,
}

/// A key's partition, and a short hash of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tag(u32);

impl Tag {
    fn of(key: &StorageKey) -> Self {
        Self(u32::from(key.partition().0) << 16 | (xxh3_64(key.as_bytes()) >> 48) as u32)
    }

    fn is_of(self, partition: PartitionId) -> bool {
        self.0 >> 16 == u32::from(partition.0)
    }
}

impl Slots {
    /// A table whose records take about `bytes` if all are of the largest size.
    pub(super) fn within(bytes: usize) -> Self {
        Self { extra: (bytes / CACHED_BYTES_MAX).clamp(CAPACITY_MIN, CAPACITY_MAX) - CAPACITY_MIN, ..Self::default() }
    }

    /// Works on a key's slot, which is empty if nothing is known of the key.
    pub(super) fn update<T>(&mut self, key: &StorageKey, work: impl FnOnce(&mut Slot) -> T) -> T {
        let mut at = self.find(key);
        if at.is_none_or(|at| self.slots[at].written.is_none()) {
            self.evict();
            // Eviction may have moved the slot.
            at = at.and_then(|_| self.find(key));
        }
        let at = at.unwrap_or_else(|| self.add(key));
        self.update_at(at, work)
    }

    /// A key's volatile state.
    pub(super) fn volatile(&self, key: &StorageKey) -> Volatile {
        let at = (self.held > 0).then(|| self.find(key)).flatten();
        at.map_or_else(Volatile::default, |at| self.slots[at].volatile())
    }

    /// How many keys have volatile state.
    pub(super) fn held(&self) -> usize {
        self.held
    }

    /// The keys whose volatile state passes `is_wanted`, sorted.
    pub(super) fn held_keys(&self, is_wanted: impl Fn(Held) -> bool) -> Vec<StorageKey> {
        let held = self.iter().filter(|slot| slot.held.is_some()).take(self.held);
        let mut keys: Vec<_> =
            held.filter(|slot| slot.held.is_some_and(&is_wanted)).map(|slot| slot.key.clone()).collect();
        keys.sort();
        keys
    }

    /// The slots of a bucket's keys in a partition.
    pub(super) fn of_part(&self, bucket: BucketId, partition: PartitionId) -> impl Iterator<Item = &Slot> {
        let slots = self.tags.iter().zip(&self.slots).filter(move |(tag, _)| tag.is_of(partition));
        slots.map(|(_, slot)| slot).filter(move |slot| slot.key.bucket() == bucket)
    }

    /// The slots that have a pending write.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| slot.pending.is_some())
    }

    /// Removes the slots of a bucket's keys in a partition.
    pub(super) fn forget(&mut self, bucket: BucketId, partition: PartitionId) {
        let gone: Vec<StorageKey> = self.of_part(bucket, partition).map(|slot| slot.key.clone()).collect();
        gone.iter().for_each(|key| self.update(key, |slot| (slot.written, slot.held) = (None, None)));
    }

    fn iter(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter()
    }

    fn find(&self, key: &StorageKey) -> Option<usize> {
        let wanted = Tag::of(key);
        // Without an early exit, the compiler uses vector instructions.
        let has_tag = |tags: &[Tag]| tags.iter().fold(false, |found, tag| found | (*tag == wanted));
        let chunks = self.tags.chunks(LANES).enumerate().filter(|(_, tags)| has_tag(tags));
        let mut candidates = chunks.flat_map(|(chunk, tags)| chunk * LANES..chunk * LANES + tags.len());
        candidates.find(|at| self.tags[*at] == wanted && self.slots[*at].key == *key)
    }

    fn add(&mut self, key: &StorageKey) -> usize {
        self.tags.push(Tag::of(key));
        let key = key.clone();
        self.slots.push(Slot {
            key,
            written: None,
            pending: None,
            held: None,
            evict_when_durable: false,
            was_used: false,
            is_preloaded: false,
        });
        self.slots.len() - 1
    }

    fn update_at<T>(&mut self, at: usize, work: impl FnOnce(&mut Slot) -> T) -> T {
        let slot = &mut self.slots[at];
        let (was_held, was_cached) = (slot.held.is_some(), slot.is_cached());
        let result = work(slot);
        if slot.evict_when_durable && slot.is_cached() {
            slot.written = None;
        }
        self.held = self.held + usize::from(slot.held.is_some()) - usize::from(was_held);
        self.cached = self.cached + usize::from(slot.is_cached()) - usize::from(was_cached);
        if slot.written.is_none() && slot.held.is_none() {
            self.tags.swap_remove(at);
            self.slots.swap_remove(at);
        }
        result
    }

    /// Evicts records until another one fits.
    fn evict(&mut self) {
        while self.cached >= CAPACITY_MIN + self.extra {
            self.hand = (self.hand + 1) % self.slots.len();
            self.update_at(self.hand, |slot| {
                if slot.is_cached() && !std::mem::take(&mut slot.was_used) {
                    slot.written = None;
                }
            });
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn key(n: usize) -> StorageKey {
        StorageKey::new(PartitionId(0), BucketId(u32::from(!n.is_multiple_of(2))), &n.to_be_bytes())
    }

    pub(crate) fn hold(slots: &mut Slots, n: usize) {
        slots.update(&key(n), |slot| slot.held = Some(Held { volatile: Volatile::default(), since: 0 }));
    }

    pub(crate) fn queue(slots: &mut Slots, n: usize, seq: WriteSeq, bytes: usize) {
        slots.update(&key(n), |slot| slot.queued(seq, KeyRecord::default(), bytes));
    }

    /// Also marks the record as used.
    fn is_cached(slots: &mut Slots, n: usize) -> bool {
        slots.update(&key(n), |slot| {
            slot.was_used = true;
            slot.is_cached()
        })
    }

    fn keep(slots: &mut Slots, n: usize, bytes: usize) {
        queue(slots, n, WriteSeq(1), bytes);
        slots.update(&key(n), |slot| slot.pending = None);
    }

    /// Checks the tags and counters against the slots.
    fn audit(slots: &Slots) {
        assert!(slots.iter().map(|slot| Tag::of(&slot.key)).eq(slots.tags.iter().copied()));
        assert_eq!(slots.iter().filter(|slot| slot.held.is_some()).count(), slots.held);
        assert_eq!(slots.iter().filter(|slot| slot.is_cached()).count(), slots.cached);
        assert!(slots.cached <= CAPACITY_MIN);
    }

    #[test]
    fn of_too_many_records_those_stay_that_are_used_on_their_way_or_held() {
        let mut slots = Slots::default();
        queue(&mut slots, 0, WriteSeq(7), 100);
        (1..=2).for_each(|n| keep(&mut slots, n, 100));
        hold(&mut slots, 1);
        for n in 3..5 * CAPACITY_MIN {
            keep(&mut slots, n, 100);
            assert!(is_cached(&mut slots, 2));
            audit(&slots);
        }
        assert!(slots.update(&key(0), |slot| slot.written.is_some() && slot.pending == Some(WriteSeq(7))));
        assert!(!is_cached(&mut slots, 1) && slots.held_keys(|_| true) == [key(1)]);
    }

    #[test]
    fn more_memory_keeps_more_records() {
        let mut slots = Slots::within(200 * CACHED_BYTES_MAX);
        (0..1_000).for_each(|n| keep(&mut slots, n, 100));
        assert_eq!((0..1_000).filter(|n| slots.find(&key(*n)).is_some()).count(), 200);
    }

    #[test]
    fn nothing_is_known_of_keys_that_are_gone() {
        let mut slots = Slots::default();
        (0..6).for_each(|n| keep(&mut slots, n, 100));
        (0..2).for_each(|n| hold(&mut slots, n));
        (2..4).for_each(|n| queue(&mut slots, n, WriteSeq(1), 100));
        slots.forget(BucketId(0), PartitionId(0));
        assert!((0..6).filter(|n| slots.find(&key(*n)).is_some()).eq([1, 3, 5]));
        audit(&slots);
    }

    #[test]
    fn a_large_record_is_here_only_while_it_is_on_its_way() {
        let mut slots = Slots::default();
        queue(&mut slots, 0, WriteSeq(1), CACHED_BYTES_MAX + 1);
        assert!(slots.iter().any(|slot| slot.written.is_some()));
        slots.update(&key(0), |slot| slot.pending = None);
        assert!(slots.slots.is_empty());
    }
}
