//! What a node's replica asks of whoever runs it: the server with its store, or the simulator with its disk.

use std::ops::Deref;

use quorate_anti_entropy::Difference;
use quorate_anti_entropy::tombstones::Purged;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{KeyEpoch, KeyRecord};

/// The place of a write in the order in which a disk takes them. Once one is durable, all before it are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteSeq(pub u64);

/// A disk, and the numbers that a node gives out once only.
pub trait Host {
    /// Why the disk did not do what it was asked to.
    type Error;

    /// Whether writes are taken.
    ///
    /// # Errors
    /// Why not.
    fn admit(&self) -> Result<(), Self::Error>;

    /// Whether the disk has room for this change of a key's record, which is about to be written.
    ///
    /// # Errors
    /// Why not.
    fn admit_change(&self, _key: &StorageKey, _before: &KeyRecord, _after: &KeyRecord) -> Result<(), Self::Error> {
        Ok(())
    }

    /// A key's record as of the last sync, and the bytes that it takes. The default record and 0 if there is none.
    ///
    /// # Errors
    /// It cannot be read.
    fn record(&mut self, key: &StorageKey) -> Result<(KeyRecord, usize), Self::Error>;

    /// Writes a record in place of the key's last one. Returns before it is durable, with the bytes that it takes.
    /// The node's hash trees change by the `difference`.
    ///
    /// # Errors
    /// Nothing was written.
    fn write(
        &mut self,
        key: &StorageKey,
        record: &KeyRecord,
        difference: Option<Difference>,
    ) -> Result<(WriteSeq, usize), Self::Error>;

    /// Readers may find something new of a key, which is not on its way to the disk.
    fn shows(&mut self, key: &StorageKey);

    /// Deleted keys whose records are gone.
    fn purged(&self) -> impl Deref<Target = Purged>;

    /// Up to which ballot promises may be left to memory, now that `promised` is to be promised.
    fn promise_ceiling(&mut self, promised: Ballot) -> Ballot;

    /// A key epoch that this node has never used.
    ///
    /// # Errors
    /// None can be reserved now.
    fn key_epoch(&mut self) -> Result<KeyEpoch, Self::Error>;

    /// What an error means to a coordinator.
    fn refusal(error: &Self::Error) -> Refusal;
}
