//! Staleness sampling: measures how often reads at the weak levels are stale. A sampled read asks all replicas, and
//! compares the answer that its client got with their replies.
//!
//! A read is *stale* if it has missed a write that began before it. The replies arrive later than the answer, and may
//! have writes that began since. So the timestamps of the writes decide, and not the mere difference.

use quorate_protocol::Siblings;
use quorate_ring::{NodeId, PreferenceList};

use crate::env::Freshness;

/// A replica keeps only the newest of several writes that a read has missed. The others are taken to be evenly spread
/// since the version that the read has shown, but at most this many milliseconds apart.
const GAP_MS_MAX: u64 = 1_000;

/// The replies to a read that asks all replicas.
#[derive(Debug)]
pub(super) struct Comparison {
    /// When the read began, in milliseconds since 1970.
    began_ms: u64,
    /// The replicas that have not replied.
    silent: Vec<NodeId>,
    /// The merge of all replies.
    held: Siblings,
    /// The read's answer, once it has one.
    shown: Option<Siblings>,
}

impl Comparison {
    pub(super) fn new(began_ms: u64, replicas: &PreferenceList) -> Box<Self> {
        Box::new(Self { began_ms, silent: replicas.iter().collect(), held: Siblings::empty(), shown: None })
    }

    pub(super) fn replied(&mut self, replica: NodeId, siblings: &Siblings) {
        self.silent.retain(|it| *it != replica);
        self.held.merge(siblings);
    }

    pub(super) fn answered(&mut self, siblings: &Siblings) {
        self.shown = Some(siblings.clone());
    }

    /// The verdict at the end of the read. A read that has failed gets none.
    pub(super) fn freshness(&self) -> Option<Freshness> {
        let (shown, held) = (self.shown.as_ref()?, &self.held);
        let missed = held.context().dots().saturating_sub(shown.context().dots());
        let otherwise = if self.silent.is_empty() { Freshness::Fresh } else { Freshness::Unverified };
        // Replicas purge the tombstone of a key at different times.
        if missed == 0 || (!shown.has_value() && !held.has_value_at(self.began_ms)) {
            return Some(otherwise);
        }
        let [newest_shown, newest] = [shown, held].map(|siblings| siblings.stamps().max());
        // A removal from a collection leaves no timestamp.
        let Some(newest_ms) = newest.filter(|_| newest > newest_shown).map(|stamp| stamp.ms()) else {
            return Some(Freshness::Stale(None));
        };
        let gap_ms = newest_shown.map_or(0, |stamp| (newest_ms - stamp.ms()) / missed).min(GAP_MS_MAX);
        let behind_ms = self.began_ms.checked_sub(newest_ms.saturating_sub(gap_ms * (missed - 1)));
        Some(behind_ms.map_or(otherwise, |ms| Freshness::Stale(Some(ms))))
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::{Actor, Body, Dot, KeyEpoch, Version};

    use super::*;

    /// A key after its `count`th write, which began at `ms`.
    fn after(count: u64, ms: u64) -> Siblings {
        let dot = |n| Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch::default() }, n };
        let version = Version { body: Body::until("v".into(), None), hlc: Hlc::at_ms(ms), op: None, is_blind: false };
        Siblings::delta((1..=count).map(dot).collect(), dot(count), version)
    }

    /// The verdict on a read that began at 1,000 ms and showed the first reply, of three replicas.
    fn verdict(replies: &[Siblings]) -> Option<Freshness> {
        let mut comparison =
            Comparison::new(1_000, &PreferenceList::new([1, 2, 3].map(NodeId).to_vec()).expect("three"));
        (1..).map(NodeId).zip(replies).for_each(|(replica, reply)| comparison.replied(replica, reply));
        replies.iter().take(1).for_each(|shown| comparison.answered(shown));
        comparison.freshness()
    }

    #[test]
    fn a_read_is_stale_only_if_it_missed_a_write_that_began_before_it() {
        let old = after(1, 100);
        assert_eq!(verdict(&[old.clone(), old.clone(), old.clone()]), Some(Freshness::Fresh));
        assert_eq!(verdict(&[old.clone(), old.clone(), after(2, 900)]), Some(Freshness::Stale(Some(100))));
        assert_eq!(verdict(&[Siblings::empty(), old.clone()]), Some(Freshness::Stale(Some(900))));
        assert_eq!(verdict(&[old.clone(), old, after(2, 1_001)]), Some(Freshness::Fresh));
    }

    #[test]
    fn a_later_write_does_not_hide_the_writes_before_it() {
        let old = after(1, 600);
        assert_eq!(verdict(&[old.clone(), old, after(9, 1_400)]), Some(Freshness::Stale(Some(300))));
    }

    #[test]
    fn a_read_is_not_called_fresh_while_a_replica_is_silent() {
        assert_eq!(verdict(&[after(1, 100), after(1, 100)]), Some(Freshness::Unverified));
        assert_eq!(verdict(&[]), None);
    }
}
