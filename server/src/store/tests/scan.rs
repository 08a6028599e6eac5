//! Scans: one bucket in one partition, in order, page by page.

use bytes::Bytes;
use quorate_node::service::scan::held::Wanted;
use quorate_protocol::api::range::{Order, Range, RangeEnd};
use quorate_ring::RingEpoch;

use super::*;
use crate::store::{Page, PageLimit, Walk};
use crate::wire::RangeRequest;

fn filled(place: &TestStore) -> Store {
    let store = place.init();
    let keys = [
        (1, 0, "x"),
        (7, 0, "a"),
        (7, 0, "a\0"),
        (7, 0, "b"),
        (7, 0, ""),
        (7, 1, "a"),
        (7, u32::MAX, "z"),
        (8, 0, "a"),
    ];
    for (partition, bucket, name) in keys {
        let key = StorageKey::new(PartitionId(partition), BucketId(bucket), name.as_bytes());
        let (_, commit) = store.update(&key, Durability::Synced, count_up).expect("the store takes writes");
        commit.wait().expect("the disk has space");
    }
    store
}

fn page(store: &Store, bucket: u32, after: Option<Bytes>, limit: PageLimit) -> Page<(Bytes, KeyRecord)> {
    let walk = Walk { after, ..Walk::over((BucketId(bucket), PartitionId(7)), limit) };
    store.walk(&walk, |key, record| Some(((Bytes::copy_from_slice(key), record), 1))).expect("the store is readable")
}

#[test]
fn pages_show_every_key_of_the_bucket_once_and_in_order() {
    let place = TestStore::new();
    let store = filled(&place);
    for count in 1..6 {
        let mut seen: Vec<Bytes> = Vec::new();
        loop {
            let limit = PageLimit { count, bytes: 1 << 20 };
            let page = page(&store, 0, seen.last().cloned(), limit);
            assert!(page.entries.len() <= count);
            seen.extend(page.entries.into_iter().map(|(key, _)| key));
            if !page.more {
                break;
            }
        }
        assert_eq!(seen, ["", "a", "a\0", "b"], "in pages of {count}");
    }
    let last = page(&store, u32::MAX, None, PageLimit { count: 9, bytes: 9 }).entries;
    assert!(matches!(last.as_slice(), [(key, _)] if key == "z"));
}

#[test]
fn a_page_ends_at_its_bytes_but_makes_progress() {
    let place = TestStore::new();
    let store = filled(&place);
    let page = page(&store, 0, None, PageLimit { count: 100, bytes: 1 });
    assert_eq!((page.entries.len(), page.more), (1, true));
    assert_eq!(counted(Some(&page.entries[0].1)), 1);
}

/// Keys of 600 partitions, more than are walked over at a time.
#[test]
fn a_range_has_the_keys_of_many_partitions_in_one_order() {
    let place = TestStore::new();
    let store = place.init();
    let mut all = Vec::new();
    for number in 0..1_200_u16 {
        let key = format!("{}:{number:04}", if number % 3 == 0 { "order" } else { "user" });
        let stored = StorageKey::new(PartitionId(number * 7 % 600), BucketId(0), key.as_bytes());
        let (_, commit) = store
            .update(&stored, Durability::Buffered, |it| super::write_large(it, 0, 1))
            .expect("the store takes writes");
        drop(commit);
        all.push(bytes::Bytes::from(key));
    }
    let last = StorageKey::new(PartitionId(0), BucketId(1), b"another bucket's");
    let (_, commit) = store.update(&last, Durability::Synced, count_up).expect("the store takes writes");
    commit.wait().expect("the disk has space");
    all.sort();
    let partitions: Vec<PartitionId> = (0..600).map(PartitionId).collect();
    let ends =
        [None, Some("user:0500"), Some("a")].map(|it| it.map(bytes::Bytes::from)).into_iter().flat_map(|before| {
            [Order::Ascending, Order::Descending].map(|order| RangeEnd { before: before.clone(), order })
        });
    let pages = [("", 7), ("", 5_000), ("order:", 100), ("user:1", 64), ("nothing", 1)];
    for (end, (prefix, keys_max)) in ends.flat_map(|end| pages.map(|page| (end.clone(), page))) {
        let mut range = Range { prefix: prefix.into(), after: None, end: end.clone() };
        let mut seen = Vec::new();
        loop {
            let (epoch, bucket, partitions) = (RingEpoch(1), BucketId(0), partitions.clone());
            let request =
                RangeRequest { epoch, bucket, partitions, range, wanted: Wanted::Values, keys_max, bytes_max: None };
            let page = store.range(&request.partitions, &request, 0).expect("readable");
            assert!(page.keys.len() <= keys_max as usize && page.refused.is_empty());
            seen.extend(page.keys.into_iter().map(|held| held.key));
            let Some(last) = page.until else { break };
            range = request.range;
            range.resume(last);
        }
        let mut expected = all.clone();
        expected.retain(|key| key.starts_with(prefix.as_bytes()) && end.before.as_ref().is_none_or(|end| key < end));
        expected.sort_by(|a, b| end.order.of(a, b));
        assert_eq!(seen, expected, "{prefix:?} in pages of {keys_max}");
    }
}
