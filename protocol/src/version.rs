//! Version vectors: dots, contexts, siblings and CRDTs, and the hybrid logical clock.

pub mod context;
pub mod hlc;
pub mod sealed;
pub mod siblings;
pub(crate) mod sorted;
