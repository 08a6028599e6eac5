//! Sorted maps: a few entries in one sorted array.
//!
//! Contexts, sibling sets and tables of operations mostly hold one to three entries and are made, copied and compared
//! with every message: a tree would take a kilobyte or two for the first entry. Here the first entry needs no
//! allocation. The postcard bytes are those of any map.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde::{Serialize, Serializer};
use smallvec::SmallVec;

/// Most entries to allocate in advance: the input may claim any length.
const PREALLOCATED_MAX: usize = 64;

/// A map in the order of its keys.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct SortedMap<K, V>(SmallVec<(K, V), 1>);

impl<K: Ord, V> SortedMap<K, V> {
    /// Creates a map with one entry.
    pub(crate) fn of(key: K, value: V) -> Self {
        Self(SmallVec::from([(key, value)]))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    #[inline]
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        match &self.0[..] {
            [(only, value)] => (only == key).then_some(value),
            entries => self.find(key).ok().map(|at| &entries[at].1),
        }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self.find(&key) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => self.0.insert(at, (key, value)),
        }
    }

    pub(crate) fn remove(&mut self, key: &K) {
        if let Ok(at) = self.find(key) {
            self.0.remove(at);
        }
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(&K, &V) -> bool) {
        self.0.retain(|(key, value)| stays(key, value));
    }

    fn find(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self(SmallVec::new())
    }
}

impl<K: Clone, V: Clone> Clone for SortedMap<K, V> {
    /// A derived one would round the capacity up, and copy entry by entry.
    fn clone(&self) -> Self {
        Self(match &self.0[..] {
            [] => SmallVec::new(),
            [one] => SmallVec::from([one.clone()]),
            several => SmallVec::from_vec(several.to_vec()),
        })
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries: SmallVec<(K, V), 1> = entries.into_iter().collect();
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        entries.dedup_by(|(one, _), (other, _)| one == other);
        Self(entries)
    }
}

impl<K: Ord + Serialize, V: Serialize> Serialize for SortedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

/// Keys must come in order, each once: there is one encoding of each map.
impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for SortedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Entries(PhantomData))
    }
}

struct Entries<K, V>(PhantomData<fn() -> (K, V)>);

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Visitor<'de> for Entries<K, V> {
    type Value = SortedMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map in the order of its keys")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = SmallVec::<(K, V), 1>::with_capacity(entries.size_hint().unwrap_or(0).min(PREALLOCATED_MAX));
        while let Some((key, value)) = entries.next_entry()? {
            if map.last().is_some_and(|(last, _)| *last >= key) {
                return Err(A::Error::custom("a map is not in the order of its keys"));
            }
            map.push((key, value));
        }
        Ok(SortedMap(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
    struct Map(SortedMap<u32, u8>);

    #[test]
    fn a_map_is_encoded_as_a_tree_is_and_read_back() {
        let entries: Vec<(u32, u8)> = (0..200).map(|n| (n, 7)).collect();
        let map = Map(entries.iter().copied().collect());
        let bytes = postcard::to_vec(&map).expect("encodes");
        let tree: std::collections::BTreeMap<u32, u8> = entries.into_iter().collect();
        assert_eq!(bytes, postcard::to_vec(&tree).expect("encodes"));
        assert_eq!(postcard::from_bytes::<Map>(&bytes), Ok(map));
    }

    #[test]
    fn entries_out_of_order_or_twice_do_not_decode() {
        for entries in [vec![(2_u32, 7_u8), (1, 7)], vec![(1, 7), (1, 7)]] {
            let bytes = postcard::to_vec(&entries).expect("encodes");
            assert!(postcard::from_bytes::<Map>(&bytes).is_err(), "{entries:?}");
        }
    }

    #[test]
    fn a_claim_of_many_entries_takes_no_memory() {
        let bytes = postcard::to_vec(&(u64::MAX, 1_u8)).expect("encodes");
        assert!(postcard::from_bytes::<Map>(&bytes).is_err());
    }
}
