//! Storage keys: where a record lies in the store.
//!
//! ```text
//! | partition, u16 BE | bucket, u32 BE | key bytes |
//! ```
//!
//! The partition comes first, so that one partition can be scanned, counted, shipped or dropped alone. Big-endian
//! numbers sort as bytes, so a scan of a bucket yields its keys in byte order.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_ring::PartitionId;
use smallvec::SmallVec;

use crate::version::sealed::ContextSeal;
use crate::{BucketId, BucketProperties, Context, SealedContext};

/// The length of the prefix before the key's own bytes: the partition and the bucket.
pub const PREFIX_BYTES: usize = 6;

/// Bytes of the key that `Debug` shows.
const SHOWN_BYTES: usize = 16;

/// Bytes that a key may have without an allocation: prefix, and a key of common length.
const INLINE_BYTES: usize = 36;

/// A record's key in the store: partition, bucket, key. Cheap to clone and to compare unless it is long.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct StorageKey(SmallVec<u8, INLINE_BYTES>);

impl StorageKey {
    /// The storage key of `key` in `bucket`, in the partition it belongs to.
    #[must_use]
    #[inline]
    pub fn new(partition: PartitionId, bucket: BucketId, key: &[u8]) -> Self {
        let (prefix, length) = (prefix(partition, bucket), PREFIX_BYTES + key.len());
        if length > INLINE_BYTES {
            return Self(SmallVec::from_vec([&prefix, key].concat()));
        }
        let mut bytes = [0; INLINE_BYTES];
        bytes[..PREFIX_BYTES].copy_from_slice(&prefix);
        bytes[PREFIX_BYTES..length].copy_from_slice(key);
        let mut bytes = SmallVec::from(bytes);
        bytes.truncate(length);
        Self(bytes)
    }

    /// Returns the partition in which the key lies.
    #[must_use]
    #[inline]
    pub fn partition(&self) -> PartitionId {
        PartitionId(u16::from_be_bytes(
            self.0[..2].try_into().expect("a prefix begins with two bytes of the partition"),
        ))
    }

    /// Returns the key's bucket and partition.
    #[must_use]
    #[inline]
    pub fn part(&self) -> (BucketId, PartitionId) {
        (self.bucket(), self.partition())
    }

    /// Returns the bucket in which the key lies.
    #[must_use]
    #[inline]
    pub fn bucket(&self) -> BucketId {
        let bytes = self.0[2..PREFIX_BYTES].try_into().expect("a prefix ends with four bytes of the bucket");
        BucketId(u32::from_be_bytes(bytes))
    }

    /// Returns the key as clients know it, without the storage prefix.
    #[must_use]
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.0[PREFIX_BYTES..]
    }

    /// Returns the key's bytes as they are stored.
    #[must_use]
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Clone for StorageKey {
    /// A derived one would copy byte by byte.
    fn clone(&self) -> Self {
        Self(SmallVec::from(&self.0[..]))
    }
}

impl fmt::Debug for StorageKey {
    /// The prefix and the first bytes of the key in hexadecimal: long keys are not spelled out in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.len().min(PREFIX_BYTES + SHOWN_BYTES);
        f.write_str("StorageKey(")?;
        self.0[..shown].iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str(if shown < self.0.len() { "..)" } else { ")" })
    }
}

/// The key of a request, with its bucket and its storage key. Cheap to clone.
#[derive(Clone)]
pub struct Key(Arc<Located>);

struct Located {
    bucket: Arc<BucketProperties>,
    name: Bytes,
    stored: StorageKey,
}

impl Key {
    /// The key of this name.
    #[must_use]
    pub fn new(bucket: Arc<BucketProperties>, name: Bytes, stored: StorageKey) -> Self {
        Self(Arc::new(Located { bucket, name, stored }))
    }

    /// Returns the properties of the key's bucket, as they were when the request came.
    #[must_use]
    #[inline]
    pub fn bucket(&self) -> &BucketProperties {
        &self.0.bucket
    }

    /// Returns the key as clients know it.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.0.name
    }

    /// Returns the storage key of the key's record.
    #[must_use]
    pub fn stored(&self) -> &StorageKey {
        &self.0.stored
    }

    /// Seals a context of this key, in the form that clients are given.
    #[must_use]
    pub fn seal(&self, seal: &ContextSeal, context: &Context, is_partial: bool) -> SealedContext {
        seal.seal_in((self.0.bucket.id, self.0.stored.bucket()), &self.0.name, context, is_partial)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.stored.fmt(f)
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.0.stored == other.0.stored
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.stored.cmp(&other.0.stored)
    }
}

/// Returns the prefix of all storage keys of one bucket in one partition.
#[must_use]
pub fn prefix(partition: PartitionId, bucket: BucketId) -> [u8; PREFIX_BYTES] {
    let mut prefix = [0; PREFIX_BYTES];
    prefix[..2].copy_from_slice(&partition.0.to_be_bytes());
    prefix[2..].copy_from_slice(&bucket.0.to_be_bytes());
    prefix
}

/// Formats a storage key for people: its partition, its bucket, and the first bytes of the key itself.
#[must_use]
pub fn shown(stored: &[u8]) -> String {
    let Some((&[p0, p1, b0, b1, b2, b3], key)) = stored.split_first_chunk::<PREFIX_BYTES>() else {
        return format!("{stored:?}");
    };
    let (partition, bucket) =
        (PartitionId(u16::from_be_bytes([p0, p1])), BucketId(u32::from_be_bytes([b0, b1, b2, b3])));
    let (key, rest) = key.split_at(key.len().min(SHOWN_BYTES));
    format!("{partition} {bucket} \"{}\"{}", key.escape_ascii(), if rest.is_empty() { "" } else { ".." })
}

/// The least byte string that is above every one beginning with `prefix`; `None` if there is none.
#[must_use]
pub fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut bound = prefix[..=last].to_vec();
    bound[last] += 1;
    Some(bound)
}

/// The keys of one bucket in one partition.
pub type StoredPart = (BucketId, PartitionId);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_partition_then_bucket_then_key() {
        let at = |partition, bucket, key: &[u8]| StorageKey::new(PartitionId(partition), BucketId(bucket), key);
        let sorted = [at(0, 9, b"z"), at(1, 0, b"z"), at(1, 1, b""), at(1, 1, b"a"), at(1, 256, b""), at(256, 0, b"")];
        assert!(sorted.windows(2).all(|pair| pair[0].as_bytes() < pair[1].as_bytes()));
        assert_eq!(sorted[4].as_bytes(), [0, 1, 0, 0, 1, 0]);
        assert_eq!((sorted[3].bucket(), sorted[3].key()), (BucketId(1), &b"a"[..]));
        assert_eq!(sorted[4].bucket(), BucketId(256));
    }

    #[test]
    fn the_bound_of_a_prefix_is_above_all_its_keys_and_nothing_else() {
        assert_eq!(after_prefix(&[1, 2]), Some(vec![1, 3]));
        assert_eq!(after_prefix(&[1, 255, 255]), Some(vec![2]));
        assert_eq!(after_prefix(&[255, 255]), None);
    }

    #[test]
    fn debug_output_shortens_a_long_key() {
        let key = StorageKey::new(PartitionId(1), BucketId(2), &[0xab; 64]);
        assert_eq!(format!("{key:?}"), format!("StorageKey(000100000002{}..)", "ab".repeat(16)));
        assert_eq!(
            shown(StorageKey::new(PartitionId(1), BucketId(2), b"user:1").as_bytes()),
            "p1 b00000002 \"user:1\""
        );
        assert!(shown(key.as_bytes()).ends_with("\"..") && shown(b"x") == "[120]");
    }
}
