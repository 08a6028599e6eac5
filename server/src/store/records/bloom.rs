//! Which keys may have a record: a Bloom filter, so that the first write of a key need not ask RocksDB.
//!
//! **Promise.** A key that was added is never said to be absent. Each write adds its key, and so does counting a part
//! ([`crate::store::repair::merkle`]). So the filter speaks only for parts that are counted.
//!
//! It has a fixed size, and nothing leaves it until the node starts again. With too many keys it only stops helping.

use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

/// 8 MiB. With 8 million keys, one in 30 absent keys is looked up in vain.
const WORDS: usize = 1 << 20;

pub(crate) struct Written(Box<[AtomicU64]>);

impl Written {
    pub(crate) fn new() -> Self {
        Self((0..WORDS).map(|_| AtomicU64::new(0)).collect())
    }

    /// Takes a key as it is stored.
    pub(crate) fn add(&self, key: &[u8]) {
        let (word, bits) = self.place(key);
        word.fetch_or(bits, Ordering::Release);
    }

    pub(crate) fn may_have(&self, key: &[u8]) -> bool {
        let (word, bits) = self.place(key);
        word.load(Ordering::Acquire) & bits == bits
    }

    /// Four bits of one word: a key touches memory once.
    fn place(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = xxh3_64(key);
        let bits = [32, 40, 48, 56].into_iter().fold(0, |bits, shift| bits | 1 << (hash >> shift & 63));
        (&self.0[hash as usize % WORDS], bits)
    }
}
