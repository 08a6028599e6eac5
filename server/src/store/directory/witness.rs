//! Rollback detection: notices at a start that the database was restored from a backup.
//!
//! The *witness* is an empty directory among the database's files. Its name holds the database's *position*, a number
//! that grows with each synced write.
//!
//! ```text
//! witness-BOOT-POSITION-INODE-BIRTH
//! ```
//!
//! **Promise.** A backup that is written over the files of a database is noticed, although the files keep their inodes.
//! A change of owners, modes, labels or times is not mistaken for a restore. The times of a file cannot tell these two
//! cases apart.
//!
//! The store renames the witness as it writes. A restore brings an earlier name back, as a new directory whose inode
//! and birth time differ from those in its name. A restore that omits the witness leaves behind a witness that is ahead
//! of the database.
//!
//! The witness is a directory so that no copy can be a hard link to it. The witness is never synced, because an earlier
//! name is true as well.
//!
//! **Deliberately missing.** A restore that undoes only the last [`RENAME_EVERY`] of writes before a crash.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{fs, io};

use quorate_protocol::BootId;
use quorate_protocol::membership::incarnation::Position;

const PREFIX: &str = "witness-";

/// The least time between two renames, so that a busy store does not rename at each sync.
const RENAME_EVERY: Duration = Duration::from_millis(100);

/// The witness's verdict on a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The database is as the last process left it.
    Same,
    /// The database was copied or restored.
    Copied,
    /// The last process kept no witness, or the file system does not know when a file was made.
    Unknown,
}

/// Checks a database that was last started as `boot`, and is `at` this position.
pub(crate) fn judge(database: &Path, boot: BootId, at: Position) -> io::Result<Verdict> {
    let mut verdict = Verdict::Unknown;
    for name in names(database)? {
        let (inode, born) = id(&database.join(&name))?;
        let numbers: Vec<u64> = name.split('-').filter_map(|number| number.parse().ok()).collect();
        let &[its_boot, position, its_inode, its_birth] = numbers.as_slice() else { continue };
        if (its_inode, its_birth) != (inode, born) || (its_boot, position) > (boot.0.into(), at.0) {
            return Ok(Verdict::Copied);
        }
        // An inode alone proves nothing: its number is used again.
        if its_boot == u64::from(boot.0) && born != 0 {
            verdict = Verdict::Same;
        }
    }
    Ok(verdict)
}

/// The witness of a running store.
pub(crate) struct Witness {
    path: PathBuf,
    boot: BootId,
    id: (u64, u64),
    due: Instant,
}

impl Witness {
    /// Makes the witness of this start, in place of all others.
    pub(crate) fn begin(database: &Path, boot: BootId, at: Position) -> io::Result<Self> {
        names(database)?.iter().try_for_each(|name| fs::remove_dir_all(database.join(name)))?;
        let path = database.join(PREFIX);
        fs::create_dir(&path)?;
        let mut witness = Self { id: id(&path)?, path, boot, due: Instant::now() };
        witness.advance(at);
        Ok(witness)
    }

    /// Notes that the database is durable up to `at`, unless something was noted a moment ago.
    pub(crate) fn follow(&mut self, at: Position) {
        let now = Instant::now();
        if now >= self.due {
            self.due = now + RENAME_EVERY;
            self.advance(at);
        }
    }

    /// Notes that the database is durable up to `at`.
    pub(crate) fn advance(&mut self, at: Position) {
        let next = self.path.with_file_name(format!("{PREFIX}{}-{}-{}-{}", self.boot.0, at.0, self.id.0, self.id.1));
        match fs::rename(&self.path, &next) {
            Ok(()) => self.path = next,
            // A stale witness would hide a rollback.
            Err(_) => drop(fs::remove_dir(&self.path)),
        }
    }
}

fn names(database: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(database)?.collect::<io::Result<Vec<_>>>()?;
    let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
    Ok(names.filter(|name| name.starts_with(PREFIX)).collect())
}

/// The inode, and the birth in nanoseconds since 1970 or 0.
fn id(path: &Path) -> io::Result<(u64, u64)> {
    let file = fs::metadata(path)?;
    let born = file.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
    Ok((file.ino(), born.and_then(|born| born.as_nanos().try_into().ok()).unwrap_or(0)))
}
