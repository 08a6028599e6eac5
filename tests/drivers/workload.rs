//! Several clients, a random load, random faults; judged by checkers that know nothing of the store.

use std::time::Duration;

use futures::future::{join, join_all};
use quorate_checker::finding::Allowances;
use quorate_checker::history::{Action, History, Nanos, Operation, Outcome};
use quorate_checker::overlap::{self, Promise};
use quorate_checker::siblings;
use quorate_client::Level;
use quorate_lab::recorder::{Call, Recorder, outcome};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::cluster::{Cluster, NODES, Sometimes, Weather, simulate};

const CLIENTS: u64 = 4;
const ROUNDS: u64 = 40;
const KEYS: u64 = 4;
const FAULTS: u64 = 6;
const REPLICAS: u32 = 3;

/// Far below the client's usual one, so that operations end in doubt.
const DEADLINE: Duration = Duration::from_millis(600);

/// One client after the other reads, and replaces what it has read.
async fn load(recorder: &Recorder, cluster: Cluster, number: u64, seed: u64) {
    let client = cluster.client().await;
    let mut random = SmallRng::seed_from_u64(seed ^ (number << 32));
    // A process does one thing at a time: one that does not know what it did is succeeded by another.
    let mut process = number;
    for round in 0..ROUNDS {
        let key = format!("k{}", random.random_range(0..KEYS));
        let (value, bucket) =
            (format!("{number}.{round}"), client.default_bucket().at_level(Level::Quorum).deadline(DEADLINE));
        let call = || Call { process, key: &key, level: "quorum", node: None, at: recorder.now() };
        if let Ok(read) = recorder.read(call(), bucket.get(&key)).await
            && outcome(&recorder.replace(call(), bucket.put(&key, value.clone()), &value, &read).await)
                == Outcome::Unknown
        {
            process += CLIENTS;
        }
        // waits for: other clients to do something in between
        sleep(Duration::from_millis(random.random_range(0..60))).await;
    }
}

/// One node at a time is cut off, or ends.
async fn faults(cluster: Cluster, seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    for _ in 0..FAULTS {
        let node = NODES[random.random_range(0..NODES.len())];
        let ends = random.random_bool(0.5);
        if ends {
            cluster.crash(node)
        } else {
            cluster.cut_off(node)
        }
        // waits for: operations that meet the fault
        sleep(Duration::from_millis(random.random_range(50..2_500))).await;
        if ends {
            cluster.restart(node)
        } else {
            cluster.heal(node)
        }
        // waits for: operations that meet its end
        sleep(Duration::from_millis(random.random_range(0..800))).await;
    }
}

async fn a_load_and_its_verdict(cluster: Cluster, seed: u64, [doubts, busy]: [Sometimes; 2]) {
    let recorder = Recorder::default();
    let loads = join_all((0..CLIENTS).map(|number| load(&recorder, cluster.clone(), number, seed)));
    join(loads, faults(cluster.clone(), seed)).await;
    cluster.clear_up();
    cluster.until_settled().await;
    let client = cluster.client().await;
    for key in (0..KEYS).map(|key| format!("k{key}")) {
        // A connection that has stalled may not have been missed yet, so all being up does not say that all answer.
        let is_repaired = async || client.get(&key).at_level(Level::All).await.is_ok();
        cluster.until("a read at all replicas has repaired what it met", is_repaired).await;
    }
    let quiet = recorder.now();
    for key in (0..KEYS).map(|key| format!("k{key}")) {
        for node in NODES {
            let call = Call { process: u64::MAX, key: &key, level: "one", node: Some(node), at: recorder.now() };
            recorder
                .read(call, client.default_bucket().via(node).at_level(Level::One).deadline(DEADLINE).get(&key))
                .await
                .expect("it answers");
        }
    }
    let history = recorder.history();
    doubts.note(history.operations.iter().any(|operation| operation.outcome == Outcome::Unknown));
    busy.note(judge(&history, quiet));
}

/// Returns whether there was much to judge. What is lost while a node is cut off is not sent again here, so connections
/// may stall for seconds, and some runs do little.
fn judge(history: &History, quiet: Nanos) -> bool {
    // Any write may have been sent again by its client.
    let allow = Allowances { repeated: &|_| true, ..Allowances::NONE };
    let promise = |_: usize, operation: &Operation| {
        let is_quorum =
            operation.level.is_some_and(|level| history.names.word_text(level) == Level::Quorum.to_string());
        let reads = matches!(operation.action, Action::Read { .. });
        Promise { copies: if is_quorum { 2 } else { 1 }, monotonic: is_quorum && reads, chosen: false }
    };
    let overlap = overlap::check(history, REPLICAS, &promise, &allow);
    let siblings = siblings::check(history, Some(quiet), &allow);
    let ok = history.operations.iter().filter(|operation| operation.outcome == Outcome::Ok).count();
    println!(
        "{ok} of {} operations ok, {} and {} cases judged",
        history.operations.len(),
        overlap.judged,
        siblings.judged
    );
    let told = overlap.violations.iter().map(|violation| violation.in_words(history));
    let told: Vec<_> = told.chain(siblings.violations.iter().map(|violation| violation.in_words(history))).collect();
    assert!(told.is_empty(), "{}", told.join("\n"));
    let enough = CLIENTS * ROUNDS / 3;
    ok as u64 > enough && overlap.judged > enough && siblings.judged > enough
}

/// Runs seeds until so many of them did much, and some operation has ended in doubt: how a run goes depends on the
/// machine a little.
fn run_seeds(first: u64, count: u64, weather: impl Fn(u64) -> Weather) {
    const SEEDS_MAX: u64 = 40;
    let [doubts, busy] = [Sometimes::default(), Sometimes::default()];
    for seed in first..first + SEEDS_MAX {
        if busy.times() >= count && doubts.has_happened() {
            break;
        }
        let noted = [doubts.clone(), busy.clone()];
        simulate(weather(seed), move |cluster| a_load_and_its_verdict(cluster, seed, noted));
    }
    doubts.assert("some operation ended in doubt");
    assert!(busy.times() >= count, "runs that do little prove little");
}

#[test]
fn quorums_overlap_and_nothing_is_lost_under_cuts_crashes_and_delays() {
    run_seeds(1, 6, |seed| Weather { latency_ms: (0, 30), ..Weather::calm(seed) });
}

#[test]
fn quorums_overlap_and_nothing_is_lost_when_connections_stall_for_good() {
    run_seeds(101, 4, |seed| Weather { latency_ms: (0, 10), fail_rate: 0.0005, ..Weather::calm(seed) });
}
