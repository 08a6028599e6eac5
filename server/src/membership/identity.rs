//! Identity check: after every start, the peers must recognise this node's data directory.
//!
//! [`quorate_protocol::membership::identity`] decides when the node may serve. This module runs the time-out, reports
//! refusals by peers, and stores the result for the next start.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::membership::identity::{Directory, PATIENCE_MICROS};
use quorate_protocol::replica::Refusal;
use quorate_ring::NodeId;
use quorate_rpc::hello::HelloRefusal;
use quorate_rpc::kv::PeerTrouble;

use crate::node::Server;

/// Pause before a failed write of the result is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Whether this process or an earlier one has served from the data directory.
pub(crate) fn has_served(server: &Server) -> bool {
    server.directory != Directory::New || server.node.identity.refusal() != Some(Refusal::NotVouched)
}

/// Notes that a peer refuses this data directory: it lacks what the node has promised to hold.
pub(crate) fn refused_by(server: &Server, peer: NodeId, reason: &HelloRefusal) {
    if server.node.identity.refusal() != Some(Refusal::Quarantined) {
        tracing::error!(%peer, %reason, "quarantined: a peer does not accept this node's data directory; it serves \
            nothing");
    }
    server.node.identity.update(|check| check.heard(peer, false));
    let _each_dial_tries_again = server.store.mark_refused();
}

/// Waits until the peers accept the data directory, and records that for the next start.
pub(crate) async fn wait(server: Arc<Server>) {
    let (identity, directory) = (&server.node.identity, server.directory);
    if tokio::time::timeout(Duration::from_micros(PATIENCE_MICROS), identity.accepted()).await.is_err() {
        let peers_needed = identity.update(|check| {
            check.time_out();
            check.needed()
        });
        if identity.refusal().is_some() {
            tracing::info!(node = %server.node.me(), ?directory, peers_needed, "waiting for peers to accept the data \
                directory");
        }
        tokio::join!(identity.accepted(), serve_alone(&server));
    }
    tracing::info!(node = %server.node.me(), "peers accept the data directory: serving");
    while let Err(error) = note(&server, directory).await {
        tracing::warn!(%error, "could not yet record that peers have accepted the data directory");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Makes the node provisional if it has dialled every peer and its identity check is still pending.
async fn serve_alone(server: &Server) {
    let node = &server.node;
    let is_dialling = |peer| server.links.peer(peer).and_then(|it| it.trouble()) == Some(PeerTrouble::NotYetConnected);
    while node.identity.refusal().is_some() && node.layout().active_others(node.me()).into_iter().any(is_dialling) {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    if server.config.node.serve_alone {
        node.serve_alone();
    }
    if node.identity.is_provisional() {
        tracing::warn!(node = %node.me(), "too few peers answer: serving `one`, `any` and `rXwY` until they do");
    }
}

/// Stores for the next start that the peers have accepted the directory.
async fn note(server: &Arc<Server>, directory: Directory) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    if directory == Directory::New || server.node.identity.was_refused {
        server.store.mark_accepted()?.await?;
    }
    if directory == Directory::Moved {
        let server = Arc::clone(server);
        tokio::task::spawn_blocking(move || server.store.settle_directory()).await??;
    }
    Ok(())
}
