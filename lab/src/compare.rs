//! Comparing levels: the same work under the same faults, once per level.
//!
//! **Promise.** Everything random follows from the seed: operations, and which fault is injected where and when. The
//! history records what clients did and saw, on one clock; this module does not check the history. A fault counts only
//! if its effect was seen.
//!
//! **Who takes part.** The clients are assigned to the nodes in turn, like applications on the nodes' machines. In a
//! network partition a client is on the side of its node.
//!
//! ```text
//!   Plan -> run(): Stage (cluster, faults, evidence) --+
//!                  Arrivals -> client -> Note ---------+--> history-LEVEL.jsonl, Subject
//!                  Meters (messages, fsyncs, delays) --+
//! ```
//!
//! | idea | file |
//! |---|---|
//! | what to compare, and where | `plan.rs`, `../level.rs` |
//! | which fault is made when | `schedule.rs` |
//! | making faults, and proving that they took effect | `stage.rs` |
//! | the clients' network, which a partition divides | `../cluster/sides.rs` |
//! | when operations are due | `../arrivals.rs` |
//! | what a client does | `client.rs` |
//! | what it noted, and the history that follows | `note.rs`, `covers.rs` |
//! | what it cost, and how long messages travelled | `meters.rs` |
//! | one level from start to end | `trial.rs` |
//! | on Quorate; on other stores | `run.rs`; `store.rs` |
//! | other work: shopping carts | `cart.rs` |
//! | a user's own program, judged by what the nodes record | `program.rs` |
//! | the report as a page that opens from disk | `page.rs` |

pub mod cart;
mod client;
mod covers;
mod error;
mod meters;
mod note;
pub mod page;
mod plan;
pub mod program;
mod progress;
mod run;
pub mod schedule;
pub mod stage;
pub mod store;
mod trial;

pub use error::CompareError;
pub use plan::{Plan, WhichCluster};
pub use progress::{Phase, Progress};
pub use run::run;
pub use schedule::{FaultKind, Faults, Nodes, Planned, ScheduleError, plan};
pub use stage::StageError;
