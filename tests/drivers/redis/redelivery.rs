//! Workers pop jobs from a list of `redis.redeliver`, and some die before they have done theirs.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures::future::{join_all, join3};
use quorate_client::NodeId;
use quorate_gateway::import::Value;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::connection::{Connection, Outcome, now_ms, pause};
use super::{Tally, faults};
use crate::cluster::{Cluster, N1, NODES};

const LOAD_MS: u64 = 6_000;
const VISIBILITY_MS: u64 = 30_000;

/// How far a node's bound of the time can be ahead.
const CLOCK_ERROR_MS: u64 = 1_000;

#[derive(Default)]
struct Jobs {
    pushed: BTreeMap<String, Outcome>,
    /// From the call to the answer of each pop.
    popped: BTreeMap<String, Vec<Range<u64>>>,
    done: BTreeSet<String>,
}

pub(super) async fn run(cluster: &Cluster, seed: u64, tally: &Tally) -> Result<(), String> {
    let (mut random, jobs, until_ms) = (SmallRng::seed_from_u64(seed), RefCell::default(), now_ms() + LOAD_MS);
    let workers = NODES.map(|node| work((node, SmallRng::from_rng(&mut random)), until_ms, &jobs, tally));
    join3(join_all(workers), push(random, until_ms, &jobs, tally), faults::inject(cluster, seed, until_ms)).await;
    let (mut last, empty) = (Connection::open(N1, tally).await, Outcome::Answered(Value::Number(0)));
    while last.ask("EXISTS jobs jobs:quorate-pending").await != empty {
        match pop(&mut last, &jobs).await {
            Some(job) => jobs.borrow_mut().done.extend(job),
            None => last = Connection::open(N1, tally).await,
        }
    }
    let Jobs { pushed, popped, done } = jobs.take();
    for (job, outcome) in pushed {
        let pops = popped.get(&job).map_or(&[][..], Vec::as_slice);
        *tally.borrow_mut().entry("delivered again".to_owned()).or_default() += u64::from(pops.len() > 1);
        let wrong = match outcome {
            Outcome::NotApplied if !pops.is_empty() => "was refused, and delivered",
            _ if (matches!(outcome, Outcome::Answered(_)) || !pops.is_empty()) && !done.contains(&job) => "is lost",
            _ if pops.windows(2).any(|it| it[1].end + CLOCK_ERROR_MS < it[0].start + VISIBILITY_MS) => "came early",
            _ => continue,
        };
        return Err(format!("job {job} {wrong}; its pops: {pops:?}"));
    }
    Ok(())
}

async fn push(mut random: SmallRng, until_ms: u64, jobs: &RefCell<Jobs>, tally: &Tally) {
    while now_ms() < until_ms {
        let (job, node) = (now_ms().to_string(), NODES[random.random_range(0..3)]);
        let outcome = Connection::open(node, tally).await.ask(&format!("RPUSH jobs {job}")).await;
        jobs.borrow_mut().pushed.insert(job, outcome);
        pause(random.random_range(1..150)).await;
    }
}

async fn work((node, mut random): (NodeId, SmallRng), until_ms: u64, jobs: &RefCell<Jobs>, tally: &Tally) {
    while now_ms() < until_ms {
        pause(100).await;
        let mut connection = Connection::open(node, tally).await;
        while now_ms() < until_ms
            && let Some(job) = pop(&mut connection, jobs).await.filter(|_| random.random_ratio(4, 5))
        {
            jobs.borrow_mut().done.extend(job);
        }
    }
}

/// None upon an error.
async fn pop(connection: &mut Connection, jobs: &RefCell<Jobs>) -> Option<Option<String>> {
    let call = now_ms();
    let Outcome::Answered(reply) = connection.ask("BLPOP jobs 2").await else { return None };
    let Value::List(words) = reply else { return Some(None) };
    let [_, Value::Bytes(job)] = &words[..] else { panic!("BLPOP has answered {words:?}") };
    let job = String::from_utf8_lossy(job).into_owned();
    jobs.borrow_mut().popped.entry(job.clone()).or_default().push(call..now_ms());
    Some(Some(job))
}
