//! The metrics of change feeds. Each scrape builds them again, because feeds come and go.

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_node::replica::change_log::{self, retention};

use crate::node::Server;

/// Renders the feed metrics in Prometheus' text format, without the last line.
pub(crate) fn render(Server { node, .. }: &Server) -> String {
    let [bytes, ages, lags]: [Family<[(&str, String); 1], Gauge>; 3] = Default::default();
    for (bucket, size) in retention::sizes(node) {
        let labels = [("bucket", bucket.to_string())];
        bytes.get_or_create(&labels).set(size.bytes.cast_signed());
        ages.get_or_create(&labels).set(size.age_ms.cast_signed() / 1_000);
    }
    for (bucket, ms) in change_log::lags(node) {
        lags.get_or_create(&[("bucket", bucket.to_string())]).set(ms.cast_signed() / 1_000);
    }
    let (mut text, mut registry) = (String::new(), Registry::with_prefix("quorate"));
    registry.register("feed_log_bytes", "Size of the change logs on this node, before compression", bytes);
    registry.register("feed_log_age_seconds", "Age of the oldest entry in the change logs on this node", ages);
    registry.register(
        "feed_behind_seconds",
        "How far behind the slowest consumer is that has lately asked this node",
        lags,
    );
    encode_registry(&mut text, &registry).expect("writing to a string does not fail");
    text
}
