//! What a node has recorded of recent requests: its slow log, its top keys, and the speed of its disk. No values.

use bytes::Bytes;
use quorate_protocol::BucketName;
use serde::{Deserialize, Serialize};

/// The recent activity of one node: its slow log, top keys and disk speed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// The slow log, newest first.
    pub slow: Vec<SlowRequest>,
    /// The threshold of the slow log, in microseconds.
    pub slow_after: u64,
    /// The hottest keys, each with its requests per second.
    pub hot: Vec<(ShownKey, f64)>,
    /// The top keys by conflicts and repeated Paxos rounds per second.
    pub contended: Vec<(ShownKey, f64)>,
    /// The top keys by bytes.
    pub large: Vec<(ShownKey, f64)>,
    /// The top keys by number of siblings.
    pub siblings: Vec<(ShownKey, f64)>,
    /// The mean time until a write was durable, in microseconds, if there were any lately.
    pub sync_micros: Option<u64>,
    /// The mean time of recent reads from the disk, in microseconds; at least the stall threshold while the disk
    /// stalls. 0 while all data is in memory.
    pub read_micros: u64,
}

/// A key, or the prefix of a scan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShownKey {
    /// The key's bucket.
    pub bucket: BucketName,
    /// The key, or `None` if the caller may not read it.
    pub name: Option<Bytes>,
}

/// An entry of the slow log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SlowRequest {
    /// The entry's sequence number in its node's slow log.
    pub id: u64,
    /// When the request ended, in milliseconds since 1970.
    pub at_ms: u64,
    /// How long the request took, in microseconds.
    pub micros: u64,
    /// The kind of request, such as `put`, or a Redis command in capitals.
    pub request: String,
    /// The request's first key.
    pub key: ShownKey,
    /// The user who sent the request. Only administrators and that user see this field.
    pub user: Option<String>,
    /// The address of a Redis client. Likewise.
    pub from: Option<String>,
    /// The request's consistency level.
    pub level: String,
    /// The request's outcome, named as in the metrics, or `error`.
    pub outcome: String,
    /// Where the time went, in words.
    pub phases: String,
    /// The id of the request's trace, if it has one.
    pub trace: Option<u128>,
}

impl Activity {
    /// Returns the approximate size of the report, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let top = [&self.hot, &self.contended, &self.large, &self.siblings].into_iter().flatten().map(|(key, _)| key);
        let keys = top.chain(self.slow.iter().map(|it| &it.key));
        keys.map(|key| size_of::<SlowRequest>() + key.name.as_ref().map_or(0, Bytes::len)).sum()
    }
}
