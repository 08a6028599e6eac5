//! Cluster time: runs [`quorate_protocol::client::cluster_time`] with this machine's clocks and connections.

use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use quorate_protocol::client::cluster_time::TimeEstimate;
use quorate_rpc::kv::TimeBounds;
use tokio::time::timeout;

use crate::net::link::{Channel, call_context};
use crate::operation::clock::Clock;

/// A client's estimate of the cluster's time.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    clock: Clock,
    known: Mutex<TimeEstimate>,
}

impl ClusterTime {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, known: Mutex::default() }
    }

    /// Returns the cluster time in milliseconds since 1970. `local` holds the current time bounds of the node in this
    /// process.
    pub(crate) fn now_ms(&self, local: Option<TimeBounds>) -> u64 {
        let mut known = self.known.lock();
        let (now, wall) = (self.clock.now(), UNIX_EPOCH.elapsed().unwrap_or_default());
        if let Some(bounds) = local {
            known.hear((bounds.earliest_ms, bounds.latest_ms), [now; 2]);
        }
        known.now_ms(now, u64::try_from(wall.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns whether the caller should ask a node for the time now. Only one caller per interval gets true.
    pub(crate) fn claim_refresh(&self) -> bool {
        self.known.lock().claim_refresh(self.clock.now())
    }

    /// Asks a node for new bounds. Without an answer, the old ones stay.
    pub(crate) async fn ask(&self, channel: &Channel, within: Duration) {
        let sent = self.clock.now();
        if let Ok(Ok(Some(bounds))) = timeout(within, channel.calls.time(call_context(within))).await {
            self.known.lock().hear((bounds.earliest_ms, bounds.latest_ms), [sent, self.clock.now()]);
        }
    }
}
