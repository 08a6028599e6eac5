//! What a node has recorded of recent requests: its slow log, its top keys, and the speed of its disk. No values.

use bytes::Bytes;
use quorate_protocol::BucketName;
use serde::{Deserialize, Serialize};

/// That of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// Newest first.
    pub slow: Vec<SlowRequest>,
    /// The threshold of the slow log, in microseconds.
    pub slow_after: u64,
    /// Keys by requests a second.
    pub hot: Vec<(ShownKey, f64)>,
    /// By conflicts and repeated Paxos rounds a second.
    pub contended: Vec<(ShownKey, f64)>,
    /// By bytes.
    pub large: Vec<(ShownKey, f64)>,
    /// By their number of siblings.
    pub siblings: Vec<(ShownKey, f64)>,
    /// The mean time until a write was durable, in microseconds, if there were any lately.
    pub sync_micros: Option<u64>,
    /// The mean time of recent reads from the disk, or that it stalls. 0 while all is in memory.
    pub read_micros: u64,
}

/// A key, or the prefix of a scan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShownKey {
    /// Its bucket.
    pub bucket: BucketName,
    /// None if the caller may not read it.
    pub name: Option<Bytes>,
}

/// An entry of the slow log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SlowRequest {
    /// Counts the entries of its node.
    pub id: u64,
    /// When it ended, in milliseconds since 1970.
    pub at_ms: u64,
    /// How long it took.
    pub micros: u64,
    /// Such as `put`, or in capitals a Redis command.
    pub request: String,
    /// Its first key.
    pub key: ShownKey,
    /// Who sent it. Only administrators and that user see it.
    pub user: Option<String>,
    /// The address of a Redis client. Likewise.
    pub from: Option<String>,
    /// Its level.
    pub level: String,
    /// As in the metrics, or `error`.
    pub outcome: String,
    /// Where the time went, in words.
    pub phases: String,
    /// The id of its trace, if it has one.
    pub trace: Option<u128>,
}

impl Activity {
    /// About how many bytes it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let top = [&self.hot, &self.contended, &self.large, &self.siblings].into_iter().flatten().map(|(key, _)| key);
        let keys = top.chain(self.slow.iter().map(|it| &it.key));
        keys.map(|key| size_of::<SlowRequest>() + key.name.as_ref().map_or(0, Bytes::len)).sum()
    }
}
