//! Nodes that are not who they were: their peers refuse them, and they serve nothing before their peers have met them.

use std::fs;
use std::path::Path;

use quorate_client::{Level, NodeId};
use quorate_lab::cluster::ClusterSpec;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::replica::Refusal;
use quorate_rpc::hello::HelloRefusal;
use quorate_rpc::kv::PeerTrouble;

use crate::cli::http;
use crate::support::cluster::{N1, N2, N3, TestCluster, spec};
use crate::support::server::Server;
use crate::support::wait::{eventually, seen};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("made");
    for entry in fs::read_dir(from).expect("readable") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("copied");
        }
    }
}

/// Starts a node behind the cluster's back.
fn start(cluster: &TestCluster, node: NodeId, arguments: &[&str]) -> Server {
    let config = cluster.node(node).expect("a member").config();
    let mut all = vec!["server", "--config", config.to_str().expect("a path in UTF-8")];
    all.extend(arguments);
    Server::spawn(&all, &cluster.dir().join(format!("{node}-alone.log")))
}

fn start_n3(cluster: &TestCluster, arguments: &[&str]) -> Server {
    start(cluster, N3, arguments)
}

fn wipe(cluster: &TestCluster, node: NodeId) {
    fs::remove_dir_all(cluster.node(node).expect("a member").data_dir()).expect("wiped");
}

/// Waits until n1 and n2 refuse n3 for its data directory, and shows that n3 counts for nothing.
async fn assert_shut_out(cluster: &TestCluster, mut n3: Server) {
    for observer in [N1, N2] {
        eventually(&format!("{observer} refuses n3 ({})", n3.log()), async || {
            let view = cluster.view(observer, N3).await;
            let refused = view.trouble == Some(PeerTrouble::Refused(HelloRefusal::Copied { node: N3 }));
            seen(refused && !view.up, view)
        })
        .await;
    }
    let n1 = cluster.direct(N1).await;
    n1.put("k", "after", Level::Quorum).await.unwrap_or_else(|failure| panic!("{failure}"));
    let failure = n1.put("k", "never", Level::All).await.expect_err("n3 must not acknowledge");
    assert!(failure.to_string().contains("n3 cannot be reached"), "{failure}");
    assert_eq!(cluster.direct(N2).await.values("k", Level::Quorum).await, Ok(vec!["after".to_owned()]));
    for observer in [N1, N2] {
        let log = cluster.log(observer);
        assert!(log.contains("n3 came back"), "{observer} says why:\n{log}");
    }
    assert!(n3.runs(), "{}", n3.log());
}

#[tokio::test]
async fn a_node_that_lost_its_data_directory_cannot_come_back_under_its_name() {
    let mut cluster = TestCluster::start(spec(3)).await;
    cluster.direct(N1).await.put("k", "before", Level::All).await.unwrap_or_else(|failure| panic!("{failure}"));
    cluster.kill(N3).expect("n3 runs");
    wipe(&cluster, N3);
    cluster.refused_start(N3, &[]).await.exits(1).says("holds no data of a node");
    let n3 = start_n3(&cluster, &["--init"]);
    assert_shut_out(&cluster, n3).await;
}

/// The log said that the secrets differ, but not whose.
#[tokio::test]
async fn a_node_with_another_secret_is_named_by_those_that_refuse_it() {
    let settings = vec!["cluster.secret=correct horse battery staple".to_owned()];
    let mut cluster = TestCluster::start(ClusterSpec { settings, ..spec(3) }).await;
    cluster.kill(N3).expect("n3 runs");
    let _n3 = start_n3(&cluster, &["--set", "cluster.secret=another one that nobody knows"]);
    eventually("n1 says whom it refuses", async || {
        let log = cluster.log(N1);
        let is_named = |line: &str| line.contains("connection refused") && line.contains("peer=n3");
        seen(log.lines().any(is_named), log)
    })
    .await;
}

#[tokio::test]
async fn a_node_started_from_an_old_copy_of_its_data_directory_is_refused() {
    let mut cluster = TestCluster::start(spec(3)).await;
    cluster.terminate(N3).await.unwrap_or_else(|error| panic!("{error}"));
    let data = cluster.node(N3).expect("n3").data_dir().to_owned();
    let old = cluster.dir().join("n3-old");
    copy(&data, &old);
    // What the node promises from here on the copy does not know.
    for _ in 0..2 {
        cluster.restart(N3).await.unwrap_or_else(|error| panic!("{error}"));
        cluster.direct(N3).await.put("k", "before", Level::All).await.unwrap_or_else(|failure| panic!("{failure}"));
        cluster.terminate(N3).await.unwrap_or_else(|error| panic!("{error}"));
    }
    fs::remove_dir_all(&data).expect("removed");
    copy(&old, &data);
    let n3 = start_n3(&cluster, &[]);
    assert_shut_out(&cluster, n3).await;
}

/// Copies a directory as a file system's snapshot does: all at once, while its node stands still.
async fn snapshot(cluster: &mut TestCluster, node: NodeId, to: &Path) {
    cluster.stop(node).await;
    copy(cluster.node(node).expect("a member").data_dir(), to);
    cluster.resume(node).await.unwrap_or_else(|error| panic!("{error}"));
}

/// The snapshot was taken in the node's last run, so that no start of it is missing. While n2 was away, n3 acknowledged
/// that alice has the lock; once it was restored, and n1 away, bob got the lock as well.
#[tokio::test]
async fn a_node_restored_from_a_snapshot_of_its_last_run_is_refused() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let (data, old) = (cluster.node(N3).expect("n3").data_dir().to_owned(), cluster.dir().join("n3-old"));
    snapshot(&mut cluster, N3, &old).await;
    cluster.kill(N2).expect("n2 runs");
    cluster.until_sees(N1, N2, false).await;
    cluster.cli(&["cas", "lock", "--expect", "absent", "--set", "alice"]).await.exits(0);
    cluster.cli(&["put", "order", "paid"]).await.exits(0);
    cluster.kill(N3).expect("n3 runs");
    fs::remove_dir_all(&data).expect("removed");
    copy(&old, &data);
    cluster.restart(N2).await.unwrap_or_else(|error| panic!("{error}"));
    let n3 = start_n3(&cluster, &[]);
    // Only n1 knows better, and its word is enough.
    eventually(&format!("n3 serves nothing ({})", n3.log()), async || {
        let refusal = cluster.status(N3).await.map_err(|error| error.to_string())?.refusal;
        seen(refusal == Some(Refusal::Quarantined), refusal)
    })
    .await;
    let bob = cluster.cli(&["cas", "lock", "--expect", "absent", "--set", "bob"]).await.exits(4);
    assert_eq!(bob.text().trim(), "alice");
    cluster.kill(N1).expect("n1 runs");
    cluster.cli(&["get", "order", "--timeout", "3s"]).await.exits(6);
}

/// Both processes know of the same past. Whoever comes first is accepted, and the other no more.
#[tokio::test]
async fn of_two_processes_on_copies_of_one_directory_at_most_one_serves() {
    let mut cluster = TestCluster::start(spec(3)).await;
    cluster.terminate(N3).await.unwrap_or_else(|error| panic!("{error}"));
    let old = cluster.dir().join("n3-copy");
    copy(cluster.node(N3).expect("n3").data_dir(), &old);
    cluster.restart(N3).await.unwrap_or_else(|error| panic!("{error}"));
    // A listener that was bound and dropped leaves a port that nobody else is given for a while.
    let free = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .expect("a free port")
        .to_string();
    let (directory, listen) = (format!("node.data_dir={}", old.display()), format!("node.listen={free}"));
    let mut copied = start_n3(&cluster, &["--set", &directory, "--set", &listen]);
    eventually("the copy is refused", async || seen(copied.log().contains("quarantined"), copied.log())).await;
    assert!(copied.runs(), "{}", copied.log());
    cluster.direct(N3).await.put("k", "v", Level::All).await.unwrap_or_else(|failure| panic!("{failure}"));
}

/// A node that starts asks its peers whether they know its directory, and does not wait for one that is down.
#[tokio::test]
async fn a_node_that_restarts_while_another_is_down_serves_soon() {
    let mut cluster = TestCluster::start(spec(3)).await;
    cluster.direct(N1).await.put("k", "v", Level::All).await.unwrap_or_else(|failure| panic!("{failure}"));
    cluster.kill(N2).expect("n2 runs");
    cluster.kill(N3).expect("n3 runs");
    cluster.restart(N3).await.unwrap_or_else(|error| panic!("{error}"));
    eventually("n3 serves without n2", async || {
        let refusal = cluster.answering(N3).await.refusal;
        seen(refusal.is_none(), refusal)
    })
    .await;
    assert_eq!(cluster.direct(N3).await.values("k", Level::Quorum).await, Ok(vec!["v".to_owned()]));
}

/// Most keys were once looked for where they were not, and locks that somebody held were granted again.
#[tokio::test]
async fn what_a_file_says_of_a_cluster_that_runs_moves_no_keys() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let n1 = cluster.direct(N1).await;
    n1.put("k", "v", Level::All).await.unwrap_or_else(|failure| panic!("{failure}"));
    cluster.terminate(N1).await.unwrap_or_else(|error| panic!("{error}"));
    let config = cluster.node(N1).expect("n1").config().to_owned();
    let before = fs::read_to_string(&config).expect("readable");
    let others = (4..=9).map(|id| format!("\n[[cluster.node]]\nid = \"n{id}\"\naddress = \"127.0.0.1:{id}\"\n"));
    let edited = before.replace("replicas = 3", "replicas = 1\npartitions = 64") + &others.collect::<String>();
    assert!(edited.contains("partitions = 64"), "{edited}");
    fs::write(&config, edited).expect("writable");
    cluster.restart(N1).await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(cluster.direct(N1).await.values("k", Level::Linearizable).await, Ok(vec!["v".to_owned()]));
    let members = cluster.cli(&["node", "list", "--cluster", cluster.address(N1), "--output", "json"]).await.exits(0);
    assert_eq!(members.text().matches("\"membership\"").count(), 3, "{members}");
}

/// Nobody is there to refuse it. It would give out dots that it has given out, acknowledge what nobody will get, and
/// find nothing.
#[tokio::test]
async fn a_node_that_lost_its_data_directory_serves_nothing_while_nobody_can_tell_it_so() {
    let mut cluster = TestCluster::start(spec(3)).await;
    cluster.direct(N1).await.put("k", "before", Level::All).await.unwrap_or_else(|failure| panic!("{failure}"));
    for node in [N1, N2, N3] {
        cluster.kill(node).expect("it runs");
    }
    wipe(&cluster, N3);
    // A listener that was bound and dropped leaves a port that nobody else is given for a while.
    let free = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .expect("a free port")
        .to_string();
    let n3 = start_n3(&cluster, &["--init", "--set", &format!("node.metrics_address={free}")]);
    let new = Failure::refused(Reason::Refused { refusal: Refusal::NotVouched });
    eventually(&format!("n3 answers ({})", n3.log()), async || {
        let status = cluster.status(N3).await.map_err(|error| error.to_string())?;
        assert_eq!(status.refusal, Some(Refusal::NotVouched), "from the first moment");
        Ok(())
    })
    .await;
    let direct = cluster.direct(N3).await;
    for level in [Level::Any, Level::One, Level::Quorum] {
        assert_eq!(direct.put("k", "after", level).await.err(), Some(new.clone()), "{level}");
    }
    assert_eq!(direct.get("k", Level::One).await.err(), Some(new));
    let ready = http(&free, "/readyz").await;
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("waits for its peers"), "{ready}");
    let only_n3 = ["get", "k", "--level", "one", "--cluster", cluster.address(N3), "--timeout", "1s"];
    cluster.cli(&only_n3).await.exits(6).says("waits for its peers");
    assert!(
        cluster
            .cli(&["status"])
            .await
            .exits(6)
            .says("n3 has started and waits for its peers")
            .text()
            .contains("serves nothing")
    );

    // Now there is.
    cluster.restart(N1).await.unwrap_or_else(|error| panic!("{error}"));
    eventually("n1 refuses n3", async || {
        let refusal = cluster.answering(N3).await.refusal;
        seen(refusal == Some(Refusal::Quarantined), refusal)
    })
    .await;
}

/// Four nodes of five: each has met three of its four others, a majority.
#[tokio::test]
async fn a_new_cluster_of_five_serves_though_one_node_never_came_up() {
    let mut cluster = TestCluster::start(spec(5)).await;
    let all: Vec<NodeId> = (1..=5).map(NodeId).collect();
    for node in &all {
        cluster.kill(*node).expect("it runs");
        wipe(&cluster, *node);
    }
    let mut nodes: Vec<Server> = all[..3].iter().map(|node| start(&cluster, *node, &["--init"])).collect();
    eventually("three nodes have met", async || {
        let views = cluster.status(N1).await.map_err(|error| error.to_string())?.peers;
        seen(views.iter().filter(|view| view.up).count() == 2, views)
    })
    .await;
    let refusal = cluster.answering(N1).await.refusal;
    assert_eq!(refusal, Some(Refusal::NotVouched), "two of four others are no majority");
    nodes.push(start(&cluster, all[3], &["--init"]));
    for node in &all[..4] {
        eventually(&format!("{node} serves"), async || {
            let refusal = cluster.status(*node).await.map_err(|error| error.to_string())?.refusal;
            seen(refusal.is_none(), refusal)
        })
        .await;
    }
    let n1 = cluster.direct(N1).await;
    for key in 0..20 {
        n1.put(&format!("k{key}"), "v", Level::Quorum).await.unwrap_or_else(|failure| panic!("{failure}"));
    }
}
