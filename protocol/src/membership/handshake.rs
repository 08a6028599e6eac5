//! Peer handshake: whether a node accepts a peer that connects. The check keeps out other clusters, and nodes that have
//! lost data.
//!
//! The node checks, in this order, that the peer is a member ([`welcome`]), that the peer runs on its current data
//! directory ([`is_current`], [`meet`]), and that this node has stored the peer's *incarnation*, the id of its present
//! process ([`vouches`]). The peer counts the responses in [`crate::membership::identity`].

use quorate_ring::NodeId;

use crate::membership::generation::Generation;
use crate::membership::incarnation::{Meeting, Position};
use crate::membership::layout::Layout;
use crate::replica::Refusal;

/// Most peers that are remembered. Far above any cluster; it bounds what forged hellos can make a node store.
const PEERS_MAX: usize = 4_096;

/// Why a node refuses a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unwelcome {
    /// The peer's cluster was founded with other members, partitions or buckets.
    OtherCluster,
    /// The peer is not a member, or this node has not yet heard that it is. The peer may try again.
    Unknown,
    /// The peer is no longer a member.
    Former,
    /// The peer's data directory lacks writes that the peer has reported to this node.
    Copied,
    /// This node cannot store the peer's incarnation now, or has accepted another incarnation meanwhile. The peer may
    /// try again.
    NotRemembered,
}

impl Unwelcome {
    /// The refusals that make the refused node stop serving.
    pub const QUARANTINING: [Self; 2] = [Self::Former, Self::Copied];
}

/// Checks the membership of a peer that states this position, and whose layouts have this [`Layout::origin`].
///
/// # Errors
/// The peer is not another member of this cluster.
pub fn welcome(
    layout: &Layout,
    (me, peer): (NodeId, NodeId),
    origin: u64,
    position: Position,
) -> Result<(), Unwelcome> {
    // The peer's id may be in use again, by a generation of which this node has not heard.
    let (stated, known) = (Generation::of_position(position), layout.generation(peer));
    let is_member = layout.members().contains_key(&peer);
    if origin != layout.origin() {
        Err(Unwelcome::OtherCluster)
    } else if (layout.is_former_member(peer) && stated == known) || (!is_member && stated < known) {
        Err(Unwelcome::Former)
    } else {
        (peer != me && is_member).then_some(()).ok_or(Unwelcome::Unknown)
    }
}

/// Checks that a peer that states this position runs on its newest data directory, as far as the layout knows.
///
/// # Errors
/// The peer has since been rebuilt on another data directory.
pub fn is_current(layout: &Layout, peer: NodeId, position: Position) -> Result<(), Unwelcome> {
    (Generation::of_position(position) >= layout.generation(peer)).then_some(()).ok_or(Unwelcome::Copied)
}

/// Whether a peer's incarnation is new, so that the node must store it. `others` counts the other remembered peers.
///
/// # Errors
/// The node does not accept the incarnation. The error says why.
#[inline]
pub fn meet(meeting: Meeting, others: impl FnOnce() -> usize) -> Result<bool, Unwelcome> {
    match meeting {
        Meeting::Known => Ok(false),
        Meeting::New if others() < PEERS_MAX => Ok(true),
        Meeting::New => Err(Unwelcome::Unknown),
        Meeting::Overtaken => Err(Unwelcome::NotRemembered),
        Meeting::Copied => Err(Unwelcome::Copied),
    }
}

/// Returns whether this node confirms a peer's incarnation, given the result of storing that incarnation. With a full
/// disk the node accepts the peer without confirming: the node stores no writes, so it acknowledges nothing that
/// depends on this record.
///
/// # Errors
/// The sync has failed for a reason other than a full disk.
pub fn vouches(synced: &Result<(), Refusal>) -> Result<bool, Unwelcome> {
    match synced {
        Ok(()) => Ok(true),
        Err(Refusal::DiskFull) => Ok(false),
        Err(_) => Err(Unwelcome::NotRemembered),
    }
}
