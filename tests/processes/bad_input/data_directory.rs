//! Data directories that a node must not use: it says which and what to do, ends with 1, and never starts empty.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_client::Level;
use quorate_lab::cluster::ClusterSpec;
use quorate_ring::NodeId;
use quorate_rpc::kv::WriteContext;

use crate::support::cluster::{N1, N2, N3, TestCluster, spec};

fn path(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

fn data_dir(cluster: &TestCluster) -> PathBuf {
    cluster.node(N1).expect("n1").data_dir().to_owned()
}

/// A setting that makes a node listen elsewhere than the node that has its address.
fn elsewhere() -> String {
    let free =
        std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
    format!("node.listen={free}")
}

/// A cluster of one node that has stored something and was stopped.
async fn stopped() -> TestCluster {
    let mut cluster = TestCluster::start(spec(1)).await;
    cluster.direct(N1).await.put("k", "v", Level::One).await.unwrap_or_else(|failure| panic!("{failure}"));
    cluster.terminate(N1).await.unwrap_or_else(|error| panic!("{error}"));
    cluster
}

/// The node starts again with what it had: the refusals before changed nothing.
async fn assert_whole(mut cluster: TestCluster) {
    cluster.restart(N1).await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(cluster.direct(N1).await.values("k", Level::One).await, Ok(vec!["v".to_owned()]));
}

#[tokio::test]
async fn the_directory_of_another_node_or_cluster_is_refused() {
    let cluster = stopped().await;
    let directory = data_dir(&cluster);
    let other_node =
        "cluster.node=[{id = \"n1\", address = \"127.0.0.1:1\"}, {id = \"n9\", address = \"127.0.0.1:2\"}]";
    let ran =
        cluster.refused_start(N1, &["--set", other_node, "--set", "node.id=n9", "--set", &elsewhere()]).await.exits(1);
    ran.says(path(&directory))
        .says("belongs to n1 and this node is n9")
        .says("correct the node's id or its data directory");
    let ran = cluster.refused_start(N1, &["--set", "cluster.id=another"]).await.exits(1);
    ran.says(&format!("belongs to cluster {:?} and this node to \"another\"", cluster.id())).says("correct cluster.id");
    assert_whole(cluster).await;
}

#[tokio::test]
async fn a_directory_in_use_is_refused_and_its_user_goes_on() {
    let cluster = TestCluster::start(spec(1)).await;
    let pid = cluster.node(N1).expect("n1").pid().expect("n1 runs");
    let ran = cluster.refused_start(N1, &["--set", &elsewhere()]).await.exits(1);
    ran.says(path(&data_dir(&cluster)))
        .says(&format!("is in use by process {pid}; stop it, or choose another data directory"));
    let ran = cluster.refused_start(N1, &[]).await.exits(1);
    // The laboratory reads this too, to find out that it must take other ports.
    ran.says(&format!("cannot listen on {}; is another process using it?", cluster.address(N1)));
    cluster.direct(N1).await.put("k", "v", Level::One).await.unwrap_or_else(|failure| panic!("{failure}"));
}

#[tokio::test]
async fn an_empty_directory_needs_init_and_a_full_one_refuses_it() {
    let cluster = stopped().await;
    let empty = cluster.dir().join("empty");
    let setting = format!("node.data_dir={:?}", path(&empty));
    for make in [false, true] {
        if make {
            fs::create_dir(&empty).expect("made");
        }
        let ran = cluster.refused_start(N1, &["--set", &setting]).await.exits(1);
        ran.says(path(&empty)).says("holds no data of a node").says("check its disk and path").says("--auto");
        assert!(!make || fs::read_dir(&empty).expect("readable").next().is_none(), "nothing was made there");
    }
    fs::write(empty.join("notes.txt"), "milk").expect("written");
    let ran = cluster.refused_start(N1, &["--set", &setting, "--init"]).await.exits(1);
    ran.says("holds \"notes.txt\" and no data of a node; choose an empty directory");

    let ran = cluster.refused_start(N1, &["--init"]).await.exits(1);
    ran.says("already holds the data of n1").says("start it without --init");
    assert_whole(cluster).await;
}

#[tokio::test]
async fn half_a_directory_is_refused() {
    let cluster = stopped().await;
    let directory = data_dir(&cluster);
    let away = cluster.dir().join("away");
    fs::rename(directory.join("db"), &away).expect("moved");
    for arguments in [&[][..], &["--init"]] {
        let ran = cluster.refused_start(N1, arguments).await.exits(1);
        let ran = ran.says(path(&directory));
        assert!(!directory.join("db").exists(), "a lost database is not replaced by an empty one: {ran}");
    }
    cluster.refused_start(N1, &[]).await.exits(1).says("its database is gone").says("leave this node stopped");
    fs::rename(&away, directory.join("db")).expect("moved back");

    fs::rename(directory.join("identity"), &away).expect("moved");
    for arguments in [&[][..], &["--init"]] {
        let ran = cluster.refused_start(N1, arguments).await.exits(1);
        ran.says(path(&directory)).says("holds a database but no identity file").says("restore the file");
    }
    fs::write(directory.join("identity"), "n1").expect("written");
    cluster.refused_start(N1, &[]).await.exits(1).says("identity file").says("cannot be trusted");
    fs::rename(&away, directory.join("identity")).expect("moved back");
    assert_whole(cluster).await;
}

/// The write-ahead log that holds most, and its length.
fn longest_log(directory: &Path) -> (PathBuf, u64) {
    let entries = fs::read_dir(directory.join("db")).expect("a database").map(|entry| entry.expect("an entry"));
    let logs = entries.filter(|entry| entry.path().extension().is_some_and(|extension| extension == "log"));
    let sized = logs.map(|entry| (entry.path(), entry.metadata().expect("its length").len()));
    sized.max_by_key(|(_, length)| *length).expect("a write-ahead log")
}

#[tokio::test]
async fn a_log_that_was_damaged_after_a_crash_is_refused_and_the_node_never_starts_empty() {
    let mut cluster = TestCluster::start(spec(1)).await;
    let n1 = cluster.direct(N1).await;
    for number in 0..200 {
        n1.put(&format!("k{number}"), &"v".repeat(1000), Level::One)
            .await
            .unwrap_or_else(|failure| panic!("{failure}"));
    }
    drop(n1);
    let directory = data_dir(&cluster);
    cluster.kill(N1).expect("n1 runs");
    let (log, length) = longest_log(&directory);
    assert!(length > 200_000, "the writes are in the log: {length} bytes");
    let whole = fs::read(&log).expect("readable");
    let file = fs::File::options().write(true).open(&log).expect("writable");
    // Preallocated zeros may follow the writes.
    let middle = 100_000;
    let there = &whole[usize::try_from(middle).expect("a short log")..][..8];
    file.write_all_at(&there.iter().map(|byte| !byte).collect::<Vec<_>>(), middle).expect("damaged");
    for _ in 0..2 {
        let ran = cluster.refused_start(N1, &[]).await.exits(1);
        let ran = ran.says(path(&log)).says("is damaged at byte").says("leave this node stopped");
        assert!(fs::metadata(&log).is_ok_and(|file| file.len() == length), "the log is kept as it is: {ran}");
    }
    let ran = cluster.refused_start(N1, &["--init"]).await.exits(1);
    ran.says("already holds the data of n1");

    // Undamaged, the same log is accepted, and nothing is missing.
    fs::write(&log, whole).expect("restored");
    cluster.restart(N1).await.unwrap_or_else(|error| panic!("{error}"));
    let n1 = cluster.direct(N1).await;
    for number in 0..200 {
        let found = n1.values(&format!("k{number}"), Level::One).await.unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(found, ["v".repeat(1000)], "k{number}");
    }
}

#[tokio::test]
async fn a_lost_log_is_refused() {
    let mut cluster = TestCluster::start(spec(1)).await;
    cluster.direct(N1).await.put("k", "v", Level::One).await.unwrap_or_else(|failure| panic!("{failure}"));
    let directory = data_dir(&cluster);
    cluster.kill(N1).expect("n1 runs");
    let (log, _) = longest_log(&directory);
    let away = cluster.dir().join("away");
    fs::rename(&log, &away).expect("moved");
    cluster.refused_start(N1, &[]).await.exits(1).says("is damaged").says("leave this node stopped");
    fs::rename(&away, &log).expect("moved back");
    assert_whole(cluster).await;
}

/// Bytes that do not compress.
fn value(number: u64) -> Vec<u8> {
    let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    std::iter::successors(Some(number + 1), next).skip(8).map(|state| (state >> 40) as u8).take(2_000).collect()
}

fn flip_a_bit_in_the_largest_table(cluster: &TestCluster, node: NodeId, percent: usize) -> PathBuf {
    let directory = cluster.node(node).expect("a member").data_dir().join("db");
    let files = fs::read_dir(directory).expect("a database").map(|entry| entry.expect("an entry").path());
    let tables = files.filter(|file| file.extension().is_some_and(|extension| extension == "sst"));
    let table = tables
        .max_by_key(|table| fs::metadata(table).expect("its length").len())
        .expect("a stopped node has written its tables");
    let mut bytes = fs::read(&table).expect("readable");
    let at = bytes.len() * percent / 100;
    bytes[at] ^= 1;
    fs::write(&table, bytes).expect("writable");
    table
}

/// Each node once dropped all that its file concerned, and so its good copy of what the other one could not read.
#[tokio::test]
async fn two_nodes_that_are_damaged_in_different_places_heal() {
    const KEYS: u64 = 400;
    let mut cluster = TestCluster::start(spec(3)).await;
    let n1 = cluster.direct(N1).await;
    for number in 0..KEYS {
        let put = n1.write(format!("k{number}"), value(number), Some(Level::All), WriteContext::Blind).await;
        put.unwrap_or_else(|failure| panic!("{failure}"));
    }
    for (node, percent) in [(N2, 20), (N3, 70)] {
        cluster.terminate(node).await.unwrap_or_else(|error| panic!("{error}"));
        flip_a_bit_in_the_largest_table(&cluster, node, percent);
    }
    for node in [N2, N3] {
        cluster.restart(node).await.unwrap_or_else(|error| panic!("{error}"));
    }
    cluster.cli(&["scrub"]).await.exits(0);
    for number in 0..KEYS {
        let read = n1.get(&format!("k{number}"), Level::All).await.unwrap_or_else(|failure| panic!("{failure}"));
        assert!(read.siblings.len() == 1 && read.siblings[0].value == value(number), "k{number}");
    }
}

/// Commands that wait for healing once did so for ever.
#[tokio::test]
async fn two_damaged_copies_of_three_are_refused_with_a_way_out_that_works() {
    const KEYS: u64 = 100;
    let mut cluster = TestCluster::start(ClusterSpec { partitions: Some(32), ..spec(3) }).await;
    let n1 = cluster.direct(N1).await;
    for number in 0..KEYS {
        let put = n1.write(format!("{{one partition}}{number}"), value(number), Some(Level::All), WriteContext::Blind);
        put.await.unwrap_or_else(|failure| panic!("{failure}"));
    }
    for node in [N2, N3] {
        cluster.terminate(node).await.unwrap_or_else(|error| panic!("{error}"));
        flip_a_bit_in_the_largest_table(&cluster, node, 50);
    }
    for node in [N2, N3] {
        cluster.restart(node).await.unwrap_or_else(|error| panic!("{error}"));
    }
    cluster.cli(&["scrub"]).await.exits(6).says("are damaged, on n2, n3").says("quorate node recover");
    for node in [N2, N3] {
        cluster.kill(node).unwrap_or_else(|error| panic!("{error}"));
    }
    cluster.cli(&["node", "recover", "--accept-data-loss", "--confirm", cluster.id()]).await.exits(0);
    for number in 0..KEYS {
        let read = n1.get(&format!("{{one partition}}{number}"), Level::Quorum).await;
        assert!(read.is_ok_and(|read| read.siblings[0].value == value(number)), "{number}");
    }
}

/// The node once said that "the database failed", and aborted again and again when it came to compact the file.
#[tokio::test]
async fn a_damaged_table_file_is_named_and_replaced_from_the_other_replicas_once_all_are_up() {
    const KEYS: u64 = 100;
    let mut cluster = TestCluster::start(spec(3)).await;
    let n1 = cluster.direct(N1).await;
    for number in 0..KEYS {
        let put = n1.write(format!("k{number}"), value(number), Some(Level::All), WriteContext::Blind).await;
        put.unwrap_or_else(|failure| panic!("{failure}"));
    }
    cluster.terminate(N3).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.kill(N2).unwrap_or_else(|error| panic!("{error}"));
    let table = flip_a_bit_in_the_largest_table(&cluster, N3, 50);

    cluster.restart(N3).await.unwrap_or_else(|error| panic!("{error}"));
    let (n3, mut refused) = (cluster.direct(N3).await, 0);
    for number in 0..KEYS {
        let key = format!("k{number}");
        let read = n3.get(&key, Level::One).await.unwrap_or_else(|failure| panic!("{failure}"));
        assert!(read.siblings.len() == 1 && read.siblings[0].value == value(number), "{key}");
        let read = n3.get(&key, Level::Quorum).await;
        refused += usize::from(read.is_err_and(|failure| failure.to_string().contains("n3 has a damaged file")));
    }
    assert!((1..50).contains(&refused), "{refused} keys are in the damaged block");
    let name = table.file_name().and_then(|name| name.to_str()).expect("a table's name");
    assert_eq!(cluster.answering(N3).await.damaged_files, [name]);
    assert!(cluster.log(N3).contains(name), "the log names the file");
    assert!(cluster.cli(&["status"]).await.exits(0).text().contains("up, disk damaged"));
    cluster.cli(&["scrub"]).await.exits(6).says("heal once n2 is back");

    cluster.restart(N2).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.cli(&["scrub"]).await.exits(0).says("n3 can read all that it holds");
    cluster.cli(&["sync"]).await.exits(0).says("n3 has everything");
    assert!(!table.exists(), "the file is gone");
    for node in [N1, N2] {
        cluster.kill(node).unwrap_or_else(|error| panic!("{error}"));
    }
    for number in 0..KEYS {
        let read = n3.get(&format!("k{number}"), Level::One).await.unwrap_or_else(|failure| panic!("{failure}"));
        assert!(read.siblings.len() == 1 && read.siblings[0].value == value(number), "k{number}");
    }
}
