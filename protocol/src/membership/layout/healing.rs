//! Self-healing: the cluster drains a member that stays out of reach, and undoes the drain when the member returns.
//!
//! To *drain* a member is to move its copies to other members. To *give it up* is to declare its data lost.
//!
//! **Promise.** Healing only drains, which loses nothing: the member stays a former replica until it has handed over
//! what it alone holds. Healing never gives a member up, and never undoes an operator's drain.
//!
//! **Rules.** Each member reports a [`View`]. A *majority* is one of the [active members](Layout::active_members).
//! - *Upon a member that a majority has not reached for `heal_after`*: drain it, unless an [`Obstacle`] stands in the
//!   way. The outages of a member add up until it stays up for as long as a return takes.
//! - *Upon many members being down*: wait [`MANY_DOWN_TIMES`] as long. The network is the likelier cause then.
//! - *Upon such a member serving again, and a majority reaching it* for [`RETURN_MICROS`], or for `heal_after` if that
//!   is shorter: undo the drain. So a member that flaps moves its keys at most once per `heal_after`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::{NodeId, Region, Zone};
use serde::{Deserialize, Serialize};

use super::{
    COPIES_DEFAULT, Group, Layout, LayoutChange, LayoutRefusal, MemberChange, Membership, RegionRefusal, Site,
};
use crate::{BucketProperties, Defect, Level, Options, ProtocolVersion};

/// The `heal_after` of a new cluster. A machine reboots sooner.
const DEFAULT_MILLIS: u64 = 30 * 60 * 1_000;

/// The `heal_after` of a cluster in which an operator has turned healing off.
const OFF_MILLIS: u64 = u64::MAX;

/// How many times `heal_after` the cluster waits while more than a tenth of its members, and more than one, are down.
const MANY_DOWN_TIMES: u64 = 3;

/// How long a drained member must be back before it gets its share again.
const RETURN_MICROS: u64 = 5 * 60 * 1_000_000;

/// A byte of keys and values is taken to need this many bytes of disk, for its metadata and for compactions.
const DISK_BYTES_PER_BYTE: u64 = 2;

/// The part of the layout that healing keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Healing {
    /// `heal_after`, in milliseconds. 0 in a cluster that has never healed, or in which 0.1.3 has turned healing off.
    after_ms: u64,
    /// The members that healing has drained, and that no operator has changed since.
    pub(super) drained: BTreeSet<NodeId>,
}

impl Healing {
    /// Returns the settings of a cluster that is new.
    pub(super) fn founded() -> Self {
        Self { after_ms: DEFAULT_MILLIS, ..Self::default() }
    }

    /// Turns healing on for a cluster that rises to `version`, unless an operator is known to have turned it off.
    pub(super) fn upgrade_to(&mut self, version: ProtocolVersion) {
        if version.heals_by_default() && self.after_ms == 0 {
            self.after_ms = DEFAULT_MILLIS;
        }
    }

    /// Returns the settings as a client of `version` understands them.
    pub(super) fn for_client_of(&self, version: ProtocolVersion) -> Self {
        let is_zero = self.after_ms == OFF_MILLIS && !version.heals_by_default();
        Self { after_ms: if is_zero { 0 } else { self.after_ms }, ..self.clone() }
    }
}

/// One member's report on its peers and its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// Whether the member serves all levels.
    pub serves: bool,
    /// The member's contact with each peer.
    pub contacts: BTreeMap<NodeId, Contact>,
    /// The bytes of keys and values in each group of which the member is a replica.
    pub held: BTreeMap<Group, u64>,
    /// The state of the member's disk.
    pub disk: DiskState,
}

/// Whether a member reaches a peer, and for how long that has been so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// Whether the peer is up.
    pub is_up: bool,
    /// For a peer that is up, the microseconds since it came. Otherwise the sum of its outages since it last stayed up
    /// for [`Layout::return_micros`].
    pub micros: u64,
}

/// The free space and the faults of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskState {
    /// The bytes left for values, beside the reserve. `None` if the space is not measured.
    pub room_bytes: Option<u64>,
    /// Whether the free space is near the reserve, or within it.
    pub is_short_of_space: bool,
    /// How often the disk went from whole to damaged since the node started.
    pub times_damaged: u32,
}

/// The stage of healing at which one member is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// The member is down, and is drained after this many microseconds.
    DrainIn(u64),
    /// The member is down, and is not drained.
    Waits(Obstacle),
    /// The member is drained, and the other members copy its partitions.
    Draining,
    /// The other members have taken over the member's partitions.
    Replaced,
    /// The member is back, and gets its share again after this many microseconds.
    ReturnsIn(u64),
}

/// Why a member that is down is not drained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// `heal_after` is off.
    Off,
    /// An operator has paused rebalancing.
    Paused,
    /// The other members are fewer than some bucket's copies, and that bucket cannot do with fewer.
    TooFewNodes,
    /// The other members of this region are fewer than some bucket's copies there.
    Region(Region),
    /// No other member of this zone is up, so partitions would spread over fewer zones.
    Zone(Zone),
    /// A member that would take copies lacks disk space for them.
    NoRoom {
        /// The member.
        taker: NodeId,
        /// The bytes of disk that the copies need.
        needed_bytes: u64,
        /// The bytes that the member has left.
        room_bytes: u64,
    },
    /// This member would take copies, and has not reported its disk space.
    NoReport(NodeId),
    /// Too few members are up to agree: no majority of the active ones, or of those that keep the layout.
    NoMajority,
}

impl Obstacle {
    /// The names of the obstacles in metrics.
    pub const NAMES: [&str; 8] =
        ["off", "paused", "too_few_nodes", "region", "zone", "no_room", "no_report", "no_majority"];

    /// Returns the obstacle's name in metrics.
    pub fn name(&self) -> &'static str {
        let [off, paused, too_few_nodes, region, zone, no_room, no_report, no_majority] = Self::NAMES;
        match self {
            Self::Off => off,
            Self::Paused => paused,
            Self::TooFewNodes => too_few_nodes,
            Self::Region(_) => region,
            Self::Zone(_) => zone,
            Self::NoRoom { .. } => no_room,
            Self::NoReport(_) => no_report,
            Self::NoMajority => no_majority,
        }
    }
}

impl Layout {
    /// Returns `heal_after` in microseconds, or `None` if healing is off.
    pub fn heal_after_micros(&self) -> Option<u64> {
        (![0, OFF_MILLIS].contains(&self.healing.after_ms)).then(|| self.healing.after_ms.saturating_mul(1_000))
    }

    /// Whether healing, and not an operator, has drained this member.
    pub fn is_drained_by_healing(&self, node: NodeId) -> bool {
        self.healing.drained.contains(&node) && self.has_membership(node, Membership::Drained)
    }

    /// Returns the members that count for a majority of the cluster: all but the lost ones, and those that healing has
    /// replaced. Otherwise a cluster that has shrunk from twelve nodes to four could never restart a node.
    pub fn active_members(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied().filter(|node| !self.is_given_up(*node) && !self.is_replaced(*node))
    }

    /// Returns the [active members](Self::active_members) except `than`.
    pub fn active_others(&self, than: NodeId) -> BTreeSet<NodeId> {
        self.active_members().filter(|node| *node != than).collect()
    }

    /// Whether healing has drained a member, and the other members have taken over its partitions.
    pub fn is_replaced(&self, node: NodeId) -> bool {
        self.is_drained_by_healing(node) && !self.shares_copies(node)
    }

    /// Whether a node is a replica of a group that has other copies. An only copy cannot move while its node is down.
    fn shares_copies(&self, node: NodeId) -> bool {
        self.iter().any(|(group, it)| it.homes.contains(node) && it.homes.old().len() > 1 && self.is_used(group))
    }

    pub(super) fn with_heal_after(&self, after_ms: u64) -> Result<Self, LayoutRefusal> {
        let after_ms = if after_ms == 0 { OFF_MILLIS } else { after_ms };
        let set = |next: &mut Self| std::mem::replace(&mut next.healing.after_ms, after_ms) != after_ms;
        Ok(self.after(set).unwrap_or_else(|| self.clone()))
    }

    /// Whether one member's contact with a peer suggests that a step is due, or would be if healing were on. Only then
    /// are all views worth collecting.
    pub fn may_heal(&self, peer: NodeId, Contact { is_up, micros }: Contact, options: Options) -> bool {
        match is_up {
            true => self.may_return(peer, options) && micros >= self.return_micros(),
            false => {
                self.has_membership(peer, Membership::Stays)
                    && micros >= self.heal_after_micros().unwrap_or(DEFAULT_MILLIS * 1_000)
            }
        }
    }

    /// Returns the layout after the next step of healing, if a step is due.
    #[must_use]
    pub fn next_healing(&self, views: &BTreeMap<NodeId, View>, options: Options) -> Option<Self> {
        self.outlooks(views, options).into_iter().find_map(|(node, outlook)| match outlook {
            Outlook::DrainIn(0) => self.healed(node, Membership::Drained).ok(),
            Outlook::ReturnsIn(0) => self.healed(node, Membership::Stays).ok(),
            _ => None,
        })
    }

    /// Returns the outlook of each member that a majority does not reach, or that healing has drained.
    pub fn outlooks(&self, views: &BTreeMap<NodeId, View>, options: Options) -> BTreeMap<NodeId, Outlook> {
        let active = BTreeSet::from_iter(self.active_members());
        let majority = if options.has(Defect::OneViewDrains) { 1 } else { active.len() / 2 + 1 };
        // For how long a majority has seen the node up, or down.
        let agreed = |node: NodeId, is_up: bool| {
            let contacts = active.iter().filter_map(|member| views.get(member)?.contacts.get(&node));
            let mut times = Vec::from_iter(contacts.filter(|it| it.is_up == is_up).map(|it| it.micros));
            times.sort_unstable();
            // A member that is back does not report on itself.
            let needed = majority - usize::from(is_up && active.contains(&node) && majority > 1);
            times.into_iter().nth_back(needed - 1)
        };
        let matters = |node: &NodeId| self.has_membership(*node, Membership::Stays) || self.shares_copies(*node);
        let down = active.iter().copied().filter(|node| agreed(*node, false).is_some()).filter(matters);
        let down = BTreeSet::from_iter(down);
        let are_many = down.len() > (active.len() / 10).max(1) && !options.has(Defect::ManyDownDrained);
        let reports = Vec::from_iter(active.iter().filter_map(|member| views.get(member)));
        let are_too_few_to_miss = |node: NodeId| {
            let misses = |view: &&View| view.contacts.get(&node).is_some_and(|contact| !contact.is_up);
            (1..majority).contains(&reports.len()) && reports.iter().all(misses)
        };
        let outlook = |node: NodeId| {
            if self.has_membership(node, Membership::Stays) {
                let Some(down_micros) = agreed(node, false) else {
                    return are_too_few_to_miss(node).then_some(Outlook::Waits(Obstacle::NoMajority));
                };
                let Some(after) = self.heal_after_micros() else { return Some(Outlook::Waits(Obstacle::Off)) };
                let after = if are_many { after.saturating_mul(MANY_DOWN_TIMES) } else { after };
                let obstacle = self.obstacle(node, &down, views);
                return Some(obstacle.map_or(Outlook::DrainIn(after.saturating_sub(down_micros)), Outlook::Waits));
            }
            let up_micros = agreed(node, true).filter(|_| views.get(&node).is_some_and(|view| view.serves));
            self.may_return(node, options).then(|| match up_micros {
                Some(up_micros) => Outlook::ReturnsIn(self.return_micros().saturating_sub(up_micros)),
                None if self.shares_copies(node) => Outlook::Draining,
                None => Outlook::Replaced,
            })
        };
        self.members.keys().filter_map(|node| Some((*node, outlook(*node)?))).collect()
    }

    fn may_return(&self, node: NodeId, options: Options) -> bool {
        self.is_drained_by_healing(node)
            || (options.has(Defect::ReturnUndoesDrain) && self.has_membership(node, Membership::Drained))
    }

    /// Returns for how long a member must be back before its absence has ended, and it gets its share again.
    pub fn return_micros(&self) -> u64 {
        self.heal_after_micros().map_or(RETURN_MICROS, |after| after.min(RETURN_MICROS))
    }

    fn obstacle(&self, node: NodeId, down: &BTreeSet<NodeId>, views: &BTreeMap<NodeId, View>) -> Option<Obstacle> {
        let drained = match self.healed(node, Membership::Drained) {
            Ok(drained) => drained,
            Err(LayoutRefusal::Region(RegionRefusal::TooFewNodes { region, .. })) => {
                return Some(Obstacle::Region(region));
            }
            Err(_) => return Some(Obstacle::TooFewNodes),
        };
        if self.is_paused {
            return Some(Obstacle::Paused);
        }
        let are_up = |one, other| !down.contains(&one) && !down.contains(&other);
        if !self.is_served(Group::OF_LAYOUT, Level::Linearizable, are_up) {
            return Some(Obstacle::NoMajority);
        }
        drained.zone_lost_with(node, down).map(Obstacle::Zone).or_else(|| drained.lack_of_room(down, views))
    }

    /// Returns the zone of a drained member, if some bucket's copies lie in fewer zones without that member and the
    /// others that are `down`. The last member of a zone would otherwise be given the copies of the whole zone.
    fn zone_lost_with(&self, drained: NodeId, down: &BTreeSet<NodeId>) -> Option<Zone> {
        let (zone, region) = (self.members.get(&drained)?.zone.as_ref()?, self.regions.of(drained));
        let loses_zone = |bucket: &BucketProperties| {
            let in_region = self.regions.copies.get(&bucket.id).zip(region).map(|(copies, region)| copies.of(region));
            let is_candidate = |(node, site): &(&NodeId, &Site)| {
                let is_down_there = down.contains(node) && site.zone.as_ref() == Some(zone);
                site.membership == Membership::Stays
                    && !is_down_there
                    && (in_region.is_none() || self.regions.of(**node) == region)
            };
            // A member without a zone is a zone of its own.
            let zones = self.members.iter().filter(is_candidate).map(|(node, site)| site.zone.as_ref().ok_or(node));
            let zones = BTreeSet::from_iter(zones);
            !zones.contains(&Ok(zone)) && zones.len() < in_region.unwrap_or(bucket.replicas).into()
        };
        self.buckets.values().any(loses_zone).then(|| zone.clone())
    }

    /// Finds a member that lacks room for the copies that this layout's ring adds to it. No copy moves to a member that
    /// is `down`.
    fn lack_of_room(&self, down: &BTreeSet<NodeId>, views: &BTreeMap<NodeId, View>) -> Option<Obstacle> {
        let (ring, mut needed) = (self.placement().ok()?, BTreeMap::<NodeId, u64>::new());
        for (group, placed) in self.iter().filter(|(group, _)| self.is_used(*group)) {
            let bytes = views.values().filter_map(|view| view.held.get(&group)).max().copied().unwrap_or(0);
            let takers = self.aim(group, &ring).into_iter().flatten();
            for taker in takers.filter(|node| !placed.is_intact(*node) && !down.contains(node)) {
                *needed.entry(taker).or_default() += bytes * DISK_BYTES_PER_BYTE;
            }
        }
        needed.into_iter().find_map(|(taker, needed_bytes)| {
            let Some(View { disk, .. }) = views.get(&taker) else { return Some(Obstacle::NoReport(taker)) };
            let room_bytes = disk.room_bytes.filter(|room| *room <= needed_bytes)?;
            Some(Obstacle::NoRoom { taker, needed_bytes, room_bytes })
        })
    }

    /// Returns the layout in which healing has drained a member, or has undone that. `quorate node abort` undoes
    /// neither step.
    fn healed(&self, node: NodeId, membership: Membership) -> Result<Self, LayoutRefusal> {
        let drains = membership == Membership::Drained;
        let change = if drains { MemberChange::Drain { node } } else { MemberChange::Stay { node } };
        let (mut fitted, others) = (self.clone(), self.staying().saturating_sub(1));
        if drains && others >= COPIES_DEFAULT && self.buckets.values().any(|it| (2..=others).contains(&it.replicas)) {
            // Both steps make one layout, so the groups of the first are dated like those of the second.
            fitted.epoch = self.next_epoch();
            fitted.shrink(others);
            fitted.epoch = self.epoch;
        }
        let mut next = fitted.changed(&LayoutChange::Member(change))?;
        next.healing.drained.extend(drains.then_some(node));
        next.members_before.clone_from(&self.members_before);
        if let Some(before) = next.members_before.as_mut().and_then(|before| before.get_mut(&node)) {
            before.membership = membership;
        }
        Ok(next)
    }
}

#[cfg(test)]
pub(super) mod tests;
