//! A history in, lines out.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::Serialize;

use crate::history::{Action, FinalState, History, Kind, Names, Operation, Outcome, Seen, ValueId, WordId};

/// Writes a whole history: the header if there is one, the operations, the final states.
///
/// # Errors
/// The sink returns an error. The lines written before the error are still there.
pub fn write(history: &History, mut out: impl Write) -> io::Result<()> {
    if !history.header.is_empty() {
        line(&BTreeMap::from([("header", &history.header)]), &mut out)?;
    }
    for operation in &history.operations {
        line(&OperationLine::of(&history.names, operation), &mut out)?;
    }
    for state in &history.finals {
        write_final(&history.names, state, &mut out)?;
    }
    out.flush()
}

/// Writes one replica's final state of one key.
fn write_final(names: &Names, state: &FinalState, out: impl Write) -> io::Result<()> {
    #[derive(Serialize)]
    struct VersionPart<'a> {
        dot: &'a str,
        value: Option<&'a str>,
    }
    #[derive(Serialize)]
    struct FinalLine<'a> {
        replica: &'a str,
        key: &'a str,
        versions: Vec<VersionPart<'a>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        digest: Option<&'a str>,
    }
    let versions = state.versions.iter();
    let versions = versions.map(|version| VersionPart {
        dot: names.word_text(version.dot),
        value: version.value.map(|value| names.value_text(value)),
    });
    let state = FinalLine {
        replica: names.word_text(state.replica),
        key: names.key_text(state.key),
        versions: versions.collect(),
        digest: state.digest.map(|digest| names.word_text(digest)),
    };
    line(&state, out)
}

/// The JSON form of an operation, as one line of a history file.
#[derive(Serialize)]
pub(crate) struct OperationLine<'a> {
    process: u64,
    op: Kind,
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    expect: Option<Values<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Values<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    due: Option<u64>,
    call: u64,
    #[serde(rename = "return")]
    end: Option<u64>,
    outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    observed: Option<Values<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    level: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    op_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    asked: Vec<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stale: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    covers: Option<Values<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shown: Option<Values<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    context: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dots: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempts: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    refused: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    update: bool,
}

impl<'a> OperationLine<'a> {
    pub(crate) fn of(names: &'a Names, operation: &'a Operation) -> Self {
        let one = |value: ValueId| Values::One(names.value_text(value));
        let many = |values: &[ValueId]| Values::Many(values.iter().map(|value| names.value_text(*value)).collect());
        let all = |seen: &'a Seen| match seen {
            Seen::Absent => Values::Null,
            Seen::One(value) => one(*value),
            Seen::Many(values) => many(values),
        };
        let word = |word: WordId| names.word_text(word);
        let words = |words: &[WordId]| words.iter().copied().map(word).collect();
        let (value, expect, observed) = match &operation.action {
            Action::Read { seen } => (Some(seen.as_ref().map_or(Values::Null, all)), None, None),
            Action::Write { value } => (Some(one(*value)), None, None),
            Action::Delete => (None, None, None),
            Action::Cas { expect, value, observed } => {
                (Some(one(*value)), Some(all(expect)), observed.as_ref().map(all))
            }
        };
        let detail = operation.detail.as_deref();
        Self {
            process: operation.process,
            op: operation.action.kind(),
            key: names.key_text(operation.key),
            expect,
            value,
            due: detail.and_then(|detail| detail.due),
            call: operation.call,
            end: operation.end,
            outcome: operation.outcome,
            observed,
            level: operation.level.map(word),
            token: detail.and_then(|detail| detail.token).map(word),
            op_id: detail.and_then(|detail| detail.op_id).map(word),
            node: detail.and_then(|detail| detail.node).map(word),
            asked: words(detail.map_or(&[], |detail| &detail.asked)),
            stale: words(detail.map_or(&[], |detail| &detail.stale)),
            covers: detail.and_then(|detail| detail.covers.as_deref()).map(many),
            shown: detail.and_then(|detail| detail.shown.as_deref()).map(many),
            context: detail.is_some_and(|detail| detail.context),
            dots: words(detail.map_or(&[], |detail| &detail.dots)),
            attempts: detail.and_then(|detail| detail.attempts),
            refused: detail.is_some_and(|detail| detail.refused),
            update: detail.is_some_and(|detail| detail.update),
        }
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Values<'a> {
    Null,
    One(&'a str),
    Many(Vec<&'a str>),
}

fn line(line: &impl Serialize, mut out: impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut out, line)?;
    out.write_all(b"\n")
}
