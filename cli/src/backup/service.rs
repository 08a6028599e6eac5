//! `backup create`: makes a backup and prunes, once or as a service.
//!
//! The service reports a failure, and tries again at its next turn. Only a refused first run ends the service. Like a
//! node, the service survives SIGHUP.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_backup::prune::{Pruner, Rule};
use quorate_backup::{Archive, Manifest};
use quorate_lab::stop::StopSignals;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::create::{self, How};
use super::options::Place;
use super::{BackupError, note_each, prune, report};
use crate::args::globals::Globals;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, note};

/// How often the service reads a sample of earlier files.
const SAMPLE_EVERY: Duration = Duration::from_hours(1);

/// Pruning lists all backups. For each so many, the service leaves it out in one more run.
const LISTED_PER_RUN: usize = 500;

#[derive(Clone, Debug, Args)]
#[group(id = "service")]
pub(super) struct Options {
    /// Run until stopped, and make a backup this often, such as 1min.
    #[arg(long, value_name = "TIME", value_parser = period)]
    every: Option<Duration>,
    /// With --every: serve /metrics for Prometheus here, without TLS or login.
    #[arg(long, value_name = "IP:PORT", requires = "every")]
    metrics_address: Option<SocketAddr>,
}

fn period(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_millis(100)..=Duration::from_hours(7 * 24);
    humantime::parse_duration(text)
        .ok()
        .filter(|it| allowed.contains(it))
        .ok_or("write a time from 100ms to 7d, such as 1min")
}

struct Job<'a> {
    place: &'a Place,
    archive: Archive,
    /// The encryption identity with which the archive was opened.
    identity: Option<Vec<u8>>,
    rule: Rule,
    how: &'a How,
    globals: &'a Globals,
    pruner: Option<Pruner>,
    runs: usize,
    sample_due: Instant,
    last_good_s: Gauge,
}

pub(super) async fn run(
    place: &Place,
    (how, rule): (&How, Rule),
    options: &Options,
    globals: &Globals,
) -> Result<Exit, CliError> {
    let (identity, archive) = (place.identity(), place.open(true).await?);
    if rule.is_given() && archive.is_write_only() {
        return Err(BackupError::PublicKey.into());
    }
    let pruner = rule.is_given().then(|| Pruner::new(&archive, rule));
    let mut job = Job {
        place,
        archive,
        identity,
        rule,
        how,
        globals,
        pruner,
        runs: 0,
        sample_due: Instant::now(),
        last_good_s: Gauge::default(),
    };
    let Some(every) = options.every else { return job.once().await.map(|()| Exit::Ok) };
    if !rule.is_given() && !job.archive.is_write_only() {
        note("warning: no backup is ever deleted; add a rule, such as --keep-within 2h --keep-daily 30");
    }
    let mut signals = crate::process::signals()?;
    let stopped = async {
        while signals.next().await == StopSignals::HANG_UP {
            note("backups go on after SIGHUP; SIGTERM or Ctrl-C stops them");
        }
    };
    tokio::select! {
        refused = job.repeat(every, options.metrics_address) => refused,
        () = stopped => {
            note("stopped by a signal: no more backups are made");
            Ok(Exit::Ok)
        }
    }
}

impl Job<'_> {
    async fn once(&mut self) -> Result<(), CliError> {
        let identity = self.place.identity();
        // Each backup gets a throwaway key of its own, so that this process can read no earlier one.
        if identity != self.identity || self.archive.is_write_only() {
            (self.archive, self.identity) = (self.place.open(true).await?, identity);
            self.pruner = self.rule.is_given().then(|| Pruner::new(&self.archive, self.rule));
        }
        let samples = Instant::now() >= self.sample_due;
        let made = create::run(&self.archive, &How { samples, ..self.how.clone() }, self.globals).await?;
        if samples {
            self.sample_due = Instant::now() + SAMPLE_EVERY;
        }
        if let Some(lack) = made.lack() {
            return Err(CliError::new(Exit::Unavailable, BackupError::Partial(lack)));
        }
        self.note_good(&made);
        // A terminal that was closed must not stop the pruning.
        let reported = report(&[made], "made, and read back", self.globals.output);
        if let Some(pruner) =
            self.pruner.as_mut().filter(|it| self.runs.is_multiple_of(1 + it.backups() / LISTED_PER_RUN))
        {
            note_each(&prune(pruner, None, false).await?, "deleted");
        }
        reported
    }

    fn note_good(&self, backup: &Manifest) {
        self.last_good_s.set(backup.instant().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed());
    }

    async fn repeat(&mut self, every: Duration, metrics: Option<SocketAddr>) -> Result<Exit, CliError> {
        let (mut registry, failures, every_s): (_, Counter, Gauge<f64, AtomicU64>) =
            (Registry::with_prefix("quorate_backup"), Counter::default(), Gauge::default());
        every_s.set(every.as_secs_f64());
        let help = "When the last whole backup was taken, in seconds since 1970; 0 if none is known";
        registry.register("last_success_timestamp_seconds", help, self.last_good_s.clone());
        registry.register("interval_seconds", "How often a backup is due", every_s);
        registry.register("failures", "Runs in which the backup or the pruning has failed", failures.clone());
        if let Some(address) = metrics {
            output::metrics::serve(registry, address).await?;
        }
        if let Some(last) = self.archive.last().await? {
            self.archive
                .manifest(last)
                .await
                .iter()
                .filter(|it| it.missing.is_empty())
                .for_each(|it| self.note_good(it));
        }
        let mut turns = interval(every);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            turns.tick().await;
            match self.once().await {
                Err(error) if self.runs == 0 && matches!(error.exit(), Exit::Usage | Exit::Denied) => {
                    return Err(error);
                }
                Err(error) => {
                    failures.inc();
                    error.report(self.globals.output, &[]);
                }
                Ok(()) => {}
            }
            self.runs += 1;
        }
    }
}
