//! Reading a history of either kind, within limits: all of it is held in memory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::sys::resource::{Resource, getrlimit};
use quorate_checker::format::{self, ReadError};
use quorate_checker::history::History;
use quorate_checker::transactions::Transaction;
use quorate_config::shortened;

use crate::bulk::jsonl::Mistake;
use crate::error::CliError;

/// The longest line. As a tree of JSON it can take eighty times as much.
const LINE_BYTES_MAX: usize = 4 << 20;

/// The bytes of memory that one byte of a history may need, including the spare capacity of growing lists.
const MEMORY_PER_BYTE: u64 = 8;

/// The minimum bytes that a read or write of a transaction counts as, because even a short one takes that much memory.
const ACCESS_BYTES_MIN: u64 = 32;

/// The history that a file holds.
pub(super) enum Input {
    Operations(Box<History>),
    Transactions(Vec<Transaction>),
}

/// The file is no history.
#[derive(Debug, thiserror::Error)]
#[error("{}: {}", path.display(), shortened(problem))]
struct Malformed {
    path: PathBuf,
    problem: Problem,
}

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(
        "it is larger than the limit of {0}; a history is checked in memory. Record a shorter one, or raise --size-max"
    )]
    Large(bytesize::ByteSize),
    #[error("it has more than the limit of {0} reads and writes; raise --size-max")]
    Accesses(u64),
    #[error(transparent)]
    Operation(ReadError),
    #[error("line {line} is no transaction: {error}")]
    Transaction { line: u64, error: serde_json::Error },
    #[error("line {line}: {mistake}")]
    Json { line: u64, mistake: Mistake },
}

/// Reads a history from a file or a pipe. The first line shows the kind of history.
pub(super) fn read(path: &Path, bytes_max: Option<u64>) -> Result<Input, CliError> {
    let bytes_max = bytes_max.unwrap_or_else(|| (memory_bytes() / MEMORY_PER_BYTE).next_multiple_of(1 << 20));
    let path = path.to_owned();
    parse(&path, bytes_max).map_err(|problem| match problem {
        Problem::Read(source) => CliError::Unreadable { path, source },
        problem => CliError::usage(Malformed { path, problem }),
    })
}

fn parse(path: &Path, bytes_max: u64) -> Result<Input, Problem> {
    let (mut operations, mut transactions, mut is_first) = (format::Reader::default(), Vec::new(), true);
    let (mut bytes, mut accesses, accesses_max) = (0, 0, bytes_max / ACCESS_BYTES_MIN);
    for (line, text) in (1..).zip(crate::input::lines(File::open(path)?, LINE_BYTES_MAX)?) {
        let text = text?;
        bytes += text.len() as u64 + 1;
        if bytes > bytes_max {
            return Err(Problem::Large(bytesize::ByteSize(bytes_max)));
        }
        if text.trim_ascii().is_empty() {
            continue;
        }
        let taken = if !transactions.is_empty() || (is_first && transaction(&text).is_ok()) {
            transaction(&text).map(|it| transactions.push(it)).map_err(|error| Problem::Transaction { line, error })
        } else {
            operations.take(text.as_bytes()).map_err(|problem| Problem::Operation(ReadError::Line { line, problem }))
        };
        taken.map_err(|problem| Mistake::of(&text).map_or(problem, |mistake| Problem::Json { line, mistake }))?;
        is_first = false;
        accesses += transactions.last().map_or(0, |last| (last.reads.len() + last.writes.len()) as u64);
        if accesses > accesses_max {
            return Err(Problem::Accesses(accesses_max));
        }
    }
    Ok(if transactions.is_empty() {
        Input::Operations(Box::new(operations.finish()))
    } else {
        Input::Transactions(transactions)
    })
}

fn transaction(text: &str) -> serde_json::Result<Transaction> {
    // The lists of a copy have no spare room.
    serde_json::from_str(text).map(|transaction| Transaction::clone(&transaction))
}

/// The least of the machine's memory, the container's, and the limit on the address space.
fn memory_bytes() -> u64 {
    let first_number = |path| fs::read_to_string(path).ok()?.split_whitespace().find_map(|it| it.parse::<u64>().ok());
    let machine = first_number("/proc/meminfo").map_or(8 << 30, |kib| kib << 10);
    let limits = [first_number("/sys/fs/cgroup/memory.max"), getrlimit(Resource::RLIMIT_AS).ok().map(|(soft, _)| soft)];
    limits.into_iter().flatten().fold(machine, u64::min)
}
