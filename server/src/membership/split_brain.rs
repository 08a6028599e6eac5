//! Split-brain detection: notices from a refused handshake that a second cluster has the same name as this one, and
//! reports that in the log and in a metric.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_ring::NodeId;
use quorate_rpc::hello::HelloRefusal;
use tokio::time::Instant;

use crate::node::Server;

/// How long a meeting with another cluster counts, in addition to the pauses between two calls of a peer.
const COUNTS_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct SplitBrain {
    /// The time until which the last meeting with another cluster counts.
    met_until: Mutex<Option<Instant>>,
}

impl SplitBrain {
    fn has_met(&self) -> bool {
        self.met_until.lock().is_some_and(|until| Instant::now() < until)
    }
}

/// Records that one of two nodes has refused the other. No node forgets a member, so a caller that remembers an earlier
/// meeting and is now unknown has called another cluster.
pub(crate) fn note_refusal(server: &Server, peer: NodeId, refusal: &HelloRefusal, caller_remembers: bool) {
    let is_forgotten = caller_remembers && matches!(refusal, HelloRefusal::UnknownNode { .. });
    if is_forgotten || *refusal == HelloRefusal::OtherTopology {
        if !server.split_brain.has_met() {
            tracing::error!(%peer, "two clusters have this name, and the peer is of the other: stop the newer one");
        }
        *server.split_brain.met_until.lock() = Some(Instant::now() + COUNTS_FOR + 2 * server.config.peer.reconnect_max);
    }
}

/// Renders the split-brain metrics in Prometheus' text format, without the last line.
pub(crate) fn render(Server { split_brain, node, .. }: &Server) -> String {
    let is_provisional = node.identity.is_provisional();
    let (mut text, mut registry) = (String::new(), Registry::with_prefix("quorate"));
    for (name, help, holds) in [
        ("second_cluster_met", "1 while this node meets another cluster with the same name", split_brain.has_met()),
        ("provisional", "1 while this node has restarted alone, and serves only weak levels", is_provisional),
    ] {
        let gauge = Gauge::<u64, AtomicU64>::default();
        gauge.set(holds.into());
        registry.register(name, help, gauge);
    }
    encode_registry(&mut text, &registry).expect("writing to a string does not fail");
    text
}
