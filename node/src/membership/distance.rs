//! Distances: which peers are in other regions or in the node's zone, and the measured round trip to each.
//!
//! Every wait for such a *far* peer grows by its round trip. So does the wait for any peer whose round trip is above
//! [`NEAR_MICROS_MAX`]. For all others the configured times hold as they are. Safety does not depend on any of this.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use quorate_protocol::client::deadlines::stretched;
use quorate_protocol::quorum::tally::Needed;
use quorate_ring::{NodeId, PreferenceList, Region};

use crate::{Env, Node};

/// Within a region, a round trip up to this length counts as none. A busy machine adds this much by itself.
pub const NEAR_MICROS_MAX: u64 = 20_000;

/// One round trip of this length is enough to call a peer slow.
const STRIKING_MICROS: u64 = 250_000;

/// How far one peer is.
#[derive(Debug, Default)]
pub struct Distance {
    is_far: AtomicBool,
    pub(super) is_in_zone: AtomicBool,
    last_micros: AtomicU64,
    micros: AtomicU64,
}

impl Distance {
    /// Whether the peer and this node are in two different regions.
    pub fn is_far(&self) -> bool {
        self.is_far.load(Relaxed)
    }

    /// Returns the round-trip time to the peer, or zero if the peer is near.
    pub fn micros(&self) -> u64 {
        match self.micros.load(Relaxed) {
            micros if self.is_far() => micros.max(1),
            ..=NEAR_MICROS_MAX => 0,
            micros => micros,
        }
    }

    /// Returns the round-trip time to the peer, however short.
    pub(super) fn measured_micros(&self) -> u64 {
        self.micros.load(Relaxed)
    }

    /// Returns the round-trip time by which a peer is judged as slow. One very long round trip counts at once.
    pub(super) fn recent_micros(&self) -> u64 {
        let last = self.last_micros.load(Relaxed);
        if last >= STRIKING_MICROS { last } else { self.micros.load(Relaxed) }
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
        self.peers.has_far() && self.peers.get(node).is_some_and(|peer| peer.distance.is_far())
    }

    /// Returns the length of a default wait of `micros`, which grows with the round trip between the nodes.
    pub fn stretched(&self, micros: u64) -> u64 {
        stretched(micros, self.peers.round_trip_micros())
    }

    /// The time-out for one Paxos operation that no client waits for.
    pub(crate) fn agree_within(&self) -> u64 {
        self.stretched(self.settings.timing.agree_within)
    }

    /// The round trip to the farthest of these nodes that is up; zero if all are near.
    pub(crate) fn farthest(&self, nodes: impl IntoIterator<Item = NodeId>) -> u64 {
        if !self.peers.has_distance() {
            return 0;
        }
        nodes.into_iter().filter(|it| self.is_up(*it)).map(|it| self.peers.distance(it)).max().unwrap_or(0)
    }

    /// The round trip to the nearest quorum that is up; zero if all its replicas are near, or there is none.
    pub(crate) fn nearest_quorum(&self, replicas: &PreferenceList, needed: Needed) -> u64 {
        if !self.peers.has_distance() {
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
        [600_000; 2].into_iter().for_each(|micros| distance.measured(micros));
        assert_eq!(distance.micros(), 600_000, "a peer may be far without any region");
    }
}
