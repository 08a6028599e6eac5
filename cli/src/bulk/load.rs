//! `quorate load`: puts every record of a file.
//!
//! **Promise.** Every record is counted once, under its outcome: stored, not applied, unknown, or not tried. The
//! command succeeds only if all records were stored.
//!
//! **Rules.**
//! - *Upon a file with a line that is no record*: refuse it by line number, before anything is sent.
//! - *Upon a file with content and nothing to store*: refuse it. For any other file, say which format was detected.
//! - *Upon a failure*: put the record again, until `--give-up-after` ([`super::put`]).
//! - *Upon a refusal that every record would meet* (no such bucket, an impossible level), *upon a record that was given
//!   up while no other was stored, upon a line that is no record any more, and upon SIGINT, SIGTERM or SIGHUP*: begin
//!   no further record, finish the records under way, and stop. The counts are reported in any case.
//! - *During the load*: keep the progress in `FILE.progress` ([`super::resume`]), so that `--resume` can continue from
//!   there, whether or not this load was resumed itself. Without `--resume` a load starts at the first record. If the
//!   progress cannot be saved, `--resume` is refused at once; any other load continues, and says so.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use quorate_lab::stop::StopSignals;
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::{Level, Outcome};
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::detect::FileOptions;
use super::put::{Failed, Putter, Retries};
use super::resume::{Progress, ResumeError, Watermark};
use super::source::{FileOffset, Source, SourceError, progress_path};
use super::survey::Survey;
use super::tally::{Stopped, Tally};
use super::workers::{self, Done, Results};
use super::{Record, jsonl};
use crate::args::globals::{Globals, Output, connect};
use crate::args::level;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::progress::Display;
use crate::output::text::Shown;
use crate::output::{Count, json};
use crate::{output, process};

/// How often progress is shown and saved.
const TICK: Duration = Duration::from_millis(200);

/// Records that `--dry-run` prints.
const PREVIEW_RECORDS: usize = 5;

/// Load a TSV, CSV or JSON file.
///
/// Until all are stored, FILE.progress says how far it has come: stopped by a signal or killed, the load goes on with
/// --resume. On a signal it finishes the writes in flight and prints the counts. The exit code is then 1, or that of
/// the worst failure.
#[derive(Clone, Debug, Args)]
pub(crate) struct Load {
    /// The file: TSV (key, tab, value; \t \n \r \\ escaped) or JSON lines, as `dump` prints them; CSV; JSON
    /// objects with --key-column; or an export of etcd, Consul or DynamoDB. `-` reads stdin to its end first.
    file: PathBuf,

    #[command(flatten)]
    options: FileOptions,

    /// The bucket of records that name none, or of all if they all name the same one [default: the one that a record
    /// names, else default].
    #[arg(long, value_name = "BUCKET")]
    bucket: Option<BucketName>,

    /// Store nothing: check the whole file, say how it is read, and print its first records. Needs no cluster.
    #[arg(long, conflicts_with = "resume")]
    dry_run: bool,

    /// How many replicas must store each record [default: the bucket's own level].
    #[arg(long, value_name = "LEVEL", long_help = level::help(level::BUCKETS_OWN))]
    level: Option<Level>,

    /// Records that are put at a time.
    #[arg(long, value_name = "COUNT", default_value_t = 1024, value_parser = clap::value_parser!(u16).range(1..=4096))]
    concurrency: u16,

    /// How long to retry a record that fails.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = humantime::parse_duration)]
    give_up_after: Duration,

    /// Go on from where FILE.progress says that an earlier load of this file stopped.
    #[arg(long)]
    resume: bool,
}

#[derive(Serialize)]
struct LoadFields {
    outcome: &'static str,
    exit: Exit,
    file: String,
    records: u64,
    stored: u64,
    not_applied: u64,
    unknown: u64,
    not_tried: u64,
    retried: u64,
    seconds: f64,
    /// The line from which `--resume` goes on; none if all is stored, or the progress could not be kept.
    resume_line: Option<u64>,
    error: Option<String>,
    #[serde(flatten)]
    reading: Reading,
}

/// How a file was understood.
#[derive(Serialize)]
struct Reading {
    read_as: String,
    warnings: Vec<String>,
    /// Records of the file that replace an earlier one.
    repeated: u64,
    #[serde(skip)]
    records: u64,
}

impl Reading {
    /// The end of the last line, if the file has fewer keys than records.
    fn keys_remark(&self) -> String {
        let keys = Count(self.records - self.repeated, "key");
        if self.repeated == 0 { String::new() } else { format!("; keys repeat, so the file makes only {keys}") }
    }
}

/// Collects the outcomes of the records, shows the progress and saves it.
struct Collector {
    tally: Tally,
    start: FileOffset,
    end: FileOffset,
    watermark: Watermark,
    display: Display,
    progress: Option<Progress>,
    saved: FileOffset,
    was_unsaved: bool,
    broken: Option<SourceError>,
}

/// A load that can begin: nothing has been sent.
struct Begun {
    source: Source,
    reading: Reading,
    putter: Putter,
    start: FileOffset,
    end: FileOffset,
    progress: Option<Progress>,
}

/// The result of a load.
struct Summary {
    tally: Tally,
    /// Records that there were to put.
    records: u64,
    /// Where another load can go on; none if all is stored, or the progress could not be kept.
    resume: Option<FileOffset>,
    /// The file was sound when the load began, and is no more.
    broken: Option<SourceError>,
}

/// Stdin does not come a second time. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("a load from stdin or a pipe cannot be resumed; load it from a file")]
struct NothingToResume;

/// Runs the command.
///
/// # Errors
/// Exit 2 for a file that does not hold records, 6 if no node answers, 1 for a signal before anything was sent.
/// Failures of single records are counted, and the worst failure gives the exit code.
pub(crate) async fn run(command: Load, globals: &Globals) -> Result<Exit, CliError> {
    if command.dry_run {
        return command.preview(globals.output).await;
    }
    let started = Instant::now();
    let mut signals = process::signals()?;
    let Begun { source, reading, putter, start, end, progress } = tokio::select! {
        begun = command.begin(globals) => begun?,
        _ = signals.next() => return Err(CliError::Interrupted),
    };
    let records = source.records(start).map_err(CliError::usage)?;
    let (stop, client) = (putter.stop.clone(), putter.client.clone());
    let results =
        workers::run(records, client.ring().partitions(), command.concurrency.into(), &stop, move |records| {
            let putter = putter.clone();
            async move { putter.store_all(&records).await }
        });
    let summary = Collector::new(start, end, progress).run(results, &stop, &mut signals).await;
    client.close().await;
    report(&summary, &source, reading, started.elapsed(), globals.output)
}

impl Load {
    /// Checks all that can be checked, connects, and begins to keep the progress.
    async fn begin(&self, globals: &Globals) -> Result<Begun, CliError> {
        if self.resume && self.file == Path::new("-") {
            return Err(CliError::usage(NothingToResume));
        }
        let (source, survey) = self.survey().await?;
        let end = survey.end;
        if self.resume && !source.is_lasting {
            return Err(CliError::usage(NothingToResume));
        }
        let progress = Progress::new(progress_path(&source.path), end);
        let start = if self.resume { progress.start().map_err(CliError::usage)? } else { FileOffset::default() };
        let client = connect(globals, Some(Outcome::NotApplied)).await?;
        let exists = |name: &str| client.topology().buckets.iter().any(|bucket| bucket.name.as_str() == name);
        survey.check_buckets(self.bucket().as_str(), exists).map_err(CliError::usage)?;
        let reading = self.describe(&source, survey, client.now(), globals.output)?;
        let putter = Putter {
            client,
            bucket: Arc::from(self.bucket().as_str()),
            level: self.level,
            give_up_after: self.give_up_after,
            stop: CancellationToken::new(),
        };
        let progress = match source.is_lasting.then(|| progress.save(start)) {
            None => None,
            Some(Ok(())) => Some(progress),
            Some(Err(error)) if self.resume => return Err(CliError::usage(error)),
            Some(Err(error)) => {
                note_unsaved(&error);
                None
            }
        };
        Ok(Begun { source, reading, putter, start, end, progress })
    }

    fn bucket(&self) -> BucketName {
        self.bucket.clone().unwrap_or_else(BucketName::default_bucket)
    }

    /// Reads the file to its end, beside the runtime.
    async fn survey(&self) -> Result<(Source, Survey), CliError> {
        let (path, options, has_bucket) = (self.file.clone(), self.options.clone(), self.bucket.is_some());
        let read = move || {
            let mut source = Source::open(&path, &options)?;
            let survey = Survey::of(&source, &options)?;
            source.ignores_buckets = has_bucket && survey.replaces_bucket()?;
            Ok((source, survey))
        };
        let read: Result<_, SourceError> =
            tokio::task::spawn_blocking(read).await.expect("checking a file does not panic");
        read.map_err(CliError::usage)
    }

    /// Tells people how the file is read, and what has expired by `now`.
    fn describe(
        &self,
        source: &Source,
        mut survey: Survey,
        now: SystemTime,
        output: Output,
    ) -> Result<Reading, CliError> {
        survey.check_expiry(source, now).map_err(CliError::usage)?;
        let destination = survey.destination(source, self.bucket().as_str());
        let read_as = format!("{}: {} for {destination}", source.read_as(), Count(survey.end.lines, "record"));
        if output != Output::Json {
            output::note(format_args!("read {} as {read_as}", source.path.display()));
            survey.warnings.iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
        }
        Ok(Reading { read_as, warnings: survey.warnings, repeated: survey.repeated, records: survey.end.lines })
    }

    /// Runs `--dry-run`.
    async fn preview(&self, output: Output) -> Result<Exit, CliError> {
        let (source, survey) = self.survey().await?;
        let end = survey.end;
        let reading = self.describe(&source, survey, SystemTime::now(), output)?;
        let Reading { read_as, warnings, repeated, .. } = &reading;
        let mut lines = String::new();
        for placed in source.records(FileOffset::default()).map_err(CliError::usage)?.take(PREVIEW_RECORDS) {
            let record = placed.map_err(CliError::usage)?.record;
            let bucket = record.bucket.or_else(|| Some(self.bucket().to_string()));
            jsonl::encode(&Record { bucket, ..record }, &mut lines);
        }
        if output == Output::Json {
            let first: Vec<serde_json::Value> = lines.lines().map(|line| line.parse().expect("it is JSON")).collect();
            output::print_json(&serde_json::json!({"outcome": "ok", "exit": Exit::Ok, "dry_run": true,
                "file": source.path.display().to_string(), "records": end.lines, "stored": 0, "read_as": read_as,
                "warnings": warnings, "repeated": repeated, "first_records": first}))?;
        } else {
            let (first, records) = (Shown(lines.as_bytes()), Count(end.lines, "record"));
            output::print(format_args!("{first}dry run: {records} checked, nothing stored{}", reading.keys_remark()))?;
        }
        Ok(Exit::Ok)
    }
}

fn note_unsaved(error: &ResumeError) {
    output::note(format_args!("if this load is stopped, --resume cannot go on from there: {error}"));
}

impl Collector {
    fn new(start: FileOffset, end: FileOffset, progress: Option<Progress>) -> Self {
        Self {
            tally: Tally::new(Instant::now()),
            start,
            end,
            watermark: Watermark::new(start),
            display: Display::new("records", Some(end.lines)),
            progress,
            saved: start,
            was_unsaved: false,
            broken: None,
        }
    }

    /// Collects results until they end. Stops the load early if going on is useless.
    async fn run(
        mut self,
        mut results: Results<Result<Retries, Failed>>,
        stop: &CancellationToken,
        signals: &mut StopSignals,
    ) -> Summary {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                result = results.recv() => match result {
                    None => break,
                    Some(Ok(batch)) => batch.into_iter().for_each(|done| self.done(done)),
                    Some(Err(error)) => self.broke(error),
                },
                _ = tick.tick() => self.show_and_save(),
                _ = signals.next(), if !stop.is_cancelled() => self.tally.stopped = Some(Stopped::Interrupted),
            }
            if self.tally.stopped.is_some() {
                stop.cancel();
            }
        }
        self.end()
    }

    fn done(&mut self, done: Done<Result<Retries, Failed>>) {
        if done.result.is_ok() {
            self.watermark.stored(done.end);
        }
        self.tally.count(Instant::now(), done.result);
    }

    fn broke(&mut self, error: SourceError) {
        self.broken = Some(error);
        self.tally.stopped = Some(Stopped::Changed);
    }

    fn show_and_save(&mut self) {
        self.display.at(self.start.lines + self.tally.tried(), &self.tally.remark());
        self.save();
    }

    /// Saves the progress. A failure to save does not stop the load, and is reported once.
    fn save(&mut self) {
        let place = self.watermark.place();
        let Some(progress) = self.progress.as_ref().filter(|_| place != self.saved) else { return };
        match progress.save(place) {
            Ok(()) => self.saved = place,
            Err(error) if !self.was_unsaved => {
                note_unsaved(&error);
                self.was_unsaved = true;
            }
            Err(_said_before) => {}
        }
    }

    fn end(mut self) -> Summary {
        let records = self.end.lines - self.start.lines;
        if self.tally.stored == records {
            self.tally.stopped = None; // it came too late to stop anything
        }
        if self.tally.is_complete() {
            self.forget();
        } else {
            self.save();
        }
        self.display.end();
        let resume = self.progress.filter(|_| !self.tally.is_complete()).map(|_| self.saved);
        Summary { tally: self.tally, records, resume, broken: self.broken }
    }

    fn forget(&self) {
        if let Some(Err(error)) = self.progress.as_ref().map(Progress::clear) {
            output::note(format_args!("all is stored, and the progress is of no use any more: {error}"));
        }
    }
}

fn report(
    summary: &Summary,
    source: &Source,
    reading: Reading,
    took: Duration,
    output: Output,
) -> Result<Exit, CliError> {
    let Summary { tally, records, resume, broken } = summary;
    let resume_line = resume.and_then(|place| source.line_behind(place.bytes).ok());
    let exit = tally.exit();
    let worst = tally.worst.as_ref().map(Failed::to_string);
    let error = broken.as_ref().map(ToString::to_string).or(worst);
    let summary = tally.summary(*records, took) + &reading.keys_remark();
    let told = |printed: Result<(), CliError>| printed.inspect_err(|_unprinted| output::note(&summary));
    if output == Output::Json {
        let outcome = match &tally.worst {
            Some(failed) => json::outcome(failed.outcome),
            None if tally.is_complete() => "ok",
            None => json::outcome(Outcome::NotApplied),
        };
        told(output::print_json(&LoadFields {
            outcome,
            exit,
            file: source.path.display().to_string(),
            records: *records,
            stored: tally.stored,
            not_applied: tally.not_applied,
            unknown: tally.unknown,
            not_tried: records - tally.tried(),
            retried: tally.retried,
            seconds: took.as_secs_f64(),
            resume_line,
            error,
            reading,
        }))?;
        return Ok(exit);
    }
    told(output::print(&summary))?;
    if let Some(error) = error {
        output::error(error);
    }
    if let Some(line) = resume_line {
        output::note(format_args!("the same command with --resume goes on from line {line}"));
    }
    Ok(exit)
}
