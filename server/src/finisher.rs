//! Finishing what dead coordinators left undecided: which keys, and when, is decided in [`quorate_node::undecided`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream;
use quorate_node::undecided::{self, FINISH_MICROS};
use quorate_node::{Request, StorageKey};
use quorate_protocol::Tick;
use quorate_protocol::bucket::BucketProperties;
use quorate_ring::PartitionId;
use tokio::time::sleep;

use crate::coordinator::{self, Key};
use crate::node::Node;
use crate::store::{PageLimit, ScanRange};

/// How often to look.
const EVERY: Duration = Duration::from_millis(500);

/// Most keys finished at a time.
pub(crate) const AT_ONCE_MAX: usize = 16;

/// Records looked at in one step of the walk, and the rest between two steps: a few thousand a second.
const PAGE: PageLimit = PageLimit { count: 64, bytes: 1 << 20 };
const REST: Duration = Duration::from_millis(10);

/// Begins to finish keys, until the node stops.
pub(crate) fn start(node: &Arc<Node>) {
    tokio::spawn(keep_finishing(Arc::clone(node)));
    tokio::spawn(keep_walking(Arc::clone(node)));
}

async fn keep_finishing(node: Arc<Node>) {
    while rests(&node, EVERY).await {
        if node.refusal().is_none() {
            finish_due(&node, node.clock.tick()).await;
        }
    }
}

/// Finishes the keys that have waited for long enough at `now`.
pub(crate) async fn finish_due(node: &Arc<Node>, now: Tick) {
    let due = node.undecided.lock().due(now, |key| rank(node, key));
    stream::iter(due).for_each_concurrent(AT_ONCE_MAX, |key| finish(node, key)).await;
}

/// False when the node stops.
async fn rests(node: &Node, rest: Duration) -> bool {
    tokio::select! {
        () = sleep(rest) => true,
        () = node.stopping.cancelled() => false,
    }
}

/// This node's place on a key's preference list.
fn rank(node: &Node, key: &StorageKey) -> Option<usize> {
    let homes = node.placement.place(&*node.placement.bucket(key.bucket())?, key.key()).homes;
    Some(undecided::rank(&homes, node.me()))
}

async fn finish(node: &Arc<Node>, key: StorageKey) {
    let Some(bucket) = node.placement.bucket(key.bucket()) else { return };
    let id = bucket.id;
    let key = Key::new(node, bucket, Bytes::copy_from_slice(key.key()));
    match coordinator::state(node, Request::look(key, node.clock.tick().after(FINISH_MICROS))).await {
        Ok(_) => {
            node.metrics.lin_finished.inc();
            tracing::debug!(bucket = %id, "undecided key finished");
        }
        // It stays noted, and is tried again.
        Err(failure) => tracing::debug!(bucket = %id, reason = %failure.reason, "undecided key not finished"),
    }
}

async fn keep_walking(node: Arc<Node>) {
    loop {
        if !walk(&node).await {
            return;
        }
        while !node.undecided.lock().take_overflow() {
            if !rests(&node, EVERY).await {
                return;
            }
        }
    }
}

/// Looks at every record; false when the node stops.
pub(crate) async fn walk(node: &Arc<Node>) -> bool {
    for bucket in node.placement.buckets() {
        for partition in node.placement.partitions() {
            if !walk_part(node, &bucket, partition).await {
                return false;
            }
        }
    }
    true
}

async fn walk_part(node: &Arc<Node>, bucket: &BucketProperties, partition: PartitionId) -> bool {
    let mut after: Option<Bytes> = None;
    loop {
        let range = ScanRange { partition, bucket: bucket.id, after: after.as_deref() };
        let page = match node.store.scan_records(&range, PAGE) {
            Ok(page) => page,
            Err(error) => {
                tracing::error!(%error, "records could not be walked over");
                return rests(node, EVERY).await;
            }
        };
        let now = node.clock.tick();
        for (key, record) in &page.entries {
            let key = StorageKey::new(partition, bucket.id, key);
            node.undecided.lock().found(&key, record, node.store.held(&key), now);
        }
        after = page.entries.last().map(|(key, _)| key.clone());
        if !page.entries.is_empty() && !rests(node, REST).await {
            return false;
        }
        if !page.more {
            return true;
        }
    }
}
