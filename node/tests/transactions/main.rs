//! Every order in which the steps of a few transactions can reach their keys, tried in stateright.
//!
//! **Promise.** What is explored is what a node runs: the functions of `quorate_node::transaction::commit`, and what a
//! key makes of their steps. A key is one state here; that its replicas act as one is shown by the models in
//! `../model/`. Anybody may stop at any step, and a step that nobody waits for any more may still arrive.
//!
//! Read in this order: `task` (how an `async` function becomes a state), `world` (the model and its rules), and the
//! configurations below. `docs/internals/model-checking.md` has the results.

mod task;
mod world;

use quorate_protocol::Defect;

use self::task::Job::{self, Ask, Commit, Get, Increment, Read, Settle, Snapshot, Tidy, Trim};
use self::world::{Before, Scenario, explore};

/// Adds one to each of two keys, and of three.
const TWO: &[(u8, bool)] = &[(0, true), (1, true)];
const THREE: &[(u8, bool)] = &[(0, true), (1, true), (2, true)];

fn scenario(parts: &'static [&'static [(u8, bool)]], before: &'static [Before], jobs: &'static [Job]) -> Scenario {
    Scenario { transactions: parts, before, jobs, forgets: 0, defect: None, is_bulk: false }
}

/// One of two keys has voted, and the client is dead.
fn half_voted(jobs: &'static [Job]) -> Scenario {
    scenario(&[TWO], &[Before::Vote(0, 0)], jobs)
}

/// One of two keys has voted and the client is dead, but the request to vote may still come to the other key.
fn m26() -> Scenario {
    half_voted(&[Job::LateVote(0, 1), Get(0), Increment(1), Settle(0), Settle(0)])
}

fn m27() -> Scenario {
    half_voted(&[Job::LateVote(0, 1), Ask(0), Increment(0), Get(1), Settle(0)])
}

fn m28() -> Scenario {
    let jobs = &[Job::LateVote(0, 2), Get(0), Get(2), Increment(1), Settle(0)];
    scenario(&[THREE], &[Before::Vote(0, 0), Before::Vote(0, 1)], jobs)
}

/// Each reads what the other writes.
fn m29() -> Scenario {
    scenario(&[&[(0, false), (1, true)], &[(0, true), (1, false)]], &[], &[Commit(0), Commit(1), Settle(0)])
}

/// Committed by somebody else while its coordinator was slow.
fn m30() -> Scenario {
    let before = &[Before::Vote(0, 0), Before::Vote(0, 1), Before::Commit(0, 0)];
    Scenario { forgets: 2, ..scenario(&[TWO], before, &[Job::Retry(0), Settle(0), Increment(0)]) }
}

fn m31() -> Scenario {
    Scenario { forgets: 1, ..scenario(&[TWO], &[], &[Commit(0), Job::Retry(0), Ask(0), Get(1)]) }
}

fn m33() -> Scenario {
    scenario(&[], &[Before::Push(7)], &[Tidy, Tidy, Trim(4), Read(1)])
}

fn m33_pushed() -> Scenario {
    scenario(&[], &[Before::Push(4)], &[Tidy, Job::Push(4, 7), Read(4)])
}

fn snapshot() -> Scenario {
    scenario(&[TWO], &[], &[Commit(0), Snapshot, Increment(1)])
}

fn bulk(keys: &'static [&'static [(u8, bool)]], forgets: u8, jobs: &'static [Job]) -> Scenario {
    Scenario { is_bulk: true, forgets, ..scenario(keys, &[], jobs) }
}

#[track_caller]
fn holds(scenario: &Scenario, states: usize) {
    assert_eq!(explore(scenario), (None, states));
}

#[track_caller]
fn breaks(scenario: Scenario, defect: Defect, rule: &str) {
    assert_eq!(explore(&Scenario { defect: Some(defect), ..scenario }).0, Some(rule), "{defect}");
}

#[test]
fn m26_two_settle_what_a_dead_client_has_left() {
    holds(&m26(), 10_890);
}

#[test]
fn m27_its_user_asks_what_became_of_it() {
    holds(&m27(), 10_215);
}

#[test]
fn m28_two_of_three_keys_have_voted() {
    holds(&m28(), 9_551);
}

#[test]
fn m29_two_transactions_each_read_what_the_other_writes() {
    holds(&m29(), 2_613);
}

#[test]
fn m30_a_transaction_is_sent_again_while_keys_forget_it() {
    holds(&m30(), 2_695);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m31_a_transfer_is_sent_twice_and_asked_about() {
    holds(&m31(), 179_603);
}

#[test]
fn m33_two_copy_a_log_one_trims_it_and_one_reads() {
    holds(&m33(), 7_208);
}

#[test]
fn m33_a_log_grows_while_it_is_copied_and_read() {
    holds(&m33_pushed(), 132);
}

#[test]
fn a_snapshot_beside_a_transfer() {
    holds(&snapshot(), 1_298);
}

#[test]
fn a_snapshot_of_one_busy_key_beside_a_transfer() {
    holds(&scenario(&[TWO], &[], &[Commit(0), Snapshot, Increment(1), Increment(1)]), 22_203);
}

#[test]
fn a_retry_finds_its_gets_stale_while_the_first_attempt_commits() {
    const JOBS: &[Job] = &[Job::Gets { which: 0, is_stale: false }, Job::Gets { which: 0, is_stale: true }, Get(0)];
    holds(&scenario(&[&[(0, true), (1, false), (2, false)]], &[], JOBS), 4_811);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_bulk_transaction_is_recovered_from_a_secondary_key_while_keys_forget_it() {
    holds(&bulk(&[THREE], 2, &[Commit(0), Job::SettleAt(0, 2), Get(0), Increment(1)]), 92_894);
}

#[test]
fn a_bulk_transaction_is_sent_twice_and_asked_about() {
    holds(&bulk(&[TWO], 1, &[Commit(0), Job::Retry(0), Ask(0)]), 16_782);
}

/// Each reads what the other writes.
const SKEW: &[&[(u8, bool)]] = &[&[(1, true), (2, true), (0, false)], &[(0, true), (1, false)]];

#[test]
fn a_key_that_is_read_again_after_the_votes_needs_no_vote() {
    const FIRST: Job = Job::Reread { which: 0, after_votes: true };
    const SECOND: Job = Job::Reread { which: 1, after_votes: true };
    holds(&bulk(SKEW, 0, &[FIRST, SECOND, Settle(0), Get(2), Increment(0)]), 13_652);
    holds(&bulk(SKEW, 0, &[FIRST, Commit(1), Settle(0), Snapshot]), 21_567);
}

/// So a transaction that its votes alone commit must hold the keys that it reads.
#[test]
fn a_second_read_before_the_votes_allows_write_skew() {
    let jobs = &[Job::Reread { which: 0, after_votes: false }, Commit(1)];
    assert_eq!(explore(&scenario(SKEW, &[], jobs)).0, Some("one order"));
}

#[test]
fn each_planted_bug_breaks_a_rule() {
    breaks(m29(), Defect::ReadKeyNotHeld, "one order");
    breaks(m29(), Defect::VoteNotCompared, "one order");
    breaks(m26(), Defect::NoNotRecorded, "all or none");
    breaks(scenario(&[TWO], &[], &[Commit(0), Settle(0)]), Defect::AbortedByTimeout, "all or none");
    breaks(m30(), Defect::ForgottenTakenForAborted, "all or none");
    breaks(m30(), Defect::CommitForgottenEarly, "all or none");
    breaks(m31(), Defect::ReadPastWriter, "one order");
    breaks(m26(), Defect::WritePastWriter, "one order");
    breaks(bulk(&[TWO], 0, &[Commit(0), Settle(0)]), Defect::PrimaryNotFollowed, "all or none");
    breaks(bulk(&[TWO], 1, &[Commit(0), Job::SettleAt(0, 1)]), Defect::CommitForgottenEarly, "all or none");
    breaks(snapshot(), Defect::SnapshotReadOnce, "one order");
    breaks(m33(), Defect::LogCutBeforeCopied, "no gap");
    breaks(m33_pushed(), Defect::LogChunkNotFull, "no gap");
    breaks(m33(), Defect::LogChunkReadWeakly, "no gap");
}
