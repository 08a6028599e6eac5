//! Output buffer: unsent replies, in chunks that are freed as the client reads them.

use std::collections::VecDeque;

use bytes::{Buf, BytesMut};

use super::reply::Reply;

/// A chunk of this size takes no further reply.
const PIECE_BYTES: usize = 32 << 10;

#[derive(Default)]
pub(super) struct Output {
    /// Each with the memory that it takes.
    full: VecDeque<(BytesMut, usize)>,
    full_bytes: usize,
    last: BytesMut,
}

impl Output {
    pub(super) fn push(&mut self, reply: &Reply, is_resp3: bool) {
        reply.encode(is_resp3, &mut self.last);
        if self.last.len() >= PIECE_BYTES {
            let bytes = self.last.capacity();
            self.full.push_back((std::mem::take(&mut self.last), bytes));
            self.full_bytes += bytes;
        }
    }

    /// The memory that it takes.
    pub(super) fn bytes(&self) -> usize {
        self.full_bytes + self.last.capacity()
    }

    /// What is to be written next; empty if nothing waits.
    pub(super) fn next(&self) -> &[u8] {
        self.full.front().map_or(&self.last, |(piece, _)| piece)
    }

    /// Drops the first `written` bytes of [`Self::next`].
    pub(super) fn advance(&mut self, written: usize) {
        match self.full.front_mut() {
            None => self.last.advance(written),
            Some((piece, _)) if written < piece.len() => piece.advance(written),
            Some((_, bytes)) => {
                self.full_bytes -= *bytes;
                self.full.pop_front();
            }
        }
    }
}
