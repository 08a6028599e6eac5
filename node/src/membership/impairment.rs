//! Impaired peers: nodes that are up, but slow, flapping or half connected. Requests avoid them wherever another
//! replica will do.
//!
//! **Rules.**
//! - A peer is *slow* if its heartbeats take many times as long as those of the other peers in its region.
//! - A peer *flaps* if it went down twice within half a minute, and until it has stayed up for as long. Work that is
//!   forwarded to it would be held up at each outage.
//! - *While this node misses peers*, because they are down or slow: ask a few other peers whether they miss them too.
//! - A node is *half connected* if it misses a peer that another node reaches well. It tells all its peers how many it
//!   misses. So all nodes prefer the same replica as a key's proposer: the first of those that miss the fewest.
//!
//! An impaired peer still gets every write and counts for every quorum. Safety does not depend on any of this.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use futures::future::{join, join_all};
use quorate_protocol::{Defect, Tick};
use quorate_ring::NodeId;

use super::distance::NEAR_MICROS_MAX;
use crate::message::{TaskRequest, TaskResponse};
use crate::task::{lock, note_within};
use crate::{Env, Node};

/// A slow peer takes more than this many times the median round trip of its region.
const SLOW_FACTOR: u64 = 8;

/// Two outages within this time make a peer flap, in microseconds.
const FLAP_MICROS: u64 = 30_000_000;

/// The number of peers that a node asks about the peers that it misses.
const WITNESSES: usize = 3;

/// A report counts for this many heartbeat intervals.
const VALID_BEATS: u64 = 4;

/// What is known against one node.
#[derive(Debug, Default)]
pub(crate) struct Impairment {
    is_slow: AtomicBool,
    /// The number of live peers that the node misses, by its own report.
    missed: AtomicU8,
    /// The peers that were down or slow for the node, by that report.
    suspects: Mutex<Vec<NodeId>>,
    reported_at: AtomicU64,
    /// Whether the node has gone down since the last look at it.
    pub(super) has_fallen: AtomicBool,
    /// Until this tick a further outage makes the node flap.
    fell_until: AtomicU64,
    flaps: AtomicBool,
}

impl Impairment {
    fn judge_outages(&self, now: Tick) {
        let (has_fallen, fell_lately) = (self.has_fallen.swap(false, Relaxed), now.0 < self.fell_until.load(Relaxed));
        if has_fallen {
            self.fell_until.store(now.after(FLAP_MICROS).0, Relaxed);
        }
        if has_fallen || !fell_lately {
            self.flaps.store(fell_lately, Relaxed);
        }
    }
}

/// Whether a peer flaps.
pub(crate) fn flaps(node: &Node<impl Env>, peer: NodeId) -> bool {
    node.peers.with_impairment(peer, |it| it.flaps.load(Relaxed)) == Some(true)
}

/// Whether a peer is slow.
pub(crate) fn is_slow(node: &Node<impl Env>, peer: NodeId) -> bool {
    node.peers.has_distance() && node.peers.with_impairment(peer, |it| it.is_slow.load(Relaxed)) == Some(true)
}

/// The number of live peers that a member misses. The member may be this node.
pub(crate) fn missed_by(node: &Node<impl Env>, member: NodeId) -> u8 {
    let missed = |it: &Impairment| it.missed.load(Relaxed);
    if member == node.me() { missed(&node.peers.own) } else { node.peers.with_impairment(member, missed).unwrap_or(0) }
}

/// Whether a half connected peer has reported that it misses `other`, which is not just slow.
pub(crate) fn is_cut_from(node: &Node<impl Env>, peer: NodeId, other: NodeId) -> bool {
    let misses = |it: &Impairment| it.missed.load(Relaxed) > 0 && lock(&it.suspects).contains(&other);
    node.peers.with_impairment(peer, misses) == Some(true) && !is_slow(node, other)
}

/// Returns the slow peers, each with its round trip in microseconds.
pub fn slow_peers(node: &Node<impl Env>) -> Vec<(NodeId, u64)> {
    let peers = node.peers.all();
    let slow = peers.iter().filter(|it| is_slow(node, it.id)).map(|it| (it.id, it.distance.recent_micros()));
    // A fast heartbeat may have come since the last verdict.
    slow.filter(|(_, micros)| *micros > NEAR_MICROS_MAX).collect()
}

/// Returns the half connected members that are up. This node may be one of them.
pub fn half_connected(node: &Node<impl Env>) -> Vec<NodeId> {
    node.peer_ids().into_iter().chain([node.me()]).filter(|it| node.is_up(*it) && missed_by(node, *it) > 0).collect()
}

/// Notes a peer's report, and returns those of its `suspects` that this node reaches well.
pub(crate) fn hear(node: &Node<impl Env>, from: NodeId, mut suspects: Vec<NodeId>, missed: u8) -> Vec<NodeId> {
    node.peers.with_impairment(from, |it| {
        lock(&it.suspects).clone_from(&suspects);
        it.missed.store(missed, Relaxed);
        it.reported_at.store(node.now().0, Relaxed);
    });
    suspects.retain(|suspect| reaches_well(node, *suspect));
    suspects
}

fn reaches_well(node: &Node<impl Env>, peer: NodeId) -> bool {
    node.is_up(peer) && !is_slow(node, peer)
}

/// Keeps the impairments current, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    if node.options().has(Defect::ImpairedNotAvoided) {
        return;
    }
    let every = node.settings.timing.heartbeat_every / 2;
    let judge = async {
        loop {
            node.env.sleep_until(node.now().after(every)).await;
            judge_peers(node);
        }
    };
    let report = async {
        let mut before = BTreeSet::new();
        loop {
            node.env.sleep_until(node.now().after(every)).await;
            let missed = compare_with_peers(node).await;
            // Nodes notice a death or a return at slightly different times, so one round proves nothing.
            let lasting = missed.intersection(&before).count();
            node.peers.own.missed.store(u8::try_from(lasting).unwrap_or(u8::MAX), Relaxed);
            before = missed;
        }
    };
    join(judge, report).await;
}

/// Finds the slow and the flapping peers, measures the cluster's round trip, and forgets old reports.
fn judge_peers(node: &Node<impl Env>) {
    let (peers, mut by_region) = (node.peers.all(), BTreeMap::<_, Vec<u64>>::new());
    for peer in peers.iter().filter(|peer| peer.is_up()) {
        by_region.entry(node.region_of(peer.id)).or_default().push(peer.distance.recent_micros());
    }
    by_region.values_mut().for_each(|round_trips| round_trips.sort_unstable());
    let valid_micros = VALID_BEATS * node.settings.timing.heartbeat_every;
    let (mut round_trip, mut has_distance) = (0, false);
    for peer in &peers {
        let is_slow = peer.is_up()
            && by_region
                .get(&node.region_of(peer.id))
                .is_some_and(|all| is_outlier(peer.distance.recent_micros(), all));
        peer.impairment.is_slow.store(is_slow, Relaxed);
        peer.impairment.judge_outages(node.now());
        if node.now().since(Tick(peer.impairment.reported_at.load(Relaxed))) > valid_micros {
            peer.impairment.missed.store(0, Relaxed);
        }
        has_distance |= is_slow || peer.distance.micros() > 0;
        round_trip = round_trip.max(if peer.is_up() && !is_slow { peer.distance.micros() } else { 0 });
    }
    node.peers.set_distances(has_distance, round_trip);
}

/// Whether a round trip is far above the median of `sorted`. Of two round trips, the shorter one is the median.
fn is_outlier(micros: u64, sorted: &[u64]) -> bool {
    micros > NEAR_MICROS_MAX && micros / SLOW_FACTOR > sorted[(sorted.len() - 1) / 2]
}

/// Reports to the peers, and returns the peers that this node misses although another node reaches them well.
async fn compare_with_peers(node: &Node<impl Env>) -> BTreeSet<NodeId> {
    let (layout, missed) = (node.layout(), missed_by(node, node.me()));
    let (mut reached, suspects): (Vec<_>, Vec<_>) =
        layout.active_others(node.me()).into_iter().partition(|peer| reaches_well(node, *peer));
    if suspects.is_empty() {
        return BTreeSet::new();
    }
    // Each node asks the peers that follow its own id, so that the questions of a large cluster are spread.
    reached.sort_by_cached_key(|peer| (node.is_far(*peer), *peer < node.me()));
    reached.truncate(if missed > 0 { usize::MAX } else { WITNESSES });
    let ask = |peer| node.env.ask(peer, TaskRequest::Misses(suspects.clone(), missed), note_within(node, peer));
    let answers = join_all(reached.into_iter().map(ask)).await.into_iter();
    answers.flat_map(|it| if let Ok(TaskResponse::Reached(peers)) = it { peers } else { Vec::new() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_flaps_from_its_second_outage_until_it_has_been_steady() {
        let peer = Impairment::default();
        let look = |(second, has_fallen): (u64, bool)| {
            peer.has_fallen.store(has_fallen, Relaxed);
            peer.judge_outages(Tick(second * 1_000_000));
            peer.flaps.load(Relaxed)
        };
        assert_eq!([(1, true), (2, false), (40, true)].map(look), [false; 3]);
        assert_eq!([(50, true), (79, false), (80, false)].map(look), [true, true, false]);
    }

    #[test]
    fn a_peer_is_slow_only_beside_fast_ones() {
        assert!(is_outlier(600_000, &[300, 600_000]));
        assert!(!is_outlier(600_000, &[590_000, 600_000]), "all links are far");
        assert!(!is_outlier(600_000, &[600_000]), "there is no other peer");
        assert!(!is_outlier(9_000, &[300, 300, 9_000]), "a busy machine takes this long");
    }
}
