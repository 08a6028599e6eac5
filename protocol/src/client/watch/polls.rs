//! The long polls of a watch: which nodes the client asks for changes, and from which position.
//!
//! **Promise.** The client hears of every change at every replica of its keys, or learns that it has missed changes. A
//! move between replicas that answer makes it miss none.
//!
//! **Rules.**
//! - *Upon start*: ask the nodes that seem to be replicas. Each answer names the present replicas, old and new.
//! - *Upon a new replica*: ask it for all changes since it became a replica.
//! - *Upon a node that is no replica any more*: ask it until it knows that, and has no further change. If it fails
//!   before, its last changes are missed.
//! - *Upon a move within more than [`LAYOUTS_UNSEEN_MAX`] layouts that no answer covers*: changes are missed. A node
//!   may have come and gone as a replica, and a key may have been deleted and purged meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::{NODES_MAX, NodeId, RingEpoch};
use serde::{Deserialize, Serialize};

use super::{News, Position};
use crate::bounded::at_most;
use crate::{Defect, Options};

/// A node whose move has ended is a replica in at least three layouts: two of its own move, and one of the next.
pub const LAYOUTS_UNSEEN_MAX: u64 = 3;

/// From where a node is to report changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Since {
    /// The client has yet to list the keys, and wants only a position.
    Now,
    /// Since the node became a replica of the watched keys.
    Replica,
    /// Since an earlier answer.
    Position(Position),
}

impl Since {
    /// The position, if an earlier answer has given one.
    #[must_use]
    pub fn position(self) -> Option<Position> {
        if let Self::Position(position) = self { Some(position) } else { None }
    }
}

/// Where the watched keys live, by the layout of the node that answers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replicas {
    /// The ring epoch of that layout.
    pub epoch: RingEpoch,
    /// The replicas of any of the keys. Empty unless the layout is newer than the client's.
    #[serde(deserialize_with = "at_most::<_, _, NODES_MAX>")]
    pub nodes: Vec<NodeId>,
    /// The client's replicas were right up to this ring epoch, or the node cannot tell for a later one.
    pub same_until: RingEpoch,
}

/// One long poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ask {
    /// The node to ask.
    pub node: NodeId,
    /// From where the node is to report changes.
    pub since: Since,
    /// The ring epoch by which the client knows the replicas.
    pub epoch: RingEpoch,
    /// Whether the node is to wait for a change.
    pub waits: bool,
}

/// The polls of one watch. Each node has exactly one poll under way, which ends with [`Polls::heard`] or
/// [`Polls::failed`].
#[derive(Clone, Debug, Default)]
pub struct Polls {
    nodes: BTreeMap<NodeId, Poll>,
    /// Zero until the first answer.
    epoch: RingEpoch,
    options: Options,
}

#[derive(Clone, Copy, Debug)]
struct Poll {
    since: Since,
    /// A ring epoch in which the node was no replica, unless it is one.
    left_by: Option<RingEpoch>,
    is_failing: bool,
}

impl Polls {
    /// Begins to ask the nodes that seem to be replicas.
    pub fn begin(nodes: &BTreeSet<NodeId>, options: Options, asks: &mut Vec<Ask>) -> Self {
        let mut polls = Self { options, ..Self::default() };
        polls.set(nodes, Since::Now, asks);
        polls
    }

    fn set(&mut self, nodes: &BTreeSet<NodeId>, since: Since, asks: &mut Vec<Ask>) {
        for (node, poll) in &mut self.nodes {
            poll.left_by = poll.left_by.or(Some(self.epoch)).filter(|_| !nodes.contains(node));
        }
        for node in nodes {
            if !self.nodes.contains_key(node) {
                self.nodes.insert(*node, Poll { since, left_by: None, is_failing: false });
                self.ask(*node, asks);
            }
        }
    }

    fn ask(&self, node: NodeId, asks: &mut Vec<Ask>) {
        let epoch = self.epoch;
        asks.extend(self.nodes.get(&node).map(|it| Ask { node, since: it.since, epoch, waits: it.left_by.is_none() }));
    }

    /// Handles a node's answer. Returns whether changes may have been missed.
    pub fn heard<K>(&mut self, node: NodeId, news: &News<K>, replicas: &Replicas, asks: &mut Vec<Ask>) -> bool {
        let mut has_missed = false;
        if replicas.epoch > self.epoch {
            let is_first = self.epoch == RingEpoch::default();
            has_missed = is_first || replicas.epoch.0 - replicas.same_until.max(self.epoch).0 > LAYOUTS_UNSEEN_MAX;
            self.epoch = replicas.epoch;
            if is_first || !self.options.has(Defect::WatchStaysAtFormerReplicas) {
                self.set(
                    &replicas.nodes.iter().copied().collect(),
                    if is_first { Since::Now } else { Since::Replica },
                    asks,
                );
            }
        }
        let Some(poll) = self.nodes.get_mut(&node) else { return has_missed };
        let was_wrong_guess = poll.since == Since::Now && poll.left_by.is_some();
        (poll.since, poll.is_failing) = (Since::Position(news.position), false);
        let has_left = poll.left_by.is_some_and(|left_by| replicas.epoch >= left_by);
        if was_wrong_guess || (has_left && news.keys.is_empty()) {
            self.nodes.remove(&node);
        }
        self.ask(node, asks);
        has_missed || !(news.is_all || was_wrong_guess)
    }

    /// A node has not answered, and some time has passed. Returns whether changes may have been missed for good.
    pub fn failed(&mut self, node: NodeId, asks: &mut Vec<Ask>) -> bool {
        let Some(poll) = self.nodes.get_mut(&node) else { return false };
        poll.is_failing = true;
        if poll.left_by.is_some() {
            return self.nodes.remove(&node).is_some_and(|poll| poll.since != Since::Now);
        }
        self.ask(node, asks);
        false
    }

    /// Whether the last poll of a node has brought an answer.
    #[must_use]
    pub fn has_heard(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|poll| poll.since.position().is_some() && !poll.is_failing)
    }

    /// Whether the first poll of each replica has ended. A listing that begins earlier must be made again.
    #[must_use]
    pub fn have_begun(&self) -> bool {
        self.nodes.values().all(|poll| poll.since != Since::Now || poll.is_failing || poll.left_by.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSITION: Position = Position { run: 1, changes: 7 };

    /// Returns whether changes were missed, and the new polls.
    fn hear(
        polls: &mut Polls,
        node: u64,
        is_all: bool,
        [same_until, epoch]: [u64; 2],
        nodes: &[u64],
    ) -> (bool, Vec<Ask>) {
        let (news, mut asks) = (News::<u8> { position: POSITION, keys: Vec::new(), is_all }, Vec::new());
        let nodes = nodes.iter().copied().map(NodeId).collect();
        let replicas = Replicas { epoch: RingEpoch(epoch), nodes, same_until: RingEpoch(same_until) };
        (polls.heard(NodeId(node), &news, &replicas, &mut asks), asks)
    }

    fn ask(node: u64, since: Since, epoch: u64, waits: bool) -> Ask {
        Ask { node: NodeId(node), since, epoch: RingEpoch(epoch), waits }
    }

    /// Polls of the replicas n1 and n2, at ring epoch 10.
    fn following() -> Polls {
        let mut polls = Polls::begin(&[1, 3].map(NodeId).into(), Options::default(), &mut Vec::new());
        let on = Since::Position(POSITION);
        assert_eq!(
            hear(&mut polls, 1, false, [0, 10], &[1, 2]),
            (true, vec![ask(2, Since::Now, 10, true), ask(1, on, 10, true)])
        );
        assert_eq!(hear(&mut polls, 3, false, [0, 10], &[1, 2]), (false, vec![]), "n3 was a wrong guess");
        assert!(!polls.have_begun() && hear(&mut polls, 2, false, [10, 10], &[]).0 && polls.have_begun());
        polls
    }

    #[test]
    fn a_move_misses_nothing_if_the_former_replica_answers_to_the_end() {
        let (mut polls, on) = (following(), Since::Position(POSITION));
        let begun = hear(&mut polls, 1, true, [20, 21], &[1, 2, 4]);
        assert_eq!(begun, (false, vec![ask(4, Since::Replica, 21, true), ask(1, on, 21, true)]));
        assert_eq!(hear(&mut polls, 1, true, [21, 22], &[1, 4]), (false, vec![ask(1, on, 22, true)]));
        assert_eq!(hear(&mut polls, 2, true, [10, 21], &[1, 2, 4]), (false, vec![ask(2, on, 22, false)]));
        assert!(polls.clone().failed(NodeId(2), &mut Vec::new()), "its last changes are unknown");
        assert_eq!(hear(&mut polls, 2, true, [22, 22], &[]), (false, vec![]));
    }

    #[test]
    fn a_move_within_many_unseen_layouts_misses_changes() {
        assert!(!hear(&mut following(), 1, true, [10, 13], &[1, 2]).0);
        assert!(hear(&mut following(), 1, true, [10, 14], &[1, 2]).0);
    }
}
