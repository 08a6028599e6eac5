//! Rust's Redis client, as it comes. Clients in other languages are tried in `tests/e2e/`.

use std::collections::BTreeSet;

use quorate_client::NodeId;
use quorate_lab::cluster::ClusterSpec;
use redis::cluster::ClusterClient;
use redis::{Client, Commands, RedisResult};

use crate::support::cluster::{TestCluster, faulty, spec};
use crate::support::wait::{eventually, seen};

fn program(redis: &mut impl Commands) -> RedisResult<()> {
    let keys: Vec<String> = (0..20).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        let () = redis.set_ex(key, 40, 3_600)?;
        assert_eq!(redis.incr(key, 2), Ok(42));
        assert!(redis.ttl::<_, i64>(key)? > 3_000);
    }
    assert_eq!(redis.mget(&keys), Ok(vec![42; 20]));
    assert_eq!(redis.del(&keys), Ok(20));
    assert_eq!(redis.get(&keys[0]), Ok(None::<i64>));
    Ok(())
}

#[tokio::test]
async fn redis_rs_works_alone_and_as_a_cluster_client_in_both_protocols() -> RedisResult<()> {
    let cluster = TestCluster::start(ClusterSpec { doors: true, ..spec(4) }).await;
    let port = cluster.nodes().find_map(|node| node.doors()).expect("it has doors").redis_linearizable;
    for protocol in ["resp2", "resp3"] {
        let url = format!("redis://127.0.0.1:{port}/?protocol={protocol}");
        let mut alone = Client::open(url.as_str())?.get_connection()?;
        program(&mut alone)?;
        program(&mut ClusterClient::new([url])?.get_connection()?)?;

        let (doubled,): (i64,) = redis::transaction(&mut alone, &[protocol], |redis, pipeline| {
            let old: Option<i64> = redis.get(protocol)?;
            pipeline.set(protocol, 2 * old.unwrap_or(21)).ignore().get(protocol).query(redis)
        })?;
        assert_eq!(doubled, 42);
        assert_eq!(alone.scan_match(protocol)?.collect::<RedisResult<Vec<String>>>()?, [protocol]);
    }
    Ok(())
}

/// The client once stayed with the node that was cut off, and a third of its writes failed for as long as the partition
/// lasted.
#[tokio::test]
async fn redis_rs_leaves_a_node_that_is_cut_off() -> RedisResult<()> {
    let mut cluster = TestCluster::start(ClusterSpec { doors: true, ..faulty(3) }).await;
    let port = cluster.nodes().find_map(|node| node.doors()).expect("it has doors").redis_linearizable;
    let url = format!("redis://127.0.0.1:{port}");
    let mut alone = Client::open(url.as_str())?.get_connection()?;
    let mut until_told = async |words: &str| {
        let look = async || {
            let info: RedisResult<String> = redis::cmd("CLUSTER").arg("INFO").query(&mut alone);
            seen(info.as_ref().is_ok_and(|info| info.contains(words)), info)
        };
        eventually(words, look).await;
    };
    until_told("cluster_known_nodes:3").await;
    let mut redis = ClusterClient::new([url])?.get_connection()?;
    (0..60).for_each(|key| assert_eq!(redis.incr(key, 1), Ok(1)));
    let [n1, n2, n3] = [1, 2, 3].map(NodeId);
    cluster.partition(&[BTreeSet::from([n1]), BTreeSet::from([n2, n3])]).await.expect("faults are enabled");
    cluster.until_apart(n1, n2).await;
    cluster.until_apart(n1, n3).await;
    until_told("cluster_state:fail").await;
    (0..60).for_each(|key| assert_eq!(redis.incr(key, 1), Ok(2)));
    Ok(())
}
