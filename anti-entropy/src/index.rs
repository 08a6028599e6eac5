//! Repair index: a secondary index, by which background jobs find the keys that they need without reading all records.
//!
//! The table shows each kind of entry, and the jobs that use it. A *part* is one bucket in one partition. A *leaf* is
//! the key's leaf in the Merkle tree of its part.
//!
//! ```text
//! | p | part | leaf, u16 BE | key |  ->  whether it has Paxos state, size, fingerprint     anti-entropy
//! | d | part | time, u64 BE | key |      deleted (time 0), or expires then                 purging, quotas
//! | e | part | time, u64 BE | key |      a first or last expiry that `d` lacks           change feed, quotas
//! | u | part | key |                     undecided, or held by a transaction               Paxos repair
//! ```
//!
//! The disk changes a key's entries atomically with its record. The entries follow from the record alone, so the index
//! can be rebuilt. Releases before data format 15 write no entries `e`, so a check of the index leaves those out.

use std::num::NonZeroU64;
use std::ops::Range;

use bytes::Bytes;
use quorate_protocol::KeyRecord;
use quorate_protocol::replica::key::{PREFIX_BYTES, StoredPart, after_prefix, prefix};

use crate::merkle::{LEAVES, leaf, print};
use crate::sync::Listed;

/// A range of keys of the index.
pub type Span = Range<Vec<u8>>;

/// A key of the index, and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

const PRINTS: u8 = b'p';
const DUE: u8 = b'd';
const EXPIRY: u8 = b'e';
const UNFINISHED: u8 = b'u';

/// The index's summary of a key. The default is the summary of a key without a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The record's fingerprint: see [`fn@print`].
    pub print: u64,
    has_paxos_state: bool,
    /// The record's size: it has at most two to this power bytes. The size is rounded so that learning a state seldom
    /// changes the summary.
    size: u8,
    due_ms: Option<u64>,
    /// When the first and the last value expire, unless `due_ms` says so.
    expiries: [Option<NonZeroU64>; 2],
    /// Whether the key has values, and all of them expire.
    is_passing: bool,
    is_unfinished: bool,
    /// See [`is_doubtful`].
    pub is_doubtful: bool,
}

/// Whether a scan may disagree with the key's [count](crate::merkle::KeyCounts::live) before the key's
/// [end](Summary::end_ms): its values do not expire together, or are hidden, or a linearizable write is unfinished.
#[must_use]
pub fn is_doubtful(record: &KeyRecord) -> bool {
    let values = &record.eventual;
    let is_end =
        |ms| ms > 0 && values.has_value_at(ms - 1) && !values.has_value_at(ms) && values.last_expires_ms() <= Some(ms);
    record.is_unfinished() || values.is_hidden() || !values.expires_ms().is_none_or(is_end)
}

impl Summary {
    /// Summarises a key's record.
    #[must_use]
    pub fn of(key: &[u8], record: &KeyRecord) -> Self {
        if record.is_empty() {
            return Self::default();
        }
        let first_ms = record.eventual.expires_ms();
        let due_ms = record.is_gone(u64::MAX).then(|| first_ms.filter(|_| !record.is_deleted()).unwrap_or(0));
        let last_ms = first_ms.and_then(|first| record.eventual.last_expires_ms().filter(|last| *last > first));
        Self {
            print: print(key, record),
            has_paxos_state: record.paxos.accepted.is_some(),
            size: Listed::bytes_of(record).next_power_of_two().ilog2() as u8,
            due_ms,
            expiries: [first_ms.filter(|_| first_ms != due_ms), last_ms].map(|ms| ms.and_then(NonZeroU64::new)),
            is_passing: first_ms.is_some() && record.eventual.has_value() && !record.eventual.has_value_at(u64::MAX),
            is_unfinished: record.is_unfinished(),
            is_doubtful: is_doubtful(record),
        }
    }

    /// Returns the index key at which a key loses its last value, if that happens by `by_ms`, and no Paxos round or
    /// transaction is unfinished.
    #[must_use]
    pub fn end_by(&self, by_ms: u64, part: StoredPart, key: &[u8]) -> Option<Vec<u8>> {
        let (kind, ms) = self.end().filter(|(_, ms)| *ms <= by_ms)?;
        Some(at(kind, part, &[&ms.to_be_bytes(), key].concat()))
    }

    /// When the key loses its last value, unless a Paxos round or a transaction is unfinished.
    #[must_use]
    pub fn end_ms(&self) -> Option<u64> {
        self.end().map(|(_, ms)| ms)
    }

    fn end(&self) -> Option<(u8, u64)> {
        let [first, last] = self.expiries;
        let end = last.or(first).map(|ms| (EXPIRY, ms.get())).or(self.due_ms.map(|ms| (DUE, ms)));
        end.filter(|(_, ms)| self.is_passing && !self.is_unfinished && *ms > 0)
    }

    fn listing(self) -> Option<[u8; 10]> {
        let mut value = [u8::from(self.has_paxos_state), self.size, 0, 0, 0, 0, 0, 0, 0, 0];
        value[2..].copy_from_slice(&self.print.to_le_bytes());
        (self.print != 0).then_some(value)
    }
}

/// Calls `change` for each index entry that a write changes: with the entry's new value, or with `None` if the entry is
/// removed. `stored` are the bytes of the record's storage key.
pub fn changes(stored: &[u8], [before, after]: [Summary; 2], mut change: impl FnMut(&[u8], Option<&[u8]>)) {
    let (part, key) = stored.split_at(PREFIX_BYTES);
    let mut change = |kind: u8, order: &[u8], value: Option<&[u8]>| {
        change(&[&[kind], part, order, key].concat(), value);
    };
    if before.listing() != after.listing() {
        change(PRINTS, &leaf(key).to_be_bytes(), after.listing().as_ref().map(|value| &value[..]));
    }
    if before.due_ms != after.due_ms {
        before.due_ms.inspect(|ms| change(DUE, &ms.to_be_bytes(), None));
        after.due_ms.inspect(|ms| change(DUE, &ms.to_be_bytes(), Some(&[])));
    }
    if before.expiries != after.expiries {
        before.expiries.iter().flatten().for_each(|ms| change(EXPIRY, &ms.get().to_be_bytes(), None));
        after.expiries.iter().flatten().for_each(|ms| change(EXPIRY, &ms.get().to_be_bytes(), Some(&[])));
    }
    if before.is_unfinished != after.is_unfinished {
        change(UNFINISHED, &[], after.is_unfinished.then_some(&[]));
    }
}

pub(crate) fn at(kind: u8, (bucket, partition): StoredPart, order: &[u8]) -> Vec<u8> {
    [&[kind], &prefix(partition, bucket)[..], order].concat()
}

pub(crate) fn all(kind: u8, part: StoredPart) -> Span {
    at(kind, part, &[])..after_prefix(&at(kind, part, &[])).expect("a letter has a successor")
}

/// Returns the spans of all index entries of a part, including its change log.
#[must_use]
pub fn of_part(part: StoredPart) -> [Span; 5] {
    [DUE, EXPIRY, crate::change_log::LOG, PRINTS, UNFINISHED].map(|kind| all(kind, part))
}

/// The keys of some leaves, which are sorted.
#[must_use]
pub fn of_leaves(part: StoredPart, leaves: &[u16]) -> Vec<Span> {
    let bound = |leaf: u16| at(PRINTS, part, &leaf.min(LEAVES).to_be_bytes());
    let runs = leaves.chunk_by(|one, next| one.checked_add(1) == Some(*next));
    runs.map(|run| bound(run[0])..bound(run[run.len() - 1].saturating_add(1))).collect()
}

/// The keys that are deleted, or whose values all expire and begin to do so by `ms`.
#[must_use]
pub fn due_by(part: StoredPart, ms: u64) -> Span {
    at(DUE, part, &[])..at(DUE, part, &ms.saturating_add(1).to_be_bytes())
}

/// The keys of which the first or the last value expires after one time, and by another. The first span is a part of
/// [`due_by`], and the second has all other expiries.
#[must_use]
pub fn expiring(part: StoredPart, after_ms: u64, by_ms: u64) -> [Span; 2] {
    let above = |kind, ms: u64| at(kind, part, &ms.saturating_add(1).to_be_bytes());
    [DUE, EXPIRY].map(|kind| above(kind, after_ms)..above(kind, by_ms))
}

/// Whether an entry follows from the records, whichever release has written them.
#[must_use]
pub fn is_checked(entry: &[u8]) -> bool {
    matches!(entry.first(), Some(&(DUE | PRINTS | UNFINISHED)))
}

/// The keys that Paxos repair may have to finish.
#[must_use]
pub fn unfinished(part: StoredPart) -> Span {
    all(UNFINISHED, part)
}

/// Returns the parts of `spans` that lie after the entry `last`.
#[must_use]
pub fn behind(spans: Vec<Span>, last: &[u8]) -> Vec<Span> {
    let next = [last, &[0]].concat();
    spans.into_iter().filter(|span| span.end > next).map(|span| span.start.max(next.clone())..span.end).collect()
}

/// Returns the index key under which a key's fingerprint is stored.
#[must_use]
pub fn of_key(part: StoredPart, key: &[u8]) -> Vec<u8> {
    at(PRINTS, part, &[&leaf(key).to_be_bytes(), key].concat())
}

/// The key that an entry is about.
#[must_use]
pub fn key((entry, _): &Entry) -> &[u8] {
    let order = match entry.first() {
        Some(&PRINTS) => size_of::<u16>(),
        Some(&(DUE | EXPIRY)) => size_of::<u64>(),
        _ => 0,
    };
    entry.get(1 + PREFIX_BYTES + order..).unwrap_or_default()
}

/// The time in an entry of [`expiring`].
#[must_use]
pub fn time_ms((entry, _): &Entry) -> u64 {
    entry.get(1 + PREFIX_BYTES..).and_then(<[u8]>::first_chunk).map_or(0, |ms| u64::from_be_bytes(*ms))
}

/// The key in an entry of a leaf. None for any other entry.
#[must_use]
pub fn listed(entry: &Entry) -> Option<Listed> {
    let [has_paxos_state, size, print @ ..] = <[u8; 10]>::try_from(&entry.1[..]).ok()?;
    let (print, bytes) = (u64::from_le_bytes(print), 1u64.checked_shl(size.into())?);
    Some(Listed { key: Bytes::copy_from_slice(key(entry)), print, has_paxos_state: has_paxos_state != 0, bytes })
}
