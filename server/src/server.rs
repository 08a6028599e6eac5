//! Starting and stopping a node.
//!
//! **Rules.**
//! - *Upon start*: listen, and [bootstrap](crate::membership::bootstrap) an empty data directory. Open the store (which
//!   counts the boot, synced), connect, and serve once peers accept the data directory.
//! - *Upon stop*: become unready and notify the peers. Then refuse new requests, finish those in flight within a grace
//!   period, and close the store cleanly.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, join_all};
use quorate_anti_entropy::{HandoffOptions, HintLimits};
use quorate_config::{Address, Config, Secret};
use quorate_node::reconfiguration::{healing, layout, upgrade};
use quorate_node::replica::dots::FALLBACK_KEYS_MAX;
use quorate_node::replica::storage;
use quorate_node::{Boot, Settings, Timing};
use quorate_protocol::membership::bootstrap::Calls;
use quorate_protocol::membership::identity::IdentityCheck;
use quorate_protocol::membership::layout::{Layout, MemberRefusal};
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{Defect, Options, ProtocolVersion};
use quorate_ring::PlacementError;
use quorate_rpc::admin::Faults;
use quorate_rpc::kv::Doors;
use quorate_rpc::kv::NotChanged;
use quorate_rpc::net::{Listener, Network, Tcp};
use quorate_rpc::proof::PeerKey;
use quorate_rpc::tls::{FileError, Tls};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::admission::audit::Audit;
use crate::admission::connections::Connections;
use crate::admission::descriptors::{Shares, TooFewFiles};
use crate::admission::login::open_tls;
use crate::clock::{Clock, micros};
use crate::env::TokioEnv;
use crate::membership::bootstrap::Bootstrap;
use crate::membership::join::JoinError;
use crate::membership::layout::{compare_file, founding};
use crate::membership::split_brain::{self, SplitBrain};
use crate::membership::{identity, join};
use crate::metrics::progress::Healing;
use crate::metrics::{Metrics, progress};
use crate::net::faults::FaultTable;
use crate::net::links::Links;
use crate::net::{accept, http};
use crate::node::{Inspections, JOURNAL_MIN, Server};
use crate::recorder::Recorder;
use crate::running::Running;
use crate::seldom::Seldom;
use crate::sizes::{Sizes, cores};
use crate::store::{Expected, Init, MemoryDisk, OpenError, Opened, SharedStore, Store, StoreError, StoreOptions};
use crate::write_back;

/// How often the node stores the positions that its peers report.
const REMEMBER_EVERY: Duration = Duration::from_secs(1);

/// How long a joining node waits for its links before it accepts connections.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// The number of nodes that may join while this node runs, and for which this node keeps connections free.
pub(crate) const NEWCOMERS: usize = 8;

/// Layout changes that a node works on at a time. Further ones wait.
const LAYOUT_CHANGES_MAX: usize = 64;

/// How long requests in flight may take to finish when the node stops.
const GRACE: Duration = Duration::from_secs(5);

/// How long a connection may take to write its last answers when the node stops.
const FLUSH_WITHIN: Duration = Duration::from_millis(10);

/// How long a read of a worst-case cluster waits for the replica that lags. A busy machine must not take that long.
const WORST_CASE_HEDGE: Duration = Duration::from_secs(1);

/// The options for a node that come from the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServeOptions {
    /// Make a new node in an empty data directory.
    pub init: bool,
    /// Whether a node with an empty data directory asks the other nodes if it should join or be rebuilt, and otherwise
    /// waits for `quorate init`.
    pub auto: bool,
    /// Whether such a node founds a cluster without `quorate init`.
    pub founds: bool,
    /// The address of any member of a running cluster that this node should join.
    pub join: Option<String>,
    /// Whether other processes may inject faults into this node.
    pub enable_faults: bool,
    /// Faults in force before the first message. A node that is started again into a partition must not speak across
    /// it.
    pub initial_faults: Faults,
    /// The lag, if the node plays the [worst case](quorate_node::replica::worst_case).
    pub worst_case_lag: Option<Duration>,
    /// The directory for a [recording](quorate_protocol::api::recording) of the requests that the node coordinates.
    pub recording: Option<PathBuf>,
    /// The one rule that the node breaks, so that a checker can show that it would notice. The log and the status say
    /// so.
    pub defect: Option<Defect>,
    /// The addresses of this process's gateways. Clients can ask for them.
    pub doors: Doors,
}

/// The resources that a node runs on: by default this machine's TCP and clock, and the data directory of the node's
/// configuration. Simulations replace these resources.
#[derive(Clone)]
pub struct Surroundings {
    /// The network over which nodes and clients are reached. Metrics over HTTP do not use this network.
    pub network: Arc<dyn Network>,
    /// A disk in memory in place of the data directory. Each writer commits its own writes, so the node needs no
    /// committing thread.
    pub disk: Option<MemoryDisk>,
    /// The time since 1970, for a wall clock that follows the runtime's from then on.
    pub since_epoch: Option<Duration>,
}

impl Default for Surroundings {
    fn default() -> Self {
        Self { network: Arc::new(Tcp), disk: None, since_epoch: None }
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
    /// The cluster that the node tried to join did not admit the node.
    #[error("cannot join")]
    Join(#[from] JoinError),
    /// An address cannot be listened on.
    #[error("cannot listen on {address}; is another process using it?")]
    Listen {
        /// The address.
        address: Address,
        /// The operating system's error.
        source: io::Error,
    },
    /// The node's certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] FileError),
    /// The process may open too few files to serve.
    #[error(transparent)]
    Files(#[from] TooFewFiles),
    /// The file for the recording cannot be made.
    #[error("cannot record requests")]
    Record(#[source] io::Error),
    /// The store failed while the node started or stopped.
    #[error("the store failed")]
    Store(#[from] StoreError),
}

/// Starts a node. It runs until [`Running::stop`].
///
/// # Errors
/// [`ServeError`] when the node cannot start; nothing was served then.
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
    let founding = founding(&config)?;
    let (address, network) = (&config.node.listen, &surroundings.network);
    let listener = network.listen(&address.to_string()).await.map_err(cannot_listen(address))?;
    let metrics_listener = match &config.node.metrics_address {
        Some(address) => Some(TcpListener::bind(address.to_string()).await.map_err(cannot_listen(address))?),
        None => None,
    };
    options.auto = options.auto && Store::is_empty(&config.node.data_dir).map_err(Box::new)?;
    options.init |= options.auto;
    let listeners = (&*listener, metrics_listener.as_ref());
    let joined = first_layout(&surroundings, (&config, &options), &founding, listeners, tls.as_deref()).await?;
    let is_joining = joined.as_ref().is_some_and(|layout| layout.epoch() != founding.epoch());
    let first = joined.clone().unwrap_or_else(|| Arc::new(founding));
    let server = Server { tls, ..open(surroundings, config, options, first)? }.into_shared();
    if let Some(layout) = joined
        && let Err(error) = layout::learn(&server.node, &layout).await
    {
        tracing::warn!(%error, "the newest layout is not in force here yet");
    }
    compare_file(&server);
    server.spawn(identity::wait);
    server.spawn(remember_peers);
    // With port 0 the system chose the ports.
    let metrics_address = metrics_listener.as_ref().and_then(|listener| listener.local_addr().ok());
    let address = listener.local_addr().ok();
    let (address, metrics_address) =
        (address.map(tracing::field::display), metrics_address.map(tracing::field::display));
    if let Some(listener) = metrics_listener {
        tokio::spawn(http::run(Arc::clone(&server), listener));
    }
    Links::start(&server);
    if is_joining {
        // Clients learn of this node at once. Without links it would fail their requests.
        let links = server.links.all();
        let are_up = join_all(links.iter().map(async |link| link.watch().wait_for(|up| *up).await.is_ok()));
        let _some_may_be_down = timeout(CONNECT_WITHIN, are_up).await;
    }
    tokio::spawn(accept::run(Arc::clone(&server), listener));
    server.start_tasks();
    server.spawn(write_back::run);
    let (id, boot) = (server.node.me(), server.boot.0);
    tracing::info!(node = %id, boot, address, metrics_address, "node is listening");
    Ok(Running::new(server))
}

/// The first layout: that of a new data directory, or that of the member behind `--join`.
async fn first_layout(
    Surroundings { network, disk, .. }: &Surroundings,
    (config, options): (&Config, &ServeOptions),
    founding: &Layout,
    (listener, metrics_listener): (&dyn Listener, Option<&TcpListener>),
    tls: Option<&Tls>,
) -> Result<Option<Arc<Layout>>, ServeError> {
    if disk.is_none() && (options.init || options.join.is_some()) {
        // Check first: the cluster would wait for an admitted node that cannot start.
        Store::check_directory(&config.node.data_dir, init(options.init)).map_err(Box::new)?;
    }
    let first = founding.founded_at(ProtocolVersion::NEWEST).founded_in(config.regions.clone());
    let first = first.wanting(config.wanted_copies.clone());
    let rules = Options { defect: options.defect, ..Options::default() };
    let bootstrap = Bootstrap {
        config,
        first: &first,
        network: &**network,
        listener,
        tls,
        options: rules,
        calls: Calls { is_told: options.founds, ..Calls::default() }.into(),
    };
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

/// Gets the layout from the member behind `--join`.
async fn join(
    network: &dyn Network,
    config: &Config,
    member: &str,
    is_new: bool,
) -> Result<Option<Arc<Layout>>, JoinError> {
    let node = config.node.id;
    let request = |known: &Layout| {
        // An id that was readmitted belongs to a directory that only `--auto` makes.
        let was_member = !known.members().contains_key(&node) && known.generation(node) != Default::default();
        let refusal = NotChanged::Refused(MemberRefusal::WasMember { node }.into());
        if was_member { Err(refusal.into()) } else { Ok(join::joining(config)) }
    };
    match join::ask(network, config, member, request).await {
        // A member finds its peers in its stored layout. If it was removed, they refuse it.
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
    first: Arc<Layout>,
) -> Result<Server, ServeError> {
    let Surroundings { network, disk, since_epoch } = surroundings;
    if let Some(bug) = options.defect {
        tracing::error!(%bug, does = bug.summary(), "this node has a planted bug and breaks its promises");
    }
    let members = config.cluster.nodes.len() + NEWCOMERS;
    let sizes = Sizes::of(&config);
    let shares = Shares::claim(sizes.open_files, sizes.clients, members)?;
    let protocol = Options { defect: options.defect, ..Options::default() };
    let store_options =
        StoreOptions { first_layout: Some(Arc::clone(&first)), ..store_options(&config, sizes, shares, protocol) };
    let (store, opened) = open_store(&config, disk.as_ref(), init(options.init), &store_options).map_err(Box::new)?;
    if !opened.clean {
        tracing::info!("last stop was not clean: recovered from the log");
    }
    if opened.layout.is_none() {
        // From now on the stored layout counts, and not the configuration file. No need to wait: later writes become
        // durable after this one.
        drop(store.keep_layout(&first)?);
    }
    // A newer layout than the stored one must be applied step by step.
    let (layout, store) = (opened.layout.map_or(first, Arc::new), SharedStore(Arc::new(store)));
    let metrics =
        Arc::new(Metrics::new(layout.buckets().values().map(|bucket| bucket.level), store.commit_durations()));
    let identity = IdentityCheck::new(layout.active_others(config.node.id), opened.standing, protocol);
    let (epoch_floor, storage) = (opened.epoch_floor, opened.storage);
    let boot = Boot {
        layout,
        last: &opened.last,
        epoch_floor,
        storage,
        secret: rand::random(),
        identity,
        began: Default::default(),
        users_age: store.users_age(),
    };
    let (clock, links) = (Clock::start(options.initial_faults.skew_ms, since_epoch), Arc::default());
    let recorder = options.recording.as_deref().map(Recorder::create).transpose().map_err(ServeError::Record)?;
    let env = TokioEnv::new(config.node.id, clock, Arc::clone(&links), Arc::clone(&metrics), recorder);
    let node = quorate_node::Node::new(env, store.clone(), for_tests(settings(&config, protocol), &options), boot)?;
    node.expect_promises();
    Ok(Server {
        node,
        directory: opened.standing,
        boot: opened.boot,
        runs: opened.runs,
        peer_key: config.cluster.secret.as_ref().map(|it| PeerKey::new(config.cluster.id.as_str(), it.expose())),
        inspections: Inspections::default(),
        refusals: Seldom::default(),
        split_brain: SplitBrain::default(),
        tls: None,
        layout_changes: Arc::new(Semaphore::new(LAYOUT_CHANGES_MAX)),
        hashing: Arc::default(),
        reloaded: None.into(),
        audit: if disk.is_some() { Audit::default() } else { Audit::in_directory(&config.node.data_dir) },
        connections: Connections::new(shares.clients, members, sizes.requests / 2, Arc::clone(&metrics)),
        faults: FaultTable::new(options.initial_faults),
        traps: Default::default(),
        shares,
        faults_enabled: options.enable_faults,
        command_runner: Default::default(),
        doors: options.doors,
        metrics,
        started: Instant::now(),
        started_s: SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs()),
        layout_changed: watch::Sender::default(),
        healing: Healing::default(),
        is_leaving: AtomicBool::new(false),
        stopping: CancellationToken::new(),
        config,
        store: store.0,
        network,
        links,
    })
}

/// Converts the configuration into the node's settings.
pub(crate) fn settings(config: &Config, options: Options) -> Settings {
    Settings {
        id: config.node.id,
        binary: ProtocolVersion::NEWEST,
        options,
        timing: timing(config, options),
        seal: ContextSeal::new(config.cluster.id.as_str(), config.cluster.secret.as_ref().map(Secret::expose)),
        trust_period: config.tls.directory.is_some().then(|| micros(config.tls.trust_users_for)),
        requests_max: config.node.requests_in_flight_max,
        request_memory: Sizes::of(config).requests,
        hint_limits: HintLimits {
            count_max: config.hints.per_peer_max as u64,
            bytes_max: config.hints.per_peer_bytes_max.as_u64(),
        },
        read_repair_chance: config.coordination.background_repair_chance,
        fallback_keys_max: FALLBACK_KEYS_MAX,
        // Few enough shards to check them all for timers.
        shards: 64,
        worst_case_lag: None,
        records: false,
        overrides: None,
    }
}

/// Adds the settings that only the nodes of test clusters have.
fn for_tests(mut settings: Settings, options: &ServeOptions) -> Settings {
    settings.records = options.recording.is_some();
    settings.worst_case_lag = options.worst_case_lag.map(micros);
    if let Some(lag) = settings.worst_case_lag {
        // A read that asks further replicas may be answered by one that has the write.
        settings.read_repair_chance = 0.0;
        settings.timing.hedge_after = settings.timing.hedge_after.max(micros(WORST_CASE_HEDGE));
        // A node keeps no hint for itself, and no hint carries a Paxos state.
        settings.timing.compare_every = settings.timing.compare_every.min(lag);
    }
    settings
}

/// How often the tasks of a node with this configuration work.
fn timing(config: &Config, options: Options) -> Timing {
    Timing {
        compare_every: micros(config.peer.compare_every),
        step_every: 250_000,
        end_registers_after: micros(config.peer.compare_every),
        answer_within: 10_000_000,
        agree_within: 5_000_000,
        note_within: micros(config.peer.connect_timeout),
        hedge_after: micros(config.coordination.hedge_after),
        stall_after: Some(micros(config.coordination.hedge_after) / 2),
        deadline_max: micros(config.coordination.deadline_max),
        hint_after: micros(config.coordination.hint_after),
        // Messages are lost with their connection only, which the node notices. This is for any other loss.
        resend_after: 250_000,
        heartbeat_every: micros(config.peer.heartbeat_interval),
        heartbeat_timeout: micros(config.peer.heartbeat_timeout),
        copy_for: 2_500_000,
        few_peers: 5,
        purged_parts_max: 256,
        handoff: HandoffOptions {
            batch_max: config.hints.replay_batch,
            backoff_micros_min: micros(config.hints.replay_backoff_min),
            backoff_micros_max: micros(config.hints.replay_backoff_max),
            age_ms_max: micros(config.hints.age_max) / 1_000,
            options,
        },
    }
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
    crate::store::migrate(config, init, options)?;
    let expected = Expected { cluster: config.cluster.id.to_string(), node: config.node.id };
    Store::open(&config.node.data_dir, &expected, init, &options.with_reserve(&config.node.data_dir))
}

fn store_options(config: &Config, sizes: Sizes, shares: Shares, rules: Options) -> StoreOptions {
    let Sizes { memory, requests, block_cache, write_buffer, .. } = sizes;
    tracing::info!(memory, requests, block_cache, write_buffer, open_files = shares.tables, "memory budget");
    StoreOptions {
        open_files_max: i32::try_from(shares.tables).unwrap_or(i32::MAX),
        block_cache_bytes: block_cache,
        memtable_bytes: write_buffer,
        table_bytes: sizes.table_file as u64,
        compactions_max: sizes.compactions as u64,
        cores: cores(config),
        pending_bytes_max: sizes.commit_queue,
        pending_writes_max: config.store.commit_queue_max,
        batch_writes_max: config.store.commit_batch_max,
        compact_after: Duration::from_mins(1),
        rules,
        ..StoreOptions::default()
    }
}

/// Stores the positions that peers report.
async fn remember_peers(server: Arc<Server>) {
    loop {
        tokio::time::sleep(REMEMBER_EVERY).await;
        if let Err(error) = server.store.write_peers() {
            tracing::debug!(%error, "what peers hold could not be written down");
        }
    }
}

pub(crate) async fn stop(server: &Arc<Server>) -> Result<(), ServeError> {
    tracing::info!(node = %server.node.me(), "node is stopping");
    server.is_leaving.store(true, Ordering::Relaxed);
    upgrade::announce_stop(&server.node, server.runs.current()).await;
    server.node.in_flight.close();
    server.node.env.background.close();
    let requests = async {
        // Once all permits are back, every request has its answer.
        while server.node.in_flight.count() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        server.node.env.background.wait().await;
        // The connections' tasks may still be writing those answers.
        tokio::time::sleep(FLUSH_WITHIN).await;
    };
    if tokio::time::timeout(GRACE, requests).await.is_err() {
        tracing::warn!("some requests were still in flight when the node stopped");
    }
    server.node.env.tracer.flush().await;
    server.stopping.cancel();
    let _the_journal_has_it_all = timeout(GRACE, storage::checkpoint(&server.node, JOURNAL_MIN)).await;
    let closing = Arc::clone(server);
    match tokio::task::spawn_blocking(move || closing.store.close()).await {
        Ok(closed) => closed?,
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
    tracing::info!(node = %server.node.me(), "node has stopped");
    Ok(())
}

impl Server {
    /// Brings all metrics up to date, and renders them.
    pub(crate) fn render_metrics(&self) -> String {
        let peers = self.links.all().into_iter().map(|link| (link.member.id, link.is_up()));
        self.metrics.in_flight.set(i64::try_from(self.node.in_flight.count()).unwrap_or(i64::MAX));
        self.metrics.watches.set(i64::try_from(self.node.storage.watchers.waiting()).unwrap_or(i64::MAX));
        self.metrics.request_bytes.set(i64::try_from(self.node.memory.requests.held()).unwrap_or(i64::MAX));
        self.metrics.connection_bytes.set(i64::try_from(self.connections.bytes()).unwrap_or(i64::MAX));
        self.metrics.refresh(&self.store, self.node.layout().epoch().0, self.node.undecided().len(), peers);
        let valid_s = self.tls.as_ref().map(|tls| tls.expires_s().cast_signed() - self.now_s().cast_signed());
        crate::metrics::safety::render(self.node.safety(), &healing::obstacles(&self.node))
            + &crate::metrics::process::render(self.started_s)
            + &crate::metrics::lag::render(self)
            + &crate::metrics::feed::render(self)
            + &self.metrics.monitor.render(&self.node.layout(), self.node.env.monitor.by_bucket.load(Ordering::Relaxed))
            + &self.metrics.staleness.render(&self.node.layout())
            + &split_brain::render(self)
            + &self.metrics.render(&progress::peers(self), &progress::partitions(self), valid_s)
    }
}
