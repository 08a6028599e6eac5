//! What a node decides, without clock, network or disk.
//!
//! **Promise.** The server and the simulator run this code: what the simulator finds out about it is true of the node
//! that ships.
//!
//! - [`service`]: from a client's request of the [`quorate_protocol::api::message`] to its reply, within the limits of [`admission::memory`];
//! - [`coordinator`]: from a checked [`coordinator::request`] to its answer; it has a [`coordinator::operation`] do what it cannot;
//! - [`quorate_protocol::admission::users`], [`admission::connections`]: who is let in and may do what, and which connection gives way to another;
//! - [`quorate_protocol::api::outcome`]: what became of an operation whose client does not know;
//! - [`task`]: healing, moves and scans; they have a [`env`] send each [`message`] and read the disk;
//! - [`service::scan::page`]: the next page of a bucket's keys, in their order over all partitions;
//! - [`quorate_protocol::replica::key`]: where a key's record lies;
//! - [`replica::records`]: a replica's records, on their way to the disk or in memory;
//! - [`replica`]: how a replica answers, and which answer waits for which write;
//! - [`replica::write_queue`]: writes on their way to the disk, and what a full one means to them;
//! - [`replica::reserve`]: what is refused on a disk that is nearly full;
//! - [`replica::metadata`]: what a node durably knows about itself, and the numbers that it gives out once;
//! - [`membership::clock`]: what time of day it is;
//! - [`quorate_protocol::membership::bootstrap`]: whether a node with an empty data directory founds, joins or is rebuilt;
//! - [`membership::readiness`]: whether the next node may be restarted;
//! - [`quorate_protocol::membership::handshake`]: whether to listen to another node;
//! - [`membership::failure_detector`]: whether a peer is up, and whether this node may lack what others have acknowledged;
//! - [`repair::sync::scope`]: what a node takes from a peer, and when it has taken everything;
//! - [`quorate_anti_entropy::tombstones`]: deleted keys whose records are gone;
//! - [`quorate_protocol::membership::layout`]: who is home to what, and which buckets there are;
//! - [`quorate_protocol::membership::rebalance`]: when a partition that moves may go on to its new homes;
//! - [`quorate_protocol::membership::register`]: how all nodes agree on one layout after the other;
//! - [`replica::undecided`]: which keys to finish because their coordinator did not;
//! - [`replica::watchers`]: which keys have changed, for those who follow them;
//! - [`replica::host`]: what a replica asks of whoever runs it.

pub mod admission;
pub mod coordinator;
pub mod env;
pub mod membership;
pub mod message;
pub mod reconfiguration;
pub mod repair;
pub mod replica;
pub mod service;
pub mod task;
pub mod transaction;
