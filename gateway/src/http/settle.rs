//! Settling an unknown outcome.

use axum::Json;
use axum::http::StatusCode;
use quorate_client::Fate;
use quorate_protocol::bounded::at_most;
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
        (id, _) => {
            let commit =
                names.iter().fold(request.bucket("default")?.commit(), |it, (bucket, key)| it.bucket(bucket).get(key));
            commit.outcome(id.map_or_else(|| transaction_id(&request, op()?, &names), Ok)?).await?
        }
    };
    let Fate::Unknown(why) = fate else { return Ok(Json(Settled { applied: matches!(fate, Fate::Applied { .. }) })) };
    let mut problem = Problem::new(StatusCode::GATEWAY_TIMEOUT, why);
    (problem.0.outcome, problem.0.operation) = ("unknown", Some(operation));
    Err(problem)
}
