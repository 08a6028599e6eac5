//! Progress of repair and rebalancing, by peer and by partition, for `quorate status` and the metrics.
//!
//! No decision depends on these figures. They live in memory, and a restart resets them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_anti_entropy::{Hint, HintLoad};
use quorate_node::membership::placement::Map;
use quorate_protocol::Tick;
use quorate_protocol::membership::layout::{Group, Placed};
use quorate_ring::{NodeId, PartitionId};
use quorate_rpc::kv::{MoveProgress, PartitionStatus, PeerStatus, PeerTrouble};

use crate::metrics::Dropped;
use crate::node::Server;

/// The progress of repair and rebalancing since the node started.
#[derive(Default)]
pub(crate) struct Healing {
    /// The time when the last complete anti-entropy sync began, by group and peer.
    synced: Mutex<BTreeMap<(Group, NodeId), Tick>>,
    /// Records pulled from peers, and their bytes.
    pulled: Mutex<BTreeMap<PartitionId, (u64, u64)>>,
    /// The time when a hint was last dropped, by peer.
    hints_dropped: Mutex<BTreeMap<NodeId, Tick>>,
    pace: Mutex<Pace>,
}

/// The speed of rebalancing.
#[derive(Default)]
struct Pace {
    /// Partitions that still had to move at the last layout.
    left: u64,
    /// The time of the last layout, unless rebalancing was paused.
    since: Option<Tick>,
    moved: u64,
    micros: u64,
}

impl Healing {
    /// Updates the progress of rebalancing after another layout has come into force.
    pub(crate) fn placed(&self, Map { layout, ring, .. }: &Map, now: Tick) {
        let misplaced = layout.misplaced(|group| layout.aim(group, ring.as_deref()?));
        let left = misplaced.filter(|group| *group != Group::OF_LAYOUT).count() as u64;
        let mut pace = self.pace.lock();
        let moved = pace.moved + pace.left.saturating_sub(left);
        let micros = pace.micros + pace.since.map_or(0, |since| now.since(since));
        let since = (!layout.is_paused()).then_some(now);
        *pace = if left == 0 { Pace::default() } else { Pace { left, since, moved, micros } };
    }

    /// Counts a record that anti-entropy has pulled.
    pub(crate) fn pulled(&self, partition: PartitionId, keys: u64, bytes: u64) {
        let mut pulled = self.pulled.lock();
        let sums = pulled.entry(partition).or_default();
        *sums = (sums.0 + keys, sums.1 + bytes);
    }

    /// Notes a complete sync of some groups with a peer.
    pub(crate) fn synced(&self, peer: NodeId, groups: &[Group], at: Tick) {
        self.synced.lock().extend(groups.iter().map(|group| ((*group, peer), at)));
    }

    /// How many partitions have arrived, and in how many milliseconds.
    pub(crate) fn moved(&self) -> (u64, u64) {
        let pace = self.pace.lock();
        (pace.moved, pace.micros / 1_000)
    }
}

/// Returns the nodes that are not members, but for which this node keeps hints.
fn departed(server: &Server) -> impl Iterator<Item = (NodeId, HintLoad)> {
    let layout = server.node.layout();
    server.store.hint_loads().into_iter().filter(move |(target, _)| !layout.members().contains_key(target))
}

impl Server {
    /// Counts dropped hints for a peer. Anti-entropy brings the peer the writes of those hints.
    pub(crate) fn hints_dropped(&self, peer: NodeId, reason: Dropped, count: u64) {
        self.metrics.hints_dropped(reason, count);
        self.healing.hints_dropped.lock().insert(peer, self.node.now());
    }
}

/// The other members, and former members that still have hints here. Reads the store.
pub(crate) fn peers(server: &Server) -> Vec<PeerStatus> {
    let peers = server.links.all().into_iter().map(|link| {
        let hints = server.store.hint_load(link.member.id);
        let rtt = link.rtt_micros();
        PeerStatus {
            node: link.member.id,
            address: link.member.address.clone(),
            up: link.is_up(),
            trouble: link.trouble(),
            rtt_micros: (rtt > 0).then_some(rtt),
            hints: hints.count,
            hint_bytes: hints.bytes,
            hint_ms: hint_ms(server, link.member.id, 0),
            compared_ms: link.member.detector().synced_at().map(|at| ms_since(server, at)),
            pulled: link.pulled.0.load(Ordering::Relaxed),
            pulled_bytes: link.pulled.1.load(Ordering::Relaxed),
            hint_dropped_ms: server.healing.hints_dropped.lock().get(&link.member.id).map(|at| ms_since(server, *at)),
        }
    });
    let departed = departed(server).map(|(gone, hints)| PeerStatus {
        node: gone,
        address: String::new(),
        up: false,
        trouble: Some(PeerTrouble::NoMember),
        rtt_micros: None,
        hints: hints.count,
        hint_bytes: hints.bytes,
        hint_ms: hint_ms(server, gone, 0),
        compared_ms: None,
        pulled: 0,
        pulled_bytes: 0,
        hint_dropped_ms: None,
    });
    peers.chain(departed).collect()
}

/// The partitions that this node replicates.
pub(crate) fn partitions(server: &Server) -> Vec<PartitionStatus> {
    let layout = server.node.layout();
    let partitions = layout.partitions();
    let hints = server.store.partition_hints(partitions);
    let status = |partition: PartitionId| {
        let hints = hints[usize::from(partition.0)];
        let groups = layout.buckets().values().map(|it| (layout.keyspace_of(it), layout.group(it, partition)));
        let (mut counts, mut synced, mut waits_for) = (KeyCounts::default(), Vec::new(), BTreeSet::<NodeId>::new());
        for (bucket, group) in groups.filter(|(_, group)| layout.of(*group).homes.contains(server.node.me())) {
            let Placed { homes, next, leaving, refilling, .. } = layout.of(group);
            counts = counts.and(server.node.storage.with_trees(|trees| trees.counts(bucket, partition)));
            let new = next.iter().flatten().filter(|replica| !homes.old().contains(*replica));
            waits_for.extend(server.node.down(homes.iter()).into_iter().chain(new));
            waits_for.extend(leaving.iter().chain(refilling));
            let known = server.healing.synced.lock();
            let at = |replica| {
                if replica == server.node.me() {
                    Some(server.node.now())
                } else {
                    known.get(&(group, replica)).copied()
                }
            };
            synced.extend(homes.iter().map(at));
        }
        // None if this node is not a replica.
        let oldest = synced.into_iter().min()?;
        let (pulled, pulled_bytes) = server.healing.pulled.lock().get(&partition).copied().unwrap_or_default();
        Some(PartitionStatus {
            partition,
            compared_ms: oldest.map(|at| ms_since(server, at)),
            pulled,
            pulled_bytes,
            records_deleted: counts.deleted,
            records_expiring: counts.expiring,
            hints: hints.count,
            hint_ms: hints.oldest.and_then(|(seq, target)| hint_ms(server, target, seq - 1)),
            waits_for: waits_for.into_iter().collect(),
        })
    };
    partitions.iter().filter_map(status).collect()
}

/// Returns how many bytes this node holds of each group, and how fast the node copies.
pub(crate) fn moves(server: &Server) -> MoveProgress {
    MoveProgress {
        held: quorate_node::reconfiguration::healing::held(&server.node),
        bytes_per_second: server.node.copier.bytes_per_second(),
    }
}

/// The age of the oldest hint for `target` with a sequence number above `after`.
fn hint_ms(server: &Server, target: NodeId, after: u64) -> Option<u64> {
    let (_, bytes) = server.store.hints(target, after, 1).ok()?.into_iter().next()?;
    let hint: Hint = postcard::from_bytes(&bytes).ok()?;
    Some(server.node.now_ms().saturating_sub(hint.kept_ms))
}

pub(crate) fn ms_since(server: &Server, at: Tick) -> u64 {
    server.node.now().since(at) / 1_000
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_node::env::Disk;
    use quorate_protocol::{BucketId, Siblings};
    use quorate_ring::RingEpoch;

    use super::*;
    use crate::tests::{N1, TestCluster};

    const GONE: NodeId = NodeId(9);

    async fn keep(server: &Server, kept_ms: u64, only_copy: bool) {
        let key = Bytes::from_static(b"k");
        let hint = Hint { bucket: BucketId(0), key, delta: Siblings::empty(), epoch: RingEpoch(1), kept_ms, only_copy };
        let bytes = Bytes::from(postcard::to_vec(&hint).expect("encodes"));
        server.store.put_hint(GONE, bytes).expect("taken").await.expect("synced");
    }

    #[tokio::test]
    async fn hints_for_a_node_that_left_are_shown_until_the_present_homes_have_them() {
        let n1 = TestCluster::of(1, &[]).await.start(N1);
        keep(&n1.server, 0, false).await;
        keep(&n1.server, 0, true).await;
        keep(&n1.server, n1.server.node.env.clock.wall_ms(), false).await;
        let shown = |count| departed(&n1.server).map(|(node, hints)| (node, hints.count)).eq([(GONE, count)]);
        assert!(shown(3));
        assert!(n1.server.render_metrics().contains("quorate_hints_pending{peer=\"n9\"} 3"));
        quorate_node::repair::hints::readdress(&n1.server.node, GONE).await.expect("handed on");
        assert_eq!(n1.server.node.disk.hint_targets(), []);
    }
}
