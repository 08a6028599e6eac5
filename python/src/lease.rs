//! A lock that is held. The background thread renews it, whatever Python does.

use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::arguments::Token;
use crate::call::Call;
use crate::process::PerProcess;

/// A lock that was taken.
#[pyclass(frozen, module = "quorate")]
pub(crate) struct Lease {
    #[pyo3(get)]
    token: Token,
    held: PerProcess<Mutex<Option<quorate_client::Lease>>>,
}

impl Lease {
    pub(crate) fn new(lease: quorate_client::Lease) -> Self {
        Self { token: Token(lease.token()), held: PerProcess::new(Mutex::new(Some(lease))) }
    }
}

#[pymethods]
impl Lease {
    #[getter]
    fn left(&self) -> PyResult<f64> {
        Ok(self.held.get("lock")?.lock().as_ref().map_or(0.0, |lease| lease.left().as_secs_f64()))
    }

    /// The call tells whether the lock was held until now. A forked child leaves the lock to its parent.
    fn _release(&self) -> Call {
        let lease = self.held.own().and_then(|held| held.lock().take());
        Call::new(async move {
            let Some(lease) = lease else { return Ok(true) };
            let was_held = !lease.left().is_zero();
            // An exception would read as if the work under the lock had failed.
            let _otherwise_it_expires = lease.release().await;
            Ok(was_held)
        })
    }
}
