//! The pages of a change feed.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use quorate_client::FeedEvent as Event;

use crate::results::Read;

/// Some events of a change feed, and the cursor behind them.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct FeedPage(pub(crate) quorate_client::FeedPage);

#[pymethods]
impl FeedPage {
    #[getter]
    fn events(&self) -> Vec<FeedEvent> {
        self.0.events.iter().cloned().map(FeedEvent).collect()
    }

    #[getter]
    fn cursor(&self) -> String {
        self.0.cursor.to_string()
    }

    #[getter]
    fn up_to_date(&self) -> bool {
        self.0.is_up_to_date
    }

    #[getter]
    fn behind(&self) -> Option<f64> {
        self.0.behind.map(|it| it.as_secs_f64())
    }

    fn __repr__(&self) -> String {
        format!("FeedPage({} events{})", self.0.events.len(), if self.up_to_date() { ", up to date" } else { "" })
    }
}

/// One event of a change feed.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct FeedEvent(Event);

#[pymethods]
impl FeedEvent {
    #[getter]
    fn kind(&self) -> &'static str {
        match self.0 {
            Event::Key(..) => "key",
            Event::Reset(_) => "reset",
            Event::Listed(_) => "listed",
            Event::TooLarge(..) => "too_large",
        }
    }

    #[getter]
    fn partition(&self) -> u16 {
        let (Event::Key(partition, _)
        | Event::TooLarge(partition, _)
        | Event::Reset(partition)
        | Event::Listed(partition)) = self.0;
        partition.0
    }

    #[getter]
    fn key(&self) -> Option<&[u8]> {
        match &self.0 {
            Event::Key(_, read) => Some(read.key()),
            Event::TooLarge(_, key) => Some(key),
            Event::Reset(_) | Event::Listed(_) => None,
        }
    }

    #[getter]
    fn read(&self) -> PyResult<Read> {
        let Event::Key(_, read) = &self.0 else {
            return Err(PyValueError::new_err("only the kind \"key\" has a read"));
        };
        Ok(Read(read.clone()))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let read = self.read().ok().map(|read| read.into_pyobject(py)).transpose()?;
        let read = read.map(|read| format!(", read={read:?}")).unwrap_or_default();
        Ok(format!("FeedEvent(kind='{}', partition={}{read})", self.kind(), self.partition()))
    }
}
