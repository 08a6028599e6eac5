//! What a node decides, without clock, network or disk.
//!
//! **Promise.** The server and the simulator run this code: what the simulator finds out about it is true of the node
//! that ships.
//!
//! - [`service`]: from a client's request of the [`api`] to its reply, within the limits of [`memory`];
//! - [`coordinator`]: from a checked [`request`] to its answer; it has a [`driver`] do what it cannot;
//! - [`access`], [`guests`]: who is let in and may do what, and which connection gives way to another;
//! - [`outcome`]: what became of an operation whose client does not know;
//! - [`tasks`]: healing, moves and scans; they have a [`runtime`] send each [`question`] and read the disk;
//! - [`range`]: the next page of a bucket's keys, in their order over all partitions;
//! - [`key`]: where a key's record lies;
//! - [`records`]: a replica's records, on their way to the disk or in memory;
//! - [`replica`]: how a replica answers, and which answer waits for which write;
//! - [`queue`]: writes on their way to the disk, and what a full one means to them;
//! - [`reserve`]: what is refused on a disk that is nearly full;
//! - [`ledger`]: what a node durably knows about itself, and the numbers that it gives out once;
//! - [`clock`]: what time of day it is;
//! - [`bootstrap`]: whether a node with an empty data directory founds, joins or is rebuilt;
//! - [`readiness`]: whether the next node may be restarted;
//! - [`hello`]: whether to listen to another node;
//! - [`contact`]: whether a peer is up, and whether this node may lack what others have acknowledged;
//! - [`comparison`]: what a node takes from a peer, and when it has taken everything;
//! - [`purged`]: deleted keys whose records are gone;
//! - [`layout`]: who is home to what, and which buckets there are;
//! - [`moves`]: when a partition that moves may go on to its new homes;
//! - [`register`]: how all nodes agree on one layout after the other;
//! - [`undecided`]: which keys to finish because their coordinator did not;
//! - [`watch`]: which keys have changed, for those who follow them;
//! - [`host`]: what a replica asks of whoever runs it.

pub mod access;
pub mod api;
pub mod bootstrap;
pub mod clock;
pub mod comparison;
pub mod contact;
pub mod coordinator;
pub mod driver;
mod fallback;
pub mod guests;
pub mod hello;
pub mod host;
pub mod key;
pub mod layout;
pub mod ledger;
pub mod memory;
pub mod moves;
pub mod outcome;
pub mod purged;
pub mod question;
pub mod queue;
pub mod range;
pub mod readiness;
pub mod records;
pub mod register;
pub mod replica;
pub mod request;
pub mod reserve;
pub mod runtime;
pub mod service;
mod spread;
pub mod tasks;
pub mod undecided;
pub mod watch;

pub use clock::{Clock, Moment};
pub use contact::Contact;
pub use coordinator::Coordinator;
pub use driver::{AfterSync, Driver, Kind, Location, Outgoing, Patience, Task};
pub use host::{Host, WriteSeq};
pub use key::StorageKey;
pub use ledger::{Ledger, NodeRecord};
pub use moves::Moves;
pub use purged::Purged;
pub use queue::{Full, Queue, Subject};
pub use records::Records;
pub use request::{Extras, Good, Request, Takes, What};
pub use undecided::Undecided;
