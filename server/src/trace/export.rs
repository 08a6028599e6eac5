//! The export of spans by OTLP/HTTP, in its JSON encoding.
//!
//! **Promise.** No request waits for the collector. A span counts as sent only if the [`Collector`] has accepted it.
//! Spans that the collector refuses, or that do not fit into the queue, are counted as dropped.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::metrics::counter::Counter;
use quorate_rpc::trace::TraceParent;
use serde_json::{Value, json};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::spawn_blocking;

use super::Record;
use super::collector::Collector;
use crate::node::Server;

const QUEUE_MAX: usize = 8_192;
const BATCH_MAX: usize = 512;

/// The pause after a batch that was not full, or has failed.
const PAUSE: Duration = Duration::from_millis(200);

type Ended = (TraceParent, Record);

/// The handle for exporting spans. The exporter's task ends when the last span is sent.
#[derive(Debug)]
pub(super) struct Exporter {
    pub(super) sample: f64,
    queue: Sender<Ended>,
    dropped: Counter,
}

impl Exporter {
    pub(super) fn start(config: &quorate_config::Trace, server: &Arc<Server>) -> Option<Arc<Self>> {
        let collector = Collector::new(config.endpoint.clone()?, config.headers.clone())?;
        let (queue, spans) = channel(QUEUE_MAX);
        server.spawn(|it| server.node.env.tracer.exports.track_future(run(it, collector, spans)));
        Some(Arc::new(Self { sample: config.sample, queue, dropped: server.metrics.monitor.spans_dropped.clone() }))
    }

    pub(super) fn send(&self, ids: TraceParent, record: Record) {
        self.dropped.inc_by(self.queue.try_send((ids, record)).is_err().into());
    }
}

async fn run(server: Arc<Server>, mut collector: Collector, mut spans: Receiver<Ended>) {
    let (metrics, flushing) = (&server.metrics.monitor, &server.node.env.tracer.flushing);
    loop {
        let mut batch = Vec::new();
        if flushing.run_until_cancelled(spans.recv_many(&mut batch, BATCH_MAX)).await.is_none() {
            // A span that is still open must not keep the node from stopping.
            spans.close();
            spans.recv_many(&mut batch, BATCH_MAX).await;
        }
        let (count @ 1.., of) = (batch.len() as u64, Arc::clone(&server)) else { return };
        let Ok(body) = spawn_blocking(move || encode(&of, &batch).to_string()).await else { return };
        let taken = collector.deliver(body.into(), count).await;
        metrics.spans_sent.inc_by(taken);
        metrics.spans_dropped.inc_by(count - taken);
        if taken == 0 || count < BATCH_MAX as u64 {
            flushing.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
        }
    }
}

fn encode(server: &Server, batch: &[Ended]) -> Value {
    let attribute = |(key, value): &(&str, String)| json!({ "key": key, "value": { "stringValue": value } });
    let nanos = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_string();
    let span = |(ids, it): &Ended| {
        json!({
            "traceId": format!("{:032x}", ids.trace),
            "spanId": format!("{:016x}", ids.span),
            "parentSpanId": if it.parent == 0 { String::new() } else { format!("{:016x}", it.parent) },
            "name": it.name,
            "kind": it.kind as u8,
            "startTimeUnixNano": nanos(it.began),
            "endTimeUnixNano": it.ended.map(nanos),
            "attributes": Vec::from_iter(it.attributes.iter().map(attribute)),
            "status": { "code": if it.has_failed { 2 } else { 0 } },
        })
    };
    let resource = [
        ("service.name", "quorate".into()),
        ("service.namespace", server.config.cluster.id.to_string()),
        ("service.instance.id", server.node.me().to_string()),
        ("service.version", env!("CARGO_PKG_VERSION").into()),
    ];
    json!({ "resourceSpans": [{
        "resource": { "attributes": resource.each_ref().map(attribute) },
        "scopeSpans": [{ "scope": { "name": "quorate" }, "spans": Vec::from_iter(batch.iter().map(span)) }],
    }] })
}
