//! The slow log and the top keys.

use std::time::Duration;

use axum::Json;

use super::problem::Problem;
use super::request::ApiRequest;
use crate::activity::ClusterActivity;

/// How long a node may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// See slow requests and top keys
///
/// They are those of all nodes. A key has its name only if the caller may read it.
#[utoipa::path(get, path = "/v1/activity", tag = "Cluster",
    params(("limit" = Option<u8>, Query, description = "Most entries of each list, 10 by default.", maximum = 255),
        ("since_s" = Option<u16>, Query, description = "Slow requests of so many seconds, 3,600 by default.",
            maximum = 65535)),
    responses((status = 200, description = "What the nodes have recorded.", body = ClusterActivity)))]
pub(super) async fn activity(request: ApiRequest) -> Result<Json<ClusterActivity>, Problem> {
    request.head.takes(&["limit", "since_s"])?;
    let limit = request.head.query::<u8>("limit")?.unwrap_or(10).into();
    let since = Duration::from_secs(request.head.query::<u16>("since_s")?.unwrap_or(3_600).into());
    let client = &request.caller.client;
    Ok(Json(ClusterActivity::gather(client, (limit, since), client.stretched(ANSWER_WITHIN)).await))
}
