//! Pager: supplies pages to pure code, which cannot wait for a disk or a peer.
//!
//! **Promise.** No result that lacks a page leaves [`WorkingSet::run`]. The work goes on past a missing page, to find
//! the others that it needs. Its caller fetches them all into the working set, and runs it again.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::page::{Page, PageId};
use crate::ProtocolVersion;
use crate::limits::VALUE_BYTES_MAX;
use crate::options::Options;
use crate::version::siblings::Joined;

/// Most pages that one fault names.
pub const MISSING_MAX: usize = 4_096;

/// Most memory of a working set.
pub const WORKING_SET_BYTES_MAX: usize = 128 << 20;

/// The sizes of collections in pages. The first four are part of the data format: replicas must build equal trees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Most entries of a collection that lies inline, in its key's record.
    pub inline_entries: u64,
    /// The most bytes of a collection that lies inline, in its key's record.
    pub inline_bytes: u64,
    /// The mean size of a leaf.
    pub leaf_bytes: u64,
    /// The mean number of children of any other page.
    pub fan_out: u64,
    /// Most rows that a request compares to merge two versions. More are left to the background.
    pub join_rows: usize,
    /// The extra rows that each changed row counts as, because the row's path of pages is written.
    pub change_rows: usize,
    /// Most bytes of pages that a request fetches from peers.
    pub fetch_bytes: usize,
    /// The pages or rows that background work handles in one step.
    pub batch: usize,
    /// The bytes of entries after which an answer is cut.
    pub answer_bytes: usize,
    /// The size of a key's contexts from which a replica catches up at once.
    pub context_bytes: usize,
}

impl Shape {
    const USUAL: Self = Self {
        inline_entries: 32,
        inline_bytes: 4 << 10,
        leaf_bytes: 512,
        fan_out: 8,
        join_rows: 100_000,
        change_rows: 8,
        fetch_bytes: 8 << 20,
        batch: 512,
        answer_bytes: VALUE_BYTES_MAX,
        context_bytes: 8 << 10,
    };

    const TINY: Self = Self {
        inline_entries: 1,
        leaf_bytes: 64,
        fan_out: 2,
        join_rows: 12,
        change_rows: 0,
        fetch_bytes: 1_500,
        batch: 3,
        answer_bytes: 64,
        context_bytes: 400,
        ..Self::USUAL
    };

    /// The sizes until an upgrade from cluster version 21 is finalised.
    const USUAL_IN_21: Self = Self { inline_entries: 128, inline_bytes: 16 << 10, ..Self::USUAL };
    const TINY_IN_21: Self = Self { inline_entries: 3, ..Self::TINY };

    /// The sizes under these options, at the newest cluster version. No version has fewer entries inline.
    #[must_use]
    pub fn of(options: Options) -> &'static Self {
        if options.awkward.tiny_pages { &Self::TINY } else { &Self::USUAL }
    }
}

/// Why work on pages has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The work needs these pages, and perhaps more.
    Missing(BTreeSet<PageId>),
    /// Two versions differ in too many rows.
    Diverged,
    /// The work needs more pages than a working set holds.
    TooLarge,
    /// A page does not hold what its tree needs.
    Malformed,
}

/// The pages of one piece of work. They stay from one attempt to the next, whatever caches do.
#[derive(Clone, Debug, Default)]
pub struct WorkingSet {
    /// The pages, allocated on first use, because most work needs none.
    pages: Option<Box<Pages>>,
    /// Why the last attempt has failed.
    pub fault: Option<Fault>,
    /// The cluster version, which says what forms the work may store.
    pub version: ProtocolVersion,
    /// Whether the work gives up early. Set while the key is catching up, when work on the key is likely to be in vain.
    pub fails_fast: bool,
    /// The protocol options.
    pub options: Options,
    /// A merge that was too large for a request, and was made in the background.
    pub merged: Option<Arc<Joined>>,
}

#[derive(Clone, Debug, Default)]
struct Pages {
    read: BTreeMap<PageId, Arc<Page>>,
    read_bytes: usize,
    made: BTreeMap<PageId, Arc<Page>>,
    /// The size of the pages made, in bytes. A page that was made twice counts twice, so what an edit adds does not
    /// depend on earlier edits.
    made_bytes: usize,
    /// The pages that earlier pieces of work have made, and that no disk has.
    kept: BTreeMap<PageId, Arc<Page>>,
    kept_bytes: usize,
    /// How many bytes of the kept pages were still needed at the last check.
    needed_bytes: usize,
}

impl WorkingSet {
    /// Creates a working set without pages.
    #[must_use]
    #[inline]
    pub fn new(version: ProtocolVersion, options: Options) -> Self {
        Self { version, options, ..Self::default() }
    }

    /// Adds a page.
    pub fn insert(&mut self, page: Arc<Page>) {
        let (memory, pages) = (page.memory(), self.pages.get_or_insert_default());
        pages.read_bytes += if pages.read.insert(page.id(), page).is_none() { memory } else { 0 };
    }

    /// Returns the memory that the working set's pages take, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.pages.as_ref().map_or(0, |it| it.read_bytes + it.made_bytes + it.kept_bytes)
    }

    /// Prepares for further work on the result: keeps the pages that were made, and forgets those that were read.
    /// Whenever the kept pages have doubled, it drops those that the result's roots no longer need.
    pub fn keep_made(&mut self, roots: impl IntoIterator<Item = PageId>) {
        let Some(pages) = self.pages.as_deref_mut() else { return };
        pages.kept.extend(std::mem::take(&mut pages.made));
        pages.kept_bytes += std::mem::take(&mut pages.made_bytes);
        (pages.read, pages.read_bytes) = (BTreeMap::new(), 0);
        if pages.kept_bytes > 2 * pages.needed_bytes {
            pages.kept = under(&pages.kept, roots).into_iter().map(|page| (page.id(), page)).collect();
            pages.kept_bytes = pages.kept.values().map(|page| page.memory()).sum();
            pages.needed_bytes = pages.kept_bytes;
        }
    }

    /// Whether the working set has no room for a further page.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes() > WORKING_SET_BYTES_MAX
    }

    /// Runs one attempt of `work`. `source` has the pages that need no wait. Returns `None` after a
    /// [fault](Self::fault).
    pub fn run<T>(
        &mut self,
        source: &dyn Fn(PageId) -> Option<Arc<Page>>,
        work: impl FnOnce(&Pager<'_>) -> T,
    ) -> Option<T> {
        self.fault = None;
        let pager = Pager { source, set: RefCell::new(std::mem::take(self)), misses: Cell::new(0) };
        let result = work(&pager);
        *self = pager.set.into_inner();
        if let Some(pages) = self.pages.as_mut().filter(|_| self.fault.is_some()) {
            (pages.made, pages.made_bytes) = (BTreeMap::new(), 0);
        }
        self.fault.is_none().then_some(result)
    }
}

/// Returns the pages among `new` that these roots need. An old page has no new child.
fn under(new: &BTreeMap<PageId, Arc<Page>>, roots: impl IntoIterator<Item = PageId>) -> Vec<Arc<Page>> {
    let (mut left, mut pages) = (Vec::from_iter(roots), Vec::new());
    while let Some(id) = left.pop() {
        pages.extend(new.get(&id).inspect(|page| left.extend(page.children())).cloned());
    }
    pages
}

/// Supplies the pages for one attempt at a piece of work.
pub struct Pager<'a> {
    source: &'a dyn Fn(PageId) -> Option<Arc<Page>>,
    set: RefCell<WorkingSet>,
    misses: Cell<usize>,
}

impl Pager<'_> {
    /// Returns a pager for work on inline collections, within their limit. This pager panics if a page is needed.
    #[must_use]
    pub fn none() -> Self {
        Self {
            source: &|_| unreachable!("an inline collection has no pages"),
            set: RefCell::default(),
            misses: Cell::new(0),
        }
    }

    /// Returns the page with this id. If the page is missing, the attempt has failed.
    pub fn get(&self, id: PageId) -> Option<Arc<Page>> {
        let page = self.find(id);
        self.misses.set(self.misses.get() + usize::from(page.is_none()));
        page
    }

    /// Returns how often a page was missing. If this number grows during a lookup, the lookup's answer means nothing.
    pub(crate) fn misses(&self) -> usize {
        self.misses.get()
    }

    fn find(&self, id: PageId) -> Option<Arc<Page>> {
        let set = &mut *self.set.borrow_mut();
        if set.is_full() {
            set.fault = Some(Fault::TooLarge);
            return None;
        }
        if let Some(pages) = &set.pages
            && let Some(page) = pages.made.get(&id).or_else(|| pages.read.get(&id)).or_else(|| pages.kept.get(&id))
        {
            return Some(Arc::clone(page));
        }
        match &set.fault {
            Some(Fault::Missing(ids)) if ids.len() < MISSING_MAX && !ids.contains(&id) => {}
            Some(_) => return None,
            None => {}
        }
        let page = (self.source)(id).inspect(|page| set.insert(Arc::clone(page)));
        if page.is_none()
            && let Fault::Missing(ids) = set.fault.get_or_insert(Fault::Missing(BTreeSet::new()))
        {
            ids.insert(id);
        }
        page
    }

    /// Fails the attempt with `fault`, unless the attempt has failed already.
    pub fn fail(&self, fault: Fault) {
        self.set.borrow_mut().fault.get_or_insert(fault);
    }

    /// Whether the attempt has failed. Nothing that was computed may be used then.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.set.borrow().fault.is_some()
    }

    /// Forgets a fault of this kind, to go on in another way. False if there was none.
    pub(crate) fn recover(&self, from: &Fault) -> bool {
        self.set.borrow_mut().fault.take_if(|fault| fault == from).is_some()
    }

    /// Passes on a value that was decoded from a page, and fails the attempt as malformed if the decoding failed.
    pub(crate) fn decoded<T>(&self, decoded: Option<T>) -> Option<T> {
        if decoded.is_none() {
            self.fail(Fault::Malformed);
        }
        decoded
    }

    /// Adds pages that came with a message.
    pub fn offer(&self, pages: &[Arc<Page>]) {
        pages.iter().for_each(|page| self.set.borrow_mut().insert(Arc::clone(page)));
    }

    pub(super) fn add_made(&self, page: Arc<Page>) {
        let mut set = self.set.borrow_mut();
        let pages = set.pages.get_or_insert_default();
        pages.made_bytes += page.memory();
        pages.made.insert(page.id(), page);
    }

    /// Returns the pages that this work has made and that these roots need.
    pub fn made_under(&self, roots: impl IntoIterator<Item = PageId>) -> Vec<Arc<Page>> {
        self.set.borrow().pages.as_ref().map_or_else(Vec::new, |pages| under(&pages.made, roots))
    }

    pub(crate) fn made_bytes(&self) -> usize {
        self.set.borrow().pages.as_ref().map_or(0, |pages| pages.made_bytes)
    }

    pub(crate) fn merged(&self) -> Option<Arc<Joined>> {
        self.set.borrow().merged.clone()
    }

    pub(crate) fn version(&self) -> ProtocolVersion {
        self.set.borrow().version
    }

    /// How much of a limit on effort this attempt may use.
    #[must_use]
    pub fn share_of(&self, limit: usize) -> usize {
        if self.set.borrow().fails_fast { limit / 32 } else { limit }
    }

    /// Returns the protocol options.
    #[must_use]
    pub fn options(&self) -> Options {
        self.set.borrow().options
    }

    /// The sizes in force.
    #[must_use]
    pub fn shape(&self) -> &'static Shape {
        match (self.version().pages_early(), self.options().awkward.tiny_pages) {
            (true, _) => Shape::of(self.options()),
            (false, true) => &Shape::TINY_IN_21,
            (false, false) => &Shape::USUAL_IN_21,
        }
    }
}
