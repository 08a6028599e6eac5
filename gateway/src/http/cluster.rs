//! Cluster status, as this node sees it: availability at each level, members and load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures::future::{join, join_all};
use futures::stream::unfold;
use quorate_client::{BucketProperties, Level, NodeId, Status};
use quorate_protocol::membership::layout::Site;
use quorate_protocol::quorum::ladder;
use quorate_ring::Copies;
use quorate_rpc::kv::Local;
use quorate_server::METRICS_MEDIA_TYPE;
use serde::Serialize;
use tokio::time::sleep;
use utoipa::ToSchema;

use super::Gateway;
use super::json::{self, event};
use super::load::{self, Load};
use super::problem::Problem;
use super::request::{ApiRequest, LEVEL};
use crate::cached::with_timeout;
use crate::{RegionLink, SafetyFields, region_links};

#[derive(Serialize, ToSchema)]
pub(super) struct Cluster {
    name: String,
    /// The node that answers.
    node: String,
    /// When the nodes were asked, in milliseconds since 1970.
    at_ms: u64,
    epoch: u64,
    faults_enabled: bool,
    partitions: u16,
    safety: SafetyFields,
    buckets: Vec<BucketHealth>,
    nodes: Vec<Member>,
    /// For each pair of regions, in both directions.
    region_links: Vec<RegionLink>,
}

#[derive(Serialize, ToSchema)]
struct BucketHealth {
    name: String,
    replicas: u8,
    /// Its copies in each region, if it names them.
    copies: BTreeMap<String, u8>,
    /// That of requests that name none.
    level: String,
    /// For each level, how many partitions have enough replicas in this node's reach.
    available: BTreeMap<String, usize>,
}

#[derive(Serialize, ToSchema)]
struct Member {
    node: String,
    address: String,
    region: Option<String>,
    zone: Option<String>,
    /// `stays`, `drained`, `leaves` or `lost`.
    membership: String,
    /// Whether its heartbeats reach this node.
    up: bool,
    /// Where its HTTP door is.
    http: Option<String>,
    /// What it says of itself, if it answers.
    report: Option<Report>,
}

#[derive(Serialize, ToSchema)]
struct Report {
    version: String,
    uptime_seconds: u64,
    /// What is wrong with it, in words.
    troubles: Vec<String>,
    /// The nodes that it does not reach.
    unreached: Vec<String>,
    /// Estimated.
    records: u64,
    disk_bytes: u64,
    requests_in_flight: u64,
    /// Kept for other nodes.
    hints: u64,
    /// Partitions that have arrived since the present change of members began, and how long that took.
    moved: u64,
    moved_in_ms: u64,
    /// By level.
    load: BTreeMap<String, Load>,
}

/// Nodes, their load, and what each level can do
#[utoipa::path(get, path = "/v1/cluster", tag = "Cluster",
    responses((status = 200, description = "At most a second old.", body = Cluster)))]
pub(super) async fn cluster(request: ApiRequest) -> Result<Json<Arc<Cluster>>, Problem> {
    request.head.takes(&[])?;
    Ok(Json(request.gateway().cluster.or(request.gateway().cluster_status()).await))
}

/// The same, every second
#[utoipa::path(get, path = "/v1/cluster/events", tag = "Cluster", responses(
    (status = 200, description = "The data of `cluster` is a Cluster.", content_type = "text/event-stream")))]
pub(super) async fn events(request: ApiRequest) -> Result<Response, Problem> {
    request.head.takes(&[])?;
    Ok(json::events(unfold((request, Duration::ZERO), |(request, wait)| async move {
        sleep(wait).await;
        let cluster = request.gateway().cluster.or(request.gateway().cluster_status()).await;
        request.caller.is_logged_in().then(|| (event("cluster", cluster), (request, Duration::from_secs(1))))
    })))
}

/// This node's metrics, for Prometheus
#[utoipa::path(get, path = "/metrics", tag = "Node",
    responses((status = 200, description = "Text.", body = String, content_type = "application/openmetrics-text")))]
pub(super) async fn metrics(request: ApiRequest) -> Result<Response, Problem> {
    let text = request.gateway().client.metrics_of(request.gateway().node.id()).await?;
    Ok(([(CONTENT_TYPE, METRICS_MEDIA_TYPE)], text).into_response())
}

/// Whether the process runs
#[utoipa::path(get, path = "/healthz", tag = "Node",
    responses((status = 200, description = "It does.", body = String)))]
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// Whether this node takes requests
#[utoipa::path(get, path = "/readyz", tag = "Node", responses((status = 200, description = "It does.", body = String)),
    params(
        ("level" = Option<String>, Query, description = "And can serve every key at this level.", example = "quorum"),
        ("bucket" = Option<String>, Query, example = "default"),
    ),
)]
pub(super) async fn readyz(request: ApiRequest) -> Result<&'static str, Problem> {
    request.head.takes(&["bucket", LEVEL])?;
    let (gateway, not_ready) = (request.gateway(), |why| Problem::new(StatusCode::SERVICE_UNAVAILABLE, why));
    let bucket = gateway.properties(&request.bucket_name()?)?;
    let level = request.head.named()?.level;
    if let Some(level) = level
        && let Some(why) = gateway.node.why_not_at(&bucket, level).map_err(Problem::invalid)?
    {
        return Err(not_ready(why));
    }
    gateway.node.why_not_ready(level).map_or(Ok("ready\n"), |why| Err(not_ready(why)))
}

pub(super) fn names(nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    nodes.into_iter().map(|node| node.to_string()).collect()
}

impl Gateway {
    async fn cluster_status(&self) -> Cluster {
        self.client.refresh().await;
        let layout = self.node.layout();
        let regions = layout.regions();
        let is_shown = |bucket: &BucketProperties, level: &Level| match level {
            Level::LocalQuorum => self.node.region().is_some(),
            Level::EachQuorum => !regions.nodes.is_empty(),
            Level::Within(_) => layout.feed(bucket.id).is_some(),
            _ => !matches!(level.base(), Level::Any | Level::Counts { .. }),
        };
        let copies = |bucket| regions.copies.get(&bucket).into_iter().flat_map(Copies::iter);
        let health = |bucket: &BucketProperties| BucketHealth {
            name: bucket.name.to_string(),
            replicas: bucket.replicas,
            copies: copies(bucket.id).map(|(region, count)| (region.to_string(), count)).collect(),
            level: regions.level(bucket).to_string(),
            available: ladder::examples()
                .filter(|level| is_shown(bucket, level))
                .map(|level| (level.to_string(), self.node.available(bucket, level)))
                .collect(),
        };
        let at_ms = self.node.now_ms();
        let members = join_all(layout.members().iter().map(|(node, site)| self.member(*node, site))).await;
        let (nodes, statuses): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        let statuses = Vec::from_iter(statuses.into_iter().flatten());
        let region_links = region_links(&self.client, &statuses).await;
        Cluster {
            name: self.node.config().cluster.id.to_string(),
            node: self.node.id().to_string(),
            at_ms,
            epoch: layout.epoch().0,
            faults_enabled: self.node.faults_enabled(),
            partitions: self.client.ring().partitions().count(),
            safety: self.node.safety().into(),
            buckets: layout.buckets().values().map(health).collect(),
            nodes,
            region_links,
        }
    }

    async fn member(&self, node: NodeId, site: &Site) -> (Member, Option<Status>) {
        let said = async { Ok((self.client.status_of(node).await?, self.client.metrics_of(node).await?)) };
        let up = self.node.reaches(node);
        let (said, doors) =
            join(with_timeout(&self.client, said), with_timeout(&self.client, self.client.doors_of(node))).await;
        let member = Member {
            node: node.to_string(),
            address: site.address.clone(),
            region: self.node.layout().regions().of(node).map(String::from),
            zone: site.zone.as_ref().map(ToString::to_string),
            membership: format!("{:?}", site.membership).to_lowercase(),
            up,
            http: doors.and_then(|doors| doors.http),
            report: said.as_ref().map(|(status, metrics)| report(status.clone(), metrics)),
        };
        (member, said.map(|(status, _)| status))
    }
}

fn report(status: Status, metrics: &str) -> Report {
    let mut troubles: Vec<_> = status.refusal.iter().map(ToString::to_string).collect();
    troubles.extend((!status.writable).then(|| "takes no writes: its disk is full".to_owned()));
    troubles.extend(status.damaged_files.iter().map(|file| format!("has the damaged file {file}")));
    troubles.extend(status.bug.map(|bug| format!("has the planted bug {bug}")));
    Report {
        version: status.version,
        uptime_seconds: status.uptime_seconds,
        troubles,
        unreached: names(status.peers.iter().filter(|peer| !peer.up).map(|peer| peer.node)),
        records: status.records,
        disk_bytes: status.disk_bytes,
        requests_in_flight: status.requests_in_flight,
        hints: status.peers.iter().map(|peer| peer.hints).sum(),
        moved: status.moved,
        moved_in_ms: status.moved_in_ms,
        load: load::by_level(metrics),
    }
}
