//! Clocks: the wall clock of this machine, and its monotonic clock, whose readings are called *ticks*.
//!
//! The `skew` fault shifts the wall clock, but not the ticks. Ticks and timers follow tokio's clock, so a test can run
//! the node in virtual time. In a simulation, virtual time drives the wall clock too.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_protocol::Tick;
use tokio::time::Instant;

/// The clocks of one node.
#[derive(Debug)]
pub(crate) struct Clock {
    start: Instant,
    skew_ms: AtomicI64,
    /// The time since 1970 at which a simulation started. `None` outside simulations.
    simulated: Option<Duration>,
}

impl Clock {
    /// Clocks that begin now, the wall clock being wrong by `skew_ms`.
    pub(crate) fn start(skew_ms: i64, simulated: Option<Duration>) -> Self {
        Self { start: Instant::now(), skew_ms: AtomicI64::new(skew_ms), simulated }
    }

    /// Moves the ticks forward.
    #[cfg(test)]
    pub(crate) fn set_ahead(&mut self, ahead: Duration) {
        self.start -= ahead;
    }

    /// The current tick.
    pub(crate) fn tick(&self) -> Tick {
        Tick(u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// The instant of a tick, for timers.
    pub(crate) fn instant(&self, tick: Tick) -> Instant {
        self.start + Duration::from_micros(tick.0.min(u64::from(u32::MAX) * 1_000_000))
    }

    /// Milliseconds since 1970 by this machine's clock, wrong by the skew.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.wall_micros() / 1_000
    }

    /// The same time in microseconds.
    pub(crate) fn wall_micros(&self) -> u64 {
        let since_epoch = match self.simulated {
            Some(at_start) => at_start + self.start.elapsed(),
            None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
        };
        let true_micros = u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX);
        true_micros.saturating_add_signed(self.skew_ms.load(Ordering::Relaxed).saturating_mul(1_000))
    }

    /// Makes the wall clock wrong by `skew_ms`.
    pub(crate) fn set_skew(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }
}

/// A duration in microseconds, the unit of ticks.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
