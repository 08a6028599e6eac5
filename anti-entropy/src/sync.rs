//! Anti-entropy sync: a replica pulls from a peer what it lacks.
//!
//! **Promise.** When a pull ends, this replica holds all that the peer held when it began, except undecided Paxos
//! states. A pull goes one way: the peer runs its own.
//!
//! **Rules.**
//! - *Upon start*: compare the sums of all buckets that both have in common, then of the partitions of those that
//!   differ. Nothing more is sent if all are the same.
//! - *Upon a partition that differs*: descend its Merkle tree to the leaves. Handle one partition at a time, so that a
//!   pull needs little memory however much differs.
//! - *Upon leaves that differ*: ask the peer to list its keys in them. Fetch each record whose fingerprint differs.
//! - *Upon a record*: merge its eventual versions like any write. Learn its Paxos state if the peer knows that it was
//!   chosen. Never copy an undecided state: Paxos finishes it (`quorate_node::replica::undecided`), and the next pull
//!   gets it.
//!
//! A pull skips a *part* (one bucket in one partition) for which either replica has not built its Merkle tree yet.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::paxos::{Ballot, PaxosReply, PaxosRequest};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, Defect, KeyRecord, Options};
use quorate_ring::{PartitionId, RingEpoch};
use serde::{Deserialize, Serialize};

use crate::merkle::{MerkleTrees, Part, print};

/// The next request of a pull to the other replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Asks the peer for the sums of these parts; the answer goes to [`Pull::compare`].
    Sums(Vec<Part>),
    /// The keys of these leaves of a partition, and the records of those keys that differ.
    Keys(Leaves),
    /// Nothing is left to ask for.
    Nothing,
}

/// Some leaves of a partition's tree.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Leaves {
    /// The bucket.
    pub bucket: BucketId,
    /// The partition.
    pub partition: PartitionId,
    /// The indexes of the leaves, in order.
    pub leaves: Vec<u16>,
}

/// A summary of a key's record, as another replica lists it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Listed {
    /// The key.
    pub key: Bytes,
    /// The fingerprint of the key's record: see [`crate::merkle::print`].
    pub print: u64,
    /// Whether that replica has accepted a Paxos state of the key.
    pub has_paxos_state: bool,
    /// Roughly how many bytes the key's record takes on the wire.
    pub bytes: u64,
}

/// The state of one pull from one other replica.
#[derive(Clone, Debug)]
pub struct Pull {
    /// The partitions that the two replicas have in common.
    partitions: Vec<(BucketId, Vec<PartitionId>)>,
    /// The parts whose sums the last request asked for.
    asked: Vec<Part>,
    /// Buckets and partitions that differ, and that the pull has yet to descend.
    differing: Vec<Part>,
    /// Partitions with a skipped part or key.
    left_out: BTreeSet<(BucketId, PartitionId)>,
}

impl Pull {
    /// Creates a pull from a peer that shares these partitions with this replica.
    #[must_use]
    pub fn new(partitions: Vec<(BucketId, Vec<PartitionId>)>) -> Self {
        Self { partitions, asked: Vec::new(), differing: Vec::new(), left_out: BTreeSet::new() }
    }

    fn partitions(&self, bucket: BucketId) -> &[PartitionId] {
        self.partitions.iter().find(|(known, _)| *known == bucket).map_or(&[], |(_, partitions)| partitions)
    }

    /// Whether something was left out: a part that is not counted yet, or a key that is undecided.
    #[must_use]
    pub fn has_left_out(&self) -> bool {
        !self.left_out.is_empty()
    }

    /// Whether the pull has left out some keys of one partition.
    #[must_use]
    pub fn has_left_out_of(&self, bucket: BucketId, partition: PartitionId) -> bool {
        self.left_out.contains(&(bucket, partition))
    }

    /// Notes that the pull has skipped a difference in a partition.
    pub fn leave_out(&mut self, bucket: BucketId, partition: PartitionId) {
        self.left_out.insert((bucket, partition));
    }

    /// The first peer request.
    pub fn start(&mut self) -> Ask {
        self.sums(self.partitions.iter().map(|(bucket, _)| Part::Bucket(*bucket)).collect())
    }

    /// The next peer request, after the keys of some leaves.
    pub fn go_on(&mut self) -> Ask {
        match self.differing.pop() {
            Some(part) => self.sums(self.parts(part)),
            None => Ask::Nothing,
        }
    }

    /// Compares the peer's sums with this replica's. Returns the next peer request.
    pub fn compare(&mut self, theirs: &[Option<u64>], ours: &MerkleTrees) -> Ask {
        let mut differing = Vec::new();
        let theirs = theirs.iter().copied().chain(std::iter::repeat(None));
        for (part, theirs) in std::mem::take(&mut self.asked).into_iter().zip(theirs) {
            match (theirs, ours.sum(part, self.partitions(part.bucket()))) {
                (Some(theirs), Some(ours)) if theirs == ours => {}
                (Some(_), Some(_)) => differing.push(part),
                _ => match part {
                    // Some of the bucket's partitions may be counted.
                    Part::Bucket(_) => differing.push(part),
                    Part::Partition { bucket, partition, .. } => self.leave_out(bucket, partition),
                },
            }
        }
        let (mut smaller, mut leaves) = (Vec::new(), None);
        for part in differing {
            match part {
                Part::Partition { bucket, partition, depth: 0, .. } if self.has_left_out_of(bucket, partition) => {}
                Part::Bucket(_) | Part::Partition { depth: 0, .. } => self.differing.push(part),
                Part::Partition { bucket, partition, index, .. } => {
                    let parts = part.parts(&[]);
                    if parts.is_empty() {
                        let found = leaves.get_or_insert(Leaves { bucket, partition, leaves: Vec::new() });
                        found.leaves.push(index);
                    }
                    smaller.extend(parts);
                }
            }
        }
        match leaves {
            Some(leaves) => Ask::Keys(leaves),
            None if smaller.is_empty() => self.go_on(),
            None => self.sums(smaller),
        }
    }

    fn parts(&self, part: Part) -> Vec<Part> {
        let Part::Bucket(bucket) = part else { return part.parts(&[]) };
        part.parts(self.partitions(bucket))
    }

    fn sums(&mut self, parts: Vec<Part>) -> Ask {
        self.asked.clone_from(&parts);
        Ask::Sums(parts)
    }
}

impl Listed {
    /// Summarises this replica's record of a key, for a listing.
    #[must_use]
    pub fn new(key: &[u8], record: &KeyRecord) -> Self {
        let (has_paxos_state, bytes) = (record.paxos.accepted.is_some(), Self::bytes_of(record));
        Self { key: Bytes::copy_from_slice(key), print: print(key, record), has_paxos_state, bytes }
    }

    /// About how many bytes a record has.
    #[must_use]
    pub fn bytes_of(record: &KeyRecord) -> u64 {
        record.eventual.bytes().max(record.paxos.accepted.as_ref().map_or(0, |it| it.state.bytes())) as u64
    }

    /// The request that fetches the key from the peer. A Paxos state contains versions, so it comes first.
    #[must_use]
    pub fn request(&self, epoch: RingEpoch) -> ReplicaRequest {
        if self.has_paxos_state {
            ReplicaRequest::Paxos { epoch, request: PaxosRequest::Read { full: true } }
        } else {
            ReplicaRequest::Read { strict: None }
        }
    }

    /// Returns what to fetch next if the key still differs: the versions that the key's Paxos state has not seen.
    #[must_use]
    pub fn rest(self) -> Option<Self> {
        self.has_paxos_state.then_some(Self { has_paxos_state: false, ..self })
    }
}

/// The action that a replica takes upon another replica's answer about a key.
#[derive(Debug)]
pub enum Taking {
    /// This replica applies this request to its own record.
    Apply(ReplicaRequest),
    /// The other replica's state is undecided, and this replica has accepted as much or more.
    Nothing,
    /// This replica may lack the other replica's data, but cannot copy it now.
    LeftOut,
    /// This replica cannot copy the other replica's data now, because the data is a newer Paxos state that is
    /// undecided.
    Undecided,
}

/// Decides what a replica that has accepted a state at `ours` does with another replica's answer to
/// [`Listed::request`].
#[must_use]
pub fn taking(reply: ReplicaReply, ours: Ballot, epoch: RingEpoch, options: Options) -> Taking {
    let reply = match reply {
        ReplicaReply::State { siblings } => {
            return Taking::Apply(ReplicaRequest::Replicate { strict: None, delta: siblings });
        }
        ReplicaReply::Paxos(reply) => reply,
        ReplicaReply::Stored
        | ReplicaReply::Refused(_)
        | ReplicaReply::Undecided { .. }
        | ReplicaReply::Same
        | ReplicaReply::NothingNew
        | ReplicaReply::Recalled { .. }
        | ReplicaReply::RecalledStored { .. }
        | ReplicaReply::RecalledAll { .. } => return Taking::LeftOut,
    };
    let PaxosReply::View(view) = *reply else { return Taking::LeftOut };
    let is_chosen = is_chosen(view.accepted, view.decided, options);
    let is_ignored = options.has(Defect::UndecidedNotTaken)
        || (options.has(Defect::NewUndecidedNotTaken) && view.accepted.epoch >= epoch);
    if is_chosen && !view.accepted.is_zero() && view.state.is_some() {
        let request = PaxosRequest::Learn { ballot: view.accepted, state: view.state.map(Box::new) };
        Taking::Apply(ReplicaRequest::Paxos { epoch, request })
    } else if view.accepted <= ours || is_ignored {
        Taking::Nothing
    } else {
        Taking::Undecided
    }
}

/// Whether a replica that has accepted a state knows that it was chosen, so that others may copy it.
#[must_use]
pub fn is_chosen(accepted: Ballot, decided: Ballot, options: Options) -> bool {
    accepted == decided || options.has(Defect::UndecidedCopied)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::merkle::{LEAVES, Tree, leaf};

    const BUCKET: BucketId = BucketId(1);

    /// Trees of partitions, whose keys have these fingerprints.
    fn trees(partitions: &[PartitionId], keys: &BTreeMap<(PartitionId, u32), u64>) -> MerkleTrees {
        let mut trees = MerkleTrees::default();
        for partition in partitions {
            let (mut found, prints) = (Tree::default(), keys.iter().filter(|((of, _), _)| of == partition));
            prints.for_each(|((_, key), print)| found.add_to_leaf(leaf(&key.to_be_bytes()), *print));
            trees.counted((BUCKET, *partition), &Tree::default(), &found);
        }
        trees
    }

    /// Lets one replica pull from another: the leaves it finds, and how many sums were sent.
    fn found(ours: &MerkleTrees, theirs: &MerkleTrees, partitions: &[PartitionId]) -> (Vec<(PartitionId, u16)>, usize) {
        let mut pull = Pull::new(vec![(BUCKET, partitions.to_vec())]);
        let (mut found, mut sent, mut ask) = (Vec::new(), 0, pull.start());
        loop {
            ask = match ask {
                Ask::Sums(parts) => {
                    sent += parts.len();
                    let answer: Vec<_> = parts.iter().map(|part| theirs.sum(*part, partitions)).collect();
                    pull.compare(&answer, ours)
                }
                Ask::Keys(Leaves { partition, leaves, .. }) => {
                    found.extend(leaves.into_iter().map(|leaf| (partition, leaf)));
                    pull.go_on()
                }
                Ask::Nothing => return (found, sent),
            };
        }
    }

    #[test]
    fn what_is_sent_grows_with_the_difference_and_not_with_the_data() {
        let partitions: Vec<_> = (0..64).map(PartitionId).collect();
        let all = |count: u32| {
            (0..count).map(|key| ((partitions[key as usize % 64], key), u64::from(key) + 1)).collect::<BTreeMap<_, _>>()
        };
        let theirs = all(20_000);
        assert_eq!(found(&trees(&partitions, &theirs), &trees(&partitions, &theirs), &partitions), (Vec::new(), 1));
        let mut ours = theirs.clone();
        ours.remove(&(PartitionId(7), 64 * 5 + 7));
        let (leaves, sent) = found(&trees(&partitions, &ours), &trees(&partitions, &theirs), &partitions);
        assert_eq!(leaves, [(PartitionId(7), leaf(&(64u32 * 5 + 7).to_be_bytes()))]);
        assert_eq!(sent, 1 + 64 + 3 * 16);
        let (leaves, _) = found(&trees(&partitions, &BTreeMap::new()), &trees(&partitions, &theirs), &partitions);
        let mut expected: Vec<_> = theirs.keys().map(|(of, key)| (*of, leaf(&key.to_be_bytes()))).collect();
        expected.sort_unstable();
        expected.dedup();
        let mut leaves = leaves;
        leaves.sort_unstable();
        assert_eq!(leaves, expected);
        assert!(leaves.iter().all(|(_, leaf)| *leaf < LEAVES));
    }

    #[test]
    fn a_partition_that_is_not_counted_is_left_out_and_keeps_no_other_from_being_compared() {
        let partitions = [PartitionId(1), PartitionId(2)];
        let theirs = trees(&partitions, &BTreeMap::from([((partitions[0], 1), 1), ((partitions[1], 1), 1)]));
        let mut ours = trees(&partitions, &BTreeMap::new());
        ours.forget((BUCKET, partitions[0]));
        assert_eq!(found(&ours, &theirs, &partitions).0, [(partitions[1], leaf(&1u32.to_be_bytes()))]);
        let mut pull = Pull::new(vec![(BUCKET, partitions.to_vec())]);
        pull.start();
        assert!(!pull.has_left_out());
        pull.compare(&[None], &ours);
        assert_eq!(pull.compare(&[], &ours), Ask::Nothing, "a short answer is one of which nothing is counted");
        assert!(pull.has_left_out());
    }
}
