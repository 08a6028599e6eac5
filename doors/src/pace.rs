//! Expensive requests must not keep the node from its other work.
//!
//! Tasks take turns. Hundreds of connections that each work for a tenth of a second would make heartbeats wait so long
//! that the node counts as down. And a connection that was closed for its memory would keep it until its turn. So the
//! long turns of a door's tasks are added up, and after [`WORK_MAX`] all of them rest for a moment.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, sleep};

/// A turn that is shorter is not counted.
pub(crate) const LONG: Duration = Duration::from_millis(1);

const WORK_MAX: Duration = Duration::from_millis(50);
const REST: Duration = Duration::from_millis(2);

/// Microseconds of long turns since the last rest.
#[derive(Clone, Default)]
pub(crate) struct Pace(Arc<AtomicU64>);

impl Pace {
    pub(crate) async fn run<F: Future>(self, work: F) -> F::Output {
        let (mut work, mut rest) = (pin!(work), None);
        poll_fn(|cx| -> Poll<F::Output> {
            while Duration::from_micros(self.0.load(Ordering::Relaxed)) >= WORK_MAX {
                ready!(rest.get_or_insert_with(|| Box::pin(sleep(REST))).poll_unpin(cx));
                rest = None;
            }
            let begun = Instant::now();
            let done = work.as_mut().poll(cx);
            self.count(begun.elapsed());
            done
        })
        .await
    }

    fn count(&self, turn: Duration) {
        if turn < LONG {
            return;
        }
        let micros = turn.min(WORK_MAX).as_micros() as u64;
        let before = Duration::from_micros(self.0.fetch_add(micros, Ordering::Relaxed));
        if before < WORK_MAX && before + Duration::from_micros(micros) >= WORK_MAX {
            let worked = Arc::clone(&self.0);
            tokio::spawn(sleep(REST).map(move |()| worked.store(0, Ordering::Relaxed)));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// 200 connections that asked for large answers once kept a node silent for more than ten seconds.
    #[tokio::test]
    async fn other_work_does_not_wait_for_all_long_turns() {
        let (pace, done) = (Pace::default(), Arc::new(AtomicU64::new(0)));
        let long = |_| {
            let done = Arc::clone(&done);
            tokio::spawn(pace.clone().run(async move {
                std::thread::sleep(WORK_MAX);
                done.fetch_add(1, Ordering::Relaxed);
            }))
        };
        let all: Vec<_> = (0..5).map(long).collect();
        assert_eq!(tokio::spawn(async move { done.load(Ordering::Relaxed) }).await.expect("no panic"), 1);
        assert!(join_all(all).await.iter().all(Result::is_ok));
    }
}
