//! Starting and stopping a node.
//!
//! **Rules.**
//! - *Upon start*: listen, and [bootstrap](crate::membership::bootstrap) an empty data directory. Open the store (which counts the
//!   boot, synced), connect, and serve once peers accept the data directory.
//! - *Upon being told to stop*: turn unready and tell the peers. Then take no new requests, finish those in flight
//!   within a grace period, and close the store cleanly.

use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use quorate_config::{Address, ByteSize, Config, Secret};
use quorate_node::admission::auth::Logins;
use quorate_node::admission::memory::Budget;
use quorate_node::env::Storage;
use quorate_node::reconfiguration::{layout, upgrade};
use quorate_node::task::Tasks;
use quorate_protocol::membership::identity::Directory;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{Defect, Options, ProtocolVersion};
use quorate_ring::PlacementError;
use quorate_rpc::admin::Faults;
use quorate_rpc::kv::Doors;
use quorate_rpc::net::{Listener, Network, Tcp};
use quorate_rpc::proof::PeerKey;
use quorate_rpc::tls::{FileError, Tls};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::admission::audit::Audit;
use crate::admission::connections::Connections;
use crate::admission::descriptors::{Shares, TooFewFiles};
use crate::admission::login::open_tls;
use crate::clock::Clock;
use crate::coordinator::Shards;
use crate::membership::bootstrap::Bootstrap;
use crate::membership::identity::IdentityCheck;
use crate::membership::join::JoinError;
use crate::membership::{identity, join, layout::compare_file};
use crate::metrics::progress::Healing;
use crate::metrics::{Metrics, progress};
use crate::net::faults::FaultTable;
use crate::net::links::Peers;
use crate::net::{accept, http};
use crate::node::{Inspections, Node, WALKS_MAX};
use crate::running::Running;
use crate::seldom::Seldom;
use crate::store::{Expected, Init, MemoryDisk, OpenError, Opened, Store, StoreError, StoreOptions};
use crate::topology::Placement;
use crate::{env, write_back};

/// How often it is written down what peers say that they hold.
const REMEMBER_EVERY: Duration = Duration::from_secs(1);

/// How long a node that joins waits for the others before it listens to anybody.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// Nodes that may join while this one runs, for which it keeps connections free.
const NEWCOMERS: usize = 8;

/// How long requests in flight may take to finish when the node stops.
const GRACE: Duration = Duration::from_secs(5);

/// How long a connection may take to write the answers that it was given last.
const LAST_WORDS: Duration = Duration::from_millis(10);

/// What the command line decides about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServeOptions {
    /// Make a new node in an empty data directory.
    pub init: bool,
    /// With an empty data directory, ask the other nodes whether to found, to join or to be rebuilt.
    pub auto: bool,
    /// Join a cluster that runs: the address of any of its members.
    pub join: Option<String>,
    /// Let others inject faults.
    pub enable_faults: bool,
    /// Faults in force before the first message. A node that is started again into a partition must not speak across
    /// it.
    pub initial_faults: Faults,
    /// The one rule that the node breaks, so that a checker can show that it would notice. The log and the status say
    /// so.
    pub defect: Option<Defect>,
    /// Where else this process listens. The node tells whoever asks.
    pub doors: Doors,
}

/// What a node runs on: by default this machine's TCP and the data directory of its configuration. Simulations
/// replace both.
#[derive(Clone)]
pub struct Surroundings {
    /// Where nodes and clients are reached. Metrics over HTTP are not part of it.
    pub network: Arc<dyn Network>,
    /// A disk in memory in place of the data directory. Writes to it are committed by whoever makes them, so the node
    /// needs no thread but those that run its tasks.
    pub disk: Option<MemoryDisk>,
}

impl Default for Surroundings {
    fn default() -> Self {
        Self { network: Arc::new(Tcp), disk: None }
    }
}

/// A node could not start, or could not stop cleanly.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] Box<OpenError>),
    /// The configured members cannot carry the replica counts.
    #[error("keys cannot be placed on the configured nodes")]
    Placement(#[from] PlacementError),
    /// The cluster that it was to join did not let it in.
    #[error("cannot join")]
    Join(#[from] JoinError),
    /// An address cannot be listened on.
    #[error("cannot listen on {address}; is another process using it?")]
    Listen {
        /// The address.
        address: Address,
        /// What the system said.
        source: io::Error,
    },
    /// Its certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] FileError),
    /// The process may open too few files to serve.
    #[error(transparent)]
    Files(#[from] TooFewFiles),
    /// The store failed while the node started or stopped.
    #[error("the store failed")]
    Store(#[from] StoreError),
}

/// Runs a node until `shutdown` resolves.
///
/// # Errors
/// [`ServeError`] when it cannot start; nothing was served then. After serving, only when the store could not be
/// closed; the next start then recovers it.
pub async fn serve_in(
    surroundings: Surroundings,
    config: Config,
    options: ServeOptions,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let node = start(surroundings, config, options).await?;
    shutdown.await;
    node.stop().await
}

/// Starts a node. It runs until [`Running::stop`].
///
/// # Errors
/// [`ServeError`] when it cannot start; nothing was served then.
pub fn start(
    surroundings: Surroundings,
    config: Config,
    options: ServeOptions,
) -> BoxFuture<'static, Result<Running, ServeError>> {
    // An `async fn` is compiled by each crate that awaits it, with all that it spawns: here, the whole node.
    Box::pin(start_node(surroundings, config, options))
}

async fn start_node(
    mut surroundings: Surroundings,
    mut config: Config,
    mut options: ServeOptions,
) -> Result<Running, ServeError> {
    let tls = open_tls(&mut config, Arc::clone(&surroundings.network))?;
    if let Some(tls) = &tls {
        surroundings.network = tls.clone();
    }
    let placement = Placement::new(&config)?;
    let (address, network) = (&config.node.listen, &surroundings.network);
    let listener = network.listen(&address.to_string()).await.map_err(cannot_listen(address))?;
    let metrics_listener = match &config.node.metrics_address {
        Some(address) => Some(TcpListener::bind(address.to_string()).await.map_err(cannot_listen(address))?),
        None => None,
    };
    options.auto = options.auto && Store::is_empty(&config.node.data_dir).map_err(Box::new)?;
    options.init |= options.auto;
    let listeners = (&*listener, metrics_listener.as_ref());
    let joined = first_layout(&surroundings, (&config, &options), &placement, listeners, tls.as_deref()).await?;
    let is_joining = joined.as_ref().is_some_and(|layout| layout.epoch() != placement.epoch());
    if let Some(layout) = &joined {
        placement.restore(Layout::clone(layout))?;
    }
    let (node, directory) = open(surroundings, config, options, placement)?;
    let node = Node { tls, ..node }.into_shared();
    if let Some(layout) = joined
        && let Err(error) = layout::learn(&*node, &layout).await
    {
        tracing::warn!(%error, "the newest layout is not in force here yet");
    }
    compare_file(&node);
    identity::start(&node, directory);
    node.spawn(remember_peers);
    // With port 0 the system chose them.
    let metrics_address = metrics_listener.as_ref().and_then(|listener| listener.local_addr().ok());
    let address = listener.local_addr().ok();
    let (address, metrics_address) =
        (address.map(tracing::field::display), metrics_address.map(tracing::field::display));
    if let Some(listener) = metrics_listener {
        tokio::spawn(http::run(Arc::clone(&node), listener));
    }
    let peers = Peers::start(&node);
    tokio::spawn(Shards::keep_time(Arc::clone(&node)));
    if is_joining {
        // Clients hear of it at once. It would answer that it reaches nobody.
        let are_up = join_all(peers.iter().map(async |peer| peer.watch().wait_for(|up| *up).await.is_ok()));
        let _some_may_be_down = timeout(CONNECT_WITHIN, are_up).await;
    }
    tokio::spawn(accept::run(Arc::clone(&node), listener));
    node.start_tasks();
    node.spawn(write_back::run);
    let (id, boot) = (node.me(), node.boot.0);
    tracing::info!(node = %id, boot, address, metrics_address, "node is listening");
    Ok(Running::new(node))
}

/// The layout to begin with: of a new data directory, or the one that the member behind `--join` tells.
async fn first_layout(
    Surroundings { network, disk }: &Surroundings,
    (config, options): (&Config, &ServeOptions),
    placement: &Placement,
    (listener, metrics_listener): (&dyn Listener, Option<&TcpListener>),
    tls: Option<&Tls>,
) -> Result<Option<Arc<Layout>>, ServeError> {
    if disk.is_none() && (options.init || options.join.is_some()) {
        // A node that was let in and does not start would be waited for.
        Store::check_directory(&config.node.data_dir, init(options.init)).map_err(Box::new)?;
    }
    let first = placement.layout().founded_at(ProtocolVersion::NEWEST);
    let rules = Options { defect: options.defect, ..Options::default() };
    let bootstrap = Bootstrap { config, first: &first, network: &**network, listener, tls, options: rules };
    let layout = match &options.join {
        seed if options.auto => {
            let waiting = watch::Sender::new("asking the other nodes".to_owned());
            if let Some((listener, address)) = metrics_listener.zip(config.node.metrics_address.as_ref()) {
                http::run_while_waiting(listener, waiting.subscribe()).map_err(cannot_listen(address))?;
            }
            bootstrap.run(seed.as_deref(), &waiting).await?
        }
        Some(member) => return Ok(join(&**network, config, member, options.init).await?),
        None if disk.is_some() => first,
        None if options.init => bootstrap.found().await,
        None => return Ok(None),
    };
    Ok(Some(Arc::new(layout)))
}

/// The layout that the member behind `--join` tells.
async fn join(
    network: &dyn Network,
    config: &Config,
    member: &str,
    is_new: bool,
) -> Result<Option<Arc<Layout>>, JoinError> {
    let node = config.node.id;
    match join::ask(network, config, member, |_| join::joining(config)).await {
        // A member finds the others by what it has stored. If it is none any more, they tell it.
        Err(error) if !is_new => {
            tracing::warn!(%error, "--join has failed: going on with the members that this node knows");
            Ok(None)
        }
        Ok(layout) if is_new && layout.generation(node) != Default::default() => Err(JoinError::Rebuilt { node }),
        joined => joined.map(Some),
    }
}

fn init(is_fresh: bool) -> Init {
    if is_fresh { Init::Fresh } else { Init::Existing }
}

fn cannot_listen(address: &Address) -> impl FnOnce(io::Error) -> ServeError {
    let address = address.clone();
    move |source| ServeError::Listen { address, source }
}

pub(crate) fn open(
    surroundings: Surroundings,
    config: Config,
    options: ServeOptions,
    placement: Placement,
) -> Result<(Node, Directory), ServeError> {
    let Surroundings { network, disk } = surroundings;
    if let Some(bug) = options.defect {
        tracing::error!(%bug, does = bug.summary(), "this node has a planted bug and breaks its promises");
    }
    let members = config.cluster.nodes.len() + NEWCOMERS;
    let shares = Shares::claim(config.node.connections_max, members)?;
    let protocol = Options { defect: options.defect, ..Options::default() };
    let store_options =
        StoreOptions { first_layout: Some(placement.layout()), ..store_options(&config, shares, protocol) };
    let (store, opened) = open_store(&config, disk.as_ref(), init(options.init), &store_options).map_err(Box::new)?;
    if !opened.clean {
        tracing::info!("last stop was not clean: recovered from the log");
    }
    begin_with(&placement, opened.layout, &store)?;
    store.expect_promises(placement.epoch());
    let layout = placement.layout();
    let vouching = IdentityCheck::new(layout.others(config.node.id), opened.standing, protocol);
    let request_memory = bytes(config.node.request_memory);
    let memory = Budget::new(request_memory);
    let stopping = CancellationToken::new();
    let peers = Peers::new(&config.peer, stopping.clone());
    peers.set(config.node.id, layout.members(), &memory);
    let metrics =
        Arc::new(Metrics::new(layout.buckets().values().map(|bucket| bucket.level), store.commit_durations()));
    let (cluster, secret) = (config.cluster.id.as_str(), config.cluster.secret.as_ref().map(Secret::expose));
    let node = Node {
        this: Weak::new(),
        id: config.node.id,
        boot: opened.boot,
        runs: opened.runs,
        epoch_floor: opened.epoch_floor,
        seal: ContextSeal::new(cluster, secret),
        peer_key: secret.map(|secret| PeerKey::new(cluster, secret)),
        clock: Clock::start(options.initial_faults.skew_ms, protocol),
        admission: Arc::new(Semaphore::new(config.node.requests_in_flight_max)),
        walks: Arc::new(Semaphore::new(WALKS_MAX)),
        inspections: Inspections::default(),
        refusals: Seldom::default(),
        tls: None,
        logins: Logins::new(rand::random()).into(),
        hashing: Arc::default(),
        audit: if disk.is_some() { Audit::default() } else { Audit::in_directory(&config.node.data_dir) },
        connections: Connections::new(shares.clients, members, request_memory / 2, Arc::clone(&metrics)),
        memory,
        faults: FaultTable::new(options.initial_faults),
        faults_enabled: options.enable_faults,
        doors: options.doors,
        options: protocol,
        metrics,
        started: Instant::now(),
        vouching,
        shards: Shards::default(),
        ballots: parking_lot::Mutex::new(opened.last.ballots(config.node.id, protocol)),
        tasks: Tasks::new(env::timing(&config, protocol)),
        layout_changed: watch::Sender::default(),
        healing: Healing::default(),
        readiness: parking_lot::Mutex::default(),
        is_leaving: AtomicBool::new(false),
        draining: AtomicBool::new(false),
        stopping,
        background: TaskTracker::new(),
        config,
        placement: placement.above(opened.last.promise_floor(protocol)),
        store,
        network,
        peers,
    };
    Ok((node, opened.standing))
}

/// Goes on by the layout that the process before had learnt last: a newer one must be put in force step by step. A new
/// node keeps the one to begin with, so that the configuration file does not count any more.
fn begin_with(placement: &Placement, learnt: Option<Layout>, store: &Store) -> Result<(), ServeError> {
    match learnt {
        Some(learnt) => placement.restore(learnt)?,
        // Nobody waits: all that is written from now on is durable later than this.
        None => drop(store.keep_layout(&placement.layout())?),
    }
    Ok(())
}

fn open_store(
    config: &Config,
    disk: Option<&MemoryDisk>,
    init: Init,
    options: &StoreOptions,
) -> Result<(Store, Opened), OpenError> {
    if let Some(disk) = disk {
        return Store::open_in_memory(disk, options);
    }
    crate::store::convert(config, init, options)?;
    let expected = Expected { cluster: config.cluster.id.to_string(), node: config.node.id };
    Store::open(&config.node.data_dir, &expected, init, &options.with_reserve(&config.node.data_dir))
}

fn bytes(size: ByteSize) -> usize {
    usize::try_from(size.as_u64()).unwrap_or(usize::MAX)
}

fn store_options(config: &Config, shares: Shares, rules: Options) -> StoreOptions {
    StoreOptions {
        open_files_max: i32::try_from(shares.tables).unwrap_or(i32::MAX),
        block_cache_bytes: bytes(config.store.block_cache),
        memtable_bytes: bytes(config.store.write_buffer),
        pending_writes_max: config.store.commit_queue_max,
        batch_writes_max: config.store.commit_batch_max,
        rules,
        ..StoreOptions::default()
    }
}

/// Keeps on the disk what peers say that they hold.
async fn remember_peers(node: Arc<Node>) {
    loop {
        tokio::time::sleep(REMEMBER_EVERY).await;
        if let Err(error) = node.store.write_peers() {
            tracing::debug!(%error, "what peers hold could not be written down");
        }
    }
}

pub(crate) async fn stop(node: &Arc<Node>) -> Result<(), ServeError> {
    tracing::info!(node = %node.me(), "node is stopping");
    node.is_leaving.store(true, Ordering::Relaxed);
    upgrade::announce_stop(&**node, node.runs.current()).await;
    node.draining.store(true, Ordering::Relaxed);
    node.background.close();
    let requests = async {
        // Every permit back means that every client has its answer.
        let all = u32::try_from(node.config.node.requests_in_flight_max).unwrap_or(u32::MAX);
        drop(node.admission.acquire_many(all).await);
        node.background.wait().await;
        // Or rather that it is on its way through the connection's task.
        tokio::time::sleep(LAST_WORDS).await;
    };
    if tokio::time::timeout(GRACE, requests).await.is_err() {
        tracing::warn!("some requests were still in flight when the node stopped");
    }
    node.stopping.cancel();
    let closing = Arc::clone(node);
    match tokio::task::spawn_blocking(move || closing.store.close()).await {
        Ok(closed) => closed?,
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
    tracing::info!(node = %node.me(), "node has stopped");
    Ok(())
}

impl Node {
    /// All metrics, brought up to date.
    pub(crate) fn render_metrics(&self) -> String {
        let peers = self.peers.all().into_iter().map(|peer| (peer.node, peer.is_up()));
        self.metrics.request_bytes.set(i64::try_from(self.memory.requests.held()).unwrap_or(i64::MAX));
        self.metrics.connection_bytes.set(i64::try_from(self.connections.bytes()).unwrap_or(i64::MAX));
        self.metrics.refresh(&self.store, self.placement.epoch().0, self.tasks.undecided().len(), peers);
        let valid_s = self.tls.as_ref().map(|tls| tls.expires_s().cast_signed() - self.now_s().cast_signed());
        self.metrics.render(&progress::peers(self), &progress::partitions(self), valid_s)
    }
}
