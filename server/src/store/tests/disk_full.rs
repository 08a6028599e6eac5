//! A full disk makes the store read-only until there is room; any other failure of a log write ends the process.

use std::time::Duration;

use quorate_protocol::membership::handshake::Unwelcome;

use super::*;

/// A small file system of its own, unmounted when dropped.
struct TinyDisk {
    mount: TempDir,
}

impl TinyDisk {
    /// `None`, with the reason printed, where this process may not mount.
    fn mount() -> Option<Self> {
        let mount = tempfile::tempdir().expect("a temporary directory");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=24m", "tmpfs"]).arg(mount.path()).output();
        match mounted {
            Ok(output) if output.status.success() => Some(Self { mount }),
            Ok(output) => {
                println!("skipped: mounting needs root: {}", String::from_utf8_lossy(&output.stderr));
                None
            }
            Err(error) => {
                println!("skipped: there is no mount command: {error}");
                None
            }
        }
    }
}

impl Drop for TinyDisk {
    fn drop(&mut self) {
        Command::new("umount").arg("-l").arg(self.mount.path()).status().expect("what was mounted can be unmounted");
    }
}

#[test]
fn a_full_disk_refuses_writes_serves_reads_and_keeps_what_was_acknowledged() {
    let Some(disk) = TinyDisk::mount() else { return };
    let directory = disk.mount.path().join("n3");
    let open = |init| super::open_when_released(&directory, init);
    let (store, _) = open(Init::Fresh).expect("there is space");
    let ballast = disk.mount.path().join("ballast");
    // A start without a reserve preallocates 4.4 MiB for the log and 4 MiB for the manifest.
    fs::write(&ballast, vec![0; 10 << 20]).expect("there is space");
    let acknowledged =
        (0..1_000).take_while(|index| put_large(&store, &format!("k{index}"), 100 << 10).is_ok()).count();
    assert!((1..1_000).contains(&acknowledged), "{acknowledged} writes fit");

    let refused = write_until_refused(&store, &disk.mount.path().join("filler"));
    assert!(!store.is_writable());
    assert!(matches!(put_large(&store, &refused, 10), Err(StoreError::DiskFull)), "also a small one");
    assert!(matches!(store.close(), Err(StoreError::DiskFull)), "the stop is not a clean one");
    assert_eq!(durable_count(&store, &refused), 0, "what is not durable is not shown");
    let holds_all = |store: &Store| (0..acknowledged).all(|index| durable_count(store, &format!("k{index}")) == 1);
    assert!(holds_all(&store));
    drop(store);

    fs::remove_file(&ballast).expect("the ballast is there");
    let (store, opened) = open(Init::Existing).expect("there is space again");
    assert!(!opened.clean);
    assert!(holds_all(&store));
    put_large(&store, &refused, 10).expect("there is space again");
}

/// A table file may find the disk full before the log does. RocksDB then stops taking writes, and would let them wait
/// for room.
#[test]
fn a_disk_that_is_full_for_table_files_refuses_writes_instead_of_letting_them_wait() {
    let Some(disk) = TinyDisk::mount() else { return };
    for round in 0..8 {
        let (directory, ballast) = (disk.mount.path().join(format!("n{round}")), disk.mount.path().join("ballast"));
        fs::write(&ballast, vec![0; (12 << 20) + round * (223 << 10)]).expect("there is space");
        let (filled, full) = std::sync::mpsc::channel();
        let at = directory.clone();
        std::thread::spawn(move || {
            let (store, _) = Store::open(&at, &expected(), Init::Fresh, &small()).expect("there is space");
            let acknowledged =
                (0..1_000).take_while(|index| put_large(&store, &format!("k{index}"), 100 << 10).is_ok()).count();
            let closed = store.close();
            drop(store);
            // An error means that the test has failed meanwhile.
            let _ = filled.send((acknowledged, closed));
        });
        let (acknowledged, closed) =
            full.recv_timeout(Duration::from_secs(60)).unwrap_or_else(|_| panic!("round {round}: a write waits"));
        assert!(
            (1..1_000).contains(&acknowledged) && matches!(closed, Ok(()) | Err(StoreError::DiskFull)),
            "round {round}: {acknowledged}, {closed:?}"
        );
        fs::remove_file(&ballast).expect("the ballast is there");
        let (store, _) = Store::open(&directory, &expected(), Init::Existing, &small()).expect("there is space again");
        assert!((0..acknowledged).all(|index| durable_count(&store, &format!("k{index}")) == 1), "round {round}");
        drop(store);
        fs::remove_dir_all(&directory).expect("removed");
    }
}

/// Writes to a file until the disk is full.
fn fill_up(file: &Path) {
    let mut file = fs::File::create(file).expect("there is an inode left");
    let mut bytes = 1 << 20;
    while bytes > 0 {
        match io::Write::write(&mut file, &vec![1; bytes]) {
            Ok(written) if written > 0 => {}
            _ => bytes /= 2,
        }
    }
}

/// Writes until the store finds the disk full, however much room it makes for itself meanwhile. Returns the key of the
/// refused write.
fn write_until_refused(store: &Store, filler: &Path) -> String {
    for index in 0.. {
        fill_up(&filler.with_extension(index.to_string()));
        let name = format!("large{index}");
        if put_large(store, &name, 1 << 20).is_err() {
            return name;
        }
    }
    unreachable!("the disk is small")
}

/// Meets a run of a peer that knows nothing of any other run.
fn meet(store: &Store, run: u64) -> Result<Commit, PeerError> {
    let (peer, now) = (NodeId(7), Sighting { run: IncarnationId(run), position: Position(1) });
    store.remember_peer(
        peer,
        now,
        Asked { run: store.shared.storage.peers.incarnation(peer), since: Since::Unknown },
        Options::default(),
    )
}

#[test]
fn the_start_of_a_peer_is_queued_beyond_the_limits() {
    let place = TestStore::new();
    let store = stalled(&place, &StoreOptions { pending_writes_max: 1, pending_bytes_max: 1, ..small() });
    let _first = queue_bump(&store, "a").expect("one write always fits");
    let remembered = meet(&store, 1).expect("the peer may connect");
    store.begin().expect("a thread can be started");
    remembered.wait().expect("the disk has space");
}

/// A store was once useless after its disk had been full, until the node was restarted.
#[test]
fn a_disk_that_has_room_again_is_used_again_and_no_dot_was_forgotten() {
    let Some(disk) = TinyDisk::mount() else { return };
    let directory = disk.mount.path().join("n3");
    let (store, _) = Store::open(&directory, &expected(), Init::Fresh, &small()).expect("there is space");
    (0..20).for_each(|index| assert_eq!(bump(&store, &format!("k{index}")), 1));
    let filler = disk.mount.path().join("filler");
    let refused = write_until_refused(&store, &filler);
    let waiting = store.pending().writes;
    assert!(!store.is_writable() && waiting > 0 && matches!(queue_bump(&store, "k0"), Err(StoreError::DiskFull)));
    assert_eq!(durable_count(&store, &refused), 0, "what is not durable is not shown");
    assert!((0..20).all(|index| durable_count(&store, &format!("k{index}")) == 1), "reads go on");
    let remembered = meet(&store, 1).expect("a peer is remembered as soon as there is room");
    assert!(matches!(remembered.wait(), Err(StoreError::DiskFull)));

    for entry in fs::read_dir(disk.mount.path()).expect("readable").map(|entry| entry.expect("readable").path()) {
        if entry.file_stem() == filler.file_stem() {
            fs::remove_file(entry).expect("removed");
        }
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    // waits for: the store to see that there is room
    while !store.is_writable() {
        assert!(Instant::now() < deadline, "the store does not come back");
        thread::yield_now();
    }
    assert_eq!(bump(&store, &refused), 2, "the dot of the write that was refused is not given out again");
    assert!((0..20).all(|index| bump(&store, &format!("k{index}")) == 2));
    store.close().expect("there is room");
    drop(store);
    let (store, opened) = Store::open(&directory, &expected(), Init::Existing, &small()).expect("there is room");
    assert!(
        opened.clean
            && durable_count(&store, &refused) == 2
            && (0..20).all(|index| durable_count(&store, &format!("k{index}")) == 2)
    );
    assert!(matches!(meet(&store, 2), Err(PeerError::Unwelcome(Unwelcome::Copied))), "the peer was remembered");
}

/// RocksDB once went on by itself as soon as there was a little room, while the store still waited for more. It left
/// logs that no start accepts, and the node was lost.
#[test]
fn a_disk_with_too_little_room_for_the_store_is_not_used_by_its_engine_either() {
    let Some(disk) = TinyDisk::mount() else { return };
    let directory = disk.mount.path().join("n3");
    let options = StoreOptions { memtable_bytes: 1 << 20, ..small() };
    let (store, _) = Store::open(&directory, &expected(), Init::Fresh, &options).expect("there is space");
    (0..7).for_each(|index| put_large(&store, &format!("k{index}"), 100 << 10).expect("there is space"));
    let filler = disk.mount.path().join("filler");
    write_until_refused(&store, &filler);
    let fillers = fs::read_dir(disk.mount.path()).expect("readable").map(|entry| entry.expect("readable").path());
    let fillers: Vec<PathBuf> = fillers.filter(|path| path.file_stem() == filler.file_stem()).collect();
    let bytes = |path: &Path| fs::metadata(path).expect("it is there").len();
    let logs = fs::read_dir(directory.join("db")).expect("readable").map(|entry| entry.expect("readable").path());
    let logged: u64 =
        logs.filter(|path| path.extension().is_some_and(|extension| extension == "log")).map(|path| bytes(&path)).sum();
    assert!(logged >= 1 << 19, "{logged}");
    let (largest, last) =
        (fillers.iter().max_by_key(|path| bytes(path)).expect("one is there"), disk.mount.path().join("last"));
    fill_up(&last);
    let file = fs::File::options().write(true).open(largest).expect("writable");
    file.set_len(bytes(largest) - logged - (1 << 19)).expect("it gets shorter");
    drop(file);
    // waits for: the engine, which would look every five seconds whether there is room
    thread::sleep(Duration::from_secs(6));
    assert!(!store.is_writable(), "the store needs as much as its log takes");
    fillers.iter().chain([&last]).for_each(|path| fs::remove_file(path).expect("removed"));
    let deadline = Instant::now() + Duration::from_secs(60);
    // waits for: the store to see that there is room
    while !store.is_writable() {
        assert!(Instant::now() < deadline, "the store does not come back");
        thread::yield_now();
    }
    drop(store);
    let (store, _) = Store::open(&directory, &expected(), Init::Existing, &options).expect("its logs are whole");
    assert!((0..7).all(|index| durable_count(&store, &format!("k{index}")) == 1));
}

#[test]
fn everything_queued_behind_a_full_disk_is_refused_together_and_kept() {
    let Some(disk) = TinyDisk::mount() else { return };
    let options = StoreOptions { batch_writes_max: 1, ..small() };
    let store =
        Store::prepare(&disk.mount.path().join("n3"), &expected(), Init::Fresh, &options).expect("there is space").0;
    let (_, too_large) = queue_large(&store, "a", 30 << 20).expect("it is queued");
    let (seen, behind) = queue_bump(&store, "a").expect("it is queued");
    let (_, other) = queue_bump(&store, "b").expect("it is queued");
    let hint = store.put_hint(NodeId(5), bytes::Bytes::from_static(b"hint")).expect("it is queued");
    assert_eq!(seen, 2);
    store.begin().expect("a thread can be started");
    for commit in [too_large, behind, other, hint] {
        assert!(matches!(commit.wait(), Err(StoreError::DiskFull)));
    }
    assert_eq!((durable_count(&store, "a"), durable_count(&store, "b")), (0, 0));
    assert_eq!((store.hint_load(NodeId(5)).count, store.pending().writes), (1, 4));
}

#[test]
fn a_failed_log_write_aborts_the_process() {
    // Files that cannot grow beyond 2 MiB make the log write fail with something else than a full disk.
    let limit = "trap '' XFSZ; ulimit -f 4096;";
    let output = in_a_process(limit, "disk_full::writes_until_its_log_fails").output().expect("a shell is there");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("a write was acknowledged"), "{printed}");
    assert!(!printed.contains("a write was refused"), "{printed}");
    assert_eq!(
        std::os::unix::process::ExitStatusExt::signal(&output.status),
        Some(6),
        "aborted: {:?} {printed}",
        output.status
    );
}

#[test]
#[ignore = "ends its process; run by a_failed_log_write_aborts_the_process"]
fn writes_until_its_log_fails() {
    let place = TestStore::new();
    let store = place.init();
    for index in 0..100 {
        match put_large(&store, &format!("k{index}"), 100 << 10) {
            Ok(()) => println!("a write was acknowledged"),
            Err(error) => println!("a write was refused: {error}"),
        }
    }
}
