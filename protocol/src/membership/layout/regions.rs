//! Regions in the layout: the region of each member, and the buckets that keep their copies by region.
//!
//! A bucket that keeps its copies by region has groups of its own. A change here only says where those groups belong;
//! ordinary [rebalancing](crate::membership::rebalance) moves them there.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_ring::{Copies, NodeId, PlacementError, PlacementTable, REPLICAS_MAX, Region, Ring};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::Scope;
use super::{
    BucketRefusal, BucketSpec, Buckets, Group, Layout, LayoutChange, LayoutRefusal, MemberChange, MemberRefusal,
    Membership, Site, digest, possible,
};
use crate::{BucketId, BucketName, BucketProperties, Level};

/// The settings that place keys by region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Regions {
    /// The members that have a region.
    pub nodes: BTreeMap<NodeId, Region>,
    /// The buckets that keep their copies by region.
    pub copies: BTreeMap<BucketId, Copies>,
    /// The buckets whose default level has a scope.
    pub scopes: BTreeMap<BucketId, Scope>,
}

impl Regions {
    /// Whether no member and no bucket has anything to do with regions.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The regions that have members.
    pub fn names(&self) -> BTreeSet<Region> {
        self.nodes.values().copied().collect()
    }

    /// The default level of a bucket, as it was set.
    pub fn level(&self, bucket: &BucketProperties) -> Level {
        self.scopes.get(&bucket.id).map_or(bucket.level, |scope| scope.level(bucket.level))
    }

    /// Returns the default level of a bucket for a client. For a client without a region, `local_quorum` becomes
    /// `each_quorum`, which satisfies `local_quorum` in every region.
    pub fn level_for(&self, bucket: &BucketProperties, client: impl FnOnce() -> Option<Region>) -> Level {
        match self.level(bucket) {
            Level::LocalQuorum => client().map_or(Level::EachQuorum, Level::LocalQuorumIn),
            level => level,
        }
    }

    /// The region of a member.
    pub fn of(&self, node: NodeId) -> Option<Region> {
        self.nodes.get(&node).copied()
    }

    /// The members in a region.
    pub fn members(&self, region: Region) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(move |(_, of)| **of == region).map(|(node, _)| *node)
    }

    /// Whether a node may store values of a bucket.
    pub fn may_store(&self, node: NodeId, bucket: BucketId) -> bool {
        self.copies.get(&bucket).is_none_or(|copies| self.of(node).is_some_and(|region| copies.of(region) > 0))
    }

    /// The table by which to route to a bucket. While members are missing, it is only a guess.
    pub fn table<'a>(&self, ring: &'a Ring, bucket: &BucketProperties) -> Option<&'a PlacementTable> {
        let regional = self.copies.get(&bucket.id).and_then(|copies| ring.regional_table(copies));
        regional.or_else(|| ring.nearest_table(bucket.replicas))
    }
}

/// A requested change of regions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RegionChange {
    /// Members are in a region from now on.
    Add {
        /// The region, new or not.
        region: Region,
        /// The members.
        nodes: BTreeSet<NodeId>,
        /// How many copies each of these buckets keeps in the region from now on.
        copies: BTreeMap<BucketName, u8>,
    },
    /// No bucket keeps copies in a region any more, and its members leave.
    Remove {
        /// The region.
        region: Region,
        /// Whether the region's members are gone for good, with the data that they alone held.
        is_lost: bool,
    },
    /// A bucket is created or changed, together with its copies by region.
    Place {
        /// The bucket's settings.
        bucket: BucketSpec,
        /// Whether the change creates the bucket.
        is_new: bool,
    },
    /// A node joins a region, as with [`MemberChange::Join`]. A node that is a member already stays where it is.
    Join {
        /// The node.
        node: NodeId,
        /// The node's address, zone and weight.
        site: Site,
        /// The region, new or not.
        region: Region,
    },
}

impl LayoutChange {
    /// Turns a join into a join of `region`. Any other change is returned as it is.
    #[must_use]
    pub fn in_region(self, region: Option<Region>) -> Self {
        match (self, region) {
            (Self::Member(MemberChange::Join { node, address, zone, weight }), Some(region)) => {
                Self::Region(RegionChange::Join { node, site: Site::new(address, zone, weight), region })
            }
            (change, _) => change,
        }
    }

    /// Whether a node asks to join.
    #[must_use]
    pub fn is_join(&self) -> bool {
        matches!(self, Self::Member(MemberChange::Join { .. }) | Self::Region(RegionChange::Join { .. }))
    }
}

/// Why regions do not change, or forbid another change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Error)]
pub enum RegionRefusal {
    /// Only a node of 0.1.3 says this, in a cluster that has not finalised that release.
    #[error("the cluster is older than its nodes of 0.1.3: restart all nodes at once, with this release")]
    NotFinalized,
    /// No member and no bucket has this region.
    #[error("no region is called {0}; `quorate region list` shows all")]
    Unknown(Region),
    /// A region would have fewer nodes than copies.
    #[error(
        "region {region} has too few nodes for bucket {bucket}: {copies} needed, {nodes} staying. `quorate region add` \
         gives it more"
    )]
    TooFewNodes {
        /// The region.
        region: Region,
        /// The bucket.
        bucket: BucketName,
        /// The number of copies that the bucket keeps in the region.
        copies: u8,
        /// The members that would stay there.
        nodes: usize,
    },
    /// A bucket would have no copy, or too many.
    #[error("bucket {0} must keep 1 to {REPLICAS_MAX} copies over all regions: change its --replicas first")]
    Total(BucketName),
    /// The change treats a bucket as placed by region and it is not, or the other way round.
    #[error("name all copies of bucket {0} by region, as in `quorate bucket set {0} --replicas eu=3,us=3`")]
    NameAll(BucketName),
}

impl Layout {
    /// The regions of members and buckets.
    pub fn regions(&self) -> &Regions {
        &self.regions
    }

    /// The ring of the members that stay, with all tables that [`Layout::aim`] needs.
    ///
    /// # Errors
    /// No ring can be built, for the same reasons as in [`possible`].
    pub fn placement(&self) -> Result<Ring, PlacementError> {
        let Regions { nodes, copies, .. } = &self.regions;
        Ok(possible(self.ring())?.with_regions(nodes, copies.values().chain(&self.register_copies())))
    }

    /// Returns this first layout with `regions`, for a cluster that has regions from its start. The regions are part of
    /// the cluster's origin, so founders who disagree on the regions refuse each other.
    #[must_use]
    pub fn founded_in(mut self, regions: Regions) -> Self {
        if regions.is_empty() {
            return self;
        }
        self.origin = self.origin.wrapping_add(digest(&regions));
        self.regions = regions.clone();
        for (id, copies) in regions.copies {
            let Some(bucket) = self.buckets.get(&id).cloned() else { continue };
            self.set_apart(&bucket);
            self.buckets.insert(id, BucketProperties { replicas: copies.total(), ..bucket });
        }
        self.place_empty(|_| true);
        self
    }

    /// The copies by region that a group is to have.
    pub(super) fn copies_of(&self, group: Group) -> Option<Copies> {
        match group.buckets {
            Buckets::Changing(bucket) => self.regions.copies.get(&bucket).cloned(),
            Buckets::Keeping(0) => self.register_copies(),
            Buckets::Keeping(_) => None,
        }
    }

    /// Returns the copies of the layout register in each region. With three regions or more, the register has five or
    /// three copies, and no region has a majority of them.
    fn register_copies(&self) -> Option<Copies> {
        let regions = self.regions.names();
        let with_more_than = |count| regions.iter().copied().filter(move |region| self.staying_in(*region) > count);
        with_more_than(0).nth(2)?;
        let places = Vec::from_iter(with_more_than(0).chain(with_more_than(1)));
        let mut counts = BTreeMap::<Region, u8>::new();
        for region in places.get(..5).unwrap_or(&places[..3]) {
            *counts.entry(*region).or_default() += 1;
        }
        Vec::from_iter(counts).try_into().ok()
    }

    fn staying_in(&self, region: Region) -> usize {
        let stays = |node: &NodeId| self.members.get(node).is_some_and(|site| site.membership == Membership::Stays);
        self.regions.members(region).filter(stays).count()
    }

    /// Puts the groups that hold nothing yet where they belong.
    pub(super) fn place_empty(&mut self, is_empty: impl Fn(&Group) -> bool) {
        let Ok(ring) = self.placement() else { return };
        for group in Vec::from_iter(self.iter().map(|(group, _)| group).filter(is_empty)) {
            if let Some(homes) = self.aim(group, &ring) {
                self.place(group, homes);
            }
        }
    }

    /// Refuses a layout whose regions cannot keep their copies. Copies that were already missing in `before`, as after
    /// a recovery, may stay missing.
    pub(super) fn check_regions(&self, before: &Self) -> Result<(), RegionRefusal> {
        for bucket in self.buckets.values() {
            let Some(wanted) = self.regions.copies.get(&bucket.id) else { continue };
            if wanted.total() != bucket.replicas {
                return Err(RegionRefusal::NameAll(bucket.name.clone()));
            }
            for (region, copies) in wanted.iter() {
                let missing = |layout: &Self| {
                    let copies = layout.regions.copies.get(&bucket.id).map_or(0, |it| it.of(region));
                    usize::from(copies).saturating_sub(layout.staying_in(region))
                };
                if missing(self) > missing(before) {
                    let (bucket, nodes) = (bucket.name.clone(), self.staying_in(region));
                    return Err(RegionRefusal::TooFewNodes { region, bucket, copies, nodes });
                }
            }
        }
        Ok(())
    }

    pub(super) fn with_regions(&self, change: &RegionChange) -> Result<Self, LayoutRefusal> {
        // Each step begins at this ring epoch, so that all of them together make one layout.
        let (mut next, step) = (self.clone(), |next: Self| Self { epoch: self.epoch, ..next });
        match change {
            RegionChange::Place { bucket, is_new } => next = step(next.with_spec(bucket, *is_new)?),
            RegionChange::Join { node, site, region } => {
                let Site { address, zone, weight, .. } = site.clone();
                next = step(next.with_members(&MemberChange::Join { node: *node, address, zone, weight })?);
                if !self.members.contains_key(node) {
                    next.regions.nodes.insert(*node, *region);
                }
            }
            RegionChange::Add { region, nodes, copies } => {
                if let Some(node) = nodes.iter().copied().find(|node| !self.members.contains_key(node)) {
                    return Err(MemberRefusal::NoMember { node }.into());
                }
                next.regions.nodes.extend(nodes.iter().map(|node| (*node, *region)));
                for (bucket, count) in copies {
                    next = step(next.with_count(bucket, *region, *count)?);
                }
            }
            RegionChange::Remove { region, is_lost } => {
                let is_there = |id| self.regions.copies.get(id).is_some_and(|copies| copies.of(*region) > 0);
                if !self.buckets.keys().any(is_there) && self.regions.members(*region).next().is_none() {
                    return Err(RegionRefusal::Unknown(*region).into());
                }
                for bucket in self.buckets.values().filter(|bucket| is_there(&bucket.id)) {
                    next = step(next.with_count(&bucket.name, *region, 0)?);
                }
                for node in self.regions.members(*region).filter(|node| !self.is_given_up(*node)) {
                    let goes = if *is_lost { MemberChange::Lose { node } } else { MemberChange::Leave { node } };
                    next = step(next.with_members(&goes)?);
                }
            }
        }
        Ok(if next == *self { next } else { Self { epoch: self.next_epoch(), ..next } })
    }

    /// Returns the next layout, in which a bucket keeps `count` copies in one region.
    fn with_count(&self, name: &BucketName, region: Region, count: u8) -> Result<Self, LayoutRefusal> {
        let bucket = self.buckets.get(&name.id()).filter(|known| known.name == *name);
        let bucket = bucket.ok_or_else(|| BucketRefusal::NoBucket { bucket: name.clone() })?;
        let copies = self.regions.copies.get(&bucket.id).ok_or_else(|| RegionRefusal::NameAll(name.clone()))?;
        let copies = copies.with(region, count).map_err(|_count| RegionRefusal::Total(name.clone()))?;
        self.with_spec(&BucketSpec { copies: Some(copies), ..self.regions.spec(bucket) }, false)
    }

    /// The next layout, in which a bucket has these settings.
    fn with_spec(&self, spec: &BucketSpec, is_new: bool) -> Result<Self, LayoutRefusal> {
        let (bucket, copies) = (&spec.properties, spec.copies.as_ref());
        let (id, replicas) = (bucket.name.id(), copies.map_or(bucket.replicas, Copies::total));
        let (bucket, exists) = (BucketProperties { id, replicas, ..bucket.clone() }, self.buckets.contains_key(&id));
        if is_new && exists && (self.regions.copies.get(&id) != copies || self.regions.level(&bucket) != spec.level()) {
            return Err(BucketRefusal::Exists { bucket: bucket.name }.into());
        }
        let next = if is_new { self.with_new_bucket(&bucket)? } else { self.with_changed_bucket(&bucket)? };
        let mut next = Self { epoch: self.next_epoch(), ..next };
        next.regions.set(spec);
        if copies.is_some() {
            next.set_apart(&bucket);
        }
        if !exists {
            next.place_empty(|group| group.buckets == Buckets::Changing(id));
        }
        Ok(next)
    }
}

impl fmt::Display for RegionChange {
    /// Describes the change for the audit log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { region, nodes, copies } => {
                write!(f, "add to region {region}:")?;
                nodes.iter().try_for_each(|node| write!(f, " {node}"))?;
                copies.iter().try_for_each(|(bucket, count)| write!(f, ", {count} copies of bucket {bucket}"))
            }
            Self::Remove { region, is_lost: true } => write!(f, "give up region {region} as lost"),
            Self::Remove { region, .. } => write!(f, "remove region {region}"),
            Self::Place { bucket, is_new } => {
                let verb = if *is_new { "create" } else { "set" };
                write!(f, "{verb} bucket {} {}", bucket.properties.name, bucket.options().join(" "))
            }
            Self::Join { node, site, region } => write!(f, "let {node} join region {region}, at {}", site.address),
        }
    }
}

#[cfg(test)]
mod tests;
