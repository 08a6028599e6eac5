//! The key list of a transaction, packed into one buffer.
//!
//! Each vote has the whole list, so nodes encode and decode the list with each message and record of each key. A packed
//! list is copied as it is, and omits the beginning that a name shares with the name before it (*front coding*).
//!
//! ```text
//! packed name:   | shared bytes, doubled, + 1 if the bucket differs | bucket, if it differs | length | rest |
//! ```
//!
//! The list is encoded like a list of [`KeyName`]. No key is empty, so empty names are marks:
//! - An empty name of bucket 0 in front marks the list of a [primary key](Role::Primary).
//! - An empty name of bucket 1 announces the packed names, with their number in place of a bucket.
//! - The list of a [secondary key](Role::Secondary) ends with an empty name for each keyspace.

use std::fmt;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::votes::KeyName;
use crate::ids::BucketId;
use crate::limits::{BULK_KEYS_MAX, KEY_BYTES_MAX, TRANSACTION_KEYS_MAX};

/// The buckets of the empty names that can begin a list.
const PRIMARY_MARK: BucketId = BucketId(0);
const PACKED_MARK: BucketId = BucketId(1);

/// Keys of any buckets, in order.
#[derive(Clone, Eq)]
pub struct KeyNames {
    packed: Bytes,
    count: usize,
    /// The most bytes of the names in a plain list, or `None` if the names are encoded packed. Lists that differ only
    /// in their encoding are equal.
    plain_bytes: Option<usize>,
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

    /// Returns the list in its packed encoding, which votes have.
    #[must_use]
    pub fn packed(self) -> Self {
        Self { plain_bytes: None, ..self }
    }

    /// Returns a list of other names, in the encoding of this list.
    #[must_use]
    pub fn with_names(&self, names: impl IntoIterator<Item = KeyName>) -> Self {
        let other = Self::from_iter(names);
        Self { plain_bytes: self.plain_bytes.and(other.plain_bytes), ..other }
    }

    /// Returns the primary key, if this is the key list of a bulk transaction.
    #[must_use]
    pub fn primary(&self) -> Option<KeyName> {
        (self.role != Role::Peer).then(|| self.iter().next()).flatten()
    }

    /// Whether the transaction has a key in a keyspace.
    #[must_use]
    pub fn spans(&self, keyspace: BucketId) -> bool {
        self.iter().any(|name| name.bucket == keyspace) || self.keyspaces().contains(&keyspace)
    }

    fn keyspaces(&self) -> &[BucketId] {
        if let Role::Secondary(keyspaces) = &self.role { keyspaces } else { &[] }
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the most bytes that the key names take on disk and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.plain_bytes.unwrap_or(self.packed.len() + 2 * NAME_OVERHEAD_BYTES)
            + NAME_OVERHEAD_BYTES * self.keyspaces().len()
    }

    /// Iterates over all key names.
    pub fn iter(&self) -> impl Iterator<Item = KeyName> {
        let mut names = self.unpack();
        std::iter::from_fn(move || {
            names.next().map(|it| KeyName { bucket: it.bucket, key: Bytes::copy_from_slice(it.key) })
        })
    }

    /// Returns all key names in a vector.
    #[must_use]
    pub fn to_vec(&self) -> Vec<KeyName> {
        let mut names = Vec::with_capacity(self.count);
        names.extend(self.iter());
        names
    }

    fn unpack(&self) -> Unpacker<'_> {
        Unpacker { rest: &self.packed, left: self.count, last: LastName::default() }
    }
}

impl PartialEq for KeyNames {
    fn eq(&self, other: &Self) -> bool {
        self.packed == other.packed && self.role == other.role
    }
}

impl Hash for KeyNames {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.packed, &self.role).hash(hasher);
    }
}

impl fmt::Debug for KeyNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyNames").field("names", &self.to_vec()).field("role", &self.role).finish()
    }
}

impl FromIterator<KeyName> for KeyNames {
    fn from_iter<I: IntoIterator<Item = KeyName>>(all: I) -> Self {
        let mut packer = Packer::default();
        all.into_iter().for_each(|KeyName { bucket, key }| packer.push(bucket, &key));
        packer.finish(Role::Peer)
    }
}

/// The most bytes of a name's bucket and length in a plain list.
const NAME_OVERHEAD_BYTES: usize = 8;

/// The name from which the next packed name is built.
struct LastName {
    bucket: BucketId,
    key: Vec<u8>,
}

impl Default for LastName {
    fn default() -> Self {
        Self { bucket: BucketId(0), key: Vec::new() }
    }
}

#[derive(Default)]
struct Packer {
    packed: Vec<u8>,
    count: usize,
    plain_bytes: usize,
    last: LastName,
}

impl Packer {
    fn push(&mut self, bucket: BucketId, key: &[u8]) {
        let shared = self.last.key.iter().zip(key).take_while(|(last, next)| last == next).count();
        let is_other_bucket = bucket != self.last.bucket;
        self.append(&(2 * shared + usize::from(is_other_bucket)));
        if is_other_bucket {
            self.append(&bucket);
        }
        self.append(&(key.len() - shared));
        self.packed.extend_from_slice(&key[shared..]);
        self.last.bucket = bucket;
        self.last.key.splice(shared.., key[shared..].iter().copied());
        self.count += 1;
        self.plain_bytes += key.len() + NAME_OVERHEAD_BYTES;
    }

    fn append(&mut self, number: &impl Serialize) {
        self.packed = crate::encoding::encode(number, std::mem::take(&mut self.packed)).expect("it is a number");
    }

    fn finish(self, role: Role) -> KeyNames {
        KeyNames { packed: self.packed.into(), count: self.count, plain_bytes: Some(self.plain_bytes), role }
    }
}

/// Reads packed names. Most nodes never look at the names of a vote, so decoding does not check the names. The reader
/// stops at bytes that no node would write.
struct Unpacker<'a> {
    rest: &'a [u8],
    left: usize,
    last: LastName,
}

impl<'a> Unpacker<'a> {
    fn next(&mut self) -> Option<Borrowed<'_>> {
        self.left = self.left.checked_sub(1)?;
        let head: usize = self.take()?;
        if head % 2 == 1 {
            self.last.bucket = self.take()?;
        }
        let (shared, rest) = (head / 2, self.take::<&[u8]>()?);
        if shared > self.last.key.len() || (shared > 0 && shared + rest.len() > KEY_BYTES_MAX) {
            return None;
        }
        self.last.key.truncate(shared);
        self.last.key.extend_from_slice(rest);
        Some(Borrowed { bucket: self.last.bucket, key: &self.last.key })
    }

    fn take<T: Deserialize<'a>>(&mut self) -> Option<T> {
        let (value, rest) = postcard::take_from_bytes(self.rest).ok()?;
        self.rest = rest;
        Some(value)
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
        let mark = |bucket| Borrowed { bucket, key: &[] };
        let is_primary = self.role == Role::Primary;
        let names = if self.plain_bytes.is_some() { self.count } else { 2 };
        let mut list = serializer.serialize_seq(Some(usize::from(is_primary) + names + self.keyspaces().len()))?;
        if is_primary {
            list.serialize_element(&mark(PRIMARY_MARK))?;
        }
        if self.plain_bytes.is_some() {
            let mut names = self.unpack();
            while let Some(name) = names.next() {
                list.serialize_element(&name)?;
            }
        } else {
            list.serialize_element(&mark(PACKED_MARK))?;
            list.serialize_element(&Borrowed { bucket: BucketId(self.count as u32), key: &self.packed })?;
        }
        self.keyspaces().iter().try_for_each(|keyspace| list.serialize_element(&mark(*keyspace)))?;
        list.end()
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
        let (mut plain, mut packed) = (Packer::default(), None);
        let (mut role, mut keyspaces) = (Role::Peer, Vec::new());
        let mut count = 0;
        while let Some(Borrowed { bucket, key }) = items.next_element()? {
            match key {
                [] if count > 0 => keyspaces.push(bucket),
                [] if bucket == PACKED_MARK => {
                    let names: Borrowed<'_> = items.next_element()?.ok_or_else(|| A::Error::missing_field("names"))?;
                    count = names.bucket.0 as usize;
                    packed = Some(Bytes::copy_from_slice(names.key));
                }
                [] => role = Role::Primary,
                _ if packed.is_some() || key.len() > KEY_BYTES_MAX => return Err(A::Error::custom("not a key name")),
                _ => {
                    plain.push(bucket, key);
                    count += 1;
                }
            }
            let count_max = if role == Role::Primary { BULK_KEYS_MAX } else { TRANSACTION_KEYS_MAX };
            if count + keyspaces.len() > count_max {
                return Err(A::Error::invalid_length(count + keyspaces.len(), &self));
            }
        }
        let role = if keyspaces.is_empty() { role } else { Role::Secondary(keyspaces) };
        Ok(match packed {
            Some(packed) => KeyNames { packed, count, plain_bytes: None, role },
            None => plain.finish(role),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn names() -> impl Strategy<Value = Vec<KeyName>> {
        let name = (0..3_u32, proptest::collection::vec(0..2_u8, 1..6));
        let name = name.prop_map(|(bucket, key)| KeyName { bucket: BucketId(300 * bucket), key: key.into() });
        proptest::collection::vec(name, 1..20)
    }

    proptest! {
        #[test]
        fn both_encodings_give_the_same_list_back(names in names(), role in 0..3_usize) {
            let role = [Role::Peer, Role::Primary, Role::Secondary(vec![BucketId(1), BucketId(0)])][role].clone();
            let list = KeyNames::from_iter(names.clone()).kept_by(role);
            for sent in [list.clone(), list.clone().packed()] {
                let bytes = postcard::to_vec(&sent).expect("it encodes");
                let decoded: KeyNames = postcard::from_bytes(&bytes).expect("it decodes");
                prop_assert_eq!(&decoded, &list);
                prop_assert_eq!(decoded.to_vec(), names.clone());
                prop_assert_eq!(postcard::to_vec(&decoded), Ok(bytes.clone()));
                prop_assert!(bytes.len() <= sent.bytes());
            }
        }

        #[test]
        fn any_packed_bytes_give_at_most_the_announced_names(packed: Vec<u8>, count in 0..9_usize) {
            let list = KeyNames { packed: packed.into(), count, plain_bytes: None, role: Role::Peer };
            prop_assert!(list.iter().count() <= count);
        }
    }

    #[test]
    fn names_with_one_prefix_take_a_few_bytes_each() {
        let name = |n| KeyName { bucket: BucketId(7), key: format!("session:eu-west:{n:06}").into() };
        let list = KeyNames::from_iter((0..100).map(name));
        assert_eq!([list.bytes(), list.packed().bytes()], [3_000, 347]);
    }
}
