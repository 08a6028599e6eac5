//! Scan tests on a cluster of maps: under any failure, each page equals the result of reading every key.

use crate::service::scan::held::Wanted;
use quorate_protocol::api::range::Range;

use quorate_protocol::api::collection::{Collection, Kind};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::Writer;
use quorate_protocol::{Actor, Body, Context, Dot, KeyEpoch, KeyRecord, Version};
use quorate_ring::Partitions;

use super::*;

const PARTITIONS: u16 = 8;

/// What each node holds.
type Held = BTreeMap<NodeId, BTreeMap<Bytes, Siblings>>;

/// Draws numbers, the same for the same seed.
struct Draw(u64);

impl Draw {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

fn key(number: u64) -> Bytes {
    format!("{}:{number:03}", ["order", "user", "user:{1}", "user:{1}"][number as usize % 4]).into()
}

fn partition(key: &Bytes) -> PartitionId {
    Partitions::new(PARTITIONS).expect("a power of two").of_key(key)
}

fn homes(partition: PartitionId) -> PreferenceList {
    let nodes: Vec<NodeId> = (0..3).map(|index| NodeId(1 + (u64::from(partition.0) + index) % 5)).collect();
    PreferenceList::new(nodes).expect("distinct")
}

fn written(n: u64, body: Body) -> Siblings {
    let dot = Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n };
    let seen = (1..n).fold(Context::empty(), |seen, n| seen.with(Dot { n, ..dot }));
    Siblings::delta(seen, dot, Version { body, hlc: Hlc(n), op: None, is_blind: false })
}

/// Keys that all replicas hold, keys of which one replica lacks the last write, and deleted keys.
fn filled(draw: &mut Draw) -> Held {
    let mut held: Held = (1..=5).map(|node| (NodeId(node), BTreeMap::new())).collect();
    for number in 0..200 {
        let key = key(number);
        let homes: Vec<NodeId> = homes(partition(&key)).iter().collect();
        let last = if draw.below(4) == 0 { Body::Tombstone } else { Body::Value(key.clone()) };
        let late = homes[usize::try_from(draw.below(3)).expect("small")];
        let is_late = draw.below(3) == 0;
        for replica in homes {
            let lags = is_late && replica == late;
            let siblings = if lags { written(1, Body::Value("old".into())) } else { written(2, last.clone()) };
            if !lags || draw.below(2) == 0 {
                held.get_mut(&replica).expect("a node").insert(key.clone(), siblings);
            }
        }
    }
    held
}

fn merged(held: &Held, key: &Bytes) -> Siblings {
    homes(partition(key)).iter().filter_map(|replica| held[&replica].get(key)).fold(Siblings::empty(), Siblings::merged)
}

fn plan(range: &Range, level: Level, keys_max: u32, down: BTreeSet<NodeId>) -> ScanPlan {
    let partitions = range.partitions(Partitions::new(PARTITIONS).expect("a power of two"));
    let mut by_homes = BTreeMap::<_, Vec<_>>::new();
    partitions.into_iter().for_each(|partition| by_homes.entry(homes(partition)).or_default().push(partition));
    ScanPlan {
        order: range.end.order,
        finishes: false,
        listing_skips: None,
        me: NodeId(1),
        level,
        epoch: RingEpoch(1),
        homes: by_homes.into_iter().collect(),
        preferred: (1..=5).map(NodeId).collect(),
        down,
        keys_max,
        hedge_after: 10,
        deadline: Tick(1_000),
        options: Options::default(),
    }
}

/// What a node answers.
fn answer(held: &BTreeMap<Bytes, Siblings>, partitions: &[PartitionId], range: &Range, limit: Limit) -> HeldPage {
    let (first, end) = range.bounds();
    let is_wanted = |key: &&Bytes| {
        partitions.contains(&partition(key)) && key[..] >= first[..] && end.as_ref().is_none_or(|end| key[..] < end[..])
    };
    let (mut page, mut fill) = (HeldPage::default(), Fill::default());
    let mut keys = held.keys().filter(is_wanted).peekable();
    while let Some(key) = keys.next() {
        let record = KeyRecord { eventual: held[key].clone(), ..KeyRecord::default() };
        let goes_on = page.push(HeldKey::new(partition(key), key.clone(), record, Wanted::Values, 0), &mut fill, limit);
        if !goes_on && keys.peek().is_some() {
            page.cut();
            break;
        }
    }
    page
}

/// Reads a page. The nodes in `fails` are down when asked, and responses arrive in any order.
fn run(held: &Held, plan: ScanPlan, range: &Range, fails: &[NodeId], draw: &mut Draw) -> Result<ScanPage, Failure> {
    let has_timers = plan.hedge_after < u64::MAX;
    let mut scan = Scan::new(plan, Tick(0)).expect("a level for reads");
    let (mut inputs, mut out) = (vec![ScanInput::Start], Vec::new());
    loop {
        assert!(!inputs.is_empty(), "it waits for nothing");
        let next = usize::try_from(draw.below(inputs.len() as u64)).expect("small");
        scan.step(Tick(1), inputs.swap_remove(next), &mut out);
        for effect in out.drain(..) {
            match effect {
                ScanEffect::Ask { question, to, .. } if fails.contains(&to) => {
                    inputs.push(ScanInput::Held(question, Err(ReplicaStatus::Down)));
                }
                ScanEffect::Ask { question, to, partitions, limit, behind } => {
                    let range = Range { after: behind.or(range.after.clone()), ..range.clone() };
                    inputs.push(ScanInput::Held(question, Ok(answer(&held[&to], &partitions, &range, limit))));
                }
                ScanEffect::Read(key) => {
                    let siblings = merged(held, &key);
                    let found = Found { is_hidden: false, has_value: siblings.has_value(), siblings, state: None };
                    inputs.push(ScanInput::Read(key, Ok(found)));
                }
                ScanEffect::SetTimer(timer @ (Timer::Hedge | Timer::Retry), _) if has_timers => {
                    inputs.push(ScanInput::Timer(timer));
                }
                ScanEffect::SetTimer(..) => {}
                ScanEffect::Finish(page) => return page,
            }
        }
    }
}

#[test]
fn pages_show_what_reading_every_key_would() {
    for seed in 0..300 {
        let draw = &mut Draw(seed);
        let held = filled(draw);
        let prefix = ["", "order", "user:1", "x"][usize::try_from(draw.below(4)).expect("small")];
        let keys_max = [1, 7, 50, 1_000][usize::try_from(draw.below(4)).expect("small")];
        let fails = if draw.below(2) == 0 { vec![NodeId(1 + draw.below(5))] } else { Vec::new() };
        let mut range = Range { prefix: prefix.into(), ..Range::default() };
        let mut seen = Vec::new();
        loop {
            let page = run(&held, plan(&range, Level::Quorum, keys_max, BTreeSet::new()), &range, &fails, draw);
            let page = page.expect("one node of three may fail");
            assert!(page.keys.len() <= keys_max as usize);
            seen.extend(page.keys.into_iter().map(|(key, found)| (key, found.expect("readable").siblings)));
            range.after = page.next;
            if range.after.is_none() {
                break;
            }
        }
        let all = (0..200).map(key).filter(|key| key.starts_with(prefix.as_bytes()));
        let mut expected: Vec<_> = all.map(|key| (key.clone(), merged(&held, &key))).collect();
        expected.retain(|(_, siblings)| siblings.has_value());
        expected.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(seen, expected, "seed {seed}: {prefix:?} in pages of {keys_max}");
    }
}

#[test]
fn a_node_is_asked_for_its_share_of_the_page() {
    let page = Limit::of_page(1_000);
    assert_eq!(page.share(256, 256), page);
    assert_eq!(page.share(16, 256), Limit { keys: 63 + 23 + 4, bytes: 96 << 10 });
    assert_eq!(Limit::of_page(3).share(1, 4_096), Limit { keys: 3, bytes: 16 << 10 });
}

#[test]
fn keys_of_one_tag_fill_a_page_although_their_replicas_have_small_shares() {
    let mut held: Held = (1..=5).map(|node| (NodeId(node), BTreeMap::new())).collect();
    for key in (0..2_000).map(|number| Bytes::from(format!("{{tag}}{number:04}"))) {
        for replica in homes(partition(&key)).iter() {
            held.get_mut(&replica).expect("a node").insert(key.clone(), written(1, Body::Value("v".into())));
        }
    }
    for order in [[1, 2, 3, 4, 5], [5, 4, 3, 2, 1], [2, 4, 1, 5, 3], [3, 1, 5, 2, 4]] {
        let (range, preferred) = (Range::default(), order.map(NodeId).into());
        let plan = ScanPlan { hedge_after: u64::MAX, preferred, ..plan(&range, Level::Quorum, 1_000, BTreeSet::new()) };
        let page = run(&held, plan, &range, &[], &mut Draw(1)).expect("all nodes answer");
        assert!(page.keys.len() >= 500, "{} keys if {order:?} are preferred", page.keys.len());
    }
}

#[test]
fn each_node_is_asked_once_and_a_tag_costs_one_replica() {
    let asked = |prefix: &'static str, level| {
        let range = Range { prefix: prefix.into(), ..Range::default() };
        let (mut scan, mut out) =
            (Scan::new(plan(&range, level, 9, BTreeSet::new()), Tick(0)).expect("a level"), vec![]);
        scan.step(Tick(0), ScanInput::Start, &mut out);
        out.iter().filter(|effect| matches!(effect, ScanEffect::Ask { .. })).count()
    };
    assert_eq!((asked("order:{c7}", Level::One), asked("order:{c7}:9", Level::Quorum)), (1, 2));
    assert!(asked("order:{c7", Level::All) == 5 && asked("", Level::One) < 5);
}

/// A linearizable write is acknowledged once a majority has accepted it. Replicas show it only later.
#[test]
fn a_scan_that_finishes_reads_a_key_only_if_it_is_undecided() {
    let (range, key) = (Range { prefix: "{c7}".into(), ..Range::default() }, Bytes::from("{c7}"));
    let last_effect = |is_decided| {
        let plan = ScanPlan { finishes: true, ..plan(&range, Level::Quorum, 9, BTreeSet::new()) };
        let (mut scan, mut asked, mut out) = (Scan::new(plan, Tick(0)).expect("a level"), vec![], vec![]);
        scan.step(Tick(0), ScanInput::Start, &mut asked);
        for (effect, n) in asked.iter().filter(|effect| matches!(effect, ScanEffect::Ask { .. })).zip(1..) {
            let ScanEffect::Ask { question, partitions, .. } = effect else { unreachable!() };
            let held = BTreeMap::from([(key.clone(), written(n, Body::Value("milk".into())))]);
            let mut page = answer(&held, partitions, &range, Limit::of_page(9));
            page.keys[0].is_decided = is_decided || n == 2;
            scan.step(Tick(1), ScanInput::Held(*question, Ok(page)), &mut out);
        }
        out.pop().expect("something to do")
    };
    assert!(matches!(last_effect(false), ScanEffect::Read(_)));
    let ScanEffect::Finish(Ok(page)) = last_effect(true) else { panic!("two answers are enough") };
    assert_eq!(page.keys[0].1.as_ref().expect("readable").siblings, written(2, Body::Value("milk".into())));
}

#[test]
fn too_few_homes_are_named_and_nobody_is_asked() {
    let range = Range::default();
    let down = BTreeSet::from([NodeId(2), NodeId(3)]);
    let failure = run(&Held::new(), plan(&range, Level::Quorum, 9, down.clone()), &range, &[], &mut Draw(1));
    let failure = failure.expect_err("two of three homes are down");
    assert_eq!(failure.reason, Reason::Unreachable { needed: 2, alive: 1 });
    assert_eq!(failure.replicas.iter().filter(|report| report.status == ReplicaStatus::Down).count(), 2);
    assert!(failure.replicas.iter().any(|report| report.status == ReplicaStatus::NotAsked));
    let held = filled(&mut Draw(1));
    assert!(run(&held, plan(&range, Level::One, 9, down), &range, &[], &mut Draw(1)).is_ok(), "one is left of each");
}

#[test]
fn at_the_deadline_a_page_ends_with_the_last_key_that_is_known() {
    let range = Range::default();
    let held = filled(&mut Draw(1));
    let (mut scan, mut out) =
        (Scan::new(plan(&range, Level::Linearizable, 100, BTreeSet::new()), Tick(0)).expect("a level"), vec![]);
    scan.step(Tick(0), ScanInput::Start, &mut out);
    let mut reads = Vec::new();
    while let Some(effect) = out.pop() {
        match effect {
            ScanEffect::Ask { question, to, partitions, limit, .. } => {
                let page = answer(&held[&to], &partitions, &range, limit);
                scan.step(Tick(1), ScanInput::Held(question, Ok(page)), &mut out);
            }
            ScanEffect::Read(key) => reads.push(key),
            ScanEffect::SetTimer(..) | ScanEffect::Finish(_) => {}
        }
    }
    reads.sort();
    assert_eq!(reads.len(), READS_MAX, "so many at a time");
    for key in [&reads[0], &reads[1], &reads[3]] {
        let found =
            Found { is_hidden: false, siblings: written(1, Body::Value("v".into())), has_value: true, state: None };
        scan.step(Tick(2), ScanInput::Read(key.clone(), Ok(found)), &mut out);
    }
    out.clear();
    scan.step(Tick(900), ScanInput::Timer(Timer::Deadline), &mut out);
    let [ScanEffect::Finish(Ok(page))] = &out[..] else { panic!("{out:?}") };
    assert_eq!((page.keys.len(), page.next.as_ref()), (2, Some(&reads[1])));
}

#[test]
fn a_range_begins_behind_its_cursor_and_ends_with_its_prefix() {
    let bounds = |prefix: &'static [u8], after: Option<&'static [u8]>| {
        Range { prefix: Bytes::from_static(prefix), after: after.map(Bytes::from_static), ..Range::default() }.bounds()
    };
    assert_eq!(bounds(b"", None), (vec![], None));
    assert_eq!(bounds(b"b", None), (b"b".to_vec(), Some(b"c".to_vec())));
    assert_eq!(bounds(b"b", Some(b"a")), (b"b".to_vec(), Some(b"c".to_vec())));
    assert_eq!(bounds(b"b", Some(b"b7")), (b"b7\0".to_vec(), Some(b"c".to_vec())));
    assert_eq!(bounds(b"\xff", Some(b"")), (b"\xff".to_vec(), None));
}

/// The collection's entries may live on, by a later date that this replica has missed.
#[test]
fn a_collection_that_has_expired_at_one_replica_is_not_decided() {
    let set = Collection { kind: Kind::Set, words: vec!["a".into()] }.body().expiring(Some(100));
    let writer = Writer::new(Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n: 1 }, Hlc(1), None);
    let record = KeyRecord { eventual: Siblings::empty().replaced(&set, writer), ..KeyRecord::default() };
    let is_decided =
        |now_ms| HeldKey::new(PartitionId(0), "k".into(), record.clone(), Wanted::Values, now_ms).is_decided;
    assert_eq!((is_decided(99), is_decided(100)), (true, false));
}

#[test]
fn only_the_partition_that_a_node_refuses_is_asked_of_another() {
    let plan = plan(&Range::default(), Level::One, 100, BTreeSet::new());
    let (mut scan, mut out) = (Scan::new(plan, Tick(0)).expect("a level"), Vec::new());
    scan.step(Tick(0), ScanInput::Start, &mut out);
    // Partitions 0 and 5 have the same replicas, and n1 is asked first.
    let page = HeldPage { refused: vec![(PartitionId(5), Refusal::Damaged)], ..HeldPage::default() };
    out.clear();
    scan.step(Tick(1), ScanInput::Held(0, Ok(page)), &mut out);
    let [ScanEffect::Ask { to, partitions, .. }] = &out[..] else { panic!("{out:?}") };
    assert_eq!((*to, &partitions[..]), (NodeId(2), &[PartitionId(5)][..]));
}
