//! Whether a node listens to a peer that says hello.
//!
//! It asks three things, in this order: whether the peer is a member ([`welcome`]), whether it comes with the data
//! directory that it had ([`is_current`], [`meet`]), and whether its run could be written down ([`vouches`]). What the
//! peer makes of the answers is in [`crate::membership::identity`].

use quorate_ring::NodeId;

use crate::membership::generation::Generation;
use crate::membership::incarnation::{Meeting, Position};
use crate::membership::layout::Layout;
use crate::replica::Refusal;

/// Most peers that are remembered. Far above any cluster; it bounds what forged hellos can make a node store.
const PEERS_MAX: usize = 4_096;

/// Why a node does not listen to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unwelcome {
    /// Its cluster was founded with other members, partitions or buckets.
    OtherCluster,
    /// It is no member, or this node has not heard of that yet. It may come again.
    Unknown,
    /// It is no member any more.
    Former,
    /// Its data directory lacks what this node was told it holds.
    Copied,
    /// Its run cannot be remembered now, or another one was accepted meanwhile. It may come again.
    NotRemembered,
}

impl Unwelcome {
    /// A node that is told one of these stops serving.
    pub const QUARANTINING: [Self; 2] = [Self::Former, Self::Copied];
}

/// Whether to listen to a peer whose layouts have this [`Layout::origin`].
///
/// # Errors
/// Why not.
pub fn welcome(layout: &Layout, (me, peer): (NodeId, NodeId), origin: u64) -> Result<(), Unwelcome> {
    if origin != layout.origin() {
        Err(Unwelcome::OtherCluster)
    } else if layout.is_former_member(peer) {
        Err(Unwelcome::Former)
    } else {
        (peer != me && layout.members().contains_key(&peer)).then_some(()).ok_or(Unwelcome::Unknown)
    }
}

/// Whether a peer that states this position comes with its newest data directory, as far as the layout knows.
///
/// # Errors
/// It was rebuilt on another one since.
pub fn is_current(layout: &Layout, peer: NodeId, position: Position) -> Result<(), Unwelcome> {
    (Generation::of_position(position) >= layout.generation(peer)).then_some(()).ok_or(Unwelcome::Copied)
}

/// Whether the run of a peer is new, and has to be written down. So many `others` are remembered beside this peer.
///
/// # Errors
/// Why it is not accepted.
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

/// Whether to tell a peer that its run is remembered, after the attempt to write it down. A node whose disk is full
/// listens without that: it takes no writes, so it acknowledges nothing that rests on this memory.
///
/// # Errors
/// The disk has failed otherwise.
pub fn vouches(synced: &Result<(), Refusal>) -> Result<bool, Unwelcome> {
    match synced {
        Ok(()) => Ok(true),
        Err(Refusal::DiskFull) => Ok(false),
        Err(_) => Err(Unwelcome::NotRemembered),
    }
}
