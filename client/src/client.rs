//! The client: one value that knows the cluster, shared by all tasks of a program.

mod default_bucket;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quorate_protocol::admission::quota::{Payer, Usage};
use quorate_protocol::admission::users::UserName;
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::api::snapshot::{Query, SnapshotId, SnapshotReply, SnapshotRequest};
use quorate_protocol::client::hedging::HedgeBudget;
use quorate_protocol::client::op_ids::RequestSlots;
use quorate_protocol::client::retry::AttemptOptions;
use quorate_protocol::client::unsettled::UnknownWrites;
use quorate_protocol::membership::layout::{Layout, LayoutRefusal, Regions, UpgradeBlocker, View};
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::transaction::votes::KeyName;
use quorate_protocol::{BucketId, BucketProperties, ClientId, Tick};
use quorate_ring::{NodeId, Ring};
use quorate_rpc::activity::Activity;
use quorate_rpc::kv::{
    Act, ConfirmRequest, Diagnostics, Doors, LayoutRequest, LinkReport, MoveProgress, NotChanged, PartitionStatus,
    Sibling, Status, Topology,
};
use rand::seq::IteratorRandom;
use tarpc::client::RpcError;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, warn};

use crate::bucket::Bucket;
use crate::builder::ClientBuilder;
use crate::error::{ConnectError, Error, Subject, Unreached, Verb};
use crate::kv::watch::WATCHES_MAX;
use crate::net::conditions::{self, Limit};
use crate::net::link::{Channel, Link, LinkError, TopologyError, call_context};
use crate::net::topology::{LinkSettings, REFRESH_WAIT, Snapshot};
use crate::operation::clock::{Budget, Clock, micros};
use crate::operation::{DEFAULT_BUCKET, Settings, operation};
use crate::session::Session;
use crate::transaction::commit::UnknownTransactions;

/// Time-out for confirming operations to a node.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(100);

/// How often a client that has operations asks about the links between the nodes, in microseconds.
const LINKS_EVERY: u64 = 1_000_000;

/// A client of one cluster. Clones share everything: connections, what is known of the nodes, and the client id that
/// writes carry.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_client::{Client, Level};
///
/// let kv = Client::connect("127.0.0.1:7400,127.0.0.1:7401").await?;
/// let read = kv.get("cart:7").at_level(Level::Quorum).await?;
/// match read.single() {
///     Ok(value) => println!("{value:?}"),
///     Err(conflict) => println!("{} concurrent values", conflict.siblings().len()),
/// }
/// let written = kv.put("cart:7", "milk").context(read.context()).await?;
/// kv.delete("cart:7").context(written.context()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    default_bucket: Arc<str>,
    settings: Settings,
}

/// The state that all clones of a client share.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) options: AttemptOptions,
    pub(crate) hedge_budget: Mutex<HedgeBudget>,
    pub(crate) clock: Clock,
    pub(crate) link_settings: LinkSettings,
    pub(crate) snapshot: ArcSwap<Snapshot>,
    /// Tick of the last refresh that an operation caused; zero before the first.
    refreshed_at: AtomicU64,
    refreshing: tokio::sync::Mutex<()>,
    /// The tick from which an operation asks about the links between the nodes again.
    links_due: AtomicU64,
    client: ClientId,
    /// The user who has logged in. Nodes accept only operation ids of that user.
    pub(crate) user: Option<UserName>,
    pub(crate) lanes: Mutex<RequestSlots>,
    /// The request slots of transactions. They use another client id, because nothing is ever confirmed in these slots.
    pub(crate) transaction_lanes: Mutex<RequestSlots>,
    pub(crate) unknown_transactions: Mutex<UnknownTransactions>,
    pub(crate) unknown_writes: Mutex<UnknownWrites<KeyName>>,
    /// Makes tasks take turns to resolve the operations of one key.
    pub(crate) settling: Session,
    /// A node has said that the cluster has receipts.
    pub(crate) has_receipts: AtomicBool,
    /// Makes tasks take turns to update one key at `linearizable`. This session only orders tasks, and records nothing
    /// that they see.
    pub(crate) updates: Session,
    /// Room for keys and prefixes that are followed.
    pub(crate) watches: Arc<Semaphore>,
}

impl Client {
    /// Connects to the cluster of the given addresses, separated by commas. One that answers is enough.
    ///
    /// # Errors
    /// [`ConnectError`] when an address is invalid, or no node answers.
    pub async fn connect(seeds: &str) -> Result<Self, ConnectError> {
        Self::builder().seeds(seeds).connect().await
    }

    /// A client with other settings than the usual ones.
    #[must_use]
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(crate) fn new(
        snapshot: Snapshot,
        (options, link_settings): (AttemptOptions, LinkSettings),
        user: Option<&UserName>,
        mut settings: Settings,
    ) -> Self {
        let [client, of_transactions] =
            rand::random::<[u128; 2]>().map(ClientId).map(|random| user.map_or(random, |user| user.client(random)));
        settings.via = link_settings.local.as_ref().map(|node| node.id());
        let inner = Inner {
            options,
            hedge_budget: Mutex::default(),
            clock: link_settings.clock,
            link_settings,
            snapshot: ArcSwap::from_pointee(snapshot),
            refreshed_at: AtomicU64::new(0),
            links_due: AtomicU64::new(LINKS_EVERY),
            refreshing: tokio::sync::Mutex::new(()),
            client,
            user: user.cloned(),
            lanes: Mutex::new(RequestSlots::new(client, options.options)),
            unknown_transactions: Mutex::default(),
            transaction_lanes: Mutex::new(RequestSlots::new(of_transactions, options.options)),
            updates: Session::new(),
            unknown_writes: Mutex::new(UnknownWrites::new(options.options)),
            settling: Session::new(),
            has_receipts: AtomicBool::new(false),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
        };
        Self { inner: Arc::new(inner), default_bucket: Arc::from(DEFAULT_BUCKET), settings }
    }

    /// Returns a handle to the bucket `name`. The first operation finds out whether the bucket exists.
    #[must_use]
    pub fn bucket(&self, name: &str) -> Bucket {
        let name = if name == DEFAULT_BUCKET { Arc::clone(&self.default_bucket) } else { Arc::from(name) };
        Bucket { inner: Arc::clone(&self.inner), name, settings: self.settings.clone() }
    }

    /// The bucket `default`.
    #[must_use]
    pub fn default_bucket(&self) -> Bucket {
        self.bucket(DEFAULT_BUCKET)
    }

    /// A session that has seen nothing yet.
    #[must_use]
    pub fn session(&self) -> Session {
        Session::new()
    }

    /// Returns the client's random id, which is part of the operation id of each of its writes.
    #[must_use]
    pub fn id(&self) -> ClientId {
        self.inner.client()
    }

    /// Returns the current time, like [`Bucket::now`].
    #[must_use]
    pub fn now(&self) -> SystemTime {
        self.default_bucket().now()
    }

    /// The topology, as far as the client knows.
    #[must_use]
    pub fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.inner.snapshot.load().topology)
    }

    /// The placement of keys that follows from the topology, with a table for the replica count of every bucket.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        Arc::clone(&self.inner.snapshot.load().ring)
    }

    /// The regions of members and buckets, as far as the client knows.
    #[must_use]
    pub fn regions(&self) -> Arc<Regions> {
        Arc::clone(&self.inner.snapshot.load().regions)
    }

    /// The members of the cluster, in order.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.inner.snapshot.load().links.keys().copied().collect()
    }

    /// Fetches the topology again. Operations do this by themselves when they need to.
    ///
    /// Returns false when no node sent the topology. The client then keeps the topology that it knew.
    pub async fn refresh(&self) -> bool {
        self.inner.refresh().await
    }

    /// Asks one node for its status, even if the client believes that the node is down.
    ///
    /// # Errors
    /// [`Error`] when the node is no member, cannot be reached, or does not answer within the client's deadline.
    pub async fn status_of(&self, node: NodeId) -> Result<Status, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.status(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Asks one node for the status of each of its partitions.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn partitions_of(&self, node: NodeId) -> Result<Vec<PartitionStatus>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.partitions(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Asks one node where it listens for Redis clients and HTTP.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn doors_of(&self, node: NodeId) -> Result<Doors, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.doors(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Asks one node for the siblings that its own replica holds of a key. The read repairs nothing.
    ///
    /// # Errors
    /// As [`Client::status_of`]. The answer may be a refusal, too.
    pub async fn copy_of(
        &self,
        node: NodeId,
        bucket: BucketId,
        key: Bytes,
    ) -> Result<Result<Vec<Sibling>, Failure>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.copy(call_context(left), bucket, key).await;
        self.ask(Verb::Get, node, ask).await
    }

    /// Takes, reads or releases a snapshot of the cluster, for `quorate backup`. Needs the right `admin:*`.
    ///
    /// # Errors
    /// As [`Client::status_of`]. The node may have lost the snapshot, too.
    #[doc(hidden)]
    pub async fn cluster_snapshot(
        &self,
        node: NodeId,
        id: SnapshotId,
        request: SnapshotRequest,
    ) -> Result<SnapshotReply, Error> {
        let sent = request.clone();
        let ask = async |channel: Arc<Channel>, left| channel.calls.snapshot(call_context(left), id, sent).await;
        let failure = match (request, self.ask(Verb::Scan, node, ask).await?) {
            (
                SnapshotRequest::Begin { .. } | SnapshotRequest::BeginWithout { .. },
                Ok(reply @ SnapshotReply::Begun { .. }),
            )
            | (SnapshotRequest::Read(_, Query::Sums(_)), Ok(reply @ SnapshotReply::Sums(_)))
            | (SnapshotRequest::Read(_, Query::Page(_)), Ok(reply @ SnapshotReply::Page(_)))
            | (SnapshotRequest::End, Ok(reply)) => return Ok(reply),
            (_, Ok(_)) => quorate_protocol::replica::Refusal::Malformed.into(),
            (_, Err(failure)) => failure,
        };
        let operation = Box::new(operation(Verb::Scan, Subject::Node(node), DEFAULT_BUCKET, None));
        Err(Error::Failed { operation, coordinator: node, failure: Box::new(failure), outcome: Outcome::NotApplied })
    }

    /// Asks one node for its metrics, in Prometheus' text format.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn metrics_of(&self, node: NodeId) -> Result<String, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.metrics(call_context(left)).await;
        self.ask(Verb::Metrics, node, ask).await
    }

    /// Makes a node run an anti-entropy sync with its peers at once, and pull the data that it lacks. Returns before
    /// the sync ends: [`Client::status_of`] shows the progress. Needs an operator client, see
    /// [`crate::ClientBuilder::operator`].
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn compare(&self, node: NodeId) -> Result<(), Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.compare(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Makes a node read all its data, to find damage. Returns before the scrub ends: [`Client::status_of`] shows the
    /// progress. Needs an operator client.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn scrub(&self, node: NodeId) -> Result<(), Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.scrub(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// The versions of a node's binary and data directory.
    ///
    /// # Errors
    /// As for [`Client::status_of`].
    pub async fn versions_of(&self, node: NodeId) -> Result<Versions, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.versions(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Returns a node's replication lag behind each other region: the age in milliseconds of the oldest write from that
    /// region that is not known to have arrived at the node. The map is empty in a cluster without regions.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn lag(&self, node: NodeId) -> Result<BTreeMap<quorate_ring::Region, u64>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.lag(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// A node's slow log and top keys.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn activity_of(&self, node: NodeId) -> Result<Result<Activity, Failure>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.activity(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Returns a node's progress in rebalancing: how much data the node holds, and how fast it copies. Needs an
    /// operator client.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn move_progress_of(&self, node: NodeId) -> Result<MoveProgress, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.move_progress(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Returns a node's report on its peers and its disk, from which self-healing decides.
    /// Needs an operator client.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn view_of(&self, node: NodeId) -> Result<Option<View>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.view(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Returns a node's report on the links between the nodes.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn links_of(&self, node: NodeId) -> Result<LinkReport, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.links(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Returns a node's settings and recent log lines. Needs an operator client, and the right `admin:*`.
    ///
    /// # Errors
    /// As [`Client::status_of`]. The answer may be a refusal, too.
    pub async fn diagnostics_of(&self, node: NodeId) -> Result<Result<Diagnostics, Failure>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.diagnostics(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// The layout that a node knows. Needs an operator client.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn layout_of(&self, node: NodeId) -> Result<Option<Arc<Layout>>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.layout(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Returns the storage used by each bucket and user that has a size quota, as one node adds it up with its peers.
    /// Needs an operator client.
    ///
    /// # Errors
    /// As [`Client::status_of`]. The answer may be a refusal, too.
    pub async fn usage_by(&self, node: NodeId) -> Result<Result<BTreeMap<Payer, Usage>, Failure>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.usage(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// The newest lines of a node's audit log. Needs an operator client.
    ///
    /// # Errors
    /// As [`Client::status_of`]. The answer may be a refusal, too.
    pub async fn audit_of(&self, node: NodeId) -> Result<Result<Vec<Act>, Failure>, Error> {
        let ask = async |channel: Arc<Channel>, left| channel.calls.audit(call_context(left)).await;
        self.ask(Verb::Status, node, ask).await
    }

    /// Makes a node record in its audit log that this client is restoring `what`, or has restored it.
    /// Needs the right `admin:*`.
    ///
    /// # Errors
    /// As [`Client::status_of`].
    pub async fn audit_restore(&self, node: NodeId, what: &str, is_done: bool) -> Result<(), Error> {
        let ask = async |channel: Arc<Channel>, left| {
            channel.calls.audit_restore(call_context(left), what.to_owned(), is_done).await
        };
        self.ask(Verb::Status, node, ask).await
    }

    /// Asks a node to have members or buckets changed. Needs an operator client. With several regions the deadline is
    /// at least 15 s: the change competes with the steps of a move, over long round trips.
    ///
    /// # Errors
    /// As [`Client::status_of`]. The node may also answer that the layout was not changed.
    pub async fn change_layout(
        &self,
        node: NodeId,
        request: LayoutRequest,
    ) -> Result<Result<Arc<Layout>, NotChanged>, Error> {
        let ask = async |channel: Arc<Channel>, left| {
            if request.change.since() > channel.version {
                let blocker = UpgradeBlocker::OldBinary { node, speaks: channel.version };
                return Ok(Err(LayoutRefusal::from(blocker).into()));
            }
            Ok(channel.calls.change_layout(call_context(left), request).await?.map(|reply| reply.layout))
        };
        let mut client = self.clone();
        if self.regions().names().len() > 1 {
            client.settings.deadline = self.settings.deadline.map(|it| it.max(Duration::from_secs(15)));
        }
        client.ask(Verb::Status, node, ask).await
    }

    /// For gateways: returns the length of a default wait, which grows with the round trip between the nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn stretched(&self, wait: Duration) -> Duration {
        self.inner.link_settings.time_for(Limit::Default(wait))
    }

    /// Tells the nodes which of this client's writes they no longer need to remember. The client tells them anyway, a
    /// moment after its last write, so only a program that ends right after a write needs this call. Without the call,
    /// keys remember those writes for some seconds, which makes the keys a little slower.
    pub async fn close(self) {
        let nodes: Vec<NodeId> = self.inner.lanes.lock().nodes_to_confirm().collect();
        let told = join_all(nodes.into_iter().map(|node| self.inner.confirm(node)));
        let _ = timeout(CONFIRMED_WITHIN, told).await;
    }

    async fn ask<A>(
        &self,
        verb: Verb,
        node: NodeId,
        call: impl AsyncFnOnce(Arc<Channel>, Duration) -> Result<A, RpcError>,
    ) -> Result<A, Error> {
        let budget = self.inner.budget(self.settings.deadline);
        let operation = Box::new(operation(verb, Subject::Node(node), DEFAULT_BUCKET, None));
        let Some(link) = self.inner.snapshot.load().links.get(&node).cloned() else {
            return Err(Error::UnknownNode { operation });
        };
        let end = budget.end();
        let channel = match timeout_at(end, link.channel_now()).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(Error::Unreachable { operation, nodes: vec![Unreached { node, error }] }),
            Err(_elapsed) => {
                let error =
                    Arc::new(LinkError::TimedOut { after: self.inner.link_settings.time_for(self.settings.deadline) });
                return Err(Error::Unreachable { operation, nodes: vec![Unreached { node, error }] });
            }
        };
        match timeout_at(end, call(channel, end.duration_since(Instant::now()))).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(RpcError::Server(refusal))) => {
                let failure = Box::new(Failure::refused(quorate_rpc::kv::reason_of(&refusal)));
                Err(Error::Failed { operation, coordinator: node, failure, outcome: Outcome::NotApplied })
            }
            Ok(Err(_broken)) => Err(Error::Lost { operation, asked: vec![node], outcome: Outcome::NotApplied }),
            Err(_elapsed) => {
                let micros = budget.elapsed_micros();
                Err(Error::TimedOut { operation, asked: vec![node], micros, outcome: Outcome::NotApplied })
            }
        }
    }
}

impl Inner {
    /// Returns all members of the cluster, as far as the client knows.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        self.snapshot.load().links.keys().copied().collect()
    }

    /// Returns the client's random id.
    pub(crate) fn client(&self) -> ClientId {
        self.client
    }

    /// Returns the cluster time in milliseconds since 1970, see [`crate::operation::cluster_time`].
    pub(crate) fn now_ms(&self) -> u64 {
        let LinkSettings { time, local, connect_timeout, .. } = &self.link_settings;
        if local.is_none()
            && time.claim_refresh()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
            && let Some(channel) =
                self.snapshot.load().links.values().filter_map(|link| link.live()).choose(&mut rand::rng())
        {
            let (time, within) = (Arc::clone(time), self.link_settings.time_for(*connect_timeout));
            runtime.spawn(async move { time.ask(&channel, within).await });
        }
        time.now_ms(local.as_ref().and_then(|node| node.time()))
    }

    /// Looks up a bucket. Refreshes the topology, once, if the bucket seems not to exist, or if the node in this
    /// process knows that the bucket has changed.
    pub(crate) async fn bucket(
        &self,
        name: &Arc<str>,
        budget: Budget,
    ) -> Result<(Arc<Snapshot>, Arc<BucketProperties>), Reason> {
        let snapshot = self.snapshot.load_full();
        if let Some(info) = snapshot.bucket(name)
            && self.link_settings.local.as_ref().is_none_or(|node| node.is_current(&info, &snapshot.regions))
        {
            return Ok((snapshot, info));
        }
        // If the deadline passes during the refresh, the known topology stays and gives the same answer.
        let _ = Box::pin(timeout_at(budget.end(), self.refresh())).await;
        let snapshot = self.snapshot.load_full();
        let info = snapshot.bucket(name).ok_or_else(|| Reason::UnknownBucket { bucket: name.to_string() })?;
        Ok((snapshot, info))
    }

    /// Tells a node which operations it no longer needs to remember, if there are any and the node is connected.
    pub(crate) async fn confirm(&self, node: NodeId) {
        let (client, confirmed) = self.lanes.lock().unconfirmed(node);
        let channel = self.snapshot.load().links.get(&node).and_then(|link| link.live());
        if let Some(channel) = channel.filter(|_| !confirmed.is_empty()) {
            // A lost confirmation only costs the node some space, for some seconds.
            let _ = channel.calls.confirm(call_context(CONFIRMED_WITHIN), ConfirmRequest { client, confirmed }).await;
        }
    }

    /// Asks two nodes about the links between the nodes, in the background, unless that was done a moment ago. A slow
    /// node does not know that it is the slow one.
    pub(crate) fn check_links_soon(self: &Arc<Self>, now: Tick) {
        let due = self.links_due.load(Ordering::Relaxed);
        let claim =
            || self.links_due.compare_exchange(due, now.after(LINKS_EVERY).0, Ordering::Relaxed, Ordering::Relaxed);
        if now.0 < due || self.link_settings.local.is_some() || claim().is_err() {
            return;
        }
        let inner = Arc::clone(self);
        tokio::spawn(async move {
            let (snapshot, settings) = (inner.snapshot.load_full(), &inner.link_settings);
            let channels = snapshot.links.values().filter_map(|link| link.live()).sample(&mut rand::rng(), 2);
            let within = settings.time_for(settings.connect_timeout);
            for report in join_all(channels.iter().map(|it| conditions::ask(it, within))).await.into_iter().flatten() {
                settings.conditions.note(&report);
                let until = inner.clock.now().after(3 * LINKS_EVERY);
                // A broken link between two regions leaves all their nodes half connected, and still the best for
                // their own clients.
                let half_connected = report.half_connected.iter().filter(|_| snapshot.regions.is_empty());
                let impaired = report.slow.iter().map(|(node, _)| node).chain(half_connected);
                impaired.filter_map(|node| snapshot.links.get(node)).for_each(|it| it.health.impaired(until));
            }
        });
    }

    /// Refreshes the topology in the background, unless that was done a moment ago.
    pub(crate) fn refresh_soon(self: &Arc<Self>) {
        let now = self.clock.now().0;
        let last = self.refreshed_at.load(Ordering::Relaxed);
        if last != 0 && now < last.saturating_add(micros(REFRESH_WAIT)) {
            return;
        }
        if self.refreshed_at.compare_exchange(last, now.max(1), Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            let inner = Arc::clone(self);
            tokio::spawn(async move { inner.refresh().await });
        }
    }

    /// Fetches the topology from the first node that answers. Nodes that failed lately are asked last.
    pub(crate) fn refresh(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let _turn = self.refreshing.lock().await;
            self.learn_topology().await
        })
    }

    /// Refreshes the topology if it lacks a node. Many watches learn of a new replica at once, and need one refresh.
    pub(crate) async fn learn_of(&self, node: NodeId) {
        let is_unknown = || !self.snapshot.load().links.contains_key(&node);
        if is_unknown() {
            let _turn = self.refreshing.lock().await;
            if is_unknown() {
                Box::pin(self.learn_topology()).await;
            }
        }
    }

    async fn learn_topology(&self) -> bool {
        let before = self.snapshot.load_full();
        if let Some(node) = &self.link_settings.local {
            return self.install((node.topology(), node.regions()), &before);
        }
        let mut links: Vec<&Arc<Link>> = before.links.values().collect();
        links.sort_by_key(|link| (link.health.is_suspected(), link.live().is_none()));
        for link in links {
            match link.topology().await {
                Ok(topology) => return self.install(topology, &before),
                Err(TopologyError::Link(error)) => debug!(node = %link.node, %error, "no topology"),
                Err(TopologyError::Call(error)) => debug!(node = %link.node, %error, "no topology"),
            }
        }
        false
    }

    fn install(&self, (topology, regions): (Topology, Regions), before: &Snapshot) -> bool {
        if topology == *before.topology && regions == *before.regions {
            return true;
        }
        match Snapshot::new((topology, regions), &self.link_settings, Some(before)) {
            Ok(snapshot) => {
                debug!(epoch = %snapshot.ring.epoch(), "topology changed");
                self.snapshot.store(Arc::new(snapshot));
                true
            }
            Err(error) => {
                warn!(%error, "a node sent an invalid topology");
                false
            }
        }
    }
}
