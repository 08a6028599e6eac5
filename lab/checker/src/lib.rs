//! The history checker: reads what the clients of a store did and saw, and returns verdicts with evidence.
//!
//! Nothing here knows the store that made a history. Read [`history`] first: what an operation is and what its outcome
//! means.
//!
//! **Terms.** A write *covers* the values that it has replaced, which are those in its context. A *blind* write has no
//! context. A *cas* is a compare-and-set. A *final state* is what one replica held for one key at the end of the run. A
//! *case* is the unit in which a checker counts how much it has checked.
//!
//! - [`mod@format`]: histories as lines of JSON.
//! - [`check`] and [`verdict`]: is a history linearizable? Exactly where values are unique, by [`search`] elsewhere.
//! - [`transactions`]: are transactions over several keys strictly serializable?
//! - [`tokens`]: do versions only ever grow?
//! - [`overlap`], [`sessions`], [`siblings`], [`causality`], [`durability`], [`dots`], [`convergence`], [`once`]: what
//!   weaker levels promise.
//! - [`replacement`]: does a write replace what was acknowledged before it? By values and times alone.
//! - [`promises`]: all of these, each operation held to its own level.
//! - [`staleness`]: how far behind reads were. `gamma`: how far from linearizable.
//! - `prediction`: how much staleness to expect, given the delays of messages.
//! - [`mod@measure`]: all verdicts and measurements of one run, as data.
//! - [`timeline`]: draws a few operations as text.

mod by_key;
mod causal_order;
pub mod causality;
pub mod convergence;
pub mod dots;
pub mod durability;
pub mod finding;
pub mod format;
mod gamma;
pub mod history;
pub mod level;
mod lineage;
pub mod measure;
pub mod once;
pub mod overlap;
pub mod prediction;
pub mod promises;
mod register;
pub mod replacement;
pub mod search;
pub mod sessions;
pub mod siblings;
pub mod specification;
pub mod staleness;
#[cfg(test)]
mod testing;
pub mod timeline;
pub mod tokens;
pub mod transactions;
pub mod verdict;

pub use verdict::{Limits, Overall, Report, Scope, check, check_promises, check_with};
