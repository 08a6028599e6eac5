//! Data directory: its files, its creation, and the checks at a start. [`identity`] names its node, [`witness`] detects
//! a restored backup, and [`open_error`] lists the refusals.
//!
//! ```text
//! DIR/identity    whose data it is (see self::identity)
//! DIR/db/         the database (see super::engine)
//! DIR/lock        held by the process that uses the directory; holds its process id
//! DIR/db.new/     the database while `--init` makes it
//! DIR/db.lost     which table files could not be opened, until they are repaired (see super::repair::lost)
//! DIR/db.reindex  while a damaged file of the index is removed (see super::repair::index)
//! DIR/db.own      a copy of the node metadata, while the database is closed (see super::repair::lost)
//! DIR/db.copy/    for a moment, while the store checks whether it would open again
//! DIR/db.reserve  space held for deletes, on a disk that may soon be full (see super::commit::reserve)
//! DIR/db.room     for a moment, while a store whose disk was full probes for free space
//! DIR/db.next/    the database while one of format 1 is converted; then db.1 and identity.1 (see super::migrate)
//! ```
//!
//! **Promise.** A directory is used only by the node it was made for, under the facts it was made with, by one process,
//! and whole. An empty directory becomes a node's only on request: a node whose disk was lost or not mounted must not
//! come back empty under its old id, because the node has forgotten what it promised to others.
//!
//! **Rules.**
//! - *Upon `--init`*: the database is made as `db.new`, with its first layout. Then the identity is written, then
//!   `db.new` becomes `db`. A crash anywhere leaves a directory that says how far it came and from which nothing was
//!   served: before the identity, `--init` starts over; after it, any start finishes.
//! - *Upon every start*: refuse before anything is written, take the lock, check again, compare the identity, cut off
//!   what a crash left unfinished in the logs, open the database, and compare the nonce in it.
//!
//! A `lost+found` is ignored, so the directory may be a mount point.

pub(crate) mod identity;
pub(crate) mod open_error;
pub(crate) mod witness;

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_protocol::membership::layout::Layout;
use quorate_ring::NodeId;
use rand::TryRng;
use rand::rngs::SysRng;

use self::identity::{Identity, IdentityError, Nonce, sync_directory};
use self::open_error::OpenError;
use super::commit::reserve;
use super::engine::database::NotOpened;
use super::engine::wal::DamagedLog;
use super::engine::{self, Engine, database};
use super::membership::metadata::NodeRecord;
use super::options::StoreOptions;
use super::repair::index;

const DATABASE: &str = "db";
const DATABASE_UNFINISHED: &str = "db.new";
const LOCK: &str = "lock";

/// The node whose data a directory should hold, according to the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    /// The cluster's name.
    pub cluster: String,
    /// The node's id.
    pub node: NodeId,
}

/// The action that a start may take on a directory that holds no node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Init {
    /// Refuse the directory: the node must already exist.
    Existing,
    /// Make a new node there, and refuse a directory that holds one (`--init`).
    Fresh,
}

/// A directory that this process may use, with its database.
pub(super) struct Directory {
    pub(super) lock: File,
    pub(super) engine: Engine,
    /// The node record as the previous process left it.
    pub(super) last: NodeRecord,
    pub(super) identity: Identity,
    /// The directory was copied or restored, or moved to another file system.
    pub(super) is_moved: bool,
}

/// The path of the database in a data directory.
pub(super) fn database_path(directory: &Path) -> PathBuf {
    directory.join(DATABASE)
}

/// Opens the directory, or makes a node in it first.
pub(super) fn open(
    directory: &Path,
    expected: &Expected,
    init: Init,
    options: &StoreOptions,
) -> Result<Directory, OpenError> {
    decide(directory, init)?;
    // Not even the lock is written into a directory of an unknown format.
    read_identity(directory)?;
    if init == Init::Fresh {
        make(directory)?;
    }
    let database = database_path(directory);
    reserve::before_start(&database);
    let lock = take_lock(directory)?;
    if decide(directory, init)? == Step::Create {
        create(directory, expected, options)?;
    }
    let mut identity =
        read_identity(directory)?.ok_or_else(|| OpenError::IdentityMissing { directory: directory.to_owned() })?;
    compare(directory, &identity, expected)?;
    finish(directory)?;
    let (engine, last) = open_database(directory, identity.nonce, options)?;
    let file = directory.join(identity::FILE);
    let is_moved = witness::judge(&database, last.own.boot, engine.position())
        .and_then(|verdict| identity.check_marker(directory, &database, verdict))
        .map_err(|error| failed(directory, "look at", &file, error))?;
    Ok(Directory { lock, engine, last, identity, is_moved })
}

/// The contents of a data directory.
#[derive(Debug, PartialEq, Eq)]
enum Contents {
    Nothing,
    /// The files that `--init` leaves when it is interrupted before the identity is written.
    Unfinished,
    /// A node with an identity file. `whole` is false if `--init` was interrupted after it wrote the identity.
    Node {
        whole: bool,
    },
    DatabaseOnly,
    Other {
        entry: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    Open,
}

fn inspect(directory: &Path) -> io::Result<Contents> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contents::Nothing),
        Err(error) => return Err(error),
    };
    let names: Vec<String> =
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect::<io::Result<_>>()?;
    let has = |name: &str| names.iter().any(|found| found == name);
    if has(identity::FILE) {
        return Ok(Contents::Node { whole: has(DATABASE) || !has(DATABASE_UNFINISHED) });
    }
    if has(DATABASE) {
        return Ok(Contents::DatabaseOnly);
    }
    let known = [LOCK, "lost+found", DATABASE_UNFINISHED, identity::FILE_UNFINISHED, reserve::BALLAST];
    if let Some(entry) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Ok(Contents::Other { entry: entry.clone() });
    }
    let unfinished = has(DATABASE_UNFINISHED) || has(identity::FILE_UNFINISHED);
    Ok(if unfinished { Contents::Unfinished } else { Contents::Nothing })
}

/// Decides whether to create, open or refuse the directory. Changes nothing.
fn decide(directory: &Path, init: Init) -> Result<Step, OpenError> {
    let contents = inspect(directory).map_err(|error| failed(directory, "list", directory, error))?;
    let directory = directory.to_owned();
    match (contents, init) {
        (Contents::Nothing | Contents::Unfinished, Init::Fresh) => Ok(Step::Create),
        (Contents::Nothing, Init::Existing) => Err(OpenError::NoNode { directory }),
        (Contents::Unfinished, Init::Existing) => Err(OpenError::InitInterrupted { directory }),
        (Contents::Node { whole: false }, _) | (Contents::Node { whole: true }, Init::Existing) => Ok(Step::Open),
        (Contents::Node { whole: true }, Init::Fresh) => Err(already_initialised(directory)),
        (Contents::DatabaseOnly, _) => Err(OpenError::IdentityMissing { directory }),
        (Contents::Other { entry }, _) => Err(OpenError::Foreign { directory, entry }),
    }
}

pub(super) fn check(directory: &Path, init: Init) -> Result<(), OpenError> {
    decide(directory, init).map(drop)
}

/// Whether no node was created in the directory yet. If so, also makes sure that a node could be created: the directory
/// exists, and this process can write there.
pub(super) fn is_empty(directory: &Path) -> Result<bool, OpenError> {
    if !matches!(decide(directory, Init::Fresh), Ok(Step::Create)) {
        return Ok(false);
    }
    make(directory)?;
    take_lock(directory).map(|_released| true)
}

fn already_initialised(directory: PathBuf) -> OpenError {
    match read_identity(&directory) {
        Ok(Some(Identity { cluster, node, .. })) => OpenError::AlreadyInitialised { directory, cluster, node },
        Ok(None) => OpenError::IdentityMissing { directory },
        Err(error) => error,
    }
}

pub(super) fn read_identity(directory: &Path) -> Result<Option<Identity>, OpenError> {
    Identity::read(directory).map_err(|error| {
        let directory = directory.to_owned();
        match error {
            IdentityError::UnsupportedFormat { found } => OpenError::UnsupportedFormat { directory, found },
            source @ (IdentityError::Unreadable { .. }
            | IdentityError::Malformed { .. }
            | IdentityError::BadChecksum) => OpenError::IdentityDamaged { directory, source },
        }
    })
}

/// Makes sure that the directory exists, durably.
fn make(directory: &Path) -> Result<(), OpenError> {
    if directory.exists() {
        return Ok(());
    }
    let made = fs::create_dir_all(directory);
    let parent = directory.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    made.and_then(|()| sync_directory(parent)).map_err(|error| failed(directory, "make", directory, error))
}

pub(super) fn take_lock(directory: &Path) -> Result<File, OpenError> {
    let path = directory.join(LOCK);
    let failed = |error| failed(directory, "lock", &path, error);
    let mut lock = File::options().create(true).truncate(false).read(true).write(true).open(&path).map_err(failed)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let process = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
            return Err(OpenError::Locked { directory: directory.to_owned(), process });
        }
        Err(TryLockError::Error(error)) => return Err(failed(error)),
    }
    let noted = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
    noted.map(|()| lock).map_err(failed)
}

/// Makes a database and an identity in a directory that holds neither.
fn create(directory: &Path, expected: &Expected, options: &StoreOptions) -> Result<(), OpenError> {
    let database = directory.join(DATABASE_UNFINISHED);
    match fs::remove_dir_all(&database) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(failed(directory, "remove", &database, error));
        }
        Ok(()) | Err(_) => {}
    }
    let nonce = fresh_nonce();
    let engine = Engine::create(&database, options).map_err(|error| engine_failed(directory, error))?;
    let Expected { cluster, node } = expected.clone();
    let first = options.first_layout.as_deref();
    let generation = first.map(|layout| layout.generation(node)).unwrap_or_default();
    let record = NodeRecord {
        nonce,
        own: quorate_node::replica::metadata::NodeRecord::of_generation(generation, options.rules),
    };
    record.store_with(first, &engine).map_err(|error| engine_failed(directory, error))?;
    let version = first.map(Layout::version).unwrap_or_default();
    index::create_empty(&engine, options).map_err(|error| engine_failed(directory, error))?;
    drop(engine);
    let mut identity = Identity { version, cluster, node, nonce, place: None };
    identity
        .write_here(directory, &database)
        .map_err(|error| failed(directory, "write", &directory.join(identity::FILE), error))
}

/// Does the last step of `--init`, if it was not done yet.
fn finish(directory: &Path) -> Result<(), OpenError> {
    let (database, unfinished) = (database_path(directory), directory.join(DATABASE_UNFINISHED));
    if database.exists() {
        return Ok(());
    }
    if !unfinished.exists() {
        return Err(OpenError::DatabaseMissing { directory: directory.to_owned() });
    }
    let renamed = fs::rename(&unfinished, &database).and_then(|()| sync_directory(directory));
    renamed.map_err(|error| failed(directory, "rename", &unfinished, error))
}

pub(super) fn fresh_nonce() -> Nonce {
    let mut bytes = [0; 16];
    SysRng.try_fill_bytes(&mut bytes).expect("the system has randomness");
    Nonce(u128::from_le_bytes(bytes))
}

pub(super) fn compare(directory: &Path, identity: &Identity, expected: &Expected) -> Result<(), OpenError> {
    let directory = directory.to_owned();
    if identity.cluster != expected.cluster {
        return Err(OpenError::OtherCluster {
            directory,
            here: identity.cluster.clone(),
            expected: expected.cluster.clone(),
        });
    }
    if identity.node != expected.node {
        return Err(OpenError::OtherNode { directory, here: identity.node, expected: expected.node });
    }
    Ok(())
}

fn open_database(directory: &Path, nonce: Nonce, options: &StoreOptions) -> Result<(Engine, NodeRecord), OpenError> {
    let path = database_path(directory);
    let engine = database::open(&path, options).map_err(|error| not_opened(directory, error))?;
    let last = NodeRecord::load(&engine).map_err(|error| engine_failed(directory, error))?;
    let last = last.ok_or_else(|| OpenError::EntryDamaged { directory: directory.to_owned(), entry: "node record" })?;
    if last.nonce != nonce {
        return Err(OpenError::ForeignDatabase { directory: directory.to_owned() });
    }
    Ok((engine, last))
}

pub(super) fn failed(directory: &Path, action: &'static str, path: &Path, source: io::Error) -> OpenError {
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            OpenError::DiskFull { directory: directory.to_owned() }
        }
        _ => OpenError::Io { action, path: path.to_owned(), source },
    }
}

/// Converts the reason why the database was not opened into the error of a start.
pub(super) fn not_opened(directory: &Path, error: NotOpened) -> OpenError {
    match error {
        NotOpened::Engine(error) => engine_failed(directory, error),
        NotOpened::Io(error) => failed(directory, "check the logs in", &database_path(directory), error),
        NotOpened::Damaged(DamagedLog { file, offset }) => OpenError::LogDamaged { file, offset },
    }
}

/// Converts a failure of RocksDB into the error of a start.
pub(super) fn engine_failed(directory: &Path, source: rocksdb::Error) -> OpenError {
    let directory = directory.to_owned();
    if engine::is_disk_full(&source) {
        OpenError::DiskFull { directory }
    } else if engine::is_locked(&source) {
        OpenError::Locked { directory, process: None }
    } else if engine::is_refused_by_system(&source) {
        OpenError::DatabaseUnusable { directory, source }
    } else {
        OpenError::DatabaseDamaged { directory, source }
    }
}
