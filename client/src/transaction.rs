//! Transactions. This module has optimistic transactions; `commit` has transactions of a single request, `outcome`
//! their results, and `log` the logs with their consumers.
//!
//! A [`Transaction`] reads each key at `linearizable`, and buffers its writes. The commit checks that no key it read
//! has changed. Only that proves the reads consistent, so the check also runs before the caller's error is returned.

pub(crate) mod commit;
pub(crate) mod drafts;
pub(crate) mod log;
pub(crate) mod outcome;
pub(crate) mod receipt;
mod updates;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::api::failure::{Excess, Reason};
use quorate_protocol::client::idempotency::CLAIMED;
use quorate_protocol::paxos::state::{Inapplicable, number};
use quorate_protocol::paxos::{Expect, Function};
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::receipt::TTL;
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::{Body, Level};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::bucket::Bucket;
use crate::error::{Error, Verb};
use crate::kv::get::Read;
use crate::kv::value::IntoBytes;
use crate::operation::clock::Budget;
use crate::transaction::commit::{Commit, Name};
use crate::transaction::drafts::Drafts;
use crate::transaction::outcome::TransactionError;
use crate::transaction::updates::{Expiry, incremented};
use crate::{Hash, List, Set, SortedSet};

/// The most times that the back-off factor doubles. After a conflict the client backs off in proportion to the duration
/// of the try.
const DOUBLINGS_MAX: u32 = 6;

/// One try of an optimistic transaction: the keys that it has read, and the writes that it will commit.
#[derive(Debug)]
pub struct Transaction {
    pub(crate) commit: Commit,
    read: BTreeMap<Name, Read>,
    drafts: Arc<Drafts>,
    reports_contention: bool,
    budget: Budget,
}

impl Transaction {
    /// The keys that follow are of this bucket.
    pub fn bucket(&mut self, name: &str) -> &mut Self {
        self.commit.bucket.name = Arc::from(name);
        self
    }

    /// Reads a key as it was before this transaction, with all its siblings.
    ///
    /// # Errors
    /// The key could not be read.
    pub async fn read(&mut self, key: impl AsRef<[u8]>) -> Result<&Read, TransactionError> {
        let name = self.commit.name(key);
        if !self.read.contains_key(&name) {
            let get = self.commit.bucket.get(&name.1).at_level(Level::Linearizable);
            let read = get.deadline(self.budget.total_left()).await?;
            self.drafts.with(name.clone(), |draft| draft.saw(read.token()));
            self.read.insert(name.clone(), read);
        }
        Ok(&self.read[&name])
    }

    /// Returns the value of a key, including the changes that this transaction has made to the key so far.
    ///
    /// # Errors
    /// The key could not be read, has siblings, or holds a collection that is too large for a value.
    pub async fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, TransactionError> {
        let name = self.commit.name(key);
        if self.drafts.with(name.clone(), |draft| draft.is_edited()) == Some(true) {
            return Err(TransactionError::Inapplicable { key: name.1, why: Inapplicable::WrongType });
        }
        let function = match self.commit.parts.get(&name).and_then(|(part, _)| part.update.clone()) {
            Some(Update::Write(body)) => return Ok(body.value().cloned()),
            update => update.as_ref().and_then(Update::function).cloned(),
        };
        let read = self.read(&name.1).await?;
        let value = read.single()?;
        if read.outline().is_some() {
            return Err(TransactionError::Inapplicable { key: name.1, why: Inapplicable::WrongType });
        }
        match function {
            None | Some(Function::Expire(_)) => Ok(value),
            Some(Function::Increment(by)) => {
                incremented(value.as_ref(), by).map(Some).ok_or_else(|| no_number(&name.1))
            }
            Some(Function::Append(tail)) => Ok(Some([value.unwrap_or_default(), tail].concat().into())),
            Some(_) => Err(self.commit.invalid(Verb::Commit, Reason::Excess(Excess::KeyTwice)).into()),
        }
    }

    /// Returns the value of a key as a number, including this transaction's changes. A key without a value counts as 0.
    ///
    /// # Errors
    /// As for [`Transaction::get`], or the value is not a number.
    pub async fn number(&mut self, key: impl AsRef<[u8]>) -> Result<i64, TransactionError> {
        let Some(value) = self.get(key.as_ref()).await? else { return Ok(0) };
        number(&value).ok().ok_or_else(|| no_number(key.as_ref()))
    }

    /// The value of a key, decoded from JSON.
    ///
    /// # Errors
    /// As for [`Transaction::get`], or the value is not JSON of this type.
    pub async fn json<T: DeserializeOwned>(&mut self, key: impl AsRef<[u8]>) -> Result<Option<T>, TransactionError> {
        let Some(value) = self.get(key.as_ref()).await? else { return Ok(None) };
        serde_json::from_slice(&value).map(Some).map_err(|problem| {
            let target = self.commit.bucket.target_of(Bytes::copy_from_slice(key.as_ref()));
            Error::Json { operation: target.operation(Verb::Get, None, None), problem: Arc::new(problem) }.into()
        })
    }

    /// Claims an idempotency key for this transaction: the caller's own name for it, such as an order number. Returns
    /// false if a transaction with that name was committed in the last 24 hours; the caller should then change nothing.
    /// See [`Commit::idempotency_key`].
    ///
    /// # Errors
    /// The idempotency key is empty, or its receipt could not be read.
    pub async fn claim(&mut self, idempotency_key: impl AsRef<[u8]>) -> Result<bool, TransactionError> {
        if idempotency_key.as_ref().is_empty() {
            return Err(self.commit.unsupported("empty idempotency key").into());
        }
        let bucket = self.commit.bucket.clone().deadline(self.budget.total_left());
        let receipt = bucket.receipt_key(idempotency_key.as_ref()).await?;
        let is_first = self.get(&receipt).await?.is_none();
        if is_first {
            self.put_for(receipt, CLAIMED, TTL);
        }
        Ok(is_first)
    }

    /// Puts a value as JSON. If the value cannot be encoded, the commit fails.
    pub fn put_json(&mut self, key: impl AsRef<[u8]>, value: &(impl Serialize + ?Sized)) -> &mut Self {
        let body = self.commit.encode(value);
        self.write(key, body)
    }

    /// Has a key expire after this time, see [`Commit::expire`].
    pub fn expire(&mut self, key: impl AsRef<[u8]>, ttl: Duration) -> &mut Self {
        self.commit.set_expiry(key, Expiry::After(ttl));
        self
    }

    /// Has a key stay, see [`Commit::persist`].
    pub fn persist(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.commit.set_expiry(key, Expiry::Never);
        self
    }

    /// Puts a value.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl IntoBytes) -> &mut Self {
        self.write(key, Body::Value(value.into_bytes()))
    }

    /// Puts a value that expires after this time.
    pub fn put_for(&mut self, key: impl AsRef<[u8]>, value: impl IntoBytes, ttl: Duration) -> &mut Self {
        self.update(key, Update::Write(Body::Value(value.into_bytes())), Some(ttl))
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.write(key, Body::Tombstone)
    }

    /// Puts or deletes, see [`Bucket::write`].
    pub fn write(&mut self, key: impl AsRef<[u8]>, body: Body) -> &mut Self {
        self.update(key, Update::Write(body), None)
    }

    /// Adds to a number. Concurrent changes of the key conflict only if this transaction reads it.
    pub fn incr(&mut self, key: impl AsRef<[u8]>, by: i64) -> &mut Self {
        self.modify(key, Function::Increment(by))
    }

    /// Adds to a number, and has the key expire after `ttl` unless it has an expiry.
    pub fn incr_for(&mut self, key: impl AsRef<[u8]>, by: i64, ttl: Duration) -> &mut Self {
        self.incr(&key, by).commit.set_expiry(key, Expiry::AfterFirstCount(ttl));
        self
    }

    /// Appends to a value.
    pub fn append(&mut self, key: impl AsRef<[u8]>, tail: impl IntoBytes) -> &mut Self {
        self.modify(key, Function::Append(tail.into_bytes()))
    }

    /// Pushes an entry to a log.
    pub fn push(&mut self, log: impl AsRef<[u8]>, entry: impl IntoBytes) -> &mut Self {
        self.modify(log, Function::Log(LogChange::Push(vec![entry.into_bytes()])))
    }

    /// The hash under a key, within this transaction. Each of its calls counts as a read of the key.
    pub fn hash(&self, key: impl AsRef<[u8]>) -> Hash {
        self.drafted().hash(key)
    }

    /// The set under a key, within this transaction. Each of its calls counts as a read of the key.
    pub fn set(&self, key: impl AsRef<[u8]>) -> Set {
        self.drafted().set(key)
    }

    /// The sorted set under a key, within this transaction. Each of its calls counts as a read of the key.
    pub fn sorted_set(&self, key: impl AsRef<[u8]>) -> SortedSet {
        self.drafted().sorted_set(key)
    }

    /// The list under a key, within this transaction. Each of its calls counts as a read of the key.
    pub fn list(&self, key: impl AsRef<[u8]>) -> List {
        self.drafted().list(key)
    }

    /// See [`Drafts::enter`].
    #[cfg(feature = "internal")]
    #[doc(hidden)]
    pub fn collections(&self) -> Bucket {
        self.drafted()
    }

    fn drafted(&self) -> Bucket {
        self.drafts.enter(&self.commit.bucket).deadline(self.budget.total_left())
    }

    /// Makes the transaction fail with [`TransactionError::Contended`], and not with the last conflict, if conflicts
    /// use up its time.
    pub fn report_contention(&mut self) -> &mut Self {
        self.reports_contention = true;
        self
    }

    fn update(&mut self, key: impl AsRef<[u8]>, update: Update, ttl: Option<Duration>) -> &mut Self {
        self.drafts.with(self.commit.name(&key), |draft| draft.note(&update));
        self.commit.update(key, update, ttl);
        self
    }

    fn modify(&mut self, key: impl AsRef<[u8]>, function: Function) -> &mut Self {
        self.update(key, Update::Modify(function), None)
    }

    /// Commits the transaction's writes if `writes` is true, and otherwise only checks its reads.
    async fn end(mut self, writes: bool) -> Result<(), TransactionError> {
        let mut tokens = Vec::new();
        for (name, draft) in self.drafts.end() {
            if draft.has_changed {
                return Err(TransactionError::Conflict { key: name.1 });
            }
            tokens.extend(draft.token.map(|token| (name.clone(), token)));
            if draft.is_edited() && draft.is_plain && writes {
                return Err(TransactionError::Inapplicable { key: name.1, why: Inapplicable::WrongType });
            }
            if draft.is_edited() {
                // The commands begin with that delete.
                if let Some((Part { update: Some(update @ Update::Write(Body::Tombstone)), .. }, _)) =
                    self.commit.parts.get_mut(&name)
                {
                    *update = Update::Modify(Function::Edit(Vec::new()));
                }
                self.bucket(&name.0).commit.update(name.1, Update::Modify(Function::Edit(draft.commands)), None);
            }
        }
        if !writes {
            self.commit = Commit::new(self.commit.bucket);
        }
        if self.commit.parts.is_empty() && tokens.len() <= 1 {
            return Ok(());
        }
        // A read-only commit must not seem old: the coordinator would lock its keys, which costs writes.
        self.commit.since_ms = self.commit.since_ms.filter(|_| !self.commit.parts.is_empty());
        for (name, token) in tokens {
            let (Part { expect, .. }, _) = self.commit.parts.entry(name).or_default();
            *expect = Some(Expect::Token(token.into()));
        }
        self.commit.run(self.budget).await?;
        Ok(())
    }
}

fn no_number(key: &[u8]) -> TransactionError {
    TransactionError::Inapplicable { key: Bytes::copy_from_slice(key), why: Inapplicable::NotANumber }
}

/// The retry state of one transaction, across its attempts.
pub(crate) struct Tries<'a> {
    bucket: &'a Bucket,
    budget: Budget,
    since_ms: u64,
    conflicts: u32,
    /// When the current try began.
    began: Instant,
}

impl<'a> Tries<'a> {
    pub(crate) fn new(bucket: &'a Bucket) -> Self {
        let (budget, since_ms) = (bucket.inner.budget(bucket.settings.deadline), bucket.inner.now_ms());
        Self { bucket, budget, since_ms, conflicts: 0, began: Instant::now() }
    }

    pub(crate) fn begin(&mut self) -> Transaction {
        self.began = Instant::now();
        let mut commit = self.bucket.commit();
        commit.since_ms = Some(self.since_ms);
        Transaction {
            commit,
            read: BTreeMap::new(),
            drafts: Drafts::new(),
            reports_contention: false,
            budget: self.budget,
        }
    }

    /// Ends an attempt, and commits it if the transaction's function has succeeded. After a conflict, backs off and
    /// asks for another attempt.
    pub(crate) async fn end(
        &mut self,
        transaction: Transaction,
        has_succeeded: bool,
    ) -> Result<ControlFlow<()>, TransactionError> {
        let reports_contention = transaction.reports_contention;
        let conflict = match transaction.end(has_succeeded).await {
            Err(TransactionError::Conflict { key }) if reports_contention => {
                TransactionError::Contended { key, tries: self.conflicts + 1 }
            }
            Err(conflict @ TransactionError::Conflict { .. }) => conflict,
            Err(error) if has_succeeded => return Err(error),
            Ok(()) | Err(_) => return Ok(ControlFlow::Break(())),
        };
        let (took, longest) = (self.began.elapsed(), f64::from(1 << self.conflicts.min(DOUBLINGS_MAX)));
        // A try that the deadline cuts short may leave its outcome unknown.
        let Some(spare) = self.budget.time_left().checked_sub(2 * took) else { return Err(conflict) };
        sleep(took.mul_f64(longest * rand::random::<f64>()).min(spare / 4)).await;
        self.conflicts += 1;
        Ok(ControlFlow::Continue(()))
    }
}
