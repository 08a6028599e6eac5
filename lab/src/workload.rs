//! What clients do to the store: which keys, in which proportion read and written, and with which values.
//!
//! **Promise.** Everything here is a function of the [`Workload`] and a worker's number: the same seed gives the same
//! operations, in every process. Nothing reads a clock or draws randomness of its own.
//!
//! | idea | file |
//! |---|---|
//! | which keys are popular | `distribution.rs` |
//! | how many reads, writes and compare-and-sets | `mix.rs` |
//! | values that prove who wrote them, and for which key | `value.rs` |
//!
//! Values are unique, so that every read names its write.

mod distribution;
mod mix;
mod value;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

pub use distribution::{Distribution, Popularity};
pub use mix::{InvalidMix, Mix};
pub use value::{Damaged, Stamp, VALUE_BYTES_MIN, Writer};

/// The workload of all workers together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    /// The seed of all random choices.
    pub seed: u64,
    /// Number of keys.
    pub keys: u64,
    /// The distribution that decides which keys are popular.
    pub distribution: Distribution,
    /// The proportions of reads, writes and compare-and-sets.
    pub mix: Mix,
    /// Length of each value; at least [`VALUE_BYTES_MIN`].
    pub value_bytes: usize,
}

impl Workload {
    /// The operations of one worker: endless, and different for each worker.
    ///
    /// # Panics
    /// The workload has no keys.
    pub fn operations(&self, worker: Writer) -> Operations {
        assert!(self.keys > 0, "a workload has keys");
        let seed = self.seed.wrapping_add(u64::from(worker.0).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let popularity = Popularity::new(self.distribution, self.keys);
        Operations { random: StdRng::seed_from_u64(seed), popularity, mix: self.mix }
    }
}

/// One key of a workload, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyNumber(pub u64);

impl KeyNumber {
    /// The key's bytes: `bench:000042`.
    pub fn to_key(self) -> Bytes {
        format!("bench:{:06}", self.0).into()
    }
}

/// The kind of an operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    /// A get.
    Get,
    /// A put.
    Put,
    /// A compare-and-set.
    Cas,
    /// A get, and then a put of the same key. Nothing makes the two atomic.
    Modify,
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

/// A worker's operations, one after the other.
#[derive(Debug)]
pub struct Operations {
    random: StdRng,
    popularity: Popularity,
    mix: Mix,
}

impl Iterator for Operations {
    type Item = (Operation, KeyNumber);

    fn next(&mut self) -> Option<Self::Item> {
        let operation = self.mix.pick(self.random.random_range(0..100));
        let key = self.popularity.pick(self.random.random());
        Some((operation, KeyNumber(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(seed: u64) -> Workload {
        Workload {
            seed,
            keys: 1000,
            distribution: Distribution::Zipfian,
            mix: "70r30w".parse().expect("a mix"),
            value_bytes: 128,
        }
    }

    fn first(workload: &Workload, worker: u16) -> Vec<(Operation, KeyNumber)> {
        workload.operations(Writer(worker)).take(1000).collect()
    }

    #[test]
    fn the_seed_decides_everything() {
        assert_eq!(first(&workload(7), 3), first(&workload(7), 3));
        assert_ne!(first(&workload(7), 3), first(&workload(8), 3));
        assert_ne!(first(&workload(7), 3), first(&workload(7), 4));
    }

    /// The operations are frozen, because a changed generator silently makes old seeds mean something else.
    #[test]
    fn the_first_operations_of_a_seed_are_frozen() {
        let shown: Vec<String> =
            first(&workload(1), 0).iter().take(5).map(|(operation, key)| format!("{operation} {}", key.0)).collect();
        insta::assert_snapshot!(shown.join(", "), @"put 216, get 12, get 176, get 755, put 980");
    }

    #[test]
    fn the_mix_is_kept() {
        let reads = workload(1)
            .operations(Writer(0))
            .take(20_000)
            .filter(|(operation, _)| *operation == Operation::Get)
            .count();
        assert!((13_600..14_400).contains(&reads), "{reads} of 20000 are reads");
    }

    #[test]
    fn keys_sort_as_their_numbers() {
        assert_eq!(KeyNumber(42).to_key(), Bytes::from_static(b"bench:000042"));
    }
}
