//! A cluster of fake nodes on loopback: real sockets, hello and codec, but one store for all, and answers by script.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use quorate_client::{Client, ClientBuilder, Level, NodeId, OpId, Outcome, Receipt, Sibling, Status, Topology};
use quorate_protocol::admission::quota::{Payer, Usage};
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::feed::{FeedReply, FeedRequest, Freshness};
use quorate_protocol::api::range::RangeEnd;
use quorate_protocol::api::snapshot::{SnapshotId, SnapshotReply, SnapshotRequest};
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::client::watch::News;
use quorate_protocol::client::watch::polls::Replicas;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::dedup::{Lookup, Recorded};
use quorate_protocol::paxos::state::{Authorship, Effect};
use quorate_protocol::paxos::{Ballot, Change, PaxosState, Token};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::sealed::{ContextSeal, InvalidContext};
use quorate_protocol::{
    Actor, BootId, BucketId, BucketProperties, Context, Dot, KeyEpoch, SealedContext, Siblings, Version,
};
use quorate_ring::{Member, Partitions, RingEpoch, RingSpec};
use quorate_rpc::hello::{self, HelloRefusal, HelloReply, Welcome};
use quorate_rpc::kv::{
    ChangeReply, ChangeRequest, Changed, CommitReply, CommitRequest, ConfirmRequest, Expiry, FollowRequest, KeyValue,
    LayoutRequest, NotAppliedWhy, NotChanged, OutcomeReply, OutcomeRequest, PartitionStatus, QueryReply, QueryRequest,
    ReadReply, ReadRequest, ScanReply, ScanRequest, ScannedKey, ScannedValue, SettleRequest, UnknownWhy, WriteContext,
    WriteReply, WriteRequest, Writes,
};
use quorate_rpc::transport;
use tarpc::context;
use tarpc::server::{BaseChannel, Channel};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::clock;

pub(crate) const CLUSTER: &str = "fake";
/// A bucket whose keys have one home replica each.
pub(crate) const SINGLE: &str = "single";
/// A bucket that takes linearizable writes only.
pub(crate) const LIN_ONLY: &str = "lin-only";

/// What becomes of the next request that arrives anywhere.
#[derive(Debug)]
pub(crate) enum Script {
    /// The request is carried out normally.
    Do,
    /// The request fails.
    Fail(Failure),
    /// A change is answered so, whatever is stored.
    Answer(Changed),
    /// The request's connection breaks, before anything is done.
    Break,
    /// The request is never answered.
    Ignore,
    /// The request waits until the test sends what becomes of it.
    Wait(oneshot::Receiver<Script>),
}

/// A request as it arrived.
#[derive(Debug)]
pub(crate) enum Seen {
    Read(NodeId, ReadRequest),
    Write(NodeId, WriteRequest),
    Change(NodeId, ChangeRequest),
    Outcome,
    Scan,
    Topology(NodeId),
}

struct Shared {
    topology: Mutex<Topology>,
    scripts: Mutex<VecDeque<Script>>,
    store: Mutex<Store>,
    seen: mpsc::UnboundedSender<Seen>,
    /// What clients have confirmed without another request.
    confirmed: Mutex<Vec<(NodeId, ConfirmRequest)>>,
    started: Instant,
    /// How long before a welcome leaves its node has looked at its clock.
    welcome_late_micros: AtomicU64,
}

impl Shared {
    /// What the nodes' clock shows: by an hour more than any that began with this process.
    fn tick(&self) -> u64 {
        3_600_000_000 + u64::try_from(self.started.elapsed().as_micros()).expect("a short test")
    }
}

/// All nodes of a cluster and what they saw.
pub(crate) struct Cluster {
    shared: Arc<Shared>,
    nodes: Vec<Node>,
    seen: mpsc::UnboundedReceiver<Seen>,
}

struct Node {
    id: NodeId,
    address: String,
    connections: Arc<Notify>,
    accepting: Option<JoinHandle<()>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no test panics with a lock held")
}

impl Cluster {
    /// Starts the nodes, and puts the test on the [`clock`] that ignores a busy machine.
    pub(crate) async fn start(count: u64) -> Self {
        clock::count_turns();
        let (sender, seen) = mpsc::unbounded_channel();
        let members = (1..=count).map(|id| Member::new(NodeId(id))).collect();
        let partitions = Partitions::new(8).expect("a power of two");
        let bucket = |id, name: &str, replicas| {
            let write_mode = if name == LIN_ONLY { WriteMode::LinOnly } else { WriteMode::Mixed };
            let bucket = BucketProperties::new(name.parse().expect("a name"), replicas, write_mode);
            BucketProperties { id: BucketId(id), level: Level::Quorum, ..bucket }
        };
        let topology = Topology {
            cluster: CLUSTER.to_owned(),
            ring: RingSpec::new(RingEpoch(1), partitions, members),
            addresses: Vec::new(),
            buckets: vec![
                bucket(0, "default", u8::try_from(count.min(3)).expect("three")),
                bucket(1, SINGLE, 1),
                bucket(2, LIN_ONLY, 1),
            ],
        };
        let shared = Shared {
            topology: Mutex::new(topology),
            scripts: Mutex::default(),
            store: Mutex::new(Store::new()),
            seen: sender,
            confirmed: Mutex::default(),
            started: Instant::now(),
            welcome_late_micros: AtomicU64::new(0),
        };
        let mut cluster = Self { shared: Arc::new(shared), nodes: Vec::new(), seen };
        for id in (1..=count).map(NodeId) {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let address = listener.local_addr().expect("bound").to_string();
            lock(&cluster.shared.topology).addresses.push((id, address.clone()));
            let mut node = Node { id, address, connections: Arc::default(), accepting: None };
            node.accept(listener, &cluster.shared);
            cluster.nodes.push(node);
        }
        cluster
    }

    /// A client that knows the cluster and is connected to the first node only.
    pub(crate) async fn client(&mut self) -> Client {
        self.client_with(|builder| builder).await
    }

    pub(crate) async fn client_with(&mut self, settings: impl FnOnce(ClientBuilder) -> ClientBuilder) -> Client {
        let client =
            settings(Client::builder().seeds(&self.nodes[0].address)).connect().await.expect("the first node answers");
        assert!(matches!(self.next().await, Seen::Topology(NodeId(1))));
        client
    }

    /// What the nodes' clock shows.
    pub(crate) fn tick(&self) -> u64 {
        self.shared.tick()
    }

    /// From now on the nodes look at their clock so long before they welcome a client.
    pub(crate) fn welcome_late(&self, micros: u64) {
        self.shared.welcome_late_micros.store(micros, Ordering::Relaxed);
    }

    pub(crate) fn addresses(&self) -> String {
        self.nodes.iter().map(|node| node.address.as_str()).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn script(&self, scripts: impl IntoIterator<Item = Script>) {
        lock(&self.shared.scripts).extend(scripts);
    }

    /// The next request that arrives anywhere.
    pub(crate) async fn next(&mut self) -> Seen {
        let waited = tokio::time::timeout(Duration::from_secs(10), self.seen.recv()).await;
        waited.expect("a request arrives within ten seconds").expect("the cluster lives")
    }

    /// The next write that arrives anywhere; other requests are passed over.
    pub(crate) async fn next_write(&mut self) -> (NodeId, WriteRequest) {
        loop {
            if let Seen::Write(node, request) = self.next().await {
                return (node, request);
            }
        }
    }

    pub(crate) async fn next_read(&mut self) -> (NodeId, ReadRequest) {
        loop {
            if let Seen::Read(node, request) = self.next().await {
                return (node, request);
            }
        }
    }

    pub(crate) async fn next_change(&mut self) -> (NodeId, ChangeRequest) {
        loop {
            if let Seen::Change(node, request) = self.next().await {
                return (node, request);
            }
        }
    }

    /// Requests that have arrived and were not looked at.
    pub(crate) fn rest(&mut self) -> Vec<Seen> {
        std::iter::from_fn(|| self.seen.try_recv().ok()).collect()
    }

    /// What clients have confirmed without another request.
    pub(crate) fn confirmed(&self) -> Vec<(NodeId, ConfirmRequest)> {
        lock(&self.shared.confirmed).clone()
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Topology)) {
        change(&mut lock(&self.shared.topology));
    }

    /// Stops a node: its connections break, and nothing listens at its address.
    pub(crate) async fn down(&mut self, id: NodeId) {
        let node = self.node(id);
        let accepting = node.accepting.take().expect("up");
        accepting.abort();
        let _ = accepting.await;
        node.connections.notify_waiters();
    }

    pub(crate) async fn up(&mut self, id: NodeId) {
        let shared = Arc::clone(&self.shared);
        let node = self.node(id);
        let listener = TcpListener::bind(&node.address).await.expect("the port is still free");
        node.accept(listener, &shared);
    }

    /// Stops a node and lets its address accept connections without ever saying anything.
    pub(crate) async fn deafen(&mut self, id: NodeId) {
        self.down(id).await;
        let node = self.node(id);
        let listener = TcpListener::bind(&node.address).await.expect("the port is still free");
        node.accepting = Some(tokio::spawn(async move {
            let mut held = Vec::new();
            while let Ok(accepted) = listener.accept().await {
                held.push(accepted);
            }
        }));
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("a member")
    }
}

impl Node {
    fn accept(&mut self, listener: TcpListener, shared: &Arc<Shared>) {
        let (node, shared, connections) = (self.id, Arc::clone(shared), Arc::clone(&self.connections));
        self.accepting = Some(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = Server { node, shared: Arc::clone(&shared), broken: Arc::new(Notify::new()) };
                let down = Arc::clone(&connections).notified_owned();
                tokio::spawn(async move {
                    let broken = Arc::clone(&server.broken);
                    tokio::select! {
                        () = serve(stream, server) => {}
                        () = broken.notified() => {}
                        () = down => {}
                    }
                });
            }
        }));
    }
}

async fn serve(mut stream: TcpStream, server: Server) {
    transport::prepare(&stream).expect("open");
    let Ok((hello, version)) = hello::receive_hello(&mut stream).await else { return };
    let cluster = lock(&server.shared.topology).cluster.clone();
    if hello.cluster.is_some_and(|meant| meant != cluster) {
        let refused = HelloReply::Refused(HelloRefusal::OtherCluster { theirs: cluster });
        let _ = hello::answer(&mut stream, version, &refused).await;
        return;
    }
    let tick = server.shared.tick() - server.shared.welcome_late_micros.load(Ordering::Relaxed);
    let welcome = Welcome { cluster, node: server.node, tick, user: None };
    if hello::answer(&mut stream, version, &HelloReply::Welcome(welcome)).await.is_ok() {
        let channel = BaseChannel::with_defaults(transport::framed(stream));
        channel.execute(server.serve()).for_each_concurrent(None, |call| call).await;
    }
}

#[derive(Clone)]
struct Server {
    node: NodeId,
    shared: Arc<Shared>,
    broken: Arc<Notify>,
}

impl Server {
    /// Takes the next line of the script; returns when the request is to be done.
    async fn play(&self, seen: Seen) -> Result<Option<Changed>, Failure> {
        let mut script = lock(&self.shared.scripts).pop_front().unwrap_or(Script::Do);
        self.shared.seen.send(seen).expect("the test listens");
        loop {
            match script {
                Script::Do => return Ok(None),
                Script::Answer(changed) => return Ok(Some(changed)),
                Script::Fail(failure) => return Err(failure),
                Script::Wait(decision) => script = decision.await.unwrap_or(Script::Ignore),
                Script::Break => {
                    self.broken.notify_one();
                    std::future::pending::<()>().await;
                    unreachable!("the connection is gone");
                }
                Script::Ignore => {
                    std::future::pending::<()>().await;
                    unreachable!("never answered");
                }
            }
        }
    }

    fn receipt(&self, level: Option<Level>) -> Receipt {
        let epoch = lock(&self.shared.topology).ring.epoch;
        let level = level.map_or(Level::Quorum, Level::base);
        Receipt {
            level,
            coordinator: self.node,
            epoch,
            needed: 1,
            replicas: Vec::new(),
            versions: 1,
            micros: 1,
            hint_only: false,
            rounds: u16::from(level == Level::Linearizable),
        }
    }
}

impl KeyValue for Server {
    async fn versions(self, _: tarpc::context::Context) -> quorate_protocol::membership::protocol_version::Versions {
        quorate_protocol::membership::protocol_version::Versions::default()
    }

    async fn snapshot(
        self,
        _: tarpc::context::Context,
        _: SnapshotId,
        _: SnapshotRequest,
    ) -> Result<SnapshotReply, Failure> {
        Ok(SnapshotReply::Ended)
    }

    async fn time(self, _: tarpc::context::Context) -> Option<quorate_rpc::kv::TimeBounds> {
        None
    }

    async fn feed_dated(
        self,
        _: tarpc::context::Context,
        _: FeedRequest,
        _: Freshness,
    ) -> Result<Option<(FeedReply, Freshness)>, Failure> {
        Ok(None)
    }

    async fn retired_feed(self, _: context::Context) {}

    async fn scan_to(self, _: context::Context, _: ScanRequest, _: RangeEnd) -> Result<ScanReply, Failure> {
        Err(quorate_protocol::replica::Refusal::Malformed.into())
    }

    async fn activity(self, _: context::Context) -> Result<quorate_rpc::activity::Activity, Failure> {
        Ok(Default::default())
    }

    async fn traced(self, _: context::Context, _: quorate_client::TraceParent, _: Bytes) {}

    async fn audit_restore(self, _: context::Context, _: String, _: bool) {}

    async fn read_bounded(
        self,
        context: tarpc::context::Context,
        request: ReadRequest,
    ) -> Result<(ReadReply, Option<Staleness>), Failure> {
        Ok((self.read(context, request).await?, Some(Staleness::NoFeed)))
    }

    async fn regions(self, _: tarpc::context::Context) -> quorate_protocol::membership::layout::Regions {
        Default::default()
    }

    async fn query(self, _: context::Context, _: QueryRequest) -> Result<QueryReply, Failure> {
        unreachable!("queries are tested with real nodes")
    }

    async fn lag(self, _: tarpc::context::Context) -> std::collections::BTreeMap<quorate_ring::Region, u64> {
        Default::default()
    }

    async fn view(self, _: context::Context) -> Option<quorate_protocol::membership::layout::View> {
        None
    }

    async fn links(self, _: context::Context) -> quorate_rpc::kv::LinkReport {
        quorate_rpc::kv::LinkReport::default()
    }

    async fn cluster_version(self, _: context::Context) -> quorate_protocol::ProtocolVersion {
        quorate_protocol::ProtocolVersion::V21
    }

    async fn command(self, _: context::Context, _: quorate_rpc::kv::CommandRequest) -> Result<Bytes, Failure> {
        Err(Reason::Overloaded.into())
    }

    /// Leaves all partitions to the client.
    async fn count(self, _: context::Context, _: ScanRequest) -> Result<quorate_rpc::kv::CountReply, Failure> {
        Ok(quorate_rpc::kv::CountReply { left: vec![quorate_ring::PartitionId(0)], ..Default::default() })
    }

    async fn diagnostics(self, _: context::Context) -> Result<quorate_rpc::kv::Diagnostics, Failure> {
        Ok(quorate_rpc::kv::Diagnostics::default())
    }

    async fn move_progress(self, _: tarpc::context::Context) -> quorate_rpc::kv::MoveProgress {
        quorate_rpc::kv::MoveProgress::default()
    }

    async fn doors(self, _: tarpc::context::Context) -> quorate_rpc::kv::Doors {
        quorate_rpc::kv::Doors::default()
    }

    async fn copy(self, _: tarpc::context::Context, _: BucketId, _: Bytes) -> Result<Vec<Sibling>, Failure> {
        Ok(Vec::new())
    }

    async fn read(self, _: context::Context, request: ReadRequest) -> Result<ReadReply, Failure> {
        self.play(Seen::Read(self.node, request.clone())).await?;
        let reply = lock(&self.shared.store).read(&request, self.receipt(request.level));
        Ok(reply)
    }

    async fn write(self, _: context::Context, request: WriteRequest) -> Result<WriteReply, Failure> {
        self.play(Seen::Write(self.node, request.clone())).await?;
        if request.level == Some(Level::Linearizable) {
            let change = Change::Write(request.body.clone());
            let done = lock(&self.shared.store).change(request.bucket, &request.key, &change, request.op)?;
            return Ok(WriteReply {
                dot: None,
                context: done.context,
                session: None,
                token: Some(done.token),
                receipt: self.receipt(request.level),
                result: None,
            });
        }
        let (dot, context, session) = lock(&self.shared.store).write(self.node, &request)?;
        Ok(WriteReply {
            dot: Some(dot),
            context,
            session,
            token: None,
            receipt: self.receipt(request.level),
            result: None,
        })
    }

    async fn change(self, _: context::Context, request: ChangeRequest) -> Result<ChangeReply, Failure> {
        let scripted = self.play(Seen::Change(self.node, request.clone())).await?;
        let mut store = lock(&self.shared.store);
        let receipt = self.receipt(Some(Level::Linearizable));
        if let Some(changed) = scripted {
            let context = store.seal.seal(request.bucket, &request.key, &Context::empty());
            return Ok(ChangeReply { changed, token: Default::default(), context, session: None, receipt });
        }
        let done = store.change(request.bucket, &request.key, &request.change, request.op)?;
        Ok(ChangeReply { changed: done.changed, token: done.token, context: done.context, session: None, receipt })
    }

    async fn outcome(self, _: context::Context, request: OutcomeRequest) -> Result<OutcomeReply, Failure> {
        self.play(Seen::Outcome).await?;
        Ok(lock(&self.shared.store).outcome(&request))
    }

    async fn scan(self, _: context::Context, request: ScanRequest) -> Result<ScanReply, Failure> {
        self.play(Seen::Scan).await?;
        let ScanRequest { bucket, range, partition, with_values, keys_max, level, .. } = request;
        let partitions = lock(&self.shared.topology).ring.partitions;
        let store = lock(&self.shared.store);
        let is_wanted = |key: &Bytes| {
            key.starts_with(&range.prefix)
                && range.after.as_ref().is_none_or(|after| key > after)
                && partition.is_none_or(|only| partitions.of_key(key) == only)
        };
        let all = store.records.keys().filter(|(of, key)| *of == bucket && is_wanted(key)).map(|(_, key)| key);
        let mut all: Vec<Bytes> = all.cloned().collect();
        let next = all.get(keys_max as usize).and_then(|_| all.get(keys_max as usize - 1)).cloned();
        all.truncate(keys_max as usize);
        let found = all.into_iter().filter_map(|key| {
            let read = ReadRequest { bucket, key: key.clone(), level, seen: None, micros_left: 0, shows_newest: false };
            let ReadReply { siblings, context, token, .. } = store.read(&read, self.receipt(level));
            let is_there = !siblings.is_empty();
            let siblings = if with_values { siblings } else { Vec::new() };
            is_there.then_some(ScannedKey { key, found: Ok(ScannedValue { siblings, context: Some(context), token }) })
        });
        Ok(ScanReply { keys: found.collect(), next, receipt: self.receipt(level) })
    }

    async fn topology(self, _: context::Context) -> Topology {
        self.shared.seen.send(Seen::Topology(self.node)).expect("the test listens");
        lock(&self.shared.topology).clone()
    }

    async fn status(self, _: context::Context) -> Status {
        Status {
            node: self.node,
            version: "fake".to_owned(),
            boot: 1,
            uptime_seconds: 1,
            writable: true,
            faults_enabled: false,
            partitions: 1,
            records: lock(&self.shared.store).records.len() as u64,
            records_deleted: 0,
            disk_bytes: 0,
            requests_in_flight: 0,
            peers: Vec::new(),
            refusal: None,
            bug: None,
            wall_ms: 0,
            damaged_files: Vec::new(),
            unreadable: Vec::new(),
            scrubbed_ms: None,
            moved: 0,
            moved_in_ms: 0,
        }
    }

    async fn partitions(self, _: context::Context) -> Vec<PartitionStatus> {
        Vec::new()
    }

    async fn metrics(self, _: context::Context) -> String {
        format!("fake_node {}\n", self.node.0)
    }

    async fn tick(self, _: context::Context) -> u64 {
        self.shared.tick()
    }

    async fn write_many(
        self,
        context: context::Context,
        Writes(writes): Writes,
    ) -> Result<Vec<Result<WriteReply, Failure>>, Failure> {
        let mut answers = Vec::new();
        for write in writes {
            answers.push(self.clone().write(context, write).await);
        }
        Ok(answers)
    }

    async fn compare(self, _: tarpc::context::Context) {}

    async fn follow(self, _: tarpc::context::Context, _: FollowRequest) -> Result<(News<Bytes>, Replicas), Failure> {
        Err(Failure::refused(Reason::Overloaded))
    }

    async fn retired_news(self, _: context::Context) {}

    async fn scrub(self, _: tarpc::context::Context) {}

    async fn usage(self, _: tarpc::context::Context) -> Result<BTreeMap<Payer, Usage>, Failure> {
        Ok(BTreeMap::new())
    }

    async fn audit(self, _: tarpc::context::Context) -> Result<Vec<quorate_rpc::kv::Act>, Failure> {
        Ok(Vec::new())
    }

    async fn commit(self, _: context::Context, _: CommitRequest) -> Result<CommitReply, Failure> {
        Err(Failure::refused(Reason::Overloaded))
    }

    async fn settle(self, _: context::Context, _: SettleRequest) -> Result<OutcomeReply, Failure> {
        Err(Failure::refused(Reason::Overloaded))
    }

    async fn layout(self, _: tarpc::context::Context) -> Option<Arc<Layout>> {
        None
    }

    async fn change_layout(
        self,
        _: tarpc::context::Context,
        _: LayoutRequest,
    ) -> Result<quorate_rpc::kv::LayoutReply, NotChanged> {
        Err(NotChanged::NotProven)
    }

    async fn confirm(self, _: context::Context, request: ConfirmRequest) {
        lock(&self.shared.confirmed).push((self.node, request));
    }
}

/// One copy of everything, with the real sibling sets, chain states and seals. The eventual and the linearizable
/// versions of a key know nothing of each other here.
struct Store {
    seal: ContextSeal,
    records: BTreeMap<(BucketId, Bytes), Siblings>,
    chains: BTreeMap<(BucketId, Bytes), PaxosState>,
    dots: u64,
}

/// What a change came to.
struct Done {
    changed: Changed,
    token: Token,
    context: SealedContext,
}

impl Store {
    fn new() -> Self {
        Self { seal: ContextSeal::new(CLUSTER, None), records: BTreeMap::new(), chains: BTreeMap::new(), dots: 0 }
    }

    fn read(&self, request: &ReadRequest, receipt: Receipt) -> ReadReply {
        let place = (request.bucket, request.key.clone());
        let chain =
            (request.level == Some(Level::Linearizable)).then(|| self.chains.get(&place).cloned().unwrap_or_default());
        let siblings = match &chain {
            Some(chain) => chain.siblings.clone(),
            None => self.records.get(&place).cloned().unwrap_or_default(),
        };
        let shown = siblings.visible().into_iter().map(|(dot, version)| Sibling {
            media_type: version.body.media_type().cloned(),
            value: version.value().expect("visible").clone(),
            dot,
            hlc: version.hlc,
            op: version.op,
            expiry: version.body.expires_ms().map(|at_ms| Expiry { at_ms, left_ms: at_ms }),
        });
        let context = self.seal.seal(request.bucket, &request.key, siblings.context());
        ReadReply {
            siblings: shown.collect(),
            context,
            token: chain.map(|chain| chain.token()),
            unseen: 0,
            is_hidden: false,
            staleness: None,
            receipt,
        }
    }

    fn change(&mut self, bucket: BucketId, key: &Bytes, change: &Change, op: OpId) -> Result<Done, Failure> {
        self.dots += 1;
        let author = Authorship {
            ballot: Ballot { epoch: RingEpoch(1), counter: self.dots, node: NodeId(1), boot: BootId(1) },
            hlc: Hlc(self.dots),
            op: Some(op),
        };
        let state = self.chains.entry((bucket, key.clone())).or_default();
        let recorded = match state.once.look(&op) {
            Lookup::Known(recorded) => recorded,
            Lookup::Superseded => {
                return Err(Failure { outcome: Outcome::Unknown, ..Failure::refused(Reason::Superseded) });
            }
            Lookup::TooOld => {
                let reason = Reason::OpIdTooOld { horizon_ms: state.once.horizon_ms() };
                return Err(Failure { outcome: Outcome::Unknown, ..Failure::refused(reason) });
            }
            Lookup::New => {
                let (next, effect) = state.begun(author.ballot).apply(change, author, &Pager::none());
                let (token, current) = (next.token(), next.values().collect());
                let (recorded, told) = match effect {
                    Effect::Applied(result) => (Recorded::Applied { token, result }, None),
                    Effect::CasFailed => (
                        Recorded::CasFailed { token },
                        Some(Changed::Conflict { current: Some(current), recorded: true }),
                    ),
                    Effect::Inapplicable(why) => (Recorded::Inapplicable(why), None),
                };
                *state = next.record(&op, recorded.clone(), author).expect("few clients");
                if let Some(changed) = told {
                    let context = self.seal.seal(bucket, key, state.siblings.context());
                    return Ok(Done { changed, token, context });
                }
                recorded
            }
        };
        let context = self.seal.seal(bucket, key, state.siblings.context());
        match recorded {
            Recorded::Applied { token, result } => Ok(Done { changed: Changed::Applied { result }, token, context }),
            Recorded::CasFailed { token } => {
                Ok(Done { changed: Changed::Conflict { current: None, recorded: true }, token, context })
            }
            Recorded::Inapplicable(why) => Err(Failure::refused(Reason::Inapplicable { why })),
            Recorded::Settled => Err(Failure::refused(Reason::Settled)),
        }
    }

    fn outcome(&mut self, request: &OutcomeRequest) -> OutcomeReply {
        let OutcomeRequest { bucket, key, op, settle, .. } = request;
        let state = self.chains.entry((*bucket, key.clone())).or_default();
        match state.once.look(op) {
            Lookup::Known(Recorded::Applied { token, result }) => OutcomeReply::Applied { token: Some(token), result },
            Lookup::Known(Recorded::CasFailed { .. }) => OutcomeReply::NotApplied(NotAppliedWhy::Conflict),
            Lookup::Known(Recorded::Inapplicable(why)) => OutcomeReply::NotApplied(NotAppliedWhy::Inapplicable(why)),
            Lookup::Known(Recorded::Settled) => OutcomeReply::NotApplied(NotAppliedWhy::Settled),
            Lookup::Superseded => OutcomeReply::Unknown(UnknownWhy::Superseded),
            Lookup::TooOld => OutcomeReply::Unknown(UnknownWhy::Forgotten),
            Lookup::New if *settle => {
                state.once.record(op, Recorded::Settled, 1).expect("few clients");
                OutcomeReply::NotApplied(NotAppliedWhy::Settled)
            }
            Lookup::New => OutcomeReply::Unknown(UnknownWhy::NotContained),
        }
    }

    fn write(
        &mut self,
        node: NodeId,
        request: &WriteRequest,
    ) -> Result<(Dot, SealedContext, Option<SealedContext>), Failure> {
        let (bucket, key) = (request.bucket, &request.key);
        let open = |sealed| {
            self.seal.open(bucket, key, sealed).map_err(|InvalidContext| Failure::refused(Reason::InvalidContext))
        };
        let session = request.session.as_ref().map(open).transpose()?;
        let record = self.records.entry((bucket, key.clone())).or_default();
        let context = match &request.context {
            WriteContext::Seen(sealed) => self
                .seal
                .open(bucket, key, sealed)
                .map_err(|InvalidContext| Failure::refused(Reason::InvalidContext))?,
            WriteContext::Blind => record.context().clone(),
            WriteContext::Concurrent => Context::empty(),
        };
        self.dots += 1;
        let dot = Dot { actor: Actor::Node { node, epoch: KeyEpoch(self.dots) }, n: 1 };
        let version =
            Version { body: request.body.clone(), hlc: Hlc(self.dots), op: Some(request.op), is_blind: false };
        record.merge(&Siblings::delta(context.clone(), dot, version));
        let seal = |context: &Context| self.seal.seal(bucket, key, context);
        Ok((dot, seal(&context.with(dot)), session.map(|seen| seal(&seen.with(dot)))))
    }
}
