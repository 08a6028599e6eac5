//! The results of checking the levels' promises, in words and in JSON. The checks are in [`quorate_checker::promises`].

use std::fmt;

use quorate_checker::finding::Violation;
use quorate_checker::history::History;
use quorate_checker::promises::Judged;
use quorate_checker::timeline::Timeline;
use serde::Serialize;

use crate::output::Count;

/// The maximum number of findings that are printed for one check, and of operations that are drawn for each finding.
const TOLD_MAX: usize = 10;
const DRAWN_MAX: usize = 12;

/// The JSON form of one check's result.
#[derive(Debug, Serialize)]
pub(super) struct CheckFields<'a> {
    check: &'static str,
    judged: u64,
    violations: Vec<FindingFields<'a>>,
}

#[derive(Debug, Serialize)]
struct FindingFields<'a> {
    kind: &'static str,
    key: &'a str,
    words: String,
    /// Positions in the history, counted from 0.
    operations: Vec<usize>,
}

impl<'a> CheckFields<'a> {
    pub(super) fn of(check: &Judged, history: &'a History) -> Self {
        let fields = |violation: &Violation| FindingFields {
            kind: violation.kind,
            key: history.names.key_text(violation.key),
            words: violation.in_words(history),
            operations: violation.operations.clone(),
        };
        Self { check: check.name, judged: check.judged, violations: check.violations.iter().map(fields).collect() }
    }
}

/// The first findings of a check in words, drawn.
pub(super) struct Findings<'a> {
    pub(super) judged: &'a Judged,
    pub(super) history: &'a History,
}

impl fmt::Display for Findings<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { judged, history } = self;
        for finding in judged.violations.iter().take(TOLD_MAX) {
            writeln!(f, "{}", finding.in_words(history))?;
            let drawn = &finding.operations[..finding.operations.len().min(DRAWN_MAX)];
            for row in Timeline::new(history, drawn).to_string().lines() {
                writeln!(f, "  {row}")?;
            }
        }
        match judged.violations.len().saturating_sub(TOLD_MAX) {
            0 => Ok(()),
            more => writeln!(f, "and {} more of {}", Count(more as u64, "finding"), judged.name),
        }
    }
}
