//! The clients of a story. Each has a name, and records all its operations.
//!
//! **Promise.** Each operation of an [`Actor`] is in the record once it has ended. The record has the times of the call
//! and of the answer, on the one clock of the [`Recorder`], and the answer as the client got it, without
//! interpretation. Operations are recorded in the order in which they ended.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate_client::{Bucket, Change, Context, Error, Expect, Lease, Level, LockError, NodeId, OpId, Token, Write};

use super::record::{Act, Operation, Pause};
use crate::answer::{Answer, Ending, text};

/// Everything that is written down during a run.
#[derive(Debug, Default)]
pub(super) struct Recorded {
    pub(super) clients: Vec<String>,
    pub(super) operations: Vec<Operation>,
    pub(super) pauses: Vec<Pause>,
}

/// One clock and one record, shared by all who act.
#[derive(Clone, Debug)]
pub(super) struct Recorder {
    begin: Instant,
    recorded: Arc<Mutex<Recorded>>,
}

impl Recorder {
    pub(super) fn start() -> Self {
        Self { begin: Instant::now(), recorded: Arc::default() }
    }

    pub(super) fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    pub(super) fn recorded(&self) -> MutexGuard<'_, Recorded> {
        self.recorded.lock()
    }
}

/// A client with a name, which works on one key.
#[derive(Clone, Debug)]
pub(super) struct Actor {
    client: usize,
    key: String,
    bucket: Bucket,
    via: Option<NodeId>,
    recorder: Recorder,
}

/// A recorded operation, with what its client needs for the next one.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// Position in the record.
    pub(super) at: usize,
    pub(super) answer: Answer,
    /// The context of a read or a write.
    pub(super) context: Option<Context>,
}

impl Actor {
    /// A new client, drawn below the others. If `via` names a node, it asks only that one.
    pub(super) fn enter(recorder: &Recorder, name: &str, bucket: Bucket, key: &str, via: Option<NodeId>) -> Self {
        let mut recorded = recorder.recorded();
        recorded.clients.push(name.to_owned());
        let client = recorded.clients.len() - 1;
        let bucket = via.into_iter().fold(bucket, Bucket::via);
        Self { client, key: key.to_owned(), bucket, via, recorder: recorder.clone() }
    }

    /// The same client, on another key of another bucket.
    pub(super) fn on(&self, bucket: Bucket, key: &str) -> Self {
        let bucket = self.via.into_iter().fold(bucket, Bucket::via);
        Self { bucket, key: key.to_owned(), ..self.clone() }
    }

    /// The same client, asking another node alone.
    pub(super) fn via(&self, node: NodeId) -> Self {
        Self { bucket: self.bucket.clone().via(node), via: Some(node), ..self.clone() }
    }

    /// The same client, whose writes come with a fencing token, if there is one.
    pub(super) fn fenced(&self, token: Option<Token>) -> Self {
        Self { bucket: token.into_iter().fold(self.bucket.clone(), Bucket::fence), ..self.clone() }
    }

    /// The same client, with another deadline.
    pub(super) fn within(&self, deadline: Duration) -> Self {
        Self { bucket: self.bucket.clone().deadline(deadline), ..self.clone() }
    }

    pub(super) async fn read(&self, level: Level) -> Step {
        let call = self.recorder.now();
        let read = self.bucket.get(&self.key).at_level(self.bucket.scoped(level)).await;
        let context = read.as_ref().ok().map(|read| read.context().clone());
        Step { context, ..self.record(level, Act::Read, call, Answer::of(&read), read.err()) }
    }

    /// Puts a value blindly.
    pub(super) async fn write(&self, level: Level, value: &str) -> Step {
        self.put(level, value, None).await
    }

    /// Puts a value over what a read had shown, and nothing else.
    pub(super) async fn replace(&self, level: Level, value: &str, read: &Step) -> Step {
        self.put(level, value, Some(read)).await
    }

    async fn put(&self, level: Level, value: &str, read: Option<&Step>) -> Step {
        let act = Act::Write { value: value.to_owned(), shown: read.map(|read| read.answer.texts()) };
        let put = self.bucket.put(&self.key, value.to_owned()).at_level(self.bucket.scoped(level));
        let call = self.recorder.now();
        let written = read.and_then(|read| read.context.as_ref()).into_iter().fold(put, Write::context).await;
        let context = written.as_ref().ok().map(|written| written.context().clone());
        Step { context, ..self.record(level, act, call, Answer::of(&written), written.err()) }
    }

    /// Puts a value if nothing has changed since a read. Without a read, the key must be absent.
    pub(super) async fn cas(&self, read: Option<&Step>, value: &str) -> Step {
        let expected = read.and_then(|read| read.answer.values.first().map(text));
        let expect = match read.and_then(|read| read.answer.token) {
            Some(token) => Expect::Token(token),
            None => expected.clone().map_or(Expect::Absent, Expect::value),
        };
        let act = Act::Cas { expect: expected, value: value.to_owned() };
        let call = self.recorder.now();
        let changed = self.bucket.cas(&self.key).expect(expect).set(value.to_owned()).in_full().await;
        self.record(Level::Linearizable, act, call, Answer::of(&changed), changed.err())
    }

    /// Adds to a number; under the name of an earlier operation it is a retry of that.
    pub(super) async fn increment(&self, by: i64, retried: Option<OpId>) -> Step {
        let call = self.recorder.now();
        let changed = retried.into_iter().fold(self.bucket.incr(&self.key, by), Change::op_id).in_full().await;
        let answer = Answer::of(&changed);
        let answer = Answer { op: answer.op.or(retried), ..answer };
        self.record(Level::Linearizable, Act::Increment { by }, call, answer, changed.err())
    }

    /// Asks what became of an operation.
    pub(super) async fn ask(&self, op: OpId) -> Step {
        let call = self.recorder.now();
        let fate = self.bucket.outcome(&self.key, op).await;
        self.record(Level::Linearizable, Act::Ask, call, Answer { op: Some(op), ..Answer::of(&fate) }, fate.err())
    }

    /// Writes down how long it takes to get a lock.
    pub(super) async fn lock<T, E>(&self, taking: impl IntoFuture<Output = Result<T, E>>) -> Result<T, E> {
        let call = self.recorder.now();
        let taken = taking.await?;
        self.record(Level::Linearizable, Act::Lock, call, Answer::new(Ending::Ok, Vec::new()), None);
        Ok(taken)
    }

    /// Takes its key as a lock, without waiting for a holder.
    pub(super) async fn try_lock(&self) -> (Step, Option<Lease>) {
        let call = self.recorder.now();
        let (ending, lease, error) = match self.bucket.lock(&self.key).wait_at_most(Duration::ZERO).await {
            Ok(lease) => (Ending::Ok, Some(lease), None),
            Err(LockError::Operation(error)) => (error.outcome().into(), None, Some(error)),
            Err(_) => (Ending::Conflict, None, None),
        };
        (self.record(Level::Linearizable, Act::Lock, call, Answer::new(ending, Vec::new()), error), lease)
    }

    /// Writes down something else that it does.
    pub(super) async fn other(&self, what: &'static str, doing: impl Future<Output = Answer>) -> Step {
        let call = self.recorder.now();
        self.record(Level::Linearizable, Act::Other(what), call, doing.await, None)
    }

    /// Does nothing for so long.
    pub(super) async fn pause(&self, length: Duration, why: &str) {
        let begin = self.recorder.now();
        tokio::time::sleep(length).await;
        let end = self.recorder.now();
        self.recorder.recorded().pauses.push(Pause { client: self.client, begin, end, why: why.to_owned() });
    }

    fn record(&self, level: Level, act: Act, call: Duration, answer: Answer, error: Option<Error>) -> Step {
        let bucket = self.bucket.name();
        let operation = Operation {
            client: self.client,
            key: if bucket == "default" { self.key.clone() } else { format!("{bucket}/{}", self.key) },
            level: self.bucket.scoped(level),
            via: self.via,
            act,
            call,
            end: self.recorder.now(),
            answer: answer.clone(),
            error: error.map(|error| error.to_string()),
        };
        let mut recorded = self.recorder.recorded();
        recorded.operations.push(operation);
        Step { at: recorded.operations.len() - 1, answer, context: None }
    }
}
