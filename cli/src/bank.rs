//! `quorate bank`: transactions under faults, on a cluster of its own.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_checker::history::Outcome;
use quorate_checker::transactions::{Transaction, check};
use quorate_client::Client;
use quorate_lab::bank::{self, BALANCE, Plan, Report};
use quorate_lab::cluster::{BucketSpec, Cluster, ClusterSpec};
use quorate_protocol::replica::record::WriteMode;
use serde::Serialize;

use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, Columns};
use crate::process;

/// Time after the death of the last client within which no key is held any more.
const RELEASED_WITHIN: Duration = Duration::from_secs(10);

/// Test transactions under faults.
///
/// It moves money between accounts while nodes are killed, paused and cut off, and checks that none is lost.
///
/// It starts a cluster of three nodes. Clients transfer at random, and one sums all accounts if they are at most 128.
/// At the end the clients die wherever they are.
///
/// Exit 0: every sum was right, the history is strictly serializable, and ten seconds later no key was held. Exit 9:
/// one of these checks failed.
#[derive(Clone, Debug, Args)]
pub(crate) struct BankCommand {
    /// Accounts.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(2..=1_000_000))]
    accounts: u32,

    /// Clients that transfer.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    clients: u32,

    /// For how long.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = humantime::parse_duration)]
    duration: Duration,

    /// Inject no faults, to measure speed.
    #[arg(long)]
    calm: bool,

    /// One account is part of every transfer.
    #[arg(long)]
    hot: bool,

    /// A transfer reads both accounts and puts them, instead of adding to them.
    #[arg(long)]
    read_first: bool,

    /// Which writes the bucket of the accounts takes: mixed or lin_only.
    #[arg(long, value_name = "MODE", default_value_t = WriteMode::LinOnly)]
    write_mode: WriteMode,

    /// Write all transactions to this file, for `quorate check`.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
}

/// The fields that `--output json` prints.
#[derive(Serialize)]
struct BankFields {
    outcome: &'static str,
    exit: Exit,
    transfers: usize,
    per_second: u64,
    p50_ms: f64,
    p99_ms: f64,
    not_applied: usize,
    unknown: usize,
    sums: usize,
    wrong_sums: usize,
    released_ms: Option<u128>,
    counterexample: Option<String>,
}

/// Runs the command.
pub(crate) async fn run(command: BankCommand, globals: &Globals) -> Result<Exit, CliError> {
    let mut stop = process::signals()?;
    let (report, released) = tokio::select! {
        played = play(&command) => played?,
        _ = stop.next() => return Err(process::interrupted("the bank")),
    };
    if let Some(path) = &command.history {
        write(path, &report.history).map_err(|source| CliError::Unwritable { path: path.clone(), source })?;
    }
    let fields = judged(&command, report, released);
    match globals.output {
        Output::Json => output::print_json(&fields)?,
        Output::Table | Output::Raw => output::print(told(&fields))?,
    }
    Ok(fields.exit)
}

async fn play(command: &BankCommand) -> Result<(Report, Option<Duration>), CliError> {
    let BankCommand { accounts, clients, duration, calm, hot, read_first, write_mode, .. } = *command;
    let buckets = vec![BucketSpec { write_mode: Some(write_mode), ..BucketSpec::new("bank") }];
    let spec = ClusterSpec { enable_faults: !calm, buckets, ..ClusterSpec::new(&process::binary()?, 3) };
    let mut cluster = Cluster::start(spec).await.map_err(CliError::failure)?;
    let client = Client::connect(&cluster.seeds()).await?;
    let plan = Plan { accounts, clients, duration, is_hot: hot, reads_first: read_first };
    let (opened, is_open) = tokio::sync::oneshot::channel();
    let faults = async {
        let has_faults = is_open.await.is_ok() && !calm;
        bank::break_things(&mut cluster, if has_faults { duration } else { Duration::ZERO }, output::note).await
    };
    let (report, faults) = tokio::join!(bank::run(client.bucket("bank"), plan, || _ = opened.send(())), faults);
    let (report, ()) = (report.map_err(CliError::failure)?, faults.map_err(CliError::failure)?);
    let released = bank::released(&client, RELEASED_WITHIN).await;
    cluster.shutdown().await.map_err(CliError::failure)?;
    Ok((report, released))
}

fn write(path: &Path, history: &[Transaction]) -> std::io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for transaction in history {
        serde_json::to_writer(&mut file, transaction)?;
        writeln!(file)?;
    }
    file.flush()
}

fn judged(
    command: &BankCommand,
    Report { history, mut transfers, sums }: Report,
    released: Option<Duration>,
) -> BankFields {
    transfers.sort_unstable();
    let ms = |percent: usize| transfers.get(transfers.len() * percent / 100).map_or(0.0, |it| it.as_secs_f64() * 1e3);
    let ended = |outcome| history.iter().filter(|transaction| transaction.outcome == outcome).count();
    let wrong_sums = sums.iter().filter(|sum| **sum != BALANCE * i64::from(command.accounts)).count();
    let counterexample = check(&history).err().map(|found| format!("{}\n{}", found.words, found.drawing));
    let is_kept = wrong_sums == 0 && counterexample.is_none() && released.is_some();
    BankFields {
        outcome: "ok",
        exit: if is_kept { Exit::Ok } else { Exit::CheckFailed },
        transfers: transfers.len(),
        per_second: u64::try_from(transfers.len() as u128 * 1_000 / command.duration.as_millis().max(1)).unwrap_or(0),
        p50_ms: ms(50),
        p99_ms: ms(99),
        not_applied: ended(Outcome::Fail),
        unknown: ended(Outcome::Unknown),
        sums: sums.len(),
        wrong_sums,
        released_ms: released.map(|released| released.as_millis()),
        counterexample,
    }
}

fn told(fields: &BankFields) -> String {
    let BankFields { transfers, per_second, p50_ms, p99_ms, not_applied, unknown, sums, wrong_sums, .. } = fields;
    let held = fields.released_ms.map_or("SOME, ten seconds after the last client died".to_owned(), |ms| {
        format!("none, {ms} ms after the last client died")
    });
    let mut table = Columns::new(&["", ""]);
    for (name, text) in [
        ("transfers", format!("{transfers}, {per_second} a second; p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms")),
        ("others", format!("{not_applied} not applied, {unknown} of unknown outcome")),
        ("sums", format!("{sums}, {wrong_sums} of them wrong")),
        ("history", format!("{}strictly serializable", if fields.counterexample.is_some() { "NOT " } else { "" })),
        ("keys held", held),
    ] {
        table.row([name.to_owned(), text]);
    }
    format!("{}\n{}", table.to_string().trim_start(), fields.counterexample.as_deref().unwrap_or_default())
        .trim_end()
        .to_owned()
}
