//! Remote clock bound: a lower bound on another process's monotonic clock.
//!
//! **Promise.** [`RemoteClock::at_least`] is never above what the other clock shows at that moment. A time limit
//! translated by it may fall due early, never late.
//!
//! **How.** A process sends its clock reading, and the receiver notes its own clock on arrival. The message took some
//! time, so the sender's clock showed at least that reading then, and has advanced since. The delay need not be known:
//! a long one only makes the bound lower.
//!
//! **Assumptions.** Clocks whose rates differ by less than 1 in 100, and that do not stand still while their
//! process is there. Clocks that a time service adjusts differ by 1 in 1000 at most. A stopped process is no trouble
//! (its clock goes on, and it need not know that it was stopped), a suspended machine is: its monotonic clock stands
//! still with it.
//!
//! Source: Cristian, *Probabilistic clock synchronization* (1989), of whose two bounds one is enough here.

use crate::ids::Tick;

/// The bound on clock drift: two clocks drift apart by less than one part in this number.
const RATE_DIVISOR: u64 = 100;

/// Clocks are compared again if the last comparison is older than this factor times the time that is to be translated.
/// Since a hundredth of the age is held back, at most a quarter of that time is lost.
const AGE_FACTOR: u64 = 25;

/// A lower bound on another process's clock. The bound holds for that process only, and so for one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteClock {
    /// A reading of the remote clock.
    shown: Tick,
    /// The local time at which that reading arrived.
    heard: Tick,
}

impl RemoteClock {
    /// A clock that showed `shown` at some moment before `heard`.
    #[must_use]
    pub fn new(shown: Tick, heard: Tick) -> Self {
        Self { shown, heard }
    }

    /// Returns the least time that the remote clock shows when the local clock shows `at`.
    #[must_use]
    pub fn at_least(&self, at: Tick) -> Tick {
        let (later, earlier) = (at.since(self.heard), self.heard.since(at));
        Tick(self.shown.0.saturating_add(later - drift(later)).saturating_sub(earlier.saturating_add(drift(earlier))))
    }

    /// Adopts the reading `shown`, which arrived at `heard`, unless it lowers the bound.
    pub fn hear(&mut self, shown: Tick, heard: Tick) {
        if shown >= self.at_least(heard) {
            *self = Self { shown, heard };
        }
    }

    /// Whether the last reading of the remote clock is so old that too much of the time until `at` would be lost.
    #[must_use]
    pub fn is_too_old_for(&self, at: Tick, now: Tick) -> bool {
        now.since(self.heard) > at.since(now).saturating_mul(AGE_FACTOR)
    }
}

/// How far two clocks may drift apart within a time, in microseconds, rounded up.
fn drift(micros: u64) -> u64 {
    micros.div_ceil(RATE_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn the_bound_goes_on_a_little_slower_than_the_clock_here() {
        let heard = Tick(70);
        let far = RemoteClock::new(Tick(5 * SECOND), heard);
        assert_eq!(far.at_least(heard), Tick(5_000_000));
        assert_eq!(far.at_least(heard.after(SECOND)), Tick(5_990_000));
        assert_eq!(far.at_least(heard.after(1)), Tick(5_000_000), "rounded down");
    }

    #[test]
    fn a_moment_before_it_was_heard_is_bounded_from_below_too() {
        let far = RemoteClock::new(Tick(5 * SECOND), Tick(10 * SECOND));
        assert_eq!(far.at_least(Tick(9 * SECOND)), Tick(3_990_000));
        assert_eq!(far.at_least(Tick(SECOND)), Tick(0));
    }

    /// The remote clock runs as fast or as slowly as it may, with any delay: the bound is never above it.
    #[test]
    fn the_bound_is_never_above_what_the_clock_shows() {
        for permille in [991_u64, 1_000, 1_009] {
            let shows = |after: u64| Tick(1_000 + after * permille / 1_000);
            for way in [0, 70, 900_000] {
                let mut far = RemoteClock::new(shows(0), Tick(way));
                for after in (1_000_000_u64..30_000_000).step_by(777_777) {
                    assert!(far.at_least(Tick(after)) <= shows(after), "{permille} {way} {after}");
                    far.hear(shows(after - way), Tick(after));
                    assert!(far.at_least(Tick(after)) <= shows(after), "{permille} {way} {after}");
                }
            }
        }
    }

    #[test]
    fn a_slower_exchange_does_not_make_a_good_bound_worse() {
        let mut far = RemoteClock::new(Tick(5 * SECOND), Tick(0));
        let later = Tick(SECOND);
        far.hear(Tick(5_500_000), later);
        assert_eq!(far, RemoteClock::new(Tick(5 * SECOND), Tick(0)), "it came half a second late");
        far.hear(Tick(5_999_000), later);
        assert_eq!(far.at_least(later), Tick(5_999_000));
        let soon = |now: Tick| far.is_too_old_for(now.after(SECOND / AGE_FACTOR), now);
        assert!(!soon(later.after(SECOND)) && soon(later.after(SECOND + 1)));
    }
}
