//! Commands that read a key and then write it.
//!
//! **Promise.** Each is linearizable and applied at most once.
//!
//! **Rules.**
//! - *Upon an update*: it waits in the queue of its key, so that the connections of one node do not compete.
//! - *A turn* takes all that wait: read at `linearizable`, apply them one after the other, compare-and-set with the
//!   token of the read. If none has changed anything, the read alone answers them.
//! - *Upon a conflict*: nothing was applied. What a node can do by itself is left to it: on a key that others change
//!   all the time, no compare-and-set succeeds. For the rest wait a moment and begin again, for [`PATIENCE`] at most.
//! - *Upon a read that full disks refuse*: the same, if a node can do something. A read may have to copy the value.
//! - *Upon any other failure*: all updates of the turn fail. None is tried again, because the outcome may be unknown.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::{Bucket, ClientId, Error, Level, Token, TransactionError};
use quorate_protocol::api::failure::ReplicaStatus;
use quorate_protocol::limits::COMMANDS_MAX;
use quorate_protocol::replica::Refusal::DiskFull;
use quorate_server::Room;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Door;
use super::cell::{Cell, Edit};
use super::keys::{Keys, send};
use super::reply::{Answer, Refusal, Reply};
use crate::pace::give_way;

/// How long an update is retried after conflicts.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
pub(super) const OVERTAKEN: Refusal = Refusal::new("CONFLICT others kept changing the key; not applied");

/// A turn takes no further update once its answers have so many bytes.
const TURN_BYTES_MAX: usize = 1 << 20;

/// What an update does. It may be called several times.
pub(super) type Change = Box<dyn Fn(&mut Cell) -> Answer + Send + Sync>;

/// Bucket, key and login: updates of different users never share a turn.
type Name = (String, Bytes, ClientId);

/// The updates that wait. Each queue has one task that works on it.
pub(super) type Updates = Mutex<HashMap<Name, Vec<Update>>>;

pub(super) struct Update {
    change: Change,
    /// It is to do nothing if the key has another version.
    watched: Option<Token>,
    by_node: Option<Edit>,
    since: Instant,
    answer: oneshot::Sender<Answer>,
}

impl Keys {
    pub(super) async fn update(
        &self,
        key: &Bytes,
        watched: Option<Token>,
        change: Change,
        by_node: Option<Edit>,
    ) -> Answer {
        let (answer, answered) = oneshot::channel();
        let update = Update { change, watched, by_node, since: Instant::now(), answer };
        match self.door.updates.lock().entry((self.bucket.name().to_owned(), key.clone(), self.client)) {
            Entry::Occupied(mut queue) => queue.get_mut().push(update),
            Entry::Vacant(place) => {
                tokio::spawn(self.door.pace.clone().run(work(
                    Arc::clone(&self.door),
                    self.bucket.clone(),
                    place.key().clone(),
                )));
                place.insert(vec![update]);
            }
        }
        answered.await.unwrap_or(Err(Refusal::new("UNKNOWN the node is shutting down")))
    }
}

/// Works until the queue is empty.
async fn work(door: Arc<Door>, bucket: Bucket, name: Name) {
    let (bucket, mut updates) = (bucket.level(Level::Linearizable), Vec::new());
    while refill(&door.updates, &name, &mut updates) {
        let begun = Instant::now();
        match turn(&door, &bucket, &name.1, &updates).await {
            Ok(Some(answers)) => {
                updates.drain(..answers.len()).zip(answers).for_each(|(update, answer)| update.end(answer));
            }
            Ok(None) => {
                let by_node = updates.extract_if(.., |update| update.by_node.is_some()).map(async |mut update| {
                    let sent = send(&bucket, &name.1, update.by_node.take().expect("it has one")).await;
                    door.recent.note(&name.1);
                    update.end(sent.map_err(Refusal::from).and_then(|(answer, _)| answer));
                });
                join_all(by_node.collect::<Vec<_>>()).await;
                let late = updates.extract_if(.., |update| update.since.elapsed() > PATIENCE);
                late.for_each(|update| update.end(Err(OVERTAKEN)));
                sleep(begun.elapsed().mul_f64(rand::random())).await;
            }
            Err(refusal) => updates.drain(..).for_each(|update| update.end(Err(refusal.clone()))),
        }
    }
}

/// Adds what has come meanwhile. False if nothing is left to do: the queue is gone then.
fn refill(all: &Updates, name: &Name, updates: &mut Vec<Update>) -> bool {
    let mut all = all.lock();
    updates.append(all.get_mut(name).expect("only its task removes a queue"));
    updates.retain(|update| !update.answer.is_closed());
    if updates.is_empty() {
        all.remove(name);
    }
    !updates.is_empty()
}

/// The answers of the first updates, at least one; nothing upon a conflict.
async fn turn(door: &Door, bucket: &Bucket, key: &Bytes, updates: &[Update]) -> Result<Option<Vec<Answer>>, Refusal> {
    let is_full = |error: &Error| error.replicas().iter().any(|it| it.status == ReplicaStatus::Refused(DiskFull));
    let read = match bucket.get(key).await {
        Err(error) if is_full(&error) && updates.iter().any(|update| update.by_node.is_some()) => return Ok(None),
        read => read?,
    };
    let token = read.token().expect("a linearizable read has a token");
    let (mut cell, mut answers, mut bytes) = (door.cell(bucket.name(), read.siblings())?, Vec::new(), 0);
    drop(read);
    let mut room = Room::default();
    for update in updates {
        let begun = Instant::now();
        let is_overtaken = update.watched.is_some_and(|watched| watched != token || cell.was_written);
        let answer = if is_overtaken { Ok(Reply::NilArray) } else { (update.change)(&mut cell) };
        bytes += answer.as_ref().map_or(0, Reply::bytes);
        answers.push(answer);
        drop(room);
        room = door.room(cell.bytes() + bytes)?;
        // What is left of the limits of an operation must do for the next update.
        if bytes + cell.work > TURN_BYTES_MAX || cell.commands().is_some_and(|it| it.len() >= COMMANDS_MAX / 4) {
            break;
        }
        give_way(begun).await;
    }
    let is_done = write_back(bucket, key, token, cell).await?;
    door.recent.note(key);
    Ok(is_done.then_some(answers))
}

/// Makes a key what its cell is now. False if it does not have the token any more.
pub(super) async fn write_back(bucket: &Bucket, key: &[u8], token: Token, cell: Cell) -> Result<bool, Error> {
    if !cell.was_written {
        return Ok(true);
    }
    if cell.commands().is_none() {
        return Ok(bucket.cas(key).expect(token).write(cell.into_body()).await?.is_applied());
    }
    match cell.write(bucket.commit().check(key, token), key).await {
        Ok(_) => Ok(true),
        // Its error names the operation, by which a transaction of one key is settled too.
        Err(TransactionError::Failed { error, .. }) => Err(error),
        Err(_conflict) => Ok(false),
    }
}

impl Update {
    fn end(self, answer: Answer) {
        let _its_client_may_have_left = self.answer.send(answer);
    }
}
