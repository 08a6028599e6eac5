//! Repair: hints, Merkle trees, purged tombstones, and the replacement of damaged files.

pub(crate) mod damage;
pub(crate) mod hints;
pub(crate) mod lost;
pub(crate) mod merkle;
pub(crate) mod rewrite;
pub(crate) mod tombstones;
