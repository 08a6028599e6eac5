//! Clear plans: which members the clear or removal of a bucket needs, and how it proceeds without those that do not
//! answer.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::NodeId;

use super::{Clear, Layout, Placed};
use crate::BucketId;
use crate::membership::register;
use crate::quorum::tally::Needed;

/// How a clear proceeds without the members that do not answer. The default plan needs none of those members.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClearPlan {
    /// The other keyspaces whose votes may all be on silent members, each with one of those members.
    pub unheard: BTreeMap<BucketId, NodeId>,
    /// The silent members that have the only copies of a bucket that is removed.
    pub spared: BTreeSet<NodeId>,
}

impl Layout {
    /// Plans a clear in which only some members have `answered`.
    ///
    /// # Errors
    /// The clear needs a member that has not answered. The error is that member's id.
    pub fn plan_clear(&self, clear: &Clear, answered: &BTreeSet<NodeId>) -> Result<ClearPlan, NodeId> {
        let others = self.groups_by_bucket().filter(|(it, _)| *it != clear.keyspace);
        let unheard = BTreeMap::from_iter(others.filter_map(|(it, _)| Some((it, self.silent_majority(it, answered)?))));
        let spared = if unheard.is_empty() { self.spared(clear, answered) } else { BTreeSet::new() };
        let can_search = !unheard.contains_key(&register::BUCKET);
        let for_others = unheard.values().next().copied().filter(|_| !can_search);
        let needed = for_others.or_else(|| self.silent_quorum(clear.keyspace, &(answered | &spared)));
        needed.map_or(Ok(ClearPlan { unheard, spared }), Err)
    }

    /// Returns one of the silent replicas of a keyspace, if those replicas could serve the keyspace by themselves.
    pub fn silent_quorum(&self, keyspace: BucketId, answered: &BTreeSet<NodeId>) -> Option<NodeId> {
        let in_region = || self.silent_region(keyspace, answered).filter(|_| keyspace != register::BUCKET);
        self.silent_majority(keyspace, answered).or_else(in_region)
    }

    /// Returns a silent replica of a partition of `keyspace` in which the nodes that have not `answered` are a
    /// majority. During a move the old replicas count: they have all that was acknowledged, and every operation needs a
    /// majority of them.
    pub fn silent_majority(&self, keyspace: BucketId, answered: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.placements(keyspace).find_map(|placed| {
            let is_silent = |node| !answered.contains(&node) || placed.refilling.contains(&node);
            let old = placed.homes.old();
            old.iter().find(|node| is_silent(*node)).filter(|_| Needed::majority(&old).is_met(&old, is_silent))
        })
    }

    fn placements(&self, keyspace: BucketId) -> impl Iterator<Item = &Placed> {
        self.partitions().iter().filter_map(move |partition| self.of_part((keyspace, partition)))
    }

    /// Returns the nodes that a bucket's removal can do without: each has the only copy of some keys, and has not
    /// `answered`. Writes that these nodes still accept are removed with the bucket, as was asked.
    fn spared(&self, clear: &Clear, answered: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let all = || self.placements(clear.keyspace).map(|placed| placed.homes.old());
        let may_spare = clear.removes && all().all(|old| old.len() == 1);
        all().map(|old| old.as_slice()[0]).filter(|node| may_spare && !answered.contains(node)).collect()
    }

    /// Returns the members that the removal of this bucket went ahead without. They must answer before the bucket is
    /// created again.
    pub fn uninformed(&self, bucket: BucketId) -> impl Iterator<Item = NodeId> {
        self.uninformed.get(&bucket).into_iter().flatten().copied().filter(|node| !self.is_given_up(*node))
    }

    /// Like [`Self::silent_majority`], but within one region. A silent majority of a region would go on taking writes
    /// at `local_quorum`.
    fn silent_region(&self, keyspace: BucketId, answered: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.placements(keyspace).find_map(|placed| {
            let old = placed.homes.old();
            old.regions().find_map(|region| {
                let [local, _] = old.in_region(region);
                old.at(local).filter(|node| !answered.contains(node)).nth(usize::from(local.count() / 2))
            })
        })
    }
}
