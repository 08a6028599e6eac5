//! A client's question what became of an operation. [`quorate_node::outcome`] knows the answer.

use std::sync::Arc;

use quorate_node::{Extras, Request, What};
use quorate_protocol::Attempt;
use quorate_protocol::chain::Change;
use quorate_protocol::outcome::{Failure, Outcome};
use quorate_rpc::kv::{OutcomeReply, OutcomeRequest};

use super::change::{decide, failed};
use super::{Address, own};
use crate::node::Node;

/// Says what became of an operation, and settles it if it is told to.
pub(crate) async fn outcome(node: &Arc<Node>, request: OutcomeRequest) -> Result<OutcomeReply, Failure> {
    let begun = node.clock.tick();
    let admitted = node.admit()?;
    let OutcomeRequest { bucket, key, micros_left, op, settle, .. } = request;
    let (target, _) = Address { bucket, key: &key, session: None, micros_left }.check(node, begun)?;
    let state = own(node, Request::look(target.key.clone(), target.deadline)).await?.into_state();
    let found = OutcomeReply::found(&state, &op, &node.confirmed.read());
    if !settle || !found.can_be_settled() {
        return Ok(found);
    }
    let what = What::Change { op, attempt: Attempt(1), change: Change::Settle };
    let done = decide(node, &target, what, Extras::default(), admitted).await;
    let done = done.map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure })?;
    OutcomeReply::settled(&done, &op).map_err(|reason| failed(reason, Outcome::NotApplied, &done))
}
