//! The simulated network: decides which messages arrive, when, and how often.
//!
//! Every message has its own delay, so messages overtake each other whenever delays differ. Calls of clients, and calls
//! that nodes forward, arrive once or not at all, as over a connection; messages between replicas may also arrive
//! twice.
//!
//! Every link draws from a random stream of its own: removing a client or a node does not affect messages between the
//! others.
//!
//! A message that is too long for a frame does not arrive, however often it is sent.
//!
//! A *held* link keeps the messages that are sent on it until they are delivered explicitly. Heartbeats pass a held
//! link, so its two ends still consider each other up.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::Tick;
use quorate_ring::{NodeId, Region};
use smallvec::SmallVec;

use crate::fault::{Episode, FaultKind};
use crate::message::{Address, Message, Payload};
use crate::options::{NetworkOptions, Options};
use crate::random::Random;

/// The network between nodes and clients.
#[derive(Debug)]
pub(crate) struct Network {
    options: NetworkOptions,
    /// The random stream of each link, by sender and then by receiver: the nodes first, then the clients.
    links: Vec<Vec<Random>>,
    nodes: usize,
    /// Pairs of nodes in which the second does not hear the first, by the episode that cut them off.
    cut: BTreeMap<Episode, BTreeSet<(NodeId, NodeId)>>,
    /// Nodes that dial the others, and that nobody can dial.
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// Added delay of every message from and to a node, in microseconds.
    slow: BTreeMap<NodeId, u64>,
    /// The messages that each held link keeps, in the order in which they were sent.
    held: BTreeMap<(Address, Address), Vec<Message>>,
    /// The number of messages that each kind of fault has affected.
    pub(crate) struck: BTreeMap<FaultKind, u64>,
    /// The region of each node, if the run has regions.
    regions: Vec<Region>,
    /// The extra delay of a message between two regions.
    far_micros: u64,
}

/// The arrival times of the copies of a message. Empty if the message is lost.
pub(crate) type Arrivals = SmallVec<Tick, 2>;

impl Network {
    pub(crate) fn new(options: &Options) -> Self {
        let nodes = (1..=u64::from(options.nodes)).map(|node| Address::Node(NodeId(node)));
        let everybody: Vec<Address> = nodes.chain((1..=options.clients + 2).map(Address::Client)).collect();
        let links = |from| everybody.iter().map(|to| options.random_of("network", link(from, *to))).collect();

        Self {
            options: options.network,
            links: everybody.iter().copied().map(links).collect(),
            nodes: options.nodes.into(),
            cut: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            slow: BTreeMap::new(),
            held: BTreeMap::new(),
            struck: BTreeMap::new(),
            regions: (1..=options.nodes.into())
                .filter(|_| options.has_regions())
                .map(|it| options.region(it))
                .collect(),
            far_micros: options.far_micros(),
        }
    }

    /// Makes a link keep all messages that are sent from now on.
    pub(crate) fn hold(&mut self, from: Address, to: Address) {
        self.held.entry((from, to)).or_default();
    }

    /// Stops holding a link, and returns the messages that the link has kept.
    pub(crate) fn release(&mut self, from: Address, to: Address) -> Option<Vec<Message>> {
        self.held.remove(&(from, to))
    }

    /// Keeps a message if its link is held; true if so.
    pub(crate) fn keep(&mut self, message: &Message) -> bool {
        let link = self
            .held
            .get_mut(&(message.from, message.to))
            .filter(|_| !matches!(message.payload, Payload::Heartbeat { .. }));
        let Some(kept) = link else { return false };
        kept.push(message.clone());
        true
    }

    pub(crate) fn cut(&mut self, episode: Episode, from: NodeId, to: NodeId) {
        self.cut.entry(episode).or_default().insert((from, to));
    }

    pub(crate) fn partition(&mut self, episode: Episode, nodes: &[NodeId], groups: &[BTreeSet<NodeId>]) {
        for from in nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                if !groups.iter().any(|group| group.contains(from) && group.contains(to)) {
                    self.cut(episode, *from, *to);
                }
            }
        }
    }

    /// Restores the links that an episode has cut. Returns false if the episode has cut none.
    pub(crate) fn mend(&mut self, episode: Episode) -> bool {
        self.cut.remove(&episode).is_some()
    }

    pub(crate) fn slow(&mut self, node: NodeId, micros: u64) {
        self.slow.insert(node, micros);
    }

    /// Ends all network faults.
    pub(crate) fn calm(&mut self) {
        self.cut.clear();
        self.unreachable.clear();
        self.slow.clear();
        let calm = NetworkOptions { loss_permille: 0, duplicate_permille: 0, tail_permille: 0, ..self.options };
        self.options = calm;
    }

    /// Ends the random loss of messages. Cuts and all other faults stay.
    pub(crate) fn stop_losing(&mut self) {
        self.options.loss_permille = 0;
    }

    pub(crate) fn is_cut(&self, from: Address, to: Address) -> bool {
        match (from, to) {
            (Address::Node(from), Address::Node(to)) => self.cut.values().any(|cut| cut.contains(&(from, to))),
            (Address::Client(_), _) | (_, Address::Client(_)) => false,
        }
    }

    /// Decides whether and when a message arrives.
    pub(crate) fn carry(&mut self, now: Tick, message: &mut Message) -> Arrivals {
        if let (Address::Node(from), Payload::Heartbeat { hears_you, .. }) = (message.from, &mut message.payload) {
            // This stands for the answer to a ping, on a connection that the receiver has dialled.
            *hears_you &= !self.unreachable.contains(&from);
        }
        let added = self.added(message.from) + self.added(message.to);
        let options = self.options;
        let [from, to] = [message.from, message.to].map(|address| match address {
            Address::Node(node) => usize::try_from(node.0).expect("few nodes") - 1,
            Address::Client(client) => self.nodes + usize::from(client) - 1,
        });
        let is_far = self.regions.get(from).zip(self.regions.get(to)).is_some_and(|(one, other)| one != other);
        let added = added + if is_far { self.far_micros } else { 0 };
        let random = &mut self.links[from][to];
        // The same numbers are drawn for every message, so that one result does not change all later ones.
        let draws = [random.below(1000), random.below(1000), random.below(1000)];
        let mut delay = || random.between(options.delay_micros_min, options.delay_micros_max) + added;
        let delays = [delay(), delay()];
        let tail = random.below(options.tail_micros.max(1));
        let hits = |draw: u64, permille: u32| draw < u64::from(permille);
        if self.is_cut(message.from, message.to) || message.payload.bytes() > options.answer_bytes_max {
            return Arrivals::new();
        }
        if hits(draws[0], self.options.loss_permille) {
            self.strike(FaultKind::Loss);
            return Arrivals::new();
        }
        let mut first = delays[0];
        if hits(draws[1], self.options.tail_permille) {
            self.strike(FaultKind::Delay);
            first += tail;
        }
        let mut arrivals = Arrivals::from([now.after(first)]);
        let is_once = message.payload.is_sent_once();
        if hits(draws[2], self.options.duplicate_permille) && !is_once {
            self.strike(FaultKind::Duplicate);
            arrivals.push(now.after(delays[1]));
        }
        arrivals
    }

    /// How much longer messages from and to somebody take.
    fn added(&self, address: Address) -> u64 {
        match address {
            Address::Node(node) => self.slow.get(&node).copied().unwrap_or(0),
            Address::Client(_) => 0,
        }
    }

    fn strike(&mut self, kind: FaultKind) {
        *self.struck.entry(kind).or_default() += 1;
    }
}

/// The number of a link.
fn link(from: Address, to: Address) -> u64 {
    number(from) << 32 | number(to)
}

/// Tells nodes and clients apart, as streams are numbered.
fn number(address: Address) -> u64 {
    match address {
        Address::Node(node) => node.0,
        Address::Client(client) => 1 << 16 | u64::from(client),
    }
}
