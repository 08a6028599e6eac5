//! Single-key requests: `GET`, `PUT` and `DELETE`. A value travels as it is, with its content type.

use std::fmt::{Display, Write as _};
use std::time::Duration;

use axum::Json;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use quorate_client::{
    Body, Bucket, Cas, Change, Context, Expect, Get, Level, MediaType, Read, Receipt, ReplicaStatus, Sibling, Token,
    Write,
};
use quorate_protocol::admission::users::UserName;
use quorate_protocol::limits::VALUE_BYTES_MAX;
use utoipa::{IntoParams, IntoResponses, ToSchema};

use super::condition::Condition;
use super::json::{Item, StoredValue};
use super::problem::Problem;
use super::request::{
    ApiRequest, Attempted, CONTEXT, DEADLINE, Fenced, Head, IDEMPOTENCY_KEY, IF_MATCH, IF_NONE_MATCH, InSession,
    KeyPath, LEVEL, Named, SESSION, check_room, parsed,
};
use crate::idempotency::{IdempotencyKey, fitting, judged};
use crate::session_token::SessionToken;

/// The content type if the writer gave none.
const BYTES: &str = "application/octet-stream";

/// The end of the year 9999, in milliseconds since 1970.
const EXPIRES_MS_MAX: u64 = 253_402_300_799_999;

/// How often a write reads its key again, if the key changes and still meets the condition.
const CONDITION_TRIES_MAX: usize = 32;

/// The options of a `PUT`. A `DELETE` takes all but the first two.
const OF_PUT: [&str; 10] =
    ["ttl", "expires_ms", "fence", LEVEL, SESSION, CONTEXT, DEADLINE, IDEMPOTENCY_KEY, IF_MATCH, IF_NONE_MATCH];

/// A value as it is, of 1 MiB at most.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "it only describes")]
struct Raw(Vec<u8>);

/// The condition and options of a write.
#[derive(Default)]
pub(super) struct WriteOptions {
    pub(super) expect: Option<Expect>,
    pub(super) context: Option<Context>,
    pub(super) op: Option<IdempotencyKey>,
    pub(super) ttl: Option<Duration>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "it only describes")]
struct Conditions {
    /// Only if the key has this `ETag` or one of a list, or with `*` any value. Linearizable.
    #[param(rename = "If-Match", nullable = false)]
    if_match: Option<String>,
    /// Only if the key has no such `ETag`, or with `*` no value. Linearizable.
    #[param(rename = "If-None-Match", nullable = false)]
    if_none_match: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
struct OfWrite {
    /// Replace the values that the answer with this context has shown, and no others.
    #[param(rename = "Quorate-Context", nullable = false)]
    context: Option<String>,
    /// Makes a retry safe. An operation id, as of a 504, or any unique text. A text is remembered for 24 hours,
    /// and makes a write without a context linearizable. The same text with another value gets 422.
    #[param(rename = "Idempotency-Key", nullable = false, min_length = 1)]
    idempotency_key: Option<String>,
}

#[derive(IntoResponses)]
#[expect(dead_code, reason = "it only describes")]
enum Answers {
    /// Done.
    #[response(status = 204, headers(
        ("Quorate-Context" = String, description = "For the write that replaces this one."),
        ("Quorate-Session" = String, description = "If the request had one: for the next request."),
        ("ETag" = String, description = "At `linearizable`: the key's new token."),
    ))]
    Done,
    /// The condition does not hold. The problem has the current values and the token.
    #[response(status = 412, content_type = "application/problem+json")]
    Conflict(Problem),
    /// The outcome is unknown: it may have been applied.
    #[response(status = 504, content_type = "application/problem+json")]
    Unknown(Problem),
}

/// The result of a write.
pub(super) struct Done {
    pub(super) context: Context,
    pub(super) token: Option<Token>,
    receipt: Receipt,
}

/// Read a key
#[utoipa::path(get, path = "/v1/kv/{bucket}/{key}", tag = "Keys", params(KeyPath, Named, InSession, Conditions,
    ("siblings" = Option<bool>, Query, description = "List the values of a key that has several, with status 300."),
), responses(
    (status = 200, description = "The value, with its content type.", content_type = "*/*", headers(
        ("Quorate-Context" = String, description = "For the write that replaces this value."),
        ("Quorate-Session" = String, description = "If the request had one: for the next request."),
        ("ETag" = String, description = "At `linearizable`: the token for `If-Match`."),
        ("Quorate-Ttl-Ms" = u64, description = "How long the value is still there, if it expires."),
        ("Quorate-Expires-Ms" = u64, description = "When it expires, in milliseconds since 1970: for `expires_ms`."),
        ("Quorate-Staleness" = String, description = "At `within:T`: `local; behind-ms=N`, or why it ran at `quorum`."),
        ("Server-Timing" = String, description = "Which replica took how long."),
    )),
    (status = 300, description = "The key has several values, and `siblings=true` or `Accept: multipart/mixed` asks.",
        content((Item = "application/json"), (Raw = "multipart/mixed"))),
    (status = 304, description = "The key has a tag of `If-None-Match`."),
    (status = 412, description = "`If-Match` does not hold.", body = Problem,
        content_type = "application/problem+json"),
    (status = 404, description = "The key has no value.", body = Problem, content_type = "application/problem+json"),
    (status = 409, description = "The key has several values, and the request does not ask for them.", body = Problem,
        content_type = "application/problem+json"),
))]
pub(super) async fn get(request: ApiRequest) -> Result<Response, Problem> {
    Reading::of(request)?.answer().await
}

/// A read that has not begun. It refers to no byte of its request, so the connection can use its buffer again.
pub(super) struct Reading {
    read: <Get as IntoFuture>::IntoFuture,
    session: Option<SessionToken>,
    condition: Option<Box<Condition>>,
    wants_parts: bool,
    /// Whether the answer may list several values.
    takes_siblings: bool,
    empty: HeaderMap,
}

impl Reading {
    pub(super) fn of(request: ApiRequest) -> Result<Self, Problem> {
        request.head.takes(&[LEVEL, SESSION, DEADLINE, IF_MATCH, IF_NONE_MATCH, "siblings"])?;
        let wants_parts = request.head.accepts("multipart/mixed");
        let asks = request.head.query("siblings")?.unwrap_or(wants_parts);
        let KeyPath { bucket, key } = request.head.key_path();
        let (bucket, session) = request.bucket_in_session(&bucket)?;
        check_room(session.as_ref(), &key)?;
        let condition = Condition::of(&request.head)?.map(Box::new);
        let bucket = if condition.is_some() { bucket.at_level(Level::Linearizable) } else { bucket };
        Ok(Self {
            read: bucket.get(key).into_future(),
            condition,
            session,
            wants_parts,
            takes_siblings: asks || !request.gateway().node.layout().version().has_plain_values(),
            empty: request.head.into_empty_headers(),
        })
    }

    pub(super) fn answer(self) -> impl Future<Output = Result<Response, Problem>> {
        self.read.map(move |read| {
            let read = read?;
            let unmet = self.condition.and_then(|condition| condition.unmet(&read));
            let mut response = match read.siblings() {
                [] => Problem::new(StatusCode::NOT_FOUND, "the key has no value").into_response(),
                _ if unmet == Some(StatusCode::NOT_MODIFIED) => StatusCode::NOT_MODIFIED.into_response(),
                _ if unmet.is_some() => return Err(not_as_read(&read)),
                [only] => raw(only, self.empty),
                // Without `Quorate-Context`: with that header, a client of 0.1.3 would take the key for absent.
                several if !self.takes_siblings => return Err(Problem::siblings(several.len())),
                several if self.wants_parts => multipart(several),
                _ => (StatusCode::MULTIPLE_CHOICES, Json(Item::from(&read))).into_response(),
            };
            describe(response.headers_mut(), read.context(), read.token(), read.level(), read.receipt());
            if let Some(how) = read.staleness() {
                let behind = how.behind_ms().map(|ms| format!("; behind-ms={ms}")).unwrap_or_default();
                response.headers_mut().insert("quorate-staleness", header(format_args!("{}{behind}", how.name())));
            }
            add_session(response.headers_mut(), self.session);
            Ok(response)
        })
    }
}

/// Write a key
#[utoipa::path(put, path = "/v1/kv/{bucket}/{key}", tag = "Keys", responses(Answers),
    params(KeyPath, Named, InSession, Conditions, OfWrite, Attempted, Fenced,
        ("expires_ms" = Option<u64>, Query,
            description = "The value expires at this time, in milliseconds since 1970."),
        ("ttl" = Option<String>, Query, description = "The value expires after this time.", example = "30s")),
    request_body(content = Raw, content_type = "application/octet-stream",
        description = "The value. Any content type is taken, and stored with it."),
)]
pub(super) async fn put(request: ApiRequest, body: axum::body::Body) -> Result<Response, Problem> {
    let (value, _held) = request.read(body, VALUE_BYTES_MAX).await?;
    request.head.takes(&OF_PUT)?;
    write(
        &request,
        expiring(value, request.head.query("expires_ms")?)?.typed(media_type(request.head.header("content-type")?)?),
    )
    .await
}

/// Delete a key
#[utoipa::path(
    delete,
    path = "/v1/kv/{bucket}/{key}",
    tag = "Keys",
    params(KeyPath, Named, InSession, Conditions, OfWrite, Attempted, Fenced),
    responses(Answers)
)]
pub(super) async fn delete(request: ApiRequest) -> Result<Response, Problem> {
    request.head.takes(&OF_PUT[2..])?;
    write(&request, Body::Tombstone).await
}

async fn write(request: &ApiRequest, body: Body) -> Result<Response, Problem> {
    let (KeyPath { bucket, key }, mut options) = (
        request.head.key_path(),
        WriteOptions::of(&request.head, &body, request.gateway().node.now_ms(), request.caller.principal.user_name())?,
    );
    let (bucket, session) = request.bucket_in_session(&bucket)?;
    check_room(session.as_ref(), &key)?;
    let (condition, fenced) = (Condition::of(&request.head)?, request.fenced(bucket.clone())?);
    options.expect = condition.as_ref().and_then(Condition::expect);
    if let (Some(name), None) = (&mut options.op, &condition) {
        *name = name.at(request.level_in(bucket.name())?);
    }
    let written = match condition.filter(|_| options.expect.is_none()) {
        Some(condition) => Box::pin(options.write_if(&condition, fenced, &key, body)).await,
        None => options.write(fenced, &key, body).await,
    };
    let Done { context, token, receipt } = written?;
    let mut response = StatusCode::NO_CONTENT.into_response();
    describe(response.headers_mut(), &context, token, bucket.scoped(receipt.level), &receipt);
    add_session(response.headers_mut(), session);
    Ok(response)
}

impl WriteOptions {
    pub(super) fn of(head: &Head, body: &Body, now_ms: u64, user: Option<&UserName>) -> Result<Self, Problem> {
        let given =
            OfWrite { context: head.header("quorate-context")?, idempotency_key: head.header("idempotency-key")? };
        let context = given.context.map(|context| parsed("Quorate-Context", context.as_bytes())).transpose()?;
        let attempt = head.attempted()?.attempt;
        let named = |key: String| {
            IdempotencyKey::of_header(&key, (body, context.as_ref()), now_ms, user)
                .map(|name| name.counted(attempt))
                .ok_or_else(|| Problem::invalid("Idempotency-Key is empty"))
        };
        Ok(Self {
            expect: None,
            op: given.idempotency_key.map(named).transpose()?,
            context,
            ttl: ttl_of(body, head.query("ttl")?)?,
        })
    }

    /// Reads the key, and writes it by compare-and-set if it meets the condition.
    async fn write_if(self, condition: &Condition, bucket: Bucket, key: &[u8], body: Body) -> Result<Done, Problem> {
        // A retry would judge the condition by what its first attempt has written.
        if self.op.is_some() {
            return Err(Problem::invalid(
                "with Idempotency-Key, give If-Match with one token, or If-None-Match with *",
            ));
        }
        for _ in 0..CONDITION_TRIES_MAX {
            let read = bucket.get(key).at_level(Level::Linearizable).await?;
            if condition.unmet(&read).is_some() {
                return Err(not_as_read(&read));
            }
            let options =
                Self { expect: Some(token_of(&read).into()), context: self.context.clone(), op: None, ..self };
            match options.write(bucket.clone(), key, body.clone()).await {
                Err(problem) if problem.0.token.is_some() => {}
                written => return written,
            }
        }
        Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "others keep changing the key; not applied"))
    }

    pub(super) async fn write(self, bucket: Bucket, key: &[u8], body: Body) -> Result<Done, Problem> {
        let Self { expect, context, op: name, ttl } = self;
        let (op, judged) = (name.and_then(IdempotencyKey::retried), |error| judged(error, name));
        let bucket = fitting(bucket, name);
        let Some(expect) = expect else {
            let write = context.iter().fold(bucket.write(key, body), Write::context);
            let done =
                ttl.into_iter().fold(op.into_iter().fold(write, Write::op_id), Write::ttl).await.map_err(judged)?;
            return Ok(Done { context: done.context().clone(), token: done.token(), receipt: done.receipt().clone() });
        };
        if context.is_some() {
            return Err(Problem::invalid("a compare-and-set takes no context: it replaces all that is there"));
        }
        let cas = op.into_iter().fold(bucket.cas(key).expect(expect).write(body), Change::op_id);
        let done = ttl.into_iter().fold(cas, Change::ttl).in_full().await.map_err(judged)?;
        if let Cas::Conflict { current } = done.value {
            let values = current.values.map(|values| values.iter().map(StoredValue::from).collect());
            return Err(not_as_expected(values, current.token));
        }
        Ok(Done { context: done.context().clone(), token: Some(done.token()), receipt: done.receipt().clone() })
    }
}

fn not_as_expected(current: Option<Vec<StoredValue>>, token: Token) -> Problem {
    let mut problem = Problem::new(StatusCode::PRECONDITION_FAILED, "the key is not as expected");
    problem.0.current = current;
    problem.0.token = Some(token.to_string());
    problem
}

fn not_as_read(read: &Read) -> Problem {
    not_as_expected(Some(read.values().map(StoredValue::from).collect()), token_of(read))
}

fn token_of(read: &Read) -> Token {
    read.token().expect("a linearizable read has a token")
}

/// The condition of an operation in a batch or a transaction.
pub(super) fn expected(if_match: Option<String>, if_none_match: Option<String>) -> Result<Option<Expect>, Problem> {
    match (if_match, if_none_match.as_deref()) {
        (None, None) => Ok(None),
        (Some(tag), None) => Ok(Some(Expect::Token(parsed("If-Match", tag.trim_matches('"').as_bytes())?))),
        (None, Some("*")) => Ok(Some(Expect::Absent)),
        _ => Err(Problem::invalid("give either If-Match with one token, or If-None-Match with *")),
    }
}

pub(super) fn ttl(given: Option<String>) -> Result<Option<Duration>, Problem> {
    /// `humantime` panics on some longer texts.
    const BYTES_MAX: usize = 16;
    if given.as_ref().is_some_and(|given| given.len() > BYTES_MAX) {
        return Err(Problem::invalid(format_args!("ttl has at most {BYTES_MAX} characters, such as 30s or 2h")));
    }
    given.map(|given| parsed::<humantime::Duration>("ttl", given.as_bytes()).map(Into::into)).transpose()
}

/// The time to live of a value, which must not also have a time at which it expires.
pub(super) fn ttl_of(body: &Body, given: Option<String>) -> Result<Option<Duration>, Problem> {
    if given.is_some() && body.expires_ms().is_some() {
        return Err(Problem::invalid("give either ttl or expires_ms"));
    }
    ttl(given)
}

pub(super) fn expiring(value: Bytes, expires_ms: Option<u64>) -> Result<Body, Problem> {
    if expires_ms.is_some_and(|at_ms| !(1..=EXPIRES_MS_MAX).contains(&at_ms)) {
        return Err(Problem::invalid(format_args!("expires_ms is from 1 to {EXPIRES_MS_MAX}")));
    }
    Ok(Body::until(value, expires_ms))
}

pub(super) fn media_type(given: Option<String>) -> Result<Option<MediaType>, Problem> {
    given.filter(|given| given != BYTES).map(MediaType::try_from).transpose().map_err(Problem::invalid)
}

fn add_session(headers: &mut HeaderMap, session: Option<SessionToken>) {
    if let Some(token) = session {
        headers.insert("quorate-session", header(token));
    }
}

fn raw(sibling: &Sibling, empty: HeaderMap) -> Response {
    let mut response = Response::new(sibling.value.clone().into());
    let headers = response.headers_mut();
    *headers = empty;
    headers.reserve(10);
    match &sibling.media_type {
        Some(media_type) => {
            headers.insert(CONTENT_TYPE, header(media_type.as_str()));
            // A stored HTML page must not get the console's origin.
            headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        }
        None => drop(headers.insert(CONTENT_TYPE, HeaderValue::from_static(BYTES))),
    }
    if let Some(expiry) = sibling.expiry {
        headers.insert("quorate-ttl-ms", expiry.left_ms.into());
        headers.insert("quorate-expires-ms", expiry.at_ms.into());
    }
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn multipart(siblings: &[Sibling]) -> Response {
    let (boundary, mut body) = (format!("{:032x}", rand::random::<u128>()), Vec::new());
    for Sibling { value, media_type, .. } in siblings {
        let media_type = media_type.as_ref().map_or(BYTES, MediaType::as_str);
        let head = format!("--{boundary}\r\nContent-Type: {media_type}\r\n\r\n");
        body.extend([head.as_bytes(), value, b"\r\n"].concat());
    }
    body.extend(format!("--{boundary}--\r\n").bytes());
    let media_type = format!("multipart/mixed; boundary={boundary}");
    (StatusCode::MULTIPLE_CHOICES, [(CONTENT_TYPE, media_type)], body).into_response()
}

fn describe(headers: &mut HeaderMap, context: &Context, token: Option<Token>, level: Level, receipt: &Receipt) {
    // One allocation for three headers.
    let mut text = String::with_capacity(192);
    write!(text, "{level}").expect("a string takes everything");
    let level = text.len();
    context.write_to(&mut text);
    let timing = text.len();
    for report in receipt.replicas.iter().filter(|report| report.status == ReplicaStatus::Answered) {
        text.extend(["n", itoa::Buffer::new().format(report.node.0)]);
        add_duration(&mut text, report.micros);
        text.push_str(if report.stale { ";desc=stale, " } else { ", " });
    }
    text.push_str("total");
    add_duration(&mut text, receipt.micros);
    let end = text.len();
    let text = Bytes::from(text);
    let part = |range| HeaderValue::from_maybe_shared(text.slice(range)).expect("it is printable ASCII");
    headers.insert(const { HeaderName::from_static("quorate-level") }, part(0..level));
    headers.insert(const { HeaderName::from_static("quorate-context") }, part(level..timing));
    if let Some(token) = token {
        headers.insert(ETAG, header(format_args!("\"{token}\"")));
    }
    headers.insert(const { HeaderName::from_static("server-timing") }, part(timing..end));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// Appends `;dur=` and the duration in milliseconds to `text`. With `write!` a read at `one` would cost a twentieth
/// more.
fn add_duration(text: &mut String, micros: u64) {
    text.extend([";dur=", itoa::Buffer::new().format(micros / 1_000), "."]);
    text.push_str(&itoa::Buffer::new().format(1_000 + micros % 1_000)[1..]);
}

fn header(text: impl Display) -> HeaderValue {
    text.to_string().try_into().expect("it is printable ASCII")
}
