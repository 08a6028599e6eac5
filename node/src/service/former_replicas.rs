//! Former replicas: the nodes from which a key has just moved. Levels that wait for more than a majority, such as
//! `all`, must also contact those nodes.
//!
//! Rebalancing needs only majorities. So a former replica may be cut off, and may still serve weak levels by its old
//! layout.
//!
//! **Promise.** A read quorum and a write quorum with R + W > N overlap across a move too. For example, a read at `one`
//! sees a write at `all`, and a read at `all` sees a write at `one`.
//!
//! **Rules**, while a former replica has not handed its copy over.
//! - *Upon a write at such a level*: acknowledge it only when each former replica has the new layout, and so serves no
//!   more reads of the key.
//! - *Upon a read at such a level*: first bring the copy of each former replica to a majority of the present replicas.
//!   Begin again if the key moves meanwhile.
//! - *Upon a page of such a scan*: do the same for the first keys of the range that each former replica lists. End the
//!   page where the shortest list ends.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use quorate_protocol::api::failure::{Failure, Outcome, Reason, ReplicaStatus};
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::key::{Key, StoredPart};
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Access, Defect, Level, Tick};
use quorate_ring::NodeId;

use super::{peer, scan};
use crate::admission::in_flight::Permit;
use crate::coordinator::request::{Operation, Request, Response};
use crate::membership::placement::former_missing;
use crate::message::{Calls, RangeRequest, ReplicaCall, TaskRequest, TaskResponse};
use crate::service::scan::held::Wanted;
use crate::{Env, Node, coordinator};

/// The most keys with a value that one former replica hands over for one page of a scan.
const PAGE_KEYS_MAX: u32 = 256;

/// Whether a level needs the former replicas of a key.
#[inline]
pub(super) fn count_for(key: &Key, level: Level, access: Access) -> bool {
    level.needs_former_replicas(access, key.bucket().replicas)
}

/// Where a key lives, without the former replicas that were declared lost.
fn placed(node: &Node<impl Env>, key: &Key) -> Result<Placed, Failure> {
    placed_part(node, key.stored().part())
}

fn placed_part(node: &Node<impl Env>, part: StoredPart) -> Result<Placed, Failure> {
    let layout = node.layout();
    let mut placed = layout.of_part(part).ok_or(Refusal::UnknownBucket)?.clone();
    placed.leaving.retain(|former| !layout.is_given_up(*former));
    Ok(placed)
}

/// Whether a write waits for the former replicas.
fn are_told(node: &Node<impl Env>) -> bool {
    !node.options().has(Defect::FormerReplicaNotTold)
}

/// Whether a read asks the former replicas.
fn are_read(node: &Node<impl Env>) -> bool {
    !node.options().has(Defect::FormerReplicaNotRead)
}

/// Refuses a write that could not be acknowledged, because a former replica is down.
pub(super) fn check_reachable(node: &Node<impl Env>, key: &Key) -> Result<(), Failure> {
    let placed = placed(node, key)?;
    match placed.leaving.iter().find(|former| !node.is_up(**former)) {
        Some(down) if are_told(node) => Err(former_missing(&placed, *down, ReplicaStatus::Down)),
        _ => Ok(()),
    }
}

/// Ends a write that the present replicas have stored.
pub(super) async fn tell(node: &Node<impl Env>, key: &Key, deadline: Tick) -> Result<(), Failure> {
    // A cleared bucket has no readers.
    let Some(placed) = &placed(node, key).ok().filter(|_| are_told(node)) else {
        return Ok(());
    };
    let tell = |former| async move {
        match node.env.ask(former, TaskRequest::Ping, deadline.since(node.now())).await {
            Ok(TaskResponse::Done) => Ok(()),
            other => {
                Err(Failure { outcome: Outcome::Unknown, ..former_missing(placed, former, scan::status_of(other)) })
            }
        }
    };
    try_join_all(placed.leaving.iter().copied().filter(|former| *former != node.me()).map(tell)).await.map(drop)
}

/// Runs a read that also finds what only a former replica holds.
pub(super) async fn read(
    node: &Node<impl Env>,
    request: Request<Key>,
    mut permit: Permit,
) -> Result<Response, Failure> {
    loop {
        let before = placed(node, &request.key)?;
        for former in before.leaving.iter().filter(|_| are_read(node)) {
            hand_over(node, &request, &before, *former).await?;
        }
        let response = coordinator::run(node, request.clone(), std::mem::take(&mut permit)).await?;
        if placed(node, &request.key)?.since == before.since {
            return Ok(response);
        }
    }
}

/// Prepares a page of a scan, so that it also finds what only a former replica holds. Returns the last key up to which
/// the range is prepared, or `None` if all of it is.
pub(super) async fn hand_over_range(
    node: &Node<impl Env>,
    request: &RangeRequest,
    (level, deadline): (Level, Tick),
) -> Result<Option<Bytes>, Failure> {
    let replicas = node.layout().bucket_in(request.bucket).map_or(0, |bucket| bucket.replicas);
    if !level.needs_former_replicas(Access::Read, replicas) || !are_read(node) {
        return Ok(None);
    }
    let mut by_former = BTreeMap::<NodeId, BTreeMap<_, Placed>>::new();
    for partition in &request.partitions {
        let placed = placed_part(node, (request.bucket, *partition))?;
        for former in &placed.leaving {
            by_former.entry(*former).or_default().insert(*partition, placed.clone());
        }
    }
    let from = async |(former, parts): (NodeId, BTreeMap<_, Placed>)| {
        let failed = |status| former_missing(parts.values().next().expect("it has a partition"), former, status);
        if !node.is_up(former) {
            return Err(failed(ReplicaStatus::Down));
        }
        let (partitions, keys_max) = (parts.keys().copied().collect(), request.keys_max.min(PAGE_KEYS_MAX));
        let list = RangeRequest { partitions, keys_max, wanted: Wanted::Outlines, ..request.clone() };
        let page = scan::ask(node, former, list, deadline).await.map_err(failed)?;
        if let Some((_, refusal)) = page.refused.into_iter().find(|(_, refusal)| *refusal != Refusal::Stranger) {
            return Err(failed(ReplicaStatus::Refused(refusal)));
        }
        for keys in page.keys.chunks(scan::page::READS_MAX) {
            let one = async |held: &scan::held::HeldKey| {
                let key = node.key(request.bucket, held.key.clone()).ok_or(Refusal::UnknownBucket)?;
                let operation = Operation::Read { seen: None };
                let placed = parts.get(&held.partition).ok_or(Refusal::Malformed)?;
                hand_over(node, &Request { key, level, deadline, operation }, placed, former).await
            };
            try_join_all(Vec::from_iter(keys.iter().map(one))).await?;
        }
        Ok(page.until)
    };
    let ends = try_join_all(Vec::from_iter(by_former.into_iter().map(from))).await?;
    Ok(ends.into_iter().flatten().min_by(|a, b| request.range.end.order.of(a, b)))
}

/// Brings a former replica's copy of one key to a majority.
async fn hand_over(node: &Node<impl Env>, read: &Request<Key>, placed: &Placed, former: NodeId) -> Result<(), Failure> {
    let delta = match ask(node, former, read, ReplicaRequest::Read { strict: None }).await {
        Ok(ReplicaReply::State { siblings }) if !siblings.is_empty() => siblings,
        // A node that refuses as `Stranger` has handed all its keys over meanwhile.
        Ok(_) | Err(ReplicaStatus::Refused(Refusal::Stranger)) => return Ok(()),
        Err(status) => return Err(former_missing(placed, former, status)),
    };
    let (homes, store) = (&placed.homes, ReplicaRequest::Replicate { strict: None, delta });
    let stored = join_all(homes.iter().map(|replica| ask(node, replica, read, store.clone()))).await;
    let stored = Vec::from_iter(homes.iter().zip(stored).filter_map(|(replica, reply)| reply.ok().map(|_| replica)));
    let majority = Needed::majority(homes);
    if majority.is_met(homes, |replica| stored.contains(&replica)) {
        return Ok(());
    }
    Err(Reason::Unavailable { needed: majority.count(), answered: u8::try_from(stored.len()).unwrap_or(u8::MAX) }
        .into())
}

async fn ask(
    node: &Node<impl Env>,
    replica: NodeId,
    Request { key, deadline, .. }: &Request<Key>,
    request: ReplicaRequest,
) -> Result<ReplicaReply, ReplicaStatus> {
    let micros_left = deadline.since(node.now());
    let calls = vec![ReplicaCall { bucket: key.stored().bucket(), key: key.name().clone(), micros_left, request }];
    let mut replies = if replica == node.me() {
        peer::replica(node, &calls, true).await
    } else if node.is_up(replica) {
        match node.env.ask(replica, TaskRequest::Replica(Calls(calls)), micros_left).await {
            Ok(TaskResponse::Replica(replies)) => replies,
            other => return Err(scan::status_of(other)),
        }
    } else {
        return Err(ReplicaStatus::Down);
    };
    match replies.pop().unwrap_or(ReplicaReply::Refused(Refusal::Malformed)) {
        ReplicaReply::Refused(refusal) => Err(ReplicaStatus::Refused(refusal)),
        reply => Ok(reply),
    }
}
