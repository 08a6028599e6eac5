//! The export of spans by OTLP/HTTP, in its JSON encoding.
//!
//! **Promise.** No request waits for the collector. Spans that do not fit into the queue, or are refused, are counted
//! and dropped.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::metrics::counter::Counter;
use quorate_config::Endpoint;
use quorate_rpc::trace::TraceParent;
use serde_json::{Value, json};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::spawn_blocking;

use super::Record;
use crate::node::Server;

const QUEUE_MAX: usize = 8_192;
const BATCH_MAX: usize = 512;

/// The pause after a batch that was not full, or has failed.
const PAUSE: Duration = Duration::from_millis(200);
const SEND_WITHIN: Duration = Duration::from_secs(5);

type Ended = (TraceParent, Record);

/// Its task ends when the last span is sent.
#[derive(Debug)]
pub(super) struct Exporter {
    pub(super) sample: f64,
    queue: Sender<Ended>,
    dropped: Counter,
}

impl Exporter {
    pub(super) fn start(endpoint: &Endpoint, sample: f64, server: &Arc<Server>) -> Arc<Self> {
        let (queue, spans) = channel(QUEUE_MAX);
        server.spawn(|server| run(server, endpoint.to_string(), spans));
        Arc::new(Self { sample, queue, dropped: server.metrics.monitor.spans_dropped.clone() })
    }

    pub(super) fn send(&self, ids: TraceParent, record: Record) {
        self.dropped.inc_by(self.queue.try_send((ids, record)).is_err().into());
    }
}

async fn run(server: Arc<Server>, endpoint: String, mut spans: Receiver<Ended>) {
    let builder = reqwest::Client::builder().timeout(SEND_WITHIN).redirect(reqwest::redirect::Policy::none());
    // Plain HTTP must work on a machine without root certificates.
    let http = match if endpoint.starts_with("http:") { builder.tls_certs_only([]) } else { builder }.build() {
        Ok(http) => http,
        Err(error) => return tracing::error!(endpoint, error = cause(&error), "traces cannot be exported"),
    };
    let (metrics, mut batch, mut has_failed) = (&server.metrics.monitor, Vec::new(), false);
    while let count @ 1.. = spans.recv_many(&mut batch, BATCH_MAX).await {
        let (of, batch) = (Arc::clone(&server), std::mem::take(&mut batch));
        let Ok(body) = spawn_blocking(move || encode(&of, &batch).to_string()).await else { return };
        let sent = http.post(&endpoint).header("content-type", "application/json").body(body).send().await;
        let sent = sent.and_then(reqwest::Response::error_for_status);
        match (&sent, std::mem::replace(&mut has_failed, sent.is_err())) {
            (Err(error), false) => tracing::warn!(endpoint, error = cause(error), "the collector takes no spans"),
            (Ok(_), true) => tracing::info!(endpoint, "the collector takes spans again"),
            _ => {}
        }
        if has_failed { &metrics.spans_dropped } else { &metrics.spans_sent }.inc_by(count as u64);
        if has_failed || count < BATCH_MAX {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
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
