//! The metrics of data safety: the figures of the first line of `quorate status`, as this node sees the cluster.

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use quorate_protocol::membership::layout::Safety;

/// Renders these metrics in Prometheus' text format, without the last line.
pub(crate) fn render(safety: Safety) -> String {
    let (mut text, mut registry) = (String::new(), Registry::with_prefix("quorate"));
    for (name, help, value) in [
        ("partitions", "Partitions of the cluster", safety.partitions),
        ("partitions_under_replicated", "Partitions that lack a copy in this node's reach", safety.under_replicated),
        ("partitions_unavailable", "Partitions that lack a majority in this node's reach", safety.unavailable),
        (
            "failures_tolerated",
            "How many further nodes may fail before a partition lacks a majority",
            safety.failures_tolerated,
        ),
    ] {
        registry.register(name, help, ConstGauge::new(value as u64));
    }
    encode_registry(&mut text, &registry).expect("writing to a string does not fail");
    text
}
