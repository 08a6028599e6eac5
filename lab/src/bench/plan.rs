//! The plan of a benchmark: what to measure.

use std::time::Duration;

use crate::level::Levels;
use crate::workload::Workload;

/// Decides when a worker begins each operation.
#[derive(Clone, Copy, Debug, PartialEq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Pace {
    /// An operation begins as soon as the worker's last one is over. Latencies never include waiting, and a stalled
    /// store gets fewer requests.
    Closed,
    /// An operation begins at its time in the worker's own random schedule. `rate` is in operations a second, for all
    /// workers together. Latency counts from the scheduled time, even if the worker is still busy then, so a stall
    /// shows in every operation that was due during it.
    Open { rate: f64 },
}

/// Decides which workers use which keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sharing {
    /// Every worker uses all keys.
    #[default]
    Shared,
    /// Each worker uses its own part of the keys, so that no two workers meet.
    Apart,
}

/// The plan of one measurement.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The operations that the workers run.
    pub workload: Workload,
    /// The level of the operations.
    pub level: Levels,
    /// How the workers share the keys.
    pub sharing: Sharing,
    /// How fast the workers send operations.
    pub pace: Pace,
    /// Operations that begin in this time at the start are verified but not counted.
    pub warm_up: Duration,
    /// The length of the period in which operations are counted.
    pub duration: Duration,
}
