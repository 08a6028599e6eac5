//! A new node serves once a majority of the other members vouch for it.

use quorate_node::service;
use quorate_node::service::scan::held::Wanted;
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::api::range::Range;
use quorate_protocol::membership::incarnation::{IncarnationId, Position, Since};
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, Level};
use quorate_ring::{NodeId, PartitionId, RingEpoch};
use quorate_rpc::hello::Standing;
use quorate_rpc::kv::ScanRequest;

use super::{N1, N2, N3, TestCluster, TestNode, envelope, put, read};
use crate::membership::identity;
use crate::wire::{RangeRequest, ReplicaCall};

fn not_vouched() -> Failure {
    Failure::refused(Reason::Refused { refusal: Refusal::NotVouched })
}

fn begin(node: &TestNode) {
    node.server.spawn(identity::wait);
}

async fn until_serving(node: &TestNode) {
    super::eventually("the node serves", || node.server.node.identity.refusal().is_none()).await;
}

#[tokio::test]
async fn a_new_node_serves_no_client_and_is_no_replica() {
    let mut cluster = TestCluster::of(3, &[]).await;
    let n1 = cluster.start_new(N1);
    begin(&n1);
    let failure = service::write(&n1.server.node, put("k", "v", Level::One)).await.expect_err("it is new");
    assert_eq!((&failure, failure.outcome, failure.reason.is_retryable()), (&not_vouched(), Outcome::NotApplied, true));
    assert_eq!(service::forwarded(&n1.server.node, put("k", "v", Level::Any)).await.err(), Some(not_vouched()));
    assert_eq!(service::read(&n1.server.node, read("k", Level::One)).await.err(), Some(not_vouched()));
    let (bucket, partition) = (BucketId(0), PartitionId(0));
    let range = Range::default();
    let scan = ScanRequest {
        further_partitions: 0,
        finishes: false,
        bucket,
        range: range.clone(),
        partition: None,
        with_values: false,
        keys_max: 1,
        level: Some(Level::One),
        micros_left: 1_000_000,
        shows_newest: false,
    };
    assert_eq!(service::scan(&n1.server.node, scan).await.err(), Some(not_vouched()));

    let call =
        ReplicaCall { bucket, key: "k".into(), micros_left: 1_000_000, request: ReplicaRequest::Read { strict: None } };
    let refused = ReplicaReply::Refused(Refusal::NotVouched);
    assert_eq!(super::serve_one(&n1.server, &call, false).await, refused);
    assert_eq!(super::serve_one(&n1.server, &call, true).await, refused, "nor does it take hints");
    let epoch = RingEpoch(1);
    let request = RangeRequest {
        epoch,
        bucket,
        partitions: vec![partition],
        range,
        wanted: Wanted::Outlines,
        keys_max: 1,
        bytes_max: None,
    };
    assert_eq!(quorate_node::service::scan::held(&n1.server.node, request).await, Err(Refusal::NotVouched));
    let status = n1.client().await.status(envelope()).await.expect("it says how it is all the same");
    assert_eq!(status.refusal, Some(Refusal::NotVouched));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_serves_when_its_nodes_have_met() {
    let mut cluster = TestCluster::of(3, &[]).await;
    let nodes = [N1, N2, N3].map(|node| cluster.start_new(node));
    for node in &nodes {
        begin(node);
        node.connect();
    }
    for node in &nodes {
        until_serving(node).await;
    }
    // A connection may be made anew while the nodes meet.
    loop {
        nodes[0].until_up(N2).await;
        nodes[0].until_up(N3).await;
        match service::write(&nodes[0].server.node, put("k", "v", Level::All)).await {
            Err(Failure { reason: Reason::Unreachable { .. }, .. }) => {}
            written => break drop(written.expect("all serve")),
        }
    }
}

/// Both of a node's two peers must accept its data directory. If one were enough, one peer could accept a first
/// directory and the other a second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_peer_of_two_is_no_majority() {
    let mut cluster = TestCluster::of(3, &["peer.connect_timeout=100ms"]).await;
    let (n1, n2) = (cluster.start_new(N1), cluster.start_new(N2));
    begin(&n1);
    n1.connect();
    n1.until_up(N2).await;
    assert_eq!(n1.server.node.identity.refusal(), Some(Refusal::NotVouched));
    let n3 = cluster.start_new(N3);
    until_serving(&n1).await;
    assert_eq!(n2.server.node.identity.refusal(), Some(Refusal::NotVouched), "it has asked nobody");
    drop(n3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_a_cluster_of_five_one_may_be_missing() {
    let mut cluster = TestCluster::of(5, &[]).await;
    let nodes = [1, 2, 3, 4].map(|number| cluster.start_new(NodeId(number)));
    for node in &nodes {
        begin(node);
        node.connect();
    }
    for node in &nodes {
        until_serving(node).await;
    }
}

/// The second directory under the name of n1 meets n2, which never met the first, and n3, which did.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_directory_under_one_name_never_serves() {
    let mut cluster = TestCluster::of(3, &[]).await;
    let (n2, n3) = (cluster.start_new(N2), cluster.start_new(N3));
    let first = Standing { run: IncarnationId(1), since: Since::Same, position: Position(1) };
    assert_eq!(crate::membership::handshake::accept(&n3.server, N1, None, first).await, Ok(true));
    let n1 = cluster.start_new(N1);
    begin(&n1);
    n1.connect();
    super::eventually("n3 refuses it", || n1.server.node.identity.refusal() == Some(Refusal::Quarantined)).await;
    n1.until_up(N2).await;
    assert_eq!(n1.server.node.identity.refusal(), Some(Refusal::Quarantined), "whoever else welcomes it");
    drop(n2);
}

#[tokio::test]
async fn a_cluster_of_one_serves_at_once() {
    let mut cluster = TestCluster::of(1, &[]).await;
    let n1 = cluster.start_new(N1);
    begin(&n1);
    service::write(&n1.server.node, put("k", "v", Level::One)).await.expect("there is nobody to ask");
}
