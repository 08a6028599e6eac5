//! `quorate check` of a history of transactions: is it strictly serializable?

use quorate_checker::transactions::{Transaction, check};
use serde_json::json;

use super::HistoryResult;
use crate::args::globals::Output;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, Count};

/// Judges a history, and prints the verdict.
pub(super) fn judge(history: &[Transaction], how: Output) -> Result<Exit, CliError> {
    let (committed, found) = (history.iter().filter(|it| it.is_committed()).count() as u64, check(history).err());
    let verdict = match found {
        Some(_) => HistoryResult::Violation,
        None if committed == 0 => HistoryResult::Empty,
        None => HistoryResult::Kept,
    };
    let counted = format!("{}, {committed} committed", Count(history.len() as u64, "transaction"));
    match (how, &found) {
        (Output::Json, _) => {
            let found = found.map(|it| json!({"kind": it.kind, "transactions": it.transactions, "words": it.words}));
            let (exit, all) = (verdict.exit(), history.len());
            output::print_json(&json!({"outcome": "ok", "exit": exit, "verdict": verdict, "transactions": all,
                "committed": committed, "counterexample": found}))?;
        }
        (_, Some(found)) => {
            output::print(format_args!(
                "{counted}: NOT strictly serializable\n\n{}\n\n{}",
                found.words, found.drawing
            ))?;
        }
        (_, None) if committed == 0 => output::print(format_args!("{counted}: there is nothing to judge"))?,
        (_, None) => output::print(format_args!("{counted}: strictly serializable"))?,
    }
    Ok(verdict.exit())
}
