//! Background maintenance: it runs even while the store gets no writes.
//!
//! **Rules.**
//! - *Every [`POLL_EVERY`]*: measure the disk ([`super::reserve`]), and extend the log ([`preallocation`]).
//! - *Upon removed records*: compact their ranges ([`super::garbage`]).
//! - *Upon deleted values on a disk that is nearly full*: compact everything. RocksDB would wait for more writes.
//! - *Upon damage whose error names no file*: search for the file ([`crate::store::engine::tables`]).
//! - *Upon compactions that have stopped although no file is damaged*: restart them, with exponential back-off.
//! - *Upon an index that is incomplete*: [fill it](crate::store::repair::index).
//!
//! Measuring, extending and filling have threads of their own, because the rest may take hours.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::garbage::Reclaimer;
use super::queue::{Change, Durability};
use crate::store::engine::preallocation;
use crate::store::repair::index;
use crate::store::{Shared, Store, StoreError};

const POLL_EVERY: Duration = Duration::from_millis(250);

/// The first and the longest pause before something is tried again.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// The maintenance threads. Each thread ends when its sender is dropped.
#[derive(Default)]
pub(crate) struct Upkeep(Vec<(Sender<()>, JoinHandle<()>)>);

impl Upkeep {
    pub(crate) fn start(&mut self, shared: &Arc<Shared>) -> io::Result<()> {
        let (mut jobs, began) = (Jobs::default(), Instant::now());
        shared.reserve.measure(&shared.database);
        self.repeat("disk-space", shared, move |shared| {
            shared.database.fit_index();
            shared.database.begin_compactions_if_due(began.elapsed(), shared.tally.read().bytes);
            shared.reserve.measure(&shared.database);
        })?;
        let mut last = shared.tally.read();
        self.repeat("log-preallocate", shared, move |shared| {
            let before = std::mem::replace(&mut last, shared.tally.read());
            let is_allowed = !shared.reserve.is_reached();
            if is_allowed && let Some(bytes) = preallocation::wanted_bytes(before, last) {
                shared.database.preallocate(bytes);
            }
        })?;
        self.repeat("store-index", shared, index::keep_complete)?;
        self.repeat("store-upkeep", shared, move |shared| jobs.run(shared))
    }

    fn repeat(
        &mut self,
        name: &str,
        shared: &Arc<Shared>,
        mut work: impl FnMut(&Shared) + Send + 'static,
    ) -> io::Result<()> {
        let (shared, (stop, stopped)) = (Arc::clone(shared), channel());
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            while stopped.recv_timeout(POLL_EVERY) == Err(RecvTimeoutError::Timeout) {
                work(&shared);
            }
        })?;
        self.0.push((stop, thread));
        Ok(())
    }

    /// Waits until the threads have ended. A compaction ends early if the database is quiesced.
    pub(crate) fn stop(&mut self) {
        for (stop, thread) in self.0.drain(..) {
            drop(stop);
            // A panic was reported when it happened.
            drop(thread.join());
        }
    }
}

/// Exponential back-off, which starts over after a quiet time.
#[derive(Default)]
struct Backoff(Option<(Instant, Duration)>);

impl Backoff {
    fn is_over(&self) -> bool {
        self.0.is_none_or(|(since, pause)| since.elapsed() >= pause)
    }

    fn begin(&mut self) {
        let last = self.0.filter(|(since, _)| since.elapsed() < 10 * PAUSE_MAX);
        self.0 = Some((Instant::now(), last.map_or(PAUSE_MIN, |(_, pause)| (2 * pause).min(PAUSE_MAX))));
    }
}

#[derive(Default)]
struct Jobs {
    search: Backoff,
    resume: Backoff,
    compact: Backoff,
    reclaimer: Reclaimer,
}

impl Jobs {
    fn run(&mut self, shared: &Shared) {
        let Shared { database, queue, reserve, .. } = shared;
        if queue.admit().is_err() || database.open().is_err() {
            return;
        }
        if self.search.is_over() && database.take_suspicion() {
            if let Err(error) = database.search_damage() {
                tracing::warn!(%error, "a table file is damaged, and the search for it has failed");
                database.suspect();
            }
            self.search.begin();
        }
        if !database.damages.is_empty() {
            return;
        }
        if !database.compacts() {
            if self.resume.is_over() && reopen(shared).is_ok() {
                tracing::info!("no table file is known to be damaged: compactions are tried again");
                self.resume.begin();
            }
        } else if self.compact.is_over() && reserve.take_garbage() && !compact(shared).unwrap_or(false) {
            reserve.note_garbage(1);
            self.compact.begin();
        } else if self.compact.is_over()
            && !reserve.is_reached()
            && let Err(error) = self.reclaimer.step(shared)
        {
            tracing::debug!(%error, "the space of removed records is not free yet");
            self.compact.begin();
        }
    }
}

/// Compacts the whole database. Returns false if the compaction has failed.
fn compact(shared: &Shared) -> Result<bool, StoreError> {
    // Once a compaction has found the disk full, RocksDB wants space for twice the input, however little of it is live.
    let has_failed = shared.database.open()?.background_errors() > 0;
    if has_failed {
        reopen(shared)?;
    }
    let engine = shared.database.open()?;
    engine.drop_garbage()?;
    Ok(engine.background_errors() == 0)
}

fn reopen(shared: &Shared) -> Result<(), StoreError> {
    shared.queue.push(Change::Reopen, Durability::Synced)?.1.wait()
}

impl Store {
    /// Whether compactions run. After an error they stop until the error's cause is gone.
    pub(crate) fn compacts(&self) -> bool {
        self.shared.database.compacts()
    }
}
