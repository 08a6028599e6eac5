//! `quorate check`: any history in our format, held to what its levels promise.
//!
//! The checks, and the operations that each covers. All checks but the last decide the exit code:
//!
//! - linearizability, key by key: those at `linearizable`, and those that name no level.
//! - X + Y > N, and monotonic reads at `quorum` and `all`: those at levels that we know (`quorate_checker::promises`).
//! - a write replaces what was acknowledged before it: those at strict levels (`quorate_checker::replacement`).
//! - read-your-writes, monotonic reads, and the order of own writes: those at a level with `+session`.
//! - siblings, causality, durability, dots, convergence: all, where the history has the evidence.
//! - exactly once, growing tokens: counters made of cas; linearizable operations that say their token.
//! - staleness, session guarantees at every level: reads. These are only measured (`measures.rs`).
//!
//! *With `--sample`* nothing is checked; a history is made (`sample.rs`).
//!
//! *With `--live`* the histories come from a running cluster (`live.rs`).
//!
//! *Upon a key*: a key with only linearizable operations is checked exactly, as a register; by search, where values are
//! not unique. A key that takes eventual writes too is checked by search as a multi-value register, without its
//! eventual reads, which keep their own levels' promises. The search works for short histories; at `--limit` it ends,
//! and the key is undecided.
//!
//! *With `--hold-to linearizable`* every operation is checked as if it had promised linearizability, and nothing else
//! decides.
//!
//! **Header.** Members of a history's header that a checker cannot find out:
//!
//! - `replicas`: N. Without it: levels such as `r2w1` promise nothing.
//! - `quiet`: nanoseconds from which on all faults were healed and repairs done. Without it: the last reads say nothing
//!   of the end.
//! - `vanished`: positions, from 0, of writes whose every copy went with a lost disk. Without it: none did.
//! - `disks_lost`: how many disks were lost; a write that was acknowledged by more copies did not vanish, whatever is
//!   said. Without it: 1.
//! - `unsynced`: keys whose writes below `quorum` are acknowledged before they are synced, so that none of them is
//!   owed. Without it: none.
//! - `repeated`: positions of writes of which more than one try may have been applied. Without it: none was.
//! - `forgotten_retries`: positions of retried writes whose earlier attempts the replicas may have forgotten, or `all`.
//! - `cluster_version`, `upgraded`: below version 20, only writes after that time must replace earlier ones.
//! - `beyond`: what was found broken that no history shows, each in a word. Without it: nothing.
//!
//! The simulator writes all these fields. If a history has something in `beyond` and no other promise is broken, the
//! result is undecided, because this command did not see the violation.
//!
//! **A history that proves nothing is no pass.** Keys that the search gave up on, and histories without anything to
//! judge, are undecided: exit 8.

mod input;
mod live;
mod measures;
mod promises;
mod sample;
mod transactions;

use std::path::{Path, PathBuf};
use std::time::Instant;

use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use quorate_checker::history::History;
use quorate_checker::promises::{Facts, Judged, REPLICAS_MAX, judge};
use quorate_checker::verdict::Explained;
use quorate_checker::{Limits, Overall, Report, Scope, check_with};
use serde::Serialize;

use self::input::Input;
use self::live::Live;
use self::measures::{Measures, MeasuresFields};
use self::promises::{CheckFields, Findings};
use self::sample::Sample;
use crate::args::globals::{Globals, Output};
use crate::args::numbers;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, Columns, Count};
use crate::process;

/// Check a history or a live cluster.
///
/// It compares what clients saw with what their levels promise.
///
/// The file has one JSON object per line: operations with `process`, `op`, `key`, `value`, `call`, `return`, `outcome`;
/// final states of replicas; a header. `bench --history` and the simulator write it, and anything else may. Operations
/// that name no level are held to linearizability. A file of transactions, as `bank --history` writes it, is held to
/// strict serializability.
///
/// Exit 0: every promise was kept. Exit 9: one was broken, and the operations that prove it are printed and drawn. Exit
/// 8: undecided, because the search for an order ended at --limit, or there was nothing to judge.
#[derive(Clone, Debug, Args)]
pub(crate) struct Check {
    /// The history.
    #[arg(value_name = "FILE", required_unless_present = "live")]
    file: Option<PathBuf>,

    /// The guarantee to check.
    #[arg(long, value_enum, value_name = "PROMISE", default_value_t)]
    hold_to: HoldTo,

    /// Home replicas of each key, for levels such as r2w1 [default: what the header says; else such levels promise
    /// nothing].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICAS_MAX)))]
    replicas: Option<u8>,

    /// States to visit for a key that needs a search, before it is undecided; each takes some hundred bytes.
    #[arg(long, value_name = "STATES", default_value_t = Limits::default().states)]
    limit: u64,

    /// The largest history that is read, such as 4GiB [default: an eighth of the memory that this process may use].
    #[arg(long, value_name = "SIZE", value_parser = numbers::size)]
    size_max: Option<ByteSize>,

    /// Check nothing: write a linearizable history of this many operations to FILE, which must not exist, to try the
    /// checker on.
    #[arg(
        long,
        value_name = "OPERATIONS",
        value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)),
        help_heading = "Samples"
    )]
    sample: Option<u64>,

    /// Keys of a sample.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        requires = "sample",
        value_parser = clap::value_parser!(u32).range(1..=1_000_000),
        help_heading = "Samples"
    )]
    keys: u32,

    /// Plant one stale read in a sample.
    #[arg(long, requires = "sample", help_heading = "Samples")]
    stale: bool,

    #[command(flatten)]
    probe: Live,
}

impl Check {
    /// The history's file. Empty with `--live`.
    fn file(&self) -> &Path {
        self.file.as_deref().unwrap_or(Path::new(""))
    }
}

/// Which promise decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
enum HoldTo {
    /// Each operation to its own level's promise, those without a level to linearizability.
    #[default]
    Levels,
    /// All operations to linearizability, whatever their level: shows what a level does not give.
    Linearizable,
}

/// How long each part computed, on one core; and by the clock on the wall, all together.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Seconds {
    read: f64,
    linearizability: f64,
    promises: f64,
    measures: f64,
    wall: f64,
}

/// The verdict on a history, in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum HistoryResult {
    Kept,
    Violation,
    Undecided,
    /// The simulator found a violation that no history can show.
    Beyond,
    /// The history had nothing to check.
    Empty,
}

impl HistoryResult {
    fn exit(self) -> Exit {
        match self {
            Self::Kept => Exit::Ok,
            Self::Violation => Exit::CheckFailed,
            Self::Undecided | Self::Beyond | Self::Empty => Exit::Undecided,
        }
    }
}

/// The results of all checks of a history.
#[derive(Debug)]
struct Examined {
    linearizability: Report,
    promises: Vec<Judged>,
    /// The reported violations that this command cannot check.
    beyond: Vec<String>,
    measures: Measures,
    seconds: Seconds,
}

/// The fields that `--output json` prints.
#[derive(Serialize)]
struct ReportFields<'a> {
    outcome: &'static str,
    exit: Exit,
    verdict: HistoryResult,
    file: &'a Path,
    held_to: HoldTo,
    operations: usize,
    keys: usize,
    linearizability: Explained<'a>,
    promises: Vec<CheckFields<'a>>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    beyond: &'a [String],
    #[serde(flatten)]
    measures: MeasuresFields<'a>,
    seconds: Seconds,
}

/// Runs the command.
///
/// # Errors
/// Exit 2 if the file cannot be read or is no history; [`CliError::Stdout`]. A broken promise is no error here: it is
/// the result, and exit 9.
pub(crate) fn run(command: &Check, globals: &Globals) -> Result<Exit, CliError> {
    if command.probe.live {
        return crate::with_runtime(live::run(command, globals));
    }
    if let Some(operations) = command.sample {
        sample::write(Sample { operations, keys: command.keys, stale: command.stale }, command.file())?;
        return Ok(Exit::Ok);
    }
    let begin = Instant::now();
    let (input, read) = timed(|| input::read(command.file(), command.size_max.map(|size| size.as_u64())));
    let history = match input? {
        Input::Operations(history) => history,
        Input::Transactions(history) => return transactions::judge(&history, globals.output),
    };
    let mut examined = examine(&history, command);
    examined.seconds.read = read;
    examined.seconds.wall = begin.elapsed().as_secs_f64();
    let verdict = examined.verdict();
    match globals.output {
        Output::Json => output::print_json(&examined.fields(&history, command, verdict))?,
        Output::Table | Output::Raw => output::print(examined.told(&history, command, verdict))?,
    }
    Ok(verdict.exit())
}

fn examine(history: &History, command: &Check) -> Examined {
    let scope = match command.hold_to {
        HoldTo::Levels => Scope::Promises,
        HoldTo::Linearizable => Scope::Everything,
    };
    let facts = Facts::of(history, command.replicas);
    let (linearizability, judged) = timed(|| {
        let limits = Limits { states: command.limit, ..Limits::default() };
        check_with(history, &limits, scope, &mut || true)
    });
    let (promises, others_judged) = timed(|| match command.hold_to {
        HoldTo::Levels => judge(history, &facts),
        HoldTo::Linearizable => Vec::new(),
    });
    let (measures, measured) = timed(|| Measures::of(history, &facts));
    let seconds =
        Seconds { linearizability: judged, promises: others_judged, measures: measured, ..Seconds::default() };
    let beyond = facts.beyond;
    Examined { linearizability, promises, beyond, measures, seconds }
}

impl Examined {
    fn verdict(&self) -> HistoryResult {
        let judged = self.linearizability.operations() > 0 || self.promises.iter().any(|check| check.judged > 0);
        let broken = self.promises.iter().any(|check| !check.violations.is_empty());
        match self.linearizability.overall() {
            _ if broken => HistoryResult::Violation,
            Overall::Violation => HistoryResult::Violation,
            Overall::Undecided => HistoryResult::Undecided,
            Overall::Linearizable if !self.beyond.is_empty() => HistoryResult::Beyond,
            Overall::Linearizable if judged => HistoryResult::Kept,
            Overall::Linearizable => HistoryResult::Empty,
        }
    }

    fn fields<'a>(&'a self, history: &'a History, command: &'a Check, verdict: HistoryResult) -> ReportFields<'a> {
        ReportFields {
            outcome: "ok",
            exit: verdict.exit(),
            verdict,
            file: command.file(),
            held_to: command.hold_to,
            operations: history.operations.len(),
            keys: history.names.key_count(),
            linearizability: self.linearizability.explain(history),
            promises: self.promises.iter().map(|check| CheckFields::of(check, history)).collect(),
            beyond: &self.beyond,
            measures: self.measures.fields(history),
            seconds: self.seconds,
        }
    }

    fn told(&self, history: &History, command: &Check, verdict: HistoryResult) -> String {
        let Seconds { read, linearizability, promises, measures, wall } = self.seconds;
        let (operations, keys) =
            (Count(history.operations.len() as u64, "operation"), Count(history.names.key_count() as u64, "key"));
        let mut sections = vec![format!(
            "{}: {operations} on {keys}\ncomputed: read {read:.2}s, linearizability {linearizability:.2}s, other \
             promises {promises:.2}s, measures {measures:.2}s; {wall:.2}s in all",
            command.file().display()
        )];
        if self.linearizability.operations() > 0 {
            sections.push(self.linearizability.explain(history).to_string());
        }
        if !self.promises.is_empty() {
            let mut table = Columns::new(&["check", "#judged", "#broken"]);
            for check in &self.promises {
                table.row([check.name.to_owned(), check.judged.to_string(), check.violations.len().to_string()]);
            }
            sections.push(table.to_string());
        }
        sections.extend(self.promises.iter().map(|judged| Findings { judged, history }.to_string()));
        sections.extend(self.measures.told(history));
        sections.push(self.conclusion(verdict, command.hold_to));
        let sections: Vec<&str> =
            sections.iter().map(|section| section.trim_end()).filter(|section| !section.is_empty()).collect();
        sections.join("\n\n")
    }

    fn conclusion(&self, verdict: HistoryResult, held_to: HoldTo) -> String {
        let words = match (verdict, held_to) {
            (HistoryResult::Kept, HoldTo::Levels) => "kept: every operation got what its level promises",
            (HistoryResult::Kept, HoldTo::Linearizable) => "kept: the history is linearizable",
            (HistoryResult::Violation, _) => "broken: see above",
            (HistoryResult::Undecided, _) => {
                "undecided: see above; where the search reached its limit, a larger --limit may help"
            }
            (HistoryResult::Beyond, _) => {
                "undecided: every operation got what its level promises, and yet something was broken"
            }
            (HistoryResult::Empty, _) => "undecided: the history has nothing to judge",
        };
        match self.beyond.as_slice() {
            [] => words.to_owned(),
            beyond => {
                format!(
                    "{words}\nnot judged, for no history shows it, but its recorder says that it was broken: {}",
                    beyond.join(", ")
                )
            }
        }
    }
}

/// Runs `work`, and also returns the processor time that it took, in seconds.
fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let before = process::time();
    let done = work();
    (done, process::time().saturating_sub(before).as_secs_f64())
}

#[cfg(test)]
mod tests;
