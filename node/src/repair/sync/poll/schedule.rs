//! Poll schedule: when a replica polls the change logs of its peers, so that it can answer reads at `within:T` alone.
//!
//! The replica polls four times per T, for the least T that reads have lately named, and at most every 250 ms.
//!
//! A replica polls the nearest majority of each partition and one more peer, so that one failure interrupts no local
//! read. Where it has no checkpoint to start from, it asks for a Merkle sync.
//!
//! A peer is polled only if a partition with recent reads needs that peer. The poll then covers all partitions that the
//! two share, which costs little more.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::{BucketId, Defect, Tick};
use quorate_ring::{NodeId, PartitionId};

use super::{poll, takes_part};
use crate::repair::sync::start_for_checkpoints;
use crate::replica::change_log::BucketLogs;
use crate::replica::change_log::checkpoint::Checkpoint;
use crate::task::{lock, wait};
use crate::{Env, Node};

/// The least time between two polls of a peer, in microseconds.
const EVERY_MIN: u64 = 250_000;

/// How long a read keeps the polls going, in microseconds.
const DEMAND_FOR: u64 = 60_000_000;

/// The staleness bounds that the reads of one bucket have named, each with its last use. A longer bound stays only if
/// it was used later than the shorter ones.
#[derive(Default)]
struct Demand(BTreeMap<u64, Tick>);

impl Demand {
    /// The least bound that is in use.
    fn renew(&mut self, logs: &BucketLogs, now: Tick) -> Option<u64> {
        let named = logs.least_bound.swap(u64::MAX, Ordering::Relaxed);
        self.0.retain(|bound, at| *bound < named && now.since(*at) < DEMAND_FOR);
        self.0.extend((named < u64::MAX).then_some((named, now)));
        self.0.keys().next().copied()
    }
}

/// Polls, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let (mut demands, mut busy) = (BTreeMap::<BucketId, Demand>::new(), BTreeSet::new());
    let mut polls = FuturesUnordered::new();
    loop {
        if busy.is_empty() && demands.values().all(|demand| demand.0.is_empty()) {
            node.storage.logs.poll_now.raised().await;
        }
        let (now, layout, all) = (node.now(), node.layout(), node.storage.logs.all());
        demands.retain(|keyspace, _| all.contains_key(keyspace));
        for logs in all.values() {
            let bound = demands.entry(logs.keyspace).or_default().renew(logs, now);
            let Some(bound) = bound.filter(|_| !node.options().has(Defect::NeverPolled)) else { continue };
            let (due, needs_sync) = due(node, logs, &layout, (bound / 4).saturating_sub(EVERY_MIN / 2));
            if needs_sync {
                start_for_checkpoints(node);
            }
            for (peer, known) in due.into_iter().filter(|(peer, _)| busy.insert((logs.keyspace, *peer))) {
                let (logs, layout) = (Arc::clone(logs), Arc::clone(&layout));
                polls.push(async move {
                    if let Err(error) = poll(node, peer, (&logs, &layout), known).await {
                        tracing::debug!(%peer, %error, "the change logs of a peer were not polled");
                    }
                    (logs.keyspace, peer)
                });
            }
        }
        let work = async {
            while let Some(ended) = polls.next().await {
                busy.remove(&ended);
            }
            pending().await
        };
        wait(node, work, now.after(EVERY_MIN)).await;
    }
}

/// Returns, for each peer, the checkpoints that are older than `age`, the oldest first. Also returns whether any
/// checkpoint is missing.
fn due(
    node: &Node<impl Env>,
    logs: &BucketLogs,
    layout: &Layout,
    age: u64,
) -> (BTreeMap<NodeId, Vec<(PartitionId, Checkpoint)>>, bool) {
    let (now, mut peers) = (node.moment(), node.peer_ids());
    peers.retain(|peer| node.is_up(*peer));
    // By powers of two, so that noise does not change the choice.
    peers.sort_by_cached_key(|peer| node.peers.distance(*peer).checked_ilog2());
    let (mut due, mut needed, mut missing) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new(), BTreeSet::new());
    for partition in layout.partitions().iter() {
        let Some(placed) = layout.of_part((logs.keyspace, partition)).filter(|it| takes_part(it, node.me())) else {
            continue;
        };
        let checkpoints = lock(&logs.part(partition).checkpoints);
        let is_read = logs.part(partition).has_bounded_reads(now.tick, DEMAND_FOR);
        for peer in peers.iter().filter(|peer| takes_part(placed, **peer)).take(placed.homes.len() / 2 + 1) {
            needed.extend(is_read.then_some(*peer));
            match checkpoints.get(peer).filter(|it| it.since == placed.since) {
                Some(known) if known.age_max(now) >= age => {
                    due.entry(*peer).or_default().push((partition, known.clone()))
                }
                Some(_) => {}
                None => _ = missing.insert(*peer),
            }
        }
    }
    due.retain(|peer, _| needed.contains(peer));
    due.values_mut().for_each(|known| known.sort_by_key(|(_, it)| it.asked.tick));
    (due, !missing.is_disjoint(&needed))
}
