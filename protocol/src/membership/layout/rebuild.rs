//! Node rebuild: a member that has lost its data directory returns under its id.
//!
//! **Promise.** A rebuilt member never votes on the basis of state that it has forgotten, and its lost directory never
//! serves by this layout or a later one.
//!
//! **Rules.**
//! - *Upon a rebuild*: the member gets the next [`Generation`], for one new directory. It is refilling in every group
//!   that it is a replica of, as after damage: its earlier responses no longer count, and it answers nothing until it
//!   has pulled everything from the others.
//! - *Upon a group whose other replicas are no majority*: refuse. They may not know all that was acknowledged.
//! - *Upon a former member*: grant the generation. It then joins like a new node.
//! - *Upon a member that was given up as lost*: rebuild it, and let it stay.
//! - *Upon a layout that gives a node another generation than its directory has*: the node does not act by it.

use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Layout, LayoutRefusal, MemberRefusal, Membership, Site};
use crate::membership::generation::Generation;
use crate::{Defect, Options, ProtocolVersion};

/// A member with an empty data directory asks to be rebuilt.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rebuild {
    /// The member.
    pub node: NodeId,
    /// The address at which the node listens. This must be the member's address: another machine may have the same id
    /// by mistake.
    pub address: String,
    /// A random number from the asking process, by which that process recognises the new generation as its own.
    pub claim: u64,
}

/// The last rebuild of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Rebuilt {
    generation: Generation,
    claim: u64,
}

/// Why a member is not rebuilt.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Error)]
pub enum RebuildRefusal {
    /// Only a node of 0.1.3 says this, in a cluster that has not finalised that release.
    #[error("the cluster is older than its nodes of 0.1.3: restart all nodes at once, with this release")]
    NotFinalized {
        /// The member.
        node: NodeId,
        /// The cluster version.
        version: ProtocolVersion,
    },
    /// The member has a different address.
    #[error("{node} is a member at {address}, not at this node's address: give this node that address, or another id")]
    OtherAddress {
        /// The member.
        node: NodeId,
        /// The member's address in the layout.
        address: String,
    },
    /// The other replicas of some keys may not know all that was acknowledged.
    #[error(
        "{node} cannot be rebuilt: without its copies, some keys have no majority left. Wait until other nodes are \
         refilled, or bring a data directory back; only for disks that are gone for good, see `quorate node recover` \
         and its --lost"
    )]
    NoMajority {
        /// The member.
        node: NodeId,
    },
    /// The node was rebuilt too often: its counters have no range left for another generation.
    #[error(
        "{node} was rebuilt {} times, which is the limit: let a node with a new id take its place",
        Generation::MAX
    )]
    TooOften {
        /// The member.
        node: NodeId,
    },
}

impl Layout {
    /// The generation of the one data directory that may serve under a member's name.
    pub fn generation(&self, node: NodeId) -> Generation {
        self.rebuilt.get(&node).map(|rebuilt| rebuilt.generation).unwrap_or_default()
    }

    /// Whether the process that has drawn `claim` may make a data directory with this layout: `node` is a member, and
    /// no other process was granted the node's generation.
    pub fn admits(&self, node: NodeId, claim: u64) -> bool {
        self.members.contains_key(&node) && self.rebuilt.get(&node).is_none_or(|rebuilt| rebuilt.claim == claim)
    }

    /// Whether a member has lost its copies of some keys, and has yet to pull those keys from the other replicas.
    pub fn is_refilling(&self, node: NodeId) -> bool {
        self.iter().any(|(group, placed)| placed.refilling.contains(&node) && self.is_used(group))
    }

    fn with_next_generation(&self, &Rebuild { node, claim, .. }: &Rebuild) -> Result<Self, RebuildRefusal> {
        let generation = self.generation(node).next().ok_or(RebuildRefusal::TooOften { node })?;
        let mut next = Self { epoch: self.next_epoch(), ..self.clone() };
        next.rebuilt.insert(node, Rebuilt { generation, claim });
        Ok(next)
    }

    /// The layout in which a member begins with nothing. The same one if this request was granted before.
    pub(super) fn with_rebuild(&self, rebuild: &Rebuild, options: Options) -> Result<Self, LayoutRefusal> {
        let (node, claim) = (rebuild.node, rebuild.claim);
        if self.is_former_member(node) {
            let mut next = self.with_next_generation(rebuild)?;
            next.gone.remove(&node);
            next.members_before.iter_mut().for_each(|before| drop(before.remove(&node)));
            return Ok(next);
        }
        let site = self.members.get(&node).ok_or(MemberRefusal::NoMember { node })?;
        if site.address != rebuild.address {
            return Err(RebuildRefusal::OtherAddress { node, address: site.address.clone() }.into());
        }
        if self.rebuilt.get(&node).is_some_and(|rebuilt| rebuilt.claim == claim) {
            return Ok(self.clone());
        }
        let mut next = self.with_next_generation(rebuild)?;
        if site.membership == Membership::Lost {
            next.set_member(node, Site { membership: Membership::Stays, ..site.clone() });
            // An abort must not mark the member as lost again.
            next.members_before = None;
        }
        for (group, placed) in self.iter().filter(|(group, _)| self.is_used(*group)) {
            next.left(group, node);
            if placed.homes.contains(node) && !options.has(Defect::RebuiltVotesAtOnce) {
                let is_whole = placed.can_refill(group, |replica| replica == node || self.is_given_up(replica));
                if !(is_whole && next.refill(group, node)) {
                    return Err(RebuildRefusal::NoMajority { node }.into());
                }
            }
        }
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::{Member, Partitions, RingEpoch, RingSpec};

    use super::*;
    use crate::BucketProperties;
    use crate::membership::layout::LayoutChange;
    use crate::replica::record::WriteMode;

    const N1: NodeId = NodeId(1);

    fn three_nodes(version: ProtocolVersion, replicas: u8) -> Layout {
        let members = (1..=3).map(|id| Member::new(NodeId(id))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(16).expect("a power of two"), members);
        let bucket = BucketProperties::new("default".parse().expect("a name"), replicas, WriteMode::Mixed);
        Layout::found(spec, [], [bucket]).expect("a ring").founded_at(version)
    }

    fn rebuilt(layout: &Layout, node: NodeId, claim: u64) -> Result<Layout, LayoutRefusal> {
        layout.changed(&LayoutChange::Rebuild(Rebuild { node, address: String::new(), claim }))
    }

    #[test]
    fn each_generation_is_granted_to_one_process() {
        let first = rebuilt(&three_nodes(ProtocolVersion::OLDEST, 3), N1, 7).expect("two are left");
        assert!(first.admits(N1, 7) && !first.admits(N1, 8) && first.is_refilling(N1));
        assert_eq!(rebuilt(&first, N1, 7), Ok(first.clone()), "asked again");
        let second = rebuilt(&first, N1, 8).expect("two are still left");
        assert!(second.generation(N1) > first.generation(N1) && !second.admits(N1, 7));
    }

    #[test]
    fn a_node_is_not_rebuilt_where_that_could_lose_acknowledged_writes_or_is_a_mistake() {
        let layout = three_nodes(ProtocolVersion::OLDEST, 3);
        let no_majority = Err(RebuildRefusal::NoMajority { node: N1 }.into());
        assert_eq!(rebuilt(&rebuilt(&layout, NodeId(2), 7).expect("two are left"), N1, 8), no_majority);
        assert_eq!(rebuilt(&three_nodes(ProtocolVersion::OLDEST, 1), N1, 8), no_majority);
        let elsewhere = LayoutChange::Rebuild(Rebuild { node: N1, address: "elsewhere:7400".to_owned(), claim: 8 });
        let other_address = RebuildRefusal::OtherAddress { node: N1, address: String::new() };
        assert_eq!(layout.changed(&elsewhere), Err(other_address.into()));
    }
}
