//! Comparing what does not fit into one message, which the simulator's few small keys always do.

use bytes::Bytes;
use quorate_node::repair::sync::{build_trees, with};
use quorate_protocol::replica::ReplicaRequest;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Actor, Context, Dot, KeyEpoch, Siblings, Version};

use super::*;

/// Gives a node alone some writes that have not seen each other. Another node then takes them in one comparison.
async fn is_taken(writes: impl Iterator<Item = (String, Bytes)>) {
    let mut cluster = TestCluster::of(2, &[]).await;
    let nodes = [cluster.start(N1), cluster.start(N2)];
    let mut keys = Vec::new();
    for (epoch, (key, value)) in (1..).map(KeyEpoch).zip(writes) {
        let version = Version { body: Body::Value(value), hlc: Hlc(1), op: None, is_blind: false };
        let delta = Siblings::delta(Context::empty(), Dot { actor: Actor::Node { node: N3, epoch }, n: 1 }, version);
        let request = ReplicaRequest::Replicate { strict: None, delta };
        let call = ReplicaCall { bucket: BucketId(0), key: key.clone().into(), micros_left: 0, request };
        assert_eq!(serve_one(&nodes[0].server, &call, true).await, ReplicaReply::Stored);
        keys.push(key);
    }
    for node in &nodes {
        build_trees(&node.server.node).await;
    }
    nodes[1].connect();
    nodes[1].until_up(N1).await;
    assert!(with(&nodes[1].server.node, N1).await, "nothing is left out");
    keys.dedup();
    for key in keys {
        let held = |at: usize| {
            quorate_node::replica::serve(
                &nodes[at].server.node,
                &nodes[at].server.node.locate(BucketId(0), key.as_bytes()),
                &ReplicaRequest::Read { strict: None },
                true,
            )
        };
        assert!(held(0).reply == held(1).reply, "{key} differs");
    }
}

#[tokio::test]
async fn many_keys_of_one_partition_are_taken_page_by_page() {
    is_taken((0..300).map(|number| (format!("{{tag}}{number}"), "v".into()))).await;
}

/// Such a key once held up every move of its partition, and `quorate sync`, for ever.
#[tokio::test(flavor = "multi_thread")]
async fn siblings_that_no_message_carries_are_taken() {
    is_taken(std::iter::repeat_n(("k".to_owned(), vec![7; 1 << 20].into()), 36)).await;
}
