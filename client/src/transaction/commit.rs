//! Transaction commit: checks and changes of several keys, of any buckets, in one request.
//!
//! **Promise.** A transaction is applied completely or not at all, and only once, however often it is sent.
//! Transactions and linearizable operations have one order that agrees with real time.

mod named;

use std::collections::{BTreeMap, VecDeque};
use std::future::IntoFuture;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::api::collection::Command;
use quorate_protocol::api::failure::{Excess, Outcome, Reason};
use quorate_protocol::api::validate::{check_bulk, check_transaction};
use quorate_protocol::client::idempotency::VISIBLE_PREFIX;
use quorate_protocol::paxos::Function;
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::transaction::bulk::Bulk;
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::receipt::is_receipt;
use quorate_protocol::transaction::votes::{KeyName, Part, Update, digest};
use quorate_protocol::{Attempt, Body, Level, OpId};
use quorate_rpc::kv::{Aborted, CommitReply, CommitRequest, KeyPart, KeyReply, SettleRequest};
use serde::Serialize;
use tokio::time::sleep;

use super::outcome::{Committed, TransactionError, TransactionId};
use super::updates::{Expiry, ONLY_EXPIRY, combined};
use crate::bucket::{Bucket, at_once};
use crate::client::Inner;
use crate::error::{Error, Operation, Subject, Verb};
use crate::kv::change::Expect;
use crate::kv::fate::Fate;
use crate::kv::json::{self, Unencodable};
use crate::kv::query::Ask;
use crate::kv::token::Token;
use crate::kv::value::IntoBytes;
use crate::operation::clock::Budget;
use crate::operation::driver::{Ended, Request};
use crate::operation::{operation, ttl_ms};

/// A bucket and a key.
pub(crate) type Name = (Arc<str>, Bytes);

/// Pause before a transaction is tried again that has found a log full.
const LOG_FULL_PAUSE: Duration = Duration::from_millis(5);

/// The most keys, in total, of the transactions with an unknown outcome that a client remembers.
const UNKNOWN_KEYS_MAX: usize = 16_384;

/// The transactions whose outcome is unknown, with their keys, oldest first.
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
    pub(crate) parts: BTreeMap<Name, (Part, Expiry)>,
    /// Whether some key was used in two ways that do not go together.
    has_key_clash: bool,
    sent_before: Option<TransactionId>,
    pub(crate) since_ms: Option<u64>,
    until_written: bool,
    has_plain_puts: bool,
    bulk: Option<Arc<Bulk>>,
    /// The idempotency keys whose receipts are not among the parts yet.
    idempotency_keys: Vec<Bytes>,
    /// The keys of the receipts among the parts, in the bucket `home`.
    receipts: Vec<Bytes>,
    /// Whether `sent_before` has the digest of the keys. A gateway's client knows only the operation id.
    has_digest: bool,
    unencodable: Unencodable,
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
            has_plain_puts: false,
            bulk: None,
            idempotency_keys: Vec::new(),
            receipts: Vec::new(),
            has_digest: true,
            unencodable: None,
        }
    }

    /// The keys that follow are of this bucket.
    pub fn bucket(mut self, name: &str) -> Self {
        self.bucket.name = Arc::from(name);
        self
    }

    /// Adds a check: the transaction applies nothing unless the key is in the state `expect`.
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

    /// Reads a key, see [`Committed::siblings`]. The transaction can then neither check nor change that key.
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

    /// Puts a value as JSON. If the value cannot be encoded, the transaction fails.
    pub fn put_json(mut self, key: impl AsRef<[u8]>, value: &(impl Serialize + ?Sized)) -> Self {
        let body = self.encode(value);
        self.write(key, body)
    }

    /// Writes a value that expires after `ttl`, like [`put_for`](Self::put_for), but the value may have a media type.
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

    /// Adds to a number, and has the key expire after `ttl` unless it has an expiry.
    pub fn incr_for(self, key: impl AsRef<[u8]>, by: i64, ttl: Duration) -> Self {
        let mut commit = self.incr(&key, by);
        commit.set_expiry(key, Expiry::AfterFirstCount(ttl));
        commit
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

    /// Lets a key expire after `ttl`, if the key has a value after the transaction. The transaction may also increment
    /// the key, append to it or edit its collection, before or after this call. Only a later put or delete of the key
    /// replaces the expiry.
    pub fn expire(mut self, key: impl AsRef<[u8]>, ttl: Duration) -> Self {
        self.set_expiry(key, Expiry::After(ttl));
        self
    }

    /// Removes the expiry of a key, under the same rules by which [`expire`](Self::expire) sets one.
    pub fn persist(mut self, key: impl AsRef<[u8]>) -> Self {
        self.set_expiry(key, Expiry::Never);
        self
    }

    /// Guards the transaction with a fencing token: nothing is applied if a key that the transaction writes was written
    /// with a greater token. See [`Write::fence`](crate::Write::fence) and [`TransactionError::is_fenced`].
    pub fn fence(mut self, fence: impl Into<Token>) -> Self {
        self.bucket.settings.fence(fence.into());
        self
    }

    /// Names the transaction by the caller's own text, such as an order number. It is applied once, whichever process
    /// of this user repeats it within 24 hours: a repeat succeeds and changes nothing, see [`Committed::is_repeat`].
    /// The same text with other changes fails with [`Error::IdempotencyKeyReused`].
    ///
    /// The text belongs to the bucket that the transaction began with.
    pub fn idempotency_key(mut self, text: impl AsRef<[u8]>) -> Self {
        self.idempotency_keys.push(Bytes::copy_from_slice(text.as_ref()));
        self
    }

    /// The total deadline, instead of the client's.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.bucket.settings.set_deadline(deadline);
        self
    }

    /// Makes the commit wait one more round, until the keys have stored the outcome. Use this option if later reads are
    /// below `quorum`. Reads from `quorum` up see a transaction in any case.
    pub fn until_written(mut self) -> Self {
        self.until_written = true;
        self
    }

    /// For gateways: makes each put without a check a plain put, which leaves one value beside a concurrent plain put.
    #[doc(hidden)]
    pub fn with_plain_puts(self, has_plain_puts: bool) -> Self {
        Self { has_plain_puts, ..self }
    }

    /// Makes this a bulk transaction. Only for a gateway, whose node is in the same process.
    #[doc(hidden)]
    pub fn bulk(mut self, bulk: Bulk) -> Self {
        self.bulk = Some(Arc::new(bulk));
        self
    }

    /// Retries the transaction `id`, whose outcome was unknown. The transaction is applied at most once.
    pub fn retry(mut self, id: TransactionId) -> Self {
        self.sent_before = Some(id);
        self
    }

    /// For gateways: like [`retry`](Self::retry), for a transaction of which the caller has only the operation id.
    #[doc(hidden)]
    pub fn retry_op(self, op: OpId) -> Self {
        Self { has_digest: false, ..self.retry(TransactionId { op, digest: 0 }) }
    }

    /// Returns the outcome of the transaction `id`, which must have the same keys. Resolves it if it is still open.
    ///
    /// # Errors
    /// The transaction `id` had other keys, or too few replicas have answered.
    pub async fn outcome(self, id: TransactionId) -> Result<Fate, Error> {
        let budget = self.bucket.inner.budget(self.bucket.settings.deadline);
        let commit = Box::pin(self.retry(id).with_receipts(budget)).await?;
        let keys = commit.keys(Verb::Settle, budget).await?;
        let request = SettleRequest { id: id.op, keys, micros_left: 0 };
        let sent = commit.send(&request, Verb::Settle, budget).await?;
        let sent = sent.inspect_err(|_| commit.remember(id));
        sent.map(Fate::from).map_err(|ended| ended.into_error(commit.operation(Verb::Settle, None), budget))
    }

    /// Stores the transaction's keys in the client, for [`Error::settle`].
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

    /// Looks up the remembered transaction with the operation id `op`. Returns a commit with that transaction's keys,
    /// and the transaction's id.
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
            *expires = ttl.map_or(Expiry::OfUpdate, Expiry::After);
        }
        part.update = match part.update.take() {
            Some(earlier) => combined(earlier, update),
            None => Some(update),
        };
        self.has_key_clash |= part.update.is_none();
    }

    pub(super) fn set_expiry(&mut self, key: impl AsRef<[u8]>, expiry: Expiry) {
        let name = self.name(key);
        self.has_key_clash |= self.parts.get(&name).is_some_and(|(part, _)| part.is_get());
        let (part, expires) = self.parts.entry(name).or_default();
        part.update.get_or_insert(ONLY_EXPIRY);
        if !matches!((*expires, expiry), (Expiry::After(_) | Expiry::AfterFirstCount(_), Expiry::AfterFirstCount(_))) {
            *expires = expiry;
        }
    }

    /// The body of a JSON value. An error waits for the commit.
    pub(super) fn encode(&mut self, value: &(impl Serialize + ?Sized)) -> Body {
        let (body, unencodable) = json::body(value);
        self.unencodable = self.unencodable.take().or(unencodable);
        body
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

    pub(super) fn unsupported(&self, option: &'static str) -> Error {
        Error::Unsupported { operation: self.operation(Verb::Commit, None), option }
    }

    /// Builds the part of the request for one key, including the expiry and the fencing token.
    fn key_part(&self, key: KeyName, (part, expiry): &(Part, Expiry)) -> Result<KeyPart, Error> {
        let Part { expect, mut update } = part.clone();
        if let Some(Update::Write(body)) = &update
            && self.has_plain_puts
            && expect.as_ref().and_then(quorate_protocol::paxos::Expect::of_values).is_none()
        {
            update = Some(Update::Blind(body.clone()));
        }
        if let (Some(Update::Modify(Function::Increment(by))), Expiry::AfterFirstCount(_)) = (&update, expiry)
            && self.bucket.inner.has_receipts.load(Ordering::Relaxed)
        {
            update = Some(Update::Modify(Function::IncrementWithin(*by, None)));
        }
        if *expiry != Expiry::OfUpdate {
            let expiring = update.and_then(|update| update.until(None));
            update = Some(expiring.ok_or_else(|| self.unsupported("expiry for a log"))?);
        }
        // A fence outlives the value, so a fenced receipt would never go.
        if let Some(fence) =
            self.bucket.settings.fence.filter(|_| !is_receipt(&key.key) && !key.key.starts_with(VISIBLE_PREFIX))
        {
            update = update.map(|update| update.fenced(fence.into()));
        }
        let ttl = if let Expiry::After(ttl) | Expiry::AfterFirstCount(ttl) = expiry { Some(*ttl) } else { None };
        let ttl_ms = ttl.map(ttl_ms).transpose().map_err(|reason| self.invalid(Verb::Commit, reason))?;
        Ok(KeyPart { key, part: Part { expect, update }, ttl_ms })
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
        if self.sent_before.is_some_and(|id| self.has_digest && id.digest != digest(&keys)) {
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

    /// Commits the transaction, and keeps the promises of its session.
    pub(crate) async fn run(&self, budget: Budget) -> Result<Committed, TransactionError> {
        if let Some(problem) = self.unencodable.clone() {
            return Err(Error::Json { operation: self.operation(Verb::Commit, None), problem }.into());
        }
        let Some(session) = &self.bucket.settings.session else { return self.commit(budget).await };
        if !session.has_room(self.parts.keys().filter(|(_, key)| !is_receipt(key))) {
            return Err(Error::SessionFull { operation: self.operation(self.verb(), None) }.into());
        }
        // An eventual write of the session may be on one replica only. This read brings it to a majority.
        Box::pin(self.read_in_session(|name, part| part.is_get() && session.knows(name))).await?;
        let committed = Box::pin(self.commit(budget)).await?;
        let Err(error) = Box::pin(self.read_in_session(|(_, key), _| !is_receipt(key))).await else {
            return Ok(committed);
        };
        if self.verb() == Verb::Snapshot {
            return Err(error.into());
        }
        // A success would promise that the session sees the writes. A retry under the id is safe, and reads again.
        let (id, micros) = (committed.id(), budget.elapsed_micros());
        let (operation, asked) = (self.operation(Verb::Commit, Some(id.op)), self.bucket.inner.members());
        self.remember(id);
        let error = Error::TimedOut { operation, asked: Vec::from_iter(asked), micros, outcome: Outcome::Unknown };
        Err(TransactionError::Failed { error, id: Some(id) })
    }

    /// Reads some keys at `linearizable`, which enters their versions into the session.
    async fn read_in_session(&self, is_wanted: impl Fn(&Name, &Part) -> bool) -> Result<(), Error> {
        let wanted = self.parts.iter().filter(|(name, (part, _))| is_wanted(name, part));
        let reads = Vec::from_iter(wanted.map(|(name, _)| self.outline(name)));
        at_once(reads.into_iter()).await.into_iter().try_for_each(|read| read.map(drop))
    }

    /// A linearizable read that leaves out the entries of a large collection.
    fn outline(&self, (bucket, key): &Name) -> Ask {
        Bucket { name: Arc::clone(bucket), ..self.bucket.clone() }.query(key, Vec::new()).at_level(Level::Linearizable)
    }

    /// Returns the result of a transaction that a key has refused: a repeat if a receipt exists, or else `error`. The
    /// first run may have changed the keys that the transaction checks, so the key that has refused need not be the
    /// receipt.
    async fn refused(
        &self,
        id: TransactionId,
        error: TransactionError,
        budget: Budget,
    ) -> Result<Committed, TransactionError> {
        let is_repeat = self.is_repeat(budget).await?;
        if is_repeat { Ok(Committed::repeated(id, Arc::clone(&self.home))) } else { Err(error) }
    }

    fn committed(&self, id: TransactionId, replies: Vec<Option<KeyReply>>) -> Committed {
        let answer = |((name, (part, expiry)), mut reply): ((&Name, &(Part, Expiry)), Option<KeyReply>)| {
            // The last command is the expiry, whose result would be mistaken for the result of the caller's command.
            if let Some(reply) = reply.as_mut().filter(|_| *expiry != Expiry::OfUpdate && !part.commands().is_empty()) {
                reply.result = None;
            }
            (name.clone(), reply)
        };
        let keys = self.parts.iter().zip(replies).map(answer).collect();
        Committed::new(id, Arc::clone(&self.home), keys, self.bucket.settings.resolver.as_ref())
    }

    /// Sends the transaction. Retries under a new id if a competing operation aborts it.
    pub(super) async fn commit(&self, budget: Budget) -> Result<Committed, TransactionError> {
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
        if let Some(((_, key), _)) = self.parts.iter().find(|(_, (_, it))| matches!(it, Expiry::AfterFirstCount(_))) {
            // The client learns whether the cluster has version 22.
            let asked = Box::pin(self.bucket.target_of(key.clone()).has_receipts(budget)).await;
            asked.map_err(|error| error.into_failure_of(self.operation(verb, None)))?;
        }
        let (digest, mut after_ms, mut aborts) = (digest(&keys), 0, Aborts::default());
        let parts = keys.into_iter().zip(self.parts.values()).map(|(key, part)| self.key_part(key, part));
        let parts = parts.collect::<Result<Vec<_>, Error>>()?;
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
            let begun = budget.elapsed_micros();
            let sent = self.send(&request, verb, budget).await?;
            slot.is_known = !sent.as_ref().is_err_and(|ended| ended.outcome == Outcome::Unknown);
            let key = |index: usize| self.parts.keys().nth(index).map(|(_, key)| key.clone()).unwrap_or_default();
            let may_reissue = slot.inner.is_some() && budget.micros_left() > 0;
            let id = TransactionId { op, digest };
            match sent {
                Ok(CommitReply::Committed(replies)) => return Ok(self.committed(id, replies)),
                Ok(CommitReply::Aborted(Aborted::Conflict(index))) => {
                    return Box::pin(self.refused(id, TransactionError::Conflict { key: key(index) }, budget)).await;
                }
                Ok(CommitReply::Aborted(Aborted::Inapplicable(_, Inapplicable::LogFull))) if may_reissue => {
                    sleep(LOG_FULL_PAUSE).await;
                }
                Ok(CommitReply::Aborted(Aborted::Inapplicable(index, why))) => {
                    return Box::pin(self.refused(id, TransactionError::Inapplicable { key: key(index), why }, budget))
                        .await;
                }
                Ok(CommitReply::Aborted(Aborted::Settled)) => {
                    aborts.count(budget.elapsed_micros() - begun);
                    if !may_reissue || !aborts.has_time(budget.micros_left()) {
                        return Err(TransactionError::Aborted);
                    }
                }
                Err(Ended { forgotten_until_ms: Some(until_ms), .. }) if may_reissue => after_ms = until_ms,
                Err(ended) => {
                    let error = ended.into_error(self.operation(verb, Some(op)), budget).or_needs_upgrade();
                    return Err(self.failed(error, id, aborts.number > 0));
                }
            }
        }
    }

    /// The error of the last attempt. If aborts have used up a snapshot's time, they are the cause, and no slow node.
    fn failed(&self, error: Error, id: TransactionId, was_aborted: bool) -> TransactionError {
        let is_late =
            matches!(error, Error::TimedOut { .. }) || matches!(error.reason(), Some(Reason::TimedOut { .. }));
        if was_aborted && is_late && self.verb() == Verb::Snapshot {
            return TransactionError::Aborted;
        }
        let id = (error.outcome() == Outcome::Unknown).then_some(id);
        id.inspect(|id| self.remember(*id));
        TransactionError::Failed { error, id }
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

/// The attempts of a transaction that were aborted.
#[derive(Default)]
struct Aborts {
    number: usize,
    shortest_micros: u64,
}

impl Aborts {
    fn count(&mut self, micros: u64) {
        self.shortest_micros = if self.number == 0 { micros } else { micros.min(self.shortest_micros) };
        self.number += 1;
    }

    /// Whether another attempt is likely to end in time. One that meets the deadline has an unknown outcome, which is
    /// worse than an abort. A single abort says little: that attempt may have waited for a dead client's keys.
    fn has_time(&self, micros_left: u64) -> bool {
        self.number < 2 || micros_left > 2 * self.shortest_micros
    }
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
        let run = async move {
            let budget = self.bucket.inner.budget(self.bucket.settings.deadline);
            let commit =
                if self.idempotency_keys.is_empty() { self } else { Box::pin(self.with_receipts(budget)).await? };
            commit.run(budget).await
        };
        run.boxed()
    }
}
