//! The endpoint that settles an unknown outcome: it says whether an operation was applied, and if not, makes sure that
//! it never will be.

use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use quorate_client::{Commit, Fate, Level, OpId, Reason, TransactionId};
use quorate_protocol::api::outcome::UnknownWhy;
use quorate_protocol::bounded::at_most;
use quorate_protocol::client::idempotency::VISIBLE_PREFIX;
use quorate_protocol::limits::{TRANSACTION_KEYS_MAX, VALUE_BYTES_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::json::one_of;
use super::problem::Problem;
use super::request::{ApiRequest, Attempted, DEADLINE, LEVEL, Named, parsed};
use super::transaction::transaction_id;
use crate::idempotency::IdempotencyKey;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({
    "operation": "5f3c9a1e7b2d4c6f8a0b1c2d3e4f5a6b.0.1.1767225600000", "keys": [{"key": "order:7"}],
}))]
struct Unsettled {
    /// That of the 504, or the operation id that was sent as `Idempotency-Key`.
    operation: String,
    /// Its key, or all keys of a transaction. With an idempotency key, `idempotency:TEXT` is one of them.
    #[serde(deserialize_with = "at_most::<_, _, { 2 * TRANSACTION_KEYS_MAX }>")]
    keys: Vec<KeyName>,
    /// Whether it was a transaction. The operation of a 504 says that itself.
    #[serde(default)]
    transaction: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct KeyName {
    /// `default` if absent.
    bucket: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Settled {
    /// If false, it never will be.
    applied: bool,
}

/// Settle an unknown outcome
///
/// Says whether an operation was applied, and makes sure that it will not be later. For a `PUT` or `DELETE` that had
/// `Quorate-Attempt`, send that header and the level again.
#[utoipa::path(post, path = "/v1/settle", tag = "Keys", request_body = Unsettled, params(Named, Attempted),
    responses((status = 200, description = "The outcome.", body = Settled),
        (status = 504, description = "It is still unknown. An eventual write may yet arrive.", body = Problem)))]
pub(super) async fn settle(request: ApiRequest, body: axum::body::Body) -> Result<Json<Settled>, Problem> {
    let (Unsettled { operation, keys, transaction }, _held) = request.json(body, VALUE_BYTES_MAX).await?;
    request.head.takes(&[LEVEL, DEADLINE])?;
    let named =
        |it: KeyName| Ok((it.bucket.unwrap_or_else(|| "default".into()), one_of("key", it.key, it.key_base64)?));
    let (names, op) = (keys.into_iter().map(named).collect::<Result<Vec<_>, Problem>>()?, || {
        parsed("operation", operation.as_bytes())
    });
    let fate = match (operation.parse().ok(), &names[..]) {
        (None, [(bucket, key)]) if !transaction => {
            let name = IdempotencyKey::of(op()?).counted(request.head.attempted()?.attempt);
            request.bucket(bucket)?.outcome(key, name.at(request.level_in(bucket)?).op).settle().await?
        }
        (Some(id), _) => by_id(&request, id, &names).await?,
        (None, _) => by_op(&request, op()?, &names).await?,
    };
    let Fate::Unknown(why) = fate else { return Ok(Json(Settled { applied: matches!(fate, Fate::Applied { .. }) })) };
    let mut problem = Problem::new(StatusCode::GATEWAY_TIMEOUT, why);
    problem.0.retryable = (why == UnknownWhy::NotContained).then_some(true);
    (problem.0.outcome, problem.0.operation) = ("unknown", Some(operation));
    Err(problem)
}

/// A bucket and a key.
type Name = (String, Bytes);

/// Settles a transaction whose id has the digest of its keys. That tells whether `idempotency:TEXT` is an ordinary key,
/// or stands for a hidden receipt.
async fn by_id(request: &ApiRequest, id: TransactionId, names: &[Name]) -> Result<Fate, Problem> {
    let as_given = with_keys(request, "default", names)?.outcome(id).await;
    let has_other_keys = as_given.as_ref().is_err_and(|error| error.reason() == Some(&Reason::OtherKeys));
    let Some(((home, key), others)) = without_receipt(names).filter(|_| has_other_keys) else { return Ok(as_given?) };
    Ok(with_keys(request, home, &others)?.idempotency_key(&key[VISIBLE_PREFIX.len()..]).outcome(id).await?)
}

/// Settles a transaction by its operation id. Nothing tells what `idempotency:TEXT` stands for, and a key outside the
/// transaction would call it aborted. So the other keys are asked, which know the outcome once nothing holds them.
async fn by_op(request: &ApiRequest, op: OpId, names: &[Name]) -> Result<Fate, Problem> {
    let ask = async |names: &[Name]| {
        Ok::<_, Problem>(with_keys(request, "default", names)?.outcome(transaction_id(request, op, names)?).await)
    };
    let has_receipts = request.gateway().node.layout().version().has_receipts();
    let Some((receipt, mut others)) = without_receipt(names).filter(|_| has_receipts) else {
        return Ok(ask(names).await??);
    };
    if others.is_empty() {
        let (home, text) = (&receipt.0, &receipt.1[VISIBLE_PREFIX.len()..]);
        others.push((home.clone(), request.bucket(home)?.receipt_key(text).await?));
    }
    match ask(&others).await? {
        Err(error) if error.reason() == Some(&Reason::OtherKeys) => {
            // A linearizable read resolves the transaction that writes its key.
            for (bucket, key) in &others {
                request.bucket(bucket)?.query(key, Vec::new()).at_level(Level::Linearizable).await?;
            }
            Ok(ask(&others).await?.unwrap_or(Fate::Unknown(UnknownWhy::NotContained)))
        }
        fate => Ok(fate?),
    }
}

/// Returns the last key that looks like `idempotency:TEXT`, and all other keys.
fn without_receipt(names: &[Name]) -> Option<(&Name, Vec<Name>)> {
    let receipt = names.iter().rfind(|(_, key)| key.starts_with(VISIBLE_PREFIX))?;
    Some((receipt, names.iter().filter(|name| *name != receipt).cloned().collect()))
}

fn with_keys(request: &ApiRequest, home: &str, names: &[Name]) -> Result<Commit, Problem> {
    Ok(names.iter().fold(request.bucket(home)?.commit(), |commit, (bucket, key)| commit.bucket(bucket).get(key)))
}
