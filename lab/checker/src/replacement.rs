//! Replacement: a write replaces the writes that were acknowledged before it was called. Without concurrency, the store
//! is a map.
//!
//! Only values and times are judged, never dots or `covers`. So the check does not depend on how a store works.
//!
//! **Classes.** A *class* is a set of levels among which the promise holds. One class has `quorum`, `each_quorum`,
//! `all` and `linearizable`. Each region has another: that region's `local_quorum`, `each_quorum` and `all`.
//!
//! **Rules**, within a class. A write is *dead* once no read may show it any more.
//! - *Upon the return of a blind or linearizable write*: the initial absence is dead, and so is every write that was
//!   acknowledged before its call. A delete is a write of absence.
//! - *Upon the return of a write with a context*: an earlier write is dead only if the context's answer had `shown` it.
//! - *Upon a read, or the condition of a cas*: each value, or the absence, needs a write that was not dead at the call.
//!
//! **Exempt** writes never die and replace nothing. A write is exempt if it is outside the class, has an unknown
//! outcome, vanished with a lost disk, or was called before the cluster had version 20. Below version 22, so are writes
//! that were retried with a context, and the `forgotten_retries`: retries whose earlier attempts the replicas may have
//! forgotten. From version 22 on, the `forgotten_retries` replace nothing but do die.
//!
//! A *case* is a read or cas that was called when something was dead. O(n log n) for each class.
//!
//! **Not here.** Values that nobody wrote ([`crate::siblings`]), and siblings that are missing ([`crate::overlap`]).

mod session;

use std::collections::{BTreeMap, BTreeSet};

pub use self::session::check_sessions;
use crate::by_key::{ByKey, KeyHistory};
use crate::finding::{Allowances, Judgement, Violation, op};
use crate::history::{Action, History, Nanos, Operation, Outcome, Seen, ValueId};
use crate::level::{Access, Promise, region, split_session};
use crate::promises::Facts;

/// Checks every read and cas in each of its classes. Each operation is counted and reported at most once.
pub fn check(history: &History, facts: &Facts, allow: &Allowances<'_>) -> Judgement {
    let rules = Rules { history, facts, allow };
    let mut judgement = Judgement::default();
    ByKey::new(history).for_each(|key| {
        let regions: BTreeSet<&str> = key.operations().filter_map(|(_, it)| region(level(history, it).0)).collect();
        let mut cases: BTreeMap<usize, Option<Violation>> = BTreeMap::new();
        for class in [Class::Global].into_iter().chain(regions.into_iter().map(Class::Region)) {
            let lifetimes = Lifetimes::new(key, class, rules);
            for (index, operation) in key.operations().filter(|(_, it)| class.has(history, it)) {
                if lifetimes.is_case(operation) {
                    let found = cases.entry(index).or_default();
                    *found = found.take().or_else(|| lifetimes.judge(history, index));
                }
            }
        }
        judgement.judged += cases.len() as u64;
        judgement.violations.extend(cases.into_values().flatten());
    });
    judgement
}

/// Levels that owe the promise to each other.
#[derive(Clone, Copy)]
enum Class<'a> {
    Global,
    Region(&'a str),
}

impl Class<'_> {
    fn has(self, history: &History, operation: &Operation) -> bool {
        let (level, _) = level(history, operation);
        match self {
            Self::Global => Promise::of_level(level) != Promise::Weak,
            Self::Region(local) => matches!(level, "each_quorum" | "all") || region(level) == Some(local),
        }
    }
}

/// Selects the writes that are held to the promise.
#[derive(Clone, Copy)]
struct Rules<'a> {
    history: &'a History,
    facts: &'a Facts,
    allow: &'a Allowances<'a>,
}

impl Rules<'_> {
    /// Whether several attempts of a write may have been applied. Consensus applies only one.
    fn is_retried(self, index: usize) -> bool {
        let write = &self.history.operations[index];
        let was_sent_again = write.detail.as_ref().is_some_and(|detail| detail.attempts > Some(0));
        Promise::of(self.history, write) != Promise::Linearizable && (was_sent_again || (self.allow.repeated)(index))
    }

    /// Returns whether a write is held to the promise, provided that the write's level is.
    fn binds(self, index: usize) -> bool {
        self.is_mortal(index) && !self.facts.forgotten_retries.contains(&index)
    }

    /// Returns whether later writes must replace a write. A retry whose earlier attempts were forgotten replaces
    /// nothing, but from version 22 on it has heard of every attempt that was stored.
    fn is_mortal(self, index: usize) -> bool {
        let write = &self.history.operations[index];
        let (is_remembered, is_blind) =
            (!self.facts.forgotten_retries.contains(&index), replaces_all(self.history, write));
        write.outcome == Outcome::Ok
            && self.facts.writes_replace_at(write.call)
            && !(self.allow.vanished)(index)
            && (self.facts.all_retries_supersede() || (is_remembered && (is_blind || !self.is_retried(index))))
    }
}

/// The time at which a write had been replaced, and the write that replaced it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Death {
    At(Nanos, usize),
    Never,
}

impl Death {
    /// Returns the replacing write, if that write returned before `time`.
    fn before(self, time: Nanos) -> Option<usize> {
        match self {
            Self::At(at, by) => (at < time).then_some(by),
            Self::Never => None,
        }
    }
}

/// How long a write may show. The order is that of death.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lifetime {
    death: Death,
    /// The index of the write, or `None` for the initial absence.
    write: Option<usize>,
    /// The value written, or `None` for absence.
    value: Option<ValueId>,
}

/// The lifetimes of a key's writes in one class.
struct Lifetimes {
    /// For each value, the call times of its writes, each with the longest lifetime so far.
    by_value: BTreeMap<Option<ValueId>, Vec<(Nanos, Lifetime)>>,
    /// The call times of all writes, each with the longest lifetime so far, and the longest lifetime of another value.
    longest: Vec<(Nanos, (Lifetime, Option<Lifetime>))>,
    first_death: Death,
}

impl Lifetimes {
    fn new(key: &KeyHistory<'_>, class: Class<'_>, rules: Rules<'_>) -> Self {
        let binds = |index: usize| class.has(key.history, &key.history.operations[index]) && rules.binds(index);
        // For each call of a write that replaces all values: the first return of any such write from there on.
        let mut replacing: Vec<(Nanos, Death)> = writes(key)
            .filter(|(index, write)| binds(*index) && replaces_all(key.history, write))
            .map(|(index, write)| (write.call, Death::At(end(write), index)))
            .collect();
        let mut first_death = Death::Never;
        for (_, death) in replacing.iter_mut().rev() {
            first_death = first_death.min(*death);
            *death = first_death;
        }
        let by_context = deaths_by_context(key, class, rules);
        let mut lifetimes = Self { by_value: BTreeMap::new(), longest: Vec::new(), first_death };
        lifetimes.push(0, Lifetime { death: first_death, write: None, value: None });
        for (index, write) in writes(key) {
            let next = replacing.get(replacing.partition_point(|(call, _)| *call <= end(write)));
            let deaths = next.map(|(_, death)| *death).into_iter().chain(by_context.get(&index).copied());
            let death = deaths
                .min()
                .filter(|_| class.has(key.history, write) && rules.is_mortal(index))
                .unwrap_or(Death::Never);
            lifetimes.push(write.call, Lifetime { death, write: Some(index), value: write.action.written() });
        }
        lifetimes
    }

    /// Adds the next write in order of call.
    fn push(&mut self, call: Nanos, new: Lifetime) {
        self.first_death = self.first_death.min(new.death);
        let same = self.by_value.entry(new.value).or_default();
        same.push((call, same.last().map_or(new, |(_, longest)| new.max(*longest))));
        let (first, second) = self.longest.last().map_or((new, None), |(_, longest)| *longest);
        let longest = first.max(new);
        let other = [first, new].into_iter().chain(second).filter(|it| it.value != longest.value).max();
        self.longest.push((call, (longest, other)));
    }

    fn is_case(&self, operation: &Operation) -> bool {
        self.first_death.before(operation.call).is_some() && found(operation).or(rejected(operation)).is_some()
    }

    fn judge(&self, history: &History, index: usize) -> Option<Violation> {
        let read = &history.operations[index];
        let Some(seen) = found(read) else { return self.judge_conflict(history, index) };
        let absence = seen.values().is_empty().then_some(None);
        seen.values().iter().copied().map(Some).chain(absence).find_map(|value| {
            let Lifetime { death, write, .. } = latest(self.by_value.get(&value)?, end(read))?;
            let by = death.before(read.call)?;
            let first = write.map_or("the key was absent at first".to_owned(), |write| op(history, write).to_string());
            let (kind, what) = match value {
                Some(value) => ("write-not-replaced", history.names.value_text(value)),
                None => ("absent-after-write", "the key absent"),
            };
            let (second, third) = (op(history, by), op(history, index));
            let words = format!("{first}; then {second}, which must replace that; yet {third} still found {what}");
            let operations: Vec<usize> = write.into_iter().chain([by, index]).collect();
            Some(Violation::new(kind, read.key, operations, words).missing(index, by))
        })
    }

    /// Checks a failed cas, which needs a write of something other than the cas expected.
    fn judge_conflict(&self, history: &History, index: usize) -> Option<Violation> {
        let cas = &history.operations[index];
        let (only, other) = latest(&self.longest, end(cas))?;
        other?.death.before(cas.call)?;
        let write = only.write.filter(|_| rejected(cas) == Some(&only.value.into()))?;
        let words = format!("{}, and all else was replaced; yet {}", op(history, write), op(history, index));
        Some(Violation::new("true-condition-failed", cas.key, [write, index], words).missing(index, write))
    }
}

/// The deaths that writes with a context cause. A value that was written twice does not say which write was shown.
fn deaths_by_context(key: &KeyHistory<'_>, class: Class<'_>, rules: Rules<'_>) -> BTreeMap<usize, Death> {
    let history = key.history;
    let mut writers = sole_writers(key);
    // An early or weak read of a retried write may show an earlier attempt. The read's context does not cover the last
    // attempt.
    for (_, read) in key.operations() {
        for value in found(read).map_or(&[][..], Seen::values) {
            let is_final = |write: usize| class.has(history, read) && end(&history.operations[write]) < read.call;
            if writers.get(value).is_some_and(|write| rules.is_retried(*write) && !is_final(*write)) {
                writers.remove(value);
            }
        }
    }
    let mut deaths = BTreeMap::new();
    for (by, write) in writes(key).filter(|(index, write)| class.has(history, write) && rules.binds(*index)) {
        let shown = write.detail.iter().filter_map(|detail| detail.shown.as_deref()).flatten();
        for earlier in shown.filter_map(|value| writers.get(value)) {
            if end(&history.operations[*earlier]) < write.call {
                let death = deaths.entry(*earlier).or_insert(Death::Never);
                *death = Death::At(end(write), by).min(*death);
            }
        }
    }
    deaths
}

/// The write of each value that was written only once.
pub(crate) fn sole_writers(key: &KeyHistory<'_>) -> BTreeMap<ValueId, usize> {
    let mut writers = BTreeMap::new();
    for (index, write) in writes(key) {
        writers.entry(write.action.written()).and_modify(|sole| *sole = None).or_insert(Some(index));
    }
    writers.into_iter().filter_map(|(value, sole)| value.zip(sole)).collect()
}

/// The writes and deletes that may have been applied, in order of call.
fn writes<'a>(key: &KeyHistory<'a>) -> impl Iterator<Item = (usize, &'a Operation)> {
    key.operations().filter(|(_, it)| Access::of(it) == Access::Write && it.outcome != Outcome::Fail)
}

/// Whether a write is blind or linearizable.
pub(crate) fn replaces_all(history: &History, write: &Operation) -> bool {
    let has_context = write.detail.as_ref().is_some_and(|detail| detail.context || detail.shown.is_some());
    !has_context || Promise::of(history, write) == Promise::Linearizable
}

/// Whether an operation is a put without a context or a condition.
pub(crate) fn is_blind_put(history: &History, write: &Operation) -> bool {
    matches!(write.action, Action::Write { .. }) && replaces_all(history, write)
}

/// Returns the values that a read or a cas found.
fn found(operation: &Operation) -> Option<&Seen> {
    match (&operation.action, operation.outcome) {
        (Action::Cas { expect, .. }, Outcome::Ok) => Some(expect),
        (Action::Cas { observed, .. }, Outcome::Fail) => rejected(operation).and(observed.as_ref()),
        _ => KeyHistory::seen(operation),
    }
}

/// Returns the expectation of a cas that failed because the key held something else.
fn rejected(operation: &Operation) -> Option<&Seen> {
    let Action::Cas { expect, .. } = &operation.action else { return None };
    let is_refused = operation.detail.as_ref().is_some_and(|detail| detail.refused);
    (operation.outcome == Outcome::Fail && !is_refused).then_some(expect)
}

/// Returns an operation's level, and whether the operation belongs to a session.
fn level<'a>(history: &'a History, operation: &Operation) -> (&'a str, bool) {
    split_session(operation.level.map_or("linearizable", |level| history.names.word_text(level)))
}

fn end(operation: &Operation) -> Nanos {
    operation.end.unwrap_or(Nanos::MAX)
}

/// The last entry up to a time, of entries in order of time.
fn latest<T: Copy>(entries: &[(Nanos, T)], time: Nanos) -> Option<T> {
    entries[..entries.partition_point(|(at, _)| *at <= time)].last().map(|(_, entry)| *entry)
}

#[cfg(test)]
mod tests;
