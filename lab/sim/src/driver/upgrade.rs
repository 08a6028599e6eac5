//! Upgrades and starts of a simulated node: its binary's version, its readiness, and its shutdown notice.

use std::sync::Arc;
use std::task::Poll;

use quorate_node::reconfiguration::{layout, upgrade};
use quorate_protocol::ProtocolVersion;
use quorate_protocol::membership::bootstrap::Presence;
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use quorate_protocol::replica::ReplicaRequest;
use quorate_ring::NodeId;

use super::{Action, Env, Node, State};
use crate::message::{Payload, Sender};

impl Node {
    /// Returns the newest protocol version that the node's process speaks.
    pub(crate) fn binary(&self) -> ProtocolVersion {
        self.process.binary
    }

    pub(crate) fn speaks_newest(&self) -> bool {
        self.binary() == ProtocolVersion::NEWEST
    }

    /// Returns whether a connection with the sender could carry a message. Reports a violation if the sender knows this
    /// process and still sends a message that this binary does not know.
    pub(super) fn understands(&self, env: &mut Env<'_>, sender: &Sender, payload: &Payload) -> bool {
        if sender.binary < self.layout.version() || self.binary() < sender.layout.version() {
            return false;
        }
        let is_too_new = match payload {
            Payload::Question(_, question) => question.since() > self.binary(),
            Payload::Replica { request: ReplicaRequest::Offer { .. }, .. } => self.binary() < ProtocolVersion::V22,
            _ => false,
        };
        if is_too_new && sender.remembers == Some(self.identity().run) && sender.knows_binary == self.binary() {
            env.actions.push(Action::TooNew(sender.identity.node));
        }
        !is_too_new
    }

    /// Tells the node's peers that the node is about to stop.
    pub(crate) fn announce_stop(&mut self) {
        self.process.is_stopping = true;
        let run = self.identity().run;
        self.spawn(async move |node| upgrade::announce_stop(node, run).await);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.process.is_stopping
    }

    /// Returns whether the node's readiness probe succeeds.
    pub(crate) fn is_ready(&self) -> bool {
        self.refusal().is_none() && !self.process.is_stopping && self.node().check_ready().is_ok()
    }

    /// Returns whether this process and the running process of the member `peer` accept each other, as far as this
    /// process knows.
    pub(crate) fn has_met(&self, peer: &Node) -> bool {
        let is_member = peer.id != self.id && self.layout.others(self.id).contains(&peer.id);
        is_member && peer.state == State::Running && self.process.peers[&peer.id].greeted == Some(peer.identity().run)
    }

    /// A node asks to be admitted. [`Node::admission`] has the answer under the number `request`.
    pub(crate) fn admit(&mut self, change: LayoutChange, request: u64) {
        let epoch = self.layout.epoch();
        self.process.admissions.insert(request, Poll::Pending);
        self.spawn(async move |node| {
            let changed = layout::change(node, (&change, epoch), async |_, _| true, async |_| ()).await;
            node.env.with(|node, _| {
                let layout = changed.ok().map(|()| Arc::clone(&node.layout));
                node.process.admissions.insert(request, Poll::Ready(layout));
            });
        });
    }

    /// Returns the layout after the admission request `request`, or none if the change was not made or this process
    /// does not know the request.
    pub(crate) fn admission(&self, request: u64) -> Poll<Option<Arc<Layout>>> {
        self.process.admissions.get(&request).cloned().unwrap_or(Poll::Ready(None))
    }

    /// Returns this node's answer to a node whose data directory is empty.
    pub(crate) fn presence(&self, asker: NodeId) -> Presence {
        let record = &self.disk.current().node;
        Presence::of(&self.layout, record.own.vouched || self.refusal().is_none(), record.known.get(&asker).is_some())
    }
}
