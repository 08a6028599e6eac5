//! Writes that a home replica coordinates for this node.

use quorate_node::coordinator::{NoAnswer, unanswered};
use quorate_protocol::notes::Mark;
use quorate_protocol::outcome::Failure;
use quorate_protocol::session::attempts::Sending;
use quorate_ring::NodeId;

use super::{Action, Alarm, Env, Node};
use crate::message::{Address, Call, Good, Key, Payload, Request};

/// A write that a home replica coordinates for this node.
#[derive(Debug)]
pub(super) struct Forwarded {
    call: Call,
    key: Key,
    pub(super) to: NodeId,
    needed: u8,
    is_retry: bool,
}

impl Node {
    /// Hands a write to a home replica. Once it has left, only that replica's answer says what became of it.
    pub(super) fn forward(
        &mut self,
        env: &mut Env<'_>,
        number: u64,
        call: Call,
        request: Box<Request>,
        home: NodeId,
        needed: u8,
    ) {
        env.actions.push(Action::Mark(Mark::Forwarded));
        let is_retry = request.asked.what.attempt().is_retry();
        self.process.forwarded.insert(number, Forwarded { call, key: request.asked.key, to: home, needed, is_retry });
        env.actions.push(Action::Alarm(request.asked.deadline, Alarm::Forwarded(number)));
        let onward = Call {
            issuer: Address::Node(self.id),
            boot: self.identity().boot,
            operation: number,
            sending: Sending(call.sending.0),
        };
        self.send(env, Address::Node(home), Payload::Call { call: onward, request });
    }

    pub(super) fn forward_answered(
        &mut self,
        env: &mut Env<'_>,
        call: Call,
        answer: Result<Result<Good, Failure>, NoAnswer>,
    ) {
        if call.boot == self.identity().boot {
            self.forward_ended(env, call.operation, answer);
        }
    }

    pub(super) fn forward_ended(
        &mut self,
        env: &mut Env<'_>,
        number: u64,
        answer: Result<Result<Good, Failure>, NoAnswer>,
    ) {
        let Some(Forwarded { call, key, to, needed, is_retry }) = self.process.forwarded.remove(&number) else {
            return;
        };
        let answer = answer.unwrap_or_else(|no_answer| {
            Err(unanswered(no_answer, is_retry, (to, needed), &self.placed(key).homes, 0, env.options.core))
        });
        self.send(env, call.issuer, Payload::Answer { call, answer: Box::new(answer) });
    }
}
