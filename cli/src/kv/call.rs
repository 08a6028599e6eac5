//! `call`: hashes, sets, sorted sets, lists and counters, by their Redis commands.

use bytes::Bytes;
use clap::Args;
use quorate_client::{Collection, Level, Outcome, Sibling};
use quorate_gateway::{CallError, Said};
use quorate_protocol::BucketName;
use serde::Serialize;

use super::connect;
use crate::args::globals::{Globals, Output};
use crate::args::level;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;
use crate::output::text::{OneLine, Shown};

/// Run a Redis command on one key.
///
/// Use it to read and change hashes, sets, sorted sets and lists.
///
/// Below linearizable, concurrent changes merge. A command that cannot merge, such as LPOP, is linearizable at every
/// level. Exits with 3 if there is no such entry.
#[derive(Clone, Debug, Args)]
pub(crate) struct CallCommand {
    /// The command, its key and its arguments. Write -- before them if one begins with a hyphen and is no number.
    #[arg(required = true, value_name = "WORD", allow_negative_numbers = true)]
    words: Vec<String>,

    /// The bucket the key is in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// How many replicas must take part [default: the bucket's own level].
    #[arg(long, value_name = "LEVEL", long_help = level::help(level::BUCKETS_OWN))]
    level: Option<Level>,
}

#[derive(Serialize)]
struct CallFields<'a> {
    outcome: &'static str,
    result: &'a Said,
}

/// Runs `call`.
pub(crate) async fn call(command: CallCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = connect(globals, Some(Outcome::NotApplied)).await?;
    let bucket =
        command.level.into_iter().fold(client.bucket(command.bucket.as_str()), quorate_client::Bucket::at_level);
    let said = match quorate_gateway::call(&bucket, command.words.into_iter().map(Bytes::from).collect()).await {
        Ok(said) => said,
        Err(refused @ (CallError::Refused(_) | CallError::Conflict(_) | CallError::Fenced)) => {
            return Err(CliError::usage(refused));
        }
        Err(siblings @ CallError::Siblings) => return Err(CliError::new(Exit::Siblings, siblings)),
        Err(old @ CallError::OldNodes) => return Err(CliError::new(Exit::Unavailable, old)),
        // `call` takes no operation id under which it could be retried.
        Err(CallError::Failed(error)) => return Err(CliError::new(crate::error::exit_of(&error), error)),
    };
    client.close().await;
    match (globals.output, &said) {
        (Output::Json, result) => output::print_json(&CallFields { outcome: "ok", result })?,
        (Output::Raw, Said::Bytes(value)) => output::print_bytes(value)?,
        (Output::Table, Said::Bytes(value)) => output::print(Shown(value))?,
        _ => said_lines(&said).iter().try_for_each(output::print)?,
    }
    Ok(if said == Said::Nothing { Exit::NotFound } else { Exit::Ok })
}

/// An answer for people: a line for each entry.
pub(crate) fn said_lines(said: &Said) -> Vec<String> {
    match said {
        Said::Nothing => Vec::new(),
        Said::Number(number) => vec![number.to_string()],
        Said::Bytes(bytes) => vec![OneLine(bytes).to_string()],
        Said::List(entries) => entries.iter().map(|entry| said_lines(entry).join("\t")).collect(),
    }
}

/// Formats a value for people. A collection is shown as its kind and its entries.
pub(crate) fn value_line(sibling: &Sibling) -> String {
    let Some(collection @ Collection { kind, .. }) = sibling.collection() else {
        return OneLine(&super::readable(sibling)).to_string();
    };
    let entry = |words: &[Bytes]| words.iter().map(|word| OneLine(word).to_string()).collect::<Vec<_>>().join(": ");
    format!("{} {{{}}}", kind.name(), collection.entries().map(entry).collect::<Vec<_>>().join(", "))
}
