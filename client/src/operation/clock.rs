//! Deadlines: the client's monotonic clock, and an operation's time budget.

use std::time::Duration;

use quorate_protocol::Tick;
use tokio::time::Instant;

/// The longest deadline that an operation can have; a longer deadline is cut to this one. The limit keeps arithmetic on
/// deadlines from overflowing.
pub const DEADLINE_MAX: Duration = Duration::from_hours(24);

/// The maximum time cut from the coordinator's deadline, so that its failure report arrives before the client's
/// deadline.
const RETURN_MICROS_MAX: u64 = 25_000;

/// Ticks since the client was made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { origin: Instant::now() }
    }

    pub(crate) fn now(&self) -> Tick {
        Tick(micros(self.origin.elapsed()))
    }

    pub(crate) fn instant(&self, tick: Tick) -> Instant {
        self.origin + Duration::from_micros(tick.0)
    }

    /// Begins an operation that may take `deadline` in all.
    pub(crate) fn budget(self, deadline: Duration) -> Budget {
        let started = self.now();
        let total = micros(deadline.min(DEADLINE_MAX));
        Budget {
            clock: self,
            started,
            first_sent: None,
            deadline: started.after(total),
            return_micros: (total / 8).min(RETURN_MICROS_MAX),
        }
    }
}

/// The time budget of one operation: its start and its deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    pub(crate) clock: Clock,
    pub(crate) started: Tick,
    /// For a write that may have been sent before, a time and how many microseconds earlier it was first sent at most.
    pub(crate) first_sent: Option<(Tick, u64)>,
    pub(crate) deadline: Tick,
    return_micros: u64,
}

impl Budget {
    /// Returns the microseconds that a coordinator may use, or zero when it is too late to ask a coordinator.
    pub(crate) fn micros_left(&self) -> u64 {
        self.deadline.since(self.clock.now()).saturating_sub(self.return_micros)
    }

    /// Returns [`Self::elapsed_micros`] and [`Self::micros_left`], by one reading of the clock.
    pub(crate) fn elapsed_and_left(&self) -> (u64, u64) {
        let now = self.clock.now();
        (now.since(self.started), self.deadline.since(now).saturating_sub(self.return_micros))
    }

    pub(crate) fn time_left(&self) -> Duration {
        Duration::from_micros(self.micros_left())
    }

    /// Returns all the time left until the deadline, for an operation that is made of several requests.
    pub(crate) fn total_left(&self) -> Duration {
        Duration::from_micros(self.deadline.since(self.clock.now()))
    }

    pub(crate) fn elapsed_micros(&self) -> u64 {
        self.clock.now().since(self.started)
    }

    /// Returns the instant by which the operation must have ended.
    pub(crate) fn end(&self) -> Instant {
        self.clock.instant(self.deadline)
    }
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
