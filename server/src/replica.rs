//! This node's own replica, at work on its store. What it answers, and what an answer waits for, is decided in
//! [`quorate_node::replica`].

use quorate_node::StorageKey;
use quorate_node::replica::{Served, Terms, brought};
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::validate::check_key;

use crate::node::Node;

/// Applies one request, of this node's own coordinator or of another node's.
pub(crate) fn apply(node: &Node, key: &StorageKey, request: &ReplicaRequest, is_hint: bool) -> Served {
    if let Some(refusal) = node.refusal() {
        return Served::refused(refusal);
    }
    // A newer layout waits until what is done by this one is done.
    let (acting, bucket) = (node.placement.map(), key.bucket());
    if check_key(key.key()).is_err() {
        return Served::refused(Refusal::Malformed);
    }
    let Some(properties) = acting.buckets.get(&bucket) else { return Served::refused(Refusal::UnknownBucket) };
    if let Some(sent) = brought(request) {
        node.clock.follow(sent);
    }
    let Some(place) = node.placement.place_in(&acting, properties, key.partition()) else {
        return Served::refused(Refusal::Malformed);
    };
    let terms =
        Terms { partition: place.partition, syncs_weak: properties.fsync_before_ack, is_hint, options: node.options };
    let served = node.store.serve(key, request, &terms);
    if let ReplicaReply::Refused(Refusal::BallotUsedTwice) = &served.reply {
        node.metrics.ballots_used_twice.inc();
        tracing::error!(%bucket, %request, "two states came with one ballot: a proposer is broken");
    }
    node.tasks.served(key, &served, is_hint, || node.clock.tick());
    served
}
