//! What to measure.

use std::time::Duration;

use crate::level::Levels;
use crate::workload::Workload;

/// When an operation begins.
#[derive(Clone, Copy, Debug, PartialEq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Pace {
    /// As soon as the worker's last one is over: latencies never include waiting, and a stalled store is asked less.
    Closed,
    /// At its time in the worker's own random schedule; `rate` is in operations a second, all workers together. Latency
    /// counts from that time, also when the worker is still busy then: a stall is seen by everybody who would have
    /// come.
    Open { rate: f64 },
}

/// Who works on which keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sharing {
    /// Everybody on all of them.
    #[default]
    Shared,
    /// Each worker on its own part of them, so that no two meet.
    Apart,
}

/// One measurement.
#[derive(Clone, Debug)]
pub struct Plan {
    /// What the workers do.
    pub workload: Workload,
    /// At which level.
    pub level: Levels,
    /// Who works on which keys.
    pub sharing: Sharing,
    /// How fast.
    pub pace: Pace,
    /// Operations that begin in this time at the start are verified but not counted.
    pub warm_up: Duration,
    /// How long it is counted.
    pub duration: Duration,
}
