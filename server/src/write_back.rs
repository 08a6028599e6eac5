//! Write-back: a background task that writes to the disk the Paxos state that only memory holds. Each periodic pass of
//! the task is a *sweep*.
//!
//! **Promise.** A replica's promises, and what it has learnt to be chosen, reach the disk after about [`AFTER`] sweeps,
//! so a restart has little to recover. Safety does not depend on it: see [`quorate_protocol::paxos::volatile`].
//!
//! *Upon a sweep*: write a few keys from each of the store's lock stripes, among the keys whose state has been in
//! memory for long enough.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::replica::records::Rest;
use tokio::time::sleep;

use crate::node::Server;
use crate::store::Store;

/// How often to sweep.
const EVERY: Duration = Duration::from_millis(500);

/// Sweeps that a key rests in memory, unless the disk is busy.
const AFTER: u32 = 10;

/// The maximum number of keys of a stripe that one sweep writes: a thousand a second over all stripes.
const COUNT_MAX: usize = 2;

/// Sweeps, as long as the node runs.
pub(crate) async fn run(server: Arc<Server>) {
    loop {
        sleep(EVERY).await;
        sweep(&server).await;
    }
}

async fn sweep(server: &Server) {
    // Read the pending writes only once: the sweep's own writes must not count.
    let rest = Rest::new(AFTER, server.store.pending().writes);
    for stripe in 0..Store::STRIPES {
        if let Err(error) = server.store.write_back(stripe, rest, COUNT_MAX) {
            tracing::debug!(%error, "what memory holds was not written");
            return;
        }
        tokio::task::yield_now().await;
    }
}
