//! Reply routing: delivers a replica's answer to its operation.

use std::sync::Arc;

use quorate_node::admission::memory::Reservation;
use quorate_node::coordinator;
use quorate_node::coordinator::operation::OperationId;
use quorate_protocol::machine::Input;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_ring::NodeId;

use crate::node::Server;
use crate::wakeups::together;

/// Answers one request of one operation, exactly once. Dropping it unanswered delivers `PeerDown`, so never drop it
/// under the lock of the operation's shard.
pub(crate) struct ReplyTo {
    from: NodeId,
    asker: Option<(Arc<Server>, OperationId)>,
    /// The request's memory, until the answer.
    pub(super) reservation: Reservation,
}

impl ReplyTo {
    /// Expects the answer of `from`. A notification has no `asker`.
    pub(crate) fn new(from: NodeId, asker: Option<(Arc<Server>, OperationId)>) -> Self {
        Self { from, asker, reservation: Reservation::default() }
    }

    /// Whether an operation waits for the answer.
    pub(crate) fn is_awaited(&self) -> bool {
        self.asker.is_some()
    }

    /// Passes on the peer's answer.
    pub(crate) fn answer(mut self, reply: ReplicaReply) {
        let from = self.from;
        self.give(Input::Reply { from, reply });
    }

    /// Passes on the answers of one message.
    pub(super) fn answer_all(server: &Server, from: NodeId, waiting: Vec<Self>, replies: Vec<ReplicaReply>) {
        let awaited = waiting.into_iter().zip(replies).filter_map(|(mut to, reply)| Some((to.asker.take()?.1, reply)));
        together(|| coordinator::deliver_replies(&server.node, from, awaited));
    }

    /// Answers the request with `PeerDown`.
    pub(crate) fn down(self) {
        drop(self);
    }

    /// The queue to the peer is full.
    pub(crate) fn overloaded(self) {
        self.answer(ReplicaReply::Refused(Refusal::Overloaded));
    }

    fn give(&mut self, input: Input) {
        if let Some((server, operation)) = self.asker.take() {
            self.reservation = Reservation::default();
            coordinator::deliver(&server.node, operation, input);
        }
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        let from = self.from;
        self.give(Input::PeerDown(from));
    }
}
