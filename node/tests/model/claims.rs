//! A read of eventual writes that no Paxos state has absorbed, without a round: its driver, configurations and bugs.
//!
//! The reader looks at its own replica, and then at each other one, in any order and at any time. A node then confirms
//! the claim once more, for the snapshot of many keys. The answer for one key must be right without that.

use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::paxos::PaxosRequest;
use quorate_protocol::paxos::claim::Claim;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{KeyRecord, Siblings};

use crate::configurations::{holds, holds_without};
use crate::coordinator::{Move, values_in};
use crate::defects::breaks;
use crate::history::Answer;
use crate::history::Do::{self, CasAbsent, Delete, End, EventualPut, Get, GetByClaim, Put};
use crate::ledger::Rule;
use crate::scenario::{Crash, Cue, Scenario};
use crate::shared::Shared;
use crate::world::index;

/// A planted bug of this read. The simulator has no such read, so the bugs are in this driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimBug {
    /// The reader is content with a majority.
    MajorityIsEnough,
    /// A replica shares a claim although it has promised a higher ballot.
    PromiseIgnored,
    /// A replica whose promise was not used accepts a state that lacks an eventual write.
    LateAcceptorUnchecked,
}

/// A read that has made its claim.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Claiming {
    claim: Claim,
    siblings: Siblings,
    /// The layout by which the read began.
    layout: usize,
    /// The replicas that have yet to share the claim.
    pub(crate) unasked: Vec<usize>,
}

impl Move<'_> {
    pub(crate) fn begin_claim(&mut self, at: usize, me: usize) {
        let layout = self.world.acts_by[me];
        let unasked = self.world.placed(me).homes.iter().map(index).filter(|it| *it != me).collect();
        let claiming = self.record_for_claim(me, layout).and_then(|record| {
            Some(Claiming {
                claim: Claim::of_eventual("k".into(), &record)?,
                siblings: record.eventual,
                layout,
                unasked,
            })
        });
        self.go_on_claiming(at, claiming);
    }

    /// Asks a replica whether it shares a read's claim.
    pub(crate) fn look(&mut self, at: usize, replica: usize) {
        let mut claiming = self.world.operations[at].claiming.as_deref().expect("it has a claim").clone();
        claiming.unasked.retain(|it| *it != replica && self.scenario.claim_bug != Some(ClaimBug::MajorityIsEnough));
        self.learn(replica, claiming.layout);
        let is_shared =
            self.record_for_claim(replica, claiming.layout).is_some_and(|it| claiming.claim.is_shared_by(&it));
        self.go_on_claiming(at, is_shared.then_some(claiming));
    }

    fn go_on_claiming(&mut self, at: usize, claiming: Option<Claiming>) {
        match claiming {
            // The read that a node makes next is a `Get`, which any client may send anyway.
            None => self.world.answered(self.scenario, at, Answer::Never),
            Some(Claiming { siblings, unasked, .. }) if unasked.is_empty() => {
                self.world.judge(self.scenario, self.world.sees_acknowledged(at, &siblings));
                self.marks.push(Mark::ChainReadFast);
                self.world.answered(self.scenario, at, Answer::Read(values_in(&siblings)));
            }
            Some(claiming) => self.world.operations[at].claiming = Some(Shared::new(claiming)),
        }
    }

    /// A replica's record, unless the replica refuses a read by this layout.
    fn record_for_claim(&mut self, replica: usize, layout: usize) -> Option<KeyRecord> {
        let (epoch, request) = (self.world.layouts[layout].epoch(), PaxosRequest::Read { full: false });
        let read = ReplicaRequest::Paxos { epoch, request };
        let (ReplicaReply::Paxos(_), mut record) =
            self.world.served(self.scenario, replica, &read, &mut Notes::default())
        else {
            return None;
        };
        // A replica shows only the eventual writes that are durable.
        if self.scenario.crash.is_some() && !self.world.crashed && self.world.stored[replica].own != record.own {
            self.world.stored[replica] = self.world.records[replica].clone();
        }
        if self.scenario.claim_bug == Some(ClaimBug::PromiseIgnored) {
            record.paxos.promised = record.paxos.accepted_at();
        }
        Some(record)
    }
}

/// The two other nodes have promised the first one's compare-and-set its ballot. Then all got an eventual put.
const AFTER_TWO_PROMISES: &[Cue] =
    &[Cue::Begin(0), Cue::Prepare(0, 1), Cue::Prepare(0, 2), Cue::Begin(1), Cue::Ask(1, 0), Cue::Ask(1, 2)];

/// The first node has the promises of the second one and of itself, and the second one has restarted.
const AFTER_A_HIDDEN_PROMISE: &[Cue] = &[Cue::Begin(0), Cue::Prepare(0, 1), Cue::Prepare(0, 0), Cue::Crash(1)];

/// The two other nodes have promised the first one's ballot, and have restarted.
const AFTER_TWO_HIDDEN_PROMISES: &[Cue] = &[Cue::Begin(0), Cue::Prepare(0, 1), Cue::Prepare(0, 2), Cue::Crash(0)];

/// The register has ended, and two nodes have then promised a ballot. All have removed their records.
const AFTER_TWO_PURGED_PROMISES: &[Cue] = &[
    Cue::Done(1),
    Cue::Done(2),
    Cue::Done(3),
    Cue::Begin(0),
    Cue::Prepare(0, 1),
    Cue::Prepare(0, 2),
    Cue::Remove(0),
    Cue::Remove(1),
    Cue::Remove(2),
];

/// Both replicas have got an eventual put.
const BEFORE_A_MOVE: &[Cue] = &[Cue::Begin(0), Cue::Ask(0, 1)];

const BESIDE_A_CAS: &[&[Do]] = &[&[CasAbsent(20)], &[EventualPut(10)], &[GetByClaim]];

/// The last read finishes what the compare-and-set has left at one replica.
const THEN_A_READ: &[&[Do]] = &[&[CasAbsent(20)], &[EventualPut(10)], &[GetByClaim, Get]];

const READ: &[Mark] = &[Mark::ChainReadFast];

fn hidden_promises() -> Scenario {
    Scenario { crash: Some(Crash::OthersRestart), prelude: AFTER_TWO_HIDDEN_PROMISES, ..Scenario::new(THEN_A_READ) }
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_claim_beside_an_eventual_put_and_a_compare_and_set() {
    holds(&Scenario::new(BESIDE_A_CAS), 21_152, READ);
}

#[test]
fn a_claim_beside_an_eventual_put_and_an_offer() {
    holds(&Scenario { offers: true, learns: true, ..Scenario::new(BESIDE_A_CAS) }, 10_390, READ);
}

#[test]
fn two_claims_beside_two_eventual_puts() {
    holds(&Scenario::new(&[&[EventualPut(10), GetByClaim], &[EventualPut(20)], &[GetByClaim]]), 14_194, READ);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_claim_after_a_restart_has_hidden_two_promises() {
    holds_without(&hidden_promises(), Some(0), 39_938, READ);
}

#[test]
fn a_claim_after_a_purge_has_hidden_two_promises() {
    let clients: &[&[Do]] = &[&[CasAbsent(20)], &[Put(30), Delete, End, EventualPut(10)], &[GetByClaim, Get]];
    let scenario =
        Scenario { purges: true, learns: true, prelude: AFTER_TWO_PURGED_PROMISES, ..Scenario::new(clients) };
    holds(&scenario, 1_303, READ);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_claim_while_one_of_two_replicas_is_replaced() {
    let clients: &[&[Do]] = &[&[EventualPut(10), GetByClaim], &[CasAbsent(20)]];
    holds(
        &Scenario { homes: &[0, 1], moves_to: &[0, 2], prelude: BEFORE_A_MOVE, ..Scenario::new(clients) },
        31_614,
        READ,
    );
}

#[test]
fn a_claim_that_ignores_promises_misses_a_compare_and_set_before_its_put() {
    let scenario = Scenario { prelude: AFTER_TWO_PROMISES, ..Scenario::new(BESIDE_A_CAS) };
    breaks(Rule::Linearizable, 5, &Scenario { claim_bug: Some(ClaimBug::PromiseIgnored), ..scenario });
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_claim_of_a_majority_misses_a_promise_that_a_restart_has_hidden() {
    let scenario = Scenario { crash: Some(Crash::Restart), prelude: AFTER_A_HIDDEN_PROMISE, ..hidden_promises() };
    breaks(Rule::Linearizable, 12, &Scenario { claim_bug: Some(ClaimBug::MajorityIsEnough), ..scenario });
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn a_late_acceptor_that_checks_nothing_takes_a_state_that_a_claim_has_ruled_out() {
    breaks(Rule::Linearizable, 14, &Scenario { claim_bug: Some(ClaimBug::LateAcceptorUnchecked), ..hidden_promises() });
}
