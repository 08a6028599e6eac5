//! Membership: this node's [`metadata`] and [`incarnations`], and the incarnations of its [`peers`].

pub(crate) mod incarnations;
pub(crate) mod metadata;
pub(crate) mod peers;
