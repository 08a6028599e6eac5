//! Offers: the configurations again, with proposers that need one round trip, and the planted bugs of offers.
//!
//! A proposer whose offer is refused has a first phase in its next round. So the configurations with two rounds, and
//! those with a failing compare-and-set, mix offers with ordinary rounds.

use quorate_protocol::Defect;
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::record::WriteMode;

use crate::configurations::{holds, holds_without};
use crate::defects::breaks;
use crate::history::Do::{self, CasAbsent, Commit, Delete, End, EventualGet, EventualPut, Get, Increment, Put, Vote};
use crate::ledger::Rule;
use crate::scenario::{Crash, Cue, Scenario};

/// The first client's put was offered and is still under way. Then the second client has put and deleted a value, and
/// its node has ended the register.
const AFTER_AN_END: &[Cue] = &[Cue::Begin(0), Cue::Prepare(0, 0), Cue::Done(1), Cue::Done(2), Cue::Done(3)];

/// The client's put was sent twice. The first sending was answered and then a delete, and its node has ended the
/// register.
const AFTER_AN_END_AND_A_RETRY: &[Cue] = &[
    Cue::Begin(0),
    Cue::SendAgain(0),
    Cue::Prepare(0, 0),
    Cue::Offer(0, 1),
    Cue::Accept(0, 0),
    Cue::Done(1),
    Cue::Done(2),
];

const CONTENDED: &[Mark] = &[Mark::Offered, Mark::OfferRefused, Mark::RoundContended];

fn offers(clients: &'static [&'static [Do]]) -> Scenario {
    Scenario { offers: true, ..Scenario::new(clients) }
}

fn purges(clients: &'static [&'static [Do]], prelude: &'static [Cue]) -> Scenario {
    Scenario { purges: true, learns: true, prelude, ..offers(clients) }
}

fn with(defect: Defect, clients: &'static [&'static [Do]]) -> Scenario {
    Scenario { defect: Some(defect), ..offers(clients) }
}

#[test]
fn two_offers_compete_then_a_read() {
    holds(&Scenario { last_waits: true, ..offers(&[&[Put(10)], &[CasAbsent(20)], &[Get]]) }, 9_200, CONTENDED);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_refused_offer_is_followed_by_an_ordinary_round() {
    holds(&Scenario { rounds_max: 2, ..offers(&[&[Increment], &[Increment]]) }, 507_258, CONTENDED);
}

#[test]
fn readers_repair_an_offer() {
    holds(&offers(&[&[Put(10)], &[Get, Get]]), 2_501, &[Mark::Offered, Mark::ChainReadRepaired]);
}

#[test]
fn an_eventual_put_and_an_offered_delete_then_a_read() {
    holds(&offers(&[&[EventualPut(10)], &[Delete, Get]]), 10_816, &[Mark::Offered, Mark::OfferRefused, Mark::Absorbed]);
}

#[test]
fn reads_at_quorum_beside_an_offer() {
    holds(&offers(&[&[Put(10)], &[EventualGet]]), 4_548, &[Mark::Offered]);
}

#[test]
fn a_retried_increment_counts_once() {
    holds(&Scenario { retries: true, ..offers(&[&[Increment]]) }, 3_813, &[Mark::Offered, Mark::OnceFound]);
}

#[test]
fn an_offer_that_runs_out_of_time_counts_as_sent() {
    holds(&Scenario { deadlines: true, ..offers(&[&[Put(10)], &[Get]]) }, 931, &[Mark::Offered]);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_node_restarts_beside_two_offers() {
    holds(&Scenario { crash: Some(Crash::Restart), ..offers(&[&[Put(10)], &[CasAbsent(20)]]) }, 31_398, CONTENDED);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn an_offer_prepares_the_next_ballot_in_a_bucket_of_linearizable_writes() {
    let scenario = Scenario { write_mode: WriteMode::LinOnly, ..offers(&[&[Put(10), Put(20)], &[CasAbsent(30)]]) };
    holds(&scenario, 45_280, &[Mark::Offered, Mark::StickyRound]);
}

#[test]
fn an_offered_vote_and_its_outcome_beside_an_eventual_put() {
    holds(&offers(&[&[Vote(20), Commit], &[EventualPut(10)]]), 2_872, &[Mark::Offered, Mark::StickyRound]);
}

#[test]
fn an_offer_from_before_the_end_and_one_after_it() {
    let scenario = purges(&[&[Put(30)], &[Put(10), Delete, End, Put(20)]], AFTER_AN_END);
    holds_without(&scenario, Some(0), 7_684, &[Mark::Offered, Mark::KeyPurged]);
}

#[test]
fn a_second_sending_from_before_the_end_then_a_read() {
    let scenario = purges(&[&[Put(10), Delete, End, Get]], AFTER_AN_END_AND_A_RETRY);
    holds(&Scenario { retries: true, rounds_max: 2, ..scenario }, 7_761, &[Mark::KeyPurged]);
}

#[test]
fn an_offered_end_beside_an_offered_put() {
    let prelude = &[Cue::Done(0), Cue::Done(1), Cue::Begin(2), Cue::Prepare(0, 0)];
    holds(&purges(&[&[Put(10), Delete, End], &[Put(20)]], prelude), 5_891, &[Mark::Offered, Mark::KeyPurged]);
}

/// The offer is made before the move, or after it.
#[test]
fn an_offer_while_one_of_two_replicas_is_replaced_then_a_read() {
    let scenario = Scenario { homes: &[0, 1], moves_to: &[0, 2], last_waits: true, ..offers(&[&[Put(10)], &[Get]]) };
    holds(&scenario, 5_663, &[Mark::Offered]);
}

#[test]
fn an_offer_that_its_own_replica_accepts_at_once_replaces_what_was_chosen() {
    let scenario = with(Defect::OfferAcceptedAtOnce, &[&[Put(10)], &[Put(20)], &[Get]]);
    let prelude = &[Cue::Begin(0), Cue::Prepare(0, 0), Cue::Offer(0, 2), Cue::Accept(0, 0)];
    breaks(Rule::ChosenExtendsChosen, 8, &Scenario { prelude, ..scenario });
}

#[test]
fn an_offer_without_the_own_promise_misses_what_is_chosen_below_it() {
    breaks(Rule::ChosenExtendsChosen, 8, &with(Defect::OfferWithoutPromise, &[&[Put(10)], &[Put(20)]]));
}

#[test]
fn an_offer_that_is_accepted_over_a_later_state_loses_that_state() {
    breaks(Rule::ChosenExtendsChosen, 8, &with(Defect::OfferIgnoresAccepted, &[&[Put(10)], &[Put(20)]]));
}

#[test]
fn an_offer_that_is_accepted_over_an_eventual_version_misses_an_acknowledged_put() {
    breaks(Rule::AcknowledgedIsSeen, 6, &with(Defect::OfferIgnoresEventual, &[&[EventualPut(10)], &[Delete]]));
}
