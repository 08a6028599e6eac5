//! Errors of converting a data directory of format 1. After each error the directory still has format 1, and is whole.

use std::path::PathBuf;

use quorate_ring::PlacementError;

use crate::store::OpenError;

/// A data directory of format 1 was not converted. The release that wrote it can still start on it.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    /// With this configuration the node would look for keys in other places than where they were written.
    #[error(
        "{} has format 1 and was written with {key} = {written}, not {configured}; convert it with the configuration \
         that it last ran with, and change the cluster afterwards",
        directory.display()
    )]
    OtherSetting {
        /// The directory.
        directory: PathBuf,
        /// The key of the configuration.
        key: &'static str,
        /// The setting's value in format 1.
        written: u16,
        /// The setting's value in the current configuration.
        configured: u16,
    },
    /// The directory has never passed the identity check, so it may be the empty disk of a node that has lost its own.
    #[error(
        "{} has format 1 and has never served, so it may stand in for a lost disk; let it serve once under the release \
         that made it, or convert the other nodes and let a new one take its place with `quorate node replace`",
        directory.display()
    )]
    NeverServed {
        /// The directory.
        directory: PathBuf,
    },
    /// The name under which the old database is to be kept is taken.
    #[error(
        "{} has format 1 and holds the db.1 of an earlier conversion; the database of format 1 must be db: move db \
         out of the directory, keep it, and rename db.1 to db; or move db.1 out if db is that database already",
        directory.display()
    )]
    KeptBefore {
        /// The directory.
        directory: PathBuf,
    },
    /// The database holds something that the release of format 1 never wrote.
    #[error(
        "the {table} entry {key} in {} is not of format 1, so nothing was converted; stay with the release that wrote \
         the directory, or convert the other nodes and let a new one take its place with `quorate node replace`",
        directory.display()
    )]
    Unreadable {
        /// The directory.
        directory: PathBuf,
        /// The table of the entry.
        table: &'static str,
        /// The first bytes of the entry's key, in hexadecimal.
        key: String,
    },
    /// The disk became full.
    #[error(
        "the disk of {} has no room for a converted copy of the database, so nothing was converted; free as much \
         space as db takes there, and 256 MiB more, and start again",
        directory.display()
    )]
    NoRoom {
        /// The directory.
        directory: PathBuf,
    },
    /// The configured members cannot carry the replica counts.
    #[error(transparent)]
    Placement(#[from] PlacementError),
}

/// Converts a failure before the commit of the conversion into the error that the operator should see.
pub(super) fn explain(error: OpenError) -> OpenError {
    if let OpenError::DiskFull { directory } = error { ConversionError::NoRoom { directory }.into() } else { error }
}
