//! `MGET` reads many keys by claims: without a write, from any node, and as of one moment.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{join, join_all};
use quorate_client::{Client, Commit, Committed, Level, TransactionError};
use quorate_gateway::import::Value;
use tokio::time::Instant;

use super::connection::{Connection, Outcome, pause};
use super::pipelines::{FIVE, simulate};
use super::{Tally, seeds};
use crate::cluster::{N1, NODES, Shape};

const KEYS: u64 = 100;

/// Reads keys whose values are numbers. A missing key counts as 0.
async fn mget(redis: &mut Connection, keys: &str) -> Vec<u64> {
    let Outcome::Answered(Value::List(values)) = redis.ask(&format!("MGET {keys}")).await else { panic!("no list") };
    let number = |value| match value {
        Value::Bytes(text) => String::from_utf8_lossy(&text).parse().expect("a number"),
        _ => 0,
    };
    values.into_iter().map(number).collect()
}

/// Puts the keys, each with its number, and returns their names.
async fn load(client: &Client, level: Level) -> String {
    for key in 0..KEYS {
        client.put(format!("k{key}"), key.to_string()).at_level(level).await.expect("all are up");
    }
    // waits for: the write-back of what the replicas have learnt
    pause(7_000).await;
    Vec::from_iter((0..KEYS).map(|key| format!("k{key}"))).join(" ")
}

#[test]
fn keys_that_were_loaded_below_linearizable_are_read_without_a_write() {
    simulate(1, Shape::WITH_GATEWAYS, async |cluster| {
        let keys = load(&cluster.client().await, Level::All).await;
        let (mut redis, before) =
            (Connection::open(N1, &Tally::default()).await, cluster.total("quorate_commits_total").await);
        assert_eq!(mget(&mut redis, &keys).await, Vec::from_iter(0..KEYS));
        assert!(cluster.total("quorate_commits_total").await - before < KEYS / 10);
    });
}

/// On more nodes than copies, `MGET` once ran a transaction that read each key twice, by itself.
#[test]
fn a_node_reads_keys_of_which_it_is_no_replica_once() {
    simulate(1, FIVE, async |cluster| {
        let keys = load(&cluster.client().await, Level::Linearizable).await;
        let mut redis = Connection::open(N1, &Tally::default()).await;
        let before = cluster.total("quorate_requests_total").await;
        assert_eq!(mget(&mut redis, &keys).await, Vec::from_iter(0..KEYS));
        assert_eq!(cluster.total("quorate_requests_total").await - before, KEYS, "one read of each key");
    });
}

/// One client counts up in `a` and then in `b`, at both levels in turn.
#[test]
fn many_keys_are_read_as_of_one_moment_beside_eventual_and_linearizable_writes() {
    const WRITES: u64 = 60;
    for seed in seeds() {
        simulate(seed, if seed % 2 == 0 { Shape::WITH_GATEWAYS } else { FIVE }, async move |cluster| {
            let (client, newest) = (cluster.client().await, Cell::new(0));
            let write = async {
                for number in 1..=WRITES {
                    let level = if (number + seed) % 4 == 0 { Level::Linearizable } else { Level::Quorum };
                    for key in ["a", "b"] {
                        client.put(key, number.to_string()).at_level(level).await.expect("all are up");
                    }
                    newest.set(newest.get().max(number));
                    pause(number * seed % 23).await;
                }
            };
            let read = async |node| {
                let mut redis = Connection::open(node, &Tally::default()).await;
                while newest.get() < WRITES {
                    let (seen, found) = (newest.get(), mget(&mut redis, "b a").await);
                    let [b, a] = found[..] else { panic!("two keys") };
                    assert!(seen <= b && (b..=b + 1).contains(&a), "seed {seed}: a is {a} and b is {b}, after {seen}");
                    newest.set(newest.get().max(b));
                    pause(40).await;
                }
            };
            join(write, join_all(NODES.map(read))).await;
        });
    }
}

/// Counts up at `quorum` in each of these keys in turn, without a pause.
async fn count_up(client: &Client, keys: &[&String], is_writing: &Cell<bool>) {
    for (number, key) in (1..=150).flat_map(|number| keys.iter().map(move |key| (number, key))) {
        client.put(key, number.to_string()).at_level(Level::Quorum).await.expect("all are up");
    }
    is_writing.set(false);
}

fn names() -> Vec<String> {
    Vec::from_iter((0..KEYS).map(|key| format!("k{key:03}")))
}

/// The first and the last key are counted up in this order.
#[track_caller]
fn assert_one_moment(found: &Committed, keys: [&String; 2]) {
    let [a, b] = keys.map(|key| found.json::<u64>(key).expect("a number").unwrap_or(0));
    assert!((b..=b + 1).contains(&a), "the first key is {a}, and the last is {b}");
}

/// A snapshot whose keys keep changing locks them, 32 at a time. It once missed a write of its first key, and showed a
/// later write of its last key.
#[test]
fn a_snapshot_that_locks_its_keys_is_of_one_moment_beside_eventual_writes() {
    simulate(1, FIVE, async |cluster| {
        let (client, is_writing, keys) = (cluster.client().await, Cell::new(true), names());
        let ends = [&keys[0], &keys[keys.len() - 1]];
        let read = async {
            let hurried = client.snapshot(&keys).deadline(Duration::from_secs(1)).await;
            assert!(matches!(hurried, Err(TransactionError::Aborted)), "the writes never pause: {hurried:?}");
            while is_writing.get() {
                let found = client.snapshot(&keys).deadline(Duration::from_mins(1)).await.expect("the writes end");
                assert_one_moment(&found, ends);
            }
        };
        join(count_up(&client, &ends, &is_writing), read).await;
    });
}

/// Three reads take about 150 simulated milliseconds. Locks, which the writes abort, would take above 500.
#[test]
fn a_snapshot_does_not_wait_for_the_writes_of_one_busy_key_to_pause() {
    simulate(1, FIVE, async |cluster| {
        let (client, is_writing, keys) = (cluster.client().await, Cell::new(true), names());
        let read = async {
            for _ in 0..3 {
                client.snapshot(&keys).deadline(Duration::from_millis(350)).await.expect("three reads suffice");
            }
            assert!(is_writing.get(), "a snapshot has waited for the last write");
        };
        join(count_up(&client, &[&keys[0]], &is_writing), read).await;
    });
}

/// `MGET` once waited for the deadlines of six snapshots, and a transaction ended with an unknown outcome.
#[test]
#[ignore = "slow without optimisation; `make test-long` runs it"]
fn reads_beside_writes_that_never_pause_fail_soon_and_for_certain() {
    simulate(1, FIVE, async |cluster| {
        let (client, is_reading, keys) = (cluster.client().await, Cell::new(true), &names()[..16]);
        let write = async |key| {
            while is_reading.get() {
                client.put(key, "1").at_level(Level::Quorum).await.expect("all are up");
            }
        };
        let read = async {
            let commit = keys.iter().fold(client.commit().incr("count", 1), Commit::get);
            let ended = commit.deadline(Duration::from_secs(2)).await;
            assert!(matches!(ended, Err(TransactionError::Aborted)), "{ended:?}");
            let (mut redis, begun) = (Connection::open(N1, &Tally::default()).await, Instant::now());
            let answer = redis.ask(&format!("MGET {}", keys.join(" "))).await;
            assert_eq!(answer, Outcome::NotApplied);
            assert!(begun.elapsed() < Duration::from_secs(12), "{:?}", begun.elapsed());
            is_reading.set(false);
        };
        join(join_all(keys.iter().map(write)), read).await;
    });
}

/// Its keys vote 32 at a time, as those of a snapshot do.
#[test]
fn the_gets_of_a_transaction_that_writes_are_of_one_moment_beside_eventual_writes() {
    simulate(1, FIVE, async |cluster| {
        let (client, is_writing, keys) = (cluster.client().await, Cell::new(true), names());
        let ends = [&keys[0], &keys[keys.len() - 1]];
        let read = async {
            for count in (1..).take_while(|_| is_writing.get()) {
                let commit = keys.iter().fold(client.commit().incr("count", 1), Commit::get);
                let found = commit.deadline(Duration::from_mins(1)).await.expect("the writes end");
                assert_eq!(found.number("count"), Some(count), "an aborted attempt applies nothing");
                assert_one_moment(&found, ends);
            }
        };
        join(count_up(&client, &ends, &is_writing), read).await;
    });
}
