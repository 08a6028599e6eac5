//! One node of a cluster, without clock, network or disk of its own.
//!
//! A [`Node`] owns the state, and reaches the world through [`mod@env`] alone. The server and the simulator run this
//! same code, so what a simulation shows is true of the node that ships.
//!
//! Each folder is one mechanism. It imports only folders below it in this list:
//!
//! - [`service`]: the requests of clients and peers, from their checks to their replies;
//! - [`snapshot`]: all keys as of one instant, for backups;
//! - [`reconfiguration`]: agreeing on the next layout, applying it, and rolling upgrades;
//! - [`repair`]: hinted handoff, anti-entropy, tombstone garbage collection, Paxos repair, the scrub;
//! - [`transaction`]: two-phase commit, and its recovery;
//! - [`coordinator`]: runs the quorum and Paxos state machines of `quorate_protocol`;
//! - [`admission`]: logins, connections, memory and quotas;
//! - [`replica`]: the records of keys, and which reply waits for the disk;
//! - [`membership`]: placement, the failure detector, the identity check, the time of day.
//!
//! All of them use [`message`], which nodes send to each other, and [`task`].

pub mod admission;
pub mod coordinator;
pub mod env;
pub mod membership;
pub mod message;
mod node;
pub mod reconfiguration;
pub mod repair;
pub mod replica;
pub mod service;
pub mod snapshot;
pub mod task;
pub mod transaction;

pub use env::Env;
pub use node::{Boot, Node, Settings, Timing};
