//! Each paged replica has an inline twin, which must hold and answer the same.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use quorate_ring::NodeId;

use super::*;
use crate::api::collection::query::{Query, Select, Step, cursor};
use crate::api::collection::{Command, Counter, End, Outline};
use crate::pages::{Fault, Trees, WorkingSet};
use crate::paxos::state::Inapplicable;
use crate::replica::{Edit, Mint, Minted, Seen, mint};
use crate::version::hlc::Hlc;
use crate::version::siblings::{Join, Joined, Writer};
use crate::{Actor, Awkward, Body, KeyEpoch, KeyRecord, Options};

/// Pages of which none is ever at hand, so that all work goes through faults.
#[derive(Default)]
struct Store {
    pages: RefCell<BTreeMap<PageId, Arc<Page>>>,
    reads: Cell<usize>,
    options: Options,
}

impl Store {
    fn tiny() -> Self {
        let awkward = Awkward { tiny_pages: true, ..Awkward::default() };
        Self { options: Options { awkward, ..Options::default() }, ..Self::default() }
    }

    fn try_run<T>(&self, work: impl Fn(&Pager<'_>) -> T) -> Option<T> {
        let mut set = WorkingSet::new(crate::ProtocolVersion::NEWEST, self.options);
        loop {
            match (set.run(&|_| None, &work), set.fault.take()) {
                (_, Some(Fault::Missing(ids))) => {
                    self.reads.set(self.reads.get() + ids.len());
                    ids.iter().for_each(|id| set.insert(self.pages.borrow()[id].clone()));
                }
                (result, None | Some(Fault::Diverged)) => return result,
                (_, fault) => panic!("{fault:?}"),
            }
        }
    }

    fn run<T>(&self, work: impl Fn(&Pager<'_>) -> T) -> T {
        self.try_run(work).expect("it applies")
    }

    fn keep<'a>(&self, roots: impl Iterator<Item = &'a Root>, pager: &Pager<'_>) {
        self.pages.borrow_mut().extend(pager.made_under(roots.map(|it| it.id)).into_iter().map(|it| (it.id(), it)));
    }

    fn settled(&self, set: &Siblings) -> Option<Siblings> {
        self.try_run(|pager| {
            let mut set = set.clone();
            set.settle(pager);
            self.keep(set.roots(), pager);
            set
        })
    }

    fn merged(&self, one: &Siblings, other: &Siblings) -> Siblings {
        let (merged, mut join) = (one.clone().merged(other), None::<Join>);
        assert_eq!(postcard::from_bytes(&postcard::to_vec(&merged).expect("it applies")), Ok(merged.clone()));
        self.settled(&merged).unwrap_or_else(|| {
            loop {
                let (next, is_done) = self.run(|pager| {
                    let mut join = join.clone().unwrap_or_else(|| Join::begin(one, other, pager));
                    let is_done = join.step(5, pager);
                    self.keep(join.roots(), pager);
                    (join, is_done)
                });
                if is_done {
                    break self.settled(&next.finish(&merged)).expect("it applies");
                }
                join = Some(next);
            }
        })
    }

    /// Returns the result and the delta.
    fn edit(&self, set: &mut Siblings, command: &Command, writer: Writer) -> Result<(Bytes, Siblings), Inapplicable> {
        let commands = std::slice::from_ref(command);
        let edited =
            self.run(|it| set.edited(commands, writer, 0, it).inspect(|new| self.keep(new.after.roots(), it)))?;
        *set = self.settled(&edited.after).expect("it applies");
        Ok((edited.result.clone(), edited.delta(writer)))
    }

    fn ids(&self, set: &Siblings) -> BTreeSet<PageId> {
        let mut ids = Vec::from_iter(set.roots().map(|root| root.id));
        for next in 0.. {
            let Some(id) = ids.get(next) else { break };
            ids.extend(self.pages.borrow()[id].clone().children());
        }
        ids.into_iter().collect()
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes());
        self.0 % bound
    }

    fn index(&mut self) -> i64 {
        self.below(16).cast_signed() - 8
    }

    fn word(&mut self) -> Bytes {
        let number = self.below(30).cast_signed() - 5;
        // Names that are cut alike, and are numbers all the same.
        if number > 20 { format!("{number:01100}") } else { number.to_string() }.into()
    }

    fn words(&mut self, width: usize) -> Vec<Bytes> {
        (0..(1 + self.below(5) as usize) * width).map(|_| self.word()).collect()
    }

    fn end(&mut self) -> End {
        [End::Front, End::Back][self.below(2) as usize]
    }

    fn bound(&mut self) -> Bound<Bytes> {
        [Bound::Included(self.word()), Bound::Excluded(self.word()), Bound::Unbounded][self.below(3) as usize].clone()
    }

    fn command(&mut self, kind: Kind) -> Command {
        match (kind, self.below(20)) {
            (_, 0) => Command::Expire(Some(1_000 + self.below(9))),
            (_, 1..3) => Command::Pop { kind, end: self.end(), count: self.below(5), seed: self.0 },
            (Kind::List, 3..5) => Command::Trim(self.below(4).cast_signed(), self.index()),
            (Kind::List, 5..8) => Command::Set(self.index(), self.word()),
            (Kind::List, 10..) => Command::Push(self.end(), self.words(1)),
            (Kind::Hash, 3..8) => Command::Add(Counter::Field(self.word()), self.index()),
            (Kind::SortedSet, 3..8) => Command::Add(Counter::Score(self.word()), self.index()),
            (_, 8..12) => Command::Remove { kind, names: self.words(1) },
            _ => Command::put(kind, self.words(kind.width())),
        }
    }

    fn query(&mut self, kind: Kind) -> Query {
        let select = match (kind, self.below(7)) {
            (Kind::List, _) | (_, 0) => Select::Ranks(self.index(), self.index()),
            (Kind::SortedSet, 1) => Select::Scores(self.bound(), self.bound()),
            (Kind::SortedSet, 2) => Select::Member(self.word()),
            (Kind::SortedSet, 6) => Select::Lexical(self.bound(), self.bound()),
            (_, 3) => Select::Names(self.bound(), self.bound()),
            (_, 4) => Select::Cursor(cursor(0, &self.word())),
            _ => Select::Named(self.words(1)),
        };
        Query { kind, select, from: self.end(), skip: self.below(3), count: self.below(30) }
    }
}

fn writer(set: &Siblings, node: u64, time: u64) -> Writer {
    let actor = Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) };
    Writer::new(Dot { actor, n: set.context().highest(actor) + 1 }, Hlc(time), None)
}

fn assert_twins(store: &Store, [paged, inline]: &[Siblings; 2], mut query: Query) {
    assert_eq!(store.run(|pager| paged.whole(pager)), *inline);
    assert_eq!(store.settled(inline).as_ref(), Some(paged), "equal entries have equal roots");
    let head = |it: &Siblings| (it.has_value(), it.expires_ms(), it.collection_bytes(), Vec::from_iter(it.stamps()));
    assert_eq!(head(paged), head(inline));
    assert_eq!(store.settled(inline).and_then(|it| it.digest()), paged.digest());
    let (expected, mut words) = (inline.query(&query, usize::MAX, &Pager::none()), Vec::new());
    let found = loop {
        let mut found = store.run(|pager| paged.query(&query, 60, pager));
        let Ok(part) = &mut found else { break found };
        words.append(&mut part.words);
        let Some(rest) = part.rest else {
            part.words = words;
            break found;
        };
        (query.skip, query.count) = rest;
    };
    assert_eq!(found, expected, "{query:?}");
}

fn pieces(store: &Store, set: &Siblings, kind: Kind) -> Vec<Bytes> {
    let (mut words, mut after) = (Vec::new(), None::<Bytes>);
    loop {
        let (piece, next) = store.run(|pager| set.piece(kind, after.as_deref(), pager));
        words.extend(piece.words);
        let Some(next) = next else { return words };
        after = Some(next);
    }
}

#[test]
fn both_forms_hold_and_answer_the_same_under_commands_late_deltas_and_merges() {
    for seed in 0..60 {
        let (store, random, kind) = (&Store::tiny(), &mut Random(seed), Kind::ALL[seed as usize % 4]);
        let (mut replicas, mut sent) = (<[[Siblings; 2]; 3]>::default(), vec![<[Siblings; 2]>::default()]);
        let mut digests = BTreeMap::new();
        for time in 0..100 {
            let node = random.below(3);
            let [paged, inline] = &mut replicas[node as usize];
            let (writer, before) = (writer(inline, node, time), paged.clone());
            match random.below(40) {
                0 => {
                    let delta = store.run(|pager| paged.for_replacing(pager).replaced(&Body::Tombstone, writer));
                    (*paged, *inline) = (store.merged(paged, &delta), inline.replaced(&Body::Tombstone, writer));
                    sent.push([delta, inline.clone()]);
                }
                1..4 => sent.push([paged.clone(), inline.clone()]),
                4..24 => {
                    let other = &sent[(sent.len() - 1).saturating_sub(random.below(6) as usize)];
                    let unsettled = paged.clone().merged(&other[0]);
                    *paged = store.merged(paged, &other[0]);
                    inline.merge(&other[1]);
                    assert_eq!(pieces(store, &unsettled, kind), pieces(store, inline, kind));
                }
                _ => {
                    let command = random.command(if seed % 5 == 0 { Kind::ALL[node as usize] } else { kind });
                    let expected = inline.edited(std::slice::from_ref(&command), writer, 0, &Pager::none());
                    let found = store.edit(paged, &command, writer);
                    assert_eq!(found.clone().map(|it| it.0), expected.clone().map(|it| it.result), "{command:?}");
                    if let (Ok((_, delta)), Ok(edited)) = (found, expected) {
                        // With long names an inline collection is sent whole.
                        let twin = edited.delta(writer);
                        sent.push([if twin == edited.after { paged.clone() } else { delta }, twin]);
                        *inline = edited.after;
                    }
                }
            }
            let new = store.run(|pager| Trees::new(before.roots(), pager).lacked(paged.roots(), usize::MAX));
            assert_eq!(BTreeSet::from_iter(new.iter().map(|it| it.id())), &store.ids(paged) - &store.ids(&before));
            assert_twins(store, &replicas[node as usize], random.query(kind));
            for set in &replicas[node as usize] {
                let named = digests.entry(set.digest().expect("the set is settled")).or_insert_with(|| set.clone());
                assert_eq!(named, set, "sets that differ have one digest");
            }
        }
    }
}

fn members(numbers: std::ops::Range<u32>) -> Command {
    Command::put(Kind::Set, numbers.map(|n| format!("member:{n:05}").into()).collect())
}

#[test]
fn work_on_a_large_set_reads_a_few_paths() {
    let (store, mut large) = (Store::default(), Siblings::empty());
    let edit = |set: &mut Siblings, node, command| store.edit(set, &command, writer(set, node, 1));
    (0..50).for_each(|n| _ = edit(&mut large, 1, members(n * 1_000..(n + 1) * 1_000)).expect("it applies"));
    let outline =
        |set: &Siblings| Outline::of(&store.run(|it| set.whole(it)).shown(true)[0].1.body).expect("it applies").entries;
    assert!(store.ids(&large).len() > 2_000 && outline(&large) == 50_000);
    let is_cheap = || store.reads.take() < 40;
    let (mut added, mut removed, _) = (large.clone(), large.clone(), is_cheap());

    let (_, delta) = edit(&mut added, 2, members(77_777..77_778)).expect("it applies");
    assert!(is_cheap() && delta.bytes() < 500);
    edit(&mut removed, 3, Command::Remove { kind: Kind::Set, names: vec!["member:00123".into()] }).expect("it applies");
    let by_delta = store.merged(&removed, &delta);
    assert!(is_cheap() && store.merged(&removed, &added) == by_delta && is_cheap());

    let deleted = store.run(|pager| large.for_replacing(pager).replaced(&Body::Tombstone, writer(&large, 1, 2)));
    assert!(outline(&store.merged(&added, &deleted)) == 1 && is_cheap(), "the add that the delete has not seen");

    let pop = Command::Pop { kind: Kind::Set, end: End::Front, count: u64::MAX, seed: 0 };
    assert_eq!(edit(&mut large, 1, pop), Err(Inapplicable::TooLong));
}

#[test]
fn many_commands_miss_their_pages_together() {
    let (store, mut set, attempts) = (Store::default(), Siblings::empty(), Cell::new(0));
    let entry = |name: u32, score: u32| [name, score].map(|it| Bytes::from(it.to_string()));
    let fill = Command::put(Kind::SortedSet, (0..20_000).flat_map(|n| entry(n, n)).collect());
    store.edit(&mut set, &fill, writer(&Siblings::empty(), 1, 1)).expect("it applies");
    let add = |n: u32| Step::Command(Command::put(Kind::SortedSet, entry(20_000 + n, 199 * n).into()));
    let steps = Vec::from_iter((0..100).map(add));
    store.run(|pager| (attempts.set(attempts.get() + 1), set.try_out(&steps, usize::MAX, pager)));
    assert!(attempts.get() < 30, "{attempts:?}");
}

#[test]
fn long_names_with_one_beginning_keep_their_order() {
    let (store, mut set) = (Store::default(), Siblings::empty());
    let names = Vec::from_iter((0..40).map(|n| Bytes::from(format!("{n:2000}"))));
    let put = Command::put(Kind::SortedSet, names.iter().flat_map(|name| [name.clone(), "1".into()]).collect());
    store.edit(&mut set, &put, writer(&Siblings::empty(), 1, 1)).expect("it applies");
    let found = store.run(|pager| set.query(&Query::all(Kind::SortedSet), usize::MAX, pager)).expect("it applies");
    assert!(set.is_paged() && found.words.iter().step_by(2).eq(&names));
}

#[test]
fn purged_values_leave_the_pages() {
    let store = Store::tiny();
    let set = (0..4).fold(Siblings::empty(), |set, n| changed(&store, &set, 1, &members(n..n + 1)));
    for (purged, kept) in [((1, 2), [2, 3]), ((2, 3), [0, 3]), ((3, u64::MAX), [0, 1])] {
        let purged = set.paged_values_in(|_| [purged].into_iter());
        let left = store.merged(&Siblings::empty(), &set.without_values_of(|_| false, &purged));
        assert_eq!(pieces(&store, &left, Kind::Set), kept.map(|n| format!("member:{n:05}")));
        assert_eq!(store.merged(&set, &left), left);
    }
}

fn changed(store: &Store, set: &Siblings, node: u64, command: &Command) -> Siblings {
    let mut next = set.clone();
    store.edit(&mut next, command, writer(set, node, 1)).expect("it applies");
    next
}

fn removal(numbers: std::ops::Range<u32>) -> Command {
    Command::Remove { kind: Kind::Set, names: members(numbers).values().to_vec() }
}

/// Commands, and deletes with the contexts of earlier writes and reads, while messages are lost. Each merge in pages
/// is compared with the merge of the same entries inline. Returns whether all agree.
fn merges_agree(seed: u64, marks_partial: bool) -> bool {
    let (store, random) = (&Store::tiny(), &mut Random(seed));
    let inline = |set: &Siblings| store.run(|pager| set.whole(pager));
    let token =
        |context, is_partial| if is_partial && marks_partial { Seen::Partial(context) } else { Seen::Context(context) };
    let (mut records, mut sent, mut tokens) = (<[KeyRecord; 3]>::default(), vec![Siblings::empty()], vec![Seen::Blind]);
    (0..60).all(|time| {
        let (node, choice, n) = (random.below(3), random.below(12), random.below(6) as u32);
        let (record, other) = (&mut records[node as usize], &sent[(sent.len() - 1).saturating_sub(n as usize / 2)]);
        let view = record.eventual.clone();
        if choice < 5 {
            record.eventual = store.merged(&view, other);
            return inline(&record.eventual) == inline(&view).merged(&inline(other));
        } else if choice < 7 {
            tokens.extend(view.known().is_ahead().then(|| token(view.context().clone(), true)));
            sent.push(view);
            return true;
        }
        let command = if choice == 7 { members(n..n + 4) } else { removal(n..n + 1) };
        let edit = (choice < 10).then(|| Box::new(Edit { command, first_try: None, now_ms: 0 }));
        let seen = tokens[if edit.is_some() { 0 } else { (tokens.len() - 1).saturating_sub(n as usize / 2) }].clone();
        let write = Mint {
            seen,
            body: Body::Tombstone,
            op: None,
            hlc: Hlc(time),
            siblings_max: 99,
            may_count: false,
            basis: Box::default(),
            edit,
        };
        let (after, minted) = store.run(|pager| {
            let (mut after, fresh) = (record.clone(), record.own.is_none().then_some(KeyEpoch(1)));
            let minted = mint(&mut after, NodeId(node), fresh, &write, store.options, &mut Default::default(), pager);
            after.eventual.settle(pager);
            store.keep(after.eventual.roots(), pager);
            (after, minted)
        });
        if let Ok(Minted { context, delta, .. }) = minted {
            tokens.push(token(context.clone(), write.seen.leaves_partial(&delta, &context)));
            sent.push(delta);
        }
        *record = after;
        true
    })
}

/// A replica that had missed a removal took its dot from a context, and then counted as the newer one.
#[test]
fn a_put_with_the_context_of_a_removal_brings_nothing_back() {
    assert_eq!((0..500).find(|seed| !merges_agree(*seed, true)), None);
    assert!((0..500).any(|seed| !merges_agree(seed, false)), "the mark is needed");
}

/// A replica that was written during each long join never stored the result.
#[test]
fn writes_during_a_long_join_merge_with_its_result_at_once() {
    let store = Store::tiny();
    let common = changed(&store, &Siblings::empty(), 1, &members(100..300));
    let spread = |node| {
        Command::put(Kind::Set, members(100..300).values().iter().map(|it| [it, &[node][..]].concat().into()).collect())
    };
    let [view, other] = [1, 2].map(|node| changed(&store, &common, node.into(), &spread(node)));
    let (result, newer) = (store.merged(&view, &other), changed(&store, &view, 1, &removal(200..201)));
    let (mut merged, expected) = (newer.clone().merged(&result), store.merged(&newer, &result));
    assert_eq!(store.settled(&merged), None);
    let mut set = WorkingSet::new(crate::ProtocolVersion::NEWEST, store.options);
    set.merged = Some(Arc::new(Joined { version: result.clone(), view, result }));
    set.run(&|id| store.pages.borrow().get(&id).cloned(), |pager| merged.settle(pager)).expect("few rows differ");
    assert_eq!(merged, expected);
}
