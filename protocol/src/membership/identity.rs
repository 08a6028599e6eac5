//! Identity check: after a start, a node serves strict levels only when its peers recognise its data directory.
//!
//! **Promise.** Of all data directories ever made or copied under one node's id, at most one serves strict requests. A
//! node that forgot what it has promised or acknowledged would help to choose two states side by side.
//!
//! **Rules.**
//! - *Upon a start*: serve no client and be no replica. Ask every other member ([`crate::membership::incarnation`]).
//! - *When all others say that they accept and remember this incarnation*: serve.
//! - *Upon some of them being silent for [`PATIENCE_MICROS`]*: fewer answers are enough, so that a node can start
//!   while another is down:
//!   - of a directory that served before: a majority of the members, this node included. A majority of its region will
//!     do, so that a region that is cut off can restart its nodes; but never this node alone;
//!   - of a *new* one: a majority of the others. Any two such majorities share a member, which accepts one new
//!     directory and refuses another;
//!   - of one that was *moved*, as every file-by-file copy was: all others. One peer may remember more than the rest.
//! - *Upon too few answers then*, with a directory that served before: be *provisional*. Serve the weak levels, which
//!   need only unique dots, and draw those from [random key epochs](crate::KeyEpoch::provisional). Show a session
//!   only the key epochs that it has seen, and those random ones.
//! - *Upon a change of members*: ask the new ones. Stop waiting for those that left, were given up as lost, or
//!   were replaced by self-healing.
//! - *Upon a refusal by one peer*: serve nothing, also later, unless that same peer takes it back.
//!
//! **What can still be missed.** A copy of a data directory that was made block by block looks as if it had never
//! moved. If such a copy returns while the peer that remembers more is down, the copy is accepted.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::NodeId;

use crate::defect::Defect;
use crate::options::Options;
use crate::replica::Refusal;

/// How long a node that starts waits for all others to answer, in microseconds.
pub const PATIENCE_MICROS: u64 = 1_000_000;

/// The history of a node's own data directory, as the node knows it at its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Directory {
    /// The directory has never served.
    New,
    /// The directory has served before, and is still in the same place.
    Known,
    /// The directory has served before, but consists of other files now: it was moved or copied.
    Moved,
}

/// How far a node that serves is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The node serves all levels.
    Accepted,
    /// The node serves the weak levels only.
    Provisional,
}

/// Which peers have accepted or refused a node's data directory since the node started.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct IdentityCheck {
    others: BTreeSet<NodeId>,
    /// The other members that are in this node's region.
    neighbours: BTreeSet<NodeId>,
    directory: Directory,
    /// Whether each peer that has responded accepts the directory.
    responses: BTreeMap<NodeId, bool>,
    waits_for_all: bool,
    /// Whether enough peers have accepted the directory. Once true, this stays true.
    is_accepted: bool,
    serves_alone: bool,
    options: Options,
}

impl IdentityCheck {
    /// Starts the identity check of a node that has just started; `others` are the other members of the cluster.
    #[must_use]
    pub fn new(others: BTreeSet<NodeId>, directory: Directory, options: Options) -> Self {
        let mut check = Self {
            others,
            neighbours: BTreeSet::new(),
            directory,
            responses: BTreeMap::new(),
            waits_for_all: true,
            is_accepted: false,
            serves_alone: false,
            options,
        };
        check.count();
        check
    }

    /// Records whether the member `from` accepts and durably remembers this incarnation.
    pub fn heard(&mut self, from: NodeId, accepts: bool) {
        if self.responses.get(&from) != Some(&accepts) && self.others.contains(&from) {
            self.responses.insert(from, accepts);
            self.count();
        }
    }

    /// Whether every one of `members` that the node must ask has accepted this incarnation. Those members then refuse
    /// everything that an earlier incarnation sent.
    #[must_use]
    pub fn is_accepted_by(&self, members: impl IntoIterator<Item = NodeId>) -> bool {
        let has_accepted = |member| !self.others.contains(&member) || self.responses.get(&member) == Some(&true);
        members.into_iter().all(has_accepted)
    }

    /// Sets the other members of the cluster. The check does not wait for a former member, but a refusal by that member
    /// still counts.
    pub fn members(&mut self, others: BTreeSet<NodeId>) {
        self.responses.retain(|member, accepts| !*accepts || others.contains(member));
        self.others = others;
        self.count();
    }

    /// Sets which of the other members are in this node's region.
    pub fn region(&mut self, neighbours: BTreeSet<NodeId>) {
        self.neighbours = neighbours;
        self.count();
    }

    /// [`PATIENCE_MICROS`] have passed since the start.
    pub fn time_out(&mut self) {
        self.waits_for_all = false;
        self.count();
    }

    /// Every peer was dialled, so one that is up and refuses the directory has said so.
    pub fn serve_alone(&mut self) {
        self.serves_alone = self.directory == Directory::Known;
    }

    fn count(&mut self) {
        let accepting = self.responses.values().filter(|accepts| **accepts).count();
        let needs_quorum = !self.options.has(Defect::FirstWordTrusted);
        self.is_accepted |= accepting >= self.needed() || (accepting > 0 && !needs_quorum);
        if self.directory == Directory::Known && !self.waits_for_all {
            let near = self.neighbours.iter().filter(|it| self.responses.get(it) == Some(&true)).count();
            self.is_accepted |= near >= self.neighbours.len().div_ceil(2).max(1);
        }
    }

    /// How many of the others must accept the directory at present.
    #[must_use]
    pub fn needed(&self) -> usize {
        let others = self.others.len();
        match self.directory {
            Directory::New if !self.waits_for_all && others > 0 => others / 2 + 1,
            // A majority of all, less this node.
            Directory::Known if !self.waits_for_all => others.div_ceil(2),
            Directory::New | Directory::Known | Directory::Moved => others,
        }
    }

    /// Returns which levels the node serves at present.
    ///
    /// # Errors
    /// The node serves no level. The refusal says why.
    pub fn verdict(&self) -> Result<Verdict, Refusal> {
        match self.refusal() {
            None => Ok(Verdict::Accepted),
            Some(Refusal::NotVouched) if self.serves_alone => Ok(Verdict::Provisional),
            Some(refusal) => Err(refusal),
        }
    }

    /// Why the node serves no strict request at present, if so.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        if self.responses.values().any(|accepts| !accepts) {
            Some(Refusal::Quarantined)
        } else if self.is_accepted {
            None
        } else {
            Some(Refusal::NotVouched)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(others: u64, directory: Directory) -> IdentityCheck {
        IdentityCheck::new((2..2 + others).map(NodeId).collect(), directory, Options::default())
    }

    /// Returns how many of `others` peers must accept the node after the time-out.
    fn needed(others: u64, directory: Directory) -> usize {
        let mut check = check(others, directory);
        assert_eq!(check.needed(), usize::try_from(others).expect("few"), "all, at first");
        check.time_out();
        check.needed()
    }

    #[test]
    fn a_majority_of_its_region_accepts_only_a_known_directory() {
        for directory in [Directory::Known, Directory::New, Directory::Moved] {
            let mut check = check(6, directory);
            check.region([NodeId(2), NodeId(3)].into());
            check.time_out();
            check.heard(NodeId(7), true);
            assert_eq!(check.refusal(), Some(Refusal::NotVouched), "n7 is in another region");
            check.heard(NodeId(2), true);
            assert_eq!(check.refusal().is_none(), directory == Directory::Known);
        }
    }

    #[test]
    fn nobody_waits_for_who_is_no_member_but_what_it_refused_stays_refused() {
        let mut waiting = check(2, Directory::Known);
        waiting.members([NodeId(3)].into());
        assert_eq!(waiting.refusal(), Some(Refusal::NotVouched), "n3 has not answered");
        waiting.members([NodeId(4)].into());
        assert_eq!(waiting.refusal(), Some(Refusal::NotVouched), "n4 is asked in its place");
        waiting.members(BTreeSet::new());
        assert_eq!(waiting.refusal(), None);
        let mut refused = check(2, Directory::Known);
        refused.heard(NodeId(2), false);
        refused.members(BTreeSet::new());
        assert_eq!(refused.refusal(), Some(Refusal::Quarantined));
    }

    #[test]
    fn any_two_sets_of_peers_that_suffice_for_a_new_directory_share_one() {
        for others in 1..=9 {
            let needed = needed(others, Directory::New);
            assert!(2 * needed > usize::try_from(others).expect("few"), "{others}");
        }
    }

    #[test]
    fn a_known_directory_needs_a_majority_that_its_node_is_part_of() {
        let needed = |others| needed(others, Directory::Known);
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(needed), [0, 1, 1, 2, 2, 3, 3]);
    }

    #[test]
    fn a_moved_directory_needs_everybody() {
        assert_eq!([1, 2, 4].map(|others| needed(others, Directory::Moved)), [1, 2, 4]);
    }

    #[test]
    fn a_cluster_of_one_serves_at_once() {
        for directory in [Directory::New, Directory::Known, Directory::Moved] {
            assert_eq!(check(0, directory).refusal(), None);
        }
    }

    #[test]
    fn all_others_end_the_wait_and_one_that_refuses_ends_the_service() {
        let mut check = check(2, Directory::Known);
        check.heard(NodeId(2), true);
        check.heard(NodeId(2), true);
        check.heard(NodeId(9), true);
        assert_eq!(check.refusal(), Some(Refusal::NotVouched), "one counts once, a stranger never");
        assert!(!check.is_accepted_by([2, 3].map(NodeId)));
        check.heard(NodeId(3), true);
        assert_eq!(check.refusal(), None);
        assert!(check.is_accepted_by([2, 3].map(NodeId)));
        check.heard(NodeId(3), false);
        assert_eq!(check.refusal(), Some(Refusal::Quarantined));
        check.heard(NodeId(3), true);
        assert_eq!(check.refusal(), None, "it has taken that back");
    }

    #[test]
    fn only_a_directory_that_served_here_is_provisional_and_only_until_a_peer_speaks() {
        for directory in [Directory::New, Directory::Moved, Directory::Known] {
            let mut alone = check(2, directory);
            alone.time_out();
            alone.serve_alone();
            assert_eq!(alone.verdict().ok(), (directory == Directory::Known).then_some(Verdict::Provisional));
            alone.heard(NodeId(2), false);
            assert_eq!(alone.verdict(), Err(Refusal::Quarantined));
        }
    }
}
