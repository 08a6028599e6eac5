//! The deterministic simulator: runs whole clusters in one thread, on virtual time, network and disk, from one seed.
//!
//! **Promise.** A run is a function of its [`options`]: the same seed and limits give the same trace, in any process on
//! any machine. Nodes and clients run the same code of `quorate-protocol`, `quorate-anti-entropy` and `quorate-node` as
//! real ones; only the driver of that code is simulated. The histories of the runs are checked by `quorate-checker`,
//! which knows nothing of the simulator.
//!
//! A run has five phases ([`run`]): clients work under faults (*chaos*), all faults are healed, liveness is checked,
//! durability and convergence are checked, and the history is judged. Each seed draws a random subset of the faults
//! ([`fault`]). A failing run is shrunk ([`shrink`]), and the statistics of many runs are summed ([`campaign`]). A
//! script ([`script`]) plays one fixed scenario, without randomness.
//!
//! Read in this order: [`options`] and [`fault`] (what a seed decides), `world` (what happens next), `driver` and
//! `client` (who acts), `disk` and `network` (what can go wrong), `recorder` and [`judge`] (what is known in the end).
//!
//! **Not simulated.** Other tests run the real ones, or nothing does:
//! - the wire's encoding, tarpc, RocksDB, threads. A disk's torn page is a shorter log, because the log's checksums
//!   make it one;
//! - the server's implementation of the node's environment;
//! - the connection handshake: the node's code decides which peer and data directory to accept, but each message
//!   carries what a real node says once for each connection. No node lies, or proves that it knows the secret;
//! - connections between nodes: the failure detector decides who is down, but a heartbeat says whether
//!   its sender hears the receiver, where a real node answers a ping;
//! - all tasks at once in every run: some runs start anti-entropy late, since it hides bugs. Until then no node leaves
//!   blind writes to another node. Founders, and nodes in scripts, do not wait for their peers' identity check;
//! - further pages and pauses of anti-entropy and purging: a partition has one key here, and work takes no time;
//! - the client's side of transactions and logs, but for reading a log: the simulated transaction clients send and
//!   retry by themselves;
//! - a client's probes of a stalled node, which get a random answer, and its routing around that node;
//! - the rule of the client that a watch at `one` waits for the only replica with its state;
//! - the other writes of a batch: a node serves each by itself, so a client here follows one of them;
//! - logins, users, quotas, and connection slots: `quorate-node` has these rules, but no run uses them;
//! - an older binary: it is the same code, which is sent and stores nothing of a later version;
//! - the bootstrap requests of a node with an empty data directory: a round of them takes no time;
//! - creating, clearing and removing buckets, except in `world/clear.rs` and `world/feed.rs`;
//! - of a change feed: listings of several pages, and how a client waits. The barrier of a session;
//! - of a recovery: transactions, `--lost` while a surviving member is down, and given-up nodes that start again;
//! - of the clients' cluster time: transactions, and a client or gateway that starts before its node has heard two
//!   peers. Only the workload `clock` asks for the time. Elsewhere clients use their own clocks;
//! - finding a damaged file, and when a node gives up what it held: the run chooses a replica that is wiped and
//!   rebuilt;
//! - filling the index, which the store does: here a disk only says at times that its index is incomplete;
//! - a slow disk for a node's record of what its peers hold: that record is durable at once, together with all written
//!   before;
//! - of collections: pages of the real size, damaged pages, the expiry of lists, and puts with a client's context;
//! - a time to live that counts from the request: here it is an absolute time;
//! - the limits of sizes, but for that of a key's state, which scripts lower; and how queues and memory fill up.
//!   The fault `overload` makes them full: requests are refused, and operations under way find no memory.
//!
//! Sources: FoundationDB (SIGMOD'21) §4; TigerBeetle's VOPR; Groce et al., *Swarm Testing* (ISSTA'12).

mod by_node;
mod call;
pub mod campaign;
mod census;
mod client;
mod clock;
mod collection;
mod disk;
mod driver;
pub mod fault;
pub mod judge;
mod message;
mod network;
pub mod options;
mod random;
mod recorder;
pub mod run;
mod scan;
pub mod script;
pub mod shrink;
mod teller;
mod trace;
mod world;
