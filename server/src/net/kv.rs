//! The key-value service: RPCs of clients and operators.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use quorate_anti_entropy::MerkleTrees;
use quorate_node::admission::quota;
use quorate_node::membership::impairment;
use quorate_node::reconfiguration::healing;
use quorate_node::reconfiguration::layout::Stage;
use quorate_node::service::guard::NodeCall;
use quorate_node::{coordinator, service, snapshot};
use quorate_protocol::admission::quota::{Payer, Usage};
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::feed::{FeedReply, FeedRequest, Freshness};
use quorate_protocol::api::range::RangeEnd;
use quorate_protocol::api::snapshot::{SnapshotId, SnapshotReply, SnapshotRequest};
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::client::watch::News;
use quorate_protocol::client::watch::polls::Replicas;
use quorate_protocol::membership::generation::Generation;
use quorate_protocol::membership::layout::{Group, Layout, Regions, View};
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::membership::rebalance::role;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::record::Role;
use quorate_protocol::{BucketId, ProtocolVersion};
use quorate_ring::NodeId;
use quorate_rpc::activity::Activity;
use quorate_rpc::kv::{
    Act, ChangeReply, ChangeRequest, CommandRequest, CommitReply, CommitRequest, ConfirmRequest, CountReply,
    Diagnostics, Doors, FollowRequest, KeyValue, KeyValueRequest, KeyValueResponse, LayoutReply, LayoutRequest,
    LinkReport, MoveProgress, NotChanged, OutcomeReply, OutcomeRequest, PartitionStatus, QueryReply, QueryRequest,
    ReadReply, ReadRequest, ScanReply, ScanRequest, SettleRequest, Sibling, Status, TimeBounds, Topology, WriteReply,
    WriteRequest, Writes,
};
use quorate_rpc::tarpc::context::Context;
use quorate_rpc::tarpc::server::Serve;
use quorate_rpc::trace::TraceParent;
use tokio::sync::oneshot;

use super::calls::Work;
use crate::admission::audit::Asker;
use crate::env::TokioEnv;
use crate::membership::layout;
use crate::metrics::progress;
use crate::node::Server;
use crate::trace::Scope;
use crate::wakeups::each_poll_together;

/// How much of the description of a restore goes into the audit log.
const RESTORED_CHARS_MAX: usize = 1_000;

/// The key-value service for one client's connection.
#[derive(Clone)]
pub(crate) struct KvService {
    pub(crate) server: Arc<Server>,
    /// Whether this is an operator's connection, which cannot read or write keys.
    pub(crate) is_operators: bool,
    pub(crate) asker: Arc<Asker>,
    /// No answer may hold anything of a later version.
    pub(crate) version: ProtocolVersion,
    /// The slot of the connection. A gateway in this process has none.
    pub(crate) slot: Option<Arc<crate::ConnectionSlot>>,
}

impl KvService {
    /// Begins a call.
    pub(crate) fn begin(&self, message: KeyValueRequest) -> Work<'_, KeyValueResponse> {
        if self.has_traps() {
            return Box::pin(self.serve_trapped(message));
        }
        let is_plain = !self.server.node.env.tracer.is_on() && !matches!(message, KeyValueRequest::Traced { .. });
        if is_plain && self.is_free() { self.serve_call(message) } else { self.begin_in_scope(message) }
    }

    #[inline(never)]
    pub(super) fn begin_in_scope(&self, mut message: KeyValueRequest) -> Work<'_, KeyValueResponse> {
        let (tracer, mut given) = (&self.server.node.env.tracer, None);
        if let KeyValueRequest::Traced { parent, call } = message {
            let Some(call) = postcard::from_bytes(&call).ok().filter(KeyValueRequest::is_traceable) else {
                return Box::pin(async {
                    Err(quorate_rpc::kv::refusal(&Reason::Refused { refusal: Refusal::Malformed }))
                });
            };
            (message, given) = (call, Some(parent));
        }
        let span = (tracer.is_on() && message.is_traceable()).then(|| tracer.of_client(given)).flatten();
        let scope = Scope { asker: self.asker.principal.user_name().map(|_| Arc::clone(&self.asker)), span };
        scope.run(if self.is_free() { self.serve_call(message) } else { self.guarded(message).boxed() })
    }

    /// Begins an authorised call. Frequent calls bypass tarpc's dispatch: its future is as large as that of the largest
    /// call, and would be copied several times.
    pub(super) fn serve_call(&self, message: KeyValueRequest) -> Work<'_, KeyValueResponse> {
        match (self.serving(), message) {
            (Ok(node), KeyValueRequest::Read { request }) => {
                service::read(node, request).map(|answer| Ok(KeyValueResponse::Read(answer))).boxed()
            }
            (Ok(node), KeyValueRequest::ReadBounded { request }) => service::read(node, request)
                .map(|answer| Ok(KeyValueResponse::ReadBounded(answer.map(bounded))))
                .boxed(),
            (Ok(node), KeyValueRequest::Query { request }) => {
                service::query(node, request).map(|answer| Ok(KeyValueResponse::Query(answer))).boxed()
            }
            (Ok(node), KeyValueRequest::Write { request }) => {
                service::write(node, request).map(|answer| Ok(KeyValueResponse::Write(answer))).boxed()
            }
            (Ok(node), KeyValueRequest::Change { request }) => {
                service::change(node, request).map(|answer| Ok(KeyValueResponse::Change(answer))).boxed()
            }
            (_, message) => self.clone().serve().serve(Context::current(), message).boxed(),
        }
    }

    /// Runs an operator's command, and records it in the audit log.
    async fn act(&self, what: &str, act: impl FnOnce(&Server)) {
        if self.is_operators {
            let audit = self.server.auditor(&self.asker, what.to_owned());
            audit(Stage::Begun).await;
            act(&self.server);
            audit(Stage::Done).await;
        }
    }

    /// The answer to [`KeyValue::time`].
    pub(crate) fn time_bounds(&self) -> Option<TimeBounds> {
        self.server.node.time_bounds().map(|(earliest_ms, latest_ms)| TimeBounds { earliest_ms, latest_ms })
    }

    /// Returns the layout in a form that the caller can decode, and without the users if the caller may not see them.
    fn shown(&self, layout: Arc<Layout>) -> Arc<Layout> {
        let layout = self.readable(layout);
        if self.may(&layout, NodeCall::Users).is_ok() { layout } else { Arc::new(layout.without_users()) }
    }

    /// The layout in a form that the caller's release can decode.
    fn readable(&self, layout: Arc<Layout>) -> Arc<Layout> {
        if layout.version() > self.version { Arc::new(layout.for_client_of(self.version)) } else { layout }
    }

    /// The node, unless this is an operator's connection.
    fn serving(&self) -> Result<&quorate_node::Node<TokioEnv>, Failure> {
        if self.is_operators { Err(Refusal::Malformed.into()) } else { Ok(&self.server.node) }
    }
}

impl KeyValue for KvService {
    async fn read(self, _: Context, request: ReadRequest) -> Result<ReadReply, Failure> {
        Box::pin(service::read(self.serving()?, request)).await
    }

    async fn read_bounded(self, _: Context, request: ReadRequest) -> Result<(ReadReply, Option<Staleness>), Failure> {
        Box::pin(service::read(self.serving()?, request)).await.map(bounded)
    }

    async fn retired_feed(self, _: Context) {}

    async fn feed_dated(
        self,
        _: Context,
        request: FeedRequest,
        freshness: Freshness,
    ) -> Result<Option<(FeedReply, Freshness)>, Failure> {
        Box::pin(service::feed::page(self.serving()?, request, &freshness)).await
    }

    async fn query(self, _: Context, request: QueryRequest) -> Result<QueryReply, Failure> {
        Box::pin(service::query(self.serving()?, request)).await
    }

    async fn write(self, _: Context, request: WriteRequest) -> Result<WriteReply, Failure> {
        Box::pin(service::write(self.serving()?, request)).await
    }

    async fn write_many(self, _: Context, Writes(writes): Writes) -> Result<Vec<Result<WriteReply, Failure>>, Failure> {
        let node = self.serving()?;
        let go_together = service::check_batch(node, &writes)?;
        self.server.metrics.batches.inc();
        if go_together && self.is_free() && !self.has_traps() {
            return Ok(Box::pin(service::write_many(node, writes)).await);
        }
        // Each call owns its request, so the value of a refused write is freed while another write waits.
        let answers = join_all(writes.into_iter().map(|request| self.begin(KeyValueRequest::Write { request }))).await;
        let of_write = |answer| match answer {
            Ok(KeyValueResponse::Write(answer)) => answer,
            _ => unreachable!("a write gets the answer of a write"),
        };
        Ok(answers.into_iter().map(of_write).collect())
    }

    async fn change(self, _: Context, request: ChangeRequest) -> Result<ChangeReply, Failure> {
        Box::pin(service::change(self.serving()?, request)).await
    }

    async fn outcome(self, _: Context, request: OutcomeRequest) -> Result<OutcomeReply, Failure> {
        Box::pin(service::outcome(self.serving()?, request)).await
    }

    async fn commit(self, _: Context, request: CommitRequest) -> Result<CommitReply, Failure> {
        self.serving()?;
        Box::pin(commit(&self.server, request)).await
    }

    async fn settle(self, _: Context, request: SettleRequest) -> Result<OutcomeReply, Failure> {
        Box::pin(service::settle(self.serving()?, request)).await
    }

    async fn scan(self, _: Context, request: ScanRequest) -> Result<ScanReply, Failure> {
        Box::pin(service::scan(self.serving()?, request)).await
    }

    async fn scan_to(self, context: Context, mut request: ScanRequest, end: RangeEnd) -> Result<ScanReply, Failure> {
        request.range.end = end;
        self.scan(context, request).await
    }

    async fn count(self, _: Context, request: ScanRequest) -> Result<CountReply, Failure> {
        Box::pin(service::count(self.serving()?, request)).await
    }

    async fn activity(self, _: Context) -> Result<Activity, Failure> {
        Ok(self.server.inspect(self.is_operators, move |server| server.activity(&self.asker.principal)).await)
    }

    async fn traced(self, _: Context, _: TraceParent, _: Bytes) {
        unreachable!("`begin` unpacks it");
    }

    async fn snapshot(self, _: Context, id: SnapshotId, request: SnapshotRequest) -> Result<SnapshotReply, Failure> {
        let reply = Box::pin(snapshot::serve(self.serving()?, id, request)).await?;
        let SnapshotReply::Begun { layout, directories } = reply else { return Ok(reply) };
        // One line is enough, since no key leaves before this reply. A service may make a backup every minute.
        self.server.auditor(&self.asker, "take a snapshot for a backup".to_owned())(Stage::Done).await;
        Ok(SnapshotReply::Begun { layout: self.readable(layout), directories })
    }

    async fn audit_restore(self, _: Context, what: String, is_done: bool) {
        let what = "restore ".chars().chain(what.chars().take(RESTORED_CHARS_MAX)).collect();
        self.server.auditor(&self.asker, what)(if is_done { Stage::Done } else { Stage::Begun }).await;
    }

    async fn retired_news(self, _: Context) {}

    async fn follow(self, _: Context, request: FollowRequest) -> Result<(News<Bytes>, Replicas), Failure> {
        Box::pin(until_stopped(&self.server, service::follow(self.serving()?, request))).await
    }

    async fn copy(self, _: Context, bucket: BucketId, key: Bytes) -> Result<Vec<Sibling>, Failure> {
        Box::pin(service::copy(self.serving()?, bucket, key)).await
    }

    async fn doors(self, _: Context) -> Doors {
        self.server.doors.clone()
    }

    async fn versions(self, _: Context) -> Versions {
        self.server.node.versions()
    }

    async fn cluster_version(self, _: Context) -> ProtocolVersion {
        self.server.node.layout().version()
    }

    async fn command(self, _: Context, request: CommandRequest) -> Result<Bytes, Failure> {
        self.serving()?;
        // A node takes calls a moment before its gateway is there.
        let runner = self.server.command_runner.get().and_then(std::sync::Weak::upgrade);
        let (runner, slot) = runner.zip(self.slot).ok_or(Reason::Overloaded)?;
        if request.words.is_empty() {
            return Ok(Bytes::new());
        }
        runner.run(self.asker.principal.clone(), slot, request).await
    }

    async fn topology(self, _: Context) -> Topology {
        let mut topology = layout::topology(&self.server);
        // An earlier client then guesses wrongly only where an even ring differs, and any node serves it there.
        let headroom = &mut topology.ring.headroom;
        *headroom = headroom.evened(headroom.is_even() && self.version.places_evenly());
        topology
    }

    async fn status(self, _: Context) -> Status {
        self.server.inspect(self.is_operators, status).await
    }

    async fn partitions(self, _: Context) -> Vec<PartitionStatus> {
        self.server.inspect(self.is_operators, progress::partitions).await
    }

    async fn regions(self, _: Context) -> Regions {
        self.server.node.layout().regions().clone()
    }

    async fn lag(self, _: Context) -> BTreeMap<quorate_ring::Region, u64> {
        self.server.node.lag_ms()
    }

    async fn move_progress(self, _: Context) -> MoveProgress {
        if self.is_operators { self.server.inspect(true, progress::moves).await } else { MoveProgress::default() }
    }

    async fn view(self, _: Context) -> Option<View> {
        if self.is_operators {
            self.server.inspect(true, |server| Some(healing::view(&server.node))).await
        } else {
            None
        }
    }

    async fn links(self, _: Context) -> LinkReport {
        let node = &self.server.node;
        let (slow, half_connected) = (impairment::slow_peers(node), impairment::half_connected(node));
        LinkReport { round_trip_micros: node.peers.round_trip_micros(), slow, half_connected }
    }

    async fn diagnostics(self, _: Context) -> Result<Diagnostics, Failure> {
        let collect = |server: &Server| Diagnostics {
            settings: server.config.render(),
            reloaded: server.reloaded.lock().clone(),
            log: crate::log::recent(),
        };
        Ok(self.server.inspect(self.is_operators, collect).await)
    }

    async fn metrics(self, _: Context) -> String {
        self.server.inspect(self.is_operators, Server::render_metrics).await
    }

    async fn tick(self, _: Context) -> u64 {
        self.server.node.now().0
    }

    async fn time(self, _: Context) -> Option<TimeBounds> {
        self.time_bounds()
    }

    async fn compare(self, _: Context) {
        let sync = |server: &Server| {
            quorate_node::replica::worst_case::end_lag(&server.node);
            quorate_node::repair::sync::start_with_all(&server.node);
        };
        self.act("compare with all peers", sync).await;
    }

    async fn scrub(self, _: Context) {
        self.act("scrub", |server| server.node.scrub.now.raise()).await;
    }

    async fn layout(self, _: Context) -> Option<Arc<Layout>> {
        self.is_operators.then(|| self.shown(self.server.node.layout()))
    }

    async fn change_layout(self, _: Context, request: LayoutRequest) -> Result<LayoutReply, NotChanged> {
        if !self.is_operators {
            return Err(NotChanged::NotProven);
        }
        if let Err(reason) = self.may(&self.server.node.layout(), NodeCall::Change(&request.change)) {
            return Err(NotChanged::Denied(self.refused(reason).await));
        }
        let layout = Box::pin(layout::change(&self.server, (Arc::clone(&self.asker), self.version), request)).await?;
        // No proof for a layout without its users: the caller could pass it off as the real one.
        let key = self.server.peer_key.as_ref().filter(|_| self.may(&layout, NodeCall::Users).is_ok());
        Ok(LayoutReply::new(self.shown(layout), key))
    }

    async fn usage(self, _: Context) -> Result<BTreeMap<Payer, Usage>, Failure> {
        Ok(if self.is_operators { Box::pin(quota::count(&self.server.node)).await } else { BTreeMap::new() })
    }

    async fn audit(self, _: Context) -> Result<Vec<Act>, Failure> {
        let newest = |server: &Server| {
            server.audit.newest().inspect_err(|error| tracing::warn!(%error, "the audit log cannot be read"))
        };
        let acts = self.server.inspect(self.is_operators, newest).await;
        acts.or(Err(Failure::refused(Reason::Refused { refusal: Refusal::StoreFailed })))
    }

    async fn confirm(self, _: Context, ConfirmRequest { client, confirmed }: ConfirmRequest) {
        self.server.node.confirm(client, &confirmed);
    }
}

fn bounded(reply @ ReadReply { staleness, .. }: ReadReply) -> (ReadReply, Option<Staleness>) {
    (reply, staleness)
}

/// Serves a watch, until the node stops.
async fn until_stopped<T>(server: &Server, watch: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    server.stopping.run_until_cancelled(watch).await.unwrap_or_else(|| Err(Reason::ShuttingDown.into()))
}

/// Commits a transaction in a task of its own, which goes on if the client leaves.
async fn commit(server: &Arc<Server>, request: CommitRequest) -> Result<CommitReply, Failure> {
    let (checked, (sender, reply)) = (service::check_commit(&server.node, request)?, oneshot::channel());
    server.spawn(move |server| {
        Scope::current().run(Box::pin(async move {
            each_poll_together(pin!(service::commit(&server.node, checked, |it| drop(sender.send(it))))).await;
        }))
    });
    reply.await.unwrap_or_else(|_| Err(coordinator::stopped()))
}

/// Partition replicas that this node has, over all replica counts that buckets use.
fn replica_count(layout: &Layout, me: NodeId) -> u64 {
    let used = layout.iter().filter(|(group, _)| *group != Group::OF_LAYOUT && layout.is_used(*group));
    used.filter(|(_, placed)| role(placed, me) == Role::Home).count() as u64
}

/// Reads directories and the engine's measures: not for threads that run async tasks.
fn status(server: &Server) -> Status {
    let records = server.store.properties().into_iter().find(|(name, _)| *name == "estimated_records");
    let (moved, moved_in_ms) = server.healing.moved();
    // A sync leaves out undecided keys, so it is only as recent as the last try to finish each of them.
    let untried_ms = server.node.undecided().untried_since().map(|since| progress::ms_since(server, since));
    let mut peers = progress::peers(server);
    peers.iter_mut().for_each(|peer| peer.compared_ms = peer.compared_ms.map(|ms| ms.max(untried_ms.unwrap_or(0))));
    Status {
        node: server.node.me(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boot: server.boot.0 - Generation::of_boot(server.boot).boot_base().0,
        uptime_seconds: server.started.elapsed().as_secs(),
        writable: server.store.takes_values(),
        faults_enabled: server.faults_enabled,
        partitions: replica_count(&server.node.layout(), server.node.me()),
        // The engine subtracts each deletion twice, so after many purges its estimate falls to zero.
        records: records.map_or(0, |(_, count)| count).max(server.node.storage.with_trees(MerkleTrees::all_keys)),
        records_deleted: server.node.storage.with_trees(MerkleTrees::all_deleted),
        disk_bytes: server.store.disk_bytes().unwrap_or(0),
        requests_in_flight: server.node.in_flight.count() as u64,
        peers,
        refusal: server.node.identity.refusal(),
        bug: server.node.options().defect.map(|bug| bug.name().to_owned()),
        wall_ms: server.node.env.clock.wall_ms(),
        damaged_files: server.store.damaged_files(),
        moved,
        moved_in_ms,
        unreadable: quorate_node::repair::sync::unreadable(&server.node),
        scrubbed_ms: server.node.scrub.began().map(|began| progress::ms_since(server, began)),
    }
}
