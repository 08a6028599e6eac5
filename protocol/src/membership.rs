//! Membership: the layout and its register, bootstrapping, rebalancing, identity checks, protocol versions, and bounds
//! on remote clocks.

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
