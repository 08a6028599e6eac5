//! The cluster on which stories run: three processes, their faults, and a task that polls each replica's copy of a key.
//!
//! **Promise.** Runs do not affect each other. Each run has a key of its own, and begins when no fault is active and
//! all nodes see each other. A fault is recorded from the moment at which all nodes had been told of it.
//!
//! - Nodes do not count a silent peer as down, unless the story asks for that. So requests wait for a cut or slow link.
//! - Random background read repair is off, and a read soon asks a further replica.
//! - The polling task reads each replica at `one` every few milliseconds. The replica answers from its own copy.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Bucket, Client, Context, Level, NodeId};
use quorate_protocol::BucketId;
use quorate_protocol::client::retry::AttemptOptions;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::version::sealed::ContextSeal;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::StoryError;
use super::actor::{Actor, Recorder};
use super::record::{Claim, Copies, Fault, Run};
use crate::answer::text;
use crate::cluster::{BucketSpec, Cluster, ClusterSpec, RegionSpec};

pub(super) const N1: NodeId = NodeId(1);
pub(super) const N2: NodeId = NodeId(2);
pub(super) const N3: NodeId = NodeId(3);
const ALL: [NodeId; 3] = [N1, N2, N3];

/// The bucket for locks, which takes linearizable writes only.
pub(super) const LOCKS: &str = "locks";

/// Longest that a client of a story waits for an answer.
pub(super) const DEADLINE: Duration = Duration::from_secs(8);
/// The start deadline of a write. It lets the read before a blind write cross a slow link at the first attempt.
const BEGIN_MICROS: u64 = 600_000;
/// Longest wait for something that must happen.
const PATIENCE: Duration = Duration::from_secs(20);
/// Between the preparations and the first operation.
const CURTAIN: Duration = Duration::from_millis(40);
/// Between two looks at a copy.
const LOOK_EVERY: Duration = Duration::from_millis(4);

/// How soon a node that is silent counts as down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notice {
    /// Not while a story lasts.
    Never,
    /// After less than a second.
    Soon,
}

/// A cluster to play on.
#[derive(Debug)]
pub(super) struct Stage {
    cluster: Cluster,
    client: Client,
    recorder: Recorder,
    faults: Vec<Fault>,
    watch: Option<Watch>,
    runs: u32,
}

impl Stage {
    pub(super) async fn build(binary: &Path, notice: Notice, regions: RegionSpec) -> Result<Self, StoryError> {
        let (interval, silence) = match notice {
            Notice::Never => ("500ms", "5m"),
            Notice::Soon => ("100ms", "400ms"),
        };
        let settings = [
            format!("peer.heartbeat_interval={interval}"),
            format!("peer.heartbeat_timeout={silence}"),
            "coordination.background_repair_chance=0".to_owned(),
            "coordination.hedge_after=20ms".to_owned(),
            "coordination.hint_after=4s".to_owned(),
        ];
        let locks = BucketSpec { write_mode: Some(WriteMode::LinOnly), ..BucketSpec::new(LOCKS) };
        let spec = ClusterSpec {
            enable_faults: true,
            settings: settings.to_vec(),
            buckets: vec![locks],
            ..ClusterSpec::new(binary, 3)
        };
        let cluster = Cluster::start(spec.in_regions(regions)).await?;
        let attempts = AttemptOptions { begin_micros: BEGIN_MICROS, ..AttemptOptions::default() };
        let client = Client::builder().attempts(attempts).seeds(&cluster.seeds()).deadline(DEADLINE).connect().await?;
        Ok(Self { cluster, client, recorder: Recorder::start(), faults: Vec::new(), watch: None, runs: 0 })
    }

    /// Ends all processes.
    pub(super) async fn shutdown(mut self) -> Result<(), StoryError> {
        self.watch = None;
        self.cluster.shutdown().await?;
        Ok(())
    }

    /// A new record, and the name of a key that nobody has used. Everything is whole when this returns.
    pub(super) async fn set(&mut self, key: &str) -> Result<String, StoryError> {
        self.watch = None;
        self.cluster.heal().await?;
        for node in self.cluster.nodes().map(|node| (node.id(), node.life())).collect::<Vec<_>>() {
            if node.1 == crate::cluster::Life::Dead {
                self.cluster.restart(node.0).await?;
            }
        }
        self.cluster.wait_until_connected().await?;
        self.recorder = Recorder::start();
        self.faults.clear();
        self.runs += 1;
        Ok(if self.runs == 1 { key.to_owned() } else { format!("{key}:{}", self.runs) })
    }

    pub(super) fn bucket(&self) -> Bucket {
        self.client.default_bucket()
    }

    /// A client that asks no node.
    pub(super) fn outsider(&self, name: &str, key: &str) -> Actor {
        Actor::enter(&self.recorder, name, self.bucket(), key, None)
    }

    /// A key that begins so, and whose first home is this node.
    pub(super) fn key_at(&self, prefix: &str, home: NodeId) -> String {
        let ring = self.client.ring();
        let table = ring.table(3).expect("there are three nodes");
        let is_there =
            |key: &String| table.preference_list(ring.partitions().of_key(key.as_bytes())).as_slice()[0] == home;
        (0..u32::MAX).map(|number| format!("{prefix}{number}")).find(is_there).expect("each node is first somewhere")
    }

    pub(super) fn seeds(&self) -> String {
        self.cluster.seeds()
    }

    pub(super) fn locks(&self) -> Bucket {
        self.client.bucket(LOCKS)
    }

    /// A client that asks one node alone.
    pub(super) fn client(&self, name: &str, key: &str, via: NodeId) -> Actor {
        Actor::enter(&self.recorder, name, self.bucket(), key, Some(via))
    }

    /// A client in the region of a node. It asks that node alone, and takes `quorum` to mean `level`.
    pub(super) fn resident(&self, name: &str, key: &str, via: NodeId, level: Level) -> Actor {
        let level = level.in_region(|| self.cluster.regions().of(via));
        Actor::enter(&self.recorder, name, self.bucket().at_level(level), key, Some(via))
    }

    /// What a node's own wall clock shows, in milliseconds since 1970.
    pub(super) async fn wall_ms(&self, node: NodeId) -> Result<u64, StoryError> {
        Ok(self.cluster.status(node).await?.wall_ms)
    }

    /// The version vector in a context of a key, as text.
    pub(super) fn vector(&self, key: &str, context: &Context) -> Option<String> {
        let opened = ContextSeal::new(self.cluster.id(), None).open(BucketId(0), key.as_bytes(), context.sealed());
        opened.ok().map(|vector| vector.to_string())
    }

    /// Turns the change feed on, and waits until every node answers alone at a level with a bound.
    pub(super) async fn until_local(&self, level: Level, key: &str) -> Result<(), StoryError> {
        self.cluster.enable_feed().await?;
        crate::cluster::until_local(&self.client, level, key).await;
        Ok(())
    }

    /// The moment at which the preparations are over. A drawing begins there, so a little is waited for what was
    /// before.
    pub(super) async fn curtain(&self) -> Duration {
        let begin = self.recorder.now();
        sleep(CURTAIN).await;
        begin
    }

    /// Loses all messages of one direction.
    pub(super) async fn cut(&mut self, from: NodeId, to: NodeId) -> Result<(), StoryError> {
        self.cluster.one_way(from, to).await?;
        self.began("one-way", format!("{from}>{to}"));
        Ok(())
    }

    /// Delays all that a node says to other nodes.
    pub(super) async fn slow(&mut self, node: NodeId, delay: Duration) -> Result<(), StoryError> {
        self.cluster.slow(node, delay).await?;
        self.ended(|fault| fault.kind == "slow" && fault.target.starts_with(&format!("{node} ")));
        if !delay.is_zero() {
            self.began("slow", format!("{node} +{}ms", delay.as_millis()));
        }
        Ok(())
    }

    /// Cuts a node off from the others.
    pub(super) async fn isolate(&mut self, node: NodeId) -> Result<(), StoryError> {
        let others: BTreeSet<NodeId> = ALL.into_iter().filter(|other| *other != node).collect();
        let names: Vec<String> = others.iter().map(NodeId::to_string).collect();
        self.cluster.partition(&[BTreeSet::from([node]), others]).await?;
        self.began("partition", format!("{node}|{}", names.join(",")));
        Ok(())
    }

    /// Cuts the region of a node off, and waits until all have noticed.
    pub(super) async fn cut_off(&mut self, node: NodeId) -> Result<(), StoryError> {
        self.begin_cut(node).await?;
        self.until_noticed().await
    }

    /// The same without waiting for the nodes to notice.
    pub(super) async fn begin_cut(&mut self, node: NodeId) -> Result<(), StoryError> {
        let region = self.cluster.regions().of(node).expect("the story has regions");
        self.cluster.change_faults(|faults| faults.cut_off(region)).await?;
        self.began("cut", region.to_string());
        Ok(())
    }

    /// Puts all regions a round trip apart.
    pub(super) async fn spread(&mut self, round_trip: Duration) -> Result<(), StoryError> {
        for ([a, b], _) in Vec::from_iter(self.cluster.regions().round_trips()) {
            self.cluster.set_round_trip(&format!("{a}-{b}"), round_trip).await?;
        }
        self.ended(|fault| fault.kind == "distance");
        self.began("distance", format!("{round_trip:?}"));
        Ok(())
    }

    /// Sets a node's wall clock ahead.
    pub(super) async fn skew(&mut self, node: NodeId, seconds: i64) -> Result<(), StoryError> {
        self.cluster.skew(node, seconds * 1_000).await?;
        self.began("skew", format!("{node} {seconds:+}s"));
        Ok(())
    }

    /// Kills a node.
    pub(super) fn kill(&mut self, node: NodeId) -> Result<(), StoryError> {
        self.cluster.kill(node)?;
        self.began("kill", node.to_string());
        Ok(())
    }

    /// Heals faults; killed nodes stay down.
    pub(super) async fn heal(&mut self) -> Result<(), StoryError> {
        self.cluster.heal().await?;
        self.ended(|fault| fault.kind != "kill");
        Ok(())
    }

    /// Mends, and waits until all see each other again.
    pub(super) async fn reunite(&mut self) -> Result<(), StoryError> {
        self.heal().await?;
        self.cluster.wait_until_connected().await?;
        Ok(())
    }

    /// Waits until every node knows who is out of its reach.
    pub(super) async fn until_noticed(&self) -> Result<(), StoryError> {
        let since = Instant::now();
        loop {
            let mut expected = true;
            for node in ALL {
                let status = self.cluster.status(node).await?;
                expected &= status.peers.iter().all(|peer| peer.up == self.cluster.faults().connects(node, peer.node));
            }
            if expected {
                return Ok(());
            }
            if since.elapsed() > PATIENCE {
                return Err(StoryError::NotNoticed { within: PATIENCE });
            }
            sleep(LOOK_EVERY * 4).await;
        }
    }

    fn began(&mut self, kind: &'static str, target: String) {
        self.faults.push(Fault { kind, target, begin: self.recorder.now(), end: None });
    }

    fn ended(&mut self, which: impl Fn(&Fault) -> bool) {
        let now = self.recorder.now();
        self.faults
            .iter_mut()
            .filter(|fault| fault.end.is_none() && which(fault))
            .for_each(|fault| fault.end = Some(now));
    }

    /// Looks at every replica's copy of a key from now on.
    pub(super) fn watch(&mut self, key: &str) {
        self.watch = Some(Watch::start(&self.bucket(), key, &self.recorder));
    }

    /// Waits until a replica was seen to hold exactly this value; false if that took too long.
    pub(super) async fn until_holds(&self, nodes: &[NodeId], value: &str, within: Duration) -> bool {
        let Some(watch) = &self.watch else { return false };
        let wanted = [value.to_owned()];
        timeout(within, async {
            while !nodes.iter().all(|node| watch.last(*node).is_some_and(|held| held == wanted)) {
                sleep(LOOK_EVERY).await;
            }
        })
        .await
        .is_ok()
    }

    /// The same for all replicas, which must come to hold it.
    pub(super) async fn until_all_hold(&self, value: &str) -> Result<(), StoryError> {
        if self.until_holds(&ALL, value, PATIENCE).await {
            Ok(())
        } else {
            Err(StoryError::NotPrepared { value: value.to_owned() })
        }
    }

    /// Ends the run: what was recorded, and what the story says of it.
    pub(super) fn finish(&mut self, level: Level, begin: Duration, claims: Vec<Claim>) -> Run {
        let copies = self.watch.take().map(|watch| watch.copies()).unwrap_or_default();
        let end = self.recorder.now();
        let recorded = std::mem::take(&mut *self.recorder.recorded());
        Run {
            level,
            clients: recorded.clients,
            operations: recorded.operations,
            pauses: recorded.pauses,
            faults: std::mem::take(&mut self.faults),
            copies,
            begin,
            end,
            claims,
            stamps: Vec::new(),
        }
    }
}

/// Polls the copy at every replica.
#[derive(Debug)]
struct Watch {
    seen: Arc<Mutex<Vec<Copies>>>,
    /// Ends with the watch.
    _looking: JoinSet<()>,
}

impl Watch {
    fn start(bucket: &Bucket, key: &str, recorder: &Recorder) -> Self {
        let seen = Arc::new(Mutex::new(ALL.map(|node| Copies { node, seen: Vec::new() }).to_vec()));
        let mut looking = JoinSet::new();
        for (index, node) in ALL.into_iter().enumerate() {
            let (seen, recorder, bucket, key) =
                (Arc::clone(&seen), recorder.clone(), bucket.clone().via(node), key.to_owned());
            looking.spawn(async move {
                loop {
                    if let Ok(read) = bucket.get(&key).at_level(Level::One).deadline(Duration::from_millis(500)).await {
                        let values: Vec<String> = read.values().map(text).collect();
                        let mut seen = seen.lock();
                        if seen[index].last() != Some(&values) {
                            let now = recorder.now();
                            seen[index].seen.push((now, values));
                        }
                    }
                    sleep(LOOK_EVERY).await;
                }
            });
        }
        Self { seen, _looking: looking }
    }

    fn copies(self) -> Vec<Copies> {
        self.seen.lock().clone()
    }

    fn last(&self, node: NodeId) -> Option<Vec<String>> {
        let seen = self.seen.lock();
        seen.iter().find(|copies| copies.node == node)?.last().map(<[String]>::to_vec)
    }
}
