//! Too much is refused at once, and later no more.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_client::{Client, Level, Outcome};
use quorate_lab::cluster::ClusterSpec;
use quorate_protocol::api::failure::Reason;
use quorate_ring::NodeId;
use quorate_rpc::kv::WriteContext;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::support::cluster::{BINARY, N1, N2, N3, TestCluster, faulty, spec, unnoticed};
use crate::support::direct::{client_hello, greeted};
use crate::support::wait::{PATIENCE, eventually, seen};

/// Requests that a node of these clusters works on at a time.
const IN_FLIGHT_MAX: u64 = 4;
/// How late n2's answers are: so long is n1 busy with a write at `all`.
const SLOW: Duration = Duration::from_secs(8);

async fn cluster() -> TestCluster {
    let settings = vec![format!("node.requests_in_flight_max={IN_FLIGHT_MAX}"), unnoticed()];
    TestCluster::start(ClusterSpec { settings, ..faulty(3) }).await
}

#[tokio::test]
async fn a_request_beyond_the_limit_is_refused_at_once_and_taken_later() {
    let mut cluster = cluster().await;
    cluster.slow(N2, SLOW).await.unwrap_or_else(|error| panic!("{error}"));
    let n1 = Arc::new(cluster.direct(N1).await.within(PATIENCE));
    let mut busy = JoinSet::new();
    for number in 0..IN_FLIGHT_MAX {
        let n1 = Arc::clone(&n1);
        busy.spawn(async move { n1.put(&format!("slow-{number}"), "v", Level::All).await.map(drop) });
    }
    eventually("n1 is as busy as it may be", async || {
        let in_flight = cluster.answering(N1).await.requests_in_flight;
        seen(in_flight == IN_FLIGHT_MAX, in_flight)
    })
    .await;

    let asked = Instant::now();
    let refused = n1.put("one-too-many", "v", Level::One).await.expect_err("n1 is busy");
    let took = asked.elapsed();
    assert_eq!((&refused.reason, refused.outcome), (&Reason::Overloaded, Outcome::NotApplied));
    assert!(refused.reason.is_retryable() && refused.replicas.is_empty(), "{refused:?}");
    assert!(took < SLOW, "a refusal that waits is no relief: {took:?}");
    assert_eq!(n1.get("one-too-many", Level::One).await.expect_err("reads count too").reason, Reason::Overloaded);

    for done in busy.join_all().await {
        assert_eq!(done, Ok(()), "what was let in is finished");
    }
    assert_eq!(n1.values("one-too-many", Level::One).await, Ok(Vec::new()), "a refused write leaves nothing");
    n1.put("one-too-many", "v", Level::One).await.unwrap_or_else(|failure| panic!("n1 has recovered: {failure}"));
    assert_eq!(n1.metrics().await.sum("quorate_overloaded_total"), 2.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_rides_out_an_overload() {
    const PUTS: u64 = 25 * IN_FLIGHT_MAX;
    let cluster = cluster().await;
    let kv = cluster.connect(Client::builder().deadline(Duration::from_secs(30))).await;
    let mut puts = JoinSet::new();
    for number in 0..PUTS {
        let kv = kv.clone();
        puts.spawn(
            async move { kv.put(format!("k{number}"), vec![b'v'; 4096]).at_level(Level::Quorum).await.map(drop) },
        );
    }
    for done in puts.join_all().await {
        done.unwrap_or_else(|error| panic!("{error}"));
    }
    let mut refused = 0.0;
    for node in cluster.nodes() {
        refused += cluster.metrics(node.id()).await.sum("quorate_overloaded_total");
    }
    assert!(refused > 0.0, "{PUTS} puts at a time were no overload");
    for number in 0..PUTS {
        let read = kv.get(format!("k{number}")).at_level(Level::Quorum).await.unwrap_or_else(|error| panic!("{error}"));
        assert!(read.single().is_ok_and(|value| value.is_some()), "k{number} was acknowledged");
    }
}

/// Connections of clients that introduce themselves and then say nothing.
async fn idle_clients(cluster: &TestCluster, node: NodeId, count: usize) -> Vec<TcpStream> {
    let mut idle = Vec::with_capacity(count);
    for number in 0..count {
        let greeted = greeted(cluster.address(node), &client_hello(cluster.id())).await;
        idle.push(greeted.unwrap_or_else(|error| panic!("{node} refused client {number}: {error}")));
    }
    idle
}

/// 1,022 idle clients once took all places: nodes that were restarted could not come back, and nobody could ask why.
#[tokio::test]
async fn idle_clients_keep_out_neither_nodes_nor_operators_nor_other_clients() {
    const PLACES: usize = 16;
    let settings = vec![format!("node.connections_max={PLACES}"), unnoticed()];
    let mut cluster = TestCluster::start(ClusterSpec { settings, ..spec(3) }).await;
    let mut idle = Vec::new();
    for node in [N1, N2, N3] {
        idle.extend(idle_clients(&cluster, node, 3 * PLACES).await);
    }
    cluster.kill(N2).expect("n2 runs");
    cluster.restart(N2).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.wait_until_connected().await.unwrap_or_else(|error| panic!("{error}"));
    cluster.cli(&["put", "k", "v", "--level", "all"]).await.exits(0);
    assert!(cluster.metrics(N1).await.sum("quorate_connections_closed_total") >= (2 * PLACES) as f64);

    // Clients that wait for an answer keep their places, and others are told why there is none.
    cluster.stop(N2).await;
    let mut busy = JoinSet::new();
    for number in 0..PLACES {
        let n1 = cluster.direct(N1).await.within(PATIENCE);
        busy.spawn(async move { n1.put(&format!("k{number}"), "v", Level::All).await.map(drop) });
    }
    eventually("all of them wait for n2", async || {
        let in_flight = cluster.answering(N1).await.requests_in_flight;
        seen(in_flight == PLACES as u64, in_flight)
    })
    .await;
    let refusal =
        greeted(cluster.address(N1), &client_hello(cluster.id())).await.expect_err("all are busy").to_string();
    assert!(refusal.contains("node.connections_max"), "{refusal}");
    cluster.cli(&["status", "--node", "n1"]).await.exits(0);
    cluster.resume(N2).await.unwrap_or_else(|error| panic!("{error}"));
    busy.join_all().await;
}

/// 1,002 idle clients once took all file descriptors of a node, which aborted when its store needed one for the next
/// log file.
#[tokio::test]
async fn clients_leave_the_store_the_files_that_it_needs() {
    const FILES: usize = 480;
    let directory = tempfile::tempdir().expect("a directory");
    let binary = directory.path().join("quorate");
    std::fs::write(&binary, format!("#!/bin/sh\nulimit -n {FILES} && exec {} \"$@\"\n", *BINARY)).expect("written");
    std::fs::set_permissions(&binary, PermissionsExt::from_mode(0o755)).expect("executable");
    let settings = vec!["store.write_buffer=1 MiB".to_owned()];
    let cluster = TestCluster::start(ClusterSpec { binary, settings, ..spec(1) }).await;
    let idle = idle_clients(&cluster, N1, FILES).await;
    let n1 = cluster.direct(N1).await;
    for number in 0..200 {
        let put =
            n1.write(format!("k{}", number % 50), vec![b'v'; 100_000], Some(Level::One), WriteContext::Blind).await;
        put.unwrap_or_else(|failure| panic!("{number}: {failure}\n{}", cluster.log(N1)));
    }
    assert_eq!(cluster.answering(N1).await.boot, 1);
    assert!(cluster.log(N1).contains("fewer clients than node.connections_max"), "{}", cluster.log(N1));
    drop(idle);
}
