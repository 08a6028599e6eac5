//! Change feed: the cursor that a consumer keeps, and the pages that it gets. `quorate_node::service::feed` has the
//! rules.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use quorate_ring::{NodeId, PartitionId, REPLICAS_MAX, SLOTS};
use serde::{Deserialize, Serialize};

use super::failure::Failure;
use super::message::ReadReply;
use crate::bounded::at_most;
use crate::membership::incarnation::Sighting;
use crate::{BootId, BucketId};

/// About how many keys a page has at most.
pub const PAGE_KEYS: u32 = 2_048;

/// A position in the change logs of one node. It grows with each write and each start, also after a rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// The boot id of the node's process.
    pub boot: BootId,
    /// The number of the write within that process.
    pub write: u64,
}

/// A consumer's progress through the feed. Consumers store this value, so the order of all fields below is a stored
/// format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Progress {
    /// The [feed](crate::membership::layout::Feed::id) that the positions belong to.
    pub feed: u64,
    /// The consumer's progress in each partition. The next page begins with the first partition in this list.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub partitions: Vec<PartitionProgress>,
    /// How much the members' data directories held by then. One that holds less was rolled back.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub directories: Vec<(NodeId, Sighting)>,
}

/// How far a consumer is in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionProgress {
    /// The partition.
    pub partition: PartitionId,
    /// Positions in the change logs of replicas. The consumer has everything that each replica had logged up to its
    /// position, and follows the first replica. If the list is empty, a reset is due.
    #[serde(deserialize_with = "at_most::<_, _, { REPLICAS_MAX as usize }>")]
    pub positions: Vec<(NodeId, LogPosition)>,
    /// During the listing after a reset, the key above which the keys are still to be listed.
    pub listing: Option<Bytes>,
    /// The number of pages in a row in which the followed replica has failed.
    pub failures: u8,
}

impl PartitionProgress {
    /// Returns the progress of a consumer that has read nothing of the partition.
    #[must_use]
    pub fn new(partition: PartitionId) -> Self {
        Self { partition, positions: Vec::new(), listing: None, failures: 0 }
    }

    /// The position in one replica's log.
    #[must_use]
    pub fn at(&self, replica: NodeId) -> Option<LogPosition> {
        self.positions.iter().find(|(node, _)| *node == replica).map(|(_, position)| *position)
    }

    /// Advances the consumer's position in the log of `replica` to `to`. The position never moves back.
    pub fn advance(&mut self, replica: NodeId, to: LogPosition) {
        match self.positions.iter_mut().find(|(node, _)| *node == replica) {
            Some((_, position)) => *position = to.max(*position),
            None => self.positions.push((replica, to)),
        }
        self.positions.truncate(REPLICAS_MAX.into());
    }

    /// Whether the consumer follows a change log for this partition, with no listing due or under way.
    #[must_use]
    pub fn is_following(&self) -> bool {
        self.listing.is_none() && !self.positions.is_empty()
    }
}

/// Up to when a consumer has every write that was acknowledged at `quorum` or above, in milliseconds since 1970. Zero
/// stands for never. Consumers store it, so the order of the fields is a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Freshness {
    /// When the node began the last page. This time holds for all partitions except the `older` ones.
    pub at_ms: u64,
    /// The partitions that were not up to date in that page, each with its time.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub older: Vec<(PartitionId, u64)>,
}

impl Freshness {
    /// The freshness after a page that began at `at_ms`, and in which some partitions were `behind`.
    #[must_use]
    pub fn after(&self, at_ms: u64, behind: impl Iterator<Item = PartitionId>) -> Self {
        let before = BTreeMap::from_iter(self.older.iter().copied());
        Self { at_ms, older: behind.map(|it| (it, before.get(&it).copied().unwrap_or(self.at_ms))).collect() }
    }

    /// Returns how far the consumer was behind at its last page, or `None` until each partition has been up to date
    /// once.
    #[must_use]
    pub fn behind_ms(&self) -> Option<u64> {
        let oldest_ms = self.older.iter().map(|(_, ms)| *ms).fold(self.at_ms, u64::min);
        (oldest_ms > 0).then(|| self.at_ms - oldest_ms)
    }
}

/// The partitions that one of several consumers follows: `1/4` is the second quarter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Share {
    index: u16,
    count: u16,
}

/// The text or the numbers name no share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a share is INDEX/COUNT, with an index below the count: four consumers take 0/4, 1/4, 2/4 and 3/4")]
pub struct InvalidShare;

impl Share {
    /// The share that contains all partitions.
    pub const ALL: Self = Self { index: 0, count: 1 };

    /// The share of the consumer with this index, counted from 0.
    ///
    /// # Errors
    /// The index is not below the count.
    pub fn new(index: u16, count: u16) -> Result<Self, InvalidShare> {
        (index < count).then_some(Self { index, count }).ok_or(InvalidShare)
    }

    /// Whether a partition belongs to this share.
    #[must_use]
    pub fn has(self, partition: PartitionId) -> bool {
        partition.0.checked_rem(self.count) == Some(self.index)
    }
}

impl FromStr for Share {
    type Err = InvalidShare;

    fn from_str(text: &str) -> Result<Self, InvalidShare> {
        let (index, count) = text.split_once('/').ok_or(InvalidShare)?;
        Self::new(index.parse().or(Err(InvalidShare))?, count.parse().or(Err(InvalidShare))?)
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}

/// A request for the next page. The node does not wait for changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FeedRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The prefix of the keys to report.
    pub prefix: Bytes,
    /// The progress that the last page returned. A new consumer names its partitions, without positions.
    pub progress: Progress,
    /// A new consumer wants no listing, only later changes.
    pub from_now: bool,
    /// About how many keys to return, at most [`PAGE_KEYS`].
    pub keys_max: u32,
    /// Microseconds until the client stops waiting.
    pub micros_left: u64,
}

/// A page of the feed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FeedReply {
    /// The events.
    pub events: Vec<(PartitionId, FeedItem)>,
    /// The consumer's progress after the items of this page.
    pub progress: Progress,
    /// Whether the consumer has every write that was acknowledged at `quorum` or above before the node began this page.
    /// Below cluster version 21, the flag only means that the consumer has reached the end of every log that it
    /// follows.
    pub is_up_to_date: bool,
    /// A partition that cannot go on now.
    pub stall: Option<Stall>,
}

/// Why a partition cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stall {
    /// The node that tried to read the partition.
    pub coordinator: NodeId,
    /// The partition.
    pub partition: PartitionId,
    /// The key that could not be read, if that is the cause.
    pub key: Option<Bytes>,
    /// The failure.
    pub failure: Failure,
}

/// An event of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FeedItem {
    /// A key, with the result of reading the key at `quorum`.
    Key(Bytes, Box<ReadReply>),
    /// Changes may be missing. All keys follow.
    Reset,
    /// All keys of the partition have been listed.
    Listed,
    /// The siblings of this key are too large for any read.
    TooLarge(Bytes),
}

impl FeedItem {
    /// Returns the approximate size of the item, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let Self::Key(key, read) = self else { return 0 };
        key.len() + read.context.as_bytes().len() + read.siblings.iter().map(|it| it.value.len()).sum::<usize>()
    }
}
