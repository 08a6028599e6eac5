//! What clients may ask.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use quorate_anti_entropy::MerkleTrees;
use quorate_node::admission::quota;
use quorate_node::env::{Runtime, Storage};
use quorate_node::reconfiguration::layout::Stage;
use quorate_node::service;
use quorate_node::service::guard::NodeCall;
use quorate_protocol::admission::quota::{Payer, Usage};
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::client::watch::News;
use quorate_protocol::membership::generation::Generation;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, ProtocolVersion};
use quorate_rpc::kv::{
    Act, ChangeReply, ChangeRequest, CommitReply, CommitRequest, ConfirmRequest, Doors, KeyValue, KeyValueRequest,
    KeyValueResponse, LayoutReply, LayoutRequest, NewsRequest, NotChanged, OutcomeReply, OutcomeRequest,
    PartitionStatus, ReadReply, ReadRequest, ScanReply, ScanRequest, SettleRequest, Sibling, Status, TimeBounds,
    Topology, WriteReply, WriteRequest, Writes,
};
use quorate_rpc::tarpc::context::Context;
use quorate_rpc::tarpc::server::Serve;

use super::calls::Work;
use crate::admission::audit::Asker;
use crate::coordinator;
use crate::membership::layout;
use crate::metrics::progress;
use crate::node::Node;

/// One client's connection.
#[derive(Clone)]
pub(crate) struct KvService {
    pub(crate) node: Arc<Node>,
    /// It is an operator's, who asks how the node is and nothing else.
    pub(crate) is_operators: bool,
    pub(crate) asker: Arc<Asker>,
    /// No answer may hold anything of a later version.
    pub(crate) version: ProtocolVersion,
}

impl KvService {
    /// Begins a call.
    pub(crate) fn begin(&self, message: KeyValueRequest) -> Work<'_, KeyValueResponse> {
        if self.is_free() { self.serve_call(message) } else { self.guarded(message).boxed() }
    }

    /// Begins a call that may be made. The frequent ones go straight to the coordinator: the work that tarpc makes of a
    /// call has room for the largest of all, which would be copied several times.
    pub(super) fn serve_call(&self, message: KeyValueRequest) -> Work<'_, KeyValueResponse> {
        match (self.serving(), message) {
            (Ok(node), KeyValueRequest::Read { request }) => {
                service::read(node, request).map(|answer| Ok(KeyValueResponse::Read(answer))).boxed()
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

    /// Does what is done at once for an operator, with a line in the audit log.
    async fn act(&self, what: &str, act: impl FnOnce(&Node)) {
        if self.is_operators {
            let audit = self.node.auditor(&self.asker, what.to_owned());
            audit(Stage::Begun).await;
            act(&self.node);
            audit(Stage::Done).await;
        }
    }

    /// The answer to [`KeyValue::time`].
    pub(crate) fn time_bounds(&self) -> Option<TimeBounds> {
        self.node.clock.bounds(|| self.node.placement.layout().members().len() == 1)
    }

    /// The layout as the caller may see it, and can read it.
    fn shown(&self, layout: Arc<Layout>) -> Arc<Layout> {
        let layout =
            if layout.version() > self.version { Arc::new(layout.for_client_of(self.version)) } else { layout };
        if self.may(&layout, NodeCall::Users).is_ok() { layout } else { Arc::new(layout.without_users()) }
    }

    /// The node, for who may read and write.
    fn serving(&self) -> Result<&Node, Failure> {
        if self.is_operators { Err(Refusal::Malformed.into()) } else { Ok(&self.node) }
    }
}

impl KeyValue for KvService {
    async fn read(self, _: Context, request: ReadRequest) -> Result<ReadReply, Failure> {
        Box::pin(service::read(self.serving()?, request)).await
    }

    async fn write(self, _: Context, request: WriteRequest) -> Result<WriteReply, Failure> {
        Box::pin(service::write(self.serving()?, request)).await
    }

    async fn write_many(self, _: Context, Writes(writes): Writes) -> Result<Vec<Result<WriteReply, Failure>>, Failure> {
        let node = self.serving()?;
        let go_together = service::check_batch(node, &writes)?;
        node.metrics.batches.inc();
        if go_together && self.is_free() {
            return Ok(Box::pin(service::write_many(node, writes)).await);
        }
        // Each owns its request: the value of one that was refused does not stay while another one waits.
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
        Box::pin(coordinator::commit(self.serving()?, request)).await
    }

    async fn settle(self, _: Context, request: SettleRequest) -> Result<OutcomeReply, Failure> {
        Box::pin(service::settle(self.serving()?, request)).await
    }

    async fn scan(self, _: Context, request: ScanRequest) -> Result<ScanReply, Failure> {
        Box::pin(service::scan(self.serving()?, request)).await
    }

    async fn news(self, _: Context, request: NewsRequest) -> Result<News<Bytes>, Failure> {
        Box::pin(news(self.serving()?, request)).await
    }

    async fn copy(self, _: Context, bucket: BucketId, key: Bytes) -> Result<Vec<Sibling>, Failure> {
        Box::pin(service::copy(self.serving()?, bucket, key)).await
    }

    async fn doors(self, _: Context) -> Doors {
        self.node.doors.clone()
    }

    async fn versions(self, _: Context) -> Versions {
        self.node.versions()
    }

    async fn topology(self, _: Context) -> Topology {
        self.node.placement.wire()
    }

    async fn status(self, _: Context) -> Status {
        self.node.inspect(self.is_operators, status).await
    }

    async fn partitions(self, _: Context) -> Vec<PartitionStatus> {
        self.node.inspect(self.is_operators, progress::partitions).await
    }

    async fn metrics(self, _: Context) -> String {
        self.node.inspect(self.is_operators, Node::render_metrics).await
    }

    async fn tick(self, _: Context) -> u64 {
        self.node.clock.tick().0
    }

    async fn time(self, _: Context) -> Option<TimeBounds> {
        self.time_bounds()
    }

    async fn compare(self, _: Context) {
        self.act("compare with all peers", |node| node.tasks.compare_now.raise()).await;
    }

    async fn scrub(self, _: Context) {
        self.act("scrub", |node| node.tasks.scrub.now.raise()).await;
    }

    async fn layout(self, _: Context) -> Option<Arc<Layout>> {
        self.is_operators.then(|| self.shown(self.node.placement.layout()))
    }

    async fn change_layout(self, _: Context, request: LayoutRequest) -> Result<LayoutReply, NotChanged> {
        if !self.is_operators {
            return Err(NotChanged::NotProven);
        }
        if let Err(reason) = self.may(&self.node.placement.layout(), NodeCall::Change(&request.change)) {
            return Err(NotChanged::Denied(self.refused(reason).await));
        }
        let layout = Box::pin(layout::change(&self.node, (&self.asker, self.version), request)).await?;
        // A proof of a layout without its users would let somebody pass that off as the real one.
        let key = self.node.peer_key.as_ref().filter(|_| self.may(&layout, NodeCall::Users).is_ok());
        Ok(LayoutReply::new(self.shown(layout), key))
    }

    async fn usage(self, _: Context) -> Result<BTreeMap<Payer, Usage>, Failure> {
        Ok(if self.is_operators { Box::pin(quota::count(&*self.node)).await } else { BTreeMap::new() })
    }

    async fn audit(self, _: Context) -> Result<Vec<Act>, Failure> {
        let newest = |node: &Node| {
            node.audit.newest().inspect_err(|error| tracing::warn!(%error, "the audit log cannot be read"))
        };
        let acts = self.node.inspect(self.is_operators, newest).await;
        acts.or(Err(Failure::refused(Reason::Refused { refusal: Refusal::StoreFailed })))
    }

    async fn confirm(self, _: Context, ConfirmRequest { client, confirmed }: ConfirmRequest) {
        self.node.tasks.confirm(client, &confirmed);
    }
}

/// Says which keys have changed, once some have.
async fn news(node: &Node, request: NewsRequest) -> Result<News<Bytes>, Failure> {
    let patience = Duration::from_micros(service::patience_for_news(node, &request)?);
    tokio::select! {
        news = node.store.news(request.followed, request.since, patience) => Ok(news),
        () = node.stopping.cancelled() => Err(Failure::refused(Reason::ShuttingDown)),
    }
}

/// Reads directories and the engine's measures: not for threads that run async tasks.
fn status(node: &Node) -> Status {
    let records = node.store.properties().into_iter().find(|(name, _)| *name == "estimated_records");
    let (moved, moved_in_ms) = node.healing.moved();
    Status {
        node: node.me(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boot: node.boot.0 - Generation::of_boot(node.boot).boot_base().0,
        uptime_seconds: node.started.elapsed().as_secs(),
        writable: node.store.takes_values(),
        faults_enabled: node.faults_enabled,
        partitions: node.placement.load(),
        records: records.map_or(0, |(_, count)| count),
        records_deleted: node.store.with_trees(MerkleTrees::all_deleted),
        disk_bytes: node.store.disk_bytes().unwrap_or(0),
        requests_in_flight: u64::try_from(node.metrics.in_flight.inner().load(Ordering::Relaxed)).unwrap_or(0),
        peers: progress::peers(node),
        refusal: node.refusal(),
        bug: node.options.defect.map(|bug| bug.name().to_owned()),
        wall_ms: node.clock.wall_ms(),
        damaged_files: node.store.damaged_files(),
        moved,
        moved_in_ms,
        unreadable: quorate_node::repair::sync::unreadable(node),
        scrubbed_ms: node.tasks.scrub.began().map(|began| progress::ms_since(node, began)),
    }
}
