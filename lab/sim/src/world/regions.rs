//! Regions: the workload `regions`.
//!
//! The operator changes the copies of each region, moves nodes between regions, and removes regions. Whole regions are
//! cut off. Clients name their own region, whichever node they ask.
//!
//! **Checks**, beside those of histories.
//! - No local quorum lacks a write that it is owed. So a fault shows also if no client reads at that moment.
//! - No node holds a value or a hint unless some layout has allowed that in its region.

use std::collections::BTreeSet;

use quorate_checker::history::Outcome;
use quorate_checker::level::split_session;
use quorate_protocol::membership::layout::{BucketSpec, Layout, RegionChange, Regions};
use quorate_protocol::{Dot, Level, Tick};
use quorate_ring::{Copies, NodeId, Places, REPLICAS_MAX, Region};

use super::moves::LOSES_DISKS;
use super::{Event, World};
use crate::fault::{Episode, Fault, FaultKind, Strike};
use crate::judge::Violation;
use crate::message::{BUCKET, Key};
use crate::options::Options;
use crate::random::Random;
use crate::recorder::Given;

const CHECK_MICROS: usize = 250_000;

/// Returns whether each region keeps at least two copies. With one copy, the loss of a disk loses acknowledged local
/// writes.
pub(super) fn survive_losses(options: &Options) -> bool {
    LOSES_DISKS.iter().any(|kind| options.faults.contains(kind)) || options.random_of("losses", 0).chance(400)
}

/// The regions with which a run begins.
pub(super) fn first(options: &Options, founders: &[NodeId]) -> Regions {
    let nodes = founders.iter().map(|node| (*node, options.region(node.0))).collect();
    let mut regions = Regions { nodes, ..Regions::default() };
    let copies = some_copies(options, &regions, &mut options.random_of("copies", 0));
    regions.copies.extend(copies.map(|copies| (BUCKET, copies)));
    regions
}

/// Copies that the regions can keep, no fewer than the run's checks assume. At times none are found.
fn some_copies(options: &Options, regions: &Regions, random: &mut Random) -> Option<Copies> {
    let least = 1 + u8::from(survive_losses(options));
    (0..4).find_map(|_| {
        let counts = BTreeSet::from_iter(regions.nodes.values().copied()).into_iter().map(|region| {
            let most = u8::try_from(regions.members(region).count()).unwrap_or(REPLICAS_MAX);
            (region, random.pick(&[0, least, 2, 3, 3]).min(most))
        });
        let copies = Copies::try_from(Vec::from_iter(counts.filter(|(_, count)| *count >= least)));
        copies.ok().filter(|copies| copies.total() >= options.replicas)
    })
}

impl World {
    /// Plans the checks, and when a region is cut off.
    pub(crate) fn plan_regions(&mut self, begin: Tick, chaos_micros: u64) {
        for micros in (0..2 * chaos_micros).step_by(CHECK_MICROS) {
            self.schedule(begin.after(micros), Event::CheckRegions);
        }
        let mut random = self.options.random_of("cut off", 0);
        let cuts =
            if self.options.limits.without.contains(&FaultKind::Partition) { 0 } else { random.pick(&[0, 1, 2]) };
        for cut in 0..cuts {
            let region = self.options.region(random.next());
            let (inside, outside) = self.nodes.keys().partition(|node| self.options.region(node.0) == region);
            let from = begin.after(random.below(chaos_micros * 2 / 3));
            let until = from.after(1 + random.below(chaos_micros / 3));
            for (at, fault) in [(from, Fault::Partition(vec![inside, outside])), (until, Fault::Mend)] {
                self.plan(at, FaultKind::Partition, Strike { episode: Episode(u32::MAX - cut), fault });
            }
        }
    }

    /// Draws a change that the operator may ask for, and that concerns a member or its region.
    pub(super) fn some_region_change(&self, layout: &Layout, node: NodeId, random: &mut Random) -> RegionChange {
        let (regions, bucket) = (layout.regions(), layout.buckets()[&BUCKET].clone());
        let add =
            |number| RegionChange::Add { region: self.options.region(number), nodes: [node].into(), copies: [].into() };
        let Some(region) = regions.of(node) else { return add(node.0) };
        let left = bucket.replicas - regions.copies.get(&BUCKET).map_or(0, |copies| copies.of(region));
        match random.below(12) {
            0 => add(random.next()),
            1 if left >= self.options.replicas => RegionChange::Remove { region, is_lost: false },
            _ => {
                let bucket =
                    BucketSpec { copies: some_copies(&self.options, regions, random), ..regions.spec(&bucket) };
                RegionChange::Place { bucket, is_new: false }
            }
        }
    }

    pub(super) fn check_regions(&mut self) {
        if self.options.has_regions() && self.census.violations.is_empty() {
            let exposed = self.recorder.dots.iter().find_map(|(key, dots)| self.exposed_write(*key, dots));
            let found = exposed.or_else(|| self.stored_outside());
            self.census.violations.extend(found);
        }
    }

    /// Finds an acknowledged write that a local read by the newest layout could miss, although the read must see the
    /// write.
    fn exposed_write(&self, key: Key, dots: &[Given]) -> Option<Violation> {
        let (placed, history) = (self.placed(key), &self.recorder.history);
        dots.iter().filter_map(|given| given.index).find_map(|index| {
            let write = history.operations.get(index).filter(|it| it.outcome == Outcome::Ok)?;
            let level: Level = split_session(history.names.word_text(write.level?)).0.parse().ok()?;
            let lacks = |home: &NodeId| {
                let record = self.nodes[home].disk.current().records.get(&key);
                let has = |dot: Dot| {
                    record.is_some_and(|it| it.eventual.context().covers(dot)) || self.recorder.purged.covers(dot)
                };
                let answers = !self.nodes[home].has_lost && !placed.refilling.contains(home);
                answers && !dots.iter().any(|it| it.index == Some(index) && has(it.dot))
            };
            let most_lack = |among: Places| 2 * placed.homes.at(among).filter(lacks).count() > among.count().into();
            let misses = |region: &Region| placed.homes.local(*region).into_iter().all(most_lack);
            let region = match level {
                Level::EachQuorum => placed.homes.regions().find(misses),
                _ => level.region().filter(misses),
            }?;
            let words = format!(
                "#{index} of {key} was acknowledged at {level}, and a quorum of {region} lacks it at {} us",
                self.now.0
            );
            Some(Violation { operations: vec![index], ..Violation::new("local-write-exposed", words) })
        })
    }

    fn stored_outside(&self) -> Option<Violation> {
        let may_store = |node| self.layouts.values().any(|layout| layout.regions().may_store(node, BUCKET));
        let node = self.nodes.values().filter(|node| !may_store(node.id)).find(|node| {
            let image = node.disk.current();
            image.records.keys().any(|key| *key != Key::REGISTER) || image.hints.values().any(|it| it.bucket == BUCKET)
        })?;
        Some(Violation::new("stored-outside-regions", format_args!("{} holds a value or a hint", node.id)))
    }
}
