//! Counts a bucket's keys from the counters of the Merkle trees, in one round trip.
//!
//! **Promise.** The count is one that a scan at the same level could give.
//!
//! **Rules.**
//! - *Upon start*: for each partition, ask as many replicas as the level needs for their [`Census`].
//! - *Upon equal hashes, and an exact counter at one of those replicas*: take the counter.
//! - *Upon any other partition*: scan it. If such partitions have many keys, leave them to the client, whose count may
//!   take longer than one request.

use std::collections::BTreeMap;

use futures::future::join_all;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::CountReply;
use quorate_protocol::quorum::size::ReadQuorum;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Level, Tick};
use quorate_ring::{NodeId, PartitionId, PreferenceList};

use super::equal::compares;
use super::held::KEYS_MAX;
use super::page::ScanPlan;
use crate::admission::in_flight::reserve;
use crate::env::{Disk, Event};
use crate::message::{RangeRequest, TaskRequest, TaskResponse};
use crate::replica::storage::Census;
use crate::task::wait;
use crate::{Env, Node};

/// The most keys that one count reads at a replica.
const READ_KEYS_MAX: u64 = 10_000;

/// The most bytes that a replica reads to make its counters exact.
const READ_BYTES_MAX: u64 = 16 << 20;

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
            reply.keys += census.keys;
        } else {
            keys_left += census.keys;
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

/// Returns what enough replicas say of each partition together. The hash is missing unless they all have the same.
async fn poll(node: &Node<impl Env>, request: &RangeRequest, plan: &ScanPlan) -> Vec<(PartitionId, Census)> {
    let (mut asked, layout) = (BTreeMap::<NodeId, Vec<PartitionId>>::new(), node.layout());
    let placed = layout.of_keyspace(request.bucket);
    // Some levels also need the former replicas.
    let rests = |it: &&PartitionId| placed.get(usize::from(it.0)).is_some_and(|it| it.leaving.is_empty());
    for (homes, partitions) in &plan.homes {
        for replica in quorum(node, plan, homes).unwrap_or_default() {
            asked.entry(replica).or_default().extend(partitions.iter().filter(rests));
        }
    }
    let ask = async |(to, partitions): (&NodeId, &Vec<PartitionId>)| {
        let (request, mut said) = (RangeRequest { partitions: partitions.clone(), ..request.clone() }, Vec::new());
        if *to == node.me() {
            return answer(node, &request).await.unwrap_or_default();
        }
        let micros = plan.hedge_after.min(plan.deadline.since(node.now()) / 4);
        let asking = async {
            if let Ok(TaskResponse::Census(census)) = node.env.ask(*to, TaskRequest::Census(request), micros).await {
                said = census;
            }
        };
        wait(node, asking, node.now().after(micros)).await;
        said
    };
    let mut all = vec![None::<Census>; placed.len()];
    for (partitions, said) in asked.values().zip(join_all(asked.iter().map(ask)).await) {
        for (at, partition) in partitions.iter().enumerate() {
            let (known, census) = (&mut all[usize::from(partition.0)], said.get(at).copied().unwrap_or_default());
            *known = Some(known.map_or(census, |known| known.and(census)));
        }
    }
    let of = |partition: &PartitionId| all.get(usize::from(partition.0)).copied().flatten().unwrap_or_default();
    request.partitions.iter().map(|partition| (*partition, of(partition))).collect()
}

/// The first replicas that are enough for the level, among those that can answer.
fn quorum(node: &Node<impl Env>, plan: &ScanPlan, homes: &PreferenceList) -> Option<Vec<NodeId>> {
    let needed = ReadQuorum::of(plan.level, homes.clone(), plan.epoch, plan.options).ok()?.needed();
    let answers = |it: &NodeId| *it == plan.me || (!plan.down.contains(it) && compares(node, *it));
    let mut replicas = Vec::from_iter(plan.preferred.iter().copied().filter(|it| homes.contains(*it)).filter(answers));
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
    super::census(node, request, &request.partitions)
}
