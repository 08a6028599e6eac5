//! Layout changes that a caller can request: of members, buckets, users and quotas.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_ring::{NodeId, Ring, RingEpoch, Weight, Zone};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    Buckets, Clear, ClearRefusal, FeedChange, Group, Layout, Membership, Placed, Rebuild, RebuildRefusal, RegionChange,
    RegionRefusal, Site, UpgradeBlocker, possible,
};
use crate::admission::users::{AccessChange, AccessRefusal};
use crate::api::bucket::{BucketName, BucketProperties, InvalidBucket};
use crate::{Options, ProtocolVersion};

/// Most buckets up to which a caller can create more. Every layout that nodes exchange contains all of them.
pub const BUCKETS_MAX: usize = 256;

/// The highest ring epoch that a caller can ask for. Enough epochs are left above it.
const EPOCH_FLOOR_MAX: RingEpoch = RingEpoch(1 << 52);

const RETURNS: &str =
    "it can return only with --auto on an empty data directory, and not before an upgrade is finalised";

/// A requested change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LayoutChange {
    /// Adds, removes or changes a member.
    Member(MemberChange),
    /// Creates a bucket.
    CreateBucket(BucketProperties),
    /// Replaces the properties of a bucket.
    SetBucket(BucketProperties),
    /// Whether rebalancing is paused. Moves that have begun continue.
    Pause(bool),
    /// The cluster goes on without these members, although most copies of some keys are gone with them.
    Recover {
        /// The members that are gone for good.
        lost: BTreeSet<NodeId>,
        /// The amount by which the ring epoch jumps: a random number.
        jump: u32,
    },
    /// Takes back the member changes whose keys are still moving, and ends a pause. New members leave. Lost and former
    /// members stay away, and addresses stay as they are.
    Abort,
    /// Users or quotas change.
    Access(AccessChange),
    /// Makes ring epochs go on from this one, so that fencing tokens are above those of a cluster whose data is
    /// restored. Two of these changes are needed: the first announces the step, the second makes it.
    RaiseEpoch(RingEpoch),
    /// The cluster version rises to this one.
    Finalize(ProtocolVersion),
    /// A member is rebuilt on an empty data directory.
    Rebuild(Rebuild),
    /// A bucket loses all its keys. [`Layout::changed`] takes the first step, [`Layout::cleared`] the second.
    Clear(Clear),
    /// Sets the most bytes that a new replica copies per second; 0 for no limit.
    MoveRate(u64),
    /// Regions change.
    Region(RegionChange),
    /// Sets the change feed of a bucket.
    Feed(FeedChange),
    /// Sets `heal_after`, in milliseconds; 0 turns self-healing off.
    HealAfter(u64),
    /// Names the copies that a bucket makes as soon as it has the nodes. Since version 22; before, it changes nothing.
    WantCopies {
        /// The bucket.
        bucket: BucketName,
        /// The number of copies. One below the present number counts as the present one.
        copies: u8,
    },
}

impl LayoutChange {
    /// Returns the first protocol version that has this change.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        if matches!(self, Self::WantCopies { .. }) { ProtocolVersion::V22 } else { ProtocolVersion::OLDEST }
    }
}

/// Why a change of the layout is refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Error)]
pub enum LayoutRefusal {
    /// The change of members is refused.
    #[error(transparent)]
    Member(#[from] MemberRefusal),
    /// The change of buckets is refused.
    #[error(transparent)]
    Bucket(#[from] BucketRefusal),
    /// Users and quotas do not change.
    #[error(transparent)]
    Access(#[from] AccessRefusal),
    /// The cluster version does not rise. Only upon [`LayoutChange::Finalize`].
    #[error(transparent)]
    Upgrade(#[from] UpgradeBlocker),
    /// The rebuild of a member is refused. Only [`LayoutChange::Rebuild`] can cause this refusal.
    #[error(transparent)]
    Rebuild(#[from] RebuildRefusal),
    /// A bucket is not cleared, or not everywhere. Only upon [`LayoutChange::Clear`].
    #[error(transparent)]
    Clear(#[from] ClearRefusal),
    /// Only a node of 0.1.3 says this, in a cluster that has not finalised that release.
    #[error("the cluster is older than its nodes of 0.1.3: restart all nodes at once, with this release")]
    NoMoveRate,
    /// The change of regions is refused, or regions could not keep their copies.
    #[error(transparent)]
    Region(#[from] RegionRefusal),
    /// Only a node of 0.1.3 says this, in a cluster that has not finalised that release.
    #[error("the cluster is older than its nodes of 0.1.3: restart all nodes at once, with this release")]
    NoFeeds,
    /// The retention of a change feed is out of range. Only a [`LayoutChange::Feed`] is refused for this reason.
    #[error("a change feed keeps its entries for 1s to 366 days")]
    FeedRetention,
    /// Only a node of 0.1.3 says this, in a cluster that has not finalised that release.
    #[error("the cluster is older than its nodes of 0.1.3: restart all nodes at once, with this release")]
    NoHealing,
}

/// A requested change of the members.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MemberChange {
    /// A new member takes its share of the keys.
    Join {
        /// The node.
        node: NodeId,
        /// The host and port at which other nodes reach the new member.
        address: String,
        /// The new member's failure domain.
        zone: Option<Zone>,
        /// The new member's share of the data, relative to the other members.
        weight: Weight,
    },
    /// A member hands over all its data, and is then forgotten.
    Leave {
        /// The member.
        node: NodeId,
    },
    /// A member is gone for good, with the data that it alone held.
    Lose {
        /// The member.
        node: NodeId,
    },
    /// A member hands over all its data, and remains a member.
    Drain {
        /// The member.
        node: NodeId,
    },
    /// A member that was to leave or be drained takes its share of the keys.
    Stay {
        /// The member.
        node: NodeId,
    },
    /// A member's properties change.
    Set {
        /// The member.
        node: NodeId,
        /// The host and port at which other nodes reach the member.
        address: Option<String>,
        /// The member's failure domain; `Some(None)` if the member is to have none.
        zone: Option<Option<Zone>>,
        /// The member's share of the data, relative to the other members.
        weight: Option<Weight>,
    },
}

impl MemberChange {
    /// Returns the node that the change concerns.
    #[must_use]
    pub fn node(&self) -> NodeId {
        match self {
            Self::Join { node, .. }
            | Self::Leave { node }
            | Self::Lose { node }
            | Self::Drain { node }
            | Self::Stay { node }
            | Self::Set { node, .. } => *node,
        }
    }
}

/// Why a change of members is refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Error)]
pub enum MemberRefusal {
    /// There is no such member.
    #[error("{node} is no member")]
    NoMember {
        /// The node in the request.
        node: NodeId,
    },
    /// Another member already has this node id.
    #[error(
        "{node} is a member already, at {address}: give a new node another id, and start one that has moved without \
         --join"
    )]
    Taken {
        /// The node id that is taken.
        node: NodeId,
        /// The address of the member that has the id.
        address: String,
    },
    /// Too few nodes would stay for a bucket's copies.
    #[error(
        "{stay} nodes would stay, and a bucket keeps {replicas} copies of each key: add a node first, or keep fewer \
         with `quorate bucket set NAME --replicas N`"
    )]
    TooFew {
        /// How many nodes would stay.
        stay: usize,
        /// The most copies that a bucket keeps.
        replicas: u8,
    },
    /// A lost member must be rebuilt first.
    #[error("{node} was given up as lost: {RETURNS}")]
    IsLost {
        /// The member.
        node: NodeId,
    },
    /// The change would lose so many replicas of some keys that the remaining replicas do not know which writes were
    /// acknowledged.
    #[error(
        "with {node} most copies of some keys would be lost: bring it back, or another one that was given up; only for \
         disks that are gone for good, see `quorate node recover` and its --lost"
    )]
    MostAreLost {
        /// The member whose loss would take the majority of the copies.
        node: NodeId,
    },
    /// No recovery is needed, because most copies of all keys are left.
    #[error(
        "most copies of all keys are left: start the nodes that are down; `quorate node remove NODE --lost` gives up \
         one whose disk is gone"
    )]
    MostAreLeft,
    /// No member would be left.
    #[error("no member would be left")]
    NobodyIsLeft,
    /// There is nothing to abort.
    #[error("no change of members is under way")]
    NoChange,
    /// A former member needs a new generation first.
    #[error("{node} was a member before: {RETURNS}")]
    WasMember {
        /// The id.
        node: NodeId,
    },
}

/// Why a change of buckets is refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Error)]
pub enum BucketRefusal {
    /// The bucket's properties contradict each other or a limit.
    #[error(transparent)]
    Invalid(#[from] InvalidBucket),
    /// A bucket with this name exists already.
    #[error("there is a bucket {bucket} already, with other properties; `quorate bucket set` changes it")]
    Exists {
        /// The name.
        bucket: BucketName,
    },
    /// Another name has the same number.
    #[error("bucket {bucket} would have the same number as bucket {other}: choose another name")]
    SameNumber {
        /// The new name.
        bucket: BucketName,
        /// The name of the existing bucket that has the same number.
        other: BucketName,
    },
    /// There is no such bucket.
    #[error("no bucket is called {bucket}; `quorate bucket create` makes one")]
    NoBucket {
        /// The name.
        bucket: BucketName,
    },
    /// The change would alter the write mode, which is fixed.
    #[error(
        "write_mode of bucket {bucket} is fixed: create another bucket, and copy the keys with `quorate dump` and \
         `quorate load`"
    )]
    IsFixed {
        /// The bucket.
        bucket: BucketName,
    },
    /// There are too few nodes for the bucket's copies.
    #[error("bucket {bucket} would keep {replicas} copies of each key on different nodes, and there are {nodes}")]
    TooFewNodes {
        /// The bucket.
        bucket: BucketName,
        /// The number of copies that the bucket would keep.
        replicas: u8,
        /// How many nodes are to stay.
        nodes: usize,
    },
    /// The cluster already has the most buckets allowed.
    #[error("there are {BUCKETS_MAX} buckets already, and no more can be added")]
    TooMany,
}

impl Layout {
    /// Returns the layout with `change` applied, or the same layout if it has the change already.
    ///
    /// # Errors
    /// [`LayoutRefusal`] if the change is not allowed.
    pub fn changed(&self, change: &LayoutChange) -> Result<Self, LayoutRefusal> {
        self.changed_by(change, Options::default())
    }

    /// Returns the layout after `change`, as computed by a node that may have a planted bug.
    pub fn changed_by(&self, change: &LayoutChange, options: Options) -> Result<Self, LayoutRefusal> {
        let next = match change {
            LayoutChange::Region(change) => self.with_regions(change)?,
            LayoutChange::Finalize(version) => self.finalized(*version),
            LayoutChange::Rebuild(rebuild) => self.with_rebuild(rebuild, options)?,
            LayoutChange::Member(change) => self.with_members(change)?,
            LayoutChange::CreateBucket(bucket) => self.with_new_bucket(bucket)?,
            LayoutChange::SetBucket(bucket) => self.with_changed_bucket(bucket)?,
            LayoutChange::Clear(clear) => self.closed(clear)?,
            LayoutChange::Pause(pause) => {
                let set = |next: &mut Self| std::mem::replace(&mut next.is_paused, *pause) != *pause;
                self.after(set).unwrap_or_else(|| self.clone())
            }
            // A recovery may leave a region with too few nodes.
            LayoutChange::Recover { lost, jump } => return Ok(self.recovered(lost, *jump)?),
            LayoutChange::MoveRate(rate) => self.with_move_rate(*rate),
            LayoutChange::Feed(change) => self.with_feed(change)?,
            LayoutChange::HealAfter(after_ms) => self.with_heal_after(*after_ms)?,
            LayoutChange::WantCopies { bucket, copies } => self.with_wanted_copies(bucket, *copies)?,
            LayoutChange::Abort => self.aborted()?,
            LayoutChange::Access(change) => self.with_access(change)?,
            LayoutChange::RaiseEpoch(floor) => {
                let floor = EPOCH_FLOOR_MAX.min(*floor);
                let raise = |next: &mut Self| {
                    next.epoch_floor = next.epoch_floor.max(floor);
                    self.epoch < floor
                };
                self.after(raise).unwrap_or_else(|| self.clone())
            }
        };
        next.check_regions(self)?;
        Ok(next)
    }

    fn with_access(&self, change: &AccessChange) -> Result<Self, LayoutRefusal> {
        if let AccessChange::SetQuota(bucket, _) = change
            && self.buckets.get(&bucket.id()).is_none_or(|known| known.name != *bucket)
        {
            return Err(BucketRefusal::NoBucket { bucket: bucket.clone() }.into());
        }
        let access = Arc::new(self.access.changed(change)?);
        let set = |next: &mut Self| std::mem::replace(&mut next.access, access) != next.access;
        Ok(self.after(set).unwrap_or_else(|| self.clone()))
    }

    pub(super) fn with_new_bucket(&self, bucket: &BucketProperties) -> Result<Self, BucketRefusal> {
        bucket.check()?;
        let name = || bucket.name.clone();
        let as_wanted =
            |known: &BucketProperties| BucketProperties { replicas: self.wanted_copies(known), ..known.clone() };
        match self.buckets.get(&name().id()) {
            Some(known) if known == bucket || as_wanted(known) == *bucket => return Ok(self.clone()),
            Some(known) if known.name == bucket.name => return Err(BucketRefusal::Exists { bucket: name() }),
            Some(known) => return Err(BucketRefusal::SameNumber { bucket: name(), other: known.name.clone() }),
            None if self.buckets.len() >= BUCKETS_MAX => return Err(BucketRefusal::TooMany),
            None => {}
        }
        let ring = self.ring_for(bucket)?;
        let first_ring = self.ring_of_replicas(bucket.replicas);
        let add = |next: &mut Self| {
            next.add_groups(&ring);
            // Unused groups may not have moved: some may still be on nodes that are gone.
            for partition in ring.partitions().iter() {
                let group = Group::keeping(bucket.replicas, partition);
                if !self.is_used(group)
                    && let Some(homes) = self.aim(group, first_ring.as_ref().unwrap_or(&ring))
                {
                    next.place(group, homes);
                }
            }
            // Groups that were left out as unused are dated as if they had been there. A later date would make replicas
            // take their keys for moved, and distrust what they remember of retried writes.
            let buckets = Buckets::Keeping(bucket.replicas);
            if !self.groups.contains_key(&buckets) {
                let last_move = self.iter().map(|(_, placed)| placed.since).max().unwrap_or(next.epoch);
                next.groups.get_mut(&buckets).into_iter().flatten().for_each(|placed| placed.since = last_move);
            }
            next.note_copies(bucket, true);
            next.buckets.insert(name().id(), BucketProperties { id: name().id(), ..bucket.clone() });
            next.drop_unused_groups(|buckets| self.groups.contains_key(buckets));
            next.begin_keyspace(name().id());
            true
        };
        Ok(self.after(add).expect("it is new"))
    }

    /// Removes the groups of the replica counts that no bucket has, unless `is_kept`. They would be
    /// seven eighths of the layout. One set of groups stays in any case, because it has the number of partitions.
    pub(super) fn drop_unused_groups(&mut self, is_kept: impl Fn(&Buckets) -> bool) {
        if !self.buckets.is_empty() {
            let is_needed = |replicas: u8| replicas == 0 || self.buckets.values().any(|it| it.replicas == replicas);
            self.groups.retain(|buckets, _| {
                !matches!(buckets, Buckets::Keeping(replicas) if !is_needed(*replicas)) || is_kept(buckets)
            });
        }
    }

    /// Returns, while members change, the ring without the members that hold nothing yet, if the others can keep
    /// `copies` copies. A new bucket begins on this ring, since a node that has just joined may be unreachable.
    fn ring_of_replicas(&self, copies: u8) -> Option<Ring> {
        self.members_before.as_ref()?;
        let (mut spec, replicas) = (self.ring(), self.replica_nodes());
        spec.members.retain(|member| replicas.contains(&member.id));
        possible(spec).ok().filter(|ring| ring.table(copies).is_some())
    }

    /// The ring of the members that stay, if they can keep as many copies as a bucket wants.
    fn ring_for(&self, bucket: &BucketProperties) -> Result<Ring, BucketRefusal> {
        let (replicas, spec) = (bucket.replicas, self.ring());
        let nodes = spec.members.len();
        let ring = possible(spec).ok().filter(|ring| ring.table(replicas).is_some());
        ring.ok_or_else(|| BucketRefusal::TooFewNodes { bucket: bucket.name.clone(), replicas, nodes })
    }

    pub(super) fn with_changed_bucket(&self, bucket: &BucketProperties) -> Result<Self, BucketRefusal> {
        let name = || bucket.name.clone();
        let known = self.buckets.get(&name().id()).filter(|known| known.name == bucket.name);
        let known = known.ok_or_else(|| BucketRefusal::NoBucket { bucket: name() })?;
        if known.write_mode != bucket.write_mode {
            return Err(BucketRefusal::IsFixed { bucket: name() });
        }
        bucket.check()?;
        let ring = if known.replicas == bucket.replicas { None } else { Some(self.ring_for(bucket)?) };
        let set = |next: &mut Self| {
            if let Some(ring) = ring {
                next.add_groups(&ring);
                next.set_apart(known);
                next.note_copies(bucket, false);
            }
            if bucket.level != known.level {
                next.regions.scopes.remove(&known.id);
            }
            let bucket = BucketProperties { id: known.id, ..bucket.clone() };
            let differs = next.buckets.insert(known.id, bucket.clone()).is_none_or(|before| before != bucket);
            // Operations under way may still look up the groups of the earlier count.
            next.drop_unused_groups(|buckets| self.groups.contains_key(buckets));
            differs
        };
        Ok(self.after(set).unwrap_or_else(|| self.clone()))
    }

    fn aborted(&self) -> Result<Self, MemberRefusal> {
        let before = self.members_before.as_ref().ok_or(MemberRefusal::NoChange)?;
        let back = |next: &mut Self| {
            for (node, site) in next.members.iter_mut().filter(|(_, site)| site.membership != Membership::Lost) {
                match before.get(node) {
                    Some(before) => *site = Site { address: site.address.clone(), ..before.clone() },
                    None => site.membership = Membership::Leaves,
                }
            }
            std::mem::take(&mut next.is_paused) || next.members != self.members
        };
        let mut next = self.after(back).unwrap_or_else(|| self.clone());
        next.shrink_after_joins(self);
        next.check_enough_stay()?;
        Ok(next.fitted_to_members(self))
    }

    /// Takes back the copies that buckets have made for new members, as far as these members do not stay. A bucket
    /// never keeps fewer copies than the members from before could hold.
    fn shrink_after_joins(&mut self, before: &Self) {
        // Before the change, no bucket kept more copies than these members.
        let held = |(node, site): &(&NodeId, &Site)| {
            site.membership == Membership::Stays || before.is_drained_by_healing(**node)
        };
        let were_there = before.members_before.as_ref().unwrap_or(&before.members).iter().filter(held);
        self.shrink(u8::try_from(were_there.count()).unwrap_or(u8::MAX).max(self.staying()));
    }

    /// Returns the layout with a ring that, compared with `before`, moves few copies of the bucket that keeps the most.
    /// Each bucket gets the copies that the members now allow.
    fn fitted_to_members(mut self, before: &Self) -> Self {
        self.headroom = self.ring().headroom_after(&before.ring(), self.most_replicas());
        if self.staying() > before.staying() {
            self.grow();
        }
        self
    }

    pub(super) fn most_replicas(&self) -> u8 {
        self.buckets.values().map(|bucket| bucket.replicas).max().unwrap_or(0)
    }

    fn check_enough_stay(&self) -> Result<(), MemberRefusal> {
        let stay = self.members.values().filter(|site| site.membership == Membership::Stays).count();
        let replicas = self.most_replicas();
        if stay < usize::from(replicas) { Err(MemberRefusal::TooFew { stay, replicas }) } else { Ok(()) }
    }

    pub(super) fn with_members(&self, change: &MemberChange) -> Result<Self, MemberRefusal> {
        let node = change.node();
        let known = self.members.get(&node);
        let becomes = |known: &Site, membership| Site { membership, ..known.clone() };
        let site = match (change, known) {
            // The join was requested again, or the node was started again while it is leaving.
            (MemberChange::Join { address, .. }, Some(known))
                if known.membership != Membership::Lost && known.address == *address =>
            {
                return Ok(self.clone());
            }
            (MemberChange::Join { .. }, Some(Site { address, .. })) => {
                return Err(MemberRefusal::Taken { node, address: address.clone() });
            }
            (MemberChange::Join { .. }, None) if self.gone.contains(&node) => {
                return Err(MemberRefusal::WasMember { node });
            }
            (MemberChange::Join { address, zone, weight, .. }, None) => {
                Site::new(address.clone(), zone.clone(), *weight)
            }
            (_, None) => return Err(MemberRefusal::NoMember { node }),
            (MemberChange::Lose { .. }, Some(known)) => becomes(known, Membership::Lost),
            (_, Some(known)) if known.membership == Membership::Lost => return Err(MemberRefusal::IsLost { node }),
            (MemberChange::Leave { .. }, Some(known)) => becomes(known, Membership::Leaves),
            (MemberChange::Drain { .. }, Some(known)) => becomes(known, Membership::Drained),
            (MemberChange::Stay { .. }, Some(known)) => becomes(known, Membership::Stays),
            (MemberChange::Set { address, zone, weight, .. }, Some(known)) => Site {
                address: address.as_ref().unwrap_or(&known.address).clone(),
                zone: zone.as_ref().unwrap_or(&known.zone).clone(),
                weight: weight.unwrap_or(known.weight),
                membership: known.membership,
            },
        };
        let membership = site.membership;
        let set = |next: &mut Self| {
            // An operator who drains a member takes the drain over from healing.
            let is_taken_over = !matches!(change, MemberChange::Set { .. }) && next.healing.drained.remove(&node);
            next.set_member(node, site) || is_taken_over
        };
        let Some(mut next) = self.after(set) else { return Ok(self.clone()) };
        next.members_before.get_or_insert_with(|| self.members.clone());
        if membership != Membership::Stays {
            if self.is_joining(node) {
                next.shrink_after_joins(self);
            }
            next.check_enough_stay()?;
        }
        let is_lost = |node| next.members.get(&node).is_none_or(|site| site.membership == Membership::Lost);
        let most_are_lost = |(group, placed): (Group, &Placed)| {
            let [old, new] = placed.homes.halves();
            self.is_used(group)
                && [old, new].into_iter().any(|half| {
                    let of_half = placed.homes.iter().enumerate().filter(|(at, _)| half.contains(*at));
                    let is_gone = |node| is_lost(node) || placed.refilling.contains(&node);
                    2 * of_half.filter(|(_, node)| is_gone(*node)).count() >= usize::from(half.count())
                })
        };
        if membership == Membership::Lost && next.iter().any(most_are_lost) {
            return Err(MemberRefusal::MostAreLost { node });
        }
        Ok(next.fitted_to_members(self))
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::{Member, PartitionId, Partitions, RingEpoch, RingSpec};

    use super::*;
    use crate::membership::rebalance::Rebalancer;
    use crate::replica::record::WriteMode;
    use crate::{Level, Options};

    fn bucket(name: &str, replicas: u8) -> BucketProperties {
        BucketProperties::new(name.parse().expect("a name"), replicas, WriteMode::Mixed)
    }

    /// Returns the layout of a cluster of `nodes` nodes that keeps three copies of each key.
    fn founded(nodes: u64) -> Layout {
        let members = (1..=nodes).map(|id| Member::new(NodeId(id))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(4).expect("a power of two"), members);
        let addresses = (1..=nodes).map(|id| (NodeId(id), format!("host{id}:7400")));
        Layout::found(spec, addresses, [bucket("default", 3)]).expect("a ring")
    }

    #[test]
    fn members_come_and_go_unless_keys_would_be_lost() {
        let three = founded(3);
        let weight = Weight::default();
        let join = |id: u64, address: &str| MemberChange::Join {
            node: NodeId(id),
            address: address.to_owned(),
            zone: None,
            weight,
        };
        let (leave, lose) =
            (|id| MemberChange::Leave { node: NodeId(id) }, |id| MemberChange::Lose { node: NodeId(id) });
        assert_eq!(three.with_members(&leave(1)), Err(MemberRefusal::TooFew { stay: 2, replicas: 3 }));
        assert!(matches!(three.with_members(&join(3, "host4:7400")), Err(MemberRefusal::Taken { .. })));
        let four = three.with_members(&join(4, "host4:7400")).expect("it is new");
        assert_eq!(four.with_members(&join(4, "host4:7400")).as_ref(), Ok(&four), "asked again");
        let left = four.with_members(&leave(1)).expect("three are left");
        assert_eq!(left.ring().members.len(), 3);
        assert_eq!(left.with_members(&join(1, "host1:7400")).as_ref(), Ok(&left), "started again");
        assert_eq!(
            left.with_members(&MemberChange::Stay { node: NodeId(1) }).map(|stays| stays.ring().members.len()),
            Ok(4)
        );
        let five = four.with_members(&join(5, "host5:7400")).expect("it is new");
        let lost = five.with_members(&lose(2)).expect("two of three are left of each key");
        assert_eq!(lost.with_members(&lose(3)), Err(MemberRefusal::MostAreLost { node: NodeId(3) }));
        assert_eq!(
            lost.with_members(&MemberChange::Stay { node: NodeId(2) }),
            Err(MemberRefusal::IsLost { node: NodeId(2) })
        );
    }

    #[test]
    fn an_abort_takes_back_all_changes_but_brings_no_lost_member_back() {
        let (three, weight) = (founded(3), Weight::default());
        assert_eq!(three.aborted(), Err(MemberRefusal::NoChange));
        let join = MemberChange::Join { node: NodeId(4), address: String::new(), zone: None, weight };
        let four = three.with_members(&join).expect("it is new");
        let leaving = four.with_members(&MemberChange::Leave { node: NodeId(1) }).expect("three stay");
        let back = leaving.aborted().expect("three stay");
        assert_eq!(back.ring().members, three.ring().members);
        assert_eq!(back.aborted().as_ref(), Ok(&back), "asked again");
        let lost = four.with_members(&MemberChange::Lose { node: NodeId(1) }).expect("three stay");
        assert_eq!(lost.aborted(), Err(MemberRefusal::TooFew { stay: 2, replicas: 3 }));
    }

    #[test]
    fn what_is_known_of_a_member_can_change_and_it_can_be_drained() {
        let four = founded(4);
        let node = NodeId(4);
        let (zone, weight) = (Zone::new("east").expect("a name"), Weight::new(200).expect("in range"));
        let set = |address: Option<&str>| MemberChange::Set {
            node,
            address: address.map(str::to_owned),
            zone: Some(Some(zone.clone())),
            weight: Some(weight),
        };
        let heavy = four.with_members(&set(None)).expect("it is a member");
        assert_eq!(heavy.members()[&node], Site::new("host4:7400".to_owned(), Some(zone.clone()), weight));
        assert_eq!(heavy.with_members(&set(Some("host4:7400"))).as_ref(), Ok(&heavy), "it is so already");
        let drained = heavy.with_members(&MemberChange::Drain { node }).expect("three are left");
        assert!(drained.ring().members.iter().all(|member| member.id != node));
        assert_eq!(
            drained.with_members(&MemberChange::Drain { node: NodeId(1) }),
            Err(MemberRefusal::TooFew { stay: 2, replicas: 3 })
        );
        let back = drained.with_members(&MemberChange::Stay { node }).expect("it is a member");
        assert_eq!(back.members(), heavy.members());
        let nowhere = MemberChange::Set { node, address: None, zone: Some(None), weight: None };
        let nowhere = back.with_members(&nowhere).expect("it is a member");
        assert_eq!(nowhere.members()[&node], Site::new("host4:7400".to_owned(), None, weight));
    }

    /// A new node under an old id once gave out the dots of purged keys again. Its acknowledged writes were lost.
    #[test]
    fn nobody_joins_under_the_id_of_a_former_member() {
        let (address, weight) = ("new:7400".to_owned(), Weight::default());
        let join = |id| MemberChange::Join { node: NodeId(id), address: address.clone(), zone: None, weight };
        for change in [MemberChange::Lose { node: NodeId(4) }, MemberChange::Leave { node: NodeId(4) }] {
            let mut left = founded(4).with_members(&change).expect("three are left");
            assert!(left.forget_member(NodeId(4), |_| false));
            assert_eq!(left.with_members(&join(4)), Err(MemberRefusal::WasMember { node: NodeId(4) }));
            assert!(left.with_members(&join(5)).is_ok());
        }
    }

    #[test]
    fn a_bucket_is_created_once_and_what_is_fixed_stays() {
        let layout = founded(3);
        let orders = bucket("orders", 2);
        let create = |layout: &Layout, bucket: &BucketProperties| layout.with_new_bucket(bucket);
        let set = |layout: &Layout, bucket: &BucketProperties| layout.with_changed_bucket(bucket);
        let created = create(&layout, &orders).expect("it is new");
        assert_eq!((created.epoch(), &created.buckets()[&orders.id]), (RingEpoch(2), &orders));
        assert!(created.is_used(Group::keeping(2, PartitionId(0))) && created.origin() == layout.origin());
        assert_eq!(create(&created, &orders).as_ref(), Ok(&created), "asked again");
        let name = || orders.name.clone();
        let weak = BucketProperties { level: Level::One, ..orders.clone() };
        assert_eq!(create(&created, &weak), Err(BucketRefusal::Exists { bucket: name() }));
        assert_eq!(set(&created, &weak).expect("it may change").buckets()[&orders.id], weak);
        assert_eq!(set(&created, &orders).as_ref(), Ok(&created), "nothing changes");
        assert_eq!(set(&layout, &orders), Err(BucketRefusal::NoBucket { bucket: name() }));
        let other = BucketProperties { write_mode: WriteMode::LinOnly, ..orders.clone() };
        assert_eq!(set(&created, &other), Err(BucketRefusal::IsFixed { bucket: name() }));
        assert_eq!(
            create(&layout, &bucket("orders", 4)),
            Err(BucketRefusal::TooFewNodes { bucket: name(), replicas: 4, nodes: 3 })
        );
        let impossible = BucketProperties { level: Level::Any, ..orders.clone() };
        assert!(matches!(create(&layout, &impossible), Err(BucketRefusal::Invalid(_))));
        assert!(matches!(set(&created, &impossible), Err(BucketRefusal::Invalid(_))));
    }

    /// Runs rebalancing to its end, as if every anti-entropy sync finished at once.
    fn settled(mut layout: Layout) -> Layout {
        let ring = possible(layout.ring()).expect("a ring");
        let everybody: Vec<NodeId> = layout.members().keys().copied().collect();
        loop {
            let mut moves = Rebalancer::default();
            for (group, by, from) in layout.iter().flat_map(|(group, _)| {
                everybody.iter().flat_map(move |by| [1, 2, 3, 4, 5].map(|from| (group, *by, NodeId(from))))
            }) {
                moves.taken(&layout, group, layout.epoch(), (by, from), Options::default());
            }
            let (aim, is_used) = (|group| layout.aim(group, &ring), |group| layout.is_used(group));
            let goes =
                |node: &NodeId| crate::membership::rebalance::without(&layout, *node, || false, Options::default());
            let next = moves.next(&layout, aim, is_used, |_| true, Options::default());
            match next.or_else(|| everybody.iter().find_map(goes)) {
                Some(next) => layout = next,
                None => return layout,
            }
        }
    }

    /// How many copies a bucket keeps was once fixed for its life.
    #[test]
    fn a_bucket_gets_more_copies_or_fewer_and_then_lives_with_others_that_keep_as_many() {
        let (default, group) = (bucket("default", 3), |replicas| Group::keeping(replicas, PartitionId(1)));
        let before = founded(5).with_new_bucket(&bucket("orders", 3)).expect("it is new");
        for replicas in [5, 2, 3] {
            let orders = bucket("orders", replicas);
            let changed = before.with_changed_bucket(&orders).expect("there are five nodes");
            let here = changed.group(&orders, PartitionId(1));
            assert_eq!(changed.of(here), before.of(group(3)), "it begins where it was");
            assert_eq!(changed.group(&default, PartitionId(1)), group(3), "others stay what they were");
            let after = settled(changed);
            assert_eq!(after.group(&orders, PartitionId(1)), group(replicas));
            let placed = after.of(group(replicas));
            assert_eq!((placed.homes.len(), placed.is_settled()), (usize::from(replicas), true));
            assert!(replicas == 3 || placed.since > before.epoch(), "whoever acts by the layout before is refused");
        }
        assert!(matches!(
            founded(3).with_changed_bucket(&bucket("default", 4)),
            Err(BucketRefusal::TooFewNodes { .. })
        ));
    }

    #[test]
    fn there_is_an_end_to_the_number_of_buckets() {
        let add = |layout: Layout, at: usize| layout.with_new_bucket(&bucket(&format!("b{at}"), 3)).expect("room");
        let full = (1..BUCKETS_MAX).fold(founded(3), add);
        assert_eq!(full.with_new_bucket(&bucket("more", 3)), Err(BucketRefusal::TooMany));
    }

    /// A leaving member does not wait for groups that hold nothing: the groups of four copies still list that member.
    #[test]
    fn a_bucket_begins_with_members_only_whoever_has_left_before() {
        let gone = |mut layout: Layout| {
            let leave = MemberChange::Leave { node: NodeId(4) };
            layout = layout.with_members(&leave).expect("three are left");
            layout.members.remove(&NodeId(4));
            layout
        };
        let (address, weight) = ("host5:7400".to_owned(), Weight::default());
        let join = MemberChange::Join { node: NodeId(5), address, zone: None, weight };
        let four = gone(founded(4)).with_members(&join).expect("it is new");
        let wide = bucket("wide", 4);
        let created = four.with_new_bucket(&wide).expect("there are four nodes");
        let homes = |layout: &Layout| -> BTreeSet<NodeId> {
            layout
                .iter()
                .filter(|(group, _)| group.buckets == Buckets::Keeping(4))
                .flat_map(|(_, placed)| placed.homes.clone().iter().collect::<Vec<_>>())
                .collect()
        };
        assert!(homes(&four).contains(&NodeId(4)));
        assert_eq!(homes(&created), [1, 2, 3, 5].map(NodeId).into());
    }

    #[test]
    fn clusters_founded_with_other_buckets_are_not_the_same() {
        let spec = founded(3).ring();
        let of = |buckets: Vec<BucketProperties>| Layout::found(spec.clone(), [], buckets).expect("a ring").origin();
        assert_eq!(of(vec![bucket("a", 3), bucket("b", 3)]), of(vec![bucket("b", 3), bucket("a", 3)]));
        assert_ne!(of(vec![bucket("a", 3)]), of(vec![BucketProperties { level: Level::One, ..bucket("a", 3) }]));
    }
}
