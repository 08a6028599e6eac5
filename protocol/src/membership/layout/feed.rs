//! Change feeds in the layout: which buckets have one, and how long replicas keep its entries.

use std::ops::RangeInclusive;

use quorate_ring::{NodeId, PartitionId, PreferenceList};
use serde::{Deserialize, Serialize};

use super::{BucketRefusal, Group, Layout, LayoutRefusal, digest};
use crate::{BucketId, BucketName};

/// The change feed of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Feed {
    /// The feed's id, which changes whenever cursors lose their meaning: when the feed is turned on or off, and upon a
    /// clear or a recovery.
    pub id: u64,
    /// How long replicas keep an entry, in milliseconds. 0 once the feed is turned off: replicas must still remove
    /// their logs.
    pub keep_ms: u64,
}

impl Feed {
    /// How long entries may be kept: a second to a year.
    pub const KEEP_MS: RangeInclusive<u64> = 1_000..=366 * 86_400_000;
}

/// A request to turn a feed on or off, or to change how long it keeps entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FeedChange {
    /// The bucket.
    pub bucket: BucketName,
    /// How long replicas keep the feed's entries, in milliseconds, as in [`Feed`].
    pub keep_ms: u64,
    /// A random number, so that a restored cluster does not continue the cursors of the lost one.
    pub nonce: u64,
}

impl Layout {
    /// Returns the change feed of a bucket, if the feed is on.
    pub fn feed(&self, bucket: BucketId) -> Option<Feed> {
        self.feeds.get(&bucket).copied().filter(|feed| feed.keep_ms > 0)
    }

    /// Returns the feeds that are on or once were on, each with its keyspace.
    pub fn feeds(&self) -> impl Iterator<Item = (BucketId, Feed)> {
        self.feeds.iter().filter_map(|(bucket, feed)| Some((self.keyspace(*bucket)?, *feed)))
    }

    /// Whether some bucket of a group has a feed.
    pub fn has_feed_in(&self, group: Group) -> bool {
        let mut fed = self.feeds.iter().filter(|(_, feed)| feed.keep_ms > 0).filter_map(|(id, _)| self.buckets.get(id));
        fed.any(|bucket| self.group(bucket, PartitionId(0)).buckets == group.buckets)
    }

    /// Returns the replicas to which a group moves next, on its way to `aim`. A consumer gets its positions at the new
    /// replicas from one that it knows. So a group with a feed keeps one of its replicas for a step, if it would lose
    /// all. That needs two copies or more, and no regions.
    pub(crate) fn step_toward(
        &self,
        group: Group,
        aim: &PreferenceList,
        is_up: impl Fn(NodeId) -> bool,
    ) -> PreferenceList {
        let placed = self.of(group);
        let loses_all = !aim.iter().any(|node| placed.homes.contains(node));
        let keeps_one = loses_all && aim.len() > 1 && aim.regions().next().is_none() && self.has_feed_in(group);
        let kept = placed.homes.iter().find(|node| keeps_one && is_up(*node) && placed.is_intact(*node));
        let step = kept.map(|kept| Vec::from_iter(aim.iter().take(aim.len() - 1).chain([kept])));
        step.and_then(|nodes| PreferenceList::new(nodes).ok()).unwrap_or_else(|| aim.clone())
    }

    pub(super) fn with_feed(&self, FeedChange { bucket, keep_ms, nonce }: &FeedChange) -> Result<Self, LayoutRefusal> {
        if self.buckets.get(&bucket.id()).is_none_or(|known| known.name != *bucket) {
            return Err(BucketRefusal::NoBucket { bucket: bucket.clone() }.into());
        }
        let (known, keep_ms) = (self.feed(bucket.id()), *keep_ms);
        if known.map_or(0, |feed| feed.keep_ms) == keep_ms {
            return Ok(self.clone());
        }
        if keep_ms > 0 && !Feed::KEEP_MS.contains(&keep_ms) {
            return Err(LayoutRefusal::FeedRetention);
        }
        let id = known.filter(|_| keep_ms > 0).map_or_else(|| digest(&(nonce, self.epoch)), |feed| feed.id);
        let mut next = Self { epoch: self.next_epoch(), ..self.clone() };
        next.feeds.insert(bucket.id(), Feed { id, keep_ms });
        Ok(next)
    }

    /// Resets the consumers of a bucket's feed, because the bucket's keys have changed without feed entries.
    pub(super) fn renew_feed(&mut self, bucket: BucketId) {
        self.feeds.entry(bucket).and_modify(|feed| feed.id = digest(&(feed.id, self.epoch)));
    }
}
