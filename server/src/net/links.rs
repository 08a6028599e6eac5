//! The other nodes, as this one reaches them.
//!
//! **Promise.** A request to a peer is answered once: by its reply, or by `PeerDown` as soon as the peer is known not
//! to answer. Nothing waits for a peer that is down, requests wait in a bounded queue, and answers are no more than
//! requests.
//!
//! A peer is *up* while it is connected, has answered a heartbeat, and gives signs of life; a connection that stays
//! silent for long is given up and made anew. Requests to it are gathered: whatever waits when the connection's task
//! has yielded goes out in one message, reads apart from mutations, so that a read does not wait for a
//! sync.

mod connection;
mod heartbeat;
mod pump;
mod reply;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
#[cfg(test)]
pub(crate) use connection::dial;
pub(crate) use connection::{ask, context};
use heartbeat::Signs;
use parking_lot::Mutex;
use quorate_node::admission::memory::{Budget, Memory};
use quorate_node::coordinator::NoAnswer;
use quorate_node::membership::failure_detector;
use quorate_node::membership::failure_detector::Contact;
use quorate_node::repair::hints;
use quorate_node::task::Tasks;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::membership::layout::Site;
use quorate_protocol::membership::remote_clock::RemoteClock;
use quorate_protocol::{ProtocolVersion, Tick};
use quorate_ring::{NodeId, PreferenceList, RingEpoch};
use quorate_rpc::kv::PeerTrouble;
use quorate_rpc::tarpc::client::RpcError;
pub(crate) use reply::ReplyTo;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::clock::micros;
use crate::membership::layout;
use crate::node::Node;
use crate::wire::{Header, PeerChannel, PeerClient, ReplicaCall};

/// A request on its way to a peer.
pub(crate) struct Queued {
    pub(crate) call: ReplicaCall,
    pub(crate) deadline: Tick,
    pub(crate) reply: ReplyTo,
}

/// A connection to one process of another node. What is known of that process's clock ends with it.
pub(crate) struct Connection {
    pub(crate) calls: PeerClient,
    /// The same, for calls that are made for every request.
    channel: PeerChannel,
    /// Which process it is.
    pub(crate) run: IncarnationId,
    /// It carries no message of a later version.
    pub(crate) version: ProtocolVersion,
    clock: Mutex<RemoteClock>,
    signs: Arc<Signs>,
    /// A second one for hints and comparisons, once there were any.
    bulk: tokio::sync::Mutex<Option<Arc<Connection>>>,
}

impl Connection {
    /// What the peer's clock shows at least when this node's shows `at`.
    pub(crate) fn tick_at(&self, at: Tick) -> u64 {
        self.clock.lock().at_least(at).0
    }
}

/// One other node.
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    /// Whether it takes new requests, as `contact` says. Asked for every request, so it has no lock.
    is_up: AtomicBool,
    /// Whether it answers, which one that is about to stop still does.
    up: watch::Sender<bool>,
    trouble: Mutex<Option<PeerTrouble>>,
    rtt_micros: AtomicU64,
    queue: mpsc::Sender<Queued>,
    /// The other end, until somebody connects to the peer.
    waiting: Mutex<Option<mpsc::Receiver<Queued>>>,
    /// The newest ring epoch that it is known to have heard of.
    epoch: AtomicU64,
    /// Cancelled when it is no member any more, or has another address, or this node stops.
    pub(crate) ended: CancellationToken,
    /// For requests that wait or are under way.
    memory: Arc<Memory>,
    connection: ArcSwapOption<Connection>,
    /// Changes whenever a process of the peer was accepted.
    met: watch::Sender<()>,
    pub(crate) contact: Mutex<Contact>,
    /// Records taken from it by comparing, and their bytes.
    pub(crate) pulled: (AtomicU64, AtomicU64),
}

impl Peer {
    /// Whether it takes new requests.
    pub(crate) fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Relaxed)
    }

    /// Tells whenever it begins or ceases to answer, and not at every sign of life.
    pub(crate) fn watch(&self) -> watch::Receiver<bool> {
        self.up.subscribe()
    }

    /// The peer says by which ring epoch it acts.
    pub(crate) fn acts_by(&self, epoch: RingEpoch) {
        self.epoch.fetch_max(epoch.0, Ordering::Relaxed);
    }

    /// What this node says of itself to the peer.
    pub(crate) fn header(&self, node: &Node) -> Header {
        layout::header(node, RingEpoch(self.epoch.load(Ordering::Relaxed)))
    }

    /// Why it does not answer.
    pub(crate) fn trouble(&self) -> Option<PeerTrouble> {
        self.trouble.lock().clone()
    }

    /// Round-trip time of the last heartbeat, zero before the first.
    pub(crate) fn rtt_micros(&self) -> u64 {
        self.rtt_micros.load(Ordering::Relaxed)
    }

    /// The connection, for calls that are not gathered.
    pub(crate) fn connection(&self) -> Option<Arc<Connection>> {
        self.is_up().then(|| self.connection.load_full()).flatten()
    }

    /// Waits for the answer to a call, but not for a peer that is down.
    pub(crate) async fn answer<T>(&self, call: impl Future<Output = Result<T, RpcError>>) -> Result<T, NoAnswer> {
        let mut up = self.watch();
        tokio::select! {
            biased;
            answered = call => answered.map_err(connection::no_answer),
            _ = up.wait_for(|is_up| !is_up) => Err(NoAnswer::Broken),
        }
    }

    /// Sends a request, or answers it at once with `PeerDown` or `Overloaded`.
    pub(crate) fn send(&self, outgoing: Queued) {
        if !self.is_up() {
            return outgoing.reply.down();
        }
        let Some(room) = self.memory.take(outgoing.call.bytes()) else {
            return outgoing.reply.overloaded();
        };
        let outgoing = Queued { reply: outgoing.reply.holding(room), ..outgoing };
        if let Err(mpsc::error::TrySendError::Full(outgoing)) = self.queue.try_send(outgoing) {
            outgoing.reply.overloaded();
        }
    }

    /// A process of the peer was accepted.
    pub(crate) fn met(&self) {
        self.met.send_replace(());
    }

    /// Tells whenever a process of the peer is accepted from now on.
    pub(crate) fn meetings(&self) -> watch::Receiver<()> {
        self.met.subscribe()
    }

    /// A process of it has answered a heartbeat.
    pub(crate) fn answered(&self, run: IncarnationId, tasks: &Tasks) {
        self.change(None, |contact| contact.answered(run, &tasks.compare_now));
    }

    /// A process of it is about to stop.
    pub(crate) fn stopping(&self, run: IncarnationId) {
        self.change(Some(PeerTrouble::Broken), |contact| contact.stopping(run));
    }

    fn went_down(&self, trouble: PeerTrouble, now: Tick) {
        self.change(Some(trouble.clone()), |contact| contact.lost(now));
        *self.trouble.lock() = Some(trouble);
    }

    /// Changes what is known of the contact, and tells everybody if the peer has come up or gone down by that.
    /// `trouble` says why it would be down.
    fn change(&self, trouble: Option<PeerTrouble>, change: impl FnOnce(&mut Contact)) -> Contact {
        let mut contact = self.contact.lock();
        change(&mut contact);
        if self.is_up.swap(contact.is_up(), Ordering::Relaxed) != contact.is_up() {
            match &trouble {
                _ if contact.is_stopping() => tracing::info!(peer = %self.node, "peer is stopping"),
                Some(reason) => tracing::warn!(peer = %self.node, %reason, "peer is down"),
                None => tracing::info!(peer = %self.node, "peer is up"),
            }
            *self.trouble.lock() = trouble;
        }
        self.up.send_if_modified(|answers| std::mem::replace(answers, contact.answers()) != *answers);
        *contact
    }
}

/// All other members.
pub(crate) struct Peers {
    by_node: ArcSwap<BTreeMap<NodeId, Arc<Peer>>>,
    /// Most requests that wait for one of them.
    queue_max: usize,
    /// What is known of a new one.
    no_contact: Contact,
    stopping: CancellationToken,
}

impl Peers {
    /// None yet.
    pub(crate) fn new(config: &quorate_config::Peer, stopping: CancellationToken) -> Self {
        let no_contact = Contact::new(micros(config.heartbeat_interval), micros(config.heartbeat_timeout));
        Self { by_node: ArcSwap::default(), queue_max: config.queue_max, no_contact, stopping }
    }

    /// The members are these now, beside `me`. Those that are new are not connected.
    pub(crate) fn set(&self, me: NodeId, members: &BTreeMap<NodeId, Site>, memory: &Budget) {
        let before = self.by_node.load_full();
        let peer = |node: NodeId, site: &Site| match before.get(&node).filter(|peer| peer.address == site.address) {
            Some(peer) => Arc::clone(peer),
            None => Arc::new(self.stranger(node, site.address.clone(), memory)),
        };
        let others = members.iter().filter(|(node, _)| **node != me);
        let by_node: BTreeMap<NodeId, Arc<Peer>> = others.map(|(node, site)| (*node, peer(*node, site))).collect();
        for (node, peer) in &*before {
            if !by_node.get(node).is_some_and(|now| Arc::ptr_eq(now, peer)) {
                peer.ended.cancel();
            }
        }
        self.by_node.store(Arc::new(by_node));
    }

    fn stranger(&self, node: NodeId, address: String, memory: &Budget) -> Peer {
        let (queue, waiting) = mpsc::channel(self.queue_max);
        Peer {
            node,
            address,
            is_up: AtomicBool::new(false),
            up: watch::Sender::new(false),
            trouble: Mutex::new(Some(PeerTrouble::NotYetConnected)),
            rtt_micros: AtomicU64::new(0),
            queue,
            waiting: Mutex::new(Some(waiting)),
            epoch: AtomicU64::new(0),
            ended: self.stopping.child_token(),
            memory: memory.for_one_peer(),
            connection: ArcSwapOption::empty(),
            met: watch::Sender::default(),
            contact: Mutex::new(self.no_contact),
            pulled: Default::default(),
        }
    }

    /// Begins to connect to all to whom nobody has yet, and keeps at it until they are no members or the node stops.
    /// Their hints are delivered meanwhile. Returns them.
    pub(crate) fn start(node: &Arc<Node>) -> Vec<Arc<Peer>> {
        let mut begun = Vec::new();
        for peer in node.peers.all() {
            if let Some(queue) = peer.waiting.lock().take() {
                tokio::spawn(connection::keep(Arc::clone(node), Arc::clone(&peer), queue));
                let (node, to) = (Arc::clone(node), peer.node);
                let deliver = async move { hints::deliver(&*node, to).await };
                tokio::spawn(peer.ended.clone().run_until_cancelled_owned(deliver));
                begun.push(Arc::clone(&peer));
            }
        }
        begun
    }

    /// One of them.
    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.by_node.load().get(&node).cloned()
    }

    /// All of them.
    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        self.by_node.load().values().cloned().collect()
    }

    /// Whether one of them answers.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.by_node.load().get(&node).is_some_and(|peer| peer.is_up())
    }

    /// See [`failure_detector::round_trip`].
    pub(crate) fn rtt_micros(&self, homes: &PreferenceList) -> u64 {
        let by_node = self.by_node.load();
        let peers = homes.iter().filter_map(|node| by_node.get(&node)).filter(|peer| peer.is_up());
        failure_detector::round_trip(peers.map(|peer| peer.rtt_micros()))
    }

    /// `homes` in the order in which to ask them: `me` first, then by how fast they answered last.
    pub(crate) fn preferred(&self, me: NodeId, homes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        let by_node = self.by_node.load();
        let mut order: Vec<NodeId> = homes.into_iter().collect();
        order.sort_by_key(|node| failure_detector::distance(by_node.get(node).map(|peer| peer.rtt_micros())));
        debug_assert!(!order.contains(&me) || order.first() == Some(&me), "this node has no distance to itself");
        order
    }
}
