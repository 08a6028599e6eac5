//! Buckets that are made and changed while the cluster runs.

use std::fs::OpenOptions;
use std::io::Write;

use quorate_client::{Level, ReplicaStatus};
use quorate_lab::cluster::ClusterSpec;
use serde_json::{Value, json};

use crate::support::cluster::{N1, N2, N3, TestCluster, spec};
use crate::support::wait::{eventually, seen};

/// The buckets that a command has printed, by name.
fn named(printed: &Value) -> Vec<&str> {
    let buckets = printed["buckets"].as_array().expect("a list");
    buckets.iter().map(|bucket| bucket["name"].as_str().expect("a name")).collect()
}

/// Once every node had to be started again with another file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_bucket_takes_writes_through_every_node_at_once_and_its_level_can_change() {
    let cluster = TestCluster::start(spec(3)).await;
    let put = ["put", "7", "milk", "--bucket", "carts"];
    cluster.cli(&put).await.exits(2).says("no bucket is called \"carts\"").says("quorate bucket create");
    let created = cluster.cli(&["bucket", "create", "carts", "--level", "all", "--output", "json"]).await.exits(0);
    let carts = json!({
        "name": "carts", "replicas": 3, "write_mode": "mixed", "level": "all", "siblings_max": 16, "blind_writes": true,
        "fsync_before_ack": true, "show_newest": true, "counts": "linearizable",
    });
    assert_eq!(created.json()["buckets"], json!([carts]));
    for node in [N1, N2, N3] {
        let written = cluster.client().await.bucket("carts").via(node).put("7", "milk").await;
        written.unwrap_or_else(|error| panic!("{node}: {error}"));
    }
    let written = cluster.cli(&[&put[..], &["--output", "json"]].concat()).await.exits(0);
    assert_eq!(written.json()["receipt"]["level"], "all", "{written}");
    cluster.cli(&["bucket", "set", "carts", "--level", "one"]).await.exits(0);
    let read = cluster.cli(&["get", "7", "--bucket", "carts", "--output", "json"]).await.exits(0);
    assert_eq!(read.json()["receipt"]["level"], "one", "{read}");

    let [one, other] = ["locks", "orders"].map(|name| ["bucket", "create", name, "--write-mode", "lin_only"]);
    let (one, other) = tokio::join!(cluster.cli(&one), cluster.cli(&other));
    one.exits(0);
    other.exits(0);
    let listed = cluster.cli(&["bucket", "list", "--output", "json"]).await.exits(0);
    assert_eq!(named(&listed.json()), ["carts", "default", "locks", "orders"]);
    cluster.cli(&["incr", "visits", "1", "--bucket", "locks"]).await.exits(0);

    for (arguments, why) in [
        (&["create", "carts"][..], "there is a bucket carts already, with other properties"),
        (&["create", "wide", "--replicas", "4"], "4 copies of each key on different nodes, and there are 3"),
        (&["create", "Carts"], "cannot name a bucket"),
        (&["create", "weak", "--write-mode", "lin_only", "--level", "one"], "would be refused"),
        (&["set", "carts", "--replicas", "4"], "4 copies of each key on different nodes, and there are 3"),
        (&["set", "carts", "--write-mode", "lin_only"], "write_mode of bucket carts is fixed: create another"),
        (&["set", "cart", "--level", "one"], "no bucket is called cart"),
        (&["set", "carts", "--level", "any"], "level any is for writes only"),
        (&["set", "carts", "--siblings-max", "0"], "write a value from 1 to 128"),
    ] {
        cluster.cli(&[&["bucket"], arguments].concat()).await.exits(2).says(why);
    }
}

/// How many copies a bucket keeps was once fixed for its life.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_gets_more_copies_of_its_keys_while_they_are_in_use() {
    let cluster = TestCluster::start(ClusterSpec { partitions: Some(32), ..spec(3) }).await;
    cluster.cli(&["bucket", "create", "carts", "--replicas", "1"]).await.exits(0);
    let carts = cluster.client().await.bucket("carts");
    let key = |at: u32| format!("cart:{at}");
    for at in 0..100 {
        let level = if at % 2 == 0 { Level::One } else { Level::Quorum };
        carts.clone().at_level(level).put(key(at), "milk").await.unwrap_or_else(|error| panic!("{error}"));
    }
    for copies in ["3", "2"] {
        cluster.cli(&["bucket", "set", "carts", "--replicas", copies]).await.exits(0);
        let moved = async || {
            let changed = carts.clone().at_level(Level::Linearizable).put(key(100), copies).await;
            changed.unwrap_or_else(|error| panic!("{copies} copies: {error}"));
            let dumped = cluster.cli(&["dump", "--bucket", "carts"]).await.exits(0);
            assert_eq!(dumped.text().matches("milk").count(), 100, "new homes have nothing yet: {dumped}");
            let listed = cluster.cli(&["node", "list"]).await.exits(0);
            seen(!listed.to_string().contains("on their way"), listed.text())
        };
        // waits for: all partitions of the bucket have been compared and have moved
        eventually("the copies are there", moved).await;
        for at in 0..100 {
            let read = carts.clone().at_level(Level::All).get(key(at)).await.unwrap_or_else(|error| panic!("{error}"));
            let answers = read.receipt().replicas.iter().filter(|report| report.status == ReplicaStatus::Answered);
            assert_eq!(answers.count().to_string(), copies, "{at}: {read:?}");
            assert!(read.single().is_ok_and(|value| value.is_some()), "{at}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_down_learns_of_a_bucket_and_an_edited_file_changes_nothing() {
    let mut cluster = TestCluster::start(spec(3)).await;
    cluster.kill(N3).expect("it ran");
    cluster.cli(&["bucket", "create", "carts"]).await.exits(0);
    cluster.cli(&["put", "7", "milk", "--bucket", "carts"]).await.exits(0);
    let config = cluster.node(N3).expect("a member").config().to_owned();
    let mut config = OpenOptions::new().append(true).open(config).expect("it is there");
    config.write_all(b"\n[[bucket]]\nname = \"orders\"\nlevel = \"one\"\n").expect("written");
    cluster.restart(N3).await.unwrap_or_else(|error| panic!("{error}"));
    let written = cluster.client().await.bucket("carts").via(N3).at_level(Level::All).put("7", "milk").await;
    written.unwrap_or_else(|error| panic!("{error}"));
    let log = cluster.log(N3);
    assert!(log.contains("quorate bucket create orders --replicas 3 --write-mode mixed --level one"), "{log}");
    let listed = cluster.cli(&["bucket", "list", "--output", "json"]).await.exits(0);
    assert_eq!(named(&listed.json()), ["carts", "default"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_who_knows_the_secret_makes_buckets() {
    let mut spec = spec(1);
    spec.settings.push("cluster.secret=0123456789abcdef".to_owned());
    let cluster = TestCluster::start(spec).await;
    let create = ["bucket", "create", "carts"];
    cluster.cli(&create).await.exits(2).says("this cluster has a secret");
    let config = cluster.node(N1).expect("a member").config().to_owned();
    let text = std::fs::read_to_string(&config).expect("it is there");
    let known = config.with_file_name("known.toml");
    let text = text.replace("[cluster]\n", "[cluster]\nsecret = \"0123456789abcdef\"\n");
    std::fs::write(&known, text).expect("written");
    let known = known.to_string_lossy();
    cluster.cli(&[&create[..], &["--config", &known]].concat()).await.exits(0);
}
