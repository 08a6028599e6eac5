//! Heavy tests take turns. A heavy test keeps a core busy for many seconds, or judges what its nodes did in a given
//! time. Several at once would starve each other's nodes, which then miss their deadlines.

use tokio::sync::{Mutex, MutexGuard};

static TURN: Mutex<()> = Mutex::const_new(());

/// Waits until no other heavy test runs. Call this before you start a cluster, and keep the guard until the test ends.
pub(crate) async fn heavy_turn() -> MutexGuard<'static, ()> {
    TURN.lock().await
}
