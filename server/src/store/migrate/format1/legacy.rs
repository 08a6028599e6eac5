//! The frozen stored forms of format 1, and their conversions to format 16.
//!
//! ```text
//! record:  | 1 | own dots, eventual view                              |   a key without a chain
//!          | 2 | own dots, chain, eventual view or that it is missing |   any other
//! hint:    | bucket, key, delta, ring epoch, when it was kept, whether it is the only copy |
//! ```
//!
//! The fields are in postcard. Only the types whose bytes differ in format 16 are repeated here. Whoever changes one of
//! the others fails the tests with the bytes of format 1, and freezes it here first.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::paxos::dedup::DedupTable;
use quorate_protocol::replica::record::OwnDots;
use quorate_protocol::version::siblings::{Known, NotWellFormed};
use quorate_protocol::{BucketId, Context, Dot, KeyRecord, Version, paxos};
use quorate_ring::{NodeId, RingEpoch};
use serde::Deserialize;

use crate::store::{IdentityError, Nonce};

/// The format byte of records without a Paxos register.
const EVENTUAL: u8 = 1;
/// The format byte of records with a Paxos register.
const CHAINED: u8 = 2;

/// The prefix of the keys of remembered peers in the table `meta`.
pub(super) const PEER_PREFIX: &[u8] = b"peer";

/// The identity file of format 1: the directory's cluster and node, and the settings that could never change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) cluster: String,
    pub(super) node: NodeId,
    pub(super) nonce: Nonce,
    pub(super) partitions: u16,
    pub(super) replicas: u16,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityText {
    format: u32,
    cluster: String,
    node: u64,
    nonce: String,
    partitions: u16,
    replicas: u16,
    crc32c: u32,
}

impl Identity {
    pub(super) fn parse(text: &[u8]) -> Result<Self, IdentityError> {
        let IdentityText { format, cluster, node, nonce, partitions, replicas, crc32c } =
            serde_json::from_slice(text).map_err(|source| IdentityError::Malformed { source })?;
        // A nonce that is not a number fails the checksum.
        let nonce = Nonce(u128::from_str_radix(&nonce, 16).unwrap_or_default());
        let summed = format!("{format}/{cluster}/{node}/{nonce}/{partitions}/{replicas}");
        if crc32c::crc32c(summed.as_bytes()) != crc32c {
            return Err(IdentityError::BadChecksum);
        }
        Ok(Self { cluster, node: NodeId(node), nonce, partitions, replicas })
    }
}

/// Decodes a record of format 1. Returns `None` if the bytes are not a record.
pub(super) fn record(bytes: &[u8]) -> Option<KeyRecord> {
    match bytes.split_first()? {
        (&EVENTUAL, body) => {
            let (own, Siblings(eventual)): (Option<OwnDots>, _) = whole(body)?;
            Some(KeyRecord { own, eventual, paxos: paxos::PaxosRecord::default() })
        }
        (&CHAINED, body) => {
            let (own, chain, eventual): (Option<OwnDots>, PaxosRecord, Option<Siblings>) = whole(body)?;
            let accepted = || chain.accepted.as_ref().map(|accepted| accepted.state.siblings.clone());
            let Siblings(eventual) = eventual.or_else(accepted)?;
            Some(KeyRecord { own, eventual, paxos: chain.into() })
        }
        _ => None,
    }
}

/// Decodes a hint of format 1. Returns `None` if the bytes are not a hint.
pub(super) fn hint(bytes: &[u8]) -> Option<quorate_anti_entropy::Hint> {
    whole::<Hint>(bytes).map(Into::into)
}

fn whole<'b, T: Deserialize<'b>>(bytes: &'b [u8]) -> Option<T> {
    postcard::take_from_bytes(bytes).ok().and_then(|(fields, rest)| rest.is_empty().then_some(fields))
}

/// A sibling set of format 1. That format had no collections or counts, and so no CRDT fields.
#[derive(Clone, Deserialize)]
#[serde(try_from = "Versions")]
struct Siblings(quorate_protocol::Siblings);

#[derive(Deserialize)]
struct Versions {
    context: Context,
    live: Vec<(Dot, Version)>,
}

impl TryFrom<Versions> for Siblings {
    type Error = NotWellFormed;

    fn try_from(Versions { context, live }: Versions) -> Result<Self, NotWellFormed> {
        // Only decoding makes a set of a context alone: no versions follow, and no places.
        let bare = postcard::to_vec(&(Known::from(context), 0_u8, 0_u8)).expect("a context can be written");
        let bare: quorate_protocol::Siblings = postcard::from_bytes(&bare).expect("a set may have nothing live");
        bare.with_versions(live).map(Self).ok_or(NotWellFormed)
    }
}

#[derive(Deserialize)]
struct PaxosRecord {
    promised: Ballot,
    accepted: Option<Accepted>,
    decided: Ballot,
}

impl From<PaxosRecord> for paxos::PaxosRecord {
    fn from(PaxosRecord { promised, accepted, decided }: PaxosRecord) -> Self {
        Self { promised, accepted: accepted.map(|accepted| Arc::new(accepted.into())), decided }
    }
}

#[derive(Deserialize)]
struct Accepted {
    ballot: Ballot,
    state: PaxosState,
}

impl From<Accepted> for paxos::Accepted {
    fn from(Accepted { ballot, state }: Accepted) -> Self {
        Self { ballot, state: state.into() }
    }
}

/// The Paxos state of format 1, which had no fencing token of a lock, and no votes on transactions.
#[derive(Deserialize)]
struct PaxosState {
    inc: Ballot,
    seq: u64,
    siblings: Siblings,
    once: DedupTable,
}

impl From<PaxosState> for paxos::PaxosState {
    fn from(PaxosState { inc, seq, siblings: Siblings(siblings), once }: PaxosState) -> Self {
        Self { inc, seq, siblings, once, ..Self::default() }
    }
}

#[derive(Deserialize)]
struct Hint {
    bucket: BucketId,
    key: Bytes,
    delta: Siblings,
    epoch: RingEpoch,
    kept_ms: u64,
    only_copy: bool,
}

impl From<Hint> for quorate_anti_entropy::Hint {
    fn from(Hint { bucket, key, delta: Siblings(delta), epoch, kept_ms, only_copy }: Hint) -> Self {
        Self { bucket, key, delta, epoch, kept_ms, only_copy }
    }
}
