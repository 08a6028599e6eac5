//! A client's put, delete or command, from its request to its reply.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Either, join, join_all};
use quorate_node::coordinator::{NoAnswer, unanswered};
use quorate_node::{Extras, Good, Request, What};
use quorate_protocol::outcome::{Failure, Outcome, Reason};
use quorate_protocol::replica::Seen;
use quorate_protocol::{Body, Context, Level, Tick};
use quorate_ring::NodeId;
use quorate_rpc::kv::{Changed, Edit, WriteContext, WriteReply, WriteRequest};

use super::change::{changed, failed};
use super::{Address, Forward, Key, Share, Target, admit, coordinate_or_forward, open, seal};
use crate::memory::Room;
use crate::metrics::{Ended, Op};
use crate::node::Node;
use crate::peers::{context as call_context, no_answer};

type Answer = Result<WriteReply, Failure>;

/// Writes one key for a client.
pub(crate) async fn write(node: &Arc<Node>, request: WriteRequest) -> Answer {
    begin(node, request, &mut None, false)?.await
}

/// Writes one key for a client of another node, which is no home replica of it.
pub(crate) async fn forwarded(node: &Arc<Node>, request: WriteRequest) -> Answer {
    begin(node, request, &mut None, true)?.await
}

/// Writes many keys for a client. Those that are coordinated here go on by themselves, so their answers are taken one
/// after the other.
pub(crate) async fn write_many(node: &Arc<Node>, requests: Vec<WriteRequest>) -> Vec<Answer> {
    let (mut here, mut elsewhere) = (Vec::with_capacity(requests.len()), Vec::new());
    let mut shard = None;
    for (place, request) in requests.into_iter().enumerate() {
        match begin(node, request, &mut shard, false) {
            Ok(Either::Left(answer)) => here.push(Ok(answer)),
            Ok(Either::Right(answer)) => elsewhere.push(answer.map(move |answer| (place, answer))),
            Err(failure) => here.push(Err(failure)),
        }
    }
    let in_turn = async {
        let mut answers = Vec::with_capacity(here.capacity());
        for begun in here {
            answers.push(async { begun?.await }.await);
        }
        answers
    };
    let (mut answers, others) = join(in_turn, join_all(elsewhere)).await;
    others.into_iter().for_each(|(place, answer)| answers.insert(place, answer));
    answers
}

/// Begins a write here (left), or returns the work of forwarding it (right). The eventual writes of a call share a
/// `shard`, which then stays in the processor's cache.
fn begin<'a>(
    node: &'a Arc<Node>,
    request: WriteRequest,
    shard: &mut Option<usize>,
    was_forwarded: bool,
) -> Result<Either<impl Future<Output = Answer> + use<'a>, BoxFuture<'a, Answer>>, Failure> {
    let begun = node.clock.tick();
    node.hear_confirmed(request.op.client, request.confirmed);
    let refused = |failure: Failure| failure.of(request.attempt);
    let admitted = node.admit().map_err(refused)?;
    let (asked, session, room) = check(node, &request, begun).map_err(refused)?;
    let op = match (&request.edit, &request.body) {
        (Some(_), _) => Op::Modify,
        (None, Body::Tombstone) => Op::Delete,
        (None, _) => Op::Put,
    };
    let (key, deadline, kind) = (asked.key.clone(), asked.deadline, (op, asked.level));
    let shard =
        if asked.level == Level::Linearizable { key.shard() } else { *shard.get_or_insert_with(|| key.shard()) };
    Ok(match coordinate_or_forward(node, shard, asked, Share::new(admitted, room), was_forwarded) {
        Ok(told) => Either::Left(
            told.map(move |told| counted(node, kind, begun, told.and_then(|good| reply(node, &key, good, session)))),
        ),
        Err(to) => Either::Right(Box::pin(async move {
            let (Forward { home, needed, _share }, retry) = (to, request.attempt.is_retry());
            // If the home replica answers, it has counted the write.
            forward(node, home, request, deadline).await.unwrap_or_else(|no_answer| {
                let (homes, took) =
                    (node.placement.place(key.bucket(), key.key()).homes, node.clock.tick().since(begun));
                counted(
                    node,
                    kind,
                    begun,
                    Err(unanswered(no_answer, retry, (home, needed), &homes, took, node.options)),
                )
            })
        })),
    })
}

fn counted(node: &Node, (op, level): (Op, Level), begun: Tick, answer: Answer) -> Answer {
    let ended = answer.as_ref().map_or_else(|failure| node.metrics.write_failed(failure), |_| Ended::Ok);
    node.metrics.answered(op, level, ended, Duration::from_micros(node.clock.tick().since(begun)));
    answer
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
    let level = request.level.unwrap_or(target.key.bucket().level);
    let (what, room) = admit(node, &target, level, what, Extras { ttl_ms: request.ttl_ms, fence: request.fence })?;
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
