//! Runs one level of a comparison on Quorate: starts a cluster or connects to a running one, and supplies the clients,
//! faults and metrics that `trial.rs` needs.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_checker::measure::{Site, Subject};
use quorate_client::{Client, ClientBuilder, Region};
use quorate_protocol::version::sealed::ContextSeal;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Contexts, Worker};
use super::error::CompareError;
use super::meters::{Meters, hints_pending};
use super::plan::{Plan, WhichCluster};
use super::progress::{Phase, Progress};
use super::schedule::Planned;
use super::stage::{Made, Running, Stage};
use super::trial::{self, About, Testbed};
use crate::cluster::{CONNECT_MAX, Cluster, ClusterSpec, RegionSpec, Sides};
use crate::history::{cluster_version, nanos};
use crate::level::Levels;

pub(super) const DEFAULT_BUCKET: &str = "default";
/// Longest wait until all hints are delivered.
const DRAIN_MAX: Duration = Duration::from_secs(30);
/// Pause between two checks of that.
const DRAIN_LOOK_EVERY: Duration = Duration::from_millis(100);
/// Deadline of loading, of the last reads and of looking at metrics.
const PATIENCE: Duration = Duration::from_secs(3);

/// Runs one level, and writes its history to `file`. Returns what the checker needs beside that history.
///
/// # Errors
/// [`CompareError`] when there is no cluster to work on, or the file cannot be written. A failed operation of a client
/// is no error: such failures are what is measured. [`CompareError::Stopped`] when the run was asked to stop; faults of
/// a running cluster are healed first.
pub async fn run(
    plan: &Plan,
    level: Levels,
    place: &WhichCluster,
    file: &Path,
    progress: &Arc<Progress>,
    stop: &CancellationToken,
) -> Result<Subject, CompareError> {
    on(plan, level, place, (progress, stop), async |setup| trial::run(setup, plan, file, progress, stop).await).await
}

/// Runs `work` at one level, on a cluster that is started for the purpose unless a running cluster is given.
pub(super) async fn on<T>(
    plan: &Plan,
    level: Levels,
    place: &WhichCluster,
    (progress, stop): (&Progress, &CancellationToken),
    work: impl AsyncFnOnce(Setup<'_>) -> Result<T, CompareError>,
) -> Result<T, CompareError> {
    progress.enter(Phase::Starting);
    if stop.is_cancelled() {
        return Err(CompareError::Stopped);
    }
    match place {
        WhichCluster::Own(spec) => {
            let mut cluster = Cluster::start(ClusterSpec::clone(spec)).await?;
            if level.read.bound().is_some() {
                cluster.enable_feed().await?;
            }
            let seeds = cluster.seeds();
            let setup = Setup::prepare(plan, level, Some(&mut cluster), &seeds).await?;
            let done = work(setup).await?;
            cluster.shutdown().await?;
            Ok(done)
        }
        WhichCluster::Running { seeds } => work(Setup::prepare(plan, level, None, seeds).await?).await,
    }
}

/// The cluster and the clients with which one level runs.
pub(super) struct Setup<'a> {
    pub(super) stage: Stage<'a>,
    level: Levels,
    /// The cluster was there before, and stays.
    is_running: bool,
    pub(super) sides: Sides,
    pub(super) observer: Client,
    /// A client beside each node.
    pub(super) beside: Vec<Client>,
    /// The region of each client in `beside`.
    homes: Vec<Option<Region>>,
    /// The regions of a cluster of our own. The round trips of another are not known.
    regions: Option<RegionSpec>,
    contexts: Contexts,
    cluster: String,
    cluster_version: Option<u64>,
    replicas: u8,
    pub(super) keys: Arc<[String]>,
}

impl<'a> Setup<'a> {
    /// Prepares the run of one level, on a cluster of our own or on the running cluster at `seeds`.
    async fn prepare(
        plan: &Plan,
        level: Levels,
        own: Option<&'a mut Cluster>,
        seeds: &str,
    ) -> Result<Self, CompareError> {
        let connected = async |builder: ClientBuilder| {
            builder.seeds(seeds).connect().await.map_err(|source| CompareError::Connect { source })
        };
        let observer = connected(Client::builder().deadline(PATIENCE)).await?;
        let topology = observer.topology();
        let bucket = topology
            .buckets
            .iter()
            .find(|bucket| bucket.name.as_str() == DEFAULT_BUCKET)
            .ok_or(CompareError::NoBucket)?;
        level.check(bucket.replicas)?;
        let is_running = own.is_none();
        let regions = own.as_ref().map(|cluster| cluster.regions().clone());
        let sides = own
            .as_ref()
            .map_or_else(|| Sides::new(topology.addresses.iter().cloned()), |cluster| cluster.sides().clone());
        let (stage, prefix) = match own {
            Some(cluster) => (Stage::own(cluster), String::new()),
            None => {
                let running = Running::find(&topology.cluster, topology.addresses.iter().cloned()).await?;
                (Stage::running(running), plan.unused_prefix())
            }
        };
        stage.permits(plan.schedule.iter().map(Planned::kind))?;
        let (mut beside, mut homes) = (Vec::new(), Vec::new());
        for node in observer.nodes() {
            let home = observer.regions().of(node);
            let client = Client::builder().deadline(plan.deadline).network(sides.network(node));
            let client =
                home.into_iter().fold(client, |client, region| client.region(region).connect_timeout(CONNECT_MAX));
            beside.push(connected(client).await?);
            homes.push(home);
        }
        let keys = plan.key_names(&prefix);
        if level.read.bound().is_some() {
            crate::cluster::until_local(&observer, level.read, &keys[0]).await;
        }
        let contexts = Contexts { seal: ContextSeal::new(&topology.cluster, None), bucket: bucket.id };
        let (cluster, replicas) = (topology.cluster.clone(), bucket.replicas);
        Ok(Self {
            stage,
            level,
            is_running,
            sides,
            beside,
            homes,
            regions,
            contexts,
            cluster,
            cluster_version: cluster_version(Client::builder().seeds(seeds).deadline(PATIENCE)).await,
            replicas,
            keys,
            observer,
        })
    }

    fn home(&self, process: u16) -> Option<Region> {
        self.homes[usize::from(process) % self.homes.len()]
    }

    /// The regions with their clients, in the order of their first nodes.
    fn sites(&self, plan: &Plan) -> Vec<Site> {
        let mut seen = BTreeSet::new();
        let names = Vec::from_iter(self.homes.iter().flatten().copied().filter(|region| seen.insert(*region)));
        let site = |region: Region| Site {
            name: region.to_string(),
            copies: self.observer.regions().copies.get(&self.contexts.bucket).map_or(0, |copies| copies.of(region)),
            clients: (0..plan.clients).filter(|process| self.home(*process) == Some(region)).map(u64::from).collect(),
            round_trips: self
                .regions
                .iter()
                .flat_map(|regions| names.iter().map(|to| nanos(regions.round_trip(region, *to))))
                .collect(),
        };
        names.iter().copied().map(site).collect()
    }
}

impl Testbed for Setup<'_> {
    type Actor = Worker;

    fn about(&self, plan: &Plan) -> About {
        About {
            level: self.level.into(),
            cluster: self.cluster.clone(),
            replicas: self.replicas,
            regions: self.sites(plan),
            keys: Arc::clone(&self.keys),
            is_durable: true,
            has_unplanned_changes: self.is_running,
            cluster_version: self.cluster_version,
        }
    }

    fn worker(&self, plan: &Plan, process: u16) -> Worker {
        let bucket = self.beside[usize::from(process) % self.beside.len()].bucket(DEFAULT_BUCKET);
        let level = self.level.in_region(self.home(process));
        Worker::new(u64::from(process), bucket, level, &self.keys, self.contexts.clone())
            .updating_blindly(plan.blind_updates)
    }

    fn loader(&self, plan: &Plan) -> Worker {
        let (read, write) = (self.level.for_last_reads(), self.level.for_loading(self.replicas).base());
        let (bucket, level) = (self.observer.bucket(DEFAULT_BUCKET), Levels { read, write, session: false });
        Worker::new(u64::from(plan.clients), bucket, level, &self.keys, self.contexts.clone())
    }

    fn meters(&self) -> Option<Meters> {
        Some(Meters::new(self.observer.clone()))
    }

    async fn play(&mut self, schedule: &[Planned], begin: Instant) -> Vec<Made> {
        self.stage.play(schedule, begin, &self.sides).await
    }

    async fn stopped(&mut self) -> CompareError {
        let mended = if self.is_running { self.stage.mend().await } else { Ok(()) };
        mended.map_or_else(CompareError::from, |()| CompareError::Stopped)
    }

    /// The nodes have caught up when all hints are delivered.
    async fn mend(&mut self) -> Option<String> {
        self.sides.join();
        if let Err(error) = self.stage.mend().await {
            return Some(format!("not all could be mended: {error}"));
        }
        let until = Instant::now() + DRAIN_MAX;
        loop {
            match hints_pending(&self.observer).await {
                Some(0) => return None,
                _ if Instant::now() < until => sleep(DRAIN_LOOK_EVERY).await,
                Some(left) => return Some(format!("{left} hints were not delivered within {} s", DRAIN_MAX.as_secs())),
                None => return Some("a node did not tell its hints after all was mended".to_owned()),
            }
        }
    }
}
