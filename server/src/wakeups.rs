//! Postponed wake-ups: lets the requests and writes that one task produces share network messages and disk syncs.
//!
//! The task that sends to a peer, and the thread that commits to the disk, start work as soon as they find one request
//! or write. On another core they would split the votes of one transaction into dozens of messages and syncs. So a task
//! that handles many keys at once wakes them only when it has queued everything. Nothing waits for that task: any other
//! task still wakes them at once.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Waker;

thread_local! {
    static IS_POSTPONING: Cell<bool> = const { Cell::new(false) };
    static POSTPONED: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// Wakes the postponed sleepers when it is dropped, also after a panic.
struct WakeAll;

impl Drop for WakeAll {
    fn drop(&mut self) {
        IS_POSTPONING.set(false);
        while let Some(sleeper) = POSTPONED.with_borrow_mut(Vec::pop) {
            sleeper.wake();
        }
    }
}

/// Runs `work`, whose requests to each peer then share a message, and whose writes share a sync. The work must not
/// block until such a request or write has ended.
pub(crate) fn together<T>(work: impl FnOnce() -> T) -> T {
    let _outermost = (!IS_POSTPONING.replace(true)).then(|| WakeAll);
    work()
}

/// Runs a future. The requests that each of its polls sends to a peer share a message, and the writes share a sync.
pub fn each_poll_together<F: Future + ?Sized>(mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| together(|| future.as_mut().poll(cx)))
}

/// Returns whether `sleeper` will be woken at the end of [`together`]. If not, the caller must wake the sleeper.
#[inline]
pub(crate) fn postpone(sleeper: &Waker) -> bool {
    IS_POSTPONING.get() && {
        POSTPONED.with_borrow_mut(|postponed| {
            if !postponed.iter().any(|other| other.will_wake(sleeper)) {
                postponed.push(sleeper.clone());
            }
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicU32);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_sleeper_is_woken_when_the_outermost_work_has_ended() {
        let woken = Arc::new(Woken::default());
        let sleeper = Waker::from(Arc::clone(&woken));
        together(|| {
            assert!(together(|| postpone(&sleeper)));
            assert!(postpone(&sleeper));
            assert_eq!(woken.0.load(Ordering::Relaxed), 0);
        });
        assert!(woken.0.load(Ordering::Relaxed) > 0);
        assert!(!postpone(&sleeper));
    }

    #[test]
    fn a_panic_loses_no_wake_up() {
        let woken = Arc::new(Woken::default());
        let sleeper = Waker::from(Arc::clone(&woken));
        assert!(std::panic::catch_unwind(|| together(|| assert!(!postpone(&sleeper)))).is_err());
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
        assert!(!postpone(&sleeper));
    }
}
