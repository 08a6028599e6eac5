//! `quorate check` of a history of transactions: is it strictly serializable?

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use quorate_checker::transactions::{Transaction, check};
use serde_json::json;

use super::HistoryResult;
use crate::error::CliError;
use crate::exit::Exit;
use crate::globals::Output;
use crate::output::{self, Count};

/// A line is no transaction.
#[derive(Debug, thiserror::Error)]
#[error("{path}: line {line} is no transaction: {source}")]
struct Malformed {
    path: String,
    line: usize,
    source: serde_json::Error,
}

/// The transactions of a file. None if its first line is none, or it is a pipe, which cannot be read twice.
pub(super) fn read(path: &Path) -> Result<Option<Vec<Transaction>>, CliError> {
    let Some(file) = path.is_file().then(|| File::open(path).ok()).flatten() else { return Ok(None) };
    let mut history = Vec::new();
    for (line, text) in (1..).zip(BufReader::new(file).split(b'\n')) {
        let text = text.map_err(|source| CliError::Unreadable { path: path.to_owned(), source })?;
        match serde_json::from_slice(&text) {
            Ok(transaction) => history.push(transaction),
            Err(_) if line == 1 => return Ok(None),
            Err(source) => return Err(CliError::usage(Malformed { path: path.display().to_string(), line, source })),
        }
    }
    Ok((!history.is_empty()).then_some(history))
}

/// Judges them, and prints the verdict.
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
