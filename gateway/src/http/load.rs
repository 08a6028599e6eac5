//! Load statistics: a node's request counts and latencies at each level, parsed from its metrics.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use crate::sample::Sample;

/// The requests of one level since the node was started.
#[derive(Debug, Default, PartialEq, Serialize, ToSchema)]
pub(super) struct Load {
    /// How many ended `ok`, `conflict`, `not_applied` or `unknown`.
    outcomes: BTreeMap<String, u64>,
    /// For some times in seconds, and `+Inf`: how many took no longer.
    within: BTreeMap<String, u64>,
}

pub(super) fn by_level(metrics: &str) -> BTreeMap<String, Load> {
    let mut levels = BTreeMap::<String, Load>::new();
    for ([level, outcome, bound], count) in metrics.lines().filter_map(sample) {
        let load = levels.entry(level).or_default();
        if bound == "+Inf" {
            *load.outcomes.entry(outcome).or_default() += count;
        }
        *load.within.entry(bound).or_default() += count;
    }
    levels
}

fn sample(line: &str) -> Option<([String; 3], u64)> {
    let sample = Sample::of(line).filter(|sample| sample.name == "quorate_request_duration_seconds_bucket")?;
    let label = |name| sample.label(name).map(str::to_owned);
    Some(([label("level")?, label("outcome")?, label("le")?], sample.value as u64))
}
