//! The configurations, and how many states each has.
//!
//! A number that changes is no failure of the protocol: it says that the protocol is another one, and that its author
//! may look again at what that allows. `make test` runs those of up to 15,000 states, and `make test-all` the
//! others, except those named `large_`. `make model` runs all.
//!
//! Where nothing else is said, a proposer has one round, a beaten one rests, and nobody is told what was chosen.

use std::collections::BTreeSet;

use quorate_protocol::notes::Mark;
use quorate_protocol::replica::record::WriteMode;

use crate::chain::explore;
use crate::history::Do::{
    self, Agree, Cas, CasAbsent, CasUnchanged, Commit, Delete, End, EventualGet, EventualPut, Get, Increment, Put, Vote,
};
use crate::scenario::{Crash, Cue, Scenario};

/// The put of the first client was answered; the third node has not heard of it.
pub(crate) const AFTER_A_PUT: &[Cue] =
    &[Cue::Begin(0), Cue::Prepare(0, 0), Cue::Prepare(0, 1), Cue::Accept(0, 0), Cue::Accept(0, 1)];

/// T1: the put of the first client was accepted by its own node alone.
pub(crate) const AFTER_HALF_A_PUT: &[Cue] = &[Cue::Begin(0), Cue::Prepare(0, 0), Cue::Prepare(0, 1), Cue::Accept(0, 0)];

/// Both proposers have their promises, the second one from the second node, too.
pub(crate) const AFTER_TWO_PREPARED: &[Cue] =
    &[Cue::Begin(0), Cue::Prepare(0, 0), Cue::Prepare(0, 1), Cue::Begin(1), Cue::Prepare(1, 1), Cue::Prepare(1, 2)];

/// The put of the first client was accepted by its own node alone, and its proposer is beaten by the second one, whose
/// state was accepted by its own node alone.
pub(crate) const AFTER_A_DEFEAT: &[Cue] = &[
    Cue::Begin(0),
    Cue::Prepare(0, 0),
    Cue::Prepare(0, 1),
    Cue::Accept(0, 0),
    Cue::Begin(1),
    Cue::Prepare(1, 1),
    Cue::Prepare(1, 2),
    Cue::Accept(0, 1),
    Cue::Accept(0, 2),
    Cue::Accept(1, 1),
];

/// T14: the third node prepared before the eventual put came to the second one, the second node prepared lower and took
/// the put in.
pub(crate) const AFTER_A_DEAD_BRANCH: &[Cue] = &[
    Cue::Begin(1),
    Cue::Prepare(1, 2),
    Cue::Begin(2),
    Cue::Prepare(2, 1),
    Cue::Prepare(2, 2),
    Cue::Begin(0),
    Cue::Ask(0, 1),
    Cue::Prepare(1, 0),
];

/// The compare-and-set of the first client was sent twice; the first sending failed without a record. Then the second
/// client put what it had expected.
pub(crate) const AFTER_AN_EARLIER_FAILURE: &[Cue] = &[
    Cue::Begin(0),
    Cue::Prepare(0, 0),
    Cue::SendAgain(0),
    Cue::Prepare(0, 1),
    Cue::Begin(1),
    Cue::Prepare(1, 0),
    Cue::Prepare(1, 1),
    Cue::Accept(1, 0),
    Cue::Accept(1, 1),
];

/// The first client's put was answered, and then its delete.
pub(crate) const AFTER_A_DELETE: &[Cue] = &[Cue::Done(0), Cue::Done(1)];

/// The first client's put and delete were answered, and its node has promises for the end of the chain.
pub(crate) const BEFORE_AN_END: &[Cue] =
    &[Cue::Done(0), Cue::Done(1), Cue::Begin(2), Cue::Prepare(0, 1), Cue::Prepare(0, 2)];

/// The first client has put and deleted a value, and its node has ended the chain. The first node has learnt of the end
/// after it had answered the second one's proposer.
pub(crate) const AFTER_A_MISSED_END: &[Cue] = &[
    Cue::Done(0),
    Cue::Done(1),
    Cue::Begin(2),
    Cue::Prepare(0, 1),
    Cue::Prepare(0, 2),
    Cue::Accept(0, 1),
    Cue::Begin(3),
    Cue::Prepare(1, 0),
    Cue::Accept(0, 0),
    Cue::Accept(0, 2),
    Cue::Learn(0, 0),
    Cue::Learn(0, 1),
    Cue::Learn(0, 2),
];

/// The second client has put and deleted a value, and its node has ended the chain. The first client's put, which was
/// prepared before all that, is still under way.
pub(crate) const AFTER_AN_END: &[Cue] =
    &[Cue::Begin(0), Cue::Prepare(0, 0), Cue::Prepare(0, 2), Cue::Done(1), Cue::Done(2), Cue::Done(3)];

/// The client's put was sent twice. The first sending was answered and then a delete, and its node has ended the chain.
pub(crate) const AFTER_AN_END_AND_A_RETRY: &[Cue] = &[
    Cue::Begin(0),
    Cue::SendAgain(0),
    Cue::Prepare(0, 0),
    Cue::Prepare(0, 1),
    Cue::Accept(0, 0),
    Cue::Accept(0, 1),
    Cue::Done(1),
    Cue::Done(2),
];

/// The client's eventual put was acknowledged and then its delete, and its node has ended the chain.
pub(crate) const AFTER_AN_END_AND_AN_EVENTUAL_PUT: &[Cue] =
    &[Cue::Begin(0), Cue::Ask(0, 1), Cue::Ask(0, 2), Cue::Done(1), Cue::Done(2)];

/// Five replicas have become three. The put of the first client was accepted by its own node alone, and so was the
/// compare-and-set of the second one, at a higher ballot. Nobody had both promises, and nothing was chosen.
pub(crate) const AFTER_A_MOVE: &[Cue] = &[
    Cue::Begin(0),
    Cue::Prepare(0, 0),
    Cue::Prepare(0, 2),
    Cue::Prepare(0, 3),
    Cue::Accept(0, 0),
    Cue::Begin(1),
    Cue::Prepare(1, 1),
    Cue::Prepare(1, 3),
    Cue::Prepare(1, 4),
    Cue::Accept(1, 1),
    Cue::GiveUp(0),
    Cue::GiveUp(1),
    Cue::Move,
    Cue::Take(0, 2),
    Cue::Take(0, 3),
    Cue::Take(1, 3),
    Cue::Take(1, 4),
    Cue::Take(2, 3),
    Cue::Take(2, 4),
    Cue::Move,
    Cue::Hear(0),
    Cue::Hear(1),
    Cue::Hear(2),
    Cue::Hear(3),
];

/// The first client's eventual put was acknowledged. Then the second one's put was accepted by all who had missed that,
/// while the key moves from the first node to the fourth one. They have not heard that the put was chosen.
const AFTER_A_MISSED_PUT: &[Cue] = &[
    Cue::Move,
    Cue::Begin(0),
    Cue::Ask(0, 1),
    Cue::Begin(1),
    Cue::Hear(1),
    Cue::Prepare(1, 1),
    Cue::Prepare(1, 2),
    Cue::Accept(1, 1),
    Cue::Accept(1, 2),
    Cue::Accept(1, 3),
];

/// Visits every state; `marks` are branches that must have been taken on the way. Every operation is answered in some
/// run.
#[track_caller]
pub(crate) fn holds(scenario: &Scenario, states: usize, marks: &[Mark]) {
    holds_without(scenario, None, states, marks);
}

/// Likewise, but for one operation that never can be answered.
#[track_caller]
pub(crate) fn holds_without(scenario: &Scenario, beaten: Option<usize>, states: usize, marks: &[Mark]) {
    let explored = explore(scenario);
    if let Some((rule, steps)) = explored.broken {
        let steps: Vec<String> = steps.iter().map(|step| format!("  {step:?}")).collect();
        panic!("{rule:?} is broken by\n{}", steps.join("\n"));
    }
    let expected: BTreeSet<usize> = (0..scenario.operations().count()).filter(|at| Some(*at) != beaten).collect();
    assert_eq!(explored.answered, expected, "operations that are answered in some run");
    assert!(marks.iter().all(|mark| explored.marks.contains(mark)), "not all of {marks:?} in {:?}", explored.marks);
    assert_eq!(explored.states, states, "states, the farthest {} steps away", explored.depth);
}

fn last_waits(clients: &'static [&'static [Do]]) -> Scenario {
    Scenario { last_waits: true, ..Scenario::new(clients) }
}

fn learns(clients: &'static [&'static [Do]]) -> Scenario {
    Scenario { learns: true, ..Scenario::new(clients) }
}

fn retries(clients: &'static [&'static [Do]]) -> Scenario {
    Scenario { retries: true, ..Scenario::new(clients) }
}

fn deadlines(clients: &'static [&'static [Do]]) -> Scenario {
    Scenario { deadlines: true, ..Scenario::new(clients) }
}

fn restarts(clients: &'static [&'static [Do]]) -> Scenario {
    Scenario { crash: Some(Crash::Restart), ..Scenario::new(clients) }
}

fn purges(clients: &'static [&'static [Do]], prelude: &'static [Cue]) -> Scenario {
    Scenario { purges: true, prelude, ..learns(clients) }
}

fn lin_only(scenario: Scenario) -> Scenario {
    Scenario { write_mode: WriteMode::LinOnly, ..scenario }
}

fn two_rounds(scenario: Scenario) -> Scenario {
    Scenario { rounds_max: 2, ..scenario }
}

fn moves(clients: &'static [&'static [Do]], homes: &'static [usize], moves_to: &'static [usize]) -> Scenario {
    Scenario { homes, moves_to, prelude: &[Cue::Move], ..Scenario::new(clients) }
}

fn moved(clients: &'static [&'static [Do]]) -> Scenario {
    Scenario { prelude: AFTER_A_MOVE, ..moves(clients, &[0, 1, 2, 3, 4], &[0, 1, 2]) }
}

fn agrees(clients: &'static [&'static [Do]]) -> Scenario {
    lin_only(Scenario { prelude: &[], learns: true, ..moves(clients, &[0, 1], &[0, 2]) })
}

/// T1.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m1_a_put_and_a_compare_and_set_then_a_read() {
    let marks = [
        Mark::ChainReadRepaired,
        Mark::UndecidedAdopted,
        Mark::RoundContended,
        Mark::CasFailureRecorded,
        Mark::CasFailureUnrecorded,
    ];
    holds(&last_waits(&[&[Put(10)], &[CasAbsent(20)], &[Get]]), 44_527, &marks);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m2_two_compare_and_sets_with_one_token_then_a_read() {
    let marks = [Mark::ChainReadRepaired, Mark::UndecidedAdopted, Mark::RoundContended, Mark::CasFailureRecorded];
    holds(&last_waits(&[&[CasUnchanged(10)], &[CasUnchanged(20)], &[Get]]), 39_667, &marks);
}

/// T2: the promises of the second proposer reject the read's repair.
#[test]
fn m1_a_read_whose_repair_is_rejected_begins_again() {
    let scenario = Scenario { reads_try_again: true, ..Scenario::new(&[&[Put(10)], &[CasAbsent(20)], &[Get]]) };
    holds_without(
        &Scenario { prelude: AFTER_A_DEFEAT, ..scenario },
        Some(0),
        4_048,
        &[Mark::ChainReadRepaired, Mark::ChainReadContended],
    );
}

/// T9: it finds what it had sent, or does not.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_beaten_proposer_tries_again_at_another_ballot() {
    let scenario = two_rounds(Scenario::new(&[&[Put(10)], &[CasAbsent(20)]]));
    holds(
        &Scenario { prelude: AFTER_A_DEFEAT, ..scenario },
        73_876,
        &[Mark::UndecidedAdopted, Mark::OnceFound, Mark::CasFailureRecorded],
    );
}

#[test]
fn m3_a_put_and_one_reader_twice() {
    holds(&Scenario::new(&[&[Put(10)], &[Get, Get]]), 8_091, &[Mark::ChainReadFast, Mark::ChainReadRepaired]);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m4_a_retried_increment_counts_once() {
    holds(&retries(&[&[Increment]]), 26_037, &[Mark::OnceFound, Mark::UndecidedAdopted, Mark::RoundContended]);
}

/// T5.
#[test]
fn m5_a_compare_and_set_whose_first_sending_failed_then_a_read() {
    let scenario = Scenario { prelude: AFTER_AN_EARLIER_FAILURE, ..retries(&[&[Cas(20, 10)], &[Put(20), Get]]) };
    holds(&scenario, 14_915, &[Mark::ChainReadRepaired]);
}

#[test]
fn m6_an_eventual_put_and_one_reader_twice() {
    holds(&Scenario::new(&[&[EventualPut(10)], &[Get, Get]]), 6_967, &[Mark::ChainReadDirty, Mark::Absorbed]);
}

/// T12.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m7_an_eventual_put_and_a_delete_then_a_read() {
    let marks = [Mark::ChainReadDirty, Mark::ChainReadRepaired, Mark::Absorbed, Mark::UndecidedAdopted];
    holds(&Scenario::new(&[&[EventualPut(10)], &[Delete, Get]]), 19_386, &marks);
}

/// T75. The read goes to a node of its own, and is answered only if it comes before the vote or after the outcome.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m32_a_vote_and_its_outcome_beside_an_eventual_put_and_a_read() {
    let scenario = Scenario {
        prelude: &[Cue::Done(0)],
        learns: true,
        ..Scenario::new(&[&[Vote(20), Commit], &[EventualPut(10), Get]])
    };
    holds(&scenario, 75_284, &[Mark::Absorbed, Mark::StickyRound]);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn reads_at_quorum_see_a_linearizable_put_and_do_not_go_back() {
    let scenario = Scenario { prelude: AFTER_HALF_A_PUT, ..Scenario::new(&[&[Put(10)], &[EventualGet, EventualGet]]) };
    holds(&scenario, 29_391, &[Mark::ChainReadFast, Mark::ChainReadRepaired, Mark::BlockingRepair]);
}

/// A replica shows the put from memory, and then forgets that it was chosen.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn reads_at_quorum_do_not_go_back_after_a_crash() {
    let scenario = Scenario { prelude: AFTER_A_PUT, ..learns(&[&[Put(10)], &[EventualGet, EventualGet]]) };
    holds(&Scenario { crash: Some(Crash::Restart), ..scenario }, 198_614, &[Mark::ChainReadFast]);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_read_at_quorum_sees_a_put_whose_state_the_next_one_has_replaced() {
    let scenario = Scenario { prelude: AFTER_A_PUT, ..Scenario::new(&[&[Put(10), Delete], &[EventualGet]]) };
    holds(&scenario, 73_839, &[Mark::ChainReadRepaired]);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_read_at_quorum_sees_a_transaction_whose_outcome_is_not_written_yet() {
    let scenario = Scenario { prelude: &[Cue::Done(0)], ..learns(&[&[Vote(20), Commit], &[EventualGet]]) };
    holds(&scenario, 94_633, &[Mark::ChainReadFast]);
}

/// T36.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m8_an_eventual_put_and_a_compare_and_set_then_a_read() {
    let marks = [Mark::ChainReadDirty, Mark::ChainReadRepaired, Mark::Absorbed, Mark::CasFailureRecorded];
    holds(&Scenario::new(&[&[EventualPut(10)], &[CasAbsent(20), Get]]), 19_386, &marks);
}

/// T14.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m8_an_eventual_put_that_only_a_losing_state_has_seen() {
    let scenario = Scenario::new(&[&[EventualPut(10)], &[Put(20)], &[Put(30), Get]]);
    holds_without(
        &Scenario { prelude: AFTER_A_DEAD_BRANCH, ..scenario },
        Some(1),
        5_056,
        &[Mark::ChainReadDirty, Mark::Absorbed],
    );
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m9_a_node_restarts_between_two_puts_and_reads() {
    holds(&restarts(&[&[Put(10), Put(20), Get]]), 32_215, &[Mark::ChainReadRepaired]);
}

#[test]
fn m9_a_node_restarts_while_another_reads() {
    holds(&restarts(&[&[Put(10)], &[Get]]), 14_302, &[Mark::ChainReadRepaired]);
}

/// What it had learnt was in memory, too.
#[test]
fn m9_a_node_restarts_while_replicas_learn() {
    holds(&Scenario { learns: true, ..restarts(&[&[Put(10), Get]]) }, 11_511, &[Mark::ChainReadFast]);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m11_two_puts_in_one_round_trip_each_and_a_compare_and_set() {
    let marks = [Mark::StickyRound, Mark::AcceptRejected, Mark::UndecidedAdopted, Mark::CasFailureRecorded];
    holds(&lin_only(Scenario::new(&[&[Put(10), Put(20)], &[CasAbsent(30)]])), 92_333, &marks);
}

/// What was sent before the end arrives after some have removed their records, or all.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m12_a_put_from_before_the_end_and_one_after_it() {
    let scenario = purges(&[&[Put(30)], &[Put(10), Delete, End, Put(20)]], AFTER_AN_END);
    holds_without(&scenario, Some(0), 29_948, &[Mark::KeyPurged]);
}

#[test]
fn m12_a_sending_from_before_the_end_then_a_read() {
    let scenario = purges(&[&[Put(10), Delete, End, Get]], AFTER_AN_END_AND_A_RETRY);
    holds(&Scenario { retries: true, ..two_rounds(scenario) }, 7_649, &[Mark::KeyPurged]);
}

#[test]
fn m12_an_eventual_put_from_before_the_end_and_one_after_it_then_a_read() {
    let scenario = purges(&[&[EventualPut(10), Delete, End, EventualPut(20), Get]], AFTER_AN_END_AND_AN_EVENTUAL_PUT);
    holds(&scenario, 5_567, &[Mark::KeyPurged, Mark::Absorbed]);
}

#[test]
fn m12_a_node_restarts_and_has_lost_an_eventual_put() {
    let scenario = purges(&[&[EventualPut(10), Delete, End, EventualPut(20)]], AFTER_AN_END_AND_AN_EVENTUAL_PUT);
    holds(&Scenario { crash: Some(Crash::Restart), ..scenario }, 1_059, &[Mark::KeyPurged]);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m13_a_chain_ends_beside_a_put() {
    holds(&purges(&[&[Put(10), Delete, End], &[Put(20)]], BEFORE_AN_END), 42_474, &[Mark::KeyPurged]);
}

/// The put's proposer would go on with the old chain.
#[test]
fn m13_a_put_that_misses_the_end_begins_again() {
    let scenario = purges(&[&[Put(10), Delete, End], &[Put(20)]], AFTER_A_MISSED_END);
    holds(&two_rounds(scenario), 3_702, &[Mark::KeyPurged, Mark::AcceptDirty]);
}

#[test]
fn m14b_a_put_while_one_of_two_homes_is_replaced_then_a_read() {
    let scenario = moves(&[&[Put(10)], &[Get]], &[0, 1], &[0, 2]);
    holds(&Scenario { last_waits: true, ..scenario }, 7_049, &[Mark::ChainReadContended]);
}

/// The move may begin, leave out the absent home, and end at any moment of the put.
#[test]
fn m14d_one_of_two_homes_is_taken_for_dead() {
    let both = moves(&[&[Put(10)], &[Get]], &[0, 1], &[0, 2]);
    holds(&Scenario { absent: Some(1), last_waits: true, prelude: &[], ..both }, 19_192, &[]);
}

#[test]
fn m14e_the_home_that_proposes_is_taken_for_dead() {
    let both = moves(&[&[Put(10)], &[Get]], &[0, 1], &[1, 2]);
    holds(&Scenario { absent: Some(0), last_waits: true, prelude: &[], ..both }, 15_855, &[]);
}

/// A home once counted as full that had accepted a put and not heard that it was chosen. The first eventual read showed
/// the put, the second one did not.
#[test]
fn eventual_reads_do_not_go_back_after_a_move() {
    let scenario = Scenario::new(&[&[Put(10)], &[EventualGet], &[EventualGet]]);
    let scenario = Scenario { homes: &[0, 1, 2], moves_to: &[1, 2, 3], learns: true, ..scenario };
    let prelude = &[
        Cue::Begin(0),
        Cue::Prepare(0, 0),
        Cue::Prepare(0, 1),
        Cue::Accept(0, 0),
        Cue::Accept(0, 1),
        Cue::Accept(0, 2),
        Cue::Learn(0, 0),
        Cue::Learn(0, 1),
        Cue::Begin(1),
        Cue::Ask(1, 0),
        Cue::Ask(1, 1),
        Cue::Move,
        Cue::Take(1, 0),
        Cue::Take(2, 0),
        Cue::Move,
    ];
    holds(&Scenario { prelude, ..scenario }, 86, &[]);
}

/// T48.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m21_two_readers_after_a_move() {
    let marks = [Mark::ChainReadContended, Mark::UndecidedAdopted];
    holds(&moved(&[&[Put(10)], &[CasAbsent(20)], &[Get], &[Get]]), 27_912, &marks);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m22_a_put_and_a_read_after_a_move() {
    let marks = [Mark::ChainReadContended, Mark::UndecidedAdopted];
    holds(&moved(&[&[Put(10)], &[CasAbsent(20)], &[Put(30)], &[Get]]), 28_597, &marks);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn m23_two_nodes_want_different_layouts() {
    holds(&agrees(&[&[Agree], &[Agree]]), 129_359, &[Mark::StickyRound]);
}

#[test]
fn m17_replicas_learn_what_was_chosen_while_others_read() {
    holds(&learns(&[&[Put(10)], &[Get]]), 5_909, &[Mark::ChainReadFast, Mark::ChainReadRepaired]);
}

/// T9, X6.
#[test]
fn a_put_that_runs_out_of_time_and_a_read() {
    holds(&deadlines(&[&[Put(10)], &[Get]]), 2_958, &[Mark::OutcomeUnknown, Mark::ChainReadRepaired]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_two_proposers_that_are_prepared_have_two_rounds() {
    let scenario = two_rounds(Scenario::new(&[&[Put(10)], &[CasAbsent(20)]]));
    holds(&Scenario { prelude: AFTER_TWO_PREPARED, ..scenario }, 333_485, &[Mark::RoundContended, Mark::OnceFound]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m3_two_readers() {
    holds(&Scenario::new(&[&[Put(10)], &[Get], &[Get]]), 101_249, &[Mark::ChainReadRepaired]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m4_a_retried_increment_then_a_read() {
    let scenario = Scenario { last_waits: true, ..retries(&[&[Increment], &[Get]]) };
    holds(&scenario, 216_245, &[Mark::OnceFound, Mark::ChainReadRepaired]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m6_two_readers() {
    holds(&Scenario::new(&[&[EventualPut(10)], &[Get], &[Get]]), 664_008, &[Mark::Absorbed, Mark::RoundContended]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m7_replicas_learn() {
    holds(&learns(&[&[EventualPut(10)], &[Delete, Get]]), 159_423, &[Mark::Absorbed]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m14a_a_read_at_quorum_resolves_an_undecided_state_while_the_key_moves() {
    let scenario = moves(&[&[EventualPut(10)], &[Put(20)], &[EventualGet]], &[0, 1, 2], &[1, 2, 3]);
    holds(&Scenario { prelude: AFTER_A_MISSED_PUT, ..scenario }, 1_196_801, &[]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m8_in_two_rounds_beside_another_proposer() {
    let scenario = two_rounds(Scenario::new(&[&[Put(10)], &[CasAbsent(20)], &[EventualPut(30)]]));
    holds(
        &Scenario { prelude: AFTER_A_DEFEAT, ..scenario },
        2_115_479,
        &[Mark::Absorbed, Mark::CasFailureRecorded, Mark::RoundContended],
    );
}

#[test]
#[ignore = "takes long: make model"]
fn large_m9_a_node_restarts_and_its_client_sends_again() {
    holds(&Scenario { retries: true, ..restarts(&[&[Put(10)]]) }, 195_481, &[Mark::OnceFound]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m9_a_node_restarts_while_another_proposes() {
    holds(&restarts(&[&[Put(10)], &[CasAbsent(20)]]), 287_654, &[Mark::UndecidedAdopted, Mark::RoundContended]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m11_then_a_read() {
    let scenario = lin_only(last_waits(&[&[Put(10), Put(20)], &[CasAbsent(30)], &[Get]]));
    holds(&scenario, 159_574, &[Mark::StickyRound, Mark::ChainReadRepaired]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m12_then_a_read() {
    let scenario = purges(&[&[Put(30)], &[Put(10), Delete, End, Put(20), Get]], AFTER_AN_END);
    holds_without(&scenario, Some(0), 1_090_942, &[Mark::KeyPurged]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m12_a_node_restarts() {
    let scenario = purges(&[&[Put(30)], &[Put(10), Delete, End, Put(20)]], AFTER_AN_END);
    holds(&Scenario { crash: Some(Crash::Restart), ..scenario }, 246_495, &[Mark::KeyPurged]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m13_from_the_delete() {
    holds(&purges(&[&[Put(10), Delete, End], &[Put(20)]], AFTER_A_DELETE), 195_992, &[Mark::KeyPurged]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m13_a_node_restarts() {
    let scenario = purges(&[&[Put(10), Delete, End], &[Put(20)]], BEFORE_AN_END);
    holds(&Scenario { crash: Some(Crash::Restart), ..scenario }, 417_068, &[Mark::KeyPurged]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m13_then_a_read() {
    holds(&purges(&[&[Put(10), Delete, End], &[Put(20), Get]], BEFORE_AN_END), 1_492_033, &[Mark::KeyPurged]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_two_puts_that_run_out_of_time_and_a_read() {
    holds(&deadlines(&[&[Put(10), Put(20)], &[Get]]), 489_098, &[Mark::OutcomeUnknown]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m14a_an_eventual_put_while_a_home_is_replaced_then_a_read() {
    let scenario = moves(&[&[EventualPut(10)], &[Get]], &[0, 1, 2], &[0, 1, 3]);
    let prelude = &[Cue::Begin(0), Cue::Move, Cue::Take(3, 1)];
    holds(&Scenario { last_waits: true, prelude, ..scenario }, 819_828, &[Mark::Absorbed]);
}

#[test]
#[ignore = "takes long: make model"]
fn large_m14b_a_put_and_a_read_while_one_of_two_homes_is_replaced() {
    holds(&moves(&[&[Put(10)], &[Get]], &[0, 1], &[0, 2]), 543_884, &[Mark::ChainReadContended]);
}

/// T49.
#[test]
#[ignore = "takes long: make model"]
fn large_m14c_a_read_of_what_was_chosen_before_a_home_is_replaced() {
    let prelude =
        &[Cue::Begin(0), Cue::Prepare(0, 0), Cue::Prepare(0, 1), Cue::Accept(0, 0), Cue::Accept(0, 1), Cue::Move];
    let scenario = moves(&[&[Put(10)], &[Get]], &[0, 1, 2], &[0, 2, 3]);
    holds(&Scenario { prelude, ..scenario }, 224_642, &[Mark::ChainReadContended]);
}

/// The first node ends the move that it has begun.
#[test]
#[ignore = "takes long: make model"]
fn large_m23_the_register_moves() {
    let prelude = &[Cue::Begin(0), Cue::Ask(0, 0), Cue::Ask(0, 1), Cue::Prepare(0, 0), Cue::Prepare(0, 1)];
    let scenario = agrees(&[&[Agree, Agree], &[Agree]]);
    holds(
        &Scenario { last_waits: true, prelude, ..scenario },
        395_973,
        &[Mark::ChainReadContended, Mark::RoundContended],
    );
}
