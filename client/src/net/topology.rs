//! Topology: the client's view of the cluster, as an immutable snapshot that operations read without a lock.
//!
//! **Rules.**
//! - *Upon an answer with a later ring epoch, an unknown bucket, or trouble with a node*: refresh the topology from the
//!   first node that answers; at most once per [`REFRESH_WAIT`] and one at a time.
//! - *Upon a new topology*: make a new snapshot and swap it in. Links to nodes whose address did not change are kept.
//!
//! **Invariants.** A snapshot's ring has a table for the replica count of each of the snapshot's buckets, and the
//! snapshot has a link for every member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::membership::layout::Regions;
use quorate_protocol::{BucketProperties, Level};
use quorate_ring::{NodeId, PartitionId, PlacementError, Region, Ring, Zone};
use quorate_rpc::hello::Class;
use quorate_rpc::kv::{Local, Topology};
use quorate_rpc::login::Login;
use quorate_rpc::net::Network;
use smallvec::SmallVec;

use crate::net::conditions::{Conditions, Limit};
use crate::net::link::Link;
use crate::operation::clock::Clock;
use crate::operation::cluster_time::ClusterTime;

/// Least time between two refreshes that operations cause.
pub(crate) const REFRESH_WAIT: Duration = Duration::from_secs(1);

/// The parts of the client's settings that links need.
#[derive(Clone, Debug)]
pub(crate) struct LinkSettings {
    pub(crate) class: Class,
    pub(crate) login: Option<Login>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) connect_timeout: Limit,
    pub(crate) conditions: Arc<Conditions>,
    /// Operations leave a stalled node early.
    pub(crate) hedges: bool,
    /// The seed that picks this client's favourite coordinators. `None` if reads have no affinity.
    pub(crate) affinity: Option<u64>,
    pub(crate) clock: Clock,
    pub(crate) time: Arc<ClusterTime>,
    /// The node in this process, if there is one.
    pub(crate) local: Option<Arc<dyn Local>>,
    pub(crate) region: Option<Region>,
    pub(crate) zone: Option<Zone>,
}

impl LinkSettings {
    /// The round trip between the nodes; zero if they are near.
    pub(crate) fn round_trip_micros(&self) -> u64 {
        self.local.as_ref().map_or_else(|| self.conditions.round_trip_micros(), |node| node.round_trip_micros())
    }

    /// Returns the length of a limit in this cluster.
    pub(crate) fn time_for(&self, limit: Limit) -> Duration {
        limit.at(self.round_trip_micros())
    }

    /// The client's region: the one that it was given, or that of the node in this process.
    pub(crate) fn region(&self) -> Option<Region> {
        self.region.or_else(|| self.local.as_ref()?.region())
    }
}

type Links<'a> = SmallVec<&'a Arc<Link>, 4>;

/// One version of the topology, with its ring and links.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) topology: Arc<Topology>,
    pub(crate) ring: Arc<Ring>,
    pub(crate) regions: Arc<Regions>,
    /// The client's own region.
    region: Option<Region>,
    /// The members in the client's own zone.
    pub(crate) in_zone: BTreeSet<NodeId>,
    pub(crate) links: BTreeMap<NodeId, Arc<Link>>,
    buckets: Vec<Arc<BucketProperties>>,
}

/// A topology that no operation could be routed by.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTopology {
    /// The placement of keys cannot be computed.
    #[error("its ring is impossible")]
    Placement {
        /// Why the replicas cannot be placed.
        #[from]
        source: PlacementError,
    },
    /// A member has no address.
    #[error("it names no address of {node}")]
    NoAddress {
        /// The member that has no address.
        node: NodeId,
    },
    /// The node that sent the topology belongs to another cluster than the client.
    #[error("it is of cluster {found:?}, not {expected:?}")]
    OtherCluster {
        /// The cluster that the client expected.
        expected: String,
        /// The cluster that the topology names.
        found: String,
    },
}

impl Snapshot {
    /// Computes the placement; takes over links of `before` where the address is the same.
    pub(crate) fn new(
        (topology, regions): (Topology, Regions),
        settings: &LinkSettings,
        before: Option<&Self>,
    ) -> Result<Self, InvalidTopology> {
        if let Some(before) = before.filter(|before| before.topology.cluster != topology.cluster) {
            return Err(InvalidTopology::OtherCluster {
                expected: before.topology.cluster.clone(),
                found: topology.cluster,
            });
        }
        let members = u8::try_from(topology.ring.members.len()).unwrap_or(u8::MAX);
        let replicas = topology.buckets.iter().map(|bucket| bucket.replicas.min(members));
        let ring = Ring::new(topology.ring.clone(), replicas)?.with_regions(&regions.nodes, regions.copies.values());
        // Nodes without keys get a link too: a caller may ask for their status.
        let link = |(node, address): &(NodeId, String)| {
            let kept = before.and_then(|before| before.links.get(node)).filter(|link| link.address == *address);
            let new = || Link::new(*node, address.clone(), topology.cluster.clone(), settings.clone());
            (*node, kept.cloned().unwrap_or_else(|| Arc::new(new())))
        };
        let links: BTreeMap<NodeId, Arc<Link>> = topology.addresses.iter().map(link).collect();
        if let Some(member) = ring.members().iter().find(|member| !links.contains_key(&member.id)) {
            return Err(InvalidTopology::NoAddress { node: member.id });
        }
        let buckets = topology.buckets.iter().cloned().map(Arc::new).collect();
        let (regions, region) = (Arc::new(regions), settings.region());
        let in_zone = ring.members().iter().filter(|it| it.zone.is_some() && it.zone == settings.zone);
        let in_zone = in_zone.map(|member| member.id).collect();
        Ok(Self { topology: Arc::new(topology), ring: Arc::new(ring), regions, region, in_zone, links, buckets })
    }

    pub(crate) fn bucket(&self, name: &str) -> Option<Arc<BucketProperties>> {
        self.buckets.iter().find(|bucket| bucket.name.as_str() == name).cloned()
    }

    /// Returns the replicas of a partition to ask first: the replicas in `region`, or else in the client's region, or
    /// all replicas if that region has none. Also returns the other nodes, replicas first.
    pub(crate) fn placed<'a>(
        &'a self,
        bucket: &BucketProperties,
        partition: PartitionId,
        region: Option<Region>,
    ) -> (Links<'a>, impl Iterator<Item = &'a Arc<Link>> + use<'a>) {
        let table = self.regions.table(&self.ring, bucket).expect("the ring was made for every bucket");
        let replicas = table.preference_list(partition);
        let [near, _] = region.or(self.region).map_or(replicas.halves(), |region| replicas.local(region));
        let far = replicas.iter().enumerate().filter(move |(place, _)| !near.contains(*place)).map(|(_, node)| node);
        let others = far.chain(table.walk(partition).iter().copied());
        (replicas.at(near).map(|node| self.link(node)).collect(), others.map(|node| self.link(node)))
    }

    /// Whether an operation at this coordinator may wait for another region.
    pub(crate) fn is_far(&self, coordinator: NodeId, level: Level) -> bool {
        let Some(its) = self.regions.of(coordinator) else { return false };
        let is_local = self.region == Some(its) && level.is_local_in(self.region);
        !is_local && self.regions.nodes.values().any(|other| *other != its)
    }

    pub(crate) fn link(&self, node: NodeId) -> &Arc<Link> {
        self.links.get(&node).expect("every member has a link")
    }
}
