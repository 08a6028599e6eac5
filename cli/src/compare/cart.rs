//! `quorate compare --carts`: what each level keeps of shopping carts.

use std::sync::Arc;

use quorate_lab::compare::cart::{Carts, Kept, run};
use quorate_lab::compare::{CompareError, Plan, Progress, WhichCluster};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use super::{COMPARISON, Compare, Failure, shown, written};
use crate::args::globals::Output;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, Columns, Count};
use crate::process;

const LEGEND: &str =
    "lost: put in, and gone. back: taken out, and there. missed: there, as its removal had not seen it.";

#[derive(Serialize)]
struct CartFields {
    outcome: &'static str,
    exit: Exit,
    seed: u64,
    levels: Vec<Carts>,
}

/// Ends with 9 if a hash has lost an item or brought one back. No level may do that.
pub(super) async fn compare(
    command: &Compare,
    (plan, place): (&Plan, &WhichCluster),
    format: Output,
    stop: &CancellationToken,
) -> Result<Exit, CliError> {
    let faults = Count(plan.schedule.len() as u64, "fault");
    output::note(format_args!("seed {}: {} s a level, {faults}", plan.seed, command.seconds));
    let mut levels = Vec::new();
    for level in command.levels() {
        let progress = Arc::new(Progress::default());
        levels.push(match shown(run(plan, level, place, &progress, stop), plan, level, &progress).await {
            Ok(carts) => carts,
            Err(CompareError::Stopped) => return Err(process::interrupted(COMPARISON)),
            Err(source) => return Err(Failure::Level { level: level.to_string(), source: Box::new(source) }.into()),
        });
    }
    let mut table = Columns::new(&["level", "cart", "done", "refused", "unknown", "lost", "back", "missed"]);
    for Carts { level, hash, value, flaws } in &levels {
        for (form, Kept { done, refused, unknown, lost, back, missed }) in [("hash", hash), ("one value", value)] {
            let counts = [done, refused, unknown, lost, back, missed].map(u64::to_string);
            table.row([level.clone(), form.to_owned()].into_iter().chain(counts));
        }
        flaws.iter().for_each(|flaw| output::note(format_args!("at {level}: {flaw}")));
    }
    let exit = match levels.iter().any(|level| !level.flaws.is_empty()) {
        true => Exit::Failure,
        false if levels.iter().any(|level| level.hash.lost + level.hash.back > 0) => Exit::CheckFailed,
        false => Exit::Ok,
    };
    let (fields, path) = (CartFields { outcome: "ok", exit, seed: plan.seed, levels }, command.out.join("carts.json"));
    std::fs::write(&path, serde_json::to_string_pretty(&fields).expect("it has plain values"))
        .map_err(written(&path))?;
    match format {
        Output::Json => output::print_json(&fields)?,
        Output::Table | Output::Raw => output::print(format_args!("{table}\n\n{LEGEND}"))?,
    }
    Ok(exit)
}
