//! Checks the promises of linearizable operations, on keys that have no other operations and on keys that take eventual
//! writes too.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checker::history::{Action, History, KeyId, Nanos, Outcome};
use quorate_checker::promises::Facts;
use quorate_checker::verdict::{Limits, Scope, Verdict};
use quorate_checker::{check_with, level};
use quorate_protocol::Dot;

use super::{Judged, Violation};
use crate::recorder::{Index, Recorder};

/// The number of configurations that the search for an order of one key's operations visits before it gives up.
const LIMITS: Limits = Limits { states: 60_000, evidence_states: 20_000 };

/// Looks for an order of the linearizable operations of every key that has any.
pub(super) fn judge(recorder: &Recorder) -> Judged {
    let history = &recorder.history;
    let (apart, origins) = apart(recorder);
    let report = check_with(&apart, &LIMITS, Scope::Promises, &mut || true);
    let mut judged = Judged::default();
    for key in &report.keys {
        match &key.verdict {
            Verdict::Linearizable => judged.decided += 1,
            Verdict::Undecided(_) => judged.undecided += 1,
            Verdict::Violation(violation) => {
                judged.decided += 1;
                let operations: Vec<usize> =
                    violation.operations().into_iter().map(|at| origins.get(at).copied().unwrap_or(at)).collect();
                let name = history.names.key_text(key.key);
                let list = operations.iter().map(|at| format!("#{at}")).collect::<Vec<_>>().join(", ");
                let words = format!("key {name}: no order explains {list}: {:?}", violation.rule);
                judged.violations.push(Violation { operations, ..Violation::new("not-linearizable", words) });
            }
        }
    }
    judged
}

/// Returns the history with every attempt of an eventual write as a separate write. A write that was retried under a
/// new name enters the order once for each name, and its acknowledgement may refer to any of those attempts. Also
/// returns the original index of each operation.
fn apart(recorder: &Recorder) -> (History, Vec<Index>) {
    let mut history = recorder.history.clone();
    let mut origins: Vec<Index> = (0..history.operations.len()).collect();
    let mut first = BTreeSet::new();
    for given in recorder.dots.values().flatten() {
        let (Some(index), Some(covers)) = (given.index, &given.covers) else { continue };
        if !recorder.repeated.contains(&index) {
            continue;
        }
        let mut one = recorder.history.operations[index].clone();
        (one.outcome, one.end) = (Outcome::Unknown, None);
        if let Some(detail) = &mut one.detail {
            (detail.covers, detail.dots, detail.attempts) = (Some(covers.clone()), Box::default(), None);
        }
        if first.insert(index) {
            history.operations[index] = one;
        } else {
            history.operations.push(one);
            origins.push(index);
        }
    }
    (history, origins)
}

/// A write that was acknowledged at `quorum`, `all` or `linearizable`.
struct Acked {
    index: Index,
    promise: level::Promise,
    end: Nanos,
    dots: Vec<Dot>,
}

/// Checks that the answer of a linearizable operation has seen every eventual write that a strict level acknowledged
/// before the operation began, and that a strict read has seen every linearizable write acknowledged before it began.
/// The context of the answer shows this directly.
pub(super) fn unseen(recorder: &Recorder, facts: &Facts) -> Vec<Violation> {
    let history = &recorder.history;
    let acked = acked(recorder);
    let mut violations = Vec::new();
    for (index, context) in &recorder.answered {
        let answer = &history.operations[*index];
        let Some(acked) = acked.get(&answer.key) else { continue };
        let owed = match level::Promise::of(history, answer) {
            level::Promise::Linearizable => level::Promise::Strict,
            level::Promise::Strict if facts.strict_reads_see_chosen() => level::Promise::Linearizable,
            level::Promise::Strict | level::Promise::Weak => continue,
        };
        let misses = |write: &&Acked| {
            let is_seen = |dot: &Dot| context.covers(*dot) || recorder.purged.covers(*dot);
            let is_owed = write.promise == owed && write.end < answer.call && !recorder.lost.contains(&write.index);
            is_owed && !write.dots.iter().any(is_seen)
        };
        if let Some(write) = acked.iter().find(misses) {
            let (key, write) = (history.names.key_text(answer.key), write.index);
            let words = format!("key {key}: #{write} was acknowledged; then #{index}, which has not seen it");
            let operations = vec![write, *index];
            violations.push(Violation { operations, ..Violation::new("acknowledged-write-not-seen", words) });
        }
    }
    violations
}

/// Checks that a session has seen each change that was reported to its client as applied. A stale read would reveal the
/// same bug, but seldom.
pub(super) fn not_in_session(recorder: &Recorder) -> impl Iterator<Item = Violation> {
    recorder.not_in_session.iter().filter(|(_, dot)| !recorder.purged.covers(*dot)).map(|(index, dot)| {
        let words = format!("#{index} was applied as {dot}, and the reads of its session need not show it");
        Violation { operations: vec![*index], ..Violation::new("context-too-small", words) }
    })
}

fn acked(recorder: &Recorder) -> BTreeMap<KeyId, Vec<Acked>> {
    let history = &recorder.history;
    let mut dots = BTreeMap::<Index, Vec<Dot>>::new();
    for given in recorder.dots.values().flatten() {
        if let Some(index) = given.index {
            dots.entry(index).or_default().push(given.dot);
        }
    }
    let mut acked = BTreeMap::<KeyId, Vec<Acked>>::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let promise = level::Promise::of(history, operation);
        let is_strict = promise != level::Promise::Weak;
        let writes = !matches!(operation.action, Action::Read { .. }) && operation.outcome == Outcome::Ok;
        if let (true, Some(end), Some(dots)) = (is_strict && writes, operation.end, dots.remove(&index)) {
            acked.entry(operation.key).or_default().push(Acked { index, promise, end, dots });
        }
    }
    acked
}
