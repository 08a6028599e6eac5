//! The errors of reading a history: what is wrong, and where.

use std::io;

/// A history could not be read. No part of the history was kept.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum ReadError {
    #[error("cannot read line {line}")]
    Source { line: u64, source: io::Error },
    #[error("line {line}: {problem}")]
    Line {
        line: u64,
        #[source]
        problem: Problem,
    },
}

/// An error in one line of a history file.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Problem {
    #[error("not UTF-8 after {valid_bytes} bytes")]
    NotText { valid_bytes: usize },
    #[error("column {column}: not a JSON object")]
    NotJson { column: usize, source: serde_json::Error },
    #[error("`{member}` must be {wanted}, not {found}")]
    Mistyped { member: &'static str, wanted: &'static str, found: &'static str },
    #[error("`{member}` is missing: {wanted}")]
    Missing { member: &'static str, wanted: &'static str },
    #[error("`return` is {returned}, before `call`, which is {call}")]
    ReturnBeforeCall { call: u64, returned: u64 },
    #[error("`return` must be null for an unknown outcome, not {returned}")]
    UnknownReturned { returned: u64 },
    #[error("a second `header`: two runs have two clocks and are two histories")]
    SecondHeader,
}
