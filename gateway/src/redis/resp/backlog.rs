//! Input backlog: the bytes that a connection has read while its client reads no replies.
//!
//! Many clients write a whole pipeline before they read. If the node stopped reading too, each side would wait for the
//! other. Commands are mostly smaller than their replies, so the node keeps the commands and runs them later.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The size of a chunk. Each chunk is freed when the parser takes it.
const CHUNK_BYTES: usize = 16 << 10;

pub(crate) struct Backlog {
    chunks: VecDeque<BytesMut>,
    bytes_max: usize,
    /// Whether the client has closed its side. It may still read the replies.
    has_ended: bool,
}

impl Backlog {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { chunks: VecDeque::new(), bytes_max, has_ended: false }
    }

    /// Returns the size of the backlog in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.chunks.len() * CHUNK_BYTES
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes() >= self.bytes_max
    }

    /// Reads once. Stays pending, without a waker, if the backlog is full or the input has ended.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
    ) -> Poll<io::Result<()>> {
        if self.has_ended || self.is_full() {
            return Poll::Pending;
        }
        let has_room = self.chunks.back().is_some_and(|chunk| chunk.len() < CHUNK_BYTES);
        let begun = if has_room { self.chunks.pop_back() } else { None };
        let mut chunk = begun.unwrap_or_else(|| BytesMut::with_capacity(CHUNK_BYTES));
        let read = pin!(from.read_buf(&mut chunk)).poll(cx);
        self.chunks.extend((!chunk.is_empty()).then_some(chunk));
        self.has_ended = ready!(read)? == 0;
        Poll::Ready(Ok(()))
    }

    /// Takes the oldest bytes.
    pub(crate) fn pop(&mut self) -> Option<BytesMut> {
        self.chunks.pop_front()
    }
}
