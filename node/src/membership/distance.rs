//! Distances: which peers are in other regions, and the measured round trip to each.
//!
//! Every wait for such a *far* peer grows by its round trip. Within a region, and in a cluster without regions, the
//! configured times hold as they are. Safety does not depend on any of this.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use quorate_protocol::quorum::tally::Needed;
use quorate_ring::{NodeId, PreferenceList, Region};

use crate::{Env, Node};

/// How far one peer is.
#[derive(Debug, Default)]
pub struct Distance {
    is_far: AtomicBool,
    last_micros: AtomicU64,
    micros: AtomicU64,
}

impl Distance {
    /// Whether the peer and this node are in two different regions.
    pub fn is_far(&self) -> bool {
        self.is_far.load(Relaxed)
    }

    /// Returns the round-trip time to the peer if the peer is in another region, and otherwise zero.
    pub fn micros(&self) -> u64 {
        if self.is_far() { self.micros.load(Relaxed).max(1) } else { 0 }
    }

    pub(super) fn set_far(&self, is_far: bool) {
        self.is_far.store(is_far, Relaxed);
    }

    /// Notes a round trip. The shorter of the last two counts, so that one pause changes nothing.
    pub(super) fn measured(&self, micros: u64) {
        let last = self.last_micros.swap(micros, Relaxed);
        self.micros.store(if last == 0 { micros } else { micros.min(last) }, Relaxed);
    }
}

impl<E: Env> Node<E> {
    /// The region of a member.
    pub(crate) fn region_of(&self, node: NodeId) -> Option<Region> {
        self.placement.map().layout.regions().of(node)
    }

    /// Whether a member is in another region.
    pub(crate) fn is_far(&self, node: NodeId) -> bool {
        self.peers.distance(node) > 0
    }

    /// The round trip to the farthest of these nodes that is up; zero if none is far.
    pub(crate) fn farthest(&self, nodes: impl IntoIterator<Item = NodeId>) -> u64 {
        if !self.peers.has_far() {
            return 0;
        }
        nodes.into_iter().filter(|it| self.is_up(*it)).map(|it| self.peers.distance(it)).max().unwrap_or(0)
    }

    /// The round trip to the nearest quorum that is up; zero if that has no far replica, or there is none.
    pub(crate) fn nearest_quorum(&self, replicas: &PreferenceList, needed: Needed) -> u64 {
        if !self.peers.has_far() {
            return 0;
        }
        let suffices =
            |micros: &u64| needed.is_met(replicas, |it| self.is_up(it) && self.peers.distance(it) <= *micros);
        if suffices(&0) {
            0
        } else {
            replicas.iter().map(|it| self.peers.distance(it)).filter(suffices).min().unwrap_or(0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_heartbeat_changes_nothing_and_two_do() {
        let distance = Distance::default();
        distance.set_far(true);
        let after = [40, 900, 41, 80, 80].map(|micros| {
            distance.measured(micros);
            distance.micros()
        });
        assert_eq!(after, [40, 40, 41, 41, 80]);
        distance.set_far(false);
        assert_eq!(distance.micros(), 0);
    }
}
