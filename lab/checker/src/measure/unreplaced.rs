//! Counts the blind writes that failed to replace an earlier acknowledged write, whether or not their level promises
//! replacement.
//!
//! The evidence is a read that shows both values. A read of the earlier value alone may only be stale. A put with a
//! context that was retried can come back by itself, so it is no evidence.

use std::collections::BTreeSet;

use super::Measured;
use super::report::Rate;
use crate::by_key::{ByKey, KeyHistory};
use crate::history::{Operation, Outcome};
use crate::replacement::{replaces_all, sole_writers};

pub(super) fn of(measured: Measured<'_>) -> Rate {
    let (history, operations) = (measured.history, &measured.history.operations);
    let was_retried = |write: &Operation| write.detail.as_ref().is_some_and(|detail| detail.attempts > Some(0));
    let acknowledged = |index: &usize| {
        let write = &operations[*index];
        write.end.filter(|_| replaces_all(history, write) || !was_retried(write))
    };
    // Selects, among `writes`, each write that had to replace another of `writes`.
    let replacing = |writes: Vec<usize>| {
        let first = writes.iter().filter_map(acknowledged).min();
        writes.into_iter().filter(move |index| {
            let write = &operations[*index];
            let is_later = first.is_some_and(|first| first < write.call);
            is_later && write.outcome == Outcome::Ok && replaces_all(history, write) && measured.has(*index)
        })
    };
    let (mut judged, mut failed) = (0, BTreeSet::new());
    ByKey::new(history).for_each(|key| {
        let writers = sole_writers(key);
        judged += replacing(writers.values().copied().collect()).count();
        for seen in key.operations().filter_map(|(_, read)| KeyHistory::seen(read)) {
            failed.extend(replacing(seen.values().iter().filter_map(|value| writers.get(value).copied()).collect()));
        }
    });
    Rate::of(failed.len() as u64, judged as u64)
}
