//! For programs without async: `.wait()` where others write `.await`.
//!
//! ```no_run
//! # fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::{Client, Level, blocking::Wait};
//!
//! let kv = Client::connect("127.0.0.1:7400,127.0.0.1:7401").wait()?;
//! kv.put("cart:7", "milk").at_level(Level::Quorum).wait()?;
//! let cart = kv.get("cart:7").wait()?.single()?;
//!
//! let mut keys = kv.bucket("default").keys().stream();
//! while let Some(key) = keys.next().wait() {
//!     println!("{:?}", key?);
//! }
//! kv.close().wait();
//! # Ok(())
//! # }
//! ```
//!
//! The first call starts a thread that looks after the connections of all clients. Any number of threads may wait.

use std::future::{IntoFuture, pending};
use std::sync::LazyLock;
use std::thread;

use tokio::runtime::{Builder, Handle};

/// The runtime on which the clients of a program without async run.
static RUNTIME: LazyLock<Handle> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().enable_all().build().expect("the system has room for open files");
    let (handle, thread) = (runtime.handle().clone(), thread::Builder::new().name("quorate-client".to_owned()));
    thread.spawn(move || runtime.block_on(pending::<()>())).expect("the system has room for a thread");
    handle
});

/// Waits for whatever could be awaited.
pub trait Wait: IntoFuture {
    /// Blocks this thread until the operation ends, and returns the result.
    ///
    /// # Panics
    /// When called from within an async task, because that would stop all others of its thread. Also if the system had
    /// no room for one more thread or open file at the first call.
    fn wait(self) -> Self::Output;
}

impl<F: IntoFuture> Wait for F {
    fn wait(self) -> F::Output {
        RUNTIME.block_on(self.into_future())
    }
}
