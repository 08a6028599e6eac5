//! Simulated clocks: a machine's monotonic clock, which drifts against the run's virtual time, and its wall clock,
//! which may be skewed.

use quorate_protocol::Tick;

use crate::driver::WALL_BEGIN_MS;
use crate::random::Random;

const MILLION: u64 = 1_000_000;

/// A machine's monotonic clock. The clock started some time before the run, and goes a little too fast or too slowly.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Monotonic {
    ahead_micros: u64,
    /// The microseconds that this clock advances for every million microseconds of the run.
    rate: u64,
}

impl Monotonic {
    /// Draws a clock that drifts by up to `drift_ppm_max` parts per million. With 0, the result is the clock of the run
    /// itself.
    pub(crate) fn draw(random: &mut Random, drift_ppm_max: u64) -> Self {
        let ahead_micros = if drift_ppm_max == 0 { 0 } else { random.below(1_000 * MILLION) };
        Self { ahead_micros, rate: MILLION - drift_ppm_max + random.below(2 * drift_ppm_max + 1) }
    }

    /// Returns the clock's reading at a tick of the run.
    pub(crate) fn shows(self, now: Tick) -> Tick {
        Tick(self.ahead_micros + now.0 * self.rate / MILLION)
    }

    /// Returns the first tick of the run at which the clock reads `shown`.
    pub(crate) fn when(self, shown: Tick) -> Tick {
        Tick(shown.0.saturating_sub(self.ahead_micros).saturating_mul(MILLION).div_ceil(self.rate))
    }
}

/// Returns the reading, at a tick of the run, of a wall clock that is ahead by `skew_ms`.
pub(crate) fn wall_ms(now: Tick, skew_ms: i64) -> u64 {
    (WALL_BEGIN_MS + now.0 / 1_000).saturating_add_signed(skew_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_rings_at_the_first_tick_at_which_the_clock_shows_its_time() {
        let mut random = Random::of(7, "clock");
        for drift in [0, 3, 4_900] {
            let clock = Monotonic::draw(&mut random, drift);
            for now in [999, 1_000_001, 77_777_777_777] {
                let shown = clock.shows(Tick(now));
                let rings = clock.when(shown);
                assert!(rings <= Tick(now) && clock.shows(rings) >= shown, "{clock:?} {now}");
                assert!(clock.shows(Tick(rings.0 - 1)) < shown, "{clock:?} {now}");
            }
        }
    }
}
