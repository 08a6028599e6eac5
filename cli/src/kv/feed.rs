//! `feed`: prints the change feed of a bucket, and saves the cursor after each page that is printed.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_client::{Cursor, Feed, FeedEvent, FeedPage, FeedProblem, Share};
use quorate_protocol::api::bucket::BucketName;
use serde::Serialize;

use super::scan::Lines;
use super::watch::{note_outage, prefix_of};
use crate::args::globals::{Globals, Output, connect};
use crate::bulk::resume::replace;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::json::{KeyFields, ScanFields};
use crate::{output, process};

/// The size of a cursor: enough for seven replicas of the most partitions.
const MEBIBYTES_MAX: u64 = 4;

/// Print every change, from a cursor on.
///
/// The bucket needs a change feed: `quorate bucket set NAME --feed 24h`. The last state of every key that has changed
/// is printed at least once, as `watch` prints it; states in between may be skipped. Without a cursor, all keys are
/// listed. After a gap, --output json lists them again and says so; any other output fails, since it would hide
/// deletes.
#[derive(Clone, Debug, Args)]
pub(crate) struct FeedCommand {
    /// The bucket.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// Go on from the cursor in this file, and save it there after each page.
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,

    /// Only keys with this prefix.
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,

    /// The prefix is given as base64.
    #[arg(long)]
    key_base64: bool,

    /// Only a share of the partitions: four consumers take 0/4, 1/4, 2/4 and 3/4.
    #[arg(long, value_name = "INDEX/COUNT", default_value_t = Share::ALL)]
    share: Share,

    /// Without a cursor, list no keys: print only later changes.
    #[arg(long)]
    skip_existing: bool,

    /// End once everything up to now is printed, or fail after five seconds without a majority.
    #[arg(long)]
    once: bool,
}

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Line {
    Key {
        partition: u16,
        #[serde(flatten)]
        found: ScanFields,
    },
    TooLarge {
        partition: u16,
        #[serde(flatten)]
        key: KeyFields,
    },
    Reset {
        partition: u16,
    },
    Listed {
        partition: u16,
    },
    /// The end of a page. A program that must not lose what waits in its pipe stores this cursor itself.
    Cursor {
        cursor: String,
        up_to_date: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        behind_ms: Option<u64>,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("cannot go on from the file {}: restore it, or remove it", path.display())]
struct NoCursor {
    path: PathBuf,
    source: FeedProblem,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the feed has a gap, as after a long pause or a clear of the bucket, so this output would hide deletes. Empty your \
     copy and remove the file of --cursor, or follow the events `reset` and `listed` of --output json"
)]
struct Gap;

/// Runs `feed`.
pub(crate) async fn feed(command: &FeedCommand, globals: &Globals) -> Result<Exit, CliError> {
    let cursor = command.cursor.as_deref().map(load).transpose()?.flatten();
    let (prefix, client) = (prefix_of(command.prefix.as_deref(), command.key_base64)?, connect(globals, None).await?);
    let feed = client.bucket(command.bucket.as_str()).feed().prefix(prefix).share(command.share).report_outages();
    let feed = if command.skip_existing { feed.skip_existing() } else { feed };
    let (mut begun, mut is_in_outage) = (BTreeSet::from_iter(cursor.iter().flat_map(Cursor::begun)), false);
    let mut pages = cursor.into_iter().fold(feed, Feed::after).pages();
    let (mut signals, mut lines) = (process::signals()?, Lines::new(globals.output));
    loop {
        let page = tokio::select! {
            page = pages.next() => page.expect("it ends only after an error"),
            _ = signals.next() => return (!command.once).then_some(Exit::Ok).ok_or(process::interrupted("the feed")),
        };
        let page = match page {
            Err(error) if error.is_retryable() && !command.once => {
                note_outage(&error);
                is_in_outage = true;
                continue;
            }
            page => page?,
        };
        if globals.output != Output::Json {
            let now = BTreeSet::from_iter(page.cursor.begun());
            let is_reset =
                |event: &FeedEvent| matches!(event, FeedEvent::Reset(partition) if begun.contains(partition));
            if !begun.is_subset(&now) || page.events.iter().any(is_reset) {
                return Err(CliError::failure(Gap));
            }
            begun = now;
        }
        let exit = print(&page, &mut lines, globals.output).map_err(|source| CliError::Stdout { source })?;
        if exit != Exit::Ok {
            // The cursor stays, so the next run gets the key again.
            return Ok(exit);
        }
        if let Some(path) = &command.cursor {
            let saved = replace(path, format!("{}\n", page.cursor).as_bytes());
            saved.map_err(|source| CliError::Unwritable { path: path.clone(), source })?;
        }
        if page.is_up_to_date && command.once {
            return Ok(Exit::Ok);
        }
        if page.is_up_to_date && std::mem::take(&mut is_in_outage) {
            output::note("up to date again");
        }
    }
}

/// Reads the saved cursor from a file. Returns `None` if the file does not exist.
fn load(path: &Path) -> Result<Option<Cursor>, CliError> {
    match quorate_config::read_text(path, MEBIBYTES_MAX) {
        Ok(text) => {
            text.parse().map(Some).map_err(|source| CliError::usage(NoCursor { path: path.to_owned(), source }))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(CliError::Unreadable { path: path.to_owned(), source }),
    }
}

fn print(page: &FeedPage, lines: &mut Lines, output: Output) -> io::Result<Exit> {
    let mut exit = Exit::Ok;
    for event in &page.events {
        match event {
            FeedEvent::Key(_, read) if output != Output::Json => exit = exit.max(lines.change(read)?),
            FeedEvent::TooLarge(_, key) if output != Output::Json => {
                let key = key.escape_ascii();
                output::error(format_args!("no read can return the siblings of \"{key}\" until a put replaces them"));
                exit = exit.max(Exit::Failure);
            }
            FeedEvent::TooLarge(partition, key) => {
                lines.json(&Line::TooLarge { partition: partition.0, key: KeyFields::new(key) })?
            }
            _ if output != Output::Json => {}
            FeedEvent::Key(partition, read) => {
                lines.json(&Line::Key { partition: partition.0, found: ScanFields::new(read) })?
            }
            FeedEvent::Reset(partition) => lines.json(&Line::Reset { partition: partition.0 })?,
            FeedEvent::Listed(partition) => lines.json(&Line::Listed { partition: partition.0 })?,
        }
    }
    if output == Output::Json {
        let behind_ms = page.behind.map(|it| it.as_millis() as u64);
        lines.json(&Line::Cursor { cursor: page.cursor.to_string(), up_to_date: page.is_up_to_date, behind_ms })?;
    }
    lines.flush().map(|()| exit)
}
