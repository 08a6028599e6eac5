//! The OTLP/HTTP client: sends a batch of spans, and reads from the answer how many spans were accepted.
//!
//! - *Upon a success*: the collector has the batch, except the spans that `partialSuccess` counts as rejected.
//! - *Upon 429, 502, 503, 504 or no answer*: send the batch again, with exponential backoff and not before
//!   `Retry-After`.
//! - *Upon any other answer*: the batch is lost. A redirect is not followed, because the headers may hold a key.

use std::time::{Duration, SystemTime};

use backon::{BackoffBuilder, ExponentialBuilder};
use bytes::Bytes;
use quorate_config::{Endpoint, Headers};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION, RETRY_AFTER};
use reqwest::{Client, Response, StatusCode};
use serde_json::Value;

const SEND_WITHIN: Duration = Duration::from_secs(5);

/// The pauses double, so the retries of a batch span 16 to 31 seconds: enough for a collector to restart.
const RETRIES_MAX: usize = 5;
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_mins(1);

const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Most characters that the log quotes from an answer.
const QUOTED_MAX: usize = 200;

/// OpenTelemetry's variables for headers. The first that is set counts.
const HEADER_VARIABLES: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"];

pub(super) struct Collector {
    http: Client,
    endpoint: Endpoint,
    /// The problem that was logged last, as long as that problem lasts.
    logged: Option<(std::mem::Discriminant<Trouble>, Option<StatusCode>)>,
}

/// Why the collector has not simply taken a batch.
#[derive(Debug, thiserror::Error)]
enum Trouble {
    #[error("{}", cause(.0))]
    NoAnswer(#[from] reqwest::Error),
    #[error("it answers {status} {message}")]
    Refused { status: StatusCode, message: String, retry_after: Option<Duration> },
    #[error("it redirects to {location}; set trace.endpoint to the receiver itself")]
    Redirect { location: String },
    #[error("its answer is not that of an OTLP receiver; check trace.endpoint")]
    NoReceiver,
    /// The collector has rejected some spans of a batch. With no rejected span, the message is a warning.
    #[error("it has rejected {rejected} spans of a batch: {message}")]
    Partial { rejected: u64, message: String },
}

impl Collector {
    /// Logs the error and returns `None` if no HTTP client can be made.
    pub(super) fn new(endpoint: Endpoint, headers: Option<Headers>) -> Option<Self> {
        let headers = headers.or_else(headers_of_environment).map(|it| header_map(&it)).unwrap_or_default();
        let builder =
            Client::builder().timeout(SEND_WITHIN).redirect(reqwest::redirect::Policy::none()).default_headers(headers);
        // Plain HTTP must work on a machine without root certificates.
        let built = if endpoint.expose().starts_with("http:") { builder.tls_certs_only([]) } else { builder }.build();
        let built =
            built.inspect_err(|error| tracing::error!(%endpoint, error = cause(error), "traces cannot be exported"));
        Some(Self { http: built.ok()?, endpoint, logged: None })
    }

    /// Sends an encoded batch of `count` spans, and returns how many of them the collector has taken.
    pub(super) async fn deliver(&mut self, batch: Bytes, count: u64) -> u64 {
        let mut backoff =
            ExponentialBuilder::new().with_min_delay(BACKOFF_MIN).with_max_times(RETRIES_MAX).with_jitter().build();
        loop {
            let trouble = self.send(batch.clone()).await.err();
            self.log_change(trouble.as_ref());
            let asked = match trouble {
                None => return count,
                Some(Trouble::Partial { rejected, .. }) => return count.saturating_sub(rejected),
                Some(Trouble::NoAnswer(_)) => None,
                Some(Trouble::Refused { status, retry_after, .. }) if matches!(status.as_u16(), 429 | 502..=504) => {
                    retry_after
                }
                Some(Trouble::Refused { .. } | Trouble::Redirect { .. } | Trouble::NoReceiver) => return 0,
            };
            let Some(pause) = backoff.next() else { return 0 };
            tokio::time::sleep(pause.max(asked.unwrap_or_default().min(RETRY_AFTER_MAX))).await;
        }
    }

    async fn send(&self, batch: Bytes) -> Result<(), Trouble> {
        let request = self.http.post(self.endpoint.expose()).header(CONTENT_TYPE, "application/json");
        let response = request.body(batch).send().await?;
        let (status, header) = (response.status(), |name| response.headers().get(name)?.to_str().ok());
        if status.is_redirection() {
            return Err(Trouble::Redirect { location: quoted(header(LOCATION).unwrap_or("another address")) });
        }
        let retry_after = header(RETRY_AFTER).and_then(delay_of);
        // A web server may answer any request with its start page, or with a login form.
        let is_page = header(CONTENT_TYPE).is_some_and(|it| it.starts_with("text/html"));
        let answer = read_json(response).await;
        if !status.is_success() {
            let message = answer.ok().and_then(|it| it["message"].as_str().map(quoted)).unwrap_or_default();
            return Err(Trouble::Refused { status, message, retry_after });
        }
        if is_page { Err(Trouble::NoReceiver) } else { check_partial_success(&answer?) }
    }

    /// Logs when a problem with the collector begins, when another problem replaces it, and when it ends.
    fn log_change(&mut self, trouble: Option<&Trouble>) {
        let status = if let Some(Trouble::Refused { status, .. }) = trouble { Some(*status) } else { None };
        let (endpoint, now) = (&self.endpoint, trouble.map(|it| (std::mem::discriminant(it), status)));
        if std::mem::replace(&mut self.logged, now) == now {
            return;
        }
        match trouble {
            None => tracing::info!(%endpoint, "the collector takes spans again"),
            Some(error @ Trouble::Partial { .. }) => {
                tracing::warn!(%endpoint, error = error.to_string(), "the collector objects to spans");
            }
            Some(error) => tracing::warn!(%endpoint, error = error.to_string(), "the collector takes no spans"),
        }
    }
}

/// A malformed variable does not stop the node: it may be meant for another program.
fn headers_of_environment() -> Option<Headers> {
    let is_set = |variable| Some((variable, std::env::var(variable).ok().filter(|it| !it.trim().is_empty())?));
    let (variable, text) = HEADER_VARIABLES.into_iter().find_map(is_set)?;
    let ignore =
        |(): &()| tracing::warn!(variable, "a variable is ignored: write its headers as name=value,name=value");
    text.parse().inspect_err(ignore).ok()
}

fn header_map(headers: &Headers) -> HeaderMap {
    let header = |(name, value): &(String, String)| {
        let mut value = HeaderValue::from_str(value).expect("the configuration allows no control characters");
        value.set_sensitive(true);
        (name.parse().expect("the configuration allows only tokens as names"), value)
    };
    headers.expose().iter().map(header).collect()
}

/// Reads `Retry-After`: a number of seconds, or a date.
fn delay_of(text: &str) -> Option<Duration> {
    let until_date = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    text.parse().ok().map(Duration::from_secs).or_else(until_date)
}

/// Returns null for a body that is empty or not JSON.
async fn read_json(mut response: Response) -> Result<Value, Trouble> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Err(Trouble::NoReceiver);
        }
        body.extend(chunk);
    }
    Ok(serde_json::from_slice(&body).unwrap_or_default())
}

/// Protobuf's JSON allows two spellings of a field, and writes a count as a number or as a text.
fn check_partial_success(answer: &Value) -> Result<(), Trouble> {
    let field = |of: &Value, [camel, snake]: [&str; 2]| of.get(camel).unwrap_or(&of[snake]).clone();
    let partial = field(answer, ["partialSuccess", "partial_success"]);
    let rejected = field(&partial, ["rejectedSpans", "rejected_spans"]);
    let rejected = rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok()).unwrap_or(0);
    let message = field(&partial, ["errorMessage", "error_message"]).as_str().map(quoted).unwrap_or_default();
    if rejected == 0 && message.is_empty() { Ok(()) } else { Err(Trouble::Partial { rejected, message }) }
}

fn quoted(text: &str) -> String {
    text.chars().take(QUOTED_MAX).collect()
}

fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}
