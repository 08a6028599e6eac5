//! Plain `SET`s of a busy key share a request, and so do its `INCR`s.
//!
//! **Promise.** A command is answered after a request that began after the command came. So the commands that share it
//! are concurrent, and may be taken to have run one after the other, in the order in which they came.
//!
//! **Rules.**
//! - *Upon a command while none of its kind runs for the key*: it runs by itself.
//! - *Otherwise* it waits. All that wait share the next request: of writes the last, of additions their sum.
//! - *Upon the end of a request that many have shared*: wait a moment while they come back. Its syncs and messages
//!   cost as much as dozens of commands.
//! - Additions and subtractions do not share one. So no command would have overflowed unless their sum does.
//! - *Upon a failure*: it is that of all. Of an unknown outcome all name the same operation.
//! - Nothing is shared under a quota, which counts requests.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::{Body, Bucket, ClientId, Level};
use quorate_protocol::admission::quota::Quota;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Door;
use super::keys::{Keys, is_inapplicable};
use super::reply::Refusal;

/// After a request that so many have shared, the next one waits a moment for them.
const GATHER_FROM: usize = 8;

/// It stops waiting after so many turns in which nobody came. They take microseconds on an idle node; a busy one stops
/// after this time.
const IN_VAIN_MAX: usize = 64;
const GATHER_MAX: Duration = Duration::from_millis(2);

/// A change that needs no look at its key.
#[derive(Clone)]
pub(super) enum Blind {
    Write(Body),
    Add(i64),
}

/// The sum after an addition. None after a write, and if the key holds nothing that the node can add this to.
type Sum = Result<Option<i64>, Refusal>;

/// What commands have in common that share a request.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Name {
    bucket: String,
    key: Bytes,
    login: ClientId,
    level: Option<Level>,
    /// Of an addition.
    sign: Option<Ordering>,
}

/// For each request that runs, those who wait for the next.
pub(super) type Shared = Mutex<HashMap<Name, Vec<Waiting>>>;

type Waiting = (Blind, oneshot::Sender<Sum>);

/// Held by a command that runs by itself. When it ends, or is dropped, those who wait have their turn.
struct First<'a>(&'a Keys, Name);

impl Drop for First<'_> {
    fn drop(&mut self) {
        let Self(Keys { door, bucket, .. }, name) = self;
        if let Some(waiting) = next(&door.shared, name) {
            tokio::spawn(work(Arc::clone(door), bucket.clone(), name.clone(), waiting));
        }
    }
}

impl Keys {
    pub(super) async fn change_blindly(&self, key: &Bytes, change: Blind) -> Sum {
        let sign = if let Blind::Add(amount) = change { Some(amount.cmp(&0)) } else { None };
        let name =
            Name { bucket: self.bucket.name().into(), key: key.clone(), login: self.client, level: self.level, sign };
        let turn = match self.door.shared.lock().entry(name) {
            Entry::Vacant(place) => Ok(Some(First(self, place.insert_entry(Vec::new()).key().clone()))),
            Entry::Occupied(_) if self.has_quota() => Ok(None),
            Entry::Occupied(mut waiting) => {
                let (tell, told) = oneshot::channel();
                waiting.get_mut().push((change.clone(), tell));
                Err(told)
            }
        };
        match turn {
            Ok(_first) => send(&self.door, &self.bucket, key, change).await,
            Err(told) => told.await.unwrap_or(Err(Refusal::new("UNKNOWN the node is shutting down"))),
        }
    }

    fn has_quota(&self) -> bool {
        let layout = self.door.node.layout();
        let user = self.user.as_ref().and_then(|name| layout.access().users.get(name));
        user.is_some_and(|user| user.quota != Quota::default())
            || layout.access().quotas.keys().any(|bucket| bucket.as_str() == self.bucket.name())
    }
}

/// Takes those who wait. If there are none, the next command runs by itself.
fn next(shared: &Shared, name: &Name) -> Option<Vec<Waiting>> {
    let mut shared = shared.lock();
    let waiting = std::mem::take(shared.get_mut(name)?);
    if waiting.is_empty() {
        shared.remove(name);
    }
    Some(waiting).filter(|waiting| !waiting.is_empty())
}

/// Works until nobody waits.
async fn work(door: Arc<Door>, bucket: Bucket, name: Name, mut waiting: Vec<Waiting>) {
    loop {
        let answered = waiting.len();
        while let Some((count, change)) = joined(&mut waiting) {
            let mut sum = send(&door, &bucket, &name.key, change).await;
            for (change, tell) in waiting.drain(..count).rev() {
                let _its_client_may_have_left = tell.send(sum.clone());
                if let (Ok(Some(sum)), Blind::Add(amount)) = (&mut sum, change) {
                    *sum -= amount;
                }
            }
        }
        if answered >= GATHER_FROM {
            gather(answered, || door.shared.lock().get(&name).map_or(0, Vec::len)).await;
        }
        let Some(more) = next(&door.shared, &name) else { return };
        waiting = more;
    }
}

/// Gives way to other tasks while the clients that were just answered keep coming back.
async fn gather(answered: usize, waiting: impl Fn() -> usize) {
    let (mut there, mut in_vain) = (waiting(), 0);
    let (all, begun) = (there + answered, Instant::now());
    while there < all && in_vain < IN_VAIN_MAX && begun.elapsed() < GATHER_MAX {
        yield_now().await;
        let before = std::mem::replace(&mut there, waiting());
        in_vain += usize::from(there == before);
    }
}

/// How many of the first changes become one, and that one. Drops those whose clients have left.
fn joined(waiting: &mut Vec<Waiting>) -> Option<(usize, Blind)> {
    waiting.retain(|(_, tell)| !tell.is_closed());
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

async fn send(door: &Door, bucket: &Bucket, key: &Bytes, change: Blind) -> Sum {
    let (sum, is_linearizable) = match change {
        Blind::Write(body) => (None, bucket.write(key, body).await?.token().is_some()),
        Blind::Add(amount) => match bucket.incr(key, amount).await {
            Err(error) if is_inapplicable(&error) => (None, false),
            sum => (Some(sum?), true),
        },
    };
    if is_linearizable {
        door.recent.note(key);
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_while_clients_come_back_and_no_longer() {
        let turns_if_back = async |back: usize| {
            let looks = Cell::new(0);
            gather(200, || 5 + looks.replace(looks.get() + 1).min(back)).await;
            looks.get() - 1
        };
        assert_eq!(turns_if_back(usize::MAX).await, 200);
        assert_eq!(turns_if_back(10).await, 10 + IN_VAIN_MAX);
    }
}
