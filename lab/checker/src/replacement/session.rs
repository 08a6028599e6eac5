//! Session order: below `linearizable`, a session's blind write replaces what the session has seen of the key.
//!
//! **Rules**, for a blind write that was acknowledged at its first attempt:
//! - *Upon a read that shows its value*: no value that the session had seen before may stand beside it.
//! - *Upon a later read of the same session*: no such value may show at all. This judges deletes too.
//!
//! **Exempt** are values that were written twice, and writes that the parent module exempts for another reason than
//! their level. So is the value of a retried write, since the session may know only one attempt. A session's own blind
//! write at a strict level is not exempt: its last attempt covers the other attempts.
//!
//! A *case* is a read to which a rule applies. O(n log n), plus the pairs of siblings in each read.

use std::collections::BTreeMap;

use super::{Rules, end, latest, level, replaces_all, sole_writers, writes};
use crate::by_key::{ByKey, KeyHistory};
use crate::finding::{Allowances, Judgement, Violation, op};
use crate::history::{History, Nanos, Seen, ValueId};
use crate::level::Promise;
use crate::promises::Facts;

/// Judges every read against the blind writes of sessions. A session is a process's operations with `+session`.
pub fn check_sessions(history: &History, facts: &Facts, allow: &Allowances<'_>) -> Judgement {
    let mut judgement = Judgement::default();
    if history.operations.iter().any(|operation| level(history, operation).1) {
        ByKey::new(history).for_each(|key| check_key(key, Rules { history, facts, allow }, &mut judgement));
    }
    judgement
}

fn check_key(key: &KeyHistory<'_>, rules: Rules<'_>, judgement: &mut Judgement) {
    let (history, operations) = (key.history, &key.history.operations);
    let replaces = |index: &usize| {
        let write = &operations[*index];
        let is_eventual = Promise::of(history, write) != Promise::Linearizable;
        level(history, write).1
            && is_eventual
            && replaces_all(history, write)
            && rules.binds(*index)
            && !rules.is_retried(*index)
    };
    // For each process: each of its writes, with the time from which that write precedes a call.
    let mut own: BTreeMap<u64, Vec<(Nanos, usize)>> = BTreeMap::new();
    for (index, write) in writes(key).filter(|(index, _)| replaces(index)) {
        own.entry(write.process).or_default().push((end(write).saturating_add(1), index));
    }
    own.values_mut().for_each(|writes| writes.sort_unstable());
    let writers = sole_writers(key);
    let first_seen = first_seen(key, &writers, rules);
    for (index, read) in key.operations() {
        let Some(values) = KeyHistory::seen(read).map(Seen::values) else { continue };
        let last_own = own.get(&read.process).filter(|_| level(history, read).1).and_then(|own| latest(own, read.call));
        let shown = values.iter().filter_map(|value| writers.get(value).copied()).filter(replaces);
        let mut replacing = shown.chain(last_own).peekable();
        judgement.judged += u64::from(replacing.peek().is_some());
        let mut pairs = replacing.flat_map(|by| values.iter().map(move |value| (by, *value)));
        judgement.violations.extend(pairs.find_map(|(by, value)| {
            let earlier = *first_seen.get(&(operations[by].process, value))?;
            (end(&operations[earlier]) < operations[by].call).then(|| {
                let [first, second, third] = [earlier, by, index].map(|index| op(history, index));
                let value = history.names.value_text(value);
                let words =
                    format!("{first}; then {second} in the same session, which must replace {value}; yet {third}");
                Violation::new("session-value-not-replaced", key.key, [earlier, by, index], words).missing(index, by)
            })
        }));
    }
}

/// The operation by which each session first saw each value that is not exempt.
fn first_seen(
    key: &KeyHistory<'_>,
    writers: &BTreeMap<ValueId, usize>,
    rules: Rules<'_>,
) -> BTreeMap<(u64, ValueId), usize> {
    let mut first = BTreeMap::new();
    for (index, operation) in key.operations().filter(|(_, operation)| level(key.history, operation).1) {
        let is_strict = Promise::of(key.history, operation) != Promise::Weak;
        let read = KeyHistory::seen(operation).map_or(&[][..], Seen::values);
        let written = operation.action.written().filter(|value| writers.get(value) == Some(&index));
        let counts =
            |write: &usize| rules.binds(*write) && (!rules.is_retried(*write) || (*write == index && is_strict));
        for value in read.iter().copied().chain(written).filter(|value| writers.get(value).is_some_and(counts)) {
            first.entry((operation.process, value)).or_insert(index);
        }
    }
    first
}
