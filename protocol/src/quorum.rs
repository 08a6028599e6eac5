//! The eventual mode: what a coordinator does with reads and writes that need no consensus.
//!
//! - [`mod@write`]: give the write a dot, spread it, answer when the level is met, keep hints for those that missed it;
//! - [`read`]: ask, merge, answer, and repair stale replicas, before the answer at strict levels and after it
//!   otherwise;
//! - [`read_repair`]: who is stale and what to send, as a value;
//! - [`undecided`]: how strict levels see what Paxos has chosen;
//! - [`route`]: who coordinates a write;
//! - [`report`]: what became of every home replica, for receipts and failures.
//!
//! Sources: Dynamo (SOSP'07) §4.5 to §4.7; Riak KV; DDIA chapter 5, "Leaderless Replication".

pub mod level;
pub mod read;
pub mod read_repair;
pub mod report;
pub mod route;
pub mod size;
pub mod tally;
pub mod undecided;
pub mod write;

#[cfg(test)]
mod testing;
