//! Clients at three nodes send pipelines on a few keys, and name no level. One Redis server must explain all answers,
//! with the commands of each pipeline in their order.

use std::cell::RefCell;
use std::rc::Rc;

use futures::future::{join, join_all};
use quorate_checker::search::Task;
use quorate_client::NodeId;
use quorate_gateway::Harness;
use quorate_gateway::import::Value;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::connection::{Connection, Outcome, now_ms, pause};
use super::model::{self, Atomic, SCRIPT};
use super::{Tally, faults, seeds, threads};
use crate::cluster::{self, Cluster, N1, N2, NODES, Shape, Weather};

const LOAD_MS: u64 = 3_000;

/// Each unknown outcome may double the search, so clients stop after so many.
const UNKNOWN_MAX: usize = 4;

/// Four commands or more share a commit.
const PIPELINE_MAX: usize = 8;

const KEYS: [&str; 4] = ["k1", "k2", "k3", "k4"];

/// `$a` and `$b` are keys, and `$v` is unique.
const COMMANDS: [&str; 10] = [
    "GET $a",
    "GET $a",
    "GET $a",
    "SET $a $v",
    "SET $a $v",
    "SET $a $v",
    "APPEND $a $v",
    "GETDEL $a",
    "MSET $a $v $b $v",
    "EVAL $script 1 $a $b $v",
];

/// Here the keys of a pipeline have different replicas.
pub(super) const FIVE: Shape = Shape { nodes: 5, ..Shape::WITH_GATEWAYS };

type History = RefCell<Vec<Task<Atomic>>>;

pub(super) fn simulate<T: 'static>(seed: u64, shape: Shape, test: impl AsyncFnOnce(Cluster) -> T + 'static) -> T {
    let harness = move || Harness { threads: Box::new(threads::Lockstep::new(seed)), bug: None };
    let (done, result) = std::sync::mpsc::channel();
    cluster::run(Weather::calm(seed), shape, Some(Rc::new(harness)), async move |cluster| {
        assert!(done.send(test(cluster).await).is_ok(), "the test waits for it");
    });
    result.recv().expect("the simulation has ended")
}

/// Runs a client at each of three nodes, and judges their history. More clients would multiply the search.
async fn load(seed: u64, level: Option<&str>, until_ms: u64) -> Result<(), String> {
    let (mut random, history) = (SmallRng::seed_from_u64(seed), History::default());
    join_all((0..NODES.len()).map(|id| client((id, SmallRng::from_rng(&mut random)), level, until_ms, &history))).await;
    let history = history.take();
    assert!(history.iter().any(|task| task.end.is_some()), "no command was answered");
    model::judge(history)
}

async fn client((id, mut random): (usize, SmallRng), level: Option<&str>, until_ms: u64, history: &History) {
    let (mut sent, mut answered) = (0, 0);
    while now_ms() < until_ms && history.borrow().iter().filter(|task| task.end.is_none()).count() < UNKNOWN_MAX {
        let mut connection = Connection::open(NODES[id], &Tally::default()).await;
        if let Some(level) = level {
            connection.ask(&format!("QUORATE LEVEL {level}")).await;
        }
        let numbers = sent..sent + random.random_range(1..=PIPELINE_MAX);
        let commands = Vec::from_iter(numbers.map(|number| command(&mut random, &format!("{id}.{number},"))));
        sent += commands.len();
        let call = now_ms();
        let outcomes = connection.pipeline(&commands.join(";")).await;
        for (command, outcome) in commands.into_iter().zip(outcomes) {
            let (operation, end) = match outcome {
                Outcome::Answered(reply) => {
                    answered += 1;
                    let turn = (format!("TURN {id}"), Some(Value::Bytes(answered.to_string().into())));
                    (vec![turn, (command, Some(reply))], Some(now_ms()))
                }
                Outcome::Unknown if !command.starts_with("GET ") => (vec![(command, None)], None),
                Outcome::Unknown | Outcome::NotApplied => continue,
            };
            history.borrow_mut().push(Task { operation, call, end, unordered: false });
        }
        pause(random.random_range(0..40)).await;
    }
}

fn command(random: &mut SmallRng, unique: &str) -> String {
    let keys = Vec::from_iter(KEYS.sample(random, 2));
    let words = [("$a", *keys[0]), ("$b", *keys[1]), ("$v", unique), ("$script", SCRIPT)];
    let form = COMMANDS.choose(random).expect("there are commands").to_string();
    words.into_iter().fold(form, |all, (name, word)| all.replace(name, word))
}

#[test]
fn pipelines_that_name_no_level_are_answered_as_by_one_server() {
    for seed in seeds() {
        let shape = if seed % 2 == 0 { Shape::WITH_GATEWAYS } else { FIVE };
        let verdict = simulate(seed, shape, async move |cluster| {
            let until_ms = now_ms() + LOAD_MS;
            join(load(seed, None, until_ms), faults::inject(&cluster, seed, until_ms)).await.0
        });
        verdict.unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn the_same_pipelines_at_quorum_are_not() {
    let verdict = |seed| {
        simulate(seed, Shape::WITH_GATEWAYS, async move |_| load(seed, Some("quorum"), now_ms() + LOAD_MS).await)
    };
    assert!((0..8).any(|seed| verdict(seed).is_err_and(|why| why != model::UNDECIDED)));
}

/// A pipeline was one plain transaction. If one of its keys had just lost its majority, all its commands failed, and
/// all its keys stayed held while the cut lasted.
#[test]
fn a_key_without_a_majority_neither_fails_nor_holds_the_other_keys_of_its_pipeline() {
    let (ok, new) = (Outcome::Answered(Value::Bytes("OK".into())), Outcome::Answered(Value::Bytes("new".into())));
    let forms = ["SET $a new", "EVAL return\tredis.call('set',KEYS[1],'new') 1 $a"];
    // The key with the least name is the primary key of the shared commit.
    for (form, prefix) in forms.into_iter().flat_map(|form| [(form, "a"), (form, "z")]) {
        let (answers, reads) = simulate(1, FIVE, async move |cluster| {
            let (client, cut) = (cluster.client().await, [NodeId(4), NodeId(5)]);
            let ring = client.ring();
            let is_lost = |key: &String| {
                let replicas = ring.preference_list(3, key.as_bytes()).expect("the bucket has three replicas");
                cut.iter().all(|node| replicas.contains(*node))
            };
            let mut keys = Vec::from_iter((0..).map(|it| format!("k{it}")).filter(|key| !is_lost(key)).take(12));
            keys.insert(6, (0..).map(|it| format!("{prefix}{it}")).find(is_lost).expect("some key is lost"));
            let each = |form: &str| Vec::from_iter(keys.iter().map(|key| form.replace("$a", key))).join(";");
            let mut redis = Connection::open(N1, &Tally::default()).await;
            redis.pipeline(&each(&form.replace("new", "old"))).await;
            for (near, far) in NODES.into_iter().flat_map(|near| cut.map(|far| (near, far))) {
                turmoil::partition(near.to_string(), far.to_string());
            }
            let answers = redis.pipeline(&each(form)).await;
            (answers, Connection::open(N2, &Tally::default()).await.pipeline(&each("GET $a")).await)
        });
        for (index, (answer, read)) in answers.iter().zip(&reads).enumerate() {
            let is_healthy = index != 6;
            assert_eq!((*answer == ok, *read == new), (is_healthy, is_healthy), "{form} {prefix} {index}: {answer:?}");
        }
    }
}
