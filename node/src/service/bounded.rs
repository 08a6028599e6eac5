//! Bounded staleness: the replica answers a read at `within:T` alone, if it can prove the bound.
//!
//! The proof uses *checkpoints*: each says that this replica holds all that one peer held at some time. The replica
//! needs checkpoints of a majority that are young enough for the key. It must also be *intact*: it has lost no data,
//! and is not being filled. The replica looks at the checkpoints first, because they describe what was durable when
//! they were made.
//!
//! A node that is no replica of the key asks the nearest replica to do the same.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_protocol::api::failure::{Receipt, ReplicaReport, ReplicaStatus};
use quorate_protocol::api::staleness::{Staleness, StalenessBound};
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::notes::Mark;
use quorate_protocol::quorum::read::{ReadAnswer, is_behind_session};
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, Context, Level, Siblings, Tick};
use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::peer;
use crate::env::Event;
use crate::message::{ReplicaCall, TaskRequest, TaskResponse};
use crate::replica::disk_latency::{STALL, preferred};
use crate::{Env, Node};

/// A read that a node passes to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundedRead {
    /// The keyspace.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The bound.
    pub bound: StalenessBound,
    /// What the client's session has seen.
    pub seen: Option<Context>,
}

/// Decides how a read with bounded staleness, which began at `begun`, is to be answered. Also returns the answer if one
/// replica can give it.
pub(super) async fn read(
    node: &Node<impl Env>,
    (key, seen): (&Key, Option<&Context>),
    bound: StalenessBound,
    (begun, deadline): (Tick, Tick),
) -> (Staleness, Option<ReadAnswer>) {
    let (layout, me) = (node.layout(), node.me());
    let Some(placed) = layout.of_part(key.stored().part()) else { return (Staleness::NoReplica, None) };
    // If the disk stalls, the other replicas get the rest of the time.
    let (replica, micros_left) = (nearest(node, key, placed).unwrap_or(me), deadline.since(begun) / 2);
    let (staleness, siblings) = if replica == me {
        at_replica(node, (key, seen), bound, (begun, STALL.min(micros_left))).await
    } else {
        let read = BoundedRead { bucket: key.stored().bucket(), key: key.name().clone(), bound, seen: seen.cloned() };
        let micros = micros_left.min(STALL + node.peers.distance(replica));
        match node.env.ask(replica, TaskRequest::ReadWithin(Box::new(read)), micros).await {
            Ok(TaskResponse::ReadWithin(staleness, siblings)) => (staleness, siblings),
            _ => (Staleness::NoReplica, None),
        }
    };
    let Some(siblings) = siblings else { return (staleness, None) };
    let micros = node.now().since(begun);
    let answered = ReplicaReport { status: ReplicaStatus::Answered, micros, ..ReplicaReport::not_asked(replica) };
    let report = |it| if it == replica { answered.clone() } else { ReplicaReport::not_asked(it) };
    let receipt = Receipt {
        level: Level::Quorum,
        coordinator: me,
        epoch: layout.epoch(),
        needed: 1,
        replicas: placed.homes.iter().map(report).collect(),
        versions: 1,
        micros,
        hint_only: false,
        rounds: 0,
    };
    (staleness, Some(ReadAnswer { siblings, receipt }))
}

/// The replica to ask, if this node is none and some replica may be able to answer alone.
fn nearest(node: &Node<impl Env>, key: &Key, placed: &Placed) -> Option<NodeId> {
    let layout = &node.placement.map().layout;
    let may_answer = placed.next.is_none() && layout.feed(key.bucket().id).is_some();
    let asks_others = !placed.is_intact(node.me()) || node.settings.worst_case_lag.is_some();
    (asks_others && may_answer).then_some(())?;
    let usable = placed.homes.iter().filter(|it| placed.is_intact(*it) && node.is_up(*it));
    preferred(node, usable, node.now()).first().copied()
}

/// Answers the read that a peer has passed on. The bound counts from now, which is stricter.
pub(super) async fn answer(node: &Node<impl Env>, read: BoundedRead) -> Result<TaskResponse, Refusal> {
    let key = node.key(read.bucket, read.key).ok_or(Refusal::UnknownBucket)?;
    let (staleness, siblings) = at_replica(node, (&key, read.seen.as_ref()), read.bound, (node.now(), STALL)).await;
    Ok(TaskResponse::ReadWithin(staleness, siblings))
}

async fn at_replica(
    node: &Node<impl Env>,
    (key, seen): (&Key, Option<&Context>),
    bound: StalenessBound,
    (begun, micros_left): (Tick, u64),
) -> (Staleness, Option<Siblings>) {
    let (layout, now, me, options) = (node.layout(), node.moment_at(begun), node.me(), node.options());
    let part @ (bucket, partition) = key.stored().part();
    let Some(placed) = layout.of_part(part).filter(|it| it.is_intact(me)) else { return (Staleness::NoReplica, None) };
    let staleness = node.storage.logs.with_bucket(bucket, |logs| {
        if bound.micros() < logs.least_bound.load(Ordering::Relaxed) {
            logs.least_bound.fetch_min(bound.micros(), Ordering::Relaxed);
            node.storage.logs.poll_now.raise();
        }
        logs.part(partition).note_bounded_read(begun);
        match placed.next {
            Some(_) => Staleness::Moving,
            None => logs.part(partition).staleness(key.name(), placed, (now, bound.micros()), options),
        }
    });
    let Some(staleness @ Staleness::Local { .. }) = staleness else {
        return (staleness.unwrap_or(Staleness::NoFeed), None);
    };
    let request = ReplicaRequest::QuorumRead { epoch: layout.epoch(), resolves: true, digest: None };
    let call = ReplicaCall { bucket, key: key.name().clone(), micros_left, request };
    let mut siblings = match peer::replica(node, &[call], false).await.pop() {
        Some(ReplicaReply::State { siblings }) => siblings,
        // The checkpoints have accounted for the states that were undecided then. An only replica has none.
        Some(ReplicaReply::Undecided { siblings }) if placed.homes.len() > 1 => siblings,
        Some(ReplicaReply::Undecided { .. }) => return (Staleness::Undecided, None),
        _ => return (Staleness::NoReplica, None),
    };
    if is_behind_session(siblings.context(), seen, options) {
        return (Staleness::Session, None);
    }
    siblings.expire(node.clock().earliest_ms(now));
    node.env.observe(Event::Mark(Mark::AnsweredAlone));
    (staleness, Some(siblings))
}
