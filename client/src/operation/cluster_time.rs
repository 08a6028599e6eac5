//! Cluster time: the time of day by most nodes' clocks. Operation ids use it, so the local clock may be wrong.
//!
//! **Rules.**
//! - *Upon connecting, and upon reading the time after [`ASK_EVERY_MS`]*: ask a node for bounds on the time. The
//!   monotonic clock advances them.
//! - *While the wall clock is near these bounds*: use it as it is. Otherwise add a correction. That stays the same for
//!   as long as it fits, so that the difference of two times is exact.
//!
//! Safety does not depend on this. Nodes of version 18 do not report the time; then the wall clock counts.

use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use quorate_protocol::ProtocolVersion;
use quorate_protocol::version::hlc::AHEAD_MS_MAX;
use quorate_rpc::kv::TimeBounds;
use tokio::time::timeout;

use crate::net::link::{Channel, call_context};
use crate::operation::clock::Clock;

/// How often a busy client asks. Monotonic clocks drift, and stop while a machine is suspended.
const ASK_EVERY_MS: i64 = 5_000;

/// What a client knows of the time.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    clock: Clock,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The earliest and the latest time of day at which the monotonic clock showed zero.
    origin_ms: Option<[i64; 2]>,
    /// What is added to the wall clock.
    correction_ms: i64,
    /// When a node was last asked, by the monotonic clock.
    asked_ms: i64,
}

impl ClusterTime {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, known: Mutex::default() }
    }

    /// Milliseconds since 1970. `local` holds the current bounds of the node in this process.
    pub(crate) fn now_ms(&self, local: Option<TimeBounds>) -> u64 {
        let mut known = self.known.lock();
        let (tick_ms, wall) = (self.tick_ms(), UNIX_EPOCH.elapsed().unwrap_or_default());
        if let Some(bounds) = local {
            known.hear(bounds, [tick_ms; 2]);
        }
        known.now_ms(tick_ms, i64::try_from(wall.as_millis()).unwrap_or(i64::MAX)).max(0).cast_unsigned()
    }

    /// True if the caller should ask a node now. Only one caller per interval gets true.
    pub(crate) fn claim_refresh(&self) -> bool {
        let (mut known, tick_ms) = (self.known.lock(), self.tick_ms());
        let is_due = tick_ms - known.asked_ms >= ASK_EVERY_MS;
        if is_due {
            known.asked_ms = tick_ms;
        }
        is_due
    }

    /// Asks a node for new bounds. Without an answer, the old ones stay.
    pub(crate) async fn ask(&self, channel: &Channel, within: Duration) {
        let sent_ms = self.tick_ms();
        if channel.version >= ProtocolVersion::V19
            && let Ok(Ok(Some(bounds))) = timeout(within, channel.calls.time(call_context(within))).await
        {
            self.known.lock().hear(bounds, [sent_ms, self.tick_ms()]);
        }
    }

    fn tick_ms(&self) -> i64 {
        (self.clock.now().0 / 1_000).cast_signed()
    }
}

impl Known {
    /// Stores bounds that the node read between the two ticks.
    fn hear(&mut self, TimeBounds { earliest_ms, latest_ms }: TimeBounds, [sent_ms, heard_ms]: [i64; 2]) {
        let origin_ms = |shown_ms: u64, tick_ms| shown_ms.cast_signed().saturating_sub(tick_ms);
        self.origin_ms = Some([origin_ms(earliest_ms, heard_ms), origin_ms(latest_ms, sent_ms)]);
    }

    fn now_ms(&mut self, tick_ms: i64, wall_ms: i64) -> i64 {
        let Some(origin_ms) = self.origin_ms else { return wall_ms };
        let [earliest_ms, latest_ms] = origin_ms.map(|ms| ms.saturating_add(tick_ms));
        let lack_ms = |ms: i64| ms.max(earliest_ms).min(latest_ms).saturating_sub(ms);
        if lack_ms(wall_ms) == 0 || lack_ms(wall_ms.saturating_add(self.correction_ms)).unsigned_abs() > AHEAD_MS_MAX {
            self.correction_ms = lack_ms(wall_ms);
        }
        wall_ms.saturating_add(self.correction_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: i64 = 1_700_000_000_000;

    fn told(earliest_ms: i64, latest_ms: i64, ticks_ms: [i64; 2]) -> Known {
        let mut known = Known::default();
        let (earliest_ms, latest_ms) = (earliest_ms.cast_unsigned(), latest_ms.cast_unsigned());
        known.hear(TimeBounds { earliest_ms, latest_ms }, ticks_ms);
        known
    }

    #[test]
    fn a_wall_clock_that_jumps_changes_nothing() {
        let mut known = told(NOON, NOON, [0, 0]);
        for (tick_ms, wrong_ms) in (0..).zip([300_000, 300_000, -NOON, 0, -3_600_000, 0]) {
            assert_eq!(known.now_ms(tick_ms, NOON + tick_ms + wrong_ms), NOON + tick_ms);
        }
    }

    #[test]
    fn a_right_clock_is_used_as_it_is() {
        let (slow_answer, two_clocks) = (told(NOON - 4_000, NOON - 4_000, [0, 9_000]), told(0, NOON, [9_000; 2]));
        for mut known in [Known::default(), told(NOON - 40, NOON - 40, [9_000; 2]), slow_answer, two_clocks] {
            assert_eq!(known.now_ms(9_000, NOON), NOON);
        }
    }
}
