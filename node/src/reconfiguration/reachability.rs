//! Reachability: whether the members reach a node at its address, before it becomes a replica.
//!
//! A node behind a firewall, or with a mistyped address, still dials the other nodes. It could begin to rebalance
//! partitions to itself, pull the keys, and get no requests for them. So the node's own view does not count.
//!
//! **Rules.**
//! - *Before a move begins*: ask each replica that is up which members it reaches over connections that it has dialled.
//! - The answers of an earlier process do not count. A node that has left may join again before its old process is seen
//!   to be down, and at an address that no longer leads to the node.
//! - A node is *reached* if some replica other than itself answers, and all those that answer reach it.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quorate_protocol::membership::generation::Generation;
use quorate_protocol::membership::incarnation::Sighting;
use quorate_protocol::membership::layout::Layout;
use quorate_ring::NodeId;

use crate::message::{TaskRequest, TaskResponse};
use crate::task::note_within;
use crate::{Env, Node};

/// The answer to [`TaskRequest::Reached`].
pub(crate) fn reached_by(node: &Node<impl Env>) -> Vec<NodeId> {
    node.peer_ids().into_iter().filter(|peer| node.is_up(*peer) && !is_answered_by_predecessor(node, *peer)).collect()
}

/// Whether the last answers of a peer came from a process that has a successor, or from an earlier generation.
fn is_answered_by_predecessor(node: &Node<impl Env>, peer: NodeId) -> bool {
    let answering = node.peers.get(peer).and_then(|peer| peer.detector().answering());
    node.storage.peers.sighting(peer).is_some_and(|Sighting { run, position }| {
        answering != Some(run) || Generation::of_position(position) < node.layout().generation(peer)
    })
}

/// Returns the members that the replicas can reach.
pub(crate) async fn reached(node: &Node<impl Env>, layout: &Layout) -> BTreeSet<NodeId> {
    let views = join_all(layout.replica_nodes().into_iter().map(|replica| view_of(node, replica))).await;
    let views = views.into_iter().flatten().collect();
    layout.members().keys().copied().filter(|member| is_reached(*member, &views)).collect()
}

async fn view_of(node: &Node<impl Env>, replica: NodeId) -> Option<(NodeId, Vec<NodeId>)> {
    if replica == node.me() {
        return Some((replica, reached_by(node)));
    }
    node.version_with(replica).filter(|version| TaskRequest::Reached.since() <= *version)?;
    let answer = node.env.ask(replica, TaskRequest::Reached, note_within(node, replica)).await;
    if let Ok(TaskResponse::Reached(members)) = answer { Some((replica, members)) } else { None }
}

fn is_reached(member: NodeId, views: &BTreeMap<NodeId, Vec<NodeId>>) -> bool {
    let mut others = views.iter().filter(|(replica, _)| **replica != member).peekable();
    others.peek().is_some() && others.all(|(_, reached)| reached.contains(&member))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_other_replicas_that_answer_must_reach_a_node() {
        let [n1, n2, n3] = [1, 2, 3].map(NodeId);
        assert!(is_reached(n3, &[(n1, vec![n3]), (n3, vec![])].into()));
        assert!(!is_reached(n3, &[(n1, vec![n2, n3]), (n2, vec![n1])].into()));
        assert!(!is_reached(n3, &[(n3, vec![n1, n2])].into()));
    }
}
