//! Merkle trees of the stored records: builds the tree of a part while writes go on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_anti_entropy::merkle::{KeyCounts, MerkleTrees, leaf, print};
use quorate_protocol::KeyRecord;
use quorate_protocol::replica::key::StoredPart;

use super::Storage;
use crate::task::lock;

/// The tree of a part while it is built.
#[derive(Debug)]
pub struct Count {
    part: StoredPart,
    /// The keys that had a pending write at the start. They are counted already.
    pending: BTreeSet<Bytes>,
    /// The durable records were wiped.
    is_wiped: bool,
    leaves: BTreeMap<u16, u64>,
    counts: KeyCounts,
}

impl Count {
    /// Counts a record of the snapshot.
    pub fn add(&mut self, key: &[u8], record: &KeyRecord) {
        if !self.is_wiped && !self.pending.contains(key) {
            let sum = self.leaves.entry(leaf(key)).or_default();
            *sum = sum.wrapping_add(print(key, record));
            self.counts = self.counts.and(KeyCounts::of(key, record));
        }
    }
}

impl Storage {
    /// Reads the Merkle trees. Writes wait meanwhile.
    pub fn with_trees<T>(&self, read: impl FnOnce(&MerkleTrees) -> T) -> T {
        read(&lock(&self.trees))
    }

    /// Begins to build a tree. `snapshot` fixes the durable records, and must not wait: all keys are locked.
    pub fn begin_count<S>(&self, part: StoredPart, snapshot: impl FnOnce() -> S) -> (Count, S) {
        let stripes = self.lock_all();
        self.forget_tree(part);
        let (pending, leaves, counts) = Default::default();
        let mut count = Count { part, pending, is_wiped: false, leaves, counts };
        for (key, record) in stripes.iter().flat_map(|records| records.pending_writes(part.0, part.1)) {
            count.add(key.key(), record);
            count.pending.insert(Bytes::copy_from_slice(key.key()));
        }
        count.is_wiped = self.is_wiping(part);
        (count, snapshot())
    }

    /// Completes a tree, after all records of its snapshot.
    pub fn end_count(&self, count: Count) {
        lock(&self.trees).counted(count.part, count.leaves.into_iter(), count.counts);
    }

    /// Leaves a part without a hash.
    pub fn forget_tree(&self, (bucket, partition): StoredPart) {
        lock(&self.trees).begin(bucket, partition);
    }
}
