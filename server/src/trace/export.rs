//! The export of spans by OTLP/HTTP, in its JSON encoding.
//!
//! **Promise.** No request waits for the collector. A span counts as sent only if the [`Collector`] has accepted it.
//! Spans that the collector refuses, or that do not fit into the queue, are counted as dropped.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry_http::HttpError;
use opentelemetry_otlp::{Protocol, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use prometheus_client::metrics::counter::Counter;
use quorate_config::{Endpoint, Trace};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::collector::{Collector, cause};
use crate::node::Server;

const QUEUE_MAX: usize = 8_192;
const BATCH_MAX: usize = 512;

/// The pause after a batch that was not full, or has failed.
const PAUSE: Duration = Duration::from_millis(200);

/// The handle for exporting spans. The exporter's task ends when the last span is sent.
#[derive(Debug)]
pub(super) struct Exporter {
    pub(super) sample: f64,
    queue: Sender<SpanData>,
    dropped: Counter,
}

impl Exporter {
    /// Returns `None` without an endpoint, and logs the error if no HTTP client can be made.
    pub(super) fn start(config: &Trace, server: &Arc<Server>) -> Option<Arc<Self>> {
        let endpoint = config.endpoint.as_ref()?;
        let log = |error: &HttpError| tracing::error!(%endpoint, error = cause(&**error), "traces cannot be exported");
        let (otlp, collector) = connect(endpoint, config, server).inspect_err(log).ok()?;
        let (queue, spans) = channel(QUEUE_MAX);
        server.spawn(|it| server.node.env.tracer.exports.track_future(run(it, otlp, collector, spans)));
        Some(Arc::new(Self { sample: config.sample, queue, dropped: server.metrics.monitor.spans_dropped.clone() }))
    }

    pub(super) fn send(&self, span: SpanData) {
        self.dropped.inc_by(self.queue.try_send(span).is_err().into());
    }
}

fn connect(endpoint: &Endpoint, config: &Trace, server: &Server) -> Result<(SpanExporter, Arc<Collector>), HttpError> {
    let collector = Arc::new(Collector::new(endpoint.clone(), config)?);
    // The collector has the real endpoint, which may hold a secret.
    let builder = SpanExporter::builder().with_http().with_endpoint("http://collector.invalid");
    let builder = builder.with_protocol(Protocol::HttpJson).with_timeout(config.timeout);
    let retries = RetryPolicy::recommended().with_max_retries(usize::MAX);
    let mut otlp = builder.with_retry_policy(retries).with_shared_http_client(collector.clone()).build()?;
    let service = [
        KeyValue::new("service.name", "quorate"),
        KeyValue::new("service.namespace", server.config.cluster.id.to_string()),
        KeyValue::new("service.instance.id", server.node.me().to_string()),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
    ];
    otlp.set_resource(&Resource::builder_empty().with_attributes(service).build());
    Ok((otlp, collector))
}

async fn run(server: Arc<Server>, otlp: SpanExporter, collector: Arc<Collector>, mut spans: Receiver<SpanData>) {
    let (metrics, flushing) = (&server.metrics.monitor, &server.node.env.tracer.flushing);
    loop {
        let mut batch = Vec::new();
        if flushing.run_until_cancelled(spans.recv_many(&mut batch, BATCH_MAX)).await.is_none() {
            // A span that is still open must not keep the node from stopping.
            spans.close();
            spans.recv_many(&mut batch, BATCH_MAX).await;
        }
        let count @ 1.. = batch.len() as u64 else { return };
        let sent = otlp.export(batch).await;
        let taken = sent.map_or(0, |()| count.saturating_sub(collector.rejected.load(Ordering::Relaxed)));
        metrics.spans_sent.inc_by(taken);
        metrics.spans_dropped.inc_by(count - taken);
        if taken == 0 || count < BATCH_MAX as u64 {
            flushing.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
        }
    }
}
