//! Protocol versions: which messages a node may send, and which forms it may store.
//!
//! **Promise.** A node never receives or finds on its disk what its binary cannot read.
//!
//! | version | belongs to | gates |
//! |---|---|---|
//! | of a binary | each process: the newest that it speaks | nothing |
//! | of a connection | both ends: the newest that both speak | messages whose `since` is higher |
//! | of a data directory | the directory: the oldest binary that may open it | which binary starts |
//! | of the cluster | the layout | new stored forms and rules; peers below it are refused |
//!
//! The cluster version rises only when an operator finalises an upgrade, and never falls.
//!
//! Sources: Kafka's KIP-778; CockroachDB's cluster version.

mod features;

use std::fmt;

use serde::{Deserialize, Serialize};

/// A version of the protocol, with the stored forms that belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProtocolVersion(pub u16);

impl ProtocolVersion {
    /// The protocol version of release 0.1.3.
    pub const V21: Self = Self(21);
    /// The protocol version of release 0.1.4. `features.rs` lists what it adds.
    pub const V22: Self = Self(22);

    /// The oldest version that this binary speaks: that of the last release.
    pub const OLDEST: Self = Self::V21;
    /// The newest that this binary speaks.
    pub const NEWEST: Self = Self::V22;

    /// Whether this binary speaks this protocol version.
    #[must_use]
    pub fn is_known(self) -> bool {
        (Self::OLDEST..=Self::NEWEST).contains(&self)
    }
}

impl Default for ProtocolVersion {
    /// Returns the oldest version, which is assumed wherever no version is named.
    fn default() -> Self {
        Self::OLDEST
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// How far one node has come with an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Versions {
    /// The newest version that the node's binary speaks.
    pub binary: ProtocolVersion,
    /// The version of the node's data directory. A binary that does not speak this version refuses the directory.
    pub directory: ProtocolVersion,
}
