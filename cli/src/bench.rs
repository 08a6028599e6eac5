//! `quorate bench`: latency and throughput under load, with every read checked.
//!
//! - *Without `--suite`*: a running cluster is measured, at one level after the other. The keys `bench:000000` and so
//!   on of the bucket `default` are written first, and stay unless `--clean-up` says otherwise.
//! - *With `--ycsb`*: the same, with the core workloads of YCSB.
//! - *With `--suite`*: a cluster of its own is started and nine operations are measured. With `--rival` another store
//!   is measured between two rounds of ours, and the ratios are printed.
//! - *Upon an answer that breaks the level's promise*: examples on stderr, and exit 9.
//! - *Upon Ctrl-C or SIGTERM*: no process stays, nor a temporary directory.
//!
//! Workers share a few connections, as the tasks of one program would.

mod clean;
mod suite;
mod ycsb;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quorate_client::{Client, ClientBuilder};
use quorate_lab::bench::{
    ClientTarget, History, HistoryError, Ledger, LoadError, Pace, Plan, ReadCheck, Report, Row, Sharing, load,
    run as measure,
};
use quorate_lab::cluster::{ClusterError, RegionError};
use quorate_lab::level::Levels;
use quorate_lab::rival::RivalError;
use quorate_lab::workload::{Distribution, Mix, Operation, VALUE_BYTES_MIN, Workload};
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::{Access, InvalidLevel, Level};

use crate::args::globals::{Globals, Output};
use crate::args::{one_of, rate};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, Columns};
use crate::process;

/// The number of workers of a closed loop, and of an open loop, where the workers only bound the requests in flight.
const CLIENTS_CLOSED: u16 = 64;
const CLIENTS_OPEN: u16 = 512;
const DEFAULT_BUCKET: &str = "default";
/// Operations are verified but not counted for this long at the start.
const WARM_UP: Duration = Duration::from_secs(1);

/// Measure latency and throughput.
///
/// It also verifies what it reads.
///
/// A closed loop asks again as soon as it was answered. With --rate operations begin on schedule, and their latency
/// counts from the time at which they were meant to begin.
///
/// All keys begin with `bench:` and are in the bucket `default`. On a cluster with other data they would be in each
/// dump; --clean-up deletes them at the end.
#[derive(Clone, Debug, Args)]
pub(crate) struct Bench {
    /// Reads, writes and compare-and-sets in percent, such as 95r5w, 40r40w20c, 100r or 100w; compare-and-sets are at
    /// linearizable only. In 50r50m, m reads a key and then writes it.
    #[arg(long, default_value = "50r50w", conflicts_with = "suite")]
    mix: Mix,

    /// Run workloads of YCSB on zipfian keys: each as fast as the clients can, and then at half of that rate.
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "WORKLOAD,..",
        ignore_case = true,
        conflicts_with_all = ["suite", "mix", "rate", "dist", "history"]
    )]
    ycsb: Vec<ycsb::CoreWorkload>,

    /// The levels to measure, one after the other; `+session` behind a level gives each worker a session.
    /// `local_quorum` is that of --region.
    #[arg(
        long,
        value_parser = Levels::same,
        value_delimiter = ',',
        default_value = "quorum",
        value_name = "LEVEL,..",
        conflicts_with = "suite"
    )]
    level: Vec<Levels>,

    /// Operations a second, of all clients together: an open loop.
    #[arg(long, value_parser = rate::<10_000_000>, conflicts_with = "suite")]
    rate: Option<f64>,

    /// Callers with one operation at a time [default: 64; with --rate at most 512 at a time].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    clients: Option<u16>,

    /// Connections per node that the callers share.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    connections: u16,

    /// How many keys.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,

    /// Which keys are popular: uniform or zipfian.
    #[arg(
        long,
        default_value_t,
        value_parser = one_of(&Distribution::ALL),
        hide_possible_values = true,
        conflicts_with = "suite"
    )]
    dist: Distribution,

    /// Length of the values; with --ycsb it is 1000 by default.
    #[arg(
        long,
        default_value_t = 128,
        default_value_if("ycsb", clap::builder::ArgPredicate::IsPresent, "1000"),
        value_parser = value_bytes
    )]
    value_bytes: usize,

    /// How long to measure, per level or operation, after a second of warm-up.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,

    /// Decides the sequence of operations [default: drawn, and printed].
    #[arg(long)]
    seed: Option<u64>,

    /// Write every operation to this file, as JSON lines for a checker.
    #[arg(long, value_name = "FILE", conflicts_with = "suite")]
    history: Option<PathBuf>,

    /// Delete the keys at the end; not after a signal.
    #[arg(long, conflicts_with = "suite")]
    clean_up: bool,

    /// Start a cluster of three nodes and measure put@quorum, get@one, get@quorum, and at linearizable put, get and
    /// cas: put also in a bucket that takes linearizable writes only, cas also with all clients on one key.
    #[arg(long)]
    suite: bool,

    /// Measure another store between two rounds of the suite: a command for the shell that prints a line of JSON per
    /// operation.
    #[arg(long, value_name = "COMMAND", requires = "suite")]
    rival: Option<String>,

    /// Where the suite's nodes keep their data [default: a temporary directory, removed at the end].
    #[arg(long, value_name = "DIR", requires = "suite")]
    dir: Option<PathBuf>,

    /// A setting for the suite's nodes, as `server` takes it; may be given several times.
    #[arg(long, value_name = "SECTION.KEY=VALUE", requires = "suite")]
    set: Vec<String>,
}

/// The measurement failed.
#[derive(Debug, thiserror::Error)]
enum BenchError {
    #[error("the nodes report no bucket named default")]
    NoBucket,
    #[error(transparent)]
    Level(#[from] InvalidLevel),
    #[error(transparent)]
    Region(#[from] RegionError),
    #[error("local_quorum needs a region: give --region, or write local_quorum@REGION")]
    NoRegion,
    #[error("the mix has compare-and-sets, which are at linearizable only, not at {level}")]
    CasLevel { level: Levels },
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    Rival(#[from] RivalError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("no {operation} at {level} was answered")]
    NothingAnswered { operation: Operation, level: Levels },
    #[error("{violations} answers break the promise of their level")]
    Violations { violations: u64 },
}

impl From<BenchError> for CliError {
    fn from(error: BenchError) -> Self {
        let exit = match error {
            BenchError::Level(_) | BenchError::Region(_) | BenchError::NoRegion | BenchError::CasLevel { .. } => {
                Exit::Usage
            }
            BenchError::Violations { .. } => Exit::CheckFailed,
            BenchError::Load(_) => Exit::Unavailable,
            _ => Exit::Failure,
        };
        Self::new(exit, error)
    }
}

/// Runs the command.
///
/// # Errors
/// Exit 9 when an answer was wrong, 2 for a level that the mix cannot use, 6 when the keys could not be written.
pub(crate) async fn run(mut command: Bench, globals: &Globals) -> Result<Exit, CliError> {
    command.level.iter_mut().for_each(|level| *level = level.in_region(globals.region()));
    output::note(crate::binary::description());
    let mut stop = process::signals()?;
    let work = async {
        if command.suite {
            suite::run(&command, globals).await
        } else if command.ycsb.is_empty() {
            levels(&command, globals).await
        } else {
            ycsb::run(&command, globals).await
        }
    };
    tokio::select! {
        done = work => done,
        _ = stop.next() => Err(process::interrupted("the measurement")),
    }
}

/// The connections and workers of a measurement.
struct Setup {
    clients: Vec<Client>,
    replicas: u8,
    workers: u16,
}

impl Setup {
    async fn connect(seeds: &str, workers: u16, command: &Bench, globals: &Globals) -> Result<Self, CliError> {
        let mut clients = Vec::new();
        for _ in 0..command.connections.min(workers) {
            let builder = globals.placed(crate::args::globals::logged_in(globals)?.seeds(seeds))?;
            clients.push(globals.timeout.into_iter().fold(builder, ClientBuilder::deadline).connect().await?);
        }
        command.check_regions(&clients[0])?;
        let topology = clients[0].topology();
        let bucket = topology
            .buckets
            .iter()
            .find(|bucket| bucket.name.as_str() == DEFAULT_BUCKET)
            .ok_or(BenchError::NoBucket)?;
        Ok(Self { replicas: bucket.replicas, clients, workers })
    }

    /// Returns one target per worker. The workers take the connections in turn.
    fn targets(&self, bucket: &str, level: Levels) -> Vec<ClientTarget> {
        let clients = self.clients.iter().cycle().take(usize::from(self.workers));
        clients.map(|client| ClientTarget::new(client.bucket(bucket), level)).collect()
    }

    /// Creates a `Ledger` for a separate run, in which as many workers load keys as measure.
    fn ledger(&self, keys: u64) -> Arc<Ledger> {
        Arc::new(Ledger::new(rand::random(), keys, self.workers, self.workers.saturating_mul(2)))
    }

    async fn load(
        &self,
        bucket: &str,
        plan: &Plan,
        ledger: &Arc<Ledger>,
        history: Option<&Arc<History>>,
    ) -> Result<(), BenchError> {
        let level = plan.level.for_loading(self.replicas).into();
        let plan = Plan { level, ..plan.clone() };
        output::note(format_args!("loading {} keys at {level}", plan.workload.keys));
        Ok(load(&plan, self.replicas, self.targets(bucket, level), ledger, history.map(AsRef::as_ref)).await?)
    }

    async fn measure(
        &self,
        bucket: &str,
        plan: &Plan,
        ledger: &Arc<Ledger>,
        history: Option<&Arc<History>>,
    ) -> Result<Report, BenchError> {
        let targets = self.targets(bucket, plan.level);
        let report = measure(plan, self.replicas, targets, ledger, history).await;
        match report.operations.iter().find(|(_, tally)| tally.ok == 0) {
            Some((operation, _)) => Err(BenchError::NothingAnswered { operation: *operation, level: plan.level }),
            None => Ok(report),
        }
    }
}

/// Measures a running cluster at one level after the other.
async fn levels(command: &Bench, globals: &Globals) -> Result<Exit, CliError> {
    command.check_levels()?;
    let workers = command.clients.unwrap_or(if command.rate.is_some() { CLIENTS_OPEN } else { CLIENTS_CLOSED });
    let setup = Setup::connect(&globals.seeds(), workers, command, globals).await?;
    let seed = command.seed.unwrap_or_else(rand::random);
    output::note(format_args!("seed {seed}; {workers} clients on {} connections per node", setup.clients.len()));
    let client = crate::args::globals::logged_in(globals)?.seeds(&globals.seeds());
    let history = match command.history.as_deref().map(History::create).transpose().map_err(BenchError::from)? {
        Some(history) => Some(Arc::new(history.with_version_of(client).await)),
        None => None,
    };
    if let Some(history) = &history {
        history.header(seed, &command.level, &setup.clients[0].topology().cluster);
    }
    let mut verdict = ReadCheck::default();
    let headings = ["level", "op", "#ops/s", "#p50", "#p99", "#p99.9", "#ok", "#not applied", "#unknown", "#conflicts"];
    let mut table = Columns::new(&headings[..headings.len() - usize::from(!command.mix.has(Operation::Cas))]);
    for level in &command.level {
        let plan = command.plan(seed, *level);
        let ledger = setup.ledger(command.keys);
        setup.load(DEFAULT_BUCKET, &plan, &ledger, history.as_ref()).await?;
        output::note(format_args!("measuring {} at {level} for {}s", command.mix, command.seconds));
        let report = setup.measure(DEFAULT_BUCKET, &plan, &ledger, history.as_ref()).await?;
        show(&report, &mut table, globals.output)?;
        note_missed(&report);
        let longest = u64::try_from(report.longest_wait.as_micros()).unwrap_or(u64::MAX);
        output::note(format_args!(
            "no client was without an answer for longer than {}",
            quorate_protocol::api::failure::Micros(longest)
        ));
        verdict.add(report.verdict);
    }
    if let Some(history) = history.and_then(Arc::into_inner) {
        history.finish().map_err(BenchError::from)?;
    }
    if globals.output != Output::Json {
        output::print(&table)?;
        output::print(format_args!("{} reads verified, {} violations", verdict.verified, verdict.violations))?;
    }
    clean::up(&setup.clients[0], command).await;
    judged(&verdict)
}

impl Bench {
    /// Refuses levels that one of the mix's operations does not have; which counts are possible depends on the bucket.
    fn check_levels(&self) -> Result<(), BenchError> {
        let (reads, compares) =
            (self.mix.has(Operation::Get) || self.mix.has(Operation::Modify), self.mix.has(Operation::Cas));
        for level in &self.level {
            if reads && level.read == Level::Any {
                return Err(level.read.needed(Access::Read, 1).expect_err("no read is at any").into());
            }
            if compares && level.write != Level::Linearizable {
                return Err(BenchError::CasLevel { level: *level });
            }
        }
        Ok(())
    }

    /// Refuses a mistyped or missing region: `local_quorum` would measure something else.
    fn check_regions(&self, client: &Client) -> Result<(), BenchError> {
        let nodes = &client.regions().nodes;
        if nodes.is_empty() {
            return Ok(());
        }
        for level in &self.level {
            if level.read == Level::LocalQuorum {
                return Err(BenchError::NoRegion);
            }
            level.check_regions(nodes)?;
        }
        Ok(())
    }

    fn plan(&self, seed: u64, level: Levels) -> Plan {
        let Self { keys, value_bytes, .. } = *self;
        let workload = Workload { seed, keys, distribution: self.dist, mix: self.mix, value_bytes };
        let pace = self.rate.map_or(Pace::Closed, |rate| Pace::Open { rate });
        Plan {
            workload,
            level,
            sharing: Sharing::Shared,
            pace,
            warm_up: WARM_UP,
            duration: Duration::from_secs(self.seconds),
        }
    }
}

/// Prints a report's rows as JSON, or adds them to the table.
fn show(report: &Report, table: &mut Columns, output: Output) -> Result<(), CliError> {
    for (row, (_, tally)) in Row::of(report).iter().zip(&report.operations) {
        if output == Output::Json {
            output::print_json(row)?;
            continue;
        }
        let micros = |micros: u64| quorate_protocol::api::failure::Micros(micros).to_string();
        let mut cells = vec![
            report.level.to_string(),
            row.op.clone(),
            format!("{:.0}", row.ops_per_s),
            micros(row.p50_us),
            micros(row.p99_us),
            micros(tally.micros_at(0.999)),
            tally.ok.to_string(),
            tally.not_applied.to_string(),
            tally.unknown.to_string(),
        ];
        if report.operations.iter().any(|(operation, _)| *operation == Operation::Cas) {
            cells.push(tally.conflicts.to_string());
        }
        table.row(cells);
    }
    Ok(())
}

fn note_missed(report: &Report) {
    // A few are due in the last moment of any run.
    if report.missed > 1 + report.operations.iter().map(|(_, tally)| tally.ok).sum::<u64>() / 100 {
        let missed = report.missed;
        output::note(format_args!(
            "the store is slower than the rate: {missed} operations that were due had not begun at the end"
        ));
    }
}

/// Ends well unless an answer was wrong.
fn judged(verdict: &ReadCheck) -> Result<Exit, CliError> {
    if verdict.violations == 0 {
        return Ok(Exit::Ok);
    }
    for example in &verdict.examples {
        output::note(format_args!("violation: {example}"));
    }
    Err(BenchError::Violations { violations: verdict.violations }.into())
}

/// The values cannot have this length.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a value has {VALUE_BYTES_MIN} to {VALUE_BYTES_MAX} bytes here: it says who wrote it")]
struct InvalidValueBytes;

fn value_bytes(text: &str) -> Result<usize, InvalidValueBytes> {
    text.parse().ok().filter(|bytes| (VALUE_BYTES_MIN..=VALUE_BYTES_MAX).contains(bytes)).ok_or(InvalidValueBytes)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        bench: Bench,
    }

    fn parse(line: &str) -> Result<Bench, clap::Error> {
        Line::try_parse_from(std::iter::once("bench").chain(line.split_whitespace())).map(|line| line.bench)
    }

    #[test]
    fn options_become_a_plan() {
        let bench = parse("--mix 95r5w --level one,quorum+session --rate 500 --keys 7 --dist zipfian --seconds 3")
            .expect("options");
        let plan = bench.plan(9, bench.level[1]);
        assert_eq!(
            (plan.pace, plan.duration, plan.level.to_string()),
            (Pace::Open { rate: 500.0 }, Duration::from_secs(3), "quorum+session".to_owned())
        );
        assert_eq!((plan.workload.seed, plan.workload.keys, plan.workload.distribution), (9, 7, Distribution::Zipfian));
        assert_eq!(parse("").expect("defaults").plan(1, Level::Quorum.into()).pace, Pace::Closed);
    }

    #[test]
    fn impossible_options_are_refused() {
        for line in [
            "--mix 50r",
            "--level two",
            "--rate 0",
            "--rate x",
            "--keys 0",
            "--value-bytes 27",
            "--clients 0",
            "--rival x",
            "--suite --mix 100r",
            "--ycsb e",
            "--ycsb a --rate 5",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
        let refused = |line: &str| parse(line).expect("options").check_levels();
        assert!(matches!(refused("--level any"), Err(BenchError::Level(InvalidLevel::WriteOnly))));
        assert!(refused("--level any --mix 100w").is_ok());
        assert!(matches!(refused("--level linearizable,quorum --mix 40r40w20c"), Err(BenchError::CasLevel { .. })));
        assert!(refused("--level linearizable,linearizable+session --mix 40r40w20c").is_ok());
    }
}
