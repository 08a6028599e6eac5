//! A program made of the examples in the last release's manual compiles against today's client, and works on today's
//! nodes. Never change the program to make it compile or pass: its users would have to do the same.

mod of_b200b1e;

use quorate_lab::cluster::{BucketSpec, ClusterSpec};

use crate::support::cluster::{N1, TestCluster, spec};
use crate::support::wait::PATIENCE;

/// Metrics that users have in dashboards, without `quorate_`. Each is there from the start.
const METRICS: &str = "answers_refused ballots_used_twice commit_duration_seconds commits conflicts \
    cut_short fsyncs hints_dropped hints_pending hints_replayed hints_stored lin_absorptions lin_contention \
    lin_finished lin_rounds lin_sticky_rounds lin_undecided messages outcome_unknown overloaded peer_messages peer_up \
    read_repairs replica_requests requests requests_in_flight ring_epoch rocksdb_background_errors \
    rocksdb_block_cache_bytes rocksdb_estimated_records rocksdb_live_table_bytes rocksdb_memtable_bytes \
    rocksdb_pending_compaction_bytes rocksdb_writes_stopped stale_replies unsent_answer_bytes";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_of_b200b1e_works() {
    let buckets = vec![BucketSpec::new("orders"), BucketSpec::new("reports")];
    let cluster = TestCluster::start(ClusterSpec { buckets, ..spec(3) }).await;
    of_b200b1e::run(&cluster.seeds(), PATIENCE).await.expect("the program works");

    let metrics = cluster.metrics(N1).await;
    for name in METRICS.split(' ') {
        assert!(metrics.families().contains(&format!("quorate_{name}")), "quorate_{name} is gone");
    }
}
