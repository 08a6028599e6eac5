//! Network conditions: the round trip between the nodes, which default deadlines follow, and the nodes to avoid.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_protocol::client::deadlines::{DEFAULT_MICROS, stretched};
use quorate_rpc::kv::LinkReport;
use tokio::time::timeout;

use crate::net::link::{Channel, call_context};
use crate::operation::clock::micros;

/// A time limit, and who has chosen it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// The caller has given the limit, so it holds as it is.
    Given(Duration),
    /// The limit is a default for a near network, and grows in a far one.
    Default(Duration),
}

impl Limit {
    /// The deadline of an operation that names none.
    pub(crate) const DEADLINE: Self = Self::Default(Duration::from_micros(DEFAULT_MICROS));

    /// Returns the limit's length in a cluster with this round trip.
    pub(crate) fn at(self, round_trip_micros: u64) -> Duration {
        match self {
            Self::Given(limit) => limit,
            Self::Default(limit) => Duration::from_micros(stretched(micros(limit), round_trip_micros)),
        }
    }

    /// Changes the limit's length.
    pub(crate) fn map(self, change: impl FnOnce(Duration) -> Duration) -> Self {
        match self {
            Self::Given(limit) => Self::Given(change(limit)),
            Self::Default(limit) => Self::Default(change(limit)),
        }
    }
}

/// The round trip between the nodes, by the last report.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    round_trip_micros: AtomicU64,
}

impl Conditions {
    pub(crate) fn round_trip_micros(&self) -> u64 {
        self.round_trip_micros.load(Ordering::Relaxed)
    }

    pub(crate) fn note(&self, report: &LinkReport) {
        self.round_trip_micros.store(report.round_trip_micros, Ordering::Relaxed);
    }
}

/// Asks a node for its report.
pub(crate) async fn ask(channel: &Channel, within: Duration) -> Option<LinkReport> {
    timeout(within, channel.calls.links(call_context(within))).await.ok()?.ok()
}
