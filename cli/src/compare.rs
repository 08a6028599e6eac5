//! `quorate compare`: the same work under the same faults at several levels, and a report of what each really gave.
//!
//! - *For each level*: start a cluster of real processes, run the clients while faults are injected, heal all faults,
//!   and read the keys once more. The history is written to a file, and the checker reads that file.
//! - *All verdicts and measures come from the checker*, so `quorate check` gives the same for the same file.
//! - *Upon the end*: write `report.html` and `report.json` beside the histories, and print the verdicts as a table. The
//!   exit code is the worst of the levels: 9 if one broke its own promise, 1 if a run did not go as planned, 8 if the
//!   checker could not decide.
//! - *Upon a level that cannot be run*: the levels before it are reported, and the command fails.
//! - *Upon Ctrl-C or SIGTERM*: no process stays, nor a temporary directory, nor a fault on a cluster that was already
//!   running. Files that were written before stay.

mod cart;
mod ladder;
mod program;
mod stores;
mod table;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use clap::builder::ArgPredicate::IsPresent;
use quorate_checker::format;
use quorate_checker::measure::report::{Grade, Level, PlannedFault, Report, Run};
use quorate_checker::measure::{Subject, measure, report};
use quorate_client::{Client, ConnectError};
use quorate_lab::cluster::{ClusterError, ClusterSpec};
use quorate_lab::compare::store::{self, InvalidStore, StoreError};
use quorate_lab::compare::{
    CompareError, Faults, Nodes, Phase, Plan, Planned, Progress, ScheduleError, StageError, WhichCluster, page,
    plan as plan_faults, run as run_level,
};
use quorate_lab::level::Levels;
use quorate_lab::workload::{Distribution, Mix};
use quorate_ring::{NodeId, Region};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::args::globals::{Globals, Output};
use crate::args::{one_of, rate};
use crate::demo::geography::Geography;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::Count;
use crate::output::progress::Display;
use crate::server::planted::Planted;
use crate::{output, process};
use stores::{Entry, StoreOptions, Stores};

/// How often progress is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Deadline of each operation, unless --timeout says otherwise. Shorter than the client's own: a client that waits sees
/// nothing.
const DEADLINE: Duration = Duration::from_secs(1);
/// The deadline of an operation in a cluster with regions, where competing proposers need several long round trips.
const DEADLINE_WITH_REGIONS: Duration = Duration::from_secs(2);

/// Operations of one level that are kept in memory until all is over.
const OPERATIONS_MAX: f64 = 5_000_000.0;
const DEFAULT_BUCKET: &str = "default";
const LEVELS_OF_REGIONS: &str = "one,one+session,within:2s,local_quorum,r2w2,quorum,linearizable";
/// The name, in messages, of the work that a signal stops.
const COMPARISON: &str = "the comparison";
/// The heartbeat interval of the clusters that the command starts. Each heartbeat measures a delay, and predictions
/// need many measurements.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);

/// The options that shape the workload, or choose where it runs.
const WORKLOAD_OPTIONS: [&str; 9] =
    ["clients", "keys", "dist", "mix", "blind_updates", "carts", "rate", "against", "store"];

/// Compare levels under the same faults.
///
/// Each level gets a cluster of its own, real processes on this machine, and the same seeded operations and faults.
/// Every operation goes into a history, which is judged afterwards: the level's own promise, linearizability,
/// staleness, sessions, lost updates, writes that failed to replace an earlier one, availability, latency. An anomaly
/// that a level allows is counted, and is no failure.
///
/// Written to the directory: report.html, which opens from disk; report.json; history-LEVEL.jsonl for each, as `quorate
/// check` reads it.
///
/// With --run, your own program or test suite takes the place of the workload. It runs once for each level, beside a
/// cluster that gives the oldest answers that the level allows. The table says what each group of its keys needs.
///
/// With --store, other stores get the same work and faults. Each is judged only by what it promises.
///
/// With --regions, the clients of each region are measured apart, beside a prediction from the round trips. The
/// defaults are then: --levels one,one+session,within:2s,local_quorum,r2w2,quorum,linearizable --faults cut
/// --seconds 30 --clients 70 --keys 50 --rate 50 --timeout 2s. ladder.svg shows all levels in one picture.
#[derive(Clone, Debug, Args)]
pub(crate) struct Compare {
    /// Run this shell command in place of the workload, with $QUORATE_CLUSTER, $REDIS_URL and $QUORATE_URL set. The
    /// defaults are then: --levels one,quorum,linearizable --faults none --seconds 600 --out quorate-report
    #[arg(long, value_name = "COMMAND", conflicts_with_all = WORKLOAD_OPTIONS)]
    run: Option<String>,

    /// With --run: the keys that match this pattern are one group, as in 'shop:*:cart'; may be given several times
    /// [default: a key belongs to the group of its text up to the first : or /, or else up to its first digit].
    #[arg(long, value_name = "PATTERN", requires = "run")]
    group: Vec<String>,

    /// The levels, in order: a level, or READ/WRITE such as one/quorum; `+session` behind either gives each client a
    /// session [default: one,quorum,linearizable].
    #[arg(long, value_delimiter = ',', value_name = "LEVEL,..")]
    #[arg(default_value_ifs = [("run", IsPresent, None), ("regions", IsPresent, Some(LEVELS_OF_REGIONS))])]
    levels: Option<Vec<Levels>>,

    #[command(flatten)]
    stores: StoreOptions,

    /// The faults: any of kill, pause, partition, one-way, slow, skew, cut (of a region), over and over until the end;
    /// at stated times as in kill:n2@5s-8s or cut:us@5s-15s; or none [default: partition,kill,slow,one-way; without
    /// one-way below 15 seconds, with --carts or with other stores; none if a --store is already running].
    #[arg(long, value_name = "FAULT,..")]
    #[arg(default_value_ifs = [("run", IsPresent, None), ("regions", IsPresent, Some("cut"))])]
    faults: Option<Faults>,

    /// Decides operations and faults [default: drawn, and printed].
    #[arg(long)]
    seed: Option<u64>,

    /// How long the clients work, per level; with --run, the time after which the command is killed.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    #[arg(default_value_ifs = [("run", IsPresent, "600"), ("regions", IsPresent, "30")])]
    seconds: u64,

    /// Where the report and the histories go; made if it is not there.
    #[arg(long, value_name = "DIR", required = false, required_unless_present = "run")]
    #[arg(default_value_if("run", IsPresent, "quorate-report"))]
    out: PathBuf,

    /// How many nodes each cluster has.
    #[arg(long, default_value_t = 3, value_name = "COUNT", conflicts_with = "against")]
    nodes: u16,

    #[command(flatten)]
    geography: Geography,

    /// Clients, each with one operation at a time. They live beside the nodes, and share their side of a partition.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    #[arg(default_value_if("regions", IsPresent, "70"))]
    clients: u16,

    /// How many keys: the fewer, the more conflicts.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    #[arg(default_value_if("regions", IsPresent, "50"))]
    keys: u64,

    /// Which keys are popular: uniform or zipfian.
    #[arg(long, default_value_t, value_parser = one_of(&Distribution::ALL), hide_possible_values = true)]
    dist: Distribution,

    /// Reads, blind writes, and updates in percent. An update reads, and replaces what it read: by compare-and-set
    /// where writes are linearizable, else by a put with the read's context.
    #[arg(long, default_value = "50r25w25c")]
    mix: Mix,

    /// Let updates below linearizable put blindly, as programs do that know no contexts: then updates are lost, instead
    /// of kept as siblings.
    #[arg(long)]
    blind_updates: bool,

    /// Fill shopping carts instead: each as a hash, and as one value that is read and written back. Tells what each
    /// level keeps of them, and writes carts.json.
    #[arg(long, conflicts_with_all = ["mix", "blind_updates"])]
    carts: bool,

    /// Operations that are due a second, of all clients together. The default is lower if the binary is not optimised.
    #[arg(long, default_value_t = default_rate(), value_parser = rate::<100_000>)]
    #[arg(default_value_if("regions", IsPresent, "50"))]
    rate: f64,

    /// Use the running cluster at these addresses, instead of clusters of its own. No process can be killed or paused
    /// there; other faults need nodes that were started with --enable-faults. The keys begin with --prefix and stay.
    /// If the cluster has a secret, lost updates can be judged only in part.
    #[arg(long, value_name = "HOST:PORT,..", conflicts_with_all = ["regions", "latency"])]
    against: Option<String>,

    /// A setting for every node, as `server` takes it; may be given several times.
    #[arg(long, value_name = "SECTION.KEY=VALUE", conflicts_with = "against")]
    set: Vec<String>,

    #[command(flatten)]
    planted: Planted,
}

/// The comparison failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("cannot connect to {seeds}")]
    Connect { seeds: String, source: ConnectError },
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    #[error("the level {level} is asked for twice")]
    Twice { level: String },
    #[error(transparent)]
    Store(#[from] InvalidStore),
    #[error(
        "--levels, --against and --set are for Quorate; add --store quorate, or name a mode as in --store etcd:MODE"
    )]
    WithoutQuorate,
    #[error("the same faults need the same number of nodes, but {store} has {has} and another store has {nodes}")]
    Unequal { store: String, has: usize, nodes: usize },
    #[error("a cluster of {nodes} nodes has no replica count")]
    Nodes { nodes: u16 },
    #[error(
        "{operations:.0} operations a level are more than memory holds; at most {OPERATIONS_MAX}: lower --rate or \
         --seconds"
    )]
    TooMany { operations: f64 },
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("at {level}")]
    Level { level: String, source: Box<CompareError> },
    #[error("{}", path.display())]
    Unreadable { path: PathBuf, source: format::ReadError },
}

impl From<Failure> for CliError {
    fn from(error: Failure) -> Self {
        let exit = match &error {
            Failure::Schedule(_)
            | Failure::Store(_)
            | Failure::WithoutQuorate
            | Failure::Unequal { .. }
            | Failure::Twice { .. }
            | Failure::Nodes { .. }
            | Failure::TooMany { .. } => Exit::Usage,
            Failure::Level { source, .. } => match **source {
                CompareError::Level(_)
                | CompareError::Store(StoreError::Invalid(_) | StoreError::NoBinary { .. })
                | CompareError::Stage(StageError::NotOurProcess { .. })
                | CompareError::Cluster(
                    ClusterError::NodeCount { .. } | ClusterError::UnknownNode { .. } | ClusterError::InvalidFault(_),
                ) => Exit::Usage,
                CompareError::Load { .. }
                | CompareError::Store(StoreError::Connect { .. } | StoreError::Write { .. }) => Exit::Unavailable,
                _ => Exit::Failure,
            },
            Failure::Connect { .. } => Exit::Unavailable,
            _ => Exit::Failure,
        };
        Self::new(exit, error)
    }
}

/// The contents of `report.json`.
#[derive(Serialize)]
struct ReportFile<'a> {
    #[serde(flatten)]
    report: &'a Report,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stores: Vec<serde_json::Value>,
}

/// The fields that `--output json` prints at the end.
#[derive(Serialize)]
struct ReportFields<'a> {
    outcome: &'static str,
    exit: Exit,
    verdict: Grade,
    seed: u64,
    report: String,
    levels: Vec<LevelFields<'a>>,
}

#[derive(Serialize)]
struct LevelFields<'a> {
    level: &'a str,
    verdict: Grade,
    /// The reasons why the run is invalid. Empty for a valid run.
    invalid: &'a [String],
    history: String,
}

/// Nodes without optimisation cannot keep up with 400 operations a second on a busy machine.
fn default_rate() -> f64 {
    if crate::binary::slowness().is_some() { 100.0 } else { 400.0 }
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for what cannot be compared, 6 if there is no cluster, 1 if files cannot be written. A broken promise is no
/// error here: it is the result, and exit 9.
pub(crate) async fn run(command: Compare, globals: &Globals) -> Result<Exit, CliError> {
    let mut signals = process::signals()?;
    let stop = CancellationToken::new();
    let work = compare(&command, globals, &stop);
    tokio::pin!(work);
    tokio::select! {
        done = &mut work => return done,
        _ = signals.next() => stop.cancel(),
    }
    // Faults are mended first, which a second signal does not wait for.
    tokio::select! {
        done = &mut work => done,
        _ = signals.next() => Err(process::interrupted(COMPARISON)),
    }
}

async fn compare(command: &Compare, globals: &Globals, stop: &CancellationToken) -> Result<Exit, CliError> {
    if let Some(line) = &command.run {
        return program::compare(command, line, globals.output, stop).await;
    }
    let started = SystemTime::now();
    let seed = command.seed.unwrap_or_else(rand::random);
    let place = command.place()?;
    let stores =
        stop.run_until_cancelled(Stores::find(command)).await.ok_or_else(|| process::interrupted(COMPARISON))??;
    let found = Found::at(&place, &stores).await?;
    for level in command.levels() {
        level
            .check(found.replicas)
            .map_err(|source| Failure::Level { level: level.to_string(), source: Box::new(source.into()) })?;
        level.check_regions(&found.regions).map_err(CliError::usage)?;
    }
    let nodes = Nodes { all: &found.nodes, regions: &found.regions };
    let deadline = if found.regions.is_empty() { DEADLINE } else { DEADLINE_WITH_REGIONS };
    let plan = command.plan(&stores, seed, nodes, globals.timeout.unwrap_or(deadline))?;
    std::fs::create_dir_all(&command.out).map_err(written(&command.out))?;
    crate::binary::slowness().into_iter().for_each(output::note);
    if command.carts {
        return cart::compare(command, (&plan, &place), globals.output, stop).await;
    }
    stores.announce(&plan.prefix);
    let entries = stores.entries(command);
    let (levels, faults) = (Count(entries.len() as u64, "level"), Count(plan.schedule.len() as u64, "fault"));
    output::note(format_args!(
        "seed {seed}: {levels}, {} s each, {faults}; the report goes to {}",
        command.seconds,
        command.out.display()
    ));
    let (mut measured, mut failed) = (Vec::new(), None);
    for entry in entries {
        match measure_level(&plan, entry, &place, &command.out, stop).await {
            Ok(one) => {
                output::note(table::line(&one));
                measured.push(one);
            }
            Err(error) => {
                failed = Some(match error {
                    Failure::Level { source, .. } if matches!(*source, CompareError::Stopped) => {
                        process::interrupted(COMPARISON)
                    }
                    error => error.into(),
                });
                break;
            }
        }
    }
    let Some(error) = failed else {
        let report = command.report(&plan, &found, started, measured);
        let page = write(&report, &stores, &command.out)?;
        show(&report, &stores, seed, &page, globals.output)?;
        return Ok(exit(report.verdict));
    };
    // Keep the levels that were measured before a failure. A broken promise counts, whatever failed later.
    let is_broken = measured.iter().any(|level: &Level| level.verdict == Grade::Violation);
    if !measured.is_empty() {
        let page = write(&command.report(&plan, &found, started, measured), &stores, &command.out)?;
        output::note(format_args!("the levels before are reported in {}", page.display()));
    }
    Err(if is_broken { CliError::new(Exit::CheckFailed, error) } else { error })
}

impl Compare {
    fn levels(&self) -> Vec<Levels> {
        use quorate_protocol::Level::{Linearizable, One, Quorum};
        self.levels.clone().unwrap_or_else(|| [One, Quorum, Linearizable].map(Levels::from).into())
    }

    fn place(&self) -> Result<WhichCluster, CliError> {
        match &self.against {
            Some(seeds) => Ok(WhichCluster::Running { seeds: seeds.clone() }),
            None if self.nodes == 0 => Err(Failure::Nodes { nodes: self.nodes }.into()),
            None => {
                let binary = process::binary()?;
                let spec = self.geography.applied_to(ClusterSpec::new(binary, self.nodes))?;
                // With regions the prediction needs no samples of delays.
                let often = spec
                    .regions
                    .is_empty()
                    .then(|| format!("peer.heartbeat_interval={}ms", HEARTBEAT_INTERVAL.as_millis()));
                let settings = often.into_iter().chain(self.set.iter().cloned()).collect();
                Ok(WhichCluster::Own(Box::new(ClusterSpec {
                    enable_faults: true,
                    bug: self.planted.bug(),
                    settings,
                    ..spec
                })))
            }
        }
    }

    fn plan(&self, stores: &Stores, seed: u64, nodes: Nodes<'_>, deadline: Duration) -> Result<Plan, Failure> {
        let window = Duration::from_secs(self.seconds);
        let operations = self.rate * window.as_secs_f64();
        if operations > OPERATIONS_MAX {
            return Err(Failure::TooMany { operations });
        }
        Ok(Plan {
            seed,
            window,
            clients: self.clients,
            keys: self.keys,
            distribution: self.dist,
            mix: self.mix,
            blind_updates: self.blind_updates,
            rate: self.rate,
            deadline,
            schedule: plan_faults(&stores.faults(self, nodes.all.len())?, nodes, window, seed)?,
            inserts: stores.has_others(),
            drops_late: stores.has_others(),
            prefix: self.stores.prefix.clone(),
            fault_command: self.stores.fault_command.clone(),
        })
    }

    /// The report of the levels that were measured.
    fn report(&self, plan: &Plan, found: &Found, started: SystemTime, measured: Vec<Level>) -> Report {
        let run = Run {
            seed: plan.seed.to_string(),
            seconds: plan.window.as_secs_f64(),
            nodes: u32::try_from(found.nodes.len()).expect("few nodes"),
            replicas: found.replicas,
            clients: plan.clients.into(),
            keys: plan.keys,
            rate: Some(plan.rate),
            mix: plan.mix.to_string(),
            cluster: self.against.clone(),
            started: Some(humantime::format_rfc3339_seconds(started).to_string()),
            levels: measured.iter().map(|level| level.name.clone()).collect(),
            faults: plan.schedule.iter().map(planned).collect(),
        };
        report(env!("CARGO_PKG_VERSION"), run, measured)
    }
}

/// The cluster that the comparison works on, whether it exists already or will be started.
struct Found {
    nodes: Vec<NodeId>,
    regions: BTreeMap<NodeId, Region>,
    /// Home replicas of each key.
    replicas: u8,
}

impl Found {
    async fn at(place: &WhichCluster, stores: &Stores) -> Result<Self, Failure> {
        if let Some(first) = stores.others().next().filter(|_| !stores.has_quorate()) {
            let replicas = u8::try_from(first.nodes).expect("nodes are few");
            return Ok(Self { nodes: (1..=replicas.into()).map(NodeId).collect(), regions: BTreeMap::new(), replicas });
        }
        match place {
            WhichCluster::Own(spec) => Ok(Self {
                nodes: (1..=u64::from(spec.nodes)).map(NodeId).collect(),
                regions: spec.regions.nodes().clone(),
                replicas: spec.replicas(),
            }),
            WhichCluster::Running { seeds } => {
                let client =
                    Client::connect(seeds).await.map_err(|source| Failure::Connect { seeds: seeds.clone(), source })?;
                let topology = client.topology();
                let bucket = topology.buckets.iter().find(|bucket| bucket.name.as_str() == DEFAULT_BUCKET);
                Ok(Self {
                    nodes: client.nodes(),
                    regions: client.regions().nodes.clone(),
                    replicas: bucket.map_or(1, |bucket| bucket.replicas),
                })
            }
        }
    }
}

/// Runs the workload at one level, shows the progress, and checks the history.
async fn measure_level(
    plan: &Plan,
    entry: Entry<'_>,
    place: &WhichCluster,
    out: &Path,
    stop: &CancellationToken,
) -> Result<Level, Failure> {
    let path = out.join(entry.level().history());
    let progress = Arc::new(Progress::default());
    let work = async {
        match entry {
            Entry::Level(level) | Entry::Quorate(level) => run_level(plan, level, place, &path, &progress, stop).await,
            Entry::Other(store, mode) => store::run(plan, (store, mode), &path, &progress, stop).await,
        }
    };
    let subject = shown(Box::pin(work), plan, entry, &progress)
        .await
        .map_err(|source| Failure::Level { level: entry.to_string(), source: Box::new(source) })?;
    let judged = tokio::task::spawn_blocking(move || judge(path, &subject));
    judged.await.expect("judging does not panic").map(|level| entry.label(level))
}

/// A fault of the schedule, as the report lists it.
fn planned(fault: &Planned) -> PlannedFault {
    PlannedFault {
        kind: fault.kind().to_string(),
        target: fault.target.to_string(),
        from_s: fault.from.as_secs_f64(),
        until_s: fault.until.as_secs_f64(),
    }
}

/// Reads a history back from its file, and computes the level's measures.
fn judge(path: PathBuf, subject: &Subject) -> Result<Level, Failure> {
    let unreadable = |source| Failure::Unreadable { path: path.clone(), source };
    let file = File::open(&path).map_err(|source| unreadable(format::ReadError::Source { line: 1, source }))?;
    let history = format::read(BufReader::new(file)).map_err(unreadable)?;
    let level = measure(&history, subject);
    Ok(Level { lost_writes: stores::lost_writes(&history).unwrap_or(level.lost_writes), ..level })
}

/// Waits for the run of one level, and shows its progress.
async fn shown<T>(work: impl Future<Output = T>, plan: &Plan, level: impl fmt::Display, progress: &Progress) -> T {
    let due = plan.rate * plan.window.as_secs_f64();
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a progress bar may be wrong by one")]
    let mut display = Display::new("operations", Some(due as u64));
    tokio::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => {
                display.end();
                return done;
            }
            () = tokio::time::sleep(LOOK_EVERY) => {
                display.at(progress.operations(), &format!("at {level}: {}", phase(progress.phase(), plan)));
            }
        }
    }
}

fn phase(phase: Phase, plan: &Plan) -> String {
    match phase {
        Phase::Starting => "starting a cluster".to_owned(),
        Phase::Loading => "writing every key".to_owned(),
        Phase::Mending => "mending all faults".to_owned(),
        Phase::Reading => "reading every key at last".to_owned(),
        Phase::Running(begin) => {
            let now = Instant::now().saturating_duration_since(begin);
            let made = plan.schedule.iter().filter(|fault| (fault.from..fault.until).contains(&now));
            let faults: Vec<String> = made.map(|fault| format!("{} {}", fault.kind(), fault.target)).collect();
            let faults = if faults.is_empty() { "no fault".to_owned() } else { faults.join(", ") };
            format!("{} of {} s, {faults}", now.as_secs(), plan.window.as_secs())
        }
    }
}

/// Writes the report in both forms, and returns where the page is.
fn write(report: &Report, stores: &Stores, out: &Path) -> Result<PathBuf, Failure> {
    let json = serde_json::to_string_pretty(&ReportFile { report, stores: stores.described() })
        .expect("a report has text keys and plain values");
    let (data, drawn) = (out.join("report.json"), out.join("report.html"));
    std::fs::write(&data, &json).map_err(written(&data))?;
    let (picture, ladder) = (out.join("ladder.svg"), ladder::draw(report));
    ladder.iter().try_for_each(|svg| std::fs::write(&picture, svg)).map_err(written(&picture))?;
    std::fs::write(&drawn, page::render(&json, &ladder.unwrap_or_default())).map_err(written(&drawn))?;
    Ok(drawn)
}

fn show(report: &Report, stores: &Stores, seed: u64, page: &Path, format: Output) -> Result<(), CliError> {
    match format {
        Output::Json => {
            let levels = report.levels.iter().map(|level| LevelFields {
                level: &level.name,
                verdict: level.verdict,
                invalid: &level.invalid,
                history: level.history.clone(),
            });
            output::print_json(&ReportFields {
                outcome: "ok",
                exit: exit(report.verdict),
                verdict: report.verdict,
                seed,
                report: page.display().to_string(),
                levels: levels.collect(),
            })
        }
        Output::Table | Output::Raw => {
            let table = if stores.has_others() { table::of_stores(report) } else { table::of(report) };
            output::print(format_args!("{table}\n\nthe whole report: {}", page.display()))
        }
    }
}

fn exit(verdict: Grade) -> Exit {
    match verdict {
        Grade::Kept => Exit::Ok,
        Grade::Undecided => Exit::Undecided,
        Grade::Invalid => Exit::Failure,
        Grade::Violation => Exit::CheckFailed,
    }
}

fn written(path: &Path) -> impl FnOnce(io::Error) -> Failure + use<> {
    let path = path.to_owned();
    move |source| Failure::Write { path, source }
}
