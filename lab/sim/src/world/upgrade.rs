//! The operator of the workload `upgrade`: restarts nodes with the new binary and the old one, and finalises.
//!
//! A binary is modelled by the newest protocol version that it speaks. The operator tries the old binary at any time,
//! even too late. A data directory that is marked refuses the old binary, and the node starts with the new one.
//!
//! **Checks.**
//! - No member runs a binary below the cluster version, and no node is sent what its binary does not know.
//! - While nothing else goes wrong, a node that turns ready is used by all its peers.
//! - After the heal, the upgrade is finalised and every node with an empty directory is rebuilt or given up.

use std::sync::Arc;

use quorate_protocol::membership::generation::Generation;
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use quorate_protocol::{ProtocolVersion, Tick};
use quorate_ring::NodeId;

use super::{Event, World};
use crate::driver::{HEARTBEAT_MICROS, Node, State};
use crate::fault::{Episode, Fault, FaultKind, Strike};
use crate::judge::Violation;
use crate::options::Traffic;
use crate::random::Random;

/// Most things that the operator does during the chaos.
const ACTS_MAX: u64 = 40;

/// The longest time from a node's shutdown notice to its stop, and (below) from its stop to its start, in microseconds.
const STOPS_WITHIN: u64 = 200_000;
const STARTS_WITHIN: u64 = 2_000_000;

/// How often the operator looks whether a restarted node is ready, in microseconds.
const PROBE_EVERY: u64 = 50_000;

/// Time to complete the upgrade after the heal, in microseconds.
const COMPLETE_WITHIN: u64 = 120 * HEARTBEAT_MICROS;

/// How long the operator waits then before the next request, in microseconds. Requests at once only compete.
const ASK_EVERY: u64 = 6 * HEARTBEAT_MICROS;

/// The number of the first episode of a restart: above the episodes of all faults.
const EPISODES: u32 = 1 << 20;

/// An action of the operator during an upgrade.
#[derive(Clone, Copy, Debug)]
pub(super) enum Act {
    /// Does an action that is drawn at random.
    Any(u32),
    /// Probes a node's readiness, until the node is ready.
    Probe(NodeId),
}

impl World {
    /// Draws when the operator acts.
    pub(crate) fn plan_upgrade(&mut self, begin: Tick, chaos_micros: u64) {
        let mut random = self.options.random_of("upgrade", 0);
        for number in (0..).take(random.index(ACTS_MAX as usize) + 2) {
            self.schedule(begin.after(random.below(chaos_micros)), Event::Upgrade(Act::Any(number)));
        }
    }

    pub(super) fn act(&mut self, act: Act) {
        let number = match act {
            Act::Any(number) => number,
            Act::Probe(node) => return self.probe(node),
        };
        let (mut random, episode) = (self.options.random_of("act", number.into()), Episode(EPISODES + number));
        let node = random.pick(&self.nodes.keys().copied().collect::<Vec<_>>());
        let old = self.nodes.values().find(|node| node.state == State::Running && !node.speaks_newest());
        match (random.below(10), old.map(|node| node.id)) {
            (0..3, Some(old)) => self.restart(old, ProtocolVersion::NEWEST, episode, &mut random),
            (3, _) => self.restart(node, ProtocolVersion::OLDEST, episode, &mut random),
            _ if self.options.traffic != Traffic::Upgrade => self.finalize(node),
            (4, _) if self.state(node) == State::Outside && self.may_lose(node) => {
                self.empty(node);
                self.inflict(episode, &Fault::Start(node));
            }
            (4 | 5, _) if !self.options.limits.without.contains(&FaultKind::DiskLoss) => {
                let strike = |fault| Strike { episode, fault };
                self.strike(FaultKind::DiskLoss, &strike(Fault::LoseDisk(node)));
                self.plan(self.now.after(random.below(STARTS_WITHIN)), FaultKind::DiskLoss, strike(Fault::Start(node)));
            }
            _ => self.finalize(node),
        }
    }

    /// Stops a node in good order, and starts it with another binary.
    fn restart(&mut self, node: NodeId, binary: ProtocolVersion, episode: Episode, random: &mut Random) {
        if self.state(node) != State::Running || self.nodes[&node].is_stopping() {
            return;
        }
        self.trace.say(self.now, format_args!("{node} is to restart with a binary of version {binary}"));
        self.node(node).installed = binary;
        self.with_node(node, |node, _| node.announce_stop());
        let stops = self.now.after(random.below(STOPS_WITHIN));
        let starts = stops.after(random.below(STARTS_WITHIN));
        self.plan(stops, FaultKind::Restart, Strike { episode, fault: Fault::Stop(node) });
        self.plan(starts, FaultKind::Restart, Strike { episode, fault: Fault::Start(node) });
        self.schedule(starts, Event::Upgrade(Act::Probe(node)));
    }

    fn finalize(&mut self, node: NodeId) {
        if self.up().any(|up| up == node) && self.nodes[&node].speaks_newest() {
            self.trace.say(self.now, format_args!("{node} is asked to finalise"));
            self.with_node(node, |node, _| node.change_layout(LayoutChange::Finalize(ProtocolVersion::NEWEST)));
        }
    }

    /// Checks a node's readiness probe. Under faults a node's knowledge of its peers may be out of date, so the probe
    /// is checked only in runs without faults.
    fn probe(&mut self, node: NodeId) {
        if !self.options.faults.is_empty() || self.state(node) != State::Running {
            return;
        }
        if !self.node(node).is_ready() {
            if self.workload.is_some() {
                self.schedule(self.now.after(PROBE_EVERY), Event::Upgrade(Act::Probe(node)));
            }
            return;
        }
        let ready = &self.nodes[&node];
        let passes_over = |peer: &&Node| ready.has_met(peer) && !peer.is_stopping() && !peer.is_up(node);
        if let Some(peer) = self.nodes.values().map(Box::as_ref).find(passes_over) {
            let words = format!("{node} is ready, and {} is up and does not use it", peer.id);
            self.census.violations.push(Violation::new("ready-too-early", words));
        }
    }

    /// Checks the binaries of the members against a layout that was chosen.
    pub(super) fn judge_versions(&mut self, layout: &Layout) {
        let runs = |node: &NodeId| matches!(self.state(*node), State::Running | State::Paused);
        let too_old =
            layout.members_to_upgrade().filter(runs).find(|node| self.nodes[node].binary() < layout.version());
        if let Some(node) = too_old {
            let words = format!("{node} runs a binary below the cluster version {}", layout.version());
            self.census.violations.push(Violation::new("version-too-new", words));
        }
    }

    /// Checks that a node which acts by a layout has the data directory that the layout names.
    pub(super) fn judge_generation(&mut self, node: NodeId, layout: &Layout) {
        if Generation::of_boot(self.nodes[&node].identity().boot) != layout.generation(node) {
            let words =
                format!("{node} acts by a layout of ring epoch {} that replaces its directory", layout.epoch().0);
            self.census.violations.push(Violation::new("replaced-directory", words));
        }
    }

    /// Completes the upgrade after all faults have healed.
    pub(crate) fn complete_upgrade(&mut self) -> Option<Violation> {
        let end = self.now.after(COMPLETE_WITHIN);
        loop {
            let layout = Arc::clone(self.layout());
            let waits = self.nodes.values().find(|it| it.state == State::Empty).map(|it| it.id);
            let left = match waits {
                _ if layout.version() < ProtocolVersion::NEWEST => "the upgrade is not finalised".to_owned(),
                Some(node) => format!("{node} still has no data directory"),
                None => return None,
            };
            if self.now >= end {
                let words = format!("{} s after the heal {left}", COMPLETE_WITHIN / 1_000_000);
                return Some(Violation::new("not-upgraded", words));
            }
            self.upgrade_all();
            self.run_until(self.now.after(ASK_EVERY));
        }
    }

    /// Restarts the nodes that run the old binary, gives up the nodes that cannot come back, and asks one node to
    /// finalise.
    fn upgrade_all(&mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.node(node).installed = ProtocolVersion::NEWEST;
            if self.state(node) == State::Running && !self.nodes[&node].speaks_newest() {
                self.inflict(Episode::default(), &Fault::Stop(node));
                self.inflict(Episode::default(), &Fault::Start(node));
            }
        }
        let asked: Vec<NodeId> = self.up().collect();
        if !self.strike_off() && !asked.is_empty() && self.layout().version() < ProtocolVersion::NEWEST {
            self.finalize(self.options.random_of("finalize", self.now.0).pick(&asked));
        }
    }
}
