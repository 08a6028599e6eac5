//! Repair: [`hints`], [`merkle`] trees, the [`index`], purged [`tombstones`], [`copy`] cursors, and damaged files
//! ([`damage`], [`rewrite`], [`lost`]).

pub(crate) mod copy;
pub(crate) mod damage;
pub(crate) mod hints;
pub(crate) mod index;
pub(crate) mod lost;
pub(crate) mod merkle;
pub(crate) mod rewrite;
pub(crate) mod tombstones;
