//! Fault injection. Both this node and the target node must run with `--enable-faults`.
//!
//! A delay between regions that a node was started with is a *distance*, not a fault. A distance is not listed, other
//! delays add to it, and it stays when the faults are removed.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::http::StatusCode;
use futures::future::join_all;
use quorate_client::NodeId;
use quorate_rpc::admin::{LinkFault, PAUSE_MS_MAX};
use quorate_rpc::link;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::ToSchema;

use super::Gateway;
use super::problem::Problem;
use super::request::{ApiRequest, parsed};

const BODY_BYTES_MAX: usize = 128 << 10;

/// How long a node may take to report and replace its faults.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Serialize, ToSchema)]
pub(super) struct Broken {
    /// The links that have a fault.
    links: Vec<Link>,
    /// Nodes that did not answer. Their faults are not known, and may not have changed.
    silent: Vec<String>,
}

/// What happens to the messages of one node to another, in this direction.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Link {
    #[schema(example = "n1")]
    from: String,
    #[schema(example = "n3")]
    to: String,
    /// They are lost.
    #[serde(default)]
    cut: bool,
    /// They arrive so much later.
    #[serde(default)]
    #[schema(maximum = 65535)]
    delay_ms: u16,
}

/// The faults in force
#[utoipa::path(get, path = "/v1/faults", tag = "Faults",
    responses((status = 200, description = "Of all nodes.", body = Broken)))]
pub(super) async fn list(request: ApiRequest) -> Result<Json<Broken>, Problem> {
    request.head.takes(&[])?;
    request.gateway_for_faults()?.change_links(|_, _| ()).await
}

/// Cut, slow or mend links
///
/// Links that are not named stay as they are.
#[utoipa::path(put, path = "/v1/faults", tag = "Faults", request_body = Vec<Link>,
    responses((status = 200, description = "The faults in force now.", body = Broken)))]
pub(super) async fn set(request: ApiRequest, body: Body) -> Result<Json<Broken>, Problem> {
    let (gateway, (links, _held)) =
        (request.gateway_for_faults()?, request.json::<Vec<Link>>(body, BODY_BYTES_MAX).await?);
    request.head.takes(&[])?;
    let checked = |Link { from, to, cut, delay_ms }| {
        Ok((
            gateway.member_named(&from)?.0,
            gateway.member_named(&to)?.0,
            LinkFault { cut, delay_micros: u64::from(delay_ms) * 1_000 },
        ))
    };
    let wanted = links.into_iter().map(checked).collect::<Result<Vec<_>, Problem>>()?;
    gateway
        .change_links(|node, links| {
            links.extend(
                wanted.iter().filter(|(from, to, _)| *from == node && *to != node).map(|(_, to, fault)| (*to, *fault)),
            );
        })
        .await
}

/// Mend all links
///
/// Delays between regions that the nodes were started with stay.
#[utoipa::path(delete, path = "/v1/faults", tag = "Faults",
    responses((status = 200, description = "The faults in force now.", body = Broken)))]
pub(super) async fn heal(request: ApiRequest) -> Result<Json<Broken>, Problem> {
    request.head.takes(&[])?;
    request.gateway_for_faults()?.change_links(|_, links| links.clear()).await
}

/// Have a node stand still
///
/// It does nothing at all for that time, like a process that collects garbage.
#[utoipa::path(post, path = "/v1/faults/pause", tag = "Faults", responses((status = 204, description = "It begins.")),
    params(("node" = String, Query, example = "n3"), ("ms" = u64, Query, example = 5000, maximum = 30000)))]
pub(super) async fn pause(request: ApiRequest) -> Result<StatusCode, Problem> {
    let (gateway, head) = (request.gateway_for_faults()?, &request.head);
    head.takes(&["node", "ms"])?;
    let (_, address) = gateway.member_named(&head.query::<String>("node")?.unwrap_or_default())?;
    let ms = head.query("ms")?.filter(|ms| *ms <= PAUSE_MS_MAX);
    let ms = ms.ok_or_else(|| Problem::invalid(format_args!("ms is from 0 to {PAUSE_MS_MAX}")))?;
    let _guard = gateway.faults_lock.lock().await;
    let paused = link::pause(&**gateway.node.network(), &address, gateway.node.config().cluster.id.as_str(), ms).await;
    paused.map(|()| StatusCode::NO_CONTENT).map_err(|error| Problem::new(StatusCode::SERVICE_UNAVAILABLE, error))
}

impl Gateway {
    /// A member and its address.
    pub(super) fn member_named(&self, name: &str) -> Result<(NodeId, String), Problem> {
        let node = parsed("node", name.as_bytes())?;
        let found = self.node.layout().members().get(&node).map(|site| (node, site.address.clone()));
        found.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, format_args!("{node} is no member")))
    }

    /// Returns the distances from a node to the nodes of other regions, in microseconds. The distance to a region is
    /// the least initial delay to any of the region's nodes: a node may have been restarted behind a slow link, or
    /// before another node has joined.
    async fn distances(&self, node: NodeId, address: &str) -> Option<BTreeMap<NodeId, u64>> {
        let (layout, cluster) = (self.node.layout(), self.node.config().cluster.id.as_str());
        let regions = layout.regions();
        let Some(own) = regions.of(node) else { return Some(BTreeMap::new()) };
        let initial = link::initial_faults(&**self.node.network(), address, cluster).await.ok()?.links;
        let distance = |region| regions.members(region).filter_map(|to| Some(initial.get(&to)?.delay_micros)).min();
        let far = regions.nodes.iter().filter(|(_, region)| **region != own);
        Some(far.filter_map(|(to, region)| Some((*to, distance(*region).filter(|micros| *micros > 0)?))).collect())
    }

    /// Changes the links that leave each node.
    async fn change_links(
        &self,
        change: impl Fn(NodeId, &mut BTreeMap<NodeId, LinkFault>),
    ) -> Result<Json<Broken>, Problem> {
        let _guard = self.faults_lock.lock().await;
        let (layout, cluster, change) = (self.node.layout(), self.node.config().cluster.id.as_str(), &change);
        let update = |node, address: String| async move {
            let mut faults = link::faults(&**self.node.network(), &address, cluster).await.ok()?;
            let distances = self.distances(node, &address).await?;
            for (to, fault) in &mut faults.links {
                fault.delay_micros = fault.delay_micros.saturating_sub(distances.get(to).copied().unwrap_or(0));
            }
            let is_broken = |_: &NodeId, fault: &mut LinkFault| *fault != LinkFault::default();
            faults.links.retain(is_broken);
            let before = faults.links.clone();
            change(node, &mut faults.links);
            faults.links.retain(is_broken);
            let broken = faults.links.clone();
            if broken != before {
                for (to, micros) in distances {
                    faults.links.entry(to).or_default().delay_micros += micros;
                }
                link::set_faults(&**self.node.network(), &address, cluster, faults).await.ok()?;
            }
            Some(broken)
        };
        let updates =
            layout.members().iter().map(|(node, site)| timeout(UPDATE_TIMEOUT, update(*node, site.address.clone())));
        let mut broken = Broken::default();
        for (links, from) in join_all(updates).await.into_iter().zip(layout.members().keys()) {
            let shown = |(to, LinkFault { cut, delay_micros }): (NodeId, _)| {
                let delay_ms = u16::try_from(delay_micros / 1_000).unwrap_or(u16::MAX);
                Link { from: from.to_string(), to: to.to_string(), cut, delay_ms }
            };
            match links.ok().flatten() {
                Some(links) => broken.links.extend(links.into_iter().map(shown)),
                None => broken.silent.push(from.to_string()),
            }
        }
        Ok(Json(broken))
    }
}
