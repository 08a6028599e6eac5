//! Answering other nodes. Whoever runs the node has had it [`hear`] the sender's layout before.

use std::sync::Arc;

use quorate_protocol::limits::ANSWER_BYTES_MAX;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_ring::NodeId;

use super::scan;
use crate::admission::quota;
use crate::env::{Runtime, Storage};
use crate::message::{Answer, Calls, Question, ReplicaCall};
use crate::reconfiguration::{layout, upgrade};
use crate::repair::{sync, tombstones};
use crate::replica::{Served, brought};
use crate::task::Throttle;
use crate::transaction::recovery;

/// Requests of clients that are served in a row before others have a turn.
const IN_A_ROW: usize = 128;

/// Learns the layout that has come with a peer's message, before anything else of the message is looked at.
///
/// # Errors
/// What all requests of the message are answered with. Its answers to this node's own requests count all the same.
pub async fn hear(node: &impl Runtime, peer: NodeId, layout: &Arc<Layout>) -> Result<(), Refusal> {
    layout::learn(node, layout).await.map_err(|error| {
        tracing::warn!(%peer, epoch = %layout.epoch(), %error, "a newer layout is not in force here");
        Refusal::StoreFailed
    })
}

/// Answers what a task of another node asks.
pub async fn answer(node: &impl Runtime, from: NodeId, question: Question) -> Answer {
    let answer = match question {
        Question::Ping => Ok(Answer::Done),
        Question::Replica(Calls(calls)) => Ok(Answer::Replica(replica(node, &calls, true).await)),
        Question::Range(request) => scan::held(node, request).await.map(Answer::Range),
        Question::Sums(parts) => sync::sums(node, from, &parts).map(Answer::Sums),
        Question::Keys(request) => sync::keys(node, request).await.map(Answer::Keys),
        Question::Versions(bucket, key, after) => sync::versions(node, bucket, &key, after).await,
        Question::Purged => tombstones::remembered(node).map(Answer::Purged),
        Question::Retire(bucket, keys) => tombstones::retire(node, bucket, &keys).await.map(Answer::Retire),
        Question::Usage(buckets) => Ok(Answer::Usage(quota::held(node, &buckets))),
        Question::Taken(taken) => {
            layout::note_taken(node, from, &taken);
            Ok(Answer::Done)
        }
        Question::Propose(proposal) => Ok(Answer::Proposed(Box::new(recovery::propose(node, *proposal).await))),
        Question::Finished(ids) => {
            node.tasks().finished(&ids);
            Ok(Answer::Done)
        }
        Question::Store(layout) => layout::store_ahead(node, &layout).await.map(|()| Answer::Done),
        Question::MarkDirectory(version) => upgrade::mark(node, version).await.map(|()| Answer::Done),
        Question::Reached => Ok(Answer::Reached(crate::reconfiguration::reachability::reached_by(node))),
        Question::Stopping(run) => {
            node.stopping(from, run);
            Ok(Answer::Done)
        }
    };
    answer.unwrap_or_else(Answer::Refused)
}

/// Serves the requests of one message, and waits until the replies may leave. What comes from a task (`is_background`)
/// is synced in any bucket, because the keeper of a hint forgets it upon the reply.
pub async fn replica(node: &impl Runtime, calls: &[ReplicaCall], is_background: bool) -> Vec<ReplicaReply> {
    let (began, mut bytes) = (node.now(), 0);
    let (mut replies, mut waiting) = (Vec::with_capacity(calls.len()), Vec::new());
    let (mut spent, mut throttle) = (0, Throttle::new(began));
    for (place, call) in calls.iter().enumerate() {
        if is_background {
            throttle.next(node).await;
            spent = node.now().since(began);
        } else if place % IN_A_ROW == IN_A_ROW - 1 {
            node.give_way().await;
            spent = node.now().since(began);
        }
        let Served { reply, after, .. } = if spent >= call.micros_left {
            Served::refused(Refusal::Expired)
        } else if bytes > ANSWER_BYTES_MAX && brought(&call.request).is_none() {
            // The answer is full: what it asks for is not even loaded.
            Served::refused(Refusal::Overloaded)
        } else {
            node.serve(call.bucket, &call.key, &call.request, is_background)
        };
        bytes += reply.bytes();
        replies.push(reply);
        waiting.extend(after.map(|seq| (seq, place)));
    }
    // Writes become durable in their order: once one is, all before it are.
    waiting.sort_unstable();
    while let Some((seq, place)) = waiting.pop() {
        let Err(refusal) = node.storage().durable(seq).await else { break };
        replies[place] = ReplicaReply::Refused(refusal);
    }
    if bytes > ANSWER_BYTES_MAX {
        keep_within(&mut replies, ANSWER_BYTES_MAX);
    }
    replies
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
    use quorate_protocol::version::hlc::Hlc;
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
