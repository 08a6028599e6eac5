//! Dispatch: turns a command on keys into requests at a level, or into a transaction.

pub(crate) mod across;
mod eventual;
pub(crate) mod many_keys;
pub(crate) mod one_key;
pub(crate) mod pipeline;
mod rights;
