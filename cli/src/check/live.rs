//! `quorate check --live`: a probe that holds a running cluster to what its levels promise.
//!
//! **Promise.** An alert comes with a history that `quorate check FILE` finds broken. A level counts as kept only if a
//! read followed an acknowledged write.
//!
//! The probe works in *rounds*. In each, every level gets a key that nobody has used before. So a history is complete
//! and short: no earlier round, earlier run or other probe can have written what it reads.
//!
//! - *During a round*: a few clients read and write each key (`workload`). Earlier keys are deleted (`cleanup`).
//! - *Upon its end*: each history is judged, counted (`metrics`, `report`) and dropped. It is not judged if an operator
//!   has meanwhile done something that may lose writes (`conditions`).
//! - *Upon a signal*: the round ends early, and is the last. A second signal ends the probe at once.
//!
//! **Missing.** Deletes, collections and transactions; a write that is lost after its round.

mod cleanup;
mod conditions;
mod levels;
mod metrics;
mod report;
mod workload;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate_client::Client;
use quorate_lab::level::Levels;
use quorate_protocol::BucketName;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::cleanup::Cleanup;
use self::conditions::Conditions;
use self::metrics::Metrics;
use self::report::Report;
use self::workload::{Schedule, Workload};
use super::Check;
use crate::args::globals::{self, Globals};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::{output, process};

/// Together they bound the history of a level, at 60,000 operations.
const RATE_MAX: i64 = 200;
const ROUND_MAX: Duration = Duration::from_mins(5);

/// As long as the prefix of a right can be.
const PREFIX_BYTES_MAX: usize = 128;

/// Values expire, in case the probe cannot delete them. It takes so long that a wrong clock does not end one early.
const TTL: Duration = Duration::from_hours(24);

// The options of the probe. A doc comment would replace the help of the command.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "A running cluster")]
#[group(conflicts_with_all = ["file", "hold_to", "replicas", "limit", "size_max", "sample", "keys", "stale"])]
pub(super) struct Live {
    /// Read no file: probe the cluster with a few keys, and raise an alert if a level breaks its promise.
    #[arg(long)]
    pub(super) live: bool,

    /// The levels to probe, as in all,r2w2,one/quorum [default: `one`, `one+session`, `quorum`, `linearizable`, and
    /// `local_quorum` in each region of the bucket].
    #[arg(long, value_name = "LEVEL,..", value_delimiter = ',')]
    levels: Vec<Levels>,

    /// The bucket of the probe's keys.
    #[arg(long, value_name = "NAME", default_value = "default")]
    bucket: BucketName,

    /// How the probe's keys begin. It touches only keys that it has made.
    #[arg(long, value_name = "TEXT", default_value = "quorate-probe:", value_parser = prefix)]
    prefix: String,

    /// How long to probe, such as 10m [default: until Ctrl-C or SIGTERM].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    duration: Option<Duration>,

    /// How long a key is used before its history is judged, up to 5m.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = round)]
    round: Duration,

    /// Operations a second at each level, up to 200.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=RATE_MAX))]
    rate: u32,

    /// Serve /metrics for Prometheus here, without TLS or login.
    #[arg(long, value_name = "IP:PORT")]
    metrics_address: Option<SocketAddr>,

    /// Where the histories of broken promises go.
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,

    /// End after the first round that breaks a promise.
    #[arg(long)]
    fail_fast: bool,
}

/// Probes until the time is over, or a signal comes.
///
/// # Errors
/// If the probe cannot begin: the options do not fit the cluster, no node answers, or the user lacks a right. Failures
/// after the first round are only counted.
pub(super) async fn run(command: &Check, globals: &Globals) -> Result<Exit, CliError> {
    let options = &command.probe;
    let (client, operator) = (globals::connect(globals, None).await?, globals::operator(globals).await?);
    let levels = levels::choose(options, &client, globals.region()).map_err(CliError::usage)?;
    let conditions = Conditions::ask(&operator).await.map_err(|error| CliError::new(Exit::Unavailable, error))?;
    let metrics = Metrics::new();
    let mut report = Report::new(command, &levels, &metrics)?;
    let mut signals = process::signals()?;
    if let Some(address) = options.metrics_address {
        output::metrics::serve(metrics.registry(), address).await?;
    }
    let probe = Probe { options, client, operator, levels, stop: CancellationToken::new() };
    let second_signal = async {
        signals.next().await;
        probe.stop.cancel();
        signals.next().await
    };
    tokio::select! {
        ended = probe.run(conditions, &mut report) => ended?,
        _ = second_signal => output::note("stopped at once; the probe's keys expire within a day"),
    }
    probe.client.close().await;
    report.print(globals.output)
}

struct Probe<'a> {
    options: &'a Live,
    client: Client,
    /// Reads the layout, which every user may.
    operator: Client,
    levels: Vec<Levels>,
    stop: CancellationToken,
}

impl Probe<'_> {
    async fn run(&self, mut before: Conditions, report: &mut Report<'_>) -> Result<(), CliError> {
        let Live { bucket: name, prefix, duration, round, rate, fail_fast, .. } = self.options;
        let (bucket, id) = (self.client.bucket(name.as_str()), format!("{:016x}", rand::random::<u64>()));
        output::note(format_args!("probing bucket {name} with keys that begin with {prefix}{id}"));
        let begin = Instant::now();
        let left = || duration.map_or(Duration::MAX, |duration| duration.saturating_sub(begin.elapsed()));
        let mut cleanup = Cleanup::new(bucket.clone());
        let mut denial = None;
        for number in 1_u64.. {
            let schedule = Schedule::new(*rate, *round, left(), self.stop.child_token());
            let workloads = self.levels.iter().map(|level| {
                let key = format!("{prefix}{id}-{number}:{level}");
                Workload::new(&bucket, key, *level, self.client.nodes()).run(&schedule, number == 1)
            });
            let (recorded, ()) = tokio::join!(join_all(workloads), cleanup.sweep(before.are_all_up));
            let after = Conditions::ask(&self.operator).await;
            for (index, recorded) in recorded.into_iter().enumerate() {
                cleanup.add(&recorded);
                denial = denial.or(recorded.error.clone().filter(|_| number == 1 && recorded.is_denied()));
                if denial.is_none() {
                    let facts = after.as_ref().map_err(|why| *why).and_then(|it| before.facts(it, name, &recorded));
                    report.judge(index, &format!("{id}-{number}"), recorded, facts);
                }
            }
            before = after.unwrap_or(before);
            if denial.is_some() || left().is_zero() || self.stop.is_cancelled() || (*fail_fast && report.is_broken()) {
                break;
            }
        }
        cleanup.finish(before.are_all_up).await;
        denial.map_or(Ok(()), |error| Err(error.into()))
    }
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    humantime::parse_duration(text).ok().filter(|it| !it.is_zero()).ok_or("write a duration such as 30s or 10m")
}

fn round(text: &str) -> Result<Duration, &'static str> {
    duration(text).ok().filter(|it| *it <= ROUND_MAX).ok_or("write a duration such as 30s, up to 5m")
}

fn prefix(text: &str) -> Result<String, &'static str> {
    (text.len() <= PREFIX_BYTES_MAX).then(|| text.to_owned()).ok_or("a prefix has at most 128 bytes")
}
