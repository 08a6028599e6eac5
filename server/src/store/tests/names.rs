//! The name index: short pages, through a migration, kills and wipes.

use bytes::Bytes;
use quorate_node::service::scan::held::Wanted;
use quorate_protocol::BucketId;
use quorate_protocol::api::range::{Order, Range, RangeEnd};
use quorate_protocol::replica::key::StorageKey;
use quorate_ring::{PartitionId, RingEpoch};

use super::{TestStore, expected, small, write_large};
use crate::store::records::names::Names;
use crate::store::records::range::by_names;
use crate::store::repair::index::{self, Pass};
use crate::store::{Committer, Durability, Init, Store, commit};
use crate::wire::RangeRequest;

const BUCKET: BucketId = BucketId(0);
const KEYS: u16 = 1_500;
const PARTITIONS: u16 = 32;

fn key(number: u16) -> StorageKey {
    StorageKey::new(PartitionId(number * 7 % PARTITIONS), BUCKET, format!("{number:04}").as_bytes())
}

fn put(store: &Store, number: u16) {
    drop(store.update(&key(number), Durability::Buffered, |it| write_large(it, 0, 500)).expect("there is space"));
}

fn sync(store: &Store) {
    store.after(store.shared.queue.last()).wait().expect("the disk has space");
}

/// Opens a directory, but leaves filling the index to the test.
fn open(place: &TestStore) -> Store {
    let (store, _) = Store::prepare(place.path(), &expected(), Init::Existing, &small()).expect("whole");
    *store.committer.lock() = Some(Committer::Thread(commit::start(store.shared.clone()).expect("a thread")));
    store
}

/// A directory without names, as formats 13 and 14 leave it, with records for several pages of a migration.
fn released() -> TestStore {
    let place = TestStore::new();
    place.init().close().expect("the disk has space");
    let place = place.as_killed();
    let store = open(&place);
    (0..KEYS).for_each(|number| put(&store, number));
    sync(&store);
    let (engine, mut changes) = (store.shared.database.open().expect("open"), rocksdb::WriteBatch::default());
    let table = engine.index().expect("a new directory has it");
    changes.delete_cf(&table, b"N");
    changes.delete_range_cf(&table, b"n", b"o");
    engine.write(changes).expect("the disk has space");
    assert_eq!(names(&store), None);
    place.as_killed()
}

fn names(store: &Store) -> Option<Vec<StorageKey>> {
    sync(store);
    let engine = store.shared.database.open().expect("open");
    Some(Names::of(&store.shared, &engine, BUCKET, &Range::default())?.map(|it| it.expect("readable")).collect())
}

fn request(partitions: impl Iterator<Item = u16>, range: Range, keys_max: u32) -> RangeRequest {
    let (epoch, partitions) = (RingEpoch(1), partitions.map(PartitionId).collect());
    RangeRequest { epoch, bucket: BUCKET, partitions, range, wanted: Wanted::Values, keys_max, bytes_max: None }
}

#[test]
fn released_data_gets_its_names_under_writes_and_kills() {
    let (mut place, mut there) = (released(), Vec::from_iter(0..KEYS));
    for pages in 0.. {
        let store = open(&place);
        if let Some(names) = names(&store) {
            assert_eq!(names, Vec::from_iter(there.into_iter().map(key)));
            return assert!((3..10).contains(&pages), "{pages}");
        }
        for number in [pages, 700 + pages] {
            drop(store.update(&key(number), Durability::Buffered, std::mem::take).expect("there is space"));
            there.retain(|it| *it != number);
        }
        put(&store, KEYS + pages);
        there.push(KEYS + pages);
        assert!(index::fill_page(&store.shared, Pass::Names).expect("readable"));
        let killed = place.as_killed();
        drop(store);
        place = killed;
    }
}

#[test]
fn a_short_page_by_names_equals_the_merge_of_the_partitions() {
    let place = released();
    let store = open(&place);
    let mut requests = Vec::new();
    for order in [Order::Ascending, Order::Descending] {
        for (prefix, after, keys_max) in [("012", None, 1_000), ("0", Some("0777"), 5), ("x", None, 1), ("", None, 9)] {
            let range =
                Range { prefix: prefix.into(), after: after.map(Bytes::from), end: RangeEnd { before: None, order } };
            requests.push(request(0..PARTITIONS, range.clone(), keys_max));
            requests.push(request((0..PARTITIONS).step_by(3), range, keys_max));
        }
    }
    let merged = Vec::from_iter(requests.iter().map(|it| store.range(&it.partitions, it, 0).expect("readable")));
    index::keep_complete(&store.shared);
    for (request, merged) in requests.iter().zip(merged) {
        assert_eq!(by_names(&store.shared, &request.partitions, request, 0), Some(merged), "{request:?}");
    }
    let long = request(0..PARTITIONS, Range::default(), 1_000);
    assert_eq!(by_names(&store.shared, &long.partitions, &long, 0), None, "the merge is faster");
}

#[test]
fn the_names_of_a_wiped_part_are_skipped_and_then_swept() {
    let place = released();
    let store = open(&place);
    index::keep_complete(&store.shared);
    drop(store.wipe(&[key(10).part()]).expect("there is space"));
    put(&store, 42);
    assert_eq!((key(42).part(), names(&store).map(|all| all.len())), (key(10).part(), Some(KEYS.into())));
    let asked = request(0..PARTITIONS, Range { prefix: "001".into(), ..Range::default() }, 1_000);
    assert_eq!(by_names(&store.shared, &asked.partitions, &asked, 0).expect("it is short").keys.len(), 9);

    let killed = place.as_killed();
    let store = open(&killed);
    index::keep_complete(&store.shared);
    let left = (0..KEYS).filter(|number| *number == 42 || key(*number).part() != key(10).part());
    assert_eq!(names(&store), Some(left.map(key).collect()));
    let writes = store.counters().writes;
    index::keep_complete(&store.shared);
    assert_eq!(store.counters().writes, writes, "the mark of the wipe is gone");
}
