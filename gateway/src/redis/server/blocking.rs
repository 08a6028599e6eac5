//! Blocking commands: a command whose answer is nil waits in a queue at each of its keys, and runs again when one of
//! the keys changes.
//!
//! **Promise.** Each attempt is a transaction. No command goes on waiting while its key has an entry for it.
//!
//! **Rules.** A waiting command is *parked*. A *round* tries the parked commands of one key again.
//! - *Upon a command*: join the queues, let the rounds under way end, and make the first attempt. If that finds
//!   nothing, park. A change since the command joined starts a round.
//! - *Upon a first attempt that finds an entry where older commands are parked*: leave the entry to them, start a
//!   round, and begin again.
//! - *Upon a change*, which the [`watches`] report: run a round. It tries the parked commands of the key, the oldest
//!   first, in batches that double. It stops at the first pop that finds nothing. Every `XREAD` is tried.
//! - *Upon an attempt that the cluster has not served*: repeat the round. After [`FAILING_MAX`], return the error.
//! - *Upon the time-out*: wait for the attempt under way, because its commit may take an entry.
//! - *Upon a client that leaves*: drop its attempt. Nothing is applied unless the commit has begun.
//!
//! Nodes do not know each other's queues, so there is no order between commands that wait at different nodes.

pub(crate) mod redelivery;
mod waiter;
mod watches;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{RwLock, Semaphore};
use tokio::time::{Instant, sleep};

use self::redelivery::Acknowledgement;
use self::waiter::{Attempt, DEFERRED, Waiter, Wants, is_nil};
use crate::redis::commands::table::Command;
use crate::redis::engine::peers::connections::Listed;
use crate::redis::engine::{Caller, Gateway, Name};
use crate::redis::resp::{Error, Reply};

/// Most first attempts and most batches under way. Thousands at once would overload the node for other clients.
const ARRIVALS_MAX: usize = 128;
const BATCHES_MAX: usize = 32;

/// Most attempts of a batch.
const BATCH_MAX: usize = 128;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
const FAILING_MAX: Duration = Duration::from_secs(10);

/// The blocking commands of a node.
pub(crate) struct Waiters {
    gateway: Arc<Gateway>,
    state: Mutex<State>,
    watches: watches::Watches,
    arrivals: Semaphore,
    batches: Semaphore,
}

#[derive(Default)]
struct State {
    queues: HashMap<Name, Queue>,
    /// Numbers the commands and the changes, in one sequence.
    clock: u64,
}

/// The commands at one key.
#[derive(Default)]
struct Queue {
    /// How many have joined, parked or not.
    joined: usize,
    parked: BTreeMap<(Wants, u64), Arc<Waiter>>,
    changed_at: u64,
    needs_round: bool,
    /// Whether a task runs the queue's rounds.
    is_served: bool,
    /// Locked during a round.
    round: Arc<RwLock<()>>,
    watch: Option<watches::Use>,
}

/// A command's membership in the queues of its keys. Dropping this value leaves the queues.
struct Place {
    waiter: Arc<Waiter>,
    joined_at: u64,
}

impl Waiters {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Self {
        let (arrivals, batches) = (Semaphore::new(ARRIVALS_MAX), Semaphore::new(BATCHES_MAX));
        Self { gateway, state: Mutex::default(), watches: Default::default(), arrivals, batches }
    }
}

/// Runs a command until its answer is not nil. A time-out of zero means for ever. Drop the future only if the client
/// has left.
pub(crate) async fn run(
    (waiters, caller, listed): (Arc<Waiters>, Arc<Caller>, Arc<Listed>),
    command: &'static Command,
    args: Vec<Bytes>,
    timeout: Duration,
) -> Result<(Reply, Option<Acknowledgement>), Error> {
    let deadline = Instant::now().checked_add(timeout).filter(|_| !timeout.is_zero());
    let (waiter, answered) = Waiter::new((waiters, &caller), command, args).await?;
    let place = Place::join(waiter);
    let mut answer = loop {
        for round in place.rounds() {
            drop(round.read().await);
        }
        match place.waiter.try_first(place.joined_at).await {
            Ok(reply) if reply == DEFERRED => {}
            answer => break answer,
        }
    };
    if is_nil(&answer) {
        place.park();
        listed.details.lock().is_blocked = true;
        answer = place.waiter.wait(answered, deadline).await;
        listed.details.lock().is_blocked = false;
    }
    let pending = place.waiter.pending.lock().take().filter(|_| !is_nil(&answer));
    Ok((answer?, pending.map(|pending| pending.deliver(&caller))))
}

impl Place {
    fn join(waiter: Waiter) -> Self {
        let waiter = Arc::new(waiter);
        let mut state = waiter.waiters.state.lock();
        state.clock += 1;
        waiter.names().for_each(|name| state.queues.entry(name).or_default().joined += 1);
        Self { waiter: Arc::clone(&waiter), joined_at: state.clock }
    }

    /// The locks of the rounds that come first.
    fn rounds(&self) -> Vec<Arc<RwLock<()>>> {
        let state = self.waiter.waiters.state.lock();
        let queues =
            self.waiter.names().filter(|_| self.waiter.wants != Wants::Stream).map(|name| &state.queues[&name]);
        queues.filter(|queue| queue.is_served).map(|queue| Arc::clone(&queue.round)).collect()
    }

    fn park(&self) {
        let waiters = &self.waiter.waiters;
        let mut state = waiters.state.lock();
        for name in self.waiter.names() {
            let queue = state.queues.get_mut(&name).expect("it has joined");
            queue.parked.insert((self.waiter.wants, self.joined_at), Arc::clone(&self.waiter));
            queue.watch.get_or_insert_with(|| watches::watch(waiters, &name));
            if queue.changed_at >= self.joined_at {
                queue.wake(waiters, &name);
            }
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.waiter.waiters.state.lock();
        for name in self.waiter.names() {
            let queue = state.queues.get_mut(&name).expect("it has joined");
            queue.parked.remove(&(self.waiter.wants, self.joined_at));
            queue.joined -= 1;
            if queue.joined == 0 && !queue.is_served {
                state.queues.remove(&name);
            }
        }
    }
}

impl Queue {
    fn wake(&mut self, waiters: &Arc<Waiters>, name: &Name) {
        self.needs_round = !self.parked.is_empty();
        if self.needs_round && !std::mem::replace(&mut self.is_served, true) {
            let (waiters, name, round) = (Arc::clone(waiters), name.clone(), Arc::clone(&self.round));
            tokio::spawn(async move { waiters.gateway.node.until_stopped(waiters.serve(&name, &round)).await });
        }
    }
}

/// Wakes the waiters of the keys of a bucket that may have changed. `None` stands for all keys.
fn changed(waiters: &Arc<Waiters>, db: usize, keys: Option<Vec<Bytes>>) {
    let State { queues, clock } = &mut *waiters.state.lock();
    let all = || queues.keys().filter(|name| name.0 == db).map(|(_, key)| key.clone()).collect();
    for name in keys.unwrap_or_else(all).into_iter().map(|key| (db, key)) {
        if let Some(queue) = queues.get_mut(&name) {
            queue.changed_at = *clock;
            queue.wake(waiters, &name);
        }
    }
}

impl Waiters {
    /// Starts a round if commands are parked at a key that have joined earlier. Returns whether there are any.
    fn wake_older(self: &Arc<Self>, name: &Name, wants: Wants, joined_at: u64) -> bool {
        let has_older = |queue: &&mut Queue| queue.parked.range((wants, 0)..(wants, joined_at)).next().is_some();
        self.state.lock().queues.get_mut(name).filter(has_older).map(|queue| queue.wake(self, name)).is_some()
    }

    /// Runs rounds until none is needed.
    async fn serve(&self, name: &Name, round: &RwLock<()>) {
        let mut failing_since: Option<Instant> = None;
        while failing_since.is_some() || self.begin_round(name) {
            let may_retry = failing_since.is_none_or(|since| since.elapsed() < FAILING_MAX);
            let (locked, mut has_failed) = (round.write().await, false);
            for wants in Wants::ALL {
                has_failed |= self.try_parked(name, wants, may_retry).await == Attempt::Failed;
            }
            drop(locked);
            failing_since = has_failed.then(|| failing_since.unwrap_or_else(Instant::now));
            if has_failed {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Begins a round of attempts for the queue of a key. Returns `false` if no round is needed; the queue's task must
    /// then end.
    fn begin_round(&self, name: &Name) -> bool {
        let mut state = self.state.lock();
        let queue = state.queues.get_mut(name).expect("a queue stays while it is served");
        let is_needed = std::mem::take(&mut queue.needs_round);
        queue.is_served = is_needed;
        if !is_needed && queue.joined == 0 {
            state.queues.remove(name);
        }
        is_needed
    }

    /// Tries the parked commands that want one type of value. Returns why the attempts have stopped.
    async fn try_parked(&self, name: &Name, wants: Wants, may_retry: bool) -> Attempt {
        let mut untried = 0..self.state.lock().clock + 1;
        let mut size = if wants == Wants::Stream { BATCH_MAX } else { 1 };
        loop {
            let mut batch: Vec<Arc<Waiter>> = Vec::new();
            let range = (wants, untried.start)..(wants, untried.end);
            for ((_, joined_at), waiter) in self.state.lock().queues[name].parked.range(range).take(size) {
                // Only the transactions of one login commit in their order.
                if batch.first().is_some_and(|first| first.caller.client.id() != waiter.caller.client.id()) {
                    break;
                }
                batch.push(Arc::clone(waiter));
                untried.start = joined_at + 1;
            }
            match self.try_batch(&batch, may_retry).await {
                None => return Attempt::Over,
                Some(Attempt::Failed) => return Attempt::Failed,
                Some(Attempt::Nil) if wants != Wants::Stream => return Attempt::Nil,
                Some(Attempt::Nil | Attempt::Over) => size = BATCH_MAX.min(2 * size),
            }
        }
    }

    /// Tries each command of a batch again, and returns the worst result.
    async fn try_batch(&self, batch: &[Arc<Waiter>], may_retry: bool) -> Option<Attempt> {
        batch.first()?;
        let (_permit, mut attempts) = (self.batches.acquire().await, Vec::new());
        // All rounds lock the oldest first, so there is no deadlock.
        for waiter in batch {
            attempts.push(waiter.try_again(waiter.answer.lock().await, may_retry));
        }
        join_all(attempts).await.into_iter().max()
    }
}
