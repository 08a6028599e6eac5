//! Tests of placement by region.

use quorate_ring::{Member, PartitionId, Partitions, RingEpoch, RingSpec};

use super::*;
use crate::membership::layout::LayoutChange;
use crate::quorum::tally::Needed;
use crate::replica::record::WriteMode;
use crate::{Options, Scope};

const DEFAULT: BucketId = BucketId(0);

fn region(name: &str) -> Region {
    name.parse().expect("a name")
}

/// n1 to n4 are in eu, n5 to n8 in us, n9 in ap.
fn founded(copies: &str) -> Layout {
    let members = (1..=9).map(|id| Member::new(NodeId(id))).collect();
    let spec = RingSpec::new(RingEpoch(1), Partitions::new(16).expect("a power of two"), members);
    let bucket = BucketProperties::new(BucketName::default_bucket(), 3, WriteMode::Mixed);
    let nodes = (1..=9).map(NodeId).zip(["eu", "us", "ap"].into_iter().flat_map(|name| [region(name); 4])).collect();
    let regions = Regions { nodes, copies: [(DEFAULT, copies.parse().expect("copies"))].into() };
    Layout::found(spec, [], [bucket]).expect("a ring").founded_at(ProtocolVersion::V19).founded_in(regions)
}

fn group(partition: u16) -> Group {
    Group { buckets: Buckets::Changing(DEFAULT), partition: PartitionId(partition) }
}

#[test]
fn a_change_in_one_region_moves_nothing_in_another() {
    let before = founded("eu=3,us=3");
    let after = before.changed(&LayoutChange::Member(MemberChange::Leave { node: NodeId(1) })).expect("three stay");
    let ring = after.placement().expect("a ring");
    for group in (0..16).map(group) {
        let (old, new) = (before.of(group).homes.as_slice(), after.aim(group, &ring).expect("enough").as_slice());
        assert_eq!(old[3..], new[3..]);
        assert_eq!(BTreeSet::from_iter(new[..3].iter().map(|node| node.0)), [2, 3, 4].into());
    }
    let refused = after.changed(&LayoutChange::Member(MemberChange::Drain { node: NodeId(2) }));
    assert!(matches!(refused, Err(LayoutRefusal::Region(RegionRefusal::TooFewNodes { nodes: 2, .. }))));
}

#[test]
fn no_region_of_three_has_a_majority_of_the_register() {
    let register = founded("eu=3").of(Group::OF_LAYOUT).homes.copies();
    assert_eq!(register, "eu=2,us=2,ap=1".parse().ok());
}

#[test]
fn a_region_is_removed_by_one_layout_that_survives_its_encoding() {
    let before = founded("eu=3,us=3,ap=1");
    let remove = LayoutChange::Region(RegionChange::Remove { region: region("us"), is_lost: false });
    let mut after = before.changed(&remove).expect("others are left");
    assert_eq!((after.epoch(), after.buckets()[&DEFAULT].replicas), (before.next_epoch(), 4));
    assert!(after.iter().all(|(_, placed)| placed.since <= after.epoch()));
    assert_eq!(after.changed(&remove).as_ref(), Ok(&after));
    let to = after.aim(group(0), &after.placement().expect("a ring")).cloned().expect("enough");
    assert!(after.begin(group(0), &to));
    let decoded = |layout: &Layout| postcard::from_bytes::<Layout>(&postcard::to_stdvec(layout).expect("bytes"));
    assert_eq!(decoded(&after).as_ref(), Ok(&after));
    let of_old_client = decoded(&after.for_client_of(ProtocolVersion::V18)).expect("a layout of 18");
    assert_eq!(of_old_client.of(group(0)).homes.as_slice(), after.of(group(0)).homes.as_slice());
}

#[test]
fn a_new_region_needs_a_majority_of_the_old_replicas_until_its_move_ends() {
    let [old, new] = ["eu=3", "eu=3,ap=1"].map(|copies| founded(copies).of(group(0)).homes.clone());
    let homes = old.joined(&new);
    let is_met = |scope, places: &[usize]| {
        let needed = Needed::in_scope(scope, &homes, Options::default()).expect("it names its region");
        needed.is_met(&homes, |node| homes.position(node).is_some_and(|place| places.contains(&place)))
    };
    let [eu, ap] = ["eu", "ap"].map(|name| Scope::Region(region(name)));
    assert!(is_met(eu, &[0, 1]) && !is_met(eu, &[0, 3]));
    for scope in [ap, Scope::Each] {
        assert!(is_met(scope, &[0, 1, 3]) && !is_met(scope, &[0, 3]) && !is_met(scope, &[0, 1, 2]));
    }
    assert_eq!(homes.old(), old);
}
