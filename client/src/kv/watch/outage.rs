//! Outages of a watch: the times in which the watch cannot know whether its keys have changed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::Access;
use quorate_protocol::api::failure::Reason;
use quorate_protocol::quorum::tally::Needed;
use quorate_ring::NodeId;
use tokio::time::Instant;

use super::{Watch, is_overloaded};
use crate::error::Error;

/// Reads that fail for this long are an outage. A failover takes less.
pub(crate) const OUTAGE_AFTER: Duration = Duration::from_secs(5);

/// How often a watch reads its keys while too few replicas of those keys answer its long polls.
const READ_EVERY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Outages {
    /// When the long poll of each node last failed. The poll keeps failing while the node is unreachable.
    unheard: BTreeMap<NodeId, Instant>,
    checked_at: Option<Instant>,
    /// The time since which the read of each key has been failing. `None` stands for the listing of all keys.
    failing: BTreeMap<Option<Bytes>, Instant>,
    is_reported: bool,
}

impl Outages {
    /// Records a failed long poll. Returns whether the watch must read its keys, since a change may go unreported.
    pub(super) fn must_read(&mut self, watch: &Watch, node: NodeId) -> bool {
        let now = Instant::now();
        self.unheard.insert(node, now);
        if *self.checked_at.get_or_insert(now) + READ_EVERY > now {
            return false;
        }
        self.checked_at = Some(now);
        self.unheard.retain(|_, at| *at + READ_EVERY > now);
        hears_enough(watch, |node| !self.unheard.contains_key(&node)) == Some(false)
    }

    /// Records a failed read. Returns whether an outage begins with this failure.
    pub(super) fn begins(&mut self, key: Option<Bytes>, error: &Error) -> bool {
        // The nodes that gave these errors are reachable, and a new watch would not do better.
        if is_overloaded(error) || matches!(error.reason(), Some(Reason::Behind | Reason::OverQuota { .. })) {
            return false;
        }
        self.failing.entry(key).or_insert_with(Instant::now).elapsed() >= OUTAGE_AFTER
            && !std::mem::replace(&mut self.is_reported, true)
    }

    pub(super) fn succeeded(&mut self, key: Option<Bytes>) {
        self.failing.remove(&key);
        self.is_reported &= !self.failing.is_empty();
    }
}

/// Whether the nodes that the watch hears from are enough for a read of each key. If so, every write that such a read
/// must show is on one of those nodes.
fn hears_enough(watch: &Watch, hears: impl Fn(NodeId) -> bool) -> Option<bool> {
    let (bucket, snapshot) = (&watch.bucket, watch.bucket.inner.snapshot.load());
    let info = &snapshot.bucket(&bucket.name)?;
    let level = bucket.settings.scoped(bucket.settings.level.unwrap_or(info.level), Some(info), &bucket.inner);
    let (table, partitions) = (snapshot.regions.table(&snapshot.ring, info)?, snapshot.ring.partitions());
    let is_heard = |partition| {
        let homes = table.preference_list(partition);
        Needed::at(level, Access::Read, homes).is_ok_and(|needed| needed.is_met(homes, &hears))
    };
    Some(if watch.is_key { is_heard(partitions.of_key(&watch.name)) } else { partitions.iter().all(is_heard) })
}
