//! Page storage: how a replica stores the pages of large collections. Such a collection is a tree of immutable pages
//! ([`quorate_protocol::pages`]), and the key's record holds only the roots.
//!
//! **Promise.** The disk has every page that a record needs. So a replica that acknowledges a root holds its entries.
//!
//! **Rules.**
//! - *Upon a change of a record*: write the pages that only the new record needs, and delete those that only the old
//!   one needed, in the record's batch. [`garbage`] says when a deletion waits.
//! - *Upon a page that is not in memory*: change nothing, [fetch] it, and serve the request as if it had just arrived.
//! - *Upon more pages than a request may fetch*: refuse it, and catch up in the background. Meanwhile requests give up
//!   early: each would otherwise read megabytes under the lock, and a few dozen would make the node unresponsive.

mod cache;
pub(crate) mod fetch;
pub(crate) mod garbage;
pub(crate) mod pins;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_protocol::pages::{Fault, Page, PageId, Pager, Shape, Trees, WorkingSet};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{Defect, KeyRecord, Options, Siblings};

use self::cache::Cache;
use self::garbage::{Freed, Garbage};
use crate::env::Tables;
use crate::task::{Signal, lock};

/// Most bytes of the pages that are written with one record.
const WRITTEN_BYTES_MAX: usize = 32 << 20;

/// The most bytes of the pages written with one record that the request has not carried, created or fetched. The
/// request reads these pages under the lock of the key.
const READ_BYTES_MAX: usize = 8 << 20;

/// Most keys that wait to catch up. Anti-entropy finds any others.
const BEHIND_MAX: usize = 1_024;

/// Locks over which the garbage of keys is spread. A write of a paged collection holds one while it is queued.
const GARBAGE_SHARDS: usize = 32;

/// A replica's in-memory state of its pages.
#[derive(Debug)]
pub struct Pages {
    pub(crate) cache: Cache,
    /// The hash of a key chooses the shard.
    garbage: [Mutex<Garbage>; GARBAGE_SHARDS],
    /// There is something new in `garbage`.
    pub(crate) collect_now: Signal,
    /// The keys that have to catch up.
    pub(crate) behind: Mutex<BTreeMap<StorageKey, Behind>>,
    pub(crate) catch_up_now: Signal,
}

/// A key that has to catch up.
#[derive(Debug, Default)]
pub(crate) struct Behind {
    /// Whether the key was found to be behind since its last catch-up began.
    pub(crate) is_due: bool,
    pub(crate) is_running: bool,
    /// Whether the key's catch-up has ended, and the next one may not begin yet.
    pub(crate) is_pausing: bool,
    /// The size of the contexts of single fields, which deltas leave until the writes before them arrive.
    pub(crate) ahead_bytes: usize,
}

impl Pages {
    pub(super) fn new(cache_bytes: usize, options: Options) -> Self {
        let garbage = std::array::from_fn(|_| Mutex::new(Garbage { options, ..Garbage::default() }));
        let (collect_now, behind, catch_up_now) = Default::default();
        Self { cache: Cache::new(cache_bytes), garbage, collect_now, behind, catch_up_now }
    }

    /// Locks the garbage of a key, with that of some others.
    pub(crate) fn garbage(&self, key: &StorageKey) -> MutexGuard<'_, Garbage> {
        lock(&self.garbage[xxhash_rust::xxh3::xxh3_64(key.as_bytes()) as usize % GARBAGE_SHARDS])
    }

    /// Locks the garbage of all keys, shard by shard.
    pub(crate) fn all_garbage(&self) -> impl Iterator<Item = MutexGuard<'_, Garbage>> {
        self.garbage.iter().map(lock)
    }

    /// A page that needs no wait.
    pub(crate) fn read(&self, disk: &mut impl Tables, key: &StorageKey, id: PageId) -> Option<Arc<Page>> {
        self.cache.get(id).or_else(|| checked(id, disk.read_page(key, id)?).inspect(|page| self.cache.insert(page)))
    }

    /// Makes one attempt with the pages that need no wait.
    pub(super) fn attempt<T>(
        &self,
        (disk, set): (&mut impl Tables, &mut WorkingSet),
        key: &StorageKey,
        work: impl FnOnce(&Pager<'_>) -> T,
    ) -> Option<T> {
        let disk = RefCell::new(disk);
        set.run(&|id| self.read(*disk.borrow_mut(), key, id), work)
    }

    /// Returns the pages that a change of a record needs, and the pages that the change frees. Returns `None` after a
    /// page fault.
    pub(super) fn compare(
        &self,
        (disk, set): (&mut impl Tables, &mut WorkingSet),
        key: &StorageKey,
        [before, after]: [&KeyRecord; 2],
    ) -> Option<(Vec<Arc<Page>>, Freed)> {
        let (copied, shape) = (self.garbage(key).copied_roots(key), Shape::of(set.options));
        let [bytes_before, bytes_after] = [before, after].map(paged_bytes);
        let at_hand = set.bytes();
        let new = self.attempt((disk, set), key, |pager| {
            if copied.is_empty() && bytes_after > bytes_before + WRITTEN_BYTES_MAX / 2 {
                pager.fail(Fault::Diverged);
            }
            let bytes_max = WRITTEN_BYTES_MAX.min(at_hand + pager.share_of(READ_BYTES_MAX));
            let new = Trees::new(before.roots().chain(&copied), pager).lacked(after.roots(), bytes_max);
            let stores_fetched = !pager.options().has(Defect::FetchedPagesNotStored);
            if stores_fetched { new } else { pager.made_under(after.roots().map(|root| root.id)) }
        })?;
        // A delete must not take longer for a larger collection.
        let (lost, lost_max) = (bytes_before.saturating_sub(bytes_after), 3 * shape.answer_bytes);
        let bytes_max = shape.fetch_bytes + 2 * new.iter().map(|page| page.memory()).sum::<usize>();
        let kept = if set.options.has(Defect::SharedPageFreed) { after.eventual.roots().count() } else { usize::MAX };
        let search = |pager: &Pager<'_>| Trees::new(after.roots().take(kept), pager).lacked(before.roots(), bytes_max);
        let old = (copied.is_empty() && lost <= lost_max).then(|| self.attempt((disk, set), key, search)).flatten();
        let freed = match (old, set.fault.take()) {
            (Some(pages), _) => {
                Freed::Pages(pages.iter().inspect(|page| self.cache.free(page)).map(|page| page.id()).collect())
            }
            (None, Some(Fault::Diverged)) => Freed::Bytes(lost + bytes_max),
            (None, _) => Freed::Bytes(lost + new.iter().map(|page| page.bytes().len()).sum::<usize>()),
        };
        Some((new, freed))
    }

    /// Schedules a key to catch up with its other replicas.
    pub(crate) fn catch_up(&self, key: &StorageKey, ahead_bytes: usize) {
        let mut behind = lock(&self.behind);
        if behind.len() < BEHIND_MAX || behind.contains_key(key) {
            let noted = behind.entry(key.clone()).or_default();
            (noted.is_due, noted.ahead_bytes) = (true, noted.ahead_bytes.max(ahead_bytes));
            self.catch_up_now.raise();
        }
    }

    /// Whether a key is being read from its other replicas, or copied.
    pub(super) fn is_catching_up(&self, key: &StorageKey) -> bool {
        let is_reading = lock(&self.behind).get(key).is_some_and(|it| it.is_running && !it.is_pausing);
        is_reading || self.garbage(key).is_copying(key)
    }

    /// Whether further deltas would only enlarge the key's record, until it has caught up.
    pub(super) fn is_far_behind(&self, key: &StorageKey, shape: &Shape) -> bool {
        let ahead = lock(&self.behind).get(key).map_or(0, |behind| behind.ahead_bytes) / shape.context_bytes;
        ahead > 64 || (ahead > 0 && self.garbage(key).is_copying(key))
    }
}

/// Decodes stored bytes as the page `id`. None if the bytes are damaged.
fn checked(id: PageId, stored: bytes::Bytes) -> Option<Arc<Page>> {
    Page::try_from(stored).ok().filter(|page| page.id() == id).map(Arc::new)
}

/// The size of the largest collection in a record.
pub(crate) fn paged_bytes(record: &KeyRecord) -> usize {
    let accepted = record.paxos.accepted.iter().flat_map(|it| it.state.versions());
    accepted.map(Siblings::collection_bytes).fold(record.eventual.collection_bytes(), usize::max)
}

/// Whether eventual writes have removed most of what the record's Paxos state still needs.
pub(crate) fn has_outdated_state(record: &KeyRecord) -> bool {
    record.paxos.accepted.as_ref().map(|it| &it.state.siblings).is_some_and(|state| {
        state.is_paged()
            && state.collection_bytes() > 2 * record.eventual.collection_bytes()
            && !state.known().includes(record.eventual.known())
    })
}
