//! Key ranges: which keys a scan reads, and which a watch follows.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ring::{PartitionId, Partitions};
use serde::{Deserialize, Serialize};

use crate::BucketId;
use crate::api::failure::{Reason, Sized};
use crate::api::validate::check_length;
use crate::replica::key::{StorageKey, after_prefix};

/// The range of keys that a scan reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Range {
    /// The prefix with which all keys of the range begin.
    pub prefix: Bytes,
    /// The lower bound: the range has only keys above this one, in byte order. This key need not exist.
    pub after: Option<Bytes>,
    /// The range's upper end and direction. The calls that need these two carry them beside the range.
    #[serde(skip)]
    pub end: RangeEnd,
}

/// The upper bound of a range, and the order in which the range is read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeEnd {
    /// The upper bound: the range has only keys below this one. This key need not exist.
    pub before: Option<Bytes>,
    /// The order of the keys.
    pub order: Order,
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Order {
    /// Byte order.
    #[default]
    Ascending,
    /// The greatest key first.
    Descending,
}

impl Order {
    /// Compares two keys in this order. Returns `Less` if `a` comes first.
    #[must_use]
    pub fn of(self, a: &[u8], b: &[u8]) -> Ordering {
        if self == Self::Ascending { a.cmp(b) } else { b.cmp(a) }
    }

    /// Takes the entry of a map that comes first.
    pub fn pop<K: Ord, V>(self, map: &mut BTreeMap<K, V>) -> Option<(K, V)> {
        if self == Self::Ascending { map.pop_first() } else { map.pop_last() }
    }
}

impl Range {
    /// Refuses a range that no key can be in.
    ///
    /// # Errors
    /// The prefix or a bound is longer than a key may be.
    pub fn check(&self) -> Result<(), Reason> {
        check_length(Sized::Prefix, self.prefix.len())?;
        check_length(Sized::Key, self.after.iter().chain(&self.end.before).map(Bytes::len).max().unwrap_or(0))
    }

    /// Whether the range has an upper end or a direction.
    #[must_use]
    pub fn has_end(&self) -> bool {
        self.end != RangeEnd::default()
    }

    /// Shrinks the range to exclude `last` and all keys that come before `last` in the scan's order.
    pub fn resume(&mut self, last: Bytes) {
        match self.end.order {
            Order::Ascending => self.after = Some(last),
            Order::Descending => self.end.before = Some(last),
        }
    }

    /// Returns the range's inclusive lower bound and exclusive upper bound, as byte strings. The upper bound is `None`
    /// if the range has no end.
    #[must_use]
    pub fn bounds(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        // The least byte string above a key is the key with a zero byte behind it.
        let after = self.after.as_ref().map(|after| [after, &[0][..]].concat()).unwrap_or_default();
        let end = after_prefix(&self.prefix).into_iter().chain(self.end.before.as_deref().map(<[u8]>::to_vec)).min();
        (after.max(self.prefix.to_vec()), end)
    }

    /// Whether no key can lie between the range's bounds.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let (first, end) = self.bounds();
        end.is_some_and(|end| end <= first)
    }

    /// Returns the partitions that can have keys of this range: only one, if the prefix contains a whole tag.
    #[must_use]
    pub fn partitions(&self, all: Partitions) -> Vec<PartitionId> {
        all.of_prefix(&self.prefix).map_or_else(|| all.iter().collect(), |one| vec![one])
    }
}

/// The keys that a watch follows.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Followed {
    /// The bucket of the followed keys.
    pub bucket: BucketId,
    /// The prefix of the followed keys, or the one followed key.
    pub name: Bytes,
    /// Whether `name` is a single key, and not a prefix.
    pub is_key: bool,
}

impl Followed {
    /// Whether `key` is one of the followed keys.
    #[must_use]
    pub fn has(&self, key: &StorageKey) -> bool {
        let is_named = if self.is_key { key.key() == self.name } else { key.key().starts_with(&self.name) };
        is_named && key.bucket() == self.bucket
    }
}
