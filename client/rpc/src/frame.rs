//! Framing: where a message begins and ends. A frame is the message's length, then its bytes.
//!
//! ```text
//! | length u32, big-endian | message |
//! ```
//!
//! **Promise.** A length is not trusted: memory is allocated as bytes arrive, never because somebody announced them. A
//! frame above the limit ends the connection before any of it is kept. A connection that is idle keeps small buffers
//! only, however large its last message was.
//!
//! To learn whether the far side is alive, and how much memory the connection takes, give the connection a [`Watch`].

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::{Sink, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use crate::codec::CodecError;

const LENGTH_BYTES: usize = 4;

/// The bytes that are read at a time, unless a longer message is known to come. Also the bytes that may wait to be
/// written before further messages have to wait.
const BUFFER_BYTES: usize = 8 << 10;

/// Least room to read into, since every read is a system call.
const READ_BYTES_MIN: usize = 1 << 10;

/// Buffers above this size are large: they are reported, and given back as soon as they are empty.
const LARGE_BYTES: usize = 64 << 10;

/// An observer of what happens on a connection.
pub trait Watch: Unpin {
    /// Reports that more of a large message has arrived, or that a full socket has taken more bytes. Either shows that
    /// the other side is alive, although answers may be stuck behind these bytes.
    fn moved(&self);
    /// Reports that the connection's large buffers now take `bytes` bytes, for a message that has not arrived whole, or
    /// has not been written whole.
    fn holds(&self, bytes: usize);
}

/// A watch that ignores all reports.
impl Watch for () {
    fn moved(&self) {}
    fn holds(&self, _: usize) {}
}

impl<W: Watch> Watch for Arc<W> {
    fn moved(&self) {
        (**self).moved();
    }

    fn holds(&self, bytes: usize) {
        (**self).holds(bytes);
    }
}

/// Longest frames, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) received_max: usize,
    pub(crate) sent_max: usize,
    /// Decides whether a frame above the limit may be received, given the frame's length and the bytes that have
    /// arrived.
    pub(crate) is_exempt: fn(usize, &[u8]) -> bool,
}

impl Limits {
    pub(crate) const fn both(bytes_max: usize) -> Self {
        Self { received_max: bytes_max, sent_max: bytes_max, is_exempt: |_, _| false }
    }
}

/// A connection cut into frames.
#[derive(Debug)]
pub struct Frames<S, W = ()> {
    stream: S,
    watch: W,
    limits: Limits,
    received: BytesMut,
    unsent: BytesMut,
    /// Whether the socket accepted no bytes at the last write.
    is_full: bool,
    /// Bytes last told to the watch.
    held: usize,
}

impl<S, W: Watch> Frames<S, W> {
    /// # Panics
    /// If frames to send may be too long for their length field.
    pub(crate) fn new(stream: S, limits: Limits, watch: W) -> Self {
        assert!(u32::try_from(limits.sent_max).is_ok(), "the length field has 32 bits");
        Self { stream, watch, limits, received: BytesMut::new(), unsent: BytesMut::new(), is_full: false, held: 0 }
    }

    /// Returns the next frame if it has arrived whole, and otherwise makes room for the missing bytes.
    fn cut(&mut self) -> Result<Option<BytesMut>, CodecError> {
        let Some(length) = self.received.first_chunk::<LENGTH_BYTES>() else {
            self.make_room(BUFFER_BYTES);
            return Ok(None);
        };
        let bytes = u32::from_be_bytes(*length) as usize;
        if bytes > self.limits.received_max && !(self.limits.is_exempt)(bytes, &self.received[LENGTH_BYTES..]) {
            return Err(CodecError::TooLong { bytes, bytes_max: self.limits.received_max });
        }
        let missing = (LENGTH_BYTES + bytes).saturating_sub(self.received.len());
        if missing > 0 {
            self.make_room(missing);
            return Ok(None);
        }
        self.received.advance(LENGTH_BYTES);
        let frame = self.received.split_to(bytes);
        if bytes > LARGE_BYTES {
            // Both halves would keep all of the memory.
            self.received = BytesMut::from(&self.received[..]);
        }
        Ok(Some(frame))
    }

    /// Reserves buffer space to read into: a little, and for a long message no more than has already arrived of that
    /// message.
    fn make_room(&mut self, missing: usize) {
        let arrived = self.received.len();
        if self.received.capacity() - arrived < missing.min(READ_BYTES_MIN) {
            self.received.reserve(missing.clamp(BUFFER_BYTES, arrived.max(BUFFER_BYTES)));
        }
    }

    fn report(&mut self) {
        let large = |buffer: &BytesMut| if buffer.capacity() > LARGE_BYTES { buffer.capacity() } else { 0 };
        let held = large(&self.received) + large(&self.unsent);
        if held != self.held {
            self.held = held;
            self.watch.holds(held);
        }
    }
}

impl<S: AsyncRead + Unpin, W: Watch> Frames<S, W> {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<BytesMut>>> {
        loop {
            if let Some(frame) = self.cut()? {
                return Poll::Ready(Some(Ok(frame)));
            }
            if ready!(pin!(self.stream.read_buf(&mut self.received)).poll(cx))? == 0 {
                let is_whole = self.received.is_empty();
                return Poll::Ready(if is_whole { None } else { Some(Err(io::ErrorKind::UnexpectedEof.into())) });
            }
            if self.received.len() > LARGE_BYTES {
                self.watch.moved();
            }
        }
    }
}

impl<S: AsyncRead + Unpin, W: Watch> Stream for Frames<S, W> {
    type Item = io::Result<BytesMut>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let polled = self.poll_frame(cx);
        self.report();
        polled
    }
}

impl<S: AsyncWrite + Unpin, W: Watch> Frames<S, W> {
    fn poll_write_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(cx, &self.unsent) else {
                self.is_full = true;
                return Poll::Pending;
            };
            match written? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.unsent.advance(bytes),
            }
            if std::mem::take(&mut self.is_full) {
                self.watch.moved();
            }
        }
        if self.held > 0 {
            self.unsent = BytesMut::new();
            self.report();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, W: Watch> Sink<Bytes> for Frames<S, W> {
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unsent.len() < BUFFER_BYTES { Poll::Ready(Ok(())) } else { self.poll_write_all(cx) }
    }

    fn start_send(mut self: Pin<&mut Self>, message: Bytes) -> io::Result<()> {
        let (bytes, bytes_max) = (message.len(), self.limits.sent_max);
        let length = u32::try_from(bytes).ok().filter(|_| bytes <= bytes_max);
        let length = length.ok_or(CodecError::TooLong { bytes, bytes_max })?;
        self.unsent.reserve(LENGTH_BYTES + bytes);
        self.unsent.put_u32(length);
        self.unsent.extend_from_slice(&message);
        self.report();
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_all(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_all(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use futures::{SinkExt, StreamExt};
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const LIMITS: Limits = Limits::both(1 << 20);

    /// A watch that records the reports it gets.
    #[derive(Clone, Default)]
    struct Noted(Rc<RefCell<(u32, usize)>>);

    impl Noted {
        fn moves(&self) -> u32 {
            self.0.borrow().0
        }

        fn held(&self) -> usize {
            self.0.borrow().1
        }
    }

    impl Watch for Noted {
        fn moved(&self) {
            self.0.borrow_mut().0 += 1;
        }

        fn holds(&self, bytes: usize) {
            self.0.borrow_mut().1 = bytes;
        }
    }

    fn watched(buffer_bytes: usize) -> (Frames<DuplexStream, Noted>, DuplexStream, Noted) {
        let (near, far) = duplex(buffer_bytes);
        let noted = Noted::default();
        (Frames::new(near, LIMITS, noted.clone()), far, noted)
    }

    fn poll<T>(poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        poll(&mut Context::from_waker(std::task::Waker::noop()))
    }

    #[tokio::test]
    async fn frames_that_arrive_in_pieces_come_out_whole_and_in_order() {
        let messages: [&[u8]; 5] = [b"one", b"", &[7; 100_000], b"four", &[8; 9_000]];
        for piece_bytes in [1, 3, 5_000, 1 << 20] {
            let (sending, receiving) = duplex(piece_bytes);
            let (mut sending, mut receiving) = (Frames::new(sending, LIMITS, ()), Frames::new(receiving, LIMITS, ()));
            let send = async {
                for message in messages {
                    sending.feed(Bytes::copy_from_slice(message)).await.expect("short enough");
                }
                sending.close().await.expect("open");
            };
            let receive = async {
                for message in messages {
                    assert_eq!(receiving.next().await.expect("open").expect("whole"), message);
                }
                assert!(receiving.next().await.is_none());
            };
            tokio::join!(send, receive);
        }
    }

    #[tokio::test]
    async fn each_direction_has_its_own_limit_and_a_cut_frame_is_an_error() {
        let (near, mut far) = duplex(1_000);
        let mut frames = Frames::new(near, Limits { received_max: 100, ..Limits::both(200) }, ());
        assert!(frames.send(Bytes::from(vec![0; 201])).await.is_err());
        assert!(frames.unsent.is_empty(), "nothing of it is sent");
        frames.send(Bytes::from(vec![0; 101])).await.expect("short enough to send");
        far.write_all(&101u32.to_be_bytes()).await.expect("open");
        assert!(frames.next().await.expect("open").is_err(), "too long to receive");

        let (mut frames, mut far, _) = watched(1_000);
        far.write_all(&[0, 0, 0, 9, 1]).await.expect("open");
        drop(far);
        assert_eq!(frames.next().await.expect("bytes are left").expect_err("cut").kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn a_length_that_is_only_announced_takes_no_memory_and_what_arrives_is_reported() {
        let (mut frames, mut far, noted) = watched(1 << 20);
        far.write_all(&(1u32 << 20).to_be_bytes()).await.expect("open");
        assert!(poll(|cx| frames.poll_next_unpin(cx)).is_pending());
        assert!(frames.received.capacity() <= 2 * BUFFER_BYTES);
        assert_eq!(noted.held(), 0);
        far.write_all(&[7; 500_000]).await.expect("open");
        assert!(poll(|cx| frames.poll_next_unpin(cx)).is_pending());
        assert!((500_000..=1 << 20).contains(&noted.held()), "{}", noted.held());
        far.write_all(&[7; (1 << 20) - 500_000]).await.expect("open");
        assert_eq!(frames.next().await.expect("open").expect("whole").len(), 1 << 20);
        assert_eq!(noted.held(), 0, "an idle connection keeps no large buffer");
    }

    #[tokio::test]
    async fn a_message_that_is_not_read_is_reported_and_each_piece_that_is_read_shows_life() {
        let (mut frames, mut far, noted) = watched(10_000);
        frames.feed(Bytes::from(vec![7; 200_000])).await.expect("open");
        assert!(poll(|cx| frames.poll_flush_unpin(cx)).is_pending());
        assert!(noted.held() >= 200_000);
        assert!(poll(|cx| frames.poll_flush_unpin(cx)).is_pending());
        assert_eq!(noted.moves(), 0, "what a buffer takes at once shows nothing");
        let mut read = vec![0; 10_000];
        for moves in 1..=20 {
            far.read_exact(&mut read).await.expect("open");
            let _ = poll(|cx| frames.poll_flush_unpin(cx));
            assert_eq!(noted.moves(), moves);
        }
        frames.flush().await.expect("there is room for the rest");
        assert_eq!(noted.held(), 0);
    }
}
