//! Real clusters: processes of the binary just built, on real disks and sockets, with real signals.
//!
//! **Promise.** What the other tests assume of the kernel, the disk, the network and of processes that die is tried
//! here, from outside: by the client library, by the command line, and by bytes on a socket. Nothing here can see into
//! a node.
//!
//! | suite | what it holds the store to |
//! |---|---|
//! | `durability.rs` | no acknowledged write is lost by kills and restarts; hints bring a node up to date |
//! | `healing.rs` | `status` and the metrics tell what a node has missed, and when it has it |
//! | `linearizable.rs` | one order that keeps to real time, every operation once, whoever dies |
//! | `expiry.rs` | values that expire do so at every level, and leave nothing behind |
//! | `locks.rs` | who has lost a lock overwrites nothing, and what runs under it is stopped |
//! | `siblings.rs` | concurrent writes are all kept, and replaced only by who has seen them |
//! | `availability.rs` | what each level does during partitions, pauses, deaths and slowness |
//! | `members.rs` | nodes that join, leave and are replaced while the cluster is in use |
//! | `standalone.rs` | a node without a file: restarts, growth, gateways, TLS and backups |
//! | `batches.rs` | each key of a batch has its own outcome |
//! | `ranges.rs` | scans find every key once and in order, whoever dies or joins |
//! | `watches.rs` | whoever follows keys is told the last state of each, whoever dies |
//! | `applications.rs` | the page of expiry, ranges, news and locks, typed as it stands |
//! | `buckets.rs` | buckets that are made and changed while the cluster runs |
//! | `admin.rs` | a program creates buckets, also beside others and during faults |
//! | `throwaway.rs` | the cluster for the tests of users makes its faults, and leaves nothing behind |
//! | `releases.rs` | what earlier releases have stored opens whole |
//! | `zombie.rs` | what a node does that was stopped with requests in its sockets |
//! | `stalls.rs` | requests leave a stalled node before any time-out |
//! | `overload.rs` | too much is refused at once, and later no more |
//! | `bad_input.rs` | every row of the table of bad input |
//! | `faults.rs` | faults of a comparison: made at their times, shown, mended |
//! | `cli.rs`, `demo.rs`, `bench.rs` | the command line as scripts use it |
//! | `cli_more.rs` | the command line when things go wrong |
//! | `client.rs` | deadlines and retries of the client library |
//! | `client_api/` | the Rust client: no option is dropped, and every call can be spawned and cancelled |
//! | `programs.rs` | the examples of the last release's manual compile and work |
//! | `compare.rs` | a comparison reports what its histories show |
//! | `story.rs` | the stories end as they are told |
//! | `sim_check.rs` | the simulator and the checker: verdicts, evidence, repeatability |
//!
//! One test binary, so that it is linked once and its suites share a bound on the nodes that are alive at a time
//! (`support/cluster.rs`). A suite runs alone as `cargo test --test processes durability`.

mod support {
    pub(crate) mod cli;
    pub(crate) mod cluster;
    pub(crate) mod direct;
    pub(crate) mod metrics;
    pub(crate) mod server;
    pub(crate) mod terminal;
    pub(crate) mod turns;
    pub(crate) mod wait;
}

mod admin;
mod applications;
mod availability;
mod bad_input {
    mod configuration;
    mod contexts;
    mod data_directory;
    mod files;
    mod full_disk;
    mod identity;
    mod levels;
    mod sizes;
    mod wire;
}
mod batches;
mod bench;
mod buckets;
mod cli;
mod cli_more;
mod client;
mod client_api {
    mod cancelling;
    mod options;
    mod resolvers;
    mod spawning;
    mod typed;
}
mod collections;
mod compare;
mod demo;
mod durability;
mod expiry;
mod faults;
mod healing;
mod linearizable;
mod locks;
mod members;
mod overload;
mod programs;
mod ranges;
mod redis_rs;
mod releases;
mod siblings;
mod sim_check;
mod stalls;
mod standalone;
mod story;
mod throwaway;
mod transactions;
mod watches;
mod zombie;
