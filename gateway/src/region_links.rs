//! Round trip and lag for each pair of regions, from what single nodes report. For the console and `quorate status`.

use std::collections::BTreeMap;

use futures::future::join_all;
use quorate_client::{Client, NodeId, Region, Status};
use quorate_protocol::membership::layout::Regions;
use serde::Serialize;
use utoipa::ToSchema;

use crate::cached::with_timeout;

/// The way from one region to another, as the nodes of the second see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RegionLink {
    /// Where writes come from.
    pub from: String,
    /// Where they arrive.
    pub to: String,
    /// The median round trip between nodes that reach each other. Null if none do.
    pub rtt_micros: Option<u64>,
    /// The age of the oldest write that is not known to have arrived at every node that answers. Null if none says.
    pub lag_ms: Option<u64>,
}

/// The measurements that one node reports.
struct Report {
    node: NodeId,
    rtt_micros: Vec<(NodeId, u64)>,
    lag_ms: BTreeMap<Region, u64>,
}

/// Returns all links between regions. Asks the nodes that have given these `statuses` for their lag.
pub async fn region_links(client: &Client, statuses: &[Status]) -> Vec<RegionLink> {
    let regions = client.regions();
    if regions.names().len() < 2 {
        return Vec::new();
    }
    links(&regions, &join_all(statuses.iter().map(|status| report(client, status))).await)
}

async fn report(client: &Client, status: &Status) -> Report {
    let reached = status.peers.iter().filter(|peer| peer.up);
    let rtt_micros = reached.filter_map(|peer| Some((peer.node, peer.rtt_micros?))).collect();
    let lag_ms = with_timeout(client, client.lag(status.node)).await.unwrap_or_default();
    Report { node: status.node, rtt_micros, lag_ms }
}

fn links(regions: &Regions, reports: &[Report]) -> Vec<RegionLink> {
    let link = |from: Region, to: Region| {
        let there = || reports.iter().filter(|report| regions.of(report.node) == Some(to));
        let across = there().flat_map(|report| &report.rtt_micros).filter(|(peer, _)| regions.of(*peer) == Some(from));
        let mut round_trips = Vec::from_iter(across.map(|(_, micros)| *micros));
        round_trips.sort_unstable();
        RegionLink {
            from: from.to_string(),
            to: to.to_string(),
            rtt_micros: round_trips.get(round_trips.len() / 2).copied(),
            lag_ms: there().filter_map(|report| report.lag_ms.get(&from).copied()).max(),
        }
    };
    let names = regions.names();
    let pairs = names.iter().flat_map(|from| names.iter().map(|to| (*from, *to)));
    pairs.filter(|(from, to)| from != to).map(|(from, to)| link(from, to)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_has_the_median_round_trip_and_the_worst_lag() {
        let [eu, us] = ["eu", "us"].map(|name| name.parse().expect("a name"));
        let regions = Regions { nodes: (1..).map(NodeId).zip([eu, eu, eu, us]).collect(), ..Regions::default() };
        let reports = [(1, 900, 5), (2, 70, 60), (3, 80, 0)].map(|(node, rtt, lag)| Report {
            node: NodeId(node),
            rtt_micros: vec![(NodeId(node % 3 + 1), 1), (NodeId(4), rtt)],
            lag_ms: [(us, lag)].into(),
        });
        let found = Vec::from_iter(links(&regions, &reports).into_iter().map(|it| (it.to, it.rtt_micros, it.lag_ms)));
        assert_eq!(found, [("us".to_owned(), None, None), ("eu".to_owned(), Some(80), Some(60))]);
    }
}
