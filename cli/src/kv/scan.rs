//! `scan`, `keys`, `count`: many keys, in byte order.
//!
//! - *Upon an invalid limit, prefix or key*: exit 2, and nothing was sent.
//! - *Upon a key that cannot be read*: say so and go on; the command fails in the end.
//! - *Upon keys that cannot be listed*: stop. What was printed is complete up to its last key.
//! - *Upon a limit that leaves keys out, and upon a failure*: say on stderr how to go on.

use std::io::{self, BufWriter, IsTerminal, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use quorate_client::{Bucket, Client, Error, Items, KeyText, Read, Verb};
use quorate_protocol::Level;
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::api::failure::Reason;
use quorate_protocol::api::range::{Order, Range, RangeEnd};
use serde::Serialize;

use crate::args::globals::{Globals, Output, connect};
use crate::args::level;
use crate::bulk::tsv;
use crate::error::exit::Exit;
use crate::error::{CliError, exit_of};
use crate::output;
use crate::output::json::{ErrorOfKey, KeyFields, ScanFields};
use crate::output::retry::quoted;
use crate::output::text::{InvalidInput, Shown, from_base64, text_or_base64};

/// List keys and values, in byte order.
///
/// Each line is a key, a tab and a value. A key with siblings has no line, and the command then ends with 5; only
/// `--output json` lists siblings. Every key that was there all along is found once. A scan is no snapshot: each
/// key is read when the scan comes to it.
///
/// A key or value with a tab or a line break is escaped, as by `dump`. With `--output raw` values keep their bytes.
///
/// Keys with the same {tag} live in one partition. If the prefix contains the whole tag, only that partition's replicas
/// are asked: `scan --prefix 'order:{c7}:'` costs little in a cluster of any size.
#[derive(Clone, Debug, Args)]
pub(crate) struct Scan {
    #[command(flatten)]
    which: Which,

    #[command(flatten)]
    part: Part,
}

/// List keys, in byte order.
///
/// The same as `scan` but it fetches no values.
#[derive(Clone, Debug, Args)]
pub(crate) struct Keys {
    #[command(flatten)]
    which: Which,

    #[command(flatten)]
    part: Part,

    /// Add the bytes of each key's values or entries. For that it fetches the values.
    #[arg(long)]
    sizes: bool,
}

/// Count keys.
///
/// A count of a range takes as long as `keys`. One of a whole bucket reads only the partitions whose keys change or
/// expire. `quorate status` has an estimate at once.
#[derive(Clone, Debug, Args)]
pub(crate) struct CountCommand {
    #[command(flatten)]
    which: Which,
}

/// Which keys.
#[derive(Clone, Debug, Args)]
struct Which {
    /// Only keys with this prefix.
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    prefix: String,

    /// Prefix and KEY are given as base64.
    #[arg(long)]
    key_base64: bool,

    /// The bucket the keys are in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// The level of each read [default: the bucket's own level].
    #[arg(long, value_name = "LEVEL", long_help = level::help(level::BUCKETS_OWN))]
    level: Option<Level>,
}

/// Which part of them.
#[derive(Clone, Debug, Args)]
struct Part {
    /// Only keys above this one. It need not exist. To continue a listing, give its last key.
    #[arg(long, value_name = "KEY")]
    after: Option<String>,

    /// Only keys below this one. It need not exist.
    #[arg(long, value_name = "KEY")]
    before: Option<String>,
    /// The greatest key first. To continue such a listing, give its last key as --before.
    #[arg(long)]
    reverse: bool,
    /// Print this many keys at most.
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
}

/// The validated range and limit of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) range: Range,
    pub(crate) limit: Option<u64>,
}

impl Wanted {
    /// Refuses a range or a limit that no key can satisfy.
    pub(crate) fn checked(self) -> Result<Self, Reason> {
        self.range.check()?;
        if self.limit == Some(0) { Err(Reason::LimitOfZero) } else { Ok(self) }
    }

    /// Applies the range and the limit to a scan. The scan finds one key more than the limit, if there is one, which
    /// shows whether any key is left out.
    pub(crate) fn of<T: Send + 'static>(&self, scan: quorate_client::Scan<T>) -> quorate_client::Scan<T> {
        let scan = scan.prefix(&self.range.prefix);
        let scan = self.range.after.iter().fold(scan, |scan, after| scan.after(after));
        let scan = self.range.end.before.iter().fold(scan, |scan, before| scan.before(before));
        let scan = if self.range.end.order == Order::Descending { scan.reverse() } else { scan };
        self.limit.iter().fold(scan, |scan, limit| scan.limit(limit.saturating_add(1)))
    }

    /// Whether the key that comes after `printed` keys is beyond the limit.
    pub(crate) fn is_beyond(&self, printed: u64) -> bool {
        self.limit.is_some_and(|limit| printed >= limit)
    }
}

impl Which {
    fn wanted(&self, part: Option<&Part>) -> Result<Wanted, CliError> {
        let bytes = |what, text: &String| -> Result<Bytes, InvalidInput> {
            if self.key_base64 { from_base64(what, text) } else { Ok(Bytes::copy_from_slice(text.as_bytes())) }
        };
        let prefix = bytes("prefix", &self.prefix).map_err(CliError::usage)?;
        let key = |text: Option<&String>| text.map(|text| bytes("key", text)).transpose().map_err(CliError::usage);
        let order = if part.is_some_and(|part| part.reverse) { Order::Descending } else { Order::Ascending };
        let end = RangeEnd { before: key(part.and_then(|part| part.before.as_ref()))?, order };
        let range = Range { prefix, after: key(part.and_then(|part| part.after.as_ref()))?, end };
        let limit = part.and_then(|part| part.limit);
        Wanted { range, limit }.checked().map_err(CliError::usage)
    }

    async fn bucket(&self, globals: &Globals) -> Result<(Client, Bucket), CliError> {
        let client = connect(globals, None).await?;
        let bucket = self.level.into_iter().fold(client.bucket(self.bucket.as_str()), Bucket::at_level);
        Ok((client, bucket))
    }
}

/// Runs `scan`.
pub(crate) async fn scan(command: &Scan, globals: &Globals) -> Result<Exit, CliError> {
    let wanted = command.which.wanted(Some(&command.part))?;
    let (_client, bucket) = command.which.bucket(globals).await?;
    let found = wanted.of(bucket.scan()).stream();
    let line = |read: &Read, lines: &mut Lines| match globals.output {
        Output::Json => lines.json(&ScanFields::new(read)).map(|()| Exit::Ok),
        Output::Table | Output::Raw => lines.value(read),
    };
    print(found, &wanted, globals.output, Read::key, line).await
}

/// Runs `keys`.
pub(crate) async fn keys(command: &Keys, globals: &Globals) -> Result<Exit, CliError> {
    let wanted = command.which.wanted(Some(&command.part))?;
    let (_client, bucket) = command.which.bucket(globals).await?;
    if command.sizes {
        let line = |read: &Read, lines: &mut Lines| with_size(read, lines).map(|()| Exit::Ok);
        return print(wanted.of(bucket.scan()).stream(), &wanted, globals.output, Read::key, line).await;
    }
    let found = wanted.of(bucket.keys()).stream();
    let line = |key: &Bytes, lines: &mut Lines| match globals.output {
        Output::Json => lines.json(&KeyFields::new(key)).map(|()| Exit::Ok),
        Output::Table | Output::Raw => lines.text(&[key]).map(|()| Exit::Ok),
    };
    print(found, &wanted, globals.output, |key| key, line).await
}

fn with_size(read: &Read, lines: &mut Lines) -> io::Result<()> {
    let bytes: u64 = read.siblings().iter().map(|it| it.outline().map_or(it.value.len() as u64, |it| it.bytes)).sum();
    if lines.output != Output::Json {
        return lines.text(&[read.key(), &Bytes::from(bytes.to_string())]);
    }
    let mut fields = serde_json::json!(KeyFields::new(read.key()));
    fields["bytes"] = bytes.into();
    lines.json(&fields)
}

/// Runs `count`.
pub(crate) async fn count(command: &CountCommand, globals: &Globals) -> Result<Exit, CliError> {
    /// The fields that `--output json` prints.
    #[derive(Serialize)]
    struct CountFields {
        outcome: &'static str,
        bucket: String,
        keys: u64,
    }
    let wanted = command.which.wanted(None)?;
    let (_client, bucket) = command.which.bucket(globals).await?;
    let keys = wanted.of(bucket.keys()).count().await?;
    match globals.output {
        Output::Json => output::print_json(&CountFields { outcome: "ok", bucket: bucket.name().to_owned(), keys })?,
        Output::Table | Output::Raw => output::print(keys)?,
    }
    Ok(Exit::Ok)
}

/// Buffered output of lines to stdout.
pub(super) struct Lines {
    out: BufWriter<io::Stdout>,
    /// Whether the lines go to a terminal, where people read them.
    to_terminal: bool,
    output: Output,
}

impl Lines {
    pub(super) fn new(output: Output) -> Self {
        Self { out: BufWriter::new(io::stdout()), to_terminal: io::stdout().is_terminal(), output }
    }

    /// Prints a key, and perhaps a value, as a line of TSV. A raw value keeps its bytes. On a terminal, control
    /// characters are escaped too.
    pub(super) fn text(&mut self, fields: &[&Bytes]) -> io::Result<()> {
        for (place, field) in fields.iter().enumerate() {
            if place > 0 {
                self.out.write_all(b"\t")?;
            }
            // Backslashes alone stay: programs parse JSON values from these lines.
            let is_raw = place > 0 && self.output == Output::Raw;
            let breaks_line = field.iter().any(|byte| b"\t\n\r".contains(byte));
            let field: &[u8] = if breaks_line && !is_raw { &tsv::escaped(field) } else { field };
            if self.to_terminal { write!(self.out, "{}", Shown(field))? } else { self.out.write_all(field)? }
        }
        self.out.write_all(b"\n")
    }

    /// Prints a key with its value. Siblings get a note instead, since a line would pass for the key's value.
    pub(super) fn value(&mut self, read: &Read) -> io::Result<Exit> {
        match read.siblings() {
            [] => Ok(Exit::Ok),
            [only] => self.text(&[read.key(), &super::readable(only)]).map(|()| Exit::Ok),
            siblings => {
                self.flush()?;
                let (key, count) = (KeyText(read.key()), siblings.len());
                output::note(format_args!(
                    "{key} has {count} siblings; `quorate siblings` and `--output json` show them"
                ));
                Ok(Exit::Siblings)
            }
        }
    }

    /// Prints a change: the key with its value, or the key alone if it has none. Returns another code than `Exit::Ok`
    /// if the command must end, because the program that reads the lines would miss the change.
    pub(super) fn change(&mut self, read: &Read) -> io::Result<Exit> {
        if read.siblings().is_empty() {
            return self.text(&[read.key()]).map(|()| Exit::Ok);
        }
        if self.value(read)? == Exit::Ok || self.to_terminal {
            return Ok(Exit::Ok);
        }
        output::note("stopped before the end, since the output would lack this key; `--output json` goes on");
        Ok(Exit::Siblings)
    }

    pub(super) fn json(&mut self, object: &impl Serialize) -> io::Result<()> {
        writeln!(self.out, "{}", output::json_line(object))
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

async fn print<T>(
    mut found: Items<T>,
    wanted: &Wanted,
    output: Output,
    key_of: fn(&T) -> &Bytes,
    line: impl Fn(&T, &mut Lines) -> io::Result<Exit>,
) -> Result<Exit, CliError> {
    let mut lines = Lines::new(output);
    let (mut printed, mut last, mut is_cut, mut exit, mut failed) = (0, None, false, Exit::Ok, None);
    while let Some(item) = found.next().await {
        let written = match item {
            Ok(_) if wanted.is_beyond(printed) => {
                is_cut = true;
                break;
            }
            Ok(item) => {
                printed += 1;
                let written = line(&item, &mut lines);
                last = Some(key_of(&item).clone());
                written
            }
            Err(error) if error.operation().verb == Verb::Get => {
                failed_key(&error, output, &mut lines).map(|()| exit_of(&error))
            }
            Err(error) => {
                failed = Some(error);
                break;
            }
        };
        exit = exit.max(written.map_err(|source| CliError::Stdout { source })?);
    }
    lines.flush().map_err(|source| CliError::Stdout { source })?;
    if let Some(last) = last.filter(|_| is_cut || failed.is_some()) {
        go_on(&last, printed, wanted.range.end.order, output);
    }
    failed.map_or(Ok(exit), |error| Err(error.into()))
}

/// Reports that one of many keys cannot be read or written now.
pub(super) fn failed_key(error: &Error, output: Output, lines: &mut Lines) -> io::Result<()> {
    if output == Output::Json {
        return lines.json(&ErrorOfKey::new(error));
    }
    output::error(error);
    Ok(())
}

/// Says how to go on behind the last key.
fn go_on(last: &Bytes, printed: u64, order: Order, output: Output) {
    let bound = if order == Order::Ascending { "after" } else { "before" };
    let (text, base64) = text_or_base64(last);
    if output == Output::Json {
        let (suffix, key) = (if text.is_some() { "" } else { "_base64" }, output::json_line(&text.or(base64)));
        return output::note(format_args!(r#"{{"printed":{printed},"{bound}{suffix}":{key}}}"#));
    }
    // No argument can hold a zero byte.
    let how = match text.filter(|text| !text.contains('\0')) {
        Some(text) => format!("--{bound}={}", quoted(&text)),
        None => format!("--key-base64 --{bound}={}", STANDARD.encode(last)),
    };
    output::note(format_args!("{} printed; to go on: {how}", output::Count(printed, "key")));
}
