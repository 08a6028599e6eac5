//! Message counters for traffic to other nodes.
//!
//! **Promise.** Every frame that this node sends to another node after the handshake counts once, whatever its content:
//! requests that share a frame are one message. A frame that a fault loses counts too, because it was sent. Counting
//! costs one atomic addition.

use prometheus_client::metrics::counter::Counter;
use quorate_node::message::{TaskRequest, TaskResponse};
use quorate_rpc::tarpc::{ClientMessage, Response};

use crate::metrics::{MessageKind, Metrics};
use crate::net::Unsent;
use crate::wire::{PeerRequest, PeerResponse};

/// A message that the metrics count by its kind.
pub(crate) trait Message {
    fn kind(&self) -> MessageKind;
}

impl Message for ClientMessage<PeerRequest> {
    fn kind(&self) -> MessageKind {
        match self {
            Self::Request(request) => match request.message {
                PeerRequest::Replica { .. }
                | PeerRequest::Forward { .. }
                | PeerRequest::Ask {
                    question:
                        TaskRequest::Replica(_)
                        | TaskRequest::ReadMany(..)
                        | TaskRequest::Range(_)
                        | TaskRequest::RangeTo(..)
                        | TaskRequest::RangeUnless(_)
                        | TaskRequest::Census(_)
                        | TaskRequest::RangeShare(..),
                    ..
                } => MessageKind::Request,
                PeerRequest::Ping { .. } | PeerRequest::Ask { .. } => MessageKind::Heartbeat,
            },
            // tarpc knows one other kind, and may add more.
            _ => MessageKind::Cancel,
        }
    }
}

impl Message for Response<Unsent<PeerResponse>> {
    fn kind(&self) -> MessageKind {
        match self.message.as_ref().map(Unsent::answer) {
            Ok(PeerResponse::Replica(_) | PeerResponse::Forward(_))
            | Ok(PeerResponse::Ask((
                TaskResponse::Replica(_)
                | TaskResponse::Range(_)
                | TaskResponse::Digests(_)
                | TaskResponse::Differences(_)
                | TaskResponse::Census(_)
                | TaskResponse::Confirmed(_),
                _,
            )))
            | Err(_) => MessageKind::Reply,
            Ok(PeerResponse::Ping(_) | PeerResponse::Ask(_)) => MessageKind::Heartbeat,
        }
    }
}

/// How many messages of each kind have left.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sent {
    pub(crate) requests: Counter,
    replies: Counter,
    cancels: Counter,
    heartbeats: Counter,
}

impl Sent {
    /// Counts for all connections of a node.
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self {
            requests: metrics.peer_messages(MessageKind::Request),
            replies: metrics.peer_messages(MessageKind::Reply),
            cancels: metrics.peer_messages(MessageKind::Cancel),
            heartbeats: metrics.peer_messages(MessageKind::Heartbeat),
        }
    }

    /// Counts an outgoing message by its kind.
    pub(crate) fn count(&self, message: &impl Message) {
        match message.kind() {
            MessageKind::Request => self.requests.inc(),
            MessageKind::Reply => self.replies.inc(),
            MessageKind::Cancel => self.cancels.inc(),
            MessageKind::Heartbeat => self.heartbeats.inc(),
        };
    }
}
