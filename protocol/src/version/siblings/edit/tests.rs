//! CRDT operations: the scenarios of the design, and the merge laws. The simulator checks random runs.

use proptest::prelude::*;
use quorate_ring::NodeId;

use super::*;
use crate::ids::{KeyEpoch, Series};
use crate::limits::COLLECTION_BYTES_MAX;
use crate::pages::Pager;
use crate::paxos::state::{Authorship, Change, Effect, Function};
use crate::paxos::{Ballot, PaxosState};

/// Three replicas of one key that exchange only what the test delivers.
#[derive(Default)]
struct Cluster {
    held: [Siblings; 3],
    dots: [u64; 3],
    now_ms: u64,
}

fn words(text: &str) -> Vec<Bytes> {
    text.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

fn put(kind: Kind, text: &str) -> Command {
    Command::put(kind, words(text))
}

fn remove(kind: Kind, text: &str) -> Command {
    Command::Remove { kind, names: words(text) }
}

fn incr(by: i64) -> Command {
    Command::Add(Counter::Value, by)
}

/// Each value, oldest first.
fn shown(held: &Siblings) -> Vec<String> {
    let text = |body: &Body| Collection::of(body).map_or_else(|| Vec::from_iter(body.value().cloned()), |it| it.words);
    let texts = held.visible().into_iter().map(|(_, version)| text(&version.body).join(&b' '));
    texts.map(|text| String::from_utf8(text).expect("it is text")).collect()
}

impl Cluster {
    fn writer(&mut self, node: usize) -> Writer {
        (self.dots[node], self.now_ms) = (self.dots[node] + 1, self.now_ms + 1);
        let actor = Actor::Node { node: NodeId(node as u64), epoch: KeyEpoch(1) };
        Writer::new(Dot { actor, n: self.dots[node] }, Hlc::at_ms(self.now_ms), None)
    }

    /// Returns the delta.
    fn run_as(&mut self, node: usize, command: Command, writer: Writer) -> Result<Siblings, Inapplicable> {
        let edited = self.held[node].edited(&[command], writer, self.now_ms, &Pager::none())?;
        let delta = edited.delta(writer);
        assert_eq!(self.held[node].clone().merged(&delta), edited.after, "a delta does what its command did");
        self.held[node] = edited.after;
        Ok(delta)
    }

    fn run(&mut self, node: usize, command: Command) -> Siblings {
        let writer = self.writer(node);
        self.run_as(node, command, writer).expect("it applies")
    }

    fn write(&mut self, node: usize, body: &Body) -> Siblings {
        let writer = self.writer(node);
        self.held[node] = self.held[node].replaced(body, writer);
        self.held[node].clone()
    }

    fn heal(&mut self) -> Vec<String> {
        let all = self.held.iter().fold(Siblings::empty(), Siblings::merged);
        self.held = [all.clone(), all.clone(), all];
        shown(&self.held[0])
    }

    fn after(commands: impl IntoIterator<Item = (usize, Command)>) -> Self {
        let mut cluster = Self::default();
        commands.into_iter().for_each(|(node, command)| drop(cluster.run(node, command)));
        cluster.heal();
        cluster
    }
}

#[test]
fn an_add_wins_over_a_removal_that_had_not_seen_it() {
    let mut cluster = Cluster::after([(0, put(Kind::Set, "x y"))]);
    cluster.run(1, put(Kind::Set, "x"));
    cluster.run(0, remove(Kind::Set, "x y"));
    assert_eq!(cluster.heal(), ["x"]);
}

#[test]
fn counts_of_both_sides_are_added_up() {
    let mut cluster = Cluster::after([(0, incr(10))]);
    cluster.run(0, incr(-3));
    cluster.run(1, incr(6));
    assert_eq!(cluster.heal(), ["13"]);
}

#[test]
fn a_counter_that_is_deleted_while_it_counts_keeps_what_the_delete_had_not_seen() {
    for deleted_on_both in [false, true] {
        let mut cluster = Cluster::after([(0, incr(50)), (1, incr(30))]);
        cluster.write(1, &Body::Tombstone);
        deleted_on_both.then(|| cluster.write(0, &Body::Tombstone));
        cluster.run(0, incr(1));
        assert_eq!(cluster.heal(), ["1"]);
    }
}

#[test]
fn a_count_is_added_to_a_text_that_had_not_seen_it() {
    let add = |by| Command::Add(Counter::Field("f".into()), by);
    let mut cluster = Cluster::after([(1, add(7))]);
    cluster.run(0, put(Kind::Hash, "f 100"));
    cluster.run(1, add(1));
    assert_eq!(cluster.heal(), ["f 101"]);
    let mut cluster = Cluster::after([(0, put(Kind::SortedSet, "x 4"))]);
    cluster.run(0, remove(Kind::SortedSet, "x"));
    cluster.run(1, Command::add_score("x".into(), 2.0));
    assert_eq!(cluster.heal(), ["x 2"]);
}

#[test]
fn of_two_types_the_newer_is_shown_and_a_delete_removes_both() {
    let mut cluster = Cluster::default();
    cluster.write(0, &Body::Value("v".into()));
    cluster.run(1, put(Kind::Hash, "f a"));
    assert_eq!(cluster.heal(), ["v", "f a"]);
    let writer = cluster.writer(2);
    assert_eq!(cluster.run_as(2, incr(1), writer), Err(Inapplicable::WrongType));
    cluster.write(0, &Body::Tombstone);
    assert!(cluster.heal().is_empty() && cluster.held[2].is_plain());
}

#[test]
fn a_removal_that_arrives_first_keeps_the_adds_out_and_leaves_nothing() {
    let mut cluster = Cluster::default();
    let adds = [cluster.run(0, put(Kind::Set, "x")), cluster.run(1, put(Kind::Set, "x"))];
    cluster.held[0].merge(&adds[1]);
    let mut third = cluster.run(0, remove(Kind::Set, "x"));
    for add in &adds {
        assert!(!third.is_plain());
        third.merge(add);
        assert!(!third.has_value());
    }
    assert!(third.is_plain());
}

#[test]
fn a_linearizable_sum_and_a_count_beside_it_are_both_kept() {
    let add = |by| Command::Add(Counter::Field("f".into()), by);
    let mut cluster = Cluster::after([(0, add(5))]);
    let ballot = Ballot { counter: 1, ..Ballot::ZERO };
    let author = Authorship { ballot, hlc: Hlc::at_ms(9), op: None };
    let state = PaxosState::default().absorb(&cluster.held[0], ballot);
    let (state, effect) = state.apply(&Change::Modify(Function::Edit(vec![add(1)])), author, &Pager::none());
    assert_eq!(effect, Effect::Applied(Some("6".into())));
    cluster.run(0, add(2));
    assert!(state.lacks(&cluster.held[0]));
    cluster.held[1].merge(&state.siblings);
    assert_eq!(cluster.heal(), ["f 8"]);
}

#[test]
fn a_retry_replaces_what_is_older_than_its_first_try_and_nothing_newer() {
    let mut cluster = Cluster::after([(0, put(Kind::Hash, "f old g old"))]);
    let retry = Writer { is_retry: true, ..cluster.writer(2) };
    cluster.run(1, put(Kind::Hash, "f b"));
    cluster.heal();
    cluster.run_as(2, put(Kind::Hash, "f a g a"), retry).expect("it applies");
    assert_eq!(cluster.heal(), ["f b g a"]);
}

#[test]
fn every_attempt_of_a_put_counts_as_the_first_one() {
    let actor = Actor::Node { node: NodeId(1), epoch: KeyEpoch(1).in_series(Series::COMMANDS) };
    let (kind, only, dots) = (Kind::SortedSet, Only::default(), [1, 2, 3].map(|n| Dot { actor, n }));
    // By its stamp, a retry spares the earlier attempts or replaces them.
    for stamps in [[9, 8, 7], [7, 8, 9]] {
        for (counts_changed, count) in [(false, "2"), (true, "4")] {
            let words = words("same 1 changed 2 new 1 twice 1 twice 2");
            let command = [Command::Put { kind, words, only, counts_changed }];
            let [mut held, ..] = Cluster::after([(0, put(kind, "same 1 changed 1"))]).held;
            for (attempt, ms) in stamps.into_iter().enumerate() {
                let writer = Writer { is_retry: attempt > 0, ..Writer::new(dots[attempt], Hlc::at_ms(ms), None) };
                let edited = held.edited_after(&dots[..attempt], &command, writer, 0, &Pager::none());
                let edited = edited.expect("it applies");
                assert_eq!(edited.result, count, "attempt {attempt}");
                held = edited.after;
            }
            assert_eq!(shown(&held), ["new 1 same 1 changed 2 twice 2"]);
        }
    }
}

#[test]
fn pushes_of_both_sides_are_kept() {
    let mut cluster = Cluster::after([(0, Command::Push(End::Back, words("x")))]);
    cluster.run(0, Command::Push(End::Front, words("a")));
    cluster.run(1, Command::Push(End::Front, words("b")));
    let list = cluster.heal();
    assert!(list == ["a b x"] || list == ["b a x"], "{list:?}");
}

#[test]
fn the_later_expiry_holds_and_a_change_after_it_begins_anew() {
    let mut cluster = Cluster::after([(0, put(Kind::Set, "x"))]);
    cluster.run(0, Command::Expire(Some(200)));
    cluster.run(1, Command::Expire(Some(100)));
    cluster.heal();
    let held = &cluster.held[0];
    assert!(held.has_value_at(199) && !held.has_value_at(200));
    cluster.run(2, Command::Expire(None));
    assert_eq!(cluster.held[2].expires_ms(), None);
    cluster.now_ms = 200;
    let writer = cluster.writer(0);
    assert_eq!(cluster.run_as(0, put(Kind::Set, "y"), writer), Err(Inapplicable::Expired), "it has missed the last");
    let chain = Writer { dot: Dot { actor: Actor::Chain(Ballot::ZERO), n: 1 }, ..writer };
    let delta = cluster.run_as(0, put(Kind::Set, "y"), chain).expect("a chain may");
    assert_eq!((shown(&cluster.held[1].clone().merged(&delta)), delta.expires_ms()), (vec!["y".to_owned()], None));
}

#[test]
fn the_expiry_of_a_deleted_collection_spares_the_next_one() {
    let mut cluster = Cluster::after([(0, put(Kind::Set, "old"))]);
    cluster.run(2, Command::Expire(Some(100)));
    cluster.run(0, Command::Delete);
    cluster.run(0, put(Kind::Set, "new"));
    assert_eq!((cluster.heal(), cluster.held[2].expires_ms()), (vec!["new".to_owned()], None));
    cluster.run(0, Command::Expire(Some(50)));
    assert_eq!(cluster.held[0].expires_ms(), Some(50));
}

#[test]
fn a_replica_that_has_missed_an_operation_does_not_pile_up_what_places_know() {
    let mut cluster = Cluster::after([(0, put(Kind::Set, "x"))]);
    cluster.run(0, put(Kind::Set, "missed"));
    for n in 0..1_000 {
        let delta = cluster.run(0, remove(Kind::Set, &n.to_string().repeat(if n % 7 == 0 { 5_000 } else { 1 })));
        cluster.held[1].merge(&delta);
        assert!(cluster.held[1].bytes() < 8_192);
    }
}

#[test]
fn counts_expire_with_the_value_that_they_are_added_to() {
    let mut cluster = Cluster::default();
    cluster.write(0, &Body::until("5".into(), Some(100)));
    cluster.heal();
    cluster.run(1, incr(2));
    assert_eq!(cluster.heal(), ["7"]);
    cluster.now_ms = 100;
    assert!(!cluster.held[0].has_value_at(100));
    let writer = cluster.writer(0);
    assert_eq!(cluster.run_as(0, incr(1), writer), Err(Inapplicable::Expired));
    let chain = Writer { dot: Dot { actor: Actor::Chain(Ballot::ZERO), n: 1 }, ..writer };
    cluster.run_as(0, incr(1), chain).expect("a chain may");
    assert_eq!(cluster.heal(), ["1"]);
}

#[test]
fn a_put_with_a_context_replaces_the_counts_that_it_has_seen_whole() {
    let mut cluster = Cluster::after([(0, incr(5))]);
    let (seen, writer, body) = (cluster.held[1].context().clone(), cluster.writer(1), Body::Value("100".into()));
    cluster.run(0, incr(1));
    assert_eq!(cluster.held[0].replacing(seen.clone(), &body, writer), Err(Inapplicable::Counted));
    cluster.held[1] = cluster.held[1].replacing(seen, &body, writer).expect("it has seen all that is here");
    assert_eq!(cluster.heal(), ["101"]);
}

#[test]
fn the_delta_of_an_add_to_a_large_set_stays_small() {
    let members = (0..COLLECTION_BYTES_MAX / 36).map(|n| Bytes::from(format!("{n:020}")));
    let mut cluster = Cluster::default();
    cluster.write(0, &Collection { kind: Kind::Set, words: members.collect() }.body());
    let full = cluster.held[0].clone();
    assert!(postcard::to_vec(&full).expect("encodes").len() <= full.bytes());
    cluster.run(0, remove(Kind::Set, "00000000000000000007"));
    let delta = cluster.run(0, put(Kind::Set, "more"));
    assert!(postcard::to_vec(&delta).expect("encodes").len() < 90);
}

proptest! {
    /// Also after a digest was computed, and the set has changed since.
    #[test]
    fn digests_are_equal_exactly_if_the_sets_are(
        steps in prop::collection::vec((0..3_usize, 0..9_u8, 0..2_usize, any::<prop::sample::Index>()), 1..40),
    ) {
        let (mut cluster, mut sets) = (Cluster::default(), vec![Siblings::empty()]);
        for (node, what, field, earlier) in steps {
            let field = ["a", "b"][field];
            match what {
                0 => sets.push(cluster.run(node, put(Kind::Hash, &format!("{field} 7")))),
                1 => sets.push(cluster.run(node, remove(Kind::Hash, field))),
                2 => sets.push(cluster.run(node, Command::Add(Counter::Field(field.into()), 3))),
                3 => sets.push(cluster.write(node, &Body::Tombstone)),
                4 => sets.push(cluster.run(node, Command::Expire(Some(u64::MAX - 1)))),
                _ => _ = cluster.held[node].merge(earlier.get(&sets)),
            }
            let (held, mut expired) = (&cluster.held[node], cluster.held[node].clone());
            expired.expire(u64::MAX);
            let encoded = postcard::to_vec(held).expect("encodes");
            let decoded: Siblings = postcard::from_bytes(&encoded).expect("decodes");
            for other in sets.iter().chain([&decoded, &expired]) {
                prop_assert_eq!(other.digest() == held.digest(), other == held);
            }
            sets.push(held.clone());
        }
    }

    /// Deltas arrive in any order, twice, or not at all.
    #[test]
    fn the_order_of_deltas_does_not_matter(
        steps in prop::collection::vec((0..3_usize, 0..7_u8, 0..3_usize, any::<prop::sample::Index>()), 1..40),
    ) {
        let (mut cluster, mut deltas) = (Cluster::default(), vec![Siblings::empty()]);
        for (node, what, field, earlier) in steps {
            let field = ["a", "b", "c"][field];
            let delta = match what {
                0 => cluster.run(node, put(Kind::Hash, &format!("{field} 7 b 9"))),
                1 => cluster.run(node, remove(Kind::Hash, field)),
                2 => cluster.run(node, Command::Add(Counter::Field(field.into()), 3)),
                3 => cluster.write(node, &Body::Tombstone),
                _ => {
                    cluster.held[node].merge(earlier.get(&deltas));
                    continue;
                }
            };
            let bytes = postcard::to_vec(&delta).expect("encodes");
            prop_assert!(bytes.len() <= delta.bytes());
            prop_assert_eq!(postcard::from_bytes(&bytes), Ok(delta.clone()));
            deltas.push(delta);
        }
        for from in [0, deltas.len() / 2] {
            let forward = deltas[from..].iter().fold(Siblings::empty(), Siblings::merged);
            let twice = deltas[from..].iter().rev().chain(&deltas[from..]);
            prop_assert_eq!(&twice.fold(Siblings::empty(), Siblings::merged), &forward);
        }
        cluster.heal();
        prop_assert_eq!(&deltas.iter().fold(Siblings::empty(), Siblings::merged), &cluster.held[0]);
        prop_assert!(cluster.held[0].known().ahead.is_empty());
    }
}

/// All sequences of six steps at two replicas: a put, a new expiry, or the arrival of the other's last delta.
#[test]
fn an_eventual_expiry_never_makes_an_older_string_the_newest() {
    for schedule in 0..6_usize.pow(6) {
        let (mut cluster, mut sent, mut last) = (Cluster::default(), <[Siblings; 2]>::default(), None);
        for step in 0..6 {
            let choice = schedule / 6_usize.pow(step) % 6;
            let node = choice % 2;
            match choice / 2 {
                0 => sent[node] = cluster.write(node, &Body::Value(last.insert(step.to_string()).clone().into())),
                1 => sent[node] = cluster.run(node, Command::Expire(Some(1_000 + u64::from(step)))),
                _ => cluster.held[node] = cluster.held[node].clone().merged(&sent[1 - node]),
            }
        }
        assert_eq!(cluster.heal().pop(), last, "schedule {schedule}");
    }
}
