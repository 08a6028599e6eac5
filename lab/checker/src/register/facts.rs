//! The input of the exact linearizability check: sorts one key's operations into puts, observations and failed cas.
//!
//! This module also finds the puts of unknown outcome that must have happened, because another operation saw their
//! value.

use crate::history::{Action, History, Nanos, Outcome, Seen, ValueId};
use crate::specification::register::Held;
use crate::verdict::Rule;

/// The end time of an operation whose outcome is unknown.
pub(super) const NEVER: Nanos = Nanos::MAX;

/// Stands for no position.
pub(super) const NONE: u32 = u32::MAX;
/// Stands for more than one position.
const SEVERAL: u32 = u32::MAX - 1;

/// Converts a time to a moment. Zero stays free for the beginning, and [`NEVER`] for operations without an end.
pub(super) fn moment(at: Nanos) -> Nanos {
    at.saturating_add(1).min(NEVER - 1)
}

/// A write, delete or cas that took effect or may have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put {
    /// The put's position in the history.
    pub(super) operation: u32,
    /// The value that was put; a delete puts absence.
    pub(super) value: Held,
    /// The value that a cas replaced. `None` if the put is not a cas.
    pub(super) replaced: Option<Held>,
    pub(super) call: Nanos,
    pub(super) end: Nanos,
    /// Whether the put takes part in the check: its outcome is known, or another operation needs its value.
    pub(super) kept: bool,
}

impl Put {
    pub(super) fn is_known(&self) -> bool {
        self.end != NEVER
    }
}

/// A read, or a failed cas that said what it observed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sight {
    pub(super) operation: u32,
    pub(super) seen: Held,
    pub(super) call: Nanos,
    pub(super) end: Nanos,
}

/// A failed cas, which found something other than `not`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refusal {
    pub(super) operation: u32,
    pub(super) not: Held,
    pub(super) call: Nanos,
    pub(super) end: Nanos,
    /// The value that the failed cas observed, which is also among the sights.
    pub(super) observed: Option<Held>,
}

/// The puts, sights and refusals of one key.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) puts: Vec<Put>,
    pub(super) sights: Vec<Sight>,
    pub(super) refusals: Vec<Refusal>,
    /// A cas that succeeded although it observed something other than it expected.
    against: Option<u32>,
}

impl Facts {
    /// Forgets the previous key and collects the operations of another key. Returns false if an operation saw siblings.
    pub(super) fn collect(&mut self, history: &History, operations: &[u32]) -> bool {
        self.puts.clear();
        self.sights.clear();
        self.refusals.clear();
        self.against = None;
        operations.iter().all(|&operation| self.take(history, operation))
    }

    fn take(&mut self, history: &History, at: u32) -> bool {
        let operation = &history.operations[at as usize];
        let (outcome, call) = (operation.outcome, moment(operation.call));
        let end = operation.end.filter(|_| outcome != Outcome::Unknown).map_or(NEVER, moment);
        let put = |value, replaced| Put { operation: at, value, replaced, call, end, kept: end != NEVER };
        let sight = |seen| Sight { operation: at, seen, call, end };
        if operation.action.has_siblings() {
            return false;
        }
        match (&operation.action, outcome) {
            (Action::Read { seen: Some(seen) }, Outcome::Ok) => self.sights.push(sight(seen.held())),
            (Action::Read { .. }, _) | (Action::Write { .. } | Action::Delete, Outcome::Fail) => {}
            (Action::Write { value }, _) => self.puts.push(put(Some(*value), None)),
            (Action::Delete, _) => self.puts.push(put(None, None)),
            (Action::Cas { expect, observed, .. }, Outcome::Fail) => {
                let observed = observed.as_ref().map(Seen::held);
                self.sights.extend(observed.map(sight));
                if !operation.detail.as_ref().is_some_and(|detail| detail.refused) {
                    self.refusals.push(Refusal { operation: at, not: expect.held(), call, end, observed });
                }
            }
            (Action::Cas { expect, value, observed }, _) => {
                self.puts.push(put(Some(*value), Some(expect.held())));
                if outcome == Outcome::Ok && observed.as_ref().is_some_and(|observed| observed != expect) {
                    self.against = self.against.or(Some(at));
                }
            }
        }
        true
    }

    /// Checks that no cas contradicts its own report.
    pub(super) fn contradictions(&self, writers: &Writers) -> Result<(), Rule> {
        if let Some(cas) = self.against {
            return Err(Rule::CasAgainstObservation { cas: cas as usize });
        }
        let deletes = self.puts.iter().any(|put| put.value.is_none());
        let once = |held: Held| held.map_or(!deletes, |value| writers.of(value).is_some());
        let vain = self.refusals.iter().find(|refusal| refusal.observed == Some(refusal.not) && once(refusal.not));
        vain.map_or(Ok(()), |refusal| Err(Rule::CasFailedInVain { cas: refusal.operation as usize }))
    }

    /// Checks that every value that was certainly there has a write. If not, returns the operation that observed the
    /// value, and the value.
    pub(super) fn written(&self, writers: &Writers) -> Result<(), (u32, ValueId)> {
        let seen = self.sights.iter().map(|sight| (sight.operation, sight.seen));
        let known = self.puts.iter().filter(|put| put.is_known());
        let replaced = known.filter_map(|put| Some((put.operation, put.replaced?)));
        let mut met = seen.chain(replaced).filter_map(|(operation, held)| Some((operation, held?)));
        met.find(|(_, value)| writers.is_unwritten(*value)).map_or(Ok(()), Err)
    }

    /// Keeps the unknown puts whose value somebody met who takes part. Values are unique.
    pub(super) fn keep_needed(&mut self, writers: &Writers) -> Result<(), (u32, ValueId)> {
        let seen = self.sights.iter().filter_map(|sight| Some((sight.operation, sight.seen?)));
        let known = self.puts.iter().filter(|put| put.kept);
        let mut needed: Vec<(u32, ValueId)> =
            seen.chain(known.filter_map(|put| Some((put.operation, put.replaced??)))).collect();
        while let Some((by, value)) = needed.pop() {
            let writer = writers.of(value).ok_or((by, value))?;
            let put = &mut self.puts[writer as usize];
            if !put.kept {
                put.kept = true;
                needed.extend(put.replaced.flatten().map(|value| (put.operation, value)));
            }
        }
        Ok(())
    }

    /// Returns whether every failed cas that does not report its observation certainly found something other than it
    /// expected, in any order that explains the other operations.
    pub(super) fn others_are_sure(&self, writers: &Writers) -> bool {
        let mut silent = self.refusals.iter().filter(|refusal| refusal.observed.is_none()).peekable();
        if silent.peek().is_none() {
            return true;
        }
        let calls = Calls::of(self);
        silent.all(|refusal| self.expectation_is_later(refusal, writers) || calls.another_within(refusal))
    }

    /// Returns whether no operation put the value that a failed cas expected before that cas was called.
    fn expectation_is_later(&self, refusal: &Refusal, writers: &Writers) -> bool {
        let Some(value) = refusal.not else { return false };
        let put = writers.of(value).map(|writer| &self.puts[writer as usize]);
        put.is_none_or(|put| !put.kept || put.call >= refusal.call)
    }
}

/// The operations that certainly took effect, ordered by call time.
struct Calls {
    /// For each operation: its call, its end, and the key's value at the moment of its effect. A cas has the values
    /// before and after.
    spans: Vec<(Nanos, Nanos, [Held; 2])>,
}

/// The maximum number of operations that are examined for one failed cas.
const WITHIN_MAX: usize = 64;

impl Calls {
    fn of(facts: &Facts) -> Self {
        let sights = facts.sights.iter().map(|sight| (sight.call, sight.end, [sight.seen; 2]));
        let puts = facts.puts.iter().filter(|put| put.is_known());
        let puts = puts.map(|put| (put.call, put.end, [put.replaced.unwrap_or(put.value), put.value]));
        let mut spans: Vec<_> = sights.chain(puts).collect();
        spans.sort_unstable();
        Self { spans }
    }

    /// Somewhere within the failed cas, something else was there.
    fn another_within(&self, refusal: &Refusal) -> bool {
        let begin = self.spans.partition_point(|(call, _, _)| *call < refusal.call);
        let within = self.spans[begin..].iter().take(WITHIN_MAX).take_while(|(call, _, _)| *call <= refusal.end);
        within.into_iter().any(|(_, end, held)| *end <= refusal.end && held.iter().any(|held| *held != refusal.not))
    }
}

/// The writer of each value.
#[derive(Debug)]
pub(super) struct Writers {
    /// The position of each value's writer among the puts, indexed by value.
    positions: Vec<u32>,
    /// Whether some value has several writers.
    pub(super) ambiguous: bool,
}

impl Writers {
    pub(super) fn new(values: usize) -> Self {
        Self { positions: vec![NONE; values], ambiguous: false }
    }

    pub(super) fn note(&mut self, puts: &[Put]) {
        self.ambiguous = false;
        for (position, value) in (0..).zip(puts).filter_map(|(position, put)| Some((position, put.value?))) {
            let writer = &mut self.positions[value.0 as usize];
            self.ambiguous |= *writer != NONE;
            *writer = if *writer == NONE { position } else { SEVERAL };
        }
    }

    pub(super) fn forget(&mut self, puts: &[Put]) {
        for value in puts.iter().filter_map(|put| put.value) {
            self.positions[value.0 as usize] = NONE;
        }
    }

    /// Returns the position of a value's writer, if the value has exactly one.
    pub(super) fn of(&self, value: ValueId) -> Option<u32> {
        Some(self.positions[value.0 as usize]).filter(|&writer| writer < SEVERAL)
    }

    fn is_unwritten(&self, value: ValueId) -> bool {
        self.positions[value.0 as usize] == NONE
    }
}
