//! `entries`: a collection of any size, page by page.
//!
//! - *Upon a key without a value*: exit 3. *Upon one of another type*: exit 1.
//! - *Upon a limit that leaves entries out, and upon a failed read*: say on stderr how to go on.

use std::io;
use std::num::NonZeroU64;

use bytes::Bytes;
use clap::Args;
use quorate_client::{KeyText, Sibling};
use quorate_gateway::paging::{Cursor, PAGE_ENTRIES_MAX, Page, read_page};
use quorate_protocol::Access;
use serde_json::json;

use super::Target;
use super::scan::Lines;
use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;

/// Print a hash, set, sorted set or list.
///
/// Each line is an entry; a tab stands before the value of a field or the score of a member. A list comes in its
/// order, any other collection by name.
///
/// It is no snapshot. A field or member that is there all along is printed once. A list is read by index, so a change
/// at its front shifts the rest.
#[derive(Clone, Debug, Args)]
pub(crate) struct EntriesCommand {
    #[command(flatten)]
    target: Target,

    /// Go on where an earlier command or HTTP request has stopped.
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<Cursor>,

    /// Print this many entries at most.
    #[arg(long, value_name = "COUNT", value_parser = count)]
    limit: Option<NonZeroU64>,
}

fn count(text: &str) -> Result<NonZeroU64, &'static str> {
    text.parse().or(Err("give a whole number from 1 on"))
}

/// Runs `entries`.
pub(crate) async fn entries(command: &EntriesCommand, globals: &Globals) -> Result<Exit, CliError> {
    let prepared = command.target.prepare(globals, None).await?;
    let (mut cursor, mut printed, limit) = (command.cursor.clone(), 0, command.limit.map_or(u64::MAX, NonZeroU64::get));
    let ended = loop {
        let wanted = PAGE_ENTRIES_MAX.min(limit - printed);
        let result = read_page(&prepared.bucket, &prepared.key, cursor.clone(), wanted).await;
        let page = match prepared.answer("entries", Access::Read, result, |(read, _)| read.receipt()) {
            Ok((_, page)) => page.map_err(CliError::failure)?,
            Err(error) => break Err(error),
        };
        let Some(page) = page else {
            output::note(format_args!("{} has no value", KeyText(&prepared.key)));
            break Ok(Exit::NotFound);
        };
        print(&page, globals.output).map_err(|source| CliError::Stdout { source })?;
        printed += page.entries().len() as u64;
        cursor = page.next;
        if cursor.is_none() || printed >= limit {
            break Ok(Exit::Ok);
        }
    };
    match (cursor, globals.output) {
        (Some(cursor), Output::Json) => output::note(json!({"printed": printed, "cursor": cursor.to_string()})),
        (Some(cursor), _) => output::note(format_args!("{printed} printed; to go on: --cursor={cursor}")),
        (None, _) => {}
    }
    prepared.end("read", Ok(()), ended?).await
}

fn print(page: &Page, output: Output) -> io::Result<()> {
    let mut lines = Lines::new(output);
    match output {
        Output::Json => page.json().try_for_each(|entry| lines.json(&entry))?,
        Output::Table | Output::Raw => page.entries().try_for_each(|words| lines.text(&Vec::from_iter(words)))?,
    }
    lines.flush()
}

/// Returns a sibling's value unchanged, or a description in words if the value is the outline of a large collection.
pub(crate) fn readable(sibling: &Sibling) -> Bytes {
    let Some(outline) = sibling.outline() else { return sibling.value.clone() };
    let (kind, count, size) = (outline.kind.name(), outline.entries, bytesize::ByteSize(outline.bytes));
    let entries = if count == 1 { "entry" } else { "entries" };
    format!("{kind} of {count} {entries}, {size}; see `quorate entries`").into()
}
