//! Checks of table files: of many, of damage that RocksDB gives no name, and errors in the background.

use nix::sys::statfs::{EXT4_SUPER_MAGIC, statfs};

use super::*;
use crate::store::engine;
use crate::store::engine::tables;

fn key_in(partition: u16) -> StorageKey {
    StorageKey::new(PartitionId(partition), BucketId(0), b"key")
}

fn few_descriptors() -> StoreOptions {
    StoreOptions { open_files_max: 32, ..small() }
}

fn write(store: &Store, key: &StorageKey) {
    store.update(key, Durability::Synced, count_up).expect("writable").1.wait().expect("the disk has space");
}

/// A stopped store with a table file for each of so many partitions, and these files.
fn with_files(count: u16) -> (TestStore, Vec<PathBuf>) {
    let place = TestStore::new();
    let (store, _) = Store::open(place.path(), &expected(), Init::Fresh, &few_descriptors()).expect("empty");
    for partition in 0..count {
        write(&store, &key_in(partition));
        store.shared.database.open().expect("open").drop_garbage().expect("the disk has space");
    }
    store.close().expect("the disk has space");
    let mut files = store.shared.database.open().expect("open").files().expect("open");
    files.retain(engine::is_of_records);
    assert_eq!(files.len(), usize::from(count));
    let paths = files.iter().map(|file| place.path().join("db").join(engine::file_name(file))).collect();
    (place, paths)
}

/// RocksDB then says "properties unsorted", and no more.
fn unsort_properties(file: &Path) {
    let mut bytes = fs::read(file).expect("readable");
    let at = bytes.windows(18).position(|words| words == b"data.block.restart").expect("a property");
    bytes[at] ^= 0x10;
    fs::write(file, bytes).expect("writable");
}

fn is_noted(store: &Store, file: &Path) -> bool {
    matches!(&store.damaged_files()[..], [name] if file.ends_with(name))
}

fn errors(store: &Store) -> u64 {
    store.properties().into_iter().find(|(name, _)| *name == "background_errors").map_or(0, |(_, count)| count)
}

#[track_caller]
fn until(holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "it does not happen");
        // waits for: the store's upkeep
        thread::sleep(Duration::from_millis(10));
    }
}

/// A scrub once opened all files at a time.
#[test]
fn a_scrub_checks_more_files_than_there_are_descriptors() {
    let output = in_a_process("ulimit -n 120;", "tables::scrubs_many_files").output().expect("a shell is there");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[test]
#[ignore = "needs a limit; run by a_scrub_checks_more_files_than_there_are_descriptors"]
fn scrubs_many_files() {
    let (place, files) = with_files(130);
    let (store, _) = Store::open(place.path(), &expected(), Init::Existing, &few_descriptors()).expect("whole");
    unsort_properties(&files[129]);
    store.prepare_next_start().and_then(Commit::wait).expect("all are checked");
    assert!(is_noted(&store, &files[129]));
}

#[test]
fn a_check_that_cannot_be_made_is_no_success() {
    let place = TestStore::new();
    let store = place.init();
    fs::write(place.path().join("db.copy"), "in the way").expect("writable");
    assert!(matches!(store.prepare_next_start(), Err(StoreError::Unchecked)));
    assert_eq!(errors(&store), 1);
}

/// Neither error names a file, and such a store once did not start.
#[test]
fn a_start_takes_out_a_file_with_damaged_properties_and_one_with_the_content_of_another() {
    let (place, files) = with_files(4);
    unsort_properties(&files[0]);
    fs::copy(&files[3], &files[2]).expect("copied");
    let (store, _) = place.reopen();
    assert_eq!([0, 1, 2, 3].map(|partition| store.read(&key_in(partition)).is_ok()), [false, true, false, true]);
    assert_eq!(store.damaged_files().len(), 2);
}

#[test]
fn no_flipped_bit_makes_the_search_fail_or_blame_another_file() {
    let (place, files) = with_files(2);
    let whole = fs::read(&files[0]).expect("readable");
    for at in (0..whole.len()).filter(|at| at % 23 == 0 || at + 60 > whole.len()) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        fs::write(&files[0], bytes).expect("writable");
        let found = tables::unopenable(&place.path().join("db"), &small());
        assert!(found.as_ref().is_ok_and(|it| it.iter().all(|(name, _)| files[0].ends_with(name))), "{at}: {found:?}");
    }
}

/// A start opens only some files. A compaction that met the damage once ended the process.
#[test]
fn damage_without_a_name_is_found_by_a_read_or_a_compaction_and_heals() {
    for is_read in [true, false] {
        let (place, files) = with_files(40);
        let (store, _) = place.reopen();
        let descriptors = fs::read_dir("/proc/self/fd").expect("Linux tells").flatten();
        let open: Vec<_> = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
        let (partition, file) =
            (0..).zip(&files).filter(|(_, file)| !open.contains(file)).last().expect("a closed one");
        unsort_properties(file);
        if is_read {
            assert!(matches!(store.read(&key_in(partition)), Err(StoreError::DamagedTable { .. })));
        } else {
            store.compact().expect("the disk has space");
            write(&store, &key_in(99));
            until(|| errors(&store) > 0);
        }
        until(|| is_noted(&store, file));
        let parts = [(BucketId(0), PartitionId(partition))];
        store.wipe(&parts).and_then(Commit::wait).expect("the disk has space");
        store.remove_damaged(&parts).and_then(Commit::wait).expect("the disk has space");
        assert!(!file.exists() && !store.has_damage() && store.compacts());
    }
}

/// Compactions once stayed off until a restart, and the count of errors began anew.
#[test]
fn compactions_begin_again_after_an_error_that_is_no_damage_and_it_stays_counted() {
    let (place, _) = with_files(2);
    let (store, _) = place.reopen();
    store.compact().expect("the disk has space");
    // The next table files cannot be made.
    let names = (0..200).map(|number| place.path().join(format!("db/{number:06}.sst")));
    let obstacles: Vec<_> = names.filter(|name| fs::create_dir(name).is_ok()).collect();
    store.compact().expect("there is nothing to flush");
    obstacles.iter().for_each(|name| drop(fs::remove_dir(name)));
    write(&store, &key_in(0));
    until(|| store.compacts() && errors(&store) > 0);
    assert!(store.damaged_files().is_empty());
}

/// A scrub once read the system's page cache.
#[test]
fn a_scrub_reads_from_the_disk() {
    let read_bytes = || {
        let counts = fs::read_to_string("/proc/thread-self/io").ok()?;
        counts.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok())
    };
    let place = TestStore::new();
    let store = place.init();
    put_large(&store, "large", 1 << 20).and_then(|()| store.compact()).expect("the disk has space");
    let count = || store.build_merkle_tree((BucketId(0), PartitionId(7)), 0).expect("readable");
    count();
    let is_disk = statfs(place.path()).is_ok_and(|disk| disk.filesystem_type() == EXT4_SUPER_MAGIC);
    let Some(before) = read_bytes().filter(|_| is_disk) else { return println!("skipped: reads are not counted here") };
    store.forget_blocks();
    count();
    assert!(read_bytes() >= Some(before + (1 << 19)));
}
