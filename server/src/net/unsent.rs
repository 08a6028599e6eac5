//! Backpressure for slow readers: bounds the bytes of unsent answers.
//!
//! **Promise.** However many requests a caller sends and however slowly it reads, the node holds at most
//! [`UNSENT_BYTES_MAX`](crate::admission::connections::UNSENT_BYTES_MAX) of large answers for its connection. Beyond
//! that, it answers `Overloaded`, which is small. [`crate::admission::connections`] bounds the sum over all
//! connections.
//!
//! **How.** An answer reserves memory until it is in the transport's buffer, which is counted separately, or until its
//! caller cancels or leaves. Even the smallest request reserves some memory from its start: a thousand connections may
//! have a thousand each.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::admission::memory::SMALL_BYTES;
use quorate_protocol::SealedContext;
use quorate_protocol::api::collection::query::Answer;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_rpc::admin::AdminResponse;
use quorate_rpc::kv::{ChangeReply, Changed, CommitReply, KeyValueResponse, ReadReply, ScannedKey, WriteReply};
use serde::{Serialize, Serializer};

use crate::admission::connections::{ConnectionSlot, Unread};
use crate::wire::PeerResponse;

/// An answer that can report its size.
pub(crate) trait Weighed {
    /// Roughly how many bytes a refusal would save.
    fn bytes(&self) -> usize;
    /// Replaces the large parts of the answer by a refusal, as far as the node allows that.
    fn refuse(&mut self);
}

/// The bytes of an answer's context and session.
fn context_bytes(context: &SealedContext, session: Option<&SealedContext>) -> usize {
    context.as_bytes().len() + session.map_or(0, |session| session.as_bytes().len())
}

/// The bytes of the answer to a read.
fn read(reply: &ReadReply) -> usize {
    context_bytes(&reply.context, None) + reply.siblings.iter().map(|sibling| sibling.value.len()).sum::<usize>()
}

/// The bytes of the contexts in the answer to a write.
fn written(answer: &Result<WriteReply, Failure>) -> usize {
    match answer {
        Ok(reply) => {
            context_bytes(&reply.context, reply.session.as_ref()) + reply.result.as_ref().map_or(0, Bytes::len)
        }
        Err(Failure { reason: Reason::TooManySiblings { context, .. }, .. }) => context_bytes(context, None),
        Err(_) => 0,
    }
}

impl Weighed for AdminResponse {
    fn bytes(&self) -> usize {
        0
    }

    fn refuse(&mut self) {}
}

impl Weighed for KeyValueResponse {
    fn bytes(&self) -> usize {
        match self {
            Self::Partitions(partitions) => size_of_val(&partitions[..]),
            Self::MoveProgress(progress) => progress.held.len() * size_of::<[u64; 3]>(),
            Self::View(view) => view.as_ref().map_or(0, |view| view.held.len() * size_of::<[u64; 3]>()),
            Self::Read(Ok(reply)) | Self::ReadBounded(Ok((reply, _))) => read(reply),
            Self::Query(Ok(reply)) => {
                read(&reply.read) + reply.answers.iter().flatten().map(Answer::bytes).sum::<usize>()
            }
            Self::Write(answer) => written(answer),
            Self::WriteMany(Ok(answers)) => answers.iter().map(|answer| SMALL_BYTES + written(answer)).sum(),
            Self::Change(Ok(reply)) => {
                let found = match &reply.changed {
                    Changed::Conflict { current: Some(values), .. } => values.iter().map(Bytes::len).sum(),
                    Changed::Applied { result: Some(result) } => result.len(),
                    Changed::Conflict { current: None, .. } | Changed::Applied { .. } => 0,
                };
                found + context_bytes(&reply.context, reply.session.as_ref())
            }
            Self::FeedDated(page) => {
                page.iter().flatten().flat_map(|(page, _)| &page.events).map(|(_, it)| it.bytes()).sum()
            }
            Self::Activity(answer) => answer.as_ref().map_or(0, |it| it.bytes()),
            Self::Scan(Ok(page)) | Self::ScanTo(Ok(page)) => page.keys.iter().map(ScannedKey::bytes).sum(),
            Self::Commit(Ok(reply)) => reply.bytes(),
            Self::Snapshot(answer) => answer.as_ref().map_or(0, |reply| reply.bytes()),
            Self::Metrics(text) => text.len(),
            Self::Command(answer) => answer.as_ref().map_or(0, Bytes::len),
            Self::Diagnostics(answer) => answer.iter().flat_map(|it| &it.log).map(String::len).sum(),
            Self::Follow(Ok((news, _))) => news.keys.iter().map(Bytes::len).sum(),
            Self::Copy(Ok(siblings)) => siblings.iter().map(|sibling| sibling.value.len()).sum(),
            Self::Audit(Ok(acts)) => acts.iter().map(|act| SMALL_BYTES + act.what.len()).sum(),
            Self::Read(Err(_))
            | Self::Query(Err(_))
            | Self::Audit(Err(_))
            | Self::Usage(_)
            | Self::Copy(Err(_))
            | Self::Doors(_)
            | Self::Versions(_)
            | Self::ClusterVersion(_)
            | Self::Count(_)
            | Self::RetiredNews(())
            | Self::RetiredFeed(())
            | Self::Follow(Err(_))
            | Self::Scan(Err(_))
            | Self::ScanTo(Err(_))
            | Self::Traced(())
            | Self::AuditRestore(())
            | Self::ReadBounded(Err(_))
            | Self::WriteMany(Err(_))
            | Self::Change(Err(_))
            | Self::Commit(Err(_))
            | Self::Settle(_)
            | Self::Outcome(_)
            | Self::Topology(_)
            | Self::Regions(_)
            | Self::Lag(_)
            | Self::Links(_)
            | Self::Status(_)
            | Self::Tick(_)
            | Self::Confirm(())
            | Self::Layout(_)
            | Self::ChangeLayout(_)
            | Self::Compare(())
            | Self::Time(_)
            | Self::Scrub(()) => 0,
        }
    }

    fn refuse(&mut self) {
        match self {
            Self::Read(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::Query(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::FeedDated(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::ReadBounded(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::Activity(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::Scan(answer) | Self::ScanTo(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::Snapshot(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::Metrics(text) => text.clear(),
            Self::Diagnostics(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::View(view) => *view = None,
            Self::Partitions(partitions) => partitions.clear(),
            Self::Follow(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::Write(answer) => WriteReply::shed(answer),
            Self::Change(answer) => ChangeReply::shed(answer),
            Self::Commit(answer) => CommitReply::shed(answer),
            Self::Copy(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::Audit(answer) => *answer = Err(Failure::refused(Reason::Overloaded)),
            Self::Usage(_)
            | Self::MoveProgress(_)
            | Self::Doors(_)
            | Self::Versions(_)
            | Self::WriteMany(_)
            | Self::Settle(_)
            | Self::Outcome(_)
            | Self::Topology(_)
            | Self::Regions(_)
            | Self::Lag(_)
            | Self::Links(_)
            | Self::Status(_)
            | Self::Tick(_)
            | Self::Confirm(())
            | Self::Layout(_)
            | Self::ChangeLayout(_)
            | Self::Compare(())
            | Self::Time(_)
            | Self::Traced(())
            | Self::AuditRestore(())
            | Self::ClusterVersion(_)
            | Self::Count(_)
            | Self::Command(_)
            | Self::RetiredNews(())
            | Self::RetiredFeed(())
            | Self::Scrub(()) => {}
        }
    }
}

impl Weighed for PeerResponse {
    fn bytes(&self) -> usize {
        match self {
            Self::Replica(answer) => answer.replies.iter().map(ReplicaReply::bytes).sum(),
            Self::Ask((answer, _)) => answer.bytes(),
            Self::Forward(_) | Self::Ping(_) => 0,
        }
    }

    fn refuse(&mut self) {
        match self {
            Self::Replica(answer) => {
                for state in answer.replies.iter_mut().filter(|reply| reply.bytes() > 0) {
                    *state = ReplicaReply::Refused(Refusal::Overloaded);
                }
            }
            Self::Ask((answer, _)) => answer.shed(),
            Self::Forward(_) | Self::Ping(_) => {}
        }
    }
}

/// An answer with its memory reservations. It serialises as the answer alone.
pub(crate) struct Unsent<A> {
    answer: A,
    _reservations: [Option<Unread>; 2],
}

impl<A: Weighed> Unsent<A> {
    /// Reserves memory for an answer, or replaces it by a refusal. Keeps the request's reservation too.
    pub(super) fn new(mut answer: A, slot: &Arc<ConnectionSlot>, request: Unread) -> Self {
        let bytes = answer.bytes();
        let reservation = (bytes > SMALL_BYTES).then(|| {
            slot.take(bytes).unwrap_or_else(|| {
                answer.refuse();
                slot.hold(answer.bytes())
            })
        });
        Self { answer, _reservations: [Some(request), reservation] }
    }

    /// Returns the answer that waits to be sent.
    pub(crate) fn answer(&self) -> &A {
        &self.answer
    }
}

impl<A: Serialize> Serialize for Unsent<A> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.answer.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::admission::connections::CallerKind;
    use quorate_protocol::membership::incarnation::Position;
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::{Actor, Body, Context as Seen, Dot, KeyEpoch, Siblings, Version};
    use quorate_ring::{NodeId, RingEpoch};

    use super::*;
    use crate::admission::connections::{Connections, UNSENT_BYTES_MAX};
    use crate::metrics::{Metrics, times};
    use crate::wire::{Header, Replies};

    fn state(bytes: usize) -> ReplicaReply {
        let dot = Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n: 1 };
        let version =
            Version { body: Body::Value(Bytes::from(vec![0; bytes])), hlc: Hlc(1), op: None, is_blind: false };
        ReplicaReply::State { siblings: Siblings::delta(Seen::empty(), dot, version) }
    }

    fn replies(replies: Vec<ReplicaReply>) -> PeerResponse {
        PeerResponse::Replica(Replies {
            replies,
            header: Header { position: Position(1), epoch: RingEpoch(1), layout: None },
        })
    }

    #[tokio::test]
    async fn answers_beyond_the_limit_become_refusals_until_one_was_written() {
        let metrics = Arc::new(Metrics::new(std::iter::empty(), times::histogram()));
        let connections = Connections::new(1, 1, usize::MAX, Arc::clone(&metrics));
        let permit = connections.enter(CallerKind::Newcomer, ([127, 0, 0, 1], 7400).into()).await;
        let slot = permit.slot();
        let answer = || replies(vec![ReplicaReply::Stored, state(UNSENT_BYTES_MAX / 3)]);
        let refused = replies(vec![ReplicaReply::Stored, ReplicaReply::Refused(Refusal::Overloaded)]);
        let mut waiting: Vec<_> = (0..4).map(|_| Unsent::new(answer(), slot, slot.hold(0))).collect();
        let is_refused = |unsent: &Unsent<PeerResponse>| format!("{:?}", unsent.answer) == format!("{refused:?}");
        assert_eq!(waiting.iter().map(is_refused).collect::<Vec<_>>(), [false, false, true, true]);
        assert!((1..=UNSENT_BYTES_MAX).contains(&connections.bytes()));
        waiting.remove(0);
        assert!(!is_refused(&Unsent::new(answer(), slot, slot.hold(0))), "what was written makes room");
        drop(waiting);
        assert_eq!(connections.bytes(), 0);
        assert_eq!(metrics.answers_refused.get(), 2);
    }
}
