//! Tree building: makes the next version of an immutable page tree. Only the pages on the paths to the changed rows are
//! copied. All other pages are shared with the old version.
//!
//! A page is a sorted list of *cells*: rows in a leaf, and links to children elsewhere. Page boundaries depend only on
//! the content, so equal rows give equal trees.
//!
//! **Rule.** A page ends with a cell if a hash of the cell's key and level says so, or if no cell follows. A row is the
//! more likely to end its leaf the larger it is. The root is the only page of the lowest level that has just one.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::page::{HEADER_BYTES, Page, PageId, push_cell};
use super::pager::{Pager, Shape};
use super::summary::Summary;
use super::tree::{Link, Root, Tree};

/// No page of this level ends early, so no tree is higher.
const LEVEL_MAX: usize = 40;

/// A change of one row: the row's key, and its new value, or `None` to remove the row.
pub(crate) type Change = (Vec<u8>, Option<Vec<u8>>);

/// A function that adds a row to a summary, given the row's tree, key and value. Returns `None` if the row is
/// malformed.
pub(crate) type SummaryOf = fn(&mut Summary, u8, &[u8], &[u8]) -> Option<()>;

impl Tree<'_> {
    /// The tree after changes that are sorted by key.
    pub(crate) fn changed(&self, changes: &[Change], summary_of: SummaryOf) -> Option<Root> {
        let mut builder = Builder::new(self, summary_of);
        match self.top() {
            Some(top) => builder.copy(&top, changes),
            None => changes.iter().for_each(|change| builder.change(change)),
        }
        builder.finish()
    }

    /// The tree with the rows of these ranks only.
    pub(crate) fn trimmed(&self, ranks: &Range<u64>, summary_of: SummaryOf) -> Option<Root> {
        let mut builder = Builder::new(self, summary_of);
        builder.trim(&*self.top()?, 0, ranks);
        builder.finish()
    }
}

/// Builds a tree from left to right.
struct Builder<'a> {
    tree: u8,
    pager: &'a Pager<'a>,
    shape: &'static Shape,
    summary_of: SummaryOf,
    /// The page of each level that has not ended yet.
    open: Vec<OpenPage>,
}

#[derive(Default)]
struct OpenPage {
    bytes: Vec<u8>,
    cells: usize,
    summary: Summary,
    last_child: Option<PageId>,
}

impl<'a> Builder<'a> {
    fn new(tree: &Tree<'a>, summary_of: SummaryOf) -> Self {
        Self { tree: tree.number, pager: tree.pager, shape: tree.pager.shape(), summary_of, open: Vec::new() }
    }

    /// Adds the rows of a page, with changes.
    fn copy(&mut self, page: &Page, mut changes: &[Change]) {
        for index in 0..page.len() {
            let (key, takes_rest) = (page.key(index), page.level() > 0 && index + 1 == page.len());
            let here;
            (here, changes) = changes.split_at(changes.partition_point(|(changed, _)| takes_rest || **changed <= *key));
            if page.level() > 0 {
                self.copy_child(page.link(index), here);
                continue;
            }
            here.iter().for_each(|change| self.change(change));
            if here.last().is_none_or(|(changed, _)| changed != key) {
                self.push(0, key, page.value(index));
            }
        }
        changes.iter().for_each(|change| self.change(change));
    }

    /// Copies a child page with `changes` applied. An unchanged child is only linked, unless earlier rows are waiting
    /// for the end of their page.
    fn copy_child(&mut self, link: Link<'_>, changes: &[Change]) {
        let above = usize::from(link.level) + 1;
        if changes.is_empty() && self.open.iter().take(above).all(|open| open.cells == 0) {
            self.push(above, link.last_key, link.value);
        } else if let Some(child) = link.open(self.pager) {
            self.copy(&child, changes);
        } else {
            // The attempt has failed. Clearing the open pages keeps the attempt from asking for the child's neighbours
            // too.
            self.open.clear();
        }
    }

    fn trim(&mut self, page: &Page, mut rank: u64, kept: &Range<u64>) {
        for index in 0..page.len() {
            let end = rank + page.count(index);
            if end <= kept.start || kept.end <= rank {
            } else if page.level() == 0 {
                self.push(0, page.key(index), page.value(index));
            } else if kept.start <= rank && end <= kept.end {
                self.copy_child(page.link(index), &[]);
            } else if let Some(child) = page.link(index).open(self.pager) {
                self.trim(&child, rank, kept);
            }
            rank = end;
        }
    }

    fn change(&mut self, (key, value): &Change) {
        if let Some(value) = value {
            self.push(0, key, value);
        }
    }

    fn push(&mut self, level: usize, key: &[u8], value: &[u8]) {
        while self.open.len() <= level {
            let mut bytes = Vec::with_capacity(2_048);
            bytes.extend([self.tree, self.open.len() as u8]);
            self.open.push(OpenPage { bytes, ..OpenPage::default() });
        }
        let (open, hash) = (&mut self.open[level], xxh3_64_with_seed(key, level as u64));
        push_cell(&mut open.bytes, key, value);
        open.cells += 1;
        let ends = if level == 0 {
            self.pager.decoded((self.summary_of)(&mut open.summary, self.tree, key, value));
            hash % self.shape.leaf_bytes < (key.len() + value.len()) as u64
        } else {
            self.pager.decoded(open.summary.add_encoded(&value[PageId::BYTES..]));
            open.last_child = value.first_chunk().copied().map(PageId::from);
            hash.is_multiple_of(self.shape.fan_out) && level < LEVEL_MAX
        };
        if ends {
            self.end_page(level);
        }
    }

    fn end_page(&mut self, level: usize) {
        let open = &mut self.open[level];
        let page = Arc::new(Page::try_from(Bytes::copy_from_slice(&open.bytes)).expect("it has cells"));
        let link = crate::encoding::encode(&(page.id(), std::mem::take(&mut open.summary)), Vec::with_capacity(128));
        open.bytes.truncate(HEADER_BYTES);
        open.cells = 0;
        self.push(level + 1, page.last_key(), &link.expect("numbers can be encoded"));
        self.pager.add_made(page);
    }

    fn finish(mut self) -> Option<Root> {
        let last = loop {
            let lowest = self.open.iter().position(|open| open.cells > 0)?;
            if lowest > 0 && self.open.iter().map(|open| open.cells).sum::<usize>() == 1 {
                break self.open.swap_remove(lowest);
            }
            self.end_page(lowest);
        };
        let mut top = self.pager.get(last.last_child?)?;
        while top.level() > 0 && top.len() == 1 {
            top = top.link(0).open(self.pager)?;
        }
        Some(Root { tree: self.tree, id: top.id(), summary: last.summary })
    }
}
