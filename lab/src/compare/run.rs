//! One level: the cluster is started, worked on under the faults, mended, read for the last time; and its history is
//! written.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_checker::Limits;
use quorate_checker::measure::report::{Fault, Window};
use quorate_checker::measure::{Site, Subject};
use quorate_client::{Client, ClientBuilder, Region};
use quorate_protocol::version::sealed::ContextSeal;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::client::{Contexts, Put, Worker};
use super::error::CompareError;
use super::meters::{Counted, LOOK_EVERY, Meters, hints_pending};
use super::note::{Header, Note, history};
use super::plan::{Plan, WhichCluster};
use super::progress::{Phase, Progress};
use super::schedule::Planned;
use super::stage::{Made, Running, Stage};
use crate::arrivals::{Arrivals, Times};
use crate::cluster::{CONNECT_MAX, Cluster, ClusterSpec, RegionSpec, Sides};
use crate::history::nanos;
use crate::level::Levels;
use crate::workload::Writer;

pub(super) const DEFAULT_BUCKET: &str = "default";
/// Between the last write of the loading and the window: what was loaded is everywhere by then.
const CALM_BEFORE: Duration = Duration::from_millis(300);
/// Operations that were due and could not begin within this time after the window never do.
const LATE_MAX: Duration = Duration::from_secs(10);
/// Longest wait until all hints are delivered.
const DRAIN_MAX: Duration = Duration::from_secs(30);
/// Pause between two checks of that.
const DRAIN_LOOK_EVERY: Duration = Duration::from_millis(100);
/// Deadline of loading, of the last reads and of looking at metrics.
const PATIENCE: Duration = Duration::from_secs(3);
/// A key that cannot be read at the end is tried so often.
const LAST_READS_MAX: usize = 5;
/// Search states per key, for checks of what a level does not promise. Fewer than `quorate check` allows: at weak
/// levels many keys would use them all.
const SEARCH_STATES_MAX: u64 = 200_000;

/// Runs one level, and writes its history to `file`. Returns what the checker needs beside that history.
///
/// # Errors
/// [`CompareError`] when there is no cluster to work on, or the file cannot be written. What clients could not do is no
/// error: it is what is measured. [`CompareError::Stopped`] when it was asked to; faults of a running cluster are
/// mended first.
pub async fn run(
    plan: &Plan,
    level: Levels,
    place: &WhichCluster,
    file: &Path,
    progress: &Arc<Progress>,
    stop: &CancellationToken,
) -> Result<Subject, CompareError> {
    on(plan, level, place, (progress, stop), async |setup| setup.run(plan, level, file, progress, stop).await).await
}

/// Does some work at one level, on a cluster that is started for it unless one runs.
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
            let seeds = cluster.seeds();
            let setup = Setup::prepare(plan, level, Some(&mut cluster), &seeds).await?;
            let done = work(setup).await?;
            cluster.shutdown().await?;
            Ok(done)
        }
        WhichCluster::Running { seeds } => work(Setup::prepare(plan, level, None, seeds).await?).await,
    }
}

/// Where one level runs.
pub(super) struct Setup<'a> {
    pub(super) stage: Stage<'a>,
    /// The cluster was there before, and stays.
    is_running: bool,
    pub(super) sides: Sides,
    pub(super) observer: Client,
    /// A client beside each node.
    pub(super) beside: Vec<Client>,
    /// The region of each of them.
    homes: Vec<Option<Region>>,
    /// The regions of a cluster of our own. The round trips of another are not known.
    regions: Option<RegionSpec>,
    contexts: Contexts,
    cluster: String,
    replicas: u8,
    pub(super) keys: Arc<[String]>,
}

impl<'a> Setup<'a> {
    /// On a cluster of our own, or on the running one at these addresses.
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
                // The cluster may have been compared on before, with the same values.
                (Stage::running(running), format!("compare:{:08x}:", rand::random::<u32>()))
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
        let width = plan.keys.saturating_sub(1).to_string().len();
        let keys = (0..plan.keys).map(|key| format!("{prefix}k{key:0width$}")).collect();
        let contexts = Contexts { seal: ContextSeal::new(&topology.cluster, None), bucket: bucket.id };
        let (cluster, replicas) = (topology.cluster.clone(), bucket.replicas);
        Ok(Self { stage, is_running, sides, beside, homes, regions, contexts, cluster, replicas, keys, observer })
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

    /// A client beside a node, in turn.
    fn worker(&self, process: u16, level: Levels) -> Worker {
        let bucket = self.beside[usize::from(process) % self.beside.len()].bucket(DEFAULT_BUCKET);
        Worker::new(u64::from(process), bucket, level.in_region(self.home(process)), &self.keys, self.contexts.clone())
    }

    /// The client that loads the keys and does the last reads. No partition cuts it off.
    fn loader(&self, plan: &Plan, level: Levels) -> Worker {
        let bucket = self.observer.bucket(DEFAULT_BUCKET);
        Worker::new(u64::from(plan.clients), bucket, level, &self.keys, self.contexts.clone())
    }

    async fn run(
        mut self,
        plan: &Plan,
        level: Levels,
        file: &Path,
        progress: &Arc<Progress>,
        stop: &CancellationToken,
    ) -> Result<Subject, CompareError> {
        let zero = Instant::now();
        progress.enter(Phase::Loading);
        let (last, loading) = (level.for_last_reads().into(), level.for_loading(self.replicas).base().into());
        let mut loader = self.loader(plan, Levels { read: last, write: loading, session: false });
        for key in 0..self.keys.len() {
            loader
                .put(key, None, Put::Blind)
                .await
                .map_err(|source| CompareError::Load { source: Box::new(source) })?;
        }
        sleep(CALM_BEFORE).await;
        let worked = tokio::select! {
            worked = self.work(plan, level, progress) => Some(worked),
            () = stop.cancelled() => None,
        };
        progress.enter(Phase::Mending);
        let Some(worked) = worked else {
            return Err(self.stopped().await);
        };
        let left_undone = self.mend().await;
        let quiet = left_undone.is_none().then(|| nanos(zero.elapsed()));
        let troubles = plan
            .schedule
            .iter()
            .zip(&worked.made)
            .filter_map(|(planned, made)| Some(format!("{planned}: {}", made.trouble.as_ref()?)));
        let flaws = worked.flaws.into_iter().chain(troubles).chain(left_undone).collect::<Vec<_>>();
        progress.enter(Phase::Reading);
        let unread = read_all(&mut loader, self.keys.len()).await;
        let unread = (unread > 0).then(|| format!("{unread} keys could not be read after all was mended"));
        let header = Header {
            seed: plan.seed,
            levels: vec![level.to_string()],
            faults: plan.schedule.iter().map(ToString::to_string).collect(),
            cluster: self.cluster.clone(),
            replicas: self.replicas,
            quiet,
            updates: "said",
            repeated: Vec::new(),
        };
        let notes: Vec<Note> = worked.notes.into_iter().chain(loader.into_notes()).collect();
        let text = history(notes, &self.keys, zero, header);
        std::fs::write(file, text).map_err(|source| CompareError::Write { path: PathBuf::from(file), source })?;
        Ok(Subject {
            level: level.into(),
            window: Window { begin_ns: nanos(worked.begin - zero), end_ns: nanos(worked.begin + plan.window - zero) },
            replicas: self.replicas,
            faults: plan.schedule.iter().zip(worked.made).map(|(planned, made)| fault(planned, made, zero)).collect(),
            regions: self.sites(plan),
            delays: worked.counted.delays(plan.seed),
            seed: plan.seed,
            messages: worked.counted.messages,
            fsyncs: worked.counted.fsyncs,
            // A run shows nothing if less than a tenth of its operations were answered.
            ok_min: (worked.due / 10).max(1),
            invalid: flaws.into_iter().chain(unread).collect(),
            limits: Limits { states: SEARCH_STATES_MAX, ..Limits::default() },
        })
    }
}

/// What was done in the window.
struct Worked {
    begin: Instant,
    notes: Vec<Note>,
    made: Vec<Made>,
    counted: Counted,
    due: u64,
    flaws: Vec<String>,
}

impl Setup<'_> {
    /// Lets all clients work while the faults are made and counters are read.
    async fn work(&mut self, plan: &Plan, level: Levels, progress: &Arc<Progress>) -> Worked {
        let mut meters = Meters::new(self.observer.clone());
        meters.begin().await;
        let times = Times::draw(plan.window, plan.rate, plan.seed);
        let begin = Instant::now();
        let (end, until) = (begin + plan.window, begin + plan.window + LATE_MAX);
        progress.enter(Phase::Running(begin));
        let arrivals = Arrivals::start(begin, times, plan.clients);
        let due = arrivals.total();
        let mut tasks = JoinSet::new();
        for (process, turns) in (0..plan.clients).zip(arrivals.turns()) {
            let operations = plan.workload().operations(Writer(process));
            let worker = self.worker(process, level).updating_blindly(plan.blind_updates);
            let progress = Arc::clone(progress);
            tasks.spawn(async move { worker.work(turns, operations, until, &progress).await });
        }
        let metered = async {
            while let Some(left) = end.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
                sleep(left.min(LOOK_EVERY)).await;
                meters.look().await;
            }
            meters.counted()
        };
        let (made, notes, counted) =
            tokio::join!(self.stage.play(&plan.schedule, begin, &self.sides), tasks.join_all(), metered);
        sleep_until(end.into()).await;
        let never = due.saturating_sub(progress.operations());
        let flaws = (never > due / 100)
            .then(|| format!("the cluster was slower than the rate: {never} of {due} operations never began"));
        Worked {
            begin,
            notes: notes.into_iter().flatten().collect(),
            made,
            counted,
            due,
            flaws: flaws.into_iter().collect(),
        }
    }

    /// Our own processes go, and what was broken between them with them. Those of others are mended.
    pub(super) async fn stopped(&mut self) -> CompareError {
        let mended = if self.is_running { self.stage.mend().await } else { Ok(()) };
        mended.map_or_else(CompareError::from, |()| CompareError::Stopped)
    }

    /// Mends everything, and waits until all hints are delivered. Returns what kept it from that, such as a
    /// node that ended by itself: what was seen is judged all the same.
    pub(super) async fn mend(&mut self) -> Option<String> {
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

/// Reads every key for the last time. Returns how many could not be read.
async fn read_all(reader: &mut Worker, keys: usize) -> u64 {
    let mut unread = 0;
    for key in 0..keys {
        let mut is_read = false;
        for _ in 0..LAST_READS_MAX {
            is_read = is_read || reader.read(key, None).await.is_some();
        }
        unread += u64::from(!is_read);
    }
    unread
}

fn fault(planned: &Planned, made: Made, zero: Instant) -> Fault {
    let Made { begin, end, took_effect, effect, .. } = made;
    let [begin_ns, end_ns] = [begin, end].map(|at| at.map(|at| nanos(at - zero)));
    let (kind, target) = (planned.kind().to_string(), planned.target.to_string());
    Fault { kind, target, begin_ns, end_ns, took_effect, effect }
}
