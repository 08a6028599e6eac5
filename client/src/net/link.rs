//! Links: one connection per node, opened on first use, shared by all operations, and reopened when it breaks.
//!
//! **Rules.**
//! - *Upon an operation without a connection*: connect, once for all operations that wait; within the connect time-out.
//! - *Upon a failed connect, a broken connection, or silence*: suspect the node. Operations then prefer other nodes.
//!   One that still comes here uses the connection if it is open, and otherwise fails at once.
//! - *Upon a renewed certificate*: make a new connection for further operations. Those at work end on the old one.
//! - *While the node is suspected*: a task probes it, with backoff, until it answers or the client is dropped.
//! - *While long polls wait*: send heartbeats. One that gets no answer ends the polls, and the connection.
//! - *Upon an eventual write*: say by when it must begin, by the node's clock. The client samples that clock when it
//!   connects, before a write that would lose much of its time to an old sample, and after a write that came too late.
//!
//! **Invariants.** The client uses a connection only after the handshake has shown the expected node and cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwapOption;
use futures::future::BoxFuture;
use quorate_protocol::api::failure::Micros;
use quorate_protocol::client::hedging::Verdict;
use quorate_protocol::membership::layout::Regions;
use quorate_protocol::membership::remote_clock::RemoteClock;
use quorate_protocol::{ProtocolVersion, Tick};
use quorate_ring::NodeId;
use quorate_rpc::hello::{self, DialError, Hello, HelloError, HelloRefusal, Welcome, Welcomed};
use quorate_rpc::kv::{IN_FLIGHT_MAX, KeyValueClient, Topology};
use quorate_rpc::tls_trouble::TlsTrouble;
use quorate_rpc::transport;
use tarpc::client::{Config, RpcError};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::net::calls::Calls;
use crate::net::health::Health;
use crate::net::topology::LinkSettings;
use crate::operation::clock::{Clock, micros};

/// The maximum number of requests that wait to be written to one connection, beside the [`IN_FLIGHT_MAX`] in flight.
/// Further operations wait, until their deadline at most.
const WAITING_MAX: usize = 4096;

/// How much longer tarpc waits than the operation does; the operation's own deadline decides, this only tidies up.
const CALL_SLACK: Duration = Duration::from_millis(500);

const HEARTBEAT_EVERY: Duration = Duration::from_secs(2);
const HEARTBEAT_WITHIN: Duration = Duration::from_secs(3);

const PROBE_WAIT_MIN: Duration = Duration::from_millis(10);
const PROBE_WAIT_MAX: Duration = Duration::from_millis(500);

/// Why there is no connection to a node. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    /// The address does not resolve, or nothing accepts connections there.
    #[error("cannot connect: {}", IoErrorText(source))]
    Unreachable {
        /// The error that the operating system reported.
        source: io::Error,
    },
    /// The node did not accept, or did not introduce itself, in time.
    #[error("no answer to the connection within {}", Micros(micros(*after)))]
    TimedOut {
        /// How long the client waited.
        after: Duration,
    },
    /// The handshake failed, or the node refused.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// The address belongs to another cluster.
    #[error("it belongs to cluster {found:?}, not {expected:?}")]
    OtherCluster {
        /// The cluster that the client expected.
        expected: String,
        /// The cluster to which the node belongs.
        found: String,
    },
    /// Another node answers at the address.
    #[error("{found} answers at its address")]
    OtherNode {
        /// The node that answered at the address.
        found: NodeId,
    },
    /// The connection is open, but nothing comes back.
    #[error("connected but silent")]
    Silent,
    /// The connection broke a moment ago and is being made again.
    #[error("its connection broke")]
    Broken,
}

/// Displays an I/O error without the system's error number.
struct IoErrorText<'a>(&'a io::Error);

impl fmt::Display for IoErrorText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.get_ref() {
            Some(cause) => write!(f, "{cause}"),
            None => write!(f, "{}", self.0.kind()),
        }
    }
}

impl From<io::Error> for LinkError {
    fn from(source: io::Error) -> Self {
        TlsTrouble::of(&source).map_or(Self::Unreachable { source }, |trouble| HelloError::Tls(trouble).into())
    }
}

impl LinkError {
    /// Whether the node is there, and the two sides do not accept each other.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Hello(HelloError::Tls(_) | HelloError::Refused(HelloRefusal::Login(_))))
    }
}

/// A connection over which calls can be made.
#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) calls: KeyValueClient<Calls>,
    /// Bypasses the generated client, so that frequent calls need half the memory.
    pub(crate) direct: Calls,
    /// No call of a later version may be made.
    pub(crate) version: ProtocolVersion,
    open: Arc<AtomicBool>,
    local_clock: Clock,
    /// A lower bound on the node's clock.
    remote_clock: parking_lot::Mutex<RemoteClock>,
    /// Held while a task samples the node's clock.
    sampling: Mutex<()>,
    /// Whether a write arrived too late. The remote clock bound may be too loose: it lags by the time that the welcome
    /// took to arrive.
    came_late: AtomicBool,
    /// Tells the long polls of a heartbeat without an answer.
    silence: OnceLock<watch::Sender<()>>,
}

impl Channel {
    /// Connects and runs the handshake. If `cluster` is given, the node must belong to it.
    ///
    /// The future is boxed: otherwise each crate that awaits a request would compile the whole transport again.
    pub(crate) fn open<'a>(
        address: &'a str,
        cluster: Option<&'a str>,
        settings: &'a LinkSettings,
    ) -> BoxFuture<'a, Result<(Self, Welcome), LinkError>> {
        Box::pin(Self::connect(address, cluster, settings))
    }

    async fn connect(
        address: &str,
        cluster: Option<&str>,
        settings: &LinkSettings,
    ) -> Result<(Self, Welcome), LinkError> {
        let (network, within) = (&*settings.network, settings.time_for(settings.connect_timeout));
        let hello = Hello { login: settings.login.clone(), ..Hello::of_client(cluster, settings.class) };
        let Welcomed { stream, welcome, version } = match hello::connect(network, address, &hello, within).await {
            Err(DialError::TimedOut) => return Err(LinkError::TimedOut { after: within }),
            Ok(welcomed) => welcomed,
            Err(DialError::Connect(error)) => return Err(error.into()),
            Err(DialError::Hello(error)) => return Err(error.into()),
        };
        let Welcome { cluster: found, node, tick, .. } = welcome.clone();
        if let Some(expected) = cluster.filter(|expected| *expected != found) {
            return Err(LinkError::OtherCluster { expected: expected.to_owned(), found });
        }
        let mut config = Config::default();
        config.max_in_flight_requests = IN_FLIGHT_MAX;
        config.pending_request_buffer = WAITING_MAX;
        let started = tarpc::client::new(config, transport::framed(stream));
        let channel = Self { version, ..Self::new(Calls::Remote(started.client), tick, settings.clock) };
        let closes = ClosesOnDrop(Arc::clone(&channel.open));
        let (dispatch, network) = (started.dispatch, Arc::clone(&settings.network));
        tokio::spawn(async move {
            let retires = async {
                network.renewed().await;
                drop(closes);
                std::future::pending().await
            };
            match tokio::select! { biased; ended = dispatch => ended, never = retires => never } {
                Ok(()) => debug!(%node, "connection closed"),
                Err(error) => debug!(%node, %error, "connection broke"),
            }
        });
        Ok((channel, welcome))
    }

    /// A channel to a node whose clock has just shown `tick`.
    fn new(calls: Calls, tick: u64, local_clock: Clock) -> Self {
        Self {
            calls: calls.clone().into(),
            direct: calls,
            version: ProtocolVersion::NEWEST,
            open: Arc::new(AtomicBool::new(true)),
            local_clock,
            remote_clock: parking_lot::Mutex::new(RemoteClock::new(Tick(tick), local_clock.now())),
            sampling: Mutex::default(),
            came_late: AtomicBool::new(false),
            silence: OnceLock::new(),
        }
    }

    /// Asks the node for all that routing needs.
    pub(crate) async fn topology(&self, within: Duration) -> Result<(Topology, Regions), RpcError> {
        let regions = self.calls.regions(call_context(within));
        tokio::try_join!(self.calls.topology(call_context(within)), regions)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    /// A lower bound on the node's clock at `at`. Samples that clock first if the bound is too loose.
    pub(crate) async fn tick_at(&self, at: Tick, left: Duration) -> Result<u64, RpcError> {
        if self.must_sample(at) {
            let _guard = self.sampling.lock().await;
            if self.must_sample(at) {
                let tick = Box::pin(self.calls.tick(call_context(left))).await?;
                self.remote_clock.lock().hear(Tick(tick), self.local_clock.now());
                self.came_late.store(false, Ordering::Relaxed);
            }
        }
        Ok(self.remote_clock.lock().at_least(at).0)
    }

    /// Records that the node refused a write because the write arrived too late.
    pub(crate) fn came_late(&self) {
        self.came_late.store(true, Ordering::Relaxed);
    }

    fn must_sample(&self, at: Tick) -> bool {
        self.came_late.load(Ordering::Relaxed) || self.remote_clock.lock().is_too_old_for(at, self.local_clock.now())
    }
}

/// Marks a connection closed when its task ends, also if the runtime shuts down.
struct ClosesOnDrop(Arc<AtomicBool>);

impl Drop for ClosesOnDrop {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// The tarpc context of a call that may take `left`.
pub(crate) fn call_context(left: Duration) -> tarpc::context::Context {
    let mut context = tarpc::context::current();
    context.deadline = std::time::Instant::now() + left + CALL_SLACK;
    context
}

/// The client's link to one node: the node's address, connection and health.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) health: Health,
    cluster: String,
    settings: LinkSettings,
    channel: ArcSwapOption<Channel>,
    connecting: Mutex<()>,
    last_error: ArcSwapOption<LinkError>,
    probing: AtomicBool,
    /// Held while a probe for hedging is under way.
    pinging: Arc<Mutex<()>>,
}

impl Link {
    pub(crate) fn new(node: NodeId, address: String, cluster: String, settings: LinkSettings) -> Self {
        let local = settings.local.as_ref().filter(|local| local.id() == node);
        let channel = local.map(|local| Channel::new(Calls::Local(Arc::clone(local)), local.tick(), settings.clock));
        Self {
            node,
            address,
            health: Health::default(),
            cluster,
            settings,
            channel: ArcSwapOption::from_pointee(channel),
            connecting: Mutex::new(()),
            last_error: ArcSwapOption::empty(),
            probing: AtomicBool::new(false),
            pinging: Arc::default(),
        }
    }

    /// Takes over a connection that has already been made to this node.
    pub(crate) fn adopt(&self, channel: Channel) {
        self.channel.store(Some(Arc::new(channel)));
    }

    /// The connection if there is one.
    pub(crate) fn live(&self) -> Option<Arc<Channel>> {
        self.channel.load_full().filter(|channel| channel.is_open())
    }

    /// The connection, made if need be; fails at once while the node is suspected and there is none.
    pub(crate) async fn channel(self: &Arc<Self>) -> Result<Arc<Channel>, Arc<LinkError>> {
        if let Some(known) = self.known() {
            return known;
        }
        let _guard = self.connecting.lock().await;
        if let Some(known) = self.known() {
            return known;
        }
        let made = self.make().await;
        if let Err(error) = &made {
            self.suspect(Arc::clone(error));
        }
        made
    }

    /// The open connection, or else the last error of a suspected node.
    fn known(&self) -> Option<Result<Arc<Channel>, Arc<LinkError>>> {
        if let Some(channel) = self.live() {
            return Some(Ok(channel));
        }
        let error = || self.last_error.load_full().unwrap_or_else(|| Arc::new(LinkError::Broken));
        self.health.is_suspected().then(|| Err(error()))
    }

    /// The connection, made if need be, suspected or not.
    pub(crate) async fn channel_now(&self) -> Result<Arc<Channel>, Arc<LinkError>> {
        let _guard = self.connecting.lock().await;
        match self.live() {
            Some(channel) => Ok(channel),
            None => self.make().await,
        }
    }

    async fn make(&self) -> Result<Arc<Channel>, Arc<LinkError>> {
        let (channel, Welcome { node: found, .. }) =
            Channel::open(&self.address, Some(&self.cluster), &self.settings).await?;
        if found != self.node {
            return Err(Arc::new(LinkError::OtherNode { found }));
        }
        let channel = Arc::new(channel);
        self.channel.store(Some(Arc::clone(&channel)));
        Ok(channel)
    }

    /// Marks the node as suspected, and probes it until it answers.
    pub(crate) fn suspect(self: &Arc<Self>, error: Arc<LinkError>) {
        debug!(node = %self.node, %error, "node suspected");
        self.last_error.store(Some(error));
        self.health.suspect();
        self.start_probe();
    }

    /// Waits until the node stops answering on a connection. A long poll alone would not notice that.
    pub(crate) async fn until_silent(self: &Arc<Self>, channel: &Arc<Channel>) {
        let silence = channel.silence.get_or_init(|| {
            if matches!(channel.direct, Calls::Remote(..)) {
                tokio::spawn(send_heartbeats(Arc::downgrade(channel)));
            }
            watch::Sender::default()
        });
        let _the_channel_keeps_the_sender = silence.subscribe().changed().await;
        self.channel.compare_and_swap(&Some(Arc::clone(channel)), None);
        self.suspect(Arc::new(LinkError::Silent));
    }

    /// Acts on the check of an unanswered attempt.
    pub(crate) fn follow(self: &Arc<Self>, verdict: Verdict, now: Tick) {
        match verdict {
            Verdict::Working => {}
            Verdict::Probe => self.ping(now),
            Verdict::Silent => self.suspect(Arc::new(LinkError::Silent)),
            Verdict::Stuck => {
                self.health.stuck(now);
                self.ping(now);
            }
        }
    }

    /// Probes the node once, for all operations that wait.
    fn ping(self: &Arc<Self>, now: Tick) {
        let Some(channel) = self.live() else {
            // A login may take long. The connect time-out judges that.
            self.health.heard.lock().probe = now;
            return;
        };
        let Ok(pinging) = Arc::clone(&self.pinging).try_lock_owned() else { return };
        let link = Arc::clone(self);
        tokio::spawn(async move {
            let answer = channel.calls.tick(call_context(Duration::ZERO)).await;
            drop(pinging);
            if matches!(answer, Ok(_) | Err(RpcError::Server(_))) {
                link.health.heard.lock().probe = link.settings.clock.now();
            }
        });
    }

    fn start_probe(self: &Arc<Self>) {
        if !self.probing.swap(true, Ordering::AcqRel) {
            tokio::spawn(probe(ProbeGuard(Arc::downgrade(self))));
        }
    }

    /// Asks the node for the topology; an answer clears the suspicion. Drops a silent connection: after a network
    /// partition, it may need longer to recover than a new one needs to open.
    pub(crate) async fn topology(&self) -> Result<(Topology, Regions), TopologyError> {
        let channel = self.channel_now().await?;
        let within = self.settings.time_for(self.settings.connect_timeout);
        let answer = timeout(within, Box::pin(channel.topology(within))).await;
        if answer.is_err() {
            self.channel.compare_and_swap(&Some(Arc::clone(&channel)), None);
        }
        let topology = answer.unwrap_or(Err(RpcError::DeadlineExceeded))?;
        self.health.trust();
        Ok(topology)
    }
}

/// A node did not send the topology.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TopologyError {
    #[error(transparent)]
    Link(#[from] Arc<LinkError>),
    #[error(transparent)]
    Call(#[from] RpcError),
}

/// Held by the one task that probes a node. `drop` swaps the flag, so that the task then sees any suspicion that found
/// the flag set.
struct ProbeGuard(Weak<Link>);

impl Drop for ProbeGuard {
    fn drop(&mut self) {
        if let Some(link) = self.0.upgrade() {
            link.probing.swap(false, Ordering::AcqRel);
        }
    }
}

/// Runs as long as the connection, and sends nothing unless a long poll waits.
async fn send_heartbeats(channel: Weak<Channel>) {
    loop {
        sleep(HEARTBEAT_EVERY).await;
        let Some(channel) = channel.upgrade() else { return };
        if let Some(silence) = channel.silence.get().filter(|it| !it.is_closed())
            && timeout(HEARTBEAT_WITHIN, channel.calls.tick(call_context(HEARTBEAT_WITHIN))).await.is_err()
        {
            silence.send_replace(());
        }
    }
}

/// Probes a suspected node until it answers.
async fn probe(guard: ProbeGuard) {
    let mut wait = PROBE_WAIT_MIN;
    loop {
        sleep(wait).await;
        wait = (wait * 2).min(PROBE_WAIT_MAX);
        let Some(link) = guard.0.upgrade() else { return };
        if link.health.is_suspected() {
            match link.topology().await {
                Ok(_) => {}
                Err(TopologyError::Link(error)) => link.last_error.store(Some(error)),
                Err(TopologyError::Call(error)) => debug!(node = %link.node, %error, "suspected node is silent"),
            }
        }
        if !link.health.is_suspected() {
            drop(guard);
            if link.health.is_suspected() {
                link.start_probe();
            }
            return;
        }
    }
}
