//! Scans, watches and logs, item by item.
//!
//! Waiting for an item and taking it are two steps, so a cancelled wait loses none.
//!
//! Python may stop asking for items at any moment. A request that is under way must still end, because it may hold
//! its key in a session. So a task of its own drives each source, or for a watch each request.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::{BoxFuture, select};
use futures::stream::{AbortHandle, BoxStream, Fuse, abortable, empty, poll_fn};
use parking_lot::Mutex;
use pyo3::prelude::*;
use quorate_client::{TraceParent, WatchHost};
use tokio::sync::Notify;
use tokio::sync::mpsc::channel;

use crate::call::{Answer, Call, Value, answer};
use crate::error::Failure;
use crate::process::PerProcess;

/// Runs each request of a watch in a task of its own.
#[derive(Debug)]
pub(crate) struct Tasks;

impl WatchHost for Tasks {
    fn spawn(&self, request: BoxFuture<'static, ()>) {
        tokio::spawn(TraceParent::within(TraceParent::current(), request));
    }

    fn hold(&self, _bytes: usize) -> Box<dyn Send> {
        Box::new(())
    }
}

#[pyclass(frozen, generic, module = "quorate._native")]
pub(crate) struct Stream(PerProcess<Arc<Items>>);

struct Items {
    source: tokio::sync::Mutex<Fuse<BoxStream<'static, Vec<Answer>>>>,
    end: AbortHandle,
    ready: Mutex<VecDeque<Answer>>,
}

impl Stream {
    /// A stream whose source runs in a task, at most `ahead` items before Python. With 0, the task begins an item only
    /// once Python waits for it. The task ends with the stream.
    pub(crate) fn driven<T: Value, E: Into<Failure> + Send + 'static>(
        source: impl futures::Stream<Item = Result<T, E>> + Send + 'static,
        ahead: usize,
    ) -> Self {
        let (sender, mut receiver) = channel(ahead.max(1));
        let demand = Arc::new(Notify::new());
        let demanded = Arc::clone(&demand);
        tokio::spawn(TraceParent::within(TraceParent::current(), async move {
            let forward = async {
                let mut source = source.boxed();
                while let Ok(room) = sender.reserve().await {
                    if ahead == 0 {
                        demanded.notified().await;
                    }
                    let Some(item) = source.next().await else { break };
                    room.send(item);
                }
            };
            select(pin!(forward), pin!(sender.closed())).await;
        }));
        let items = poll_fn(move |cx| {
            let item = receiver.poll_recv(cx);
            if item.is_pending() {
                demand.notify_one();
            }
            item
        });
        Self::new(items, ahead.max(1))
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
