//! Rebalancing plan: what a change of members moves, how long that takes, which levels are at risk, and what is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use humantime::format_duration;
use quorate_client::{Client, Status};
use quorate_protocol::membership::layout::{Layout, Loss, Membership, Site};
use quorate_protocol::membership::rebalance::{RECORD_BYTES_MIN, moving_max};
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::{Level, Options};
use quorate_ring::{NodeId, PartitionId, PreferenceList};

use crate::membership::bucket::dropped_copies;
use crate::membership::layout::{holds_keys, ranges};
use crate::output::json;

/// The assumed rate of a bulk copy without a limit: about a gigabit link.
const UNLIMITED_BYTES_A_SECOND: u64 = 100 << 20;

/// The replicas of a partition before and after rebalancing.
struct Route<'a> {
    partition: PartitionId,
    from: &'a PreferenceList,
    to: &'a PreferenceList,
}

/// The plan for getting from one layout to the next, a line for each point.
pub(super) async fn describe(client: &Client, now: &Layout, next: &Layout) -> String {
    let Ok(ring) = next.placement() else { return String::new() };
    let groups = now.iter().filter(|(group, _)| holds_keys(now, *group));
    let routes: Vec<Route> = groups
        .map(|(group, placed)| {
            let from = &placed.homes;
            Route { partition: group.partition, from, to: next.aim(group, &ring).unwrap_or(from) }
        })
        .collect();
    let answers = join_all(now.members().keys().map(|node| client.status_of(*node))).await;
    let serving: Vec<Status> = answers.into_iter().flatten().filter(|status| status.refusal.is_none()).collect();
    let is_new = |node: &NodeId| !now.members().contains_key(node);
    // A node that joins will be up. One that half of the nodes do not reach is not.
    let joining = next.members().keys().copied().filter(is_new);
    let misses = |node, by: &Status| by.peers.iter().any(|peer| peer.node == node && !peer.up);
    let is_reached = |node: &NodeId| 2 * serving.iter().filter(|by| misses(*node, by)).count() < serving.len();
    let up: BTreeSet<NodeId> = serving.iter().map(|status| status.node).filter(is_reached).chain(joining).collect();
    let mut lines = Vec::new();
    for (node, site) in next.members().iter().filter(|(node, site)| now.members().get(node) != Some(site)) {
        let Site { address, zone, weight, membership } = site;
        let zone = zone.as_ref().map_or_else(|| "no zone".to_owned(), |zone| format!("zone {zone}"));
        let verb = if is_new(node) { "joins" } else { "stays" };
        lines.push(match membership {
            Membership::Stays => format!("{node} {verb} at {address}, with {zone} and weight {}", weight.get()),
            Membership::Drained => format!("{node} is drained"),
            Membership::Leaves => format!("{node} leaves"),
            Membership::Lost => loss(client, &routes, &up, *node).await,
        });
    }
    lines.extend(now.buckets().values().filter_map(|bucket| dropped_copies(now, next, &bucket.name)));
    lines.extend(transfer(&routes, &serving, now));
    lines.extend(levels(&routes, &up, now.members().keys().copied().filter(|node| !up.contains(node))));
    lines.extend(local_levels(&routes, &up));
    lines.join("\n")
}

/// Describes which node pulls which partitions, and the cost of the transfer.
fn transfer(routes: &[Route], serving: &[Status], layout: &Layout) -> Vec<String> {
    let mut pulled = BTreeMap::<NodeId, Vec<PartitionId>>::new();
    for route in routes {
        for node in route.to.iter().filter(|node| !route.from.contains(*node)) {
            pulled.entry(node).or_default().push(route.partition);
        }
    }
    let counts = || pulled.values().map(|partitions| partitions.len() as u64);
    let (copies, Some(most)) = (counts().sum::<u64>(), counts().max()) else {
        return vec!["no keys have to move".to_owned()];
    };
    let sum = |of: fn(&Status) -> u64| serving.iter().map(of).sum::<u64>();
    let held = sum(|status| status.partitions).max(1);
    let (bytes, records) = (sum(|status| status.disk_bytes) / held, sum(|status| status.records) / held);
    // Nodes pull in parallel. Each step of rebalancing adds about a second.
    let copying =
        most * bytes.max(records * RECORD_BYTES_MIN) / layout.move_rate().map_or(UNLIMITED_BYTES_A_SECOND, u64::from);
    let steps = copies.div_ceil(moving_max(layout, bytes.max(records * RECORD_BYTES_MIN)) as u64);
    let time = format_duration(Duration::from_secs(copying + steps));
    let all = format!("{copies} copies of partitions move, about {} MiB in roughly {time}", (copies * bytes) >> 20);
    let each = pulled
        .iter()
        .map(|(node, pulled)| format!("  {node} takes {}: {}", pulled.len(), ranges(pulled.iter().copied())));
    [all].into_iter().chain(each).collect()
}

/// Describes the data that may be lost if the cluster goes on without the members in `gone`.
pub(super) fn of_recovery(layout: &Layout, gone: &BTreeSet<NodeId>) -> String {
    let (count, gone_names) = (layout.ring().partitions.count(), json::nodes(gone.iter().copied()).join(", "));
    let mut lines = vec![format!("given up for good, with all that nobody else holds: {gone_names}")];
    for bucket in layout.buckets().values() {
        let Loss { most, all } = layout.loss(bucket, gone);
        lines.push(format!("bucket {}:", bucket.name));
        lines.push(match most.len() {
            0 => "  a majority of every partition is left: nothing that a majority has acknowledged is lost".to_owned(),
            lost => format!("  of {lost} of {count} partitions no majority is left: {}", ranges(most)),
        });
        if !all.is_empty() {
            lines.push(format!("  of {} of them no copy is left, all their keys are lost: {}", all.len(), ranges(all)));
        }
    }
    lines.push(
        "Without a majority, acknowledged writes may be missing: deleted keys may be back, counters may go back, a \
         lock may be given out twice, and a transaction may be there in part. `quorate ring --key KEY` tells the \
         partition of a key. If all nodes that are left have missed the end of a move, its partitions may have lost \
         writes too."
            .to_owned(),
    );
    lines.push(
        "If one of these nodes still has its data directory, do not go on: start it on that directory, at the address \
         that `quorate node list` shows."
            .to_owned(),
    );
    lines.join("\n")
}

/// Describes which levels stay available during rebalancing, and which do if one more node dies.
fn levels(routes: &[Route], up: &BTreeSet<NodeId>, down: impl Iterator<Item = NodeId>) -> [String; 2] {
    let failing = |needed: fn(&PreferenceList) -> Needed, dies: Option<NodeId>| {
        let is_met = |replicas| needed(replicas).is_met(replicas, |node| up.contains(&node) && Some(node) != dies);
        let failing = routes.iter().filter(|route| !is_met(route.from) || !is_met(route.to));
        BTreeSet::from_iter(failing.map(|route| route.partition)).len()
    };
    let down = json::nodes(down).join(", ");
    let meanwhile = match (failing(Needed::all, None), failing(Needed::majority, None)) {
        (0, _) => "every level stays available".to_owned(),
        (all, 0) => format!("without {down}, `all` fails in {all} partitions; `quorum` and `linearizable` go on"),
        (all, most) => {
            format!("without {down}, `all` fails in {all} partitions, `quorum` and `linearizable` in {most}")
        }
    };
    let then = match up.iter().map(|node| failing(Needed::majority, Some(*node))).max() {
        None | Some(0) if routes.iter().any(|it| it.from.has_regions() || it.to.has_regions()) => {
            "`quorum` and `linearizable` go on".to_owned()
        }
        None | Some(0) => "every partition keeps its majority: only `all` fails".to_owned(),
        Some(most) => format!("up to {most} partitions lose their majority until it is back"),
    };
    [meanwhile, format!("if another node dies meanwhile, {then}")]
}

/// The regions in which some of these replicas have no majority.
pub(super) fn without_local_majority<'a>(
    lists: impl Iterator<Item = &'a PreferenceList>,
    serves: impl Fn(NodeId) -> bool,
) -> BTreeSet<String> {
    let fails = |(list, region): &(&PreferenceList, _)| {
        Needed::by_region(Level::LocalQuorumIn(*region), list, Options::default())
            .is_ok_and(|it| !it.is_met(list, &serves))
    };
    let all = lists.flat_map(|list| list.regions().map(move |region| (list, region)));
    all.filter(fails).map(|(_, region)| region.to_string()).collect()
}

/// Where the levels of regions fail meanwhile, and where if one more node dies.
fn local_levels(routes: &[Route], up: &BTreeSet<NodeId>) -> Vec<String> {
    let failing = |dies| {
        without_local_majority(routes.iter().flat_map(|it| [it.from, it.to]), |it| up.contains(&it) && Some(it) != dies)
    };
    let now = failing(None);
    let then = &BTreeSet::from_iter(up.iter().flat_map(|node| failing(Some(*node)))) - &now;
    let line = |(regions, when): (BTreeSet<String>, &str)| {
        let names = Vec::from_iter(regions).join(", ");
        (!names.is_empty()).then(|| format!("`each_quorum`, and `local_quorum` in {names}, fail {when}"))
    };
    [(now, "meanwhile"), (then, "if one node dies there")].into_iter().filter_map(line).collect()
}

/// Describes the writes that only a lost node held. All that it held at its last anti-entropy sync is safe.
async fn loss(client: &Client, routes: &[Route<'_>], up: &BTreeSet<NodeId>, lost: NodeId) -> String {
    let mut synced = BTreeMap::new();
    for (node, response) in up.iter().zip(join_all(up.iter().map(|node| client.partitions_of(*node))).await) {
        synced.extend(response.into_iter().flatten().filter_map(|of| Some(((*node, of.partition), of.compared_ms?))));
    }
    let last = |route: &Route| route.from.iter().filter_map(|replica| synced.get(&(replica, route.partition))).min();
    let ages: Option<Vec<&u64>> = routes.iter().filter(|route| route.from.contains(lost)).map(last).collect();
    let oldest = ages.and_then(|ages| ages.into_iter().max()).map(|ms| Duration::from_secs(ms.div_ceil(1_000)));
    let bound = oldest.map_or_else(String::new, |age| format!("; none is older than {}", format_duration(age)));
    let held = routes.iter().map(|route| route.from).filter(|list| list.contains(lost));
    let alone = client
        .regions()
        .of(lost)
        .filter(|it| without_local_majority(held, |node| up.contains(&node)).contains(&it.to_string()));
    let local = alone.map_or_else(String::new, |it| format!("writes at `local_quorum` that had not left {it}\n  "));
    format!(
        "{lost} is given up for good. Nothing is lost that a majority of all replicas has acknowledged. \
         Lost, in unknown number:\n  {local}\
         writes that no replica but {lost} had, as at `one`{bound}\n  \
         writes at `any` that were only hints at {lost}"
    )
}
