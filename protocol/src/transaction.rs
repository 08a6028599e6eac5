//! Transactions at one key: [`votes`] is the participant of the atomic commit, and [`log`] is the replicated log.

pub mod bulk;
pub mod key_names;
pub mod listing;
pub mod log;
pub mod receipt;
pub mod votes;
