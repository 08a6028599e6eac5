//! Quorum replication: how a coordinator runs eventual reads and writes, which need no consensus.
//!
//! - [`level`], [`size`] and [`tally`]: consistency levels, their quorums, and the count of replies;
//! - [`mod@write`]: give the write a dot, replicate it, answer when the level is met, keep hints for the other
//!   replicas;
//! - [`read`]: ask, merge, answer, and repair stale replicas, before the answer at strict levels and after it
//!   otherwise;
//! - [`read_repair`]: which replicas are stale, and what to send them;
//! - [`undecided`]: how strict levels see what Paxos has chosen;
//! - [`route`]: who coordinates a write;
//! - [`report`]: what became of every replica, for receipts and failures.
//!
//! Sources: Dynamo (SOSP'07) §4.5 to §4.7; Riak KV; DDIA chapter 5, "Leaderless Replication".

pub mod announce;
pub mod ladder;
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
