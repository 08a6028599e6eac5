//! The store: one atomic record per key on RocksDB, durable before it is acknowledged or shown.
//!
//! **Promise.**
//! - A [`Commit`] resolves well only after the write it speaks of is synced; a write that resolved so survives every
//!   crash.
//! - A read shows only what is synced, whatever is on its way.
//! - A data directory opens for its own node, whole, or not at all; it never silently starts empty or shortened.
//!
//! **Who takes part.** Callers on any thread; one committing thread; RocksDB's background threads. This module alone
//! names RocksDB.
//!
//! ```text
//!  update ── key's stripe ──> latest record: on its way, else durable
//!                │            the transition, on a copy
//!                └─ queue ──> committing thread ──> log + sync ──> memtable ──> commits resolve
//!  read ───────────────────────────────────────────────────────────> RocksDB
//! ```
//!
//! **Rules.**
//! - *Upon an update*: under the key's stripe lock, the transition sees the latest applied state, durable or not; what
//!   it changes is queued under the same lock, so the log has the order in which transitions were applied.
//! - *Upon an update whose change may be left to memory*: nothing is queued. The next write of the key contains it.
//! - *Upon an update that changes nothing*: it is durable when the key's last write is; an acknowledgement never speaks
//!   of a state that could still be lost.
//! - *Upon an update beyond a limit, on a full disk or after closing*: refused, without effect. Writes resume when the
//!   disk has space again. A nearly full disk refuses only new values; see `reserve`.
//! - *Upon a damaged table file*: other data stays readable and writable; see `database`. The node can wipe and rebuild
//!   the affected parts, and remove the file; see `repair`.
//! - *Upon closing*: what only memory holds is queued, everything queued is synced, then the clean-stop mark. Dropping
//!   a store without closing it also writes what is queued but leaves the mark off.
//!
//! **Invariants.**
//! - For every key with a write on its way, the overlay holds the last one; for every other key, RocksDB is the latest.
//!   To either, what memory alone holds of the key is applied.
//! - An absent record and the default record are the same thing, and stored as the former.
//!
//! **Deliberately missing.** Transactions and expiry: one key's record is the unit of everything.

mod commit;
mod directory;
mod disk;
mod engine;
mod error;
mod membership;
mod migrate;
mod options;
mod records;
mod repair;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use bytes::Bytes;
pub use commit::Counters;
pub use commit::queue::{Commit, Durability, Listener, Pending};
pub use directory::identity::{FORMAT, IdentityError, Nonce, format_of};
pub use directory::open_error::OpenError;
pub use directory::{Expected, Init};
pub(crate) use disk::SharedStore;
pub use engine::memory::MemoryDisk;
pub use engine::{PROPERTIES, Property};
pub use error::StoreError;
pub use membership::peers::PeerError;
pub use migrate::format1::ConversionError;
pub(crate) use migrate::migrate;
pub use options::StoreOptions;
use parking_lot::Mutex;
use quorate_anti_entropy::HintLoad;
pub use quorate_node::env::{Page, PageLimit, Walk};
use quorate_node::replica::records::{Keeping, Records, Rest};
use quorate_node::replica::storage::{Access, Loaded, Storage};
use quorate_node::replica::write_queue::WriteSeq;
use quorate_node::service::scan::held::HeldPage;
use quorate_protocol::membership::identity::Directory;
use quorate_protocol::membership::incarnation::{Asked, Incarnations, Position, Sighting};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::key::StorageKey;
pub use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::{BootId, KeyEpoch, KeyRecord, Options, ProtocolVersion};
use quorate_ring::{NodeId, PartitionId, Partitions};
pub use records::encoding::{RecordError, read_any_record};
pub use repair::hints::PartitionHints;
use tokio::sync::Semaphore;

use self::commit::{garbage, queue, reserve, upkeep};
use self::directory::{identity, witness};
use self::engine::{database, memory};
use self::membership::{incarnations, metadata, peers};
use self::records::{pages, range, scan};
use self::repair::{copy, hints, index, tombstones};
use crate::metrics::histogram::Histogram;
use crate::metrics::times;
use crate::wire::RangeRequest;

/// The state that a store found when it was opened, and the actions that it took.
#[derive(Clone, Debug)]
pub struct Opened {
    /// The replica's state, for the node.
    pub storage: Arc<Storage>,
    /// The boot id of this process: durable, and one higher than the last.
    pub boot: BootId,
    /// The directory's random name.
    pub nonce: Nonce,
    /// Whether the process before closed its store; true for a new directory.
    pub clean: bool,
    /// The node must not mint further dots in a lower key epoch.
    pub epoch_floor: KeyEpoch,
    /// All incarnations on this directory, the current one last.
    pub runs: Incarnations,
    /// Whether the directory has served before, and is still where it was.
    pub standing: Directory,
    /// The newest layout that the node had learnt.
    pub layout: Option<Layout>,
    /// The node metadata that the previous process left.
    pub last: quorate_node::replica::metadata::NodeRecord,
}

/// An open data directory. Shared by reference between threads; all its calls but [`Store::open`], [`Store::close`] and
/// the scans are short enough for threads that run async tasks.
pub struct Store {
    committer: Mutex<Option<Committer>>,
    upkeep: Mutex<upkeep::Upkeep>,
    /// Limits the threads that read ranges of keys.
    range_reads: Arc<Semaphore>,
    snapshots: snapshot::Snapshots,
    /// Whether callers commit their own writes, without a committing thread.
    commits_in_place: bool,
    shared: Arc<Shared>,
    directory: PathBuf,
    /// The identity of the node that owns the data. A disk in memory has none.
    identity: Option<Mutex<identity::Identity>>,
    /// The lock on the data directory, which is released last. A disk in memory has no lock.
    _lock: Option<File>,
}

/// The thread that commits writes.
enum Committer {
    /// A thread that does nothing else.
    Thread(JoinHandle<()>),
    /// The thread that queued the write, before its call returns.
    Callers,
}

impl Committer {
    /// Waits until everything that is queued is written; the queue is closed.
    fn finish(self) {
        if let Self::Thread(thread) = self {
            thread.join().expect("the committing thread aborts the process rather than panic");
        }
    }
}

/// The state that callers and the committing thread share.
pub(crate) struct Shared {
    database: database::Database,
    queue: queue::Queue,
    fetches: records::fetch::Fetches,
    /// Locked during each commit, and while a snapshot holds the commits.
    commit_gate: Mutex<()>,
    reserve: reserve::Reserve,
    garbage: garbage::Garbage,
    /// A disk in memory has none.
    witness: Mutex<Option<witness::Witness>>,
    /// A disk in memory has none.
    page_delay: Option<pages::ReadDelay>,
    /// The node's state, to which commits are reported.
    storage: Arc<Storage>,
    nonce: Nonce,
    /// Whether the directory's format allows [rows of large values](records::values).
    has_value_rows: AtomicBool,
    hints: hints::Hints,
    rules: Options,
    commit_threads: usize,
    tally: commit::Tally,
    /// The boot id of this start.
    boot: BootId,
    /// The position of the database as of the last sync, see [`Position`].
    position: AtomicU64,
    /// How long records took from the queue until they were durable.
    durations: Histogram,
}

impl Store {
    /// Opens the data directory of the node that `expected` describes, counts the start, and begins to commit.
    ///
    /// Takes time that grows with the log left by a crash and with the number of hints. Returns after the new boot id
    /// is synced.
    ///
    /// # Errors
    /// Every way in which the directory is not this node's own whole data. No data was changed; an interrupted
    /// `Init::Fresh` may leave parts that the next one removes.
    pub fn open(
        directory: &Path,
        expected: &Expected,
        init: Init,
        options: &StoreOptions,
    ) -> Result<(Self, Opened), OpenError> {
        let (store, opened) = Self::prepare(directory, expected, init, options)?;
        store.begin().map_err(|source| OpenError::Io {
            action: "start a thread for",
            path: directory.to_owned(),
            source,
        })?;
        Ok((store, opened))
    }

    /// Checks that a directory is empty or not empty, as [`Store::open`] requires for `init`. Changes nothing.
    ///
    /// # Errors
    /// The error that `Store::open` would return for the directory.
    pub fn check_directory(directory: &Path, init: Init) -> Result<(), OpenError> {
        directory::check(directory, init)
    }

    /// Whether a directory holds no node yet, and is ready for one.
    ///
    /// # Errors
    /// The directory holds no node, and cannot be written.
    pub fn is_empty(directory: &Path) -> Result<bool, OpenError> {
        directory::is_empty(directory)
    }

    /// Opens the directory without committing yet.
    fn prepare(
        directory: &Path,
        expected: &Expected,
        init: Init,
        options: &StoreOptions,
    ) -> Result<(Self, Opened), OpenError> {
        let directory::Directory { lock, engine, last, identity, is_moved } =
            directory::open(directory, expected, init, options)?;
        let path = Some(directory::database_path(directory));
        let (mut store, mut opened) = Self::load(directory, path, engine, &last, options)?;
        opened.standing = opened.last.directory(is_moved);
        store.shared.has_value_rows.store(identity.version.has_value_rows(), Ordering::Relaxed);
        store.identity = Some(Mutex::new(identity));
        store._lock = Some(lock);
        // An earlier release may have marked the directory for a layout that it never stored.
        if let Some(version) = opened.layout.as_ref().map(|layout| layout.version()).filter(|it| *it > store.version())
        {
            store.mark(version).map_err(|error| directory::failed(directory, "write in", directory, error))?;
        }
        Ok((store, opened))
    }

    /// Opens a disk in memory, which becomes a node's when it is first opened. Callers commit their writes in place, so
    /// all calls belong on one thread or wait for each other.
    ///
    /// # Errors
    /// The disk is open already.
    pub fn open_in_memory(disk: &MemoryDisk, options: &StoreOptions) -> Result<(Self, Opened), OpenError> {
        let directory = Path::new(memory::PATH);
        let (engine, last) = disk.open(options).map_err(|error| directory::engine_failed(directory, error))?;
        let (mut store, opened) = Self::load(directory, None, engine, &last, options)?;
        store.commits_in_place = true;
        store.shared.reserve.simulated.get_or_init(|| Arc::clone(&disk.is_full));
        store.shared.database.begin_compactions();
        *store.committer.lock() = Some(Committer::Callers);
        Ok((store, opened))
    }

    /// Loads the state that the store keeps in memory beside the database, and counts the start.
    fn load(
        directory: &Path,
        path: Option<PathBuf>,
        engine: engine::Engine,
        last: &metadata::NodeRecord,
        options: &StoreOptions,
    ) -> Result<(Self, Opened), OpenError> {
        let damaged = |error| directory::engine_failed(directory, error);
        let unreadable = |entry| OpenError::EntryDamaged { directory: directory.to_owned(), entry };
        let peers = peers::load(&engine).map_err(damaged)?.ok_or_else(|| unreadable("list of peers"))?;
        let (engine, hints) = hints::load_readable(engine, path.as_deref(), options)
            .map_err(|error| directory::not_opened(directory, error))?;
        let hints = hints.ok_or_else(|| unreadable("list of hints"))?;
        let purged = tombstones::load(&engine).map_err(damaged)?.ok_or_else(|| unreadable("list of purged keys"))?;
        let layout = engine.layout().map_err(damaged)?.map(|bytes| postcard::from_bytes(&bytes));
        let layout = layout.transpose().map_err(|_damaged| unreadable("layout"))?;
        let mut runs = incarnations::load(&engine).map_err(damaged)?.ok_or_else(|| unreadable("list of starts"))?;
        let metadata = metadata::start(last, &mut runs, &engine).map_err(damaged)?;
        let record = metadata.record().clone();
        let (at, copies) = (engine.position(), copy::load(&engine));
        let database = database::Database::new(engine, path.clone(), options)
            .map_err(|error| directory::not_opened(directory, error))?;
        let (journal, traces) = (index::replay_journal(&database), index::load_traces(&database, last.own.boot));
        let loaded = Loaded { metadata, runs: runs.clone(), peers, purged, copies, journal, traces };
        let storage =
            Arc::new(Storage::new(loaded, Self::STRIPES, options.record_cache(), rand::random(), options.rules));
        let opened = Opened {
            storage: Arc::clone(&storage),
            boot: record.boot,
            nonce: last.nonce,
            clean: last.own.clean_shutdown,
            epoch_floor: record.epoch_floor,
            runs,
            standing: last.own.directory(false),
            layout,
            last: last.own.clone(),
        };
        let witness = path.as_deref().map(|path| witness::Witness::begin(path, record.boot, at));
        let witness =
            witness.transpose().map_err(|error| directory::failed(directory, "write in", directory, error))?;
        let shared = Arc::new(Shared {
            garbage: garbage::Garbage::load(path.as_deref(), options),
            page_delay: path.is_some().then(pages::ReadDelay::default),
            reserve: reserve::Reserve::new(path, options),
            witness: Mutex::new(witness),
            database,
            queue: queue::Queue::new(options),
            commit_gate: Mutex::default(),
            fetches: Default::default(),
            storage,
            nonce: last.nonce,
            has_value_rows: AtomicBool::new(true),
            hints,
            rules: options.rules,
            commit_threads: options.commit_threads(),
            tally: commit::Tally::default(),
            boot: record.boot,
            position: AtomicU64::new(at.0),
            durations: times::histogram(),
        });
        let store = Self {
            committer: Mutex::default(),
            upkeep: Mutex::default(),
            snapshots: snapshot::Snapshots::default(),
            commits_in_place: false,
            range_reads: Arc::new(Semaphore::new(disk::RANGE_READS_MAX)),
            shared,
            directory: directory.to_owned(),
            identity: None,
            _lock: None,
        };
        Ok((store, opened))
    }

    /// Locks over which keys are spread. Two of a few hundred concurrent writers seldom share one.
    pub const STRIPES: usize = 256;

    /// Starts the committing thread, and the upkeep.
    fn begin(&self) -> io::Result<()> {
        *self.committer.lock() = Some(Committer::Thread(commit::start(Arc::clone(&self.shared))?));
        self.upkeep.lock().start(&self.shared)
    }

    /// Commits the queue if there is no committing thread. The caller holds none of the store's locks.
    fn queued<T>(&self, result: T) -> T {
        if self.commits_in_place {
            let _guard = self.committer.lock();
            while let Some(batch) = self.shared.queue.take_queued() {
                assert!(commit::commit(&self.shared, batch), "memory is no full disk");
            }
        }
        result
    }

    /// Works on a key under its lock.
    fn with<T>(&self, key: &StorageKey, work: impl FnOnce(&mut Records, &mut Access<'_, &Shared>) -> T) -> T {
        self.shared.storage.with_record(&mut &*self.shared, key, work)
    }

    /// Returns a commit that resolves when all writes up to `seq` are durable.
    pub fn after(&self, seq: WriteSeq) -> Commit {
        self.shared.queue.after(seq)
    }

    /// Calls the listener once all writes up to `seq` are durable. If they are already, returns true instead.
    ///
    /// # Errors
    /// `DiskFull`: the write waits for space. The listener is not called.
    pub fn listen(&self, seq: WriteSeq, listener: impl FnOnce() -> Listener) -> Result<bool, StoreError> {
        self.shared.queue.listen(seq, listener)
    }

    /// Applies `transition` to the key's latest record and queues the changes, together with any state of the key that
    /// only memory held. Other updates of the key wait meanwhile, so the transition must be pure and short, and must
    /// not call this store.
    ///
    /// Returns the transition's result, and the moment from which the resulting record is durable.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `Closed`: the change was dropped without effect. `Engine`, `DamagedRecord`: the
    /// transition was not called.
    pub fn update<T>(
        &self,
        key: &StorageKey,
        durability: Durability,
        transition: impl FnOnce(&mut KeyRecord) -> T,
    ) -> Result<(T, Commit), StoreError> {
        let change = |records: &mut Records, host: &mut Access<'_, &Shared>| {
            records.change(host, key, Keeping::OnDisk, self.shared.rules, |record, _| transition(record))
        };
        let (result, after) = self.with(key, change)?;
        let commit =
            after.filter(|_| durability == Durability::Synced).map_or_else(Commit::durable, |seq| self.after(seq));
        Ok(self.queued((result, commit)))
    }

    /// Writes the state that only memory has held for long enough, for at most `count_max` keys of a stripe. The
    /// stripes are 0 to [`Store::STRIPES`] - 1.
    ///
    /// # Errors
    /// As for [`Store::update`]; memory goes on to hold the rest.
    pub fn write_back(&self, stripe: usize, rest: Rest, count_max: usize) -> Result<(), StoreError> {
        self.queued(self.shared.storage.write_back(&mut &*self.shared, stripe, rest, count_max))
    }

    /// Stores a newer layout. The caller must wait for the commit before it acts on the layout.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `Closed`: the layout is not stored.
    pub fn keep_layout(&self, layout: &Layout) -> Result<Commit, StoreError> {
        let value = Bytes::from(postcard::to_vec(layout).expect("a layout can be written"));
        let queued = self.shared.queue.push(queue::Change::Layout { value }, Durability::Synced);
        self.queued(queued.map(|(_, commit)| commit))
    }

    /// Records for all later starts that the node's peers have accepted its directory, and that the node has served.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `Closed`: the acceptance is not recorded.
    pub fn mark_accepted(&self) -> Result<Commit, StoreError> {
        self.queued(self.shared.storage.mark_accepted(&mut &*self.shared))?;
        Ok(self.after(self.shared.queue.last()))
    }

    /// Records that a peer has refused the directory.
    pub(crate) fn mark_refused(&self) -> Result<(), StoreError> {
        self.queued(self.shared.storage.mark_refused(&mut &*self.shared))
    }

    /// Records the new location of a moved directory. Takes as long as two syncs.
    ///
    /// # Errors
    /// The operating system's error. The next start then finds the directory moved again.
    pub fn settle_directory(&self) -> io::Result<()> {
        self.identity.as_ref().map_or(Ok(()), |identity| {
            identity.lock().write_here(&self.directory, &directory::database_path(&self.directory))
        })
    }

    /// The oldest version whose binary opens this directory. No other binary opens a disk in memory.
    #[must_use]
    pub fn version(&self) -> ProtocolVersion {
        self.identity.as_ref().map_or(ProtocolVersion::NEWEST, |identity| identity.lock().version)
    }

    /// Raises the cluster version in the directory's identity file, durably. Takes as long as two syncs.
    ///
    /// # Errors
    /// The operating system's error. The directory may have either version then.
    pub fn mark(&self, version: ProtocolVersion) -> io::Result<()> {
        let Some(mut identity) = self.identity.as_ref().map(Mutex::lock) else { return Ok(()) };
        let marked = identity::Identity { version: version.max(identity.version), ..identity.clone() };
        marked.write(&self.directory)?;
        self.shared.has_value_rows.store(marked.version.has_value_rows(), Ordering::Relaxed);
        *identity = marked;
        Ok(())
    }

    /// Returns the position of the directory, which says how much it holds as of the last sync.
    #[must_use]
    pub fn position(&self) -> Position {
        metadata::position(self.shared.boot, Position(self.shared.position.load(Ordering::Acquire)))
    }

    /// Accepts a new incarnation of a peer that was asked about its previous incarnation. The node may trust the peer
    /// once the commit has resolved.
    ///
    /// # Errors
    /// `Copied` if the peer's data directory has lost data, `Overtaken` if the peer must be asked again, `TooMany` if
    /// too many peers are known; `Store` if the incarnation could not be stored. Nothing was changed.
    pub fn remember_peer(
        &self,
        node: NodeId,
        now: Sighting,
        asked: Asked,
        options: Options,
    ) -> Result<Commit, PeerError> {
        let met = self.queued(self.shared.storage.peers.meet(&mut &*self.shared, (node, now), asked, options))?;
        Ok(self.after(met.map_err(PeerError::Unwelcome)?))
    }

    /// Queues the positions that peers have reported, for the next sync.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `Closed`: the positions stay in memory.
    pub fn write_peers(&self) -> Result<(), StoreError> {
        self.queued(self.shared.storage.peers.write_back(&mut &*self.shared))
    }

    /// Stores a hint for `target`. The caller limits the number of hints, see [`Store::hint_load`].
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `Closed`: the hint is not stored.
    ///
    /// # Panics
    /// If the hint has 4 GiB or more.
    pub fn keep_hint(&self, target: NodeId, hint: Bytes) -> Result<WriteSeq, StoreError> {
        self.queued(self.shared.hints.put(target, hint, &self.shared.queue))
    }

    /// The oldest durable hints for `target` with sequence numbers above `after`, oldest first: at most `limit`, fewer
    /// if they are long, and none only if there is none.
    ///
    /// # Errors
    /// `Engine` if RocksDB cannot read.
    pub fn hints(&self, target: NodeId, after: u64, limit: usize) -> Result<Vec<(u64, Bytes)>, StoreError> {
        hints::page(&self.shared.database, target, after, limit)
    }

    /// Removes hints that were delivered. Takes effect with the next batch; a crash may undo it.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `Closed`: the first refused hint and all later hints are still stored.
    pub fn remove_hints(&self, target: NodeId, seqs: impl IntoIterator<Item = u64>) -> Result<(), StoreError> {
        self.queued(seqs.into_iter().try_for_each(|seq| {
            let change = queue::Change::HintGone { target, seq };
            self.shared.queue.push(change, Durability::Buffered).map(|_queued| ())
        }))
    }

    /// The number and size of the hints for `target`, including queued ones.
    #[must_use]
    pub fn hint_load(&self, target: NodeId) -> HintLoad {
        self.shared.hints.stats(target)
    }

    /// The hints of each partition. Time grows with the number of hints.
    #[must_use]
    pub fn partition_hints(&self, partitions: Partitions) -> Vec<PartitionHints> {
        self.shared.hints.by_partition(partitions)
    }

    /// The hint load of every node that has hints here.
    #[must_use]
    pub fn hint_loads(&self) -> BTreeMap<NodeId, HintLoad> {
        self.shared.hints.all_stats()
    }

    /// Returns the first keys of a range in some partitions, with their contents at `now_ms`. Reads durable state only.
    /// The time taken grows with the size of the page.
    ///
    /// # Errors
    /// `Engine` if RocksDB cannot read, `DamagedRecord` if one on the page is no record.
    pub fn range(
        &self,
        partitions: &[PartitionId],
        request: &RangeRequest,
        now_ms: u64,
    ) -> Result<HeldPage, StoreError> {
        range::range(&self.shared, partitions, request, now_ms)
    }

    /// Keys and records of a bucket's part in a partition, one page. Durable state only; runs as long as the page is
    /// large.
    ///
    /// # Errors
    /// `Engine` if RocksDB cannot read, `DamagedRecord` if one on the page is no record.
    pub fn walk<T>(
        &self,
        walk: &Walk,
        pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)>,
    ) -> Result<Page<T>, StoreError> {
        scan::page(&self.shared.database, walk, pick)
    }

    /// Whether any writes are taken: false while the disk is full, and once the store is closed.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        self.shared.queue.admit().is_ok()
    }

    /// Returns the amount of writes that are queued or being synced.
    #[must_use]
    pub fn pending(&self) -> Pending {
        self.shared.queue.pending()
    }

    /// Returns the counts of what was committed since the store was opened.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.shared.tally.read()
    }

    /// Returns the histogram of the seconds from a record's entry into the queue until the record is durable and its
    /// writer is notified.
    #[must_use]
    pub(crate) fn commit_durations(&self) -> Histogram {
        self.shared.durations.clone()
    }

    /// RocksDB's properties by name, in the order of [`PROPERTIES`]; none while the database reopens.
    #[must_use]
    pub fn properties(&self) -> Vec<(&'static str, u64)> {
        self.shared.database.properties()
    }

    /// Bytes of all files of the database, logs included.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn disk_bytes(&self) -> io::Result<u64> {
        let files = fs::read_dir(directory::database_path(&self.directory))?;
        files.map(|file| file_bytes(&file?)).sum()
    }

    /// Stops keeping state in memory alone, and queues writes for all state that only memory holds.
    fn write_all_held(&self) -> Result<(), StoreError> {
        let mut last = None;
        for key in self.shared.storage.close() {
            loop {
                match self.update(&key, Durability::Synced, |_| ()) {
                    Ok(((), commit)) => break last = Some(commit),
                    // The queue is full until its last write is synced.
                    Err(StoreError::Overloaded { .. }) => match last.take() {
                        Some(commit) => Commit::wait(commit)?,
                        None => std::thread::yield_now(),
                    },
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Takes no more writes, syncs everything queued, and marks the stop as clean. Reads go on. A second call does
    /// nothing.
    ///
    /// # Errors
    /// `DiskFull` if the disk is or was full, `Engine` if the mark could not be written: the next start then takes the
    /// stop for a crash, which is safe.
    pub fn close(&self) -> Result<(), StoreError> {
        // Release the lock at once: `queued` takes it too.
        let Some(committer) = self.committer.lock().take() else { return Ok(()) };
        self.snapshots.close();
        let written = self.write_all_held();
        self.shared.queue.close();
        let mark = metadata::NodeRecord { nonce: self.shared.nonce, own: self.shared.storage.stop(written.is_ok()) };
        committer.finish();
        if !self.shared.queue.is_written() {
            return Err(StoreError::DiskFull);
        }
        let database = self.shared.database.open()?;
        mark.store(&database)?;
        self.shared.witness.lock().iter_mut().for_each(|witness| witness.advance(database.position()));
        database.flush()?;
        drop(database);
        self.shared.database.save_metadata()
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.snapshots.close();
        if let Some(committer) = self.committer.get_mut().take() {
            self.shared.queue.close();
            committer.finish();
        }
        if let Ok(database) = self.shared.database.open() {
            database.quiesce();
        }
        self.upkeep.get_mut().stop();
        self.shared.garbage.save();
    }
}

/// A file's length, zero if it was removed since the directory was listed.
fn file_bytes(entry: &fs::DirEntry) -> io::Result<u64> {
    match entry.metadata() {
        Ok(metadata) => Ok(metadata.len()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}
