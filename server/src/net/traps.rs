//! Fault injection for single writes: a test sets a *trap* for the next write of a key with some prefix. The trap holds
//! the write back until the test releases it, or loses the write's answer.
//!
//! **Promise.** A trap catches one operation with all its attempts, through whichever node and interface they come.
//!
//! **Rules.** Every node has all traps.
//! - *Upon a write that one of this node's traps fits*: offer it to the members in the order of their ids. The first
//!   that answers decides, so two writes at two nodes cannot both be caught by one trap. The other members then catch
//!   the operation too.
//! - *Upon an attempt of an operation that is held*: begin it only after the release.
//! - *Upon the success of an operation whose answer is to be lost*: release the operation at all members, so that the
//!   caller can retry it, and answer that its outcome is unknown.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::{OpId, ProtocolVersion};
use quorate_rpc::admin::{Trap, WriteFault};
use quorate_rpc::kv::{KeyValueRequest as Call, KeyValueResponse as Response};
use quorate_rpc::link;
use quorate_rpc::tarpc::ServerError;
use tokio::sync::watch;

use super::KvService;
use crate::node::Server;

/// The most traps and caught operations. A further trap is refused.
const TRAPS_MAX: usize = 1_024;

/// The traps of a node.
#[derive(Debug, Default)]
pub(crate) struct Traps(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    set: Vec<Trap>,
    caught: BTreeMap<OpId, WriteFault>,
}

impl State {
    fn position(&self, keys: &[Bytes]) -> Option<usize> {
        self.set.iter().position(|trap| keys.iter().any(|key| key.starts_with(&trap.prefix)))
    }
}

impl Traps {
    /// Returns false if there are too many traps.
    pub(crate) fn set(&self, trap: Trap) -> bool {
        self.0.send_if_modified(|state| {
            let has_room = state.set.len() + state.caught.len() < TRAPS_MAX;
            state.set.extend(has_room.then_some(trap));
            has_room
        })
    }

    /// Lets the first trap that fits a write catch its operation, unless another has. Returns the operation's fault.
    pub(crate) fn spring(&self, keys: &[Bytes], op: OpId) -> Option<WriteFault> {
        self.0.send_modify(|state| {
            if let Some(position) = state.position(keys).filter(|_| !state.caught.contains_key(&op)) {
                state.caught.insert(op, state.set.remove(position).fault);
            }
        });
        self.fault_of(op)
    }

    fn fault_of(&self, op: OpId) -> Option<WriteFault> {
        self.0.borrow().caught.get(&op).copied()
    }

    /// The number of operations that are held.
    pub(crate) fn held(&self) -> usize {
        self.0.borrow().caught.values().filter(|fault| **fault == WriteFault::Hold).count()
    }

    /// Ends the fault of one operation. Without one, ends those of all operations, and removes all traps.
    pub(crate) fn release(&self, op: Option<OpId>) {
        self.0.send_modify(|state| match op {
            Some(op) => _ = state.caught.remove(&op),
            None => *state = State::default(),
        });
    }

    fn is_empty(&self) -> bool {
        let state = self.0.borrow();
        state.set.is_empty() && state.caught.is_empty()
    }
}

impl KvService {
    /// Whether a call may meet a trap.
    #[inline]
    pub(super) fn has_traps(&self) -> bool {
        self.server.faults_enabled && !self.server.traps.is_empty()
    }

    /// Serves a call, with the fault of a trap if one catches it.
    pub(super) async fn serve_trapped(&self, call: Call) -> Result<Response, ServerError> {
        let server = &*self.server;
        let Some((op, keys)) = write_of(&call) else { return self.begin_in_scope(call).await };
        let fault = spring(server, op, keys).await;
        if fault == Some(WriteFault::Hold) {
            let mut traps = server.traps.0.subscribe();
            let released = async { drop(traps.wait_for(|state| !state.caught.contains_key(&op)).await) };
            server.stopping.run_until_cancelled(released).await;
        }
        // A client of the last release cannot decode the reason. It retries after the other one.
        let reason = if self.version < ProtocolVersion::V22 { Reason::ShuttingDown } else { Reason::AnswerLost };
        let failure = Failure { outcome: Outcome::Unknown, ..Failure::refused(reason) };
        let lost = match self.begin_in_scope(call).await? {
            answer if fault != Some(WriteFault::LoseAnswer) => return Ok(answer),
            Response::Write(Ok(_)) => Response::Write(Err(failure)),
            Response::Change(Ok(_)) => Response::Change(Err(failure)),
            Response::Commit(Ok(_)) => Response::Commit(Err(failure)),
            failed => return Ok(failed),
        };
        for address in addresses(server) {
            let _it_may_have_ended = link::release(&*server.network, &address, cluster(server), Some(op)).await;
        }
        Ok(lost)
    }
}

/// Offers a write to the traps of the cluster, and returns its fault.
async fn spring(server: &Server, op: OpId, keys: Vec<Bytes>) -> Option<WriteFault> {
    let fits = server.traps.0.borrow().position(&keys).is_some();
    if !fits {
        return server.traps.fault_of(op);
    }
    let mut decided = None;
    for address in addresses(server) {
        if let Ok(fault) = link::spring_trap(&*server.network, &address, cluster(server), keys.clone(), op).await {
            (*decided.get_or_insert(fault))?;
        }
    }
    decided?
}

/// The addresses of the members that are up, this node's too, in the order of their ids.
fn addresses(server: &Server) -> Vec<String> {
    let layout = server.node.layout();
    layout.members().iter().filter(|(id, _)| server.node.is_up(**id)).map(|(_, site)| site.address.clone()).collect()
}

fn cluster(server: &Server) -> &str {
    server.config.cluster.id.as_str()
}

/// The operation id of a call that writes, and the keys that it writes.
fn write_of(call: &Call) -> Option<(OpId, Vec<Bytes>)> {
    match call {
        Call::Write { request } => Some((request.op, vec![request.key.clone()])),
        Call::Change { request } => Some((request.op, vec![request.key.clone()])),
        Call::Commit { request } => {
            let written = request.parts.iter().filter(|it| it.part.update.is_some());
            Some((request.id, written.map(|it| it.key.key.clone()).collect()))
        }
        _ => None,
    }
}
