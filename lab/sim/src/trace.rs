//! The trace of a run: its events, line by line, and their digest.
//!
//! **Promise.** The digest covers the time of every line of a run, whether the line is kept or not. The times come from
//! the random streams of nodes and clients, so two runs that do different things soon have different times. A line that
//! is not kept is never formatted: formatting would take a fifth of a run's time.

use std::fmt;

use quorate_protocol::Tick;
use xxhash_rust::xxh3::Xxh3;

/// The most lines that a trace keeps. A run has some ten thousand lines.
const LINES_MAX: usize = 1_000_000;

/// One line of a trace that is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) at: Tick,
    pub(crate) what: String,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", Stamp(self.at), self.what)
    }
}

/// Shows a tick as seconds and microseconds.
struct Stamp(Tick);

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>3}.{:06}", self.0.0 / 1_000_000, self.0.0 % 1_000_000)
    }
}

/// The lines of a run.
#[derive(Clone)]
pub(crate) struct Trace {
    digest: Box<Xxh3>,
    kept: Option<Vec<Line>>,
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").field("digest", &self.digest()).finish_non_exhaustive()
    }
}

impl Trace {
    pub(crate) fn new(keep: bool) -> Self {
        Self { digest: Box::new(Xxh3::new()), kept: keep.then(Vec::new) }
    }

    /// Adds a line that is worth reading.
    pub(crate) fn say(&mut self, now: Tick, what: impl fmt::Display) {
        self.count(now);
        if let Some(kept) = self.kept.as_mut().filter(|kept| kept.len() < LINES_MAX) {
            kept.push(Line { at: now, what: what.to_string() });
        }
    }

    /// Adds the moment of something that is not worth a line.
    pub(crate) fn count(&mut self, now: Tick) {
        self.digest.update(&now.0.to_le_bytes());
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest.digest()
    }

    /// The lines kept since the last call.
    pub(crate) fn take(&mut self) -> Vec<Line> {
        self.kept.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
