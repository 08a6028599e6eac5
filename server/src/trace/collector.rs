//! The HTTP client of the OTLP exporter. The exporter encodes and retries; this client reads from each answer how many
//! spans the collector has taken, which the exporter does not tell.
//!
//! A redirect is not followed, because the headers may hold a key.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use opentelemetry_http::{HttpClient, HttpError, Request, Response};
use parking_lot::Mutex;
use quorate_config::{Endpoint, Trace, shortened};
use reqwest::Client;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, LOCATION};
use serde_json::Value;

#[derive(Debug)]
pub(super) struct Collector {
    http: Client,
    endpoint: Endpoint,
    /// The headers of `trace.headers`, which replace those of OpenTelemetry's variables.
    headers: Option<HeaderMap>,
    /// How many spans the last answer has rejected, if its status was a success.
    pub(super) rejected: AtomicU64,
    /// The problem that was logged last, as long as that problem lasts.
    logged: Mutex<Option<std::mem::Discriminant<Trouble>>>,
}

/// Why the collector has not simply taken a batch.
#[derive(Debug, thiserror::Error)]
enum Trouble {
    #[error("{0}")]
    NoAnswer(String),
    #[error("it answers {status} {message}")]
    Refused { status: reqwest::StatusCode, message: String },
    #[error("it redirects to {location}; set trace.endpoint to the receiver itself")]
    Redirect { location: String },
    #[error("its answer is not that of an OTLP receiver; check trace.endpoint")]
    NoReceiver,
    /// With no rejected span, the message is a warning.
    #[error("it has rejected {rejected} spans of a batch: {message}")]
    Partial { rejected: u64, message: String },
}

impl Collector {
    pub(super) fn new(endpoint: Endpoint, config: &Trace) -> Result<Self, HttpError> {
        let headers = config
            .headers
            .as_ref()
            .map(|headers| headers.expose().iter().map(|(name, value)| Ok((name.parse()?, value.parse()?))).collect());
        let headers: Result<_, HttpError> = headers.transpose();
        let builder = Client::builder().timeout(config.timeout).redirect(reqwest::redirect::Policy::none());
        // Plain HTTP must work on a machine without root certificates.
        let http = if endpoint.expose().starts_with("http:") { builder.tls_certs_only([]) } else { builder }.build()?;
        Ok(Self { http, endpoint, headers: headers?, rejected: AtomicU64::new(0), logged: Mutex::default() })
    }

    /// Logs when a problem with the collector begins, when another problem replaces it, and when it ends.
    fn log_change(&self, trouble: Option<&Trouble>) {
        let (endpoint, now) = (&self.endpoint, trouble.map(std::mem::discriminant));
        if std::mem::replace(&mut *self.logged.lock(), now) != now {
            match trouble {
                None => tracing::info!(%endpoint, "the collector takes spans again"),
                Some(error) => tracing::warn!(%endpoint, error = shortened(error), "the collector refuses spans"),
            }
        }
    }
}

#[async_trait::async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (head, body) = request.into_parts();
        let mut headers = self.headers.clone().unwrap_or_else(|| head.headers.clone());
        headers.extend([CONTENT_TYPE, CONTENT_ENCODING].into_iter().filter_map(|name| {
            let value = head.headers.get(&name)?.clone();
            Some((name, value))
        }));
        // The builder turns a login in the URL into a header.
        let (head, _) =
            Request::try_from(self.http.post(self.endpoint.expose()).headers(headers).build()?)?.into_parts();
        let answer = self.http.send_bytes(Request::from_parts(head, body)).await;
        let trouble = answer.as_ref().map_or_else(|error| Some(Trouble::NoAnswer(cause(&**error))), Trouble::of);
        self.log_change(trouble.as_ref());
        let rejected = match trouble {
            None => 0,
            Some(Trouble::Partial { rejected, .. }) => rejected,
            Some(_) => u64::MAX,
        };
        self.rejected.store(rejected, Ordering::Relaxed);
        answer
    }
}

impl Trouble {
    fn of(answer: &Response<Bytes>) -> Option<Self> {
        let (status, header) = (answer.status(), |name| answer.headers().get(name)?.to_str().ok());
        let json: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        if status.is_redirection() {
            return Some(Self::Redirect { location: header(LOCATION).unwrap_or("another address").to_owned() });
        }
        if !status.is_success() {
            return Some(Self::Refused { status, message: json["message"].as_str().unwrap_or_default().to_owned() });
        }
        // A web server may answer any request with its start page, or with a login form.
        if header(CONTENT_TYPE).is_some_and(|it| it.starts_with("text/html")) {
            return Some(Self::NoReceiver);
        }
        // Protobuf's JSON allows two spellings of a field, and writes a count as a number or as a text.
        let field = |of: &Value, [camel, snake]: [&str; 2]| of.get(camel).unwrap_or(&of[snake]).clone();
        let partial = field(&json, ["partialSuccess", "partial_success"]);
        let rejected = field(&partial, ["rejectedSpans", "rejected_spans"]);
        let rejected = rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok()).unwrap_or(0);
        let message = field(&partial, ["errorMessage", "error_message"]).as_str().unwrap_or_default().to_owned();
        (rejected > 0 || !message.is_empty()).then_some(Self::Partial { rejected, message })
    }
}

pub(super) fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}
