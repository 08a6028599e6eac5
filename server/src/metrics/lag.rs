//! The metric of the lag between regions. Each scrape builds it again, because regions come and go.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::node::Server;

/// Renders the lag metric in Prometheus' text format, without the last line.
pub(crate) fn render(Server { node, .. }: &Server) -> String {
    let Some(own) = node.layout().regions().of(node.me()) else { return String::new() };
    let gauges = Family::<[(&str, String); 2], Gauge<f64, AtomicU64>>::default();
    for (region, ms) in node.lag_ms() {
        let labels = [("from", region.to_string()), ("to", own.to_string())];
        gauges.get_or_create(&labels).set(Duration::from_millis(ms).as_secs_f64());
    }
    let (mut text, mut registry) = (String::new(), Registry::with_prefix("quorate"));
    registry.register("region_lag_seconds", "Age of the oldest write that is not known to have arrived", gauges);
    encode_registry(&mut text, &registry).expect("writing to a string does not fail");
    text
}
