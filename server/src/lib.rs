//! One node on tokio, tarpc and RocksDB.
//!
//! **Promise.** [`start`] opens the data directory, listens, and serves until told to stop. This crate decides nothing
//! about consistency: it carries out the decisions of `quorate-node`.
//!
//! ```text
//!   clients, peers --> net/ --> quorate_node::Node --> env.rs --> net/links --> other nodes
//!                                                        |
//!                                                        +------> store/  group commit: one sync for all that wait
//! ```

mod admission;
mod clock;
mod env;
mod local_node;
pub mod log;
mod membership;
mod metrics;
mod monitor;
mod net;
mod node;
mod recorder;
mod running;
mod seldom;
mod server;
mod sizes;
pub mod store;
#[cfg(test)]
mod tests;
mod trace;
mod until;
mod wakeups;
pub mod wire;
mod write_back;

pub use admission::connections::{ConnectionSlot, Unread};
pub use admission::login::open_tls;
pub use local_node::{Auditor, CommandRunner, GatewayConnection, LocalNode};
pub use membership::join::{JoinError, joining};
pub use metrics::redis::RedisMetrics;
pub use net::http::{METRICS_MEDIA_TYPE, spawn_http};
pub use quorate_node::admission::memory::Reservation;
pub use quorate_node::message::GatewayInbox;
pub use quorate_node::service::read_many::Useful;
pub use quorate_node::service::{Draft, Newest};
pub use running::Running;
pub use server::{ServeError, ServeOptions, Surroundings, start};
pub use wakeups::each_poll_together;
