//! Reconfiguration: the nodes agree on the next layout, apply it, and rebalance partitions.

pub mod layout;
pub(crate) mod reachability;
pub mod upgrade;
