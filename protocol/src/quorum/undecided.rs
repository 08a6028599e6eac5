//! Quorum reads of undecided Paxos state: how a read at `quorum` sees linearizable writes.
//!
//! A state is *undecided* at a replica that has accepted the state, but does not know whether a majority has.
//!
//! **Promise.** A read at `quorum` or `all` sees every state that was chosen before it began, and every transaction
//! that was committed by then. It shows no state that is not chosen. So do blind writes and commands at these levels.
//!
//! **Rules.**
//! - *Upon a strict read*, a replica that [may hide a write](crate::KeyRecord::may_hide_write) answers `Undecided`.
//! - *Upon the first such reply*, the coordinator reads the key at `linearizable`. It holds these replies back
//!   meanwhile. If enough other replicas answer, the read does not wait.
//! - *Upon the chosen state*: each such reply counts, merged with that state.
//! - *Upon a failure*: each counts as a refusal.
//!
//! **Why.** A majority has accepted each chosen state, and whatever these replicas accept later extends it. So one of
//! any majority shows the state's versions, or answers `Undecided`. For the same reason that replica needs no read
//! repair: a later strict read finds the state again. And a replica may show such a read a state that it knows to be
//! chosen in memory only: after a crash it answers `Undecided`.

use std::collections::BTreeMap;

use quorate_ring::NodeId;

use crate::api::failure::{Failure, Reason};
use crate::machine::Input;
use crate::replica::{Refusal, ReplicaReply};
use crate::version::siblings::Siblings;

/// The `Undecided` replies to one operation, and the linearizable read that resolves them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UndecidedReplies {
    held: BTreeMap<NodeId, Siblings>,
    has_begun: bool,
    /// The versions of the chosen state, once the linearizable read has ended.
    chosen: Option<Box<Result<Siblings, Failure>>>,
}

impl UndecidedReplies {
    /// Returns the input as the operation's machine should hear it, or `None` if the input is held back. If
    /// `needs_chosen` is false, because the machine needs no chosen states now or never did, the machine gets the
    /// replica's versions as they are.
    #[inline]
    pub fn filter(&mut self, input: Input, needs_chosen: bool) -> Option<Input> {
        let Input::Reply { from, reply: ReplicaReply::Undecided { siblings } } = input else { return Some(input) };
        let reply = match self.chosen.as_deref() {
            Some(Ok(chosen)) => ReplicaReply::State { siblings: siblings.merged(chosen) },
            _ if !needs_chosen => ReplicaReply::State { siblings },
            Some(Err(_)) => ReplicaReply::Refused(Refusal::Expired),
            None => {
                self.held.insert(from, siblings);
                return None;
            }
        };
        Some(Input::Reply { from, reply })
    }

    /// Whether the coordinator has to begin the linearizable read now. That is so at most once.
    #[inline]
    pub fn begins_read(&mut self) -> bool {
        !self.held.is_empty() && !std::mem::replace(&mut self.has_begun, true)
    }

    /// Takes the result of the linearizable read. Returns the replies that were held back, which now pass the filter.
    pub fn resolve(&mut self, chosen: Result<Siblings, Failure>) -> impl Iterator<Item = Input> + use<> {
        self.chosen = Some(Box::new(chosen));
        let held = std::mem::take(&mut self.held).into_iter();
        held.map(|(from, siblings)| Input::Reply { from, reply: ReplicaReply::Undecided { siblings } })
    }

    /// The failure to tell the client. If too few replies counted because the linearizable read failed, that says why.
    #[must_use]
    pub fn explain(&self, failure: Failure) -> Failure {
        match (self.chosen.as_deref(), &failure.reason) {
            (Some(Err(cause)), Reason::Unavailable { .. } | Reason::TimedOut { .. }) => {
                Failure { outcome: failure.outcome, ..cause.clone() }
            }
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::hlc::Hlc;
    use crate::{Actor, Body, Context, Dot, KeyEpoch, Outcome, Version};

    fn undecided(node: u64) -> Input {
        Input::Reply { from: NodeId(node), reply: ReplicaReply::Undecided { siblings: Siblings::empty() } }
    }

    fn state(node: u64, siblings: &Siblings) -> Option<Input> {
        Some(Input::Reply { from: NodeId(node), reply: ReplicaReply::State { siblings: siblings.clone() } })
    }

    #[test]
    fn one_linearizable_read_resolves_earlier_and_later_replies() {
        let dot = Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n: 1 };
        let chosen = Siblings::delta(
            Context::empty(),
            dot,
            Version { body: Body::Tombstone, hlc: Hlc(1), op: None, is_blind: false },
        );
        let mut replies = UndecidedReplies::default();
        assert_eq!((replies.filter(undecided(1), true), replies.begins_read()), (None, true));
        assert_eq!((replies.filter(undecided(2), true), replies.begins_read()), (None, false));
        let released = replies.resolve(Ok(chosen.clone())).chain([undecided(3)]);
        let heard: Vec<_> = released.map(|reply| replies.filter(reply, true)).collect();
        assert_eq!(heard, [1, 2, 3].map(|node| state(node, &chosen)));
    }

    #[test]
    fn a_reply_that_is_not_needed_begins_no_read() {
        let mut replies = UndecidedReplies::default();
        assert_eq!((replies.filter(undecided(1), false), replies.begins_read()), (state(1, &Siblings::empty()), false));
    }

    #[test]
    fn a_reply_that_cannot_be_resolved_does_not_count_and_the_client_is_told_why() {
        let mut replies = UndecidedReplies::default();
        assert_eq!(replies.resolve(Err(Failure::refused(Reason::Overloaded))).count(), 0);
        let heard = replies.filter(undecided(1), true);
        assert!(matches!(heard, Some(Input::Reply { reply: ReplicaReply::Refused(_), .. })), "{heard:?}");
        let too_few = Failure::refused(Reason::Unavailable { needed: 2, answered: 1 });
        let failure = replies.explain(Failure { outcome: Outcome::Unknown, ..too_few });
        assert_eq!((failure.reason, failure.outcome), (Reason::Overloaded, Outcome::Unknown));
    }
}
