//! Majority check: whether every partition keeps its majority if a member stops.

use quorate_ring::NodeId;

use super::{Group, Layout, Placed};
use crate::quorum::tally::Needed;

impl Layout {
    /// Returns the groups in use of which `node` is a replica, and whose other replicas are no majority. Only replicas
    /// that serve and are not refilling count. A moving group needs a majority of its old replicas and of its new ones.
    pub fn without_majority_if_stopped(&self, node: NodeId, serves: impl Fn(NodeId) -> bool) -> Vec<Group> {
        let needs_node = |(group, placed): &(Group, &Placed)| {
            let counts = |replica| replica != node && serves(replica) && !placed.refilling.contains(&replica);
            self.is_used(*group)
                && placed.homes.contains(node)
                && !Needed::majority(&placed.homes).is_met(&placed.homes, counts)
        };
        self.iter().filter(needs_node).map(|(group, _)| group).collect()
    }
}
