//! Transactions: optimistic ones here, single requests in `commit`, and logs with their consumers in `log`.
//!
//! A [`Transaction`] reads each key at `linearizable`, and buffers its writes. The commit checks that no key it read
//! has changed. Only that proves the reads consistent, so the check also runs before the caller's error is returned.

pub(crate) mod commit;
pub(crate) mod drafts;
pub(crate) mod log;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::api::failure::{Excess, Reason};
use quorate_protocol::paxos::state::{Inapplicable, number};
use quorate_protocol::paxos::{Expect, Function};
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::{Body, Level};
use tokio::time::{Instant, sleep};

use crate::bucket::Bucket;
use crate::error::Verb;
use crate::kv::get::Read;
use crate::kv::value::IntoBytes;
use crate::operation::clock::Budget;
use crate::transaction::commit::{Commit, Name, TransactionError, incremented};
use crate::transaction::drafts::Drafts;
use crate::{Hash, List, Set, SortedSet};

/// After a conflict the client backs off in proportion to the time of the try. The factor doubles at most this often.
const DOUBLINGS_MAX: u32 = 6;

/// One try of a transaction.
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

    /// A key as it was before this transaction, with all its siblings.
    ///
    /// # Errors
    /// It could not be read.
    pub async fn read(&mut self, key: impl AsRef<[u8]>) -> Result<&Read, TransactionError> {
        let name = self.commit.name(key);
        if !self.read.contains_key(&name) {
            let get = self.commit.bucket.get(&name.1).level(Level::Linearizable);
            let read = get.deadline(self.budget.total_left()).await?;
            self.drafts.with(name.clone(), |draft| draft.saw(read.token()));
            self.read.insert(name.clone(), read);
        }
        Ok(&self.read[&name])
    }

    /// The value of a key, with what this transaction has done to it so far.
    ///
    /// # Errors
    /// It could not be read, has siblings, or holds a collection that is too large for a value.
    pub async fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, TransactionError> {
        let name = self.commit.name(key);
        if self.drafts.with(name.clone(), |draft| draft.is_edited()) == Some(true) {
            return Err(TransactionError::Inapplicable { key: name.1, why: Inapplicable::WrongType });
        }
        let function = match self.commit.parts.get(&name).and_then(|(part, _)| part.update.clone()) {
            Some(Update::Write(body)) => return Ok(body.value().cloned()),
            Some(Update::Modify(function)) => Some(function),
            None => None,
        };
        let read = self.read(&name.1).await?;
        let value = read.single()?;
        if read.outline().is_some() {
            return Err(TransactionError::Inapplicable { key: name.1, why: Inapplicable::WrongType });
        }
        match function {
            None => Ok(value),
            Some(Function::Increment(by)) => {
                incremented(value.as_ref(), by).map(Some).ok_or_else(|| no_number(&name.1))
            }
            Some(Function::Append(tail)) => Ok(Some([value.unwrap_or_default(), tail].concat().into())),
            Some(_) => Err(self.commit.invalid(Verb::Commit, Reason::Excess(Excess::KeyTwice)).into()),
        }
    }

    /// The same as a number. No value counts as 0.
    ///
    /// # Errors
    /// As for [`Transaction::get`], or it is no number.
    pub async fn number(&mut self, key: impl AsRef<[u8]>) -> Result<i64, TransactionError> {
        let Some(value) = self.get(key.as_ref()).await? else { return Ok(0) };
        number(&value).ok().ok_or_else(|| no_number(key.as_ref()))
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
        self.collections().hash(key)
    }

    /// The set under a key, within this transaction. Each of its calls counts as a read of the key.
    pub fn set(&self, key: impl AsRef<[u8]>) -> Set {
        self.collections().set(key)
    }

    /// The sorted set under a key, within this transaction. Each of its calls counts as a read of the key.
    pub fn sorted_set(&self, key: impl AsRef<[u8]>) -> SortedSet {
        self.collections().sorted_set(key)
    }

    /// The list under a key, within this transaction. Each of its calls counts as a read of the key.
    pub fn list(&self, key: impl AsRef<[u8]>) -> List {
        self.collections().list(key)
    }

    /// See [`Drafts::enter`].
    #[doc(hidden)]
    pub fn collections(&self) -> Bucket {
        self.drafts.enter(&self.commit.bucket).deadline(self.budget.total_left())
    }

    /// If conflicts use up its time, it fails with [`TransactionError::Contended`], and not with the last conflict.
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

    /// Commits what it has written, or only checks what it has read.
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
                if self
                    .commit
                    .parts
                    .get(&name)
                    .is_some_and(|(part, _)| part.update == Some(Update::Write(Body::Tombstone)))
                {
                    self.commit.parts.remove(&name);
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

pub(crate) async fn run<T, E: From<TransactionError>>(
    bucket: &Bucket,
    mut decide: impl AsyncFnMut(&mut Transaction) -> Result<T, E>,
) -> Result<T, E> {
    let (budget, since_ms) = (bucket.inner.clock.budget(bucket.settings.deadline), Some(bucket.inner.now_ms()));
    let mut conflicts = 0;
    loop {
        let began = Instant::now();
        let mut transaction = Transaction {
            commit: bucket.commit(),
            read: BTreeMap::new(),
            drafts: Drafts::new(),
            reports_contention: false,
            budget,
        };
        transaction.commit.since_ms = since_ms;
        let decided = decide(&mut transaction).await;
        let reports_contention = transaction.reports_contention;
        let conflict = match transaction.end(decided.is_ok()).await {
            Err(TransactionError::Conflict { key }) if reports_contention => {
                TransactionError::Contended { key, tries: conflicts + 1 }
            }
            Err(conflict @ TransactionError::Conflict { .. }) => conflict,
            Err(error) if decided.is_ok() => return Err(error.into()),
            Ok(()) | Err(_) => return decided,
        };
        let (took, longest) = (began.elapsed(), f64::from(1 << conflicts.min(DOUBLINGS_MAX)));
        // A try that the deadline cuts short may leave its outcome unknown.
        let Some(spare) = budget.time_left().checked_sub(2 * took) else { return Err(conflict.into()) };
        sleep(took.mul_f64(longest * rand::random::<f64>()).min(spare / 4)).await;
        conflicts += 1;
    }
}
