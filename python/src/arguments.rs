//! Arguments from Python. A wrong one raises `TypeError` or `ValueError` before anything is sent.

use std::convert::Infallible;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyInt, PyString};
use quorate_client::{Body, Bytes, Expect, Level, MediaType};

use crate::process::PerProcess;

/// A key or a value. Text goes in as UTF-8 and a whole number as decimal text; `bytes` come out.
#[derive(Clone)]
pub(crate) struct Data(pub(crate) Bytes);

impl FromPyObject<'_, '_> for Data {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if let Ok(text) = object.cast::<PyString>() {
            Ok(Self(Bytes::copy_from_slice(text.to_str()?.as_bytes())))
        } else if let Ok(bytes) = object.cast::<PyBytes>() {
            Ok(Self(Bytes::copy_from_slice(bytes.as_bytes())))
        } else if let Ok(bytes) = object.cast::<PyByteArray>() {
            Ok(Self(bytes.to_vec().into()))
        } else if object.is_exact_instance_of::<PyInt>() {
            object.str()?.extract()
        } else {
            let found = object.get_type().name()?;
            Err(PyTypeError::new_err(format!(
                "expected str, bytes or int, not {found}: for JSON values, use kv.json()"
            )))
        }
    }
}

impl<'py> IntoPyObject<'py> for Data {
    type Target = PyBytes;
    type Output = Bound<'py, PyBytes>;
    type Error = Infallible;

    fn into_pyobject(self, py: Python<'py>) -> Result<Self::Output, Infallible> {
        Ok(PyBytes::new(py, &self.0))
    }
}

/// The bytes that a value is stored as.
#[pyfunction]
pub(crate) fn encoded(value: Data) -> Data {
    value
}

/// Raises `ValueError` if the text names no level.
#[pyfunction]
pub(crate) fn check_level(level: Parsed<Level>) {
    let Parsed(_) = level;
}

/// A value, and whether it is JSON.
#[derive(Clone)]
pub(crate) struct Content(pub(crate) Data, pub(crate) bool);

impl FromPyObject<'_, '_> for Content {
    type Error = PyErr;

    /// A derived implementation would hide the message of `Data` behind its own.
    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        object.extract().map(|(value, is_json)| Self(value, is_json))
    }
}

impl Content {
    pub(crate) fn media_type(&self) -> Option<MediaType> {
        self.1.then(MediaType::json)
    }

    pub(crate) fn body(self) -> Body {
        let media_type = self.media_type();
        Body::Value(self.0.0).typed(media_type)
    }
}

/// Seconds, or a `timedelta`.
#[derive(Clone, Copy)]
pub(crate) struct Time(pub(crate) Duration);

impl FromPyObject<'_, '_> for Time {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let seconds = object.extract::<f64>().or_else(|_| object.call_method0("total_seconds")?.extract()).ok();
        let wrong = || format!("{:?} is no time: pass seconds from 0 up, or a timedelta", *object);
        let seconds = seconds.ok_or_else(|| PyTypeError::new_err(wrong()))?;
        Duration::try_from_secs_f64(seconds).ok().map(Self).ok_or_else(|| PyValueError::new_err(wrong()))
    }
}

/// A `str` that spells a level, a context, an id or the like.
#[derive(Clone, Copy)]
pub(crate) struct Parsed<T>(pub(crate) T);

impl<T: FromStr<Err: Display>> FromPyObject<'_, '_> for Parsed<T> {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let parsed = object.cast::<PyString>()?.to_str()?.parse::<T>();
        parsed.map(Self).map_err(|error| PyValueError::new_err(error.to_string()))
    }
}

/// A token, a value, or `None` for an absent key.
pub(crate) struct Expected(pub(crate) Expect);

impl FromPyObject<'_, '_> for Expected {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Ok(Self(match object.cast::<Token>() {
            Ok(token) => Expect::Token(token.get().0),
            Err(_) => object.extract::<Option<Data>>()?.map_or(Expect::Absent, |value| Expect::Value(value.0)),
        }))
    }
}

/// Optional arguments of a builder.
pub(crate) trait With: Sized {
    fn with<T>(self, argument: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        match argument {
            Some(argument) => set(self, argument),
            None => self,
        }
    }
}

impl<T> With for T {}

/// The version of a key. Tokens of one key compare: the later one is greater. `Token(str(token))` equals `token`.
#[pyclass(frozen, eq, ord, hash, from_py_object, module = "quorate")]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Hash)]
pub(crate) struct Token(pub(crate) quorate_client::Token);

#[pymethods]
impl Token {
    #[new]
    fn new(text: Parsed<quorate_client::Token>) -> Self {
        Self(text.0)
    }

    fn __str__(&self) -> String {
        self.0.to_string()
    }

    fn __repr__(&self) -> String {
        format!("Token('{}')", self.0)
    }

    fn __getnewargs__(&self) -> (String,) {
        (self.__str__(),)
    }
}

/// What a program has seen of each key. `str(session)` is its token, which `Session(token)` continues.
#[pyclass(frozen, module = "quorate")]
pub(crate) struct Session(PerProcess<quorate_client::Session>, Publisher);

/// The method that publishes a session, of the last client that was given it. That client knows its mode.
type Publisher = parking_lot::Mutex<Option<Py<PyAny>>>;

impl Session {
    pub(crate) fn shared(&self) -> PyResult<quorate_client::Session> {
        self.0.get("session").cloned()
    }
}

#[pymethods]
impl Session {
    #[new]
    #[pyo3(signature = (text=None))]
    fn new(text: Option<Parsed<quorate_client::Session>>) -> Self {
        Self(PerProcess::new(text.map(|text| text.0).unwrap_or_default()), Publisher::default())
    }

    fn _bind(&self, publisher: Py<PyAny>) {
        let _dropped_without_the_lock = self.1.lock().replace(publisher);
    }

    #[pyo3(signature = (level="all"))]
    fn publish(this: &Bound<'_, Self>, level: &str) -> PyResult<Py<PyAny>> {
        let publisher = this.get().1.lock().as_ref().map(|it| it.clone_ref(this.py()));
        let unused = || PyValueError::new_err("no client has this session yet: call `kv.using(session=...)` first");
        publisher.ok_or_else(unused)?.call1(this.py(), (level,))
    }

    fn __str__(&self) -> PyResult<String> {
        Ok(self.shared()?.to_string())
    }

    fn __getnewargs__(&self) -> PyResult<(String,)> {
        Ok((self.__str__()?,))
    }
}
