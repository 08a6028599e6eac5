//! Paxos ballots: the order of proposals.
//!
//! **Promise.** No two proposals for a key carry one ballot. A ballot names its proposer's node and boot, and the
//! proposer gives out each counter once: not again after a time-out, and not after a restart, which has another boot.
//!
//! The ring epoch comes first, so that every ballot of a newer placement is above all of an older one.
//!
//! Source: Lamport, *Paxos Made Simple* (2001) §2.5, distinct proposal numbers.

use std::fmt;

use quorate_ring::{NodeId, RingEpoch};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::defect::Defect;
use crate::encoding::Small;
use crate::ids::BootId;
use crate::options::Options;

/// A proposal number. Compares by ring epoch, counter, node, boot, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Deserialize)]
pub struct Ballot {
    /// The ring epoch under which the ballot was proposed.
    pub epoch: RingEpoch,
    /// Counts up past every ballot the proposer has seen.
    pub counter: u64,
    /// The proposer.
    pub node: NodeId,
    /// The proposer's incarnation.
    pub boot: BootId,
}

/// How far one message may advance a counter. A damaged or hostile counter must not use up the range. But a restarted
/// node must be able to catch up with honest ones: this allows about 900 years of 10,000 ballots a second.
pub const COUNTER_JUMP_MAX: u64 = 1 << 48;

/// The highest ballot counter. Proposers stop here rather than begin again from 0.
pub const COUNTER_MAX: u64 = 1 << 62;

/// A ballot was too far ahead to be followed, or there is none above it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ballot {ballot} is too far ahead of {last}")]
pub struct TooFarAhead {
    /// The ballot.
    pub ballot: Ballot,
    /// The last counter given out here.
    pub last: u64,
}

/// Encodes like a derived implementation, but faster: a linearizable write encodes some sixty ballots.
impl Serialize for Ballot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Ballot", 4)?;
        fields.serialize_field("epoch", &Small(self.epoch.0))?;
        fields.serialize_field("counter", &self.counter)?;
        fields.serialize_field("node", &Small(self.node.0))?;
        fields.serialize_field("boot", &Small(self.boot.0.into()))?;
        fields.end()
    }
}

impl Ballot {
    /// Below every ballot that is ever proposed.
    pub const ZERO: Self = Self { epoch: RingEpoch(0), counter: 0, node: NodeId(0), boot: BootId(0) };

    /// Whether the ballot is [`Ballot::ZERO`].
    #[must_use]
    pub fn is_zero(self) -> bool {
        self == Self::ZERO
    }
}

/// Whether a state must have been chosen if a majority has accepted it at this ballot. `since` is the ring epoch at
/// which the key's replicas last changed.
///
/// A majority of the present replicas may hold a state from an earlier epoch that was never chosen, because they were
/// no quorum then. Another round has to decide.
#[must_use]
pub(crate) fn is_proof(ballot: Ballot, since: RingEpoch, options: Options) -> bool {
    ballot.is_zero() || ballot.epoch >= since || options.has(Defect::LeftoverTakenForChosen)
}

/// The highest of some ballots; zero if there are none.
pub(crate) fn highest(ballots: impl Iterator<Item = Ballot>, options: Options) -> Ballot {
    let compares_epoch = !options.has(Defect::CounterBeforeEpoch);
    ballots.max_by_key(|ballot| (compares_epoch.then_some(ballot.epoch), ballot.counter, *ballot)).unwrap_or_default()
}

impl Default for Ballot {
    fn default() -> Self {
        Self::ZERO
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}.{}", self.epoch.0, self.counter, self.node.0, self.boot.0)
    }
}

/// Gives out the ballots of one node, for all keys and purposes: operations, finishing, transfer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ballots {
    node: NodeId,
    boot: BootId,
    last: u64,
}

impl Ballots {
    /// The ballots of one incarnation of a node.
    #[must_use]
    pub fn new(node: NodeId, boot: BootId) -> Self {
        Self { node, boot, last: 0 }
    }

    /// Makes the ballots begin above `floor`, because replicas with this floor reject lower ballots.
    #[must_use]
    pub fn above(self, floor: Ballot) -> Self {
        Self { last: self.last.max(floor.counter), ..self }
    }

    /// The highest counter that was given out or followed.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Draws above `seen` from now on, unless no honest proposer has reached that.
    pub fn follow(&mut self, seen: Ballot) {
        if seen.counter <= self.last.saturating_add(COUNTER_JUMP_MAX) && seen.counter < COUNTER_MAX {
            self.last = self.last.max(seen.counter);
        }
    }

    /// A fresh ballot of `epoch`, above `seen` if that is of the same epoch.
    ///
    /// # Errors
    /// [`TooFarAhead`] if `seen` has a counter that no honest proposer has reached. Nothing was given out.
    pub fn fresh(&mut self, epoch: RingEpoch, seen: Ballot) -> Result<Ballot, TooFarAhead> {
        let above = if seen.epoch == epoch { seen.counter } else { 0 };
        if above > self.last.saturating_add(COUNTER_JUMP_MAX) || above >= COUNTER_MAX {
            return Err(TooFarAhead { ballot: seen, last: self.last });
        }
        self.last = self.last.max(above) + 1;
        Ok(Ballot { epoch, counter: self.last, node: self.node, boot: self.boot })
    }

    /// Two fresh ballots, of which the second is higher.
    ///
    /// # Errors
    /// A ballot cannot be drawn, for the same reasons as in [`Ballots::fresh`].
    pub fn fresh_two(&mut self, epoch: RingEpoch, seen: Ballot) -> Result<(Ballot, Ballot), TooFarAhead> {
        let first = self.fresh(epoch, seen)?;
        Ok((first, self.fresh(epoch, first)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: RingEpoch = RingEpoch(3);

    fn ballots() -> Ballots {
        Ballots::new(NodeId(1), BootId(2))
    }

    #[test]
    fn a_fresh_ballot_is_above_what_was_seen_and_never_the_same() {
        let mut ballots = ballots();
        let seen = Ballot { epoch: EPOCH, counter: 7, node: NodeId(9), boot: BootId(1) };
        let first = ballots.fresh(EPOCH, seen).expect("near");
        let second = ballots.fresh(EPOCH, Ballot::ZERO).expect("near");
        assert!(seen < first && first < second);
    }

    #[test]
    fn ballots_begin_above_a_floor() {
        let floor = Ballot { epoch: EPOCH, counter: 70, node: NodeId(9), boot: BootId(1) };
        assert!(ballots().above(floor).fresh(EPOCH, Ballot::ZERO).expect("near") > floor);
        let mut follower = ballots();
        follower.follow(floor);
        follower.follow(Ballot { counter: COUNTER_MAX, ..floor });
        let next = follower.fresh(EPOCH, Ballot::ZERO).expect("near");
        assert_eq!(next.counter, 71, "above what was seen, but not above what nobody can have drawn");
    }

    #[test]
    fn a_newer_epoch_is_above_every_counter_of_an_older_one() {
        let mut ballots = ballots();
        let old = Ballot { epoch: EPOCH, counter: COUNTER_MAX, node: NodeId(9), boot: BootId(1) };
        assert!(ballots.fresh(RingEpoch(4), old).expect("of another epoch") > old);
    }

    #[test]
    fn after_a_restart_the_same_counter_is_another_ballot() {
        let (mut before, mut after) = (ballots(), Ballots::new(NodeId(1), BootId(3)));
        assert_ne!(before.fresh(EPOCH, Ballot::ZERO), after.fresh(EPOCH, Ballot::ZERO));
    }

    /// A counter of 2^63 in one message must not use up all counters.
    #[test]
    fn a_counter_far_ahead_is_not_followed() {
        let mut ballots = ballots();
        let hostile = Ballot { epoch: EPOCH, counter: 1 << 63, node: NodeId(9), boot: BootId(1) };
        assert!(ballots.fresh(EPOCH, hostile).is_err());
        assert_eq!(ballots.fresh(EPOCH, Ballot::ZERO).expect("nothing was given out").counter, 1);
    }
}
