//! Calls: operations that a thread or an event loop of Python waits for.
//!
//! `pyo3-async-runtimes` is not used: its runtime does not survive a fork, and it takes the GIL for each result.

use std::io::{Read, Write};
use std::mem;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::task::AbortHandle;

use crate::error::Failure;
use crate::process::PerProcess;
use crate::runtime::Runtime;

/// How often a waiting thread looks for Ctrl-C.
const SIGNALS_EVERY: Duration = Duration::from_millis(50);

/// A result that becomes a Python object once a thread with the GIL takes it.
pub(crate) type Answer = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// What an operation may return.
pub(crate) trait Value: for<'py> IntoPyObject<'py> + Send + 'static {}

impl<T: for<'py> IntoPyObject<'py> + Send + 'static> Value for T {}

pub(crate) fn answer(result: Result<impl Value, Failure>) -> Answer {
    Box::new(move |py| result.map_err(|failure| failure.raised(py))?.into_py_any(py))
}

/// One operation. Nothing is sent before `wait` or `start`.
#[pyclass(frozen, generic, module = "quorate._native")]
pub(crate) struct Call(PerProcess<Arc<Mutex<State>>>);

type Work = BoxFuture<'static, Answer>;

enum State {
    New(Work),
    Running(Option<AbortHandle>),
    Answered(Answer),
    Over,
}

impl Call {
    pub(crate) fn new<T: Value>(work: impl Future<Output = Result<T, Failure>> + Send + 'static) -> Self {
        let work = AssertUnwindSafe(work).catch_unwind();
        let work = work.map(|ended| answer(ended.unwrap_or_else(|_| Err(Failure::panicked()))));
        Self(PerProcess::new(Arc::new(Mutex::new(State::New(work.boxed())))))
    }

    fn begin(&self) -> PyResult<Work> {
        match mem::replace(&mut *self.0.get("call")?.lock(), State::Running(None)) {
            State::New(work) => Ok(work),
            _ => Err(PyRuntimeError::new_err("a call runs only once")),
        }
    }

    fn spawn(&self, runtime: Runtime, work: Work, wake: impl FnOnce() + Send + 'static) -> PyResult<()> {
        let state = self.0.get("call")?;
        let shared = Arc::clone(state);
        let task = runtime.spawn(work, move |answer| {
            if let state @ State::Running(_) = &mut *shared.lock() {
                *state = State::Answered(answer);
            }
            wake();
        });
        if let State::Running(handle) = &mut *state.lock() {
            *handle = Some(task);
        }
        Ok(())
    }
}

#[pymethods]
impl Call {
    /// Runs it, and blocks this thread without the GIL. An exception from a signal handler cancels it.
    pub(crate) fn wait(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let (runtime, mut work) = (Runtime::get(py)?, self.begin()?);
        if runtime.is_alone
            && let Some(answer) = py.detach(|| runtime.drive(&mut work, SIGNALS_EVERY))?
        {
            return answer(py);
        }
        let waiter = thread::current();
        self.spawn(runtime, work, move || waiter.unpark())?;
        while matches!(*self.0.get("call")?.lock(), State::Running(_)) {
            py.check_signals().inspect_err(|_| self.cancel())?;
            py.detach(|| thread::park_timeout(SIGNALS_EVERY));
        }
        self.result(py)
    }

    /// Runs it. When it ends, `completions` gets `number`.
    fn start(&self, py: Python<'_>, completions: &Completions, number: u64) -> PyResult<()> {
        let queue = Arc::clone(completions.0.get("event loop")?);
        self.spawn(Runtime::get(py)?, self.begin()?, move || queue.push(number))
    }

    /// Takes the result of a call that has ended.
    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let state = mem::replace(&mut *self.0.get("call")?.lock(), State::Over);
        let State::Answered(answer) = state else { return Err(PyRuntimeError::new_err("the call has no result")) };
        answer(py)
    }

    /// Sends nothing more, and drops the result. So a lock that was just taken is released.
    fn cancel(&self) {
        if let Some(State::Running(Some(task))) =
            self.0.own().map(|state| mem::replace(&mut *state.lock(), State::Over))
        {
            task.abort();
        }
    }
}

/// The calls of one event loop that have ended. Its socket is readable while there are some.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Completions(PerProcess<Arc<Queue>>);

struct Queue {
    numbers: Mutex<Vec<u64>>,
    reader: UnixStream,
    writer: UnixStream,
}

impl Queue {
    fn push(&self, number: u64) {
        let mut numbers = self.numbers.lock();
        numbers.push(number);
        if numbers.len() == 1 {
            drop(numbers);
            let _a_full_socket_is_readable = (&self.writer).write(&[0]);
        }
    }
}

#[pymethods]
impl Completions {
    #[new]
    fn new() -> PyResult<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Self(PerProcess::new(Arc::new(Queue { numbers: Mutex::default(), reader, writer }))))
    }

    fn fileno(&self) -> PyResult<RawFd> {
        Ok(self.0.get("event loop")?.reader.as_raw_fd())
    }

    fn take(&self) -> PyResult<Vec<u64>> {
        let queue = self.0.get("event loop")?;
        let _may_be_empty = (&queue.reader).read(&mut [0; 16]);
        Ok(mem::take(&mut *queue.numbers.lock()))
    }
}
