//! Merkle trees of the store's records, see [`quorate_anti_entropy::merkle`].
//!
//! They are in memory only, and every write updates them. After a start, the store builds each partition's tree from
//! the disk when the node asks for it.

use quorate_protocol::BucketId;
use quorate_protocol::replica::key::{PREFIX_BYTES, after_prefix, prefix};
use quorate_ring::PartitionId;

use crate::store::Store;
use crate::store::error::StoreError;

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
                self.shared.storage.forget_tree((bucket, partition));
            }
        })?;
        let snapshot = || database.records_between(&prefix, after_prefix(&prefix));
        let (mut count, mut walk) = self.shared.storage.begin_count((bucket, partition), snapshot);
        while let Some((stored, value)) = walk.item() {
            self.shared.written.add(stored);
            count.add(&stored[PREFIX_BYTES..], &self.shared.database.decode(stored, value)?);
            walk.next();
        }
        walk.status().map_err(|error| self.shared.database.failed(&database, error))?;
        self.shared.storage.end_count(count);
        Ok(())
    }

    /// Drops the caches, so that later reads come from the disk. Not for threads that run async tasks.
    pub fn forget_blocks(&self) {
        self.shared.database.forget_blocks();
    }
}
