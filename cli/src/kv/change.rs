//! `cas` and `incr`: changes that depend on the current value. They are linearizable, and take no level.

use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_client::{Cas, Change, Changed, Current, Expect, KeyText, Token, TokenTextError};
use quorate_protocol::Access;

use super::{KeyOptions, Prepared, Repeat, unsent};
use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;
use crate::output::json::ChangeFields;
use crate::output::text::{InvalidInput, checked_value, from_base64};

/// Compare and set.
///
/// It sets or deletes the key only if the key is as expected. It is linearizable, and applied at most once.
///
/// Exits with 4 on a conflict, and prints what it found.
#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("body").required(true))]
pub(crate) struct CasCommand {
    #[command(flatten)]
    place: KeyOptions,

    /// What must hold: `absent`; `value:TEXT`, that this is the only value; or `token:TOKEN`, that nothing has changed
    /// since the linearizable answer that returned the token.
    #[arg(long, value_name = "EXPECTATION")]
    expect: ExpectText,

    /// The value to set: at most 1 MiB, as text.
    #[arg(long, value_name = "VALUE", group = "body", allow_hyphen_values = true)]
    set: Option<String>,

    /// Delete the key.
    #[arg(long, group = "body")]
    delete: bool,

    /// Expire the value after this time, such as 30s or 2days.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,

    /// Do nothing if the key was written with a greater fencing token, see `quorate lock`.
    #[arg(long, value_name = "TOKEN")]
    fence: Option<Token>,

    /// The values of --expect and --set are base64.
    #[arg(long)]
    value_base64: bool,

    #[command(flatten)]
    repeat: Repeat,
}

/// Add to a counter, exactly once.
///
/// The value is a decimal number. The command prints the sum.
///
/// A key without a value counts as 0.
#[derive(Clone, Debug, Args)]
pub(crate) struct IncrCommand {
    #[command(flatten)]
    place: KeyOptions,

    /// What to add; may be negative.
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    by: i64,

    #[command(flatten)]
    repeat: Repeat,
}

/// The expectation of a compare-and-set, as the user writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExpectText {
    /// `absent`.
    Absent,
    /// `value:TEXT`.
    Value(String),
    /// `token:1.7.2.3.12`.
    Token(Token),
}

/// The text is no expectation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExpectTextError {
    #[error("{text:?} is no expectation; write absent, value:TEXT or token:TOKEN")]
    Unknown { text: String },
    #[error(transparent)]
    Token(#[from] TokenTextError),
}

impl FromStr for ExpectText {
    type Err = ExpectTextError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':') {
            None if text == "absent" => Ok(Self::Absent),
            Some(("value", value)) => Ok(Self::Value(value.to_owned())),
            Some(("token", token)) => Ok(Self::Token(token.parse()?)),
            _ => Err(ExpectTextError::Unknown { text: text.to_owned() }),
        }
    }
}

impl ExpectText {
    /// Converts the text to an expectation. Decodes the value from base64 if `base64` is set.
    ///
    /// # Errors
    /// [`InvalidInput`] for a value that is too long, or not base64.
    pub(crate) fn expect(self, base64: bool) -> Result<Expect, InvalidInput> {
        match self {
            Self::Absent => Ok(Expect::Absent),
            Self::Token(token) => Ok(Expect::Token(token)),
            Self::Value(text) => value(text, base64).map(Expect::Value),
        }
    }
}

fn value(text: String, base64: bool) -> Result<Bytes, InvalidInput> {
    checked_value(if base64 { from_base64("value", &text)? } else { text.into() })
}

/// Runs `cas`.
pub(crate) async fn cas(command: CasCommand, globals: &Globals) -> Result<Exit, CliError> {
    let CasCommand { place, expect, set, delete: _, ttl, fence, value_base64, repeat } = command;
    let expect = expect.expect(value_base64).map_err(CliError::usage)?;
    let body = set.map(|set| value(set, value_base64)).transpose().map_err(CliError::usage)?;
    let prepared = place.prepare(None, globals, unsent(repeat.op_id)).await?;
    let expecting = prepared.bucket.cas(&prepared.key).expect(expect);
    let done = if body.is_some() { "set" } else { "deleted" };
    let change = match body {
        Some(value) => expecting.set(value),
        None => expecting.delete(),
    };
    let change = ttl.into_iter().fold(change, Change::ttl);
    let change = fence.into_iter().fold(change, Change::fence);
    let change = repeat.applied_to(change);
    let changed = prepared.answer("cas", Access::Write, change.in_full().await, Changed::receipt)?;
    let (done, printed, exit) = match &changed.value {
        Cas::Applied { .. } => (done, print_applied(&prepared, done, &changed, globals.output), Exit::Ok),
        Cas::Conflict { current } => {
            let printed = print_conflict(&prepared, current, &changed, globals.output);
            ("compared, and nothing was changed", printed, Exit::CasConflict)
        }
    };
    prepared.end(done, printed, exit).await
}

fn print_applied(prepared: &Prepared, done: &str, changed: &Changed<Cas>, output: Output) -> Result<(), CliError> {
    match output {
        Output::Json => output::print_json(&ChangeFields::applied(prepared.bucket.name(), &prepared.key, changed)),
        Output::Table => output::print(format_args!("{done} {}, token {}", KeyText(&prepared.key), changed.token())),
        Output::Raw => Ok(()),
    }
}

fn print_conflict(
    prepared: &Prepared,
    current: &Current,
    changed: &Changed<Cas>,
    output: Output,
) -> Result<(), CliError> {
    if output == Output::Json {
        return output::print_json(&ChangeFields::conflict(prepared.bucket.name(), &prepared.key, changed, current));
    }
    output::note(format_args!("conflict: {}; nothing was changed", Found { key: &prepared.key, current }));
    let Some(values) = &current.values else { return Ok(()) };
    match (output, values.as_slice()) {
        (Output::Raw, [only]) => output::print_bytes(only),
        (Output::Raw, _) => Ok(()),
        (Output::Table | Output::Json, values) => output::print_values(values),
    }
}

/// Displays the state that a `cas` found in place of the expected one, without the values.
pub(crate) struct Found<'a> {
    /// The key.
    pub(crate) key: &'a [u8],
    /// The state that the key had.
    pub(crate) current: &'a Current,
}

impl std::fmt::Display for Found<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (key, token) = (KeyText(self.key), self.current.token);
        match self.current.values.as_deref() {
            None => write!(f, "{key} was not as expected when this cas was first tried, at token {token}"),
            Some([]) => write!(f, "{key} has no value, token {token}"),
            Some([_]) => write!(f, "{key} has another value, token {token}"),
            Some(several) => write!(f, "{key} has {} siblings, token {token}", several.len()),
        }
    }
}

/// Runs `incr`.
pub(crate) async fn incr(command: &IncrCommand, globals: &Globals) -> Result<Exit, CliError> {
    let prepared = command.place.prepare(None, globals, unsent(command.repeat.op_id)).await?;
    let change = command.repeat.applied_to(prepared.bucket.incr(&prepared.key, command.by));
    let changed = prepared.answer("incr", Access::Write, change.in_full().await, Changed::receipt)?;
    let printed = match globals.output {
        Output::Json => output::print_json(&ChangeFields::incremented(prepared.bucket.name(), &prepared.key, &changed)),
        Output::Table => output::print(changed.value),
        Output::Raw => output::print_bytes(changed.value.to_string().as_bytes()),
    };
    prepared.end("added", printed, Exit::Ok).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expectations_are_written_in_three_ways() {
        assert_eq!("absent".parse(), Ok(ExpectText::Absent));
        assert_eq!("value:absent".parse(), Ok(ExpectText::Value("absent".to_owned())));
        assert_eq!("value:a:b".parse(), Ok(ExpectText::Value("a:b".to_owned())));
        assert_eq!("value:".parse(), Ok(ExpectText::Value(String::new())));
        assert_eq!("token:1.7.2.3.12".parse(), Ok(ExpectText::Token("1.7.2.3.12".parse().expect("a token"))));
        for text in ["", "Absent", "a", "absent:", "tokens:1.2.3.4.5"] {
            assert_eq!(text.parse::<ExpectText>(), Err(ExpectTextError::Unknown { text: text.to_owned() }));
        }
        assert!(matches!("token:c1.AQID".parse::<ExpectText>(), Err(ExpectTextError::Token(_))));
    }

    #[test]
    fn what_was_found_is_told_with_its_token() {
        let told = |values: Option<Vec<&'static str>>| {
            let values = values.map(|values| values.into_iter().map(Bytes::from).collect());
            let current = Current { values, token: "1.7.2.3.12".parse().expect("a token") };
            Found { key: b"lock", current: &current }.to_string()
        };
        assert_eq!(told(Some(vec!["me"])), "\"lock\" has another value, token 1.7.2.3.12");
        assert_eq!(told(Some(vec![])), "\"lock\" has no value, token 1.7.2.3.12");
        assert_eq!(told(Some(vec!["a", "b"])), "\"lock\" has 2 siblings, token 1.7.2.3.12");
        assert_eq!(told(None), "\"lock\" was not as expected when this cas was first tried, at token 1.7.2.3.12");
    }
}
