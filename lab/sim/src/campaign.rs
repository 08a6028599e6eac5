//! Campaigns: the summed statistics of many simulated runs.
//!
//! **Promise.** A campaign reports its coverage: operations by outcome, faults by kind, and the marked branches of the
//! code that were taken. A branch that was never taken, or a kind of fault that never took effect, was not tested,
//! whatever the verdict.

use std::collections::BTreeMap;

use quorate_checker::history::Outcome;
use quorate_protocol::notes::Mark;

use crate::fault::FaultKind;
use crate::run::Report;

/// Runs from which on a campaign must have taken every branch and seen every fault.
pub const ENOUGH_SEEDS: u64 = 2_000;

/// Branches that random runs reach too seldom for a campaign to ask for them, or only where values expire; each is
/// taken by a script.
pub const RARE: [Mark; 4] = [Mark::AcceptDirty, Mark::StateTooLarge, Mark::Expired, Mark::ChainReadExpired];

/// Branches that only the workload `types` reaches.
pub const OF_PAGES: [Mark; 5] =
    [Mark::PagesFetched, Mark::CaughtUp, Mark::TreeCopied, Mark::TreesJoined, Mark::PagesSwept];

/// Branches that only the workloads `feed` and `staleness` reach.
pub const OF_FEEDS: [Mark; 3] = [Mark::FeedFailedOver, Mark::FeedPositionGone, Mark::AnsweredAlone];

/// The counts of what happened, in one run or in many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Operations by outcome.
    pub operations: BTreeMap<Outcome, u64>,
    /// Faults that took effect, by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Branches taken, by mark.
    pub marks: BTreeMap<Mark, u64>,
    /// The number of keys with linearizable operations for which the checker decided whether those were linearizable.
    pub keys_decided: u64,
    /// The number of keys for which the checker gave up the search for a linearizable order.
    pub keys_undecided: u64,
    /// States of chains that were chosen.
    pub chosen: u64,
    /// The number of unsynced changes that crashes lost.
    pub lost_changes: u64,
    /// The number of events simulated.
    pub events: u64,
    /// Virtual time, in microseconds.
    pub virtual_micros: u64,
}

impl Tally {
    /// Adds the counts of another tally to this one.
    pub fn add(&mut self, more: &Self) {
        add(&mut self.operations, &more.operations);
        add(&mut self.faults, &more.faults);
        add(&mut self.marks, &more.marks);
        self.keys_decided += more.keys_decided;
        self.keys_undecided += more.keys_undecided;
        self.chosen += more.chosen;
        self.lost_changes += more.lost_changes;
        self.events += more.events;
        self.virtual_micros += more.virtual_micros;
    }
}

/// The totals of many runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Campaign {
    /// The number of runs.
    pub seeds: u64,
    /// Runs that broke a promise.
    pub failed: u64,
    /// The sum of the tallies of all runs.
    pub tally: Tally,
}

impl Campaign {
    /// Adds a run.
    pub fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.failed += u64::from(!report.violations.is_empty());
        self.tally.add(&report.tally);
    }

    /// Adds another campaign.
    pub fn merge(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.failed += other.failed;
        self.tally.add(&other.tally);
    }

    /// Branches that no run took, although random runs can.
    pub fn missing_marks(&self) -> Vec<Mark> {
        let usual = Mark::ALL
            .iter()
            .copied()
            .filter(|mark| !RARE.contains(mark) && !OF_PAGES.contains(mark) && !OF_FEEDS.contains(mark));
        usual.filter(|mark| !self.tally.marks.contains_key(mark)).collect()
    }

    /// Kinds of fault that took effect in no run.
    pub fn missing_faults(&self) -> Vec<FaultKind> {
        FaultKind::ALL.iter().copied().filter(|kind| !self.tally.faults.contains_key(kind)).collect()
    }

    /// Returns how many of every 1000 operations succeeded.
    pub fn success_permille(&self) -> u64 {
        let all: u64 = self.tally.operations.values().sum();
        self.tally.operations.get(&Outcome::Ok).copied().unwrap_or(0) * 1000 / all.max(1)
    }
}

fn add<K: Copy + Ord>(sum: &mut BTreeMap<K, u64>, more: &BTreeMap<K, u64>) {
    for (key, count) in more {
        *sum.entry(*key).or_default() += count;
    }
}
