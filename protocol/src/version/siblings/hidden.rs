//! Hidden siblings: when the newest of several concurrent values expires, the older values must not reappear for
//! readers that see only the newest, such as Redis clients.
//!
//! The older siblings stay, because other clients see all concurrent writes. The expired value leaves a tombstone with
//! its stamp. While no value is newer than that tombstone, the key is absent for Redis clients and for commands.

use std::sync::Arc;

use super::crdt::Stamp;
use super::{Body, Content, Siblings, Version};
use crate::{ClientId, Dot, OpId};

/// The operation id that marks the tombstone of an expired value. No client has this id: clients count their writes
/// from 1.
const EXPIRY: OpId = OpId { client: ClientId(0), lane: OpId::EVENTUAL, seq: 0, issued_ms: 0 };

impl Siblings {
    /// Whether the set has values, and a sibling that is newer than all those values has expired.
    #[must_use]
    pub fn is_hidden(&self) -> bool {
        self.0.is_hidden()
    }

    /// Returns the set with the same context, but without values if all values are hidden. Replicas must not store the
    /// result.
    #[must_use]
    pub fn without_hidden(self) -> Self {
        if self.is_hidden() {
            Self(Arc::new(Content { known: self.0.known.clone(), ..Content::default() }))
        } else {
            self
        }
    }
}

impl Content {
    pub(super) fn is_hidden(&self) -> bool {
        let expired = self.live.values().filter(|version| version.op == Some(EXPIRY)).map(|version| version.hlc).max();
        expired.is_some_and(|expired| self.newest_value().is_some_and(|(_, (hlc, _))| hlc <= expired))
    }

    /// Leaves a tombstone under `dot` after values have expired, if the `newest` value has expired and other values
    /// stay.
    pub(super) fn keep_hidden(&mut self, newest: Stamp, dot: Dot) {
        if !self.is_hidden() && self.newest_value().is_some_and(|(_, left)| left < newest) {
            self.live.insert(dot, Version { body: Body::Tombstone, hlc: newest.0, op: Some(EXPIRY), is_blind: false });
        }
    }
}
