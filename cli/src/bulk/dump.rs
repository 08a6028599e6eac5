//! `quorate dump`: prints every record.
//!
//! **Promise.** Every key that has been there all along and can be read at the level is printed; for the others the
//! command says how many and why, and fails. Keys written or deleted meanwhile may be printed or not. Records come in
//! no useful order.
//!
//! The default level is `quorum`, also in a bucket that is usually read at `one`: a dump should hold every write that a
//! majority has acknowledged. A bucket whose own level is `linearizable` is dumped at `linearizable`.
//!
//! Only records go to stdout; messages about them go to stderr. On a terminal, control characters are escaped, so a
//! dump that is to be loaded again must go into a file or a pipe.
//!
//! - *Upon a key that cannot be read*: go on, count it.
//! - *Upon a collection that is too large for a value*: print it after the other keys of its bucket, in
//!   [pieces](super::pieces) of one version.
//! - *Upon a partition whose keys cannot be listed*: go on, count it; how many keys that leaves out nobody knows. After
//!   [`UNLISTED_IN_A_ROW_MAX`] of them without a record in between, give up: the cluster is not there.
//! - *Upon a record that TSV has no way to write* (different siblings, bytes that are not UTF-8, another bucket than
//!   the first with records): leave it out, count it under the first of these causes that it has, and recommend JSON
//!   lines.

use std::io::{self, BufWriter, IsTerminal, Write};

use bytes::Bytes;
use clap::Args;
use futures::stream::{self, Stream, StreamExt};
use quorate_client::{Bucket, Client, Error, Read, Sibling, Verb};
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::api::collection::query::Query;
use quorate_protocol::{Body, BucketProperties, Level};
use serde::Serialize;

use super::pieces::{Piece, large_kind, split};
use super::{Format, Record, jsonl, tsv};
use crate::args::globals::{Globals, Output, connect};
use crate::args::level;
use crate::error::exit::Exit;
use crate::error::{CliError, exit_of};
use crate::output::progress::Display;
use crate::output::text::Shown;
use crate::output::{self, Count};

/// Partitions in a row that cannot be listed before the rest is not even tried.
const UNLISTED_IN_A_ROW_MAX: u32 = 8;

const DEFAULT_LEVEL: &str = "quorum, or linearizable if that is the bucket's own level";

/// Print every record.
#[derive(Clone, Debug, Args)]
pub(crate) struct Dump {
    /// Only this bucket.
    #[arg(long, value_name = "BUCKET")]
    bucket: Option<BucketName>,

    /// How many replicas each list and each record is read from [default: quorum, or linearizable if that is the
    /// bucket's own level].
    #[arg(long, value_name = "LEVEL", long_help = level::help(DEFAULT_LEVEL))]
    level: Option<Level>,

    /// How records are written; JSON lines carry siblings, bucket names, any bytes, and
    /// when values expire [default: tsv, or jsonl with
    /// --output json].
    #[arg(long, value_enum)]
    format: Option<Format>,

    /// Partitions that are read at a time.
    #[arg(long, value_name = "COUNT", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
}

/// The counts of the records that were printed or left out.
#[derive(Debug, Default)]
struct Tally {
    printed: u64,
    unread_keys: u64,
    unlisted_partitions: u64,
    /// How many records were left out, by cause.
    unprintable: [u64; Unprintable::CAUSES.len()],
    first_error: Option<Error>,
    unlisted_in_a_row: u32,
}

/// Why TSV has no way to write a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unprintable {
    /// The record has several different values.
    Siblings,
    /// The record's key or value is not UTF-8.
    Bytes,
    /// The record is in another bucket than the first record.
    OtherBucket,
    /// The record's value has an expiry or a content type, which would be lost when the record is loaded again.
    Attributes,
}

/// Writes records in a format.
struct Printer<W> {
    out: W,
    format: Format,
    /// The only bucket that a file without bucket names may hold: the bucket of the file's first record.
    only_bucket: Option<String>,
    line: String,
    /// Whether the output goes to a terminal, where people read it.
    to_terminal: bool,
}

/// The summary that `--output json` puts on stderr.
#[derive(Serialize)]
struct DumpFields {
    outcome: &'static str,
    exit: Exit,
    printed: u64,
    unread_keys: u64,
    unlisted_partitions: u64,
    unprintable: u64,
    unprintable_siblings: u64,
    unprintable_bytes: u64,
    unprintable_buckets: u64,
    unprintable_expiring: u64,
    gave_up: bool,
    error: Option<String>,
}

/// The error for a dump in CSV, which is only an input format. Nothing was read.
#[derive(Debug, thiserror::Error)]
#[error("CSV is only to load; write tsv or jsonl")]
struct OnlyToLoad;

/// Runs the command.
///
/// # Errors
/// Exit 6 if no node answers; [`CliError::Stdout`]. Records that could not be read or printed end in an exit code that
/// is not 0.
pub(crate) async fn run(command: Dump, globals: &Globals) -> Result<Exit, CliError> {
    if command.format == Some(Format::Csv) {
        return Err(CliError::usage(OnlyToLoad));
    }
    let client = connect(globals, None).await?;
    let buckets = match &command.bucket {
        Some(name) => vec![name.to_string()],
        None => client.topology().buckets.iter().map(|bucket| bucket.name.to_string()).collect(),
    };
    let format = command.format.unwrap_or(if globals.output == Output::Json { Format::Jsonl } else { Format::Tsv });
    let (stdout, to_terminal) = (BufWriter::new(io::stdout()), io::stdout().is_terminal());
    let mut printer = Printer { out: stdout, format, only_bucket: None, line: String::new(), to_terminal };
    let mut display = (!to_terminal).then(|| Display::new("records", None));
    let mut tally = Tally::default();
    for bucket in buckets {
        let source = at_level(&command, &client, &bucket);
        for key in dump(&bucket, scan(&command, &client, &source), &mut printer, &mut tally, &mut display).await? {
            let mut print = |values, piece| {
                let record = Record { bucket: Some(bucket.clone()), key: key.clone(), values, piece };
                tally.read(printer.print(record)?);
                display.iter_mut().for_each(|display| display.at(tally.printed, &tally.remark()));
                Ok(())
            };
            match dump_large(&source, &key, &mut print).await {
                Ok(()) => {}
                Err(Unfinished::Read(error)) => tally.failed(error),
                Err(Unfinished::Stdout(source)) => return Err(CliError::Stdout { source }),
            }
        }
    }
    printer.out.flush().map_err(|source| CliError::Stdout { source })?;
    if let Some(display) = display {
        display.end();
    }
    report(&tally, globals.output);
    Ok(tally.exit())
}

fn at_level(command: &Dump, client: &Client, bucket: &str) -> Bucket {
    let is_linearizable = |info: &BucketProperties| info.name.as_str() == bucket && info.level == Level::Linearizable;
    let default =
        if client.topology().buckets.iter().any(is_linearizable) { Level::Linearizable } else { Level::Quorum };
    client.bucket(bucket).at_level(command.level.unwrap_or(default))
}

/// Scans a bucket partition by partition, so that the readable partitions are printed even if others cannot be read.
fn scan(command: &Dump, client: &Client, bucket: &Bucket) -> impl Stream<Item = Result<Read, Error>> + Unpin + use<> {
    let partitions = client.topology().ring.partitions.iter();
    let scans: Vec<_> = partitions.map(|partition| bucket.scan().partition(partition).stream()).collect();
    stream::iter(scans).flatten_unordered(usize::from(command.concurrency))
}

/// Returns the keys of large collections, which are not printed yet.
async fn dump<W: Write>(
    bucket: &str,
    mut reads: impl Stream<Item = Result<Read, Error>> + Unpin,
    printer: &mut Printer<W>,
    tally: &mut Tally,
    display: &mut Option<Display>,
) -> Result<Vec<Bytes>, CliError> {
    let mut large = Vec::new();
    while !tally.gave_up()
        && let Some(read) = reads.next().await
    {
        match read {
            Ok(read)
                if printer.format == Format::Jsonl
                    && read.siblings().iter().any(|it| large_kind(&it.body()).is_some()) =>
            {
                large.push(Bytes::copy_from_slice(read.key()))
            }
            Ok(read) => {
                let values = read.siblings().iter().map(Sibling::body).collect();
                let record = Record { bucket: Some(bucket.to_owned()), key: read.key().clone(), values, piece: None };
                let left_out = printer.print(record).map_err(|source| CliError::Stdout { source })?;
                tally.read(left_out);
            }
            Err(error) => tally.failed(error),
        }
        if let Some(display) = display {
            display.at(tally.printed, &tally.remark());
        }
    }
    Ok(large)
}

/// Why a large collection is not printed whole.
#[derive(Debug, thiserror::Error)]
enum Unfinished {
    #[error(transparent)]
    Read(#[from] Error),
    #[error(transparent)]
    Stdout(#[from] io::Error),
}

async fn dump_large(
    bucket: &Bucket,
    key: &[u8],
    print: &mut impl FnMut(Vec<Body>, Option<Piece>) -> io::Result<()>,
) -> Result<(), Unfinished> {
    let mut values: Vec<Body> = bucket.get(key).await?.siblings().iter().map(Sibling::body).collect();
    let kinds = Vec::from_iter(values.iter().rev().filter_map(large_kind));
    values.retain(|value| large_kind(value).is_none());
    // The newest first. The query of a collection fails if a newer sibling of another type hides it.
    for kind in kinds {
        let (mut pages, mut offset) = (bucket.entries(key, Query::all(kind)), 0);
        while let Some(found) = pages.next().await.transpose()? {
            let expires_ms = pages.read().and_then(|read| read.siblings().last()?.body().expires_ms());
            for piece in split(kind, &found.words) {
                values.push(piece.body().expiring(expires_ms));
                print(std::mem::take(&mut values), Some(Piece { offset, total: found.len }))?;
                offset += piece.entries().len() as u64;
            }
        }
    }
    if values.is_empty() { Ok(()) } else { Ok(print(values, None)?) }
}

impl<W: Write> Printer<W> {
    /// Writes one record; returns why not if the format has no way to.
    fn print(&mut self, record: Record) -> io::Result<Option<Unprintable>> {
        self.line.clear();
        let encoded = match self.format {
            Format::Jsonl => {
                jsonl::encode(&record, &mut self.line);
                Ok(())
            }
            Format::Tsv | Format::Csv => self.encode_tsv(record),
        };
        match encoded {
            Ok(()) if self.to_terminal => write!(self.out, "{}", Shown(self.line.as_bytes()))?,
            Ok(()) => self.out.write_all(self.line.as_bytes())?,
            Err(_left_out) => {}
        }
        Ok(encoded.err())
    }

    fn encode_tsv(&mut self, record: Record) -> Result<(), Unprintable> {
        let value = single(&record.values).ok_or(Unprintable::Siblings)?;
        let (Ok(key), Ok(value)) = (std::str::from_utf8(&record.key), std::str::from_utf8(value)) else {
            return Err(Unprintable::Bytes);
        };
        if self.only_bucket.is_some() && self.only_bucket != record.bucket {
            return Err(Unprintable::OtherBucket);
        }
        if record.values.iter().any(|value| !matches!(value, Body::Value(_))) {
            return Err(Unprintable::Attributes);
        }
        tsv::encode(key, value, &mut self.line);
        self.only_bucket = record.bucket;
        Ok(())
    }
}

/// The value, if there is one or all are the same.
fn single(values: &[Body]) -> Option<&[u8]> {
    let mut values = values.iter().filter_map(Body::value);
    let first = values.next()?;
    values.all(|value| value == first).then_some(first)
}

impl Unprintable {
    /// The description of the records that each cause leaves out, in the order of the variants.
    const CAUSES: [&str; 4] = [
        "with siblings",
        "with bytes that are not UTF-8",
        "of another bucket than the first record's",
        "with a collection, an expiry or a content type",
    ];
}

impl Tally {
    fn read(&mut self, left_out: Option<Unprintable>) {
        match left_out {
            None => self.printed += 1,
            Some(why) => self.unprintable[why as usize] += 1,
        }
        self.unlisted_in_a_row = 0;
    }

    fn failed(&mut self, error: Error) {
        if error.operation().verb == Verb::Scan {
            self.unlisted_partitions += 1;
            self.unlisted_in_a_row += 1;
        } else {
            self.unread_keys += 1;
        }
        self.first_error.get_or_insert(error);
    }

    fn left_out(&self) -> u64 {
        self.unprintable.iter().sum()
    }

    /// Lists the causes of unprintable records, each with its count.
    fn causes(&self) -> String {
        let causes = self.unprintable.iter().zip(Unprintable::CAUSES).filter(|(count, _)| **count > 0);
        causes.map(|(count, cause)| format!("{count} {cause}")).collect::<Vec<_>>().join(", ")
    }

    fn gave_up(&self) -> bool {
        self.unlisted_in_a_row >= UNLISTED_IN_A_ROW_MAX
    }

    fn exit(&self) -> Exit {
        match &self.first_error {
            Some(error) => exit_of(error),
            None if self.left_out() > 0 => Exit::Failure,
            None => Exit::Ok,
        }
    }

    fn remark(&self) -> String {
        match self.unread_keys + self.unlisted_partitions {
            0 => String::new(),
            failed => Count(failed, "failure").to_string(),
        }
    }
}

fn report(tally: &Tally, output: Output) {
    let Tally { printed, unread_keys, unlisted_partitions, first_error, .. } = tally;
    let error = first_error.as_ref().map(ToString::to_string);
    if output == Output::Json {
        let [unprintable_siblings, unprintable_bytes, unprintable_buckets, unprintable_expiring] = tally.unprintable;
        let fields = DumpFields {
            outcome: if tally.exit() == Exit::Ok { "ok" } else { "not_applied" },
            exit: tally.exit(),
            printed: *printed,
            unread_keys: *unread_keys,
            unlisted_partitions: *unlisted_partitions,
            unprintable: tally.left_out(),
            unprintable_siblings,
            unprintable_bytes,
            unprintable_buckets,
            unprintable_expiring,
            gave_up: tally.gave_up(),
            error,
        };
        return output::note(serde_json::to_string(&fields).expect("plain fields serialise"));
    }
    output::note(format_args!("{} printed", Count(*printed, "record")));
    if *unread_keys > 0 {
        output::error(format_args!("{} could not be read at the level", Count(*unread_keys, "key")));
    }
    if *unlisted_partitions > 0 {
        let rest = if tally.gave_up() { "; the rest was not tried" } else { "" };
        output::error(format_args!(
            "the keys of {} could not be listed{rest}",
            Count(*unlisted_partitions, "partition")
        ));
    }
    if let Some(error) = error {
        output::note(format_args!("  the first reason: {error}"));
    }
    if tally.left_out() > 0 {
        let (count, causes) = (Count(tally.left_out(), "record"), tally.causes());
        output::error(format_args!("{count} left out, which TSV has no way to write: {causes}; use --format jsonl"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printer(format: Format) -> Printer<Vec<u8>> {
        Printer { out: Vec::new(), format, only_bucket: None, line: String::new(), to_terminal: false }
    }

    fn record(bucket: &str, key: &'static [u8], values: &[&'static [u8]]) -> Record {
        Record {
            bucket: Some(bucket.to_owned()),
            key: Bytes::from_static(key),
            piece: None,
            values: values.iter().map(|value| Body::Value(Bytes::from_static(value))).collect(),
        }
    }

    #[test]
    fn tsv_leaves_out_what_it_cannot_carry() {
        let mut printer = printer(Format::Tsv);
        let records = [
            (record("default", b"\xff", &[b"1"]), Some(Unprintable::Bytes)),
            (record("carts", b"a\tb", &[b"1"]), None),
            (record("carts", b"b", &[b"1", b"2"]), Some(Unprintable::Siblings)),
            (record("carts", b"c", &[b"same", b"same"]), None),
            (record("carts", b"d", &[b"\xff"]), Some(Unprintable::Bytes)),
            (record("default", b"e", &[b"1"]), Some(Unprintable::OtherBucket)),
        ];
        let mut tally = Tally::default();
        for (record, left_out) in records {
            assert_eq!(printer.print(record.clone()).expect("a Vec takes all"), left_out, "{record:?}");
            tally.read(left_out);
        }
        assert_eq!(printer.out, b"a\\tb\t1\nc\tsame\n");
        assert_eq!((tally.printed, tally.left_out()), (2, 4));
        let causes = "1 with siblings, 2 with bytes that are not UTF-8, 1 of another bucket than the first record's";
        assert_eq!(tally.causes(), causes);
    }

    #[test]
    fn json_lines_carry_everything() {
        let mut printer = printer(Format::Jsonl);
        let all = record("carts", b"\xff", &[b"1", b"\xfe"]);
        assert_eq!(printer.print(all.clone()).expect("a Vec takes all"), None);
        let line = printer.out.strip_suffix(b"\n").expect("a line ends");
        assert_eq!(jsonl::decode(std::str::from_utf8(line).expect("text")).expect("a record"), all);
    }

    #[test]
    fn a_dumped_record_cannot_command_the_terminal() {
        let mut printer = Printer { to_terminal: true, ..printer(Format::Tsv) };
        printer.print(record("carts", b"a", &[b"\x1b[2J\tx"])).expect("a Vec takes all");
        assert_eq!(printer.out, b"a\t\\u{1b}[2J\\tx\n");
    }

    #[test]
    fn what_was_left_out_is_a_failure() {
        let tally = Tally { printed: 7, unprintable: [0, 1, 0, 0], ..Tally::default() };
        assert_eq!((tally.exit(), Tally { printed: 7, ..Tally::default() }.exit()), (Exit::Failure, Exit::Ok));
    }
}
