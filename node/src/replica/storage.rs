//! Replica storage: the in-memory state above a replica's disk, such as cached records and Merkle trees, and the locks
//! that keep memory and disk consistent.
//!
//! **Promise.** Under a key's lock, a change sees the latest record, and its write is queued for the disk. So the
//! disk's log has the order of the changes, and the Merkle trees follow the queue.
//!
//! Keys are hashed to *stripes*, each with one lock. Locks are taken in this order: one stripe, or all stripes in their
//! order; any one other lock; the disk's queue. Only a census (a count of keys) takes two other locks: that of the
//! expiry counters, and then that of the trees.
#![expect(clippy::missing_errors_doc, reason = "each error is the disk's, and after it nothing was done")]

mod census;
mod expired;
mod incarnations;
mod prefixes;
mod purged;
mod trees;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, RwLock};

use arc_swap::ArcSwap;
use quorate_anti_entropy::Difference;
use quorate_anti_entropy::merkle::journal::Replay;
use quorate_anti_entropy::tombstones::Purged;
use quorate_protocol::membership::incarnation::{IncarnationId, Incarnations, Sighting};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::pages::{Pager, WorkingSet};
use quorate_protocol::paxos::Ballot;
use quorate_protocol::paxos::volatile::Ceiling;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::{Defect, KeyEpoch, KeyRecord, Options, ProtocolVersion};
use quorate_ring::NodeId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::census::Census;
pub(crate) use self::expired::keep_counting_expired;
pub use self::expired::{Expired, count_expired};
pub use self::incarnations::PeerIncarnations;
pub use self::prefixes::{Prefixes, count_prefix};
use self::trees::Trees;
pub use self::trees::{Count, checkpoint, keep_checkpointing};
use super::change_log::{self, ChangeLogs};
use super::metadata::{Metadata, NodeRecord, Reserved};
use super::pages::{Pages, has_outdated_state};
use super::records::{CacheSizes, Keeping, RecordStore, Records, Rest};
use super::traces::{Earlier, Traces};
use crate::env::{CopyCursor, Disk, History, NotCached, PageWrite, Tables, Write};
use crate::replica::watchers::Watchers;
use crate::replica::write_queue::WriteSeq;
use crate::task::lock;
use crate::{Env, Node};

/// The page cache takes half as much as the records, but at most half of this.
const PAGE_CACHE_BYTES_MAX: usize = 256 << 20;

/// The state that a process reads from its disk at the start.
#[derive(Debug)]
pub struct Loaded {
    /// The node metadata, with this start counted and synced.
    pub metadata: Metadata,
    /// All starts on this data directory, including the current one.
    pub runs: Incarnations,
    /// The last accepted incarnation of each peer.
    pub peers: BTreeMap<NodeId, Sighting>,
    /// The summary of purged tombstones.
    pub purged: Purged,
    /// The last bulk copy of each part.
    pub copies: BTreeMap<StoredPart, CopyCursor>,
    /// The result of replaying the Merkle journal.
    pub journal: Replay,
    /// The blind writes that were stored last.
    pub traces: Earlier,
}

/// The replica's state above the disk.
#[derive(Debug)]
pub struct Storage {
    stripes: Box<[Mutex<Records>]>,
    /// Secret, so that clients cannot choose keys that share a stripe.
    seed: u64,
    trees: Mutex<Trees>,
    last_durable: AtomicU64,
    /// Parts whose wipe is not durable yet: the disk still shows their old records.
    wiping: Mutex<BTreeMap<StoredPart, WriteSeq>>,
    is_wiping: AtomicBool,
    purged: RwLock<Purged>,
    purged_changes: Mutex<purged::Changes>,
    metadata: Mutex<Metadata>,
    /// A copy from there, so that most promises take no lock.
    promises: ArcSwap<Ceiling>,
    pub(crate) copies: Mutex<BTreeMap<StoredPart, CopyCursor>>,
    /// The usage under the prefixes that have a size quota.
    pub prefixes: Prefixes,
    /// The usage of the keys that have expired. The trees and the prefix counters include it.
    pub expired: Expired,
    /// The pages of large collections.
    pub(crate) pages: Pages,
    /// The incarnation of this process.
    pub(crate) incarnation: IncarnationId,
    /// All incarnations on this data directory.
    pub(crate) runs: Incarnations,
    /// The accepted incarnations of peers.
    pub peers: PeerIncarnations,
    /// Clients that wait for keys to change.
    pub watchers: Watchers,
    pub(crate) logs: ChangeLogs,
    pub(super) traces: Traces,
    /// The empty record, used for a key that has no record. A clone of it needs no allocation.
    absent: KeyRecord,
    /// The cluster version.
    version: AtomicU16,
    options: Options,
}

impl Storage {
    /// Creates the storage. Keys are spread over `stripes` locks, by a hash with this `seed`. The stripes share
    /// the memory of the record `cache`.
    ///
    /// # Panics
    /// If `stripes` is not a power of two.
    #[must_use]
    pub fn new(loaded: Loaded, stripes: usize, cache: CacheSizes, seed: u64, options: Options) -> Self {
        assert!(stripes.is_power_of_two(), "a mask chooses the stripe");
        let share = CacheSizes { decoded: cache.decoded / stripes, encoded: cache.encoded / stripes };
        Self {
            stripes: (0..stripes).map(|_| Records::within(share, seed).into()).collect(),
            seed,
            trees: Trees::new(loaded.journal.trees, loaded.journal.changes).into(),
            last_durable: AtomicU64::new(0),
            wiping: Mutex::default(),
            is_wiping: AtomicBool::new(false),
            purged_changes: purged::Changes::new(loaded.runs.current(), &loaded.purged).into(),
            purged: loaded.purged.into(),
            promises: ArcSwap::from_pointee(loaded.metadata.promises()),
            logs: ChangeLogs::new(loaded.metadata.record().boot),
            traces: Traces::new(loaded.traces),
            metadata: loaded.metadata.into(),
            copies: loaded.copies.into(),
            prefixes: Prefixes::new(loaded.journal.prefixes),
            expired: Expired::default(),
            pages: Pages::new(cache.decoded.min(PAGE_CACHE_BYTES_MAX) / 2, options),
            incarnation: loaded.runs.current(),
            peers: PeerIncarnations::new(loaded.peers),
            watchers: Watchers::new(loaded.runs.current(), options),
            runs: loaded.runs,
            absent: KeyRecord::default(),
            version: ProtocolVersion::OLDEST.0.into(),
            options,
        }
    }

    /// Locks the table that has a key's record.
    pub fn records(&self, key: &StorageKey) -> MutexGuard<'_, Records> {
        lock(&self.stripes[xxh3_64_with_seed(key.as_bytes(), self.seed) as usize & (self.stripes.len() - 1)])
    }

    fn lock_all(&self) -> Vec<MutexGuard<'_, Records>> {
        self.stripes.iter().map(lock).collect()
    }

    /// Stores the forms of this layout's cluster version, and logs the changes of the buckets that have a feed in it.
    pub(crate) fn follow(&self, layout: &Layout) {
        self.version.store(layout.version().0, Ordering::Relaxed);
        self.logs.follow(layout, || self.lock_all());
    }

    /// Works on the record of a key, under its lock.
    pub fn with_record<D: Tables, T>(
        &self,
        disk: &mut D,
        key: &StorageKey,
        work: impl FnOnce(&mut Records, &mut Access<'_, D>) -> T,
    ) -> T {
        let version = ProtocolVersion(self.version.load(Ordering::Relaxed));
        self.with_record_and_pages((disk, &mut WorkingSet::new(version, self.options)), key, work)
    }

    /// Works on a key's record like `with_record`, but with the caller's working set. The set holds the page fault if a
    /// page was not available.
    fn with_record_and_pages<D: Tables, T>(
        &self,
        (disk, set): (&mut D, &mut WorkingSet),
        key: &StorageKey,
        work: impl FnOnce(&mut Records, &mut Access<'_, D>) -> T,
    ) -> T {
        set.fault = None;
        work(&mut self.records(key), &mut Access { storage: self, disk, set })
    }

    /// Whether a request for this key would not wait for the disk.
    pub fn is_in_memory(&self, disk: &mut impl Tables, key: &StorageKey) -> bool {
        self.records(key).preload(key, |key| self.read(key, || disk.read_cached(key)))
    }

    /// Estimates how many bytes a key's values have. None if that would wait for the disk, unless `may_wait` is set.
    pub(crate) fn value_bytes(&self, disk: &mut impl Tables, key: &StorageKey, may_wait: bool) -> Option<usize> {
        let read = || if may_wait { disk.read_record(key).or(Err(NotCached)) } else { disk.read_cached(key) };
        self.records(key).bytes(key, |key| self.read(key, read))
    }

    /// Reads a key's record without a lock, and caches the record unless a write may have made it stale.
    pub(crate) async fn fetch(&self, disk: &impl Disk, key: &StorageKey) {
        let version = |records: &Records| records.disk_version(key).filter(|_| !self.is_wiping(key.part()));
        let before = version(&self.records(key));
        let (fetched, mut records) = (disk.fetch(key).await, self.records(key));
        if (before.is_some() && version(&records) == before) || self.options.has(Defect::StaleRecordCached) {
            records.preload(key, |key| self.read(key, || fetched));
        }
    }

    fn read<E>(
        &self,
        key: &StorageKey,
        read: impl FnOnce() -> Result<Option<(KeyRecord, usize)>, E>,
    ) -> Result<(KeyRecord, usize), E> {
        let stored = if self.is_wiping(key.part()) { None } else { read()? };
        Ok(stored.unwrap_or_else(|| (self.absent.clone(), 0)))
    }

    /// Notes that the write `seq` of a record is durable.
    pub fn synced(&self, key: &StorageKey, seq: WriteSeq) {
        let is_shown = self.records(key).synced(key, seq, self.options);
        self.last_durable.fetch_max(seq.0, Ordering::Release);
        self.pages.cache.synced(seq);
        if is_shown {
            self.watchers.changed(key);
        }
    }

    /// Removes all records of these parts, with their promises and dot counters. No request may read them until the
    /// write is durable, and the node must then act as a new replica of them.
    pub fn wipe<D: Tables>(&self, disk: &mut D, parts: &[StoredPart]) -> Result<WriteSeq, D::Error> {
        let mut stripes = self.lock_all();
        let mut wiping = lock(&self.wiping);
        let seq = disk.write(Write::Wipe(parts))?;
        wiping.extend(parts.iter().map(|part| (*part, seq)));
        self.is_wiping.store(true, Ordering::Release);
        drop(wiping);
        for &(bucket, partition) in parts {
            stripes.iter_mut().for_each(|records| records.forget(bucket, partition));
            lock(&self.trees).empty((bucket, partition), seq);
            self.logs.with((bucket, partition), |log| log.wiped(seq));
            self.prefixes.wipe((bucket, partition));
            self.expired.wipe((bucket, partition));
            self.pages.all_garbage().for_each(|mut garbage| garbage.wipe((bucket, partition)));
        }
        Ok(seq)
    }

    /// Notes that the wipe `seq` is durable.
    pub fn wiped(&self, seq: WriteSeq) {
        let mut wiping = lock(&self.wiping);
        wiping.retain(|_, last| *last > seq);
        self.last_durable.fetch_max(seq.0, Ordering::Release);
        self.is_wiping.store(!wiping.is_empty(), Ordering::Release);
    }

    fn is_wiping(&self, part: StoredPart) -> bool {
        self.is_wiping.load(Ordering::Acquire) && lock(&self.wiping).contains_key(&part)
    }

    /// Notes that a node record is durable. This process may now use the numbers that it reserves.
    pub fn reserved(&self, reserved: Reserved) {
        let mut metadata = lock(&self.metadata);
        metadata.reserved(reserved);
        self.promises.store(metadata.promises().into());
    }

    /// Records that the data directory has passed the identity check, unless that is recorded already.
    pub fn mark_accepted<D: Tables>(&self, disk: &mut D) -> Result<(), D::Error> {
        lock(&self.metadata).vouch(|record| disk.write(Write::Node(record))).map(drop)
    }

    /// Records that a peer has refused the data directory.
    pub fn mark_refused<D: Tables>(&self, disk: &mut D) -> Result<(), D::Error> {
        lock(&self.metadata).refuse(|record| disk.write(Write::Node(record)).map(drop))
    }

    /// Writes the volatile state that has rested for long enough, of at most `count_max` keys of a stripe.
    pub fn write_back<D: Tables>(
        &self,
        disk: &mut D,
        stripe: usize,
        rest: Rest,
        count_max: usize,
    ) -> Result<(), D::Error> {
        let due = lock(&self.stripes[stripe]).sweep(rest, count_max);
        due.iter().try_for_each(|key| self.write_held(disk, key))
    }

    /// Writes what memory holds of the keys whose learnt state has expired, so that the index shows their expiry.
    fn write_expired<D: Tables>(&self, disk: &mut D, now_ms: u64) -> Result<(), D::Error> {
        let due = Vec::from_iter(self.stripes.iter().flat_map(|stripe| lock(stripe).held_expired(now_ms)));
        due.iter().try_for_each(|key| self.write_held(disk, key))
    }

    /// Writes the volatile state of a key.
    pub fn write_held<D: Tables>(&self, disk: &mut D, key: &StorageKey) -> Result<(), D::Error> {
        self.with_record(disk, key, |records, store| {
            records.change(store, key, Keeping::OnDisk, self.options, |_, _| ())
        })
        .map(drop)
    }

    /// Allows no new volatile state. Returns the keys that still have some.
    pub fn close(&self) -> Vec<StorageKey> {
        self.stripes.iter().flat_map(|stripe| lock(stripe).close()).collect()
    }

    /// See [`Metadata::stop`].
    pub fn stop(&self, all_written: bool) -> NodeRecord {
        let has_reserved_dots = self.stripes.iter().any(|stripe| !lock(stripe).reservations.is_empty());
        let record = lock(&self.metadata).stop(all_written);
        // Some announced dots are in no record, so the next process continues none of these key epochs.
        if has_reserved_dots { NodeRecord { epoch_floor: record.epochs_reserved, ..record } } else { record }
    }
}

/// The storage and the disk, as [`Records`] uses them under a key's lock.
#[derive(Debug)]
pub struct Access<'a, D> {
    storage: &'a Storage,
    pub(super) disk: &'a mut D,
    set: &'a mut WorkingSet,
}

impl<D: Tables> RecordStore for Access<'_, D> {
    type Error = D::Error;

    fn admit(&self) -> Result<(), D::Error> {
        self.disk.admit()
    }

    fn admit_change(&self, key: &StorageKey, before: &KeyRecord, after: &KeyRecord) -> Result<(), D::Error> {
        self.disk.admit_change(key, before, after)
    }

    fn record(&mut self, key: &StorageKey) -> Result<(KeyRecord, usize), D::Error> {
        self.storage.read(key, || self.disk.read_record(key))
    }

    fn with_pages<T>(&mut self, key: &StorageKey, work: impl FnOnce(&Pager<'_>) -> T) -> Result<T, D::Error> {
        let result = self.set.fault.is_none().then(|| self.storage.pages.attempt((self.disk, self.set), key, work));
        result.flatten().ok_or_else(|| Refusal::Overloaded.into())
    }

    fn write(
        &mut self,
        key: &StorageKey,
        records @ [before, record]: [&KeyRecord; 2],
        difference: Option<Difference>,
    ) -> Result<(WriteSeq, usize), D::Error> {
        let entries = difference.map(|it| self.storage.prefixes.entries(key, it.usage)).unwrap_or_default();
        let (logs, (keyspace, partition)) = (self.storage.logs.current(), key.part());
        let log = logs.as_ref().and_then(|logs| logs.get(&keyspace)?.get(partition));
        let is_logged = log.is_some() && change_log::is_logged(before, record, self.storage.options);
        let mut history = History { is_logged, traces: self.storage.traces.of(key, [before, record]) };
        if self.storage.options.has(Defect::TraceNotWritten) {
            history.traces.clear();
        }
        let written = if before.is_paged() || record.is_paged() {
            let pages = &self.storage.pages;
            let (new, freed) =
                pages.compare((self.disk, self.set), key, [before, record]).ok_or(Refusal::Overloaded)?;
            let mut garbage = pages.garbage(key);
            let write =
                |pages: PageWrite<'_>| self.disk.write_record(key, records, difference, entries, history, pages);
            let written = garbage.write(key, (&new, freed, has_outdated_state(record)), write)?;
            if !garbage.keys.is_empty() {
                pages.collect_now.raise();
            }
            drop(garbage);
            pages.cache.written(written.0, new);
            written
        } else {
            self.disk.write_record(key, records, difference, entries, history, PageWrite::default())?
        };
        log.inspect(|log| log.written(written.0, key, is_logged, record.is_unfinished()));
        if let Some(difference) = difference {
            lock(&self.storage.trees).change(key.part(), difference, written.0);
            self.storage.prefixes.change(key, difference.usage);
            self.storage.expired.change(key, &difference);
        }
        Ok(written)
    }

    fn shows(&mut self, key: &StorageKey) {
        self.storage.watchers.changed(key);
    }

    fn holds_learnt(&mut self, key: &StorageKey) {
        self.storage.logs.with(key.part(), |log| log.note_learnt(key));
    }

    fn purged(&self) -> impl Deref<Target = Purged> {
        self.storage.purged()
    }

    fn promise_ceiling(&mut self, promised: Ballot) -> Ballot {
        let mut copy = **self.storage.promises.load();
        if copy.extend(promised).is_none() {
            return copy.durable();
        }
        lock(&self.storage.metadata).promise_ceiling(promised, |record| self.disk.write(Write::Node(record)).map(drop))
    }

    fn key_epoch(&mut self) -> Result<KeyEpoch, D::Error> {
        let epoch = lock(&self.storage.metadata).key_epoch(|record| self.disk.write(Write::Node(record)).map(drop))?;
        epoch.ok_or_else(|| Refusal::Overloaded.into())
    }
}

impl<E: Env<Disk = D>, D: Disk> Node<E> {
    /// Writes a promise ceiling for the ballots of the current layout, before one is needed.
    pub fn expect_promises(&self) {
        let epoch = self.layout().epoch();
        let _the_first_promise_tries_again = self.disk.access(|disk| {
            lock(&self.storage.metadata).expect_promises(epoch, |record| disk.write(Write::Node(record)).map(drop));
            Ok(())
        });
    }

    /// Works on the record of a key, under its lock.
    pub(crate) fn with_record<T>(
        &self,
        key: &StorageKey,
        work: impl FnOnce(&mut Records, &mut Access<'_, D::Tables<'_>>) -> Result<T, D::Error>,
    ) -> Result<T, Refusal> {
        self.disk.access(|disk| self.storage.with_record(disk, key, work))
    }

    /// Works on a key's record under the key's lock, with the caller's working set. The set holds the page fault if a
    /// page was not available.
    pub(crate) fn with_record_and_pages<T>(
        &self,
        key: &StorageKey,
        set: &mut WorkingSet,
        work: impl FnOnce(&mut Records, &mut Access<'_, D::Tables<'_>>) -> Result<T, D::Error>,
    ) -> Result<T, Refusal> {
        self.disk.access(|disk| self.storage.with_record_and_pages((disk, set), key, work))
    }
}
