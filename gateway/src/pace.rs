//! Expensive requests must not keep the node from its other work.
//!
//! Tasks take turns. Hundreds of connections that each work for a tenth of a second would make heartbeats wait so long
//! that the node counts as down. And a connection that was closed for its memory would keep it until its turn. So the
//! long turns of a door's tasks are added up, and after [`WORK_MAX`] all of them rest for a moment.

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

/// A turn that is shorter is not counted.
const LONG: Duration = Duration::from_millis(1);

const WORK_MAX: Duration = Duration::from_millis(50);
const REST: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Of long turns since the last rest.
    worked_micros: AtomicU64,
    /// After a rest, tasks go on in the order in which they came.
    queue: Mutex<()>,
}

impl Pace {
    pub(crate) async fn run<F: Future>(self: Arc<Self>, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let first_in_queue = if self.must_rest() { Some(self.rest().await) } else { None };
            let begun = Instant::now();
            let done = poll!(&mut work);
            if let Some(turn) = Some(begun.elapsed()).filter(|turn| *turn >= LONG) {
                self.worked_micros.fetch_add(turn.as_micros() as u64, Ordering::Relaxed);
            }
            drop(first_in_queue);
            match done {
                Poll::Ready(output) => return output,
                Poll::Pending => pending!(),
            }
        }
    }

    fn must_rest(&self) -> bool {
        Duration::from_micros(self.worked_micros.load(Ordering::Relaxed)) >= WORK_MAX
    }

    async fn rest(&self) -> MutexGuard<'_, ()> {
        let first_in_queue = self.queue.lock().await;
        if self.must_rest() {
            sleep(REST).await;
            self.worked_micros.store(0, Ordering::Relaxed);
        }
        first_in_queue
    }
}

/// Yields to other tasks if that is due. `begun` is when the last piece of work began.
pub(crate) async fn give_way(begun: Instant) {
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
