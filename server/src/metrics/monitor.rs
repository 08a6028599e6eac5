//! The metrics of the slow log, of tracing, of reloads and of the audit log, and those of requests by bucket.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_protocol::BucketId;
use quorate_protocol::membership::layout::Layout;

use super::histogram::Histogram;
use super::labels::{Ended, OpLabel};
use crate::monitor::Answered;

const BOUNDS: [f64; 8] = [0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0];

/// The times of one kind of request in one bucket, and its outcomes.
type Series = (Histogram, [Counter; 4]);

#[derive(Debug, Default)]
pub(crate) struct MonitorMetrics {
    pub(crate) slow: Counter,
    pub(crate) spans_sent: Counter,
    pub(crate) spans_dropped: Counter,
    pub(crate) reload_refused: Gauge,
    pub(crate) audit_lines_dropped: Counter,
    by_keyspace: RwLock<BTreeMap<(BucketId, &'static str), Series>>,
}

impl MonitorMetrics {
    pub(crate) fn count_by_bucket(&self, answered: &Answered<'_>) {
        let count = |(times, outcomes): &Series| {
            times.observe(answered.micros as f64 / 1e6);
            outcomes[Ended::of(answered.ending) as usize].inc();
        };
        let labels = (answered.detail.keyspace, OpLabel(answered.op).name());
        if self.by_keyspace.read().get(&labels).map(count).is_none() {
            count(
                self.by_keyspace.write().entry(labels).or_insert_with(|| (Histogram::new(BOUNDS), Default::default())),
            );
        }
    }

    /// Renders these metrics in Prometheus' text format, without the last line.
    pub(crate) fn render(&self, layout: &Layout, by_bucket: bool) -> String {
        let (requests, times) =
            (Family::<_, Counter>::default(), Family::<_, Histogram>::new_with_constructor(|| Histogram::new(BOUNDS)));
        self.by_keyspace.write().retain(|(keyspace, op), (histogram, outcomes)| {
            let Some(bucket) = layout.bucket_in(*keyspace).filter(|_| by_bucket && !layout.is_retired(*keyspace))
            else {
                return false;
            };
            let labels = vec![("bucket", bucket.name.to_string()), ("op", op.to_string())];
            times.get_or_create(&labels).add(histogram);
            for ended in [Ended::Ok, Ended::Conflict, Ended::NotApplied, Ended::Unknown] {
                let labels = [&labels[..], &[("outcome", ended.name().into())]].concat();
                requests.get_or_create(&labels).inc_by(outcomes[ended as usize].get());
            }
            true
        });
        let (mut text, mut registry) = (String::new(), Registry::with_prefix("quorate"));
        registry.register("requests_slow", "Requests and Redis commands that entered the slow log", self.slow.clone());
        registry.register("spans_sent", "Spans that the collector has taken", self.spans_sent.clone());
        registry.register(
            "spans_dropped",
            "Spans that were lost because the collector was down or slow, or has refused them",
            self.spans_dropped.clone(),
        );
        registry.register(
            "reload_refused",
            "1 if the last reload has found an error in the configuration, with which the node would not start",
            self.reload_refused.clone(),
        );
        registry.register(
            "audit_lines_dropped",
            "Lines that the audit file has not taken, or not in time",
            self.audit_lines_dropped.clone(),
        );
        registry.register("bucket_requests", "Requests by bucket; a transaction counts for one of its keys", requests);
        registry.register("bucket_request_duration_seconds", "Time of requests by bucket", times);
        encode_registry(&mut text, &registry).expect("writing to a string does not fail");
        text
    }
}
