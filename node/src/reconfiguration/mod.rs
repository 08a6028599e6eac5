//! Reconfiguration: the nodes agree on the next [`layout`], apply it, and rebalance partitions. `reachability` checks a
//! node before it gets keys, and [`upgrade`] raises the cluster version. `clear` drops all keys of a bucket.

pub(crate) mod clear;
mod glance;
pub mod healing;
pub mod layout;
pub(crate) mod reachability;
pub mod upgrade;
