//! The list of connections, for `CLIENT LIST`. Any node stands for the cluster, so the command shows the connections of
//! all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_protocol::admission::users::{Principal, Right, UserName};
use quorate_rpc::kv::Local;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::redis::engine::Gateway;

/// The connection ids of a node begin at the node's number times this constant, so they differ within a cluster.
const IDS_PER_NODE: i64 = 10_000_000_000;

/// Keeps ids below 2^53, for JavaScript.
const NODES_MAX: u64 = 900_000;

/// Fields that mean nothing here. Older versions of redis-py fail without them.
const FILLERS: &str = "fd=-1 multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0";

#[derive(Default)]
pub(crate) struct Connections(Mutex<BTreeMap<i64, Weak<Listed>>>);

/// A connection. It is listed until it is dropped.
pub(crate) struct Listed {
    pub(crate) id: i64,
    pub(crate) details: Mutex<Details>,
    pub(super) gateway: Arc<Gateway>,
    address: SocketAddr,
    begun: Instant,
}

#[derive(Default)]
pub(crate) struct Details {
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) user: Option<UserName>,
    pub(crate) db: usize,
    pub(crate) is_resp3: bool,
    pub(crate) is_blocked: bool,
    /// The numbers of subscriptions to channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    pub(crate) last_command: Option<(&'static str, Instant)>,
}

/// Selects the connections to list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Filter {
    All,
    Subscribed(bool),
    Ids(BTreeSet<i64>),
}

impl Listed {
    pub(crate) fn new(gateway: &Arc<Gateway>, address: SocketAddr) -> Arc<Self> {
        let number = gateway.last_connection.fetch_add(1, Ordering::Relaxed) + 1;
        let (id, details) = ((gateway.node.id().0 % NODES_MAX).cast_signed() * IDS_PER_NODE + number, Mutex::default());
        let listed = Arc::new(Self { id, details, gateway: Arc::clone(gateway), address, begun: Instant::now() });
        gateway.connections.0.lock().insert(id, Arc::downgrade(&listed));
        listed
    }

    pub(crate) fn line(&self) -> String {
        let (Self { id, address, begun, .. }, details) = (self, self.details.lock());
        let Details { name, library, library_version, db, subscriptions: [sub, psub, ssub], .. } = &*details;
        let (command, asked) = details.last_command.unwrap_or(("NULL", *begun));
        let flags = match (sub + psub + ssub > 0, details.is_blocked) {
            (true, true) => "Pb",
            (true, false) => "P",
            (false, true) => "b",
            (false, false) => "N",
        };
        format!(
            "id={id} addr={address} node={} name={name} age={} idle={} flags={flags} db={db} sub={sub} psub={psub} \
             ssub={ssub} {FILLERS} cmd={command} user={} resp={} lib-name={library} \
             lib-ver={library_version}\n",
            self.gateway.node.id(),
            begun.elapsed().as_secs(),
            asked.elapsed().as_secs(),
            details.user.as_ref().map_or("default", UserName::as_str),
            2 + u8::from(details.is_resp3),
        )
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.gateway.connections.0.lock().remove(&self.id);
    }
}

impl Connections {
    /// Returns how many connections this node has, and how many of them wait in a blocking command.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let all = self.all();
        (all.len(), all.iter().filter(|listed| listed.details.lock().is_blocked).count())
    }

    fn all(&self) -> Vec<Arc<Listed>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }
}

impl Gateway {
    /// The connections of this node. Only an admin sees those of other users.
    pub(crate) fn connection_lines(&self, asker: &Principal, filter: &Filter) -> Vec<String> {
        let is_admin = self.allows(asker, (Right::Admin, None, b"")).is_ok();
        let is_shown = |listed: &&Arc<Listed>| {
            let details = listed.details.lock();
            let is_wanted = match filter {
                Filter::All => true,
                Filter::Subscribed(wanted) => *wanted == (details.subscriptions != [0; 3]),
                Filter::Ids(ids) => ids.contains(&listed.id),
            };
            is_wanted && (is_admin || asker.user_name().is_some_and(|user| details.user.as_ref() == Some(user)))
        };
        self.connections.all().iter().filter(is_shown).map(|listed| listed.line()).collect()
    }
}
