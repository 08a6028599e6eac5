//! The result type that all checkers share: each violation with its evidence, as data and in words.
//!
//! A checker answers with a [`Judgement`]: the violations that it found and the number of cases that it checked. A run
//! that checked nothing proves nothing, so look at both numbers.

use std::fmt;

use crate::history::{Action, History, KeyId, Outcome, Seen, ValueId};

/// The result of one checker for a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judgement {
    /// The number of cases that were checked. Each checker defines what a case is.
    pub judged: u64,
    /// The cases that broke the promise, in order of key.
    pub violations: Vec<Violation>,
}

impl Judgement {
    /// Whether nothing was found; see [`Judgement::judged`] for how much that says.
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

/// A broken promise, with its evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The kind of violation, in words joined by hyphens. It is constant, for reports and metrics.
    pub kind: &'static str,
    /// The key that the violation concerns.
    pub key: KeyId,
    /// The operations that prove the violation, as indices into [`History::operations`]. Empty when final states alone
    /// prove it.
    pub operations: Vec<usize>,
    /// A read and the write that the read should have shown, if the violation is a missed write.
    pub missed: Option<(usize, usize)>,
    /// A description of the violation, in a sentence that names neither kind nor key.
    pub words: String,
}

impl Violation {
    pub(crate) fn new(kind: &'static str, key: KeyId, operations: impl Into<Vec<usize>>, words: String) -> Self {
        Self { kind, key, operations: operations.into(), missed: None, words }
    }

    /// Returns the violation with a read and the write that the read should have shown.
    pub(crate) fn missing(self, read: usize, write: usize) -> Self {
        Self { missed: Some((read, write)), ..self }
    }

    /// Describes the violation in one sentence: its kind, its key, and what happened.
    ///
    /// # Panics
    /// If the violation is of another history.
    pub fn in_words(&self, history: &History) -> String {
        format!("{}: key {}: {}", self.kind, history.names.key_text(self.key), self.words)
    }
}

/// The caller's knowledge about operations that the history does not record.
#[derive(Clone, Copy)]
pub struct Allowances<'a> {
    /// Whether the write with this index may have vanished although it was acknowledged or shown: say yes for `any` and
    /// `one` writes whose only copy's disk was lost. The checkers then neither require that write nor rely on it.
    pub vanished: &'a dyn Fn(usize) -> bool,
    /// Whether more than one attempt of the write with this index may have been applied, each as a separate version.
    /// The write may then be seen again after it was replaced, and its `covers` lists the values that it *may* have
    /// replaced.
    pub repeated: &'a dyn Fn(usize) -> bool,
}

impl Allowances<'static> {
    /// No write vanished and none was tried twice.
    pub const NONE: Allowances<'static> = Allowances { vanished: &|_| false, repeated: &|_| false };
}

impl fmt::Debug for Allowances<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Allowances").finish_non_exhaustive()
    }
}

/// Displays one operation in words: its process, its action and its time.
pub(crate) struct OperationText<'a> {
    pub(crate) history: &'a History,
    pub(crate) index: usize,
}

pub(crate) fn op(history: &History, index: usize) -> OperationText<'_> {
    OperationText { history, index }
}

impl fmt::Display for OperationText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = &self.history.operations[self.index];
        let text = |value: ValueId| self.history.names.value_text(value);
        let showing = |seen| SeenText { history: self.history, seen };
        write!(f, "process {} ", operation.process)?;
        match &operation.action {
            Action::Read { seen } => write!(f, "read {}", showing(seen.as_ref()))?,
            Action::Write { value } => write!(f, "wrote {}", text(*value))?,
            Action::Delete => write!(f, "deleted")?,
            Action::Cas { expect, value, .. } => write!(f, "cas {} to {}", showing(Some(expect)), text(*value))?,
        }
        write!(f, " (#{}", self.index)?;
        if let Some(level) = operation.level {
            write!(f, ", {}", self.history.names.word_text(level))?;
        }
        match operation.outcome {
            Outcome::Ok => {}
            Outcome::Fail => write!(f, ", failed")?,
            Outcome::Unknown => write!(f, ", outcome unknown")?,
        }
        match operation.end {
            Some(end) => write!(f, ", {}..{end} ns)", operation.call),
            None => write!(f, ", {}.. ns)", operation.call),
        }
    }
}

/// Shows the result of a read in words.
pub(crate) struct SeenText<'a> {
    pub(crate) history: &'a History,
    pub(crate) seen: Option<&'a Seen>,
}

impl fmt::Display for SeenText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.seen {
            None => write!(f, "nothing"),
            Some(Seen::Absent) => write!(f, "absent"),
            Some(Seen::One(value)) => write!(f, "{}", self.history.names.value_text(*value)),
            Some(Seen::Many(values)) => {
                for (i, value) in values.iter().enumerate() {
                    write!(f, "{}{}", if i == 0 { "[" } else { ", " }, self.history.names.value_text(*value))?;
                }
                write!(f, "]")
            }
        }
    }
}
