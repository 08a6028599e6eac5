//! Merkle journal: the stored form of the trees, so that a start need not read any record.
//!
//! A journal entry is a whole tree, or the change that one write makes to a tree. The disk stores such a change
//! atomically with the write's record. So replaying the journal gives the trees of exactly the records that have
//! survived a crash. A tree that was never written whole has no hash after the replay. A *checkpoint* writes every tree
//! whole, and then removes all earlier entries.
//!
//! The journal also stores the usage counters of key prefixes that have a size quota. Whenever a tree is written whole,
//! the counters of the same bucket and partition follow it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::admission::quota::Usage;
use quorate_protocol::replica::key::StoredPart;
use serde::{Deserialize, Serialize};

use super::{Delta, KeyCounts, LEAVES, MerkleTrees, Tree};

/// Part of the disk format, in postcard.
#[derive(Serialize, Deserialize)]
enum Entry {
    Change {
        leaf: u16,
        sum: [u8; 8],
        counts: [i64; 5],
    },
    /// `used` has a bit for each leaf, without zero bytes at its end. `sums` are those of the leaves that are used.
    Whole {
        counts: [i64; 5],
        used: Vec<u8>,
        sums: Vec<[u8; 8]>,
    },
    Unknown,
    /// A counter is set, or removed.
    Prefix(Bytes, Option<Usage>),
    /// The usage of a key under the prefix, before a write and after it.
    PrefixChange(Bytes, [Usage; 2]),
}

impl Entry {
    fn add_to(&self, journal: &mut Vec<u8>, part: StoredPart) {
        *journal =
            quorate_protocol::encoding::encode(&(part, self), std::mem::take(journal)).expect("memory takes bytes");
    }

    fn whole(tree: &Tree) -> Self {
        let (mut used, mut sums) = (Vec::new(), Vec::new());
        for (leaf, sum) in tree.leaves.used() {
            used.resize(usize::from(leaf / 8) + 1, 0);
            used[usize::from(leaf / 8)] |= 1 << (leaf % 8);
            sums.push(sum.to_le_bytes());
        }
        Self::Whole { counts: stored(tree.counts), used, sums }
    }
}

/// Signed, so that a small decrease takes one byte.
fn stored(KeyCounts { deleted, expiring, undecided, live, live_bytes }: KeyCounts) -> [i64; 5] {
    [deleted, expiring, undecided, live, live_bytes].map(u64::cast_signed)
}

fn loaded(counts: [i64; 5]) -> KeyCounts {
    let [deleted, expiring, undecided, live, live_bytes] = counts.map(i64::cast_unsigned);
    KeyCounts { deleted, expiring, undecided, live, live_bytes }
}

/// Appends the entry for one write.
pub fn add_change(journal: &mut Vec<u8>, part: StoredPart, Delta { leaf, sum, counts }: Delta) {
    Entry::Change { leaf, sum: sum.to_le_bytes(), counts: stored(counts) }.add_to(journal, part);
}

/// Appends the entry for a part that was wiped.
pub fn add_wipe(journal: &mut Vec<u8>, part: StoredPart) {
    Entry::whole(&Tree::default()).add_to(journal, part);
}

/// Appends the entry that sets the counter of a prefix, or removes it.
pub fn add_prefix(journal: &mut Vec<u8>, part: StoredPart, prefix: &Bytes, usage: Option<Usage>) {
    Entry::Prefix(prefix.clone(), usage).add_to(journal, part);
}

/// Appends the entry for one write under a prefix.
pub fn add_prefix_change(journal: &mut Vec<u8>, part: StoredPart, prefix: &[u8], change: [Usage; 2]) {
    Entry::PrefixChange(Bytes::copy_from_slice(prefix), change).add_to(journal, part);
}

impl MerkleTrees {
    /// Returns the journal entry that stores a part's tree whole, or says that the part has no hash.
    #[must_use]
    pub fn journal_entry(&self, part: StoredPart) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.counted_tree(part.0, part.1).map_or(Entry::Unknown, Entry::whole).add_to(&mut bytes, part);
        bytes
    }

    /// The number of changes that take about half the bytes of a checkpoint.
    #[must_use]
    pub fn changes_per_checkpoint(&self) -> u64 {
        const LEAVES_PER_CHANGE: u64 = 6;
        self.parts().map(|(_, it)| 1 + it.live.saturating_add(it.deleted).min(LEAVES.into()) / LEAVES_PER_CHANGE).sum()
    }
}

/// The state that results from replaying the journal's entries so far.
#[derive(Debug, Default)]
pub struct Replay {
    /// The trees.
    pub trees: MerkleTrees,
    /// The usage of each part under each prefix that is counted.
    pub prefixes: BTreeMap<StoredPart, BTreeMap<Bytes, Usage>>,
    /// The entries that a checkpoint would save.
    pub changes: u64,
}

impl Replay {
    /// Applies journal entries. Returns `None` if they do not decode: no tree can be used then.
    pub fn apply(&mut self, mut entries: &[u8]) -> Option<()> {
        while !entries.is_empty() {
            let ((part, entry), rest) = postcard::take_from_bytes(entries).ok()?;
            let (tree, prefixes) = (self.trees.tree(part), self.prefixes.entry(part).or_default());
            match entry {
                Entry::Change { leaf: LEAVES.., .. } => return None,
                Entry::Change { leaf, sum, counts } => {
                    tree.change(Delta { leaf, sum: u64::from_le_bytes(sum), counts: loaded(counts) });
                    self.changes += 1;
                }
                Entry::Whole { counts, used, sums } => {
                    prefixes.clear();
                    *tree = Tree { counts: loaded(counts), is_counted: true, ..Tree::default() };
                    let bits = used.into_iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
                    let leaves = (0..LEAVES).zip(bits).filter(|(_, is_used)| *is_used);
                    leaves.zip(sums).for_each(|((leaf, _), sum)| tree.add_to_leaf(leaf, u64::from_le_bytes(sum)));
                }
                Entry::Unknown => tree.is_counted = false,
                Entry::Prefix(prefix, Some(usage)) => _ = prefixes.insert(prefix, usage),
                Entry::Prefix(prefix, None) => _ = prefixes.remove(&prefix),
                Entry::PrefixChange(prefix, change) => _ = prefixes.entry(prefix).and_modify(|it| it.change(change)),
            }
            entries = rest;
        }
        Some(())
    }
}
