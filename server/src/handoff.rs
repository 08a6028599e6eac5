//! Delivering hints: the driver of `quorate_anti_entropy::handoff`, one task per peer.
//!
//! Hints travel over a connection of their own, so that a peer that comes back to many of them serves requests
//! meanwhile.

mod departed;

pub(crate) use departed::departed;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_anti_entropy::{Found, Handoff, HandoffEffect, HandoffInput, HandoffOptions, Hint, Removed};
use quorate_protocol::Tick;
use quorate_protocol::notes::Notes;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_rpc::hello::Class;
use quorate_rpc::peer::{Calls, PeerClient, ReplicaCall};
use tokio::time::{MissedTickBehavior, interval, sleep_until};

use crate::metrics::Dropped;
use crate::node::Node;
use crate::peers::{Peer, context, dial};

/// How often a peer that is up is looked at for hints kept meanwhile.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Longest wait for a batch of hints to be acknowledged.
const DELIVERY_DEADLINE: Duration = Duration::from_secs(10);

/// Begins to deliver hints, as long as the node runs.
pub(crate) fn start(node: &Arc<Node>) {
    begin(node, node.peers.all());
    tokio::spawn(departed::watch(Arc::clone(node)));
}

/// Delivers hints to these peers, as long as they are members.
pub(crate) fn begin(node: &Arc<Node>, peers: Vec<Arc<Peer>>) {
    for peer in peers {
        tokio::spawn(deliver(Arc::clone(node), peer));
    }
}

fn age_ms_max(node: &Node) -> u64 {
    u64::try_from(node.config.hints.age_max.as_millis()).unwrap_or(u64::MAX)
}

/// Bytes after which a message of hints is closed; the hint that reaches it still belongs to it.
const MESSAGE_BYTES_MAX: usize = 2 << 20;

struct Delivery {
    node: Arc<Node>,
    peer: Arc<Peer>,
    machine: Handoff,
    client: Option<PeerClient>,
    timer: Option<Tick>,
    /// Hints whose removal the store has not taken yet.
    left: Vec<u64>,
}

async fn deliver(node: Arc<Node>, peer: Arc<Peer>) {
    let hints = &node.config.hints;
    let options = HandoffOptions {
        batch_max: hints.replay_batch,
        backoff_micros_min: micros(hints.replay_backoff_min),
        backoff_micros_max: micros(hints.replay_backoff_max),
        age_ms_max: age_ms_max(&node),
        options: node.options,
    };
    let mut up = peer.watch();
    let ended = peer.ended.clone();
    let mut delivery =
        Delivery { node, peer, machine: Handoff::new(options), client: None, timer: None, left: Vec::new() };
    if *up.borrow_and_update() {
        delivery.input(HandoffInput::PeerUp).await;
    }
    // It goes on from round to round: whatever else happens more often must not put it off.
    let mut look = interval(LOOK_EVERY);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let timer = delivery.timer;
        tokio::select! {
            changed = up.changed() => {
                if changed.is_err() {
                    return;
                }
                let input = if *up.borrow_and_update() { HandoffInput::PeerUp } else { HandoffInput::PeerDown };
                delivery.input(input).await;
            }
            () = wait_for(&delivery.node, timer) => {
                delivery.timer = None;
                delivery.input(HandoffInput::Timer).await;
            }
            _ = look.tick() => if delivery.has_kept() {
                delivery.input(HandoffInput::Kept).await;
            },
            () = ended.cancelled() => return,
        }
    }
}

async fn wait_for(node: &Node, timer: Option<Tick>) {
    match timer {
        Some(at) => sleep_until(node.clock.instant(at)).await,
        None => std::future::pending().await,
    }
}

impl Delivery {
    fn has_kept(&self) -> bool {
        self.node.store.hint_stats(self.peer.node).count > 0
    }

    /// Feeds the machine, and everything that follows at once from it.
    async fn input(&mut self, input: HandoffInput) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut effects = Vec::new();
            self.machine.step(self.node.clock.tick(), input, &mut effects, &mut Notes::default());
            let mut batch = Vec::new();
            for effect in effects {
                match effect {
                    HandoffEffect::Load { after, count_max } => inputs.push_back(self.load(after, count_max)),
                    HandoffEffect::Send { seq, hint } => batch.push((seq, hint)),
                    HandoffEffect::Remove { seqs, why } => self.remove(seqs, why),
                    HandoffEffect::SetTimer(at) => self.timer = Some(at),
                }
            }
            if !batch.is_empty() {
                inputs.extend(self.send(batch).await);
            }
        }
    }

    fn load(&mut self, after: u64, count_max: usize) -> HandoffInput {
        self.forget();
        let page = self.node.store.hints(self.peer.node, after, count_max).unwrap_or_else(|error| {
            tracing::error!(peer = %self.peer.node, %error, "hints could not be loaded");
            Vec::new()
        });
        let hints = page.into_iter().map(|(seq, bytes)| (seq, self.found(&bytes))).collect();
        HandoffInput::Loaded { hints, now_ms: self.node.clock.now_ms() }
    }

    fn found(&self, bytes: &Bytes) -> Found {
        match postcard::from_bytes::<Hint>(bytes) {
            Ok(hint) => Found::Hint(hint),
            Err(error) => {
                tracing::error!(peer = %self.peer.node, %error, "hint is damaged and dropped");
                Found::Damaged
            }
        }
    }

    fn remove(&mut self, seqs: Vec<u64>, why: Removed) {
        let count = seqs.len() as u64;
        match why {
            Removed::Delivered => drop(self.node.metrics.hints_replayed.inc_by(count)),
            Removed::Expired => self.node.hints_dropped(self.peer.node, Dropped::Expired, count),
            Removed::GivenUp => {
                tracing::warn!(peer = %self.peer.node, count, "hints are given up: the peer will never take them");
                self.node.hints_dropped(self.peer.node, Dropped::Refused, count);
            }
        }
        self.left.extend(seqs);
        self.forget();
    }

    /// Removes hints from the store. What it does not take now, because its disk is full, is removed before the next
    /// page is loaded.
    fn forget(&mut self) {
        while let Some(seq) = self.left.last().copied() {
            if let Err(error) = self.node.store.remove_hints(self.peer.node, [seq]) {
                tracing::debug!(peer = %self.peer.node, %error, "delivered hints are not removed yet");
                return;
            }
            self.left.pop();
        }
    }

    /// Sends a batch, in messages that are not too long.
    async fn send(&mut self, batch: Vec<(u64, Hint)>) -> Vec<HandoffInput> {
        let mut inputs = Vec::with_capacity(batch.len());
        let mut hints = batch.into_iter().peekable();
        while hints.peek().is_some() {
            let (mut seqs, mut calls, mut bytes) = (Vec::new(), Vec::new(), 0);
            while let Some((seq, hint)) = hints.next_if(|_| bytes < MESSAGE_BYTES_MAX) {
                seqs.push(seq);
                let call = call(hint);
                bytes += call.bytes();
                calls.push(call);
            }
            let replies = self.call(calls).await.unwrap_or_default();
            let replies = replies.into_iter().map(Some).chain(std::iter::repeat(None));
            inputs.extend(seqs.into_iter().zip(replies).map(|(seq, reply)| HandoffInput::Answered { seq, reply }));
        }
        inputs
    }

    async fn call(&mut self, calls: Vec<ReplicaCall>) -> Option<Vec<ReplicaReply>> {
        if self.client.is_none() {
            self.client = dial(&self.node, self.peer.node, &self.peer.address, Class::Bulk)
                .await
                .ok()
                .map(|connection| connection.calls);
        }
        let answers =
            self.client.as_ref()?.replica(context(DELIVERY_DEADLINE), Calls(calls), self.peer.word(&self.node)).await;
        if answers.is_err() {
            self.client = None;
        }
        Some(answers.ok()?.replies)
    }
}

fn call(hint: Hint) -> ReplicaCall {
    ReplicaCall {
        bucket: hint.bucket,
        key: hint.key,
        micros_left: micros(DELIVERY_DEADLINE),
        request: ReplicaRequest::Replicate { strict: None, delta: hint.delta },
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
