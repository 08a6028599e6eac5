//! Metrics of the Redis gateway.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use super::series::SeriesCache;
use crate::metrics::histogram::Histogram;

/// The bounds of the histogram buckets, in seconds: from a short script to the longest wait for a lock.
const BOUNDS: [f64; 11] = [0.000_1, 0.000_5, 0.002_5, 0.01, 0.05, 0.1, 0.25, 1.0, 2.5, 5.0, 30.0];

type Labelled = Family<[(&'static str, &'static str); 1], Counter>;

/// The metrics of the Redis gateway.
#[derive(Debug)]
pub struct RedisMetrics {
    commands: Labelled,
    command_series: SeriesCache<&'static str, Counter>,
    errors: Labelled,
    retries: Labelled,
    lock_waits: Histogram,
    scripts: Histogram,
    redelivered: Counter,
}

impl RedisMetrics {
    pub(super) fn new() -> Self {
        // A family without a series would be missing from the page.
        let starting = |label, values: &[&'static str]| {
            let family = Labelled::default();
            values.iter().for_each(|value| drop(family.get_or_create(&[(label, *value)])));
            family
        };
        Self {
            commands: starting("command", &["get", "set"]),
            command_series: SeriesCache::new(),
            errors: starting("error", &["ERR", "CONFLICT", "NOPERM", "OVERLOADED", "UNAVAILABLE", "UNKNOWN"]),
            retries: starting("cause", &["conflict", "held", "refused", "stale"]),
            lock_waits: Histogram::new(BOUNDS),
            scripts: Histogram::new(BOUNDS),
            redelivered: Counter::default(),
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let r = registry.sub_registry_with_prefix("redis");
        r.register("commands", "Commands that Redis clients have sent", self.commands.clone());
        r.register("errors", "Errors that Redis clients have got, by their class", self.errors.clone());
        r.register("retries", "Times that Redis commands ran again, with nothing applied", self.retries.clone());
        r.register("lock_wait_seconds", "Waits of Redis commands for an advisory lock", self.lock_waits.clone());
        r.register("script_seconds", "Time of each run of a script, without its commit", self.scripts.clone());
        r.register("redelivered", "Entries that went back to their list, unacknowledged", self.redelivered.clone());
    }

    /// A client has sent a command.
    pub fn command(&self, name: &'static str) {
        let find = || self.commands.get_or_create_owned(&[("command", name)]);
        self.command_series.record(&name, find, |count| _ = count.inc());
    }

    /// A client has got an error.
    pub fn error(&self, class: &'static str) {
        self.errors.get_or_create(&[("error", class)]).inc();
    }

    /// A command, or a group of transactions, runs again.
    pub fn retry(&self, cause: &'static str) {
        self.retries.get_or_create(&[("cause", cause)]).inc();
    }

    /// A command has waited for a lock.
    pub fn lock_wait(&self, took: Duration) {
        self.lock_waits.observe(took.as_secs_f64());
    }

    /// Records the duration of a script that has run.
    pub fn script(&self, took: Duration) {
        self.scripts.observe(took.as_secs_f64());
    }

    /// Counts an entry that has gone back to its list.
    pub fn redelivery(&self) {
        self.redelivered.inc();
    }
}
