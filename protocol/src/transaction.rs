//! Transactions and logs: the part that one key plays in them.

pub mod log;
pub mod votes;
