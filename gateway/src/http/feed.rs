//! The change feed, one page for each request.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Response};
use quorate_client::{Cursor, Feed, FeedEvent as Event, Share};
use serde::Serialize;
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};

use super::json::Item;
use super::problem::Problem;
use super::request::{ApiRequest, DEADLINE, Decoded, parsed};

/// Enough for seven replicas of the most partitions.
const CURSOR_BYTES_MAX: usize = 4 << 20;

const WAIT_MS_MAX: u32 = 60_000;

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct Wanted {
    #[param(value_type = Option<String>, nullable = false, example = "orders")]
    bucket: String,
    /// Only keys that begin so.
    #[param(value_type = Option<String>, nullable = false)]
    prefix: Vec<u8>,
    /// Only a share of the partitions, such as `0/4`.
    #[param(value_type = Option<String>, nullable = false, pattern = "^[+]?[0-9]+/[+]?[0-9]+$", example = "0/1")]
    share: Share,
    /// Without a cursor, list no keys: report only later changes.
    #[param(value_type = Option<bool>, nullable = false)]
    skip_existing: bool,
    /// If nothing has changed, wait so long for a change.
    #[param(value_type = Option<u32>, nullable = false, maximum = 60_000)]
    wait_ms: u32,
}

/// Some events of a change feed.
#[derive(Serialize, ToSchema)]
pub(super) struct FeedPage {
    events: Vec<FeedEvent>,
    /// For the next request. Save it after the effects of the events.
    cursor: String,
    /// The consumer now has every write that was acknowledged at `quorum` or above before this request.
    up_to_date: bool,
    /// The same holds for a moment that lies so many milliseconds before. Absent until that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    behind_ms: Option<u64>,
    /// Why some partition has not gone on. Pause before the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    stalled: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct FeedEvent {
    event: FeedEventKind,
    partition: u16,
    #[serde(flatten)]
    item: Item,
}

/// `key` has what a key holds. All keys of the partition follow `reset`. At `listed`, drop those that did not.
/// `too_large` names a key whose siblings no read can return.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum FeedEventKind {
    Key,
    Reset,
    Listed,
    TooLarge,
}

/// Read a change feed
///
/// A page has the last state of keys that have changed since the cursor. Without a cursor, the first pages list all
/// keys.
#[utoipa::path(get, path = "/v1/feed", tag = "Keys", operation_id = "feed",
    params(Wanted, Decoded,
        ("cursor" = Option<String>, Query, nullable = false, description = "That of the last page.")),
    responses((status = 200, description = "The next page.", body = FeedPage)),
)]
pub(super) async fn get(request: ApiRequest) -> Result<Response, Problem> {
    page(&request, None).await
}

/// Read a change feed, with the cursor in the body
///
/// A cursor has several kilobytes, which some proxies refuse in a URL.
#[utoipa::path(post, path = "/v1/feed", tag = "Keys", operation_id = "feed_after", params(Wanted, Decoded),
    request_body(content = Option<String>, content_type = "text/plain", description = "The cursor of the last page."),
    responses((status = 200, description = "The next page.", body = FeedPage)),
)]
pub(super) async fn post(request: ApiRequest, body: Body) -> Result<Response, Problem> {
    let (cursor, _held) = request.read(body, CURSOR_BYTES_MAX).await?;
    page(&request, (!cursor.is_empty()).then(|| parsed("body", &cursor)).transpose()?).await
}

async fn page(request: &ApiRequest, cursor: Option<Cursor>) -> Result<Response, Problem> {
    let head = &request.head;
    head.takes(&["bucket", "prefix", "share", "skip_existing", "wait_ms", "cursor", "json", DEADLINE])?;
    let wants_json = head.wants_json()?;
    if cursor.is_some() && head.query_bytes("cursor").is_some() {
        return Err(Problem::invalid("give the cursor either as the body or as a parameter"));
    }
    let wanted = Wanted {
        bucket: request.bucket_name()?,
        prefix: head.query_bytes("prefix").unwrap_or_default(),
        share: head.query("share")?.unwrap_or(Share::ALL),
        skip_existing: head.query("skip_existing")?.unwrap_or(false),
        wait_ms: head.query("wait_ms")?.unwrap_or(0),
    };
    if wanted.wait_ms > WAIT_MS_MAX {
        return Err(Problem::invalid(format_args!("wait_ms is at most {WAIT_MS_MAX}")));
    }
    let feed = request.bucket(&wanted.bucket)?.feed().prefix(wanted.prefix).share(wanted.share);
    let feed = if wanted.skip_existing { feed.skip_existing() } else { feed };
    let mut page = cursor.or(head.query("cursor")?).into_iter().fold(feed.clone(), Feed::after).page().await?;
    if wanted.wait_ms > 0 {
        let mut later = feed.after(page.cursor.clone()).pages();
        let wait = async {
            // The next request gets any error.
            while page.events.is_empty()
                && page.is_up_to_date
                && let Some(Ok(next)) = later.next().await
            {
                page = next;
            }
        };
        let left = request.time_left().unwrap_or(Some(Duration::ZERO)).unwrap_or(Duration::MAX);
        let _nothing_has_changed = timeout(Duration::from_millis(wanted.wait_ms.into()).min(left), wait).await;
    }
    let events = page.events.iter().map(|event| match event {
        Event::Key(partition, read) => (FeedEventKind::Key, partition, Item::from(read).decoded(wants_json)),
        Event::TooLarge(partition, key) => (FeedEventKind::TooLarge, partition, Item::named(key)),
        Event::Reset(partition) => (FeedEventKind::Reset, partition, Item::default()),
        Event::Listed(partition) => (FeedEventKind::Listed, partition, Item::default()),
    });
    let page = FeedPage {
        events: events.map(|(event, partition, item)| FeedEvent { event, partition: partition.0, item }).collect(),
        cursor: page.cursor.to_string(),
        up_to_date: page.is_up_to_date,
        behind_ms: page.behind.map(|it| it.as_millis() as u64),
        stalled: page.stalled.map(|error| error.to_string()),
    };
    Ok(([(CACHE_CONTROL, "no-store")], Json(page)).into_response())
}
