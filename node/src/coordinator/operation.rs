//! Operations in flight, as the environment sees them.

use quorate_protocol::machine::{Input, Timer};
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_protocol::{Dot, OpId, ScopedLevel, Siblings, Tick};
use quorate_ring::NodeId;
use smallvec::SmallVec;

use crate::admission::memory::Held;
use crate::membership::placement::Location;
use crate::message::ReplicaCall;

/// Names an operation within one process, for [`deliver`](super::deliver).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationId {
    /// The shard that has it.
    pub shard: usize,
    /// Its number there.
    pub number: u64,
}

/// What an operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It reads below linearizable.
    Read,
    /// It writes below linearizable.
    Write,
    /// It reads at linearizable.
    LinearizableRead,
    /// It is the proposer of its key, which takes one change after the other.
    Propose,
}

/// An operation without its state machine.
#[derive(Debug)]
pub struct Task<T> {
    /// Its id.
    pub id: OperationId,
    /// What it does.
    pub kind: Kind,
    /// The key.
    pub key: Key,
    /// The level.
    pub level: ScopedLevel,
    /// What the observer keeps with it.
    pub trace: T,
    pub(super) location: Location,
    pub(super) deadline: Tick,
    /// When an eventual write must have begun.
    pub(super) begin_by: Option<Tick>,
    /// Its operation id and its announced dot, until it has used that.
    pub(super) reserved: Option<(OpId, Dot)>,
    /// What the local replica has answered to a read. Peers are sent its digest.
    pub(super) local: Option<Siblings>,
    /// Its memory.
    pub(super) held: Held,
    /// The timers to cancel when it ends.
    pub(super) timers: SmallVec<[(Tick, Timer); 2]>,
}

impl<T: Default> Task<T> {
    pub(super) fn new(
        id: OperationId,
        kind: Kind,
        key: Key,
        location: Location,
        level: ScopedLevel,
        deadline: Tick,
    ) -> Self {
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
            held,
            timers,
        }
    }

    /// Puts the local replica's versions in place of `Same`. It keeps them only if they have fit into memory.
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
    /// That a hint for this node is kept.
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
    /// The node.
    pub to: NodeId,
    /// The request. The network sets its `micros_left` when it leaves.
    pub call: ReplicaCall,
    /// When serving it is of no use any more.
    pub deadline: Tick,
    /// The operation that sends it.
    pub from: OperationId,
    /// Whether that operation waits for the reply.
    pub is_awaited: bool,
    /// Its record is probably not in memory. Other requests should not share its message, and so its wait.
    pub is_cold: bool,
}
