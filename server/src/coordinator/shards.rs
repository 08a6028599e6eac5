//! The operations that this node coordinates, spread over locks by key, and their timers.
//!
//! **Promise.** Whoever has news for an operation steps it there and then, under its shard's lock: a connection that
//! brings an answer, the task that tells what is durable, the one that keeps time. What the step sends leaves after the
//! lock is free, so that an answer that comes at once finds it free.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_node::coordinator::Coordinator;
#[cfg(test)]
use quorate_node::coordinator::operation::Kind;
use quorate_protocol::Tick;
use quorate_protocol::machine::{Input, Timer};
use quorate_protocol::replica::key::Key;
use tokio::sync::Notify;
use tokio::time::sleep_until;
use xxhash_rust::xxh3::xxh3_64;

use super::Caller;
use super::driver::{ShardDriver, Watch};
use crate::node::Node;

/// Locks among which keys are spread: few enough to look at all of them for timers.
const COUNT: usize = 64;
const _: () = assert!(COUNT.is_power_of_two());

/// No timer is set.
const NEVER: u64 = u64::MAX;

/// The shard of a key, which has its proposer.
pub(super) fn of(key: &Key) -> usize {
    usize::try_from(xxh3_64(key.stored().as_bytes()) & (COUNT as u64 - 1)).expect("below the number of shards")
}

pub(super) type Operations = Coordinator<Key, Caller, Watch>;

/// When to tell which operation how late it is.
pub(super) type Timers = BTreeSet<(Tick, u64, Timer)>;

#[derive(Default)]
struct Shard {
    operations: Operations,
    timers: Timers,
}

/// All operations of a node.
pub(crate) struct Shards {
    shards: Box<[Mutex<Shard>]>,
    /// The tick of the next timer, or [`NEVER`].
    next: AtomicU64,
    is_earlier: Notify,
}

impl Default for Shards {
    fn default() -> Self {
        Self {
            shards: (0..COUNT).map(|_| Mutex::default()).collect(),
            next: AtomicU64::new(NEVER),
            is_earlier: Notify::new(),
        }
    }
}

impl Shards {
    /// Works on the operations of a shard.
    pub(super) fn with(node: &Node, shard: usize, work: impl FnOnce(&mut Operations, &mut ShardDriver<'_>)) {
        let mut state = node.shards.shards[shard].lock();
        let Shard { operations, timers } = &mut *state;
        let mut driver = ShardDriver::new(node, shard, timers);
        work(operations, &mut driver);
        let later = driver.done();
        let next = timers.first().map(|(at, ..)| *at);
        drop(state);
        if let Some(at) = next {
            node.shards.wake_at(at);
        }
        later.into_iter().for_each(|outgoing| outgoing.send(node));
    }

    fn wake_at(&self, at: Tick) {
        if at.0 < self.next.load(Ordering::Relaxed) && at.0 < self.next.fetch_min(at.0, Ordering::Relaxed) {
            self.is_earlier.notify_one();
        }
    }

    /// Keys live elsewhere from now on: lets all operations go on there.
    pub(crate) fn moved(node: &Node) {
        (0..COUNT).for_each(|shard| Self::with(node, shard, |operations, driver| operations.moved(driver)));
    }

    /// Tells operations how late it is, until the node stops.
    pub(crate) async fn keep_time(node: Arc<Node>) {
        let Self { shards, next, is_earlier } = &node.shards;
        loop {
            let at = next.load(Ordering::Relaxed);
            let is_due = async {
                if at == NEVER { std::future::pending().await } else { sleep_until(node.clock.instant(Tick(at))).await }
            };
            tokio::select! {
                () = is_due => {}
                () = is_earlier.notified() => continue,
                () = node.stopping.cancelled() => return,
            }
            next.store(NEVER, Ordering::Relaxed);
            for shard in 0..shards.len() {
                if !shards[shard].lock().timers.is_empty() {
                    Self::with(&node, shard, |operations, driver| {
                        while let Some((number, timer)) = driver.due() {
                            operations.hear(driver, number, Input::Timer(timer));
                        }
                    });
                }
            }
        }
    }

    /// Keys that have a proposer.
    #[cfg(test)]
    pub(crate) fn proposers(&self) -> usize {
        let of_shard =
            |shard: &Mutex<Shard>| shard.lock().operations.tasks().filter(|task| task.kind == Kind::Propose).count();
        self.shards.iter().map(of_shard).sum()
    }
}

/// An operation that waits for something.
#[derive(Clone)]
pub(crate) struct Asker {
    pub(super) node: Arc<Node>,
    pub(super) shard: usize,
    pub(super) number: u64,
}

impl Asker {
    /// Tells it. The caller holds no lock that it could need.
    pub(crate) fn hear(&self, input: Input) {
        Shards::with(&self.node, self.shard, |operations, driver| operations.hear(driver, self.number, input));
    }
}
