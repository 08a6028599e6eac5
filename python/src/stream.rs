//! Scans, watches and logs, item by item.
//!
//! Waiting for an item and taking it are two steps, so a cancelled wait loses none.
//!
//! Python may stop asking for items at any moment. A request that is under way must still end, because it may hold
//! its key in a session. So a task of its own drives each source that reads through a session.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::select;
use futures::stream::{AbortHandle, BoxStream, Fuse, abortable, empty, poll_fn};
use parking_lot::Mutex;
use pyo3::prelude::*;
use quorate_client::TraceParent;
use tokio::sync::mpsc::channel;

use crate::call::{Answer, Call, Value, answer};
use crate::error::Failure;
use crate::process::PerProcess;

#[pyclass(frozen, generic, module = "quorate._native")]
pub(crate) struct Stream(PerProcess<Arc<Items>>);

struct Items {
    source: tokio::sync::Mutex<Fuse<BoxStream<'static, Vec<Answer>>>>,
    end: AbortHandle,
    ready: Mutex<VecDeque<Answer>>,
}

impl Stream {
    /// A stream whose source runs in a task, at most `ahead` items before Python. The task ends with the stream.
    pub(crate) fn driven<T: Value, E: Into<Failure> + Send + 'static>(
        source: impl futures::Stream<Item = Result<T, E>> + Send + 'static,
        ahead: usize,
    ) -> Self {
        let (sender, mut receiver) = channel(ahead);
        tokio::spawn(TraceParent::within(TraceParent::current(), async move {
            let forward = async {
                let mut source = source.boxed();
                while let Ok(room) = sender.reserve().await
                    && let Some(item) = source.next().await
                {
                    room.send(item);
                }
            };
            select(pin!(forward), pin!(sender.closed())).await;
        }));
        Self::new(poll_fn(move |cx| receiver.poll_recv(cx)), ahead)
    }

    /// Takes at most `at_once` items of the source in one wait.
    pub(crate) fn new<T: Value, E: Into<Failure> + 'static>(
        source: impl futures::Stream<Item = Result<T, E>> + Send + 'static,
        at_once: usize,
    ) -> Self {
        let (parent, mut source) = (TraceParent::current(), source.boxed());
        let (source, end) = abortable(poll_fn(move |cx| pin!(TraceParent::within(parent, source.next())).poll(cx)));
        let source = source.map(|item| answer(item.map_err(Into::into))).ready_chunks(at_once).boxed().fuse().into();
        Self(PerProcess::new(Arc::new(Items { source, end, ready: Mutex::default() })))
    }
}

#[pymethods]
impl Stream {
    /// Waits until an item is ready. False at the end.
    fn fill(&self) -> PyResult<Call> {
        let items = Arc::clone(self.0.get("iterator")?);
        Ok(Call::new(async move {
            let mut source = items.source.lock().await;
            if !items.ready.lock().is_empty() {
                return Ok(true);
            }
            Ok(source.next().await.map(|next| items.ready.lock().extend(next)).is_some())
        }))
    }

    /// Ends the stream, also for a thread that waits for it.
    fn close(&self) {
        if let Some(items) = self.0.own() {
            items.end.abort();
            // The traceback of a cancelled wait may keep this stream alive.
            if let Ok(mut source) = items.source.try_lock() {
                *source = empty().boxed().fuse();
            }
        }
    }

    /// The next item, if one is ready.
    fn take(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        let next = self.0.get("iterator")?.ready.lock().pop_front();
        next.map(|answer| answer(py)).transpose()
    }
}
