//! Transaction commit: checks and changes of several keys, of any buckets, in one request.
//!
//! **Promise.** All of it is applied or nothing, once, however often it is sent. Transactions and linearizable
//! operations have one order that keeps to real time.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::IntoFuture;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::api::collection::Command;
use quorate_protocol::api::failure::{Excess, Outcome, Reason};
use quorate_protocol::api::validate::{check_bulk, check_transaction};
use quorate_protocol::paxos::Function;
use quorate_protocol::paxos::state::{Inapplicable, number};
use quorate_protocol::transaction::bulk::Bulk;
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::votes::{KeyName, Part, Update, digest};
use quorate_protocol::{Attempt, Body, Level, OpId};
use quorate_rpc::kv::{Aborted, CommitReply, CommitRequest, KeyPart, KeyReply, SettleRequest, Sibling};
use tokio::time::sleep;

use crate::bucket::Bucket;
use crate::client::Inner;
use crate::error::{Error, Operation, Subject, Verb};
use crate::kv::change::Expect;
use crate::kv::fate::Fate;
use crate::kv::get::Conflict;
use crate::kv::key_text::KeyText;
use crate::kv::token::Token;
use crate::kv::value::IntoBytes;
use crate::operation::clock::Budget;
use crate::operation::driver::{Ended, Request};
use crate::operation::{operation, ttl_ms};

/// A bucket and a key.
pub(crate) type Name = (Arc<str>, Bytes);

/// Pause before a transaction is tried again that has found a log full.
const LOG_FULL_PAUSE: Duration = Duration::from_millis(5);

/// Of so many keys, a client remembers the transactions whose outcome is unknown.
const UNKNOWN_KEYS_MAX: usize = 16_384;

/// Those transactions with their keys, oldest first.
#[derive(Debug, Default)]
pub(crate) struct UnknownTransactions {
    all: VecDeque<(TransactionId, Vec<Name>)>,
    keys: usize,
}

/// A transaction, to be sent by `.await`.
///
/// A key may be checked and changed. Increments of one key are added up, and so are appends and pushes; a later put
/// replaces what came before it.
#[derive(Clone, Debug)]
#[must_use = "a transaction is sent by `.await`"]
pub struct Commit {
    /// The bucket of the keys that are added next.
    pub(crate) bucket: Bucket,
    /// The bucket that the transaction began with.
    home: Arc<str>,
    pub(crate) parts: BTreeMap<Name, (Part, Option<Duration>)>,
    /// Some key was used in two ways that do not go together.
    has_key_clash: bool,
    sent_before: Option<TransactionId>,
    pub(crate) since_ms: Option<u64>,
    until_written: bool,
    bulk: Option<Arc<Bulk>>,
}

impl Commit {
    pub(crate) fn new(bucket: Bucket) -> Self {
        let (home, parts) = (Arc::clone(&bucket.name), BTreeMap::new());
        Self {
            bucket,
            home,
            parts,
            has_key_clash: false,
            sent_before: None,
            since_ms: None,
            until_written: false,
            bulk: None,
        }
    }

    /// The keys that follow are of this bucket.
    pub fn bucket(mut self, name: &str) -> Self {
        self.bucket.name = Arc::from(name);
        self
    }

    /// Nothing is applied unless this holds of the key.
    pub fn check(mut self, key: impl AsRef<[u8]>, expect: impl Into<Expect>) -> Self {
        let (expect, name) = (expect.into().into(), self.name(key));
        self.has_key_clash |= self.parts.get(&name).is_some_and(|(part, _)| part.is_get());
        let (part, _) = self.parts.entry(name).or_default();
        let is_other = part.expect.as_ref().is_some_and(|earlier| *earlier != expect);
        // Checks run before changes, but the caller put this check after a change.
        self.has_key_clash |= is_other || part.update.is_some();
        part.expect = Some(expect);
        self
    }

    /// Reads a key, see [`Committed::siblings`]. It can be neither checked nor changed then.
    pub fn get(mut self, key: impl AsRef<[u8]>) -> Self {
        let name = self.name(key);
        self.has_key_clash |= !self.parts.entry(name).or_default().0.is_get();
        self
    }

    /// Puts a value.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl IntoBytes) -> Self {
        self.write(key, Body::Value(value.into_bytes()))
    }

    /// Puts a value that expires after this time.
    pub fn put_for(self, key: impl AsRef<[u8]>, value: impl IntoBytes, ttl: Duration) -> Self {
        self.write_for(key, Body::Value(value.into_bytes()), ttl)
    }

    /// The same for a value that may have a media type.
    pub fn write_for(self, key: impl AsRef<[u8]>, body: Body, ttl: Duration) -> Self {
        self.with(key, Update::Write(body), Some(ttl))
    }

    /// Deletes a key.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Self {
        self.write(key, Body::Tombstone)
    }

    /// Puts or deletes, see [`Bucket::write`].
    pub fn write(self, key: impl AsRef<[u8]>, body: Body) -> Self {
        self.with(key, Update::Write(body), None)
    }

    /// Adds to a number, see [`Committed::number`]. On a contended key, this is much faster than a read and a put.
    pub fn incr(self, key: impl AsRef<[u8]>, by: i64) -> Self {
        self.with(key, Update::Modify(Function::Increment(by)), None)
    }

    /// Appends to a value.
    pub fn append(self, key: impl AsRef<[u8]>, tail: impl IntoBytes) -> Self {
        self.with(key, Update::Modify(Function::Append(tail.into_bytes())), None)
    }

    /// Changes a collection, see [`Bucket::edit`]. Several commands on one key are applied in their order.
    pub fn edit(self, key: impl AsRef<[u8]>, command: Command) -> Self {
        self.with(key, Update::Modify(Function::Edit(vec![command])), None)
    }

    /// Pushes an entry to a log.
    pub fn push(self, log: impl AsRef<[u8]>, entry: impl IntoBytes) -> Self {
        self.with(log, Update::Modify(Function::Log(LogChange::Push(vec![entry.into_bytes()]))), None)
    }

    /// The total deadline, instead of the client's.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.bucket.settings.deadline = deadline;
        self
    }

    /// Waits one more round, until the keys have the outcome. Use it if later reads are below `quorum`. Reads from
    /// `quorum` up see a transaction in any case.
    pub fn until_written(mut self) -> Self {
        self.until_written = true;
        self
    }

    /// Makes it a bulk transaction. Only for a gateway, whose node is in the same process.
    #[doc(hidden)]
    pub fn bulk(mut self, bulk: Bulk) -> Self {
        self.bulk = Some(Arc::new(bulk));
        self
    }

    /// Sends the same transaction again whose outcome was unknown. It is applied once at most.
    pub fn retry(mut self, id: TransactionId) -> Self {
        self.sent_before = Some(id);
        self
    }

    /// Returns the outcome of the transaction `id`, which must have the same keys. Resolves it if it is still open.
    ///
    /// # Errors
    /// It had other keys, or too few replicas have answered.
    pub async fn outcome(self, id: TransactionId) -> Result<Fate, Error> {
        let budget = self.bucket.inner.clock.budget(self.bucket.settings.deadline);
        let commit = self.retry(id);
        let keys = commit.keys(Verb::Settle, budget).await?;
        let request = SettleRequest { id: id.op, keys, micros_left: 0 };
        let sent = commit.send(&request, Verb::Settle, budget).await?;
        let sent = sent.inspect_err(|_| commit.remember(id));
        sent.map(Fate::from).map_err(|ended| ended.into_error(commit.operation(Verb::Settle, None), budget))
    }

    /// Keeps its keys for [`Error::settle`].
    fn remember(&self, id: TransactionId) {
        let UnknownTransactions { all, keys } = &mut *self.bucket.inner.unknown_transactions.lock();
        all.push_back((id, self.parts.keys().cloned().collect()));
        *keys += self.parts.len();
        while *keys > UNKNOWN_KEYS_MAX
            && let Some((_, names)) = all.pop_front()
        {
            *keys -= names.len();
        }
    }

    /// With the keys of a remembered transaction, and its id.
    pub(crate) fn with_keys_of(self, op: OpId) -> Option<(Self, TransactionId)> {
        let (id, names) =
            self.bucket.inner.unknown_transactions.lock().all.iter().rfind(|(id, _)| id.op == op)?.clone();
        Some((Self { parts: names.into_iter().map(|name| (name, Default::default())).collect(), ..self }, id))
    }

    pub(crate) fn name(&self, key: impl AsRef<[u8]>) -> Name {
        (Arc::clone(&self.bucket.name), Bytes::copy_from_slice(key.as_ref()))
    }

    fn with(mut self, key: impl AsRef<[u8]>, update: Update, ttl: Option<Duration>) -> Self {
        self.update(key, update, ttl);
        self
    }

    pub(crate) fn update(&mut self, key: impl AsRef<[u8]>, update: Update, ttl: Option<Duration>) {
        let name = self.name(key);
        self.has_key_clash |= self.parts.get(&name).is_some_and(|(part, _)| part.is_get());
        let (part, expires) = self.parts.entry(name).or_default();
        if matches!(update, Update::Write(_)) {
            *expires = ttl;
        }
        part.update = match part.update.take() {
            Some(earlier) => combined(earlier, update),
            None => Some(update),
        };
        self.has_key_clash |= part.update.is_none();
    }

    fn verb(&self) -> Verb {
        if self.parts.values().all(|(part, _)| part.update.is_none()) { Verb::Snapshot } else { Verb::Commit }
    }

    pub(crate) fn operation(&self, verb: Verb, op: Option<OpId>) -> Box<Operation> {
        let (bucket, key) = self.parts.keys().next().cloned().unwrap_or_else(|| self.name(""));
        let subject =
            if self.parts.len() > 1 { Subject::Several(key, self.parts.len() - 1) } else { Subject::Key(key) };
        let operation = operation(verb, subject, &bucket, Some(Level::Linearizable));
        let before = self.sent_before.map(|id| id.op);
        Box::new(Operation { op: op.or(before), was_sent_before: before.is_some(), ..operation })
    }

    pub(crate) fn invalid(&self, verb: Verb, reason: Reason) -> Error {
        Error::Invalid { operation: self.operation(verb, None), reason: Box::new(reason) }
    }

    /// Validates the transaction, and returns its keys with their bucket ids.
    async fn keys(&self, verb: Verb, budget: Budget) -> Result<Vec<KeyName>, Error> {
        let mut keys = Vec::with_capacity(self.parts.len());
        for (bucket, key) in self.parts.keys() {
            let found = self.bucket.inner.bucket(bucket, budget).await;
            keys.push(KeyName { bucket: found.map_err(|reason| self.invalid(verb, reason))?.1.id, key: key.clone() });
        }
        let parts: Vec<Part> = self.parts.values().map(|(part, _)| part.clone()).collect();
        let check = if self.bulk.is_some() { check_bulk } else { check_transaction };
        check(&keys, &parts).map_err(|reason| self.invalid(verb, reason))?;
        if self.has_key_clash {
            return Err(self.invalid(verb, Reason::Excess(Excess::KeyTwice)));
        }
        if self.sent_before.is_some_and(|id| id.digest != digest(&keys)) {
            return Err(self.invalid(verb, Reason::OtherKeys));
        }
        Ok(keys)
    }

    /// Sends a request to the replicas of the first key.
    async fn send<R: Request>(
        &self,
        request: &R,
        verb: Verb,
        budget: Budget,
    ) -> Result<Result<R::Reply, Ended>, Error> {
        let Bucket { inner, settings, .. } = &self.bucket;
        let (bucket, key) = self.parts.keys().next().expect("it has a key");
        let (snapshot, info) = inner.bucket(bucket, budget).await.map_err(|reason| self.invalid(verb, reason))?;
        if settings.via.is_some_and(|via| !snapshot.links.contains_key(&via)) {
            return Err(Error::UnknownNode { operation: self.operation(verb, None) });
        }
        let partition = snapshot.ring.partitions().of_key(key);
        Ok(inner.run(request, (&snapshot, &info), partition, settings.via, budget).await)
    }

    /// Sends the transaction. Retries under a new id if a competing operation aborts it.
    pub(crate) async fn run(&self, budget: Budget) -> Result<Committed, TransactionError> {
        let verb = self.verb();
        let keys = self.keys(verb, budget).await?;
        let inner = &self.bucket.inner;
        for (key, ((bucket, _), (part, _))) in keys.iter().zip(&self.parts) {
            if self.sent_before.is_none() && part.update.is_some() && inner.to_settle(key).is_some() {
                let (snapshot, info) =
                    inner.bucket(bucket, budget).await.map_err(|reason| self.invalid(verb, reason))?;
                let settled =
                    Box::pin(inner.settle_first(key, (&snapshot, &info), self.bucket.settings.via, budget)).await;
                settled.map_err(|ended| ended.into_error(self.operation(verb, None), budget))?;
            }
        }
        let (digest, mut after_ms) = (digest(&keys), 0);
        let part = |(key, (part, ttl)): (KeyName, &(Part, Option<Duration>))| {
            Ok(KeyPart { key, part: part.clone(), ttl_ms: ttl.map(ttl_ms).transpose()? })
        };
        let parts: Result<_, Reason> = keys.into_iter().zip(self.parts.values()).map(part).collect();
        let parts: Vec<KeyPart> = parts.map_err(|reason| self.invalid(verb, reason))?;
        let (since_ms, until_written) =
            (self.since_ms.unwrap_or_else(|| self.bucket.inner.now_ms()), self.until_written);
        loop {
            let mut slot = self.slot(verb, after_ms)?;
            let (op, attempt) = (slot.op, Attempt(self.sent_before.is_some().into()));
            let (parts, bulk) = (parts.clone(), self.bulk.clone());
            let request = CommitRequest {
                id: op,
                attempt,
                since_ms,
                parts,
                until_written,
                micros_left: 0,
                bulk,
                shows_newest: false,
            };
            let sent = self.send(&request, verb, budget).await?;
            slot.is_known = !sent.as_ref().is_err_and(|ended| ended.outcome == Outcome::Unknown);
            let key = |index: usize| self.parts.keys().nth(index).map(|(_, key)| key.clone()).unwrap_or_default();
            let may_reissue = slot.inner.is_some() && budget.micros_left() > 0;
            match sent {
                Ok(CommitReply::Committed(replies)) => {
                    let keys = self.parts.keys().cloned().zip(replies).collect();
                    return Ok(Committed { id: TransactionId { op, digest }, home: Arc::clone(&self.home), keys });
                }
                Ok(CommitReply::Aborted(Aborted::Conflict(index))) => {
                    return Err(TransactionError::Conflict { key: key(index) });
                }
                Ok(CommitReply::Aborted(Aborted::Inapplicable(_, Inapplicable::LogFull))) if may_reissue => {
                    sleep(LOG_FULL_PAUSE).await;
                }
                Ok(CommitReply::Aborted(Aborted::Inapplicable(index, why))) => {
                    return Err(TransactionError::Inapplicable { key: key(index), why });
                }
                Ok(CommitReply::Aborted(Aborted::Settled)) if may_reissue => {}
                Ok(CommitReply::Aborted(Aborted::Settled)) => return Err(TransactionError::Aborted),
                Err(Ended { forgotten_until_ms: Some(until_ms), .. }) if may_reissue => after_ms = until_ms,
                Err(ended) => {
                    let error = ended.into_error(self.operation(verb, Some(op)), budget);
                    let id = (error.outcome() == Outcome::Unknown).then_some(TransactionId { op, digest });
                    id.inspect(|id| self.remember(*id));
                    return Err(TransactionError::Failed { error, id });
                }
            }
        }
    }

    fn slot(&self, verb: Verb, after_ms: u64) -> Result<SlotGuard<'_>, Error> {
        if let Some(op) = self.sent_before.map(|id| id.op).or(self.bucket.settings.new_op.as_deref().copied()) {
            return Ok(SlotGuard { op, inner: None, is_known: false });
        }
        let inner = &*self.bucket.inner;
        // Use few request slots, whatever the keys: each key remembers one operation per slot.
        let issued = inner.transaction_lanes.lock().issue(b"", inner.now_ms().max(after_ms.saturating_add(1)));
        let op = issued.map_err(|source| Error::TooManyWrites { operation: self.operation(verb, None), source })?;
        Ok(SlotGuard { op, inner: Some(inner), is_known: false })
    }
}

/// One update that does what two do after each other, if there is one.
fn combined(earlier: Update, later: Update) -> Option<Update> {
    use Function as F;
    use Update::{Modify, Write};
    Some(match (earlier, later) {
        (_, Write(body)) => Write(body),
        (Modify(F::Increment(first)), Modify(F::Increment(second))) => Modify(F::Increment(first.checked_add(second)?)),
        (Write(body), Modify(F::Increment(by))) => Write(body.holding(incremented(body.value(), by)?)),
        (Modify(F::Append(head)), Modify(F::Append(tail))) => {
            Modify(F::Append(joined(head.into(), tail.into()).into()))
        }
        (Write(mut body), Modify(F::Append(tail))) => {
            let head = body.value().cloned().unwrap_or_default();
            // Bytes that have one owner grow in place.
            body = body.holding(Bytes::new());
            Write(body.holding(joined(head.into(), tail.into()).into()))
        }
        (Modify(F::Log(LogChange::Push(first))), Modify(F::Log(LogChange::Push(second)))) => {
            Modify(F::Log(LogChange::Push(joined(first, second))))
        }
        (Modify(F::Edit(first)), Modify(F::Edit(second))) => Modify(F::Edit(joined(first, second))),
        _ => return None,
    })
}

/// Does not copy `head`: many steps on one key would take quadratic time.
fn joined<T>(mut head: Vec<T>, tail: Vec<T>) -> Vec<T> {
    head.extend(tail);
    head
}

pub(crate) fn incremented(value: Option<&Bytes>, by: i64) -> Option<Bytes> {
    Some(value.map_or(Ok(0), |value| number(value)).ok()?.checked_add(by)?.to_string().into())
}

/// Holds the request slot of a running transaction.
struct SlotGuard<'a> {
    op: OpId,
    /// The client that owns the slot. `None` if the caller has given the id.
    inner: Option<&'a Inner>,
    /// Whether the outcome is known. If not, the slot is retired, so that the keys remember the transaction.
    is_known: bool,
}

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        match self.inner.map(|inner| inner.transaction_lanes.lock()) {
            Some(mut slots) if self.is_known => slots.release(&self.op),
            Some(mut slots) => slots.give_up(&self.op),
            None => {}
        }
    }
}

impl IntoFuture for Commit {
    type Output = Result<Committed, TransactionError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move { self.run(self.bucket.inner.clock.budget(self.bucket.settings.deadline)).await }.boxed()
    }
}

/// What a committed transaction has done and found.
///
/// A retry that comes long after the commit may find that a key remembers nothing of it. That key has no answer here.
#[derive(Clone, Debug)]
pub struct Committed {
    id: TransactionId,
    home: Arc<str>,
    keys: BTreeMap<Name, Option<KeyReply>>,
}

impl Committed {
    /// The transaction id.
    pub fn id(&self) -> TransactionId {
        self.id
    }

    /// Selects the bucket whose keys the other methods refer to. The default is the one the transaction began with.
    #[must_use]
    pub fn bucket(self, name: &str) -> Self {
        Self { home: Arc::from(name), ..self }
    }

    /// The version of a key right after it.
    pub fn token(&self, key: impl AsRef<[u8]>) -> Option<Token> {
        Some(self.reply(key)?.token.into())
    }

    /// The sum of an increment, the length after an append, or the position of the first entry of a push.
    pub fn number(&self, key: impl AsRef<[u8]>) -> Option<i64> {
        number(self.reply(key)?.result.as_ref()?).ok()
    }

    /// The values of a key that it got. A transaction that also writes has none if a retry found it committed.
    pub fn siblings(&self, key: impl AsRef<[u8]>) -> Option<&[Sibling]> {
        self.reply(key)?.siblings.as_deref()
    }

    /// The newest of them, if there is one.
    pub fn value(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        Some(&self.siblings(key)?.last()?.value)
    }

    fn reply(&self, key: impl AsRef<[u8]>) -> Option<&KeyReply> {
        self.keys.get(&(Arc::clone(&self.home), Bytes::copy_from_slice(key.as_ref())))?.as_ref()
    }
}

/// Why a transaction is not known to be committed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// A check did not hold, or a key has changed since it was read.
    #[error("{} is not as the transaction expects it. not applied", KeyText(key))]
    Conflict {
        /// The key.
        key: Bytes,
    },
    /// A function does not apply to what a key holds.
    #[error("{}: {why}. not applied", KeyText(key))]
    Inapplicable {
        /// The key.
        key: Bytes,
        /// Why.
        why: Inapplicable,
    },
    /// A competing operation on its keys aborted it.
    #[error("the transaction was aborted by others that wanted its keys. not applied")]
    Aborted,
    /// A key that was read as one value has several.
    #[error(transparent)]
    Siblings(#[from] Conflict),
    /// It was refused, or got no answer.
    #[error("{error}")]
    Failed {
        /// What happened.
        error: Error,
        /// Its id, if it may have been applied: for [`Commit::retry`] and [`Commit::outcome`].
        id: Option<TransactionId>,
    },
    /// Every try has met a conflict. See [`Transaction::report_contention`](crate::Transaction::report_contention).
    #[error("the transaction ran out of time after try {tries}: others kept changing {}. not applied", KeyText(key))]
    Contended {
        /// The key of the last conflict.
        key: Bytes,
        /// How often it was tried.
        tries: u32,
    },
}

impl TransactionError {
    /// True when nothing was applied, and the transaction may succeed if it is run again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Failed { error, .. } => error.is_retryable() && error.outcome() == Outcome::NotApplied,
            _ => matches!(self, Self::Aborted | Self::Contended { .. }),
        }
    }

    /// What is known of its effect.
    pub fn outcome(&self) -> Outcome {
        if let Self::Failed { error, .. } = self { error.outcome() } else { Outcome::NotApplied }
    }
}

impl From<Error> for TransactionError {
    fn from(error: Error) -> Self {
        Self::Failed { error, id: None }
    }
}

/// The id of a transaction. It ends with a digest of the keys, because any other key would report it as aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TransactionId {
    op: OpId,
    digest: u32,
}

/// The text is not a transaction id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is no transaction id; write the one that an error or --output json gave, in its five parts")]
pub struct TransactionIdTextError {
    /// What was written.
    pub text: String,
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:08x}", self.op, self.digest)
    }
}

impl FromStr for TransactionId {
    type Err = TransactionIdTextError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read = |(op, digest): (&str, &str)| {
            Some(Self { op: op.parse().ok()?, digest: u32::from_str_radix(digest, 16).ok()? })
        };
        text.rsplit_once('.').and_then(read).ok_or_else(|| TransactionIdTextError { text: text.to_owned() })
    }
}
