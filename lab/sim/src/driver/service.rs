//! Hands the calls of clients to the node's [`service`], and carries the writes that it forwards.

use futures::channel::oneshot;
use quorate_node::message::{NoAnswer, ReplicaCall};
use quorate_node::service::{Draft, peer};
use quorate_node::{service, snapshot};
use quorate_protocol::api::collection::Kind;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::{ChangeReply, CommitReply, Paging, QueryReply, QueryRequest, WriteReply};
use quorate_protocol::replica::ReplicaRequest;
use quorate_protocol::{Siblings, Tick};
use quorate_ring::NodeId;

use super::executor::Handle;
use super::observer::say;
use super::{Env, Node};
use crate::call::{Call, Caller, Reply, Request};
use crate::message::{Address, BUCKET, Key, Payload, Ticket};

/// The replica that coordinates a write forwarded by this node, and the channel on which a task waits for the answer.
pub(super) type Forwarded = (NodeId, oneshot::Sender<Result<Result<Reply, Failure>, NoAnswer>>);

impl Node {
    /// A client's call, or one that another node forwards.
    pub(super) fn call(&mut self, call: Call, request: Box<Request>) {
        self.spawn(async move |node| {
            let answer = |answer| {
                node.env
                    .with(|node, env| node.send(env, call.issuer, Payload::Answer { call, answer: Box::new(answer) }));
            };
            // Large and rare cases are boxed; otherwise the future of every call would reserve space for them.
            answer(match *request {
                Request::Read(request) => {
                    let mut held = Siblings::empty();
                    let reply = service::read_observed(node, request, |found| held = found.clone()).await;
                    reply.map(|reply| Reply::Read(reply, held))
                }
                Request::Write(request) if matches!(call.by, Caller::Node(_)) => {
                    service::forwarded(node, request).await.map(Reply::Write)
                }
                Request::Write(request) => {
                    node.env.leaving(service::write(node, request).await, WriteReply::shed).map(Reply::Write)
                }
                Request::Change(request) => {
                    node.env.leaving(service::change(node, request).await, ChangeReply::shed).map(Reply::Change)
                }
                Request::Query(request) => Box::pin(query(node, request)).await.map(Reply::Query),
                Request::LastChosen(key) => {
                    let found = Box::pin(service::Draft::last_chosen(node, BUCKET, key)).await;
                    Ok(Reply::LastChosen(
                        found.and_then(|(draft, values)| Some((draft.token?, values, draft.source(Kind::List)))),
                    ))
                }
                Request::List(range) => Box::pin(service::scan::listing::list(node, range)).await.map(Reply::List),
                Request::Outcome(request) => Box::pin(service::outcome(node, request)).await.map(Reply::Outcome),
                Request::Scan(request) => Box::pin(service::scan(node, request)).await.map(Reply::Scan),
                Request::Count(request) => Box::pin(service::count(node, request)).await.map(Reply::Count),
                Request::Settle(request) => Box::pin(service::settle(node, request)).await.map(Reply::Outcome),
                Request::Snapshot(id, it) => Box::pin(snapshot::serve(node, id, it)).await.map(Reply::Snapshot),
                Request::Commit(request) => match service::check_commit(node, request) {
                    Ok(checked) => {
                        let answer = |reply| answer(node.env.leaving(reply, CommitReply::shed).map(Reply::Commit));
                        return Box::pin(service::commit(node, checked, answer)).await;
                    }
                    Err(failure) => Err(failure),
                },
            });
        });
    }

    /// Handles a replica request from another node.
    pub(super) fn replica(
        &mut self,
        env: &mut Env<'_>,
        to: Address,
        ticket: Ticket,
        key: Key,
        deadline: Tick,
        request: ReplicaRequest,
    ) {
        let (stored, micros_left) = (key.stored(), deadline.since(env.now));
        let calls = [ReplicaCall { bucket: stored.bucket(), key: stored.key().to_vec().into(), micros_left, request }];
        self.spawn(async move |node| {
            let reply = peer::replica(node, &calls, false).await.remove(0);
            node.env.with(|node, env| {
                say(env, key, &reply);
                node.send(env, to, Payload::Reply { ticket, reply });
            });
        });
    }

    /// A write that this process has forwarded is answered, or never will be.
    pub(super) fn forward_ended(&mut self, call: Call, answer: Result<Result<Reply, Failure>, NoAnswer>) {
        if let Some((_, waiting)) = self.process.forwarded.remove(&call) {
            // The node may have given up on a silent replica.
            drop(waiting.send(answer));
        }
    }
}

impl Handle {
    /// Passes an outgoing answer on. If the node has become overloaded meanwhile, there is no memory for the answer and
    /// `shed` is applied to it.
    pub(super) fn leaving<A>(&self, mut answer: A, shed: fn(&mut A)) -> A {
        if self.with(|node, _| node.is_overloaded) {
            shed(&mut answer);
        }
        answer
    }
}

/// Runs a query. For some linearizable queries a [`Draft`] gives the answer, if the draft has read the same version.
async fn query(
    node: &quorate_node::Node<impl quorate_node::Env>,
    request: QueryRequest,
) -> Result<QueryReply, Failure> {
    let mut reply = service::query(node, request.clone()).await?;
    if request.paging == Paging::First
        && reply.read.token.is_some_and(|token| token.seq % 2 == 1)
        && let Ok(mut draft) = Draft::read(node, request.read).await
        && draft.token == reply.read.token
    {
        for (step, answer) in request.steps.iter().zip(&mut reply.answers) {
            *answer = draft.take(node, step).await?;
        }
    }
    Ok(reply)
}
