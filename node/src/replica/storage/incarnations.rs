//! Peer incarnations: the node remembers them, so that no peer reuses its id after its disk was lost or rolled back.
//!
//! **Promise.** The node syncs an accepted incarnation before it answers the peer. It keeps the peer's reported
//! position in memory at once, and adds it to a batch within a second.
//!
//! [`quorate_protocol::membership::handshake`] decides which peers to accept. A refused peer can return only as another
//! node.
//!
//! Source: the design rests on every acceptor keeping its promises; *Paxos Made Live* (PODC'07) §5.1 tells what a
//! replica with a corrupted disk may do instead.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quorate_protocol::Options;
use quorate_protocol::membership::handshake::{self, Unwelcome};
use quorate_protocol::membership::incarnation::{Asked, IncarnationId, Meeting, Position, Sighting};
use quorate_ring::NodeId;

use crate::env::{Tables, Write};
use crate::replica::write_queue::WriteSeq;
use crate::task::lock;

/// The remembered incarnation of one peer.
#[derive(Debug)]
struct Peer {
    sighting: Sighting,
    /// The sighting that was last queued for the disk.
    written: Sighting,
    /// The write that accepted the peer's incarnation.
    accepted_by: WriteSeq,
}

/// The remembered incarnations of all peers.
#[derive(Debug)]
pub struct PeerIncarnations(Mutex<BTreeMap<NodeId, Peer>>);

impl PeerIncarnations {
    pub(super) fn new(stored: BTreeMap<NodeId, Sighting>) -> Self {
        let peer = |sighting| Peer { sighting, written: sighting, accepted_by: WriteSeq::default() };
        Self(Mutex::new(stored.into_iter().map(|(node, sighting)| (node, peer(sighting))).collect()))
    }

    /// A peer's last accepted incarnation.
    pub fn incarnation(&self, node: NodeId) -> Option<IncarnationId> {
        self.sighting(node).map(|sighting| sighting.run)
    }

    pub(crate) fn sighting(&self, node: NodeId) -> Option<Sighting> {
        lock(&self.0).get(&node).map(|peer| peer.sighting)
    }

    /// Accepts or refuses a peer's incarnation. `asked` is the peer's report on an earlier incarnation. Returns the
    /// write that stores the accepted incarnation.
    pub fn meet<D: Tables>(
        &self,
        disk: &mut D,
        (node, now): (NodeId, Sighting),
        asked: Asked,
        options: Options,
    ) -> Result<Result<WriteSeq, Unwelcome>, D::Error> {
        let mut peers = lock(&self.0);
        let known = peers.get(&node).map(|known| known.sighting);
        let others = || peers.len() - usize::from(known.is_some());
        let is_new = handshake::meet(Meeting::with(now.run, asked, known, options), others);
        if is_new == Ok(true) {
            peers.insert(node, Peer { sighting: now, written: now, accepted_by: disk.write(Write::Peer(node, now))? });
        }
        Ok(is_new.map(|_| peers[&node].accepted_by))
    }

    /// Notes the position that a peer's incarnation reports.
    pub fn note_position(&self, node: NodeId, run: IncarnationId, position: Position) {
        if let Some(peer) = lock(&self.0).get_mut(&node) {
            peer.sighting.told(Sighting { run, position });
        }
    }

    /// Queues the positions that have changed since the last call.
    pub fn write_back<D: Tables>(&self, disk: &mut D) -> Result<(), D::Error> {
        for (node, peer) in lock(&self.0).iter_mut().filter(|(_, peer)| peer.written != peer.sighting) {
            disk.write(Write::Position(*node, peer.sighting))?;
            peer.written = peer.sighting;
        }
        Ok(())
    }
}
