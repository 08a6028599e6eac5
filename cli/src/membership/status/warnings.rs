//! Warnings of `status` that come from the nodes' metrics, as the alerts do.

use futures::future::join_all;
use quorate_client::Client;
use quorate_ring::NodeId;

pub(super) const PROVISIONAL: &str = "has restarted alone. It serves `one`, `any` and `rXwY` until most members are up";

/// Pairs of a line of the metrics and the warning that it gives about the node.
const WARNINGS: [(&str, &str); 2] = [
    ("quorate_provisional 1", PROVISIONAL),
    (
        "quorate_second_cluster_met 1",
        "meets a second cluster with this name, so clients may see other data and share locks. Stop the nodes of the \
         newer one, move their data directories away, and start them with --join",
    ),
];

pub(super) async fn ask(client: &Client, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
    let of_node = async |node| {
        let metrics = client.metrics_of(node).await.unwrap_or_default();
        let raised = WARNINGS.iter().filter(|(sample, _)| metrics.lines().any(|line| line == *sample));
        Vec::from_iter(raised.map(|(_, warning)| format!("{node} {warning}")))
    };
    join_all(nodes.map(of_node)).await.concat()
}
