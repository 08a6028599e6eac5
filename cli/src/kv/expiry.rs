//! `expire`, `persist` and `ttl`: how long a value is there.

use std::time::Duration;

use clap::Args;
use quorate_client::{Change, Changed, KeyText, Read};
use quorate_protocol::Access;

use super::{KeyOptions, Prepared, Repeat, Target, read, unsent};
use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;
use crate::output::json::{ChangeFields, ReadFields};

/// Set a key's expiry.
///
/// It replaces any earlier expiry. An expired key counts as deleted.
///
/// Exits with 3 if the key has no value.
#[derive(Clone, Debug, Args)]
pub(crate) struct ExpireCommand {
    #[command(flatten)]
    place: KeyOptions,

    /// The time to live, such as 30s, 15min or 2days.
    #[arg(value_name = "TIME", value_parser = humantime::parse_duration)]
    ttl: Duration,

    #[command(flatten)]
    repeat: Repeat,
}

/// Remove a key's expiry.
///
/// Exits with 3 if the key has no value.
#[derive(Clone, Debug, Args)]
pub(crate) struct PersistCommand {
    #[command(flatten)]
    place: KeyOptions,

    #[command(flatten)]
    repeat: Repeat,
}

/// Print the time until a key expires.
///
/// With `--output raw` it is the milliseconds, or nothing if the key has no expiry. Exits with 3 if the key has no
/// value.
#[derive(Clone, Debug, Args)]
pub(crate) struct TtlCommand {
    #[command(flatten)]
    target: Target,
}

/// Runs `expire`.
pub(crate) async fn expire(command: &ExpireCommand, globals: &Globals) -> Result<Exit, CliError> {
    let ExpireCommand { place, ttl, repeat } = command;
    let prepared = place.prepare(None, globals, unsent(repeat.op_id)).await?;
    let change = prepared.bucket.expire(&prepared.key, *ttl);
    changed(prepared, "expire", &expires_in(*ttl), repeat.applied_to(change), globals.output).await
}

/// Runs `persist`.
pub(crate) async fn persist(command: &PersistCommand, globals: &Globals) -> Result<Exit, CliError> {
    let prepared = command.place.prepare(None, globals, unsent(command.repeat.op_id)).await?;
    let change = prepared.bucket.persist(&prepared.key);
    changed(prepared, "persist", STAYS, command.repeat.applied_to(change), globals.output).await
}

const STAYS: &str = "stays";

/// Says in words when a value expires.
pub(crate) fn expires_in(ttl: Duration) -> String {
    format!("expires in {}", humantime::format_duration(ttl))
}

/// How long a value is there, in words.
pub(crate) fn left(read: &Read) -> String {
    read.ttl().map_or_else(|| STAYS.to_owned(), expires_in)
}

async fn changed(
    prepared: Prepared,
    operation: &'static str,
    done: &str,
    change: Change<bool>,
    output: Output,
) -> Result<Exit, CliError> {
    let changed = prepared.answer(operation, Access::Write, change.in_full().await, Changed::receipt)?;
    let key = KeyText(&prepared.key);
    let printed = match output {
        Output::Json => output::print_json(&ChangeFields::expiring(prepared.bucket.name(), &prepared.key, &changed)),
        Output::Table if changed.value => output::print(format_args!("{key} {done}")),
        Output::Table | Output::Raw => Ok(()),
    };
    if !changed.value && output != Output::Json {
        output::note(format_args!("{key} has no value"));
    }
    prepared.end(done, printed, if changed.value { Exit::Ok } else { Exit::NotFound }).await
}

/// Runs `ttl`.
pub(crate) async fn ttl(command: &TtlCommand, globals: &Globals) -> Result<Exit, CliError> {
    let (prepared, read) = read::read("ttl", &command.target, globals).await?;
    let is_there = !read.siblings().is_empty();
    let printed = match globals.output {
        Output::Json => output::print_json(&ReadFields::new(prepared.bucket.name(), &read)),
        Output::Table if is_there => output::print(left(&read)),
        Output::Raw => read.ttl().map_or(Ok(()), |ttl| output::print_bytes(ttl.as_millis().to_string().as_bytes())),
        Output::Table => Ok(()),
    };
    if !is_there && globals.output != Output::Json {
        output::note(format_args!("{} has no value", KeyText(read.key())));
    }
    prepared.end("read", printed, if is_there { Exit::Ok } else { Exit::NotFound }).await
}
