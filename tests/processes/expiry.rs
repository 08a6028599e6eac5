//! Values that expire.

use std::time::Duration;

use quorate_client::{Cas, Expect, Level};
use quorate_lab::cluster::ClusterSpec;
use tokio::time::sleep;

use crate::support::cluster::{N1, N2, N3, TestCluster, spec};
use crate::support::wait::{eventually, seen};

#[tokio::test]
async fn a_value_expires_at_every_level_and_its_space_comes_back() {
    let settings = vec!["peer.compare_every=1s".to_owned()];
    let cluster = TestCluster::start(ClusterSpec { settings, ..spec(3) }).await;
    let bucket = cluster.client().await.default_bucket();
    let ttl = Duration::from_millis(700);
    let levels = [Level::One, Level::Quorum, Level::All, Level::Linearizable];
    for level in levels {
        let key = level.to_string();
        bucket.put(&key, "v").level(level).ttl(ttl).await.unwrap_or_else(|error| panic!("{level}: {error}"));
        let read = bucket.get(&key).level(level).await.expect("there are replicas");
        assert!(read.ttl().is_none_or(|left| left <= ttl), "{read:?}");
    }
    // waits for: the time to live of all values
    sleep(ttl * 2).await;
    for (level, node) in levels.into_iter().flat_map(|level| [N1, N2, N3].map(|node| (level, node))) {
        let read = bucket.clone().via(node).get(level.to_string()).level(level).await.expect("there are replicas");
        assert_eq!(read.values().len(), 0, "{level} at {node}: {read:?}");
    }
    let taken = bucket.cas("linearizable").expect(Expect::Absent).set("mine").await.expect("a majority is there");
    assert!(matches!(taken, Cas::Applied { .. }), "{taken:?}");
    eventually("the records of the other three have gone", async || {
        let purged = cluster.metrics(N1).await.sum("quorate_keys_purged_total");
        seen(purged >= 3.0, purged)
    })
    .await;
}

#[tokio::test]
async fn the_command_line_tells_and_changes_when_a_value_expires() {
    let cluster = TestCluster::start(spec(3)).await;
    cluster.cli(&["put", "session", "kim", "--ttl", "1h"]).await.exits(0);
    assert!(cluster.cli(&["ttl", "session"]).await.exits(0).text().starts_with("expires in 59m"));
    eventually("the metrics count it", async || {
        let expiring = cluster.metrics(N1).await.sum("quorate_partition_keys_expiring");
        seen(expiring == 1.0, expiring)
    })
    .await;
    let read = cluster.cli(&["siblings", "session", "--output", "json"]).await.exits(0).json();
    let (left, at) = (read["ttl_ms"].as_u64(), read["siblings"][0]["expires_ms"].as_u64());
    assert!(left.is_some_and(|left| left <= 3_600_000) && at > Some(1_700_000_000_000), "{read}");

    cluster.cli(&["persist", "session"]).await.exits(0);
    assert_eq!(cluster.cli(&["ttl", "session"]).await.exits(0).text(), "stays\n");
    assert_eq!(cluster.cli(&["ttl", "session", "--output", "raw"]).await.exits(0).text(), "");
    cluster.cli(&["expire", "session", "1ms"]).await.exits(0);
    // waits for: the next millisecond
    sleep(Duration::from_millis(2)).await;
    cluster.cli(&["get", "session", "--level", "linearizable"]).await.exits(3);
    cluster.cli(&["ttl", "session"]).await.exits(3).says("has no value");
    let gone = cluster.cli(&["expire", "session", "1h", "--output", "json"]).await.exits(3).json();
    assert_eq!(gone["found"], false, "{gone}");
    cluster.cli(&["cas", "session", "--expect", "absent", "--set", "lee", "--ttl", "1h"]).await.exits(0);

    for (arguments, why) in [
        (&["put", "k", "v", "--ttl", "0s"][..], "a value lives for 1 ms to 36500 days"),
        (&["put", "k", "v", "--ttl", "100years"], "a value lives for 1 ms to 36500 days"),
        (&["put", "k", "v", "--ttl", "soon"], "invalid value 'soon'"),
        (&["expire", "k", "0s"], "a value lives for 1 ms to 36500 days"),
    ] {
        cluster.cli(arguments).await.exits(2).says(why);
    }
    cluster.cli(&["put", "k", "v", "--ttl", "99years"]).await.exits(0);
}
