//! Tests of placement by region.

use quorate_ring::{Member, PartitionId, Partitions, RingEpoch, RingSpec};

use super::*;
use crate::ProtocolVersion;
use crate::quorum::tally::Needed;
use crate::replica::record::WriteMode;
use crate::{Level, Options};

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
    let regions = Regions { nodes, copies: [(DEFAULT, copies.parse().expect("copies"))].into(), scopes: [].into() };
    Layout::found(spec, [], [bucket]).expect("a ring").founded_at(ProtocolVersion::OLDEST).founded_in(regions)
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
    let decoded = |layout: &Layout| postcard::from_bytes::<Layout>(&postcard::to_vec(layout).expect("bytes"));
    assert_eq!(decoded(&after).as_ref(), Ok(&after));
}

#[test]
fn a_new_region_needs_a_majority_of_the_old_replicas_until_its_move_ends() {
    let [old, new] = ["eu=3", "eu=3,ap=1"].map(|copies| founded(copies).of(group(0)).homes.clone());
    let homes = old.joined(&new);
    let is_met = |scope, places: &[usize]| {
        let needed = Needed::by_region(scope, &homes, Options::default()).expect("it names its region");
        needed.is_met(&homes, |node| homes.position(node).is_some_and(|place| places.contains(&place)))
    };
    let [eu, ap] = ["eu", "ap"].map(|name| Level::LocalQuorumIn(region(name)));
    assert!(is_met(eu, &[0, 1]) && !is_met(eu, &[0, 3]));
    for scope in [ap, Level::EachQuorum] {
        assert!(is_met(scope, &[0, 1, 3]) && !is_met(scope, &[0, 3]) && !is_met(scope, &[0, 1, 2]));
    }
    assert_eq!(homes.old(), old);
}

#[test]
fn founders_with_other_regions_have_another_origin() {
    assert_ne!(founded("eu=2,us=1").origin(), founded("eu=1,us=2").origin());
    assert_eq!(founded("eu=2,us=1").origin(), founded("us=1,eu=2").origin());
}

#[test]
fn a_node_joins_its_region_by_one_layout_and_a_member_stays_in_its_own() {
    let (before, node) = (founded("eu=3"), NodeId(10));
    let join = MemberChange::Join { node, address: "h:1".to_owned(), zone: None, weight: Default::default() };
    let join = |name| LayoutChange::Member(join.clone()).in_region(Some(region(name)));
    let after = before.changed(&join("us")).expect("it is new");
    assert_eq!((after.epoch(), after.regions().of(node)), (before.next_epoch(), Some(region("us"))));
    assert_eq!(after.changed(&join("eu")).as_ref(), Ok(&after));
}

#[test]
fn a_scope_lasts_until_the_level_of_its_bucket_changes() {
    let spec = |layout: &Layout| layout.regions().spec(&layout.buckets()[&DEFAULT]);
    let plain = founded("eu=3,us=3");
    let local = plain.changed(
        &BucketSpec { scope: crate::membership::layout::Scope::of(Level::LocalQuorum), ..spec(&plain) }
            .change(&plain, false),
    );
    let remove = LayoutChange::Region(RegionChange::Remove { region: region("us"), is_lost: false });
    let mut layout = local.and_then(|local| local.changed(&remove)).expect("eu is left");
    let bucket = spec(&layout).properties;
    let levels = [Some(region("eu")), None].map(|client| layout.regions().level_for(&bucket, || client).to_string());
    assert_eq!(levels, ["local_quorum@eu", "each_quorum"]);
    for level in [Level::One, Level::Quorum] {
        layout = layout.changed(&LayoutChange::SetBucket(BucketProperties { level, ..bucket.clone() })).expect("valid");
        assert_eq!(spec(&layout).level(), level);
    }
}

#[test]
fn an_outage_names_the_levels_that_stop() {
    let without_eu = |copies| founded(copies).outages()[1].to_string();
    for (copies, stops) in [
        ("eu=3,us=3,ap=1", "in default: each_quorum, all"),
        ("eu=3,us=3", "in default: local_quorum@ap, quorum, each_quorum, all, linearizable"),
        ("eu=3", "in default: one, local_quorum@ap, local_quorum@us, quorum, each_quorum, all, linearizable"),
        ("us=3", "without region eu, the layout can still change, and no level stops"),
    ] {
        assert!(without_eu(copies).ends_with(stops), "{}", without_eu(copies));
    }
}
