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
    /// The `Prepare` of a proposer's own acceptor before an offer. The answer need not wait for the key's pending
    /// write.
    PrepareOwn {
        /// The proposal's ballot.
        ballot: Ballot,
        /// The ballot whose state the proposer already has.
        known: Ballot,
    },
    /// Promise the ballot and accept the state, if that promise would not have changed the state.
    Offer {
        /// The state and its ballot.
        proposal: Arc<Accepted>,
        /// A ballot that the acceptor promises while it accepts, as in `Accept`.
        next: Option<Ballot>,
        /// What the proposer knew when it built the state.
        basis: Arc<OfferBasis>,
    },
}

/// What an offered state was built from. An acceptor that knows more refuses the offer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OfferBasis {
    /// The ballot of the state that the offered state extends.
    pub accepted: Ballot,
    /// The writes that the proposer had seen before it applied its operations.
    pub known: Known,
    /// The proposer took operations that were issued up to this time for forgotten, in milliseconds since 1970.
    pub horizon_ms: u64,
}

/// A replica's answer to a Paxos request. Everything in the answer is durable at the replica, except in `PromisedOwn`.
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
    /// was `clean` and the state lacks an eventual write that the replica knows. Also the answer to an `Offer` whose
    /// basis lacks something that the replica knows.
    Dirty {
        /// The ballot.
        ballot: Ballot,
    },
    /// The answer to `Learn`.
    Learned,
    /// The answer to `PrepareOwn`. The promise survives a crash, but the state that it reports may not be durable yet.
    PromisedOwn {
        /// The ballot promised.
        ballot: Ballot,
        /// The replica's promise, with the state that it accepted last.
        promise: Promise,
    },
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

    /// Returns the state that the request asks to accept.
    #[must_use]
    pub fn proposal(&self) -> Option<&Arc<Accepted>> {
        if let Self::Accept { proposal, .. } | Self::Offer { proposal, .. } = self { Some(proposal) } else { None }
    }

    /// Returns the ballot that the request asks to promise, if the request does nothing else.
    #[must_use]
    pub fn prepared(&self) -> Option<Ballot> {
        if let Self::Prepare { ballot, .. } | Self::PrepareOwn { ballot, .. } = self { Some(*ballot) } else { None }
    }

    /// Returns the approximate size of the request on the wire, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Read { .. } | Self::Prepare { .. } | Self::PrepareOwn { .. } => 0,
            Self::Offer { proposal, basis, .. } => proposal.state.bytes() + basis.known.bytes(),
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
            Self::Promised { promise, .. } | Self::PromisedOwn { promise, .. } => {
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
            Self::PrepareOwn { ballot, .. } => write!(f, "Prepare {ballot} for an offer"),
            Self::Offer { proposal, basis, .. } => {
                write!(f, "Offer {} {} after {}", proposal.ballot, proposal.state.token(), basis.accepted)
            }
            Self::Learn { ballot, .. } => write!(f, "Learn {ballot}"),
        }
    }
}

impl fmt::Display for PaxosReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::View(view) => write!(f, "View accepted {} decided {}", view.accepted, view.decided),
            Self::Promised { ballot, promise } | Self::PromisedOwn { ballot, promise } => {
                write!(f, "Promised {ballot} accepted {}", promise.accepted)
            }
            Self::Rejected(rejected) => write!(f, "Rejected {} below {}", rejected.ballot, rejected.limit),
            Self::Accepted { ballot } => write!(f, "Accepted {ballot}"),
            Self::Dirty { ballot } => write!(f, "Dirty {ballot}"),
            Self::Learned => f.write_str("Learned"),
        }
    }
}
