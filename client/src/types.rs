//! Data types on top of keys: collections, JSON values and locks.

pub(crate) mod collection;
pub(crate) mod lock;
pub(crate) mod typed;
