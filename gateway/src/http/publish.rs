//! The endpoint that runs a session's causal barrier. A client that reads a later write then also sees all that the
//! session had written or read.

use axum::http::StatusCode;

use super::problem::Problem;
use super::request::{ApiRequest, DEADLINE, LEVEL, SESSION};

/// Publish a session
///
/// Whoever reads a write that follows this answer then sees all that the session had written or read.
#[utoipa::path(post, path = "/v1/publish", tag = "Keys",
    params(
        ("Quorate-Session" = String, Header, description = "This header of the last answer.", example = "new"),
        ("level" = Option<String>, Query, pattern = "^(all|each_quorum)$", example = "all",
            description = "`all`, the default; or `each_quorum` for readers at `local_quorum`."),
    ),
    responses((status = 204, description = "Done.")),
)]
pub(super) async fn publish(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.head.takes(&[LEVEL, SESSION, DEADLINE])?;
    let barrier = request.head.query("level")?.or(request.head.header("quorate-level")?).unwrap_or_default();
    let (bucket, token) = request.bucket_in_session("default")?;
    token.ok_or_else(|| Problem::invalid("Quorate-Session is missing"))?.0.publish(&bucket, barrier).await?;
    Ok(StatusCode::NO_CONTENT)
}
