//! The node's [`Disk`] on RocksDB. Calls that can take long run on threads that may block.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_anti_entropy::index::{Entry, Span};
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_anti_entropy::{Difference, Found, Hint, HintLoad, MerkleTrees};
use quorate_node::env::{Disk, History, NotCached, Page, PageWrite, Tables, Walk, Write};
use quorate_node::message::RangeRequest;
use quorate_node::replica::write_queue::WriteSeq;
use quorate_node::service::scan::held::HeldPage;
use quorate_node::snapshot::message::{DiskAnswer, DiskCall};
use quorate_protocol::api::snapshot::SnapshotId;
use quorate_protocol::membership::incarnation::Position;
use quorate_protocol::membership::layout::{DiskState, Layout};
use quorate_protocol::pages::PageId;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::{KeyRecord, ProtocolVersion};
use quorate_ring::NodeId;
use serde::Serialize;

use super::commit::garbage::{RECORD_BYTES, freed_bytes};
use super::commit::queue::Change;
use super::engine::{ABSENCES_KEY, SCRUB_KEY, USERS_AGE_KEY};
use super::records::values::{self, Reading, Values};
use super::records::{encoding, pages};
use super::repair::index;
use super::{Durability, Shared, Store, StoreError};
use crate::store::membership::metadata::NodeRecord;
use crate::trace;

/// The most range reads that run at the same time. Further range reads wait.
pub(super) const RANGE_READS_MAX: usize = 16;

/// A store that threads share.
#[derive(Clone)]
pub(crate) struct SharedStore(pub(crate) Arc<Store>);

impl Deref for SharedStore {
    type Target = Arc<Store>;

    fn deref(&self) -> &Arc<Store> {
        &self.0
    }
}

impl Store {
    /// Reads the Merkle trees. Writes wait meanwhile.
    pub(crate) fn with_trees<T>(&self, read: impl FnOnce(&MerkleTrees) -> T) -> T {
        self.shared.storage.with_trees(read)
    }

    /// Works on the store on a thread that may block.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&store)).await.unwrap_or(Err(StoreError::Closed))
    }

    /// Runs a short read on a thread that may block. A disk in memory runs the read in place.
    pub(super) async fn point_read<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = Arc::clone(&self.shared.fetches.threads).acquire_owned().await;
        let read = move |store: &Self| {
            // The permit is held until the read ends, even if the caller has left.
            let _permit = permit;
            read(store)
        };
        if self.commits_in_place { read(self) } else { self.blocking(read).await }
    }
}

impl Disk for SharedStore {
    type Error = StoreError;
    type Tables<'a> = &'a Shared;

    fn access<T>(&self, work: impl FnOnce(&mut &Shared) -> Result<T, StoreError>) -> Result<T, Refusal> {
        Ok(self.queued(work(&mut &*self.shared))?)
    }

    fn write_layout(&self, layout: &Arc<Layout>) -> Result<(), Refusal> {
        Ok(self.keep_layout(layout).map(drop)?)
    }

    async fn fetch(&self, key: &StorageKey) -> Result<Option<(KeyRecord, usize)>, NotCached> {
        let _span = trace::Span::begin("disk read");
        self.fetch_record(key).await
    }

    async fn read_index(&self, part: StoredPart, spans: Vec<Span>, count_max: usize) -> Option<Vec<Entry>> {
        self.blocking(move |store| Ok(index::read(&store.shared.database, part, spans, count_max))).await.ok()?
    }

    async fn walk<T: Send + 'static>(
        &self,
        walk: Walk,
        pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
    ) -> Result<Page<T>, Refusal> {
        Ok(self.blocking(move |store| store.walk(&walk, pick)).await?)
    }

    async fn read_range(&self, request: RangeRequest, now_ms: u64) -> Result<HeldPage, Refusal> {
        let _span = trace::Span::begin("disk scan");
        let permit = Arc::clone(&self.range_reads).acquire_owned().await;
        let read = move |store: &Store| {
            // The permit is held until the read ends, even if the caller has left.
            let _permit = permit;
            store.range(&request.partitions, &request, now_ms)
        };
        Ok(self.blocking(read).await?)
    }

    async fn build_tree(&self, (bucket, partition): StoredPart, rest: u32) {
        // A damaged file was logged when it was found.
        if let Err(error) = self.blocking(move |store| store.build_merkle_tree((bucket, partition), rest)).await
            && !matches!(error, StoreError::Closed)
            && !self.is_damaged(bucket, partition)
        {
            tracing::warn!(%partition, %error, "cannot count the records: anti-entropy may miss differences");
        }
    }

    async fn read_pages(&self, key: &StorageKey, ids: Vec<PageId>, bytes_max: usize) -> Vec<(PageId, Bytes)> {
        let key = key.clone();
        self.point_read(move |store| Ok(pages::read_many(&store.shared, &key, &ids, bytes_max)))
            .await
            .unwrap_or_default()
    }

    async fn list_pages(
        &self,
        key: &StorageKey,
        after: Option<PageId>,
        count_max: usize,
    ) -> Result<Vec<PageId>, Refusal> {
        let key = key.clone();
        Ok(self.point_read(move |store| pages::list(&store.shared.database, &key, after, count_max)).await?)
    }

    async fn paged_keys(&self, only_marked: bool, after: Option<StorageKey>, count_max: usize) -> Vec<StorageKey> {
        let list = move |store: &Store| pages::keys(&store.shared.database, only_marked, after.as_ref(), count_max);
        // A failed read lists no keys. The next scrub then collects the garbage pages of the keys that were missed.
        self.point_read(list).await.unwrap_or_default()
    }

    fn reclaim_space(&self, part: StoredPart, held: Option<KeyCounts>) {
        let bytes = |held: KeyCounts| held.live_bytes + (held.live + held.deleted) * RECORD_BYTES;
        self.shared.garbage.note(part, held.map_or(u64::MAX, bytes));
    }

    async fn mark_directory(&self, version: ProtocolVersion) -> Result<(), Refusal> {
        let marked = self.blocking(move |store| Ok(store.mark(version))).await?;
        marked.map_err(|error| {
            tracing::error!(%error, %version, "the data directory could not be marked with the new format");
            Refusal::StoreFailed
        })
    }

    async fn clear_cache(&self) {
        let forget = |store: &Store| {
            store.forget_blocks();
            Ok(())
        };
        // The call fails only if the node is stopping.
        let _ = self.blocking(forget).await;
    }

    async fn check_files(&self) -> bool {
        match self.blocking(Store::prepare_next_start).await {
            Ok(commit) => drop(commit.await),
            Err(StoreError::Unchecked) => return false,
            Err(error) => tracing::warn!(%error, "a damaged file is not replaced yet"),
        }
        true
    }

    fn position(&self) -> Position {
        Store::position(self)
    }

    fn absences(&self) -> Vec<(NodeId, u64)> {
        self.note(ABSENCES_KEY).unwrap_or_default()
    }

    fn state(&self) -> DiskState {
        let (space, reserve) = (self.space(), &self.shared.reserve);
        DiskState {
            room_bytes: if reserve.is_reached() { Some(0) } else { (space.size_bytes > 0).then_some(space.room_bytes) },
            is_short_of_space: reserve.is_near(),
            times_damaged: self.shared.database.damages.times(),
        }
    }

    fn has_damage(&self) -> bool {
        Store::has_damage(self)
    }

    async fn rewrite_part(&self, part: StoredPart) -> Result<(), Refusal> {
        Ok(self.blocking(move |store| store.rewrite(part)).await?)
    }

    async fn remove_damaged_files(&self, parts: &[StoredPart]) -> Result<(), Refusal> {
        Ok(self.remove_damaged(parts)?.await?)
    }

    async fn snapshot(&self, id: SnapshotId, call: DiskCall) -> Result<DiskAnswer, Refusal> {
        self.snapshots.call(&self.shared, id, call).await
    }

    fn directory_version(&self) -> ProtocolVersion {
        self.version()
    }

    fn hint_load(&self, target: NodeId) -> HintLoad {
        Store::hint_load(self, target)
    }

    fn hint_targets(&self) -> Vec<NodeId> {
        self.hint_loads().into_iter().filter(|(_, hints)| hints.count > 0).map(|(target, _)| target).collect()
    }

    async fn load_hints(&self, peer: NodeId, after: u64, count_max: usize) -> Vec<(u64, Found)> {
        let read = move |store: &Store| store.hints(peer, after, count_max);
        let page = if self.commits_in_place { read(self) } else { self.blocking(read).await };
        let page = page.inspect_err(|error| {
            if !matches!(error, StoreError::Reopening) {
                tracing::error!(%peer, %error, "hints could not be loaded");
            }
        });
        let found = |bytes: &[u8]| {
            let hint =
                postcard::from_bytes(bytes).inspect_err(|error| tracing::error!(%peer, %error, "hint is damaged"));
            hint.map_or(Found::Damaged, Found::Hint)
        };
        page.unwrap_or_default().into_iter().map(|(seq, bytes)| (seq, found(&bytes))).collect()
    }

    fn write_hint(&self, target: NodeId, hint: &Hint) -> Result<WriteSeq, Refusal> {
        self.shared.reserve.admit_hint(&hint.delta)?;
        Ok(self.keep_hint(target, encode(hint))?)
    }

    fn remove_hint(&self, target: NodeId, seq: u64) -> Result<(), Refusal> {
        Ok(self.remove_hints(target, [seq])?)
    }

    fn is_part_damaged(&self, (bucket, partition): StoredPart) -> bool {
        self.is_damaged(bucket, partition)
    }

    fn sync(&self) -> impl Future<Output = Result<(), Refusal>> {
        self.durable(self.shared.queue.last())
    }

    async fn durable(&self, seq: WriteSeq) -> Result<(), Refusal> {
        let _span = trace::Span::begin("disk sync");
        Ok(self.after(seq).await?)
    }
}

impl Tables for &Shared {
    type Error = StoreError;

    fn admit(&self) -> Result<(), StoreError> {
        self.queue.admit()
    }

    fn admit_change(&self, key: &StorageKey, before: &KeyRecord, after: &KeyRecord) -> Result<(), StoreError> {
        self.reserve.admit(key, before, after)
    }

    fn read_record(&mut self, key: &StorageKey) -> Result<Option<(KeyRecord, usize)>, StoreError> {
        let database = self.database.open_part((key.bucket(), key.partition()))?;
        let stored = database.record(key.as_bytes()).map_err(|error| self.database.failed(&database, error))?;
        stored.map(|bytes| self.database.decode((&database, Reading::ForRequest), key.as_bytes(), &bytes)).transpose()
    }

    fn read_cached(&mut self, key: &StorageKey) -> Result<Option<(KeyRecord, usize)>, NotCached> {
        self.fetches.probe(|| {
            let database = self.database.open_part(key.part()).or(Err(NotCached))?;
            let stored = database.cached_record(key.as_bytes()).or(Err(NotCached))?;
            stored.map(|bytes| values::decode_cached(&database, key.as_bytes(), &bytes).ok_or(NotCached)).transpose()
        })
    }

    fn read_page(&mut self, key: &StorageKey, id: PageId) -> Option<Bytes> {
        pages::read_in_place(self, key, id)
    }

    fn write_record(
        &mut self,
        key: &StorageKey,
        [before, record]: [&KeyRecord; 2],
        difference: Option<Difference>,
        entries: Vec<u8>,
        history: History,
        pages: PageWrite<'_>,
    ) -> Result<(WriteSeq, usize), StoreError> {
        let may_have_rows = |record| self.has_value_rows.load(Ordering::Relaxed) && values::may_have_rows(record);
        let (value, values) = if may_have_rows(record) {
            let (value, values) = values::split(record, self.nonce.0 as u64);
            (Some(value), Some(values))
        } else {
            ((!record.is_empty()).then(|| encoding::encode(record)), may_have_rows(before).then(Values::new))
        };
        let bytes = value.iter().chain(values.iter().flat_map(Values::values)).map(Vec::len).sum();
        let (key, freed_bytes, pages) = (key.clone(), freed_bytes([before, record]), pages.into());
        let change = Change::Record { key, value, values, freed_bytes, difference, entries, history, pages };
        let (seq, _commit) = self.queue.push(change, Durability::Buffered)?;
        Ok((seq, bytes))
    }

    fn write(&mut self, write: Write<'_>) -> Result<WriteSeq, StoreError> {
        let durability = if matches!(write, Write::Peer(..)) { Durability::Synced } else { Durability::Buffered };
        let push = |change| self.queue.push(change, durability).map(|(seq, _commit)| seq);
        push(match write {
            Write::Node(own) => {
                let value = NodeRecord { nonce: self.nonce, own: own.clone() }.encode();
                Change::Node { value, reserved: own.reserved() }
            }
            Write::Peer(node, sighting) | Write::Position(node, sighting) => {
                Change::Peer { node, value: encode(&sighting) }
            }
            Write::Purged(purged, parts) => {
                for part in parts {
                    push(Change::Purged { part: Some(*part), value: purged.part(*part).into() })?;
                }
                Change::Purged { part: None, value: encode(&purged.past()) }
            }
            Write::Tree(entry) => Change::Tree(entry.to_vec()),
            Write::Checkpoint(from) => Change::Checkpoint(from),
            Write::Copy(part, cursor) => Change::Copy { part, value: encode(&(part, cursor)) },
            Write::Pages(_, pages) if !pages.put.is_empty() && self.reserve.is_reached() => {
                return Err(StoreError::DiskFull);
            }
            Write::Pages(key, pages) => Change::Pages { key: key.clone(), pages: pages.into() },
            Write::Log(part, write) => Change::Log { part, write: write.clone() },
            Write::Logged(key) => Change::Logged(key.clone()),
            Write::Traces(write) => Change::Traces(write.clone()),
            Write::Scrub(cursor) => Change::Note { key: SCRUB_KEY, value: encode(&cursor) },
            Write::Absences(absences) => Change::Note { key: ABSENCES_KEY, value: encode(&absences) },
            Write::UsersAge(age) => Change::Note { key: USERS_AGE_KEY, value: encode(&age) },
            Write::Wipe(parts) => Change::Wipe { parts: parts.to_vec(), since: self.database.damages.names() },
        })
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("numbers and bytes can be encoded").into()
}
