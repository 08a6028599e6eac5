//! Risks of a layout with regions: what stops without each region, and what is allowed but fragile.

use std::collections::BTreeMap;
use std::fmt;

use quorate_ring::{NodeId, Region};
use serde::Serialize;

use super::{Group, Layout};
use crate::quorum::tally::Needed;
use crate::{Access, BucketName, BucketProperties, Level};

/// The operations that clients in the other regions cannot do while one region is down or cut off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outage {
    /// The region that is down or cut off.
    pub region: Region,
    /// The levels that fail for some keys of a bucket. A bucket at which none fails is left out.
    pub stops: BTreeMap<BucketName, Vec<Level>>,
    /// Whether members, buckets and users cannot change.
    pub stops_layout_changes: bool,
}

/// A warning about a use of regions that is allowed but fragile. `Display` is one sentence without a full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionWarning {
    /// The listed members have no region, while other members have one.
    NoRegion(Vec<NodeId>),
    /// A bucket has a plain number of copies, though there are several regions or its level has a scope.
    NotByRegion(BucketName),
    /// A bucket has so few copies in the listed regions that a majority there needs every copy.
    FewCopies(BucketName, Vec<Region>),
    /// A bucket's level names a region in which it has no copy.
    NoCopy(BucketName, Region),
}

impl Layout {
    /// Returns the operations that stop when each region is down, given where keys live now. Empty with fewer than two
    /// regions.
    pub fn outages(&self) -> Vec<Outage> {
        let names = self.regions.names();
        names.iter().filter(|_| names.len() > 1).map(|region| self.outage(*region)).collect()
    }

    fn outage(&self, region: Region) -> Outage {
        let is_up = |node| self.regions.of(node) != Some(region) && !self.is_given_up(node);
        let fails = |group, level| {
            self.get(group).map(|placed| &placed.homes).is_some_and(|homes| {
                Needed::at(level, Access::Write, homes).is_ok_and(|needed| !needed.is_met(homes, is_up))
            })
        };
        let local = self.regions.names().into_iter().filter(|other| *other != region).map(Level::LocalQuorumIn);
        let mut levels = vec![Level::One];
        levels.extend(local.chain([Level::Quorum, Level::EachQuorum, Level::All, Level::Linearizable]));
        let stopped = |bucket: &BucketProperties| {
            let stops = |level: &Level| self.partitions().iter().any(|it| fails(self.group(bucket, it), *level));
            (bucket.name.clone(), Vec::from_iter(levels.iter().copied().filter(stops)))
        };
        let stops = self.buckets.values().map(stopped).filter(|(_, levels)| !levels.is_empty()).collect();
        Outage { region, stops, stops_layout_changes: fails(Group::OF_LAYOUT, Level::Linearizable) }
    }

    /// Returns warnings about the fragile parts of the layout's use of regions.
    pub fn region_warnings(&self) -> Vec<RegionWarning> {
        let regions = self.regions.names().len();
        let without = Vec::from_iter(self.members.keys().copied().filter(|node| self.regions.of(*node).is_none()));
        let mut warnings = Vec::new();
        warnings.extend((regions > 0 && !without.is_empty()).then_some(RegionWarning::NoRegion(without)));
        for bucket in self.buckets.values() {
            let (name, level) = (|| bucket.name.clone(), self.regions.level(bucket));
            let Some(copies) = self.regions.copies.get(&bucket.id) else {
                warnings.extend((regions > 1 || level.is_regional()).then(|| RegionWarning::NotByRegion(name())));
                continue;
            };
            let few = Vec::from_iter(copies.iter().filter(|(_, count)| *count < 3).map(|(region, _)| region));
            warnings.extend((!few.is_empty()).then(|| RegionWarning::FewCopies(name(), few)));
            let empty = level.region().filter(|region| copies.of(*region) == 0);
            warnings.extend(empty.map(|region| RegionWarning::NoCopy(name(), region)));
        }
        warnings
    }
}

impl fmt::Display for Outage {
    /// A heading, and an indented line for all buckets that lose the same levels.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let can = if self.stops_layout_changes { "cannot" } else { "can still" };
        let others = if self.stops.is_empty() { "no level stops" } else { "these levels stop:" };
        write!(f, "without region {}, the layout {can} change, and {others}", self.region)?;
        let mut alike = BTreeMap::<_, Vec<_>>::new();
        self.stops.iter().for_each(|(bucket, levels)| alike.entry(levels).or_default().push(bucket));
        alike.iter().try_for_each(|(levels, buckets)| write!(f, "\n  in {}: {}", listed(buckets), listed(levels)))
    }
}

impl fmt::Display for RegionWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoRegion(nodes) => write!(
                f,
                "some nodes have a region, but not {}: buckets with copies by region store nothing there",
                listed(nodes)
            ),
            Self::NotByRegion(bucket) => write!(
                f,
                "bucket {bucket} does not name its copies by region: they may be anywhere, and local_quorum and \
                 each_quorum mean quorum"
            ),
            Self::FewCopies(bucket, regions) => write!(
                f,
                "bucket {bucket} keeps fewer than 3 copies in {}: one node that is down stops local_quorum there, and \
                 each_quorum",
                listed(regions)
            ),
            Self::NoCopy(bucket, region) => {
                write!(f, "bucket {bucket} keeps no copy in {region}: its level local_quorum@{region} means quorum")
            }
        }
    }
}

fn listed(all: &[impl ToString]) -> String {
    Vec::from_iter(all.iter().map(ToString::to_string)).join(", ")
}
