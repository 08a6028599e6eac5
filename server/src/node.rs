//! The server: a [`Node`](quorate_node::Node), and the connections, files and metrics around it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_config::Config;
use quorate_node::admission::quota;
use quorate_node::coordinator;
use quorate_node::membership::lag;
use quorate_node::reconfiguration::layout;
use quorate_node::repair::{hints, paxos, scrub, sync};
use quorate_node::replica::change_log::retention;
use quorate_node::replica::{disk_latency, storage, traces};
use quorate_node::snapshot::participant;
use quorate_node::transaction::recovery;
use quorate_protocol::api::failure::Reason;
use quorate_protocol::membership::identity::Directory;
use quorate_protocol::membership::incarnation::Incarnations;
use quorate_protocol::quorum::level::InvalidLevel;
use quorate_protocol::{Access, BootId, BucketProperties, Level};
use quorate_rpc::kv::Doors;
use quorate_rpc::net::Network;
use quorate_rpc::proof::PeerKey;
use quorate_rpc::tls::Tls;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::admission::audit::Audit;
use crate::admission::connections::Connections;
use crate::admission::descriptors::Shares;
use crate::env::TokioEnv;
use crate::membership::split_brain::SplitBrain;
use crate::metrics::Metrics;
use crate::metrics::progress::Healing;
use crate::net::faults::FaultTable;
use crate::net::links::Links;
use crate::net::traps::Traps;
use crate::seldom::Seldom;
use crate::store::Store;

/// Changes in the Merkle journal that are not worth a checkpoint: some hundred kilobytes.
pub(crate) const JOURNAL_MIN: u64 = 16_384;

/// The state that the tasks of one process share.
pub(crate) struct Server {
    /// The node, which holds all protocol state.
    pub(crate) node: quorate_node::Node<TokioEnv>,
    /// Whether the data directory was new, known or moved at the start.
    pub(crate) directory: Directory,
    pub(crate) config: Config,
    /// The number of times that the node was started.
    pub(crate) boot: BootId,
    /// All incarnations on the node's data directory, the current one last.
    pub(crate) runs: Incarnations,
    pub(crate) store: Arc<Store>,
    /// How nodes prove to each other who they are, if the cluster has a secret.
    pub(crate) peer_key: Option<PeerKey>,
    /// Opens connections to other nodes.
    pub(crate) network: Arc<dyn Network>,
    /// The node's certificates, if it has any. `network` then has them too.
    pub(crate) tls: Option<Arc<Tls>>,
    /// Limits the layout changes in progress, which outlive their callers.
    pub(crate) layout_changes: Arc<Semaphore>,
    /// Held while a password is hashed.
    pub(crate) hashing: Arc<Mutex<()>>,
    pub(crate) audit: Audit,
    /// The settings that the last reload has read, as TOML.
    pub(crate) reloaded: parking_lot::Mutex<Option<String>>,
    /// The addresses of this node's gateways.
    pub(crate) doors: Doors,
    pub(crate) links: Arc<Links>,
    pub(crate) faults: FaultTable,
    pub(crate) traps: Traps,
    /// The open files that the node claimed at its start.
    pub(crate) shares: Shares,
    pub(crate) faults_enabled: bool,
    pub(crate) command_runner: std::sync::OnceLock<std::sync::Weak<dyn crate::CommandRunner>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) started: Instant,
    /// When the node started, in seconds since 1970.
    pub(crate) started_s: u64,
    /// Serialises requests for the status and the metrics.
    pub(crate) inspections: Inspections,
    /// Limits the rate of log lines about refused callers.
    pub(crate) refusals: Seldom,
    pub(crate) split_brain: SplitBrain,
    /// Incoming connections.
    pub(crate) connections: Arc<Connections>,
    /// Signals each newer layout, once that layout is in force.
    pub(crate) layout_changed: watch::Sender<()>,
    /// The progress of repair and rebalancing.
    pub(crate) healing: Healing,
    /// Set when the node is about to stop: it is not ready any more, and tells its peers.
    pub(crate) is_leaving: AtomicBool,
    /// Cancelled when the node stops.
    pub(crate) stopping: CancellationToken,
}

/// Inspecting the whole node is expensive, so inspections run one at a time. Clients have a lock of their own, so they
/// cannot delay an operator or a scraper.
#[derive(Debug, Default)]
pub(crate) struct Inspections {
    by_clients: Arc<Mutex<()>>,
    by_operators: Arc<Mutex<()>>,
}

impl Server {
    /// Starts the tasks that run as long as the node does. The tasks for one peer start with that peer's connection.
    pub(crate) fn start_tasks(self: &Arc<Self>) {
        self.spawn(|server| async move { sync::run(&server.node).await });
        self.spawn(|server| async move { quota::run(&server.node).await });
        self.spawn(|server| async move { paxos::run(&server.node).await });
        self.spawn(|server| async move { recovery::run(&server.node).await });
        self.spawn(|server| async move { participant::run(&server.node).await });
        self.spawn(|server| async move { hints::keep_readdressing(&server.node).await });
        self.spawn(|server| async move { layout::run(&server.node).await });
        self.spawn(|server| async move { layout::keep_dropping(&server.node).await });
        self.spawn(|server| async move { scrub::run(&server.node, server.store.scrub_cursor()).await });
        self.spawn(|server| async move { storage::keep_checkpointing(&server.node, JOURNAL_MIN).await });
        self.spawn(|server| async move { disk_latency::run(&server.node).await });
        self.spawn(|server| async move { traces::run(&server.node).await });
        self.spawn(|server| async move { retention::run(&server.node).await });
        self.spawn(|server| async move { sync::poll::schedule::run(&server.node).await });
        self.spawn(|server| async move { server.keep_monitoring().await });
        self.spawn(|server| async move { quorate_node::membership::impairment::run(&server.node).await });
        self.spawn(|server| async move { lag::run(&server.node).await });
        self.spawn(|server| async move { scrub::repair_damage(&server.node).await });
    }

    /// Runs a task until the node stops.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F) {
        // Boxed, so that tokio's task is compiled once and not for each `F`.
        let task: futures::future::BoxFuture<'static, ()> = Box::pin(task(Arc::clone(self)));
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(task));
    }

    /// Makes the server ready to run, and starts the coordinator's timers.
    pub(crate) fn into_shared(self) -> Arc<Self> {
        let server = Arc::new(self);
        server.node.env.attach(&server);
        server.node.env.monitor.configure(&server.config.monitor);
        server.node.env.tracer.configure(&server.config.trace, &server);
        Links::set(&server, &server.node.peers.all());
        server.spawn(|server| async move { coordinator::run_timers(&server.node).await });
        server.spawn(|server| async move { coordinator::run_deferred(&server.node).await });
        server.spawn(|server| async move { quorate_node::repair::pages::run(&server.node).await });
        server.spawn(|server| async move { coordinator::relay::run(&server.node).await });
        server
    }

    /// Runs `work` to its end, even if the caller stops waiting. Returns `None` if the work panics or the runtime shuts
    /// down.
    pub(crate) async fn detach<F>(self: &Arc<Self>, work: impl FnOnce(Arc<Self>) -> F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        tokio::spawn(work(Arc::clone(self))).await.ok()
    }

    /// Returns why this node should get no requests, or no requests at `level`. Returns `None` if the node is ready.
    pub(crate) fn why_not_ready(&self, level: Option<Level>) -> Option<String> {
        if self.is_leaving.load(Ordering::Relaxed) {
            return Some("stopping".to_owned());
        }
        let is_served = level.is_some_and(|it| !it.is_strict()) && self.node.identity.is_provisional();
        if let Some(refusal) = self.node.identity.refusal().filter(|_| !is_served) {
            return Some(format!("this node {refusal}"));
        }
        if !self.store.is_writable() {
            return Some("the store takes no writes".to_owned());
        }
        // An only copy is never replaced, and concerns just its bucket.
        let has_others = |group| self.node.layout().get(group).is_some_and(|placed| placed.homes.len() > 1);
        if quorate_node::repair::sync::unreadable(&self.node).into_iter().any(has_others) {
            return Some("this node has damaged files: see `quorate status`".to_owned());
        }
        if self.node.refuses_users() {
            return Some(Reason::USERS_EXPIRED.to_string());
        }
        // Being ready alone must not count once peers are back.
        (!is_served).then(|| self.node.check_ready().err())?.map(|why| why.to_string())
    }

    /// Returns why this node cannot serve every key of a bucket at a level, or `None` if it can.
    pub(crate) fn why_not_at(&self, bucket: &BucketProperties, level: Level) -> Result<Option<String>, InvalidLevel> {
        if level == Level::Any {
            return Ok(None);
        }
        for access in [Access::Read, Access::Write] {
            level.needed(access, bucket.replicas)?;
        }
        let (available, all) = (self.node.available(bucket, level), self.node.layout().partitions().count());
        let why = || format!("at {level}, {available} of {all} partitions have enough replicas in reach");
        Ok((available < all.into()).then(why))
    }

    /// Runs `read` on a thread that may block, after earlier inspections by the same kind of caller.
    ///
    /// # Panics
    /// If `read` panics.
    pub(crate) async fn inspect<T: Send + 'static>(
        self: &Arc<Self>,
        is_operators: bool,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let Inspections { by_clients, by_operators } = &self.inspections;
        let guard = Arc::clone(if is_operators { by_operators } else { by_clients }).lock_owned().await;
        let server = Arc::clone(self);
        let read = move || {
            // Held until the work ends, even if the caller has left.
            let _guard = guard;
            read(&server)
        };
        match tokio::task::spawn_blocking(read).await {
            Ok(seen) => seen,
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
}
