//! The data types. Each command is a function of a cell, or of a workspace if it has several keys.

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
