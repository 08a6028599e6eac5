//! Merkle tree upkeep: rebuilds a tree from the stored records while writes go on, and writes whole trees to the disk,
//! so that the [journal] of their changes stays short.
//!
//! A whole tree is queued for the disk under all key locks. So the tree contains exactly the changes that were queued
//! before it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_anti_entropy::index::is_doubtful;
use quorate_anti_entropy::merkle::{Difference, MerkleTrees, Tree, journal, leaf};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::{BucketId, KeyRecord};
use quorate_ring::PartitionId;

use super::Storage;
use super::census::AllNotes;
use crate::env::{Disk, Tables, Write};
use crate::replica::write_queue::WriteSeq;
use crate::task::lock;
use crate::{Env, Node};

/// Trees that a checkpoint queues before it waits for the disk: at most a quarter of a megabyte.
const TREES_AT_ONCE: usize = 8;

/// How often to check whether a checkpoint is due, in microseconds.
const EVERY: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Trees {
    pub(super) trees: MerkleTrees,
    pub(super) notes: AllNotes,
    /// Changes in the journal since the last checkpoint.
    changes: u64,
    /// How often each tree was wiped or counted. A count that began before that is void.
    resets: BTreeMap<StoredPart, u64>,
}

impl Trees {
    pub(super) fn new(trees: MerkleTrees, changes: u64) -> Self {
        Self { notes: AllNotes::new(&trees), trees, changes, resets: BTreeMap::new() }
    }

    pub(super) fn change(&mut self, part: StoredPart, difference: Difference, seq: WriteSeq) {
        self.notes.change(part, &difference, seq);
        self.changes = self.changes.saturating_add(1);
        self.trees.change(part, difference);
    }

    pub(super) fn empty(&mut self, part: StoredPart, seq: WriteSeq) {
        self.notes.wipe(part, seq);
        *self.resets(part) += 1;
        self.trees.empty(part.0, part.1);
    }

    fn resets(&mut self, part: StoredPart) -> &mut u64 {
        self.resets.entry(part).or_default()
    }
}

/// A running count of all records of a part. The part's Merkle tree stays in use meanwhile.
#[derive(Debug)]
pub struct Count {
    part: StoredPart,
    /// The part's number of resets when the count began. `None` if the snapshot shows records that were wiped.
    resets: Option<u64>,
    /// The keys that had a pending write at the start. They are counted already.
    pending: BTreeSet<Bytes>,
    then: Tree,
    found: Tree,
    /// How many more doubtful keys were found than the notes had at the start. It wraps.
    doubtful: u64,
}

impl Count {
    /// Counts a record of the snapshot.
    pub fn add(&mut self, key: &[u8], record: &KeyRecord) {
        if !self.pending.contains(key) {
            self.found.add(key, record);
            self.doubtful = self.doubtful.wrapping_add(is_doubtful(record).into());
        }
    }
}

impl Storage {
    /// Reads the Merkle trees. Writes wait meanwhile.
    pub fn with_trees<T>(&self, read: impl FnOnce(&MerkleTrees) -> T) -> T {
        read(&lock(&self.trees).trees)
    }

    /// Copies the Merkle trees. Also returns the leaves that have pending writes: the durable records differ from the
    /// trees only in those leaves.
    pub(crate) fn copy_trees(&self) -> (MerkleTrees, BTreeSet<(StoredPart, u16)>) {
        let stripes = self.lock_all();
        let pending = stripes.iter().flat_map(|records| records.pending_keys());
        (self.with_trees(MerkleTrees::clone), pending.map(|key| (key.part(), leaf(key.key()))).collect())
    }

    /// Begins a count. `snapshot` fixes the durable records, and must not wait: all keys are locked.
    pub fn begin_count<S>(&self, part: StoredPart, snapshot: impl FnOnce() -> S) -> (Count, S) {
        let stripes = self.lock_all();
        let resets = (!self.is_wiping(part)).then(|| *lock(&self.trees).resets(part));
        let then = self.with_trees(|trees| trees.copy(part));
        let doubtful = lock(&self.trees).notes.of(part).doubtful.wrapping_neg();
        let mut count = Count { part, resets, pending: BTreeSet::new(), then, found: Tree::default(), doubtful };
        for (key, record) in stripes.iter().flat_map(|records| records.pending_writes(part.0, part.1)) {
            count.add(key.key(), record);
            count.pending.insert(Bytes::copy_from_slice(key.key()));
        }
        (count, snapshot())
    }

    /// Ends a count. Unless the part `is_readable`, it is left without a hash.
    pub fn end_count(&self, disk: &mut impl Tables, count: Count, is_readable: bool) {
        let Count { part, resets, then, found, doubtful, .. } = count;
        let mut locked = lock(&self.trees);
        if resets != Some(*locked.resets(part)) {
            return;
        }
        let had_hash = locked.trees.counted_keys(part.0, part.1).is_some();
        let has_changed = if is_readable {
            *locked.resets(part) += 1;
            let notes = locked.notes.of(part);
            (notes.doubtful, notes.is_unread) = (notes.doubtful.wrapping_add(doubtful), false);
            locked.trees.counted(part, &then, &found)
        } else {
            locked.trees.forget(part);
            had_hash
        };
        drop(locked);
        if has_changed && had_hash && is_readable {
            tracing::warn!(bucket = %part.0, partition = %part.1, "a Merkle tree did not match its records: corrected");
            let _a_full_disk_keeps_them = self.retain_prefixes(disk, |other, _| other != part);
        }
        if has_changed && self.write_tree(disk, part).is_err() {
            self.needs_checkpoint();
        }
    }

    /// Queues a Merkle tree of a keyspace, so that the next start knows that the keyspace may have records.
    pub(crate) fn note_keyspace<D: Tables>(&self, disk: &mut D, keyspace: BucketId) -> Result<WriteSeq, D::Error> {
        lock(&self.trees).trees.touch((keyspace, PartitionId(0)));
        self.write_tree(disk, (keyspace, PartitionId(0)))
    }

    /// Removes the trees of a retired keyspace that is wiped, with the next checkpoint also from the disk.
    pub(crate) fn remove_trees(&self, keyspace: BucketId) {
        let mut locked = lock(&self.trees);
        locked.trees.remove(keyspace);
        locked.resets.retain(|part, _| part.0 != keyspace);
        locked.changes = u64::MAX;
    }

    /// Notes that the journal may lack a tree.
    pub fn needs_checkpoint(&self) {
        lock(&self.trees).changes = u64::MAX;
    }

    /// Queues the tree of a part, whole, with its prefix counters.
    pub fn write_tree<D: Tables>(&self, disk: &mut D, part: StoredPart) -> Result<WriteSeq, D::Error> {
        let _no_writes = self.lock_all();
        let mut entries = self.with_trees(|trees| trees.journal_entry(part));
        for (prefix, usage) in self.prefixes.of(part) {
            journal::add_prefix(&mut entries, part, &prefix, Some(usage));
        }
        disk.write(Write::Tree(&entries))
    }
}

/// Makes checkpoints, as long as the node runs: when that pays, but not for fewer than `changes_min` changes.
pub async fn keep_checkpointing(node: &Node<impl Env>, changes_min: u64) {
    loop {
        node.env.sleep_until(node.now().after(EVERY)).await;
        if lock(&node.storage.trees).changes >= changes_min {
            checkpoint(
                node,
                node.storage.with_trees(MerkleTrees::changes_per_checkpoint) + node.storage.prefixes.count(),
            )
            .await;
        }
    }
}

/// Makes a checkpoint if the journal has at least `changes_min` changes.
pub async fn checkpoint(node: &Node<impl Env>, changes_min: u64) {
    if lock(&node.storage.trees).changes >= changes_min
        && let Err(refusal) = write_all(node).await
    {
        tracing::debug!(%refusal, "the Merkle journal is not shortened yet");
        node.storage.needs_checkpoint();
    }
}

async fn write_all(node: &Node<impl Env>) -> Result<(), Refusal> {
    lock(&node.storage.trees).changes = 0;
    // An empty entry marks the start. A tree that is counted later writes itself.
    let first = node.disk.access(|disk| disk.write(Write::Tree(&[])))?;
    // Each keyspace stays in the journal, also one that is not counted.
    let parts = Vec::from_iter(node.storage.with_trees(|trees| {
        let firsts = trees.buckets().map(|keyspace| (keyspace, PartitionId(0)));
        BTreeSet::from_iter(trees.parts().map(|(part, _)| part).chain(firsts))
    }));
    for some in parts.chunks(TREES_AT_ONCE) {
        node.disk.access(|disk| some.iter().try_for_each(|part| node.storage.write_tree(disk, *part).map(drop)))?;
        node.disk.sync().await?;
    }
    node.disk.access(|disk| disk.write(Write::Checkpoint(first))).map(drop)
}
