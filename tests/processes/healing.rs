//! What operators see of a node that has missed writes.

use quorate_client::Level;
use quorate_lab::cluster::ClusterSpec;

use crate::support::cluster::{N1, N2, N3, TestCluster, spec};
use crate::support::wait::{PATIENCE, eventually, seen};

#[tokio::test]
async fn status_and_metrics_follow_a_node_whose_hints_ran_out() {
    let settings = ["hints.per_peer_max=1", "hints.replay_batch=1"].map(str::to_owned).to_vec();
    let mut cluster = TestCluster::start(ClusterSpec { settings, partitions: Some(4), ..spec(3) }).await;
    cluster.cli(&["sync"]).await.exits(0);
    cluster.kill(N3).expect("it ran");
    cluster.wait_until_noticed_dead(N3).await.unwrap_or_else(|error| panic!("{error}"));
    let bucket = cluster.client().await.default_bucket();
    for key in 0..10 {
        bucket.put(format!("{{one}}{key}"), "v").await.expect("a majority is there");
    }
    bucket.delete("{one}0").await.expect("a majority is there");
    eventually("hints have run out", async || {
        let said = cluster.cli(&["status"]).await.exits(0).stderr;
        seen(said.contains("hints for n3 ran out"), said)
    })
    .await;
    let table = cluster.cli(&["status", "--partitions", "--node", "n1"]).await.exits(0);
    assert_eq!(table.text().lines().filter(|line| line.ends_with(" 1  n3")).count(), 1, "{table}");
    assert_eq!(cluster.metrics(N1).await.sum("quorate_keys_deleted_waiting{peer=\"n3\"}"), 1.0);
    let all = cluster.cli(&["status", "--partitions", "--output", "json"]).await.json();
    let copies = all["nodes"].as_array().expect("a list").iter().filter_map(|node| node["partitions"].as_array());
    let hinted: Vec<_> = copies.flatten().filter(|copy| copy["hints"] == 1 && copy["hint_ms"].is_u64()).collect();
    assert!(!hinted.is_empty() && hinted.iter().all(|copy| copy["records_deleted"] == 1), "{all}");

    cluster.restart(N3).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.cli(&["repair"]).await.exits(0).says("n3 has everything");
    let status = cluster.cli(&["status"]).await.exits(0);
    assert!(!status.stderr.contains("ran out"), "{status}");
    let told = cluster.cli(&["status", "--partitions", "--node", "n3", "--output", "json"]).await.exits(0).json();
    let partitions = told["nodes"][0]["partitions"].as_array().expect("a list");
    assert!(partitions.iter().all(|partition| partition["compared_ms"].is_u64()), "{told}");
    assert_eq!(partitions.iter().filter(|partition| partition["pulled"].as_u64() >= Some(7)).count(), 1, "{told}");
    assert!(cluster.metrics(N3).await.sum("quorate_partition_pulled_bytes") > 0.0);
}

/// A node learns in memory that a linearizable write was chosen. After a kill, `sync` once said that each node had
/// everything, while reads at `one` lacked those writes for seconds.
#[tokio::test]
async fn after_a_restart_and_a_sync_each_node_shows_the_last_linearizable_writes() {
    let mut cluster = TestCluster::start(ClusterSpec { partitions: Some(4), ..spec(3) }).await;
    let (keys, client) = (Vec::from_iter((0..8).map(|key| format!("k{key}"))), cluster.client().await);
    for value in ["old", "new"] {
        for key in &keys {
            client.put(key, value).at_level(Level::Linearizable).deadline(PATIENCE).await.expect("all nodes are up");
        }
    }
    for node in [N1, N2, N3] {
        cluster.kill(node).expect("it ran");
    }
    for node in [N1, N2, N3] {
        cluster.restart(node).await.unwrap_or_else(|error| panic!("{error}"));
    }
    cluster.cli(&["sync"]).await.exits(0).says("n3 has everything");
    let bucket = cluster.client().await.default_bucket();
    for (node, key) in [N1, N2, N3].into_iter().flat_map(|node| keys.iter().map(move |key| (node, key))) {
        let read = bucket.clone().via(node).get(key).at_level(Level::One).await.expect("the node is up");
        assert_eq!(Vec::from_iter(read.values()), ["new"], "{key} at {node}");
    }
}
