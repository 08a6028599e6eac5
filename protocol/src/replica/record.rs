//! Key record: all that one replica durably keeps about one key.
//!
//! **Promise.** A record changes only by the transitions in [`crate::replica`], one at a time per key, and is written
//! as a whole: a crash leaves the record before a transition or after it, never half of it.

use std::fmt;
use std::str::FromStr;

use quorate_ring::RingEpoch;
use serde::{Deserialize, Serialize};

use crate::defect::Defect;
use crate::ids::KeyEpoch;
use crate::membership::protocol_version::ProtocolVersion;
use crate::options::Options;
use crate::pages::Root;
use crate::paxos::{Accepted, Past, PaxosRecord, PaxosState};
use crate::version::context::{Actor, Context, Dot};
use crate::version::hlc::AHEAD_MS_MAX;
use crate::version::siblings::Siblings;

/// The last dot this node gave out for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OwnDots {
    /// The key epoch of this node's dots for the key.
    pub epoch: KeyEpoch,
    /// The last number given out in that key epoch.
    pub n: u64,
}

/// The durable record of one key on one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRecord {
    /// The counter of this node's own dots for the key; absent if the node never issued a dot, or has forgotten the
    /// counter.
    pub own: Option<OwnDots>,
    /// The eventual view: what was written and not yet replaced. Holds the versions of chosen Paxos states, never of
    /// undecided ones.
    pub eventual: Siblings,
    /// The state of the key's Paxos acceptor.
    pub paxos: PaxosRecord,
}

impl KeyRecord {
    /// Whether this is the default record, which is the same as no record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.own.is_none() && self.eventual.is_empty() && self.paxos == PaxosRecord::default()
    }

    /// Returns the roots of the trees that the record needs. The replica stores all pages of those trees.
    pub fn roots(&self) -> impl Iterator<Item = &Root> {
        self.eventual
            .roots()
            .chain(self.paxos.accepted.iter().flat_map(|accepted| accepted.state.versions()).flat_map(Siblings::roots))
    }

    /// Whether the record has a collection in pages.
    #[must_use]
    pub fn is_paged(&self) -> bool {
        self.eventual.is_paged()
            || self.paxos.accepted.as_ref().is_some_and(|it| it.state.versions().any(Siblings::is_paged))
    }

    /// Whether the key was deleted, so that its record awaits a purge. Its Paxos register may not have ended yet.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.was_used() && !self.eventual.has_value() && !self.outlives_values()
    }

    /// Whether the key was written, or a linearizable operation was decided that did not change the key, such as a
    /// failed compare-and-set. Such an operation must be remembered for a while, and then removed.
    fn was_used(&self) -> bool {
        let has_decided = self.paxos.accepted.as_ref().is_some_and(|last| last.ballot == self.paxos.decided);
        !self.eventual.is_empty() || has_decided
    }

    fn outlives_values(&self) -> bool {
        self.paxos.accepted.as_ref().is_some_and(|accepted| accepted.state.outlives_values())
    }

    /// Whether the key needs recovery: it has a state that may not be chosen, or an open transaction.
    #[must_use]
    pub fn is_unfinished(&self) -> bool {
        self.paxos.accepted_at() > self.paxos.decided || self.has_open_votes()
    }

    /// Whether the eventual view may lack a linearizable write that was acknowledged: the accepted state has more and
    /// may be chosen, or a transaction that is to change the key may be committed.
    #[must_use]
    pub fn may_hide_write(&self, options: Options) -> bool {
        let Some(Accepted { ballot, state }) = self.paxos.accepted.as_deref() else { return false };
        let is_ahead = *ballot > self.paxos.decided && !self.eventual.known().includes(state.siblings.known());
        (is_ahead && !options.has(Defect::QuorumMissesChosen))
            || (state.votes.has_writer() && !options.has(Defect::QuorumMissesCommit))
    }

    /// Whether the key is held, has the vote of a large transaction, or is deleted and keeps its record only for votes.
    #[must_use]
    pub fn has_open_votes(&self) -> bool {
        let is_open = |state: &PaxosState| {
            state.votes.iter().any(|vote| vote.holds() || vote.transaction.is_large())
                || (!state.votes.is_empty() && !state.siblings.has_value_at(u64::MAX))
        };
        self.paxos.accepted.as_ref().is_some_and(|accepted| is_open(&accepted.state))
    }

    /// Whether the key has no value any more by the clock of any node: the key was deleted, or all its values have
    /// expired.
    #[must_use]
    pub fn is_gone(&self, now_ms: u64) -> bool {
        let has_value = self.eventual.has_value_at(now_ms.saturating_sub(AHEAD_MS_MAX));
        self.was_used() && !has_value && !self.outlives_values()
    }

    /// The key's context, if the key is gone and has no register, or one that is known to have ended. The ballot of
    /// that end is added as a dot that no write has. So a replica with the same context has promised that ballot too.
    #[must_use]
    pub fn deleted(&self, now_ms: u64, options: Options) -> Option<Context> {
        if !self.is_gone(now_ms) {
            return None;
        }
        let context = self.eventual.known().anywhere();
        let Some(Accepted { ballot, state }) = self.paxos.accepted.as_deref() else { return Some(context) };
        let has_ended = state.is_initial() || options.has(Defect::PurgedUnended);
        let is_over = has_ended && *ballot == self.paxos.decided && state.siblings == self.eventual;
        is_over.then(|| context.with(Dot { actor: Actor::Chain(*ballot), n: 1 }))
    }
}

/// This node's role for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    /// The node is on the partition's preference list, so its copies count.
    Home,
    /// The node is on the preference list, but has lost its data. The node stores writes, but answers no read and gives
    /// no promise until it has pulled everything from the other replicas.
    Refilling,
    /// The node was on the preference list. The new replicas can read its data, but the node accepts no writes.
    Leaving,
    /// The node is not on the preference list. It may keep hints for the listed replicas, and never counts.
    Stranger,
}

impl Role {
    /// Whether a node with this role is on the partition's preference list.
    #[must_use]
    pub fn is_listed(self) -> bool {
        matches!(self, Self::Home | Self::Refilling)
    }
}

/// The state that all keys of a partition share on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PartitionRecord {
    /// The ring epoch the replica acts under.
    pub epoch: RingEpoch,
    /// The ring epoch at which the partition's replicas last changed.
    pub since: RingEpoch,
    /// The replica's role for the partition at that epoch.
    pub role: Role,
    /// Which writes the key's bucket takes.
    pub write_mode: WriteMode,
    /// Bounds on the Paxos state that the replica has forgotten.
    pub past: Past,
    /// The cluster version at that epoch.
    pub version: ProtocolVersion,
}

/// Which writes a bucket takes. Fixed for the life of a bucket: eventual writes that were there before could come back
/// to life under one-round-trip writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteMode {
    /// Eventual and linearizable ones, on the same keys.
    #[default]
    Mixed,
    /// Linearizable writes only. The writes of a steady writer then take one round trip.
    LinOnly,
}

/// The text names no write mode.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a write mode; write mixed or lin_only")]
pub struct InvalidWriteMode {
    /// The text that was given as a write mode.
    pub text: String,
}

impl FromStr for WriteMode {
    type Err = InvalidWriteMode;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "mixed" => Ok(Self::Mixed),
            "lin_only" => Ok(Self::LinOnly),
            _ => Err(InvalidWriteMode { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for WriteMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mixed => "mixed",
            Self::LinOnly => "lin_only",
        })
    }
}
