//! Peer incarnations: the store remembers them, so that no peer reuses its id after its disk was lost or rolled back.
//!
//! **Promise.** The store syncs an accepted incarnation before the node answers the peer. It keeps the peer's reported
//! position in memory at once, and adds it to a batch within a second.
//!
//! [`quorate_protocol::membership::handshake`] decides which peers to accept. A refused peer can return only as another
//! node.
//!
//! Source: the design rests on every acceptor keeping its promises; *Paxos Made Live* (PODC'07) §5.1 tells what a
//! replica with a corrupted disk may do instead.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::Options;
use quorate_protocol::membership::handshake;
use quorate_protocol::membership::handshake::Unwelcome;
use quorate_protocol::membership::incarnation::{Asked, IncarnationId, Meeting, Position, Sighting};
use quorate_protocol::replica::key::after_prefix;
use quorate_ring::NodeId;

use crate::store::commit::queue::{Change, Commit, Durability, Queue};
use crate::store::engine::{Engine, PEER_PREFIX};
use crate::store::error::StoreError;

/// A peer could not be accepted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// The handshake has refused the peer.
    #[error("the peer is refused: {0:?}")]
    Unwelcome(Unwelcome),
    /// It could not be remembered; nothing was changed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// One remembered peer.
struct Peer {
    sighting: Sighting,
    /// The sighting that was last queued for the disk.
    written: Sighting,
    /// The write that accepted its incarnation.
    accepted_by: WriteSeq,
}

/// All remembered peers.
#[derive(Default)]
pub(crate) struct Peers(Mutex<BTreeMap<NodeId, Peer>>);

impl Peers {
    /// Reads what is remembered; `None` if an entry does not decode.
    pub(crate) fn load(engine: &Engine) -> Result<Option<Self>, rocksdb::Error> {
        let mut peers = BTreeMap::new();
        let mut walk = engine.entries_between(engine.meta(), PEER_PREFIX, after_prefix(PEER_PREFIX));
        while let Some((key, value)) = walk.item() {
            let node = key[PEER_PREFIX.len()..].try_into().map(|bytes| NodeId(u64::from_be_bytes(bytes)));
            let (Ok(node), Ok(sighting)) = (node, postcard::from_bytes(value)) else {
                return Ok(None);
            };
            peers.insert(node, Peer { sighting, written: sighting, accepted_by: WriteSeq::default() });
            walk.next();
        }
        walk.status()?;
        Ok(Some(Self(Mutex::new(peers))))
    }

    /// A peer's last accepted incarnation.
    pub(crate) fn run(&self, node: NodeId) -> Option<IncarnationId> {
        self.0.lock().get(&node).map(|peer| peer.sighting.run)
    }

    /// Accepts or refuses a peer's incarnation. `asked` is the peer's report on an earlier one. An accepted incarnation
    /// is durable once the commit resolves.
    pub(crate) fn meet(
        &self,
        node: NodeId,
        now: Sighting,
        asked: Asked,
        options: Options,
        queue: &Queue,
    ) -> Result<Commit, PeerError> {
        let mut peers = self.0.lock();
        let known = peers.get(&node).map(|known| known.sighting);
        let others = || peers.len() - usize::from(known.is_some());
        if !handshake::meet(Meeting::with(now.run, asked, known, options), others).map_err(PeerError::Unwelcome)? {
            return Ok(queue.after(peers[&node].accepted_by));
        }
        let (accepted_by, commit) = queue.push(change(node, now), Durability::Synced)?;
        peers.insert(node, Peer { sighting: now, written: now, accepted_by });
        Ok(commit)
    }

    /// Notes the position that a peer's incarnation reports.
    pub(crate) fn told(&self, node: NodeId, run: IncarnationId, position: Position) {
        if let Some(peer) = self.0.lock().get_mut(&node) {
            peer.sighting.told(Sighting { run, position });
        }
    }

    /// Queues the positions that have changed since the last call.
    pub(crate) fn write_back(&self, queue: &Queue) -> Result<(), StoreError> {
        for (node, peer) in self.0.lock().iter_mut().filter(|(_, peer)| peer.written != peer.sighting) {
            let _commit = queue.push(change(*node, peer.sighting), Durability::Buffered)?;
            peer.written = peer.sighting;
        }
        Ok(())
    }
}

fn change(node: NodeId, sighting: Sighting) -> Change {
    Change::Peer { node, value: postcard::to_stdvec(&sighting).expect("a sighting has no sequences").into() }
}
