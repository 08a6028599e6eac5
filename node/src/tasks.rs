//! A node's work that takes many steps: healing, moving keys, scans.
//!
//! **Promise.** A task is an `async` function that waits only for its [`Runtime`]. So it is as pure as any other machine
//! here: tokio polls it in the server, and the simulator polls the same function under virtual time.
//!
//! | task | what it does |
//! |---|---|
//! | [`compare`] | takes from peers what this node lacks |
//! | [`purge`] | removes the records of deleted keys |
//! | [`hints`] | delivers hints |
//! | [`finish`] | decides what dead coordinators left undecided |
//! | [`layouts`] | agrees on the next layout, puts it in force, drops what lives elsewhere |
//! | [`scan`] | reads a page of keys for a client |
//! | [`serve`] | answers what the tasks of other nodes ask |

pub mod compare;
pub mod finish;
pub mod hints;
pub mod layouts;
pub mod purge;
pub mod scan;
pub mod serve;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::Poll;

use futures::future::{Either, select};
use futures::task::AtomicWaker;
use quorate_anti_entropy::HandoffOptions;
use quorate_protocol::Tick;
use quorate_protocol::replica::Refusal;
use quorate_ring::{NodeId, RingEpoch};

use crate::coordinator::NoAnswer;
use crate::question::{Answer, Question};
use crate::runtime::Runtime;
use crate::{Moves, Undecided};

/// Records that a task reads or writes in a row before others have a turn: many more would be felt as latency.
const IN_A_ROW: usize = 8;
/// Most operations that a task has the coordinator work on at a time.
const AT_ONCE_MAX: usize = 16;

/// How often tasks work and how long they wait, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Between two comparisons with the same peer.
    pub compare_every: u64,
    /// Between two looks whether a move can go on, and between two comparisons that something waits for.
    pub step_every: u64,
    /// For an answer that takes work.
    pub answer_within: u64,
    /// For a read or a write of the register of layouts.
    pub agree_within: u64,
    /// For a peer to take note of something.
    pub note_within: u64,
    /// For a replica's answer to a read, before a further one is asked.
    pub hedge_after: u64,
    /// How many times as long as it works a task rests, so that clients hardly notice it.
    pub rest_factor: u64,
    /// How hints are delivered.
    pub handoff: HandoffOptions,
}

/// What the tasks of one process share.
#[derive(Debug)]
pub struct Tasks {
    timing: Timing,
    moves: Mutex<Moves>,
    undecided: Mutex<Undecided>,
    /// The ring epoch of the last layout that was stored. While this is locked, no other layout is put in force.
    stored_epoch: futures::lock::Mutex<RingEpoch>,
    /// Has the node compare with all its peers now.
    pub compare_now: Signal,
    drop_now: Signal,
    readdress_now: Signal,
}

impl Tasks {
    /// Of a process that starts.
    #[must_use]
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            moves: Mutex::default(),
            undecided: Mutex::default(),
            stored_epoch: futures::lock::Mutex::default(),
            compare_now: Signal::default(),
            drop_now: Signal::default(),
            readdress_now: Signal::default(),
        }
    }

    /// Keys of which this node has accepted a state without knowing that it is chosen.
    pub fn undecided(&self) -> MutexGuard<'_, Undecided> {
        self.undecided.lock().expect("nobody panics while it notes a key")
    }

    fn moves(&self) -> MutexGuard<'_, Moves> {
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
const WRONG_ANSWER: Interrupted = Interrupted::Refused(Refusal::Malformed);

impl From<Refusal> for Interrupted {
    fn from(refusal: Refusal) -> Self {
        Self::RefusedHere(refusal)
    }
}

/// Asks a peer something that takes work.
async fn ask(node: &impl Runtime, peer: NodeId, question: Question) -> Result<Answer, Interrupted> {
    match node.ask(peer, question, node.tasks().timing.answer_within).await {
        Ok(Answer::Refused(refusal)) => Err(Interrupted::Refused(refusal)),
        answer => answer.map_err(Interrupted::NoAnswer),
    }
}

/// Tells all peers that are up, and waits for them. Nothing may depend on their hearing it.
async fn tell_all(node: &impl Runtime, question: Question) {
    let (mut peers, within) = (node.peers(), node.tasks().timing.note_within);
    peers.retain(|peer| node.is_up(*peer));
    futures::future::join_all(peers.into_iter().map(|peer| node.ask(peer, question.clone(), within))).await;
}

/// Those of some nodes that do not answer.
fn down(node: &impl Runtime, nodes: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
    nodes.into_iter().filter(|other| !node.is_up(*other)).collect()
}

/// Waits for an event, but not beyond `until`. True if it came.
async fn wait(node: &impl Runtime, event: impl Future<Output = ()>, until: Tick) -> bool {
    matches!(select(pin!(event), pin!(node.sleep_until(until))).await, Either::Left(_))
}

/// Rests after work that began at this time.
pub async fn rest(node: &impl Runtime, began: Tick) {
    let now = node.now();
    node.sleep_until(now.after(now.since(began) * node.tasks().timing.rest_factor)).await;
}

/// Lets others have their turn now and then, in a row of records of which this is the place of one.
async fn give_way(node: &impl Runtime, place: usize) {
    if place % IN_A_ROW == IN_A_ROW - 1 {
        node.give_way().await;
    }
}
