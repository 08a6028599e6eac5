//! What belongs to one process: a fork copies memory, but no thread.

use std::future::pending;
use std::{mem, process, thread};

use parking_lot::Mutex;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::{Builder, Handle};

/// A value that only the process that made it may use or drop. In a forked child its locks may be held for ever.
pub(crate) struct PerProcess<T> {
    process: u32,
    value: Option<T>,
}

impl<T> PerProcess<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { process: process::id(), value: Some(value) }
    }

    /// `None` in another process.
    pub(crate) fn own(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.process == process::id())
    }

    /// In another process, an error that calls the value `what`.
    pub(crate) fn get(&self, what: &str) -> PyResult<&T> {
        self.own().ok_or_else(|| {
            PyRuntimeError::new_err(format!(
                "this {what} was made before a fork, and belongs to process {}: make a new one. Nothing was sent",
                self.process
            ))
        })
    }
}

impl<T> Drop for PerProcess<T> {
    fn drop(&mut self) {
        if self.own().is_none() {
            mem::forget(self.value.take());
        }
    }
}

/// The thread on which all operations of this process run. It never takes the GIL.
///
/// No other thread may poll them: after a fork it would draw its parent's random numbers, and so its client id.
/// The caller holds the GIL, so no fork finds the mutex locked.
pub(crate) fn runtime(_: Python<'_>) -> PyResult<Handle> {
    static RUNTIME: Mutex<Option<PerProcess<Handle>>> = Mutex::new(None);
    let mut current = RUNTIME.lock();
    if let Some(handle) = current.as_ref().and_then(PerProcess::own) {
        return Ok(handle.clone());
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new().name("quorate-client".to_owned()).spawn(move || runtime.block_on(pending::<()>()))?;
    *current = Some(PerProcess::new(handle.clone()));
    Ok(handle)
}
