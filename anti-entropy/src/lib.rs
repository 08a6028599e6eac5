//! How replicas that missed something get it later, without clock, network or disk.
//!
//! - [`hint`]: what is kept for a replica that did not acknowledge a write, and how much of it;
//! - [`handoff`]: delivering it once the replica is back;
//! - [`merkle`]: what a replica holds, in a few numbers;
//! - [`sync`]: finding out by them what another replica has and this one lacks, and taking it.
//!
//! Tombstone collection belongs here too.

pub mod handoff;
pub mod hint;
pub mod merkle;
pub mod sync;
pub mod tombstones;

pub use handoff::{Found, Handoff, HandoffEffect, HandoffInput, HandoffOptions, Removed};
pub use hint::{Hint, HintLimits, HintLoad};
pub use merkle::{Difference, MerkleTrees, Part};
pub use sync::{Ask, Leaves, Listed, Pull};
