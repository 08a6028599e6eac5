//! Hybrid logical clock: the time of day plus a counter per millisecond. It does not run backwards when it is set back
//! a little. Its "wall clock" is the median of the members' clocks.
//!
//! **Promise.** Its stamp is never more than [`AHEAD_MS_MAX`] ahead of the wall clock. While the wall clock runs, or is
//! set back by less than that, stamps grow strictly, and past every stamp that was followed. No safety argument rests
//! on them: they order siblings, choose among blind puts that have not seen each other, and say how old something is.
//!
//! So a wrong clock has no lasting effect on it. A stamp from further ahead is not followed, be it another node's or
//! one that this clock itself gave out before it was set back. Only the key that has such a stamp
//! [counts on from it](crate::Siblings::stamp_after). A single wrong clock changes nothing: a node uses the time that
//! most members' clocks show ([`MajorityTime`]).
//!
//! Sources: Kulkarni et al., *Logical Physical Clocks* (2014).

use std::collections::BTreeMap;
use std::fmt;

use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::defect::Defect;
use crate::ids::Tick;
use crate::options::Options;

/// How far a stamp may be ahead of our wall clock and still be followed, in milliseconds.
pub const AHEAD_MS_MAX: u64 = 500;

/// Bits that count events within one millisecond.
const COUNTER_BITS: u32 = 16;

/// A stamp: 48 bits of milliseconds since 1970, then 16 bits of counter. Compares in time order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The first stamp of a millisecond.
    #[must_use]
    pub fn at_ms(ms: u64) -> Self {
        Self(ms << COUNTER_BITS)
    }

    /// Milliseconds since 1970.
    #[must_use]
    pub fn ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.ms(), self.0 & ((1 << COUNTER_BITS) - 1))
    }
}

/// A foreign stamp was too far ahead of our wall clock and was not followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TooFarAhead {
    /// How far the stamp was ahead of this node's wall clock, in milliseconds.
    pub ahead_ms: u64,
}

/// The highest stamp given out or followed so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HybridClock {
    /// The highest stamp that the clock has given out or followed.
    pub highest: Hlc,
}

impl HybridClock {
    /// Gives out the next stamp, with the wall clock at `micros` after `now_ms`. Two nodes may stamp one put after
    /// another within a millisecond, so the counter begins at that fraction.
    pub fn tick(&mut self, now_ms: u64, micros: u64, options: Options) -> Hlc {
        let now = Hlc(Hlc::at_ms(now_ms).0 + (micros << COUNTER_BITS) / 1_000);
        let next = Hlc(self.highest.0 + 1);
        let is_near = next.ms() <= now_ms.saturating_add(AHEAD_MS_MAX) || !may_step_back(options);
        self.highest = now.max(if is_near { next } else { Hlc::default() });
        self.highest
    }

    /// Follows a stamp unless the stamp is from a later millisecond than this clock, and returns whether it did. This
    /// check needs no wall clock.
    pub fn observe_past(&mut self, stamp: Hlc) -> bool {
        let is_past = stamp.ms() <= self.highest.ms();
        self.highest = if is_past { self.highest.max(stamp) } else { self.highest };
        is_past
    }

    /// Follows a stamp seen from elsewhere, with the wall clock at `now_ms`.
    ///
    /// # Errors
    /// [`TooFarAhead`] if the stamp lies more than [`AHEAD_MS_MAX`] in the future; the clock is unchanged.
    pub fn observe(&mut self, stamp: Hlc, now_ms: u64) -> Result<(), TooFarAhead> {
        let ahead_ms = stamp.ms().saturating_sub(now_ms);
        if ahead_ms > AHEAD_MS_MAX {
            return Err(TooFarAhead { ahead_ms });
        }
        self.highest = self.highest.max(stamp);
        Ok(())
    }
}

/// The time that most members' wall clocks show, as far as this node has heard.
///
/// What another clock showed is stored as an offset to this process's ticks, so that it advances while nothing is
/// heard, and this node's own wall clock, which may jump, is one among several. A reading has aged on its way, so it
/// gives two bounds. A clock that is right lies between them, and is never corrected.
#[derive(Clone, Debug, Default)]
pub struct MajorityTime {
    /// The least and the most that each other member's clock shows, less the ticks, in milliseconds.
    others: BTreeMap<NodeId, [i64; 2]>,
    /// The lower bounds and the upper bounds, each kept sorted. The cost of sorting them at each heartbeat would grow
    /// with the square of the number of members.
    sorted: [Vec<i64>; 2],
}

impl MajorityTime {
    /// Another member's wall clock has shown `shown_ms`, at most `age_micros` ago.
    pub fn hear(&mut self, node: NodeId, shown_ms: u64, age_micros: u64, now: Tick) {
        let offset = shown_ms.cast_signed().wrapping_sub(ms(now));
        // Both the reading and the ticks are rounded down.
        let bounds = [offset.saturating_sub(1), offset.saturating_add_unsigned(age_micros.div_ceil(1_000) + 1)];
        let before = self.others.insert(node, bounds);
        self.replace(before, Some(bounds));
    }

    /// The nodes whose clocks count.
    pub fn heard(&self) -> impl Iterator<Item = NodeId> {
        self.others.keys().copied()
    }

    /// The clock of a node counts no longer.
    pub fn forget(&mut self, node: NodeId) {
        let before = self.others.remove(&node);
        self.replace(before, None);
    }

    fn replace(&mut self, before: Option<[i64; 2]>, bounds: Option<[i64; 2]>) {
        for (side, sorted) in self.sorted.iter_mut().enumerate() {
            if let Some(before) = before {
                sorted.remove(sorted.partition_point(|other| *other < before[side]));
            }
            if let Some(bounds) = bounds {
                sorted.insert(sorted.partition_point(|other| *other < bounds[side]), bounds[side]);
            }
        }
    }

    /// Estimates the time from the readings of the other members' clocks.
    #[must_use]
    pub fn estimate(&self) -> TimeEstimate {
        let ([least, most], count) = (&self.sorted, self.others.len());
        match count {
            0 => TimeEstimate::Unheard,
            1 => TimeEstimate::OneOther([least[0], most[0]]),
            _ => TimeEstimate::Between(least[count / 2 - 1], most[count.div_ceil(2)]),
        }
    }
}

/// The result of a [`MajorityTime`], as offsets to this process's ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimeEstimate {
    /// No other clock was heard.
    #[default]
    Unheard,
    /// The least and the most that the only other clock shows.
    OneOther([i64; 2]),
    /// The time lies between these two offsets from the process's ticks, in milliseconds.
    Between(i64, i64),
}

impl TimeEstimate {
    /// Returns the earliest and the latest that the time can be, when this node's own clock shows `own_ms`. Of two
    /// clocks either may be wrong. With more clocks the time is known, and both bounds are equal.
    #[must_use]
    pub fn bounds_ms(&self, now: Tick, own_ms: u64) -> (u64, u64) {
        let known = self.now_ms(now, own_ms);
        let Self::OneOther(bounds) = self else { return (known, known) };
        let [least, most] = bounds.map(|offset| offset.wrapping_add(ms(now)).cast_unsigned());
        (known.min(most), known.max(least))
    }

    /// Returns the median of the clocks in milliseconds since 1970, when this node's own clock shows `own_ms`. If two
    /// clocks are in the middle, neither is known to be right, and any time between them is as good. So the node stays
    /// as near to its own clock as it can.
    #[must_use]
    pub fn now_ms(&self, now: Tick, own_ms: u64) -> u64 {
        let Self::Between(low, high) = *self else { return own_ms };
        let at = |offset: i64| offset.wrapping_add(ms(now)).cast_unsigned();
        own_ms.clamp(at(low), at(high))
    }
}

fn ms(tick: Tick) -> i64 {
    i64::try_from(tick.0 / 1_000).expect("a process runs for fewer than 2^63 milliseconds")
}

/// Whether nodes and clients give up a time that is so far ahead that a wrong clock must have shown it.
pub(crate) fn may_step_back(options: Options) -> bool {
    !options.has(Defect::TimeNeverStepsBack)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tick(clock: &mut HybridClock, now_ms: u64) -> Hlc {
        clock.tick(now_ms, 0, Options::default())
    }

    #[test]
    fn one_wrong_clock_among_three_changes_nothing() {
        let mut time = MajorityTime::default();
        assert_eq!(time.estimate().now_ms(Tick(0), 5_000), 5_000, "there is no other");
        time.hear(NodeId(2), 1_000, 0, Tick(0));
        assert_eq!(time.estimate().now_ms(Tick(0), 5_000), 5_000, "of two clocks either may be wrong");
        assert_eq!(time.estimate().bounds_ms(Tick(0), 5_000), (1_001, 5_000));
        assert_eq!(time.estimate().bounds_ms(Tick(1_000_000), 500), (500, 1_999));
        time.hear(NodeId(3), 1_002, 0, Tick(0));
        assert_eq!(time.estimate().now_ms(Tick(0), 5_000), 1_003);
        assert_eq!(time.estimate().bounds_ms(Tick(0), 5_000), (1_003, 1_003));
        assert_eq!(time.estimate().now_ms(Tick(7_000_000), 12_000), 8_003, "they go on while nothing is heard of them");
        assert_eq!(time.estimate().now_ms(Tick(0), 1_001), 1_001);
        time.hear(NodeId(2), 9_000_000, 0, Tick(0));
        assert_eq!(time.estimate().now_ms(Tick(0), 1_001), 1_001, "another one's is wrong");
    }

    #[test]
    fn slow_heartbeats_do_not_pull_a_right_clock_back() {
        let mut time = MajorityTime::default();
        (2..=3).for_each(|node| time.hear(NodeId(node), 1_000, 300_000, Tick(0)));
        assert_eq!(time.estimate().now_ms(Tick(0), 1_300), 1_300);
        assert_eq!(time.estimate().now_ms(Tick(0), 9_000), 1_301, "a wrong one is still corrected");
    }

    #[test]
    fn stamps_grow_when_the_wall_clock_steps_back_a_little() {
        let mut clock = HybridClock::default();
        let first = tick(&mut clock, 1_000);
        let second = tick(&mut clock, 1_000 - AHEAD_MS_MAX);
        assert!(second > first);
        assert_eq!(second.ms(), 1_000);
    }

    /// Once a clock that had been an hour ahead for two seconds went on giving out stamps of the next hour, also after
    /// a restart.
    #[test]
    fn stamps_of_a_clock_that_was_wrong_are_forgotten_when_it_is_set_right() {
        let mut clock = HybridClock::default();
        assert_eq!(tick(&mut clock, 3_600_000).ms(), 3_600_000);
        assert_eq!(tick(&mut clock, 1_000), Hlc::at_ms(1_000));
        assert!(tick(&mut clock, 1_000) > Hlc::at_ms(1_000));
    }

    #[test]
    fn a_stamp_from_the_near_future_is_followed_and_from_the_far_future_refused() {
        let mut clock = HybridClock::default();
        clock.observe(Hlc::at_ms(1_400), 1_000).expect("within the bound");
        assert!(tick(&mut clock, 1_000) > Hlc::at_ms(1_400));
        assert_eq!(clock.observe(Hlc::at_ms(9_000), 1_000), Err(TooFarAhead { ahead_ms: 8_000 }));
        assert!(tick(&mut clock, 1_000) < Hlc::at_ms(9_000));
    }
}
