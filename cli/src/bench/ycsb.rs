//! `quorate bench --ycsb`: the highest rate of each core workload, and its latency at half of that rate.
//!
//! A saturated store shows only the length of its queue. So a closed loop finds the rate, and an open loop the latency.
//! A record is one value: an update writes all of it, where YCSB may write one field of ten.
//!
//! Source: Cooper et al., *Benchmarking Cloud Serving Systems with YCSB* (SoCC'10).

use clap::ValueEnum;
use quorate_lab::bench::{Pace, Plan, ReadCheck, Row};
use quorate_lab::workload::{Distribution, Mix};
use quorate_protocol::api::failure::Micros;
use serde::Serialize;

use super::{Bench, CLIENTS_CLOSED, DEFAULT_BUCKET, Setup, clean, judged, note_missed};
use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, Columns};

#[derive(Clone, Copy, Debug, ValueEnum, Serialize)]
pub(super) enum CoreWorkload {
    /// Half reads, half writes.
    A,
    /// 95% reads, 5% writes.
    B,
    /// Reads only.
    C,
    /// Half reads, half read-modify-writes.
    F,
}

impl CoreWorkload {
    fn mix(self) -> Mix {
        let text = match self {
            Self::A => "50r50w",
            Self::B => "95r5w",
            Self::C => "100r",
            Self::F => "50r50m",
        };
        text.parse().expect("the shares make 100")
    }
}

/// One kind of operation of a workload.
#[derive(Serialize)]
struct Line {
    workload: CoreWorkload,
    /// The highest rate of all the workload's operations together.
    highest_ops_per_s: u64,
    #[serde(flatten)]
    at_half: Row,
}

pub(super) async fn run(command: &Bench, globals: &Globals) -> Result<Exit, CliError> {
    command.check_levels()?;
    let workers = command.clients.unwrap_or(CLIENTS_CLOSED);
    let setup = Setup::connect(&globals.seeds(), workers, command, globals).await?;
    let seed = command.seed.unwrap_or_else(rand::random);
    output::note(format_args!("seed {seed}; {workers} clients; values of {} bytes", command.value_bytes));
    let (mut verdict, mut lines) = (ReadCheck::default(), Vec::new());
    for level in &command.level {
        let (mut plan, ledger) = (command.plan(seed, *level), setup.ledger(command.keys));
        setup.load(DEFAULT_BUCKET, &plan, &ledger, None).await?;
        for &workload in &command.ycsb {
            output::note(format_args!("measuring workload {workload:?} at {level}, twice for {}s", command.seconds));
            (plan.workload.mix, plan.workload.distribution) = (workload.mix(), Distribution::Zipfian);
            let full = setup.measure(DEFAULT_BUCKET, &plan, &ledger, None).await?;
            let highest: f64 = full.operations.iter().map(|(_, tally)| full.per_second(tally)).sum();
            let paced = Plan { pace: Pace::Open { rate: highest / 2.0 }, ..plan.clone() };
            let half = setup.measure(DEFAULT_BUCKET, &paced, &ledger, None).await?;
            note_missed(&half);
            let highest_ops_per_s = highest.round() as u64;
            lines.extend(Row::of(&half).into_iter().map(|at_half| Line { workload, highest_ops_per_s, at_half }));
            verdict.add(full.verdict);
            verdict.add(half.verdict);
        }
    }
    if globals.output == Output::Json {
        lines.iter().try_for_each(output::print_json)?;
    } else {
        output::print(table(&lines))?;
        output::print(format_args!("{} reads verified, {} violations", verdict.verified, verdict.violations))?;
    }
    clean::up(&setup.clients[0], command).await;
    judged(&verdict)
}

fn table(lines: &[Line]) -> Columns {
    let mut table =
        Columns::new(&["workload", "#highest total/s", "at half that load", "#ops/s", "#p50", "#p99", "#failed"]);
    for Line { workload, highest_ops_per_s, at_half: row } in lines {
        table.row(vec![
            format!("{workload:?}"),
            highest_ops_per_s.to_string(),
            row.name(),
            format!("{:.0}", row.ops_per_s),
            Micros(row.p50_us).to_string(),
            Micros(row.p99_us).to_string(),
            row.failed.to_string(),
        ]);
    }
    table
}
