//! Anti-entropy: the rules by which replicas catch up on missed writes. They use no clock, network or disk.
//!
//! - [`hint`]: the writes that a node keeps for a replica that did not acknowledge them, and their limits;
//! - [`handoff`]: hinted handoff, which delivers them once the replica is back;
//! - [`index`]: finds the keys that repair needs;
//! - [`merkle`]: Merkle trees, which summarise what a replica holds;
//! - [`sync`]: anti-entropy sync, in which a replica compares trees with a peer and pulls what it lacks;
//! - [`tombstones`]: tombstone garbage collection.

pub mod change_log;
pub mod handoff;
pub mod hint;
pub mod index;
pub mod merkle;
pub mod sync;
pub mod tombstones;

pub use handoff::{Found, Handoff, HandoffEffect, HandoffInput, HandoffOptions, Removed};
pub use hint::{Hint, HintLimits, HintLoad};
pub use merkle::{Difference, MerkleTrees, Part};
pub use sync::{Ask, Leaves, Listed, Pull};
