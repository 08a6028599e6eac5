//! Where the answer to a replica request goes.

use std::sync::Arc;

use quorate_node::admission::memory::Reservation;
use quorate_node::coordinator;
use quorate_node::coordinator::operation::OperationId;
use quorate_protocol::machine::Input;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_ring::NodeId;

use crate::node::Server;

/// Answers one request of one operation, exactly once: dropping it unanswered says that the peer is down. Not to be
/// dropped by whoever works on the operation.
pub(crate) struct ReplyTo {
    from: NodeId,
    asker: Option<(Arc<Server>, OperationId)>,
    /// For the request, which waits or is under way until then.
    room: Reservation,
}

impl ReplyTo {
    /// The answer of `from`, for nobody if the request only tells something.
    pub(crate) fn new(from: NodeId, asker: Option<(Arc<Server>, OperationId)>) -> Self {
        Self { from, asker, room: Reservation::default() }
    }

    /// Holds room for the request until it is answered.
    pub(super) fn holding(mut self, room: Reservation) -> Self {
        self.room = room;
        self
    }

    /// Whether somebody waits for the answer.
    pub(crate) fn is_awaited(&self) -> bool {
        self.asker.is_some()
    }

    /// Passes on the peer's answer.
    pub(crate) fn answer(mut self, reply: ReplicaReply) {
        let from = self.from;
        self.give(Input::Reply { from, reply });
    }

    /// The peer does not answer.
    pub(crate) fn down(self) {
        drop(self);
    }

    /// The queue to the peer is full.
    pub(crate) fn overloaded(self) {
        self.answer(ReplicaReply::Refused(Refusal::Overloaded));
    }

    fn give(&mut self, input: Input) {
        if let Some((server, operation)) = self.asker.take() {
            self.room = Reservation::default();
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
