//! Merkle trees: a summary of what a replica holds of each partition.
//!
//! **Promise.** If two replicas' trees of a partition have the same sum, each key in it has the same eventual versions
//! and the same Paxos state on both. If the sums differ, the sums of the subtrees show where.
//!
//! A key's [fingerprint](fn@print) belongs to one of [`LEAVES`] leaves, and a leaf is the sum of its fingerprints. So a
//! write changes two numbers, its leaf and the root, and needs no read. Inner nodes are computed on demand, which
//! happens only if two replicas differ.
//!
//! **What a fingerprint covers.** The ballot of the accepted state, and the versions that the record shows once that
//! state is known to be chosen. So the fingerprint stays the same when the replica learns of the choice, which it may
//! keep in memory. If the state has seen eventual writes that the replica has not, the fingerprint differs: the replica
//! cannot show them until it learns of the choice. An undecided state makes trees differ until Paxos finishes it; see
//! `quorate_node::replica::undecided`. Promises and a node's own dot counter are local and not covered.
//!
//! Sources: Merkle (1987); Dynamo (SOSP'07) §4.7. Sums instead of hashes of hashes come from Bellare and Micciancio's
//! *AdHash* (1997): a client that finds colliding keys and values hides only its own writes from the sync.

pub mod journal;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_protocol::admission::quota::Usage;
use quorate_protocol::encoding::encode;
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::transaction::receipt;
use quorate_protocol::{Actor, BucketId, Context, Defect, Dot, KeyRecord, Options, Version};
use quorate_ring::PartitionId;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::index::Summary;

/// The number of children of an inner node.
const FAN_OUT: u16 = 16;

/// The number of tree levels below a partition.
const DEPTH: u8 = 3;

/// Leaves of one partition's tree. With a hundred million keys in 256 partitions, a leaf has a hundred.
pub const LEAVES: u16 = FAN_OUT.pow(DEPTH as u32);

/// The usual size of a fingerprint's input, at most.
const TYPICAL_BYTES: usize = 256;

/// Results up to this size, such as counts, do not count among the bytes of a key.
const SHORT_RESULT_BYTES: usize = 256;

/// A subtree, or the trees of a whole bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    /// All partitions of a bucket that the two replicas have in common.
    Bucket(BucketId),
    /// Part of one partition of a bucket.
    Partition {
        /// The bucket.
        bucket: BucketId,
        /// The partition.
        partition: PartitionId,
        /// The level: 0 is the whole partition, 3 a leaf.
        depth: u8,
        /// The index among all parts of its level.
        index: u16,
    },
}

impl Part {
    /// A whole partition.
    #[must_use]
    pub fn whole(bucket: BucketId, partition: PartitionId) -> Self {
        Self::Partition { bucket, partition, depth: 0, index: 0 }
    }

    /// Returns the part that is one leaf of a partition's tree.
    #[must_use]
    pub fn leaf(bucket: BucketId, partition: PartitionId, index: u16) -> Self {
        Self::Partition { bucket, partition, depth: DEPTH, index }
    }

    /// The bucket.
    pub(crate) fn bucket(self) -> BucketId {
        match self {
            Self::Bucket(bucket) | Self::Partition { bucket, .. } => bucket,
        }
    }

    /// Returns the children of this part; a leaf has none. `partitions` are the partitions that the replicas have in
    /// common.
    pub(crate) fn parts(self, partitions: &[PartitionId]) -> Vec<Self> {
        match self {
            Self::Bucket(bucket) => partitions.iter().map(|partition| Self::whole(bucket, *partition)).collect(),
            Self::Partition { depth: DEPTH.., .. } => Vec::new(),
            Self::Partition { bucket, partition, depth, index } => (0..FAN_OUT)
                .map(|n| Self::Partition { bucket, partition, depth: depth + 1, index: index * FAN_OUT + n })
                .collect(),
        }
    }
}

/// The leaf that a key belongs to.
#[must_use]
pub fn leaf(key: &[u8]) -> u16 {
    // Below `LEAVES`, which is a power of two.
    (xxh3_64(key) & u64::from(LEAVES - 1)) as u16
}

/// The fingerprint of a key's record; 0 if it holds nothing that other replicas need.
#[must_use]
pub fn print(key: &[u8], record: &KeyRecord) -> u64 {
    let accepted = record.paxos.accepted.as_ref();
    let (versions, missed) = match accepted {
        Some(accepted) if accepted.state.siblings != record.eventual => {
            let versions = record.eventual.clone().merged(&accepted.state.siblings);
            let missed = missed_writes_hash(record.eventual.context(), versions.context());
            (Cow::Owned(versions), missed)
        }
        _ => (Cow::Borrowed(&record.eventual), 0),
    };
    if accepted.is_none() && versions.is_empty() {
        return 0;
    }
    // A dot identifies a version, so the value is not hashed. Some replicas may have dropped an expiring one already.
    let stays = |(dot, version): (Dot, &Version)| version.body.expires_ms().is_none().then_some(dot);
    let live: SmallVec<Dot, 4> = versions.live().filter_map(stays).collect();
    let items = || versions.item_dots().map(|dot| dot.n).chain(versions.roots().map(|root| root.id.0 as u64));
    let items = if versions.is_plain() { 0 } else { items().fold(0, u64::wrapping_add) };
    let mut bytes = encode(&key.len(), Vec::with_capacity(TYPICAL_BYTES)).expect("it is a number");
    bytes.extend_from_slice(key);
    let bytes = encode(&(record.paxos.accepted_at(), versions.known(), &live[..], items), bytes);
    xxh3_64(&bytes.expect("a record holds no sequence of unknown length")) ^ missed
}

/// A hash of the eventual writes that a replica has seen of a key; 0 if its Paxos state has seen no others.
fn missed_writes_hash(seen: &Context, seen_by_paxos: &Context) -> u64 {
    let is_of_node = |(first, _): &(Dot, u64)| !matches!(first.actor, Actor::Chain(_));
    if seen.spans().filter(is_of_node).eq(seen_by_paxos.spans().filter(is_of_node)) {
        return 0;
    }
    let seen = seen.without_actors(|actor| matches!(actor, Actor::Chain(_)));
    xxh3_64(&postcard::to_vec(&seen).expect("a context has a known length"))
}

/// The effect of a change of a key's record on the Merkle tree and on the [index](crate::index).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The delta to add to the tree.
    pub delta: Delta,
    /// The summaries of the key before and after the change.
    pub summaries: [Summary; 2],
    /// The key's usage for a size quota, before and after the change.
    pub usage: [Usage; 2],
}

/// The contribution of one record to its Merkle tree and to the index.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    summary: Summary,
    counts: KeyCounts,
}

impl Footprint {
    /// Computes the footprint of a key's record.
    #[must_use]
    pub fn of(key: &[u8], record: &KeyRecord) -> Self {
        Self { summary: Summary::of(key, record), counts: KeyCounts::of(key, record) }
    }
}

/// The amounts that one write adds to a tree. All sums wrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delta {
    leaf: u16,
    sum: u64,
    counts: KeyCounts,
}

/// Numbers of keys by kind. A task skips a partition that has no key of the kind that it needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// Deleted ones that still have a record.
    pub deleted: u64,
    /// The number of keys with a value that will expire, or has expired.
    pub expiring: u64,
    /// The number of keys whose record has a state that is not known to be chosen.
    pub undecided: u64,
    /// The number of keys with a value, without receipts.
    pub live: u64,
    /// The bytes of the live keys and of their values, plus the entries that were popped from any key and are kept for
    /// a retry.
    pub live_bytes: u64,
}

impl KeyCounts {
    /// Returns the counts of one key.
    #[must_use]
    pub fn of(key: &[u8], record: &KeyRecord) -> Self {
        if record.is_empty() {
            return Self::default();
        }
        // The news that the accepted state was chosen may be in memory only.
        let accepted = record.paxos.accepted.as_ref().filter(|accepted| accepted.ballot > record.paxos.decided);
        let versions = accepted.map_or(&record.eventual, |accepted| &accepted.state.siblings);
        let values = versions.live().filter_map(|(_, version)| Some(version.value()?.len()));
        let collection = Some(versions.collection_bytes()).filter(|bytes| *bytes > 0);
        let bytes = values.chain(collection).reduce(usize::saturating_add);
        let results = record.paxos.accepted.iter().flat_map(|accepted| accepted.state.once.results());
        let popped: usize = results.map(|result| result.len()).filter(|bytes| *bytes > SHORT_RESULT_BYTES).sum();
        // A receipt is no key of the user. Only a long result in it counts, like one in the deduplication table.
        let is_receipt = receipt::is_receipt(key);
        let bytes = bytes.filter(|bytes| !is_receipt || *bytes > receipt::GIVEN_BYTES_MAX);
        Self {
            live: u64::from(versions.has_value() && !is_receipt),
            live_bytes: (bytes.map_or(0, |bytes| key.len() + bytes) + popped) as u64,
            deleted: u64::from(record.is_deleted()),
            expiring: u64::from(record.eventual.expires_ms().is_some()),
            undecided: u64::from(record.paxos.accepted_at() > record.paxos.decided),
        }
    }

    /// Returns the keys and bytes that count toward a size quota.
    #[must_use]
    pub fn usage(self) -> Usage {
        Usage { keys: self.live, bytes: self.live_bytes }
    }

    /// The counts of two sets of keys together.
    #[must_use]
    pub fn and(self, more: Self) -> Self {
        self.each(more, u64::wrapping_add)
    }

    /// May pass below 0 until all records are counted.
    fn less(self, less: Self) -> Self {
        self.each(less, u64::wrapping_sub)
    }

    fn each(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            deleted: combine(self.deleted, other.deleted),
            expiring: combine(self.expiring, other.expiring),
            undecided: combine(self.undecided, other.undecided),
            live: combine(self.live, other.live),
            live_bytes: combine(self.live_bytes, other.live_bytes),
        }
    }
}

impl Difference {
    /// Returns the difference between a key's record before and after a change, or `None` if the change shows in
    /// neither the tree nor the repair index.
    #[must_use]
    pub fn between(key: &[u8], before: &KeyRecord, after: &KeyRecord, options: Options) -> Option<Self> {
        Self::of(key, [&Footprint::of(key, before), &Footprint::of(key, after)], after, options)
    }

    /// Computes the difference from the footprints of the record before and after a change.
    #[must_use]
    pub fn of(key: &[u8], footprints: [&Footprint; 2], after: &KeyRecord, options: Options) -> Option<Self> {
        let has_value = || after.eventual.live().any(|(_, version)| version.value().is_some());
        let updates_leaf = !options.has(Defect::LeafNotUpdated) || has_value();
        let summaries = footprints.map(|it| it.summary);
        let sum = if updates_leaf { summaries[1].print.wrapping_sub(summaries[0].print) } else { 0 };
        let each = footprints.map(|it| it.counts);
        let (counts, usage) = (each[1].less(each[0]), each.map(KeyCounts::usage));
        (summaries[0] != summaries[1] || counts != KeyCounts::default()).then(|| Self {
            delta: Delta { leaf: leaf(key), sum, counts },
            summaries,
            usage,
        })
    }
}

/// The Merkle trees of a replica, by bucket and partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MerkleTrees(BTreeMap<BucketId, Vec<Tree>>);

/// The tree of one bucket in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    leaves: LeafSums,
    /// The sum of all leaves.
    sum: u64,
    counts: KeyCounts,
    /// Whether the records that existed before the tree have been counted. Until then the tree holds only changes.
    is_counted: bool,
}

impl Tree {
    /// Adds a record's fingerprint and counts to the tree.
    pub fn add(&mut self, key: &[u8], record: &KeyRecord) {
        self.change(Delta { leaf: leaf(key), sum: print(key, record), counts: KeyCounts::of(key, record) });
    }

    fn change(&mut self, Delta { leaf, sum, counts }: Delta) {
        self.counts = self.counts.and(counts);
        self.add_to_leaf(leaf, sum);
    }

    pub(crate) fn add_to_leaf(&mut self, leaf: u16, more: u64) {
        self.sum = self.sum.wrapping_add(more);
        self.leaves.add(leaf, more);
    }
}

/// The leaves of a tree. Every write changes one leaf, so a leaf must be found without a walk through memory.
#[derive(Clone, Debug, Eq)]
enum LeafSums {
    /// The leaves whose sum is not 0, in order. So a small bucket takes little memory.
    Few(Vec<(u16, u64)>),
    All(Box<[u64]>),
}

impl LeafSums {
    /// The most leaves that `Few` holds. With more, storing all leaves takes at most 256 bytes for each key.
    const FEW_MAX: usize = 128;

    fn add(&mut self, leaf: u16, more: u64) {
        let few = match self {
            Self::All(all) => return all[usize::from(leaf)] = all[usize::from(leaf)].wrapping_add(more),
            Self::Few(few) => few,
        };
        match few.binary_search_by_key(&leaf, |(leaf, _)| *leaf) {
            Ok(at) if few[at].1.wrapping_add(more) == 0 => _ = few.remove(at),
            Ok(at) => few[at].1 = few[at].1.wrapping_add(more),
            Err(_) if more == 0 => {}
            Err(at) => few.insert(at, (leaf, more)),
        }
        if few.len() > Self::FEW_MAX {
            let mut all = vec![0; usize::from(LEAVES)];
            few.iter().for_each(|(leaf, sum)| all[usize::from(*leaf)] = *sum);
            *self = Self::All(all.into());
        }
    }

    /// Returns the leaves whose sum is not 0, in order.
    fn used(&self) -> Vec<(u16, u64)> {
        match self {
            Self::Few(few) => few.clone(),
            Self::All(all) => (0..).zip(all.iter().copied()).filter(|(_, sum)| *sum != 0).collect(),
        }
    }

    fn sum(&self, leaves: RangeInclusive<u16>) -> u64 {
        match self {
            Self::Few(few) => {
                few.iter().filter(|(leaf, _)| leaves.contains(leaf)).map(|(_, sum)| *sum).fold(0, u64::wrapping_add)
            }
            Self::All(all) => leaves.filter_map(|leaf| all.get(usize::from(leaf)).copied()).fold(0, u64::wrapping_add),
        }
    }
}

impl Default for LeafSums {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl PartialEq for LeafSums {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Few(one), Self::Few(other)) => one == other,
            _ => (0..LEAVES).all(|leaf| self.sum(leaf..=leaf) == other.sum(leaf..=leaf)),
        }
    }
}

impl MerkleTrees {
    /// Updates a tree after a key's record has changed.
    pub fn change(&mut self, tree_id: (BucketId, PartitionId), difference: Difference) {
        self.tree(tree_id).change(difference.delta);
    }

    /// Invalidates a part's tree: the part has no hash until it is counted again.
    pub fn forget(&mut self, part: StoredPart) {
        self.tree(part).is_counted = false;
    }

    /// There is nothing in a partition any more.
    pub fn empty(&mut self, bucket: BucketId, partition: PartitionId) {
        *self.tree((bucket, partition)) = Tree { is_counted: true, ..Tree::default() };
    }

    /// The buckets that have any tree.
    pub fn buckets(&self) -> impl Iterator<Item = BucketId> {
        self.0.keys().copied()
    }

    /// Makes sure that a part has a tree, counted or not.
    pub fn touch(&mut self, part: StoredPart) {
        self.tree(part);
    }

    /// Removes all trees of a bucket.
    pub fn remove(&mut self, bucket: BucketId) {
        self.0.remove(&bucket);
    }

    /// A copy of a part's tree, counted or not.
    #[must_use]
    pub fn copy(&self, (bucket, partition): StoredPart) -> Tree {
        self.0.get(&bucket).and_then(|trees| trees.get(usize::from(partition.0))).cloned().unwrap_or_default()
    }

    /// The leaves of a counted part that are not 0.
    #[must_use]
    pub fn leaves(&self, (bucket, partition): StoredPart) -> Vec<(u16, u64)> {
        self.counted_tree(bucket, partition).map(|tree| tree.leaves.used()).unwrap_or_default()
    }

    /// Corrects a tree after a recount: when the tree was `then`, the records added up to `found`. Later changes stay.
    /// Returns whether the correction has changed what the tree shows.
    pub fn counted(&mut self, part: StoredPart, then: &Tree, found: &Tree) -> bool {
        let tree = self.tree(part);
        if tree.is_counted && (then.counts, &then.leaves) == (found.counts, &found.leaves) {
            return false;
        }
        then.leaves.used().into_iter().for_each(|(leaf, sum)| tree.add_to_leaf(leaf, sum.wrapping_neg()));
        found.leaves.used().into_iter().for_each(|(leaf, sum)| tree.add_to_leaf(leaf, sum));
        (tree.counts, tree.is_counted) = (tree.counts.less(then.counts).and(found.counts), true);
        true
    }

    /// The parts that have a hash, each with its counts.
    pub fn parts(&self) -> impl Iterator<Item = (StoredPart, KeyCounts)> {
        self.0.iter().flat_map(|(bucket, trees)| {
            let counted = (0..).zip(trees).filter(|(_, tree)| tree.is_counted);
            counted.map(|(partition, tree)| ((*bucket, PartitionId(partition)), tree.counts))
        })
    }

    /// The key counts of a partition; zero until it is counted.
    #[must_use]
    pub fn counts(&self, bucket: BucketId, partition: PartitionId) -> KeyCounts {
        self.counted_keys(bucket, partition).unwrap_or_default()
    }

    /// Returns the key counts of a bucket in a partition, if that tree is fully counted.
    #[must_use]
    pub fn counted_keys(&self, bucket: BucketId, partition: PartitionId) -> Option<KeyCounts> {
        self.counted_tree(bucket, partition).map(|tree| tree.counts)
    }

    /// How many keys were deleted and still have a record to purge, as far as they are counted.
    #[must_use]
    pub fn all_deleted(&self) -> u64 {
        self.0.values().flatten().filter(|tree| tree.is_counted).map(|tree| tree.counts.deleted).sum()
    }

    /// The number of keys with a record in all counted parts, deleted ones too.
    #[must_use]
    pub fn all_keys(&self) -> u64 {
        self.0
            .values()
            .flatten()
            .filter(|tree| tree.is_counted)
            .map(|tree| tree.counts.live + tree.counts.deleted)
            .sum()
    }

    /// A part's sum; none as long as it is not counted. `partitions` are those that the replicas have in common.
    #[must_use]
    pub fn sum(&self, part: Part, partitions: &[PartitionId]) -> Option<u64> {
        match part {
            Part::Bucket(bucket) => partitions.iter().try_fold(0, |sum: u64, partition| {
                Some(sum.wrapping_mul(31).wrapping_add(self.sum(Part::whole(bucket, *partition), &[])?))
            }),
            Part::Partition { bucket, partition, depth, index } => {
                let width = FAN_OUT.checked_pow(u32::from(DEPTH.checked_sub(depth)?))?;
                let first = index.checked_mul(width)?;
                let tree = self.counted_tree(bucket, partition)?;
                if depth == 0 && index == 0 {
                    return Some(tree.sum);
                }
                Some(tree.leaves.sum(first..=first.checked_add(width - 1)?))
            }
        }
    }

    fn tree(&mut self, (bucket, partition): (BucketId, PartitionId)) -> &mut Tree {
        let (trees, at) = (self.0.entry(bucket).or_default(), usize::from(partition.0));
        if trees.len() <= at {
            trees.resize_with(at + 1, Tree::default);
        }
        &mut trees[at]
    }

    fn counted_tree(&self, bucket: BucketId, partition: PartitionId) -> Option<&Tree> {
        self.0.get(&bucket)?.get(usize::from(partition.0)).filter(|tree| tree.is_counted)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_protocol::paxos::{Accepted, Ballot, PaxosState};
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::{Actor, Body, BootId, Context, Dot, KeyEpoch, Siblings, Version};
    use quorate_ring::{NodeId, RingEpoch};

    use super::*;

    const PLACE: (BucketId, PartitionId) = (BucketId(1), PartitionId(2));

    fn record(n: u64) -> KeyRecord {
        let dot = Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n };
        let version = Version { body: Body::Value(Bytes::from_static(b"a")), hlc: Hlc(n), op: None, is_blind: false };
        KeyRecord { eventual: Siblings::delta(Context::empty(), dot, version), ..KeyRecord::default() }
    }

    fn difference(key: &[u8], before: &KeyRecord, after: &KeyRecord) -> Difference {
        Difference::between(key, before, after, Options::default()).expect("the records differ")
    }

    fn trees(records: &[(&[u8], u64)]) -> MerkleTrees {
        let (mut trees, mut found) = (MerkleTrees::default(), Tree::default());
        records.iter().for_each(|(key, n)| found.add(key, &record(*n)));
        trees.counted(PLACE, &Tree::default(), &found);
        trees
    }

    /// A new replica once counted as bootstrapped, but lacked a write that only its undecided state had seen.
    #[test]
    fn who_has_missed_a_write_that_its_accepted_state_has_seen_differs_until_it_learns_that_this_was_chosen() {
        let ballot = Ballot { epoch: RingEpoch(1), counter: 1, node: NodeId(1), boot: BootId(1) };
        let state = PaxosState::default().absorb(&record(1).eventual, ballot);
        let chosen = Accepted { ballot, state };
        let accepts = |mut record: KeyRecord| {
            record.paxos.accepted = Some(chosen.clone().into());
            record
        };
        let (has_it, mut missed_it) = (accepts(record(1)), accepts(KeyRecord::default()));
        assert_ne!(print(b"a", &missed_it), print(b"a", &has_it));
        missed_it.paxos.learn(&chosen, &mut missed_it.eventual).expect("one state");
        assert_eq!(print(b"a", &missed_it), print(b"a", &has_it));
    }

    #[test]
    fn a_tree_that_follows_changes_is_the_one_that_counts_them_all() {
        let mut followed = trees(&[(b"a", 1), (b"b", 1)]);
        let nothing = KeyRecord::default();
        followed.change(PLACE, difference(b"a", &record(1), &record(2)));
        followed.change(PLACE, difference(b"b", &record(1), &nothing));
        followed.change(PLACE, difference(b"c", &nothing, &record(7)));
        assert_eq!(followed, trees(&[(b"c", 7), (b"a", 2)]));
    }

    #[test]
    fn a_count_corrects_a_wrong_tree_and_keeps_later_changes() {
        let mut wrong = trees(&[(b"a", 1), (b"ghost", 1)]);
        let then = wrong.copy(PLACE);
        wrong.change(PLACE, difference(b"c", &KeyRecord::default(), &record(7)));
        assert!(!wrong.counted(PLACE, &then, &then));
        assert!(wrong.counted(PLACE, &then, &trees(&[(b"a", 1)]).copy(PLACE)));
        assert_eq!(wrong, trees(&[(b"a", 1), (b"c", 7)]));
    }

    #[test]
    fn a_journal_gives_the_trees_back() {
        let keys: Vec<[u8; 2]> = (0..5_000).map(u16::to_be_bytes).collect();
        for count in [1, 100, 5_000] {
            let mut written = trees(&keys[..count].iter().map(|key| (&key[..], 1)).collect::<Vec<_>>());
            let (removal, mut bytes) = (difference(&keys[0], &record(1), &KeyRecord::default()), Vec::new());
            journal::add_change(&mut bytes, PLACE, removal.delta);
            bytes.extend(written.journal_entry(PLACE));
            journal::add_change(&mut bytes, PLACE, removal.delta);
            written.change(PLACE, removal);
            let mut read = journal::Replay::default();
            assert_eq!((read.apply(&bytes), read.changes, &read.trees), (Some(()), 2, &written));
            assert_eq!(read.apply(&bytes[..bytes.len() - 1]), None);
            written.forget(PLACE);
            read.apply(&written.journal_entry(PLACE));
            assert_eq!(read.trees.parts().count(), 0);
        }
    }

    #[test]
    fn changes_before_the_count_are_not_lost() {
        let mut counting = MerkleTrees::default();
        counting.change(PLACE, difference(b"a", &record(1), &record(2)));
        assert_eq!(counting.sum(Part::whole(PLACE.0, PLACE.1), &[]), None, "nobody may compare with it yet");
        counting.counted(PLACE, &Tree::default(), &trees(&[(b"a", 1)]).copy(PLACE));
        assert_eq!(counting, trees(&[(b"a", 2)]));
    }

    #[test]
    fn the_parts_of_a_part_add_up_to_it() {
        let keys: Vec<[u8; 1]> = (0..100).map(|n| [n]).collect();
        let records: Vec<(&[u8], u64)> = keys.iter().map(|key| (&key[..], 1)).collect();
        let trees = trees(&records);
        let mut level = vec![Part::whole(PLACE.0, PLACE.1)];
        let whole = trees.sum(level[0], &[]);
        for _ in 0..DEPTH {
            level = level.iter().flat_map(|part| part.parts(&[])).collect();
            let sum = level.iter().fold(0, |sum: u64, part| sum.wrapping_add(trees.sum(*part, &[]).expect("counted")));
            assert_eq!(Some(sum), whole);
        }
        assert_eq!(level.len(), usize::from(LEAVES));
        assert!(level[0].parts(&[]).is_empty(), "a leaf has no parts");
    }

    #[test]
    fn a_part_that_does_not_exist_has_no_sum() {
        let trees = trees(&[]);
        for (depth, index) in [(4, 0), (200, 0), (0, 17), (3, u16::MAX), (1, 4_096)] {
            let part = Part::Partition { bucket: PLACE.0, partition: PLACE.1, depth, index };
            assert!(trees.sum(part, &[]).is_none_or(|sum| sum == 0), "{part:?}");
        }
    }

    #[test]
    fn leaves_add_up_alike_while_they_are_few_and_once_they_are_many() {
        let (mut leaves, mut twin) = (LeafSums::default(), vec![0_u64; usize::from(LEAVES)]);
        for n in 0..600_u64 {
            let (at, more) = (leaf(&(n / 2).to_be_bytes()), if n % 6 == 1 { (n - 1).wrapping_neg() } else { n });
            leaves.add(at, more);
            twin[usize::from(at)] = twin[usize::from(at)].wrapping_add(more);
            assert_eq!(leaves.sum(at..=at), twin[usize::from(at)]);
            assert_eq!(leaves.sum(256..=u16::MAX), twin[256..].iter().copied().fold(0, u64::wrapping_add));
        }
        assert!(matches!(leaves, LeafSums::All(_)));
    }
}
