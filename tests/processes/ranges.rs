//! Many keys at once: `scan`, `keys`, `count`, and the same in the client, while nodes die and join.

use quorate_client::{Bytes, Client, Level};
use quorate_ring::NodeId;

use crate::support::cluster::{N1, N2, TestCluster, spec};

/// Keys of two customers, written at `all`.
async fn filled(cluster: &TestCluster, orders: usize) -> Client {
    let kv = cluster.client().await;
    for number in 0..orders {
        for customer in ["c7", "c8"] {
            let put = kv.put(format!("order:{{{customer}}}:{number:04}"), number.to_string()).at_level(Level::All);
            put.await.unwrap_or_else(|error| panic!("{error}"));
        }
    }
    kv
}

#[tokio::test]
async fn commands_show_keys_in_order_and_say_how_to_go_on() {
    let cluster = TestCluster::start(spec(3)).await;
    filled(&cluster, 5).await;
    cluster.cli(&["del", "order:{c7}:0002"]).await.exits(0);
    let prefix = "--prefix=order:{c7}:";
    let all = cluster.cli(&["scan", prefix]).await.exits(0);
    let lines = "order:{c7}:0000\t0\norder:{c7}:0001\t1\norder:{c7}:0003\t3\norder:{c7}:0004\t4\n";
    assert_eq!((all.text(), all.stderr.as_str()), (lines, ""), "{all}");
    let first = cluster.cli(&["keys", prefix, "--limit", "2"]).await.exits(0);
    assert_eq!(first.text(), "order:{c7}:0000\norder:{c7}:0001\n", "{first}");
    let first = first.says("2 keys printed; to go on: --after='order:{c7}:0001'");
    assert_eq!(first.text().lines().count(), 2);
    let rest = cluster.cli(&["keys", prefix, "--limit", "2", "--after=order:{c7}:0001"]).await.exits(0);
    assert_eq!((rest.text(), rest.stderr.as_str()), ("order:{c7}:0003\norder:{c7}:0004\n", ""), "{rest}");
    let json = cluster.cli(&["scan", "--after=order:{c8}:0003", "--output", "json"]).await.exits(0).json();
    assert_eq!((&json["key"], &json["value"]), (&"order:{c8}:0004".into(), &"4".into()), "{json}");
    assert_eq!(cluster.cli(&["count"]).await.exits(0).text(), "9\n");
    let count = cluster.cli(&["count", "--prefix", "order:{c8}", "--output", "json"]).await.exits(0).json();
    assert_eq!(count["keys"], 5, "{count}");
    for level in ["one", "all", "linearizable", "r2w2"] {
        assert_eq!(cluster.cli(&["scan", prefix, "--level", level]).await.exits(0).text(), lines, "{level}");
    }
}

#[tokio::test]
async fn a_range_that_cannot_be_is_refused_and_says_why() {
    let cluster = TestCluster::start(spec(1)).await;
    let long = "p".repeat(2_048);
    for command in ["scan", "keys", "count"] {
        let refused = cluster.cli(&[command, "--prefix", &long]).await.exits(2);
        refused.says("the prefix has 2048 bytes; at most 1024 are allowed");
        cluster.cli(&[command, "--bucket", "nowhere"]).await.exits(2).says("no bucket is called \"nowhere\"");
        cluster.cli(&[command, "--level", "any"]).await.exits(2).says("any");
    }
    cluster.cli(&["keys", "--limit", "0"]).await.exits(2).says("a limit of 0 asks for nothing");
    // A cursor is a place in the order: one that comes from another bucket does no harm.
    cluster.cli(&["put", "b", "1"]).await.exits(0);
    assert_eq!(cluster.cli(&["keys", "--after", "a-key-of-another-bucket"]).await.exits(0).text(), "b\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_goes_on_while_a_node_dies_and_another_one_joins() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let kv = filled(&cluster, 100).await;
    let scan = |after: Option<Bytes>| {
        let scan = kv.default_bucket().keys().page_keys(7);
        after.into_iter().fold(scan, |scan, after| scan.after(after)).stream()
    };
    let (mut found, mut keys) = (Vec::new(), scan(None));
    while let Some(key) = keys.next().await {
        found.push(key.unwrap_or_else(|error| panic!("after {} keys: {error}", found.len())));
        match found.len() {
            50 => _ = cluster.kill(N2).expect("it ran"),
            90 => cluster.restart(N2).await.unwrap_or_else(|error| panic!("{error}")),
            // Whoever begins anew goes on with the last key alone.
            100 => keys = scan(found.last().cloned()),
            110 => cluster.join(NodeId(4)).await.unwrap_or_else(|error| panic!("{error}")),
            _ => {}
        }
    }
    let expected = ["c7", "c8"].into_iter().flat_map(|of| (0..100).map(move |n| format!("order:{{{of}}}:{n:04}")));
    assert!(found.iter().eq(&expected.map(Bytes::from).collect::<Vec<_>>()), "{found:?}");
    let counted = cluster.metrics(N1).await.sum("quorate_keys_scanned_total");
    assert!(counted > 0.0, "n1 coordinated some of the pages");
}
