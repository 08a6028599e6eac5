//! Pacing: expensive requests must not starve the node's other tasks.
//!
//! Scheduling is cooperative. Hundreds of connections that each work for 100 ms would delay heartbeats until the node
//! counts as down. A connection that was closed for its memory would also keep it until its next poll. So a gateway
//! adds up the long polls of its tasks, and pauses them all briefly after [`WORK_MAX`].

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::{pending, poll};
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// The shortest poll that counts as work.
const LONG: Duration = Duration::from_millis(1);

const WORK_MAX: Duration = Duration::from_millis(50);
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The time in long polls since the last pause.
    worked_micros: AtomicU64,
    /// A fair lock, so that after a pause tasks resume in arrival order.
    queue: Mutex<()>,
}

impl Pace {
    pub(crate) async fn run<F: Future>(self: Arc<Self>, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let first_in_queue = if self.must_pause() { Some(self.pause().await) } else { None };
            let begun = Instant::now();
            let done = poll!(&mut work);
            if let Some(took) = Some(begun.elapsed()).filter(|took| *took >= LONG) {
                self.worked_micros.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
            }
            drop(first_in_queue);
            match done {
                Poll::Ready(output) => return output,
                Poll::Pending => pending!(),
            }
        }
    }

    fn must_pause(&self) -> bool {
        Duration::from_micros(self.worked_micros.load(Ordering::Relaxed)) >= WORK_MAX
    }

    async fn pause(&self) -> MutexGuard<'_, ()> {
        let first_in_queue = self.queue.lock().await;
        if self.must_pause() {
            sleep(PAUSE).await;
            self.worked_micros.store(0, Ordering::Relaxed);
        }
        first_in_queue
    }
}

/// Yields to other tasks if that is due. `begun` is when the last piece of work began.
pub(crate) async fn yield_if_due(begun: Instant) {
    if begun.elapsed() > LONG / 10 { yield_now().await } else { consume_budget().await }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// 200 connections that asked for large answers once kept a node silent for more than ten seconds.
    #[tokio::test]
    async fn other_work_does_not_wait_for_all_long_turns() {
        let (pace, done) = (Arc::<Pace>::default(), Arc::new(AtomicU64::new(0)));
        let long = |_| {
            let done = Arc::clone(&done);
            tokio::spawn(pace.clone().run(async move {
                let begun = Instant::now();
                while begun.elapsed() < WORK_MAX {}
                done.fetch_add(1, Ordering::Relaxed);
            }))
        };
        let all: Vec<_> = (0..5).map(long).collect();
        assert_eq!(tokio::spawn(async move { done.load(Ordering::Relaxed) }).await.expect("no panic"), 1);
        assert!(join_all(all).await.iter().all(Result::is_ok));
    }
}
