//! Paxos acceptor: how one replica promises, accepts and learns.
//!
//! **Promise.** An accepted state is never replaced by one of a lower ballot, and a promise is never forgotten. An
//! accepted state is durable before the reply leaves; a promise may be in memory only ([`super::volatile`]). What a
//! reply shows is durable.
//!
//! **Rules.**
//! - *Upon `Prepare(b)`*: promise to take part in nothing below `b`, and say what was accepted. The same ballot again
//!   gets the same promise again, unless something was accepted at it meanwhile. Anything not above what was promised
//!   is rejected.
//! - *Upon `Accept(b, S, next)`*: accept `S` and promise `next`, unless a higher ballot was promised. Acknowledge a
//!   repeated `Accept` even after a higher promise, because that promise has reported `S`. Promise `next` then too: the
//!   first `Accept` may have been a reader's repair, which has no `next`.
//! - *Upon a state of a register that has ended here*: refuse it. Its proposer has missed the end: one replica promised
//!   before it learnt the end, and another after it removed its record.
//! - *Upon anything at or below the floor*: rejected, unless it was accepted already. A process that starts does not
//!   know which promises its predecessor gave from memory, see [`super::volatile`].
//! - *Upon `Learn(b, S)`*: `S` was chosen at `b`. Its versions become visible to eventual reads. It may replace what
//!   was accepted below `b` whatever was promised, since every later proposer sees `b` or more anyway.
//!
//! **Invariants.** `promised` is at least the accepted ballot and never falls. `decided` never falls. The eventual view
//! holds versions of chosen states only, never of accepted ones that may still lose.
//!
//! Sources: *Paxos Made Simple* §2.2; *CASPaxos* §2.2; ScyllaDB issue 6139 on accepting without comparing with the
//! promise.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ballot::Ballot;
use super::state::PaxosState;
use crate::defect::Defect;
use crate::options::Options;
use crate::version::siblings::Siblings;

/// An accepted state, and the ballot at which it was accepted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Accepted {
    /// The ballot.
    pub ballot: Ballot,
    /// The state.
    pub state: PaxosState,
}

/// The acceptor's state for one key. It is part of the key's atomic record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PaxosRecord {
    /// The highest ballot promised. The acceptor rejects lower ballots.
    pub promised: Ballot,
    /// The proposal that the acceptor accepted last. Behind a pointer, so that records are small to copy.
    pub accepted: Option<Arc<Accepted>>,
    /// The highest ballot that the acceptor knows to be chosen.
    pub decided: Ballot,
}

/// Upper bounds on the Paxos state that a replica has forgotten. It applies them to every key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Past {
    /// The highest ballot that the acceptor may have promised before it started, or for a key whose record it has
    /// removed.
    pub promised: Ballot,
    /// The latest issue time of the operations that the replica may have forgotten with a removed record, in
    /// milliseconds since 1970.
    pub forgotten_ms: u64,
}

impl Past {
    /// The past of a process whose predecessors may have promised up to `promised`.
    #[must_use]
    pub fn of(promised: Ballot) -> Self {
        Self { promised, forgotten_ms: 0 }
    }

    /// The maximum of both, field by field.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { promised: self.promised.max(other.promised), forgotten_ms: self.forgotten_ms.max(other.forgotten_ms) }
    }
}

/// Why a replica did not promise or accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rejected {
    /// The ballot that was asked for.
    pub ballot: Ballot,
    /// The ballot that a proposal must exceed.
    pub limit: Ballot,
}

/// Two different states came with one ballot: some proposer broke the rules, and nothing that was agreed on can be
/// trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("two states were proposed at ballot {ballot}")]
pub struct BallotUsedTwice {
    /// The ballot.
    pub ballot: Ballot,
}

impl PaxosRecord {
    /// The ballot of what was accepted last, zero if nothing was.
    #[must_use]
    pub fn accepted_at(&self) -> Ballot {
        self.accepted.as_ref().map_or(Ballot::ZERO, |accepted| accepted.ballot)
    }

    /// Returns what the acceptor must remember after this record is removed.
    #[must_use]
    pub fn past(&self, options: Options) -> Past {
        let latest_ms = || self.accepted.as_ref().map_or(0, |accepted| accepted.state.once.latest_ms());
        Past {
            promised: if options.has(Defect::PurgedPromiseForgotten) { Ballot::ZERO } else { self.promised },
            forgotten_ms: if options.has(Defect::PurgedOperationsForgotten) { 0 } else { latest_ms() },
        }
    }

    /// Handles `Prepare`. When this returns `Ok`, the promise is in the record. `floor` is the highest ballot that this
    /// replica may have promised before it started.
    ///
    /// # Errors
    /// [`Rejected`] if the ballot is too low. The record is unchanged.
    pub fn prepare(&mut self, ballot: Ballot, floor: Ballot) -> Result<(), Rejected> {
        let again = ballot == self.promised && ballot > floor && self.accepted_at() < ballot;
        let limit = self.promised.max(floor);
        if !again && ballot <= limit {
            return Err(Rejected { ballot, limit });
        }
        self.promised = ballot;
        Ok(())
    }

    /// Handles `Accept`. When this returns `Ok(Ok(()))`, the state and the promise of `next` are in the record. `floor`
    /// is as for [`PaxosRecord::prepare`].
    ///
    /// # Errors
    /// The outer error is [`BallotUsedTwice`], if another state was accepted at this ballot. The inner error is
    /// [`Rejected`], if the ballot is too low. The record is unchanged.
    pub fn accept(
        &mut self,
        proposal: &Arc<Accepted>,
        next: Option<Ballot>,
        floor: Ballot,
        options: Options,
    ) -> Result<Result<(), Rejected>, BallotUsedTwice> {
        let is_preempted = proposal.ballot < self.promised || proposal.ballot <= floor;
        if self.accepted_at() == proposal.ballot && !proposal.ballot.is_zero() {
            if self.accepted.as_ref() != Some(proposal) {
                return Err(BallotUsedTwice { ballot: proposal.ballot });
            }
        } else if is_preempted && !options.has(Defect::AcceptWithoutPromiseCheck) {
            return Ok(Err(Rejected { ballot: proposal.ballot, limit: self.promised.max(floor) }));
        } else {
            self.promised = self.promised.max(proposal.ballot);
            self.accepted = Some(Arc::clone(proposal));
        }
        self.promised = self.promised.max(next.unwrap_or_default());
        Ok(Ok(()))
    }

    /// Handles `Learn`, which says that the state was chosen at its ballot. The state's versions enter the eventual
    /// view.
    ///
    /// # Errors
    /// [`BallotUsedTwice`] if another state was accepted at this ballot. The record is unchanged.
    pub fn learn(&mut self, chosen: &Accepted, eventual: &mut Siblings) -> Result<(), BallotUsedTwice> {
        if chosen.ballot <= self.decided {
            return Ok(());
        }
        if self.accepted_at() == chosen.ballot && self.accepted.as_deref() != Some(chosen) {
            return Err(BallotUsedTwice { ballot: chosen.ballot });
        }
        self.decided = chosen.ballot;
        eventual.merge(&chosen.state.siblings);
        if self.accepted_at() < chosen.ballot {
            self.accepted = Some(Arc::new(chosen.clone()));
            self.promised = self.promised.max(chosen.ballot);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_ring::{NodeId, RingEpoch};

    use super::*;
    use crate::ids::BootId;
    use crate::pages::Pager;
    use crate::paxos::state::{Authorship, Change};
    use crate::version::hlc::Hlc;
    use crate::version::siblings::Body;

    fn ballot(counter: u64) -> Ballot {
        Ballot { epoch: RingEpoch(1), counter, node: NodeId(1), boot: BootId(1) }
    }

    fn proposal(counter: u64, value: &'static str) -> Arc<Accepted> {
        let author = Authorship { ballot: ballot(counter), hlc: Hlc(1), op: None };
        let (state, _) = PaxosState::default().apply(
            &Change::Write(Body::Value(Bytes::from_static(value.as_bytes()))),
            author,
            &Pager::none(),
        );
        Arc::new(Accepted { ballot: ballot(counter), state })
    }

    #[test]
    fn a_promise_excludes_everything_below_it() {
        let mut record = PaxosRecord::default();
        assert_eq!(record.prepare(ballot(5), Ballot::ZERO), Ok(()));
        assert_eq!(record.prepare(ballot(4), Ballot::ZERO), Err(Rejected { ballot: ballot(4), limit: ballot(5) }));
        assert_eq!(
            record.accept(&proposal(4, "a"), None, Ballot::ZERO, Options::default()),
            Ok(Err(Rejected { ballot: ballot(4), limit: ballot(5) }))
        );
        assert_eq!(record.accept(&proposal(5, "b"), None, Ballot::ZERO, Options::default()), Ok(Ok(())));
    }

    #[test]
    fn a_repeated_prepare_gets_its_promise_again_until_something_is_accepted_at_it() {
        let mut record = PaxosRecord::default();
        assert_eq!(
            (record.prepare(ballot(5), Ballot::ZERO), record.prepare(ballot(5), Ballot::ZERO)),
            (Ok(()), Ok(()))
        );
        record.accept(&proposal(5, "a"), None, Ballot::ZERO, Options::default()).expect("one state").expect("promised");
        assert!(record.prepare(ballot(5), Ballot::ZERO).is_err(), "another state could be proposed at the same ballot");
    }

    /// Without the comparison, a lower proposal could undo a higher one that was accepted without a promise here.
    #[test]
    fn accepting_is_promising() {
        let mut record = PaxosRecord::default();
        record
            .accept(&proposal(7, "a"), None, Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("nothing promised");
        assert_eq!(record.prepare(ballot(5), Ballot::ZERO), Err(Rejected { ballot: ballot(5), limit: ballot(7) }));
    }

    /// An acceptance stays true after a higher promise.
    #[test]
    fn what_was_accepted_is_acknowledged_again_under_a_higher_promise() {
        let mut record = PaxosRecord::default();
        record
            .accept(&proposal(7, "a"), None, Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("nothing promised");
        record.prepare(ballot(9), Ballot::ZERO).expect("higher");
        let before = record.clone();
        assert_eq!(record.accept(&proposal(7, "a"), None, Ballot::ZERO, Options::default()), Ok(Ok(())));
        assert_eq!(record, before);
        let mut other = PaxosRecord::default();
        other.prepare(ballot(9), Ballot::ZERO).expect("higher");
        assert!(other.accept(&proposal(7, "a"), None, Ballot::ZERO, Options::default()).expect("one state").is_err());
    }

    /// A reader's repair brings the state first; the proposer's own message must still be promised the ballot it names.
    #[test]
    fn the_next_ballot_is_promised_even_if_the_state_was_there_already() {
        let mut record = PaxosRecord::default();
        record
            .accept(&proposal(7, "a"), None, Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("nothing promised");
        record
            .accept(&proposal(7, "a"), Some(ballot(9)), Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("known");
        assert_eq!(record.promised, ballot(9));
        assert!(record.prepare(ballot(8), Ballot::ZERO).is_err());
    }

    /// A promise of a ballot in the record may have been followed by one of a higher ballot in memory, which a crash
    /// took away.
    #[test]
    fn nothing_up_to_the_floor_is_promised_or_accepted_but_what_was_accepted_before() {
        let mut record = PaxosRecord::default();
        record
            .accept(&proposal(7, "a"), Some(ballot(8)), Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("nothing promised");
        let floor = ballot(9);
        assert_eq!(record.prepare(ballot(8), floor), Err(Rejected { ballot: ballot(8), limit: floor }));
        for counter in [8, 9] {
            let rejected = Rejected { ballot: ballot(counter), limit: floor };
            assert_eq!(record.prepare(ballot(counter), floor), Err(rejected));
            assert_eq!(record.accept(&proposal(counter, "b"), None, floor, Options::default()), Ok(Err(rejected)));
        }
        assert_eq!(record.accept(&proposal(7, "a"), None, floor, Options::default()), Ok(Ok(())));
        assert_eq!(record.prepare(ballot(10), floor), Ok(()));
        assert_eq!(record.accept(&proposal(10, "c"), None, floor, Options::default()), Ok(Ok(())));
    }

    #[test]
    fn two_states_at_one_ballot_are_an_alarm_and_change_nothing() {
        let mut record = PaxosRecord::default();
        record
            .accept(&proposal(7, "a"), None, Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("nothing promised");
        let before = record.clone();
        assert_eq!(
            record.accept(&proposal(7, "b"), None, Ballot::ZERO, Options::default()),
            Err(BallotUsedTwice { ballot: ballot(7) })
        );
        assert!(record.learn(&proposal(7, "b"), &mut Siblings::empty()).is_err());
        assert_eq!(record, before);
    }

    /// A state that may still lose is never shown to eventual reads.
    #[test]
    fn only_a_chosen_state_becomes_visible() {
        let (mut record, mut eventual) = (PaxosRecord::default(), Siblings::empty());
        record
            .accept(&proposal(3, "loser"), None, Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("nothing promised");
        assert!(eventual.is_empty());
        record.prepare(ballot(9), Ballot::ZERO).expect("higher");
        record.learn(&proposal(5, "winner"), &mut eventual).expect("one state");
        assert_eq!((eventual.live_count(), record.accepted_at(), record.promised), (1, ballot(5), ballot(9)));
        record.learn(&proposal(4, "older"), &mut eventual).expect("one state");
        assert_eq!((record.decided, eventual.live_count()), (ballot(5), 1), "an older one is no news");
    }
}
