//! Transactions over HTTP: one request each.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_client::{Commit, Committed, Expect, Inapplicable, OpId, TransactionError, TransactionId};
use quorate_protocol::bounded::at_most;
use quorate_protocol::limits::{TRANSACTION_KEYS_MAX, VALUE_BYTES_MAX};
use quorate_protocol::transaction::receipt::is_receipt;
use quorate_protocol::transaction::votes::{KeyName, digest};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::command::{Words, problem};
use super::json::{GivenValue, Item, StoredValue, one_of, only_if, present};
use super::kv::{expected, ttl, ttl_of};
use super::problem::Problem;
use super::request::{ApiRequest, Attempted, DEADLINE, Decoded, Fenced, IDEMPOTENCY_KEY, LEVEL, parsed};
use crate::idempotency::{IdempotencyKey, fitting, unquoted};

/// Each key may be checked and changed.
const OPERATIONS_MAX: usize = 2 * TRANSACTION_KEYS_MAX;

/// Most bytes of a request: its values may be base64.
const BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"operations": [
    {"op": "incr", "key": "account:ann", "by": -10}, {"op": "incr", "key": "account:bob", "by": 10},
]}))]
pub(super) struct Transaction {
    #[serde(deserialize_with = "at_most::<_, _, OPERATIONS_MAX>")]
    #[schema(max_items = 2048)]
    operations: Vec<Step>,
    /// A text of the caller, such as an order number. For 24 hours, a transaction with the same text changes nothing.
    /// If it has other changes, it gets 422.
    idempotency_key: Option<String>,
}

const _: () = assert!(OPERATIONS_MAX == 2048, "the schema of a transaction names this number");

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum StepKind {
    Check,
    Get,
    Put,
    Delete,
    Incr,
    Append,
    Push,
    Command,
    Expire,
    Persist,
}

/// The fields mean what the headers and parameters of a single request mean.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Step {
    op: StepKind,
    /// That of the request if absent.
    bucket: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
    /// What is put, appended or pushed. Of `check`: the only value that the key must have.
    value: Option<String>,
    value_base64: Option<String>,
    /// In place of `value`: any JSON. It is stored as compact text, by default as `application/json`.
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<Value>)]
    json: Option<Box<RawValue>>,
    /// Of `command`: a Redis command that changes the collection under this key, with that key. Also `EXPIRE`,
    /// `PEXPIRE` and `PERSIST`.
    command: Option<Words>,
    /// What `incr` adds; 1 if absent.
    by: Option<i64>,
    content_type: Option<String>,
    /// Of `put`, `incr`, `append` and `expire`: the key expires after this time.
    ttl: Option<String>,
    /// Of `put`: the value expires at this time, in milliseconds since 1970.
    expires_ms: Option<u64>,
    if_match: Option<String>,
    if_none_match: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Applied {
    /// The name of the transaction.
    transaction: String,
    /// One for each operation, in their order: its key as the whole transaction has left it.
    results: Vec<StepResult>,
    /// True if an earlier transaction had the same idempotency key. Nothing has changed now, and there are no results.
    #[serde(skip_serializing_if = "Option::is_none")]
    repeated: Option<bool>,
}

#[derive(Serialize, ToSchema)]
struct StepResult {
    #[serde(flatten)]
    item: Item,
    /// The sum of `incr`, the length after `append`, the position of `push`.
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<i64>,
}

/// Check and change several keys, all or none
///
/// Transactions and linearizable requests have one order that keeps to real time. A key is checked before it is
/// changed. One that is read with `get` is neither. A transaction that changes nothing is a snapshot.
#[utoipa::path(post, path = "/v1/transaction", tag = "Keys", request_body = Transaction,
    params(Attempted, Fenced, Decoded,
        ("Idempotency-Key" = Option<String>, Header,
            description = "An operation id, as of a 504: it is applied once. Any other text is as `idempotency_key`."),
        ("bucket" = Option<String>, Query, nullable = false,
            description = "Of the operations that name none, and of the idempotency key: `default` if absent."),
        ("wait" = Option<bool>, Query, description = "`false` answers a round earlier, before weaker levels see it.")),
    responses((status = 200, description = "All of it was applied.", body = Applied),
        (status = 412, description = "A check did not hold. Nothing was applied.", body = Problem),
        (status = 504, description = "It may have been applied: all of it, or nothing.", body = Problem)))]
pub(super) async fn commit(request: ApiRequest, body: axum::body::Body) -> Result<Json<Applied>, Problem> {
    let (Transaction { operations, idempotency_key }, _held) = request.json(body, BYTES_MAX).await?;
    request.head.takes(&["wait", "bucket", "fence", "json", LEVEL, DEADLINE, IDEMPOTENCY_KEY])?;
    let (Identity { name, retried, text }, home) =
        (Identity::of(&request, idempotency_key).await?, request.bucket_name()?);
    let wants_json = request.head.wants_json()?;
    let mut commit = fitting(request.fenced(request.bucket(&home)?)?, name).commit();
    if request.head.query("wait")?.unwrap_or(true) {
        commit = commit.until_written();
    }
    let mut names = Vec::new();
    for mut step in operations {
        let bucket = step.bucket.take().unwrap_or_else(|| home.clone());
        let key = one_of("key", step.key.take(), step.key_base64.take())?;
        commit = step.added(commit.bucket(&bucket), &key)?;
        names.push((bucket, key));
    }
    let commit = text.iter().fold(commit.bucket(&home), |commit, text| commit.idempotency_key(text));
    let commit = name.and_then(IdempotencyKey::retried).into_iter().fold(commit, Commit::retry_op);
    let committed = retried.into_iter().fold(commit, Commit::retry).await?;
    let (transaction, mut reported) = (committed.id().to_string(), BTreeSet::new());
    if committed.is_repeat() {
        return Ok(Json(Applied { transaction, results: Vec::new(), repeated: Some(true) }));
    }
    let result = |name @ (bucket, key): &(String, Bytes)| {
        // Return a key's values once, however many operations name it.
        let result = result(&committed.clone().bucket(bucket), key, reported.insert(name.clone()));
        StepResult { item: result.item.decoded(wants_json), ..result }
    };
    Ok(Json(Applied { transaction, results: names.iter().map(result).collect(), repeated: None }))
}

#[derive(Serialize, ToSchema)]
pub(super) struct ReceiptKey {
    /// The key of the receipt, in the same bucket.
    key_base64: String,
}

/// Find the receipt of an idempotency key
///
/// For a library that lets a transaction claim a text. The text is free if the receipt has no value. To claim it, a
/// transaction checks that, and puts `applied` with a `ttl` of `24h`.
#[utoipa::path(get, path = "/v1/receipt", tag = "Keys",
    params(("text" = String, Query, min_length = 1, description = "The idempotency key."),
        ("bucket" = Option<String>, Query, nullable = false, description = "`default` if absent.")),
    responses((status = 200, description = "Where the receipt is, or will be.", body = ReceiptKey)))]
pub(super) async fn receipt(request: ApiRequest) -> Result<Json<ReceiptKey>, Problem> {
    request.head.takes(&["text", "bucket", LEVEL, DEADLINE])?;
    let text = request.head.query_bytes("text").filter(|text| !text.is_empty());
    let (text, bucket) = (text.ok_or_else(|| Problem::invalid("text is missing or empty"))?, request.bucket_name()?);
    Ok(Json(ReceiptKey { key_base64: BASE64_STANDARD.encode(request.bucket(&bucket)?.receipt_key(&text).await?) }))
}

/// The id that tells a new transaction from a repetition. `Idempotency-Key` gives one of the three fields.
#[derive(Default)]
struct Identity {
    /// An operation id that a client library has made.
    name: Option<IdempotencyKey>,
    /// The transaction that is retried, as a 504 answer named it.
    retried: Option<TransactionId>,
    text: Option<String>,
}

impl Identity {
    async fn of(request: &ApiRequest, text: Option<String>) -> Result<Self, Problem> {
        let header = request.head.header::<String>("idempotency-key")?;
        let given = header.as_deref().map(unquoted);
        if given.iter().chain(&text).any(String::is_empty) {
            return Err(Problem::invalid("the idempotency key is empty"));
        }
        let Some(given) = given else { return Ok(Self { text, ..Self::default() }) };
        match (given.parse::<OpId>(), given.parse()) {
            (Ok(op), _) if op.is_eventual() => {
                Err(Problem::invalid("Idempotency-Key names a write below linearizable"))
            }
            (Ok(op), _) => {
                let name = IdempotencyKey::of(op).counted(request.head.attempted()?.attempt);
                Ok(Self { name: Some(name), retried: None, text })
            }
            (_, Ok(id)) => Ok(Self { name: None, retried: Some(id), text }),
            _ if text.is_some_and(|text| text != given && Some(&text) != header.as_ref()) => {
                Err(Problem::invalid("Idempotency-Key and idempotency_key are two different texts"))
            }
            _ => {
                // In the name of a visible receipt the quotes count, as they do on the nodes of earlier releases.
                let (mut quoted, bucket) = (header.filter(|it| *it != given), request.bucket(&request.bucket_name()?)?);
                if let Some(text) = &quoted
                    && is_receipt(&bucket.receipt_key(text.as_bytes()).await?)
                {
                    quoted = None;
                }
                Ok(Self { text: quoted.or(Some(given)), ..Self::default() })
            }
        }
    }
}

/// Completes an operation id with the digest of the keys, in the order that a commit gives them.
pub(super) fn transaction_id(
    request: &ApiRequest,
    op: OpId,
    names: &[(String, Bytes)],
) -> Result<TransactionId, Problem> {
    let named = |(bucket, key): &(String, Bytes)| {
        Ok(KeyName { bucket: request.gateway().properties(bucket)?.id, key: key.clone() })
    };
    let keys = BTreeSet::from_iter(names).into_iter().map(named).collect::<Result<Vec<_>, Problem>>()?;
    Ok(format!("{op}.{:08x}", digest(&keys)).parse().expect("it has the five parts"))
}

impl Step {
    fn added(self, mut commit: Commit, key: &Bytes) -> Result<Commit, Problem> {
        use StepKind::{Append, Check, Command, Delete, Expire, Get, Incr, Persist, Push, Put};
        let (op, value) = (self.op, GivenValue { value: self.value, value_base64: self.value_base64, json: self.json });
        only_if(&[
            ("value", value.is_some(), matches!(op, Put | Check | Append | Push)),
            ("ttl", self.ttl.is_some(), matches!(op, Put | Incr | Append | Expire)),
            ("expires_ms", self.expires_ms.is_some(), op == Put),
            ("content_type", self.content_type.is_some(), op == Put),
            ("by", self.by.is_some(), op == Incr),
            ("command", self.command.is_some(), op == Command),
        ])?;
        let expect = expected(self.if_match, self.if_none_match)?;
        let is_checked = expect.is_some();
        commit = expect.into_iter().fold(commit, |commit, expect| commit.check(key, expect));
        let commit = match op {
            Check if is_checked && !value.is_some() => commit,
            Check => commit.check(key, Expect::Value(value.bytes()?)),
            Get => commit.get(key),
            Put => {
                let body = value.body(self.content_type, self.expires_ms)?;
                return Ok(match ttl_of(&body, self.ttl)? {
                    Some(ttl) => commit.write_for(key, body, ttl),
                    None => commit.write(key, body),
                });
            }
            Command => with_command(commit, key, self.command.map(Words::bytes).transpose()?.unwrap_or_default())?,
            Delete => commit.delete(key),
            Incr if let Some(ttl) = ttl(self.ttl.clone())? => {
                return Ok(commit.incr_for(key, self.by.unwrap_or(1), ttl));
            }
            Incr => commit.incr(key, self.by.unwrap_or(1)),
            Append => commit.append(key, value.bytes()?),
            Push => commit.push(key, value.bytes()?),
            Expire if self.ttl.is_none() => return Err(Problem::invalid("expire needs the field ttl")),
            Expire => commit,
            Persist => commit.persist(key),
        };
        Ok(ttl(self.ttl)?.into_iter().fold(commit, |commit, ttl| commit.expire(key, ttl)))
    }
}

fn with_command(commit: Commit, key: &Bytes, words: Vec<Bytes>) -> Result<Commit, Problem> {
    if words.get(1).is_some_and(|named| named != key) {
        return Err(Problem::invalid("a command must name the key of its operation"));
    }
    let name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
    Ok(match (&name[..], &words[..]) {
        (b"expire", [_, _, time]) => commit.expire(key, Duration::from_secs(parsed("EXPIRE", time)?)),
        (b"pexpire", [_, _, time]) => commit.expire(key, Duration::from_millis(parsed("PEXPIRE", time)?)),
        (b"persist", [_, _]) => commit.persist(key),
        _ => commit.edit(key, crate::redis::edit_of(words).map_err(|error| problem(error, None))?.1),
    })
}

fn result(committed: &Committed, key: &Bytes, with_values: bool) -> StepResult {
    let mut item = Item::named(key);
    item.token = committed.token(key).map(|token| token.to_string());
    item.siblings =
        committed.siblings(key).filter(|_| with_values).map(|all| all.iter().map(StoredValue::from).collect());
    StepResult { item, number: committed.number(key) }
}

impl From<TransactionError> for Problem {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Failed { error, id } => {
                let mut problem = Self::from(error);
                problem.0.operation = problem.0.operation.take().and(id).map(|id| id.to_string());
                problem
            }
            TransactionError::Conflict { .. } => Self::new(StatusCode::PRECONDITION_FAILED, error),
            TransactionError::Inapplicable { why: Inapplicable::LockLost, .. } => Self::fenced(error),
            TransactionError::Aborted | TransactionError::Inapplicable { why: Inapplicable::LogFull, .. } => {
                let mut problem = Self::new(StatusCode::CONFLICT, error);
                problem.0.retryable = Some(true);
                problem
            }
            error => Self::new(StatusCode::CONFLICT, error),
        }
    }
}
