//! The key list of a transaction, in one buffer.
//!
//! Each vote has the whole list, and nodes decode it with each message and record of each key. It is encoded like a
//! list of [`KeyName`], but takes no allocation for each name.
//!
//! No key is empty, so empty names encode the [`Role`]: one in front for a primary key, and for a secondary key one at
//! the end for each keyspace.

use std::fmt;

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::votes::KeyName;
use crate::ids::BucketId;
use crate::limits::{BULK_KEYS_MAX, TRANSACTION_KEYS_MAX};

/// Keys of any buckets, in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyNames {
    names: Bytes,
    /// The bucket of each key, and the length of its name.
    keys: Vec<(BucketId, u32)>,
    role: Role,
}

/// The role in its transaction of the key that keeps a key list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// The key is one of several keys that all have the whole list.
    Peer,
    /// The first key of a bulk transaction. It has the whole list, and records the outcome first.
    Primary,
    /// The key belongs to a bulk transaction over these keyspaces, and is not the primary key. Its list is the primary
    /// key and itself.
    Secondary(Vec<BucketId>),
}

impl KeyNames {
    /// Returns the role of the key that keeps this list.
    #[must_use]
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Returns the list as a key of `role` keeps it.
    #[must_use]
    pub fn kept_by(self, role: Role) -> Self {
        Self { role, ..self }
    }

    /// Returns the primary key, if this is the key list of a bulk transaction.
    #[must_use]
    pub fn primary(&self) -> Option<KeyName> {
        (self.role != Role::Peer).then(|| self.iter().next()).flatten()
    }

    /// Whether the transaction has a key in a keyspace.
    #[must_use]
    pub fn spans(&self, keyspace: BucketId) -> bool {
        self.keys.iter().any(|(bucket, _)| *bucket == keyspace) || self.keyspaces().contains(&keyspace)
    }

    fn keyspaces(&self) -> &[BucketId] {
        if let Role::Secondary(keyspaces) = &self.role { keyspaces } else { &[] }
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the most bytes that the key names take on disk and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.names.len() + 8 * (self.count() + self.keyspaces().len())
    }

    /// Iterates over all key names. The names share the list's buffer.
    pub fn iter(&self) -> impl Iterator<Item = KeyName> {
        self.borrowed().map(|Borrowed { bucket, key }| KeyName { bucket, key: self.names.slice_ref(key) })
    }

    /// Returns all key names in a vector.
    #[must_use]
    pub fn to_vec(&self) -> Vec<KeyName> {
        self.iter().collect()
    }

    fn borrowed(&self) -> impl Iterator<Item = Borrowed<'_>> {
        let mut rest = &self.names[..];
        self.keys.iter().map(move |&(bucket, len)| {
            let key;
            (key, rest) = rest.split_at(len as usize);
            Borrowed { bucket, key }
        })
    }
}

impl FromIterator<KeyName> for KeyNames {
    fn from_iter<I: IntoIterator<Item = KeyName>>(all: I) -> Self {
        let (mut names, mut keys) = (Vec::new(), Vec::new());
        for KeyName { bucket, key } in all {
            names.extend_from_slice(&key);
            keys.push((bucket, key.len() as u32));
        }
        Self { names: names.into(), keys, role: Role::Peer }
    }
}

#[derive(Serialize, Deserialize)]
struct Borrowed<'a> {
    bucket: BucketId,
    #[serde(serialize_with = "as_bytes")]
    key: &'a [u8],
}

fn as_bytes<S: Serializer>(key: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(key)
}

impl Serialize for KeyNames {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let empty = |bucket| Borrowed { bucket, key: &[] };
        let front = (self.role == Role::Primary).then_some(empty(BucketId(0))).into_iter();
        serializer.collect_seq(front.chain(self.borrowed()).chain(self.keyspaces().iter().copied().map(empty)))
    }
}

impl<'de> Deserialize<'de> for KeyNames {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Decoder)
    }
}

struct Decoder;

impl<'de> Visitor<'de> for Decoder {
    type Value = KeyNames;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {TRANSACTION_KEYS_MAX} keys, or {BULK_KEYS_MAX} at a primary key")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<KeyNames, A::Error> {
        let announced = items.size_hint().unwrap_or(0).min(TRANSACTION_KEYS_MAX);
        let (mut names, mut keys) = (Vec::with_capacity(16 * announced), Vec::with_capacity(announced));
        let (mut role, mut keyspaces) = (Role::Peer, Vec::new());
        while let Some(Borrowed { bucket, key }) = items.next_element()? {
            let count_max = if role == Role::Primary { BULK_KEYS_MAX } else { TRANSACTION_KEYS_MAX };
            if keys.len() + keyspaces.len() == count_max {
                return Err(A::Error::invalid_length(count_max + 1, &self));
            }
            names.extend_from_slice(key);
            match key {
                [] if keys.is_empty() => role = Role::Primary,
                [] => keyspaces.push(bucket),
                _ => keys.push((bucket, key.len() as u32)),
            }
        }
        let role = if keyspaces.is_empty() { role } else { Role::Secondary(keyspaces) };
        Ok(KeyNames { names: names.into(), keys, role })
    }
}
