//! Counts from the counters of Merkle trees, and scans of equal partitions: when they read keys, and when they do not.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::repair::sync::build_trees;
use quorate_node::service;
use quorate_protocol::KeyRecord;
use quorate_protocol::api::range::Range;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Actor, BucketName, Context, Dot, KeyEpoch, Siblings, Version};
use quorate_rpc::kv::{CountReply, ScanRequest};

use super::*;
use crate::store::Durability;

const KEYS: u64 = 600;

fn version(epoch: u64, body: Body) -> Siblings {
    let dot = Dot { actor: Actor::Node { node: N3, epoch: KeyEpoch(epoch) }, n: 1 };
    Siblings::delta(Context::empty(), dot, Version { body, hlc: Hlc(epoch), op: None, is_blind: false })
}

async fn store(node: &TestNode, key: &str, versions: Siblings) {
    let key = node.server.node.locate(BucketId(0), key.as_bytes());
    let change = |record: &mut KeyRecord| record.eventual = versions;
    node.server.store.update(&key, Durability::Synced, change).expect("open").1.await.expect("synced");
}

/// Two replicas that hold the same keys. Neither repairs anything by itself.
async fn equal_replicas() -> (TestCluster, [TestNode; 2]) {
    let mut cluster = TestCluster::of(2, &["coordination.hedge_after=1s"]).await;
    let nodes = [cluster.start(N1), cluster.start(N2)];
    for node in &nodes {
        let names = Vec::from_iter((0..KEYS).map(|number| format!("key:{number:03}")));
        futures::future::join_all(names.iter().map(|key| store(node, key, version(1, Body::Value("v".into()))))).await;
        build_trees(&node.server.node).await;
    }
    nodes[0].connect();
    nodes[0].until_up(N2).await;
    (cluster, nodes)
}

fn request(shows_newest: bool) -> ScanRequest {
    ScanRequest {
        bucket: BucketId(0),
        range: Range::default(),
        partition: None,
        further_partitions: 0,
        with_values: false,
        keys_max: 50,
        level: Some(Level::Quorum),
        finishes: false,
        micros_left: 20_000_000,
        shows_newest,
    }
}

/// The number of keys, and whether any was read for it.
async fn counted(node: &TestNode, shows_newest: bool) -> (u64, bool) {
    let CountReply { keys, left, keys_read } =
        service::count(&node.server.node, request(shows_newest)).await.expect("counted");
    assert!(left.is_empty() && keys_read < KEYS / 10, "{keys_read} keys were read, and {left:?} are left");
    (keys, keys_read > 0)
}

async fn scanned(server: &Arc<Server>) -> Vec<Bytes> {
    let (mut request, mut keys) = (request(false), Vec::new());
    loop {
        let page = service::scan(&server.node, request.clone()).await.expect("a page");
        keys.extend(page.keys.into_iter().map(|it| it.key));
        let Some(last) = page.next else { return keys };
        request.range.resume(last);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_count_reads_only_partitions_that_differ() {
    let (_cluster, [n1, n2]) = equal_replicas().await;
    assert_eq!(counted(&n1, false).await, (KEYS, false));
    store(&n2, "key:000 and more", version(2, Body::Value("v".into()))).await;
    assert_eq!(counted(&n1, false).await, (KEYS + 1, true), "only the peer has the key");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_counters_do_not_count_an_expired_or_hidden_value() {
    let (_cluster, nodes) = equal_replicas().await;
    let expired = version(2, Body::Expiring { value: "new".into(), at_ms: 1 });
    let mut hidden = version(1, Body::Value("old".into())).merged(&expired);
    hidden.expire(2);
    assert!(hidden.is_hidden() && hidden.expires_ms().is_none());
    for node in &nodes {
        store(node, "expired", expired.clone()).await;
        store(node, "hidden", hidden.clone()).await;
    }
    assert_eq!((counted(&nodes[0], false).await.0, counted(&nodes[0], true).await.0), (KEYS + 1, KEYS));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_lists_only_partitions_that_differ() {
    let (_cluster, [n1, n2]) = equal_replicas().await;
    let read_at_peer = || count(&n2, "quorate_records_scanned_total");
    let mut all = scanned(&n1.server).await;
    assert_eq!((all.len() as u64, read_at_peer()), (KEYS, 0));

    store(&n2, "key:300 and more", version(2, Body::Value("v".into()))).await;
    let deleted = version(1, Body::Tombstone);
    let tombstone = Version { body: Body::Tombstone, hlc: Hlc(3), op: None, is_blind: false };
    let dot = Dot { actor: Actor::Node { node: N3, epoch: KeyEpoch(3) }, n: 1 };
    store(&n2, "key:100", Siblings::delta(deleted.context().clone(), dot, tombstone)).await;
    all.insert(301, "key:300 and more".into());
    all.remove(100);
    assert_eq!(scanned(&n1.server).await, all);
    assert!((1..KEYS / 5).contains(&read_at_peer()), "{}", read_at_peer());
}

/// What `DBSIZE` takes for a large bucket: the keys of the partitions on which replicas agree, and how many do not.
async fn estimated(node: &TestNode) -> (u64, usize) {
    let (node, bucket) = (&node.server.node, BucketId(0));
    let partitions = Range::default().partitions(node.layout().partitions());
    let estimate = service::scan::count::estimate(node, bucket, Level::Quorum, partitions).await.expect("it exists");
    (estimate.keys, estimate.left.len())
}

/// `DBSIZE` and `INFO` once took the fullest replica of each partition.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_estimate_does_not_count_keys_that_only_a_lagging_replica_has() {
    let mut cluster = TestCluster::of(3, &["coordination.hedge_after=1s"]).await;
    let nodes = [N1, N2, N3].map(|node| cluster.start(node));
    for node in &nodes {
        store(node, "kept", version(1, Body::Value("v".into()))).await;
        build_trees(&node.server.node).await;
    }
    store(&nodes[0], "deleted elsewhere", version(2, Body::Value("v".into()))).await;
    nodes[0].connect();
    nodes[0].until_up(N2).await;
    nodes[0].until_up(N3).await;
    assert_eq!(estimated(&nodes[0]).await, (1, 0));
    let of_info = quorate_node::admission::quota::estimate_keys(&nodes[0].server.node, BucketName::default_bucket());
    assert_eq!(of_info.await, Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_estimate_leaves_a_partition_to_a_scan_if_no_majority_agrees() {
    let (_cluster, [n1, n2]) = equal_replicas().await;
    store(&n2, "key:000 and more", version(2, Body::Value("v".into()))).await;
    let (keys, left) = estimated(&n1).await;
    assert!(left == 1 && (KEYS - KEYS / 10..=KEYS).contains(&keys), "{keys} keys, and {left} partitions left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_count_of_expiring_keys_reads_none() {
    let (_cluster, nodes) = equal_replicas().await;
    for (key, at_ms, keys) in [("later", u64::MAX / 2, KEYS + 1), ("key:001", 1, KEYS), ("key:002", 2, KEYS - 1)] {
        for node in &nodes {
            store(node, key, version(2, Body::Expiring { value: "v".into(), at_ms })).await;
        }
        assert_eq!(counted(&nodes[0], false).await, (keys, false), "{key}");
    }
}
