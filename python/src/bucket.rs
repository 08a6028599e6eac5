//! The native `Bucket`: a bucket with its options, and the methods by which Python starts operations on it.

use std::fmt::Display;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::try_unfold;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use quorate_client::{
    Barrier, Body, Cas, Client, Context, Cursor, Level, LogError, NodeId, OpId, Scan, Share, TraceParent,
    TransactionId, Update,
};

use crate::arguments::{Content, Data, Expected, Parsed, Session, Time, Token, With};
use crate::call::{Call, Value};
use crate::collection::{self, Keys, each};
use crate::connection::Connection;
use crate::error::Failure;
use crate::feed::FeedPage;
use crate::lease::Lease;
use crate::process::PerProcess;
use crate::results::{Committed, Item, Read, Written, was_applied};
use crate::runtime::Runtime;
use crate::stream::{Stream, Tasks};
use crate::transaction::{self, Change, Transaction};

/// Most items of a scan or a collection that one wait takes.
pub(crate) const SCANNED_AT_ONCE: usize = 256;

/// The time for an operation in a near network, unless the program names one.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The id of an earlier call that this one retries.
type Retried<T = OpId> = Option<Parsed<T>>;
/// What makes a repeated write apply once: that id, or the caller's idempotency key.
type Names<T = OpId> = (Retried<T>, Option<String>);
/// A prefix, the keys above and below which to scan, whether backwards, and a limit.
type Range = (Data, Option<Data>, Option<Data>, bool, Option<u64>);

#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Bucket {
    connection: Arc<Connection>,
    name: Arc<str>,
    level: Option<Parsed<Level>>,
    timeout: Option<Time>,
    session: Option<Arc<PerProcess<quorate_client::Session>>>,
    fence: Option<Token>,
    via: Option<Parsed<NodeId>>,
    parent: Option<TraceParent>,
}

/// What a watch yields.
#[derive(IntoPyObject)]
#[expect(clippy::large_enum_variant, reason = "nearly all are keys")]
enum Watched {
    Key(Read),
    UpToDate(bool),
}

impl Bucket {
    /// A call that connects if it has to, and then does `work`.
    pub(crate) fn call<T: Value, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        work: impl FnOnce(quorate_client::Bucket) -> F + Send + 'static,
    ) -> PyResult<Call> {
        self.retry(Retried::<OpId>::None, |bucket| work(bucket).map_err(Failure::without_retry))
    }

    /// Like `call`, for work that does no harm if the program calls it again after an unknown outcome.
    pub(crate) fn repeatable<T: Value, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        work: impl FnOnce(quorate_client::Bucket) -> F + Send + 'static,
    ) -> PyResult<Call> {
        self.retry(Retried::<OpId>::None, work)
    }

    fn retry<T: Value, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        op: Retried<impl Display + Copy + Send + 'static>,
        work: impl FnOnce(quorate_client::Bucket) -> F + Send + 'static,
    ) -> PyResult<Call> {
        let session = self.session.as_ref().map(|session| session.get("session").cloned()).transpose()?;
        let Self { level, timeout, fence, via, parent, .. } = *self;
        let (client, name, op) = (self.connection.client(), Arc::clone(&self.name), op.map(|op| op.0));
        Ok(Call::new(async move {
            let bucket = client.await.map_err(|failure| failure.of_unsent_retry(op))?.bucket(&name);
            let bucket = bucket
                .with(level, |it, level| it.at_level(level.0))
                .with(timeout, |it, timeout| it.deadline(timeout.0))
                .with(session, |it, session| it.session(&session))
                .with(fence, |it, fence| it.fence(fence.0))
                .with(via, |it, via| it.via(via.0));
            TraceParent::within(parent, work(bucket.clone()))
                .await
                .map_err(|failure| failure.of_retry(op).sent_by(&bucket))
        }))
    }

    fn change<T: Value>(
        &self,
        names: Names,
        change: impl FnOnce(quorate_client::Bucket) -> quorate_client::Change<T> + Send + 'static,
    ) -> PyResult<Call> {
        self.retry(names.0, move |bucket| async move { Ok(named(change(bucket), names).await?) })
    }

    /// A call that changes the settings of a bucket. No key is written, so no fence could guard the change.
    fn administer<F: Future<Output = Result<(), Failure>> + Send>(
        &self,
        work: impl FnOnce(Client, Option<Duration>) -> F + Send + 'static,
    ) -> Call {
        let (client, is_fenced, timeout) = (self.connection.client(), self.fence.is_some(), self.timeout);
        Call::new(TraceParent::within(self.parent, async move {
            if is_fenced {
                return Err(Failure::new("NotApplied", "a change of a bucket's settings takes no fence. not applied"));
            }
            work(client.await?, timeout.map(|it| it.0)).await
        }))
    }
}

#[pymethods]
impl Bucket {
    #[new]
    fn new(settings: &Bound<'_, PyAny>, timeout: Option<Time>) -> PyResult<Self> {
        let (connection, name) = (Arc::new(Connection::new(settings)?), "default".into());
        Ok(Self { connection, name, level: None, timeout, session: None, fence: None, via: None, parent: None })
    }

    #[getter]
    fn name(&self) -> &str {
        &self.name
    }

    #[getter]
    fn timeout(&self) -> f64 {
        self.timeout.map_or(TIMEOUT, |it| it.0).as_secs_f64()
    }

    /// Whether the program has named the timeout.
    #[getter]
    fn has_timeout(&self) -> bool {
        self.timeout.is_some()
    }

    #[pyo3(signature = (level=None, timeout=None, session=None, fence=None, via=None, name=None))]
    fn using(
        &self,
        level: Option<Parsed<Level>>,
        timeout: Option<Time>,
        session: Option<&Session>,
        fence: Option<Token>,
        via: Option<Parsed<NodeId>>,
        name: Option<&str>,
    ) -> PyResult<Self> {
        let session = session.map(Session::shared).transpose()?.map(PerProcess::new).map(Arc::new);
        Ok(Self {
            connection: Arc::clone(&self.connection),
            name: name.map_or_else(|| Arc::clone(&self.name), Arc::from),
            level: level.or(self.level),
            timeout: timeout.or(self.timeout),
            session: session.or_else(|| self.session.clone()),
            fence: fence.or(self.fence),
            via: via.or(self.via),
            parent: self.parent,
        })
    }

    fn traced(&self, parent: Parsed<TraceParent>) -> PyResult<Self> {
        Ok(Self { parent: Some(parent.0), ..self.using(None, None, None, None, None, None)? })
    }

    fn connect(&self) -> PyResult<Call> {
        self.call(|_| async { Ok(()) })
    }

    fn close(&self) -> Call {
        let client = self.connection.take();
        Call::new(async {
            if let Some(client) = client {
                client.close().await;
            }
            Ok(())
        })
    }

    fn read(&self, key: Data) -> PyResult<Call> {
        self.call(|bucket| async move { Ok(Read(bucket.get(key.0).await?)) })
    }

    fn put(
        &self,
        key: Data,
        content: Content,
        context: Option<Parsed<Context>>,
        ttl: Option<Time>,
        names: Names,
    ) -> PyResult<Call> {
        self.retry(names.0, move |bucket| {
            write(bucket.write(key.0, content.body()).with(ttl, |it, ttl| it.ttl(ttl.0)), context, names)
        })
    }

    fn delete(&self, key: Data, context: Option<Parsed<Context>>, names: Names) -> PyResult<Call> {
        self.retry(names.0, move |bucket| write(bucket.delete(key.0), context, names))
    }

    /// The read of `update`: linearizable, unless a weaker level is named or the bucket's own is weak or local.
    fn read_to_replace(&self, key: Data) -> PyResult<Call> {
        self.call(|bucket| async move {
            // The read reports an unknown bucket.
            let merges = bucket.merges_commands().await.unwrap_or(true);
            let bucket = if merges { bucket } else { bucket.at_level(quorate_client::Level::Linearizable) };
            Ok(Read(bucket.get(key.0).await?))
        })
    }

    /// The write of `update`: it replaces what a read has found. False if a linearizable read is out of date.
    fn replace(&self, read: &Read, content: Content, ttl: Option<Time>) -> PyResult<Call> {
        let (key, context, token) = (read.0.key().clone(), read.0.context().clone(), read.0.token());
        let body = read.0.replacement(content.0.0.clone()).with(content.media_type(), |it, json| it.typed(Some(json)));
        let body = body.with(ttl, |it, _| it.expiring(None));
        self.call(move |bucket| async move {
            if let Some(token) = token {
                let cas = bucket.cas(key).expect(token).write(body);
                return Ok(cas.with(ttl, |it, ttl| it.ttl(ttl.0)).await?.is_applied());
            }
            bucket.write(key, body).context(&context).with(ttl, |it, ttl| it.ttl(ttl.0)).await?;
            Ok(true)
        })
    }

    fn read_many(&self, keys: Vec<Data>) -> PyResult<Call> {
        self.call(|bucket| async move {
            let reads = bucket.read_many(each(keys, |key| key.0)).await;
            Ok(each(reads, |read| read.map(Read).map_err(Failure::from).map_or_else(Item::Failed, Item::Read)))
        })
    }

    fn put_many(&self, pairs: Vec<(Data, Content)>, ttl: Option<Time>) -> PyResult<Call> {
        self.call(move |bucket| async move {
            let writes = bucket.write_bodies(each(pairs, |(key, it)| (key.0, it.body())), ttl.map(|it| it.0)).await;
            Ok(each(writes, |it| {
                it.map(Written)
                    .map_err(|error| Failure::from(error).sent_by(&bucket))
                    .map_or_else(Item::Failed, Item::Written)
            }))
        })
    }

    fn cas(
        &self,
        key: Data,
        content: Option<Content>,
        expect: Expected,
        ttl: Option<Time>,
        names: Names,
    ) -> PyResult<Call> {
        self.retry(names.0, move |bucket| async move {
            let cas = bucket.cas(key.0).expect(expect.0).write(content.map_or(Body::Tombstone, Content::body));
            Ok(match named(cas.with(ttl, |it, ttl| it.ttl(ttl.0)), names).await? {
                Cas::Applied { token } => (true, Token(token), None),
                Cas::Conflict { current } => (false, Token(current.token), current.values.map(|it| each(it, Data))),
            })
        })
    }

    fn incr(&self, key: Data, by: i64, ttl: Option<Time>, names: Names) -> PyResult<Call> {
        self.change(names, move |bucket| bucket.incr(key.0, by).with(ttl, |it, ttl| it.ttl(ttl.0)))
    }

    fn append(&self, key: Data, tail: Data, ttl: Option<Time>, names: Names) -> PyResult<Call> {
        self.change(names, move |bucket| bucket.append(key.0, tail.0).with(ttl, |it, ttl| it.ttl(ttl.0)))
    }

    fn set_if_greater(&self, key: Data, number: i64, names: Names) -> PyResult<Call> {
        self.change(names, move |bucket| bucket.set_if_greater(key.0, number))
    }

    fn expire(&self, key: Data, ttl: Time, names: Names) -> PyResult<Call> {
        self.change(names, move |bucket| bucket.expire(key.0, ttl.0))
    }

    fn persist(&self, key: Data, names: Names) -> PyResult<Call> {
        self.change(names, move |bucket| bucket.persist(key.0))
    }

    fn settle(&self, key: Data, op: Parsed<OpId>) -> PyResult<Call> {
        self.retry(Some(op), move |bucket| async move { was_applied(bucket.outcome(key.0, op.0).settle().await?) })
    }

    fn collection(
        &self,
        key: Data,
        name: &str,
        arguments: &Bound<'_, PyTuple>,
        idempotency_key: Option<String>,
    ) -> PyResult<Call> {
        collection::call(&Keys::Of(self, idempotency_key), key, name, arguments)
    }

    fn scan(&self, range: Range) -> PyResult<Call> {
        self.call(
            |it| async move { Ok(Stream::driven(within(it.scan(), range).stream().map_ok(Read), SCANNED_AT_ONCE)) },
        )
    }

    fn keys(&self, range: Range) -> PyResult<Call> {
        self.call(
            |it| async move { Ok(Stream::driven(within(it.keys(), range).stream().map_ok(Data), SCANNED_AT_ONCE)) },
        )
    }

    fn count(&self, range: Range) -> PyResult<Call> {
        self.call(|bucket| async move { Ok(within(bucket.keys(), range).count().await?) })
    }

    fn watch(&self, key: Data, is_prefix: bool, resume: Option<&Session>, report_outages: bool) -> PyResult<Call> {
        let (resume, closed) = (resume.map(Session::shared).transpose()?, self.connection.closed());
        self.call(move |bucket| async move {
            let watch = if is_prefix { bucket.watch_prefix(key.0) } else { bucket.watch(key.0) };
            let watch = if report_outages { watch.report_outages() } else { watch }.host(Tasks);
            let reads = watch.with(resume, |it, session| it.session(&session)).stream().map_ok(|update| {
                if let Update::Key(read) = update { Watched::Key(Read(read)) } else { Watched::UpToDate(true) }
            });
            // The session counts an update as seen once it is taken from the watch.
            Ok(Stream::new(reads.take_until(closed), 1))
        })
    }

    fn feed(
        &self,
        prefix: Data,
        cursor: Option<Parsed<Cursor>>,
        share: Parsed<Share>,
        skip_existing: bool,
        report_outages: bool,
    ) -> PyResult<Call> {
        let closed = self.connection.closed();
        self.call(move |bucket| async move {
            let feed = bucket.feed().prefix(prefix.0).share(share.0).with(cursor, |it, cursor| it.after(cursor.0));
            let feed = if skip_existing { feed.skip_existing() } else { feed };
            let feed = if report_outages { feed.report_outages() } else { feed };
            Ok(Stream::driven(feed.pages().map_ok(FeedPage).take_until(closed), 0))
        })
    }

    fn publish(&self, barrier: Parsed<Barrier>) -> PyResult<Call> {
        let none = || PyValueError::new_err("this client has no session: call `kv.using(session=...)` first");
        let session = self.session.as_ref().ok_or_else(none)?.get("session")?.clone();
        self.call(move |bucket| async move { Ok(session.publish(&bucket, barrier.0).await?) })
    }

    fn follow(&self, log: Data, start: u64, report_outages: bool) -> PyResult<Call> {
        let closed = self.connection.closed();
        self.call(move |bucket| async move {
            let follow = bucket.log(log.0).follow(start);
            let follow = if report_outages { follow.report_outages() } else { follow };
            let entries = try_unfold(follow, |mut follow| async {
                let entry = follow.next().await?;
                Ok::<_, LogError>(Some(((entry.position, Data(entry.value)), follow)))
            });
            Ok(Stream::driven(entries.take_until(closed), 0))
        })
    }

    fn lock(
        &self,
        py: Python<'_>,
        name: Data,
        ttl: Time,
        wait: Option<Time>,
        holder: Option<Data>,
        permits: Option<NonZeroU16>,
    ) -> PyResult<Call> {
        let (releases, closed) = (Runtime::get(py)?.releases(), self.connection.closed());
        self.call(move |bucket| async move {
            let lock = bucket.lock(name.0).ttl(ttl.0).with(wait, |it, wait| it.wait_at_most(wait.0));
            let lock = lock.with(holder, |it, holder| it.holder(holder.0)).with(permits, quorate_client::Lock::permits);
            tokio::select! {
                lease = Lease::take(lock, releases) => lease,
                () = closed => Err(Failure::new("NotApplied", "the client was closed while it waited for the lock")),
            }
        })
    }

    fn begin(&self) -> PyResult<Call> {
        self.call(Transaction::begin)
    }

    fn commit(&self, changes: Vec<(String, Change)>, names: Names<TransactionId>) -> PyResult<Call> {
        let (id, once) = names;
        self.retry(id, move |bucket| async move {
            Ok(Committed(transaction::commit(&bucket, changes, once).with(id, |it, id| it.retry(id.0)).await?))
        })
    }

    fn settle_commit(
        &self,
        changes: Vec<(String, Change)>,
        id: Parsed<TransactionId>,
        idempotency_key: Option<String>,
    ) -> PyResult<Call> {
        self.retry(Some(id), move |bucket| async move {
            was_applied(transaction::commit(&bucket, changes, idempotency_key).outcome(id.0).await?)
        })
    }

    fn create(
        &self,
        name: String,
        level: Option<Parsed<Level>>,
        replicas: Option<u8>,
        feed: Option<Time>,
        secret: Option<String>,
    ) -> Call {
        self.administer(move |client, timeout| async move {
            let create = client.create_bucket(&name).with(level, |it, level| it.level(level.0));
            let create = create.with(replicas, |it, count| it.replicas(count)).with(feed, |it, keep| it.feed(keep.0));
            create.with(timeout, |it, time| it.deadline(time)).with(secret, |it, secret| it.secret(&secret)).await?;
            Ok(())
        })
    }

    fn enable_feed(&self, name: String, keep: Time, secret: Option<String>) -> Call {
        self.administer(move |client, timeout| async move {
            let enable = client.enable_feed(&name, keep.0).with(timeout, |it, time| it.deadline(time));
            Ok(enable.with(secret, |it, secret| it.secret(&secret)).await?)
        })
    }
}

async fn write(
    write: quorate_client::Write,
    context: Option<Parsed<Context>>,
    (op, once): Names,
) -> Result<Written, Failure> {
    let write = write.with(context, |it, context| it.context(&context.0)).with(op, |it, op| it.op_id(op.0));
    Ok(Written(write.with(once, |it, text| it.idempotency_key(text)).await?))
}

fn named<T>(change: quorate_client::Change<T>, (op, once): Names) -> quorate_client::Change<T> {
    change.with(op, |it, op| it.op_id(op.0)).with(once, |it, text| it.idempotency_key(text))
}

fn within<T: Send + 'static>(scan: Scan<T>, (prefix, after, before, reverse, limit): Range) -> Scan<T> {
    let scan = if reverse { scan.reverse() } else { scan }.with(before, |it, before| it.before(before.0));
    scan.prefix(prefix.0).with(after, |it, after| it.after(after.0)).with(limit, Scan::limit)
}
