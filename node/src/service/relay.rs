//! The relay: passes a far coordinator's requests on to the other replicas of its region, and returns their replies.
//! [`crate::coordinator::relay`] has the rules.

use std::pin::pin;

use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use quorate_protocol::limits::ANSWER_BYTES_MAX;
use quorate_protocol::replica::Refusal;

use super::peer;
use crate::message::{Relay, Relayed, TaskRequest, TaskResponse};
use crate::task::wait;
use crate::{Env, Node};

/// Serves the requests here and at the other replicas. Leaves out a replica that is far slower than the first.
pub(super) async fn serve(
    node: &Node<impl Env>,
    Relay { origin, calls, others }: Relay,
) -> Result<Vec<Relayed>, Refusal> {
    // Purging relies on this check: once a node has accepted a peer's incarnation, the node takes nothing more from the
    // incarnation before.
    if node.storage.peers.incarnation(origin.0) != Some(origin.1) {
        return Err(Refusal::NotVouched);
    }
    let (began, timing) = (node.now(), &node.settings.timing);
    let within = calls.0.iter().map(|call| call.micros_left).max().unwrap_or(0).min(timing.deadline_max);
    let pass_on = |to| {
        let request = TaskRequest::Relay(Relay { origin, calls: calls.clone(), others: Vec::new() });
        node.env.ask(to, request, within).map(|response| match response {
            Ok(TaskResponse::Relayed(mut relayed)) => relayed.pop(),
            _ => None,
        })
    };
    let own = peer::replica(node, &calls.0, false)
        .map(|replies| Some(Relayed { replica: node.me(), incarnation: node.storage.incarnation, replies }));
    if others.is_empty() {
        return Ok(Vec::from_iter(own.await));
    }
    let passed_on: FuturesUnordered<_> = others.into_iter().map(pass_on).collect();
    let mut replies = pin!(stream::select(passed_on, own.into_stream()).filter_map(std::future::ready));
    let mut relayed = Vec::from_iter(replies.next().await);
    let rest = async {
        while let Some(next) = replies.next().await {
            if relayed.iter().chain([&next]).map(Relayed::bytes).sum::<usize>() <= ANSWER_BYTES_MAX {
                relayed.push(next);
            }
        }
    };
    wait(node, rest, node.now().after(2 * node.now().since(began) + timing.hedge_after)).await;
    Ok(relayed)
}
