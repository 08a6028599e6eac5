//! Key ranges: which keys a scan reads, and which a watch follows.

use bytes::Bytes;
use quorate_ring::{PartitionId, Partitions};
use serde::{Deserialize, Serialize};

use crate::BucketId;
use crate::api::failure::{Reason, Sized};
use crate::api::validate::check_length;
use crate::replica::key::{StorageKey, after_prefix};

/// Which keys are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Range {
    /// Only keys that begin so.
    pub prefix: Bytes,
    /// Only keys above this one, in byte order. It need not exist.
    pub after: Option<Bytes>,
}

impl Range {
    /// Refuses a range that no key can be in.
    ///
    /// # Errors
    /// The prefix or `after` is longer than a key may be.
    pub fn check(&self) -> Result<(), Reason> {
        check_length(Sized::Prefix, self.prefix.len())?;
        check_length(Sized::Key, self.after.as_ref().map_or(0, Bytes::len))
    }

    /// The least byte string that can be in it, and the least one above that is not; `None` if all are.
    #[must_use]
    pub fn bounds(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        // The least byte string above a key is the key with a zero byte behind it.
        let after = self.after.as_ref().map(|after| [after, &[0][..]].concat()).unwrap_or_default();
        (after.max(self.prefix.to_vec()), after_prefix(&self.prefix))
    }

    /// The partitions that can have keys of it: one, if the prefix contains a whole tag.
    #[must_use]
    pub fn partitions(&self, all: Partitions) -> Vec<PartitionId> {
        all.of_prefix(&self.prefix).map_or_else(|| all.iter().collect(), |one| vec![one])
    }
}

/// The keys that a watch follows.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Followed {
    /// The bucket that they are in.
    pub bucket: BucketId,
    /// What they begin with, or the only one.
    pub name: Bytes,
    /// Whether it is only this one.
    pub is_key: bool,
}

impl Followed {
    /// Whether `key` is one of them.
    #[must_use]
    pub fn has(&self, key: &StorageKey) -> bool {
        let is_named = if self.is_key { key.key() == self.name } else { key.key().starts_with(&self.name) };
        is_named && key.bucket() == self.bucket
    }
}
