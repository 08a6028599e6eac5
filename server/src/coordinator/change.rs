//! A client's linearizable change of one key, from its request to its reply.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::{Extras, Good, Request, What};
use quorate_protocol::Level;
use quorate_protocol::chain::Token;
use quorate_protocol::chain::operation::{Decision, Done};
use quorate_protocol::outcome::{Failure, Outcome, Reason};
use quorate_rpc::kv::{ChangeReply, ChangeRequest, Changed};

use super::{Address, Share, Target, admit, coordinate, seal};
use crate::metrics::{Ended, Op};
use crate::node::{Admitted, Node};

/// Changes one key for a client.
pub(crate) async fn change(node: &Arc<Node>, request: ChangeRequest) -> Result<ChangeReply, Failure> {
    let begun = node.clock.tick();
    node.hear_confirmed(request.op.client, request.confirmed);
    let ChangeRequest { op, attempt, change, ttl_ms, fence, bucket, key, session, micros_left, .. } = request;
    let refused = |failure: Failure| failure.of(attempt);
    let admitted = node.admit().map_err(refused)?;
    let address = Address { bucket, key: &key, session: session.as_ref(), micros_left };
    let (target, session) = address.check(node, begun).map_err(refused)?;
    let kind = Op::of(&change);
    let what = What::of_client(&key, op, attempt, change).map_err(|reason| refused(Failure::refused(reason)))?;
    let decided = decide(node, &target, what, Extras { ttl_ms, fence }, admitted).await;
    let decided = decided.and_then(|done| Ok((changed(&done)?, done)));
    let ended = match &decided {
        Ok(((Changed::Applied { .. }, _), _)) => Ended::Ok,
        Ok(((Changed::Conflict { .. }, _), _)) => Ended::Conflict,
        Err(failure) => node.metrics.write_failed(failure),
    };
    node.metrics.answered(kind, Level::Linearizable, ended, Duration::from_micros(node.clock.tick().since(begun)));
    let ((changed, token), done) = decided?;
    let (context, session) = seal(node, &target.key, &done.context, session);
    Ok(ChangeReply { changed, token, context, session, receipt: done.receipt })
}

/// Has a change decided.
pub(super) async fn decide(
    node: &Arc<Node>,
    target: &Target,
    what: What,
    extras: Extras,
    admitted: Admitted,
) -> Result<Done, Failure> {
    let (level, attempt) = (Level::Linearizable, what.attempt());
    let (what, room) = admit(node, target, level, what, extras).map_err(|failure| failure.of(attempt))?;
    let Target { key, deadline } = target.clone();
    match coordinate(node, Request { key, level, deadline, what }, Share::new(admitted, room)).await? {
        Good::Decided(done) => Ok(*done),
        _ => unreachable!("a change is decided"),
    }
}

/// What became of a change, and at which version; or why nothing can be said to have become of it.
pub(super) fn changed(done: &Done) -> Result<(Changed, Token), Failure> {
    match &done.decision {
        Decision::Applied { token, result } => Ok((Changed::Applied { result: result.clone() }, *token)),
        Decision::Conflict { token, current, recorded } => {
            Ok((Changed::Conflict { current: current.clone(), recorded: *recorded }, *token))
        }
        _ => Err(done.failure().expect("it was not applied, and met no conflict")),
    }
}

pub(super) fn failed(reason: Reason, outcome: Outcome, done: &Done) -> Failure {
    Failure { reason, outcome, replicas: done.receipt.replicas.clone() }
}
