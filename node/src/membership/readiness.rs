//! Readiness: whether the next node may be restarted, and clients may be sent to this one.
//!
//! **Promise.** A node that has started is not ready before every peer that is up uses it as a replica, and it holds
//! its copies. So restarting nodes in turn, each when the last one is ready, leaves every partition its majority.
//! A node that has restarted first syncs with those peers: until then, a read of a large collection would have to wait
//! for the repair of this node's copy.
//!
//! Once a node is ready, it stays ready while other nodes restart: otherwise one node with a broken link would make all
//! others unready. A node turns unready again when no peer that is up uses it, and while it replaces damaged copies.

use quorate_protocol::membership::layout::{Group, Layout, Safety};
use quorate_protocol::{BucketProperties, Defect, Level, Options};
use quorate_ring::NodeId;
use thiserror::Error;

use crate::membership::failure_detector::FailureDetector;
use crate::membership::impairment::is_cut_from;
use crate::task::lock;
use crate::{Env, Node};

/// Why a node that serves is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotReady {
    /// A peer is up, and one of the two does not use the other yet.
    #[error("{0} is up, and this node has not exchanged heartbeats with it yet")]
    NotUsedBy(NodeId),
    /// The node has restarted, and has not synced with this peer since.
    #[error("this node is still taking from {0} what it missed while it was stopped")]
    Behind(NodeId),
    /// The node has lost copies, and is still pulling them from other replicas.
    #[error("this node is still taking its copies from the others")]
    Refilling,
}

/// Whether a process has been ready.
#[derive(Clone, Copy, Debug, Default)]
pub struct Readiness {
    is_ready: bool,
    /// The node has restarted, and has not been ready since.
    may_be_behind: bool,
}

impl Readiness {
    /// The readiness of a process that starts now.
    #[must_use]
    pub fn new(is_restart: bool) -> Self {
        Self { is_ready: false, may_be_behind: is_restart }
    }

    /// Checks whether a node that serves is ready now.
    ///
    /// # Errors
    /// The node is not ready; the error says why.
    pub fn check(
        &mut self,
        (layout, me): (&Layout, NodeId),
        peers: impl IntoIterator<Item = (NodeId, FailureDetector)>,
        options: Options,
    ) -> Result<(), NotReady> {
        let alive = peers.into_iter().filter(|(_, detector)| detector.is_alive());
        let (using, waiting): (Vec<_>, Vec<_>) = alive.partition(|(_, detector)| detector.is_mutual());
        let awaits_peers = !options.has(Defect::ReadyBeforeUsed);
        let waiting = waiting.first().map(|(peer, _)| *peer).filter(|_| awaits_peers);
        let may_be_behind = self.may_be_behind && awaits_peers;
        let unsynced = using.iter().find(|(_, detector)| may_be_behind && detector.awaits_first_sync());
        let verdict = match (waiting, unsynced) {
            (Some(peer), _) if !self.is_ready || using.is_empty() => Err(NotReady::NotUsedBy(peer)),
            _ if layout.is_refilling(me) => Err(NotReady::Refilling),
            (_, Some((peer, _))) => Err(NotReady::Behind(*peer)),
            _ => Ok(()),
        };
        self.is_ready = verdict.is_ok();
        self.may_be_behind &= !self.is_ready;
        verdict
    }
}

impl<E: Env> Node<E> {
    /// Checks whether this node, which serves, is ready now.
    ///
    /// # Errors
    /// The node is not ready; the error says why.
    pub fn check_ready(&self) -> Result<(), NotReady> {
        let layout = self.layout();
        let peers =
            layout.active_others(self.me()).into_iter().filter_map(|id| Some((id, self.peers.get(id)?.detector())));
        lock(&self.readiness).check((&layout, self.me()), peers, self.options())
    }

    /// Returns whether this node reaches fewer than half of the members, itself included. The other members may then
    /// serve without this node.
    pub fn is_in_minority(&self) -> bool {
        let others = self.layout().active_others(self.me());
        2 * (others.iter().filter(|it| self.is_up(**it)).count() + 1) <= others.len()
    }

    /// Returns how safe the keys of all buckets are through this node. A node that refuses requests reaches no copy.
    pub fn safety(&self) -> Safety {
        let serves = self.serves().is_ok();
        self.layout().safety_over(|one, other| serves && self.knows_link(one, other))
    }

    /// Whether this node reaches two members, and the first has not reported that it misses the second.
    fn knows_link(&self, one: NodeId, other: NodeId) -> bool {
        self.is_up(one) && self.is_up(other) && !is_cut_from(self, one, other)
    }

    /// How many partitions of a bucket can be read and written at a level through this node.
    pub fn available(&self, bucket: &BucketProperties, level: Level) -> usize {
        if self.serves_if(|| !level.is_strict()).is_err() {
            return 0;
        }
        let layout = self.layout();
        let level = level.in_region(|| layout.regions().of(self.me()));
        let is_served = |group: &Group| layout.is_served(*group, level, |one, other| self.knows_link(one, other));
        layout.partitions().iter().map(|partition| layout.group(bucket, partition)).filter(is_served).count()
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::membership::incarnation::IncarnationId;

    use super::*;
    use crate::task::Signal;

    fn check(readiness: &mut Readiness, detectors: [FailureDetector; 2]) -> Result<(), NotReady> {
        let peers = [NodeId(2), NodeId(3)].into_iter().zip(detectors);
        readiness.check((&Layout::default(), NodeId(1)), peers, Options::default())
    }

    #[test]
    fn a_node_is_ready_once_all_peers_that_are_up_use_it_and_stays_so_while_one_does() {
        let down = FailureDetector::new(1, 3);
        let (mut greeted, mut up) = (down, down);
        greeted.greeted();
        up.answered(IncarnationId(1), &Signal::default());
        let mut mutual = up;
        mutual.uses_this_node(IncarnationId(1));
        let mut restarted = mutual;
        restarted.answered(IncarnationId(2), &Signal::default());

        let readiness = &mut Readiness::default();
        assert_eq!(check(readiness, [mutual, greeted]), Err(NotReady::NotUsedBy(NodeId(3))));
        assert_eq!(check(readiness, [up, mutual]), Err(NotReady::NotUsedBy(NodeId(2))));
        assert_eq!(check(readiness, [mutual, restarted]), Err(NotReady::NotUsedBy(NodeId(3))));
        assert_eq!(check(readiness, [mutual, down]), Ok(()));
        assert_eq!(check(readiness, [mutual, up]), Ok(()), "n3 restarts");
        assert_eq!(check(readiness, [up, up]), Err(NotReady::NotUsedBy(NodeId(2))));

        let (readiness, mut synced) = (&mut Readiness::new(true), mutual);
        synced.sync_ended(false);
        assert_eq!(check(readiness, [synced, down]), Err(NotReady::Behind(NodeId(2))));
        synced.sync_ended(true);
        assert_eq!(check(readiness, [synced, down]), Ok(()));
        assert_eq!(check(readiness, [synced, mutual]), Ok(()), "n3 returns");
    }
}
