//! The spans of one operation of the coordinator, from its steps.
//!
//! A proposer works for several requests at a time. The spans of its rounds belong to the oldest traced request that
//! still waits.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_node::coordinator::operation::OperationId;
use quorate_node::env::Step;
use quorate_protocol::machine::Input;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::paxos::message::{PaxosReply, PaxosRequest};
use quorate_protocol::paxos::operation::Ticket;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_ring::NodeId;

use super::{Kind, Scope, Span};

/// Most requests of one operation that wait for a reply. An older one's span ends.
const OPEN_MAX: usize = 32;

/// The spans of requests that are about to leave.
#[derive(Default)]
pub(crate) struct Outgoing(Mutex<Vec<(OperationId, NodeId, Weak<Span>)>>);

impl Outgoing {
    pub(crate) fn take(&self, from: OperationId, to: NodeId, request: &ReplicaRequest) -> Option<Arc<Span>> {
        name(request)?;
        let mut all = self.0.lock();
        let index = all.iter().position(|it| (it.0, it.1) == (from, to))?;
        all.remove(index).2.upgrade()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Spans {
    parents: Vec<(Option<Ticket>, Weak<Span>)>,
    round: Option<(Ballot, Arc<Span>)>,
    open: Vec<(NodeId, Arc<Span>)>,
}

impl Spans {
    /// The parent of a wait for this node's disk.
    pub(crate) fn at(&self, me: NodeId) -> Option<Arc<Span>> {
        self.open.iter().rfind(|(to, _)| *to == me).map(|(_, span)| Arc::clone(span)).or_else(|| self.parent())
    }

    fn parent(&self) -> Option<Arc<Span>> {
        self.parents.iter().find_map(|(_, span)| span.upgrade())
    }

    #[inline(never)]
    pub(crate) fn step(
        spans: &mut Option<Box<Self>>,
        (id, me): (OperationId, NodeId),
        step: Step<'_>,
        outgoing: &Outgoing,
    ) {
        match (step, &mut *spans) {
            (Step::Input(None, Input::Start) | Step::Submitted(..), _) => {
                let ticket = if let Step::Submitted(_, ticket) = step { Some(ticket) } else { None };
                if let Some(span) = Scope::span() {
                    let parents = &mut spans.get_or_insert_default().parents;
                    parents.retain(|(_, span)| span.strong_count() > 0);
                    parents.push((ticket, Arc::downgrade(&span)));
                }
            }
            (Step::Request(_, to, request), Some(spans)) => {
                if let Some(span) = spans.sent(to, request).filter(|_| to != me) {
                    let mut all = outgoing.0.lock();
                    all.retain(|it| it.2.strong_count() > 0);
                    all.push((id, to, span));
                }
            }
            (Step::Input(_, Input::Reply { from, reply }), Some(spans)) => match reply {
                ReplicaReply::Paxos(it) if matches!(**it, PaxosReply::Learned) => {}
                ReplicaReply::Paxos(it) if matches!(**it, PaxosReply::Rejected(_)) => {
                    spans.replied(*from, Some("has promised a higher ballot".into()))
                }
                ReplicaReply::Refused(refusal) => spans.replied(*from, Some(refusal.to_string())),
                _ => spans.replied(*from, None),
            },
            (Step::Input(_, Input::PeerDown(node)), Some(spans)) => {
                spans.replied(*node, Some("cannot be reached".into()))
            }
            (Step::Decided(ticket, _), Some(spans)) => {
                spans.parents.retain(|(of, _)| *of != Some(ticket));
                spans.round = None;
            }
            _ => {}
        }
    }

    fn sent(&mut self, to: NodeId, request: &ReplicaRequest) -> Option<Weak<Span>> {
        let ((name, ballot), mut parent) = (name(request)?, self.parent()?);
        if let Some(ballot) = ballot {
            self.round.take_if(|(earlier, _)| *earlier != ballot);
            parent =
                Arc::clone(&self.round.get_or_insert_with(|| (ballot, parent.child("Paxos round", Kind::Internal))).1);
        }
        let span = parent.child(format!("{name} -> {to}"), Kind::Client);
        span.describe(false, [("quorate.replica", "had not answered yet".into())]);
        self.open.drain(..self.open.len().saturating_sub(OPEN_MAX));
        self.open.push((to, Arc::clone(&span)));
        Some(Arc::downgrade(&span))
    }

    fn replied(&mut self, from: NodeId, trouble: Option<String>) {
        let Some((_, span)) = self.open.extract_if(.., |(to, _)| *to == from).next() else { return };
        span.describe(trouble.is_some(), [("quorate.replica", trouble.unwrap_or_else(|| "answered".into()))]);
    }
}

/// Returns the span name of a request, with the ballot of the request's round. Returns `None` if nobody waits for the
/// reply.
fn name(request: &ReplicaRequest) -> Option<(&'static str, Option<Ballot>)> {
    Some(match request {
        ReplicaRequest::Paxos { request: PaxosRequest::Learn { .. }, .. } => return None,
        ReplicaRequest::Paxos { request, .. } => match (request.prepared(), request.proposal()) {
            (Some(ballot), _) => ("prepare", Some(ballot)),
            (_, Some(proposal)) => ("accept", Some(proposal.ballot)),
            _ => ("read", None),
        },
        ReplicaRequest::Replicate { .. } => ("replicate", None),
        ReplicaRequest::Announce { .. } => ("announce", None),
        ReplicaRequest::Offer { .. } => ("offer", None),
        _ => ("read", None),
    })
}
