//! Reconfiguration: the nodes agree on the next [`layout`], apply it, and rebalance partitions. `reachability` checks a
//! node before it gets keys, and [`upgrade`] raises the cluster version.

pub mod layout;
pub(crate) mod reachability;
pub mod upgrade;
