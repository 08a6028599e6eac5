//! `[monitor]` and `[trace]`: what a node records about requests.

use std::time::Duration;

use crate::reader::{Decoder, Subtable};
use crate::setting::{HOUR, MILLISECOND};

/// The slow log, and metrics by bucket. Section `[monitor]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Monitor {
    /// `monitor.slow_after`: a request that takes this long enters the slow log.
    pub slow_after: Duration,
    /// `monitor.slow_entries`: how many of the newest the node keeps.
    pub slow_entries: usize,
    /// `monitor.metrics_by_bucket`: whether requests are also counted and timed for each bucket.
    pub metrics_by_bucket: bool,
}

/// Distributed tracing. Section `[trace]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Trace {
    /// `trace.endpoint`: the collector. Default: nothing is traced.
    pub endpoint: Option<Endpoint>,
    /// `trace.sample`: the share of requests that is traced, of those without a `traceparent`.
    pub sample: f64,
}

/// The URL of an OTLP/HTTP receiver, with its path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(String);

impl Monitor {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        let mut table = decoder.table("monitor", "[monitor]", subtable);
        let monitor = Self {
            slow_after: table.key("slow_after").within(Duration::ZERO, HOUR).or(100 * MILLISECOND),
            slow_entries: table.key("slow_entries").within(1, 4096).or(256),
            metrics_by_bucket: table.key("metrics_by_bucket").or(false),
        };
        table.finish();
        monitor
    }
}

impl Trace {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        let mut table = decoder.table("trace", "[trace]", subtable);
        let endpoint = table.key("endpoint").or_unset("nothing is traced");
        let trace = Self { endpoint, sample: table.key("sample").within(0.0, 1.0).or(0.001) };
        table.finish();
        trace
    }
}

impl std::str::FromStr for Endpoint {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let text = text.trim_end_matches('/');
        let rest = text.strip_prefix("http://").or(text.strip_prefix("https://")).ok_or(())?;
        let (host, path) = rest.split_once('/').map_or((rest, "/v1/traces"), |(host, _)| (host, ""));
        let is_host = [host, &format!("{host}:80")].iter().any(|it| it.parse::<crate::Address>().is_ok());
        (is_host && !text.contains([' ', '@'])).then(|| Self(format!("{text}{path}"))).ok_or(())
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}
