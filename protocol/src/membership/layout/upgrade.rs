//! Cluster version: its field in the layout, and what blocks an upgrade. `quorate_node` raises it.

use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::healing::Healing;
use super::{Layout, Membership};
use crate::ProtocolVersion;

/// What the version of a [new layout](Layout::found) adds to its origin. Version 18 added nothing.
pub(super) const ORIGIN_OFFSET: u64 = ProtocolVersion::OLDEST.0 as u64 - 18;

/// Why the cluster version does not rise.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Error)]
pub enum UpgradeBlocker {
    /// A member does not answer.
    #[error("{node} does not answer: start it, or give it up with `quorate node replace {node} --with NEW_NODE`")]
    Down {
        /// The member.
        node: NodeId,
    },
    /// A member runs an older binary.
    #[error("{node} speaks protocol {speaks} at most: restart it with the new binary")]
    OldBinary {
        /// The member.
        node: NodeId,
        /// The newest version that the node's binary speaks.
        speaks: ProtocolVersion,
    },
    /// A member could not write the new format into its data directory.
    #[error("{node} could not mark its data directory with the new format: see its log, then finalize again")]
    NotMarked {
        /// The member.
        node: NodeId,
    },
}

impl Layout {
    /// Returns the cluster version. No node uses a stored form or a rule of a later version.
    pub fn version(&self) -> ProtocolVersion {
        self.version
    }

    /// Returns this first layout for a cluster that is founded at `version`. The origin differs from that of any other
    /// version, so founders who disagree on the version refuse each other.
    #[must_use]
    pub fn founded_at(&self, version: ProtocolVersion) -> Self {
        let origin = self.origin.wrapping_sub(self.version.0.into()).wrapping_add(version.0.into());
        let headroom = self.headroom.evened(version.places_evenly());
        let mut founded = Self { version, origin, headroom, healing: Healing::founded(), ..self.clone() };
        founded.drop_unused_groups(|_| false);
        if headroom != self.headroom
            && let Ok(ring) = self.placement()
        {
            founded.place_empty(|group| self.aim(*group, &ring) == Some(&self.of(*group).homes));
        }
        founded.wanting(self.wanted.clone())
    }

    /// Returns a layout of 0.1.2 or earlier as this binary acts by it: at the newest version, with healing on.
    ///
    /// No node of 0.1.3 can be a peer then, since that node would follow the older rules of the stored version. Every
    /// key stays where it is, until the members agree on the [even ring](Self::evened).
    #[must_use]
    pub(super) fn migrated(mut self) -> Self {
        self.version = ProtocolVersion::NEWEST;
        self.healing.upgrade_to(self.version);
        self
    }

    /// Returns a [new layout](Self::found) as the first one of a cluster that had no layouts. Its origin is the one
    /// that release 0.1.0 gave it, because other nodes may have been converted by that release.
    #[must_use]
    pub fn migrated_from_format_1(self) -> Self {
        Self { origin: self.origin.wrapping_sub(ORIGIN_OFFSET), ..self }.migrated()
    }

    /// Returns the next layout, with an even ring, if a migration has left this one without.
    #[must_use]
    pub fn evened(&self) -> Option<Self> {
        (self.version.places_evenly() && !self.headroom.is_even()).then(|| self.finalized(self.version))
    }

    /// Returns the layout as it is shown to a client that speaks only `version`. No node may act by this copy.
    #[must_use]
    pub fn for_client_of(&self, version: ProtocolVersion) -> Self {
        Self {
            version: version.min(self.version),
            headroom: self.headroom.evened(version.min(self.version).places_evenly()),
            healing: self.healing.for_client_of(version),
            ..self.clone()
        }
    }

    /// The members that an upgrade waits for: all that were not given up as lost.
    pub fn members_to_upgrade(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().filter(|(_, site)| site.membership != Membership::Lost).map(|(node, _)| *node)
    }

    /// Returns everything that keeps the cluster version from rising to `target`. `speaks` gives the newest version of
    /// a member's binary, or none if the member does not answer.
    pub fn upgrade_blockers(
        &self,
        target: ProtocolVersion,
        speaks: impl Fn(NodeId) -> Option<ProtocolVersion>,
    ) -> Vec<UpgradeBlocker> {
        let blocker = |node| match speaks(node) {
            None => Some(UpgradeBlocker::Down { node }),
            Some(speaks) => (speaks < target).then_some(UpgradeBlocker::OldBinary { node, speaks }),
        };
        self.members_to_upgrade().filter_map(blocker).collect()
    }

    /// Returns the layout raised to a cluster version, or the same layout if it has that version or a later one.
    pub(super) fn finalized(&self, version: ProtocolVersion) -> Self {
        let raise = |next: &mut Self| {
            next.version = version;
            next.headroom = self.headroom.evened(version.places_evenly());
            next.healing.upgrade_to(version);
            next.drop_unused_groups(|_| false);
            self.version < version || (self.version == version && next.headroom != self.headroom)
        };
        self.after(raise).unwrap_or_else(|| self.clone())
    }
}
