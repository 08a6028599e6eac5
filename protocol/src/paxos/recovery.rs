//! Paxos after a disaster recovery: the newest state that is left may be older than what replicas show.

use super::PaxosState;
use super::ballot::Ballot;
use crate::version::siblings::Siblings;

/// A disaster recovery raises the ring epoch by a random 32-bit number. That exceeds this in all but one of four
/// million cases.
const RECOVERY_EPOCHS_MIN: u64 = 1_000;

impl PaxosState {
    /// Whether a recovery may lie between the beginning of this register and a ballot.
    pub(super) fn may_be_recovered(&self, ballot: Ballot) -> bool {
        ballot.epoch.0.saturating_sub(self.inc.epoch.0) > RECOVERY_EPOCHS_MIN
    }

    /// The state that a round extends, if this is the highest that its promises have.
    ///
    /// A view may show a later register whose states are all lost. Its replica would refuse this state for ever. So the
    /// round begins a new register, which absorbs the views. It keeps the versions of this state if that `is_chosen`.
    pub(super) fn or_new_register(&self, views: &[Option<Siblings>], ballot: Ballot, is_chosen: bool) -> Self {
        if !self.may_be_recovered(ballot) || !views.iter().flatten().any(|view| self.is_over(view)) {
            return self.clone();
        }
        let kept = if is_chosen { self.clone() } else { Self::default() };
        Self { siblings: kept.siblings, once: kept.once, ..Self::default() }
    }
}
