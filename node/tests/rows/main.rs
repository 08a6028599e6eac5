//! A model of collections that are stored and sent row by row, explored by random schedules.
//!
//! It checks a design, and runs no code of the node, which keeps a collection in one record. `replica` has the rules
//! for deltas, deletes and catching up; `round` those for Paxos with patches; `world` the faults and the checks.
//!
//! **Not modelled.** Counts, expiry, indexes, transactions, moves and purging; the size of a head; lost disks; two
//! proposals that use one dot. Each step is durable at once.

mod replica;
mod round;
mod world;

use world::{Violation, World};

const SCHEDULES: u64 = 200_000;

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// The snapshot's context counts for all rows from the first page on.
    FirstPageClaimsAll,
    /// It does so from the last page on, although a resumed copy took earlier pages from another snapshot.
    LastPageClaimsAll,
    /// A page changes rows, and their context follows only with the last page.
    PageWithoutContext,
    /// The floor rises only with the last page. A delete meanwhile misses the copied rows in the log.
    FloorRisesLate,
    /// A range is skipped because its hash was equal earlier, and a late delta has changed it since.
    StaleRangeHash,
    /// A delete drops all rows if it has seen what all rows have seen, whatever single ones know.
    DeleteIgnoresAhead,
    /// A delete puts back items from the log that were removed since.
    SurvivorsNotLookedUp,
    /// The log is replayed to a replica that is below its floor.
    ReplayBelowFloor,
    /// A proposer does not catch up with the promises.
    ProposerStaysBehind,
    /// An acceptor does not catch up with the proposal.
    AcceptorStaysBehind,
    /// A proposal leaves out the patch that was accepted last.
    UndecidedPatchDropped,
    /// Catching up aims at the source's newest head, not at the one that it began with.
    ChasesHead,
}

fn first_violation(bug: Option<Bug>) -> Option<(u64, Violation)> {
    (0..SCHEDULES).find_map(|seed| Some((seed, World::new(seed, bug).run().err()?)))
}

#[test]
fn the_rules_hold() {
    assert_eq!(first_violation(None), None);
}

#[test]
fn each_rule_is_needed() {
    use Violation::{NoProgress, RoundMissesWrite, WrongRows};
    for (bug, violation) in [
        (Bug::FirstPageClaimsAll, WrongRows),
        (Bug::LastPageClaimsAll, WrongRows),
        (Bug::PageWithoutContext, WrongRows),
        (Bug::FloorRisesLate, WrongRows),
        (Bug::StaleRangeHash, WrongRows),
        (Bug::DeleteIgnoresAhead, WrongRows),
        (Bug::SurvivorsNotLookedUp, WrongRows),
        (Bug::ReplayBelowFloor, NoProgress),
        (Bug::ProposerStaysBehind, RoundMissesWrite),
        (Bug::AcceptorStaysBehind, RoundMissesWrite),
        (Bug::UndecidedPatchDropped, RoundMissesWrite),
        (Bug::ChasesHead, NoProgress),
    ] {
        let found = (0..SCHEDULES).find(|seed| World::new(*seed, Some(bug)).run() == Err(violation));
        println!("{bug:?}: {violation:?} at seed {found:?}");
        assert!(found.is_some(), "{bug:?} gives {:?}", first_violation(Some(bug)));
    }
}
