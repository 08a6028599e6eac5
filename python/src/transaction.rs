//! Transactions. The Rust client's retry loop runs in a task. For each try, Python runs the user's function, and sends
//! its reads and writes to that task.

use std::collections::BTreeSet;
use std::sync::Arc;

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use quorate_client::{Body, Bucket, Bytes, Commit, Expect, TraceParent, TransactionError};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Mutex, oneshot};
use tokio::task::AbortHandle;

use crate::arguments::{Content, Data, Expected, Time, With};
use crate::call::Call;
use crate::collection::{self, Keys};
use crate::error::Failure;
use crate::process::PerProcess;
use crate::results::{Read, values};

/// What a transaction does with one key.
#[pyclass(frozen, from_py_object, module = "quorate._native")]
#[derive(Clone)]
pub(crate) struct Change(Bytes, Action);

#[derive(Clone)]
enum Action {
    Check(Expect),
    Get,
    Write(Body),
    WriteFor(Body, Time),
    Expire(Time),
    Persist,
    Incr(i64, Option<Time>),
    Append(Bytes),
    Push(Bytes),
}

#[pymethods]
impl Change {
    #[staticmethod]
    fn check(key: Data, expect: Expected) -> Self {
        Self(key.0, Action::Check(expect.0))
    }

    #[staticmethod]
    fn get(key: Data) -> Self {
        Self(key.0, Action::Get)
    }

    #[staticmethod]
    fn put(key: Data, content: Content, ttl: Option<Time>) -> Self {
        match ttl {
            Some(ttl) => Self(key.0, Action::WriteFor(content.body(), ttl)),
            None => Self(key.0, Action::Write(content.body())),
        }
    }

    #[staticmethod]
    fn delete(key: Data) -> Self {
        Self(key.0, Action::Write(Body::Tombstone))
    }

    #[staticmethod]
    fn expire(key: Data, ttl: Time) -> Self {
        Self(key.0, Action::Expire(ttl))
    }

    #[staticmethod]
    fn persist(key: Data) -> Self {
        Self(key.0, Action::Persist)
    }

    #[staticmethod]
    fn incr(key: Data, by: i64, ttl: Option<Time>) -> Self {
        Self(key.0, Action::Incr(by, ttl))
    }

    #[staticmethod]
    fn append(key: Data, tail: Data) -> Self {
        Self(key.0, Action::Append(tail.0))
    }

    #[staticmethod]
    fn push(log: Data, entry: Data) -> Self {
        Self(log.0, Action::Push(entry.0))
    }
}

/// A transaction in one request. Each change comes with the name of its bucket.
pub(crate) fn commit(bucket: &Bucket, changes: Vec<(String, Change)>, idempotency_key: Option<String>) -> Commit {
    let commit = bucket.commit().with(idempotency_key, |it, text| it.idempotency_key(text));
    changes.into_iter().fold(commit, |commit, (bucket, Change(key, action))| {
        let commit = commit.bucket(&bucket);
        match action {
            Action::Check(expect) => commit.check(key, expect),
            Action::Get => commit.get(key),
            Action::Write(body) => commit.write(key, body),
            Action::WriteFor(body, ttl) => commit.write_for(key, body, ttl.0),
            Action::Expire(ttl) => commit.expire(key, ttl.0),
            Action::Persist => commit.persist(key),
            Action::Incr(by, None) => commit.incr(key, by),
            Action::Incr(by, Some(ttl)) => commit.incr_for(key, by, ttl.0),
            Action::Append(tail) => commit.append(key, tail),
            Action::Push(entry) => commit.push(key, entry),
        }
    })
}

type Reply<T> = oneshot::Sender<Result<T, Failure>>;

/// The collections of a bucket within a try, and its trace.
type Entered = (Bucket, Option<TraceParent>);

/// What `get` finds.
#[derive(IntoPyObject)]
#[expect(clippy::large_enum_variant, reason = "each is made for one reply")]
enum Found {
    Value(Option<Data>),
    /// Python resolves them.
    Siblings(Read),
}

enum Step {
    Get(String, Bytes, Reply<Found>),
    Claim(String, String, Reply<bool>),
    Read(String, Bytes, Reply<Read>),
    Change(String, Change),
    Collections(String, Reply<Entered>),
    /// Whether to commit.
    End(bool),
}

/// The next try, or `None` after the commit.
type Next = Result<Option<UnboundedSender<Step>>, Failure>;

/// The task that runs the tries, and what it reports. Dropping this ends the task.
struct Tries {
    next: Mutex<UnboundedReceiver<Next>>,
    task: AbortHandle,
}

impl Drop for Tries {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// One try. If it is dropped, the transaction ends without a commit.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Transaction(PerProcess<(UnboundedSender<Step>, Arc<Tries>)>);

impl Transaction {
    pub(crate) async fn begin(bucket: Bucket) -> Result<Option<Self>, Failure> {
        let (sender, tries) = unbounded_channel();
        let task = tokio::spawn(TraceParent::within(TraceParent::current(), async move {
            let each = sender.clone();
            let ended = bucket.transact(async move |transaction| serve(transaction, each).await).await;
            let _python_may_have_left =
                sender.send(ended.map(|()| None).map_err(|it| it.without_retry().sent_by(&bucket)));
        }));
        Self::next(Arc::new(Tries { next: Mutex::new(tries), task: task.abort_handle() })).await
    }

    async fn next(tries: Arc<Tries>) -> Result<Option<Self>, Failure> {
        let steps = tries.next.lock().await.recv().await.ok_or_else(Failure::panicked)??;
        Ok(steps.map(|steps| Self(PerProcess::new((steps, tries)))))
    }

    fn send(&self, step: Step) -> PyResult<()> {
        let sent = self.0.get("transaction")?.0.send(step).ok();
        sent.ok_or_else(|| PyRuntimeError::new_err("the transaction has ended: use it only within its function"))
    }

    pub(crate) fn collections(
        &self,
        bucket: String,
    ) -> PyResult<impl Future<Output = Result<Entered, Failure>> + use<>> {
        let (reply, answer) = oneshot::channel();
        self.send(Step::Collections(bucket, reply))?;
        Ok(async { answer.await.ok().ok_or_else(abandoned)? })
    }

    fn ask<T: crate::call::Value>(&self, step: impl FnOnce(Reply<T>) -> Step) -> PyResult<Call> {
        let (reply, answer) = oneshot::channel();
        self.send(step(reply))?;
        Ok(Call::new(async { answer.await.ok().ok_or_else(abandoned)? }))
    }
}

#[pymethods]
impl Transaction {
    fn get(&self, bucket: String, key: Data) -> PyResult<Call> {
        self.ask(|reply| Step::Get(bucket, key.0, reply))
    }

    fn read(&self, bucket: String, key: Data) -> PyResult<Call> {
        self.ask(|reply| Step::Read(bucket, key.0, reply))
    }

    fn claim(&self, bucket: String, text: String) -> PyResult<Call> {
        self.ask(|reply| Step::Claim(bucket, text, reply))
    }

    /// Sends nothing more, and begins no further try. A commit that a node has received ends there.
    fn abandon(&self) {
        if let Some((_, tries)) = self.0.own() {
            tries.task.abort();
        }
    }

    fn collection(&self, bucket: String, key: Data, name: &str, arguments: &Bound<'_, PyTuple>) -> PyResult<Call> {
        collection::call(&Keys::Within(self, bucket), key, name, arguments)
    }

    fn change(&self, bucket: String, change: Change) -> PyResult<()> {
        self.send(Step::Change(bucket, change))
    }

    /// Ends this try. The call returns the next one if a key has changed since it was read.
    fn end(&self, commits: bool) -> PyResult<Call> {
        self.send(Step::End(commits))?;
        let next = Self::next(Arc::clone(&self.0.get("transaction")?.1));
        Ok(Call::new(
            async move { next.await.or_else(|it| if commits || it.is_conflict() { Err(it) } else { Ok(None) }) },
        ))
    }
}

fn abandoned() -> Failure {
    Failure::new("NotApplied", "the transaction has ended")
}

/// Hands a try to Python, and runs its steps.
async fn serve(transaction: &mut quorate_client::Transaction, tries: UnboundedSender<Next>) -> Result<(), Failure> {
    let (sender, mut steps) = unbounded_channel();
    // The keys that this try counts or appends to. The nodes refuse both on siblings, whatever the resolver.
    let mut modified = BTreeSet::new();
    transaction.report_contention();
    drop(tries.send(Ok(Some(sender))));
    loop {
        match steps.recv().await {
            Some(Step::Get(bucket, key, reply)) => {
                let may_resolve = !modified.contains(&(bucket.clone(), key.clone()));
                drop(reply.send(get(transaction.bucket(&bucket), key, may_resolve).await));
            }
            Some(Step::Claim(bucket, text, reply)) => {
                drop(reply.send(transaction.bucket(&bucket).claim(text).await.map_err(Failure::from)));
            }
            Some(Step::Read(bucket, key, reply)) => {
                let read = transaction.bucket(&bucket).read(key).await;
                drop(reply.send(read.cloned().map(Read).map_err(Failure::from)));
            }
            Some(Step::Change(bucket, Change(key, action))) => {
                transaction.bucket(&bucket);
                if matches!(action, Action::Incr(..) | Action::Append(_)) {
                    modified.insert((bucket, key.clone()));
                }
                match action {
                    Action::Write(body) => transaction.write(key, body),
                    Action::WriteFor(body, ttl) => transaction.write(&key, body).expire(&key, ttl.0),
                    Action::Expire(ttl) => transaction.expire(key, ttl.0),
                    Action::Persist => transaction.persist(key),
                    Action::Incr(by, None) => transaction.incr(key, by),
                    Action::Incr(by, Some(ttl)) => transaction.incr_for(key, by, ttl.0),
                    Action::Append(tail) => transaction.append(key, tail),
                    Action::Push(entry) => transaction.push(key, entry),
                    Action::Check(_) | Action::Get => unreachable!("only a commit has these"),
                };
            }
            Some(Step::Collections(bucket, reply)) => {
                drop(reply.send(Ok((transaction.bucket(&bucket).collections(), TraceParent::current()))))
            }
            Some(Step::End(true)) => return Ok(()),
            Some(Step::End(false)) | None => return Err(abandoned()),
        }
    }
}

async fn get(transaction: &mut quorate_client::Transaction, key: Bytes, may_resolve: bool) -> Result<Found, Failure> {
    values(&key, transaction.read(&key).await?.siblings())?;
    match transaction.get(&key).await {
        Err(TransactionError::Siblings(_)) if may_resolve => {
            Ok(Found::Siblings(Read(transaction.read(&key).await?.clone())))
        }
        value => Ok(Found::Value(value?.map(Data))),
    }
}
