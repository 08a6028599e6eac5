//! The slow logs and top keys of all nodes as one, for the command line, HTTP and the console.

use std::cmp::Reverse;
use std::time::Duration;

use futures::future::{join, join_all};
use quorate_client::{Client, NodeId};
use quorate_rpc::activity::{Activity, ShownKey, SlowRequest};
use serde::Serialize;
use tokio::time::timeout;
use utoipa::ToSchema;

use crate::http::text_or_base64;
use crate::staleness::{StaleReads, stale_reads};

/// A disk is slow from this many microseconds on, if it takes several times as long as most others.
const SLOW_DISK_MIN: u64 = 10_000;
const SLOW_DISK_FACTOR: u64 = 3;

/// What the nodes have recorded of recent requests.
#[derive(Debug, Serialize, ToSchema)]
pub struct ClusterActivity {
    /// The slowest first.
    pub slow: Vec<SlowEntry>,
    /// Keys by requests a second.
    pub hot: Vec<TopKey>,
    /// By conflicts and repeated Paxos rounds a second.
    pub contended: Vec<TopKey>,
    /// By bytes.
    pub large: Vec<TopKey>,
    /// By their number of siblings.
    pub siblings: Vec<TopKey>,
    /// How many of the sampled weak reads were stale.
    pub stale: Vec<StaleReads>,
    /// Each member.
    pub nodes: Vec<NodeActivity>,
}

/// A key. It has no name if the caller may not read it.
#[derive(Debug, PartialEq, Serialize, ToSchema)]
pub struct NamedKey {
    /// Its bucket.
    pub bucket: String,
    /// Its name, if that is text.
    pub key: Option<String>,
    /// Any other name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
}

/// A key with its figure.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopKey {
    /// The key.
    #[serde(flatten)]
    pub key: NamedKey,
    /// An estimate from samples.
    pub figure: f64,
}

/// A slow request.
#[derive(Debug, Serialize, ToSchema)]
pub struct SlowEntry {
    /// Its coordinator.
    pub node: String,
    /// When it ended, in milliseconds since 1970.
    pub at_ms: u64,
    /// How long it took.
    pub micros: u64,
    /// Such as `put`, or in capitals a Redis command.
    pub request: String,
    /// Its first key, or its prefix.
    #[serde(flatten)]
    pub key: NamedKey,
    /// Who sent it.
    pub user: Option<String>,
    /// Its level.
    pub level: String,
    /// `ok`, `conflict`, `not_applied`, `unknown` or `error`.
    pub outcome: String,
    /// Where the time went.
    pub phases: String,
    /// The id of its trace.
    pub trace: Option<String>,
}

/// One member and its disk. Times are in microseconds.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct NodeActivity {
    /// The node.
    pub node: String,
    /// Why its part is missing.
    pub error: Option<String>,
    /// The threshold of its slow log.
    pub slow_after_micros: u64,
    /// The mean time until a write was durable, in the last 15 seconds.
    pub sync_micros: Option<u64>,
    /// The mean time of a read from its disk. A disk that stalls has 250,000.
    pub read_micros: u64,
    /// Whether its disk takes several times as long as most.
    pub slow_disk: bool,
}

impl ClusterActivity {
    /// Asks all nodes, with the rights of a client. Keeps `limit` entries of each list, and the slow requests that have
    /// ended within `since`.
    pub async fn gather(client: &Client, (limit, since): (usize, Duration), within: Duration) -> Self {
        let ask = async |node| {
            let answer = timeout(within, client.activity_of(node)).await.or(Err("it does not answer"))?;
            let answer = answer.map_err(|error| error.to_string())?;
            answer.map_err(|failure| failure.to_string())
        };
        let (ids, mut slow, mut tops, mut nodes) =
            (client.nodes(), Vec::new(), <[Vec<TopKey>; 4]>::default(), Vec::new());
        let metrics = join_all(ids.iter().map(|node| timeout(within, client.metrics_of(*node))));
        let (answers, metrics) = join(join_all(ids.iter().map(|node| ask(*node))), metrics).await;
        let stale = stale_reads(metrics.iter().flatten().flatten().map(String::as_str));
        for (node, answer) in ids.iter().zip(answers) {
            let error: Option<String> = answer.as_ref().err().cloned();
            let it @ Activity { slow_after: slow_after_micros, sync_micros, read_micros, .. } =
                answer.unwrap_or_default();
            nodes.push(NodeActivity {
                node: node.to_string(),
                error,
                slow_after_micros,
                sync_micros,
                read_micros,
                slow_disk: false,
            });
            slow.extend(it.slow.into_iter().map(|entry| SlowEntry::new(*node, entry)));
            let lists = [(it.hot, true), (it.contended, true), (it.large, false), (it.siblings, false)];
            tops.iter_mut().zip(lists).for_each(|(top, (keys, adds))| merge(top, keys, adds));
        }
        let now = client.now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        slow.retain(|it| Duration::from_millis(it.at_ms) >= now.saturating_sub(since));
        slow.sort_by_key(|it| Reverse(it.micros));
        slow.truncate(limit);
        mark_slow_disks(&mut nodes);
        let [hot, contended, large, siblings] = tops.map(|mut top| {
            top.sort_by(|a, b| b.figure.total_cmp(&a.figure));
            top.truncate(limit);
            top
        });
        Self { slow, hot, contended, large, siblings, stale, nodes }
    }
}

fn merge(top: &mut Vec<TopKey>, keys: Vec<(ShownKey, f64)>, adds: bool) {
    for (key, figure) in keys {
        let (is_named, key) = (key.name.is_some(), key.into());
        match top.iter_mut().find(|it| is_named && it.key == key) {
            Some(known) => known.figure = if adds { known.figure + figure } else { known.figure.max(figure) },
            None => top.push(TopKey { key, figure }),
        }
    }
}

fn mark_slow_disks(nodes: &mut [NodeActivity]) {
    let time = |it: &NodeActivity| it.read_micros.max(it.sync_micros.unwrap_or(0));
    let mut times = Vec::from_iter(nodes.iter().filter(|it| it.error.is_none()).map(time));
    times.sort_unstable();
    let usual = times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or(0);
    nodes.iter_mut().for_each(|it| it.slow_disk = time(it) > SLOW_DISK_MIN.max(SLOW_DISK_FACTOR * usual));
}

impl From<ShownKey> for NamedKey {
    fn from(ShownKey { bucket, name }: ShownKey) -> Self {
        let (key, key_base64) = name.as_deref().map(text_or_base64).unwrap_or_default();
        Self { bucket: bucket.to_string(), key, key_base64 }
    }
}

impl SlowEntry {
    fn new(
        node: NodeId,
        SlowRequest { at_ms, micros, request, key, user, level, outcome, phases, trace, .. }: SlowRequest,
    ) -> Self {
        let (node, key, trace) = (node.to_string(), key.into(), trace.map(|id| format!("{id:032x}")));
        Self { node, at_ms, micros, request, key, user, level, outcome, phases, trace }
    }
}
