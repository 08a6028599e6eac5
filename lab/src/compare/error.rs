//! Why a comparison could not be run.

use std::io;
use std::path::PathBuf;

use quorate_client::{ConnectError, Error};
use quorate_protocol::InvalidLevel;

use super::stage::StageError;
use super::store::StoreError;
use crate::cluster::ClusterError;

/// Why a comparison had nothing to measure. A failed operation of a client is never such an error.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum CompareError {
    #[error(transparent)]
    Level(#[from] InvalidLevel),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Stage(#[from] StageError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The comparison was asked to stop. Faults were healed as far as possible.
    #[error("asked to stop")]
    Stopped,
    #[error("cannot connect to the cluster")]
    Connect { source: ConnectError },
    #[error("the nodes report no bucket named default")]
    NoBucket,
    #[error("a key could not be written before the measurement")]
    Load { source: Box<Error> },
    #[error("cannot write the history {}", path.display())]
    Write { path: PathBuf, source: io::Error },
}
