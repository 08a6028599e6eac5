//! Tests of self-healing: when a member is drained, what stands in the way, and what undoes the drain.

use quorate_ring::{Member, Partitions, RingEpoch, RingSpec};

use super::*;
use crate::membership::layout::Regions;
use crate::membership::rebalance::Rebalancer;
use crate::replica::record::WriteMode;

const MINUTE: u64 = 60_000_000;
const N1: NodeId = NodeId(1);

fn in_zones(zones: &[&str]) -> Layout {
    with_copies(zones, 3)
}

fn with_copies(zones: &[&str], copies: u8) -> Layout {
    let members = (1..).zip(zones).map(|(id, zone)| Member { zone: zone.parse().ok(), ..Member::new(NodeId(id)) });
    let spec = RingSpec::new(RingEpoch(1), Partitions::new(32).expect("a power of two"), members.collect());
    let bucket = BucketProperties::new("default".parse().expect("a name"), copies, WriteMode::Mixed);
    Layout::found(spec, [], [bucket]).expect("a ring").founded_at(ProtocolVersion::NEWEST)
}

fn cluster(nodes: usize) -> Layout {
    in_zones(&vec![""; nodes])
}

/// The views of the members that are not `down`. Nothing has changed for `minutes`.
fn views(layout: &Layout, down: &[u64], minutes: u64) -> BTreeMap<NodeId, View> {
    let view = |me: NodeId| {
        let contact = |peer: NodeId| (peer, Contact { is_up: !down.contains(&peer.0), micros: minutes * MINUTE });
        let held = layout.iter().filter(|(_, placed)| placed.homes.contains(me)).map(|(group, _)| (group, 100));
        let contacts = layout.others(me).into_iter().map(contact).collect();
        (me, View { serves: true, contacts, held: held.collect(), disk: DiskState::default() })
    };
    layout.members().keys().copied().filter(|node| !down.contains(&node.0)).map(view).collect()
}

fn outlook(layout: &Layout, views: &BTreeMap<NodeId, View>) -> Option<Outlook> {
    layout.outlooks(views, Options::default()).remove(&N1)
}

fn step(layout: &Layout, down: &[u64], minutes: u64) -> Option<Layout> {
    layout.next_healing(&views(layout, down, minutes), Options::default())
}

/// Runs rebalancing as far as the members that are not `down` can take it.
pub(crate) fn moved(layout: Layout, down: &[u64]) -> Layout {
    moving(layout, down).last().expect("the first layout at least")
}

/// Each layout on the way to [`moved`], beginning with `layout`.
pub(crate) fn moving(layout: Layout, down: &[u64]) -> impl Iterator<Item = Layout> {
    let (ring, options) = (layout.placement().expect("a ring"), Options::default());
    let up = Vec::from_iter(layout.members().keys().copied().filter(|node| !down.contains(&node.0)));
    std::iter::successors(Some(layout), move |layout| {
        let mut moves = Rebalancer::default();
        for (group, _) in layout.iter() {
            let pairs = up.iter().flat_map(|by| up.iter().map(|from| (*by, *from)));
            pairs.for_each(|pair| moves.taken(layout, group, layout.epoch(), pair, options));
        }
        let (aim, is_used) = (|group| layout.aim(group, &ring), |group| layout.is_used(group));
        moves.next(layout, aim, is_used, |node| up.contains(&node), options)
    })
}

#[test]
fn a_dead_member_is_drained_and_replaced_and_gets_its_share_back() {
    let five = cluster(5);
    assert_eq!(outlook(&five, &views(&five, &[1], 29)), Some(Outlook::DrainIn(MINUTE)));
    assert_eq!(step(&five, &[1], 29), None);
    let drained = step(&five, &[1], 30).expect("the time is up");
    assert_eq!(outlook(&drained, &views(&drained, &[1], 31)), Some(Outlook::Draining));
    let healed = moved(drained, &[1]);
    assert_eq!(outlook(&healed, &views(&healed, &[1], 600)), Some(Outlook::Replaced));
    assert_eq!((healed.safety(|node| node != N1).under_replicated, healed.active_members().count()), (0, 4));
    assert!(healed.awaited_former_replicas().eq([N1]) && !healed.is_given_up(N1));
    assert_eq!(outlook(&healed, &views(&healed, &[], 4)), Some(Outlook::ReturnsIn(MINUTE)));
    let back = moved(step(&healed, &[], 5).expect("it has been back long enough"), &[]);
    assert_eq!((back.members(), back.awaited_former_replicas().count()), (five.members(), 0));
}

#[test]
fn an_upgraded_cluster_heals_unless_somebody_has_turned_that_off() {
    let upgraded = Layout { healing: Healing::default(), ..cluster(5).founded_at(ProtocolVersion::V21) };
    assert_eq!(outlook(&upgraded, &views(&upgraded, &[1], 600)), Some(Outlook::Waits(Obstacle::Off)));
    assert_eq!(upgraded.finalized(ProtocolVersion::V22).heal_after_micros(), Some(30 * MINUTE));
    let off = upgraded.with_heal_after(0).expect("it is finalised").finalized(ProtocolVersion::V22);
    assert_eq!((off.heal_after_micros(), off.for_client_of(ProtocolVersion::V21).healing.after_ms), (None, 0));
    let drained = step(&upgraded.with_heal_after(60_000).expect("it is finalised"), &[1], 1).expect("it is on");
    let bytes = postcard::to_vec(&drained).expect("it encodes");
    assert_eq!(postcard::from_bytes::<Layout>(&bytes).expect("it decodes"), drained);
}

#[test]
fn a_minority_of_views_drains_nobody() {
    let five = cluster(5);
    let mut seen = views(&five, &[1], 60);
    for member in [2, 3] {
        seen.entry(NodeId(member)).and_modify(|view| _ = view.contacts.insert(N1, Contact { is_up: true, micros: 0 }));
    }
    assert_eq!(outlook(&five, &seen), None);
}

#[test]
fn each_obstacle_is_named() {
    let obstacle = |layout: &Layout, down: &[u64]| match outlook(layout, &views(layout, down, 90)) {
        Some(Outlook::Waits(obstacle)) => Some(obstacle),
        Some(Outlook::DrainIn(0)) => None,
        other => panic!("{other:?}"),
    };
    assert_eq!(obstacle(&cluster(3), &[1]), Some(Obstacle::TooFewNodes));
    assert_eq!(obstacle(&cluster(8), &[1, 2, 3, 4]), Some(Obstacle::NoMajority));
    let keepers = Vec::from_iter(cluster(12).of(Group::OF_LAYOUT).homes.iter().take(3).map(|node| node.0));
    assert_eq!(obstacle(&cluster(12), &[&[1], &keepers[..]].concat()), Some(Obstacle::NoMajority));
    let a = Some(Obstacle::Zone("a".parse().expect("a name")));
    assert_eq!(obstacle(&in_zones(&["a", "a", "b", "b", "c", "c"]), &[1, 2]), a);
    assert_eq!(obstacle(&in_zones(&["a", "a", "a", "b", "b", "c", "c"]), &[1, 2]), None);
    let paused = cluster(5).changed(&LayoutChange::Pause(true)).expect("it may pause");
    assert_eq!(obstacle(&paused, &[1]), Some(Obstacle::Paused));
    assert_eq!(obstacle(&in_zones(&["a", "b", "c", "c"]), &[1]), Some(Obstacle::Zone("a".parse().expect("a name"))));
    assert_eq!(obstacle(&in_zones(&["a", "a", "b", "c"]), &[1]), None);
    assert_eq!(obstacle(&in_zones(&["a", "b", "c", "d"]), &[1]), None);

    let [eu, us] = ["eu", "us"].map(|name| name.parse::<Region>().expect("a name"));
    let five = cluster(5);
    let copies = five.buckets().keys().map(|id| (*id, "eu=1,us=2".parse().expect("copies"))).collect();
    let nodes = (1..=5).map(|id| (NodeId(id), if id == 1 { eu } else { us })).collect();
    let regional = five.founded_in(Regions { nodes, copies, ..Regions::default() });
    assert_eq!(obstacle(&regional, &[1]), Some(Obstacle::Region(eu)));
}

#[test]
fn no_copy_is_sent_to_a_disk_without_room_for_it() {
    let (five, taker) = (cluster(5), NodeId(2));
    let mut seen = views(&five, &[1], 60);
    seen.entry(taker).and_modify(|view| view.disk.room_bytes = Some(150));
    let Some(Outlook::Waits(Obstacle::NoRoom { taker: NodeId(2), needed_bytes, room_bytes: 150 })) =
        outlook(&five, &seen)
    else {
        panic!("{:?}", outlook(&five, &seen));
    };
    seen.entry(taker).and_modify(|view| view.disk.room_bytes = Some(needed_bytes + 1));
    assert_eq!(outlook(&five, &seen), Some(Outlook::DrainIn(0)));
    seen.remove(&taker);
    assert_eq!(outlook(&five, &seen), Some(Outlook::Waits(Obstacle::NoReport(taker))));
}

#[test]
fn healing_and_the_operator_do_not_undo_each_other() {
    let drain = LayoutChange::Member(MemberChange::Drain { node: N1 });
    let healed = step(&cluster(5), &[1], 60).expect("the time is up");
    assert!(healed.changed(&LayoutChange::Abort).is_err(), "the operator has begun nothing");
    for layout in [cluster(5), healed] {
        assert_eq!(step(&layout.changed(&drain).expect("four stay"), &[], 600), None);
    }
    let leaving =
        cluster(6).changed(&LayoutChange::Member(MemberChange::Leave { node: NodeId(6) })).expect("five stay");
    let aborted = step(&leaving, &[1], 60).expect("the time is up").changed(&LayoutChange::Abort).expect("n6 leaves");
    assert!(aborted.is_drained_by_healing(N1) && !aborted.is_going(NodeId(6)));
}

#[test]
fn a_member_that_dies_at_any_step_of_its_return_is_replaced_again() {
    for (copies, spare) in (2..=5).flat_map(|copies| (1..=3).map(move |spare| (copies, spare))) {
        let whole = with_copies(&vec![""; usize::from(copies + spare)], copies);
        let healed = moved(step(&whole, &[1], 60).expect("the time is up"), &[1]);
        let back = step(&moved(healed, &[]), &[], 60).expect("n1 is back");
        for (steps, returning) in moving(back, &[]).enumerate() {
            let healed = moved(step(&moved(returning, &[1]), &[1], 60).expect("n1 is dead again"), &[1]);
            let has_healed = healed.is_replaced(N1) && healed.iter().all(|(_, placed)| placed.next.is_none());
            assert!(has_healed, "{copies} copies, {spare} more nodes, n1 died after {steps} steps");
        }
    }
}

#[test]
fn many_dead_members_are_drained_after_a_longer_wait() {
    let wait = |nodes| outlook(&cluster(nodes), &views(&cluster(nodes), &[1, 2], 10));
    assert_eq!([wait(19), wait(20)], [80, 20].map(|minutes| Some(Outlook::DrainIn(minutes * MINUTE))));
}

/// More groups have lost their majority than may move at a time, and they must not keep the others waiting.
#[test]
fn each_group_that_has_a_majority_is_healed_beside_those_that_have_none() {
    let members = (1..=8).map(|id| Member::new(NodeId(id))).collect();
    let spec = RingSpec::new(RingEpoch(1), Partitions::new(256).expect("a power of two"), members);
    let whole = Layout::found(spec, [], cluster(3).buckets().values().cloned()).expect("a ring");
    let (whole, down) = (whole.founded_at(ProtocolVersion::NEWEST), [1, 2, 3]);
    let drained = std::iter::successors(Some(whole.clone()), |layout| step(layout, &down, 90)).last();
    let [before, after] = [whole, moved(drained.expect("the first layout at least"), &down)];
    let [before, after] = [before, after].map(|layout| layout.safety(|node| !down.contains(&node.0)));
    assert!(before.unavailable > crate::membership::rebalance::MOVING_MAX);
    assert_eq!((after.unavailable, after.under_replicated), (before.unavailable, before.unavailable));
}

#[test]
fn a_bucket_with_a_copy_on_every_member_gives_one_up_for_the_others_and_gets_it_back() {
    let wide = BucketProperties::new("wide".parse().expect("a name"), 5, WriteMode::Mixed);
    let create = LayoutChange::CreateBucket(wide.clone());
    let whole = cluster(5).changed(&create).expect("there are five nodes");
    let healed = moved(step(&whole, &[1], 30).expect("the time is up"), &[1]);
    assert!(healed.is_replaced(N1) && healed.changed(&create).as_ref() == Ok(&healed));
    assert_eq!(Vec::from_iter(healed.shortfalls().map(|(it, wanted)| (it.replicas, wanted))), [(4, 5)]);
    let back = moved(step(&healed, &[], 5).expect("n1 is back"), &[]);
    assert_eq!((back.buckets(), back.safety(|_| true)), (whole.buckets(), whole.safety(|_| true)));
    let alone = with_copies(&[""; 5], 5);
    assert_eq!(outlook(&alone, &views(&alone, &[1], 60)), Some(Outlook::Waits(Obstacle::TooFewNodes)));
}
