//! Nodes that join, leave and are replaced while the cluster is in use.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Client, Level};
use quorate_lab::bench::{ClientTarget, History, Ledger, Pace, Plan, Sharing, load, run as measure};
use quorate_lab::cluster::{BucketSpec, ClusterSpec};
use quorate_lab::workload::{Distribution, Mix, Workload};
use quorate_ring::NodeId;
use tokio::sync::watch;

use crate::support::cli::run;
use crate::support::cluster::{N1, N2, N3, TestCluster, spec};
use crate::support::turns::heavy_turn;
use crate::support::wait::{eventually, seen};

const KEYS: u64 = 12;
const WORKERS: u16 = 6;
const REPLICAS: u8 = 3;

/// Works on a bucket until it is told to stop, and then reads every key many times. Each operation must succeed, within
/// the client's patience, and is written into the file.
async fn work(client: Client, (bucket, level, mix): (&str, Level, &str), file: PathBuf, stop: watch::Receiver<bool>) {
    let history = Arc::new(History::create(&file).expect("a new file"));
    history.header(0, &[level.into()], &client.topology().cluster);
    let targets = || (0..WORKERS).map(|_| ClientTarget::new(client.bucket(bucket), level.into())).collect();
    let ledger = Arc::new(Ledger::new(0, KEYS, WORKERS, 2 * WORKERS));
    let plan = |seed, mix| Plan {
        workload: Workload { seed, keys: KEYS, distribution: Distribution::Uniform, mix, value_bytes: 64 },
        level: level.into(),
        sharing: Sharing::Shared,
        pace: Pace::Open { rate: 200.0 },
        warm_up: Duration::ZERO,
        duration: Duration::from_secs(1),
    };
    let mix: Mix = mix.parse().expect("a mix");
    load(&plan(0, mix), REPLICAS, targets(), &ledger, Some(&history)).await.expect("all nodes run");
    for round in 1.. {
        let is_last = *stop.borrow();
        let plan = plan(round, if is_last { Mix::READS } else { mix });
        let report = measure(&plan, REPLICAS, targets(), &ledger, Some(&history)).await;
        let failed: u64 = report.operations.iter().map(|(_, tally)| tally.failed()).sum();
        assert_eq!((failed, report.verdict.violations), (0, 0), "second {round} at {level}: {report:?}");
        if is_last {
            break;
        }
    }
    Arc::into_inner(history).expect("the work is over").finish().expect("written");
}

/// Once the list of nodes was fixed for ever: whoever lost a disk had to copy all data to a new cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_renewed_node_by_node_while_it_is_in_use() {
    let _turn = heavy_turn().await;
    let buckets = vec![BucketSpec::new("orders")];
    let mut cluster = TestCluster::start(ClusterSpec { partitions: Some(32), buckets, ..spec(3) }).await;
    let (stop, stopped) = watch::channel(false);
    let loads = [("default", Level::Quorum, "50r50w"), ("orders", Level::Linearizable, "40r40w20c")];
    let mut working = Vec::new();
    for load in loads {
        let file = cluster.dir().join(format!("{}.jsonl", load.0));
        working.push((file.clone(), tokio::spawn(work(cluster.client().await, load, file, stopped.clone()))));
    }
    cluster.cli(&["node", "remove", "n1", "--yes"]).await.exits(2).says("add a node first");
    for new in [4, 5].map(NodeId) {
        cluster.join(new).await.unwrap_or_else(|error| panic!("{error}"));
    }
    // Fast nodes would otherwise end their moves before n2 dies.
    cluster.cli(&["node", "pause"]).await.exits(0);
    cluster.join(NodeId(6)).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.kill(N2).expect("it ran");
    cluster.cli(&["node", "list"]).await.exits(0).says("partitions are on their way");
    cluster.cli(&["node", "resume"]).await.exits(0);
    cluster.cli(&["node", "replace", "n2", "--with", "n7", "--yes"]).await.exits(2).says("n7 has not joined");
    cluster.cli(&["node", "replace", "n2", "--with", "n2", "--yes"]).await.exits(2).says("its own place");
    cluster.join(NodeId(7)).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.cli(&["node", "replace", "n2", "--with", "n7", "--yes"]).await.exits(0).says("all keys have moved");
    cluster.retire(N2).await.unwrap_or_else(|error| panic!("{error}"));
    for old in [N1, N3, NodeId(4)] {
        cluster.cli(&["node", "remove", &old.to_string(), "--yes"]).await.exits(0).says("all keys have moved");
        cluster.retire(old).await.unwrap_or_else(|error| panic!("{error}"));
    }
    assert!(cluster.nodes().map(|node| node.id()).eq([5, 6, 7].map(NodeId)));
    stop.send(true).expect("it still works");
    for (file, working) in working {
        working.await.expect("nothing failed meanwhile");
        let checked = run(&["check", file.to_str().expect("a path in UTF-8"), "--output", "json"]).await.exits(0);
        assert!(checked.json()["operations"].as_u64() > Some(500), "{checked}");
    }
}

/// Once the record of a deleted key stayed for ever if a former home had written the key.
#[tokio::test]
async fn records_of_deleted_keys_go_although_the_node_that_wrote_them_was_replaced() {
    let settings = vec!["peer.compare_every=1s".to_owned()];
    let mut cluster = TestCluster::start(ClusterSpec { partitions: Some(32), settings, ..spec(3) }).await;
    let keys = ["cart", "order", "session"];
    let bucket = cluster.client().await.default_bucket().via(N2);
    for key in keys {
        bucket.put(key, "v").at_level(Level::All).await.expect("all nodes run");
    }
    cluster.kill(N2).expect("it ran");
    cluster.join(NodeId(4)).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.cli(&["node", "replace", "n2", "--with", "n4", "--yes"]).await.exits(0).says("all keys have moved");
    cluster.retire(N2).await.unwrap_or_else(|error| panic!("{error}"));
    for key in keys {
        cluster.cli(&["del", key, "--level", "all"]).await.exits(0);
    }
    for node in [N1, N3, NodeId(4)] {
        eventually("the records have gone", async || {
            let purged = cluster.metrics(node).await.sum("quorate_keys_purged_total");
            seen(purged >= 3.0, purged)
        })
        .await;
    }
    for key in keys {
        cluster.cli(&["get", key, "--level", "all"]).await.exits(3);
    }
}

/// Once whoever had lost two of three nodes for good had lost the third one with them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_left_serves_again_when_an_operator_accepts_what_is_lost() {
    let mut cluster = TestCluster::start(ClusterSpec { partitions: Some(32), ..spec(3) }).await;
    let name = cluster.id().to_owned();
    cluster.cli(&["put", "cart", "milk", "--level", "all"]).await.exits(0);
    cluster.cli(&["incr", "orders", "5"]).await.exits(0);
    let recover = ["node", "recover", "--accept-data-loss", "--confirm", &name];
    cluster.cli(&recover).await.exits(2).says("most copies of all keys are left");
    let of_two = [&recover[..], &["--lost", "n1", "--lost", "n2"]].concat();
    cluster.cli(&of_two).await.exits(2).says("n1 answers");
    for node in [N1, N2, N3] {
        cluster.kill(node).expect("it ran");
    }
    cluster.start_again(N3).unwrap_or_else(|error| panic!("{error}"));
    eventually("n3 waits for the others", async || {
        let refusal = cluster.status(N3).await.map_err(|error| error.to_string())?.refusal;
        seen(refusal.is_some(), refusal)
    })
    .await;
    cluster.cli(&["node", "recover", "--accept-data-loss", "--confirm", "another"]).await.exits(2).says("is called");
    cluster.cli(&recover).await.exits(0).says("of 32 of 32 partitions no majority is left");
    assert_eq!(cluster.cli(&["get", "cart", "--level", "quorum"]).await.exits(0).text(), "milk");
    assert_eq!(cluster.cli(&["incr", "orders", "2"]).await.exits(0).text(), "7\n");
    // Together they are a majority of the old homes, and once served their old values.
    for node in [N1, N2] {
        cluster.start_again(node).unwrap_or_else(|error| panic!("{error}"));
    }
    eventually("n1 and n2 are told that they were given up", async || {
        let logs = [N1, N2].map(|node| cluster.log(node));
        seen(logs.iter().all(|log| log.contains("quarantined") && log.contains("is no member any more")), logs)
    })
    .await;
    assert!(cluster.direct(N1).await.get("orders", Level::Linearizable).await.is_err());
    cluster.kill(N2).expect("it ran");
    for (lost, new) in [(N1, 4), (N2, 5)] {
        cluster.retire(lost).await.unwrap_or_else(|error| panic!("{error}"));
        cluster.join(NodeId(new)).await.unwrap_or_else(|error| panic!("{error}"));
    }
    eventually("the new nodes hold copies", async || {
        let read = cluster.cli(&["get", "cart", "--level", "r3w1", "--output", "json"]).await;
        seen(read.text().contains("milk"), read.text())
    })
    .await;
    assert_eq!(cluster.cli(&["incr", "orders"]).await.exits(0).text(), "8\n");
}

#[tokio::test]
async fn a_member_is_drained_weighed_and_moved_to_another_zone() {
    let mut cluster = TestCluster::start(ClusterSpec { partitions: Some(64), ..spec(4) }).await;
    cluster.cli(&["put", "cart", "milk"]).await.exits(0);
    let held = async || {
        let list = cluster.cli(&["node", "list", "--output", "json"]).await.exits(0).json();
        let nodes = list["nodes"].as_array().expect("a list").iter();
        nodes.map(|node| node["partitions"].as_u64().expect("a number")).collect::<Vec<u64>>()
    };
    let began = held().await;
    cluster.cli(&["node", "set", "n4", "--weight", "20", "--yes"]).await.exits(0);
    assert!(held().await[3] < began[3] / 2, "{began:?} {:?}", held().await);
    cluster.cli(&["node", "drain", "n4", "--yes"]).await.exits(0);
    assert_eq!(held().await, [64, 64, 64, 0]);
    cluster.cli(&["status", "--node", "n4"]).await.exits(0);
    let through_n4 = ["get", "cart", "--cluster", cluster.address(NodeId(4))];
    assert_eq!(cluster.cli(&through_n4).await.exits(0).text(), "milk");
    cluster.cli(&["node", "drain", "n1", "--yes"]).await.exits(2).says("3 copies of each key");
    // Three wrong addresses once stopped a healthy cluster for good.
    let elsewhere = ["node", "set", "n4", "--yes", "--address"];
    for address in ["127.0.0.1:1", cluster.address(N1)] {
        cluster.cli(&[&elsewhere[..], &[address]].concat()).await.exits(2).says("start it there first");
    }
    cluster.cli(&[&elsewhere[..], &[cluster.address(NodeId(4))]].concat()).await.exits(0);
    cluster.cli(&["node", "pause"]).await.exits(0);
    cluster.cli(&["node", "keep", "n4", "--yes"]).await.exits(6).says("`quorate node resume`");
    assert_eq!(held().await[3], 0);
    cluster.cli(&["node", "resume"]).await.exits(0);
    // One copy of each key in a zone of its own.
    cluster.cli(&["node", "set", "n4", "--weight", "100", "--zone", "b", "--yes"]).await.exits(0);
    assert_eq!(held().await[3], 64);
    cluster.cli(&["node", "remove", "n4", "--yes"]).await.exits(0);
    // Nobody waits for a node that was removed by another program.
    cluster.restart(N1).await.unwrap_or_else(|error| panic!("{error}"));
    assert!(cluster.nodes().map(|node| node.id()).eq([N1, N2, N3]));
    assert_eq!(cluster.cli(&["get", "cart"]).await.exits(0).text(), "milk");
}

#[tokio::test]
async fn a_change_is_aborted_half_way() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let bucket = cluster.client().await.default_bucket();
    assert!(bucket.write_many((0..200).map(|key| (key.to_string(), "v"))).await.iter().all(Result::is_ok));
    let list = ["node", "list", "--output", "json"];
    let before = cluster.cli(&list).await.exits(0).json();
    // So few keys would move in one step otherwise.
    cluster.cli(&["node", "rate", "16KiB"]).await.exits(0);
    cluster.join(NodeId(4)).await.unwrap_or_else(|error| panic!("{error}"));
    eventually("some partitions have moved", async || {
        let said = cluster.cli(&["status"]).await.exits(0).stderr;
        seen(said.contains("have moved; about"), said)
    })
    .await;
    cluster.cli(&["node", "pause"]).await.exits(0);
    cluster.cli(&["node", "rate", "32MiB"]).await.exits(0);
    cluster.cli(&["node", "move-zone", "n1", "b", "--yes", "--no-wait"]).await.exits(0).says("every level stays");
    assert_eq!(cluster.cli(&list).await.exits(0).json()["nodes"][0]["zone"], "b");
    cluster.cli(&["node", "abort", "--yes"]).await.exits(0).says("n4 leaves").says("all keys have moved");
    assert_eq!(cluster.cli(&list).await.exits(0).json()["nodes"], before["nodes"]);
    assert_eq!(cluster.cli(&["count"]).await.exits(0).text(), "200\n");
    eventually("the change has ended", async || {
        let said = cluster.cli(&["node", "abort"]).await.exits(2).stderr;
        seen(said.contains("no change of members is under way"), said)
    })
    .await;
}

#[tokio::test]
async fn a_plan_says_what_moves_what_is_at_risk_and_what_is_lost() {
    let mut cluster = TestCluster::start(ClusterSpec { partitions: Some(8), ..spec(4) }).await;
    cluster.cli(&["sync"]).await.exits(0);
    let plan = cluster.cli(&["node", "remove", "n2"]).await.exits(2).says("nothing was changed");
    plan.says("MiB in roughly").says("takes").says("every level stays available").says("only `all` fails");
    cluster.kill(N2).expect("it ran");
    let plan = cluster.cli(&["node", "replace", "n2", "--with", "n4"]).await.exits(2);
    plan.says("without n2, `all` fails in").says("lose their majority").says("none is older than");
}

#[tokio::test]
async fn the_plan_of_a_join_is_shown_and_changes_nothing() {
    let cluster = TestCluster::start(ClusterSpec { partitions: Some(16), ..spec(3) }).await;
    let (file, data) = (cluster.dir().join("new.toml"), cluster.dir().join("new"));
    let plan = async |node: &str, address: &str| {
        let member = format!("[[cluster.node]]\nid = {node:?}\naddress = {address:?}");
        let config =
            format!("[cluster]\nid = {:?}\n{member}\n[node]\nid = {node:?}\ndata_dir = {data:?}", cluster.id());
        std::fs::write(&file, config).expect("a new file");
        run(&["server", "--config", &file.to_string_lossy(), "--init", "--join", cluster.address(N1), "--plan"]).await
    };
    let ran = plan("n4", "127.0.0.1:9").await.exits(0);
    for line in ["n4 joins at 127.0.0.1:9", "n4 takes 12", "every level stays available"] {
        assert!(ran.text().contains(line), "{ran}");
    }
    assert_eq!(plan("n2", cluster.address(N2)).await.exits(0).text(), "n2 is a member already\n");
    plan("n2", "127.0.0.1:9").await.exits(2).says("give a new node another id");
    assert!(!cluster.cli(&["node", "list"]).await.exits(0).text().contains("n4") && !data.exists());
}
