//! Parses lines of JSON into a history.

use std::io::BufRead;

use super::error::{Problem, ReadError};
use super::line::{Line, Text, Values, Version};
use crate::history::{
    Action, Detail, FinalState, FinalVersion, History, Kind, Names, Operation, Outcome, Seen, ValueId, WordId,
};

/// Reads a whole history, line by line.
///
/// # Errors
/// The first line that cannot be read, or is not one of a history.
pub fn read(mut input: impl BufRead) -> Result<History, ReadError> {
    let mut reader = Reader::default();
    let mut line = Vec::new();
    loop {
        line.clear();
        let bytes =
            input.read_until(b'\n', &mut line).map_err(|source| ReadError::Source { line: reader.line + 1, source })?;
        if bytes == 0 {
            return Ok(reader.history);
        }
        reader.line += 1;
        reader.take(&line).map_err(|problem| ReadError::Line { line: reader.line, problem })?;
    }
}

/// A history being read.
#[derive(Default)]
pub struct Reader {
    history: History,
    /// The number of lines read so far.
    line: u64,
    header: bool,
}

impl Reader {
    /// The history of the lines so far.
    pub fn finish(self) -> History {
        self.history
    }

    /// Adds one more line to the history.
    ///
    /// # Errors
    /// The line is not a valid line of a history.
    pub fn take(&mut self, line: &[u8]) -> Result<(), Problem> {
        let line = line.trim_ascii();
        if line.is_empty() {
            return Ok(());
        }
        let text = std::str::from_utf8(line).map_err(|error| Problem::NotText { valid_bytes: error.valid_up_to() })?;
        let mut line = Line::parse(text)?;
        if let Some(header) = line.header.take() {
            if std::mem::replace(&mut self.header, true) {
                return Err(Problem::SecondHeader);
            }
            self.history.header = header;
        } else if let Some(replica) = line.replica.take() {
            let state = final_state(&replica, line, &mut self.history.names)?;
            self.history.finals.push(state);
        } else {
            let operation = operation(line, &mut self.history.names)?;
            self.history.operations.push(operation);
        }
        Ok(())
    }
}

fn missing<T>(found: Option<T>, member: &'static str, wanted: &'static str) -> Result<T, Problem> {
    found.ok_or(Problem::Missing { member, wanted })
}

fn operation(line: Line<'_>, names: &mut Names) -> Result<Operation, Problem> {
    let process = missing(line.process, "process", "a whole number, who did it")?;
    let kind = missing(line.op, "op", "\"read\", \"write\", \"delete\" or \"cas\"")?;
    let call = missing(line.call, "call", "nanoseconds of the recorder's clock")?;
    let outcome = missing(line.outcome, "outcome", "\"ok\", \"fail\" or \"unknown\"")?;
    let end = end(call, line.returned, outcome)?;
    let key = names.key(&missing(line.key.as_ref(), "key", "a text")?.0);
    let level = line.level.as_ref().map(|level| names.word(&level.0));
    let detail = detail(&line, names);
    let action = action(kind, outcome, &line, names)?;
    Ok(Operation { process, key, action, call, end, outcome, level, detail })
}

fn end(call: u64, returned: Option<u64>, outcome: Outcome) -> Result<Option<u64>, Problem> {
    match (outcome, returned) {
        (Outcome::Unknown, None) => Ok(None),
        (Outcome::Unknown, Some(returned)) => Err(Problem::UnknownReturned { returned }),
        (_, None) => {
            Err(Problem::Missing { member: "return", wanted: "nanoseconds; only an unknown outcome has none" })
        }
        (_, Some(returned)) if returned < call => Err(Problem::ReturnBeforeCall { call, returned }),
        (_, Some(returned)) => Ok(Some(returned)),
    }
}

fn action(kind: Kind, outcome: Outcome, line: &Line<'_>, names: &mut Names) -> Result<Action, Problem> {
    match kind {
        Kind::Read if outcome != Outcome::Ok => Ok(Action::Read { seen: None }),
        Kind::Read => {
            let values =
                missing(line.value.as_ref(), "value", "what the read returned: a text, null or a list of texts")?;
            Ok(Action::Read { seen: Some(seen(values, names)) })
        }
        Kind::Write => Ok(Action::Write { value: written(line, names)? }),
        Kind::Delete => Ok(Action::Delete),
        Kind::Cas => {
            let value = written(line, names)?;
            let expect =
                missing(line.expect.as_ref(), "expect", "a text, null or a list of texts, what the cas compared with")?;
            let expect = seen(expect, names);
            Ok(Action::Cas { expect, value, observed: line.observed.as_ref().map(|observed| seen(observed, names)) })
        }
    }
}

fn written(line: &Line<'_>, names: &mut Names) -> Result<ValueId, Problem> {
    const WANTED: &str = "a text, what was written";
    match missing(line.value.as_ref(), "value", WANTED)? {
        Values::One(text) => Ok(names.value(&text.0)),
        Values::Null => Err(Problem::Mistyped { member: "value", wanted: WANTED, found: "null" }),
        Values::Many(_) => Err(Problem::Mistyped { member: "value", wanted: WANTED, found: "a list" }),
    }
}

fn seen(values: &Values<'_>, names: &mut Names) -> Seen {
    match values {
        Values::Null => Seen::Absent,
        Values::One(text) => Seen::One(names.value(&text.0)),
        Values::Many(texts) => Seen::of(texts.iter().map(|text| names.value(&text.0)).collect()),
    }
}

/// Returns the optional details of a line's operation, if the line has any.
fn detail(line: &Line<'_>, names: &mut Names) -> Option<Box<Detail>> {
    let covers = values(line.covers.as_deref(), names);
    let shown = values(line.shown.as_deref(), names);
    let word = |text: Option<&Text<'_>>, names: &mut Names| text.map(|text| names.word(&text.0));
    let detail = Detail {
        covers,
        shown,
        context: line.context.unwrap_or(false),
        dots: words(line.dots.as_deref(), names),
        op_id: word(line.op_id.as_ref(), names),
        node: word(line.node.as_ref(), names),
        asked: words(line.asked.as_deref(), names),
        stale: words(line.stale.as_deref(), names),
        token: word(line.token.as_ref(), names),
        attempts: line.attempts,
        due: line.due,
        refused: line.refused.unwrap_or(false),
        update: line.update.unwrap_or(false),
    };
    (detail != Detail::default()).then(|| Box::new(detail))
}

/// Interns the texts as a set of values, in ascending order.
fn values(texts: Option<&[Text<'_>]>, names: &mut Names) -> Option<Box<[ValueId]>> {
    texts.map(|texts| {
        let mut values: Vec<ValueId> = texts.iter().map(|text| names.value(&text.0)).collect();
        values.sort_unstable();
        values.dedup();
        values.into()
    })
}

fn words(texts: Option<&[Text<'_>]>, names: &mut Names) -> Box<[WordId]> {
    texts.unwrap_or_default().iter().map(|text| names.word(&text.0)).collect()
}

fn final_state(replica: &Text<'_>, line: Line<'_>, names: &mut Names) -> Result<FinalState, Problem> {
    let key = missing(line.key, "key", "a text")?;
    let versions = missing(line.versions, "versions", "a list of objects with `dot` and `value`")?;
    let mut version = |version: Version<'_>| FinalVersion {
        dot: names.word(&version.dot.0),
        value: version.value.map(|text| names.value(&text.0)),
    };
    let versions = versions.into_iter().map(&mut version).collect();
    let digest = line.digest.map(|text| names.word(&text.0));
    Ok(FinalState { replica: names.word(&replica.0), key: names.key(&key.0), versions, digest })
}

#[cfg(test)]
mod tests;
