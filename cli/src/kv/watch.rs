//! `watch`: prints what keys hold whenever that changes.
//!
//! - *Upon a change*: print the key and its values at once. For a deleted key, print only the key.
//! - *Upon changes in between that were skipped*: say on stderr how many.
//! - *Upon broken connections and nodes that die*: go on, and print nothing twice.
//! - *Upon a signal*: exit with success. Otherwise the watch runs for ever, unless `--once` or `--changes` limits it.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_client::{Bucket, KeyText, Read, Update, Watch};
use quorate_protocol::Level;
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::api::range::Range;
use tokio::time::interval;

use super::scan::Lines;
use super::session::SessionFile;
use crate::args::globals::{Globals, Output, connect};
use crate::args::level;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::json::WatchFields;
use crate::output::text;
use crate::{output, process};

/// How long a session file may lag behind what was printed.
const SAVE_AFTER: Duration = Duration::from_secs(1);

/// Print values as they change.
///
/// Each line is a key, a tab and a value; a key that was deleted stands alone. The last state of every key is printed,
/// whatever fails meanwhile. States that follow each other quickly may be skipped; the command reports that.
///
/// Only `--output json` lists siblings. Other output into a file or a pipe ends with 5 at a key with siblings.
#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("keys").required(true))]
pub(crate) struct WatchCommand {
    /// The key to follow.
    #[arg(group = "keys")]
    key: Option<String>,

    /// Follow all keys with this prefix.
    #[arg(long, value_name = "PREFIX", group = "keys")]
    prefix: Option<String>,

    /// Whenever all that was there is printed, print an empty line, or in JSON the event `up_to_date`.
    #[arg(long)]
    mark_up_to_date: bool,

    /// KEY or prefix is given as base64.
    #[arg(long)]
    key_base64: bool,

    /// The bucket the keys are in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// The level of each read [default: the bucket's own level].
    #[arg(long, value_name = "LEVEL", long_help = level::help(level::BUCKETS_OWN))]
    level: Option<Level>,

    /// Save the progress in this session file. A later run with the same file prints only what has changed since.
    #[arg(long, value_name = "FILE")]
    session: Option<PathBuf>,

    /// End once everything up to now is printed.
    #[arg(long)]
    once: bool,

    /// Exit after printing this many changes.
    #[arg(long, value_name = "COUNT")]
    changes: Option<u64>,
}

impl WatchCommand {
    fn watch(&self, bucket: &Bucket) -> Result<Watch, CliError> {
        if let Some(key) = &self.key {
            return Ok(bucket.watch(text::key(key, self.key_base64).map_err(CliError::usage)?));
        }
        Ok(bucket.watch_prefix(prefix_of(self.prefix.as_deref(), self.key_base64)?))
    }
}

pub(super) fn prefix_of(given: Option<&str>, is_base64: bool) -> Result<Bytes, CliError> {
    let given = given.unwrap_or_default();
    let prefix = if is_base64 {
        text::from_base64("prefix", given).map_err(CliError::usage)?
    } else {
        Bytes::from(given.to_owned())
    };
    Range { prefix: prefix.clone(), ..Range::default() }.check().map_err(CliError::usage)?;
    Ok(prefix)
}

/// Runs `watch`.
pub(crate) async fn watch(command: &WatchCommand, globals: &Globals) -> Result<Exit, CliError> {
    let file = command.session.as_deref().map(SessionFile::open).transpose()?;
    let save = || file.as_ref().map_or(Ok(()), SessionFile::save);
    save()?;
    let client = connect(globals, None).await?;
    let bucket = command.level.into_iter().fold(client.bucket(command.bucket.as_str()), Bucket::at_level);
    let watch = command.watch(&bucket)?.report_outages();
    let mut updates = file.iter().fold(watch, |watch, file| watch.session(file.session())).stream();
    let mut signals = process::signals()?;
    let (mut lines, mut left, mut is_saved) = (Lines::new(globals.output), command.changes, true);
    let (mut tick, mut is_in_outage) = (interval(SAVE_AFTER), false);
    while left != Some(0) {
        let update = tokio::select! {
            update = updates.next() => update,
            _ = tick.tick() => {
                if !is_saved {
                    save()?;
                    is_saved = true;
                }
                continue;
            }
            _ = signals.next() => break,
        };
        let update = match update.transpose() {
            Ok(update) => update,
            Err(error) if error.is_retryable() => {
                note_outage(&error);
                is_in_outage = true;
                continue;
            }
            Err(error) => {
                save()?;
                return Err(error.into());
            }
        };
        match update {
            Some(Update::Key(read)) => {
                let exit = print(&read, &mut lines, globals.output)?;
                if exit != Exit::Ok {
                    return Ok(exit);
                }
                (left, is_saved) = (left.map(|left| left - 1), false);
            }
            Some(Update::UpToDate) if command.once => break,
            Some(Update::UpToDate) => {
                if std::mem::take(&mut is_in_outage) {
                    output::note("up to date again");
                }
                if command.mark_up_to_date {
                    output::print(if globals.output == Output::Json { r#"{"event":"up_to_date"}"# } else { "" })?;
                }
            }
            None => break,
        }
    }
    save()?;
    Ok(Exit::Ok)
}

pub(super) fn note_outage(error: &quorate_client::Error) {
    output::note(format_args!("warning: cannot know whether keys have changed; still trying: {error}"));
}

fn print(read: &Read, lines: &mut Lines, output: Output) -> Result<Exit, CliError> {
    let printed = match output {
        Output::Json => lines.json(&WatchFields::new(read)).map(|()| Exit::Ok),
        Output::Table | Output::Raw => lines.change(read),
    };
    let exit = printed.and_then(|exit| lines.flush().map(|()| exit)).map_err(|source| CliError::Stdout { source })?;
    if output == Output::Table && read.unseen() > 1 {
        let skipped = output::Count(read.unseen() - 1, "change");
        output::note(format_args!("{} has had {skipped} in between", KeyText(read.key())));
    }
    Ok(exit)
}
