//! Repair: hinted handoff, anti-entropy, tombstone garbage collection, Paxos repair and the scrub.

pub mod hints;
pub mod pages;
pub mod paxos;
pub mod scrub;
pub mod sync;
pub mod tombstones;
