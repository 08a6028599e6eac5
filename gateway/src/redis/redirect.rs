//! Redirection: a node that is cut off from most members sends cluster clients away.
//!
//! **Promise.** A command is redirected before it is begun, so a client may repeat it. Other programs keep getting
//! `UNAVAILABLE`.
//!
//! The word is `MOVED`: upon `CLUSTERDOWN` redis-rs asks the same node again, and node-redis gives up.
//!
//! Cluster clients do not say what they are, and most read the map over another connection, from any node. So a
//! connection counts as theirs if it has asked for the map, or if its last keys are all of this node's slots, and are
//! too many for chance.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::{Doors, NodeId};
use quorate_protocol::Access;
use quorate_protocol::quorum::tally::Needed;
use quorate_ring::{PartitionId, slot_of};
use quorate_rpc::kv::Local;
use tokio::time::sleep;

use super::Door;
use super::cluster::{Master, in_order};
use super::reply::Refusal;
use super::session::Session;
use crate::cached::soon;
use crate::clients::Clients;

/// How often the door looks which members the node reaches.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How many partitions a connection remembers of its keys.
const RECENT_MAX: usize = 24;

/// How likely it may be that a program without a map has named these keys.
const CHANCE_MAX: f64 = 1e-4;

pub(super) const CUT_OFF: Refusal =
    Refusal::new("CLUSTERDOWN this node is cut off from most others; not applied, ask another node");

/// What the door knows of the other members.
#[derive(Default)]
pub(super) struct Members {
    /// Where each listened when it was last reached.
    pub(super) doors: Mutex<BTreeMap<NodeId, Doors>>,
    /// [`Door::is_cut_off`] at the last look. It spares each command that question.
    was_cut_off: AtomicBool,
}

/// The signs that a connection is a cluster client's.
#[derive(Default)]
pub(super) struct Routing {
    pub(super) has_map: bool,
    /// The partitions of its last keys, each once.
    recent: VecDeque<PartitionId>,
}

impl Door {
    /// Whether the node reaches no majority of the members.
    pub(super) fn is_cut_off(&self) -> bool {
        let layout = self.node.layout();
        let reached = layout.members().keys().filter(|node| self.node.reaches(**node)).count();
        let is_cut_off = 2 * reached <= layout.members().len();
        self.members.was_cut_off.store(is_cut_off, Ordering::Relaxed);
        is_cut_off
    }

    /// Keeps [`Members`] current. A member is asked for its addresses each time that it comes into reach.
    pub(super) async fn watch_members(&self) {
        let mut answered = Vec::new();
        loop {
            if self.is_cut_off() {
                self.client.refresh().await;
            }
            let mut others = self.node.layout().others(self.node.id());
            self.members.doors.lock().retain(|node, _| others.contains(node));
            answered.retain(|node| self.node.reaches(*node));
            others.retain(|node| self.node.reaches(*node) && !answered.contains(node));
            if !others.is_empty() {
                // Its connections end with it, so they keep no places of other clients.
                let client = &Clients::new(&self.node).of(&self.node.principal());
                let ask = |node| async move { Some((node, soon(client.doors_of(node)).await?)) };
                for (node, doors) in join_all(others.into_iter().map(ask)).await.into_iter().flatten() {
                    self.members.doors.lock().insert(node, doors);
                    answered.push(node);
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

impl Session {
    /// Notes the first key of a command. Fails if the client should send the command to another node.
    pub(super) fn route(&mut self, key: &[u8]) -> Result<(), Refusal> {
        let (door, recent, slot) = (&self.keys.door, &mut self.routing.recent, slot_of(key));
        let partition = door.partitions.of(slot);
        if !recent.contains(&partition) {
            recent.truncate(RECENT_MAX - 1);
            recent.push_front(partition);
        }
        let is_cut_off = door.members.was_cut_off.load(Ordering::Relaxed) && door.is_cut_off();
        // The client would not take these along.
        let has_state = || self.db != 0 || self.level != self.listener_level || self.transaction.is_watching();
        if !is_cut_off || has_state() || !self.is_of_cluster_client() {
            return Ok(());
        }
        let Some(Master { host, port, .. }) = self.other_master(partition)? else { return Ok(()) };
        Err(format!("MOVED {} {host}:{port}", slot.number()).into())
    }

    /// A home replica out of reach, if this node can neither read nor write the partition at the listener's level.
    ///
    /// # Errors
    /// [`CUT_OFF`] if it knows the address of none.
    pub(super) fn other_master(&self, partition: PartitionId) -> Result<Option<Master>, Refusal> {
        let (door, layout) = (&self.keys.door, self.keys.door.node.layout());
        let placed = door.rule(self.keys.bucket.name(), |rules| {
            Some((self.listener_level.unwrap_or(rules.level), &layout.get(layout.group(rules, partition))?.homes))
        });
        let Some((level, homes)) = placed.flatten() else { return Ok(None) };
        let reaches = |node| door.node.reaches(node);
        let fails = |access| Needed::of(level, access, homes).is_ok_and(|needed| !needed.is_met(homes, reaches));
        if !(fails(Access::Read) && fails(Access::Write)) {
            return Ok(None);
        }
        let doors = door.members.doors.lock();
        let master = |node| Master::new(node, doors.get(&node)?, self.listener_level);
        homes.iter().filter(|node| !reaches(*node)).find_map(master).map(Some).ok_or(CUT_OFF)
    }

    fn is_of_cluster_client(&self) -> bool {
        let (door, Routing { has_map, recent }) = (&self.keys.door, &self.routing);
        let (ring, replicas) = (door.client.ring(), door.rule(self.keys.bucket.name(), |rules| rules.replicas));
        let Some(table) = replicas.and_then(|replicas| ring.nearest_table(replicas)) else { return false };
        // The client's map may be from a time when a node was away.
        let follows_map = |away: Option<NodeId>| {
            let is_mine = |partition: &PartitionId| {
                in_order(table, *partition).find(|node| Some(*node) != away) == Some(door.node.id())
            };
            let (mine, all) = (|| door.partitions.iter().filter(is_mine).count(), door.partitions.count());
            recent.iter().all(is_mine) && chance(recent.len(), mine(), all.into()) <= CHANCE_MAX
        };
        *has_map || follows_map(None) || ring.members().iter().any(|member| follows_map(Some(member.id)))
    }
}

/// How likely it is that so many different partitions, `drawn` from `all`, are among `some`.
fn chance(drawn: usize, some: usize, all: usize) -> f64 {
    (0..drawn).map(|before| (some - before) as f64 / (all - before) as f64).product()
}
