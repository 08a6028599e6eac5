//! Page faults: fetches the pages that an attempt has missed, from the disk or else from the key's other replicas.
//!
//! A page's id is its hash. So any replica may supply it, whatever its role or its version of the key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_protocol::limits::COLLECTION_BYTES_MAX;
use quorate_protocol::notes::Mark;
use quorate_protocol::pages::{Fault, Page, PageId, Pager, Shape, WorkingSet};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{Context, Defect, Siblings, Tick};
use quorate_ring::NodeId;

use super::{checked, pins};
use crate::env::{Disk, Event, Tables};
use crate::message::{PagesRequest, TaskRequest, TaskResponse};
use crate::task::wait;
use crate::{Env, Node};

/// Bytes after which a read of the disk, or a response, takes no further page.
const READ_BYTES: usize = 2 << 20;

/// Bytes up to which a response is filled with pages that were not asked for.
const PREFETCH_BYTES: usize = 256 << 10;

/// How long a request waits for a peer's pages, in addition to the peer's distance, in microseconds.
pub(crate) const FETCH_MICROS: u64 = 1_000_000;

/// The working set of one piece of work, and where its missing pages come from.
#[derive(Debug)]
pub(crate) struct Fetcher {
    pub(crate) set: WorkingSet,
    /// The number of bytes that this fetcher may still fetch from peers.
    pub(crate) bytes_left: usize,
    /// The only peer to ask.
    pub(crate) source: Option<NodeId>,
    /// A version that peers are to pin.
    pub(crate) pin: Option<(u64, Siblings)>,
    /// Whether peers add the pages with writes that this replica lacks. That saves a round trip for each level.
    pub(crate) prefetches: bool,
    /// The reservation of the fetcher's memory.
    memory: Option<Box<dyn Debug + Send + Sync>>,
}

impl Fetcher {
    /// Creates a fetcher for one request, with a limit on the bytes fetched from peers.
    pub(crate) fn new(node: &Node<impl Env>) -> Self {
        let set = WorkingSet::new(node.placement.map().layout.version(), node.options());
        let bytes_left = Shape::of(node.options()).fetch_bytes;
        Self { set, bytes_left, source: None, pin: None, prefetches: true, memory: None }
    }

    /// Creates a fetcher that asks no peer.
    pub(crate) fn local(node: &Node<impl Env>) -> Self {
        Self { bytes_left: 0, ..Self::new(node) }
    }

    /// Creates a fetcher without a byte limit, for work that bounds itself.
    pub(crate) fn unlimited(node: &Node<impl Env>) -> Self {
        Self { bytes_left: usize::MAX, prefetches: false, ..Self::new(node) }
    }

    /// Runs `work` once with the pages that are at hand. The caller holds no key lock.
    pub(crate) fn attempt<T>(
        &mut self,
        node: &Node<impl Env>,
        key: &StorageKey,
        work: impl FnOnce(&Pager<'_>) -> T,
    ) -> Option<T> {
        let pages = &node.storage.pages;
        let stored = |id| checked(id, node.disk.access(|disk| Ok(disk.read_page(key, id))).ok()??);
        self.set.run(&|id| pages.cache.get(id).or_else(|| stored(id).inspect(|it| pages.cache.insert(it))), work)
    }

    /// Repeats `work`, fetching the missing pages each time, until an attempt misses no page.
    pub(crate) async fn run<T>(
        &mut self,
        node: &Node<impl Env>,
        key: &StorageKey,
        work: impl Fn(&Pager<'_>) -> T,
    ) -> Result<T, Refusal> {
        loop {
            if let Some(result) = self.attempt(node, key, &work) {
                return Ok(result);
            }
            Box::pin(self.fetch(node, key)).await?;
        }
    }

    /// Like `run`, but for a client's request, which has a deadline.
    pub(crate) async fn run_until<T>(
        &mut self,
        node: &Node<impl Env>,
        (key, deadline): (&StorageKey, Tick),
        work: impl Fn(&Pager<'_>) -> T,
    ) -> Result<T, Refusal> {
        loop {
            let mut result = None;
            let is_whole = self.attempt(node, key, |pager| result = Some(work(pager))).is_some();
            if let Some(result) = result.filter(|_| is_whole || node.options().has(Defect::MissingPageIgnored)) {
                return Ok(result);
            }
            Box::pin(self.fetch_until(node, key, deadline)).await?;
        }
    }

    /// Fetches the missing pages of a request. If that fails, the key catches up, so that a later request succeeds.
    pub(crate) async fn fetch_until(
        &mut self,
        node: &Node<impl Env>,
        key: &StorageKey,
        deadline: Tick,
    ) -> Result<(), Refusal> {
        let mut fetched = Err(Refusal::Overloaded);
        wait(node, async { fetched = self.fetch(node, key).await }, deadline).await;
        fetched.inspect_err(|_| node.storage.pages.catch_up(key, 0))
    }

    /// Removes the cause of the last fault.
    pub(crate) async fn fetch(&mut self, node: &Node<impl Env>, key: &StorageKey) -> Result<(), Refusal> {
        let mut missing = match self.set.fault.take() {
            Some(Fault::Missing(ids)) => ids,
            Some(Fault::Diverged) if self.set.merged.is_none() => {
                self.set.merged = node.storage.pages.garbage(key).copies(key).and_then(|it| it.merged.clone());
                return self.set.merged.as_ref().map(drop).ok_or(Refusal::Overloaded);
            }
            Some(Fault::TooLarge) => return Err(Refusal::TooLarge),
            Some(Fault::Malformed) => return Err(Refusal::Damaged),
            Some(Fault::Diverged) | None => return Err(Refusal::Overloaded),
        };
        while !missing.is_empty() && !self.set.is_full() {
            self.memory = None;
            self.memory = Some(Box::new(node.memory.requests.take(self.set.bytes()).ok_or(Refusal::Overloaded)?));
            for page in self.some_of(node, key, &mut missing).await? {
                node.storage.pages.cache.insert(&page);
                self.set.insert(page);
            }
        }
        Ok(())
    }

    /// Gets at least one of some pages, and takes them out of `missing`.
    pub(crate) async fn some_of(
        &mut self,
        node: &Node<impl Env>,
        key: &StorageKey,
        missing: &mut BTreeSet<PageId>,
    ) -> Result<Vec<Arc<Page>>, Refusal> {
        let mut pages = held(node, key, missing.iter().copied().collect(), &[]).await;
        if pages.is_empty() && self.bytes_left > 0 {
            pages = self.ask_peers(node, key, missing).await;
            self.bytes_left = self.bytes_left.saturating_sub(pages.iter().map(|page| page.bytes().len()).sum());
        }
        pages.iter().for_each(|page| _ = missing.remove(&page.id()));
        Some(pages).filter(|pages| !pages.is_empty()).ok_or(Refusal::Overloaded)
    }

    /// The first response that has any of the pages.
    async fn ask_peers(&self, node: &Node<impl Env>, key: &StorageKey, ids: &BTreeSet<PageId>) -> Vec<Arc<Page>> {
        let seen =
            || node.with_record(key, |records, store| Ok(records.latest(store, key)?.eventual.context().clone()));
        let (seen, pin) = (self.prefetches.then(|| seen().ok()).flatten(), self.pin.clone());
        let request = about(key, PagesRequest::Fetch { ids: ids.iter().copied().collect(), seen, pin });
        // A client's read has a deadline of its own, and no other request waits for it.
        let micros =
            if self.source.is_some() || self.pin.is_some() { node.settings.timing.answer_within } else { FETCH_MICROS };
        let ask = |peer| node.env.ask(peer, request.clone(), micros + 2 * node.peers.distance(peer));
        let peers = self.source.map_or_else(|| other_replicas(node, key), |source| vec![source]);
        let mut asked: FuturesUnordered<_> = peers.into_iter().map(ask).collect();
        while let Some(response) = asked.next().await {
            if let Ok(TaskResponse::Pages(pages)) = response
                && pages.iter().any(|page| ids.contains(&page.id()))
            {
                node.env.observe(Event::Mark(Mark::PagesFetched));
                return pages;
            }
        }
        Vec::new()
    }
}

/// The request to a peer about a key's pages.
pub(crate) fn about(key: &StorageKey, request: PagesRequest) -> TaskRequest {
    TaskRequest::Pages(key.bucket(), Bytes::copy_from_slice(key.key()), Box::new(request))
}

/// The other replicas of a key that are up, the nearest first.
pub(crate) fn other_replicas(node: &Node<impl Env>, key: &StorageKey) -> Vec<NodeId> {
    let mut peers = node.layout().of_part(key.part()).map_or(Vec::new(), |placed| placed.homes.iter().collect());
    peers.retain(|peer| *peer != node.me() && node.version_with(*peer).is_some());
    peers.sort_by_cached_key(|peer| node.peers.distance(*peer));
    peers
}

/// Returns some of the requested pages, if this node has any of them: among the `pinned` pages, in its cache or on its
/// disk.
pub(crate) async fn held(
    node: &Node<impl Env>,
    key: &StorageKey,
    ids: Vec<PageId>,
    pinned: &[Arc<Page>],
) -> Vec<Arc<Page>> {
    let pinned: BTreeMap<_, _> = pinned.iter().map(|page| (page.id(), page)).collect();
    let (mut pages, mut left, mut bytes) = (Vec::new(), Vec::new(), 0);
    for id in ids {
        match pinned.get(&id).copied().cloned().or_else(|| node.storage.pages.cache.get(id)) {
            _ if bytes >= READ_BYTES => return pages,
            Some(page) => {
                bytes += page.bytes().len();
                pages.push(page);
            }
            None => left.push(id),
        }
    }
    if !left.is_empty() {
        let stored = node.disk.read_pages(key, left, READ_BYTES).await;
        pages.extend(stored.into_iter().filter_map(|(id, bytes)| checked(id, bytes)));
    }
    pages
}

/// Answers a peer's request about the pages of a key.
pub(crate) async fn answer(
    node: &Node<impl Env>,
    key: StorageKey,
    request: PagesRequest,
) -> Result<TaskResponse, Refusal> {
    node.serves_if(|| request != PagesRequest::CatchUp)?;
    match request {
        PagesRequest::Fetch { ids, seen, pin } => {
            let pin = match pin.map(|(number, version)| (pins::renew(node, &key, number), number, version)) {
                Some((None, number, version)) => pins::pin(node, (&key, number), version, None).await.ok(),
                known => known.and_then(|(pin, ..)| pin),
            };
            let pinned = pin.as_ref().map_or(&[][..], |pin| pin.version.carried());
            return Ok(TaskResponse::Pages(with_new_children(node, &key, (ids, seen), pinned).await));
        }
        PagesRequest::Unpin(number) => pins::unpin(node, &key, number),
        PagesRequest::CatchUp if node.partition(key.part()).is_some_and(|it| it.role.is_listed()) => {
            node.storage.pages.catch_up(&key, 0);
        }
        PagesRequest::CatchUp => return Err(Refusal::Stranger),
    }
    Ok(TaskResponse::Done)
}

async fn with_new_children(
    node: &Node<impl Env>,
    key: &StorageKey,
    (mut ids, seen): (Vec<PageId>, Option<Context>),
    pinned: &[Arc<Page>],
) -> Vec<Arc<Page>> {
    let (mut pages, mut bytes, shape) = (Vec::new(), 0, Shape::of(node.options()));
    while !ids.is_empty() && bytes < PREFETCH_BYTES.min(shape.fetch_bytes / 4) {
        let level = held(node, key, std::mem::take(&mut ids), pinned).await;
        for page in &level {
            bytes += page.bytes().len();
            seen.iter().for_each(|seen| ids.extend(page.children_beyond(seen)));
        }
        ids.truncate(shape.batch);
        pages.extend(level);
    }
    pages
}

/// A version as a reader of whole values needs it, see [`Siblings::whole`].
pub(crate) fn whole(
    node: &Node<impl Env>,
    key: &StorageKey,
    version: Siblings,
    deadline: Tick,
) -> impl Future<Output = Result<Siblings, Refusal>> {
    whole_within(node, key, version, deadline, COLLECTION_BYTES_MAX)
}

/// Loads a version like `whole`, for a reader that accepts at most `bytes_max` bytes.
pub(crate) async fn whole_within(
    node: &Node<impl Env>,
    key: &StorageKey,
    version: Siblings,
    deadline: Tick,
    bytes_max: usize,
) -> Result<Siblings, Refusal> {
    if !version.is_paged() {
        return Ok(version);
    }
    let mut fetcher = Box::new(Fetcher { prefetches: true, ..Fetcher::unlimited(node) });
    Box::pin(
        fetcher.run_until(node, (key, deadline), |pager| settled(node, &version, pager).whole_within(bytes_max, pager)),
    )
    .await
}

/// Settles what a read has found. The read could not tell whether an unsettled collection has expired.
pub(crate) fn settled(node: &Node<impl Env>, found: &Siblings, pager: &Pager<'_>) -> Siblings {
    let mut settled = found.clone();
    settled.join_layers(pager);
    if !found.is_settled() {
        settled.expire(node.earliest_ms());
    }
    settled
}
