//! The local node: the calls by which gateways reach the node in their own process.

use std::fmt;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_config::Config;
use quorate_node::admission::connections::CallerKind;
use quorate_node::admission::memory::Reservation;
use quorate_node::admission::quota;
use quorate_node::env::Network as _;
use quorate_node::message::{GatewayInbox, TaskRequest, TaskResponse};
use quorate_node::service::guard::{self, Guard, Leaving, Need, NodeCall};
use quorate_node::service::read_many::{Useful, read_many};
use quorate_node::service::scan::{count, listing};
use quorate_node::service::{self, Draft, Newest};
use quorate_protocol::BucketId;
use quorate_protocol::admission::users::Principal;
use quorate_protocol::api::collection::query::{Answer, Step};
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::message::{CountReply, Sibling};
use quorate_protocol::api::recording::Recorded;
use quorate_protocol::membership::layout::{Layout, LayoutChange, Regions};
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::quorum::level::InvalidLevel;
use quorate_protocol::replica::Refusal;
use quorate_protocol::transaction::listing::{KeyRange, Listing};
use quorate_protocol::{BucketProperties, Level, ProtocolVersion};
use quorate_ring::PartitionId;
use quorate_ring::{NodeId, Region};
use quorate_rpc::activity::SlowRequest;
use quorate_rpc::kv::{
    Act, CommandRequest, KeyValueRequest, KeyValueResponse, LayoutRequest, Local, NotChanged, ReadRequest, TimeBounds,
    Topology,
};
use quorate_rpc::login::{Login, LoginRefusal};
use quorate_rpc::net::{Listener, Network, Stream};
use quorate_rpc::tarpc::ServerError;
use quorate_rpc::tls::Accepted;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::admission::audit::{self, Asker};
use crate::admission::connections::ConnectionSlot;
use crate::membership::layout::{change, topology};
use crate::metrics::redis::RedisMetrics;
use crate::net::KvService;
use crate::net::accept::{ACCEPT_PAUSE, HELLO_TIMEOUT, take_permit};
use crate::node::Server;
use crate::trace::Scope as TaskScope;

/// The node in this process, as a gateway calls it. Clones are the same node.
#[derive(Clone)]
pub struct LocalNode(KvService, Shown);

/// The siblings of a key that the clients of a gateway see.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shown {
    All,
    Newest,
}

/// A function that writes to the audit log: see [`LocalNode::auditor`].
pub type Auditor = Box<dyn Fn(&str) -> BoxFuture<'static, ()> + Send + Sync>;

/// A gateway that runs the Redis commands of the node's native clients.
pub trait CommandRunner: Send + Sync {
    /// Answers [`quorate_rpc::kv::KeyValue::command`], with the rights of `principal`.
    fn run(
        self: Arc<Self>,
        principal: Principal,
        slot: Arc<ConnectionSlot>,
        request: CommandRequest,
    ) -> BoxFuture<'static, Result<Bytes, Failure>>;
}

/// A connection to a gateway.
pub struct GatewayConnection {
    /// The client's connection, encrypted if the node has certificates.
    pub stream: Stream,
    /// The client's connection slot, which also counts the connection's memory.
    pub visit: Arc<ConnectionSlot>,
    /// The principal whose certificate the client has shown. The certificate may be revoked: see [`LocalNode::log_in`].
    pub shown: Principal,
}

impl LocalNode {
    pub(crate) fn new(server: Arc<Server>) -> Self {
        let principal = if server.tls.is_some() { Principal::Node(server.node.me()) } else { Principal::Anybody };
        let asker = Arc::new(Asker { principal, from: None });
        Self(KvService { server, is_operators: false, asker, version: ProtocolVersion::NEWEST, slot: None }, Shown::All)
    }

    /// Returns a handle to the same node that serves calls with the rights of `principal`.
    #[must_use]
    pub fn serving(&self, principal: Principal) -> Self {
        Self(KvService { asker: Arc::new(Asker { principal, from: None }), ..self.0.clone() }, self.1)
    }

    /// Returns a handle to the same node whose logs name this client of a gateway.
    #[must_use]
    pub fn on_behalf_of(&self, principal: Principal, from: SocketAddr) -> Self {
        Self(KvService { asker: Arc::new(Asker { principal, from: Some(from) }), ..self.0.clone() }, self.1)
    }

    /// Returns a handle to the same node that serves calls as on an operator's connection. The node still checks the
    /// caller's rights.
    #[must_use]
    pub fn for_operator(&self) -> Self {
        Self(KvService { is_operators: true, ..self.0.clone() }, self.1)
    }

    /// Returns a function that writes each stage of an act to the audit log.
    pub fn auditor(&self, what: String) -> Auditor {
        let (server, act) = (Arc::clone(&self.0.server), self.0.server.act(&self.0.asker, what));
        Box::new(move |stage| Box::pin(audit::write(Arc::clone(&server), Act { outcome: stage.into(), ..act.clone() })))
    }

    /// Counts and logs a request that a gateway has denied itself.
    pub fn note_denial(&self, reason: &Reason) {
        self.0.note_refusal(reason);
    }

    /// Returns the metrics of the node's Redis gateway.
    pub fn redis_metrics(&self) -> &RedisMetrics {
        &self.0.server.metrics.redis
    }

    /// Returns a handle to the same node for clients that see only the newest sibling. These clients never get a hidden
    /// value (see `Siblings::is_hidden`).
    #[must_use]
    pub fn showing_newest(&self) -> Self {
        Self(self.0.clone(), Shown::Newest)
    }

    /// Returns the network by which the node reaches other nodes.
    pub fn network(&self) -> &Arc<dyn Network> {
        &self.0.server.network
    }

    /// Authenticates a caller by the certificate that it has `shown` and by its login. Both are optional.
    ///
    /// # Errors
    /// The node refuses the caller, and has counted that.
    pub async fn log_in(
        &self,
        shown: &Principal,
        login: Option<&Login>,
        slot: &ConnectionSlot,
    ) -> Result<Principal, LoginRefusal> {
        self.0.server.log_in(shown, login, slot).await
    }

    /// Whether the login of `principal` is still valid.
    pub fn knows(&self, principal: &Principal) -> bool {
        *principal == Principal::Anybody || principal.logged_in(&self.layout(), self.0.server.now_s()).is_ok()
    }

    /// See [`quorate_node::Node::check_trust`].
    ///
    /// # Errors
    /// The node's list of users has expired.
    pub fn check_trust(&self, principal: &Principal) -> Result<(), Reason> {
        self.0.server.node.check_trust(principal)
    }

    /// Whether `principal` may inject faults.
    ///
    /// # Errors
    /// The reason why `principal` may not inject faults.
    pub fn allows_faults_by(&self, principal: &Principal) -> Result<(), Reason> {
        let allowed = NodeCall::Faults.check(principal, &self.layout(), self.0.server.now_s());
        allowed.inspect_err(|reason| self.0.server.metrics.access.refused(reason))
    }

    /// Returns the configuration that the node was started with.
    pub fn config(&self) -> &Config {
        &self.0.server.config
    }

    /// How many clients may be connected.
    pub fn connections_max(&self) -> usize {
        self.0.server.connections.clients_max()
    }

    /// The threshold of the slow log.
    #[inline]
    pub fn slow_after(&self) -> Duration {
        Duration::from_micros(self.0.server.node.env.monitor.slow_after.load(Ordering::Relaxed))
    }

    /// Adds a gateway's command to the slow log, which assigns the entry's id and time.
    pub fn log_slow(&self, entry: SlowRequest) {
        self.0.server.log_slow(entry);
    }

    /// Counts, for the hot keys, the gateway commands that have shared the request of another command.
    pub fn count_shared(&self, bucket: BucketId, key: &[u8], commands: usize) {
        let node = &self.0.server.node;
        if let Some(keyspace) = node.layout().keyspace(bucket) {
            node.env.monitor.count_shared(keyspace, key, commands as u64);
        }
    }

    /// Returns the slow log, as far as `principal` may see it.
    pub fn slow_log(&self, principal: &Principal) -> Vec<SlowRequest> {
        self.0.server.activity(principal).slow
    }

    /// Empties the slow log. The caller checks rights.
    pub fn reset_slow_log(&self) {
        self.0.server.node.env.monitor.slow.lock().clear();
    }

    /// Whether the node makes a [recording](quorate_protocol::api::recording).
    #[inline]
    pub fn records(&self) -> bool {
        self.0.server.node.env.recorder.is_some()
    }

    /// Adds an event to the node's recording.
    pub fn record(&self, bucket: BucketId, key: &[u8], event: Recorded) {
        self.0.server.node.env.record(self.layout().keyspace(bucket).unwrap_or(bucket), key, || event);
    }

    /// Returns whether the node has a collector of traces.
    #[inline]
    pub fn is_tracing(&self) -> bool {
        self.0.server.node.env.tracer.is_on()
    }

    /// Returns the node's current layout: members, buckets and the replicas of keys.
    pub fn layout(&self) -> Arc<Layout> {
        self.0.server.node.layout()
    }

    /// The average number of keys in those partitions of a bucket in which this node holds any.
    pub fn keys_per_partition(&self, bucket: BucketId) -> usize {
        let (node, layout) = (&self.0.server.node, self.layout());
        let keyspace = layout.keyspace(bucket).unwrap_or(bucket);
        let (partitions, keys) = node.storage.with_trees(|trees| {
            let each = layout.partitions().iter().map(|partition| trees.counts(keyspace, partition).live as usize);
            each.filter(|keys| *keys > 0).fold((0, 0), |(partitions, sum), keys| (partitions + 1, sum + keys))
        });
        keys / partitions.max(1)
    }

    /// About how many keys a bucket has, for one question to each node. The caller checks rights.
    pub fn estimate_keys<'a>(&'a self, bucket: &'a str) -> BoxFuture<'a, Option<u64>> {
        Box::pin(async move { quota::estimate_keys(&self.0.server.node, bucket.parse().ok()?).await })
    }

    /// See [`count::estimate`]. The caller checks rights.
    pub fn estimate_count(
        &self,
        bucket: BucketId,
        level: Level,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, Option<CountReply>> {
        let node = &self.0.server.node;
        let level = level.in_region(|| node.layout().regions().of(node.me()));
        Box::pin(count::estimate(node, bucket, level, partitions))
    }

    /// Runs [`service::read_newest`] within the rights and quotas of `principal`, as a client in this node's region.
    pub fn read_newest<'a>(
        &'a self,
        principal: &'a Principal,
        mut request: ReadRequest,
        outlines: bool,
    ) -> BoxFuture<'a, Result<Newest, Failure>> {
        let (server, node) = (&self.0.server, &self.0.server.node);
        let layout = &node.placement.map().layout;
        let region = || layout.regions().of(node.me());
        request.level = match request.level {
            None => layout.buckets().get(&request.bucket).map(|bucket| layout.regions().level_for(bucket, region)),
            Some(level) => Some(level.in_region(region)),
        };
        let span = self.is_tracing().then(|| node.env.tracer.of_client(None)).flatten();
        if guard::is_free(principal, layout) {
            return TaskScope { asker: None, span }.run(Box::pin(service::read_newest(node, request, outlines)));
        }
        let asker = principal.user_name().map(|_| Arc::new(Asker { principal: principal.clone(), from: None }));
        TaskScope { asker, span }.run(Box::pin(async move {
            let guard = Guard { node, principal, now_s: server.now_s() };
            let payers = guard.admit(Need::read(request.bucket, &request.key)).await?;
            let found = service::read_newest(node, request, outlines).await?;
            guard.release(&payers, Leaving::Read(found.body.value().map_or(0, Bytes::len), 0)).await?;
            Ok(found)
        }))
    }

    /// See [`read_many`]. The caller checks rights, and has no quota.
    pub fn read_many<'a>(
        &'a self,
        bucket: BucketId,
        names: &'a [Bytes],
        useful: Useful,
    ) -> BoxFuture<'a, Vec<Option<Newest>>> {
        Box::pin(read_many(&self.0.server.node, bucket, names, useful))
    }

    /// Reads a key into a draft. The caller checks rights.
    pub fn draft(&self, request: ReadRequest) -> BoxFuture<'_, Result<Draft, Failure>> {
        Box::pin(Draft::read(&self.0.server.node, request))
    }

    /// See [`Draft::last_chosen`]. None on a full disk, whose replicas miss writes and cannot record the conflict.
    pub fn last_chosen(&self, bucket: BucketId, key: Bytes) -> BoxFuture<'_, Option<(Draft, Vec<Sibling>)>> {
        let server = &self.0.server;
        if !server.store.takes_values() {
            return Box::pin(std::future::ready(None));
        }
        Box::pin(Draft::last_chosen(&server.node, bucket, key))
    }

    /// See [`Draft::has_eventual_value`].
    pub fn has_eventual_value(&self, bucket: BucketId, key: &Bytes) -> bool {
        Draft::has_eventual_value(&self.0.server.node, bucket, key)
    }

    /// See [`Draft::take`].
    pub fn take_step<'a>(
        &'a self,
        draft: &'a mut Draft,
        step: &'a Step,
    ) -> BoxFuture<'a, Result<Result<Answer, Inapplicable>, Refusal>> {
        Box::pin(draft.take(&self.0.server.node, step))
    }

    /// See [`Draft::fork`].
    pub fn fork(&self, draft: &Draft) -> Draft {
        draft.fork(&self.0.server.node)
    }

    /// See [`listing::list`].
    pub fn list(&self, range: KeyRange) -> BoxFuture<'_, Result<Listing, Failure>> {
        Box::pin(listing::list(&self.0.server.node, range))
    }

    /// See [`listing::still_holds`].
    pub fn still_holds<'a>(&'a self, listing: &'a Listing) -> BoxFuture<'a, bool> {
        Box::pin(listing::still_holds(&self.0.server.node, listing, Default::default()))
    }

    /// Sets the inbox through which this node's gateway receives the messages of other gateways.
    pub fn set_inbox(&self, inbox: Weak<dyn GatewayInbox>) {
        *self.0.server.node.gateway.lock().unwrap_or_else(PoisonError::into_inner) = Some(inbox);
    }

    /// Sets the gateway that runs the Redis commands of native clients.
    pub fn set_command_runner(&self, runner: Weak<dyn CommandRunner>) {
        self.0.server.command_runner.get_or_init(|| runner);
    }

    /// The other members that are up.
    pub fn gateway_peers(&self) -> Vec<NodeId> {
        let mut peers = self.layout().others(self.id());
        peers.retain(|peer| self.0.server.node.version_with(*peer).is_some());
        peers.into_iter().collect()
    }

    /// Sends a message to a peer's gateway, at most once. Returns `None` if the peer has not answered in time.
    pub fn ask_gateway(&self, peer: NodeId, message: Bytes, within: Duration) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            let node = &self.0.server.node;
            node.version_with(peer)?;
            let response =
                node.env.ask(peer, TaskRequest::Gateway(message), node.stretched(within.as_micros() as u64)).await;
            if let Ok(TaskResponse::Gateway(answer)) = response { Some(answer) } else { None }
        })
    }

    /// Returns the length of a default wait, which grows with the round trip between the nodes.
    pub fn stretched(&self, wait: Duration) -> Duration {
        Duration::from_micros(self.0.server.node.stretched(crate::clock::micros(wait)))
    }

    /// Whether some members are in other regions, or have a long round trip.
    pub fn has_distance(&self) -> bool {
        self.0.server.node.peers.has_distance()
    }

    /// Whether a member is up. This node always is.
    pub fn reaches(&self, member: NodeId) -> bool {
        self.0.server.node.is_up(member)
    }

    /// The time from which a time to live counts, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.0.server.node.latest_ms()
    }

    /// Reserves memory for values that a gateway has computed and not yet written. None if too little is free.
    pub fn room(&self, bytes: usize) -> Option<Reservation> {
        let room = self.0.server.node.memory.for_computed(bytes);
        if room.is_none() {
            self.0.server.metrics.overloaded.inc();
        }
        room
    }

    /// Makes a share of the memory for requests, as large as that of a peer. The result reserves bytes within it.
    pub fn memory_share(&self) -> impl Fn(usize) -> Option<Reservation> + use<> {
        let share = self.0.server.node.memory.for_one_peer();
        move |bytes| share.take(bytes)
    }

    /// Changes the layout. The caller checks rights.
    pub fn change_layout(&self, wanted: LayoutChange) -> BoxFuture<'_, Result<Arc<Layout>, NotChanged>> {
        let (KvService { server, asker, version, .. }, layout) = (&self.0, self.layout());
        let request = LayoutRequest::new(wanted, layout.epoch(), server.peer_key.as_ref());
        Box::pin(change(server, (Arc::clone(asker), *version), request))
    }

    /// Returns whether the node was started with `--enable-faults`.
    pub fn faults_enabled(&self) -> bool {
        self.0.server.faults_enabled
    }

    /// Returns why this node should get no requests at present, or `None` if the node is ready.
    pub fn why_not_ready(&self, level: Option<Level>) -> Option<String> {
        self.0.server.why_not_ready(level)
    }

    /// Returns why this node cannot serve every key of a bucket at a level, or `None` if it can.
    ///
    /// # Errors
    /// The bucket has too few copies for the level.
    pub fn why_not_at(&self, bucket: &BucketProperties, level: Level) -> Result<Option<String>, InvalidLevel> {
        self.0.server.why_not_at(bucket, level)
    }

    /// Returns how safe the keys of all buckets are, as this node sees the cluster.
    pub fn safety(&self) -> quorate_protocol::membership::layout::Safety {
        self.0.server.node.safety()
    }

    /// Returns how many partitions of a bucket can be read and written at a level through this node.
    pub fn available(&self, bucket: &BucketProperties, level: Level) -> usize {
        self.0.server.node.available(bucket, level)
    }

    /// Serves each caller in a task of its own, until the node stops. Each takes a [`ConnectionSlot`], and can lose it
    /// like any other client. The node sends `when_full` if it has no slot, and `when_plain` to a caller that should
    /// use TLS and does not.
    pub async fn accept<F>(
        self,
        listener: Box<dyn Listener>,
        [when_full, when_plain]: [&'static str; 2],
        serve: impl Fn(GatewayConnection) -> F + Send + Sync + 'static,
    ) where
        F: Future + Send + 'static,
    {
        let (server, serve) = (&self.0.server, Arc::new(serve));
        while let Some(accepted) = server.stopping.run_until_cancelled(listener.accept()).await {
            let Ok((mut stream, caller)) =
                accepted.inspect_err(|error| tracing::warn!(%error, "connection could not be accepted"))
            else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let mut permit = server.connections.enter(CallerKind::Newcomer, caller).await;
            if take_permit(server, CallerKind::Client, &mut permit).is_err() {
                let when_full = if server.tls.is_some() { "" } else { when_full };
                let _it_may_have_left = timeout(ACCEPT_PAUSE, stream.write_all(when_full.as_bytes())).await;
                continue;
            }
            let (slot, stopping) = (Arc::clone(permit.slot()), server.stopping.child_token());
            let (server, serve) = (Arc::clone(server), Arc::clone(&serve));
            let serving = async move {
                match timeout(HELLO_TIMEOUT, server.encrypt(stream, &slot)).await {
                    Ok(Some(Accepted::Encrypted(stream, shown))) => {
                        drop(serve(GatewayConnection { stream, visit: slot, shown }).await)
                    }
                    Ok(Some(Accepted::Plain(stream))) => {
                        drop(timeout(HELLO_TIMEOUT, turn_away(stream, when_plain)).await)
                    }
                    Ok(None) | Err(_) => {}
                }
            };
            tokio::spawn(async move {
                let serving = pin!(serving);
                permit.slot().until_evicted(&stopping, serving).await;
            });
        }
    }

    /// Runs `work` until the work ends or the node stops.
    pub async fn until_stopped(&self, work: impl Future<Output = ()>) {
        self.0.server.stopping.run_until_cancelled(work).await;
    }
}

async fn turn_away(mut stream: Stream, message: &str) -> std::io::Result<u64> {
    stream.write_all(message.as_bytes()).await?;
    stream.shutdown().await?;
    // Unread bytes would reset the connection, and the caller might not see the message.
    tokio::io::copy(&mut stream.take(1 << 20), &mut tokio::io::sink()).await
}

impl Local for LocalNode {
    fn principal(&self) -> Principal {
        self.0.asker.principal.clone()
    }

    fn id(&self) -> NodeId {
        self.0.server.node.me()
    }

    fn tick(&self) -> u64 {
        self.0.server.node.now().0
    }

    fn time(&self) -> Option<TimeBounds> {
        self.0.time_bounds()
    }

    fn round_trip_micros(&self) -> u64 {
        self.0.server.node.peers.round_trip_micros()
    }

    fn topology(&self) -> Topology {
        topology(&self.0.server)
    }

    fn regions(&self) -> Regions {
        self.0.server.node.layout().regions().clone()
    }

    fn region(&self) -> Option<Region> {
        self.0.server.node.placement.map().layout.regions().of(self.id())
    }

    fn is_current(&self, bucket: &BucketProperties, regions: &Regions) -> bool {
        let layout = &self.0.server.node.placement.map().layout;
        layout.buckets().get(&bucket.id) == Some(bucket) && layout.regions().level(bucket) == regions.level(bucket)
    }

    fn call(&self, mut request: KeyValueRequest) -> BoxFuture<'_, Result<KeyValueResponse, ServerError>> {
        let shows_newest = self.1 == Shown::Newest;
        match &mut request {
            KeyValueRequest::Read { request } => request.shows_newest = shows_newest,
            KeyValueRequest::Query { request } => request.read.shows_newest = shows_newest,
            KeyValueRequest::Scan { request } | KeyValueRequest::Count { request } => {
                request.shows_newest = shows_newest
            }
            KeyValueRequest::Commit { request } => request.shows_newest = shows_newest,
            _ => {}
        }
        self.0.begin(request)
    }
}

impl fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LocalNode").field(&self.id()).finish()
    }
}
