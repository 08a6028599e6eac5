//! Request batching: which requests to a replica share a message.
//!
//! A message costs both sides more than the requests in it do. So the *pump*, the task that writes to a peer's socket,
//! yields to other tasks before it sends a message, up to [`YIELDS_MAX`] times, as long as each yield brings more
//! requests. On an idle node no other task is ready, and a request leaves at once. The busier the node, the longer a
//! yield takes, and the more requests share a message. Answers end a yield early, and are handled after it. While
//! yields bring nothing, the pump skips most of them: the next Paxos round of a busy key must not wait until the
//! answers of the last round are written.
//!
//! A *notification*, such as the news that a Paxos state was chosen, needs no answer. It goes with the next message, or
//! alone after [`NOTIFY_WITHIN`]. Requests whose answers wait for the disk go in other messages than those whose
//! answers do not.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use quorate_protocol::Tick;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use super::ReplyTo;
use super::socket::Queued;
use crate::trace::Span;
use crate::wire::{CALLS_MAX, ReplicaCall};

/// The maximum bytes of keys and values in one message; a single request may be larger. The value is far below the
/// frame limit, so that no message is refused for its length, and small enough that reads behind a message do not wait
/// long.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Most yields before a message is sent.
const YIELDS_MAX: usize = 3;

/// The number of messages in a row for which yielding may bring nothing. After that, only one message in
/// [`TRY_AGAIN_EVERY`] waits.
const IN_VAIN_MAX: u64 = 8;
const TRY_AGAIN_EVERY: u64 = 16;

/// Longest delay of a notification that a state was chosen, which eventual reads then show.
const NOTIFY_WITHIN: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct Yields {
    /// Messages since a yield has brought a request.
    in_vain: u64,
}

impl Yields {
    /// Yields while the number of `waiting` requests grows.
    pub(super) async fn gather(&mut self, waiting: impl Fn() -> usize, count_max: usize) {
        self.in_vain += 1;
        if self.in_vain > IN_VAIN_MAX && !self.in_vain.is_multiple_of(TRY_AGAIN_EVERY) {
            return;
        }
        for _ in 0..YIELDS_MAX {
            let before = waiting();
            if before >= count_max {
                return;
            }
            yield_now().await;
            if waiting() == before {
                return;
            }
            self.in_vain = 0;
        }
    }
}

/// Notifications waiting for a message.
pub(super) struct Notifications {
    requests: Vec<Queued>,
    /// The time when the first notification must be sent.
    due: Pin<Box<Sleep>>,
}

impl Default for Notifications {
    fn default() -> Self {
        Self { requests: Vec::new(), due: Box::pin(sleep(NOTIFY_WITHIN)) }
    }
}

impl Notifications {
    /// Moves the notifications to `waiting` if they have waited long enough.
    pub(super) fn take_due(&mut self, cx: &mut Context<'_>, waiting: &mut Vec<Queued>) {
        if !self.requests.is_empty() && self.due.as_mut().poll(cx).is_ready() {
            waiting.append(&mut self.requests);
        }
    }

    /// Takes notifications out of `waiting`. Puts all notifications back if `waiting` holds another kind of request, or
    /// if there are `count_max` notifications.
    pub(super) fn set_aside(&mut self, waiting: &mut Vec<Queued>, count_max: usize) {
        let has_company = waiting.iter().any(|outgoing| outgoing.reply.is_awaited());
        if has_company || waiting.len() + self.requests.len() >= count_max {
            // Notifications go ahead of the other requests, so a read that comes after a write finds the write chosen.
            waiting.splice(..0, self.requests.drain(..));
        } else if !waiting.is_empty() {
            if self.requests.is_empty() {
                self.due.as_mut().reset(Instant::now() + NOTIFY_WITHIN);
            }
            self.requests.append(waiting);
        }
    }
}

/// The requests of one message.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) calls: Vec<ReplicaCall>,
    pub(super) replies: Vec<ReplyTo>,
    /// A message has room for the context of one span.
    pub(super) span: Option<Arc<Span>>,
    bytes: usize,
}

/// Splits the waiting requests into messages of three kinds: requests that wait for nothing, for a disk read, and for a
/// sync. No message exceeds [`MESSAGE_BYTES_MAX`] unless it holds a single request.
pub(super) fn batches(waiting: &mut Vec<Queued>, now: Tick) -> Vec<Batch> {
    let (mut batches, mut quick_and_slow) = (Vec::new(), <[Batch; 3]>::default());
    let count = waiting.len();
    for (index, Queued { mut call, deadline, reply, is_cold, span }) in waiting.drain(..).enumerate() {
        let (batch, more) =
            (&mut quick_and_slow[if call.request.is_slow() { 2 } else { usize::from(is_cold) }], call.bytes());
        if !batch.calls.is_empty() && (batch.bytes + more > MESSAGE_BYTES_MAX || batch.calls.len() == CALLS_MAX) {
            batches.push(std::mem::take(batch));
        }
        if span.is_some() {
            batches.extend(batch.span.is_some().then(|| std::mem::take(batch)));
            batch.span = span;
        }
        call.micros_left = deadline.since(now);
        batch.calls.reserve_exact(count - index);
        batch.replies.reserve_exact(count - index);
        batch.calls.push(call);
        batch.replies.push(reply);
        batch.bytes += more;
    }
    batches.extend(quick_and_slow.into_iter().filter(|batch| !batch.calls.is_empty()));
    batches.sort_by_key(|batch| batch.calls[0].request.is_slow());
    batches
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quorate_protocol::BucketId;
    use quorate_protocol::replica::ReplicaRequest;

    use super::*;
    use crate::tests::N2;

    /// Notifications go first. Otherwise a read would overtake the news that the preceding write was chosen.
    #[tokio::test]
    async fn what_was_set_aside_goes_first() {
        let (mut notifications, mut waiting) = (Notifications::default(), Vec::new());
        for deadline in [Tick(1), Tick(2)] {
            let request = ReplicaRequest::Read { strict: None };
            let call = ReplicaCall { bucket: BucketId(0), key: "k".into(), micros_left: 0, request };
            waiting.push(Queued { call, deadline, reply: ReplyTo::new(N2, None), is_cold: false, span: None });
            notifications.set_aside(&mut waiting, 2);
        }
        assert!(waiting.iter().map(|outgoing| outgoing.deadline).eq([Tick(1), Tick(2)]));
    }

    /// How often a message of one request yields, if each yield brings `more`.
    async fn count(yields: &mut Yields, more: usize, count_max: usize) -> usize {
        let turns = Cell::new(0);
        let mut gather = std::pin::pin!(yields.gather(|| 1 + more * turns.get(), count_max));
        while futures::poll!(&mut gather).is_pending() {
            turns.set(turns.get() + 1);
        }
        turns.get()
    }

    #[tokio::test]
    async fn a_message_waits_a_few_turns_while_requests_come_and_fit() {
        let yields = &mut Yields::default();
        assert_eq!(count(yields, 0, 64).await, 1);
        assert_eq!(count(yields, 1, 64).await, YIELDS_MAX);
        assert_eq!(count(yields, 3, 2).await, 1);
    }

    #[tokio::test]
    async fn messages_stop_waiting_while_nobody_comes_and_wait_again_once_somebody_does() {
        let (yields, mut waited) = (&mut Yields::default(), Vec::new());
        for _ in 0..IN_VAIN_MAX {
            count(yields, 0, 64).await;
        }
        for _ in IN_VAIN_MAX..TRY_AGAIN_EVERY + 2 {
            waited.push(count(yields, 1, 64).await > 0);
        }
        assert_eq!(waited, [false, false, false, false, false, false, false, true, true, true]);
    }
}
