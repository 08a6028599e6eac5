//! Record table: the pending writes, volatile state and cached records of some of a replica's keys.
//!
//! A *pending write* is queued for the disk, and not yet synced. *Volatile state* is Paxos state that is kept in memory
//! only: a promise, or the knowledge that a state was chosen.
//!
//! **Promise.** A change starts from the key's latest record, durable or not. Changes are written in their order. A
//! change stays in memory only if it is safe to lose in a crash ([`Volatile`]).
//!
//! **Rules.**
//! - *Upon a change*: read the latest record, apply the transition to a copy, and write the copy if it differs. The
//!   write includes the key's volatile state.
//! - *Upon a change that may stay volatile*: write nothing. The next write of the key includes it.
//! - *Upon the sync of a write*: the key has no pending write any more, unless a later one is queued.
//! - *Upon too many keys with volatile state*, and *upon closing*: write further changes to the disk.
//!
//! Recently used records stay decoded, because a Paxos round uses its key two or three times. `slots` evicts them.
//!
//! **Invariants.**
//! - The table has the last written record of every key with a pending write. The disk has that of every other key.
//!   Volatile state applies on top of either.
//! - An absent record and the default record are the same thing.

mod chains;
mod encoded;
mod slots;

use std::ops::Deref;
use std::sync::Arc;

use quorate_anti_entropy::merkle::{Difference, Footprint};
use quorate_anti_entropy::tombstones::{Purged, Retired};
use quorate_protocol::pages::{Pager, Shape};
use quorate_protocol::paxos::volatile::Volatile;
use quorate_protocol::paxos::{Accepted, Ballot, Past};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{BucketId, Context, Defect, KeyEpoch, KeyRecord, Options, Siblings};
use quorate_ring::PartitionId;

use self::slots::{Held, Slots};
use crate::replica::fallback::Fallback;
use crate::replica::reservations::Reservations;
use crate::replica::write_queue::WriteSeq;

/// The maximum number of keys with volatile state in one table. The server has 256 of these tables: some thirty
/// megabytes in all, and several times as much if all keys have the maximum length.
const HELD_MAX: usize = 256;

/// The number of further keys whose volatile state may be a promise alone. The `Accept` that follows soon writes the
/// promise, and a full table then adds no sync.
const PROMISES_MAX: usize = 32;

/// The memory of the two tiers of the record cache, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct CacheSizes {
    /// The memory for decoded records.
    pub decoded: usize,
    /// The memory for small records in their encoded form.
    pub encoded: usize,
}

/// Where a change of a record is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeping {
    /// Keeps the state on the disk.
    OnDisk,
    /// Keeps the state in memory alone, if that is safe.
    InMemoryIfSafe,
}

/// The write-back delay of volatile state, in sweeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rest {
    /// The delay while the table holds more than half of its limit.
    pub sweeps: u32,
    /// The number of sweeps that volatile state rests while the table is at most half full.
    pub sweeps_with_room: u32,
}

impl Rest {
    /// Returns the write-back delay while `writes` writes wait for the disk. The delay is longer on a busy disk, so
    /// that write-back does not slow those writes. Most keys are written again meanwhile anyway.
    #[must_use]
    pub fn new(sweeps: u32, writes: usize) -> Self {
        const BUSY_MIN: usize = 4;
        Self { sweeps, sweeps_with_room: if writes >= BUSY_MIN { 12 * sweeps } else { sweeps } }
    }
}

/// The storage layer below [`Records`]: the rest of the [`Storage`](super::storage::Storage), or the state of a model.
#[expect(clippy::missing_errors_doc, reason = "after any error nothing was done")]
pub trait RecordStore {
    /// Why nothing was read or written.
    type Error: Into<Refusal>;

    /// Checks that the disk takes writes.
    fn admit(&self) -> Result<(), Self::Error>;
    /// Checks that the disk has space for this change of a record.
    fn admit_change(&self, _key: &StorageKey, _before: &KeyRecord, _after: &KeyRecord) -> Result<(), Self::Error> {
        Ok(())
    }
    /// Reads a key's record as of the last sync, and its size in bytes. An absent one is the default record.
    fn record(&mut self, key: &StorageKey) -> Result<(KeyRecord, usize), Self::Error>;
    /// Runs `work` on the pages of a key. Fails if a page is not at hand.
    fn with_pages<T>(&mut self, _key: &StorageKey, work: impl FnOnce(&Pager<'_>) -> T) -> Result<T, Self::Error> {
        Ok(work(&Pager::none()))
    }

    /// Queues the second record in place of the first, and returns its size in bytes. The Merkle tree changes by
    /// `difference`.
    fn write(
        &mut self,
        key: &StorageKey,
        records: [&KeyRecord; 2],
        difference: Option<Difference>,
    ) -> Result<(WriteSeq, usize), Self::Error>;
    /// Reports a change that readers see without a write, for [`Watchers`](crate::replica::watchers::Watchers).
    fn shows(&mut self, key: &StorageKey);
    /// Reports a learnt state that stays in memory, for the [change log](crate::replica::change_log).
    fn holds_learnt(&mut self, _key: &StorageKey) {}

    /// Reads the summary of purged tombstones.
    fn purged(&self) -> impl Deref<Target = Purged>;
    /// Reserves ballots above `promised` on the disk. Returns the durable ceiling: promises below it need no write.
    fn promise_ceiling(&mut self, promised: Ballot) -> Ballot;
    /// Draws a key epoch that this node has never used, from those reserved on the disk.
    fn key_epoch(&mut self) -> Result<KeyEpoch, Self::Error>;
}

/// The records of some keys.
#[derive(Debug, Default)]
pub struct Records {
    slots: Slots,
    sweep: u32,
    /// Counts writes and wipes.
    writes: u64,
    pub(super) is_closed: bool,
    /// The dots of keys that this node does not replicate.
    pub(crate) fallback: Fallback,
    /// The dots that this node has announced, and that its records lack.
    pub(super) reservations: Reservations,
}

impl Records {
    /// Creates an empty table with a cache of about these sizes. The table hashes keys with `seed`.
    pub(crate) fn within(cache: CacheSizes, seed: u64) -> Self {
        Self { slots: Slots::within(cache, seed), ..Self::default() }
    }

    /// Applies `transition` to the key's latest record, and writes the change together with the key's volatile state.
    /// Returns the transition's result, and the key's pending write, if any.
    ///
    /// # Errors
    /// Nothing was changed. The transition may have been called.
    pub fn change<S: RecordStore, T>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        keeping: Keeping,
        options: Options,
        transition: impl FnOnce(&mut KeyRecord, &mut S) -> T,
    ) -> Result<(T, Option<WriteSeq>), S::Error> {
        store.admit()?;
        let (holding, since) = (self.holding(), self.sweep);
        let holds_promise = !self.is_closed && self.slots.held() < HELD_MAX + PROMISES_MAX;
        let notify = |store: &mut S, pending: Option<WriteSeq>| {
            if pending.is_none() || !notifies_after_sync(options) {
                store.shows(key);
            }
        };
        self.slots.update(key, |slot| {
            let (held, pending, may_hold) = (slot.volatile(), slot.pending, holding(slot.held));
            let footprint = slot.footprint.filter(|_| slot.written.is_some());
            let stored = slot.load(store)?;
            let mut record = stored.clone();
            held.apply(&mut record);
            let view = record.eventual.clone();
            let result = transition(&mut record, store);
            if record.is_paged() || record.eventual.may_need_pages(Shape::of(options)) {
                store.with_pages(key, |pager| settle(&mut record, &view, pager))?;
            }
            if record == *stored {
                slot.held = None;
                return Ok((result, pending));
            }
            let may_hold = may_hold || (holds_promise && record.paxos.decided == stored.paxos.decided);
            if keeping == Keeping::InMemoryIfSafe && may_hold {
                let ceiling = store.promise_ceiling(record.paxos.promised);
                if let Some(volatile) = Volatile::between(stored, &record, ceiling) {
                    slot.held = Some(Held::new(volatile, since, stored));
                    if volatile.decided > held.decided {
                        store.holds_learnt(key);
                        notify(store, pending);
                    }
                    return Ok((result, pending));
                }
            }
            store.admit_change(key, stored, &record)?;
            let before = footprint.unwrap_or_else(|| Footprint::of(key.key(), stored));
            let after = Footprint::of(key.key(), &record);
            let difference = Difference::of(key.key(), [&before, &after], &record, options);
            let (seq, bytes) = store.write(key, [stored, &record], difference)?;
            self.writes += 1;
            notify(store, Some(seq));
            slot.queued(seq, record, bytes, Some(after));
            Ok((result, Some(seq)))
        })
    }

    /// Notes in memory that the state accepted at `ballot` was chosen, unless that is written already. Returns whether
    /// the key has open votes. None if that is not the last accepted state, or the table takes no more volatile state:
    /// the caller must then change the record. This promises nothing, so it needs no ceiling.
    ///
    /// # Errors
    /// The disk takes no writes, or the record cannot be read.
    pub fn learn<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        ballot: Ballot,
    ) -> Result<Option<bool>, S::Error> {
        store.admit()?;
        let (holding, since) = (self.holding(), self.sweep);
        self.slots.update(key, |slot| {
            let held = slot.volatile();
            let stored = slot.load(store)?;
            let Some(volatile) = held.learnt(stored, ballot) else { return Ok(None) };
            let (has_open_votes, learnt) = (stored.has_open_votes(), Held::new(volatile, since, stored));
            if volatile != held {
                if !holding(slot.held) {
                    return Ok(None);
                }
                slot.held = Some(learnt);
                store.holds_learnt(key);
                if slot.pending.is_none() {
                    store.shows(key);
                }
            }
            Ok(Some(has_open_votes))
        })
    }

    /// Checks whether this replica has the tombstone `deleted` too. If so, it assigns no further dot in the key's
    /// epoch. The response may leave once the write is durable.
    ///
    /// `is_known` says whether all other replicas have accepted this incarnation. Until then, one of them may store a
    /// write that an earlier incarnation sent and then lost.
    ///
    /// # Errors
    /// As for [`Records::change`].
    pub fn retire<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        (deleted, now_ms): (&Context, u64),
        is_known: bool,
        options: Options,
    ) -> Result<(Retired, Option<WriteSeq>), S::Error> {
        if let Some(retired) = store.purged().retired(deleted, options) {
            return Ok((retired, None));
        }
        if !is_known || self.held(key) != Volatile::default() || self.reservations.has_waiting(key) {
            return Ok((Retired::No, None));
        }
        let (retired, after) = self.change(store, key, Keeping::OnDisk, options, |record, _| {
            if record.deleted(now_ms, options).as_ref() != Some(deleted) {
                return Retired::No;
            }
            record.own = None;
            Retired::Here
        })?;
        if retired == Retired::Here {
            self.reservations.end(key);
        }
        Ok((retired, after))
    }

    /// The Paxos history that the purge summary must have before the key's record is removed.
    ///
    /// # Errors
    /// The record cannot be read from the disk.
    pub fn past<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        options: Options,
    ) -> Result<Past, S::Error> {
        Ok(self.latest(store, key)?.paxos.past(options))
    }

    /// Removes a tombstone that all replicas have seen, and whose dots and Paxos history are in the purge summary.
    /// False if the record has something newer: then only that stays, as on the replicas that purged earlier.
    ///
    /// # Errors
    /// As for [`Records::change`].
    pub fn purge<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        (deleted, now_ms): (&Context, u64),
        options: Options,
    ) -> Result<bool, S::Error> {
        let remove = |record: &mut KeyRecord, store: &mut S| {
            let noted = store.purged().past();
            let may_go = record.deleted(now_ms, options).as_ref() == Some(deleted)
                && noted.and(record.paxos.past(options)) == noted;
            if may_go {
                *record = KeyRecord::default();
            }
            may_go
        };
        let (is_purged, _) = self.change(store, key, Keeping::OnDisk, options, remove)?;
        if !is_purged {
            self.drop_purged(store, key, options)?;
        }
        Ok(is_purged)
    }

    /// Removes purged dots from a key's record. They arrived before this replica knew of the purge, as in a hint during
    /// a rebuild. The last state of a purged Paxos register stays until all replicas have seen it.
    ///
    /// # Errors
    /// As for [`Records::change`].
    pub fn drop_purged<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        options: Options,
    ) -> Result<(), S::Error> {
        let record = self.latest(store, key)?;
        let left = {
            let purged = store.purged();
            let is_end =
                record.paxos.accepted.as_ref().is_some_and(|last| purged.has_all(last.state.siblings.context()));
            purged.left_of(&record.eventual).filter(|_| !is_end && checks_purged(options))
        };
        let Some(left) = left else { return Ok(()) };
        let replace = |record: &mut KeyRecord, _: &mut S| {
            // Without its context, the record cannot tell which announced dots were used.
            record.own = record.own.filter(|_| !left.is_empty());
            record.eventual = left;
        };
        self.change(store, key, Keeping::OnDisk, options, replace).map(|((), _)| ())
    }

    /// Caches a key's record unless the record is already in memory. Returns false if `read` has failed.
    pub(crate) fn preload<E>(
        &mut self,
        key: &StorageKey,
        read: impl FnOnce(&StorageKey) -> Result<(KeyRecord, usize), E>,
    ) -> bool {
        self.slots.has_record(key) || self.slots.update(key, |slot| slot.preload(read).is_some())
    }

    /// A number that stays the same as long as the disk has the key's last record. None while a write is pending.
    pub(crate) fn disk_version(&self, key: &StorageKey) -> Option<u64> {
        (!self.slots.is_pending(key)).then_some(self.writes)
    }

    /// A key's record as of the last sync.
    ///
    /// # Errors
    /// The record cannot be read from the disk.
    pub fn durable<S: RecordStore>(&mut self, store: &mut S, key: &StorageKey) -> Result<KeyRecord, S::Error> {
        self.slots.update(key, |slot| match slot.pending {
            None => slot.load(store).cloned(),
            Some(_) => store.record(key).map(|(record, _)| record),
        })
    }

    /// Returns a key's latest record, durable or not. A client's read must not return this record.
    ///
    /// # Errors
    /// The record cannot be read from the disk.
    pub fn latest<S: RecordStore>(&mut self, store: &mut S, key: &StorageKey) -> Result<KeyRecord, S::Error> {
        self.slots.update(key, |slot| {
            let mut record = slot.load(store)?.clone();
            slot.volatile().apply(&mut record);
            Ok(record)
        })
    }

    /// Returns a key's record as it was last written, without its volatile state.
    pub(crate) fn written<S: RecordStore>(&mut self, store: &mut S, key: &StorageKey) -> Result<KeyRecord, S::Error> {
        self.slots.update(key, |slot| slot.load(store).cloned())
    }

    /// The Paxos state that a key accepted last, durable or not.
    ///
    /// # Errors
    /// The record cannot be read from the disk.
    pub fn accepted<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
    ) -> Result<Option<Arc<Accepted>>, S::Error> {
        self.slots.update(key, |slot| Ok(slot.load(store)?.paxos.accepted.clone()))
    }

    /// About how many bytes a key's values have. None if `read` has failed.
    pub(crate) fn bytes<E>(
        &mut self,
        key: &StorageKey,
        read: impl FnOnce(&StorageKey) -> Result<(KeyRecord, usize), E>,
    ) -> Option<usize> {
        let capacity = self.slots.capacity();
        self.slots.update(key, |slot| {
            let KeyRecord { eventual, paxos, .. } = slot.preload(read)?;
            let bytes = eventual.bytes().max(paxos.accepted.as_ref().map_or(0, |last| last.state.siblings.bytes()));
            // A large request may have to wait.
            slot.release(capacity);
            Some(bytes)
        })
    }

    /// The keys of a part that have a pending write, each with the record of that write.
    pub fn pending_writes(
        &self,
        bucket: BucketId,
        partition: PartitionId,
    ) -> impl Iterator<Item = (&StorageKey, &KeyRecord)> {
        let slots = self.slots.pending().filter(move |slot| slot.key.part() == (bucket, partition));
        slots.filter_map(|slot| Some((&slot.key, slot.written.as_ref()?)))
    }

    /// Returns all keys that have a pending write.
    pub(crate) fn pending_keys(&self) -> impl Iterator<Item = &StorageKey> {
        self.slots.pending().map(|slot| &slot.key)
    }

    /// A key's volatile state: what memory holds beyond its last write, durable or pending.
    #[must_use]
    pub fn held(&self, key: &StorageKey) -> Volatile {
        self.slots.volatile(key)
    }

    /// Notes that the write `seq` of `key` is durable. A later write may be pending. Returns whether readers may see a
    /// change. Readers do not see an accepted state until the replica knows that the state was chosen.
    pub fn synced(&mut self, key: &StorageKey, seq: WriteSeq, options: Options) -> bool {
        let is_shown = self.slots.update(key, |slot| {
            let learnt = slot.volatile().decided;
            let is_shown = |record: &KeyRecord| record.paxos.accepted_at() <= record.paxos.decided.max(learnt);
            slot.pending.take_if(|last| *last == seq).is_some() && slot.written.as_ref().is_some_and(is_shown)
        });
        self.slots.evict();
        is_shown && notifies_after_sync(options)
    }

    /// Forgets the keys of a part that the disk drops, with their pending writes.
    pub fn forget(&mut self, bucket: BucketId, partition: PartitionId) {
        self.slots.forget((bucket, partition));
        self.writes += 1;
        self.reservations.end_part((bucket, partition));
    }

    /// Counts a sweep. Returns at most `count_max` keys whose volatile state is due for write-back.
    pub fn sweep(&mut self, rest: Rest, count_max: usize) -> Vec<StorageKey> {
        self.sweep += 1;
        self.slots.evict();
        let sweeps = if self.slots.held() <= HELD_MAX / 2 { rest.sweeps_with_room } else { rest.sweeps };
        let mut due = self.slots.held_keys(|held| self.sweep - held.since >= sweeps);
        due.truncate(count_max);
        due
    }

    /// The keys whose learnt state is in memory only, and has a value that has expired.
    pub(crate) fn held_expired(&self, now_ms: u64) -> Vec<StorageKey> {
        self.slots.held_keys(|held| held.expires_ms <= now_ms)
    }

    /// Stops taking volatile state. Returns the keys that have some.
    pub fn close(&mut self) -> Vec<StorageKey> {
        self.is_closed = true;
        self.slots.held_keys(|_| true)
    }

    /// Returns a test: may a key with this volatile state get more?
    fn holding(&self) -> impl Fn(Option<Held>) -> bool + use<> {
        let (is_closed, has_space) = (self.is_closed, self.slots.held() < HELD_MAX);
        move |held| !is_closed && (has_space || held.is_some())
    }
}

/// Gives a record the form in which it is stored. An inline collection moves into pages only when its `view` changes.
fn settle(record: &mut KeyRecord, view: &Siblings, pager: &Pager<'_>) {
    let carries = |version: &Siblings| !version.carried().is_empty();
    if let Some(accepted) = record.paxos.accepted.as_mut().filter(|it| it.state.versions().any(carries)) {
        for version in Arc::make_mut(accepted).state.versions_mut() {
            pager.offer(version.carried());
            version.carry(Vec::new());
        }
    }
    if record.eventual != *view {
        record.eventual.settle(pager);
    }
    record.eventual.carry(Vec::new());
}

/// Whether a replica checks versions and states against the purge summary.
pub(super) fn checks_purged(options: Options) -> bool {
    !options.has(Defect::PurgedValueTaken)
}

/// Whether watches hear of a change only once the key has no pending write.
fn notifies_after_sync(options: Options) -> bool {
    !options.has(Defect::ChangeToldEarly)
}

#[cfg(test)]
mod tests {
    use super::slots::tests::{hold, key, queue};
    use super::*;

    /// Sweeps until the first of `count` keys with volatile state is due.
    fn rests(count: usize) -> u32 {
        let mut records = Records::default();
        (0..count).for_each(|n| hold(&mut records.slots, n));
        (1..).find(|_| !records.sweep(Rest { sweeps: 2, sweeps_with_room: 9 }, 1).is_empty()).expect("not for ever")
    }

    #[test]
    fn what_is_held_may_rest_longer_while_there_is_room() {
        assert_eq!((rests(1), rests(HELD_MAX / 2), rests(HELD_MAX / 2 + 1)), (9, 9, 2));
    }

    #[test]
    fn the_end_of_a_write_says_nothing_of_a_later_one() {
        let mut records = Records::default();
        let is_pending = |records: &Records| records.pending_writes(BucketId(0), PartitionId(0)).count() == 1;
        [1, 2].map(WriteSeq).iter().for_each(|seq| queue(&mut records.slots, 0, *seq, 100));
        assert!(!records.synced(&key(0), WriteSeq(1), Options::default()) && is_pending(&records));
        assert!(records.synced(&key(0), WriteSeq(2), Options::default()) && !is_pending(&records));
    }
}
