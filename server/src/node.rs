//! Everything that one running node shares between its tasks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use quorate_config::Config;
use quorate_node::admission::auth::Logins;
use quorate_node::admission::memory::Budget;
use quorate_node::membership::readiness::Readiness;
use quorate_node::task::Tasks;
use quorate_protocol::membership::incarnation::Incarnations;
use quorate_protocol::paxos::Ballots;
use quorate_protocol::replica::Refusal;
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{BootId, KeyEpoch, Options};
use quorate_ring::NodeId;
use quorate_rpc::kv::Doors;
use quorate_rpc::net::Network;
use quorate_rpc::proof::PeerKey;
use quorate_rpc::tls::Tls;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::admission::audit::Audit;
use crate::admission::connections::Connections;
use crate::clock::Clock;
use crate::coordinator::Shards;
use crate::membership::identity::IdentityCheck;
use crate::metrics::Metrics;
use crate::metrics::progress::Healing;
use crate::net::faults::FaultTable;
use crate::net::links::Peers;
use crate::seldom::Seldom;
use crate::store::Store;
use crate::topology::Placement;

/// Ranges of keys that are read at a time. Further ones wait.
pub(crate) const WALKS_MAX: usize = 16;

/// One node.
pub(crate) struct Node {
    /// Itself, for work that outlives a call.
    pub(crate) this: Weak<Self>,
    pub(crate) config: Config,
    pub(crate) id: NodeId,
    /// How often it was started.
    pub(crate) boot: BootId,
    /// All starts on its data directory, this one last.
    pub(crate) runs: Incarnations,
    /// No run of dots older than this is continued.
    pub(crate) epoch_floor: KeyEpoch,
    pub(crate) placement: Placement,
    pub(crate) store: Store,
    pub(crate) clock: Clock,
    pub(crate) seal: ContextSeal,
    /// How nodes prove to each other who they are, if the cluster has a secret.
    pub(crate) peer_key: Option<PeerKey>,
    /// Through which it reaches others.
    pub(crate) network: Arc<dyn Network>,
    /// Its certificates, if it has some. Then they are in `network` too.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) logins: parking_lot::Mutex<Logins>,
    /// Held while a password is hashed.
    pub(crate) hashing: Arc<Mutex<()>>,
    pub(crate) audit: Audit,
    /// Where else it is reached.
    pub(crate) doors: Doors,
    pub(crate) peers: Peers,
    pub(crate) faults: FaultTable,
    pub(crate) faults_enabled: bool,
    /// How every core here behaves: as it should, unless the node was told to break a rule.
    pub(crate) options: Options,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) started: Instant,
    /// Client requests that may be worked on at a time.
    pub(crate) admission: Arc<Semaphore>,
    /// Threads that may read ranges of keys at a time.
    pub(crate) walks: Arc<Semaphore>,
    /// Whose turn it is to look at the whole node.
    pub(crate) inspections: Inspections,
    /// Callers that were refused, for the log.
    pub(crate) refusals: Seldom,
    /// Incoming connections.
    pub(crate) connections: Arc<Connections>,
    /// For requests under way.
    pub(crate) memory: Budget,
    /// Whether its peers accept its data directory. Until then it neither answers nor counts.
    pub(crate) vouching: IdentityCheck,
    /// Operations that this node coordinates.
    pub(crate) shards: Shards,
    /// What its proposers draw.
    pub(crate) ballots: parking_lot::Mutex<Ballots>,
    /// What its tasks share.
    pub(crate) tasks: Tasks,
    /// Tells whenever a newer layout is in force.
    pub(crate) layout_changed: watch::Sender<()>,
    /// How far healing has come.
    pub(crate) healing: Healing,
    /// Whether it has been ready since its start.
    pub(crate) readiness: parking_lot::Mutex<Readiness>,
    /// Set first when the node is about to stop: it is not ready any more, and tells its peers.
    pub(crate) is_leaving: AtomicBool,
    /// Set next: it finishes requests and takes no new ones.
    pub(crate) draining: AtomicBool,
    /// Cancelled when the node stops.
    pub(crate) stopping: CancellationToken,
    /// Work after an answer: late acknowledgements, hints, repairs.
    pub(crate) background: TaskTracker,
}

/// Looks at the whole node are expensive, so there is one at a time. Clients, who may ask without end, wait for each
/// other and hold up no operator or scraper.
#[derive(Debug, Default)]
pub(crate) struct Inspections {
    by_clients: Arc<Mutex<()>>,
    by_operators: Arc<Mutex<()>>,
}

impl Node {
    /// This node's id.
    pub(crate) fn me(&self) -> NodeId {
        self.id
    }

    /// Why the node serves no client and is no replica at present, if so.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.vouching.refusal()
    }

    /// Why it should get no requests at present, in words, if so.
    pub(crate) fn why_not_ready(&self) -> Option<String> {
        if self.is_leaving.load(Ordering::Relaxed) {
            return Some("stopping".to_owned());
        }
        if let Some(refusal) = self.refusal() {
            return Some(format!("this node {refusal}"));
        }
        if !self.store.is_writable() {
            return Some("the store takes no writes".to_owned());
        }
        let peers = self.peers.all().into_iter().map(|peer| (peer.node, *peer.contact.lock()));
        let checked = self.readiness.lock().check((&self.placement.layout(), self.id), peers, self.options);
        checked.err().map(|why| why.to_string())
    }

    /// Looks at the whole node on a thread that may block, in the turn of whoever asks.
    ///
    /// # Panics
    /// If the look does.
    pub(crate) async fn inspect<T: Send + 'static>(
        self: &Arc<Self>,
        is_operators: bool,
        look: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let Inspections { by_clients, by_operators } = &self.inspections;
        let turn = Arc::clone(if is_operators { by_operators } else { by_clients }).lock_owned().await;
        let node = Arc::clone(self);
        let look = move || {
            // Also if nobody waits for it any more.
            let _turn = turn;
            look(&node)
        };
        match tokio::task::spawn_blocking(look).await {
            Ok(seen) => seen,
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
}
