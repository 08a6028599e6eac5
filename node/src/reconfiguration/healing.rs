//! Self-healing: moves the copies off a member that stays unreachable, and back when the member returns.
//!
//! This module collects each member's report on which peers it reaches. It then proposes the layout change that
//! [`Layout::next_healing`] finds due.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use quorate_protocol::membership::layout::{Contact, Group, Layout, Membership, Outlook, View};
use quorate_protocol::{Defect, Tick};
use quorate_ring::NodeId;

use crate::env::{Disk, Tables, Write};
use crate::membership::peers::Peer;
use crate::message::{TaskRequest, TaskResponse};
use crate::task::{ask, lock};
use crate::{Env, Node};

/// The longest pause between two looks at all views, in microseconds.
const PAUSE_MAX: u64 = 10_000_000;

/// An absence is stored in steps of `heal_after` divided by this. A restart forgets less than one step.
const STORED_STEPS: u64 = 32;

/// Returns this node's report on its peers and its disk.
pub fn view(node: &Node<impl Env>) -> View {
    View { serves: node.serves().is_ok(), contacts: contacts(node), held: held(node), disk: node.disk.state() }
}

/// Returns the bytes of keys and values in each group of which this node is a replica.
pub fn held(node: &Node<impl Env>) -> BTreeMap<Group, u64> {
    let layout = node.layout();
    let own = layout.iter().filter(|(group, placed)| placed.homes.contains(node.me()) && layout.is_used(*group));
    let bytes = |(bucket, partition)| node.storage.with_trees(|trees| trees.counts(bucket, partition).live_bytes);
    own.map(|(group, _)| (group, layout.parts_of(group).into_iter().map(bytes).sum())).collect()
}

/// Returns the contact with each peer. Each contact's time counts from the first call after its change.
fn contacts(node: &Node<impl Env>) -> BTreeMap<NodeId, Contact> {
    let now = node.now();
    let ends_after = if node.options().has(Defect::CrashLoopUnnoticed) { 0 } else { node.layout().return_micros() };
    let counted = |peer: &Peer| {
        let unchanged = peer.contact(now);
        lock(&peer.absence).count(now, unchanged, ends_after)
    };
    node.peers.all().iter().map(|peer| (peer.id, counted(peer))).collect()
}

/// The absences of the peers as the disk has them.
pub(super) struct StoredAbsences(Vec<(NodeId, u64)>);

impl StoredAbsences {
    /// Goes on from the absences that an earlier process has stored.
    pub(super) fn recall(node: &Node<impl Env>) -> Self {
        let stored = node.disk.absences();
        for (peer, micros) in stored.iter().filter_map(|(id, micros)| Some((node.peers.get(*id)?, *micros))) {
            lock(&peer.absence).micros = micros;
        }
        Self(stored)
    }

    /// Counts the time that has passed, and stores the absences if one has grown by a step, or has ended.
    pub(super) fn count(&mut self, node: &Node<impl Env>) {
        contacts(node);
        let layout = node.layout();
        let Some(after) = layout.heal_after_micros().filter(|_| layout.version().heals_by_default()) else { return };
        let step = (after / STORED_STEPS).max(1);
        let in_steps = |peer: &Arc<Peer>| (peer.id, lock(&peer.absence).micros / step * step);
        let counts = |(peer, micros): &(NodeId, u64)| *micros > 0 && layout.has_membership(*peer, Membership::Stays);
        let missed = Vec::from_iter(node.peers.all().iter().map(in_steps).filter(counts));
        if missed != self.0 && node.disk.access(|disk| disk.write(Write::Absences(&missed))).is_ok() {
            self.0 = missed;
        }
    }
}

/// Returns the layout after the step of healing that is due, if one is. An obstacle may last for days, so after a look
/// in vain the next one waits until `look_at`.
pub(super) async fn next_step(node: &Node<impl Env>, layout: &Layout, look_at: &mut Tick) -> Option<Layout> {
    let may_heal = |(peer, contact)| layout.may_heal(peer, contact, node.options());
    if node.now() < *look_at || !contacts(node).into_iter().any(may_heal) {
        return None;
    }
    let view_of = async |peer| match ask(node, peer, TaskRequest::View).await {
        Ok(TaskResponse::View(view)) => Some((peer, *view)),
        _ => None,
    };
    let up = layout.others(node.me()).into_iter().filter(|peer| node.is_up(*peer));
    let views = join_all(up.map(view_of)).await.into_iter().flatten().chain([(node.me(), view(node))]).collect();
    let next = layout.next_healing(&views, node.options());
    if next.is_none() {
        let outlooks = layout.outlooks(&views, node.options());
        for peer in node.peers.all().iter() {
            lock(&peer.absence).obstacle = match outlooks.get(&peer.id) {
                Some(Outlook::Waits(obstacle)) => Some(obstacle.name()),
                _ => None,
            };
        }
        *look_at = node.now().after(layout.heal_after_micros().map_or(PAUSE_MAX, |after| PAUSE_MAX.min(after / 8)));
    }
    next
}

/// Returns what stands in the way, for each member that healing is due to replace. Only a node that proposes layouts
/// looks for that.
pub fn obstacles(node: &Node<impl Env>) -> Vec<&'static str> {
    let layout = node.layout();
    let stays = |peer: &&Arc<Peer>| layout.has_membership(peer.id, Membership::Stays);
    node.peers.all().iter().filter(stays).filter_map(|peer| lock(&peer.absence).obstacle).collect()
}

/// Logs the steps of healing that lie between two layouts.
pub(super) fn log_steps(before: &Layout, after: &Layout) {
    for member in after.members().keys().copied() {
        match (before.is_drained_by_healing(member), after.is_drained_by_healing(member)) {
            (false, true) => tracing::warn!(%member, "a member has been down for heal_after: the others copy its keys"),
            (true, false) if after.has_membership(member, Membership::Stays) => {
                tracing::info!(%member, "a member that healing had drained gets its share of the keys again");
            }
            _ => {}
        }
    }
}
