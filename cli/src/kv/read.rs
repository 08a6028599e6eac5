//! `get` and `siblings`: the same read, shown in two ways.

use std::time::{Duration, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use quorate_client::{KeyText, Level, Read};
use quorate_protocol::Access;

use super::{Prepared, Target};
use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::json::ReadFields;
use crate::output::retry::quoted;
use crate::output::text::OneLine;
use crate::output::{self, Columns};

/// Print a key's value.
///
/// If the key has siblings (values of writes that had not seen each other), it prints no value and ends with 5.
/// `siblings` and `--output json` list them.
///
/// Into a file or a pipe the value goes byte for byte, without a line feed behind it: `get KEY > FILE` makes the file
/// that was put, and `$(quorate get KEY)` is the text.
#[derive(Clone, Debug, Args)]
pub(crate) struct Get {
    #[command(flatten)]
    target: Target,

    /// Exit with 5 if the key has several values, also with --output json.
    #[arg(long)]
    fail_on_siblings: bool,

    /// Read at linearizable, and show a token that any write ends. For an absent key, that needs the right to write it.
    #[arg(long)]
    pin: bool,
}

/// Show a key's concurrent values.
///
/// It also prints the node that wrote each, and the context that replaces them.
#[derive(Clone, Debug, Args)]
pub(crate) struct Siblings {
    #[command(flatten)]
    target: Target,

    /// Exit with 5 if the key has several values.
    #[arg(long)]
    fail_on_siblings: bool,
}

/// Runs `get`.
pub(crate) async fn get(command: &Get, globals: &Globals) -> Result<Exit, CliError> {
    let (prepared, read) = match command.pin {
        true => read_pinned(&command.target, globals).await?,
        false => read("get", &command.target, globals).await?,
    };
    let printed = match globals.output {
        Output::Json => print_json(&prepared, &read),
        Output::Raw => print_single(&read),
        Output::Table if read.siblings().len() > 1 => Ok(()),
        Output::Table if read.outline().is_some() || read.siblings().iter().any(|it| it.collection().is_some()) => {
            read.siblings().iter().map(super::value_line).try_for_each(output::print)
        }
        Output::Table => output::print_values(read.values()),
    };
    if globals.output != Output::Json {
        note_unusual(prepared.bucket.name(), &read);
        read.token().filter(|_| command.pin).inspect(|token| output::note(format_args!("token {token}")));
    }
    prepared
        .end("read", printed, exit(read.siblings().len(), command.fail_on_siblings || globals.output != Output::Json))
        .await
}

/// Runs `siblings`.
pub(crate) async fn siblings(command: &Siblings, globals: &Globals) -> Result<Exit, CliError> {
    let (prepared, read) = read("siblings", &command.target, globals).await?;
    let count = read.siblings().len();
    let printed = match globals.output {
        Output::Json => print_json(&prepared, &read),
        Output::Raw => print_single(&read),
        Output::Table if count == 0 => Ok(()),
        Output::Table => {
            output::print(format_args!("{}\n\ncontext {}{}", table(&read), read.context(), Version(&read)))
        }
    };
    if count == 0 || globals.output == Output::Raw {
        note_unusual(prepared.bucket.name(), &read);
    } else if globals.output == Output::Table {
        output::note_escaped(read.values());
    }
    prepared.end("read", printed, exit(count, command.fail_on_siblings || globals.output == Output::Raw)).await
}

pub(super) async fn read(
    operation: &'static str,
    target: &Target,
    globals: &Globals,
) -> Result<(Prepared, Read), CliError> {
    let prepared = target.prepare(globals, None).await?;
    let result = prepared.bucket.get(&prepared.key).await;
    let read = prepared.answer(operation, Access::Read, result, Read::receipt)?;
    prepared.explain_staleness(&read);
    Ok((prepared, read))
}

#[derive(Debug, thiserror::Error)]
#[error("--pin reads at linearizable; leave out --level")]
struct PinBelowLinearizable;

async fn read_pinned(target: &Target, globals: &Globals) -> Result<(Prepared, Read), CliError> {
    if target.level.is_some_and(|level| level != Level::Linearizable) {
        return Err(CliError::usage(PinBelowLinearizable));
    }
    let prepared = Target { level: Some(Level::Linearizable), ..target.clone() }.prepare(globals, None).await?;
    let result = match prepared.bucket.pin(&prepared.key).await {
        Ok(_) => prepared.bucket.get(&prepared.key).await,
        Err(error) => Err(error),
    };
    let read = prepared.answer("get", Access::Read, result, Read::receipt)?;
    prepared.explain_staleness(&read);
    Ok((prepared, read))
}

fn exit(values: usize, fail_on_siblings: bool) -> Exit {
    match values {
        0 => Exit::NotFound,
        2.. if fail_on_siblings => Exit::Siblings,
        1.. => Exit::Ok,
    }
}

fn print_json(prepared: &Prepared, read: &Read) -> Result<(), CliError> {
    output::print_json(&ReadFields::new(prepared.bucket.name(), read))
}

#[derive(Debug, thiserror::Error)]
#[error("the collection is too large for one value; `quorate entries` prints it")]
struct TooLarge;

/// Prints a key's only value unchanged. Prints nothing for several siblings, because nobody could tell them apart.
fn print_single(read: &Read) -> Result<(), CliError> {
    match read.siblings() {
        [only] if only.outline().is_some() => Err(CliError::failure(TooLarge)),
        [only] => output::print_bytes(&only.value),
        [] | [_, _, ..] => Ok(()),
    }
}

/// The version that was read, in a line of its own, where the level has versions.
struct Version<'a>(&'a Read);

impl std::fmt::Display for Version<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.token().iter().try_for_each(|token| write!(f, "\ntoken   {token}"))
    }
}

/// Says why a read has no value to print, if it has none.
fn note_unusual(bucket: &str, read: &Read) {
    let key = KeyText(read.key());
    match read.siblings().len() {
        0 => output::note(format_args!("{key} has no value")),
        1 => {}
        count => {
            output::note(format_args!(
                "{key} has {count} siblings, left by writes that had not seen each other; `quorate siblings` and \
                 `--output json` show them; replace them all with"
            ));
            let key = match std::str::from_utf8(read.key()) {
                Ok(text) => quoted(text),
                Err(_) => format!("{} --key-base64", BASE64_STANDARD.encode(read.key())),
            };
            let bucket = if bucket == "default" { String::new() } else { format!(" --bucket {bucket}") };
            output::note(match read.token() {
                Some(token) => format!("quorate cas {key} --expect token:{token} --set VALUE{bucket}"),
                None => format!("quorate put {key} VALUE --context {}{bucket}", read.context()),
            });
        }
    }
}

/// The last moment that can be written as a date.
const YEAR_9999_MS: u64 = 253_402_300_799_999;

/// Returns a table of a read's siblings. The values stand in the last column, as `get` prints them.
fn table(read: &Read) -> Columns {
    let mut columns = Columns::new(&["dot", "written", "operation", "expires", "value"]);
    let moment = |ms: u64| {
        let shown = Duration::from_millis(ms.min(YEAR_9999_MS));
        humantime::format_rfc3339_millis(UNIX_EPOCH + shown).to_string()
    };
    for sibling in read.siblings() {
        columns.row([
            sibling.dot.to_string(),
            moment(sibling.hlc.ms()),
            sibling.op.map(|op| op.to_string()).unwrap_or_default(),
            sibling.expiry.map(|expiry| moment(expiry.at_ms)).unwrap_or_default(),
            OneLine(&super::readable(sibling)).to_string(),
        ]);
    }
    columns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_follow_the_number_of_values() {
        let with_flag = [0, 1, 2, 3].map(|values| exit(values, true));
        assert_eq!(with_flag, [Exit::NotFound, Exit::Ok, Exit::Siblings, Exit::Siblings]);
        let without = [0, 1, 2].map(|values| exit(values, false));
        assert_eq!(without, [Exit::NotFound, Exit::Ok, Exit::Ok]);
    }
}
