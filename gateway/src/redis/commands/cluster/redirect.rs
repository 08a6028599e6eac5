//! Redirection: a node that is cut off from most members sends cluster clients away.
//!
//! **Promise.** A command is redirected before it is begun, so a client may repeat it. Programs on other hosts keep
//! getting `UNAVAILABLE`.
//!
//! The error is `MOVED`: upon `CLUSTERDOWN` redis-rs asks the same node again, and node-redis gives up.
//!
//! Cluster clients do not identify themselves, and most read the slot map over another connection. But a client's
//! master is the node that gave it the map. So a connection counts as a cluster client's if its host has asked for one.

use std::sync::atomic::Ordering;

use quorate_protocol::Access;
use quorate_protocol::quorum::tally::Needed;
use quorate_ring::{PartitionId, slot_of};
use quorate_rpc::kv::Local;

use super::Endpoint;
use crate::redis::commands::session::Session;
use crate::redis::resp::Error;

pub(crate) const CUT_OFF: Error =
    Error::verbatim("CLUSTERDOWN this node is cut off from most others; not applied, ask another node");

impl Session {
    /// Notes that this connection's host has a cluster client.
    pub(super) fn note_map(&self) {
        self.caller.gateway.hosts_with_map.insert(self.caller.slot.caller().ip(), (), 1);
    }

    /// Fails if the client should send the command with this first key to another node.
    pub(crate) fn route(&self, key: &[u8]) -> Result<(), Error> {
        let gateway = &self.caller.gateway;
        let is_cut_off = gateway.members.was_cut_off.load(Ordering::Relaxed) && gateway.is_cut_off();
        // The client would lose this state at another node.
        let has_state = || self.db != 0 || self.level != self.listener_level || self.transaction.is_watching();
        let has_map = || gateway.hosts_with_map.get(&self.caller.slot.caller().ip()).is_some();
        if !is_cut_off || has_state() || !has_map() || !self.cannot_serve(gateway.partitions.of(slot_of(key))) {
            return Ok(());
        }
        let Endpoint { host, port, .. } = &self.out_of_reach()?[0];
        Err(Error::Verbatim(format!("MOVED {} {host}:{port}", slot_of(key).number()).into()))
    }

    /// Whether this node can neither read nor write the partition at the listener's level.
    pub(super) fn cannot_serve(&self, partition: PartitionId) -> bool {
        let (gateway, layout) = (&self.caller.gateway, self.caller.gateway.node.layout());
        let placed = gateway.property(self.caller.bucket.name(), |rules| {
            let level = match self.listener_level.or_else(|| gateway.default_level(self.db)) {
                Some(level) => gateway.client.default_bucket().at_level(level).scoped(level.base()),
                None => layout.regions().level_for(rules, || gateway.node.region()),
            };
            Some((level, &layout.get(layout.group(rules, partition))?.homes))
        });
        let Some((level, homes)) = placed.flatten() else { return false };
        let reaches = |node| gateway.node.reaches(node);
        let fails = |access| Needed::at(level, access, homes).is_ok_and(|needed| !needed.is_met(homes, reaches));
        fails(Access::Read) && fails(Access::Write)
    }

    /// Returns the members that this node does not reach, those of its region first. Some may be down, so their order
    /// is random.
    ///
    /// # Errors
    /// [`CUT_OFF`] if this node knows the address of none.
    pub(super) fn out_of_reach(&self) -> Result<Vec<Endpoint>, Error> {
        let (gateway, layout) = (&self.caller.gateway, self.caller.gateway.node.layout());
        let addresses = gateway.members.addresses.lock();
        let others = layout.members().keys().filter(|node| !gateway.node.reaches(**node));
        let mut all =
            Vec::from_iter(others.filter_map(|it| Endpoint::new(*it, addresses.get(it)?, self.listener_level)));
        all.sort_by_cached_key(|it| (layout.regions().of(it.node) != gateway.node.region(), rand::random::<u32>()));
        if all.is_empty() { Err(CUT_OFF) } else { Ok(all) }
    }
}
