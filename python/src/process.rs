//! Fork safety: a wrapper for values that only the process that made them may use or drop.
//!
//! A fork copies memory but no threads, so in the child such a value's locks may be held for ever.

use std::{mem, process};

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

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
