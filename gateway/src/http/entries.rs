//! Pages of a collection.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

use super::problem::Problem;
use super::request::{ApiRequest, DEADLINE, InSession, KeyPath, LEVEL, Named, SESSION, check_room};
use crate::paging::{Entry, PAGE_ENTRIES_MAX, read_page};

#[derive(Serialize, ToSchema)]
pub(super) struct Entries {
    /// `hash`, `set`, `zset` or `list`.
    #[serde(rename = "type")]
    kind: &'static str,
    /// How many entries the whole collection has.
    count: u64,
    entries: Vec<Entry>,
    /// If there are more entries: what to give as `cursor`, to any node.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// Page through a collection
///
/// A list comes in its order, any other collection by name. A page ends after about 1 MiB. Pages are no snapshot.
#[utoipa::path(get, path = "/v1/entries/{bucket}/{key}", tag = "Keys",
    params(KeyPath, Named, InSession,
        ("cursor" = Option<String>, Query, description = "The `next` of the page before."),
        ("limit" = Option<u16>, Query, description = "Most entries, 100 by default.", minimum = 1, maximum = 10000)),
    responses((status = 200, description = "A page.", body = Entries),
        (status = 404, description = "The key has no value.", body = Problem,
            content_type = "application/problem+json"),
        (status = 409, description = "The key holds another type, or the cursor has lost its place.", body = Problem,
            content_type = "application/problem+json")))]
pub(super) async fn entries(request: ApiRequest) -> Result<Response, Problem> {
    request.head.takes(&["cursor", "limit", LEVEL, SESSION, DEADLINE])?;
    let (cursor, limit) = (request.head.query("cursor")?, request.head.query("limit")?.unwrap_or(100));
    if !(1..=PAGE_ENTRIES_MAX).contains(&limit) {
        return Err(Problem::invalid(format_args!("limit is from 1 to {PAGE_ENTRIES_MAX}")));
    }
    let KeyPath { bucket, key } = request.head.key_path();
    let (bucket, session) = request.bucket_in_session(&bucket)?;
    check_room(session.as_ref(), &key)?;
    let read = read_page(&bucket, &key, cursor, limit).await;
    let answer = match read?.1 {
        Ok(Some(page)) => Ok(Json(Entries {
            kind: page.kind.name(),
            count: page.count,
            entries: page.json().collect(),
            next: page.next.as_ref().map(ToString::to_string),
        })),
        Ok(None) => Err(Problem::new(StatusCode::NOT_FOUND, "the key has no value")),
        Err(other) => Err(Problem::new(StatusCode::CONFLICT, other)),
    };
    Ok((session.map(|token| [("quorate-session", token.to_string())]), answer).into_response())
}
