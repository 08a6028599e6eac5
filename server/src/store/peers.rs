//! What this node remembers of its peers, so that none can reuse its id after its disk was lost or rolled back.
//!
//! **Promise.** A run of a peer that was accepted is remembered, synced, before the peer is told so. The position that
//! it states is remembered at once in memory, and with the next batch after a second at most on the disk.
//!
//! Who is accepted is decided by [`quorate_protocol::runs`]. A refused peer can return only as another node.
//!
//! Source: the design rests on every acceptor keeping its promises; *Paxos Made Live* (PODC'07) §5.1 tells what a
//! replica with a corrupted disk may do instead.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_node::WriteSeq;
use quorate_node::key::after_prefix;
use quorate_protocol::Options;
use quorate_protocol::runs::{Asked, Meeting, Position, RunId, Sighting};
use quorate_ring::NodeId;

use super::engine::{Engine, PEER_PREFIX};
use super::error::StoreError;
use super::queue::{Change, Commit, Durability, Queue};

/// Most peers that are remembered. Far above any cluster; it bounds what forged hellos can make a node store.
pub const PEERS_MAX: usize = 4_096;

/// A peer could not be accepted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// Its data directory lacks what this node was told it holds.
    #[error("{node} comes with a data directory that lacks what it had")]
    Copied {
        /// Who it says it is.
        node: NodeId,
    },
    /// Another run of it was accepted since it was asked for its past.
    #[error("another process of {node} was accepted meanwhile")]
    Overtaken {
        /// Who it says it is.
        node: NodeId,
    },
    /// Too many are remembered already.
    #[error("{node} is unknown and {PEERS_MAX} peers are remembered already")]
    TooMany {
        /// Who it says it is.
        node: NodeId,
    },
    /// It could not be remembered; nothing was changed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// One remembered peer.
struct Peer {
    sighting: Sighting,
    /// As it was queued last.
    written: Sighting,
    /// The write that accepted its run.
    accepted_by: WriteSeq,
}

/// All remembered peers.
#[derive(Default)]
pub(super) struct Peers(Mutex<BTreeMap<NodeId, Peer>>);

impl Peers {
    /// Reads what is remembered; `None` if an entry does not decode.
    pub(super) fn load(engine: &Engine) -> Result<Option<Self>, rocksdb::Error> {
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

    /// The last run of a peer that was accepted.
    pub(super) fn run(&self, node: NodeId) -> Option<RunId> {
        self.0.lock().get(&node).map(|peer| peer.sighting.run)
    }

    /// Accepts or refuses a run of a peer, which was asked what became of the run `asked`; accepted, it is remembered
    /// from the moment the commit resolves.
    pub(super) fn meet(
        &self,
        node: NodeId,
        now: Sighting,
        asked: Asked,
        options: Options,
        queue: &Queue,
    ) -> Result<Commit, PeerError> {
        let mut peers = self.0.lock();
        match Meeting::with(now.run, asked, peers.get(&node).map(|known| known.sighting), options) {
            Meeting::Known => return Ok(queue.after(peers[&node].accepted_by)),
            Meeting::Overtaken => return Err(PeerError::Overtaken { node }),
            Meeting::Copied => return Err(PeerError::Copied { node }),
            Meeting::New if peers.len() >= PEERS_MAX && !peers.contains_key(&node) => {
                return Err(PeerError::TooMany { node });
            }
            Meeting::New => {}
        }
        let (accepted_by, commit) = queue.push(change(node, now), Durability::Synced)?;
        peers.insert(node, Peer { sighting: now, written: now, accepted_by });
        Ok(commit)
    }

    /// A run of a peer says what it holds.
    pub(super) fn told(&self, node: NodeId, run: RunId, position: Position) {
        if let Some(peer) = self.0.lock().get_mut(&node) {
            peer.sighting.told(Sighting { run, position });
        }
    }

    /// Queues what peers have said since this was called last.
    pub(super) fn write_back(&self, queue: &Queue) -> Result<(), StoreError> {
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
