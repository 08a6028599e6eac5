//! Bloom filter of the keys that may have a record, so that the first write of a key need not read RocksDB.
//!
//! **Promise.** No false negatives. Each write adds its key, and so does building a part's Merkle tree
//! ([`crate::store::repair::merkle`]). So the filter is valid only for parts whose tree is built.
//!
//! It has a fixed size, and nothing leaves it until the node starts again. With too many keys it only stops helping.

use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

/// 8 MiB. With 8 million keys, one in 30 absent keys is a false positive.
const WORDS: usize = 1 << 20;

pub(crate) struct Written(Box<[AtomicU64]>);

impl Written {
    pub(crate) fn new() -> Self {
        Self((0..WORDS).map(|_| AtomicU64::new(0)).collect())
    }

    /// Takes a key as it is stored.
    pub(crate) fn add(&self, key: &[u8]) {
        let (word, bits) = self.bits_of(key);
        word.fetch_or(bits, Ordering::Release);
    }

    pub(crate) fn may_have(&self, key: &[u8]) -> bool {
        let (word, bits) = self.bits_of(key);
        word.load(Ordering::Acquire) & bits == bits
    }

    /// Four bits of one word: a key touches memory once.
    fn bits_of(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = xxh3_64(key);
        let bits = [32, 40, 48, 56].into_iter().fold(0, |bits, shift| bits | 1 << (hash >> shift & 63));
        (&self.0[hash as usize % WORDS], bits)
    }
}
