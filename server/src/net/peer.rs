//! The peer service: RPCs of other nodes.
//!
//! Mutations go on when the caller gives up: only the wait for their sync is aborted, never the store's commit.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use quorate_node::message::{TaskRequest, TaskResponse};
use quorate_node::service;
use quorate_node::service::peer;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_ring::NodeId;
use quorate_rpc::kv::{WriteReply, WriteRequest};
use quorate_rpc::tarpc::Request;
use quorate_rpc::tarpc::context::Context;
use quorate_rpc::tarpc::server::Serve;

use super::calls::Work;
use crate::membership::layout;
use crate::node::Server;
use crate::trace::Scope;
use crate::wakeups::each_poll_together;
use crate::wire::{Calls, Header, Peer, PeerRequest, PeerResponse, Pong, Replies};

/// The peer service for the connection of one other node.
#[derive(Clone)]
pub(crate) struct PeerService {
    pub(crate) server: Arc<Server>,
    /// The other node, and its incarnation.
    pub(crate) from: NodeId,
    pub(crate) incarnation: IncarnationId,
    /// Whether this connection has answered a heartbeat. A node of any version sends its next heartbeat only after it
    /// has handled the last answer. So a second heartbeat on a connection shows that the peer sees this node as up.
    pub(crate) has_answered_ping: Arc<AtomicBool>,
}

impl PeerService {
    /// Begins a call. The frequent one goes straight to its handler, as in
    /// [`KvService::begin`](super::KvService::begin).
    pub(crate) fn begin(&self, Request { context, message, .. }: Request<PeerRequest>) -> Work<'_, PeerResponse> {
        let span = self.server.node.env.tracer.of_peer(&context.trace_context, "replica");
        Scope { asker: None, span }.run(match message {
            PeerRequest::Replica { calls, header } => {
                self.clone().replica(context, calls, header).map(|answer| Ok(PeerResponse::Replica(answer))).boxed()
            }
            message => self.clone().serve().serve(context, message).boxed(),
        })
    }

    /// Applies the peer's header. Fails if this node cannot apply the layout in it.
    async fn hear(&self, header: &Header) -> Result<(), Refusal> {
        self.server.node.storage.peers.note_position(self.from, self.incarnation, header.position);
        layout::hear(&self.server, self.from, header).await
    }
}

impl Peer for PeerService {
    async fn replica(self, _: Context, Calls(calls): Calls, header: Header) -> Replies {
        let replies = match self.hear(&header).await {
            Ok(()) => each_poll_together(pin!(peer::replica(&self.server.node, &calls, false))).await,
            Err(refusal) => vec![ReplicaReply::Refused(refusal); calls.len()],
        };
        Replies { replies, header: layout::header(&self.server, header.epoch) }
    }

    async fn forward(self, _: Context, request: WriteRequest) -> Result<WriteReply, Failure> {
        Box::pin(service::forwarded(&self.server.node, request)).await
    }

    async fn ping(self, _: Context, header: Header) -> Pong {
        let _it_asks_nothing = self.hear(&header).await;
        let server = &self.server;
        if self.has_answered_ping.swap(true, Ordering::Relaxed)
            && let Some(link) = server.links.peer(self.from)
        {
            link.member.update(|detector| detector.uses_this_node(self.incarnation));
        }
        Pong {
            wall_ms: server.node.env.clock.wall_ms(),
            tick: server.node.now().0,
            header: layout::header(server, header.epoch),
        }
    }

    async fn ask(self, _: Context, request: TaskRequest, header: Header) -> (TaskResponse, Header) {
        let answer = match self.hear(&header).await {
            Ok(()) => Box::pin(peer::answer(&self.server.node, self.from, request)).await,
            Err(refusal) => TaskResponse::Refused(refusal),
        };
        (answer, layout::header(&self.server, header.epoch))
    }
}
