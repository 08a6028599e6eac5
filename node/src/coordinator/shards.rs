//! Coordinator shards: the entry points. Operations are sharded by key; each shard has a lock and timers.
//!
//! The task that brings an input steps the operation at once, under the shard's lock. The step's requests are sent
//! after the lock is released, so that an immediate reply finds the lock free.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::machine::Input;
use quorate_protocol::paxos::proposer::Proposer;
use quorate_protocol::replica::key::{Key, StorageKey};
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_protocol::{Level, Tick};
use quorate_ring::NodeId;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::deferred::Faulted;
use super::effects::{Caller, Effects, Timers};
use super::{Coordinator, Machine, relay};
use crate::admission::in_flight::Permit;
use crate::coordinator::operation::OperationId;
use crate::coordinator::request::{Request, Response};
use crate::membership::stalls;
use crate::task::{Signal, lock, wait};
use crate::{Env, Node};

/// The number of replies that share one reading of the clock. Handling them takes well below a millisecond, the
/// resolution of timers.
const REPLIES_PER_READING: usize = 16;

/// No timer is set.
const NEVER: u64 = u64::MAX;

/// All operations in flight on a node, divided into shards.
pub struct Shards<E: Env> {
    shards: Box<[Mutex<Shard<E>>]>,
    /// The tick of the next timer, or [`NEVER`].
    next_timer: AtomicU64,
    is_earlier: Signal,
}

type Shard<E> = (Coordinator<E>, Timers);

/// How a request has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin<'a> {
    /// The request came on its own, from a client or a task.
    Direct,
    /// Another node forwarded the request without coordinating it.
    Forwarded,
    /// The request is at a replica whose disk is too slow to load the key's record.
    SlowDisk,
    /// The request is part of a batch of writes that began with this key.
    Batch(&'a Key),
}

/// A write that another node must coordinate.
#[derive(Debug)]
pub(crate) struct Forward {
    /// The replica of the write's key that is to coordinate the write.
    pub(crate) replica: NodeId,
    /// How many replicas the level needs.
    pub(crate) needed: u8,
    /// The write's permit, given back.
    pub(crate) permit: Permit,
}

impl<E: Env> Shards<E> {
    pub(crate) fn new(count: usize) -> Self {
        assert!(count.is_power_of_two(), "a mask chooses the shard");
        let shards = (0..count).map(|_| Mutex::default()).collect();
        Self { shards, next_timer: NEVER.into(), is_earlier: Signal::default() }
    }

    /// Whether no operation is in flight.
    pub fn is_idle(&self) -> bool {
        self.shards.iter().all(|shard| lock(shard).0.operations.is_empty())
    }

    /// Whether `test` holds for the proposer of any key.
    pub fn any_proposer(&self, test: impl Fn(&Key, &Proposer) -> bool) -> bool {
        self.shards.iter().any(|shard| {
            let operations = &lock(shard).0.operations;
            operations.values().any(|it| matches!(&it.machine, Machine::Propose(one, ..) if test(&it.task.key, one)))
        })
    }

    /// The shard that has the proposer of a key.
    fn of(&self, key: &Key) -> usize {
        xxh3_64(key.stored().as_bytes()) as usize & (self.shards.len() - 1)
    }
}

/// Begins an operation, which holds `permit` until it answers. The operation continues even if the future is dropped.
///
/// # Errors
/// The request is an eventual write that another node must coordinate.
pub(crate) fn begin<E: Env>(
    node: &Node<E>,
    request: Request<Key>,
    permit: Permit,
    origin: Origin<'_>,
) -> Result<impl Future<Output = Result<Response, Failure>> + use<E>, Forward> {
    // Eventual writes need no proposer. The writes of a batch share a shard, which then stays in the processor's cache.
    let shard = match origin {
        Origin::Batch(first) if request.level != Level::Linearizable => node.shards.of(first),
        _ => node.shards.of(&request.key),
    };
    let (sender, answer) = oneshot::channel();
    let forward = step(node, shard, |coordinator, effects| {
        coordinator.begin(effects, request, Caller { sender, permit }, origin);
        effects.forward.take()
    });
    forward.map_or(Ok(answer.map(|answer| answer.map_err(|_dropped| stopped())?.0)), Err)
}

/// Begins a read or a linearizable change.
///
/// # Panics
/// If the request is an eventual write that must be forwarded.
pub fn run<E: Env>(
    node: &Node<E>,
    request: Request<Key>,
    permit: Permit,
) -> impl Future<Output = Result<Response, Failure>> + use<E> {
    begin(node, request, permit, Origin::Direct).expect("only eventual writes are forwarded")
}

/// Runs an operation for a task of this node, which needs no permit.
pub(crate) async fn run_own(node: &Node<impl Env>, request: Request<StorageKey>) -> Result<Response, Failure> {
    let Request { key, level, deadline, operation } = request;
    let key = node.key(key.bucket(), Bytes::copy_from_slice(key.key())).ok_or(Refusal::UnknownBucket)?;
    run(node, Request { key, level, deadline, operation }, Permit::default()).await
}

/// The failure of a request whose node has stopped before it answered.
#[must_use]
pub fn stopped() -> Failure {
    Failure { outcome: Outcome::Unknown, ..Reason::ShuttingDown.into() }
}

/// Delivers an input to an operation, unless the operation has ended. The caller must hold no lock that the operation
/// could need.
pub fn deliver(node: &Node<impl Env>, to: OperationId, input: Input) {
    match input {
        Input::Reply { from, reply } => deliver_replies(node, from, [(to, reply)]),
        input => step(node, to.shard, |coordinator, effects| coordinator.deliver(effects, to.number, input)),
    }
}

/// Delivers the replies of one message to their operations. The replies share readings of the clock.
pub fn deliver_replies(
    node: &Node<impl Env>,
    from: NodeId,
    replies: impl IntoIterator<Item = (OperationId, ReplicaReply)>,
) {
    let mut now = Tick(0);
    for (index, (to, reply)) in replies.into_iter().enumerate() {
        if index.is_multiple_of(REPLIES_PER_READING) {
            stalls::answered(node, from);
            now = node.now();
        }
        let input = Input::Reply { from, reply };
        step_at(node, (to.shard, now), |coordinator, effects| coordinator.deliver(effects, to.number, input));
    }
}

/// Repeats a step that has missed pages, unless its operation has ended.
pub(super) fn resume(node: &Node<impl Env>, id: OperationId, faulted: Faulted, fetched: Result<(), Refusal>) {
    step(node, id.shard, |coordinator, effects| coordinator.repeat_step(effects, id.number, faulted, fetched));
}

/// Lets all operations go on by the current layout.
pub fn move_operations(node: &Node<impl Env>) {
    (0..node.shards.shards.len()).for_each(|shard| step(node, shard, Coordinator::moved));
}

/// Fires the timers of operations, as long as the node runs.
pub async fn run_timers(node: &Node<impl Env>) {
    let Shards { shards, next_timer, is_earlier } = &node.shards;
    loop {
        match next_timer.load(Ordering::Relaxed) {
            NEVER => is_earlier.raised().await,
            at if wait(node, is_earlier.raised(), Tick(at)).await => {}
            _ => {
                next_timer.store(NEVER, Ordering::Relaxed);
                (0..shards.len()).for_each(|shard| step(node, shard, fire_due));
            }
        }
    }
}

fn fire_due<E: Env>(coordinator: &mut Coordinator<E>, effects: &mut Effects<'_, E>) {
    while let Some((number, timer)) = effects.take_due() {
        coordinator.deliver(effects, number, Input::Timer(timer));
    }
}

/// Works on the operations of a shard, and then sends their requests.
fn step<E: Env, T>(
    node: &Node<E>,
    shard: usize,
    work: impl FnOnce(&mut Coordinator<E>, &mut Effects<'_, E>) -> T,
) -> T {
    step_at(node, (shard, node.now()), work)
}

/// Runs one step in a shard, for a caller that has already read the clock since its input arrived.
fn step_at<E: Env, T>(
    node: &Node<E>,
    (shard, now): (usize, Tick),
    work: impl FnOnce(&mut Coordinator<E>, &mut Effects<'_, E>) -> T,
) -> T {
    let Shards { shards, next_timer, is_earlier } = &node.shards;
    let mut locked = lock(&shards[shard]);
    let (coordinator, timers) = &mut *locked;
    let mut outgoing = SmallVec::new();
    let result = work(coordinator, &mut Effects::new(node, (shard, now), timers, &mut outgoing));
    let at = timers.first().map_or(NEVER, |(at, ..)| at.0);
    drop(locked);
    if at < next_timer.load(Ordering::Relaxed) && at < next_timer.fetch_min(at, Ordering::Relaxed) {
        is_earlier.raise();
    }
    if node.peers.has_far() {
        relay::send(node, outgoing);
    } else {
        outgoing.drain(..).for_each(|request| node.env.send(request));
    }
    result
}
