//! Writes a history as lines of JSON.

use std::borrow::Cow;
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
        write_line(&BTreeMap::from([("header", &history.header)]), &mut out)?;
    }
    for operation in &history.operations {
        write_line(&OperationLine::of(&history.names, operation), &mut out)?;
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
    write_line(&state, out)
}

/// The JSON form of an operation, as one line of a history file. The [format](super) says what each member means.
#[derive(Clone, Debug, Serialize)]
#[expect(missing_docs, reason = "the format describes the members")]
pub struct OperationLine<'a> {
    pub process: u64,
    pub op: Kind,
    pub key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expect: Option<Values<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Values<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<u64>,
    pub call: u64,
    #[serde(rename = "return")]
    pub end: Option<u64>,
    pub outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed: Option<Values<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub op_id: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub asked: Vec<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub covers: Option<Values<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shown: Option<Values<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub context: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dots: Vec<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub update: bool,
}

impl<'a> OperationLine<'a> {
    /// A line with only the members that every operation has. Its operation has not returned.
    #[must_use]
    pub fn new(process: u64, op: Kind, key: &'a str, call: u64) -> Self {
        Self {
            process,
            op,
            key,
            expect: None,
            value: None,
            due: None,
            call,
            end: None,
            outcome: Outcome::Unknown,
            observed: None,
            level: None,
            token: None,
            op_id: None,
            node: None,
            asked: Vec::new(),
            stale: Vec::new(),
            covers: None,
            shown: None,
            context: false,
            dots: Vec::new(),
            attempts: None,
            refused: false,
            update: false,
        }
    }

    pub(crate) fn of(names: &'a Names, operation: &'a Operation) -> Self {
        let one = |value: ValueId| Values::One(names.value_text(value).into());
        let many = |values: &[ValueId]| Values::list(values.iter().map(|value| names.value_text(*value)));
        let all = |seen: &'a Seen| match seen {
            Seen::Absent => Values::Null,
            Seen::One(value) => one(*value),
            Seen::Many(values) => many(values),
        };
        let word = |word: WordId| Cow::from(names.word_text(word));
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

/// A member that holds values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Values<'a> {
    /// The key is absent.
    Null,
    /// One value.
    One(Cow<'a, str>),
    /// A list, such as the siblings of a key.
    Many(Vec<Cow<'a, str>>),
}

impl<'a> Values<'a> {
    /// A list, also of no value or of one.
    pub fn list(values: impl IntoIterator<Item: Into<Cow<'a, str>>>) -> Self {
        Self::Many(values.into_iter().map(Into::into).collect())
    }

    /// What a read has shown: null, a value, or a list of siblings.
    #[must_use]
    pub fn shown(mut values: Vec<String>) -> Self {
        if values.len() > 1 { Self::list(values) } else { values.pop().map_or(Self::Null, |one| Self::One(one.into())) }
    }
}

/// Writes one JSON line.
///
/// # Errors
/// The sink returns an error.
pub fn write_line(line: &impl Serialize, mut out: impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut out, line)?;
    out.write_all(b"\n")
}
