//! How many partition copies move when a node joins or leaves.
//!
//! The ideal: a node that joins receives its share of all copies and nothing else moves; of a node that leaves, the
//! copies it held move and no others. The cap on every node's load costs a little more. It must stay below one and a
//! half times the ideal wherever 32 or more copies fall on a node.

use std::fmt;

use quorate_ring::{Member, NodeId, Partitions, PlacementTable, RingEpoch, RingSpec};

const SEED: u64 = 0x0051_6052_4154_4500;
/// Where a copy is less than a thirty-second of a node's load.
const COPIES_MIN: usize = 32;
const FACTOR_MAX: f64 = 1.5;

/// Pseudo-random numbers (splitmix64), so that a run is its seed.
struct Draws(u64);

impl Draws {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }
}

/// Copies moved, relative to the ideal.
#[derive(Default)]
struct Factors {
    worst: f64,
    sum: f64,
    count: usize,
    above: usize,
}

impl Factors {
    fn add(&mut self, factor: f64) {
        self.worst = self.worst.max(factor);
        self.sum += factor;
        self.count += 1;
        self.above += usize::from(factor > FACTOR_MAX);
    }
}

impl fmt::Display for Factors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Factors { worst, sum, count, above } = self;
        write!(f, "mean {:.3}, worst {worst:.3}, {above} of {count} above {FACTOR_MAX}", sum / *count as f64)
    }
}

#[derive(Default)]
struct Movement {
    /// Nodes are given to so many zones in turn; 0 for none.
    zones: u64,
    joins: Factors,
    leaves: Factors,
}

impl Movement {
    /// Grows random memberships node by node; every step is one join, and one leave that undoes it.
    fn measure(memberships: u64, nodes: std::ops::RangeInclusive<usize>) -> Self {
        println!("seed {SEED:#x}");
        let mut draws = Draws(SEED);
        let mut movement = Movement::default();
        for membership in 0..memberships {
            let base = draws.next() >> 1;
            // In every other membership nodes are numbered as people do it.
            let ids: Vec<u64> = (0..*nodes.end() as u64)
                .map(|number| if membership % 2 == 0 { draws.next() } else { base + number })
                .collect();
            for partitions in [64, 128, 256, 512, 1024] {
                for replicas in 1..=5 {
                    let enough = ids.len().min(usize::from(partitions) * usize::from(replicas) / COPIES_MIN);
                    movement.grow(&ids[..enough], partitions, replicas, *nodes.start());
                }
            }
        }
        println!("joins: {}\nleaves: {}", movement.joins, movement.leaves);
        movement
    }

    fn grow(&mut self, ids: &[u64], partitions: u16, replicas: u8, from: usize) {
        let copies = usize::from(partitions) * usize::from(replicas);
        let table = |spec: &RingSpec| PlacementTable::compute(spec, replicas).expect("enough members");
        let after = |before: &RingSpec, nodes: usize| {
            let spec = spec(&ids[..nodes], partitions, self.zones);
            RingSpec { headroom: spec.headroom_after(before, replicas), ..spec }
        };
        let from = from.max(usize::from(replicas));
        let Some(first) = ids.get(..from) else { return };
        let mut before = spec(first, partitions, self.zones);
        for nodes in from + 1..=ids.len() {
            let grown = after(&before, nodes);
            let (old, new, shrunk) = (table(&before), table(&grown), table(&after(&grown, nodes - 1)));
            self.joins.add(new.moved_since(&old) as f64 * nodes as f64 / copies as f64);
            self.leaves.add(shrunk.moved_since(&new) as f64 / new.load(NodeId(ids[nodes - 1])) as f64);
            before = grown;
        }
    }
}

fn spec(ids: &[u64], partitions: u16, zones: u64) -> RingSpec {
    let zone = |id: u64| id.checked_rem(zones).map(|zone| format!("z{zone}").parse().expect("a name"));
    let members = ids.iter().map(|&id| Member { zone: zone(id), ..Member::new(NodeId(id)) }).collect();
    let spec = RingSpec::new(RingEpoch(1), Partitions::new(partitions).expect("a power of two"), members);
    RingSpec { headroom: spec.headroom.evened(true), ..spec }
}

#[test]
fn the_fullest_of_more_than_50_nodes_holds_at_most_115_percent_of_the_mean() {
    for nodes in [51, 64, 77, 96, 97, 100] {
        let spec = spec(&Vec::from_iter(1..=nodes), 256, 0);
        let table = PlacementTable::compute(&spec, 3).expect("enough members");
        let fullest = spec.members.iter().map(|member| table.load(member.id)).max().expect("there are members");
        assert!(100 * fullest * spec.members.len() <= 115 * 3 * 256, "{fullest} copies on one of {nodes} nodes");
    }
}

#[test]
#[ignore = "takes a minute; `make test-all` runs it"]
fn join_and_leave_move_less_than_one_and_a_half_of_the_ideal() {
    let movement = Movement::measure(50, 3..=12);
    assert!(movement.joins.count > 5000, "only {} changes measured", movement.joins.count);
    assert!(movement.joins.worst > 1.0, "the cap never bound: nothing was tested");
    assert_eq!((movement.joins.above, movement.leaves.above), (0, 0));
}

/// Clusters for each number of zones, in `make test-all`.
const CLUSTERS: u64 = 4;

/// Grows clusters with the default settings from 3 nodes to 50.
fn up_to_50_nodes(clusters: u64, zones: u64) -> Movement {
    let mut movement = Movement { zones, ..Movement::default() };
    for membership in 0..clusters {
        movement.grow(&(1..=50).map(|number| membership * 1_000 + number).collect::<Vec<_>>(), 256, 3, 3);
    }
    println!("{zones} zones\njoins: {}\nleaves: {}", movement.joins, movement.leaves);
    movement
}

#[test]
fn that_holds_in_one_cluster_with_three_zones() {
    let movement = up_to_50_nodes(1, 3);
    assert_eq!((movement.joins.above, movement.leaves.above), (0, 0));
}

/// From 41 nodes on it once was more: the capacity of all nodes fell by a copy at once.
#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn that_holds_from_3_nodes_to_50_with_the_default_settings() {
    for movement in [0, 2, 3].map(|zones| up_to_50_nodes(CLUSTERS, zones)) {
        assert_eq!((movement.joins.above, movement.leaves.above), (0, 0));
    }
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn it_holds_with_more_zones_than_copies_too() {
    for movement in [4, 5].map(|zones| up_to_50_nodes(CLUSTERS, zones)) {
        assert_eq!((movement.joins.above, movement.leaves.above), (0, 0));
    }
}

/// With the usual headroom four of these changes would move more. See `docs/internals/design/membership.md`.
#[test]
#[ignore = "takes minutes; `make test-long` runs it"]
fn it_holds_in_sixty_clusters_with_any_number_of_zones() {
    for movement in [0, 2, 3, 4, 5].map(|zones| up_to_50_nodes(60, zones)) {
        assert_eq!((movement.joins.above, movement.leaves.above), (0, 0));
    }
}

/// The origin of the numbers in the documentation of placement.
#[test]
#[ignore = "measures for minutes; run it to publish new numbers"]
fn measure_small_and_large_clusters() {
    for (memberships, nodes) in [(1000, 3..=12), (20, 12..=40), (20, 40..=128)] {
        println!("{nodes:?} nodes");
        Movement::measure(memberships, nodes);
    }
}
