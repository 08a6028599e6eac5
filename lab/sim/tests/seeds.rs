//! What any seed must do: nothing is broken, everything is tried, and the same seed does the same again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::thread;

use quorate_protocol::Defect;
use quorate_sim::campaign::{Campaign, OF_FEEDS, OF_PAGES};
use quorate_sim::fault::FaultKind;
use quorate_sim::options::{Limits, Options, Traffic};
use quorate_sim::run::{Report, simulate};
use quorate_sim::shrink::shrink;

/// Seeds of the campaign. The command `quorate sim --seeds N` runs more.
const SEEDS: u64 = 500;

/// Seeds within which a planted bug must be found. `cli/src/check/tests.rs` searches for all of them.
const SEEDS_PER_BUG: u64 = 2_000;

const THREADS: u64 = 2;

fn run(seed: u64) -> Report {
    simulate(&Options::draw(seed, Limits::default()), false)
}

/// The first of the seeds that breaks a promise with this bug.
fn first_failing(defect: Defect) -> Option<Report> {
    let limits = Limits { defect: Some(defect), traffic: Traffic::showing(defect), ..Limits::default() };
    let run = |seed| simulate(&Options::draw(seed, limits.clone()), false);
    (1..=SEEDS_PER_BUG).map(run).find(|report| !report.violations.is_empty())
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn no_seed_breaks_a_promise_and_every_fault_takes_effect() {
    let campaign = |thread: u64| {
        let mut campaign = Campaign::default();
        for seed in (1..=SEEDS).filter(|seed| seed % THREADS == thread) {
            let report = run(seed);
            assert!(report.violations.is_empty(), "seed {seed}: {}", report.violations[0]);
            campaign.add(&report);
        }
        campaign
    };
    let mut all = Campaign::default();
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|thread| scope.spawn(move || campaign(thread))).collect();
        for thread in threads {
            all.merge(&thread.join().expect("no seed fails"));
        }
    });
    assert_eq!(all.seeds, SEEDS);
    assert_eq!(all.missing_faults(), []);
    assert_eq!(all.missing_marks(), []);
    assert!(all.tally.lost_changes > SEEDS / 10, "crashes took {} unsynced changes", all.tally.lost_changes);
    assert!((600..995).contains(&all.success_permille()), "{} of 1000 operations succeeded", all.success_permille());
}

#[test]
fn the_first_seeds_of_the_campaign_break_no_promise() {
    for seed in 1..=20 {
        assert_eq!(run(seed).violations, [], "seed {seed}");
    }
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn nodes_that_play_the_worst_case_break_no_promise() {
    use Traffic::{Eventual, Linearizable, Membership, Mixed, Regions, Scan, Transactions, Types};
    for traffic in [Eventual, Linearizable, Mixed, Types, Scan, Transactions, Membership, Regions] {
        for seed in 1..=20 {
            let mut options = Options::draw(seed, Limits { traffic: Some(traffic), ..Limits::default() });
            options.play_worst_case(100_000);
            assert_eq!(simulate(&options, false).violations, [], "{traffic}, seed {seed}");
        }
    }
}

/// How many seeds each workload runs. `make test` runs the [`FIRST_SEEDS`], and `make test-all` the others.
const WORKLOADS: [(Traffic, u64); 19] = [
    (Traffic::Repair, SEEDS / 5),
    (Traffic::Membership, SEEDS),
    (Traffic::Upgrade, SEEDS / 2),
    (Traffic::Recovery, SEEDS / 2),
    (Traffic::Regions, SEEDS / 2),
    (Traffic::Clock, SEEDS / 2),
    (Traffic::Scan, SEEDS),
    (Traffic::Lock, SEEDS),
    (Traffic::Watch, SEEDS),
    (Traffic::Feed, SEEDS / 5),
    (Traffic::Staleness, SEEDS / 5),
    (Traffic::Types, SEEDS),
    (Traffic::Expiry, SEEDS / 5),
    (Traffic::Batch, SEEDS / 2),
    (Traffic::Transactions, SEEDS / 2),
    (Traffic::Log, SEEDS / 5),
    (Traffic::Backup, SEEDS / 2),
    (Traffic::Healing, SEEDS / 5),
    (Traffic::Availability, SEEDS / 2),
];

const FIRST_SEEDS: u64 = 5;

fn assert_no_violation(traffic: Traffic, seeds: RangeInclusive<u64>) {
    let limits = Limits { traffic: Some(traffic), ..Limits::default() };
    for seed in seeds {
        let report = simulate(&Options::draw(seed, limits.clone()), false);
        assert!(report.violations.is_empty(), "{traffic}, seed {seed}: {}", report.violations[0]);
    }
}

/// The first seeds of a workload break no promise.
fn hold(traffic: Traffic) {
    assert!(WORKLOADS.iter().any(|(listed, _)| *listed == traffic), "WORKLOADS lacks {traffic}");
    assert_no_violation(traffic, 1..=FIRST_SEEDS);
}

#[test]
#[ignore = "takes minutes; `make test-long` runs it"]
fn the_later_seeds_of_each_workload_break_no_promise() {
    thread::scope(|scope| {
        for (traffic, seeds) in WORKLOADS {
            scope.spawn(move || assert_no_violation(traffic, FIRST_SEEDS + 1..=seeds));
        }
    });
}

/// Hints bring nearly everything that a replica has missed, and so hide what comparing does not bring.
#[test]
fn replicas_get_what_they_missed_also_without_hints() {
    hold(Traffic::Repair);
}

/// Nothing that was promised is lost while the homes of keys change, and every change comes to its end.
#[test]
fn keys_move_while_clients_use_them() {
    hold(Traffic::Membership);
}

#[test]
fn twelve_nodes_heal_down_to_four_without_an_operator() {
    hold(Traffic::Healing);
}

#[test]
fn no_request_fails_beside_one_broken_node() {
    hold(Traffic::Availability);
}

#[test]
fn nodes_really_join_and_leave() {
    assert_runs_show(Traffic::Membership, ["has joined, and starts", "has left, and is stopped"]);
}

#[test]
fn new_replicas_copy_records_in_bulk() {
    assert_runs_show(Traffic::Membership, ["copy with 1 records"]);
}

/// Nodes of two releases work together, the upgrade is finalised, and nodes come back from lost disks.
#[test]
fn a_cluster_is_upgraded_and_nodes_are_rebuilt_while_clients_work() {
    hold(Traffic::Upgrade);
    let events = ["founds a cluster", "in generation 0", "in generation 2", "had lost", "mark your", "is stopping"];
    assert_runs_show(Traffic::Upgrade, events);
}

/// Keys with a majority lose nothing. The others keep what is left, and are served again.
#[test]
fn a_cluster_recovers_from_the_loss_of_most_copies_while_clients_work() {
    hold(Traffic::Recovery);
    let is_partial = |line: &str| !line.contains(" 0 keys are whole") && !line.contains(" 0 are damaged");
    assert!(some_run_has(Traffic::Recovery, |line| line.contains("recovers:") && is_partial(line)));
    assert!(some_run_has(Traffic::Recovery, |line| line.contains("recovers:") && !line.contains(" 0 have no copy")));
}

#[test]
fn local_levels_keep_their_promises_while_regions_change() {
    hold(Traffic::Regions);
    let events = ["at local_quorum@", "at each_quorum", "Region(Remove", "refilling", "purges", "commit T"];
    assert_runs_show(Traffic::Regions, events);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn nodes_restart_alone_and_names_are_used_again() {
    assert_runs_show(Traffic::Eventual, ["back to its snapshot"]);
    assert_runs_show(Traffic::Membership, ["has joined, and starts in generation 1"]);
}

#[test]
fn one_wrong_clock_of_three_changes_no_answer() {
    hold(Traffic::Clock);
    assert_runs_show(Traffic::Clock, ["-> c2 time "]);
}

/// The traces of the first 100 seeds. A seed runs only when its trace is asked for.
fn traces(traffic: Traffic) -> impl Iterator<Item = Vec<String>> {
    let limits = Limits { traffic: Some(traffic), ..Limits::default() };
    (1..=100).map(move |seed| simulate(&Options::draw(seed, limits.clone()), true).trace)
}

/// Each event is a part of some line in those traces.
fn assert_runs_show(traffic: Traffic, events: impl IntoIterator<Item = impl ToString>) {
    let mut missing: Vec<String> = events.into_iter().map(|event| event.to_string()).collect();
    let has_all = traces(traffic).any(|trace| {
        missing.retain(|event| !trace.iter().any(|line| line.contains(event)));
        missing.is_empty()
    });
    assert!(has_all, "no run of {traffic} has: {missing:?}");
}

/// Whether the trace of one of the first seeds has such a line.
fn some_run_has(traffic: Traffic, is_wanted: impl Fn(&str) -> bool) -> bool {
    traces(traffic).flatten().any(|line| is_wanted(&line))
}

/// Every key that is there all along is found once and in order, whoever fails or moves meanwhile.
#[test]
fn scans_find_every_key_while_others_write() {
    hold(Traffic::Scan);
}

/// Whoever has lost a lock overwrites nothing, although its writes come late and by other nodes.
#[test]
fn a_late_holder_of_a_lock_overwrites_nothing() {
    hold(Traffic::Lock);
}

/// Whoever follows all keys is told the last state of each, whatever has failed meanwhile.
#[test]
fn the_last_state_of_every_key_is_told() {
    hold(Traffic::Watch);
}

#[test]
fn a_consumer_of_the_feed_ends_with_the_bucket() {
    hold(Traffic::Feed);
}

#[test]
fn no_read_is_staler_than_it_claims() {
    hold(Traffic::Staleness);
    assert_runs_show(Traffic::Staleness, OF_FEEDS.iter().map(|mark| format!("marks {mark}")));
}

/// Every replica and every read shows of a collection what the operations that it knows of say.
#[test]
fn collections_and_counters_merge_as_their_operations_say() {
    hold(Traffic::Types);
    assert_runs_show(Traffic::Types, OF_PAGES.iter().map(|mark| format!("marks {mark}")));
}

/// No value is shown after its time, and none comes back.
#[test]
fn values_expire_for_good() {
    hold(Traffic::Expiry);
}

#[test]
fn a_write_of_a_batch_keeps_the_promises_of_a_single_one() {
    hold(Traffic::Batch);
}

#[test]
fn transactions_are_strictly_serializable_and_logs_keep_their_order() {
    hold(Traffic::Transactions);
    hold(Traffic::Log);
}

#[test]
fn a_backup_is_of_one_instant() {
    hold(Traffic::Backup);
}

/// Campaigns that always began at the same seed had the code fitted to it. What fails elsewhere is written down and
/// stays fixed, as far as a seed still gives the same run.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn no_seed_that_ever_failed_breaks_a_promise() {
    let lines = include_str!("failed-seeds").lines().filter(|line| !line.starts_with('#'));
    for line in lines {
        let mut words = line.split_whitespace();
        let (seed, traffic) = (words.next().expect("a seed"), words.next().expect("a workload"));
        let named = || *Traffic::ALL.iter().find(|one| one.to_string() == traffic).expect("the name of a workload");
        let traffic = (traffic != "any").then(named);
        let limits = Limits { traffic, ..Limits::default() };
        let report = simulate(&Options::draw(seed.parse().expect("a number"), limits), false);
        assert!(report.violations.is_empty(), "{line}: {}", report.violations[0]);
    }
}

/// In this run a node leaves, and joins again at a wrong address before its peers miss its old process.
#[test]
fn no_keys_move_to_a_node_for_the_answers_of_its_earlier_process() {
    let limits = Limits { traffic: Some(Traffic::Lock), without: [FaultKind::ClockJump].into(), ..Limits::default() };
    let report = simulate(&Options::draw(886_560_154_165, limits), false);
    assert!(report.violations.is_empty(), "{}", report.violations[0]);
}

#[test]
fn a_seed_does_the_same_again_and_another_does_not() {
    let hash = |seed| run(seed).trace_hash;
    let hashes: BTreeMap<u64, u64> = (1..=20).map(|seed| (seed, hash(seed))).collect();
    assert!(hashes.iter().all(|(seed, first)| hash(*seed) == *first));
    assert_eq!(hashes.values().collect::<BTreeSet<_>>().len(), hashes.len());
}

#[test]
fn keeping_the_trace_changes_nothing() {
    let options = Options::draw(3, Limits::default());
    let (with, without) = (simulate(&options, true), simulate(&options, false));
    assert_eq!(with.trace_hash, without.trace_hash);
    assert!(with.trace.len() > 1_000 && without.trace.is_empty());
    assert!(simulate(&options, true).trace == with.trace, "the same words too");
}

#[test]
fn a_failing_run_is_made_smaller_and_still_fails_in_the_same_way() {
    let failed = first_failing(Defect::SessionNotAwaited).expect("found soon");
    let (kind, operations) = (failed.violations[0].kind, failed.options.operations);
    let mut trials = 0;
    let small = shrink(failed, || {
        trials += 1;
        trials < 60
    });
    assert!(small.violations.iter().any(|violation| violation.kind == kind), "{kind}: {:?}", small.violations);
    assert!(small.options.operations < operations / 2, "{} operations are left", small.options.operations);
    let again = simulate(&Options::draw(small.options.seed, small.options.limits.clone()), false);
    assert_eq!((again.trace_hash, again.violations), (small.trace_hash, small.violations));
}
