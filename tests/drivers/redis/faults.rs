//! The schedule of faults: two at a time, so a majority can be lost.

use std::ops::Range;

use futures::future::join;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::connection::{now_ms, pause};
use crate::cluster::{Cluster, NODES};

/// Injects faults until about then, and ends them. Returns the times at which a disk was full.
pub(super) async fn inject(cluster: &Cluster, seed: u64, until_ms: u64) -> Vec<Range<u64>> {
    let [of_links, of_nodes] = [!seed, seed << 32].map(SmallRng::seed_from_u64);
    join(break_links(cluster, of_links, until_ms), break_nodes(cluster, of_nodes, until_ms)).await.1
}

/// Waits for the next fault, and returns how long it lasts.
async fn next_ms(random: &mut SmallRng, until_ms: u64) -> Option<u64> {
    pause(random.random_range(200..4_000).min(until_ms.saturating_sub(now_ms()))).await;
    let longest_ms = if random.random() { 400 } else { 3_500 };
    (now_ms() < until_ms).then(|| random.random_range(20..longest_ms))
}

async fn break_links(cluster: &Cluster, mut random: SmallRng, until_ms: u64) {
    let mut nodes = NODES;
    while let Some(ms) = next_ms(&mut random, until_ms).await {
        nodes.shuffle(&mut random);
        let (node, peers, is_pause) = (nodes[0], &nodes[random.random_range(1..3)..], random.random());
        println!(
            "{} ms: {node} is {} {peers:?} for {ms} ms",
            now_ms(),
            if is_pause { "paused for" } else { "cut from" }
        );
        if is_pause {
            peers.iter().for_each(|peer| cluster.hold(node, *peer));
            pause(ms).await;
            peers.iter().for_each(|peer| cluster.release(node, *peer));
        } else {
            peers.iter().for_each(|peer| turmoil::partition(node.to_string(), peer.to_string()));
            pause(ms).await;
            cluster.heal(node);
        }
    }
}

async fn break_nodes(cluster: &Cluster, mut random: SmallRng, until_ms: u64) -> Vec<Range<u64>> {
    let (mut nodes, mut full) = (NODES, Vec::new());
    while let Some(ms) = next_ms(&mut random, until_ms).await {
        nodes.shuffle(&mut random);
        let begun_ms = now_ms();
        if random.random_ratio(2, 3) {
            println!("{begun_ms} ms: {} is killed for {ms} ms", nodes[0]);
            cluster.crash(nodes[0]);
            pause(ms).await;
            cluster.restart(nodes[0]);
        } else {
            let nodes = &nodes[random.random_range(0..3)..];
            println!("{begun_ms} ms: the disks of {nodes:?} are full for {ms} ms");
            nodes.iter().for_each(|node| cluster.disk(*node).set_full(true));
            pause(ms).await;
            nodes.iter().for_each(|node| cluster.disk(*node).set_full(false));
            full.push(begun_ms..now_ms());
        }
    }
    full
}
