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
//! - *Upon `Replicate` in a bucket of linearizable writes only*: refuse versions that Paxos did not make. Repairs of
//!   Paxos versions pass.
//! - *Upon a Paxos message*: see [`crate::paxos`].
//! - *Upon a mint* (the coordinator's own record): give the write a dot that was never given out before, and merge its
//!   delta. Refuse before that if the key would have more live versions than its bucket allows, or more bytes than a
//!   message carries, or the write a context that is too long. A merge is never refused: what several coordinators have
//!   taken at the same time may together have more bytes than can be read, until a write replaces it.
//!
//! **Dots are never given out twice.** `n` counts up within the record's key epoch. A fresh key epoch begins if the
//! record has none, or one below `epoch_floor`. That is the first key epoch after an unclean stop: the stopped process
//! may have sent a dot that was not yet durable. `n` is never derived from the context (riak_kv#679).
//!
//! [`record`] defines the record, and [`key`] its key in the store.
//!
//! Sources: Dynamo (SOSP'07) §4.4; basho/riak_kv issue 679 and pull requests 1094, 1643.

pub mod key;
pub mod record;

use std::fmt;

use bytes::Bytes;
use quorate_ring::{NodeId, RingEpoch};
use serde::{Deserialize, Serialize};

use crate::api::collection::Command;
use crate::defect::Defect;
use crate::ids::{KeyEpoch, OpId};
use crate::limits::CONTEXT_LEN_MAX;
use crate::machine::MintRefusal;
use crate::membership::protocol_version::ProtocolVersion;
use crate::notes::{Mark, Notes};
use crate::options::Options;
use crate::pages::Pager;
use crate::paxos;
use crate::paxos::acceptor::BallotUsedTwice;
use crate::paxos::message::{PaxosReply, PaxosRequest};
use crate::replica::record::{KeyRecord, OwnDots, PartitionRecord, Role, WriteMode};
use crate::version::context::{Actor, Context, Dot};
use crate::version::hlc::Hlc;
use crate::version::siblings::{Body, Known, Siblings, Writer};

/// What a coordinator asks of a replica, about one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaRequest {
    /// Return the sibling set.
    Read {
        /// Answer only at this ring epoch; `None` at levels that are not strict.
        strict: Option<RingEpoch>,
    },
    /// Merge `delta` and make it durable.
    Replicate {
        /// Act only at this ring epoch; `None` at levels that are not strict, and for hints.
        strict: Option<RingEpoch>,
        /// One write, or a merged state during repair and hand-over.
        delta: Siblings,
    },
    /// A message for the key's Paxos acceptor.
    Paxos {
        /// Act only at this ring epoch. A `Learn` reports a chosen state, and is valid at any.
        epoch: RingEpoch,
        /// What to do.
        request: PaxosRequest,
    },
}

impl ReplicaRequest {
    /// True for requests that change a record.
    #[must_use]
    pub fn is_mutation(&self) -> bool {
        match self {
            Self::Read { .. } => false,
            Self::Replicate { .. } => true,
            Self::Paxos { request, .. } => request.is_mutation(),
        }
    }

    /// True for requests that mostly take as long as a sync: they travel apart from the quick ones.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        match self {
            Self::Read { .. } => false,
            Self::Replicate { .. } => true,
            Self::Paxos { request, .. } => matches!(request, PaxosRequest::Accept { .. }),
        }
    }

    /// Roughly how many bytes it takes on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Read { .. } => 0,
            Self::Replicate { delta, .. } => delta.bytes(),
            Self::Paxos { request, .. } => request.bytes(),
        }
    }

    /// Whether an answer says what the replica holds, or that it holds nothing.
    fn reads_state(&self) -> bool {
        match self {
            Self::Read { .. } => true,
            Self::Paxos { request, .. } => matches!(request, PaxosRequest::Read { .. } | PaxosRequest::Prepare { .. }),
            Self::Replicate { .. } => false,
        }
    }

    fn strict(&self) -> Option<RingEpoch> {
        match self {
            Self::Read { strict } | Self::Replicate { strict, .. } => *strict,
            Self::Paxos { request: PaxosRequest::Learn { .. }, .. } => None,
            Self::Paxos { epoch, .. } => Some(*epoch),
        }
    }
}

impl fmt::Display for ReplicaRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { .. } => f.write_str("Read"),
            Self::Replicate { delta, .. } => write!(f, "Replicate {}", delta.context()),
            Self::Paxos { request, .. } => write!(f, "{request}"),
        }
    }
}

/// What a replica answers. Everything it says is durable there.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaReply {
    /// To `Read`: the sibling set.
    State {
        /// All that the replica holds for the key.
        siblings: Siblings,
    },
    /// To `Replicate`: the delta is merged.
    Stored,
    /// To `Paxos`.
    Paxos(Box<PaxosReply>),
    /// Nothing was done.
    Refused(Refusal),
    /// To a strict `Read`, from cluster version 19 on: the sibling set, which may lack a linearizable write.
    Undecided {
        /// As in `State`.
        siblings: Siblings,
    },
}

/// What a replica knows of a key that another one holds as deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Retired {
    /// It does not hold the same.
    No,
    /// It holds exactly the same, and gives out no more dots in these key epochs.
    Here,
    /// So do all replicas, or did: the key was purged somewhere.
    Everywhere,
    /// The same, but these key epochs are still open: they may have more dots, which were not deleted.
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
    /// The replica cannot read its record of the key, and so cannot say that it has none.
    #[error("has a damaged file where its record of the key may be")]
    Damaged,
    /// The bucket is new, and the replica has not heard of it. Or the request names a retired keyspace.
    #[error("does not know this bucket yet")]
    UnknownBucket,
}

impl ReplicaReply {
    /// Roughly how many bytes it takes on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::State { siblings } | Self::Undecided { siblings } => siblings.bytes(),
            Self::Paxos(reply) => reply.bytes(),
            Self::Stored | Self::Refused(_) => 0,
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
        ReplicaRequest::Read { strict: Some(_) }
            if partition.version >= ProtocolVersion::V19 && record.may_hide_write(options) =>
        {
            ReplicaReply::Undecided { siblings: record.eventual.clone() }
        }
        ReplicaRequest::Read { .. } => ReplicaReply::State { siblings: record.eventual.clone() },
        ReplicaRequest::Replicate { delta, .. } => {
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
        ReplicaRequest::Paxos { request, .. } => {
            match paxos::replica::apply(record, partition.past, request, options, notes) {
                Ok(reply) => ReplicaReply::Paxos(Box::new(reply)),
                Err(BallotUsedTwice { .. }) => ReplicaReply::Refused(Refusal::BallotUsedTwice),
            }
        }
    }
}

/// Merges a delta in; returns true when that changed anything.
fn store(record: &mut KeyRecord, delta: &Siblings, options: Options) -> bool {
    let keeps_tombstones = !options.has(Defect::TombstoneDroppedEarly);
    if !keeps_tombstones && !delta.has_value() {
        return false;
    }
    let must_merge = *record.eventual.known() != Known::default() && !options.has(Defect::RepairOverwrites);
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
        Role::Leaving if matches!(request, ReplicaRequest::Read { strict: None }) => Ok(()),
        Role::Leaving | Role::Stranger => Err(Refusal::Stranger),
    }
}

/// What a write has seen, and so what it replaces.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Seen {
    /// What the client read.
    Context(Context),
    /// No context given: whatever the coordinating replica has seen.
    Blind,
    /// Nothing, on purpose: every other version stays as a sibling.
    Nothing,
    /// A context that may have the dot of a removal from a collection, without the dots that were removed. A replica
    /// must not take the one without the others. So the coordinator must have seen it all, and sends its whole state.
    Partial(Context),
}

impl Seen {
    /// Whether the context that the client of such a write gets is [partial](Seen::Partial).
    pub(crate) fn leaves_partial(&self, delta: &Siblings, context: &Context) -> bool {
        let lacks_replaced = || context.dots() + (delta.concurrent_with(context) as u64) < delta.context().dots();
        match self {
            Self::Partial(_) => true,
            Self::Blind => delta.known().is_ahead() || lacks_replaced(),
            Self::Context(_) | Self::Nothing => false,
        }
    }
}

/// A write that still lacks its dot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Mint {
    /// What it replaces.
    pub seen: Seen,
    /// What it puts.
    pub body: Body,
    /// The client's operation.
    pub op: Option<OpId>,
    /// The coordinator's clock.
    pub hlc: Hlc,
    /// Most live versions the key may have afterwards.
    pub siblings_max: usize,
    /// The key may hold counts that merge.
    pub may_count: bool,
    /// What it does instead of putting `body`.
    pub edit: Option<Box<Edit>>,
}

/// A change of a collection or a counter that still lacks its dot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Edit {
    /// The change.
    pub command: Command,
    /// An earlier attempt may have been applied. The time of the write is that of the first.
    pub is_retry: bool,
    /// What has expired by this time is removed first, in milliseconds since 1970.
    pub now_ms: u64,
    /// What the read before the write found on the replicas. It is merged first.
    pub found: Siblings,
}

/// A write that has its dot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Minted {
    /// The new version's name.
    pub dot: Dot,
    /// The write as every replica merges it.
    pub delta: Siblings,
    /// The context for its client: what it had seen, and itself.
    pub context: Context,
    /// Live versions, this one included, that the coordinator holds afterwards.
    pub live: usize,
    /// The result of its command.
    pub result: Option<Bytes>,
    /// The size of the key's collection afterwards.
    pub collection_bytes: usize,
}

/// A write was refused before it got a dot: the key would have had more live versions than its bucket allows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TooManySiblings {
    /// Most live versions the bucket allows.
    pub siblings_max: usize,
    /// What a write must have seen to replace all that is there.
    pub context: Context,
    /// See [`Seen::Partial`].
    pub is_partial: bool,
}

/// True when [`mint`] will need a fresh key epoch for this record.
#[must_use]
pub fn needs_fresh_epoch(record: &KeyRecord, epoch_floor: KeyEpoch, options: Options) -> bool {
    match record.own {
        None => true,
        Some(own) => own.epoch < epoch_floor && !options.has(Defect::DotReusedAfterCrash),
    }
}

/// Gives a write its dot and merges it into the coordinator's record.
///
/// `fresh` must be a key epoch that this node has never used for anything, and is consumed when [`needs_fresh_epoch`]
/// holds.
///
/// # Errors
/// It is beyond a limit, or does not apply to what is there. The record is unchanged and no dot given out.
///
/// # Panics
/// If a fresh epoch is needed and none is given.
pub fn mint(
    record: &mut KeyRecord,
    node: NodeId,
    fresh: Option<KeyEpoch>,
    mint: &Mint,
    options: Options,
    notes: &mut Notes,
    pager: &Pager<'_>,
) -> Result<Minted, MintRefusal> {
    let changes_epoch = !options.has(Defect::DotFromContext);
    let own = next_own(record.own, fresh.map(|epoch| if changes_epoch { epoch } else { KeyEpoch(0) }));
    let dot = Dot { actor: Actor::Node { node, epoch: own.epoch }, n: own.n };
    let writer = Writer { options, ..Writer::new(dot, mint.hlc, mint.op) };
    if let Some(edit) = &mint.edit {
        return mint_edit(record, own, edit, Writer { is_retry: edit.is_retry, ..writer }, pager);
    }
    let spares_siblings = !options.has(Defect::BlindPutCoversUnseen);
    let is_partial = matches!(mint.seen, Seen::Partial(_));
    let seen = match &mint.seen {
        Seen::Context(context) | Seen::Partial(context) => {
            // A replica must have a count to record how much of it a write removes.
            let must_have_seen = if is_partial { !options.has(Defect::PartialContextUnseen) } else { mint.may_count };
            if must_have_seen && !record.eventual.context().includes(context) {
                return Err(MintRefusal::Behind);
            }
            context.clone()
        }
        Seen::Nothing if spares_siblings => Context::empty(),
        Seen::Blind | Seen::Nothing => record.eventual.context().clone(),
    };
    assert!(options.defect.is_some() || !seen.covers(dot), "a new dot is in no context yet");
    // Expired versions do not count as siblings.
    let mut beside = record.eventual.clone();
    beside.expire(mint.hlc.ms());
    let beside = beside.concurrent_with(&seen);
    if beside + 1 > mint.siblings_max {
        notes.sometimes(Mark::SiblingLimitReached);
        let (context, is_partial) = (record.eventual.context().clone(), record.eventual.known().is_ahead());
        return Err(MintRefusal::TooManySiblings(TooManySiblings {
            siblings_max: mint.siblings_max,
            context,
            is_partial,
        }));
    }
    let covers_fields = !record.eventual.is_plain() && !options.has(Defect::DeleteDropsAhead);
    let replaced = record.eventual.for_replacing(pager);
    let delta = match mint.seen {
        Seen::Blind if covers_fields => replaced.replaced(&mint.body, writer),
        _ => replaced.replacing(seen, &mint.body, writer).map_err(MintRefusal::Inapplicable)?,
    };
    if delta.context().len() > CONTEXT_LEN_MAX {
        return Err(MintRefusal::ContextTooLong);
    }

    let mut merged = record.eventual.clone().merged(&delta);
    if is_partial {
        merged.join_layers(pager);
        merged.carry_new(pager);
    }
    let bytes = merged.bytes();
    // A write that does not enlarge the key is allowed even above the limit.
    if bytes > options.state_bytes_max && bytes > record.eventual.bytes() {
        notes.sometimes(Mark::StateTooLarge);
        return Err(MintRefusal::TooLarge { bytes });
    }
    if beside > 0 {
        notes.sometimes(Mark::SiblingCreated);
    }
    record.own = Some(own);
    record.eventual = merged;
    let covered = if options.has(Defect::WriteContextCoversUnseen) { &record.eventual } else { &delta };
    let (context, live) = (covered.context().clone(), record.eventual.live_count());
    let delta = if is_partial { record.eventual.clone() } else { delta };
    Ok(Minted { dot, context, live, delta, result: None, collection_bytes: record.eventual.collection_bytes() })
}

fn mint_edit(
    record: &mut KeyRecord,
    own: OwnDots,
    edit: &Edit,
    writer: Writer,
    pager: &Pager<'_>,
) -> Result<Minted, MintRefusal> {
    let mut before = record.eventual.clone().merged(&edit.found);
    before.join_layers(pager);
    let edited = before.edited(std::slice::from_ref(&edit.command), writer, edit.now_ms, pager);
    let edited = edited.map_err(MintRefusal::Inapplicable)?;
    let (dot, delta, bytes) = (writer.dot, edited.delta(writer), edited.after.bytes());
    let bytes_max = writer.options.state_bytes_max;
    if bytes > bytes_max && bytes > before.bytes() {
        return Err(MintRefusal::TooLarge { bytes });
    }
    // Each field of a delta has a context. With long ones the whole key is shorter.
    let mut delta = if delta.bytes() > bytes_max { edited.after.clone() } else { delta };
    delta.carry_new(pager);
    (record.own, record.eventual) = (Some(own), edited.after);
    let (context, live) = (Context::empty().with(dot), record.eventual.live_count());
    Ok(Minted {
        dot,
        delta,
        context,
        live,
        result: Some(edited.result),
        collection_bytes: record.eventual.collection_bytes(),
    })
}

fn next_own(own: Option<OwnDots>, fresh: Option<KeyEpoch>) -> OwnDots {
    match (fresh, own) {
        (Some(epoch), _) => OwnDots { epoch, n: 1 },
        (None, Some(own)) => OwnDots { n: own.n + 1, ..own },
        (None, None) => panic!("a record without own dots is given a fresh key epoch"),
    }
}

#[cfg(test)]
mod tests;
