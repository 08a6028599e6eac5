//! Peer links: a connection to each other member.
//!
//! **Promise.** A request to a peer is answered once: by its reply, or by `PeerDown` as soon as the peer is known not
//! to answer. Nothing waits for a peer that is down, requests wait in a bounded queue, and there are never more answers
//! than requests.
//!
//! A peer is *up* while it is connected, has answered a heartbeat, and gives signs of life. The link replaces a
//! connection that stays silent for long.
//!
//! A connection has one or more sockets, each with its own task at both ends. So a large machine uses several
//! cores for one peer. The requests of a coordinator shard take one socket, and keep their order.

mod batching;
mod connection;
mod heartbeat;
mod pump;
mod reply;
mod socket;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
pub(crate) use connection::ask;
#[cfg(test)]
pub(crate) use connection::dial;
use parking_lot::Mutex;
use quorate_node::admission::memory::Memory;
use quorate_node::membership::failure_detector;
use quorate_node::membership::failure_detector::FailureDetector;
use quorate_node::membership::peers::Peer;
use quorate_node::message::NoAnswer;
use quorate_node::repair::hints;
use quorate_node::task::Signal;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::membership::remote_clock::RemoteClock;
use quorate_protocol::{ProtocolVersion, Tick};
use quorate_ring::{NodeId, PreferenceList, RingEpoch};
use quorate_rpc::kv::PeerTrouble;
pub(crate) use reply::ReplyTo;
use socket::Socket;
pub(crate) use socket::{Queued, context};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::membership::layout;
use crate::node::Server;
use crate::wire::Header;

/// How often hinted handoff checks for new hints.
const HINTS_EVERY: Duration = Duration::from_millis(250);

/// The number of peers to which a node passes a new layout at once. The layout's proposer sends it to all peers; if
/// every node did so, each node would decode the layout once for every member.
const SUCCESSORS: usize = 4;

/// A connection to one incarnation of a peer. The remote clock bound ends with it.
pub(crate) struct Connection {
    /// The sockets to the peer. There is at least one.
    sockets: Vec<Arc<Socket>>,
    /// The peer's incarnation.
    pub(crate) incarnation: IncarnationId,
    /// The protocol version of the connection, which carries no message of a later version.
    pub(crate) version: ProtocolVersion,
    clock: Mutex<RemoteClock>,
    /// A second connection for hints and anti-entropy, opened on first use.
    bulk: tokio::sync::Mutex<Option<Arc<Connection>>>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

impl Connection {
    /// The socket for calls that are not batched.
    pub(crate) fn socket(&self) -> &Socket {
        &self.sockets[0]
    }

    /// A socket for a forwarded request, which needs no order.
    pub(crate) fn any_socket(&self) -> &Socket {
        if let [only] = &self.sockets[..] { only } else { &self.sockets[rand::random_range(..self.sockets.len())] }
    }

    fn close(&self) {
        self.sockets.iter().for_each(|socket| socket.close());
    }

    /// Returns a lower bound on the peer's clock at the time when this node's clock shows `at`.
    pub(crate) fn tick_at(&self, at: Tick) -> u64 {
        self.clock.lock().at_least(at).0
    }
}

/// The connection to one peer, and what this node knows about the peer.
pub(crate) struct Link {
    /// The peer's entry in the node's peer table.
    pub(crate) member: Arc<Peer>,
    /// Whether the peer answers. A peer that is about to stop still answers.
    up: watch::Sender<bool>,
    trouble: Mutex<Option<PeerTrouble>>,
    rtt_micros: AtomicU64,
    is_started: AtomicBool,
    /// Whether the last dial ran into the time-out for a near peer.
    dial_timed_out: AtomicBool,
    /// The newest ring epoch that the peer has reported.
    epoch: AtomicU64,
    /// This node's ring epoch at its last heartbeat to the peer.
    beat_epoch: AtomicU64,
    /// Cancelled when the peer is no longer a member, or has another address, or this node stops.
    pub(crate) ended: CancellationToken,
    /// The memory pool for requests that are queued for the peer or in flight.
    memory: Arc<Memory>,
    /// The memory pool that replaces `memory` while the peer is in another region.
    far_memory: Arc<Memory>,
    connection: ArcSwapOption<Connection>,
    /// Signals each accepted handshake of the peer.
    met: watch::Sender<()>,
    /// Records that anti-entropy has pulled from the peer, and their bytes.
    pub(crate) pulled: (AtomicU64, AtomicU64),
}

impl Link {
    fn new(server: &Server, member: Arc<Peer>) -> Self {
        Self {
            member,
            up: watch::Sender::new(false),
            trouble: Mutex::new(Some(PeerTrouble::NotYetConnected)),
            rtt_micros: AtomicU64::new(0),
            is_started: false.into(),
            dial_timed_out: false.into(),
            epoch: AtomicU64::new(0),
            beat_epoch: AtomicU64::new(0),
            ended: server.stopping.child_token(),
            memory: server.node.memory.for_one_peer(),
            far_memory: Arc::clone(&server.node.memory.far),
            connection: ArcSwapOption::empty(),
            met: watch::Sender::default(),
            pulled: Default::default(),
        }
    }

    /// Keeps a peer connected and delivers its hints, until the peer is no longer a member or this node stops.
    fn start(self: Arc<Self>, server: Arc<Server>) {
        tokio::spawn(connection::keep(Arc::clone(&server), Arc::clone(&self)));
        tokio::spawn(self.ended.clone().run_until_cancelled_owned(async move {
            let poll = async {
                loop {
                    tokio::time::sleep(HINTS_EVERY).await;
                    self.member.handoff_now.raise();
                }
            };
            tokio::join!(hints::deliver(&server.node, &self.member), poll);
        }));
    }

    /// Returns whether the peer accepts new requests.
    pub(crate) fn is_up(&self) -> bool {
        self.member.is_up()
    }

    /// Round-trip time of the last heartbeat, zero before the first.
    pub(crate) fn rtt_micros(&self) -> u64 {
        self.rtt_micros.load(Ordering::Relaxed)
    }

    /// Signals when the peer starts or stops answering, and not at every sign of life.
    pub(crate) fn watch(&self) -> watch::Receiver<bool> {
        self.up.subscribe()
    }

    /// Notes the ring epoch that the peer reports.
    pub(crate) fn acts_by(&self, epoch: RingEpoch) {
        self.epoch.fetch_max(epoch.0, Ordering::Relaxed);
    }

    /// The header of the next message to the peer.
    pub(crate) fn header(&self, server: &Server) -> Header {
        layout::header(server, RingEpoch(self.epoch.load(Ordering::Relaxed)))
    }

    /// Returns the header of a heartbeat. The first heartbeat after a new layout omits the layout: as a rule, the
    /// answer shows that the peer has the layout already.
    fn heartbeat_header(&self, server: &Server) -> Header {
        let mut header = self.header(server);
        let is_first = self.beat_epoch.swap(header.epoch.0, Ordering::Relaxed) != header.epoch.0;
        header.layout.take_if(|_| is_first && !self.is_successor(server));
        header
    }

    /// Whether the peer is among the [`SUCCESSORS`] that follow this node in the circle of ids.
    fn is_successor(&self, server: &Server) -> bool {
        let (links, me) = (server.links.by_node.load(), server.node.me());
        links.range(me..).chain(links.range(..me)).take(SUCCESSORS).any(|(id, _)| *id == self.member.id)
    }

    /// Returns the reason why the peer does not answer, if one is known.
    pub(crate) fn trouble(&self) -> Option<PeerTrouble> {
        self.trouble.lock().clone()
    }

    /// The connection, for calls that are not batched.
    pub(crate) fn connection(&self) -> Option<Arc<Connection>> {
        self.is_up().then(|| self.connection.load_full()).flatten()
    }

    /// Waits for the answer to a call, but not for a peer that is down.
    pub(crate) async fn answer<T>(&self, call: impl Future<Output = Result<T, NoAnswer>>) -> Result<T, NoAnswer> {
        let mut up = self.watch();
        tokio::select! {
            biased;
            answered = call => answered,
            _ = up.wait_for(|is_up| !is_up) => Err(NoAnswer::Broken),
        }
    }

    /// Sends a request, or answers it at once with `PeerDown` or `Overloaded`.
    fn send(&self, shard: usize, mut outgoing: Queued) {
        let connection = self.connection.load();
        let Some(connection @ Connection { sockets, .. }) = connection.as_deref().filter(|_| self.is_up()) else {
            return outgoing.reply.down();
        };
        if let Some(begin_by) = outgoing.call.request.begin_by_mut() {
            *begin_by = connection.tick_at(Tick(*begin_by));
        }
        let (bytes, is_far) = (outgoing.call.bytes(), self.member.distance.is_far());
        let reserved = if is_far { self.far_memory.take_shared(bytes) } else { self.memory.take(bytes) };
        let Some(reservation) = reserved else {
            return outgoing.reply.overloaded();
        };
        outgoing.reply.reservation = reservation;
        sockets[shard % sockets.len()].send(outgoing);
    }

    /// Notes that this node has accepted a handshake of the peer.
    pub(crate) fn met(&self) {
        self.met.send_replace(());
    }

    /// Signals each further accepted handshake.
    pub(crate) fn meetings(&self) -> watch::Receiver<()> {
        self.met.subscribe()
    }

    /// Notes that an incarnation of the peer has answered a heartbeat.
    pub(crate) fn answered(&self, incarnation: IncarnationId, sync_now: &Signal) {
        self.change(None, |detector| detector.answered(incarnation, sync_now));
    }

    /// Reports, once, that a peer that was up is about to stop.
    pub(crate) fn stopping(&self) {
        let report = |_, detector: FailureDetector| {
            if detector.is_stopping() && self.trouble().is_none() {
                tracing::info!(peer = %self.member.id, "peer is stopping");
                *self.trouble.lock() = Some(PeerTrouble::Broken);
            }
        };
        // Under the detector's lock, so that this cannot overwrite a later change.
        self.member.update_then(|_| (), report);
    }

    /// Feeds the failure detector, and reports if the peer has come up or gone down. `trouble` says why the peer is
    /// down.
    fn change(&self, trouble: Option<PeerTrouble>, change: impl FnOnce(&mut FailureDetector)) -> FailureDetector {
        self.member.update_then(change, |before, after| {
            if before.is_up() != after.is_up() {
                match &trouble {
                    Some(reason) => tracing::warn!(peer = %self.member.id, %reason, "cannot reach peer"),
                    None => tracing::info!(peer = %self.member.id, "peer is up"),
                }
                *self.trouble.lock() = trouble;
            }
            self.up.send_if_modified(|answers| std::mem::replace(answers, after.answers()) != *answers);
        })
    }

    fn went_down(&self, trouble: PeerTrouble, now: Tick) {
        self.change(Some(trouble.clone()), |detector| detector.lost(now));
        *self.trouble.lock() = Some(trouble);
    }
}

/// The links to all other members.
#[derive(Default)]
pub(crate) struct Links {
    by_node: ArcSwap<BTreeMap<NodeId, Arc<Link>>>,
}

impl Links {
    /// Makes links to these peers, and ends all other links. The new links are not started.
    pub(crate) fn set(server: &Server, peers: &[Arc<Peer>]) {
        let link = |peer: &Arc<Peer>| {
            let known = server.links.peer(peer.id).filter(|link| Arc::ptr_eq(&link.member, peer));
            (peer.id, known.unwrap_or_else(|| Arc::new(Link::new(server, Arc::clone(peer)))))
        };
        let before = server.links.by_node.swap(Arc::new(peers.iter().map(link).collect()));
        let ended = before.values().filter(|link| !peers.iter().any(|peer| Arc::ptr_eq(&link.member, peer)));
        ended.for_each(|link| link.ended.cancel());
    }

    /// Starts all links that are not started yet.
    pub(crate) fn start(server: &Arc<Server>) {
        for link in server.links.all() {
            if !link.is_started.swap(true, Ordering::Relaxed) {
                link.start(Arc::clone(server));
            }
        }
    }

    /// The round-trip time to the slowest of these nodes that is up.
    pub(crate) fn rtt_micros(&self, nodes: &PreferenceList) -> u64 {
        let by_node = self.by_node.load();
        let links = nodes.iter().filter_map(|id| by_node.get(&id)).filter(|link| link.is_up());
        links.map(|link| link.rtt_micros()).max().unwrap_or(0)
    }

    /// Sorts nodes by their last round-trip time. This node has no link, and comes first.
    pub(crate) fn sort_by_distance(&self, nodes: &mut [NodeId]) {
        let by_node = self.by_node.load();
        nodes.sort_by_key(|id| failure_detector::distance(by_node.get(id).map(|link| link.rtt_micros())));
    }

    /// See [`Link::send`].
    #[inline]
    pub(crate) fn send(&self, to: NodeId, shard: usize, outgoing: Queued) {
        match self.by_node.load().get(&to) {
            Some(link) => link.send(shard, outgoing),
            None => outgoing.reply.down(),
        }
    }

    /// Returns the link to one peer.
    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<Link>> {
        self.by_node.load().get(&node).cloned()
    }

    /// Returns the links to all peers.
    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        self.by_node.load().values().cloned().collect()
    }
}
