//! Where keys live, as far as this node has heard, and which buckets it serves.
//!
//! The layout changes while the node runs, see `runtime.rs`. Code that looks up a place and acts on it at once
//! holds a [`Map`] meanwhile, so that a change can wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use quorate_config::Config;
use quorate_node::coordinator::operation::Location;
use quorate_protocol::BucketId;
use quorate_protocol::api::bucket::{BucketProperties, Counts};
use quorate_protocol::membership::layout::{Group, Layout, Placed, possible};
use quorate_protocol::membership::rebalance::{partition_record, role};
use quorate_protocol::membership::register;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::replica::record::Role;
use quorate_ring::{NodeId, PartitionId, PlacementError, Ring, RingEpoch, RingSpec};
use quorate_rpc::kv::Topology;

use crate::store::StoredPart;

/// What the node needs to place keys.
#[derive(Debug)]
pub(crate) struct Placement {
    me: NodeId,
    cluster: String,
    promise_floor: Ballot,
    map: ArcSwap<Map>,
    /// The ring epoch that all operations under way go by.
    acts_by: AtomicU64,
}

/// A layout, and where it is going.
#[derive(Clone, Debug)]
pub(crate) struct Map {
    /// Who is home to what.
    pub(crate) layout: Arc<Layout>,
    /// Where everything belongs. Its epoch is that of the layout with which its members came.
    pub(crate) ring: Arc<Ring>,
    /// The layout's buckets, and the one in which the nodes keep the layout.
    pub(crate) buckets: BTreeMap<BucketId, Arc<BucketProperties>>,
    /// What this node is about to drop, and so takes no part in: it begins anew there.
    pub(crate) dropping: BTreeSet<StoredPart>,
}

impl Map {
    pub(crate) fn new(layout: Arc<Layout>, ring: Arc<Ring>, dropping: &[StoredPart]) -> Self {
        let buckets = layout.buckets().values().cloned().chain([register::bucket()]);
        let buckets = buckets.map(|bucket| (bucket.id, Arc::new(bucket))).collect();
        Self { layout, ring, buckets, dropping: dropping.iter().copied().collect() }
    }

    /// # Errors
    /// [`PlacementError`] if a layout has too few members that are to stay.
    fn first(layout: Layout) -> Result<Self, PlacementError> {
        let ring = possible(layout.ring())?;
        Ok(Self::new(Arc::new(layout), Arc::new(ring), &[]))
    }

    /// The ring of a later layout. Keys that move change the layout with every step, but only members change the ring.
    ///
    /// # Errors
    /// As for [`Map::first`].
    pub(crate) fn ring_of(&self, layout: &Layout) -> Result<Arc<Ring>, PlacementError> {
        let is_same = RingSpec { epoch: self.ring.epoch(), ..layout.ring() } == *self.ring.spec();
        if is_same { Ok(Arc::clone(&self.ring)) } else { possible(layout.ring()).map(Arc::new) }
    }
}

impl Placement {
    /// Places keys as a cluster does that is founded with this configuration.
    ///
    /// # Errors
    /// [`PlacementError`] when the members cannot carry the replica counts.
    pub(crate) fn new(config: &Config) -> Result<Self, PlacementError> {
        let addresses = config.cluster.nodes.iter().map(|node| (node.id, node.address.to_string()));
        let layout = Layout::found(config.ring_spec(), addresses, config.buckets.iter().cloned())?;
        Ok(Self {
            me: config.node.id,
            cluster: config.cluster.id.to_string(),
            promise_floor: Ballot::ZERO,
            acts_by: AtomicU64::new(layout.epoch().0),
            map: ArcSwap::from_pointee(Map::first(layout)?),
        })
    }

    /// Goes on by the layout that the process before had learnt last.
    ///
    /// # Errors
    /// As for [`Map::first`].
    pub(crate) fn restore(&self, layout: Layout) -> Result<(), PlacementError> {
        let epoch = layout.epoch();
        self.set(Map::first(layout)?);
        self.settled(epoch);
        Ok(())
    }

    /// The same, of a node that may have promised up to `promise_floor` before it started, for any key.
    pub(crate) fn above(self, promise_floor: Ballot) -> Self {
        Self { promise_floor, ..self }
    }

    /// The layout in force. Whoever keeps it holds up a change of layouts.
    pub(crate) fn map(&self) -> Guard<Arc<Map>> {
        self.map.load()
    }

    /// The layout in force, to keep.
    pub(crate) fn layout(&self) -> Arc<Layout> {
        Arc::clone(&self.map().layout)
    }

    /// Puts another layout in force. Returns the one before, which some may still act by.
    pub(crate) fn set(&self, map: Map) -> Arc<Map> {
        self.map.swap(Arc::new(map))
    }

    /// Nothing that the node does goes by an earlier layout any more.
    pub(crate) fn settled(&self, epoch: RingEpoch) {
        self.acts_by.store(epoch.0, Ordering::Release);
    }

    /// The ring epoch that everything here goes by.
    pub(crate) fn acts_by(&self) -> RingEpoch {
        RingEpoch(self.acts_by.load(Ordering::Acquire))
    }

    /// The layout in force, for somebody who knows that of `known`, unless it is the same. Requests name its epoch
    /// before it is [settled](Self::settled), so it must go with them from the start.
    pub(crate) fn layout_after(&self, known: RingEpoch) -> Option<Arc<Layout>> {
        if known >= self.epoch() { None } else { Some(self.layout()) }
    }

    /// What all layouts of the cluster have in common.
    pub(crate) fn origin(&self) -> u64 {
        self.map().layout.origin()
    }

    /// A bucket's properties.
    pub(crate) fn bucket(&self, id: BucketId) -> Option<Arc<BucketProperties>> {
        self.map().buckets.get(&id).cloned()
    }

    /// The epoch in force.
    pub(crate) fn epoch(&self) -> RingEpoch {
        self.map().layout.epoch()
    }

    /// The partition of a key.
    pub(crate) fn partition(&self, key: &[u8]) -> PartitionId {
        self.map().ring.partitions().of_key(key)
    }

    /// Where a bucket's part of a whole partition lives. None if there is no such partition.
    pub(crate) fn place_partition(&self, bucket: &BucketProperties, partition: PartitionId) -> Option<Location> {
        self.place_in(&self.map(), bucket, partition)
    }

    /// The same by a layout that the caller holds.
    pub(crate) fn place_in(&self, map: &Map, bucket: &BucketProperties, partition: PartitionId) -> Option<Location> {
        let placed = map.layout.get(map.layout.group(bucket, partition))?;
        let (epoch, is_dropping) = (map.layout.epoch(), map.dropping.contains(&(bucket.id, partition)));
        Some(Location {
            homes: placed.homes.clone(),
            siblings_max: bucket.siblings_max,
            may_count: bucket.counts == Counts::Merge,
            partition: partition_record(
                (placed, epoch, map.layout.version()),
                (self.me, self.promise_floor),
                bucket.write_mode,
                is_dropping,
            ),
        })
    }

    /// Partition copies this node keeps, over all replica counts that buckets have.
    pub(crate) fn load(&self) -> u64 {
        let map = self.map();
        let is_used = |group: Group| group != Group::OF_LAYOUT && map.layout.is_used(group);
        let is_mine = |(group, placed): &(Group, &Placed)| is_used(*group) && role(placed, self.me) == Role::Home;
        map.layout.iter().filter(is_mine).count() as u64
    }

    /// What clients are told.
    pub(crate) fn wire(&self) -> Topology {
        let layout = self.layout();
        Topology {
            cluster: self.cluster.clone(),
            ring: layout.ring(),
            addresses: layout.members().iter().map(|(node, site)| (*node, site.address.clone())).collect(),
            buckets: layout.buckets().values().cloned().collect(),
        }
    }
}
