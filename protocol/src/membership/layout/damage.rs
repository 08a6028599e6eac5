//! Damage repair: which data a node with a damaged disk may drop, and pull again from the other replicas.
//!
//! The unit is a *group*: the keys of one partition in the buckets that share their replicas.
//!
//! **Promise.** A node drops a group only if enough other replicas have sent a Merkle sum of their whole copy: with
//! three replicas, both others. While one of those is unreachable or damaged too, the node keeps its copy.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::NodeId;

use super::{Group, Layout, Membership, Placed};

/// The damaged groups that a node may still give up. The driver asks every peer, and then calls [`Damage::next`].
#[derive(Debug)]
pub struct Damage<'a> {
    layout: &'a Layout,
    me: NodeId,
    /// For each group, the replicas that have sent no sum of that group.
    groups: BTreeMap<Group, BTreeSet<NodeId>>,
}

impl<'a> Damage<'a> {
    /// Begins with all damaged groups of which the node is a replica.
    pub fn new(layout: &'a Layout, me: NodeId, is_damaged: impl Fn(Group) -> bool) -> Self {
        let damaged = layout.iter().filter(|(group, placed)| placed.homes.contains(me) && is_damaged(*group));
        Self { layout, me, groups: damaged.map(|(group, _)| (group, BTreeSet::from([me]))).collect() }
    }

    /// The groups for whose sums a peer must be asked.
    pub fn shared_with(&self, peer: NodeId) -> impl Iterator<Item = Group> {
        self.groups.keys().copied().filter(move |group| self.layout.of(*group).homes.contains(peer))
    }

    /// Records a peer's answer to a request for Merkle sums. `asked` has the group of each sum that was asked for.
    /// Without an answer, `sums` is empty.
    pub fn shown(&mut self, peer: NodeId, asked: impl IntoIterator<Item = Group>, sums: &[Option<u64>]) {
        for (at, group) in asked.into_iter().enumerate() {
            if sums.get(at).is_none_or(Option::is_none) {
                self.groups.entry(group).and_modify(|without| _ = without.insert(peer));
            }
        }
    }

    /// The layout in which the node wipes and rebuilds the groups that it can safely drop, if there are any.
    #[must_use]
    pub fn next(self) -> Option<Layout> {
        let Self { layout, me, groups } = self;
        let safe = groups
            .iter()
            .filter(|(group, without)| layout.of(**group).can_refill(**group, |replica| without.contains(&replica)));
        layout.after(|next| safe.filter(|(group, _)| next.refill(**group, me)).count() > 0)
    }
}

impl Layout {
    /// Returns the groups that cannot heal, because too few of their copies are whole. Each group comes with the
    /// replicas that cannot read their copy, or have dropped it. Only an operator may give up the writes that those
    /// replicas alone have acknowledged.
    pub fn beyond_healing(&self, is_unreadable: impl Fn(NodeId, Group) -> bool) -> BTreeMap<Group, BTreeSet<NodeId>> {
        let is_lost = |node| self.members.get(&node).is_some_and(|site| site.membership == Membership::Lost);
        let damaged = |(group, placed): (Group, &Placed)| {
            let unreadable: BTreeSet<NodeId> =
                placed.homes.iter().filter(|replica| is_unreadable(*replica, group)).collect();
            let heals = placed.can_refill(group, |replica| is_lost(replica) || unreadable.contains(&replica));
            (!unreadable.is_empty() && !heals).then(|| (group, &unreadable | &placed.refilling))
        };
        self.iter().filter_map(damaged).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::{PartitionId, PreferenceList, RingEpoch};

    use super::*;

    #[test]
    fn a_damaged_group_is_given_up_only_if_the_other_homes_show_all_of_it() {
        let groups = [0, 1, 2, 3].map(|partition| Group::keeping(3, PartitionId(partition)));
        let [first, second, _elsewhere, sound] = groups;
        let homes = [[1, 2, 3], [1, 2, 4], [2, 3, 4], [1, 2, 3]]
            .map(|homes| PreferenceList::new(homes.map(NodeId).to_vec()).expect("distinct"));
        let layout = Layout::of_groups(RingEpoch(1), groups.into_iter().zip(homes));
        let damage = || Damage::new(&layout, NodeId(1), |group| group != sound);
        assert!(damage().shared_with(NodeId(2)).eq([first, second]) && damage().shared_with(NodeId(3)).eq([first]));
        let next = |sums: &[Option<u64>]| {
            let mut damage = damage();
            damage.shown(NodeId(2), [first, first, second], sums);
            damage.next()
        };
        let without = |lost: &[Group]| layout.after(|next| lost.iter().all(|group| next.refill(*group, NodeId(1))));
        assert_eq!(next(&[Some(7); 3]), without(&[first, second]));
        assert_eq!(next(&[Some(7), None, Some(7)]), without(&[second]), "a bucket is damaged there, too");
        assert_eq!(next(&[]), None, "the peer is away");
    }

    fn at_homes(count: u64) -> (Layout, Group) {
        let group = Group::keeping(3, PartitionId(0));
        let homes = PreferenceList::new((1..=count).map(NodeId).collect::<Vec<_>>()).expect("distinct");
        (Layout::of_groups(RingEpoch(1), [(group, homes)]), group)
    }

    /// Two damaged replicas once waited for each other for ever.
    #[test]
    fn two_damaged_homes_of_five_heal() {
        let (layout, group) = at_homes(5);
        let mut damage = Damage::new(&layout, NodeId(1), |_| true);
        damage.shown(NodeId(2), [group], &[None]);
        assert!(damage.next().is_some());
        assert!(layout.beyond_healing(|node, _| node <= NodeId(2)).is_empty());
    }

    #[test]
    fn of_three_homes_one_damaged_heals_and_two_do_not() {
        let ((layout, group), both) = (at_homes(3), BTreeSet::from([NodeId(1), NodeId(2)]));
        assert!(layout.beyond_healing(|node, _| node == NodeId(2)).is_empty());
        assert_eq!(layout.beyond_healing(|node, _| both.contains(&node)), [(group, both.clone())].into());
        let dropped = layout.after(|next| next.refill(group, NodeId(1))).expect("two are left");
        assert!(dropped.beyond_healing(|_, _| false).is_empty());
        assert_eq!(dropped.beyond_healing(|node, _| node == NodeId(2)), [(group, both)].into());
    }
}
