//! Tests of the store as a whole: what callers and crashes can see of it.

mod copies;
mod crash;
mod damage;
mod directory;
mod disk_full;
mod frozen;
mod group_commit;
mod hints;
mod index;
mod memory;
mod names;
mod node_record;
mod pages;
mod purged;
mod scan;
mod space;
mod tables;
mod twin;
mod values;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use quorate_node::replica::records::{Keeping, RecordStore, Records, Rest};
use quorate_node::replica::storage::Access;
use quorate_protocol::membership::identity::Directory;
use quorate_protocol::membership::incarnation::{Asked, IncarnationId, Position, Sighting, Since};
use quorate_protocol::paxos::Accepted;
use quorate_protocol::paxos::volatile::Volatile;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::{OwnDots, WriteMode};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Actor, Body, BucketId, Context, Dot, KeyEpoch, KeyRecord, Options, Siblings, Version};
use quorate_ring::{NodeId, PartitionId};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Commit, Durability, Expected, Init, OpenError, Opened, PeerError, Shared, Store, StoreError, StoreOptions,
};

/// What only tests ask of a store.
impl Store {
    /// The Paxos state that a key accepted last, durable or not.
    pub(crate) fn accepted(&self, key: &StorageKey) -> Result<Option<Arc<Accepted>>, StoreError> {
        self.with(key, |records, host| records.accepted(host, key))
    }

    /// What only memory holds of a key: beyond its durable record, or beyond a write on its way.
    pub(crate) fn held(&self, key: &StorageKey) -> Volatile {
        self.with(key, |records, _| records.held(key))
    }

    /// A key epoch that this node has never used. Never blocks: epochs are reserved in blocks, ahead of need.
    pub(crate) fn next_key_epoch(&self) -> Result<KeyEpoch, StoreError> {
        self.with(&key(""), |_, store| store.key_epoch())
    }

    fn wipe(&self, parts: &[StoredPart]) -> Result<Commit, StoreError> {
        self.queued(self.shared.storage.wipe(&mut &*self.shared, parts)).map(|seq| self.after(seq))
    }

    /// Flushes and compacts everything, for measurements. Takes long.
    pub(crate) fn compact(&self) -> Result<(), StoreError> {
        Ok(self.shared.database.open()?.compact()?)
    }

    /// Keeps a hint, and says when it is durable.
    pub(crate) fn put_hint(&self, target: NodeId, hint: bytes::Bytes) -> Result<Commit, StoreError> {
        self.keep_hint(target, hint).map(|seq| self.after(seq))
    }

    /// The durable record of a key; `None` if there is none.
    pub(crate) fn read(&self, key: &StorageKey) -> Result<Option<KeyRecord>, StoreError> {
        let record = self.with(key, |records, host| records.durable(host, key))?;
        Ok(Some(record).filter(|record| *record != KeyRecord::default()))
    }

    /// The durable record of a key with what memory holds beyond it.
    pub(crate) fn view(&self, key: &StorageKey) -> Result<KeyRecord, StoreError> {
        let mut record = self.read(key)?.unwrap_or_default();
        self.held(key).apply(&mut record);
        Ok(record)
    }

    /// As [`Store::update`], but what a change has made of the key is left to memory if that is safe.
    fn update_lightly<T>(
        &self,
        key: &StorageKey,
        transition: impl FnOnce(&mut KeyRecord) -> T,
    ) -> Result<(T, Commit), StoreError> {
        let change = |records: &mut Records, host: &mut Access<'_, &Shared>| {
            records.change(host, key, Keeping::InMemoryIfSafe, Options::default(), |record, _| transition(record))
        };
        let (result, after) = self.with(key, change)?;
        Ok(self.queued((result, after.map_or_else(Commit::durable, |seq| self.after(seq)))))
    }
}

/// A store in a directory of its own, removed with it.
struct TestStore {
    directory: TempDir,
}

fn open_when_released(directory: &Path, init: Init) -> Result<(Store, Opened), OpenError> {
    // Another test that starts a child process at this moment holds our released lock in the child until it
    // executes.
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match Store::open(directory, &expected(), init, &small()) {
            Err(OpenError::Locked { process, .. })
                if process == Some(std::process::id()) && Instant::now() < deadline =>
            {
                thread::yield_now()
            }
            opened => return opened,
        }
    }
}

impl TestStore {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().expect("a temporary directory") }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn open(&self, init: Init) -> Result<(Store, Opened), OpenError> {
        open_when_released(self.path(), init)
    }

    fn init(&self) -> Store {
        self.open(Init::Fresh).expect("an empty directory becomes a node").0
    }

    fn reopen(&self) -> (Store, Opened) {
        self.open(Init::Existing).expect("the directory is whole")
    }

    fn refusal(&self) -> OpenError {
        self.open(Init::Existing).err().expect("the directory is refused")
    }

    /// What a kill would leave now: a copy of the directory while its store is open. Copied again when RocksDB's
    /// background work changed something meanwhile, because no kill leaves a mixture of two moments.
    fn as_killed(&self) -> Self {
        for _attempt in 0..100 {
            let copy = Self::new();
            let before = listing(self.path());
            if before.is_ok() && copy_into(self.path(), copy.path()).is_ok() && before.ok() == listing(self.path()).ok()
            {
                return copy;
            }
        }
        panic!("the background work never rested");
    }

    /// The database's files with an extension, oldest first.
    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path().join("db")).expect("the database is there");
        let paths = entries.map(|entry| entry.expect("the entry is readable").path());
        let mut files: Vec<_> = paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect();
        files.sort();
        files
    }

    /// The log that is written to.
    fn log(&self) -> PathBuf {
        self.files("log").pop().expect("an open database has a log")
    }
}

fn copy_into(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let source = entry?.path();
        let target = to.join(source.file_name().expect("an entry has a name"));
        if source.is_dir() {
            fs::create_dir(&target)?;
            copy_into(&source, &target)?;
        } else {
            fs::copy(&source, &target)?;
        }
    }
    Ok(())
}

/// Every file below a directory with its length, in path order.
fn listing(directory: &Path) -> io::Result<BTreeMap<PathBuf, u64>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(listing(&path)?);
        } else {
            files.insert(path.clone(), fs::metadata(&path)?.len());
        }
    }
    Ok(files)
}

/// Runs an ignored test of this module's parts in a process of its own, through a shell that first runs `setup`.
fn in_a_process(setup: &str, test: &str) -> Command {
    let binary = std::env::current_exe().expect("a test has a binary");
    let name = format!("{}::{test}", module_path!().split_once("::").expect("the module is in a crate").1);
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{setup} exec \"$0\" \"$@\"")]).arg(binary).args([
        &name,
        "--exact",
        "--ignored",
        "--nocapture",
    ]);
    command
}

fn expected() -> Expected {
    Expected { cluster: "reef".to_owned(), node: NodeId(3) }
}

fn small() -> StoreOptions {
    StoreOptions { block_cache_bytes: 4 << 20, memtable_bytes: 4 << 20, ..StoreOptions::default() }
}

/// A store whose commits stand still until it is begun.
fn stalled(place: &TestStore, options: &StoreOptions) -> Store {
    Store::prepare(place.path(), &expected(), Init::Fresh, options).expect("an empty directory becomes a node").0
}

fn key(name: &str) -> StorageKey {
    StorageKey::new(PartitionId(7), BucketId(0), name.as_bytes())
}

/// Counts one up in the record, as a transition that must see every other one.
fn count_up(record: &mut KeyRecord) -> u64 {
    let n = record.own.map_or(1, |own| own.n + 1);
    record.own = Some(OwnDots { epoch: KeyEpoch(1), n });
    n
}

fn counted(record: Option<&KeyRecord>) -> u64 {
    record.and_then(|record| record.own).map_or(0, |own| own.n)
}

/// Bytes that no compressor makes smaller.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    (0u64..)
        .flat_map(|block| xxh3_64(&[seed, block].map(u64::to_le_bytes).concat()).to_le_bytes())
        .take(length)
        .collect()
}

fn durable_count(store: &Store, name: &str) -> u64 {
    counted(store.read(&key(name)).expect("the store is readable").as_ref())
}

/// Counts a key up and returns once that is durable.
fn bump(store: &Store, name: &str) -> u64 {
    let (n, commit) = queue_bump(store, name).expect("the store takes writes");
    commit.wait().expect("the disk has space");
    n
}

fn queue_bump(store: &Store, name: &str) -> Result<(u64, Commit), StoreError> {
    store.update(&key(name), Durability::Synced, count_up)
}

/// Puts a value of the given size under a dot of its own, and returns once that is durable.
fn put_large(store: &Store, name: &str, bytes: usize) -> Result<(), StoreError> {
    queue_large(store, name, bytes)?.1.wait()
}

fn queue_large(store: &Store, name: &str, bytes: usize) -> Result<(u64, Commit), StoreError> {
    store.update(&key(name), Durability::Synced, |record| write_large(record, xxh3_64(name.as_bytes()), bytes))
}

/// Counts one up in the record, and puts a value of the given size there.
fn write_large(record: &mut KeyRecord, seed: u64, bytes: usize) -> u64 {
    let n = count_up(record);
    let dot = Dot { actor: Actor::Node { node: NodeId(3), epoch: KeyEpoch(1) }, n };
    let body = Body::Value(noise(n ^ seed, bytes).into());
    record.eventual = Siblings::delta(Context::empty(), dot, Version { body, hlc: Hlc(n), op: None, is_blind: false });
    n
}
