//! A stalled node holds up no request. Every time-out here is longer than the test's patience, so only hedging helps.

use quorate_client::{AttemptOptions, Client, Level};
use quorate_lab::cluster::ClusterSpec;

use crate::support::cluster::{N1, N2, N3, TestCluster, spec, unnoticed};
use crate::support::wait::PATIENCE;

#[tokio::test]
async fn a_client_leaves_a_paused_node_at_every_level_and_counts_once() {
    let mut cluster = TestCluster::start(ClusterSpec { settings: vec![unnoticed()], ..spec(3) }).await;
    let never = AttemptOptions { silence_micros: 1 << 40, ..AttemptOptions::default() };
    let mut clients = Vec::new();
    for _ in 0..5 {
        let kv = cluster.connect(Client::builder().deadline(PATIENCE).attempts(never).hedging(true)).await;
        // Connects to each node, and fills the budget.
        for node in [N1, N2, N3].repeat(50) {
            kv.bucket("default").via(node).get("k").await.expect("all are up");
            kv.get("k").await.expect("all are up");
        }
        clients.push(kv);
    }
    cluster.stop(N2).await;
    for number in 0..30 {
        for (kv, level) in clients.iter().zip([Level::One, Level::Quorum, Level::Linearizable]) {
            kv.put(format!("{level}:{number}"), "v").at_level(level).await.unwrap_or_else(|error| panic!("{error}"));
        }
        let read = clients[3].get(format!("quorum:{number}")).await.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(read.siblings().len(), 1);
        let counted = clients[4].incr(format!("n:{number}"), 1).await.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(counted, 1);
    }
}
