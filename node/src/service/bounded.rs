//! Bounded staleness: the replica answers a read at `within:T` alone, if it can prove the bound.
//!
//! The replica must be intact, and have checkpoints of a majority that are young enough for the key. The replica looks
//! at the checkpoints first, because they describe what was durable when they were made.

use std::sync::atomic::Ordering;

use quorate_protocol::api::failure::{Receipt, ReplicaReport, ReplicaStatus};
use quorate_protocol::api::staleness::{Staleness, StalenessBound};
use quorate_protocol::notes::Mark;
use quorate_protocol::quorum::read::{ReadAnswer, is_behind_session};
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{Context, Level, Tick};

use super::peer;
use crate::env::Event;
use crate::message::ReplicaCall;
use crate::replica::disk_latency::STALL;
use crate::{Env, Node};

/// Decides how a read with bounded staleness, which began at `begun`, is to be answered. Also returns the answer if the
/// local replica can give it.
pub(super) async fn read(
    node: &Node<impl Env>,
    (key, seen): (&Key, Option<&Context>),
    bound: StalenessBound,
    (begun, deadline): (Tick, Tick),
) -> (Staleness, Option<ReadAnswer>) {
    let (layout, now, me, options) = (node.layout(), node.moment_at(begun), node.me(), node.options());
    let part @ (bucket, partition) = key.stored().part();
    let Some(placed) = layout.of_part(part).filter(|it| it.is_intact(me)) else { return (Staleness::NoReplica, None) };
    let staleness = node.storage.logs.with_bucket(bucket, |logs| {
        if bound.micros() < logs.least_bound.load(Ordering::Relaxed) {
            logs.least_bound.fetch_min(bound.micros(), Ordering::Relaxed);
            node.storage.logs.poll_now.raise();
        }
        match placed.next {
            Some(_) => Staleness::Moving,
            None => logs.part(partition).staleness(key.name(), placed, (now, bound.micros()), options),
        }
    });
    let Some(staleness @ Staleness::Local { .. }) = staleness else {
        return (staleness.unwrap_or(Staleness::NoFeed), None);
    };
    let request = ReplicaRequest::QuorumRead { epoch: layout.epoch(), resolves: true, digest: None };
    // If the disk stalls, the other replicas get the rest of the time.
    let call =
        ReplicaCall { bucket, key: key.name().clone(), micros_left: STALL.min(deadline.since(begun) / 2), request };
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
    let micros = node.now().since(begun);
    let own = ReplicaReport { status: ReplicaStatus::Answered, micros, ..ReplicaReport::not_asked(me) };
    let receipt = Receipt {
        level: Level::Quorum,
        coordinator: me,
        epoch: layout.epoch(),
        needed: 1,
        replicas: placed
            .homes
            .iter()
            .map(|it| if it == me { own.clone() } else { ReplicaReport::not_asked(it) })
            .collect(),
        versions: 1,
        micros,
        hint_only: false,
        rounds: 0,
    };
    (staleness, Some(ReadAnswer { siblings, receipt }))
}
