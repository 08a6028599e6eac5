//! Hands the calls of clients to the node's [`service`], and carries the writes that it forwards.

use std::sync::Arc;

use futures::FutureExt;
use futures::channel::oneshot::{self, Canceled};
use futures::future::{Join, Map, Ready, join, ready};
use quorate_node::admission::memory::Budget;
use quorate_node::coordinator::NoAnswer;
use quorate_node::coordinator::request::Good;
use quorate_node::service::{self, Forward, Origin, Service, Share};
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::message::{ChangeReply, CommitReply, WriteReply, WriteRequest};
use quorate_protocol::client::retry::Sending;
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::key;
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{BucketId, BucketProperties, Siblings};
use quorate_ring::NodeId;

use super::executor::Handle;
use super::runtime::SAME_PROCESS;
use super::{Action, Alarm, Node};
use crate::call::{Call, Caller, Reply, Request};
use crate::message::{Address, Key, Payload};

/// The home replica that coordinates a write for this node, and who waits for it.
pub(super) type Forwarded = (NodeId, oneshot::Sender<Result<Result<Reply, Failure>, NoAnswer>>);

type Answer = Result<Good, Failure>;

/// A request keeps its share until then.
type Answered = (Result<Answer, Canceled>, Share<()>);

impl Node {
    /// A client's call, or one that another node forwards.
    pub(super) fn call(&mut self, call: Call, request: Box<Request>) {
        self.spawn(async move |node| {
            let answer = |answer| {
                node.with(|node, env| node.send(env, call.issuer, Payload::Answer { call, answer: Box::new(answer) }));
            };
            // What is large and rare is boxed, or every call would have room for it.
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
                    node.leaving(service::write(node, request).await, WriteReply::shed).map(Reply::Write)
                }
                Request::Change(request) => {
                    node.leaving(service::change(node, request).await, ChangeReply::shed).map(Reply::Change)
                }
                Request::Outcome(request) => Box::pin(service::outcome(node, request)).await.map(Reply::Outcome),
                Request::Scan(request) => Box::pin(service::scan(node, request)).await.map(Reply::Scan),
                Request::Settle(request) => Box::pin(service::settle(node, request)).await.map(Reply::Outcome),
                Request::Commit(request) => match service::check_commit(node, request) {
                    Ok(checked) => {
                        let answer = |reply| answer(node.leaving(reply, CommitReply::shed).map(Reply::Commit));
                        return Box::pin(service::commit(node, checked, answer)).await;
                    }
                    Err(failure) => Err(failure),
                },
            });
        });
    }

    /// A write that this process has forwarded is answered, or never will be.
    pub(super) fn forward_ended(&mut self, call: Call, answer: Result<Result<Reply, Failure>, NoAnswer>) {
        if let Some((_, waiting)) = self.process.forwarded.remove(&call) {
            waiting.send(answer).expect(SAME_PROCESS);
        }
    }
}

impl Handle {
    /// An answer on its way out. It finds no memory if the node has become overloaded meanwhile.
    pub(super) fn leaving<A>(&self, mut answer: A, shed: fn(&mut A)) -> A {
        if self.with(|node, _| node.is_overloaded) {
            shed(&mut answer);
        }
        answer
    }
}

impl Service for Handle {
    type Permit = ();
    type Answer = Map<Join<oneshot::Receiver<Answer>, Ready<Share<()>>>, fn(Answered) -> Answer>;

    fn permit(&self) -> Result<(), Reason> {
        if self.with(|node, _| node.is_overloaded) { Err(Reason::Overloaded) } else { Ok(()) }
    }

    fn memory(&self) -> &Budget {
        &self.memory
    }

    fn seal(&self) -> &ContextSeal {
        &self.seal
    }

    /// Each key has a write mode of its own, as if it had a bucket of its own.
    fn bucket(&self, id: BucketId, key: &[u8]) -> Option<Arc<BucketProperties>> {
        let mut bucket = self.with(|node, _| node.layout.buckets().get(&id).cloned())?;
        if !key.is_empty() {
            bucket.write_mode = self.options.write_mode(Key::named(key));
        }
        Some(Arc::new(bucket))
    }

    fn begin(
        &self,
        quorate_node::coordinator::request::Request { key, level, deadline, what }: quorate_node::coordinator::request::Request<key::Key>,
        share: Share<()>,
        origin: Origin<'_>,
    ) -> Result<Self::Answer, Forward<()>> {
        let request = quorate_node::coordinator::request::Request { key: Key::of(key.stored()), level, deadline, what };
        self.with(|node, env| {
            let answer = node.begin(env, request, matches!(origin, Origin::Forwarded));
            if let Some((home, needed)) = node.process.forward.take() {
                return Err(Forward { home, needed, share });
            }
            let answer: Self::Answer = join(answer, ready(share)).map(|(answer, _)| answer.expect(SAME_PROCESS));
            Ok(answer)
        })
    }

    async fn forward(&self, home: NodeId, request: WriteRequest) -> Result<Result<WriteReply, Failure>, NoAnswer> {
        let (waiting, answer) = oneshot::channel();
        self.with(|node, env| {
            node.process.forwards += 1;
            let (by, operation) = (Caller::Node(node.identity().boot), node.process.forwards);
            let call = Call { issuer: Address::Node(node.id), by, operation, sending: Sending(0) };
            node.process.forwarded.insert(call, (home, waiting));
            env.actions.push(Action::Mark(Mark::Forwarded));
            env.actions.push(Action::Alarm(env.now.after(request.micros_left), Alarm::Forwarded(Box::new(call))));
            node.send(env, Address::Node(home), Payload::Call { call, request: Box::new(Request::Write(request)) });
        });
        let written = |reply| if let Reply::Write(reply) = reply { reply } else { unreachable!("it was a write") };
        Ok(answer.await.expect(SAME_PROCESS)?.map(written))
    }
}
