//! The probe's metrics. Every series exists from the start, so that alerts can compare it with 0.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use quorate_checker::staleness::BOUNDS;
use quorate_lab::level::Levels;

use super::ROUND_MAX;

type Labels = Vec<(&'static str, String)>;

/// The metrics of all levels.
pub(super) struct Metrics {
    rounds: Family<Labels, Counter>,
    operations: Family<Labels, Counter>,
    reads: Family<Labels, Counter>,
    stale: Family<Labels, Counter>,
    staleness: Family<Labels, Histogram>,
}

/// The series of one level.
pub(super) struct Series {
    pub(super) kept: Counter,
    pub(super) broken: Counter,
    pub(super) undecided: Counter,
    pub(super) ok: Counter,
    pub(super) not_applied: Counter,
    pub(super) unknown: Counter,
    pub(super) reads: Counter,
    pub(super) stale: Counter,
    pub(super) staleness: Histogram,
}

impl Metrics {
    pub(super) fn new() -> Self {
        let [rounds, operations, reads, stale] = std::array::from_fn(|_| Family::default());
        let histogram: fn() -> Histogram = || {
            let short = [0].into_iter().chain(BOUNDS).map(Duration::from_nanos);
            let long = [Duration::from_secs(30), Duration::from_secs(100), ROUND_MAX];
            Histogram::new(short.chain(long).map(|bound| bound.as_secs_f64()))
        };
        Self { rounds, operations, reads, stale, staleness: Family::new_with_constructor(histogram) }
    }

    pub(super) fn series(&self, level: Levels) -> Series {
        let labels = vec![("level", level.to_string())];
        let with = |name, value: &str| [labels.clone(), vec![(name, value.to_owned())]].concat();
        let [kept, broken, undecided] =
            ["kept", "violation", "undecided"].map(|it| self.rounds.get_or_create_owned(&with("verdict", it)));
        let [ok, not_applied, unknown] =
            ["ok", "not_applied", "unknown"].map(|it| self.operations.get_or_create_owned(&with("outcome", it)));
        let [reads, stale] = [&self.reads, &self.stale].map(|family| family.get_or_create_owned(&labels));
        let staleness = self.staleness.get_or_create_owned(&labels);
        Series { kept, broken, undecided, ok, not_applied, unknown, reads, stale, staleness }
    }

    pub(super) fn registry(self) -> Registry {
        let mut registry = Registry::with_prefix("quorate_probe");
        registry.register("rounds", "Rounds of the probe, by the verdict on their history", self.rounds);
        registry.register("operations", "Operations of the probe; a cas conflict is not applied", self.operations);
        registry.register("reads", "Reads that were judged, and began after an acknowledged write", self.reads);
        registry.register("stale_reads", "Judged reads that missed a newer acknowledged write", self.stale);
        let help = "Seconds since the first write that a judged read missed was acknowledged; 0 if it was fresh";
        registry.register("staleness_seconds", help, self.staleness);
        registry
    }
}
