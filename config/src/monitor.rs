//! `[monitor]` and `[trace]`: what a node records about requests.

use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::origin::mask_logins;
use crate::reader::{Decoder, Subtable};
use crate::setting::{HOUR, MILLISECOND};

/// The slow log, and metrics by bucket. Section `[monitor]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Monitor {
    /// `monitor.slow_after`: a request that takes this long enters the slow log.
    pub slow_after: Duration,
    /// `monitor.slow_entries`: how many of the newest slow log entries the node keeps.
    pub slow_entries: usize,
    /// `monitor.metrics_by_bucket`: whether requests are also counted and timed for each bucket.
    pub metrics_by_bucket: bool,
}

/// Distributed tracing. Section `[trace]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Trace {
    /// `trace.endpoint`: the collector. Default: nothing is traced.
    pub endpoint: Option<Endpoint>,
    /// `trace.headers`: sent with each batch, such as a key. Default: those of OpenTelemetry's variables.
    pub headers: Option<Headers>,
    /// `trace.timeout`: how long the collector has to take a batch, with all retries.
    pub timeout: Duration,
    /// `trace.sample`: the share of requests that is traced, of those without a `traceparent`.
    pub sample: f64,
}

/// The URL of an OTLP/HTTP receiver, with its path. Only [`Self::expose`] shows a `user:password@` in it.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint(String);

/// HTTP headers, written as in `OTEL_EXPORTER_OTLP_HEADERS`: `name=value,name=value`, with percent-encoded values.
/// Only [`Self::expose`] shows them.
#[derive(Clone, PartialEq, Eq)]
pub struct Headers(Vec<(String, String)>);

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
        let headers = table.key("headers").or_unset("those of OTEL_EXPORTER_OTLP_HEADERS");
        let timeout = table.key("timeout").within(MILLISECOND, HOUR).or(10_000 * MILLISECOND);
        let trace = Self { endpoint, headers, timeout, sample: table.key("sample").within(0.0, 1.0).or(0.001) };
        table.finish();
        trace
    }
}

impl Endpoint {
    /// The URL with its login.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl std::str::FromStr for Endpoint {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let text = text.trim_end_matches('/');
        let rest = text.strip_prefix("http://").or(text.strip_prefix("https://")).ok_or(())?;
        let (host, path) = rest.split_once('/').map_or((rest, "/v1/traces"), |(host, _)| (host, ""));
        let host = host.rsplit_once('@').map_or(host, |(_login, host)| host);
        // With one of these characters in the password, a URL parser would take the user's name for the host.
        let is_login_whole = rest.rsplit_once('@').is_none_or(|(login, _)| !login.contains(['/', '\\', '?', '#']));
        let is_host = [host, &format!("{host}:80")].iter().any(|it| it.parse::<crate::Address>().is_ok());
        (is_host && is_login_whole && !text.contains(' ')).then(|| Self(format!("{text}{path}"))).ok_or(())
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Some collectors take their secret in the query.
        let (url, query) = self.0.split_once('?').map_or((&*self.0, ""), |(url, _)| (url, "?***"));
        write!(f, "{}{query}", mask_logins(url))
    }
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Endpoint({self})")
    }
}

impl Headers {
    /// Most bytes of a name.
    const NAME_BYTES_MAX: usize = 256;

    /// The names and values. A name is a token of HTTP, and a value has no control characters.
    pub fn expose(&self) -> &[(String, String)] {
        &self.0
    }
}

impl std::str::FromStr for Headers {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let header = |pair: &str| {
            let (name, value) = pair.split_once('=')?;
            let (name, value) = (name.trim(), percent_decode_str(value.trim()).decode_utf8().ok()?);
            let is_token = (1..=Self::NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
            (is_token && !value.contains(char::is_control)).then(|| (name.to_owned(), value.into_owned()))
        };
        text.split(',').filter(|pair| !pair.trim().is_empty()).map(header).collect::<Option<_>>().map(Self).ok_or(())
    }
}

impl std::fmt::Debug for Headers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Headers({})", self.0.len())
    }
}
