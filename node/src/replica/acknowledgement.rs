//! Durable acknowledgements: which reply of a replica waits for the disk, and the wait itself.
//!
//! **Promise.** A reply never acknowledges what a crash can lose.
//!
//! | answer | waits for |
//! |---|---|
//! | a state, shown to a read of a majority | nothing: it is durable, at least as an accepted state |
//! | the same to any other eventual read | nothing: it is durable. If more was learnt since, the write of that |
//! | *stored* | the write, unless the bucket gave that up for its weak levels; a hint waits in any bucket |
//! | *promised*, *accepted* | the key's last write: the answer shows it |
//! | the own promise before an offer | nothing while the ballot is below the ceiling; the state may still be lost |
//! | a view, a rejection, *learned*, the reply to an announcement | nothing: safety does not depend on them |
//!
//! [`waits`] decides, and [`Served::after`](super::Served::after) then names the write. Replies to a peer wait in
//! [`until_durable`]. The reply to this node's own coordinator waits in [`Env::resume_when_durable`].

use quorate_protocol::paxos::PaxosReply;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{Defect, Options};

use crate::env::Disk;
use crate::replica::Terms;
use crate::replica::write_queue::WriteSeq;
use crate::{Env, Node};

/// Whether a reply says something that must be durable.
pub(super) fn waits(reply: &ReplicaReply, request: &ReplicaRequest, terms: &Terms) -> bool {
    let needs_sync = match reply {
        ReplicaReply::State { .. } | ReplicaReply::Undecided { .. } | ReplicaReply::Same => true,
        ReplicaReply::Stored => {
            let is_strict = matches!(request, ReplicaRequest::Replicate { strict: Some(_), .. });
            return stored_waits(is_strict || terms.is_hint, terms.syncs_weak, terms.options);
        }
        ReplicaReply::Paxos(reply) => match **reply {
            PaxosReply::Accepted { .. } | PaxosReply::Promised { .. } | PaxosReply::PromisedOwn { .. } => true,
            PaxosReply::View(_) | PaxosReply::Rejected(_) | PaxosReply::Dirty { .. } | PaxosReply::Learned => false,
        },
        ReplicaReply::Recalled { .. }
        | ReplicaReply::RecalledStored { .. }
        | ReplicaReply::RecalledAll { .. }
        | ReplicaReply::NothingNew
        | ReplicaReply::Refused(_) => false,
    };
    needs_sync && syncs_before_reply(terms.options)
}

/// Whether the reply *stored* waits until its write is durable, at the coordinator and at any other replica.
pub(super) fn stored_waits(is_strict: bool, syncs_weak: bool, options: Options) -> bool {
    (is_strict || syncs_weak) && syncs_before_reply(options)
}

fn syncs_before_reply(options: Options) -> bool {
    !options.has(Defect::UnsyncedWriteAcknowledged)
}

/// Waits until replies may be sent. `waiting` has the write that each reply waits for, with the reply's index. A reply
/// whose write fails becomes a refusal.
pub(crate) async fn until_durable(
    node: &Node<impl Env>,
    replies: &mut [ReplicaReply],
    mut waiting: Vec<(WriteSeq, usize)>,
) {
    // Writes become durable in their order: once one is, all before it are.
    waiting.sort_unstable();
    while let Some((seq, index)) = waiting.pop() {
        let Err(refusal) = node.disk.durable(seq).await else { break };
        replies[index] = ReplicaReply::Refused(refusal);
    }
}
