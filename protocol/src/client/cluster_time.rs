//! Cluster time: the time of day by most nodes' clocks. Operation ids use it, so the local clock may be wrong.
//!
//! **Rules.**
//! - *Upon connecting, and upon reading the time after [`ASK_EVERY_MS`]*: ask a node for bounds on the time. The
//!   monotonic clock advances them.
//! - *Upon bounds that differ*: the node knows only two clocks, as after its start, and either may be wrong. Keep the
//!   known time as far as it lies between them.
//! - *While the wall clock is near these bounds*: use it as it is. Otherwise add a correction. That stays the same for
//!   as long as it fits, so that the difference of two times is exact.
//!
//! Safety does not depend on this. Until a node has reported the time, the wall clock counts.

use crate::Tick;
use crate::version::hlc::AHEAD_MS_MAX;

/// How often a busy client asks. Monotonic clocks drift, and stop while a machine is suspended.
pub const ASK_EVERY_MS: u64 = 5_000;

/// A client's estimate of the cluster time.
#[derive(Debug, Default)]
pub struct TimeEstimate {
    /// The earliest and the latest time of day at which the monotonic clock showed zero.
    origin_ms: Option<[i64; 2]>,
    /// The milliseconds that are added to the wall clock.
    correction_ms: i64,
    /// When the client last asked a node for the time.
    asked: Tick,
}

impl TimeEstimate {
    /// Returns whether the caller should ask a node for the time now. Only one caller per interval gets true.
    pub fn claim_refresh(&mut self, now: Tick) -> bool {
        let is_due = now.since(self.asked) >= ASK_EVERY_MS * 1_000;
        if is_due {
            self.asked = now;
        }
        is_due
    }

    /// Stores bounds that a node read between the two ticks.
    pub fn hear(&mut self, (earliest_ms, latest_ms): (u64, u64), [sent, heard]: [Tick; 2]) {
        let origin_ms = |shown_ms: u64, tick| shown_ms.cast_signed().saturating_sub(tick_ms(tick));
        let [low, high] = [origin_ms(earliest_ms, heard), origin_ms(latest_ms, sent)];
        let kept = self.origin_ms.filter(|_| earliest_ms != latest_ms);
        self.origin_ms = Some(kept.map_or([low, high], |known| known.map(|ms| ms.max(low).min(high))));
    }

    /// Milliseconds since 1970, when the local wall clock shows `wall_ms`.
    pub fn now_ms(&mut self, now: Tick, wall_ms: u64) -> u64 {
        let Some(origin_ms) = self.origin_ms else { return wall_ms };
        let wall_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
        let [earliest_ms, latest_ms] = origin_ms.map(|ms| ms.saturating_add(tick_ms(now)));
        let lack_ms = |ms: i64| ms.max(earliest_ms).min(latest_ms).saturating_sub(ms);
        if lack_ms(wall_ms) == 0 || lack_ms(wall_ms.saturating_add(self.correction_ms)).unsigned_abs() > AHEAD_MS_MAX {
            self.correction_ms = lack_ms(wall_ms);
        }
        wall_ms.saturating_add(self.correction_ms).max(0).cast_unsigned()
    }
}

fn tick_ms(tick: Tick) -> i64 {
    (tick.0 / 1_000).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_700_000_000_000;

    fn told(earliest_ms: u64, latest_ms: u64, ticks_ms: [u64; 2]) -> TimeEstimate {
        let mut known = TimeEstimate::default();
        known.hear((earliest_ms, latest_ms), ticks_ms.map(|ms| Tick(ms * 1_000)));
        known
    }

    #[test]
    fn a_wall_clock_that_jumps_changes_nothing() {
        let mut known = told(NOON, NOON, [0, 0]);
        for (tick_ms, wall_ms) in (0..).zip([NOON + 300_000, NOON + 300_000, 0, NOON, NOON - 3_600_000, NOON]) {
            assert_eq!(known.now_ms(Tick(tick_ms * 1_000), wall_ms + tick_ms), NOON + tick_ms);
        }
    }

    #[test]
    fn a_right_clock_is_used_as_it_is() {
        let (slow_answer, two_clocks) = (told(NOON - 4_000, NOON - 4_000, [0, 9_000]), told(0, NOON, [9_000; 2]));
        for mut known in [TimeEstimate::default(), told(NOON - 40, NOON - 40, [9_000; 2]), slow_answer, two_clocks] {
            assert_eq!(known.now_ms(Tick(9_000_000), NOON), NOON);
        }
    }

    /// A client once went back to its wrong clock when it asked a node that had just restarted.
    #[test]
    fn a_node_that_knows_two_clocks_does_not_undo_the_correction() {
        let mut known = told(NOON, NOON, [0, 0]);
        known.hear((NOON, NOON + 300_000), [Tick(0); 2]);
        assert_eq!(known.now_ms(Tick(0), NOON + 300_000), NOON);
        known.hear((NOON + 9_000, NOON + 9_001), [Tick(0); 2]);
        assert_eq!(known.now_ms(Tick(0), NOON + 300_000), NOON + 9_000, "both clocks are later");
    }
}
