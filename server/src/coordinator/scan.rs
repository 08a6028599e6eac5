//! Carries out what a [`Scan`] asks: questions to nodes, reads of keys, timers. And what this node answers to such a
//! question.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_node::range::{
    self, Found, HeldPage, KEYS_MAX, PAGE_BYTES, Scan, ScanEffect, ScanInput, ScanPage, ScanPlan, has_moved,
};
use quorate_node::{Request, What};
use quorate_protocol::bucket::BucketProperties;
use quorate_protocol::outcome::{Failure, Reason, ReplicaStatus};
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Context, Level, Tick};
use quorate_ring::NodeId;
use quorate_rpc::kv::{ScanReply, ScanRequest, ScannedKey, ScannedValue};
use quorate_rpc::peer::RangeRequest;
use quorate_rpc::tarpc::client::RpcError;
use tokio::time::{sleep, timeout};

use super::read::shown;
use super::{Key, Share, Told, coordinate, deadline, micros};
use crate::metrics::{Ended, Op};
use crate::node::Node;
use crate::peers::context;

/// How long to wait for news of a newer layout, by which the replicas that were asked act already.
const HEARS_WITHIN: Duration = Duration::from_millis(50);

/// Reads a page of keys for a client.
pub(crate) async fn scan(node: &Arc<Node>, request: ScanRequest) -> Result<ScanReply, Failure> {
    let begun = node.clock.tick();
    let _admitted = node.admit()?;
    request.range.check().map_err(Failure::refused)?;
    if request.keys_max == 0 {
        return Err(Failure::refused(Reason::LimitOfZero));
    }
    let bucket = node.bucket(request.bucket)?;
    let level = request.level.unwrap_or(bucket.level);
    let deadline = deadline(node, begun, request.micros_left);
    let page = loop {
        let page = match plan(node, &bucket, &request, level, deadline) {
            Ok(plan) => run(node, &bucket, &request, plan).await,
            Err(reason) => return Err(Failure::refused(reason)),
        };
        if !page.as_ref().is_err_and(has_moved) {
            break page;
        }
        // This node is about to hear where the keys live now.
        sleep(HEARS_WITHIN.min(Duration::from_micros(deadline.since(node.clock.tick())))).await;
        if node.clock.tick() >= deadline {
            break page;
        }
    };
    let took = Duration::from_micros(node.clock.tick().since(begun));
    node.metrics.answered(Op::Scan, level, if page.is_ok() { Ended::Ok } else { Ended::NotApplied }, took);
    page.map(|page| told(node, &bucket, request.with_values, page))
}

/// Where the keys of a range live, by the layout in force.
fn plan(
    node: &Node,
    bucket: &Arc<BucketProperties>,
    request: &ScanRequest,
    level: Level,
    deadline: Tick,
) -> Result<ScanPlan, Reason> {
    let map = node.placement.map();
    let mut partitions = request.range.partitions(map.ring.partitions());
    if let Some(only) = request.partition {
        if !map.ring.partitions().contains(only) {
            return Err(Reason::Refused { refusal: Refusal::Malformed });
        }
        partitions.retain(|partition| *partition == only);
    }
    let homes = |partition| (partition, map.layout.of(map.layout.group(bucket, partition)).homes.clone());
    let homes: BTreeMap<_, _> = partitions.into_iter().map(homes).collect();
    let nodes: BTreeSet<NodeId> = homes.values().flat_map(|homes| homes.iter()).collect();
    let is_down = |home: &NodeId| *home != node.me() && !node.peers.peer(*home).is_some_and(|peer| peer.is_up());
    Ok(ScanPlan {
        me: node.me(),
        level,
        epoch: map.layout.epoch(),
        homes,
        down: nodes.iter().copied().filter(is_down).collect(),
        preferred: node.peers.preferred(node.me(), nodes),
        keys_max: request.keys_max.min(KEYS_MAX),
        hedge_after: micros(node.config.coordination.hedge_after).saturating_mul(range::PATIENCE),
        deadline,
        options: node.options,
    })
}

type Work<'a> = FuturesUnordered<BoxFuture<'a, ScanInput>>;

/// One page, from its start to its answer.
async fn run(
    node: &Arc<Node>,
    bucket: &Arc<BucketProperties>,
    request: &ScanRequest,
    plan: ScanPlan,
) -> Result<ScanPage, Failure> {
    let ScanPlan { level, epoch, deadline, keys_max, .. } = plan;
    let invalid = |invalid| Failure::refused(Reason::InvalidLevel(invalid));
    let mut scan = Scan::new(plan, node.clock.tick()).map_err(invalid)?;
    let (mut work, mut effects, mut rooms) = (Work::new(), Vec::new(), Vec::new());
    let mut inputs = VecDeque::from([ScanInput::Start]);
    loop {
        let input = match inputs.pop_front() {
            Some(input) => input,
            None => work.next().await.expect("its deadline ends it"),
        };
        scan.step(node.clock.tick(), input, &mut effects);
        for effect in effects.drain(..) {
            match effect {
                ScanEffect::Ask { question, to, partitions } => {
                    rooms.push(node.room(PAGE_BYTES)?);
                    let (bucket, range) = (request.bucket, request.range.clone());
                    let with_values = request.with_values;
                    let request = RangeRequest { epoch, bucket, partitions, range, with_values, keys_max };
                    work.push(Box::pin(
                        async move { ScanInput::Held(question, ask(node, to, request, deadline).await) },
                    ));
                }
                ScanEffect::Read(key) => {
                    work.push(Box::pin(async move {
                        let mut found = read(node, bucket, &key, level, deadline).await;
                        if let (Ok(found), false) = (&mut found, request.with_values) {
                            found.siblings = found.siblings.outline();
                        }
                        ScanInput::Read(key, found)
                    }));
                }
                ScanEffect::SetTimer(timer, at) => {
                    let wait = Duration::from_micros(at.since(node.clock.tick()));
                    work.push(Box::pin(async move {
                        sleep(wait).await;
                        ScanInput::Timer(timer)
                    }));
                }
                ScanEffect::Finish(answer) => return answer,
            }
        }
    }
}

async fn read(
    node: &Arc<Node>,
    bucket: &Arc<BucketProperties>,
    key: &Bytes,
    level: Level,
    deadline: Tick,
) -> Result<Found, Failure> {
    let key = Key::new(node, Arc::clone(bucket), key.clone());
    let request = Request { key, level, deadline, what: What::Read { seen: Context::empty() } };
    match coordinate(node, request, Share::default(), false).await {
        Told::Answer(answer) => answer.map(Found::by),
        Told::Forward(..) => unreachable!("reads are coordinated where they arrive"),
    }
}

async fn ask(node: &Arc<Node>, to: NodeId, request: RangeRequest, deadline: Tick) -> Result<HeldPage, ReplicaStatus> {
    let left = Duration::from_micros(deadline.since(node.clock.tick()));
    if to == node.me() {
        let held = timeout(left, range_here(node, request)).await;
        return held.map_or(Err(ReplicaStatus::TimedOut), |held| held.map_err(ReplicaStatus::Refused));
    }
    let Some(connection) = node.peers.peer(to).and_then(|peer| peer.connection()) else {
        return Err(ReplicaStatus::Down);
    };
    match connection.calls.range(context(left), request).await {
        Ok(answer) => answer.map_err(ReplicaStatus::Refused),
        Err(RpcError::DeadlineExceeded) => Err(ReplicaStatus::TimedOut),
        Err(RpcError::Server(_)) => Err(ReplicaStatus::Refused(Refusal::Overloaded)),
        Err(RpcError::Shutdown | RpcError::Channel(_) | RpcError::Send(_)) => Err(ReplicaStatus::Down),
    }
}

/// What this node holds of a range.
pub(crate) async fn range_here(node: &Arc<Node>, request: RangeRequest) -> Result<HeldPage, Refusal> {
    let turn = Arc::clone(&node.walks).acquire_owned().await;
    node.refusal().map_or(Ok(()), Err)?;
    // Whoever is to drop these keys by a newer layout waits until they are read.
    let acting = Arc::clone(&node.placement.map());
    let bucket = node.placement.bucket(request.bucket).ok_or(Refusal::UnknownBucket)?;
    request.range.check().map_err(|_too_long| Refusal::Malformed)?;
    let (mut partitions, mut refused) = (Vec::new(), Vec::new());
    for partition in request.partitions.iter().copied() {
        let place = node.placement.place_partition(&bucket, partition).ok_or(Refusal::Malformed)?;
        match range::may_list(&place.record, request.epoch) {
            Ok(()) => partitions.push(partition),
            Err(refusal) => refused.push((partition, refusal)),
        }
    }
    let node = Arc::clone(node);
    let scan = move || {
        let mut page = node.store.range(&partitions, &request, node.clock.earliest_ms())?;
        page.refused.append(&mut refused);
        drop((acting, turn));
        Ok(page)
    };
    match tokio::task::spawn_blocking(scan).await {
        Ok(held) => held.map_err(|error: crate::store::StoreError| {
            tracing::error!(%error, "a range of keys could not be read");
            error.refusal()
        }),
        Err(_stopped) => Err(Refusal::StoreFailed),
    }
}

/// A page as its client is told it.
fn told(node: &Arc<Node>, bucket: &Arc<BucketProperties>, with_values: bool, page: ScanPage) -> ScanReply {
    let level = page.receipt.level;
    node.metrics.scanned(level, page.keys.len());
    let value = |key: &Bytes, Found { siblings, state, .. }: Found| {
        if !with_values {
            return ScannedValue { siblings: Vec::new(), context: None, token: state };
        }
        let context = node.seal.seal(bucket.id, key, siblings.context());
        ScannedValue { siblings: shown(node, level, &siblings), context: Some(context), token: state }
    };
    let keys =
        page.keys.into_iter().map(|(key, found)| ScannedKey { found: found.map(|found| value(&key, found)), key });
    ScanReply { keys: keys.collect(), next: page.next, receipt: page.receipt }
}
