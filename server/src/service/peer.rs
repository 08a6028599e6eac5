//! What other nodes may ask.
//!
//! Mutations go on when the caller gives up: only the wait for their sync is aborted, never the store's commit.

use std::sync::Arc;

use futures::FutureExt;
use quorate_node::layout::Layout;
use quorate_node::purged::Retired;
use quorate_node::range::HeldPage;
use quorate_protocol::BucketId;
use quorate_protocol::limits::ANSWER_BYTES_MAX;
use quorate_protocol::outcome::Failure;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_protocol::runs::RunId;
use quorate_ring::NodeId;
use quorate_rpc::kv::{WriteReply, WriteRequest};
use quorate_rpc::peer::{
    Calls, DeletedKeys, LeavesPage, LeavesRequest, Parts, Peer, PeerRequest, PeerResponse, Pong, PurgedKeys,
    RangeRequest, Replies, Taken, Word,
};
use quorate_rpc::tarpc::Request;
use quorate_rpc::tarpc::context::Context;
use quorate_rpc::tarpc::server::Serve;

use super::calls::Work;
use crate::coordinator;
use crate::layout;
use crate::node::Node;
use crate::pull;
use crate::purge;
use crate::replica;

/// One other node's connection.
#[derive(Clone)]
pub(crate) struct PeerService {
    pub(crate) node: Arc<Node>,
    /// The other node, and which process of it.
    pub(crate) from: NodeId,
    pub(crate) run: RunId,
    /// The connection carries hints.
    pub(crate) carries_hints: bool,
}

impl PeerService {
    /// Begins a call. The frequent one goes straight to its handler, as in
    /// [`KvService::begin`](super::KvService::begin).
    pub(crate) fn begin(&self, Request { context, message, .. }: Request<PeerRequest>) -> Work<'_, PeerResponse> {
        match message {
            PeerRequest::Replica { calls, word } => {
                self.clone().replica(context, calls, word).map(|answer| Ok(PeerResponse::Replica(answer))).boxed()
            }
            message => self.clone().serve().serve(context, message).boxed(),
        }
    }
}

impl Peer for PeerService {
    async fn replica(self, _: Context, Calls(calls): Calls, word: Word) -> Replies {
        let node = &self.node;
        node.store.peer_told(self.from, self.run, word.position);
        if !layout::hear(node, self.from, &word).await {
            let refused = vec![ReplicaReply::Refused(Refusal::StoreFailed); calls.len()];
            return Replies { replies: refused, word: layout::word(node, word.epoch) };
        }
        let mut replies = replica::serve(node, &calls, self.carries_hints).await;
        keep_within(&mut replies, ANSWER_BYTES_MAX);
        Replies { replies, word: layout::word(node, word.epoch) }
    }

    async fn forward(self, _: Context, request: WriteRequest) -> Result<WriteReply, Failure> {
        Box::pin(coordinator::forwarded(&self.node, request)).await
    }

    async fn range(self, _: Context, request: RangeRequest) -> Result<HeldPage, Refusal> {
        Box::pin(coordinator::range_here(&self.node, request)).await
    }

    async fn sums(self, _: Context, Parts(parts): Parts) -> Vec<Option<u64>> {
        pull::sums(&self.node, self.from, &parts)
    }

    async fn leaves(self, _: Context, request: LeavesRequest) -> Result<LeavesPage, Refusal> {
        Box::pin(pull::list(&self.node, request)).await
    }

    async fn retire(
        self,
        _: Context,
        bucket: BucketId,
        DeletedKeys(keys): DeletedKeys,
    ) -> Result<Vec<Retired>, Refusal> {
        Box::pin(purge::retire(&self.node, bucket, keys)).await
    }

    async fn ping(self, _: Context, word: Word) -> Pong {
        let Self { node, from, run, .. } = &self;
        node.store.peer_told(*from, *run, word.position);
        layout::hear(node, *from, &word).await;
        let word = layout::word(node, word.epoch);
        Pong { wall_ms: node.clock.wall_ms(), tick: node.clock.tick().0, word }
    }

    async fn purged(self, _: Context) -> Result<PurgedKeys, Refusal> {
        self.node.refusal().map_or(Ok(()), Err)?;
        let purged = self.node.store.purged();
        let parts = purged.parts().map(|part| (part.node, part.boot, part.number, purged.part(part).into()));
        Ok(PurgedKeys { past: purged.past(), parts: parts.collect() })
    }

    async fn ready(self, _: Context, layout: Arc<Layout>) {
        layout::ready(&self.node, &layout).await;
    }

    async fn taken(self, _: Context, taken: Taken) {
        layout::heard_taken(&self.node, self.from, &taken);
    }
}

/// Refuses the states that would make the answer too long: those that come after others may be asked for again, one
/// that is too long alone cannot be sent at all.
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
    use bytes::Bytes;
    use quorate_protocol::hlc::Hlc;
    use quorate_protocol::{Actor, Body, Context, Dot, KeyEpoch, Siblings, Version};
    use quorate_ring::NodeId;

    use super::*;

    fn state(bytes: usize) -> ReplicaReply {
        let dot = Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n: 1 };
        let version = Version { body: Body::Value(Bytes::from(vec![0; bytes])), hlc: Hlc(1), op: None };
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
