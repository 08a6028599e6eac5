//! Hinted handoff: the task that delivers hints. [`quorate_anti_entropy::handoff`] decides when to send and remove one.
//!
//! *Upon a newer layout, and periodically*: a hint whose target no longer replicates its key goes to its
//! [`new_hint_targets`]. A hint for a bucket that was cleared since is removed.

use std::collections::VecDeque;

use quorate_anti_entropy::{Found, Handoff, HandoffEffect, HandoffInput, Hint, Removed};
use quorate_protocol::Tick;
use quorate_protocol::membership::rebalance::new_hint_targets;
use quorate_protocol::notes::Notes;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_ring::NodeId;

use crate::env::{Disk, Event};
use crate::membership::lag;
use crate::membership::peers::Peer;
use crate::message::{Calls, ReplicaCall, TaskRequest, TaskResponse};
use crate::replica::worst_case;
use crate::task::{ask, wait};
use crate::{Env, Node, replica};

/// The size in bytes at which a message of hints is closed. The hint that reaches this size still belongs to the
/// message.
const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// How often the node checks the targets of all hints, in microseconds.
const READDRESS_EVERY: u64 = 60_000_000;
/// Hints read at a time for that.
const PAGE: usize = 64;

/// Delivers the hints for one peer, as long as it is a member.
pub async fn deliver(node: &Node<impl Env>, target: &Peer) {
    let peer = target.id;
    let machine = Handoff::new(node.settings.timing.handoff);
    let mut delivery = Delivery { peer, machine, timer: None, to_remove: Vec::new() };
    let mut was_up = false;
    loop {
        delivery.remove(node);
        if node.is_up(peer) != was_up {
            was_up = !was_up;
            delivery.step(node, if was_up { HandoffInput::PeerUp } else { HandoffInput::PeerDown }).await;
        } else if node.disk.hint_targets().contains(&peer) {
            delivery.step(node, HandoffInput::Kept).await;
        }
        match delivery.timer {
            None => target.handoff_now.raised().await,
            Some(at) if wait(node, target.handoff_now.raised(), at).await => {}
            Some(_) => {
                delivery.timer = None;
                delivery.step(node, HandoffInput::Timer).await;
            }
        }
    }
}

struct Delivery {
    peer: NodeId,
    machine: Handoff,
    timer: Option<Tick>,
    /// Hints whose removal the disk has not taken yet, because it is full.
    to_remove: Vec<u64>,
}

impl Delivery {
    /// Gives the state machine an input, and carries out its effects until none is left.
    async fn step(&mut self, node: &Node<impl Env>, input: HandoffInput) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let (mut effects, mut notes, mut batch) = (Vec::new(), Notes::default(), VecDeque::new());
            self.machine.step(node.now(), input, &mut effects, &mut notes);
            node.observe_marks(notes.take());
            for effect in effects {
                match effect {
                    HandoffEffect::Load { after, count_max } => {
                        let hints = node.disk.load_hints(self.peer, after, count_max).await;
                        inputs.push_back(HandoffInput::Loaded { hints, now_ms: node.now_ms() });
                    }
                    HandoffEffect::Send { seq, hint } => batch.push_back((seq, hint)),
                    HandoffEffect::Remove { seqs, why } => {
                        node.env.observe(Event::HintsRemoved(self.peer, why, seqs.len() as u64));
                        if why != Removed::Delivered {
                            lag::hint_dropped(node, self.peer);
                        }
                        self.to_remove.extend(seqs);
                        self.remove(node);
                    }
                    HandoffEffect::SetTimer(at) => self.timer = Some(at),
                }
            }
            while !batch.is_empty() {
                inputs.extend(self.send(node, &mut batch).await);
            }
        }
    }

    fn remove(&mut self, node: &Node<impl Env>) {
        while self.to_remove.pop_if(|seq| node.disk.remove_hint(self.peer, *seq).is_ok()).is_some() {}
    }

    /// Sends as many hints of a batch as fit into one message.
    async fn send(&self, node: &Node<impl Env>, batch: &mut VecDeque<(u64, Hint)>) -> Vec<HandoffInput> {
        let (mut seqs, mut calls, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut cleared = Vec::new();
        if let Some(kept_ms) = batch.iter().map(|(_, hint)| hint.kept_ms).max() {
            let age_micros = node.now_ms().saturating_sub(kept_ms).saturating_mul(1_000);
            worst_case::delay(node, Tick(node.now().0.saturating_sub(age_micros))).await;
        }
        while bytes < MESSAGE_BYTES_MAX
            && let Some((seq, Hint { bucket, key, delta, .. })) = batch.pop_front()
        {
            if node.layout().is_retired(bucket) {
                cleared.push(HandoffInput::Answered { seq, reply: Some(ReplicaReply::Stored) });
                continue;
            }
            let request = ReplicaRequest::Replicate { strict: None, delta };
            let call = ReplicaCall { bucket, key, micros_left: node.settings.timing.answer_within, request };
            bytes += call.bytes();
            seqs.push(seq);
            calls.push(call);
        }
        let mut replies = match ask(node, self.peer, TaskRequest::Replica(Calls(calls))).await {
            Ok(TaskResponse::Replica(replies)) => replies.into_iter(),
            _ => Vec::new().into_iter(),
        };
        seqs.into_iter().map(|seq| HandoffInput::Answered { seq, reply: replies.next() }).chain(cleared).collect()
    }
}

/// Readdresses hints whose targets no longer replicate their keys, as long as the node runs.
pub async fn keep_readdressing(node: &Node<impl Env>) {
    loop {
        let mut pause = READDRESS_EVERY;
        for target in node.disk.hint_targets() {
            if let Err(refusal) = readdress(node, target).await {
                tracing::debug!(peer = %target, %refusal, "hints are not given to the present homes yet");
                pause = super::sync::AGAIN;
            }
        }
        wait(node, node.readdress_now.raised(), node.now().after(pause)).await;
    }
}

/// Readdresses the hints for `target` whose keys it no longer replicates.
///
/// # Errors
/// The hints could not be readdressed. The remaining hints keep their target.
pub async fn readdress(node: &Node<impl Env>, target: NodeId) -> Result<(), Refusal> {
    let mut after = 0;
    loop {
        let page = node.disk.load_hints(target, after, PAGE).await;
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = *last;
        for (seq, found) in page {
            let layout = node.layout();
            let Found::Hint(hint) = found else {
                // A former member has no delivery task that would remove the entry.
                if layout.is_former_member(target) {
                    node.disk.remove_hint(target, seq)?;
                }
                continue;
            };
            if layout.is_retired(hint.bucket) {
                node.disk.remove_hint(target, seq)?;
                continue;
            }
            let Some(placed) = layout.of_part(node.locate(hint.bucket, &hint.key).part()) else { continue };
            let is_purged = node.storage.purged().left_of(&hint.delta).is_some();
            let Some(new_hint_targets) = new_hint_targets(placed, target, hint.only_copy && !is_purged) else {
                continue;
            };
            new_hint_targets.iter().try_for_each(|new_target| hand_to(node, *new_target, &hint))?;
            // Writes become durable in order, so no crash keeps the removal and loses the new hints.
            node.disk.remove_hint(target, seq)?;
        }
        node.disk.sync().await?;
        node.env.yield_now().await;
    }
}

fn hand_to(node: &Node<impl Env>, new_target: NodeId, hint: &Hint) -> Result<(), Refusal> {
    if new_target != node.me() {
        return node.disk.write_hint(new_target, hint).map(drop);
    }
    let request = ReplicaRequest::Replicate { strict: None, delta: hint.delta.clone() };
    match replica::serve(node, &node.locate(hint.bucket, &hint.key), &request, true).reply {
        ReplicaReply::Refused(refusal) => Err(refusal),
        _ => Ok(()),
    }
}
