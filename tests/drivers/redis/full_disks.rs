//! Deletes while disks are full. They fall back to simpler requests, but never after an unknown outcome.

use std::rc::Rc;

use quorate_client::NodeId;
use quorate_gateway::Harness;
use quorate_gateway::import::Value;

use super::Tally;
use super::connection::{Connection, Outcome, now_ms, pause};
use super::threads::Lockstep;
use crate::cluster::{Cluster, N1, N2, N3, NODES, Weather, simulate_with_gateways};

fn simulate(test: impl AsyncFnOnce(Cluster) + 'static) {
    let harness = || Harness { threads: Box::new(Lockstep::new(1)), bug: None };
    simulate_with_gateways(Weather::calm(1), Rc::new(harness), test);
}

fn number(number: i64) -> Outcome {
    Outcome::Answered(Value::Number(number))
}

/// Writes two keys. The disk of n2 fills up before their last values.
async fn write(cluster: &Cluster, level: &str) -> Connection {
    NODES.iter().for_each(|node| cluster.disk(*node).set_full(false));
    cluster.until_settled().await;
    let (mut redis, value) = (Connection::open(N1, &Tally::default()).await, "v".repeat(100));
    redis.ask("MSET a old b old").await;
    pause(200).await;
    cluster.disk(N2).set_full(true);
    let commands = format!("QUORATE LEVEL {level};MSET a {value} b {value}");
    assert_eq!(redis.ask(&commands).await, Outcome::Answered(Value::Bytes("OK".into())));
    redis.ask("QUORATE LEVEL linearizable").await;
    redis
}

#[test]
fn keys_are_deleted_however_many_disks_are_full() {
    simulate(async |cluster| {
        for (first, level) in (0..3).flat_map(|first| [(first, "quorum"), (first, "linearizable")]) {
            for delete in ["DEL a;GETDEL b", "DEL a b", "FLUSHDB"] {
                let mut redis = write(&cluster, level).await;
                NODES[first..].iter().for_each(|node| cluster.disk(*node).set_full(true));
                let (outcome, left) = (redis.ask(delete).await, redis.ask("EXISTS a b").await);
                assert!(matches!(outcome, Outcome::Answered(_)) && left == number(0), "{first} {level} {delete}");
            }
        }
    });
}

/// The only majority then has a replica that cannot take the values.
async fn write_and_kill(cluster: &Cluster, level: &str, via: NodeId) -> Connection {
    write(cluster, level).await;
    pause(200).await;
    cluster.crash(N3);
    pause(200).await;
    Connection::open(via, &Tally::default()).await
}

#[test]
fn keys_are_deleted_although_a_needed_replica_cannot_take_their_values() {
    simulate(async |cluster| {
        for (level, delete, count) in [("quorum", "DEL a", 1), ("quorum", "DEL a b", 2), ("linearizable", "DEL a", 1)] {
            for via in [N1, N2] {
                assert_eq!(
                    write_and_kill(&cluster, level, via).await.ask(delete).await,
                    number(count),
                    "{via} {level}"
                );
                cluster.restart(N3);
            }
        }
    });
}

#[test]
fn a_delete_of_unknown_outcome_does_not_run_again() {
    simulate(async |cluster| {
        let mut redis = write_and_kill(&cluster, "linearizable", N1).await;
        let begun_ms = now_ms();
        assert_eq!(redis.ask("DEL a b").await, Outcome::Unknown);
        assert!(now_ms() - begun_ms < 3_000, "a second operation would have its own deadline of 2 s");
        cluster.restart(N3);
        cluster.disk(N2).set_full(false);
        cluster.until_settled().await;
        assert!([number(0), number(2)].contains(&redis.ask("EXISTS a b").await));
    });
}
