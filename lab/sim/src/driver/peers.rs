//! Simulates heartbeats and the identity check. A node notices a silent peer, and refuses a peer that has lost data.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use quorate_node::coordinator::OFFER_FROM_MICROS;
use quorate_node::membership::peers::Peer;
use quorate_node::message::NoAnswer;
use quorate_protocol::machine::Input;
use quorate_protocol::membership::handshake;
use quorate_protocol::membership::handshake::Unwelcome;
use quorate_protocol::membership::identity::IdentityCheck;
use quorate_protocol::membership::incarnation::{Asked, IncarnationId, Sighting, Since};
use quorate_protocol::replica::Refusal;
use quorate_ring::NodeId;

use super::{Action, Alarm, Env, HEARTBEAT_MICROS, HELD_HEARTBEATS, Node};
use crate::disk::{Change, NodeRecord};
use crate::fault::FaultKind;
use crate::judge::Violation;
use crate::message::{Address, Identity, Payload, Sender};
use crate::options::Traffic;

/// The connection to a peer.
#[derive(Debug)]
pub(super) struct Link {
    /// The peer's entry in the node's peer table.
    pub(super) peer: Arc<Peer>,
    /// Whether the peer was heard since the last heartbeat.
    pub(super) heard: bool,
    /// The peer's last incarnation that has accepted this process, unless this process has since refused that
    /// incarnation or lost the connection.
    pub(super) greeted: Option<IncarnationId>,
}

impl Link {
    pub(super) fn new(peer: Arc<Peer>) -> Self {
        Self { peer, heard: true, greeted: None }
    }
}

impl Node {
    /// Checks that the sender still has all the data that this node was told it holds. Records the sender's incarnation
    /// and current position.
    pub(super) fn accept(&mut self, env: &mut Env<'_>, sender: &Sender, has_position: bool) -> Result<(), Unwelcome> {
        let Sender { identity: Identity { node, run, .. }, runs, position, .. } = sender;
        let (known, options) = (self.node().storage.peers.incarnation(*node), env.options.core);
        let asked = Asked { run: known, since: known.map_or(Since::Same, |known| runs.since(known)) };
        let (now, is_new) = (Sighting { run: *run, position: *position }, known != Some(*run));
        let met = self.access(env, |storage, disk| storage.peers.meet(disk, (*node, now), asked, options));
        met.expect("even a full disk queues it")?;
        if !is_new && has_position {
            self.node().storage.peers.note_position(*node, *run, *position);
            self.access(env, |storage, disk| storage.peers.write_back(disk)).expect("a position needs no space");
        } else if is_new && handshake::vouches(&self.sync_now(env))? {
            self.send(env, Address::Node(*node), Payload::Vouch);
        }
        Ok(())
    }

    /// Tells a process that it must serve nothing. The process is no peer from now on, even if it has been greeted as
    /// one.
    pub(super) fn quarantine(&mut self, env: &mut Env<'_>, refused: Identity) {
        if let Some(link) = self.process.peers.value_mut(&refused.node) {
            link.greeted.take_if(|run| *run == refused.run);
        }
        self.send(env, Address::Node(refused.node), Payload::NotYou { yours: refused });
    }

    /// Syncs all writes at once. On a full disk the writes wait in the queue.
    fn sync_now(&mut self, env: &mut Env<'_>) -> Result<(), Refusal> {
        self.has_room().then_some(()).ok_or(Refusal::DiskFull)?;
        let (told, _) = self.disk.synced(self.disk.queue().last());
        self.after_sync(env, told);
        Ok(())
    }

    /// Handles a peer's statement of which incarnation of this node the peer has accepted.
    pub(super) fn hear_vouch(&mut self, env: &mut Env<'_>, sender: &Sender) {
        if sender.remembers == Some(self.identity().run) {
            if let Some(link) = self.process.peers.value_mut(&sender.identity.node) {
                link.peer.update(|it| it.greeted());
                link.greeted = Some(sender.identity.run);
            }
            self.change_vouching(env, |vouching| vouching.heard(sender.identity.node, true));
        }
    }

    /// Something that bears on whether this node may serve.
    pub(super) fn change_vouching(&mut self, env: &mut Env<'_>, change: impl FnOnce(&mut IdentityCheck)) {
        self.node().identity.update(change);
        let record = &self.disk.current().node;
        let is_settled = record.own.vouched && !record.own.is_refused() && !record.is_copy;
        if !is_settled && self.refusal().is_none() && self.has_room() {
            self.access(env, |storage, disk| storage.mark_accepted(disk)).expect("there is space");
            let record = NodeRecord { is_copy: false, ..self.disk.current().node.clone() };
            let told = self.disk.write_synced(Change::Node(record));
            self.after_sync(env, told);
        }
    }

    pub(super) fn heard(&mut self, env: &mut Env<'_>, sender: &Sender, payload: &Payload) {
        let (now, handle) = (self.moment(env), Rc::clone(self.node()));
        let (Identity { node: from, run, .. }, own) = (sender.identity, self.identity().run);
        let Some(link) = self.process.peers.value_mut(&from) else { return };
        let (was_up, was_stopping) = (link.peer.detector().answers(), link.peer.detector().is_stopping());
        if !matches!(payload, Payload::Broken) {
            link.heard = true;
            link.peer.set_version(sender.binary);
        }
        match payload {
            // This heartbeat stands for the answer to a ping.
            Payload::Heartbeat { hears_you: true, uses_you, read_at, .. } => {
                link.peer.update(|it| it.answered(run, &handle.sync_now));
                if link.peer.distance.is_far() {
                    link.peer.measured(2 * env.options.far_micros() + env.options.network.delay_micros_max);
                } else if env.options.judges_availability() {
                    link.peer.measured(2 * env.run.since(*read_at));
                } else {
                    link.peer.measured(OFFER_FROM_MICROS);
                }
                if *uses_you && sender.remembers == Some(own) {
                    link.peer.update(|it| it.uses_this_node(run));
                }
            }
            Payload::Heartbeat { .. } if was_up => _ = link.peer.update(|it| it.lost(env.now)),
            Payload::Broken => {
                // A hello is valid for its own connection. In the simulation the end of the previous connection may
                // arrive after the next hello.
                link.greeted = None;
                link.peer.update(|it| it.lost(env.now));
            }
            _ => {}
        }
        let (is_up, is_back) = (link.peer.detector().answers(), was_stopping && link.peer.is_up());
        if let Payload::Heartbeat { wall_ms, read_at, .. } = payload {
            // An error means that this node's own clock is wrong, which concerns only an operator.
            let _ = handle.clock().hear(from, *wall_ms, env.run.since(*read_at), now);
            judge_cluster_time(env, handle.clock().earliest_ms(now));
        }
        if was_up != is_up || is_back || matches!(payload, Payload::Broken) {
            self.peer_changed(from, is_up);
        }
    }

    /// Tells whoever waits for a peer.
    fn peer_changed(&mut self, peer: NodeId, is_up: bool) {
        self.process.peers[&peer].peer.handoff_now.raise();
        if is_up {
            return;
        }
        self.give_up(NoAnswer::Broken, |asked| asked.peer == peer);
        let waiting: BTreeSet<_> = self.process.awaited.extract_if(.., |(_, to)| *to == peer).collect();
        for (number, _) in waiting {
            self.deliver(number, Input::PeerDown(peer));
        }
        let forwarded = self.process.forwarded.iter().filter(|(_, (home, _))| *home == peer);
        for call in forwarded.map(|(call, _)| *call).collect::<Vec<_>>() {
            self.forward_ended(call, Err(NoAnswer::Broken));
        }
    }

    pub(super) fn heartbeat(&mut self, env: &mut Env<'_>) {
        self.look_for_room(env);
        self.write_back(env, HELD_HEARTBEATS);
        self.wake(env, Alarm::Question);
        let (mut gone, mut heartbeats, handle) = (Vec::new(), Vec::new(), Rc::clone(self.node()));
        for (node, Link { heard, peer, .. }) in self.process.peers.iter_mut() {
            let was_up = peer.detector().answers();
            let contact = peer.update(|it| it.beat(env.now, std::mem::take(heard), &handle.sync_now));
            heartbeats.push((*node, !contact.is_silent(), contact.is_up()));
            gone.extend((was_up && !contact.answers()).then_some(*node));
        }
        for node in gone {
            self.peer_changed(node, false);
        }
        let wall_ms = self.wall_ms(env);
        for (node, hears_you, uses_you) in heartbeats {
            self.send(env, Address::Node(node), Payload::Heartbeat { hears_you, uses_you, wall_ms, read_at: env.run });
        }
        let jitter = env.random.below(HEARTBEAT_MICROS / 10);
        env.actions.push(Action::Alarm(env.now.after(HEARTBEAT_MICROS + jitter), Alarm::Heartbeat));
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        node == self.id || self.process.peers.get(&node).is_some_and(|link| link.peer.is_up())
    }
}

/// Checks a node's cluster time. While all wall clocks are right, only the drift of a monotonic clock may set that time
/// back.
fn judge_cluster_time(env: &mut Env<'_>, cluster_ms: u64) {
    let options = env.options;
    let drift_ms = env.run.0 / 1_000 * options.node.drift_ppm_max / 1_000_000 + 1;
    let behind_ms = crate::clock::wall_ms(env.run, 0).saturating_sub(cluster_ms);
    let sets_clocks = || [FaultKind::Skew, FaultKind::ClockJump].iter().any(|kind| options.faults.contains(kind));
    if behind_ms > drift_ms && !sets_clocks() && !options.is_scripted && options.traffic != Traffic::Clock {
        let words = format!("all clocks are right, and a node's cluster time is {behind_ms} ms behind them");
        env.actions.push(Action::Broken(Violation::new("stamp-wrong", words)));
    }
}
