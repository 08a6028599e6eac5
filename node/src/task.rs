//! Background tasks: what they share to wait, to ask peers, and to give way to clients.
//!
//! A task is an `async` function that waits only for its [`Env`]. So tokio polls it in the server, and the simulator
//! polls the same function under virtual time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use futures::future::{Either, select};
use futures::task::AtomicWaker;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{KeyRecord, Tick};
use quorate_ring::NodeId;

use crate::env::{Disk, Page, Walk};
use crate::message::{NoAnswer, TaskRequest, TaskResponse};
use crate::{Env, Node};

/// A task rests this many times as long as it works, so that clients hardly notice the task.
const REST: u32 = 6;
/// The working time after which a task pauses, in microseconds. A request may have to wait this long for a core.
const BURST: u64 = 250;
/// How long after a client's last request tasks still rest, in microseconds.
const BUSY_FOR: u64 = 2_000_000;
/// Longest rest, in microseconds. Work may seem long only because a process stood still.
const REST_MAX: u64 = 2_000_000;
/// The number of records that a task reads or writes before it yields. Many more would add to the latency of clients.
const YIELD_EVERY: usize = 8;
/// Most operations that a task has the coordinator work on at a time.
pub(crate) const AT_ONCE_MAX: usize = 16;

/// The Paxos rounds of small keys that a task runs at a time. They share their messages and syncs.
pub(crate) const SMALL_AT_ONCE_MAX: usize = 128;

/// Whether clients use the node, so that tasks should give way to them.
#[derive(Debug, Default)]
pub(crate) struct ClientLoad {
    /// The node has served a client since a task checked last.
    has_served: AtomicBool,
    /// The tick until which tasks rest because of that.
    busy_until: AtomicU64,
}

impl ClientLoad {
    /// Notes that the node works for a client.
    pub(crate) fn note(&self) {
        // Reading is cheaper than writing, and nearly always enough.
        if !self.has_served.load(Ordering::Relaxed) {
            self.has_served.store(true, Ordering::Relaxed);
        }
    }
}

/// Locks a mutex, also after a panic: a server outlives the panic of one task.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Changes a number without a lock. `change` returns its result and the new number, and may be called again.
pub(crate) fn update<T>(number: &AtomicU64, change: impl Fn(u64) -> (T, u64)) -> T {
    loop {
        let old = number.load(Ordering::Relaxed);
        let (result, new) = change(old);
        if new == old || number.compare_exchange(old, new, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            return result;
        }
    }
}

/// An async mutex that a task cannot keep by locking it in a loop.
#[derive(Debug, Default)]
pub(crate) struct FairMutex<T> {
    value: futures::lock::Mutex<T>,
    /// Held while waiting for `value`.
    next_in_line: futures::lock::Mutex<()>,
}

impl<T> FairMutex<T> {
    pub(crate) async fn lock(&self) -> futures::lock::MutexGuard<'_, T> {
        let _next = self.next_in_line.lock().await;
        self.value.lock().await
    }
}

/// A signal that wakes one task, either now or when the task next waits.
#[derive(Debug, Default)]
pub struct Signal {
    is_raised: AtomicBool,
    waker: AtomicWaker,
}

impl Signal {
    /// Wakes the task.
    pub fn raise(&self) {
        self.is_raised.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Waits until the signal is raised.
    pub fn raised(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.waker.register(context.waker());
            if self.is_raised.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}

/// Why a task did not finish its work. The task tries again later.
#[derive(Debug, thiserror::Error)]
pub enum Interrupted {
    /// A peer gave no answer.
    #[error("the peer did not answer: {0:?}")]
    NoAnswer(NoAnswer),
    /// A peer refused.
    #[error("the peer {0}")]
    Refused(Refusal),
    /// This node refused.
    #[error("this node {0}")]
    RefusedHere(Refusal),
}

/// The peer's response is for another kind of request.
pub(crate) const WRONG_ANSWER: Interrupted = Interrupted::Refused(Refusal::Malformed);

impl From<Refusal> for Interrupted {
    fn from(refusal: Refusal) -> Self {
        Self::RefusedHere(refusal)
    }
}

/// Sends a peer a request that takes work, and waits for the response.
pub(crate) async fn ask(
    node: &Node<impl Env>,
    peer: NodeId,
    request: TaskRequest,
) -> Result<TaskResponse, Interrupted> {
    match node.env.ask(peer, request, node.settings.timing.answer_within).await {
        Ok(TaskResponse::Refused(refusal)) => Err(Interrupted::Refused(refusal)),
        answer => answer.map_err(Interrupted::NoAnswer),
    }
}

/// Notifies all peers that are up and whose version has the request, and waits for them. Delivery is best effort.
pub(crate) async fn notify_all(node: &Node<impl Env>, request: TaskRequest) {
    notify(node, request, usize::MAX).await;
}

/// Notifies the first `count_max` peers that are up and whose version has the request, and waits for them.
pub(crate) async fn notify(node: &Node<impl Env>, request: TaskRequest, count_max: usize) {
    let mut peers = node.peer_ids();
    peers.retain(|peer| node.version_with(*peer).is_some_and(|version| request.since() <= version));
    peers.truncate(count_max);
    futures::future::join_all(
        peers.into_iter().map(|peer| node.env.ask(peer, request.clone(), note_within(node, peer))),
    )
    .await;
}

/// How long to wait for a peer to acknowledge a notification.
pub(crate) fn note_within(node: &Node<impl Env>, peer: NodeId) -> u64 {
    node.settings.timing.note_within + node.peers.distance(peer)
}

/// Waits for an event, but not beyond `until`. Returns true if the event came.
pub(crate) async fn wait(node: &Node<impl Env>, event: impl Future<Output = ()>, until: Tick) -> bool {
    matches!(select(pin!(event), pin!(node.env.sleep_until(until))).await, Either::Left(_))
}

/// Rests after work that took `worked` microseconds, if there are clients who could notice the work.
pub(crate) async fn rest(node: &Node<impl Env>, worked: u64) {
    if rest_factor(node) > 0 {
        node.env.sleep_until(node.now().after(REST_MAX.min(worked * u64::from(REST)))).await;
    }
}

/// Returns how long a task should pause now, as a multiple of the time that it works.
pub(crate) fn rest_factor(node: &Node<impl Env>) -> u32 {
    let (ClientLoad { has_served, busy_until }, now) = (&node.client_load, node.now());
    if has_served.swap(false, Ordering::Relaxed) {
        busy_until.store(now.after(BUSY_FOR).0, Ordering::Relaxed);
    }
    if now.0 < busy_until.load(Ordering::Relaxed) { REST } else { 0 }
}

/// Reads a page of records, and rests for that.
pub(crate) async fn walk<T: Send + 'static>(
    node: &Node<impl Env>,
    walk: Walk,
    pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
) -> Result<Page<T>, Refusal> {
    let began = node.now();
    let page = node.disk.walk(walk, pick).await;
    rest(node, node.now().since(began)).await;
    page
}

/// Throttles work on many records. Only the task's own work counts, not what it waits for.
pub(crate) struct Throttle {
    records: usize,
    since: Tick,
    worked: u64,
}

impl Throttle {
    pub(crate) fn new(since: Tick) -> Self {
        Self { records: 0, since, worked: 0 }
    }

    /// Called before each record. Yields to other tasks now and then.
    pub(crate) async fn next(&mut self, node: &Node<impl Env>) {
        self.records += 1;
        if self.records.is_multiple_of(YIELD_EVERY) {
            self.worked += node.now().since(self.since);
            if self.worked >= BURST {
                rest(node, std::mem::take(&mut self.worked)).await;
            }
            node.env.yield_now().await;
            self.since = node.now();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Guards against an old bug: a node that counted its records learnt no layout until it was done, and its peers saw
    /// it as down during that time.
    #[test]
    fn a_task_that_locks_the_layout_again_comes_after_one_that_waits() {
        let layout = FairMutex::<()>::default();
        let counting = layout.lock().now_or_never().expect("it is free");
        let mut learning = pin!(layout.lock());
        assert!(learning.as_mut().now_or_never().is_none());
        drop(counting);
        assert!(layout.lock().now_or_never().is_none());
        assert!(learning.now_or_never().is_some());
    }
}
