//! Relaying: a mutation for several replicas in another region crosses the wide-area link once.
//!
//! **Promise.** An operation cannot tell a relayed request from a direct one. Each replica replies for itself, and no
//! node acts on a message from a process that it would refuse on a connection.
//!
//! **Rules.**
//! - *Upon equal mutations for several replicas in one other region*: send one to the first of them, the
//!   [relay](crate::service::relay). A stalled replica gets its own. `Prepare` and `Learn` take the same route as
//!   `Accept`, or they would overtake the `Accept`.
//! - *Upon an offer* (a write that takes one round trip, and that a replica may decline): send it directly. A replica
//!   may store a relayed copy and refuse the direct one, and the coordinator would conclude that the write is stored
//!   nowhere.
//! - *Upon the relay's response*: deliver each reply that is from the known incarnation of its replica, unless the
//!   layout has changed.
//! - *Upon a missing reply, or a silent relay*: send the request directly.
//! - *Upon a full queue*: refuse the request. Its operation keeps a hint.

use std::collections::BTreeMap;
use std::sync::Mutex;

use futures::channel::mpsc;
use futures::{StreamExt, stream};
use quorate_protocol::machine::Input;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Defect, Tick};
use quorate_ring::NodeId;

use super::deliver;
use super::operation::Outgoing;
use crate::admission::memory::{Reservation, SMALL_BYTES};
use crate::membership::stalls;
use crate::message::{Calls, Relay, Relayed, ReplicaCall, TaskRequest, TaskResponse};
use crate::task::lock;
use crate::{Env, Node};

/// Most requests in one message, and the bytes after which none is added.
const BATCH_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A request for a relay, and the other replicas that the request is for. The reservations bound the queue.
type Waiting = (Outgoing, Vec<NodeId>, Reservation);

/// The queue to the task that talks to relays.
#[derive(Debug)]
pub(crate) struct Queue(mpsc::UnboundedSender<Waiting>, Mutex<Option<mpsc::UnboundedReceiver<Waiting>>>);

impl Default for Queue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded();
        Self(sender, Mutex::new(Some(receiver)))
    }
}

/// Sends the requests of one step, through relays where that saves a crossing.
pub(super) fn send(node: &Node<impl Env>, requests: impl IntoIterator<Item = Outgoing>) {
    let mut far: Vec<(Outgoing, Vec<NodeId>)> = Vec::new();
    for request in requests {
        let to = request.to;
        let is_offer = matches!(request.call.request, ReplicaRequest::Offer { .. });
        if is_offer || !node.is_far(to) || !request.call.request.is_mutation() || stalls::is_late(node, to, node.now())
        {
            node.env.send(request);
            continue;
        }
        let mut of_operation = far.iter_mut().rev().take_while(|(first, _)| first.from == request.from);
        let same = of_operation.find(|(first, others)| {
            let is_further = first.to != to && !others.contains(&to);
            is_further && node.region_of(first.to) == node.region_of(to) && first.call == request.call
        });
        match same {
            Some((_, others)) => others.push(to),
            None => far.push((request, Vec::new())),
        }
    }
    for (request, mut others) in far {
        if others.is_empty() {
            node.env.send(request);
        } else if let Some(memory) = node.memory.far.take_shared(SMALL_BYTES + request.call.bytes()) {
            others.sort_unstable();
            let _unless_the_node_stops = node.relays.0.unbounded_send((request, others, memory));
        } else {
            others.push(request.to);
            others.into_iter().for_each(|to| answer(node, &request, to, ReplicaReply::Refused(Refusal::Overloaded)));
        }
    }
}

fn answer(node: &Node<impl Env>, request: &Outgoing, from: NodeId, reply: ReplicaReply) {
    if request.is_awaited {
        deliver(node, request.from, Input::Reply { from, reply });
    }
}

/// Sends the queued requests to their relays, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let Some(queue) = lock(&node.relays.1).take() else { return };
    let batches = queue.ready_chunks(BATCH_MAX).flat_map(|waiting| stream::iter(batches(waiting)));
    batches.for_each_concurrent(None, |batch| exchange(node, batch)).await;
}

/// Splits requests into batches for the same replicas, and keeps the order of the requests.
fn batches(waiting: Vec<Waiting>) -> Vec<Vec<Waiting>> {
    let (mut full, mut open) = (Vec::new(), BTreeMap::<_, (Vec<Waiting>, usize)>::new());
    for next in waiting {
        let (batch, bytes) = open.entry((next.0.to, next.1.clone())).or_default();
        if *bytes >= BATCH_BYTES_MAX {
            full.push(std::mem::take(batch));
            *bytes = 0;
        }
        *bytes += next.0.call.bytes();
        batch.push(next);
    }
    full.extend(open.into_values().map(|(batch, _)| batch));
    full
}

/// Sends a batch of requests through the relay, and delivers the replies. A request that gets no reply is sent directly
/// to the replica.
async fn exchange(node: &Node<impl Env>, batch: Vec<Waiting>) {
    let (relay, others) = (batch[0].0.to, &batch[0].1);
    let relayed = ask_relay(node, &batch).await;
    let acks_for_itself = !node.options().has(Defect::RelayAcksForRegion);
    for to in [relay].into_iter().chain(others.iter().copied()) {
        let found = relayed.iter().find(|it| it.replica == to || !acks_for_itself);
        for (index, (request, ..)) in batch.iter().enumerate() {
            match found.and_then(|it| it.replies.get(index)) {
                Some(reply) => answer(node, request, to, reply.clone()),
                None if node.now() >= request.deadline => {}
                None if node.is_up(to) => node.env.send(Outgoing { to, call: request.call.clone(), ..*request }),
                None if request.is_awaited => deliver(node, request.from, Input::PeerDown(to)),
                None => {}
            }
        }
    }
}

/// Sends a batch to its relay, and returns the replies that count. The relay gets half of the time, so that direct
/// requests can follow.
async fn ask_relay(node: &Node<impl Env>, batch: &[Waiting]) -> Vec<Relayed> {
    let (relay, others, now, epoch) = (batch[0].0.to, batch[0].1.clone(), node.now(), node.epoch());
    let call = |(it, ..): &Waiting| ReplicaCall { micros_left: it.deadline.since(now), ..it.call.clone() };
    let calls = Calls(batch.iter().map(call).collect());
    let within = calls.0.iter().map(|call| call.micros_left / 2).fold(2 * node.peers.distance(relay), u64::max);
    let request = TaskRequest::Relay(Relay { origin: (node.me(), node.storage.incarnation), calls, others });
    match stalls::forwarded(node, relay, Some(Tick(0)), node.env.ask(relay, request, within)).await {
        Ok(TaskResponse::Relayed(mut relayed)) if node.epoch() == epoch => {
            relayed.retain(|it| node.storage.peers.incarnation(it.replica) == Some(it.incarnation));
            relayed
        }
        _ => Vec::new(),
    }
}
