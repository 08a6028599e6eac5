//! Which process of a node this is, and whether another one is the node it says it is; see [`quorate_protocol::membership::incarnation`].

use quorate_protocol::ProtocolVersion;
use quorate_protocol::membership::handshake;
use quorate_protocol::membership::incarnation::{Asked, IncarnationId, Sighting, Since};
use quorate_protocol::replica::Refusal;
use quorate_ring::NodeId;
use quorate_rpc::hello::{HelloRefusal, Once, Speaker, Standing};

use crate::node::Server;
use crate::store::PeerError;

/// What this node says of itself to a peer that remembers one of its runs.
pub(crate) fn standing(server: &Server, remembered: Option<IncarnationId>) -> Standing {
    let since = remembered.map_or(Since::Same, |run| server.runs.since(run));
    Standing { run: server.runs.current(), since, position: server.store.position() }
}

/// How this node speaks for itself on a new connection.
pub(crate) fn speaker(server: &Server, version: ProtocolVersion) -> Speaker<'_> {
    let once: Once = rand::random();
    Speaker { key: server.peer_key.as_ref(), once, version }
}

/// Accepts a run of a peer that was asked what became of the run `remembered`, or says why not. Returns whether it is
/// durably remembered, which it is unless the disk is full.
///
/// # Errors
/// A refusal when the peer's data directory lacks what it had, or when the store cannot remember it now.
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
    // Also if it could not be written: the runs before are refused from now on.
    if let Some(peer) = server.links.peer(peer) {
        peer.met();
    }
    let stored = stored.inspect_err(|error| tracing::debug!(%peer, %error, "peer could not be remembered"));
    handshake::vouches(&stored.map_err(Refusal::from)).map_err(|why| HelloRefusal::of(peer, why))
}

/// Resolves when a newer run of a peer was accepted than this one, of which a connection speaks. Of two processes on
/// copies of one data directory at most one is heard.
pub(crate) async fn replaced(server: &Server, peer: NodeId, run: IncarnationId) {
    let Some(mut met) = server.links.peer(peer).map(|peer| peer.meetings()) else { return };
    while server.store.peer_run(peer).is_none_or(|accepted| accepted == run) {
        if met.changed().await.is_err() {
            return;
        }
    }
    tracing::warn!(%peer, "a newer process of this peer was accepted: the connection to the older one is closed");
}
