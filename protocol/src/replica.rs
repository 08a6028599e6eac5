//! Replica: applies requests to one key's record, and gives writes their dots.
//!
//! **Promise.** [`apply`] and [`mint`] are functions of the record and the request alone. The driver loads the record,
//! calls them, persists the record if it changed, and only then lets the reply out: a reply describes durable state
//! only.
//!
//! **Rules** (who takes part: a coordinator asks, a replica answers).
//! - *Upon any request that names a ring epoch*: act only if the key's replicas are the same here as at that epoch;
//!   otherwise say which epoch it is here.
//! - *Upon any request while not on the key's preference list*: refuse; such a copy does not count.
//! - *Upon `Replicate`*: merge the delta, acknowledge. Storing the same delta again changes nothing and is acknowledged
//!   again.
//! - *Upon `Read`*: answer with the whole sibling set. Tell a strict read if that may lack a linearizable write
//!   ([`crate::quorum::undecided`]).
//! - *Upon `QuorumRead`*: the same, but answer `Same` if the sibling set has the request's digest.
//! - *Upon `Replicate` in a bucket of linearizable writes only*: refuse versions that Paxos did not make. Repairs of
//!   Paxos versions pass.
//! - *Upon a Paxos message*: see [`crate::paxos`].
//! - *Upon `Announce`*: as upon a strict `Read`, but leave out what the coordinator has ([`crate::quorum::announce`]).
//! - *Upon `Offer`*: as upon `Replicate` if the write fits the record, and otherwise as upon `Announce`.
//!
//! [`record`] defines the record, [`key`] its key in the store, and `minting` how a coordinator applies a write.
//!
//! Sources: Dynamo (SOSP'07) §4.4; basho/riak_kv issue 679 and pull requests 1094, 1643.

pub mod key;
mod minting;
pub mod record;

use std::fmt;

use quorate_ring::RingEpoch;
use serde::{Deserialize, Serialize};

pub use self::minting::{Basis, Edit, Mint, Minted, Minting, Retry, Seen, TooManySiblings, mint, needs_fresh_epoch};
use crate::ProtocolVersion;
use crate::defect::Defect;
use crate::notes::{Mark, Notes};
use crate::options::Options;
use crate::paxos;
use crate::paxos::acceptor::BallotUsedTwice;
use crate::paxos::message::{PaxosReply, PaxosRequest};
use crate::quorum::announce::{Announcement, Offer, Recalled, StoredAttempts};
use crate::replica::record::{KeyRecord, PartitionRecord, Role, WriteMode};
use crate::version::context::{Actor, Context, DOT_BYTES};
use crate::version::siblings::Siblings;

/// A request from a coordinator to a replica, about one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaRequest {
    /// Return the sibling set.
    Read {
        /// Answer only at this ring epoch; `None` at levels that are not strict.
        strict: Option<RingEpoch>,
    },
    /// Merge `delta` and make the result durable.
    Replicate {
        /// Act only at this ring epoch; `None` at levels that are not strict, and for hints.
        strict: Option<RingEpoch>,
        /// The versions to merge: one write, or a merged state during repair and hand-over.
        delta: Siblings,
    },
    /// A message for the key's Paxos acceptor.
    Paxos {
        /// Act only at this ring epoch. A `Learn` reports a chosen state, and is valid at any.
        epoch: RingEpoch,
        /// The Paxos request.
        request: PaxosRequest,
    },
    /// Note a write's dot, and return the versions that the write's coordinator lacks.
    Announce {
        /// Act only at this ring epoch.
        epoch: RingEpoch,
        /// The write.
        write: Box<Announcement>,
    },
    /// The strict `Read` on behalf of a client.
    QuorumRead {
        /// Answer only at this ring epoch.
        epoch: RingEpoch,
        /// Whether reads at this level [resolve undecided replies](crate::quorum::undecided). If so, the replica may
        /// forget that a state was chosen, even after it has shown that state.
        resolves: bool,
        /// The [digest](Siblings::digest) of what the coordinator's own replica has answered.
        digest: Option<u64>,
    },
    /// The weak `Read` on behalf of a session that has seen the key before. A
    /// [provisional](crate::membership::identity) node may refuse it.
    SessionRead {
        /// The context that the session has seen. It is empty if the session found no record of the key.
        seen: Context,
    },
    /// `Announce`, and `Replicate` in the same message if the replica accepts the write. Since cluster version 22.
    Offer {
        /// Act only at this ring epoch.
        epoch: RingEpoch,
        /// The announcement and the write.
        offer: Box<Offer>,
    },
}

impl ReplicaRequest {
    /// Whether the request is a read or write that counts toward no strict level.
    #[must_use]
    pub fn is_weak(&self) -> bool {
        matches!(self, Self::Read { strict: None } | Self::SessionRead { .. } | Self::Replicate { strict: None, .. })
    }

    /// Returns the announcement that a replica must note.
    #[must_use]
    pub fn announcement(&self) -> Option<&Announcement> {
        match self {
            Self::Announce { write, .. } => Some(write),
            Self::Offer { offer, .. } => Some(&offer.write),
            _ => None,
        }
    }

    /// Returns the request's start deadline, which the network must convert to the receiver's clock.
    pub fn begin_by_mut(&mut self) -> Option<&mut u64> {
        if let Self::Offer { offer, .. } = self { Some(&mut offer.begin_by) } else { None }
    }

    /// Whether the request changes a record.
    #[must_use]
    pub fn is_mutation(&self) -> bool {
        match self {
            Self::Read { .. } | Self::QuorumRead { .. } | Self::SessionRead { .. } | Self::Announce { .. } => false,
            Self::Replicate { .. } | Self::Offer { .. } => true,
            Self::Paxos { request, .. } => request.is_mutation(),
        }
    }

    /// Whether the request usually takes as long as a disk sync. Slow requests travel apart from the quick ones.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        match self {
            Self::Read { .. } | Self::QuorumRead { .. } | Self::SessionRead { .. } | Self::Announce { .. } => false,
            Self::Replicate { .. } | Self::Offer { .. } => true,
            Self::Paxos { request, .. } => request.proposal().is_some(),
        }
    }

    /// Returns the approximate size of the request on the wire, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Read { .. } | Self::QuorumRead { .. } => 0,
            Self::SessionRead { seen } => seen.bytes(),
            Self::Announce { write, .. } => write.context.bytes() + 3 * DOT_BYTES,
            Self::Replicate { delta, .. } => delta.bytes(),
            Self::Offer { offer, .. } => offer.write.context.bytes() + 3 * DOT_BYTES + offer.delta.bytes(),
            Self::Paxos { request, .. } => request.bytes(),
        }
    }

    /// Whether the answer to this request says what the replica holds, or that the replica holds nothing.
    fn reads_state(&self) -> bool {
        match self {
            Self::Read { .. } | Self::QuorumRead { .. } | Self::SessionRead { .. } | Self::Announce { .. } => true,
            Self::Offer { .. } => true,
            Self::Paxos { request, .. } => !matches!(request, PaxosRequest::Accept { .. } | PaxosRequest::Learn { .. }),
            Self::Replicate { .. } => false,
        }
    }

    fn strict(&self) -> Option<RingEpoch> {
        match self {
            Self::Read { strict } | Self::Replicate { strict, .. } => *strict,
            Self::SessionRead { .. } | Self::Paxos { request: PaxosRequest::Learn { .. }, .. } => None,
            Self::Paxos { epoch, .. }
            | Self::Announce { epoch, .. }
            | Self::Offer { epoch, .. }
            | Self::QuorumRead { epoch, .. } => Some(*epoch),
        }
    }
}

impl fmt::Display for ReplicaRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { .. } | Self::QuorumRead { .. } | Self::SessionRead { .. } => f.write_str("Read"),
            Self::Announce { write, .. } => write!(f, "Announce {}", write.dot),
            Self::Offer { offer, .. } => write!(f, "Offer {} {}", offer.write.dot, offer.delta.context()),
            Self::Replicate { delta, .. } => write!(f, "Replicate {}", delta.context()),
            Self::Paxos { request, .. } => write!(f, "{request}"),
        }
    }
}

/// A replica's answer to a request. Everything in the answer is durable at the replica, except the news that a Paxos
/// state was chosen.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaReply {
    /// The answer to `Read`: the sibling set.
    State {
        /// All versions that the replica holds for the key.
        siblings: Siblings,
    },
    /// The answer to `Replicate`: the delta is merged.
    Stored,
    /// The answer to `Paxos`.
    Paxos(Box<PaxosReply>),
    /// The replica refused the request, and did nothing.
    Refused(Refusal),
    /// The answer to a strict `Read` whose sibling set may lack a linearizable write.
    Undecided {
        /// All versions that the replica holds for the key, as in `State`.
        siblings: Siblings,
    },
    /// The answer to the `Announce` of a retry. The `Announce` of a first attempt gets `State`, `Undecided` or
    /// `NothingNew`.
    Recalled {
        /// The versions that the coordinator lacks.
        siblings: Siblings,
        /// Whether `siblings` may lack a linearizable write.
        is_undecided: bool,
        /// The other attempts.
        recalled: Box<Recalled>,
    },
    /// The answer to `QuorumRead`, in place of a `State` that has the request's digest.
    Same,
    /// The answer to `Announce`, in place of an empty `State`.
    NothingNew,
    /// The answer to the `Announce` of a retry, like `Recalled`.
    RecalledStored {
        /// The versions that the coordinator lacks.
        siblings: Siblings,
        /// Whether `siblings` may lack a linearizable write.
        is_undecided: bool,
        /// The other attempts.
        recalled: Box<Recalled>,
        /// The recalled attempts include every attempt that the replica has stored within this many microseconds.
        stored_micros: u64,
    },
    /// The answer to the `Announce` of a retry, like `Recalled`. Since cluster version 22.
    RecalledAll {
        /// The versions that the coordinator lacks.
        siblings: Siblings,
        /// Whether `siblings` may lack a linearizable write.
        is_undecided: bool,
        /// The other attempts.
        recalled: Box<Recalled>,
        /// The attempts that the replica has stored.
        stored: StoredAttempts,
    },
}

/// A replica's state of a key that another replica holds as deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Retired {
    /// The replica does not hold the same state.
    No,
    /// The replica holds exactly the same state, and gives out no more dots in the state's key epochs.
    Here,
    /// All replicas hold or held the same state, and give out no more dots in its key epochs: the key was purged
    /// somewhere.
    Everywhere,
    /// Like `Everywhere`, but the listed key epochs are still open: they may have more dots, which were not deleted.
    EverywhereBut(Vec<Actor>),
}

/// Why a replica did nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The request named a ring epoch at which the key had other replicas, or one that is not known here yet.
    #[error("acts at ring epoch {here}, not at the one asked for")]
    OtherEpoch {
        /// The epoch the replica acts under.
        here: RingEpoch,
    },
    /// The replica is not on the key's preference list.
    #[error("is no home replica of the key")]
    Stranger,
    /// A queue of the replica is full.
    #[error("is overloaded")]
    Overloaded,
    /// The deadline, or the time by which an eventual write must have begun, had passed when the replica came to the
    /// request.
    #[error("reached the request too late")]
    Expired,
    /// The replica's disk is full: it answers reads and refuses writes.
    #[error("has no disk space left")]
    DiskFull,
    /// The replica's store failed in another way.
    #[error("could not read or write its store")]
    StoreFailed,
    /// The request broke a limit or an invariant of the protocol.
    #[error("found the request malformed")]
    Malformed,
    /// The request or its answer does not fit into one message.
    #[error("has more siblings of this key than one message can carry")]
    TooLarge,
    /// The replica's peers do not trust its data directory.
    #[error("is quarantined: its data directory is not the one its peers know")]
    Quarantined,
    /// The replica has just started, and too few peers have answered the identity check of its data directory.
    #[error("has started and waits for its peers to accept its data directory")]
    NotVouched,
    /// The key's bucket takes linearizable writes only.
    #[error("keeps the key in a bucket of linearizable writes only")]
    LinOnly,
    /// Two states came with one ballot. Some proposer broke the rules: this is an alarm, and shows a bug in its
    /// software.
    #[error("was sent two states at one ballot: a proposer is broken")]
    BallotUsedTwice,
    /// The replica has yet to fetch its record of the key, or cannot read it. So it cannot say that it has none.
    #[error("has a damaged file where its record of the key may be, or is still being refilled")]
    Damaged,
    /// The bucket is new, and the replica has not heard of it. Or the request names a retired keyspace.
    #[error("does not know this bucket yet")]
    UnknownBucket,
}

impl ReplicaReply {
    /// The reply to a strict read.
    pub(crate) fn found(siblings: Siblings, is_undecided: bool) -> Self {
        if is_undecided { Self::Undecided { siblings } } else { Self::State { siblings } }
    }

    /// The reply to an announcement, with what the replica remembers of the other attempts.
    #[must_use]
    pub fn recalling(self, recalled: Recalled, stored: StoredAttempts, version: ProtocolVersion) -> Self {
        let is_undecided = matches!(self, Self::Undecided { .. });
        let (Self::State { siblings } | Self::Undecided { siblings }) = self else { return self };
        let recalled = Box::new(recalled);
        match stored.micros {
            _ if version.announces_all() => Self::RecalledAll { siblings, is_undecided, recalled, stored },
            Some(stored_micros) => Self::RecalledStored { siblings, is_undecided, recalled, stored_micros },
            None => Self::Recalled { siblings, is_undecided, recalled },
        }
    }

    /// Returns the approximate size of the reply on the wire, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::State { siblings } | Self::Undecided { siblings } => siblings.bytes(),
            Self::Recalled { siblings, recalled, .. }
            | Self::RecalledStored { siblings, recalled, .. }
            | Self::RecalledAll { siblings, recalled, .. } => {
                siblings.bytes() + 2 * DOT_BYTES * recalled.attempts.len()
            }
            Self::Paxos(reply) => reply.bytes(),
            Self::Stored | Self::Same | Self::NothingNew | Self::Refused(_) => 0,
        }
    }
}

impl fmt::Display for ReplicaReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State { siblings } => write!(f, "State {}", siblings.context()),
            Self::Undecided { siblings } => write!(f, "Undecided {}", siblings.context()),
            Self::Recalled { siblings, is_undecided, recalled }
            | Self::RecalledStored { siblings, is_undecided, recalled, .. }
            | Self::RecalledAll { siblings, is_undecided, recalled, .. } => {
                write!(f, "{}", Self::found(siblings.clone(), *is_undecided))?;
                recalled.attempts.iter().try_for_each(|(dot, _)| write!(f, ", recalls {dot}"))
            }
            Self::NothingNew => f.write_str("State {}"),
            Self::Same => f.write_str("State (same)"),
            Self::Stored => f.write_str("Stored"),
            Self::Paxos(reply) => write!(f, "{reply}"),
            Self::Refused(refusal) => write!(f, "{refusal}"),
        }
    }
}

/// Applies one request to one key's record. The record is changed only if the reply is `Stored`, `Promised`, `Accepted`
/// or `Learned`.
pub fn apply(
    record: &mut KeyRecord,
    partition: &PartitionRecord,
    request: &ReplicaRequest,
    options: Options,
    notes: &mut Notes,
) -> ReplicaReply {
    if let Err(refusal) = guard(partition, request, options, notes) {
        return ReplicaReply::Refused(refusal);
    }
    match request {
        ReplicaRequest::Read { strict: Some(_) } | ReplicaRequest::QuorumRead { .. }
            if record.may_hide_write(options) =>
        {
            ReplicaReply::Undecided { siblings: record.eventual.clone() }
        }
        ReplicaRequest::QuorumRead { digest: digest @ Some(_), .. } if record.eventual.digest() == *digest => {
            ReplicaReply::Same
        }
        ReplicaRequest::Read { .. } | ReplicaRequest::QuorumRead { .. } | ReplicaRequest::SessionRead { .. } => {
            ReplicaReply::State { siblings: record.eventual.clone() }
        }
        ReplicaRequest::Offer { offer, .. } if offer.fits(record, options) => {
            replicate(record, partition, &offer.delta, options, notes)
        }
        ReplicaRequest::Offer { offer, .. } => announced(record, &offer.write, options),
        ReplicaRequest::Announce { write, .. } => announced(record, write, options),
        ReplicaRequest::Replicate { delta, .. } => replicate(record, partition, delta, options, notes),
        ReplicaRequest::Paxos { request, .. } => {
            match paxos::replica::apply(record, partition.past, request, options, notes) {
                Ok(reply) => ReplicaReply::Paxos(Box::new(reply)),
                Err(BallotUsedTwice { .. }) => ReplicaReply::Refused(Refusal::BallotUsedTwice),
            }
        }
    }
}

/// Answers an announcement with what its coordinator lacks.
fn announced(record: &KeyRecord, write: &Announcement, options: Options) -> ReplicaReply {
    let is_undecided = record.may_hide_write(options) && !options.has(Defect::WriteMissesChosen);
    match write.lacking(&record.eventual) {
        None if !is_undecided && !write.is_retry => ReplicaReply::NothingNew,
        lacking => ReplicaReply::found(lacking.unwrap_or_default(), is_undecided),
    }
}

fn replicate(
    record: &mut KeyRecord,
    partition: &PartitionRecord,
    delta: &Siblings,
    options: Options,
    notes: &mut Notes,
) -> ReplicaReply {
    if !delta.is_well_formed() {
        return ReplicaReply::Refused(Refusal::Malformed);
    }
    if partition.write_mode == WriteMode::LinOnly && !delta.is_written_by_paxos() {
        return ReplicaReply::Refused(Refusal::LinOnly);
    }
    if !store(record, delta, options) {
        notes.sometimes(Mark::RedundantReplicate);
    }
    ReplicaReply::Stored
}

/// Merges a delta in; returns true when that changed anything.
fn store(record: &mut KeyRecord, delta: &Siblings, options: Options) -> bool {
    let keeps_tombstones = !options.has(Defect::TombstoneDroppedEarly);
    if !keeps_tombstones && !delta.has_value() {
        return false;
    }
    let must_merge =
        (!record.eventual.is_empty() || record.eventual.known().is_ahead()) && !options.has(Defect::RepairOverwrites);
    if must_merge {
        record.eventual.merge(delta)
    } else {
        std::mem::replace(&mut record.eventual, delta.clone()) != *delta
    }
}

fn guard(
    partition: &PartitionRecord,
    request: &ReplicaRequest,
    options: Options,
    notes: &mut Notes,
) -> Result<(), Refusal> {
    let since = if options.has(Defect::OldEpochServed) { RingEpoch(0) } else { partition.since };
    if request.strict().is_some_and(|epoch| !(since..=partition.epoch).contains(&epoch)) {
        notes.sometimes(Mark::EpochRefused);
        return Err(Refusal::OtherEpoch { here: partition.epoch });
    }
    match partition.role {
        Role::Home => Ok(()),
        Role::Refilling if request.reads_state() && !options.has(Defect::RefillingAnswers) => Err(Refusal::Damaged),
        Role::Refilling => Ok(()),
        Role::Leaving if request.is_weak() && request.reads_state() => Ok(()),
        Role::Leaving | Role::Stranger => Err(Refusal::Stranger),
    }
}

#[cfg(test)]
mod tests;
