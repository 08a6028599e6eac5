//! The records of some of a replica's keys: what is on its way to the disk, what only memory holds, and what is cached.
//!
//! **Promise.** A change starts from the key's latest record, durable or not. What it changes is written in the order
//! in which changes were made, or left to memory if no crash can take away what somebody counts on ([`Volatile`]).
//!
//! **Rules.**
//! - *Upon a change*: read the latest record, apply the transition to a copy, write the copy if it differs. It contains
//!   what memory held.
//! - *Upon a change that may be left to memory*: nothing is written. The next write of the key contains it.
//! - *Upon the sync of a write*: it is on its way no more, unless a later one of its key is.
//! - *Upon too many keys of which memory alone holds something*, and *upon closing*: nothing more is left to memory.
//!
//! Records that were used lately are kept decoded: a round of consensus comes back to its key two or three times. Of
//! too many, one goes that was not used lately (see `slots`).
//!
//! **Invariants.**
//! - For every key with a write on its way, its last written record is here; for every other key, the disk has it. Upon
//!   either applies what memory alone holds of the key.
//! - An absent record and the default record are the same thing.

mod slots;

use std::sync::Arc;

use quorate_anti_entropy::Difference;
use quorate_anti_entropy::tombstones::Retired;
use quorate_protocol::paxos::volatile::Volatile;
use quorate_protocol::paxos::{Accepted, Ballot, Past};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{BucketId, Context, Defect, KeyRecord, Options};
use quorate_ring::PartitionId;

use self::slots::{Held, Slots};
use crate::env::RecordStore;
use crate::replica::fallback::Fallback;
use crate::replica::write_queue::WriteSeq;

/// Keys of which only memory holds something. The server has 256 of these tables: some thirty megabytes over all of
/// them, several times as much if all keys are as long as keys may be.
const HELD_MAX: usize = 256;

/// Where a change of a record is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeping {
    /// On the disk.
    OnDisk,
    /// In memory alone, if that is safe.
    InMemoryIfSafe,
}

/// How long a key may rest in memory, in sweeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rest {
    /// When more than half of the room is taken.
    pub sweeps: u32,
    /// When less is.
    pub sweeps_with_room: u32,
}

impl Rest {
    /// While so many `writes` wait for the disk. Keys that rest must not crowd them out, and so rest longer while the
    /// disk is busy. Most are written again meanwhile anyway.
    #[must_use]
    pub fn new(sweeps: u32, writes: usize) -> Self {
        const BUSY_MIN: usize = 4;
        Self { sweeps, sweeps_with_room: if writes >= BUSY_MIN { 12 * sweeps } else { sweeps } }
    }
}

/// The records of some keys.
#[derive(Debug, Default)]
pub struct Records {
    slots: Slots,
    sweep: u32,
    is_closed: bool,
    /// Of keys whose home this node is not.
    pub(crate) fallback: Fallback,
}

impl Records {
    /// Applies `transition` to the key's latest record and writes what it changed, with what only memory held of the
    /// key. Returns what the transition returned, and the write after which the record that it left behind is durable,
    /// if it is not.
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
        self.slots.update(key, |slot| {
            let (held, on_its_way, may_hold) = (slot.volatile(), slot.on_its_way, holding(slot.held));
            let stored = slot.load(store)?;
            let mut record = stored.clone();
            held.apply(&mut record);
            let result = transition(&mut record, store);
            if record == *stored {
                slot.held = None;
                return Ok((result, on_its_way));
            }
            if keeping == Keeping::InMemoryIfSafe && may_hold {
                let promised = record.paxos.promised;
                let ceiling =
                    if options.has(Defect::PromiseNotSynced) { promised } else { store.promise_ceiling(promised) };
                if let Some(volatile) = Volatile::between(stored, &record, ceiling) {
                    slot.held = Some(Held { volatile, since });
                    if volatile.decided > held.decided && on_its_way.is_none() {
                        store.shows(key);
                    }
                    return Ok((result, on_its_way));
                }
            }
            store.admit_change(key, stored, &record)?;
            let (seq, bytes) = store.write(key, &record, Difference::between(key.key(), stored, &record, options))?;
            if options.has(Defect::ChangeToldEarly) {
                store.shows(key);
            }
            slot.queued(seq, record, bytes);
            Ok((result, Some(seq)))
        })
    }

    /// Leaves to memory that what a key accepted at `ballot` was chosen, unless that is written already. Says whether
    /// the key has open votes. None if it was not what the key accepted last, or memory holds as much as it may: then
    /// the record must be changed. Nothing is promised, so no ceiling is asked for.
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
            let has_open_votes = stored.has_open_votes();
            if volatile != held {
                if !holding(slot.held) {
                    return Ok(None);
                }
                slot.held = Some(Held { volatile, since });
                if slot.on_its_way.is_none() {
                    store.shows(key);
                }
            }
            Ok(Some(has_open_votes))
        })
    }

    /// What this replica knows of a key that another one holds as `deleted`. If it holds the same, it gives out no
    /// further dot of its run. The answer may leave once the write is durable.
    ///
    /// `is_known` is whether all other home replicas have accepted this run of the node. Until then one of them may
    /// take a write that an earlier run sent and has lost.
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
        if !is_known || self.held(key) != Volatile::default() {
            return Ok((Retired::No, None));
        }
        self.change(store, key, Keeping::OnDisk, options, |record, _| {
            if record.deleted(now_ms, options).as_ref() != Some(deleted) {
                return Retired::No;
            }
            record.own = None;
            Retired::Here
        })
    }

    /// What must be noted as purged before the record of a key may go.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn past<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        options: Options,
    ) -> Result<Past, S::Error> {
        Ok(self.latest(store, key)?.paxos.past(options))
    }

    /// Removes the record of a key that all home replicas have seen deleted, and whose runs of dots and past are noted
    /// as purged. False if there is something newer: then only that is left, as on the replicas that were faster.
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

    /// Takes out of a key's record what belongs to purged runs of dots. It came before this replica knew that they are:
    /// with a hint, say, while it began anew. The end of a purged chain stays: it goes once all homes have seen it.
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
            purged.left_of(&record.eventual).filter(|_| !is_end && !options.has(Defect::PurgedValueTaken))
        };
        let Some(left) = left else { return Ok(()) };
        let replace = |record: &mut KeyRecord, _: &mut S| record.eventual = left;
        self.change(store, key, Keeping::OnDisk, options, replace).map(|((), _)| ())
    }

    /// A key's record as of the last sync.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn durable<S: RecordStore>(&mut self, store: &mut S, key: &StorageKey) -> Result<KeyRecord, S::Error> {
        self.slots.update(key, |slot| match slot.on_its_way {
            None => slot.load(store).cloned(),
            Some(_) => store.record(key).map(|(record, _)| record),
        })
    }

    /// A key's latest record, durable or not. Not to be shown to anybody.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn latest<S: RecordStore>(&mut self, store: &mut S, key: &StorageKey) -> Result<KeyRecord, S::Error> {
        self.slots.update(key, |slot| {
            let mut record = slot.load(store)?.clone();
            slot.volatile().apply(&mut record);
            Ok(record)
        })
    }

    /// The chain state that a key accepted last, durable or not.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn accepted<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
    ) -> Result<Option<Arc<Accepted>>, S::Error> {
        self.slots.update(key, |slot| Ok(slot.load(store)?.paxos.accepted.clone()))
    }

    /// About how many bytes a key's values have.
    pub(crate) fn bytes<S: RecordStore>(&mut self, store: &mut S, key: &StorageKey) -> Result<usize, S::Error> {
        self.slots.update(key, |slot| {
            let KeyRecord { eventual, paxos: chain, .. } = slot.load(store)?;
            Ok(eventual.bytes().max(chain.accepted.as_ref().map_or(0, |last| last.state.siblings.bytes())))
        })
    }

    /// The keys of a bucket in a partition whose last write is not durable yet, with that.
    pub fn on_their_way(
        &self,
        bucket: BucketId,
        partition: PartitionId,
    ) -> impl Iterator<Item = (&StorageKey, &KeyRecord)> {
        let slots = self.slots.of_part(bucket, partition).filter(|slot| slot.on_its_way.is_some());
        slots.filter_map(|slot| Some((&slot.key, slot.written.as_ref()?)))
    }

    /// What only memory holds of a key: beyond its durable record, or beyond a write on its way.
    #[must_use]
    pub fn held(&self, key: &StorageKey) -> Volatile {
        self.slots.volatile(key)
    }

    /// The write `seq` of `key` is durable. A later one may be on its way. Returns whether readers may find something
    /// new: not if all that is new is a state of which nobody knows whether it was chosen.
    pub fn synced(&mut self, key: &StorageKey, seq: WriteSeq, options: Options) -> bool {
        let is_shown = self.slots.update(key, |slot| {
            let learnt = slot.volatile().decided;
            let is_shown = |record: &KeyRecord| record.paxos.accepted_at() <= record.paxos.decided.max(learnt);
            slot.on_its_way.take_if(|last| *last == seq).is_some() && slot.written.as_ref().is_some_and(is_shown)
        });
        is_shown && !options.has(Defect::ChangeToldEarly)
    }

    /// Forgets all that memory holds of a bucket's keys in a partition, which are gone from the disk or will be: also
    /// what is on its way there.
    pub fn forget(&mut self, bucket: BucketId, partition: PartitionId) {
        self.slots.forget(bucket, partition);
    }

    /// Keys, at most `count_max`, that memory has held something of for long enough. Counts the sweep.
    pub fn sweep(&mut self, rest: Rest, count_max: usize) -> Vec<StorageKey> {
        self.sweep += 1;
        let sweeps = if self.slots.held() <= HELD_MAX / 2 { rest.sweeps_with_room } else { rest.sweeps };
        let mut due = self.slots.held_keys(|held| self.sweep - held.since >= sweeps);
        due.truncate(count_max);
        due
    }

    /// Leaves nothing more to memory. Returns the keys of which it holds something.
    pub fn close(&mut self) -> Vec<StorageKey> {
        self.is_closed = true;
        self.slots.held_keys(|_| true)
    }

    /// Whether memory may hold something more of a key of which it holds this.
    fn holding(&self) -> impl Fn(Option<Held>) -> bool + use<> {
        let (is_closed, has_room) = (self.is_closed, self.slots.held() < HELD_MAX);
        move |held| !is_closed && (has_room || held.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::slots::tests::{hold, key, queue};
    use super::*;

    /// Sweeps until a key that is held is to be written, among `count` in all.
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
        let is_on_its_way = |records: &Records| records.on_their_way(BucketId(0), PartitionId(0)).count() == 1;
        [1, 2].map(WriteSeq).iter().for_each(|seq| queue(&mut records.slots, 0, *seq, 100));
        assert!(!records.synced(&key(0), WriteSeq(1), Options::default()) && is_on_its_way(&records));
        assert!(records.synced(&key(0), WriteSeq(2), Options::default()) && !is_on_its_way(&records));
    }
}
