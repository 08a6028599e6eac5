//! Mark and sweep: deletes the [unused pages](crate::replica::pages::garbage) of a large collection, and restores pages
//! that the disk has lost.
//!
//! *Deferred* pages are known to be unused, but could not be deleted yet. *Leaked* pages are on no list, so only a
//! sweep finds them. A *pin* keeps the pages of an earlier version for a reader.
//!
//! **Rules.**
//! - *Upon deferred pages that nothing keeps any more*: delete them.
//! - *Upon leaked bytes of half the key's size*, or any for a long time: sweep. So sweeps cost in proportion to writes.
//! - A sweep marks what the record and the pins needed when it began. It spares the pages that were written since.
//! - *Upon a page of the record that the disk lacks*: fetch it from a peer.
//! - *Upon a Paxos state that keeps what eventual writes have removed*: read the key at `linearizable`.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_protocol::notes::Mark;
use quorate_protocol::pages::{Page, PageId, Shape};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{Defect, KeyRecord, Siblings};

use super::latest;
use crate::coordinator::request::Request;
use crate::env::{Disk, Event, PageWrite};
use crate::replica::pages::fetch::{Fetcher, held};
use crate::replica::pages::garbage::{KeyGarbage, with_garbage};
use crate::replica::pages::{has_outdated_state, paged_bytes};
use crate::{Env, Node, coordinator};

/// How often the node looks at keys with garbage, in microseconds.
const EVERY: u64 = 1_000_000;

/// The number of anti-entropy intervals after which a key is swept even if it has little garbage.
const INTERVALS_MAX: u64 = 10;

/// How long a start leaves the pages of an interrupted copy for the next one, in microseconds.
const AFTER_START: u64 = 10_000_000;

/// Keys that are listed at a time.
const KEYS: usize = 64;

/// Collects garbage, as long as the node runs.
pub(super) async fn run(node: &Node<impl Env>) {
    let pages = &node.storage.pages;
    // First, because a mark may go only after the garbage of the last process.
    if !node.disk.paged_keys(true, None, 1).await.is_empty() && !node.options().has(Defect::MarksNotSwept) {
        node.env.sleep_until(node.now().after(AFTER_START)).await;
        each_key(node, true).await;
    }

    loop {
        let (mut has_no_pins, mut keys) = (true, BTreeSet::new());
        for mut garbage in pages.all_garbage() {
            has_no_pins &= garbage.pins.expire(node.now());
            keys.extend(garbage.keys.keys().cloned());
        }
        if has_no_pins && keys.is_empty() {
            pages.collect_now.raised().await;
        }
        for key in keys {
            if let Err(refusal) = collect(node, &key).await {
                tracing::debug!(%refusal, "unused pages of a collection stay for now");
            }
        }
        node.env.sleep_until(node.now().after(EVERY)).await;
    }
}

/// Sweeps all keys that have pages, or only the marked ones. A key that fails is swept later.
pub async fn each_key(node: &Node<impl Env>, only_marked: bool) {
    let mut keys = node.disk.paged_keys(only_marked, None, KEYS).await;
    while !keys.is_empty() {
        for key in &keys {
            let _stays_leaked = sweep(node, key).await;
        }
        keys = node.disk.paged_keys(only_marked, keys.pop(), KEYS).await;
    }
}

/// Runs the garbage collection that is due for a key.
async fn collect(node: &Node<impl Env>, key: &StorageKey) -> Result<(), Refusal> {
    let (now, timing) = (node.now(), &node.settings.timing);
    if has_outdated_state(&latest(node, key)?) {
        let _tried_again = coordinator::run_own(node, Request::linearizable_read(key.clone(), now.after(EVERY))).await;
    }
    let is_due = with_garbage(node, key, |garbage, record, _| {
        let Some(of_key) = garbage.keys.get_mut(key) else { return Ok(false) };
        of_key.copies.take_if(|copies| copies.job.is_none() && copies.until < Some(now));
        let Some(leaked) = of_key.leaked.filter(|_| !awaits_copy(node, of_key)) else { return Ok(false) };
        let at = *of_key.sweep_at.get_or_insert(now.after(timing.compare_every.saturating_mul(INTERVALS_MAX)));
        let pinned = garbage.pins.of(key).map(Siblings::collection_bytes).max();
        Ok(at <= now || 2 * leaked >= paged_bytes(record).max(4 * pinned.unwrap_or(0)))
    })?;
    if is_due {
        sweep(node, key).await?;
    }
    loop {
        let written = with_garbage(node, key, |garbage, record, write| {
            let is_free = !garbage.keeps(key);
            let Some(of_key) = garbage.keys.get_mut(key).filter(|_| is_free) else { return Ok(None) };
            let delete = Vec::from_iter(of_key.deferred.iter().copied().take(Shape::of(node.options()).batch));
            if !delete.is_empty() {
                let written = write(PageWrite { delete: &delete, ..PageWrite::default() })?;
                delete.iter().for_each(|id| _ = of_key.deferred.remove(id));
                return Ok(Some(written));
            }
            if of_key.leaked.is_none() && !has_outdated_state(record) {
                write(PageWrite { mark: Some(false), ..PageWrite::default() })?;
                garbage.keys.remove(key);
            }
            Ok(None)
        });
        let Some(written) = written? else { return Ok(()) };
        node.disk.durable(written).await?;
    }
}

/// Whether a sweep must wait for a copy. No record needs a copied tree yet, so a sweep would delete the tree.
fn awaits_copy(node: &Node<impl Env>, garbage: &KeyGarbage) -> bool {
    garbage.copies.is_some() && !node.options().has(Defect::SweptDuringCopy)
}

async fn sweep(node: &Node<impl Env>, key: &StorageKey) -> Result<(), Refusal> {
    node.storage.pages.collect_now.raise();
    let (job, record, pinned, leaked) = with_garbage(node, key, |garbage, record, _| {
        garbage.last_job += 1;
        let of_key = garbage.keys.entry(key.clone()).or_default();
        of_key.leak(0);
        if of_key.sweep.is_some() || awaits_copy(node, of_key) {
            return Err(Refusal::Overloaded);
        }
        (of_key.sweep, of_key.sweep_at) = (Some((garbage.last_job, BTreeSet::new())), None);
        Ok((garbage.last_job, record.clone(), Vec::from_iter(garbage.pins.of(key).cloned()), of_key.leaked.take()))
    })?;
    let swept = Sweep { node, key, job, stored: Vec::new(), is_marked: Vec::new() }.run(&record, &pinned).await;
    let _key_lock = node.storage.records(key);
    if let Some(of_key) = node.storage.pages.garbage(key).keys.get_mut(key) {
        of_key.sweep.take_if(|(running, _)| *running == job);
        match swept {
            Ok(()) if pinned.is_empty() => {}
            // Halved, so that a sweep that cannot succeed is soon repeated at long intervals only.
            _ => of_key.leak(leaked.unwrap_or(0) / 2),
        }
    }
    swept
}

struct Sweep<'a, E: Env> {
    node: &'a Node<E>,
    key: &'a StorageKey,
    job: u64,
    /// The pages on the disk, sorted.
    stored: Vec<PageId>,
    is_marked: Vec<bool>,
}

impl<E: Env> Sweep<'_, E> {
    async fn run(mut self, record: &KeyRecord, pinned: &[Siblings]) -> Result<(), Refusal> {
        let (node, batch) = (self.node, Shape::of(self.node.options()).batch);
        node.disk.sync().await?;
        loop {
            let ids = node.disk.list_pages(self.key, self.stored.last().copied(), 16 * batch).await?;
            if ids.is_empty() {
                break;
            }
            self.stored.extend(ids);
        }
        self.is_marked = vec![false; self.stored.len()];
        self.mark(record.roots().map(|root| root.id).collect(), None).await?;
        for version in pinned {
            self.mark(version.roots().map(|root| root.id).collect(), Some(version.carried())).await?;
        }
        let mut is_marked = self.is_marked.iter();
        self.stored.retain(|_| is_marked.next() == Some(&false));
        for unused in self.stored.chunks(4 * batch) {
            self.write(&[], unused).await?;
            node.env.observe(Event::Mark(Mark::PagesSwept));
        }
        Ok(())
    }

    /// Marks a page. Returns whether it was marked before, or None if the disk lacks it.
    fn mark_one(&mut self, id: PageId) -> Option<bool> {
        self.stored.binary_search(&id).ok().map(|index| std::mem::replace(&mut self.is_marked[index], true))
    }

    /// Marks the trees of the record, or the trees of a pin with the pages that the pin carries. Reads no stored leaf.
    async fn mark(&mut self, mut left: Vec<PageId>, pinned: Option<&[Arc<Page>]>) -> Result<(), Refusal> {
        let Self { node, key, .. } = *self;
        left.retain(|id| self.mark_one(*id) != Some(true));
        while !left.is_empty() {
            let first = left.len().saturating_sub(Shape::of(node.options()).batch);
            let mut batch = BTreeSet::from_iter(left.drain(first..));
            let mut pages = match pinned {
                Some(carried) => held(node, key, batch.iter().copied().collect(), carried).await,
                None => Fetcher::unlimited(node).some_of(node, key, &mut batch).await?,
            };
            for page in &pages {
                batch.remove(&page.id());
                let is_read = |id: &PageId| {
                    self.mark_one(*id).map_or(pinned.is_none() || page.level() > 1, |was| !was && page.level() > 1)
                };
                left.extend(page.children().filter(is_read));
            }
            left.extend(batch.into_iter().filter(|_| !pages.is_empty()));
            pages.retain(|page| pinned.is_none() && self.stored.binary_search(&page.id()).is_err());
            if !pages.is_empty() {
                self.write(&pages, &[]).await?;
                tracing::warn!(pages = pages.len(), "pages of a collection were missing on the disk, and are restored");
            }
            node.env.yield_now().await;
        }
        Ok(())
    }

    /// Stores the pages in `put`, and deletes the `unused` pages. Fails if a copy or a wipe has ended the sweep.
    async fn write(&self, put: &[Arc<Page>], unused: &[PageId]) -> Result<(), Refusal> {
        let written = with_garbage(self.node, self.key, |garbage, _, write| {
            let sweep = garbage.keys.get(self.key).and_then(|it| it.sweep.as_ref());
            let (_, written) = sweep.filter(|(job, _)| *job == self.job).ok_or(Refusal::Overloaded)?;
            let spares_new = !self.node.options().has(Defect::SweepTakesNewPages);
            let delete = Vec::from_iter(unused.iter().copied().filter(|id| !(spares_new && written.contains(id))));
            write(PageWrite { put, delete: &delete, mark: None })
        });
        self.node.disk.durable(written?).await
    }
}
