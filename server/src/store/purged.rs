//! Deleted keys: their records go once all home replicas have seen them deleted, see [`quorate_node::purged`].

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_node::key::after_prefix;
use quorate_node::purged::{PartId, Purge, Retired};
use quorate_node::{Purged, StorageKey, WriteSeq};
use quorate_protocol::chain::Past;
use quorate_protocol::{BootId, BucketId, Context, KeyRecord};
use quorate_ring::{NodeId, PartitionId};

use super::engine::{Engine, PURGED_PREFIX};
use super::error::StoreError;
use super::queue::{Change, Commit, Durability};
use super::{Page, PageLimit, ScanRange, Store, StoredPart, scan};

/// A deleted key, with all that was ever written to it.
pub type Deleted = (Bytes, Context);

/// The table `meta`'s key for a part.
pub(super) fn part_key(part: PartId) -> [u8; 24] {
    let mut key = [0; 24];
    key[..4].copy_from_slice(PURGED_PREFIX);
    key[4..12].copy_from_slice(&part.node.0.to_be_bytes());
    key[12..16].copy_from_slice(&part.boot.0.to_be_bytes());
    key[16..].copy_from_slice(&part.number.to_be_bytes());
    key
}

fn parse_part_key(key: &[u8]) -> Option<PartId> {
    let (node, rest) = key.strip_prefix(PURGED_PREFIX)?.split_first_chunk::<8>()?;
    let (boot, number) = rest.split_first_chunk::<4>()?;
    let number = u64::from_be_bytes(number.try_into().ok()?);
    Some(PartId { node: NodeId(u64::from_be_bytes(*node)), boot: BootId(u32::from_be_bytes(*boot)), number })
}

/// Reads what is noted; `None` if an entry does not decode.
pub(super) fn load(engine: &Engine) -> Result<Option<RwLock<Purged>>, rocksdb::Error> {
    let mut purged = Purged::default();
    let mut walk = engine.entries_between(engine.meta(), PURGED_PREFIX, after_prefix(PURGED_PREFIX));
    while let Some((key, value)) = walk.item() {
        let is_known = if key == PURGED_PREFIX {
            postcard::from_bytes(value).map(|past| purged.add_past(past)).is_ok()
        } else {
            parse_part_key(key).is_some_and(|part| purged.load(part, value))
        };
        if !is_known {
            return Ok(None);
        }
        walk.next();
    }
    walk.status()?;
    Ok(Some(RwLock::new(purged)))
}

impl Store {
    /// Keys of a bucket in a partition whose records are to go at this time, one page, as of the last sync. Reads the
    /// whole partition if there are few: not for threads that run async tasks.
    ///
    /// # Errors
    /// As for [`Store::count_tree`].
    pub fn list_to_go(
        &self,
        (bucket, partition): (BucketId, PartitionId),
        now_ms: u64,
        after: Option<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page<(Bytes, KeyRecord)>, StoreError> {
        scan::page(&self.shared.database, &ScanRange { partition, bucket, after }, limit, |key, value| {
            Ok(scan::with_record(key, value)?.filter(|((_, record), _)| record.is_gone(now_ms)))
        })
    }

    /// What this replica knows of a key that another one holds as deleted, see [`quorate_node::Records::retire`], and
    /// the write after which others may count on that.
    ///
    /// # Errors
    /// As for [`Store::update`].
    pub fn retire(
        &self,
        key: &StorageKey,
        (deleted, now_ms): (&Context, u64),
        is_known: bool,
    ) -> Result<(Retired, Option<WriteSeq>), StoreError> {
        self.queued(self.with(key, |records, host| records.retire(host, key, (deleted, now_ms), is_known, host.rules)))
    }

    /// Takes in what another replica remembers of deleted keys. The commit resolves once that is synced.
    ///
    /// # Errors
    /// As for [`Store::update`].
    pub fn hear_purged(&self, theirs: &Purged) -> Result<Commit, StoreError> {
        let noted = self.note_purged(|purged| {
            purged.merge(theirs);
            theirs.parts().collect()
        });
        self.queued(noted)
    }

    /// Takes out of the durable records of a part what belongs to purged runs, see
    /// [`quorate_node::Records::drop_purged`]. Reads all of them: not for threads that run async tasks.
    ///
    /// # Errors
    /// As for [`Store::update`] and [`Store::scan_records`].
    pub fn drop_purged(&self, (bucket, partition): StoredPart) -> Result<(), StoreError> {
        if self.shared.purged.read().parts().next().is_none() {
            return Ok(());
        }
        let mut after: Option<Bytes> = None;
        loop {
            let range = ScanRange { partition, bucket, after: after.as_deref() };
            let page = self.scan_records(&range, PageLimit { count: 1_000, bytes: 1 << 20 })?;
            for (key, record) in &page.entries {
                if self.shared.purged.read().left_of(&record.eventual).is_some() {
                    let key = StorageKey::new(partition, bucket, key);
                    self.queued(self.with(&key, |records, host| records.drop_purged(host, &key, host.rules)))?;
                }
            }
            after = page.entries.last().map(|(key, _)| key.clone());
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Changes what is noted, and queues the parts that `change` returns.
    fn note_purged(&self, change: impl FnOnce(&mut Purged) -> BTreeSet<PartId>) -> Result<Commit, StoreError> {
        let mut purged = self.shared.purged.write();
        let parts = change(&mut purged);
        for part in parts {
            let value = Bytes::from(purged.part(part));
            let _commit = self.shared.queue.push(Change::Purged { part: Some(part), value }, Durability::Buffered)?;
        }
        let value = Bytes::from(postcard::to_stdvec(&purged.past()).expect("numbers can be encoded"));
        Ok(self.shared.queue.push(Change::Purged { part: None, value }, Durability::Synced)?.1)
    }

    /// Writes what is in memory to table files, which are then made anew without what was removed: its space comes
    /// back. Not for threads that run async tasks.
    ///
    /// # Errors
    /// `Engine` if RocksDB cannot write.
    pub fn reclaim(&self) -> Result<(), StoreError> {
        Ok(self.shared.database.open()?.flush()?)
    }

    /// Removes the records of keys that all home replicas have seen deleted. Returns how many there were.
    ///
    /// # Errors
    /// As for [`Store::update`]. Some may be gone.
    pub fn purge(&self, keys: &[(StorageKey, Purge)], now_ms: u64) -> Result<u64, StoreError> {
        if keys.is_empty() {
            return Ok(0);
        }
        let pasts = keys.iter().map(|(key, _)| self.with(key, |records, host| records.past(host, key, host.rules)));
        let past = pasts.into_iter().try_fold(Past::default(), |past, more| more.map(|more| past.and(more)))?;
        // What is noted is on its way before any record goes, so no crash takes the one without the other.
        let _commit = self.note_purged(|purged| {
            purged.add_past(past);
            purged.add(keys.iter().map(|(_, purge)| purge))
        })?;
        let mut count = 0;
        for (key, Purge { deleted, .. }) in keys {
            count +=
                u64::from(self.with(key, |records, host| records.purge(host, key, (deleted, now_ms), host.rules))?);
        }
        Ok(self.queued(count))
    }
}
