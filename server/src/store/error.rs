//! The errors of a running store.
//!
//! The errors of opening a store are in [`OpenError`](super::OpenError), and the reasons for refusing a peer in
//! [`PeerError`](super::PeerError).

use quorate_protocol::replica::Refusal;

use super::engine::is_disk_full;
use super::records::encoding::RecordError;

/// A read or a write failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The queue of writes is full. Nothing was changed; a retry may succeed at once.
    #[error("{pending} writes wait for the disk, no more are taken")]
    Overloaded {
        /// Writes queued or being synced.
        pending: usize,
    },
    /// The disk is full. Writes are refused until there is space; reads go on. If this error comes before the write is
    /// queued, nothing was changed. If it comes from a [`Commit`](super::Commit), the write is stored once there is
    /// space, unless the process ends first.
    #[error("the disk is full, the store takes no writes until there is room")]
    DiskFull,
    /// The database is opened anew, which takes a moment. Nothing was changed.
    #[error("the database is being opened anew")]
    Reopening,
    /// Not all table files could be checked. The log says why.
    #[error("the table files could not be checked")]
    Unchecked,
    /// The store is being closed. Nothing was changed.
    #[error("the store is closed")]
    Closed,
    /// The node has refused for a reason of its own. Nothing was changed.
    #[error("this node {0}")]
    Refused(Refusal),
    /// The bytes stored for a key are no record. Nothing was changed.
    #[error("a stored record cannot be read")]
    DamagedRecord {
        /// The problem with the record.
        #[source]
        source: RecordError,
    },
    /// The table file that holds the key, if the key exists, is damaged. Nothing was changed.
    #[error("the table file {file} is damaged")]
    DamagedTable {
        /// The name of the table file.
        file: String,
        /// RocksDB's error.
        #[source]
        source: rocksdb::Error,
    },
    /// The table file that may have held the key could not be opened. Nothing was changed.
    #[error("the table file {file} was lost")]
    LostTable {
        /// The name of the table file.
        file: String,
    },
    /// RocksDB failed, elsewhere than in a commit (which would have ended the process). Nothing was changed.
    #[error("the database failed")]
    Engine {
        /// RocksDB's own error.
        #[source]
        source: rocksdb::Error,
    },
}

impl StoreError {
    /// Returns the refusal that a coordinator gets for this error.
    #[must_use]
    pub fn refusal(&self) -> Refusal {
        match self {
            Self::Overloaded { .. } | Self::Reopening => Refusal::Overloaded,
            Self::Refused(refusal) => refusal.clone(),
            Self::DiskFull => Refusal::DiskFull,
            Self::DamagedRecord { .. } | Self::DamagedTable { .. } | Self::LostTable { .. } => Refusal::Damaged,
            Self::Closed | Self::Unchecked | Self::Engine { .. } => Refusal::StoreFailed,
        }
    }
}

impl From<StoreError> for Refusal {
    /// Converts the error, and logs an engine error, whose details the refusal does not carry and no other code logs.
    fn from(error: StoreError) -> Self {
        if matches!(error, StoreError::Engine { .. }) {
            tracing::error!(%error, "store failed");
        }
        error.refusal()
    }
}

impl From<Refusal> for StoreError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<RecordError> for StoreError {
    fn from(source: RecordError) -> Self {
        Self::DamagedRecord { source }
    }
}

impl From<rocksdb::Error> for StoreError {
    fn from(source: rocksdb::Error) -> Self {
        if is_disk_full(&source) { Self::DiskFull } else { Self::Engine { source } }
    }
}
