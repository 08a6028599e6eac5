//! Connection limits: which connection to close when slots or memory run low.
//!
//! **Promise.** Peers and operators always get a connection slot, whatever other callers do. Partly received messages
//! and unread replies together take at most half of `node.request_memory`.
//!
//! | caller | slots |
//! |---|---|
//! | a newcomer, which has not introduced itself | [`NEWCOMERS_MAX`] |
//! | a client | `node.connections_max` |
//! | another node that has shown who it is | [`OF_A_NODE_MAX`] for each |
//! | an operator, who may ask how the node is | [`OPERATORS_MAX`] |
//! | a scraper, over HTTP | [`SCRAPERS_MAX`] |
//!
//! *When all slots of a kind other than clients are taken*: close the oldest connection of the address with the most.
//!
//! *When all client slots are taken*: close a connection that has sent no request, from the address with the most such
//! connections; or else the connection that has been idle longest. If all are busy, refuse the new connection.
//!
//! *Upon too much memory*: close the connection with the greatest product of bytes and waiting time. A healthy caller
//! reads its replies and finishes its requests, so its product stays small.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_ring::NodeId;

/// The maximum number of connections that have not finished their handshake. Each may stay until this many others have
/// arrived.
pub const NEWCOMERS_MAX: usize = 128;

/// The connection slots of one other node: one for requests, one for hints, and the rest for connections that broke
/// silently.
const OF_A_NODE: usize = 4;

/// The most sockets from a node to all its peers together, unless the node has more peers than this.
const SOCKETS_MAX: usize = 16;

/// Connections of one other node that has the most [`sockets`].
pub const OF_A_NODE_MAX: usize = OF_A_NODE - 1 + SOCKETS_MAX / 2;

/// Connections of operators, who ask something and leave.
pub const OPERATORS_MAX: usize = 16;

/// The maximum number of scrapers' connections over HTTP.
pub const SCRAPERS_MAX: usize = 16;

/// A client that has sent a request keeps its slot for this many idle microseconds.
pub const IDLE_MIN: u64 = 1_000_000;

/// The kind of caller at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerKind {
    /// The caller has not introduced itself yet.
    Newcomer,
    /// A client.
    Client,
    /// Another node.
    Node(NodeId),
    /// An operator of the cluster.
    Operator,
    /// A scraper of metrics over HTTP.
    Scraper,
}

/// There is no slot for another client: all are busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

/// The address under which a caller's connections are counted. An IPv6 network counts as one address, because a caller
/// may own very many addresses in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Network(u128);

impl Network {
    /// Returns the network of a caller with this IPv6 address, or with this IPv4 address mapped to IPv6.
    #[must_use]
    pub fn of(address: u128) -> Self {
        let is_ipv4 = address >> 32 == 0xffff;
        Self(if is_ipv4 { address } else { address & !u128::from(u64::MAX) })
    }
}

/// The current activity of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Activity {
    /// The network that the connection comes from.
    pub from: Network,
    /// Whether the connection has ever sent a request.
    pub has_asked: bool,
    /// Microseconds since the connection's last request or, if there was none, since the connection was opened.
    pub quiet_for: u64,
    /// Whether a request of this connection is in flight.
    pub is_busy: bool,
    /// The bytes of memory that the connection holds.
    pub bytes: usize,
}

impl Activity {
    /// The connection with the greatest burden is closed first when memory runs low.
    #[must_use]
    pub fn burden(self) -> u128 {
        self.bytes as u128 * (1 + u128::from(self.quiet_for))
    }
}

/// Chooses the connection that must close, if any, to make room for a new connection of this `kind`. `open` lists the
/// open connections with their numbers, the oldest first.
///
/// # Errors
/// The new connection is refused: all slots are taken, and no connection can be closed.
pub fn choose_eviction(
    kind: CallerKind,
    clients_max: usize,
    open: impl ExactSizeIterator<Item = (u64, Activity)> + Clone,
) -> Result<Option<u64>, Full> {
    let slots = match kind {
        CallerKind::Client => clients_max,
        CallerKind::Newcomer => NEWCOMERS_MAX,
        CallerKind::Node(_) => OF_A_NODE_MAX,
        CallerKind::Operator => OPERATORS_MAX,
        CallerKind::Scraper => SCRAPERS_MAX,
    };
    if open.len() < slots {
        return Ok(None);
    }
    let evictable = open.clone().filter(|(_, it)| kind != CallerKind::Client || !it.has_asked);
    let idle = open.filter(|(_, it)| !it.is_busy && it.quiet_for >= IDLE_MIN);
    let longest = || idle.max_by_key(|(number, it)| (it.quiet_for, Reverse(*number))).map(|(number, _)| number);
    oldest_of_busiest_address(evictable).or_else(longest).map(Some).ok_or(Full)
}

/// Returns the oldest connection of the address that has the most connections. A caller that floods the node thus
/// evicts only its own connections.
fn oldest_of_busiest_address(open: impl Iterator<Item = (u64, Activity)>) -> Option<u64> {
    let mut by_address: BTreeMap<Network, (usize, Reverse<u64>)> = BTreeMap::new();
    for (number, activity) in open {
        by_address.entry(activity.from).or_insert((0, Reverse(number))).0 += 1;
    }
    by_address.into_values().max().map(|(_, Reverse(oldest))| oldest)
}

/// How many sockets a node opens for its requests to each peer: over all peers, one for each core.
#[must_use]
pub fn sockets(cores: usize, peers: usize) -> usize {
    (cores.min(SOCKETS_MAX) / peers.max(2)).max(1)
}

/// Connections that are not of clients, at most.
pub fn others_max(members: usize) -> usize {
    NEWCOMERS_MAX + OF_A_NODE * members + SOCKETS_MAX + OPERATORS_MAX + SCRAPERS_MAX
}
