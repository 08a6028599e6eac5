//! A month without an operator, on 9 to 30 nodes in three zones.
//!
//! Every second day has its writes and one [`Incident`]. The quiet hours between them are left out, and `heal_after` is
//! seconds long. `MONTH_SEEDS=100..600` chooses other seeds.
//!
//! **Checks**, after each incident.
//! - Every partition that can have its copies has them, and the loss of no zone takes its majority.
//! - Every key that was acknowledged is read back, if its partition is served. In the end the dead nodes return, and
//!   all keys are read.
//! - Keys that have expired neither fill their quota, nor stay on the disks.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::{Client, Level, NodeId};
use quorate_gateway::Harness;
use quorate_protocol::BucketName;
use quorate_protocol::admission::quota::Quota;
use quorate_protocol::admission::users::AccessChange;
use quorate_protocol::membership::layout::{Group, Layout, LayoutChange, Membership, Placed};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Shape, Weather, run};

const DAYS: u32 = 30;
const ZONES: u64 = 3;
const HEAL_AFTER: Duration = Duration::from_secs(6);
const SETTINGS: &str = r#"
[peer]
heartbeat_interval = "1s"
heartbeat_timeout = "3s"
compare_every = "10s"
"#;

/// The time within which the cluster must have done what is due.
const WITHIN: Duration = Duration::from_secs(180);

/// Each round of writes has this many keys that expire, in a bucket whose quota has room for those of two rounds.
const SESSIONS: u64 = 16;
const SESSION_BYTES: usize = 4_096;
const SESSION_LASTS: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Incident {
    /// A node crashes soon after each start, until the cluster has replaced it.
    CrashLoop,
    /// Two nodes die at once, for the rest of the month.
    TwoDeaths,
    /// A zone is down for longer than healing ever waits.
    LostZone,
    /// The nodes restart one after the other.
    RollingRestart,
}

struct Month {
    cluster: Cluster,
    client: Client,
    operator: Client,
    random: SmallRng,
    live: BTreeSet<NodeId>,
    /// The bucket and the key of each acknowledged write. Each value is its key.
    acknowledged: Vec<(String, String)>,
}

fn zone(node: NodeId) -> u64 {
    node.0 % ZONES
}

async fn pass(time: Duration) {
    // waits for: virtual time to pass
    sleep(time).await;
}

/// Repeats `look` until it finds nothing wrong.
async fn until(look: impl AsyncFn() -> Result<(), String>) {
    let end = Instant::now() + WITHIN;
    while let Err(wrong) = look().await {
        assert!(Instant::now() < end, "after {WITHIN:?}, {wrong}");
        pass(Duration::from_secs(1)).await;
    }
}

impl Month {
    async fn begin(cluster: Cluster, seed: u64) -> Self {
        let (client, operator) = (cluster.client().await, cluster.client_of(Client::builder().operator()).await);
        for copies in 1..=7 {
            client.create_bucket(&format!("c{copies}")).replicas(copies).await.expect("all nodes are up");
        }
        let (random, live) = (SmallRng::seed_from_u64(seed), cluster.nodes().collect());
        let month = Self { cluster, client, operator, random, live, acknowledged: Vec::new() };
        let quota = Quota { keys: NonZeroU64::new(2 * SESSIONS), ..Quota::default() };
        let quota = LayoutChange::Access(AccessChange::SetQuota(BucketName::default_bucket(), quota));
        for change in [quota, LayoutChange::HealAfter(HEAL_AFTER.as_secs() * 1_000)] {
            month.cluster.change_layout(&change).await;
        }
        month
    }

    /// The layout of the first live node that answers.
    async fn layout(&self) -> Arc<Layout> {
        for node in &self.live {
            if let Ok(Some(layout)) = self.operator.layout_of(*node).await {
                return layout;
            }
        }
        panic!("none of {:?} answers", self.live);
    }

    fn is_served(&self, layout: &Layout, bucket: &str, key: &str) -> bool {
        let bucket = layout.buckets().values().find(|it| it.name.as_str() == bucket).expect("it was created");
        let group = layout.group(bucket, layout.partitions().of_key(key.as_bytes()));
        layout.is_served(group, Level::Quorum, |one, other| [one, other].iter().all(|it| self.live.contains(it)))
    }

    /// Writes lasting keys and sessions. Each write to a partition that is served must succeed.
    async fn write(&mut self, name: &str) {
        let layout = self.layout().await;
        let lasting = (1..=7).map(|copies| (format!("c{copies}"), name.to_owned()));
        let sessions = (0..SESSIONS).map(|number| ("default".to_owned(), format!("{name}:{number}")));
        let writes =
            Vec::from_iter(lasting.chain(sessions).filter(|(bucket, key)| self.is_served(&layout, bucket, key)));
        let write = async |(bucket, key): &(String, String)| {
            let put = || match bucket.as_str() {
                "default" => self.client.put(key, vec![7; SESSION_BYTES]).ttl(SESSION_LASTS),
                _ => self.client.bucket(bucket).put(key, key.clone()),
            };
            until(async || put().await.map(drop).map_err(|error| error.to_string())).await;
        };
        join_all(writes.iter().map(write)).await;
        self.acknowledged.extend(writes.into_iter().filter(|(bucket, _)| bucket != "default"));
    }

    /// Reads the acknowledged keys whose partitions are served. Returns their number.
    async fn read(&self) -> usize {
        let layout = self.layout().await;
        let read = async |(bucket, key): &(String, String)| {
            let get = async || {
                let found = self.client.bucket(bucket).get(key).await.map_err(|error| error.to_string())?;
                assert_eq!(Vec::from_iter(found.values().cloned()), [key.as_bytes()], "{key} in {bucket}");
                Ok(())
            };
            until(get).await;
        };
        let served = self.acknowledged.iter().filter(|(bucket, key)| self.is_served(&layout, bucket, key));
        join_all(served.map(read)).await.len()
    }

    fn crash(&mut self, nodes: &[NodeId]) {
        nodes.iter().for_each(|node| self.cluster.crash(*node));
        self.live.retain(|node| !nodes.contains(node));
    }

    async fn start(&mut self, nodes: &[NodeId]) {
        nodes.iter().for_each(|node| self.cluster.restart(*node));
        self.live.extend(nodes);
        for node in nodes {
            let status = async || self.operator.status_of(*node).await.map_err(|error| error.to_string());
            until(async || status().await?.refusal.map_or(Ok(()), |refusal| Err(format!("{node} {refusal}")))).await;
        }
    }

    async fn suffer(&mut self, incident: Incident, day: u32) {
        let mut nodes = Vec::from_iter(self.live.iter().copied());
        nodes.shuffle(&mut self.random);
        match incident {
            Incident::CrashLoop => {
                let end = Instant::now() + WITHIN;
                self.crash(&nodes[..1]);
                while !self.layout().await.is_drained_by_healing(nodes[0]) {
                    assert!(Instant::now() < end, "{} keeps crashing, and is not replaced", nodes[0]);
                    pass(HEAL_AFTER * 2 / 3).await;
                    self.cluster.restart(nodes[0]);
                    pass(HEAL_AFTER / 4).await;
                    self.cluster.crash(nodes[0]);
                }
                self.start(&nodes[..1]).await;
            }
            Incident::TwoDeaths => {
                // Each zone keeps two nodes, and healing keeps its majority even if one more node fails.
                let fewest = self.cluster.nodes().count() / 2 + 2;
                for _ in 0..(self.live.len() - fewest).min(2) {
                    let has_spare =
                        |node: &&NodeId| self.live.iter().filter(|it| zone(**it) == zone(**node)).count() > 2;
                    let victim = nodes.iter().filter(|node| self.live.contains(node)).find(has_spare).copied();
                    self.crash(victim.as_slice());
                }
            }
            Incident::LostZone => {
                let lost = zone(nodes[0]);
                nodes.retain(|node| zone(*node) == lost);
                self.crash(&nodes);
                pass(4 * HEAL_AFTER).await;
                self.write(&format!("outage {day}")).await;
                self.read().await;
                self.start(&nodes).await;
            }
            Incident::RollingRestart => {
                for node in nodes.chunks(1) {
                    self.crash(node);
                    self.start(node).await;
                }
            }
        }
    }

    /// Says what is left to heal. A group whose replicas have lost their majority cannot heal, but one of two can.
    fn check_healed(&self, layout: &Layout) -> Result<(), String> {
        let is_live = |node| self.live.contains(&node);
        if let Some(node) =
            self.cluster.nodes().find(|it| is_live(*it) != layout.has_membership(*it, Membership::Stays))
        {
            return Err(format!("{node} is {:?}", layout.members()[&node].membership));
        }
        let ring = layout.placement().expect("a ring");
        let can_heal = |placed: &Placed| {
            let old = placed.homes.old();
            2 * old.iter().filter(|node| is_live(*node)).count() > old.len() - usize::from(old.len() == 2)
        };
        let is_healed = |group: Group, placed: &Placed| {
            let survives =
                placed.homes.len().is_multiple_of(2) || placed.homes.len() == 1 || ring.survives_zone(&placed.homes);
            placed.rests_without(|former| !is_live(former))
                && layout.aim(group, &ring) == Some(&placed.homes)
                && survives
        };
        let mut used = layout.iter().filter(|(group, placed)| layout.is_used(*group) && can_heal(placed));
        if let Some((group, placed)) = used.find(|(group, placed)| !is_healed(*group, placed)) {
            return Err(format!("{group:?} is at {placed:?}, and {:?} live", self.live));
        }
        let mut short = layout.shortfalls().filter(|(bucket, _)| usize::from(bucket.replicas) < self.live.len());
        short.next().map_or(Ok(()), |(bucket, wanted)| Err(format!("{} lacks some of {wanted} copies", bucket.name)))
    }

    /// The live nodes may hold the sessions of three rounds. A partition without a majority keeps its last ones.
    async fn check_bytes(&self) -> Result<(), String> {
        let views = join_all(self.live.iter().map(|node| self.operator.view_of(*node))).await;
        let bytes: u64 = views.iter().flatten().flatten().flat_map(|view| view.held.values()).sum();
        let most = 3 * 3 * SESSIONS * SESSION_BYTES as u64;
        if bytes <= most { Ok(()) } else { Err(format!("the nodes hold {bytes} bytes, and {most} are the most")) }
    }

    async fn settle(&self) -> usize {
        until(async || self.check_healed(&*self.layout().await)).await;
        until(async || self.check_bytes().await).await;
        self.read().await
    }
}

async fn live_through(cluster: Cluster, seed: u64) {
    let mut month = Month::begin(cluster, seed).await;
    let usual = [Incident::CrashLoop, Incident::LostZone, Incident::RollingRestart].into_iter().cycle();
    let mut incidents = Vec::from_iter([Incident::TwoDeaths; 2].into_iter().chain(usual).take(DAYS as usize / 2));
    incidents.shuffle(&mut month.random);
    for (day, incident) in (2..).step_by(2).zip(incidents) {
        month.write(&format!("day {day}")).await;
        month.suffer(incident, day).await;
        let read = month.settle().await;
        println!("day {day}: {incident:?}; {} nodes live, {read} keys were read", month.live.len());
    }
    let dead = Vec::from_iter(month.cluster.nodes().filter(|node| !month.live.contains(node)));
    month.start(&dead).await;
    assert_eq!(month.settle().await, month.acknowledged.len(), "all keys are served");
}

/// Every fifth seed takes 9 to 30 nodes in turn. The others take 9 to 12: such clusters come closest to losing their
/// majorities, and cost far less than the largest.
fn nodes(seed: u64) -> u64 {
    9 + if seed.is_multiple_of(5) { seed / 5 % 22 } else { seed % 4 }
}

#[test]
#[ignore = "slow without optimisation; `make test-long` runs it"]
fn a_cluster_needs_nobody_for_a_month() {
    let seeds = std::env::var("MONTH_SEEDS").unwrap_or("0..1".to_owned());
    let [from, to] = <[&str; 2]>::from(seeds.split_once("..").expect("a range")).map(|it| it.parse().expect("a seed"));
    for seed in from..to {
        let (nodes, step) = (nodes(seed), Duration::from_millis(20));
        let shape = Shape { nodes, partitions: 8, zones: ZONES, settings: SETTINGS, step, lasts: DAYS * 4 * WITHIN };
        let harness = Some(Rc::new(Harness::default) as _);
        run(Weather::calm(seed), shape, harness, async move |cluster| live_through(cluster, seed).await);
    }
}
