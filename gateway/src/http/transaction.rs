//! Transactions over HTTP: one request each.

use std::collections::BTreeSet;

use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use quorate_client::{Body, Commit, Committed, Expect, Inapplicable, OpId, TransactionError, TransactionId};
use quorate_protocol::bounded::at_most;
use quorate_protocol::limits::{TRANSACTION_KEYS_MAX, VALUE_BYTES_MAX};
use quorate_protocol::transaction::votes::{KeyName, digest};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::command::{Words, problem};
use super::json::{Item, StoredValue, one_of};
use super::kv::{expected, media_type, ttl};
use super::problem::Problem;
use super::request::{ApiRequest, Attempted, parsed};
use crate::idempotency::{IdempotencyKey, fitting};

/// Each key may be checked and changed.
const OPERATIONS_MAX: usize = 2 * TRANSACTION_KEYS_MAX;

/// Most bytes of a request: its values may be base64.
const BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Transaction {
    #[serde(deserialize_with = "at_most::<_, _, OPERATIONS_MAX>")]
    #[schema(max_items = 256)]
    operations: Vec<Step>,
}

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
}

/// The fields mean what the headers and parameters of a single request mean.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Step {
    op: StepKind,
    /// `default` if absent.
    bucket: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
    /// What is put, appended or pushed. Of `check`: the only value that the key must have.
    value: Option<String>,
    value_base64: Option<String>,
    /// Of `command`: a Redis command that changes the collection under this key, with that key.
    command: Option<Words>,
    /// What `incr` adds; 1 if absent.
    by: Option<i64>,
    content_type: Option<String>,
    ttl: Option<String>,
    if_match: Option<String>,
    if_none_match: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Applied {
    /// The name of the transaction.
    transaction: String,
    /// One for each operation, in their order: its key as the whole transaction has left it.
    results: Vec<StepResult>,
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
    params(Attempted,
        ("Idempotency-Key" = Option<String>, Header, description = "An operation id, as of a 504: it is applied once."),
        ("wait" = Option<bool>, Query, description = "`false` answers a round earlier, before weaker levels see it.")),
    responses((status = 200, description = "All of it was applied.", body = Applied),
        (status = 412, description = "A check did not hold. Nothing was applied.", body = Problem),
        (status = 504, description = "It may have been applied: all of it, or nothing.", body = Problem)))]
pub(super) async fn commit(request: ApiRequest, body: axum::body::Body) -> Result<Json<Applied>, Problem> {
    let (Transaction { operations }, _held) = request.json(body, BYTES_MAX).await?;
    request.head.takes(&["wait"])?;
    let (given, attempt) = (request.head.header::<String>("idempotency-key")?, request.head.attempted()?.attempt);
    let op = given.as_ref().and_then(|given| given.parse::<OpId>().ok()).filter(|op| !op.is_eventual());
    let name = op.map(|op| IdempotencyKey::of(op).counted(attempt));
    let mut commit = fitting(request.bucket("default")?, name).commit();
    if request.head.query("wait")?.unwrap_or(true) {
        commit = commit.until_written();
    }
    let mut names = Vec::new();
    for mut step in operations {
        let bucket = step.bucket.take().unwrap_or_else(|| "default".to_owned());
        let key = one_of("key", step.key.take(), step.key_base64.take())?;
        commit = step.added(commit.bucket(&bucket), &key)?;
        names.push((bucket, key));
    }
    let retried = match name {
        Some(name) => name.retried().map(|op| transaction_id(&request, op, &names)),
        None => given.map(|given| parsed("Idempotency-Key", given.as_bytes())),
    };
    let committed = retried.transpose()?.into_iter().fold(commit, Commit::retry).await?;
    let mut reported = BTreeSet::new();
    let result = |name @ (bucket, key): &(String, Bytes)| {
        // Return a key's values once, however many operations name it.
        result(&committed.clone().bucket(bucket), key, reported.insert(name.clone()))
    };
    Ok(Json(Applied { transaction: committed.id().to_string(), results: names.iter().map(result).collect() }))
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
        let has_value = self.value.is_some() || self.value_base64.is_some();
        let is_put = self.op == StepKind::Put;
        let takes_value = is_put || matches!(self.op, StepKind::Check | StepKind::Append | StepKind::Push);
        let is_of_put = self.ttl.is_some() || self.content_type.is_some();
        let has_other = (self.by.is_some() && self.op != StepKind::Incr)
            || (self.command.is_some() && self.op != StepKind::Command);
        if (has_value && !takes_value) || (is_of_put && !is_put) || has_other {
            return Err(Problem::invalid("an operation has a field that is not for its kind"));
        }
        let (expect, value) =
            (expected(self.if_match, self.if_none_match)?, || one_of("value", self.value, self.value_base64));
        let is_checked = expect.is_some();
        commit = expect.into_iter().fold(commit, |commit, expect| commit.check(key, expect));
        Ok(match self.op {
            StepKind::Check if is_checked && !has_value => commit,
            StepKind::Check => commit.check(key, Expect::Value(value()?)),
            StepKind::Get => commit.get(key),
            StepKind::Put => {
                let body = Body::Value(value()?).typed(media_type(self.content_type)?);
                match ttl(self.ttl)? {
                    Some(ttl) => commit.write_for(key, body, ttl),
                    None => commit.write(key, body),
                }
            }
            StepKind::Command => {
                let words = self.command.map(Words::bytes).transpose()?.unwrap_or_default();
                let edit =
                    Some(crate::redis::edit_of(words).map_err(|error| problem(error, None))?).filter(|it| it.0 == key);
                commit
                    .edit(key, edit.ok_or_else(|| Problem::invalid("a command must name the key of its operation"))?.1)
            }
            StepKind::Delete => commit.delete(key),
            StepKind::Incr => commit.incr(key, self.by.unwrap_or(1)),
            StepKind::Append => commit.append(key, value()?),
            StepKind::Push => commit.push(key, value()?),
        })
    }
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
            TransactionError::Aborted | TransactionError::Inapplicable { why: Inapplicable::LogFull, .. } => {
                let mut problem = Self::new(StatusCode::CONFLICT, error);
                problem.0.retryable = Some(true);
                problem
            }
            error => Self::new(StatusCode::CONFLICT, error),
        }
    }
}
