//! The throwaway cluster that the client offers for the tests of users.

use std::process::Stdio;
use std::time::{Duration, Instant};

use futures::FutureExt;
use quorate_client::testing::{Cluster, ClusterError};
use quorate_client::{Level, Outcome};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::support::cluster::{BINARY, room_for};
use crate::support::wait::{PATIENCE, eventually, seen};

/// Tells a copy of this test binary to hold a cluster until it is killed.
const HOLD: &str = "HOLD_THROWAWAY_CLUSTER";

async fn start(options: &[&str]) -> Cluster {
    Cluster::builder().binary(BINARY.as_str()).options(options).start().await.unwrap_or_else(|error| panic!("{error}"))
}

/// A cluster of one node, which is paused.
async fn paused_node(directory: &str) -> Cluster {
    let cluster = start(&["--nodes", "1", "--dir", directory]).await;
    cluster.pause("n1").await.expect("it runs");
    cluster
}

/// Whether a process names this directory. A port would not tell: another test may take it at once.
fn is_in_use(directory: &str) -> bool {
    let processes = std::fs::read_dir("/proc").expect("Linux").flatten();
    let mut commands = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
    commands.any(|command| String::from_utf8_lossy(&command).contains(directory))
}

#[tokio::test]
async fn each_fault_takes_effect_and_can_be_undone() {
    let _room = room_for(3).await;
    let cluster = start(&[]).await;
    let kv = cluster.client_builder().deadline(PATIENCE).connect().await.expect("it runs");
    let write_to_all = |deadline| kv.put("k", "v").at_level(Level::All).deadline(deadline);
    let is_whole = async || write_to_all(PATIENCE).await.map(drop).map_err(|error| error.to_string());
    for fault in 0..4 {
        let made = match fault {
            0 => cluster.kill("n2").await,
            1 => cluster.pause("n2").await,
            2 => cluster.partition(&["n2", "n1,n3"]).await,
            _ => cluster.slow("n2", Duration::from_secs(2)).await,
        };
        made.unwrap_or_else(|error| panic!("{error}"));
        assert!(write_to_all(Duration::from_millis(300)).await.is_err(), "fault {fault}");
        let undone = match fault {
            0 => cluster.restart("n2").await,
            1 => cluster.resume("n2").await,
            _ => cluster.heal().await,
        };
        undone.unwrap_or_else(|error| panic!("{error}"));
        eventually("all nodes take a write", is_whole).await;
    }
    TcpStream::connect(("127.0.0.1", cluster.ports("n3").expect("a node").http)).await.expect("its gateway listens");
    assert!(cluster.run(&["bucket", "list"]).await.expect("it succeeds").contains("default"));
    assert!(matches!(cluster.run(&["nonsense"]).await, Err(ClusterError::Refused { .. })));
    for line in ["kill n9", "", "# nothing", "heal\nheal"] {
        assert!(matches!(cluster.prompt(line).await, Err(ClusterError::Refused { .. })), "{line:?}");
    }
    // The first poll returns, so the call blocks no other task. Its answer must not reach the next call.
    let cancelled = cluster.prompt("kill n9").now_or_never();
    assert!(cancelled.is_none_or(|answer| answer.is_err()));
    cluster.heal().await.expect("its own answer");
    assert!(matches!(cluster.prompt("quit").await, Err(ClusterError::Ended { .. })));
    assert!(matches!(cluster.heal().await, Err(ClusterError::Ended { .. })));
    cluster.close().await;
}

#[tokio::test]
async fn a_stale_read_a_lost_answer_and_a_race_need_no_luck() -> Result<(), Box<dyn std::error::Error>> {
    let _room = room_for(3).await;
    let cluster = Cluster::builder().binary(BINARY.as_str()).worst_case().start().await?;
    let ann = cluster.client_at("n1").await?.deadline(PATIENCE);
    let bob = cluster.client_at("n2").await?.deadline(PATIENCE);
    assert!(cluster.client_at("n9").await.is_err());

    let began = Instant::now();
    ann.put("seat", "Ann").await?;
    let found = ann.get("seat").at_level(Level::One).await?.values().len();
    // On a busy machine, the lag may have passed.
    assert!(found == 0 || began.elapsed() > Duration::from_secs(1));
    cluster.sync().await?;
    assert_eq!(ann.get("seat").at_level(Level::One).await?.values().len(), 1);

    cluster.lose_answer("it's sold").await?;
    assert_eq!(ann.incr("it's sold", 1).await.expect_err("the answer is lost").outcome(), Outcome::Unknown);

    cluster.hold_write("it's sold").await?;
    let overtake = async {
        cluster.wait_until_held().await.expect("Ann's write is held");
        let count = bob.incr("it's sold", 1).await;
        cluster.release().await.expect("the nodes run");
        count
    };
    let (held, overtaking) = tokio::join!(ann.incr("it's sold", 1).into_future(), overtake);
    assert_eq!((overtaking?, held?), (2, 3));
    Ok(())
}

#[tokio::test]
async fn a_cluster_that_cannot_start_says_why() {
    let error = Cluster::builder().binary("no-such-quorate").start().await.expect_err("no binary");
    assert!(error.to_string().contains("put `quorate` on PATH, or its path into QUORATE"), "{error}");
    let error =
        Cluster::builder().binary(BINARY.as_str()).options(["--nodes", "many"]).start().await.expect_err("no number");
    assert!(matches!(&error, ClusterError::Ended { log } if log.contains("many")), "{error}");
}

#[tokio::test]
async fn nodes_end_with_close_with_a_drop_and_with_the_process_of_the_test() {
    if let Ok(directory) = std::env::var(HOLD) {
        let _cluster = paused_node(&directory).await;
        println!("\nholding");
        return std::future::pending().await;
    }
    let (_room, scratch) = (room_for(1).await, tempfile::tempdir().expect("a directory"));
    let [closed, dropped, orphaned] = ["a", "b", "c"].map(|name| scratch.path().join(name).display().to_string());
    paused_node(&closed).await.close().await;
    assert!(!is_in_use(&closed));
    drop(paused_node(&dropped).await);
    eventually("the node has ended", async || seen(!is_in_use(&dropped), &dropped)).await;

    let mut holder = Command::new(std::env::current_exe().expect("this test"));
    holder.args(["nodes_end_with_close", "--nocapture"]).env(HOLD, &orphaned).stdout(Stdio::piped());
    let mut holder = holder.kill_on_drop(true).spawn().expect("it starts");
    let mut lines = BufReader::new(holder.stdout.take().expect("piped")).lines();
    while lines.next_line().await.expect("text").expect("it holds a cluster") != "holding" {}
    assert!(is_in_use(&orphaned));
    holder.kill().await.expect("it ran");
    eventually("the node has ended", async || seen(!is_in_use(&orphaned), &orphaned)).await;
}
