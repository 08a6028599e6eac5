//! Self-healing in `quorate status`: what the cluster does about a node that is down, and which disks need a person.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;
use futures::future::join_all;
use quorate_client::Client;
use quorate_protocol::membership::layout::{DiskState, Layout, Obstacle, Outlook};
use quorate_protocol::{BucketProperties, Options};
use quorate_ring::NodeId;
use serde::Serialize;

/// A disk that was damaged this often since its node started counts as failing.
const FAILING_FROM: u32 = 3;

/// One line about one node.
#[derive(Debug, Serialize)]
pub(super) struct HealingFields {
    node: String,
    /// `scheduled`, `waits`, `copying`, `replaced`, `returning`, `awaited`, `disk_full` or `disk_failing`.
    state: &'static str,
    pub(super) message: String,
}

/// Asks the members, but not the `silent` ones.
pub(super) async fn ask(client: &Client, layout: &Layout, silent: &[NodeId]) -> Vec<HealingFields> {
    let asked = layout.members().keys().copied().filter(|node| !silent.contains(node));
    let view_of = async |node| Some((node, client.view_of(node).await.ok()??));
    let views: BTreeMap<_, _> = join_all(asked.map(view_of)).await.into_iter().flatten().collect();
    let outlooks = layout.outlooks(&views, Options::default());
    let awaited = Vec::from_iter(layout.awaited_former_replicas().filter(|node| !outlooks.contains_key(node)));
    let awaited = awaited.into_iter().map(|node| match silent.contains(&node) {
        true => (node, ("awaited", format!("{node} is drained. {}", still_needed(layout, node)))),
        false => (node, ("awaited", format!("{node} is drained, and still hands over its last writes"))),
    });
    let members = outlooks.iter().map(|(node, outlook)| (*node, describe(layout, *node, outlook))).chain(awaited);
    let disks = views.iter().filter_map(|(node, view)| Some((*node, disk_trouble(*node, view.disk)?)));
    members
        .chain(disks)
        .map(|(node, (state, message))| HealingFields { node: node.to_string(), state, message })
        .collect()
}

/// Says what a drained member that is down is still needed for.
pub(crate) fn still_needed(layout: &Layout, node: NodeId) -> String {
    let holds = |bucket: &&BucketProperties| {
        let mut placed = layout.partitions().iter().map(|partition| layout.of(layout.group(bucket, partition)));
        placed.any(|it| it.homes.contains(node) || it.leaving.contains(&node))
    };
    let held = Vec::from_iter(layout.buckets().values().filter(holds));
    let remove = format!("If {node} is gone for good: `quorate node remove {node} --lost`");
    if held.is_empty() {
        return format!("{node} has handed over all its writes, so no request waits for it. {remove}");
    }
    let buckets = |copies: u8| {
        let named = held.iter().filter(|it| it.replicas == copies).map(|it| format!("bucket {}", it.name));
        Vec::from_iter(named).join(", ")
    };
    let (single, double) = (buckets(1), buckets(2));
    let mut text = format!(
        "{node} may hold the only copy of a write at `one`, so the level `all` and the purge of deleted keys wait for \
         it. "
    );
    if !double.is_empty() {
        text += &format!("With two copies, `quorum` waits too: {double}. ");
    }
    if single.is_empty() {
        return format!("{text}{remove}");
    }
    format!(
        "{text}With one copy, its keys cannot be read or moved: {single}. If {node} is gone for good, `quorate node \
         recover --lost {node}` gives those keys up"
    )
}

fn describe(layout: &Layout, node: NodeId, outlook: &Outlook) -> (&'static str, String) {
    let time = |micros: u64| humantime::format_duration(Duration::from_secs(micros.div_ceil(1_000_000).max(1)));
    match outlook {
        Outlook::DrainIn(micros) => {
            ("scheduled", format!("if {node} stays down, the other nodes copy its keys in {}", time(*micros)))
        }
        Outlook::Waits(obstacle) => {
            ("waits", format!("the copies of {node} are not replaced: {}", why(node, obstacle)))
        }
        Outlook::Draining => (
            "copying",
            format!(
                "{node} has been down for too long, so the other nodes copy its keys. Keys that have lost their \
                 majority cannot be copied until you start one of their nodes"
            ),
        ),
        Outlook::Replaced => {
            ("replaced", format!("the other nodes have taken over from {node}. {}", still_needed(layout, node)))
        }
        Outlook::ReturnsIn(micros) => (
            "returning",
            format!(
                "{node} is back, and gets its share of the keys again in {}, or at once with `quorate node keep \
                 {node}`",
                time(*micros)
            ),
        ),
    }
}

fn why(node: NodeId, obstacle: &Obstacle) -> String {
    let by_hand = format!("`quorate node drain {node}` replaces them all the same");
    match obstacle {
        Obstacle::Off => format!("self-healing is off. `quorate node heal-after 30m` turns it on; {by_hand}"),
        Obstacle::Paused => "rebalancing is paused until `quorate node resume`".to_owned(),
        Obstacle::TooFewNodes => format!("no other node is free to take them. Start {node}, or add a node"),
        Obstacle::Region(region) => {
            format!("no other node of region {region} is free to take them. Start {node}, or add a node there")
        }
        Obstacle::Zone(zone) => {
            format!("no other node of zone {zone} is up, so keys would lie in fewer zones. Add a node there; {by_hand}")
        }
        Obstacle::NoRoom { taker, needed_bytes, room_bytes } => format!(
            "{taker} would need {} more of its disk, and has {} left. Free space there, or add a node",
            ByteSize(*needed_bytes),
            ByteSize(*room_bytes)
        ),
        Obstacle::NoReport(taker) => format!("{taker} would take some, and does not say how much disk space it has"),
        Obstacle::NoMajority => "too few members are up to agree on that. Start the nodes that are down".to_owned(),
    }
}

fn disk_trouble(node: NodeId, disk: DiskState) -> Option<(&'static str, String)> {
    if disk.times_damaged >= FAILING_FROM {
        let times = disk.times_damaged;
        let cure = format!("`quorate node drain {node}` moves its keys away, so that you can replace the disk");
        return Some(("disk_failing", format!("the disk of {node} was damaged {times} times since its start. {cure}")));
    }
    let state = match disk.room_bytes {
        Some(room) if room > 0 => format!("has only {} left for values", ByteSize(room)),
        _ => "is full".to_owned(),
    };
    let cure = format!("Free space, add a node, or lower its share: `quorate node set {node} --weight WEIGHT`");
    disk.is_short_of_space.then(|| ("disk_full", format!("the disk of {node} {state}. {cure}")))
}

#[cfg(test)]
mod tests {
    use quorate_protocol::replica::record::WriteMode;
    use quorate_ring::{Member, Partitions, RingEpoch, RingSpec};

    use super::*;

    /// A node holds no partition if it dies again after its hand-over, before it has got its share back.
    #[test]
    fn no_request_waits_for_a_node_that_holds_no_partition() {
        let members = (1..=3).map(|id| Member::new(NodeId(id))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(8).expect("a power of two"), members);
        let bucket = BucketProperties::new("pairs".parse().expect("a name"), 2, WriteMode::Mixed);
        let layout = Layout::found(spec, [], [bucket]).expect("a ring");
        let [holder, other] = [3, 4].map(|id| still_needed(&layout, NodeId(id)));
        assert!(holder.contains("`quorum` waits too: bucket pairs"), "{holder}");
        assert!(other.contains("no request waits for it") && other.contains("node remove n4 --lost"), "{other}");
    }

    #[test]
    fn a_disk_is_named_when_it_fills_or_keeps_failing() {
        let said = |room_bytes, is_short_of_space, times_damaged| {
            disk_trouble(NodeId(2), DiskState { room_bytes, is_short_of_space, times_damaged })
        };
        assert_eq!(said(Some(1 << 40), false, 2), None);
        let (state, message) = said(Some(0), true, 0).expect("it is full");
        assert!(state == "disk_full" && message.contains("n2 is full") && message.contains("node set n2 --weight"));
        assert!(said(Some(2_048), true, 0).is_some_and(|(_, message)| message.contains("only 2.0 KiB left")));
        let (state, message) = said(None, false, 3).expect("it fails");
        assert!(state == "disk_failing" && message.contains("`quorate node drain n2`"));
    }
}
