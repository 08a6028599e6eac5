//! The nodes that are up, but slow or half connected. `quorate status` and `quorate slow` name them.

use std::collections::BTreeMap;

use futures::future::join_all;
use quorate_client::Client;
use quorate_protocol::api::failure::Micros;
use quorate_ring::NodeId;

use crate::output::json;

/// Asks these nodes about their links. Returns one warning for each impaired node.
pub(crate) async fn warnings(client: &Client, asked: impl Iterator<Item = NodeId>) -> Vec<String> {
    let report_of = async |node| Some((node, client.links_of(node).await.ok()?));
    let (mut slow, mut cut) = (BTreeMap::<NodeId, (u64, Vec<NodeId>)>::new(), Vec::new());
    let reports = Vec::from_iter(join_all(asked.map(report_of)).await.into_iter().flatten());
    let half = reports.len() / 2;
    for (by, report) in reports {
        for (node, micros) in report.slow {
            let (longest, seen_by) = slow.entry(node).or_default();
            *longest = micros.max(*longest);
            seen_by.push(by);
        }
        cut.extend(report.half_connected.contains(&by).then_some(by));
    }
    // If few nodes call a peer slow, their own links are as likely the cause.
    slow.retain(|_, (_, seen_by)| seen_by.len() >= half);
    let slow = slow.into_iter().map(|(node, (micros, seen_by))| {
        let seen_by = json::nodes(seen_by).join(", ");
        format!("{node} is slow: a round trip from {seen_by} takes up to {}. Requests avoid it", Micros(micros))
    });
    let cut =
        cut.into_iter().map(|node| format!("{node} has a broken or slow link to a peer that other nodes reach well"));
    slow.chain(cut).collect()
}
