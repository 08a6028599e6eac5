//! Damaged table files: what lies elsewhere is served, and nothing unreadable is taken for absent.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_anti_entropy::Part;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::paxos::volatile::Volatile;
use quorate_protocol::replica::Refusal;

use super::*;
use crate::store::StoredPart;

const RECORDS: usize = 400;

fn name(index: usize) -> String {
    format!("k{index:04}")
}

/// The directory of a stopped store whose table of records has a flipped bit in one of some dozen blocks.
fn damaged() -> TestStore {
    let place = TestStore::new();
    let store = place.init();
    let queue = |index| queue_large(&store, &name(index), 500).expect("the store takes writes").1;
    let commits: Vec<Commit> = (0..RECORDS).map(queue).collect();
    commits.into_iter().for_each(|commit| commit.wait().expect("the disk has space"));
    store.close().expect("the disk has space");
    drop(store);
    let table = place
        .files("sst")
        .into_iter()
        .max_by_key(|table| fs::metadata(table).expect("readable").len())
        .expect("tables were written");
    let mut bytes = fs::read(&table).expect("readable");
    let position = bytes.len() / 3;
    bytes[position] ^= 1;
    fs::write(&table, bytes).expect("writable");
    place
}

/// Which keys the store cannot read.
fn unreadable(store: &Store) -> Vec<usize> {
    let is_damaged = |index: &usize| match store.read(&key(&name(*index))) {
        Ok(record) => {
            assert_eq!(counted(record.as_ref()), 1, "{index} is whole");
            false
        }
        Err(error) => {
            assert!(matches!(error, StoreError::DamagedTable { .. }), "{error}");
            true
        }
    };
    (0..RECORDS).filter(is_damaged).collect()
}

#[test]
fn a_damaged_block_concerns_its_own_keys_only_and_they_are_not_taken_for_absent() {
    let (store, _) = damaged().reopen();
    let unreadable = unreadable(&store);
    assert!((1..RECORDS / 5).contains(&unreadable.len()), "{unreadable:?}");
    for index in 0..RECORDS {
        let written = queue_bump(&store, &name(index));
        if unreadable.contains(&index) {
            assert!(
                matches!(written, Err(StoreError::DamagedTable { .. })),
                "{index}: its dots would be given out again"
            );
        } else {
            assert_eq!(written.expect("the store takes writes").0, 2);
        }
    }
    let files = store.damaged_files();
    assert!(matches!(files.as_slice(), [file] if file.ends_with(".sst")), "{files:?}");
}

/// Such a node once aborted at its next write, started, met the same block and aborted again.
#[test]
fn a_compaction_that_meets_a_damaged_block_costs_nothing_but_compactions() {
    let place = damaged();
    for round in 1..=2 {
        let (store, _) = place.reopen();
        store.compact().expect("what memory holds is flushed");
        assert_eq!(bump(&store, "new"), round, "the store takes writes");
        assert_eq!(store.damaged_files().len(), 1);
        assert!((1..RECORDS / 5).contains(&unreadable(&store).len()));
        store.close().expect("the disk has space");
    }
}

/// Keys of each part below.
const KEYS: usize = 100;

/// Two parts that share a table file, and two with one of their own, before and behind them.
const SHARED: [StoredPart; 2] = [(BucketId(0), PartitionId(7)), (BucketId(5), PartitionId(7))];
const OTHERS: [StoredPart; 2] = [(BucketId(0), PartitionId(3)), (BucketId(0), PartitionId(9))];

fn all() -> Vec<StoredPart> {
    [SHARED, OTHERS].concat()
}

fn key_in((bucket, partition): StoredPart, index: usize) -> StorageKey {
    StorageKey::new(partition, bucket, name(index).as_bytes())
}

/// Writes all keys of some parts once more.
fn fill(store: &Store, parts: &[StoredPart]) {
    let write = |part, index| {
        let write = |record: &mut KeyRecord| write_large(record, index as u64, 500);
        store.update(&key_in(part, index), Durability::Synced, write).expect("the store takes writes").1
    };
    let commits: Vec<Commit> = parts.iter().flat_map(|part| (0..KEYS).map(|index| write(*part, index))).collect();
    commits.into_iter().for_each(|commit| commit.wait().expect("the disk has space"));
}

/// How often each key of a part was written.
fn counts(store: &Store, part: StoredPart) -> Vec<u64> {
    let count = |index| counted(store.read(&key_in(part, index)).expect("readable").as_ref());
    (0..KEYS).map(count).collect()
}

fn sum(store: &Store, (bucket, partition): StoredPart) -> Option<u64> {
    store.with_trees(|trees| trees.sum(Part::whole(bucket, partition), &[]))
}

/// Whether it was written before the start or since, and before its part was counted or after.
#[test]
fn no_key_is_taken_for_absent_by_the_filter() {
    let (place, parts) = (TestStore::new(), all());
    let store = place.init();
    fill(&store, &parts[..2]);
    stop(store);
    let (store, _) = place.reopen();
    for (bucket, partition) in [parts[0], parts[2]] {
        store.build_merkle_tree((bucket, partition), 0).expect("readable");
    }
    for round in 1..=2 {
        fill(&store, &parts[..3]);
        let found: Vec<_> = parts[..3].iter().map(|part| counts(&store, *part)).collect();
        assert_eq!(found, [round + 1, round + 1, round].map(|count| vec![count; KEYS]));
    }
}

/// Stops a store, so that all its records are in table files.
fn stop(store: Store) {
    store.close().expect("the disk has space");
}

/// The directory of a stopped store, and its table file of the shared parts: one of the newest, or in the last level.
fn place_of_two_files(is_deep: bool) -> (TestStore, PathBuf) {
    let place = TestStore::new();
    let store = place.init();
    fill(&store, &SHARED);
    if is_deep {
        store.compact().expect("the disk has space");
    }
    stop(store);
    let length = |table: &PathBuf| fs::metadata(table).expect("readable").len();
    let table = place.files("sst").into_iter().max_by_key(length).expect("tables were written");
    for part in OTHERS {
        let (store, _) = place.reopen();
        fill(&store, &[part]);
        stop(store);
    }
    assert!(table.exists(), "no compaction came in between");
    (place, table)
}

fn flip(file: &Path, position: usize) {
    let mut bytes = fs::read(file).expect("readable");
    bytes[position] ^= 1;
    fs::write(file, bytes).expect("writable");
}

/// Where the index of a table file ends: the properties behind it begin with their own names.
fn index_end(file: &Path) -> usize {
    let bytes = fs::read(file).expect("readable");
    bytes.windows(8).position(|words| words == b"rocksdb.").expect("a table file has properties") - 8
}

/// How many keys of the shared parts cannot be read.
fn unreadable_shared(store: &Store) -> usize {
    let is_unreadable = |part: StoredPart, index| store.read(&key_in(part, index)).is_err();
    SHARED.iter().map(|part| (0..KEYS).filter(|index| is_unreadable(*part, *index)).count()).sum()
}

/// Has a compaction come upon the damage.
fn meet_in_compaction(store: &Store) {
    store.compact().expect("the disk has space");
    bump(store, "the write that finds that the compaction failed");
}

/// The parts that are concerned.
fn concerned(store: &Store) -> Vec<StoredPart> {
    all().into_iter().filter(|(bucket, partition)| store.is_damaged(*bucket, *partition)).collect()
}

fn wipe(store: &Store, parts: &[StoredPart]) {
    store.wipe(parts).expect("the store takes writes").wait().expect("the disk has space");
}

fn remove_damaged(store: &Store) {
    store.remove_damaged(&all()).expect("the store takes writes").wait().expect("the disk has space");
}

/// Checks that the store is as if it had never been damaged, and that each key was written so often.
fn is_whole(store: &Store, shared: u64, others: u64) {
    meet_in_compaction(store);
    assert!(!store.has_damage() && store.damaged_files().is_empty(), "{:?}", store.damaged_files());
    for (part, count) in SHARED.map(|part| (part, shared)).into_iter().chain(OTHERS.map(|part| (part, others))) {
        assert_eq!(counts(store, part), vec![count; KEYS], "{part:?}");
        let followed = sum(store, part);
        store.build_merkle_tree((part.0, part.1), 0).expect("readable");
        assert!(followed.is_none() || followed == sum(store, part), "{part:?}");
        assert_eq!(sum(store, part) == Some(0), count == 0);
    }
}

/// A flipped bit in a block of one part, in the one that both share, or in the index: that of a new file is read at
/// every start, which then fails.
#[test]
fn the_parts_of_a_damaged_file_begin_anew_and_it_goes_unread() {
    for (is_deep, place_in_file) in [(false, 10), (false, 50), (true, 10), (true, 50), (true, 100)] {
        let (place, table) = place_of_two_files(is_deep);
        flip(&table, index_end(&table) * place_in_file / 100 - 20);
        let (store, _) = place.reopen();
        assert_eq!(unreadable_shared(&store) == 2 * KEYS, place_in_file == 100);
        assert_eq!(concerned(&store), SHARED);
        wipe(&store, &SHARED);
        let killed = place.as_killed();
        assert_eq!((unreadable_shared(&store), concerned(&store)), (0, vec![]));
        assert!(store.has_damage() && SHARED.iter().all(|part| sum(&store, *part) == Some(0)));
        fill(&store, &SHARED);
        remove_damaged(&store);
        assert!(!table.exists());
        is_whole(&store, 1, 1);
        stop(store);
        is_whole(&place.reopen().0, 1, 1);

        // The file is still there, and only a compaction comes upon it, or the start if it is the index.
        let (store, _) = killed.reopen();
        if place_in_file == 100 {
            assert_eq!(unreadable_shared(&store), 2 * KEYS);
        } else {
            assert_eq!(unreadable_shared(&store), 0);
            meet_in_compaction(&store);
        }
        assert_eq!(concerned(&store), SHARED);
        wipe(&store, &SHARED);
        remove_damaged(&store);
        is_whole(&store, 0, 1);
    }
}

/// A file that RocksDB cannot open once kept the node from starting.
#[test]
fn the_parts_of_a_file_that_cannot_be_opened_are_refused_until_they_begin_anew() {
    for is_deep in [false, true] {
        let (place, table) = place_of_two_files(is_deep);
        // Its last bytes say what it is.
        let length = fs::metadata(&table).expect("readable").len();
        let file = fs::File::options().write(true).open(&table).expect("writable");
        file.set_len(length - 20).expect("writable");
        for _ in 0..2 {
            let (store, _) = place.reopen();
            assert!(!table.exists());
            assert_eq!((unreadable_shared(&store), concerned(&store)), (2 * KEYS, SHARED.to_vec()));
            assert!(matches!(
                store.update(&key_in(SHARED[0], 0), Durability::Synced, count_up),
                Err(StoreError::LostTable { .. })
            ));
            assert!(OTHERS.iter().all(|part| counts(&store, *part) == vec![1; KEYS]));
            stop(store);
        }
        let (store, _) = place.reopen();
        wipe(&store, &SHARED[..1]);
        assert_eq!(concerned(&store), SHARED[1..]);
        remove_damaged(&store);
        wipe(&store, &SHARED[1..]);
        fill(&store, &SHARED);
        assert_eq!(place.files("lost").len(), 1, "an expert may need it");
        remove_damaged(&store);
        assert!(place.files("lost").is_empty());
        is_whole(&store, 1, 1);
        stop(store);
        is_whole(&place.reopen().0, 1, 1);
    }
}

#[test]
fn a_damaged_file_stays_until_all_its_parts_have_begun_anew() {
    let (place, table) = place_of_two_files(false);
    flip(&table, 20);
    let (store, _) = place.reopen();
    assert!(unreadable_shared(&store) > 0);
    wipe(&store, &SHARED[..1]);
    remove_damaged(&store);
    assert!(table.exists() && concerned(&store) == SHARED[1..]);
    assert_eq!((counts(&store, SHARED[0]), counts(&store, SHARED[1])), (vec![0; KEYS], vec![1; KEYS]));
    wipe(&store, &SHARED[1..]);
    remove_damaged(&store);
    assert!(!table.exists());
    is_whole(&store, 0, 1);
}

#[test]
fn other_keys_are_written_meanwhile_and_then_table_files_are_compacted_again() {
    let (place, table) = place_of_two_files(true);
    flip(&table, 20);
    let (store, _) = place.reopen();
    meet_in_compaction(&store);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let writers = [0, 1].map(|index| {
            let (store, is_over, other) = (&store, &is_over, key_in(OTHERS[index], KEYS));
            scope.spawn(move || {
                let mut count = 0;
                while !is_over.load(Ordering::Relaxed) {
                    match store.update(&other, Durability::Synced, count_up) {
                        Ok((n, commit)) => {
                            count += 1;
                            assert_eq!(n, count, "every write is seen by the next one");
                            commit.wait().expect("the disk has space");
                        }
                        Err(error) => assert!(matches!(error, StoreError::Reopening), "{error}"),
                    }
                }
                assert_eq!(counted(store.read(&other).expect("readable").as_ref()), count);
            })
        });
        wipe(&store, &SHARED);
        remove_damaged(&store);
        is_over.store(true, Ordering::Relaxed);
        writers.into_iter().for_each(|writer| writer.join().expect("no write was lost"));
    });
    for index in 0..32 {
        let write = |record: &mut KeyRecord| write_large(record, index as u64, 1 << 20);
        let (_, commit) = store.update(&key_in(OTHERS[0], 1_000 + index), Durability::Synced, write).expect("open");
        commit.wait().expect("the disk has space");
    }
    let newest = || {
        let files = store.shared.database.open().expect("open").files().expect("open");
        files.iter().filter(|file| file.level == 0 && file.size > 1 << 20).count()
    };
    let deadline = Instant::now() + Duration::from_secs(30);
    while newest() > 3 {
        assert!(Instant::now() < deadline, "table files pile up");
        // waits for: a compaction, which tells nobody
        thread::sleep(Duration::from_millis(10));
    }
    is_whole(&store, 0, 1);
}

#[test]
fn memory_forgets_a_part_that_begins_anew() {
    let place = TestStore::new();
    let (store, part) = (place.init(), SHARED[0]);
    fill(&store, &SHARED);
    let ballot = |counter| Ballot { counter, node: NodeId(1), ..Ballot::ZERO };
    for counter in [5, 7] {
        let act = |record: &mut KeyRecord| record.paxos.prepare(ballot(counter), Ballot::ZERO).expect("higher");
        store.update_lightly(&key_in(part, 0), act).expect("open").1.wait().expect("the disk has space");
        bump(&store, "another, behind the ceiling");
    }
    assert_ne!(store.held(&key_in(part, 0)), Volatile::default());
    let write = |index| store.update(&key_in(part, index), Durability::Buffered, count_up).expect("open").0;
    assert!((1..KEYS).all(|index| write(index) == 2));
    let commit = store.wipe(&[part]).expect("open");
    let rest = Rest { sweeps: 0, sweeps_with_room: 0 };
    (0..Store::STRIPES).for_each(|stripe| store.write_back(stripe, rest, KEYS).expect("open"));
    commit.wait().expect("the disk has space");
    store.after(store.shared.queue.last()).wait().expect("the disk has space");
    assert_eq!(store.held(&key_in(part, 0)), Volatile::default());
    assert_eq!((counts(&store, part), counts(&store, SHARED[1])), (vec![0; KEYS], vec![1; KEYS]));
    assert_eq!(write(1), 1, "the first one");
    drop(store);

    // Somebody looks at a key after the call, before it has had its effect.
    let (store, _) = Store::prepare(place.path(), &expected(), Init::Existing, &small()).expect("whole");
    store.build_merkle_tree((SHARED[1].0, SHARED[1].1), 0).expect("readable");
    let commit = store.wipe(&SHARED[1..]).expect("open");
    let (looked_at, nothing) = (key_in(SHARED[1], 2), KeyRecord::default());
    let latest = || store.with(&looked_at, |records, host| records.latest(host, &looked_at)).map_err(Refusal::from);
    assert_eq!(latest().expect("readable"), nothing);
    let written = key_in(SHARED[1], 3);
    let (n, _commit) = store.update(&written, Durability::Synced, super::count_up).expect("open");
    assert_eq!(n, 1, "a write behind the wipe does not bring the old record back");
    store.begin().expect("a thread");
    commit.wait().expect("the disk has space");
    assert_eq!(latest().expect("readable"), nothing);
}

/// Such a node once did not start any more.
#[test]
fn a_damaged_table_file_of_hints_is_removed_by_the_next_start() {
    const TARGET: NodeId = NodeId(5);
    let place = TestStore::new();
    let store = place.init();
    fill(&store, &OTHERS);
    let put = |store: &Store, seed| {
        let commit = store.put_hint(TARGET, noise(seed, 10_000).into()).expect("the store takes writes");
        commit.wait().expect("the disk has space");
    };
    (0..50).for_each(|seed| put(&store, seed));
    stop(store);
    stop(place.reopen().0);
    let table = place.files("sst").into_iter().max_by_key(|table| fs::metadata(table).expect("readable").len());
    flip(&table.expect("tables were written"), 200_000);
    for kept in 1..=2 {
        let (store, _) = place.reopen();
        put(&store, 100 + kept);
        assert_eq!(store.hint_load(TARGET).count, kept, "all others are lost");
        assert_eq!(store.hints(TARGET, 0, 100).expect("readable").len() as u64, kept);
        assert_eq!(counts(&store, OTHERS[0]), vec![1; KEYS]);
        stop(store);
    }
}

/// A damaged file of hints once kept all further hints from being delivered until a restart.
#[test]
fn a_damaged_table_file_of_hints_goes_while_the_store_runs_and_later_hints_stay() {
    const TARGET: NodeId = NodeId(5);
    let place = TestStore::new();
    let store = place.init();
    let put = |store: &Store, seed| store.put_hint(TARGET, noise(seed, 10_000).into()).expect("the store takes writes");
    let last = (0..50).map(|seed| put(&store, seed)).last().expect("a hint");
    last.wait().expect("the disk has space");
    stop(store);
    let (store, _) = place.reopen();
    let table = place.files("sst").into_iter().max_by_key(|table| fs::metadata(table).expect("readable").len());
    flip(&table.expect("tables were written"), 200_000);
    assert!(store.hints(TARGET, 0, 100).is_err() && store.damaged_files().len() == 1);
    put(&store, 100).wait().expect("the disk has space");
    let gone = store.prepare_next_start().expect("the store takes writes");
    put(&store, 101).wait().expect("the disk has space");
    gone.wait().expect("the disk has space");
    assert_eq!(store.damaged_files(), Vec::<String>::new());
    assert_eq!((store.hint_load(TARGET).count, store.hints(TARGET, 0, 100).expect("readable").len()), (2, 2));
}

/// A scrub once went by what memory held.
#[test]
fn damage_to_a_block_that_memory_holds_is_found_once_it_forgets_that() {
    let (place, table) = place_of_two_files(true);
    let (store, _) = place.reopen();
    assert_eq!(unreadable_shared(&store), 0);
    flip(&table, index_end(&table) / 2);
    // As a scrub reads them.
    let are_readable =
        || SHARED.iter().all(|(bucket, partition)| store.build_merkle_tree((*bucket, *partition), 0).is_ok());
    assert!(are_readable());
    store.forget_blocks();
    assert!(!are_readable());
}

/// The node's metadata is read only at a start, so the running store must find the damage by itself, and write the
/// metadata anew.
#[test]
fn a_damaged_file_of_what_the_node_knows_of_itself_is_replaced_before_the_next_start() {
    let place = TestStore::new();
    let store = place.init();
    bump(&store, "a");
    store.close().expect("the disk has space");
    drop(store);
    let tables = place.files("sst");
    let mut replaced = 0;
    // The end of the file holds what is read when it is opened, its beginning the data.
    for (table, is_at_end) in tables.iter().flat_map(|table| [(table, true), (table, false)]) {
        let place = place.as_killed();
        let (store, _) = place.reopen();
        let table = place.path().join("db").join(table.file_name().expect("a file"));
        let bytes = fs::metadata(&table).expect("readable").len();
        flip(&table, if is_at_end { bytes as usize - 60 } else { 10 });
        let would_start = place.as_killed().open(Init::Existing).is_ok();
        // Perhaps a compaction has come upon the damage before.
        let _failed = store.compact();
        store.prepare_next_start().expect("the store takes writes").wait().expect("the disk has space");
        let damaged = store.damaged_files();
        let closed = store.close();
        drop(store);
        if !would_start {
            assert!(damaged.is_empty() && closed.is_ok(), "{damaged:?} {closed:?}");
            assert_eq!(counted(place.reopen().0.read(&key("a")).expect("readable").as_ref()), 1);
            replaced += 1;
        }
    }
    // The node starts without the file of the records, and without the two of the index.
    assert!(replaced == 2 * (tables.len() - 3) && replaced > 0, "{replaced} of {} tables", tables.len());
}

/// Such bytes pass their block's checksum: they were wrong before they were written.
#[test]
fn bytes_that_are_no_record_are_named_and_go_when_their_part_begins_anew() {
    let place = TestStore::new();
    let (store, part) = (place.init(), SHARED[0]);
    let key = key_in(part, 0);
    let garbage = crate::store::commit::queue::Change::Record {
        history: Default::default(),
        pages: Default::default(),
        key: key.clone(),
        value: Some(vec![9]),
        values: None,
        freed_bytes: 0,
        difference: None,
        entries: Vec::new(),
    };
    let (_, written) = store.shared.queue.push(garbage, super::Durability::Synced).expect("there is room");
    written.wait().expect("there is room");
    assert!(matches!(store.read(&key), Err(StoreError::DamagedRecord { .. })));
    assert!(store.is_damaged(part.0, part.1) && !store.is_damaged(OTHERS[0].0, OTHERS[0].1));
    assert!(matches!(&store.damaged_files()[..], [name] if name.starts_with("record ")));
    store.wipe(&[part]).and_then(super::Commit::wait).expect("there is room");
    store.remove_damaged(&[part]).and_then(super::Commit::wait).expect("there is room");
    assert!(store.damaged_files().is_empty() && store.read(&key).is_ok_and(|record| record.is_none()));
}

/// A node once dropped every part that a file concerned, also its good copy of what a peer could not read either.
#[test]
fn what_can_be_read_of_a_damaged_file_is_kept_and_the_rest_is_not_written_over() {
    let (place, table) = place_of_two_files(false);
    let (store, _) = place.reopen();
    let all = |store: &Store, part| (0..KEYS).map(|number| store.read(&key_in(part, number)).ok()).collect::<Vec<_>>();
    let before = SHARED.map(|part| all(&store, part));
    stop(store);
    flip(&table, 100);
    let (store, _) = place.reopen();
    let (damaged, sound) = (SHARED[0], SHARED[SHARED.len() - 1]);
    assert!(store.rewrite(damaged).is_err() && store.is_damaged(damaged.0, damaged.1));
    assert!(store.is_damaged(sound.0, sound.1), "the file concerns it too");
    SHARED[1..].iter().for_each(|part| store.rewrite(*part).expect("it can be read"));
    store.wipe(&[damaged]).and_then(super::Commit::wait).expect("there is room");
    store.remove_damaged(&SHARED).and_then(super::Commit::wait).expect("there is room");
    assert!(!store.has_damage() && !table.exists());
    assert_eq!(SHARED.map(|part| all(&store, part))[1..], before[1..]);
}
