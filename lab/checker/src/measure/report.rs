//! The types that make up `report.json`.
//!
//! `docs/lab/report-format.md` says what each member means, in which unit, and when it is null; the names are the same.
//! No member is left out of a written report, so a reader may rely on every member being there.
//!
//! Times are [`Nanos`]: a name that ends in `begin_ns`, `end_ns` or `at_ns` is a moment on the clock of its level's
//! history, any other a duration.
#![expect(missing_docs, reason = "docs/lab/report-format.md says what each member means")]

use serde::{Deserialize, Serialize};

use crate::history::{Kind, Nanos, Outcome};
use crate::verdict::Overall;

/// The version of the report format that is written.
pub const FORMAT: u32 = 1;

/// The whole report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub format: u32,
    pub version: String,
    pub run: Run,
    pub verdict: Grade,
    pub exit: u8,
    pub levels: Vec<Level>,
    pub ratios: Vec<Ratio>,
}

/// The settings of the run, which are the same for every level.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub seed: String,
    pub seconds: f64,
    pub nodes: u32,
    pub replicas: u8,
    pub clients: u32,
    pub keys: u64,
    pub rate: Option<f64>,
    pub mix: String,
    pub cluster: Option<String>,
    pub started: Option<String>,
    pub levels: Vec<String>,
    pub faults: Vec<PlannedFault>,
}

/// A fault of the schedule. Seconds count from the begin of the window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedFault {
    pub kind: String,
    pub target: String,
    pub from_s: f64,
    pub until_s: f64,
}

/// A level, or the whole report, in a word: from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Grade {
    Kept,
    Undecided,
    Invalid,
    Violation,
}

impl Grade {
    /// The exit code of a run: 0, 8, 1, 9.
    pub fn exit(self) -> u8 {
        match self {
            Self::Kept => 0,
            Self::Undecided => 8,
            Self::Invalid => 1,
            Self::Violation => 9,
        }
    }
}

/// All measurements of one level.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Level {
    pub name: String,
    pub slug: String,
    pub read: String,
    pub write: String,
    pub session: bool,
    pub history: String,
    pub verdict: Grade,
    pub invalid: Vec<String>,
    pub window: Window,
    pub faults: Vec<Fault>,
    pub promise: Promise,
    pub linearizability: Linearizability,
    pub staleness: Staleness,
    pub gamma: Gamma,
    pub freshness: Freshness,
    pub sessions: Sessions,
    pub lost_updates: Rate,
    pub lost_writes: Rate,
    #[serde(default)]
    pub failed_to_replace: Rate,
    /// The rate of reads that missed a write which happened before them.
    pub missed_causes: Rate,
    /// The rate of the reads at `within:T` between faults that one replica answered alone.
    pub answered_alone: Rate,
    pub siblings: Siblings,
    pub conflicts: Rate,
    pub operations: Operations,
    pub availability: Availability,
    pub latency: Latency,
    #[serde(default)]
    pub regions: Vec<Region>,
    pub cost: Cost,
    pub counter_examples: Vec<CounterExample>,
}

/// The measurements for the clients of one region.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Region {
    pub name: String,
    pub copies: u8,
    pub clients: Vec<u64>,
    pub round_trips_ns: Vec<Nanos>,
    pub latency: Latency,
    pub staleness: Staleness,
    pub operations: Operations,
    pub predicted: RegionPrediction,
}

/// The results that distance and cuts alone would have given a region's clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RegionPrediction {
    pub read_ns: Option<Nanos>,
    pub write_ns: Option<Nanos>,
    pub stale_percent: Option<f64>,
    pub ok_percent: Option<f64>,
}

/// An interval on a history's clock. An operation that is due exactly at the end is outside the interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub begin_ns: Nanos,
    pub end_ns: Nanos,
}

/// A fault as it was actually injected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    pub kind: String,
    pub target: String,
    pub begin_ns: Option<Nanos>,
    pub end_ns: Option<Nanos>,
    pub took_effect: bool,
    pub effect: Option<String>,
}

/// A level's own promise in a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PromiseVerdict {
    Kept,
    Violation,
    Undecided,
    Empty,
}

/// The verdict on a level's own promise.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Promise {
    pub verdict: PromiseVerdict,
    pub promised: Vec<String>,
    pub checks: Vec<Check>,
    pub words: Vec<String>,
}

impl Promise {
    /// Whether the level promises linearizability. If not, a run without a violation does not make it linearizable.
    pub fn is_linearizable(&self) -> bool {
        self.promised.iter().any(|promise| promise == "linearizable")
    }
}

/// One check of a promise.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Check {
    pub check: String,
    pub judged: u64,
    pub violations: u64,
}

/// The verdict on a level's linearizability.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Linearizability {
    pub verdict: Overall,
    pub operations: u64,
    pub keys: Keys,
    pub words: Option<String>,
}

/// The numbers of keys, by their linearizability verdict.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Keys {
    pub total: u64,
    pub linearizable: u64,
    pub violated: u64,
    pub undecided: u64,
}

/// A count of occurrences among a number of cases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rate {
    pub judged: u64,
    pub count: u64,
    pub percent: Option<f64>,
}

/// The quantiles of a series: each is a value that occurred, or `None` if the series is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quantiles {
    pub p50: Option<u64>,
    pub p99: Option<u64>,
    pub max: Option<u64>,
}

/// How stale the reads were.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Staleness {
    pub reads: Rate,
    pub unjudged: u64,
    pub age_ns: Quantiles,
    pub versions: Quantiles,
}

/// How far from linearizable keys were.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Gamma {
    pub keys: u64,
    pub measured: u64,
    pub never: u64,
    pub unmeasured: u64,
    pub above_zero: u64,
    pub ns: Quantiles,
}

/// P(fresh | t after the last acknowledgement).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Freshness {
    pub measured: Vec<Step>,
    pub predicted: Option<Predicted>,
}

/// Reads by the time since the last acknowledgement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    pub from_ns: Nanos,
    pub within_ns: Option<Nanos>,
    pub reads: u64,
    pub fresh: u64,
    pub percent: f64,
    pub low_percent: f64,
    pub high_percent: f64,
    pub predicted_percent: Option<f64>,
}

/// A predicted staleness curve, and the inputs of the prediction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Predicted {
    pub n: u8,
    pub r: u8,
    pub w: u8,
    pub trials: u64,
    pub delays: Delays,
    pub points: Vec<Point>,
}

/// One-way delays.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delays {
    pub write: Delay,
    pub ack: Delay,
    pub read: Delay,
    pub reply: Delay,
}

/// One kind of delay.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delay {
    pub samples: u64,
    pub p50_ns: Option<Nanos>,
    pub p99_ns: Option<Nanos>,
    pub max_ns: Option<Nanos>,
}

/// A point of a curve.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub t_ns: Nanos,
    pub percent: f64,
}

/// Session guarantees, whether promised or not.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sessions {
    pub read_your_writes: Rate,
    pub monotonic_reads: Rate,
}

/// How many siblings were made, and how many reads returned siblings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Siblings {
    pub made: u64,
    pub reads: Rate,
    pub most: u64,
}

/// The outcomes of operations, by kind of operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operations {
    pub all: Outcomes,
    pub read: Outcomes,
    pub write: Outcomes,
    pub cas: Outcomes,
}

/// How operations ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outcomes {
    pub total: u64,
    pub ok: u64,
    pub refused: u64,
    pub unknown: u64,
    pub ok_percent: Option<f64>,
    pub refused_percent: Option<f64>,
    pub unknown_percent: Option<f64>,
    pub ok_per_second: f64,
}

/// Outcomes over time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Availability {
    pub bucket_ns: Nanos,
    pub buckets: Vec<Bucket>,
    pub longest_gap: Gap,
    pub longest_wait_ns: Quantiles,
}

/// The operations that were due in an interval.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bucket {
    pub begin_ns: Nanos,
    pub end_ns: Nanos,
    pub ok: u64,
    pub refused: u64,
    pub unknown: u64,
}

/// An interval in which no operation was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub begin_ns: Nanos,
    pub end_ns: Nanos,
    pub ns: Nanos,
}

/// How long operations took, by kind of operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    pub all: Series,
    pub read: Series,
    pub write: Series,
    pub cas: Series,
}

/// How long operations took.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Series {
    pub count: u64,
    pub p50_ns: Option<Nanos>,
    pub p99_ns: Option<Nanos>,
    pub p999_ns: Option<Nanos>,
    pub max_ns: Option<Nanos>,
    pub histogram: Vec<Bar>,
}

/// One bar of a histogram.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bar {
    pub from_ns: Nanos,
    pub within_ns: Nanos,
    pub count: u64,
}

/// The cost of the operations to the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cost {
    pub messages: Option<u64>,
    pub fsyncs: Option<u64>,
    pub messages_per_operation: Option<f64>,
    pub fsyncs_per_operation: Option<f64>,
}

/// The property that a counter-example breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Breaks {
    Promise,
    Linearizability,
}

/// A few operations that prove a violation, and the operations around them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CounterExample {
    pub id: String,
    pub breaks: Breaks,
    pub rule: String,
    pub key: String,
    pub words: String,
    pub begin_ns: Nanos,
    pub end_ns: Nanos,
    pub first_at_ns: Nanos,
    pub lanes: Vec<Lane>,
    pub operations: Vec<Operation>,
    pub arrows: Vec<Arrow>,
    pub left_out: u64,
}

/// The row of one client in a counter-example.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Lane {
    pub process: u64,
    pub label: String,
}

/// Why an operation is listed in a counter-example.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Proof,
    Context,
}

/// An operation of a counter-example.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    pub at: usize,
    pub process: u64,
    pub kind: Kind,
    pub key: String,
    pub level: Option<String>,
    pub node: Option<String>,
    pub value: Option<Vec<String>>,
    pub expect: Option<Vec<String>>,
    pub observed: Option<Vec<String>>,
    pub begin_ns: Nanos,
    pub end_ns: Option<Nanos>,
    pub outcome: Outcome,
    pub role: Role,
}

/// How two operations of a counter-example are related.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ArrowKind {
    Missed,
    Saw,
    Replaced,
}

/// An arrow from one listed operation to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrow {
    pub from: usize,
    pub to: usize,
    pub kind: ArrowKind,
}

/// One level's numbers divided by another's.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ratio {
    pub level: String,
    pub against: String,
    pub p50: Option<f64>,
    pub p99: Option<f64>,
    pub p999: Option<f64>,
    pub ok_per_second: Option<f64>,
    pub messages: Option<f64>,
    pub fsyncs: Option<f64>,
}
