//! The operator of a run with a ring: asks for the changes that `quorate node` and `quorate bucket` ask for, at random.
//!
//! The nodes decide whether to make a change, and which keys move where. A node that has joined begins with an empty
//! disk and the layout that it was told. A node that has left is stopped, and its id may be readmitted.

use std::sync::Arc;

use quorate_protocol::BucketProperties;
use quorate_protocol::membership::layout::{Layout, LayoutChange, MemberChange, Rebuild};
use quorate_ring::{NodeId, Weight, Zone};

use super::{World, first_run};
use crate::by_node::ByNode;
use crate::driver::{Node, State};
use crate::fault::FaultKind;
use crate::message::BUCKET;
use crate::options::{Options, Traffic};
use crate::random::Random;

/// How many of 1,000 joining nodes cannot be dialled until the heal, in runs with one-way partitions.
const UNREACHABLE_PERMILLE: u32 = 500;

/// How many nodes of a run found its cluster. The others may join.
pub(super) fn founders(options: &Options) -> usize {
    let (least, all) = (if options.has_regions() { 5 } else { u64::from(options.replicas) }, u64::from(options.nodes));
    let founders =
        if options.has_ring && !options.heals() { options.random_of("founders", 0).between(least, all) } else { all };
    usize::try_from(founders).expect("few nodes")
}

impl World {
    /// Asks a node for some change.
    pub(super) fn operate(&mut self, asked: NodeId, random: &mut Random) {
        let change = self.some_change(self.nodes[&asked].layout(), random);
        self.trace.say(self.now, format_args!("{asked} is asked for {change:?}"));
        if matches!(&change, LayoutChange::SetBucket(bucket) if bucket.replicas > self.options.replicas) {
            self.recorder.copy_added.get_or_insert(self.now);
        }
        self.with_node(asked, |node, _| node.change_layout(change));
    }

    fn some_change(&self, layout: &Layout, random: &mut Random) -> LayoutChange {
        let node = random.pick(&self.nodes.keys().copied().collect::<Vec<_>>());
        let weight = Weight::new(random.pick(&[1, 1, 2, 5])).expect("a weight");
        let zone: Option<Zone> = random.pick(&["", "", "a", "b", "c"]).parse().ok();
        // A recovery may undo a readmission, and an upgrade lets empty nodes ask by themselves.
        let may_readmit = !matches!(self.options.traffic, Traffic::Recovery | Traffic::Upgrade);
        if may_readmit && layout.is_former_member(node) && self.state(node) == State::Outside {
            return LayoutChange::Rebuild(Rebuild { node, address: String::new(), claim: random.next() });
        }
        if !layout.members().contains_key(&node) {
            return LayoutChange::Member(MemberChange::Join { node, address: String::new(), zone, weight });
        }
        if self.nodes[&node].state != State::Outside && self.away().contains(&node) {
            return LayoutChange::Member(MemberChange::Lose { node });
        }
        if self.options.has_regions() && random.chance(600) {
            return LayoutChange::Region(self.some_region_change(layout, node, random));
        }
        match random.below(12) {
            0..3 => LayoutChange::Member(MemberChange::Leave { node }),
            3 => LayoutChange::Member(MemberChange::Drain { node }),
            4 | 5 => LayoutChange::Member(MemberChange::Stay { node }),
            6..9 => {
                LayoutChange::Member(MemberChange::Set { node, address: None, zone: Some(zone), weight: Some(weight) })
            }
            9 => LayoutChange::Pause(!layout.is_paused() && random.chance(500)),
            10 => LayoutChange::Abort,
            _ => {
                // A run may lose disks, so the bucket needs at least as many copies as the run began with.
                let replicas = self.options.replicas + random.pick(&[0, 0, 1]);
                LayoutChange::SetBucket(BucketProperties { replicas, ..layout.buckets()[&BUCKET].clone() })
            }
        }
    }

    /// Starts the nodes that have joined, and stops those that have left.
    pub(super) fn start_and_stop_nodes(&mut self) {
        let layout = Arc::clone(self.layout());
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let Node { state, clock, compares, skew_ms, .. } = *self.nodes[&id];
            if state == State::Outside && layout.members().contains_key(&id) {
                let generation = layout.generation(id);
                self.trace.say(self.now, format_args!("{id} has joined, and starts in generation {generation}"));
                let is_unreachable = self.options.random_of("address", id.0).chance(UNREACHABLE_PERMILLE);
                if is_unreachable && self.workload.is_some() && self.options.faults.contains(&FaultKind::OneWay) {
                    self.trace.say(self.now, format_args!("nobody reaches {id} at its address"));
                    self.network.unreachable.insert(id);
                }
                let behaviour = (compares, self.options.core);
                *self.node(id) = Node::new(id, clock, first_run(id), ByNode::default(), Arc::clone(&layout), behaviour);
                self.node(id).skew_ms = skew_ms;
                self.with_node(id, Node::start);
            } else if state != State::Outside && layout.is_former_member(id) && self.most_know_it_left(id) {
                self.trace.say(self.now, format_args!("{id} has left, and is stopped"));
                self.retire(id);
            }
        }
    }

    /// Returns whether a majority of the members knows that a node has left. Members that start without knowing this
    /// would wait for that node to accept them.
    fn most_know_it_left(&self, id: NodeId) -> bool {
        let members = self.layout().members();
        2 * members.keys().filter(|member| self.nodes[member].layout().is_former_member(id)).count() > members.len()
    }
}
