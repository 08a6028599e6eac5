//! Counts what some work costs a simulated cluster, beyond what the cluster spends when it is idle.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::{Client, NodeId};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::network::SENT;
use crate::redis::connection::pause;

/// The time for what a request leaves to do, in milliseconds.
const AFTERWARDS_MS: u64 = 100;

/// Each node reads the layout register once in this time, in milliseconds.
const IDLE_MS: u64 = 4_000;

/// A round trip takes one step of the simulation.
pub(super) const STEP: Duration = Duration::from_millis(2);

/// Waits until what a start or a request has left for later is done.
pub(super) async fn until_quiet() {
    pause(2 * IDLE_MS).await;
}

/// What all nodes together have done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    /// The messages between nodes. A request and its answer are two.
    pub(super) messages: f64,
    /// The bytes of the messages between nodes.
    pub(super) bytes: f64,
    /// The bytes of the messages between two zones. The test's clients are in the zone of n1.
    pub(super) bytes_across_zones: f64,
    /// The records that replicas have read for scans, and the requests to other replicas.
    pub(super) records: f64,
    /// The round trips that have followed each other until the answer, including that of the client.
    pub(super) hops: f64,
}

impl Cost {
    fn each(self, other: Self, combine: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            messages: combine(self.messages, other.messages),
            bytes: combine(self.bytes, other.bytes),
            bytes_across_zones: combine(self.bytes_across_zones, other.bytes_across_zones),
            records: combine(self.records, other.records),
            hops: combine(self.hops, other.hops),
        }
    }

    fn over(self, count: f64) -> Self {
        self.each(self, |it, _| it / count)
    }
}

pub(super) struct Meter {
    operator: Client,
    zones: BTreeMap<IpAddr, u64>,
    /// What the idle cluster spends in a second.
    pub(super) idle: Cost,
    /// The cost of one of each kind of work, in the order of measuring.
    pub(super) costs: Vec<(&'static str, Cost)>,
}

impl Meter {
    /// Begins with measuring the idle cluster.
    pub(super) async fn new(cluster: &Cluster, zones: u64) -> Self {
        let zone = |node: NodeId| (turmoil::lookup(node.to_string()), (node.0 - 1) % zones);
        let (operator, zones) =
            (cluster.client_of(Client::builder().operator()).await, cluster.nodes().map(zone).collect());
        let mut meter = Self { operator, zones, idle: Cost::default(), costs: Vec::new() };
        until_quiet().await;
        meter.idle = meter.cost(pause(IDLE_MS - AFTERWARDS_MS)).await.over(IDLE_MS as f64 / 1_000.0);
        meter
    }

    /// Does some work once, which opens its connections. Then measures it `times` times.
    pub(super) async fn measure(&mut self, kind: &'static str, times: u32, mut work: impl AsyncFnMut(u32)) {
        work(times).await;
        pause(AFTERWARDS_MS).await;
        let all = async {
            for number in 0..times {
                work(number).await;
            }
        };
        let cost = self.cost(all).await.over(times.into());
        self.costs.push((kind, cost));
    }

    async fn cost(&self, work: impl Future<Output = ()>) -> Cost {
        let (records, began) = (self.records().await, Instant::now());
        SENT.take();
        work.await;
        let hops = began.elapsed().div_duration_f64(STEP);
        pause(AFTERWARDS_MS).await;
        let (sent, seconds) = (SENT.take(), began.elapsed().as_secs_f64());
        let mut cost = Cost { records: self.records().await - records, ..Cost::default() };
        for ((from, to), (messages, bytes)) in sent {
            let zones = [from, to].map(|host| self.zones.get(&host).copied());
            if zones.iter().all(Option::is_some) {
                (cost.messages, cost.bytes) = (cost.messages + messages as f64, cost.bytes + bytes as f64);
            }
            if zones[0].unwrap_or(0) != zones[1].unwrap_or(0) {
                cost.bytes_across_zones += bytes as f64;
            }
        }
        Cost { hops, ..cost.each(self.idle, |all, idle| (all - idle * seconds).max(0.0)) }
    }

    async fn records(&self) -> f64 {
        self.sum(&["quorate_records_scanned_total", "quorate_replica_requests_total"]).await
    }

    /// The sum of some metrics over all nodes.
    pub(super) async fn sum(&self, names: &[&str]) -> f64 {
        let texts = join_all(self.operator.nodes().into_iter().map(|node| self.operator.metrics_of(node))).await;
        let texts = Vec::from_iter(texts.into_iter().map(|text| text.expect("the node answers")));
        let value = |line: &str| {
            let rest = names.iter().find_map(|name| line.strip_prefix(name)).filter(|it| it.starts_with([' ', '{']))?;
            rest.rsplit(' ').next()?.parse::<f64>().ok()
        };
        texts.iter().flat_map(|text| text.lines()).filter_map(value).sum()
    }
}
