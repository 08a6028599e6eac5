//! What became of an operation whose client does not know.
//!
//! **Promise.** Asking changes nothing about the operation. Settling it makes *not applied* true for good, unless it
//! was applied. Of an eventual write that no version bears nobody can say more: it may have been replaced, or may
//! arrive yet.

use std::sync::Arc;

use quorate_node::{Request, What};
use quorate_protocol::chain::once::{Recorded, Verdict};
use quorate_protocol::chain::operation::Decision;
use quorate_protocol::chain::{ChainState, Change};
use quorate_protocol::outcome::{Failure, Outcome, Reason};
use quorate_protocol::{Attempt, OpId};
use quorate_rpc::kv::{NotAppliedWhy, OutcomeReply, OutcomeRequest, UnknownWhy};

use super::change::{decide, failed};
use super::{Address, Target, own};
use crate::node::{Admitted, Node};

const APPLIED_BENEATH: OutcomeReply = OutcomeReply::Applied { token: None, result: None };

/// Says what became of an operation, and settles it if it is told to.
pub(crate) async fn outcome(node: &Arc<Node>, request: OutcomeRequest) -> Result<OutcomeReply, Failure> {
    let begun = node.clock.tick();
    let admitted = node.admit()?;
    let OutcomeRequest { bucket, key, micros_left, .. } = &request;
    let address = Address { bucket: *bucket, key, session: None, micros_left: *micros_left };
    let (target, _) = address.check(node, begun)?;
    let state = own(node, Request::look(target.key.clone(), target.deadline)).await?.into_state();
    let found = look(&state, &request.op, node);
    match found {
        OutcomeReply::Unknown(_) if request.op.is_eventual() => Ok(OutcomeReply::Unknown(UnknownWhy::Eventual)),
        OutcomeReply::Unknown(_) if request.settle => settle(node, &target, request.op, admitted).await,
        OutcomeReply::Applied { .. } | OutcomeReply::NotApplied(_) | OutcomeReply::Unknown(_) => Ok(found),
    }
}

/// What a chosen state says about an operation. An eventual write is known by the version that bears its name, while
/// that lives.
fn look(state: &ChainState, op: &OpId, node: &Node) -> OutcomeReply {
    match state.once.look(op) {
        Verdict::Known(recorded) => recorded_as(recorded),
        _ if state.siblings.dot_of(op).is_some() => APPLIED_BENEATH,
        // Whoever took it for not applied might ask for it again.
        Verdict::New if node.confirmed.read().covers(op) => OutcomeReply::Unknown(UnknownWhy::Superseded),
        Verdict::New => OutcomeReply::Unknown(UnknownWhy::NotContained),
        Verdict::Superseded => OutcomeReply::Unknown(UnknownWhy::Superseded),
        Verdict::TooOld => OutcomeReply::Unknown(UnknownWhy::Forgotten),
    }
}

fn recorded_as(recorded: Recorded) -> OutcomeReply {
    match recorded {
        Recorded::Applied { token, result } => OutcomeReply::Applied { token: Some(token), result },
        Recorded::CasFailed { .. } => OutcomeReply::NotApplied(NotAppliedWhy::Conflict),
        Recorded::Inapplicable(why) => OutcomeReply::NotApplied(NotAppliedWhy::Inapplicable(why)),
        Recorded::Settled => OutcomeReply::NotApplied(NotAppliedWhy::Settled),
    }
}

async fn settle(node: &Arc<Node>, target: &Target, op: OpId, admitted: Admitted) -> Result<OutcomeReply, Failure> {
    // Settling can fail without harm to anybody, and be asked for again.
    let done = decide(node, target, What::Change { op, attempt: Attempt(1), change: Change::Settle }, admitted)
        .await
        .map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure })?;
    let not_settled = |reason| Err(failed(reason, Outcome::NotApplied, &done));
    Ok(match &done.decision {
        Decision::Applied { token, result } => OutcomeReply::Applied { token: Some(*token), result: result.clone() },
        Decision::Conflict { .. } => OutcomeReply::NotApplied(NotAppliedWhy::Conflict),
        Decision::Inapplicable { why, .. } => OutcomeReply::NotApplied(NotAppliedWhy::Inapplicable(*why)),
        // An eventual write that came in with the very round that was to forbid it.
        _ if done.state.siblings.dot_of(&op).is_some() => APPLIED_BENEATH,
        Decision::Settled => OutcomeReply::NotApplied(NotAppliedWhy::Settled),
        Decision::Superseded => OutcomeReply::Unknown(UnknownWhy::Superseded),
        Decision::TooOld { .. } => OutcomeReply::Unknown(UnknownWhy::Forgotten),
        Decision::TooNew => return not_settled(Reason::OpIdTooNew),
        Decision::Crowded => return not_settled(Reason::Overloaded),
    })
}
