//! Decides linearizability key by key: first the exact check, then the search for the keys that the exact check leaves
//! open.

use std::collections::BTreeSet;

use super::{KeyVerdict, Limits, Method, Report, Rule, Scope, Undecided, Verdict, Violation};
use crate::by_key::{ByKey, KeyHistory};
use crate::history::{Action, History, KeyId, Operation, Outcome, ValueId};
use crate::level::{Promise, reads_before_writing, split_session};
use crate::register::{Checker, Exact};
use crate::replacement::is_blind_put;
use crate::search::{Answer, Budget, Exhausted, Specification, Task, noticed, search, shrink};
use crate::specification::multi_value::{MultiValue, MultiValueOperation};
use crate::specification::register::{Held, Register, RegisterOperation};

/// Checks every operation of a history as if its level had promised linearizability.
///
/// # Panics
/// The history has 2^32 operations or more, or uses an id that is not in its `Names`.
pub fn check(history: &History, limits: &Limits) -> Report {
    check_with(history, limits, Scope::Everything, &mut || true)
}

/// Checks a history for the linearizability that the levels of its operations promise.
pub fn check_promises(history: &History, limits: &Limits) -> Report {
    check_with(history, limits, Scope::Promises, &mut || true)
}

/// Checks a history for as long as `keep_going` returns true. `keep_going` is called before every key and from time to
/// time within a search, so the caller may look at a clock. Keys that were not checked by then are undecided.
pub fn check_with(history: &History, limits: &Limits, scope: Scope, keep_going: &mut dyn FnMut() -> bool) -> Report {
    let promises = |operation: &Operation| Promise::of(history, operation) == Promise::Linearizable;
    let is_judged = |operation: &Operation| {
        scope == Scope::Everything || !matches!(operation.action, Action::Read { .. }) || promises(operation)
    };
    let mut checker = Checker::new(history);
    let mut keys = Vec::new();
    let mut going = true;
    ByKey::new(history).for_each(|of_key| {
        if scope == Scope::Promises && !of_key.operations().any(|(_, operation)| promises(operation)) {
            return;
        }
        let operations: Vec<u32> = of_key.positions(is_judged);
        if operations.is_empty() {
            return;
        }
        let key = of_key.key;
        going = going && keep_going();
        let (method, verdict) = if going {
            let states = limits.states.saturating_add(operations.len() as u64);
            let budget = Budget { states, keep_going };
            Key { history, limits, scope, key, operations: &operations }.judge(&mut checker, budget)
        } else {
            (Method::Exact, Verdict::Undecided(Undecided::Stopped))
        };
        keys.push(KeyVerdict { key, operations: operations.len(), method, verdict });
    });
    Report { keys }
}

/// One key's part of a history.
struct Key<'a> {
    history: &'a History,
    limits: &'a Limits,
    scope: Scope,
    key: KeyId,
    /// The positions of the key's operations in the history.
    operations: &'a [u32],
}

impl Key<'_> {
    fn judge(&self, checker: &mut Checker<'_>, budget: Budget<'_>) -> (Method, Verdict) {
        if self.scope == Scope::Promises && self.operations().any(|(_, operation)| self.is_eventual(operation)) {
            return (Method::MultiValueSearch, self.as_multi_value(budget));
        }
        match checker.judge(self.operations) {
            Exact::Linearizable => (Method::Exact, Verdict::Linearizable),
            Exact::Violation { rule, since } => (Method::Exact, self.violation(rule, since)),
            Exact::Search => (Method::RegisterSearch, self.as_register(budget)),
            Exact::NotARegister => match self.siblings() {
                Some(rule) => (Method::Exact, self.violation(rule, Vec::new())),
                None => (Method::MultiValueSearch, self.as_multi_value(budget)),
            },
        }
    }

    /// The first read that shows siblings of eventual writes, which no register has.
    fn siblings(&self) -> Option<Rule> {
        let mut reads = self.operations().filter_map(|(at, read)| Some((at, KeyHistory::seen(read)?.values())));
        let (seen_by, values) = reads.find(|(_, values)| values.len() > 1)?;
        let writer = |value: &ValueId| self.operations().find(|(_, write)| write.action.written() == Some(*value));
        let writes = values.iter().filter_map(writer).map(|(at, _)| at).collect();
        self.operations().any(|(_, write)| self.is_eventual(write)).then_some(Rule::Siblings { writes, seen_by })
    }

    fn violation(&self, rule: Rule, since: Vec<usize>) -> Verdict {
        Verdict::Violation(Box::new(Violation { key: self.key, rule, since }))
    }

    fn operations(&self) -> impl Iterator<Item = (usize, &Operation)> {
        self.operations.iter().map(|&at| (at as usize, &self.history.operations[at as usize]))
    }

    /// Returns whether an operation is an eventual write, which leaves the values that it did not know as siblings.
    fn is_eventual(&self, operation: &Operation) -> bool {
        let covers =
            operation.level.is_none() && operation.detail.as_ref().is_some_and(|detail| detail.covers.is_some());
        let writes =
            matches!(operation.action, Action::Write { .. } | Action::Delete) && operation.outcome != Outcome::Fail;
        writes && (covers || Promise::of(self.history, operation) < Promise::Linearizable)
    }

    fn as_register(&self, budget: Budget<'_>) -> Verdict {
        let all: Vec<(usize, Task<RegisterOperation>)> =
            self.operations().filter_map(|(at, operation)| Some((at, task(operation, register(operation)?)))).collect();
        self.decide(&Register, only_needed(all), budget)
    }

    fn as_multi_value(&self, budget: Budget<'_>) -> Verdict {
        let mut tasks = Vec::new();
        for (at, operation) in self.operations() {
            if !self.is_eventual(operation) {
                tasks.extend(multi_value(operation).map(|what| (at, task(operation, what))));
                continue;
            }
            let Some(covered) = operation.detail.as_ref().and_then(|detail| detail.covers.clone()) else {
                return Verdict::Undecided(Undecided::CoversUnknown { write: at });
            };
            tasks.extend(self.eventual_tries(operation, covered).map(|task| (at, task)));
        }
        let puts =
            self.operations().filter(|(_, it)| self.history.has_plain_values() && is_blind_put(self.history, it));
        let blind = puts.filter_map(|(_, it)| it.action.written());
        if let Some(write) = ambiguous_cover(&tasks) {
            return Verdict::Undecided(Undecided::CoversAmbiguous { write });
        }
        let (specification, few) = (MultiValue { blind: blind.collect() }, only_noticed(tasks.clone()));
        let is_final = specification.blind.is_empty() || few.len() == tasks.len();
        let first = Budget { states: budget.states, keep_going: &mut *budget.keep_going };
        let verdict = self.decide(&specification, few, first);
        if is_final || !matches!(verdict, Verdict::Violation(_)) {
            return verdict;
        }
        // A blind put that nobody has seen may still have replaced a value, before another put overwrote it.
        match self.decide(&specification, tasks, budget) {
            Verdict::Violation(_) => verdict,
            other => other,
        }
    }

    /// Returns the search tasks of an eventual write, which enters the order once for each dot that it was given. With
    /// several dots, the acknowledgement may refer to any of them.
    fn eventual_tries(
        &self,
        operation: &Operation,
        covered: Box<[ValueId]>,
    ) -> impl Iterator<Item = Task<MultiValueOperation>> {
        let (value, tries) = (operation.action.written(), tries(operation));
        let strict = operation.level.is_some() && Promise::of(self.history, operation) == Promise::Strict;
        let end = task(operation, ()).end.filter(|_| strict && tries == 1);
        // A retried blind put replaces nothing, unless the put reads first or follows a session.
        let has_context = operation.detail.as_ref().is_some_and(|detail| detail.context || detail.shown.is_some());
        let level = operation.level.map(|level| split_session(self.history.names.word_text(level)));
        let is_uncertain =
            tries > 1 && !has_context && level.is_some_and(|(level, session)| session || reads_before_writing(level));
        let again = if has_context || is_uncertain { covered.clone() } else { Box::default() };
        let all = std::iter::once(covered).chain(std::iter::repeat_n(again, tries - 1));
        let call = operation.call;
        all.map(move |covered| {
            let operation = if is_uncertain {
                MultiValueOperation::UncertainPut { value, covered }
            } else {
                MultiValueOperation::EventualPut { value, covered, repeated: tries > 1 }
            };
            Task { operation, call, end, unordered: true }
        })
    }

    fn decide<S>(&self, specification: &S, tasks: Vec<(usize, Task<S::Operation>)>, mut budget: Budget<'_>) -> Verdict
    where
        S: Specification,
        S::Operation: Clone,
    {
        let (positions, tasks): (Vec<usize>, Vec<Task<S::Operation>>) = tasks.into_iter().unzip();
        match search(specification, &tasks, &mut budget) {
            Answer::Linearizable { .. } => Verdict::Linearizable,
            Answer::Undecided(Exhausted::States) => Verdict::Undecided(Undecided::StatesExhausted),
            Answer::Undecided(Exhausted::Stopped) => Verdict::Undecided(Undecided::Stopped),
            Answer::Violation { reached } => {
                budget.states = self.limits.evidence_states;
                let evidence = shrink(specification, &tasks, reached, &mut budget);
                let mut operations: Vec<usize> = evidence.tasks.into_iter().map(|at| positions[at]).collect();
                operations.dedup();
                self.violation(Rule::NoOrder { operations, least: evidence.least }, Vec::new())
            }
        }
    }
}

/// The maximum number of attempts of one write that enter an order. More would only cost time.
const TRIES_MAX: usize = 4;

/// Returns how often a write may have been applied: once for each dot, where the history lists the dots, and otherwise
/// once for each attempt.
fn tries(operation: &Operation) -> usize {
    let Some(detail) = operation.detail.as_deref() else { return 1 };
    let sendings = detail.attempts.map_or(1, |again| usize::try_from(again).unwrap_or(usize::MAX).saturating_add(1));
    let dots = Some(detail.dots.len()).filter(|dots| *dots > 0);
    dots.unwrap_or(sendings).min(TRIES_MAX)
}

fn task<O>(operation: &Operation, what: O) -> Task<O> {
    let end = operation.end.filter(|_| operation.outcome != Outcome::Unknown);
    Task { operation: what, call: operation.call, end, unordered: false }
}

/// Converts an operation at `linearizable` to an operation on a multi-value register. Returns `None` if the operation
/// says nothing about the register.
fn multi_value(operation: &Operation) -> Option<MultiValueOperation> {
    Some(match (&operation.action, operation.outcome) {
        (Action::Read { seen: Some(seen) }, Outcome::Ok)
        | (Action::Cas { observed: Some(seen), .. }, Outcome::Fail) => MultiValueOperation::Read(seen.clone()),
        (Action::Cas { expect, .. }, Outcome::Fail) if !was_refused(operation) => {
            MultiValueOperation::Other(expect.clone())
        }
        (Action::Read { .. }, _) | (_, Outcome::Fail) => return None,
        (Action::Write { value }, _) => MultiValueOperation::Put(Some(*value)),
        (Action::Delete, _) => MultiValueOperation::Put(None),
        (Action::Cas { expect, value, .. }, _) => MultiValueOperation::Cas { expect: expect.clone(), value: *value },
    })
}

/// Converts an operation at `linearizable` to an operation on a plain register. Returns `None` if the operation says
/// nothing about the register.
fn register(operation: &Operation) -> Option<RegisterOperation> {
    Some(match multi_value(operation)? {
        MultiValueOperation::Read(seen) => RegisterOperation::Read(seen.held()),
        MultiValueOperation::Other(not) => RegisterOperation::Other(not.held()),
        MultiValueOperation::Put(value)
        | MultiValueOperation::EventualPut { value, .. }
        | MultiValueOperation::UncertainPut { value, .. } => RegisterOperation::Write(value),
        MultiValueOperation::Cas { expect, value } => {
            RegisterOperation::Cas { expect: expect.held(), value: Some(value) }
        }
    })
}

fn was_refused(operation: &Operation) -> bool {
    operation.detail.as_ref().is_some_and(|detail| detail.refused)
}

/// Removes the writes of unknown outcome that no operation which took effect can have noticed.
fn only_noticed(tasks: Vec<(usize, Task<MultiValueOperation>)>) -> Vec<(usize, Task<MultiValueOperation>)> {
    let (positions, tasks): (Vec<usize>, Vec<Task<MultiValueOperation>>) = tasks.into_iter().unzip();
    let kept = noticed(&MultiValue::default(), &tasks);
    kept.into_iter().map(|at| (positions[at], tasks[at].clone())).collect()
}

/// Removes the writes of unknown outcome whose value no operation which took effect needs: they may as well never have
/// happened. If an operation only says which value was not there, any write may be needed.
fn only_needed(mut tasks: Vec<(usize, Task<RegisterOperation>)>) -> Vec<(usize, Task<RegisterOperation>)> {
    if tasks.iter().any(|(_, task)| matches!(task.operation, RegisterOperation::Other(_))) {
        return tasks;
    }
    let needs = |task: &Task<RegisterOperation>| match task.operation {
        RegisterOperation::Read(seen) | RegisterOperation::Cas { expect: seen, .. } => Some(seen),
        RegisterOperation::Write(_) | RegisterOperation::Other(_) => None,
    };
    let mut needed: BTreeSet<Held> = BTreeSet::new();
    let mut open: Vec<Held> =
        tasks.iter().filter(|(_, task)| task.end.is_some()).filter_map(|(_, task)| needs(task)).collect();
    let mut unknown: Vec<(Held, Held)> = tasks
        .iter()
        .filter(|(_, task)| task.end.is_none())
        .filter_map(|(_, task)| match task.operation {
            RegisterOperation::Cas { expect, value } => Some((value, expect)),
            _ => None,
        })
        .collect();
    unknown.sort_unstable();
    while let Some(held) = open.pop() {
        if needed.insert(held) {
            let begin = unknown.partition_point(|(value, _)| *value < held);
            open.extend(unknown[begin..].iter().take_while(|(value, _)| *value == held).map(|(_, expect)| *expect));
        }
    }
    tasks.retain(|(_, task)| match task.operation {
        RegisterOperation::Write(value) | RegisterOperation::Cas { value, .. } => {
            task.end.is_some() || needed.contains(&value)
        }
        RegisterOperation::Read(_) | RegisterOperation::Other(_) => task.end.is_some(),
    });
    tasks
}

/// An eventual write that covers a value which several wrote.
fn ambiguous_cover(tasks: &[(usize, Task<MultiValueOperation>)]) -> Option<usize> {
    let written = tasks.iter().filter_map(|(at, task)| match &task.operation {
        MultiValueOperation::Put(value)
        | MultiValueOperation::EventualPut { value, .. }
        | MultiValueOperation::UncertainPut { value, .. } => Some((value.as_ref().copied()?, *at)),
        MultiValueOperation::Cas { value, .. } => Some((*value, *at)),
        MultiValueOperation::Read(_) | MultiValueOperation::Other(_) => None,
    });
    let mut written: Vec<(ValueId, usize)> = written.collect();
    written.sort_unstable();
    written.dedup();
    let several: BTreeSet<ValueId> =
        written.array_windows().filter(|[one, next]| one.0 == next.0).map(|[one, _]| one.0).collect();
    let mut writes = tasks.iter().filter_map(|(at, task)| match &task.operation {
        MultiValueOperation::EventualPut { covered, .. } | MultiValueOperation::UncertainPut { covered, .. } => {
            Some((*at, covered))
        }
        _ => None,
    });
    writes.find(|(_, covered)| covered.iter().any(|value| several.contains(value))).map(|(at, _)| at)
}
