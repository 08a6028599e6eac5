//! Collections over HTTP: Redis commands on hashes, sets, sorted sets, lists and counters, as JSON.

use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use quorate_protocol::bounded::at_most;
use quorate_protocol::limits::{COMMAND_ENTRIES_MAX, VALUE_BYTES_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::json::one_of;
use super::problem::Problem;
use super::request::{ApiRequest, Named};
use crate::redis::{CallError, Said, call};

/// A name, a key, options, and entries of two words.
const WORDS_MAX: usize = 2 * COMMAND_ENTRIES_MAX + 8;

/// Most bytes of a request: its words may be base64.
const BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

/// The words of a command.
#[derive(Deserialize, ToSchema)]
#[schema(example = json!(["HSET", "cart:7", "milk", 1]))]
pub(super) struct Words(#[serde(deserialize_with = "at_most::<_, _, WORDS_MAX>")] Vec<Word>);

#[derive(Deserialize, ToSchema)]
#[serde(untagged)]
enum Word {
    Text(String),
    Whole(i64),
    Fraction(f64),
    Bytes { base64: String },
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
/// This is how hashes, sets, sorted sets and lists are read and changed. A command that cannot merge is linearizable at
/// every level.
#[utoipa::path(post, path = "/v1/command", tag = "Keys", request_body = Words,
    params(Named, ("bucket" = Option<String>, Query, nullable = false, description = "`default` if absent.")),
    responses((status = 200, description = "Its answer.", body = Answered),
        (status = 409, description = "The key holds another type. Nothing was applied.", body = Problem),
        (status = 504, description = "It may have been applied.", body = Problem)))]
pub(super) async fn run(request: ApiRequest, body: axum::body::Body) -> Result<Json<Answered>, Problem> {
    let (Words(words), _held) = request.json(body, BYTES_MAX).await?;
    request.head.takes(&["bucket"])?;
    if request.head.header::<String>("idempotency-key")?.is_some() {
        return Err(Problem::invalid("a command takes no Idempotency-Key: sent again, it is applied again"));
    }
    let bytes = |word| match word {
        Word::Text(text) => Ok(Bytes::from(text)),
        Word::Whole(number) => Ok(number.to_string().into()),
        Word::Fraction(number) => Ok(format!("{number:?}").into()),
        Word::Bytes { base64 } => one_of("word", None, Some(base64)),
    };
    let words = words.into_iter().map(bytes).collect::<Result<_, _>>()?;
    Ok(Json(Answered { result: call(&request.bucket(&request.bucket_name()?)?, words).await? }))
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(text) if text.starts_with("ERR") => Self::invalid(text),
            CallError::Refused(text) => Self::new(StatusCode::CONFLICT, text),
            CallError::Failed(error) => {
                let mut problem = Self::from(error);
                if problem.0.operation.take().is_some() {
                    problem.0.advice = Some("read the key to see what became of it: sent again, it is applied again");
                }
                problem
            }
        }
    }
}
