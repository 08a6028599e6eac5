//! The regions of a local cluster: which nodes are in each, and the round trips between them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_ring::{Copies, InvalidCopies, NodeId, REPLICAS_MAX, Region};
use serde::{Deserialize, Serialize};

/// The default round trips from the first region to each region. Regions lie on a line, so three regions are 40, 80 and
/// 120 ms apart.
const PLACES_MS: [u64; REPLICAS_MAX as usize] = [0, 40, 120, 160, 200, 240, 280];
/// Longer than any way around the earth, and short enough for heartbeats.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);

/// The regions of a cluster, written `eu=3,us=3,ap=1`: each region has that number of nodes, and a copy of every key on
/// each node. In `eu,us,ap` regions get three nodes while the limit on copies allows it, and the other regions get one.
/// The default has no regions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionSpec {
    /// The regions with their numbers of copies, in the order in which they were written.
    copies: Vec<(Region, u8)>,
    pub(super) nodes: BTreeMap<NodeId, Region>,
    /// The round trips that differ from the default, in both directions.
    #[serde(skip)]
    round_trips: BTreeMap<[Region; 2], Duration>,
}

/// Why a specification of regions, or the name of a region, is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum RegionError {
    #[error("write names as in eu,us,ap, or give each its number of nodes as in eu=3,us=3,ap=1")]
    Syntax,
    #[error(transparent)]
    Copies(#[from] InvalidCopies),
    #[error("{0} names a node; give the region another name")]
    NodeName(Region),
    #[error("there is no region {region}; {}", listed(known))]
    Unknown { region: Region, known: BTreeSet<Region> },
    #[error("{text:?} does not name two different regions, as eu-us would; {}", listed(known))]
    Pair { text: String, known: BTreeSet<Region> },
    #[error("regions can be at most {ROUND_TRIP_MAX:?} apart")]
    TooFar,
    #[error("{0} is the only region, so there is none to cut it off from")]
    Alone(Region),
}

impl RegionError {
    /// Refuses a region that contains none of `nodes`.
    pub fn check(region: Region, nodes: &BTreeMap<NodeId, Region>) -> Result<(), Self> {
        let known = BTreeSet::from_iter(nodes.values().copied());
        if known.contains(&region) { Ok(()) } else { Err(Self::Unknown { region, known }) }
    }
}

fn listed(known: &BTreeSet<Region>) -> String {
    if known.is_empty() {
        return "this cluster has no regions".to_owned();
    }
    format!("the regions are {}", Vec::from_iter(known.iter().map(Region::to_string)).join(", "))
}

impl RegionSpec {
    /// Returns whether the cluster has no regions.
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// The regions, in the order in which they were written.
    pub fn names(&self) -> impl Iterator<Item = Region> {
        self.copies.iter().map(|(region, _)| *region)
    }

    /// The copies of a key in all regions together. The cluster begins with as many nodes.
    pub fn total(&self) -> u8 {
        self.copies.iter().map(|(_, count)| count).sum()
    }

    /// The region of each node.
    pub fn nodes(&self) -> &BTreeMap<NodeId, Region> {
        &self.nodes
    }

    /// The region of a node.
    pub fn of(&self, node: NodeId) -> Option<Region> {
        self.nodes.get(&node).copied()
    }

    /// The nodes in a region.
    pub fn members(&self, region: Region) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(move |(_, of)| **of == region).map(|(node, _)| *node)
    }

    /// Refuses a region that the cluster does not have.
    pub fn check(&self, region: Region) -> Result<(), RegionError> {
        RegionError::check(region, &self.nodes)
    }

    /// The round trip between two regions; zero within one.
    pub fn round_trip(&self, a: Region, b: Region) -> Duration {
        let place = |region| self.names().zip(PLACES_MS).find(|(name, _)| *name == region).map_or(0, |(_, ms)| ms);
        self.round_trips.get(&[a, b]).copied().unwrap_or_else(|| Duration::from_millis(place(a).abs_diff(place(b))))
    }

    /// Every two regions, with their round trip.
    pub fn round_trips(&self) -> impl Iterator<Item = ([Region; 2], Duration)> {
        let pairs = self.names().enumerate().flat_map(|(at, a)| self.names().skip(at + 1).map(move |b| [a, b]));
        pairs.map(|[a, b]| ([a, b], self.round_trip(a, b)))
    }

    /// Sets the round trip of a pair that is written `eu-us`. Names may have hyphens of their own.
    ///
    /// # Errors
    /// [`RegionError`] if `pair` does not name two regions of the cluster, or the round trip is too long. Nothing has
    /// changed then.
    pub fn set_round_trip(&mut self, pair: &str, round_trip: Duration) -> Result<(), RegionError> {
        let named = self.round_trips().find(|([a, b], _)| pair == format!("{a}-{b}") || pair == format!("{b}-{a}"));
        let ([a, b], _) =
            named.ok_or_else(|| RegionError::Pair { text: pair.to_owned(), known: self.names().collect() })?;
        if round_trip > ROUND_TRIP_MAX {
            return Err(RegionError::TooFar);
        }
        self.round_trips.extend([([a, b], round_trip), ([b, a], round_trip)]);
        Ok(())
    }
}

impl FromStr for RegionSpec {
    type Err = RegionError;

    fn from_str(text: &str) -> Result<Self, RegionError> {
        let mut spare = usize::from(REPLICAS_MAX).saturating_sub(text.split(',').count());
        let mut copies = Vec::new();
        for part in text.split(',') {
            let (name, count) = match part.split_once('=') {
                Some((name, count)) => (name, count.trim().parse().or(Err(RegionError::Syntax))?),
                None if text.contains('=') => return Err(RegionError::Syntax),
                None if spare < 2 => (part, 1),
                None => {
                    spare -= 2;
                    (part, 3)
                }
            };
            let region: Region = name.trim().parse().map_err(InvalidCopies::from)?;
            if name.trim().parse::<NodeId>().is_ok() {
                return Err(RegionError::NodeName(region));
            }
            copies.push((region, count));
        }
        Copies::try_from(copies.clone())?;
        let places = copies.iter().flat_map(|(region, count)| std::iter::repeat_n(*region, usize::from(*count)));
        Ok(Self { nodes: (1..).map(NodeId).zip(places).collect(), copies, round_trips: BTreeMap::new() })
    }
}

impl fmt::Display for RegionSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.copies.iter().map(|(region, count)| format!("{region}={count}"))).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(text: &str) -> RegionSpec {
        text.parse().expect(text)
    }

    #[test]
    fn regions_get_three_nodes_while_copies_are_left() {
        for (text, counts) in [("us,eu", "us=3,eu=3"), ("eu,us,ap", "eu=3,us=3,ap=1"), ("a,b,c,d", "a=3,b=1,c=1,d=1")] {
            assert_eq!(spec(text), spec(counts));
            assert_eq!(spec(text).to_string(), counts);
        }
        for text in ["", "eu,", "eu,eu", "eu=3,us", "eu=0", "eu=4,us=4", "eu=x", "EU", "n1,us", "a,b,c,d,e,f,g,h"] {
            assert!(text.parse::<RegionSpec>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_round_trip_is_set_by_two_names_in_any_order() {
        let ms = |spec: &RegionSpec| Vec::from_iter(spec.round_trips().map(|(_, time)| time.as_millis()));
        let mut regions = spec("eu-west,us,ap");
        assert_eq!(ms(&regions), [40, 120, 80]);
        regions.set_round_trip("us-eu-west", Duration::from_millis(60)).expect("two regions");
        for (pair, time) in [("us-us", 1), ("eu-us", 1), ("us", 1), ("us-ap", 501)] {
            assert!(regions.set_round_trip(pair, Duration::from_millis(time)).is_err(), "{pair}");
        }
        assert_eq!(ms(&regions), [60, 120, 80]);
    }
}
