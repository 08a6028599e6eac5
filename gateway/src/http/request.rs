//! Request parsing: path, query, headers and body. Keys are bytes, so none of these parts needs to be UTF-8.

use std::borrow::Cow;
use std::convert::Infallible;
use std::fmt::Display;
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use bytes::Bytes;
use http_body_util::BodyExt;
use percent_encoding::percent_decode;
use quorate_client::{Bucket, BucketProperties, Client, Level, Reason, Token};
use quorate_server::Unread;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use utoipa::IntoParams;

use super::Gateway;
use super::connection::TRANSFER_MAX;
use super::login::Caller;
use super::problem::Problem;
use crate::session_token::SessionToken;

/// The longest time that `Quorate-Deadline` gives a request.
const DEADLINE_MAX: Duration = Duration::from_mins(1);

// The options that are headers, for `Head::takes`.
pub(super) const LEVEL: &str = "Quorate-Level";
pub(super) const SESSION: &str = "Quorate-Session";
pub(super) const CONTEXT: &str = "Quorate-Context";
pub(super) const DEADLINE: &str = "Quorate-Deadline";
pub(super) const MERGE: &str = "Quorate-Merge";
pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
pub(super) const IF_MATCH: &str = "If-Match";
pub(super) const IF_NONE_MATCH: &str = "If-None-Match";

/// The head of a request.
pub(super) struct Head {
    /// The method is `GET` or `HEAD`.
    is_read: bool,
    uri: Uri,
    headers: HeaderMap,
}

/// A request and its caller.
pub(super) struct ApiRequest {
    pub(super) head: Head,
    pub(super) caller: Arc<Caller>,
}

/// Which key a path names.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct KeyPath<'a> {
    #[param(value_type = String, example = "default")]
    pub(super) bucket: Cow<'a, str>,
    /// 1 to 1,024 bytes, percent-encoded. It may contain slashes.
    #[param(value_type = String, example = "cart:7", min_length = 1)]
    pub(super) key: Cow<'a, [u8]>,
}

/// The level that a request names.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct Named {
    /// `any` (writes only), `one`, `quorum`, `all`, `linearizable`, counts such as `r2w1`, or a bound such as
    /// `within:2s`. With regions also `local_quorum` or `each_quorum`. `?level=` overrides this header. Without either,
    /// the level of the listener or of the bucket counts.
    #[param(rename = "Quorate-Level", value_type = Option<String>, nullable = false, example = "quorum")]
    #[param(pattern = "^(any|one|(local_|each_)?quorum|all|linearizable|r[1-7]w[1-7]|within:[0-9]+(ms|s|m|min|h))$")]
    pub(super) level: Option<Level>,
}

/// The session of a request.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct InSession {
    /// `new`, or this header of the last answer. A read then shows what the session has written or read, at any level.
    #[param(rename = "Quorate-Session", value_type = Option<String>, nullable = false)]
    token: Option<SessionToken>,
}

/// The fencing token of a write.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Fenced {
    /// The token of a lock. The write is linearizable, and gets 409 once a later holder has written the key.
    #[param(value_type = Option<String>, nullable = false, pattern = r"^([0-9]+\.){4}[0-9]+$")]
    fence: Option<Token>,
}

/// What a client that fails over says of each attempt.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct Attempted {
    /// 1 if this `Idempotency-Key` was never sent before, else more. With it, an operation id leaves the level of a
    /// `PUT` or `DELETE` as it is.
    #[param(rename = "Quorate-Attempt", value_type = Option<String>, nullable = false, pattern = "^[+]?[0-9]+$")]
    pub(super) attempt: Option<NonZeroU16>,
    /// The node neither begins nor waits after this time of its clock, in milliseconds since 1970.
    #[param(rename = "Quorate-Deadline", value_type = Option<String>, nullable = false, pattern = "^[+]?[0-9]+$")]
    deadline_ms: Option<u64>,
}

/// How an answer shows JSON values.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes")]
pub(super) struct Decoded {
    /// `true`: a value that is JSON stands in the field `json`, in place of `value`.
    #[param(nullable = false)]
    json: Option<bool>,
}

impl FromRequestParts<()> for ApiRequest {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self, Infallible> {
        let caller = parts.extensions.remove().expect("the connection has added it");
        Ok(Self::new(parts, caller))
    }
}

impl Head {
    /// Parses a path like `/v1/kv/BUCKET/KEY`.
    pub(super) fn key_path(&self) -> KeyPath<'_> {
        let mut parts = self.uri.path().as_bytes().splitn(5, |byte| *byte == b'/').skip(3);
        let mut next = || percent_decode(parts.next().unwrap_or_default());
        KeyPath { bucket: next().decode_utf8_lossy(), key: next().into() }
    }

    /// Refuses any parameter or option that is not in `known`, so that none is silently ignored. In `known`, the name
    /// of a header begins with a capital letter. [`LEVEL`] also allows the parameter `level`.
    pub(super) fn takes(&self, known: &[&str]) -> Result<(), Problem> {
        let names = || self.pairs().map(|(name, _)| name);
        // Among more names than are known, one is repeated or unknown.
        let is_repeated = |(index, name): &(usize, &str)| names().take(*index).any(|it| it == *name);
        if let Some((_, name)) = names().take(known.len() + 1).enumerate().find(is_repeated) {
            return Err(Problem::invalid(format_args!("the parameter {name:?} is given twice")));
        }
        if let Some(name) = self.contradicted_header() {
            return Err(Problem::invalid(format_args!("the header {name:?} is given twice, with different values")));
        }
        let is_known = |name: &str| known.iter().any(|it| it.eq_ignore_ascii_case(name));
        let parameters = || {
            let all = known.iter().map(|it| if *it == LEVEL { "level" } else { it });
            all.filter(|it| it.starts_with(char::is_lowercase))
        };
        let parameter = names().find(|name| !parameters().any(|it| it == *name));
        let header = || self.headers.keys().map(HeaderName::as_str).find(|it| self.is_option(it) && !is_known(it));
        let Some((kind, name)) = parameter.map(|it| ("parameter", it)).or_else(|| header().map(|it| ("header", it)))
        else {
            return Ok(());
        };
        let headers = known.iter().copied().filter(|it| it.starts_with(char::is_uppercase));
        let known = parameters().chain(headers).collect::<Vec<_>>().join(", ");
        let known = if known.is_empty() { "no options" } else { &known };
        Err(Problem::invalid(format_args!("there is no {kind} {name:?} here; this request takes {known}")))
    }

    /// An option header with two different values, of which only the first would be applied.
    fn contradicted_header(&self) -> Option<&str> {
        if self.headers.len() == self.headers.keys_len() {
            return None;
        }
        let differs = |(name, value): &(&HeaderName, &HeaderValue)| self.headers.get(*name) != Some(value);
        self.headers.iter().filter(differs).map(|(name, _)| name.as_str()).find(|name| self.is_option(name))
    }

    /// Whether a header asks for something. Any request may say which attempt and which copy it is, and a read is safe
    /// to repeat under any `Idempotency-Key`.
    fn is_option(&self, name: &str) -> bool {
        match name {
            "quorate-attempt" | "quorate-delivery" => false,
            "idempotency-key" => !self.is_read,
            "if-match" | "if-none-match" => true,
            _ => name.starts_with("quorate-"),
        }
    }

    /// Whether the answer shows JSON values as JSON.
    pub(super) fn wants_json(&self) -> Result<bool, Problem> {
        Ok(self.query("json")?.unwrap_or(false))
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }

    pub(super) fn query_bytes(&self, name: &str) -> Option<Vec<u8>> {
        let (_, value) = self.pairs().find(|(found, _)| *found == name)?;
        Some(percent_decode(value.replace('+', " ").as_bytes()).collect())
    }

    pub(super) fn query<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Problem> {
        match self.pairs().find(|(found, _)| *found == name) {
            Some((_, plain)) if !plain.contains(['%', '+']) => parsed(name, plain.as_bytes()).map(Some),
            _ => self.query_bytes(name).map(|value| parsed(name, &value)).transpose(),
        }
    }

    pub(super) fn header<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Problem> {
        header(&self.headers, name).map(|value| parsed(name, value.as_bytes())).transpose()
    }

    pub(super) fn accepts(&self, media_type: &str) -> bool {
        header(&self.headers, "accept").is_some_and(|all| String::from_utf8_lossy(all.as_bytes()).contains(media_type))
    }

    /// The emptied header map, for the response. hyper reuses it for the next request, so a connection needs only one.
    pub(super) fn into_empty_headers(mut self) -> HeaderMap {
        self.headers.clear();
        self.headers
    }

    fn session(&self) -> Result<InSession, Problem> {
        Ok(InSession { token: self.header("quorate-session")? })
    }

    pub(super) fn attempted(&self) -> Result<Attempted, Problem> {
        Ok(Attempted { attempt: self.header("quorate-attempt")?, deadline_ms: self.header("quorate-deadline")? })
    }

    pub(super) fn named(&self) -> Result<Named, Problem> {
        Ok(Named { level: self.query("level")?.or(self.header("quorate-level")?) })
    }
}

/// Refuses a request if the session token of its answer, which also has `key`, might not get through a proxy.
pub(super) fn check_room(session: Option<&SessionToken>, key: &[u8]) -> Result<(), Problem> {
    if session.is_some_and(|token| !token.has_room_for(key)) {
        return Err(Problem::invalid("the session token would grow beyond what proxies take: keep one for each key"));
    }
    Ok(())
}

/// The first header with this lower-case name. A linear search of a few headers costs less than parsing the name.
pub(super) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.keys().find(|found| found.as_str() == name).and_then(|found| headers.get(found))
}

pub(super) fn parsed<T: FromStr<Err: Display>>(name: &str, value: &[u8]) -> Result<T, Problem> {
    let text = std::str::from_utf8(value).map_err(|error| Problem::invalid(format_args!("{name}: {error}")))?;
    text.parse().map_err(|error| Problem::invalid(format_args!("{name}: {error}")))
}

impl ApiRequest {
    pub(super) fn new(parts: &mut Parts, caller: Arc<Caller>) -> Self {
        let (uri, headers) = (std::mem::take(&mut parts.uri), std::mem::take(&mut parts.headers));
        Self { head: Head { is_read: parts.method.is_safe(), uri, headers }, caller }
    }

    pub(super) fn gateway(&self) -> &Gateway {
        &self.caller.gateway
    }

    /// A bucket at the level of this request, and with its deadline.
    pub(super) fn bucket(&self, name: &str) -> Result<Bucket, Problem> {
        self.bucket_of(&self.caller.client, name)
    }

    /// Returns a handle of the bucket `name` with the request's level and deadline, through another client of the
    /// caller's login.
    pub(super) fn bucket_of(&self, client: &Client, name: &str) -> Result<Bucket, Problem> {
        self.with_level_and_deadline(client.bucket(name))
    }

    /// A bucket at the level of this request and in its session, with the token for the answer.
    pub(super) fn bucket_in_session(&self, name: &str) -> Result<(Bucket, Option<SessionToken>), Problem> {
        let InSession { token } = self.head.session()?;
        let bucket = self.with_level_and_deadline(self.caller.client.bucket(name))?;
        Ok((token.iter().fold(bucket, SessionToken::enter), token))
    }

    /// The bucket, with the fencing token of this request.
    pub(super) fn fenced(&self, bucket: Bucket) -> Result<Bucket, Problem> {
        let Fenced { fence } = Fenced { fence: self.head.query("fence")? };
        Ok(fence.into_iter().fold(bucket, Bucket::fence))
    }

    /// The level at which this request writes to a bucket.
    pub(super) fn level_in(&self, bucket: &str) -> Result<Level, Problem> {
        if self.head.query_bytes("fence").is_some() {
            return Ok(Level::Linearizable);
        }
        let of_bucket = || self.gateway().properties(bucket).map(|properties| properties.level);
        self.level()?.map_or_else(of_bucket, |level| Ok(level.base()))
    }

    fn with_level_and_deadline(&self, bucket: Bucket) -> Result<Bucket, Problem> {
        let bucket = self.level()?.into_iter().fold(bucket, Bucket::at_level);
        Ok(self.time_left()?.into_iter().fold(bucket, Bucket::deadline))
    }

    /// The level of the request, or else of its listener.
    pub(super) fn level(&self) -> Result<Option<Level>, Problem> {
        Ok(self.head.named()?.level.or(self.caller.level))
    }

    /// Returns the time until the request's deadline, if it has one. Refuses a request that has waited past its
    /// deadline in a stalled node, because its client has moved on to another node.
    pub(super) fn time_left(&self) -> Result<Option<Duration>, Problem> {
        let Some(deadline_ms) = self.head.attempted()?.deadline_ms else { return Ok(None) };
        match deadline_ms.saturating_sub(self.gateway().node.now_ms()) {
            0 => Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "Quorate-Deadline has passed on this node's clock")),
            left_ms => Ok(Some(Duration::from_millis(left_ms).min(DEADLINE_MAX))),
        }
    }

    /// The gateway, if the caller may inject faults.
    pub(super) fn gateway_for_faults(&self) -> Result<&Gateway, Problem> {
        let (gateway, forbidden) = (self.gateway(), |why: &dyn Display| Problem::new(StatusCode::FORBIDDEN, why));
        gateway.node.allows_faults_by(&self.caller.principal).map_err(|reason| forbidden(&reason))?;
        gateway
            .node
            .faults_enabled()
            .then_some(gateway)
            .ok_or_else(|| forbidden(&"this node was started without --enable-faults"))
    }

    /// The bucket that `?bucket=` names.
    pub(super) fn bucket_name(&self) -> Result<String, Problem> {
        Ok(self.head.query("bucket")?.unwrap_or_else(|| "default".to_owned()))
    }

    /// Reads the whole request body. Also returns the reservation of the memory that the body takes.
    pub(super) async fn read(&self, mut body: Body, bytes_max: usize) -> Result<(Bytes, Unread), Problem> {
        let too_large =
            || Problem::new(StatusCode::PAYLOAD_TOO_LARGE, format!("the body has more than {bytes_max} bytes"));
        if header(&self.head.headers, "content-range").is_some() {
            return Err(Problem::invalid("Content-Range is not supported: send the whole value"));
        }
        if header(&self.head.headers, "content-encoding").is_some_and(|coding| coding != "identity") {
            let detail = "Content-Encoding is not supported: send the content as it is, or leave the header out";
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
        }
        // The server undoes only `chunked`, so any other coding would be stored as the value.
        if header(&self.head.headers, "transfer-encoding")
            .is_some_and(|it| !it.as_bytes().eq_ignore_ascii_case(b"chunked"))
        {
            return Err(Problem::invalid("Transfer-Encoding may only be chunked: send the content as it is"));
        }
        if body.size_hint().lower() > bytes_max as u64 {
            return Err(too_large());
        }
        let read = async {
            let (mut all, mut held) = (Vec::new(), self.caller.visit.hold(0));
            while let Some(frame) = body.frame().await {
                let piece = frame.map_err(cut_off)?.into_data().unwrap_or_default();
                if held.grow(piece.len()) > bytes_max {
                    return Err(too_large());
                }
                all.extend_from_slice(&piece);
            }
            Ok((all.into_boxed_slice().into(), held))
        };
        let late = |_elapsed| Problem::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time");
        timeout(TRANSFER_MAX, read).await.map_err(late)?
    }

    pub(super) async fn json<T: DeserializeOwned>(&self, body: Body, bytes_max: usize) -> Result<(T, Unread), Problem> {
        let (bytes, held) = self.read(body, bytes_max).await?;
        Ok((serde_json::from_slice(&bytes).map_err(Problem::invalid)?, held))
    }
}

/// Returns the error for a body that has ended early. Another copy of the request gets the same answer, and the client
/// may try again.
fn cut_off(error: axum::Error) -> Problem {
    let mut problem = Problem::invalid(error);
    problem.0.retryable = Some(true);
    problem
}

impl Gateway {
    pub(super) fn properties(&self, name: &str) -> Result<BucketProperties, Problem> {
        let found = self.node.layout().buckets().values().find(|bucket| bucket.name.as_str() == name).cloned();
        found.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, Reason::UnknownBucket { bucket: name.to_owned() }))
    }
}

/// Feeds arbitrary bytes to this gateway's own parsers: a line with the path, lines with headers, and a last line with
/// a batch. The fuzz target and a test call it. Returns how many parts were well formed.
#[doc(hidden)]
pub fn read_any_request(bytes: &[u8]) -> usize {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let uri = lines.next().and_then(|line| Uri::try_from(line).ok()).unwrap_or_default();
    let batch = lines.next_back().map_or(0, super::many::count_valid);
    let header = |line: &[u8]| {
        let colon = line.iter().position(|byte| *byte == b':')?;
        Some((line[..colon].try_into().ok()?, HeaderValue::from_bytes(line[colon + 1..].trim_ascii()).ok()?))
    };
    let head = Head { is_read: false, uri, headers: lines.take(100).filter_map(header).collect() };
    head.headers.get("authorization").map(super::login::login);
    let parts = [
        !head.key_path().key.is_empty(),
        head.header::<super::delivery::Delivery>("quorate-delivery").is_ok()
            && head.named().is_ok()
            && head.session().is_ok(),
        super::condition::Condition::of(&head).is_ok()
            && super::kv::WriteOptions::of(&head, &quorate_client::Body::Tombstone, 0, None).is_ok(),
    ];
    batch + parts.into_iter().filter(|is_good| *is_good).count()
}
