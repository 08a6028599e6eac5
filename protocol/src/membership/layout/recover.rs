//! Disaster recovery: a cluster goes on after most copies of some keys are gone for good.
//!
//! Normally a Paxos register chooses each layout. Most replicas of that register may be gone too, and then no layout
//! can follow. So on an operator's request one node makes the next layout alone, and sends it to the surviving nodes.
//!
//! **Promise.** Every key is served again, from the copies that are left. Acknowledged writes may be missing.
//!
//! **Rules.**
//! - Keys of which a majority is left keep their replicas, and lose nothing. They move as when one node is given up.
//!   That is judged by the newest layout of the survivors. Keys whose move they have all missed may lose writes.
//! - Elsewhere lost nodes are no longer replicas. Those that are left are enough, whatever they hold.
//! - If no replica is left, former replicas that still hold the keys take over again. That undoes the move.
//! - Keys of which no copy is left begin empty.
//! - The ring epoch jumps by a random number. So two nodes that make such a layout without knowing of each other do not
//!   have the same one, and all go on by the higher one.

use std::collections::BTreeSet;

use quorate_ring::{NodeId, PartitionId, PreferenceList, RingEpoch};

use super::{Group, Layout, MemberRefusal, Membership, Placed, possible};
use crate::BucketProperties;
use crate::quorum::tally::Needed;

/// The least jump of the ring epoch that a recovery should ask for. Paxos distinguishes a recovery from other layouts
/// by this jump.
pub const RECOVERY_JUMP_MIN: u32 = 1 << 20;

/// The partitions of one bucket that lose data when some members are lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The partitions of which no majority is left: writes that they have acknowledged may be gone.
    pub most: Vec<PartitionId>,
    /// The partitions among `most` of which every copy is gone.
    pub all: Vec<PartitionId>,
}

impl Layout {
    /// Returns what a bucket loses if the members `lost` are gone, in addition to the members that were given up
    /// before.
    #[must_use]
    pub fn loss(&self, bucket: &BucketProperties, lost: &BTreeSet<NodeId>) -> Loss {
        let mut loss = Loss::default();
        for (group, placed) in self.iter().filter(|(group, _)| *group == self.group(bucket, group.partition)) {
            loss.most.extend((!self.has_majority(placed, lost)).then_some(group.partition));
            loss.all.extend(self.left_of(placed, lost).is_none().then_some(group.partition));
        }
        loss
    }

    fn is_lost(&self, node: NodeId, lost: &BTreeSet<NodeId>) -> bool {
        lost.contains(&node) || self.is_given_up(node)
    }

    /// Whether a majority of the replicas is left and holds all that it must. During a move the old replicas count:
    /// they have all that was acknowledged.
    fn has_majority(&self, placed: &Placed, lost: &BTreeSet<NodeId>) -> bool {
        let old = placed.homes.old();
        Needed::majority(&old).is_met(&old, |node| !self.is_lost(node, lost) && !placed.refilling.contains(&node))
    }

    /// Returns the surviving old replicas of a group; else the surviving new replicas; else former replicas that may
    /// still hold data.
    fn left_of(&self, placed: &Placed, lost: &BTreeSet<NodeId>) -> Option<PreferenceList> {
        let left = |nodes: Vec<NodeId>| {
            let left: Vec<NodeId> = nodes.into_iter().filter(|node| !self.is_lost(*node, lost)).collect();
            PreferenceList::new(left).ok()
        };
        let old = left(placed.homes.old().iter().collect());
        // Two former replicas at most, so that each keeps its copy (`rebalance::must_wipe`). The two pull what further
        // former replicas hold.
        let former = placed.leaving.iter().copied().filter(|node| !self.is_lost(*node, lost)).take(2);
        old.or_else(|| left(placed.homes.iter().collect())).or_else(|| left(former.collect()))
    }

    /// Returns the replicas on which a group starts again empty, if the group's values must stay in their regions.
    fn survivors_in_regions(&self, group: Group) -> Option<PreferenceList> {
        let copies = self.copies_of(group)?;
        let of_region = |(region, count)| {
            self.regions.members(region).filter(|node| !self.is_given_up(*node)).take(usize::from(count))
        };
        PreferenceList::new(Vec::from_iter(copies.iter().flat_map(of_region))).ok()
    }

    /// The layout in which the cluster goes on without these members.
    pub(super) fn recovered(&self, lost: &BTreeSet<NodeId>, jump: u32) -> Result<Self, MemberRefusal> {
        if let Some(node) = lost.iter().copied().find(|node| !self.members.contains_key(node)) {
            return Err(MemberRefusal::NoMember { node });
        }
        // After a start a node waits for a majority of the members, counting members that hold nothing too.
        let count_left = |lost| self.members.keys().filter(|node| !self.is_lost(**node, lost)).count();
        let nobody = BTreeSet::new();
        let can_start = 2 * count_left(lost) > count_left(&nobody);
        // A new data directory waits for a majority of the other members. Without that, a new member may never vote.
        // The layout does not say who has been accepted, so that goes for each new replica of the register.
        let new_can_start = 2 * count_left(lost) > count_left(&nobody) + 1;
        // A move of the register cannot be given up without its new replicas.
        let register = &self.of(Group::OF_LAYOUT).homes;
        let may_wait = |node| !new_can_start && !register.old().contains(node);
        let can_agree =
            Needed::majority(register).is_met(register, |node| !self.is_lost(node, lost) && !may_wait(node));
        let is_whole = |(group, placed)| !self.is_used(group) || self.has_majority(placed, lost);
        if can_agree && can_start && self.iter().all(is_whole) {
            return Err(MemberRefusal::MostAreLeft);
        }
        let mut next =
            Layout { epoch: RingEpoch(self.epoch.0 + 1 + u64::from(jump)), members_before: None, ..self.clone() };
        for (node, site) in &mut next.members {
            // Leaving members are needed.
            site.membership = if self.is_lost(*node, lost) { Membership::Lost } else { Membership::Stays };
        }
        self.feeds.keys().for_each(|bucket| next.renew_feed(*bucket));
        let since = next.epoch;
        let ring = possible(next.ring()).map_err(|_nobody| MemberRefusal::NobodyIsLeft)?;
        for (group, placed) in self.iter() {
            let is_whole = self.is_used(group) && self.has_majority(placed, lost);
            let left = if is_whole { Some(placed.homes.old()) } else { self.left_of(placed, lost) };
            let nearest = |replicas: u8| Some(ring.nearest_table(replicas)?.preference_list(group.partition).clone());
            let homes =
                left.or_else(|| next.survivors_in_regions(group)).or_else(|| nearest(self.replicas(group).max(1)));
            let homes = homes.ok_or(MemberRefusal::NobodyIsLeft)?;
            let holds = |node: &NodeId| !self.is_lost(*node, lost) && !homes.contains(*node);
            let leaving = placed.homes.iter().chain(placed.leaving.iter().copied()).filter(holds).collect();
            let refilling = placed.refilling.iter().copied().filter(|node| is_whole && homes.contains(*node)).collect();
            if let Some(next) = next.placed(group) {
                *next = Placed { leaving, refilling, ..Placed::at(homes, since) };
            }
        }
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::{Member, PartitionId, Partitions, RingSpec};

    use super::*;
    use crate::BucketId;
    use crate::api::bucket::BucketProperties;
    use crate::replica::record::WriteMode;

    const JUMP: u32 = 1_000;

    /// Returns the first layout of a cluster of `nodes` nodes, with three copies of each key.
    fn founded(nodes: u64) -> Layout {
        let members = (1..=nodes).map(|id| Member::new(NodeId(id))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(16).expect("a power of two"), members);
        let bucket = BucketProperties::new("default".parse().expect("a name"), 3, WriteMode::Mixed);
        Layout::found(spec, [], [bucket]).expect("a ring")
    }

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn whoever_is_left_is_enough() {
        let three = founded(3);
        assert_eq!(three.recovered(&nodes(&[1]), JUMP), Err(MemberRefusal::MostAreLeft));
        assert_eq!(three.recovered(&nodes(&[1, 2, 3]), JUMP), Err(MemberRefusal::NobodyIsLeft));
        assert_eq!(three.recovered(&nodes(&[4]), JUMP), Err(MemberRefusal::NoMember { node: NodeId(4) }));
        let loss = three.loss(&three.buckets[&BucketId(0)], &nodes(&[1, 2]));
        assert_eq!((loss.most.len(), loss.all.len()), (16, 0));
        let one = three.recovered(&nodes(&[1, 2]), JUMP).expect("n3 is left");
        assert_eq!(one.epoch(), RingEpoch(1_002));
        assert!(one.iter().all(|(_, placed)| placed.homes.as_slice() == [NodeId(3)] && placed.since == one.epoch()));
    }

    #[test]
    fn of_a_larger_cluster_some_keys_have_no_copy_left_and_begin_empty_with_the_others() {
        let (six, lost) = (founded(6), nodes(&[1, 2, 3]));
        let loss = six.loss(&six.buckets[&BucketId(0)], &lost);
        assert!(!loss.all.is_empty() && loss.all.len() < loss.most.len() && loss.most.len() < 16, "{loss:?}");
        let left = six.recovered(&lost, JUMP).expect("three are left");
        for (group, placed) in left.iter() {
            if six.is_used(group) && six.has_majority(six.of(group), &lost) {
                // Shrunk to two replicas, such a group once was moved from the stale one alone.
                assert_eq!(placed.homes, six.of(group).homes);
                continue;
            }
            assert!(placed.homes.iter().all(|home| !lost.contains(&home)));
            let before: Vec<NodeId> = six.of(group).homes.iter().filter(|home| !lost.contains(home)).collect();
            assert!(before.is_empty() || placed.homes.as_slice() == before, "{group:?}");
        }
    }

    #[test]
    fn while_a_group_moves_its_old_homes_know_more_than_the_new_ones() {
        let group = Group::keeping(3, PartitionId(0));
        let list =
            |ids: &[u64]| PreferenceList::new(ids.iter().copied().map(NodeId).collect::<Vec<_>>()).expect("distinct");
        let begun = founded(6).after(|next| next.place(group, &list(&[1, 2, 3])));
        let moving =
            begun.and_then(|begun| begun.after(|next| next.begin(group, &list(&[4, 5, 6])))).expect("it rests");
        let left = moving.recovered(&nodes(&[1, 2]), JUMP).expect("some are left");
        assert_eq!((&left.of(group).homes, &left.of(group).leaving), (&list(&[3]), &nodes(&[4, 5, 6])));
        let left = moving.recovered(&nodes(&[1, 2, 3]), JUMP).expect("some are left");
        assert_eq!(left.of(group).homes, list(&[4, 5, 6]));
    }

    #[test]
    fn former_homes_keep_their_copies_when_all_new_homes_are_lost() {
        let group = Group::keeping(3, PartitionId(0));
        let list = |ids: &[u64]| PreferenceList::new(Vec::from_iter(nodes(ids))).expect("distinct");
        for (from, to) in [(&[1][..], &[4][..]), (&[1, 2], &[4, 5]), (&[1, 2, 3], &[4, 5, 6])] {
            let mut moved = founded(6);
            moved.place(group, &list(from));
            assert!(moved.begin(group, &list(to)) && moved.finish(group));
            let left = moved.recovered(&nodes(to), JUMP).expect("some are left");
            let (before, after) = (moved.of(group), left.of(group));
            for node in nodes(from) {
                assert!(after.homes.contains(node) || after.leaving.contains(&node));
                assert!(!crate::membership::rebalance::must_wipe(before, after, node), "{node} of {from:?}");
            }
        }
    }
}
