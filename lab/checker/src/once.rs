//! Exactly once: an acknowledged operation has taken effect one time, and a failed operation not at all.
//!
//! There are three checks. Each needs a workload in which a lost or repeated operation is easy to see:
//!
//! - [`counter`], [`counters`]: a key that is only incremented, each increment recorded as the cas it amounts to. It
//!   must end at a value between what was acknowledged and that plus what is unknown.
//! - [`set`]: elements added once each, by whatever means the workload chose. Each acknowledged one must be there
//!   exactly once.
//! - [`twins`]: no final state holds the value of one operation as two live versions. (A retried eventual write may
//!   legally come back as a sibling of itself: the caller says which writes must not.)
//!
//! All are O(n log n).

use crate::by_key::{ByKey, KeyHistory};
use crate::finding::{Judgement, Violation, op};
use crate::history::{Action, History, KeyId, Operation, Outcome, ValueId, WordId};
use crate::level::Promise;
use crate::lineage::{Lineage, Writer};

/// Checks a counter: a key changed by cas alone, from absent (which counts as 0), whose values are decimal numbers.
/// `end` is the key's value at the end, `None` for absent. A *case* is a cas that did not fail. Blind writes and
/// deletes are ignored.
pub fn counter(history: &History, key: KeyId, end: Option<ValueId>) -> Judgement {
    let of_key = history.operations.iter().filter(|operation| operation.key == key);
    let steps: Vec<Step> = of_key.filter_map(|operation| Step::of(history, operation)).collect();
    ended(history, key, &steps, end)
}

/// Checks every key that is a counter ([`counter`]) and whose final value is known. A key is a counter if all
/// operations that may have changed it are cas at `linearizable` from number to number. The final value is the one that
/// all the key's final states hold; without final states, it is the result of the last read at `linearizable` that was
/// called after every acknowledged increment had returned.
pub fn counters(history: &History) -> Judgement {
    let mut judgement = Judgement::default();
    if !history.operations.iter().any(|operation| Step::of(history, operation).is_some()) {
        return judgement;
    }
    ByKey::new(history).for_each(|key| {
        let (Some(steps), Some(end)) = (steps(key), end(key)) else { return };
        let of_key = ended(history, key.key, &steps, end);
        judgement.judged += of_key.judged;
        judgement.violations.extend(of_key.violations);
    });
    judgement
}

/// The least and the greatest amount by which an increment changed its counter.
struct Step(i64, i64);

impl Step {
    /// `None` if the operation is no increment, or failed.
    fn of(history: &History, operation: &Operation) -> Option<Self> {
        let Action::Cas { expect, value, .. } = &operation.action else { return None };
        if operation.action.has_siblings() {
            return None;
        }
        let step = number(history, Some(*value))?.saturating_sub(number(history, expect.held())?);
        match operation.outcome {
            Outcome::Ok => Some(Self(step, step)),
            Outcome::Unknown => Some(Self(step.min(0), step.max(0))),
            Outcome::Fail => None,
        }
    }
}

fn number(history: &History, value: Option<ValueId>) -> Option<i64> {
    value.map_or(Some(0), |value| history.names.value_text(value).parse().ok())
}

/// Returns the steps of all changes of a key, or `None` if the key is not a counter.
fn steps(key: &KeyHistory<'_>) -> Option<Vec<Step>> {
    let changes = key.operations().map(|(_, operation)| operation);
    let mut changes = changes
        .filter(|operation| !matches!(operation.action, Action::Read { .. }) && operation.outcome != Outcome::Fail)
        .peekable();
    changes.peek()?;
    let step = |operation: &Operation| {
        let linearizable = Promise::of(key.history, operation) == Promise::Linearizable;
        Step::of(key.history, operation).filter(|_| linearizable)
    };
    changes.map(step).collect()
}

/// Returns the final value of a key, or `None` if that value is not known or replicas disagree.
fn end(key: &KeyHistory<'_>) -> Option<Option<ValueId>> {
    let single = |values: &[ValueId]| match values {
        [] => Some(None),
        [one] => Some(Some(*one)),
        _ => None,
    };
    let mut finals = key
        .finals()
        .map(|state| single(&state.versions.iter().filter_map(|version| version.value).collect::<Vec<_>>()));
    if let Some(first) = finals.next() {
        return first.filter(|_| finals.all(|other| other == first));
    }
    let is_linearizable = |op: &usize| Promise::of(key.history, &key.history.operations[*op]) == Promise::Linearizable;
    let (_, seen) = key.last_reads(Some(0)).filter(|(op, _)| is_linearizable(op)).last()?;
    single(seen.values())
}

fn ended(history: &History, key: KeyId, steps: &[Step], end: Option<ValueId>) -> Judgement {
    let sum = |sum: (i64, i64), Step(low, high): &Step| (sum.0.saturating_add(*low), sum.1.saturating_add(*high));
    let (least, greatest) = steps.iter().fold((0, 0), sum);
    let end = number(history, end);
    let is_within = end.is_some_and(|end| (least..=greatest).contains(&end));
    let violation = (!is_within).then(|| {
        let end = end.map_or_else(|| "does not end as a number".to_owned(), |end| format!("ended at {end}"));
        let words = format!("{end}, but its increments bring it to between {least} and {greatest}");
        Violation::new("counter-off", key, [], words)
    });
    Judgement { judged: steps.len() as u64, violations: violation.into_iter().collect() }
}

/// Checks a set. `element` returns the element that the operation with a given index added to this set, if any; no two
/// operations may add the same element. `end` lists the set's elements at the end, once per occurrence. A *case* is an
/// addition.
pub fn set<'a>(
    history: &'a History,
    key: KeyId,
    element: impl Fn(usize) -> Option<&'a str>,
    end: &[&str],
) -> Judgement {
    let mut end = end.to_vec();
    end.sort_unstable();
    let mut adds: Vec<(&str, usize)> =
        (0..history.operations.len()).filter_map(|add| Some((element(add)?, add))).collect();
    adds.sort_unstable();
    let mut judgement = Judgement { judged: adds.len() as u64, violations: Vec::new() };
    for (element, add) in &adds {
        let times = end.partition_point(|held| held <= element) - end.partition_point(|held| held < element);
        let (kind, fate) = match (history.operations[*add].outcome, times) {
            (Outcome::Ok, 0) => ("element-missing", "missing".to_owned()),
            (Outcome::Ok | Outcome::Unknown, 2..) => ("applied-twice", format!("there {times} times")),
            (Outcome::Fail, 1..) => ("failed-but-applied", "there".to_owned()),
            (Outcome::Ok, 1) | (Outcome::Unknown, 0 | 1) | (Outcome::Fail, 0) => continue,
        };
        let words = format!("{}; its element is {fate}", op(history, *add));
        judgement.violations.push(Violation::new(kind, key, [*add], words));
    }
    end.dedup();
    let unknown = end.iter().filter(|held| adds.binary_search_by_key(*held, |(element, _)| *element).is_err());
    let words = |held: &&str| format!("element {held} is there, which nobody added");
    judgement.violations.extend(unknown.map(|held| Violation::new("invented", key, [], words(held))));
    judgement
}

/// Checks that no final state has one value as two live versions. `exempt` selects the writes that may be there twice,
/// because they were tried twice. A *case* is a live value of a final state.
pub fn twins(history: &History, exempt: &dyn Fn(usize) -> bool) -> Judgement {
    let mut judgement = Judgement::default();
    ByKey::new(history).for_each(|key| {
        let mut lineage = None;
        for state in key.finals() {
            let mut live: Vec<(ValueId, WordId)> =
                state.versions.iter().filter_map(|version| Some((version.value?, version.dot))).collect();
            live.sort_unstable();
            live.dedup();
            for same in live.chunk_by(|a, b| a.0 == b.0) {
                judgement.judged += 1;
                let [first, second, ..] = same else { continue };
                let write = match lineage.get_or_insert_with(|| Lineage::new(key)).writer(first.0) {
                    Writer::Node(node) => lineage.as_ref().map(|lineage| lineage.node(node).op),
                    Writer::Failed(op) => Some(op),
                    Writer::Many | Writer::Nobody => None,
                };
                if !write.is_some_and(exempt) {
                    let (word, value) = (|id| history.names.word_text(id), history.names.value_text(first.0));
                    let mut words = format!(
                        "{} holds {value} twice, as {} and {}",
                        word(state.replica),
                        word(first.1),
                        word(second.1)
                    );
                    write.iter().for_each(|write| words += &format!("; {}", op(history, *write)));
                    judgement.violations.push(Violation::new("twin-versions", key.key, Vec::from_iter(write), words));
                }
            }
        }
    });
    judgement
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Script;

    fn counted() -> (Script, KeyId) {
        let mut script = Script::new();
        script.cas(1, None, "1", 0, 1);
        script.cas(2, Some("1"), "2", 2, 3);
        script.unknown_cas(3, Some("2"), "3", 4);
        script.failed_cas(1, Some("7"), Some("2"), 5, 6);
        let key = script.history.names.key("k");
        (script, key)
    }

    #[test]
    fn counter_between_acknowledged_and_unknown_is_clean() {
        let (mut script, key) = counted();
        for end in ["2", "3"] {
            let end = script.value(end);
            let judgement = counter(&script.history, key, Some(end));
            assert!(judgement.is_clean());
            assert_eq!(judgement.judged, 3);
        }
    }

    #[test]
    fn counter_outside_its_bounds_is_found() {
        let (mut script, key) = counted();
        for (end, told) in [("1", "ended at 1"), ("4", "ended at 4"), ("many", "does not end as a number")] {
            let end = script.value(end);
            let [violation] = &counter(&script.history, key, Some(end)).violations[..] else { panic!("{told}") };
            assert_eq!(violation.words, format!("{told}, but its increments bring it to between 2 and 3"));
        }
        assert!(!counter(&script.history, key, None).is_clean(), "absent is 0");
    }

    #[test]
    fn counters_are_found_among_keys_and_judged_by_their_end() {
        let (mut script, key) = counted();
        script.key("register");
        script.cas(1, None, "1", 0, 1);
        script.write(1, "7", 2, 3);
        script.key("endless");
        script.cas(1, None, "1", 0, 1);
        assert_eq!(counters(&script.history), Judgement::default(), "no end is known");
        script.key("k");
        script.read(4, &["1"], 1, 9);
        assert_eq!(counters(&script.history).judged, 0, "an increment may have come after the read");
        script.read(4, &["3"], 10, 11);
        assert_eq!(counters(&script.history), Judgement { judged: 3, violations: Vec::new() });
        script.holds("n1", &[("n1:1", Some("4"))]);
        let [violation] = &counters(&script.history).violations[..] else { panic!("it ended at 4") };
        assert_eq!((violation.kind, violation.key), ("counter-off", key));
        script.holds("n2", &[("n1:2", Some("5"))]);
        assert_eq!(counters(&script.history).judged, 0, "replicas disagree");
    }

    #[test]
    fn set_has_each_acknowledged_element_once() {
        let mut script = Script::new();
        script.write(1, "a", 0, 1);
        script.write(1, "b", 2, 3);
        script.unknown_write(1, "c", 4);
        script.unknown_write(1, "d", 5);
        script.failed_write(1, "e", 6, 7);
        let key = script.history.names.key("k");
        let elements = ["a", "b", "c", "d", "e"];
        let judge = |end: &[&str]| -> Vec<(&str, Vec<usize>)> {
            let violations = set(&script.history, key, |add| elements.get(add).copied(), end).violations;
            violations.into_iter().map(|violation| (violation.kind, violation.operations)).collect()
        };
        assert_eq!(judge(&["b", "a", "d"]), []);
        assert_eq!(judge(&["a"]), [("element-missing", vec![1])]);
        assert_eq!(judge(&["a", "b", "b"]), [("applied-twice", vec![1])]);
        assert_eq!(judge(&["a", "b", "c", "c"]), [("applied-twice", vec![2])]);
        assert_eq!(judge(&["a", "b", "e"]), [("failed-but-applied", vec![4])]);
        assert_eq!(judge(&["a", "b", "x", "x"]), [("invented", vec![])]);
    }

    #[test]
    fn one_write_as_two_live_versions_is_found() {
        let mut script = Script::new();
        let write = script.write(1, "a", 0, 1);
        script.holds("n1", &[("n1:1", Some("a")), ("n1:2", None)]);
        assert!(twins(&script.history, &|_| false).is_clean());
        script.holds("n2", &[("n1:1", Some("a")), ("n2:1", Some("a"))]);
        let judgement = twins(&script.history, &|_| false);
        assert_eq!(judgement.violations[0].operations, [write]);
        assert_eq!(judgement.judged, 2);
        assert!(twins(&script.history, &|index| index == write).is_clean());
    }
}
