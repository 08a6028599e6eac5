//! Redis gateway: RESP2 and RESP3.
//!
//! **Promise.** A command of the [`table`] answers as Redis does, byte for byte, unless its row says otherwise. One
//! that only reads or only writes runs at the connection's level. So does one that merges. Any other that reads and
//! then writes is linearizable.
//!
//! ```text
//!   parser --> connection --> table --+--> strings, collections, sorted, expiry: what becomes of a key's `cell`
//!                  ^                  |        `keys` runs that as a read, a `shared` write, or one of the `updates`
//!                  |                  |        of a large collection: `reads`, `entry_scan`, or a `trial` at a node
//!                  |                  +--> transaction, scripts, commands `across` keys: functions of a `workspace`
//!                  |                  |        `group_commit` queues and commits them; `locks` orders the queues
//!   reply ---------+                  +--> session, scan, cluster, about, extension
//! ```
//!
//! Sources: the Redis protocol specification and command reference. `tests/e2e/` compares with a real server.

mod about;
mod across;
mod algebra;
mod blocking;
mod call;
mod cell;
mod changes;
mod channels;
mod cluster;
mod collections;
mod connection;
mod connections;
mod databases;
mod draft;
mod entry_scan;
mod error;
mod eventual;
mod expiry;
mod extension;
mod float;
mod flush;
mod fuzz;
mod glob;
mod group_commit;
pub mod import;
mod keys;
mod lists;
mod locks;
mod many_keys;
mod moves;
mod output;
mod parser;
mod peers;
mod pops;
mod random;
mod reads;
mod recent;
mod redirect;
mod reply;
mod scan;
mod scripts;
mod session;
mod shared;
mod sorted;
mod streams;
mod strings;
mod table;
mod transaction;
mod trial;
mod updates;
mod workspace;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use quorate_client::{Client, NodeId};
use quorate_ring::Partitions;
use quorate_rpc::kv::{Local, ScopedDoors};
use quorate_server::{GatewayConnection, Running};
use tokio::time::Instant;

use crate::cached::Cached;
use crate::clients::Clients;
use crate::pace::Pace;
use crate::{Bound, Harness};

pub(crate) use call::call_as;
pub use call::{CallError, Said, call, is_collection_command};
pub use fuzz::run_any_commands;

const WHEN_FULL: &str = "-ERR max number of clients reached\r\n";
const WHEN_PLAIN: &str = "-ERR this node speaks TLS only\r\n";

/// What all Redis connections of a node share.
struct Gateway {
    node: Running,
    harness: Harness,
    /// With the rights of the node itself: to ask about the cluster, never about keys.
    client: Client,
    clients: Arc<Clients>,
    /// Those of HTTP, which are shown every sibling.
    clients_with_hidden: Arc<Clients>,
    pace: Arc<Pace>,
    updates: updates::Updates,
    queues: group_commit::Queues,
    locks: locks::Locks,
    connections: connections::Connections,
    waiters: blocking::Waiters,
    channels: channels::Channels,
    scripts: scripts::Scripts,
    /// Held while it changes the layout.
    changing_layout: tokio::sync::Mutex<()>,
    shared: shared::Shared,
    recent: recent::Recent,
    cursors: scan::Cursors<u64>,
    /// By bucket, key and cursor.
    entry_cursors: scan::Cursors<(String, blake3::Hash, u64)>,
    /// The addresses of all nodes that answer.
    addresses: Cached<Vec<(NodeId, ScopedDoors)>>,
    members: redirect::Members,
    partitions: Partitions,
    started: Instant,
    /// How many connections there have been.
    last_connection: AtomicI64,
}

/// Serves in the background until the node stops.
pub(crate) fn serve(node: &Running, clients_with_hidden: &Arc<Clients>, listeners: Vec<Bound>, harness: Harness) {
    let clients = Arc::new(Clients::new(&node.showing_newest()));
    let gateway = Arc::new(Gateway {
        node: node.clone(),
        harness,
        client: clients.of(&node.principal()),
        clients,
        clients_with_hidden: Arc::clone(clients_with_hidden),
        pace: Arc::default(),
        updates: Default::default(),
        queues: Default::default(),
        locks: Default::default(),
        connections: Default::default(),
        waiters: Default::default(),
        channels: Default::default(),
        scripts: Default::default(),
        changing_layout: Default::default(),
        shared: Default::default(),
        recent: Default::default(),
        cursors: Default::default(),
        entry_cursors: Default::default(),
        addresses: Cached::default(),
        members: Default::default(),
        partitions: node.layout().partitions(),
        started: Instant::now(),
        last_connection: AtomicI64::new(0),
    });
    node.set_inbox(Arc::<Gateway>::downgrade(&gateway));
    if !listeners.is_empty() {
        let gateway = Arc::clone(&gateway);
        tokio::spawn(async move { gateway.node.until_stopped(gateway.watch_members()).await });
    }
    for Bound { socket, level, .. } in listeners {
        let gateway = Arc::clone(&gateway);
        let serve = move |GatewayConnection { stream, visit, shown }| {
            gateway.pace.clone().run(connection::serve(stream, session::Session::new(&gateway, level, visit, shown)))
        };
        tokio::spawn(node.clone().accept(socket, [WHEN_FULL, WHEN_PLAIN], serve));
    }
}
