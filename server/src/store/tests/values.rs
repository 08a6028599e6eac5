//! Rows of large values: what the log gets, what a batch and a kill leave, readers beside writers, and damage.

use quorate_protocol::ProtocolVersion;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::state::{Authorship, Function};
use quorate_protocol::paxos::{Ballot, Change};
use rocksdb::WriteBatch;

use super::*;
use crate::store::commit::garbage::freed_bytes;
use crate::store::records::values::Reading;

const BYTES: usize = 64 << 10;

fn finalised(place: &TestStore) -> Store {
    let store = place.init();
    store.mark(ProtocolVersion::V22).expect("the directory is writable");
    store
}

fn put(seed: u64) -> Change {
    Change::Write(Body::Value(noise(seed, BYTES).into()))
}

fn accept(record: &mut KeyRecord, change: &Change) {
    let ballot = Ballot { counter: record.paxos.promised.counter + 1, ..Ballot::ZERO };
    let before = record.paxos.accepted.as_ref().map(|it| it.state.clone()).unwrap_or_default();
    let (state, _) = before.apply(change, Authorship { ballot, hlc: Hlc(1), op: None }, &Pager::none());
    (record.paxos.promised, record.paxos.accepted) = (ballot, Some(Arc::new(Accepted { ballot, state })));
}

/// Queues the two writes of a change: the accepted state, and then that it is chosen. Returns the last record.
fn queue(store: &Store, change: &Change) -> (KeyRecord, Commit) {
    let learn = |record: &mut KeyRecord| {
        let chosen = record.paxos.accepted.clone().expect("it was accepted");
        record.paxos.learn(&chosen, &mut record.eventual).expect("one state");
        record.clone()
    };
    if let ((), accepted) = store.update(&key("a"), Durability::Synced, |record| accept(record, change)).expect("open")
        && store.committer.lock().is_some()
    {
        accepted.wait().expect("the disk has space");
    }
    store.update(&key("a"), Durability::Synced, learn).expect("open")
}

fn write(store: &Store, change: &Change) -> KeyRecord {
    let (record, commit) = queue(store, change);
    commit.wait().expect("the disk has space");
    record
}

/// The keys of all rows in the table of pages.
fn rows(store: &Store) -> Vec<Vec<u8>> {
    let engine = store.shared.database.open().expect("open");
    let Some(table) = engine.pages() else { return Vec::new() };
    let (mut walk, mut rows) = (engine.entries_between(&table, &[], None), Vec::new());
    while let Some(row) = walk.key() {
        rows.push(row.to_vec());
        walk.next();
    }
    rows
}

fn stored(store: &Store) -> Vec<u8> {
    let engine = store.shared.database.open().expect("open");
    engine.record(key("a").as_bytes()).expect("readable").expect("it is there").to_vec()
}

fn decoded(store: &Store, stored: &[u8]) -> Result<KeyRecord, StoreError> {
    let engine = store.shared.database.open()?;
    Ok(store.shared.database.decode((&engine, Reading::InWalk), key("a").as_bytes(), stored)?.0)
}

/// How often the log has a value.
fn copies(place: &TestStore, seed: u64) -> usize {
    let (log, value) = (fs::read(place.log()).expect("readable"), noise(seed, BYTES));
    // The log has a header every 32 KiB, which may lie within a sample.
    let count = |sample: &[u8]| log.windows(sample.len()).filter(|window| *window == sample).count();
    count(&value[..16]).max(count(&value[100..116]))
}

#[test]
fn the_log_gets_each_value_once_and_a_kill_leaves_only_the_last() {
    let place = TestStore::new();
    let store = finalised(&place);
    let last = [put(1), put(2), Change::Modify(Function::Expire(Some(u64::MAX)))].map(|it| write(&store, &it));
    assert_eq!([copies(&place, 1), copies(&place, 2)], [1, 1]);
    let killed = place.as_killed();
    let (store, _) = killed.reopen();
    assert_eq!((store.read(&key("a")).expect("readable").as_ref(), rows(&store).len()), (last.last(), 1));
    store.build_merkle_tree(key("a").part(), 0).expect("a scrub reads the rows");
    store.rewrite(key("a").part()).expect("so does a rewrite");
    assert_eq!(decoded(&store, &stored(&store)).ok().as_ref(), last.last());
    let listed = crate::store::records::pages::keys(&store.shared.database, false, None, 9);
    assert_eq!(listed.expect("readable"), [], "a value is no page");
    write(&store, &Change::Write(Body::Tombstone));
    assert!(rows(&store).is_empty());
}

#[test]
fn a_deleted_value_is_garbage_when_its_row_goes_and_not_when_the_delete_is_accepted() {
    let (place, delete) = (TestStore::new(), Change::Write(Body::Tombstone));
    let store = finalised(&place);
    let written = write(&store, &put(1));
    let mut accepted = written.clone();
    accept(&mut accepted, &delete);
    let deleted = write(&store, &delete);
    assert_eq!([[&written, &accepted], [&accepted, &deleted]].map(freed_bytes), [0, BYTES as u64]);
    // An eventual delete leaves the value in the accepted state.
    let hidden = KeyRecord { eventual: deleted.eventual.clone(), ..written.clone() };
    assert_eq!([[&written, &hidden], [&hidden, &deleted]].map(freed_bytes), [0, BYTES as u64]);
}

#[test]
fn a_record_of_the_last_release_gets_rows_with_its_first_write_after_the_upgrade() {
    let place = TestStore::new();
    let store = place.init();
    let old = write(&store, &put(1));
    assert!(rows(&store).is_empty() && stored(&store)[0] == 3, "the last release can read it");
    store.mark(ProtocolVersion::V22).expect("the directory is writable");
    assert_eq!(decoded(&store, &stored(&store)).ok(), Some(old));
    let new = write(&store, &Change::Modify(Function::Expire(Some(u64::MAX))));
    assert_eq!((decoded(&store, &stored(&store)).ok(), rows(&store).len()), (Some(new), 1));
}

#[test]
fn a_batch_with_several_writes_and_a_wipe_leaves_the_rows_of_its_last_record() {
    let place = TestStore::new();
    let store = stalled(&place, &small());
    store.mark(ProtocolVersion::V22).expect("the directory is writable");
    (1..=2).for_each(|seed| drop(queue(&store, &put(seed))));
    drop(store.wipe(&[key("a").part()]).expect("queued"));
    drop(queue(&store, &put(3)));
    let (last, commit) = queue(&store, &put(2));
    store.begin().expect("a thread starts");
    commit.wait().expect("the disk has space");
    assert_eq!((decoded(&store, &stored(&store)).ok(), rows(&store).len()), (Some(last), 1));
}

#[test]
fn a_reader_whose_row_was_replaced_gets_the_later_record() {
    let place = TestStore::new();
    let store = finalised(&place);
    write(&store, &put(1));
    let (earlier, later) = (stored(&store), write(&store, &put(2)));
    assert_eq!(decoded(&store, &earlier).ok(), Some(later));
    store
        .update(&key("a"), Durability::Synced, |it| *it = KeyRecord::default())
        .expect("open")
        .1
        .wait()
        .expect("space");
    assert_eq!((decoded(&store, &earlier).ok(), rows(&store).len()), (Some(KeyRecord::default()), 0));
    assert!(!store.has_damage());
}

#[test]
fn a_missing_row_is_damage() {
    let place = TestStore::new();
    let store = finalised(&place);
    write(&store, &put(1));
    let (engine, mut changes) = (store.shared.database.open().expect("open"), WriteBatch::default());
    changes.delete_cf(&engine.pages().expect("it has a row"), &rows(&store)[0]);
    engine.write(changes).expect("the disk has space");
    assert!(matches!(decoded(&store, &stored(&store)), Err(StoreError::DamagedRecord { .. })) && store.has_damage());
}

/// Existing disks hold these bytes: the format, one cut with its offset and id, and format 3 without the value.
#[test]
fn the_bytes_of_format_4_are_frozen() {
    let place = TestStore::new();
    let record = write(&finalised(&place), &put(1));
    let (bytes, values) = crate::store::records::values::split(&record, 7);
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let rest = "030000010000010001000000010000010101000100000100000101000100000100808004010000000000000001000000";
    assert_eq!(hex, format!("040124bce2ae50e902c111f62d966a8e899d8c{rest}"));
    assert!(values.into_values().eq([noise(1, BYTES)]));
}
