//! One socket to a peer, as other tasks use it. They queue their requests here, and its [`pump`](super::pump)
//! sends them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_node::message::{NoAnswer, TaskRequest, TaskResponse};
use quorate_protocol::Tick;
use quorate_rpc::tarpc::{Request, context};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::ReplyTo;
use super::heartbeat::Signs;
use crate::trace::{Scope, Span};
use crate::wakeups::postpone;
use crate::wire::{Header, IN_FLIGHT_MAX, PeerRequest, PeerResponse, ReplicaCall};

/// Most messages with replica requests under way. Beyond, requests wait in the queue, whose end says `Overloaded`.
pub(super) const MESSAGES_MAX: usize = 256;

/// A request on its way to a replica.
pub(crate) struct Queued {
    pub(crate) call: ReplicaCall,
    pub(crate) deadline: Tick,
    pub(crate) reply: ReplyTo,
    pub(crate) is_cold: bool,
    pub(crate) span: Option<Arc<Span>>,
}

pub(super) type Answer = Result<PeerResponse, NoAnswer>;

/// Work for the pump, other than replica requests.
pub(super) enum Job {
    /// Send a call in a message of its own.
    Call(Box<Request<PeerRequest>>, oneshot::Sender<Answer>),
    /// Nobody waits for this call any more. The peer continues the call unless the call is cancelled.
    Forget { id: u64, is_cancelled: bool },
    /// Cancel the replica requests whose time is up by then.
    Expire(Tick),
}

pub(crate) struct Socket {
    queue: Mutex<Queue>,
    requests_max: usize,
    /// Limits the concurrent calls. Further callers wait until their deadlines.
    calls: Semaphore,
    next_id: AtomicU64,
    pub(super) signs: Arc<Signs>,
    /// Cancelled once the pump has ended.
    pub(super) ended: CancellationToken,
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<Queued>,
    jobs: Vec<Job>,
    is_closed: bool,
    /// The waker of the pump, while the pump sleeps.
    waker: Option<Waker>,
}

/// Returns a tarpc context that carries the deadline of a call.
pub(crate) fn context(left: Duration) -> context::Context {
    let mut context = context::current();
    context.deadline = std::time::Instant::now() + left;
    context
}

fn wake(mut queue: MutexGuard<'_, Queue>) {
    let waker = queue.waker.take();
    drop(queue);
    waker.into_iter().for_each(Waker::wake);
}

/// Gives the pump a job unless a call is answered.
struct Unanswered<'a>(&'a Socket, Option<Job>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.1.take().into_iter().for_each(|job| self.0.push(job));
    }
}

impl Socket {
    pub(super) fn new(requests_max: usize) -> Self {
        let (queue, next_id, ended) = Default::default();
        let calls = Semaphore::new(IN_FLIGHT_MAX - MESSAGES_MAX);
        Self { queue, requests_max, calls, next_id, signs: Signs::new(), ended }
    }

    /// Queues a request, or answers it at once with `PeerDown` or `Overloaded`.
    #[inline]
    pub(super) fn send(&self, request: Queued) {
        let mut queue = self.queue.lock();
        let is_closed = queue.is_closed;
        if is_closed || queue.requests.len() >= self.requests_max {
            drop(queue);
            return if is_closed { request.reply.down() } else { request.reply.overloaded() };
        }
        queue.requests.push_back(request);
        if !queue.waker.as_ref().is_some_and(postpone) {
            wake(queue);
        }
    }

    pub(super) fn push(&self, job: Job) {
        let mut queue = self.queue.lock();
        if !queue.is_closed {
            queue.jobs.push(job);
            wake(queue);
        }
    }

    /// Makes a call. Dropping the future cancels it.
    pub(crate) fn call(&self, message: PeerRequest, within: Duration) -> impl Future<Output = Answer> {
        let mut request = Box::new(self.request(message, within));
        Scope::span().inspect(|span| request.context.trace_context = span.context());
        async move {
            let (id, (sender, answer)) = (request.id, oneshot::channel());
            let mut unanswered = Unanswered(self, Some(Job::Forget { id, is_cancelled: true }));
            let call = async {
                let _permit = self.calls.acquire().await;
                self.push(Job::Call(request, sender));
                answer.await.unwrap_or(Err(NoAnswer::Broken))
            };
            let answered = timeout(within, call).await;
            unanswered.1 = answered.is_err().then_some(Job::Forget { id, is_cancelled: false });
            drop(unanswered);
            answered.unwrap_or(Err(NoAnswer::TimedOut))
        }
    }

    /// Sends a task's request to the peer, and waits at most `within` for the response.
    pub(super) async fn ask(
        &self,
        question: TaskRequest,
        header: Header,
        within: Duration,
    ) -> Result<(TaskResponse, Header), NoAnswer> {
        match self.call(PeerRequest::Ask { question, header }, within).await? {
            PeerResponse::Ask(answer) => Ok(answer),
            _ => Err(NoAnswer::Broken),
        }
    }

    /// Gives a message its id and deadline.
    pub(super) fn request(&self, message: PeerRequest, within: Duration) -> Request<PeerRequest> {
        Request { context: context(within), id: self.next_id.fetch_add(1, Ordering::Relaxed), message }
    }

    /// Ends the pump, which fails all that is not answered.
    pub(super) fn close(&self) {
        let mut queue = self.queue.lock();
        queue.is_closed = true;
        wake(queue);
    }

    /// Takes the jobs, and says whether the socket is closed. Nothing wakes the pump until it polls for requests.
    pub(super) fn take_jobs(&self) -> (Vec<Job>, bool) {
        let mut queue = self.queue.lock();
        queue.waker = None;
        (std::mem::take(&mut queue.jobs), queue.is_closed)
    }

    /// Returns `Ready` if the pump has capacity and there are requests. Any other work wakes the pump too.
    pub(super) fn poll_requests(&self, cx: &Context<'_>, has_capacity: bool) -> Poll<()> {
        let mut queue = self.queue.lock();
        if has_capacity && !queue.requests.is_empty() {
            return Poll::Ready(());
        }
        queue.waker = Some(cx.waker().clone());
        if queue.is_closed || !queue.jobs.is_empty() {
            wake(queue);
        }
        Poll::Pending
    }

    pub(super) fn waiting(&self) -> usize {
        self.queue.lock().requests.len()
    }

    pub(super) fn take_requests(&self, taken: &mut Vec<Queued>, count_max: usize) {
        let requests = &mut self.queue.lock().requests;
        taken.extend(requests.drain(..count_max.min(requests.len())));
    }
}
