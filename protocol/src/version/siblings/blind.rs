//! Last writer wins among blind puts: puts without a context leave one value, even if they overlap.
//!
//! **Promise.** Equal sets show equal values. The value of a write with a context is always shown.
//!
//! **Rules.**
//! - *Among the live values of [blind](Version::is_blind) puts*, the one with the greatest stamp and dot *overwrites*
//!   the others. No reader and no function sees an overwritten value.
//! - *An overwritten value stays live* until a write replaces it, so merging remains associative. The context of a read
//!   covers it.
//! - *Upon the expiry of a blind put's value*: the values that it overwrites expire with it.
//!
//! A blind put at a strict level replaces all that was acknowledged before it began. So at those levels the stamps only
//! choose among puts that overlap in time.

use super::crdt::Stamp;
use super::{Content, Siblings, Version};
use crate::Dot;

impl Siblings {
    /// Whether a blind put has left a live value, which another replica's value may overwrite.
    #[must_use]
    pub fn has_blind_value(&self) -> bool {
        self.0.newest_blind(|_| true).is_some()
    }

    /// Returns the set with every blind put shown as a sibling, for whoever examines what a replica holds. Replicas must
    /// not store the result.
    #[must_use]
    pub fn with_overwritten(&self) -> Self {
        self.with_live(self.live().map(|(dot, version)| (dot, Version { is_blind: false, ..version.clone() })))
    }
}

impl Content {
    /// Returns the live versions that have a value and are not overwritten, in the order of their dots.
    pub(super) fn values(&self) -> impl Iterator<Item = (Dot, &Version)> {
        let newest = if self.live.len() > 1 { self.newest_blind(|_| true) } else { None };
        let live = self.live.iter().map(|(dot, version)| (*dot, version));
        live.filter(move |(dot, version)| version.value().is_some() && !is_overwritten(*dot, version, newest))
    }

    /// Removes the values that have expired, and those that they overwrite.
    pub(super) fn drop_expired_values(&mut self, now_ms: u64) {
        let expired = self.newest_blind(|version| version.has_expired(now_ms));
        self.live.retain(|dot, version| !version.has_expired(now_ms) && !is_overwritten(*dot, version, expired));
    }

    fn newest_blind(&self, counts: impl Fn(&Version) -> bool) -> Option<Stamp> {
        let blind = self.live.iter().filter(|(_, it)| it.is_blind && it.value().is_some() && counts(it));
        blind.map(|(dot, version)| (version.hlc, *dot)).max()
    }
}

/// Whether a version is the value of a blind put that is older than the blind put `newer`.
fn is_overwritten(dot: Dot, version: &Version, newer: Option<Stamp>) -> bool {
    version.is_blind && version.value().is_some() && Some((version.hlc, dot)) < newer
}
