//! Last writer wins among blind puts: puts without a context leave one value, even if they overlap.
//!
//! **Promise.** Equal sets show equal values. The value of a write with a context is always shown.
//!
//! **Rules.**
//! - *Among the live values of [blind](Version::is_blind) puts*, the one with the greatest stamp and dot *overwrites*
//!   the others. No reader and no function sees an overwritten value.
//! - *An overwritten value stays live* until a write replaces it, so merging remains associative. The context of a read
//!   covers it.
//! - *Upon the expiry of a blind put's value*: the values that it overwrites expire with it.
//!
//! A blind put at a strict level replaces all that was acknowledged before it began. So at those levels the stamps only
//! choose among puts that overlap in time.

use super::crdt::Stamp;
use super::{Content, Siblings, Version};
use crate::Dot;

impl Siblings {
    /// Whether a blind put has left a live value, which another replica's value may overwrite.
    #[must_use]
    pub fn has_blind_value(&self) -> bool {
        self.0.newest_blind(|_| true).is_some()
    }

    /// Returns the set with every blind put shown as a sibling, for whoever examines what a replica holds. Replicas
    /// must not store the result.
    #[must_use]
    pub fn with_overwritten(&self) -> Self {
        self.with_live(self.live().map(|(dot, version)| (dot, Version { is_blind: false, ..version.clone() })))
    }
}

impl Content {
    /// Returns the live versions that have a value and are not overwritten, in the order of their dots.
    pub(super) fn values(&self) -> impl Iterator<Item = (Dot, &Version)> {
        let newest = if self.live.len() > 1 { self.newest_blind(|_| true) } else { None };
        let live = self.live.iter().map(|(dot, version)| (*dot, version));
        live.filter(move |(dot, version)| version.value().is_some() && !is_overwritten(*dot, version, newest))
    }

    /// Removes the values that have expired, and those that they overwrite.
    pub(super) fn drop_expired_values(&mut self, now_ms: u64) {
        let expired = self.newest_blind(|version| version.has_expired(now_ms));
        self.live.retain(|dot, version| !version.has_expired(now_ms) && !is_overwritten(*dot, version, expired));
    }

    fn newest_blind(&self, counts: impl Fn(&Version) -> bool) -> Option<Stamp> {
        let blind = self.live.iter().filter(|(_, it)| it.is_blind && it.value().is_some() && counts(it));
        blind.map(|(dot, version)| (version.hlc, *dot)).max()
    }
}

/// Whether a version is the value of a blind put that is older than the blind put `newer`.
fn is_overwritten(dot: Dot, version: &Version, newer: Option<Stamp>) -> bool {
    version.is_blind && version.value().is_some() && Some((version.hlc, dot)) < newer
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use quorate_ring::NodeId;

    use crate::ids::KeyEpoch;
    use crate::version::context::{Actor, Context};
    use crate::version::hlc::Hlc;
    use crate::{Body, Dot, Siblings, Version};

    /// A put that has seen nothing, by `node`. Its value is that number.
    fn put(node: u8, stamp: u64, is_blind: bool, expires_ms: Option<u64>) -> Siblings {
        let dot = Dot { actor: Actor::Node { node: NodeId(node.into()), epoch: KeyEpoch(1) }, n: 1 };
        let body = Body::until(Bytes::from(vec![node]), expires_ms);
        Siblings::delta(Context::empty(), dot, Version { body, hlc: Hlc(stamp), op: None, is_blind })
    }

    fn shown(siblings: &Siblings) -> Vec<u8> {
        let mut values: Vec<u8> = siblings.visible().iter().filter_map(|(_, it)| Some(it.value()?[0])).collect();
        values.sort_unstable();
        values
    }

    proptest! {
        #[test]
        fn readers_get_the_latest_blind_put_and_every_other_write(
            puts in prop::collection::vec((0..4u64, any::<bool>()), 1..6),
            order in Just(Vec::from_iter(0..6usize)).prop_shuffle(),
        ) {
            let puts: Vec<_> = (0u8..).zip(puts).map(|(node, (stamp, is_blind))| (stamp, node, is_blind)).collect();
            let arriving = order.iter().filter_map(|index| puts.get(*index));
            let merged = arriving.fold(Siblings::empty(), |all, it| all.merged(&put(it.1, it.0, it.2, None)));
            let latest = puts.iter().filter(|it| it.2).max();
            let expected: Vec<u8> = puts.iter().filter(|it| !it.2 || Some(*it) == latest).map(|it| it.1).collect();
            prop_assert_eq!(shown(&merged), expected);
            prop_assert_eq!(shown(&merged.with_overwritten()).len(), puts.len());
        }
    }

    #[test]
    fn a_delete_removes_an_overwritten_value_only_if_it_has_seen_that_value() {
        let winner = put(2, 20, true, None);
        let both = put(1, 10, true, None).merged(&winner);
        let after_delete_of = |seen: &Siblings| {
            let dot = Dot { actor: Actor::Node { node: NodeId(3), epoch: KeyEpoch(1) }, n: 1 };
            let version = Version { body: Body::Tombstone, hlc: Hlc(30), op: None, is_blind: false };
            shown(&both.clone().merged(&Siblings::delta(seen.context().clone(), dot, version)))
        };
        assert!(after_delete_of(&both).is_empty());
        assert_eq!(after_delete_of(&winner), [1]);
    }

    #[test]
    fn an_overwritten_value_does_not_return_when_the_winner_expires() {
        let mut siblings = put(1, 10, true, None).merged(&put(2, 20, true, Some(500))).merged(&put(3, 5, false, None));
        assert_eq!(shown(&siblings), [2, 3]);
        siblings.expire(501);
        assert_eq!(shown(&siblings), [3]);
        assert_eq!(shown(&siblings.merged(&put(1, 10, true, None))), [3], "a late copy changes nothing");
    }
}
