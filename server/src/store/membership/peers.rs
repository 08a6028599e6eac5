//! Peer incarnations on disk: loads which process of each peer this node has last accepted, so that the node can refuse
//! a peer that has lost data.
//!
//! [`quorate_node::replica::storage::PeerIncarnations`] has the rules.

use std::collections::BTreeMap;

use quorate_protocol::membership::handshake::Unwelcome;
use quorate_protocol::membership::incarnation::Sighting;
use quorate_protocol::replica::key::after_prefix;
use quorate_ring::NodeId;

use crate::store::engine::{Engine, PEER_PREFIX};
use crate::store::error::StoreError;

/// A peer could not be accepted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// The handshake has refused the peer.
    #[error("the peer is refused: {0:?}")]
    Unwelcome(Unwelcome),
    /// The peer's incarnation could not be stored; nothing was changed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Reads the stored incarnation of each peer. Returns `None` if an entry does not decode.
pub(crate) fn load(engine: &Engine) -> Result<Option<BTreeMap<NodeId, Sighting>>, rocksdb::Error> {
    let mut peers = BTreeMap::new();
    let mut walk = engine.entries_between(&engine.meta(), PEER_PREFIX, after_prefix(PEER_PREFIX));
    while let Some((key, value)) = walk.item() {
        let node = key[PEER_PREFIX.len()..].try_into().map(|bytes| NodeId(u64::from_be_bytes(bytes)));
        let (Ok(node), Ok(sighting)) = (node, postcard::from_bytes(value)) else {
            return Ok(None);
        };
        peers.insert(node, sighting);
        walk.next();
    }
    walk.status()?;
    Ok(Some(peers))
}
