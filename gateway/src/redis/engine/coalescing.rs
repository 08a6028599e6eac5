//! Request coalescing: plain `SET`s of a busy key share a request, and so do its `INCR`s.
//!
//! **Promise.** A command is answered after a request that began after the command arrived. So the commands that share
//! a request are concurrent, and may be taken to have run one after the other, in the order in which they arrived.
//!
//! **Rules.**
//! - *Upon a command while none of its kind runs for the key*: it runs by itself.
//! - *Otherwise* it waits. All waiters share the next request, which carries the last write or the sum of additions.
//! - *Upon the end of a request that many have shared*: wait briefly for their clients' next commands. A request's
//!   syncs and messages cost as much as dozens of commands.
//! - An addition and a subtraction never share a request. So no command would have overflowed unless their sum does.
//! - *Upon a failure*: all its commands fail. If the outcome is unknown, all report the same operation id.
//! - Nothing is shared under a quota, which counts requests.

use std::cmp::Ordering;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use foldhash::fast::FixedState;
use parking_lot::{Mutex, MutexGuard};
use quorate_client::{Body, Bucket, ClientId, Level};
use quorate_protocol::admission::quota::Quota;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Gateway;
use super::caller::Caller;
use crate::redis::resp::{Error, SHUTTING_DOWN, is_inapplicable};

/// Locks over which the keys are spread.
const SHARDS: usize = 32;

/// If this many commands have shared a request, the next request waits briefly for their clients.
const GATHER_FROM: usize = 8;

/// The wait ends after this many yields without a new command, which take microseconds on an idle node. On a busy node
/// it ends after [`GATHER_MAX`].
const IDLE_YIELDS_MAX: usize = 64;
const GATHER_MAX: Duration = Duration::from_millis(2);

/// A change for which the gateway need not read the key.
#[derive(Clone)]
pub(crate) enum Blind {
    Write(Body),
    Add(i64),
}

/// The sum after an addition. `None` after a write, and if the key holds nothing that the node can add to.
type Sum = Result<Option<i64>, Error>;

/// Commands share a request only if they agree in all these fields.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct QueueKey {
    db: usize,
    key: Bytes,
    login: ClientId,
    level: Option<Level>,
    /// The sign of the amount, if the command is an addition.
    sign: Option<Ordering>,
}

/// For each running request, the commands that wait for the next.
#[derive(Default)]
pub(crate) struct Coalescing([Mutex<HashMap<QueueKey, Vec<Waiting>>>; SHARDS]);

impl Coalescing {
    fn lock(&self, name: &QueueKey) -> MutexGuard<'_, HashMap<QueueKey, Vec<Waiting>>> {
        self.0[FixedState::default().hash_one(&name.key) as usize % SHARDS].lock()
    }
}

type Waiting = (Blind, oneshot::Sender<Sum>);

/// Held by a command that runs by itself. Dropping it starts the request of the waiting commands.
struct First<'a>(&'a Caller, QueueKey);

impl Drop for First<'_> {
    fn drop(&mut self) {
        let Self(Caller { gateway, bucket, .. }, name) = self;
        if let Some(waiting) = next(&gateway.coalescing, name) {
            tokio::spawn(work(Arc::clone(gateway), bucket.clone(), name.clone(), waiting));
        }
    }
}

impl Caller {
    pub(crate) async fn change_blindly(&self, key: &Bytes, change: Blind) -> Sum {
        if self.is_direct() {
            return send(&self.bucket, key, change).await;
        }
        let sign = if let Blind::Add(amount) = change { Some(amount.cmp(&0)) } else { None };
        let name = QueueKey { db: self.db, key: key.clone(), login: self.client.id(), level: self.level, sign };
        let role = match self.gateway.coalescing.lock(&name).entry(name) {
            Entry::Vacant(entry) => Ok(Some(First(self, entry.insert_entry(Vec::new()).key().clone()))),
            Entry::Occupied(_) if self.has_quota() => Ok(None),
            Entry::Occupied(mut waiting) => {
                let (sender, receiver) = oneshot::channel();
                waiting.get_mut().push((change.clone(), sender));
                Err(receiver)
            }
        };
        match role {
            Ok(_first) => send(&self.bucket, key, change).await,
            Err(receiver) => receiver.await.unwrap_or(Err(SHUTTING_DOWN)),
        }
    }

    pub(crate) fn has_quota(&self) -> bool {
        let layout = self.gateway.node.layout();
        let user = self.principal.user_name().and_then(|name| layout.access().users.get(name));
        user.is_some_and(|user| user.quota != Quota::default())
            || layout.access().quotas.keys().any(|bucket| bucket.as_str() == self.bucket.name())
    }
}

/// Takes the waiting commands. If there are none, the next command runs by itself.
fn next(queues: &Coalescing, name: &QueueKey) -> Option<Vec<Waiting>> {
    let mut queues = queues.lock(name);
    let (name, waiting) = queues.remove_entry(name).filter(|(_, waiting)| !waiting.is_empty())?;
    queues.insert(name, Vec::new());
    Some(waiting)
}

/// Sends requests until no command waits.
async fn work(gateway: Arc<Gateway>, bucket: Bucket, name: QueueKey, mut waiting: Vec<Waiting>) {
    loop {
        let answered = waiting.len();
        while let Some((count, change)) = coalesce(&mut waiting) {
            let mut sum = send(&bucket, &name.key, change).await;
            gateway.count_shared(name.db, &name.key, count);
            for (change, sender) in waiting.drain(..count).rev() {
                let _its_client_may_have_left = sender.send(sum.clone());
                if let (Ok(Some(sum)), Blind::Add(amount)) = (&mut sum, change) {
                    *sum -= amount;
                }
            }
        }
        if answered >= GATHER_FROM {
            gather(answered, || gateway.coalescing.lock(&name).get(&name).map_or(0, Vec::len)).await;
        }
        let Some(more) = next(&gateway.coalescing, &name) else { return };
        waiting = more;
    }
}

/// Yields to other tasks while the clients that were just answered send new commands.
async fn gather(answered: usize, waiting: impl Fn() -> usize) {
    let (mut arrived, mut idle_yields) = (waiting(), 0);
    let (all, begun) = (arrived + answered, Instant::now());
    while arrived < all && idle_yields < IDLE_YIELDS_MAX && begun.elapsed() < GATHER_MAX {
        yield_now().await;
        let before = std::mem::replace(&mut arrived, waiting());
        idle_yields += usize::from(arrived == before);
    }
}

/// Coalesces the first waiting changes into one, and returns their number with the result. Drops changes whose clients
/// have left.
fn coalesce(waiting: &mut Vec<Waiting>) -> Option<(usize, Blind)> {
    waiting.retain(|(_, sender)| !sender.is_closed());
    if let (write @ Blind::Write(_), _) = waiting.last()? {
        return Some((waiting.len(), write.clone()));
    }
    let sums = waiting.iter().scan(0, |sum: &mut i64, (change, _)| {
        let Blind::Add(amount) = change else { return None };
        *sum = sum.checked_add(*amount)?;
        Some(Blind::Add(*sum))
    });
    (1..).zip(sums).last()
}

async fn send(bucket: &Bucket, key: &Bytes, change: Blind) -> Sum {
    match change {
        Blind::Write(body) => Ok(bucket.write_here(key, body).await.map(|_| None)?),
        Blind::Add(amount) => match bucket.incr(key, amount).await {
            Err(error) if is_inapplicable(&error) => Ok(None),
            sum => Ok(Some(sum?)),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_while_clients_come_back_and_no_longer() {
        let yields_if_back = async |back: usize| {
            let polls = Cell::new(0);
            gather(200, || 5 + polls.replace(polls.get() + 1).min(back)).await;
            polls.get() - 1
        };
        assert_eq!(yields_if_back(usize::MAX).await, 200);
        assert_eq!(yields_if_back(10).await, 10 + IDLE_YIELDS_MAX);
    }
}
