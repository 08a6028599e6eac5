//! This node's own replica, at work on its store. What it answers, and what an answer waits for, is decided in
//! [`quorate_node::replica`].

use quorate_node::StorageKey;
use quorate_node::replica::{Served, Terms, brought};
use quorate_node::request::check_key;
use quorate_protocol::BucketId;
use quorate_protocol::limits::ANSWER_BYTES_MAX;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_rpc::peer::ReplicaCall;
use tokio::task::coop::consume_budget;

use crate::node::Node;
use crate::pull::give_way;

/// Serves the requests of another node's message, and waits until the answers may leave. A delivered hint (`are_hints`)
/// is synced in any bucket: its keeper forgets it upon the answer.
pub(crate) async fn serve(node: &Node, calls: &[ReplicaCall], are_hints: bool) -> Vec<ReplicaReply> {
    let (begun, mut served) = (node.clock.tick(), Vec::with_capacity(calls.len()));
    let mut bytes = 0;
    for (place, call) in calls.iter().enumerate() {
        // Many reads of the store in a row would hold up the thread for everybody else.
        if are_hints {
            give_way(place).await;
        }
        consume_budget().await;
        served.push(if node.clock.tick().since(begun) >= call.micros_left {
            refused(Refusal::Expired)
        } else if bytes > ANSWER_BYTES_MAX && brought(&call.request).is_none() {
            // The answer is full: what it asks for is not even loaded.
            refused(Refusal::Overloaded)
        } else {
            apply(node, call.bucket, &call.key, &call.request, are_hints)
        });
        bytes += served[place].reply.bytes();
    }
    // Writes become durable in their order.
    if let Some(last) = served.iter().filter_map(|served| served.after).max()
        && let Err(error) = node.store.after(last).await
    {
        let is_not_durable = |served: &&mut Served| served.after.is_some_and(|seq| !node.store.after(seq).is_durable());
        served.iter_mut().filter(is_not_durable).for_each(|served| *served = refused(error.refusal()));
    }
    served.into_iter().map(|served| served.reply).collect()
}

fn refused(refusal: Refusal) -> Served {
    Served { reply: ReplicaReply::Refused(refusal), after: None, is_undecided: None }
}

/// Applies one request, of this node's own coordinator or of another node's.
pub(crate) fn apply(node: &Node, bucket: BucketId, key: &[u8], request: &ReplicaRequest, is_hint: bool) -> Served {
    if let Some(refusal) = node.refusal() {
        return refused(refusal);
    }
    // A newer layout waits until what is done by this one is done.
    let acting = node.placement.map();
    if check_key(key).is_err() {
        return refused(Refusal::Malformed);
    }
    let Some(properties) = acting.buckets.get(&bucket) else { return refused(Refusal::UnknownBucket) };
    if let Some(sent) = brought(request) {
        node.clock.follow(sent);
    }
    let place = node.placement.place(properties, key);
    let key = StorageKey::new(place.partition, bucket, key);
    let terms =
        Terms { partition: place.record, syncs_weak: properties.fsync_before_ack, is_hint, options: node.options };
    let served = node.store.serve(&key, request, &terms);
    if let ReplicaReply::Refused(Refusal::BallotUsedTwice) = &served.reply {
        node.metrics.ballots_used_twice.inc();
        tracing::error!(%bucket, %request, "two states came with one ballot: a proposer is broken");
    }
    if let Some(is_undecided) = served.is_undecided {
        node.undecided.lock().note(&key, is_undecided, node.clock.tick());
    }
    served
}
