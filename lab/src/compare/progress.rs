//! How far a run has come, for whoever shows it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

/// What is being done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The cluster starts.
    Starting,
    /// Every key is written once.
    Loading,
    /// Operations are due, since then.
    Running(Instant),
    /// Faults are mended, and what they left undone is done.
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
    /// What is being done.
    pub fn phase(&self) -> Phase {
        *self.phase.lock()
    }

    /// Operations that are over, whatever became of them.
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
