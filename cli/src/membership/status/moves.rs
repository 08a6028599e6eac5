//! Progress of rebalancing in `quorate status`: the partitions and bytes that are left, and the time to go.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;
use futures::future::join_all;
use quorate_client::Client;
use quorate_protocol::membership::layout::Layout;
use quorate_ring::NodeId;
use quorate_rpc::kv::MoveProgress;
use serde::Serialize;

use crate::membership::layout;

#[derive(Default, Serialize)]
pub(super) struct RebalanceFields {
    /// The number of partitions that have not yet reached their new replicas.
    pub(super) partitions_moving: u64,
    partitions_moved: u64,
    /// Bytes of keys and values that new replicas still lack. None if no node reports its sizes.
    bytes_left: Option<u64>,
    /// The estimated time until rebalancing ends, at the pace so far.
    seconds_left: Option<u64>,
    paused: bool,
    /// A node that does not answer, and is a new replica, or a source that the copies need.
    #[serde(skip)]
    waits_for: Option<NodeId>,
}

impl RebalanceFields {
    /// Asks the nodes, but not the `silent` ones, for their sizes. So far, `moved` partitions have moved in `in_ms`
    /// milliseconds.
    pub(super) async fn ask(client: &Client, layout: &Layout, (moved, in_ms): (u64, u64), silent: &[NodeId]) -> Self {
        let left = layout::left(layout) as u64;
        let asked = layout.members().keys().copied().filter(|node| left > 0 && !silent.contains(node));
        let ask = |node| async move { Some((node, client.move_progress_of(node).await.ok()?)) };
        let reports: BTreeMap<_, _> = join_all(asked.map(ask)).await.into_iter().flatten().collect();
        let lacking = lacking(layout, &reports);
        let lacks_source = layout.safety(|node| !silent.contains(&node)).unavailable > 0;
        let source = silent.iter().copied().find(|node| lacks_source && layout.replica_nodes().contains(node));
        let waits_for = lacking.keys().copied().find(|node| silent.contains(node)).or(source);
        let by_partitions = (left * in_ms).checked_div(moved).map(|ms| ms.div_ceil(1_000));
        Self {
            partitions_moving: left,
            partitions_moved: moved,
            bytes_left: (left == 0 || !reports.is_empty()).then(|| lacking.values().sum()),
            seconds_left: seconds_to_copy(layout, &lacking, &reports).or(by_partitions).filter(|_| waits_for.is_none()),
            waits_for,
            paused: layout.is_paused(),
        }
    }

    pub(super) fn describe(&self) -> String {
        let (left, moved) = (self.partitions_moving, self.partitions_moved);
        let time = match (self.waits_for, self.seconds_left) {
            _ if self.paused => "paused until `quorate node resume`".to_owned(),
            (Some(node), _) => format!("no estimate while {node} does not answer"),
            (_, Some(seconds)) => format!("about {} left", humantime::format_duration(Duration::from_secs(seconds))),
            _ => "no estimate yet".to_owned(),
        };
        let bytes = self.bytes_left.filter(|bytes| *bytes > 0).map_or_else(String::new, |bytes| {
            format!(". {} are left to copy; `quorate node rate` sets how fast", ByteSize(bytes))
        });
        format!(
            "{left} partitions are on their way, {moved} have moved; {time}. `quorate node list` shows where{bytes}"
        )
    }
}

/// The bytes that each new or future replica lacks, compared with the fullest replica of each group.
fn lacking(layout: &Layout, reports: &BTreeMap<NodeId, MoveProgress>) -> BTreeMap<NodeId, u64> {
    let (ring, mut lacking) = (layout.placement().ok(), BTreeMap::new());
    for (group, placed) in layout.iter().filter(|(group, _)| layout::holds_keys(layout, *group)) {
        let held = |node| reports.get(&node).and_then(|report| report.held.get(&group)).copied().unwrap_or(0);
        let size = placed.homes.iter().map(held).max().unwrap_or(0);
        let aim = ring.as_ref().and_then(|ring| layout.aim(group, ring)).unwrap_or(&placed.homes);
        let future = aim.iter().filter(|node| !placed.homes.contains(*node));
        for node in placed.homes.iter().filter(|node| placed.is_newcomer(*node)).chain(future) {
            *lacking.entry(node).or_default() += size.saturating_sub(held(node));
        }
    }
    lacking
}

/// Estimates the seconds until all bytes are copied. Nodes copy in parallel, so the slowest node decides. Returns
/// `None` until a node has measured its speed.
fn seconds_to_copy(
    layout: &Layout,
    lacking: &BTreeMap<NodeId, u64>,
    reports: &BTreeMap<NodeId, MoveProgress>,
) -> Option<u64> {
    let measured = |node: &NodeId| Some(reports.get(node)?.bytes_per_second).filter(|speed| *speed > 0);
    let (usual, limit) = (lacking.keys().filter_map(measured).max()?, layout.move_rate().map_or(u64::MAX, u64::from));
    lacking.iter().map(|(node, bytes)| bytes.div_ceil(measured(node).unwrap_or(usual).min(limit)).max(1)).max()
}
