//! Write throttle: slows writes down gradually while flushes or compactions fall behind.
//!
//! RocksDB runs at full speed until a limit is reached, and then delays or stops all writes. The *pressure* rises from
//! 0 to 1 on the way to each of those limits. The committing thread pauses before each batch, in proportion to its
//! bytes. So the rate settles where the disk keeps up, and the queue refuses what is beyond it.

use std::thread;
use std::time::{Duration, Instant};

use crate::store::{Shared, Store};

/// The write rates, in bytes a second, at the lowest and the highest pressure. Between the two the rate falls
/// exponentially.
const RATE_MAX: f64 = (512 << 20) as f64;
const RATE_MIN: f64 = (2 << 20) as f64;
/// The longest pause for one batch.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The shortest pause. Shorter pauses are added up, because a sleep would take longer than they do.
const PAUSE_MIN: Duration = Duration::from_micros(500);
const MEASURE_EVERY: Duration = Duration::from_millis(20);

/// The background work that one table has left.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) level_0_files: u64,
    pub(crate) compaction_bytes: u64,
    /// How full the memtable is, in percent, while the one before it is not flushed yet.
    pub(crate) memtable_percent: u64,
}

impl Backlog {
    /// Returns the pressure of the backlog, from 0 to 1. The upper end of each range is where RocksDB begins to delay
    /// or stop writes.
    fn pressure(self) -> f64 {
        let between = |value: u64, from: u64, to: u64| (value.clamp(from, to) - from) as f64 / (to - from) as f64;
        let compactions = between(self.level_0_files, 8, 20).max(between(self.compaction_bytes, 16 << 30, 64 << 30));
        compactions.max(between(self.memtable_percent, 50, 100))
    }
}

#[derive(Default)]
pub(super) struct Throttle {
    measured: Option<Instant>,
    pressure: f64,
    owed: Duration,
}

impl Throttle {
    /// Pauses before a batch of this size.
    pub(super) fn before_write(&mut self, shared: &Shared, bytes: usize) {
        if self.measured.is_none_or(|at| at.elapsed() >= MEASURE_EVERY) {
            (self.measured, self.pressure) = (Some(Instant::now()), pressure(shared));
        }
        self.owed += pause(self.pressure, bytes);
        if self.owed >= PAUSE_MIN {
            thread::sleep(std::mem::take(&mut self.owed));
        }
    }
}

/// Returns the highest pressure of any table. Returns zero while compactions are off, because no pause would help.
fn pressure(Shared { database, .. }: &Shared) -> f64 {
    let Some(engine) = database.open().ok().filter(|_| database.compacts()) else { return 0.0 };
    engine.backlogs().map(Backlog::pressure).fold(0.0, f64::max)
}

fn pause(pressure: f64, bytes: usize) -> Duration {
    let seconds = if pressure > 0.0 { bytes as f64 / (RATE_MAX * (RATE_MIN / RATE_MAX).powf(pressure)) } else { 0.0 };
    Duration::from_secs_f64(seconds).min(PAUSE_MAX)
}

impl Store {
    /// How much writes are slowed down, from 0 to 100.
    pub(crate) fn slowdown_percent(&self) -> u64 {
        (100.0 * pressure(&self.shared)).ceil() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_further_file_slows_writes_by_less_than_half() {
        let with = |level_0_files| pause(Backlog { level_0_files, ..Backlog::default() }.pressure(), 64 << 10);
        assert!(with(8).is_zero() && with(9) < PAUSE_MIN && with(20) == with(36));
        assert!((9..20).all(|files| with(files) < with(files + 1) && with(files + 1) < 2 * with(files)));
    }
}
