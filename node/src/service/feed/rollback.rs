//! Rollback detection for change feeds: notices that the cluster was restored to an earlier state.
//!
//! A consumer's cursor remembers how much each member's data directory held. A directory that holds less now was rolled
//! back.
//!
//! Peers refuse a single directory that was rolled back. So a member that is up and holds less was rolled back together
//! with the others, and what the consumer has read may be gone. Whichever node builds the page asks each member that
//! has restarted since the cursor was made.

use futures::future::join_all;
use quorate_protocol::Defect;
use quorate_protocol::membership::incarnation::Sighting;
use quorate_ring::NodeId;

use crate::env::Disk;
use crate::message::{TaskRequest, TaskResponse};
use crate::{Env, Node};

type Directories = Vec<(NodeId, Sighting)>;

/// Whether this node's data directory still holds all that it held at the sighting `seen`.
pub(crate) fn holds(node: &Node<impl Env>, seen: Sighting) -> bool {
    seen.accepts(node.storage.runs.since(seen.run), node.options())
}

/// Returns this node's knowledge of the members' data directories.
pub(super) fn directories(node: &Node<impl Env>) -> Directories {
    let (layout, own) = (node.layout(), Sighting { run: node.storage.incarnation, position: node.disk.position() });
    let peers = layout.members().keys().filter_map(|&peer| Some((peer, node.storage.peers.sighting(peer)?)));
    peers.chain([(node.me(), own)]).collect()
}

/// Returns the directories that the next cursor is to remember, or `None` if a member was rolled back. A member that
/// has not answered within `micros` keeps its entry, so that a later page asks that member again.
pub(super) async fn check(node: &Node<impl Env>, known: &[(NodeId, Sighting)], micros: u64) -> Option<Directories> {
    let check = |(member, now): (NodeId, Sighting)| async move {
        let Some(&(_, mut seen)) = known.iter().find(|(it, _)| *it == member) else { return Some((member, now)) };
        let request = TaskRequest::Holds(seen);
        let is_whole = if member == node.me() {
            Some(holds(node, seen))
        } else if seen.run == now.run || !node.is_up(member) {
            None
        } else if request.since() > node.layout().version() || node.options().has(Defect::OnlyOwnRollbackSeen) {
            Some(true)
        } else if let Ok(TaskResponse::Holds(is_whole)) = node.env.ask(member, request, micros).await {
            Some(is_whole)
        } else {
            None
        };
        seen.told(now);
        is_whole.map_or(Some((member, seen)), |is_whole| is_whole.then_some((member, now)))
    };
    join_all(directories(node).into_iter().map(check)).await.into_iter().collect()
}
