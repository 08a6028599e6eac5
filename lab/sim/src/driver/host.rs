//! The [`Tables`] of a simulated disk.

use bytes::Bytes;
use quorate_anti_entropy::Difference;
use quorate_node::env::{History, NotCached, PageWrite, Tables, Write};
use quorate_node::replica::records::Rest;
use quorate_node::replica::reserve::refuses_change;
use quorate_node::replica::storage::Storage;
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::pages::PageId;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{KeyRecord, Options, Siblings};

use super::{Action, Env, Node, Waiter};
use crate::disk::{Change, Disk, NodeRecord};
use crate::message::Key;
use crate::options::NodeOptions;
use crate::random::Random;

/// How many reads miss the cache, if reads are slow.
const MISS_PERMILLE: u32 = 300;

pub(crate) struct DiskHost<'a> {
    disk: &'a mut Disk<Waiter>,
    actions: &'a mut Vec<Action>,
    options: &'a NodeOptions,
    core: Options,
    random: &'a mut Random,
    /// A sync is to be scheduled.
    must_sync: bool,
}

impl DiskHost<'_> {
    /// Returns the size that a record counts as. With slow reads, records count as too large for the record cache,
    /// which would otherwise hold all keys of a run.
    fn record_bytes(&self) -> usize {
        if self.options.read_micros_max > 0 { usize::MAX } else { 0 }
    }

    fn paged_versions(&self, key: Key) -> Vec<Siblings> {
        let Some(record) = self.disk.current().records.get(&key) else { return Vec::new() };
        let accepted = record.paxos.accepted.iter().flat_map(|it| it.state.versions());
        accepted.chain([&record.eventual]).filter(|it| it.is_paged()).cloned().collect()
    }

    fn push(&mut self, change: Change) -> Result<WriteSeq, Refusal> {
        self.disk.queue().takes(change.subject()).then_some(()).ok_or(Refusal::DiskFull)?;
        // A handshake's write is synced at once, unless the disk is full.
        let is_synced_now = matches!(change, Change::Peer(..)) && !self.disk.is_full;
        let key = if let Change::Record(key, ..) | Change::Pages(key, _) = change { Some(key) } else { None };
        let before = key.map(|key| (key, self.paged_versions(key)));
        self.must_sync |= self.disk.write(change) && self.disk.takes_writes() && !is_synced_now;
        if let Some((key, before)) = before {
            let (image, after) = (self.disk.current(), self.paged_versions(key));
            let wrong =
                after.iter().filter(|it| !before.contains(it)).find_map(|it| image.check_trees(key, it, self.core));
            self.actions.extend(image.check_pages(key).or(wrong).map(Action::Broken));
        }
        Ok(self.disk.queue().last())
    }
}

impl Tables for DiskHost<'_> {
    type Error = Refusal;

    fn admit(&self) -> Result<(), Refusal> {
        if self.disk.takes_writes() { Ok(()) } else { Err(Refusal::DiskFull) }
    }

    fn admit_change(&self, key: &StorageKey, before: &KeyRecord, after: &KeyRecord) -> Result<(), Refusal> {
        if self.disk.is_at_reserve && refuses_change(key, before, after) { Err(Refusal::DiskFull) } else { Ok(()) }
    }

    fn read_record(&mut self, key: &StorageKey) -> Result<Option<(KeyRecord, usize)>, Refusal> {
        Ok(self.disk.durable().records.get(&Key::of(key)).map(|record| (record.clone(), self.record_bytes())))
    }

    fn read_cached(&mut self, key: &StorageKey) -> Result<Option<(KeyRecord, usize)>, NotCached> {
        let misses = self.options.read_micros_max > 0 && self.random.chance(MISS_PERMILLE);
        self.read_record(key).ok().filter(|_| !misses).ok_or(NotCached)
    }

    fn read_page(&mut self, key: &StorageKey, id: PageId) -> Option<Bytes> {
        let misses = self.options.read_micros_max > 0 && self.random.chance(MISS_PERMILLE);
        self.disk.durable().pages.get(&(Key::of(key), id)).filter(|_| !misses).map(|page| page.bytes().clone())
    }

    fn write_record(
        &mut self,
        key: &StorageKey,
        [_, record]: [&KeyRecord; 2],
        difference: Option<Difference>,
        entries: Vec<u8>,
        History { is_logged, traces }: History,
        pages: PageWrite<'_>,
    ) -> Result<(WriteSeq, usize), Refusal> {
        let difference = difference.filter(|_| self.options.has_index).map(|it| Box::new((it, entries)));
        let seq = WriteSeq(self.disk.queue().last().0 + 1);
        let history =
            (seq, History { is_logged, traces: if self.options.has_traces { traces } else { <_>::default() } });
        let change = Change::Record(Key::of(key), Box::new(record.clone()), difference, history, pages.into());
        Ok((self.push(change)?, self.record_bytes()))
    }

    fn write(&mut self, write: Write<'_>) -> Result<WriteSeq, Refusal> {
        let change = match write {
            Write::Node(own) => Change::Node(NodeRecord { own: own.clone(), ..self.disk.current().node.clone() }),
            Write::Peer(peer, sighting) => Change::Peer(peer, sighting),
            Write::Position(peer, sighting) => {
                self.disk.told(peer, sighting);
                return Ok(self.disk.queue().last());
            }
            Write::Copy(part, cursor) => Change::Copy(part, cursor.clone()),
            Write::Purged(purged, _) => Change::Purged(Box::new(purged.clone())),
            Write::Tree(entry) if self.options.has_journal => {
                Change::Tree(WriteSeq(self.disk.queue().last().0 + 1), entry.to_vec())
            }
            Write::Checkpoint(seq) => Change::Checkpoint(seq),
            Write::Pages(_, pages) if self.disk.is_at_reserve && !pages.put.is_empty() => {
                return Err(Refusal::DiskFull);
            }
            Write::Pages(key, pages) => Change::Pages(Key::of(key), pages.into()),
            Write::Log(_, write) | Write::Traces(write) => Change::Log(write.clone()),
            Write::Logged(key) => Change::Logged(Key::of(key), WriteSeq(self.disk.queue().last().0 + 1)),
            Write::Scrub(cursor) => Change::Scrub(cursor),
            Write::Absences(absences) => Change::Absences(absences.to_vec()),
            Write::UsersAge(age) => Change::UsersAge(age),
            Write::Tree(_) => return Ok(self.disk.queue().last()),
            Write::Wipe(parts) => {
                self.admit()?;
                let keys: Vec<Key> = parts.iter().map(|part| Key::in_part(*part)).collect();
                let is_held = |key: &Key| self.disk.current().records.get(key).is_some_and(|it| !it.is_empty());
                self.actions.extend(keys.iter().copied().filter(is_held).map(Action::Dropped));
                Change::Wipe(keys)
            }
        };
        self.push(change)
    }
}

impl Node {
    pub(super) fn latest(&mut self, env: &mut Env<'_>, key: Key) -> KeyRecord {
        let key = &key.stored();
        self.access(env, |storage, disk| storage.with_record(disk, key, |records, store| records.latest(store, key)))
            .expect("a simulated disk can be read")
    }

    /// Writes to disk the state of keys that only memory has held for `heartbeats` heartbeats.
    pub(super) fn write_back(&mut self, env: &mut Env<'_>, heartbeats: u32) {
        let rest = Rest::new(heartbeats, self.disk.queue().len());
        let _memory_keeps_the_rest = self.access(env, |storage, disk| storage.write_back(disk, 0, rest, usize::MAX));
    }

    /// Writes to the disk all state that is held only in memory, and stops holding state in memory only.
    pub(super) fn write_back_all(&mut self, env: &mut Env<'_>) {
        self.access(env, |storage, disk| storage.close().iter().for_each(|key| _ = storage.write_held(disk, key)));
    }

    /// Lets the node's storage read and write.
    pub(super) fn access<T>(&mut self, env: &mut Env<'_>, work: impl FnOnce(&Storage, &mut DiskHost<'_>) -> T) -> T {
        let storage = &self.process.executor.as_ref().expect("a process runs").node.storage;
        let mut host = DiskHost {
            disk: &mut self.disk,
            actions: env.actions,
            options: &env.options.node,
            core: env.options.core,
            random: env.random,
            must_sync: false,
        };
        let result = work(storage, &mut host);
        if host.must_sync {
            self.schedule_sync(env);
        }
        result
    }
}
