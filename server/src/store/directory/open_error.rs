//! Errors of opening a data directory: each message says which directory, what is wrong, and what to do.
//!
//! Whatever the reason, no data was changed and nothing was served.

use std::path::PathBuf;
use std::{fmt, io};

use quorate_ring::NodeId;

use super::identity::IdentityError;
use crate::store::migrate::format1::ConversionError;

/// The advice on how to go on without a node whose data is lost.
const LEAVE_OUT: &str = "leave this node stopped. If it has the only copy of some keys, keep this directory, and \
    restore a backup into a new cluster. If the others have its data, they serve on without it; lost are only its \
    hints, and writes at `any` or `one` that had reached no other node; to have all replicas again, move this data \
    directory away and start the node with --auto, or let a new node take its place with `quorate node replace`";

/// A data directory was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory holds no node, and the caller did not ask to create one.
    #[error(
        "{} holds no data of a node; if it stored data before, check its disk and path; if this node is new, or its \
         data is lost, start it with --auto: it then joins, is rebuilt from the others, or waits for `quorate \
         init`; --init makes a new node without asking them",
        directory.display()
    )]
    NoNode {
        /// The directory.
        directory: PathBuf,
    },
    /// `--init` was given, but the directory already holds a node.
    #[error(
        "{} already holds the data of {node} of cluster {cluster:?}; start it without --init, or choose an empty \
         directory for a new node",
        directory.display()
    )]
    AlreadyInitialised {
        /// The directory.
        directory: PathBuf,
        /// The directory's cluster.
        cluster: String,
        /// The directory's node.
        node: NodeId,
    },
    /// An earlier start with `--init` did not finish; nothing was ever served from the directory.
    #[error(
        "{} was not completely initialised; start the node with --auto, or with --init again if it has never served",
        directory.display()
    )]
    InitInterrupted {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory holds something other than a node's data.
    #[error(
        "{} holds {entry:?} and no data of a node; choose an empty directory, or the one in which the node's data is",
        directory.display()
    )]
    Foreign {
        /// The directory.
        directory: PathBuf,
        /// The name of one entry in the directory.
        entry: String,
    },
    /// The directory belongs to another cluster.
    #[error(
        "{} belongs to cluster {here:?} and this node to {expected:?}; correct cluster.id or the data directory",
        directory.display()
    )]
    OtherCluster {
        /// The directory.
        directory: PathBuf,
        /// The directory's cluster.
        here: String,
        /// The configured cluster.
        expected: String,
    },
    /// The directory belongs to another node.
    #[error("{} belongs to {here} and this node is {expected}; correct the node's id or its data \
        directory", directory.display())]
    OtherNode {
        /// The directory.
        directory: PathBuf,
        /// The directory's node.
        here: NodeId,
        /// The configured node.
        expected: NodeId,
    },
    /// The identity file is unusable.
    #[error(
        "the identity file in {} cannot be trusted; check that this user may read it, or restore that file from this \
         very directory's past if you can, otherwise {LEAVE_OUT}",
        directory.display()
    )]
    IdentityDamaged {
        /// The directory.
        directory: PathBuf,
        /// The problem with the identity file.
        #[source]
        source: IdentityError,
    },
    /// Another version has made the directory.
    #[error("{} was written in format {found} by another version; start that version", directory.display())]
    UnsupportedFormat {
        /// The directory.
        directory: PathBuf,
        /// The directory's format number.
        found: u32,
    },
    /// The directory has format 1, and was not converted.
    #[error(transparent)]
    Conversion(#[from] ConversionError),
    /// The directory has a database but no identity file.
    #[error(
        "{} holds a database but no identity file, so nobody can say whose it is; restore the file, or {LEAVE_OUT}",
        directory.display()
    )]
    IdentityMissing {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory has an identity file but no database.
    #[error(
        "{} belongs to a node but its database is gone; {LEAVE_OUT}",
        directory.display()
    )]
    DatabaseMissing {
        /// The directory.
        directory: PathBuf,
    },
    /// The database was made in another directory.
    #[error(
        "{} holds the database of another data directory; restore its own, or {LEAVE_OUT}",
        directory.display()
    )]
    ForeignDatabase {
        /// The directory.
        directory: PathBuf,
    },
    /// Another process has the directory open.
    #[error("{} is in use by {}; stop it, or choose another data directory", directory.display(), Holder(*process))]
    Locked {
        /// The directory.
        directory: PathBuf,
        /// The other process, where known.
        process: Option<u32>,
    },
    /// The database is damaged, or a file of it is missing.
    #[error(
        "the database in {} is damaged; starting without what is lost would break promises given to other nodes; \
         {LEAVE_OUT}",
        directory.display()
    )]
    DatabaseDamaged {
        /// The directory.
        directory: PathBuf,
        /// RocksDB's error.
        #[source]
        source: rocksdb::Error,
    },
    /// The system does not let RocksDB work.
    #[error(
        "the database in {} cannot be opened; nothing says that it is damaged: check permissions, limits on open files \
         and the disk, and start again",
        directory.display()
    )]
    DatabaseUnusable {
        /// The directory.
        directory: PathBuf,
        /// RocksDB's error.
        #[source]
        source: rocksdb::Error,
    },
    /// A log is damaged, and not in the way in which a crash leaves it.
    #[error(
        "the log {} is damaged at byte {offset}; starting without what is lost would break promises given to other \
         nodes; {LEAVE_OUT}",
        file.display()
    )]
    LogDamaged {
        /// The log.
        file: PathBuf,
        /// Where the first unreadable record begins.
        offset: u64,
    },
    /// An entry of the database decodes to nothing this version knows.
    #[error(
        "the {entry} in the database of {} cannot be read; start the version that wrote it, or {LEAVE_OUT}",
        directory.display()
    )]
    EntryDamaged {
        /// The directory.
        directory: PathBuf,
        /// The name of the damaged entry.
        entry: &'static str,
    },
    /// The disk has no space to open the directory.
    #[error("the disk of {} is full; free some space and start again; delete nothing in db", directory.display())]
    DiskFull {
        /// The directory.
        directory: PathBuf,
    },
    /// The operating system refused a file operation.
    #[error("cannot {action} {}; check that it exists and that this user may write there", path.display())]
    Io {
        /// The action that failed.
        action: &'static str,
        /// The path on which the action failed.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
}

/// The process that holds the lock.
struct Holder(Option<u32>);

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(process) => write!(f, "process {process}"),
            None => f.write_str("another process"),
        }
    }
}
