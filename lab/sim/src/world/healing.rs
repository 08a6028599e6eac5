//! Self-healing: the workload `healing`.
//!
//! One node after the other dies for good while clients work, until four are left. No operator replaces them. Before
//! most deaths there is a [`Disturbance`], which healing must not mistake for a death.
//!
//! **Checks.**
//! - After each death, every partition gets three live copies again, and all live members have their share.
//! - Only a member that was out of reach for `heal_after` is drained, and none that soon while two are down.
//! - A member that keeps crashing is drained, and so is one that dies while the others keep restarting.
//! - A drain by the operator stays.
//! - Each survivor can restart.

use quorate_protocol::membership::layout::{Layout, LayoutChange, MemberChange, Membership};
use quorate_ring::NodeId;

use super::World;
use crate::driver::{HEARTBEAT_MICROS, State};
use crate::fault::{Episode, Fault, FaultKind, Strike};
use crate::judge::Violation;
use crate::random::Random;

const HEAL_AFTER_MICROS: u64 = 5_000_000;

/// A fault of this length outlasts the failure detector and `heal_after`.
const LONG_MICROS: u64 = HEAL_AFTER_MICROS + 4_000_000;

/// The time within which the cluster must have healed.
const WITHIN_MICROS: u64 = 900_000_000;

/// The last part of that time, in which no message is lost by chance. Unlike TCP, a simulated link never resends. With
/// a tenth of all messages lost, a hand-over of 60 messages may then fail a thousand times in a row.
const LOSSLESS_MICROS: u64 = 60_000_000;

/// The time within which a step of healing that is under way takes effect.
const STEP_MICROS: u64 = 2_000_000;

const SURVIVORS: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    None,
    /// A node crashes again and again, and stays up in between.
    Flapping,
    /// A node keeps crashing soon after its start, until it is drained.
    CrashLoop,
    /// A node is down, and the others restart more often than `heal_after`, until the node is drained.
    Restarts,
    /// One node does not hear another.
    OneWayCut,
    /// A node is cut off, is replaced, and returns. A client stays with it, so it alone has some writes.
    Absence,
    /// Two nodes are down at the same time.
    DoubleOutage,
    /// Two nodes are down until both are drained.
    LongOutage,
    /// The operator drains a node for a while.
    Maintenance,
}

impl World {
    /// Plays the workload. Returns the first failure to heal.
    pub(crate) fn lose_node_after_node(&mut self) -> Option<Violation> {
        let mut random = self.options.random_of("healing", 0);
        let mut alive = Vec::from_iter(self.nodes.keys().copied());
        let operations = self.options.operations.div_ceil(u32::try_from(alive.len() - SURVIVORS).expect("few nodes"));
        let mut violation = self.operate_until_done(&LayoutChange::HealAfter(HEAL_AFTER_MICROS / 1_000));
        while violation.is_none() && alive.len() > SURVIVORS {
            random.shuffle(&mut alive);
            self.work(operations / 2, self.now.after(LONG_MICROS));
            violation = self.disturb([alive[0], alive[1]], &mut random);
            let forgiven = self.now.after(HEAL_AFTER_MICROS + STEP_MICROS);
            self.run_until(self.now.after(random.below(3_000_000)));
            let victim = alive.swap_remove(random.pick(&[0, 2, 2]));
            self.trace.say(self.now, format_args!("{victim} dies for good"));
            self.may_be_drained.insert(victim);
            self.destroy(victim);
            // The victim may be drained from an absence, and the step that gives it its share back may be under way.
            self.run_until(self.now.after(STEP_MICROS + random.below(LONG_MICROS - STEP_MICROS)));
            self.work(operations / 2, self.now.after(LONG_MICROS));
            // A long outage adds to the member's next one, until the member has stayed up for `heal_after`.
            if alive.iter().any(|node| self.may_be_drained.contains(node)) {
                self.run_until(forgiven.max(self.now));
            }
            violation = violation.or_else(|| self.until("not-replaced", |world| world.unhealed(&alive)));
            self.may_be_drained.clear();
        }
        self.workload = None;
        self.run_until(self.now.after(self.options.client.deadline_micros));
        for fault in [Fault::Stop(alive[0]), Fault::Start(alive[0])] {
            self.strike(FaultKind::Restart, &Strike { episode: Episode(0), fault });
        }
        let refusal = |world: &Self| Some(format!("{} {}", alive[0], world.nodes[&alive[0]].refusal()?));
        violation.or_else(|| self.until("not-served", refusal))
    }

    /// Plays one disturbance. It may go on until the next death.
    fn disturb(&mut self, [node, other]: [NodeId; 2], random: &mut Random) -> Option<Violation> {
        use Disturbance::{Absence, CrashLoop, DoubleOutage, Flapping, LongOutage, Maintenance, OneWayCut, Restarts};
        let (begin, episode) = (self.now, Episode(u32::try_from(self.away().len()).expect("few nodes") + 1));
        let end = begin.after(LONG_MICROS);
        let plan = |world: &mut Self, at, kind, fault| world.plan(at, kind, Strike { episode, fault });
        let kinds = [Disturbance::None, Disturbance::None, Flapping, OneWayCut, Absence, DoubleOutage, Maintenance];
        match random.pick(&[&kinds[..], &[CrashLoop, Restarts, LongOutage]].concat()) {
            Disturbance::None => {}
            CrashLoop => {
                return self.until_drained(&[node], |world| {
                    world.strike_twice(&[node], HEAL_AFTER_MICROS / 5, Fault::Start, Fault::Crash);
                    world.run_until(world.now.after(HEAL_AFTER_MICROS / 2));
                });
            }
            Restarts => {
                return self.until_drained(&[node], |world| {
                    world.strike_twice(&Vec::from_iter(world.up()), 0, Fault::Crash, Fault::Start);
                    world.run_until(world.now.after(HEAL_AFTER_MICROS * 4 / 5));
                });
            }
            LongOutage => {
                return self.until_drained(&[node, other], |world| world.run_until(world.now.after(HEARTBEAT_MICROS)));
            }
            Flapping => {
                for round in 0..2 {
                    let at = begin.after(round * 2 * HEAL_AFTER_MICROS);
                    plan(self, at, FaultKind::Crash, Fault::Crash(node));
                    plan(self, at.after(random.below(HEAL_AFTER_MICROS / 3)), FaultKind::Crash, Fault::Start(node));
                }
                self.run_until(end);
            }
            OneWayCut => {
                plan(self, begin, FaultKind::OneWay, Fault::Cut { from: node, to: other });
                plan(self, end.after(LONG_MICROS), FaultKind::OneWay, Fault::Mend);
                self.run_until(end);
            }
            Absence => {
                self.may_be_drained.insert(node);
                let end = end.after(random.below(LONG_MICROS));
                plan(self, begin, FaultKind::Isolation, Fault::Isolate { node, client: 1 });
                plan(self, end, FaultKind::Isolation, Fault::Mend);
                self.run_until(end.after(random.below(LONG_MICROS)));
            }
            DoubleOutage => {
                for node in [node, other] {
                    plan(self, begin, FaultKind::Crash, Fault::Crash(node));
                    plan(self, end, FaultKind::Crash, Fault::Start(node));
                }
                self.run_until(end);
                // The members may hear from one of the two before they hear from the other.
                self.may_be_drained.extend([node, other]);
            }
            Maintenance => {
                let drained = self.operate_until_done(&LayoutChange::Member(MemberChange::Drain { node }));
                self.run_until(self.now.after(LONG_MICROS));
                let words = || format!("the operator's drain of {node} was undone");
                let is_undone = !self.layout().has_membership(node, Membership::Drained);
                let undone = is_undone.then(|| Violation::new("healed-wrongly", words()));
                return drained
                    .or(undone)
                    .or_else(|| self.operate_until_done(&LayoutChange::Member(MemberChange::Stay { node })));
            }
        }
        None
    }

    /// Crashes some nodes, repeats `meanwhile` until healing has drained them, and starts them again.
    fn until_drained(&mut self, nodes: &[NodeId], meanwhile: impl Fn(&mut Self)) -> Option<Violation> {
        // An earlier disturbance may still be going on.
        self.run_until(self.now.after(LONG_MICROS));
        self.may_be_drained.extend(nodes);
        self.strike_each(nodes, Fault::Crash);
        let end = self.now.after(WITHIN_MICROS);
        while let Some(node) = nodes.iter().find(|node| !self.layout().is_drained_by_healing(**node)) {
            if self.now >= end {
                let words = format!("after {} s, {node} is not drained", WITHIN_MICROS / 1_000_000);
                return Some(Violation::new("not-replaced", words));
            }
            meanwhile(self);
        }
        self.strike_each(nodes, Fault::Start);
        let lacks_share =
            |world: &Self| nodes.iter().find(|node| world.layout().is_drained_by_healing(**node)).copied();
        self.until("not-replaced", |world| lacks_share(world).map(|node| format!("{node} lacks its share")))
    }

    /// Strikes each node with one fault, and `micros` later with another.
    fn strike_twice(&mut self, nodes: &[NodeId], micros: u64, first: fn(NodeId) -> Fault, then: fn(NodeId) -> Fault) {
        self.strike_each(nodes, first);
        self.run_until(self.now.after(micros));
        self.strike_each(nodes, then);
    }

    fn strike_each(&mut self, nodes: &[NodeId], fault: fn(NodeId) -> Fault) {
        for node in nodes {
            self.strike(FaultKind::Crash, &Strike { episode: Episode(0), fault: fault(*node) });
        }
    }

    /// Asks for a change until the layout has it.
    fn operate_until_done(&mut self, change: &LayoutChange) -> Option<Violation> {
        let end = self.now.after(WITHIN_MICROS);
        while self.layout().changed(change).is_ok_and(|next| next != **self.layout()) {
            if self.now >= end {
                return Some(Violation::new("not-served", format!("the operator cannot {change}")));
            }
            let asked = self.up().last().expect("most nodes run");
            self.with_node(asked, |node, _| node.change_layout(change.clone()));
            self.run_until(self.now.after(HEARTBEAT_MICROS));
        }
        None
    }

    /// Runs until `trouble` finds nothing to describe.
    fn until(&mut self, kind: &'static str, trouble: impl Fn(&Self) -> Option<String>) -> Option<Violation> {
        let end = self.now.after(WITHIN_MICROS);
        loop {
            let words = trouble(self)?;
            if self.now >= end {
                return Some(Violation::new(kind, format!("after {} s, {words}", WITHIN_MICROS / 1_000_000)));
            }
            if self.now.after(LOSSLESS_MICROS) >= end {
                self.network.stop_losing();
            }
            self.run_until(self.now.after(HEARTBEAT_MICROS));
        }
    }

    /// Describes what is left to heal.
    fn unhealed(&self, alive: &[NodeId]) -> Option<String> {
        let layout = self.layout();
        let is_back =
            |node: &NodeId| self.state(*node) == State::Running && layout.has_membership(*node, Membership::Stays);
        if let Some(node) = alive.iter().find(|node| !is_back(node)) {
            return Some(format!("{node} lacks its share"));
        }
        let is_dead = |node: NodeId| !alive.contains(&node);
        if let Some(node) = layout.active_members().find(|node| is_dead(*node)) {
            return Some(format!("{node} is not replaced"));
        }
        let mut used = layout.iter().filter(|(group, _)| layout.is_used(*group));
        let (group, placed) = used.find(|(_, it)| !it.rests_without(is_dead) || it.homes.len() < 3)?;
        Some(format!("{group:?} does not rest on three live replicas: {placed:?}"))
    }

    /// Checks a layout that was chosen after `before`.
    pub(super) fn judge_healing(&mut self, before: &Layout, layout: &Layout) {
        let is_new = |node: &&NodeId| layout.is_drained_by_healing(**node) && !before.is_drained_by_healing(**node);
        for node in layout.members().keys().filter(is_new) {
            self.trace.say(self.now, format_args!("{}: healing drains {node}", layout.epoch()));
            if self.options.heals() && !self.may_be_drained.contains(node) {
                let words = format!("{node} was drained, although it was in reach, or was not the only member down");
                self.census.violations.push(Violation::new("healed-wrongly", words));
            }
        }
    }
}
