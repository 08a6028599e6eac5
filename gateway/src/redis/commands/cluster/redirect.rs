//! Redirection: a node that is cut off from most members sends cluster clients away.
//!
//! **Promise.** A command is redirected before it is begun, so a client may repeat it. Other programs keep getting
//! `UNAVAILABLE`.
//!
//! The error is `MOVED`: upon `CLUSTERDOWN` redis-rs asks the same node again, and node-redis gives up.
//!
//! Cluster clients do not identify themselves, and most read the slot map over another connection, from any node. So a
//! connection counts as a cluster client's if it has asked for the map, or if its last keys all lie in this node's
//! slots, and are too many for chance.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use quorate_client::NodeId;
use quorate_protocol::Access;
use quorate_protocol::quorum::tally::Needed;
use quorate_ring::{PartitionId, slot_of};
use quorate_rpc::kv::Local;

use super::{Master, in_order};
use crate::redis::commands::session::Session;
use crate::redis::resp::Error;

/// How many partitions a connection remembers of its keys.
const RECENT_MAX: usize = 24;

/// The highest accepted probability that a client without a slot map names only this node's keys.
const CHANCE_MAX: f64 = 1e-4;

pub(crate) const CUT_OFF: Error =
    Error::verbatim("CLUSTERDOWN this node is cut off from most others; not applied, ask another node");

/// The signs that a connection is a cluster client's.
#[derive(Default)]
pub(crate) struct Routing {
    pub(crate) has_map: bool,
    /// The distinct partitions of the connection's last keys.
    recent: VecDeque<PartitionId>,
}

impl Session {
    /// Notes the first key of a command. Fails if the client should send the command to another node.
    pub(crate) fn route(&mut self, key: &[u8]) -> Result<(), Error> {
        let (gateway, recent, slot) = (&self.caller.gateway, &mut self.routing.recent, slot_of(key));
        let partition = gateway.partitions.of(slot);
        if !recent.contains(&partition) {
            recent.truncate(RECENT_MAX - 1);
            recent.push_front(partition);
        }
        let is_cut_off = gateway.members.was_cut_off.load(Ordering::Relaxed) && gateway.is_cut_off();
        // The client would lose this state at another node.
        let has_state = || self.db != 0 || self.level != self.listener_level || self.transaction.is_watching();
        if !is_cut_off || has_state() || !self.is_of_cluster_client() {
            return Ok(());
        }
        let Some(Master { host, port, .. }) = self.other_master(partition)? else { return Ok(()) };
        Err(Error::Verbatim(format!("MOVED {} {host}:{port}", slot.number()).into()))
    }

    /// Returns an unreachable replica to redirect to, if this node can neither read nor write the partition at the
    /// listener's level. A replica in this node's region comes first.
    ///
    /// # Errors
    /// [`CUT_OFF`] if this node knows the address of no such replica.
    pub(crate) fn other_master(&self, partition: PartitionId) -> Result<Option<Master>, Error> {
        let (gateway, layout) = (&self.caller.gateway, self.caller.gateway.node.layout());
        let placed = gateway.property(self.caller.bucket.name(), |rules| {
            let level = match self.listener_level.or_else(|| gateway.default_level(self.db)) {
                Some(level) => gateway.client.default_bucket().at(level).scoped(level.base()),
                None => layout.regions().level_for(rules, || gateway.node.region()),
            };
            Some((level, &layout.get(layout.group(rules, partition))?.homes))
        });
        let Some((level, homes)) = placed.flatten() else { return Ok(None) };
        let reaches = |node| gateway.node.reaches(node);
        let fails = |access| Needed::at(level, access, homes).is_ok_and(|needed| !needed.is_met(homes, reaches));
        if !(fails(Access::Read) && fails(Access::Write)) {
            return Ok(None);
        }
        let addresses = gateway.members.addresses.lock();
        let master = |node| Master::new(node, addresses.get(&node)?, self.listener_level);
        let near = homes.iter().filter(|node| layout.regions().of(*node) == gateway.node.region());
        near.chain(homes.iter()).filter(|node| !reaches(*node)).find_map(master).map(Some).ok_or(CUT_OFF)
    }

    fn is_of_cluster_client(&self) -> bool {
        let (gateway, Routing { has_map, recent }) = (&self.caller.gateway, &self.routing);
        let (ring, regions) = (gateway.client.ring(), gateway.client.regions());
        let Some(Some(table)) = gateway.property(self.caller.bucket.name(), |rules| regions.table(&ring, rules)) else {
            return false;
        };
        // The client's map may be from a time when a node was unreachable.
        let follows_map = |down: Option<NodeId>| {
            let is_mine = |partition: &PartitionId| {
                in_order(table, *partition, gateway.node.region()).find(|node| Some(*node) != down)
                    == Some(gateway.node.id())
            };
            let (mine, all) = (|| gateway.partitions.iter().filter(is_mine).count(), gateway.partitions.count());
            recent.iter().all(is_mine) && chance(recent.len(), mine(), all.into()) <= CHANCE_MAX
        };
        *has_map || follows_map(None) || ring.members().iter().any(|member| follows_map(Some(member.id)))
    }
}

/// Returns the probability that `drawn` different partitions, drawn at random from `all`, are all in a given set of
/// `some`.
fn chance(drawn: usize, some: usize, all: usize) -> f64 {
    (0..drawn).map(|before| (some - before) as f64 / (all - before) as f64).product()
}
