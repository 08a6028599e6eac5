//! Self-healing: a node collects the members' views, and proposes the step that
//! [`Layout::next_healing`] finds due.

use std::collections::BTreeMap;

use futures::future::join_all;
use quorate_protocol::Tick;
use quorate_protocol::membership::layout::{Contact, Group, Layout, Membership, View};
use quorate_ring::NodeId;

use crate::env::Disk;
use crate::message::{TaskRequest, TaskResponse};
use crate::task::ask;
use crate::{Env, Node};

/// The longest pause between two looks at all views, in microseconds.
const PAUSE_MAX: u64 = 10_000_000;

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
pub(super) fn contacts(node: &Node<impl Env>) -> BTreeMap<NodeId, Contact> {
    let now = node.now();
    node.peers.all().iter().map(|peer| (peer.id, peer.contact(now))).collect()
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
        *look_at = node.now().after(layout.heal_after_micros().map_or(PAUSE_MAX, |after| PAUSE_MAX.min(after / 8)));
    }
    next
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
