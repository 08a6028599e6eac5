//! Counts a bucket's keys from the counters of the Merkle trees, in one round trip.
//!
//! **Promise.** The count is one that a scan at the same level could give.
//!
//! **Rules.**
//! - *Upon start*: for each partition, ask as many replicas as the level needs for their [`Census`].
//! - *Upon equal hashes, and an exact counter at one of those replicas*: take the counter.
//! - *Upon any other partition*: scan it. If such partitions have many keys, leave them to the client, whose count may
//!   take longer than one request.
//!
//! The replicas of a busy bucket seldom have equal hashes. So `DBSIZE` takes an [`estimate`] for a large one.

use std::collections::BTreeMap;
use std::iter::repeat;
use std::ops::RangeInclusive;

use futures::future::join_all;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::CountReply;
use quorate_protocol::api::range::Range;
use quorate_protocol::quorum::size::ReadQuorum;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, Level, Tick};
use quorate_ring::{NodeId, PartitionId, PreferenceList};

use super::equal::compares;
use super::held::{KEYS_MAX, Wanted};
use super::page::ScanPlan;
use crate::admission::in_flight::reserve;
use crate::env::{Disk, Event};
use crate::message::{RangeRequest, TaskRequest, TaskResponse};
use crate::replica::storage::{Census, count_expired};
use crate::task::wait;
use crate::{Env, Node};

/// The most keys that one count reads at a replica.
const READ_KEYS_MAX: u64 = 10_000;

/// The most bytes that a replica reads to make its counters exact.
const READ_BYTES_MAX: u64 = 16 << 20;

/// The pause before each poll of an estimate, in which writes under way reach the replicas.
const PAUSES_MICROS: [u64; 7] = [0, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000];

/// The most time of an estimate, in microseconds.
const ESTIMATE_MICROS: u64 = 1_000_000;

/// Counts the keys of some whole partitions. `hides` leaves out [hidden](quorate_protocol::Siblings::is_hidden) values.
pub(in crate::service) async fn count(
    node: &Node<impl Env>,
    mut request: RangeRequest,
    (level, hides): (Level, bool),
    deadline: Tick,
) -> Result<CountReply, Failure> {
    // Only tokens would need a read of each key.
    let level = if level == Level::Linearizable { Level::Quorum } else { level };
    let scan_until = node.now().after(deadline.since(node.now()) / 2);
    let (mut reply, mut keys_left) = (CountReply::default(), 0);
    for (partition, census) in poll(node, &request, &super::plan(node, &request, level, deadline)?).await {
        if census.hash.is_some() && census.is_exact {
            reply.keys += census.keys.unwrap_or(0);
        } else {
            keys_left += census.keys.unwrap_or(0);
            reply.left.push(partition);
        }
    }
    if reply.left.is_empty() || keys_left > READ_KEYS_MAX {
        return Ok(reply);
    }
    (request.partitions, request.keys_max) = (reply.left.clone(), KEYS_MAX);
    let mut found = 0;
    while reply.keys_read <= READ_KEYS_MAX && node.now() < scan_until {
        let page = super::page(node, request.clone(), (level, false), deadline, |bytes| reserve(node, bytes)).await?;
        node.env.observe(Event::Scanned(level, page.keys.len()));
        reply.keys_read += page.keys.len() as u64;
        for (_, key) in page.keys {
            // The client's scan names the key.
            let Ok(key) = key else { return Ok(reply) };
            found += u64::from(!(hides && key.is_hidden));
        }
        let Some(last) = page.next else {
            return Ok(CountReply { keys: reply.keys + found, left: Vec::new(), ..reply });
        };
        request.range.resume(last);
    }
    Ok(reply)
}

/// Counts the partitions for which enough replicas have had the same number of keys during the call. A replica that
/// lags is outvoted. The other partitions are left to a scan.
pub async fn estimate(
    node: &Node<impl Env>,
    bucket: BucketId,
    level: Level,
    partitions: Vec<PartitionId>,
) -> Option<CountReply> {
    let (bucket, epoch, range) = (node.layout().keyspace(bucket)?, node.epoch(), Range::default());
    let request =
        RangeRequest { epoch, bucket, partitions, range, wanted: Wanted::Digests, keys_max: 1, bytes_max: None };
    let plan = &super::plan(node, &request, level, node.now().after(ESTIMATE_MICROS)).ok()?;
    // The least and the greatest count of each replica.
    let mut seen = BTreeMap::<PartitionId, BTreeMap<NodeId, RangeInclusive<u64>>>::new();
    let (mut keys, mut open) = (0, plan.homes.clone());
    for pause in PAUSES_MICROS {
        node.env.sleep_until(node.now().after(pause)).await;
        let asked = open.iter().map(|(homes, partitions)| {
            let all = || answering(node, plan, homes);
            (quorum(node, plan, homes).filter(|_| pause == 0).unwrap_or_else(all), partitions.clone())
        });
        for (partition, replica, census) in ask(node, &request, plan, asked).await {
            let Some(count) = census.keys else { continue };
            let range = seen.entry(partition).or_default().entry(replica).or_insert(count..=count);
            *range = count.min(*range.start())..=count.max(*range.end());
        }
        for (homes, partitions) in &mut open {
            let Some(needed) = needed(plan, homes) else { continue };
            partitions.retain(|partition| {
                let Some(ranges) = seen.get(partition) else { return true };
                let is_shared =
                    |count: &u64| needed.is_met(homes, |it| ranges.get(&it).is_some_and(|it| it.contains(count)));
                ranges.values().map(|range| *range.end()).find(is_shared).inspect(|count| keys += count).is_none()
            });
        }
        open.retain(|(_, partitions)| !partitions.is_empty());
        if open.is_empty() || node.now() >= plan.deadline {
            break;
        }
    }
    Some(CountReply { keys, left: open.into_iter().flat_map(|(_, partitions)| partitions).collect(), keys_read: 0 })
}

/// Returns what enough replicas say of each partition together. The hash is missing unless they all have the same.
async fn poll(node: &Node<impl Env>, request: &RangeRequest, plan: &ScanPlan) -> Vec<(PartitionId, Census)> {
    let layout = node.layout();
    let placed = layout.of_keyspace(request.bucket);
    // Some levels also need the former replicas.
    let rests = |it: &PartitionId| placed.get(usize::from(it.0)).is_some_and(|it| it.leaving.is_empty());
    let asked = plan.homes.iter().map(|(homes, partitions)| {
        (quorum(node, plan, homes).unwrap_or_default(), partitions.iter().copied().filter(rests).collect())
    });
    let mut all = vec![None::<Census>; placed.len()];
    for (partition, _, census) in ask(node, request, plan, asked).await {
        let known = &mut all[usize::from(partition.0)];
        *known = Some(known.map_or(census, |known| known.and(census)));
    }
    let of = |partition: &PartitionId| all.get(usize::from(partition.0)).copied().flatten().unwrap_or_default();
    request.partitions.iter().map(|partition| (*partition, of(partition))).collect()
}

/// Asks groups of replicas about their partitions, with one message to each node. A slow replica says nothing.
async fn ask(
    node: &Node<impl Env>,
    request: &RangeRequest,
    plan: &ScanPlan,
    groups: impl Iterator<Item = (Vec<NodeId>, Vec<PartitionId>)>,
) -> Vec<(PartitionId, NodeId, Census)> {
    let mut asked = BTreeMap::<NodeId, Vec<PartitionId>>::new();
    for (replicas, partitions) in groups {
        replicas.into_iter().for_each(|replica| asked.entry(replica).or_default().extend(&partitions));
    }
    let micros = plan.hedge_after.min(plan.deadline.since(node.now()) / 4);
    let ask = async |(to, partitions): (NodeId, Vec<PartitionId>)| {
        let (request, mut said) = (RangeRequest { partitions: partitions.clone(), ..request.clone() }, Vec::new());
        let asking = async {
            if to == node.me() {
                said = answer(node, &request).await.unwrap_or_default();
            } else if let Ok(TaskResponse::Census(census)) =
                node.env.ask(to, TaskRequest::Census(request), micros).await
            {
                said = census;
            }
        };
        wait(node, asking, node.now().after(micros)).await;
        let said = said.into_iter().chain(repeat(Census::default()));
        partitions.into_iter().zip(said).map(move |(partition, census)| (partition, to, census))
    };
    join_all(asked.into_iter().map(ask)).await.into_iter().flatten().collect()
}

fn needed(plan: &ScanPlan, homes: &PreferenceList) -> Option<Needed> {
    Some(ReadQuorum::of(plan.level, homes.clone(), plan.epoch, plan.options).ok()?.needed())
}

/// The replicas that can answer, the nearest first.
fn answering(node: &Node<impl Env>, plan: &ScanPlan, homes: &PreferenceList) -> Vec<NodeId> {
    let answers = |it: &NodeId| *it == plan.me || (!plan.down.contains(it) && compares(node, *it));
    plan.preferred.iter().copied().filter(|it| homes.contains(*it)).filter(answers).collect()
}

/// The first replicas that are enough for the level, among those that can answer.
fn quorum(node: &Node<impl Env>, plan: &ScanPlan, homes: &PreferenceList) -> Option<Vec<NodeId>> {
    let (needed, mut replicas) = (needed(plan, homes)?, answering(node, plan, homes));
    replicas.truncate((1..=replicas.len()).find(|count| needed.is_met(homes, |it| replicas[..*count].contains(&it)))?);
    Some(replicas)
}

/// Returns this replica's census of each partition. After a start, it first reads the records of a small bucket.
pub(in crate::service) async fn answer(node: &Node<impl Env>, request: &RangeRequest) -> Result<Vec<Census>, Refusal> {
    node.serves()?;
    let (unread, held) = node.storage.unread(request.bucket);
    if held.live + held.deleted <= READ_KEYS_MAX && held.live_bytes <= READ_BYTES_MAX {
        for partition in unread {
            node.disk.build_tree((request.bucket, partition), 0).await;
        }
    }
    let now_ms = node.earliest_ms();
    let census = || super::census(node, request, &request.partitions, now_ms);
    let first = census()?;
    if first.iter().all(|census| census.is_exact) {
        return Ok(first);
    }
    count_expired(node).await;
    census()
}
