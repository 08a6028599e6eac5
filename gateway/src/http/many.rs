//! Multi-key requests: a page of a scan, and a batch.

use std::collections::HashSet;

use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use quorate_client::{Body, Bucket, Level, OpId, Scan};
use quorate_protocol::bounded::at_most;
use quorate_server::Unread;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::task::yield_now;
use utoipa::ToSchema;

use super::json::{GivenValue, Item, StoredValue, one_of, only_if, present};
use super::kv::{WriteOptions, expected, ttl_of};
use super::problem::Problem;
use super::request::{ApiRequest, Attempted, DEADLINE, Decoded, IDEMPOTENCY_KEY, LEVEL, Named, parsed};
use crate::idempotency::IdempotencyKey;

/// Most keys of a page, and most operations of a batch.
const KEYS_MAX: usize = 1_000;

/// A page ends once it has so many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// Most bytes of a batch, and about the most of the values in its answer.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Operations of a batch that run at a time.
const AT_ONCE_MAX: usize = 128;

#[derive(Serialize, ToSchema)]
pub(super) struct Page {
    items: Vec<Item>,
    /// If there may be more keys: what to give as `after`, or with `reverse` as `before`, percent-encoded already.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// List keys in their order
///
/// Each key is read at the level when its page is made. A scan is no snapshot.
#[utoipa::path(get, path = "/v1/kv/{bucket}", tag = "Keys",
    responses((status = 200, description = "A page.", body = Page)),
    params(
        ("bucket" = String, Path, example = "default"),
        ("prefix" = Option<String>, Query, description = "Only keys that begin so."),
        ("after" = Option<String>, Query, description = "Only keys above this one."),
        ("before" = Option<String>, Query, description = "Only keys below this one."),
        ("reverse" = Option<bool>, Query, description = "`true`: the greatest key first."),
        ("limit" = Option<u16>, Query, description = "Most keys, 100 by default.", minimum = 1, maximum = 1000),
        ("values" = Option<bool>, Query, description = "`false`: the keys alone."),
        Named, Decoded,
    ),
)]
pub(super) async fn scan(request: ApiRequest) -> Result<Json<Page>, Problem> {
    request.head.takes(&["prefix", "after", "before", "reverse", "limit", "values", "json", LEVEL, DEADLINE])?;
    let bucket = request.bucket(&request.head.key_path().bucket)?;
    if request.head.query("values")?.unwrap_or(true) {
        page(&request, bucket.scan(), |read| (Item::from(&read), read.key().clone())).await
    } else {
        page(&request, bucket.keys(), |key| (Item::named(&key), key)).await
    }
}

async fn page<T: Send + 'static>(
    request: &ApiRequest,
    scan: Scan<T>,
    item: fn(T) -> (Item, Bytes),
) -> Result<Json<Page>, Problem> {
    let limit = request.head.query("limit")?.unwrap_or(100);
    if !(1..=KEYS_MAX).contains(&limit) {
        return Err(Problem::invalid(format_args!("limit is from 1 to {KEYS_MAX}")));
    }
    let scan = scan.prefix(request.head.query_bytes("prefix").unwrap_or_default()).limit(limit as u64);
    let scan = request.head.query_bytes("before").into_iter().fold(scan, Scan::before);
    let scan = if request.head.query("reverse")?.unwrap_or(false) { scan.reverse() } else { scan };
    let mut found = request.head.query_bytes("after").into_iter().fold(scan, Scan::after).stream();
    let wants_json = request.head.wants_json()?;
    let (mut items, mut held) = (Vec::new(), request.caller.visit.hold(0));
    while let Some((item, key)) = found.next().await.transpose()?.map(item) {
        let bytes = held.grow(item.bytes());
        items.push(item.decoded(wants_json));
        if bytes >= PAGE_BYTES || items.len() == limit {
            return Ok(Json(Page { items, next: Some(percent_encode(&key, NON_ALPHANUMERIC).to_string()) }));
        }
    }
    Ok(Json(Page { items, next: None }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"operations": [{"op": "put", "key": "a", "value": "1"}, {"op": "get", "key": "b"}]}))]
struct Batch {
    #[serde(deserialize_with = "at_most::<_, _, KEYS_MAX>")]
    #[schema(max_items = 1000)]
    operations: Vec<Operation>,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Get,
    Put,
    Delete,
}

/// The fields mean what the headers and parameters of a single request mean.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Operation {
    op: Verb,
    /// `default` if absent.
    bucket: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    /// In place of `value`: any JSON. It is stored as compact text, by default as `application/json`.
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<Value>)]
    json: Option<Box<RawValue>>,
    content_type: Option<String>,
    level: Option<String>,
    ttl: Option<String>,
    expires_ms: Option<u64>,
    context: Option<String>,
    if_match: Option<String>,
    if_none_match: Option<String>,
}

/// An operation that is well formed.
struct Checked {
    bucket: String,
    key: Bytes,
    level: Option<Level>,
    write: Option<(Body, WriteOptions)>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Outcomes {
    /// One for each operation, in their order.
    results: Vec<Outcome>,
}

#[derive(Serialize, ToSchema)]
struct Outcome {
    /// What the operation would have been answered alone.
    status: u16,
    #[serde(flatten)]
    item: Item,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Problem>,
}

/// Read and write many keys
///
/// This is no transaction: each operation has an outcome of its own. Those on one key run in their order, others side
/// by side. If one is not well formed, none runs.
#[utoipa::path(post, path = "/v1/batch", tag = "Keys", request_body = Batch,
    params(Named, Decoded, Attempted,
        ("Idempotency-Key" = Option<String>, Header, nullable = false, pattern = r"^[0-9a-f]+(\.[0-9]+){3}$",
            description = "An operation id, for a batch that only puts or deletes, and names each key once. Each write \
                           takes the id as its own, so the batch or any single write can be sent again under it.")),
    responses((status = 200, description = "What became of each.", body = Outcomes)))]
pub(super) async fn batch(request: ApiRequest, body: axum::body::Body) -> Result<Json<Outcomes>, Problem> {
    let (Batch { operations }, _held) = request.json(body, BATCH_BYTES_MAX).await?;
    request.head.takes(&["json", LEVEL, DEADLINE, IDEMPOTENCY_KEY])?;
    request.head.named()?;
    request.time_left()?;
    let wants_json = request.head.wants_json()?;
    let mut left = operations.into_iter().map(Operation::check).collect::<Result<Vec<_>, Problem>>()?;
    if let Some(op) = request.head.header::<OpId>("idempotency-key")? {
        name_writes(&request, &mut left, op)?;
    }
    let (mut results, held) = (Vec::new(), Mutex::new(request.caller.visit.hold(0)));
    while !left.is_empty() {
        yield_now().await;
        let mut keys = HashSet::new();
        let count = left.iter().take(AT_ONCE_MAX).take_while(|operation| keys.insert(&operation.key)).count();
        let wave: Vec<_> = left.drain(..count).map(|operation| operation.run(&request, &held)).collect();
        results.extend(join_all(wave).await.into_iter().map(|it| Outcome { item: it.item.decoded(wants_json), ..it }));
    }
    Ok(Json(Outcomes { results }))
}

/// Gives each write of a batch the batch's operation id. A key remembers ids by itself, so one id serves all keys.
fn name_writes(request: &ApiRequest, operations: &mut [Checked], op: OpId) -> Result<(), Problem> {
    let (name, mut keys) = (IdempotencyKey::of(op).counted(request.head.attempted()?.attempt), HashSet::new());
    for Checked { bucket, key, level, write } in operations {
        let Some((_, options)) = write.as_mut().filter(|_| keys.insert((bucket.clone(), key.clone()))) else {
            return Err(Problem::invalid(
                "with Idempotency-Key, a batch only puts or deletes, and names each key once",
            ));
        };
        let level = level.map_or_else(|| request.level_in(bucket), |level| Ok(level.base()))?;
        options.op = Some(if options.expect.is_some() { name } else { name.at(level) });
    }
    Ok(())
}

impl Operation {
    fn check(self) -> Result<Checked, Problem> {
        let (is_put, is_write) = (matches!(self.op, Verb::Put), !matches!(self.op, Verb::Get));
        let value = GivenValue { value: self.value, value_base64: self.value_base64, json: self.json };
        only_if(&[
            ("value", value.is_some(), is_put),
            ("content_type", self.content_type.is_some(), is_put),
            ("ttl", self.ttl.is_some(), is_put),
            ("expires_ms", self.expires_ms.is_some(), is_put),
            ("context", self.context.is_some(), is_write),
            ("if_match", self.if_match.is_some(), is_write),
            ("if_none_match", self.if_none_match.is_some(), is_write),
        ])?;
        let body = if is_put { value.body(self.content_type, self.expires_ms)? } else { Body::Tombstone };
        let options = WriteOptions {
            expect: expected(self.if_match, self.if_none_match)?,
            context: self.context.map(|context| parsed("context", context.as_bytes())).transpose()?,
            ttl: ttl_of(&body, self.ttl)?,
            op: None,
        };
        Ok(Checked {
            bucket: self.bucket.unwrap_or_else(|| "default".to_owned()),
            key: one_of("key", self.key, self.key_base64)?,
            level: self.level.map(|level| parsed("level", level.as_bytes())).transpose()?,
            write: is_write.then_some((body, options)),
        })
    }
}

impl Checked {
    /// `held` is the memory of the whole answer. Once that is full, values are left out.
    async fn run(self, request: &ApiRequest, held: &Mutex<Unread>) -> Outcome {
        let is_full = || held.lock().grow(0) > BATCH_BYTES_MAX;
        let mut item = Item::named(&self.key);
        // The deadline of the request also ends the operations that begin late.
        let bucket = request.bucket(&self.bucket).map(|bucket| self.level.into_iter().fold(bucket, Bucket::at_level));
        let status = match (bucket, self.write) {
            (Err(problem), _) => Err(problem),
            (Ok(bucket), Some((body, options))) => options.write(bucket, &self.key, body).await.map(|done| {
                (item.context, item.token) =
                    (Some(done.context.to_string()), done.token.map(|token| token.to_string()));
                StatusCode::NO_CONTENT
            }),
            (Ok(bucket), None) => bucket.get(&self.key).await.map_err(Problem::from).and_then(|read| {
                if is_full() && !read.siblings().is_empty() {
                    return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "the answer is full: read this key again"));
                }
                item = Item::from(&read);
                Ok([StatusCode::NOT_FOUND, StatusCode::OK, StatusCode::MULTIPLE_CHOICES][read.siblings().len().min(2)])
            }),
        };
        let outcome = match status {
            Ok(status) => Outcome { status: status.as_u16(), item, problem: None },
            Err(mut problem) => {
                problem.0.current.take_if(|_| is_full());
                Outcome { status: problem.0.status, item, problem: Some(problem) }
            }
        };
        held.lock().grow(outcome.bytes());
        outcome
    }
}

impl Outcome {
    fn bytes(&self) -> usize {
        let current = self.problem.iter().flat_map(|problem| problem.0.current.iter().flatten());
        self.item.bytes() + current.map(StoredValue::bytes).sum::<usize>()
    }
}

/// How many operations of a batch are well formed.
pub(super) fn count_valid(json: &[u8]) -> usize {
    serde_json::from_slice(json)
        .map_or(0, |Batch { operations }| operations.into_iter().flat_map(Operation::check).count())
}
