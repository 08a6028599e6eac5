//! A program creates buckets, and turns on their feeds. `tests/e2e/security/test_bucket_rights.py` has HTTP and TLS.

use std::time::Duration;

use futures::future::join_all;
use quorate_client::{BucketError, BucketProblem, Client, Level, Outcome};
use quorate_lab::cluster::ClusterSpec;
use serde_json::Value;

use crate::support::cluster::{N1, N2, N3, TestCluster, spec};
use crate::support::turns::heavy_turn;
use crate::support::wait::PATIENCE;

const HOUR: Duration = Duration::from_secs(3600);

/// What `quorate bucket list` says of a bucket.
async fn listed(cluster: &TestCluster, name: &str) -> Option<Value> {
    let all = cluster.cli(&["bucket", "list", "--output", "json"]).await.exits(0).json();
    all["buckets"].as_array().expect("a list").iter().find(|bucket| bucket["name"] == name).cloned()
}

#[track_caller]
fn refusal<T>(result: Result<T, BucketError>) -> BucketProblem {
    let error = result.err().expect("it is refused");
    assert!(error.outcome() == Outcome::NotApplied && !error.is_retryable(), "{error}");
    assert!(error.to_string().ends_with("not applied"), "{error}");
    error.problem().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_created_bucket_works_at_once_and_only_named_settings_must_match() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let create = || kv.create_bucket("orders").level(Level::Linearizable);
    let orders = tokio::spawn(create().feed(HOUR).into_future()).await.expect("no panic").expect("created");
    for node in [N1, N2, N3] {
        let written = orders.clone().via(node).put("7", "paid").await.expect("every node knows the bucket");
        assert_eq!(written.receipt().level, Level::Linearizable);
    }
    cluster.cli(&["bucket", "set", "orders", "--siblings-max", "3"]).await.exits(0);
    for again in [create().feed(HOUR), create(), create().replicas(3), kv.create_bucket("orders")] {
        again.await.expect("it exists with these settings");
    }
    let bounded: Level = "within:2s".parse().expect("a level");
    for other in [create().level(Level::One), create().level(bounded), create().replicas(2), create().feed(2 * HOUR)] {
        assert!(matches!(refusal(other.await), BucketProblem::Exists));
    }
    assert_eq!(listed(&cluster, "orders").await.expect("it exists")["feed_ms"], 3_600_000);

    kv.enable_feed("orders", 2 * HOUR).await.expect("the time changes");
    assert_eq!(listed(&cluster, "orders").await.expect("it exists")["feed_ms"], 7_200_000);
    kv.create_bucket("news").level(bounded).await.expect("created");
    kv.create_bucket("news").level(bounded).feed(HOUR).await.expect("the feed is added");
    assert!(matches!(refusal(kv.create_bucket("news").level(Level::Quorum).await), BucketProblem::Exists));
    let news = listed(&cluster, "news").await.expect("it exists");
    assert!(news["level"] == "within:2s" && news["feed_ms"] == 3_600_000, "{news}");

    assert!(matches!(refusal(kv.create_bucket("Carts").await), BucketProblem::InvalidName { .. }));
    assert!(matches!(refusal(kv.enable_feed("carts", HOUR).await), BucketProblem::NoBucket));
    assert!(matches!(refusal(kv.enable_feed("orders", Duration::ZERO).await), BucketProblem::Refused { .. }));
    let carts = || kv.create_bucket("carts");
    for impossible in [carts().replicas(0), carts().replicas(4), carts().level(Level::Any), carts().feed(Duration::MAX)]
    {
        assert!(matches!(refusal(impossible.await), BucketProblem::Refused { .. }));
    }
    assert_eq!(listed(&cluster, "carts").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_that_create_buckets_at_once_all_succeed_unless_they_disagree() {
    let _turn = heavy_turn().await;
    let cluster = TestCluster::start(spec(3)).await;
    let programs: Vec<Client> = join_all((0..6).map(|_| cluster.client())).await;
    let create = async |(number, kv): (usize, &Client)| {
        for name in ["shared".to_owned(), format!("own-{number}")] {
            let bucket = kv.create_bucket(&name).feed(HOUR).await.unwrap_or_else(|error| panic!("{error}"));
            bucket.put(number.to_string(), "here").await.unwrap_or_else(|error| panic!("{error}"));
        }
        let level = [Level::One, Level::All][number % 2];
        (level, kv.create_bucket("disputed").level(level).await)
    };
    let answers = join_all(programs.iter().enumerate().map(create)).await;
    let chosen = listed(&cluster, "disputed").await.expect("it exists");
    for (level, answer) in answers {
        match chosen["level"] == level.to_string() {
            true => drop(answer.expect("it has this level")),
            false => assert!(matches!(refusal(answer), BucketProblem::Exists)),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_creates_a_bucket_and_a_failure_says_whether_the_bucket_may_exist() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    cluster.stop(N1).await;
    kv.create_bucket("orders").feed(HOUR).await.expect("two nodes agree").put("7", "paid").await.expect("written");

    cluster.kill(N1).expect("it ran");
    cluster.kill(N2).expect("it ran");
    let carts = |deadline| kv.create_bucket("carts").deadline(deadline);
    let error = carts(Duration::from_secs(3)).await.expect_err("one node cannot agree");
    assert!(error.is_retryable() && error.outcome() == Outcome::Unknown, "{error}");
    cluster.kill(N3).expect("it ran");
    let error = carts(Duration::from_millis(500)).await.expect_err("no node answers");
    assert!(error.is_retryable() && error.outcome() == Outcome::NotApplied, "{error}");

    for node in [N1, N2, N3] {
        cluster.restart(node).await.unwrap_or_else(|error| panic!("{error}"));
    }
    carts(PATIENCE).await.expect("the same request succeeds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_a_secret_demands_that_secret() {
    let secret = "0f3a9c51d27e48b6a1c4e7f09b2d5836";
    let cluster =
        TestCluster::start(ClusterSpec { settings: vec![format!("cluster.secret={secret}")], ..spec(1) }).await;
    let kv = cluster.client().await;
    for denied in [kv.create_bucket("orders"), kv.create_bucket("orders").secret("guess"), kv.create_bucket("default")]
    {
        assert!(matches!(refusal(denied.await), BucketProblem::NeedsSecret));
    }
    assert!(matches!(refusal(kv.enable_feed("default", HOUR).await), BucketProblem::NeedsSecret));
    kv.create_bucket("orders").feed(HOUR).secret(secret).await.expect("proven");
    kv.enable_feed("default", HOUR).secret(secret).await.expect("proven");
}
