//! One key's replica, as a node runs it: `Records` over a disk that takes every write at once. What a crash may take
//! away from it is up to `world`.

use std::hash::{Hash, Hasher};
use std::ops::Deref;

use quorate_anti_entropy::Difference;
use quorate_anti_entropy::tombstones::{Purge, Purged};
use quorate_node::replica::records::{RecordStore, Records};
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::paxos::{Ballot, Past};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{BucketId, Context, KeyEpoch, KeyRecord};
use quorate_ring::PartitionId;

/// What a replica remembers of records that it has removed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Gone {
    /// What they held.
    deleted: Vec<Context>,
    purged: Purged,
}

impl Gone {
    /// Notes one more, as a node does before it removes a record.
    pub(crate) fn with(&self, deleted: &Context, past: Past) -> Self {
        let mut gone = self.clone();
        gone.purged.add_past(past);
        gone.purged.add([&Purge::whole(deleted.clone())]);
        if !gone.deleted.contains(deleted) {
            gone.deleted.push(deleted.clone());
        }
        gone
    }
}

impl Deref for Gone {
    type Target = Purged;

    fn deref(&self) -> &Purged {
        &self.purged
    }
}

impl Eq for Gone {}

impl Hash for Gone {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.deleted.hash(state);
        self.purged.past().hash(state);
    }
}

/// A replica's disk, while the replica does one thing.
pub(crate) struct Disk<'a> {
    record: KeyRecord,
    purged: &'a Purged,
    fresh: KeyEpoch,
}

/// Lets a replica do something with the key. Returns what came of it, and the record after it. `fresh` is the next run
/// of dots of its node.
pub(crate) fn act<T>(
    record: &KeyRecord,
    purged: &Purged,
    fresh: KeyEpoch,
    act: impl FnOnce(&mut Records, &mut Disk<'_>, &StorageKey) -> T,
) -> (T, KeyRecord) {
    let mut records = Records::default();
    // So it leaves nothing to memory.
    records.close();
    let mut disk = Disk { record: record.clone(), purged, fresh };
    let done = act(&mut records, &mut disk, &StorageKey::new(PartitionId(0), BucketId(0), b"k"));
    (done, disk.record)
}

impl RecordStore for Disk<'_> {
    type Error = Refusal;

    fn admit(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn record(&mut self, _: &StorageKey) -> Result<(KeyRecord, usize), Refusal> {
        Ok((self.record.clone(), 0))
    }

    fn write(
        &mut self,
        _: &StorageKey,
        [_, record]: [&KeyRecord; 2],
        _: Option<Difference>,
    ) -> Result<(WriteSeq, usize), Refusal> {
        self.record = record.clone();
        Ok((WriteSeq(1), 0))
    }

    fn shows(&mut self, _: &StorageKey) {}

    fn purged(&self) -> impl Deref<Target = Purged> {
        self.purged
    }

    fn promise_ceiling(&mut self, _: Ballot) -> Ballot {
        Ballot::ZERO
    }

    fn key_epoch(&mut self) -> Result<KeyEpoch, Refusal> {
        Ok(self.fresh)
    }
}
