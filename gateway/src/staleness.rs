//! The stale reads of all nodes, from their metrics, for `quorate top` and the console.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use crate::sample::Sample;

/// The sampled reads of one bucket at one weak level, since each node was started.
#[derive(Debug, Default, PartialEq, Serialize, ToSchema)]
pub struct StaleReads {
    /// The bucket.
    pub bucket: String,
    /// The level.
    pub level: String,
    /// Reads that missed no write.
    pub fresh: u64,
    /// Reads that missed a write which began before them.
    pub stale: u64,
    /// Reads that may be stale: some replica did not answer.
    pub unverified: u64,
    /// The mean time by which the stale reads were behind, in microseconds.
    pub behind_micros: Option<u64>,
}

/// Adds up the metrics of several nodes. Leaves out the buckets and levels of which no read was sampled.
pub(crate) fn stale_reads<'a>(metrics: impl Iterator<Item = &'a str>) -> Vec<StaleReads> {
    let mut sums = BTreeMap::<_, BTreeMap<_, f64>>::new();
    for line in metrics.flat_map(str::lines).filter(|line| line.starts_with("quorate_read")) {
        let Some(sample) = Sample::of(line) else { continue };
        let (Some(bucket), Some(level)) = (sample.label("bucket"), sample.label("level")) else { continue };
        let figure = sample.label("result").unwrap_or(sample.name);
        *sums.entry((bucket, level)).or_default().entry(figure).or_default() += sample.value;
    }
    let all = sums.into_iter().map(|((bucket, level), sums)| {
        let sum = |figure| sums.get(figure).copied().unwrap_or(0.0);
        let [fresh, stale, unverified] = ["fresh", "stale", "unverified"].map(|result| sum(result) as u64);
        let (seconds, timed) = (sum("quorate_read_staleness_seconds_sum"), sum("quorate_read_staleness_seconds_count"));
        let behind_micros = (timed > 0.0).then(|| (1e6 * seconds / timed) as u64);
        StaleReads { bucket: bucket.to_owned(), level: level.to_owned(), fresh, stale, unverified, behind_micros }
    });
    all.filter(|it| it.fresh + it.stale + it.unverified > 0).collect()
}
