//! Table file check: finds the files that RocksDB cannot open.
//!
//! A start opens only a few table files, and some errors name no file: a table's properties are parsed before their
//! checksum is checked. So the files are tried in a scratch database, which has a copy of the manifest with all but a
//! few files removed, and links to those few. If the scratch database does not open, each of the few files is tried
//! alone.
//!
//! **Promise.** The number of file descriptors that the check takes does not grow with the database. The check changes
//! nothing in the database, and needs no working database.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf, absolute};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use parking_lot::Mutex;
use rocksdb::LiveFile;

use super::database::{NotOpened, check_logs};
use super::{Engine, manifest};
use crate::store::engine;
use crate::store::options::StoreOptions;

/// The maximum number of table files that are open at a time. They count among the process's other descriptors.
const AT_ONCE_MAX: usize = 24;

/// Allows one search at a time: the file descriptors suffice for only one.
static SEARCHING: Mutex<()> = Mutex::new(());

/// The table files that cannot be opened because they are damaged or missing, and why. If the database is open, a
/// missing one may just have been compacted. Not for threads that run async tasks.
///
/// # Errors
/// Not all files could be tried.
pub(crate) fn unopenable(database: &Path, options: &StoreOptions) -> Result<Vec<(String, rocksdb::Error)>, NotOpened> {
    let _alone = SEARCHING.lock();
    remove_scratch(database)?;
    let found = Scratch::of(database, options).and_then(|scratch| scratch.search());
    remove_scratch(database)?;
    found
}

/// The damaged table file behind an error of a database that does not compact, also if the error names none.
pub(crate) fn blamed(database: &Path, error: &rocksdb::Error, options: &StoreOptions) -> Option<String> {
    let search = || Some(unopenable(database, options).ok()?.pop()?.0);
    engine::damaged_table(error).or_else(|| engine::is_corruption(error).then(search)?)
}

/// Removes the scratch database that a search has left.
pub(crate) fn remove_scratch(database: &Path) -> io::Result<()> {
    match fs::remove_dir_all(scratch_path(database)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Drops the files of a database from the system's page cache, so that the next reads come from the disk.
pub(crate) fn drop_cached_pages(database: &Path) -> io::Result<()> {
    for entry in fs::read_dir(database)? {
        let entry = entry?;
        // Never RocksDB's lock file: to close it would release the lock.
        if entry.file_name().to_str().is_some_and(|name| name.ends_with(".sst") || name.starts_with("MANIFEST")) {
            match File::open(entry.path()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => posix_fadvise(file?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?,
            }
        }
    }
    Ok(())
}

fn scratch_path(database: &Path) -> PathBuf {
    database.with_extension("copy")
}

struct Scratch<'a> {
    path: PathBuf,
    files: Vec<LiveFile>,
    options: &'a StoreOptions,
}

impl<'a> Scratch<'a> {
    fn of(database: &Path, options: &'a StoreOptions) -> Result<Self, NotOpened> {
        let (path, database) = (scratch_path(database), absolute(database)?);
        fs::create_dir(&path)?;
        manifest::copy(&database, &path)?;
        check_logs(&path)?;
        // No table file is there yet, so none is opened.
        let files = Engine::open_tables(&path, options, false)?.files()?;
        files.iter().map(engine::file_name).try_for_each(|name| symlink(database.join(name), path.join(name)))?;
        Ok(Self { path, files, options })
    }

    fn search(&self) -> Result<Vec<(String, rocksdb::Error)>, NotOpened> {
        // If opening fails without any table file, the cause is not a table file.
        self.open_with(0..0)??;
        let mut found = Vec::new();
        for first in (0..self.files.len()).step_by(AT_ONCE_MAX) {
            let group = first..self.files.len().min(first + AT_ONCE_MAX);
            if self.open_with(group.clone())?.is_ok() {
                continue;
            }
            for index in group {
                match self.open_with(index..index + 1)? {
                    Err(error) if engine::is_corruption(&error) || engine::damaged_table(&error).is_some() => {
                        found.push((engine::file_name(&self.files[index]).to_owned(), error));
                    }
                    opened => opened?,
                }
            }
        }
        Ok(found)
    }

    fn open_with(&self, kept: Range<usize>) -> io::Result<Result<(), rocksdb::Error>> {
        let others = [&self.files[..kept.start], &self.files[kept.end..]];
        manifest::while_without(&self.path, &others, || Engine::open_tables(&self.path, self.options, true).map(drop))
    }
}
