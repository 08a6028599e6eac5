//! Output buffer: unsent replies, in chunks that are freed as the client reads them.
//!
//! The next page of a long reply is read once all earlier output is sent. Later replies wait behind the long reply, so
//! a client may write a whole pipeline before it reads.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use quorate_client::Error as ClientError;
use tokio::io::AsyncWrite;

use super::reply::Reply;

/// A chunk of this size takes no further reply.
const PIECE_BYTES: usize = 32 << 10;

#[derive(Default)]
pub(crate) struct Output {
    full: VecDeque<Piece>,
    full_bytes: usize,
    last: BytesMut,
}

enum Piece {
    /// Encoded replies, with the memory that they take.
    Encoded(BytesMut, usize),
    Unread {
        rest: Rest,
        is_resp3: bool,
    },
}

impl Output {
    pub(crate) fn push(&mut self, reply: &Reply, rest: Option<Rest>, is_resp3: bool) {
        match &rest {
            Some(rest) => reply.encode_list(rest.items, is_resp3, &mut self.last),
            None => reply.encode(is_resp3, &mut self.last),
        }
        if self.last.len() >= PIECE_BYTES || rest.is_some() {
            let bytes = self.last.capacity();
            self.full.push_back(Piece::Encoded(std::mem::take(&mut self.last), bytes));
            self.full.extend(rest.map(|rest| Piece::Unread { rest, is_resp3 }));
            self.full_bytes += bytes;
        }
    }

    /// Frees the buffer if all is sent.
    pub(crate) fn shrink(&mut self) {
        if self.last.is_empty() {
            self.last = BytesMut::new();
        }
    }

    /// Returns the size of the output buffer in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.full_bytes + self.last.capacity()
    }

    /// Writes until nothing waits. RESP has no error within a list, so the connection must end if a page fails.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        mut to: Pin<&mut impl AsyncWrite>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.full.front_mut() {
                None if self.last.is_empty() => return Poll::Ready(Ok(())),
                None => self.last.advance(ready!(to.as_mut().poll_write(cx, &self.last))?),
                Some(Piece::Encoded(piece, bytes)) if piece.is_empty() => {
                    self.full_bytes -= *bytes;
                    self.full.pop_front();
                }
                Some(Piece::Encoded(piece, _)) => piece.advance(ready!(to.as_mut().poll_write(cx, piece))?),
                Some(Piece::Unread { rest, .. }) if rest.items == 0 => drop(self.full.pop_front()),
                Some(Piece::Unread { rest, is_resp3 }) => {
                    let page = ready!(rest.pages.poll_next_unpin(cx)).ok_or(io::ErrorKind::UnexpectedEof)?;
                    let (page, mut piece) = (page.map_err(io::Error::other)?, BytesMut::new());
                    rest.items = rest.items.checked_sub(page.items().len()).ok_or(io::ErrorKind::InvalidData)?;
                    page.encode_items(*is_resp3, &mut piece);
                    let bytes = piece.capacity();
                    self.full.push_front(Piece::Encoded(piece, bytes));
                    self.full_bytes += bytes;
                    // Other tasks run between two pages, also if the client reads fast.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
    }
}

/// The items of a reply behind its first page.
pub(crate) struct Rest {
    pub(crate) items: usize,
    pub(crate) pages: BoxStream<'static, Result<Reply, ClientError>>,
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::stream::iter;

    use super::*;

    #[tokio::test]
    async fn no_reply_follows_a_list_that_has_lost_a_page() {
        let page = |number| Reply::Array(vec![Reply::Integer(number)]);
        for (items, expected) in [(1, "*2\r\n:1\r\n:2\r\n:3\r\n"), (2, "*3\r\n:1\r\n:2\r\n")] {
            let (mut output, mut sent) = (Output::default(), Vec::new());
            output.push(&page(1), Some(Rest { items, pages: iter([Ok(page(2))]).boxed() }), false);
            output.push(&Reply::Integer(3), None, false);
            let ended = poll_fn(|cx| output.poll_write(cx, Pin::new(&mut sent))).await;
            assert_eq!((ended.is_ok(), &sent[..]), (items == 1, expected.as_bytes()));
        }
    }
}
