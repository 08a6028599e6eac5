//! This node's own replica, at work on its store. [`quorate_node::replica`] decides.

use quorate_node::replica::{self, Replica, Served, Terms};
use quorate_node::task::Tasks;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Siblings, Tick};

use crate::node::Node;
use crate::topology::Map;

/// Serves one request. A newer layout waits until that is done.
pub(crate) fn serve(node: &Node, key: &StorageKey, request: &ReplicaRequest, is_hint: bool) -> Served {
    replica::serve(Acting { node, map: &node.placement.map() }, key, request, is_hint)
}

/// The node, and the layout that it acts by.
struct Acting<'a> {
    node: &'a Node,
    map: &'a Map,
}

impl Replica for Acting<'_> {
    fn serves(&self) -> Result<(), Refusal> {
        self.node.refusal().map_or(Ok(()), Err)
    }

    fn now(&self) -> Tick {
        self.node.clock.tick()
    }

    fn tasks(&self) -> &Tasks {
        &self.node.tasks
    }

    fn follow(&mut self, sent: &Siblings) {
        self.node.clock.follow(sent);
    }

    fn apply(&mut self, key: &StorageKey, request: &ReplicaRequest, is_hint: bool) -> Served {
        let Self { node, map } = *self;
        let Some(bucket) = map.buckets.get(&key.bucket()) else { return Served::refused(Refusal::UnknownBucket) };
        let Some(place) = node.placement.place_in(map, bucket, key.partition()) else {
            return Served::refused(Refusal::Malformed);
        };
        let terms =
            Terms { partition: place.partition, syncs_weak: bucket.fsync_before_ack, is_hint, options: node.options };
        let served = node.store.serve(key, request, &terms);
        if let ReplicaReply::Refused(Refusal::BallotUsedTwice) = &served.reply {
            node.metrics.ballots_used_twice.inc();
            tracing::error!(bucket = %bucket.id, %request, "two states came with one ballot: a proposer is broken");
        }
        served
    }
}
