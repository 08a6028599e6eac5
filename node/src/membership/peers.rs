//! The peer table: the other members, each with its failure detector.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use quorate_protocol::membership::layout::{Contact, Layout};
use quorate_protocol::{ProtocolVersion, Tick};
use quorate_ring::NodeId;

use crate::membership::absence::Absence;
use crate::membership::distance::Distance;
use crate::membership::failure_detector::FailureDetector;
use crate::membership::impairment::Impairment;
use crate::membership::stalls::Stall;
use crate::task::{Signal, lock};
use crate::{Env, Node, Settings, Timing};

/// Another member of the cluster, at one address.
#[derive(Debug)]
pub struct Peer {
    /// The peer's node id.
    pub id: NodeId,
    /// The address at which the peer listens.
    pub address: String,
    /// Wakes the hinted handoff to this peer. The environment raises the signal when further hints may be durable.
    pub handoff_now: Signal,
    /// The network distance to the peer.
    pub distance: Distance,
    detector: Mutex<FailureDetector>,
    /// A copy of the detector's verdict, so that requests need no lock.
    is_up: AtomicBool,
    /// When [`Peer::contact`] first saw the present verdict.
    unchanged_since: Mutex<Option<Tick>>,
    pub(crate) absence: Mutex<Absence>,
    version: Mutex<ProtocolVersion>,
    stall: Stall,
    pub(super) impairment: Impairment,
}

impl Peer {
    fn new(id: NodeId, address: &str, timing: &Timing) -> Self {
        Self {
            id,
            address: address.to_owned(),
            handoff_now: Signal::default(),
            distance: Distance::default(),
            detector: FailureDetector::new(timing.heartbeat_every, timing.heartbeat_timeout).into(),
            is_up: false.into(),
            unchanged_since: Mutex::default(),
            absence: Mutex::default(),
            version: ProtocolVersion::NEWEST.into(),
            stall: Stall::default(),
            impairment: Impairment::default(),
        }
    }

    /// Returns whether the peer accepts new requests.
    #[inline]
    pub fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Relaxed)
    }

    /// Returns whether the peer is up, and for how long that has been so.
    pub(crate) fn contact(&self, now: Tick) -> Contact {
        let detector = lock(&self.detector);
        Contact { is_up: detector.is_up(), micros: now.since(*lock(&self.unchanged_since).get_or_insert(now)) }
    }

    /// Notes the round trip of a heartbeat.
    pub fn measured(&self, rtt_micros: u64) {
        self.distance.measured(rtt_micros);
        lock(&self.detector).set_distance(self.distance.micros());
    }

    /// Returns the state of the peer's failure detector.
    pub fn detector(&self) -> FailureDetector {
        *lock(&self.detector)
    }

    /// Gives the peer's failure detector an input. Returns the new state.
    pub fn update(&self, change: impl FnOnce(&mut FailureDetector)) -> FailureDetector {
        self.update_then(change, |_, _| ())
    }

    /// Gives the peer's failure detector an input, and returns the new state. `notify` gets the old and the new state
    /// under the detector's lock, and so in the order of the updates.
    pub fn update_then(
        &self,
        change: impl FnOnce(&mut FailureDetector),
        notify: impl FnOnce(FailureDetector, FailureDetector),
    ) -> FailureDetector {
        let mut detector = lock(&self.detector);
        let before = *detector;
        change(&mut detector);
        if detector.is_up() != before.is_up() {
            self.is_up.store(detector.is_up(), Ordering::Relaxed);
            *lock(&self.unchanged_since) = None;
            self.impairment.has_fallen.fetch_or(before.is_up(), Ordering::Relaxed);
            self.stall.end();
            self.handoff_now.raise();
        }
        notify(before, *detector);
        *detector
    }

    /// Returns the protocol version of the peer's last handshake.
    pub fn version(&self) -> ProtocolVersion {
        *lock(&self.version)
    }

    /// Notes the version of a handshake.
    pub fn set_version(&self, version: ProtocolVersion) {
        *lock(&self.version) = version;
    }
}

/// The table of all other members of the cluster.
#[derive(Debug, Default)]
pub struct Peers {
    by_id: ArcSwap<BTreeMap<NodeId, Arc<Peer>>>,
    has_far: AtomicBool,
    /// Whether some peer is in this node's zone.
    shares_zone: AtomicBool,
    /// Whether some peer is not near, in whichever region.
    has_distance: AtomicBool,
    round_trip_micros: AtomicU64,
    /// This node's own impairment.
    pub(super) own: Impairment,
}

impl Peers {
    /// Follows the members of a layout. One with a new address counts as a new peer.
    pub(crate) fn set(&self, layout: &Layout, settings: &Settings) {
        let mut members: Vec<_> = match &settings.overrides {
            Some(overrides) => overrides.nodes.iter().map(|id| (*id, "")).collect(),
            None => layout.members().iter().map(|(id, site)| (*id, site.address.as_str())).collect(),
        };
        members.retain(|(id, _)| *id != settings.id);
        let entry = |(id, address)| {
            let known = self.get(id).filter(|peer| peer.address == address);
            (id, known.unwrap_or_else(|| Arc::new(Peer::new(id, address, &settings.timing))))
        };
        let (peers, regions): (BTreeMap<_, _>, _) = (members.into_iter().map(entry).collect(), layout.regions());
        let zone = |id| layout.members().get(id).and_then(|site| site.zone.as_ref());
        for (id, peer) in &peers {
            peer.distance.is_in_zone.store(zone(id).is_some() && zone(id) == zone(&settings.id), Ordering::Relaxed);
            peer.distance.set_far(regions.of(*id).zip(regions.of(settings.id)).is_some_and(|(its, own)| its != own));
        }
        self.has_far.store(peers.values().any(|peer| peer.distance.is_far()), Ordering::Relaxed);
        let shares_zone = peers.values().any(|peer| peer.distance.is_in_zone.load(Ordering::Relaxed));
        self.shares_zone.store(shares_zone, Ordering::Relaxed);
        self.by_id.store(Arc::new(peers));
    }

    /// Moves this node and the peers in its zone to the front, unless they have a long round trip.
    #[inline]
    pub(crate) fn prefer_zone(&self, me: NodeId, nodes: &mut [NodeId]) {
        if self.shares_zone.load(Ordering::Relaxed) {
            let is_near = |it: &Distance| it.is_in_zone.load(Ordering::Relaxed) && it.micros() == 0;
            let peers = self.by_id.load();
            nodes.sort_by_key(|id| *id != me && !peers.get(id).is_some_and(|peer| is_near(&peer.distance)));
        }
    }

    /// Whether some are in other regions.
    #[inline]
    pub(crate) fn has_far(&self) -> bool {
        self.has_far.load(Ordering::Relaxed)
    }

    /// Whether some are in other regions, or have a long round trip.
    #[inline]
    pub fn has_distance(&self) -> bool {
        self.has_far() || self.has_distance.load(Ordering::Relaxed)
    }

    /// The longest round trip to a peer that is up and not slow; zero if all those are near.
    #[inline]
    pub fn round_trip_micros(&self) -> u64 {
        self.round_trip_micros.load(Ordering::Relaxed)
    }

    pub(super) fn set_distances(&self, has_distance: bool, round_trip_micros: u64) {
        self.has_distance.store(has_distance, Ordering::Relaxed);
        self.round_trip_micros.store(round_trip_micros, Ordering::Relaxed);
    }

    pub(super) fn with_impairment<T>(&self, id: NodeId, work: impl FnOnce(&Impairment) -> T) -> Option<T> {
        self.by_id.load().get(&id).map(|peer| work(&peer.impairment))
    }

    /// See [`Distance::micros`].
    #[inline]
    pub(crate) fn distance(&self, id: NodeId) -> u64 {
        if self.has_distance() { self.by_id.load().get(&id).map_or(0, |peer| peer.distance.micros()) } else { 0 }
    }

    /// Returns the peer with this id.
    pub fn get(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.by_id.load().get(&id).cloned()
    }

    /// Returns whether a peer takes requests. If so, and if `awaited_since` is given, notes since when the peer's
    /// answer is awaited.
    pub(crate) fn begin_request(&self, id: NodeId, awaited_since: Option<Tick>) -> bool {
        let peers = self.by_id.load();
        let Some(peer) = peers.get(&id).filter(|peer| peer.is_up()) else { return false };
        awaited_since.inspect(|now| peer.stall.asked(*now));
        true
    }

    /// Returns the measured round trip to a peer in microseconds, however short. Zero if there is none.
    pub(crate) fn round_trip_to(&self, id: NodeId) -> u64 {
        self.by_id.load().get(&id).map_or(0, |peer| peer.distance.measured_micros())
    }

    pub(super) fn with_stall<T>(&self, id: NodeId, work: impl FnOnce(&Stall) -> T) -> Option<T> {
        self.by_id.load().get(&id).map(|peer| work(&peer.stall))
    }

    /// Returns all peers, sorted by id.
    pub fn all(&self) -> Vec<Arc<Peer>> {
        self.by_id.load().values().cloned().collect()
    }

    /// Returns whether an anti-entropy sync with `peer` has finished since either node was last unreachable.
    pub(crate) fn has_caught_up_with(&self, peer: NodeId) -> bool {
        self.by_id.load().get(&peer).is_some_and(|peer| lock(&peer.detector).has_caught_up())
    }
}

impl<E: Env> Node<E> {
    /// Whether a node takes requests. The local node always does.
    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.me() || self.peers.by_id.load().get(&node).is_some_and(|peer| peer.is_up())
    }

    /// Returns the nodes among `nodes` that accept no requests.
    pub fn down(&self, nodes: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let peers = self.peers.by_id.load();
        nodes.into_iter().filter(|id| *id != self.me() && !peers.get(id).is_some_and(|peer| peer.is_up())).collect()
    }

    /// The ids of the other members. Without a ring, all peers count as members.
    pub(crate) fn peer_ids(&self) -> Vec<NodeId> {
        let map = self.placement.map();
        let is_member = |id: &NodeId| map.ring.is_none() || map.layout.members().contains_key(id);
        self.peers.by_id.load().keys().copied().filter(is_member).collect()
    }

    /// Returns the newest protocol version that this node and `node` both speak, if `node` is up.
    pub fn version_with(&self, node: NodeId) -> Option<ProtocolVersion> {
        let own = self.settings.binary;
        if node == self.me() {
            return Some(own);
        }
        self.peers.get(node).filter(|peer| peer.is_up()).map(|peer| peer.version().min(own))
    }
}
