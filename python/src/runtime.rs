//! The tokio runtime of this process. Nothing on it takes the GIL.
//!
//! A background thread drives it. Waking a thread costs more than the rest of a read, so:
//! - *Upon a blocking call while no other runs*: the caller drives the runtime, and the background thread rests.
//! - *Upon any other call, or `REST` without a call*: the background thread drives it again.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use std::{io, process};

use parking_lot::Mutex;
use pyo3::prelude::*;
use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinHandle, yield_now};
use tokio::time::timeout;

use crate::process::PerProcess;

/// Work in the background, such as the renewal of a lock, is late by at most twice this time.
const REST: Duration = Duration::from_millis(5);

/// How long a program that ends waits for the releases of its locks. A lock that is left then expires.
const FINISH_WITHIN: Duration = Duration::from_secs(5);

/// The runtime and its background thread.
type Started = PerProcess<(Arc<Shared>, Thread)>;

/// Locked only under the GIL, so never during a fork.
static CURRENT: Mutex<Option<Started>> = Mutex::new(None);

struct Shared {
    tokio: tokio::runtime::Runtime,
    calls: AtomicUsize,
    is_driven_by_caller: AtomicBool,
    rest: Notify,
    /// Each release that is under way holds a clone.
    releasing: Arc<()>,
}

impl Shared {
    fn drive(&self) {
        loop {
            self.tokio.block_on(self.rest.notified());
            while self.is_driven_by_caller.swap(false, Relaxed) {
                thread::park_timeout(REST);
            }
        }
    }
}

/// The runtime, for one call.
pub(crate) struct Runtime {
    shared: Arc<Shared>,
    background: Thread,
    pub(crate) is_alone: bool,
}

impl Runtime {
    pub(crate) fn get(_: Python<'_>) -> io::Result<Self> {
        let mut current = CURRENT.lock();
        loop {
            if let Some((shared, background)) = current.as_ref().and_then(PerProcess::own).cloned() {
                return Ok(Self { is_alone: shared.calls.fetch_add(1, Relaxed) == 0, shared, background });
            }
            let tokio = Builder::new_current_thread().enable_all().build()?;
            let shared = Arc::new(Shared {
                tokio,
                calls: 0.into(),
                is_driven_by_caller: false.into(),
                rest: Notify::new(),
                releasing: Arc::default(),
            });
            let driven = Arc::clone(&shared);
            let background = thread::Builder::new().name("quorate-client".to_owned()).spawn(move || driven.drive())?;
            *current = Some(PerProcess::new((shared, background.thread().clone())));
        }
    }

    pub(crate) fn releases(&self) -> Releases {
        Releases(Arc::clone(&self.shared))
    }

    /// Runs `work` on this thread, for at most `time`.
    pub(crate) fn drive<T>(&self, work: impl Future<Output = T>, time: Duration) -> io::Result<Option<T>> {
        thread_local!(static SEEDED_IN: Cell<u32> = const { Cell::new(0) });
        // A forked child would draw the random numbers of its siblings, and so their client id.
        let process = process::id();
        if SEEDED_IN.get() != process {
            rand::rng().reseed().map_err(io::Error::other)?;
            SEEDED_IN.set(process);
        }
        self.shared.is_driven_by_caller.store(true, Relaxed);
        self.shared.rest.notify_waiters();
        Ok(self.shared.tokio.block_on(async {
            let result = timeout(time, work).await.ok();
            // tokio defers wake-ups once a poll has used its budget, and drops them if `block_on` ends with that poll.
            yield_now().await;
            result
        }))
    }

    /// Runs `work` in the background, and `then` once the call no longer counts as running.
    pub(crate) fn spawn<T>(
        self,
        work: impl Future<Output = T> + Send + 'static,
        then: impl FnOnce(T) + Send + 'static,
    ) -> AbortHandle {
        let shared = Arc::clone(&self.shared);
        shared.is_driven_by_caller.store(false, Relaxed);
        self.background.unpark();
        let task = shared.tokio.spawn(async move {
            let result = work.await;
            drop(self);
            then(result);
        });
        task.abort_handle()
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.shared.calls.fetch_sub(1, Relaxed);
    }
}

/// Runs the releases of locks, from any thread. The program waits for them before it ends.
#[derive(Clone)]
pub(crate) struct Releases(Arc<Shared>);

impl Releases {
    pub(crate) fn spawn<T: Send + 'static>(&self, release: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let counted = Arc::clone(&self.0.releasing);
        self.0.tokio.spawn(async move {
            let _counted = counted;
            release.await
        })
    }
}

/// Waits until no release is under way, for at most `FINISH_WITHIN`.
#[pyfunction]
pub(crate) fn finish_releases(py: Python<'_>) -> PyResult<()> {
    let Some((shared, _)) = CURRENT.lock().as_ref().and_then(PerProcess::own).cloned() else { return Ok(()) };
    let began = Instant::now();
    while Arc::strong_count(&shared.releasing) > 1 && began.elapsed() < FINISH_WITHIN {
        py.check_signals()?;
        py.detach(|| thread::sleep(REST));
    }
    Ok(())
}
