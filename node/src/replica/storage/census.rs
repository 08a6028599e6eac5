//! Census: the number of keys and the Merkle hash of a *part* (one bucket in one partition), found without reading a
//! record. Counts and scans use a census to skip work.
//!
//! A Merkle tree includes writes that are not durable yet, and counts keys that a scan may not show. So the replica
//! also keeps each part's last write, and its number of such [doubtful](quorate_anti_entropy::index::is_doubtful) keys.
//! Both are in memory only: a new process knows that number once it has read the part's records, as a scrub does.
//!
//! The [expired](super::expired) keys are subtracted. The count is exact until the next key of the part expires.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use quorate_anti_entropy::Part;
use quorate_anti_entropy::merkle::{Difference, KeyCounts, MerkleTrees};
use quorate_protocol::BucketId;
use quorate_protocol::replica::key::StoredPart;
use quorate_ring::PartitionId;
use serde::{Deserialize, Serialize};

use super::Storage;
use crate::replica::write_queue::WriteSeq;
use crate::task::lock;

/// The keys of a part in short. The default says nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Census {
    /// The Merkle hash, if that is the hash of the durable records.
    pub hash: Option<u64>,
    /// The number of keys with a value, if the replica has counted those that have expired.
    pub keys: Option<u64>,
    /// Whether a scan shows just that many keys.
    pub is_exact: bool,
}

impl Census {
    /// What two replicas say together.
    pub(crate) fn and(self, other: Self) -> Self {
        let fuller = std::cmp::max_by_key(self, other, |it| (it.is_exact, it.keys));
        Self { hash: self.hash.filter(|_| self.hash == other.hash), ..fuller }
    }
}

/// What a census needs beside a part's tree.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Notes {
    last_write: WriteSeq,
    /// The number of doubtful keys. It wraps while the part is unread.
    pub(super) doubtful: u64,
    /// Whether the part has records of an earlier process that this one has not counted.
    pub(super) is_unread: bool,
    /// No key expires before this time, unless the counter of expired keys has it.
    pub(super) next_end_ms: u64,
    /// No key expires before this time that was written since the last search for the next end began.
    pub(super) written_end_ms: u64,
}

/// The notes of all parts.
#[derive(Debug, Default)]
pub(super) struct AllNotes(BTreeMap<BucketId, Vec<Notes>>);

impl AllNotes {
    /// The notes of a process that has just loaded these trees.
    pub(super) fn new(trees: &MerkleTrees) -> Self {
        let mut all = Self::default();
        let has_records =
            |(bucket, partition): &StoredPart| trees.sum(Part::whole(*bucket, *partition), &[]) != Some(0);
        for part in trees.parts().map(|(part, _)| part).filter(has_records) {
            all.of(part).is_unread = true;
        }
        all
    }

    pub(super) fn of(&mut self, (bucket, partition): StoredPart) -> &mut Notes {
        let (parts, at) = (self.0.entry(bucket).or_default(), usize::from(partition.0));
        if parts.len() <= at {
            parts.resize_with(at + 1, Notes::default);
        }
        &mut parts[at]
    }

    fn of_bucket(&self, bucket: BucketId) -> &[Notes] {
        self.0.get(&bucket).map_or(&[], Vec::as_slice)
    }

    pub(super) fn change(&mut self, part: StoredPart, difference: &Difference, seq: WriteSeq) {
        let (notes, [before, after]) = (self.of(part), difference.summaries.map(|it| u64::from(it.is_doubtful)));
        notes.doubtful = notes.doubtful.wrapping_add(after).wrapping_sub(before);
        notes.last_write = notes.last_write.max(seq);
        if let Some(end_ms) = difference.summaries[1].end_ms() {
            (notes.next_end_ms, notes.written_end_ms) =
                (notes.next_end_ms.min(end_ms), notes.written_end_ms.min(end_ms));
        }
    }

    pub(super) fn wipe(&mut self, part: StoredPart, seq: WriteSeq) {
        *self.of(part) = Notes { last_write: seq, ..Notes::default() };
    }
}

impl Storage {
    /// A write that is durable, as are all earlier ones. No later write of a record has been reported as durable.
    pub fn last_durable(&self) -> WriteSeq {
        WriteSeq(self.last_durable.load(Ordering::Acquire))
    }

    /// Waits until the counters include each write that the disk may show already. Such a write holds its key's lock.
    pub(crate) fn let_writes_end(&self) {
        self.stripes.iter().for_each(|stripe| drop(lock(stripe)));
    }

    /// Returns the census of some partitions at the time `now_ms`, or later. One that was written after the write
    /// `durable` has no hash.
    pub fn census(&self, bucket: BucketId, partitions: &[PartitionId], durable: WriteSeq, now_ms: u64) -> Vec<Census> {
        let (expired_in, locked) = (self.expired.locked(), lock(&self.trees));
        let all = locked.notes.of_bucket(bucket);
        let of = |partition: &PartitionId| {
            let notes = all.get(usize::from(partition.0)).copied().unwrap_or_default();
            let unexpired = |KeyCounts { live, expiring, .. }| match expiring {
                0 => Some(live),
                _ => live.checked_sub(expired_in((bucket, *partition)).filter(|_| notes.next_end_ms > now_ms)?),
            };
            let keys = locked.trees.counted_keys(bucket, *partition).and_then(unexpired);
            Census {
                hash: locked.trees.sum(Part::whole(bucket, *partition), &[]).filter(|_| notes.last_write <= durable),
                keys,
                is_exact: keys.is_some() && !notes.is_unread && notes.doubtful == 0,
            }
        };
        partitions.iter().map(of).collect()
    }

    /// The partitions of a bucket that this process has to read before their counters are exact, and how much they
    /// hold.
    pub(crate) fn unread(&self, bucket: BucketId) -> (Vec<PartitionId>, KeyCounts) {
        let locked = lock(&self.trees);
        let all = (0..).map(PartitionId).zip(locked.notes.of_bucket(bucket));
        let counted = |(partition, _)| Some((partition, locked.trees.counted_keys(bucket, partition)?));
        let (partitions, counts): (_, Vec<_>) = all.filter(|(_, notes)| notes.is_unread).filter_map(counted).unzip();
        (partitions, counts.into_iter().fold(KeyCounts::default(), KeyCounts::and))
    }
}
