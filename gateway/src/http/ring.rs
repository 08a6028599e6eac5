//! Ring inspection: placement, repair progress, and each replica's copy of a key.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{BucketProperties, NodeId, PartitionStatus};
use quorate_protocol::api::validate::check_key;
use quorate_ring::PartitionId;
use quorate_rpc::kv::Local;
use serde::Serialize;
use utoipa::ToSchema;

use super::Gateway;
use super::cluster::names;
use super::json::StoredValue;
use super::problem::Problem;
use super::request::{ApiRequest, KeyPath};
use crate::cached::with_timeout;

#[derive(Serialize, ToSchema)]
pub(super) struct Ring {
    epoch: u64,
    /// Whether an operator has paused the moves.
    paused: bool,
    partitions: Vec<Partition>,
}

#[derive(Serialize, ToSchema)]
struct Partition {
    partition: u16,
    first_slot: u16,
    last_slot: u16,
    /// Its home replicas, in order.
    homes: Vec<String>,
    /// Those that it is to have, if they are others.
    aim: Option<Vec<String>>,
    /// Whether it is on its way there.
    moving: bool,
    /// Homes that have lost their copy, and fetch a new one.
    refilling: Vec<String>,
}

/// Partitions and their replicas
#[utoipa::path(get, path = "/v1/ring", tag = "Cluster", params(("bucket" = Option<String>, Query, example = "default")),
    responses((status = 200, description = "As far as this node has heard.", body = Ring)))]
pub(super) async fn ring(request: ApiRequest) -> Result<Json<Ring>, Problem> {
    request.head.takes(&["bucket"])?;
    let gateway = request.gateway();
    let bucket = gateway.properties(&request.bucket_name()?)?;
    gateway.client.refresh().await;
    let (layout, ring) = (gateway.node.layout(), gateway.client.ring());
    let describe = |partition| {
        let (group, slots) = (layout.group(&bucket, partition), ring.partitions().slots(partition));
        let placed = layout.get(group)?;
        let homes = placed.homes.old();
        Some(Partition {
            partition: partition.0,
            first_slot: slots.start,
            last_slot: slots.end - 1,
            homes: names(homes.iter()),
            aim: layout.aim(group, &ring).filter(|aim| **aim != homes).map(|aim| names(aim.iter())),
            moving: placed.next.is_some(),
            refilling: names(placed.refilling.iter().copied()),
        })
    };
    let partitions = ring.partitions().iter().filter_map(describe).collect();
    Ok(Json(Ring { epoch: layout.epoch().0, paused: layout.is_paused(), partitions }))
}

#[derive(Serialize, ToSchema)]
pub(super) struct Repair {
    /// The partitions of each node that answers.
    nodes: BTreeMap<String, Vec<Healing>>,
}

/// One node's copy of a partition.
#[derive(Serialize, ToSchema)]
struct Healing {
    partition: u16,
    /// How long ago it had everything that the other replicas had. Absent until it has compared with each.
    compared_ms: Option<u64>,
    /// Records that differed and were taken from others, since the node was started.
    pulled: u64,
    /// Deleted keys that still have a record.
    deleted: u64,
    /// Kept for other replicas, and the age of the oldest.
    hints: u64,
    hint_ms: Option<u64>,
    /// Replicas that are down.
    waits_for: Vec<String>,
}

/// Hints and comparisons, for each node and partition
#[utoipa::path(get, path = "/v1/repair", tag = "Cluster",
    responses((status = 200, description = "At most a second old.", body = Repair)))]
pub(super) async fn repair(request: ApiRequest) -> Result<Json<Arc<Repair>>, Problem> {
    request.head.takes(&[])?;
    let Gateway { client, repair, .. } = request.gateway();
    let describe =
        |PartitionStatus { partition, compared_ms, pulled, records_deleted, hints, hint_ms, waits_for, .. }| {
            let waits_for = names(waits_for);
            Healing { partition: partition.0, compared_ms, pulled, deleted: records_deleted, hints, hint_ms, waits_for }
        };
    let ask = |node: NodeId| async move {
        Some((
            node.to_string(),
            with_timeout(client, client.partitions_of(node)).await?.into_iter().map(describe).collect(),
        ))
    };
    let ask_all = async {
        client.refresh().await;
        Repair { nodes: join_all(client.nodes().into_iter().map(ask)).await.into_iter().flatten().collect() }
    };
    Ok(Json(repair.or(ask_all).await))
}

#[derive(Serialize, ToSchema)]
pub(super) struct Replicas {
    partition: u16,
    replicas: Vec<Replica>,
}

#[derive(Serialize, ToSchema)]
struct Replica {
    node: String,
    /// What it holds, if it answers.
    siblings: Option<Vec<StoredValue>>,
    /// Why it does not.
    trouble: Option<String>,
}

/// What each replica holds of a key right now
///
/// Nothing is repaired by looking.
#[utoipa::path(get, path = "/v1/replicas/{bucket}/{key}", tag = "Keys", params(KeyPath),
    responses((status = 200, description = "One entry for each home replica.", body = Replicas)))]
pub(super) async fn replicas(request: ApiRequest) -> Result<Json<Replicas>, Problem> {
    request.head.takes(&[])?;
    let (gateway, visit, KeyPath { bucket, key }) = (request.gateway(), &request.caller.visit, request.head.key_path());
    check_key(&key).map_err(Problem::invalid)?;
    let (bucket, key) = (gateway.properties(&bucket)?, &Bytes::copy_from_slice(&key));
    let client = &request.caller.client;
    client.refresh().await;
    if let Ok(Err(failure)) = client.copy_of(gateway.node.id(), bucket.id, key.clone()).await
        && failure.reason.is_denial()
    {
        return Err(Problem::new(StatusCode::FORBIDDEN, failure));
    }
    let (PartitionId(partition), nodes) = gateway.replicas_of(&bucket, key);
    let ask = |node: NodeId| async move {
        let (siblings, trouble): (Option<Vec<_>>, _) =
            match with_timeout(client, client.copy_of(node, bucket.id, key.clone())).await {
                Some(Ok(siblings)) => (Some(siblings.iter().map(StoredValue::from).collect()), None),
                Some(Err(failure)) => (None, Some(failure.to_string())),
                None => (None, Some("no answer".to_owned())),
            };
        let held = visit.hold(siblings.iter().flatten().map(StoredValue::bytes).sum());
        (Replica { node: node.to_string(), siblings, trouble }, held)
    };
    let replicas = join_all(nodes.into_iter().map(ask)).await.into_iter().map(|(replica, _held)| replica).collect();
    Ok(Json(Replicas { partition, replicas }))
}

impl Gateway {
    /// The partition of a key, and its replicas.
    pub(super) fn replicas_of(&self, bucket: &BucketProperties, key: &[u8]) -> (PartitionId, Vec<NodeId>) {
        let (layout, partition) = (self.node.layout(), self.client.ring().partitions().of_key(key));
        let placed = layout.get(layout.group(bucket, partition));
        (partition, placed.into_iter().flat_map(|placed| placed.homes.iter()).collect())
    }
}
