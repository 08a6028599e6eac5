//! Rust's Redis client, as it comes. Clients in other languages are tried in `tests/doors/`.

use quorate_lab::cluster::ClusterSpec;
use redis::cluster::ClusterClient;
use redis::{Client, Commands, RedisResult};

use crate::support::cluster::{TestCluster, spec};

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
