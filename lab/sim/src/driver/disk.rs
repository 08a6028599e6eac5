//! The node's [`Disk`] under simulation: a map of records, and a queue of writes that a crash can lose.

use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;
use quorate_anti_entropy::index::{Entry, Span};
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_anti_entropy::{Found, Hint, HintLoad};
use quorate_node::env::{Clock, Disk, NotCached, Page, Tables, Walk};
use quorate_node::message::RangeRequest;
use quorate_node::replica::write_queue::WriteSeq;
use quorate_node::service::scan::held::{Fill, HeldKey, HeldPage};
use quorate_node::snapshot::message::{DiskAnswer, DiskCall};
use quorate_protocol::api::snapshot::SnapshotId;
use quorate_protocol::membership::incarnation::Position;
use quorate_protocol::membership::layout::{DiskState, Layout};
use quorate_protocol::pages::PageId;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::{KeyRecord, ProtocolVersion};
use quorate_ring::NodeId;

use super::env::SAME_PROCESS;
use super::executor::Handle;
use super::host::DiskHost;
use super::{Env, Node, Waiter};
use crate::disk::{Change, NodeRecord};
use crate::message::Key;

impl Handle {
    fn last_write(&self) -> WriteSeq {
        self.with(|node, _| node.disk.queue().last())
    }

    /// Simulates the time to read pages. It is shorter than for a record: tiny trees are high, and a request reads
    /// their levels one after another.
    async fn wait_for_pages(&self) {
        let micros = self.with(|_, env| env.random.between(0, env.options.node.read_micros_max / 10));
        self.sleep_until(self.now().after(micros)).await;
    }

    fn write(&self, change: impl FnOnce(&mut Node) -> Change) -> Result<(), Refusal> {
        self.with(|node: &mut Node, env: &mut Env<'_>| {
            let change = node.disk.takes_writes().then(|| change(node)).ok_or(Refusal::DiskFull)?;
            node.write(env, change);
            Ok(())
        })
    }
}

impl Disk for Handle {
    type Error = Refusal;
    type Tables<'a> = DiskHost<'a>;

    fn access<T>(&self, work: impl FnOnce(&mut DiskHost<'_>) -> Result<T, Refusal>) -> Result<T, Refusal> {
        self.with(|node, env| node.access(env, |_, disk| work(disk)))
    }

    fn write_layout(&self, layout: &Arc<Layout>) -> Result<(), Refusal> {
        self.write(|node| Change::Node(NodeRecord { layout: Arc::clone(layout), ..node.disk.current().node.clone() }))
    }

    /// The disk of the first node is ten times as slow as the others.
    async fn fetch(&self, key: &StorageKey) -> Result<Option<(KeyRecord, usize)>, NotCached> {
        let read = self.access(|disk| disk.read_record(key));
        let micros = self.with(|node, env| {
            env.random.between(0, env.options.node.read_micros_max / if node.id == NodeId(1) { 1 } else { 10 })
        });
        self.sleep_until(self.now().after(micros)).await;
        // The record is reported as small, so that it stays cached until its next write.
        Ok(read.or(Err(NotCached))?.map(|(record, _)| (record, 0)))
    }

    async fn read_index(&self, _: StoredPart, spans: Vec<Span>, count_max: usize) -> Option<Vec<Entry>> {
        self.options.node.has_index.then_some(())?;
        // A real disk fills its index after a migration, and again after damage.
        if self.options.node.recounts && self.chance(0.3) {
            return None;
        }
        let entries = self.with(|node, _| {
            let entries = spans.into_iter().flat_map(|span| node.disk.durable().index.range(span)).take(count_max);
            Some(entries.map(|(key, value)| (key.clone(), value.clone())).collect())
        });
        if self.options.traffic.has_feed() {
            self.wait_for_pages().await;
        }
        entries
    }

    async fn walk<T: Send + 'static>(
        &self,
        walk: Walk,
        mut pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
    ) -> Result<Page<T>, Refusal> {
        let (key, stored) = (Key::in_part(walk.part), Key::in_part(walk.part).stored());
        let record = self.with(|node, _| node.disk.durable().records.get(&key).cloned());
        let record = record.filter(|record| {
            !record.is_empty() && walk.wants(stored.key()) && walk.after.as_deref() < Some(stored.key())
        });
        let entries = record.and_then(|record| pick(stored.key(), record)).map(|(entry, _)| entry);
        Ok(Page { entries: entries.into_iter().collect(), more: false })
    }

    async fn read_range(&self, request: RangeRequest, now_ms: u64) -> Result<HeldPage, Refusal> {
        let (mut page, mut fill, (first, end)) = (HeldPage::default(), Fill::default(), request.range.bounds());
        let is_within = |name: &[u8]| name >= &first[..] && end.as_deref().is_none_or(|end| name < end);
        let is_wanted = |key: Key| request.partitions.contains(&key.partition()) && is_within(key.stored().key());
        self.with(|node, _| {
            let records = node.disk.durable().records.range(..Key::REGISTER);
            let mut records = records.filter(|(key, _)| is_wanted(**key)).collect();
            while let Some((key, record)) = request.range.end.order.pop(&mut records) {
                let name = key.name();
                let held = HeldKey::new(key.partition(), name, record.clone(), request.wanted, now_ms);
                // Deleted keys end a page too: a run has too few keys to reach the real limit on deleted keys.
                let goes_on =
                    page.push(held, &mut fill, request.limit()) && page.keys.len() < request.keys_max as usize;
                if !goes_on && !records.is_empty() {
                    return page.cut();
                }
            }
        });
        Ok(page)
    }

    async fn build_tree(&self, part: StoredPart, _: u32) {
        let key = Key::in_part(part);
        let (mut count, record) = self
            .with(|node, _| node.node().storage.begin_count(part, || node.disk.durable().records.get(&key).cloned()));
        if self.options.node.read_micros_max > 0 {
            let _takes_time = self.fetch(&key.stored()).await;
        }
        record.inspect(|record| count.add(key.stored().key(), record));
        self.with(|node, env| node.access(env, |storage, disk| storage.end_count(disk, count, true)));
    }

    async fn read_pages(&self, key: &StorageKey, ids: Vec<PageId>, _: usize) -> Vec<(PageId, Bytes)> {
        self.wait_for_pages().await;
        self.with(|node, env| {
            let read = |id| Some((id, node.disk.durable().pages.get(&(Key::of(key), id))?.bytes().clone()));
            // No run has enough pages to reach the real limit.
            ids.into_iter().filter_map(read).take(env.random.pick(&[2, usize::MAX, usize::MAX])).collect()
        })
    }

    async fn list_pages(
        &self,
        key: &StorageKey,
        after: Option<PageId>,
        count_max: usize,
    ) -> Result<Vec<PageId>, Refusal> {
        let _takes_time = self.fetch(key).await;
        let follows = |id: &PageId| Some(*id) > after;
        Ok(self.with(|node, _| node.disk.durable().page_ids(Key::of(key)).filter(follows).take(count_max).collect()))
    }

    async fn paged_keys(&self, only_marked: bool, after: Option<StorageKey>, count_max: usize) -> Vec<StorageKey> {
        self.with(|node, _| {
            let (image, after) = (node.disk.durable(), after.as_ref().map(Key::of));
            let keys = if only_marked { image.marked.clone() } else { image.pages.keys().map(|it| it.0).collect() };
            keys.into_iter().filter(|key| Some(*key) > after).take(count_max).map(|key| key.stored()).collect()
        })
    }

    fn reclaim_space(&self, _: StoredPart, _: Option<KeyCounts>) {}

    fn position(&self) -> Position {
        self.with(|node, _| node.disk.position())
    }

    fn absences(&self) -> Vec<(NodeId, u64)> {
        self.with(|node, _| node.disk.durable().absences.clone())
    }

    fn state(&self) -> DiskState {
        let (is_full, is_short_of_space) = self.with(|node, _| (node.disk.is_full, node.disk.is_at_reserve));
        DiskState { room_bytes: (is_full || is_short_of_space).then_some(0), is_short_of_space, times_damaged: 0 }
    }

    async fn mark_directory(&self, version: ProtocolVersion) -> Result<(), Refusal> {
        self.write(|node| Change::Node(NodeRecord { version, ..node.disk.current().node.clone() }))?;
        self.sync().await
    }

    async fn snapshot(&self, id: SnapshotId, call: DiskCall) -> Result<DiskAnswer, Refusal> {
        self.with(|node, env| node.snapshot(env, id, call))
    }

    fn directory_version(&self) -> ProtocolVersion {
        self.with(|node, _| node.disk.durable().node.version)
    }

    fn hint_load(&self, target: NodeId) -> HintLoad {
        self.with(|node, _| node.disk.current().hint_load(target))
    }

    fn hint_targets(&self) -> Vec<NodeId> {
        let has_hints =
            |node: &Node, peer| node.disk.current().hints.range((peer, 0)..=(peer, u64::MAX)).next().is_some();
        self.with(|node, _| node.process.peers.keys().copied().filter(|peer| has_hints(node, *peer)).collect())
    }

    async fn load_hints(&self, target: NodeId, after: u64, count_max: usize) -> Vec<(u64, Found)> {
        self.with(|node, _| {
            let kept = node.disk.durable().hints.range((target, after + 1)..=(target, u64::MAX)).take(count_max);
            kept.map(|((_, seq), hint)| (*seq, Found::Hint(hint.clone()))).collect()
        })
    }

    fn write_hint(&self, target: NodeId, hint: &Hint) -> Result<WriteSeq, Refusal> {
        self.with(|node, _| node.disk.takes_hint(hint)).then_some(()).ok_or(Refusal::DiskFull)?;
        self.write(|node| Change::Hint(target, node.disk.number_hint(), hint.clone()))?;
        Ok(self.last_write())
    }

    fn remove_hint(&self, target: NodeId, seq: u64) -> Result<(), Refusal> {
        self.write(|_| Change::HintGone(target, seq))
    }

    async fn durable(&self, seq: WriteSeq) -> Result<(), Refusal> {
        let (tell, told) = oneshot::channel();
        self.with(|node, env| node.when_durable(env, seq, Waiter::Task(tell)));
        told.await.expect(SAME_PROCESS).map_err(|_full| Refusal::DiskFull)
    }

    fn sync(&self) -> impl Future<Output = Result<(), Refusal>> {
        self.durable(self.last_write())
    }

    // A simulated disk has no files, so none is cached or damaged.

    async fn clear_cache(&self) {}

    async fn check_files(&self) -> bool {
        true
    }

    fn has_damage(&self) -> bool {
        false
    }

    fn is_part_damaged(&self, _: StoredPart) -> bool {
        false
    }

    async fn rewrite_part(&self, _: StoredPart) -> Result<(), Refusal> {
        Ok(())
    }

    async fn remove_damaged_files(&self, _: &[StoredPart]) -> Result<(), Refusal> {
        Ok(())
    }
}
