//! Many keys in one call.

use quorate_client::Outcome;
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_rpc::kv::IN_FLIGHT_MAX;

use crate::support::cluster::{N3, TestCluster, spec};

#[tokio::test]
async fn commands_tell_what_became_of_each_key() {
    let mut cluster = TestCluster::start(spec(3)).await;
    assert_eq!(cluster.cli(&["mput", "a", "1", "b", "-2"]).await.exits(0).text(), "a\tstored\nb\tstored\n");
    cluster.cli(&["mput", "c", "3", "d"]).await.exits(2).says("the last key has no value");
    cluster.cli(&["mput", "c", "3", "", "4"]).await.exits(2);
    assert_eq!(cluster.cli(&["mget", "b", "c", "a"]).await.exits(3).says("has no value").text(), "b\t-2\na\t1\n");
    assert_eq!(cluster.cli(&["mget", "a", "--output", "json"]).await.exits(0).json()["value"], "1");
    cluster.kill(N3).expect("it ran");
    cluster.wait_until_noticed_dead(N3).await.unwrap_or_else(|error| panic!("{error}"));
    let failed = cluster.cli(&["mput", "a", "5", "--level", "all", "--output", "json"]).await.exits(6).json();
    assert_eq!((&failed["key"], &failed["outcome"]), (&"a".into(), &"not_applied".into()));
}

#[tokio::test]
async fn a_batch_may_exceed_what_a_node_takes_at_once_and_a_long_value_fails_alone() {
    let cluster = TestCluster::start(spec(1)).await;
    let value = |key| vec![0_u8; if key == 7 { VALUE_BYTES_MAX + 1 } else { 1 }];
    let pairs = (0..2 * IN_FLIGHT_MAX).map(|key| (key.to_string(), value(key)));
    let written = cluster.client().await.default_bucket().write_many(pairs).await;
    let failed = written.into_iter().enumerate().filter_map(|(key, result)| Some((key, result.err()?.outcome())));
    assert_eq!(failed.collect::<Vec<_>>(), [(7, Outcome::NotApplied)]);
}
