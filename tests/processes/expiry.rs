//! Values that expire.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::{StreamExt, stream};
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
        bucket.put(&key, "v").at_level(level).ttl(ttl).await.unwrap_or_else(|error| panic!("{level}: {error}"));
        let read = bucket.get(&key).at_level(level).await.expect("there are replicas");
        assert!(read.ttl().is_none_or(|left| left <= ttl), "{read:?}");
    }
    // waits for: the time to live of all values
    sleep(ttl * 2).await;
    for (level, node) in levels.into_iter().flat_map(|level| [N1, N2, N3].map(|node| (level, node))) {
        let read = bucket.clone().via(node).get(level.to_string()).at_level(level).await.expect("there are replicas");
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

/// Three nodes with four partitions, which purge at this interval.
fn purging_every(interval: &str) -> ClusterSpec {
    let settings = vec![format!("peer.compare_every={interval}")];
    ClusterSpec { settings, partitions: Some(4), doors: true, ..spec(3) }
}

fn redis(cluster: &TestCluster) -> redis::Connection {
    let port = cluster.nodes().find_map(|node| node.doors()).expect("it has doors").redis_linearizable;
    redis::Client::open(format!("redis://127.0.0.1:{port}")).and_then(|it| it.get_connection()).expect("it listens")
}

/// Leaves five keys that expire within a second: three values, a hash, and a list in pages. One more key is deleted,
/// and one stays, with 5 bytes.
async fn store_short_lived(cluster: &TestCluster) {
    let bucket = cluster.client().await.default_bucket();
    for level in [Level::One, Level::Quorum, Level::Linearizable] {
        let put = bucket.put(level.to_string(), "v".repeat(1_000)).at_level(level).ttl(Duration::from_millis(1));
        put.await.expect("a majority is there");
    }
    let mut commands = redis::pipe();
    commands.hset("hash", "name", "kim").pexpire("hash", 1_000);
    commands.rpush("list", vec!["v".repeat(200); 1_000]).pexpire("list", 1_000);
    commands.set("deleted", "v").del("deleted").set("last", "v");
    commands.exec(&mut redis(cluster)).expect("a majority is there");
}

/// Waits until `quota list` at n1 shows these keys and bytes.
async fn until_counted(cluster: &TestCluster, keys: u64, bytes: u64) {
    eventually("only the live keys count", async || {
        let listed = cluster.cli(&["quota", "list", "--output", "json"]).await.exits(0).json();
        seen(listed["buckets"][0]["keys"] == keys && listed["buckets"][0]["bytes"] == bytes, listed)
    })
    .await;
}

/// Expired keys once counted until their purge. So while a node was down, a bucket without a live key refused writes.
#[tokio::test]
async fn expired_keys_leave_a_quota_although_only_one_replica_is_up() {
    let mut cluster = TestCluster::start(purging_every("1h")).await;
    store_short_lived(&cluster).await;
    cluster.cli(&["quota", "set", "default", "--keys", "2", "--bytes", "100"]).await.exits(0);
    cluster.cli(&["sync"]).await.exits(0);
    until_counted(&cluster, 1, 5).await;
    cluster.restart(N1).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.cli(&["sync"]).await.exits(0);
    for node in [N2, N3] {
        cluster.kill(node).expect("it ran");
    }
    until_counted(&cluster, 1, 5).await;
    // Paxos repair after the start may have removed the values of linearizable writes.
    let stored = cluster.metrics(N1).await.sum("quorate_partition_keys_expiring");
    assert!(stored >= 2.0, "only {stored} expired values are still stored");

    let direct = cluster.direct(N1).await;
    eventually("there is room for a key", async || {
        let put = direct.put("one", "v", Level::One).await;
        seen(put.is_ok(), put)
    })
    .await;
    until_counted(&cluster, 2, 9).await;
    eventually("live keys fill the quota", async || {
        let put = direct.put("one", &"v".repeat(200), Level::One).await.and(direct.put("new", "v", Level::One).await);
        seen(put.as_ref().is_err_and(|failure| failure.to_string().contains("quota")), put)
    })
    .await;
}

/// An expired value once stayed on the disk until every replica had agreed to its purge.
#[tokio::test]
async fn only_tombstones_wait_for_a_replica_that_is_down() {
    let mut cluster = TestCluster::start(purging_every("1s")).await;
    cluster.kill(N3).expect("it ran");
    cluster.wait_until_noticed_dead(N3).await.unwrap_or_else(|error| panic!("{error}"));
    store_short_lived(&cluster).await;
    let until_removed = async |cluster: &TestCluster, node, tombstones: RangeInclusive<f64>| {
        eventually("no expired value is stored", async || {
            let metrics = cluster.metrics(node).await;
            let held = ["expiring", "deleted"].map(|kind| metrics.sum(&format!("quorate_partition_keys_{kind}")));
            seen(held[0] == 0.0 && tombstones.contains(&held[1]), held)
        })
        .await;
    };
    until_counted(&cluster, 1, 5).await;
    for node in [N1, N2] {
        until_removed(&cluster, node, 6.0..=6.0).await;
    }

    // Each of the four keys with a linearizable write may keep its tombstone for ten minutes.
    cluster.restart(N3).await.unwrap_or_else(|error| panic!("{error}"));
    for node in [N1, N2, N3] {
        until_removed(&cluster, node, 0.0..=4.0).await;
    }
    assert_eq!(cluster.cli(&["keys", "--level", "all"]).await.exits(0).text(), "last\n");
}

/// Above 10,000 keys `DBSIZE` takes the counts of the replicas, which once included expired keys until their purge.
#[tokio::test]
async fn dbsize_counts_no_key_that_has_expired() {
    let cluster = TestCluster::start(ClusterSpec { nodes: 1, ..purging_every("1h") }).await;
    let bucket = cluster.client().await.default_bucket();
    let put = async |key: u32| {
        let ttl = if key < 200 { Duration::from_hours(1) } else { Duration::from_millis(1) };
        bucket.put(key.to_string(), "v").at_level(Level::One).ttl(ttl).await.expect("the node is there");
    };
    stream::iter(0..10_200).for_each_concurrent(32, put).await;
    let mut redis = redis(&cluster);
    eventually("the lasting keys are left", async || {
        let size = redis::cmd("DBSIZE").query::<u64>(&mut redis);
        seen(size == Ok(200), size)
    })
    .await;
    assert_eq!(cluster.metrics(N1).await.sum("quorate_partition_keys_expiring"), 10_200.0, "none is purged");
}

/// A replica keeps in memory for seconds that a state was chosen. Until then its index does not show the expiry.
#[tokio::test]
async fn dbsize_counts_no_linearizable_key_that_has_just_expired() {
    let cluster = TestCluster::start(ClusterSpec { nodes: 1, ..purging_every("1h") }).await;
    let bucket = cluster.client().await.default_bucket();
    let put = async |key: u32| drop(bucket.put(key.to_string(), "v").at_level(Level::One).await.expect("it is up"));
    stream::iter(0..10_100).for_each_concurrent(32, put).await;
    let brief = async |key: u32| {
        let put = bucket.put(format!("brief:{key}"), "v").ttl(Duration::from_millis(1));
        put.at_level(Level::Linearizable).await.expect("it is up");
    };
    stream::iter(0..1_000).for_each_concurrent(32, brief).await;
    eventually("the last one has expired", async || {
        let found = bucket.keys().prefix("brief:").count().await;
        seen(matches!(found, Ok(0)), found)
    })
    .await;
    assert_eq!(redis::cmd("DBSIZE").query::<u64>(&mut redis(&cluster)), Ok(10_100));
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
