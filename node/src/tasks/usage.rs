//! Counting what buckets hold in the whole cluster, for their [quotas](crate::access::quota).
//!
//! Each node asks all others, while some bucket has a limit of its size. A partition counts as much as its fullest home
//! says. One whose homes are all silent counts as much as it did before.

use std::collections::BTreeMap;

use futures::future::join_all;
use quorate_protocol::BucketId;
use quorate_ring::PartitionId;

use crate::access::quota::Usage;
use crate::question::{Answer, Question};
use crate::runtime::{Runtime, Storage, StoredPart};

/// How often to count, and how long to wait for a node, in microseconds.
const EVERY: u64 = 500_000;

/// Counts, as long as the node runs.
pub async fn run(node: &impl Runtime) {
    let mut parts = BTreeMap::new();
    loop {
        let (began, layout) = (node.now(), node.layout());
        let limited = layout.access().quotas.iter().filter(|(_, quota)| quota.limits_size());
        let buckets: Vec<BucketId> = limited.map(|(bucket, _)| bucket.id()).collect();
        parts.retain(|(bucket, _): &StoredPart, _| buckets.contains(bucket));
        if !buckets.is_empty() {
            parts.extend(gather(node, buckets).await);
        }
        *node.tasks().usage() = by_bucket(&parts);
        node.sleep_until(began.after(EVERY)).await;
    }
}

/// What some buckets hold now, as far as nodes answer.
pub async fn count(node: &impl Runtime, buckets: Vec<BucketId>) -> BTreeMap<BucketId, Usage> {
    by_bucket(&gather(node, buckets).await)
}

/// What this node holds of some buckets, where it is a home and has counted.
pub(super) fn held(node: &impl Runtime, buckets: &[BucketId]) -> Vec<(StoredPart, Usage)> {
    let mut parts = node.layout().parts();
    let is_home = |part: &StoredPart| node.partition(*part).is_some_and(|partition| partition.role.is_listed());
    parts.retain(|part| buckets.contains(&part.0) && is_home(part));
    node.storage().with_trees(|trees| {
        let of = |(bucket, partition): (BucketId, PartitionId)| {
            let counts = trees.counted_keys(bucket, partition)?;
            Some(((bucket, partition), Usage { keys: counts.live, bytes: counts.live_bytes }))
        };
        parts.into_iter().filter_map(of).collect()
    })
}

async fn gather(node: &impl Runtime, buckets: Vec<BucketId>) -> BTreeMap<StoredPart, Usage> {
    let ask = |peer| node.ask(peer, Question::Usage(buckets.clone()), EVERY);
    let answers = join_all(node.peers().into_iter().filter(|peer| node.is_up(*peer)).map(ask)).await;
    let told =
        answers.into_iter().flat_map(|answer| if let Ok(Answer::Usage(parts)) = answer { parts } else { vec![] });
    let mut parts = BTreeMap::<StoredPart, Usage>::new();
    for (part, usage) in told.chain(held(node, &buckets)) {
        let most = parts.entry(part).or_default();
        *most = Usage { keys: most.keys.max(usage.keys), bytes: most.bytes.max(usage.bytes) };
    }
    parts
}

fn by_bucket(parts: &BTreeMap<StoredPart, Usage>) -> BTreeMap<BucketId, Usage> {
    let mut buckets = BTreeMap::<BucketId, Usage>::new();
    for ((bucket, _), usage) in parts {
        let sum = buckets.entry(*bucket).or_default();
        *sum = Usage { keys: sum.keys.saturating_add(usage.keys), bytes: sum.bytes.saturating_add(usage.bytes) };
    }
    buckets
}
