//! The metrics of data safety: the figures of the first line of `quorate status`, as this node sees the cluster,
//! and what stops healing.

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use quorate_protocol::membership::layout::{Obstacle, Safety};

/// Renders these metrics in Prometheus' text format, without the last line.
pub(crate) fn render(safety: Safety, obstacles: &[&str]) -> String {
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
    let waits = Family::<[(&str, &str); 1], Gauge>::default();
    for reason in Obstacle::NAMES {
        waits.get_or_create(&[("reason", reason)]).set(obstacles.iter().map(|it| i64::from(*it == reason)).sum());
    }
    registry.register("healing_waits", "Members that are down, and that healing cannot replace", waits);
    encode_registry(&mut text, &registry).expect("writing to a string does not fail");
    text
}
