//! The progress of a run, for display.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

/// A phase of the run of one level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The cluster starts.
    Starting,
    /// Every key is written once.
    Loading,
    /// Operations have been due since this instant.
    Running(Instant),
    /// Faults are healed, and the nodes catch up on the work that the faults prevented.
    Mending,
    /// Every key is read for the last time.
    Reading,
}

/// One level's progress.
#[derive(Debug)]
pub struct Progress {
    phase: Mutex<Phase>,
    operations: AtomicU64,
}

impl Default for Progress {
    fn default() -> Self {
        Self { phase: Mutex::new(Phase::Starting), operations: AtomicU64::new(0) }
    }
}

impl Progress {
    /// Returns the current phase of the run.
    pub fn phase(&self) -> Phase {
        *self.phase.lock()
    }

    /// Returns the number of operations that have ended, whatever their outcome.
    pub fn operations(&self) -> u64 {
        self.operations.load(Ordering::Relaxed)
    }

    pub(super) fn enter(&self, phase: Phase) {
        *self.phase.lock() = phase;
    }

    pub(super) fn count(&self) {
        self.operations.fetch_add(1, Ordering::Relaxed);
    }
}
