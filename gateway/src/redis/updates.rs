//! Read-modify-write commands, batched for each key.
//!
//! **Promise.** Each is linearizable and applied at most once.
//!
//! **Rules.**
//! - *Upon an update*: it waits in the queue of its key, so that the connections of one node do not compete.
//! - *A batch* takes all waiting updates: read at `linearizable`, apply them one after the other, compare-and-set with
//!   the token of the read. If none has changed anything, the read alone answers them.
//! - *Upon a conflict*: nothing was applied. Updates that a node can run itself go to the node, because no
//!   compare-and-set succeeds on a heavily contended key. The others become [transactions](super::group_commit).
//! - *Upon a read that full disks refuse*: the same, if a node can run an update. A read may have to copy the value.
//! - *Upon a batch beyond a limit*: its first update runs alone. So only an update that is too large is refused.
//! - *Upon any other failure*: all updates of the batch fail. None is retried, because the outcome may be unknown.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::{Bucket, ClientId, Error as ClientError, Level, Token, TransactionError};
use quorate_protocol::api::failure::ReplicaStatus;
use quorate_protocol::limits::COMMANDS_MAX;
use quorate_protocol::replica::Refusal::DiskFull;
use quorate_server::Reservation;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Gateway;
use super::cell::{Cell, Edit};
use super::keys::{Keys, send};
use super::reply::{Answer, Error, Reply, SHUTTING_DOWN};
use super::trial::Version;
use crate::pace::yield_if_due;

/// How long an update is retried after conflicts.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// A batch takes no further update once its replies and edits exceed this size.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// What an update does. It may be called several times.
pub(super) type Change = Box<dyn Fn(&mut Cell) -> Answer + Send + Sync>;

/// Bucket, key and login: updates of different users never share a batch.
type QueueKey = (String, Bytes, ClientId);

/// The updates that wait. Each queue has one task that works on it.
pub(super) type Updates = Mutex<HashMap<QueueKey, Vec<Update>>>;

pub(super) struct Update {
    change: Change,

    by_node: Option<Edit>,

    answer: oneshot::Sender<Answer>,
}

impl Keys {
    pub(super) async fn update(&self, key: &Bytes, change: Change, by_node: Option<Edit>) -> Answer {
        let (answer, answered) = oneshot::channel();
        let update = Update { change, by_node, answer };
        match self.gateway.updates.lock().entry((self.bucket.name().to_owned(), key.clone(), self.client)) {
            Entry::Occupied(mut queue) => queue.get_mut().push(update),
            Entry::Vacant(entry) => {
                tokio::spawn(self.gateway.pace.clone().run(work(
                    Arc::clone(&self.gateway),
                    self.bucket.clone(),
                    entry.key().clone(),
                )));
                entry.insert(vec![update]);
            }
        }
        answered.await.unwrap_or(Err(SHUTTING_DOWN))
    }
}

/// Works until the queue is empty.
async fn work(gateway: Arc<Gateway>, bucket: Bucket, name: QueueKey) {
    let (bucket, mut updates) = (bucket.level(Level::Linearizable), Vec::new());
    while refill(&gateway.updates, &name, &mut updates) {
        match run_batch(&gateway, &bucket, &name.1, &updates).await {
            Ok(Some(answers)) => {
                updates.drain(..answers.len()).zip(answers).for_each(|(update, answer)| update.end(answer));
            }
            Ok(None) => {
                let by_node = updates.extract_if(.., |update| update.by_node.is_some()).map(async |mut update| {
                    let sent = send(&bucket, &name.1, update.by_node.take().expect("it has one")).await;
                    gateway.recent.note(&name.1);
                    update.end(sent.map_err(Error::from).and_then(|(answer, _)| answer));
                });
                join_all(by_node.collect::<Vec<_>>()).await;
                updates.drain(..).for_each(|update| update.end(Err(Error::Contended)));
            }
            Err(refusal) => updates.drain(..).for_each(|update| update.end(Err(refusal.clone()))),
        }
    }
}

/// Adds newly queued updates. If none is left, removes the queue and returns false.
fn refill(all: &Updates, name: &QueueKey, updates: &mut Vec<Update>) -> bool {
    let mut all = all.lock();
    updates.append(all.get_mut(name).expect("only its task removes a queue"));
    updates.retain(|update| !update.answer.is_closed());
    if updates.is_empty() {
        all.remove(name);
    }
    !updates.is_empty()
}

/// Runs the first updates, at least one, and returns their replies. None upon a conflict.
async fn run_batch(
    gateway: &Gateway,
    bucket: &Bucket,
    key: &Bytes,
    updates: &[Update],
) -> Result<Option<Vec<Answer>>, Error> {
    match try_batch(gateway, bucket, key, updates).await {
        Err(error) if error.is_refusal() && updates.len() > 1 => {
            Box::pin(run_batch(gateway, bucket, key, &updates[..1])).await
        }
        Err(error) if error.is_refusal() => Ok(Some(vec![Err(error)])),
        answers => Ok(answers?),
    }
}

async fn try_batch(
    gateway: &Gateway,
    bucket: &Bucket,
    key: &Bytes,
    mut updates: &[Update],
) -> Result<Option<Vec<Answer>>, Error> {
    let is_full = |error: &ClientError| error.replicas().iter().any(|it| it.status == ReplicaStatus::Refused(DiskFull));
    let mut version = match Version::read(bucket, key, gateway.has_pages()).await {
        Err(error) if is_full(&error) && updates.iter().any(|update| update.by_node.is_some()) => return Ok(None),
        read => read?,
    };
    let now_ms = gateway.node.now_ms();
    let (cell, answers, _reservation) = loop {
        gateway.check_siblings(bucket.name(), version.siblings)?;
        let mut cell = version.cell(now_ms);
        // A compare-and-set that fails would load the entries.
        if cell.is_paged() && updates[0].by_node.is_some() {
            return Ok(None);
        }
        let (answers, reservation) = apply(gateway, updates, &mut cell).await?;
        if version.confirms(bucket, key, &cell).await? {
            break (cell, answers, reservation);
        }
        updates = &updates[..answers.len()];
    };
    let token = version.token;
    drop(version);
    let is_done = match write_back(bucket, key, token, cell).await {
        // The updates behind this batch were not sent, so they stay in the queue.
        Err(error) if error.is_unknown() => {
            return Ok(Some(vec![Err(error); answers.len()]));
        }
        Err(Error::Contended) => false,
        written => written.map(|()| true)?,
    };
    gateway.recent.note(key);
    Ok(is_done.then_some(answers))
}

/// Applies the first updates to a cell.
async fn apply(gateway: &Gateway, updates: &[Update], cell: &mut Cell) -> Result<(Vec<Answer>, Reservation), Error> {
    let (mut answers, mut bytes, mut reservation) = (Vec::new(), 0, Reservation::default());
    for update in updates {
        let begun = Instant::now();
        let answer = (update.change)(cell);
        bytes += answer.as_ref().map_or(0, Reply::bytes);
        answers.push(answer);
        drop(reservation);
        reservation = gateway.reserve_memory(cell.bytes() + bytes)?;
        // Stop while the next update still fits into the limits of one operation.
        if bytes + cell.work > BATCH_BYTES_MAX || cell.steps() >= COMMANDS_MAX / 4 {
            break;
        }
        yield_if_due(begun).await;
    }
    Ok((answers, reservation))
}

/// Writes the cell's changes, if the key still has the token.
pub(super) async fn write_back(bucket: &Bucket, key: &[u8], token: Token, cell: Cell) -> Result<(), Error> {
    if !cell.was_written {
        return Ok(());
    }
    if cell.commands().is_none() {
        let cas = bucket.cas(key).expect(token).write(cell.into_body()).await?;
        return cas.is_applied().then_some(()).ok_or(Error::Contended);
    }
    cell.write(bucket.commit().check(key, token), key).await.map(drop).map_err(of_one_key)
}

/// Names the operation, and not the transaction: `QUORATE SETTLE` takes that.
pub(super) fn of_one_key(failure: TransactionError) -> Error {
    if let TransactionError::Failed { error, .. } = failure { error.into() } else { failure.into() }
}

impl Update {
    fn end(self, answer: Answer) {
        let _its_client_may_have_left = self.answer.send(answer);
    }
}
