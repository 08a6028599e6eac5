//! Hints for nodes that are no homes of their keys any more: the present homes get those that may be the only copy of
//! their write ([`heirs`]).
//!
//! **Rules.**
//! - *Upon start*: tell the operator once, for each node that is no member, how many there are.
//! - *Upon a newer layout, and now and then*: keep each such hint for the present homes instead, or drop it if they
//!   have its write anyway.
//! - *Meanwhile*: drop those for nodes that are no members and that are older than `hints.age_max`.

use std::sync::Arc;
use std::time::Duration;

use quorate_anti_entropy::Hint;
use quorate_node::moves::heirs;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_ring::NodeId;

use super::age_ms_max;
use crate::metrics::Dropped;
use crate::node::Node;
use crate::replica;
use crate::store::{HintStats, StoreError};

/// How often they are looked through. What expires is hours old.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// Hints read at a time.
const PAGE: usize = 64;

/// The nodes that are no members and have hints kept for them here.
pub(crate) fn departed(node: &Node) -> impl Iterator<Item = (NodeId, HintStats)> {
    let layout = node.placement.layout();
    node.store.all_hint_stats().into_iter().filter(move |(target, _)| !layout.members().contains_key(target))
}

/// Tells of them, and drops what has expired, as long as the node runs.
pub(super) async fn watch(node: Arc<Node>) {
    for (target, HintStats { count, bytes }) in departed(&node) {
        tracing::warn!(peer = %target, hints = count, bytes, "hints are kept for a node that is no member");
    }
    let mut layouts = node.moving.layouts();
    loop {
        for target in node.store.all_hint_stats().into_keys() {
            if let Err(error) = readdress(&node, target).await {
                tracing::debug!(peer = %target, %error, "hints are not given to the present homes yet");
            }
        }
        for (target, _) in departed(&node) {
            if let Err(error) = drop_expired(&node, target).await {
                tracing::debug!(peer = %target, %error, "expired hints are not removed yet");
            }
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            Ok(()) = layouts.changed() => {}
            () = node.stopping.cancelled() => return,
        }
    }
}

/// Keeps hints for others whose target is no home of their keys any more.
async fn readdress(node: &Node, target: NodeId) -> Result<(), StoreError> {
    let mut after = 0;
    loop {
        let page = node.store.hints(target, after, PAGE)?;
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = *last;
        for (seq, bytes) in page {
            let Ok(hint) = postcard::from_bytes::<Hint>(&bytes) else { continue };
            let Some(bucket) = node.placement.bucket(hint.bucket) else { continue };
            let partition = node.placement.partition(&hint.key);
            let layout = node.placement.layout();
            let placed = layout.of(layout.group(&bucket, partition));
            let Some(heirs) = heirs(placed, target, &hint, &node.store.purged()) else { continue };
            let request = ReplicaRequest::Replicate { strict: None, delta: hint.delta };
            for heir in heirs {
                let kept = if heir == node.me() {
                    let served = replica::apply(node, hint.bucket, &hint.key, &request, true);
                    if let ReplicaReply::Refused(refusal) = served.reply {
                        tracing::debug!(%refusal, "a hint stays: this node, which is a home now, refuses it");
                        return Ok(());
                    }
                    served.after
                } else {
                    Some(node.store.keep_hint(heir, bytes.clone())?)
                };
                if let Some(kept) = kept {
                    node.store.after(kept).await?;
                }
            }
            node.store.remove_hints(target, [seq])?;
        }
        tokio::task::yield_now().await;
    }
}

async fn drop_expired(node: &Node, target: NodeId) -> Result<(), StoreError> {
    let mut after = 0;
    loop {
        let page = node.store.hints(target, after, PAGE)?;
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = *last;
        let now_ms = node.clock.now_ms();
        for (seq, bytes) in page {
            let is_over = |hint: Hint| hint.is_expired(now_ms, age_ms_max(node), node.options);
            if postcard::from_bytes(&bytes).is_ok_and(is_over) {
                node.store.remove_hints(target, [seq])?;
                node.metrics.hints_dropped(Dropped::Expired, 1);
            }
        }
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_protocol::{BucketId, Siblings};
    use quorate_ring::RingEpoch;

    use super::*;
    use crate::tests::{N1, TestCluster};

    const GONE: NodeId = NodeId(9);

    async fn keep(node: &Node, kept_ms: u64, only_copy: bool) {
        let key = Bytes::from_static(b"k");
        let hint = Hint { bucket: BucketId(0), key, delta: Siblings::empty(), epoch: RingEpoch(1), kept_ms, only_copy };
        let bytes = Bytes::from(postcard::to_stdvec(&hint).expect("encodes"));
        node.store.put_hint(GONE, bytes).expect("taken").await.expect("synced");
    }

    #[tokio::test]
    async fn hints_for_a_node_that_left_are_shown_and_expire_unless_they_may_be_the_only_copy() {
        let n1 = TestCluster::of(1, &[]).await.start(N1);
        keep(&n1.node, 0, false).await;
        keep(&n1.node, 0, true).await;
        keep(&n1.node, n1.node.clock.wall_ms(), false).await;
        let shown = |count| departed(&n1.node).map(|(node, hints)| (node, hints.count)).eq([(GONE, count)]);
        assert!(shown(3));
        drop_expired(&n1.node, GONE).await.expect("removed");
        // The store works in order: once this one is there, what was removed is gone.
        keep(&n1.node, 0, true).await;
        assert!(shown(3), "one left, one came");
        assert!(n1.node.render_metrics().contains("quorate_hints_pending{peer=\"n9\"} 3"));
        assert!(n1.node.render_metrics().contains("quorate_hints_dropped_total{reason=\"expired\"} 1"));
    }
}
