//! The conversion, on directories that the release of format 1 wrote: see `tests/releases/README.md`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_config::{SourceFile, Sources};
use quorate_protocol::membership::layout::Group;
use quorate_protocol::{BucketId, KeyRecord};
use quorate_ring::{Headroom, NodeId, PlacementTable, RingSpec};
use rocksdb::WriteBatch;
use tempfile::TempDir;

use super::*;
use crate::membership::layout::founding;
use crate::store::engine::Engine;
use crate::store::membership::metadata::NodeRecord;
use crate::store::records::encoding;
use crate::store::{Opened, Store};

/// The directories of a cluster of format 1. The tests take n1, which was killed and holds hints.
struct Old {
    home: TempDir,
    is_mounted: bool,
}

/// All that a directory holds, in the types of today.
#[derive(Debug, PartialEq)]
struct Held {
    records: BTreeMap<Vec<u8>, KeyRecord>,
    hints: BTreeMap<Vec<u8>, quorate_anti_entropy::Hint>,
    node: quorate_node::replica::metadata::NodeRecord,
}

impl Old {
    fn new() -> Self {
        Self { home: tempfile::tempdir().expect("a temporary directory"), is_mounted: false }.unpacked()
    }

    /// On a file system of 16 MiB. `None`, with the reason printed, where this process may not mount.
    fn on_a_small_disk() -> Option<Self> {
        let home = tempfile::tempdir().expect("a temporary directory");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=16m", "tmpfs"]).arg(home.path()).output();
        if !mounted.as_ref().is_ok_and(|output| output.status.success()) {
            println!("skipped: mounting needs root: {mounted:?}");
            return None;
        }
        Some(Self { home, is_mounted: true }.unpacked())
    }

    fn unpacked(self) -> Self {
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases/24db7df/cluster.tar.gz");
        let tar = Command::new("tar").args(["xzf", archive]).current_dir(self.home.path()).status();
        assert!(tar.expect("tar runs").success());
        self
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join("n1").join(name)
    }

    fn config(&self, settings: &[&str]) -> Config {
        let path = self.home.path().join("n1.toml");
        let text = fs::read_to_string(&path).expect("readable");
        let data_dir = format!("node.data_dir={:?}", self.home.path().join("n1"));
        let set = settings.iter().map(ToString::to_string).chain([data_dir]).collect();
        Config::from_sources(Sources { file: Some(SourceFile { path, text }), set, ..Sources::default() })
            .expect("a configuration of format 1 is one of today")
    }

    fn convert(&self, settings: &[&str]) -> Result<(), OpenError> {
        unlocked(|| convert(&self.config(settings), Init::Existing, &small()))
    }

    fn open(&self) -> Result<(Store, Opened), OpenError> {
        let expected = Expected { cluster: "fixture".to_owned(), node: NodeId(1) };
        unlocked(|| Store::open(&self.path(""), &expected, Init::Existing, &small()))
    }

    /// Writes into the old database.
    fn change(&self, change: impl FnOnce(&Engine, &mut WriteBatch)) {
        let (engine, mut batch) = (Engine::open(&self.path("db"), &small()).expect("it opens"), WriteBatch::default());
        change(&engine, &mut batch);
        engine.write(batch).and_then(|()| engine.flush()).expect("there is room");
    }

    fn held<D: Fn(&[u8]) -> Option<quorate_anti_entropy::Hint>>(
        &self,
        record: impl Fn(&[u8]) -> Option<KeyRecord>,
        hint: D,
    ) -> Held {
        let engine = Engine::open_to_read(&self.path("db"), &small()).expect("it opens");
        Held {
            records: entries(engine.records_between(&[], None), record),
            hints: entries(engine.entries_between(&engine.hints(), &[], None), hint),
            node: NodeRecord::load(&engine).expect("readable").expect("a node record").own,
        }
    }

    fn held_before(&self) -> Held {
        self.held(legacy::record, legacy::hint)
    }

    fn held_after(&self) -> Held {
        self.held(|bytes| encoding::decode(bytes).ok(), |bytes| postcard::from_bytes(bytes).ok())
    }

    /// The bytes of all files but the lock.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = files_below(&self.path(""));
        files.remove(Path::new("lock"));
        files
    }

    /// The conversion is refused, says so, and leaves the directory as it was.
    #[track_caller]
    fn refuses(&self, settings: &[&str], words: &str) {
        let before = self.files();
        let text = self.convert(settings).expect_err("it is refused").to_string();
        assert!(text.contains(words) && text.contains("n1"), "{text}");
        assert!(self.files() == before, "files have changed: {:?}", self.files().keys());
    }

    /// The conversion is done, the node starts, and the old files are kept as they were.
    #[track_caller]
    fn assert_converted(&self, held: &Held, files: &BTreeMap<PathBuf, Vec<u8>>) {
        assert!(self.held_after() == *held, "the database holds something else");
        for (name, bytes) in files {
            let kept = name.strip_prefix("db").map_or(IDENTITY_KEPT.into(), |name| Path::new(DATABASE_KEPT).join(name));
            assert!(fs::read(self.path("").join(kept)).is_ok_and(|kept| kept == *bytes), "{}", name.display());
        }
        assert!(!self.path(DATABASE_NEXT).exists());
        assert_eq!(self.open().expect("it opens").1.boot.0, held.node.boot.0 + 1);
    }
}

impl Drop for Old {
    fn drop(&mut self) {
        if self.is_mounted {
            Command::new("umount").arg("-l").arg(self.home.path()).status().expect("it can be unmounted");
        }
    }
}

/// A child process that another test starts holds our released lock until it executes.
fn unlocked<T>(attempt: impl Fn() -> Result<T, OpenError>) -> Result<T, OpenError> {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match attempt() {
            Err(OpenError::Locked { .. }) if Instant::now() < deadline => std::thread::yield_now(),
            result => return result,
        }
    }
}

fn small() -> StoreOptions {
    StoreOptions { block_cache_bytes: 1 << 20, memtable_bytes: 1 << 20, ..StoreOptions::default() }
}

fn entries<T>(mut walk: rocksdb::DBRawIterator<'_>, decode: impl Fn(&[u8]) -> Option<T>) -> BTreeMap<Vec<u8>, T> {
    let mut entries = BTreeMap::new();
    while let Some((key, value)) = walk.item() {
        entries.insert(key.to_vec(), decode(value).expect("it decodes"));
        walk.next();
    }
    walk.status().expect("readable");
    entries
}

fn files_below(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry")) {
        let (path, name) = (entry.path(), PathBuf::from(entry.file_name()));
        if path.is_dir() {
            files.extend(files_below(&path).into_iter().map(|(below, bytes)| (name.join(below), bytes)));
        } else {
            files.insert(name, fs::read(path).expect("readable"));
        }
    }
    files
}

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal")).collect()
}

/// The golden records of the release of format 1, each beside the golden bytes of the same record in format 16.
const RECORDS: [(&str, &str); 2] = [
    (
        "0101ac0202010001ac0202010002ac0205\
         020001ac0202000a6b696e676669736865724d0184868808020980d095ffbc310002ac0205014e00",
        "0101ac0202010001ac0202010002ac020500\
         020001ac0202000a6b696e676669736865724d0184868808020980d095ffbc310002ac0205014e0000",
    ),
    (
        "0201ac020201080203010105020301050203010101010502030100\
         01010105020301000a6b696e676669736865728080140182020105ed07\
         0182020105ed0700010502030101013705000105020300",
        "0301ac02020108020301010502030105020301010101050203010000\
         01010105020301000a6b696e676669736865728080140182020105ed0700\
         0182020105ed07000105020301010137050000000105020300",
    ),
];

#[test]
fn golden_records_of_format_1_become_those_of_format_12() {
    for (old, new) in RECORDS.map(|(old, new)| (bytes(old), bytes(new))) {
        assert_eq!(encoding::encode(&legacy::record(&old).expect("a record")), new);
        assert!((0..old.len()).all(|end| legacy::record(&old[..end]).is_none()), "cut short");
        assert_eq!(legacy::record(&[&old[..], &[0]].concat()), None, "too long");
        assert_eq!(legacy::record(&new), None, "converted already");
    }
    assert_eq!(legacy::record(&bytes("01000000010001010100000000")), None, "a version outside of its context");
}

#[test]
fn everything_is_converted_and_the_old_files_are_kept() {
    let old = Old::new();
    let (held, files) = (old.held_before(), old.files());
    let chains = || held.records.values().filter_map(|record| Some((record.paxos.accepted.as_ref()?, record)));
    assert_eq!(chains().filter(|(accepted, record)| accepted.ballot > record.paxos.decided).count(), 1, "undecided");
    assert!(chains().any(|(accepted, _)| !accepted.state.once.is_empty()), "a table of operations");
    assert!(held.records.values().any(|record| record.eventual.live_count() > 1), "siblings");
    assert!(held.records.values().any(|record| record.eventual.live_count() == 1 && !record.eventual.has_value()));
    assert!(held.hints.values().any(|hint| hint.only_copy));
    assert!(!held.node.clean_shutdown && !held.node.promise_ceiling.is_zero());

    old.convert(&[]).expect("it is converted");
    let identity = fs::read_to_string(old.path("identity")).expect("readable");
    assert!(identity.contains(&format!("\"format\": {},", crate::store::FORMAT)), "{identity}");
    old.assert_converted(&held, &files);
    let (_, opened) = old.open().expect("it opens");
    assert_eq!(opened.standing, quorate_protocol::membership::identity::Directory::Known);
    assert_eq!(opened.layout, Some(founding(&old.config(&[])).expect("a ring").migrated_from_format_1()));
    let converted = old.files();
    old.convert(&[]).expect("there is nothing to do");
    assert!(old.files() == converted);
}

/// What a process leaves that dies after each step, or within it.
#[test]
fn the_next_start_converts_after_a_crash_at_any_step() {
    type Step = fn(&Conversion<'_>) -> Result<(), OpenError>;
    fn torn(conversion: &Conversion<'_>, name: &str) -> Result<(), OpenError> {
        let path = conversion.directory.join(name);
        fs::create_dir_all(path.parent().expect("a directory")).and_then(|()| fs::write(path, "{")).expect("writable");
        Ok(())
    }
    let steps: [(&str, Step); 8] = [
        ("within the copy", |conversion| torn(conversion, "db.next/CURRENT")),
        ("the copy", |conversion| conversion.copy()),
        ("within keeping the identity", |conversion| torn(conversion, "identity.1.new")),
        ("keeping the identity", |conversion| conversion.keep_identity()),
        ("within the commit", |conversion| torn(conversion, identity::FILE_UNFINISHED)),
        ("the commit", |conversion| conversion.commit()),
        ("setting aside", |conversion| set_aside(conversion.directory)),
        ("putting in place", |conversion| finish(conversion.directory)),
    ];
    let commit = 5;
    for last in 0..steps.len() {
        println!("a crash after: {}", steps[last].0);
        let old = Old::new();
        let (held, files, config, options) = (old.held_before(), old.files(), old.config(&[]), small());
        let conversion = Conversion::prepare(&config, Init::Existing, &options).expect("it fits");
        steps[..=last].iter().for_each(|(_, step)| step(&conversion).expect("there is room"));
        let left = old.files();
        if last < commit {
            assert!(files.iter().all(|(name, bytes)| left.get(name) == Some(bytes)), "the old release finds its own");
        } else {
            assert!(legacy::Identity::parse(&left[Path::new("identity")]).is_err(), "the old release does not start");
        }
        assert!(!old.path("db.new").exists());
        old.convert(&[]).expect("it is converted");
        old.assert_converted(&held, &files);
    }
}

#[test]
fn what_the_old_release_wrote_after_an_interrupted_conversion_is_converted_too() {
    let old = Old::new();
    let (config, options) = (old.config(&[]), small());
    Conversion::prepare(&config, Init::Existing, &options).and_then(|it| it.copy()).expect("it is copied");
    old.change(|_, batch| batch.put(b"\0\0\0\0\0\0later", bytes(RECORDS[0].0)));
    old.convert(&[]).expect("it is converted");
    assert!(old.held_after().records.contains_key(&b"\0\0\0\0\0\0later"[..]));
}

/// The disk has more room each time, so it becomes full in logs, table files and manifests, until all fits.
#[test]
fn a_full_disk_leaves_format_1_and_gives_the_room_back() {
    let Some(old) = Old::on_a_small_disk() else { return };
    old.change(|_, batch| {
        for number in 0..100_u8 {
            let value: Vec<u8> = (0..1 << 14).map(|_| rand::random()).collect();
            let record = [&bytes("0100010001010100010001010100808001")[..], &value, &[1, 0]].concat();
            batch.put([0, number, 0, 0, 0, 0], record);
        }
    });
    let (held, files, ballast) = (old.held_before(), old.files(), old.home.path().join("ballast"));
    let mut refusals = 0;
    for room in (0..).map(|step: u64| step * step * (8 << 10)) {
        fs::write(&ballast, vec![0; 16 << 20]).expect_err("the disk is smaller");
        let ballast = fs::File::options().write(true).open(&ballast).expect("it is there");
        ballast.set_len(ballast.metadata().expect("its length").len() - room).expect("it shrinks");
        let Err(error) = old.convert(&[]) else { break };
        assert!(matches!(error, OpenError::Conversion(ConversionError::NoRoom { .. })), "{room} bytes: {error:?}");
        let mut left = old.files();
        left.remove(Path::new(IDENTITY_KEPT));
        assert!(left == files, "{room} bytes: {:?}", left.keys());
        refusals += 1;
    }
    assert!(refusals > 10, "the disk was full {refusals} times");
    fs::remove_file(ballast).expect("removed");
    old.assert_converted(&held, &files);
}

#[test]
fn a_configuration_that_would_place_keys_elsewhere_is_refused() {
    let old = Old::new();
    old.refuses(&["cluster.partitions=64"], "cluster.partitions = 256, not 64");
    old.refuses(&["cluster.replicas=2"], "cluster.replicas = 3, not 2");
    old.refuses(&["cluster.epoch=2"], "cluster.epoch = 1, not 2");
    let heavy = members(&["a", "a", "a"]).replacen('{', "{weight = 200, ", 1);
    old.refuses(&[&heavy], "cluster.node.weight = 100, not 200");
    old.refuses(&["cluster.id=another"], "belongs to cluster \"fixture\"");
    old.refuses(&["node.id=n2"], "belongs to n1 and this node is n2");
    let refusal = unlocked(|| convert(&old.config(&[]), Init::Fresh, &small()));
    assert!(matches!(refusal, Err(OpenError::AlreadyInitialised { .. })), "{refusal:?}");
}

#[test]
fn a_directory_in_use_is_not_converted() {
    let old = Old::new();
    let _lock = unlocked(|| directory::take_lock(&old.path(""))).expect("it is free");
    let refusal = convert(&old.config(&[]), Init::Existing, &small());
    assert!(matches!(refusal, Err(OpenError::Locked { .. })), "{refusal:?}");
}

#[test]
fn an_entry_that_is_not_of_format_1_stops_the_conversion() {
    type Damage = fn(&Engine, &mut WriteBatch);
    let damages: [(Damage, &str); 4] = [
        (|_, batch| batch.put(b"\0\xff\0\0\0\0k", bytes(RECORDS[0].1)), "the record entry 00ff000000006b"),
        (|_, batch| batch.put(b"k", bytes(RECORDS[0].0)), "the record entry 6b"),
        (|engine, batch| batch.put_cf(&engine.hints(), [1; 16], [0]), "the hint entry 0101"),
        (|engine, batch| batch.put_cf(&engine.meta(), b"layout", [0]), "the meta entry 6c61"),
    ];
    for (damage, words) in damages {
        let old = Old::new();
        old.change(damage);
        old.refuses(&[], words);
    }
}

#[test]
fn a_damaged_or_missing_file_stops_the_conversion() {
    type Damage = fn(&Path);
    let flip: Damage = |file| {
        let mut bytes = fs::read(file).expect("readable");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(file, bytes).expect("writable");
    };
    let remove: Damage = |file| fs::remove_file(file).expect("removed");
    for (extension, damage) in [("sst", flip), ("sst", remove), ("log", flip), ("log", remove)] {
        let old = Old::new();
        let files = old.files().into_iter().filter(|(name, _)| name.extension().is_some_and(|it| it == extension));
        let (longest, _) = files.max_by_key(|(_, bytes)| bytes.len()).expect("there is such a file");
        damage(&old.path("").join(longest));
        old.refuses(&[], "is damaged");
    }
    let old = Old::new();
    let identity = fs::read_to_string(old.path("identity")).expect("readable");
    fs::write(old.path("identity"), identity.replace("\"replicas\": 3", "\"replicas\": 2")).expect("writable");
    old.refuses(&["cluster.replicas=2"], "cannot be trusted");
}

#[test]
fn a_directory_that_never_served_is_refused() {
    let old = Old::new();
    old.change(|engine, _| {
        let nonce = NodeRecord::load(engine).expect("readable").expect("a node record").nonce;
        NodeRecord::new(nonce).store(engine).expect("there is room");
    });
    old.refuses(&[], "has never served");
}

/// The way back is to put both `db.1` and `identity.1` in place. Half of it must not have one format read as the other.
#[test]
fn an_operator_can_go_back_and_convert_again_but_not_mix_the_formats() {
    let old = Old::new();
    let (held, files) = (old.held_before(), old.files());
    let swap = |one: &str, other: &str| {
        let moves = [(one, "away"), (other, one), ("away", other)];
        moves.into_iter().try_for_each(|(from, to)| fs::rename(old.path(from), old.path(to))).expect("renamed");
    };
    old.convert(&[]).expect("it is converted");
    old.open().expect("it opens").0.close().expect("there is room");

    swap("identity", IDENTITY_KEPT);
    old.refuses(&[], "holds the db.1 of an earlier conversion");
    fs::rename(old.path(DATABASE_KEPT), old.home.path().join("kept")).expect("renamed");
    old.refuses(&[], "holds the database of another data directory");
    fs::remove_dir_all(old.path("db")).expect("removed");
    old.refuses(&[], "its database is gone");
    fs::rename(old.home.path().join("kept"), old.path("db")).expect("renamed");
    old.convert(&[]).expect("it is converted again");
    assert!(!old.path("db.own").exists(), "it spoke of the database that is gone");
    old.assert_converted(&held, &files);

    swap("db", DATABASE_KEPT);
    assert!(matches!(old.open().map(drop), Err(OpenError::ForeignDatabase { .. })));
}

/// The setting for members from n1 on, in these zones.
fn members(zones: &[&str]) -> String {
    let member = |(zone, id)| format!("{{id = \"n{id}\", address = \"127.0.0.1:{id}\", zone = \"{zone}\"}}");
    format!("cluster.node=[{}]", zones.iter().zip(1..).map(member).collect::<Vec<_>>().join(", "))
}

/// `ring/tests/golden.rs` compares the ring without slack with that of format 1.
#[test]
fn seventeen_members_find_their_keys_where_they_were() {
    let old = Old::new();
    let settings = [&*members(&["a", "a", "b", "b", "c"].repeat(4)[..17])];
    old.convert(&settings).expect("it is converted");
    let layout = old.open().expect("it opens").1.layout.expect("it was founded");
    let usual = old.config(&settings).ring_spec();
    let is_placed_by = |spec: &RingSpec| {
        let table = PlacementTable::compute(spec, 3).expect("enough members");
        spec.partitions.iter().all(|it| layout.of(Group::keeping(3, it)).homes == *table.preference_list(it))
    };
    assert!(is_placed_by(&RingSpec { headroom: Headroom::WITHOUT_SLACK, ..usual.clone() }));
    assert!(!is_placed_by(&usual), "with slack they would be looked for elsewhere");
    assert_eq!(layout.ring(), usual, "where they are to go");
    assert_eq!(founding::layout(&old.config(&settings)), Ok(layout), "nothing is lost when it is stored");
}

#[test]
fn nodes_that_differ_in_when_they_sync_accept_each_other() {
    let old = Old::new();
    let layout = |bucket: &str| {
        founding::layout(&old.config(&[&format!("bucket=[{{name = \"default\", {bucket}}}]")])).expect("a ring")
    };
    let (synced, unsynced) = (layout("fsync_before_ack = true"), layout("fsync_before_ack = false"));
    assert_eq!(synced.origin(), unsynced.origin());
    assert!(synced.buckets()[&BucketId(0)].fsync_before_ack && !unsynced.buckets()[&BucketId(0)].fsync_before_ack);
    assert_ne!(synced.origin(), layout("replicas = 2").origin());
}
