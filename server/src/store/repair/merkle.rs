//! Merkle trees of the store's records, see [`quorate_anti_entropy::merkle`].
//!
//! They are in memory only, and every write updates them. After a start, the store builds each partition's tree from
//! the disk when the node asks for it.

use std::collections::BTreeMap;

use quorate_anti_entropy::merkle::{KeyCounts, leaf, print};
use quorate_protocol::replica::key::{PREFIX_BYTES, StorageKey, after_prefix, prefix};
use quorate_protocol::{BucketId, KeyRecord};
use quorate_ring::PartitionId;

use crate::store::Store;
use crate::store::error::StoreError;

/// What a tree knows of a record.
#[derive(Clone, Copy)]
struct Counted {
    print: u64,
    counts: KeyCounts,
}

impl Counted {
    fn of(key: &[u8], record: &KeyRecord) -> Self {
        Self { print: print(key, record), counts: KeyCounts::of(key, record) }
    }
}

impl Store {
    /// Builds the Merkle tree of a bucket in a partition. Reads all of it: not for threads that run async tasks.
    ///
    /// # Errors
    /// `Engine` if RocksDB cannot read, `DamagedRecord` if something there is no record.
    pub fn build_merkle_tree(&self, bucket: BucketId, partition: PartitionId) -> Result<(), StoreError> {
        let prefix = prefix(partition, bucket);
        let database = self.shared.database.open_part((bucket, partition)).inspect_err(|error| {
            if matches!(error, StoreError::LostTable { .. }) {
                // The old tree may cover records that are lost now.
                self.shared.trees.lock().begin(bucket, partition);
            }
        })?;
        let (mut walk, mut ahead) = {
            // Under all locks: snapshot the durable and the queued records, and begin a tree for all later changes.
            let stripes = self.shared.stripes.lock_all();
            self.shared.trees.lock().begin(bucket, partition);
            let pending_writes = stripes.iter().flat_map(|records| records.pending_writes(bucket, partition));
            let ahead: BTreeMap<StorageKey, Counted> =
                pending_writes.map(|(key, record)| (key.clone(), Counted::of(key.key(), record))).collect();
            (database.records_between(&prefix, after_prefix(&prefix)), ahead)
        };
        let (mut leaves, mut counts) = (BTreeMap::<u16, u64>::new(), KeyCounts::default());
        let mut add = |key: &[u8], counted: Counted| {
            let sum = leaves.entry(leaf(key)).or_default();
            *sum = sum.wrapping_add(counted.print);
            counts = counts.and(counted.counts);
        };
        while let Some((stored, value)) = walk.item() {
            self.shared.written.add(stored);
            let key = &stored[PREFIX_BYTES..];
            match ahead.remove(&StorageKey::new(partition, bucket, key)) {
                Some(counted) => add(key, counted),
                None => add(key, Counted::of(key, &self.shared.database.decode(stored, value)?)),
            }
            walk.next();
        }
        walk.status().map_err(|error| self.shared.database.failed(&database, error))?;
        ahead.into_iter().for_each(|(key, counted)| add(key.key(), counted));
        self.shared.trees.lock().counted((bucket, partition), leaves.into_iter(), counts);
        Ok(())
    }

    /// Drops the caches, so that later reads come from the disk. Not for threads that run async tasks.
    pub fn forget_blocks(&self) {
        self.shared.database.forget_blocks();
    }
}
