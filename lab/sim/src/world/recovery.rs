//! Disaster recovery: the workload `recovery`.
//!
//! While clients work and keys move, some nodes are lost for good. Once all other members run, the operator does the
//! same as `quorate node recover`: it asks the node with the newest layout to go on without the lost nodes. Other
//! faults continue.
//!
//! **Checks.**
//! - Keys that the command reports with a majority keep every promise, unless all survivors have missed their move.
//! - The other keys are *damaged*. Their replicas must end with every version that the surviving replicas showed, and
//!   reads must show what is written after the recovery. The other checks of histories leave them out.
//! - Every key is served again, and its replicas converge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_checker::history::{Action, History, KeyId, Operation, Outcome};
use quorate_checker::level::Promise;
use quorate_protocol::membership::layout::{Layout, LayoutChange, RECOVERY_JUMP_MIN};
use quorate_protocol::paxos::PaxosState;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::{Actor, Dot, Tick};
use quorate_ring::{NodeId, RingEpoch};

use super::{Event, World};
use crate::driver::State;
use crate::fault::{Episode, Fault, FaultKind, Strike};
use crate::judge::Violation;
use crate::message::{BUCKET, Key};

/// How often the operator looks whether the cluster needs a recovery, in microseconds.
const RETRY_MICROS: u64 = 1_000_000;

/// The state of a run's disaster and recovery.
#[derive(Debug, Default)]
pub(super) struct Disaster {
    lost: BTreeSet<NodeId>,
    /// The nodes that had left, and that a recovery has made members again.
    recalled: BTreeSet<NodeId>,
    /// The requested recoveries, by the ring epoch that each would begin.
    asked: BTreeMap<RingEpoch, Request>,
    /// The versions of damaged keys that surviving replicas showed at the recovery.
    left: Vec<(Key, NodeId, Dot)>,
    /// How many operations had begun at the last recovery.
    operations_before: usize,
}

/// A recovery that the operator has asked for.
#[derive(Debug)]
struct Request {
    before: Arc<Layout>,
    next: Layout,
    left: Vec<(Key, NodeId, Dot)>,
}

impl World {
    /// Draws when the nodes are lost. In runs with partitions one node is cut off just before, so its copies are stale.
    pub(crate) fn plan_disaster(&mut self, begin: Tick, chaos_micros: u64) {
        let at = begin.after(self.options.random_of("disaster", 0).below(chaos_micros / 3));
        self.schedule(at, Event::Disaster);
        if self.options.faults.contains(&FaultKind::Partition) {
            let (alone, others) = self.nodes.keys().partition(|node| **node == NodeId(1));
            for (at, fault) in
                [(Tick(begin.0.midpoint(at.0)), Fault::Partition(vec![alone, others])), (at, Fault::Mend)]
            {
                self.plan(at, FaultKind::Partition, Strike { episode: Episode(u32::MAX), fault });
            }
        }
    }

    /// Destroys two or more nodes. One member that stays survives.
    pub(super) fn destroy_nodes(&mut self) {
        let mut random = self.options.random_of("disaster", 1);
        let mut nodes = Vec::from_iter(self.layout().members().keys().copied());
        nodes.retain(|node| self.state(*node) != State::Outside);
        random.shuffle(&mut nodes);
        let spared = nodes.iter().copied().min_by_key(|node| self.layout().is_going(*node));
        nodes.retain(|node| Some(*node) != spared);
        nodes.truncate(random.pick(&[2, 2, 3, 3, 4, 6]));
        for node in nodes {
            self.trace.say(self.now, format_args!("{node} is lost for good"));
            self.destroy(node);
        }
        self.schedule(self.now.after(random.below(RETRY_MICROS)), Event::Recover);
    }

    pub(super) fn destroy(&mut self, node: NodeId) {
        self.crash(node);
        self.lose(node);
        self.node(node).state = State::Damaged;
        self.disaster.lost.insert(node);
        // The keys whose histories are checked have lost a minority at most.
        self.recorder.disks_lost = (self.options.replicas / 2).into();
    }

    /// The operator asks for a recovery, if the cluster needs one.
    pub(super) fn recover(&mut self) {
        self.schedule(self.now.after(RETRY_MICROS), Event::Recover);
        self.restart_recalled();
        let running = self.nodes.values().filter(|node| node.state == State::Running);
        let running = running.filter(|node| !node.layout().is_former_member(node.id));
        let Some(asked) = running.max_by_key(|node| node.layout().epoch()) else { return };
        let (asked, layout) = (asked.id, Arc::clone(asked.layout()));
        self.introduce_strangers(&layout);
        let is_silent = |node: &NodeId| self.state(*node) != State::Running || self.network.unreachable.contains(node);
        let lost: BTreeSet<NodeId> = layout.members().keys().copied().filter(is_silent).collect();
        if !lost.iter().all(|node| self.disaster.lost.contains(node) || self.layout().is_former_member(*node)) {
            return;
        }
        let jump = RECOVERY_JUMP_MIN.max(self.options.random_of("jump", self.now.0).next() as u32);
        let change = LayoutChange::Recover { lost, jump };
        let Ok(next) = layout.changed(&change) else { return };
        self.trace.say(self.now, format_args!("{asked} is asked to {change}"));
        self.disaster.asked.insert(next.epoch(), Request { left: self.versions_left(&layout), before: layout, next });
        self.with_node(asked, |node, _| node.change_layout(change));
    }

    /// Gives `--join` to a member that knows none of the nodes with the newest layout, as an operator who follows the
    /// command's advice does. A member refuses nodes whose join it has missed.
    fn introduce_strangers(&mut self, newest: &Arc<Layout>) {
        let running = newest.members().keys().copied().filter(|node| self.state(*node) == State::Running);
        let (informed, behind): (Vec<_>, Vec<_>) = running.partition(|node| self.nodes[node].layout() == newest);
        for node in behind {
            if !informed.iter().any(|peer| self.nodes[&node].layout().members().contains_key(peer)) {
                self.trace.say(self.now, format_args!("{node} is given --join"));
                self.with_node(node, |node, _| node.learn(Arc::clone(newest)));
            }
        }
    }

    /// A node stays quarantined once a peer has refused it as a former member. The command advises a restart.
    fn restart_recalled(&mut self) {
        for node in self.disaster.recalled.clone() {
            let is_member = self.layout().members().contains_key(&node) && !self.layout().is_given_up(node);
            if is_member && self.state(node) == State::Running && self.nodes[&node].is_quarantined() {
                self.trace.say(self.now, format_args!("{node} is a member again, and is restarted"));
                self.crash(node);
                self.start(node);
            }
        }
    }

    /// The versions that surviving replicas and former replicas show.
    fn versions_left(&self, layout: &Layout) -> Vec<(Key, NodeId, Dot)> {
        let mut left = Vec::new();
        for key in Key::of_clients(&self.options) {
            let placed = key.placed(layout);
            let holders = placed.homes.iter().chain(placed.leaving.iter().copied());
            for holder in holders.filter(|node| self.state(*node) == State::Running) {
                left.extend(self.nodes[&holder].view(key).eventual.live().map(|(dot, _)| (key, holder, dot)));
            }
        }
        left
    }

    /// Notes that a recovery has taken effect, which is when a node acts by the recovery's layout. The register does
    /// not choose that layout.
    pub(super) fn notice_recovery(&mut self, epoch: RingEpoch) {
        let Some(Request { before, next, left }) = self.disaster.asked.remove(&epoch) else { return };
        let lost = before.members().keys().copied().filter(|node| next.is_given_up(*node)).collect();
        let loss = before.loss(&before.buckets()[&BUCKET], &lost);
        let (most, all, keys) = (loss.most.len(), loss.all.len(), self.options.keys.len());
        let words = format!("{epoch} recovers: {} keys are whole, {most} are damaged, {all} have no copy", keys - most);
        self.trace.say(self.now, words);
        self.census.damaged.extend(Key::of_clients(&self.options).filter(|key| loss.most.contains(&key.partition())));
        let newest = Arc::clone(self.layout());
        self.disaster.recalled.extend(next.members().keys().filter(|node| newest.is_former_member(**node)));
        let has_moved_unheard = |key: &Key| key.placed(&newest).homes.old() != key.placed(&before).homes.old();
        self.census.damaged.extend(Key::of_clients(&self.options).filter(has_moved_unheard));
        self.disaster.left.extend(left.into_iter().filter(|(key, ..)| self.census.damaged.contains(key)));
        let register = Key::REGISTER.placed(&before).homes.old();
        if !Needed::majority(&register).is_met(&register, |node| !lost.contains(&node)) {
            self.census.damaged.insert(Key::REGISTER);
        }
        self.disaster.operations_before = self.recorder.history.operations.len();
        // The recovery undoes the joins of which no survivor had heard. The operator stops those nodes, and empties
        // their disks.
        for id in Vec::from_iter(self.nodes.keys().copied()) {
            let is_unknown = !next.members().contains_key(&id) && !next.is_former_member(id);
            if is_unknown && !matches!(self.state(id), State::Outside | State::Damaged) {
                self.retire(id);
            }
        }
        self.adopt(next);
    }

    /// Checks that a chosen state of a damaged key does not cover the dots of the key's next writes: replicas would
    /// drop those writes.
    pub(super) fn check_next_dots(&mut self, key: Key, chosen: &PaxosState) {
        let next = Dot { actor: Actor::Chain(chosen.inc), n: chosen.seq + 1 };
        if self.census.damaged.contains(&key) && chosen.siblings.context().covers(next) {
            let words = format!("the next write of {key} gets {next}, which counts as replaced already");
            self.census.violations.push(Violation::new("not-recovered", words));
        }
    }

    /// Checks the writes to damaged keys since the recovery, and takes these keys out of the history.
    pub(crate) fn check_and_forget_damaged_keys(&mut self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for key in Key::of_clients(&self.options).filter(|key| self.census.damaged.contains(key)) {
            let id = self.recorder.key(key);
            if let Some(value) = missed_write(&self.recorder.history, id, self.disaster.operations_before) {
                let words = format!("a read of {key} misses {value}, which was written after the recovery");
                violations.push(Violation::new("not-recovered", words));
            }
            self.recorder.forget(key);
        }
        violations
    }

    /// Checks, once replicas have converged, that every key has a majority of its replicas, and all its versions that
    /// survived.
    pub(crate) fn check_recovery(&self) -> Option<Violation> {
        let away = self.away();
        let alive = |key| self.placed(key).homes.iter().filter(|home| !away.contains(home));
        if let Some(key) = Key::all(&self.options).find(|key| 2 * alive(*key).count() <= self.placed(*key).homes.len())
        {
            return Some(Violation::new("not-recovered", format_args!("{key} has no majority of its replicas")));
        }
        let (key, holder, dot) = self.disaster.left.iter().find(|(key, _, dot)| {
            let lacks = |home| !self.nodes[&home].view(*key).eventual.context().covers(*dot);
            !self.recorder.purged.covers(*dot) && alive(*key).any(lacks)
        })?;
        Some(Violation::new("not-recovered", format_args!("{key} has lost {dot}, which {holder} still held")))
    }
}

/// Returns the value of an acknowledged write, from index `first` on, that a later read misses. The write and the read
/// are at `quorum` or above. The read may show any write that had not ended before this write began.
fn missed_write(history: &History, key: KeyId, first: usize) -> Option<&str> {
    let of_key = |first| history.operations.iter().skip(first).filter(move |it| it.key == key);
    let strict = || of_key(first).filter(|it| it.outcome == Outcome::Ok && Promise::of(history, it) != Promise::Weak);
    let precedes = |one: &Operation, other: &Operation| one.end.is_some_and(|end| end < other.call);
    let misses = |read: &Operation, write: &Operation| {
        let Action::Read { seen: Some(seen) } = &read.action else { return false };
        let explains = |it: &Operation| {
            matches!(it.action, Action::Delete) || it.action.written().is_some_and(|it| seen.values().contains(&it))
        };
        precedes(write, read) && !of_key(0).any(|it| !precedes(it, write) && !precedes(read, it) && explains(it))
    };
    let missed = strict().find_map(|write| write.action.written().filter(|_| strict().any(|read| misses(read, write))));
    missed.map(|value| history.names.value_text(value))
}
