//! Peer handshake: nodes exchange and check their [incarnations](quorate_protocol::membership::incarnation).

use quorate_protocol::ProtocolVersion;
use quorate_protocol::membership::handshake;
use quorate_protocol::membership::incarnation::{Asked, IncarnationId, Sighting, Since};
use quorate_protocol::replica::Refusal;
use quorate_ring::NodeId;
use quorate_rpc::hello::{HelloRefusal, Once, Speaker, Standing};

use crate::node::Server;
use crate::store::PeerError;

/// This node's incarnation and position, for a peer that last accepted the incarnation `remembered`.
pub(crate) fn standing(server: &Server, remembered: Option<IncarnationId>) -> Standing {
    let since = remembered.map_or(Since::Same, |incarnation| server.runs.since(incarnation));
    Standing { run: server.runs.current(), since, position: server.store.position() }
}

/// This node's key, nonce and version for a new connection.
pub(crate) fn speaker(server: &Server, version: ProtocolVersion) -> Speaker<'_> {
    let once: Once = rand::random();
    Speaker { key: server.peer_key.as_ref(), once, version }
}

/// Accepts a peer's incarnation, given the peer's account of the `remembered` incarnation. Returns whether the store
/// has recorded the incarnation durably, which is the case unless the disk is full.
///
/// # Errors
/// A refusal when the peer's data directory has lost data, or when the store cannot record the incarnation now.
pub(crate) async fn accept(
    server: &Server,
    peer: NodeId,
    remembered: Option<IncarnationId>,
    standing: Standing,
) -> Result<bool, HelloRefusal> {
    handshake::is_current(&server.node.layout(), peer, standing.position).map_err(|why| HelloRefusal::of(peer, why))?;
    let sighting = Sighting { run: standing.run, position: standing.position };
    let asked = Asked { run: remembered, since: standing.since };
    let stored = match server.store.remember_peer(peer, sighting, asked, server.node.options()) {
        Ok(commit) => commit.await,
        Err(PeerError::Unwelcome(why)) => return Err(HelloRefusal::of(peer, why)),
        Err(PeerError::Store(error)) => Err(error),
    };
    // Even if the write failed: this node refuses earlier incarnations from now on.
    if let Some(link) = server.links.peer(peer) {
        link.met();
    }
    let stored = stored.inspect_err(|error| tracing::debug!(%peer, %error, "peer could not be remembered"));
    handshake::vouches(&stored.map_err(Refusal::from)).map_err(|why| HelloRefusal::of(peer, why))
}

/// Resolves when this node has accepted a newer incarnation of the peer. So this node talks to at most one of two
/// processes that run on copies of one data directory.
pub(crate) async fn replaced(server: &Server, peer: NodeId, incarnation: IncarnationId) {
    let Some(mut met) = server.links.peer(peer).map(|link| link.meetings()) else { return };
    while server.node.storage.peers.incarnation(peer).is_none_or(|accepted| accepted == incarnation) {
        if met.changed().await.is_err() {
            return;
        }
    }
    tracing::warn!(%peer, "a newer process of this peer was accepted: the connection to the older one is closed");
}
