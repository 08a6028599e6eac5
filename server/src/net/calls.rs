//! RPC dispatch: serves the calls of one connection in that connection's task.
//!
//! **Promise.** A call is answered once, unless its caller cancels the call or leaves. A call counts from its arrival
//! until its answer is written; calls above the limit are refused at once. A call that arrives together with its
//! cancellation, as after a network stall, never begins.
//!
//! Calls that arrive together run together, and their ready answers share a flush. The messages are tarpc's, but
//! tarpc's server is not used: it gives each call a span, a timer, an abort handle and a channel slot. Our calls need
//! none of these, because they carry their own deadlines (`docs/internals/design/overload.md`).

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use quorate_rpc::tarpc::{ClientMessage, Request, Response, ServerError};
use tokio::task::coop::unconstrained;

use super::unsent::{Unsent, Weighed};
use crate::admission::connections::{ConnectionSlot, Unread};

/// The work on one call. It does nothing before it is polled.
pub(crate) type Work<'a, A> = BoxFuture<'a, Result<A, ServerError>>;

/// Serves the calls of a connection until the connection ends or breaks.
pub(crate) async fn serve_calls<'a, Q, A: Weighed, T>(
    transport: T,
    slot: &'a Arc<ConnectionSlot>,
    in_flight_max: usize,
    begin: impl Fn(Request<Q>) -> Work<'a, A>,
) where
    T: Stream<Item = io::Result<ClientMessage<Q>>> + Sink<Response<Unsent<A>>, Error = io::Error> + Unpin,
{
    let (under_way, unsent) = (FuturesUnordered::new(), VecDeque::new());
    let mut calls = Calls { transport, slot, in_flight_max, under_way, unsent };
    let Err(error) = poll_fn(move |cx| calls.poll(cx, &begin)).await;
    tracing::debug!(%error, "connection ended");
}

struct Calls<'a, A, T> {
    transport: T,
    slot: &'a Arc<ConnectionSlot>,
    in_flight_max: usize,
    under_way: FuturesUnordered<Call<'a, A>>,
    /// Answers that wait because the socket is full.
    unsent: VecDeque<Response<Unsent<A>>>,
}

impl<'a, Q, A: Weighed, T> Calls<'a, A, T>
where
    T: Stream<Item = io::Result<ClientMessage<Q>>> + Sink<Response<Unsent<A>>, Error = io::Error> + Unpin,
{
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        begin: &impl Fn(Request<Q>) -> Work<'a, A>,
    ) -> Poll<io::Result<Infallible>> {
        self.send_unsent(cx)?;
        let mut arrived = Vec::new();
        // A refusal is an answer too: stop reading if the caller reads none.
        while (self.has_capacity(arrived.len()) || self.unsent.is_empty())
            && let Poll::Ready(message) = self.transport.poll_next_unpin(cx)
        {
            match message.ok_or(io::ErrorKind::UnexpectedEof)?? {
                ClientMessage::Request(request) if self.has_capacity(arrived.len()) => {
                    arrived.push((request.id, begin(request)))
                }
                ClientMessage::Request(request) => {
                    let refusal = ServerError::new(io::ErrorKind::WouldBlock, "too many calls at a time".to_owned());
                    self.send(cx, Response { request_id: request.id, message: Err(refusal) })?;
                }
                ClientMessage::Cancel { request_id, .. } => {
                    arrived.retain(|(id, _)| *id != request_id);
                    self.under_way.iter_mut().filter(|call| call.id == request_id).for_each(Call::cancel);
                    self.work(cx)?;
                }
                // tarpc may add further kinds.
                _ => {}
            }
        }
        arrived.into_iter().try_for_each(|(id, work)| self.begin(cx, id, work))?;
        self.work(cx)?;
        if self.unsent.is_empty() {
            ready!(self.transport.poll_flush_unpin(cx))?;
        }
        Poll::Pending
    }

    fn has_capacity(&self, arrived: usize) -> bool {
        arrived + self.under_way.len() + self.unsent.len() < self.in_flight_max
    }

    fn begin(&mut self, cx: &mut Context<'_>, id: u64, work: Work<'a, A>) -> io::Result<()> {
        let (busy, reservation) = self.slot.asks();
        let mut call =
            Call { id, slot: self.slot, work: Some((work, reservation)), waker: Waker::noop().clone(), _busy: busy };
        // Many calls need no peer and no disk. The task polls the others again before it sleeps.
        // An answer that is ready must not wait for tokio's budget: hundreds would, and take all memory for requests.
        match unconstrained(&mut call).now_or_never().flatten() {
            Some(response) => self.send(cx, response)?,
            None => self.under_way.push(call),
        }
        Ok(())
    }

    /// Polls the calls that were woken.
    fn work(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while let Poll::Ready(Some(response)) = self.under_way.poll_next_unpin(cx) {
            response.map_or(Ok(()), |response| self.send(cx, response))?;
        }
        Ok(())
    }

    fn send(&mut self, cx: &mut Context<'_>, response: Response<Unsent<A>>) -> io::Result<()> {
        if self.unsent.is_empty() && self.transport.poll_ready_unpin(cx)?.is_ready() {
            return self.transport.start_send_unpin(response);
        }
        self.unsent.push_back(response);
        Ok(())
    }

    fn send_unsent(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while !self.unsent.is_empty() && self.transport.poll_ready_unpin(cx)?.is_ready() {
            self.transport.start_send_unpin(self.unsent.pop_front().expect("there is one"))?;
        }
        if self.unsent.is_empty() {
            // An idle connection keeps no buffer.
            self.unsent.shrink_to_fit();
        }
        Ok(())
    }
}

/// A call that has no answer yet. It ends without one if it is cancelled.
struct Call<'a, A> {
    id: u64,
    slot: &'a Arc<ConnectionSlot>,
    work: Option<(Work<'a, A>, Unread)>,
    waker: Waker,
    /// Keeps the call's connection from counting as idle while the call runs.
    _busy: Arc<()>,
}

impl<A> Call<'_, A> {
    fn cancel(&mut self) {
        self.work = None;
        self.waker.wake_by_ref();
    }
}

impl<A: Weighed> Future for Call<'_, A> {
    type Output = Option<Response<Unsent<A>>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some((mut work, reservation)) = self.work.take() else { return Poll::Ready(None) };
        let Poll::Ready(answer) = work.poll_unpin(cx) else {
            self.work = Some((work, reservation));
            self.waker.clone_from(cx.waker());
            return Poll::Pending;
        };
        let message = answer.map(|answer| Unsent::new(answer, self.slot, reservation));
        Poll::Ready(Some(Response { request_id: self.id, message }))
    }
}
