//! The key list of a transaction, in one buffer.
//!
//! Each vote has the whole list, and nodes decode it with each message and record of each key. It is encoded like a
//! list of [`KeyName`], but takes no allocation for each name.

use std::fmt;

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::votes::KeyName;
use crate::ids::BucketId;
use crate::limits::TRANSACTION_KEYS_MAX;

/// Keys of any buckets, in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyNames {
    names: Bytes,
    /// The bucket of each key, and the length of its name.
    keys: Vec<(BucketId, u32)>,
}

impl KeyNames {
    /// How many there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Most bytes that they take on disk and wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.names.len() + 8 * self.count()
    }

    /// All of them. They share the buffer.
    pub fn iter(&self) -> impl Iterator<Item = KeyName> {
        self.borrowed().map(|Borrowed { bucket, key }| KeyName { bucket, key: self.names.slice_ref(key) })
    }

    /// The same as a list.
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
        Self { names: names.into(), keys }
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
        serializer.collect_seq(self.borrowed())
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
        write!(f, "at most {TRANSACTION_KEYS_MAX} keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<KeyNames, A::Error> {
        let announced = items.size_hint().unwrap_or(0).min(TRANSACTION_KEYS_MAX);
        let (mut names, mut keys) = (Vec::with_capacity(16 * announced), Vec::with_capacity(announced));
        while let Some(Borrowed { bucket, key }) = items.next_element()? {
            if keys.len() == TRANSACTION_KEYS_MAX {
                return Err(A::Error::invalid_length(TRANSACTION_KEYS_MAX + 1, &self));
            }
            names.extend_from_slice(key);
            keys.push((bucket, key.len() as u32));
        }
        Ok(KeyNames { names: names.into(), keys })
    }
}
