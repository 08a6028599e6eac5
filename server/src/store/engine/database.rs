//! Database handle: reopens RocksDB while the store runs.
//!
//! Once a write has found the disk full, or work in the background has met a damaged table file, RocksDB takes no more
//! writes until it is opened again. That need not be a restart of the node: reads are refused for a moment, as by an
//! overloaded node, and then go on.
//!
//! *While the disk is full* the database is open for reading only. Otherwise RocksDB would go on by itself as soon as
//! it saw free space: it begins another log behind the one that ends in half a batch, and notes a length for that which
//! it never had. No start accepts such logs.
//!
//! **Promise.** The reopened database holds every synced write, and nothing else but, perhaps, the batch that failed:
//! the committing thread, which alone opens it, writes that batch again before any other.
//!
//! **Damaged table files.**
//! - *Upon a read that meets one*: an error that names the file. An unreadable record never counts as absent, so the
//!   replica neither overwrites it nor promises a ballot for it. Keys that lie elsewhere are served.
//! - *Upon a compaction that meets one*: the database is reopened without compactions, until the file is gone or the
//!   next start. They would fail again and again. Reads then have to search more and more files.
//! - *Upon damage whose error names no file*: the same, and the file is searched for ([`super::tables`]).
//! - *Upon the first error of each file*: log which keys may be affected.
//! - *Once all its parts are wiped or rewritten*: remove the file, see [`crate::store::repair::damage`].
//! - *Upon one that cannot even be opened*: remove it at once, see [`crate::store::repair::lost`].
//!
//! **Deliberately missing.** Pulling the file's records from other replicas: the node does that.
//!
//! Sources: RocksDB, *Background Error Handling*; TiKV's recovery of damaged tables, which drops them where other
//! replicas are whole.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use arc_swap::{ArcSwapOption, Guard};
use bytes::Bytes;
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use quorate_protocol::membership::incarnation::Position;

use super::{Engine, Own, manifest, preallocation, tables, wal};
use crate::store::error::StoreError;
use crate::store::options::StoreOptions;
use crate::store::repair::damage::Damages;
use crate::store::repair::hints::Hints;
use crate::store::repair::{index, lost};
use crate::store::{StoredPart, engine};

/// The free space that reopening needs beyond the size of the logs, which become table files. With less, the disk would
/// be full again at once.
const SPARE_BYTES: usize = 1 << 20;

/// How often to check whether the last reader has released a closing database.
const POLL_EVERY: Duration = Duration::from_micros(50);

/// The handle of the database. It holds no engine while the database is being reopened.
pub(crate) struct Database {
    engine: ArcSwapOption<Engine>,
    /// `None` in memory, where nothing fails.
    path: Option<PathBuf>,
    options: StoreOptions,
    compacts: AtomicBool,
    /// The wait after the start is over.
    has_begun: AtomicBool,
    /// An error has shown damage, and the search for the file is pending.
    suspects: AtomicBool,
    /// Errors in the background that the open database does not count.
    earlier_errors: AtomicU64,
    /// A copy of the node metadata as last written, in case its table file gets damaged.
    own: Mutex<Own>,
    pub(crate) damages: Damages,
}

/// A guard of the open database. The database cannot close before the guard is dropped, so drop the guard soon.
pub(crate) struct Open(Guard<Option<Arc<Engine>>>);

impl Deref for Open {
    type Target = Engine;

    fn deref(&self) -> &Engine {
        self.0.as_deref().expect("it was open when it was asked for")
    }
}

/// The database could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotOpened {
    #[error(transparent)]
    Engine(#[from] rocksdb::Error),
    #[error("the logs cannot be checked")]
    Io(#[from] io::Error),
    #[error("the log {} is damaged at byte {}", .0.file.display(), .0.offset)]
    Damaged(wal::DamagedLog),
}

impl NotOpened {
    pub(crate) fn is_disk_full(&self) -> bool {
        match self {
            Self::Engine(error) => engine::is_disk_full(error),
            Self::Io(error) => {
                matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            Self::Damaged(_) => false,
        }
    }
}

impl Database {
    pub(crate) fn new(engine: Engine, path: Option<PathBuf>, options: &StoreOptions) -> Result<Self, NotOpened> {
        let damages = Damages::default();
        damages.note_lost(path.as_deref().map(lost::read).transpose()?.unwrap_or_default());
        path.as_deref().map_or(Ok(()), tables::remove_scratch)?;
        let (own, compacts) = (Mutex::new(engine.own()?), AtomicBool::new(true));
        let engine = ArcSwapOption::from_pointee(engine);
        let (has_begun, suspects, earlier_errors) = Default::default();
        Ok(Self { engine, path, options: options.clone(), compacts, has_begun, suspects, earlier_errors, own, damages })
    }

    /// Saves a copy of the node metadata beside the database, before the store closes.
    pub(crate) fn save_metadata(&self) -> Result<(), StoreError> {
        let Some(path) = &self.path else { return Ok(()) };
        let engine = self.open()?;
        if let Err(error) = engine
            .own()
            .map_err(NotOpened::from)
            .and_then(|own| Ok(lost::save_metadata(path, engine.position(), &own)?))
        {
            tracing::warn!(%error, "could not save a copy of the node metadata");
        }
        Ok(())
    }

    /// Updates the copy of the node metadata after a write.
    pub(crate) fn note_metadata<'a>(&self, written: impl Iterator<Item = (Vec<u8>, &'a Bytes)>) {
        let mut written = written.peekable();
        if written.peek().is_some() {
            self.own.lock().extend(written.map(|(key, value)| (key, value.clone())));
        }
    }

    /// Enables automatic compactions, also for later reopenings.
    pub(crate) fn begin_compactions(&self) {
        self.compacts.store(true, Ordering::Relaxed);
        if let Some(Err(error)) = self.engine.load().as_ref().map(|engine| engine.begin_compactions()) {
            tracing::warn!(%error, "table files are not compacted until the database is opened again");
        }
    }

    /// Enables automatic compactions once after a start, when they are due. Each stop or crash leaves a small table
    /// file, which may set off a compaction just when the caches are empty and the node has to catch up. So compactions
    /// wait for a while, or for a memtable of writes.
    pub(crate) fn begin_compactions_if_due(&self, passed: Duration, written_bytes: u64) {
        const NEW_FILES_MAX: u64 = 8;
        let is_due = || {
            passed >= self.options.compact_after
                || written_bytes >= self.options.memtable_bytes as u64
                || self.open().is_ok_and(|engine| engine.level_zero_files() >= NEW_FILES_MAX)
        };
        if !self.has_begun.load(Ordering::Relaxed) && self.compacts() && is_due() {
            self.has_begun.store(true, Ordering::Relaxed);
            self.begin_compactions();
        }
    }

    /// See [`Engine::fit_index`].
    pub(crate) fn fit_index(&self) {
        self.engine.load().iter().for_each(|engine| engine.fit_index(&self.options));
    }

    pub(crate) fn compacts(&self) -> bool {
        self.compacts.load(Ordering::Relaxed)
    }

    /// Adds the table of the index, unless it is there.
    pub(crate) fn create_index(&self, engine: &Engine) -> Result<(), rocksdb::Error> {
        if engine.index().is_some() { Ok(()) } else { engine.create_index(&self.options, self.compacts()) }
    }

    /// Adds the table of pages, unless that table exists.
    pub(crate) fn create_pages(&self, engine: &Engine) -> Result<(), rocksdb::Error> {
        if engine.pages().is_some() {
            return Ok(());
        }
        // The repair of a manifest relies on the order of the tables.
        self.path.iter().try_for_each(|_| self.create_index(engine))?;
        engine.create_pages(&self.options, self.compacts())
    }

    /// Keeps `bytes` zeros ahead of the write-ahead log, where that makes syncs faster.
    pub(crate) fn preallocate(&self, bytes: u64) {
        // While the database is open, no other thread checks or replays the logs.
        let (Some(path), Ok(_open)) = (&self.path, self.open()) else { return };
        if preallocation::overwrites_in_place(path)
            && let Err(error) = preallocation::extend(path, bytes)
        {
            tracing::debug!(%error, "the log is not preallocated");
        }
    }

    /// Asks for a search for damaged table files.
    pub(crate) fn suspect(&self) {
        self.suspects.store(true, Ordering::Relaxed);
    }

    /// Whether damage was met since the last call whose error named no file.
    pub(crate) fn take_suspicion(&self) -> bool {
        self.suspects.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn count_errors(&self, count: u64) {
        self.earlier_errors.fetch_add(count, Ordering::Relaxed);
    }

    /// RocksDB's statistics; none while the database is reopened.
    pub(crate) fn properties(&self) -> Vec<(&'static str, u64)> {
        self.open().map(|engine| engine.properties(self.earlier_errors.load(Ordering::Relaxed))).unwrap_or_default()
    }

    /// The open database.
    ///
    /// # Errors
    /// `Reopening` for a moment after a failure.
    pub(crate) fn open(&self) -> Result<Open, StoreError> {
        let engine = self.engine.load();
        if engine.is_some() { Ok(Open(engine)) } else { Err(StoreError::Reopening) }
    }

    /// Drops the block cache and the page cache, so that later reads come from the disk.
    pub(crate) fn forget_blocks(&self) {
        if let Some(Err(error)) = self.path.as_deref().map(tables::drop_cached_pages) {
            tracing::warn!(%error, "some files stay in the page cache, where damage on the disk does not show");
        }
        if let Some(engine) = &*self.engine.load() {
            engine.forget_blocks(&self.options);
        }
    }

    /// The open database, to read records of this part.
    ///
    /// # Errors
    /// `Reopening` for a moment after a failure; `LostTable` if something of the part may be missing.
    pub(crate) fn open_part(&self, part: StoredPart) -> Result<Open, StoreError> {
        let engine = self.open()?;
        // Checked second: lost files are noted before a new engine is used.
        match self.damages.lost(part) {
            Some(file) => Err(StoreError::LostTable { file }),
            None => Ok(engine),
        }
    }

    /// Converts a failed read from `engine` into a store error, and records a damaged table file.
    pub(crate) fn failed(&self, engine: &Engine, source: rocksdb::Error) -> StoreError {
        match engine::damaged_table(&source) {
            Some(file) => {
                self.note_damage(engine, &file, &source);
                StoreError::DamagedTable { file, source }
            }
            None if engine::is_corruption(&source) => {
                self.suspect();
                StoreError::DamagedTable { file: "that holds it".to_owned(), source }
            }
            None => source.into(),
        }
    }

    fn note_damage(&self, engine: &Engine, file: &str, error: &rocksdb::Error) {
        if self.damages.knows(file) {
            return;
        }
        match engine.files().unwrap_or_default().into_iter().find(|found| engine::file_name(found) == file) {
            Some(found) => self.damages.note(found, error),
            // A compaction has read the file's contents, or has not begun to use the file.
            None => tracing::warn!(file, %error, "a table file is damaged that is not in use any more"),
        }
    }

    /// Reads the data that only a start reads, and tries to open every table file. Records any damage. Not for threads
    /// that run async tasks.
    ///
    /// # Errors
    /// The check could not run. That does not imply damage.
    pub(crate) fn rehearse_start(&self) -> Result<(), NotOpened> {
        let engine = self.open().map_err(io::Error::other)?;
        for read in [engine.own().map(drop), Hints::load(&engine).map(drop)] {
            if let Err(error) = read {
                self.failed(&engine, error);
            }
        }
        // Flush, so that the next start needs no old log. If the flush fails, the next write fails too, and reports the
        // error.
        drop(engine.flush());
        drop(engine);
        self.search_damage()
    }

    /// Notes the table files that cannot be opened. Not for threads that run async tasks.
    pub(crate) fn search_damage(&self) -> Result<(), NotOpened> {
        let Some(path) = &self.path else { return Ok(()) };
        let found = tables::unopenable(path, &self.options)?;
        for file in self.open().map_err(io::Error::other)?.files()? {
            if let Some((_, error)) = found.iter().find(|(name, _)| name == engine::file_name(&file)) {
                self.damages.note(file, error);
            }
        }
        Ok(())
    }

    /// Reopens the database without compactions if the write `error` comes from a table file. False for other errors.
    pub(crate) fn reopen_without_compactions(&self, error: &rocksdb::Error) -> Result<bool, NotOpened> {
        let file = engine::failed_table(error);
        if self.path.is_none() || (file.is_none() && !engine::is_corruption(error)) {
            return Ok(false);
        }
        if let Ok(engine) = self.open() {
            self.failed(&engine, error.clone());
        }
        self.compacts.store(false, Ordering::Relaxed);
        tracing::error!(file, %error, "table files are not compacted after this error: reads will get slower");
        self.reopen()?;
        Ok(true)
    }

    /// Reopens the database, after its last reader has finished.
    ///
    /// # Errors
    /// [`NotOpened`]: the database stays closed, and the caller may retry.
    pub(crate) fn reopen(&self) -> Result<(), NotOpened> {
        let (path, _) = self.closed(|_| ());
        self.install(open(path, &self.options)?)
    }

    /// Removes damaged table files and reopens the database. Compactions resume if no damage is left.
    ///
    /// # Errors
    /// [`NotOpened`]: the database stays closed, and the caller may retry.
    pub(crate) fn remove(&self, files: &[String]) -> Result<(), NotOpened> {
        let (path, last) = self.closed(|engine| (engine.files(), engine.position()));
        let (mut gone, at) = match last {
            Some((live, at)) => (live?, at),
            None => (Vec::new(), Position::default()),
        };
        gone.retain(|file| files.iter().any(|name| name == engine::file_name(file)));
        let is_metadata = gone.iter().any(engine::is_metadata);
        if is_metadata {
            lost::save_metadata(path, at, &self.own.lock())?;
        }
        if gone.iter().any(engine::is_of_index) {
            index::mark_incomplete(path)?;
        }
        // The manifest must end in a complete change before another is appended.
        check_logs(path)?;
        let engine = manifest::open_without(path, &gone, || open(path, &self.options))?;
        if is_metadata {
            engine.write_metadata(&self.own.lock())?;
        }
        let live = engine.files()?;
        self.damages.retain(files, |name| live.iter().any(|file| engine::file_name(file) == name));
        lost::forget(path, files, &self.damages.all_lost())?;
        if self.damages.is_empty() {
            self.compacts.store(true, Ordering::Relaxed);
        }
        self.install(engine)
    }

    fn install(&self, engine: Engine) -> Result<(), NotOpened> {
        self.damages.note_lost(lost::read(self.path.as_deref().expect("a database in memory does not fail"))?);
        if self.compacts.load(Ordering::Relaxed) {
            engine.begin_compactions()?;
        }
        self.engine.store(Some(Arc::new(engine)));
        Ok(())
    }

    /// Reopens the database read-only. If that fails, it stays closed until [`Self::reopen`].
    pub(crate) fn reopen_read_only(&self) {
        let (path, _) = self.closed(|_| ());
        // Cuts off preallocated zeros. If that fails and matters, opening says so.
        drop(check_logs(path));
        match sync_logs(path).map_err(NotOpened::from).and_then(|()| Ok(Engine::open_to_read(path, &self.options)?)) {
            Ok(engine) => self.engine.store(Some(Arc::new(engine))),
            Err(error) => tracing::error!(%error, "nothing can be read until the disk has room"),
        }
    }

    /// Closes the database, after its last reader has finished. Returns its path and, if it was open, the result of
    /// `inspect`.
    fn closed<T>(&self, inspect: impl FnOnce(&Engine) -> T) -> (&Path, Option<T>) {
        let last = self.engine.swap(None).map(|mut engine| {
            // Do this first: another thread may hold the engine during a long compaction.
            engine.quiesce();
            loop {
                match Arc::try_unwrap(engine) {
                    Ok(engine) => {
                        self.count_errors(engine.background_errors());
                        break inspect(&engine);
                    }
                    Err(in_use) => engine = in_use,
                }
                thread::sleep(POLL_EVERY);
            }
        });
        (self.path.as_ref().expect("a database in memory does not fail"), last)
    }

    /// Whether the disk has space to reopen the database and write for a while.
    pub(crate) fn has_space(&self) -> bool {
        self.path.as_ref().is_some_and(|path| has_space(path).unwrap_or(false))
    }
}

/// Opens the database in `path`, after checking that its logs are whole, except for an end that a crash left
/// unfinished. Table files that cannot be opened are removed, see [`lost`].
pub(crate) fn open(path: &Path, options: &StoreOptions) -> Result<Engine, NotOpened> {
    check_logs(path)?;
    loop {
        // The caller needs the node metadata, so check that it is readable.
        let error = match Engine::open(path, options).and_then(|engine| engine.own().map(|_readable| engine)) {
            Ok(engine) => {
                lost::restore_metadata(path, &engine)?;
                index::clear_if_marked(path, &engine)?;
                return Ok(engine);
            }
            Err(error) => error,
        };
        let is_out =
            tables::blamed(path, &error, options).map(|file| lost::take_out(path, &file, options)).transpose()?;
        if is_out != Some(true) {
            return Err(error.into());
        }
    }
}

/// Cuts off what a crash has left unfinished in the logs and the manifest.
pub(crate) fn check_logs(database: &Path) -> Result<(), NotOpened> {
    wal::cut_unfinished(database)?.map_or(Ok(()), |damage| Err(NotOpened::Damaged(damage)))
}

/// Syncs the logs. Their last batch may be complete but not durable, and a reopened database would show it.
fn sync_logs(database: &Path) -> io::Result<()> {
    wal::logs(database)?.iter().try_for_each(|log| File::open(log)?.sync_all())
}

fn has_space(database: &Path) -> io::Result<bool> {
    let mut needed = SPARE_BYTES as u64;
    for log in wal::logs(database)? {
        needed += fs::metadata(log)?.len();
    }
    let disk = statvfs(database)?;
    if disk.blocks_available().saturating_mul(disk.fragment_size()) < needed {
        return Ok(false);
    }
    // A quota does not show otherwise.
    let probe = database.with_extension("room");
    let written = File::create(&probe).and_then(|mut file| {
        file.write_all(&vec![1; SPARE_BYTES])?;
        file.sync_all()
    });
    fs::remove_file(&probe)?;
    Ok(written.is_ok())
}
