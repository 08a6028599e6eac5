//! A consumer follows a feed while every partition gets other replicas.

use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{Either, select};
use quorate_client::{Client, FeedEvent, NodeId};
use quorate_protocol::membership::layout::{LayoutChange, MemberChange};

use crate::cluster::{Cluster, N1, NODES, Shape, Weather, run};

const SHAPE: Shape = Shape { nodes: 6, partitions: 8, step: Duration::from_millis(5), ..Shape::THREE };

/// Moves all keys to these nodes at once, and drains the others.
async fn move_to(cluster: &Cluster, nodes: [NodeId; 3]) {
    let stay = nodes.map(|node| MemberChange::Stay { node });
    let drain = cluster.nodes().filter(|node| !nodes.contains(node)).map(|node| MemberChange::Drain { node });
    let changes = stay.into_iter().chain(drain).map(LayoutChange::Member);
    for change in [LayoutChange::Pause(true)].into_iter().chain(changes).chain([LayoutChange::Pause(false)]) {
        cluster.change_layout(&change).await;
    }
    let operator = cluster.client_of(Client::builder().operator()).await;
    cluster
        .until("all keys have moved", async || {
            let layout = operator.layout_of(N1).await.expect("n1 is up").expect("an operator may see it");
            let mut used = layout.iter().filter(|(group, _)| layout.is_used(*group));
            used.all(|(_, placed)| placed.is_settled() && placed.homes.iter().all(|node| nodes.contains(&node)))
        })
        .await;
}

async fn follow(cluster: Cluster) {
    move_to(&cluster, NODES).await;
    let client = cluster.client().await;
    client.enable_feed("default", Duration::from_secs(3_600)).await.expect("all nodes are up");
    for number in 0..40 {
        client.put(format!("k{number}"), "old").await.expect("all nodes are up");
    }
    let mut pages = client.default_bucket().feed().pages();
    let mut next = async || pages.try_next().await.expect("all nodes are up").expect("a feed has no end");
    while !next().await.is_up_to_date {}
    let consume = async {
        loop {
            for event in next().await.events {
                match event {
                    FeedEvent::Key(_, read) if read.values().any(|value| value == "new") => return,
                    FeedEvent::Key(..) => {}
                    other => panic!("{other:?}"),
                }
            }
        }
    };
    let change = async {
        move_to(&cluster, [4, 5, 6].map(NodeId)).await;
        client.put("last", "new").await.expect("all nodes are up");
    };
    if let Either::Right(((), consume)) = select(pin!(consume), pin!(change)).await {
        consume.await;
    }
}

#[test]
fn a_consumer_that_is_up_to_date_gets_no_reset_when_all_replicas_change() {
    (1..=2).for_each(|seed| run(Weather::calm(seed), SHAPE, None, async |cluster| follow(cluster).await));
}
