//! Recent linearizable writes of this gateway. They matter until the upgrade from version 18 is finalised.
//!
//! In version 18 a read at `quorum` may miss a linearizable write, until replicas learn that the write was chosen. A
//! Redis program does not know that `INCR` and `GET` run at different levels. So for a while, reads at `quorum` of a
//! key that was written in this way run at `linearizable`, which needs the same replicas. Keys that share a hash are
//! only served more strictly.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::Instant;

const HASHES: usize = 1 << 16;

/// Far longer than replicas take to learn a chosen state, also on a busy machine.
const RECENT_MS: u64 = 2_000;

pub(crate) struct Recent {
    /// For each key hash, the time until which its write counts as recent, in milliseconds after `origin`.
    until_ms: Box<[AtomicU64]>,
    /// The latest of the times in `until_ms`.
    any_until_ms: AtomicU64,
    origin: Instant,
    hasher: RandomState,
}

impl Recent {
    /// Creates an empty table. Unless `is_needed`, the table never holds a key.
    pub(super) fn new(is_needed: bool) -> Self {
        let until_ms = (0..HASHES).filter(|_| is_needed).map(|_| AtomicU64::new(0)).collect();
        Self { until_ms, any_until_ms: AtomicU64::new(0), origin: Instant::now(), hasher: RandomState::new() }
    }

    pub(crate) fn note(&self, key: &[u8]) {
        if !self.until_ms.is_empty() {
            for until_ms in [self.of(key), &self.any_until_ms] {
                until_ms.fetch_max(self.now_ms() + RECENT_MS, Ordering::Relaxed);
            }
        }
    }

    /// Returns whether `key` was written recently, or without a key, whether any key was.
    pub(crate) fn has(&self, key: Option<&[u8]>) -> bool {
        let until_ms = || key.map_or(&self.any_until_ms, |key| self.of(key)).load(Ordering::Relaxed);
        !self.until_ms.is_empty() && self.now_ms() < until_ms()
    }

    fn of(&self, key: &[u8]) -> &AtomicU64 {
        &self.until_ms[self.hasher.hash_one(key) as usize % HASHES]
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
