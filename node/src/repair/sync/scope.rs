//! Anti-entropy scope: what one sync with one peer covers, and what the node may report at its end.
//!
//! A *group* is the keys of one partition in the buckets that share their replicas. A *purge summary* records which
//! tombstones a replica has purged, so that their deleted values do not come back.
//!
//! **Promise.** A node reports a group as pulled from a peer only if it skipped nothing of that group. Rebalancing
//! relies on this, see [`quorate_protocol::membership::rebalance`]. [`quorate_anti_entropy::sync`] finds differences.
//!
//! **Rules.**
//! - *Upon start*: sync the groups that this node pulls from the peer, by the current layout. If a replica of one of
//!   them may have started empty, first pull the peer's purge summary.
//! - *Upon a request for keys*: only a current replica offers Paxos state, because the register continues on those.
//! - *Upon a record*: skip it if the replicas have changed since the request. This node may have left meanwhile and
//!   come back empty, and the record may hold a value that was purged since.
//! - *Upon the last difference*, in a group with a bootstrapping replica: pull the peer's versions of each key that is
//!   undecided here. The peer may know that its state was chosen, which hashes do not show, and may have returned it to
//!   a read at `quorum`. The next such read must find it, even when that peer is no longer a replica.
//! - *Upon the end*: the moving groups with nothing skipped count as pulled. A new replica drops the purged versions
//!   that it received before the purge summary. When all that is durable, the node reports to its peers.
//!
//! If this node cannot store a record, it abandons the sync, and no group counts as pulled.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::sync::{Taking, taking};
use quorate_anti_entropy::{Ask, Listed, MerkleTrees, Part, Pull};
use quorate_protocol::membership::layout::{Buckets, Group, Layout};
use quorate_protocol::membership::rebalance::takes;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::paxos::message::PaxosReply;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::{PartitionRecord, Role};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, Options};
use quorate_ring::{NodeId, PartitionId};

use crate::replica::change_log::UNFINISHED_MAX;
use crate::replica::change_log::checkpoint::Undecided;

/// The groups that one node pulls from another.
#[derive(Debug)]
pub struct Scope {
    layout: Arc<Layout>,
    buckets: Vec<(BucketId, Buckets)>,
    groups: Vec<Group>,
}

impl Scope {
    /// The groups that `by` pulls from `from`.
    #[must_use]
    pub fn new(layout: Arc<Layout>, by: NodeId, from: NodeId) -> Self {
        let groups = layout.iter().filter(|(_, placed)| takes(placed, by, from)).map(|(group, _)| group).collect();
        Self { buckets: layout.groups_by_bucket().collect(), layout, groups }
    }

    /// The Merkle hash of a part, for the node that pulls. None if a tree is not built.
    #[must_use]
    pub fn sum(&self, part: Part, trees: &MerkleTrees) -> Option<u64> {
        let whole = self.buckets.iter().find(|(bucket, _)| part == Part::Bucket(*bucket));
        trees.sum(part, &whole.map_or_else(Vec::new, |(_, buckets)| self.partitions(*buckets)))
    }

    fn partitions(&self, buckets: Buckets) -> Vec<PartitionId> {
        self.groups.iter().filter(|group| group.buckets == buckets).map(|group| group.partition).collect()
    }

    fn has_newcomers(&self, group: Group) -> bool {
        self.layout.of(group).has_newcomers()
    }
}

/// Returns a key in the form in which a node in this `role` lists it for a peer.
#[must_use]
pub fn offered(listed: Listed, role: Role) -> Listed {
    Listed { has_paxos_state: listed.has_paxos_state && role == Role::Home, ..listed }
}

/// A sync in progress, at the node that pulls.
#[derive(Debug)]
pub struct SyncSession {
    scope: Scope,
    pull: Pull,
    /// Keys whose newer Paxos state is undecided at the peer.
    undecided: BTreeMap<StoredPart, BTreeMap<Bytes, Undecided>>,
    options: Options,
}

/// A peer's answer to [`Listed::request`], and what this node knows of the key.
#[derive(Debug)]
pub struct Fetched {
    /// The answer.
    pub reply: ReplicaReply,
    /// The ballot of the Paxos state that this node has accepted for the key.
    pub accepted: Ballot,
    /// The key's partition when this node asked.
    pub asked: PartitionRecord,
    /// The key's partition as it is now.
    pub now: PartitionRecord,
}

impl Fetched {
    /// Whether the key's replicas have changed since this node asked.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        self.asked.since != self.now.since
    }

    /// The peer's Paxos state, if it is newer than this node's.
    fn undecided(&self) -> Option<Undecided> {
        let ReplicaReply::Paxos(reply) = &self.reply else { return None };
        let PaxosReply::View(view) = &**reply else { return None };
        (view.accepted > self.accepted).then(|| Undecided::new(view.accepted, view.state.as_ref()))
    }
}

/// The result of a sync.
#[derive(Debug, PartialEq, Eq)]
pub struct SyncOutcome {
    /// Whether nothing was left out, so that this node has all that the peer held, see
    /// [`crate::membership::failure_detector::FailureDetector::compared`].
    pub is_whole: bool,
    /// Groups of which nothing was left out.
    pub complete: Vec<Group>,
    /// The complete groups that are being rebalanced, for
    /// [`quorate_protocol::membership::rebalance::Rebalancer::taken`].
    pub taken: Vec<Group>,
    /// The complete groups that need [`crate::replica::records::Records::drop_purged`] before the node reports them.
    pub to_clean: Vec<Group>,
}

impl SyncSession {
    /// Begins a sync. Also returns its first request.
    #[must_use]
    pub fn begin(scope: Scope, options: Options) -> (Self, Ask) {
        let partitions = scope.buckets.iter().map(|(bucket, buckets)| (*bucket, scope.partitions(*buckets)));
        let mut pull = Pull::new(partitions.collect());
        let ask = pull.start();
        (Self { scope, pull, undecided: BTreeMap::new(), options }, ask)
    }

    /// Whether this node must pull the peer's purge summary before any record.
    #[must_use]
    pub fn needs_purged(&self) -> bool {
        self.filling().next().is_some()
    }

    /// The groups that have a bootstrapping replica.
    pub fn filling(&self) -> impl Iterator<Item = Group> {
        self.scope.groups.iter().copied().filter(|group| self.scope.has_newcomers(*group))
    }

    /// The next request, after the peer's hashes.
    pub fn after_sums(&mut self, theirs: &[Option<u64>], ours: &MerkleTrees) -> Ask {
        self.pull.compare(theirs, ours)
    }

    /// The next request, after the peer's keys.
    pub fn after_keys(&mut self) -> Ask {
        self.pull.go_on()
    }

    /// The request that stores the peer's record of a key at the local replica, if there is anything to store.
    pub fn take(&mut self, key: &StorageKey, fetched: Fetched) -> Option<ReplicaRequest> {
        let state = fetched.undecided();
        let taking = if fetched.has_moved() {
            Taking::LeftOut
        } else {
            taking(fetched.reply, fetched.accepted, fetched.asked.epoch, self.options)
        };
        match taking {
            Taking::Apply(request) => return Some(request),
            Taking::Nothing => {}
            Taking::Undecided if self.undecided.get(&key.part()).is_none_or(|keys| keys.len() < UNFINISHED_MAX) => {
                let state = state.expect("only the view of an undecided state is taken so");
                self.undecided.entry(key.part()).or_default().insert(Bytes::copy_from_slice(key.key()), state);
            }
            Taking::LeftOut | Taking::Undecided => self.leave_out(key.part()),
        }
        None
    }

    /// Marks a part as incomplete, for example because this node cannot read its own records.
    pub fn leave_out(&mut self, (bucket, partition): StoredPart) {
        self.pull.leave_out(bucket, partition);
    }

    /// The keys of a part whose undecided state was left out. None if anything else was.
    pub(super) fn undecided(&self, part: StoredPart) -> Option<BTreeMap<Bytes, Undecided>> {
        (!self.pull.has_left_out_of(part.0, part.1)).then(|| self.undecided.get(&part).cloned().unwrap_or_default())
    }

    /// The result, when nothing is left to ask and every record that was asked for has come.
    #[must_use]
    pub fn end(self) -> SyncOutcome {
        let Self { scope, mut pull, undecided, .. } = self;
        undecided.into_keys().for_each(|(bucket, partition)| pull.leave_out(bucket, partition));
        let is_complete = |group: &Group| {
            let mut of_group = scope.buckets.iter().filter(|(_, buckets)| *buckets == group.buckets);
            of_group.all(|(bucket, _)| !pull.has_left_out_of(*bucket, group.partition))
        };
        let complete: Vec<Group> = scope.groups.iter().copied().filter(is_complete).collect();
        let taken: Vec<Group> =
            complete.iter().copied().filter(|group| !scope.layout.of(*group).is_settled()).collect();
        let to_clean = taken.iter().copied().filter(|group| scope.has_newcomers(*group)).collect();
        SyncOutcome { is_whole: !pull.has_left_out(), complete, taken, to_clean }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::membership::register;
    use quorate_protocol::paxos::Past;
    use quorate_protocol::{BucketProperties, Siblings};
    use quorate_ring::{PreferenceList, RingEpoch};

    use super::*;

    #[test]
    fn a_record_asked_for_under_other_homes_keeps_only_its_own_group_from_being_taken() {
        let replicas = |nodes: [u64; 2]| PreferenceList::new(nodes.map(NodeId).to_vec()).expect("distinct");
        let groups = [0, 1, 2].map(|partition| Group::keeping(2, PartitionId(partition)));
        let layout = Layout::of_groups(RingEpoch(1), groups.map(|group| (group, replicas([1, 2]))));
        let layout = layout.after(|next| groups[..2].iter().all(|group| next.begin(*group, &replicas([2, 3]))));
        let bucket = BucketProperties { id: BucketId(0), replicas: 2, ..register::bucket() };
        let scope = Scope::new(Arc::new(layout.expect("two groups move").with_bucket(bucket)), NodeId(2), NodeId(1));
        let (mut session, _) = SyncSession::begin(scope, Options::default());
        assert!(session.needs_purged());
        let at = |since| PartitionRecord {
            version: quorate_protocol::ProtocolVersion::NEWEST,
            epoch: RingEpoch(since),
            since: RingEpoch(since),
            role: Role::Home,
            write_mode: register::bucket().write_mode,
            past: Past::default(),
        };
        let mut takes = |partition, since| {
            let reply = ReplicaReply::State { siblings: Siblings::empty() };
            let fetched = Fetched { reply, accepted: Ballot::ZERO, asked: at(2), now: at(since) };
            session.take(&StorageKey::new(PartitionId(partition), BucketId(0), b"k"), fetched).is_some()
        };
        assert!(takes(0, 2) && !takes(1, 3));
        assert_eq!(
            session.end(),
            SyncOutcome {
                is_whole: false,
                complete: vec![groups[0], groups[2]],
                taken: vec![groups[0]],
                to_clean: vec![groups[0]],
            }
        );
    }
}
