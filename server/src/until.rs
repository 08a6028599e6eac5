//! Cheap cancellation: runs a busy future until a rare event occurs, such as the node's stop.
//!
//! `select!` would poll the event each time the future wakes, which takes a lock that all connections share. Here the
//! event is polled again only after it has woken the task.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

struct Flag {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Runs `work` until either the work or the `event` ends. The event is checked first. Only one task may poll this
/// future.
pub(crate) async fn run_until(event: impl Future, mut work: Pin<&mut impl Future>) {
    let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let flag = Arc::new(Flag { is_woken: true.into(), task });
    let (mut event, waker) = (pin!(event), Waker::from(Arc::clone(&flag)));
    poll_fn(|cx| {
        let is_woken = flag.is_woken.load(Ordering::Relaxed) && flag.is_woken.swap(false, Ordering::Acquire);
        if is_woken && event.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            return Poll::Ready(());
        }
        work.as_mut().poll(cx).map(drop)
    })
    .await;
}
