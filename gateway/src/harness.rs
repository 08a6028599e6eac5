//! Test hooks of the Redis gateway: a simulation replaces the threads on which transactions run, and may plant one bug.

use std::pin::Pin;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::Handle;

/// The parts of the Redis gateway that a simulation replaces. The default has tokio's threads and no planted bug.
pub struct Harness {
    /// Where transactions run.
    pub threads: Box<dyn Threads>,
    /// The rule that the gateway breaks. The command line cannot set it.
    pub bug: Option<Bug>,
}

/// Threads that may block. Virtual time must stand still while one computes, and go on while it waits.
pub trait Threads: Send + Sync {
    /// Runs `work` on a thread that may block.
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()>;

    /// Blocks the calling thread until the future ends, or the runtime.
    fn wait(&self, future: Pin<&mut dyn Future<Output = ()>>);
}

/// Planted bugs. Each switches off one condition, to show that `tests/drivers/redis` notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A commit does not check the keys that were only read.
    ReadNotChecked,
    /// A transaction that only reads trusts the local replica.
    LocalReadTrusted,
    /// A commit does not list its key ranges again.
    ListingNotChecked,
    /// A transaction runs again after an unknown outcome.
    UnknownRunsAgain,
    /// `WATCH` overlooks the writes of earlier transactions in its group.
    WatchIgnoresGroup,
    /// A blocking pop times out while its commit is under way.
    TimeoutAbandonsPop,
    /// A closed connection acknowledges its entry.
    CloseAcknowledges,
}

struct Tokio;

impl Threads for Tokio {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        tokio::task::spawn_blocking(work).map(drop).boxed()
    }

    fn wait(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        Handle::current().block_on(future);
    }
}

impl Default for Harness {
    fn default() -> Self {
        Self { threads: Box::new(Tokio), bug: None }
    }
}
