//! Tree reading: finds the rows of a page tree by key or by rank, and finds the rows in which two versions differ.
//!
//! A row's *rank* is its index among the rows that count. The first byte of a row's value is 1 if the row counts, and 0
//! otherwise.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::page::{Page, PageId};
use super::pager::{Fault, Pager};
use super::summary::Summary;
use crate::api::collection::End;
use crate::version::context::Context;

/// The root of a tree that has rows, as a key's record stores it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Root {
    /// The number of this tree among the key's trees.
    pub(crate) tree: u8,
    /// The id of the tree's top page.
    pub id: PageId,
    pub(crate) summary: Summary,
}

/// The cell of a page that names a child.
#[derive(Clone, Copy)]
pub(crate) struct Link<'a> {
    pub(super) level: u8,
    pub(super) last_key: &'a [u8],
    pub(super) value: &'a [u8],
}

impl Link<'_> {
    pub(super) fn id(self) -> PageId {
        PageId::from(*self.value.first_chunk().expect("a page was checked for it"))
    }

    pub(crate) fn summary(self, pager: &Pager<'_>) -> Summary {
        pager.decoded(postcard::from_bytes(&self.value[PageId::BYTES..]).ok()).unwrap_or_default()
    }

    /// Returns the count and the bytes from the link's summary.
    pub(super) fn size(self) -> (u64, u64) {
        postcard::from_bytes(&self.value[PageId::BYTES..]).unwrap_or_default()
    }

    pub(super) fn open(self, pager: &Pager<'_>) -> Option<Arc<Page>> {
        pager.decoded(Some(pager.get(self.id())?).filter(|child| child.level() == self.level))
    }
}

impl Page {
    pub(super) fn link(&self, index: usize) -> Link<'_> {
        Link { level: self.level() - 1, last_key: self.key(index), value: self.value(index) }
    }

    fn links(&self) -> impl Iterator<Item = Link<'_>> {
        (0..if self.level() == 0 { 0 } else { self.len() }).map(|index| self.link(index))
    }

    /// The ids of its children.
    pub fn children(&self) -> impl Iterator<Item = PageId> {
        self.links().map(Link::id)
    }

    /// The children that have a write which a replica with this context lacks.
    pub fn children_beyond(&self, seen: &Context) -> impl Iterator<Item = PageId> {
        let is_new = move |link: &Link<'_>| !link.summary(&Pager::none()).is_covered_by(seen);
        self.links().filter(is_new).map(Link::id)
    }

    /// The ranks that a cell stands for.
    pub(super) fn count(&self, index: usize) -> u64 {
        if self.level() == 0 { u64::from(self.value(index).first() == Some(&1)) } else { self.link(index).size().0 }
    }
}

/// One version of a tree. Lookups of keys that are near each other share their path.
pub(crate) struct Tree<'a> {
    pub(super) number: u8,
    pub(super) root: Option<&'a Root>,
    pub(super) pager: &'a Pager<'a>,
    /// The pages of the last lookup, from the root down.
    path: RefCell<Vec<Arc<Page>>>,
    /// The index behind that of the last cell found. A comparison of two trees asks for one cell after the other.
    next: Cell<usize>,
}

/// A read of the rows of some ranks.
struct RangeRead<'a> {
    /// Counted from the end at which the read begins.
    ranks: Range<u64>,
    from: End,
    bytes_left: u64,
    row: &'a mut dyn FnMut(&[u8], &[u8]) -> u64,
}

impl<'a> Tree<'a> {
    /// Returns the tree with this number among `roots`. The tree is empty if no root has the number.
    pub(crate) fn of(roots: &'a [Root], number: u8, pager: &'a Pager<'a>) -> Self {
        let root = roots.iter().find(|root| root.tree == number);
        Self { number, root, pager, path: RefCell::default(), next: Cell::default() }
    }

    pub(crate) fn summary(&self) -> Option<&'a Summary> {
        self.root.map(|root| &root.summary)
    }

    pub(crate) fn count(&self) -> u64 {
        self.summary().map_or(0, |summary| summary.count)
    }

    pub(super) fn top(&self) -> Option<Arc<Page>> {
        self.pager.get(self.root?.id)
    }

    /// Reads the value of the cell with this key at a level.
    fn cell<T>(&self, level: u8, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let (mut path, next) = (self.path.borrow_mut(), self.next.get());
        if let Some(page) = path.last().filter(|it| it.level() == level && next < it.len() && it.key(next) == key) {
            self.next.set(next + 1);
            return Some(read(page.value(next)));
        }
        let spans = |page: &Arc<Page>| page.level() >= level && page.key(0) <= key && key <= page.last_key();
        let kept = path.iter().rposition(spans).unwrap_or(0) + 1;
        path.truncate(kept);
        if path.is_empty() {
            path.push(self.top()?);
        }
        loop {
            let page = path.last().filter(|page| page.level() >= level)?;
            if page.level() == level {
                return page.find(key).inspect(|index| self.next.set(index + 1)).map(|index| read(page.value(index)));
            }
            let child = page.link(Some(page.seek(key)).filter(|index| *index < page.len())?).open(self.pager)?;
            path.push(child);
        }
    }

    /// Reads the value of a row.
    pub(crate) fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.cell(0, key, read)
    }

    /// Whether this tree also has the page to which `link`, from another tree, points.
    pub(crate) fn shares(&self, link: Link<'_>) -> bool {
        self.has(link.level, link.last_key, link.id())
    }

    fn has(&self, level: u8, last_key: &[u8], id: PageId) -> bool {
        let is_linked = |value: &[u8]| value.starts_with(&id.0.to_be_bytes());
        self.root.is_some_and(|root| root.id == id)
            || self.cell(level.saturating_add(1), last_key, is_linked) == Some(true)
    }

    /// How many ranks lie below a key.
    pub(crate) fn rank(&self, key: &[u8]) -> u64 {
        let (mut next, mut rank) = (self.top(), 0);
        while let Some(page) = next {
            let index = page.seek(key);
            rank += (0..index).map(|before| page.count(before)).sum::<u64>();
            next = if page.level() > 0 && index < page.len() { page.link(index).open(self.pager) } else { None };
        }
        rank
    }

    /// Reads the rows at `ranks`, counted from the end `from`. `row` returns each row's size. Reading stops once the
    /// sizes add up to `bytes`.
    pub(crate) fn range(&self, ranks: Range<u64>, from: End, bytes: u64, row: &mut dyn FnMut(&[u8], &[u8]) -> u64) {
        if !ranks.is_empty()
            && let Some(top) = self.top()
        {
            self.range_in(&top, 0, &mut RangeRead { ranks, from, bytes_left: bytes, row });
        }
    }

    fn range_in(&self, page: &Page, mut rank: u64, read: &mut RangeRead<'_>) {
        for step in 0..page.len() {
            if rank >= read.ranks.end || read.bytes_left == 0 {
                return;
            }
            let index = if read.from == End::Front { step } else { page.len() - 1 - step };
            let count = page.count(index);
            if count > 0 && rank + count > read.ranks.start {
                let bytes = if page.level() == 0 {
                    (read.row)(page.key(index), page.value(index))
                } else if let Some(child) = page.link(index).open(self.pager) {
                    self.range_in(&child, rank, read);
                    0
                } else {
                    page.link(index).size().1
                };
                read.bytes_left = read.bytes_left.saturating_sub(bytes);
            }
            rank += count;
        }
    }

    /// Reads the rows above `after` in the subtrees that `enters` selects, while `row` returns true. Returns true if
    /// the walk reached the end.
    pub(crate) fn walk(
        &self,
        after: Option<&[u8]>,
        enters: &dyn Fn(Link<'_>) -> bool,
        row: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> bool {
        let mut misses_left = self.pager.shape().batch;
        let mut path = Vec::from_iter(self.top().map(|top| (top, 0)));
        while let Some((page, next)) = path.last_mut() {
            let index = std::mem::replace(next, *next + 1);
            if index == page.len() {
                path.pop();
            } else if Some(page.key(index)) <= after {
            } else if page.level() == 0 {
                if !row(page.key(index), page.value(index)) {
                    return false;
                }
            } else if enters(page.link(index)) {
                // A missing subtree stands for many leaves, which the walk may never reach.
                let weight = self.pager.shape().fan_out.saturating_pow(u32::from(page.level() - 1).min(2));
                match page.link(index).open(self.pager) {
                    Some(child) => path.push((child, 0)),
                    None if misses_left <= weight as usize => return false,
                    None => misses_left -= weight as usize,
                }
            }
        }
        true
    }
}

/// Several trees of one key, of any versions.
pub struct Trees<'a>(Vec<Tree<'a>>, &'a Pager<'a>);

impl<'a> Trees<'a> {
    /// The trees with these roots. Lookups try them in this order.
    pub fn new(roots: impl IntoIterator<Item = &'a Root>, pager: &'a Pager<'a>) -> Self {
        let mut trees = Self(Vec::new(), pager);
        for root in roots {
            if !trees.has_root(root.id) {
                trees.0.push(Tree::of(std::slice::from_ref(root), root.tree, pager));
            }
        }
        trees
    }

    /// Whether a page is the root of one of these trees.
    #[must_use]
    pub fn has_root(&self, id: PageId) -> bool {
        self.0.iter().any(|tree| tree.root.is_some_and(|root| root.id == id))
    }

    fn like(&self, page: &Page) -> impl Iterator<Item = &Tree<'a>> {
        self.0.iter().filter(|tree| tree.number == page.tree())
    }

    /// Returns the children of `page` that none of these trees has.
    pub fn lacked_children(&self, page: &Page) -> impl Iterator<Item = PageId> {
        page.links().filter(|link| !self.like(page).any(|tree| tree.shares(*link))).map(Link::id)
    }

    /// Returns the pages under `roots` that none of these trees has. The attempt fails if those pages take more than
    /// `bytes_max`.
    pub fn lacked<'r>(&self, roots: impl IntoIterator<Item = &'r Root>, bytes_max: usize) -> Vec<Arc<Page>> {
        let tops = roots.into_iter().filter(|root| !self.has_root(root.id)).filter_map(|root| self.1.get(root.id));
        let has = |top: &Arc<Page>| self.like(top).any(|tree| tree.has(top.level(), top.last_key(), top.id()));
        let mut left: Vec<_> = tops.filter(|top| !has(top)).map(|top| top.id()).collect();
        let (mut visited, mut pages, mut bytes) = (BTreeSet::new(), Vec::new(), 0);
        while let Some(id) = left.pop() {
            let Some(page) = visited.insert(id).then(|| self.1.get(id)).flatten() else { continue };
            bytes += page.memory();
            if bytes > bytes_max {
                self.1.fail(Fault::Diverged);
                break;
            }
            // If a page of these trees is missing, everything below that page would wrongly seem absent from the trees.
            let misses = self.1.misses();
            let children = Vec::from_iter(self.lacked_children(&page));
            left.extend(children.into_iter().filter(|_| self.1.misses() == misses));
            pages.push(page);
        }
        pages
    }
}
