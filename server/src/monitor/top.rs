//! Top keys: tracks the keys with the highest figures, such as the most requests, in bounded memory.
//!
//! A full table drops the half of its keys with the lowest figures. So a reported figure is a lower bound.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::BucketId;

/// The maximum number of keys that are kept for one period.
const KEYS_MAX: usize = 256;

/// The maximum number of keys that are reported.
const SHOWN_MAX: usize = 100;

/// A keyspace and a key.
type Name = (BucketId, Bytes);

/// Keys with a figure each, over this period and the last.
pub(super) struct Top {
    combine: fn(u64, u64) -> u64,
    period_s: u64,
    age_s: u64,
    periods: [foldhash::HashMap<u64, (Name, u64)>; 2],
}

impl Top {
    pub(super) fn new(combine: fn(u64, u64) -> u64, period_s: u64) -> Self {
        Self { combine, period_s, age_s: 0, periods: Default::default() }
    }

    pub(super) fn note(&mut self, keyspace: BucketId, key: &[u8], figure: u64) {
        let keys = &mut self.periods[0];
        if keys.len() >= KEYS_MAX {
            let mut all = Vec::from_iter(keys.iter().map(|(hash, (_, figure))| (*figure, *hash)));
            let median = *all.select_nth_unstable(KEYS_MAX / 2).1;
            keys.retain(|hash, (_, figure)| (*figure, *hash) >= median);
        }
        let (_, known) =
            keys.entry(hash(keyspace, key)).or_insert_with(|| ((keyspace, Bytes::copy_from_slice(key)), 0));
        *known = (self.combine)(*known, figure);
    }

    pub(super) fn forget(&mut self, keyspace: BucketId, key: &[u8]) {
        self.periods.iter_mut().for_each(|keys| _ = keys.remove(&hash(keyspace, key)));
    }

    /// Advances the table's age by one second, and starts a new period when one is due.
    pub(super) fn tick(&mut self) {
        self.age_s += 1;
        if self.age_s.is_multiple_of(self.period_s) {
            self.periods[1] = std::mem::take(&mut self.periods[0]);
        }
    }

    /// Returns how many seconds the table's figures cover.
    pub(super) fn seconds(&self) -> u64 {
        self.age_s.min(self.period_s + self.age_s % self.period_s) + 1
    }

    /// Returns the top keys with their figures, the greatest figure first.
    pub(super) fn ranked(&self) -> Vec<(Name, u64)> {
        let mut all = BTreeMap::new();
        for (name, figure) in self.periods.iter().flat_map(|keys| keys.values()) {
            all.entry(name.clone()).and_modify(|known| *known = (self.combine)(*known, *figure)).or_insert(*figure);
        }
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, figure)| std::cmp::Reverse(*figure));
        all.truncate(SHOWN_MAX);
        all
    }
}

fn hash(keyspace: BucketId, key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(key, keyspace.0.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_a_fiftieth_of_the_load_stands_out_and_ages_away() {
        let mut top = Top::new(u64::saturating_add, 2);
        for number in 0..100_000_u32 {
            top.note(BucketId(1), &if number % 50 == 0 { *b"hot!" } else { number.to_be_bytes() }, 1);
            assert!(top.periods[0].len() <= KEYS_MAX);
        }
        for _ in 0..4 {
            assert_eq!(top.ranked()[0], ((BucketId(1), "hot!".into()), 2_000));
            top.tick();
        }
        assert_eq!(top.ranked(), []);
    }
}
