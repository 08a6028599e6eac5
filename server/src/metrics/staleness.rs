//! The metrics of stale reads, by bucket and level. They count the sample of weak reads that asks all replicas.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use quorate_node::env::Freshness;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::{BucketId, Level};

use super::histogram::Histogram;

const BOUNDS: [f64; 10] = [0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 60.0];
const RESULTS: [&str; 3] = ["fresh", "stale", "unverified"];

/// The reads of each result, and how far the stale ones were behind.
type Series = ([u64; RESULTS.len()], Histogram);

#[derive(Debug, Default)]
pub(crate) struct StalenessMetrics(Mutex<BTreeMap<(BucketId, String), Series>>);

impl StalenessMetrics {
    pub(crate) fn count(&self, bucket: BucketId, level: Level, freshness: Freshness) {
        let mut all = self.0.lock();
        let (reads, behind) = all.entry((bucket, level.to_string())).or_insert_with(empty);
        match freshness {
            Freshness::Fresh => reads[0] += 1,
            Freshness::Stale(behind_ms) => {
                reads[1] += 1;
                behind_ms.into_iter().for_each(|ms| behind.observe(ms as f64 / 1e3));
            }
            Freshness::Unverified => reads[2] += 1,
        }
    }

    /// Renders these metrics in Prometheus' text format, without the last line.
    pub(crate) fn render(&self, layout: &Layout) -> String {
        let reads = Family::<_, Counter>::default();
        let behind = Family::<_, Histogram>::new_with_constructor(|| Histogram::new(BOUNDS));
        let mut all = self.0.lock();
        // A rate misses the first count of a series that begins with it.
        for bucket in layout.buckets().keys() {
            all.entry((*bucket, Level::One.to_string())).or_insert_with(empty);
        }
        all.retain(|(bucket, level), (counts, histogram)| {
            let Some(bucket) = layout.buckets().get(bucket) else { return false };
            let labels = vec![("bucket", bucket.name.to_string()), ("level", level.clone())];
            behind.get_or_create(&labels).add(histogram);
            for (result, count) in RESULTS.into_iter().zip(*counts) {
                reads.get_or_create(&[&labels[..], &[("result", result.into())]].concat()).inc_by(count);
            }
            true
        });
        drop(all);
        let (mut text, mut registry) = (String::new(), Registry::with_prefix("quorate"));
        let about = "Sampled weak reads: fresh, stale, or unverified because some replica did not answer";
        registry.register("reads_compared", about, reads);
        let about = "Seconds since the first write that a stale read of the sample missed had begun";
        registry.register("read_staleness_seconds", about, behind);
        encode_registry(&mut text, &registry).expect("writing to a string does not fail");
        text
    }
}

fn empty() -> Series {
    (Default::default(), Histogram::new(BOUNDS))
}
