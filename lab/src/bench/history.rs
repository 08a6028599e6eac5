//! The history of a run: one JSON object per line and operation, for checkers.
//!
//! - `call` and `return` are nanoseconds of one monotonic clock, that of the run. An operation of unknown outcome has
//!   no return.
//! - Each worker collects lines of its own and hands them over in large pieces, so that writing a history disturbs the
//!   measurement little. The lines are therefore in no order; checkers sort them.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_checker::format::{OperationLine, Values};
use quorate_client::ClientBuilder;
use serde::Serialize;

use crate::answer::{Answer, text};
use crate::history::{Action, append, cluster_version, header_line};
use crate::level::Levels;
use crate::workload::{KeyNumber, Stamp, Writer};

/// Buffered lines are handed over for writing when they reach this many bytes.
const PIECE_BYTES: usize = 64 * 1024;

/// The history could not be written. The lines written before the error are still there.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the history {}", path.display())]
pub struct HistoryError {
    /// The path of the history file.
    pub path: PathBuf,
    /// The error of the operating system.
    pub source: io::Error,
}

/// A history being written.
#[derive(Debug)]
pub struct History {
    path: PathBuf,
    /// `call` and `return` count from here.
    begin: Instant,
    cluster_version: Option<u64>,
    file: Mutex<Result<BufWriter<File>, io::Error>>,
}

#[derive(Serialize)]
struct Header<'a> {
    seed: u64,
    levels: &'a [String],
    faults: [&'a str; 0],
    cluster: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_version: Option<u64>,
    /// Always `all`: a benchmark does not know when nodes restart or keys move.
    forgotten_retries: &'static str,
}

impl History {
    /// Begins a history in a new file, or in place of an old one.
    ///
    /// # Errors
    /// [`HistoryError`] if the file cannot be made.
    pub fn create(path: &Path) -> Result<Self, HistoryError> {
        let file = File::create(path).map_err(|source| HistoryError { path: path.to_owned(), source })?;
        Ok(Self {
            path: path.to_owned(),
            begin: Instant::now(),
            cluster_version: None,
            file: Mutex::new(Ok(BufWriter::new(file))),
        })
    }

    /// Asks for the cluster version, on which the promises depend. The header names the version, if this user is
    /// allowed to read it.
    pub async fn with_version_of(self, client: ClientBuilder) -> Self {
        Self { cluster_version: cluster_version(client).await, ..self }
    }

    /// Writes the header line, which describes the run.
    pub fn header(&self, seed: u64, levels: &[Levels], cluster: &str) {
        let levels: Vec<String> = levels.iter().map(Levels::to_string).collect();
        self.write(&header_line(&Header {
            seed,
            levels: &levels,
            faults: [],
            cluster,
            cluster_version: self.cluster_version,
            forgotten_retries: "all",
        }));
    }

    /// Flushes and closes the history file.
    ///
    /// # Errors
    /// [`HistoryError`] if anything could not be written; the first such error counts.
    pub fn finish(self) -> Result<(), HistoryError> {
        let Self { path, file, .. } = self;
        let file = file.into_inner();
        file.and_then(|mut file| file.flush()).map_err(|source| HistoryError { path, source })
    }

    /// Appends bytes to the file. The first error is kept for [`History::finish`], because a worker cannot do anything
    /// about it.
    fn write(&self, piece: &[u8]) {
        let mut file = self.file.lock();
        if let Ok(writer) = file.as_mut()
            && let Err(error) = writer.write_all(piece)
        {
            *file = Err(error);
        }
    }
}

/// One worker's part of a history.
#[derive(Debug)]
pub(super) struct Recorder<'a> {
    history: &'a History,
    process: u16,
    level: String,
    piece: Vec<u8>,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(history: &'a History, writer: Writer, level: Levels) -> Self {
        let piece = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 8);
        Self { history, process: writer.0, level: level.to_string(), piece }
    }

    /// Adds an operation, which lasted for `times`.
    pub(super) fn record(&mut self, key: KeyNumber, action: Action, times: Range<Instant>, answer: &Answer) {
        let (key, begin) = (key.to_key(), self.history.begin);
        let key = str::from_utf8(&key).expect("our keys are text");
        let line = action.line(self.process.into(), key, times.start - begin..times.end - begin, answer, name);
        let line = OperationLine {
            level: Some(Cow::from(&self.level)),
            // Siblings are left out, because a register cannot have siblings.
            observed: line.observed.filter(|observed| !matches!(observed, Values::Many(_))),
            attempts: (answer.retries > 0).then_some(answer.retries),
            ..line
        };
        append(&mut self.piece, &line);
        if self.piece.len() >= PIECE_BYTES {
            self.history.write(&self.piece);
            self.piece.clear();
        }
    }
}

impl Drop for Recorder<'_> {
    fn drop(&mut self) {
        self.history.write(&self.piece);
    }
}

/// Returns the name of a value in the history: its stamp, or its bytes if it has no stamp.
pub(super) fn name(value: &Bytes) -> String {
    Stamp::read(value).map_or_else(|_| text(value), |stamp| stamp.to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::answer::Ending;
    use crate::history::tests::acknowledged;

    fn stamp(sequence: u64) -> Stamp {
        Stamp { run: 1, writer: Writer(2), sequence, key: KeyNumber(7) }
    }

    /// This test fixes the history format, because checkers, ours and others, read that format.
    #[test]
    fn the_format_is_the_one_that_checkers_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("history.jsonl");
        let history = History::create(&path).expect("made");
        let at = |nanos| history.begin + Duration::from_nanos(nanos);
        let level = "quorum+session".parse().expect("a level");
        history.header(5, &[level], "demo");
        let mut recorder = Recorder::new(&history, Writer(2), level);
        let answer =
            |ending, values: &[u64]| Answer::new(ending, values.iter().map(|n| stamp(*n).to_value(64)).collect());
        let with_token = |answer| Answer { token: "1.5.2.3.4".parse().ok(), ..answer };
        let omitted = Answer { values_omitted: true, ..answer(Ending::Conflict, &[]) };
        let write = |n| Action::Write { value: stamp(n).to_string(), shown: None };
        let cas = |expect: &[u64], by_token| {
            let expect = expect.iter().map(|n| stamp(*n).to_string()).collect();
            Action::Cas { value: stamp(3).to_string(), expect, by_token }
        };
        for (times, action, answer) in [
            (100..200, write(1), acknowledged()),
            (300..400, write(2), answer(Ending::Unknown, &[])),
            (500..600, Action::Read, answer(Ending::Ok, &[1, 2])),
            (700..800, Action::Read, answer(Ending::Ok, &[2])),
            (900..950, Action::Read, answer(Ending::NotApplied, &[])),
            (960..970, cas(&[2], false), with_token(answer(Ending::Ok, &[]))),
            (980..990, cas(&[], false), with_token(answer(Ending::Conflict, &[3]))),
            (980..990, cas(&[2], false), answer(Ending::Conflict, &[])),
            (980..990, cas(&[], false), omitted.clone()),
            (980..990, cas(&[], false), answer(Ending::NotApplied, &[])),
            (980..990, cas(&[2], true), with_token(answer(Ending::Conflict, &[2]))),
            (980..990, cas(&[2], true), answer(Ending::Conflict, &[3])),
            (980..990, cas(&[2], true), omitted),
        ] {
            recorder.record(KeyNumber(7), action, at(times.start)..at(times.end), &answer);
        }
        drop(recorder);
        history.finish().expect("written");
        insta::assert_snapshot!("history", std::fs::read_to_string(&path).expect("read"));
    }
}
