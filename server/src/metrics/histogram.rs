//! A lock-free histogram. The histogram of `prometheus_client` has a lock, which all requests of a node would share.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::{MetricType, TypedMetric};

/// A lock-free histogram. Clones share their counts.
#[derive(Clone, Debug)]
pub(crate) struct Histogram {
    /// Upper bounds, rising, each with its count.
    buckets: Arc<[(f64, AtomicU64)]>,
    sum: Counter<f64, AtomicU64>,
}

impl Histogram {
    pub(crate) fn new(bounds: impl IntoIterator<Item = f64>) -> Self {
        let buckets = bounds.into_iter().chain([f64::INFINITY]).map(|bound| (bound, 0.into())).collect();
        Self { buckets, sum: Counter::default() }
    }

    /// Returns the number of observed values, and their sum.
    pub(crate) fn total(&self) -> (u64, f64) {
        (self.buckets.iter().map(|(_, count)| count.load(Ordering::Relaxed)).sum(), self.sum.get())
    }

    /// Adds the values of one with the same bounds.
    pub(crate) fn add(&self, other: &Self) {
        for ((_, count), (_, more)) in self.buckets.iter().zip(&*other.buckets) {
            count.fetch_add(more.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.sum.inc_by(other.sum.get());
    }

    pub(crate) fn observe(&self, value: f64) {
        self.buckets[self.buckets.partition_point(|(bound, _)| *bound < value)].1.fetch_add(1, Ordering::Relaxed);
        self.sum.inc_by(value);
    }
}

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let buckets = Vec::from_iter(self.buckets.iter().map(|(bound, count)| (*bound, count.load(Ordering::Relaxed))));
        encoder.encode_histogram::<NoLabelSet>(self.sum.get(), buckets.iter().map(|it| it.1).sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::{Metric, Registry};

    fn text(metric: impl Metric) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("name", "help", metric);
        prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string takes it");
        text
    }

    #[test]
    fn it_is_scraped_like_that_of_the_library() {
        let ours = super::Histogram::new([1.0, 2.0]);
        let theirs = prometheus_client::metrics::histogram::Histogram::new([1.0, 2.0]);
        for value in [0.0, 1.0, 1.5, 2.0, 7.0] {
            ours.observe(value);
            theirs.observe(value);
        }
        assert_eq!(text(ours), text(theirs));
    }
}
