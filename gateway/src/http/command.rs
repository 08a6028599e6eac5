//! Collections over HTTP: Redis commands on hashes, sets, sorted sets, lists and counters, as JSON.

use std::sync::Arc;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quorate_client::{Body, Bucket, Level, OpId, content_of_command};
use quorate_protocol::bounded::at_most;
use quorate_protocol::client::idempotency;
use quorate_protocol::limits::{COMMAND_WORDS_MAX, STEPS_MAX, VALUE_BYTES_MAX};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::change::with_expiry;
use super::json::one_of;
use super::kv::ttl;
use super::login::Caller;
use super::problem::Problem;
use super::request::{
    ApiRequest, Attempted, DEADLINE, Fenced, IDEMPOTENCY_KEY, InSession, LEVEL, MERGE, Named, SESSION, check_room,
};
use crate::idempotency::{IdempotencyKey, fitting, judged};
use crate::redis::{Call, CallError, Said, command_of};

/// Most bytes of a request: its words may be base64.
pub(super) const BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

/// The words of a command.
#[derive(Deserialize, ToSchema)]
#[schema(example = json!(["HSET", "cart:7", "milk", 1]))]
pub(super) struct Words(#[serde(deserialize_with = "at_most::<_, _, COMMAND_WORDS_MAX>")] Vec<Word>);

#[derive(Deserialize, ToSchema)]
#[serde(untagged, remote = "Self", expecting = "a word must be a text, a number or {\"base64\": ..}")]
pub(super) enum Word {
    Text(String),
    Whole(i64),
    Fraction(f64),
    Bytes { base64: String },
}

impl<'de> Deserialize<'de> for Word {
    /// Deserializes one word of a command. A number keeps all its digits, also beyond the precision of `i64` and `f64`.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?;
        let written = json.get();
        Ok(match written.parse::<f64>() {
            Ok(number) if written.contains(['.', 'e', 'E']) && digits(&format!("{number:?}")) == digits(written) => {
                Self::Fraction(number)
            }
            Ok(_) => Self::Text(written.to_owned()),
            Err(_) => Self::deserialize(json).map_err(D::Error::custom)?,
        })
    }
}

impl Words {
    pub(super) fn bytes(self) -> Result<Vec<Bytes>, Problem> {
        let bytes = |word| match word {
            Word::Text(text) => Ok(Bytes::from(text)),
            Word::Whole(number) => Ok(number.to_string().into()),
            Word::Fraction(number) => Ok(format!("{number:?}").into()),
            Word::Bytes { base64 } => one_of("word", None, Some(base64)),
        };
        self.0.into_iter().map(bytes).collect()
    }
}

/// The significant digits of a number.
fn digits(number: &str) -> String {
    number.split(['e', 'E']).next().unwrap_or_default().replace(['-', '.'], "").trim_matches('0').to_owned()
}

#[derive(Serialize, ToSchema)]
pub(super) struct Answered {
    /// What Redis would answer: null, a number, a text, `{"base64": ..}` for other bytes, or a list of these. A field
    /// with its value is a list of two, and so is a member with its score.
    #[schema(value_type = Value)]
    result: Said,
}

/// Run a Redis command on one key
///
/// This is how hashes, sets, sorted sets and lists are read and changed. A change is linearizable, unless it can merge
/// and either the request or its listener names a lower level, or the level of the bucket is weak or local.
#[utoipa::path(post, path = "/v1/command", tag = "Keys", request_body = Words,
    params(Named, InSession, Attempted, Fenced,
        ("ttl" = Option<String>, Query, nullable = false,
            description = "Of `INCR`, `INCRBY`, `DECR`, `DECRBY` and `APPEND`: the value expires after this time."),
        ("Quorate-Merge" = Option<String>, Header, nullable = false, pattern = "^tell$",
            description = "`tell`: if commands without `Idempotency-Key` merge in this bucket, apply nothing, and \
                           answer 409 with `merges`."),
        ("Idempotency-Key" = Option<String>, Header, nullable = false,
            description = "A unique text, or an operation id: a count or a change of a collection is then linearizable \
                           and applied once."),
        ("bucket" = Option<String>, Query, nullable = false, description = "`default` if absent.")),
    responses((status = 200, description = "Its answer.", body = Answered),
        (status = 409, description = "The key holds another type. Nothing was applied.", body = Problem),
        (status = 504, description = "It may have been applied.", body = Problem)))]
pub(super) async fn run(request: ApiRequest, body: axum::body::Body) -> Result<Response, Problem> {
    let (words, _held) = request.json::<Words>(body, BYTES_MAX).await?;
    request.head.takes(&["bucket", "fence", "ttl", LEVEL, SESSION, DEADLINE, IDEMPOTENCY_KEY, MERGE])?;
    let words = words.bytes()?;
    let name = name(&request, &words)?;
    let (bucket, session) = request.bucket_in_session(&request.bucket_name()?)?;
    check_room(session.as_ref(), words.get(1).map_or(&[], |key| key))?;
    let bucket = request.fenced(bucket)?;
    tell_of_merging(&request, &bucket).await?;
    let bucket = fitting(bucket, name);
    let (result, level) = match ttl(request.head.query("ttl")?)? {
        Some(ttl) => (Said::Number(with_expiry(&bucket, &words, ttl, name).await?), Level::Linearizable),
        None => {
            let Caller { gateway, client, principal, visit, .. } = &*request.caller;
            let call = Call { client: client.clone(), bucket, principal, slot: Arc::clone(visit), name };
            Box::pin(call.run(&gateway.engine, words)).await.map_err(|error| problem(error, name))?
        }
    };
    let session = session.map(|token| [("quorate-session", token.to_string())]);
    Ok((session, [("quorate-level", level.to_string())], Json(Answered { result })).into_response())
}

/// Answers 409 if the client has asked to be told that commands merge in this bucket, and they do. An operation id
/// makes a command linearizable. A client that does not know the level of the bucket asks whether the command should
/// merge instead, because the client must not retry such a command.
async fn tell_of_merging(request: &ApiRequest, bucket: &Bucket) -> Result<(), Problem> {
    match request.head.header::<String>("quorate-merge")?.as_deref() {
        None => Ok(()),
        Some("tell") if !bucket.merges_commands().await? => Ok(()),
        Some("tell") => {
            let mut problem = Problem::new(StatusCode::CONFLICT, "commands merge at this level");
            problem.0.merges = Some(true);
            Err(problem)
        }
        Some(_) => Err(Problem::invalid("Quorate-Merge takes only the word tell")),
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Preview {
    /// What the transaction has done to the key so far: as in a commit, at most 64 commands with 10,000 entries.
    #[serde(default, deserialize_with = "at_most::<_, _, STEPS_MAX>")]
    earlier: Vec<Words>,
    command: Words,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Previewed {
    #[schema(value_type = Value)]
    result: Said,
    /// The version that was read: the transaction must check it.
    token: String,
}

/// Try a command of a transaction
///
/// Answers a command on a collection as if the earlier ones had run. It reads at `linearizable`, and changes nothing.
#[utoipa::path(post, path = "/v1/preview", tag = "Keys", request_body = Preview,
    params(("bucket" = Option<String>, Query, nullable = false, description = "`default` if absent.")),
    responses((status = 200, description = "Its answer.", body = Previewed)))]
pub(super) async fn preview(request: ApiRequest, body: axum::body::Body) -> Result<Json<Previewed>, Problem> {
    let (Preview { earlier, command }, _held) = request.json(body, BYTES_MAX).await?;
    request.head.takes(&["bucket", LEVEL, DEADLINE])?;
    let earlier = earlier.into_iter().map(Words::bytes).collect::<Result<_, _>>()?;
    let (answer, token) =
        crate::redis::preview(&request.bucket(&request.bucket_name()?)?, earlier, command.bytes()?).await;
    match (answer, token.map(|token| token.to_string())) {
        (Ok(result), Some(token)) => Ok(Json(Previewed { result, token })),
        (Ok(_), None) => Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "the key changed while it was read")),
        (Err(error), token) => {
            let mut problem = problem(error, None);
            problem.0.token = token;
            Err(problem)
        }
    }
}

/// Returns the command's idempotency key, if the request has that header. `INCR n` and `incrby n 1` are the same
/// change.
pub(super) fn name(request: &ApiRequest, words: &[Bytes]) -> Result<Option<IdempotencyKey>, Problem> {
    let Some(key) = request.head.header::<String>("idempotency-key")? else { return Ok(None) };
    let goes_by_meaning = key.parse::<OpId>().is_err();
    let meaning = || match words {
        [verb, key, tail] if verb.eq_ignore_ascii_case(b"append") => {
            Some(idempotency::words([&b"append"[..], key, tail]))
        }
        _ => command_of(words.to_vec()).map(|(key, command)| content_of_command(&key, &command)),
    };
    let digests = Body::Value(goes_by_meaning.then(meaning).flatten().unwrap_or_else(|| idempotency::words(words)));
    let (now_ms, user) = (request.gateway().node.now_ms(), request.caller.principal.user_name());
    let name = IdempotencyKey::of_header(&key, (&digests, None), now_ms, user)
        .filter(|name| !name.op.is_eventual())
        .ok_or_else(|| Problem::invalid("Idempotency-Key is empty, or names a write below linearizable"))?;
    Ok(Some(name.counted(request.head.attempted()?.attempt)))
}

pub(super) fn problem(error: CallError, name: Option<IdempotencyKey>) -> Problem {
    match error {
        CallError::Refused(text) => Problem::invalid(text),
        CallError::Conflict(text) => Problem::new(StatusCode::CONFLICT, text),
        CallError::Siblings => Problem::new(StatusCode::CONFLICT, error),
        CallError::OldNodes => Problem::new(StatusCode::SERVICE_UNAVAILABLE, error),
        CallError::Fenced => Problem::fenced(error),
        CallError::Failed(error) => {
            let mut problem = Problem::from(judged(error, name));
            if name.is_none() && problem.0.outcome == "unknown" {
                problem.0.operation = None;
                problem.0.advice = Some("read the key to see what became of it: sent again, it is applied again");
                problem.0.retryable = None;
            }
            problem
        }
    }
}
