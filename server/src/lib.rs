//! One node on tokio, tarpc and RocksDB.
//!
//! **Promise.** [`start`] opens the data directory, listens, and serves until told to stop. It decides nothing about
//! consistency: `quorate-node` does, and this crate carries out what it says.
//!
//! ```text
//!                    accept.rs                 quorate-node
//!   client -- kv --> service/kv ----> service ----------------> Coordinator
//!                              coordinator/driver.rs <-------------- | what it asks
//!                                          |        \
//!                             replica.rs (here)      peers/ (there) --> other nodes
//!                                          |
//!                                       store/  group commit, one synced write for all that wait
//! ```
//!
//! Healing, moves and scans are tasks of `quorate-node`; `runtime.rs` runs them.

mod accept;
mod audit;
mod bootstrap;
mod clock;
mod connections;
mod coordinator;
mod counted;
mod descriptors;
mod faults;
mod healing;
mod http;
mod identity;
mod join;
mod layout;
mod login;
mod metrics;
mod node;
mod peers;
mod replica;
mod running;
mod runtime;
mod seldom;
mod server;
mod service;
pub mod store;
#[cfg(test)]
mod tests;
mod times;
mod topology;
mod vouching;
mod write_back;

pub use connections::{Unread, Visit};
pub use http::METRICS_MEDIA_TYPE;
pub use join::{JoinError, joining};
pub use login::open_tls;
pub use quorate_node::memory::Room;
pub use running::{Running, Visitor};
pub use server::{ServeError, ServeOptions, Surroundings, serve_in, start};
