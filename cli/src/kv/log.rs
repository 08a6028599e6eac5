//! `log push`, `log read` and `log trim`.

use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate_client::{Entry, Log, LogError, OpId, Unreadable};
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::transaction::log::{ENTRY_BYTES_MAX, PUSH_MAX};
use quorate_protocol::{Level, Outcome};
use serde::Serialize;

use super::transaction::failed;
use crate::args::globals::{Globals, Output, connect};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::input::Decoded;
use crate::output;
use crate::output::text;
use crate::output::text::{OneLine, text_or_base64};

/// Append to, read or trim an ordered log.
#[derive(Clone, Debug, Args)]
pub(crate) struct LogCommand {
    #[command(subcommand)]
    verb: Verb,

    /// The bucket that the log is in. One that is lin_only saves a round trip.
    #[arg(long, global = true, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    /// Adds an entry, once, and prints its position.
    ///
    /// Without an entry it adds each line of standard input, in their order, and prints the position of the last.
    Push {
        /// The log. It begins with its first entry, at position 0.
        log: String,
        /// The entry: at most 4 KiB, as text.
        #[arg(allow_hyphen_values = true)]
        entry: Option<String>,
        /// Take standard input as bytes: keep a byte-order mark and the carriage return of CRLF, and decode no UTF-16.
        #[arg(long, conflicts_with = "entry")]
        verbatim: bool,
        /// Name the push, such as `order 17`. For 24 hours, a repeat with this text prints the same position.
        #[arg(long, value_name = "TEXT", requires = "entry")]
        idempotency_key: Option<String>,
    },
    /// Prints entries, each with its position.
    ///
    /// Exits with 3 if the first of them is trimmed.
    Read {
        /// The log.
        log: String,
        /// The position to begin at [default: the first that is not trimmed].
        #[arg(long, value_name = "POSITION")]
        from: Option<u64>,
        /// Do not stop at the end: print entries as they are pushed.
        #[arg(long)]
        follow: bool,
        /// The level at which the end of the log is read. Below quorum the newest entries may be missing.
        #[arg(long, value_name = "LEVEL", default_value_t = Level::Linearizable.into())]
        level: Level,
    },
    /// Removes the oldest entries, unless a consumer has not processed them.
    Trim {
        /// The log.
        log: String,
        /// The position of the first entry that stays.
        #[arg(long, value_name = "POSITION")]
        before: u64,
        /// Also remove entries that a consumer has not processed.
        #[arg(long)]
        force: bool,
        /// Say what would be lost, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Serialize)]
struct EntryFields {
    position: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

/// Runs the command.
pub(crate) async fn log(LogCommand { verb, bucket }: LogCommand, globals: &Globals) -> Result<Exit, CliError> {
    let (Verb::Push { log, .. } | Verb::Read { log, .. } | Verb::Trim { log, .. }) = &verb;
    let name = text::key(log, false).map_err(CliError::usage)?;
    let unsent = (!matches!(verb, Verb::Read { .. })).then_some(Outcome::NotApplied);
    let bucket = connect(globals, unsent).await?.bucket(bucket.as_str());
    let log = bucket.log(&name);
    let position = match verb {
        Verb::Push { entry: Some(entry), idempotency_key, .. } => {
            Some(idempotency_key.iter().fold(log, Log::idempotency_key).push(entry).await.map_err(in_doubt)?)
        }
        Verb::Push { entry: None, verbatim, .. } => push_lines(&log, verbatim).await?,
        Verb::Read { from, follow, level, .. } => {
            return read(&log.at_level(level), from, follow, globals.output).await;
        }
        Verb::Trim { before, force, dry_run, .. } => {
            let before = if force { before } else { log.check_trim(before).await? };
            if dry_run {
                return output::dry_run(&plan_of_trim(&log, before).await.map_err(unread)?, globals.output);
            }
            log.force_trim(before).await.map(|()| None).map_err(in_doubt)?
        }
    };
    match (globals.output, position) {
        (Output::Json, _) => output::print_json(&serde_json::json!({"outcome": "ok", "position": position}))?,
        (_, Some(position)) => output::print(position)?,
        (_, None) => {}
    }
    Ok(Exit::Ok)
}

#[expect(clippy::result_large_err, reason = "the error is the one that the client returns")]
async fn plan_of_trim(log: &Log, before: u64) -> Result<String, LogError> {
    let first = match log.read(0).await {
        Err(LogError::Unreadable { why: Unreadable::Trimmed { first }, .. }) => first,
        read => read.map(|_| 0)?,
    };
    Ok(match before.checked_sub(1).filter(|last| *last >= first) {
        None => "this removes no entry".to_owned(),
        Some(_) if log.read(before).await?.is_empty() => "this removes all entries".to_owned(),
        Some(last) => format!("this removes the entries at positions {first} to {last}"),
    })
}

/// A push or a trim may have been applied.
#[derive(Debug, thiserror::Error)]
#[error("{error}\n  `quorate outcome {op} --key LOG --settle` says what became of it")]
struct InDoubt {
    error: quorate_client::Error,
    op: OpId,
}

fn in_doubt(error: quorate_client::Error) -> CliError {
    match (error.outcome(), error.op()) {
        (Outcome::Unknown, Some(op)) => CliError::new(Exit::Unknown, InDoubt { error, op }),
        _ => error.into(),
    }
}

/// Lines that are there together share a push. Returns the position of the last.
async fn push_lines(log: &Log, is_verbatim: bool) -> Result<Option<u64>, CliError> {
    let unreadable = |source| CliError::Unreadable { path: "standard input".into(), source };
    let decoded = || tokio::task::block_in_place(|| Decoded::new(io::stdin(), None));
    let input = if is_verbatim { Decoded::verbatim(io::stdin()) } else { decoded().map_err(unreadable)? };
    let (mut input, mut last, mut pushed) = (BufReader::with_capacity(1 << 18, input), None, 0);
    loop {
        let mut lines: Vec<Bytes> = Vec::new();
        while lines.is_empty() || (lines.len() < PUSH_MAX && input.buffer().contains(&b'\n')) {
            let mut line = Vec::new();
            let read = tokio::task::block_in_place(|| {
                (&mut input).take(ENTRY_BYTES_MAX as u64 + 2).read_until(b'\n', &mut line)
            });
            if read.map_err(unreadable)? == 0 {
                return Ok(last);
            }
            if line.pop_if(|byte| *byte == b'\n').is_some() && !is_verbatim {
                line.pop_if(|byte| *byte == b'\r');
            }
            lines.push(line.into());
        }
        let first = log.push_all(&lines).await.map_err(in_doubt).inspect_err(|_| {
            output::note(format_args!("{pushed} lines are pushed; the error is about the next {}", lines.len()));
        })?;
        (last, pushed) = (Some(first + lines.len() as u64 - 1), pushed + lines.len());
    }
}

async fn read(log: &Log, from: Option<u64>, follow: bool, how: Output) -> Result<Exit, CliError> {
    let mut next = from.unwrap_or(0);
    loop {
        let entries = match log.read(next).await {
            Err(LogError::Unreadable { why: Unreadable::Trimmed { first }, .. }) if from.is_none() && next == 0 => {
                next = first;
                continue;
            }
            entries => entries.map_err(unread)?,
        };
        if entries.is_empty() {
            break;
        }
        next += entries.len() as u64;
        entries.iter().try_for_each(|entry| print(entry, how))?;
    }
    let mut entries = log.follow(next).report_outages();
    if follow {
        loop {
            match entries.next().await {
                Err(error) if error.is_transient() => {
                    output::note(format_args!("warning: cannot know whether the log has grown; still trying: {error}"));
                }
                entry => print(&entry.map_err(unread)?, how)?,
            }
        }
    }
    Ok(Exit::Ok)
}

fn print(Entry { position, value }: &Entry, how: Output) -> Result<(), CliError> {
    match how {
        Output::Table => output::print(format_args!("{position}\t{}", OneLine(value))),
        Output::Raw => output::print_bytes(&[value, &b"\n"[..]].concat()),
        Output::Json => {
            let (value, value_base64) = text_or_base64(value);
            output::print_json(&EntryFields { position: *position, value, value_base64 })
        }
    }
}

fn unread(error: LogError) -> CliError {
    match error {
        LogError::Failed(error) => error.into(),
        LogError::NotCommitted(error) => failed(error),
        LogError::Unreadable { why: Unreadable::Trimmed { .. }, .. } => CliError::new(Exit::NotFound, error),
        error => CliError::failure(error),
    }
}
