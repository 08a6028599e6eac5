//! Operations in flight: the id and the bookkeeping of each read, write or proposer, apart from its state machine. The
//! environment (server or simulator) uses these types to deliver inputs.

use quorate_protocol::machine::{Input, Timer};
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_protocol::{Dot, Level, OpId, Siblings, Tick};
use quorate_ring::NodeId;
use smallvec::SmallVec;

use super::comparison::Comparison;
use crate::admission::memory::Held;
use crate::membership::placement::Location;
use crate::message::ReplicaCall;

/// Names an operation within one process, for [`deliver`](super::deliver).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationId {
    /// The shard that holds the operation.
    pub shard: usize,
    /// The operation's number within its shard.
    pub number: u64,
}

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A read at a level below linearizable.
    Read,
    /// A write at a level below linearizable.
    Write,
    /// A read at linearizable.
    LinearizableRead,
    /// The proposer of a key, which handles one change after another.
    Propose,
}

/// An operation without its state machine.
#[derive(Debug)]
pub struct Task<T> {
    /// The operation's id.
    pub id: OperationId,
    /// The kind of the operation.
    pub kind: Kind,
    /// The key that the operation reads or writes.
    pub key: Key,
    /// The consistency level of the operation.
    pub level: Level,
    /// The data that the observer attaches to the operation.
    pub trace: T,
    pub(super) location: Location,
    pub(super) deadline: Tick,
    /// The latest time at which an eventual write may begin.
    pub(super) begin_by: Option<Tick>,
    /// The write's operation id and announced dot, until the write has used the dot.
    pub(super) reserved: Option<(OpId, Dot)>,
    /// The local replica's reply to a read. Peers are sent the digest of this reply.
    pub(super) local: Option<Siblings>,
    /// The replies to a sampled read.
    pub(super) comparison: Option<Box<Comparison>>,
    /// The memory that the operation holds.
    pub(super) held: Held,
    /// The timers to cancel when the operation ends.
    pub(super) timers: SmallVec<(Tick, Timer), 2>,
}

impl<T> Task<T> {
    /// Notes the answer of a sampled read.
    pub(super) fn compare_answer(&mut self, shown: &Siblings) {
        if let Some(comparison) = &mut self.comparison {
            comparison.answered(shown);
        }
    }
}

impl<T: Default> Task<T> {
    pub(super) fn new(id: OperationId, kind: Kind, key: Key, location: Location, level: Level, deadline: Tick) -> Self {
        let (trace, held, timers) = Default::default();
        Self {
            id,
            kind,
            key,
            level,
            trace,
            location,
            deadline,
            begin_by: None,
            reserved: None,
            local: None,
            comparison: None,
            held,
            timers,
        }
    }

    /// Replaces the reply `Same` by the local replica's versions. The task has those versions only if they have fit
    /// into memory.
    pub(super) fn expand(&mut self, is_local: bool, reply: &mut ReplicaReply) {
        match reply {
            ReplicaReply::Same => {
                let state = self.local.clone().map(|siblings| ReplicaReply::State { siblings });
                *reply = state.unwrap_or(ReplicaReply::Refused(Refusal::Overloaded));
            }
            ReplicaReply::Refused(Refusal::Overloaded) if is_local => self.local = None,
            _ => {}
        }
    }
}

/// The input that an operation gets once a local write is durable.
#[derive(Debug)]
pub enum AfterSync {
    /// The answer of this node's replica.
    Reply(ReplicaReply),
    /// The news that a hint for this node is stored.
    Hint(NodeId),
}

impl AfterSync {
    /// The input on the node `me`, now that the write is durable or has failed.
    #[must_use]
    pub fn input(self, me: NodeId, synced: Result<(), Refusal>) -> Input {
        match (self, synced) {
            (Self::Reply(reply), Ok(())) => Input::Reply { from: me, reply },
            (Self::Reply(_), Err(refusal)) => Input::Reply { from: me, reply: ReplicaReply::Refused(refusal) },
            (Self::Hint(target), Ok(())) => Input::HintKept(target),
            (Self::Hint(target), Err(_)) => Input::HintRefused(target),
        }
    }
}

/// A request to the replica of another node.
#[derive(Debug)]
pub struct Outgoing {
    /// The node that receives the request.
    pub to: NodeId,
    /// The request. The network sets `micros_left` when it sends the request.
    pub call: ReplicaCall,
    /// The time after which serving the request is useless.
    pub deadline: Tick,
    /// The operation that sends the request.
    pub from: OperationId,
    /// Whether that operation waits for the reply.
    pub is_awaited: bool,
    /// Whether the key's record is probably not in memory. Other requests should not share a message with such a
    /// request, because they would have to wait with it.
    pub is_cold: bool,
}
