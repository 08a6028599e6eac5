//! Node health: how fast a node answers, and whether to avoid it for now.
//!
//! Routing takes no lock, because every operation reads all nodes; a lost update costs an estimate, nothing else.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_protocol::Tick;
use quorate_protocol::client::hedging::{Heard, Latency};

use crate::net::routing::Standing;

/// How long the client avoids a node that has failed a request, in microseconds.
const AVOID_MICROS: u64 = 1_000_000;

/// A new sample has the weight `1 / INERTIA` in the moving average.
const INERTIA: u64 = 8;

/// The client's record of one node's latency and failures.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The moving average of the node's latency; zero while unknown.
    latency_micros: AtomicU64,
    /// The node is silent or unreachable. Its next answer clears this.
    suspected: AtomicBool,
    /// The node failed a request or is impaired, and is avoided until this tick.
    avoid_until: AtomicU64,
    /// The node answered no operation for long, and is avoided until this tick or its next answer.
    stuck_until: AtomicU64,
    pub(crate) heard: Mutex<Heard>,
    /// The latency of the operations that may be hedged.
    latency: Mutex<Latency>,
    /// The latency of the operations that may be hedged and that wait for another region.
    far_latency: OnceLock<Mutex<Latency>>,
}

impl Health {
    pub(crate) fn latency(&self, is_far: bool) -> &Mutex<Latency> {
        if is_far { self.far_latency.get_or_init(|| Latency::FAR.into()) } else { &self.latency }
    }

    /// A time within which the node has lately got the answers of its peers, in microseconds.
    pub(crate) fn slow_micros(&self, is_far: bool) -> u64 {
        let far = if is_far { self.latency(true).lock().interval_micros() } else { 0 };
        far.max(2 * self.latency_micros.load(Ordering::Relaxed))
    }

    pub(crate) fn standing(&self, now: Tick) -> Standing {
        let until = self.avoid_until.load(Ordering::Relaxed).max(self.stuck_until.load(Ordering::Relaxed));
        if self.is_suspected() || until > now.0 {
            Standing::Failing
        } else {
            Standing::Answers { micros: self.latency_micros.load(Ordering::Relaxed) }
        }
    }

    pub(crate) fn is_suspected(&self) -> bool {
        self.suspected.load(Ordering::Relaxed)
    }

    /// Records a successful request and its latency.
    pub(crate) fn succeeded(&self, micros: u64) {
        let before = self.latency_micros.load(Ordering::Relaxed);
        let after = if before == 0 { micros } else { (before * (INERTIA - 1) + micros) / INERTIA };
        self.latency_micros.store(after.max(1), Ordering::Relaxed);
        self.trust();
    }

    /// Records the answer to an operation, good or not.
    pub(crate) fn answered(&self, now: Tick) {
        self.heard.lock().operation = now;
        self.stuck_until.store(0, Ordering::Relaxed);
    }

    /// Records that the node answers probes, but no operations.
    pub(crate) fn stuck(&self, now: Tick) {
        self.stuck_until.store(now.after(AVOID_MICROS).0, Ordering::Relaxed);
    }

    /// Records that other nodes call the node slow or half connected.
    pub(crate) fn impaired(&self, until: Tick) {
        self.avoid_until.fetch_max(until.0, Ordering::Relaxed);
    }

    /// Records that the node answered with a failure.
    pub(crate) fn avoid(&self, now: Tick) {
        self.avoid_until.store(now.after(AVOID_MICROS).0, Ordering::Relaxed);
        self.trust();
    }

    /// Records that the node answers.
    pub(crate) fn trust(&self) {
        if self.is_suspected() {
            self.suspected.store(false, Ordering::Relaxed);
        }
    }

    /// Records that the node does not answer.
    pub(crate) fn suspect(&self) {
        self.suspected.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_follows_answers_slowly() {
        let health = Health::default();
        assert_eq!(health.standing(Tick(0)), Standing::Answers { micros: 0 });
        health.succeeded(800);
        health.succeeded(1_600);
        assert_eq!(health.standing(Tick(0)), Standing::Answers { micros: 900 });
    }

    #[test]
    fn a_suspected_node_fails_until_it_answers() {
        let health = Health::default();
        health.suspect();
        assert_eq!(health.standing(Tick(u64::MAX)), Standing::Failing);
        health.succeeded(10);
        assert_eq!(health.standing(Tick(0)), Standing::Answers { micros: 10 });
    }

    #[test]
    fn a_node_that_could_not_help_is_avoided_for_a_while() {
        let health = Health::default();
        health.avoid(Tick(5));
        assert_eq!(health.standing(Tick(4 + AVOID_MICROS)), Standing::Failing);
        assert_eq!(health.standing(Tick(5 + AVOID_MICROS)), Standing::Answers { micros: 0 });
    }
}
