//! Data safety: which partitions lack a copy or a majority, and how many further nodes may fail.
//!
//! `quorate status`, `/readyz`, the console and the metrics all judge by [`Layout::is_served`]. They differ only in
//! what they know of the links between nodes. A partition counts once, by its worst bucket. For example, with a bucket
//! of one copy the cluster tolerates no failure, however many copies other buckets keep.

use std::collections::BTreeSet;
use std::fmt;

use quorate_ring::NodeId;

use super::{Group, Layout, Placed};
use crate::quorum::level::majority;
use crate::quorum::tally::Needed;
use crate::{Access, Level};

/// The safety of all keys, as one node sees the cluster. `Display` gives the verdict and the figures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Safety {
    /// The number of partitions.
    pub partitions: usize,
    /// Partitions with fewer whole copies in reach than their bucket keeps. A copy that is being filled is not whole.
    pub under_replicated: usize,
    /// Partitions without a majority in reach. Their keys cannot be served at `quorum` or `linearizable`. With two
    /// copies, a partition also counts while `quorum` waits for a former replica.
    pub unavailable: usize,
    /// How many further nodes may fail, whichever nodes these are, before some partition lacks a majority.
    pub failures_tolerated: usize,
}

/// The verdict on a [`Safety`], from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Every partition has all its copies.
    Healthy,
    /// Every partition has a majority, but some partition lacks a copy.
    Degraded,
    /// Some partition lacks a majority.
    Unavailable,
}

impl Layout {
    /// Returns the safety of the keys of all buckets, if only the members for which `serves` is true take requests.
    pub fn safety(&self, serves: impl Fn(NodeId) -> bool) -> Safety {
        self.safety_over(|one, other| serves(one) && serves(other))
    }

    /// Whether some replica can coordinate reads and writes of a group's keys at a level. `reaches(one, other)` says
    /// that both nodes serve, and that the first gets answers from the second.
    pub fn is_served(&self, group: Group, level: Level, reaches: impl Fn(NodeId, NodeId) -> bool) -> bool {
        let Some(Placed { homes, leaving, refilling, .. }) = self.get(group) else { return false };
        let coordinates = |coordinator| {
            let answers = |node| reaches(coordinator, node) && !self.is_given_up(node) && !refilling.contains(&node);
            let has_former = || leaving.iter().all(|former| reaches(coordinator, *former) || self.is_given_up(*former));
            [Access::Read, Access::Write].into_iter().all(|access| {
                Needed::at(level, access, homes).is_ok_and(|needed| needed.is_met(homes, answers))
                    && (!level.needs_former_replicas(access, self.replicas(group)) || has_former())
            })
        };
        homes.iter().any(coordinates)
    }

    /// Returns the safety of the keys of all buckets, over the links that [`Layout::is_served`] takes.
    pub fn safety_over(&self, reaches: impl Fn(NodeId, NodeId) -> bool) -> Safety {
        let reaches = |one, other| reaches(one, other) && !self.is_given_up(one) && !self.is_given_up(other);
        let (mut under_replicated, mut unavailable) = (BTreeSet::new(), BTreeSet::new());
        let mut failures_tolerated = usize::MAX;
        for (group, placed) in self.iter().filter(|(group, _)| *group != Group::OF_LAYOUT && self.is_used(*group)) {
            let copies =
                |from| placed.homes.iter().filter(|node| reaches(from, *node) && placed.is_intact(*node)).count();
            if placed.homes.iter().all(|from| copies(from) < self.replicas(group).into()) {
                under_replicated.insert(group.partition);
            }
            let is_served = self.is_served(group, Level::Quorum, reaches);
            if !is_served {
                unavailable.insert(group.partition);
            }
            failures_tolerated = failures_tolerated.min(if is_served { placed.failures_tolerated(reaches) } else { 0 });
        }
        Safety {
            partitions: self.partitions().count().into(),
            under_replicated: under_replicated.len(),
            unavailable: unavailable.len(),
            failures_tolerated: failures_tolerated.min(self.members.len()),
        }
    }
}

impl Placed {
    /// Returns how many replicas may fail, whichever these are, before no replica reaches a majority.
    fn failures_tolerated(&self, reaches: impl Fn(NodeId, NodeId) -> bool) -> usize {
        let serving = Vec::from_iter(self.homes.iter().filter(|node| reaches(*node, *node)));
        let spare = |failed: u32| {
            let left = || serving.iter().enumerate().filter(|(at, _)| failed >> at & 1 == 0).map(|(_, node)| *node);
            left().filter_map(|from| self.beyond_majority(|to| left().any(|it| it == to) && reaches(from, to))).max()
        };
        let most = spare(0).unwrap_or(0);
        if serving.iter().all(|one| serving.iter().all(|other| reaches(*one, *other))) {
            return most;
        }
        // The replica that reaches the most may be among those that fail.
        let failures = (1..1 << serving.len()).map(|failed: u32| (failed, failed.count_ones() as usize));
        let fatal = failures.filter(|(failed, count)| *count <= most && spare(*failed).is_none());
        fatal.map(|(_, count)| count - 1).min().unwrap_or(most)
    }

    /// Returns how many more replicas serve than a majority needs, or `None` without a majority. A moving group needs a
    /// majority of its old replicas and of its new ones.
    fn beyond_majority(&self, serves: impl Fn(NodeId) -> bool) -> Option<usize> {
        let [old, new] = self.homes.halves().map(|half| {
            let counts =
                |(at, node): &(usize, NodeId)| half.contains(*at) && serves(*node) && !self.refilling.contains(node);
            self.homes.iter().enumerate().filter(counts).count().checked_sub(majority(half.count()).into())
        });
        Some(old?.min(new?))
    }
}

impl Safety {
    /// Returns the verdict.
    #[must_use]
    pub fn health(&self) -> Health {
        match (self.unavailable, self.under_replicated) {
            (0, 0) => Health::Healthy,
            (0, _) => Health::Degraded,
            _ => Health::Unavailable,
        }
    }
}

impl Health {
    /// Returns the verdict's name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

impl fmt::Display for Safety {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partitions, under_replicated, unavailable, failures_tolerated } = *self;
        let lack = |count| if count == 1 { "lacks" } else { "lack" };
        let copies = format!("{} a copy", lack(under_replicated));
        match self.health() {
            Health::Healthy => write!(f, "All keys can be served at quorum. No partition lacks a copy")?,
            Health::Degraded => {
                write!(f, "All keys can be served at quorum. {under_replicated} of {partitions} partitions {copies}")?;
            }
            Health::Unavailable => {
                let (keys, lack) = (if unavailable == partitions { "Keys" } else { "Some keys" }, lack(unavailable));
                write!(f, "{keys} are unavailable at quorum. {unavailable} of {partitions} partitions ")?;
                return write!(f, "{lack} a majority, and {under_replicated} {copies}.");
            }
        }
        match failures_tolerated {
            0 if under_replicated == 0 => {
                write!(f, ", but the loss of one node can make keys unavailable, as with few copies or a cut link.")
            }
            0 => write!(f, ", and the cluster has no node to spare."),
            1 => write!(f, ", and the cluster can lose any one node."),
            nodes => write!(f, ", and the cluster can lose any {nodes} nodes."),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::{Member, PartitionId, Partitions, PreferenceList, RingEpoch, RingSpec};

    use super::*;
    use crate::replica::record::WriteMode;
    use crate::{BucketId, BucketProperties};

    const FIRST: Group = Group::keeping(3, PartitionId(0));

    /// Has one bucket for each number of copies.
    fn layout(nodes: u64, copies: &[u8]) -> Layout {
        let members = (1..=nodes).map(|id| Member::new(NodeId(id))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(16).expect("a power of two"), members);
        let bucket = |copies: &u8| BucketProperties {
            id: BucketId((*copies).into()),
            ..BucketProperties::new(format!("b{copies}").parse().expect("a name"), *copies, WriteMode::Mixed)
        };
        Layout::found(spec, [], copies.iter().map(bucket)).expect("a ring")
    }

    fn without(layout: &Layout, down: &[u64]) -> Safety {
        layout.safety(|node| !down.contains(&node.0))
    }

    #[test]
    fn three_nodes_lose_a_copy_and_then_their_majority() {
        let said = |down| without(&layout(3, &[3]), down).to_string();
        let served = "All keys can be served at quorum.";
        assert_eq!(said(&[]), format!("{served} No partition lacks a copy, and the cluster can lose any one node."));
        assert_eq!(
            said(&[3]),
            format!("{served} 16 of 16 partitions lack a copy, and the cluster has no node to spare.")
        );
        assert_eq!(
            said(&[2, 3]),
            "Keys are unavailable at quorum. 16 of 16 partitions lack a majority, and 16 lack a copy."
        );
    }

    #[test]
    fn the_bucket_with_the_fewest_copies_decides() {
        let tolerated = |copies| without(&layout(5, copies), &[]).failures_tolerated;
        assert_eq!([&[5][..], &[5, 3], &[5, 4], &[3, 2], &[1]].map(tolerated), [2, 1, 1, 0, 0]);
        let said = without(&layout(5, &[3, 2]), &[]).to_string();
        assert!(said.contains("No partition lacks a copy, but the loss of one node can make keys"), "{said}");
        assert_eq!(without(&layout(5, &[3, 5]), &[1]).under_replicated, 16, "a partition counts once");
    }

    #[test]
    fn a_copy_that_is_refilled_is_missing_and_one_that_moves_is_not() {
        let resting = layout(5, &[3]);
        let homes = resting.of(FIRST).homes.clone();
        let [first, second, third] = homes.as_slice().try_into().expect("three replicas");
        let refilling = resting.after(|next| next.refill(FIRST, first)).expect("two replicas are intact");
        let safety = without(&refilling, &[]);
        assert_eq!((safety.health(), safety.under_replicated, safety.failures_tolerated), (Health::Degraded, 1, 0));

        let added = (1..=5).map(NodeId).find(|node| !homes.contains(*node)).expect("two nodes are no replicas");
        let to = PreferenceList::new(vec![first, second, added]).expect("distinct");
        let moving = resting.after(|next| next.begin(FIRST, &to)).expect("the group rests");
        assert_eq!(without(&moving, &[]), without(&resting, &[]));
        let spare = |down: &[NodeId]| moving.of(FIRST).beyond_majority(|node| !down.contains(&node));
        assert_eq!([spare(&[third]), spare(&[third, added]), spare(&[first, added])], [Some(0), Some(0), None]);
    }

    /// The dumb twin tries every set of failed nodes with the coordinator's own quorum.
    #[test]
    fn the_figures_are_those_of_trying_every_failure() {
        for (nodes, copies) in [(5, 3), (7, 3), (7, 4), (7, 5)] {
            let layout = layout(nodes, &[copies]);
            let serves = |down: u32| move |node: NodeId| down >> (node.0 - 1) & 1 == 0;
            let unavailable = |down| {
                let homes = (0..16).map(|at| &layout.of(Group::keeping(copies, PartitionId(at))).homes);
                homes.filter(|homes| !Needed::majority(homes).is_met(homes, serves(down))).count()
            };
            let fatal = Vec::from_iter((0..1 << nodes).filter(|down| unavailable(*down) > 0));
            for down in 0..1 << nodes {
                let further = fatal.iter().map(|fatal| (fatal & !down).count_ones()).min().expect("all may fail");
                let safety = layout.safety(serves(down));
                let expected = (unavailable(down), further.saturating_sub(1) as usize);
                assert_eq!((safety.unavailable, safety.failures_tolerated), expected, "{nodes} nodes, down: {down:b}");
            }
        }
    }

    #[test]
    fn a_cut_link_counts_for_the_loss_of_the_replica_that_reaches_both_its_ends() {
        let over = |copies, cut: &[[u64; 2]]| {
            let is_cut =
                |one: NodeId, other: NodeId| cut.iter().any(|it| [[one.0, other.0], [other.0, one.0]].contains(it));
            let safety = layout(copies, &[copies as u8]).safety_over(|one, other| !is_cut(one, other));
            (safety.health(), safety.failures_tolerated)
        };
        assert_eq!([over(3, &[]), over(3, &[[2, 3]])], [(Health::Healthy, 1), (Health::Healthy, 0)]);
        assert_eq!(over(3, &[[1, 2], [2, 3]]), (Health::Degraded, 0));
        assert_eq!(over(3, &[[1, 2], [2, 3], [1, 3]]), (Health::Unavailable, 0));
        assert_eq!([over(5, &[[1, 2]]), over(5, &[[1, 2], [1, 3]])], [(Health::Healthy, 2), (Health::Healthy, 1)]);
    }

    #[test]
    fn a_level_that_waits_for_a_former_replica_is_not_served_without_it() {
        let resting = layout(5, &[3]);
        let homes = resting.of(FIRST).homes.clone();
        let [first, second, former] = homes.as_slice().try_into().expect("three replicas");
        let added = (1..=5).map(NodeId).find(|node| !homes.contains(*node)).expect("two nodes are no replicas");
        let to = PreferenceList::new(vec![first, second, added]).expect("distinct");
        let moved = resting.after(|next| next.begin(FIRST, &to) && next.finish(FIRST)).expect("the group rests");
        let served = |level: Level| moved.is_served(FIRST, level, |one, other| ![one, other].contains(&former));
        assert_eq!([Level::One, Level::Quorum, Level::All].map(served), [true, true, false]);
    }
}
