//! Membership: what the store remembers of this node and its peers.

pub(crate) mod incarnations;
pub(crate) mod metadata;
pub(crate) mod peers;
