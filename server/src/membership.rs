//! Membership: how a process enters a cluster, proves its identity, and exchanges layouts.

pub(crate) mod bootstrap;
pub(crate) mod handshake;
pub(crate) mod identity;
pub(crate) mod join;
pub(crate) mod layout;
pub(crate) mod split_brain;
