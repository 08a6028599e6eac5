//! Predicts what each level can achieve in each region, from distances and cuts alone.
//!
//! **Model.** A message takes half the round trip between its two regions, and no time within one. Nodes and disks take
//! no time. An operation is coordinated in its client's region, and waits for the nearest replicas that meet its level:
//! once. A linearizable write waits twice, unless its region has one of at most three copies. A blind write at a strict
//! level reads first. A write goes to all regions at once; across a cut, when that has ended.
//!
//! **Not modelled.** Other faults, the time to notice a cut or its end, read repair, and proposers that compete.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::history::Nanos;
use crate::level::{Access, copies, counted_as, reads_before_writing};

/// One region of a run.
#[derive(Clone, Debug)]
pub struct Site {
    /// The region's name.
    pub name: String,
    /// The number of the region's copies of each key; 0 if the bucket names none.
    pub copies: u8,
    /// The processes of the history that ran there.
    pub clients: BTreeSet<u64>,
    /// The round trips to each region of the run, in the order of the regions and including this one. Empty if they are
    /// not known.
    pub round_trips: Vec<Nanos>,
}

/// A model of regions whose round trips are known. A region is named by its index in `sites`.
pub(crate) struct Model<'a> {
    pub(crate) sites: &'a [Site],
    /// The cuts: each is the index of a region, and the interval in which that region was cut off.
    pub(crate) cuts: Vec<(usize, Range<Nanos>)>,
}

impl Model<'_> {
    /// Returns the regions that an operation waits for, nearest first, or `None` if the operation cannot meet its level
    /// at the moment `at`. Without a moment, no region is cut off.
    pub(crate) fn asked(&self, level: &str, access: Access, from: usize, at: Option<Nanos>) -> Option<Vec<usize>> {
        let all = self.sites.iter().map(|site| site.copies).sum();
        // A region answers as a whole or not at all, so a majority of its copies is as good as one copy, or all copies.
        let mut missing = match level {
            "any" | "local_quorum" => 1,
            "each_quorum" => all,
            _ => copies(level, access, all)?,
        };
        let is_reached = |to: &usize| at.is_none_or(|at| self.open_from(from, *to, at) == at);
        let mut reached = Vec::from_iter((0..self.sites.len()).filter(is_reached));
        reached.sort_by_key(|to| (self.sites[from].round_trips[*to], *to != from));
        let last = reached.iter().position(|to| {
            missing = missing.saturating_sub(self.sites[*to].copies);
            missing == 0
        })?;
        reached.truncate(last + 1);
        Some(reached)
    }

    /// How long an operation takes while nothing is cut, without the read before a blind write.
    pub(crate) fn latency(&self, level: &str, access: Access, from: usize) -> Option<Nanos> {
        let farthest = self.asked(level, access, from, None)?.pop()?;
        let may_offer = self.sites[from].copies > 0 && self.sites.iter().map(|site| site.copies).sum::<u8>() <= 3;
        let rounds = if level == "linearizable" && access == Access::Write && !may_offer { 2 } else { 1 };
        Some(rounds * self.sites[from].round_trips[farthest])
    }

    /// Returns how long a blind write spends reading before the write itself is sent.
    pub(crate) fn first_round(&self, level: &str, from: usize) -> Nanos {
        self.latency(counted_as(level, Access::Write), Access::Read, from)
            .filter(|_| reads_before_writing(level))
            .unwrap_or(0)
    }

    /// Returns the time at which a message between two regions arrives.
    pub(crate) fn arrival(&self, from: usize, to: usize, sent: Nanos) -> Nanos {
        self.open_from(from, to, sent).saturating_add(self.sites[from].round_trips[to] / 2)
    }

    /// The end of the cut that parts two regions at a moment; that moment if there is none.
    fn open_from(&self, a: usize, b: usize, at: Nanos) -> Nanos {
        let cut = self.cuts.iter().find(|(region, time)| (*region == a) != (*region == b) && time.contains(&at));
        cut.map_or(at, |(_, time)| time.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_linearizable_write_beside_one_of_three_copies_takes_one_round_trip() {
        let write_from_first = |copies: [u8; 2]| {
            let site = |at: usize| Site {
                name: String::new(),
                copies: copies[at],
                clients: BTreeSet::new(),
                round_trips: vec![40 * at as Nanos, 40 - 40 * at as Nanos],
            };
            Model { sites: &[site(0), site(1)], cuts: Vec::new() }.latency("linearizable", Access::Write, 0)
        };
        assert_eq!([[1, 2], [0, 3], [2, 3]].map(write_from_first), [Some(40), Some(80), Some(80)]);
    }
}
