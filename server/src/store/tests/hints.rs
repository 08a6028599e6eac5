//! Hints: kept in order, found after a crash, counted, removed.

use bytes::Bytes;

use super::*;
use quorate_anti_entropy::HintLoad;

const TARGET: NodeId = NodeId(5);

fn put(store: &Store, target: NodeId, hint: &'static str) {
    let commit = store.put_hint(target, Bytes::from_static(hint.as_bytes())).expect("the store takes writes");
    commit.wait().expect("the disk has space");
}

fn held(store: &Store, target: NodeId) -> Vec<Bytes> {
    store.hints(target, 0, 100).expect("the store is readable").into_iter().map(|(_, hint)| hint).collect()
}

#[test]
fn hints_are_paged_in_the_order_they_came_and_by_target() {
    let place = TestStore::new();
    let store = place.init();
    for hint in ["one", "two", "three"] {
        put(&store, TARGET, hint);
        put(&store, NodeId(u64::MAX), "other");
    }
    let first = store.hints(TARGET, 0, 2).expect("the store is readable");
    assert_eq!(first.iter().map(|(_, hint)| &hint[..]).collect::<Vec<_>>(), [b"one".as_slice(), b"two"]);
    let rest = store.hints(TARGET, first[1].0, 2).expect("the store is readable");
    assert_eq!(rest.iter().map(|(_, hint)| &hint[..]).collect::<Vec<_>>(), [b"three"]);
    assert_eq!(held(&store, NodeId(u64::MAX)).len(), 3);
    assert!(held(&store, NodeId(4)).is_empty());
    assert!(store.hints(TARGET, u64::MAX, 2).expect("the store is readable").is_empty());
}

/// 64 hints of a megabyte each were once held in memory for every peer that came back.
#[test]
fn a_page_of_long_hints_has_few_of_them() {
    const LENGTH: usize = 1 << 20;
    let place = TestStore::new();
    let store = place.init();
    for _ in 0..10 {
        store
            .put_hint(TARGET, vec![7; LENGTH].into())
            .expect("the store takes writes")
            .wait()
            .expect("the disk has space");
    }
    let (mut after, mut pages) = (0, Vec::new());
    while let Some((last, _)) = store.hints(TARGET, after, 64).expect("the store is readable").last() {
        pages.push(last - after);
        after = *last;
    }
    assert_eq!(pages, [4, 4, 2]);
}

#[test]
fn a_hint_is_shown_once_durable_and_counted_at_once() {
    let place = TestStore::new();
    let store = stalled(&place, &small());
    let commit = store.put_hint(TARGET, Bytes::from_static(b"hint")).expect("the store takes writes");
    assert!(held(&store, TARGET).is_empty());
    assert_eq!(store.hint_load(TARGET), HintLoad { count: 1, bytes: 4 });
    store.begin().expect("a thread can be started");
    commit.wait().expect("the disk has space");
    assert_eq!(held(&store, TARGET), ["hint"]);
}

#[test]
fn hints_and_their_counts_survive_a_kill_and_numbers_are_not_reused() {
    let place = TestStore::new();
    let store = place.init();
    put(&store, TARGET, "one");
    put(&store, TARGET, "three");
    let killed = place.as_killed();
    let (after, _) = killed.reopen();
    assert_eq!(held(&after, TARGET), ["one", "three"]);
    assert_eq!(after.hint_load(TARGET), HintLoad { count: 2, bytes: 8 });
    put(&after, TARGET, "four");
    assert_eq!(held(&after, TARGET), ["one", "three", "four"]);
}

#[test]
fn removed_hints_are_gone_and_removing_twice_counts_once() {
    let place = TestStore::new();
    let store = place.init();
    for hint in ["one", "two", "three"] {
        put(&store, TARGET, hint);
    }
    let seqs: Vec<u64> =
        store.hints(TARGET, 0, 2).expect("the store is readable").into_iter().map(|(seq, _)| seq).collect();
    store.remove_hints(TARGET, seqs.iter().copied().chain(seqs.iter().copied())).expect("the store takes writes");
    bump(&store, "the write behind them");
    assert_eq!(held(&store, TARGET), ["three"]);
    assert_eq!(store.hint_load(TARGET), HintLoad { count: 1, bytes: 5 });
    assert_eq!(store.hint_loads().into_iter().collect::<Vec<_>>(), [(TARGET, HintLoad { count: 1, bytes: 5 })]);
    store.close().expect("the disk has space");
    drop(store);
    assert_eq!(held(&place.reopen().0, TARGET), ["three"]);
}
