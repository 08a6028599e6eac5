//! What the probe has found: the verdict of each round, alerts with their histories, and the summary.

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use quorate_checker::history::{History, Kind, Nanos, Outcome};
use quorate_checker::promises::Facts;
use quorate_checker::{format, staleness};
use quorate_lab::level::Levels;
use serde::Serialize;

use super::conditions::Unjudged;
use super::metrics::{Metrics, Series};
use super::workload::Recorded;
use crate::args::globals::Output;
use crate::check::measures::time;
use crate::check::{Check, Examined, HistoryResult, examine};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, Columns};

/// Histories that are saved for each level, so that a broken cluster does not fill the disk.
const HISTORIES_MAX: usize = 10;

/// The findings so far.
pub(super) struct Report<'a> {
    command: &'a Check,
    levels: Vec<LevelReport>,
}

struct LevelReport {
    level: Levels,
    series: Series,
    t_max: Option<Nanos>,
    histories: Vec<PathBuf>,
    /// Whether the last round was undecided. Only the first of several in a row is told.
    is_undecided: bool,
}

/// The fields that `--output json` prints.
#[derive(Serialize)]
struct ReportFields<'a> {
    outcome: &'static str,
    exit: Exit,
    verdict: HistoryResult,
    levels: Vec<LevelFields<'a>>,
}

#[derive(Serialize)]
struct LevelFields<'a> {
    level: String,
    verdict: HistoryResult,
    rounds_kept: u64,
    rounds_broken: u64,
    rounds_undecided: u64,
    reads: u64,
    stale: u64,
    t_max_ns: Option<Nanos>,
    histories: &'a [PathBuf],
}

impl<'a> Report<'a> {
    /// Fails if histories could not be saved: at the first alert that would be too late.
    pub(super) fn new(command: &'a Check, levels: &[Levels], metrics: &Metrics) -> Result<Self, CliError> {
        let out = &command.probe.out;
        let tried = fs::create_dir_all(out).and_then(|()| tempfile::tempfile_in(out));
        tried.map_err(|source| CliError::Unwritable { path: out.clone(), source })?;
        let empty = |&level| {
            let series = metrics.series(level);
            LevelReport { level, series, t_max: None, histories: Vec::new(), is_undecided: false }
        };
        Ok(Self { command, levels: levels.iter().map(empty).collect() })
    }

    /// Judges a round of the level at `index`. The facts go into the header, so a saved history gets the same verdict.
    pub(super) fn judge(&mut self, index: usize, round: &str, recorded: Recorded, facts: Result<Facts, Unjudged>) {
        let (report, Recorded { mut history, error, .. }) = (&mut self.levels[index], recorded);
        for operation in &history.operations {
            match operation.outcome {
                Outcome::Ok => report.series.ok.inc(),
                Outcome::Fail => report.series.not_applied.inc(),
                Outcome::Unknown => report.series.unknown.inc(),
            };
        }
        let mut header = match facts {
            _ if history.operations.is_empty() => return,
            Ok(facts) => facts.header(),
            Err(why) => return report.undecided(why),
        };
        header.insert("ended", humantime::format_rfc3339_millis(SystemTime::now()).to_string().into());
        history.header = header.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let examined = examine(&history, self.command);
        match (examined.verdict(), report.measure(&history), error) {
            (HistoryResult::Violation, ..) => {
                let level = report.level.to_string().replace('/', "-");
                report.alert(&history, &examined, self.command.probe.out.join(format!("broken-{round}-{level}.jsonl")));
            }
            (_, 0, Some(error)) => report.undecided(error),
            (_, 0, None) => report.undecided("no read followed an acknowledged write"),
            (HistoryResult::Kept, ..) => report.kept(),
            _ => report.undecided("the search for an order reached its limit"),
        }
    }

    pub(super) fn is_broken(&self) -> bool {
        self.levels.iter().any(|level| level.verdict() == HistoryResult::Violation)
    }

    /// Prints the summary, and returns the exit code of the worst level.
    pub(super) fn print(&self, output: Output) -> Result<Exit, CliError> {
        let named = |verdict| {
            let levels = self.levels.iter().filter(|level| level.verdict() == verdict);
            Some(Vec::from_iter(levels.map(|it| it.level.to_string())).join(", ")).filter(|it| !it.is_empty())
        };
        let (verdict, conclusion) = match [HistoryResult::Violation, HistoryResult::Undecided].map(named) {
            [Some(levels), _] => (HistoryResult::Violation, format!("broken: {levels}")),
            [_, Some(levels)] => (HistoryResult::Undecided, format!("undecided: no round was judged at {levels}")),
            [None, None] => (HistoryResult::Kept, "kept: every judged operation got what its level promises".into()),
        };
        let levels: Vec<_> = self.levels.iter().map(LevelReport::fields).collect();
        match output {
            Output::Json => output::print_json(&ReportFields { outcome: "ok", exit: verdict.exit(), verdict, levels })?,
            Output::Table | Output::Raw => output::print(format_args!("{}\n\n{conclusion}", table(levels)))?,
        }
        Ok(verdict.exit())
    }
}

impl LevelReport {
    /// Measures the reads that began after an acknowledged write, and counts them. Other reads could not have been
    /// stale.
    fn measure(&mut self, history: &History) -> u64 {
        let mut reads = 0;
        staleness::measure(history, |index, read| {
            let is_read = history.operations[index].action.kind() == Kind::Read;
            let Some(read) = read.filter(|read| is_read && read.since_ack.is_some()) else { return };
            reads += 1;
            self.series.staleness.observe(Duration::from_nanos(read.t).as_secs_f64());
            if read.k > 0 {
                self.series.stale.inc();
                self.t_max = self.t_max.max(Some(read.t));
            }
        });
        self.series.reads.inc_by(reads);
        reads
    }

    fn kept(&mut self) {
        if std::mem::take(&mut self.is_undecided) {
            output::note(format_args!("{} is judged again", self.level));
        }
        self.series.kept.inc();
    }

    fn undecided(&mut self, why: impl std::fmt::Display) {
        if !std::mem::replace(&mut self.is_undecided, true) {
            output::note(format_args!("a round at {} is not judged: {why}", self.level));
        }
        self.series.undecided.inc();
    }

    fn alert(&mut self, history: &History, examined: &Examined, path: PathBuf) {
        let first = examined.promises.iter().find_map(|check| check.violations.first());
        let finding = first.map_or_else(|| "the history is not linearizable".to_owned(), |it| it.in_words(history));
        output::error(format_args!("{} broke its promise: {finding}", self.level));
        if self.histories.len() == HISTORIES_MAX {
            output::note(format_args!("  only the first {HISTORIES_MAX} histories of a level are saved"));
        } else if let Err(error) = File::create(&path).and_then(|file| format::write(history, BufWriter::new(file))) {
            output::note(format_args!("  cannot write {}: {error}", path.display()));
        } else {
            output::note(format_args!("  to see the history judged and drawn: quorate check {}", path.display()));
            self.histories.push(path);
        }
        self.is_undecided = false;
        self.series.broken.inc();
    }

    fn verdict(&self) -> HistoryResult {
        match (self.series.broken.get(), self.series.kept.get()) {
            (0, 0) => HistoryResult::Undecided,
            (0, _) => HistoryResult::Kept,
            _ => HistoryResult::Violation,
        }
    }

    fn fields(&self) -> LevelFields<'_> {
        LevelFields {
            level: self.level.to_string(),
            verdict: self.verdict(),
            rounds_kept: self.series.kept.get(),
            rounds_broken: self.series.broken.get(),
            rounds_undecided: self.series.undecided.get(),
            reads: self.series.reads.get(),
            stale: self.series.stale.get(),
            t_max_ns: self.t_max,
            histories: &self.histories,
        }
    }
}

fn table(levels: Vec<LevelFields<'_>>) -> Columns {
    let mut table =
        Columns::new(&["level", "#rounds kept", "#broken", "#undecided", "#reads", "#stale", "#time behind, most"]);
    for it in levels {
        let counts = [it.rounds_kept, it.rounds_broken, it.rounds_undecided, it.reads, it.stale];
        table.row([it.level].into_iter().chain(counts.map(|count| count.to_string())).chain([time(it.t_max_ns)]));
    }
    table
}
