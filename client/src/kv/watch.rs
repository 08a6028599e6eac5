//! Watches: a stream that reports the state of keys whenever they change.
//!
//! **Promise.** A watch reports the last state of every key. It never reports a state after a newer one that any
//! replica still has. If it skipped states, [`Read::unseen`] is above 1. It hides broken connections, node failures and
//! membership changes from the caller, unless that asks to hear of [outages](Watch::report_outages).
//!
//! ```no_run
//! # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::Error> {
//! use quorate_client::Update;
//!
//! let mut updates = kv.default_bucket().watch_prefix("user:").stream();
//! while let Some(update) = updates.next().await {
//!     match update? {
//!         Update::Key(read) => println!("{:?} holds {:?}", read.key(), read.values().collect::<Vec<_>>()),
//!         Update::UpToDate => println!("that is all for now"),
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! **How.** The machine [`quorate_protocol::client::watch`] decides which nodes to ask and which keys to read. It uses
//! long polling: a node holds a request until a key changes. A [`Session`] remembers what the watch has reported. A
//! program that saves its session, and resumes with it days later, gets exactly what has changed.

mod changes;
mod host;
pub(crate) mod outage;
mod poll;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::IntoFuture;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, pending, ready};
use futures::stream::{FuturesUnordered, StreamExt, iter, unfold};
use futures::{FutureExt, TryStreamExt};
use host::Host;
pub use host::WatchHost;
use outage::Outages;
use poll::{Heard, first_nodes, long_poll};
use quorate_protocol::api::failure::{Reason, ReplicaStatus};
use quorate_protocol::client::watch::{Watch as Machine, WatchEffect};
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Dot, Level, Options};
use quorate_ring::NodeId;
use quorate_rpc::kv::Sibling;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

use crate::bucket::Bucket;
use crate::error::{Error, Subject, Verb};
use crate::kv::get::Read;
use crate::kv::scan::Items;
use crate::operation::operation;
use crate::session::{SESSION_KEYS_MAX, Session, detached};

/// Most keys and prefixes that a client can watch at a time. Each keeps one request open at each replica of its keys.
pub const WATCHES_MAX: usize = 512;

/// The most keys that one watch reads at a time. The watch holds their values until the program takes the updates.
const READS_MAX: usize = 32;

/// How long the first listing of a prefix waits for a slow replica, and the longest pause before a later listing.
const LIST_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
const OVERLOADED_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The number of reads in a row that may find no replica with the session's state of a key. Then the watch forgets that
/// state, which was purged, or lost with a disk.
const BEHIND_MAX: u32 = 30;

/// The most deleted keys that a watch remembers, so that a stale replica cannot bring those keys back.
const DELETED_MAX: usize = SESSION_KEYS_MAX / 2;

/// Keys to be followed, by [`Watch::stream`].
#[derive(Clone, Debug)]
#[must_use = "keys are followed by the stream"]
pub struct Watch {
    bucket: Bucket,
    name: Bytes,
    is_key: bool,
    session: Option<Session>,
    host: Host,
    reports_outages: bool,
}

/// An update that a watch reports.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all updates are keys, and the variants are released")]
pub enum Update {
    /// The current state of a key. The read has no value if the key was deleted or has expired.
    Key(Read),
    /// The watch has caught up. This follows the first state of every key, and each later rescan of all keys.
    UpToDate,
}

impl Watch {
    pub(crate) fn new(bucket: Bucket, name: Bytes, is_key: bool) -> Self {
        Self { bucket, name, is_key, session: None, host: Host::default(), reports_outages: false }
    }

    /// The level at which keys are read, instead of the bucket's. At `linearizable` every reported state was the latest
    /// at some time after its key had changed.
    pub fn at_level(mut self, level: Level) -> Self {
        self.bucket.settings.set_level(level);
        self
    }

    /// Resumes an earlier watch: reports only what this session has not seen, and records each reported state in the
    /// session. Use the session for nothing else. If the session is full, the watch ends.
    pub fn session(mut self, session: &Session) -> Self {
        self.session = Some(session.clone());
        self
    }

    /// Yields an error once no node could read the keys for five seconds. Such an error is
    /// [retryable](Error::is_retryable), and the stream goes on: [`Update::UpToDate`] ends the outage.
    pub fn report_outages(mut self) -> Self {
        self.reports_outages = true;
        self
    }

    /// Sets the host, for a server that watches on behalf of its clients. The host counts the watch's memory, and runs
    /// the watch's requests.
    pub fn host(mut self, host: impl WatchHost + 'static) -> Self {
        self.host = Host::new(host);
        self
    }

    /// Begins to watch the keys when polled. The stream ends only after an error that a retry cannot fix.
    pub fn stream(self) -> Items<Update> {
        let next = |running: Option<Result<RunningWatch, Error>>| async {
            let mut running = match running? {
                Ok(running) => running,
                Err(error) => return Some((Err(error), None)),
            };
            match running.next().await {
                Ok(update) => Some((Ok(update), Some(Ok(running)))),
                Err(error) if error.is_retryable() => Some((Err(error), Some(Ok(running)))),
                Err(error) => Some((Err(error), None)),
            }
        };
        Items::new(unfold(Some(RunningWatch::begin(self)), next).boxed())
    }

    fn permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        let Bucket { inner, name, settings } = &self.bucket;
        Arc::clone(&inner.watches).try_acquire_owned().map_err(|_full| Error::TooManyWatches {
            operation: Box::new(operation(Verb::Watch, self.subject(), name, settings.level)),
        })
    }

    fn subject(&self) -> Subject {
        if self.is_key { Subject::Key(self.name.clone()) } else { Subject::Keys(self.name.clone()) }
    }

    /// Lists all watched keys with their values.
    fn list(&self) -> Items<Read> {
        let pages = if self.is_key {
            let get = self.bucket.read_without_bound(&self.name).into_future();
            let get = detached(self.bucket.settings.session.is_some(), get).into_stream();
            get.try_filter(|read| ready(!read.siblings().is_empty())).map(|read| vec![read]).boxed()
        } else {
            self.bucket.scan().prefix(&self.name).pages().boxed()
        };
        let host = self.host.clone();
        let keys = pages.flat_map(move |page| {
            let held = host.hold(page.iter().flatten());
            iter(page).inspect(move |_| {
                let _held = &held;
            })
        });
        Items::new(keys.boxed())
    }

    fn next_of(&self, mut list: Items<Read>) -> BoxFuture<'static, Event> {
        let found = async move {
            let next = list.next().await;
            Event::Found(list, next)
        };
        self.host.clone().run(found.boxed()).boxed()
    }
}

/// The state of a running watch.
struct RunningWatch {
    watch: Watch,
    /// The states that the watch has read. The session in `watch` holds only the states that the watch has reported.
    session: Session,
    machine: Machine<Bytes, Vec<(Dot, u64)>>,
    effects: Vec<WatchEffect<Bytes>>,
    work: FuturesUnordered<BoxFuture<'static, Event>>,
    /// A permit for each read under way.
    reads: Arc<Semaphore>,
    ready: VecDeque<Update>,
    /// For each key, the time at which a value may have expired. The watch reads the key at that time.
    expiries: BTreeMap<Bytes, Instant>,
    next_expiries: BTreeSet<(Instant, Bytes)>,
    /// Deleted keys, the oldest first.
    deleted: VecDeque<Bytes>,
    is_up_to_date: bool,
    outages: Outages,
    _permit: OwnedSemaphorePermit,
}

/// The result of a request or a timer of the watch.
enum Event {
    /// A long poll has ended. The news is `None` if the poll failed.
    News(NodeId, Option<Heard>),
    /// The bucket does not exist, or the user may not read the watched keys.
    Fatal(Error),
    Read(Bytes, u32, Result<Read, Error>),
    /// The next key of a list, or its end.
    Found(Items<Read>, Option<Result<Read, Error>>),
    /// Retry the read of a key. The number counts the consecutive reads in which the key seemed lost.
    Again(Bytes, u32),
    ListAgain,
    /// The pause before a list is over.
    BeginList,
}

impl RunningWatch {
    fn begin(watch: Watch) -> Result<Self, Error> {
        let (permit, name) = (watch.permit()?, &watch.bucket.name);
        let session = watch.session.clone().unwrap_or_default().copied(name);
        let is_followed = |key: &Bytes| if watch.is_key { *key == watch.name } else { key.starts_with(&watch.name) };
        let (seen, mut effects) = (session.keys(name).into_iter().filter(|(key, _)| is_followed(key)), Vec::new());
        let machine = Machine::begin(seen, &first_nodes(&watch), Options::default(), &mut effects);
        Ok(Self {
            watch,
            session,
            machine,
            effects,
            work: FuturesUnordered::new(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            ready: VecDeque::new(),
            expiries: BTreeMap::new(),
            next_expiries: BTreeSet::new(),
            deleted: VecDeque::new(),
            is_up_to_date: false,
            outages: Outages::default(),
            _permit: permit,
        })
    }

    async fn next(&mut self) -> Result<Update, Error> {
        loop {
            for effect in std::mem::take(&mut self.effects) {
                let work = self.work_of(effect);
                self.work.push(work);
            }
            if let Some(update) = self.ready.pop_front() {
                self.record_reported(&update)?;
                return Ok(update);
            }
            if !self.is_up_to_date && self.machine.is_up_to_date() {
                self.is_up_to_date = true;
                return Ok(Update::UpToDate);
            }
            let due = self.next_expiries.first().map(|(at, _)| *at);
            let is_due = async { if let Some(at) = due { sleep_until(at).await } else { pending().await } };
            tokio::select! {
                event = self.work.next() => self.handle(event.expect("a cluster has a node that can be asked"))?,
                () = is_due => {
                    let (_, key) = self.next_expiries.pop_first().expect("the one that is due");
                    self.expiries.remove(&key);
                    self.machine.read(key, &mut self.effects);
                }
            }
        }
    }

    fn work_of(&mut self, effect: WatchEffect<Bytes>) -> BoxFuture<'static, Event> {
        match effect {
            WatchEffect::Ask(ask) => {
                let asked = long_poll(self.watch.clone(), ask);
                async move { asked.await.map_or_else(Event::Fatal, |news| Event::News(ask.node, news)) }.boxed()
            }
            WatchEffect::PauseBeforeList { is_first } => {
                // The list of one key is one read, which is not worth a wait.
                let pause_max = if self.watch.is_key { LIST_PAUSE_MAX / 20 } else { LIST_PAUSE_MAX };
                later(
                    if is_first { pause_max } else { rand::random_range(Duration::ZERO..pause_max) },
                    Event::BeginList,
                )
            }
            WatchEffect::Read(key) => self.read(key, 0),
            WatchEffect::List => {
                self.is_up_to_date = false;
                self.watch.next_of(self.watch.list())
            }
        }
    }

    /// Reads a key. `tries` counts the consecutive reads in which the key seemed lost.
    fn read(&self, key: Bytes, tries: u32) -> BoxFuture<'static, Event> {
        let get = self.watch.bucket.read_without_bound(&key).session(&self.session);
        let (reads, host) = (Arc::clone(&self.reads), self.watch.host.clone());
        async move {
            let _permit = reads.acquire().await;
            let counter = host.clone();
            let read = get.into_future().map(move |read| (counter.hold(read.iter()), read));
            let (_held, read) = host.run(read.boxed()).await;
            Event::Read(key, tries, read)
        }
        .boxed()
    }

    fn handle(&mut self, event: Event) -> Result<(), Error> {
        let Self { watch, machine, effects, work, outages, .. } = self;
        match event {
            Event::News(node, Some((news, replicas))) => machine.heard(node, news, &replicas, effects),
            Event::News(node, None) => {
                if outages.must_read(watch, node) {
                    machine.list(effects);
                }
                machine.failed(node, effects);
            }
            Event::Fatal(error) => return Err(error),
            Event::BeginList => machine.begin_list(effects),
            Event::Read(key, _, Ok(read)) => {
                outages.succeeded(Some(key));
                self.has_read(read);
            }
            Event::Read(key, tries, Err(error)) if error.is_retryable() => {
                let tries = if seems_lost(&error) { tries + 1 } else { 0 };
                work.push(later(pause_after(&error), Event::Again(key.clone(), tries)));
                return self.has_failed(Some(key), error);
            }
            Event::Again(key, tries) => {
                if tries >= BEHIND_MAX {
                    self.session.forget(&self.watch.bucket.name, &key);
                }
                let read = self.read(key, tries);
                self.work.push(read);
            }
            Event::Found(list, Some(Ok(read))) => {
                work.push(watch.next_of(list));
                if machine.found(read.key().clone(), fingerprint(&read), effects) {
                    let (name, seen) = (&self.watch.bucket.name, read.context().sealed().clone());
                    self.session.remember(name, read.key(), seen, true).expect("it has no bound");
                    self.report(read);
                }
            }
            Event::Found(_, None) => {
                outages.succeeded(None);
                machine.has_listed(true, effects);
            }
            Event::Found(_, Some(Err(error))) if error.is_retryable() => {
                work.push(later(pause_after(&error), Event::ListAgain));
                return self.has_failed(None, error);
            }
            Event::Read(_, _, Err(error)) | Event::Found(_, Some(Err(error))) => return Err(error),
            Event::ListAgain => machine.has_listed(false, effects),
        }
        Ok(())
    }

    /// Records a failed read of a key, or of the key list, which will be retried. Returns the error if the caller must
    /// be told of it.
    fn has_failed(&mut self, key: Option<Bytes>, error: Error) -> Result<(), Error> {
        if self.outages.begins(key, &error) {
            if self.watch.reports_outages {
                self.is_up_to_date = false;
                return Err(error);
            }
            tracing::warn!(%error, "a watch cannot know whether its keys have changed; it keeps trying");
        }
        Ok(())
    }

    fn has_read(&mut self, read: Read) {
        let (key, is_there) = (read.key().clone(), !read.siblings().is_empty());
        let was_there = self.machine.has_read(key.clone(), fingerprint(&read), is_there, &mut self.effects);
        if !is_there && was_there {
            self.deleted.push_back(key);
        }
        if self.deleted.len() > DELETED_MAX
            && let Some(key) = self.deleted.pop_front().filter(|key| !self.machine.is_there(key))
        {
            self.session.forget(&self.watch.bucket.name, &key);
            self.watch.session.iter().for_each(|reported| reported.forget(&self.watch.bucket.name, &key));
        }
        // Absence is not reported for a key that never existed. A value can expire without a write.
        if is_there != was_there || (is_there && read.unseen() > 0) {
            self.report(read);
        } else {
            self.expect_expiry(&read);
        }
    }

    /// Records an update in the caller's session, so that a resumed watch skips the update.
    fn record_reported(&self, update: &Update) -> Result<(), Error> {
        let (Update::Key(read), Some(reported)) = (update, &self.watch.session) else { return Ok(()) };
        let (Bucket { name, settings, .. }, seen) = (&self.watch.bucket, read.context().sealed().clone());
        reported.remember(name, read.key(), seen, !read.siblings().is_empty()).map_err(|_full| {
            let operation = operation(Verb::Watch, self.watch.subject(), name, settings.level);
            Error::SessionFull { operation: Box::new(operation) }
        })
    }

    fn report(&mut self, read: Read) {
        self.expect_expiry(&read);
        self.ready.push_back(Update::Key(read));
    }

    /// Schedules a read of the key for when its first value expires, if any does.
    fn expect_expiry(&mut self, read: &Read) {
        let key = read.key();
        if let Some(at) = self.expiries.remove(key) {
            self.next_expiries.remove(&(at, key.clone()));
        }
        if let Some(at) = read.ttl().and_then(|left| Instant::now().checked_add(left.max(RETRY_PAUSE))) {
            self.expiries.insert(key.clone(), at);
            self.next_expiries.insert((at, key.clone()));
        }
    }
}

/// Whether the error shows that no replica has the reported state of a key. A replica that does not answer may still
/// have the state.
fn seems_lost(error: &Error) -> bool {
    use ReplicaStatus::{Down, Refused, TimedOut};
    error.reason() == Some(&Reason::Behind)
        && !error.replicas().iter().any(|report| matches!(report.status, Down | Refused(_) | TimedOut))
}

/// Identifies the state of a key: two reads with equal fingerprints show the same writes.
fn fingerprint(read: &Read) -> Vec<(Dot, u64)> {
    // A collection is the work of many operations. A removal does not change its dot.
    let digest = |sibling: &Sibling| BuildHasherDefault::<DefaultHasher>::default().hash_one(sibling.body());
    read.siblings().iter().map(|it| (it.dot, if it.op.is_none() { digest(it) } else { 0 })).collect()
}

fn later(pause: Duration, event: Event) -> BoxFuture<'static, Event> {
    sleep(pause).map(|()| event).boxed()
}

/// How long to wait after a failure. Many watches that all come back at once would keep a node overloaded.
pub(super) fn pause_after(error: &Error) -> Duration {
    if is_overloaded(error) { rand::random_range(RETRY_PAUSE..OVERLOADED_PAUSE_MAX) } else { RETRY_PAUSE }
}

fn is_overloaded(error: &Error) -> bool {
    error.reason() == Some(&Reason::Overloaded)
        || error.replicas().iter().any(|report| report.status == ReplicaStatus::Refused(Refusal::Overloaded))
}
