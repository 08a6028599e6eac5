//! Why a fault could not be injected or healed.

use std::time::Duration;

use quorate_ring::NodeId;

use crate::cluster::{ClusterError, InvalidFault, LinkError};
use crate::compare::schedule::{FaultKind, Target};
use crate::compare::store::StoreError;

/// Why a fault was not made or mended, or why faults cannot be made at all. The stage can be used on, and mended.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum StageError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "{kind} is done to processes, and those of a running cluster are not ours; leave it out, or compare on a \
         cluster of its own"
    )]
    NotOurProcess { kind: FaultKind },
    #[error(
        "{node} was not started with --enable-faults, so its links cannot be broken; start all nodes with it, or ask \
         for no faults"
    )]
    FaultsDisabled { node: NodeId },
    #[error("{node} does not answer")]
    Silent { node: NodeId, source: LinkError },
    #[error("cannot set the faults of {node}")]
    Untold { node: NodeId, source: LinkError },
    #[error(transparent)]
    InvalidFault(#[from] InvalidFault),
    #[error("{} {target} was not made: its time was over before those before it were done", target.kind())]
    Late { target: Target },
    #[error("{node} was started again and did not come back within {within:?}")]
    NotBack { node: NodeId, within: Duration },
    #[error("{within:?} after all was mended, {observer} still does not see {peer}")]
    StillApart { observer: NodeId, peer: NodeId, within: Duration },
}
