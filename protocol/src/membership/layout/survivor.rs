//! Moves from a surviving replica: keys with two copies can move to new replicas although one of the two old replicas
//! is down, if that one is to be replaced.
//!
//! A move needs a majority of the old replicas to decide its undecided keys, and a majority of two is both. So a dead
//! replica would stop the move for good.
//!
//! **Rule.** The replica that is up, the *survivor*, alone counts as the old replicas. The other one becomes a former
//! replica at once.
//!
//! **Why that is safe.** Every majority of the two includes the survivor. So such a majority overlaps every quorum of
//! the move, and the survivor holds all that was acknowledged or chosen. A quorum of the move also needs a majority of
//! the new replicas, so a write still gets two copies. The former replica hands over its weak writes when it returns,
//! as after any move.

use quorate_ring::{NodeId, PreferenceList};

use super::{Group, Layout};

impl Layout {
    /// Lets a moving group of two replicas go on without the one for which `is_absent` holds. Returns false if there is
    /// no such replica, or the move cannot do without it. A local majority cannot: it may be that replica alone.
    pub(crate) fn move_from_survivor(&mut self, group: Group, is_absent: impl Fn(NodeId) -> bool) -> bool {
        self.change(group, |placed| {
            let (old, to) = (placed.homes.old(), placed.next.as_ref()?);
            let [survivor, absent] = match *old.as_slice() {
                [one, other] if is_absent(one) => [other, one],
                [one, other] => [one, other],
                _ => return None,
            };
            let may_drop = is_absent(absent) && !to.contains(absent) && placed.homes.regions().next().is_none();
            let alone = PreferenceList::new(vec![survivor]).ok()?;
            (may_drop && !is_absent(survivor) && placed.is_intact(survivor))
                .then(|| (alone.joined(to), Some(to.clone())))
        })
    }

    /// Whether a group moves from a survivor. If that move were aborted, a write would get only one copy.
    pub(crate) fn moves_from_survivor(&self, group: Group) -> bool {
        let placed = self.of(group);
        placed.homes.old().len() == 1 && self.replicas(group) > 1 && !placed.leaving.is_empty()
    }
}
