//! Transactions and logs on real processes.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_client::{Level, LogError, Outcome, Transaction, TransactionError, Unreadable};
use quorate_protocol::transaction::log::Tail;
use quorate_ring::NodeId;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::support::cli::{Beside, quorate, run};
use crate::support::cluster::{BUILT, N1, N2, N3, TestCluster, faulty, spec};
use crate::support::turns::heavy_turn;
use crate::support::wait::PATIENCE;

#[tokio::test]
async fn the_command_line_applies_all_steps_or_none() {
    let cluster = TestCluster::start(spec(3)).await;
    cluster.cli(&["txn", "check a absent", "put a 5", "put text 'two words'"]).await.exits(0);
    let done =
        cluster.cli(&["txn", "check a value:5", "put a 4", "incr b 1", "--output", "json"]).await.exits(0).json();
    assert_eq!((&done["keys"][1]["key"], &done["keys"][1]["number"]), (&"b".into(), &1.into()), "{done}");

    cluster.cli(&["txn", "check a value:5", "put a 3", "incr b 1"]).await.exits(4).says("\"a\" is not as");
    cluster.cli_with(&["txn"], b"incr b\n\n# no number\nincr text\n").await.exits(4).says("not a number");
    cluster.cli(&["txn", "put a 3", "check a value:3"]).await.exits(2).says("checks a key once");
    cluster.cli_with(&["txn"], b"").await.exits(2).says("1 to 1024 keys");
    let both = cluster.cli(&["snapshot", "a", "b", "none", "--output", "json"]).await.exits(0).json();
    let values = [0, 1, 2].map(|at| both["keys"][at]["siblings"][0]["value"].as_str());
    assert_eq!(values, [Some("4"), Some("1"), None]);

    let (id, steps) = (done["transaction"].as_str().expect("an id"), ["txn", "check a value:5", "put a 4", "incr b 1"]);
    cluster.cli(&[&steps[..], &["--retry", id]].concat()).await.exits(0);
    assert_eq!(cluster.cli(&[&steps[..], &["--outcome", id]].concat()).await.exits(0).text(), "applied\n");
    cluster.cli(&["txn", "get a", "get c", "--outcome", id]).await.exits(2).says("has other keys");
    assert_eq!(cluster.cli(&["get", "b", "--level", "linearizable"]).await.exits(0).text(), "1");
}

/// T72: two doctors are on call, and each may leave if the other stays.
#[tokio::test]
async fn of_two_that_read_what_the_other_writes_one_runs_again() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    for night in 0..20 {
        let doctors = ["alice", "bob"].map(|name| format!("{name}:{night}"));
        kv.commit().put(&doctors[0], "1").put(&doctors[1], "1").await.expect("all nodes are up");
        let leave = async |me: usize| {
            let decide = async |t: &mut Transaction| -> Result<bool, TransactionError> {
                let may_leave = t.number(&doctors[0]).await? + t.number(&doctors[1]).await? == 2;
                if may_leave {
                    t.incr(&doctors[me], -1);
                    assert_eq!(t.number(&doctors[me]).await?, 0, "it reads what it has written");
                }
                Ok(may_leave)
            };
            kv.transact(decide).await
        };
        let left = try_join_all([0, 1].map(leave)).await.expect("conflicts are tried again");
        assert_eq!(left.iter().filter(|has_left| **has_left).count(), 1);
    }
}

#[tokio::test]
async fn a_snapshot_of_keys_at_rest_writes_nothing_and_one_key_takes_one_round() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let accepted = async || {
        let mut rounds = 0.0;
        for node in [N1, N2, N3] {
            rounds += cluster.metrics(node).await.sum("quorate_lin_rounds_sum");
        }
        rounds
    };
    kv.commit().put("a", "1").put("b", "2").until_written().await.expect("all nodes are up");
    // On a busy machine a replica lags, and the keys are not at rest in every try.
    let mut rounds = Vec::new();
    while rounds.last() != Some(&[0.0, 1.0]) {
        assert!(rounds.len() < 20, "{rounds:?}");
        let before = accepted().await;
        let found = kv.snapshot(["a", "b", "c"]).await.expect("all nodes are up");
        assert_eq!(found.value("b").map(|value| &value[..]), Some(&b"2"[..]));
        let between = accepted().await;
        kv.commit().incr("a", 1).await.expect("all nodes are up");
        rounds.push([between - before, accepted().await - between]);
    }
}

/// The coordinator gives up before it hears the votes. Nobody touches the keys afterwards.
#[tokio::test]
async fn a_transaction_of_unknown_outcome_is_finished_by_itself_and_applied_once() {
    let mut cluster = TestCluster::start(faulty(3)).await;
    let kv = cluster.client().await;
    let transfer = || kv.default_bucket().via(N1).commit().incr("a", -1).incr("b", 1);
    for node in [N2, N3] {
        cluster.slow(node, Duration::from_millis(900)).await.expect("faults are enabled");
    }
    let error = transfer().deadline(Duration::from_millis(700)).await.expect_err("the votes take longer");
    cluster.heal().await.expect("all nodes are up");
    let TransactionError::Failed { id: Some(id), .. } = error else {
        return assert_eq!(error.outcome(), Outcome::NotApplied);
    };
    let fate = transfer().outcome(id).await.expect("all nodes are up");
    let applied = i64::from(matches!(fate, quorate_client::Fate::Applied { .. }));
    assert_eq!(transfer().retry(id).await.is_ok(), applied == 1, "{fate:?}");
    let sums = kv.commit().incr("a", 0).incr("b", 0).await.expect("no key is held");
    assert_eq!((sums.number("a"), sums.number("b")), (Some(-applied), Some(applied)));
}

/// T68, in a small form. `quorate bank` is the large one.
#[tokio::test]
async fn the_bank_keeps_its_money_while_nodes_are_killed_paused_and_cut_off() {
    let _turn = heavy_turn().await;
    let place = tempfile::tempdir().expect("a temporary directory");
    let history = place.path().join("bank.jsonl").display().to_string();
    let options = ["bank", "--accounts", "20", "--history", &history, "--output", "json", "--duration", "13s"];
    // On a busy machine, eight clients may starve the one that sums. Every run must keep the money.
    let (mut transfers, mut sums) = (0, 0);
    for clients in ["8", "4", "2", "2", "1"] {
        let told = run(&[&options[..], &["--clients", clients]].concat()).await.exits(0).json();
        transfers += told["transfers"].as_u64().expect("a count");
        sums += told["sums"].as_u64().expect("a count");
        if transfers > 100 && sums > 0 {
            break;
        }
        assert_ne!(clients, "1", "{told}");
    }
    assert!(run(&["check", &history]).await.exits(0).text().ends_with(": strictly serializable\n"));
    let lines = std::fs::read_to_string(&history).expect("it was written");
    let again = lines.lines().find(|line| line.contains("\"ok\"")).expect("the accounts were opened");
    std::fs::write(&history, format!("{lines}{again}\n")).expect("there is room");
    run(&["check", &history]).await.exits(9);
}

#[tokio::test]
async fn a_log_has_one_order_for_everybody_and_can_be_followed_and_trimmed() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let (log, mut follow) = (kv.log("orders"), kv.log("orders").follow(0));
    let through = |node: u64| kv.default_bucket().via(NodeId(1 + node % 3)).log("orders");
    let push = async |number: u64| through(number).push(number.to_string()).await.map(|at| (at, number.to_string()));
    let followed = async {
        let mut entries = BTreeMap::new();
        for _ in 0..200 {
            let entry = follow.next().await.expect("nothing is trimmed");
            entries.insert(entry.position, String::from_utf8_lossy(&entry.value).into_owned());
        }
        entries
    };
    let (pushed, followed) = tokio::join!(try_join_all((0..200).map(push)), timeout(PATIENCE, followed));
    assert_eq!(BTreeMap::from_iter(pushed.expect("all nodes are up")), followed.expect("a follower is told"));

    assert_eq!(cluster.cli_with(&["log", "push", "orders"], b"tea\nmilk").await.exits(0).text(), "201\n");
    cluster.cli(&["log", "trim", "orders", "--before", "199"]).await.exits(0);
    let trimmed = log.read(3).await.expect_err("it is trimmed");
    assert!(matches!(trimmed, LogError::Unreadable { why: Unreadable::Trimmed { first: 199 }, .. }), "{trimmed}");
    assert!(cluster.cli(&["log", "read", "orders"]).await.exits(0).text().ends_with("\n200\ttea\n201\tmilk\n"));
    cluster.cli(&["log", "read", "orders", "--from", "0"]).await.exits(3).says("begins at position 199");
    let chunks = cluster.cli(&["count", "--prefix", "orders/log/", "--level", "linearizable"]).await.exits(0);
    assert_eq!(chunks.text(), "0\n");

    let mut follower = Beside::start(quorate(&["log", "read", "orders", "--from", "201", "--follow"]), &cluster);
    assert_eq!(follower.line().await, "201\tmilk");
    cluster.cli(&["log", "push", "orders", "sugar"]).await.exits(0);
    assert_eq!(follower.line().await, "202\tsugar");
}

#[tokio::test]
async fn a_consumer_that_is_killed_fifty_times_counts_every_word_once() {
    let _turn = heavy_turn().await;
    let cluster = TestCluster::start(spec(3)).await;
    let (kv, mut counts, mut text) = (cluster.client().await, BTreeMap::<u64, i64>::new(), String::new());
    for message in 0..100_000_u64 {
        for word in [message % 3, 3 + message * message % 7] {
            *counts.entry(word).or_default() += 1;
            text += &format!("w{word} ");
        }
        text.push('\n');
    }
    cluster.cli_with(&["log", "push", "text"], text.as_bytes()).await.exits(0);
    let program = Path::new(BUILT).with_file_name("examples").join("words");
    let start = || {
        let mut consumer = Command::new(&program);
        consumer.args([&cluster.seeds(), "text", "64"]).stdout(Stdio::null()).kill_on_drop(true);
        consumer.spawn().expect("`cargo test --workspace` builds the examples")
    };
    let position = async || kv.get("text/consumer/words").at_level(Level::One).await.expect("it is up").single().ok();
    for kill in 0..50 {
        let (before, mut consumer) = (position().await, start());
        while position().await == before && consumer.try_wait().expect("it was started").is_none() {
            // waits for: the consumer to be at work
            sleep(Duration::from_micros(500 + 97 * kill)).await;
        }
        assert!(consumer.try_wait().expect("it was started").is_none(), "it has ended before kill {kill}");
        consumer.kill().await.expect("it runs");
    }
    assert!(timeout(10 * PATIENCE, start().wait()).await.expect("it ends").expect("it runs").success());
    let found = kv.snapshot(counts.keys().map(|word| format!("words:w{word}"))).await.expect("all nodes are up");
    for (word, count) in counts {
        assert_eq!(found.value(format!("words:w{word}")), Some(&count.to_string().into()), "w{word}");
    }
}

/// The log's chunk was once written again and again, and the tail never heard of that chunk.
#[tokio::test]
async fn a_full_log_with_siblings_is_left_alone() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let entries = vec!["entry".into(); 64];
    let full = Tail { entries, ..Tail::default() }.value();
    kv.put("log", full).at_level(Level::All).await.expect("all nodes are up");
    cluster.cli(&["put", "log", "zzz", "--concurrent", "--level", "all"]).await.exits(0);
    kv.log("log").push("more").await.expect_err("the key has siblings");
    // waits for: nothing, which is what shall happen
    sleep(Duration::from_millis(500)).await;
    assert_eq!(cluster.cli(&["keys", "--prefix", "log/"]).await.exits(0).text(), "");
}
