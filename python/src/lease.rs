//! Leases: the locks that a Python program holds. The runtime's background thread renews and releases them, even while
//! Python is busy.

use std::convert::Infallible;

use parking_lot::Mutex;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};
use quorate_client::Lock;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::task::JoinHandle;

use crate::arguments::Token;
use crate::call::Call;
use crate::error::Failure;
use crate::process::PerProcess;
use crate::runtime::Releases;

/// The work of the Rust client on one lock. Once this is dropped, the end of the program waits for that work: for the
/// release, or for a cancelled attempt that may have taken the lock.
struct Work {
    ended: Option<Receiver<Infallible>>,
    releases: Releases,
}

impl Drop for Work {
    fn drop(&mut self) {
        if let Some(mut ended) = self.ended.take() {
            self.releases.spawn(async move { ended.recv().await });
        }
    }
}

/// A lock that was taken.
#[pyclass(frozen, module = "quorate")]
pub(crate) struct Lease {
    #[pyo3(get)]
    token: Token,
    held: PerProcess<Mutex<Option<(quorate_client::Lease, Work)>>>,
}

impl Lease {
    pub(crate) async fn take(lock: Lock, releases: Releases) -> Result<Self, Failure> {
        let (alive, ended) = channel(1);
        let work = Work { ended: Some(ended), releases };
        let lease = lock.holding(alive).await?;
        Ok(Self { token: Token(lease.token()), held: PerProcess::new(Mutex::new(Some((lease, work)))) })
    }

    /// Begins the release, which no cancellation stops. The task tells whether the lock was held until now.
    /// A forked child leaves the lock to its parent.
    fn release(&self) -> Option<JoinHandle<bool>> {
        let (lease, work) = self.held.own()?.lock().take()?;
        let was_held = !lease.left().is_zero();
        Some(work.releases.spawn(async move {
            // An exception would read as if the work under the lock had failed.
            let _otherwise_it_expires = lease.release().await;
            was_held
        }))
    }
}

#[pymethods]
impl Lease {
    #[getter]
    fn left(&self) -> PyResult<f64> {
        Ok(self.held.get("lock")?.lock().as_ref().map_or(0.0, |(lease, _)| lease.left().as_secs_f64()))
    }
}

/// The base of Python's `Lock`: its leases by their holders, which are threads or tasks.
#[pyclass(frozen, subclass, module = "quorate._native")]
pub(crate) struct Leases {
    #[pyo3(get, name = "_leases")]
    by_holder: Py<PyDict>,
}

impl Leases {
    fn take<'py>(&self, holder: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, Lease>>> {
        Ok(self.by_holder.bind(holder.py()).call_method1("pop", (holder, None::<bool>))?.extract()?)
    }
}

#[pymethods]
impl Leases {
    #[new]
    #[pyo3(signature = (*_arguments))]
    fn new(py: Python<'_>, _arguments: &Bound<'_, PyTuple>) -> Self {
        Self { by_holder: PyDict::new(py).unbind() }
    }

    /// Releases the lease of a holder that was interrupted before its block began, if the holder has a lease.
    fn _abandon(&self, holder: &Bound<'_, PyAny>) -> PyResult<()> {
        self.take(holder)?.and_then(|lease| lease.get().release());
        Ok(())
    }

    /// Releases a lease. The call waits for that, and fails if the lock was lost and the block has raised nothing.
    fn _leave(this: &Bound<'_, Self>, holder: &Bound<'_, PyAny>, raised: &Bound<'_, PyAny>) -> PyResult<Call> {
        // Frameworks may leave a block in another thread or task than they entered it in.
        let last = || this.get().by_holder.bind(this.py()).keys().iter().next_back();
        let lease = match this.get().take(holder)? {
            Some(lease) => Some(lease),
            None => last().map(|holder| this.get().take(&holder)).transpose()?.flatten(),
        };
        let release = lease.ok_or_else(|| PyRuntimeError::new_err("the lock is not held here"))?.get().release();
        let name = this.getattr("_name")?;
        let lost = format!("the lock {name:?} was lost before its block ended; what the block wrote stays");
        let has_raised = !raised.is_none();
        Ok(Call::new(async move {
            let Some(release) = release else { return Ok(()) };
            let was_held = release.await.ok().ok_or_else(Failure::panicked)?;
            if was_held || has_raised { Ok(()) } else { Err(Failure::new("LockLost", lost)) }
        }))
    }

    #[pyo3(signature = (raised, /, *_rest))]
    fn __exit__(this: &Bound<'_, Self>, raised: &Bound<'_, PyAny>, _rest: &Bound<'_, PyTuple>) -> PyResult<()> {
        // No Python code may run before the release has begun, so `threading` is not imported here.
        let thread = this.getattr("_thread")?.call0()?;
        Self::_leave(this, &thread, raised)?.wait(this.py()).map(drop)
    }

    fn __traverse__(&self, visit: pyo3::PyVisit<'_>) -> Result<(), pyo3::PyTraverseError> {
        visit.call(&self.by_holder)
    }
}
