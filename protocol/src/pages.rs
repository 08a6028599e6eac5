//! Pages: immutable, content-addressed search trees, in which large collections lie.
//!
//! **Promise.** A tree's [`Root`] is a function of its rows alone, whatever the order in which they came. So equal
//! subtrees have equal ids on all replicas, and two versions share all pages but those on the paths to their
//! differences.
//!
//! A hash of its last key decides where a page ends (`build`). Each link to a child has a [`Summary`] of the rows
//! below it, so ranks and counts take one path. A [`Pager`] supplies pages, and reports those that are not at hand.
//!
//! Sources: the *prolly trees* of Noms and Dolt; Auvolat and Taïani, *Merkle Search Trees* (SRDS'19).

mod build;
mod page;
mod pager;
mod summary;
mod tree;

pub(crate) use self::build::{Change, SummaryOf};
pub use self::page::{Page, PageId};
pub use self::pager::{Fault, MISSING_MAX, Pager, Shape, WORKING_SET_BYTES_MAX, WorkingSet};
pub use self::summary::Summary;
pub(crate) use self::summary::{DotRange, DotRole};
pub(crate) use self::tree::{Link, Tree};
pub use self::tree::{Root, Trees};
