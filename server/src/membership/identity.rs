//! Asking the peers whether this node's data directory is the one that they know, after every start.
//!
//! [`quorate_protocol::membership::identity`] decides when the node may serve. This driver keeps its time, tells it what peers say
//! as connections to them are made, and writes down what the next start is to find.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_protocol::Options;
use quorate_protocol::membership::identity;
use quorate_protocol::membership::identity::{Directory, PATIENCE_MICROS};
use quorate_protocol::replica::Refusal;
use quorate_ring::NodeId;
use quorate_rpc::hello::HelloRefusal;
use tokio::sync::watch;

use crate::node::Node;

/// Pause before what could not be written down is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What this node's peers say of its data directory.
pub(crate) struct IdentityCheck {
    words: watch::Sender<identity::IdentityCheck>,
    /// Nothing speaks against serving. Asked for every request, so it has no lock.
    serves: AtomicBool,
    directory: Directory,
}

impl IdentityCheck {
    pub(crate) fn new(others: BTreeSet<NodeId>, directory: Directory, options: Options) -> Self {
        let words = identity::IdentityCheck::new(others, directory, options);
        Self { serves: AtomicBool::new(words.refusal().is_none()), words: watch::Sender::new(words), directory }
    }

    /// Whether this process or an earlier one has served from the data directory.
    pub(crate) fn has_served(&self) -> bool {
        self.directory != Directory::New || self.refusal() != Some(Refusal::NotVouched)
    }

    /// Why the node serves no client and is no replica at present, if so.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        if self.serves.load(Ordering::Acquire) { None } else { self.words.borrow().refusal() }
    }

    /// A peer accepts this node's run, and remembers it durably.
    pub(crate) fn accepted_by(&self, peer: NodeId) {
        self.change(|words| words.heard(peer, true));
    }

    /// Whether all of these nodes but this one have accepted its run.
    pub(crate) fn is_accepted_by(&self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        self.words.borrow().is_accepted_by(nodes)
    }

    /// A peer refuses this node's data directory: what it holds is not what it promised to hold.
    pub(crate) fn refused_by(&self, peer: NodeId, reason: &HelloRefusal) {
        if self.refusal() != Some(Refusal::Quarantined) {
            tracing::error!(%peer, %reason, "quarantined: a peer does not accept this node's data directory; it serves \
                nothing");
        }
        self.change(|words| words.heard(peer, false));
    }

    /// These are the other members from now on.
    pub(crate) fn members(&self, others: BTreeSet<NodeId>) {
        self.change(|words| words.members(others));
    }

    fn change(&self, change: impl FnOnce(&mut identity::IdentityCheck)) {
        self.words.send_modify(|words| {
            change(words);
            self.serves.store(words.refusal().is_none(), Ordering::Release);
        });
    }
}

/// Begins to wait for the peers.
pub(crate) fn start(node: &Arc<Node>, directory: Directory) {
    node.spawn(|node| async move { wait(&node, directory).await });
}

async fn wait(node: &Arc<Node>, directory: Directory) {
    let mut words = node.vouching.words.subscribe();
    let is_accepted = |words: &identity::IdentityCheck| words.refusal().is_none();
    if tokio::time::timeout(Duration::from_micros(PATIENCE_MICROS), words.wait_for(is_accepted)).await.is_err() {
        node.vouching.change(identity::IdentityCheck::patience_is_over);
        if node.vouching.refusal().is_some() {
            let peers_needed = node.vouching.words.borrow().needed();
            tracing::info!(node = %node.me(), ?directory, peers_needed, "waiting for peers to accept the data \
                directory");
        }
        // It fails only if the sender is gone, which the node holds.
        drop(words.wait_for(is_accepted).await);
    }
    tracing::info!(node = %node.me(), "peers accept the data directory: serving");
    while let Err(error) = note(node, directory).await {
        tracing::warn!(%error, "that peers accept the data directory could not be written down yet");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Writes down what the next start is to find.
async fn note(node: &Arc<Node>, directory: Directory) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    match directory {
        Directory::New => Ok(node.store.mark_vouched()?.await?),
        Directory::Known => Ok(()),
        Directory::Moved => {
            let node = Arc::clone(node);
            Ok(tokio::task::spawn_blocking(move || node.store.settle_directory()).await??)
        }
    }
}

#[cfg(test)]
impl IdentityCheck {
    /// As if all peers had accepted the node.
    pub(crate) fn done(&self) {
        self.change(|words| (1..10).for_each(|node| words.heard(NodeId(node), true)));
    }
}
