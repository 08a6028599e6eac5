//! Cluster layout: the members, the buckets, and the replicas of every key, also during rebalancing.
//!
//! **Promise.** All nodes agree on one sequence of layouts, and so on the properties of each bucket. A group of keys
//! that moves has both its old and its new replicas until the new ones have pulled what the old ones hold. So at any
//! time any two majorities overlap.
//!
//! ```text
//!   [n1 n2 n3] --begin--> [n1 n2 n3] and [n1 n2 n4] --finish--> [n1 n2 n4]
//!                                    `--abort--> [n1 n2 n3]
//! ```
//!
//! **Rules.**
//! - A layout is immutable. A change makes a new one, with the next ring epoch.
//! - A group has one change at a time.
//! - A former replica is *leaving* until the others have pulled what it alone may hold. It accepts no new writes.
//! - A bucket that is to keep more copies, or fewer, moves by itself, and joins the others again when it is there.
//! - A replica that has lost its data is *refilling* until it has pulled everything from the others. Its responses from
//!   before the refill no longer count.
//!
//! Sources: Ongaro, *Consensus: Bridging Theory and Practice* (2014) §4.3, joint consensus.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_ring::{
    Headroom, Member, NodeId, PartitionId, Partitions, PlacementError, PlacementTable, PreferenceList,
    PreferenceListError, REPLICAS_MAX, Ring, RingEpoch, RingSpec, Weight, Zone,
};
use serde::{Deserialize, Serialize};

use crate::admission::users::Access;
use crate::membership::register;
use crate::replica::key::StoredPart;
use crate::{BucketId, BucketProperties, ProtocolVersion};

mod bucket_spec;
mod change;
mod clear_plan;
mod copies;
mod damage;
mod encoding;
mod feed;
mod guard;
mod healing;
mod keyspace;
mod majority;
mod move_rate;
mod rebuild;
mod recover;
mod region_risks;
mod regions;
mod safety;
mod survivor;
mod upgrade;

pub use bucket_spec::{BucketSpec, Scope};
pub use change::{BUCKETS_MAX, BucketRefusal, LayoutChange, LayoutRefusal, MemberChange, MemberRefusal};
pub use clear_plan::ClearPlan;
pub use copies::COPIES_DEFAULT;
pub use damage::Damage;
pub use feed::{Feed, FeedChange};
pub use guard::Objection;
pub use healing::{Contact, DiskState, Obstacle, Outlook, View};
pub use keyspace::{Clear, ClearRefusal};
pub use rebuild::{Rebuild, RebuildRefusal};
pub use recover::{Loss, RECOVERY_JUMP_MIN};
pub use region_risks::{Outage, RegionWarning};
pub use regions::{RegionChange, RegionRefusal, Regions};
pub use safety::{Health, Safety};
pub use upgrade::UpgradeBlocker;

/// A set of buckets whose keys are placed on the same nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Buckets {
    /// All buckets that keep this number of copies of each key. 0 stands for the layout itself, whose copies depend on
    /// the cluster's size.
    Keeping(u8),
    /// One bucket whose number of copies is changing, until it has the same replicas as other buckets with the new
    /// number. A bucket that keeps its copies by region stays in this case.
    Changing(BucketId),
}

/// A placement group: the keys of one partition in some buckets. These keys live on the same nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Group {
    /// The buckets.
    pub buckets: Buckets,
    /// The partition.
    pub partition: PartitionId,
}

impl Group {
    /// The group that stores the layout itself.
    pub const OF_LAYOUT: Group = Group::keeping(0, PartitionId(0));

    /// Returns the group of one partition's keys in all buckets that keep `replicas` copies of each key.
    #[must_use]
    pub const fn keeping(replicas: u8, partition: PartitionId) -> Self {
        Self { buckets: Buckets::Keeping(replicas), partition }
    }
}

/// The members, replicas and buckets of one ring epoch. The default one is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Layout {
    /// The cluster version.
    version: ProtocolVersion,
    /// Identifies how the cluster was founded, and is the same in all its layouts. A node with another origin does not
    /// belong to the cluster.
    origin: u64,
    epoch: RingEpoch,
    members: BTreeMap<NodeId, Site>,
    /// The headroom of the ring of the members that stay.
    headroom: Headroom,
    /// Former members. Peers remember their promises and purged dots, so an id returns only in a new generation.
    gone: BTreeSet<NodeId>,
    /// The placement of each set of buckets, indexed by partition.
    groups: BTreeMap<Buckets, Vec<Placed>>,
    /// The buckets that clients can use.
    buckets: BTreeMap<BucketId, BucketProperties>,
    /// Whether no group is to begin to move.
    is_paused: bool,
    /// The members as they were before the changes whose keys are still moving. An abort goes back to these members.
    members_before: Option<BTreeMap<NodeId, Site>>,
    /// Users and quotas.
    access: Arc<Access>,
    /// The lowest ring epoch that the next layout may have.
    epoch_floor: RingEpoch,
    /// Members that were rebuilt under their names.
    rebuilt: BTreeMap<NodeId, rebuild::Rebuilt>,
    /// Where cleared buckets store their keys.
    keyspaces: keyspace::Keyspaces,
    /// The configured [`Layout::move_rate`]: 0 means no limit, and `None` the default.
    move_rate: Option<u64>,
    /// The regions of the members and buckets.
    regions: Regions,
    /// For each removed bucket, the nodes that had its only copies and did not hear of the removal.
    uninformed: BTreeMap<BucketId, BTreeSet<NodeId>>,
    /// The change feed settings of the buckets.
    feeds: BTreeMap<BucketId, Feed>,
    /// When the cluster drains a member that is down, and which members it has drained.
    healing: healing::Healing,
    /// The copies that buckets want, see [`Layout::wanted_copies`]. Since version 22.
    wanted: BTreeMap<BucketId, u8>,
}

/// The facts about a member that other nodes must know: its address, zone, weight and membership.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Site {
    /// The host and port at which other nodes reach the member.
    pub address: String,
    /// The member's failure domain.
    pub zone: Option<Zone>,
    /// The member's share of the data, relative to the other members.
    pub weight: Weight,
    /// Whether the member stays in the cluster.
    pub membership: Membership,
}

impl Site {
    /// Creates the site of a member that takes its share of the keys.
    pub fn new(address: String, zone: Option<Zone>, weight: Weight) -> Self {
        Self { address, zone, weight, membership: Membership::Stays }
    }
}

/// Whether a member is to stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Membership {
    /// The member takes its share of the keys.
    #[default]
    Stays,
    /// The member gives away all its data, and goes on coordinating requests.
    Drained,
    /// The member is leaving, and must give away all its data.
    Leaves,
    /// The member is gone for good, with the data that it alone held. No node waits for the member.
    Lost,
}

/// Where one group lives.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
pub struct Placed {
    /// The ring epoch at which the group got its current replicas.
    pub since: RingEpoch,
    /// The group's replicas. While the group moves, these are the old and the new replicas joined.
    pub homes: PreferenceList,
    /// The group's new replicas, if the group is moving.
    pub next: Option<PreferenceList>,
    /// Former replicas that may still hold the only copy of a write.
    pub leaving: BTreeSet<NodeId>,
    /// The replicas that have lost their data of this group.
    pub refilling: BTreeSet<NodeId>,
}

/// The serialised form of [`Placed`].
#[derive(Serialize, Deserialize)]
struct Written(RingEpoch, Vec<NodeId>, Option<Vec<NodeId>>, BTreeSet<NodeId>, BTreeSet<NodeId>);

impl From<Placed> for Written {
    fn from(Placed { since, homes, next, leaving, refilling }: Placed) -> Self {
        let old = if next.is_some() { homes.old() } else { homes };
        Written(since, old.as_slice().to_vec(), next.map(|next| next.as_slice().to_vec()), leaving, refilling)
    }
}

impl TryFrom<Written> for Placed {
    type Error = PreferenceListError;

    fn try_from(Written(since, old, next, leaving, refilling): Written) -> Result<Self, PreferenceListError> {
        let old = PreferenceList::new(old)?;
        let next = next.map(PreferenceList::new).transpose()?;
        let homes = next.as_ref().map_or_else(|| old.clone(), |next| old.joined(next));
        Ok(Placed { since, homes, next, leaving, refilling })
    }
}

impl Placed {
    /// Returns the placement of a group that has been at rest on `homes` since the epoch `since`.
    fn at(homes: PreferenceList, since: RingEpoch) -> Self {
        Placed { since, homes, next: None, leaving: BTreeSet::new(), refilling: BTreeSet::new() }
    }

    /// Whether the group is at rest: it does not move, and no node is leaving or refilling.
    pub fn is_settled(&self) -> bool {
        self.rests_without(|_| false)
    }

    /// Whether the group is at rest, apart from the former replicas for which `is_ignored` holds.
    pub fn rests_without(&self, is_ignored: impl Fn(NodeId) -> bool) -> bool {
        !self.has_newcomers() && self.leaving.iter().copied().all(is_ignored)
    }

    /// Whether one of the group's replicas may have started without the group's data.
    pub fn has_newcomers(&self) -> bool {
        self.next.is_some() || !self.refilling.is_empty()
    }

    /// Whether this replica may have begun with nothing.
    pub fn is_newcomer(&self, node: NodeId) -> bool {
        let is_added = self.next.is_some() && self.homes.contains(node) && !self.homes.old().contains(node);
        is_added || self.refilling.contains(&node)
    }

    /// Whether this node is a replica that holds all that it has acknowledged, and is not being filled.
    pub fn is_intact(&self, node: NodeId) -> bool {
        self.homes.contains(node) && !self.is_newcomer(node)
    }

    /// Whether the other replicas can refill the replicas that have lost their data. The remaining replicas must know
    /// all that a majority has acknowledged. They must also be a majority, or undecided states would stay undecided and
    /// the refill would never end. Of two replicas only one can be left. One is enough unless a key is undecided, but
    /// not for the layout's own group: no further layout could be chosen.
    fn can_refill(&self, group: Group, has_lost: impl Fn(NodeId) -> bool) -> bool {
        let is_left = |replica: NodeId| !has_lost(replica) && !self.refilling.contains(&replica);
        self.homes.halves().into_iter().all(|half| {
            let left =
                self.homes.iter().enumerate().filter(|(at, replica)| half.contains(*at) && is_left(*replica)).count();
            let homes = usize::from(half.count());
            if homes == 2 && group != Group::OF_LAYOUT { left > 0 } else { 2 * left > homes }
        })
    }

    /// Gives the group other replicas, and marks the former replicas as leaving.
    fn live_at(&mut self, homes: PreferenceList, next: Option<PreferenceList>, since: RingEpoch) {
        self.leaving.extend(&self.homes);
        self.leaving.retain(|node| !homes.contains(*node));
        self.refilling.retain(|node| homes.contains(*node));
        (self.since, self.homes, self.next) = (since, homes, next);
    }
}

impl Layout {
    /// Returns the layout that a cluster begins with: every group lives where the ring places it. There are groups for
    /// each possible replica count, so other buckets may come later. The layout has the oldest cluster version: see
    /// [`Layout::founded_at`].
    ///
    /// # Errors
    /// [`PlacementError`] if no ring can be built from `spec`.
    pub fn found(
        spec: RingSpec,
        addresses: impl IntoIterator<Item = (NodeId, String)>,
        buckets: impl IntoIterator<Item = BucketProperties>,
    ) -> Result<Self, PlacementError> {
        let ring = possible(spec)?;
        let mut addresses: BTreeMap<NodeId, String> = addresses.into_iter().collect();
        let site = |Member { id, zone, weight }: &Member| {
            let address = addresses.remove(id).unwrap_or_default();
            (*id, Site::new(address, zone.clone(), *weight))
        };
        let members = ring.members().iter().map(site).collect();
        let buckets = buckets.into_iter().map(|bucket| (bucket.id, bucket)).collect();
        let origin = origin(&ring, &buckets).wrapping_add(upgrade::ORIGIN_OFFSET);
        let mut layout = Layout { origin, epoch: ring.epoch(), members, buckets, ..Layout::default() };
        layout.add_groups(&ring);
        Ok(layout)
    }

    /// Adds the groups of replica counts that have become possible. False if there are none.
    pub fn add_groups(&mut self, ring: &Ring) -> bool {
        let since = self.epoch;
        let placed = |homes: &PreferenceList| Placed::at(homes.clone(), since);
        let before = self.groups.len();
        if let Some(homes) = self.aim(Group::OF_LAYOUT, ring) {
            self.groups.entry(Group::OF_LAYOUT.buckets).or_insert_with(|| vec![placed(homes)]);
        }
        for table in ring.tables() {
            let lists = table.partitions().iter().map(|partition| placed(table.preference_list(partition)));
            self.groups.entry(Buckets::Keeping(table.replicas())).or_insert_with(|| lists.collect());
        }
        self.groups.len() > before
    }

    /// Builds a layout with these groups. Groups of the same buckets must come in the order of their partitions.
    pub fn of_groups(epoch: RingEpoch, homes: impl IntoIterator<Item = (Group, PreferenceList)>) -> Self {
        let mut groups: BTreeMap<Buckets, Vec<Placed>> = BTreeMap::new();
        for (Group { buckets, .. }, homes) in homes {
            groups.entry(buckets).or_default().push(Placed::at(homes, epoch));
        }
        Layout { epoch, groups, ..Layout::default() }
    }

    /// Returns the layout with one more bucket. The layout must already have the bucket's groups.
    #[must_use]
    pub fn with_bucket(mut self, bucket: BucketProperties) -> Self {
        self.buckets.insert(bucket.id, bucket);
        self
    }

    /// Equal in all layouts of one cluster.
    pub fn origin(&self) -> u64 {
        self.origin
    }

    /// Returns the ring epoch, which numbers this layout.
    pub fn epoch(&self) -> RingEpoch {
        self.epoch
    }

    /// Returns the ring epoch of the next layout on which the nodes agree.
    pub fn next_epoch(&self) -> RingEpoch {
        RingEpoch(self.epoch.0 + 1).max(self.epoch_floor)
    }

    /// Users and quotas.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns a copy of the layout without the users, for a caller that may not see them.
    #[must_use]
    pub fn without_users(&self) -> Self {
        let access = Access { quotas: self.access.quotas.clone(), users: BTreeMap::new(), revoked: BTreeMap::new() };
        Self { access: Arc::new(access), ..self.clone() }
    }

    /// Returns all members of the cluster.
    pub fn members(&self) -> &BTreeMap<NodeId, Site> {
        &self.members
    }

    /// Whether a node is a member with this membership.
    pub fn has_membership(&self, node: NodeId, membership: Membership) -> bool {
        self.members.get(&node).is_some_and(|site| site.membership == membership)
    }

    /// Whether a node was a member, and is none any more.
    pub fn is_former_member(&self, node: NodeId) -> bool {
        self.gone.contains(&node)
    }

    /// The nodes that were members, and are none any more.
    pub fn former_members(&self) -> &BTreeSet<NodeId> {
        &self.gone
    }

    /// Whether a node has joined to stay, and the keys of that change of members still move.
    pub fn is_joining(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|site| site.membership == Membership::Stays)
            && self.members_before.as_ref().is_some_and(|before| !before.contains_key(&node))
    }

    /// Whether a node is leaving, lost or gone. No write may rely on a hint that it keeps from now on.
    pub fn is_going(&self, node: NodeId) -> bool {
        let goes = |site: &Site| matches!(site.membership, Membership::Leaves | Membership::Lost);
        self.members.get(&node).is_some_and(goes) || self.is_former_member(node)
    }

    /// Whether a node was given up as lost, or is no member.
    pub fn is_given_up(&self, node: NodeId) -> bool {
        self.members.get(&node).is_none_or(|site| site.membership == Membership::Lost)
    }

    /// Returns all members except `than` and those that were given up as lost.
    pub fn others(&self, than: NodeId) -> BTreeSet<NodeId> {
        let is_there = |(node, site): &(&NodeId, &Site)| **node != than && site.membership != Membership::Lost;
        self.members.iter().filter(is_there).map(|(node, _)| *node).collect()
    }

    /// The nodes that are replicas of some group in use.
    pub fn replica_nodes(&self) -> BTreeSet<NodeId> {
        self.iter().filter(|(group, _)| self.is_used(*group)).flat_map(|(_, placed)| placed.homes.iter()).collect()
    }

    /// The buckets that clients can use.
    pub fn buckets(&self) -> &BTreeMap<BucketId, BucketProperties> {
        &self.buckets
    }

    /// Whether rebalancing is paused: no group may begin to move. Moves that have begun continue.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// The group of a bucket's keys in a partition.
    pub fn group(&self, bucket: &BucketProperties, partition: PartitionId) -> Group {
        let alone = Buckets::Changing(bucket.id);
        let is_alone = self.groups.contains_key(&alone);
        Group { buckets: if is_alone { alone } else { Buckets::Keeping(bucket.replicas) }, partition }
    }

    /// Returns the keyspace and the groups of each bucket, including those of the layout register.
    pub fn groups_by_bucket(&self) -> impl Iterator<Item = (BucketId, Buckets)> {
        let of_clients = self.buckets.values().map(|it| (self.keyspace_of(it), self.group(it, PartitionId(0)).buckets));
        of_clients.chain([(register::BUCKET, Group::OF_LAYOUT.buckets)])
    }

    /// Every part of a partition that a bucket may have records in.
    #[must_use]
    pub fn parts(&self) -> Vec<StoredPart> {
        let parts = |(bucket, buckets)| {
            (0..).take(self.groups.get(&buckets).map_or(0, Vec::len)).map(move |at| (bucket, PartitionId(at)))
        };
        self.groups_by_bucket().flat_map(parts).collect()
    }

    /// Returns the stored parts that make up a group: one keyspace and partition for each bucket of the group.
    #[must_use]
    pub fn parts_of(&self, group: Group) -> Vec<StoredPart> {
        let buckets = self.groups_by_bucket().filter(|(_, buckets)| *buckets == group.buckets);
        buckets.map(|(bucket, _)| (bucket, group.partition)).collect()
    }

    /// Returns the placement of one partition of a keyspace, or `None` if there is no such part.
    #[must_use]
    pub fn of_part(&self, (bucket, partition): StoredPart) -> Option<&Placed> {
        self.get(match bucket {
            register::BUCKET => Group { partition, ..Group::OF_LAYOUT },
            keyspace => self.group(self.bucket_in(keyspace)?, partition),
        })
    }

    /// How many copies there are to be of a group's keys; 0 for the layout itself.
    fn replicas(&self, group: Group) -> u8 {
        match group.buckets {
            Buckets::Keeping(replicas) => replicas,
            Buckets::Changing(bucket) => self.buckets.get(&bucket).map_or(0, |bucket| bucket.replicas),
        }
    }

    /// Where the ring of [`Layout::placement`] puts a group. None if the ring has too few members.
    pub fn aim<'a>(&self, group: Group, ring: &'a Ring) -> Option<&'a PreferenceList> {
        if let Some(copies) = self.copies_of(group) {
            return Some(ring.regional_table(&copies)?.preference_list(group.partition));
        }
        let copies = match self.replicas(group) {
            0 => copies::of_layout(ring, self.most_replicas())?,
            replicas => replicas,
        };
        Some(ring.table(copies)?.preference_list(group.partition))
    }

    /// The buckets that are getting more copies, or fewer, and then join the others again.
    pub fn changing(&self) -> Vec<BucketId> {
        let id = |buckets: &Buckets| if let Buckets::Changing(bucket) = buckets { Some(*bucket) } else { None };
        self.groups.keys().filter_map(id).filter(|id| !self.regions.copies.contains_key(id)).collect()
    }

    /// Whether anything is kept in a group.
    pub fn is_used(&self, group: Group) -> bool {
        match group.buckets {
            Buckets::Keeping(replicas) => {
                let is_alone = |bucket: BucketId| self.groups.contains_key(&Buckets::Changing(bucket));
                let is_of_group = |bucket: &BucketProperties| bucket.replicas == replicas && !is_alone(bucket.id);
                replicas == 0 || self.buckets.values().any(is_of_group)
            }
            Buckets::Changing(bucket) => self.buckets.contains_key(&bucket),
        }
    }

    /// Where a group lives. None if there is no such group.
    pub fn get(&self, Group { buckets, partition }: Group) -> Option<&Placed> {
        self.groups.get(&buckets)?.get(usize::from(partition.0))
    }

    /// Where a group lives.
    ///
    /// # Panics
    /// If there is no such group.
    pub fn of(&self, group: Group) -> &Placed {
        self.get(group).unwrap_or_else(|| panic!("there is no {group:?}"))
    }

    /// Where all groups live.
    pub fn iter(&self) -> impl Iterator<Item = (Group, &Placed)> {
        self.groups.iter().flat_map(|(buckets, placed)| {
            let group = |partition| Group { buckets: *buckets, partition };
            (0..).map(PartitionId).map(group).zip(placed)
        })
    }

    /// Returns the groups in use that are not yet at rest on the replicas that `aim` gives. A group that only awaits
    /// the hand-over of a drained member has arrived: that member may be down for weeks.
    pub fn misplaced<'a>(&self, aim: impl Fn(Group) -> Option<&'a PreferenceList>) -> impl Iterator<Item = Group> {
        self.iter().filter_map(move |(group, placed)| {
            let rests = placed.rests_without(|former| self.has_membership(former, Membership::Drained));
            let is_there = rests && aim(group).is_none_or(|aim| *aim == placed.homes);
            (!is_there && self.is_used(group)).then_some(group)
        })
    }

    /// Returns the drained members that have yet to hand over what they alone may hold.
    pub fn awaited_former_replicas(&self) -> impl Iterator<Item = NodeId> {
        let is_awaited =
            |node: &NodeId| self.iter().any(|(group, it)| it.leaving.contains(node) && self.is_used(group));
        self.members.keys().copied().filter(|node| self.has_membership(*node, Membership::Drained)).filter(is_awaited)
    }

    /// Returns the number of partitions that keys are divided into. A layout that is not made from a ring may lack the
    /// last partitions.
    pub fn partitions(&self) -> Partitions {
        let count = u16::try_from(self.groups.values().last().map_or(0, Vec::len).next_power_of_two());
        count.ok().and_then(|count| Partitions::new(count).ok()).expect("no more groups than a ring can have")
    }

    /// Returns the ring of the members that stay. Each group is where this ring places it, or on the way there.
    pub fn ring(&self) -> RingSpec {
        let stays = self.members.iter().filter(|(_, site)| site.membership == Membership::Stays);
        RingSpec {
            epoch: self.epoch,
            partitions: self.partitions(),
            members: stays.map(|(id, site)| Member { id: *id, zone: site.zone.clone(), weight: site.weight }).collect(),
            headroom: self.headroom,
        }
    }

    /// Returns the next layout, with `change` applied, or `None` if `change` reports that nothing changed.
    #[must_use]
    pub fn after(&self, change: impl FnOnce(&mut Self) -> bool) -> Option<Self> {
        let mut next = Layout { epoch: self.next_epoch(), ..self.clone() };
        change(&mut next).then_some(next)
    }

    /// Begins to move a group to the replicas `to`. Returns false if the group is already moving or already lives
    /// there, or if a node of `to` is still leaving the group: a node that returns begins with nothing, and so must
    /// have left first.
    pub fn begin(&mut self, group: Group, to: &PreferenceList) -> bool {
        self.change(group, |Placed { homes, next, leaving, .. }| {
            let may_begin = next.is_none() && homes != to && !to.iter().any(|node| leaving.contains(&node));
            may_begin.then(|| (homes.joined(to), Some(to.clone())))
        })
    }

    /// Ends the move of a group whose new replicas hold all that they must. Returns false if the group is not moving.
    pub fn finish(&mut self, group: Group) -> bool {
        self.change(group, |placed| Some((placed.next.clone()?, None)))
    }

    /// Aborts the move of a group. Returns false if the group is not moving.
    pub fn abort(&mut self, group: Group) -> bool {
        self.change(group, |Placed { homes, next, .. }| next.as_ref().map(|_| (homes.old(), None)))
    }

    /// Gives an empty group other replicas at once. Returns false if the group already has these replicas.
    pub fn place(&mut self, group: Group, to: &PreferenceList) -> bool {
        let since = self.epoch;
        let Some(placed) = self.placed(group) else { return false };
        let is_there = placed.is_settled() && placed.homes == *to;
        if !is_there {
            *placed = Placed::at(to.clone(), since);
        }
        !is_there
    }

    /// A node has nothing left of a group that others lack. False if that was known.
    pub fn left(&mut self, group: Group, node: NodeId) -> bool {
        self.placed(group).is_some_and(|placed| placed.leaving.remove(&node))
    }

    /// Marks a replica that has lost data of a group as refilling. Returns false if `node` is not a replica of the
    /// group, or too few other replicas are intact.
    pub fn refill(&mut self, group: Group, node: NodeId) -> bool {
        let since = self.epoch;
        let Some(placed) = self.placed(group) else { return false };
        let may_refill = placed.homes.contains(node) && placed.can_refill(group, |replica| replica == node);
        if may_refill {
            placed.refilling.insert(node);
            placed.since = since;
        }
        may_refill
    }

    /// Ends the refill of a replica that has pulled everything from the others. False if it was not refilling.
    pub fn refilled(&mut self, group: Group, node: NodeId) -> bool {
        self.placed(group).is_some_and(|placed| placed.refilling.remove(&node))
    }

    /// Gives a bucket its own groups, on its current replicas, because its number of copies has changed.
    fn set_apart(&mut self, bucket: &BucketProperties) {
        let Group { buckets, .. } = self.group(bucket, PartitionId(0));
        let placed = self.groups.get(&buckets).cloned().unwrap_or_default();
        self.groups.insert(Buckets::Changing(bucket.id), placed);
    }

    /// Merges a bucket's own groups into the groups of the buckets with the same number of copies. Returns false unless
    /// all these groups are at rest on the same replicas.
    pub fn rejoin<'a>(&mut self, bucket: BucketId, aim: impl Fn(Group) -> Option<&'a PreferenceList>) -> bool {
        let since = self.epoch;
        let Some(replicas) = self.buckets.get(&bucket).map(|bucket| bucket.replicas) else { return false };
        let (alone, others) = (Buckets::Changing(bucket), Buckets::Keeping(replicas));
        let is_there = |(group, placed): (Group, &Placed)| {
            let is_one = [alone, others].contains(&group.buckets);
            !is_one || (placed.is_settled() && aim(group) == Some(&placed.homes))
        };
        if !self.groups.contains_key(&alone) || !self.groups.contains_key(&others) || !self.iter().all(is_there) {
            return false;
        }
        self.groups.remove(&alone);
        // A node with an earlier layout may not know where this bucket lives now.
        self.groups.get_mut(&others).into_iter().flatten().for_each(|placed| placed.since = since);
        true
    }

    /// Adds a member, or changes a member's properties. Returns false if nothing changed.
    pub fn set_member(&mut self, node: NodeId, site: Site) -> bool {
        let before = self.members.insert(node, site);
        before.as_ref() != self.members.get(&node)
    }

    /// Forgets a member. Returns false if the member is a replica of a group in use, or is still leaving one. Unused
    /// groups do not count: they hold nothing, and cannot move if they have more replicas than members stay.
    pub fn forget_member(&mut self, node: NodeId, is_used: impl Fn(Group) -> bool) -> bool {
        let holds = |(group, placed): (Group, &Placed)| {
            is_used(group) && (placed.homes.contains(node) || placed.leaving.contains(&node))
        };
        if self.iter().any(holds) {
            return false;
        }
        let forgotten = self.members.remove(&node);
        self.regions.nodes.remove(&node);
        self.healing.drained.remove(&node);
        self.gone.extend(forgotten.iter().map(|_| node));
        forgotten.is_some()
    }

    /// Ends a change of members if all keys are where they belong. The change cannot be aborted after that. Returns
    /// false if no change ends.
    pub(crate) fn end_change<'a>(&mut self, aim: impl Fn(Group) -> Option<&'a PreferenceList>) -> bool {
        let ends = self.members_before.is_some() && self.misplaced(aim).next().is_none();
        self.members_before.take_if(|_| ends).is_some()
    }

    fn placed(&mut self, Group { buckets, partition }: Group) -> Option<&mut Placed> {
        self.groups.get_mut(&buckets)?.get_mut(usize::from(partition.0))
    }

    fn change(
        &mut self,
        group: Group,
        homes: impl FnOnce(&Placed) -> Option<(PreferenceList, Option<PreferenceList>)>,
    ) -> bool {
        let epoch = self.epoch;
        let Some(placed) = self.placed(group) else { return false };
        let Some((homes, next)) = homes(placed) else { return false };
        placed.live_at(homes, next, epoch);
        true
    }
}

/// Differs between clusters that were founded with other members, partitions or buckets.
fn origin(ring: &Ring, buckets: &BTreeMap<BucketId, BucketProperties>) -> u64 {
    let ring = ring.tables().last().map_or(0, PlacementTable::fingerprint);
    digest(&(ring, buckets))
}

fn digest(founding: &impl Serialize) -> u64 {
    let digest = blake3::hash(&postcard::to_vec(founding).expect("a layout can be written"));
    let (first, _) = digest.as_bytes().split_first_chunk().expect("a digest has 32 bytes");
    u64::from_be_bytes(*first)
}

/// A ring with a table for each replica count that its members can carry.
///
/// # Errors
/// [`PlacementError`] if the description breaks a limit, or has no member.
pub fn possible(spec: RingSpec) -> Result<Ring, PlacementError> {
    let most = u8::try_from(spec.members.len()).unwrap_or(u8::MAX).clamp(1, REPLICAS_MAX);
    Ring::new(spec, 1..=most)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(nodes: &[u64]) -> PreferenceList {
        PreferenceList::new(nodes.iter().copied().map(NodeId).collect::<Vec<_>>()).expect("distinct")
    }

    fn group(partition: u16) -> Group {
        Group::keeping(3, PartitionId(partition))
    }

    fn layout(epoch: u64, homes: &[&[u64]]) -> Layout {
        Layout::of_groups(RingEpoch(epoch), (0..).map(group).zip(homes.iter().map(|homes| list(homes))))
    }

    #[test]
    fn a_group_moves_in_two_steps_and_others_stay_what_they_were() {
        let before = layout(4, &[&[1, 2, 3], &[2, 3, 1]]);
        let moving = before.after(|next| next.begin(group(0), &list(&[1, 2, 4]))).expect("it rests");
        assert_eq!(moving.of(group(0)).homes.to_string(), "[n1 n2 n3 n4]");
        assert_eq!(moving.after(|next| next.begin(group(0), &list(&[5, 2, 4]))), None, "one change at a time");
        let after = moving.after(|next| next.finish(group(0))).expect("it moves");
        let leaving = BTreeSet::from([NodeId(3)]);
        assert_eq!(after.of(group(0)), &Placed { leaving, ..Placed::at(list(&[1, 2, 4]), RingEpoch(6)) });
        assert_eq!(after.of(group(1)), before.of(group(1)));
        let left = after.after(|next| next.left(group(0), NodeId(3))).expect("it was leaving");
        assert_eq!(
            (left.epoch(), left.of(group(0)).since),
            (RingEpoch(7), RingEpoch(6)),
            "the homes are what they were"
        );
        assert_eq!(
            left.after(|next| next.left(group(0), NodeId(3)) || next.finish(group(0)) || next.abort(group(0))),
            None
        );
    }

    #[test]
    fn homes_refill_as_long_as_the_others_are_a_majority() {
        let refilled = |homes: &[u64], nodes: &[u64]| {
            let refill = |next: &mut Layout| nodes.iter().all(|node| next.refill(group(0), NodeId(*node)));
            layout(1, &[homes]).after(refill).map(|after| after.of(group(0)).clone())
        };
        let refilling = refilled(&[1, 2, 3], &[3]).expect("the others know it");
        assert_eq!((refilling.since, refilling.is_settled()), (RingEpoch(2), false), "others begin to count anew");
        assert!(refilled(&[1, 2], &[1]).is_some() && refilled(&[1, 2, 3, 4, 5], &[1, 2]).is_some());
        let too_many: [(&[u64], &[u64]); 5] =
            [(&[1], &[1]), (&[1, 2], &[1, 2]), (&[1, 2, 3], &[1, 2]), (&[1, 2, 3, 4], &[1, 2]), (&[1, 2, 3], &[4])];
        assert!(too_many.iter().all(|(homes, nodes)| refilled(homes, nodes).is_none()));
        for (homes, may_refill) in [(&[1, 2][..], false), (&[1, 2, 3], true)] {
            let layout = Layout::of_groups(RingEpoch(1), [(Group::OF_LAYOUT, list(homes))]);
            let refilled = layout.after(|next| next.refill(Group::OF_LAYOUT, NodeId(1)));
            assert_eq!(refilled.is_some(), may_refill, "{homes:?}: no layout could follow");
        }
    }

    #[test]
    fn who_was_to_come_is_leaving_and_comes_back_once_it_has_left() {
        let before = layout(1, &[&[1, 2, 3]]);
        let moving = before.after(|next| next.begin(group(0), &list(&[4, 5, 3]))).expect("it rests");
        let aborted = moving.after(|next| next.abort(group(0))).expect("it moved");
        assert_eq!(aborted.of(group(0)).homes, list(&[1, 2, 3]));
        assert_eq!(aborted.of(group(0)).leaving, BTreeSet::from([NodeId(4), NodeId(5)]));
        let again = |layout: &Layout| layout.after(|next| next.begin(group(0), &list(&[1, 4, 3])));
        assert_eq!(again(&aborted), None, "n4 is leaving");
        let left = aborted.after(|next| next.left(group(0), NodeId(4))).expect("it was leaving");
        assert_eq!(again(&left).expect("it rests").of(group(0)).leaving, BTreeSet::from([NodeId(5)]));
    }

    #[test]
    fn a_layout_reads_what_it_writes_also_while_groups_move() {
        let members = [1, 2, 3, 4].map(|id| Member::new(NodeId(id))).to_vec();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(4).expect("a power of two"), members);
        let addresses = (1..=4).map(|id| (NodeId(id), format!("host{id}:7400")));
        let layout = Layout::found(spec.clone(), addresses, []).expect("a ring");
        assert_eq!((layout.ring(), layout.iter().count()), (spec, 1 + 4 * 4));
        let to = |placed: &Placed| if placed.homes.contains(NodeId(1)) { list(&[2, 3, 4]) } else { list(&[1, 2, 3]) };
        let moving = layout.after(|next| next.begin(group(2), &to(layout.of(group(2))))).expect("it rests");
        let bytes = postcard::to_vec(&moving).expect("serialises");
        assert_eq!(postcard::from_bytes::<Layout>(&bytes).expect("deserialises"), moving);
        let twice = Written(RingEpoch(1), [2, 2].map(NodeId).to_vec(), None, BTreeSet::new(), BTreeSet::new());
        assert!(Placed::try_from(twice).is_err(), "no node is a home twice");
    }

    #[test]
    fn a_member_is_forgotten_once_it_holds_nothing() {
        let site = |address: &str| Site::new(address.to_owned(), None, Weight::default());
        let mut layout = layout(1, &[&[1, 2, 3]]);
        assert!(layout.set_member(NodeId(3), site("a:1")) && !layout.set_member(NodeId(3), site("a:1")));
        assert!(!layout.forget_member(NodeId(3), |_| true), "it is a home");
        let moving = layout.after(|next| next.begin(group(0), &list(&[1, 2, 4]))).expect("it rests");
        let mut moved = moving.after(|next| next.finish(group(0))).expect("it moves");
        assert!(!moved.forget_member(NodeId(3), |_| true), "it may hold what others lack");
        assert!(
            moved.left(group(0), NodeId(3)) && moved.forget_member(NodeId(3), |_| true) && moved.members().is_empty()
        );
    }
}
