//! Endpoints for atomic changes of one key, such as `append`, `expire` and `push`, and for reading logs.
//!
//! The changes are linearizable. They have an endpoint of their own because no Redis command makes them exactly once.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quorate_client::{Bucket, Change, LogError};
use serde::Serialize;
use utoipa::ToSchema;

use super::command::{BYTES_MAX, Words, name};
use super::json::StoredValue;
use super::kv::ttl;
use super::problem::Problem;
use super::request::{
    ApiRequest, Attempted, DEADLINE, Fenced, IDEMPOTENCY_KEY, InSession, KeyPath, LEVEL, Named, SESSION, check_room,
    parsed,
};
use crate::idempotency::{IdempotencyKey, fitting, judged};

#[derive(Serialize, ToSchema)]
pub(super) struct Changed {
    /// The new length, the greater number, 1 if there is a value to expire or persist, or the first position.
    result: i64,
}

/// Change a key by consensus
///
/// The words are one of `append KEY TAIL`, `set_if_greater KEY NUMBER`, `expire KEY TIME`, `persist KEY`,
/// `push LOG ENTRY..` and `trim LOG POSITION [force]`.
#[utoipa::path(post, path = "/v1/change", tag = "Keys",
    request_body(content = Words, example = json!(["push", "orders", "milk"])),
    params(InSession, Attempted, Fenced,
        ("ttl" = Option<String>, Query, nullable = false,
            description = "Of `append`: the value expires after this time."),
        ("Idempotency-Key" = Option<String>, Header, nullable = false,
            description = "A unique text, or an operation id: it is applied once."),
        ("bucket" = Option<String>, Query, nullable = false, description = "`default` if absent.")),
    responses((status = 200, description = "Its result.", body = Changed),
        (status = 504, description = "It may have been applied.", body = Problem)))]
pub(super) async fn change(request: ApiRequest, body: axum::body::Body) -> Result<Response, Problem> {
    let (words, _held) = request.json::<Words>(body, BYTES_MAX).await?;
    request.head.takes(&["bucket", "fence", "ttl", LEVEL, SESSION, DEADLINE, IDEMPOTENCY_KEY])?;
    let (words, (bucket, session)) = (words.bytes()?, request.bucket_in_session(&request.bucket_name()?)?);
    check_room(session.as_ref(), words.get(1).map_or(&[], |key| key))?;
    let (name, bucket) = (name(&request, &words)?, request.fenced(bucket)?);
    let named = fitting(bucket.clone(), name);
    let expiry = ttl(request.head.query("ttl")?)?;
    let result = match words.split_first().map(|(verb, rest)| (&verb[..], rest)).unwrap_or_default() {
        _ if expiry.is_some() => with_expiry(&named, &words, expiry.unwrap_or_default(), name).await?,
        (b"append", [key, tail]) => once(named.append(key, tail.clone()), name).await? as i64,
        (b"set_if_greater", [key, number]) => once(named.set_if_greater(key, parsed("number", number)?), name).await?,
        (b"expire", [key, time]) => {
            once(named.expire(key, ttl(Some(parsed("ttl", time)?))?.unwrap_or_default()), name).await?.into()
        }
        (b"persist", [key]) => once(named.persist(key), name).await?.into(),
        (b"push", [log, entries @ ..]) => once(named.log(log).push_once(entries.to_vec())?, name).await? as i64,
        // A trim takes several operations, and is harmless to repeat.
        (b"trim", [log, before]) => bucket.log(log).trim(parsed("position", before)?).await.map(|()| 0)?,
        (b"trim", [log, before, force]) if force == "force" => {
            bucket.log(log).force_trim(parsed("position", before)?).await.map(|()| 0)?
        }
        _ => return Err(Problem::invalid("there is no such change; /openapi.json lists them with their words")),
    };
    Ok((session.map(|token| [("quorate-session", token.to_string())]), Json(Changed { result })).into_response())
}

/// Counts or appends, with an expiry in the same step. Refuses any other command.
pub(super) async fn with_expiry(
    bucket: &Bucket,
    words: &[Bytes],
    ttl: Duration,
    name: Option<IdempotencyKey>,
) -> Result<i64, Problem> {
    let verb = words.first().map(|verb| verb.to_ascii_lowercase()).unwrap_or_default();
    let (key, by) = match (&verb[..], words.get(1..).unwrap_or_default()) {
        (b"append", [key, tail]) => return Ok(once(bucket.append(key, tail.clone()).ttl(ttl), name).await? as i64),
        (b"incr", [key]) => (key, Some(1)),
        (b"decr", [key]) => (key, Some(-1)),
        (b"incrby", [key, by]) => (key, Some(parsed("number", by)?)),
        (b"decrby", [key, by]) => (key, parsed::<i64>("number", by)?.checked_neg()),
        _ => return Err(Problem::invalid("ttl is only for INCR, INCRBY, DECR, DECRBY and APPEND")),
    };
    once(bucket.incr(key, by.ok_or_else(|| Problem::invalid("the number is too large"))?).ttl(ttl), name).await
}

async fn once<T: Send + 'static>(change: Change<T>, name: Option<IdempotencyKey>) -> Result<T, Problem> {
    let change = name.and_then(IdempotencyKey::retried).into_iter().fold(change, Change::op_id);
    Ok(change.await.map_err(|error| judged(error, name))?)
}

#[derive(Serialize, ToSchema)]
pub(super) struct LogPage {
    /// Their positions have no gaps. There are none only at the end of the log.
    entries: Vec<StoredValue>,
}

/// Read a log
#[utoipa::path(get, path = "/v1/log/{bucket}/{key}", tag = "Keys",
    params(KeyPath, Named, ("from" = Option<u64>, Query, description = "The first position, 0 by default.")),
    responses((status = 200, description = "Some entries.", body = LogPage)))]
pub(super) async fn read_log(request: ApiRequest) -> Result<Json<LogPage>, Problem> {
    request.head.takes(&["from", LEVEL, DEADLINE])?;
    let KeyPath { bucket, key } = request.head.key_path();
    let from = u64::try_from(request.head.query::<i64>("from")?.unwrap_or(0)).map_err(Problem::invalid)?;
    match request.bucket(&bucket)?.log(key).read(from).await {
        Ok(entries) => Ok(Json(LogPage { entries: entries.iter().map(|it| StoredValue::from(&it.value)).collect() })),
        Err(LogError::Failed(error)) => Err(error.into()),
        Err(error) => Err(Problem::new(StatusCode::CONFLICT, error)),
    }
}
