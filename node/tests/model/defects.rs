//! The models' own test: with a rule of the protocol broken, they find a run that shows it.

use quorate_protocol::Defect;
use quorate_protocol::replica::record::WriteMode;

use crate::chain::shortest;
use crate::configurations::{
    AFTER_A_DEAD_BRANCH, AFTER_A_DEFEAT, AFTER_A_DELETE, AFTER_A_MOVE, AFTER_A_PUT, AFTER_AN_EARLIER_FAILURE,
    AFTER_AN_END, AFTER_AN_END_AND_A_RETRY, AFTER_AN_END_AND_AN_EVENTUAL_PUT, AFTER_HALF_A_PUT, AFTER_TWO_PREPARED,
};
use crate::history::Do::{Agree, Cas, CasAbsent, Delete, End, EventualGet, EventualPut, Get, Increment, Put, Vote};
use crate::ledger::Rule;
use crate::scenario::{Crash, Cue, Scenario};

/// Searches for the nearest run that breaks this rule, whatever other rules it breaks on the way, and finds it so many
/// steps away.
#[track_caller]
pub(crate) fn breaks(rule: Rule, steps: usize, scenario: &Scenario) {
    let explored = shortest(&Scenario { rule: Some(rule), ..scenario.clone() });
    let found = explored.broken.map(|(rule, steps)| (rule, steps.len()));
    assert_eq!(found, Some((rule, steps)), "after {} states", explored.states);
}

fn with(defect: Defect, clients: &'static [&'static [crate::history::Do]]) -> Scenario {
    Scenario { defect: Some(defect), ..Scenario::new(clients) }
}

#[test]
fn a_read_without_repair_goes_back() {
    breaks(Rule::Linearizable, 10, &with(Defect::ChainReadUnrepaired, &[&[Put(10)], &[Get, Get]]));
}

#[test]
fn a_ballot_used_twice_carries_two_states() {
    breaks(
        Rule::OneStatePerBallot,
        8,
        &Scenario {
            write_mode: WriteMode::LinOnly,
            deadlines: true,
            ..with(Defect::BallotUsedTwice, &[&[Put(10), Put(20), Put(30)]])
        },
    );
}

#[test]
fn an_acceptor_that_does_not_compare_breaks_its_promise() {
    breaks(Rule::PromisesRise, 8, &with(Defect::AcceptWithoutPromiseCheck, &[&[Put(10)], &[Put(20)]]));
}

#[test]
fn a_proposer_that_extends_another_state_than_the_highest_loses_what_was_chosen() {
    let scenario = with(Defect::HighestAcceptedIgnored, &[&[Put(10)], &[Put(20), Put(30)]]);
    breaks(Rule::ChosenExtendsChosen, 10, &Scenario { prelude: AFTER_HALF_A_PUT, ..scenario });
}

#[test]
fn a_late_acknowledgement_that_counts_makes_an_answer_of_what_is_not_chosen() {
    let scenario = with(Defect::LateAcceptCounts, &[&[Put(10)], &[Put(20)]]);
    breaks(Rule::AnsweredIsChosen, 5, &Scenario { rounds_max: 2, prelude: AFTER_A_DEFEAT, ..scenario });
}

#[test]
fn a_failure_answered_from_an_undecided_state_may_never_have_been() {
    breaks(Rule::Linearizable, 10, &with(Defect::UndecidedLeft, &[&[Put(10)], &[CasAbsent(20), Get]]));
}

#[test]
fn a_read_at_quorum_that_is_not_told_of_an_accepted_state_misses_an_acknowledged_put() {
    breaks(Rule::AcknowledgedIsSeen, 8, &with(Defect::QuorumMissesChosen, &[&[Put(10)], &[EventualGet]]));
}

#[test]
fn a_read_at_quorum_that_is_not_told_of_a_vote_misses_a_committed_transaction() {
    breaks(Rule::AcknowledgedIsSeen, 8, &with(Defect::QuorumMissesCommit, &[&[Vote(10)], &[EventualGet]]));
}

/// T35.
#[test]
fn an_undecided_version_that_is_shown_was_not_chosen() {
    let scenario = with(Defect::UndecidedShown, &[&[Put(10)], &[Put(20)]]);
    breaks(Rule::ShownIsChosen, 6, &Scenario { learns: true, prelude: AFTER_HALF_A_PUT, ..scenario });
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn what_joins_a_round_and_is_answered_from_its_promises_misses_what_was_acknowledged_before() {
    let scenario = with(Defect::JoinedAnsweredEarly, &[&[Put(10)], &[Put(20)], &[Cas(20, 30)]]);
    breaks(
        Rule::Linearizable,
        10,
        &Scenario { write_mode: WriteMode::LinOnly, joins: true, deadlines: true, ..scenario },
    );
}

#[test]
fn a_retry_that_is_not_looked_up_counts_twice() {
    breaks(Rule::Linearizable, 9, &Scenario { retries: true, ..with(Defect::RetryAppliedTwice, &[&[Increment]]) });
}

#[test]
fn what_was_called_not_applied_is_applied() {
    breaks(
        Rule::Linearizable,
        9,
        &Scenario { deadlines: true, ..with(Defect::DefiniteFailureAfterAccept, &[&[Put(10)], &[Get]]) },
    );
}

#[test]
fn a_put_that_was_acknowledged_before_a_delete_survives_it_if_absorbed_after() {
    breaks(Rule::Linearizable, 14, &with(Defect::AbsorbedAfterChange, &[&[EventualPut(10)], &[Delete, Get]]));
}

/// T14. Random schedules had missed this one.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_replica_that_judges_by_its_own_state_hides_an_acknowledged_put() {
    let scenario = with(Defect::CleanJudgedByReplier, &[&[EventualPut(10)], &[Put(20)], &[Put(30), Get]]);
    let scenario = Scenario { prelude: AFTER_A_DEAD_BRANCH, ..scenario };
    breaks(Rule::AcknowledgedIsSeen, 7, &scenario);
    breaks(
        Rule::Linearizable,
        14,
        &Scenario { clients: &[&[EventualPut(10)], &[Put(20)], &[Put(30), Get, Get]], ..scenario },
    );
}

/// T13.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_one_round_trip_delete_among_eventual_puts_is_survived_by_an_earlier_one() {
    let scenario = with(Defect::StickyInMixedBucket, &[&[Put(10), Delete, Get], &[EventualPut(20)]]);
    breaks(Rule::Linearizable, 14, &Scenario { rounds_max: 2, prelude: AFTER_A_PUT, ..scenario });
}

#[test]
fn a_client_that_trusts_an_unrecorded_failure_is_told_wrong() {
    let scenario = with(Defect::UnrecordedFailureTrusted, &[&[Cas(20, 10)], &[Put(20), Get]]);
    breaks(Rule::Linearizable, 7, &Scenario { retries: true, prelude: AFTER_AN_EARLIER_FAILURE, ..scenario });
}

/// M9, T17.
#[test]
fn a_promise_that_is_lost_in_a_crash_lets_two_states_be_chosen_side_by_side() {
    let scenario = Scenario::new(&[&[Put(10)], &[Put(20)]]);
    breaks(
        Rule::ChosenExtendsChosen,
        5,
        &Scenario { crash: Some(Crash::PromiseLost), prelude: AFTER_TWO_PREPARED, ..scenario },
    );
}

/// M9: promises in memory, without the floor that makes up for them.
#[test]
fn a_node_that_restarts_without_a_floor_lets_two_states_be_chosen_side_by_side() {
    let scenario = Scenario::new(&[&[Put(10)], &[Put(20)]]);
    breaks(
        Rule::ChosenExtendsChosen,
        5,
        &Scenario { crash: Some(Crash::RestartWithoutFloor), prelude: AFTER_TWO_PREPARED, ..scenario },
    );
}

/// M10, T16: without quarantine.
#[test]
fn a_replica_that_forgot_everything_and_votes_loses_what_was_chosen() {
    breaks(Rule::Linearizable, 9, &Scenario { crash: Some(Crash::RecordLost), ..Scenario::new(&[&[Put(10)], &[Get]]) });
}

#[test]
fn a_node_that_restarts_under_its_old_boot_uses_a_ballot_twice() {
    breaks(
        Rule::OneStatePerBallot,
        7,
        &Scenario { crash: Some(Crash::RestartUnderOldBoot), ..Scenario::new(&[&[Put(10), Put(20)]]) },
    );
}

#[test]
fn a_replica_that_forgets_a_promise_with_its_record_accepts_what_had_lost() {
    let scenario = with(Defect::PurgedPromiseForgotten, &[&[Put(30)], &[Put(10), Delete, End]]);
    breaks(Rule::ChosenExtendsChosen, 4, &Scenario { purges: true, learns: true, prelude: AFTER_AN_END, ..scenario });
}

#[test]
fn an_operation_that_is_forgotten_with_a_record_is_applied_again() {
    let scenario = with(Defect::PurgedOperationsForgotten, &[&[Put(10), Delete, End, Get]]);
    let scenario = Scenario { purges: true, learns: true, retries: true, rounds_max: 2, ..scenario };
    breaks(Rule::Linearizable, 12, &Scenario { prelude: AFTER_AN_END_AND_A_RETRY, ..scenario });
}

#[test]
fn a_chain_that_was_not_ended_goes_on_after_records_are_gone() {
    let scenario = with(Defect::PurgedUnended, &[&[Put(10), Delete], &[Put(20)]]);
    let scenario = Scenario { purges: true, learns: true, prelude: AFTER_A_DELETE, ..scenario };
    breaks(Rule::ChosenExtendsChosen, 7, &scenario);
    breaks(Rule::DeletedStaysDeleted, 7, &scenario);
}

#[test]
fn an_old_value_that_is_taken_after_a_record_is_gone_comes_back() {
    let scenario = with(Defect::PurgedValueTaken, &[&[EventualPut(10), Delete, End, Get]]);
    let scenario = Scenario { purges: true, learns: true, prelude: AFTER_AN_END_AND_AN_EVENTUAL_PUT, ..scenario };
    breaks(Rule::Linearizable, 11, &scenario);
}

/// A node loses an eventual put that others have, and says that the key is deleted.
#[test]
fn asked_once_whether_a_key_is_deleted_replicas_speak_of_different_times() {
    let scenario = with(Defect::PurgedAskedOnce, &[&[EventualPut(10), Delete, End, EventualPut(20)]]);
    let scenario = Scenario { purges: true, learns: true, prelude: AFTER_AN_END_AND_AN_EVENTUAL_PUT, ..scenario };
    breaks(Rule::DeletedStaysDeleted, 6, &Scenario { crash: Some(Crash::Restart), ..scenario });
}

fn moving(defect: Defect, clients: &'static [&'static [crate::history::Do]], prelude: &'static [Cue]) -> Scenario {
    Scenario { homes: &[0, 1, 2], moves_to: &[1, 2, 3], prelude, ..with(defect, clients) }
}

#[test]
fn a_state_that_is_left_over_from_other_homes_is_taken_for_chosen() {
    let scenario = with(Defect::LeftoverTakenForChosen, &[&[Put(10)], &[CasAbsent(20)], &[Get], &[Get]]);
    let scenario = Scenario { homes: &[0, 1, 2, 3, 4], moves_to: &[0, 1, 2], ..scenario };
    breaks(Rule::Linearizable, 9, &Scenario { prelude: AFTER_A_MOVE, ..scenario });
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn what_only_old_homes_have_chosen_is_missing_after_the_move() {
    let prelude = &[
        Cue::Move,
        Cue::Take(2, 1),
        Cue::Take(3, 1),
        Cue::Take(3, 2),
        Cue::Hear(0),
        Cue::Begin(0),
        Cue::Prepare(0, 0),
        Cue::Prepare(0, 1),
    ];
    breaks(Rule::Linearizable, 7, &moving(Defect::OldMajorityCounts, &[&[Put(10)], &[Get]], prelude));
}

#[test]
fn a_home_that_was_filled_from_one_old_one_misses_what_others_have_chosen() {
    breaks(Rule::Linearizable, 7, &moving(Defect::FilledFromOne, &[&[Put(10)], &[Get]], AFTER_A_PUT));
}

#[test]
fn what_is_undecided_may_have_been_chosen() {
    breaks(Rule::Linearizable, 8, &moving(Defect::UndecidedNotTaken, &[&[Put(10)], &[Get]], AFTER_A_PUT));
}

fn agreeing(defect: Defect) -> Scenario {
    let scenario = with(defect, &[&[Agree], &[Agree]]);
    Scenario { homes: &[0, 1], moves_to: &[0, 2], write_mode: WriteMode::LinOnly, learns: true, ..scenario }
}

#[test]
fn two_layouts_follow_one_if_the_register_is_not_compared() {
    breaks(Rule::OneLayoutPerEpoch, 16, &Scenario { rounds_max: 2, ..agreeing(Defect::RegisterNotCompared) });
}

#[test]
fn two_layouts_follow_one_if_a_newer_one_is_ignored() {
    breaks(Rule::OneLayoutPerEpoch, 15, &agreeing(Defect::NewerLayoutIgnored));
}

/// Nobody has the put when they are asked, and it arrives after that.
#[test]
fn a_write_that_its_node_has_lost_comes_after_a_purge_if_that_node_answers_too_early() {
    let scenario = Scenario::new(&[&[EventualPut(10), Delete, End, EventualPut(20)]]);
    let scenario = Scenario { purges: true, learns: true, prelude: AFTER_AN_END_AND_AN_EVENTUAL_PUT, ..scenario };
    breaks(Rule::DeletedStaysDeleted, 6, &Scenario { crash: Some(Crash::RestartUnknown), ..scenario });
}
