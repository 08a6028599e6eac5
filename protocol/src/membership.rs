//! Membership: the layout of a cluster, rebalancing, and the identity of its nodes.

pub mod bootstrap;
pub mod generation;
pub mod handshake;
pub mod identity;
pub mod incarnation;
pub mod layout;
pub mod protocol_version;
pub mod rebalance;
pub mod register;
pub mod remote_clock;
