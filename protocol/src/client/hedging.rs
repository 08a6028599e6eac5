//! Hedged requests: a client asks a second coordinator as soon as the first has stalled.
//!
//! **Rules.** The client checks an unanswered attempt once per interval. That follows the node's [`Latency`].
//! - *If the node has answered another operation meanwhile*: it works. Wait.
//! - *Otherwise*: probe it, with a call that needs neither its disk nor its peers.
//! - *If the probe has no answer at the next check*: the node is [`Verdict::Silent`]. Hedge.
//! - *If it answers probes but no operation for four checks*: it is [`Verdict::Stuck`]. Hedge, except an eventual
//!   write: that has begun, and a slow sync must not make it apply twice.
//! - Each hedge comes out of a [`HedgeBudget`]. Without one, the operation waits for the attempt time-out.
//!
//! The client counts checks, not time: after a pause of its own it has not yet read the answers. A hedge is an ordinary
//! [retry](super::retry), so a wrong verdict breaks no promise.
//!
//! Sources: Dean and Barroso, *The Tail at Scale* (2013); RFC 6298 for the estimate.

use crate::api::message::{WriteContext, WriteRequest};
use crate::{Body, Level, Tick};

/// The shortest interval, in microseconds. A healthy process may wait about this long for a core.
const INTERVAL_MIN: u64 = 10_000;

/// The interval for a node that has not answered yet, in microseconds.
const INTERVAL_FIRST: u64 = 24_000;

/// The interval for a node that has not answered yet, for operations that wait for another region, in microseconds.
const INTERVAL_FIRST_FAR: u64 = 240_000;

/// Checks in a row after which a node counts as stuck.
const STUCK_AFTER: u8 = 4;

/// Operations that earn one hedge.
const OPERATIONS_PER_HEDGE: u32 = 10;

/// The number of hedges in a new budget, and the most that a budget saves up. A stall hits all operations in flight at
/// once.
const HEDGES_FIRST: u32 = 10;
const HEDGES_MAX: u32 = 250;

/// The transfer of a larger value may take longer than an interval.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// Whether an early retry helps a write in a bucket with this level. A write at `all` needs the stalled node in any
/// case. The retry of a blind eventual delete fails unless the delete is announced.
#[must_use]
pub fn gains_from_hedge(write: &WriteRequest, bucket_level: Level) -> bool {
    let level = write.level.map_or(bucket_level, Level::base);
    let is_blind_delete = write.edit.is_none() && write.body == Body::Tombstone && write.context == WriteContext::Blind;
    let is_small = write.body.value().is_none_or(|value| value.len() <= VALUE_BYTES_MAX);
    is_small && level != Level::All && (level == Level::Linearizable || !is_blind_delete || level.is_strict())
}

/// A node's smoothed latency and its mean deviation, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Latency {
    mean: u64,
    deviation: u64,
}

impl Default for Latency {
    fn default() -> Self {
        Self { mean: 0, deviation: INTERVAL_FIRST / 4 }
    }
}

impl Latency {
    /// The first estimate for operations that wait for another region.
    pub const FAR: Self = Self { mean: 0, deviation: INTERVAL_FIRST_FAR / 4 };

    /// Records the latency of one answer. The sample is capped, so that one stall does not hide the next.
    pub fn record(&mut self, micros: u64) {
        let micros = micros.min(2 * self.interval_micros());
        self.deviation = (3 * self.deviation + micros.abs_diff(self.mean)) / 4;
        self.mean = (7 * self.mean + micros) / 8;
    }

    /// The time between two checks. Nearly all answers come sooner.
    #[must_use]
    pub fn interval_micros(&self) -> u64 {
        (self.mean + self.mean.max(4 * self.deviation)).max(INTERVAL_MIN)
    }
}

/// A token bucket that operations fill. Under overload, hedges add at most a tenth to the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HedgeBudget(u32);

impl Default for HedgeBudget {
    fn default() -> Self {
        Self(HEDGES_FIRST * OPERATIONS_PER_HEDGE)
    }
}

impl HedgeBudget {
    /// Credits the budget for one operation.
    pub fn earn(&mut self) {
        self.0 = (self.0 + 1).min(HEDGES_MAX * OPERATIONS_PER_HEDGE);
    }

    /// Takes one hedge. False if none is left.
    pub fn spend(&mut self) -> bool {
        self.0.checked_sub(OPERATIONS_PER_HEDGE).map(|left| self.0 = left).is_some()
    }
}

/// When a node last answered the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Heard {
    /// When the node last answered any operation.
    pub operation: Tick,
    /// When the node last answered a probe.
    pub probe: Tick,
}

/// The result of a check on a node that may have stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The node answers operations.
    Working,
    /// The driver must probe the node.
    Probe,
    /// The node answers nothing. Other operations should avoid the node until it answers.
    Silent,
    /// The node answers only probes, as when it is cut off from its peers. Other operations should avoid the node for a
    /// while.
    Stuck,
}

/// The checks of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Checks {
    pub(super) interval_micros: u64,
    /// The send, or the check before.
    last: Tick,
    /// Checks in a row between which the node has answered no operation.
    quiet: u8,
}

impl Checks {
    pub(super) fn new(interval_micros: u64, now: Tick) -> Self {
        Self { interval_micros, last: now, quiet: 0 }
    }

    /// Returns the time until the earliest hedge. An eventual write must begin within that time.
    pub(super) fn begin_micros(self) -> u64 {
        2 * self.interval_micros
    }

    pub(super) fn next(self) -> Tick {
        self.last.after(self.interval_micros)
    }

    pub(super) fn judge(&mut self, now: Tick, heard: Heard) -> Verdict {
        let last = std::mem::replace(&mut self.last, now);
        self.quiet = if heard.operation > last { 0 } else { self.quiet.saturating_add(1) };
        match self.quiet {
            0 => Verdict::Working,
            2.. if heard.probe < last => Verdict::Silent,
            STUCK_AFTER => Verdict::Stuck,
            _ => Verdict::Probe,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_follows_the_usual_latency_and_not_one_stall() {
        let mut latency = Latency::default();
        (0..20).for_each(|_| latency.record(500));
        assert_eq!(latency.interval_micros(), INTERVAL_MIN);
        latency.record(3_000_000);
        assert!(latency.interval_micros() < 3 * INTERVAL_MIN);
        (0..100).for_each(|_| latency.record(120_000));
        assert!((230_000..250_000).contains(&latency.interval_micros()), "{latency:?}");
    }

    #[test]
    fn if_every_operation_is_slow_one_in_ten_is_hedged() {
        let mut budget = HedgeBudget::default();
        (0..1_000_000).for_each(|_| budget.earn());
        assert_eq!((0..1_000).filter(|_| budget.spend()).count(), HEDGES_MAX as usize);
        let hedged = (0..1_000).filter(|_| {
            budget.earn();
            budget.spend()
        });
        assert_eq!(hedged.count(), 100);
    }

    #[test]
    fn a_pause_of_the_client_condemns_no_node() {
        assert_eq!(Checks::new(INTERVAL_MIN, Tick(1)).judge(Tick(5_000_000), Heard::default()), Verdict::Probe);
    }
}
