//! Peer requests: serves the requests of other nodes.
//!
//! A message may carry a newer cluster layout. The environment passes that layout to [`hear`] before any request of the
//! message is served.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_protocol::limits::ANSWER_BYTES_MAX;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_ring::NodeId;

use super::read_many::replica::STATES_BYTES_MAX;
use super::{bounded, feed, read_many, relay, scan};
use crate::admission::quota;
use crate::env::Event;
use crate::membership::{impairment, lag};
use crate::message::{Calls, ReplicaCall, TaskRequest, TaskResponse};
use crate::reconfiguration::{clear, healing, layout, reachability, upgrade};
use crate::repair::{sync, tombstones};
use crate::replica::acknowledgement::until_durable;
use crate::replica::loading::{Load, load_all};
use crate::replica::pages::fetch::{self, FETCH_MICROS};
use crate::replica::{Served, brought, disk_latency, worst_case};
use crate::snapshot::participant;
use crate::task::{Throttle, lock, wait};
use crate::transaction::coordinator;
use crate::{Env, Node, replica};

/// Replica requests that the node serves for clients before it yields to other tasks.
const YIELD_EVERY: usize = 128;

/// The time after which the node yields to other tasks, in microseconds. A request about a collection may cost as much
/// as thousands of other requests, so counting requests is not enough.
const YIELD_MICROS: u64 = 2_000;

/// Learns the layout in a peer's message. This must come before any other use of the message.
///
/// The caller must run this future to its end, see [`layout::learn`].
///
/// # Errors
/// The layout could not be applied. The error is the refusal for all requests in the message. The message's replies to
/// this node's own requests still count.
pub async fn hear(node: &Node<impl Env>, peer: NodeId, layout: &Arc<Layout>) -> Result<(), Refusal> {
    layout::learn(node, layout).await.map_err(|error| {
        tracing::warn!(%peer, epoch = %layout.epoch(), %error, "could not apply a newer layout");
        Refusal::StoreFailed
    })
}

/// Answers the request of a peer's task.
pub async fn answer(node: &Node<impl Env>, from: NodeId, request: TaskRequest) -> TaskResponse {
    let answer = match request {
        TaskRequest::Ping => Ok(TaskResponse::Done),
        TaskRequest::Replica(Calls(calls)) => Ok(TaskResponse::Replica(for_repair(node, &calls).await)),
        TaskRequest::Range(request) => scan::answer(node, request).await,
        TaskRequest::RangeTo(end, it) => scan::answer(node, it.with(end, None)).await,
        TaskRequest::RangeShare(bytes, end, it) => scan::answer(node, it.with(end, Some(bytes))).await,
        TaskRequest::RangeUnless(it) => scan::equal::answer(node, *it).await.map(TaskResponse::Differences),
        TaskRequest::Census(request) => scan::count::answer(node, &request).await.map(TaskResponse::Census),
        TaskRequest::ReadWithin(read) => Box::pin(bounded::answer(node, *read)).await,
        TaskRequest::ReadMany(terms, it) => {
            Ok(Box::pin(read_many::replica::answer(node, terms, &it, STATES_BYTES_MAX)).await)
        }
        TaskRequest::Sums(parts) => sync::sums(node, from, &parts).map(TaskResponse::Sums),
        TaskRequest::Keys(request) => sync::keys(node, request).await.map(TaskResponse::Keys),
        TaskRequest::Versions(bucket, key, after) => sync::versions(node, bucket, &key, after).await,
        TaskRequest::Purged => Err(Refusal::Malformed),
        TaskRequest::PurgedPage(since, after) => tombstones::page(node, since, after).map(TaskResponse::PurgedPage),
        TaskRequest::Copy(part, after) => sync::copy::page(node, part, after).await.map(TaskResponse::Copy),
        TaskRequest::Retire(bucket, keys) => tombstones::retire(node, bucket, &keys).await.map(TaskResponse::Retire),
        TaskRequest::Usage(buckets) => Ok(TaskResponse::Usage(quota::held(node, &buckets))),
        TaskRequest::Taken(taken) => {
            sync::note_pulled(node, from, &taken);
            Ok(TaskResponse::Done)
        }
        TaskRequest::Propose(proposal) => {
            Ok(TaskResponse::Proposed(Box::new(coordinator::propose(node, *proposal).await)))
        }
        TaskRequest::Finished(ids) => {
            node.finished(&ids);
            Ok(TaskResponse::Done)
        }
        TaskRequest::Release(keyspace) => Box::pin(clear::release(node, keyspace)).await.map(|()| TaskResponse::Done),
        TaskRequest::Resolve(part, others) => {
            Box::pin(clear::resolve(node, part, &others)).await.map(|()| TaskResponse::Done)
        }
        TaskRequest::Store(layout) => layout::store_ahead(node, &layout).await.map(|()| TaskResponse::Done),
        TaskRequest::MarkDirectory(version) => upgrade::mark(node, version).await.map(|()| TaskResponse::Done),
        TaskRequest::Reached => Ok(TaskResponse::Reached(reachability::reached_by(node))),
        TaskRequest::Prints(leaves, after) => sync::prints(node, &leaves, after).await.map(TaskResponse::Prints),
        TaskRequest::DiskLatency(micros) => {
            disk_latency::hear(node, from, micros);
            Ok(TaskResponse::Done)
        }
        TaskRequest::Snapshot(id, request) => participant::answer(node, id, request).await.map(TaskResponse::Snapshot),
        TaskRequest::Relay(request) => relay::serve(node, request).await.map(TaskResponse::Relayed),
        TaskRequest::Pages(bucket, key, request) => {
            Box::pin(fetch::answer(node, node.locate(bucket, &key), *request)).await
        }
        TaskRequest::Gateway(message) => Ok(TaskResponse::Gateway(to_gateway(node, from, &message))),
        TaskRequest::Poll(request) => Box::pin(sync::poll::answer(node, request)).await.map(TaskResponse::Poll),
        TaskRequest::Changes(it) => Box::pin(feed::replica::answer(node, *it)).await.map(TaskResponse::Changes),
        TaskRequest::Witness(it) => Box::pin(feed::replica::testify(node, *it)).await.map(TaskResponse::Changes),
        TaskRequest::Quiet(request) => Box::pin(feed::quiet::answer(node, &request)).await.map(TaskResponse::Quiet),
        TaskRequest::Holds(seen) => Ok(TaskResponse::Holds(feed::rollback::holds(node, seen))),
        TaskRequest::View => Ok(TaskResponse::View(Box::new(healing::view(node)))),
        TaskRequest::Misses(peers, count) => Ok(TaskResponse::Reached(impairment::hear(node, from, peers, count))),
        TaskRequest::Runs(id) => Ok(TaskResponse::Runs(node.transactions.running.has(id))),
        TaskRequest::Backlog => Ok(TaskResponse::Backlog(lag::backlog(node, from).await)),
        TaskRequest::Stopping(incarnation) => {
            node.peers.get(from).inspect(|peer| _ = peer.update(|detector| detector.stopping(incarnation)));
            node.env.observe(Event::PeerStopping(from));
            Ok(TaskResponse::Done)
        }
    };
    answer.unwrap_or_else(TaskResponse::Refused)
}

/// Serves the requests of a peer that delivers hints or pulls records.
async fn for_repair(node: &Node<impl Env>, calls: &[ReplicaCall]) -> Vec<ReplicaReply> {
    let replies = replica(node, calls, true).await;
    let pulled = calls.iter().filter(|call| !call.request.is_mutation());
    worst_case::delay_keys(node, pulled.map(|call| node.locate(call.bucket, &call.key))).await;
    replies
}

fn to_gateway(node: &Node<impl Env>, from: NodeId, message: &[u8]) -> Bytes {
    let gateway = lock(&node.gateway).as_ref().and_then(Weak::upgrade);
    gateway.map(|it| it.receive(from, message)).unwrap_or_default()
}

/// Serves the requests of one message, and waits until the replies may leave. A task's writes (`is_background`) are
/// synced in any bucket, because the sender of a hint removes it upon the reply.
pub async fn replica(node: &Node<impl Env>, calls: &[ReplicaCall], is_background: bool) -> Vec<ReplicaReply> {
    let (began, mut bytes, mut waiting) = (node.now(), 0, Vec::new());
    let mut replies = vec![ReplicaReply::Refused(Refusal::Expired); calls.len()];
    let mut faulted = Vec::new();
    let mut serve = |index: usize, key: &StorageKey, spent: u64| {
        let call = &calls[index];
        let Served { reply, after, lacks_pages, .. } = if spent >= call.micros_left {
            Served::refused(Refusal::Expired)
        } else if bytes > ANSWER_BYTES_MAX && brought(&call.request).is_none() {
            Served::refused(Refusal::Overloaded)
        } else {
            replica::serve_at(node, (key, &call.request), is_background, began.after(spent))
        };
        bytes += reply.bytes();
        faulted.extend(lacks_pages.then_some(index));
        replies[index] = reply;
        waiting.extend(after.map(|seq| (seq, index)));
        bytes > ANSWER_BYTES_MAX
    };
    if is_background {
        load_all(node, calls.iter().map(|call| node.locate(call.bucket, &call.key)).collect()).await;
    }
    let (mut spent, mut throttle, mut loads, mut is_full) = (0, Throttle::new(node.now()), Vec::new(), false);
    let mut yielded = began;
    for (index, call) in calls.iter().enumerate() {
        if brought(&call.request).is_some_and(|it| !it.is_plain()) && node.now().since(yielded) > YIELD_MICROS {
            node.env.yield_now().await;
            (yielded, spent) = (node.now(), node.now().since(began));
        }
        if is_background {
            throttle.next(node).await;
            spent = node.now().since(began);
        } else if index > 0 && index % YIELD_EVERY == 0 {
            node.env.yield_now().await;
            spent = node.now().since(began);
        }
        let key = node.locate(call.bucket, &call.key);
        // If the response is full, do not even load the record.
        let needs_load = !is_background && (!is_full || brought(&call.request).is_some());
        match needs_load.then(|| Load::of(node, &key)).flatten() {
            Some(load) => loads.push((index, load)),
            None => is_full = serve(index, &key, spent),
        }
    }
    if let Some(micros_left) = loads.iter().map(|(index, _)| calls[*index].micros_left).max() {
        let until = began.after(micros_left.min(node.settings.timing.deadline_max));
        let serve = |index, key: &StorageKey| _ = serve(index, key, node.now().since(began));
        Box::pin(wait(node, serve_loaded(node, loads, serve), until)).await;
    }
    if !faulted.is_empty() {
        for (index, Served { reply, after, .. }) in Box::pin(serve_faulted(node, calls, faulted, is_background)).await {
            replies[index] = reply;
            waiting.extend(after.map(|seq| (seq, index)));
        }
    }
    until_durable(node, &mut replies, waiting).await;
    if bytes > ANSWER_BYTES_MAX {
        keep_within(&mut replies, ANSWER_BYTES_MAX);
    }
    replies
}

/// Serves the requests that have lacked pages, in their order. These requests get little time, because the other
/// replies of the message wait for them.
async fn serve_faulted(
    node: &Node<impl Env>,
    calls: &[ReplicaCall],
    faulted: Vec<usize>,
    is_background: bool,
) -> Vec<(usize, Served)> {
    let (began, mut served) = (node.now(), Vec::new());
    let micros_max = FETCH_MICROS + 4 * node.farthest(node.peer_ids());
    for index in faulted {
        let ReplicaCall { bucket, key, micros_left, request } = &calls[index];
        let (key, deadline) = (node.locate(*bucket, key), began.after(micros_max.min(*micros_left)));
        node.env.yield_now().await;
        served.push((index, replica::serve_fetching(node, (&key, request), is_background, deadline).await));
    }
    served
}

/// Serves each request as soon as its record is in memory.
async fn serve_loaded(node: &Node<impl Env>, loads: Vec<(usize, Load)>, mut serve: impl FnMut(usize, &StorageKey)) {
    let mut loading = FuturesUnordered::new();
    for (index, mut load) in loads {
        loading.push(async move {
            load.wait(node).await;
            (index, load)
        });
    }
    while let Some((index, load)) = loading.next().await {
        serve(index, &load.key);
    }
}

/// Refuses the states that would make the response too long. The peer may retry those refused as `Overloaded`. A state
/// that is too long by itself can never be sent.
fn keep_within(answers: &mut [ReplicaReply], bytes_max: usize) {
    let mut bytes = 0;
    for answer in answers {
        let more = answer.bytes();
        if more == 0 {
            continue;
        }
        if bytes + more <= bytes_max {
            bytes += more;
        } else {
            let refusal = if more > bytes_max { Refusal::TooLarge } else { Refusal::Overloaded };
            *answer = ReplicaReply::Refused(refusal);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::{Actor, Body, Context, Dot, KeyEpoch, Siblings, Version};
    use quorate_ring::NodeId;

    use super::*;

    fn state(bytes: usize) -> ReplicaReply {
        let dot = Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n: 1 };
        let version =
            Version { body: Body::Value(Bytes::from(vec![0; bytes])), hlc: Hlc(1), op: None, is_blind: false };
        ReplicaReply::State { siblings: Siblings::delta(Context::empty(), dot, version) }
    }

    #[test]
    fn an_answer_that_would_be_too_long_is_cut_and_says_which_kind_of_too_long() {
        let mut answers = vec![state(600), state(600), ReplicaReply::Stored, state(5_000), state(10)];
        keep_within(&mut answers, 1_000);
        let refused = |refusal| ReplicaReply::Refused(refusal);
        assert_eq!(
            answers,
            [state(600), refused(Refusal::Overloaded), ReplicaReply::Stored, refused(Refusal::TooLarge), state(10)]
        );
    }
}
