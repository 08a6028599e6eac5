//! Log rate limiting: a few lines per second about events that any caller can cause.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

/// The maximum number of log lines per second.
const LINES_MAX: u32 = 8;

/// The rate limiter for one kind of event.
#[derive(Debug, Default)]
pub(crate) struct Seldom(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The time when the current second began.
    since: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl Seldom {
    /// Counts an event. If the caller should log it, returns how many were suppressed since the last line.
    pub(crate) fn admit(&self) -> Option<u64> {
        let (now, mut state) = (Instant::now(), self.0.lock());
        if state.since.is_none_or(|since| now.duration_since(since) >= SECOND) {
            (state.since, state.logged) = (Some(now), 0);
        }
        if state.logged == LINES_MAX {
            state.suppressed += 1;
            return None;
        }
        state.logged += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_happens_often_is_told_a_few_times_a_second_and_then_with_its_number() {
        let refusals = Seldom::default();
        let logged = (0..100).filter_map(|_| refusals.admit()).collect::<Vec<_>>();
        assert_eq!(logged, [0; LINES_MAX as usize]);
        advance(SECOND).await;
        assert_eq!([refusals.admit(), refusals.admit()], [Some(100 - u64::from(LINES_MAX)), Some(0)]);
    }
}
