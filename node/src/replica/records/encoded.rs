//! The second tier of the record cache: small records in their encoded form.
//!
//! A decoded record takes about a kilobyte beside its value. An encoded one takes a tenth of that, and decoding is much
//! cheaper than a lookup in the disk's block cache.
//!
//! **Invariant.** A record is here only while its [slot](super::slots) has none. A slot takes the record out before any
//! read or write, and gives a durable record back when it is evicted. So no write has to invalidate an entry.

use quorate_protocol::paxos::PaxosRecord;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::record::OwnDots;
use quorate_protocol::{KeyRecord, Siblings};

use super::chains::Chains;

/// The memory of an entry beside its bytes: its places in the vector and the index, and the allocator's rounding.
const ENTRY_BYTES: usize = 72;

/// A record with its key. The form is never stored or sent.
#[derive(Debug)]
pub(super) struct Encoded {
    /// The key, and then the record.
    bytes: Box<[u8]>,
    key_bytes: usize,
    /// The [generation](super::slots) in which the record was cached.
    generation: u64,
}

impl Encoded {
    /// Encodes a record, in a buffer that the caller reuses.
    pub(super) fn of(key: &StorageKey, record: &KeyRecord, generation: u64, buffer: &mut Vec<u8>) -> Self {
        let KeyRecord { own, eventual, paxos } = record;
        let is_accepted = paxos.accepted.as_ref().is_some_and(|accepted| accepted.state.siblings == *eventual);
        let fields = (own, (*paxos != PaxosRecord::default()).then_some(paxos), (!is_accepted).then_some(eventual));
        buffer.clear();
        buffer.extend_from_slice(key.as_bytes());
        *buffer = quorate_protocol::encoding::encode(&fields, std::mem::take(buffer)).expect("a record can be encoded");
        Self { bytes: buffer[..].into(), key_bytes: key.as_bytes().len(), generation }
    }

    pub(super) fn decode(&self) -> Option<KeyRecord> {
        let fields: (Option<OwnDots>, Option<PaxosRecord>, Option<Siblings>) =
            postcard::from_bytes(&self.bytes[self.key_bytes..]).ok()?;
        let (own, paxos, eventual) = fields;
        let paxos = paxos.unwrap_or_default();
        let eventual = eventual.or_else(|| Some(paxos.accepted.as_ref()?.state.siblings.clone()))?;
        Some(KeyRecord { own, eventual, paxos })
    }

    /// The memory that the entry takes, in bytes.
    pub(super) fn memory(&self) -> usize {
        self.bytes.len() + ENTRY_BYTES
    }
}

/// Encoded records within a number of bytes. Eviction is about random: the records in use are in their slots.
#[derive(Debug, Default)]
pub(super) struct EncodedRecords {
    entries: Vec<Encoded>,
    chains: Chains,
    bytes: usize,
    bytes_max: usize,
    hand: usize,
    /// The buffer for [`Encoded::of`].
    pub(super) buffer: Vec<u8>,
}

impl EncodedRecords {
    pub(super) fn within(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(super) fn is_on(&self) -> bool {
        self.bytes_max > 0
    }

    /// Takes a key's record out. A record of an earlier generation is dropped.
    pub(super) fn take(&mut self, key: &StorageKey, hash: u32, generation: u64) -> Option<Encoded> {
        let has_key = |entry: &Encoded| entry.bytes[..entry.key_bytes] == *key.as_bytes();
        let at = self.chains.with_hash(hash).find(|at| has_key(&self.entries[*at]))?;
        Some(self.remove(at)).filter(|entry| entry.generation == generation)
    }

    /// Adds the record of a key that has none here.
    pub(super) fn insert(&mut self, hash: u32, entry: Encoded) {
        self.bytes += entry.memory();
        while self.bytes > self.bytes_max && !self.entries.is_empty() {
            self.hand = (self.hand + 1) % self.entries.len();
            self.remove(self.hand);
        }
        self.chains.push(hash);
        self.entries.push(entry);
    }

    fn remove(&mut self, at: usize) -> Encoded {
        self.chains.swap_remove(at);
        let entry = self.entries.swap_remove(at);
        self.bytes -= entry.memory();
        entry
    }
}
