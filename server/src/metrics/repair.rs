//! Repair metrics by peer and by partition. Each scrape builds them again, because peers and partitions come and go.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_rpc::kv::{PartitionStatus, PeerStatus};

/// Builds the repair metrics, with the same numbers as in `quorate status`. Counts of 0 are left out for partitions, of
/// which there are many.
pub(super) fn registry(peers: &[PeerStatus], partitions: &[PartitionStatus]) -> Registry {
    let mut registry = Registry::with_prefix("quorate");
    let mut by_peer = |name: &str, help: &str, value: &dyn Fn(&PeerStatus) -> Option<u64>| {
        registry.register(name, help, gauges("peer", peers.iter().map(|peer| (peer.node, value(peer)))));
    };
    by_peer("peer_compared_seconds", "Age of the last full comparison", &|peer| Some(peer.compared_ms? / 1_000));
    by_peer("hints_pending_bytes", "Bytes of the hints kept here", &|peer| Some(peer.hint_bytes));
    by_peer("hints_oldest_seconds", "Age of the oldest hint", &|peer| Some(peer.hint_ms.unwrap_or(0) / 1_000));
    by_peer("keys_deleted_waiting", "Records of deleted keys that wait for a node that is down", &|peer| {
        Some(partitions.iter().filter(|of| of.waits_for.contains(&peer.node)).map(|of| of.records_deleted).sum())
    });
    let mut by_partition = |name: &str, help: &str, value: &dyn Fn(&PartitionStatus) -> Option<u64>| {
        let samples = partitions.iter().map(|of| (of.partition.0, value(of)));
        registry.register(format!("partition_{name}"), help, gauges("partition", samples));
    };
    let some = |count: u64| (count > 0).then_some(count);
    by_partition("compared_seconds", "Age of the last full comparison", &|of| Some(of.compared_ms? / 1_000));
    by_partition("keys_pulled", "Records that differed and were taken since the start", &|of| some(of.pulled));
    by_partition("pulled_bytes", "Bytes of the records taken since the start", &|of| some(of.pulled_bytes));
    by_partition("keys_deleted", "Deleted keys that still have a record", &|of| some(of.records_deleted));
    by_partition("keys_expiring", "Keys with a value that expires", &|of| some(of.records_expiring));
    by_partition("hints", "Hints kept here for the other replicas", &|of| some(of.hints));
    by_partition("hints_oldest_seconds", "Age of the oldest hint", &|of| Some(of.hint_ms? / 1_000));
    registry
}

type Gauges = Family<[(&'static str, String); 1], Gauge<u64, AtomicU64>>;

fn gauges(label: &'static str, samples: impl Iterator<Item = (impl ToString, Option<u64>)>) -> Gauges {
    let gauges = Gauges::default();
    for (of, value) in samples {
        if let Some(value) = value {
            gauges.get_or_create(&[(label, of.to_string())]).set(value);
        }
    }
    gauges
}
