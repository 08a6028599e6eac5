//! Range scan: runs the state machine of [`mod@page`] for one page, and serves the range requests of peers.

pub mod count;
pub mod equal;
pub mod held;
pub mod listing;
pub mod page;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_protocol::api::failure::{Failure, Reason, ReplicaStatus};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::{BucketId, Level, Tick};
use quorate_ring::{NodeId, PartitionId, RingEpoch};

use super::former_replicas;
use crate::coordinator::request::{Operation, Request};
use crate::env::{Disk, Event};
use crate::membership::placement::Map;
use crate::message::{NoAnswer, RangeRequest, TaskRequest, TaskResponse};
use crate::replica::disk_latency;
use crate::replica::pages::fetch::whole;
use crate::replica::storage::Census;
use crate::service::scan::equal::{OwnFirst, OwnPage};
use crate::service::scan::held::{HeldKey, HeldPage, KEYS_MAX, PAGE_BYTES, Wanted, may_list};
use crate::service::scan::page::{Found, HEDGE_FACTOR, Scan, ScanEffect, ScanInput, ScanPage, ScanPlan, has_moved};
use crate::{Env, Node, coordinator};

/// How long to wait for the newer layout that some replicas already use, in microseconds.
const LAYOUT_WAIT_MICROS: u64 = 50_000;

/// Reads a page, and starts again if keys move meanwhile. `reserve` reserves memory for the responses.
///
/// # Errors
/// The page could not be read; the failure says why.
pub async fn page<M>(
    node: &Node<impl Env>,
    mut request: RangeRequest,
    (level, finishes): (Level, bool),
    deadline: Tick,
    reserve: impl Fn(usize) -> Result<M, Failure>,
) -> Result<ScanPage, Failure> {
    node.serves_if(|| !level.is_strict() && !finishes)?;
    request.range.check().map_err(Failure::refused)?;
    if request.keys_max == 0 {
        return Err(Failure::refused(Reason::LimitOfZero));
    }
    request.keys_max = request.keys_max.min(KEYS_MAX);
    loop {
        let page = async {
            let end = Box::pin(former_replicas::hand_over_range(node, &request, (level, deadline))).await?;
            let plan = ScanPlan { finishes, ..plan(node, &request, level, deadline)? };
            let page = attempt(node, &request, plan, &reserve).await?;
            Ok(page.up_to(end, request.range.end.order))
        };
        let page = page.await;
        if !page.as_ref().is_err_and(has_moved) {
            return Ok(with_entries(node, &request, page?, deadline).await);
        }
        node.env.sleep_until(deadline.min(node.now().after(LAYOUT_WAIT_MICROS))).await;
        if node.now() >= deadline {
            return page;
        }
        request.epoch = node.epoch();
    }
}

/// Where the keys of a range live, by the layout in force.
fn plan(node: &Node<impl Env>, request: &RangeRequest, level: Level, deadline: Tick) -> Result<ScanPlan, Refusal> {
    let layout = node.layout();
    let (placed, mut homes) = (layout.of_keyspace(request.bucket), BTreeMap::<_, Vec<_>>::new());
    for partition in &request.partitions {
        let placed = placed.get(usize::from(partition.0)).ok_or(Refusal::Malformed)?;
        homes.entry(&placed.homes).or_default().push(*partition);
    }
    for partitions in homes.values_mut() {
        partitions.sort_unstable();
        partitions.dedup();
    }
    let nodes: BTreeSet<NodeId> = homes.keys().copied().flatten().collect();
    let mut preferred = disk_latency::preferred(node, nodes.iter().copied(), node.now());
    if let Some(region) = level.region() {
        preferred.sort_by_key(|replica| layout.regions().of(*replica) != Some(region));
    }
    Ok(ScanPlan {
        me: node.me(),
        level,
        finishes: false,
        listing_skips: None,
        epoch: request.epoch,
        homes: homes.into_iter().map(|(homes, partitions)| (homes.clone(), partitions)).collect(),
        down: node.down(nodes.iter().copied()),
        preferred,
        order: request.range.end.order,
        keys_max: request.keys_max,
        hedge_after: node.settings.timing.hedge_after.saturating_mul(HEDGE_FACTOR)
            + if level.region().is_none() { node.farthest(node.peer_ids()) } else { 0 },
        deadline,
        options: node.options(),
    })
}

async fn attempt<M>(
    node: &Node<impl Env>,
    request: &RangeRequest,
    plan: ScanPlan,
    reserve: &impl Fn(usize) -> Result<M, Failure>,
) -> Result<ScanPage, Failure> {
    let (level, deadline) = (if plan.finishes { Level::Linearizable } else { plan.level }, plan.deadline);
    let read_micros = listing::read_micros(node, &plan);
    let mut scan = Scan::new(plan, node.now()).map_err(|invalid| Failure::refused(Reason::InvalidLevel(invalid)))?;
    let (mut work, mut effects, mut memory) = (FuturesUnordered::new(), Vec::new(), Vec::new());
    scan.step(node.now(), ScanInput::Start, &mut effects);
    let (mut own_first, mut reserved) = (OwnFirst::new(node, &mut effects), BTreeMap::new());
    loop {
        for effect in effects.drain(..) {
            match effect {
                ScanEffect::Finish(answer) => return answer,
                ScanEffect::Ask { question, ref limit, .. } => {
                    memory.push(reserve(limit.bytes)?);
                    reserved.insert(question, limit.bytes);
                }
                ScanEffect::Read(_) | ScanEffect::SetTimer(..) => {}
            }
            let within = read_micros.filter(|_| matches!(effect, ScanEffect::Read(_)));
            let deadline = within.map_or(deadline, |micros| deadline.min(node.now().after(micros)));
            work.push(carry_out(node, request, (level, deadline), effect, own_first.own.clone()));
        }
        let input = work.next().await.expect("its deadline ends it");
        if let ScanInput::Held(question, Ok(page)) = &input {
            // The last key of a replica's page may be far larger than the replica's share.
            let bytes: usize = page.keys.iter().map(HeldKey::bytes).sum();
            memory.push(reserve(bytes.saturating_sub(reserved[question]))?);
        }
        own_first.hear(node, request.bucket, &input, &mut effects);
        scan.step(node.now(), input, &mut effects);
    }
}

/// Loads the collections of a page that lie in pages and fit into a value.
async fn with_entries(node: &Node<impl Env>, request: &RangeRequest, mut page: ScanPage, deadline: Tick) -> ScanPage {
    for (key, found) in &mut page.keys {
        if let Some(paged) = found.as_ref().ok().filter(|found| found.siblings.is_paged()).cloned() {
            *found = Box::pin(loaded(node, (request.bucket, key), paged, deadline)).await;
        }
    }
    page.keys.retain(|(_, found)| !found.as_ref().is_ok_and(|found| !found.has_value));
    page
}

async fn loaded(
    node: &Node<impl Env>,
    (bucket, key): (BucketId, &[u8]),
    found: Found,
    deadline: Tick,
) -> Result<Found, Failure> {
    let siblings = whole(node, &node.locate(bucket, key), found.siblings, deadline).await?;
    Ok(Found::new(siblings, found.state))
}

async fn carry_out(
    node: &Node<impl Env>,
    request: &RangeRequest,
    (level, deadline): (Level, Tick),
    effect: ScanEffect,
    own: Option<Arc<OwnPage>>,
) -> ScanInput {
    match effect {
        ScanEffect::Ask { question, to, partitions, limit, behind } => {
            let (mut range, keys_max) = (request.range.clone(), limit.keys);
            let own = own.filter(|_| behind.is_none() && equal::compares(node, to));
            behind.into_iter().for_each(|last| range.resume(last));
            let bytes_max = (limit.bytes < PAGE_BYTES).then_some(limit.bytes as u32);
            let request = RangeRequest { partitions, range, keys_max, bytes_max, ..*request };
            // Most effects are reads, which need far less memory than this.
            let page = match own {
                Some(own) => Box::pin(equal::ask(node, (to, &own), request, deadline)).await,
                None => Box::pin(ask(node, to, request, deadline)).await,
            };
            ScanInput::Held(question, page)
        }
        ScanEffect::Read(key) => {
            let operation = Operation::Read { seen: None };
            let read = Request { key: node.locate(request.bucket, &key), level, deadline, operation };
            let mut found = coordinator::run_own(node, read).await.map(Found::by);
            if let Ok(unsettled) = found.clone()
                && !unsettled.siblings.is_settled()
            {
                found = Box::pin(loaded(node, (request.bucket, &key), unsettled, deadline)).await;
            }
            if let (Ok(found), false) = (&mut found, request.wanted == Wanted::Values) {
                found.siblings = found.siblings.outline();
            }
            ScanInput::Read(key, found)
        }
        ScanEffect::SetTimer(timer, at) => {
            node.env.sleep_until(at).await;
            ScanInput::Timer(timer)
        }
        ScanEffect::Finish(_) => unreachable!("it ends the page"),
    }
}

pub(super) async fn ask(
    node: &Node<impl Env>,
    to: NodeId,
    request: RangeRequest,
    deadline: Tick,
) -> Result<HeldPage, ReplicaStatus> {
    if to == node.me() {
        return read_own(node, request).await.map_err(ReplicaStatus::Refused);
    }
    let request = if let Some(bytes_max) = request.bytes_max {
        TaskRequest::RangeShare(bytes_max, request.range.end.clone(), request.into())
    } else if request.range.has_end() {
        TaskRequest::RangeTo(request.range.end.clone(), request.into())
    } else {
        TaskRequest::Range(request)
    };
    match node.env.ask(to, request, deadline.since(node.now())).await {
        Ok(TaskResponse::Range(page)) => Ok(page),
        Ok(TaskResponse::Digests(page)) => Ok(page.into()),
        other => Err(status_of(other)),
    }
}

/// Why a peer has not given the response that was asked for.
pub(super) fn status_of(answer: Result<TaskResponse, NoAnswer>) -> ReplicaStatus {
    match answer {
        Ok(TaskResponse::Refused(refusal)) => ReplicaStatus::Refused(refusal),
        Ok(_) => ReplicaStatus::Refused(Refusal::Malformed),
        Err(NoAnswer::TimedOut) => ReplicaStatus::TimedOut,
        Err(NoAnswer::Overloaded) => ReplicaStatus::Refused(Refusal::Overloaded),
        Err(NoAnswer::Unreachable | NoAnswer::Broken) => ReplicaStatus::Down,
    }
}

/// Answers a peer's request for a range.
pub(super) async fn answer(node: &Node<impl Env>, request: RangeRequest) -> Result<TaskResponse, Refusal> {
    let wanted = request.wanted;
    let page = held(node, request).await?;
    Ok(if wanted == Wanted::Digests { TaskResponse::Digests(page.into()) } else { TaskResponse::Range(page) })
}

/// Returns a page of the keys that this node holds in a range.
///
/// # Errors
/// The node does not serve, the range is invalid, or the disk cannot be read.
pub async fn held(node: &Node<impl Env>, request: RangeRequest) -> Result<HeldPage, Refusal> {
    // The request does not say at which level the peer scans.
    node.serves()?;
    read_own(node, request).await
}

async fn read_own(node: &Node<impl Env>, mut request: RangeRequest) -> Result<HeldPage, Refusal> {
    node.identity.verdict()?;
    request.range.check().map_err(|_too_long| Refusal::Malformed)?;
    let RangeRequest { bucket, epoch, .. } = request;
    // Removes the partitions that this node may not list. Also returns the map that has decided.
    let refuse = |partitions: &mut Vec<PartitionId>, refused: &mut Vec<_>| {
        let map = node.placement.map();
        let check = |partition| check_listing(node, &map, (bucket, partition), epoch);
        partitions.retain(|partition| check(*partition).map_err(|why| refused.push((*partition, why))).is_ok());
        Arc::downgrade(&map)
    };
    let mut refused = Vec::new();
    let map = refuse(&mut request.partitions, &mut refused);
    let mut listed = request.partitions.clone();
    let mut page = node.disk.read_range(request, node.earliest_ms()).await?;
    node.env.observe(Event::RangeRead(page.keys.len()));
    if map.as_ptr() != Arc::as_ptr(&node.placement.map()) {
        // A partition's keys may have been dropped while they were read.
        refuse(&mut listed, &mut refused);
    }
    refused.into_iter().for_each(|(partition, why)| page.refuse(partition, why));
    Ok(page)
}

/// Returns this replica's census of some partitions of a request. It says nothing of those that it may not list.
fn census(
    node: &Node<impl Env>,
    request: &RangeRequest,
    partitions: &[PartitionId],
    now_ms: u64,
) -> Result<Vec<Census>, Refusal> {
    node.serves()?;
    node.identity.verdict()?;
    let (&RangeRequest { bucket, epoch, .. }, before) = (request, node.placement.map());
    let mut all = node.storage.census(bucket, partitions, node.storage.last_durable(), now_ms);
    // A partition may have been dropped meanwhile.
    let is_same_map = Arc::ptr_eq(&before, &node.placement.map());
    for (census, partition) in all.iter_mut().zip(partitions) {
        if !is_same_map || check_listing(node, &before, (bucket, *partition), epoch).is_err() {
            *census = Census::default();
        }
    }
    Ok(all)
}

fn check_listing(node: &Node<impl Env>, map: &Map, part: StoredPart, epoch: RingEpoch) -> Result<(), Refusal> {
    let record = map.bucket(part).and_then(|bucket| node.placement.partition(map, bucket, part.1));
    may_list(&record.ok_or(Refusal::UnknownBucket)?, epoch)
}
