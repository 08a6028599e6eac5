//! Simulates bootstrap: a node with an empty data directory founds a cluster, joins one or is rebuilt, as
//! [`quorate_protocol::membership::bootstrap`] decides.
//!
//! A round of peer requests takes no time here: each node that runs and is not cut off answers, unless the answer is
//! lost. The request for admission goes to a member's own tasks, and a later round fetches the answer. Now and then the
//! process dies before it makes its directory, or the lost disk turns up again for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;

use quorate_protocol::ProtocolVersion;
use quorate_protocol::membership::bootstrap;
use quorate_protocol::membership::bootstrap::{Calls, Presence, Step};
use quorate_protocol::membership::layout::{Layout, Membership};
use quorate_ring::{Member, NodeId, RingSpec};

use super::{Event, World, site};
use crate::by_node::ByNode;
use crate::driver::{EPOCH, Node, State};
use crate::judge::Violation;
use crate::message::Address;

/// Longest pause between two rounds of questions, in microseconds.
const ASK_WITHIN: u64 = 600_000;

/// How many of 1,000 answers are lost during the chaos.
const LOST_PERMILLE: u32 = 100;

/// How many of 1,000 admitted processes die before they make their directory.
const DIES_PERMILLE: u32 = 200;

/// A node without a data directory.
#[derive(Debug, Default)]
pub(super) struct Empty {
    /// The random number that identifies the node's process.
    claim: u64,
    /// The member that the node has asked for admission, and the number of that request.
    asked: Option<(NodeId, u64)>,
    /// The node as it was before it lost its disk.
    pub(super) before: Option<Box<Node>>,
    /// Whether the node runs on the lost disk at present.
    is_back: bool,
}

impl World {
    /// The node has no data directory from now on, and no process.
    pub(super) fn empty(&mut self, node: NodeId) {
        let blank = self.made(node, Arc::clone(&self.layouts[&EPOCH]));
        let before = std::mem::replace(self.node(node), blank);
        let has_served = before.identity().boot.0 > 0;
        self.empty.insert(node, Empty { before: has_served.then(|| Box::new(before)), ..Empty::default() });
    }

    /// The node with a new data directory.
    fn made(&mut self, id: NodeId, layout: Arc<Layout>) -> Node {
        let run = quorate_protocol::membership::incarnation::IncarnationId(self.chance(id).next());
        let Node { clock, compares, skew_ms, .. } = *self.nodes[&id];
        let mut node = Node::new(id, clock, run, ByNode::default(), layout, (compares, self.options.core));
        node.skew_ms = skew_ms;
        node
    }

    /// Starts the process of a node that has no data directory.
    pub(super) fn start_empty(&mut self, node: NodeId) {
        let claim = self.chance(node).next();
        let empty = self.empty.get_mut(&node).expect("it is empty");
        (empty.claim, empty.asked) = (claim, None);
        self.node(node).state = State::Empty;
        self.ask_again(node, claim);
    }

    fn ask_again(&mut self, node: NodeId, claim: u64) {
        let pause = self.chance(node).below(ASK_WITHIN);
        self.schedule(self.now.after(pause), Event::Bootstrap { node, claim });
    }

    /// Whether one more node may be without a directory now. No more than a minority of any key's replicas ever is.
    pub(super) fn may_lose(&self, node: NodeId) -> bool {
        let layout = self.layout();
        let is_new = |it: &Node| it.state != State::Outside && !it.disk.durable().node.own.vouched;
        // Until a node has heard that it is refilled, it casts no vote and is not ready.
        let is_refilling = |it: &Node| layout.is_refilling(it.id) || it.layout().is_refilling(it.id);
        let is_out = |it: &&Node| it.has_lost || is_new(it) || is_refilling(it) || layout.is_given_up(it.id);
        let counts = |it: &&Node| layout.members().contains_key(&it.id) || self.empty.contains_key(&it.id);
        let members = self.nodes.values().map(Box::as_ref).filter(counts);
        // A lost disk that has turned up is lost again soon.
        let out = members.filter(|it| is_out(it) || self.empty.contains_key(&it.id)).count();
        !self.empty.contains_key(&node) && out < usize::from(self.options.replicas / 2)
    }

    /// Runs one bootstrap round of a process that has no data directory.
    pub(super) fn bootstrap(&mut self, node: NodeId, claim: u64) {
        let Some(empty) = self.empty.get_mut(&node).filter(|empty| empty.claim == claim) else { return };
        if std::mem::take(&mut empty.is_back) {
            self.trace.say(self.now, format_args!("{node} loses the disk that had turned up"));
            self.crash(node);
            self.empty(node);
            return self.start_empty(node);
        }
        let asked = empty.asked;
        if self.state(node) != State::Empty {
            return;
        }
        let asked = asked.filter(|(member, _)| self.reaches(node, *member));
        match asked.map(|(member, request)| self.nodes[&member].admission(request)) {
            Some(Poll::Pending) => return self.ask_again(node, claim),
            Some(Poll::Ready(Some(layout))) if layout.admits(node, claim) => return self.admitted(node, layout),
            Some(Poll::Ready(_)) | None => self.empty.get_mut(&node).expect("it is empty").asked = None,
        }
        let first = self.layouts[&EPOCH].founded_at(ProtocolVersion::NEWEST);
        let listed = first.others(node).into_iter();
        let answers: BTreeMap<_, _> = listed.filter_map(|peer| Some((peer, self.presence(peer, node)?))).collect();
        let is_founder = first.members().contains_key(&node);
        self.check_outgrown_configuration(node);
        let members = match bootstrap::step(&first, node, &answers, self.calls(node, &first), self.options.core) {
            Step::Found(first) if is_founder => return self.found(node, *first),
            Step::Ask(members) if self.layout().epoch() == EPOCH => members,
            // The founders may all have left. A node's configuration then names others.
            _ => self.layout().others(node).into_iter().filter(|_| self.has_served()).collect(),
        };
        self.ask_for_admission(node, claim, &members);
        self.ask_again(node, claim);
    }

    /// Returns the nodes that dial `node`, which has no data directory, as their peer.
    fn callers(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let dials = move |it: &Node| it.state == State::Running && it.layout().others(it.id).contains(&node);
        let callers = self.nodes.values().filter(move |it| dials(it)).map(|it| it.id);
        callers.filter(move |caller| !self.network.is_cut(Address::Node(*caller), Address::Node(node)))
    }

    /// The operator is careless, and tells every empty node to found a cluster.
    fn calls(&self, node: NodeId, first: &Layout) -> Calls {
        let mut calls = Calls { has_listened: true, is_told: true, unlisted: None };
        self.callers(node).for_each(|caller| calls.hear(first, caller));
        calls
    }

    /// Checks that a node that a member calls would found no cluster, even if its configuration listed only itself.
    fn check_outgrown_configuration(&mut self, node: NodeId) {
        let ring = RingSpec::new(EPOCH, self.layout().partitions(), vec![Member::new(node)]);
        let alone = Layout::found(ring, [], []).expect("one node is a ring");
        let step = bootstrap::step(&alone, node, &BTreeMap::new(), self.calls(node, &alone), self.options.core);
        if matches!(step, Step::Found(_)) && self.callers(node).next().is_some() {
            self.census.violations.push(Violation::new("founded-twice", format!("{node} would found a cluster alone")));
        }
    }

    fn ask_for_admission(&mut self, node: NodeId, claim: u64, members: &[NodeId]) {
        let Some(member) = (!members.is_empty()).then(|| self.chance(node).pick(members)) else { return };
        if self.state(member) != State::Running || !self.reaches(node, member) {
            return;
        }
        let change = bootstrap::request(self.nodes[&member].layout(), node, site(Membership::Stays), claim);
        if change.since() <= self.nodes[&member].binary() {
            let request = claim ^ self.now.0;
            self.with_node(member, |member, _| member.admit(change, request));
            self.empty.get_mut(&node).expect("it is empty").asked = Some((member, request));
        }
    }

    fn admitted(&mut self, node: NodeId, layout: Arc<Layout>) {
        if self.workload.is_none() || !self.chance(node).chance(DIES_PERMILLE) {
            self.trace.say(self.now, format_args!("{node} is admitted in generation {}", layout.generation(node)));
            return self.make_directory(node, layout);
        }
        self.trace.say(self.now, format_args!("{node} is admitted, and dies before it has a directory"));
        let empty = self.empty.get_mut(&node).expect("it is empty");
        let Some(before) = empty.before.take() else { return self.start_empty(node) };
        empty.is_back = true;
        let claim = empty.claim;
        self.trace.say(self.now, format_args!("{node} starts on the disk that it had lost"));
        *self.node(node) = *before;
        self.node(node).disk.is_full = false;
        self.node(node).disk.is_at_reserve = false;
        self.node(node).installed = ProtocolVersion::NEWEST;
        self.with_node(node, Node::start);
        let stays = self.chance(node).below(5 * ASK_WITHIN);
        self.schedule(self.now.after(stays), Event::Bootstrap { node, claim });
    }

    fn found(&mut self, node: NodeId, first: Layout) {
        self.trace.say(self.now, format_args!("{node} founds a cluster"));
        let has_met = |other: &Node| other.disk.durable().node.known.get(&node).is_some();
        let had_directory = self.empty[&node].before.is_some() && self.nodes.values().any(|other| has_met(other));
        if had_directory || first != *self.layouts[&EPOCH] {
            self.census.violations.push(Violation::new("founded-twice", format!("{node} founds a second cluster")));
        }
        self.make_directory(node, Arc::new(first));
    }

    fn make_directory(&mut self, node: NodeId, layout: Arc<Layout>) {
        self.empty.remove(&node);
        *self.node(node) = self.made(node, layout);
        self.with_node(node, Node::start);
    }

    /// Whether the cluster was founded and has served.
    fn has_served(&self) -> bool {
        self.nodes.values().any(|node| node.disk.durable().node.own.vouched)
    }

    /// Returns the answer of `peer` to a node with an empty data directory.
    fn presence(&mut self, peer: NodeId, asker: NodeId) -> Option<Presence> {
        let first = self.layouts[&EPOCH].founded_at(ProtocolVersion::NEWEST);
        let is_reached = self.reaches(asker, peer);
        match self.state(peer) {
            State::Empty if is_reached => Some(Presence::empty(&first)),
            State::Running if is_reached => Some(self.nodes[&peer].presence(asker)),
            _ => None,
        }
    }

    fn reaches(&mut self, from: NodeId, to: NodeId) -> bool {
        let (here, there) = (Address::Node(from), Address::Node(to));
        let is_lost = self.workload.is_some() && self.chance(from).chance(LOST_PERMILLE);
        !is_lost && !self.network.is_cut(here, there) && !self.network.is_cut(there, here)
    }
}
