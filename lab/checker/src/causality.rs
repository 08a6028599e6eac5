//! Causality check: replacement among writes has no cycle, and no write replaces a value that its client was not shown.
//!
//! A write *covers* the values that it has replaced, which are those in its context.
//!
//! **Promises checked**, on keys where writes say what they covered:
//! - *No cycle*: if write A covered write B, directly or through others, B did not cover A. A cycle proves that a write
//!   was applied a second time as if it were new, and silently replaced its own successor.
//! - *Nothing of the future*: an acknowledged write or delete covered no write that was called after its own return.
//! - *Nothing unseen*: a write made with the context of an answer covers only the values that the answer showed, and
//!   the values that those had replaced or overwritten. [`Detail::shown`](crate::history::Detail::shown) says what the
//!   answer had shown.
//!
//! A history lists the values that all attempts of a write have covered. A retry at a strict level supersedes its
//! earlier attempts; below version 22, only a blind one does. So a context may cover the value of a retried write
//! without having shown it, and two retried blind writes may each cover an attempt of the other.
//!
//! **How.** Covers are edges between values. A cycle is a strongly connected component of two or more values (Tarjan's
//! algorithm, with an explicit stack). For *Nothing unseen*, a covered value that was not shown must have been covered
//! by some other write or delete called before: a context contains the value only because a write that replaced it was
//! shown. A write that may have taken effect and does not say what it covered, such as a blind write without an answer,
//! may have covered the value: then nothing is checked. A *case* is an edge. Linear in the edges, after sorting.
//!
//! Source: Tarjan, Depth-First Search and Linear Graph Algorithms (1972).

use std::collections::{BTreeMap, BTreeSet};

use crate::finding::{Judgement, Violation, op};
use crate::history::{Action, History, KeyId, Nanos, Outcome, ValueId};
use crate::level::{reads_before_writing, split_session};
use crate::replacement::{is_blind_put, replaces_all};

/// The values that one write covered.
struct Covers<'a> {
    write: usize,
    key: KeyId,
    value: Option<ValueId>,
    covers: &'a [ValueId],
}

/// Checks the `covers` of all writes in a history.
pub fn check(history: &History) -> Judgement {
    let mut all: Vec<Covers<'_>> = (0..history.operations.len()).filter_map(|index| covers(history, index)).collect();
    all.sort_by_key(|covers| (covers.key, covers.write));
    let silent = silent(history);
    let mut judgement = Judgement::default();
    for of_key in all.chunk_by(|a, b| a.key == b.key) {
        judgement.judged += of_key.iter().map(|covers| covers.covers.len() as u64).sum::<u64>();
        judgement.violations.extend(circles(history, of_key));
        judgement.violations.extend(future(history, of_key));
        let silent_since = of_key.first().and_then(|covers| silent.get(&covers.key)).copied();
        judgement.violations.extend(unseen(history, of_key, silent_since));
    }
    judgement
}

/// Returns, for each key, the first call time of a write or delete that may have taken effect and does not say which
/// values it covered.
fn silent(history: &History) -> BTreeMap<KeyId, Nanos> {
    let mut first = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.outcome != Outcome::Fail) {
        let says = operation.detail.as_ref().is_some_and(|detail| detail.covers.is_some());
        if !says && matches!(operation.action, Action::Write { .. } | Action::Delete) {
            first
                .entry(operation.key)
                .and_modify(|first: &mut Nanos| *first = operation.call.min(*first))
                .or_insert(operation.call);
        }
    }
    first
}

fn covers(history: &History, index: usize) -> Option<Covers<'_>> {
    let operation = &history.operations[index];
    if operation.outcome == Outcome::Fail || matches!(operation.action, Action::Read { .. }) {
        return None;
    }
    let covers = operation.detail.as_ref()?.covers.as_deref()?;
    Some(Covers { write: index, key: operation.key, value: operation.action.written(), covers })
}

/// Tarjan's algorithm over the values of one key, without recursion.
struct Components<'a> {
    edges: Vec<&'a [ValueId]>,
    number_of: BTreeMap<ValueId, usize>,
    found: Vec<Option<usize>>,
    low: Vec<usize>,
    is_open: Vec<bool>,
    open: Vec<usize>,
    next: usize,
}

impl Components<'_> {
    /// The components of two or more nodes that are reached from `root`.
    fn from(&mut self, root: usize, out: &mut Vec<Vec<usize>>) {
        let mut path = vec![(root, 0)];
        self.enter(root);
        while let Some((node, edge)) = path.last_mut() {
            let node = *node;
            let target = self.edges[node].get(*edge).map(|value| self.number_of.get(value).copied());
            *edge += 1;
            match target {
                Some(Some(target)) if self.found[target].is_none() => {
                    self.enter(target);
                    path.push((target, 0));
                }
                Some(Some(target)) if self.is_open[target] => self.low[node] = self.low[node].min(self.low[target]),
                Some(_) => {}
                None => {
                    path.pop();
                    if let Some((parent, _)) = path.last() {
                        self.low[*parent] = self.low[*parent].min(self.low[node]);
                    }
                    if self.found[node] == Some(self.low[node]) {
                        let at =
                            self.open.iter().rposition(|open| *open == node).expect("an open node is on the stack");
                        let component = self.open.split_off(at);
                        component.iter().for_each(|member| self.is_open[*member] = false);
                        if component.len() > 1 {
                            out.push(component);
                        }
                    }
                }
            }
        }
    }

    fn enter(&mut self, node: usize) {
        self.found[node] = Some(self.next);
        self.low[node] = self.next;
        self.next += 1;
        self.is_open[node] = true;
        self.open.push(node);
    }
}

fn circles(history: &History, of_key: &[Covers<'_>]) -> Vec<Violation> {
    let writes: Vec<&Covers<'_>> = of_key.iter().filter(|covers| covers.value.is_some()).collect();
    let number_of = writes.iter().enumerate().filter_map(|(number, covers)| Some((covers.value?, number))).collect();
    let count = writes.len();
    let mut components = Components {
        edges: writes.iter().map(|covers| covers.covers).collect(),
        number_of,
        found: vec![None; count],
        low: vec![0; count],
        is_open: vec![false; count],
        open: Vec::new(),
        next: 0,
    };
    let mut out = Vec::new();
    for root in 0..count {
        if components.found[root].is_none() {
            components.from(root, &mut out);
        }
    }
    let violation = |component: Vec<usize>| {
        let mut members: Vec<usize> = component.into_iter().map(|number| writes[number].write).collect();
        members.sort_unstable();
        let told: Vec<String> = members.iter().map(|write| op(history, *write).to_string()).collect();
        let (last, others) = told.split_last().expect("a circle has two writes");
        let words = format!(
            "{} and {last} replaced each other: one of them was applied again after it had been replaced",
            others.join(", ")
        );
        Violation::new("replaced-its-successor", writes[0].key, members, words)
    };
    let is_blind_retry = |write: usize| supersedes(history, write) && replaces_all(history, &history.operations[write]);
    out.retain(|circle| circle.iter().filter(|number| is_blind_retry(writes[**number].write)).count() < 2);
    out.into_iter().map(violation).collect()
}

/// Whether a write was retried in a way that replaces its own earlier attempts.
fn supersedes(history: &History, index: usize) -> bool {
    let write = &history.operations[index];
    let level = write.level.map(|level| split_session(history.names.word_text(level)).0);
    let is_retried = write.detail.as_ref().is_some_and(|detail| detail.attempts > Some(0));
    is_retried
        && (history.has_plain_values() || replaces_all(history, write))
        && level.is_some_and(reads_before_writing)
}

/// Covered values of which every write was called after the covering one had returned.
fn future(history: &History, of_key: &[Covers<'_>]) -> Vec<Violation> {
    let mut first_call: BTreeMap<ValueId, (Nanos, usize)> = BTreeMap::new();
    for covers in of_key {
        let Some(value) = covers.value else { continue };
        let called = (history.operations[covers.write].call, covers.write);
        first_call.entry(value).and_modify(|first| *first = called.min(*first)).or_insert(called);
    }
    let mut violations = Vec::new();
    for covers in of_key {
        let operation = &history.operations[covers.write];
        let Some(end) = operation.end.filter(|_| operation.outcome == Outcome::Ok) else { continue };
        let later = covers.covers.iter().filter_map(|covered| first_call.get(covered)).find(|(call, _)| *call > end);
        violations.extend(later.map(|(_, later)| {
            let words = format!("{} replaced what came after it: {}", op(history, covers.write), op(history, *later));
            Violation::new("replaced-the-future", covers.key, [covers.write, *later], words)
        }));
    }
    violations
}

fn unseen(history: &History, of_key: &[Covers<'_>], silent_since: Option<Nanos>) -> Vec<Violation> {
    // The writes that covered each value.
    let mut by: BTreeMap<ValueId, Vec<usize>> = BTreeMap::new();
    for covers in of_key {
        for covered in covers.covers.iter().chain(covers.value.iter().filter(|_| supersedes(history, covers.write))) {
            by.entry(*covered).or_default().push(covers.write);
        }
    }
    let is_blind =
        |it: &&Covers<'_>| history.hides_overwritten() && is_blind_put(history, &history.operations[it.write]);
    let blind: BTreeSet<ValueId> = of_key.iter().filter(is_blind).filter_map(|covers| covers.value).collect();
    let mut violations = Vec::new();
    for covers in of_key {
        let detail = history.operations[covers.write].detail.as_ref();
        let Some(shown) = detail.and_then(|detail| detail.shown.as_deref()) else { continue };
        let end = history.operations[covers.write].end.unwrap_or(Nanos::MAX);
        if silent_since.is_some_and(|since| since < end) {
            continue;
        }
        let explains = |other: &usize| *other != covers.write && history.operations[*other].call < end;
        let shows_blind = shown.iter().any(|value| blind.contains(value));
        let is_shown =
            |covered: &ValueId| shown.binary_search(covered).is_ok() || (shows_blind && blind.contains(covered));
        let is_unseen = |covered: &&ValueId| !is_shown(covered) && !by[covered].iter().any(explains);
        if let Some(covered) = covers.covers.iter().find(is_unseen) {
            let (write, covered) = (op(history, covers.write), history.names.value_text(*covered));
            let words = format!("{write} replaced {covered}, which its client had not been shown");
            violations.push(Violation::new("replaced-unseen", covers.key, [covers.write], words));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Detail, Operation};

    /// Builds a history of writes to one key, each given as its value and the values that it covered.
    fn history(writes: &[(&str, &[&str])]) -> History {
        let mut history = crate::testing::Script::new().history;
        for (call, (value, covers)) in (0..).zip(writes) {
            let key = history.names.key("k");
            let covers = covers.iter().map(|covered| history.names.value(covered)).collect();
            let value = history.names.value(value);
            let detail = Detail { covers: Some(covers), ..Detail::default() };
            history.operations.push(Operation {
                process: call,
                key,
                action: Action::Write { value },
                call,
                end: Some(call),
                outcome: Outcome::Ok,
                level: None,
                detail: Some(Box::new(detail)),
            });
        }
        history
    }

    /// Returns the kinds of violation found if the last write was made with the context of an answer that showed
    /// `shown`.
    fn kinds(history: &mut History, shown: &[&str]) -> Vec<&'static str> {
        let shown = shown.iter().map(|value| history.names.value(value)).collect();
        let last = history.operations.last_mut().and_then(|operation| operation.detail.as_mut());
        last.expect("a write").shown = Some(shown);
        check(history).violations.iter().map(|violation| violation.kind).collect()
    }

    #[test]
    fn a_chain_and_a_merge_are_an_order() {
        let history = history(&[("a", &[]), ("b", &["a"]), ("c", &["a"]), ("d", &["b", "c", "a"])]);
        assert!(check(&history).is_clean());
    }

    #[test]
    fn writes_that_replaced_each_other_are_found_through_others() {
        let history = history(&[("a", &["c"]), ("b", &["a"]), ("c", &["b"]), ("d", &["c"])]);
        let violation = &check(&history).violations[0];
        assert_eq!((violation.kind, violation.operations.as_slice()), ("replaced-its-successor", [0, 1, 2].as_slice()));
    }

    #[test]
    fn nothing_replaces_what_was_called_after_it_had_returned() {
        let history = history(&[("a", &["b"]), ("b", &[]), ("c", &["b"])]);
        let violations = check(&history).violations;
        let found: Vec<_> = violations.iter().map(|violation| (violation.kind, violation.operations.clone())).collect();
        assert_eq!(found, [("replaced-the-future", vec![0, 1])]);
    }

    #[test]
    fn a_sibling_that_nobody_was_shown_must_not_be_replaced() {
        let mut history = history(&[("a", &[]), ("b", &[]), ("c", &["a", "b"])]);
        assert_eq!(kinds(&mut history, &["a"]), ["replaced-unseen"]);
        assert_eq!(kinds(&mut history, &[]), ["replaced-unseen"]);
        assert!(kinds(&mut history, &["a", "b"]).is_empty());
    }

    #[test]
    fn what_the_shown_blind_put_had_overwritten_may_be_replaced_with_it() {
        let mut history = history(&[("a", &[]), ("b", &[]), ("c", &["a", "b"])]);
        history.header.clear();
        assert!(kinds(&mut history, &["a"]).is_empty());
        assert_eq!(kinds(&mut history, &[]), ["replaced-unseen"]);
    }

    #[test]
    fn a_write_that_does_not_say_what_it_covered_may_have_covered_anything() {
        let mut history = history(&[("a", &[]), ("blind", &[]), ("c", &["a", "blind"])]);
        assert_eq!(kinds(&mut history, &["blind"]), ["replaced-unseen"]);
        history.operations[1].detail = None;
        (history.operations[1].outcome, history.operations[1].end) = (Outcome::Unknown, None);
        assert!(kinds(&mut history, &["blind"]).is_empty());
    }

    #[test]
    fn what_the_shown_value_had_replaced_may_be_replaced_with_it() {
        let mut history = history(&[("a", &[]), ("b", &["a"]), ("c", &["a", "b"])]);
        assert!(kinds(&mut history, &["b"]).is_empty());
    }
}
