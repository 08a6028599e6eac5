//! The commands of the Redis data types. A command on one key is a function of a `Cell`, the gateway's working copy of
//! that key. A command on several keys is a function of a `Workspace`, which has a cell for each key.

pub(crate) mod algebra;
pub(crate) mod collections;
pub(crate) mod entry_scan;
pub(crate) mod expiry;
pub(crate) mod lists;
pub(crate) mod moves;
pub(crate) mod pops;
pub(crate) mod random;
pub(crate) mod reads;
pub(crate) mod sorted;
pub(crate) mod streams;
pub(crate) mod strings;
