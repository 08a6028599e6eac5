//! Rolling upgrades: stopping a node without a failed request, and raising the cluster version.
//!
//! **Promise.** The cluster version rises only when no member can run an older binary any more.
//!
//! **Rules.** *Upon finalising*, which can be repeated:
//! 1. Check that all members are up and speak the version. Otherwise change nothing.
//! 2. Have each mark its data directory, synced. From now on an older binary refuses that directory.
//! 3. Write the next layout by compare-and-set ([`super::layout::change`]). That fails if the members have changed.
//!
//! A node also marks its directory before it stores a layout of a later version: the node may have been given up as
//! lost.

use futures::future::join_all;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::membership::layout::{Layout, UpgradeBlocker};
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Defect, ProtocolVersion};
use quorate_ring::NodeId;

use crate::env::Disk;
use crate::message::TaskRequest;
use crate::task::{ask, notify_all};
use crate::{Env, Node};

/// Tells the peers that this process is about to stop, and waits until they send it no new requests.
pub async fn announce_stop(node: &Node<impl Env>, incarnation: IncarnationId) {
    notify_all(node, TaskRequest::Stopping(incarnation)).await;
}

/// Steps 1 and 2, for the members of `layout`.
pub(crate) async fn prepare_all(
    node: &Node<impl Env>,
    layout: &Layout,
    target: ProtocolVersion,
) -> Result<(), UpgradeBlocker> {
    let options = node.options();
    let is_required = |member| node.is_up(member) || !options.has(Defect::FinalizedWithoutAll);
    let speaks = |member| if is_required(member) { node.version_with(member) } else { Some(target) };
    if let Some(blocker) = layout.upgrade_blockers(target, speaks).into_iter().next() {
        return Err(blocker);
    }
    let needs_mark = |member: &NodeId| is_required(*member) && !options.has(Defect::FinalizedUnmarked);
    let members = layout.members_to_upgrade().filter(needs_mark);
    join_all(members.map(|member| prepare(node, member, target))).await.into_iter().collect()
}

async fn prepare(node: &Node<impl Env>, member: NodeId, target: ProtocolVersion) -> Result<(), UpgradeBlocker> {
    let is_marked = if member == node.me() {
        mark(node, target).await.is_ok()
    } else {
        ask(node, member, TaskRequest::MarkDirectory(target)).await.is_ok()
    };
    is_marked.then_some(()).ok_or(UpgradeBlocker::NotMarked { node: member })
}

/// Makes sure that no binary below `version` opens this node's data directory.
pub(crate) async fn mark(node: &Node<impl Env>, version: ProtocolVersion) -> Result<(), Refusal> {
    let versions = node.versions();
    if version > versions.binary {
        return Err(Refusal::Malformed);
    }
    if version > versions.directory { node.disk.mark_directory(version).await } else { Ok(()) }
}

/// Returns the step that ends the migration of a layout, if that step is due. It may move keys, so it waits until every
/// member is up, and thus has this binary.
pub(super) fn next_step(node: &Node<impl Env>, layout: &Layout) -> Option<Layout> {
    let is_up = |member| member == node.me() || node.is_up(member);
    layout.members_to_upgrade().all(is_up).then(|| layout.evened())?
}
