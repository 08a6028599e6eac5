//! The ring of one epoch: its description, and the placement that follows from it.
//!
//! **Promise.** A [`Ring`] never changes. Whoever looks up a key in it sees one epoch, one membership and tables that
//! belong together.
//!
//! **Rules.** Nodes agree on a [`RingSpec`], a few hundred bytes, and compute the tables themselves. Upon a new epoch a
//! node builds a new ring and swaps it in behind a shared pointer; lookups in progress finish on the old one, so
//! reading needs no lock. Buckets that keep another number of copies have a table of their own over the same
//! partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::capacity::Headroom;
use crate::node::{Member, NodeId};
use crate::partition::Partitions;
use crate::placement::{PlacementError, PlacementTable};
use crate::preference_list::PreferenceList;
use crate::region::{Copies, Region};

/// Counts the memberships a cluster has had. Written `e1`. Higher is newer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RingEpoch(pub u64);

impl fmt::Display for RingEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

/// The description of a ring: all that decides where keys live. It is small, so nodes exchange the description and not
/// the table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RingSpec {
    /// The ring epoch, which numbers this membership.
    pub epoch: RingEpoch,
    /// How the slots are cut; the same in every epoch of a cluster.
    pub partitions: Partitions,
    /// The nodes that hold copies. Their order has no meaning.
    pub members: Vec<Member>,
    /// How much a node may hold beyond its share.
    pub headroom: Headroom,
}

impl RingSpec {
    /// Creates a ring description with the usual headroom.
    pub fn new(epoch: RingEpoch, partitions: Partitions, members: Vec<Member>) -> Self {
        Self { epoch, partitions, members, headroom: Headroom::default() }
    }

    /// Returns the headroom for this ring if it follows `before` because one node joins or leaves. The result is the
    /// headroom nearest to the usual one with which at most 1.5 times the ideal number of copies moves. The ideal is
    /// the share of a node that joins, or the copies of a node that leaves. If no headroom achieves that, the result is
    /// the usual one. After any other change the headroom stays what it was.
    pub fn headroom_after(&self, before: &RingSpec, replicas: u8) -> Headroom {
        let only_in = |one: &RingSpec, other: &RingSpec| -> Vec<Member> {
            one.members.iter().filter(|member| !other.members.contains(member)).cloned().collect()
        };
        let Ok(old) = PlacementTable::compute(before, replicas) else { return before.headroom };
        let weight = |member: &Member| usize::from(member.weight.get());
        let copies = usize::from(self.partitions.count()) * usize::from(replicas);
        let (ideal, of) = match (&only_in(self, before)[..], &only_in(before, self)[..]) {
            ([joins], []) => (copies * weight(joins), self.members.iter().map(weight).sum()),
            ([], [leaves]) => (old.load(leaves.id), 1),
            _ => return before.headroom,
        };
        let mut tokens = None;
        let moves_little = |headroom: &Headroom| {
            let new =
                PlacementTable::with_tokens(&RingSpec { headroom: *headroom, ..self.clone() }, replicas, &mut tokens);
            new.is_ok_and(|new| 2 * new.moved_since(&old) * of <= 3 * ideal)
        };
        // Each try computes a table. A large ring gets the whole percents only.
        let is_large = self.members.len() * usize::from(self.partitions.count()) > 1 << 16;
        let mut tried = before.headroom.alternatives().take(if is_large { 11 } else { usize::MAX });
        tried.find(moves_little).unwrap_or(before.headroom.usual())
    }
}

/// A ring description with its placement tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    spec: RingSpec,
    /// The placement tables, by replica count.
    tables: BTreeMap<u8, PlacementTable>,
    regional: BTreeMap<Copies, PlacementTable>,
}

impl Ring {
    /// Computes a table for each of the replica counts; counts given twice are computed once. Puts the members of the
    /// description in order of their ids.
    ///
    /// # Errors
    /// [`PlacementError`] if one of the tables cannot be computed. There is then no ring.
    pub fn new(mut spec: RingSpec, replica_counts: impl IntoIterator<Item = u8>) -> Result<Self, PlacementError> {
        spec.members.sort_unstable();
        let replica_counts: BTreeSet<u8> = replica_counts.into_iter().collect();
        let mut tokens = None;
        let table = |replicas| Ok((replicas, PlacementTable::with_tokens(&spec, replicas, &mut tokens)?));
        let tables = replica_counts.into_iter().map(table).collect::<Result<_, _>>()?;
        Ok(Ring { spec, tables, regional: BTreeMap::new() })
    }

    /// Adds a table for each of these copies whose regions have enough members.
    #[must_use]
    pub fn with_regions<'a>(
        mut self,
        regions: &BTreeMap<NodeId, Region>,
        copies: impl IntoIterator<Item = &'a Copies>,
    ) -> Self {
        for copies in BTreeSet::from_iter(copies) {
            let table = PlacementTable::by_region(&self.spec, regions, copies);
            self.regional.extend(table.map(|table| (copies.clone(), table)));
        }
        self
    }

    /// The table for copies by region; none if the ring was not made for them, or a region has too few members.
    pub fn regional_table(&self, copies: &Copies) -> Option<&PlacementTable> {
        self.regional.get(copies)
    }

    /// The description, with its members in order of their ids.
    pub fn spec(&self) -> &RingSpec {
        &self.spec
    }

    /// Returns the ring epoch, which numbers this membership.
    pub fn epoch(&self) -> RingEpoch {
        self.spec.epoch
    }

    /// Returns how the slots are divided into partitions.
    pub fn partitions(&self) -> Partitions {
        self.spec.partitions
    }

    /// The members in order of their ids.
    pub fn members(&self) -> &[Member] {
        &self.spec.members
    }

    /// Whether a node is a member.
    pub fn contains(&self, node: NodeId) -> bool {
        self.members().binary_search_by_key(&node, |member| member.id).is_ok()
    }

    /// Whether a majority of these members is left after the loss of any one zone that they name.
    pub fn survives_zone(&self, homes: &PreferenceList) -> bool {
        let zones = || self.members().iter().filter(|it| homes.contains(it.id)).filter_map(|it| it.zone.as_ref());
        zones().all(|zone| 2 * zones().filter(|other| *other == zone).count() < homes.len())
    }

    /// The table for a replica count; none if the ring was not made for it.
    pub fn table(&self, replicas: u8) -> Option<&PlacementTable> {
        self.tables.get(&replicas)
    }

    /// Returns the table for a replica count, or the table for the next lower count while there are too few members.
    pub fn nearest_table(&self, replicas: u8) -> Option<&PlacementTable> {
        self.tables.range(..=replicas).next_back().map(|(_, table)| table)
    }

    /// Returns all placement tables, by increasing replica count.
    pub fn tables(&self) -> impl Iterator<Item = &PlacementTable> {
        self.tables.values()
    }

    /// The homes of a key; none if the ring was not made for this replica count.
    pub fn preference_list(&self, replicas: u8, key: &[u8]) -> Option<&PreferenceList> {
        self.table(replicas).map(|table| table.preference_list(self.partitions().of_key(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> RingSpec {
        let members = [3, 1, 4, 2, 5].map(|id| Member::new(NodeId(id))).to_vec();
        RingSpec::new(RingEpoch(7), Partitions::default(), members)
    }

    #[test]
    fn key_is_looked_up_by_its_partition() {
        let ring = Ring::new(spec(), [3, 1, 3]).expect("enough members");
        assert_eq!(ring.tables().map(PlacementTable::replicas).collect::<Vec<_>>(), [1, 3]);
        let homes = ring.preference_list(3, b"{user1000}.following").expect("made for three");
        assert_eq!(homes.len(), 3);
        assert_eq!(Some(homes), ring.preference_list(3, b"{user1000}.followers"));
        assert_eq!(
            Some(homes),
            ring.table(3).map(|table| table.preference_list(ring.partitions().of_key(b"user1000")))
        );
        assert_eq!(ring.preference_list(2, b"key"), None);
    }

    #[test]
    fn ring_knows_its_members_in_order() {
        let ring = Ring::new(spec(), [3]).expect("enough members");
        assert!(ring.members().is_sorted());
        assert!(ring.contains(NodeId(4)) && !ring.contains(NodeId(6)));
        assert_eq!((ring.epoch().to_string(), ring.partitions()), ("e7".to_owned(), Partitions::default()));
    }

    #[test]
    fn one_impossible_table_makes_no_ring() {
        assert_eq!(Ring::new(spec(), [3, 6]).err(), Some(PlacementError::TooFewMembers { members: 5, replicas: 6 }));
    }

    #[test]
    fn description_reads_what_it_writes() {
        let json = serde_json::to_string(&spec()).expect("serialises");
        assert_eq!(serde_json::from_str::<RingSpec>(&json).expect("deserialises"), spec());
    }
}
