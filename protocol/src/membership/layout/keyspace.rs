//! Keyspaces: the numbers under which nodes store the keys of buckets. Clearing a bucket gives it a new one.
//!
//! **Promise.** No keyspace is used twice. So records, hints and messages from before a clear name a *retired*
//! keyspace, and reach no bucket, however late they arrive.
//!
//! Clients always name a bucket by the number that follows from its name. That is also its first keyspace. From a
//! cluster's first clear or removal on, new keyspaces are counted from 1, also those of new buckets. So the layout
//! needs no list of all that were retired.
//!
//! ```text
//!   in use --close--> closing --retire--> retired
//! ```
//!
//! A closing keyspace serves all requests. Meanwhile `quorate_node` resolves the transactions that depend on its votes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_ring::{NodeId, PartitionId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{BUCKETS_MAX, BucketRefusal, Buckets, Layout, LayoutRefusal, Placed};
use crate::{BucketId, BucketName, BucketProperties};

/// A request to drop all keys of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Clear {
    /// The bucket.
    pub bucket: BucketName,
    /// The bucket's keyspace at the time when the operator asked. So a repeated request does not drop later writes.
    pub keyspace: BucketId,
    /// Whether the bucket itself is removed too.
    pub removes: bool,
}

/// Why a clear or a removal has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Error)]
pub enum ClearRefusal {
    /// Only a node of 0.1.3 says this, in a cluster that has not finalised that release.
    #[error("the cluster is older than its nodes of 0.1.3: restart all nodes at once, with this release")]
    NotFinalized,
    /// The bucket `default` always exists. Nothing was changed.
    #[error("the bucket default cannot be removed; `quorate bucket clear default` deletes its keys")]
    IsDefault,
    /// Too few replicas of some partition have resolved their transactions. The bucket keeps its keys.
    #[error(
        "no key was deleted: too few replicas of some partition have answered, and {node} has not. Start the nodes \
         that are down, then try again; for a disk that is gone for good, see `quorate node recover`"
    )]
    NotBegun {
        /// One of the replicas that have not answered.
        node: NodeId,
    },
    /// The keyspace is retired, but a majority of some partition may not know that.
    #[error(
        "the keys are deleted, but too few replicas of some partition have answered: {node} may serve them until it \
         reaches the other nodes"
    )]
    NotConfirmed {
        /// One of the replicas that have not answered.
        node: NodeId,
    },
    /// A node would take writes for the removed bucket of this name. Nothing was created.
    #[error(
        "{node} may still serve the removed bucket of this name, and its writes would be lost. Start {node} or give it \
         up as lost, or choose another name"
    )]
    StillServed {
        /// A node that had the only copy of some keys.
        node: NodeId,
    },
}

/// The layout's record of the buckets that were cleared or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Keyspaces {
    /// For each bucket that has a counted keyspace: that keyspace, and its [horizon](Layout::horizon_ms).
    counted: BTreeMap<BucketId, (BucketId, u64)>,
    /// The bucket to which each counted keyspace belongs.
    owners: BTreeMap<BucketId, BucketId>,
    /// The last number that was counted.
    last: u32,
    /// The retired keyspaces that follow from names. Only the buckets from before the first clear have one.
    retired: BTreeSet<BucketId>,
    /// The horizon of the last clear or removal.
    horizon_ms: u64,
    closing: Option<BucketId>,
    /// The last buckets that were removed, for error messages.
    removed: VecDeque<BucketName>,
}

impl Layout {
    /// The keyspace of a bucket, if that exists.
    #[inline]
    pub fn keyspace(&self, bucket: BucketId) -> Option<BucketId> {
        self.buckets.get(&bucket).map(|bucket| self.keyspace_of(bucket))
    }

    /// The keyspace of one of this layout's buckets.
    #[inline]
    pub fn keyspace_of(&self, bucket: &BucketProperties) -> BucketId {
        self.keyspaces.counted.get(&bucket.id).map_or(bucket.id, |(keyspace, _)| *keyspace)
    }

    /// The bucket that uses a keyspace.
    pub fn bucket_in(&self, keyspace: BucketId) -> Option<&BucketProperties> {
        let bucket = self.buckets.get(self.keyspaces.owners.get(&keyspace).unwrap_or(&keyspace))?;
        (self.keyspace_of(bucket) == keyspace).then_some(bucket)
    }

    /// Returns the placements of all partitions of a keyspace, in their order. Empty if there is no such keyspace.
    #[must_use]
    pub fn of_keyspace(&self, keyspace: BucketId) -> &[Placed] {
        let buckets = self.bucket_in(keyspace).map(|bucket| self.group(bucket, PartitionId(0)).buckets);
        buckets.and_then(|buckets| self.groups.get(&buckets)).map_or(&[], Vec::as_slice)
    }

    /// Whether a keyspace was in use, and never will be again. False for one of a later layout.
    #[inline]
    pub fn is_retired(&self, keyspace: BucketId) -> bool {
        let is_counted = (1..=self.keyspaces.last).contains(&keyspace.0);
        self.keyspaces.retired.contains(&keyspace) || (is_counted && self.bucket_in(keyspace).is_none())
    }

    /// Whether a keyspace may be retired by the next layout. At most one is.
    pub fn is_closing(&self, keyspace: BucketId) -> bool {
        self.keyspaces.closing == Some(keyspace)
    }

    /// Operations on a bucket that were issued up to this time may have been applied in an earlier keyspace.
    pub fn horizon_ms(&self, bucket: BucketId) -> Option<u64> {
        self.keyspaces.counted.get(&bucket).map(|(_, horizon_ms)| *horizon_ms)
    }

    /// The latest horizon of any bucket.
    pub fn last_horizon_ms(&self) -> u64 {
        self.keyspaces.horizon_ms
    }

    /// The name of a bucket that is among the last [`BUCKETS_MAX`] removed ones.
    pub fn removed_name(&self, bucket: BucketId) -> Option<&BucketName> {
        self.keyspaces.removed.iter().rev().find(|name| name.id() == bucket)
    }

    /// Takes the first step of a clear: marks the keyspace as closing. Returns the same layout if the keyspace is
    /// already closing, or the clear is done.
    pub(super) fn closed(&self, clear: &Clear) -> Result<Self, LayoutRefusal> {
        if clear.removes && clear.bucket.as_str() == BucketName::DEFAULT {
            return Err(ClearRefusal::IsDefault.into());
        }
        if self.is_retired(clear.keyspace) {
            return Ok(self.clone());
        }
        if self.bucket_in(clear.keyspace).is_none_or(|known| known.name != clear.bucket) {
            return Err(BucketRefusal::NoBucket { bucket: clear.bucket.clone() }.into());
        }
        let close = |next: &mut Self| next.keyspaces.closing.replace(clear.keyspace) != Some(clear.keyspace);
        Ok(self.after(close).unwrap_or_else(|| self.clone()))
    }

    /// The layout in which no keyspace is closing, if one is.
    #[must_use]
    pub fn reopened(&self) -> Option<Self> {
        self.after(|next| next.keyspaces.closing.take().is_some())
    }

    /// Takes the second step of a clear: retires the keyspace. Returns `None` unless the keyspace is closing.
    #[must_use]
    pub fn cleared(&self, clear: &Clear, horizon_ms: u64, spared: BTreeSet<NodeId>) -> Option<Self> {
        let bucket = self.bucket_in(clear.keyspace).filter(|_| self.is_closing(clear.keyspace))?;
        let mut next = self.reopened()?;
        let keyspaces = &mut next.keyspaces;
        keyspaces.horizon_ms = keyspaces.horizon_ms.max(horizon_ms);
        keyspaces.counted.remove(&bucket.id);
        if keyspaces.owners.remove(&clear.keyspace).is_none() {
            keyspaces.retired.insert(clear.keyspace);
        }
        if clear.removes {
            keyspaces.removed.push_back(bucket.name.clone());
            keyspaces.removed.drain(..keyspaces.removed.len().saturating_sub(BUCKETS_MAX));
            next.uninformed.retain(|id, _| self.removed_name(*id).is_some());
            next.uninformed.extend((!spared.is_empty()).then_some((bucket.id, spared)));
            next.buckets.remove(&bucket.id);
            next.feeds.remove(&bucket.id);
            next.wanted.remove(&bucket.id);
            next.regions.copies.remove(&bucket.id);
            next.regions.scopes.remove(&bucket.id);
            next.groups.remove(&Buckets::Changing(bucket.id));
            Arc::make_mut(&mut next.access).quotas.remove(&bucket.name);
        } else {
            next.begin_keyspace(bucket.id);
            next.renew_feed(bucket.id);
        }
        Some(next)
    }

    /// Gives a new or cleared bucket a keyspace that was never used.
    pub(super) fn begin_keyspace(&mut self, bucket: BucketId) {
        self.uninformed.remove(&bucket);
        if self.keyspaces.retired.is_empty() {
            return;
        }
        let is_free = |number: &BucketId| !self.buckets.contains_key(number) && !self.is_retired(*number);
        let keyspace = (self.keyspaces.last + 1..u32::MAX).map(BucketId).find(is_free);
        let keyspace = keyspace.expect("four billion changes of the layout take years");
        self.keyspaces.last = keyspace.0;
        self.keyspaces.counted.insert(bucket, (keyspace, self.keyspaces.horizon_ms));
        self.keyspaces.owners.insert(keyspace, bucket);
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::{Member, Partitions, RingEpoch, RingSpec};

    use super::*;
    use crate::ProtocolVersion;
    use crate::membership::layout::LayoutChange;
    use crate::replica::record::WriteMode;

    fn bucket(name: &str) -> BucketProperties {
        BucketProperties::new(name.parse().expect("a name"), 3, WriteMode::Mixed)
    }

    #[test]
    fn no_keyspace_is_used_twice_and_a_repeated_request_changes_nothing() {
        let members = (1..=3).map(|id| Member::new(NodeId(id))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(4).expect("a power of two"), members);
        // The number of a name may be one that is counted later.
        let (carts, low) = (bucket("carts"), BucketProperties { id: BucketId(2), ..bucket("low") });
        let old = Layout::found(spec, [], [bucket("default"), carts.clone(), low.clone()]).expect("a ring");
        let (mut layout, mut retired) = (old.founded_at(ProtocolVersion::OLDEST), BTreeSet::new());
        for removes in [true, false, false, true, true, false] {
            let clear = Clear { bucket: carts.name.clone(), keyspace: layout.keyspace_of(&carts), removes };
            assert_eq!(layout.cleared(&clear, 7, [].into()), None, "it is not closing");
            layout = layout.closed(&clear).expect("it exists").cleared(&clear, 7, [].into()).expect("it is closing");
            assert_eq!(layout.keyspace(carts.id).is_none(), removes);
            layout = layout.changed(&LayoutChange::CreateBucket(carts.clone())).expect("it is new, or the same");
            assert_eq!(layout.closed(&clear).as_ref(), Ok(&layout));
            assert!(retired.insert(clear.keyspace));
            assert!(retired.iter().all(|it| layout.is_retired(*it) && layout.bucket_in(*it).is_none()));
            assert!(layout.parts().iter().all(|part| !layout.is_retired(part.0) && layout.of_part(*part).is_some()));
            assert_eq!((layout.bucket_in(low.id), layout.horizon_ms(carts.id)), (Some(&low), Some(7)));
        }
    }
}
