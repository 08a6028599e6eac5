//! Transactions: two-phase commit over Paxos registers, recovery when a coordinator dies, and log compaction.

pub mod bulk;
pub mod commit;
pub mod coordinator;
pub mod log_compaction;
pub mod recovery;
mod running;
pub(crate) mod staging;
