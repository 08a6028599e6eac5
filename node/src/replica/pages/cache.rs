//! Page cache: recently used pages of all keys, and those whose write is not durable yet.
//!
//! The cache has two generations. A page that is used enters the young generation, and a full young generation replaces
//! the old one. Pages that writes have freed stay for a while, for the reads and peers that still use an earlier
//! version. Freed pages have generations of their own, so that they do not push out the other pages.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quorate_protocol::pages::{Page, PageId};

use crate::replica::write_queue::WriteSeq;
use crate::task::lock;

/// The cache size in bytes under one lock. Ending a generation frees a third of that size at once.
const SHARD_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct Cache {
    shards: Box<[Mutex<Shard>]>,
    generation_bytes: usize,
    /// The pages of each pending write, sorted by id.
    pending: Mutex<VecDeque<(WriteSeq, Vec<Arc<Page>>)>>,
    has_pending: AtomicBool,
}

#[derive(Debug, Default)]
struct Shard {
    live: Generations,
    freed: Generations,
}

#[derive(Debug, Default)]
struct Generations {
    young: BTreeMap<PageId, Arc<Page>>,
    young_bytes: usize,
    old: BTreeMap<PageId, Arc<Page>>,
}

impl Cache {
    pub(super) fn new(bytes: usize) -> Self {
        let count = bytes.div_ceil(SHARD_BYTES).max(1);
        let (shards, (pending, has_pending)) = ((0..count).map(|_| Mutex::default()).collect(), Default::default());
        Self { shards, generation_bytes: bytes / count / 3, pending, has_pending }
    }

    fn shard(&self, id: PageId) -> &Mutex<Shard> {
        &self.shards[id.0 as u32 as usize % self.shards.len()]
    }

    pub(crate) fn get(&self, id: PageId) -> Option<Arc<Page>> {
        let mut shard = lock(self.shard(id));
        if let Some(page) = shard.live.young.get(&id) {
            return Some(Arc::clone(page));
        }
        if let Some(page) = shard.live.old.remove(&id) {
            shard.live.insert(&page, self.generation_bytes);
            return Some(page);
        }
        if let Some(page) = shard.freed.young.get(&id).or_else(|| shard.freed.old.get(&id)) {
            return Some(Arc::clone(page));
        }
        drop(shard);
        let find = |pages: &[Arc<Page>]| Some(Arc::clone(&pages[pages.binary_search_by_key(&id, |it| it.id()).ok()?]));
        lock(&self.pending).iter().find_map(|(_, pages)| find(pages))
    }

    pub(crate) fn insert(&self, page: &Arc<Page>) {
        lock(self.shard(page.id())).live.insert(page, self.generation_bytes);
    }

    /// Notes that a record needs a page no more.
    pub(super) fn free(&self, page: &Arc<Page>) {
        let Shard { live, freed } = &mut *lock(self.shard(page.id()));
        live.young_bytes -= live.young.remove(&page.id()).map_or(0, |page| page.memory());
        freed.insert(page, self.generation_bytes / 2);
    }

    /// Keeps the pages of a write at least until it is durable.
    pub(crate) fn written(&self, seq: WriteSeq, mut pages: Vec<Arc<Page>>) {
        pages.iter().for_each(|page| self.insert(page));
        pages.sort_unstable_by_key(|page| page.id());
        let mut pending = lock(&self.pending);
        let index = pending.partition_point(|(earlier, _)| *earlier < seq);
        pending.insert(index, (seq, pages));
        self.has_pending.store(true, Ordering::Release);
    }

    /// Notes that all writes up to `seq` are durable.
    pub(crate) fn synced(&self, seq: WriteSeq) {
        if self.has_pending.load(Ordering::Acquire) {
            let mut pending = lock(&self.pending);
            let durable = pending.partition_point(|(written, _)| *written <= seq);
            pending.drain(..durable);
            self.has_pending.store(!pending.is_empty(), Ordering::Release);
        }
    }
}

impl Generations {
    fn insert(&mut self, page: &Arc<Page>, generation_bytes: usize) {
        if self.young_bytes >= generation_bytes {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += if self.young.insert(page.id(), Arc::clone(page)).is_none() { page.memory() } else { 0 };
    }
}
