//! The errors in a line of a script.

use quorate_ring::NodeId;

use super::WAIT_MICROS_MAX;
use crate::fault::Fault;

/// Why a command cannot be performed. Except with [`Mistake::Endless`], the command has had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mistake {
    #[error("the {what} is missing")]
    Missing { what: &'static str },
    #[error("{word:?} is no {what}")]
    Malformed { what: &'static str, word: String },
    #[error("{word:?} says nothing here")]
    Surplus { word: String },
    #[error("{nodes} nodes cannot hold {replicas} replicas of a key")]
    TooSmall { nodes: u8, replicas: u8 },
    #[error("only links between nodes are cut; hold this one")]
    OnlyNodes,
    #[error("a script begins with `cluster`")]
    NoCluster,
    #[error("there is no {name}")]
    Nobody { name: String },
    #[error("c{client} has not ended its operation yet")]
    Busy { client: u8 },
    #[error("c{client} has seen nothing yet")]
    NothingSeen { client: u8 },
    #[error("{value} has been written already")]
    WrittenTwice { value: String },
    #[error("c{client} knows the outcome of all its changes")]
    NothingUnknown { client: u8 },
    #[error("{from} -> {to} is not held")]
    NotHeld { from: String, to: String },
    #[error("{node} does not run, or has nothing to do")]
    NothingToDo { node: NodeId },
    #[error("it cannot be done now: {fault}")]
    NotNow { fault: Fault },
    #[error("after {}s it has not ended", WAIT_MICROS_MAX / 1_000_000)]
    Endless,
}
