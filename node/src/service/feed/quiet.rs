//! Quiet partitions: in a large cluster, a request for a page of a change feed first finds the partitions without
//! changes, and skips them.
//!
//! For each partition, the feed follows the change log of one replica. That replica asks another one, a
//! [witness](super::witness), for writes that it has missed, and in a large cluster each witness is another node. So a
//! page with one key would take a request for each partition.
//!
//! **Rules.**
//! - *Upon a page that follows many replicas*: ask each node once whether its logs end at the consumer's positions, and
//!   whether all their keys are free of undecided Paxos states and open transactions.
//! - A partition is *quiet* if the followed replica says so, and so does one replica in every majority. The followed
//!   replica and its witnesses would name no key. So they are not asked.
//! - A partition that moves, or has moved by the time of the answers, is not quiet.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quorate_protocol::api::feed::PartitionProgress;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Defect, Tick};
use quorate_ring::{NodeId, PartitionId};

use super::replica::{ChangesRequest, checkpoints, has_witnesses};
use super::witness::{HEDGE_AFTER, hold_all};
use crate::message::{TaskRequest, TaskResponse};
use crate::task::wait;
use crate::{Env, Node};

/// Returns the quiet partitions among those in which the consumer follows a log.
pub(super) async fn find(
    node: &Node<impl Env>,
    (layout, ask): (&Layout, &ChangesRequest),
    following: &[&PartitionProgress],
    until: Tick,
) -> BTreeSet<PartitionId> {
    let mut by_replica = BTreeMap::<NodeId, Vec<&PartitionProgress>>::new();
    for progress in following {
        progress.positions.iter().for_each(|(replica, _)| by_replica.entry(*replica).or_default().push(progress));
    }
    by_replica.retain(|replica, _| node.is_up(*replica));
    if by_replica.len() <= node.settings.timing.few_peers || !has_witnesses(node) {
        return BTreeSet::new();
    }
    let asked = by_replica.into_iter().map(async |(replica, partitions)| {
        let (request, mut quiet) = (ask.about(partitions.into_iter().cloned().collect()), Vec::new());
        let micros = until.since(node.now()).min(HEDGE_AFTER + 2 * node.peers.distance(replica));
        if replica == node.me() {
            wait(node, async { quiet = answer(node, &request).await.unwrap_or_default() }, node.now().after(micros))
                .await;
        } else if let Ok(TaskResponse::Quiet(said)) =
            node.env.ask(replica, TaskRequest::Quiet(Box::new(request)), micros).await
        {
            quiet = said;
        }
        quiet.into_iter().map(move |partition| (partition, replica))
    });
    let said = BTreeSet::from_iter(join_all(Vec::from_iter(asked)).await.into_iter().flatten());
    let now = node.layout();
    let is_quiet = |progress: &&PartitionProgress| {
        let (part, says) =
            ((ask.keyspace, progress.partition), |replica| said.contains(&(progress.partition, replica)));
        layout.of_part(part).zip(now.of_part(part)).is_some_and(|(placed, now)| {
            let has_witness = hold_all(placed, says) || node.options().has(Defect::QuietWithoutWitness);
            placed.next.is_none() && placed.since == now.since && says(progress.positions[0].0) && has_witness
        })
    };
    following.iter().copied().filter(is_quiet).map(|progress| progress.partition).collect()
}

/// Returns the partitions in which this replica has nothing for the consumer: no entry, no unfinished key, and, where
/// it is followed, no checkpoint.
pub(crate) async fn answer(node: &Node<impl Env>, request: &ChangesRequest) -> Result<Vec<PartitionId>, Refusal> {
    node.serves()?;
    let (logs, layout) = (node.storage.logs.of(request.keyspace, request.feed)?, node.layout());
    logs.write_learnt(node, request.partitions.iter().map(|it| it.partition).collect()).await;
    let mut quiet = Vec::new();
    for progress @ PartitionProgress { partition, positions, .. } in &request.partitions {
        let part = (logs.keyspace, *partition);
        let Some(placed) = layout.of_part(part).filter(|it| it.is_intact(node.me()) && it.next.is_none()) else {
            continue;
        };
        let is_followed = positions.first().is_some_and(|(replica, _)| *replica == node.me());
        let is_at_end = || logs.part(*partition).is_finished() && Some(logs.head(*partition)) == progress.at(node.me());
        if !is_at_end() || (is_followed && !checkpoints(&logs, progress, placed).is_empty()) {
            continue;
        }
        let (_, has_more_expired) = logs.log_expired(node, *partition).await;
        let is_open = logs.open(node, *partition).await.is_ok();
        let is_same = node.layout().of_part(part).is_some_and(|now| now.since == placed.since);
        quiet.extend((!has_more_expired && is_open && is_same && is_at_end()).then_some(*partition));
    }
    // Otherwise writes may have gone unlogged meanwhile.
    node.storage.logs.of(request.keyspace, request.feed).map(|_| quiet)
}
