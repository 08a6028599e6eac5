//! Paxos after a disaster recovery: when most replicas of a key are lost, the newest Paxos state that survives may be
//! older than states that were chosen and read.
//!
//! **Promise.** No write reuses the dot of a lost state. Hints, former replicas and clients may still hold a context
//! with that dot, and would make the write count as replaced.
//!
//! **Rules.**
//! - *Upon the first round after a recovery*: add a dot far above all lost ones to the state's context. The key's
//!   version token stays the same, so a key that has lost nothing keeps its guarantees.
//! - *Upon the next change*: go on from the highest dot of the register that the context has.

use std::borrow::Cow;

use super::PaxosState;
use super::ballot::Ballot;
use crate::membership::layout::RECOVERY_JUMP_MIN;
use crate::version::context::{Actor, Dot};
use crate::version::siblings::Siblings;

/// A recovery by release 0.1.0 raises the ring epoch by any 32-bit number. That exceeds this in all but one of four
/// million cases.
const RECOVERY_EPOCHS_MIN: u64 = 1_000;

/// More changes than a replica can have missed of one key.
const LOST_STATES_MAX: u64 = 1 << 32;

impl PaxosState {
    /// Whether a recovery may lie between the beginning of this register and a ballot.
    fn may_be_recovered(&self, ballot: Ballot) -> bool {
        ballot.epoch.0.saturating_sub(self.inc.epoch.0) > RECOVERY_EPOCHS_MIN
    }

    /// Reserves the dots of lost states, if a recovery lies between the two ballots. Returns whether it did.
    pub(super) fn reserve_lost_dots(&mut self, accepted: Ballot, ballot: Ballot) -> bool {
        let (jump, actor) = (ballot.epoch.0.saturating_sub(accepted.epoch.0), Actor::Chain(self.inc));
        let is_first = jump > RECOVERY_JUMP_MIN.into() && !self.is_initial();
        if is_first {
            // With the jump, a second recovery from the same state skips the writes after the first one too.
            let n = self.siblings.context().highest(actor) + LOST_STATES_MAX + jump.min(16 * LOST_STATES_MAX);
            self.siblings.cover(Dot { actor, n });
        }
        is_first
    }

    /// The state from which a change counts on. Without a recovery, skipping dots could only hide a bug.
    pub(super) fn past_lost_dots(&self, ballot: Ballot) -> Cow<'_, Self> {
        let actor = Actor::Chain(self.inc);
        let n = if self.may_be_recovered(ballot) { self.siblings.context().highest(actor) } else { 0 };
        if n <= self.seq {
            return Cow::Borrowed(self);
        }
        let mut next = Self { seq: n, ..self.clone() };
        next.siblings.cover_up_to(Dot { actor, n });
        Cow::Owned(next)
    }

    /// Returns the state that a round extends, given that `self` is the highest state in the round's promises.
    ///
    /// A view may show a later register whose states are all lost. That view's replica would refuse this state for
    /// ever. So the round begins a new register, which absorbs the views. The new register keeps the versions of this
    /// state if `is_chosen` is true.
    pub(super) fn or_new_register(&self, views: &[Option<Siblings>], ballot: Ballot, is_chosen: bool) -> Self {
        if !self.may_be_recovered(ballot) || !views.iter().flatten().any(|view| self.is_over(view)) {
            return self.clone();
        }
        let kept = if is_chosen { self.clone() } else { Self::default() };
        Self { siblings: kept.siblings, once: kept.once, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingEpoch;

    use super::*;
    use crate::Body;
    use crate::pages::Pager;
    use crate::paxos::state::{Authorship, Change, Expect};
    use crate::paxos::testing::shown;
    use crate::version::hlc::Hlc;

    #[test]
    fn a_late_hint_of_a_lost_state_replaces_no_later_write() {
        let [before, after] = [1, 1 << 30].map(|epoch| Ballot { epoch: RingEpoch(epoch), counter: 1, ..Ballot::ZERO });
        let set = |state: &PaxosState, token, value: &'static str, ballot| {
            let change = Change::Cas { expect: Expect::Token(token), body: Body::Value(value.into()) };
            state.apply(&change, Authorship { ballot, hlc: Hlc(1), op: None }, &Pager::none()).0
        };
        let stale = set(&PaxosState::default(), Default::default(), "old", before);
        let lost = (0..3).fold(stale.clone(), |it, _| set(&it, it.token(), "lost", before));
        let mut base = stale.clone();
        assert!(!base.reserve_lost_dots(before, before) && base.reserve_lost_dots(before, after));
        assert_eq!(shown(&base.absorb(&lost.siblings, after)), ["lost"], "without a write, it is the newest");
        let written = set(&base, stale.token(), "new", after);
        assert_eq!(shown(&written.absorb(&lost.siblings, after)), ["new"]);
        assert!(written.token() > lost.token());
        assert_eq!(written.siblings.context().len(), 1, "the skipped dots take no space");
    }
}
