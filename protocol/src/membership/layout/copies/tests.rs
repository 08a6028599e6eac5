//! Tests of wanted copies: growth as nodes join, and what takes a growth back.

use quorate_ring::{Member, NodeId, Partitions, RingEpoch, RingSpec, Weight};

use super::*;
use crate::ProtocolVersion;
use crate::membership::layout::healing::tests::{moved, moving};
use crate::membership::layout::{FeedChange, Health, LayoutChange, MemberChange, MemberRefusal};
use crate::replica::record::WriteMode;

fn bucket(name: &str, replicas: u8) -> BucketProperties {
    BucketProperties::new(name.parse().expect("a name"), replicas, WriteMode::Mixed)
}

fn alone(wanted: u8) -> Layout {
    let partitions = Partitions::new(8).expect("a power of two");
    let spec = RingSpec::new(RingEpoch(1), partitions, vec![Member::new(NodeId(1))]);
    let layout = Layout::found(spec, [], [bucket("default", 1)]).expect("a ring");
    layout.founded_at(ProtocolVersion::NEWEST).wanting([(BucketId(0), wanted)].into())
}

fn joined(layout: &Layout, node: u64) -> Layout {
    let join =
        MemberChange::Join { node: NodeId(node), address: node.to_string(), zone: None, weight: Weight::default() };
    layout.changed(&LayoutChange::Member(join)).expect("the node is new")
}

fn want(name: &str, copies: u8) -> LayoutChange {
    LayoutChange::WantCopies { bucket: name.parse().expect("a name"), copies }
}

/// The copies that a bucket has on every partition once all keys have moved.
fn copies(layout: &Layout, name: &str) -> usize {
    let layout = moved(layout.clone(), &[]);
    assert!(layout.changing().is_empty() && layout.iter().all(|(_, placed)| placed.is_settled()));
    assert_eq!(layout.safety(|_| true).health(), Health::Healthy);
    let bucket = &layout.buckets()[&bucket(name, 1).id];
    assert_eq!(postcard::from_bytes::<Layout>(&postcard::to_vec(&layout).expect("it encodes")), Ok(layout.clone()));
    layout.partitions().iter().map(|it| layout.of(layout.group(bucket, it)).homes.len()).max().expect("8 partitions")
}

#[test]
fn buckets_grow_to_the_copies_that_they_want_whenever_the_nodes_join() {
    let mut one = alone(3);
    for change in [bucket("orders", 1), bucket("cache", 1)].map(LayoutChange::CreateBucket) {
        one = one.changed(&change).expect("it is new");
    }
    one = one.changed(&want("cache", 1)).expect("it exists");
    let two = joined(&one, 2);
    assert_eq!(Vec::from_iter(two.shortfalls().map(|(it, wanted)| (it.replicas, wanted))), [(2, 3); 2]);
    for two in [moved(two.clone(), &[]), two] {
        let four = joined(&joined(&two, 3), 4);
        assert_eq!(["default", "orders", "cache"].map(|name| copies(&four, name)), [3, 3, 1]);
        assert_eq!((four.shortfalls().count(), four.unconfirmed_copies().count()), (0, 0));
    }
    assert_eq!(copies(&joined(&joined(&alone(1), 2), 3), "default"), 1);
}

#[test]
fn a_join_that_is_taken_back_takes_its_copies_along_and_a_removal_does_not() {
    let (two, leave) = (joined(&alone(3), 2), LayoutChange::Member(MemberChange::Leave { node: NodeId(2) }));
    for undo in [&LayoutChange::Abort, &leave, &LayoutChange::Member(MemberChange::Lose { node: NodeId(2) })] {
        let one = two.changed(undo).expect("n2 is still joining");
        assert_eq!(copies(&one, "default"), 1, "{undo}");
        assert_eq!(copies(&joined(&joined(&one, 3), 4), "default"), 3, "{undo}");
    }
    assert_eq!(moved(two, &[]).changed(&leave), Err(MemberRefusal::TooFew { stay: 1, replicas: 2 }.into()));
}

#[test]
fn a_join_that_is_taken_back_takes_no_copy_that_the_bucket_had_before() {
    let leave = |node| LayoutChange::Member(MemberChange::Leave { node: NodeId(node) });
    let three = moved(joined(&joined(&alone(3), 2), 3), &[]);
    let swapping = joined(&three, 4).changed(&leave(1)).expect("three nodes stay");
    assert_eq!(swapping.changed(&leave(4)), Err(MemberRefusal::TooFew { stay: 2, replicas: 3 }.into()));
    assert_eq!(copies(&swapping.changed(&LayoutChange::Abort).expect("n1 stays again"), "default"), 3);
}

#[test]
fn the_copies_of_an_earlier_release_stay_and_are_unconfirmed_until_they_are_named() {
    let old = joined(&joined(&alone(3).founded_at(ProtocolVersion::V21), 2), 3);
    assert_eq!((old.unconfirmed_copies().count(), old.changed(&want("default", 3))), (0, Ok(old.clone())));
    let upgraded = old.finalized(ProtocolVersion::V22);
    assert_eq!((upgraded.unconfirmed_copies().count(), copies(&upgraded, "default")), (1, 1));
    for (change, kept) in [(want("default", 1), 1), (LayoutChange::SetBucket(bucket("default", 2)), 2)] {
        let named = upgraded.changed(&change).expect("the bucket exists");
        assert_eq!((named.unconfirmed_copies().count(), copies(&joined(&named, 4), "default")), (0, kept));
    }
}

#[test]
fn the_layout_and_five_copies_survive_each_zone_when_founded_and_after_an_upgrade() {
    for (zones, replicas) in [("aaaabbbbcccc", 5), ("aaabbbccc", 5), ("aaabc", 3)] {
        let member = |(zone, id): (char, u64)| Member::in_zone(NodeId(id), zone.to_string().parse().expect("a name"));
        let members = zones.chars().zip(1..).map(member).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(64).expect("a power of two"), members);
        let first = Layout::found(spec, [], [bucket("default", replicas)]).expect("a ring");
        let survives = |layout: &Layout| {
            let ring = layout.placement().expect("a ring");
            layout.iter().all(|(_, placed)| placed.is_settled() && ring.survives_zone(&placed.homes))
        };
        let old = first.founded_at(ProtocolVersion::V21);
        let (founded, upgraded) = (first.founded_at(ProtocolVersion::V22), old.finalized(ProtocolVersion::V22));
        assert_eq!([&old, &founded, &moved(upgraded, &[])].map(survives), [false, true, true], "{zones}");
        assert_eq!(founded.founded_at(ProtocolVersion::V21), old);
        assert_eq!(founded.for_client_of(ProtocolVersion::V21).ring(), old.ring());
    }
}

#[test]
fn the_layout_survives_two_nodes_if_a_bucket_does() {
    let member = |(zone, id): (char, u64)| Member::in_zone(NodeId(id), zone.to_string().parse().expect("a name"));
    let spec = RingSpec::new(RingEpoch(1), Partitions::default(), "aaabc".chars().zip(1..).map(member).collect());
    let own_copies = |replicas| {
        let first = Layout::found(spec.clone(), [], [bucket("default", replicas)]).expect("a ring");
        first.founded_at(ProtocolVersion::NEWEST).of(Group::OF_LAYOUT).homes.len()
    };
    assert_eq!([3, 5].map(own_copies), [3, 5]);
}

#[test]
fn no_move_of_a_bucket_with_a_feed_replaces_all_replicas() {
    let replaces_all = |keep_ms| {
        let members = (1..=3).map(|node| Member::new(NodeId(node))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(64).expect("a power of two"), members);
        let three =
            Layout::found(spec, [], [bucket("default", 3)]).expect("a ring").founded_at(ProtocolVersion::NEWEST);
        let feed = LayoutChange::Feed(FeedChange { bucket: BucketName::default_bucket(), keep_ms, nonce: 1 });
        let nine = (4..=9).fold(three.changed(&feed).expect("the bucket exists"), |layout, node| joined(&layout, node));
        let steps = Vec::from_iter(moving(nine, &[]));
        let (last, ring) = steps.last().map(|it| (it, it.placement().expect("a ring"))).expect("the first at least");
        assert_eq!(last.misplaced(|group| last.aim(group, &ring)).count(), 0);
        let mut all = steps.iter().flat_map(Layout::iter).filter(|(group, _)| *group != Group::OF_LAYOUT);
        all.any(|(_, placed)| placed.homes.len() == 6)
    };
    assert_eq!([0, 60_000].map(replaces_all), [true, false]);
}

#[test]
fn founders_agree_only_if_they_want_the_same_copies() {
    assert_ne!(alone(1).origin(), alone(3).origin());
    assert_eq!(alone(1).founded_at(ProtocolVersion::V21), alone(3).founded_at(ProtocolVersion::V21));
    assert_eq!(alone(3).founded_at(ProtocolVersion::NEWEST), alone(3));
}
