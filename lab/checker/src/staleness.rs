//! Staleness measurement: how far each read was behind, in writes and in time.
//!
//! **Measure.** For every read: `k`, the number of acknowledged writes that had returned before the read was called and
//! are newer than the read's result, and `t`, the time from the first return of those writes to the read's call. Fresh
//! is `k == 0`. Staleness is never overstated: a write counts only if it is provably newer.
//!
//! **Newer.** A write is newer than a result if it was called after *every* write in the result had returned (so for
//! siblings: newer than the freshest of them; an unknown write never returns, so nothing is provably newer). An absent
//! result stands for the initial state or for any delete called before the read ended, whichever is newest. Further:
//! - *Registers* (keys on which nobody saw siblings and nobody says what was covered): deletes count as writes.
//! - *Siblings*: a missing value does not count if a delete called before the read ended may have removed it, and
//!   deletes do not count, for what they removed is not known; except where covers say so:
//! - *With `covers`* a write or delete is also newer than a result of one value if it covered that value, directly or
//!   through others, even where the two overlapped.
//!
//! **P(fresh | t).** The curve of probabilistically bounded staleness: each read is put into a bucket by the time from
//! the last acknowledgement on its key to its call; reads before the first are in none. As `k` is never overstated, the
//! curve is an upper bound.
//!
//! **Limits.** At most [`NEWER_MAX`] writes are looked at for one read: `k` stops growing there. A failed cas that says
//! what it saw is a read, on a register. Reads of values that nobody or several operations wrote count as unjudged.
//! Any other read is stale if it missed a write, even a write whose value other writes have too.
//!
//! **Complexity.** O(n log n), plus the writes that each read is behind.
//!
//! Source: Bailis et al., Probabilistically Bounded Staleness for Practical Partial Quorums (VLDB 2012).

use std::collections::BTreeMap;

use crate::by_key::ByKey;
use crate::history::{History, KeyId, Nanos, WordId};
use crate::lineage::{Coverers, Lineage, Model, Reading};
use crate::measure::numbers::quantiles;
use crate::measure::report::Quantiles;

/// Writes looked at for one read. A read that is further behind is hopelessly stale, and the exact number tells nobody
/// anything.
pub const NEWER_MAX: usize = 1_000;

/// The staleness of one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Staleness {
    /// The index of the read in the history.
    pub read: usize,
    /// The key that was read.
    pub key: KeyId,
    /// The number of newer acknowledged writes that the read missed; 0 is fresh.
    pub k: u32,
    /// The time from the first return of a missed write to the read's call; 0 if the read was fresh.
    pub t: Nanos,
    /// The missed write that returned first.
    pub first_missed: Option<usize>,
    /// Time from the last acknowledgement of any write on the key to the read's call; `None` if there was none.
    pub since_ack: Option<Nanos>,
}

/// The staleness of the reads at one level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Level {
    /// The number of reads that were checked.
    pub reads: u64,
    /// The number of reads that prove nothing, because the writer of their result is not known.
    pub unjudged: u64,
    /// The number of stale reads.
    pub stale: u64,
    /// The largest number of writes that a read was behind.
    pub k_max: u32,
    /// The quantiles of `t` among the reads that were behind.
    pub t: Quantiles,
    /// P(fresh | t): the reads by the time since the last acknowledgement, up to each of [`BOUNDS`] and beyond.
    pub curve: [Step; BOUNDS.len() + 1],
}

/// One step of a curve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The number of reads in this step.
    pub reads: u64,
    /// The number of the step's reads that were fresh.
    pub fresh: u64,
}

/// Bounds that serve from a local cluster to another continent: 1, 2 and 5 of each decade from 100 us to 10 s.
pub const BOUNDS: [Nanos; 16] = {
    let mut bounds = [0; 16];
    let (mut i, mut decade) = (0, 100_000);
    while i < 16 {
        bounds[i] = decade * [1, 2, 5][i % 3];
        if i % 3 == 2 {
            decade *= 10;
        }
        i += 1;
    }
    bounds
};

/// Measures the reads of each level; `None` where no level is said.
pub fn check(history: &History) -> BTreeMap<Option<WordId>, Level> {
    let mut levels = BTreeMap::<_, (Level, Vec<Nanos>)>::new();
    measure(history, |read, staleness| {
        let (level, behind) = levels.entry(history.operations[read].level).or_default();
        let Some(Staleness { k, t, since_ack, .. }) = staleness else {
            level.unjudged += 1;
            return;
        };
        level.reads += 1;
        level.k_max = level.k_max.max(k);
        behind.extend((k > 0).then_some(t));
        if let Some(since_ack) = since_ack {
            let step = &mut level.curve[BOUNDS.partition_point(|bound| *bound < since_ack)];
            step.reads += 1;
            step.fresh += u64::from(k == 0);
        }
    });
    let levels = levels.into_iter();
    levels
        .map(|(name, (level, mut behind))| {
            (name, Level { stale: behind.len() as u64, t: quantiles(&mut behind), ..level })
        })
        .collect()
}

/// Measures every read, fresh ones too, in order of key and call. Calls `visit` with the read's index and its
/// staleness, which is `None` if the read proves nothing.
pub fn measure(history: &History, mut visit: impl FnMut(usize, Option<Staleness>)) {
    ByKey::new(history).for_each(|key| {
        let lineage = Lineage::new(key);
        let mut acks: Vec<Nanos> = lineage.writes.iter().filter(|write| write.acked).map(|write| write.end).collect();
        acks.sort_unstable();
        let mut newer = Newer::new(&lineage);
        for read in &lineage.reads {
            let acked = acks.partition_point(|ack| *ack < read.call);
            let since_ack = acked.checked_sub(1).map(|last| read.call - acks[last]);
            let staleness = (!read.opaque).then(|| {
                let (k, first) = newer.than(read);
                let t = first.map_or(0, |node| read.call - lineage.node(node).end);
                Staleness {
                    read: read.op,
                    key: key.key,
                    k,
                    t,
                    first_missed: first.map(|node| lineage.node(node).op),
                    since_ack,
                }
            });
            visit(read.op, staleness);
        }
    });
}

/// Finds the writes that are newer than a read's result.
struct Newer<'a> {
    lineage: &'a Lineage,
    coverers: Option<&'a Coverers>,
    stamps: Vec<u32>,
    stamp: u32,
}

/// The writes counted for one read, and the first of them to return.
struct Count {
    k: u32,
    first: Option<(Nanos, u32)>,
}

impl<'a> Newer<'a> {
    fn new(lineage: &'a Lineage) -> Self {
        let coverers = (lineage.model == Model::Listed).then(|| lineage.coverers());
        Newer { lineage, coverers, stamps: vec![0; lineage.writes.len()], stamp: 0 }
    }

    fn than(&mut self, read: &Reading) -> (u32, Option<u32>) {
        let mut count = Count { k: 0, first: None };
        let freshest = self.freshest(read);
        let start = self.lineage.writes.partition_point(|write| Some(write.call) <= freshest);
        let rest = self
            .lineage
            .nodes()
            .skip(start)
            .take(NEWER_MAX)
            .take_while(|node| self.lineage.node(*node).call < read.call);
        for node in rest {
            if self.counts(read, node) {
                count.add(self.lineage, node);
            }
        }
        if let [value] = self.lineage.shown(read) {
            self.causally(read, *value, freshest, &mut count);
        }
        (count.k, count.first.map(|first| first.1))
    }

    /// Returns the time by which all writes that a read's result may stand for had returned. `None` is before
    /// everything.
    fn freshest(&self, read: &Reading) -> Option<Nanos> {
        let shown = self.lineage.shown(read);
        if shown.is_empty() {
            return self.lineage.latest_removal(read.end);
        }
        shown.iter().map(|node| self.lineage.node(*node).end).max()
    }

    /// Whether a write called after the freshest had returned is missed by the read.
    fn counts(&self, read: &Reading, node: u32) -> bool {
        let (lineage, write) = (self.lineage, self.lineage.node(node));
        if !write.acked || write.end >= read.call {
            return false;
        }
        match lineage.model {
            Model::Register => true,
            Model::Listed => write.value.is_some() && !lineage.removed_by(node, read.end),
            Model::Open => write.value.is_some() && lineage.latest_removal(read.end) < Some(write.call),
        }
    }

    /// Counts the writes that covered the value, directly or through others, except those already counted for being
    /// called later.
    fn causally(&mut self, read: &Reading, value: u32, freshest: Option<Nanos>, count: &mut Count) {
        let Some(coverers) = &self.coverers else { return };
        self.stamp += 1;
        let (mut stack, mut steps) = (vec![value], 0);
        while let Some(below) = stack.pop() {
            for node in coverers.of(below).iter().copied() {
                steps += 1;
                let write = self.lineage.node(node);
                if steps > NEWER_MAX
                    || write.call >= read.call
                    || std::mem::replace(&mut self.stamps[node as usize], self.stamp) == self.stamp
                {
                    continue;
                }
                stack.push(node);
                let counted = write.value.is_some() && Some(write.call) > freshest;
                if node != value
                    && !counted
                    && write.acked
                    && !write.twin
                    && write.end < read.call
                    && !self.lineage.removed_by(node, read.end)
                {
                    count.add(self.lineage, node);
                }
            }
        }
    }
}

impl Count {
    fn add(&mut self, lineage: &Lineage, node: u32) {
        self.k += 1;
        let first = (lineage.node(node).end, node);
        self.first = Some(self.first.map_or(first, |other| other.min(first)));
    }
}

#[cfg(test)]
mod tests;
