//! Runtime adapters for hyper: a socket and a timer that make small requests cheaper.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection::TRANSFER_MAX;

/// A vectored write of at most this size becomes one plain write.
const JOINED_BYTES_MAX: usize = 1 << 10;

/// Writes the head and the body of a small answer as one piece. Copying them costs less than `writev`.
/// Tells the timer when bytes arrive.
pub(super) struct Joining<S>(pub(super) S, pub(super) SharedTimer);

impl<S: AsyncRead + Unpin> AsyncRead for Joining<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.0).poll_read(cx, into));
        self.1.0.has_read.store(true, Ordering::Relaxed);
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Joining<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (mut joined, mut end) = ([0; JOINED_BYTES_MAX], 0);
        for piece in pieces {
            let Some(target) = joined.get_mut(end..end + piece.len()) else {
                return Pin::new(&mut self.0).poll_write_vectored(cx, pieces);
            };
            target.copy_from_slice(piece);
            end += piece.len();
        }
        self.poll_write(cx, &joined[..end])
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// One tokio timer for all waits of a connection. hyper starts a wait for each request, and cancels nearly all of them
/// early. So a later deadline resets the timer only after it has fired.
///
/// hyper has one wait for the idle time and the next head. From the first byte on, that wait lasts [`TRANSFER_MAX`] at
/// most.
#[derive(Clone)]
pub(super) struct SharedTimer(Arc<Shared>);

struct Shared {
    timer: Mutex<Pin<Box<tokio::time::Sleep>>>,
    /// Whether bytes have arrived since the last wait began.
    has_read: AtomicBool,
}

impl Default for SharedTimer {
    fn default() -> Self {
        let timer = Mutex::new(Box::pin(tokio::time::sleep(Duration::MAX)));
        Self(Arc::new(Shared { timer, has_read: false.into() }))
    }
}

impl Timer for SharedTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, end: Instant) -> Pin<Box<dyn Sleep>> {
        self.0.has_read.store(false, Ordering::Relaxed);
        Box::pin(Wait { timer: self.clone(), end: end.into() })
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

struct Wait {
    timer: SharedTimer,
    end: tokio::time::Instant,
}

impl Sleep for Wait {}

impl Future for Wait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.timer.0.has_read.load(Ordering::Relaxed) {
            self.end = self.end.min(tokio::time::Instant::now() + TRANSFER_MAX);
        }
        let mut timer = self.timer.0.timer.lock();
        if timer.deadline() < self.end {
            ready!(timer.as_mut().poll(cx));
        }
        if timer.deadline() != self.end {
            timer.as_mut().reset(self.end);
        }
        timer.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn a_wait_ends_at_its_own_time_whatever_was_given_up_before() {
        let timer = SharedTimer::default();
        for given_up in [Duration::from_millis(50), Duration::from_hours(1)] {
            // waits for: nothing, it is given up at once
            let _given_up = poll!(timer.sleep(given_up));
            let (begun, length) = (Instant::now(), Duration::from_millis(150));
            // waits for: the timer, which is what is tested
            tokio::time::timeout(Duration::from_mins(1), timer.sleep(length)).await.expect("it ends");
            assert!(begun.elapsed() >= length);
        }
    }

    #[tokio::test]
    async fn pieces_arrive_in_their_order_whether_they_are_joined_or_not() {
        for length in [0, JOINED_BYTES_MAX - 4, JOINED_BYTES_MAX] {
            let (mut stream, body) = (Joining(Vec::new(), SharedTimer::default()), vec![7; length]);
            let written = stream.write_vectored(&[IoSlice::new(b"head"), IoSlice::new(&body)]).await.expect("memory");
            assert_eq!((written, stream.0), (4 + length, [&b"head"[..], &body].concat()));
        }
    }
}
