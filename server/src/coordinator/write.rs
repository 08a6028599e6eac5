//! A client's put, delete or command, from its request to its reply.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::coordinator::{NoAnswer, unanswered};
use quorate_node::{Good, Request, What};
use quorate_protocol::outcome::{Failure, Outcome, Reason};
use quorate_protocol::replica::Seen;
use quorate_protocol::{Body, Context, Tick};
use quorate_ring::NodeId;
use quorate_rpc::kv::{Changed, Edit, WriteContext, WriteReply, WriteRequest};

use super::change::{changed, failed};
use super::{Address, Coordinated, Key, Share, Target, admit, coordinate, open, seal};
use crate::memory::Room;
use crate::metrics::{Ended, Op};
use crate::node::Node;
use crate::peers::{context as call_context, no_answer};

type Answer = Result<WriteReply, Failure>;

/// Writes one key for a client.
pub(crate) async fn write(node: &Arc<Node>, request: WriteRequest) -> Answer {
    serve(node, &request, false).await
}

/// Writes one key for a client of another node, which is no home replica of it.
pub(crate) async fn forwarded(node: &Arc<Node>, request: WriteRequest) -> Answer {
    serve(node, &request, true).await
}

async fn serve(node: &Arc<Node>, request: &WriteRequest, was_forwarded: bool) -> Answer {
    let begun = node.clock.tick();
    node.hear_confirmed(request.op.client, request.confirmed);
    let refused = |failure: Failure| failure.of(request.attempt);
    let admitted = node.admit().map_err(refused)?;
    let (key, level, deadline, session, told) = {
        let (asked, session, room) = check(node, request, begun).map_err(refused)?;
        (
            asked.key.clone(),
            asked.level,
            asked.deadline,
            session,
            coordinate(node, asked, Share::new(admitted, room), was_forwarded),
        )
    };
    let result = match told.await {
        Coordinated::Answer(answer) => answer.and_then(|good| reply(node, &key, good, session)),
        Coordinated::Forward(home, needed, _share) => {
            let (sent, retry) = (node.clock.tick(), request.attempt.is_retry());
            match Box::pin(forward(node, home, request.clone(), deadline)).await {
                // The home replica has counted it.
                Ok(answer) => return answer,
                Err(no_answer) => {
                    let (homes, took) =
                        (node.placement.place(key.bucket(), key.key()).homes, node.clock.tick().since(sent));
                    Err(unanswered(no_answer, retry, (home, needed), &homes, took, node.options))
                }
            }
        }
    };
    let op = match (&request.edit, &request.body) {
        (Some(_), _) => Op::Modify,
        (None, Body::Tombstone) => Op::Delete,
        (None, _) => Op::Put,
    };
    let ended = result.as_ref().map_or_else(|failure| node.metrics.write_failed(failure), |_| Ended::Ok);
    node.metrics.answered(op, level, ended, Duration::from_micros(node.clock.tick().since(begun)));
    result
}

/// What is asked, what the session has seen, and memory for the value.
fn check(node: &Node, request: &WriteRequest, begun: Tick) -> Result<(Request<Key>, Option<Context>, Room), Failure> {
    let WriteRequest { bucket, key, op, attempt, micros_left, .. } = request;
    let address = Address { bucket: *bucket, key, session: request.session.as_ref(), micros_left: *micros_left };
    let (target, session) = address.check(node, begun)?;
    let seen = match &request.context {
        WriteContext::Seen(sealed) => Seen::Context(open(node, &target.key, sealed)?),
        WriteContext::Blind => Seen::Blind,
        WriteContext::Concurrent => Seen::Nothing,
    };
    let begin_by = request.begin_by.map(Tick);
    let what = match request.edit.as_deref().cloned() {
        Some(Edit { command, age_ms }) => What::Edit { op: *op, attempt: *attempt, begin_by, command, age_ms },
        None => What::Write { op: *op, attempt: *attempt, begin_by, seen, body: request.body.clone() },
    };
    let what = what.expiring(request.ttl_ms, || node.clock.latest_ms()).map_err(Failure::refused)?;
    let level = request.level.unwrap_or(target.key.bucket().level);
    let (what, room) = admit(node, &target, level, what)?;
    let what = what.fenced(request.fence).map_err(Failure::refused)?;
    let Target { key, deadline } = target;
    Ok((Request { key, level, deadline, what }, session, room))
}

fn reply(node: &Node, key: &Key, good: Good, session: Option<Context>) -> Result<WriteReply, Failure> {
    match good {
        Good::Written(written) => {
            let (context, session) = seal(node, key, &written.context, session);
            Ok(WriteReply {
                dot: Some(written.dot),
                context,
                session,
                result: written.result,
                token: None,
                receipt: written.receipt,
            })
        }
        Good::Decided(done) => match changed(&done)? {
            (Changed::Applied { result }, token) => {
                node.metrics.collection_left(done.state.siblings.collection_bytes());
                let (context, session) = seal(node, key, &done.context, session);
                Ok(WriteReply { dot: None, context, session, result, token: Some(token), receipt: done.receipt })
            }
            // Its name was used before, for a compare-and-set.
            (Changed::Conflict { .. }, _) => Err(failed(Reason::Superseded, Outcome::NotApplied, &done)),
        },
        Good::Read(_) | Good::State { .. } => unreachable!("a write finds nothing"),
    }
}

/// Hands a write to a home replica.
async fn forward(node: &Node, home: NodeId, mut request: WriteRequest, deadline: Tick) -> Result<Answer, NoAnswer> {
    let connection = node.peers.peer(home).and_then(|peer| peer.connection()).ok_or(NoAnswer::NobodyThere)?;
    request.micros_left = deadline.since(node.clock.tick());
    // In the home replica's ticks. If it has passed meanwhile, it has passed there too.
    request.begin_by = request.begin_by.map(|begin_by| connection.tick_at(Tick(begin_by)));
    let context = call_context(Duration::from_micros(request.micros_left));
    connection.calls.forward(context, request).await.map_err(no_answer)
}
