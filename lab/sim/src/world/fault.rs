//! Fault injection: how each fault takes effect in the simulated world, and how it ends.
//!
//! **Rules.**
//! - *Upon a fault*: inject it and count it. Do nothing if it is impossible now, such as the crash of a dead process.
//! - *Upon a process's death, or a reset of its connections*: most of its peers and clients are told at once. The
//!   others notice only the silence.
//! - *Upon the loss of a disk*: note the operations that only that disk held. The checker decides whether their levels
//!   allow the loss.
//! - *Upon the end of an episode*: end the faults that began in that episode, unless another episode keeps them active.
//! - *Upon the heal*: end all faults for good, set all clocks right, and start every process that can start.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_anti_entropy::Hint;
use quorate_protocol::Dot;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_ring::NodeId;

use super::{CrashPoint, Event, World};
use crate::disk::Image;
use crate::driver::{Node, State};
use crate::fault::{Episode, Fault, FaultKind, Strike};
use crate::message::{Address, Key, Message, Payload};
use crate::options::Traffic;
use crate::random::Random;
use crate::recorder::Index;

/// Broken connections of 1000 that the other end hears of; the others are silent.
const HEARD_PERMILLE: u32 = 700;

/// Longest pause of a process whose connections broke upon a write, in microseconds.
const SHAKEN_MICROS_MAX: u64 = 400_000;

/// The time within which a resumed process has read the messages that arrived during its pause, in microseconds.
const CATCH_UP_MICROS: u64 = 50_000;

impl World {
    /// The random stream for a node's faults.
    pub(super) fn chance(&mut self, node: NodeId) -> &mut Random {
        self.fault_random.value_mut(&node).expect("nodes stay")
    }

    /// Injects a fault of an episode and notes it in the trace, if the fault is possible now. A fault that another
    /// episode still keeps active does not end.
    pub(crate) fn strike(&mut self, kind: FaultKind, strike: &Strike) {
        let Strike { episode, fault } = strike;
        if let Some((active_fault, begins)) = fault.active_fault() {
            let keepers = self.active_faults.entry(active_fault).or_default();
            let was_kept = if begins { keepers.insert(*episode) } else { keepers.remove(episode) };
            if !begins && (!was_kept || !keepers.is_empty()) {
                return;
            }
        }
        if self.inflict(*episode, fault) {
            self.trace.say(self.now, format_args!("fault: {fault}"));
            *self.tally.faults.entry(kind).or_default() += 1;
        }
    }

    pub(super) fn state(&self, node: NodeId) -> State {
        self.nodes[&node].state
    }

    pub(crate) fn node(&mut self, node: NodeId) -> &mut Node {
        self.nodes.value_mut(&node).expect("nodes stay")
    }

    /// Injects a fault. Returns false if the fault is not possible now.
    pub(crate) fn inflict(&mut self, episode: Episode, fault: &Fault) -> bool {
        match fault {
            Fault::Cut { from, to } => self.network.cut(episode, *from, *to),
            Fault::Partition(groups) => {
                let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
                self.network.partition(episode, &nodes, groups);
            }
            Fault::Isolate { node, client } => {
                if !(1..=self.options.clients).contains(client) {
                    return false;
                }
                let (alone, others) = self.nodes.keys().partition(|other| *other == node);
                let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
                self.network.partition(episode, &nodes, &[alone, others]);
                self.isolated.insert(*client, (episode, *node));
            }
            Fault::Mend => {
                self.isolated.retain(|_, (began, _)| *began != episode);
                return self.network.mend(episode);
            }
            Fault::Slow { node, micros } => self.network.slow(*node, *micros),
            Fault::Jump { node, ms } => self.node(*node).skew_ms += ms,
            Fault::JumpOfClient { client, ms } => {
                if !(1..=self.options.clients).contains(client) {
                    return false;
                }
                self.clients.get_mut(client).expect("clients stay").skew_ms += ms;
            }
            Fault::DiskFull(node, is_full) => self.fill_disk(episode, *node, *is_full),
            Fault::EpochLag(node, lags) => self.node(*node).lags = *lags,
            Fault::Overload(node, is_overloaded) => self.node(*node).is_overloaded = *is_overloaded,
            Fault::Crash(node) => return self.crash(*node),
            Fault::CrashOnWrite(node) => {
                self.crash_points.insert(*node, (episode, CrashPoint::Write));
            }
            Fault::CrashOnProposal(node) => {
                self.crash_points.insert(*node, (episode, CrashPoint::Proposal));
            }
            Fault::Reset(node) => return self.reset(*node),
            Fault::ResetOnWrite(node) => {
                self.shaky.insert(*node, episode);
            }
            Fault::Stop(node) => return self.stop(*node),
            Fault::Start(node) => return self.start(*node),
            Fault::Pause(node) => {
                if self.state(*node) != State::Running {
                    return false;
                }
                self.node(*node).state = State::Paused;
            }
            Fault::Resume(node) => return self.resume(*node),
            Fault::FlipBits(node) => return self.flip_bits(*node),
            Fault::LoseDisk(node) => return self.lose_disk(*node),
            Fault::CopyDisk(node) => return self.copy_disk(*node),
            Fault::RestoreDisk(node) => return self.restore_disk(*node, true),
            Fault::RollBack(node) => return self.restore_disk(*node, false),
        }
        true
    }

    fn is_alive(&self, node: NodeId) -> bool {
        matches!(self.state(node), State::Running | State::Paused)
    }

    pub(super) fn crash(&mut self, node: NodeId) -> bool {
        if !self.is_alive(node) {
            return false;
        }
        let (nodes, random) = (&mut self.nodes, self.fault_random.value_mut(&node).expect("nodes stay"));
        let lost = nodes.value_mut(&node).expect("nodes stay").crash(random);
        self.tally.lost_changes += lost as u64;
        if lost > 0 {
            self.excuse_unsynced();
        }
        self.break_connections(node);
        true
    }

    fn reset(&mut self, node: NodeId) -> bool {
        if !self.is_alive(node) {
            return false;
        }
        self.tell_that_connections_broke(node);
        true
    }

    /// Breaks all connections of a node after an eventual write has arrived, and before the process has handled the
    /// write.
    pub(super) fn shake(&mut self, node: NodeId, message: Box<Message>) {
        let Some(episode) = self.shaky.remove(&node) else { return };
        self.trace.say(self.now, &message);
        self.hold(node, Event::Arrive(message));
        for fault in [Fault::Pause(node), Fault::Reset(node)] {
            self.strike(FaultKind::Reset, &Strike { episode, fault });
        }
        let wait = self.chance(node).below(SHAKEN_MICROS_MAX);
        self.plan(self.now.after(wait), FaultKind::Reset, Strike { episode, fault: Fault::Resume(node) });
    }

    fn stop(&mut self, node: NodeId) -> bool {
        if self.state(node) != State::Running {
            return false;
        }
        self.with_node(node, Node::stop);
        self.excuse_unsynced();
        self.break_connections(node);
        true
    }

    /// Breaks the connections of a dead process. Their other ends may hear of the break.
    fn break_connections(&mut self, node: NodeId) {
        self.held.remove(&node);
        self.tell_that_connections_broke(node);
    }

    /// Tells some of a node's clients and peers at once that their connections broke. The others notice later, by the
    /// silence.
    fn tell_that_connections_broke(&mut self, node: NodeId) {
        for (client, call) in self.calls.remove(&node).unwrap_or_default() {
            if self.chance(node).chance(HEARD_PERMILLE) {
                let (from, to) = (Address::Node(node), Address::Client(client));
                self.post(Message { from, to, sender: None, payload: Payload::CallLost { call } });
            }
        }
        for peer in self.nodes.keys().copied().filter(|peer| *peer != node).collect::<Vec<_>>() {
            if self.chance(node).chance(HEARD_PERMILLE) {
                let sender = Some(self.nodes[&node].introduction(peer));
                self.post(Message {
                    from: Address::Node(node),
                    to: Address::Node(peer),
                    sender,
                    payload: Payload::Broken,
                });
            }
        }
    }

    pub(super) fn start(&mut self, node: NodeId) -> bool {
        // A start is written down before anything else.
        self.crash_points.remove(&node);
        if self.state(node) != State::Dead || self.nodes[&node].disk.is_full {
            return false;
        }
        if self.empty.contains_key(&node) {
            self.start_empty(node);
        } else {
            self.with_node(node, Node::start);
            self.judge_versions(&Arc::clone(self.layout()));
        }
        true
    }

    fn resume(&mut self, node: NodeId) -> bool {
        if self.state(node) != State::Paused {
            return false;
        }
        self.node(node).state = State::Running;
        // The resumed process serves its connections in any order.
        let mut waits = BTreeMap::new();
        for event in self.held.remove(&node).unwrap_or_default() {
            let wait = match &event {
                Event::Arrive(message) => {
                    *waits.entry(message.from).or_insert_with(|| self.chance(node).below(CATCH_UP_MICROS))
                }
                _ => 0,
            };
            self.schedule(self.now.after(wait), event);
        }
        true
    }

    /// Fills a node's disk, or frees it. In every third episode the reserve is left; in the others, another program has
    /// taken the reserve too.
    fn fill_disk(&mut self, episode: Episode, node: NodeId, is_full: bool) {
        let has_reserve = !self.options.is_scripted && episode.0.is_multiple_of(3);
        let disk = &mut self.node(node).disk;
        (disk.is_full, disk.is_at_reserve) = (is_full && !has_reserve, is_full && has_reserve);
    }

    fn flip_bits(&mut self, node: NodeId) -> bool {
        if !self.crash(node) {
            return false;
        }
        self.lose(node);
        self.node(node).state = State::Damaged;
        true
    }

    fn lose_disk(&mut self, node: NodeId) -> bool {
        let bootstraps = self.options.traffic == Traffic::Upgrade;
        if (bootstraps && !self.may_lose(node)) || !self.crash(node) {
            return false;
        }
        self.lose(node);
        if bootstraps {
            // A rebuilt node has all its copies again: only nodes that are out at the same time excuse a loss.
            self.recorder.disks_lost = self.recorder.disks_lost.min((self.options.replicas / 2).into());
            self.empty(node);
            self.node(node).has_lost = true;
            return true;
        }
        let known = self.nodes[&node].disk.durable().node.known.clone();
        let fresh = IncarnationId(self.chance(node).next());
        let Node { clock, compares, .. } = *self.nodes[&node];
        let (_, layout) = self.layouts.first_key_value().expect("there is a first one");
        let layout = Arc::clone(layout);
        *self.node(node) = Node::new(node, clock, fresh, known, layout, (compares, self.options.core));
        self.node(node).has_lost = true;
        true
    }

    /// Stops for good a node that has left. All data that the node held as a replica must be elsewhere by now.
    pub(super) fn retire(&mut self, node: NodeId) {
        self.crash(node);
        self.empty.remove(&node);
        self.node(node).state = State::Outside;
    }

    /// Makes a copy of a node's disk, as its file system or a cloud can while the node runs.
    fn copy_disk(&mut self, node: NodeId) -> bool {
        let copy = self.nodes[&node].disk.copy(self.options.core);
        self.copies.insert(node, copy);
        true
    }

    /// Kills a process, and replaces its disk with the earlier copy. Does nothing if no peer was told of any write
    /// since the copy, because then nobody can detect the restore: see [`quorate_protocol::membership::incarnation`].
    ///
    /// Unless the node notices the restore itself, every peer must be able to detect it, because the peers that cannot
    /// might be a majority.
    fn restore_disk(&mut self, node: NodeId, is_noticed: bool) -> bool {
        let Some(mut copy) = self.copies.remove(&node) else { return false };
        let told = |peer: &Node| {
            peer.disk.durable().node.known.get(&node).is_some_and(|known| known.position > copy.position())
        };
        let all_can_tell = self.nodes.values().all(|it| it.id == node || it.state == State::Outside || told(it));
        let is_found =
            self.nodes.values().any(|it| told(it)) && (is_noticed || all_can_tell || self.options.is_scripted);
        if !self.is_alive(node) || !is_found || !self.crash(node) {
            return false;
        }
        self.lose(node);
        if is_noticed {
            copy.mark_as_copy();
        }
        self.node(node).disk = copy;
        true
    }

    /// Records that the data that only this node held is gone, so that the checkers blame nobody for missing it.
    pub(super) fn lose(&mut self, node: NodeId) {
        self.node(node).has_lost = true;
        let others: Vec<&Image> = self
            .nodes
            .values()
            .filter(|other| other.id != node && !other.has_lost)
            .map(|other| other.disk.durable())
            .collect();
        let lost = self.held_by_none(&others, |_| true);
        self.recorder.lost.extend(lost);
        self.recorder.disks_lost += 1;
        // A rebuilt node must not vote without its promises: only a new layout releases the node from those promises.
        if self.options.traffic != Traffic::Upgrade {
            self.census.forget(node);
        }
    }

    /// Records that the versions of a key that only this node held are gone.
    pub(super) fn excuse_lost(&mut self, node: NodeId, key: Key) {
        let others: Vec<&Image> =
            self.nodes.values().filter(|other| other.id != node).map(|other| other.disk.durable()).collect();
        let lost = self.held_by_none(&others, |of| of == key);
        // No other disk is lost in this kind of run.
        self.recorder.disks_lost = 1;
        self.recorder.lost.extend(lost);
    }

    /// Records that writes that were acknowledged from memory may be gone with a crashed process.
    fn excuse_unsynced(&mut self) {
        let images: Vec<&Image> = self.nodes.values().map(|node| node.disk.current()).collect();
        let lost = self.held_by_none(&images, |key| !self.options.syncs_weak(key));
        self.recorder.lost.extend(lost);
    }

    /// Returns the operations with a version that none of the disks in `images` holds.
    fn held_by_none(&self, images: &[&Image], of: impl Fn(Key) -> bool) -> Vec<Index> {
        let holds = |image: &Image, key: Key, dot: Dot| {
            let in_record = image.purged.covers(dot)
                || image.records.get(&key).is_some_and(|record| {
                    let accepted = record.paxos.accepted.as_ref();
                    record.eventual.context().covers(dot)
                        || accepted.is_some_and(|accepted| accepted.state.siblings.context().covers(dot))
                });
            // Any other hint may expire before it is delivered, and nobody takes one for a node that lost its disk.
            let stays = |target: &NodeId, hint: &Hint| hint.only_copy && !self.nodes[target].has_lost;
            let mut of_key = image.hints.iter().filter(|(_, hint)| hint.key.as_ref() == [key.0]);
            in_record || of_key.any(|((target, _), hint)| stays(target, hint) && hint.delta.context().covers(dot))
        };
        let dots = self.recorder.dots.iter().filter(|(key, _)| of(**key));
        let dots = dots.flat_map(|(key, dots)| dots.iter().map(|given| (*key, given)));
        dots.filter(|(key, given)| !images.iter().any(|image| holds(image, *key, given.dot)))
            .filter_map(|(_, given)| given.index)
            .collect()
    }

    /// Ends everything that is wrong, for good, and starts every process that can start.
    pub(crate) fn heal(&mut self) {
        self.queue.retain(|event| !matches!(event, Event::Fault(..) | Event::Upgrade(_)));
        self.crash_points.clear();
        self.shaky.clear();
        self.isolated.clear();
        self.active_faults.clear();
        self.network.calm();
        self.nodes.values_mut().for_each(|node| node.skew_ms = 0);
        self.clients.values_mut().for_each(|client| client.skew_ms = 0);
        self.trace.say(self.now, "heal");
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            for fault in [
                Fault::DiskFull(node, false),
                Fault::EpochLag(node, false),
                Fault::Overload(node, false),
                Fault::Resume(node),
            ] {
                self.inflict(Episode::default(), &fault);
            }
            if self.nodes[&node].is_stopping() {
                self.stop(node);
            }
            self.start(node);
        }
        for (kind, count) in std::mem::take(&mut self.network.struck) {
            *self.tally.faults.entry(kind).or_default() += count;
        }
    }
}
