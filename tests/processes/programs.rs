//! A program of each release compiles against today's client, and works on today's nodes.
//!
//! The program of the last release is made of the examples in that release's manual. Never change a program to make it
//! compile or pass: its users would have to do the same. Add a program for a new release.
//! `client/tests/client/exported_types.rs` holds the fields and variants.

mod of_24db7df;
#[expect(clippy::unneeded_wildcard_pattern, reason = "the program is frozen")]
mod of_4fd0f34;
mod of_81f9de0;
mod of_b200b1e;
#[expect(clippy::unneeded_wildcard_pattern, reason = "the program is frozen")]
mod of_fe43e6c;

use quorate_lab::cluster::{BucketSpec, ClusterSpec};

use crate::support::cluster::{N1, TestCluster, spec};
use crate::support::wait::PATIENCE;

/// The metrics of 24db7df, without `quorate_`. Left out: two histograms that appear with their first sample.
const METRICS_OF_24DB7DF: &str = "answers_refused ballots_used_twice commit_duration_seconds commits conflicts \
    cut_short fsyncs hints_dropped hints_pending hints_replayed hints_stored lin_absorptions lin_contention \
    lin_finished lin_rounds lin_sticky_rounds lin_undecided messages outcome_unknown overloaded peer_messages peer_up \
    read_repairs replica_requests requests requests_in_flight ring_epoch rocksdb_background_errors \
    rocksdb_block_cache_bytes rocksdb_estimated_records rocksdb_live_table_bytes rocksdb_memtable_bytes \
    rocksdb_pending_compaction_bytes rocksdb_writes_stopped stale_replies unsent_answer_bytes";

async fn cluster() -> TestCluster {
    TestCluster::start(ClusterSpec { buckets: vec![BucketSpec::new("carts"), BucketSpec::new("till")], ..spec(3) })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_of_24db7df_works() {
    let cluster = cluster().await;
    of_24db7df::run(&cluster.seeds(), PATIENCE).await.expect("the program with async works");
    let seeds = cluster.seeds();
    let ended = tokio::task::spawn_blocking(move || of_24db7df::run_blocking(&seeds, PATIENCE)).await;
    ended.expect("it does not panic").expect("the program without async works");

    let metrics = cluster.metrics(N1).await;
    for name in METRICS_OF_24DB7DF.split(' ') {
        assert!(metrics.families().contains(&format!("quorate_{name}")), "quorate_{name} is gone");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_of_81f9de0_works() {
    let cluster = cluster().await;
    of_81f9de0::run(&cluster.seeds(), PATIENCE).await.expect("the program with async works");
    let seeds = cluster.seeds();
    let ended = tokio::task::spawn_blocking(move || of_81f9de0::run_blocking(&seeds, PATIENCE)).await;
    ended.expect("it does not panic").expect("the program without async works");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_of_fe43e6c_works() {
    let cluster = cluster().await;
    of_fe43e6c::run(&cluster.seeds(), PATIENCE).await.expect("the program works");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_of_4fd0f34_works() {
    let cluster = cluster().await;
    cluster.cli(&["bucket", "set", "carts", "--feed", "1h"]).await.exits(0);
    of_4fd0f34::run(&cluster.seeds(), PATIENCE).await.expect("the program works");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_of_b200b1e_works() {
    let buckets = vec![BucketSpec::new("orders"), BucketSpec::new("reports")];
    let cluster = TestCluster::start(ClusterSpec { buckets, ..spec(3) }).await;
    of_b200b1e::run(&cluster.seeds(), PATIENCE).await.expect("the program works");
}
