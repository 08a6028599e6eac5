//! Runs the node's [tasks](quorate_node::task) on tokio: this is what they see of the clock, the peers and the store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_anti_entropy::HandoffOptions;
use quorate_config::Config;
use quorate_node::admission::quota;
use quorate_node::coordinator::NoAnswer;
use quorate_node::coordinator::request::{Good, Request};
use quorate_node::env::{Event, Page, Runtime, Walk};
use quorate_node::message::{Answer, Question, RangeRequest};
use quorate_node::reconfiguration::layout;
use quorate_node::reconfiguration::layout::LearnError;
use quorate_node::repair::scrub::Files;
use quorate_node::repair::{hints, paxos, scrub, sync};
use quorate_node::replica::Served;
use quorate_node::service::scan::page::HeldPage;
use quorate_node::service::{self, Share};
use quorate_node::task::{Tasks, Timing};
use quorate_node::transaction::recovery;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::replica::key::{Key, StorageKey, StoredPart};
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::replica::{Refusal, ReplicaRequest};
use quorate_protocol::{BucketId, KeyRecord, Options, ProtocolVersion, Tick};
use quorate_ring::{NodeId, PlacementError, PreferenceList, Ring, RingEpoch};
use tokio::time::{sleep, sleep_until, timeout};

use crate::clock::micros;
use crate::coordinator::Shards;
use crate::membership::layout::log_change;
use crate::metrics::progress;
use crate::net::links;
use crate::net::links::Peers;
use crate::node::Node;
use crate::store::{Store, StoreError};
use crate::topology::Map;

/// How often to look whether hints were kept for a peer.
const HINTS_EVERY: Duration = Duration::from_millis(250);
/// Pause before looking again whether anybody acts by an earlier layout. They take microseconds.
const GRACE: Duration = Duration::from_micros(50);

/// How often the tasks of a node with this configuration work.
pub(crate) fn timing(config: &Config, options: Options) -> Timing {
    Timing {
        compare_every: micros(config.peer.compare_every),
        step_every: 250_000,
        end_chains_after: micros(config.peer.compare_every),
        answer_within: 10_000_000,
        agree_within: 5_000_000,
        note_within: micros(config.peer.connect_timeout),
        hedge_after: micros(config.coordination.hedge_after),
        deadline_max: micros(config.coordination.deadline_max),
        handoff: HandoffOptions {
            batch_max: config.hints.replay_batch,
            backoff_micros_min: micros(config.hints.replay_backoff_min),
            backoff_micros_max: micros(config.hints.replay_backoff_max),
            age_ms_max: micros(config.hints.age_max) / 1_000,
            options,
        },
    }
}

impl Node {
    /// Starts the tasks that run as long as the node does. Those for one peer start with its connection.
    pub(crate) fn start_tasks(&self) {
        self.spawn(|node| async move { sync::run(&*node).await });
        self.spawn(|node| async move { quota::run(&*node).await });
        self.spawn(|node| async move { paxos::run(&*node).await });
        self.spawn(|node| async move { recovery::run(&*node).await });
        self.spawn(|node| async move { hints::keep_readdressing(&*node).await });
        self.spawn(|node| async move { layout::run(&*node).await });
        self.spawn(|node| async move { layout::keep_dropping(&*node).await });
        self.spawn(|node| async move { scrub::run(&*node).await });
        self.spawn(|node| async move { scrub::mend(&*node).await });
    }

    /// Runs a task until the node stops.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(&self, task: impl FnOnce(Arc<Self>) -> F) {
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(task(self.shared())));
    }

    /// Makes it ready to run.
    pub(crate) fn into_shared(self) -> Arc<Self> {
        Arc::new_cyclic(|this| Self { this: this.clone(), ..self })
    }

    pub(crate) fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("whoever calls holds the node")
    }

    /// Works on the store on a thread that may block.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let node = self.shared();
        tokio::task::spawn_blocking(move || work(&node.store)).await.unwrap_or(Err(StoreError::Closed))
    }
}

impl Runtime for Node {
    type Storage = Store;

    fn me(&self) -> NodeId {
        self.id
    }

    fn options(&self) -> Options {
        self.options
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    fn storage(&self) -> &Store {
        &self.store
    }

    fn report(&self, event: Event<'_>) {
        progress::note(self, event);
    }

    fn now(&self) -> Tick {
        self.clock.tick()
    }

    fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    fn latest_ms(&self) -> u64 {
        self.clock.latest_ms()
    }

    fn earliest_ms(&self) -> u64 {
        self.clock.earliest_ms()
    }

    async fn sleep_until(&self, at: Tick) {
        sleep_until(self.clock.instant(at)).await;
    }

    async fn give_way(&self) {
        tokio::task::yield_now().await;
    }

    fn serves(&self) -> Result<(), Refusal> {
        self.refusal().map_or(Ok(()), Err)
    }

    fn is_accepted_by(&self, nodes: &PreferenceList) -> bool {
        self.vouching.is_accepted_by(nodes)
    }

    fn peers(&self) -> Vec<NodeId> {
        self.peers.all().iter().map(|peer| peer.node).collect()
    }

    fn is_up(&self, node: NodeId) -> bool {
        node == self.id || self.peers.is_up(node)
    }

    fn preferred(&self, nodes: BTreeSet<NodeId>) -> Vec<NodeId> {
        self.peers.preferred(self.id, nodes)
    }

    fn is_made_up(&self, peer: NodeId) -> bool {
        self.peers.peer(peer).is_some_and(|peer| peer.contact.lock().is_made_up())
    }

    fn compared(&self, peer: NodeId, began: Tick) {
        self.peers.peer(peer).inspect(|peer| peer.contact.lock().compared(began));
    }

    fn stopping(&self, peer: NodeId, run: IncarnationId) {
        self.peers.peer(peer).inspect(|peer| peer.stopping(run));
    }

    fn version_with(&self, node: NodeId) -> Option<ProtocolVersion> {
        if node == self.id { Some(ProtocolVersion::NEWEST) } else { Some(self.peers.peer(node)?.connection()?.version) }
    }

    fn versions(&self) -> Versions {
        Versions { binary: ProtocolVersion::NEWEST, directory: self.store.version() }
    }

    async fn mark_directory(&self, version: ProtocolVersion) -> Result<(), Refusal> {
        let marked = self.blocking(move |store| Ok(store.mark(version))).await?;
        marked.map_err(|error| {
            tracing::error!(%error, %version, "the data directory could not be marked with the new format");
            Refusal::StoreFailed
        })
    }

    async fn news_of(&self, peer: NodeId) {
        match self.peers.peer(peer) {
            Some(peer) => drop(timeout(HINTS_EVERY, peer.watch().changed()).await),
            None => sleep(HINTS_EVERY).await,
        }
    }

    async fn ask(&self, peer: NodeId, question: Question, micros: u64) -> Result<Answer, NoAnswer> {
        // Kilobytes, which every task would keep room for.
        Box::pin(links::ask(self, peer, question, Duration::from_micros(micros))).await
    }

    fn layout(&self) -> Arc<Layout> {
        self.placement.layout()
    }

    fn epoch(&self) -> RingEpoch {
        self.placement.acts_by()
    }

    fn ring(&self, layout: &Layout) -> Option<Arc<Ring>> {
        let map = self.placement.map();
        (map.layout.epoch() == layout.epoch()).then(|| Arc::clone(&map.ring))
    }

    fn locate(&self, bucket: BucketId, key: &[u8]) -> StorageKey {
        StorageKey::new(self.placement.partition(key), bucket, key)
    }

    fn partition(&self, (bucket, partition): StoredPart) -> Option<PartitionRecord> {
        Some(self.placement.place_partition(&*self.placement.bucket(bucket)?, partition)?.partition)
    }

    fn pin_layout(&self) -> impl Sized {
        self.placement.map()
    }

    fn check_layout(&self, layout: &Layout) -> Result<(), PlacementError> {
        self.placement.map().ring_of(layout).map(drop)
    }

    async fn learn(&self, layout: Arc<Layout>) -> Result<(), LearnError> {
        let node = self.shared();
        let learnt = tokio::spawn(async move { layout::put_in_force(&*node, layout).await }).await;
        learnt.unwrap_or(Err(LearnError::Store(Refusal::StoreFailed)))
    }

    async fn switch(&self, layout: &Arc<Layout>, dropping: &[StoredPart]) {
        let ring = self.placement.map().ring_of(layout).expect("the layout was checked");
        let before = self.placement.set(Map::new(Arc::clone(layout), ring, dropping));
        log_change(self.id, &before.layout, layout, dropping);
        while Arc::strong_count(&before) > 1 {
            sleep(GRACE).await;
        }
    }

    fn meet_members(&self) {
        let layout = self.layout();
        self.vouching.members(layout.others(self.id));
        self.peers.set(self.id, layout.members(), &self.memory);
        Peers::start(&self.shared());
    }

    fn move_operations(&self) {
        Shards::moved(self);
    }

    fn announce_layout(&self) {
        self.placement.settled(self.placement.epoch());
    }

    fn wake_followers(&self) {
        self.store.homes_have_moved();
        self.layout_changed.send_replace(());
    }

    fn serve(&self, bucket: BucketId, key: &[u8], request: &ReplicaRequest, is_hint: bool) -> Served {
        crate::replica::serve(self, &self.locate(bucket, key), request, is_hint)
    }

    async fn coordinate(&self, Request { key, level, deadline, what }: Request<StorageKey>) -> Result<Good, Failure> {
        let bucket = self.placement.bucket(key.bucket()).ok_or(Refusal::UnknownBucket)?;
        let key = Key::new(bucket, Bytes::copy_from_slice(key.key()), self.locate(key.bucket(), key.key()));
        service::coordinate(self, Request { key, level, deadline, what }, Share::default()).await
    }

    async fn walk<T: Send + 'static>(
        &self,
        walk: Walk,
        pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
    ) -> Result<Page<T>, Refusal> {
        Ok(self.blocking(move |store| store.walk(&walk, pick)).await?)
    }

    async fn range(&self, request: RangeRequest) -> Result<HeldPage, Refusal> {
        let (turn, now_ms) = (Arc::clone(&self.walks).acquire_owned().await, self.earliest_ms());
        let read = move |store: &Store| {
            // Also if nobody waits for it any more.
            let _turn = turn;
            store.range(&request.partitions, &request, now_ms)
        };
        Ok(self.blocking(read).await?)
    }

    async fn count(&self, (bucket, partition): StoredPart) {
        // A damaged file was logged when it was found.
        if let Err(error) = self.blocking(move |store| store.count_tree(bucket, partition)).await
            && !self.store.is_damaged(bucket, partition)
        {
            tracing::warn!(%partition, %error, "records could not be counted: until they are, the node does not \
                notice what it lacks of them");
        }
    }

    async fn drop_parts(&self, parts: &[StoredPart]) -> Result<(), Refusal> {
        self.store.begin_anew(parts)?.await?;
        self.remove_damaged().await
    }

    async fn reclaim(&self) {
        // If that fails, every write does, and says so.
        let _ = self.blocking(Store::reclaim).await;
    }
}

impl Files for Node {
    async fn forget_blocks(&self) {
        let forget = |store: &Store| {
            store.forget_blocks();
            Ok(())
        };
        // It fails only if the node is stopping.
        let _ = self.blocking(forget).await;
    }

    async fn prepare_next_start(&self) -> bool {
        match self.blocking(Store::prepare_next_start).await {
            Ok(commit) => drop(commit.await),
            Err(StoreError::Unchecked) => return false,
            Err(error) => tracing::warn!(%error, "a damaged file is not replaced yet"),
        }
        true
    }

    fn has_damage(&self) -> bool {
        self.store.has_damage()
    }

    async fn rewrite(&self, part: StoredPart) -> Result<(), Refusal> {
        Ok(self.blocking(move |store| store.rewrite(part)).await?)
    }

    async fn remove_damaged(&self) -> Result<(), Refusal> {
        Ok(self.store.remove_damaged(&self.layout().parts())?.await?)
    }
}
