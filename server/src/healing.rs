//! How far healing and moves have come, by peer and by partition: what `quorate status` and the metrics tell.
//!
//! Nothing is decided by it. It is kept in memory, and begins anew with each start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_anti_entropy::Hint;
use quorate_anti_entropy::tree::ToGo;
use quorate_node::layout::Group;
use quorate_protocol::Tick;
use quorate_ring::{NodeId, PartitionId};
use quorate_rpc::kv::{PartitionStatus, PeerStatus, PeerTrouble};

use crate::handoff::departed;
use crate::metrics::Dropped;
use crate::node::Node;
use crate::topology::Map;

/// What has happened since the start.
#[derive(Default)]
pub(crate) struct Healing {
    /// When the last comparison of a group with a peer began that left nothing out.
    compared: Mutex<BTreeMap<(Group, NodeId), Tick>>,
    /// Records taken from peers, and their bytes.
    pulled: Mutex<BTreeMap<PartitionId, (u64, u64)>>,
    /// When a hint for a peer was last dropped.
    hints_dropped: Mutex<BTreeMap<NodeId, Tick>>,
    pace: Mutex<Pace>,
}

/// How fast partitions arrive where they belong.
#[derive(Default)]
struct Pace {
    /// How many had not at the last layout.
    left: u64,
    /// When that was, unless they were paused.
    since: Option<Tick>,
    moved: u64,
    micros: u64,
}

impl Healing {
    /// Another layout is in force.
    pub(crate) fn placed(&self, Map { layout, ring, .. }: &Map, now: Tick) {
        let misplaced = layout.misplaced(|group| layout.aim(group, ring));
        let left = misplaced.filter(|group| *group != Group::OF_LAYOUT).count() as u64;
        let mut pace = self.pace.lock();
        let moved = pace.moved + pace.left.saturating_sub(left);
        let micros = pace.micros + pace.since.map_or(0, |since| now.since(since));
        let since = (!layout.is_paused()).then_some(now);
        *pace = if left == 0 { Pace::default() } else { Pace { left, since, moved, micros } };
    }

    /// How many partitions have arrived, and in how many milliseconds.
    pub(crate) fn moved(&self) -> (u64, u64) {
        let pace = self.pace.lock();
        (pace.moved, pace.micros / 1_000)
    }

    /// This node has all that a peer held of these groups at that time.
    pub(crate) fn compared(&self, groups: &[Group], peer: NodeId, at: Tick) {
        self.compared.lock().extend(groups.iter().map(|group| ((*group, peer), at)));
    }

    /// A record was taken from a peer.
    pub(crate) fn pulled(&self, partition: PartitionId, bytes: u64) {
        let mut pulled = self.pulled.lock();
        let sums = pulled.entry(partition).or_default();
        *sums = (sums.0 + 1, sums.1 + bytes);
    }
}

impl Node {
    /// So many hints for a peer are not kept, or no longer: it gets their writes by comparing.
    pub(crate) fn hints_dropped(&self, peer: NodeId, reason: Dropped, count: u64) {
        self.metrics.hints_dropped(reason, count);
        self.healing.hints_dropped.lock().insert(peer, self.clock.tick());
    }
}

/// The other members, and nodes that are none but for which hints are kept. Reads the store.
pub(crate) fn peers(node: &Node) -> Vec<PeerStatus> {
    let peers = node.peers.all().into_iter().map(|peer| {
        let hints = node.store.hint_stats(peer.node);
        let rtt = peer.rtt_micros();
        PeerStatus {
            node: peer.node,
            address: peer.address.clone(),
            up: peer.is_up(),
            trouble: peer.trouble(),
            rtt_micros: (rtt > 0).then_some(rtt),
            hints: hints.count as u64,
            hint_bytes: hints.bytes,
            hint_ms: hint_ms(node, peer.node, 0),
            compared_ms: peer.contact.lock().compared_at().map(|at| ms_since(node, at)),
            pulled: peer.pulled.0.load(Ordering::Relaxed),
            pulled_bytes: peer.pulled.1.load(Ordering::Relaxed),
            hint_dropped_ms: node.healing.hints_dropped.lock().get(&peer.node).map(|at| ms_since(node, *at)),
        }
    });
    let departed = departed(node).map(|(gone, hints)| PeerStatus {
        node: gone,
        address: String::new(),
        up: false,
        trouble: Some(PeerTrouble::NoMember),
        rtt_micros: None,
        hints: hints.count as u64,
        hint_bytes: hints.bytes,
        hint_ms: hint_ms(node, gone, 0),
        compared_ms: None,
        pulled: 0,
        pulled_bytes: 0,
        hint_dropped_ms: None,
    });
    peers.chain(departed).collect()
}

/// The partitions that the node is a home replica of.
pub(crate) fn partitions(node: &Node) -> Vec<PartitionStatus> {
    let layout = node.placement.layout();
    let partitions = node.placement.map().ring.partitions();
    let hints = node.store.partition_hints(partitions);
    let status = |partition: PartitionId| {
        let hints = hints[usize::from(partition.0)];
        let groups = layout.buckets().values().map(|bucket| (bucket.id, layout.group(bucket, partition)));
        let (mut to_go, mut compared, mut down) = (ToGo::default(), Vec::new(), BTreeSet::new());
        for (bucket, group) in groups.filter(|(_, group)| layout.of(*group).homes.contains(node.me())) {
            let homes = &layout.of(group).homes;
            to_go = to_go.and(node.store.with_trees(|trees| trees.to_go(bucket, partition)));
            down.extend(node.peers.down(homes));
            let known = node.healing.compared.lock();
            let at =
                |home| if home == node.me() { Some(node.clock.tick()) } else { known.get(&(group, home)).copied() };
            compared.extend(homes.iter().map(at));
        }
        // There is none if the node is no home.
        let oldest = compared.into_iter().min()?;
        let (pulled, pulled_bytes) = node.healing.pulled.lock().get(&partition).copied().unwrap_or_default();
        Some(PartitionStatus {
            partition,
            compared_ms: oldest.map(|at| ms_since(node, at)),
            pulled,
            pulled_bytes,
            records_deleted: to_go.deleted,
            records_expiring: to_go.expiring,
            hints: hints.count,
            hint_ms: hints.oldest.and_then(|(seq, target)| hint_ms(node, target, seq - 1)),
            waits_for: down.into_iter().collect(),
        })
    };
    partitions.iter().filter_map(status).collect()
}

/// How long the oldest hint for a node has been kept, of those behind a sequence number.
fn hint_ms(node: &Node, target: NodeId, after: u64) -> Option<u64> {
    let (_, bytes) = node.store.hints(target, after, 1).ok()?.into_iter().next()?;
    let hint: Hint = postcard::from_bytes(&bytes).ok()?;
    Some(node.clock.now_ms().saturating_sub(hint.kept_ms))
}

fn ms_since(node: &Node, at: Tick) -> u64 {
    node.clock.tick().since(at) / 1_000
}
