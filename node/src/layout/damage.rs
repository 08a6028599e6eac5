//! Which groups a node drops and refills when its disk is damaged.
//!
//! **Promise.** It gives up a group only if every other home has shown a sum of all that it holds of it. While one of
//! them is away, or is damaged too, they need each other.

use std::collections::BTreeSet;

use quorate_ring::NodeId;

use super::{Group, Layout};

/// The damaged groups that a node may still give up. The driver asks every peer, and then calls [`Damage::next`].
#[derive(Debug)]
pub struct Damage<'a> {
    layout: &'a Layout,
    me: NodeId,
    groups: BTreeSet<Group>,
}

impl<'a> Damage<'a> {
    /// Begins with all damaged groups that the node is home to.
    pub fn new(layout: &'a Layout, me: NodeId, is_damaged: impl Fn(Group) -> bool) -> Self {
        let damaged = layout.iter().filter(|(group, placed)| placed.homes.contains(me) && is_damaged(*group));
        Self { layout, me, groups: damaged.map(|(group, _)| group).collect() }
    }

    /// The groups for whose sums a peer must be asked.
    pub fn shared_with(&self, peer: NodeId) -> impl Iterator<Item = Group> {
        self.groups.iter().copied().filter(move |group| self.layout.of(*group).homes.contains(peer))
    }

    /// A peer has answered. `asked` has the group of each sum that was asked for. Without an answer, `sums` is empty.
    pub fn shown(&mut self, asked: impl IntoIterator<Item = Group>, sums: &[Option<u64>]) {
        for (at, group) in asked.into_iter().enumerate() {
            if sums.get(at).is_none_or(Option::is_none) {
                self.groups.remove(&group);
            }
        }
    }

    /// The layout in which the node begins anew with the groups that are left, if there are any.
    #[must_use]
    pub fn next(self) -> Option<Layout> {
        self.layout.after(|next| self.groups.iter().filter(|group| next.refill(**group, self.me)).count() > 0)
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
            damage.shown([first, first, second], sums);
            damage.next()
        };
        let without = |lost: &[Group]| layout.after(|next| lost.iter().all(|group| next.refill(*group, NodeId(1))));
        assert_eq!(next(&[Some(7); 3]), without(&[first, second]));
        assert_eq!(next(&[Some(7), None, Some(7)]), without(&[second]), "a bucket is damaged there, too");
        assert_eq!(next(&[]), None, "the peer is away");
    }
}
