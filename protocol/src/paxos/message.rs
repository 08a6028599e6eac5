//! Paxos messages between a coordinator and an acceptor.
//!
//! A state is sent only where it is needed, because its table of operations makes the state larger than the value. A
//! reader asks one replica for the state and the others for their ballots; a proposer says which state it has already.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::acceptor::{Accepted, Rejected};
use super::ballot::Ballot;
use super::state::PaxosState;
use crate::version::siblings::{Known, Siblings};

/// A Paxos request from a coordinator to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PaxosRequest {
    /// Asks the acceptor what it has accepted. Changes nothing.
    Read {
        /// Whether the reply should include the state, too.
        full: bool,
    },
    /// Asks the acceptor to promise to take part in nothing below `ballot`, and to say what it has accepted.
    Prepare {
        /// The proposal's ballot.
        ballot: Ballot,
        /// The ballot whose state the proposer already has. The acceptor need not send that state.
        known: Ballot,
    },
    /// Accept a state.
    Accept {
        /// The state and its ballot.
        proposal: Arc<Accepted>,
        /// A ballot that the acceptor promises while it accepts, for the same proposer's next state.
        next: Option<Ballot>,
        /// Accept only if the state has seen every eventual write that the replica knows.
        clean: bool,
    },
    /// The state that was accepted at `ballot` is chosen.
    Learn {
        /// The ballot.
        ballot: Ballot,
        /// The state, for replicas that may not have accepted it.
        state: Option<Box<PaxosState>>,
    },
}

/// A replica's answer to a Paxos request. Everything in the answer is durable at the replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PaxosReply {
    /// The answer to `Read`.
    View(View),
    /// The answer to `Prepare`: the replica has promised the ballot.
    Promised {
        /// The ballot promised.
        ballot: Ballot,
        /// The replica's promise, with the state that it accepted last.
        promise: Promise,
    },
    /// The answer to `Prepare` or `Accept`: the replica has promised a higher ballot.
    Rejected(Rejected),
    /// The answer to `Accept`: the replica has accepted the state at this ballot.
    Accepted {
        /// The ballot.
        ballot: Ballot,
    },
    /// The answer to `Accept`: the replica has not accepted the state. The state's register has ended, or the request
    /// was `clean` and the state lacks an eventual write that the replica knows.
    Dirty {
        /// The ballot.
        ballot: Ballot,
    },
    /// The answer to `Learn`.
    Learned,
}

/// One replica's state of a key, as far as a reader needs to know it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct View {
    /// The ballot at which the replica accepted last, or zero if it has accepted nothing.
    pub accepted: Ballot,
    /// The highest ballot that the replica knows to be chosen.
    pub decided: Ballot,
    /// The writes that the replica's eventual view knows of.
    pub known: Known,
    /// The state that the replica accepted last, if the reader asked for it.
    pub state: Option<PaxosState>,
}

/// One replica's state of a key, as far as a proposer needs to know it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Promise {
    /// The ballot at which the replica accepted last, or zero if it has accepted nothing.
    pub accepted: Ballot,
    /// The highest ballot that the replica knows to be chosen.
    pub decided: Ballot,
    /// The state that the replica accepted last; absent if there is none, or if the proposer has that state.
    pub state: Option<PaxosState>,
    /// The replica's eventual view; absent if the view holds nothing beyond the accepted state.
    pub eventual: Option<Siblings>,
    /// The latest issue time of the operations that the replica may have forgotten with the key's record, in
    /// milliseconds since 1970.
    pub forgotten_ms: u64,
}

impl PaxosRequest {
    /// Whether the request changes a record.
    #[must_use]
    pub fn is_mutation(&self) -> bool {
        !matches!(self, Self::Read { .. })
    }

    /// Returns the approximate size of the request on the wire, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Read { .. } | Self::Prepare { .. } => 0,
            Self::Accept { proposal, .. } => proposal.state.bytes(),
            Self::Learn { state, .. } => state.as_deref().map_or(0, PaxosState::bytes),
        }
    }
}

impl PaxosReply {
    /// Returns the approximate size of the reply on the wire, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let state = |state: &Option<PaxosState>| state.as_ref().map_or(0, PaxosState::bytes);
        match self {
            Self::View(view) => state(&view.state) + view.known.bytes(),
            Self::Promised { promise, .. } => {
                state(&promise.state) + promise.eventual.as_ref().map_or(0, Siblings::bytes)
            }
            Self::Rejected(_) | Self::Accepted { .. } | Self::Dirty { .. } | Self::Learned => 0,
        }
    }
}

impl fmt::Display for PaxosRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { full } => write!(f, "ChainRead{}", if *full { " full" } else { "" }),
            Self::Prepare { ballot, .. } => write!(f, "Prepare {ballot}"),
            Self::Accept { proposal, next, .. } => {
                write!(f, "Accept {} {}", proposal.ballot, proposal.state.token())?;
                next.map_or(Ok(()), |next| write!(f, " next {next}"))
            }
            Self::Learn { ballot, .. } => write!(f, "Learn {ballot}"),
        }
    }
}

impl fmt::Display for PaxosReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::View(view) => write!(f, "View accepted {} decided {}", view.accepted, view.decided),
            Self::Promised { ballot, promise } => write!(f, "Promised {ballot} accepted {}", promise.accepted),
            Self::Rejected(rejected) => write!(f, "Rejected {} below {}", rejected.ballot, rejected.limit),
            Self::Accepted { ballot } => write!(f, "Accepted {ballot}"),
            Self::Dirty { ballot } => write!(f, "Dirty {ballot}"),
            Self::Learned => f.write_str("Learned"),
        }
    }
}
