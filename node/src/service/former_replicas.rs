//! Former replicas: the levels that count on more than a majority also need the nodes from which a key has just moved.
//!
//! Rebalancing needs only majorities. So a former replica may be cut off, and may still serve weak levels by its old
//! layout.
//!
//! **Promise.** A read and a write that name more replicas together than the key has meet across a move too. For
//! example, a read at `one` sees a write at `all`, and a read at `all` sees a write at `one`.
//!
//! **Rules**, while a former replica has not handed its copy over.
//! - *Upon such a write*: acknowledge it only when each former replica has the layout. That replica reads no more.
//! - *Upon such a read*: first bring the copy of each former replica to a majority of the present ones. Begin again if
//!   the key moves meanwhile.

use futures::future::{join_all, try_join_all};
use quorate_protocol::api::failure::{Failure, Outcome, Reason, ReplicaReport, ReplicaStatus};
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Access, Defect, Level, ScopedLevel, Tick};
use quorate_ring::NodeId;

use super::{peer, scan};
use crate::admission::in_flight::Permit;
use crate::coordinator::request::{Request, Response};
use crate::message::{Calls, ReplicaCall, TaskRequest, TaskResponse};
use crate::{Env, Node, coordinator};

/// Whether a level is the partner of one that takes less than a majority. Of two replicas, `quorum` takes all.
#[inline]
pub(super) fn count_for(key: &Key, level: ScopedLevel, access: Access) -> bool {
    let replicas = key.bucket().replicas;
    match level.base() {
        Level::All | Level::Counts { .. } => {
            level.base().needed(access, replicas).is_ok_and(|it| it > replicas.div_ceil(2))
        }
        Level::Quorum => replicas == 2 && !level.scope().is_regional(),
        Level::Any | Level::One | Level::Linearizable => false,
    }
}

/// Where a key lives, without the former replicas that were declared lost.
fn placed(node: &Node<impl Env>, key: &Key) -> Result<Placed, Failure> {
    let layout = node.layout();
    let mut placed = layout.of_part(key.stored().part()).ok_or(Refusal::UnknownBucket)?.clone();
    placed.leaving.retain(|former| !layout.is_given_up(*former));
    Ok(placed)
}

/// The failure of a request for which one former replica is missing.
fn failure(placed: &Placed, former: NodeId, status: ReplicaStatus) -> Failure {
    let answered = u8::try_from(placed.homes.len()).unwrap_or(u8::MAX);
    let reason = match status {
        ReplicaStatus::Down => Reason::Unreachable { needed: answered.saturating_add(1), alive: answered },
        _ => Reason::Unavailable { needed: answered.saturating_add(1), answered },
    };
    Failure { replicas: vec![ReplicaReport { status, ..ReplicaReport::not_asked(former) }], ..reason.into() }
}

/// Whether a write waits for the former replicas.
fn are_told(node: &Node<impl Env>) -> bool {
    !node.options().has(Defect::FormerReplicaNotTold)
}

/// Refuses a write that could not be acknowledged, because a former replica is down.
pub(super) fn check_reachable(node: &Node<impl Env>, key: &Key) -> Result<(), Failure> {
    let placed = placed(node, key)?;
    match placed.leaving.iter().find(|former| !node.is_up(**former)) {
        Some(down) if are_told(node) => Err(failure(&placed, *down, ReplicaStatus::Down)),
        _ => Ok(()),
    }
}

/// Ends a write that the present replicas have stored.
pub(super) async fn tell(node: &Node<impl Env>, key: &Key, deadline: Tick) -> Result<(), Failure> {
    // A cleared bucket has no readers.
    let Some(placed) = &placed(node, key).ok().filter(|_| are_told(node)) else {
        return Ok(());
    };
    let tell = |former| async move {
        match node.env.ask(former, TaskRequest::Ping, deadline.since(node.now())).await {
            Ok(TaskResponse::Done) => Ok(()),
            other => Err(Failure { outcome: Outcome::Unknown, ..failure(placed, former, scan::status_of(other)) }),
        }
    };
    try_join_all(placed.leaving.iter().copied().filter(|former| *former != node.me()).map(tell)).await.map(drop)
}

/// Runs a read that also finds what only a former replica holds.
pub(super) async fn read(
    node: &Node<impl Env>,
    request: Request<Key>,
    mut permit: Permit,
) -> Result<Response, Failure> {
    loop {
        let before = placed(node, &request.key)?;
        for former in before.leaving.iter().filter(|_| !node.options().has(Defect::FormerReplicaNotRead)) {
            hand_over(node, &request, &before, *former).await?;
        }
        let response = coordinator::run(node, request.clone(), std::mem::take(&mut permit)).await?;
        if placed(node, &request.key)?.since == before.since {
            return Ok(response);
        }
    }
}

/// Brings a former replica's copy of one key to a majority.
async fn hand_over(node: &Node<impl Env>, read: &Request<Key>, placed: &Placed, former: NodeId) -> Result<(), Failure> {
    let delta = match ask(node, former, read, ReplicaRequest::Read { strict: None }).await {
        Ok(ReplicaReply::State { siblings }) if !siblings.is_empty() => siblings,
        // A node that refuses as `Stranger` has handed all its keys over meanwhile.
        Ok(_) | Err(ReplicaStatus::Refused(Refusal::Stranger)) => return Ok(()),
        Err(status) => return Err(failure(placed, former, status)),
    };
    let (homes, store) = (&placed.homes, ReplicaRequest::Replicate { strict: None, delta });
    let stored = join_all(homes.iter().map(|replica| ask(node, replica, read, store.clone()))).await;
    let stored = Vec::from_iter(homes.iter().zip(stored).filter_map(|(replica, reply)| reply.ok().map(|_| replica)));
    let majority = Needed::majority(homes);
    if majority.is_met(homes, |replica| stored.contains(&replica)) {
        return Ok(());
    }
    Err(Reason::Unavailable { needed: majority.count(), answered: u8::try_from(stored.len()).unwrap_or(u8::MAX) }
        .into())
}

async fn ask(
    node: &Node<impl Env>,
    replica: NodeId,
    Request { key, deadline, .. }: &Request<Key>,
    request: ReplicaRequest,
) -> Result<ReplicaReply, ReplicaStatus> {
    let micros_left = deadline.since(node.now());
    let calls = vec![ReplicaCall { bucket: key.stored().bucket(), key: key.name().clone(), micros_left, request }];
    let mut replies = if replica == node.me() {
        peer::replica(node, &calls, true).await
    } else if node.is_up(replica) {
        match node.env.ask(replica, TaskRequest::Replica(Calls(calls)), micros_left).await {
            Ok(TaskResponse::Replica(replies)) => replies,
            other => return Err(scan::status_of(other)),
        }
    } else {
        return Err(ReplicaStatus::Down);
    };
    match replies.pop().unwrap_or(ReplicaReply::Refused(Refusal::Malformed)) {
        ReplicaReply::Refused(refusal) => Err(ReplicaStatus::Refused(refusal)),
        reply => Ok(reply),
    }
}
