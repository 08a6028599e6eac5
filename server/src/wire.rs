//! The peer protocol: RPCs between nodes.

use std::sync::Arc;

pub use quorate_node::message::{CALLS_MAX, Calls, RangeRequest, ReplicaCall};
use quorate_node::message::{TaskRequest, TaskResponse};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::membership::incarnation::Position;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::ReplicaReply;
use quorate_ring::RingEpoch;
use quorate_rpc::kv::{WriteReply, WriteRequest};
use serde::{Deserialize, Serialize};

/// Calls under way on one connection between nodes, counted until their answers are written. The caller lets further
/// ones wait, the listener refuses them.
pub const IN_FLIGHT_MAX: usize = 4_096;

/// The sender's state, which travels with messages between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Header {
    /// The position of the sender's data directory, as of its last sync.
    pub position: Position,
    /// The ring epoch that the sender acts under.
    pub epoch: RingEpoch,
    /// The layout of the header's epoch, if the receiver may have an older layout. The receiver applies this layout
    /// first.
    pub layout: Option<Arc<Layout>>,
}

/// A node's answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pong {
    /// Milliseconds since 1970 by the clock of the answering node's machine.
    pub wall_ms: u64,
    /// The node's monotonic clock, in microseconds.
    pub tick: u64,
    /// The node's position and ring epoch.
    pub header: Header,
}

/// A replica's replies to the requests of one message, in the order of the requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replies {
    /// The answers.
    pub replies: Vec<ReplicaReply>,
    /// The replica's state. Its position covers all that the answers promise to be durable.
    pub header: Header,
}

/// Calls between nodes. Those that the protocol relies on carry the sender's `Header`.
#[tarpc::service]
pub trait Peer {
    /// Applies requests to this node's records.
    async fn replica(calls: Calls, header: Header) -> Replies;
    /// Coordinates a client's write that reached a node which is no home replica.
    async fn forward(request: WriteRequest) -> Result<WriteReply, Failure>;
    /// Sends a heartbeat, which shows that both nodes are alive.
    async fn ping(header: Header) -> Pong;
    /// Answers a request from a task of another node.
    async fn ask(question: TaskRequest, header: Header) -> (TaskResponse, Header);
}
