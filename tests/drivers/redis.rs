//! The Redis gateway under seeded faults: partitions, kills, pauses, stalled threads and full disks.
//!
//! | workload | what must hold |
//! |---|---|
//! | [`commands`] | one Redis server could have given all answers, and no client waits beside its entry |
//! | [`pipelines`] | the same, with the commands of each pipeline in their order |
//! | [`snapshots`] | `MGET` shows its keys as of one moment, also beside eventual writes |
//! | [`redelivery`] | every job that was pushed is done, and none comes again early |
//!
//! `REDIS_SEEDS=1000..3000` runs other seeds.

mod commands;
pub(crate) mod connection;
mod faults;
mod full_disks;
mod model;
mod pipelines;
mod redelivery;
mod snapshots;
mod threads;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use quorate_gateway::{Bug, Harness};

use crate::cluster::{Weather, simulate_with_gateways};

/// How often each kind of answer came.
type Tally = Rc<RefCell<BTreeMap<String, u64>>>;

/// One seed in so many runs [`redelivery`].
const REDELIVERY_EVERY: u64 = 8;

/// Returns what was wrong.
fn run(seed: u64, bug: Option<Bug>, tally: &Tally) -> Result<(), String> {
    let (tally, (done, verdict)) = (Rc::clone(tally), std::sync::mpsc::channel());
    let harness = move || Harness { threads: Box::new(threads::Lockstep::new(seed)), bug };
    let weather = Weather { latency_ms: (0, [4, 20, 60][seed as usize % 3]), ..Weather::calm(seed) };
    simulate_with_gateways(weather, Rc::new(harness), async move |cluster| {
        let verdict = match seed % REDELIVERY_EVERY {
            0 => redelivery::run(&cluster, seed, &tally).await,
            _ => commands::run(&cluster, seed, &tally).await,
        };
        done.send(verdict).expect("the test waits for it");
    });
    verdict.recv().expect("the simulation has ended")
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("REDIS_SEEDS") else { return 0..8 };
    let range = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    range.expect("REDIS_SEEDS is a range, such as 1000..3000")
}

#[test]
fn the_gateways_answer_as_one_server_under_faults() {
    let tally = Tally::default();
    let fails = |seed: &u64| run(*seed, None, &tally).inspect_err(|why| println!("seed {seed}: {why}")).is_err();
    let failed: Vec<_> = seeds().filter(fails).collect();
    let tally = tally.borrow();
    println!("answers: {tally:?}");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    for answer in ["EXEC", "EVAL", "MSET", "BLPOP", "FLUSHDB", "error UNAVAILABLE"] {
        assert!(tally.contains_key(answer), "no answer was {answer}");
    }
}

#[test]
#[ignore = "slow: searches seeds for each bug"]
fn every_planted_bug_is_found() {
    for bug in [
        Bug::ReadNotChecked,
        Bug::LocalReadTrusted,
        Bug::ListingNotChecked,
        Bug::UnknownRunsAgain,
        Bug::WatchIgnoresGroup,
        Bug::TimeoutAbandonsPop,
        Bug::CloseAcknowledges,
    ] {
        let seeds = (0..1_000).filter(|seed| (seed % REDELIVERY_EVERY == 0) == (bug == Bug::CloseAcknowledges));
        let mut failures = seeds.filter_map(|seed| Some((seed, run(seed, Some(bug), &Tally::default()).err()?)));
        let found = failures.find(|(_, why)| why != model::UNDECIDED);
        let (seed, why) = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?} is found at seed {seed}: {}", why.lines().next().unwrap_or_default());
    }
}
