//! Buckets that nodes do not have alike, or do not know.

use quorate_protocol::api::failure::{Outcome, Reason};
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, Level};
use quorate_rpc::hello::HelloRefusal;
use quorate_rpc::kv::{PeerTrouble, WriteRequest};

use super::{N1, N2, TestCluster, envelope, eventually, put};

#[tokio::test]
async fn nodes_that_were_founded_with_other_buckets_refuse_each_other() {
    let mut cluster = TestCluster::of(2, &["bucket=[{name = \"carts\"}]"]).await;
    let n1 = cluster.start(N1);
    cluster.settings = vec!["bucket=[{name = \"carts\", level = \"one\"}]".to_owned()];
    let n2 = cluster.start(N2);
    for (node, other) in [(&n1, N2), (&n2, N1)] {
        node.connect();
        let peer = node.server.links.peer(other).expect("a member");
        let refused = PeerTrouble::Refused(HelloRefusal::OtherTopology);
        eventually("the other one has refused", || peer.trouble().as_ref() == Some(&refused)).await;
    }
}

/// After the refusal the client asks another node, which may have heard of the bucket.
#[tokio::test]
async fn a_bucket_that_a_node_has_not_heard_of_is_refused_and_may_be_asked_for_again() {
    let n1 = TestCluster::of(1, &[]).await.start(N1);
    let request = WriteRequest { bucket: BucketId(7), ..put("k", "v", Level::One) };
    let failure = n1.client().await.write(envelope(), request).await.expect("it answers").expect_err("there is none");
    assert_eq!(failure.reason, Reason::Refused { refusal: Refusal::UnknownBucket });
    assert!(failure.reason.is_retryable() && failure.outcome == Outcome::NotApplied);
}
