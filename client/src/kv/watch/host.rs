//! Hosted watches: a server, such as a gateway, runs a watch for one of its clients.
//!
//! The server stops polling the watch whenever that client stops reading. A request of the watch that has begun must
//! not stop with it, because the request holds node memory that other requests need.
//!
//! **Promise.** Such a request runs to its end, in a task of its own. Its result counts as used memory, at its real
//! size, until the watch consumes the result.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::kv::get::Read;

/// A server that runs a [`Watch`](super::Watch) for one of its clients.
pub trait WatchHost: Debug + Send + Sync {
    /// Runs a request in a task of its own.
    fn spawn(&self, request: BoxFuture<'static, ()>);

    /// Counts `bytes` as used until the returned guard is dropped.
    fn hold(&self, bytes: usize) -> Box<dyn Send>;
}

/// The host of a watch, if it has one.
#[derive(Clone, Debug, Default)]
pub(super) struct Host(Option<Arc<dyn WatchHost>>);

impl Host {
    pub(super) fn new(host: impl WatchHost + 'static) -> Self {
        Self(Some(Arc::new(host)))
    }

    pub(super) fn hold<'a>(&self, reads: impl Iterator<Item = &'a Read>) -> Option<Box<dyn Send>> {
        let bytes = |read: &Read| size_of::<Read>() + read.key().len() + read.values().map(Bytes::len).sum::<usize>();
        self.0.as_ref().map(|host| host.hold(reads.map(bytes).sum()))
    }

    /// The request begins when this is first polled, and ends when this is dropped.
    pub(super) async fn run<T: Send + 'static>(self, mut request: BoxFuture<'static, T>) -> T {
        let Some(host) = self.0 else { return request.await };
        if let Some(answer) = (&mut request).now_or_never() {
            return answer;
        }
        let (request, answer) = request.remote_handle();
        host.spawn(request.boxed());
        answer.await
    }
}
