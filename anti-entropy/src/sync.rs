//! Taking from another replica what this one lacks.
//!
//! **Promise.** When a pull has ended, this replica holds everything that the other one held when it began, except what
//! nobody has decided yet. It takes only; the other replica pulls for itself.
//!
//! **Rules.**
//! - *Upon start*: compare the sums of all buckets that both have in common, then of the partitions of those that
//!   differ. Nothing more is sent if all are the same.
//! - *Upon a partition that differs*: compare smaller and smaller parts, down to its leaves. One partition is looked
//!   into at a time, so that a pull takes little memory however much differs.
//! - *Upon leaves that differ*: have the other replica list its keys in them, and ask for the record of each whose
//!   print differs here.
//! - *Upon a record*: take its eventual versions as any write, and the state of its chain if that replica knows that it
//!   was chosen. What is undecided is never copied: it is finished by consensus, see `quorate_node::replica::undecided`, and is
//!   taken next time.
//!
//! A part that is not counted yet, here or there, is left out.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::paxos::{Ballot, PaxosReply, PaxosRequest};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, Defect, KeyRecord, Options};
use quorate_ring::{PartitionId, RingEpoch};
use serde::{Deserialize, Serialize};

use crate::merkle::{MerkleTrees, Part, print};

/// What to ask the other replica for next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// The sums of these parts; the answer goes to [`Pull::compare`].
    Sums(Vec<Part>),
    /// The keys of these leaves of a partition, and what differs of them.
    Keys(Leaves),
    /// Nothing more.
    Nothing,
}

/// Some leaves of a partition's tree.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Leaves {
    /// The bucket.
    pub bucket: BucketId,
    /// The partition.
    pub partition: PartitionId,
    /// Which, in order.
    pub leaves: Vec<u16>,
}

/// A key as another replica has it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Listed {
    /// The key.
    pub key: Bytes,
    /// See [`crate::merkle::print`].
    pub print: u64,
    /// Whether it has accepted a state of the key's chain.
    pub has_chain: bool,
    /// Roughly how many bytes its record takes on the wire.
    pub bytes: u64,
}

/// One pull from one other replica.
#[derive(Clone, Debug)]
pub struct Pull {
    /// Which the two replicas have in common.
    partitions: Vec<(BucketId, Vec<PartitionId>)>,
    /// What is being compared.
    asked: Vec<Part>,
    /// Buckets and partitions that differ and are to be looked into.
    differing: Vec<Part>,
    /// Partitions with a skipped part or key.
    left_out: BTreeSet<(BucketId, PartitionId)>,
}

impl Pull {
    /// A pull from a replica with which this one has these partitions in common.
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

    /// The same of one partition.
    #[must_use]
    pub fn has_left_out_of(&self, bucket: BucketId, partition: PartitionId) -> bool {
        self.left_out.contains(&(bucket, partition))
    }

    /// Something in a partition differs, but could not be taken.
    pub fn leave_out(&mut self, bucket: BucketId, partition: PartitionId) {
        self.left_out.insert((bucket, partition));
    }

    /// The first question.
    pub fn start(&mut self) -> Ask {
        self.sums(self.partitions.iter().map(|(bucket, _)| Part::Bucket(*bucket)).collect())
    }

    /// The next question, after the keys of some leaves.
    pub fn go_on(&mut self) -> Ask {
        match self.differing.pop() {
            Some(part) => self.sums(self.parts(part)),
            None => Ask::Nothing,
        }
    }

    /// The next question, after an answer to the last.
    pub fn compare(&mut self, theirs: &[Option<u64>], ours: &MerkleTrees) -> Ask {
        let mut differing = Vec::new();
        let theirs = theirs.iter().copied().chain(std::iter::repeat(None));
        for (part, theirs) in std::mem::take(&mut self.asked).into_iter().zip(theirs) {
            match (theirs, ours.sum(part, self.partitions(part.bucket()))) {
                (Some(theirs), Some(ours)) if theirs == ours => {}
                (Some(_), Some(_)) => differing.push(part),
                _ => match part {
                    // Some of its partitions may be counted.
                    Part::Bucket(_) => differing.push(part),
                    Part::Partition { bucket, partition, .. } => self.leave_out(bucket, partition),
                },
            }
        }
        let (mut smaller, mut leaves) = (Vec::new(), None);
        for part in differing {
            match part {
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
    /// A key as this replica has it.
    #[must_use]
    pub fn new(key: &[u8], record: &KeyRecord) -> Self {
        let accepted = record.paxos.accepted.as_ref();
        let bytes = record.eventual.bytes().max(accepted.map_or(0, |accepted| accepted.state.bytes()));
        Self {
            key: Bytes::copy_from_slice(key),
            print: print(key, record),
            has_chain: accepted.is_some(),
            bytes: bytes as u64,
        }
    }

    /// How to ask for what the other replica has of the key. The state of a chain contains versions, so it comes first.
    #[must_use]
    pub fn request(&self, epoch: RingEpoch) -> ReplicaRequest {
        if self.has_chain {
            ReplicaRequest::Paxos { epoch, request: PaxosRequest::Read { full: true } }
        } else {
            ReplicaRequest::Read { strict: None }
        }
    }

    /// What to ask for after that, if the key still differs: the versions that its chain has not seen.
    #[must_use]
    pub fn rest(self) -> Option<Self> {
        self.has_chain.then_some(Self { has_chain: false, ..self })
    }
}

/// What to do with another replica's answer about a key.
#[derive(Debug)]
pub enum Taking {
    /// This replica takes it by this request.
    Apply(ReplicaRequest),
    /// It is undecided, and this replica has accepted as much or more.
    Nothing,
    /// It cannot be taken now, and this replica may lack it.
    LeftOut,
}

/// What a replica that has accepted a state at `ours` does with another one's answer to [`Listed::request`].
#[must_use]
pub fn taking(reply: ReplicaReply, ours: Ballot, epoch: RingEpoch, options: Options) -> Taking {
    let reply = match reply {
        ReplicaReply::State { siblings } => {
            return Taking::Apply(ReplicaRequest::Replicate { strict: None, delta: siblings });
        }
        ReplicaReply::Paxos(reply) => reply,
        ReplicaReply::Stored | ReplicaReply::Refused(_) | ReplicaReply::Undecided { .. } => return Taking::LeftOut,
    };
    let PaxosReply::View(view) = *reply else { return Taking::LeftOut };
    let is_chosen = view.accepted == view.decided || options.has(Defect::UndecidedCopied);
    let is_ignored = options.has(Defect::UndecidedNotTaken)
        || (options.has(Defect::NewUndecidedNotTaken) && view.accepted.epoch >= epoch);
    if is_chosen && !view.accepted.is_zero() && view.state.is_some() {
        let request = PaxosRequest::Learn { ballot: view.accepted, state: view.state.map(Box::new) };
        Taking::Apply(ReplicaRequest::Paxos { epoch, request })
    } else if view.accepted <= ours || is_ignored {
        Taking::Nothing
    } else {
        Taking::LeftOut
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::merkle::{KeyCounts, LEAVES, leaf};

    const BUCKET: BucketId = BucketId(1);

    /// Trees of partitions, whose keys have these prints.
    fn trees(partitions: &[PartitionId], keys: &BTreeMap<(PartitionId, u32), u64>) -> MerkleTrees {
        let mut trees = MerkleTrees::default();
        for partition in partitions {
            trees.begin(BUCKET, *partition);
            let prints = keys.iter().filter(|((of, _), _)| of == partition);
            trees.counted(
                (BUCKET, *partition),
                prints.map(|((_, key), print)| (leaf(&key.to_be_bytes()), *print)),
                KeyCounts::default(),
            );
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
        ours.begin(BUCKET, partitions[0]);
        assert_eq!(found(&ours, &theirs, &partitions).0, [(partitions[1], leaf(&1u32.to_be_bytes()))]);
        let mut pull = Pull::new(vec![(BUCKET, partitions.to_vec())]);
        pull.start();
        assert!(!pull.has_left_out());
        pull.compare(&[None], &ours);
        assert_eq!(pull.compare(&[], &ours), Ask::Nothing, "a short answer is one of which nothing is counted");
        assert!(pull.has_left_out());
    }
}
