//! Placement is frozen: these tables were computed once and committed, and every build must compute them again.
//!
//! A difference here means that keys of existing clusters would be looked for on other nodes. If that is truly meant,
//! give the hash domains of the crate a new number, and replace the files by what the failing test prints.

use std::fmt::Write;

use quorate_ring::{Headroom, Member, NodeId, Partitions, PlacementTable, RingEpoch, RingSpec, Zone};

fn member(id: u64) -> Member {
    Member::new(NodeId(id))
}

fn member_in(zone: &str, id: u64) -> Member {
    Member::in_zone(NodeId(id), Zone::new(zone).expect("a short name"))
}

/// The fingerprint, the load of each node, then for each partition its preference list and its walk.
fn describe(members: Vec<Member>) -> String {
    let spec = RingSpec::new(RingEpoch(1), Partitions::default(), members);
    let table = PlacementTable::compute(&spec, 3).expect("at least three members");
    let mut text = format!("fingerprint {:016x}\n", table.fingerprint());
    for member in &spec.members {
        writeln!(text, "{} holds {}", member.id, table.load(member.id)).expect("writing to memory");
    }
    for partition in spec.partitions.iter() {
        write!(text, "{partition} {}", table.preference_list(partition)).expect("writing to memory");
        for node in table.walk(partition) {
            write!(text, " {node}").expect("writing to memory");
        }
        text.push('\n');
    }
    text
}

fn check(members: Vec<Member>, golden: &str) {
    let computed = describe(members);
    if computed != golden {
        let first = computed.lines().zip(golden.lines()).find(|(computed, golden)| computed != golden);
        println!("{computed}");
        panic!("the placement changed; first difference (computed, golden): {first:?}");
    }
}

#[test]
fn three_nodes() {
    check((1..=3).map(member).collect(), include_str!("golden/3-nodes.txt"));
}

#[test]
fn five_nodes() {
    check((1..=5).map(member).collect(), include_str!("golden/5-nodes.txt"));
}

#[test]
fn seven_nodes_with_ids_of_every_size() {
    let ids = [0, 1, 200, 70_000, 5_000_000_000, 1 << 63, u64::MAX];
    check(ids.map(member).to_vec(), include_str!("golden/7-nodes.txt"));
}

#[test]
fn six_nodes_in_three_unequal_zones() {
    let members = [("east", 1), ("east", 2), ("east", 3), ("north", 4), ("north", 5), ("west", 6)];
    check(members.map(|(zone, id)| member_in(zone, id)).to_vec(), include_str!("golden/6-nodes-3-zones.txt"));
}

/// Even rings differ from the others only where a zone could take too many copies, and beyond 50 nodes.
#[test]
fn even_rings() {
    let fingerprints = |members: Vec<Member>, replicas| {
        let spec = RingSpec::new(RingEpoch(1), Partitions::default(), members);
        [false, true].map(|is_even| {
            let spec = RingSpec { headroom: spec.headroom.evened(is_even), ..spec.clone() };
            PlacementTable::compute(&spec, replicas).expect("enough members").fingerprint()
        })
    };
    let zoned = |nodes: u64| (1..=nodes).map(|id| member_in(["a", "b", "c"][id as usize % 3], id)).collect();
    for [before, even] in [fingerprints((1..=50).map(member).collect(), 3), fingerprints(zoned(9), 3)] {
        assert_eq!(before, even);
    }
    let differing = [fingerprints((1..=100).map(member).collect(), 3), fingerprints(zoned(9), 5)];
    assert_eq!(differing.map(|[_, even]| format!("{even:016x}")), ["9bcbc9c06b14f76a", "de6dc3f117e977ec"]);
}

/// The release of format 1 computed the fingerprints. A line has the zone of each member from n1 on (a dot is none),
/// partitions, replicas, and the fingerprint of all lists and walks.
#[test]
fn without_slack_keys_are_where_format_1_placed_them() {
    let mut placed_otherwise_with_slack = Vec::new();
    for line in include_str!("golden/format-1.txt").lines() {
        let [zones, partitions, replicas, golden] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let member = |(zone, id): (char, u64)| if zone == '.' { member(id) } else { member_in(&zone.to_string(), id) };
        let partitions = Partitions::new(partitions.parse().expect("a number")).expect("a power of two");
        let spec = RingSpec::new(RingEpoch(1), partitions, zones.chars().zip(1..).map(member).collect());
        let fingerprint = |headroom| {
            let spec = RingSpec { headroom, ..spec.clone() };
            let table = PlacementTable::compute(&spec, replicas.parse().expect("a number")).expect("enough members");
            format!("{:016x}", table.fingerprint())
        };
        assert_eq!(fingerprint(Headroom::WITHOUT_SLACK), golden, "{line}");
        if fingerprint(Headroom::default()) != golden {
            placed_otherwise_with_slack.push(zones.len());
        }
    }
    assert_eq!(placed_otherwise_with_slack.into_iter().min(), Some(17), "slack begins with 17 members");
}
