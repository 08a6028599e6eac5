//! Transactions: two-phase commit over Paxos registers, and recovery when a coordinator dies.

pub mod commit;
pub mod coordinator;
pub mod log_compaction;
pub mod recovery;
