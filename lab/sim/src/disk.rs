//! A node's disk: what is synced, what is only written, and what a crash leaves.
//!
//! **Promise.** Changes are synced in the order in which they were made, several at a time (group commit). A crash
//! keeps every synced change and any prefix of the others: the log's checksums turn a torn last batch into a shorter
//! prefix. Of the records after that prefix, a crash may keep those of some partitions, as after a parallel commit.
//! Whoever waits for a change to be durable is told once: when the change is durable, or when it never will be.
//!
//! *Upon a sync that finds the disk full*: the disk accepts no more changes until it has free space. Unsynced changes
//! are kept in memory and synced then. The log may hold some of the changes whose sync failed: a crash finds those
//! there, and none of the later changes.
//!
//! Two images are kept, one with the synced changes and one with all of them. Replies show the first, transitions start
//! from the second.

mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use quorate_anti_entropy::change_log::{self, LogWrite};
use quorate_anti_entropy::index::{self, Summary};
use quorate_anti_entropy::merkle::journal::Replay;
use quorate_anti_entropy::merkle::{Tree, journal};
use quorate_anti_entropy::tombstones::Purged;
use quorate_anti_entropy::{Difference, Hint, HintLoad, MerkleTrees};
use quorate_node::env::{CopyCursor, History, PageWrite, ScrubCursor, UsersAge};
use quorate_node::replica::traces;
use quorate_node::replica::write_queue::{Full, Queue, Subject, WriteSeq};
use quorate_protocol::api::feed::LogPosition;
use quorate_protocol::membership::generation::Generation;
use quorate_protocol::membership::incarnation::{Incarnations, Position, Sighting};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::pages::{Page, PageId};
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::{BootId, KeyRecord, Options, ProtocolVersion};
use quorate_ring::NodeId;

use crate::by_node::ByNode;
use crate::message::Key;
use crate::random::Random;

/// The metadata that a node stores about itself and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeRecord {
    pub(crate) own: quorate_node::replica::metadata::NodeRecord,
    /// The incarnations of all starts on this disk.
    pub(crate) runs: Rc<Incarnations>,
    /// Whether the disk was restored from a copy, and has not been accepted since.
    pub(crate) is_copy: bool,
    /// The oldest version of a binary that can open the disk.
    pub(crate) version: ProtocolVersion,
    /// For each peer, the incarnation and position that the peer has reported.
    pub(crate) known: ByNode<Sighting>,
    /// The newest layout that the node has heard of.
    pub(crate) layout: Arc<Layout>,
}

/// The complete contents of a disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Image {
    pub(crate) node: NodeRecord,
    pub(crate) records: BTreeMap<Key, KeyRecord>,
    pub(crate) pages: BTreeMap<(Key, PageId), Arc<Page>>,
    /// The keys that may have pages which their records do not need.
    pub(crate) marked: BTreeSet<Key>,
    pub(crate) hints: BTreeMap<(NodeId, u64), Hint>,
    pub(crate) purged: Purged,
    pub(crate) copies: BTreeMap<StoredPart, CopyCursor>,
    pub(crate) scrub: Option<ScrubCursor>,
    pub(crate) absences: Vec<(NodeId, u64)>,
    pub(crate) users_age: Option<UsersAge>,
    pub(crate) index: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The Merkle journal, by the boot and the write that each piece begins with.
    pub(crate) journal: BTreeMap<(BootId, WriteSeq), Vec<u8>>,
}

/// One atomic change of a disk's contents.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    /// A key's record, with the sequence number of its write.
    Record(Key, Box<KeyRecord>, Option<Box<(Difference, Vec<u8>)>>, (WriteSeq, History), PageChange),
    Logged(Key, WriteSeq),
    Log(LogWrite),
    Pages(Key, PageChange),
    Tree(WriteSeq, Vec<u8>),
    Checkpoint(WriteSeq),
    Hint(NodeId, u64, Hint),
    HintGone(NodeId, u64),
    Node(NodeRecord),
    /// A run of a peer was accepted.
    Peer(NodeId, Sighting),
    /// The whole summary that the node keeps of deleted keys.
    Purged(Box<Purged>),
    Wipe(Vec<Key>),
    Copy(StoredPart, CopyCursor),
    Scrub(ScrubCursor),
    Absences(Vec<(NodeId, u64)>),
    UsersAge(UsersAge),
}

/// A queued [`PageWrite`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PageChange {
    put: Vec<Arc<Page>>,
    delete: Vec<PageId>,
    mark: Option<bool>,
}

impl From<PageWrite<'_>> for PageChange {
    fn from(PageWrite { put, delete, mark }: PageWrite<'_>) -> Self {
        Self { put: put.to_vec(), delete: delete.to_vec(), mark }
    }
}

impl Change {
    pub(crate) fn subject(&self) -> Subject {
        if matches!(self, Self::Peer(..)) { Subject::Peer } else { Subject::Own }
    }
}

impl Image {
    fn apply(&mut self, change: &Change) {
        match change {
            Change::Tree(seq, entry) => _ = self.journal.insert((self.node.own.boot, *seq), entry.clone()),
            Change::Checkpoint(seq) => self.journal.retain(|at, _| *at >= (self.node.own.boot, *seq)),
            Change::Pages(key, pages) => self.change_pages(*key, pages),
            Change::Log(LogWrite { remove, put, .. }) => {
                self.index.retain(|row, _| !remove.as_ref().is_some_and(|span| span.contains(row)));
                self.index.extend(put.clone());
            }
            Change::Logged(key, WriteSeq(write)) => {
                let position = LogPosition { boot: self.node.own.boot, write: *write };
                self.index.insert(change_log::entry(key.stored().part(), position).into(), key.name().to_vec());
            }
            Change::Record(key, record, difference, (seq, history), pages) => {
                if history.is_logged {
                    self.apply(&Change::Logged(*key, *seq));
                }
                if !history.traces.is_empty() {
                    let traces = history.traces.iter().flat_map(|trace| trace.to_le_bytes()).collect();
                    self.index.insert(traces::row(self.node.own.boot, *seq), traces);
                }
                self.change_pages(*key, pages);
                if let Some((difference, entries)) = difference.as_deref() {
                    self.change_index(*key, difference.summaries);
                    if let Some(last) = self.journal.values_mut().next_back() {
                        journal::add_change(last, key.stored().part(), difference.delta);
                        last.extend_from_slice(entries);
                    }
                }
                self.records.insert(*key, KeyRecord::clone(record));
            }
            Change::Hint(target, seq, hint) => {
                self.hints.insert((*target, *seq), hint.clone());
            }
            Change::HintGone(target, seq) => {
                self.hints.remove(&(*target, *seq));
            }
            Change::Node(node) => self.node = node.clone(),
            Change::Peer(peer, sighting) => self.node.known.insert(*peer, *sighting),
            Change::Wipe(keys) => {
                for key in keys {
                    let part = key.stored().part();
                    self.records.remove(key);
                    self.pages.retain(|(of, _), _| of != key);
                    self.marked.remove(key);
                    self.index.retain(|entry, _| !index::of_part(part).iter().any(|span| span.contains(entry)));
                    self.journal.values_mut().rev().take(1).for_each(|last| journal::add_wipe(last, part));
                }
            }
            Change::Copy(part, cursor) => _ = self.copies.insert(*part, cursor.clone()),
            Change::Scrub(cursor) => self.scrub = Some(*cursor),
            Change::Absences(absences) => self.absences.clone_from(absences),
            Change::UsersAge(age) => self.users_age = Some(*age),
            Change::Purged(purged) => self.purged.clone_from(purged),
        }
    }

    fn change_pages(&mut self, key: Key, PageChange { put, delete, mark }: &PageChange) {
        self.pages.extend(put.iter().map(|page| ((key, page.id()), Arc::clone(page))));
        delete.iter().for_each(|id| _ = self.pages.remove(&(key, *id)));
        mark.inspect(|is_set| _ = if *is_set { self.marked.insert(key) } else { self.marked.remove(&key) });
    }

    /// The ids of a key's pages, in order.
    pub(crate) fn page_ids(&self, key: Key) -> impl Iterator<Item = PageId> {
        self.pages.range((key, PageId(0))..=(key, PageId(u128::MAX))).map(|((_, id), _)| *id)
    }

    fn change_index(&mut self, key: Key, summaries: [Summary; 2]) {
        index::changes(key.stored().as_bytes(), summaries, |entry, value| match value {
            Some(value) => _ = self.index.insert(entry.to_vec(), value.to_vec()),
            None => _ = self.index.remove(entry),
        });
    }

    /// Whether the index is the one that the records give.
    pub(crate) fn has_true_index(&self) -> bool {
        let mut built = Self::default();
        for (key, record) in &self.records {
            built.change_index(*key, [Summary::default(), Summary::of(key.stored().key(), record)]);
        }
        built.index.iter().eq(self.index.iter().filter(|(row, _)| !traces::rows().contains(*row)))
    }

    /// Replays the journal, and returns the result.
    pub(crate) fn replay(&self) -> Replay {
        let mut found = Replay::default();
        self.journal.values().for_each(|entries| found.apply(entries).expect("it is not damaged"));
        found
    }

    /// Counts the record of a key into a separate Merkle tree.
    pub(crate) fn count(&self, key: Key, trees: &mut MerkleTrees) {
        let mut found = Tree::default();
        self.records.get(&key).inspect(|record| found.add(key.stored().key(), record));
        trees.counted(key.stored().part(), &Tree::default(), &found);
    }

    /// How much is kept for a replica.
    pub(crate) fn hint_load(&self, target: NodeId) -> HintLoad {
        HintLoad { count: self.hints.range((target, 0)..=(target, u64::MAX)).count() as u64, bytes: 0 }
    }
}

/// A disk, with `W` for whoever waits.
#[derive(Clone, Debug)]
pub(crate) struct Disk<W> {
    durable: Image,
    current: Image,
    queue: Queue<Change, W>,
    /// Changes that have become durable since somebody asked.
    settled: Vec<(WriteSeq, Change)>,
    /// Synced changes, for how much the disk holds.
    log: u64,
    is_syncing: bool,
    next_hint: u64,
    /// Whether the disk has no free space.
    pub(crate) is_full: bool,
    /// There is no room but the reserve.
    pub(crate) is_at_reserve: bool,
    /// The last change whose sync found no room.
    failed: Option<WriteSeq>,
}

impl<W> Disk<W> {
    pub(crate) fn new(node: NodeRecord, options: Options) -> Self {
        let log = Generation::of_boot(node.own.boot).position_base().0 + 1;
        let image = Image { node, ..Image::default() };
        Self {
            durable: image.clone(),
            current: image,
            queue: Queue::new(options),
            settled: Vec::new(),
            log,
            is_syncing: false,
            next_hint: 0,
            is_full: false,
            is_at_reserve: false,
            failed: None,
        }
    }

    /// Returns the synced contents, which survive any crash.
    pub(crate) fn durable(&self) -> &Image {
        &self.durable
    }

    /// Returns the contents after the latest write, synced or not.
    pub(crate) fn current(&self) -> &Image {
        &self.current
    }

    /// Returns the queue of the writes that are not yet durable.
    pub(crate) fn queue(&self) -> &Queue<Change, W> {
        &self.queue
    }

    /// Returns the position up to which the log is durable.
    pub(crate) fn position(&self) -> Position {
        Position(self.log)
    }

    /// Returns a copy of the disk's durable contents.
    pub(crate) fn copy(&self, options: Options) -> Self {
        let (durable, empty) = (self.durable.clone(), Self::new(NodeRecord::default(), options));
        let mut copy = Self { durable, log: self.log, next_hint: self.next_hint, is_full: self.is_full, ..empty };
        copy.forget_unsynced();
        copy
    }

    /// Marks the disk as a copy, whose files are not the original ones.
    pub(crate) fn mark_as_copy(&mut self) {
        (self.durable.node.is_copy, self.current.node.is_copy) = (true, true);
    }

    /// Records the incarnation and position that a peer reports. A real node writes them along with another write.
    pub(crate) fn told(&mut self, peer: NodeId, said: Sighting) {
        for image in [&mut self.durable, &mut self.current] {
            if let Some(known) = image.node.known.value_mut(&peer) {
                known.told(said);
            }
        }
    }

    /// Returns whether the disk accepts changes.
    pub(crate) fn takes_writes(&self) -> bool {
        self.queue.takes(Subject::Own)
    }

    pub(crate) fn takes_hint(&self, hint: &Hint) -> bool {
        self.takes_writes() && !(self.is_at_reserve && quorate_node::replica::reserve::refuses_hint(&hint.delta))
    }

    /// The number of the next hint: none is used twice.
    pub(crate) fn number_hint(&mut self) -> u64 {
        self.next_hint += 1;
        self.next_hint
    }

    /// Makes a change. True if a sync must be scheduled.
    pub(crate) fn write(&mut self, change: Change) -> bool {
        self.current.apply(&change);
        self.queue.push(change);
        !std::mem::replace(&mut self.is_syncing, true)
    }

    /// Registers a waiter for the outcome of a change. Returns true if the change is already durable.
    pub(crate) fn wait(&mut self, seq: WriteSeq, waiter: impl FnOnce() -> W) -> Result<bool, Full> {
        self.queue.wait(seq, waiter)
    }

    /// The changes that have become durable since the last call.
    pub(crate) fn take_settled(&mut self) -> Vec<(WriteSeq, Change)> {
        std::mem::take(&mut self.settled)
    }

    pub(crate) fn has_unsynced(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Changes up to `upto` have become durable. Returns whom to tell, and whether there is more to sync.
    pub(crate) fn synced(&mut self, upto: WriteSeq) -> (Vec<W>, bool) {
        self.keep(self.queue.writes().take_while(|(seq, _)| *seq <= upto).count());
        self.is_syncing = self.has_unsynced();
        (self.queue.synced(upto), self.is_syncing)
    }

    /// The first changes of the queue are in the log.
    fn keep(&mut self, count: usize) {
        for (seq, change) in self.queue.take(count) {
            self.durable.apply(&change);
            self.log += u64::from(change.subject().moves_position());
            self.settled.push((seq, change));
        }
    }

    /// Handles a sync of the changes up to `upto` that found the disk full. Returns the waiters, and the result to give
    /// them.
    pub(crate) fn hold_back(&mut self, upto: WriteSeq) -> (Vec<W>, Result<(), Full>) {
        self.failed = Some(upto);
        self.is_syncing = false;
        self.queue.hold_back(std::iter::empty())
    }

    /// There is room, and changes are taken again. True if a sync must be scheduled.
    pub(crate) fn resume(&mut self) -> bool {
        self.failed = None;
        self.queue.resume();
        self.is_syncing = self.has_unsynced();
        self.is_syncing
    }

    /// Makes a change and everything before it durable at once, as a start does.
    pub(crate) fn write_synced(&mut self, change: Change) -> Vec<W> {
        assert!(!self.is_full, "there is room");
        self.write(change);
        self.synced(self.queue.last()).0
    }

    /// Records a clean shutdown of the process, bypassing the queued changes.
    pub(crate) fn mark(&mut self, node: NodeRecord) {
        self.durable.node = node;
        self.log += 1;
    }

    /// Simulates a crash of the process. Keeps some of the unsynced changes, and returns how many were lost.
    pub(crate) fn crash(&mut self, random: &mut Random) -> usize {
        let in_log = |(seq, _): &&(WriteSeq, Change)| self.failed.is_none_or(|upto| *seq <= upto);
        let logged = self.queue.writes().take_while(in_log).count();
        let prefix = random.index(logged + 1);
        self.keep(prefix);
        // Once a change is lost, the later changes of the same share are lost too.
        let (mut lost, mut lost_share, shares) = (self.queue.len(), None, 1 + self.queue.last().0 % 3);
        for (_, change) in self.queue.take(logged - prefix) {
            let share = match &change {
                Change::Record(key, .., pages) if *pages == PageChange::default() => {
                    u64::from(key.partition().0) % shares
                }
                _ => break,
            };
            if share != *lost_share.get_or_insert(share) {
                self.durable.apply(&change);
                (self.log, lost) = (self.log + 1, lost - 1);
            }
        }
        self.forget_unsynced();
        lost
    }

    fn forget_unsynced(&mut self) {
        self.queue.forget();
        self.settled.clear();
        self.failed = None;
        self.is_syncing = false;
        self.current = self.durable.clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk() -> Disk<u32> {
        Disk::new(NodeRecord::default(), Options::default())
    }

    fn write(disk: &mut Disk<u32>, keys: std::ops::Range<u8>) {
        for key in keys {
            disk.write(Change::Record(Key(key), Box::default(), None, Default::default(), PageChange::default()));
        }
    }

    #[test]
    fn a_crash_keeps_what_is_synced_and_a_prefix_of_each_share() {
        let (mut random, mut found) = (Random::of(1, "crash"), BTreeSet::new());
        for _ in 0..50 {
            let mut disk = disk();
            write(&mut disk, 0..1);
            assert_eq!(disk.synced(WriteSeq(1)), (vec![], false));
            write(&mut disk, 1..5);
            let lost = disk.crash(&mut random);
            let kept: Vec<u8> = disk.durable().records.keys().map(|key| key.0).collect();
            assert_eq!((kept.len(), disk.current()), (5 - lost, disk.durable()));
            found.insert(kept);
        }
        let expected = [&[0, 1, 2, 3][..], &[0, 1, 2, 3, 4], &[0, 1, 2, 4], &[0, 1, 3, 4], &[0, 2, 3]];
        assert_eq!(Vec::from_iter(found), expected);
    }

    #[test]
    fn a_crash_of_a_full_disk_leaves_what_its_log_has() {
        let mut random = Random::of(1, "full");
        let mut found = BTreeMap::<usize, u32>::new();
        for _ in 0..50 {
            let mut disk = disk();
            write(&mut disk, 0..3);
            assert_eq!(disk.hold_back(WriteSeq(2)), (vec![], Err(Full)));
            assert!(!disk.takes_writes() && disk.durable().records.is_empty() && disk.current().records.len() == 3);
            let mut crashed = disk.clone();
            crashed.crash(&mut random);
            assert!(crashed.takes_writes());
            *found.entry(crashed.current().records.len()).or_default() += 1;
            assert!(disk.resume() && disk.takes_writes(), "a sync is to be scheduled");
            disk.synced(WriteSeq(3));
            assert_eq!(disk.durable().records.len(), 3);
        }
        let found: Vec<_> = found.into_keys().collect();
        assert_eq!(found, [0, 1, 2], "what was behind the batch never came to the log");
    }
}
