//! The measurements of a run at one level, as data: the content of `report.json`.
//!
//! **Promise.** Every number comes from the history, or is an argument in [`Subject`] because no history shows it
//! (faults, delays, messages). This module checks nothing itself: it asks the other checkers, and puts their answers
//! into one form. `docs/lab/report-format.md` describes that form.
//!
//! - *Measured* are the operations that were due in the window: not the loading of the keys, nor the last reads. The
//!   checkers see them all, for a read may show what was loaded.
//! - *The verdict* is on the level's own promise, and the same as that of `quorate check` on the same history. The
//!   distance from linearizability is measured too, but does not affect the verdict.
//! - *A run that did not go as planned* (a fault that never took effect, too few operations acknowledged) is invalid,
//!   and says why.
//!
//! **Not here**: how to run anything, and how to draw the results.

mod excerpt;
mod freshness;
mod latency;
pub mod numbers;
mod outcomes;
mod promise;
mod ratios;
mod regions;
pub mod report;
mod siblings;
mod unreplaced;
mod updates;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use self::promise::Judgement;
use self::report::{Cost, Fault, Grade, Level, Report, Run, Window};
use crate::gamma::{self, Score};
use crate::history::{History, Nanos, Operation};
use crate::level::Access;
use crate::prediction::Delays;
pub use crate::prediction::regions::Site;
use crate::promises::Facts;
use crate::staleness::Staleness;
use crate::verdict::Limits;

/// The maximum number of counter-examples in a report.
pub const COUNTER_EXAMPLES_MAX: usize = 5;
/// The maximum number of operations that are listed for one counter-example.
pub const LISTED_MAX: usize = 60;

/// The name of a level, as the user asks for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LevelName {
    /// The level of reads, without `+session`.
    pub read: String,
    /// The level of writes, without `+session`.
    pub write: String,
    /// Whether each client has a session.
    pub session: bool,
}

impl LevelName {
    /// The name as part of a file name or an anchor.
    pub fn slug(&self) -> String {
        self.to_string().replace('/', "+").replace("within:", "within-")
    }

    /// The name of the history's file.
    pub fn history(&self) -> String {
        format!("history-{}.jsonl", self.slug())
    }
}

impl fmt::Display for LevelName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { read, write, session } = self;
        f.write_str(read)?;
        if read != write {
            write!(f, "/{write}")?;
        }
        if *session { f.write_str("+session") } else { Ok(()) }
    }
}

/// The facts about a run that its history does not record.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The level that is measured.
    pub level: LevelName,
    /// The measured interval, on the history's clock. Its end is not before its beginning.
    pub window: Window,
    /// Home replicas of each key, at most [`crate::promises::REPLICAS_MAX`].
    pub replicas: u8,
    /// The outcomes of the planned faults.
    pub faults: Vec<Fault>,
    /// The regions, if the cluster has any.
    pub regions: Vec<Site>,
    /// The message delays on which the prediction is based.
    pub delays: Delays,
    /// Seed of the prediction.
    pub seed: u64,
    /// Messages between nodes within the window, if they were counted.
    pub messages: Option<u64>,
    /// Fsyncs of all nodes within the window, if they were counted.
    pub fsyncs: Option<u64>,
    /// The minimum number of operations that must be answered in the window, or the run is invalid.
    pub ok_min: u64,
    /// Further reasons why the run is invalid, as sentences.
    pub invalid: Vec<String>,
    /// The search limits for checking keys for linearizability at levels that did not promise it.
    pub limits: Limits,
}

/// Returns how many of a history's read-modify-writes have lost another client's update.
pub fn lost_updates(history: &History) -> report::Rate {
    updates::lost(Measured { history, window: Window { begin_ns: 0, end_ns: Nanos::MAX }, clients: None })
}

/// The operations that are measured.
#[derive(Clone, Copy)]
struct Measured<'a> {
    history: &'a History,
    window: Window,
    /// If given, only the operations of these processes are measured.
    clients: Option<&'a BTreeSet<u64>>,
}

impl<'a> Measured<'a> {
    /// Returns the time at which an operation was due to begin.
    fn due(operation: &Operation) -> Nanos {
        let due = operation.detail.as_deref().and_then(|detail| detail.due);
        due.map_or(operation.call, |due| due.min(operation.call))
    }

    fn has(self, index: usize) -> bool {
        let operation = &self.history.operations[index];
        (self.window.begin_ns..self.window.end_ns).contains(&Self::due(operation))
            && self.clients.is_none_or(|clients| clients.contains(&operation.process))
    }

    fn operations(self) -> impl Iterator<Item = &'a Operation> {
        (0..self.history.operations.len())
            .filter(move |index| self.has(*index))
            .map(move |index| &self.history.operations[index])
    }
}

/// Measures a history.
///
/// # Panics
/// The subject's window or number of replicas is out of bounds.
pub fn measure(history: &History, subject: &Subject) -> Level {
    let Subject { level, window, replicas, .. } = subject;
    assert!(window.begin_ns <= window.end_ns, "a window ends after it begins");
    let facts = Facts::of(history, Some(*replicas));
    let measured = Measured { history, window: *window, clients: None };
    let reads = freshness::Reads::of(measured);
    let judgement = Judgement::of(history, &facts, subject, &reads.stale);
    let operations = outcomes::operations(measured);
    let cost = cost(subject, operations.all.ok);
    let invalid = invalid(subject, operations.all.ok);
    let promise = judgement.promise(history, &facts, level, *replicas);
    Level {
        name: level.to_string(),
        slug: level.slug(),
        read: level.read.clone(),
        write: level.write.clone(),
        session: level.session,
        history: level.history(),
        verdict: promise::verdict(promise.verdict, &invalid),
        invalid,
        window: *window,
        faults: subject.faults.clone(),
        promise,
        linearizability: judgement.linearizability(history),
        staleness: reads.staleness(),
        gamma: gamma(history),
        freshness: reads.freshness(subject),
        sessions: facts.allowing(history, |allow| freshness::sessions(measured, allow)),
        lost_updates: updates::lost(measured),
        lost_writes: judgement.lost_writes(),
        failed_to_replace: unreplaced::of(measured),
        missed_causes: missed_causes(measured, &facts),
        answered_alone: regions::answered_alone(measured, subject),
        siblings: siblings::of(measured),
        conflicts: outcomes::conflicts(measured),
        availability: outcomes::availability(measured),
        latency: latency::of(measured.operations()),
        regions: regions::of(measured, subject),
        operations,
        cost,
        counter_examples: excerpt::counter_examples(history, &level.slug(), &judgement, &reads.stale),
    }
}

/// Builds a whole report from its levels, in the order in which they ran.
pub fn report(version: &str, run: Run, levels: Vec<Level>) -> Report {
    let verdict = levels.iter().map(|level| level.verdict).max().unwrap_or(Grade::Kept);
    let ratios = ratios::of(&levels);
    Report { format: report::FORMAT, version: version.to_owned(), run, verdict, exit: verdict.exit(), levels, ratios }
}

/// The stale reads by their operation index, including those outside the window.
type Stale = BTreeMap<usize, Staleness>;

fn invalid(subject: &Subject, ok: u64) -> Vec<String> {
    let idle = subject.faults.iter().filter(|fault| !fault.took_effect);
    let mut invalid: Vec<String> =
        idle.map(|fault| format!("the fault {} {} never took effect", fault.kind, fault.target)).collect();
    if ok < subject.ok_min {
        invalid.push(format!("{ok} operations were acknowledged, fewer than {}", subject.ok_min));
    }
    invalid.extend(subject.invalid.iter().cloned());
    invalid
}

/// Returns the rate of reads that missed a write which happened before them, whether or not their level forbids that.
fn missed_causes(measured: Measured<'_>, facts: &Facts) -> report::Rate {
    let history = measured.history;
    let found = facts.allowing(history, |allow| crate::causal_order::check(history, &|_| true, allow));
    let count = found.violations.iter().filter(|it| it.missed.is_some_and(|(read, _)| measured.has(read))).count();
    report::Rate::of(
        count as u64,
        found.judged.min(regions::answered(measured, Access::Read).count() as u64).max(count as u64),
    )
}

fn cost(subject: &Subject, ok: u64) -> Cost {
    let each = |count: Option<u64>| count.and_then(|count| numbers::quotient(count, ok));
    Cost {
        messages: subject.messages,
        fsyncs: subject.fsyncs,
        messages_per_operation: each(subject.messages),
        fsyncs_per_operation: each(subject.fsyncs),
    }
}

fn gamma(history: &History) -> report::Gamma {
    let (mut widths, mut never, mut unmeasured) = (Vec::new(), 0, 0);
    for score in gamma::check(history) {
        match score {
            Score::Widen(by) => widths.push(by),
            Score::Never => never += 1,
            Score::Unmeasured => unmeasured += 1,
        }
    }
    let measured = widths.len() as u64;
    report::Gamma {
        keys: measured + never + unmeasured,
        measured,
        never,
        unmeasured,
        above_zero: widths.iter().filter(|by| **by > 0).count() as u64,
        ns: numbers::quantiles(&mut widths),
    }
}
