//! Change logs: in a bucket with a change feed, a replica logs each key whose visible versions change on its disk.
//!
//! There is one log for each *part*, which is one bucket in one partition. The *eventual view* of a key is the set of
//! versions that eventual reads see. A replica is *intact* if it holds all that it has acknowledged, and is not being
//! filled.
//!
//! **Promise.** A reader gets every key that has changed above its position, or learns that the position is gone.
//!
//! **Rules.**
//! - *Upon a write of a record*: log its key in the same batch, if the eventual view differs.
//! - *Upon a part without a log*, at an intact replica: begin one, above all positions so far.
//! - *Upon a reader*: first write the learnt Paxos states that only memory has. So a key that changes often is
//!   written once more for each read, and not for each change. Also log the keys that have [expired](expiry).
//!
//! [`quorate_anti_entropy::change_log`] has the format, and [`retention`] removes old entries.

pub(crate) mod checkpoint;
pub(crate) mod expiry;
pub mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use quorate_anti_entropy::change_log::{self as rows, ENTRY_BYTES, Extent, LogWrite};
use quorate_anti_entropy::index::{self, Entry, Span};
use quorate_protocol::api::feed::LogPosition;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::{BootId, BucketId, BucketName, Defect, KeyRecord, Options, Tick};
use quorate_ring::{NodeId, PartitionId};

use self::checkpoint::Checkpoint;
use super::loading::load_all;
use super::write_queue::WriteSeq;
use crate::env::{Disk, Tables, Write};
use crate::task::{Signal, lock};
use crate::{Env, Node};

/// Most unfinished keys that a part may have, to get or to pass on a checkpoint.
pub(crate) const UNFINISHED_MAX: usize = 256;

/// How long the lag of one consumer hides the smaller lags of others, in microseconds.
const LAG_KEPT: u64 = 15_000_000;

type ByKeyspace = BTreeMap<BucketId, Arc<BucketLogs>>;

/// The logs of all buckets with a feed.
#[derive(Debug)]
pub(crate) struct ChangeLogs {
    pub(super) boot: BootId,
    buckets: ArcSwap<ByKeyspace>,
    /// Otherwise a write tests only this.
    has_any: AtomicBool,
    /// A bucket has had a read at `within:T`.
    pub(crate) poll_now: Signal,
    /// No sync is started for checkpoints before this tick.
    pub(crate) sync_due: Mutex<Tick>,
}

/// A replica's in-memory state of one feed.
#[derive(Debug)]
pub(crate) struct BucketLogs {
    pub(crate) keyspace: BucketId,
    pub(crate) feed: u64,
    boot: BootId,
    parts: Box<[PartLog]>,
    /// The least bound that a read has named since the poller last looked, in microseconds.
    pub(crate) least_bound: AtomicU64,
    size: Mutex<retention::LogSize>,
    /// The greatest lag of a consumer for which this node has lately built a page, in milliseconds, and when.
    lag: Mutex<Option<(Tick, u64)>>,
}

/// A replica's in-memory state of one change log.
#[derive(Debug, Default)]
pub(crate) struct PartLog {
    /// The last queued write of the part, with an entry or without.
    last: AtomicU64,
    /// The last queued write of the part that has left its key unfinished.
    last_unfinished: AtomicU64,
    /// No key was unfinished after the write before this number.
    finished_before: AtomicU64,
    /// Up to when the expired keys are logged.
    expired: futures::lock::Mutex<expiry::Logged>,
    /// Bytes of entries that the stored extent lacks.
    fresh_bytes: AtomicU64,
    /// The log was there when the node last looked.
    exists: AtomicBool,
    /// Keys with a learnt Paxos state that is not written yet. The record tables bound their number.
    learnt: Mutex<BTreeSet<StorageKey>>,
    /// Held while the log begins, ends or is trimmed.
    upkeep: futures::lock::Mutex<()>,
    pub(crate) checkpoints: Mutex<BTreeMap<NodeId, Checkpoint>>,
    /// One more than the second of the last read at `within:T`, or zero.
    read_in: AtomicU64,
}

impl PartLog {
    /// Notes a read at `within:T`.
    pub(crate) fn note_bounded_read(&self, now: Tick) {
        // Reading is cheaper than writing, and nearly always enough.
        if self.read_in.load(Ordering::Relaxed) <= now.0 / 1_000_000 {
            self.read_in.fetch_max(now.0 / 1_000_000 + 1, Ordering::Relaxed);
        }
    }

    /// Whether the part has had a read at `within:T` in about the last `micros`.
    pub(crate) fn has_bounded_reads(&self, now: Tick, micros: u64) -> bool {
        let second = self.read_in.load(Ordering::Relaxed);
        second > 0 && now.0 < second * 1_000_000 + micros
    }
}

/// A run of entries of a change log, and the part's unfinished keys, read from one snapshot.
#[derive(Debug)]
pub(crate) struct Tail {
    pub(crate) entries: Vec<(LogPosition, Bytes)>,
    /// The log position after the last of the entries.
    pub(crate) end: LogPosition,
    /// The part's unfinished keys. `None` if there are too many, or if more entries follow.
    pub(crate) unfinished: Option<Vec<Bytes>>,
}

/// Returns, for each feed, the greatest lag of the consumers that have asked this node within a minute, in
/// milliseconds.
pub fn lags(node: &Node<impl Env>) -> Vec<(BucketName, u64)> {
    let (layout, all) = (node.layout(), node.storage.logs.all());
    let lag = |logs: &Arc<BucketLogs>| {
        let (_, ms) = lock(&logs.lag).filter(|(at, _)| node.now().since(*at) < 4 * LAG_KEPT)?;
        Some((layout.bucket_in(logs.keyspace)?.name.clone(), ms))
    };
    all.values().filter_map(lag).collect()
}

/// Whether a reader of the log gets a learnt state before its write-back.
pub(crate) fn shows_learnt(options: Options) -> bool {
    !options.has(Defect::LearntLeftInMemory)
}

/// Whether a write gets an entry. The purge of a tombstone needs none.
pub(super) fn is_logged(before: &KeyRecord, after: &KeyRecord, options: Options) -> bool {
    let logs_learnt = !options.has(Defect::LearntNotLogged) || before.paxos.decided == after.paxos.decided;
    before.eventual != after.eventual && (!after.eventual.is_empty() || before.eventual.has_value()) && logs_learnt
}

impl ChangeLogs {
    pub(super) fn new(boot: BootId) -> Self {
        let (buckets, has_any, poll_now, sync_due) = Default::default();
        Self { boot, buckets, has_any, poll_now, sync_due }
    }

    /// Adopts the feeds of a layout. If they differ from the current feeds, the change is made under the guard of
    /// `stop_writes`.
    pub(super) fn follow<G>(&self, layout: &Layout, stop_writes: impl FnOnce() -> G) {
        let feeds = layout.feeds().filter(|(_, feed)| feed.keep_ms > 0);
        let wanted = BTreeMap::from_iter(feeds.map(|(keyspace, feed)| (keyspace, feed.id)));
        if self.all().values().map(|logs| (&logs.keyspace, &logs.feed)).eq(&wanted) {
            return;
        }
        let logs = wanted.iter().map(|(&keyspace, &feed)| {
            let new = |_| {
                let parts = layout.partitions().iter().map(|_| PartLog::default()).collect();
                let (least_bound, size, lag) = (u64::MAX.into(), Mutex::default(), Mutex::default());
                Arc::new(BucketLogs { keyspace, feed, boot: self.boot, parts, least_bound, size, lag })
            };
            (keyspace, self.of(keyspace, feed).unwrap_or_else(new))
        });
        let (logs, _no_writes) = (Arc::new(logs.collect()), stop_writes());
        self.buckets.store(logs);
        self.has_any.store(!wanted.is_empty(), Ordering::Release);
    }

    pub(crate) fn all(&self) -> Arc<ByKeyspace> {
        self.buckets.load_full()
    }

    /// The logs of a feed, while that is the keyspace's current one.
    pub(crate) fn of(&self, keyspace: BucketId, feed: u64) -> Result<Arc<BucketLogs>, Refusal> {
        self.buckets.load().get(&keyspace).filter(|logs| logs.feed == feed).cloned().ok_or(Refusal::UnknownBucket)
    }

    /// Returns the logs by keyspace, or `None` if no bucket has a feed.
    #[inline]
    pub(super) fn current(&self) -> Option<Guard<Arc<ByKeyspace>>> {
        self.has_any.load(Ordering::Acquire).then(|| self.buckets.load())
    }

    #[inline]
    pub(crate) fn with_bucket<T>(&self, keyspace: BucketId, work: impl FnOnce(&BucketLogs) -> T) -> Option<T> {
        self.current()?.get(&keyspace).map(|logs| work(logs))
    }

    #[inline]
    pub(super) fn with<T>(&self, (keyspace, partition): StoredPart, work: impl FnOnce(&PartLog) -> T) -> Option<T> {
        self.with_bucket(keyspace, |logs| logs.get(partition).map(work))?
    }
}

impl PartLog {
    fn advance(&self, seq: WriteSeq) {
        self.last.fetch_max(seq.0, Ordering::AcqRel);
    }

    /// Notes a queued write of a record. The write includes the Paxos state that the key has learnt.
    pub(super) fn written(&self, seq: WriteSeq, key: &StorageKey, is_logged: bool, is_unfinished: bool) {
        if is_unfinished {
            self.last_unfinished.fetch_max(seq.0, Ordering::AcqRel);
        }
        self.advance(seq);
        lock(&self.learnt).remove(key);
        if is_logged {
            self.count_entry(key);
        }
    }

    fn count_entry(&self, key: &StorageKey) {
        self.fresh_bytes.fetch_add((ENTRY_BYTES + key.key().len()) as u64, Ordering::Relaxed);
    }

    /// Whether the part is known to have no unfinished key, without a look at the index.
    pub(crate) fn is_finished(&self) -> bool {
        self.finished_before.load(Ordering::Acquire) > self.last_unfinished.load(Ordering::Acquire)
    }

    /// Notes the unfinished keys that the index had once the write `head` was durable.
    fn found_unfinished(&self, head: LogPosition, rows: &[Entry]) -> Option<Vec<Bytes>> {
        if rows.is_empty() {
            self.finished_before.fetch_max(head.write + 1, Ordering::AcqRel);
        }
        (rows.len() <= UNFINISHED_MAX).then(|| rows.iter().map(|row| Bytes::copy_from_slice(index::key(row))).collect())
    }

    pub(super) fn note_learnt(&self, key: &StorageKey) {
        lock(&self.learnt).insert(key.clone());
    }

    pub(super) fn wiped(&self, seq: WriteSeq) {
        self.advance(seq);
        self.exists.store(false, Ordering::Release);
        self.fresh_bytes.store(0, Ordering::Relaxed);
        lock(&self.learnt).clear();
        lock(&self.checkpoints).clear();
    }
}

impl BucketLogs {
    pub(super) fn get(&self, partition: PartitionId) -> Option<&PartLog> {
        self.parts.get(usize::from(partition.0))
    }

    /// The partition must be one of the layout.
    pub(crate) fn part(&self, partition: PartitionId) -> &PartLog {
        &self.parts[usize::from(partition.0)]
    }

    /// The position of the last write of a part. That may not be durable yet.
    pub(crate) fn head(&self, partition: PartitionId) -> LogPosition {
        LogPosition { boot: self.boot, write: self.part(partition).last.load(Ordering::Acquire) }
    }

    /// Begins the change log of a part, unless the part already has one. Returns the head of the log.
    pub(crate) async fn open(&self, node: &Node<impl Env>, partition: PartitionId) -> Result<LogPosition, Refusal> {
        let (log, part) = (self.part(partition), (self.keyspace, partition));
        if !log.exists.load(Ordering::Acquire) {
            let _alone = log.upkeep.lock().await;
            if !log.exists.load(Ordering::Acquire) {
                node.disk.durable(WriteSeq(self.head(partition).write)).await?;
                let found = Extent::read(part, &read_rows(node, part, vec![rows::header(part)], 2).await?);
                if found.as_ref().is_none_or(|(feed, _)| *feed != self.feed) {
                    self.begin(node, partition, found.map_or(0, |(_, extent)| extent.bytes()))?;
                }
                log.exists.store(true, Ordering::Release);
            }
        }
        Ok(self.head(partition))
    }

    fn begin(&self, node: &Node<impl Env>, partition: PartitionId, freed_bytes: u64) -> Result<(), Refusal> {
        let part = (self.keyspace, partition);
        let WriteSeq(write) =
            write_rows(node, part, self.feed, &LogWrite::replace(part, Some(self.feed), freed_bytes))?;
        let boot = if node.options().has(Defect::OldLogContinued) { BootId(0) } else { self.boot };
        let seq = write_rows(node, part, self.feed, &Extent::new(LogPosition { boot, write }).trim(part, 0))?;
        self.part(partition).advance(seq);
        Ok(())
    }

    /// Queues the writes of the learnt states of some partitions, before a reader takes the heads of their logs. The
    /// partitions then share their syncs.
    pub(crate) async fn write_learnt(&self, node: &Node<impl Env>, partitions: Vec<PartitionId>) {
        if !shows_learnt(node.options()) {
            return;
        }
        let mut keys = Vec::new();
        for log in partitions.iter().filter_map(|it| self.get(*it)) {
            keys.extend(lock(&log.learnt).iter().cloned());
        }
        for some in keys.chunks(UNFINISHED_MAX) {
            load_all(node, some.to_vec()).await;
            // A full disk must not keep the reader from the rest of the log.
            let _the_next_reader_tries_again = node.disk.access(|disk| {
                some.iter().for_each(|key| _ = node.storage.write_held(disk, key));
                Ok(())
            });
            node.env.yield_now().await;
        }
    }

    /// Reads the first log entries above a position. None if the log does not reach back to that position.
    pub(crate) async fn read(
        &self,
        node: &Node<impl Env>,
        (partition, from): (PartitionId, LogPosition),
        count_max: usize,
    ) -> Result<Option<Tail>, Refusal> {
        let (part, head) = ((self.keyspace, partition), self.head(partition));
        node.disk.durable(WriteSeq(head.write)).await?;
        let spans = vec![rows::header(part), rows::above(part, from), index::unfinished(part)];
        let found = read_rows(node, part, spans, 2 + count_max + UNFINISHED_MAX + 1).await?;
        let Some((_, extent)) = Extent::read(part, &found).filter(|(feed, _)| *feed == self.feed) else {
            self.part(partition).exists.store(false, Ordering::Release);
            return Ok(None);
        };
        if (from < extent.start && !node.options().has(Defect::TrimUnnoticed)) || from.boot > head.boot {
            return Ok(None);
        }
        let entry = |(row, key): &Entry| Some((rows::position(row)?, Bytes::copy_from_slice(key)));
        let entries = Vec::from_iter(found[2..].iter().take(count_max).map_while(entry));
        let (rest, last) = (&found[2 + entries.len()..], entries.last().map_or(from, |(position, _)| *position));
        let more = rest.first().and_then(entry).is_some();
        let unfinished = (!more).then(|| self.part(partition).found_unfinished(head, rest)).flatten();
        Ok(Some(Tail { entries, end: if more { last } else { last.max(head) }, unfinished }))
    }

    /// The unfinished keys of a part. None if they are too many.
    pub(crate) async fn unfinished(
        &self,
        node: &Node<impl Env>,
        partition: PartitionId,
    ) -> Result<Option<Vec<Bytes>>, Refusal> {
        let (part, log, head) = ((self.keyspace, partition), self.part(partition), self.head(partition));
        if log.is_finished() {
            return Ok(Some(Vec::new()));
        }
        node.disk.durable(WriteSeq(head.write)).await?;
        Ok(log.found_unfinished(head, &read_rows(node, part, vec![index::unfinished(part)], UNFINISHED_MAX + 1).await?))
    }

    /// Notes how far behind the consumer of a page is.
    pub(crate) fn note_lag(&self, now: Tick, ms: u64) {
        let mut lag = lock(&self.lag);
        if lag.is_none_or(|(at, greatest)| ms >= greatest || now.since(at) > LAG_KEPT) {
            *lag = Some((now, ms));
        }
    }
}

/// Refuses while the index is being built.
async fn read_rows(
    node: &Node<impl Env>,
    part: StoredPart,
    spans: Vec<Span>,
    count_max: usize,
) -> Result<Vec<Entry>, Refusal> {
    node.disk.read_index(part, spans, count_max).await.ok_or(Refusal::Overloaded)
}

/// Changes a log, unless its bucket has another feed by now.
fn write_rows(node: &Node<impl Env>, part: StoredPart, feed: u64, write: &LogWrite) -> Result<WriteSeq, Refusal> {
    let map = node.placement.map();
    if !map.layout.feeds().any(|(keyspace, current)| (keyspace, current.id) == (part.0, feed)) {
        return Err(Refusal::UnknownBucket);
    }
    node.disk.access(|disk| disk.write(Write::Log(part, write)))
}
