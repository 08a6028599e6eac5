//! The table of pages: what it lists, what a batch and a kill leave of it, its space, and its damage.

use bytes::Bytes;
use quorate_node::env::{PageWrite, Tables, Write};
use quorate_protocol::pages::{Page, PageId};

use super::*;
use crate::store::records::pages;

/// Leaves with one row each, sorted by id.
fn leaves(count: u64, bytes: usize) -> Vec<Arc<Page>> {
    let leaf = |seed| postcard::to_vec(&([0_u8; 3], noise(seed, bytes))).expect("encodes");
    let mut leaves =
        Vec::from_iter((0..count).map(|it| Arc::new(Page::try_from(Bytes::from(leaf(it))).expect("a page"))));
    leaves.sort_by_key(|page| page.id());
    leaves
}

fn ids(pages: &[Arc<Page>]) -> Vec<PageId> {
    pages.iter().map(|page| page.id()).collect()
}

fn queue(store: &Store, key: &StorageKey, [put, delete]: [&[Arc<Page>]; 2], mark: Option<bool>) -> Commit {
    let written = (&*store.shared).write(Write::Pages(key, PageWrite { put, delete: &ids(delete), mark }));
    store.after(written.expect("the store takes writes"))
}

fn put(store: &Store, key: &StorageKey, pages: &[Arc<Page>]) {
    queue(store, key, [pages, &[]], None).wait().expect("the disk has space");
}

fn listed(store: &Store, key: &StorageKey) -> Vec<PageId> {
    let next = |after| pages::list(&store.shared.database, key, after, 1).expect("readable").pop();
    std::iter::successors(next(None), |last| next(Some(*last))).collect()
}

fn keys(store: &Store, marked: bool) -> Vec<StorageKey> {
    let next =
        |after: Option<&StorageKey>| pages::keys(&store.shared.database, marked, after, 1).expect("readable").pop();
    std::iter::successors(next(None), |last| next(Some(last))).collect()
}

fn in_partition(number: u16) -> StorageKey {
    StorageKey::new(PartitionId(number), BucketId(0), b"a")
}

#[test]
fn each_key_has_its_own_pages_and_mark_after_a_kill_until_its_part_is_wiped() {
    let (place, all) = (TestStore::new(), leaves(4, 100));
    let (store, names) = (place.init(), [key("a"), key("a\0"), in_partition(8), in_partition(9)]);
    bump(&store, "plain");
    assert!(store.shared.database.open().expect("open").pages().is_none(), "the last release can open it");
    for (at, key) in names.iter().enumerate() {
        queue(&store, key, [&all[at..], &[]], Some(true)).wait().expect("space");
        queue(&store, key, [&[], &[]], (at % 2 == 0).then_some(false)).wait().expect("space");
    }
    let killed = place.as_killed();
    let (store, _) = killed.reopen();
    names.iter().enumerate().for_each(|(at, key)| assert_eq!(listed(&store, key), ids(&all[at..])));
    assert_eq!((keys(&store, false), keys(&store, true)), (names.to_vec(), vec![names[1].clone(), names[3].clone()]));
    let read = pages::read_many(&store.shared, &names[1], &ids(&all), 150);
    assert_eq!(read, [1, 2].map(|at| (all[at].id(), all[at].bytes().clone())));
    store.wipe(&[names[0].part()]).expect("queued").wait().expect("space");
    assert_eq!((&keys(&store, false)[..], &keys(&store, true)[..]), (&names[2..], &names[3..]));
}

#[test]
fn a_batch_leaves_the_last_change_of_each_page_of_each_key() {
    let (place, all) = (TestStore::new(), leaves(3, 1_000));
    let store = stalled(&place, &small());
    drop(queue(&store, &key("a"), [&all, &[]], None));
    assert!(store.pending().bytes > 3_000);
    drop(queue(&store, &key("b"), [&all, &[]], None));
    drop(queue(&store, &key("a"), [&[], &all[..2]], None));
    let last = queue(&store, &key("a"), [&all[1..2], &[]], None);
    store.begin().expect("threads start");
    last.wait().expect("space");
    assert_eq!((listed(&store, &key("a")), listed(&store, &key("b"))), (ids(&all[1..]), ids(&all)));
}

#[test]
fn a_write_beyond_all_buffers_is_stored_and_its_space_comes_back_after_a_sweep() {
    let (place, all) = (TestStore::new(), leaves(16, 256 << 10));
    let store = stalled(&place, &StoreOptions { memtable_bytes: 1 << 20, pending_bytes_max: 1 << 20, ..small() });
    store.begin().expect("threads start");
    put(&store, &key("a"), &all);
    store.compact().expect("space");
    let bytes = || store.properties()[0].1;
    assert!(bytes() > 4 << 20);
    queue(&store, &key("a"), [&[], &all[1..]], None).wait().expect("space");
    let deadline = Instant::now() + Duration::from_secs(60);
    while bytes() > 1 << 20 {
        assert!(Instant::now() < deadline, "{} bytes stay", bytes());
        // waits for: the compaction of the deleted pages
        thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(listed(&store, &key("a")), ids(&all[..1]));
}

#[test]
fn a_damaged_file_is_found_by_a_count_and_goes_without_the_pages_of_other_parts() {
    let (place, all, names) = (TestStore::new(), leaves(300, 1_000), [7, 8, 9].map(in_partition));
    let (store, parts) = (place.init(), names.clone().map(|key| key.part()));
    names.iter().for_each(|key| put(&store, key, &all));
    store.close().expect("space");
    drop(store);
    let files = place.files("sst").into_iter().map(|file| (fs::read(&file).expect("readable"), file));
    let (mut bytes, file) = files.max_by_key(|(bytes, _)| bytes.len()).expect("tables were written");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).expect("writable");
    let (store, _) = place.reopen();
    assert_eq!(parts.map(|part| store.build_merkle_tree(part, 0).is_ok()), [true, false, true]);
    assert_eq!(parts.map(|part| store.rewrite(part).is_ok()), [true, false, true]);
    store.wipe(&parts[1..2]).expect("queued").wait().expect("space");
    store.remove_damaged(&parts).expect("queued").wait().expect("space");
    assert!(!store.has_damage() && !file.exists());
    assert_eq!(names.map(|key| listed(&store, &key)), [ids(&all), Vec::new(), ids(&all)]);
}
