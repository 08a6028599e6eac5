//! The verdict on health is what requests really get, for random deaths of nodes and cuts of links.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::{Client, NodeId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::cluster::{Cluster, Shape, Sometimes, Weather, run};

const SHAPE: Shape = Shape { nodes: 5, partitions: 8, step: Duration::from_millis(5), ..Shape::THREE };

/// The nodes have noticed a failure after this time, and have told each other.
const NOTICED_AFTER: Duration = Duration::from_secs(8);

/// Kills some nodes and cuts some links. Returns the nodes that live, and whether a link between them is cut.
fn fail(cluster: &Cluster, seed: u64) -> (Vec<NodeId>, bool) {
    let mut random = SmallRng::seed_from_u64(seed);
    let spared = NodeId(random.random_range(1..=SHAPE.nodes));
    let (live, dead): (Vec<_>, Vec<_>) = cluster.nodes().partition(|it| *it == spared || random.random_bool(0.75));
    dead.into_iter().for_each(|node| cluster.crash(node));
    let links = live.iter().flat_map(|a| live.iter().filter(move |b| a < *b).map(move |b| (*a, *b)));
    let chance = [0.0, 0.15, 0.5][seed as usize % 3];
    let cut = Vec::from_iter(links.filter(|_| random.random_bool(chance)));
    cut.iter().for_each(|(a, b)| cluster.hold(*a, *b));
    println!("{live:?} live, and {cut:?} are cut");
    (live, !cut.is_empty())
}

/// Returns the partitions that a node's own metrics call unavailable.
async fn unavailable_at(client: &Client, node: NodeId) -> usize {
    let metrics = client.metrics_of(node).await.expect("it lives");
    let count = metrics.lines().find_map(|line| line.strip_prefix("quorate_partitions_unavailable "));
    count.expect("every node has the metric").parse().expect("a number")
}

async fn compare(cluster: Cluster, seed: u64, [outage, cut_but_served]: [Sometimes; 2]) {
    let (client, operator) = (cluster.client().await, cluster.client_of(Client::builder().operator()).await);
    let layout = operator.layout_of(NodeId(1)).await.expect("it answers").expect("it has a layout");
    let of_partition = |key: String| (layout.partitions().of_key(key.as_bytes()), key);
    let keys = BTreeMap::from_iter((0..200).map(|number| of_partition(format!("k{number}"))));
    assert_eq!(keys.len(), usize::from(SHAPE.partitions));
    let (live, is_cut) = fail(&cluster, seed);
    // waits for: virtual time to pass
    sleep(NOTICED_AFTER).await;

    let (mut statuses, mut served) = (BTreeMap::new(), Vec::new());
    for node in live {
        statuses.insert(node, client.status_of(node).await.expect("it lives"));
        let (said, bucket) = (unavailable_at(&client, node).await, client.via(node));
        let put_and_get = async |key| bucket.put(key, "v").await.and(bucket.get(key).await);
        let serves =
            async |key| put_and_get(key).await.inspect_err(|error| println!("through {node}: {error}")).is_ok();
        let here = join_all(keys.values().map(serves)).await;
        let failed = here.iter().filter(|is_served| !**is_served).count();
        // A node does not count a replica that only another replica reaches.
        assert!(said == failed || (is_cut && said > failed), "{node} calls {said} unavailable, and {failed} fail");
        served.push(here);
    }
    let reaches = |one, other| {
        statuses.get(&one).is_some_and(|it| one == other || it.peers.iter().any(|peer| peer.node == other && peer.up))
    };
    let failed = (0..keys.len()).filter(|at| served.iter().all(|through| !through[*at])).count();
    assert_eq!(layout.safety_over(reaches).unavailable, failed, "the verdict from the reports of all nodes");
    outage.note(failed > 0);
    cut_but_served.note(is_cut && failed == 0);
}

#[test]
fn the_partitions_that_are_called_unavailable_are_those_whose_requests_fail() {
    let seen: [Sometimes; 2] = Default::default();
    let seeds = std::env::var("HEALTH_SEEDS").map_or(12, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        let seen = seen.clone();
        run(Weather::calm(seed), SHAPE, None, async move |cluster| compare(cluster, seed, seen).await);
    }
    seen[0].assert("some keys were not served");
    seen[1].assert("all keys were served beside a cut link");
}
