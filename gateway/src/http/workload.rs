//! Live workload for the console's fault page: it compares levels while the client reads the response.
//!
//! Each level has its own key. One writer increments the key, through one node. Each replica has a reader, which asks
//! only that node. A read is *stale* if it shows less than was acknowledged before the read began. For `local_quorum`,
//! the writer and each reader are in the region of their node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use futures::StreamExt;
use futures::stream::{iter, select_all, unfold};
use quorate_client::{Bucket, Error, Level, NodeId, Outcome};
use quorate_protocol::membership::layout::Regions;
use quorate_rpc::kv::Local;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};
use utoipa::ToSchema;

use super::cluster::names;
use super::json::{event, events};
use super::problem::Problem;
use super::request::ApiRequest;

/// Workloads that a node runs at a time.
pub(super) const WORKLOADS_MAX: usize = 8;

const LEVELS: [Level; 3] = [Level::One, Level::Quorum, Level::Linearizable];

/// From one operation of a reader or writer to its next, and how long it may take.
const EVERY: Duration = Duration::from_millis(200);
const DEADLINE: Duration = Duration::from_secs(1);

/// How long a workload runs at most. Its values live twice as long, in case that they cannot be deleted.
const LASTS: Duration = Duration::from_mins(30);

/// One operation of the workload.
#[derive(Serialize, ToSchema)]
pub(super) struct Probe {
    /// `read` or `write`.
    op: &'static str,
    node: String,
    level: String,
    /// `ok`, `stale`, `refused` or `unknown`.
    outcome: &'static str,
    /// The number that was read or written.
    value: Option<u64>,
    /// How many acknowledged writes a stale read has missed.
    behind: u64,
    micros: u64,
    /// Why it has failed.
    detail: Option<String>,
}

/// The key of one level.
struct Counter {
    bucket: Bucket,
    level: Level,
    regions: Arc<Regions>,
    key: String,
    acknowledged: AtomicU64,
}

/// Compare levels live
///
/// Runs as long as the answer is read. The event `start` names the levels, the writer's node and the readers'
/// nodes. Then each event `probe` tells one operation. It uses one key of the bucket `default` for each level, and
/// deletes them at its end.
#[utoipa::path(post, path = "/v1/faults/workload", tag = "Faults", operation_id = "workload",
    params(("writer" = Option<String>, Query, description = "The node that gets the writes; this one by default.")),
    responses((status = 200, description = "The data of `probe` is a Probe.", content_type = "text/event-stream")))]
pub(super) async fn run(request: ApiRequest) -> Result<Response, Problem> {
    let gateway = request.gateway_for_faults()?;
    request.head.takes(&["writer"])?;
    let (writer, _) =
        gateway.member_named(&request.head.query("writer")?.unwrap_or_else(|| gateway.node.id().to_string()))?;
    let full = |_full| Problem::new(StatusCode::SERVICE_UNAVAILABLE, "too many workloads run already");
    let permit = Arc::clone(&gateway.workloads).try_acquire_owned().map_err(full)?;
    gateway.client.refresh().await;
    // One tag, so the same replicas for all levels. The writer's node is among them, if it holds anything.
    let bucket = gateway.properties("default")?;
    let draw = || format!("quorate-console:{{{:08x}}}:", rand::random::<u32>());
    let replicas_of = |prefix: &str| gateway.replicas_of(&bucket, prefix.as_bytes()).1;
    let prefix = (0..1_000).map(|_| draw()).find(|prefix| replicas_of(prefix).contains(&writer)).unwrap_or_else(draw);
    let mut readers = replicas_of(&prefix);
    readers.sort();
    let mut clients = Vec::new();
    let (regions, mut levels) = (gateway.client.regions(), LEVELS.to_vec());
    if regions.copies.contains_key(&bucket.id) {
        levels.extend([Level::LocalQuorum, Level::EachQuorum]);
    }
    if gateway.node.layout().feed(bucket.id).is_some() {
        levels.extend(quorate_protocol::quorum::ladder::examples().filter(|level| level.bound().is_some()));
    }
    for level in levels.iter().copied() {
        let bucket = gateway.client.default_bucket().deadline(DEADLINE);
        let (regions, key) = (Arc::clone(&regions), format!("{prefix}{level}"));
        let counter = Arc::new(Counter { bucket, level, regions, key, acknowledged: 0.into() });
        for (node, writes) in readers.iter().map(|node| (*node, false)).chain([(writer, true)]) {
            let first = Instant::now() + if writes { Duration::ZERO } else { EVERY / 2 };
            let next = move |(counter, at): (Arc<Counter>, Instant)| async move {
                sleep_until(at).await;
                let probe = counter.probe(node, writes).await;
                Some((event("probe", probe), (counter, (at + EVERY).max(Instant::now()))))
            };
            clients.push(unfold((Arc::clone(&counter), first), next).boxed());
        }
    }
    let start = json!({ "levels": levels, "writer": writer.to_string(), "readers": names(readers), "prefix": prefix });
    Ok(events(iter([event("start", start)]).chain(select_all(clients)).take_until(async move {
        let _permit = permit;
        sleep(LASTS).await;
    })))
}

impl Counter {
    async fn probe(&self, node: NodeId, writes: bool) -> Probe {
        let (begun, known) = (Instant::now(), self.acknowledged.load(Ordering::Relaxed));
        let level = match self.level {
            Level::LocalQuorum => self.regions.of(node).map_or(Level::EachQuorum, Level::LocalQuorumIn),
            level => level,
        };
        let bucket = self.bucket.clone().at_level(level).via(node);
        let value = if writes { self.write(bucket, known + 1).await } else { self.read(bucket).await };
        let behind = value.as_ref().map_or(0, |value| known.saturating_sub(*value));
        Probe {
            op: if writes { "write" } else { "read" },
            node: node.to_string(),
            level: self.level.to_string(),
            outcome: match value.as_ref().map_err(Error::outcome) {
                Ok(_) if behind > 0 => "stale",
                Ok(_) => "ok",
                Err(Outcome::NotApplied) => "refused",
                Err(Outcome::Unknown) => "unknown",
            },
            behind,
            micros: u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX),
            detail: value.as_ref().err().map(ToString::to_string),
            value: value.ok(),
        }
    }

    async fn write(&self, bucket: Bucket, number: u64) -> Result<u64, Error> {
        bucket.put(&self.key, number.to_string()).ttl(2 * LASTS).await?;
        self.acknowledged.store(number, Ordering::Relaxed);
        Ok(number)
    }

    async fn read(&self, bucket: Bucket) -> Result<u64, Error> {
        let read = bucket.get(&self.key).await?;
        Ok(read.values().filter_map(|value| std::str::from_utf8(value).ok()?.parse().ok()).max().unwrap_or(0))
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        let delete = self.bucket.delete(&self.key);
        tokio::spawn(async move {
            // The last write may still be under way.
            sleep(DEADLINE).await;
            delete.await
        });
    }
}
