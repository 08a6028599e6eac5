//! Problem details (RFC 9457): an error says what happened, whether it was applied, and what to do.

use std::fmt::Display;

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use quorate_client::{Error, Inapplicable, Reason};
use serde::Serialize;
use utoipa::openapi::{Content, OpenApi, Ref, ResponseBuilder};
use utoipa::{Modify, ToSchema};

use super::json::StoredValue;
use crate::failure::{Kind, may_be_applied};

const MEDIA_TYPE: &str = "application/problem+json";

// A doc comment here would split the schema in two.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Problem(#[schema(inline)] pub(super) Box<Fields>);

/// A request has failed.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct Fields {
    title: &'static str,
    pub(super) status: u16,
    /// What happened, for people.
    detail: String,
    /// `not_applied`, or `unknown`: it may have been applied.
    pub(super) outcome: &'static str,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) advice: Option<&'static str>,
    /// If the outcome is unknown: send the request again with this as `Idempotency-Key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) operation: Option<String>,
    /// True if it may succeed later, as after any 503. If it was not applied, give it a new `Idempotency-Key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retryable: Option<bool>,
    /// With 429: when to try again, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retry_after_ms: Option<u64>,
    /// How many replicas the level needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    needed: Option<u8>,
    /// How many answered, or were in reach.
    #[serde(skip_serializing_if = "Option::is_none")]
    answered: Option<u8>,
    /// What each home replica did.
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<Vec<String>>,
    /// With 412: what the key holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) current: Option<Vec<StoredValue>>,
    /// With 409 after a read: how many values the key has. `?siblings=true` lists them.
    #[serde(skip_serializing_if = "Option::is_none")]
    siblings: Option<usize>,
    /// True if a later holder of the lock has written the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fenced: Option<bool>,
    /// True if the user lacks a right. The status is 403, or 504 if an earlier attempt may have been applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    denied: Option<bool>,
    /// With 409 after `Quorate-Merge: tell`: the command would merge. Send it without `Idempotency-Key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) merges: Option<bool>,
    /// True if the operation was settled: no attempt of it was applied, or ever will be.
    #[serde(skip_serializing_if = "Option::is_none")]
    settled: Option<bool>,
    /// With 412, or of a preview: the key's token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<String>,
}

impl Problem {
    /// Creates a problem whose outcome says that nothing was applied.
    pub(super) fn new(status: StatusCode, detail: impl Display) -> Self {
        let (title, detail) = (status.canonical_reason().unwrap_or_default(), detail.to_string());
        Self(Box::new(Fields { title, status: status.as_u16(), detail, outcome: "not_applied", ..Fields::default() }))
    }

    /// A later holder of the lock has written the key.
    pub(super) fn fenced(detail: impl Display) -> Self {
        let mut problem = Self::new(StatusCode::CONFLICT, detail);
        problem.0.fenced = Some(true);
        problem
    }

    /// A read that wants one value has found several.
    pub(super) fn siblings(count: usize) -> Self {
        let detail = format_args!("the key has {count} siblings, left by writes that had not seen each other");
        let mut problem = Self::new(StatusCode::CONFLICT, detail);
        problem.0.advice = Some("read them with ?siblings=true, merge them, and write with the context of that read");
        problem.0.siblings = Some(count);
        problem
    }

    pub(super) fn invalid(detail: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = match (Kind::of(&error), error.reason()) {
            (Kind::Unknown, _) => StatusCode::GATEWAY_TIMEOUT,
            (Kind::NotLoggedIn, _) => StatusCode::UNAUTHORIZED,
            (Kind::Denied, _) => StatusCode::FORBIDDEN,
            (Kind::Overloaded, Some(Reason::OverQuota { .. })) => StatusCode::TOO_MANY_REQUESTS,
            (Kind::Unavailable | Kind::Overloaded, _) => StatusCode::SERVICE_UNAVAILABLE,
            (Kind::Conflict, _) => StatusCode::CONFLICT,
            (Kind::Invalid, Some(Reason::UnknownBucket { .. })) => StatusCode::NOT_FOUND,
            _ if matches!(error, Error::IdempotencyKeyReused { .. }) => StatusCode::UNPROCESSABLE_ENTITY,
            (Kind::Invalid, _) => StatusCode::BAD_REQUEST,
        };
        let Self(mut fields) = Self::new(status, &error);
        if let Some(
            Reason::Unavailable { needed, answered }
            | Reason::TimedOut { needed, answered }
            | Reason::Unreachable { needed, alive: answered },
        ) = error.reason()
        {
            (fields.needed, fields.answered) = (Some(*needed), Some(*answered));
            fields.replicas = Some(error.replicas().iter().map(ToString::to_string).collect());
        }
        let is_because = |why| error.reason() == Some(&Reason::Inapplicable { why });
        fields.fenced = is_because(Inapplicable::LockLost).then_some(true);
        fields.denied = error.reason().is_some_and(Reason::is_denial).then_some(true);
        fields.settled = (error.reason() == Some(&Reason::Settled) && !may_be_applied(&error)).then_some(true);
        fields.advice = error.advice();
        fields.retry_after_ms = error.retry_after().and_then(|wait| wait.as_millis().try_into().ok());
        let needs_new_id = matches!(error.reason(), Some(Reason::OpIdTooOld { .. })) && !may_be_applied(&error);
        fields.retryable = (error.is_retryable() || needs_new_id || is_because(Inapplicable::LogFull)).then_some(true);
        if may_be_applied(&error) {
            (fields.outcome, fields.operation) = ("unknown", error.op().map(|op| op.to_string()));
            if error.is_retryable() {
                fields.advice = Some(if error.op().is_some_and(|op| op.is_eventual()) {
                    "send it again with the operation as Idempotency-Key; below quorum, a value that has been replaced \
                     since may come back"
                } else {
                    "send it again with the operation as Idempotency-Key: it is applied once"
                });
            }
        }
        Self(fields)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status).expect("it was made of one");
        let retry_after_ms = self.0.retry_after_ms.or((status == StatusCode::SERVICE_UNAVAILABLE).then_some(1_000));
        let retry = retry_after_ms.map(|ms| [(RETRY_AFTER, ms.div_ceil(1_000).to_string())]);
        let login = (status == StatusCode::UNAUTHORIZED)
            .then_some([(WWW_AUTHENTICATE, "Basic realm=\"Quorate\", charset=\"UTF-8\"")]);
        let etag = self.0.token.as_ref().map(|token| [("etag", format!("\"{token}\""))]);
        (status, retry, login, etag, [(CONTENT_TYPE, MEDIA_TYPE)], Json(self)).into_response()
    }
}

/// Adds the errors that any request can get to the OpenAPI description.
pub(super) struct Everywhere;

impl Modify for Everywhere {
    fn modify(&self, api: &mut OpenApi) {
        let problems = [
            (
                "4XX",
                "The request is wrong, not allowed or over a quota, or names what is not there. Nothing was applied.",
            ),
            ("503", "Too few replicas answered, or the node is overloaded. Nothing was applied."),
        ];
        let paths = api.paths.paths.values_mut();
        let operations = paths.flat_map(|path| [&mut path.get, &mut path.put, &mut path.post, &mut path.delete]);
        for responses in operations.flatten().map(|operation| &mut operation.responses.responses) {
            for (status, description) in problems {
                let content = Content::new(Some(Ref::from_schema_name("Problem")));
                let response = ResponseBuilder::new().description(description).content(MEDIA_TYPE, content);
                responses.insert(status.to_owned(), response.into());
            }
        }
    }
}
