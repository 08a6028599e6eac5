//! Preference lists: the N nodes that are home to a partition.
//!
//! The order is the order of the ring and the same for everybody; linearizable operations try the first node first, so
//! that they share a proposer. A list never names a node twice: two answers of one node would otherwise
//! count as two of a quorum.
//!
//! While a partition moves it has two lists, the old and the new one. They are joined into one that knows which of its
//! nodes belong to which: whoever needs a majority needs one of each.
//!
//! A list that is placed by region knows the region of each index. So a partition moves also when only its regions
//! change, and a local quorum never changes without a move.
//!
//! Sources: Dynamo §4.3; Ongaro, *Consensus: Bridging Theory and Practice* (2014) §4.3, joint consensus.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Copied;
use std::slice;
use std::sync::Arc;

use thiserror::Error;

use crate::node::NodeId;
use crate::region::{Copies, Region};

/// Most copies of a key. Every write goes to all of them, and seven survive three failures; to read in more places, use
/// caches.
pub const REPLICAS_MAX: u8 = 7;

/// A preference list: one to [`REPLICAS_MAX`] distinct nodes in ring order, or two such lists joined. Cheap to clone.
/// Written `[n4 n1 n7]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PreferenceList {
    nodes: Arc<[NodeId]>,
    /// The indexes of the nodes that belong to the old list and to the new list. With only one list, both hold all
    /// indexes.
    halves: [Places; 2],
    /// For each region, the indexes of its nodes in the old and in the new list. `None` if neither list is placed by
    /// region.
    regions: Option<Arc<BTreeMap<Region, [Places; 2]>>>,
}

/// A set of indexes into a preference list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Places(u16);

impl Places {
    /// Returns the set of the first `count` indexes.
    fn first(count: usize) -> Self {
        Places((1 << count) - 1)
    }

    /// Adds an index. Returns false if the set already had it.
    pub fn insert(&mut self, place: usize) -> bool {
        let before = *self;
        self.0 |= 1 << place;
        *self != before
    }

    /// Removes an index.
    pub fn remove(&mut self, place: usize) {
        self.0 &= !(1 << place);
    }

    /// Whether the set contains the index `place`.
    #[inline]
    pub fn contains(self, place: usize) -> bool {
        self.0 & 1 << place != 0
    }

    /// Returns the indexes that are in both sets.
    #[must_use]
    pub fn and(self, others: Self) -> Self {
        Places(self.0 & others.0)
    }

    /// Returns the indexes that are not in this set.
    #[must_use]
    pub fn others(self) -> Self {
        Places(!self.0)
    }

    /// Returns the number of indexes in the set.
    #[inline]
    pub fn count(self) -> u8 {
        u8::try_from(self.0.count_ones()).expect("there are sixteen")
    }
}

impl PreferenceList {
    /// Checks and wraps a list of nodes, keeping their order.
    ///
    /// # Errors
    /// [`PreferenceListError`] if the list is empty, longer than [`REPLICAS_MAX`], or names a node twice.
    pub fn new(nodes: impl Into<Arc<[NodeId]>>) -> Result<Self, PreferenceListError> {
        let nodes = nodes.into();
        if nodes.is_empty() {
            return Err(PreferenceListError::Empty);
        }
        if nodes.len() > usize::from(REPLICAS_MAX) {
            return Err(PreferenceListError::TooLong { nodes: nodes.len() });
        }
        match nodes.iter().enumerate().find(|(at, node)| nodes[..*at].contains(node)) {
            Some((_, &node)) => Err(PreferenceListError::Duplicate { node }),
            None => Ok(PreferenceList { halves: [Places::first(nodes.len()); 2], nodes, regions: None }),
        }
    }

    /// Returns this list joined with `next`, the list that is to follow it. This list's nodes come first, so operations
    /// that meet at the first node keep doing so until the old list is dropped.
    #[must_use]
    pub fn joined(&self, next: &Self) -> Self {
        assert!(!self.is_joined() && !next.is_joined(), "a partition has one change at a time");
        let nodes: Arc<[NodeId]> = self.iter().chain(next.iter().filter(|node| !self.contains(*node))).collect();
        let in_joined = |places: Places| {
            let mut joined = Places::default();
            for node in next.at(places) {
                joined.insert(nodes.iter().position(|known| *known == node).expect("all nodes of both are there"));
            }
            joined
        };
        let of_region = |region| (region, [self.in_region(region)[0], in_joined(next.in_region(region)[0])]);
        let regions = shared(self.regions().chain(next.regions()).map(of_region));
        PreferenceList { halves: [self.halves[0], in_joined(next.halves[0])], nodes, regions }
    }

    /// Whether this list is an old and a new list joined.
    pub fn is_joined(&self) -> bool {
        self.halves[0] != self.halves[1] || self.regions().map(|it| self.in_region(it)).any(|[old, new]| old != new)
    }

    /// Returns the list with its nodes divided among regions, in the order of `copies`. `None` if the list is joined,
    /// or its length differs from the total of `copies`.
    pub fn by_region(&self, copies: &Copies) -> Option<Self> {
        let mut next = 0;
        let regions = copies.iter().map(|(region, count)| {
            let places = Places(Places::first(count.into()).0 << next);
            next += count;
            (region, [places; 2])
        });
        let fits = !self.is_joined() && self.len() == usize::from(copies.total());
        fits.then(|| Self { regions: shared(regions), ..self.clone() })
    }

    /// The copies of each region in the old list, if that is placed by region.
    pub fn copies(&self) -> Option<Copies> {
        let counts = self.regions().map(|region| (region, self.in_region(region)[0].count()));
        Vec::from_iter(counts.filter(|(_, count)| *count > 0)).try_into().ok()
    }

    /// Whether one of the lists is placed by region.
    pub fn has_regions(&self) -> bool {
        self.regions.is_some()
    }

    /// The regions of both lists.
    pub fn regions(&self) -> impl Iterator<Item = Region> {
        self.regions.iter().flat_map(|regions| regions.keys().copied())
    }

    /// The places of a region in the old list and in the new one. Either may be empty.
    pub fn in_region(&self, region: Region) -> [Places; 2] {
        self.regions.as_ref().and_then(|regions| regions.get(&region).copied()).unwrap_or_default()
    }

    /// Returns the local replicas of a region in the old and the new list: the region's own replicas, or all replicas
    /// if the region has none in that list.
    pub fn local(&self, region: Region) -> [Places; 2] {
        let own = self.in_region(region);
        [0, 1].map(|half| if own[half].count() > 0 { own[half] } else { self.halves[half] })
    }

    /// Returns the nodes at the indexes `places`.
    pub fn at(&self, places: Places) -> impl Iterator<Item = NodeId> {
        self.iter().enumerate().filter(move |(place, _)| places.contains(*place)).map(|(_, node)| node)
    }

    /// The old one of two lists joined.
    #[must_use]
    pub fn old(&self) -> Self {
        if !self.is_joined() {
            return self.clone();
        }
        let nodes: Arc<[NodeId]> = self.nodes[..usize::from(self.halves[0].count())].into();
        let regions = self.regions().map(|region| (region, [self.in_region(region)[0]; 2]));
        let regions = shared(regions.filter(|(_, [old, _])| old.count() > 0));
        PreferenceList { halves: [self.halves[0]; 2], nodes, regions }
    }

    /// Returns the indexes of the nodes of the old list and of the new list. If there is only one list, it comes twice.
    pub fn halves(&self) -> [Places; 2] {
        self.halves
    }

    /// The nodes in order.
    pub fn iter(&self) -> Copied<slice::Iter<'_, NodeId>> {
        self.nodes.iter().copied()
    }

    /// The nodes in order, as a slice.
    pub fn as_slice(&self) -> &[NodeId] {
        &self.nodes
    }

    /// How many nodes there are: N, or as many as both lists have together.
    #[expect(clippy::len_without_is_empty, reason = "a preference list is never empty")]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The first node in ring order.
    pub fn first(&self) -> NodeId {
        self.nodes[0]
    }

    /// Whether the node is home to the partition.
    #[inline]
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Returns the index of a node in the list, from 0, or `None` if the node is not in the list.
    #[inline]
    pub fn position(&self, node: NodeId) -> Option<usize> {
        self.iter().position(|home| home == node)
    }
}

fn shared(regions: impl Iterator<Item = (Region, [Places; 2])>) -> Option<Arc<BTreeMap<Region, [Places; 2]>>> {
    Some(BTreeMap::from_iter(regions)).filter(|regions| !regions.is_empty()).map(Arc::new)
}

impl<'a> IntoIterator for &'a PreferenceList {
    type Item = NodeId;
    type IntoIter = Copied<slice::Iter<'a, NodeId>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl fmt::Display for PreferenceList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}", self.first())?;
        for node in self.iter().skip(1) {
            write!(f, " {node}")?;
        }
        f.write_str("]")
    }
}

/// Why nodes are not a preference list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PreferenceListError {
    /// There is no node.
    #[error("a preference list names at least one node")]
    Empty,
    /// There are more nodes than a partition has copies.
    #[error("a preference list names at most {REPLICAS_MAX} nodes, not {nodes}")]
    TooLong {
        /// The number of nodes in the refused list.
        nodes: usize,
    },
    /// A node comes twice.
    #[error("a preference list names {node} twice")]
    Duplicate {
        /// The first node that repeats an earlier one.
        node: NodeId,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(nodes: &[u64]) -> Result<PreferenceList, PreferenceListError> {
        PreferenceList::new(nodes.iter().copied().map(NodeId).collect::<Vec<_>>())
    }

    #[test]
    fn order_is_kept() {
        let list = list(&[4, 1, 7]).expect("distinct");
        assert_eq!(list.to_string(), "[n4 n1 n7]");
        assert_eq!(list.first(), NodeId(4));
        assert_eq!(list.len(), 3);
        assert_eq!(list.position(NodeId(7)), Some(2));
        assert_eq!(list.position(NodeId(2)), None);
        assert!(list.contains(NodeId(1)) && !list.contains(NodeId(2)));
        assert_eq!(list.iter().collect::<Vec<_>>(), [NodeId(4), NodeId(1), NodeId(7)]);
    }

    #[test]
    fn node_never_comes_twice() {
        assert_eq!(list(&[1, 2, 1]), Err(PreferenceListError::Duplicate { node: NodeId(1) }));
        assert_eq!(list(&[3, 3]), Err(PreferenceListError::Duplicate { node: NodeId(3) }));
    }

    #[test]
    fn list_has_one_to_seven_nodes() {
        assert_eq!(list(&[]), Err(PreferenceListError::Empty));
        assert!(list(&[1]).is_ok());
        assert!(list(&[1, 2, 3, 4, 5, 6, 7]).is_ok());
        assert_eq!(list(&[1, 2, 3, 4, 5, 6, 7, 8]), Err(PreferenceListError::TooLong { nodes: 8 }));
    }

    #[test]
    fn joined_lists_name_each_node_once_and_know_whose_it_is() {
        let (old, new) = (list(&[4, 1, 7]).expect("distinct"), list(&[2, 7, 4]).expect("distinct"));
        let joined = old.joined(&new);
        assert_eq!((joined.to_string(), joined.first()), ("[n4 n1 n7 n2]".to_owned(), NodeId(4)));
        let of = |half: usize| -> Vec<u64> {
            let places = joined.halves()[half];
            joined.iter().enumerate().filter(|(at, _)| places.contains(*at)).map(|(_, node)| node.0).collect()
        };
        assert_eq!((of(0), of(1)), (vec![4, 1, 7], vec![4, 7, 2]));
        assert!(joined.is_joined() && !old.is_joined());
    }
}
