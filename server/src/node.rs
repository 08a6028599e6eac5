//! Everything that one running node shares between its tasks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use prometheus_client::metrics::gauge::Gauge;
use quorate_config::Config;
use quorate_node::access::quota::Meters;
use quorate_node::register;
use quorate_node::tasks::Tasks;
use quorate_protocol::bucket::BucketProperties;
use quorate_protocol::chain::{Ballots, Confirmation, Confirmed};
use quorate_protocol::outcome::{Failure, Reason};
use quorate_protocol::replica::Refusal;
use quorate_protocol::runs::Runs;
use quorate_protocol::sealed::ContextSeal;
use quorate_protocol::{BootId, BucketId, ClientId, KeyEpoch, Options};
use quorate_ring::NodeId;
use quorate_rpc::kv::Doors;
use quorate_rpc::net::Network;
use quorate_rpc::proof::PeerKey;
use quorate_rpc::tls::Tls;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::audit::Audit;
use crate::clock::Clock;
use crate::connections::Connections;
use crate::coordinator::Shards;
use crate::faults::FaultTable;
use crate::healing::Healing;
use crate::login::Logins;
use crate::memory::{Budget, Room};
use crate::metrics::Metrics;
use crate::peers::Peers;
use crate::scrub::Scrub;
use crate::seldom::Seldom;
use crate::store::Store;
use crate::topology::Placement;
use crate::vouching::Vouching;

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
    pub(crate) runs: Runs,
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
    pub(crate) logins: Logins,
    /// How much of their quotas users and buckets have used.
    pub(crate) meters: parking_lot::Mutex<Meters>,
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
    pub(crate) vouching: Vouching,
    /// Operations that this node coordinates.
    pub(crate) shards: Shards,
    /// What its proposers draw.
    pub(crate) ballots: parking_lot::Mutex<Ballots>,
    /// Operations that their clients have confirmed, which keys need not remember.
    pub(crate) confirmed: RwLock<Confirmed>,
    /// What its tasks share.
    pub(crate) tasks: Tasks,
    /// Tells whenever a newer layout is in force.
    pub(crate) layout_changed: watch::Sender<()>,
    /// How far healing has come.
    pub(crate) healing: Healing,
    /// When it reads everything that it holds.
    pub(crate) scrub: Scrub,
    /// Set when the node is about to stop: it finishes requests and takes no new ones.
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

/// A client request that was let in. Whoever works on it holds this, not whoever waits: that one may give up.
#[derive(Debug)]
pub(crate) struct Admitted {
    in_flight: Gauge,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.in_flight.dec();
    }
}

impl Node {
    /// This node's id.
    pub(crate) fn me(&self) -> NodeId {
        self.id
    }

    /// A client's request says that an earlier operation need not be remembered any more.
    pub(crate) fn hear_confirmed(&self, client: ClientId, confirmed: Option<Confirmation>) {
        if let Some(confirmation) = confirmed {
            self.confirmed.write().hear(client, &[confirmation]);
        }
    }

    /// Why the node serves no client and is no replica at present, if so.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.vouching.refusal()
    }

    /// Why it should get no requests at present, in words, if so.
    pub(crate) fn why_not_ready(&self) -> Option<String> {
        if self.draining.load(Ordering::Relaxed) {
            return Some("stopping".to_owned());
        }
        let refusal = self.refusal().map(|refusal| format!("this node {refusal}"));
        refusal.or_else(|| (!self.store.is_writable()).then(|| "the store takes no writes".to_owned()))
    }

    /// Lets a client request in, or refuses it at once.
    pub(crate) fn admit(&self) -> Result<Admitted, Failure> {
        if self.draining.load(Ordering::Relaxed) {
            return Err(Failure::refused(Reason::ShuttingDown));
        }
        if let Some(refusal) = self.refusal() {
            return Err(Failure::refused(Reason::Refused { refusal }));
        }
        let Ok(permit) = Arc::clone(&self.admission).try_acquire_owned() else {
            self.metrics.overloaded.inc();
            return Err(Failure::refused(Reason::Overloaded));
        };
        self.metrics.in_flight.inc();
        self.tasks.client_came();
        Ok(Admitted { in_flight: self.metrics.in_flight.clone(), _permit: permit })
    }

    /// Takes memory for the values of a client's request, or refuses it at once.
    pub(crate) fn room(&self, bytes: usize) -> Result<Room, Failure> {
        self.memory.requests.take(bytes).ok_or_else(|| {
            self.metrics.overloaded.inc();
            Failure::refused(Reason::Overloaded)
        })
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

    /// The properties of a bucket that clients can use. Whoever made the bucket told this node, if it was up; otherwise
    /// it hears of it with the next message from another one.
    pub(crate) fn bucket(&self, id: BucketId) -> Result<Arc<BucketProperties>, Failure> {
        let bucket = self.placement.bucket(id).filter(|_| id != register::BUCKET);
        bucket.ok_or_else(|| Failure::refused(Reason::Refused { refusal: Refusal::UnknownBucket }))
    }
}
