//! A clock for tests that a busy machine cannot move.
//!
//! A test, its client and its fake nodes share one thread. By the real clock, a pause of that thread looks like a stall
//! of a node: the client asks a second node, or misses a deadline of 50 ms. Here time passes only by turns of the
//! runtime. Tokio's paused clock alone would not do, because it jumps to the next deadline while an answer is still in
//! a socket.

use std::time::Duration;

/// The time that one turn of the runtime takes. A request and its answer need a few turns.
const TURN: Duration = Duration::from_micros(200);

/// Stops the clock of this runtime, and moves it on by [`TURN`] in each turn.
pub(crate) fn count_turns() {
    tokio::time::pause();
    tokio::spawn(async {
        loop {
            // waits for: the real clock. Otherwise deadlines would overtake the kernel, and the blocking test's threads
            std::thread::sleep(TURN);
            tokio::time::advance(TURN).await;
        }
    });
}
