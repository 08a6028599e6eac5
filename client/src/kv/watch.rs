//! Following keys: being told what they hold whenever that changes.
//!
//! **Promise.** The last state of every key is told, and none after a newer one that any replica still has. If states
//! were skipped, [`Read::unseen`] is above 1. Broken connections, nodes that die and members that change are not
//! noticed.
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
//! **How.** The machine [`quorate_protocol::client::watch`] decides whom to ask and what to read. Nodes answer a
//! question only once a key has changed, so nothing is asked again and again. What was told is remembered by a
//! [`Session`]: a program that writes its session down, and goes on with it days later, is told exactly what has
//! changed.

mod host;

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
use quorate_protocol::api::failure::{Reason, ReplicaStatus};
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::{News, Position, Watch as Machine, WatchEffect};
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Dot, Level};
use quorate_ring::NodeId;
use quorate_rpc::kv::{NewsRequest, Sibling};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

use crate::bucket::Bucket;
use crate::error::{Error, Subject, Verb};
use crate::kv::get::Read;
use crate::kv::scan::Items;
use crate::net::link::call_context;
use crate::operation::clock::micros;
use crate::operation::operation;
use crate::session::{SESSION_KEYS_MAX, Session};

/// Keys and prefixes that a client can follow at a time: each takes the place of a request on every connection.
pub const WATCHES_MAX: usize = 512;

/// Keys that one watch reads at a time. It holds their values for as long as its program takes no update.
const READS_MAX: usize = 32;

/// How long a node lets a question wait.
const PATIENCE: Duration = Duration::from_secs(300);

/// How long to wait before something that failed is tried again.
const AGAIN: Duration = Duration::from_millis(300);
const AGAIN_OVERLOADED_MAX: Duration = Duration::from_secs(5);

/// After so many reads in a row at which no replica had what the session has seen of a key, forget that. It was purged,
/// or lost with a disk.
const BEHIND_MAX: u32 = 30;

/// Deleted keys that are remembered, so that a replica which has not heard of it brings nothing back.
const GONE_MAX: usize = SESSION_KEYS_MAX / 2;

/// Keys to be followed, by [`Watch::stream`].
#[derive(Clone, Debug)]
#[must_use = "keys are followed by the stream"]
pub struct Watch {
    bucket: Bucket,
    name: Bytes,
    is_key: bool,
    session: Option<Session>,
    host: Host,
}

/// What a watcher is told.
#[derive(Clone, Debug)]
pub enum Update {
    /// What a key holds now; no value if it was deleted or has expired.
    Key(Read),
    /// All that there was has been told. Comes after the first state of every key, and again after all were looked at
    /// anew.
    UpToDate,
}

impl Watch {
    pub(crate) fn new(bucket: Bucket, name: Bytes, is_key: bool) -> Self {
        Self { bucket, name, is_key, session: None, host: Host::default() }
    }

    /// The level at which keys are read, instead of the bucket's. At `linearizable` every state that is told was the
    /// latest at some time after its key had changed.
    pub fn level(mut self, level: Level) -> Self {
        self.bucket.settings.level = Some(level);
        self
    }

    /// Tells only what this session has not seen, and has it see each state that is told: to go on where an earlier
    /// watch has ended. The session is for this alone. If it is full, the watch ends.
    pub fn session(mut self, session: &Session) -> Self {
        self.session = Some(session.clone());
        self
    }

    /// For a server that watches on behalf of its clients: it counts the watch's memory, and runs its requests.
    pub fn host(mut self, host: impl WatchHost + 'static) -> Self {
        self.host = Host::new(host);
        self
    }

    /// Begins to follow the keys when polled. The stream ends after an error only, which says that what is wanted
    /// cannot be had.
    pub fn stream(self) -> Items<Update> {
        let next = |following: Option<Result<Following, Error>>| async {
            let mut following = match following? {
                Ok(following) => following,
                Err(error) => return Some((Err(error), None)),
            };
            match following.next().await {
                Ok(update) => Some((Ok(update), Some(Ok(following)))),
                Err(error) => Some((Err(error), None)),
            }
        };
        Items::new(unfold(Some(Following::begin(self)), next).boxed())
    }

    fn subject(&self) -> Subject {
        if self.is_key { Subject::Key(self.name.clone()) } else { Subject::Keys(self.name.clone()) }
    }

    /// All keys with what they hold.
    fn list(&self) -> Items<Read> {
        let pages = if self.is_key {
            let get = self.bucket.get(&self.name).into_future().into_stream();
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

/// Keys that are being followed.
struct Following {
    watch: Watch,
    /// What was read. The session of `watch` has seen what was told of it.
    session: Session,
    machine: Machine<Bytes, Vec<(Dot, u64)>>,
    effects: Vec<WatchEffect<Bytes>>,
    work: FuturesUnordered<BoxFuture<'static, Event>>,
    /// A permit for each read under way.
    reads: Arc<Semaphore>,
    ready: VecDeque<Update>,
    /// When values may have expired. Their keys are read then.
    expiries: BTreeMap<Bytes, Instant>,
    next_expiries: BTreeSet<(Instant, Bytes)>,
    /// Deleted keys, the oldest first.
    gone: VecDeque<Bytes>,
    is_up_to_date: bool,
    _place: OwnedSemaphorePermit,
}

/// What was waited for.
enum Event {
    /// A node has answered, or has not.
    News(NodeId, Option<News<Bytes>>),
    /// There is no such bucket, or the user may not read these keys.
    Impossible(Error),
    /// What is known of the cluster may be newer.
    Topology,
    Read(Bytes, u32, Result<Read, Error>),
    /// The next key of a list, or its end.
    Found(Items<Read>, Option<Result<Read, Error>>),
    /// It is time to read a key again, which has seemed lost so many times in a row.
    Again(Bytes, u32),
    ListAgain,
}

impl Following {
    fn begin(watch: Watch) -> Result<Self, Error> {
        let Bucket { inner, name, settings } = &watch.bucket;
        let place = Arc::clone(&inner.watches).try_acquire_owned().map_err(|_full| Error::TooManyWatches {
            operation: Box::new(operation(Verb::Watch, watch.subject(), name, settings.level)),
        })?;
        let session = watch.session.clone().unwrap_or_default().copied(name);
        let is_followed = |key: &Bytes| if watch.is_key { *key == watch.name } else { key.starts_with(&watch.name) };
        let machine = Machine::of(session.keys(name).into_iter().filter(|(key, _)| is_followed(key)));
        let mut following = Self {
            watch,
            session,
            machine,
            effects: Vec::new(),
            work: FuturesUnordered::new(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            ready: VecDeque::new(),
            expiries: BTreeMap::new(),
            next_expiries: BTreeSet::new(),
            gone: VecDeque::new(),
            is_up_to_date: false,
            _place: place,
        };
        following.look_for_members();
        Ok(following)
    }

    async fn next(&mut self) -> Result<Update, Error> {
        loop {
            for effect in std::mem::take(&mut self.effects) {
                let work = self.work_of(effect);
                self.work.push(work);
            }
            if let Some(update) = self.ready.pop_front() {
                self.has_told(&update)?;
                return Ok(update);
            }
            if !self.is_up_to_date && self.machine.is_up_to_date() {
                self.is_up_to_date = true;
                return Ok(Update::UpToDate);
            }
            let due = self.next_expiries.first().map(|(at, _)| *at);
            let is_due = async { if let Some(at) = due { sleep_until(at).await } else { pending().await } };
            tokio::select! {
                came = self.work.next() => self.take(came.expect("a cluster has a node that can be asked"))?,
                () = is_due => {
                    let (_, key) = self.next_expiries.pop_first().expect("the one that is due");
                    self.expiries.remove(&key);
                    self.machine.read(key, &mut self.effects);
                }
            }
        }
    }

    fn look_for_members(&mut self) {
        let members: BTreeSet<NodeId> = self.watch.bucket.inner.members();
        self.machine.members(&members, &mut self.effects);
    }

    fn work_of(&mut self, effect: WatchEffect<Bytes>) -> BoxFuture<'static, Event> {
        match effect {
            WatchEffect::Ask(node, since) => {
                let asked = ask(self.watch.clone(), node, since);
                async move { asked.await.map_or_else(Event::Impossible, |news| Event::News(node, news)) }.boxed()
            }
            WatchEffect::Read(key) => self.read(key, 0),
            WatchEffect::List => {
                self.is_up_to_date = false;
                self.watch.next_of(self.watch.list())
            }
        }
    }

    /// Reads a key that has seemed lost so many times in a row.
    fn read(&self, key: Bytes, tries: u32) -> BoxFuture<'static, Event> {
        let get = self.watch.bucket.get(&key).session(&self.session);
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

    fn take(&mut self, came: Event) -> Result<(), Error> {
        let Self { watch, machine, effects, work, .. } = self;
        match came {
            Event::News(node, Some(news)) => {
                if !news.is_all {
                    // Nodes may have come or gone.
                    let inner = Arc::clone(&watch.bucket.inner);
                    work.push(async move { inner.refresh().map(|_| Event::Topology).await }.boxed());
                }
                machine.heard(node, news, effects);
            }
            Event::News(node, None) => machine.ask_again(node, effects),
            Event::Impossible(error) => return Err(error),
            Event::Topology => self.look_for_members(),
            Event::Read(_, _, Ok(read)) => self.has_read(read),
            Event::Read(key, tries, Err(error)) if error.is_retryable() => {
                let tries = if seems_lost(&error) { tries + 1 } else { 0 };
                work.push(later(pause_after(&error), Event::Again(key, tries)));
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
                if machine.found(read.key().clone(), shown(&read), effects) {
                    let (name, seen) = (&self.watch.bucket.name, read.context().sealed().clone());
                    self.session.remember(name, read.key(), seen, true).expect("it has no bound");
                    self.tell(read);
                }
            }
            Event::Found(_, None) => machine.has_listed(true, effects),
            Event::Found(_, Some(Err(error))) if error.is_retryable() => {
                work.push(later(pause_after(&error), Event::ListAgain))
            }
            Event::Read(_, _, Err(error)) | Event::Found(_, Some(Err(error))) => return Err(error),
            Event::ListAgain => machine.has_listed(false, effects),
        }
        Ok(())
    }

    fn has_read(&mut self, read: Read) {
        let (key, is_there) = (read.key().clone(), !read.siblings().is_empty());
        let was_there = self.machine.has_read(key.clone(), shown(&read), is_there, &mut self.effects);
        if !is_there && was_there {
            self.gone.push_back(key);
        }
        if self.gone.len() > GONE_MAX
            && let Some(key) = self.gone.pop_front().filter(|key| !self.machine.is_there(key))
        {
            self.session.forget(&self.watch.bucket.name, &key);
            self.watch.session.iter().for_each(|told| told.forget(&self.watch.bucket.name, &key));
        }
        // Absence is not reported for a key that never existed. A value can expire without a write.
        if is_there != was_there || (is_there && read.unseen() > 0) {
            self.tell(read);
        } else {
            self.expect_expiry(&read);
        }
    }

    /// Whoever goes on with the session is not told this again.
    fn has_told(&self, update: &Update) -> Result<(), Error> {
        let (Update::Key(read), Some(told)) = (update, &self.watch.session) else { return Ok(()) };
        let (Bucket { name, settings, .. }, seen) = (&self.watch.bucket, read.context().sealed().clone());
        told.remember(name, read.key(), seen, !read.siblings().is_empty()).map_err(|_full| {
            let operation = operation(Verb::Watch, self.watch.subject(), name, settings.level);
            Error::SessionFull { operation: Box::new(operation) }
        })
    }

    fn tell(&mut self, read: Read) {
        self.expect_expiry(&read);
        self.ready.push_back(Update::Key(read));
    }

    /// Has a key read again once its first value may have expired, if any does.
    fn expect_expiry(&mut self, read: &Read) {
        let key = read.key();
        if let Some(at) = self.expiries.remove(key) {
            self.next_expiries.remove(&(at, key.clone()));
        }
        if let Some(at) = read.ttl().and_then(|left| Instant::now().checked_add(left.max(AGAIN))) {
            self.expiries.insert(key.clone(), at);
            self.next_expiries.insert((at, key.clone()));
        }
    }
}

/// Whether no replica has what was told of a key. One that does not answer may have it.
fn seems_lost(error: &Error) -> bool {
    use ReplicaStatus::{Down, Refused, TimedOut};
    error.reason() == Some(&Reason::Behind)
        && !error.replicas().iter().any(|report| matches!(report.status, Down | Refused(_) | TimedOut))
}

/// What a key shows: two reads that show the same show the same writes.
fn shown(read: &Read) -> Vec<(Dot, u64)> {
    // A collection is the work of many operations. A removal does not change its dot.
    let digest = |sibling: &Sibling| BuildHasherDefault::<DefaultHasher>::default().hash_one(sibling.body());
    read.siblings().iter().map(|it| (it.dot, if it.op.is_none() { digest(it) } else { 0 })).collect()
}

fn later(pause: Duration, came: Event) -> BoxFuture<'static, Event> {
    sleep(pause).map(|()| came).boxed()
}

/// How long to wait after a failure. Many watches that all come back at once would keep a node overloaded.
fn pause_after(error: &Error) -> Duration {
    let is_overloaded = error.reason() == Some(&Reason::Overloaded)
        || error.replicas().iter().any(|report| report.status == ReplicaStatus::Refused(Refusal::Overloaded));
    if is_overloaded { rand::random_range(AGAIN..AGAIN_OVERLOADED_MAX) } else { AGAIN }
}

/// Asks a node for news. Waits a little if it has none to give.
async fn ask(watch: Watch, node: NodeId, since: Option<Position>) -> Result<Option<News<Bytes>>, Error> {
    let Bucket { inner, name, settings } = &watch.bucket;
    let bucket = inner.bucket(name, inner.clock.budget(settings.deadline)).await;
    let (snapshot, info) = bucket.map_err(|reason| Error::Invalid {
        operation: Box::new(operation(Verb::Watch, watch.subject(), name, settings.level)),
        reason: Box::new(reason),
    })?;
    let news = async {
        let channel = snapshot.links.get(&node)?.channel().await.ok()?;
        let followed = Followed { bucket: info.id, name: watch.name.clone(), is_key: watch.is_key };
        let request = NewsRequest { followed, since, micros_left: micros(PATIENCE) };
        channel.calls.news(call_context(PATIENCE), request).await.ok()
    };
    match news.await {
        Some(Ok(news)) => Ok(Some(news)),
        Some(Err(failure)) if failure.reason.is_denial() => Err(Error::Failed {
            operation: Box::new(operation(Verb::Watch, watch.subject(), name, settings.level)),
            coordinator: node,
            outcome: failure.outcome,
            failure: Box::new(failure),
        }),
        _ => {
            sleep(AGAIN).await;
            Ok(None)
        }
    }
}
