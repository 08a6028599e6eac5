//! Rebalancing: when a partition may switch to its new replicas, and when a former replica may drop its copy.
//!
//! Keys move in *groups*: the keys of one partition in the buckets that share their replicas. A *pull* is one
//! anti-entropy sync, in which a replica fetches what it lacks from one peer.
//!
//! **Promise.** A move ends only when every majority of the new replicas holds, for each key, everything that a
//! majority of the old ones has acknowledged or chosen. No node drops anything that others lack.
//!
//! Replicas pull what they lack by the usual anti-entropy sync; a bulk copy before it only saves time. This module
//! tracks which pulls have finished since the replicas changed.
//!
//! **Rules.**
//! - *Upon a group that belongs elsewhere*: it begins to move when all added replicas and a majority of the new
//!   replicas can be reached. From then on its operations need them. So a replica that is being refilled does not
//!   count.
//! - *Upon a pull that skipped nothing, once all that it brought is durable*: tell all members. It counts only if both
//!   nodes knew of the change when it began.
//! - A new replica is *bootstrapped* once it has pulled everything from a majority of the old ones. If it was one
//!   itself, it counts among them.
//! - *Upon a majority of the new replicas, and all reachable ones, being bootstrapped*: the move ends. Safety needs
//!   only the majority. But without the others the partition would survive fewer failures than it seems to, and a blind
//!   write at an empty replica would replace nothing. An added replica is waited for even if it is down, unless it is
//!   declared lost: it would return empty, and a read at `one` there would miss writes at `all`.
//! - The same holds for each region whose local replicas change: the new ones pull from a majority of the old ones too.
//!   If that majority is lost, all that are left will do.
//! - *Upon too few of the new replicas being up*, while enough old ones are: abort the move. That is always safe.
//! - *Upon an added replica that is down, and is to hold nothing any more*: abort the move too, or it would never end.
//!   So too upon such a replica that stays, if the new replicas have no majority without it.
//! - *Upon one of two old replicas being down, and to hold nothing any more*: the move goes on from the other alone
//!   (`layout/survivor.rs`).
//! - *Upon a majority of the replicas having pulled everything from a former one, with no move under way*: that one has
//!   left, and may drop its copy.
//! - *Upon a group that belongs at a former replica again*: that replica may leave after half of the replicas have
//!   pulled, if the other half is down and is to hold nothing any more. A former replica must leave before it returns,
//!   so a group of two copies could otherwise never replace its dead replica.
//! - *Upon a leaving member holding no hint, and nothing that others lack*: it asks to be forgotten. No other node can
//!   know that. A hint that it keeps after it has heard that it leaves does not count for a write at `any`.
//! - *Upon a layout that makes a node a replica again*: it wipes its old copy before it acts by that layout. The others
//!   may have purged tombstones meanwhile, and its old values would come back.
//! - *Upon a replica losing data* to a damaged disk: the nodes record that in the layout, so that no further
//!   acknowledgement relies on it. Then it wipes its copy, and pulls everything from the others.
//!
//! **Why anti-entropy is enough.** A node has durably adopted the new layout before it answers a pull that counts. From
//! then on it refuses requests under the old one. So an old majority can acknowledge nothing that the pull did not see.
//! Accepted but undecided states count as skipped, whatever their ballot: one may have replaced a chosen state.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::{NodeId, Places, PreferenceList, RingEpoch};

use crate::defect::Defect;
use crate::membership::layout::{Buckets, Group, Layout, Membership, Placed};
use crate::paxos::{Ballot, Past};
use crate::quorum::tally::{Needed, protects_weak_writes};
use crate::replica::record::{PartitionRecord, Role, WriteMode};
use crate::{Options, ProtocolVersion};

/// A node's role in a partition.
#[must_use]
pub fn role(placed: &Placed, node: NodeId) -> Role {
    if placed.refilling.contains(&node) {
        Role::Refilling
    } else if placed.homes.contains(node) {
        Role::Home
    } else if placed.leaving.contains(&node) {
        Role::Leaving
    } else {
        Role::Stranger
    }
}

/// Builds a replica's record of a partition under the layout of `epoch`. The replica takes no part in a partition that
/// it is about to drop. The node's previous incarnation may have promised up to `promise_floor`, for any key.
#[must_use]
pub fn partition_record(
    (placed, epoch, version): (&Placed, RingEpoch, ProtocolVersion),
    (node, promise_floor): (NodeId, Ballot),
    write_mode: WriteMode,
    is_dropping: bool,
) -> PartitionRecord {
    let role = if is_dropping { Role::Stranger } else { role(placed, node) };
    PartitionRecord { epoch, since: placed.since.min(epoch), role, write_mode, past: Past::of(promise_floor), version }
}

/// Whether `by` pulls a partition from `from`. No node pulls from a new replica during the move: nearly all of the new
/// replica's data differs, and some old replica has each acknowledged write.
#[must_use]
pub fn takes(placed: &Placed, by: NodeId, from: NodeId) -> bool {
    let is_filling = placed.next.is_some() && placed.homes.contains(from) && !placed.homes.old().contains(from);
    by != from && !is_filling && placed.homes.contains(by) && matches!(role(placed, from), Role::Home | Role::Leaving)
}

/// Whether a node that learns a newer layout must first wipe its copy of a partition. Either the node returns as a
/// replica, and the others may have purged tombstones since; or the node has lost some data, and no node relies on the
/// rest.
///
/// No move ends without a replica that every majority needs. So a node that finds itself such a replica was put there
/// by a recovery, and its copy is what is left.
#[must_use]
pub fn must_wipe(before: &Placed, after: &Placed, node: NodeId) -> bool {
    let old = after.homes.old();
    match role(after, node) {
        Role::Home => !before.homes.contains(node) && Needed::majority(&old).is_met(&old, |replica| replica != node),
        Role::Refilling => before.since != after.since,
        Role::Leaving | Role::Stranger => false,
    }
}

/// Whether a node may purge tombstones, and confirm them to peers. During rebalancing, a node that the purge does not
/// ask may hold an old value.
#[must_use]
pub fn may_purge(placed: &Placed, node: NodeId) -> bool {
    placed.homes.contains(node) && placed.is_settled()
}

/// Returns the layout without this node, if the node is leaving and may go. The node must check for hints after it
/// learns that it is leaving.
#[must_use]
pub fn without(layout: &Layout, me: NodeId, has_hints: impl FnOnce() -> bool, options: Options) -> Option<Layout> {
    let leaves = layout.members().get(&me)?.membership == Membership::Leaves;
    if !leaves || (has_hints() && !options.has(Defect::LeftWithHints)) {
        return None;
    }
    layout.after(|next| next.forget_member(me, |group| layout.is_used(group)))
}

/// Whether a move prevents a group's keys from being served, although the old replicas alone could serve them.
fn is_stuck(
    group: Group,
    placed: &Placed,
    to: &PreferenceList,
    is_up: impl Fn(NodeId) -> bool,
    options: Options,
) -> bool {
    let has_majority = |homes: &PreferenceList| Needed::majority(homes).is_met(homes, &is_up);
    !(has_majority(to) && has_local_majorities(group, &placed.homes, &is_up, options))
        && has_majority(&placed.homes.old())
}

/// The old and the new local replicas of each region. The register has no local levels.
fn local_replicas(group: Group, homes: &PreferenceList) -> impl Iterator<Item = [Places; 2]> {
    homes.regions().filter(move |_| group != Group::OF_LAYOUT).map(|region| homes.local(region))
}

fn is_majority(homes: &PreferenceList, among: Places, counts: impl Fn(NodeId) -> bool) -> bool {
    2 * homes.at(among).filter(|node| counts(*node)).count() > usize::from(among.count())
}

/// Whether `counts` holds for a majority of the new local replicas, in each region where a move changes the replicas.
fn has_local_majorities(
    group: Group,
    joined: &PreferenceList,
    counts: impl Fn(NodeId) -> bool,
    options: Options,
) -> bool {
    local_replicas(group, joined).all(|[old, new]| old == new || is_majority(joined, new, &counts))
        || options.has(Defect::FinishIgnoresRegions)
}

/// Most large groups of the same buckets that move at a time. Until its move is over, a group's operations need a
/// majority twice.
pub const MOVING_MAX: usize = 32;

/// Returns how many groups of `bytes` bytes move at a time: [`MOVING_MAX`], or as many as one node copies in a second.
/// Each step takes a layout, which goes to every member whole, so small groups move in few steps.
#[must_use]
pub fn moving_max(layout: &Layout, bytes: u64) -> usize {
    usize::try_from(layout.copied_in_a_second() / bytes.max(1)).unwrap_or(usize::MAX).max(MOVING_MAX)
}

/// A smaller record counts as this many bytes toward [`Layout::move_rate`]: it costs processor time all the same.
pub const RECORD_BYTES_MIN: u64 = 512;

/// The progress of rebalancing: for each group, which node has finished a pull from which.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rebalancer(BTreeMap<Group, Pulls>);

/// The finished pulls of one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pulls {
    /// The ring epoch at which the group's replicas last changed.
    since: RingEpoch,
    by: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

impl Rebalancer {
    /// Notes that `by` has pulled all of a group from `from`. Both knew the layout of `epoch` when the pull began.
    pub fn taken(
        &mut self,
        layout: &Layout,
        group: Group,
        epoch: RingEpoch,
        (by, from): (NodeId, NodeId),
        options: Options,
    ) {
        let counts = |since: &RingEpoch| epoch >= *since || options.has(Defect::EarlyComparisonCounts);
        let Some(since) = layout.get(group).map(|placed| placed.since).filter(counts) else { return };
        let taken = self.0.entry(group).or_insert_with(|| Pulls { since, by: BTreeMap::new() });
        if taken.since != since {
            *taken = Pulls { since, by: BTreeMap::new() };
        }
        taken.by.entry(by).or_default().insert(from);
    }

    /// Returns the layout after all steps that are due, or `None` if there is nothing to do but wait. `aim` says where
    /// a group belongs, and `is_used` whether a bucket has keys in the group.
    #[must_use]
    pub fn next<'a>(
        &self,
        layout: &Layout,
        aim: impl Fn(Group) -> Option<&'a PreferenceList>,
        is_used: impl Fn(Group) -> bool,
        is_up: impl Fn(NodeId) -> bool,
        options: Options,
    ) -> Option<Layout> {
        self.next_among(layout, aim, is_used, (is_up, |_, _| true), |_| MOVING_MAX, options)
    }

    /// Returns the next layout of the rebalancing, in which only the nodes for which `may_take` holds become new
    /// replicas of a group. `moving_max` says how many groups of some buckets may move at a time.
    #[must_use]
    pub fn next_among<'a>(
        &self,
        layout: &Layout,
        aim: impl Fn(Group) -> Option<&'a PreferenceList>,
        is_used: impl Fn(Group) -> bool,
        (is_up, may_take): (impl Fn(NodeId) -> bool, impl Fn(Group, NodeId) -> bool),
        moving_max: impl Fn(Buckets) -> usize,
        options: Options,
    ) -> Option<Layout> {
        let is_lost = |node| layout.members().get(&node).is_some_and(|site| site.membership == Membership::Lost);
        let is_up = |node| is_up(node) && !is_lost(node);
        let is_down_and_going = |node| {
            !is_up(node) && [Membership::Drained, Membership::Leaves].iter().any(|it| layout.has_membership(node, *it))
        };
        // Such a move cannot end before a node returns, and must not keep the other groups waiting.
        let lacks_sources = |placed: &Placed| {
            let old = placed.homes.old();
            Needed::majority(&old).is_met(&old, |replica| !is_up(replica))
        };
        layout.after(|next| {
            let mut moving = BTreeMap::<Buckets, usize>::new();
            let begun = layout.iter().filter(|(_, placed)| placed.next.is_some() && !lacks_sources(placed));
            begun.for_each(|(group, _)| *moving.entry(group.buckets).or_default() += 1);
            let mut has_changed = false;
            for (group, placed) in layout.iter() {
                if !is_used(group) {
                    has_changed |= aim(group).is_some_and(|to| next.place(group, to));
                    continue;
                }
                if let Some(to) = &placed.next {
                    let can_end = to.iter().all(|node| placed.homes.old().contains(node) || !is_down_and_going(node))
                        && Needed::majority(to).is_met(to, |node| !is_down_and_going(node));
                    let is_stuck = is_stuck(group, placed, to, is_up, options) && !layout.moves_from_survivor(group);
                    has_changed |= match is_stuck || !can_end {
                        true => next.abort(group),
                        false if self.is_over(layout, group, to, is_up, options) => next.finish(group),
                        false => next.move_from_survivor(group, is_down_and_going),
                    };
                    continue;
                }
                for node in &placed.refilling {
                    has_changed |= self.is_bootstrapped(layout, group, *node, options) && next.refilled(group, *node);
                }
                for node in &placed.leaving {
                    let returns = aim(group).is_some_and(|to| to.contains(*node));
                    let is_excused = |replica| returns && is_down_and_going(replica);
                    let has_left = is_lost(*node) || self.has_left(group, placed, *node, is_excused, options);
                    has_changed |= has_left && next.left(group, *node);
                }
                let moving = moving.entry(group.buckets).or_default();
                let can_take = |to: &PreferenceList| {
                    let mut newcomers = to.iter().filter(|node| !placed.homes.contains(*node));
                    let can_answer = |node| is_up(node) && !placed.refilling.contains(&node);
                    newcomers.all(|node| is_up(node) && may_take(group, node))
                        && Needed::majority(to).is_met(to, can_answer)
                        && (placed.homes == *to
                            || has_local_majorities(group, &placed.homes.joined(to), can_answer, options))
                };
                let to = aim(group).map(|aim| layout.step_toward(group, aim, is_up)).filter(can_take);
                let moves_in_steps = group != Group::OF_LAYOUT || !options.has(Defect::RegisterMovedAtOnce);
                let begin = if moves_in_steps { Layout::begin } else { Layout::place };
                if !layout.is_paused()
                    && *moving < moving_max(group.buckets)
                    && to.is_some_and(|to| begin(next, group, &to))
                {
                    *moving += usize::from(!lacks_sources(placed));
                    has_changed = true;
                }
            }
            for bucket in layout.changing() {
                has_changed |= next.rejoin(bucket, &aim);
            }
            for node in layout.members().keys().copied().filter(|node| is_lost(*node)) {
                has_changed |= next.forget_member(node, &is_used);
            }
            next.end_change(&aim) || has_changed
        })
    }

    /// Whether some group waits for `by` to pull from `from`.
    #[must_use]
    pub fn wait_for(&self, layout: &Layout, by: NodeId, from: NodeId) -> bool {
        layout.iter().any(|(group, placed)| {
            !placed.is_settled() && takes(placed, by, from) && !self.has_taken(layout, group, (by, from))
        })
    }

    /// Whether `by` has pulled all of a group from `from` since the group's replicas last changed.
    #[must_use]
    pub fn has_taken(&self, layout: &Layout, group: Group, (by, from): (NodeId, NodeId)) -> bool {
        let sources = layout.get(group).and_then(|placed| self.sources(group, placed, by, Options::default()));
        sources.is_some_and(|sources| sources.contains(&from))
    }

    /// The nodes from which `by` has pulled everything since the group's replicas last changed.
    fn sources(&self, group: Group, placed: &Placed, by: NodeId, options: Options) -> Option<&BTreeSet<NodeId>> {
        let counts = |pulls: &&Pulls| {
            let is_current = pulls.since == placed.since;
            is_current
                || options.has(Defect::TakenCountsAgain)
                || (!protects_weak_writes(options) && !placed.has_newcomers())
        };
        self.0.get(&group).filter(counts).and_then(|taken| taken.by.get(&by))
    }

    /// Whether a replica has pulled all that a majority of the old replicas has chosen or acknowledged: every such
    /// majority contains one of the replica's sources. So does every local majority that the replica is to stand for.
    fn is_bootstrapped(&self, layout: &Layout, group: Group, node: NodeId, options: Options) -> bool {
        let placed = layout.of(group);
        let (homes, old) = (&placed.homes, placed.homes.old());
        let sources = self.sources(group, placed, node, options);
        let is_source = |from| {
            let is_itself = from == node && !placed.refilling.contains(&node);
            is_itself || sources.is_some_and(|sources| sources.contains(&from))
        };
        let meets_every_majority = !Needed::majority(&old).is_met(&old, |replica| !is_source(replica));
        let has_lost = |replica| layout.is_given_up(replica) || placed.refilling.contains(&replica);
        let meets_local = |[old, new]: [Places; 2]| {
            let must_pull = (old != new || has_lost(node)) && homes.at(new).any(|replica| replica == node);
            !must_pull
                || !is_majority(homes, old, |replica| !is_source(replica))
                || homes.at(old).all(|replica| is_source(replica) || has_lost(replica))
        };
        let meets_local = local_replicas(group, homes).all(meets_local) || options.has(Defect::FillIgnoresRegions);
        (meets_every_majority && meets_local)
            || (options.has(Defect::FilledFromOne) && old.iter().any(is_source))
            || (options.has(Defect::OldHomeCountsAsFull) && old.contains(node))
    }

    fn is_over(
        &self,
        layout: &Layout,
        group: Group,
        next: &PreferenceList,
        is_up: impl Fn(NodeId) -> bool,
        options: Options,
    ) -> bool {
        let is_bootstrapped = |node| self.is_bootstrapped(layout, group, node, options);
        let in_each_region = has_local_majorities(group, &layout.of(group).homes, is_bootstrapped, options);
        let is_awaited = |node| {
            let is_added = group != Group::OF_LAYOUT && !layout.of(group).homes.old().contains(node);
            is_up(node) || (is_added && !layout.is_given_up(node) && !options.has(Defect::EmptyReplicaServes))
        };
        let enough_are_bootstrapped = Needed::majority(next).is_met(next, is_bootstrapped)
            && in_each_region
            && next.iter().all(|node| is_bootstrapped(node) || !is_awaited(node));
        enough_are_bootstrapped || (options.has(Defect::OneFullHomeEnough) && next.iter().any(is_bootstrapped))
    }

    /// Whether a former replica may drop its copy. Half of the replicas are enough if all others are excused.
    fn has_left(
        &self,
        group: Group,
        placed: &Placed,
        leaver: NodeId,
        is_excused: impl Fn(NodeId) -> bool,
        options: Options,
    ) -> bool {
        let has_taken =
            |node| self.sources(group, placed, node, options).is_some_and(|sources| sources.contains(&leaver));
        let homes = &placed.homes;
        let is_majority = |counts: &dyn Fn(NodeId) -> bool| Needed::majority(homes).is_met(homes, counts);
        let half_has_pulled = !is_majority(&|node| !has_taken(node));
        is_majority(&has_taken)
            || (half_has_pulled && homes.iter().all(|node| has_taken(node) || is_excused(node)))
            || options.has(Defect::LeftUntaken)
            || (options.has(Defect::LeftToOneHome) && homes.iter().any(has_taken))
    }
}

/// The new targets of a hint whose target is no replica of its key any more. A hint `is_needed` if it may be the only
/// copy of its write and the key was not purged: all present replicas get it. Any other write has reached a replica,
/// and so the present ones. The hint stays until all new targets have it.
#[must_use]
pub fn new_hint_targets(placed: &Placed, target: NodeId, is_needed: bool) -> Option<Vec<NodeId>> {
    (!placed.homes.contains(target)).then(|| placed.homes.iter().filter(|_| is_needed).collect())
}

#[cfg(test)]
mod tests {
    use quorate_ring::{PartitionId, Weight};

    use super::*;
    use crate::membership::layout::Site;

    const MOVED: Group = Group::keeping(3, PartitionId(0));

    fn list(nodes: &[u64]) -> PreferenceList {
        PreferenceList::new(nodes.iter().copied().map(NodeId).collect::<Vec<_>>()).expect("distinct")
    }

    fn site(membership: Membership) -> Site {
        Site { membership, ..Site::new(String::new(), None, Weight::default()) }
    }

    fn layout(homes: &[u64]) -> Layout {
        Layout::of_groups(RingEpoch(1), [(MOVED, list(homes))])
    }

    fn moving(layout: &Layout, to: &[u64]) -> Layout {
        layout.after(|next| next.begin(MOVED, &list(to))).expect("it rests")
    }

    fn finished(layout: &Layout) -> Option<Layout> {
        layout.after(|next| next.finish(MOVED))
    }

    fn taken(moves: &mut Rebalancer, layout: &Layout, pairs: &[(u64, u64)]) {
        pairs.iter().for_each(|(by, from)| {
            moves.taken(layout, MOVED, layout.epoch(), (NodeId(*by), NodeId(*from)), Options::default())
        });
    }

    #[test]
    fn a_former_replica_leaves_to_one_of_two_only_to_replace_the_other() {
        let has_left = |membership, is_up: bool, aim: &[u64], pulls: &[(u64, u64)]| {
            let mut layout = finished(&moving(&layout(&[1, 2]), &[1, 4])).expect("it moves");
            layout.set_member(NodeId(4), site(membership));
            let (mut moves, aim) = (Rebalancer::default(), list(aim));
            taken(&mut moves, &layout, pulls);
            let is_up = |node| is_up || node != NodeId(4);
            let next = moves.next(&layout, |_| Some(&aim), |_| true, is_up, Options::default());
            next.is_some_and(|next| next.of(MOVED).leaving.is_empty())
        };
        assert!(has_left(Membership::Drained, false, &[1, 2], &[(1, 2)]));
        assert!(has_left(Membership::Leaves, false, &[1, 2], &[(1, 2)]));
        assert!(!has_left(Membership::Drained, false, &[1, 2], &[]), "n2 alone may hold a write");
        assert!(!has_left(Membership::Drained, true, &[1, 2], &[(1, 2)]), "n4 can still pull");
        assert!(!has_left(Membership::Drained, false, &[1, 3], &[(1, 2)]), "n3 will pull");
        assert!(!has_left(Membership::Stays, false, &[2, 4], &[(1, 2)]), "n4 may return");
    }

    #[test]
    fn a_move_ends_when_a_majority_of_the_new_homes_has_taken_from_a_majority_of_the_old_ones() {
        let mut layout = moving(&layout(&[1, 2, 3]), &[3, 4, 5]);
        layout.set_member(NodeId(5), site(Membership::Stays));
        let (mut moves, options) = (Rebalancer::default(), Options::default());
        let next = |moves: &Rebalancer, down: u64| {
            moves.next(&layout, |_| None, |_| true, |node| node != NodeId(down), options)
        };
        assert!(moves.wait_for(&layout, NodeId(4), NodeId(1)));
        taken(&mut moves, &layout, &[(3, 1), (4, 1), (5, 3)]);
        assert!(!moves.wait_for(&layout, NodeId(4), NodeId(1)) && moves.wait_for(&layout, NodeId(4), NodeId(2)));
        assert_eq!(next(&moves, 0), None, "n3 alone is full: it has what n1 and itself hold");
        taken(&mut moves, &layout, &[(4, 2)]);
        assert_eq!(next(&moves, 0), None, "n5 can be reached and is waited for");
        assert_eq!(next(&moves, 5), None, "n5 would return empty");
        taken(&mut moves, &layout, &[(5, 1)]);
        assert_eq!(next(&moves, 0), finished(&layout));
    }

    #[test]
    fn two_replicas_move_on_from_the_survivor_only_if_the_other_is_down_and_is_to_go() {
        let step = |layout: &Layout, up: &[u64]| {
            Rebalancer::default().next(layout, |_| None, |_| true, |node| up.contains(&node.0), Options::default())
        };
        let with_n2 = |homes: &[u64], to: &[u64], membership| {
            let mut layout = moving(&layout(homes), to);
            layout.set_member(NodeId(2), site(membership));
            layout
        };
        let drained = with_n2(&[2, 1], &[1, 4], Membership::Drained);
        let alone = step(&drained, &[1, 4]).expect("n2 is left out");
        let placed = alone.of(MOVED);
        assert_eq!((placed.homes.old(), &placed.leaving), (list(&[1]), &[NodeId(2)].into()));
        assert!(!Needed::majority(&placed.homes).is_met(&placed.homes, |node| node == NodeId(1)), "two copies");
        assert_eq!(step(&alone, &[1]), None, "n1 must not serve alone while n4 is down");
        assert_eq!(step(&drained, &[1, 2, 4]), None);
        assert_eq!(step(&with_n2(&[1, 2], &[1, 4], Membership::Stays), &[1, 4]), None);
        assert_eq!(step(&with_n2(&[1, 2, 3], &[1, 3, 4], Membership::Drained), &[1, 3, 4]), None);
        let to_the_dead = with_n2(&[1, 2], &[2, 4], Membership::Drained);
        assert_eq!(step(&to_the_dead, &[1, 4]), to_the_dead.after(|next| next.abort(MOVED)));
    }

    /// Two nodes that died while they joined once blocked keys whose three old replicas were all up.
    #[test]
    fn a_move_is_given_up_while_only_its_old_homes_have_a_majority() {
        let layout = moving(&layout(&[1, 2, 3]), &[3, 4, 5]);
        let next = |up: &[u64]| {
            Rebalancer::default().next(&layout, |_| None, |_| true, |node| up.contains(&node.0), Options::default())
        };
        assert_eq!(next(&[1, 2, 3]), layout.after(|next| next.abort(MOVED)));
        assert_eq!((next(&[1, 3, 4]), next(&[3])), (None, None));
    }

    /// A cluster founded with four nodes has groups of four replicas, although no bucket does. Its first node to leave
    /// was once waited for for ever.
    #[test]
    fn a_member_may_go_although_an_unused_group_has_no_other_place() {
        let site = site(Membership::Lost);
        let layout = layout(&[1, 2, 3]).after(|next| next.set_member(NodeId(3), site)).expect("it is new");
        let next =
            |is_used: bool| Rebalancer::default().next(&layout, |_| None, |_| is_used, |_| true, Options::default());
        assert_eq!(next(true), None);
        assert!(next(false).expect("it goes").members().is_empty());
    }

    #[test]
    fn only_a_member_that_leaves_can_say_that_it_may_go_and_not_while_it_keeps_hints() {
        let leaves = |node| layout(&[1, 2, 3]).after(|next| next.set_member(NodeId(node), site(Membership::Leaves)));
        let (layout, options) = (leaves(4).expect("it is new"), Options::default());
        assert_eq!(Rebalancer::default().next(&layout, |_| None, |_| true, |_| true, options), None);
        assert_eq!(without(&layout, NodeId(4), || true, options), None);
        assert!(without(&layout, NodeId(4), || false, options).expect("it goes").is_former_member(NodeId(4)));
    }

    #[test]
    fn a_home_that_has_lost_what_it_held_counts_again_once_it_has_taken_from_all_others_of_three() {
        let rests = layout(&[1, 2, 3]);
        let lost = rests.after(|next| next.refill(MOVED, NodeId(3))).expect("the others know everything");
        let placed = lost.of(MOVED);
        let must_wipe = |node| must_wipe(rests.of(MOVED), placed, NodeId(node));
        assert!(must_wipe(3) && !must_wipe(2) && !may_purge(placed, NodeId(2)));
        assert!(takes(placed, NodeId(3), NodeId(1)) && !takes(placed, NodeId(1), NodeId(3)));
        let mut moves = Rebalancer::default();
        let next = |moves: &Rebalancer| moves.next(&lost, |_| None, |_| true, |_| true, Options::default());
        taken(&mut moves, &lost, &[(3, 1), (2, 1), (1, 2)]);
        assert_eq!(next(&moves), None, "n2 and n3 may have acknowledged something together");
        taken(&mut moves, &lost, &[(3, 2)]);
        assert_eq!(next(&moves), lost.after(|next| next.refilled(MOVED, NodeId(3))));
    }

    /// The layout register once began such a move. The register could then choose no further layout, not even the end
    /// of the refill.
    #[test]
    fn no_move_begins_while_most_of_its_new_homes_are_being_refilled() {
        let refill = |next: &mut Layout| next.refill(MOVED, NodeId(2)) && next.refill(MOVED, NodeId(3));
        let lost = layout(&[1, 2, 3, 4, 5]).after(refill).expect("three are left");
        let next = |to: &[u64]| {
            let to = list(to);
            Rebalancer::default().next(&lost, |_| Some(&to), |_| true, |_| true, Options::default())
        };
        assert_eq!(next(&[2, 3, 4]), None);
        assert_eq!(next(&[3, 4, 5]), Some(moving(&lost, &[3, 4, 5])));
    }

    #[test]
    fn a_former_home_is_taken_from_and_its_hints_go_to_the_present_ones() {
        let layout = finished(&moving(&layout(&[1, 2, 3]), &[2, 3, 4])).expect("it moved");
        let placed = layout.of(MOVED);
        let takes = |by, from| takes(placed, NodeId(by), NodeId(from));
        let moving = moving(&layout, &[2, 3, 5]);
        assert!(must_wipe(placed, moving.of(MOVED), NodeId(5)) && !must_wipe(placed, moving.of(MOVED), NodeId(2)));
        assert!(!may_purge(placed, NodeId(2)), "n1 has not left");
        assert!(takes(2, 4) && takes(4, 1) && !takes(1, 2) && !takes(4, 5) && !takes(4, 4));
        let new_hint_targets = |target, is_needed| new_hint_targets(placed, NodeId(target), is_needed);
        assert_eq!(new_hint_targets(1, true), Some([2, 3, 4].map(NodeId).to_vec()));
        assert_eq!((new_hint_targets(1, false), new_hint_targets(4, true)), (Some(Vec::new()), None));
    }

    #[test]
    fn what_was_taken_before_the_homes_changed_says_nothing() {
        let rests = layout(&[1, 2, 3]);
        let (mut moves, options) = (Rebalancer::default(), Options::default());
        let moving = moving(&rests, &[2, 3, 4]);
        let all = [(2, 1), (3, 1), (4, 1), (4, 2)];
        all.iter().for_each(|(by, from)| {
            moves.taken(&moving, MOVED, rests.epoch(), (NodeId(*by), NodeId(*from)), Options::default());
        });
        assert_eq!(moves.next(&moving, |_| None, |_| true, |_| true, options), None);
        taken(&mut moves, &moving, &all);
        let after = moves.next(&moving, |_| None, |_| true, |_| true, options).expect("all are full");
        assert_eq!(moves.next(&after, |_| None, |_| true, |_| true, options), None, "n1 may have got something since");
        taken(&mut moves, &after, &[(2, 1), (4, 1)]);
        assert_eq!(
            moves.next(&after, |_| None, |_| true, |_| true, options),
            after.after(|next| next.left(MOVED, NodeId(1)))
        );
    }

    #[test]
    fn groups_begin_to_move_to_where_they_belong_some_at_a_time_and_a_lost_member_is_forgotten() {
        let group = |partition| Group::keeping(3, PartitionId(partition));
        let mut layout = Layout::of_groups(RingEpoch(1), (0..100).map(|at| (group(at), list(&[1, 2, 3]))));
        layout.set_member(NodeId(3), site(Membership::Lost));
        let (aim, moves) = (list(&[1, 2, 4]), Rebalancer::default());
        let next_with = |layout: &Layout, down: u64| {
            moves.next(layout, |_| Some(&aim), |_| true, |node| node != NodeId(down), Options::default())
        };
        let next = |layout: &Layout| next_with(layout, 0);
        assert_eq!(next_with(&layout, 4), None, "n4 cannot be reached");
        let begun = next(&layout).expect("they are to move");
        assert_eq!(begun.iter().filter(|(_, placed)| placed.next.is_some()).count(), MOVING_MAX);
        assert_eq!(next(&begun), None, "the others wait");
        let all = |layout: &Layout, change: fn(&mut Layout, Group) -> bool| {
            layout.after(|next| (0..100).filter(|at| change(next, group(*at))).count() > 0)
        };
        let moved = all(&begun, Layout::finish).and_then(|mut layout| {
            (0..100).for_each(|at| _ = layout.begin(group(at), &aim));
            all(&layout, Layout::finish)
        });
        let settled = next(&moved.expect("they move")).expect("nobody waits for a lost one");
        assert!(settled.iter().all(|(_, placed)| placed.is_settled()) && settled.members().is_empty());
    }

    #[test]
    fn a_group_that_no_bucket_uses_goes_at_once_also_from_nodes_that_are_lost() {
        let (before, aim) = (layout(&[1, 2, 3]), list(&[4, 5, 6]));
        let next = |layout: &Layout| {
            Rebalancer::default().next(layout, |_| Some(&aim), |_| false, |_| false, Options::default())
        };
        let after = next(&before).expect("it belongs elsewhere");
        assert!(after.of(MOVED).is_settled() && after.of(MOVED).homes == aim);
        assert_eq!(next(&after), None);
    }
}
