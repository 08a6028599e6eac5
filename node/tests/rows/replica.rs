//! One replica's rows, and how it catches up with another.
//!
//! **Rules.**
//! - A delta, a page and a patch are the same thing: for some ranges of rows, a context and all items. They merge
//!   alike. The context of the whole key is the intersection of those of its ranges.
//! - A replica logs each delta that told it something new. Its *floor* is what it knows and its log does not tell. The
//!   floor rises with each dropped entry, and with each page.
//! - Catching up has a fixed target. At or above the source's floor it replays the log. Below, it copies a snapshot.
//! - A page's rows and context are one batch. So a copy may go on from any snapshot of any source.
//! - A range with an equal hash does not travel. The taker makes sure in that batch that it is still equal.
//! - A delete that has seen all that the replica knows drops all rows. One that has seen the floor puts back the
//!   logged items that it has not seen, if they are still there. Any other walks the rows.

use std::array::from_fn;

use crate::Bug;

/// Each range has one row.
pub(crate) const RANGES: usize = 3;
const REPLAYED_AT_ONCE: usize = 4;

/// A set of operations, one bit for each.
pub(crate) type Dots = u128;

/// A whole state, or a part of one. A head is one whose items are not used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rows {
    pub(crate) known: [Dots; RANGES],
    pub(crate) items: [Dots; RANGES],
}

impl Rows {
    pub(crate) fn seen(&self) -> Dots {
        self.known.iter().fold(Dots::MAX, |all, known| all & known)
    }

    pub(crate) fn includes(&self, other: &Self) -> bool {
        (0..RANGES).all(|at| other.known[at] & !self.known[at] == 0)
    }

    pub(crate) fn merged(&self, other: &Self) -> Self {
        let kept = |one: &Self, other: &Self, at: usize| one.items[at] & (other.items[at] | !other.known[at]);
        Self {
            known: from_fn(|at| self.known[at] | other.known[at]),
            items: from_fn(|at| kept(self, other, at) | kept(other, self, at)),
        }
    }

    fn page(&self, at: usize) -> Self {
        let mut page = Self::default();
        (page.known[at], page.items[at]) = (self.known[at], self.items[at]);
        page
    }

    /// Raises the contexts, and leaves the items.
    fn claim(&mut self, known: [Dots; RANGES]) {
        self.known = from_fn(|at| self.known[at] | known[at]);
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Delta {
    pub(crate) rows: Rows,
    pub(crate) is_delete: bool,
}

#[derive(Default)]
pub(crate) struct Replica {
    pub(crate) view: Rows,
    log: Vec<Delta>,
    floor: Rows,
}

impl Replica {
    pub(crate) fn apply(&mut self, delta: Delta, bug: Option<Bug>) {
        if self.view.includes(&delta.rows) {
            return;
        }
        let survivors = if delta.is_delete { self.survivors(&delta.rows, bug) } else { None };
        self.view = self.view.merged(&delta.rows);
        self.view.items = survivors.unwrap_or(self.view.items);
        self.log.push(delta);
    }

    /// What a delete leaves, if that can be told without a walk.
    fn survivors(&self, delete: &Rows, bug: Option<Bug>) -> Option<[Dots; RANGES]> {
        let seems_whole = bug == Some(Bug::DeleteIgnoresAhead) && self.view.seen() & !delete.seen() == 0;
        if delete.includes(&self.view) || seems_whole {
            return Some([0; RANGES]);
        }
        let logged = |at: usize| self.log.iter().fold(0, |all, delta| all | delta.rows.items[at]);
        let there = |at: usize| if bug == Some(Bug::SurvivorsNotLookedUp) { Dots::MAX } else { self.view.items[at] };
        delete.includes(&self.floor).then(|| from_fn(|at| logged(at) & !delete.known[at] & there(at)))
    }

    pub(crate) fn drop_oldest(&mut self) {
        if !self.log.is_empty() {
            self.floor.claim(self.log.remove(0).rows.known);
        }
    }

    fn take_page(&mut self, snapshot: &Rows, at: usize, was_equal: bool, bug: Option<Bug>) {
        let (page, is_last) = (snapshot.page(at), at == RANGES - 1);
        let is_equal = was_equal && (self.view.items[at] == page.items[at] || bug == Some(Bug::StaleRangeHash));
        if !is_equal {
            self.view.items = self.view.merged(&page).items;
        }
        self.view.claim(match bug {
            Some(Bug::FirstPageClaimsAll) => snapshot.known,
            Some(Bug::LastPageClaimsAll | Bug::PageWithoutContext) if is_last => snapshot.known,
            Some(Bug::PageWithoutContext) => [0; RANGES],
            _ => page.known,
        });
        self.floor.claim(match bug {
            Some(Bug::FloorRisesLate) if is_last => self.view.known,
            Some(Bug::FloorRisesLate) => [0; RANGES],
            _ => page.known,
        });
    }
}

pub(crate) struct CatchUp {
    pub(crate) taker: usize,
    pub(crate) source: usize,
    target: Rows,
    snapshot: Option<Rows>,
    /// The next range of a copy. It outlasts a crash.
    cursor: usize,
    /// The result of comparing that range's hashes.
    was_equal: Option<bool>,
}

impl CatchUp {
    pub(crate) fn new(taker: usize, source: usize, target: Rows) -> Self {
        Self { taker, source, target, snapshot: None, cursor: 0, was_equal: None }
    }

    /// After a crash of either side.
    pub(crate) fn resume(&mut self, source: usize, target: Rows) {
        *self = Self { cursor: self.cursor, ..Self::new(self.taker, source, target) };
    }

    /// One exchange. True once the target is reached.
    pub(crate) fn step(&mut self, replicas: &mut [Replica], bug: Option<Bug>) -> bool {
        let Ok([taker, source]) = replicas.get_disjoint_mut([self.taker, self.source]) else { return true };
        if taker.view.includes(if bug == Some(Bug::ChasesHead) { &source.view } else { &self.target }) {
            return true;
        }
        if self.snapshot.is_none() && (taker.view.includes(&source.floor) || bug == Some(Bug::ReplayBelowFloor)) {
            let head = taker.view;
            let lacking = source.log.iter().filter(|delta| !head.includes(&delta.rows));
            lacking.take(REPLAYED_AT_ONCE).for_each(|delta| taker.apply(*delta, bug));
            return false;
        }
        let (snapshot, at) = (*self.snapshot.get_or_insert(source.view), self.cursor);
        match self.was_equal.take() {
            None => self.was_equal = Some(taker.view.items[at] == snapshot.items[at]),
            Some(was_equal) => {
                taker.take_page(&snapshot, at, was_equal, bug);
                self.cursor = (at + 1) % RANGES;
                self.snapshot.take_if(|_| self.cursor == 0);
            }
        }
        false
    }
}
