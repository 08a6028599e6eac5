//! Conversion of a data directory from format 1 to format 16, at its first start.
//!
//! **Promise.** All that the directory held is there afterwards: values, siblings, tombstones, hints, what was promised
//! and accepted in Paxos, and which boots, key epochs and ballots the node has used. A crash or a full disk at any
//! moment loses nothing. The database of format 1 is only read, and kept.
//!
//! ```text
//! step           identity     db           db.next      db.1
//! (before)       format 1     format 1
//! Copy           format 1     format 1     format 16
//! KeepIdentity   format 1     format 1     format 16                 a copy of the identity is `identity.1`
//! Commit         format 16    format 1     format 16
//! SetAside       format 16                 format 16    format 1
//! PutInPlace     format 16    format 16                 format 1
//! ```
//!
//! **Rules.**
//! - *Upon an identity of format 1*: take the lock, and do all steps. Never trust a `db.next` that is there: the old
//!   release may have served since it was written.
//! - *Upon a failure before the commit*: remove what was made. The old release starts as if nothing had happened.
//! - *Upon a later identity beside a `db.next`*: do the steps behind the commit.
//! - *Upon a directory that never served*: refuse it. Its peers may have known it for a replaced disk, and what they
//!   remembered of each other is not converted.
//!
//! **Invariants.**
//! - Equal bytes mean different things in the two formats, so no release may read the database of the other. The new
//!   database has a new nonce: each identity fits its own database only, however files are moved.
//! - The new database is never called `db.new`. The old release would take that for its own.
//!
//! **Deliberately missing.** Going on with a copy that was interrupted; removing `db.1`, which is left to the operator.

mod copy;
mod error;
mod founding;
mod legacy;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::{fs, io};

pub use error::ConversionError;
use quorate_config::Config;
use quorate_protocol::membership::layout::Layout;

use crate::store::directory::identity::{Identity, Nonce, replace_file, sync_directory};
use crate::store::directory::open_error::OpenError;
use crate::store::directory::{self, Expected, Init, database_path, failed, identity, read_identity};
use crate::store::options::StoreOptions;

/// The format that is converted.
const FROM_FORMAT: u32 = 1;

const DATABASE_NEXT: &str = "db.next";
const DATABASE_KEPT: &str = "db.1";
const IDENTITY_KEPT: &str = "identity.1";

/// The files that a conversion may leave behind if it did not commit.
const UNFINISHED: [&str; 3] = [DATABASE_NEXT, "identity.1.new", identity::FILE_UNFINISHED];
/// The files that may be left behind when an operator has gone back to format 1, see [`crate::store::repair::lost`].
const NOTES_OF_LATER_FORMATS: [&str; 2] = ["db.own", "db.lost"];

/// Converts the node's data directory if it has format 1, or finishes a conversion that was interrupted. Leaves any
/// other directory untouched, for [`Store::open`](crate::store::Store::open) to judge. Takes time that grows with the
/// data.
///
/// # Errors
/// Nothing is lost. Either the directory still has format 1, or the next start finishes the conversion.
pub(super) fn convert(config: &Config, init: Init, options: &StoreOptions) -> Result<(), OpenError> {
    let directory = &config.node.data_dir;
    if Stage::of(directory).is_none() {
        return Ok(());
    }
    let _lock = directory::take_lock(directory)?;
    match Stage::of(directory) {
        Some(Stage::Unconverted) => Conversion::prepare(config, init, options)?.run(),
        Some(Stage::Committed) => finish(directory),
        None => Ok(()),
    }
}

/// How far a directory is, if anything is left to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unconverted,
    Committed,
}

impl Stage {
    fn of(directory: &Path) -> Option<Self> {
        match read_identity(directory) {
            Err(OpenError::UnsupportedFormat { found: FROM_FORMAT, .. }) => Some(Self::Unconverted),
            Ok(Some(_)) if directory.join(DATABASE_NEXT).exists() => Some(Self::Committed),
            Ok(_) | Err(_) => None,
        }
    }
}

/// A directory of format 1 that fits its configuration, under its lock.
struct Conversion<'a> {
    directory: &'a Path,
    /// The contents of the file `identity` before the conversion.
    old_text: Vec<u8>,
    old_nonce: Nonce,
    identity: Identity,
    layout: Layout,
    options: &'a StoreOptions,
}

impl<'a> Conversion<'a> {
    /// Prepares a conversion with all the checks that need no open database. Changes nothing.
    fn prepare(config: &'a Config, init: Init, options: &'a StoreOptions) -> Result<Self, OpenError> {
        let directory = config.node.data_dir.as_path();
        let file = directory.join(identity::FILE);
        let old_text = fs::read(&file).map_err(|error| failed(directory, "read", &file, error))?;
        let old = legacy::Identity::parse(&old_text)
            .map_err(|source| OpenError::IdentityDamaged { directory: directory.to_owned(), source })?;
        let (cluster, node) = (old.cluster.clone(), old.node);
        if init == Init::Fresh {
            return Err(OpenError::AlreadyInitialised { directory: directory.to_owned(), cluster, node });
        }
        let version = quorate_protocol::ProtocolVersion::NEWEST;
        let identity = Identity { version, cluster, node, nonce: directory::fresh_nonce(), place: None };
        let expected = Expected { cluster: config.cluster.id.to_string(), node: config.node.id };
        directory::compare(directory, &identity, &expected)?;
        founding::compare(config, &old)?;
        if directory.join(DATABASE_KEPT).exists() {
            return Err(ConversionError::KeptBefore { directory: directory.to_owned() }.into());
        }
        if !database_path(directory).exists() {
            return Err(OpenError::DatabaseMissing { directory: directory.to_owned() });
        }
        let layout = founding::layout(config).map_err(ConversionError::from)?;
        Ok(Self { directory, old_text, old_nonce: old.nonce, identity, layout, options })
    }

    fn run(&self) -> Result<(), OpenError> {
        let directory = self.directory;
        tracing::info!(
            directory = %directory.display(),
            from = FROM_FORMAT,
            to = identity::FORMAT,
            "converting the data directory: the node serves nothing until that is done"
        );
        match self.copy().and_then(|()| self.keep_identity()).and_then(|()| self.commit()) {
            Ok(()) => finish(directory),
            // The commit may fail after it has renamed the identity.
            Err(error) if Stage::of(directory) != Some(Stage::Unconverted) => Err(error),
            Err(error) => {
                // The old release may need the room.
                if let Err(error) = remove(directory, &UNFINISHED) {
                    tracing::warn!(%error, "could not remove the files of the conversion");
                }
                Err(error::explain(error))
            }
        }
    }

    fn copy(&self) -> Result<(), OpenError> {
        remove(self.directory, &UNFINISHED)?;
        copy::write_next(self)?;
        // Only now is it certain that `db` has format 1, and so that the notes of format 16 do not describe `db`.
        remove(self.directory, &NOTES_OF_LATER_FORMATS)?;
        sync(self.directory)
    }

    fn keep_identity(&self) -> Result<(), OpenError> {
        let kept = self.directory.join(IDENTITY_KEPT);
        replace_file(&kept, &self.old_text).map_err(|error| failed(self.directory, "write", &kept, error))
    }

    fn commit(&self) -> Result<(), OpenError> {
        let written = self.identity.clone().write_here(self.directory, &self.directory.join(DATABASE_NEXT));
        written.map_err(|error| failed(self.directory, "write", &self.directory.join(identity::FILE), error))
    }
}

/// Does the steps behind the commit that were not done yet.
fn finish(directory: &Path) -> Result<(), OpenError> {
    // The process that committed may have died before it synced.
    sync(directory)?;
    set_aside(directory)?;
    rename(directory, &directory.join(DATABASE_NEXT), &database_path(directory))?;
    tracing::info!(
        directory = %directory.display(),
        "the data directory is converted; delete db.1 and identity.1 in it when you no longer want to go back"
    );
    Ok(())
}

fn set_aside(directory: &Path) -> Result<(), OpenError> {
    let database = database_path(directory);
    if database.exists() { rename(directory, &database, &directory.join(DATABASE_KEPT)) } else { Ok(()) }
}

/// Removes the named files and directories, if they exist.
fn remove(directory: &Path, names: &[&str]) -> Result<(), OpenError> {
    for name in names {
        let path = directory.join(name);
        match if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) } {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed(directory, "remove", &path, error));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

fn rename(directory: &Path, from: &Path, to: &Path) -> Result<(), OpenError> {
    fs::rename(from, to).map_err(|error| failed(directory, "rename", from, error))?;
    sync(directory)
}

fn sync(directory: &Path) -> Result<(), OpenError> {
    sync_directory(directory).map_err(|error| failed(directory, "sync", directory, error))
}
