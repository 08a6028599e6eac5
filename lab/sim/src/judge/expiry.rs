//! Checks values that expire.
//!
//! An expired value is gone as if somebody had deleted it: no checker needs to know more. The time of the expiry is
//! uncertain, because clocks differ and no client is told of it. So the history records an expiry as an eventual delete
//! of just that value, of unknown outcome. The values that a blind put overwrites expire with it. A separate rule
//! checks that no value is shown after its expiry time.

use std::collections::BTreeMap;

use quorate_checker::history::{Action, Detail, KeyId, Nanos, Operation, Outcome, ValueId};

use super::Violation;
use crate::driver::WALL_BEGIN_MS;
use crate::recorder::Recorder;

/// How far the clocks of this traffic are off, in milliseconds.
pub(crate) const EXPIRY_OFF_MS: i64 = 300;

/// How far two nodes, one of which may follow the stamps of a third, can disagree about the time.
const DISAGREE_NANOS: Nanos = 4 * EXPIRY_OFF_MS.unsigned_abs() * 1_000_000;

/// The longest delay with which a value can expire. A node that knows only one other clock goes by the earlier of the
/// two, and a delayed message shows the node an old time.
pub(crate) const LATE_NANOS: Nanos = 10_000_000_000;

/// The process number of the first delete that stands for an expiry. Each such delete has its own process, because none
/// of them ends.
const FIRST_PROCESS: u64 = 1_000;

/// Finds values that were shown after they had expired, and adds to the history the deletes that stand for their
/// expiry.
pub(super) fn judge(recorder: &mut Recorder) -> Vec<Violation> {
    let (origin, level) = (recorder.origin.0 * 1_000, recorder.history.names.word("one"));
    let nanos = |at_ms: u64| (at_ms.saturating_sub(WALL_BEGIN_MS) * 1_000_000).saturating_sub(origin);
    let (mut values, mut keys) = (BTreeMap::<ValueId, Nanos>::new(), BTreeMap::<KeyId, Nanos>::new());
    let mut ends: Vec<(&Operation, ValueId, Nanos)> = Vec::new();
    for (index, at_ms) in &recorder.expiries {
        let operation = &recorder.history.operations[*index];
        let at = at_ms.map_or(Nanos::MAX, nanos);
        if let Some(value) = operation.action.written() {
            values.insert(value, at);
            ends.push((operation, value, at));
            continue;
        }
        // The key's value may stay until that time, and expire then.
        keys.entry(operation.key).and_modify(|last| *last = at.max(*last)).or_insert(at);
        let of_key = recorder.history.operations.iter().filter(|other| other.key == operation.key);
        ends.extend(of_key.filter_map(|other| Some((operation, other.action.written()?, at))));
    }
    let overwritten = ends.iter().flat_map(|&(operation, value, at)| {
        recorder.overwritten_by(value).into_iter().map(move |older| (operation, older, at))
    });
    ends.extend(Vec::from_iter(overwritten));
    let delete = |(process, (operation, value, at)): (u64, (&Operation, ValueId, Nanos))| Operation {
        process,
        key: operation.key,
        action: Action::Delete,
        call: at.saturating_sub(DISAGREE_NANOS).max(operation.call),
        end: None,
        outcome: Outcome::Unknown,
        level: Some(level),
        detail: Some(Box::new(Detail { covers: Some([value].into()), ..Detail::default() })),
    };
    let deletes: Vec<Operation> =
        (FIRST_PROCESS..).zip(ends.into_iter().filter(|(_, _, at)| *at != Nanos::MAX)).map(delete).collect();
    let shown = shown_late(recorder, &values, &keys);
    recorder.history.operations.extend(deletes);
    shown
}

/// Finds the reads that show a value which had expired, by every clock, when the read was called.
fn shown_late(recorder: &Recorder, values: &BTreeMap<ValueId, Nanos>, keys: &BTreeMap<KeyId, Nanos>) -> Vec<Violation> {
    let history = &recorder.history;
    let mut violations = Vec::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let Action::Read { seen: Some(seen) } = &operation.action else { continue };
        for (value, at) in seen.values().iter().filter_map(|value| Some((value, values.get(value)?))) {
            let last = keys.get(&operation.key).map_or(*at, |last| *at.max(last));
            if operation.call > last.saturating_add(LATE_NANOS) {
                let (key, value) = (history.names.key_text(operation.key), history.names.value_text(*value));
                let late_ms = (operation.call - last) / 1_000_000;
                let words = format!("{value} of {key} was shown {late_ms} ms after it had expired");
                violations.push(Violation { operations: vec![index], ..Violation::new("expired-value-shown", words) });
            }
        }
    }
    violations
}
