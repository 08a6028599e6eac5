//! Gamma: how far from linearizable a key was, as a time.
//!
//! **Measure.** Gamma is the least widening of all operations that makes the history of a key linearizable: every call
//! is moved `gamma / 2` earlier and every return `gamma / 2` later. Gamma is 0 exactly if the history is linearizable.
//!
//! **How.** A write with the reads of its value forms a *cluster*; clusters linked by successful cas form a *chain*,
//! whose operations must follow each other without anything between. Let `f` be a chain's first return and `s` its last
//! call.
//!
//! ```text
//!          f1 |--------------| s1          chain 1 lasts from f1 to s1 at least
//!                  f2 |-----------| s2     chain 2 from f2 to s2: they conflict
//!                  <------>                cured by a widening of s1 - f2, which lets 2 follow 1,
//!             <------------------->        or of s2 - f1, which lets 1 follow 2
//! ```
//!
//! Three kinds of conflict, each cured by a widening of its own, and gamma is the greatest of them:
//! - A read returned before its write was called: the time between.
//! - In a chain, an operation of an earlier cluster was called after one of a later cluster returned: the time between.
//! - Two chains each have an operation called after one of the other returned: `min(s1 - f2, s2 - f1)`, as far as
//!   positive. (This covers the conflict of two forward zones and of a backward zone within a forward one.)
//!
//! Widening adds no conflict, so curing all conflicts is enough; and pairs suffice, since a longer cycle of "must come
//! before" contains a cycle of length two. The greatest conflict of pairs is found in O(n log n): in order of `f`, only
//! chains with a greater `s` than all before can matter, and among these `s1 - f2` rises while `s2 - f1` falls.
//!
//! **Unknown outcomes.** An unknown write takes part, without a return, only if a read or a known cas needs the write's
//! value, directly or through the expectations of unknown cas. A failed cas that says what it saw is a read; any other
//! failed cas is left out.
//!
//! **Not measured**: keys with siblings, with values written twice, or with both deletes and absent
//! results, where it is not known which write a result names.
//!
//! Source: Golab et al., Client-Centric Benchmarking of Eventual Consistency for Cloud Storage Systems (ICDCS 2014).

use std::collections::BTreeMap;

use crate::by_key::{ByKey, KeyHistory};
use crate::history::{Action, History, Nanos, Outcome, ValueId};

/// The gamma score of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Score {
    /// Widening by this makes the key's history linearizable, and less does not.
    Widen(Nanos),
    /// No widening makes the history linearizable: a read returned a value that nobody wrote, or successful cas cannot
    /// all have succeeded.
    Never,
    /// This key is not measured.
    Unmeasured,
}

/// Measures every key, in order of key.
pub(crate) fn check(history: &History) -> Vec<Score> {
    let mut scores = Vec::new();
    ByKey::new(history).for_each(|key| {
        scores.push(match Register::read(key) {
            None => Score::Unmeasured,
            Some(register) => register.widening().map_or(Score::Never, Score::Widen),
        });
    });
    scores
}

/// Time, wide enough for before everything and after everything.
type Time = i128;

const BEFORE: Time = Time::MIN / 4;
const AFTER: Time = Time::MAX / 4;

#[derive(Clone, Copy, Debug)]
struct Write {
    zone: Zone,
    /// `None` is a delete or the initial state.
    value: Option<ValueId>,
    /// The value that the write expected, if it is a cas.
    expect: Option<Option<ValueId>>,
    known: bool,
}

/// The operations of one key that take part. The initial state is the first write.
struct Register {
    writes: Vec<Write>,
    /// The reads, each with its time and the value that it saw.
    reads: Vec<(Zone, Option<ValueId>)>,
    /// The index in `writes` of the write of each value.
    places: BTreeMap<Option<ValueId>, usize>,
}

impl Register {
    /// `None` if the key cannot be measured.
    fn read(key: &KeyHistory<'_>) -> Option<Self> {
        let beginning = Zone { first_end: BEFORE, last_call: BEFORE };
        let initial = Write { zone: beginning, value: None, expect: None, known: true };
        let mut register = Register { writes: vec![initial], reads: Vec::new(), places: BTreeMap::from([(None, 0)]) };
        for (_, operation) in key.operations() {
            let known = operation.outcome == Outcome::Ok;
            let zone =
                Zone { first_end: operation.end.map_or(AFTER, Time::from), last_call: Time::from(operation.call) };
            let mut write = |value, expect| register.writes.push(Write { zone, value, expect, known });
            match (&operation.action, operation.outcome) {
                _ if operation.action.has_siblings() => return None,
                (Action::Read { seen: Some(seen) }, Outcome::Ok)
                | (Action::Cas { observed: Some(seen), .. }, Outcome::Fail) => register.reads.push((zone, seen.held())),
                (Action::Read { .. }, _) | (_, Outcome::Fail) => {}
                (Action::Write { value }, _) => write(Some(*value), None),
                (Action::Delete, _) => write(None, None),
                (Action::Cas { expect, value, .. }, _) => write(Some(*value), Some(expect.held())),
            }
        }
        register.drop_unneeded();
        register.place().then_some(register)
    }

    /// Drops the unknown writes whose values nobody needs.
    fn drop_unneeded(&mut self) {
        let mut expects: BTreeMap<ValueId, Vec<Option<ValueId>>> = BTreeMap::new();
        let mut needed: Vec<Option<ValueId>> = self.reads.iter().map(|(_, value)| *value).collect();
        for write in &self.writes {
            match (write.known, write.value, write.expect) {
                (true, _, Some(expect)) => needed.push(expect),
                (false, Some(value), Some(expect)) => expects.entry(value).or_default().push(expect),
                _ => {}
            }
        }
        let mut kept: Vec<Option<ValueId>> = Vec::new();
        while let Some(value) = needed.pop() {
            kept.push(value);
            needed.extend(value.and_then(|value| expects.remove(&value)).into_iter().flatten());
        }
        kept.sort_unstable();
        self.writes.retain(|write| write.known || kept.binary_search(&write.value).is_ok());
    }

    /// Notes where each value was written; false if it is not known which write some result names.
    fn place(&mut self) -> bool {
        let deletes = self.writes.iter().skip(1).any(|write| write.value.is_none());
        let absence_met = self.reads.iter().any(|(_, value)| value.is_none())
            || self.writes.iter().any(|write| write.expect == Some(None));
        let mut values = self.writes.iter().enumerate().skip(1).filter(|(_, write)| write.value.is_some());
        !(deletes && absence_met) && values.all(|(place, write)| self.places.insert(write.value, place).is_none())
    }

    /// The least widening that will do; `None` if none does.
    fn widening(&self) -> Option<Nanos> {
        let chains = self.chains()?;
        let mut clusters: Vec<Zone> = self.writes.iter().map(|write| write.zone).collect();
        let mut worst = 0;
        for (read, value) in &self.reads {
            let place = *self.places.get(value)?;
            worst = worst.max(self.writes[place].zone.last_call - read.first_end);
            clusters[place].add(*read);
        }
        let mut zones: Vec<Zone> = Vec::with_capacity(chains.len());
        for chain in &chains {
            let mut zone = clusters[chain[0]];
            for place in &chain[1..] {
                let next = clusters[*place];
                worst = worst.max(zone.last_call - next.first_end);
                zone.add(next);
            }
            zones.push(zone);
        }
        Some(Nanos::try_from(worst.max(worst_pair(&mut zones))).expect("a difference of two times"))
    }

    /// The clusters of each chain, in order; `None` if operations contradict each other.
    fn chains(&self) -> Option<Vec<Vec<usize>>> {
        let mut next: Vec<Option<usize>> = vec![None; self.writes.len()];
        let mut heads: Vec<usize> = Vec::new();
        for (place, write) in self.writes.iter().enumerate() {
            let Some(expect) = write.expect else {
                heads.push(place);
                continue;
            };
            if next[*self.places.get(&expect)?].replace(place).is_some() {
                return None;
            }
        }
        let chain = |head| std::iter::successors(Some(head), |place: &usize| next[*place]).collect();
        let chains: Vec<Vec<usize>> = heads.into_iter().map(chain).collect();
        // A cas that no chain reaches is part of a cycle: it expects a value that follows from its own.
        (chains.iter().map(Vec::len).sum::<usize>() == self.writes.len()).then_some(chains)
    }
}

/// The first return and the last call of some operations.
#[derive(Clone, Copy, Debug)]
struct Zone {
    first_end: Time,
    last_call: Time,
}

impl Zone {
    fn add(&mut self, other: Zone) {
        self.first_end = self.first_end.min(other.first_end);
        self.last_call = self.last_call.max(other.last_call);
    }

    /// The cheaper cure of the conflict of two chains.
    fn cure(&self, other: &Zone) -> Time {
        (self.last_call - other.first_end).min(other.last_call - self.first_end)
    }
}

/// Returns the widening that the worst conflict between two chains of writes needs, or 0 if there is no conflict.
fn worst_pair(zones: &mut [Zone]) -> Time {
    zones.sort_unstable_by_key(|zone| zone.first_end);
    let (mut worst, mut tops) = (0, Vec::<Zone>::new());
    for zone in zones.iter() {
        // Among the tops the first term rises and the second falls: the best is where they cross.
        let cross = tops.partition_point(|top| top.last_call - zone.first_end < zone.last_call - top.first_end);
        let near = tops[cross.saturating_sub(1)..].iter().take(2);
        worst = near.map(|top| top.cure(zone)).fold(worst, Time::max);
        if tops.last().is_none_or(|top| top.last_call < zone.last_call) {
            tops.push(*zone);
        }
    }
    worst
}

#[cfg(test)]
mod tests;
