//! Record cache: decoded records, within a number of bytes.
//!
//! **Promise.** *Dirty* slots, which have a pending write or volatile state, never lose either. Other records are
//! evicted by the *clock* algorithm: the hand evicts a record that was not used since the hand last passed.
//!
//! An evicted record stays [encoded](super::encoded) if it is small.
//!
//! A table may have millions of records, so only the hand walks them. A wipe begins a new *generation*, in which the
//! records of earlier ones count as absent.

use quorate_anti_entropy::merkle::Footprint;
use quorate_protocol::paxos::volatile::Volatile;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::{KeyRecord, Siblings};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::chains::Chains;
use super::encoded::{Encoded, EncodedRecords};
use crate::replica::records::{CacheSizes, RecordStore};
use crate::replica::write_queue::WriteSeq;

/// The least capacity of a table, apart from pending writes.
const CAPACITY_MIN: usize = 256 << 10;

/// A record that takes more than `1 / LARGE_PART` of a table stays cached only for its request.
const LARGE_PART: usize = 4;

/// The memory of a record beyond its stored bytes: for its slot or its Paxos state, each with one set of siblings; and
/// for each further sibling, entry of a collection, or remembered operation.
const STATE_BYTES: usize = 896;
const ITEM_BYTES: usize = 320;

/// A record whose decoded form takes more memory than this is not kept encoded.
const ENCODED_BYTES_MAX: u32 = 8 << 10;

/// A key's volatile state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    pub(super) volatile: Volatile,
    /// The last sweep before the volatile state changed.
    pub(super) since: u32,
    /// When a value of the learnt state expires. Never is the greatest number.
    pub(super) expires_ms: u64,
}

impl Held {
    pub(super) fn new(volatile: Volatile, since: u32, stored: &KeyRecord) -> Self {
        let learnt = stored.paxos.accepted.as_ref().filter(|_| volatile.shows_more_than(stored));
        Self { volatile, since, expires_ms: learnt.and_then(|it| it.state.siblings.expires_ms()).unwrap_or(u64::MAX) }
    }
}

/// The in-memory state of one key. A key without such state has no slot.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) key: StorageKey,
    /// The last written record. Always present while its write is pending.
    pub(super) written: Option<KeyRecord>,
    pub(super) pending: Option<WriteSeq>,
    pub(super) held: Option<Held>,
    /// The footprint of `written`, if a write has computed it.
    pub(super) footprint: Option<Footprint>,
    /// The bytes from which `written` was decoded, until the next write. They spare the eviction an encoding.
    encoded: Option<Encoded>,
    /// The memory that `written` and `encoded` take, in bytes.
    bytes: u32,
    generation: u64,
    /// The slot's index in [`Slots::dirty`], while the slot is dirty.
    dirty_at: usize,
    evict_when_durable: bool,
    was_used: bool,
    is_preloaded: bool,
}

impl Slot {
    fn new(key: StorageKey, generation: u64) -> Self {
        let (written, pending, held, footprint, bytes, dirty_at) = Default::default();
        let (evict_when_durable, was_used, is_preloaded) = Default::default();
        Self {
            key,
            written,
            pending,
            held,
            footprint,
            encoded: None,
            bytes,
            generation,
            dirty_at,
            evict_when_durable,
            was_used,
            is_preloaded,
        }
    }

    /// The record as it was written last, durable or not.
    pub(super) fn load<S: RecordStore>(&mut self, store: &mut S) -> Result<&KeyRecord, S::Error> {
        self.was_used = !std::mem::take(&mut self.is_preloaded) && self.written.is_some();
        self.read(|key| store.record(key))
    }

    /// Loads the record ahead of a request. Preloading does not count as a use of the record.
    pub(super) fn preload<E>(
        &mut self,
        read: impl FnOnce(&StorageKey) -> Result<(KeyRecord, usize), E>,
    ) -> Option<&KeyRecord> {
        self.is_preloaded |= self.written.is_none();
        self.read(read).ok()
    }

    fn read<E>(&mut self, read: impl FnOnce(&StorageKey) -> Result<(KeyRecord, usize), E>) -> Result<&KeyRecord, E> {
        match &mut self.written {
            Some(written) => Ok(written),
            absent @ None => {
                let (record, bytes) = read(&self.key)?;
                self.encoded = None;
                (self.bytes, self.footprint, self.evict_when_durable) =
                    (memory(&self.key, &record, bytes), None, false);
                Ok(absent.insert(record))
            }
        }
    }

    /// Takes the record from the second tier of the cache. That counts as preloading.
    fn restore(&mut self, encoded: Encoded) {
        let read = |_: &StorageKey| encoded.decode().map(|record| (record, 2 * encoded.memory())).ok_or(());
        if self.preload(read).is_some() {
            self.encoded = Some(encoded);
        }
    }

    /// Notes a pending write, which includes the volatile state. The first eventual write of a key is not kept decoded:
    /// a bulk load or a rebalancing would evict the keys that are in use.
    pub(super) fn queued(&mut self, seq: WriteSeq, record: KeyRecord, bytes: usize, footprint: Option<Footprint>) {
        self.evict_when_durable =
            self.written.as_ref().is_some_and(KeyRecord::is_empty) && record.paxos.accepted.is_none();
        (self.bytes, self.footprint) = (memory(&self.key, &record, bytes), footprint);
        (self.written, self.pending, self.held) = (Some(record), Some(seq), None);
        self.encoded = None;
    }

    /// Returns the volatile state, which memory holds beyond the last write.
    pub(super) fn volatile(&self) -> Volatile {
        self.held.map_or_else(Volatile::default, |held| held.volatile)
    }

    /// Allows a large record to be evicted although no request has used it.
    pub(super) fn release(&mut self, capacity: usize) {
        self.is_preloaded &= self.bytes as usize <= capacity / LARGE_PART;
    }

    #[inline]
    fn usage(&self) -> Usage {
        let is_cached = self.written.is_some() && self.pending.is_none();
        Usage {
            cached_bytes: if is_cached { self.bytes as usize } else { 0 },
            is_held: self.held.is_some(),
            is_dirty: self.held.is_some() || self.pending.is_some(),
        }
    }
}

/// Estimates how much memory a record takes whose stored size is `stored_bytes`.
fn memory(key: &StorageKey, record: &KeyRecord, stored_bytes: usize) -> u32 {
    let of = |siblings: &Siblings| STATE_BYTES + siblings.items().saturating_sub(1) * ITEM_BYTES;
    let paxos =
        record.paxos.accepted.as_ref().map_or(0, |it| of(&it.state.siblings) + it.state.once.len() * ITEM_BYTES);
    u32::try_from(stored_bytes.saturating_add(key.key().len() + of(&record.eventual) + paxos)).unwrap_or(u32::MAX)
}

/// A slot's contribution to the counts of its table.
#[derive(Clone, Copy)]
struct Usage {
    /// The cached bytes of the slot's record. Zero unless the record can be evicted.
    cached_bytes: usize,
    is_held: bool,
    is_dirty: bool,
}

/// The slots of some keys, in no order.
#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: Vec<Slot>,
    /// The index that finds a slot by the hash of its key.
    chains: Chains,
    /// Secret, so that clients cannot choose keys that share a chain.
    seed: u64,
    /// The index of each dirty slot.
    dirty: Vec<usize>,
    /// How many slots have volatile state.
    held: usize,
    cached_bytes: usize,
    bytes_max: usize,
    encoded: EncodedRecords,
    generation: u64,
    /// Where the last eviction search stopped.
    hand: usize,
    /// The slot that was used last. A request uses its slot several times.
    last: usize,
}

impl Slots {
    /// A table whose records take about these sizes.
    pub(super) fn within(sizes: CacheSizes, seed: u64) -> Self {
        Self { bytes_max: sizes.decoded, encoded: EncodedRecords::within(sizes.encoded), seed, ..Self::default() }
    }

    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.bytes_max.max(CAPACITY_MIN)
    }

    /// Works on a key's slot, which is empty if nothing is known of the key.
    pub(super) fn update<T>(&mut self, key: &StorageKey, work: impl FnOnce(&mut Slot) -> T) -> T {
        if !self.has_record(key) {
            self.last = self.prepare(key);
            self.restore(self.last);
        }
        self.update_at(self.last, work)
    }

    /// Gives a slot its record from the second tier, if the record is there.
    fn restore(&mut self, at: usize) {
        let key = &self.slots[at].key;
        if self.encoded.is_on()
            && let Some(encoded) = self.encoded.take(key, self.hash(key), self.generation)
        {
            self.slots[at].restore(encoded);
            self.cached_bytes += self.slots[at].usage().cached_bytes;
        }
    }

    /// Takes a durable record from its slot, and keeps the record in the second tier if it is small.
    fn demote(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        let (record, encoded) = (slot.written.take(), slot.encoded.take());
        let is_kept = self.encoded.is_on() && slot.generation == self.generation && slot.bytes <= ENCODED_BYTES_MAX;
        if let Some(record) = record.filter(|record| is_kept && !record.is_empty()) {
            let encode = || Encoded::of(&slot.key, &record, self.generation, &mut self.encoded.buffer);
            let encoded = encoded.unwrap_or_else(encode);
            self.encoded.insert(self.hash(&self.slots[at].key), encoded);
        }
    }

    /// Returns whether the table has a key's record. If so, the key's slot becomes the slot that was used last.
    pub(super) fn has_record(&mut self, key: &StorageKey) -> bool {
        let Some(at) = self.find(key) else { return false };
        self.last = at;
        self.slots[at].written.is_some() && self.slots[at].generation == self.generation
    }

    /// A key's volatile state.
    pub(super) fn volatile(&self, key: &StorageKey) -> Volatile {
        let at = (self.held > 0).then(|| self.find(key)).flatten();
        at.map_or_else(Volatile::default, |at| self.slots[at].volatile())
    }

    /// Whether a key has a pending write.
    pub(super) fn is_pending(&self, key: &StorageKey) -> bool {
        self.find(key).is_some_and(|at| self.slots[at].pending.is_some())
    }

    /// How many keys have volatile state.
    pub(super) fn held(&self) -> usize {
        self.held
    }

    /// The keys whose volatile state passes `is_wanted`, sorted.
    pub(super) fn held_keys(&self, is_wanted: impl Fn(Held) -> bool) -> Vec<StorageKey> {
        let mut keys: Vec<_> =
            self.dirty().filter(|slot| slot.held.is_some_and(&is_wanted)).map(|slot| slot.key.clone()).collect();
        keys.sort();
        keys
    }

    /// The slots that have a pending write.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Slot> {
        self.dirty().filter(|slot| slot.pending.is_some())
    }

    /// Removes the slots of a part, and the cached records of all others.
    pub(super) fn forget(&mut self, part: StoredPart) {
        let gone: Vec<_> = self.dirty().filter(|slot| slot.key.part() == part).map(|slot| slot.key.clone()).collect();
        for key in &gone {
            self.update(key, |slot| (slot.written, slot.pending, slot.held) = (None, None, None));
        }
        self.generation += 1;
    }

    /// Evicts records until the table is within its capacity.
    pub(super) fn evict(&mut self) {
        while self.cached_bytes > self.capacity() {
            self.hand = (self.hand + 1) % self.slots.len();
            let slot = &mut self.slots[self.hand];
            let before = slot.usage();
            if slot.pending.is_none() && (!std::mem::take(&mut slot.was_used) || slot.generation != self.generation) {
                self.demote(self.hand);
            }
            self.recount(self.hand, before);
        }
    }

    fn dirty(&self) -> impl Iterator<Item = &Slot> {
        self.dirty.iter().map(|at| &self.slots[*at])
    }

    fn hash(&self, key: &StorageKey) -> u32 {
        // The low bits have chosen the table.
        (xxh3_64_with_seed(key.as_bytes(), self.seed) >> 32) as u32
    }

    fn find(&self, key: &StorageKey) -> Option<usize> {
        if self.slots.get(self.last).is_some_and(|slot| slot.key == *key) {
            return Some(self.last);
        }
        self.chains.with_hash(self.hash(key)).find(|at| self.slots[*at].key == *key)
    }

    /// Makes room for a key's record, and gives it a slot of this generation.
    fn prepare(&mut self, key: &StorageKey) -> usize {
        self.evict();
        let Some(at) = self.find(key) else {
            self.chains.push(self.hash(key));
            self.slots.push(Slot::new(key.clone(), self.generation));
            return self.slots.len() - 1;
        };
        let slot = &mut self.slots[at];
        if std::mem::replace(&mut slot.generation, self.generation) != self.generation && slot.pending.is_none() {
            self.cached_bytes -= slot.usage().cached_bytes;
            slot.written = None;
        }
        at
    }

    fn update_at<T>(&mut self, at: usize, work: impl FnOnce(&mut Slot) -> T) -> T {
        let slot = &mut self.slots[at];
        let before = slot.usage();
        let result = work(slot);
        self.recount(at, before);
        result
    }

    /// Drops a changed slot's record if it is not to be cached, and corrects the counts of the table.
    fn recount(&mut self, at: usize, before: Usage) {
        let (large_bytes, slot) = (self.capacity() / LARGE_PART, &mut self.slots[at]);
        let is_spent = slot.evict_when_durable || (slot.bytes as usize > large_bytes && !slot.is_preloaded);
        if is_spent && slot.pending.is_none() {
            self.demote(at);
        }
        let slot = &mut self.slots[at];
        let (after, dirty_at, has_record) = (slot.usage(), slot.dirty_at, slot.written.is_some());
        self.held = self.held + usize::from(after.is_held) - usize::from(before.is_held);
        self.cached_bytes = self.cached_bytes - before.cached_bytes + after.cached_bytes;
        if after.is_dirty && !before.is_dirty {
            slot.dirty_at = self.dirty.len();
            self.dirty.push(at);
        } else if before.is_dirty && !after.is_dirty {
            self.dirty.swap_remove(dirty_at);
            self.dirty.get(dirty_at).inspect(|moved| self.slots[**moved].dirty_at = dirty_at);
        }
        if !has_record && !after.is_dirty {
            self.remove(at);
        }
    }

    fn remove(&mut self, at: usize) {
        self.chains.swap_remove(at);
        self.slots.swap_remove(at);
        if let Some(moved) = self.slots.get(at).filter(|slot| slot.usage().is_dirty) {
            self.dirty[moved.dirty_at] = at;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use quorate_protocol::replica::record::OwnDots;
    use quorate_protocol::{BucketId, KeyEpoch};
    use quorate_ring::PartitionId;

    use super::*;

    /// The memory of a record of 100 bytes.
    const SMALL: usize = STATE_BYTES + 108;

    pub(crate) fn key(n: usize) -> StorageKey {
        StorageKey::new(PartitionId(0), BucketId(u32::from(!n.is_multiple_of(2))), &n.to_be_bytes())
    }

    pub(crate) fn hold(slots: &mut Slots, n: usize) {
        slots.update(&key(n), |slot| slot.held = Some(Held::new(Volatile::default(), 0, &KeyRecord::default())));
    }

    pub(crate) fn queue(slots: &mut Slots, n: usize, seq: WriteSeq, bytes: usize) {
        slots.update(&key(n), |slot| slot.queued(seq, KeyRecord::default(), bytes, None));
    }

    /// Returns whether the record of key `n` is cached. Also marks the record as used.
    fn is_cached(slots: &mut Slots, n: usize) -> bool {
        slots.update(&key(n), |slot| {
            slot.was_used = true;
            slot.usage().cached_bytes > 0
        })
    }

    fn keep(slots: &mut Slots, n: usize, bytes: usize) {
        queue(slots, n, WriteSeq(1), bytes);
        slots.update(&key(n), |slot| slot.pending = None);
    }

    /// Checks the indexes and counters against the slots.
    fn audit(table: &Slots) {
        let slots = || table.slots.iter();
        assert!(slots().enumerate().all(|(at, slot)| table.find(&slot.key) == Some(at)));
        assert_eq!(slots().filter(|slot| slot.held.is_some()).count(), table.held);
        assert_eq!(slots().map(|slot| slot.usage().cached_bytes).sum::<usize>(), table.cached_bytes);
        assert_eq!(slots().filter(|slot| slot.usage().is_dirty).count(), table.dirty.len());
        assert!(table.dirty().enumerate().all(|(at, slot)| slot.usage().is_dirty && slot.dirty_at == at));
    }

    #[test]
    fn any_order_of_changes_keeps_the_table_whole() {
        let mut slots = Slots::default();
        for step in 0..20_000_u64 {
            let drawn = xxh3_64_with_seed(&step.to_le_bytes(), 0) as usize;
            let (n, bytes) = (drawn % 200, (drawn >> 20) % 5_000);
            match (drawn >> 40) % 200 {
                0 => slots.forget(key(n).part()),
                1..40 => hold(&mut slots, n),
                40..80 => queue(&mut slots, n, WriteSeq(step), bytes),
                80..120 => _ = is_cached(&mut slots, n),
                _ => keep(&mut slots, n, bytes),
            }
            audit(&slots);
        }
    }

    #[test]
    fn of_too_many_records_those_stay_that_are_used_on_their_way_or_held() {
        let mut slots = Slots::default();
        queue(&mut slots, 0, WriteSeq(7), 100);
        (1..=2).for_each(|n| keep(&mut slots, n, 100));
        hold(&mut slots, 1);
        for n in 3..5 * CAPACITY_MIN / SMALL {
            keep(&mut slots, n, 100);
            assert!(is_cached(&mut slots, 2) && slots.cached_bytes <= CAPACITY_MIN + SMALL);
            audit(&slots);
        }
        assert!(slots.update(&key(0), |slot| slot.written.is_some() && slot.pending == Some(WriteSeq(7))));
        assert!(!is_cached(&mut slots, 1) && slots.held_keys(|_| true) == [key(1)]);
    }

    /// The model is a disk, on which each key has the number of its last write.
    #[test]
    fn the_second_tier_never_shows_a_replaced_or_wiped_record() {
        let mut slots = Slots::within(CacheSizes { decoded: 0, encoded: 60_000 }, 7);
        let record = |n: u64| KeyRecord { own: Some(OwnDots { epoch: KeyEpoch(1), n }), ..KeyRecord::default() };
        let (mut disk, mut restored) = (vec![KeyRecord::default(); 1_000], 0);
        for step in 0..100_000_u64 {
            let drawn = xxh3_64_with_seed(&step.to_le_bytes(), 0) as usize;
            let n = drawn % disk.len();
            if (drawn >> 40).is_multiple_of(5_000) {
                slots.forget(key(n).part());
                disk.iter_mut().skip(n % 2).step_by(2).for_each(|it| *it = KeyRecord::default());
            }
            let was_decoded = slots.has_record(&key(n));
            slots.update(&key(n), |slot| {
                restored += usize::from(!was_decoded && slot.written.is_some());
                assert_eq!(slot.read(|_| Ok::<_, ()>((disk[n].clone(), 100))), Ok(&disk[n]));
                match (drawn >> 20) % 4 {
                    0 => {
                        disk[n] = if (drawn >> 30).is_multiple_of(9) { KeyRecord::default() } else { record(step) };
                        slot.queued(WriteSeq(step), disk[n].clone(), 100, None);
                    }
                    _ => slot.pending = None,
                }
            });
        }
        audit(&slots);
        assert!(restored > 10_000, "{restored}");
    }

    #[test]
    fn more_memory_keeps_more_records() {
        let mut slots = Slots::within(CacheSizes { decoded: 3_000 * SMALL, encoded: 0 }, 7);
        (0..5_000).for_each(|n| keep(&mut slots, n, 100));
        slots.evict();
        assert_eq!((0..5_000).filter(|n| slots.find(&key(*n)).is_some()).count(), 3_000);
    }

    #[test]
    fn nothing_is_known_of_keys_that_are_gone() {
        let mut slots = Slots::default();
        (0..6).for_each(|n| keep(&mut slots, n, 100));
        (0..2).for_each(|n| hold(&mut slots, n));
        (2..4).for_each(|n| queue(&mut slots, n, WriteSeq(1), 100));
        slots.forget(key(0).part());
        assert!((0..6).filter(|n| slots.update(&key(*n), |slot| slot.written.is_some())).eq([3]));
        assert_eq!(slots.held_keys(|_| true), [key(1)]);
        audit(&slots);
    }

    #[test]
    fn a_large_record_is_here_only_while_it_is_on_its_way() {
        let mut slots = Slots::default();
        queue(&mut slots, 0, WriteSeq(1), CAPACITY_MIN);
        assert!(slots.slots.iter().any(|slot| slot.written.is_some()));
        slots.update(&key(0), |slot| slot.pending = None);
        assert!(slots.slots.is_empty());
    }

    #[test]
    fn a_large_record_stays_from_its_load_to_its_request() {
        let mut slots = Slots::default();
        slots.update(&key(0), |slot| _ = slot.preload(|_| Ok::<_, ()>((KeyRecord::default(), 2 * CAPACITY_MIN))));
        assert!(is_cached(&mut slots, 0));
        slots.update(&key(0), |slot| slot.release(CAPACITY_MIN));
        assert!(slots.slots.is_empty());
    }
}
