//! The results of reads, writes and transactions. An attribute becomes a Python object only when it is used.

use pyo3::exceptions::{PyKeyError, PyValueError};
use pyo3::prelude::*;
use quorate_client::{Fate, KeyText, Kind, Sibling};

use crate::arguments::{Data, Token};
use crate::error::Failure;

/// One result of a batch.
#[derive(IntoPyObject)]
pub(crate) enum Item {
    Read(Read),
    Written(Written),
    Failed(Failure),
}

/// Whether a settled operation was applied.
pub(crate) fn was_applied(fate: Fate) -> Result<bool, Failure> {
    match fate {
        Fate::Applied { .. } => Ok(true),
        Fate::NotApplied(_) => Ok(false),
        Fate::Unknown(why) => Err(Failure::new("OutcomeUnknown", why)),
    }
}

/// What a key holds, by the name of the client's method for it.
fn kind(siblings: &[Sibling]) -> &'static str {
    let of = |sibling: &Sibling| Kind::of(sibling.media_type.as_ref()).or_else(|| Some(sibling.outline()?.kind));
    match siblings.iter().rev().find_map(of) {
        None => "value",
        Some(Kind::Hash) => "hash",
        Some(Kind::Set) => "set",
        Some(Kind::SortedSet) => "sorted_set",
        Some(Kind::List) => "list",
    }
}

/// The values of a key. A collection is refused: its encoding is no value.
pub(crate) fn values(key: &[u8], siblings: &[Sibling]) -> Result<Vec<Data>, Failure> {
    match kind(siblings) {
        "value" => Ok(siblings.iter().map(|sibling| Data(sibling.value.clone())).collect()),
        kind => Err(Failure::new("NotApplied", format_args!("{} is a collection: use .{kind}(key)", KeyText(key)))),
    }
}

/// A token that is `None` would make `cas` expect an absent key.
fn token(token: Option<quorate_client::Token>) -> PyResult<Token> {
    token.map(Token).ok_or_else(|| PyValueError::new_err("only level=\"linearizable\" gives a token"))
}

/// What a read found.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Read(pub(crate) quorate_client::Read);

#[pymethods]
impl Read {
    #[getter]
    fn key(&self) -> Data {
        Data(self.0.key().clone())
    }

    #[getter]
    fn kind(&self) -> &'static str {
        kind(self.0.siblings())
    }

    #[getter]
    fn values(&self, py: Python<'_>) -> PyResult<Vec<Data>> {
        values(self.0.key(), self.0.siblings()).map_err(|failure| failure.raised(py))
    }

    #[getter]
    fn value(&self, py: Python<'_>) -> PyResult<Option<Data>> {
        self.values(py)?;
        Ok(self.0.single().map_err(|conflict| Failure::from(conflict).raised(py))?.map(Data))
    }

    #[getter]
    fn context(&self) -> String {
        self.0.context().to_string()
    }

    #[getter]
    fn token(&self) -> PyResult<Token> {
        token(self.0.token())
    }

    #[getter]
    fn behind(&self) -> Option<f64> {
        Some(std::time::Duration::from_millis(self.0.staleness()?.behind_ms()?).as_secs_f64())
    }

    #[getter]
    fn ttl(&self) -> Option<f64> {
        self.0.ttl().map(|ttl| ttl.as_secs_f64())
    }

    #[getter]
    fn level(&self) -> String {
        self.0.level().to_string()
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let held = match self.kind() {
            "value" => format!("values={:?}", self.values(py)?.into_pyobject(py)?),
            kind => format!("kind='{kind}'"),
        };
        Ok(format!("Read(key={:?}, {held}, level='{}')", self.key().into_pyobject(py)?, self.level()))
    }
}

/// The result of a write.
#[pyclass(frozen, module = "quorate")]
pub(crate) struct Written(pub(crate) quorate_client::Written);

#[pymethods]
impl Written {
    #[getter]
    fn context(&self) -> String {
        self.0.context().to_string()
    }

    #[getter]
    fn token(&self) -> PyResult<Token> {
        token(self.0.token())
    }

    #[getter]
    fn level(&self) -> String {
        self.0.level().to_string()
    }

    fn __repr__(&self) -> String {
        format!("Written(level='{}')", self.level())
    }
}

/// What a committed transaction has done and found.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Committed(pub(crate) quorate_client::Committed);

fn told<T>(key: &Data, answer: Option<T>) -> PyResult<T> {
    answer.ok_or_else(|| PyKeyError::new_err(format!("the transaction has no such answer for {}", KeyText(&key.0))))
}

#[pymethods]
impl Committed {
    #[getter]
    fn repeated(&self) -> bool {
        self.0.is_repeat()
    }

    fn bucket(&self, name: &str) -> Self {
        Self(self.0.clone().bucket(name))
    }

    fn token(&self, key: Data) -> PyResult<Token> {
        told(&key, self.0.token(&key.0).map(Token))
    }

    fn number(&self, key: Data) -> PyResult<i64> {
        told(&key, self.0.number(&key.0))
    }

    fn values(&self, py: Python<'_>, key: Data) -> PyResult<Vec<Data>> {
        values(&key.0, told(&key, self.0.siblings(&key.0))?).map_err(|failure| failure.raised(py))
    }
}
