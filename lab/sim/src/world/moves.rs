//! Moves of keys during a run: who asks for a move, and which layouts there have been.
//!
//! Nodes agree on the next layout through their Paxos register, see `quorate_protocol::membership::register`. This
//! module only checks that the nodes agree.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use quorate_protocol::ProtocolVersion;
use quorate_protocol::Tick;
use quorate_protocol::membership::layout::{Layout, LayoutChange, Membership, Placed};
use quorate_protocol::membership::register;
use quorate_protocol::paxos::PaxosState;
use quorate_ring::{NodeId, PreferenceList};

use super::{Event, World, regions, site};
use crate::driver::{Node, State};
use crate::fault::FaultKind;
use crate::judge::Violation;
use crate::message::Key;
use crate::options::{Options, Traffic};
use crate::random::Random;

/// The longest delay from a change of members until the node concerned is started or stopped, in microseconds.
const OPERATOR_MICROS_MAX: u64 = 2_000_000;

/// The most moves in a run.
const MOVES_MAX: u64 = 80;

/// How many of 1,000 moves are aborted when another move is asked for before they have finished.
const ABORT_PERMILLE: u32 = 250;

/// Faults after which a node comes back with another disk, or never.
pub(super) const LOSES_DISKS: [FaultKind; 3] = [FaultKind::FlippedBits, FaultKind::DiskLoss, FaultKind::OldCopy];

/// In how many of 1,000 cases a replica loses its copy of a key, instead of the key moving.
const LOST_PERMILLE: u32 = 200;

/// How many of 1,000 moves leave a key with one copy more or fewer.
const RESIZED_PERMILLE: u32 = 150;

/// How many of 1,000 times two want something at the same moment.
const TWO_AT_A_TIME_PERMILLE: u32 = 500;

/// How many of 1,000 times a node joins or leaves, so that many keys begin to move with one layout.
const WHOLE_NODE_PERMILLE: u32 = 100;

/// This many of 1,000 moves are of the layout register, beside the moves that pick the register by chance.
const REGISTER_PERMILLE: u32 = 100;

impl World {
    /// Draws when keys begin to move.
    pub(crate) fn plan_moves(&mut self, begin: Tick, chaos_micros: u64) {
        let mut random = self.options.random_of("moves", 0);
        for _ in 0..random.between(2, MOVES_MAX) {
            let at = begin.after(random.below(chaos_micros));
            self.schedule(at, Event::Move);
        }
    }

    /// Asks a node to move some key, or to abort the key's move. Sometimes a second node is asked for a different
    /// change at the same time.
    pub(super) fn move_some_keys(&mut self) {
        let mut random = self.options.random_of("move", self.now.0);
        let mut asked: Vec<NodeId> = self.up().collect();
        random.shuffle(&mut asked);
        asked.truncate(1 + usize::from(random.chance(TWO_AT_A_TIME_PERMILLE)));
        for node in asked {
            let layout = Arc::clone(self.nodes[&node].layout());
            let is_operator = self.options.has_ring && !(self.is_lossless() && random.chance(LOST_PERMILLE / 2));
            if is_operator {
                self.operate(node, &mut random);
            } else if let Some(next) = self.next(&layout, &mut random) {
                let copies = |key: Key| key.placed(&next).next.as_ref().map_or(0, PreferenceList::len);
                if !self.options.has_ring
                    && Key::all(&self.options).map(copies).max() > Some(self.options.replicas.into())
                {
                    self.recorder.copy_added.get_or_insert(self.now);
                }
                self.with_node(node, |node, _| node.want(next));
            }
        }
    }

    /// A layout that somebody may want next.
    fn next(&self, layout: &Layout, random: &mut Random) -> Option<Layout> {
        let keys: Vec<Key> = Key::all(&self.options).collect();
        if !self.options.has_ring && random.chance(WHOLE_NODE_PERMILLE) {
            return self.joins_or_leaves(layout, &keys, random);
        }
        let key = if random.chance(REGISTER_PERMILLE) { Key::REGISTER } else { random.pick(&keys) };
        let Placed { homes, next, refilling, .. } = key.placed(layout);
        if self.is_lossless() && (self.options.has_ring || random.chance(LOST_PERMILLE)) {
            // The lost replica drops its record when it learns this layout.
            let lost = random.pick(homes.as_slice());
            // A region of two or three copies survives one loss at a time.
            let may_lose =
                !self.options.has_regions() || (regions::survive_losses(&self.options) && refilling.is_empty());
            return layout.after(|next| may_lose && next.refill(key.group(layout), lost));
        }
        if next.is_some() {
            return layout.after(|next| random.chance(ABORT_PERMILLE) && next.abort(key.group(layout)));
        }
        let to = self.elsewhere(homes, random);
        layout.after(|next| next.begin(key.group(layout), &to))
    }

    /// Returns whether no disk is lost in this run and keys have at least three replicas. Data is gone if one replica
    /// loses its copy and the other's disk is lost too. One of two replicas is no majority.
    fn is_lossless(&self) -> bool {
        self.options.replicas >= 3
            && !matches!(self.options.traffic, Traffic::Upgrade | Traffic::Recovery)
            && !LOSES_DISKS.iter().any(|kind| self.options.faults.contains(kind))
    }

    /// Returns the layout in which one node gives away all the keys that it holds, or takes some of the keys that it
    /// lacks.
    fn joins_or_leaves(&self, layout: &Layout, keys: &[Key], random: &mut Random) -> Option<Layout> {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        let (node, joins) = (random.pick(&nodes), random.chance(500));
        let mut begin = |next: &mut Layout, key: Key| {
            let homes = &key.placed(layout).homes;
            let others: Vec<NodeId> = nodes.iter().copied().filter(|other| !homes.contains(*other)).collect();
            let (goes, comes) = match (joins, homes.contains(node)) {
                (true, false) => (random.pick(homes.as_slice()), node),
                (false, true) if !others.is_empty() => (node, random.pick(&others)),
                _ => return false,
            };
            let to: Vec<NodeId> = homes.iter().map(|home| if home == goes { comes } else { home }).collect();
            next.begin(key.group(layout), &PreferenceList::new(to).expect("nodes are distinct"))
        };
        let resting = keys.iter().filter(|key| key.placed(layout).next.is_none());
        layout.after(|next| resting.filter(|key| begin(next, **key)).count() > 0)
    }

    /// Nodes that can be asked for something.
    pub(super) fn up(&self) -> impl Iterator<Item = NodeId> {
        let is_up = |node: &&Node| node.state == State::Running && node.refusal().is_none();
        self.nodes.values().map(Box::as_ref).filter(is_up).map(|node| node.id)
    }

    /// Draws other replicas for a key, mostly by replacing one node.
    fn elsewhere(&self, homes: &PreferenceList, random: &mut Random) -> PreferenceList {
        let mut nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        random.shuffle(&mut nodes);
        if random.chance(600) {
            let gone = random.pick(homes.as_slice());
            nodes.sort_by_key(|node| (*node == gone, !homes.contains(*node)));
        }
        // A run may lose disks, so a key needs at least as many copies as the run began with.
        let fewer = (homes.len() - 1).max(usize::from(self.options.replicas));
        let other = if random.chance(500) { fewer } else { (homes.len() + 1).min(nodes.len()) };
        nodes.truncate(if random.chance(RESIZED_PERMILLE) { other } else { homes.len() });
        PreferenceList::new(nodes).expect("nodes are distinct")
    }

    /// The newest layout.
    pub(crate) fn layout(&self) -> &Arc<Layout> {
        self.layouts.last_key_value().expect("there is a first one").1
    }

    /// Returns the placement of a key in the newest layout.
    pub(crate) fn placed(&self, key: Key) -> &Placed {
        key.placed(self.layout())
    }

    /// A state of the register was chosen.
    pub(super) fn chosen(&mut self, state: &PaxosState) {
        let Some(layout) = register::layout(state).expect("a layout can be read") else { return };
        self.adopt(layout);
    }

    /// Nodes may act by this layout from now on.
    pub(super) fn adopt(&mut self, layout: Layout) {
        if self.options.traffic == Traffic::Recovery && layout.epoch() < self.layout().epoch() {
            // A recovery has overtaken this layout. A register that has lost its majority may even choose a ring epoch
            // again.
            self.layouts.entry(layout.epoch()).or_insert_with(|| Arc::new(layout));
            return;
        }
        match self.layouts.get(&layout.epoch()) {
            Some(known) if **known == layout => return,
            Some(_) => return self.blame(format_args!("two layouts were chosen for ring epoch {}", layout.epoch().0)),
            None => {}
        }
        let before = Arc::clone(self.layout());
        for key in Key::all(&self.options).filter(|key| key.placed(&layout) != key.placed(&before)) {
            let Placed { homes, next, leaving, refilling, .. } = key.placed(&layout);
            let next = next.as_ref().map_or(String::new(), |next| format!(", moving to {next}"));
            let (leaving, refilling) = (told(", leaving", leaving), told(", refilling", refilling));
            self.trace
                .say(self.now, format_args!("{}: {key} lives at {homes}{next}{leaving}{refilling}", layout.epoch()));
        }
        self.homes = Key::all(&self.options).map(|key| key.placed(&layout).homes.clone()).collect();
        let Options { has_ring, is_scripted, .. } = self.options;
        if (has_ring || is_scripted) && !layout.members().keys().eq(before.members().keys()) {
            let late = || self.options.random_of("operator", self.now.0).below(OPERATOR_MICROS_MAX);
            let late = if is_scripted { OPERATOR_MICROS_MAX / 10 } else { late() };
            self.schedule(self.now.after(late), Event::Members);
        }
        if let Some(node) = self.network.unreachable.iter().find(|node| layout.replica_nodes().contains(node)) {
            let words = format!("keys move to {node}, which no member has reached");
            self.census.violations.push(Violation::new("moved-to-unreached", words));
        }
        self.judge_versions(&layout);
        self.judge_healing(&before, &layout);
        self.layouts.insert(layout.epoch(), Arc::new(layout));
    }

    /// A node goes by a layout from now on, which must have been chosen.
    pub(super) fn acts_by(&mut self, node: NodeId, layout: &Arc<Layout>) {
        self.trace.say(self.now, format_args!("{node} has heard of {}", layout.epoch()));
        self.judge_generation(node, layout);
        if self.options.traffic == Traffic::Upgrade && layout.version() == ProtocolVersion::NEWEST {
            self.recorder.upgraded.entry(node).or_insert(self.now);
        }
        if self.layouts.get(&layout.epoch()) != Some(layout) {
            let epoch = layout.epoch().0;
            self.blame(format_args!("{node} acts by a layout of ring epoch {epoch} that was never chosen"));
        }
    }

    fn blame(&mut self, words: fmt::Arguments<'_>) {
        self.census.violations.push(Violation::new("layouts-diverge", words));
    }

    /// Asks the cluster to agree that lost nodes are gone for good, so that nobody waits for them. Returns false if the
    /// cluster knows that already.
    pub(crate) fn strike_off(&mut self) -> bool {
        if self.options.has_ring {
            self.start_and_stop_nodes();
        }
        let away = self.away();
        let Some(node) = self.up().next() else { return false };
        if self.nodes[&node].layout().is_paused() {
            self.with_node(node, |node, _| node.change_layout(LayoutChange::Pause(false)));
            return true;
        }
        self.ask_for(node, |next| {
            let mut strike = |gone| next.members().contains_key(&gone) && next.set_member(gone, site(Membership::Lost));
            away.into_iter().filter(|gone| strike(*gone)).count() > 0
        })
    }

    /// Somebody asks a node for the next layout. False if that would be no other one.
    pub(crate) fn ask_for(&mut self, node: NodeId, change: impl FnOnce(&mut Layout) -> bool) -> bool {
        let Some(next) = self.nodes[&node].layout().after(change) else { return false };
        self.with_node(node, |node, _| node.want(next));
        true
    }
}

/// Nodes of whom something is said, if there are any.
fn told(what: &str, nodes: &BTreeSet<NodeId>) -> String {
    let nodes: String = nodes.iter().map(|node| format!(" {node}")).collect();
    if nodes.is_empty() { nodes } else { format!("{what}{nodes}") }
}
