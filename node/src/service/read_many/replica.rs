//! The replica's side of a [linearizable read of many keys](super): the replica sends the Paxos states of keys, and
//! confirms that states from another replica are the newest.

use bytes::Bytes;
use quorate_protocol::bounded::at_most;
use quorate_protocol::paxos::claim::Claim;
use quorate_protocol::paxos::message::View;
use quorate_protocol::paxos::{PaxosReply, PaxosRequest};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, KeyRecord};
use quorate_ring::RingEpoch;
use serde::{Deserialize, Serialize};

use crate::message::{CALLS_MAX, ReplicaCall, TaskResponse};
use crate::service::peer;
use crate::{Env, Node};

/// The most bytes of the states that a replica sends to a peer. The peer reads the other keys alone.
pub(in crate::service) const STATES_BYTES_MAX: usize = 1 << 20;

/// What all questions of one read have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The keys' keyspace.
    pub keyspace: BucketId,
    /// Answer for a key only if it had the same replicas at this ring epoch.
    pub epoch: RingEpoch,
    /// Microseconds until the answer is of no use.
    pub micros_left: u64,
}

/// What a reader asks a replica. The answer has one entry for each key, in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// The views of these keys, with their states. The answer may end early.
    States(#[serde(deserialize_with = "at_most::<_, _, CALLS_MAX>")] Vec<Bytes>),
    /// Whether the replica [shares](Claim::is_shared_by) these claims.
    Share(#[serde(deserialize_with = "at_most::<_, _, CALLS_MAX>")] Vec<Claim>),
    /// Whether the replica [confirms](Claim::holds_at) these claims.
    Confirm(#[serde(deserialize_with = "at_most::<_, _, CALLS_MAX>")] Vec<Claim>),
    /// The same, of claims that were made from the states of this very replica.
    ConfirmAtSource(#[serde(deserialize_with = "at_most::<_, _, CALLS_MAX>")] Vec<Claim>),
}

/// Answers a question, with states of at most `bytes_max` bytes.
pub(in crate::service) async fn answer(
    node: &Node<impl Env>,
    terms: Terms,
    question: &Question,
    bytes_max: usize,
) -> TaskResponse {
    let claims = match question {
        Question::States(names) => {
            let (replies, mut bytes) = (read(node, terms, names.iter(), true).await, 0);
            let fits = |reply: &ReplicaReply| {
                bytes += reply.bytes();
                bytes <= bytes_max
            };
            return TaskResponse::Replica(replies.into_iter().take_while(fits).collect());
        }
        Question::Share(claims) | Question::Confirm(claims) | Question::ConfirmAtSource(claims) => claims,
    };
    let replies = read(node, terms, claims.iter().map(|claim| &claim.key), false).await;
    let holds = |(claim, view): (&Claim, Option<View>)| match question {
        Question::Share(_) => {
            view.and_then(|_| record(node, terms, &claim.key)).is_some_and(|it| claim.is_shared_by(&it))
        }
        _ => view.is_some_and(|view| claim.holds_at(&view, matches!(question, Question::ConfirmAtSource(_)))),
    };
    TaskResponse::Confirmed(claims.iter().zip(replies.into_iter().map(view_in)).map(holds).collect())
}

/// The record of a key whose view this replica has just given. That has checked its role, and loaded the record.
pub(super) fn record(node: &Node<impl Env>, terms: Terms, name: &Bytes) -> Option<KeyRecord> {
    let key = node.locate(terms.keyspace, name);
    node.with_record(&key, |records, store| records.for_majority(store, &key)).ok()
}

async fn read(
    node: &Node<impl Env>,
    terms: Terms,
    names: impl Iterator<Item = &Bytes>,
    full: bool,
) -> Vec<ReplicaReply> {
    let Terms { keyspace: bucket, epoch, micros_left } = terms;
    let request = ReplicaRequest::Paxos { epoch, request: PaxosRequest::Read { full } };
    let call = |key: &Bytes| ReplicaCall { bucket, key: key.clone(), micros_left, request: request.clone() };
    peer::replica(node, &Vec::from_iter(names.map(call)), false).await
}

/// A key has no view if the replica has refused it, or was too slow.
pub(super) fn view_in(reply: ReplicaReply) -> Option<View> {
    let ReplicaReply::Paxos(reply) = reply else { return None };
    if let PaxosReply::View(view) = *reply { Some(view) } else { None }
}
