//! Stored Merkle trees and the repair index: through a migration, kills, wipes and damage.

use std::fs;

use quorate_anti_entropy::index::{due_by, of_part};
use quorate_anti_entropy::merkle::{MerkleTrees, Tree};
use quorate_node::env::Tables;
use quorate_protocol::replica::key::StorageKey;
use quorate_ring::PartitionId;
use rocksdb::WriteBatch;

use super::{TestStore, expected, key, put_large, queue_large, small, stalled, write_large};
use crate::store::repair::index::{self, Pass};
use crate::store::{Committer, Durability, Init, Store, StoreOptions, commit, engine};

const KEYS: usize = 1_500;

fn sync(store: &Store) {
    store.after(store.shared.queue.last()).wait().expect("the disk has space");
}

/// A directory without an index, as format 12 leaves it, with records for several pages of a migration.
fn old() -> TestStore {
    let place = TestStore::new();
    let store = place.init();
    (0..KEYS).for_each(|n| drop(queue_large(&store, &n.to_string(), 500).expect("the store takes writes")));
    store.build_merkle_tree(key("").part(), 0).expect("readable");
    store.close().expect("the disk has space");
    let place = place.as_killed();
    index::mark_incomplete(&place.path().join("db")).expect("writable");
    place
}

/// Opens it, but leaves filling the index to the test.
fn open(place: &TestStore) -> Store {
    let (store, _) = Store::prepare(place.path(), &expected(), Init::Existing, &small()).expect("whole");
    *store.committer.lock() = Some(Committer::Thread(commit::start(store.shared.clone()).expect("a thread")));
    store
}

fn entries(store: &Store) -> Option<usize> {
    sync(store);
    index::read(&store.shared.database, key("").part(), of_part(key("").part()).into(), usize::MAX).map(|all| all.len())
}

/// Counts the records, which empties a wrong index. Returns the tree from before and after.
fn scrub(store: &Store) -> [Tree; 2] {
    let tree = || store.with_trees(|trees| trees.copy(key("").part()));
    let before = tree();
    store.build_merkle_tree(key("").part(), 0).expect("readable");
    [before, tree()]
}

fn remove(store: &Store, name: &str) {
    drop(store.update(&key(name), Durability::Buffered, std::mem::take).expect("the store takes writes"));
}

#[test]
fn a_migration_under_writes_survives_a_kill_after_every_page() {
    let (mut place, mut pages) = (old(), 0);
    loop {
        let store = open(&place);
        if let Some(count) = entries(&store) {
            scrub(&store);
            assert_eq!((count, entries(&store)), (KEYS, Some(KEYS)));
            return assert!((3..10).contains(&pages), "{pages}");
        }
        for end in [10, 990] {
            remove(&store, &(end + pages).to_string());
            drop(queue_large(&store, &format!("{end}-{pages}"), 10).expect("the store takes writes"));
        }
        assert!(index::fill_page(&store.shared, Pass::Repair).expect("readable"));
        let killed = place.as_killed();
        drop(store);
        (place, pages) = (killed, pages + 1);
    }
}

#[test]
fn trees_and_the_index_follow_writes_and_wipes_through_a_kill() {
    let (place, part) = (old(), key("").part());
    let store = open(&place);
    index::keep_complete(&store.shared);
    scrub(&store);
    for (wipes, left) in [(false, KEYS), (true, 1)] {
        remove(&store, "1");
        drop(wipes.then(|| store.wipe(&[part]).expect("the store takes writes")));
        put_large(&store, "new", 10).expect("the disk has space");
        let killed = place.as_killed();
        let again = open(&killed);
        assert_eq!(again.with_trees(MerkleTrees::clone), store.with_trees(MerkleTrees::clone));
        let [loaded, counted] = scrub(&again);
        assert_eq!((loaded, entries(&again)), (counted, Some(left)));
        assert_eq!(index::read(&again.shared.database, part, vec![due_by(part, u64::MAX)], 1), Some(Vec::new()));
    }
}

#[test]
fn a_wrong_or_damaged_index_is_built_again_from_the_records() {
    let damages: [fn(&mut Vec<u8>); 2] = [|bytes| bytes[1_000] ^= 1, Vec::clear];
    for damage in damages {
        let place = old();
        let store = open(&place);
        index::keep_complete(&store.shared);
        let (engine, mut wrong) = (store.shared.database.open().expect("open"), WriteBatch::default());
        wrong.put_cf(&engine.index().expect("there"), due_by(key("").part(), 0).start, []);
        engine.write(wrong).expect("the disk has space");
        let [_, tree] = scrub(&store);
        assert_eq!(entries(&store), None);
        index::keep_complete(&store.shared);
        store.close().expect("the disk has space");
        engine.quiesce();
        let files = engine.files().expect("listed").into_iter().filter(engine::is_of_index);
        let (file, copy) = (files.max_by_key(|file| file.name.clone()).expect("flushed"), place.as_killed());
        let path = copy.path().join("db").join(engine::file_name(&file));
        let mut bytes = fs::read(&path).expect("readable");
        damage(&mut bytes);
        fs::write(path, bytes).expect("writable");

        let store = open(&copy);
        assert_eq!(entries(&store), None);
        index::keep_complete(&store.shared);
        assert_eq!((&scrub(&store)[1], entries(&store), store.damaged_files()), (&tree, Some(KEYS), Vec::new()));
    }
}

#[test]
fn a_record_that_is_not_cached_never_counts_as_absent() {
    let place = old();
    let store = open(&place);
    for key in (0..KEYS).step_by(97).map(|n| key(&n.to_string())) {
        let mut disk = &*store.shared;
        store.forget_blocks();
        assert!(disk.read_cached(&key).is_err());
        let read = disk.read_record(&key).expect("readable");
        assert!(read.is_some() && disk.read_cached(&key).ok() == Some(read));
    }
}

#[test]
fn a_batch_that_several_threads_write_counts_once_even_if_it_is_repeated() {
    let place = TestStore::new();
    let options = StoreOptions { cores: 8, ..small() };
    let store = stalled(&place, &options);
    let (shared, name) =
        (&store.shared, |n: u16| StorageKey::new(PartitionId(n % 8), key("").bucket(), &n.to_be_bytes()));
    let engine = shared.database.open().expect("open");
    let take = || shared.queue.take_queued().expect("there are writes");
    drop(store.wipe(&Vec::from_iter((0..8).map(|n| name(n).part()))).expect("the store takes writes"));
    assert!(commit::commit(shared, take()));

    for (round, is_repeated) in [(1, false), (2, true)] {
        for n in (0..500).chain(0..500) {
            drop(store.update(&name(n), Durability::Buffered, |record| write_large(record, 1, 9)).expect("taken"));
        }
        if is_repeated {
            let (batch, before) = (take(), engine.position().0);
            commit::write(shared, &batch).expect("the disk has space");
            assert_eq!(engine.position().0 - before, 2 * 1_000 + 4, "each share has a row of the journal");
            shared.queue.hold_back(batch);
            shared.queue.resume();
        }
        assert!(commit::commit(shared, take()));
        let stored = index::replay_journal(&shared.database).trees;
        for key in (0..500).map(name) {
            let (record, _) = (&**shared).read_record(&key).expect("readable").expect("written");
            assert_eq!(record.own.map(|own| own.n), Some(2 * round));
            assert_eq!(stored.copy(key.part()), store.with_trees(|trees| trees.copy(key.part())));
        }
    }
}
