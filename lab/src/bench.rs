//! Measuring a store under load, and checking its answers on the way.
//!
//! **Promise.** Latencies are those a caller would have seen: in an open loop they count from the time an operation was
//! meant to begin, so that a stall is not hidden by the load generator's own waiting (coordinated omission). Throughput
//! counts answered operations only. Every answer to a read is checked; a store that answers fast and wrongly is found
//! out.
//!
//! **Who takes part.** A [`Target`] is one worker's access to the store. [`load`] writes every key once, and [`run()`]
//! measures one [`Plan`]. Both use the same [`Ledger`], which knows the writes that were sent and acknowledged.
//!
//! ```text
//!   workload::Operations -> worker -> Target -> answer -> verify (Ledger) -> Tally
//!   Arrivals, in an open loop ^                     `----> History, if wanted
//! ```
//!
//! The load generator is meant to share a machine with the store, so an operation costs the generator only one small
//! value, one small answer, two clock reads, one histogram slot and one atomic word.
//!
//! A compare-and-set expects the key's state that its worker saw last, by token and by value in turn. A worker that
//! knows nothing of the key reads the key first.
//!
//! **Deliberately missing.** Deletes, and writes with a context. Verification judges single reads; orders of several
//! operations are for a checker of the history.

mod history;
mod known;
mod plan;
mod row;
mod run;
mod tally;
mod target;
mod verify;

pub use history::{History, HistoryError};
pub use plan::{Pace, Plan, Sharing};
pub use row::Row;
pub use run::{LoadError, Report, load, run};
pub use tally::{ReadCheck, Tally};
pub use target::{ClientTarget, Target};
pub use verify::{Ledger, Violation};

pub use crate::answer::{Answer, Ending};

#[cfg(test)]
mod tests;
