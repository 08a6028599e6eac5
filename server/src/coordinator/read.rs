//! A client's read, from its request to its reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::tasks::serve;
use quorate_node::{Good, Request, What};
use quorate_protocol::limits::ANSWER_BYTES_MAX;
use quorate_protocol::outcome::{Failure, Outcome, Reason};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, Context, Level, Siblings};
use quorate_rpc::kv::{Expiry, ReadReply, ReadRequest, Sibling};
use quorate_rpc::peer::ReplicaCall;

use super::{Address, Share, Target, coordinate};
use crate::memory::Room;
use crate::metrics::{Ended, Op};
use crate::node::Node;

/// Reads one key for a client.
pub(crate) async fn read(node: &Arc<Node>, request: ReadRequest) -> Result<ReadReply, Failure> {
    let begun = node.clock.tick();
    let admitted = node.admit()?;
    let ReadRequest { bucket, key, level, seen, micros_left, .. } = request;
    let address = Address { bucket, key: &key, session: seen.as_ref(), micros_left };
    let (Target { key, deadline }, seen) = address.check(node, begun)?;
    let seen = seen.unwrap_or_default();
    let had_seen = seen.clone();
    let level = level.unwrap_or(key.bucket().level);
    let asked = Request { key: key.clone(), level, deadline, what: What::Read { seen } };
    let answer = coordinate(node, asked, Share::new(admitted, Room::default())).await;
    let took = Duration::from_micros(node.clock.tick().since(begun));
    node.metrics.answered(Op::Get, level, if answer.is_ok() { Ended::Ok } else { Ended::NotApplied }, took);
    let (siblings, token, receipt) =
        match answer.map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure })? {
            Good::Read(answer) => (answer.siblings, None, answer.receipt),
            Good::State { state, receipt } => (state.siblings.clone(), Some(state.token()), receipt),
            Good::Written(_) | Good::Decided(_) => unreachable!("a read finds something"),
        };
    if siblings.bytes() > ANSWER_BYTES_MAX {
        let reason = Reason::state_too_large(siblings.bytes(), ANSWER_BYTES_MAX);
        return Err(Failure { reason, outcome: Outcome::NotApplied, replicas: receipt.replicas });
    }
    Ok(ReadReply {
        siblings: shown(node, level, &siblings),
        context: key.seal(node, siblings.context()),
        token,
        unseen: unseen(&siblings, &had_seen),
        receipt,
    })
}

/// What this node's own replica holds of a key.
pub(crate) async fn copy(node: &Node, bucket: BucketId, key: Bytes) -> Result<Vec<Sibling>, Failure> {
    let _admitted = node.admit()?;
    node.bucket(bucket)?;
    let call = ReplicaCall { bucket, key, request: ReplicaRequest::Read { strict: None }, micros_left: u64::MAX };
    let reason = match serve::replica(node, &[call], false).await.pop() {
        Some(ReplicaReply::State { siblings }) if siblings.bytes() > ANSWER_BYTES_MAX => {
            Reason::state_too_large(siblings.bytes(), ANSWER_BYTES_MAX)
        }
        Some(ReplicaReply::State { siblings }) => return Ok(shown(node, Level::One, &siblings)),
        Some(ReplicaReply::Refused(refusal)) => Reason::Refused { refusal },
        _ => unreachable!("a read is answered with a state"),
    };
    Err(Failure::refused(reason))
}

/// About how many changes of a key whoever had seen so much has missed: none if it had seen all values that there are.
fn unseen(siblings: &Siblings, had_seen: &Context) -> u64 {
    let mut values = siblings.live().filter(|(_, version)| version.value().is_some()).peekable();
    let has_seen_all = siblings.is_plain() && values.peek().is_some() && values.all(|(dot, _)| had_seen.covers(dot));
    if has_seen_all { 0 } else { siblings.context().dots().saturating_sub(had_seen.dots()) }
}

/// The values that a client is shown, oldest first.
pub(super) fn shown(node: &Node, level: Level, siblings: &Siblings) -> Vec<Sibling> {
    let (versions, now_ms) = (siblings.visible().into_iter(), node.clock.earliest_ms());
    let expiry = |at_ms: u64| Expiry { at_ms, left_ms: at_ms.saturating_sub(now_ms) };
    let shown: Vec<Sibling> = versions
        .filter_map(|(dot, version)| {
            let value = version.value()?.clone();
            let expiry = version.body.expires_ms().map(expiry);
            Some(Sibling {
                value,
                dot,
                hlc: version.hlc,
                op: version.op,
                expiry,
                media_type: version.body.media_type().cloned(),
            })
        })
        .collect();
    if shown.len() > 1 {
        node.metrics.conflict(level);
    }
    shown
}
