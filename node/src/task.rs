//! A node's work that takes many steps: healing, moving keys, scans.
//!
//! **Promise.** A task is an `async` function that waits only for its [`Runtime`]. So it is as pure as any machine
//! here: tokio polls it in the server, and the simulator polls the same function under virtual time.
//!
//! | task | what it does |
//! |---|---|
//! | [`crate::repair::sync`] | takes from peers what this node lacks |
//! | [`crate::repair::tombstones`] | removes the records of deleted keys |
//! | [`crate::repair::scrub`] | finds damaged files, and keeps what can be read of them |
//! | [`crate::repair::hints`] | delivers hints |
//! | [`crate::repair::paxos`] | decides what dead coordinators left undecided |
//! | [`crate::reconfiguration::layout`] | agrees on the next layout, puts it in force, drops what lives elsewhere |
//! | [`crate::service::scan`] | reads a page of keys for a client |
//! | [`crate::transaction::commit`] | asks the keys of a transaction for their votes, and tells them the outcome |
//! | [`crate::transaction::recovery`] | runs that on a node, settles transactions that were left, tidies logs |
//! | [`crate::reconfiguration::upgrade`] | raises the cluster version; tells peers that the node stops |
//! | [`crate::admission::quota`] | counts what buckets and users hold, for their quotas |
//! | [`crate::service::peer`] | answers what the tasks of other nodes ask |

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::task::Poll;

use futures::future::{Either, select};
use futures::task::AtomicWaker;
use quorate_anti_entropy::HandoffOptions;
use quorate_protocol::admission::quota::Meters;
use quorate_protocol::membership::rebalance::Rebalancer;
use quorate_protocol::membership::register;
use quorate_protocol::paxos::{Confirmation, Confirmed};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{ClientId, Defect, KeyRecord, OpId, Tick};
use quorate_ring::{NodeId, RingEpoch};

use crate::admission::quota;
use crate::coordinator::NoAnswer;
use crate::env::{Page, Runtime, Walk};
use crate::message::{Answer, Question};
use crate::repair::scrub;
use crate::replica::Served;
use crate::replica::undecided::Undecided;
use crate::transaction::recovery;

/// How many times as long as it works a task rests, so that clients hardly notice it.
const REST: u64 = 6;
/// Work after which a task rests, in microseconds. A request may have to wait so long for a core.
const BURST: u64 = 250;
/// How long after a client's last request tasks still rest, in microseconds.
const BUSY_FOR: u64 = 2_000_000;
/// Longest rest, in microseconds. Work may seem long only because a process stood still.
const REST_MAX: u64 = 2_000_000;
/// Records that a task reads or writes in a row before others have a turn: many more would be felt as latency.
const IN_A_ROW: usize = 8;
/// Most operations that a task has the coordinator work on at a time.
pub(crate) const AT_ONCE_MAX: usize = 16;

/// How often tasks work and how long they wait, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Between two comparisons with the same peer.
    pub compare_every: u64,
    /// Between two looks whether a move can go on, and between two comparisons that something waits for.
    pub step_every: u64,
    /// From a start until the first chain of a deleted key is ended. All of them have aged while the cluster was down:
    /// a client that comes back with the token of such a key still finds it for so long.
    pub end_chains_after: u64,
    /// For an answer that takes work.
    pub answer_within: u64,
    /// For a read or a write of the register of layouts.
    pub agree_within: u64,
    /// For a peer to take note of something.
    pub note_within: u64,
    /// For a replica's answer to a read, before a further one is asked.
    pub hedge_after: u64,
    /// For the answer to a client, whatever it asks for.
    pub deadline_max: u64,
    /// How hints are delivered.
    pub handoff: HandoffOptions,
}

/// What the tasks of one process share.
#[derive(Debug)]
pub struct Tasks {
    pub(crate) timing: Timing,
    /// Operations that keys need not remember any more.
    confirmed: RwLock<Confirmed>,
    /// How much of their rates users and buckets have used.
    meters: Mutex<Meters>,
    /// Of transactions.
    pub transactions: recovery::Transactions,
    /// Of the search for damaged files.
    pub scrub: scrub::Scrub,
    moves: Mutex<Rebalancer>,
    undecided: Mutex<Undecided>,
    usage: Mutex<quota::Counts>,
    /// The ring epoch of the last layout that was stored. While this is locked, no other layout is put in force.
    stored_epoch: futures::lock::Mutex<RingEpoch>,
    /// Held while waiting for that lock, which is not fair: a task that locks it again and again would keep it.
    next_in_line: futures::lock::Mutex<()>,
    /// All records were counted once, as far as they can be read.
    pub(crate) is_counted: AtomicBool,
    /// Has the node compare with all its peers now.
    pub compare_now: Signal,
    pub(crate) drop_now: Signal,
    pub(crate) readdress_now: Signal,
    /// A client was served since a task looked last; and until which tick tasks rest for that.
    has_served: AtomicBool,
    busy_until: AtomicU64,
}

impl Tasks {
    /// Of a process that starts.
    #[must_use]
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            confirmed: RwLock::default(),
            meters: Mutex::default(),
            transactions: recovery::Transactions::default(),
            scrub: scrub::Scrub::default(),
            moves: Mutex::default(),
            undecided: Mutex::default(),
            usage: Mutex::default(),
            stored_epoch: futures::lock::Mutex::default(),
            next_in_line: futures::lock::Mutex::default(),
            is_counted: AtomicBool::new(false),
            compare_now: Signal::default(),
            drop_now: Signal::default(),
            readdress_now: Signal::default(),
            has_served: AtomicBool::new(false),
            busy_until: AtomicU64::new(0),
        }
    }

    /// Notes what the node's replica has done with a request about a key.
    pub(crate) fn served(&self, key: &StorageKey, served: &Served, is_background: bool, now: impl FnOnce() -> Tick) {
        if let Some(left) = served.left {
            self.undecided().note(key, left, now());
        }
        if !is_background && key.bucket() != register::BUCKET {
            self.client_came();
        }
    }

    /// Notes that the node works for a client.
    pub fn client_came(&self) {
        // Reading is cheaper than writing, and nearly always enough.
        if !self.has_served.load(Ordering::Relaxed) {
            self.has_served.store(true, Ordering::Relaxed);
        }
    }

    /// Operations that keys need not remember any more.
    pub fn confirmed(&self) -> RwLockReadGuard<'_, Confirmed> {
        self.confirmed.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// A client says so of some of its operations.
    pub fn confirm(&self, client: ClientId, confirmations: &[Confirmation]) {
        self.confirmed.write().unwrap_or_else(PoisonError::into_inner).hear(client, confirmations);
    }

    /// See [`Confirmed::finish`].
    pub(crate) fn finished(&self, transactions: &[OpId]) {
        let mut confirmed = self.confirmed.write().unwrap_or_else(PoisonError::into_inner);
        transactions.iter().for_each(|transaction| confirmed.finish(*transaction));
    }

    pub(crate) fn meters(&self) -> MutexGuard<'_, Meters> {
        self.meters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keys of which this node has accepted a state without knowing that it is chosen.
    pub fn undecided(&self) -> MutexGuard<'_, Undecided> {
        self.undecided.lock().expect("nobody panics while it notes a key")
    }

    /// What those buckets and users hold whose size is limited, as of the last count.
    pub fn usage(&self) -> MutexGuard<'_, quota::Counts> {
        self.usage.lock().expect("nobody panics while it counts")
    }

    pub(crate) async fn lock_layout(&self) -> futures::lock::MutexGuard<'_, RingEpoch> {
        let _next = self.next_in_line.lock().await;
        self.stored_epoch.lock().await
    }

    pub(crate) fn moves(&self) -> MutexGuard<'_, Rebalancer> {
        self.moves.lock().expect("nobody panics while it counts")
    }
}

/// Wakes one task, now or when it waits next.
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

    /// Waits for that.
    pub fn raised(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.waker.register(context.waker());
            if self.is_raised.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}

/// Why a task did not come to the end of its work. It tries again later.
#[derive(Debug, thiserror::Error)]
pub enum Interrupted {
    /// A peer gave no answer.
    #[error("the peer did not answer: {0:?}")]
    NoAnswer(NoAnswer),
    /// A peer refused.
    #[error("the peer {0}")]
    Refused(Refusal),
    /// This node did.
    #[error("this node {0}")]
    RefusedHere(Refusal),
}

/// The peer's answer was to another kind of question.
pub(crate) const WRONG_ANSWER: Interrupted = Interrupted::Refused(Refusal::Malformed);

impl From<Refusal> for Interrupted {
    fn from(refusal: Refusal) -> Self {
        Self::RefusedHere(refusal)
    }
}

/// Asks a peer something that takes work.
pub(crate) async fn ask(node: &impl Runtime, peer: NodeId, question: Question) -> Result<Answer, Interrupted> {
    match node.ask(peer, question, node.tasks().timing.answer_within).await {
        Ok(Answer::Refused(refusal)) => Err(Interrupted::Refused(refusal)),
        answer => answer.map_err(Interrupted::NoAnswer),
    }
}

/// Tells all peers that are up and know the question, and waits for them. Nothing may depend on their hearing it.
pub(crate) async fn tell_all(node: &impl Runtime, question: Question) {
    let (mut peers, within) = (node.peers(), node.tasks().timing.note_within);
    let knows = |version| question.since() <= version || node.options().has(Defect::NewMessageToOldPeer);
    peers.retain(|peer| node.version_with(*peer).is_some_and(knows));
    futures::future::join_all(peers.into_iter().map(|peer| node.ask(peer, question.clone(), within))).await;
}

/// Those of some nodes that do not answer.
pub fn down(node: &impl Runtime, nodes: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
    crate::membership::failure_detector::down(nodes, |other| node.is_up(other))
}

/// Waits for an event, but not beyond `until`. True if it came.
pub(crate) async fn wait(node: &impl Runtime, event: impl Future<Output = ()>, until: Tick) -> bool {
    matches!(select(pin!(event), pin!(node.sleep_until(until))).await, Either::Left(_))
}

/// Rests after work that took so many microseconds, if there are clients who could notice it.
pub(crate) async fn rest(node: &impl Runtime, worked: u64) {
    let (Tasks { has_served, busy_until, .. }, now) = (node.tasks(), node.now());
    if has_served.swap(false, Ordering::Relaxed) {
        busy_until.store(now.after(BUSY_FOR).0, Ordering::Relaxed);
    }
    if now.0 < busy_until.load(Ordering::Relaxed) {
        node.sleep_until(now.after(REST_MAX.min(worked * REST))).await;
    }
}

/// Reads a page of records, and rests for that.
pub(crate) async fn walk<T: Send + 'static>(
    node: &impl Runtime,
    walk: Walk,
    pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
) -> Result<Page<T>, Refusal> {
    let began = node.now();
    let page = node.walk(walk, pick).await;
    rest(node, node.now().since(began)).await;
    page
}

/// Spreads the work on a row of records over time. Only the task's own work counts, not what it waits for.
pub(crate) struct Throttle {
    records: usize,
    since: Tick,
    worked: u64,
}

impl Throttle {
    pub(crate) fn new(since: Tick) -> Self {
        Self { records: 0, since, worked: 0 }
    }

    /// Before each record. Others have a turn now and then.
    pub(crate) async fn next(&mut self, node: &impl Runtime) {
        self.records += 1;
        if self.records.is_multiple_of(IN_A_ROW) {
            self.worked += node.now().since(self.since);
            if self.worked >= BURST {
                rest(node, std::mem::take(&mut self.worked)).await;
            }
            node.give_way().await;
            self.since = node.now();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use quorate_protocol::Options;

    use super::*;

    /// A node that counted its records once learnt no layout until it was done, and was down for its peers so long.
    #[test]
    fn a_task_that_locks_the_layout_again_comes_after_one_that_waits() {
        let options = Options::default();
        let handoff =
            HandoffOptions { batch_max: 1, backoff_micros_min: 1, backoff_micros_max: 1, age_ms_max: 1, options };
        let tasks = Tasks::new(Timing {
            end_chains_after: 0,
            compare_every: 1,
            step_every: 1,
            answer_within: 1,
            agree_within: 1,
            note_within: 1,
            hedge_after: 1,
            deadline_max: 1,
            handoff,
        });
        let counting = tasks.lock_layout().now_or_never().expect("it is free");
        let mut learning = pin!(tasks.lock_layout());
        assert!(learning.as_mut().now_or_never().is_none());
        drop(counting);
        assert!(tasks.lock_layout().now_or_never().is_none());
        assert!(learning.now_or_never().is_some());
    }
}
