//! The linearizable level and what exists only there: compare-and-set, increments, outcomes that are asked for and
//! settled.

use std::collections::BTreeSet;

use futures::StreamExt;
use quorate_client::{Cas, Client, Expect, Level, Outcome};
use quorate_lab::cluster::{BucketSpec, ClusterSpec};
use quorate_protocol::replica::record::WriteMode;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::cli::{Ran, finish, quorate, run};
use crate::support::cluster::{N1, N2, N3, TestCluster, faulty, spec};
use crate::support::turns::heavy_turn;
use crate::support::wait::{PATIENCE, eventually, seen};

/// A bucket of linearizable writes only.
fn locks() -> BucketSpec {
    BucketSpec { write_mode: Some(WriteMode::LinOnly), ..BucketSpec::new("locks") }
}

#[tokio::test]
async fn a_lock_is_taken_once_and_the_second_is_told_by_whom() {
    let cluster = TestCluster::start(spec(3)).await;
    let take = ["cas", "lock", "--expect", "absent", "--set", "me"];
    let taken = cluster.cli(&take).await.exits(0);
    let refused = cluster.cli(&take).await.exits(4).says("has another value, token ");
    assert_eq!(refused.text(), "me");
    let json = cluster.cli(&[&take[..], &["--output", "json"]].concat()).await.exits(4).json();
    assert_eq!(
        (&json["outcome"], &json["conflict"], &json["value"]),
        (&"not_applied".into(), &true.into(), &"me".into()),
        "{json}"
    );
    let token = json["token"].as_str().expect("a token");
    assert!(taken.text().trim_end().ends_with(token), "{taken}");

    let read = cluster.cli(&["get", "lock", "--level", "linearizable", "--output", "json"]).await.exits(0).json();
    assert_eq!((&read["token"], &read["value"]), (&token.into(), &"me".into()), "{read}");
    let expect = format!("token:{token}");
    let release = ["cas", "lock", "--expect", &expect, "--delete", "--output", "json"];
    let released = cluster.cli(&release).await.exits(0).json();
    let again = cluster.cli(&[&take[..], &["--output", "json"]].concat()).await.exits(0).json();
    let tokens = [token, released["token"].as_str().expect("a token"), again["token"].as_str().expect("a token")];
    let tokens = tokens.map(|token| token.parse::<quorate_client::Token>().expect("five numbers"));
    assert!(tokens[0] < tokens[1] && tokens[1] < tokens[2], "tokens grow through a delete: {tokens:?}");
    cluster.cli(&release).await.exits(4);
}

#[tokio::test]
async fn increments_and_levels_of_the_command_line() {
    let cluster = TestCluster::start(spec(3)).await;
    assert_eq!(cluster.cli(&["incr", "n"]).await.exits(0).text(), "1\n");
    assert_eq!(cluster.cli(&["incr", "n", "-3"]).await.exits(0).text(), "-2\n");
    let told = cluster.cli(&["incr", "n", "44", "--explain", "--output", "json"]).await.exits(0).says("round");
    assert_eq!(told.json()["result"], 42, "{told}");
    cluster.cli(&["put", "text", "abc", "--level", "linearizable"]).await.exits(0);
    cluster.cli(&["incr", "text"]).await.exits(1).says("not a number");
    cluster.cli(&["put", "k", "v", "--level", "linearizable", "--concurrent"]).await.exits(2).says("takes no context");
    cluster.cli(&["get", "n", "--level", "linearizable", "--explain"]).await.exits(0).says("round trip");
    assert_eq!(
        cluster.cli(&["siblings", "n", "--level", "linearizable"]).await.exits(0).text().matches("token").count(),
        1
    );
    let dump = cluster.cli(&["dump", "--level", "linearizable"]).await.exits(0);
    assert_eq!(dump.text().lines().collect::<BTreeSet<_>>(), BTreeSet::from(["n\t42", "text\tabc"]));
    let file = cluster.dir().join("records.tsv");
    std::fs::write(&file, dump.text()).expect("written");
    let ran = cluster.cli(&["load", file.to_str().expect("a path in UTF-8"), "--level", "linearizable"]).await.exits(0);
    assert!(ran.text().starts_with("2 of 2 records stored"), "{ran}");
    assert_eq!(cluster.cli(&["incr", "n"]).await.exits(0).text(), "43\n");
}

#[tokio::test]
async fn a_linearizable_read_shows_what_a_read_at_one_misses() {
    let mut cluster = TestCluster::start(faulty(3)).await;
    let kv = cluster.client().await;
    kv.put("k", "before").at_level(Level::All).await.unwrap_or_else(|error| panic!("{error}"));
    let (aside, others) = (BTreeSet::from([N3]), BTreeSet::from([N1, N2]));
    cluster.partition(&[aside, others]).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.until_apart(N3, N1).await;
    cluster.until_apart(N3, N2).await;
    let majority = kv.default_bucket().via(N1);
    majority.put("k", "after").at_level(Level::Linearizable).await.unwrap_or_else(|error| panic!("{error}"));
    let minority = kv.default_bucket().via(N3);
    let single = |read: quorate_client::Read| {
        String::from_utf8(read.single().expect("one value").expect("a value").to_vec()).expect("text")
    };
    let stale = minority.get("k").at_level(Level::One).await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(single(stale), "before", "n3 cannot know");
    let refused = minority.get("k").at_level(Level::Linearizable).await.expect_err("n3 is alone");
    assert!(refused.is_retryable(), "it is refused rather than answered with something old: {refused}");
    let refused = minority.incr("n", 1).await.expect_err("n3 is alone");
    assert_eq!(refused.outcome(), Outcome::NotApplied, "{refused}");
    let told = refused.to_string();
    assert!(
        told.contains("cannot reach n1") && told.contains("cannot reach n2"),
        "it says who is out of reach: {told}"
    );
    cluster.heal().await.unwrap_or_else(|error| panic!("{error}"));
    cluster.wait_until_connected().await.unwrap_or_else(|error| panic!("{error}"));
    let fresh = minority.get("k").at_level(Level::Linearizable).await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(single(fresh), "after");
}

#[tokio::test]
async fn what_was_chosen_while_a_replica_was_away_reaches_it_by_hint() {
    let mut cluster = TestCluster::start(ClusterSpec { buckets: vec![locks()], ..spec(3) }).await;
    let kv = cluster.client().await;
    let buckets = [kv.default_bucket(), kv.bucket("locks")];
    for bucket in &buckets {
        bucket.incr("stock", 5).await.unwrap_or_else(|error| panic!("{error}"));
    }
    cluster.kill(N3).expect("n3 runs");
    cluster.until_sees(N1, N3, false).await;
    cluster.until_sees(N2, N3, false).await;
    for bucket in &buckets {
        bucket.incr("stock", -1).await.unwrap_or_else(|error| panic!("{error}"));
    }
    cluster.restart(N3).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.until_no_hints(&[N1, N2], N3).await;
    for bucket in &buckets {
        let read =
            bucket.clone().via(N3).get("stock").at_level(Level::One).await.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(read.single().expect("one value").as_deref(), Some(&b"4"[..]));
    }
}

/// An increment whose coordinators do not reach each other.
async fn unknown_incr(cluster: &mut TestCluster) -> Ran {
    let alone = [N1, N2, N3].map(|node| BTreeSet::from([node]));
    for _ in 0..5 {
        cluster.partition(&alone).await.unwrap_or_else(|error| panic!("{error}"));
        let ran = cluster.cli(&["incr", "n", "--timeout", "1s"]).await;
        cluster.heal().await.unwrap_or_else(|error| panic!("{error}"));
        cluster.wait_until_connected().await.unwrap_or_else(|error| panic!("{error}"));
        // Exit 6: the nodes had noticed the partition by then, and nothing was sent.
        if ran.code != Some(6) {
            return ran.exits(7);
        }
    }
    panic!("the nodes notice every partition before an increment");
}

async fn shell(cluster: &TestCluster, line: &str) -> std::process::Output {
    let shell = Command::new("sh").arg("-c").arg(line).env("QUORATE_CLUSTER", cluster.seeds()).output();
    timeout(PATIENCE, shell).await.expect("it ends").expect("a shell")
}

#[tokio::test]
async fn an_unknown_increment_is_done_once_by_the_command_that_the_error_shows() {
    let mut cluster = TestCluster::start(faulty(3)).await;
    let unknown = unknown_incr(&mut cluster).await.says("outcome unknown");
    let shown = |option: &str| {
        unknown.stderr.lines().find(|line| line.contains(option)).unwrap_or_else(|| panic!("{unknown}")).trim()
    };
    for _ in 0..3 {
        let ended = shell(&cluster, shown("--op-id")).await;
        assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
        assert_eq!(ended.stdout, b"1\n", "it is answered as the first time");
    }
    let ended = shell(&cluster, shown("--settle")).await;
    assert_eq!(ended.status.code(), Some(0), "settling does not undo: {}", String::from_utf8_lossy(&ended.stderr));
    assert!(ended.stdout.starts_with(b"applied, with the result 1"), "{}", String::from_utf8_lossy(&ended.stdout));
}

#[tokio::test]
async fn an_unknown_increment_that_was_settled_is_never_applied() {
    let mut cluster = TestCluster::start(faulty(3)).await;
    let unknown = unknown_incr(&mut cluster).await;
    let shown = |option: &str| {
        unknown.stderr.lines().find(|line| line.contains(option)).unwrap_or_else(|| panic!("{unknown}")).trim()
    };
    let settled = shell(&cluster, shown("--settle")).await;
    let code = settled.status.code();
    assert!([Some(0), Some(6)].contains(&code), "it is known now: {}", String::from_utf8_lossy(&settled.stdout));
    // A sending that had been accepted somewhere may have been taken up before it could be settled.
    let applied = i64::from(code == Some(0));
    let retried = shell(&cluster, shown("--op-id")).await;
    assert_eq!(retried.status.success(), applied == 1, "{}", String::from_utf8_lossy(&retried.stderr));
    assert_eq!(cluster.cli(&["incr", "n"]).await.exits(0).text(), format!("{}\n", applied + 1));
    cluster.cli(&["outcome", "0000000000000000000000000000feed.3.9.1700000000000", "--key", "n"]).await.exits(7);
}

#[tokio::test]
async fn a_bucket_of_linearizable_writes_refuses_all_others() {
    let cluster = TestCluster::start(ClusterSpec { buckets: vec![locks()], ..spec(3) }).await;
    cluster
        .cli(&["put", "k", "v", "--bucket", "locks", "--level", "quorum"])
        .await
        .exits(2)
        .says("linearizable writes only");
    cluster.cli(&["put", "k", "v", "--bucket", "locks"]).await.exits(0);
    cluster.cli(&["cas", "k", "--bucket", "locks", "--expect", "value:v", "--set", "w"]).await.exits(0);
    assert_eq!(cluster.cli(&["get", "k", "--bucket", "locks", "--level", "quorum"]).await.exits(0).text(), "w");
}

fn history(cluster: &TestCluster) -> String {
    cluster.dir().join("history.jsonl").to_str().expect("a path in UTF-8").to_owned()
}

/// Counts the requests of several nodes. One node alone may be the first replica of few keys, and get few requests.
async fn requests_at(cluster: &TestCluster, nodes: &[quorate_ring::NodeId]) -> f64 {
    let mut requests = 0.0;
    for node in nodes {
        requests += cluster.metrics(*node).await.sum("quorate_requests_total");
    }
    requests
}

/// The short version of what is run for hours elsewhere.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_are_linearizable_while_a_node_is_killed_and_another_paused() {
    let _turn = heavy_turn().await;
    let mut cluster = TestCluster::start(spec(3)).await;
    let file = history(&cluster);
    let bench =
        ["bench", "--mix", "40r40w20c", "--level", "linearizable", "--keys", "5", "--clients", "12", "--seconds", "20"];
    let mut command = quorate(&[&bench[..], &["--timeout", "3s", "--output", "json", "--history", &file]].concat());
    command.env("QUORATE_CLUSTER", cluster.seeds());
    let measuring = tokio::spawn(async move { finish(command, b"").await });
    eventually("the load is under way", async || {
        let requests = requests_at(&cluster, &[N1, N2, N3]).await;
        seen(requests > 100.0, requests)
    })
    .await;
    cluster.kill(N2).expect("n2 runs");
    cluster.restart(N2).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.stop(N3).await;
    let before = requests_at(&cluster, &[N1, N2]).await;
    eventually("the load goes on without n3", async || {
        let requests = requests_at(&cluster, &[N1, N2]).await;
        seen(requests > before + 30.0, requests)
    })
    .await;
    cluster.resume(N3).await.unwrap_or_else(|error| panic!("{error}"));
    assert!(!measuring.is_finished(), "the faults fell into the load");
    let ran = measuring.await.expect("it ends").exits(0);

    let checked = run(&["check", &file, "--output", "json"]).await.exits(0).json();
    let judged = &checked["linearizability"];
    assert!(judged["operations"].as_u64() > Some(200) && judged["verdict"] == "linearizable", "{checked}");
    let text = std::fs::read_to_string(&file).expect("a history");
    let lines: Vec<Value> = text.lines().skip(1).map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let cas = |outcome: &str| lines.iter().filter(|line| line["op"] == "cas" && line["outcome"] == outcome).count();
    assert!(cas("ok") > 10 && cas("fail") > 10, "some are applied and some conflict: {ran}");
    assert!(lines.iter().all(|line| line["op"] != "cas" || line.get("expect").is_some()));
    assert!(lines.iter().filter(|line| line["outcome"] == "ok").all(|line| line["token"].is_string()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_ends_at_what_was_acknowledged_though_its_coordinators_are_killed() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let adding = (0..4).map(|_| {
        let kv = kv.clone();
        tokio::spawn(async move {
            for _ in 0..50 {
                let full = kv.incr("n", 1).deadline(PATIENCE).in_full().await.unwrap_or_else(|error| panic!("{error}"));
                assert!(full.value > 0, "{}", full.op());
            }
        })
    });
    let adding: Vec<_> = adding.collect();
    for node in [N1, N2, N3] {
        cluster.kill(node).expect("it runs");
        cluster.restart(node).await.unwrap_or_else(|error| panic!("{error}"));
    }
    for task in adding {
        task.await.expect("every increment is acknowledged in the end");
    }
    assert_eq!(kv.incr("n", 0).await.unwrap_or_else(|error| panic!("{error}")), 200, "each was applied once");
    let Cas::Conflict { current } =
        kv.cas("n").expect(Expect::Absent).delete().await.unwrap_or_else(|error| panic!("{error}"))
    else {
        panic!("it is there")
    };
    assert_eq!(current.single().map(|value| &value[..]), Some(&b"200"[..]));
}

/// Bytes in the logs of a node's store.
fn log_bytes(cluster: &TestCluster) -> u64 {
    let data = cluster.node(N1).expect("n1").data_dir().join("db");
    let files = std::fs::read_dir(&data).unwrap_or_else(|error| panic!("{}: {error}", data.display()));
    let logs = files
        .map(|file| file.expect("listed"))
        .filter(|file| file.path().extension().is_some_and(|name| name == "log"));
    // Without preallocated zeros.
    let written = |log: Vec<u8>| log.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
    logs.map(|log| written(std::fs::read(log.path()).expect("it is there"))).sum()
}

/// Each client took a place in the key's table for ten seconds. The 129th was refused, and each change wrote six
/// kilobytes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_clients_change_a_key_once_each_and_a_change_of_it_stays_small() {
    const CLIENTS: i64 = 600;
    const CHANGES: u64 = 20;
    let _turn = heavy_turn().await;
    let cluster = TestCluster::start(spec(3)).await;
    let all = &cluster;
    let changes = futures::stream::iter(0..CLIENTS).map(|_| async move {
        // A key must remember a hedged change while its other attempt may arrive.
        let kv = all.connect(Client::builder().deadline(PATIENCE).hedging(false)).await;
        kv.incr("page:views", 1).await.unwrap_or_else(|error| panic!("{error}"));
        kv.close().await;
    });
    changes.buffer_unordered(8).collect::<()>().await;
    let before = log_bytes(&cluster);
    for _ in 0..CHANGES {
        cluster.cli(&["incr", "page:views"]).await.exits(0);
    }
    let each = (log_bytes(&cluster) - before) / CHANGES;
    // A change writes 300 bytes. On a busy machine the log also holds more periodic writes, and the table keeps a few
    // clients whose requests were late.
    assert!((50..2_000).contains(&each), "a change wrote {each} bytes");
    let read = cluster.cli(&["get", "page:views", "--level", "linearizable"]).await.exits(0);
    assert_eq!(read.text(), (CLIENTS + 20).to_string());
}

/// Updates once gave up after eight tries: 11 of 20 that began at the same time failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_updates_of_one_key_wait_for_each_other_also_those_of_other_clients() {
    let _turn = heavy_turn().await;
    let cluster = TestCluster::start(spec(3)).await;
    let mut updates = Vec::new();
    for _ in 0..20 {
        let votes = cluster.client().await.default_bucket().at_level(Level::Linearizable).json::<u32>();
        updates.extend((0..5).map(|_| {
            let votes = votes.clone();
            tokio::spawn(async move { votes.update("votes", |votes| votes.unwrap_or(0) + 1).await.map(drop) })
        }));
    }
    for update in updates {
        update.await.expect("no panic").unwrap_or_else(|error| panic!("{error}"));
    }
    assert_eq!(cluster.cli(&["get", "votes", "--level", "linearizable"]).await.exits(0).text(), "100");
}
